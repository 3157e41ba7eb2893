//! Objects that all members share: Services, the PodDisruptionBudget, NetworkPolicy, Certificates
//! and PodMonitors.

use core::net::IpAddr;
use core::time::Duration;

use k8s_openapi::Resource;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Service, ServiceAccount, ServicePort, ServiceSpec};
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyIngressRule, NetworkPolicyPeer, NetworkPolicyPort,
    NetworkPolicySpec,
};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use metastore_operator_api::{IssuerReference, ServiceType, TlsSpec, names};
use serde_json::Value;

use crate::context::{Capabilities, Cluster};
use crate::monitoring::{has_pod_monitor, pod_monitors};
use crate::parts::{
    StringMap, add_metadata, label_selector, non_empty, port_number, string_map, strings, to_json,
};
use crate::third_party::{
    CERTIFICATE, CertificateSpec, Kind, POD_MONITOR, PrivateKey, SecretTemplate, Subject, object,
};

/// Builds all shared objects. The PodDisruptionBudget is omitted if `min_available` is `None`, and
/// the client Service is omitted unless `is_open_to_clients` is set.
pub fn shared_objects(
    cluster: &Cluster<'_>,
    min_available: Option<i32>,
    is_open_to_clients: bool,
    capabilities: Capabilities,
) -> Vec<Value> {
    let spec = cluster.spec;
    let mut objects = Vec::new();
    // If the spec later names a custom ServiceAccount, the ServiceAccount created here is not
    // deleted: members keep using the old one until they restart.
    if spec.pods.service_account.name.is_empty() {
        objects.push(to_json(service_account(cluster)));
    }
    objects.push(to_json(peer_service(cluster)));
    if is_open_to_clients {
        // Clients must not reach a member until we are sure which cluster it belongs to.
        objects.push(to_json(client_service(cluster)));
    }
    objects.extend(min_available.map(|quorum| to_json(disruption_budget(cluster, quorum))));
    if spec.network_policy.enabled {
        objects.push(to_json(network_policy(cluster)));
    }
    if capabilities.cert_manager {
        objects.extend(certificates(cluster));
    }
    if has_pod_monitor(cluster, capabilities) {
        objects.extend(pod_monitors(cluster));
    }
    objects
}

/// Returns the optional shared objects that are not in `desired` and should be deleted.
pub fn obsolete_objects(
    cluster: &Cluster<'_>,
    desired: &[Value],
    capabilities: Capabilities,
) -> Vec<Value> {
    let name = cluster.name;
    let mut all = vec![
        (kind::<PodDisruptionBudget>(), name.to_owned()),
        (kind::<NetworkPolicy>(), name.to_owned()),
    ];

    // An archiver keeps running while its MetaStoreBackupStore is missing.
    if cluster.spec.history.is_none() || cluster.history_store.is_some() {
        all.extend(
            [kind::<Deployment>(), kind::<NetworkPolicy>()]
                .map(|kind| (kind, names::history(name))),
        );
    }
    if capabilities.prometheus {
        all.extend([
            (POD_MONITOR, name.to_owned()),
            (POD_MONITOR, names::history(name)),
        ]);
    }
    if capabilities.cert_manager {
        let secrets = [
            names::server_secret(name),
            names::peer_secret(name),
            names::client_secret(name),
        ];
        all.extend(secrets.map(|secret| (CERTIFICATE, secret)));
    }

    let is_desired = |kind: &str, name: &str| {
        let mut desired = desired.iter();
        desired.any(|object| object["kind"] == kind && object["metadata"]["name"] == name)
    };
    all.into_iter()
        .filter(|((_, kind), name)| !is_desired(kind, name))
        .map(|(kind, name)| object::<()>(kind, cluster.metadata(&name), None))
        .collect()
}

fn kind<K: Resource>() -> Kind {
    (K::API_VERSION, K::KIND)
}

fn service_account(cluster: &Cluster<'_>) -> ServiceAccount {
    let settings = &cluster.spec.pods.service_account;
    let mut metadata = cluster.metadata(cluster.name);
    add_metadata(&mut metadata, &settings.labels, &settings.annotations);
    ServiceAccount {
        metadata,
        automount_service_account_token: Some(false),
        ..Default::default()
    }
}

