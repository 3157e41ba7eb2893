//! `MetaStoreCluster` and its spec. The status is in `cluster_status.rs`.
//!
//! `KubeSchema` copies serde attributes to a generated struct without `Default`, so structs that
//! derive it must spell out `#[serde(default = "Type::default")]`.

use std::collections::BTreeMap;

use kube_derive::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::cluster_status::ClusterStatus;
use crate::history::{HistorySpec, RESTORE_POINT_PATTERN};
use crate::pods::{JobPodSettings, PodsSpec, with_requests};
use crate::scalars::{DurationText, QuantityText};
use crate::security::{AuthSpec, TlsMode, TlsSecrets, TlsSpec};
use crate::shared::{LocalReference, RetainPolicy, default_time_zone};
use crate::store::BackupStore;
use crate::{extra_config, formats, names};

/// Desired state of a cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[kube(
    group = "metastore.io",
    version = "v1alpha1",
    kind = "MetaStoreCluster",
    plural = "metastoreclusters",
    shortname = "msc",
    category = "metastore",
    namespaced,
    status = "ClusterStatus",
    derive = "PartialEq",
    derive = "Default",
    crates(kube_core = "::kube_core"),
    doc = "A replicated key-value store with the etcd v3 API, managed by the operator.",
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason"
    ),
    printcolumn(
        name = "Members",
        type_ = "string",
        json_path = ".status.ready",
        description = "Ready members out of desired members."
    ),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader"),
    printcolumn(name = "Version", type_ = "string", json_path = ".status.version"),
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(
        name = "DB",
        type_ = "string",
        json_path = ".status.capacity.maxDBSize",
        priority = "1"
    ),
    printcolumn(
        name = "Quota%",
        type_ = "integer",
        json_path = ".status.capacity.quotaUsedPercent",
        priority = "1"
    ),
    printcolumn(
        name = "Last-Backup",
        type_ = "string",
        json_path = ".status.backup.lastVerified",
        priority = "1"
    ),
    printcolumn(
        name = "Cluster-ID",
        type_ = "string",
        json_path = ".status.clusterID",
        priority = "1"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.replicas in [1, 3, 5, 7]").message("replicas must be 1, 3, 5 or 7: an even number survives no more failures than the odd number below it").field_path(".replicas"))]
#[x_kube(validation = Rule::new("self.bootstrap == oldSelf.bootstrap || (has(oldSelf.bootstrap.restore) && has(self.bootstrap.new)) || (has(self.bootstrap.restore) && has(oldSelf.bootstrap.restore) && ((has(self.bootstrap.restore.backupRef) && has(oldSelf.bootstrap.restore.backupRef) && self.bootstrap.restore.backupRef == oldSelf.bootstrap.restore.backupRef) || (has(self.bootstrap.restore.source) && has(oldSelf.bootstrap.restore.source) && self.bootstrap.restore.source.storeRef == oldSelf.bootstrap.restore.source.storeRef && (has(self.bootstrap.restore.source.artifact) ? has(oldSelf.bootstrap.restore.source.artifact) && self.bootstrap.restore.source.artifact == oldSelf.bootstrap.restore.source.artifact : !has(oldSelf.bootstrap.restore.source.artifact)) && (has(self.bootstrap.restore.source.history) ? has(oldSelf.bootstrap.restore.source.history) && self.bootstrap.restore.source.history == oldSelf.bootstrap.restore.source.history : !has(oldSelf.bootstrap.restore.source.history)) && (has(self.bootstrap.restore.source.at) ? has(oldSelf.bootstrap.restore.source.at) && self.bootstrap.restore.source.at == oldSelf.bootstrap.restore.source.at : !has(oldSelf.bootstrap.restore.source.at))))) || (has(self.bootstrap.restore) && has(self.bootstrap.restore.latestOrEmpty)) || (has(self.bootstrap.mirror) && has(oldSelf.bootstrap.mirror) && self.bootstrap.mirror.endpoints == oldSelf.bootstrap.mirror.endpoints && (has(self.bootstrap.mirror.tlsSecretRef) ? self.bootstrap.mirror.tlsSecretRef.name : '') == (has(oldSelf.bootstrap.mirror.tlsSecretRef) ? oldSelf.bootstrap.mirror.tlsSecretRef.name : ''))").message("bootstrap is immutable, except that restore may be removed, that restore.latestOrEmpty may be set, and that line, bumpRevision and mirror.allowAnonymousClients may change: create a new cluster instead").field_path(".bootstrap"))]
#[x_kube(validation = Rule::new("!has(self.bootstrap.mirror) || !has(self.auth.enabled) || !self.auth.enabled || has(self.auth.rootSecretRef)").message("auth.rootSecretRef must reference the root password of the source cluster").field_path(".auth.rootSecretRef"))]
#[x_kube(validation = Rule::new("!has(self.bootstrap.mirror) || !has(self.bootstrap.mirror.tlsSecretRef) || self.bootstrap.mirror.allowAnonymousClients || (has(self.tls.client.mode) && self.tls.client.mode == 'Required' && has(self.tls.client.clientAuth) && self.tls.client.clientAuth && self.tls.peer.mode == 'Required')").message("anonymous clients could use bootstrap.mirror.tlsSecretRef to read and write the source cluster: set tls.client.mode and tls.peer.mode to Required and tls.client.clientAuth to true, or accept the risk with bootstrap.mirror.allowAnonymousClients").field_path(".bootstrap.mirror.tlsSecretRef"))]
#[x_kube(validation = Rule::new("!has(self.auth.enabled) || !self.auth.enabled || self.tls.peer.mode != 'Disabled'").message("auth.enabled needs TLS between members: set tls.peer.mode to Required, too").field_path(".tls.peer.mode"))]
#[x_kube(validation = Rule::new("self.clusterDomain == oldSelf.clusterDomain").message("clusterDomain is immutable: it is part of the members' addresses").field_path(".clusterDomain"))]
#[x_kube(validation = Rule::new("!(self.hibernated && oldSelf.hibernated && self.replicas != oldSelf.replicas)").message("replicas cannot change while the cluster is hibernated: no member is running").field_path(".replicas"))]
#[x_kube(validation = Rule::new("!has(self.config.quota) || quantity(self.config.quota).compareTo(quantity(self.storage.size)) <= 0").message("config.quota must not be larger than storage.size").field_path(".config.quota"))]
#[x_kube(validation = Rule::new("!has(self.config.quota) || !has(self.storage.autoGrow)").message("storage.autoGrow cannot raise an explicit config.quota: remove one of them").field_path(".storage.autoGrow"))]
#[serde(rename_all = "camelCase")]
pub struct ClusterSpec {
    /// Number of voting members: 1, 3, 5 or 7. Three tolerate one failure, five tolerate two.
    /// Mutable; members are added and removed one at a time.
    #[serde(default = "default_replicas")]
    pub replicas: i32,
    /// MetaStore version, used as the image tag. If unset, the cluster gets the version of the
    /// operator that created it, and keeps that version when the operator is upgraded. Mutable: it
    /// can change to another patch release or to the next minor version.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        regex(pattern = r"^v?[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]+)?$"),
        length(max = 64)
    )]
    pub version: Option<String>,
    /// The server image.
    #[serde(default)]
    pub image: ImageSpec,
    /// Pauses reconciliation: the operator only updates the status and renews certificates.
    /// Mutable.
    #[serde(default)]
    pub paused: bool,
    /// Stops all members and keeps their volumes. Mutable.
    #[serde(default)]
    pub hibernated: bool,
    /// DNS domain of the Kubernetes cluster, such as `cluster.local`. If empty, addresses end in
    /// `.svc`, which any Pod can resolve. Immutable.
    #[serde(default)]
    #[schemars(regex(pattern = formats::OPTIONAL_NAME), length(max = 253))]
    pub cluster_domain: String,
    /// Source of the initial data. Immutable, except that `restore` may be removed, that
    /// `restore.latestOrEmpty` may be set, and that `line`, `bumpRevision` and
    /// `mirror.allowAnonymousClients` may change.
    #[serde(default)]
    pub bootstrap: BootstrapSpec,
    /// The volume of each member.
    #[serde(default)]
    pub storage: StorageSpec,
    /// Settings for the Pods of members, backups, restores and the archiver (the process that
    /// `history` enables). Mutable; triggers a rolling restart.
    #[serde(default)]
    pub pods: PodsSpec,
    /// Server configuration. Mutable; triggers a rolling restart.
    #[serde(default)]
    pub config: ServerConfig,
    /// TLS settings. A new cluster uses TLS for its clients and between its members.
    #[serde(default)]
    pub tls: TlsSpec,
    /// Authentication. A new cluster has it enabled.
    #[serde(default)]
    pub auth: AuthSpec,
    /// Upgrade policy.
    #[serde(default)]
    pub upgrade: UpgradeSpec,
    /// Automatic failure recovery.
    #[serde(default)]
    pub recovery: RecoverySpec,
    /// Routine maintenance.
    #[serde(default)]
    pub maintenance: MaintenanceSpec,
    /// Archives every change, for point-in-time recovery and the `undo` task. If unset, compaction
    /// discards old changes. Mutable. Removing this field or the cluster does not delete the
    /// archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<HistorySpec>,
    /// The client Service.
    #[serde(default)]
    pub service: ServiceSpec,
    /// The PodDisruptionBudget.
    #[serde(default)]
    pub pdb: PdbSpec,
    /// The NetworkPolicy.
    #[serde(default)]
    pub network_policy: NetworkPolicySpec,
    /// Monitoring with Prometheus.
    #[serde(default)]
    pub monitoring: MonitoringSpec,
    /// What happens to the volumes when this object is deleted.
    #[serde(default)]
    pub deletion: DeletionSpec,
    /// How long an operation, such as adding or restarting one member, may take before the Stalled
    /// condition becomes True. The operation is not aborted.
    #[serde(default = "default_progress_deadline")]
    pub progress_deadline: DurationText,
}

