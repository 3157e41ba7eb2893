//! The keys that a command works on.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::bail;
use bytes::Bytes;
use metastore_proto::KeyValue;
use metastore_revision_model::KeyRange;

use crate::format::Event;
use crate::kubernetes::{CRDS, NAMESPACES, Registry};
use crate::text::printable;

/// Keys at one revision.
pub type State = BTreeMap<Bytes, KeyValue>;

pub fn apply(state: &mut State, event: &Event) {
    // Copy the key-value pair, because a slice would keep the whole decoded archive file in memory.
    let pair = deep_copy(&event.pair);
    if event.is_deletion {
        state.remove(&pair.key)
    } else {
        state.insert(pair.key.clone(), pair)
    };
}

/// Returns a key-value pair that shares no memory with the buffer from which it was decoded.
pub fn deep_copy(pair: &KeyValue) -> KeyValue {
    let key = Bytes::copy_from_slice(&pair.key);
    let value = Bytes::copy_from_slice(&pair.value);
    KeyValue {
        key,
        value,
        ..*pair
    }
}

/// A command's *subject*: its parsed positional argument, which names the keys to work on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// `key=KEY` or `prefix=PREFIX`.
    Range(KeyRange),
    /// `namespace/NAME` or `crd/NAME`, with the key of that object.
    NamespaceOrCrd(Bytes),
    /// `deployment/front`, or `deployments`.
    Objects {
        resource: String,
        name: Option<String>,
    },
    /// `incident/ID`.
    Incident(i64),
    /// `revert=FILE` or `revert=REVISIONS`.
    Revert(String),
}

/// The keys that the positional argument and `--namespace` select.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The argument, for messages.
    pub text: String,
    pub registry: Registry,
    pub subject: Subject,
    /// The value of `--namespace`.
    pub namespace: Option<String>,
    /// Whether the keys that match `subject` are selected. If false, only `roots`, `keys` and
    /// `prefixes` select keys.
    pub includes_subject: bool,
    /// Namespaces and CRDs that are selected with all their objects.
    pub roots: BTreeSet<Bytes>,
    pub keys: BTreeSet<Bytes>,
    pub prefixes: Vec<Bytes>,
}

impl Selection {
    pub fn parse(
        text: &[u8],
        namespace: Option<String>,
        registry: Registry,
    ) -> anyhow::Result<Self> {
        let argument = String::from_utf8_lossy(text);
        let (resource, name) = argument
            .split_once('/')
            .map_or((&argument[..], None), |(a, b)| (a, Some(b)));
        let is_resource_syntax = resource.starts_with(|c: char| c.is_ascii_alphabetic())
            && resource
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || ".-".contains(c))
            && name.is_none_or(|name| !name.is_empty() && !name.contains('/'));

        let subject = if let Some(prefix) = text.strip_prefix(b"prefix=") {
            Subject::Range(KeyRange::prefix(prefix))
        } else if let Some(key) = text.strip_prefix(b"key=").filter(|key| !key.is_empty()) {
            Subject::Range(KeyRange::single(Bytes::copy_from_slice(key)))
        } else if let Some(writes) = argument.strip_prefix("revert=") {
            Subject::Revert(writes.to_owned())
        } else {
            match (resource.to_ascii_lowercase().as_str(), name) {
                ("incident", Some(id)) if id.parse::<i64>().is_ok_and(|id| id > 0) => {
                    Subject::Incident(id.parse()?)
                }
                ("namespace" | "namespaces" | "ns", Some(name)) if is_resource_syntax => {
                    Subject::NamespaceOrCrd(registry.key(NAMESPACES, name))
                }
                (
                    "crd" | "crds" | "customresourcedefinition" | "customresourcedefinitions",
                    Some(name),
                ) if is_resource_syntax => Subject::NamespaceOrCrd(registry.key(CRDS, name)),
                (resource, name) if is_resource_syntax && resource != "incident" => {
                    Subject::Objects {
                        resource: resource.to_owned(),
                        name: name.map(str::to_owned),
                    }
                }
                _ => bail!(
                    "{argument}: use incident/ID, namespace/NAME, crd/PLURAL.GROUP, RESOURCE/NAME, key=KEY or prefix=PREFIX"
                ),
            }
        };

