//! Parts that the Pods of members and of Jobs share.

use std::collections::BTreeMap;

use metastore_operator_api::{BackupStore, PullPolicy, ScratchSpec};
use serde_json::{Value, json};

use crate::context::Platform;

/// Where a volume for backups is mounted.
pub const BACKUP_VOLUME_FOLDER: &str = "/backups";

/// Where agents have room for a copy of the data.
const SCRATCH_FOLDER: &str = "/scratch";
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

/// The mount of the volume `scratch`.
pub(crate) fn scratch_mount() -> Value {
    json!({"name": "scratch", "mountPath": SCRATCH_FOLDER})
}

/// The volume `scratch`. It is made with its Pod and deleted with it.
pub(crate) fn scratch_volume(scratch: Option<&ScratchSpec>) -> Value {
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

/// Settings of an agent for an artifact.
pub(crate) fn agent_settings(store: &BackupStore, artifact: &str) -> Value {
    let mut settings = json!({
        "store": store,
        "artifact": artifact,
        "scratchFolder": SCRATCH_FOLDER,
    });
    if store.encryption_key_ref.is_some() {
        settings["keyFile"] = json!(format!("{BACKUP_KEY_FOLDER}/age.key"));
    }
    settings
}

/// Mounts, volumes and sources of the environment that a store needs.
pub(crate) fn store_mounts(store: &BackupStore) -> (Vec<Value>, Vec<Value>, Vec<Value>) {
    let mut mounts = Vec::new();
    let mut volumes = Vec::new();
    if let Some(pvc) = &store.pvc {
        mounts.push(json!({"name": "backups", "mountPath": BACKUP_VOLUME_FOLDER}));
        volumes.push(
            json!({"name": "backups", "persistentVolumeClaim": {"claimName": pvc.claim_name}}),
        );
    }
    if let Some(key) = &store.encryption_key_ref {
        let mount = json!({"name": "backup-key", "mountPath": BACKUP_KEY_FOLDER, "readOnly": true});
        mounts.push(mount);
        volumes.push(
            json!({"name": "backup-key", "secret": {"secretName": key.name, "defaultMode": 0o440}}),
        );
    }
    let credentials = [
        store.s3.as_ref().and_then(|s3| s3.credentials_secret_ref.as_ref()),
        store.gcs.as_ref().and_then(|gcs| gcs.credentials_secret_ref.as_ref()),
        store.azure.as_ref().and_then(|azure| azure.credentials_secret_ref.as_ref()),
    ];
    let environment = credentials
        .into_iter()
        .flatten()
        .map(|reference| json!({"secretRef": {"name": reference.name}}))
        .collect();
    (mounts, volumes, environment)
}