impl ClusterSpec {
    /// Returns the spec for a copy of this cluster, restored from one of the two sources.
    #[must_use]
    pub fn restored_from(
        mut self,
        backup_ref: Option<LocalReference>,
        source: Option<RestoreSourceSpec>,
    ) -> Self {
        self.paused = false;
        self.hibernated = false;
        // Two Services cannot share a port.
        self.service.node_port = None;
        self.bootstrap = BootstrapSpec {
            empty: None,
            restore: Some(RestoreBootstrap {
                backup_ref,
                source,
                latest_or_empty: None,
                bump_revision: None,
            }),
            mirror: None,
        };
        // The intermediate TLS modes are only needed to migrate existing members.
        self.tls.peer.mode = match self.tls.peer.mode {
            TlsMode::Disabled => TlsMode::Disabled,
            TlsMode::Allowed | TlsMode::Preferred | TlsMode::Required => TlsMode::Required,
        };
        self
    }

    /// Returns the names of the user-provided TLS Secrets, or the default names.
    pub fn tls_secrets(&self, cluster: &str) -> TlsSecrets {
        let provided = self
            .tls
            .issuer
            .as_ref()
            .and_then(|issuer| issuer.secrets.clone());
        provided.unwrap_or_else(|| TlsSecrets {
            server: names::server_secret(cluster),
            peer: names::peer_secret(cluster),
            client: names::client_secret(cluster),
        })
    }

