//! Pod settings shared by members and Jobs.

use k8s_openapi::api::core::v1::{
    Capabilities, Container, EnvFromSource, EnvVar, EphemeralVolumeSource,
    PersistentVolumeClaimTemplate, PodSecurityContext, PodSpec, PodTemplateSpec, SeccompProfile,
    SecretEnvSource, SecurityContext, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use metastore_operator_api::{BackupStore, JobPodSettings, PullPolicy, RestoreSource, ScratchSpec};
use serde_json::{Value, json};

use crate::config_file::CLIENT_TLS_DIR;
use crate::context::{Cluster, PlatformSettings};
use crate::parts::{
    StringMap, claim_spec, claim_volume, empty_dir_volume, env_var, mount, non_empty,
    read_only_mount, references, secret_volume, strings, to_json, volume,
};
use crate::proxy::proxy_variables;

/// Mount path of the backup volume.
pub const BACKUP_VOLUME_DIR: &str = "/backups";

/// Scratch space, for snapshots and test restores.
pub(crate) const SCRATCH_DIR: &str = "/scratch";
/// Mount path of the backup store's encryption key.
const BACKUP_KEY_DIR: &str = "/etc/metastore/backup-key";

/// Mount path of the private CA of the backup store's endpoint.
const BACKUP_CA_DIR: &str = "/etc/metastore/backup-ca";
/// User and group of every container: `nonroot` of distroless images.
const USER_ID: i64 = 65532;

pub(crate) fn pull_policy(policy: PullPolicy) -> &'static str {
    match policy {
        PullPolicy::IfNotPresent => "IfNotPresent",
        PullPolicy::Always => "Always",
        PullPolicy::Never => "Never",
    }
}

pub(crate) fn pod_security(platform: &PlatformSettings) -> PodSecurityContext {
    let user_id = (!platform.assigns_user_ids).then_some(USER_ID);
    PodSecurityContext {
        run_as_non_root: Some(true),
        run_as_user: user_id,
        run_as_group: user_id,
        fs_group: user_id,
        // A recursive chown of a million files would add minutes to every start.
        fs_group_change_policy: Some("OnRootMismatch".into()),
        seccomp_profile: Some(SeccompProfile {
            type_: "RuntimeDefault".into(),
            localhost_profile: None,
        }),
        ..Default::default()
    }
}

/// The `scratch` volume, which lives as long as its Pod.
fn scratch_volume(scratch: Option<&ScratchSpec>) -> Volume {
    let Some(scratch) = scratch else {
        return empty_dir_volume("scratch");
    };
    let spec = claim_spec(&scratch.size, scratch.storage_class_name.clone());
    let volume_claim_template = Some(PersistentVolumeClaimTemplate {
        metadata: None,
        spec,
    });
    Volume {
        ephemeral: Some(EphemeralVolumeSource {
            volume_claim_template,
        }),
        ..volume("scratch")
    }
}

/// Builds Pod metadata. The operator's `own_labels` override the spec's `labels`, because selectors
/// depend on them.
pub(crate) fn pod_metadata(
    labels: &StringMap,
    own_labels: StringMap,
    annotations: &StringMap,
) -> ObjectMeta {
    ObjectMeta {
        labels: Some(labels.clone().into_iter().chain(own_labels).collect()),
        annotations: Some(annotations.clone()),
        ..Default::default()
    }
}

pub(crate) fn container_security() -> SecurityContext {
    SecurityContext {
        allow_privilege_escalation: Some(false),
        read_only_root_filesystem: Some(true),
        capabilities: Some(Capabilities {
            drop: strings(["ALL"]),
            add: None,
        }),
        ..Default::default()
    }
}

/// The settings, variables and mounts that give a container access to scratch space, a backup store
/// and a cluster.
pub(crate) struct PodAccess {
    /// Settings of `metastore-operator agent`, the command that Jobs and restore containers run.
    pub(crate) settings: Value,
    /// Flags of `metastore-history`.
    pub(crate) history_flags: Vec<String>,
    pub(crate) env_vars: Vec<EnvVar>,
    /// Secrets whose keys all become environment variables.
    pub(crate) env_from: Vec<EnvFromSource>,
    pub(crate) mounts: Vec<VolumeMount>,
    pub(crate) volumes: Vec<Volume>,
}

