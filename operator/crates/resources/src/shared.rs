//! Objects that all members share: Services, budget, policies, certificates, monitors.

use core::net::IpAddr;

use metastore_operator_api::{MonitorMode, ServiceType, names};
use serde_json::{Value, json};

use crate::context::Cluster;

/// Which optional APIs the Kubernetes cluster has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Capabilities {
    /// `cert-manager.io/v1`.
    pub cert_manager: bool,
    /// `monitoring.coreos.com/v1`.
    pub prometheus: bool,
}

/// All shared objects. `voters` are those that the cluster has now; `is_open_to_clients` means that they may be led to it.
pub fn shared_objects(
    cluster: &Cluster<'_>,
    voters: usize,
    is_open_to_clients: bool,
    capabilities: Capabilities,
) -> Vec<Value> {
    let spec = cluster.spec;
    let mut objects = Vec::new();
    // Another one is its owner's. That of the operator stays then: members that have not restarted yet need it.
    if spec.pods.service_account_name.is_empty() {
        objects.push(service_account(cluster));
    }
    objects.push(peer_service(cluster));
    if is_open_to_clients {
        // Clients must not reach a member before it is certain which cluster it belongs to.
        objects.push(client_service(cluster));
        objects.push(read_service(cluster));
    }
    let voters = voters.max(usize::try_from(spec.replicas).unwrap_or(1));
    if spec.pdb.enabled && voters > 1 {
        objects.push(disruption_budget(cluster, voters));
    }
    if spec.network_policy.enabled {
        objects.push(network_policy(cluster));
    }
    if capabilities.cert_manager {
        objects.extend(certificates(cluster));
    }
    if capabilities.prometheus && spec.monitoring.pod_monitor == MonitorMode::Auto {
        objects.push(pod_monitor(cluster));
    }
    objects
}

/// The shared objects that are there only on some wishes, of which those in `wanted` are there now. The others are to go.
pub fn unwanted_objects(
    cluster: &Cluster<'_>,
    wanted: &[Value],
    capabilities: Capabilities,
) -> Vec<Value> {
    let name = cluster.name.to_owned();
    let mut all = vec![
        ("policy/v1", "PodDisruptionBudget", name.clone()),
        ("networking.k8s.io/v1", "NetworkPolicy", name.clone()),
        ("apps/v1", "Deployment", names::history(&name)),
        ("networking.k8s.io/v1", "NetworkPolicy", names::history(&name)),
    ];
    if capabilities.prometheus {
        all.push(("monitoring.coreos.com/v1", "PodMonitor", name));
    }
    if capabilities.cert_manager {
        let name = cluster.name;
        let secrets = [names::server_secret, names::peer_secret, names::client_secret];
        let certificate =
            |secret: fn(&str) -> String| ("cert-manager.io/v1", "Certificate", secret(name));
        all.extend(secrets.map(certificate));
    }
    let is_wanted = |kind: &str, name: &str| {
        let mut wanted = wanted.iter();
        wanted.any(|object| object["kind"] == kind && object["metadata"]["name"] == name)
    };
    all.into_iter()
        .filter(|(_, kind, name)| !is_wanted(kind, name))
        .map(|(version, kind, name)| {
            let metadata = cluster.metadata(&name);
            json!({"apiVersion": version, "kind": kind, "metadata": metadata})
        })
        .collect()
}

fn service_account(cluster: &Cluster<'_>) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ServiceAccount",
        "metadata": cluster.metadata(cluster.name),
        "automountServiceAccountToken": false,
    })
}

fn port(name: &str, number: u16) -> Value {
    json!({"name": name, "port": number, "targetPort": number, "protocol": "TCP"})
}

fn peer_service(cluster: &Cluster<'_>) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": cluster.metadata(&names::peer_service(cluster.name)),
        "spec": {
            "clusterIP": "None",
            // Members must find each other before they can become ready.
            "publishNotReadyAddresses": true,
            "selector": cluster.selector(),
            "ports": [
                port("client", names::CLIENT_PORT),
                port("peer", names::PEER_PORT),
                port("metrics", names::METRICS_PORT),
            ],
        },
    })
}

fn client_service(cluster: &Cluster<'_>) -> Value {
    let service = &cluster.spec.service;
    let service_type = match service.service_type {
        ServiceType::ClusterIP => "ClusterIP",
        ServiceType::NodePort => "NodePort",
        ServiceType::LoadBalancer => "LoadBalancer",
    };
    let mut metadata = cluster.metadata(cluster.name);
    if !service.annotations.is_empty() {
        metadata["annotations"] = json!(service.annotations);
    }
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": metadata,
        "spec": {
            "type": service_type,
            "selector": cluster.selector(),
            "ports": [port("client", names::CLIENT_PORT)],
        },
    })
}

fn read_service(cluster: &Cluster<'_>) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": cluster.metadata(&names::read_service(cluster.name)),
        "spec": {
            "type": "ClusterIP",
            "selector": cluster.selector(),
            "ports": [port("client", names::CLIENT_PORT)],
        },
    })
}

/// The budget keeps a quorum. The policy for Pods that are not ready stays Kubernetes' default: a sick one
/// may be drained while the others are a quorum, and nothing may be drained when they are not.
fn disruption_budget(cluster: &Cluster<'_>, voters: usize) -> Value {
    json!({
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": cluster.metadata(cluster.name),
        "spec": {
            "minAvailable": voters / 2 + 1,
            "selector": {"matchLabels": cluster.selector()},
        },
    })
}

