//! The format of the Secrets that hold certificates and CAs.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::ObjectMeta;
use metastore_operator_core::{CertificateAuthority, IssuerTrust};
use metastore_operator_resources::annotate;
use serde_json::Value;

use super::inspect::split_bundle;
use crate::kubernetes::{patch_with_deletions, secret_string};

/// Annotation on the CA Secret: the spec's `rotation` value when the CA was last created or
/// rotated.
const ROTATION_ANNOTATION: &str = "metastore.io/ca-rotation";
/// Annotation on the CA Secret, or on the copies of cert-manager's Secrets: when the pause after
/// the last rotation step started. Empty until it has.
const PAUSE_ANNOTATION: &str = "metastore.io/ca-rotation-step-at";
/// Annotations on the copies of cert-manager's Secrets: how many next CAs follow the current ones
/// in `ca.crt`, and how many previous CAs follow those.
const NEXT_CAS_ANNOTATION: &str = "metastore.io/next-cas";
const PREVIOUS_CAS_ANNOTATION: &str = "metastore.io/previous-cas";

/// Builds an opaque Secret from string values.
pub fn secret_object(metadata: ObjectMeta, entries: &[(&str, String)]) -> Secret {
    let data: BTreeMap<_, _> = entries
        .iter()
        .map(|(key, text)| ((*key).to_owned(), ByteString(text.as_bytes().to_vec())))
        .collect();
    Secret {
        metadata,
        type_: Some("Opaque".into()),
        data: Some(data),
        ..Default::default()
    }
}

/// Reads a CA from its Secret.
///
/// # Errors
/// Fails if `ca.crt` is missing, or if there is neither a `ca.key` nor a next CA. Restore or delete
/// the Secret.
pub fn read_ca(secret: &Secret) -> anyhow::Result<CertificateAuthority> {
    let text = |key: &str| secret_string(secret, key);
    let required =
        |key: &str| text(key).ok_or_else(|| anyhow::anyhow!("the CA Secret has no {key}"));
    let next = text("next.crt").zip(text("next.key"));
    let key = match next {
        Some(_) => text("ca.key").unwrap_or_default(),
        None => required("ca.key")?,
    };

    let annotation = |key: &str| secret.annotations().get(key);
    Ok(CertificateAuthority {
        current: (required("ca.crt")?, key),
        next,
        previous: text("previous.crt"),
        rotation: annotation(ROTATION_ANNOTATION)
            .and_then(|text| text.parse().ok())
            .unwrap_or(0),
        pause_started_at: annotation(PAUSE_ANNOTATION).and_then(|text| text.parse().ok()),
    })
}

/// Builds the Secret of a CA.
pub(super) fn ca_secret(mut metadata: ObjectMeta, ca: &CertificateAuthority) -> Secret {
    let paused_at = ca.pause_started_at.map(|time| time.to_string());
    annotate(&mut metadata, ROTATION_ANNOTATION, &ca.rotation.to_string());
    annotate(
        &mut metadata,
        PAUSE_ANNOTATION,
        &paused_at.unwrap_or_default(),
    );

    let (certificate, key) = ca.current.clone();
    let mut entries = vec![("ca.crt", certificate), ("ca.key", key)];
    if let Some((certificate, key)) = ca.next.clone() {
        entries.extend([("next.crt", certificate), ("next.key", key)]);
    }
    entries.extend(ca.previous.clone().map(|it| ("previous.crt", it)));
    secret_object(metadata, &entries)
}

/// Builds a patch conditional on `resource_version`, so that concurrent rotation steps cannot
/// overwrite a CA key.
pub fn ca_patch(ca: &CertificateAuthority, resource_version: Option<String>) -> Value {
    let metadata = ObjectMeta {
        resource_version,
        ..Default::default()
    };
    let optional = ["next.crt", "next.key", "previous.crt"].map(|key| (key, String::new()));

    // The type of a Secret is immutable, so the patch leaves it out.
    let without_type = |secret| Secret {
        type_: None,
        ..secret
    };
    patch_with_deletions(
        &without_type(ca_secret(metadata, ca)),
        &without_type(secret_object(ObjectMeta::default(), &optional)),
    )
}

/// Reads which CAs a mounted Secret trusts. Without annotations that fit, all of them are current.
/// Returns `None` if it has no CA.
pub(crate) fn read_trust(secret: &Secret) -> Option<IssuerTrust> {
    let mut current = split_bundle(&secret_string(secret, "ca.crt")?);
    let annotation = |key: &str| secret.annotations().get(key);
    let mut take_last = |key: &str| {
        let count = annotation(key).and_then(|text| text.parse().ok());
        let count = count.filter(|count: &usize| *count < current.len());
        current.split_off(current.len() - count.unwrap_or(0))
    };
    let previous = take_last(PREVIOUS_CAS_ANNOTATION);
    let next = take_last(NEXT_CAS_ANNOTATION);

    (!current.is_empty()).then(|| IssuerTrust {
        current,
        next,
        previous,
        pause_started_at: annotation(PAUSE_ANNOTATION).and_then(|text| text.parse().ok()),
    })
}

/// Adds what [`read_trust`] needs besides `ca.crt`.
pub(super) fn annotate_trust(metadata: &mut ObjectMeta, trust: &IssuerTrust) {
    let paused_at = trust.pause_started_at.map(|time| time.to_string());
    for (key, value) in [
        (NEXT_CAS_ANNOTATION, trust.next.len().to_string()),
        (PREVIOUS_CAS_ANNOTATION, trust.previous.len().to_string()),
        (PAUSE_ANNOTATION, paused_at.unwrap_or_default()),
    ] {
        annotate(metadata, key, &value);
    }
}
