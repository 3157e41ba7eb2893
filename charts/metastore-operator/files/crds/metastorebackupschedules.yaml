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
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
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
                description: |-
                  The schedule, as a five-field cron expression or a name such as `@daily`. A failed backup
                  is retried after a minute, with a backoff of up to six hours. Mutable.
                maxLength: 100
                type: string
                x-kubernetes-validations:
                - message: >-
                    schedule must be a cron expression (minute, hour, day of month, month, day of
                    week), such as 0 3 * * *, or a name such as @daily
                  rule: >-
                    self.matches(r'^(@(yearly|annually|monthly|weekly|daily|hourly)|(\*|([0-5]?[0-9])(-([0-5]?[0-9]))?)(/[1-9][0-9]?)?(,(\*|([0-5]?[0-9])(-([0-5]?[0-9]))?)(/[1-9][0-9]?)?)* +(\*|([01]?[0-9]|2[0-3])(-([01]?[0-9]|2[0-3]))?)(/[1-9][0-9]?)?(,(\*|([01]?[0-9]|2[0-3])(-([01]?[0-9]|2[0-3]))?)(/[1-9][0-9]?)?)* +(\*|(0?[1-9]|[12][0-9]|3[01])(-(0?[1-9]|[12][0-9]|3[01]))?)(/[1-9][0-9]?)?(,(\*|(0?[1-9]|[12][0-9]|3[01])(-(0?[1-9]|[12][0-9]|3[01]))?)(/[1-9][0-9]?)?)* +(\*|(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(-(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(/[1-9][0-9]?)?(,(\*|(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC)(-(0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC))?)(/[1-9][0-9]?)?)* +(\*|([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(-([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(/[1-9][0-9]?)?(,(\*|([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT)(-([0-7]|SUN|MON|TUE|WED|THU|FRI|SAT))?)(/[1-9][0-9]?)?)*)$')
              storeRef:
                description: "The MetaStoreBackupStore, in the same namespace. Mutable: a change applies to new backups."
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - name
                type: object
              suspend:
                default: false
                description: Suspends new backups. Mutable.
                type: boolean
              timeZone:
                default: UTC
                description: Time zone of the schedule, such as `Europe/Berlin`. Mutable.
                maxLength: 64
                pattern: ^[A-Za-z][-+/_A-Za-z0-9]*$
                type: string
                x-kubernetes-validations:
                - message: timeZone must be in the tz database, such as Europe/Berlin
                  rule: >-
                    self == 'UTC' || (self != 'Local' &&
                    timestamp('2000-01-01T00:00:00Z').getHours(self) >= 0)
              verify:
                default: true
                description: |-
                  Whether backups are test-restored and compared with the live data. If not, the cluster's
                  BackupHealthy condition is never True.
                type: boolean
            required:
            - clusterRef
            - schedule
            - storeRef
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
                description: Name of the last backup that succeeded, including its verification.
                nullable: true
                type: string
              nextScheduleTime:
                description: When the next backup is due.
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
