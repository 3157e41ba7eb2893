//! The inputs shared by all builders.

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ResourceRequirements, SecretKeySelector};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use metastore_operator_api::{
    BackupStore, ClusterSpec, JobPodSettings, TlsSecrets, names, quantity_units,
};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::parts::{StringMap, controller_reference, string_map};

/// Placeholder for the member's name in the output of [`member_template`](crate::member_template).
pub(crate) const MEMBER_PLACEHOLDER: &str = "<member>";

/// A cluster, together with the operator's settings.
#[derive(Clone, Debug)]
pub struct Cluster<'a> {
    /// Name of the `MetaStoreCluster`.
    pub name: &'a str,
    /// Namespace of the `MetaStoreCluster`.
    pub namespace: &'a str,
    /// UID of the `MetaStoreCluster`, for owner references.
    pub uid: &'a str,
    /// The spec of the cluster.
    pub spec: &'a ClusterSpec,
    /// Size of the smallest member volume. `None` if there are no volumes yet.
    pub smallest_volume_bytes: Option<u64>,
    /// The last known good [`member_template`](crate::member_template). If set, it overrides the
    /// spec (a rollback).
    pub good_template: Option<&'a str>,
    /// The backup store of `spec.history`. `None` without a history, or if the store does not
    /// exist.
    pub history_store: Option<&'a BackupStore>,
    /// Settings of the operator.
    pub platform: &'a PlatformSettings,
}

/// Settings of the operator: images, and properties of the Kubernetes cluster.
#[derive(Clone, Debug, Default)]
pub struct PlatformSettings {
    /// Repository of the server's image.
    pub server_repository: String,
    /// Server image tag for clusters that specify no version.
    pub server_version: String,
    /// The operator's own image, for Jobs and restores.
    pub operator_image: String,
    /// The operator's namespace. Empty if it runs outside Kubernetes.
    pub operator_namespace: String,
    /// Whether the platform assigns user IDs per namespace, as OpenShift does. If not, Pods get a
    /// fixed ID.
    pub assigns_user_ids: bool,
    /// Labels by which Prometheus selects PodMonitors.
    pub pod_monitor_labels: StringMap,
    /// The operator's `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, for the Pods that use a bucket.
    pub proxy_environment: StringMap,
}

/// Which optional APIs the Kubernetes cluster has.
#[derive(Clone, Copy, Debug, Default)]
pub struct Capabilities {
    /// `cert-manager.io/v1`.
    pub cert_manager: bool,
    /// `monitoring.coreos.com/v1`.
    pub prometheus: bool,
}