    /// Returns the settings for this cluster's backup Pods.
    pub fn job_pod_settings(&self) -> JobPodSettings {
        let pods = self.pods.clone();
        let jobs = pods.jobs;
        JobPodSettings {
            service_account_name: pods.service_account.name,
            labels: pods.labels,
            annotations: pods.annotations,
            // Small requests let the Pod fit on a node next to a member.
            resources: jobs
                .resources
                .or(Some(with_requests(pods.resources, "50m", "64Mi"))),
            node_selector: jobs.node_selector.unwrap_or(pods.node_selector),
            tolerations: jobs.tolerations.unwrap_or(pods.tolerations),
            pull_secrets: self.image.pull_secrets.clone(),
            scratch: jobs.scratch,
        }
    }
}

fn default_replicas() -> i32 {
    3
}

fn default_progress_deadline() -> DurationText {
    "10m".into()
}

/// A container image.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImageSpec {
    /// Registry and repository, without a tag. If empty, the operator's default is used.
    #[schemars(regex(pattern = r"^([^\s/@]+/)*[-._a-z0-9]*$"), length(max = 512))]
    pub repository: String,
    /// Digest, such as `sha256:…`. If set, it is used instead of the tag.
    #[schemars(
        regex(pattern = r"^(sha256:[0-9a-f]{64}|sha512:[0-9a-f]{128})?$"),
        length(max = 135)
    )]
    pub digest: String,
    /// Image pull policy.
    pub pull_policy: PullPolicy,
    /// Names of image pull Secrets.
    #[schemars(length(max = 16), inner(regex(pattern = formats::NAME), length(max = 253)))]
    pub pull_secrets: Vec<String>,
}

/// Image pull policy.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum PullPolicy {
    /// Pull only if the node does not have the image.
    #[default]
    IfNotPresent,
    /// Pull on every start.
    Always,
    /// Never pull.
    Never,
}

/// Source of a cluster's initial data. Set exactly one field.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.new) && !(has(self.restore) && has(self.restore.latestOrEmpty)), has(self.restore), has(self.mirror)].filter(x, x).size() == 1").message("exactly one of new, restore and mirror must be set"))]
#[serde(rename_all = "camelCase")]
pub struct BootstrapSpec {
    /// Starts an empty cluster. This is the default, and is ignored beside `restore.latestOrEmpty`,
    /// so that applying a manifest can add that to an existing cluster.
    #[serde(rename = "new", skip_serializing_if = "Option::is_none")]
    pub empty: Option<NewBootstrap>,
    /// Restores a backup into a new cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreBootstrap>,
    /// Starts a live migration: the cluster mirrors a running etcd. All writes go to etcd until you
    /// create a MetaStoreTask with `cutover`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<MirrorBootstrap>,
}

