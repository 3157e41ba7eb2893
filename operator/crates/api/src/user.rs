//! `MetaStoreUser`: a user of a cluster, its credentials and its permissions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::shared::LocalReference;

/// A user of a cluster that has authentication enabled.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreUser",
    plural = "metastoreusers",
    shortname = "msu",
    category = "metastore",
    namespaced,
    status = "UserStatus",
    derive = "PartialEq",
    crates(kube_core = "::kube_core"),
    doc = "A user of a MetaStoreCluster. The Secret `<name>-user` has all that its application needs: `endpoint`, `host`, `port` and `username`, a `password` unless it authenticates by certificate, and with TLS also `ca.crt`, `tls.crt` and `tls.key`.",
    printcolumn(
        name = "Cluster",
        type_ = "string",
        json_path = ".spec.clusterRef.name"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Message",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].message"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.clusterRef == oldSelf.clusterRef && self.name == oldSelf.name").message("clusterRef and name are immutable"))]
#[x_kube(validation = Rule::new("self.authentication == oldSelf.authentication").message("authentication is immutable: create another user").field_path(".authentication"))]
#[serde(rename_all = "camelCase")]
pub struct UserSpec {
    /// The cluster, in the same namespace. Immutable.
    pub cluster_ref: LocalReference,
    /// The user name for authentication. Defaults to the name of this object. Immutable. The
    /// following names are reserved, and make Ready false with the reason `NameConflict`: `root`,
    /// `metastore`, `metastore-operator`, `<cluster>-server-tls` and `<cluster>-client-tls`.
    #[serde(default)]
    #[schemars(length(max = 253))]
    pub name: String,
    /// How the user authenticates. Immutable. With `Password`, the user's Secret has a password
    /// and, with TLS, a shared client certificate without a common name, which the JSON gateway
    /// requires. With `Certificate`, the Secret has no password, and a certificate whose common
    /// name is the user name. `Certificate` requires `tls.client.clientAuth` and the issuer
    /// `operatorCA` or `certManager` in the cluster's spec. Otherwise, Ready is false with the
    /// reason `CertificateUnavailable`.
    #[serde(default)]
    pub authentication: Authentication,
    /// Keys that the user may read or write.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub permissions: Vec<UserPermission>,
    /// Additional roles, which must exist in the cluster. `root` always exists and grants full
    /// access.
    #[serde(default)]
    #[schemars(length(max = 64))]
    pub roles: Vec<String>,
}

impl MetaStoreUser {
    /// Returns the user name for authentication.
    pub fn login_name(&self) -> String {
        match self.spec.name.as_str() {
            "" => self.metadata.name.clone().unwrap_or_default(),
            name => name.to_owned(),
        }
    }
}

/// How a user authenticates.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Authentication {
    /// With its name and password.
    #[default]
    Password,
    /// With a client certificate whose common name is the user name.
    Certificate,
}

/// A permission on a key, range or prefix.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("has(self.prefix) != has(self.key)").message("exactly one of prefix and key must be set"))]
#[x_kube(validation = Rule::new("!has(self.rangeEnd) || (has(self.key) && self.key < self.rangeEnd)").message("rangeEnd requires a key that sorts before it"))]
#[serde(rename_all = "camelCase")]
pub struct UserPermission {
    /// Read access, write access, or both.
    pub access: Access,
    /// Applies to all keys with this prefix. An empty string matches all keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub prefix: Option<String>,
    /// Applies to this key, or to the range `[key, rangeEnd)`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub key: Option<String>,
    /// Exclusive end of the range.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub range_end: Option<String>,
}

/// The kind of a permission.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Access {
    /// Read only.
    #[default]
    Read,
    /// Write and delete.
    Write,
    /// Read, write and delete.
    ReadWrite,
}

impl Access {
    /// Returns the union of both permissions.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        if self == other { self } else { Self::ReadWrite }
    }
}

/// Observed state of a user.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[serde(rename_all = "camelCase")]
pub struct UserStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The password that was last applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<AppliedPassword>,
    /// The conditions Ready, Reconciling and Stalled.
    #[serde(default)]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// Identifies a password without revealing it.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AppliedPassword {
    /// Resource version of the Secret that held the password. Empty for a user with a
    /// certificate, whose password is random and stored nowhere.
    pub secret_version: String,
    /// ID of the cluster that the password was applied to. A restore changes the ID and reverts
    /// the passwords.
    #[serde(rename = "clusterID")]
    pub cluster_id: String,
}
