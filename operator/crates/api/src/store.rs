//! `MetaStoreBackupStore`: where backups and history archives are kept.

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::formats;
use crate::shared::LocalReference;

/// A backup store. Set exactly one of `s3`, `gcs`, `azure` and `pvc`. Only the endpoint, the
/// region, the credentials and the CA are mutable, because existing backups depend on the rest.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreBackupStore",
    plural = "metastorebackupstores",
    shortname = "msstore",
    category = "metastore",
    namespaced,
    derive = "PartialEq",
    crates(kube_core = "::kube_core"),
    doc = "Where backups and history archives are kept. Deleting this object deletes no data.",
    printcolumn(name = "Bucket", type_ = "string", json_path = ".spec.*.bucket"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".spec.pvc.claimName"),
    printcolumn(
        name = "Key",
        type_ = "string",
        json_path = ".spec.encryptionKeyRef.name"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.s3), has(self.gcs), has(self.azure), has(self.pvc)].filter(x, x).size() == 1").message("exactly one of s3, gcs, azure and pvc must be set"))]
#[x_kube(validation = Rule::new("(has(self.s3) ? has(oldSelf.s3) && self.s3.bucket == oldSelf.s3.bucket && self.s3.prefix == oldSelf.s3.prefix : !has(oldSelf.s3)) && (has(self.gcs) ? has(oldSelf.gcs) && self.gcs.bucket == oldSelf.gcs.bucket && self.gcs.prefix == oldSelf.gcs.prefix : !has(oldSelf.gcs)) && (has(self.azure) ? has(oldSelf.azure) && self.azure.account == oldSelf.azure.account && self.azure.container == oldSelf.azure.container && self.azure.prefix == oldSelf.azure.prefix : !has(oldSelf.azure)) && (has(self.pvc) ? has(oldSelf.pvc) && self.pvc.claimName == oldSelf.pvc.claimName && self.pvc.prefix == oldSelf.pvc.prefix : !has(oldSelf.pvc))").message("the location is immutable, because existing backups refer to it: create another store"))]
#[x_kube(validation = Rule::new("self.compression == oldSelf.compression && (has(self.encryptionKeyRef) ? has(oldSelf.encryptionKeyRef) && self.encryptionKeyRef.name == oldSelf.encryptionKeyRef.name : !has(oldSelf.encryptionKeyRef))").message("compression and encryptionKeyRef are immutable, because existing backups depend on them: create another store"))]
#[serde(default = "BackupStore::default", rename_all = "camelCase")]
pub struct BackupStore {
    /// Amazon S3 and compatible stores.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Store>,
    /// Google Cloud Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsStore>,
    /// Azure Blob Storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub azure: Option<AzureStore>,
    /// A PersistentVolumeClaim.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pvc: Option<PvcStore>,
    /// How artifacts (the snapshot files of backups) are compressed.
    /// In YAML, write `"Off"` in quotes, or it is read as a boolean.
    pub compression: Compression,
    /// Secret with the output of `age-keygen` under the key `age.key`. Artifacts are encrypted
    /// with it and cannot be restored without it, so keep a copy elsewhere. If unset,
    /// artifacts are not encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_key_ref: Option<LocalReference>,
}

impl BackupStore {
    /// Returns the name of the credentials Secret, or `None` if none is needed or the Pod's
    /// identity is used.
    pub fn credentials_secret(&self) -> Option<&str> {
        let s3 = self.s3.as_ref().map(|s3| &s3.credentials_secret_ref);
        let gcs = self.gcs.as_ref().map(|gcs| &gcs.credentials_secret_ref);
        let azure = self
            .azure
            .as_ref()
            .map(|azure| &azure.credentials_secret_ref);
        Some(&s3.or(gcs).or(azure)?.as_ref()?.name)
    }