/// A Service that selects all members, unless `spec` has a selector.
fn service(cluster: &Cluster<'_>, name: &str, ports: &[(&str, u16)], spec: ServiceSpec) -> Service {
    let ports = ports.iter().map(|&(name, number)| ServicePort {
        name: Some(name.to_owned()),
        port: number.into(),
        target_port: Some(port_number(number)),
        protocol: Some("TCP".into()),
        ..Default::default()
    });
    let spec = ServiceSpec {
        selector: spec.selector.or_else(|| Some(cluster.selector())),
        ports: Some(ports.collect()),
        ..spec
    };
    Service {
        metadata: cluster.metadata(name),
        spec: Some(spec),
        status: None,
    }
}

fn peer_service(cluster: &Cluster<'_>) -> Service {
    let ports = [
        ("client", names::CLIENT_PORT),
        ("peer", names::PEER_PORT),
        ("metrics", names::METRICS_PORT),
    ];
    let spec = ServiceSpec {
        cluster_ip: Some("None".into()),
        // Members must find each other before they can become ready.
        publish_not_ready_addresses: Some(true),
        ..Default::default()
    };
    service(cluster, &names::peer_service(cluster.name), &ports, spec)
}

fn client_service(cluster: &Cluster<'_>) -> Service {
    let service_type = match cluster.spec.service.service_type {
        ServiceType::ClusterIP => "ClusterIP",
        ServiceType::NodePort => "NodePort",
        ServiceType::LoadBalancer => "LoadBalancer",
    };
    let settings = &cluster.spec.service;
    let spec = ServiceSpec {
        type_: Some(service_type.into()),
        selector: Some(cluster.serving_selector()),
        load_balancer_class: settings.load_balancer_class.clone(),
        load_balancer_source_ranges: non_empty(&settings.load_balancer_source_ranges),
        external_traffic_policy: settings.external_traffic_policy.clone(),
        ip_family_policy: settings.ip_family_policy.clone(),
        ..Default::default()
    };

    let mut service = service(
        cluster,
        cluster.name,
        &[("client", names::CLIENT_PORT)],
        spec,
    );
    add_metadata(
        &mut service.metadata,
        &settings.labels,
        &settings.annotations,
    );
    for port in service
        .spec
        .iter_mut()
        .flat_map(|spec| spec.ports.iter_mut().flatten())
    {
        port.node_port = settings.node_port;
    }
    service
}

/// Protects the quorum. We keep the default `unhealthyPodEvictionPolicy`: an unhealthy Pod may be
/// evicted while the healthy Pods form a quorum. Without a quorum, no Pod may be evicted.
fn disruption_budget(cluster: &Cluster<'_>, quorum: i32) -> PodDisruptionBudget {
    let spec = PodDisruptionBudgetSpec {
        min_available: Some(IntOrString::Int(quorum)),
        selector: Some(label_selector(cluster.selector())),
        ..Default::default()
    };
    PodDisruptionBudget {
        metadata: cluster.metadata(cluster.name),
        spec: Some(spec),
        status: None,
    }
}

/// Restricts the peer port to members. If the spec names clients, also restricts the client port to
/// them. Otherwise all other ports stay open, because sidecars and service meshes use ports of
/// their own.
fn network_policy(cluster: &Cluster<'_>) -> NetworkPolicy {
    let range = |first: u16, last: u16| NetworkPolicyPort {
        end_port: Some(last.into()),
        ..tcp_port(first)
    };
    let mut ports = vec![tcp_port(names::CLIENT_PORT)];
    let clients = allowed_clients(cluster);
    if clients.is_none() {
        // The client and metrics ports are also listed individually, because some CNI plugins
        // ignore `endPort`.
        ports.extend([
            range(1, names::PEER_PORT - 1),
            range(names::METRICS_PORT + 1, u16::MAX),
        ]);
    }
    let rules = vec![
        NetworkPolicyIngressRule {
            from: Some(vec![pods_with(cluster.selector())]),
            ports: None,
        },
        NetworkPolicyIngressRule {
            from: clients,
            ports: Some(ports),
        },
        metrics_rule(cluster),
    ];
    ingress_policy(cluster.metadata(cluster.name), cluster.selector(), rules)
}