impl BootstrapSpec {
    /// Returns `restore.latestOrEmpty`.
    pub fn latest_or_empty(&self) -> Option<&LatestBackup> {
        self.restore.as_ref()?.latest_or_empty.as_ref()
    }

    /// Whether the CRD allows an update from this value to `new`, once the cluster has started.
    pub fn may_change_to(&self, new: &Self) -> bool {
        match (&self.mirror, &new.mirror) {
            _ if new.latest_or_empty().is_some() => true,
            (Some(old), Some(new)) => {
                old.endpoints == new.endpoints && old.tls_secret_ref == new.tls_secret_ref
            }
            _ => match (&self.restore, &new.restore) {
                (Some(old), Some(new)) => old.immutable_part() == new.immutable_part(),
                (Some(_), None) => new.empty.is_some(),
                (None, _) => self == new,
            },
        }
    }
}

impl Default for BootstrapSpec {
    fn default() -> Self {
        Self {
            empty: Some(NewBootstrap {}),
            restore: None,
            mirror: None,
        }
    }
}

/// The source etcd of a live migration. If it has users, set `auth.enabled`, and point
/// `auth.rootSecretRef` to a Secret with etcd's `root` password.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct MirrorBootstrap {
    /// Client URLs of the etcd members, such as `https://etcd-0.etcd-headless:2379`. Do not use
    /// etcd's client Service, because the migration later redirects it to this cluster.
    #[schemars(
        length(min = 1, max = 16),
        inner(regex(pattern = r"^(https?://)?[^\s/,]+/?$"), length(max = 512))
    )]
    pub endpoints: Vec<String>,
    /// Secret with `ca.crt`, `tls.crt` and `tls.key` for connecting to etcd. If unset, etcd is
    /// verified against the image's CAs and no client certificate is sent. Not needed after
    /// the cutover.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls_secret_ref: Option<LocalReference>,
    /// Allows `tlsSecretRef` to be set even though this cluster accepts clients or peers without a
    /// certificate. Anyone who can reach this cluster can then read and write etcd. Mutable.
    #[serde(default)]
    pub allow_anonymous_clients: bool,
}

/// An empty cluster. It has no settings.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct NewBootstrap {}

/// The backup to restore. Set exactly one of `backupRef`, `source` and `latestOrEmpty`.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[has(self.backupRef), has(self.source), has(self.latestOrEmpty)].filter(x, x).size() == 1").message("exactly one of backupRef, source and latestOrEmpty must be set"))]
#[serde(rename_all = "camelCase")]
pub struct RestoreBootstrap {
    /// A completed MetaStoreBackup in the same namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_ref: Option<LocalReference>,
    /// An artifact (a backup's snapshot file) or a history archive in a backup store. No
    /// MetaStoreBackup is needed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<RestoreSourceSpec>,
    /// The newest data in a backup store, from a backup or from the history archive, or an empty
    /// cluster if there is none. If PVCs remain from an earlier cluster with this name, their data
    /// is used instead. The same manifest therefore works for the first install, a reinstall and
    /// disaster recovery. Mutable, and it can replace any other `bootstrap` of a running cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest_or_empty: Option<LatestBackup>,
    /// Amount added to the revision. If unset, the revision is derived from the clock, and is higher
    /// than any that an earlier cluster can have served at up to 100,000 writes per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub bump_revision: Option<i64>,
}

impl RestoreBootstrap {
    fn immutable_part(&self) -> Self {
        let mut part = self.clone();
        part.bump_revision = None;
        part.source.iter_mut().for_each(|it| it.line = None);
        part
    }
}

/// The newest data of a cluster in a backup store.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LatestBackup {
    /// The MetaStoreBackupStore. If it is missing or unreadable, the cluster does not start.
    pub store_ref: LocalReference,
    /// `<namespace>/<cluster>` of the cluster that was backed up. Defaults to this cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = formats::NAMESPACED_NAME), length(max = 128))]
    pub cluster: Option<String>,
    /// The line to restore if the store has several, such as a cluster and its empty replacement.
    /// The value is a quoted cluster ID, as the Ready condition lists it. It follows the later
    /// restores of that cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = LINE_PATTERN), length(max = 64))]
    pub line: Option<String>,
}

/// A cluster ID, or the name of a directory of backups that was made by hand.
const LINE_PATTERN: &str = "^[-._0-9A-Za-z]+$";