    /// Whether two stores differ in nothing but their credentials and CAs, and so have the same files.
    pub fn has_same_files(&self, other: &Self) -> bool {
        let [ours, theirs] = [self.clone(), other.clone()].map(|mut store| {
            if let Some(s3) = &mut store.s3 {
                (s3.credentials_secret_ref, s3.ca_secret_ref) = (None, None);
            }
            store
                .gcs
                .iter_mut()
                .for_each(|it| it.credentials_secret_ref = None);
            store
                .azure
                .iter_mut()
                .for_each(|it| it.credentials_secret_ref = None);
            store
        });
        ours == theirs
    }

    /// Returns the name of the Secret with the endpoint's private CA, if any.
    pub fn ca_secret(&self) -> Option<&str> {
        Some(&self.s3.as_ref()?.ca_secret_ref.as_ref()?.name)
    }

    /// Returns the file name suffix of artifacts, which determines how they are decoded.
    pub fn artifact_suffix(&self) -> &'static str {
        match (self.compression, &self.encryption_key_ref) {
            (Compression::Zstd, None) => ".db.zst",
            (Compression::Zstd, Some(_)) => ".db.zst.age",
            (Compression::Off, None) => ".db",
            (Compression::Off, Some(_)) => ".db.age",
        }
    }
}

/// How artifacts (the snapshot files of backups) are compressed.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Compression {
    /// Zstandard. `zstd --decompress` yields a file that etcd's tools can read.
    #[default]
    Zstd,
    /// No compression.
    Off,
}

/// Amazon S3 and compatible stores.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct S3Store {
    /// The bucket.
    #[schemars(regex(pattern = r"^[A-Za-z0-9][-._A-Za-z0-9]*$"), length(max = 255))]
    pub bucket: String,
    /// Key prefix in the bucket. Defaults to the root.
    #[serde(default)]
    #[schemars(regex(pattern = formats::PREFIX), length(max = 512))]
    pub prefix: String,
    /// Endpoint URL. Defaults to Amazon S3.
    #[serde(default)]
    #[schemars(regex(pattern = formats::OPTIONAL_URL), length(max = 512))]
    pub endpoint: String,
    /// Region. Defaults to `us-east-1`.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub region: String,
    /// Secret with `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`. If unset, the Pod's identity
    /// is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
    /// Secret with a private CA for the endpoint, in PEM format under the key `ca.crt`. The public
    /// CAs are always trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_secret_ref: Option<LocalReference>,
}

/// Google Cloud Storage.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GcsStore {
    /// The bucket.
    #[schemars(regex(pattern = r"^[A-Za-z0-9][-._A-Za-z0-9]*$"), length(max = 255))]
    pub bucket: String,
    /// Key prefix in the bucket. Defaults to the root.
    #[serde(default)]
    #[schemars(regex(pattern = formats::PREFIX), length(max = 512))]
    pub prefix: String,
    /// Secret with `GOOGLE_SERVICE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
}

/// Azure Blob Storage.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AzureStore {
    /// The storage account.
    #[schemars(length(min = 1, max = 63))]
    pub account: String,
    /// The container.
    #[schemars(length(min = 1, max = 63))]
    pub container: String,
    /// Key prefix in the container. Defaults to the root.
    #[serde(default)]
    #[schemars(regex(pattern = formats::PREFIX), length(max = 512))]
    pub prefix: String,
    /// Endpoint URL. Defaults to Azure's.
    #[serde(default)]
    #[schemars(regex(pattern = formats::OPTIONAL_URL), length(max = 512))]
    pub endpoint: String,
    /// Secret with `AZURE_STORAGE_ACCOUNT_KEY`. If unset, the Pod's identity is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_secret_ref: Option<LocalReference>,
}

/// A PersistentVolumeClaim.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PvcStore {
    /// Name of the PVC, in the same namespace.
    #[schemars(regex(pattern = formats::NAME), length(max = 253))]
    pub claim_name: String,
    /// Directory in the volume. Defaults to the root.
    #[serde(default)]
    #[schemars(regex(pattern = formats::PREFIX), length(max = 512))]
    pub prefix: String,
}