        Ok(Self::new(subject, printable(text), namespace, registry))
    }

    pub fn new(
        subject: Subject,
        text: String,
        namespace: Option<String>,
        registry: Registry,
    ) -> Self {
        let roots = match &subject {
            Subject::NamespaceOrCrd(key) => BTreeSet::from([key.clone()]),
            _ => BTreeSet::new(),
        };
        Self {
            text,
            registry,
            subject,
            namespace,
            includes_subject: true,
            roots,
            keys: BTreeSet::new(),
            prefixes: Vec::new(),
        }
    }

    /// Returns a selection of only these keys.
    pub fn narrowed(&self, keys: BTreeSet<Bytes>) -> Self {
        Self {
            includes_subject: false,
            roots: BTreeSet::new(),
            keys,
            prefixes: Vec::new(),
            ..self.clone()
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains(key)
            || self.prefixes.iter().any(|prefix| key.starts_with(prefix))
            || self.roots.contains(key)
            || self.is_in_namespace(key)
                && (self.includes_subject && self.matches_subject(key)
                    || !self.roots.is_empty()
                        && self
                            .registry
                            .namespace_and_crd(key)
                            .any(|key| self.roots.contains(&key)))
    }

    fn matches_subject(&self, key: &[u8]) -> bool {
        match &self.subject {
            Subject::Range(range) => range.contains(key),
            Subject::Objects { resource, name } => {
                self.registry.parse_key(key).is_some_and(|parsed| {
                    name.as_ref().is_none_or(|name| name == parsed.name)
                        && parsed.matches_resource(resource)
                })
            }
            Subject::Incident(_) | Subject::Revert(_) => true,
            Subject::NamespaceOrCrd(_) => false,
        }
    }

    /// Whether a key passes `--namespace`. As in kubectl, objects are looked up in `default`,
    /// unless they are cluster-scoped.
    fn is_in_namespace(&self, key: &[u8]) -> bool {
        let requested = self.namespace.as_deref();
        let parse_key = || self.registry.parse_key(key);
        match self.subject {
            Subject::Objects { .. } => parse_key()
                .and_then(|parsed| parsed.namespace)
                .is_none_or(|namespace| namespace == requested.unwrap_or("default")),
            _ => requested.is_none_or(|requested| {
                parse_key().is_some_and(|parsed| {
                    parsed.namespace == Some(requested)
                        || (parsed.resource, parsed.name) == (NAMESPACES, requested)
                })
            }),
        }
    }

    /// Returns the key of the Namespace or the CRD that the user has named.
    pub fn root(&self) -> Option<&Bytes> {
        if let Subject::NamespaceOrCrd(key) = &self.subject {
            Some(key)
        } else {
            None
        }
    }

    pub fn is_single_key(&self) -> bool {
        matches!(&self.subject, Subject::Range(range) if range.is_single())
    }

    /// Whether the user has named one key or one object.
    pub fn is_single(&self) -> bool {
        self.is_single_key() || matches!(self.subject, Subject::Objects { name: Some(_), .. })
    }

    /// Whether the user has named this object or its resource.
    pub fn names(&self, key: &[u8]) -> bool {
        (self.is_single_key() || matches!(self.subject, Subject::Objects { .. }))
            && self.matches_subject(key)
    }

    /// Returns a range that includes all keys of the subject, and possibly others.
    pub fn bounds(&self) -> KeyRange {
        match &self.subject {
            Subject::Range(range) => range.clone(),
            Subject::NamespaceOrCrd(_) | Subject::Objects { .. } => {
                KeyRange::prefix(self.registry.0.as_bytes())
            }
            Subject::Incident(_) | Subject::Revert(_) => KeyRange::all(),
        }
    }

    /// Returns a key to read when only the response header is needed. The key is within the
    /// selection, so reading it needs no extra permission.
    pub fn probe_key(&self) -> KeyRange {
        KeyRange::single(
            self.keys
                .first()
                .cloned()
                .unwrap_or_else(|| self.bounds().start),
        )
    }

    /// Whether the subject may include Kubernetes objects.
    pub fn may_include_kubernetes_objects(&self) -> bool {
        self.bounds()
            .overlaps(&KeyRange::prefix(self.registry.0.as_bytes()))
    }

    /// Whether an event deletes a key, or marks an object for deletion for the first time.
    pub fn begins_deletion(&self, event: &Event) -> bool {
        (event.is_deletion || self.registry.is_terminating(&event.pair))
            && !event
                .previous
                .as_ref()
                .is_some_and(|previous| self.registry.is_terminating(previous))
    }
}
