//! Settings for a cluster's Pods.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Affinity, PodTemplateSpec, ResourceRequirements, Toleration};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube_derive::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::formats;
use crate::scalars::{DurationText, QuantityText};

/// Settings for the Pods of a cluster.
#[derive(JsonSchema, Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PodsSpec {
    /// Additional labels of all Pods.
    #[schemars(schema_with = "formats::labels")]
    pub labels: BTreeMap<String, String>,
    /// Additional annotations of all Pods, for example to opt out of a service mesh.
    #[schemars(schema_with = "formats::annotations")]
    pub annotations: BTreeMap<String, String>,
    /// The ServiceAccount of all Pods.
    pub service_account: ServiceAccountSpec,
    /// CPU and memory of each member. Defaults to requests of 100m and 256Mi, without limits.
    pub resources: ResourceRequirements,
    /// Node selector of all Pods.
    #[schemars(schema_with = "formats::selector")]
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations of all Pods.
    #[schemars(length(max = 32))]
    pub tolerations: Vec<Toleration>,
    /// Affinity of the members, as in a PodSpec.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub affinity: Option<Affinity>,
    /// Priority class of the members, if any.
    #[schemars(regex(pattern = formats::OPTIONAL_NAME), length(max = 253))]
    pub priority_class_name: String,
    /// Whether to spread members across nodes and zones.
    /// In YAML, write `"Off"` in quotes, or it is read as a boolean.
    pub spread: Spread,
    /// Node labels that define failure domains. If `spread` is `Required`, nodes that lack any of
    /// these labels are not used.
    #[schemars(length(max = 4), inner(regex(pattern = formats::LABEL_KEY), length(max = 317)))]
    pub topology_keys: Vec<String>,
    /// How long a quorum of the members may run on one node or in one zone. After this time, the
    /// operator replaces one of those members, if another node is available. The new member is
    /// added first. `0s` disables rebalancing.
    pub rebalance_after: DurationText,
    /// A partial PodTemplateSpec that is merged into the members' template, for settings that have
    /// no field here. The server's container is named `metastore`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overlay: Option<PodTemplateSpec>,
    /// Settings for backup Pods and archiver Pods that differ from those of the members. The first
    /// member of a restored cluster also uses `resources` and `scratch` during the restore.
    /// Changing these settings does not restart any member.
    pub jobs: JobsSpec,
}

impl Default for PodsSpec {
    fn default() -> Self {
        Self {
            labels: BTreeMap::new(),
            annotations: BTreeMap::new(),
            service_account: ServiceAccountSpec::default(),
            resources: with_requests(ResourceRequirements::default(), "100m", "256Mi"),
            node_selector: BTreeMap::new(),
            tolerations: Vec::new(),
            affinity: None,
            priority_class_name: String::new(),
            spread: Spread::default(),
            topology_keys: vec![
                "topology.kubernetes.io/zone".into(),
                "kubernetes.io/hostname".into(),
            ],
            rebalance_after: "10m".into(),
            overlay: None,
            jobs: JobsSpec::default(),
        }
    }
}

pub(crate) fn with_requests(
    resources: ResourceRequirements,
    cpu: &str,
    memory: &str,
) -> ResourceRequirements {
    let requests = [("cpu", cpu), ("memory", memory)];
    let requests = requests.map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned())));
    ResourceRequirements {
        requests: Some(BTreeMap::from(requests)),
        ..resources
    }
}

/// The ServiceAccount of a cluster's Pods.
#[derive(KubeSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[x_kube(crates(kube_core = "::kube_core"))]
#[x_kube(validation = Rule::new("self.name == '' || self.labels.size() + self.annotations.size() == 0").message("labels and annotations apply only to the ServiceAccount that the operator creates: remove them, or remove the name field"))]
#[serde(default = "ServiceAccountSpec::default", rename_all = "camelCase")]
pub struct ServiceAccountSpec {
    /// An existing ServiceAccount. If empty, the operator creates `<cluster>`, without any
    /// permissions.
    #[schemars(regex(pattern = formats::OPTIONAL_NAME), length(max = 253))]
    pub name: String,
    /// Additional labels.
    #[schemars(schema_with = "formats::labels")]
    pub labels: BTreeMap<String, String>,
    /// Annotations, for example for a cloud identity with access to a backup store.
    #[schemars(schema_with = "formats::annotations")]
    pub annotations: BTreeMap<String, String>,
}

/// Whether to spread members across nodes and zones.
#[derive(JsonSchema, Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub enum Spread {
    /// Do not spread.
    Off,
    /// Spread where possible.
    #[default]
    Preferred,
    /// Members are spread evenly, and stay pending rather than share a node while there are fewer
    /// than three nodes. Nodes missing a topology key are not used.
    Required,
}

/// Settings for backup Pods and archiver Pods that differ from those of the members.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct JobsSpec {
    /// CPU and memory. Defaults to a member's limits with small requests, so the Pods fit next to
    /// members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Node selector. Defaults to that of the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "formats::selector")]
    pub node_selector: Option<BTreeMap<String, String>>,
    /// Tolerations. Defaults to those of the members.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    pub tolerations: Option<Vec<Toleration>>,
    /// A volume for temporary data. Defaults to the node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scratch: Option<ScratchSpec>,
}

/// Settings for a cluster's backup Pods, derived from its spec.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct JobPodSettings {
    /// Service account. Defaults to the cluster's, or to `default` once the cluster is deleted.
    pub service_account_name: String,
    /// Additional labels.
    pub labels: BTreeMap<String, String>,
    /// Additional annotations.
    pub annotations: BTreeMap<String, String>,
    /// CPU and memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<ResourceRequirements>,
    /// Node selector.
    pub node_selector: BTreeMap<String, String>,
    /// Tolerations.
    pub tolerations: Vec<Toleration>,
    /// Names of image pull Secrets.
    pub pull_secrets: Vec<String>,
    /// A volume for temporary data. Defaults to the node's disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scratch: Option<ScratchSpec>,
}

/// An ephemeral volume that is deleted with its Pod.
#[derive(JsonSchema, Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ScratchSpec {
    /// Volume size. Verification needs room for the snapshot and the restored data: twice the
    /// largest database.
    pub size: QuantityText,
    /// Storage class. If unset, the Kubernetes default is used.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = formats::OPTIONAL_NAME), length(max = 253))]
    pub storage_class_name: Option<String>,
}
