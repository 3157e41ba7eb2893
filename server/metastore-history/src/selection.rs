//! The keys that `undo` and `log` work on.

use std::collections::BTreeMap;

use anyhow::bail;
use bytes::Bytes;
use metastore_proto::KeyValue;
use metastore_revision_model::{KeyRange, prefix_end};

use crate::format::Event;
use crate::kubernetes::{DEFINITIONS, NAMESPACES, Registry};
use crate::text::printable;

/// The selected keys at one revision.
pub type State = BTreeMap<Bytes, KeyValue>;

/// Applies an event to a state.
pub fn apply(state: &mut State, event: &Event) {
    // A copy: a slice would keep the whole file in memory.
    let pair = detached(&event.pair);
    match event.is_deletion {
        true => state.remove(&pair.key),
        false => state.insert(pair.key.clone(), pair),
    };
}

/// Returns a pair that shares no memory with the buffer from which it was decoded.
pub fn detached(pair: &KeyValue) -> KeyValue {
    let (key, value) = (Bytes::copy_from_slice(&pair.key), Bytes::copy_from_slice(&pair.value));
    KeyValue { key, value, ..*pair }
}

/// A set of keys.
#[derive(Clone, Debug)]
pub struct Selection {
    /// As the user wrote it.
    pub argument: Vec<u8>,
    /// The same, for messages.
    pub text: String,
    pub registry: Registry,
    /// The key of the Namespace or of the CustomResourceDefinition.
    pub root: Option<Bytes>,
    /// The range that contains the selected keys other than the root.
    pub range: KeyRange,
    /// Selects only the objects of this namespace from the range.
    pub namespace: Option<String>,
}

/// Returns the range of all keys with a prefix.
pub fn prefixed(prefix: &[u8]) -> KeyRange {
    match prefix {
        b"" => KeyRange::all(),
        _ => KeyRange::new(Bytes::copy_from_slice(prefix), prefix_end(prefix)),
    }
}

impl Selection {
    pub fn parse(text: &[u8], registry: Registry) -> anyhow::Result<Self> {
        let shown = String::from_utf8_lossy(text);
        let named =
            shown.split_once('/').filter(|(_, name)| !name.is_empty() && !name.contains('/'));
        let (root, range, namespace) = if let Some(prefix) = text.strip_prefix(b"prefix=") {
            (None, prefixed(prefix), None)
        } else if let Some(key) = text.strip_prefix(b"key=").filter(|key| !key.is_empty()) {
            (None, KeyRange::single(Bytes::copy_from_slice(key)), None)
        } else if let Some(("namespace" | "namespaces" | "ns", name)) = named {
            let objects = prefixed(registry.0.as_bytes());
            (Some(registry.key(NAMESPACES, name)), objects, Some(name.to_owned()))
        } else if let Some(("crd", name)) = named
            && let Some((plural, group)) = name.split_once('.')
        {
            let objects = prefixed(&registry.key(&format!("{group}/{plural}"), ""));
            (Some(registry.key(DEFINITIONS, name)), objects, None)
        } else {
            bail!("{shown}: use namespace/NAME, crd/PLURAL.GROUP, key=KEY or prefix=PREFIX");
        };
        Ok(Self {
            argument: text.to_vec(),
            text: printable(text),
            registry,
            root,
            range,
            namespace,
        })
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        let is_in = |namespace: &str| {
            self.registry.name(key).is_some_and(|name| name.namespace == Some(namespace))
        };
        self.is_root(key) || self.range.contains(key) && self.namespace.as_deref().is_none_or(is_in)
    }

    pub fn is_root(&self, key: &[u8]) -> bool {
        self.root.as_deref() == Some(key)
    }

    /// Returns a range that has all selected keys, and may have others.
    pub fn bounds(&self) -> KeyRange {
        match self.root {
            Some(_) => prefixed(self.registry.0.as_bytes()),
            None => self.range.clone(),
        }
    }

    /// Returns the range in which a deletion of the selection begins.
    pub fn origin(&self) -> KeyRange {
        self.root.clone().map_or_else(|| self.range.clone(), KeyRange::single)
    }

    /// Whether an event deletes a key, or marks an object for deletion for the first time.
    pub fn begins_deletion(&self, event: &Event) -> bool {
        (event.is_deletion || self.registry.is_marked(&event.pair))
            && !event.previous.as_ref().is_some_and(|previous| self.registry.is_marked(previous))
    }
}
