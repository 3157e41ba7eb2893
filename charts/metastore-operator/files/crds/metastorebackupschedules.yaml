# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastorebackupschedules.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreBackupSchedule
    plural: metastorebackupschedules
    shortNames:
    - msbs
    singular: metastorebackupschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .spec.schedule
      name: Schedule
      type: string
    - jsonPath: .spec.suspend
      name: Suspend
      type: boolean
    - jsonPath: .status.lastSuccessful
      name: Last
      type: string
    - jsonPath: .status.nextScheduleTime
      name: Next
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Periodic backups of a MetaStoreCluster, and their retention.
        properties:
          spec:
            description: Periodic backups and their retention.
            properties:
              clusterRef:
                description: The cluster, in the same namespace. Immutable.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              concurrencyPolicy:
                default: Forbid
                description: Whether a backup may start while the previous one is still running.
                enum:
                - Forbid
                - Allow
                type: string
              immediate:
                default: false
                description: Takes the first backup immediately.
                type: boolean
              retention:
                default:
                  daily: 0
                  hourly: 0
                  keepLast: 7
                  monthly: 0
                  weekly: 0
                description: Retention policy.
                properties:
                  daily:
                    default: 0
                    description: Number of daily backups to keep.
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                  hourly:
                    default: 0
                    description: Number of hourly backups to keep.
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                  keepLast:
                    default: 7
                    description: Number of most recent backups to keep.
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                  monthly:
                    default: 0
                    description: Number of monthly backups to keep.
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                  weekly:
                    default: 0
                    description: Number of weekly backups to keep.
                    maximum: 10000.0
                    minimum: 0.0
                    type: integer
                type: object
              schedule:
                description: The schedule, as a five-field cron expression. Mutable.
                maxLength: 100
                minLength: 1
                type: string
              store:
                description: "Where backups are stored. Mutable: a change applies to new backups."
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
              suspend:
                default: false
                description: Suspends new backups. Mutable.
                type: boolean
              timeZone:
                default: UTC
                description: Time zone of the schedule, such as `Europe/Berlin`. Mutable.
                maxLength: 64
                type: string
              verify:
                default: true
                description: Whether backups are test-restored and compared with the live data.
                type: boolean
            required:
            - clusterRef
            - schedule
            - store
            type: object
            x-kubernetes-validations:
            - fieldPath: .clusterRef
              message: clusterRef is immutable
              rule: self.clusterRef == oldSelf.clusterRef
          status:
            default:
              observedGeneration: -1
            description: Status of a schedule.
            nullable: true
            properties:
              conditions:
                default: []
                description: The conditions Ready, Reconciling and Stalled.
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
              lastRunNow:
                description: Last handled value of the annotation `metastore.io/run-now`.
                nullable: true
                type: string
              lastScheduleTime:
                description: When the last backup was due.
                format: date-time
                nullable: true
                type: string
              lastSuccessful:
                description: Name of the last completed backup.
                nullable: true
                type: string
              nextScheduleTime:
                description: When the next one is due.
                format: date-time
                nullable: true
                type: string
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
            type: object
        required:
        - spec
        title: MetaStoreBackupSchedule
        type: object
        x-kubernetes-validations:
        - message: "the name must not be longer than 41 characters: it prefixes backup names"
          rule: self.metadata.name.size() <= 41
    served: true
    storage: true
    subresources:
      status: {}