/// A backup artifact, or a point in time in a history archive.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("has(self.artifact) != has(self.history)").message("exactly one of artifact and history must be set"))]
#[x_kube(validation = Rule::new("!has(self.at) || has(self.history)").message("source.at requires source.history: an artifact is a single point in time").field_path(".at"))]
#[x_kube(validation = Rule::new("!has(self.line) || has(self.history)").message("source.line requires source.history: an artifact belongs to one line").field_path(".line"))]
#[serde(rename_all = "camelCase")]
pub struct RestoreSourceSpec {
    /// The MetaStoreBackupStore to restore from.
    pub store_ref: LocalReference,
    /// Path of the artifact relative to the backup store's prefix, as `kubectl metastore backups`
    /// prints it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 1024))]
    pub artifact: Option<String>,
    /// `<namespace>/<cluster>` of the cluster that archived its history to this store
    /// (`spec.history`).
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = formats::NAMESPACED_NAME), length(max = 128))]
    pub history: Option<String>,
    /// The point to restore: a quoted revision, or a time such as `2026-12-20T12:00:00Z`. Defaults
    /// to the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = RESTORE_POINT_PATTERN), length(max = 64))]
    pub at: Option<String>,
    /// With `history`: the line to restore if the store has several, as in `latestOrEmpty.line`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = LINE_PATTERN), length(max = 64))]
    pub line: Option<String>,
}

impl RestoreSourceSpec {
    /// Returns the source in `store`, the spec of the MetaStoreBackupStore that `storeRef` names.
    pub fn resolve(&self, store: BackupStore) -> RestoreSource {
        let Self {
            artifact,
            history,
            at,
            line,
            ..
        } = self.clone();
        RestoreSource {
            store,
            artifact,
            history,
            at,
            line,
        }
    }
}

/// A [`RestoreSourceSpec`] whose backup store has been looked up.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
pub struct RestoreSource {
    /// The backup store.
    pub store: BackupStore,
    /// Path of the artifact relative to the backup store's prefix.
    pub artifact: Option<String>,
    /// `<namespace>/<cluster>` of the history archive.
    pub history: Option<String>,
    /// The point in the history archive.
    pub at: Option<String>,
    /// An incarnation of the line to restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub line: Option<String>,
}

impl RestoreSource {
    /// Returns a source for the artifact at the given path.
    pub fn from_artifact(store: BackupStore, artifact: &str) -> Self {
        Self {
            store,
            artifact: Some(artifact.to_owned()),
            ..Self::default()
        }
    }

    /// Returns the name used in messages and in the `<cluster>-identity` ConfigMap of a restored
    /// cluster.
    pub fn display_name(&self) -> String {
        match (&self.history, &self.at) {
            (Some(history), Some(at)) => format!("the history of {history} at {at}"),
            (Some(history), None) => format!("the history of {history}"),
            (None, _) => self.artifact.clone().unwrap_or_default(),
        }
    }
}

/// The volume of each member.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("!has(self.autoGrow) || quantity(self.autoGrow.maxSize).compareTo(quantity(self.size)) >= 0").message("autoGrow.maxSize must not be smaller than size").field_path(".autoGrow.maxSize"))]
#[x_kube(validation = Rule::new("quantity(self.size).compareTo(quantity('1Mi')) >= 0 && quantity(self.size).compareTo(quantity('1Pi')) <= 0").message("size must be between 1Mi and 1Pi").field_path(".size"))]
#[serde(default = "StorageSpec::default", rename_all = "camelCase")]
pub struct StorageSpec {
    /// Volume size. Increasing it requires a storage class that allows expansion. Volumes cannot
    /// shrink: a smaller size sets the Accepted condition to False.
    pub size: QuantityText,
    /// Storage class. If unset, the Kubernetes default is used. Mutable: members with another
    /// class are replaced one at a time, each after its replacement has become a voter.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = formats::OPTIONAL_NAME), length(max = 253))]
    pub storage_class_name: Option<String>,
    /// Additional labels of the PVCs. Mutable.
    #[schemars(schema_with = "formats::labels")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations of the PVCs. Mutable.
    #[schemars(schema_with = "formats::annotations")]
    pub annotations: BTreeMap<String, String>,
    /// Expands the volumes automatically before the store is full. Off by default. Mutable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub auto_grow: Option<AutoGrow>,
    /// Retention policy for the volumes of former members.
    pub retain: RetainSpec,
}

/// Expands the volumes and the quota when 80% of the quota is still in use after a compaction, or
/// when 90% is in use. The operator does not update `storage.size`. The storage class must allow
/// expansion.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AutoGrow {
    /// Maximum size of a volume.
    pub max_size: QuantityText,
    /// Increase per step, as a percentage of the current size.
    #[serde(default = "default_step_percent")]
    #[schemars(range(min = 1, max = 100))]
    pub step_percent: u32,
}

fn default_step_percent() -> u32 {
    25
}

impl Default for StorageSpec {
    fn default() -> Self {
        Self {
            size: "10Gi".into(),
            storage_class_name: None,
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            auto_grow: None,
            retain: RetainSpec::default(),
        }
    }
}

