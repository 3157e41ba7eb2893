//! Turns a stored object into a manifest, by removing what the cluster has added to it.

use serde_json::{Map, Value, json};

use crate::kubernetes::{
    CLAIMS, CRDS, NAMESPACES, NODES, Object, SERVICES, SNAPSHOT_CONTENTS, items,
};

/// Annotations that hold runtime state of the old object.
const RUNTIME_ANNOTATIONS: [&str; 15] = [
    "batch.kubernetes.io/job-tracking",
    "control-plane.alpha.kubernetes.io/leader",
    "deployment.kubernetes.io/desired-replicas",
    "deployment.kubernetes.io/max-replicas",
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "endpoints.kubernetes.io/last-change-trigger-time",
    "kubectl.kubernetes.io/last-applied-configuration",
    // With the UID of the old ServiceAccount, the token controller deletes the Secret.
    "kubernetes.io/service-account.uid",
    // A PVC that claims to be bound, while its PV names the old UID, becomes `Lost`.
    "pv.kubernetes.io/bind-completed",
    "pv.kubernetes.io/bound-by-controller",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/storage-resizer",
];
/// The labels that hold a Job's UID.
const JOB_UID_LABELS: [&str; 2] = ["controller-uid", "batch.kubernetes.io/controller-uid"];

/// Removes the runtime state from the fields of `object`. Returns a warning if applying the result
/// needs care.
pub fn clean(object: &Object, manifest: &mut Value) -> Option<&'static str> {
    remove(manifest, "", &["status"]);
    // Remove all owner references: if one is stale, the garbage collector deletes the object at
    // once.
    if let Some(metadata) = fields(manifest, "/metadata") {
        metadata
            .retain(|name, _| ["name", "namespace", "labels", "annotations"].contains(&&name[..]));
    }
    remove(manifest, "/metadata/annotations", &RUNTIME_ANNOTATIONS);
    if manifest["metadata"]["annotations"] == json!({}) {
        remove(manifest, "/metadata", &["annotations"]);
    }

    match object.name.resource {
        NAMESPACES => remove(manifest, "", &["spec"]),
        CRDS => {
            convert_crd(manifest);
            return Some(
                "kubectl rejects custom resources until their CRD exists, so apply the manifests twice",
            );
        }
        SERVICES => return clean_service(object, manifest),
        CLAIMS if object.is_ephemeral_claim() => {
            return Some(
                "was an ephemeral volume; once applied, it blocks a new Pod that has the old Pod's name",
            );
        }
        NODES => {
            let is_condition = |taint: &Value| {
                let key = taint["key"].as_str();
                key.is_some_and(|key| key.starts_with("node.kubernetes.io/"))
            };
            if let Some(taints) = list(manifest, "/spec/taints") {
                taints.retain(|taint| !is_condition(taint));
            }
        }
        SNAPSHOT_CONTENTS => {
            // Set the policy to `Retain`. With `Delete`, a reference to a VolumeSnapshot that no
            // longer exists would cause the snapshot to be deleted.
            remove(
                manifest,
                "/spec/volumeSnapshotRef",
                &["uid", "resourceVersion"],
            );
            fields(manifest, "/spec")?.insert("deletionPolicy".into(), json!("Retain"));
        }
        "clusterroles" if manifest["aggregationRule"].is_object() => {
            remove(manifest, "", &["rules"]);
        }
        "jobs" if manifest["spec"]["manualSelector"] != true => {
            remove(manifest, "/spec", &["selector"]);
            remove(manifest, "/metadata/labels", &JOB_UID_LABELS);
            remove(manifest, "/spec/template/metadata/labels", &JOB_UID_LABELS);
        }
        "pods" => {
            // The API server rejects these in a new Pod, or computes them again.
            let added = [
                "ephemeralContainers",
                "overhead",
                "preemptionPolicy",
                "priority",
            ];
            remove(manifest, "/spec", &added);
            if !was_requested(object, "/f:spec/f:nodeName") {
                remove(manifest, "/spec", &["nodeName"]);
            }
        }
        "secrets" if manifest["type"] == "kubernetes.io/service-account-token" => {
            remove(manifest, "/data", &["ca.crt", "namespace", "token"]);
            return Some("gets a new token");
        }
        "statefulsets" => {
            for template in list(manifest, "/spec/volumeClaimTemplates")? {
                remove(template, "", &["status"]);
            }
        }
        _ => {}
    }
    None
}

