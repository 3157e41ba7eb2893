//! Parts that the Pods of members and of Jobs share.

use std::collections::BTreeMap;

use metastore_operator_api::{BackupStore, JobPods, PullPolicy, RestoreSource, ScratchSpec};
use serde_json::{Value, json};

use crate::config_file::CLIENT_TLS_FOLDER;
use crate::context::{Cluster, Platform};

/// Where a volume for backups is mounted.
pub const BACKUP_VOLUME_FOLDER: &str = "/backups";

/// Where agents have room for a copy of the data.
pub(crate) const SCRATCH_FOLDER: &str = "/scratch";
/// Where the key of a store is mounted.
const BACKUP_KEY_FOLDER: &str = "/etc/metastore/backup-key";

/// User and group of every container: `nonroot` of distroless images.
const USER_ID: i64 = 65532;

/// When the kubelet pulls an image, in the words of Kubernetes.
pub(crate) fn pull_policy(policy: PullPolicy) -> &'static str {
    match policy {
        PullPolicy::IfNotPresent => "IfNotPresent",
        PullPolicy::Always => "Always",
        PullPolicy::Never => "Never",
    }
}

/// Security context of a Pod.
pub(crate) fn pod_security(platform: &Platform) -> Value {
    let mut context = json!({
        "runAsNonRoot": true,
        // Changing the owner of a million files at each start would take minutes.
        "fsGroupChangePolicy": "OnRootMismatch",
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    if !platform.assigns_user_ids {
        for field in ["runAsUser", "runAsGroup", "fsGroup"] {
            context[field] = json!(USER_ID);
        }
    }
    context
}

/// The volume `scratch`. It is made with its Pod and deleted with it.
fn scratch_volume(scratch: Option<&ScratchSpec>) -> Value {
    let Some(scratch) = scratch else {
        return json!({"name": "scratch", "emptyDir": {}});
    };
    let mut claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": scratch.size.0}},
    });
    if let Some(class) = &scratch.storage_class_name {
        claim["storageClassName"] = json!(class);
    }
    json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}})
}

/// The labels of the spec, and those by which the operator and its Services find Pods. The latter count.
pub(crate) fn labels(wanted: &BTreeMap<String, String>, own: &Value) -> Value {
    let mut labels = json!(wanted);
    for (label, value) in own.as_object().into_iter().flatten() {
        labels[label] = value.clone();
    }
    labels
}

/// Security context of a container.
pub(crate) fn container_security() -> Value {
    json!({
        "allowPrivilegeEscalation": false,
        "readOnlyRootFilesystem": true,
        "capabilities": {"drop": ["ALL"]},
    })
}

/// The access of a container with the operator's image to scratch space, a store and a cluster.
pub(crate) struct Access {
    /// Settings of the agent.
    pub(crate) settings: Value,
    /// Flags of `metastore-history`.
    pub(crate) history_flags: Vec<String>,
    pub(crate) variables: Vec<Value>,
    /// Secrets whose keys all become variables.
    pub(crate) environment: Vec<Value>,
    pub(crate) mounts: Vec<Value>,
    pub(crate) volumes: Vec<Value>,
}

impl Access {
    /// The access to scratch space, and to a store if there is one.
    pub(crate) fn new(pods: &JobPods, store: Option<&BackupStore>) -> Self {
        let mut access = Self {
            settings: json!({"scratchFolder": SCRATCH_FOLDER}),
            history_flags: Vec::new(),
            variables: Vec::new(),
            environment: Vec::new(),
            mounts: Vec::new(),
            volumes: Vec::new(),
        };
        if let Some(store) = store {
            access.add_store(store);
        }
        access.mounts.push(json!({"name": "scratch", "mountPath": SCRATCH_FOLDER}));
        access.volumes.push(scratch_volume(pods.scratch.as_ref()));
        access
    }

    /// The access to an artifact, or to a moment of a history.
    pub(crate) fn to_source(pods: &JobPods, source: &RestoreSource) -> Self {
        let mut access = Self::new(pods, Some(&source.store));
        access.settings["artifact"] = json!(source.title());
        if let Some(history) = &source.history {
            access.add_history("--from", &source.store, history);
            access.history_flags.extend(source.at.iter().map(|at| format!("--at={at}")));
        }
        access
    }

    fn add_store(&mut self, store: &BackupStore) {
        self.settings["store"] = json!(store);
        if let Some(pvc) = &store.pvc {
            self.mounts.push(json!({"name": "backups", "mountPath": BACKUP_VOLUME_FOLDER}));
            let claim = json!({"claimName": pvc.claim_name});
            self.volumes.push(json!({"name": "backups", "persistentVolumeClaim": claim}));
        }
        if let Some(key) = &store.encryption_key_ref {
            self.settings["keyFile"] = json!(format!("{BACKUP_KEY_FOLDER}/age.key"));
            self.mount_secret("backup-key", &key.name, BACKUP_KEY_FOLDER);
        }
        let credentials = store.credentials_secret();
        self.environment.extend(credentials.map(|name| json!({"secretRef": {"name": name}})));
    }

