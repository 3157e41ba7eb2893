# A patch for the ConfigMap argocd-cm, which adds a health check for all resources in the API group
# metastore.io. See docs/guides/gitops.md.
data:
  resource.customizations: |
    "metastore.io/*":
      health.lua: |
        -- A backup store only holds settings, and has no status to wait for.
        if obj.kind == "MetaStoreBackupStore" then
          return { status = "Healthy" }
        end
        local status = obj.status or {}
        local health = { status = "Progressing", message = "Waiting for the operator" }
        if status.observedGeneration ~= obj.metadata.generation then
          return health
        end
        local conditions = {}
        for _, condition in ipairs(status.conditions or {}) do
          conditions[condition.type] = condition
        end
        local function is_true(kind)
          return conditions[kind] ~= nil and conditions[kind].status == "True"
        end
        local ready = conditions.Ready
        if ready == nil then
          return health
        end
        health.message = ready.message
        if is_true("Stalled") then
          health.status = "Degraded"
        elseif is_true("Paused") or (is_true("Ready") and (ready.reason == "Hibernated" or ready.reason == "Suspended")) then
          health.status = "Suspended"
        elseif is_true("Ready") then
          health.status = "Healthy"
        end
        return health