fn fields<'a>(value: &'a mut Value, pointer: &str) -> Option<&'a mut Map<String, Value>> {
    value.pointer_mut(pointer)?.as_object_mut()
}

fn list<'a>(value: &'a mut Value, pointer: &str) -> Option<&'a mut Vec<Value>> {
    value.pointer_mut(pointer)?.as_array_mut()
}

fn remove(value: &mut Value, pointer: &str, names: &[&str]) {
    if let Some(fields) = fields(value, pointer) {
        fields.retain(|name, _| !names.contains(&&name[..]));
    }
}

/// Whether a client has set a field. Fields that the cluster allocates have no manager.
fn was_requested(object: &Object, pointer: &str) -> bool {
    items(&object.json()["metadata"]["managedFields"])
        .any(|entry| entry["fieldsV1"].pointer(pointer).is_some())
}

/// Removes the addresses and ports that the cluster has allocated, since other Services may have
/// them now.
fn clean_service(object: &Object, manifest: &mut Value) -> Option<&'static str> {
    let keeps_address = manifest["spec"]["clusterIP"] == "None"
        || was_requested(object, "/f:spec/f:clusterIP")
        || was_requested(object, "/f:spec/f:clusterIPs");
    if !keeps_address {
        remove(manifest, "/spec", &["clusterIP", "clusterIPs"]);
    }
    if !was_requested(object, "/f:spec/f:healthCheckNodePort") {
        remove(manifest, "/spec", &["healthCheckNodePort"]);
    }

    let mut warning = None;
    for port in list(manifest, "/spec/ports")? {
        let key = format!(
            r#"k:{{"port":{},"protocol":{}}}"#,
            port["port"], port["protocol"]
        );
        let pointer = format!("/f:spec/f:ports/{key}/f:nodePort");
        if !port["nodePort"].is_null() && !was_requested(object, &pointer) {
            remove(port, "", &["nodePort"]);
            warning = Some(
                "gets new node ports if it is created again, and a new cluster IP unless the manifest specifies one",
            );
        }
    }
    warning
}

/// The API server stores CRDs as `v1beta1`, but accepts only `v1`.
fn convert_crd(manifest: &mut Value) -> Option<()> {
    if manifest["apiVersion"] != "apiextensions.k8s.io/v1beta1" {
        return None;
    }
    manifest["apiVersion"] = json!("apiextensions.k8s.io/v1");
    let spec = fields(manifest, "/spec")?;
    spec.remove("version");

    if let Some(Value::Object(conversion)) = spec.get_mut("conversion")
        && let Some(client) = conversion.remove("webhookClientConfig")
    {
        let versions = conversion.remove("conversionReviewVersions");
        let webhook = json!({"clientConfig": client, "conversionReviewVersions": versions});
        conversion.insert("webhook".into(), webhook);
    }

    // In `v1beta1`, the fields that all versions have in common are stored only once.
    let common = [
        ("schema", "validation"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ]
    .map(|(name, old_name)| (name, spec.remove(old_name)));

    for version in spec.get_mut("versions")?.as_array_mut()? {
        for (name, value) in &common {
            if let Some(value) = value {
                version
                    .as_object_mut()?
                    .insert((*name).into(), value.clone());
            }
        }

        for column in list(version, "/additionalPrinterColumns")
            .into_iter()
            .flatten()
        {
            let column = column.as_object_mut()?;
            if let Some(path) = column.remove("JSONPath") {
                column.insert("jsonPath".into(), path);
            }
        }
    }
    Some(())
}