/// Retention policy for the volumes of former members.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RetainSpec {
    /// Applies when a member is replaced or removed.
    pub when_replaced: RetainPolicy,
}

impl Default for RetainSpec {
    fn default() -> Self {
        Self {
            when_replaced: RetainPolicy::Delete,
        }
    }
}

/// Server configuration.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("[duration(self.heartbeatInterval)].all(beat, beat + beat + beat + beat + beat <= duration(self.electionTimeout))").message("electionTimeout must be at least five heartbeats").field_path(".electionTimeout"))]
#[x_kube(validation = Rule::new("duration(self.heartbeatInterval) >= duration('1ms') && duration(self.electionTimeout) <= duration('50s')").message("heartbeatInterval must be at least 1ms, and electionTimeout at most 50s"))]
#[x_kube(validation = Rule::new("!has(self.quota) || quantity(self.quota).compareTo(quantity('64Ki')) >= 0").message("quota must be at least 64Ki").field_path(".quota"))]
#[x_kube(validation = Rule::new("self.extraEnvironment.all(key, !key.startsWith('ETCD_') && !key.startsWith('METASTORE_'))").message("members ignore ETCD_* and METASTORE_* variables, because they have a config file: use extraConfig").field_path(".extraEnvironment"))]
#[serde(default = "ServerConfig::default", rename_all = "camelCase")]
pub struct ServerConfig {
    /// Store size above which writes are rejected. Defaults to 20% of the smallest volume, because
    /// the files on disk can reach five times the quota. If you raise the quota, it takes effect
    /// once the volumes are large enough. If you lower it, the change is rejected unless the data
    /// fits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<QuantityText>,
    /// Automatic compaction by the server.
    pub compaction: CompactionSpec,
    /// Raft heartbeat interval.
    pub heartbeat_interval: DurationText,
    /// Raft election timeout. Must be at least five heartbeat intervals.
    pub election_timeout: DurationText,
    /// Log level.
    pub log_level: LogLevel,
    /// Which requests the members record in their logs, for auditing. Changing it restarts the
    /// members one by one.
    pub audit_level: AuditLevel,
    /// Whether the client port also serves the plain HTTP API, under `/kv` and `/leases`. A reverse
    /// proxy's rules for etcd may not cover these paths. Changing it restarts the members one by
    /// one.
    pub http_api: bool,
    /// Additional keys for the server's config file. Keys that are unknown, have no effect or are
    /// set by the operator are rejected, as are values of the wrong type.
    #[schemars(schema_with = "extra_config::schema")]
    pub extra_config: BTreeMap<String, String>,
    /// Additional environment variables for the server, such as `HTTPS_PROXY`.
    #[schemars(extend("maxProperties" = 64))]
    pub extra_environment: BTreeMap<String, String>,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            quota: None,
            compaction: CompactionSpec::default(),
            heartbeat_interval: "100ms".into(),
            election_timeout: "1s".into(),
            log_level: LogLevel::default(),
            audit_level: AuditLevel::default(),
            http_api: false,
            extra_config: BTreeMap::new(),
            extra_environment: BTreeMap::new(),
        }
    }
}

/// Automatic compaction by the server.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.mode != 'Revision' || self.retention.matches('^[0-9]+$')").message("retention must be a number without a unit when mode is Revision").field_path(".retention"))]
#[serde(default = "CompactionSpec::default", rename_all = "camelCase")]
pub struct CompactionSpec {
    /// Whether `retention` is a duration or a number of revisions.
    pub mode: CompactionMode,
    /// How much history to keep: a duration (`1h`) for Periodic, a count (`10000`) for Revision.
    /// The operator compacts earlier if the database reaches 80% of its quota. `0` disables
    /// compaction until the store is full.
    #[schemars(
        regex(pattern = r"^(0|[1-9][0-9]{0,11}|[1-9][0-9]{0,5}(ms|s|m|h)|[1-9][0-9]{0,3}d)$"),
        length(max = 32)
    )]
    pub retention: String,
}

impl Default for CompactionSpec {
    fn default() -> Self {
        Self {
            mode: CompactionMode::default(),
            retention: "1h".into(),
        }
    }
}

/// Unit of the retention.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum CompactionMode {
    /// A duration.
    #[default]
    Periodic,
    /// A number of revisions.
    Revision,
}

/// Log level.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Everything.
    Debug,
    /// Normal events.
    #[default]
    Info,
    /// Recoverable problems.
    Warn,
    /// Errors.
    Error,
}

/// Audit level. Each level includes the previous levels.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum AuditLevel {
    /// Nothing.
    None,
    /// Administrative calls, failed logins and denials.
    #[default]
    Admin,
    /// Calls that change keys or leases, and successful logins.
    Writes,
    /// All other calls.
    Reads,
}

