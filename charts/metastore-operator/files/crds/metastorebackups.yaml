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
          One backup of a MetaStoreCluster. It may outlive the cluster, and its artifact
          outlives this object.
        properties:
          spec:
            description: |-
              A backup of a cluster. Deleting this object, its namespace or the CRD leaves the artifact (the snapshot file) in the
              backup store. The operator deletes both artifact and object when the schedule's retention rules no longer cover the
              backup, or when you set the annotation `metastore.io/expired: "true"`.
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
              store:
                description: Where the backup is stored. Immutable.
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
              verify:
                default: true
                description: Whether the backup is test-restored and compared with the live data. Immutable.
                type: boolean
            required:
            - clusterRef
            - store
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
              clusterID:
                description: Cluster ID in hexadecimal.
                nullable: true
                type: string
              conditions:
                default: []
                description: |-
                  The conditions Ready, Reconciling, Stalled, Complete and Verified.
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
                description: >-
                  When deleting the artifact of an expired backup will be retried. Only set after
                  a failed attempt.
                format: date-time
                nullable: true
                type: string
              finishedAt:
                description: When the backup completed.
                format: date-time
                nullable: true
                type: string
              hashKv:
                description: HashKV at that revision, as the server computed it.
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
                description: >-
                  Pod settings copied from the cluster, so that the artifact can still be deleted
                  after the cluster is gone.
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
                description: Duration of the test restore.
                format: int64
                nullable: true
                type: integer
              revision:
                description: Revision of the data.
                format: int64
                nullable: true
                type: integer
              serverVersion:
                description: Server version.
                nullable: true
                type: string
              sha256:
                description: Checksum of the artifact.
                nullable: true
                type: string
              sizeBytes:
                description: Size of the artifact.
                format: int64
                nullable: true
                type: integer
              startedAt:
                description: When the backup started.
                format: date-time
                nullable: true
                type: string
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
