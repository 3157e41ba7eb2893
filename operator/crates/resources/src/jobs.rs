//! Jobs that make, check and delete backups.

use metastore_operator_api::{BackupStore, JobPods, names};
use serde_json::{Value, json};

use crate::config_file::CLIENT_TLS_FOLDER;
use crate::context::{Cluster, Platform};
use crate::pod::{
    agent_settings, container_security, labels, pod_security, scratch_mount, scratch_volume,
    store_mounts,
};

/// A Job that takes longer is given up.
const JOB_DEADLINE_SECONDS: i64 = 6 * 3600;
/// A Job that fails is tried once more; a third failure shows no more than the second.
const JOB_RETRIES: i32 = 1;

/// A Job that has ended is removed after this time, and with it its scratch volume. Its output is noted by then. One that
/// has failed to delete an artifact is made anew.
const JOB_LIFETIME_SECONDS: i64 = 3600;

/// The owner of a Job: Kubernetes deletes the Job with it.
#[derive(Clone, Debug)]
pub struct JobOwner<'a> {
    /// `MetaStoreBackup` or `MetaStoreTask`.
    pub kind: &'static str,
    /// Its name.
    pub name: &'a str,
    /// Uid of its object.
    pub uid: &'a str,
    /// Its namespace.
    pub namespace: &'a str,
}

/// Settings that all Jobs need.
#[derive(Clone, Debug)]
pub struct JobMaker<'a> {
    /// The object that owns the Job.
    pub owner: JobOwner<'a>,
    /// Its Pods.
    pub pods: &'a JobPods,
    /// The store of the artifact.
    pub store: &'a BackupStore,
    /// Path of the artifact below the store's prefix.
    pub artifact: &'a str,
    /// Images and users.
    pub platform: &'a Platform,
}

impl JobMaker<'_> {
    /// The Job that makes a backup. It reads from `member`, a follower where there is one.
    pub fn backup(&self, name: &str, cluster: &Cluster<'_>, member: &str) -> Value {
        let mut job = self.build(name, "backup");
        let pod = &mut job["spec"]["template"]["spec"];
        let mut settings = agent_settings(self.store, self.artifact);
        settings["cluster"] = json!(cluster.name);
        settings["endpoint"] = json!(cluster.client_url(member));
        if cluster.spec.tls.client.mode.is_encrypted() {
            settings["tlsFolder"] = json!(CLIENT_TLS_FOLDER);
            let secret = cluster.tls_secrets().client;
            push(
                &mut pod["volumes"],
                json!({"name": "client-tls", "secret": {"secretName": secret, "defaultMode": 0o440}}),
            );
            push(
                &mut pod["containers"][0]["volumeMounts"],
                json!({"name": "client-tls", "mountPath": CLIENT_TLS_FOLDER, "readOnly": true}),
            );
        }
        let environment = &mut pod["containers"][0]["env"];
        environment[0] = settings_variable(&settings);
        if cluster.spec.auth.enabled {
            push(environment, cluster.operator_password_variable());
        }
        for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
            if let Some(labels) = job.pointer_mut(labels) {
                labels[names::CLUSTER_LABEL] = json!(cluster.name);
            }
        }
        job
    }

    /// The Job that restores a backup in scratch space and compares it with what the live data was.
    pub fn verify(&self, name: &str) -> Value {
        self.build(name, "verify")
    }

    /// The Job that deletes an artifact and its manifest.
    pub fn delete(&self, name: &str) -> Value {
        self.build(name, "delete")
    }

    fn build(&self, name: &str, purpose: &str) -> Value {
        let owner = &self.owner;
        let own_labels = json!({
            "app.kubernetes.io/name": "metastore",
            // These Pods are no members: Services and budgets must not select them.
            "app.kubernetes.io/component": "backup",
            "app.kubernetes.io/part-of": "metastore",
            (names::MANAGED_BY_LABEL): names::MANAGED_BY,
            (names::PURPOSE_LABEL): purpose,
        });
        let (mut mounts, mut volumes, environment) = store_mounts(self.store);
        mounts.push(scratch_mount());
        volumes.push(scratch_volume(self.pods.scratch.as_ref()));
        let secrets = self.pods.pull_secrets.iter();
        let mut container = json!({
            "name": names::AGENT_CONTAINER,
            "image": self.platform.operator_image,
            "imagePullPolicy": "IfNotPresent",
            "command": ["metastore-operator"],
            "args": ["agent", purpose],
            "env": [settings_variable(&agent_settings(self.store, self.artifact))],
            "envFrom": environment,
            "securityContext": container_security(),
            "volumeMounts": mounts,
            "terminationMessagePolicy": "File",
        });
        if let Some(resources) = &self.pods.resources {
            container["resources"] = json!(resources);
        }
        let mut pod = json!({
            "restartPolicy": "Never",
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": pod_security(self.platform),
            "imagePullSecrets": secrets.map(|name| json!({"name": name})).collect::<Vec<_>>(),
            "containers": [container],
            "volumes": volumes,
        });
        if !self.pods.service_account_name.is_empty() {
            pod["serviceAccountName"] = json!(self.pods.service_account_name);
        }
        if !self.pods.node_selector.is_empty() {
            pod["nodeSelector"] = json!(self.pods.node_selector);
        }
        if !self.pods.tolerations.is_empty() {
            pod["tolerations"] = json!(self.pods.tolerations);
        }
        let template = json!({
            "metadata": {
                "labels": labels(&self.pods.labels, &own_labels),
                "annotations": self.pods.annotations,
            },
            "spec": pod,
        });
        json!({
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {
                "name": name,
                "namespace": owner.namespace,
                "labels": own_labels,
                "ownerReferences": [{
                    "apiVersion": "metastore.io/v1alpha1",
                    "kind": owner.kind,
                    "name": owner.name,
                    "uid": owner.uid,
                    "controller": true,
                    "blockOwnerDeletion": true,
                }],
            },
            "spec": {
                "backoffLimit": JOB_RETRIES,
                "activeDeadlineSeconds": JOB_DEADLINE_SECONDS,
                "ttlSecondsAfterFinished": JOB_LIFETIME_SECONDS,
                "template": template,
            },
        })
    }
}

fn settings_variable(settings: &Value) -> Value {
    json!({"name": "METASTORE_AGENT_SETTINGS", "value": settings.to_string()})
}

fn push(list: &mut Value, item: Value) {
    if let Some(list) = list.as_array_mut() {
        list.push(item);
    }
}