/// Allows ingress to the metrics port. Sources are restricted only if `metricsNamespaces` is set.
pub(crate) fn metrics_rule(cluster: &Cluster<'_>) -> NetworkPolicyIngressRule {
    let namespaces = non_empty(&cluster.spec.network_policy.metrics_namespaces);
    let from = namespaces.map(|namespaces| {
        namespaces
            .iter()
            .map(|name| pods_in_namespace(name))
            .chain(operator_pods(cluster))
            .collect()
    });
    NetworkPolicyIngressRule {
        from,
        ports: Some(vec![tcp_port(names::METRICS_PORT)]),
    }
}

pub(crate) fn ingress_policy(
    metadata: ObjectMeta,
    selector: StringMap,
    rules: Vec<NetworkPolicyIngressRule>,
) -> NetworkPolicy {
    let spec = NetworkPolicySpec {
        pod_selector: Some(label_selector(selector)),
        policy_types: strings(["Ingress"]),
        ingress: Some(rules),
        egress: None,
    };
    NetworkPolicy {
        metadata,
        spec: Some(spec),
    }
}

fn tcp_port(number: u16) -> NetworkPolicyPort {
    NetworkPolicyPort {
        port: Some(port_number(number)),
        protocol: Some("TCP".into()),
        end_port: None,
    }
}

/// The Pods with these labels in the policy's namespace.
fn pods_with(labels: StringMap) -> NetworkPolicyPeer {
    NetworkPolicyPeer {
        pod_selector: Some(label_selector(labels)),
        ..Default::default()
    }
}

fn pods_in_namespace(name: &str) -> NetworkPolicyPeer {
    let selector = label_selector(string_map([("kubernetes.io/metadata.name", name)]));
    NetworkPolicyPeer {
        namespace_selector: Some(selector),
        ..Default::default()
    }
}

/// Returns the sources that may reach the client port. `None` means no restriction.
fn allowed_clients(cluster: &Cluster<'_>) -> Option<Vec<NetworkPolicyPeer>> {
    let policy = &cluster.spec.network_policy;
    if policy.client_pod_labels.is_empty() && policy.client_namespaces.is_empty() {
        return None;
    }

    // The API server drops an empty `matchLabels`, which would look like drift.
    let clients = LabelSelector {
        match_labels: non_empty(&policy.client_pod_labels),
        match_expressions: None,
    };
    let clients_in = |namespace: NetworkPolicyPeer| NetworkPolicyPeer {
        pod_selector: Some(clients.clone()),
        ..namespace
    };
    let mut from = vec![
        clients_in(NetworkPolicyPeer::default()),
        // Backup Jobs and archivers.
        pods_with(string_map([(names::MANAGED_BY_LABEL, names::MANAGED_BY)])),
    ];
    from.extend(operator_pods(cluster));
    from.extend(
        policy
            .client_namespaces
            .iter()
            .map(|name| clients_in(pods_in_namespace(name))),
    );
    Some(from)
}

/// The operator's Pods. `None` if it runs outside Kubernetes.
fn operator_pods(cluster: &Cluster<'_>) -> Option<NetworkPolicyPeer> {
    let namespace = non_empty(&cluster.platform.operator_namespace)?;
    let operator = label_selector(string_map([(
        "app.kubernetes.io/name",
        "metastore-operator",
    )]));
    Some(NetworkPolicyPeer {
        pod_selector: Some(operator),
        ..pods_in_namespace(&namespace)
    })
}

/// Subject alternative names for the server certificate.
pub fn server_alt_names(cluster: &Cluster<'_>) -> Vec<String> {
    let mut alt_names = vec!["localhost".to_owned(), cluster.name.to_owned()];
    alt_names.extend(qualified_names(cluster, cluster.name));
    // A warm standby connects to the headless Service, which also lists members that are not ready.
    alt_names.extend(qualified_names(cluster, &names::peer_service(cluster.name)));
    alt_names.extend(peer_alt_names(cluster));
    alt_names.extend(cluster.spec.tls.client.alt_names().iter().cloned());
    alt_names
}

/// Subject alternative names for the peer certificate.
pub fn peer_alt_names(cluster: &Cluster<'_>) -> Vec<String> {
    qualified_names(cluster, &format!("*.{}", names::peer_service(cluster.name)))
}

