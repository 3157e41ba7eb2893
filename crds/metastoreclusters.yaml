# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastoreclusters.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreCluster
    plural: metastoreclusters
    shortNames:
    - msc
    singular: metastorecluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - description: Ready members out of desired members.
      jsonPath: .status.ready
      name: Members
      type: string
    - jsonPath: .status.leader
      name: Leader
      type: string
    - jsonPath: .status.version
      name: Version
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.capacity.maxDBSize
      name: DB
      priority: 1
      type: string
    - jsonPath: .status.capacity.quotaUsedPercent
      name: Quota%
      priority: 1
      type: integer
    - jsonPath: .status.backup.lastVerified
      name: Last-Backup
      priority: 1
      type: string
    - jsonPath: .status.clusterID
      name: Cluster-ID
      priority: 1
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A replicated key-value store with the etcd v3 API, managed by the operator.
        properties:
          spec:
            description: Desired state of a cluster.
            properties:
              auth:
                default: {}
                description: Authentication. A new cluster has it enabled.
                properties:
                  enabled:
                    description: |-
                      Whether clients must authenticate. If absent, the cluster keeps its setting: a new cluster
                      starts with `true`, and a new mirror with `false`. Turning it on creates the `root` user and
                      enables authentication. Turning it off keeps users and roles. Mutable.
                    nullable: true
                    type: boolean
                  rootSecretRef:
                    description: |-
                      Secret with the `root` password under the key `password`. If absent, the cluster keeps its
                      Secret: a new cluster uses `<cluster>-root`, which the operator creates with a random
                      password.
                    nullable: true
                    properties:
                      name:
                        description: Name of the object.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                type: object
              bootstrap:
                default:
                  new: {}
                description: |-
                  Source of the initial data. Immutable, except that `restore` may be removed, that
                  `restore.latestOrEmpty` may be set, and that `line`, `bumpRevision` and
                  `mirror.allowAnonymousClients` may change.
                properties:
                  mirror:
                    description: |-
                      Starts a live migration: the cluster mirrors a running etcd. All writes go to etcd until you
                      create a MetaStoreTask with `cutover`.
                    nullable: true
                    properties:
                      allowAnonymousClients:
                        default: false
                        description: |-
                          Allows `tlsSecretRef` to be set even though this cluster accepts clients or peers without a
                          certificate. Anyone who can reach this cluster can then read and write etcd. Mutable.
                        type: boolean
                      endpoints:
                        description: |-
                          Client URLs of the etcd members, such as `https://etcd-0.etcd-headless:2379`. Do not use
                          etcd's client Service, because the migration later redirects it to this cluster.
                        items:
                          maxLength: 512
                          pattern: ^(https?://)?[^\s/,]+/?$
                          type: string
                        maxItems: 16
                        minItems: 1
                        type: array
                      tlsSecretRef:
                        description: |-
                          Secret with `ca.crt`, `tls.crt` and `tls.key` for connecting to etcd. If unset, etcd is
                          verified against the image's CAs and no client certificate is sent. Not needed after
                          the cutover.
                        nullable: true
                        properties:
                          name:
                            description: Name of the object.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - endpoints
                    type: object
                  new:
                    description: |-
                      Starts an empty cluster. This is the default, and is ignored beside `restore.latestOrEmpty`,
                      so that applying a manifest can add that to an existing cluster.
                    nullable: true
                    type: object
                  restore:
                    description: Restores a backup into a new cluster.
                    nullable: true
                    properties:
                      backupRef:
                        description: A completed MetaStoreBackup in the same namespace.
                        nullable: true
                        properties:
                          name:
                            description: Name of the object.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - name
                        type: object
                      bumpRevision:
                        description: |-
                          Amount added to the revision. If unset, the revision is derived from the clock, and is higher
                          than any that an earlier cluster can have served at up to 100,000 writes per second.
                        format: int64
                        minimum: 0.0
                        nullable: true
                        type: integer
                      latestOrEmpty:
                        description: |-
                          The newest data in a backup store, from a backup or from the history archive, or an empty
                          cluster if there is none. If PVCs remain from an earlier cluster with this name, their data
                          is used instead. The same manifest therefore works for the first install, a reinstall and
                          disaster recovery. Mutable, and it can replace any other `bootstrap` of a running cluster.
                        nullable: true
                        properties:
                          cluster:
                            description: "`<namespace>/<cluster>` of the cluster that was backed up. Defaults to this cluster."
                            maxLength: 128
                            nullable: true
                            pattern: ^[a-z0-9][-a-z0-9]*/[a-z0-9][-a-z0-9]*$
                            type: string
                          line:
                            description: |-
                              The line to restore if the store has several, such as a cluster and its empty replacement.
                              The value is a quoted cluster ID, as the Ready condition lists it. It follows the later
                              restores of that cluster.
                            maxLength: 64
                            nullable: true
                            pattern: ^[-._0-9A-Za-z]+$
                            type: string
                          storeRef:
                            description: >-
                              The MetaStoreBackupStore. If it is missing or unreadable, the cluster does not
                              start.
                            properties:
                              name:
                                description: Name of the object.
                                maxLength: 253
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                type: string
                            required:
                            - name
                            type: object
                        required:
                        - storeRef
                        type: object
                      source:
                        description: |-
                          An artifact (a backup's snapshot file) or a history archive in a backup store. No
                          MetaStoreBackup is needed.
                        nullable: true
                        properties:
                          artifact:
                            description: |-
                              Path of the artifact relative to the backup store's prefix, as `kubectl metastore backups`
                              prints it.
                            maxLength: 1024
                            minLength: 1
                            nullable: true
                            type: string
                          at:
                            description: |-
                              The point to restore: a quoted revision, or a time such as `2026-12-20T12:00:00Z`. Defaults
                              to the latest.
                            maxLength: 64
                            nullable: true
                            pattern: ^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9]{2}:[0-9]{2}))$
                            type: string
                          history:
                            description: |-
                              `<namespace>/<cluster>` of the cluster that archived its history to this store
                              (`spec.history`).
                            maxLength: 128
                            nullable: true
                            pattern: ^[a-z0-9][-a-z0-9]*/[a-z0-9][-a-z0-9]*$
                            type: string
                          line:
                            description: "With `history`: the line to restore if the store has several, as in `latestOrEmpty.line`."
                            maxLength: 64
                            nullable: true
                            pattern: ^[-._0-9A-Za-z]+$
                            type: string
                          storeRef:
                            description: The MetaStoreBackupStore to restore from.
                            properties:
                              name:
                                description: Name of the object.
                                maxLength: 253
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                type: string
                            required:
                            - name
                            type: object
                        required:
                        - storeRef
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of artifact and history must be set
                          rule: has(self.artifact) != has(self.history)
                        - fieldPath: .at
                          message: "source.at requires source.history: an artifact is a single point in time"
                          rule: "!has(self.at) || has(self.history)"
                        - fieldPath: .line
                          message: "source.line requires source.history: an artifact belongs to one line"
                          rule: "!has(self.line) || has(self.history)"
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of backupRef, source and latestOrEmpty must be set
                      rule: "[has(self.backupRef), has(self.source), has(self.latestOrEmpty)].filter(x, x).size() == 1"
                type: object
                x-kubernetes-validations:
                - message: exactly one of new, restore and mirror must be set
                  rule: "[has(self.new) && !(has(self.restore) && has(self.restore.latestOrEmpty)), has(self.restore), has(self.mirror)].filter(x, x).size() == 1"
              clusterDomain:
                default: ""
                description: |-
                  DNS domain of the Kubernetes cluster, such as `cluster.local`. If empty, addresses end in
                  `.svc`, which any Pod can resolve. Immutable.
                maxLength: 253
                pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$
                type: string
              config:
                default:
                  auditLevel: admin
                  compaction:
                    mode: Periodic
                    retention: 1h
                  electionTimeout: 1s
                  extraConfig: {}
                  extraEnvironment: {}
                  heartbeatInterval: 100ms
                  httpApi: false
                  logLevel: info
                description: Server configuration. Mutable; triggers a rolling restart.
                properties:
                  auditLevel:
                    default: admin
                    description: |-
                      Which requests the members record in their logs, for auditing. Changing it restarts the
                      members one by one.
                    enum:
                    - none
                    - admin
                    - writes
                    - reads
                    type: string
                  compaction:
                    default:
                      mode: Periodic
                      retention: 1h
                    description: Automatic compaction by the server.
                    properties:
                      mode:
                        default: Periodic
                        description: Whether `retention` is a duration or a number of revisions.
                        enum:
                        - Periodic
                        - Revision
                        type: string
                      retention:
                        default: 1h
                        description: |-
                          How much history to keep: a duration (`1h`) for Periodic, a count (`10000`) for Revision.
                          The operator compacts earlier if the database reaches 80% of its quota. `0` disables
                          compaction until the store is full.
                        maxLength: 32
                        pattern: ^(0|[1-9][0-9]{0,11}|[1-9][0-9]{0,5}(ms|s|m|h)|[1-9][0-9]{0,3}d)$
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .retention
                      message: retention must be a number without a unit when mode is Revision
                      rule: self.mode != 'Revision' || self.retention.matches('^[0-9]+$')
                  electionTimeout:
                    default: 1s
                    description: Raft election timeout. Must be at least five heartbeat intervals.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  extraConfig:
                    additionalProperties:
                      maxLength: 2048
                      type: string
                    default: {}
                    description: |-
                      Additional keys for the server's config file. Keys that are unknown, have no effect or are
                      set by the operator are rejected, as are values of the wrong type.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: set config.quota instead of quota-backend-bytes
                      rule: "!('quota-backend-bytes' in self)"
                    - message: set config.compaction.mode instead of auto-compaction-mode
                      rule: "!('auto-compaction-mode' in self)"
                    - message: set config.compaction.retention instead of auto-compaction-retention
                      rule: "!('auto-compaction-retention' in self)"
                    - message: set config.heartbeatInterval instead of heartbeat-interval
                      rule: "!('heartbeat-interval' in self)"
                    - message: set config.electionTimeout instead of election-timeout
                      rule: "!('election-timeout' in self)"
                    - message: set config.logLevel instead of log-level
                      rule: "!('log-level' in self)"
                    - message: set config.auditLevel instead of audit-level
                      rule: "!('audit-level' in self)"
                    - message: set config.httpApi instead of enable-http-api
                      rule: "!('enable-http-api' in self)"
                    - message: >-
                        extraConfig has a key that is unknown, has no effect, or is set by the operator
                        (identity, addresses, certificates, bootstrap)
                      messageExpression: "self.map(key, !(key in [\"quota-backend-bytes\", \"auto-compaction-mode\", \"auto-compaction-retention\", \"heartbeat-interval\", \"election-timeout\", \"log-level\", \"audit-level\", \"enable-http-api\", \"auth-token\", \"auth-token-ttl\", \"bcrypt-cost\", \"bootstrap-defrag-threshold-megabytes\", \"cipher-suites\", \"client-threads\", \"compact-hash-check-time\", \"compaction-batch-limit\", \"compaction-sleep-interval\", \"corrupt-check-time\", \"cors\", \"distributed-tracing-address\", \"distributed-tracing-instance-id\", \"distributed-tracing-sampling-rate\", \"distributed-tracing-service-name\", \"downgrade-check-time\", \"enable-distributed-tracing\", \"enable-early-watch-progress\", \"enable-grpc-gateway\", \"enable-http-cert-auth\", \"enable-log-rotation\", \"enable-pprof\", \"enable-slow-leader-transfer\", \"enable-ui\", \"engine\", \"feature-gates\", \"grpc-keepalive-interval\", \"grpc-keepalive-min-time\", \"grpc-keepalive-timeout\", \"host-whitelist\", \"log-format\", \"log-outputs\", \"log-rotation-config-json\", \"logger\", \"max-concurrent-streams\", \"max-key-bytes\", \"max-learners\", \"max-request-bytes\", \"max-txn-ops\", \"memory-budget-bytes\", \"memory-mlock\", \"metrics\", \"pre-vote\", \"scrub-bytes-per-second\", \"scrub-interval\", \"snapshot-catchup-entries\", \"snapshot-count\", \"strict-reconfig-check\", \"tls-max-version\", \"tls-min-version\", \"ui-read-only\", \"warning-apply-duration\", \"warning-unary-request-duration\", \"watch-progress-notify-interval\"]), 'extraConfig has a key that is unknown, has no effect, or is set by the operator (identity, addresses, certificates, bootstrap): ' + key)[0]"
                      rule: "!self.exists(key, !(key in [\"quota-backend-bytes\", \"auto-compaction-mode\", \"auto-compaction-retention\", \"heartbeat-interval\", \"election-timeout\", \"log-level\", \"audit-level\", \"enable-http-api\", \"auth-token\", \"auth-token-ttl\", \"bcrypt-cost\", \"bootstrap-defrag-threshold-megabytes\", \"cipher-suites\", \"client-threads\", \"compact-hash-check-time\", \"compaction-batch-limit\", \"compaction-sleep-interval\", \"corrupt-check-time\", \"cors\", \"distributed-tracing-address\", \"distributed-tracing-instance-id\", \"distributed-tracing-sampling-rate\", \"distributed-tracing-service-name\", \"downgrade-check-time\", \"enable-distributed-tracing\", \"enable-early-watch-progress\", \"enable-grpc-gateway\", \"enable-http-cert-auth\", \"enable-log-rotation\", \"enable-pprof\", \"enable-slow-leader-transfer\", \"enable-ui\", \"engine\", \"feature-gates\", \"grpc-keepalive-interval\", \"grpc-keepalive-min-time\", \"grpc-keepalive-timeout\", \"host-whitelist\", \"log-format\", \"log-outputs\", \"log-rotation-config-json\", \"logger\", \"max-concurrent-streams\", \"max-key-bytes\", \"max-learners\", \"max-request-bytes\", \"max-txn-ops\", \"memory-budget-bytes\", \"memory-mlock\", \"metrics\", \"pre-vote\", \"scrub-bytes-per-second\", \"scrub-interval\", \"snapshot-catchup-entries\", \"snapshot-count\", \"strict-reconfig-check\", \"tls-max-version\", \"tls-min-version\", \"ui-read-only\", \"warning-apply-duration\", \"warning-unary-request-duration\", \"watch-progress-notify-interval\"]))"
                    - message: a count or a size must be a whole number without a unit, such as 10485760
                      messageExpression: "self.map(key, key in [\"auth-token-ttl\", \"bcrypt-cost\", \"bootstrap-defrag-threshold-megabytes\", \"client-threads\", \"compaction-batch-limit\", \"distributed-tracing-sampling-rate\", \"max-concurrent-streams\", \"max-key-bytes\", \"max-learners\", \"max-request-bytes\", \"max-txn-ops\", \"memory-budget-bytes\", \"scrub-bytes-per-second\", \"snapshot-catchup-entries\", \"snapshot-count\"] && !self[key].matches(r'^(0|[1-9][0-9]{0,17})$'), 'a count or a size must be a whole number without a unit, such as 10485760: ' + key)[0]"
                      rule: "!self.exists(key, key in [\"auth-token-ttl\", \"bcrypt-cost\", \"bootstrap-defrag-threshold-megabytes\", \"client-threads\", \"compaction-batch-limit\", \"distributed-tracing-sampling-rate\", \"max-concurrent-streams\", \"max-key-bytes\", \"max-learners\", \"max-request-bytes\", \"max-txn-ops\", \"memory-budget-bytes\", \"scrub-bytes-per-second\", \"snapshot-catchup-entries\", \"snapshot-count\"] && !self[key].matches(r'^(0|[1-9][0-9]{0,17})$'))"
                    - message: >-
                        a duration must be in nanoseconds, as in the config file of etcd, such as
                        5000000000
                      messageExpression: "self.map(key, key in [\"compact-hash-check-time\", \"compaction-sleep-interval\", \"corrupt-check-time\", \"downgrade-check-time\", \"grpc-keepalive-interval\", \"grpc-keepalive-min-time\", \"grpc-keepalive-timeout\", \"scrub-interval\", \"warning-apply-duration\", \"warning-unary-request-duration\", \"watch-progress-notify-interval\"] && !self[key].matches(r'^(0|[1-9][0-9]{0,17})$'), 'a duration must be in nanoseconds, as in the config file of etcd, such as 5000000000: ' + key)[0]"
                      rule: "!self.exists(key, key in [\"compact-hash-check-time\", \"compaction-sleep-interval\", \"corrupt-check-time\", \"downgrade-check-time\", \"grpc-keepalive-interval\", \"grpc-keepalive-min-time\", \"grpc-keepalive-timeout\", \"scrub-interval\", \"warning-apply-duration\", \"warning-unary-request-duration\", \"watch-progress-notify-interval\"] && !self[key].matches(r'^(0|[1-9][0-9]{0,17})$'))"
                    - message: a boolean must be true or false
                      messageExpression: "self.map(key, key in [\"enable-distributed-tracing\", \"enable-early-watch-progress\", \"enable-grpc-gateway\", \"enable-http-cert-auth\", \"enable-log-rotation\", \"enable-pprof\", \"enable-slow-leader-transfer\", \"enable-ui\", \"memory-mlock\", \"pre-vote\", \"strict-reconfig-check\", \"ui-read-only\"] && !self[key].matches(r'^(true|false)$'), 'a boolean must be true or false: ' + key)[0]"
                      rule: "!self.exists(key, key in [\"enable-distributed-tracing\", \"enable-early-watch-progress\", \"enable-grpc-gateway\", \"enable-http-cert-auth\", \"enable-log-rotation\", \"enable-pprof\", \"enable-slow-leader-transfer\", \"enable-ui\", \"memory-mlock\", \"pre-vote\", \"strict-reconfig-check\", \"ui-read-only\"] && !self[key].matches(r'^(true|false)$'))"
                    - message: a list must be a JSON array of strings
                      messageExpression: "self.map(key, key in [\"cipher-suites\", \"log-outputs\"] && !self[key].matches(r'^\\[ *(\"[^\"]*\" *(, *\"[^\"]*\" *)*)?\\]$'), 'a list must be a JSON array of strings: ' + key)[0]"
                      rule: "!self.exists(key, key in [\"cipher-suites\", \"log-outputs\"] && !self[key].matches(r'^\\[ *(\"[^\"]*\" *(, *\"[^\"]*\" *)*)?\\]$'))"
                  extraEnvironment:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional environment variables for the server, such as `HTTPS_PROXY`.
                    maxProperties: 64
                    type: object
                  heartbeatInterval:
                    default: 100ms
                    description: Raft heartbeat interval.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  httpApi:
                    default: false
                    description: |-
                      Whether the client port also serves the plain HTTP API, under `/kv` and `/leases`. A reverse
                      proxy's rules for etcd may not cover these paths. Changing it restarts the members one by
                      one.
                    type: boolean
                  logLevel:
                    default: info
                    description: Log level.
                    enum:
                    - debug
                    - info
                    - warn
                    - error
                    type: string
                  quota:
                    description: |-
                      Store size above which writes are rejected. Defaults to 20% of the smallest volume, because
                      the files on disk can reach five times the quota. If you raise the quota, it takes effect
                      once the volumes are large enough. If you lower it, the change is rejected unless the data
                      fits.
                    maxLength: 32
                    nullable: true
                    pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .electionTimeout
                  message: electionTimeout must be at least five heartbeats
                  rule: "[duration(self.heartbeatInterval)].all(beat, beat + beat + beat + beat + beat <= duration(self.electionTimeout))"
                - message: heartbeatInterval must be at least 1ms, and electionTimeout at most 50s
                  rule: >-
                    duration(self.heartbeatInterval) >= duration('1ms') &&
                    duration(self.electionTimeout) <= duration('50s')
                - fieldPath: .quota
                  message: quota must be at least 64Ki
                  rule: "!has(self.quota) || quantity(self.quota).compareTo(quantity('64Ki')) >= 0"
                - fieldPath: .extraEnvironment
                  message: "members ignore ETCD_* and METASTORE_* variables, because they have a config file: use extraConfig"
                  rule: >-
                    self.extraEnvironment.all(key, !key.startsWith('ETCD_') &&
                    !key.startsWith('METASTORE_'))
              deletion:
                default:
                  policy: Retain
                description: What happens to the volumes when this object is deleted.
                properties:
                  policy:
                    default: Retain
                    description: |-
                      Retain keeps the PVCs, the `<cluster>-identity` ConfigMap and the CA, and a new cluster
                      with the same name reuses them. Delete removes everything.
                    enum:
                    - Retain
                    - Delete
                    type: string
                type: object
              hibernated:
                default: false
                description: Stops all members and keeps their volumes. Mutable.
                type: boolean
              history:
                description: |-
                  Archives every change, for point-in-time recovery and the `undo` task. If unset, compaction
                  discards old changes. Mutable. Removing this field or the cluster does not delete the
                  archive.
                nullable: true
                properties:
                  cacheSize:
                    description: |-
                      Size of the archiver's cache of current values. Load on the members is lower while all keys
                      fit in the cache. Defaults to 128Mi or 1/8 of the Pod's memory limit, whichever is less. `0`
                      disables the cache.
                    maxLength: 32
                    nullable: true
                    pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                    type: string
                  interval:
                    default: 5s
                    description: |-
                      Upload interval, from `1s` to `1m`. If the volumes of all members are lost, the changes
                      since the last upload are lost too.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  replicas:
                    default: 1
                    description: "Number of archiver Pods: 1, or 2 for a standby on another node."
                    format: int32
                    maximum: 2.0
                    minimum: 1.0
                    type: integer
                  retention:
                    default: 30d
                    description: How long changes are retained. At least `1h`.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  shortenRetention:
                    default: false
                    description: |-
                      Allows a `retention` shorter than the one recorded in the archive. Files older than the new
                      retention are then deleted immediately.
                    type: boolean
                  storeRef:
                    description: |-
                      The MetaStoreBackupStore. The archive is under `<prefix>/<namespace>/<cluster>/history`,
                      always compressed. With `pvc`, several Pods mount the PVC at once, so it must be
                      ReadWriteMany or bound to a local PV. Changing this field starts a new archive.
                    properties:
                      name:
                        description: Name of the object.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                required:
                - storeRef
                type: object
                x-kubernetes-validations:
                - fieldPath: .retention
                  message: retention must be at least 1h
                  rule: >-
                    self.retention.matches('^[1-9][0-9]*d') || duration(self.retention) >=
                    duration('1h')
                - fieldPath: .interval
                  message: interval must be between 1s and 1m
                  rule: >-
                    duration(self.interval) >= duration('1s') && duration(self.interval) <=
                    duration('1m')
              image:
                default:
                  digest: ""
                  pullPolicy: IfNotPresent
                  pullSecrets: []
                  repository: ""
                description: The server image.
                properties:
                  digest:
                    default: ""
                    description: Digest, such as `sha256:…`. If set, it is used instead of the tag.
                    maxLength: 135
                    pattern: ^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})?$
                    type: string
                  pullPolicy:
                    default: IfNotPresent
                    description: Image pull policy.
                    enum:
                    - IfNotPresent
                    - Always
                    - Never
                    type: string
                  pullSecrets:
                    default: []
                    description: Names of image pull Secrets.
                    items:
                      maxLength: 253
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                      type: string
                    maxItems: 16
                    type: array
                  repository:
                    default: ""
                    description: >-
                      Registry and repository, without a tag. If empty, the operator's default is
                      used.
                    maxLength: 512
                    pattern: ^([^\s/@]+/)*[-._a-z0-9]*$
                    type: string
                type: object
              maintenance:
                default:
                  defrag:
                    minFreeBytes: 100Mi
                    whenFreePercent: 45
                description: Routine maintenance.
                properties:
                  defrag:
                    default:
                      minFreeBytes: 100Mi
                      whenFreePercent: 45
                    description: When the operator defragments members.
                    properties:
                      minFreeBytes:
                        default: 100Mi
                        description: Defragment only if at least this many bytes of the database are free.
                        maxLength: 32
                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                        type: string
                      whenFreePercent:
                        default: 45
                        description: |-
                          Defragment when at least this percentage of the database is free. 0 disables
                          defragmentation.
                        maximum: 100.0
                        minimum: 0.0
                        type: integer
                    type: object
                  window:
                    description: |-
                      When the operator may perform rolling restarts, defragment members, and replace members to
                      rebalance them or to change their storage class. Defaults to any time. Urgent restarts, such
                      as those that raise the quota of a full store, do not wait for the window.
                    nullable: true
                    properties:
                      duration:
                        description: Length of the window.
                        maxLength: 32
                        minLength: 1
                        pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                        type: string
                      schedule:
                        description: Start of the window, as a five-field cron expression.
                        maxLength: 100
                        type: string
                        x-kubernetes-validations:
                        - message: >-
                            schedule must be a cron expression (minute, hour, day of month, month, day of
                            week), such as 0 3 * * *, or a name such as @daily
                          rule: >-
                            self.matches(r'^(@(yearly|annually|monthly|weekly|daily|hourly)|(\*|([0-5]?[0-9])(-([0-5]?[0-9]))?)(/[1-9][0-9]?)?(,(\*|([0-5]?[0-9])(-([0-5]?[0-9]))?)(/[1-9][0-9]?)?)* +(\*|([01]?[0-9]|2[0-3])(-([01]?[0-9]|2[0-3]))?)(/[1-9][0-9]?)?(,(\*|([01]?[0-9]|2[0-3])(-([01]?[0-9]|2[0-3]))?)(/[1-9][0-9]?)?)* +(\*|(0?[1-9]|[12][0-9]|3[01])(-(0?[1-9]|[12][0-9]|3[01]))?)(/[1-9][0-9]?)?(,(\*|(0?[1-9]|[12][0-9]|3[01])(-(0?[1-9]|[12][0-9]|3[01]))?)(/[1-9][0-9]?)?)* +(\*|(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(-(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(/[1-9][0-9]?)?(,(\*|(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(-(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(/[1-9][0-9]?)?)* +(\*|([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(-([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(/[1-9][0-9]?)?(,(\*|([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(-([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(/[1-9][0-9]?)?)*)$')
                      timeZone:
                        default: UTC
                        description: Time zone of the schedule, such as `Europe/Berlin`.
                        maxLength: 64
                        pattern: ^[A-Za-z][-+/_A-Za-z0-9]*$
                        type: string
                        x-kubernetes-validations:
                        - message: timeZone must be in the tz database, such as Europe/Berlin
                          rule: >-
                            self == 'UTC' || (self != 'Local' &&
                            timestamp('2000-01-01T00:00:00Z').getHours(self) >= 0)
                    required:
                    - duration
                    - schedule
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .duration
                      message: "duration must not be zero: the window would never open"
                      rule: self.duration.matches('[1-9]')
                type: object
              monitoring:
                default:
                  labels: {}
                  podMonitor: Auto
                description: Monitoring with Prometheus.
                properties:
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: |-
                      Additional PodMonitor labels for Prometheus to select on. They override the operator's
                      `monitoring.labels`.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the operator sets the labels metastore.io/* and app.kubernetes.io/name,
                        instance, component, part-of and managed-by
                      rule: >-
                        self.all(key,
                        !key.matches(r'^(metastore\.io/.*|app\.kubernetes\.io/(name|instance|component|part-of|managed-by))$'))
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  podMonitor:
                    default: Auto
                    description: |-
                      Whether to create Prometheus Operator PodMonitors for the members and, with `spec.history`,
                      for the archiver. In YAML, write `"Off"` in quotes, or it is read as a boolean.
                    enum:
                    - Auto
                    - "Off"
                    type: string
                type: object
              networkPolicy:
                default:
                  clientNamespaces: []
                  clientPodLabels: {}
                  enabled: true
                  metricsNamespaces: []
                description: The NetworkPolicy.
                properties:
                  clientNamespaces:
                    default: []
                    description: |-
                      Restricts the client port to the Pods in the listed namespaces and in the cluster's own
                      namespace.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 64
                    type: array
                  clientPodLabels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: |-
                      Restricts the client port to the Pods with these labels, in this namespace and in
                      `clientNamespaces`. Members, backups and the operator always have access.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  enabled:
                    default: true
                    description: |-
                      Whether to create a NetworkPolicy. If the network plugin enforces it, only members can
                      reach the peer port. The other ports are open to all Pods, unless a field below
                      restricts them.
                    type: boolean
                  metricsNamespaces:
                    default: []
                    description: |-
                      Restricts the metrics port to the operator and to the Pods in these namespaces, such as the
                      namespace of Prometheus.
                    items:
                      maxLength: 63
                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                      type: string
                    maxItems: 16
                    type: array
                type: object
                x-kubernetes-validations:
                - fieldPath: .enabled
                  message: "clientPodLabels, clientNamespaces and metricsNamespaces need enabled: true"
                  rule: >-
                    self.enabled || self.clientPodLabels.size() + self.clientNamespaces.size() +
                    self.metricsNamespaces.size() == 0
              paused:
                default: false
                description: |-
                  Pauses reconciliation: the operator only updates the status and renews certificates.
                  Mutable.
                type: boolean
              pdb:
                default:
                  enabled: true
                description: The PodDisruptionBudget.
                properties:
                  enabled:
                    default: true
                    description: |-
                      Whether to create a PodDisruptionBudget, which protects the quorum during drains. A
                      single-member cluster gets a PDB only if its volume is local to a node, or if the operator
                      cannot tell, because it watches only some namespaces.
                    type: boolean
                type: object
              pods:
                default:
                  annotations: {}
                  jobs: {}
                  labels: {}
                  nodeSelector: {}
                  priorityClassName: ""
                  rebalanceAfter: 10m
                  resources:
                    requests:
                      cpu: 100m
                      memory: 256Mi
                  serviceAccount:
                    annotations: {}
                    labels: {}
                    name: ""
                  spread: Preferred
                  tolerations: []
                  topologyKeys:
                  - topology.kubernetes.io/zone
                  - kubernetes.io/hostname
                description: |-
                  Settings for the Pods of members, backups, restores and the archiver (the process that
                  `history` enables). Mutable; triggers a rolling restart.
                properties:
                  affinity:
                    description: Affinity of the members, as in a PodSpec.
                    nullable: true
                    properties:
                      nodeAffinity:
                        description: Describes node affinity scheduling rules for the pod.
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the affinity
                              expressions specified by this field, but it may choose a node that violates one or
                              more of the expressions. The node that is most preferred is the one with the
                              greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling affinity expressions, etc.),
                              compute a sum by iterating through the elements of this field and adding "weight"
                              to the sum if the node matches the corresponding matchExpressions; the node(s)
                              with the highest sum are the most preferred.
                            items:
                              description: >-
                                An empty preferred scheduling term matches all objects with implicit weight 0
                                (i.e. it's a no-op). A null preferred scheduling term matches no objects (i.e. is
                                also a no-op).
                              properties:
                                preference:
                                  description: A node selector term, associated with the corresponding weight.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                weight:
                                  description: >-
                                    Weight associated with matching the corresponding nodeSelectorTerm, in the
                                    range 1-100.
                                  format: int32
                                  maximum: 2147483647.0
                                  minimum: -2147483648.0
                                  type: integer
                              required:
                              - preference
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the affinity requirements specified by this field are not met at scheduling
                              time, the pod will not be scheduled onto the node. If the affinity requirements
                              specified by this field cease to be met at some point during pod execution (e.g.
                              due to an update), the system may or may not try to eventually evict the pod from
                              its node.
                            properties:
                              nodeSelectorTerms:
                                description: Required. A list of node selector terms. The terms are ORed.
                                items:
                                  description: >-
                                    A null or empty node selector term matches no objects. The requirements of them
                                    are ANDed. The TopologySelectorTerm type implements a subset of the
                                    NodeSelectorTerm.
                                  properties:
                                    matchExpressions:
                                      description: A list of node selector requirements by node's labels.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchFields:
                                      description: A list of node selector requirements by node's fields.
                                      items:
                                        description: >-
                                          A node selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: The label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              Represents a key's relationship to a set of values. Valid operators are In,
                                              NotIn, Exists, DoesNotExist. Gt, and Lt.
                                            type: string
                                          values:
                                            description: >-
                                              An array of string values. If the operator is In or NotIn, the values array
                                              must be non-empty. If the operator is Exists or DoesNotExist, the values array must
                                              be empty. If the operator is Gt or Lt, the values array must have a single
                                              element, which will be interpreted as an integer. This array is replaced during a
                                              strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                  type: object
                                type: array
                            required:
                            - nodeSelectorTerms
                            type: object
                        type: object
                      podAffinity:
                        description: >-
                          Describes pod affinity scheduling rules (e.g. co-locate this pod in the same
                          node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the affinity
                              expressions specified by this field, but it may choose a node that violates one or
                              more of the expressions. The node that is most preferred is the one with the
                              greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling affinity expressions, etc.),
                              compute a sum by iterating through the elements of this field and adding "weight"
                              to the sum if the node has pods which matches the corresponding podAffinityTerm;
                              the node(s) with the highest sum are the most preferred.
                            items:
                              description: >-
                                The weights of all of the matched WeightedPodAffinityTerm fields are added
                                per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: >-
                                        A label query over a set of resources, in this case pods. If it's null, this
                                        PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: >-
                                        MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                        select the group of existing pods which pods will be taken into consideration for
                                        the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                        labels will be ignored. The default value is empty. The same key is forbidden to
                                        exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                        set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: >-
                                        MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key notin
                                        (value)` to select the group of existing pods which pods will be taken into
                                        consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                        incoming pod labels will be ignored. The default value is empty. The same key is
                                        forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                        cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: >-
                                        A label query over the set of namespaces that the term applies to. The term is
                                        applied to the union of the namespaces selected by this field and the ones listed
                                        in the namespaces field. null selector and null or empty namespaces list means
                                        "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: >-
                                        namespaces specifies a static list of namespace names that the term applies to.
                                        The term is applied to the union of the namespaces listed in this field and the
                                        ones selected by namespaceSelector. null or empty namespaces list and null
                                        namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: >-
                                        This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                        the pods matching the labelSelector in the specified namespaces, where
                                        co-located is defined as running on a node whose value of the label with key topologyKey
                                        matches that of any node on which any of the selected pods is running. Empty
                                        topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: >-
                                    weight associated with matching the corresponding podAffinityTerm, in the range
                                    1-100.
                                  format: int32
                                  maximum: 2147483647.0
                                  minimum: -2147483648.0
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the affinity requirements specified by this field are not met at scheduling
                              time, the pod will not be scheduled onto the node. If the affinity requirements
                              specified by this field cease to be met at some point during pod execution (e.g.
                              due to a pod label update), the system may or may not try to eventually evict the
                              pod from its node. When there are multiple elements, the lists of nodes
                              corresponding to each podAffinityTerm are intersected, i.e. all terms must be satisfied.
                            items:
                              description: >-
                                Defines a set of pods (namely those matching the labelSelector relative to the
                                given namespace(s)) that this pod should be co-located (affinity) or not
                                co-located (anti-affinity) with, where co-located is defined as running on a node whose
                                value of the label with key <topologyKey> matches that of any node on which a pod
                                of the set of pods is running
                              properties:
                                labelSelector:
                                  description: >-
                                    A label query over a set of resources, in this case pods. If it's null, this
                                    PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: >-
                                    MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                    select the group of existing pods which pods will be taken into consideration for
                                    the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                    labels will be ignored. The default value is empty. The same key is forbidden to
                                    exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                    set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: >-
                                    MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key notin
                                    (value)` to select the group of existing pods which pods will be taken into
                                    consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                    incoming pod labels will be ignored. The default value is empty. The same key is
                                    forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                    cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: >-
                                    A label query over the set of namespaces that the term applies to. The term is
                                    applied to the union of the namespaces selected by this field and the ones listed
                                    in the namespaces field. null selector and null or empty namespaces list means
                                    "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: >-
                                    namespaces specifies a static list of namespace names that the term applies to.
                                    The term is applied to the union of the namespaces listed in this field and the
                                    ones selected by namespaceSelector. null or empty namespaces list and null
                                    namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: >-
                                    This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                    the pods matching the labelSelector in the specified namespaces, where
                                    co-located is defined as running on a node whose value of the label with key topologyKey
                                    matches that of any node on which any of the selected pods is running. Empty
                                    topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                      podAntiAffinity:
                        description: >-
                          Describes pod anti-affinity scheduling rules (e.g. avoid putting this pod in
                          the same node, zone, etc. as some other pod(s)).
                        properties:
                          preferredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              The scheduler will prefer to schedule pods to nodes that satisfy the
                              anti-affinity expressions specified by this field, but it may choose a node that violates
                              one or more of the expressions. The node that is most preferred is the one with
                              the greatest sum of weights, i.e. for each node that meets all of the scheduling
                              requirements (resource request, requiredDuringScheduling anti-affinity expressions,
                              etc.), compute a sum by iterating through the elements of this field and adding
                              "weight" to the sum if the node has pods which matches the corresponding
                              podAffinityTerm; the node(s) with the highest sum are the most preferred.
                            items:
                              description: >-
                                The weights of all of the matched WeightedPodAffinityTerm fields are added
                                per-node to find the most preferred node(s)
                              properties:
                                podAffinityTerm:
                                  description: Required. A pod affinity term, associated with the corresponding weight.
                                  properties:
                                    labelSelector:
                                      description: >-
                                        A label query over a set of resources, in this case pods. If it's null, this
                                        PodAffinityTerm matches with no Pods.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    matchLabelKeys:
                                      description: >-
                                        MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                        select the group of existing pods which pods will be taken into consideration for
                                        the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                        labels will be ignored. The default value is empty. The same key is forbidden to
                                        exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                        set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    mismatchLabelKeys:
                                      description: >-
                                        MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                        into consideration. The keys are used to lookup values from the incoming pod
                                        labels, those key-value labels are merged with `labelSelector` as `key notin
                                        (value)` to select the group of existing pods which pods will be taken into
                                        consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                        incoming pod labels will be ignored. The default value is empty. The same key is
                                        forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                        cannot be set when labelSelector isn't set.
                                      items:
                                        type: string
                                      type: array
                                    namespaceSelector:
                                      description: >-
                                        A label query over the set of namespaces that the term applies to. The term is
                                        applied to the union of the namespaces selected by this field and the ones listed
                                        in the namespaces field. null selector and null or empty namespaces list means
                                        "this pod's namespace". An empty selector ({}) matches all namespaces.
                                      properties:
                                        matchExpressions:
                                          description: >-
                                            matchExpressions is a list of label selector requirements. The requirements are
                                            ANDed.
                                          items:
                                            description: >-
                                              A label selector requirement is a selector that contains values, a key, and an
                                              operator that relates the key and values.
                                            properties:
                                              key:
                                                description: key is the label key that the selector applies to.
                                                type: string
                                              operator:
                                                description: >-
                                                  operator represents a key's relationship to a set of values. Valid operators
                                                  are In, NotIn, Exists and DoesNotExist.
                                                type: string
                                              values:
                                                description: >-
                                                  values is an array of string values. If the operator is In or NotIn, the values
                                                  array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                                  array must be empty. This array is replaced during a strategic merge patch.
                                                items:
                                                  type: string
                                                type: array
                                            required:
                                            - key
                                            - operator
                                            type: object
                                          type: array
                                        matchLabels:
                                          additionalProperties:
                                            type: string
                                          description: >-
                                            matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                            matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                            "key", the operator is "In", and the values array contains only "value". The
                                            requirements are ANDed.
                                          type: object
                                      type: object
                                    namespaces:
                                      description: >-
                                        namespaces specifies a static list of namespace names that the term applies to.
                                        The term is applied to the union of the namespaces listed in this field and the
                                        ones selected by namespaceSelector. null or empty namespaces list and null
                                        namespaceSelector means "this pod's namespace".
                                      items:
                                        type: string
                                      type: array
                                    topologyKey:
                                      description: >-
                                        This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                        the pods matching the labelSelector in the specified namespaces, where
                                        co-located is defined as running on a node whose value of the label with key topologyKey
                                        matches that of any node on which any of the selected pods is running. Empty
                                        topologyKey is not allowed.
                                      type: string
                                  required:
                                  - topologyKey
                                  type: object
                                weight:
                                  description: >-
                                    weight associated with matching the corresponding podAffinityTerm, in the range
                                    1-100.
                                  format: int32
                                  maximum: 2147483647.0
                                  minimum: -2147483648.0
                                  type: integer
                              required:
                              - podAffinityTerm
                              - weight
                              type: object
                            type: array
                          requiredDuringSchedulingIgnoredDuringExecution:
                            description: >-
                              If the anti-affinity requirements specified by this field are not met at
                              scheduling time, the pod will not be scheduled onto the node. If the anti-affinity
                              requirements specified by this field cease to be met at some point during pod
                              execution (e.g. due to a pod label update), the system may or may not try to eventually
                              evict the pod from its node. When there are multiple elements, the lists of nodes
                              corresponding to each podAffinityTerm are intersected, i.e. all terms must be
                              satisfied.
                            items:
                              description: >-
                                Defines a set of pods (namely those matching the labelSelector relative to the
                                given namespace(s)) that this pod should be co-located (affinity) or not
                                co-located (anti-affinity) with, where co-located is defined as running on a node whose
                                value of the label with key <topologyKey> matches that of any node on which a pod
                                of the set of pods is running
                              properties:
                                labelSelector:
                                  description: >-
                                    A label query over a set of resources, in this case pods. If it's null, this
                                    PodAffinityTerm matches with no Pods.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  description: >-
                                    MatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key in (value)` to
                                    select the group of existing pods which pods will be taken into consideration for
                                    the incoming pod's pod (anti) affinity. Keys that don't exist in the incoming pod
                                    labels will be ignored. The default value is empty. The same key is forbidden to
                                    exist in both matchLabelKeys and labelSelector. Also, matchLabelKeys cannot be
                                    set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                mismatchLabelKeys:
                                  description: >-
                                    MismatchLabelKeys is a set of pod label keys to select which pods will be taken
                                    into consideration. The keys are used to lookup values from the incoming pod
                                    labels, those key-value labels are merged with `labelSelector` as `key notin
                                    (value)` to select the group of existing pods which pods will be taken into
                                    consideration for the incoming pod's pod (anti) affinity. Keys that don't exist in the
                                    incoming pod labels will be ignored. The default value is empty. The same key is
                                    forbidden to exist in both mismatchLabelKeys and labelSelector. Also, mismatchLabelKeys
                                    cannot be set when labelSelector isn't set.
                                  items:
                                    type: string
                                  type: array
                                namespaceSelector:
                                  description: >-
                                    A label query over the set of namespaces that the term applies to. The term is
                                    applied to the union of the namespaces selected by this field and the ones listed
                                    in the namespaces field. null selector and null or empty namespaces list means
                                    "this pod's namespace". An empty selector ({}) matches all namespaces.
                                  properties:
                                    matchExpressions:
                                      description: >-
                                        matchExpressions is a list of label selector requirements. The requirements are
                                        ANDed.
                                      items:
                                        description: >-
                                          A label selector requirement is a selector that contains values, a key, and an
                                          operator that relates the key and values.
                                        properties:
                                          key:
                                            description: key is the label key that the selector applies to.
                                            type: string
                                          operator:
                                            description: >-
                                              operator represents a key's relationship to a set of values. Valid operators
                                              are In, NotIn, Exists and DoesNotExist.
                                            type: string
                                          values:
                                            description: >-
                                              values is an array of string values. If the operator is In or NotIn, the values
                                              array must be non-empty. If the operator is Exists or DoesNotExist, the values
                                              array must be empty. This array is replaced during a strategic merge patch.
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      description: >-
                                        matchLabels is a map of {key,value} pairs. A single {key,value} in the
                                        matchLabels map is equivalent to an element of matchExpressions, whose key field is
                                        "key", the operator is "In", and the values array contains only "value". The
                                        requirements are ANDed.
                                      type: object
                                  type: object
                                namespaces:
                                  description: >-
                                    namespaces specifies a static list of namespace names that the term applies to.
                                    The term is applied to the union of the namespaces listed in this field and the
                                    ones selected by namespaceSelector. null or empty namespaces list and null
                                    namespaceSelector means "this pod's namespace".
                                  items:
                                    type: string
                                  type: array
                                topologyKey:
                                  description: >-
                                    This pod should be co-located (affinity) or not co-located (anti-affinity) with
                                    the pods matching the labelSelector in the specified namespaces, where
                                    co-located is defined as running on a node whose value of the label with key topologyKey
                                    matches that of any node on which any of the selected pods is running. Empty
                                    topologyKey is not allowed.
                                  type: string
                              required:
                              - topologyKey
                              type: object
                            type: array
                        type: object
                    type: object
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional annotations of all Pods, for example to opt out of a service mesh.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the operator sets the annotations metastore.io/*
                      rule: >-
                        self.all(key, !key.startsWith('metastore.io/') || key ==
                        'metastore.io/restarted-at')
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  jobs:
                    default: {}
                    description: |-
                      Settings for backup Pods and archiver Pods that differ from those of the members. The first
                      member of a restored cluster also uses `resources` and `scratch` during the restore.
                      Changing these settings does not restart any member.
                    properties:
                      nodeSelector:
                        additionalProperties:
                          maxLength: 63
                          pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                          type: string
                        description: Node selector. Defaults to that of the members.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: keys must be valid in a label, such as example.com/team
                          rule: >-
                            self.all(key,
                            key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                      resources:
                        description: |-
                          CPU and memory. Defaults to a member's limits with small requests, so the Pods fit next to
                          members.
                        nullable: true
                        properties:
                          claims:
                            description: |-
                              Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                              This is an alpha field and requires enabling the DynamicResourceAllocation feature gate.

                              This field is immutable. It can only be set for containers.
                            items:
                              description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                              properties:
                                name:
                                  description: >-
                                    Name must match the name of one entry in pod.spec.resourceClaims of the Pod
                                    where this field is used. It makes that resource available inside a container.
                                  type: string
                                request:
                                  description: >-
                                    Request is the name chosen for a request in the referenced claim. If empty,
                                    everything from the claim is made available, otherwise only the result of this
                                    request.
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          limits:
                            additionalProperties:
                              pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                              x-kubernetes-int-or-string: true
                            description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                            type: object
                          requests:
                            additionalProperties:
                              pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                              x-kubernetes-int-or-string: true
                            description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                            type: object
                        type: object
                      scratch:
                        description: A volume for temporary data. Defaults to the node's disk.
                        nullable: true
                        properties:
                          size:
                            description: |-
                              Volume size. Verification needs room for the snapshot and the restored data: twice the
                              largest database.
                            maxLength: 32
                            pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                            type: string
                          storageClassName:
                            description: Storage class. If unset, the Kubernetes default is used.
                            maxLength: 253
                            nullable: true
                            pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$
                            type: string
                        required:
                        - size
                        type: object
                      tolerations:
                        description: Tolerations. Defaults to those of the members.
                        items:
                          description: >-
                            The pod this Toleration is attached to tolerates any taint that matches the
                            triple <key,value,effect> using the matching operator <operator>.
                          properties:
                            effect:
                              description: >-
                                Effect indicates the taint effect to match. Empty means match all taint
                                effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                              type: string
                            key:
                              description: >-
                                Key is the taint key that the toleration applies to. Empty means match all
                                taint keys. If the key is empty, operator must be Exists; this combination means to
                                match all values and all keys.
                              type: string
                            operator:
                              description: >-
                                Operator represents a key's relationship to the value. Valid operators are
                                Exists and Equal. Defaults to Equal. Exists is equivalent to wildcard for value, so
                                that a pod can tolerate all taints of a particular category.
                              type: string
                            tolerationSeconds:
                              description: >-
                                TolerationSeconds represents the period of time the toleration (which must be
                                of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                                default, it is not set, which means tolerate the taint forever (do not evict). Zero
                                and negative values will be treated as 0 (evict immediately) by the system.
                              format: int64
                              type: integer
                            value:
                              description: >-
                                Value is the taint value the toleration matches to. If the operator is Exists,
                                the value should be empty, otherwise just a regular string.
                              type: string
                          type: object
                        maxItems: 32
                        nullable: true
                        type: array
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: Additional labels of all Pods.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the operator sets the labels metastore.io/* and app.kubernetes.io/name,
                        instance, component, part-of and managed-by
                      rule: >-
                        self.all(key,
                        !key.matches(r'^(metastore\.io/.*|app\.kubernetes\.io/(name|instance|component|part-of|managed-by))$'))
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  nodeSelector:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: Node selector of all Pods.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  overlay:
                    description: |-
                      A partial PodTemplateSpec that is merged into the members' template, for settings that have
                      no field here. The server's container is named `metastore`.
                    nullable: true
                    properties:
                      metadata:
                        properties:
                          annotations:
                            additionalProperties:
                              type: string
                            type: object
                          labels:
                            additionalProperties:
                              type: string
                            type: object
                        type: object
                      spec:
                        properties:
                          activeDeadlineSeconds:
                            format: int64
                            type: integer
                          affinity:
                            properties:
                              nodeAffinity:
                                properties:
                                  preferredDuringSchedulingIgnoredDuringExecution:
                                    items:
                                      properties:
                                        preference:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchFields:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                          type: object
                                        weight:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                      required:
                                      - preference
                                      - weight
                                      type: object
                                    type: array
                                  requiredDuringSchedulingIgnoredDuringExecution:
                                    properties:
                                      nodeSelectorTerms:
                                        items:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchFields:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                          type: object
                                        type: array
                                    required:
                                    - nodeSelectorTerms
                                    type: object
                                type: object
                              podAffinity:
                                properties:
                                  preferredDuringSchedulingIgnoredDuringExecution:
                                    items:
                                      properties:
                                        podAffinityTerm:
                                          properties:
                                            labelSelector:
                                              properties:
                                                matchExpressions:
                                                  items:
                                                    properties:
                                                      key:
                                                        type: string
                                                      operator:
                                                        type: string
                                                      values:
                                                        items:
                                                          type: string
                                                        type: array
                                                    required:
                                                    - key
                                                    - operator
                                                    type: object
                                                  type: array
                                                matchLabels:
                                                  additionalProperties:
                                                    type: string
                                                  type: object
                                              type: object
                                            matchLabelKeys:
                                              items:
                                                type: string
                                              type: array
                                            mismatchLabelKeys:
                                              items:
                                                type: string
                                              type: array
                                            namespaceSelector:
                                              properties:
                                                matchExpressions:
                                                  items:
                                                    properties:
                                                      key:
                                                        type: string
                                                      operator:
                                                        type: string
                                                      values:
                                                        items:
                                                          type: string
                                                        type: array
                                                    required:
                                                    - key
                                                    - operator
                                                    type: object
                                                  type: array
                                                matchLabels:
                                                  additionalProperties:
                                                    type: string
                                                  type: object
                                              type: object
                                            namespaces:
                                              items:
                                                type: string
                                              type: array
                                            topologyKey:
                                              type: string
                                          required:
                                          - topologyKey
                                          type: object
                                        weight:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                      required:
                                      - podAffinityTerm
                                      - weight
                                      type: object
                                    type: array
                                  requiredDuringSchedulingIgnoredDuringExecution:
                                    items:
                                      properties:
                                        labelSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                type: string
                                              type: object
                                          type: object
                                        matchLabelKeys:
                                          items:
                                            type: string
                                          type: array
                                        mismatchLabelKeys:
                                          items:
                                            type: string
                                          type: array
                                        namespaceSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                type: string
                                              type: object
                                          type: object
                                        namespaces:
                                          items:
                                            type: string
                                          type: array
                                        topologyKey:
                                          type: string
                                      required:
                                      - topologyKey
                                      type: object
                                    type: array
                                type: object
                              podAntiAffinity:
                                properties:
                                  preferredDuringSchedulingIgnoredDuringExecution:
                                    items:
                                      properties:
                                        podAffinityTerm:
                                          properties:
                                            labelSelector:
                                              properties:
                                                matchExpressions:
                                                  items:
                                                    properties:
                                                      key:
                                                        type: string
                                                      operator:
                                                        type: string
                                                      values:
                                                        items:
                                                          type: string
                                                        type: array
                                                    required:
                                                    - key
                                                    - operator
                                                    type: object
                                                  type: array
                                                matchLabels:
                                                  additionalProperties:
                                                    type: string
                                                  type: object
                                              type: object
                                            matchLabelKeys:
                                              items:
                                                type: string
                                              type: array
                                            mismatchLabelKeys:
                                              items:
                                                type: string
                                              type: array
                                            namespaceSelector:
                                              properties:
                                                matchExpressions:
                                                  items:
                                                    properties:
                                                      key:
                                                        type: string
                                                      operator:
                                                        type: string
                                                      values:
                                                        items:
                                                          type: string
                                                        type: array
                                                    required:
                                                    - key
                                                    - operator
                                                    type: object
                                                  type: array
                                                matchLabels:
                                                  additionalProperties:
                                                    type: string
                                                  type: object
                                              type: object
                                            namespaces:
                                              items:
                                                type: string
                                              type: array
                                            topologyKey:
                                              type: string
                                          required:
                                          - topologyKey
                                          type: object
                                        weight:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                      required:
                                      - podAffinityTerm
                                      - weight
                                      type: object
                                    type: array
                                  requiredDuringSchedulingIgnoredDuringExecution:
                                    items:
                                      properties:
                                        labelSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                type: string
                                              type: object
                                          type: object
                                        matchLabelKeys:
                                          items:
                                            type: string
                                          type: array
                                        mismatchLabelKeys:
                                          items:
                                            type: string
                                          type: array
                                        namespaceSelector:
                                          properties:
                                            matchExpressions:
                                              items:
                                                properties:
                                                  key:
                                                    type: string
                                                  operator:
                                                    type: string
                                                  values:
                                                    items:
                                                      type: string
                                                    type: array
                                                required:
                                                - key
                                                - operator
                                                type: object
                                              type: array
                                            matchLabels:
                                              additionalProperties:
                                                type: string
                                              type: object
                                          type: object
                                        namespaces:
                                          items:
                                            type: string
                                          type: array
                                        topologyKey:
                                          type: string
                                      required:
                                      - topologyKey
                                      type: object
                                    type: array
                                type: object
                            type: object
                          automountServiceAccountToken:
                            type: boolean
                          containers:
                            items:
                              properties:
                                args:
                                  items:
                                    type: string
                                  type: array
                                command:
                                  items:
                                    type: string
                                  type: array
                                env:
                                  items:
                                    properties:
                                      name:
                                        type: string
                                      value:
                                        type: string
                                      valueFrom:
                                        properties:
                                          configMapKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                          fieldRef:
                                            properties:
                                              apiVersion:
                                                type: string
                                              fieldPath:
                                                type: string
                                            required:
                                            - fieldPath
                                            type: object
                                          resourceFieldRef:
                                            properties:
                                              containerName:
                                                type: string
                                              divisor:
                                                nullable: true
                                                pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                x-kubernetes-int-or-string: true
                                              resource:
                                                type: string
                                            required:
                                            - resource
                                            type: object
                                          secretKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                        type: object
                                    required:
                                    - name
                                    type: object
                                  type: array
                                envFrom:
                                  items:
                                    properties:
                                      configMapRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                      prefix:
                                        type: string
                                      secretRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                    type: object
                                  type: array
                                image:
                                  type: string
                                imagePullPolicy:
                                  type: string
                                lifecycle:
                                  properties:
                                    postStart:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    preStop:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    stopSignal:
                                      type: string
                                  type: object
                                livenessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                name:
                                  type: string
                                ports:
                                  items:
                                    properties:
                                      containerPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      hostIP:
                                        type: string
                                      hostPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      name:
                                        type: string
                                      protocol:
                                        type: string
                                    required:
                                    - containerPort
                                    type: object
                                  type: array
                                readinessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                resizePolicy:
                                  items:
                                    properties:
                                      resourceName:
                                        type: string
                                      restartPolicy:
                                        type: string
                                    required:
                                    - resourceName
                                    - restartPolicy
                                    type: object
                                  type: array
                                resources:
                                  properties:
                                    claims:
                                      items:
                                        properties:
                                          name:
                                            type: string
                                          request:
                                            type: string
                                        required:
                                        - name
                                        type: object
                                      type: array
                                    limits:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                    requests:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                  type: object
                                restartPolicy:
                                  type: string
                                securityContext:
                                  properties:
                                    allowPrivilegeEscalation:
                                      type: boolean
                                    appArmorProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    capabilities:
                                      properties:
                                        add:
                                          items:
                                            type: string
                                          type: array
                                        drop:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    privileged:
                                      type: boolean
                                    procMount:
                                      type: string
                                    readOnlyRootFilesystem:
                                      type: boolean
                                    runAsGroup:
                                      format: int64
                                      type: integer
                                    runAsNonRoot:
                                      type: boolean
                                    runAsUser:
                                      format: int64
                                      type: integer
                                    seLinuxOptions:
                                      properties:
                                        level:
                                          type: string
                                        role:
                                          type: string
                                        type:
                                          type: string
                                        user:
                                          type: string
                                      type: object
                                    seccompProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    windowsOptions:
                                      properties:
                                        gmsaCredentialSpec:
                                          type: string
                                        gmsaCredentialSpecName:
                                          type: string
                                        hostProcess:
                                          type: boolean
                                        runAsUserName:
                                          type: string
                                      type: object
                                  type: object
                                startupProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                stdin:
                                  type: boolean
                                stdinOnce:
                                  type: boolean
                                terminationMessagePath:
                                  type: string
                                terminationMessagePolicy:
                                  type: string
                                tty:
                                  type: boolean
                                volumeDevices:
                                  items:
                                    properties:
                                      devicePath:
                                        type: string
                                      name:
                                        type: string
                                    required:
                                    - devicePath
                                    - name
                                    type: object
                                  type: array
                                volumeMounts:
                                  items:
                                    properties:
                                      mountPath:
                                        type: string
                                      mountPropagation:
                                        type: string
                                      name:
                                        type: string
                                      readOnly:
                                        type: boolean
                                      recursiveReadOnly:
                                        type: string
                                      subPath:
                                        type: string
                                      subPathExpr:
                                        type: string
                                    required:
                                    - mountPath
                                    - name
                                    type: object
                                  type: array
                                workingDir:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          dnsConfig:
                            properties:
                              nameservers:
                                items:
                                  type: string
                                type: array
                              options:
                                items:
                                  properties:
                                    name:
                                      type: string
                                    value:
                                      type: string
                                  type: object
                                type: array
                              searches:
                                items:
                                  type: string
                                type: array
                            type: object
                          dnsPolicy:
                            type: string
                          enableServiceLinks:
                            type: boolean
                          ephemeralContainers:
                            items:
                              properties:
                                args:
                                  items:
                                    type: string
                                  type: array
                                command:
                                  items:
                                    type: string
                                  type: array
                                env:
                                  items:
                                    properties:
                                      name:
                                        type: string
                                      value:
                                        type: string
                                      valueFrom:
                                        properties:
                                          configMapKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                          fieldRef:
                                            properties:
                                              apiVersion:
                                                type: string
                                              fieldPath:
                                                type: string
                                            required:
                                            - fieldPath
                                            type: object
                                          resourceFieldRef:
                                            properties:
                                              containerName:
                                                type: string
                                              divisor:
                                                nullable: true
                                                pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                x-kubernetes-int-or-string: true
                                              resource:
                                                type: string
                                            required:
                                            - resource
                                            type: object
                                          secretKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                        type: object
                                    required:
                                    - name
                                    type: object
                                  type: array
                                envFrom:
                                  items:
                                    properties:
                                      configMapRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                      prefix:
                                        type: string
                                      secretRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                    type: object
                                  type: array
                                image:
                                  type: string
                                imagePullPolicy:
                                  type: string
                                lifecycle:
                                  properties:
                                    postStart:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    preStop:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    stopSignal:
                                      type: string
                                  type: object
                                livenessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                name:
                                  type: string
                                ports:
                                  items:
                                    properties:
                                      containerPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      hostIP:
                                        type: string
                                      hostPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      name:
                                        type: string
                                      protocol:
                                        type: string
                                    required:
                                    - containerPort
                                    type: object
                                  type: array
                                readinessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                resizePolicy:
                                  items:
                                    properties:
                                      resourceName:
                                        type: string
                                      restartPolicy:
                                        type: string
                                    required:
                                    - resourceName
                                    - restartPolicy
                                    type: object
                                  type: array
                                resources:
                                  properties:
                                    claims:
                                      items:
                                        properties:
                                          name:
                                            type: string
                                          request:
                                            type: string
                                        required:
                                        - name
                                        type: object
                                      type: array
                                    limits:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                    requests:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                  type: object
                                restartPolicy:
                                  type: string
                                securityContext:
                                  properties:
                                    allowPrivilegeEscalation:
                                      type: boolean
                                    appArmorProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    capabilities:
                                      properties:
                                        add:
                                          items:
                                            type: string
                                          type: array
                                        drop:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    privileged:
                                      type: boolean
                                    procMount:
                                      type: string
                                    readOnlyRootFilesystem:
                                      type: boolean
                                    runAsGroup:
                                      format: int64
                                      type: integer
                                    runAsNonRoot:
                                      type: boolean
                                    runAsUser:
                                      format: int64
                                      type: integer
                                    seLinuxOptions:
                                      properties:
                                        level:
                                          type: string
                                        role:
                                          type: string
                                        type:
                                          type: string
                                        user:
                                          type: string
                                      type: object
                                    seccompProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    windowsOptions:
                                      properties:
                                        gmsaCredentialSpec:
                                          type: string
                                        gmsaCredentialSpecName:
                                          type: string
                                        hostProcess:
                                          type: boolean
                                        runAsUserName:
                                          type: string
                                      type: object
                                  type: object
                                startupProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                stdin:
                                  type: boolean
                                stdinOnce:
                                  type: boolean
                                targetContainerName:
                                  type: string
                                terminationMessagePath:
                                  type: string
                                terminationMessagePolicy:
                                  type: string
                                tty:
                                  type: boolean
                                volumeDevices:
                                  items:
                                    properties:
                                      devicePath:
                                        type: string
                                      name:
                                        type: string
                                    required:
                                    - devicePath
                                    - name
                                    type: object
                                  type: array
                                volumeMounts:
                                  items:
                                    properties:
                                      mountPath:
                                        type: string
                                      mountPropagation:
                                        type: string
                                      name:
                                        type: string
                                      readOnly:
                                        type: boolean
                                      recursiveReadOnly:
                                        type: string
                                      subPath:
                                        type: string
                                      subPathExpr:
                                        type: string
                                    required:
                                    - mountPath
                                    - name
                                    type: object
                                  type: array
                                workingDir:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          hostAliases:
                            items:
                              properties:
                                hostnames:
                                  items:
                                    type: string
                                  type: array
                                ip:
                                  type: string
                              required:
                              - ip
                              type: object
                            type: array
                          hostIPC:
                            type: boolean
                          hostNetwork:
                            type: boolean
                          hostPID:
                            type: boolean
                          hostUsers:
                            type: boolean
                          hostname:
                            type: string
                          imagePullSecrets:
                            items:
                              properties:
                                name:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          initContainers:
                            items:
                              properties:
                                args:
                                  items:
                                    type: string
                                  type: array
                                command:
                                  items:
                                    type: string
                                  type: array
                                env:
                                  items:
                                    properties:
                                      name:
                                        type: string
                                      value:
                                        type: string
                                      valueFrom:
                                        properties:
                                          configMapKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                          fieldRef:
                                            properties:
                                              apiVersion:
                                                type: string
                                              fieldPath:
                                                type: string
                                            required:
                                            - fieldPath
                                            type: object
                                          resourceFieldRef:
                                            properties:
                                              containerName:
                                                type: string
                                              divisor:
                                                nullable: true
                                                pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                x-kubernetes-int-or-string: true
                                              resource:
                                                type: string
                                            required:
                                            - resource
                                            type: object
                                          secretKeyRef:
                                            properties:
                                              key:
                                                type: string
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - key
                                            - name
                                            type: object
                                        type: object
                                    required:
                                    - name
                                    type: object
                                  type: array
                                envFrom:
                                  items:
                                    properties:
                                      configMapRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                      prefix:
                                        type: string
                                      secretRef:
                                        properties:
                                          name:
                                            type: string
                                          optional:
                                            type: boolean
                                        required:
                                        - name
                                        type: object
                                    type: object
                                  type: array
                                image:
                                  type: string
                                imagePullPolicy:
                                  type: string
                                lifecycle:
                                  properties:
                                    postStart:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    preStop:
                                      properties:
                                        exec:
                                          properties:
                                            command:
                                              items:
                                                type: string
                                              type: array
                                          type: object
                                        httpGet:
                                          properties:
                                            host:
                                              type: string
                                            httpHeaders:
                                              items:
                                                properties:
                                                  name:
                                                    type: string
                                                  value:
                                                    type: string
                                                required:
                                                - name
                                                - value
                                                type: object
                                              type: array
                                            path:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                            scheme:
                                              type: string
                                          required:
                                          - port
                                          type: object
                                        sleep:
                                          properties:
                                            seconds:
                                              format: int64
                                              type: integer
                                          required:
                                          - seconds
                                          type: object
                                        tcpSocket:
                                          properties:
                                            host:
                                              type: string
                                            port:
                                              maximum: 65535.0
                                              minimum: 1.0
                                              x-kubernetes-int-or-string: true
                                          required:
                                          - port
                                          type: object
                                      type: object
                                    stopSignal:
                                      type: string
                                  type: object
                                livenessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                name:
                                  type: string
                                ports:
                                  items:
                                    properties:
                                      containerPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      hostIP:
                                        type: string
                                      hostPort:
                                        format: int32
                                        maximum: 2147483647.0
                                        minimum: -2147483648.0
                                        type: integer
                                      name:
                                        type: string
                                      protocol:
                                        type: string
                                    required:
                                    - containerPort
                                    type: object
                                  type: array
                                readinessProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                resizePolicy:
                                  items:
                                    properties:
                                      resourceName:
                                        type: string
                                      restartPolicy:
                                        type: string
                                    required:
                                    - resourceName
                                    - restartPolicy
                                    type: object
                                  type: array
                                resources:
                                  properties:
                                    claims:
                                      items:
                                        properties:
                                          name:
                                            type: string
                                          request:
                                            type: string
                                        required:
                                        - name
                                        type: object
                                      type: array
                                    limits:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                    requests:
                                      additionalProperties:
                                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                        x-kubernetes-int-or-string: true
                                      type: object
                                  type: object
                                restartPolicy:
                                  type: string
                                securityContext:
                                  properties:
                                    allowPrivilegeEscalation:
                                      type: boolean
                                    appArmorProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    capabilities:
                                      properties:
                                        add:
                                          items:
                                            type: string
                                          type: array
                                        drop:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    privileged:
                                      type: boolean
                                    procMount:
                                      type: string
                                    readOnlyRootFilesystem:
                                      type: boolean
                                    runAsGroup:
                                      format: int64
                                      type: integer
                                    runAsNonRoot:
                                      type: boolean
                                    runAsUser:
                                      format: int64
                                      type: integer
                                    seLinuxOptions:
                                      properties:
                                        level:
                                          type: string
                                        role:
                                          type: string
                                        type:
                                          type: string
                                        user:
                                          type: string
                                      type: object
                                    seccompProfile:
                                      properties:
                                        localhostProfile:
                                          type: string
                                        type:
                                          type: string
                                      required:
                                      - type
                                      type: object
                                    windowsOptions:
                                      properties:
                                        gmsaCredentialSpec:
                                          type: string
                                        gmsaCredentialSpecName:
                                          type: string
                                        hostProcess:
                                          type: boolean
                                        runAsUserName:
                                          type: string
                                      type: object
                                  type: object
                                startupProbe:
                                  properties:
                                    exec:
                                      properties:
                                        command:
                                          items:
                                            type: string
                                          type: array
                                      type: object
                                    failureThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    grpc:
                                      properties:
                                        port:
                                          format: int32
                                          maximum: 2147483647.0
                                          minimum: -2147483648.0
                                          type: integer
                                        service:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    httpGet:
                                      properties:
                                        host:
                                          type: string
                                        httpHeaders:
                                          items:
                                            properties:
                                              name:
                                                type: string
                                              value:
                                                type: string
                                            required:
                                            - name
                                            - value
                                            type: object
                                          type: array
                                        path:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                        scheme:
                                          type: string
                                      required:
                                      - port
                                      type: object
                                    initialDelaySeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    periodSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    successThreshold:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    tcpSocket:
                                      properties:
                                        host:
                                          type: string
                                        port:
                                          maximum: 65535.0
                                          minimum: 1.0
                                          x-kubernetes-int-or-string: true
                                      required:
                                      - port
                                      type: object
                                    terminationGracePeriodSeconds:
                                      format: int64
                                      type: integer
                                    timeoutSeconds:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                  type: object
                                stdin:
                                  type: boolean
                                stdinOnce:
                                  type: boolean
                                terminationMessagePath:
                                  type: string
                                terminationMessagePolicy:
                                  type: string
                                tty:
                                  type: boolean
                                volumeDevices:
                                  items:
                                    properties:
                                      devicePath:
                                        type: string
                                      name:
                                        type: string
                                    required:
                                    - devicePath
                                    - name
                                    type: object
                                  type: array
                                volumeMounts:
                                  items:
                                    properties:
                                      mountPath:
                                        type: string
                                      mountPropagation:
                                        type: string
                                      name:
                                        type: string
                                      readOnly:
                                        type: boolean
                                      recursiveReadOnly:
                                        type: string
                                      subPath:
                                        type: string
                                      subPathExpr:
                                        type: string
                                    required:
                                    - mountPath
                                    - name
                                    type: object
                                  type: array
                                workingDir:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          nodeName:
                            type: string
                          nodeSelector:
                            additionalProperties:
                              type: string
                            type: object
                          os:
                            properties:
                              name:
                                type: string
                            required:
                            - name
                            type: object
                          overhead:
                            additionalProperties:
                              pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                              x-kubernetes-int-or-string: true
                            type: object
                          preemptionPolicy:
                            type: string
                          priority:
                            format: int32
                            maximum: 2147483647.0
                            minimum: -2147483648.0
                            type: integer
                          priorityClassName:
                            type: string
                          readinessGates:
                            items:
                              properties:
                                conditionType:
                                  type: string
                              required:
                              - conditionType
                              type: object
                            type: array
                          resourceClaims:
                            items:
                              properties:
                                name:
                                  type: string
                                resourceClaimName:
                                  type: string
                                resourceClaimTemplateName:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          resources:
                            properties:
                              claims:
                                items:
                                  properties:
                                    name:
                                      type: string
                                    request:
                                      type: string
                                  required:
                                  - name
                                  type: object
                                type: array
                              limits:
                                additionalProperties:
                                  pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                  x-kubernetes-int-or-string: true
                                type: object
                              requests:
                                additionalProperties:
                                  pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                  x-kubernetes-int-or-string: true
                                type: object
                            type: object
                          restartPolicy:
                            type: string
                          runtimeClassName:
                            type: string
                          schedulerName:
                            type: string
                          schedulingGates:
                            items:
                              properties:
                                name:
                                  type: string
                              required:
                              - name
                              type: object
                            type: array
                          securityContext:
                            properties:
                              appArmorProfile:
                                properties:
                                  localhostProfile:
                                    type: string
                                  type:
                                    type: string
                                required:
                                - type
                                type: object
                              fsGroup:
                                format: int64
                                type: integer
                              fsGroupChangePolicy:
                                type: string
                              runAsGroup:
                                format: int64
                                type: integer
                              runAsNonRoot:
                                type: boolean
                              runAsUser:
                                format: int64
                                type: integer
                              seLinuxChangePolicy:
                                type: string
                              seLinuxOptions:
                                properties:
                                  level:
                                    type: string
                                  role:
                                    type: string
                                  type:
                                    type: string
                                  user:
                                    type: string
                                type: object
                              seccompProfile:
                                properties:
                                  localhostProfile:
                                    type: string
                                  type:
                                    type: string
                                required:
                                - type
                                type: object
                              supplementalGroups:
                                items:
                                  format: int64
                                  type: integer
                                type: array
                              supplementalGroupsPolicy:
                                type: string
                              sysctls:
                                items:
                                  properties:
                                    name:
                                      type: string
                                    value:
                                      type: string
                                  required:
                                  - name
                                  - value
                                  type: object
                                type: array
                              windowsOptions:
                                properties:
                                  gmsaCredentialSpec:
                                    type: string
                                  gmsaCredentialSpecName:
                                    type: string
                                  hostProcess:
                                    type: boolean
                                  runAsUserName:
                                    type: string
                                type: object
                            type: object
                          serviceAccount:
                            type: string
                          serviceAccountName:
                            type: string
                          setHostnameAsFQDN:
                            type: boolean
                          shareProcessNamespace:
                            type: boolean
                          subdomain:
                            type: string
                          terminationGracePeriodSeconds:
                            format: int64
                            type: integer
                          tolerations:
                            items:
                              properties:
                                effect:
                                  type: string
                                key:
                                  type: string
                                operator:
                                  type: string
                                tolerationSeconds:
                                  format: int64
                                  type: integer
                                value:
                                  type: string
                              type: object
                            type: array
                          topologySpreadConstraints:
                            items:
                              properties:
                                labelSelector:
                                  properties:
                                    matchExpressions:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          operator:
                                            type: string
                                          values:
                                            items:
                                              type: string
                                            type: array
                                        required:
                                        - key
                                        - operator
                                        type: object
                                      type: array
                                    matchLabels:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  type: object
                                matchLabelKeys:
                                  items:
                                    type: string
                                  type: array
                                maxSkew:
                                  format: int32
                                  maximum: 2147483647.0
                                  minimum: -2147483648.0
                                  type: integer
                                minDomains:
                                  format: int32
                                  maximum: 2147483647.0
                                  minimum: -2147483648.0
                                  type: integer
                                nodeAffinityPolicy:
                                  type: string
                                nodeTaintsPolicy:
                                  type: string
                                topologyKey:
                                  type: string
                                whenUnsatisfiable:
                                  type: string
                              required:
                              - maxSkew
                              - topologyKey
                              - whenUnsatisfiable
                              type: object
                            type: array
                          volumes:
                            items:
                              properties:
                                awsElasticBlockStore:
                                  properties:
                                    fsType:
                                      type: string
                                    partition:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    readOnly:
                                      type: boolean
                                    volumeID:
                                      type: string
                                  required:
                                  - volumeID
                                  type: object
                                azureDisk:
                                  properties:
                                    cachingMode:
                                      type: string
                                    diskName:
                                      type: string
                                    diskURI:
                                      type: string
                                    fsType:
                                      type: string
                                    kind:
                                      type: string
                                    readOnly:
                                      type: boolean
                                  required:
                                  - diskName
                                  - diskURI
                                  type: object
                                azureFile:
                                  properties:
                                    readOnly:
                                      type: boolean
                                    secretName:
                                      type: string
                                    shareName:
                                      type: string
                                  required:
                                  - secretName
                                  - shareName
                                  type: object
                                cephfs:
                                  properties:
                                    monitors:
                                      items:
                                        type: string
                                      type: array
                                    path:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    secretFile:
                                      type: string
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    user:
                                      type: string
                                  required:
                                  - monitors
                                  type: object
                                cinder:
                                  properties:
                                    fsType:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    volumeID:
                                      type: string
                                  required:
                                  - volumeID
                                  type: object
                                configMap:
                                  properties:
                                    defaultMode:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    items:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          mode:
                                            format: int32
                                            maximum: 2147483647.0
                                            minimum: -2147483648.0
                                            type: integer
                                          path:
                                            type: string
                                        required:
                                        - key
                                        - path
                                        type: object
                                      type: array
                                    name:
                                      type: string
                                    optional:
                                      type: boolean
                                  required:
                                  - name
                                  type: object
                                csi:
                                  properties:
                                    driver:
                                      type: string
                                    fsType:
                                      type: string
                                    nodePublishSecretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    readOnly:
                                      type: boolean
                                    volumeAttributes:
                                      additionalProperties:
                                        type: string
                                      type: object
                                  required:
                                  - driver
                                  type: object
                                downwardAPI:
                                  properties:
                                    defaultMode:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    items:
                                      items:
                                        properties:
                                          fieldRef:
                                            properties:
                                              apiVersion:
                                                type: string
                                              fieldPath:
                                                type: string
                                            required:
                                            - fieldPath
                                            type: object
                                          mode:
                                            format: int32
                                            maximum: 2147483647.0
                                            minimum: -2147483648.0
                                            type: integer
                                          path:
                                            type: string
                                          resourceFieldRef:
                                            properties:
                                              containerName:
                                                type: string
                                              divisor:
                                                nullable: true
                                                pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                x-kubernetes-int-or-string: true
                                              resource:
                                                type: string
                                            required:
                                            - resource
                                            type: object
                                        required:
                                        - path
                                        type: object
                                      type: array
                                  type: object
                                emptyDir:
                                  properties:
                                    medium:
                                      type: string
                                    sizeLimit:
                                      nullable: true
                                      pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                      x-kubernetes-int-or-string: true
                                  type: object
                                ephemeral:
                                  properties:
                                    volumeClaimTemplate:
                                      properties:
                                        metadata:
                                          properties:
                                            annotations:
                                              additionalProperties:
                                                type: string
                                              type: object
                                            labels:
                                              additionalProperties:
                                                type: string
                                              type: object
                                          type: object
                                        spec:
                                          properties:
                                            accessModes:
                                              items:
                                                type: string
                                              type: array
                                            dataSource:
                                              properties:
                                                apiGroup:
                                                  type: string
                                                kind:
                                                  type: string
                                                name:
                                                  type: string
                                              required:
                                              - kind
                                              - name
                                              type: object
                                            dataSourceRef:
                                              properties:
                                                apiGroup:
                                                  type: string
                                                kind:
                                                  type: string
                                                name:
                                                  type: string
                                                namespace:
                                                  type: string
                                              required:
                                              - kind
                                              - name
                                              type: object
                                            resources:
                                              properties:
                                                limits:
                                                  additionalProperties:
                                                    pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                    x-kubernetes-int-or-string: true
                                                  type: object
                                                requests:
                                                  additionalProperties:
                                                    pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                    x-kubernetes-int-or-string: true
                                                  type: object
                                              type: object
                                            selector:
                                              properties:
                                                matchExpressions:
                                                  items:
                                                    properties:
                                                      key:
                                                        type: string
                                                      operator:
                                                        type: string
                                                      values:
                                                        items:
                                                          type: string
                                                        type: array
                                                    required:
                                                    - key
                                                    - operator
                                                    type: object
                                                  type: array
                                                matchLabels:
                                                  additionalProperties:
                                                    type: string
                                                  type: object
                                              type: object
                                            storageClassName:
                                              type: string
                                            volumeAttributesClassName:
                                              type: string
                                            volumeMode:
                                              type: string
                                            volumeName:
                                              type: string
                                          type: object
                                      required:
                                      - spec
                                      type: object
                                  type: object
                                fc:
                                  properties:
                                    fsType:
                                      type: string
                                    lun:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    readOnly:
                                      type: boolean
                                    targetWWNs:
                                      items:
                                        type: string
                                      type: array
                                    wwids:
                                      items:
                                        type: string
                                      type: array
                                  type: object
                                flexVolume:
                                  properties:
                                    driver:
                                      type: string
                                    fsType:
                                      type: string
                                    options:
                                      additionalProperties:
                                        type: string
                                      type: object
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                  required:
                                  - driver
                                  type: object
                                flocker:
                                  properties:
                                    datasetName:
                                      type: string
                                    datasetUUID:
                                      type: string
                                  type: object
                                gcePersistentDisk:
                                  properties:
                                    fsType:
                                      type: string
                                    partition:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    pdName:
                                      type: string
                                    readOnly:
                                      type: boolean
                                  required:
                                  - pdName
                                  type: object
                                gitRepo:
                                  properties:
                                    directory:
                                      type: string
                                    repository:
                                      type: string
                                    revision:
                                      type: string
                                  required:
                                  - repository
                                  type: object
                                glusterfs:
                                  properties:
                                    endpoints:
                                      type: string
                                    path:
                                      type: string
                                    readOnly:
                                      type: boolean
                                  required:
                                  - endpoints
                                  - path
                                  type: object
                                hostPath:
                                  properties:
                                    path:
                                      type: string
                                    type:
                                      type: string
                                  required:
                                  - path
                                  type: object
                                image:
                                  properties:
                                    pullPolicy:
                                      type: string
                                    reference:
                                      type: string
                                  type: object
                                iscsi:
                                  properties:
                                    chapAuthDiscovery:
                                      type: boolean
                                    chapAuthSession:
                                      type: boolean
                                    fsType:
                                      type: string
                                    initiatorName:
                                      type: string
                                    iqn:
                                      type: string
                                    iscsiInterface:
                                      type: string
                                    lun:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    portals:
                                      items:
                                        type: string
                                      type: array
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    targetPortal:
                                      type: string
                                  required:
                                  - iqn
                                  - lun
                                  - targetPortal
                                  type: object
                                name:
                                  type: string
                                nfs:
                                  properties:
                                    path:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    server:
                                      type: string
                                  required:
                                  - path
                                  - server
                                  type: object
                                persistentVolumeClaim:
                                  properties:
                                    claimName:
                                      type: string
                                    readOnly:
                                      type: boolean
                                  required:
                                  - claimName
                                  type: object
                                photonPersistentDisk:
                                  properties:
                                    fsType:
                                      type: string
                                    pdID:
                                      type: string
                                  required:
                                  - pdID
                                  type: object
                                portworxVolume:
                                  properties:
                                    fsType:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    volumeID:
                                      type: string
                                  required:
                                  - volumeID
                                  type: object
                                projected:
                                  properties:
                                    defaultMode:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    sources:
                                      items:
                                        properties:
                                          clusterTrustBundle:
                                            properties:
                                              labelSelector:
                                                properties:
                                                  matchExpressions:
                                                    items:
                                                      properties:
                                                        key:
                                                          type: string
                                                        operator:
                                                          type: string
                                                        values:
                                                          items:
                                                            type: string
                                                          type: array
                                                      required:
                                                      - key
                                                      - operator
                                                      type: object
                                                    type: array
                                                  matchLabels:
                                                    additionalProperties:
                                                      type: string
                                                    type: object
                                                type: object
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                              path:
                                                type: string
                                              signerName:
                                                type: string
                                            required:
                                            - path
                                            type: object
                                          configMap:
                                            properties:
                                              items:
                                                items:
                                                  properties:
                                                    key:
                                                      type: string
                                                    mode:
                                                      format: int32
                                                      maximum: 2147483647.0
                                                      minimum: -2147483648.0
                                                      type: integer
                                                    path:
                                                      type: string
                                                  required:
                                                  - key
                                                  - path
                                                  type: object
                                                type: array
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - name
                                            type: object
                                          downwardAPI:
                                            properties:
                                              items:
                                                items:
                                                  properties:
                                                    fieldRef:
                                                      properties:
                                                        apiVersion:
                                                          type: string
                                                        fieldPath:
                                                          type: string
                                                      required:
                                                      - fieldPath
                                                      type: object
                                                    mode:
                                                      format: int32
                                                      maximum: 2147483647.0
                                                      minimum: -2147483648.0
                                                      type: integer
                                                    path:
                                                      type: string
                                                    resourceFieldRef:
                                                      properties:
                                                        containerName:
                                                          type: string
                                                        divisor:
                                                          nullable: true
                                                          pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                                                          x-kubernetes-int-or-string: true
                                                        resource:
                                                          type: string
                                                      required:
                                                      - resource
                                                      type: object
                                                  required:
                                                  - path
                                                  type: object
                                                type: array
                                            type: object
                                          secret:
                                            properties:
                                              items:
                                                items:
                                                  properties:
                                                    key:
                                                      type: string
                                                    mode:
                                                      format: int32
                                                      maximum: 2147483647.0
                                                      minimum: -2147483648.0
                                                      type: integer
                                                    path:
                                                      type: string
                                                  required:
                                                  - key
                                                  - path
                                                  type: object
                                                type: array
                                              name:
                                                type: string
                                              optional:
                                                type: boolean
                                            required:
                                            - name
                                            type: object
                                          serviceAccountToken:
                                            properties:
                                              audience:
                                                type: string
                                              expirationSeconds:
                                                format: int64
                                                type: integer
                                              path:
                                                type: string
                                            required:
                                            - path
                                            type: object
                                        type: object
                                      type: array
                                  type: object
                                quobyte:
                                  properties:
                                    group:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    registry:
                                      type: string
                                    tenant:
                                      type: string
                                    user:
                                      type: string
                                    volume:
                                      type: string
                                  required:
                                  - registry
                                  - volume
                                  type: object
                                rbd:
                                  properties:
                                    fsType:
                                      type: string
                                    image:
                                      type: string
                                    keyring:
                                      type: string
                                    monitors:
                                      items:
                                        type: string
                                      type: array
                                    pool:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    user:
                                      type: string
                                  required:
                                  - image
                                  - monitors
                                  type: object
                                scaleIO:
                                  properties:
                                    fsType:
                                      type: string
                                    gateway:
                                      type: string
                                    protectionDomain:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    sslEnabled:
                                      type: boolean
                                    storageMode:
                                      type: string
                                    storagePool:
                                      type: string
                                    system:
                                      type: string
                                    volumeName:
                                      type: string
                                  required:
                                  - gateway
                                  - secretRef
                                  - system
                                  type: object
                                secret:
                                  properties:
                                    defaultMode:
                                      format: int32
                                      maximum: 2147483647.0
                                      minimum: -2147483648.0
                                      type: integer
                                    items:
                                      items:
                                        properties:
                                          key:
                                            type: string
                                          mode:
                                            format: int32
                                            maximum: 2147483647.0
                                            minimum: -2147483648.0
                                            type: integer
                                          path:
                                            type: string
                                        required:
                                        - key
                                        - path
                                        type: object
                                      type: array
                                    optional:
                                      type: boolean
                                    secretName:
                                      type: string
                                  type: object
                                storageos:
                                  properties:
                                    fsType:
                                      type: string
                                    readOnly:
                                      type: boolean
                                    secretRef:
                                      properties:
                                        name:
                                          type: string
                                      required:
                                      - name
                                      type: object
                                    volumeName:
                                      type: string
                                    volumeNamespace:
                                      type: string
                                  type: object
                                vsphereVolume:
                                  properties:
                                    fsType:
                                      type: string
                                    storagePolicyID:
                                      type: string
                                    storagePolicyName:
                                      type: string
                                    volumePath:
                                      type: string
                                  required:
                                  - volumePath
                                  type: object
                              required:
                              - name
                              type: object
                            type: array
                        type: object
                    type: object
                  priorityClassName:
                    default: ""
                    description: Priority class of the members, if any.
                    maxLength: 253
                    pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$
                    type: string
                  rebalanceAfter:
                    default: 10m
                    description: |-
                      How long a quorum of the members may run on one node or in one zone. After this time, the
                      operator replaces one of those members, if another node is available. The new member is
                      added first. `0s` disables rebalancing.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  resources:
                    default:
                      requests:
                        cpu: 100m
                        memory: 256Mi
                    description: >-
                      CPU and memory of each member. Defaults to requests of 100m and 256Mi, without
                      limits.
                    properties:
                      claims:
                        description: |-
                          Claims lists the names of resources, defined in spec.resourceClaims, that are used by this container.

                          This is an alpha field and requires enabling the DynamicResourceAllocation feature gate.

                          This field is immutable. It can only be set for containers.
                        items:
                          description: ResourceClaim references one entry in PodSpec.ResourceClaims.
                          properties:
                            name:
                              description: >-
                                Name must match the name of one entry in pod.spec.resourceClaims of the Pod
                                where this field is used. It makes that resource available inside a container.
                              type: string
                            request:
                              description: >-
                                Request is the name chosen for a request in the referenced claim. If empty,
                                everything from the claim is made available, otherwise only the result of this
                                request.
                              type: string
                          required:
                          - name
                          type: object
                        type: array
                      limits:
                        additionalProperties:
                          pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                          x-kubernetes-int-or-string: true
                        description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                      requests:
                        additionalProperties:
                          pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                          x-kubernetes-int-or-string: true
                        description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                    type: object
                  serviceAccount:
                    default:
                      annotations: {}
                      labels: {}
                      name: ""
                    description: The ServiceAccount of all Pods.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        default: {}
                        description: Annotations, for example for a cloud identity with access to a backup store.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: the operator sets the annotations metastore.io/*
                          rule: >-
                            self.all(key, !key.startsWith('metastore.io/') || key ==
                            'metastore.io/restarted-at')
                        - message: keys must be valid in a label, such as example.com/team
                          rule: >-
                            self.all(key,
                            key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                      labels:
                        additionalProperties:
                          maxLength: 63
                          pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                          type: string
                        default: {}
                        description: Additional labels.
                        maxProperties: 64
                        type: object
                        x-kubernetes-validations:
                        - message: >-
                            the operator sets the labels metastore.io/* and app.kubernetes.io/name,
                            instance, component, part-of and managed-by
                          rule: >-
                            self.all(key,
                            !key.matches(r'^(metastore\.io/.*|app\.kubernetes\.io/(name|instance|component|part-of|managed-by))$'))
                        - message: keys must be valid in a label, such as example.com/team
                          rule: >-
                            self.all(key,
                            key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                      name:
                        default: ""
                        description: |-
                          An existing ServiceAccount. If empty, the operator creates `<cluster>`, without any
                          permissions.
                        maxLength: 253
                        pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: "labels and annotations apply only to the ServiceAccount that the operator creates: remove them, or remove the name field"
                      rule: self.name == '' || self.labels.size() + self.annotations.size() == 0
                  spread:
                    default: Preferred
                    description: |-
                      Whether to spread members across nodes and zones.
                      In YAML, write `"Off"` in quotes, or it is read as a boolean.
                    enum:
                    - "Off"
                    - Preferred
                    - Required
                    type: string
                  tolerations:
                    default: []
                    description: Tolerations of all Pods.
                    items:
                      description: >-
                        The pod this Toleration is attached to tolerates any taint that matches the
                        triple <key,value,effect> using the matching operator <operator>.
                      properties:
                        effect:
                          description: >-
                            Effect indicates the taint effect to match. Empty means match all taint
                            effects. When specified, allowed values are NoSchedule, PreferNoSchedule and NoExecute.
                          type: string
                        key:
                          description: >-
                            Key is the taint key that the toleration applies to. Empty means match all
                            taint keys. If the key is empty, operator must be Exists; this combination means to
                            match all values and all keys.
                          type: string
                        operator:
                          description: >-
                            Operator represents a key's relationship to the value. Valid operators are
                            Exists and Equal. Defaults to Equal. Exists is equivalent to wildcard for value, so
                            that a pod can tolerate all taints of a particular category.
                          type: string
                        tolerationSeconds:
                          description: >-
                            TolerationSeconds represents the period of time the toleration (which must be
                            of effect NoExecute, otherwise this field is ignored) tolerates the taint. By
                            default, it is not set, which means tolerate the taint forever (do not evict). Zero
                            and negative values will be treated as 0 (evict immediately) by the system.
                          format: int64
                          type: integer
                        value:
                          description: >-
                            Value is the taint value the toleration matches to. If the operator is Exists,
                            the value should be empty, otherwise just a regular string.
                          type: string
                      type: object
                    maxItems: 32
                    type: array
                  topologyKeys:
                    default:
                    - topology.kubernetes.io/zone
                    - kubernetes.io/hostname
                    description: |-
                      Node labels that define failure domains. If `spread` is `Required`, nodes that lack any of
                      these labels are not used.
                    items:
                      maxLength: 317
                      pattern: >-
                        ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                      type: string
                    maxItems: 4
                    type: array
                type: object
              progressDeadline:
                default: 10m
                description: |-
                  How long an operation, such as adding or restarting one member, may take before the Stalled
                  condition becomes True. The operation is not aborted.
                maxLength: 32
                minLength: 1
                pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                type: string
              recovery:
                default:
                  alarms:
                    corrupt: ReplaceMember
                    nospace: Auto
                  memberReplacement:
                    enabled: true
                    learnerStuckAfter: 1h
                    maxPerHour: 1
                    slowAfter: 30m
                    unhealthyAfter: 5m
                description: Automatic failure recovery.
                properties:
                  alarms:
                    default:
                      corrupt: ReplaceMember
                      nospace: Auto
                    description: Alarm handling.
                    properties:
                      corrupt:
                        default: ReplaceMember
                        description: "Policy for the CORRUPT alarm: a member's data has diverged."
                        enum:
                        - ReplaceMember
                        - Manual
                        type: string
                      nospace:
                        default: Auto
                        description: "Policy for the NOSPACE alarm: the store is full."
                        enum:
                        - Auto
                        - Manual
                        type: string
                    type: object
                  memberReplacement:
                    default:
                      enabled: true
                      learnerStuckAfter: 1h
                      maxPerHour: 1
                      slowAfter: 30m
                      unhealthyAfter: 5m
                    description: Replacement of failed members.
                    properties:
                      enabled:
                        default: true
                        description: Whether the operator replaces failed members.
                        type: boolean
                      learnerStuckAfter:
                        default: 1h
                        description: |-
                          How long a learner may take to catch up, or a member to repair its storage, before it is
                          replaced. A running member gets at least 20 minutes for each GiB of the database, unless you
                          set this field below its default.
                        maxLength: 32
                        minLength: 1
                        pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                        type: string
                      maxPerHour:
                        default: 1
                        description: |-
                          Maximum number of replacements per hour. Replacing a member whose volume is on a cordoned
                          or deleted node does not count towards the limit, but a limit of 0 prevents those
                          replacements too.
                        maximum: 100.0
                        minimum: 0.0
                        type: integer
                      slowAfter:
                        default: 30m
                        description: |-
                          How long a member may stay slow before it is replaced. A member is slow if, at every check,
                          it lags by more than 50000 log entries or takes over a second to report its status,
                          while the other voters do not. The new member is added first. `0s` disables this.
                        maxLength: 32
                        minLength: 1
                        pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                        type: string
                      unhealthyAfter:
                        default: 5m
                        description: |-
                          How long a member may be down before it is replaced. The timer restarts when the member gets
                          a new Pod, Pod template or configuration, and when the cluster recovers from an outage. A
                          member that is still joining is replaced after this time if its node is lost. A member that
                          has just started gets at least 5 minutes for each GiB of the database, unless you set this
                          field below its default. A change that keeps a member from starting is normally rolled back
                          after 2 minutes, and a lower value here also shortens that time.
                        maxLength: 32
                        minLength: 1
                        pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                        type: string
                    type: object
                type: object
              replicas:
                default: 3
                description: |-
                  Number of voting members: 1, 3, 5 or 7. Three tolerate one failure, five tolerate two.
                  Mutable; members are added and removed one at a time.
                format: int32
                maximum: 2147483647.0
                minimum: -2147483648.0
                type: integer
              service:
                default:
                  annotations: {}
                  labels: {}
                  loadBalancerSourceRanges: []
                  type: ClusterIP
                description: The client Service.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations, for example for a cloud's load balancer.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the operator sets the annotations metastore.io/*
                      rule: >-
                        self.all(key, !key.startsWith('metastore.io/') || key ==
                        'metastore.io/restarted-at')
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  externalTrafficPolicy:
                    description: "`Cluster` (the default) or `Local`, as in a Service."
                    maxLength: 16
                    nullable: true
                    pattern: ^(Cluster|Local)$
                    type: string
                  ipFamilyPolicy:
                    description: "`SingleStack` (the default), `PreferDualStack` or `RequireDualStack`, as in a Service."
                    maxLength: 16
                    nullable: true
                    pattern: ^(SingleStack|PreferDualStack|RequireDualStack)$
                    type: string
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: Additional labels.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the operator sets the labels metastore.io/* and app.kubernetes.io/name,
                        instance, component, part-of and managed-by
                      rule: >-
                        self.all(key,
                        !key.matches(r'^(metastore\.io/.*|app\.kubernetes\.io/(name|instance|component|part-of|managed-by))$'))
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  loadBalancerClass:
                    description: The load balancer implementation. If unset, the Kubernetes default is used.
                    maxLength: 317
                    nullable: true
                    pattern: >-
                      ^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                    type: string
                  loadBalancerSourceRanges:
                    default: []
                    description: >-
                      The CIDRs from which the load balancer accepts connections. If empty, it
                      accepts all.
                    items:
                      maxLength: 64
                      pattern: ^[.:0-9A-Fa-f]+/[0-9]{1,3}$
                      type: string
                    maxItems: 64
                    type: array
                  nodePort:
                    description: The port on every node. If unset, Kubernetes picks one.
                    format: int32
                    maximum: 65535.0
                    minimum: 1.0
                    nullable: true
                    type: integer
                  type:
                    default: ClusterIP
                    description: Service type.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
                x-kubernetes-validations:
                - message: nodePort and externalTrafficPolicy need the type NodePort or LoadBalancer
                  rule: >-
                    self.type != 'ClusterIP' || !(has(self.nodePort) ||
                    has(self.externalTrafficPolicy))
                - message: loadBalancerClass and loadBalancerSourceRanges need the type LoadBalancer
                  rule: >-
                    self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) &&
                    self.loadBalancerSourceRanges.size() == 0)
              storage:
                default:
                  annotations: {}
                  labels: {}
                  retain:
                    whenReplaced: Delete
                  size: 10Gi
                description: The volume of each member.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional annotations of the PVCs. Mutable.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the operator sets the annotations metastore.io/*
                      rule: >-
                        self.all(key, !key.startsWith('metastore.io/') || key ==
                        'metastore.io/restarted-at')
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  autoGrow:
                    description: >-
                      Expands the volumes automatically before the store is full. Off by default.
                      Mutable.
                    nullable: true
                    properties:
                      maxSize:
                        description: Maximum size of a volume.
                        maxLength: 32
                        pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                        type: string
                      stepPercent:
                        default: 25
                        description: Increase per step, as a percentage of the current size.
                        maximum: 100.0
                        minimum: 1.0
                        type: integer
                    required:
                    - maxSize
                    type: object
                  labels:
                    additionalProperties:
                      maxLength: 63
                      pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$
                      type: string
                    default: {}
                    description: Additional labels of the PVCs. Mutable.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: >-
                        the operator sets the labels metastore.io/* and app.kubernetes.io/name,
                        instance, component, part-of and managed-by
                      rule: >-
                        self.all(key,
                        !key.matches(r'^(metastore\.io/.*|app\.kubernetes\.io/(name|instance|component|part-of|managed-by))$'))
                    - message: keys must be valid in a label, such as example.com/team
                      rule: >-
                        self.all(key,
                        key.matches(r'^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'))
                  retain:
                    default:
                      whenReplaced: Delete
                    description: Retention policy for the volumes of former members.
                    properties:
                      whenReplaced:
                        default: Delete
                        description: Applies when a member is replaced or removed.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                  size:
                    default: 10Gi
                    description: |-
                      Volume size. Increasing it requires a storage class that allows expansion. Volumes cannot
                      shrink: a smaller size sets the Accepted condition to False.
                    maxLength: 32
                    pattern: ^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$
                    type: string
                  storageClassName:
                    description: |-
                      Storage class. If unset, the Kubernetes default is used. Mutable: members with another
                      class are replaced one at a time, each after its replacement has become a voter.
                    maxLength: 253
                    nullable: true
                    pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .autoGrow.maxSize
                  message: autoGrow.maxSize must not be smaller than size
                  rule: "!has(self.autoGrow) || quantity(self.autoGrow.maxSize).compareTo(quantity(self.size)) >= 0"
                - fieldPath: .size
                  message: size must be between 1Mi and 1Pi
                  rule: >-
                    quantity(self.size).compareTo(quantity('1Mi')) >= 0 &&
                    quantity(self.size).compareTo(quantity('1Pi')) <= 0
              tls:
                default:
                  client: {}
                  duration: 2160h
                  peer:
                    mode: Required
                  renewBefore: 720h
                description: TLS settings. A new cluster uses TLS for its clients and between its members.
                properties:
                  client:
                    default: {}
                    description: TLS between clients and members.
                    properties:
                      altNames:
                        description: |-
                          Additional subject alternative names for the server certificate, such as a load balancer's
                          name or address. If absent, the cluster keeps its names; `[]` removes them. Mutable; members
                          reload the certificate without a restart.
                        items:
                          maxLength: 253
                          pattern: ^(\*\.)?[-.:A-Za-z0-9]+$
                          type: string
                        maxItems: 64
                        nullable: true
                        type: array
                      clientAuth:
                        description: |-
                          Whether clients must present a certificate signed by the CA. Applies only to TLS
                          connections. If absent, the cluster keeps its setting until `mode` is `Disabled`: a new
                          cluster starts with `false`.
                        nullable: true
                        type: boolean
                      mode:
                        description: Encryption of client connections.
                        enum:
                        - Disabled
                        - Permissive
                        - Required
                        nullable: true
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .clientAuth
                      message: "clientAuth needs TLS: set mode to Required"
                      rule: "!has(self.clientAuth) || !self.clientAuth || !has(self.mode) || self.mode != 'Disabled'"
                  duration:
                    default: 2160h
                    description: Lifetime of the certificates that the operator signs.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                  issuer:
                    description: |-
                      Issuer of the certificates for client connections. Peer certificates are always signed by
                      the operator's own CA, unless `secrets` is set. If absent, the cluster keeps its issuer, or
                      uses `operatorCA` if it has none.
                    nullable: true
                    properties:
                      certManager:
                        description: cert-manager issues and renews the certificates.
                        nullable: true
                        properties:
                          issuerRef:
                            description: Reference to the issuer.
                            properties:
                              kind:
                                default: Issuer
                                description: "`Issuer` or `ClusterIssuer`."
                                maxLength: 63
                                type: string
                              name:
                                description: Name of the issuer.
                                maxLength: 253
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                type: string
                            required:
                            - name
                            type: object
                        required:
                        - issuerRef
                        type: object
                      operatorCA:
                        description: The operator manages a CA for this cluster, in the Secret `<cluster>-ca`.
                        nullable: true
                        properties:
                          rotation:
                            default: 0
                            description: |-
                              Increment this number to rotate the CA. The operator also rotates it a year before it
                              expires. Members first trust both CAs, then get certificates from the new one, and finally
                              stop trusting the old one.
                            format: int64
                            minimum: 0.0
                            type: integer
                          rotationPause:
                            default: 24h
                            description: |-
                              Delay between rotation steps. It must exceed both the time a kubelet takes to update a
                              mounted Secret (two minutes) and the time your clients take to reload their CAs.
                            maxLength: 32
                            minLength: 1
                            pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                            type: string
                        type: object
                      secrets:
                        description: >-
                          Your own Secrets with `tls.crt`, `tls.key` and `ca.crt`. You are responsible
                          for renewal.
                        nullable: true
                        properties:
                          client:
                            description: |-
                              Secret with the client certificate for the operator and its Jobs. If the certificate has
                              neither a common name nor a member's host name, the operator also copies it and its key into
                              the Secret of each MetaStoreUser that uses a password.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                          peer:
                            description: |-
                              Secret with the peer certificate, valid for `*.<cluster>-peer.<namespace>.svc` as both
                              server and client. Its CA must not issue certificates with this name to clients, because
                              such a certificate grants full access to the cluster.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                          server:
                            description: >-
                              Secret with the server certificate, which must be valid for the Service and
                              member names.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - client
                        - peer
                        - server
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of certManager, operatorCA and secrets must be set
                      rule: "[has(self.certManager), has(self.operatorCA), has(self.secrets)].filter(x, x).size() == 1"
                  peer:
                    default:
                      mode: Required
                    description: TLS between members.
                    properties:
                      mode:
                        default: Required
                        description: |-
                          Whether peer connections use TLS. With `Disabled`, anyone who can reach port 2380 has full
                          access, so `auth.enabled` is rejected. It can be changed to `Required`, but not back.
                          The change takes two rolling restarts, without downtime.
                        enum:
                        - Disabled
                        - Required
                        type: string
                    type: object
                  renewBefore:
                    default: 720h
                    description: How long before expiry a certificate is renewed.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .peer.mode
                  message: peer.mode cannot go back to Disabled
                  rule: self.peer.mode == 'Required' || oldSelf.peer.mode == 'Disabled'
                - fieldPath: .duration
                  message: duration must be at least 10s
                  rule: >-
                    self.duration.matches('^[1-9][0-9]*d') || duration(self.duration) >=
                    duration('10s')
                - fieldPath: .duration
                  message: cert-manager needs a duration of at least 1h
                  rule: "!has(self.issuer) || !has(self.issuer.certManager) || self.duration.matches('^[1-9][0-9]*d') || duration(self.duration) >= duration('1h')"
                - fieldPath: .renewBefore
                  message: renewBefore must not be zero
                  rule: self.renewBefore.matches('[1-9]')
                - fieldPath: .client.altNames
                  message: client.altNames has no effect on your own certificates in issuer.secrets
                  rule: "!has(self.client.altNames) || self.client.altNames.size() == 0 || !has(self.issuer) || !has(self.issuer.secrets)"
              upgrade:
                default:
                  allowDowngrade: false
                description: Upgrade policy.
                properties:
                  allowDowngrade:
                    default: false
                    description: Whether `version` may be downgraded to an older patch release.
                    type: boolean
                type: object
              version:
                description: |-
                  MetaStore version, used as the image tag. If unset, the cluster gets the version of the
                  operator that created it, and keeps that version when the operator is upgraded. Mutable: it
                  can change to another patch release or to the next minor version.
                maxLength: 64
                nullable: true
                pattern: ^v?[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]+)?$
                type: string
            type: object
            x-kubernetes-validations:
            - fieldPath: .replicas
              message: "replicas must be 1, 3, 5 or 7: an even number survives no more failures than the odd number below it"
              rule: self.replicas in [1, 3, 5, 7]
            - fieldPath: .bootstrap
              message: "bootstrap is immutable, except that restore may be removed, that restore.latestOrEmpty may be set, and that line, bumpRevision and mirror.allowAnonymousClients may change: create a new cluster instead"
              rule: "self.bootstrap == oldSelf.bootstrap || (has(oldSelf.bootstrap.restore) && has(self.bootstrap.new)) || (has(self.bootstrap.restore) && has(oldSelf.bootstrap.restore) && ((has(self.bootstrap.restore.backupRef) && has(oldSelf.bootstrap.restore.backupRef) && self.bootstrap.restore.backupRef == oldSelf.bootstrap.restore.backupRef) || (has(self.bootstrap.restore.source) && has(oldSelf.bootstrap.restore.source) && self.bootstrap.restore.source.storeRef == oldSelf.bootstrap.restore.source.storeRef && (has(self.bootstrap.restore.source.artifact) ? has(oldSelf.bootstrap.restore.source.artifact) && self.bootstrap.restore.source.artifact == oldSelf.bootstrap.restore.source.artifact : !has(oldSelf.bootstrap.restore.source.artifact)) && (has(self.bootstrap.restore.source.history) ? has(oldSelf.bootstrap.restore.source.history) && self.bootstrap.restore.source.history == oldSelf.bootstrap.restore.source.history : !has(oldSelf.bootstrap.restore.source.history)) && (has(self.bootstrap.restore.source.at) ? has(oldSelf.bootstrap.restore.source.at) && self.bootstrap.restore.source.at == oldSelf.bootstrap.restore.source.at : !has(oldSelf.bootstrap.restore.source.at))))) || (has(self.bootstrap.restore) && has(self.bootstrap.restore.latestOrEmpty)) || (has(self.bootstrap.mirror) && has(oldSelf.bootstrap.mirror) && self.bootstrap.mirror.endpoints == oldSelf.bootstrap.mirror.endpoints && (has(self.bootstrap.mirror.tlsSecretRef) ? self.bootstrap.mirror.tlsSecretRef.name : '') == (has(oldSelf.bootstrap.mirror.tlsSecretRef) ? oldSelf.bootstrap.mirror.tlsSecretRef.name : ''))"
            - fieldPath: .auth.rootSecretRef
              message: auth.rootSecretRef must reference the root password of the source cluster
              rule: "!has(self.bootstrap.mirror) || !has(self.auth.enabled) || !self.auth.enabled || has(self.auth.rootSecretRef)"
            - fieldPath: .bootstrap.mirror.tlsSecretRef
              message: "anonymous clients could use bootstrap.mirror.tlsSecretRef to read and write the source cluster: set tls.client.mode and tls.peer.mode to Required and tls.client.clientAuth to true, or accept the risk with bootstrap.mirror.allowAnonymousClients"
              rule: "!has(self.bootstrap.mirror) || !has(self.bootstrap.mirror.tlsSecretRef) || self.bootstrap.mirror.allowAnonymousClients || (has(self.tls.client.mode) && self.tls.client.mode == 'Required' && has(self.tls.client.clientAuth) && self.tls.client.clientAuth && self.tls.peer.mode == 'Required')"
            - fieldPath: .tls.peer.mode
              message: "auth.enabled needs TLS between members: set tls.peer.mode to Required, too"
              rule: "!has(self.auth.enabled) || !self.auth.enabled || self.tls.peer.mode != 'Disabled'"
            - fieldPath: .clusterDomain
              message: "clusterDomain is immutable: it is part of the members' addresses"
              rule: self.clusterDomain == oldSelf.clusterDomain
            - fieldPath: .replicas
              message: "replicas cannot change while the cluster is hibernated: no member is running"
              rule: "!(self.hibernated && oldSelf.hibernated && self.replicas != oldSelf.replicas)"
            - fieldPath: .config.quota
              message: config.quota must not be larger than storage.size
              rule: "!has(self.config.quota) || quantity(self.config.quota).compareTo(quantity(self.storage.size)) <= 0"
            - fieldPath: .storage.autoGrow
              message: "storage.autoGrow cannot raise an explicit config.quota: remove one of them"
              rule: "!has(self.config.quota) || !has(self.storage.autoGrow)"
          status:
            default:
              observedGeneration: -1
            description: The last observed state.
            nullable: true
            properties:
              access:
                description: |-
                  The authentication and client TLS settings that are in effect, including those that the spec
                  leaves out. While `AllMembersUpdated` is False, some members may still have the previous
                  ones.
                nullable: true
                properties:
                  altNames:
                    description: The effective `tls.client.altNames`.
                    items:
                      type: string
                    type: array
                  authEnabled:
                    description: The effective `auth.enabled`.
                    type: boolean
                  clientAuth:
                    description: The effective `tls.client.clientAuth`.
                    type: boolean
                  clientTLSMode:
                    description: The effective `tls.client.mode`.
                    enum:
                    - Disabled
                    - Permissive
                    - Required
                    type: string
                  issuer:
                    description: The effective `tls.issuer`. Absent if the cluster has never needed one.
                    nullable: true
                    properties:
                      certManager:
                        description: cert-manager issues and renews the certificates.
                        nullable: true
                        properties:
                          issuerRef:
                            description: Reference to the issuer.
                            properties:
                              kind:
                                default: Issuer
                                description: "`Issuer` or `ClusterIssuer`."
                                maxLength: 63
                                type: string
                              name:
                                description: Name of the issuer.
                                maxLength: 253
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                                type: string
                            required:
                            - name
                            type: object
                        required:
                        - issuerRef
                        type: object
                      operatorCA:
                        description: The operator manages a CA for this cluster, in the Secret `<cluster>-ca`.
                        nullable: true
                        properties:
                          rotation:
                            default: 0
                            description: |-
                              Increment this number to rotate the CA. The operator also rotates it a year before it
                              expires. Members first trust both CAs, then get certificates from the new one, and finally
                              stop trusting the old one.
                            format: int64
                            minimum: 0.0
                            type: integer
                          rotationPause:
                            default: 24h
                            description: |-
                              Delay between rotation steps. It must exceed both the time a kubelet takes to update a
                              mounted Secret (two minutes) and the time your clients take to reload their CAs.
                            maxLength: 32
                            minLength: 1
                            pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                            type: string
                        type: object
                      secrets:
                        description: >-
                          Your own Secrets with `tls.crt`, `tls.key` and `ca.crt`. You are responsible
                          for renewal.
                        nullable: true
                        properties:
                          client:
                            description: |-
                              Secret with the client certificate for the operator and its Jobs. If the certificate has
                              neither a common name nor a member's host name, the operator also copies it and its key into
                              the Secret of each MetaStoreUser that uses a password.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                          peer:
                            description: |-
                              Secret with the peer certificate, valid for `*.<cluster>-peer.<namespace>.svc` as both
                              server and client. Its CA must not issue certificates with this name to clients, because
                              such a certificate grants full access to the cluster.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                          server:
                            description: >-
                              Secret with the server certificate, which must be valid for the Service and
                              member names.
                            maxLength: 253
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                            type: string
                        required:
                        - client
                        - peer
                        - server
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of certManager, operatorCA and secrets must be set
                      rule: "[has(self.certManager), has(self.operatorCA), has(self.secrets)].filter(x, x).size() == 1"
                  rootSecretRef:
                    description: The effective `auth.rootSecretRef`. Absent if the Secret is `<cluster>-root`.
                    nullable: true
                    properties:
                      name:
                        description: Name of the object.
                        maxLength: 253
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                required:
                - altNames
                - authEnabled
                - clientAuth
                - clientTLSMode
                type: object
              alarms:
                default: []
                description: Active alarms.
                items:
                  type: string
                type: array
              backup:
                description: The newest verified backup of this cluster, if any.
                nullable: true
                properties:
                  lastVerified:
                    description: Name of the backup.
                    type: string
                  recoveryPoint:
                    description: When the backup finished.
                    format: date-time
                    type: string
                  revision:
                    description: Revision of the backup.
                    format: int64
                    type: integer
                required:
                - lastVerified
                - recoveryPoint
                - revision
                type: object
              capacity:
                description: Database size and quota, as last reported by the members.
                nullable: true
                properties:
                  maxDBSize:
                    default: ""
                    description: Size of the largest member database, in human-readable form.
                    type: string
                  quotaBytes:
                    default: 0
                    description: The quota that is in effect, in bytes.
                    format: int64
                    type: integer
                  quotaUsedBytes:
                    default: 0
                    description: Bytes that count towards the quota.
                    format: int64
                    type: integer
                  quotaUsedPercent:
                    default: 0
                    description: Percentage of the quota in use.
                    format: int64
                    type: integer
                type: object
              certificates:
                description: Certificates.
                nullable: true
                properties:
                  nextExpiry:
                    description: The earliest expiry time of any certificate.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              clusterID:
                description: Cluster ID in hexadecimal, as etcdctl prints it.
                nullable: true
                type: string
              conditions:
                default: []
                description: The conditions. All of them are always present.
                items:
                  description: >-
                    Condition contains details for one aspect of the current state of this API
                    Resource.
                  properties:
                    lastTransitionTime:
                      description: >-
                        lastTransitionTime is the last time the condition transitioned from one status
                        to another. This should be when the underlying condition changed.  If that is not
                        known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: >-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      type: string
                    observedGeneration:
                      description: >-
                        observedGeneration represents the .metadata.generation that the condition was
                        set based upon. For instance, if .metadata.generation is currently 12, but the
                        .status.conditions[x].observedGeneration is 9, the condition is out of date with
                        respect to the current state of the instance.
                      format: int64
                      type: integer
                    reason:
                      description: >-
                        reason contains a programmatic identifier indicating the reason for the
                        condition's last transition. Producers of specific condition types may define expected
                        values and meanings for this field, and whether the values are considered a
                        guaranteed API. The value should be a CamelCase string. This field may not be empty.
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              endpoint:
                description: URL of the client Service.
                nullable: true
                type: string
              history:
                description: State of the history archive. Only present if `spec.history` is set.
                nullable: true
                properties:
                  from:
                    description: The earliest restorable time, if there is one yet.
                    format: date-time
                    nullable: true
                    type: string
                  gaps:
                    default: 0
                    description: |-
                      Number of gaps in the archive. A gap arises when unarchived changes are compacted. A
                      restore makes none.
                    format: int64
                    type: integer
                  lastGap:
                    description: When the last gap ended, if any.
                    format: date-time
                    nullable: true
                    type: string
                  lastVerified:
                    description: When the daily test restore last succeeded, if ever.
                    format: date-time
                    nullable: true
                    type: string
                  revision:
                    description: The latest archived revision.
                    format: int64
                    nullable: true
                    type: integer
                  unknownSince:
                    description: |-
                      When the archiver Pods stopped reporting a restorable point in time. Unset while at least
                      one Pod reports such a point.
                    format: date-time
                    nullable: true
                    type: string
                  until:
                    description: All changes up to this time are archived. Updated about once a minute.
                    format: date-time
                    nullable: true
                    type: string
                  verificationError:
                    description: Why the last test restore failed, if it did.
                    nullable: true
                    type: string
                type: object
              lastingOutages:
                description: |-
                  The conditions, by type, that report an outage which has lasted longer than a normal
                  election or restart. The operator emits a Warning Event when it adds a condition to this
                  list.
                items:
                  type: string
                type: array
              leader:
                description: Name of the leader.
                nullable: true
                type: string
              learners:
                default: 0
                description: Number of learners.
                format: int32
                maximum: 2147483647.0
                minimum: -2147483648.0
                type: integer
              members:
                default: []
                description: The members by name.
                items:
                  description: One member.
                  properties:
                    dbInUseBytes:
                      description: Database bytes in use.
                      format: int64
                      nullable: true
                      type: integer
                    dbSizeBytes:
                      description: Last reported database size in bytes.
                      format: int64
                      nullable: true
                      type: integer
                    id:
                      description: Member ID in hexadecimal.
                      nullable: true
                      type: string
                    message:
                      description: Why the member is not ready.
                      nullable: true
                      type: string
                    name:
                      description: Name of the member and of its StatefulSet.
                      type: string
                    node:
                      description: Node that the member runs on.
                      nullable: true
                      type: string
                    raftLag:
                      description: Number of Raft log entries not yet applied.
                      minimum: 0.0
                      nullable: true
                      type: integer
                    reason:
                      description: The cause of a member's state.
                      enum:
                      - DiskFailing
                      - NodeDown
                      nullable: true
                      type: string
                    revision:
                      description: Last reported revision.
                      format: int64
                      nullable: true
                      type: integer
                    role:
                      default: Unknown
                      description: Raft role.
                      enum:
                      - Unknown
                      - Leader
                      - Follower
                      - Learner
                      type: string
                    since:
                      description: When the member entered this state.
                      format: date-time
                      nullable: true
                      type: string
                    state:
                      default: Unknown
                      description: Health state.
                      enum:
                      - Unknown
                      - Starting
                      - Ready
                      - Slow
                      - Unhealthy
                      - Corrupt
                      - Repairing
                      - Stopped
                      - Fenced
                      type: string
                    version:
                      description: MetaStore version. Absent if the image is pinned by digest.
                      nullable: true
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              mirror:
                description: State of the live migration from etcd, if any.
                nullable: true
                properties:
                  comparedRevision:
                    description: Revision up to which both histories were last verified to match.
                    format: int64
                    nullable: true
                    type: integer
                  directWrites:
                    default: 0
                    description: |-
                      Number of recent writes that went directly to the source, bypassing this cluster. 0 if
                      there were none in the last minute.
                    format: int64
                    type: integer
                  lagRevisions:
                    description: Number of revisions by which this cluster lags the source.
                    format: int64
                    nullable: true
                    type: integer
                  lastRevision:
                    description: Final revision of the source. Only set after the cutover.
                    format: int64
                    nullable: true
                    type: integer
                  message:
                    description: |-
                      Why the mirror is falling behind, and which members have a problem with the source's
                      endpoints. Absent if there is no problem.
                    nullable: true
                    type: string
                  phase:
                    default: Mirroring
                    description: Which cluster is authoritative.
                    enum:
                    - Mirroring
                    - CuttingOver
                    - Authoritative
                    - RollingBack
                    type: string
                type: object
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              operation:
                description: The operation in progress.
                nullable: true
                properties:
                  member:
                    description: The affected member.
                    nullable: true
                    type: string
                  startedAt:
                    description: When the operation started.
                    format: date-time
                    nullable: true
                    type: string
                  step:
                    default: ""
                    description: The current step.
                    type: string
                  type:
                    description: Type of the operation. Matches the `reason` of the Reconciling condition.
                    type: string
                required:
                - type
                type: object
              phase:
                default: Pending
                description: |-
                  One-word summary for humans. Automation should use the conditions. `Degraded` means that
                  there is a quorum, but a voter is not serving or an alarm is active. `Unavailable` means
                  that there is no quorum. `Frozen` means that the operator makes no changes, because members
                  report an unexpected cluster ID, or because it cannot reach any of their ready Pods.
                  `Rejected` means that the spec is invalid.
                enum:
                - Pending
                - Bootstrapping
                - Running
                - Updating
                - Degraded
                - Unavailable
                - Hibernated
                - Paused
                - Frozen
                - Rejected
                type: string
              ready:
                default: ""
                description: Ready members out of desired members, such as `2/3`.
                type: string
              readyReplicas:
                default: 0
                description: Number of ready members.
                format: int32
                maximum: 2147483647.0
                minimum: -2147483648.0
                type: integer
              replicas:
                default: 0
                description: Number of existing members, for the scale subresource.
                format: int32
                maximum: 2147483647.0
                minimum: -2147483648.0
                type: integer
              selector:
                default: ""
                description: Label selector for the member Pods, for the scale subresource.
                type: string
              storageVersion:
                description: Storage version reported by the members.
                nullable: true
                type: string
              stores:
                description: |-
                  The backup stores of the history archive and of the active schedules. Each is checked at
                  first use, whenever it or its Secrets change, and every six hours.
                items:
                  description: The last check of a backup store.
                  properties:
                    checkedAt:
                      description: When the store was last checked. Absent until the first check has finished.
                      format: date-time
                      nullable: true
                      type: string
                    name:
                      description: Name of the MetaStoreBackupStore.
                      type: string
                    problem:
                      description: What would stop a backup or a recovery. Absent if nothing would.
                      nullable: true
                      properties:
                        message:
                          description: What is wrong.
                          type: string
                        reason:
                          description: The reason of the BackupHealthy condition.
                          type: string
                      required:
                      - message
                      - reason
                      type: object
                    settingsHash:
                      default: ""
                      description: Identifies the settings and the versions of the Secrets that were checked.
                      type: string
                  required:
                  - name
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              version:
                description: >-
                  The oldest MetaStore version that a member runs. Absent if the image is pinned
                  by digest.
                nullable: true
                type: string
              voters:
                default: 0
                description: Number of voting members.
                format: int32
                maximum: 2147483647.0
                minimum: -2147483648.0
                type: integer
            type: object
        required:
        - spec
        title: MetaStoreCluster
        type: object
        x-kubernetes-validations:
        - message: "the name must not be longer than 46 characters: it prefixes member names"
          rule: self.metadata.name.size() <= 46
        - message: "the name must start with a letter and have no dots: it is the name of a Service"
          rule: self.metadata.name.matches('^[a-z][-a-z0-9]*$')
        - fieldPath: .spec.tls.client.mode
          message: >-
            change mode between Disabled and Required in two steps, with Permissive in
            between, so that clients can connect at all times
          rule: "!has(self.spec.tls.client.mode) || self.spec.tls.client.mode == 'Permissive' || (has(oldSelf.spec.tls.client.mode) && oldSelf.spec.tls.client.mode == self.spec.tls.client.mode) || (has(oldSelf.status) && has(oldSelf.status.access) ? oldSelf.status.access.clientTLSMode in [self.spec.tls.client.mode, 'Permissive'] : (!has(oldSelf.spec.tls.client.mode) || oldSelf.spec.tls.client.mode in [self.spec.tls.client.mode, 'Permissive']))"
        - fieldPath: .spec.bootstrap
          message: >-
            latestOrEmpty can be added only once the cluster has started, and to a mirror
            only after its cutover
          rule: "!(has(self.spec.bootstrap.restore) && has(self.spec.bootstrap.restore.latestOrEmpty)) || (has(oldSelf.spec.bootstrap.restore) && has(oldSelf.spec.bootstrap.restore.latestOrEmpty)) || (has(oldSelf.status) && has(oldSelf.status.clusterID) && (!has(oldSelf.spec.bootstrap.mirror) || (has(oldSelf.status.mirror) && oldSelf.status.mirror.phase == 'Authoritative')))"
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
