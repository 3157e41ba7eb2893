//! Constructors for the small Kubernetes types that many objects contain.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ContainerPort, EnvVar, HTTPGetAction, LocalObjectReference, PersistentVolumeClaimSpec,
    PersistentVolumeClaimVolumeSource, SecretVolumeSource, Volume, VolumeMount,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta, OwnerReference};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use metastore_operator_api::{GROUP, QuantityText, VERSION};
use serde::Serialize;
use serde_json::Value;

/// Labels or annotations.
pub type StringMap = BTreeMap<String, String>;

/// Builds labels or annotations from pairs.
pub fn string_map<const N: usize>(pairs: [(&str, &str); N]) -> StringMap {
    pairs
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Converts a typed object to JSON, so that objects of several kinds fit into one list. Keys are
/// sorted.
pub fn to_json(object: impl Serialize) -> Value {
    serde_json::to_value(object).expect("Kubernetes objects always serialize")
}

/// Sets an annotation.
pub fn annotate(metadata: &mut ObjectMeta, key: &str, value: &str) {
    metadata
        .annotations
        .get_or_insert_default()
        .insert(key.to_owned(), value.to_owned());
}

pub(crate) fn label(metadata: &mut ObjectMeta, key: &str, value: &str) {
    metadata
        .labels
        .get_or_insert_default()
        .insert(key.to_owned(), value.to_owned());
}

/// Adds the user's labels and annotations. The CRD rejects the keys that the operator depends on.
pub(crate) fn add_metadata(metadata: &mut ObjectMeta, labels: &StringMap, annotations: &StringMap) {
    labels
        .iter()
        .for_each(|(key, value)| label(metadata, key, value));
    annotations
        .iter()
        .for_each(|(key, value)| annotate(metadata, key, value));
}

pub(crate) fn strings<const N: usize>(items: [&str; N]) -> Option<Vec<String>> {
    Some(items.map(str::to_owned).into())
}

/// `None` for an empty value, so that the field is left out.
pub(crate) fn non_empty<T: Clone + Default + PartialEq>(value: &T) -> Option<T> {
    (*value != T::default()).then(|| value.clone())
}

pub(crate) fn label_selector(labels: StringMap) -> LabelSelector {
    LabelSelector {
        match_labels: Some(labels),
        match_expressions: None,
    }
}

/// The owner reference to one of our custom resources.
pub(crate) fn controller_reference(kind: &str, name: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: format!("{GROUP}/{VERSION}"),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    }
}

pub(crate) fn references(names: &[String]) -> Vec<LocalObjectReference> {
    names
        .iter()
        .map(|name| LocalObjectReference { name: name.clone() })
        .collect()
}

pub(crate) fn env_var(name: &str, value: &str) -> EnvVar {
    EnvVar {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        value_from: None,
    }
}

pub(crate) fn port_number(port: u16) -> IntOrString {
    IntOrString::Int(port.into())
}

pub(crate) fn container_port(name: &str, port: u16) -> ContainerPort {
    ContainerPort {
        name: Some(name.to_owned()),
        container_port: port.into(),
        protocol: Some("TCP".into()),
        ..Default::default()
    }
}

pub(crate) fn http_get(path: &str, port: u16) -> HTTPGetAction {
    HTTPGetAction {
        path: Some(path.to_owned()),
        port: port_number(port),
        ..Default::default()
    }
}

pub(crate) fn mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: path.to_owned(),
        ..Default::default()
    }
}

pub(crate) fn read_only_mount(name: &str, path: &str) -> VolumeMount {
    VolumeMount {
        read_only: Some(true),
        ..mount(name, path)
    }
}

/// Base value for struct update syntax. The caller sets the volume source.
pub(crate) fn volume(name: &str) -> Volume {
    Volume {
        name: name.to_owned(),
        ..Default::default()
    }
}

pub(crate) fn empty_dir_volume(name: &str) -> Volume {
    Volume {
        empty_dir: Some(Default::default()),
        ..volume(name)
    }
}

pub(crate) fn claim_volume(name: &str, claim_name: String) -> Volume {
    let source = PersistentVolumeClaimVolumeSource {
        claim_name,
        read_only: None,
    };
    Volume {
        persistent_volume_claim: Some(source),
        ..volume(name)
    }
}

pub(crate) fn secret_volume(name: &str, secret: &str, is_optional: bool) -> Volume {
    let source = SecretVolumeSource {
        secret_name: Some(secret.to_owned()),
        default_mode: Some(0o440),
        optional: is_optional.then_some(true),
        items: None,
    };
    Volume {
        secret: Some(source),
        ..volume(name)
    }
}

/// Builds a PVC's storage request.
pub fn storage_request(size: &QuantityText) -> VolumeResourceRequirements {
    let requests = BTreeMap::from([("storage".to_owned(), Quantity(size.0.clone()))]);
    VolumeResourceRequirements {
        requests: Some(requests),
        limits: None,
    }
}

pub(crate) fn claim_spec(size: &QuantityText, class: Option<String>) -> PersistentVolumeClaimSpec {
    PersistentVolumeClaimSpec {
        access_modes: strings(["ReadWriteOnce"]),
        resources: Some(storage_request(size)),
        storage_class_name: class,
        ..Default::default()
    }
}
