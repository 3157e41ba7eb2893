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
    - description: Ready members out of desired members.
      jsonPath: .status.ready
      name: Ready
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
    - jsonPath: .status.backup.lastSuccessful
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
                default:
                  enabled: false
                description: Authentication.
                properties:
                  enabled:
                    default: false
                    description: |-
                      Whether clients must authenticate. Turning it on creates the `root` user and enables authentication. Turning it
                      off keeps users and roles. Mutable.
                    type: boolean
                  rootSecretRef:
                    description: |-
                      Secret with the `root` password under the key `password`. Defaults to `<cluster>-root`, which the operator
                      creates with a random password.
                    nullable: true
                    properties:
                      name:
                        description: Name of the object.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                type: object
              bootstrap:
                default:
                  new: {}
                description: |-
                  Source of the initial data. Immutable, except that `restore` may be removed and
                  `mirror.allowAnonymousClients` may change.
                properties:
                  mirror:
                    description: "Live migration: mirrors a running etcd, which receives all writes until a `cutover` MetaStoreTask."
                    nullable: true
                    properties:
                      allowAnonymousClients:
                        default: false
                        description: |-
                          Allows `tlsSecretRef` although this cluster accepts clients or peers without a certificate.
                          Anyone who can reach this cluster can then read and write etcd. Mutable.
                        type: boolean
                      endpoints:
                        description: |-
                          Client URLs of the etcd members, such as `https://etcd-0.etcd-headless:2379`. Do not use etcd's client Service,
                          which is later redirected to this cluster.
                        items:
                          type: string
                        maxItems: 16
                        minItems: 1
                        type: array
                      tlsSecretRef:
                        description: |-
                          Secret with `ca.crt`, `tls.crt` and `tls.key` for connecting to etcd. If unset, etcd is verified against the
                          image's CAs and no client certificate is sent. Not needed after the cutover.
                        nullable: true
                        properties:
                          name:
                            description: Name of the object.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - endpoints
                    type: object
                  new:
                    description: Starts an empty cluster.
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
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      bumpRevision:
                        default: 1000000000
                        description: >-
                          Amount added to the revision, so that clients of the old cluster never see a
                          revision twice.
                        format: int64
                        minimum: 0.0
                        type: integer
                      latestOrEmpty:
                        description: |-
                          The latest backup in a backup store, or an empty cluster if there is none. If PVCs remain from an earlier
                          cluster with this name, their data is used instead. The same manifest therefore works for the first install, a
                          reinstall and disaster recovery.
                        nullable: true
                        properties:
                          cluster:
                            description: "`<namespace>/<cluster>` of the cluster that was backed up. Defaults to this cluster."
                            maxLength: 128
                            nullable: true
                            pattern: ^[a-z0-9][-a-z0-9]*/[a-z0-9][-.a-z0-9]*$
                            type: string
                          store:
                            description: The backup store. If it is unreadable, the cluster does not start.
                            properties:
                              azure:
                                description: Azure Blob Storage.
                                nullable: true
                                properties:
                                  account:
                                    description: The storage account.
                                    maxLength: 63
                                    minLength: 1
                                    type: string
                                  container:
                                    description: The container.
                                    maxLength: 63
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: Secret with `AZURE_STORAGE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  endpoint:
                                    default: ""
                                    description: Endpoint URL. Defaults to Azure's.
                                    maxLength: 512
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Key prefix in the container. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - account
                                - container
                                type: object
                              compression:
                                default: Zstd
                                description: How artifacts are compressed.
                                enum:
                                - Zstd
                                - "Off"
                                type: string
                              encryptionKeyRef:
                                description: |-
                                  Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted with it and cannot be
                                  restored without it, so keep a copy elsewhere. If unset, artifacts are not encrypted.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the object.
                                    maxLength: 253
                                    minLength: 1
                                    type: string
                                required:
                                - name
                                type: object
                              gcs:
                                description: Google Cloud Storage.
                                nullable: true
                                properties:
                                  bucket:
                                    description: The bucket.
                                    maxLength: 255
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  prefix:
                                    default: ""
                                    description: Key prefix in the bucket. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - bucket
                                type: object
                              pvc:
                                description: A PersistentVolumeClaim.
                                nullable: true
                                properties:
                                  claimName:
                                    description: Name of the PVC, in the same namespace.
                                    maxLength: 253
                                    minLength: 1
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Directory in the volume. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - claimName
                                type: object
                              s3:
                                description: Amazon S3 and compatible stores.
                                nullable: true
                                properties:
                                  bucket:
                                    description: The bucket.
                                    maxLength: 255
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: >-
                                      Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the
                                      Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  endpoint:
                                    default: ""
                                    description: Endpoint URL. Defaults to Amazon S3.
                                    maxLength: 512
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Key prefix in the bucket. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                  region:
                                    default: ""
                                    description: Region. Defaults to `us-east-1`.
                                    maxLength: 64
                                    type: string
                                required:
                                - bucket
                                type: object
                            type: object
                            x-kubernetes-validations:
                            - message: exactly one of s3, gcs, azure and pvc must be set
                              rule: "[has(self.s3), has(self.gcs), has(self.azure), has(self.pvc)].filter(x, x).size() == 1"
                        required:
                        - store
                        type: object
                      source:
                        description: >-
                          An artifact or a history archive in a backup store. No MetaStoreBackup is
                          needed.
                        nullable: true
                        properties:
                          artifact:
                            description: >-
                              Path of the artifact relative to the backup store's prefix, as in a backup's
                              `status.artifact`.
                            maxLength: 1024
                            minLength: 1
                            nullable: true
                            type: string
                          at:
                            description: "The point to restore: a quoted revision, or a time such as `2026-12-20T12:00:00Z`. Defaults to the latest."
                            maxLength: 64
                            nullable: true
                            pattern: ^([0-9]+|[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]+(Z|[-+][0-9]{2}:[0-9]{2}))$
                            type: string
                          history:
                            description: "`<namespace>/<cluster>` of the cluster that archived its history to this store (`spec.history`)."
                            maxLength: 128
                            nullable: true
                            pattern: ^[a-z0-9][-a-z0-9]*/[a-z0-9][-.a-z0-9]*$
                            type: string
                          store:
                            description: The backup store to restore from.
                            properties:
                              azure:
                                description: Azure Blob Storage.
                                nullable: true
                                properties:
                                  account:
                                    description: The storage account.
                                    maxLength: 63
                                    minLength: 1
                                    type: string
                                  container:
                                    description: The container.
                                    maxLength: 63
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: Secret with `AZURE_STORAGE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  endpoint:
                                    default: ""
                                    description: Endpoint URL. Defaults to Azure's.
                                    maxLength: 512
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Key prefix in the container. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - account
                                - container
                                type: object
                              compression:
                                default: Zstd
                                description: How artifacts are compressed.
                                enum:
                                - Zstd
                                - "Off"
                                type: string
                              encryptionKeyRef:
                                description: |-
                                  Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted with it and cannot be
                                  restored without it, so keep a copy elsewhere. If unset, artifacts are not encrypted.
                                nullable: true
                                properties:
                                  name:
                                    description: Name of the object.
                                    maxLength: 253
                                    minLength: 1
                                    type: string
                                required:
                                - name
                                type: object
                              gcs:
                                description: Google Cloud Storage.
                                nullable: true
                                properties:
                                  bucket:
                                    description: The bucket.
                                    maxLength: 255
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  prefix:
                                    default: ""
                                    description: Key prefix in the bucket. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - bucket
                                type: object
                              pvc:
                                description: A PersistentVolumeClaim.
                                nullable: true
                                properties:
                                  claimName:
                                    description: Name of the PVC, in the same namespace.
                                    maxLength: 253
                                    minLength: 1
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Directory in the volume. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                required:
                                - claimName
                                type: object
                              s3:
                                description: Amazon S3 and compatible stores.
                                nullable: true
                                properties:
                                  bucket:
                                    description: The bucket.
                                    maxLength: 255
                                    minLength: 1
                                    type: string
                                  credentialsSecretRef:
                                    description: >-
                                      Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the
                                      Pod's identity is used.
                                    nullable: true
                                    properties:
                                      name:
                                        description: Name of the object.
                                        maxLength: 253
                                        minLength: 1
                                        type: string
                                    required:
                                    - name
                                    type: object
                                  endpoint:
                                    default: ""
                                    description: Endpoint URL. Defaults to Amazon S3.
                                    maxLength: 512
                                    type: string
                                  prefix:
                                    default: ""
                                    description: Key prefix in the bucket. Defaults to the root.
                                    maxLength: 512
                                    type: string
                                  region:
                                    default: ""
                                    description: Region. Defaults to `us-east-1`.
                                    maxLength: 64
                                    type: string
                                required:
                                - bucket
                                type: object
                            type: object
                            x-kubernetes-validations:
                            - message: exactly one of s3, gcs, azure and pvc must be set
                              rule: "[has(self.s3), has(self.gcs), has(self.azure), has(self.pvc)].filter(x, x).size() == 1"
                        required:
                        - store
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of artifact and history must be set
                          rule: has(self.artifact) != has(self.history)
                        - fieldPath: .at
                          message: "source.at requires source.history: an artifact is a single point in time"
                          rule: "!has(self.at) || has(self.history)"
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of backupRef, source and latestOrEmpty must be set
                      rule: "[has(self.backupRef), has(self.source), has(self.latestOrEmpty)].filter(x, x).size() == 1"
                type: object
                x-kubernetes-validations:
                - message: exactly one of new, restore and mirror must be set
                  rule: "[has(self.new), has(self.restore), has(self.mirror)].filter(x, x).size() == 1"
              clusterDomain:
                default: ""
                description: |-
                  DNS domain of the Kubernetes cluster, such as `cluster.local`. If empty, addresses end in `.svc`, which any Pod
                  can resolve. Immutable.
                maxLength: 253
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
                  logLevel: info
                description: Server configuration. Mutable; triggers a rolling restart.
                properties:
                  auditLevel:
                    default: admin
                    description: >-
                      Which calls get a line in the members' logs. Changing it restarts the members
                      one by one.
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
                          How much history to keep: a duration (`1h`) for Periodic, a count (`10000`) for Revision. The operator compacts
                          earlier if the database reaches 80% of its quota. `0` disables compaction until the store is full.
                        maxLength: 32
                        pattern: ^[0-9]+(ms|s|m|h)?$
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
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                  extraConfig:
                    additionalProperties:
                      type: string
                    default: {}
                    description: >-
                      Additional keys for the server's config file. Identity, address, TLS and
                      bootstrap keys are rejected.
                    maxProperties: 64
                    type: object
                  extraEnvironment:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional environment variables for the server.
                    maxProperties: 64
                    type: object
                  heartbeatInterval:
                    default: 100ms
                    description: Raft heartbeat interval.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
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
                      Store size above which writes are rejected. If unset or larger than the smallest volume, the quota is 20% of
                      that volume's actual capacity, because the files on disk can reach five times the quota.
                    maxLength: 32
                    nullable: true
                    pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .extraConfig
                  message: "extraConfig must not contain keys that the operator sets: identity, addresses, TLS, bootstrap and the audit level"
                  rule: >-
                    self.extraConfig.all(key, !(key in ['name', 'data-dir', 'wal-dir',
                    'initial-cluster', 'initial-cluster-state', 'initial-cluster-token',
                    'initial-advertise-peer-urls', 'advertise-client-urls', 'listen-client-urls', 'listen-peer-urls',
                    'listen-metrics-urls', 'force-new-cluster', 'client-transport-security',
                    'peer-transport-security', 'discovery', 'discovery-srv', 'audit-level']))
                - fieldPath: .electionTimeout
                  message: electionTimeout must be at least five heartbeats
                  rule: "[duration(self.heartbeatInterval)].all(beat, beat + beat + beat + beat + beat <= duration(self.electionTimeout))"
              deletion:
                default:
                  policy: Retain
                description: What happens to the volumes when this object is deleted.
                properties:
                  policy:
                    default: Retain
                    description: |-
                      Retain keeps the PVCs, the `<cluster>-identity` ConfigMap and the CA, and a new cluster with the same name
                      reuses them. Delete removes everything.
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
                  Archives every change, for point-in-time recovery and the `undo` task. If unset, compaction discards old
                  changes. Mutable. Removing this field or the cluster does not delete the archive.
                nullable: true
                properties:
                  cacheSize:
                    description: |-
                      Size of the archiver's cache of current values. Load on the members is lower while all keys fit in the cache.
                      Defaults to 128Mi or an eighth of the Pod's memory limit, whichever is less. `0` disables the cache.
                    maxLength: 32
                    nullable: true
                    pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
                    type: string
                  interval:
                    default: 5s
                    description: |-
                      Upload interval, from `1s` to `1m`. If the volumes of all members are lost, so are the changes since the last
                      upload.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                  replicas:
                    default: 1
                    description: "Number of archiver Pods: 1, or 2 for a standby on another node."
                    format: int32
                    maximum: 2.0
                    minimum: 1.0
                    type: integer
                  retention:
                    default: 720h
                    description: How long changes are retained. At least `1h`.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                  shortenRetention:
                    default: false
                    description: >-
                      Allows a `retention` shorter than the one recorded in the archive. Older files
                      are deleted immediately.
                    type: boolean
                  store:
                    description: |-
                      Where the archive is stored: under `<prefix>/<namespace>/<cluster>/history`, always compressed. With `pvc`,
                      several Pods mount the PVC at once, so it must be ReadWriteMany or bound to a local PV. Changing this field
                      starts a new archive.
                    properties:
                      azure:
                        description: Azure Blob Storage.
                        nullable: true
                        properties:
                          account:
                            description: The storage account.
                            maxLength: 63
                            minLength: 1
                            type: string
                          container:
                            description: The container.
                            maxLength: 63
                            minLength: 1
                            type: string
                          credentialsSecretRef:
                            description: Secret with `AZURE_STORAGE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                            nullable: true
                            properties:
                              name:
                                description: Name of the object.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - name
                            type: object
                          endpoint:
                            default: ""
                            description: Endpoint URL. Defaults to Azure's.
                            maxLength: 512
                            type: string
                          prefix:
                            default: ""
                            description: Key prefix in the container. Defaults to the root.
                            maxLength: 512
                            type: string
                        required:
                        - account
                        - container
                        type: object
                      compression:
                        default: Zstd
                        description: How artifacts are compressed.
                        enum:
                        - Zstd
                        - "Off"
                        type: string
                      encryptionKeyRef:
                        description: |-
                          Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted with it and cannot be
                          restored without it, so keep a copy elsewhere. If unset, artifacts are not encrypted.
                        nullable: true
                        properties:
                          name:
                            description: Name of the object.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      gcs:
                        description: Google Cloud Storage.
                        nullable: true
                        properties:
                          bucket:
                            description: The bucket.
                            maxLength: 255
                            minLength: 1
                            type: string
                          credentialsSecretRef:
                            description: Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
                            nullable: true
                            properties:
                              name:
                                description: Name of the object.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - name
                            type: object
                          prefix:
                            default: ""
                            description: Key prefix in the bucket. Defaults to the root.
                            maxLength: 512
                            type: string
                        required:
                        - bucket
                        type: object
                      pvc:
                        description: A PersistentVolumeClaim.
                        nullable: true
                        properties:
                          claimName:
                            description: Name of the PVC, in the same namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          prefix:
                            default: ""
                            description: Directory in the volume. Defaults to the root.
                            maxLength: 512
                            type: string
                        required:
                        - claimName
                        type: object
                      s3:
                        description: Amazon S3 and compatible stores.
                        nullable: true
                        properties:
                          bucket:
                            description: The bucket.
                            maxLength: 255
                            minLength: 1
                            type: string
                          credentialsSecretRef:
                            description: >-
                              Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the
                              Pod's identity is used.
                            nullable: true
                            properties:
                              name:
                                description: Name of the object.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - name
                            type: object
                          endpoint:
                            default: ""
                            description: Endpoint URL. Defaults to Amazon S3.
                            maxLength: 512
                            type: string
                          prefix:
                            default: ""
                            description: Key prefix in the bucket. Defaults to the root.
                            maxLength: 512
                            type: string
                          region:
                            default: ""
                            description: Region. Defaults to `us-east-1`.
                            maxLength: 64
                            type: string
                        required:
                        - bucket
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of s3, gcs, azure and pvc must be set
                      rule: "[has(self.s3), has(self.gcs), has(self.azure), has(self.pvc)].filter(x, x).size() == 1"
                required:
                - store
                type: object
                x-kubernetes-validations:
                - fieldPath: .retention
                  message: retention must be at least 1h
                  rule: duration(self.retention) >= duration('1h')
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
                    maxLength: 128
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
                      type: string
                    maxItems: 16
                    type: array
                  repository:
                    default: ""
                    description: Registry and repository. If empty, the operator's default is used.
                    maxLength: 512
                    type: string
                type: object
              jobs:
                default: {}
                description: |-
                  Settings for backup Pods and history archiver Pods. The first member of a restored cluster also uses `resources`
                  and `scratch` during the restore. Mutable; applies to new Pods.
                properties:
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Node selector. Defaults to that of the members.
                    nullable: true
                    type: object
                  resources:
                    description: >-
                      CPU and memory. Defaults to a member's limits with small requests, so the Pods
                      fit next to members.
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
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                      requests:
                        additionalProperties:
                          description: |-
                            Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                            The serialization format is:

                            ``` <quantity>        ::= <signedNumber><suffix>

                            	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                            <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                            	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                            <decimalSI>       ::= m | "" | k | M | G | T | P | E

                            	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                            <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                            No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                            When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                            Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                            - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                            The sign will be omitted unless the number is negative.

                            Examples:

                            - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                            Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                            Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                            This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                          x-kubernetes-int-or-string: true
                        description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                        type: object
                    type: object
                  scratch:
                    description: A volume for temporary data. Defaults to the node's disk.
                    nullable: true
                    properties:
                      size:
                        description: "Volume size. Verification needs room for the snapshot and the restored data: twice the largest database."
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
                        type: string
                      storageClassName:
                        description: Storage class. If unset, the Kubernetes default is used.
                        maxLength: 253
                        nullable: true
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
                        pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
                        type: string
                      whenFreePercent:
                        default: 45
                        description: >-
                          Defragment when at least this percentage of the database is free. 0 disables
                          defragmentation.
                        maximum: 100.0
                        minimum: 0.0
                        type: integer
                    type: object
                  window:
                    description: >-
                      When the operator may restart and defragment members on its own initiative.
                      Defaults to any time.
                    nullable: true
                    properties:
                      duration:
                        description: Length of the window.
                        maxLength: 32
                        pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                        type: string
                      schedule:
                        description: Start of the window, as a five-field cron expression.
                        maxLength: 100
                        minLength: 1
                        type: string
                      timeZone:
                        default: UTC
                        description: Time zone of the schedule, such as `Europe/Berlin`.
                        maxLength: 64
                        type: string
                    required:
                    - duration
                    - schedule
                    type: object
                type: object
              monitoring:
                default:
                  labels: {}
                  podMonitor: Auto
                description: Monitoring with Prometheus.
                properties:
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: >-
                      Additional PodMonitor labels for Prometheus to select on. They override the
                      operator's `monitoring.labels`.
                    type: object
                  podMonitor:
                    default: Auto
                    description: >-
                      Whether to create Prometheus Operator PodMonitors for the members and the
                      archiver.
                    enum:
                    - Auto
                    - "Off"
                    type: string
                type: object
              networkPolicy:
                default:
                  clientPodLabels: {}
                  enabled: true
                  metricsNamespaces: []
                description: The NetworkPolicy.
                properties:
                  clientPodLabels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: |-
                      Labels of the client Pods in this namespace. If set, only these Pods, members, backups and the operator can
                      reach the client port. If empty, all ports except 2380 are open to all Pods.
                    type: object
                  enabled:
                    default: true
                    description: >-
                      Whether to create a NetworkPolicy. If the network plugin enforces it, only
                      members can reach the peer port.
                    type: boolean
                  metricsNamespaces:
                    default: []
                    description: |-
                      With `clientPodLabels`: additional namespaces that may reach the metrics port, such as that of Prometheus. If
                      empty, the port is open to all Pods.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 16
                    type: array
                type: object
              paused:
                default: false
                description: "Pauses reconciliation: the operator only updates the status and renews certificates. Mutable."
                type: boolean
              pdb:
                default:
                  enabled: true
                description: The PodDisruptionBudget.
                properties:
                  enabled:
                    default: true
                    description: |-
                      Whether to create a PodDisruptionBudget, which protects the quorum during drains. A single-member cluster gets a
                      PDB only if its volume is local to a node.
                    type: boolean
                type: object
              podOverlay:
                description: |-
                  A partial PodTemplateSpec (`metadata`, `spec`) merged into the members' template, for settings that have no
                  dedicated field. An invalid overlay is not applied, and sets the Accepted condition to False. Mutable.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              pods:
                default:
                  annotations: {}
                  labels: {}
                  serviceAccountName: ""
                description: "Settings for all Pods: members, backups and restores. Mutable; triggers a rolling restart."
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional annotations, for example to opt out of a service mesh.
                    maxProperties: 64
                    type: object
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional labels. They cannot override the operator's labels.
                    maxProperties: 64
                    type: object
                  serviceAccountName:
                    default: ""
                    description: |-
                      An existing service account, for example one with access to a backup store. Defaults to `<cluster>`, which the
                      operator creates without any permissions.
                    maxLength: 253
                    type: string
                type: object
              progressDeadline:
                default: 10m
                description: >-
                  Time without progress before the Progressing condition becomes False. The
                  operation is not aborted.
                maxLength: 32
                pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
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
                        description: >-
                          How long a learner may take to catch up, or a member to repair its storage,
                          before it is replaced.
                        maxLength: 32
                        pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                        type: string
                      maxPerHour:
                        default: 1
                        description: |-
                          Maximum number of replacements per hour. Replacing a member whose volume is on a cordoned or deleted node does
                          not count towards the limit, but a limit of 0 prevents those replacements too.
                        maximum: 100.0
                        minimum: 0.0
                        type: integer
                      slowAfter:
                        default: 30m
                        description: |-
                          How long a member may stay slow before it is replaced. A member is slow if, at every check, it lags by more
                          than 50000 log entries or takes over a second to report its status, while the other voters do not. The new
                          member is added first. `0s` disables this.
                        maxLength: 32
                        pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                        type: string
                      unhealthyAfter:
                        default: 5m
                        description: >-
                          How long a member may be down before it is replaced. Also the timeout for a new
                          member's Pod to start.
                        maxLength: 32
                        pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                        type: string
                    type: object
                type: object
              replicas:
                default: 3
                description: |-
                  Number of voting members: 1, 3, 5 or 7. Three tolerate one failure, five tolerate two. Mutable; members are
                  added and removed one at a time.
                format: int32
                type: integer
              resources:
                description: CPU and memory of each member. No requests or limits by default. Mutable.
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
                      description: |-
                        Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                        The serialization format is:

                        ``` <quantity>        ::= <signedNumber><suffix>

                        	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                        <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                        	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                        <decimalSI>       ::= m | "" | k | M | G | T | P | E

                        	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                        <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                        No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                        When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                        Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                        - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                        The sign will be omitted unless the number is negative.

                        Examples:

                        - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                        Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                        Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                        This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                      x-kubernetes-int-or-string: true
                    description: "Limits describes the maximum amount of compute resources allowed. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                    type: object
                  requests:
                    additionalProperties:
                      description: |-
                        Quantity is a fixed-point representation of a number. It provides convenient marshaling/unmarshaling in JSON and YAML, in addition to String() and AsInt64() accessors.

                        The serialization format is:

                        ``` <quantity>        ::= <signedNumber><suffix>

                        	(Note that <suffix> may be empty, from the "" case in <decimalSI>.)

                        <digit>           ::= 0 | 1 | ... | 9 <digits>          ::= <digit> | <digit><digits> <number>          ::= <digits> | <digits>.<digits> | <digits>. | .<digits> <sign>            ::= "+" | "-" <signedNumber>    ::= <number> | <sign><number> <suffix>          ::= <binarySI> | <decimalExponent> | <decimalSI> <binarySI>        ::= Ki | Mi | Gi | Ti | Pi | Ei

                        	(International System of units; See: http://physics.nist.gov/cuu/Units/binary.html)

                        <decimalSI>       ::= m | "" | k | M | G | T | P | E

                        	(Note that 1024 = 1Ki but 1000 = 1k; I didn't choose the capitalization.)

                        <decimalExponent> ::= "e" <signedNumber> | "E" <signedNumber> ```

                        No matter which of the three exponent forms is used, no quantity may represent a number greater than 2^63-1 in magnitude, nor may it have more than 3 decimal places. Numbers larger or more precise will be capped or rounded up. (E.g.: 0.1m will rounded up to 1m.) This may be extended in the future if we require larger or smaller quantities.

                        When a Quantity is parsed from a string, it will remember the type of suffix it had, and will use the same type again when it is serialized.

                        Before serializing, Quantity will be put in "canonical form". This means that Exponent/suffix will be adjusted up or down (with a corresponding increase or decrease in Mantissa) such that:

                        - No precision is lost - No fractional digits will be emitted - The exponent (or suffix) is as large as possible.

                        The sign will be omitted unless the number is negative.

                        Examples:

                        - 1.5 will be serialized as "1500m" - 1.5Gi will be serialized as "1536Mi"

                        Note that the quantity will NEVER be internally represented by a floating point number. That is the whole point of this exercise.

                        Non-canonical values will still parse as long as they are well formed, but will be re-emitted in their canonical form. (So always use canonical form, or don't diff.)

                        This format is intended to make it difficult to use these numbers without writing some sort of special handling code in the hopes that that will cause implementors to also use a fixed point implementation.
                      x-kubernetes-int-or-string: true
                    description: "Requests describes the minimum amount of compute resources required. If Requests is omitted for a container, it defaults to Limits if that is explicitly specified, otherwise to an implementation-defined value. Requests cannot exceed Limits. More info: https://kubernetes.io/docs/concepts/configuration/manage-resources-containers/"
                    type: object
                type: object
              scheduling:
                default:
                  nodeSelector: {}
                  priorityClassName: ""
                  rebalanceAfter: 10m
                  spread: Preferred
                  tolerations: []
                  topologyKeys:
                  - topology.kubernetes.io/zone
                  - kubernetes.io/hostname
                description: Pod placement of the members.
                properties:
                  affinity:
                    description: Affinity of the Pods, as in a PodSpec.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  nodeSelector:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Node selector of the Pods.
                    type: object
                  priorityClassName:
                    default: ""
                    description: Priority class of the Pods, if any.
                    maxLength: 253
                    type: string
                  rebalanceAfter:
                    default: 10m
                    description: |-
                      How long one node or zone may hold a quorum before the operator replaces a member there, if another node is
                      available. The new member is added first. `0s` disables rebalancing.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                  spread:
                    default: Preferred
                    description: Whether to spread members across nodes and zones.
                    enum:
                    - "Off"
                    - Preferred
                    - Required
                    type: string
                  tolerations:
                    default: []
                    description: Tolerations of the Pods.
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
                    description: >-
                      Node labels that define failure domains. With `Required`, nodes missing any of
                      them are not used.
                    items:
                      type: string
                    maxItems: 4
                    type: array
                type: object
              service:
                default:
                  annotations: {}
                  type: ClusterIP
                description: The client Service.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Annotations of the Service.
                    type: object
                  type:
                    default: ClusterIP
                    description: Service type.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
              storage:
                default:
                  retain:
                    whenReplaced: Delete
                  size: 10Gi
                description: The volume of each member.
                properties:
                  autoGrow:
                    description: >-
                      Expands the volumes automatically when the database reaches its quota. Off by
                      default. Mutable.
                    nullable: true
                    properties:
                      maxSize:
                        description: Maximum size of a volume.
                        maxLength: 32
                        pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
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
                    description: >-
                      Volume size. Increasing it requires a storage class that allows expansion.
                      Decreasing it has no effect.
                    maxLength: 32
                    pattern: ^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$
                    type: string
                  storageClassName:
                    description: |-
                      Storage class. If unset, the Kubernetes default is used. Mutable: members with another class are replaced one
                      at a time, each after its replacement has become a voter.
                    maxLength: 253
                    nullable: true
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .autoGrow.maxSize
                  message: autoGrow.maxSize must not be smaller than size
                  rule: "!has(self.autoGrow) || quantity(self.autoGrow.maxSize).compareTo(quantity(self.size)) >= 0"
              tls:
                default:
                  client:
                    altNames: []
                    clientAuth: false
                    mode: Disabled
                  duration: 2160h
                  peer:
                    mode: Required
                  renewBefore: 720h
                description: >-
                  TLS settings. By default, peer connections use TLS and client connections are
                  plaintext.
                properties:
                  client:
                    default:
                      altNames: []
                      clientAuth: false
                      mode: Disabled
                    description: TLS between clients and members.
                    properties:
                      altNames:
                        default: []
                        description: |-
                          Additional subject alternative names for the server certificate, such as a load balancer's name or address.
                          Ignored with `issuer.secrets`. Mutable; members reload the certificate without a restart.
                        items:
                          type: string
                        maxItems: 64
                        type: array
                      clientAuth:
                        default: false
                        description: >-
                          Whether clients must present a certificate signed by the CA. Applies only to
                          TLS connections.
                        type: boolean
                      mode:
                        default: Disabled
                        description: |-
                          Whether clients must use TLS. A change triggers a rolling restart. For a cluster in use, set `Permissive`
                          first, switch the clients, then set `Required`.
                        enum:
                        - Disabled
                        - Permissive
                        - Required
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - fieldPath: .mode
                      message: >-
                        change mode between Disabled and Required in two steps, with Permissive in
                        between, so that clients can connect at all times
                      rule: >-
                        self.mode == oldSelf.mode || self.mode == 'Permissive' || oldSelf.mode ==
                        'Permissive'
                  duration:
                    default: 2160h
                    description: Lifetime of the certificates that the operator signs.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                  issuer:
                    description: |-
                      Issuer of the certificates for client connections. Peer certificates are always signed by the operator's own
                      CA, unless `secrets` is set.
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
                                minLength: 1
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
                              Increment to rotate the CA. The operator also rotates it a year before it expires. Members first trust both
                              CAs, then get certificates from the new one, and finally stop trusting the old one.
                            format: int64
                            minimum: 0.0
                            type: integer
                          rotationPause:
                            default: 24h
                            description: |-
                              Delay between rotation steps. It must exceed both the time a kubelet takes to update a mounted Secret (two
                              minutes) and the time your clients take to reload their CAs.
                            maxLength: 32
                            pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                            type: string
                        type: object
                      secrets:
                        description: >-
                          Your own Secrets with `tls.crt`, `tls.key` and `ca.crt`. You are responsible
                          for renewal.
                        nullable: true
                        properties:
                          client:
                            description: Secret with the client certificate for the operator and its Jobs.
                            maxLength: 253
                            minLength: 1
                            type: string
                          peer:
                            description: |-
                              Secret with the peer certificate, valid for `*.<cluster>-peer.<namespace>.svc` as both server and client. Its
                              CA must not issue this name to clients: such a certificate grants full access to the cluster.
                            maxLength: 253
                            minLength: 1
                            type: string
                          server:
                            description: >-
                              Secret with the server certificate, which must be valid for the Service and
                              member names.
                            maxLength: 253
                            minLength: 1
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
                          Whether peer connections use TLS. With `Disabled`, anyone who can reach port 2380 has full access, so
                          `auth.enabled` is rejected. It can be changed to `Required`, but not back. The change takes two rolling
                          restarts, without downtime.
                        enum:
                        - Disabled
                        - Required
                        type: string
                    type: object
                  renewBefore:
                    default: 720h
                    description: How long before expiry a certificate is renewed.
                    maxLength: 32
                    pattern: ^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$
                    type: string
                type: object
                x-kubernetes-validations:
                - fieldPath: .issuer
                  message: issuer must be set when clients use TLS
                  rule: self.client.mode == 'Disabled' || has(self.issuer)
                - fieldPath: .peer.mode
                  message: peer.mode cannot go back to Disabled
                  rule: self.peer.mode == 'Required' || oldSelf.peer.mode == 'Disabled'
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
                  Server version, used as the image tag. Defaults to the version of the operator that created the cluster, even
                  after an operator upgrade. Mutable: it can change to another patch release or to the next minor version.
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
              message: "bootstrap is immutable, except that restore may be removed and mirror.allowAnonymousClients may change: create a new cluster instead"
              rule: "self.bootstrap == oldSelf.bootstrap || (has(oldSelf.bootstrap.restore) && has(self.bootstrap.new)) || (has(self.bootstrap.mirror) && has(oldSelf.bootstrap.mirror) && self.bootstrap.mirror.endpoints == oldSelf.bootstrap.mirror.endpoints && (has(self.bootstrap.mirror.tlsSecretRef) ? self.bootstrap.mirror.tlsSecretRef.name : '') == (has(oldSelf.bootstrap.mirror.tlsSecretRef) ? oldSelf.bootstrap.mirror.tlsSecretRef.name : ''))"
            - fieldPath: .auth.rootSecretRef
              message: auth.rootSecretRef must reference the root password of the source cluster
              rule: "!has(self.bootstrap.mirror) || !self.auth.enabled || has(self.auth.rootSecretRef)"
            - fieldPath: .bootstrap.mirror.tlsSecretRef
              message: "anonymous clients could use bootstrap.mirror.tlsSecretRef to read and write the source cluster: set tls.client.mode and tls.peer.mode to Required and tls.client.clientAuth to true, or accept the risk with bootstrap.mirror.allowAnonymousClients"
              rule: "!has(self.bootstrap.mirror) || !has(self.bootstrap.mirror.tlsSecretRef) || self.bootstrap.mirror.allowAnonymousClients || (self.tls.client.mode == 'Required' && self.tls.client.clientAuth && self.tls.peer.mode == 'Required')"
            - fieldPath: .tls.peer.mode
              message: "auth.enabled needs TLS between members: set tls.peer.mode to Required, too"
              rule: "!self.auth.enabled || self.tls.peer.mode != 'Disabled'"
            - fieldPath: .clusterDomain
              message: "clusterDomain is immutable: it is part of the members' addresses"
              rule: self.clusterDomain == oldSelf.clusterDomain
            - fieldPath: .replicas
              message: "replicas cannot change while the cluster is hibernated: no member is running"
              rule: "!(self.hibernated && oldSelf.hibernated && self.replicas != oldSelf.replicas)"
            - fieldPath: .config.quota
              message: config.quota must not be larger than storage.size
              rule: "!has(self.config.quota) || quantity(self.config.quota).compareTo(quantity(self.storage.size)) <= 0"
          status:
            default:
              observedGeneration: -1
            description: The last observed state.
            nullable: true
            properties:
              alarms:
                default: []
                description: Active alarms.
                items:
                  type: string
                type: array
              backup:
                description: Backups of this cluster.
                nullable: true
                properties:
                  lastRevision:
                    description: Revision of that backup.
                    format: int64
                    nullable: true
                    type: integer
                  lastSuccessful:
                    description: Name of the last completed backup.
                    nullable: true
                    type: string
                  lastVerified:
                    description: Name of the last verified backup.
                    nullable: true
                    type: string
                  recoveryPoint:
                    description: When that backup was taken.
                    format: date-time
                    nullable: true
                    type: string
                type: object
              capacity:
                description: Database size and quota.
                nullable: true
                properties:
                  maxDBSize:
                    default: ""
                    description: Size of the largest member database, in human-readable form.
                    type: string
                  quotaBytes:
                    default: 0
                    description: Quota in bytes.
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
              endpoints:
                description: Client URLs.
                nullable: true
                properties:
                  client:
                    description: URL for reads and writes.
                    type: string
                  read:
                    description: URL for reads.
                    type: string
                required:
                - client
                - read
                type: object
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
                    description: >-
                      Number of gaps in the archive. A gap arises when unarchived changes are
                      compacted, or the cluster is restored.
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
                    description: >-
                      The time since which no archiver Pod has reported a restorable point in time.
                      Unset while a Pod reports one.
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
              leader:
                description: Name of the leader.
                nullable: true
                type: string
              learners:
                default: 0
                description: Number of learners.
                format: int32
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
                      description: Database size in bytes.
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
                      description: Server version.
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
                      Number of recent writes that went directly to the source, bypassing this cluster. 0 if there were none in the
                      last minute.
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
                    description: Why the mirror is falling behind.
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
                    description: Type of the operation. Matches the `reason` of the Progressing condition.
                    type: string
                required:
                - type
                type: object
              phase:
                default: Pending
                description: One-word summary for humans. Automation should use the conditions.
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
                type: integer
              replicas:
                default: 0
                description: Number of existing members, for the scale subresource.
                format: int32
                type: integer
              selector:
                default: ""
                description: Label selector for the member Pods, for the scale subresource.
                type: string
              storageVersion:
                description: Storage version reported by the members.
                nullable: true
                type: string
              version:
                description: The oldest running server version.
                nullable: true
                type: string
              voters:
                default: 0
                description: Number of voting members.
                format: int32
                type: integer
            type: object
        required:
        - spec
        title: MetaStoreCluster
        type: object
        x-kubernetes-validations:
        - message: "the name must not be longer than 46 characters: it prefixes member names"
          rule: self.metadata.name.size() <= 46
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}