fn qualified_names(cluster: &Cluster<'_>, name: &str) -> Vec<String> {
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

/// Builds the cert-manager Certificates, if the spec asks for them. Peer certificates always come
/// from the built-in CA, since an issuer could let other namespaces obtain a certificate for a
/// member's host name.
///
/// A Certificate has the name of the mounted Secret, but cert-manager writes to another one,
/// because a renewed certificate may be from a CA that nobody trusts yet.
fn certificates(cluster: &Cluster<'_>) -> Vec<Value> {
    let tls = &cluster.spec.tls;
    let Some(issuer) = tls
        .issuer
        .as_ref()
        .and_then(|issuer| issuer.cert_manager.as_ref())
    else {
        return Vec::new();
    };

    let secrets = cluster.tls_secrets();
    let certificate = |secret: &str, alt_names: Vec<String>, usages: &[&str]| {
        let is_address = |name: &String| name.parse::<IpAddr>().is_ok();
        let (ip_addresses, dns_names) = alt_names.into_iter().partition(is_address);
        let issued_secret = names::issued_secret(secret);
        let spec = CertificateSpec {
            // The JSON gateway and the web UI reject a client certificate with a common name.
            common_name: (secret != secrets.client).then_some(secret),
            usages,
            dns_names,
            ip_addresses,
            ..client_certificate(cluster, &issuer.issuer_ref, &issued_secret)
        };
        object(CERTIFICATE, cluster.metadata(secret), Some(spec))
    };

    let server_usages = ["digital signature", "server auth", "client auth"];
    vec![
        certificate(&secrets.server, server_alt_names(cluster), &server_usages),
        certificate(
            &secrets.client,
            // cert-manager requires some name.
            vec![format!("client.{}.{}", cluster.name, cluster.namespace)],
            CLIENT_USAGES,
        ),
    ]
}

const CLIENT_USAGES: &[&str] = &["digital signature", "client auth"];

/// The spec of a client Certificate without any name.
fn client_certificate<'a>(
    cluster: &Cluster<'_>,
    issuer_ref: &'a IssuerReference,
    secret_name: &'a str,
) -> CertificateSpec<'a> {
    let tls = &cluster.spec.tls;
    CertificateSpec {
        secret_name,
        common_name: None,
        subject: None,
        secret_template: None,
        duration: tls.duration.go_notation(),
        renew_before: accepted_renew_before(tls),
        private_key: PrivateKey {
            algorithm: "ECDSA",
            size: 256,
            rotation_policy: "Always",
        },
        usages: CLIENT_USAGES,
        issuer_ref,
        dns_names: Vec::new(),
        ip_addresses: Vec::new(),
    }
}

/// cert-manager requires a `renewBefore` of at least five minutes, and below `duration`. It
/// defaults to a third of `duration`.
fn accepted_renew_before(tls: &TlsSpec) -> Option<String> {
    let desired = tls.renew_before.parse();
    if desired < Some(Duration::from_mins(5)) {
        return Some("5m".to_owned());
    }
    (desired < tls.duration.parse()).then(|| tls.renew_before.go_notation())
}

/// Builds the cert-manager Certificate of a user, whose Secret has the name and labels of
/// `metadata`. If cert-manager is not the issuer, the returned object has no spec, and is only
/// useful for deleting the Certificate.
///
/// cert-manager does not reissue a certificate when its issuer's CA changes, but it does when the
/// subject changes. So the subject includes `ca_hash`, a hash of the CA that the cluster uses.
pub fn user_certificate(
    cluster: &Cluster<'_>,
    metadata: &ObjectMeta,
    user: &str,
    ca_hash: &str,
) -> Value {
    let secret = metadata.name.as_deref().unwrap_or_default();
    let issuer = cluster.spec.tls.issuer.as_ref();
    let issuer = issuer.and_then(|issuer| issuer.cert_manager.as_ref());
    let spec = issuer.map(|issuer| CertificateSpec {
        common_name: Some(user),
        subject: Some(Subject {
            organizational_units: [format!("ca-{ca_hash}")],
        }),
        secret_template: metadata
            .labels
            .clone()
            .map(|labels| SecretTemplate { labels }),
        ..client_certificate(cluster, &issuer.issuer_ref, secret)
    });
    object(CERTIFICATE, metadata.clone(), spec)
}
