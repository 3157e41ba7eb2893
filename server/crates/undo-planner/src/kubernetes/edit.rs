//! Edits single fields of a stored object. All other fields keep their bytes, even unknown ones.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::encoding::{int32, int64, string};
use serde_json::value::{RawValue, to_raw_value};

use super::{CRDS, NAMESPACES, Object, PROTOBUF, protobuf};

/// The finalizers that the API server adds when it marks an object for deletion.
const DELETION_FINALIZERS: [&str; 3] = [
    "foregroundDeletion",
    "orphan",
    "customresourcecleanup.apiextensions.k8s.io",
];

/// A field's new value.
pub(super) enum Scalar<'a> {
    Text(&'a str),
    Texts(&'a [String]),
    Number(i64),
    MicroTime(jiff::Timestamp),
}

/// An uncompressed value. Each method returns `None` if the value does not have the expected shape.
pub(super) enum Editor {
    Json(Box<RawValue>),
    Protobuf {
        message: &'static str,
        envelope: Vec<u8>,
    },
}

type JsonFields = BTreeMap<String, Box<RawValue>>;

impl Editor {
    pub fn new(object: &Object) -> Option<Self> {
        Some(match object.plain.strip_prefix(PROTOBUF) {
            Some(envelope) => Self::Protobuf {
                message: protobuf::message_name(&object.api_version, &object.kind)?,
                envelope: envelope.to_vec(),
            },
            None => Self::Json(serde_json::from_slice(&object.plain).ok()?),
        })
    }

    pub fn set(self, path: &[&str], value: Scalar) -> Option<Self> {
        match self {
            Self::Json(json) => {
                let value = match value {
                    Scalar::Text(text) => to_raw_value(text),
                    Scalar::Texts(texts) => to_raw_value(texts),
                    Scalar::Number(number) => to_raw_value(&number),
                    Scalar::MicroTime(time) => to_raw_value(&format!("{time:.6}")),
                };
                replace_json(&json, path, Some(value.ok()?)).map(Self::Json)
            }
            Self::Protobuf { message, envelope } => {
                let (path, mut field) = (protobuf::field_path(message, path)?, Vec::new());
                let number = *path.last()?;
                match value {
                    Scalar::Text(text) => string::encode(number, &text.to_owned(), &mut field),
                    Scalar::Texts(texts) => string::encode_repeated(number, texts, &mut field),
                    Scalar::Number(value) => int64::encode(number, &value, &mut field),
                    Scalar::MicroTime(time) => {
                        let mut inner = Vec::new();
                        int64::encode(1, &time.as_second(), &mut inner);
                        int32::encode(2, &(time.subsec_microsecond() * 1000), &mut inner);
                        prost::encoding::bytes::encode(number, &inner, &mut field);
                    }
                }
                let envelope = protobuf::replace_field(&envelope, &path, &field)?;
                Some(Self::Protobuf { message, envelope })
            }
        }
    }

    /// Makes a field equal to that of `source`, which must have the same type and format.
    pub fn copy(self, path: &[&str], source: &Self) -> Option<Self> {
        match (self, source) {
            (Self::Json(json), Self::Json(source)) => {
                let mut value = Some(source.clone());
                for name in path {
                    value = serde_json::from_str::<JsonFields>(value?.get())
                        .ok()?
                        .remove(*name);
                }
                replace_json(&json, path, value).map(Self::Json)
            }
            (
                Self::Protobuf {
                    message,
                    mut envelope,
                },
                Self::Protobuf {
                    envelope: source, ..
                },
            ) => {
                // Many kinds have no status.
                if let Some(path) = protobuf::field_path(message, path) {
                    let field = protobuf::raw_field(source, &path)?;
                    envelope = protobuf::replace_field(&envelope, &path, &field)?;
                }
                Some(Self::Protobuf { message, envelope })
            }
            _ => None,
        }
    }

    pub fn finish(self) -> Bytes {
        match self {
            Self::Json(json) => json.get().to_owned().into(),
            Self::Protobuf { envelope, .. } => [PROTOBUF, &envelope].concat().into(),
        }
    }
}

fn replace_json(
    object: &RawValue,
    path: &[&str],
    value: Option<Box<RawValue>>,
) -> Option<Box<RawValue>> {
    let mut fields: JsonFields = serde_json::from_str(object.get()).ok()?;
    let (name, rest) = path.split_first()?;
    let old = fields.remove(*name);
    let new = if rest.is_empty() {
        value
    } else {
        Some(replace_json(&old?, rest, value)?)
    };

    fields.extend(new.map(|new| ((*name).to_owned(), new)));
    to_raw_value(&fields).ok()
}

impl Object<'_> {
    /// Returns this old version as an edit of `live`: with the live status, finalizers and owners,
    /// the next generation, and no trace of a deletion. Unless it `reverts`, the edit keeps all
    /// other live fields, too.
    pub(crate) fn as_edit_of(&self, live: &Object, reverts: bool) -> Option<Bytes> {
        (self.api_version == live.api_version && self.kind == live.kind).then_some(())?;
        let source = Editor::new(live)?;
        let mut editor = Editor::new(if reverts { self } else { live })?
            .copy(&["status"], &source)?
            .copy(&["metadata", "finalizers"], &source)?
            .copy(&["metadata", "ownerReferences"], &source)?;

        if live.is_terminating() {
            let old = Editor::new(self)?;
            let mut finalizers = live.metadata.as_ref()?.finalizers.clone();
            finalizers.retain(|name| !DELETION_FINALIZERS.contains(&&name[..]));
            editor = editor
                .copy(&["metadata", "deletionTimestamp"], &old)?
                .copy(&["metadata", "deletionGracePeriodSeconds"], &old)?
                .set(&["metadata", "finalizers"], Scalar::Texts(&finalizers))?;

            // These also record their deletion outside the metadata.
            if self.name.resource == NAMESPACES {
                editor = editor.copy(&["spec"], &old)?.copy(&["status"], &old)?;
            } else if self.name.resource == CRDS && live.json()["status"].is_object() {
                editor = editor.copy(&["status", "conditions"], &old)?;
            }
        }

        if let Some(generation) = live.json()["metadata"]["generation"].as_i64() {
            let next = Scalar::Number(generation.checked_add(1)?);
            editor = editor.set(&["metadata", "generation"], next)?;
        }
        Some(editor.finish())
    }

    /// Returns a volume with the policy `Retain`.
    pub(crate) fn with_retain_policy(&self) -> Option<Bytes> {
        let path = ["spec", self.name.policy_field()?];
        Some(
            Editor::new(self)?
                .set(&path, Scalar::Text("Retain"))?
                .finish(),
        )
    }

    /// Returns a Lease as `holder` would renew it at `now`. An empty holder releases it.
    pub fn with_lease_holder(&self, holder: &str, now: jiff::Timestamp) -> Option<Bytes> {
        let editor = Editor::new(self)?
            .set(&["spec", "holderIdentity"], Scalar::Text(holder))?
            .set(&["spec", "renewTime"], Scalar::MicroTime(now))?;
        Some(editor.finish())
    }
}