/// Lets only members reach the port between them. The other ports are limited once the spec names the Pods of clients. Until
/// then all of them are open, because sidecars and meshes have some of their own.
fn network_policy(cluster: &Cluster<'_>) -> Value {
    let port = |number: u16| json!({"port": number, "protocol": "TCP"});
    let ports = |first: u16, last: u16| json!({"port": first, "endPort": last, "protocol": "TCP"});
    let mut open = vec![port(names::CLIENT_PORT), port(names::METRICS_PORT)];
    let others = if let Some(from) = allowed_clients(cluster) {
        json!({"from": from, "ports": open})
    } else {
        // Beside those two: some networks take a range for its first port alone.
        open.push(ports(1, names::PEER_PORT - 1));
        open.push(ports(names::PEER_PORT + 1, u16::MAX));
        json!({"ports": open})
    };
    json!({
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": cluster.metadata(cluster.name),
        "spec": {
            "podSelector": {"matchLabels": cluster.selector()},
            "policyTypes": ["Ingress"],
            "ingress": [{"from": [{"podSelector": {"matchLabels": cluster.selector()}}]}, others],
        },
    })
}

/// Returns the Pods that may reach the ports for clients and metrics. `None`: all of them.
pub(crate) fn allowed_clients(cluster: &Cluster<'_>) -> Option<Vec<Value>> {
    let labels = &cluster.spec.network_policy.client_pod_labels;
    if labels.is_empty() {
        return None;
    }
    let mut from = vec![
        json!({"podSelector": {"matchLabels": labels}}),
        // Backups and the history.
        json!({"podSelector": {"matchLabels": {(names::MANAGED_BY_LABEL): names::MANAGED_BY}}}),
    ];
    let namespace = &cluster.platform.operator_namespace;
    if !namespace.is_empty() {
        from.push(json!({
            "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}},
            "podSelector": {"matchLabels": {"app.kubernetes.io/name": "metastore-operator"}},
        }));
    }
    Some(from)
}

/// Names and addresses for which the certificate towards clients is valid.
pub fn server_names(cluster: &Cluster<'_>) -> Vec<String> {
    let mut all = vec!["localhost".to_owned()];
    for service in [cluster.name.to_owned(), names::read_service(cluster.name)] {
        all.push(service.clone());
        all.extend(qualified(cluster, &service));
    }
    all.extend(peer_names(cluster));
    all.extend(cluster.spec.tls.client.alt_names.iter().cloned());
    all
}

/// Names for which the certificate between members is valid.
pub fn peer_names(cluster: &Cluster<'_>) -> Vec<String> {
    qualified(cluster, &format!("*.{}", names::peer_service(cluster.name)))
}

fn qualified(cluster: &Cluster<'_>, name: &str) -> Vec<String> {
    let domain = match cluster.spec.cluster_domain.as_str() {
        "" => "cluster.local",
        domain => domain,
    };
    let namespace = cluster.namespace;
    vec![
        format!("{name}.{namespace}"),
        format!("{name}.{namespace}.svc"),
        format!("{name}.{namespace}.svc.{domain}"),
    ]
}

/// Certificates of cert-manager, where the spec asks for them. Those of members are the operator's: an issuer may
/// sign their names for any namespace.
fn certificates(cluster: &Cluster<'_>) -> Vec<Value> {
    let tls = &cluster.spec.tls;
    let Some(issuer) = tls.issuer.as_ref().and_then(|issuer| issuer.cert_manager.as_ref()) else {
        return Vec::new();
    };
    let secrets = cluster.tls_secrets();
    let make = |secret: &str, alt_names: Vec<String>, usages: &[&str]| {
        let mut spec = json!({
            "secretName": secret,
            "commonName": secret,
            "duration": tls.duration.0,
            "renewBefore": tls.renew_before.0,
            "privateKey": {"algorithm": "ECDSA", "size": 256, "rotationPolicy": "Always"},
            "usages": usages,
            "issuerRef": {"name": issuer.issuer_ref.name, "kind": issuer.issuer_ref.kind},
        });
        let is_address = |name: &String| name.parse::<IpAddr>().is_ok();
        let (addresses, dns_names): (Vec<_>, Vec<_>) = alt_names.into_iter().partition(is_address);
        for (field, names) in [("dnsNames", dns_names), ("ipAddresses", addresses)] {
            if !names.is_empty() {
                spec[field] = json!(names);
            }
        }
        json!({
            "apiVersion": "cert-manager.io/v1",
            "kind": "Certificate",
            "metadata": cluster.metadata(secret),
            "spec": spec,
        })
    };
    let both = ["digital signature", "server auth", "client auth"];
    vec![
        make(&secrets.server, server_names(cluster), &both),
        make(&secrets.client, Vec::new(), &["digital signature", "client auth"]),
    ]
}

fn pod_monitor(cluster: &Cluster<'_>) -> Value {
    let mut metadata = cluster.metadata(cluster.name);
    for (label, value) in &cluster.spec.monitoring.labels {
        // The labels by which the operator finds its objects stay.
        if metadata["labels"][label].is_null() {
            metadata["labels"][label] = json!(value);
        }
    }
    json!({
        "apiVersion": "monitoring.coreos.com/v1",
        "kind": "PodMonitor",
        "metadata": metadata,
        "spec": {
            "selector": {"matchLabels": cluster.selector()},
            "podMetricsEndpoints": [{
                "port": "metrics",
                "path": "/metrics",
                "interval": "30s",
                // One job for each cluster, with a name that the alerts select.
                "relabelings": [{"targetLabel": "job", "replacement": format!("metastore/{}", cluster.name)}],
            }],
        },
    })
}