impl PodAccess {
    /// Grants access to scratch space and, if given, a backup store.
    pub(crate) fn new(
        pod_settings: &JobPodSettings,
        platform: &PlatformSettings,
        store: Option<&BackupStore>,
    ) -> Self {
        let mut access = Self {
            settings: json!({"scratchDirectory": SCRATCH_DIR}),
            history_flags: Vec::new(),
            env_vars: Vec::new(),
            env_from: Vec::new(),
            mounts: Vec::new(),
            volumes: Vec::new(),
        };
        if let Some(store) = store {
            access.add_store(store);
            if store.pvc.is_none() {
                let proxy = proxy_variables(&platform.proxy_environment);
                access.env_vars.extend(proxy);
            }
        }
        access.mounts.push(mount("scratch", SCRATCH_DIR));
        access
            .volumes
            .push(scratch_volume(pod_settings.scratch.as_ref()));
        access
    }

    /// Grants access to a backup's snapshot file (the artifact), or to a point in time in a history
    /// archive.
    pub(crate) fn for_source(
        pod_settings: &JobPodSettings,
        platform: &PlatformSettings,
        source: &RestoreSource,
    ) -> Self {
        let mut access = Self::new(pod_settings, platform, Some(&source.store));
        access.settings["artifact"] = source.display_name().into();
        if let Some(history) = &source.history {
            access.settings["history"] = history.as_str().into();
            access.settings["at"] = to_json(&source.at);
            access.add_archives(source);
        }
        access
    }

    /// Lets the agent choose among the archives of a store.
    pub(crate) fn add_archives(&mut self, source: &RestoreSource) {
        self.settings["storeUrl"] = self.add_store_url(&source.store).into();
        if let Some(line) = &source.line {
            self.settings["line"] = line.as_str().into();
        }
    }

    fn add_store(&mut self, store: &BackupStore) {
        self.settings["store"] = to_json(store);
        if let Some(pvc) = &store.pvc {
            self.mounts.push(mount("backups", BACKUP_VOLUME_DIR));
            self.volumes
                .push(claim_volume("backups", pvc.claim_name.clone()));
        }
        if let Some(key) = &store.encryption_key_ref {
            self.settings["keyFile"] = format!("{BACKUP_KEY_DIR}/age.key").into();
            self.mount_secret("backup-key", &key.name, BACKUP_KEY_DIR);
        }
        if let Some(name) = store.ca_secret() {
            self.set_env("AWS_CA_BUNDLE", &format!("{BACKUP_CA_DIR}/ca.crt"));
            self.mount_secret("backup-ca", name, BACKUP_CA_DIR);
        }
        if let Some(name) = store.credentials_secret() {
            let secret_ref = Some(SecretEnvSource {
                name: name.to_owned(),
                optional: None,
            });
            self.env_from.push(EnvFromSource {
                secret_ref,
                ..Default::default()
            });
        }
    }

    /// Adds `<flag>=<archive location>` to the `metastore-history` flags. `namespaced_name` is
    /// `<namespace>/<cluster>`.
    pub(crate) fn add_history(&mut self, flag: &str, store: &BackupStore, namespaced_name: &str) {
        let url = self.add_store_url(store);
        self.history_flags
            .push(format!("{flag}={url}/{namespaced_name}/history"));
        // Every cluster with this name writes there.
        if flag == "--to" {
            self.history_flags.push("--shared".to_owned());
        }
        if store.encryption_key_ref.is_some() {
            self.history_flags
                .push(format!("--age-key-file={BACKUP_KEY_DIR}/age.key"));
        }
    }

