# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastoreusers.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreUser
    plural: metastoreusers
    shortNames:
    - msu
    singular: metastoreuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.clusterRef.name
      name: Cluster
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].message
      name: Message
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: "A user of a MetaStoreCluster. The Secret `<name>-user` has all that its application needs: `endpoint`, `host`, `port` and `username`, a `password` unless it authenticates by certificate, and with TLS also `ca.crt`, `tls.crt` and `tls.key`."
        properties:
          spec:
            description: A user of a cluster that has authentication enabled.
            properties:
              authentication:
                default: Password
                description: |-
                  How the user authenticates. Immutable. With `Password`, the user's Secret has a password
                  and, with TLS, a shared client certificate without a common name, which the JSON gateway
                  requires. With `Certificate`, the Secret has no password, and a certificate whose common
                  name is the user name. `Certificate` requires `tls.client.clientAuth` and the issuer
                  `operatorCA` or `certManager` in the cluster's spec. Otherwise, Ready is false with the
                  reason `CertificateUnavailable`.
                enum:
                - Password
                - Certificate
                type: string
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
              name:
                default: ""
                description: |-
                  The user name for authentication. Defaults to the name of this object. Immutable. The
                  following names are reserved, and make Ready false with the reason `NameConflict`: `root`,
                  `metastore`, `metastore-operator`, `<cluster>-server-tls` and `<cluster>-client-tls`.
                maxLength: 253
                type: string
              permissions:
                default: []
                description: Keys that the user may read or write.
                items:
                  description: A permission on a key, range or prefix.
                  properties:
                    access:
                      description: Read access, write access, or both.
                      enum:
                      - Read
                      - Write
                      - ReadWrite
                      type: string
                    key:
                      description: Applies to this key, or to the range `[key, rangeEnd)`.
                      maxLength: 1024
                      minLength: 1
                      nullable: true
                      type: string
                    prefix:
                      description: Applies to all keys with this prefix. An empty string matches all keys.
                      maxLength: 1024
                      nullable: true
                      type: string
                    rangeEnd:
                      description: Exclusive end of the range.
                      maxLength: 1024
                      minLength: 1
                      nullable: true
                      type: string
                  required:
                  - access
                  type: object
                  x-kubernetes-validations:
                  - message: exactly one of prefix and key must be set
                    rule: has(self.prefix) != has(self.key)
                  - message: rangeEnd requires a key that sorts before it
                    rule: "!has(self.rangeEnd) || (has(self.key) && self.key < self.rangeEnd)"
                maxItems: 64
                type: array
              roles:
                default: []
                description: |-
                  Additional roles, which must exist in the cluster. `root` always exists and grants full
                  access.
                items:
                  type: string
                maxItems: 64
                type: array
            required:
            - clusterRef
            type: object
            x-kubernetes-validations:
            - message: clusterRef and name are immutable
              rule: self.clusterRef == oldSelf.clusterRef && self.name == oldSelf.name
            - fieldPath: .authentication
              message: "authentication is immutable: create another user"
              rule: self.authentication == oldSelf.authentication
          status:
            default:
              observedGeneration: -1
            description: Observed state of a user.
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
              observedGeneration:
                description: The generation of the spec that this status describes.
                format: int64
                nullable: true
                type: integer
              password:
                description: The password that was last applied.
                nullable: true
                properties:
                  clusterID:
                    description: |-
                      ID of the cluster that the password was applied to. A restore changes the ID and reverts
                      the passwords.
                    type: string
                  secretVersion:
                    description: |-
                      Resource version of the Secret that held the password. Empty for a user with a
                      certificate, whose password is random and stored nowhere.
                    type: string
                required:
                - clusterID
                - secretVersion
                type: object
            type: object
        required:
        - spec
        title: MetaStoreUser
        type: object
        x-kubernetes-validations:
        - message: "the name must not be longer than 248 characters: it prefixes Secret names"
          rule: self.metadata.name.size() <= 248
    served: true
    storage: true
    subresources:
      status: {}