impl Cluster<'_> {
    /// The image of the server.
    pub fn server_image(&self) -> String {
        let image = &self.spec.image;
        let repository = match image.repository.as_str() {
            "" => &self.platform.server_repository,
            repository => repository,
        };
        if image.digest.is_empty() {
            format!("{repository}:{}", self.server_version())
        } else {
            format!("{repository}@{}", image.digest)
        }
    }

    /// The desired server version.
    pub fn server_version(&self) -> &str {
        self.spec
            .version
            .as_deref()
            .unwrap_or(&self.platform.server_version)
    }

    /// Host name of a member.
    pub fn host(&self, member: &str) -> String {
        names::member_host(member, self.name, self.namespace, &self.spec.cluster_domain)
    }

    /// The peer URL of a member.
    pub fn peer_url(&self, member: &str) -> String {
        let scheme = self.spec.tls.peer.mode.schemes()[0];
        format!("{scheme}://{}:{}", self.host(member), names::PEER_PORT)
    }

    /// The URL at which the operator's Jobs reach a member.
    pub fn client_url(&self, member: &str, uses_tls: bool) -> String {
        client_url(names::client_scheme(uses_tls), &self.host(member))
    }

    /// The in-cluster URL of the client Service.
    pub(crate) fn service_url(&self, uses_tls: bool) -> String {
        let scheme = names::client_scheme(uses_tls);
        client_url(scheme, &format!("{}.{}.svc", self.name, self.namespace))
    }

    /// The client URLs of a member, one for each scheme that it serves.
    pub fn client_urls(&self, member: &str) -> Vec<String> {
        let host = self.host(member);
        let schemes = self.spec.tls.client.mode().schemes().iter();
        schemes.map(|scheme| client_url(scheme, &host)).collect()
    }

    /// The storage quota: the value in the spec, or 20% of the smallest volume. During a write
    /// burst, disk usage can grow to five times the quota.
    ///
    /// This uses a volume's actual size, since its storage class may not allow expansion. With too
    /// high a quota, all members' disks would fill up at the same time, before the NOSPACE
    /// alarm is raised.
    pub fn quota_bytes(&self) -> u64 {
        let desired = self.spec.storage.size.units().unwrap_or(0);
        let volume = self.smallest_volume_bytes.unwrap_or(desired).min(desired);
        let quota = self.spec.config.quota.as_ref();
        let quota = quota.and_then(|quota| quota.units());
        quota.unwrap_or(volume / 5)
    }

    /// The server container's memory limit. The Pod overlay takes precedence over `pods.resources`.
    pub(crate) fn server_memory_limit(&self) -> Option<u64> {
        let from_overlay = || {
            let overlay = self.spec.pods.overlay.clone()?;
            let mut containers = overlay.spec?.containers.into_iter();
            memory_limit(
                &containers
                    .find(|container| container.name == names::SERVER_CONTAINER)?
                    .resources?,
            )
        };
        from_overlay().or_else(|| memory_limit(&self.spec.pods.resources))
    }

    /// Returns the `pod` or `config` part of `good_template`, if set, with this member's name
    /// filled in.
    pub(crate) fn good_template_part<T: DeserializeOwned>(
        &self,
        part: &str,
        member: &str,
    ) -> Option<T> {
        let template = self.good_template?.replace(MEMBER_PLACEHOLDER, member);
        let mut template: Value = serde_json::from_str(&template).ok()?;
        serde_json::from_value(template.get_mut(part)?.take()).ok()
    }

    /// Names of the TLS Secrets.
    pub fn tls_secrets(&self) -> TlsSecrets {
        self.spec.tls_secrets(self.name)
    }

    /// The service account of all Pods.
    pub fn service_account(&self) -> &str {
        match self.spec.pods.service_account.name.as_str() {
            "" => self.name,
            name => name,
        }
    }

    /// Settings for the Pods of backup Jobs.
    pub fn job_pod_settings(&self) -> JobPodSettings {
        JobPodSettings {
            service_account_name: self.service_account().to_owned(),
            ..self.spec.job_pod_settings()
        }
    }

    /// Name of the Secret with the password of `root`.
    pub fn root_secret(&self) -> String {
        match &self.spec.auth.root_secret_ref {
            Some(reference) => reference.name.clone(),
            None => names::root_secret(self.name),
        }
    }

    /// The environment variable with the root password to set when restoring a backup.
    pub(crate) fn root_password_variable(&self) -> EnvVar {
        password_variable("METASTORE_ROOT_PASSWORD", &self.root_secret())
    }

    /// The environment variable with the password of the operator's user.
    pub(crate) fn operator_password_variable(&self, name: &str) -> EnvVar {
        let secret = names::operator_secret(self.name);
        password_variable(name, &secret)
    }

    /// Labels for all of the cluster's objects.
    pub fn labels(&self) -> StringMap {
        let mut labels = self.selector();
        labels.extend(string_map([
            ("app.kubernetes.io/name", "metastore"),
            ("app.kubernetes.io/instance", self.name),
            ("app.kubernetes.io/part-of", "metastore"),
        ]));
        labels
    }

    /// Labels for one member's objects.
    pub fn member_labels(&self, member: &str) -> StringMap {
        let mut labels = self.labels();
        labels.insert(names::MEMBER_LABEL.to_owned(), member.to_owned());
        labels
    }

    /// Labels that select the Pods of all members.
    pub fn selector(&self) -> StringMap {
        string_map([
            (names::MANAGED_BY_LABEL, names::MANAGED_BY),
            (names::CLUSTER_LABEL, self.name),
            ("app.kubernetes.io/component", "server"),
        ])
    }

    /// Labels that select the Pods to which clients should connect.
    pub fn serving_selector(&self) -> StringMap {
        let mut labels = self.selector();
        labels.insert(names::SERVING_LABEL.to_owned(), "true".to_owned());
        labels
    }

    /// Labels that select the Pods of the archiver.
    pub(crate) fn archiver_selector(&self) -> StringMap {
        let mut labels = self.selector();
        labels.insert("app.kubernetes.io/component".into(), names::HISTORY.into());
        labels
    }

    /// The owner reference that makes Kubernetes garbage-collect a child with the cluster.
    pub fn owner(&self) -> OwnerReference {
        controller_reference("MetaStoreCluster", self.name, self.uid)
    }

    /// Metadata for an object that the cluster owns.
    pub fn metadata(&self, name: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.to_owned()),
            namespace: Some(self.namespace.to_owned()),
            labels: Some(self.labels()),
            owner_references: Some(vec![self.owner()]),
            ..Default::default()
        }
    }

    /// Metadata for objects that outlive the cluster object: PVCs, passwords, CAs and the identity
    /// ConfigMap.
    ///
    /// GitOps tools prune ownerless objects that carry the `app.kubernetes.io/instance` label, so
    /// this omits that label and also tells Argo CD not to prune.
    pub fn retained_metadata(&self, name: &str) -> ObjectMeta {
        let mut labels = self.labels();
        labels.remove("app.kubernetes.io/instance");
        ObjectMeta {
            labels: Some(labels),
            annotations: Some(string_map([(
                "argocd.argoproj.io/sync-options",
                "Prune=false",
            )])),
            owner_references: None,
            ..self.metadata(name)
        }
    }
}

/// The memory limit in bytes, if there is one.
pub(crate) fn memory_limit(resources: &ResourceRequirements) -> Option<u64> {
    quantity_units(&resources.limits.as_ref()?.get("memory")?.0)
}

fn password_variable(name: &str, secret: &str) -> EnvVar {
    let key = SecretKeySelector {
        name: secret.to_owned(),
        key: "password".into(),
        optional: None,
    };
    let source = EnvVarSource {
        secret_key_ref: Some(key),
        ..Default::default()
    };
    EnvVar {
        name: name.to_owned(),
        value: None,
        value_from: Some(source),
    }
}

fn client_url(scheme: &str, host: &str) -> String {
    format!("{scheme}://{host}:{}", names::CLIENT_PORT)
}
