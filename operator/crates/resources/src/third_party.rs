//! The fields that we set in the custom resources of cert-manager and of the Prometheus operator.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use metastore_operator_api::IssuerReference;
use serde::Serialize;
use serde_json::Value;

use crate::parts::{StringMap, to_json};

/// API version and kind.
pub(crate) type Kind = (&'static str, &'static str);

pub(crate) const CERTIFICATE: Kind = ("cert-manager.io/v1", "Certificate");
pub(crate) const POD_MONITOR: Kind = ("monitoring.coreos.com/v1", "PodMonitor");

/// Builds an object of any kind as JSON. Omit `spec` to refer to an object, for example to delete
/// it.
pub(crate) fn object<S: Serialize>(kind: Kind, metadata: ObjectMeta, spec: Option<S>) -> Value {
    #[derive(Serialize)]
    #[serde(rename_all = "camelCase")]
    struct Object<S> {
        api_version: &'static str,
        kind: &'static str,
        metadata: ObjectMeta,
        #[serde(skip_serializing_if = "Option::is_none")]
        spec: Option<S>,
    }
    let (api_version, kind) = kind;
    to_json(Object {
        api_version,
        kind,
        metadata,
        spec,
    })
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CertificateSpec<'a> {
    pub(crate) secret_name: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) common_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<Subject>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secret_template: Option<SecretTemplate>,
    pub(crate) duration: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) renew_before: Option<String>,
    pub(crate) private_key: PrivateKey,
    pub(crate) usages: &'a [&'a str],
    pub(crate) issuer_ref: &'a IssuerReference,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) dns_names: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) ip_addresses: Vec<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Subject {
    pub(crate) organizational_units: [String; 1],
}

#[derive(Serialize)]
pub(crate) struct SecretTemplate {
    pub(crate) labels: StringMap,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PrivateKey {
    pub(crate) algorithm: &'static str,
    pub(crate) size: u32,
    pub(crate) rotation_policy: &'static str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct PodMonitorSpec {
    pub(crate) selector: LabelSelector,
    pub(crate) pod_metrics_endpoints: Vec<PodMetricsEndpoint>,
}

#[derive(Serialize)]
pub(crate) struct PodMetricsEndpoint {
    pub(crate) port: &'static str,
    pub(crate) path: &'static str,
    pub(crate) interval: &'static str,
    pub(crate) relabelings: Vec<Relabeling>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Relabeling {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) source_labels: Vec<String>,
    pub(crate) target_label: &'static str,
    pub(crate) replacement: String,
}