/// Upgrade policy.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UpgradeSpec {
    /// Whether `version` may be downgraded to an older patch release.
    pub allow_downgrade: bool,
}

/// Automatic failure recovery.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct RecoverySpec {
    /// Replacement of failed members.
    pub member_replacement: MemberReplacement,
    /// Alarm handling.
    pub alarms: AlarmPolicy,
}

/// Replacement of failed members.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MemberReplacement {
    /// Whether the operator replaces failed members.
    pub enabled: bool,
    /// How long a member may be down before it is replaced. The timer restarts when the member gets
    /// a new Pod, Pod template or configuration, and when the cluster recovers from an outage. A
    /// member that is still joining is replaced after this time if its node is lost. A member that
    /// has just started gets at least 5 minutes for each GiB of the database, unless you set this
    /// field below its default. A change that keeps a member from starting is normally rolled back
    /// after 2 minutes, and a lower value here also shortens that time.
    pub unhealthy_after: DurationText,
    /// How long a member may stay slow before it is replaced. A member is slow if, at every check,
    /// it lags by more than 50000 log entries or takes over a second to report its status,
    /// while the other voters do not. The new member is added first. `0s` disables this.
    pub slow_after: DurationText,
    /// How long a learner may take to catch up, or a member to repair its storage, before it is
    /// replaced. A running member gets at least 20 minutes for each GiB of the database, unless you
    /// set this field below its default.
    pub learner_stuck_after: DurationText,
    /// Maximum number of replacements per hour. Replacing a member whose volume is on a cordoned
    /// or deleted node does not count towards the limit, but a limit of 0 prevents those
    /// replacements too.
    #[schemars(range(min = 0, max = 100))]
    pub max_per_hour: u32,
}

impl Default for MemberReplacement {
    fn default() -> Self {
        Self {
            enabled: true,
            unhealthy_after: "5m".into(),
            slow_after: "30m".into(),
            learner_stuck_after: "1h".into(),
            max_per_hour: 1,
        }
    }
}

/// Alarm handling.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct AlarmPolicy {
    /// Policy for the NOSPACE alarm: the store is full.
    pub nospace: NospacePolicy,
    /// Policy for the CORRUPT alarm: a member's data has diverged.
    pub corrupt: CorruptPolicy,
}

/// Policy for the NOSPACE alarm.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum NospacePolicy {
    /// Compact, and disarm the alarm once the store is below its quota.
    #[default]
    Auto,
    /// Only report the alarm.
    Manual,
}

/// Policy for the CORRUPT alarm.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum CorruptPolicy {
    /// Stop the member and replace it.
    #[default]
    ReplaceMember,
    /// Only report the alarm.
    Manual,
}

/// Routine maintenance.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MaintenanceSpec {
    /// When the operator may perform rolling restarts, defragment members, and replace members to
    /// rebalance them or to change their storage class. Defaults to any time. Urgent restarts, such
    /// as those that raise the quota of a full store, do not wait for the window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<MaintenanceWindow>,
    /// When the operator defragments members.
    pub defrag: DefragSpec,
}

/// A maintenance window.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.duration.matches('[1-9]')").message("duration must not be zero: the window would never open").field_path(".duration"))]
#[serde(rename_all = "camelCase")]
pub struct MaintenanceWindow {
    /// Start of the window, as a five-field cron expression.
    #[schemars(schema_with = "formats::cron")]
    pub schedule: String,
    /// Length of the window.
    pub duration: DurationText,
    /// Time zone of the schedule, such as `Europe/Berlin`.
    #[serde(default = "default_time_zone")]
    #[schemars(schema_with = "formats::time_zone")]
    pub time_zone: String,
}

/// When the operator defragments members.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DefragSpec {
    /// Defragment when at least this percentage of the database is free. 0 disables
    /// defragmentation.
    #[schemars(range(min = 0, max = 100))]
    pub when_free_percent: u32,
    /// Defragment only if at least this many bytes of the database are free.
    pub min_free_bytes: QuantityText,
}

impl Default for DefragSpec {
    fn default() -> Self {
        Self {
            when_free_percent: 45,
            min_free_bytes: "100Mi".into(),
        }
    }
}

