# Generated from operator/crates/api by `make fix`; a test fails when it is stale.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: metastorebackupstores.metastore.io
spec:
  group: metastore.io
  names:
    categories:
    - metastore
    kind: MetaStoreBackupStore
    plural: metastorebackupstores
    shortNames:
    - msstore
    singular: metastorebackupstore
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .spec.*.bucket
      name: Bucket
      type: string
    - jsonPath: .spec.pvc.claimName
      name: Claim
      type: string
    - jsonPath: .spec.encryptionKeyRef.name
      name: Key
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          Where backups and history archives are kept. Deleting this object deletes no
          data.
        properties:
          spec:
            description: |-
              A backup store. Set exactly one of `s3`, `gcs`, `azure` and `pvc`. Only the endpoint, the
              region, the credentials and the CA are mutable, because existing backups depend on the rest.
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
                        pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                        type: string
                    required:
                    - name
                    type: object
                  endpoint:
                    default: ""
                    description: Endpoint URL. Defaults to Azure's.
                    maxLength: 512
                    pattern: ^(https?://[^\s/]+\S*)?$
                    type: string
                  prefix:
                    default: ""
                    description: Key prefix in the container. Defaults to the root.
                    maxLength: 512
                    pattern: ^/?(\.*[^/.][^/]*(/|$))*$
                    type: string
                required:
                - account
                - container
                type: object
              compression:
                default: Zstd
                description: |-
                  How artifacts (the snapshot files of backups) are compressed.
                  In YAML, write `"Off"` in quotes, or it is read as a boolean.
                enum:
                - Zstd
                - "Off"
                type: string
              encryptionKeyRef:
                description: |-
                  Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted
                  with it and cannot be restored without it, so keep a copy elsewhere. If unset,
                  artifacts are not encrypted.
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
              gcs:
                description: Google Cloud Storage.
                nullable: true
                properties:
                  bucket:
                    description: The bucket.
                    maxLength: 255
                    pattern: ^[A-Za-z0-9][-._A-Za-z0-9]*$
                    type: string
                  credentialsSecretRef:
                    description: Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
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
                  prefix:
                    default: ""
                    description: Key prefix in the bucket. Defaults to the root.
                    maxLength: 512
                    pattern: ^/?(\.*[^/.][^/]*(/|$))*$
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
                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$
                    type: string
                  prefix:
                    default: ""
                    description: Directory in the volume. Defaults to the root.
                    maxLength: 512
                    pattern: ^/?(\.*[^/.][^/]*(/|$))*$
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
                    pattern: ^[A-Za-z0-9][-._A-Za-z0-9]*$
                    type: string
                  caSecretRef:
                    description: |-
                      Secret with a private CA for the endpoint, in PEM format under the key `ca.crt`. The public
                      CAs are always trusted.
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
                  credentialsSecretRef:
                    description: |-
                      Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the Pod's identity
                      is used.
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
                  endpoint:
                    default: ""
                    description: Endpoint URL. Defaults to Amazon S3.
                    maxLength: 512
                    pattern: ^(https?://[^\s/]+\S*)?$
                    type: string
                  prefix:
                    default: ""
                    description: Key prefix in the bucket. Defaults to the root.
                    maxLength: 512
                    pattern: ^/?(\.*[^/.][^/]*(/|$))*$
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
            - message: "the location is immutable, because existing backups refer to it: create another store"
              rule: "(has(self.s3) ? has(oldSelf.s3) && self.s3.bucket == oldSelf.s3.bucket && self.s3.prefix == oldSelf.s3.prefix : !has(oldSelf.s3)) && (has(self.gcs) ? has(oldSelf.gcs) && self.gcs.bucket == oldSelf.gcs.bucket && self.gcs.prefix == oldSelf.gcs.prefix : !has(oldSelf.gcs)) && (has(self.azure) ? has(oldSelf.azure) && self.azure.account == oldSelf.azure.account && self.azure.container == oldSelf.azure.container && self.azure.prefix == oldSelf.azure.prefix : !has(oldSelf.azure)) && (has(self.pvc) ? has(oldSelf.pvc) && self.pvc.claimName == oldSelf.pvc.claimName && self.pvc.prefix == oldSelf.pvc.prefix : !has(oldSelf.pvc))"
            - message: "compression and encryptionKeyRef are immutable, because existing backups depend on them: create another store"
              rule: "self.compression == oldSelf.compression && (has(self.encryptionKeyRef) ? has(oldSelf.encryptionKeyRef) && self.encryptionKeyRef.name == oldSelf.encryptionKeyRef.name : !has(oldSelf.encryptionKeyRef))"
        required:
        - spec
        title: MetaStoreBackupStore
        type: object
    served: true
    storage: true
