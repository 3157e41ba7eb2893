//! The ConfigMap that tells a Pod how to connect, such as the Pod of `helm test`. A chart cannot
//! know that, because its values may leave the TLS settings out.

use k8s_openapi::api::core::v1::ConfigMap;
use metastore_operator_api::names;
use serde_json::Value;

use crate::config_file::CLIENT_TLS_DIR;
use crate::context::Cluster;
use crate::parts::{string_map, to_json};

/// Builds the ConfigMap with the `ETCDCTL_` variables for a Pod that mounts the client certificate
/// where the operator's Jobs do.
pub fn client_environment(cluster: &Cluster<'_>, uses_tls: bool) -> Value {
    let mut data = string_map([("ETCDCTL_ENDPOINTS", &cluster.service_url(uses_tls))]);
    if uses_tls {
        let files = [
            ("CACERT", "ca.crt"),
            ("CERT", "tls.crt"),
            ("KEY", "tls.key"),
        ];
        data.extend(files.map(|(option, file)| {
            (
                format!("ETCDCTL_{option}"),
                format!("{CLIENT_TLS_DIR}/{file}"),
            )
        }));
    }

    to_json(ConfigMap {
        metadata: cluster.metadata(&names::client_environment(cluster.name)),
        data: Some(data),
        ..ConfigMap::default()
    })
}