/// The client Service.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.type != 'ClusterIP' || !(has(self.nodePort) || has(self.externalTrafficPolicy))").message("nodePort and externalTrafficPolicy need the type NodePort or LoadBalancer"))]
#[x_kube(validation = Rule::new("self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && self.loadBalancerSourceRanges.size() == 0)").message("loadBalancerClass and loadBalancerSourceRanges need the type LoadBalancer"))]
#[serde(default = "ServiceSpec::default", rename_all = "camelCase")]
pub struct ServiceSpec {
    /// Service type.
    #[serde(rename = "type")]
    pub service_type: ServiceType,
    /// Additional labels.
    #[schemars(schema_with = "formats::labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations, for example for a cloud's load balancer.
    #[schemars(schema_with = "formats::annotations")]
    pub annotations: BTreeMap<String, String>,
    /// The port on every node. If unset, Kubernetes picks one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 65535))]
    pub node_port: Option<i32>,
    /// The load balancer implementation. If unset, the Kubernetes default is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = formats::LABEL_KEY), length(max = 317))]
    pub load_balancer_class: Option<String>,
    /// The CIDRs from which the load balancer accepts connections. If empty, it accepts all.
    #[schemars(
        length(max = 64),
        inner(regex(pattern = r"^[.:0-9A-Fa-f]+/[0-9]{1,3}$"), length(max = 64))
    )]
    pub load_balancer_source_ranges: Vec<String>,
    /// `Cluster` (the default) or `Local`, as in a Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = "^(Cluster|Local)$"), length(max = 16))]
    pub external_traffic_policy: Option<String>,
    /// `SingleStack` (the default), `PreferDualStack` or `RequireDualStack`, as in a Service.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(
        regex(pattern = "^(SingleStack|PreferDualStack|RequireDualStack)$"),
        length(max = 16)
    )]
    pub ip_family_policy: Option<String>,
}

/// Type of a Service.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum ServiceType {
    /// Reachable only inside the Kubernetes cluster.
    #[default]
    ClusterIP,
    /// Exposed on a port of every node.
    NodePort,
    /// Exposed through a load balancer.
    LoadBalancer,
}

/// The PodDisruptionBudget.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PdbSpec {
    /// Whether to create a PodDisruptionBudget, which protects the quorum during drains. A
    /// single-member cluster gets a PDB only if its volume is local to a node, or if the operator
    /// cannot tell, because it watches only some namespaces.
    pub enabled: bool,
}

impl Default for PdbSpec {
    fn default() -> Self {
        Self { enabled: true }
    }
}

/// The NetworkPolicy.
#[derive(KubeSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.enabled || self.clientPodLabels.size() + self.clientNamespaces.size() + self.metricsNamespaces.size() == 0").message("clientPodLabels, clientNamespaces and metricsNamespaces need enabled: true").field_path(".enabled"))]
#[serde(default = "NetworkPolicySpec::default", rename_all = "camelCase")]
pub struct NetworkPolicySpec {
    /// Whether to create a NetworkPolicy. If the network plugin enforces it, only members can
    /// reach the peer port. The other ports are open to all Pods, unless a field below
    /// restricts them.
    pub enabled: bool,
    /// Restricts the client port to the Pods with these labels, in this namespace and in
    /// `clientNamespaces`. Members, backups and the operator always have access.
    #[schemars(schema_with = "formats::selector")]
    pub client_pod_labels: BTreeMap<String, String>,
    /// Restricts the client port to the Pods in the listed namespaces and in the cluster's own
    /// namespace.
    #[schemars(length(max = 64), inner(regex(pattern = formats::NAMESPACE), length(max = 63)))]
    pub client_namespaces: Vec<String>,
    /// Restricts the metrics port to the operator and to the Pods in these namespaces, such as the
    /// namespace of Prometheus.
    #[schemars(length(max = 16), inner(regex(pattern = formats::NAMESPACE), length(max = 63)))]
    pub metrics_namespaces: Vec<String>,
}

impl Default for NetworkPolicySpec {
    fn default() -> Self {
        Self {
            enabled: true,
            client_pod_labels: BTreeMap::new(),
            client_namespaces: Vec::new(),
            metrics_namespaces: Vec::new(),
        }
    }
}

/// Monitoring with Prometheus.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct MonitoringSpec {
    /// Whether to create Prometheus Operator PodMonitors for the members and, with `spec.history`,
    /// for the archiver. In YAML, write `"Off"` in quotes, or it is read as a boolean.
    pub pod_monitor: MonitorMode,
    /// Additional PodMonitor labels for Prometheus to select on. They override the operator's
    /// `monitoring.labels`.
    #[schemars(schema_with = "formats::labels")]
    pub labels: BTreeMap<String, String>,
}

/// Whether a PodMonitor is created.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum MonitorMode {
    /// Only if the Prometheus Operator is installed.
    #[default]
    Auto,
    /// Never.
    Off,
}

/// What happens to the volumes when the object is deleted.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletionSpec {
    /// Retain keeps the PVCs, the `<cluster>-identity` ConfigMap and the CA, and a new cluster
    /// with the same name reuses them. Delete removes everything.
    pub policy: RetainPolicy,
}
