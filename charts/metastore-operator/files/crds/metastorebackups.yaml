# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastorebackups.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreBackup
    plural: metastorebackups
    shortNames:
    - msb
    singular: metastorebackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .status.phase
      name: Phase
      type: string
    - jsonPath: .status.revision
      name: Revision
      type: integer
    - jsonPath: .status.sizeBytes
      name: Bytes
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Verified")].status
      name: Verified
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          One backup of a MetaStoreCluster. It may outlive the cluster. Deleting this
          object does not delete its artifact, the snapshot file in the backup store.
        properties:
          spec:
            description: |-
              A backup of a cluster. Its data is in a snapshot file, called the artifact, in a backup store.
              Deleting this object, its namespace or the CRD does not delete the artifact. The operator
              deletes both the artifact and this object when the schedule's retention rules no longer cover
              the backup, or when you set the annotation `metastore.io/expired: "true"`.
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
              storeRef:
                description: The MetaStoreBackupStore, in the same namespace. Immutable.
                properties:
                  name:
                    description: Name of the object.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                required:
                - name
                type: object
              verify:
                default: true
                description: Whether the backup is test-restored and compared with the live data. Immutable.
                type: boolean
            required:
            - clusterRef
            - storeRef
            type: object
            x-kubernetes-validations:
            - message: a backup is an immutable record
              rule: self == oldSelf
          status:
            default:
              observedGeneration: -1
            description: Status of a backup.
            nullable: true
            properties:
              artifact:
                description: Path of the artifact relative to the backup store's prefix.
                nullable: true
                type: string
              checkedAt:
                description: |-
                  When the operator last checked that the artifact of a verified backup still exists. The
                  first check runs two hours after the backup, and the interval then grows to one day. Absent
                  until the first check.
                format: date-time
                nullable: true
                type: string
              clusterID:
                description: Cluster ID in hexadecimal.
                nullable: true
                type: string
              conditions:
                default: []
                description: |-
                  The conditions Ready, Reconciling, Stalled, Complete, Verified and Stored.
                  The Deleted condition is False while the artifact of an expired backup cannot be deleted.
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
              deletionRetryAt:
                description: |-
                  When deleting the artifact of an expired backup will be retried. Only set after a failed
                  attempt.
                format: date-time
                nullable: true
                type: string
              finishedAt:
                description: When the upload completed or failed.
                format: date-time
                nullable: true
                type: string
              hashKv:
                description: HashKV at that revision, as the server computed it.
                maximum: 4294967295.0
                minimum: 0.0
                nullable: true
                type: integer
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              phase:
                default: Pending
                description: One-word summary.
                enum:
                - Pending
                - Running
                - Verifying
                - Succeeded
                - Failed
                - Rejected
                type: string
              pods:
                description: |-
                  Pod settings copied from the cluster, so that the artifact can still be deleted after the
                  cluster is gone.
                nullable: true
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional annotations.
                    type: object
                  labels:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Additional labels.
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    default: {}
                    description: Node selector.
                    type: object
                  pullSecrets:
                    default: []
                    description: Names of image pull Secrets.
                    items:
                      type: string
                    type: array
                  resources:
                    description: CPU and memory.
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
                  serviceAccountName:
                    default: ""
                    description: >-
                      Service account. Defaults to the cluster's, or to `default` once the cluster is
                      deleted.
                    type: string
                  tolerations:
                    default: []
                    description: Tolerations.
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
                    type: array
                type: object
              restoreSeconds:
                description: Duration of the test restore in seconds.
                format: int64
                nullable: true
                type: integer
              revision:
                description: Revision of the data.
                format: int64
                nullable: true
                type: integer
              serverVersion:
                description: |-
                  MetaStore version of the member that the backup was taken from. Absent if its image is
                  pinned by digest.
                nullable: true
                type: string
              sha256:
                description: SHA-256 checksum of the artifact.
                nullable: true
                type: string
              sizeBytes:
                description: Size of the artifact in bytes.
                format: int64
                nullable: true
                type: integer
              startedAt:
                description: When the backup started.
                format: date-time
                nullable: true
                type: string
              unconfirmed:
                description: |-
                  True if this object was recreated, for example by Velero, and the operator has not yet
                  confirmed that its artifact is in the backup store.
                type: boolean
            type: object
        required:
        - spec
        title: MetaStoreBackup
        type: object
        x-kubernetes-validations:
        - message: "the name must not be longer than 56 characters: it prefixes Job names"
          rule: self.metadata.name.size() <= 56
    served: true
    storage: true
    subresources:
      status: {}
