# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastoretasks.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreTask
    plural: metastoretasks
    shortNames:
    - mst
    singular: metastoretask
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.result
      name: Result
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A one-off operation on a MetaStoreCluster, and the record of its outcome.
        properties:
          spec:
            description: |-
              A one-off operation on a cluster. Set exactly one field besides `clusterRef` and
              `ttlSecondsAfterFinished`.
            properties:
              clusterRef:
                description: The cluster, in the same namespace.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - name
                type: object
              compact:
                description: Compacts the revision history.
                nullable: true
                properties:
                  revision:
                    default: 0
                    description: The revision to compact to. 0 means the current revision.
                    format: int64
                    minimum: 0.0
                    type: integer
                type: object
              cutover:
                description: |-
                  Cuts over from the source etcd, briefly pausing writes. If a check fails, the task fails
                  and etcd remains authoritative.
                nullable: true
                properties:
                  acceptDataLoss:
                    default: false
                    description: |-
                      Proceeds without the writes that have not been mirrored yet, which are then lost. Use this
                      only if the source etcd is lost.
                    type: boolean
                  acceptDirectWriters:
                    default: false
                    description: >-
                      Proceeds even if clients are still writing directly to etcd. They will get
                      errors.
                    type: boolean
                  maxPause:
                    default: 2s
                    description: >-
                      Maximum time that writes may be paused. If it is exceeded, the cutover is
                      aborted.
                    maxLength: 32
                    minLength: 1
                    pattern: ^([0-9]{1,4}d)?([0-9]{1,6}(\.[0-9]+)?(ms|s|m|h))*$
                    type: string
                type: object
              defrag:
                description: Defragments the members one at a time, the leader last.
                nullable: true
                type: object
              moveLeader:
                description: Transfers leadership to another member.
                nullable: true
                properties:
                  to:
                    default: ""
                    description: Name of the new leader. Defaults to any healthy follower.
                    maxLength: 253
                    type: string
                type: object
              recoverQuorum:
                description: |-
                  Recovers from permanent quorum loss using one surviving member. Writes that this member has
                  not received are lost. The task waits until no member's state has changed for a minute. It
                  is rejected if the cluster has a quorum or is hibernated, or if another voter with intact
                  storage is more up to date than the survivor.
                nullable: true
                properties:
                  acceptDataLoss:
                    description: The cluster ID from `status.clusterID`, to confirm that you accept data loss.
                    maxLength: 32
                    minLength: 1
                    type: string
                  survivor:
                    description: Name of the surviving member.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - acceptDataLoss
                - survivor
                type: object
              redirectService:
                description: |-
                  Points a Service of the source etcd at this cluster. Open connections stay on etcd until
                  its Pods restart.
                nullable: true
                properties:
                  service:
                    description: |-
                      Name of the Service, in the same namespace. It must not be headless or created by the
                      operator.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - service
                type: object
              replaceMember:
                description: Replaces a member with a new one.
                nullable: true
                properties:
                  member:
                    description: Name of the member to replace.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - member
                type: object
              restoreInPlace:
                description: |-
                  Restores a backup into this cluster. Names, addresses, certificates and the root password
                  are preserved. Writes made after the backup are lost, but the old volumes are retained.
                nullable: true
                properties:
                  acceptDataLoss:
                    description: |-
                      The cluster ID from `status.clusterID`, to confirm that you accept losing the writes made
                      after the backup.
                    maxLength: 32
                    minLength: 1
                    type: string
                  backupRef:
                    description: >-
                      A completed MetaStoreBackup of this cluster. For a backup of another cluster,
                      use `source`.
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
                  safetyBackup:
                    default: true
                    description: |-
                      Backs up the current data to the same backup store first. This is skipped if the cluster
                      has no quorum or is hibernated.
                    type: boolean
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
                required:
                - acceptDataLoss
                type: object
                x-kubernetes-validations:
                - message: exactly one of backupRef and source must be set
                  rule: has(self.backupRef) != has(self.source)
              revertService:
                description: |-
                  Reverts `redirectService`, pointing the Service back at etcd. Rejected after the cutover,
                  because etcd's data is then stale.
                nullable: true
                properties:
                  service:
                    description: |-
                      Name of the Service, in the same namespace. It must not be headless or created by the
                      operator.
                    maxLength: 63
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - service
                type: object
              ttlSecondsAfterFinished:
                default: 86400
                description: |-
                  Seconds until a finished task is deleted. Tasks with `restoreInPlace`, `recoverQuorum`,
                  `cutover`, or `undo` without `dryRun` are kept until you delete them.
                format: int64
                minimum: 0.0
                type: integer
              undo:
                description: |-
                  Restores deleted or changed keys in the running cluster. Without `spec.history`, only
                  uncompacted changes can be undone. Requires a quorum, but does not wait for other
                  tasks.
                nullable: true
                properties:
                  at:
                    description: |-
                      The point to restore values from: a quoted revision or, with `spec.history`, a time such as
                      `2026-12-20T12:00:00Z`. Defaults to just before the changes that are being undone.
                    maxLength: 64
                    nullable: true
                    pattern: ^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9]{2}:[0-9]{2}))$
                    type: string
                  dryRun:
                    default: false
                    description: Only reports the plan in `status.undo`, without writing any keys.
                    type: boolean
                  exact:
                    default: false
                    description: |-
                      Also changes and deletes keys to match the restore point exactly. By default, the undo
                      writes only the keys that are missing and the keys that the incident edited.
                    type: boolean
                  expiresAt:
                    description: |-
                      Deadline for starting, so that a stale manifest cannot undo newer changes. Required except
                      for a dry run.
                    format: date-time
                    nullable: true
                    type: string
                  overwrite:
                    default: false
                    description: >-
                      Also reverts existing keys to their values at the restore point. Nothing is
                      deleted.
                    type: boolean
                  plannedAt:
                    description: |-
                      Set this to `status.undo.plannedAt` of a dry run, so that the undo reverts the same changes
                      and skips keys that were written after the dry run. If unset, it skips only keys that
                      clients write while the task is running.
                    format: int64
                    minimum: 1.0
                    nullable: true
                    type: integer
                  target:
                    description: |-
                      What to undo: `incident/ID`, `key=KEY`, `prefix=PREFIX`, or `revert=REVISIONS`. An incident
                      is a group of related deletions or bulk edits, as `kubectl metastore incidents` lists it.
                      `revert` takes the revisions that an earlier undo wrote, and reverts that undo. Keys that
                      hold Kubernetes objects cannot be undone.
                    maxLength: 4096
                    pattern: ^(incident/.|key=.|prefix=|revert=[0-9])
                    type: string
                  withLeases:
                    default: false
                    description: Also writes and deletes keys attached to leases, such as locks.
                    type: boolean
                required:
                - target
                type: object
                x-kubernetes-validations:
                - fieldPath: .expiresAt
                  message: expiresAt must be set, unless dryRun is true
                  rule: self.dryRun || has(self.expiresAt)
              verifyConsistency:
                description: Compares the data of all members at the same revision.
                nullable: true
                type: object
            required:
            - clusterRef
            type: object
            x-kubernetes-validations:
            - message: >-
                exactly one of defrag, compact, moveLeader, replaceMember, recoverQuorum,
                restoreInPlace, verifyConsistency, redirectService, revertService, cutover and undo
                must be set
              rule: "[has(self.defrag), has(self.compact), has(self.moveLeader), has(self.replaceMember), has(self.recoverQuorum), has(self.restoreInPlace), has(self.verifyConsistency), has(self.redirectService), has(self.revertService), has(self.cutover), has(self.undo)].filter(x, x).size() == 1"
            - message: a task is immutable; create a new one
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: Status of a task.
            nullable: true
            properties:
              completedMembers:
                default: []
                description: Members already processed. For `moveLeader`, the leader when the task started.
                items:
                  type: string
                type: array
              conditions:
                default: []
                description: |-
                  The conditions Ready, Reconciling, Stalled and, once finished, Complete. A test restore
                  adds Verified.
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
              finishedAt:
                description: When the task finished.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: Phase of the task.
                enum:
                - Pending
                - Running
                - Verifying
                - Succeeded
                - Failed
                - Rejected
                type: string
              result:
                description: Human-readable result or, while the task is Pending, what it is waiting for.
                nullable: true
                type: string
              startedAt:
                description: When the task started.
                format: date-time
                nullable: true
                type: string
              undo:
                description: Plan and outcome of `undo`, once its Job has reported them.
                nullable: true
                properties:
                  change:
                    description: Number of keys that the plan changes.
                    format: int64
                    type: integer
                  create:
                    description: Number of keys that the plan creates.
                    format: int64
                    type: integer
                  delete:
                    description: Number of keys that the plan deletes.
                    format: int64
                    type: integer
                  notWritten:
                    description: |-
                      Number of keys that the plan omits for safety, or that could not be written. `text` has the
                      reasons.
                    format: int64
                    type: integer
                  plannedAt:
                    description: The revision of the cluster when the plan was made.
                    format: int64
                    type: integer
                  revision:
                    description: The revision that values are restored from.
                    format: int64
                    type: integer
                  text:
                    description: Human-readable plan and outcome.
                    type: string
                  written:
                    description: Number of keys that were written.
                    format: int64
                    type: integer
                required:
                - change
                - create
                - delete
                - notWritten
                - plannedAt
                - revision
                - text
                - written
                type: object
            type: object
        required:
        - spec
        title: MetaStoreTask
        type: object
    served: true
    storage: true
    subresources:
      status: {}