    /// Sets the variables with which `metastore-history` reaches a store, and returns its root.
    fn add_store_url(&mut self, store: &BackupStore) -> String {
        let (root, prefix) = if let Some(s3) = &store.s3 {
            self.set_env("AWS_ENDPOINT", &s3.endpoint);
            self.set_env("AWS_REGION", &s3.region);
            (format!("s3://{}", s3.bucket), s3.prefix.as_str())
        } else if let Some(gcs) = &store.gcs {
            (format!("gs://{}", gcs.bucket), gcs.prefix.as_str())
        } else if let Some(azure) = &store.azure {
            self.set_env("AZURE_STORAGE_ACCOUNT_NAME", &azure.account);
            self.set_env("AZURE_STORAGE_ENDPOINT", &azure.endpoint);
            (format!("az://{}", azure.container), azure.prefix.as_str())
        } else {
            (
                BACKUP_VOLUME_DIR.to_owned(),
                store.pvc.as_ref().map_or("", |pvc| &pvc.prefix),
            )
        };

        match prefix.trim_matches('/') {
            "" => root,
            prefix => format!("{root}/{prefix}"),
        }
    }

    /// Lets the agent connect to the cluster at this URL as the operator's user.
    pub(crate) fn add_cluster(&mut self, cluster: &Cluster<'_>, endpoint: &str) {
        self.settings["cluster"] = cluster.name.into();
        self.settings["endpoint"] = endpoint.into();
        if endpoint.starts_with("https:") {
            self.settings["tlsDirectory"] = CLIENT_TLS_DIR.into();
            self.mount_secret("client-tls", &cluster.tls_secrets().client, CLIENT_TLS_DIR);
        }
        if cluster.spec.auth.is_enabled() {
            self.env_vars
                .push(cluster.operator_password_variable("METASTORE_OPERATOR_PASSWORD"));
        }
    }

    /// Sets an environment variable, unless the value is empty.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.env_vars.push(env_var(name, value));
        }
    }

    fn mount_secret(&mut self, name: &str, secret: &str, dir: &str) {
        self.mounts.push(read_only_mount(name, dir));
        self.volumes.push(secret_volume(name, secret, false));
    }

    /// Adds the agent's settings as the first environment variable.
    pub(crate) fn add_settings_variable(&mut self) {
        if !self.history_flags.is_empty() {
            self.settings["historyFlags"] = to_json(&self.history_flags);
        }
        // Kubernetes would expand `$(NAME)` and `$$`, which an etcd key in the undo flags may
        // contain.
        let value = self.settings.to_string().replace('$', "\\u0024");
        self.env_vars
            .insert(0, env_var("METASTORE_AGENT_SETTINGS", &value));
    }

    /// Builds a single-container Pod template with this access. `container` supplies the name and
    /// command, and `pod` the fields that differ between Jobs and Deployments.
    pub(crate) fn into_template(
        self,
        pod_settings: &JobPodSettings,
        platform: &PlatformSettings,
        own_labels: StringMap,
        container: Container,
        pod: PodSpec,
    ) -> PodTemplateSpec {
        let container = Container {
            image: Some(platform.operator_image.clone()),
            image_pull_policy: Some("IfNotPresent".into()),
            env: Some(self.env_vars),
            env_from: Some(self.env_from),
            security_context: Some(container_security()),
            volume_mounts: Some(self.mounts),
            resources: pod_settings.resources.clone(),
            ..container
        };

        // The operator's tolerations come first, because the first toleration that matches a taint
        // applies.
        let tolerations: Vec<_> = pod
            .tolerations
            .iter()
            .flatten()
            .chain(&pod_settings.tolerations)
            .cloned()
            .collect();
        let spec = PodSpec {
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            security_context: Some(pod_security(platform)),
            image_pull_secrets: Some(references(&pod_settings.pull_secrets)),
            containers: vec![container],
            volumes: Some(self.volumes),
            service_account_name: non_empty(&pod_settings.service_account_name),
            node_selector: non_empty(&pod_settings.node_selector),
            tolerations: non_empty(&tolerations),
            ..pod
        };

        let metadata = pod_metadata(&pod_settings.labels, own_labels, &pod_settings.annotations);
        PodTemplateSpec {
            metadata: Some(metadata),
            spec: Some(spec),
        }
    }
}