    /// Lets `flag` name the history of `<namespace>/<cluster>` in the store.
    pub(crate) fn add_history(&mut self, flag: &str, store: &BackupStore, history: &str) {
        let (root, prefix) = if let Some(s3) = &store.s3 {
            self.set("AWS_ENDPOINT", &s3.endpoint);
            self.set("AWS_REGION", &s3.region);
            (format!("s3://{}", s3.bucket), s3.prefix.as_str())
        } else if let Some(gcs) = &store.gcs {
            (format!("gs://{}", gcs.bucket), gcs.prefix.as_str())
        } else if let Some(azure) = &store.azure {
            self.set("AZURE_STORAGE_ACCOUNT_NAME", &azure.account);
            self.set("AZURE_STORAGE_ENDPOINT", &azure.endpoint);
            (format!("az://{}", azure.container), azure.prefix.as_str())
        } else {
            (BACKUP_VOLUME_FOLDER.to_owned(), store.pvc.as_ref().map_or("", |pvc| &pvc.prefix))
        };
        let parts = [root.as_str(), prefix.trim_matches('/'), history, "history"];
        let parts: Vec<_> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        self.history_flags.push(format!("{flag}={}", parts.join("/")));
        if store.encryption_key_ref.is_some() {
            self.history_flags.push(format!("--age-key-file={BACKUP_KEY_FOLDER}/age.key"));
        }
    }

    /// Lets the agent call the cluster at this URL, as the operator's user.
    pub(crate) fn add_cluster(&mut self, cluster: &Cluster<'_>, endpoint: &str) {
        self.settings["cluster"] = json!(cluster.name);
        self.settings["endpoint"] = json!(endpoint);
        if endpoint.starts_with("https:") {
            self.settings["tlsFolder"] = json!(CLIENT_TLS_FOLDER);
            self.mount_secret("client-tls", &cluster.tls_secrets().client, CLIENT_TLS_FOLDER);
        }
        if cluster.spec.auth.enabled {
            self.variables.push(cluster.operator_password_variable("METASTORE_OPERATOR_PASSWORD"));
        }
    }

    /// Sets a variable, unless the value is empty.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.variables.push(json!({"name": name, "value": value}));
        }
    }

    fn mount_secret(&mut self, name: &str, secret: &str, folder: &str) {
        self.mounts.push(json!({"name": name, "mountPath": folder, "readOnly": true}));
        let source = json!({"secretName": secret, "defaultMode": 0o440});
        self.volumes.push(json!({"name": name, "secret": source}));
    }

    /// Puts the settings of the agent before the other variables.
    pub(crate) fn add_settings_variable(&mut self) {
        if !self.history_flags.is_empty() {
            self.settings["historyFlags"] = json!(self.history_flags);
        }
        // Kubernetes would replace `$(NAME)` and `$$`, which a key may contain.
        let value = self.settings.to_string().replace('$', "\\u0024");
        self.variables.insert(0, json!({"name": "METASTORE_AGENT_SETTINGS", "value": value}));
    }

    /// Returns the template of a Pod with one container, which has this access. `container` has its name and its command.
    pub(crate) fn into_template(
        self,
        pods: &JobPods,
        platform: &Platform,
        own_labels: &Value,
        mut container: Value,
    ) -> Value {
        container["image"] = json!(platform.operator_image);
        container["imagePullPolicy"] = json!("IfNotPresent");
        container["env"] = json!(self.variables);
        container["envFrom"] = json!(self.environment);
        container["securityContext"] = container_security();
        container["volumeMounts"] = json!(self.mounts);
        if let Some(resources) = &pods.resources {
            container["resources"] = json!(resources);
        }
        let secrets = pods.pull_secrets.iter();
        let mut pod = json!({
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": pod_security(platform),
            "imagePullSecrets": secrets.map(|name| json!({"name": name})).collect::<Vec<_>>(),
            "containers": [container],
            "volumes": self.volumes,
        });
        if !pods.service_account_name.is_empty() {
            pod["serviceAccountName"] = json!(pods.service_account_name);
        }
        if !pods.node_selector.is_empty() {
            pod["nodeSelector"] = json!(pods.node_selector);
        }
        if !pods.tolerations.is_empty() {
            pod["tolerations"] = json!(pods.tolerations);
        }
        json!({
            "metadata": {"labels": labels(&pods.labels, own_labels), "annotations": pods.annotations},
            "spec": pod,
        })
    }
}
