//! Reads the parts of Kubernetes objects that this program needs: keys, metadata, and three spec fields.

use bytes::Bytes;
use metastore_proto::encoded_field_bytes as field;
use prost::Message;
use serde::Deserialize;

use crate::text::{SECOND_MS, printable};

const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const CBOR: &[u8] = b"\xd9\xd9\xf7";

pub const NAMESPACES: &str = "namespaces";
pub const DEFINITIONS: &str = "apiextensions.k8s.io/customresourcedefinitions";

/// The key prefix of one control plane, with a trailing slash.
#[derive(Clone, Debug)]
pub struct Registry(pub String);

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name<'a> {
    /// As in the key: `secrets`, `services/specs`, or `example.com/parcels`.
    pub resource: &'a str,
    pub namespace: Option<&'a str>,
    pub name: &'a str,
}

impl Registry {
    pub fn new(prefix: &str) -> Self {
        Self(format!("{}/", prefix.trim_end_matches('/')))
    }

    pub fn key(&self, resource: &str, name: &str) -> Bytes {
        format!("{}{resource}/{name}", self.0).into()
    }

    /// Splits a key. `None`: it is not the key of an object.
    pub fn name<'a>(&self, key: &'a [u8]) -> Option<Name<'a>> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(&self.0)?;
        let (first, rest) = path.split_once('/')?;
        let rest = match first.contains('.') || first == "services" {
            true => rest.split_once('/')?.1,
            false => rest,
        };
        let resource = &path[..path.len() - rest.len() - 1];
        let (namespace, name) = rest.split_once('/').map_or((None, rest), |(a, b)| (Some(a), b));
        Some(Name { resource, namespace, name })
    }

    /// Reads an object. `None`: the key or the value is not that of an object.
    pub fn object<'a>(&self, key: &'a [u8], value: &'a [u8]) -> Option<Object<'a>> {
        let name = self.name(key)?;
        let mut object = Object { name, kind: String::new(), metadata: None, spec: &[], value };
        if let Some(envelope) = value.strip_prefix(PROTOBUF) {
            let message = field(envelope, 2)?;
            object.kind = printable(field(field(envelope, 1)?, 2)?);
            object.metadata = Some(Metadata::decode(field(message, 1)?).ok()?);
            object.spec = field(message, 2).unwrap_or_default();
        } else if value.starts_with(ENCRYPTED) || value.starts_with(CBOR) {
            object.kind = if name.plural() == "secrets" { "Secret" } else { name.plural() }.into();
        } else {
            let Custom { kind, metadata } = serde_json::from_slice(value).ok()?;
            (object.kind, object.metadata) = (printable(kind.as_bytes()), Some(metadata));
        }
        Some(object)
    }

    /// Whether this is an object that is marked for deletion.
    pub fn is_marked(&self, pair: &metastore_proto::KeyValue) -> bool {
        self.object(&pair.key, &pair.value).is_some_and(|object| object.marked_ms().is_some())
    }
}

impl<'a> Name<'a> {
    /// Returns the name of the resource in URLs and for kubectl.
    pub fn plural(&self) -> &'a str {
        match self.resource {
            "services/specs" => "services",
            "minions" => "nodes",
            "controllers" => "replicationcontrollers",
            "ingress" => "ingresses",
            resource => resource.rsplit('/').next().unwrap_or(resource),
        }
    }

    /// Returns the name of the CustomResourceDefinition. `None`: the resource is built in.
    pub fn definition(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/')?;
        let is_built_in = ["services", "apiextensions.k8s.io", "apiregistration.k8s.io"];
        (!is_built_in.contains(&group)).then(|| format!("{plural}.{group}"))
    }
}

/// A stored object.
#[derive(Debug)]
pub struct Object<'a> {
    pub name: Name<'a>,
    pub kind: String,
    /// `None`: the value is encrypted, or CBOR.
    pub metadata: Option<Metadata>,
    /// The encoded spec of a built-in kind.
    pub spec: &'a [u8],
    value: &'a [u8],
}

impl<'a> Object<'a> {
    /// Whether a word is the object's resource or kind.
    pub fn is_called(&self, word: &str) -> bool {
        word.eq_ignore_ascii_case(self.name.plural()) || word.eq_ignore_ascii_case(&self.kind)
    }

    pub fn uid(&self) -> Option<&str> {
        Some(&self.metadata.as_ref()?.uid)
    }

    pub fn owners(&self) -> &[Owner] {
        self.metadata.as_ref().map_or(&[], |metadata| &metadata.owner_references)
    }

    /// Returns the `deletionTimestamp`.
    pub fn marked_ms(&self) -> Option<i64> {
        Some(self.metadata.as_ref()?.deletion_timestamp?.milliseconds())
    }

    /// Returns the entries of `managedFields`.
    pub fn managers(&self) -> &[Manager] {
        self.metadata.as_ref().map_or(&[], |metadata| &metadata.managed_fields)
    }

    /// Returns the start of an encrypted value, which names its key: `k8s:enc:aescbc:v1:key1:`.
    pub fn encryption_key(&self) -> Option<&'a [u8]> {
        encryption_key(self.value)
    }

    /// Returns `volumeName` of a PersistentVolumeClaim.
    pub fn claimed_volume(&self) -> Option<&'a str> {
        let name =
            field(self.spec, 3).filter(|_| self.name.resource == "persistentvolumeclaims")?;
        std::str::from_utf8(name).ok().filter(|name| !name.is_empty())
    }

    /// Whether a PersistentVolume is deleted with its claim.
    pub fn is_reclaimed(&self) -> bool {
        field(self.spec, 5) == Some(b"Delete")
    }

    /// Whether a Service has a selector, so that a controller writes its Endpoints.
    pub fn has_selector(&self) -> bool {
        field(self.spec, 2).is_some()
    }
}

/// Returns the start of an encrypted value, up to the name of its key.
pub fn encryption_key(value: &[u8]) -> Option<&[u8]> {
    let mut colons = value.strip_prefix(ENCRYPTED)?.iter().enumerate().filter(|(_, c)| **c == b':');
    Some(&value[..=ENCRYPTED.len() + colons.nth(2)?.0])
}

/// A custom resource.
#[derive(Deserialize)]
struct Custom {
    kind: String,
    metadata: Metadata,
}

/// `ObjectMeta`.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, optional, tag = "9")]
    deletion_timestamp: Option<Time>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<Owner>,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<Manager>,
}

/// `OwnerReference`.
#[derive(Message, Deserialize)]
#[serde(default)]
pub struct Owner {
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, tag = "4")]
    pub uid: String,
}

/// `ManagedFieldsEntry`.
#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub struct Manager {
    #[prost(string, tag = "1")]
    pub manager: String,
    #[prost(message, optional, tag = "4")]
    pub time: Option<Time>,
}

/// `Time`: a message in protobuf, and a text in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message, Deserialize)]
#[serde(try_from = "String")]
pub struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

impl Time {
    pub fn milliseconds(self) -> i64 {
        self.seconds.saturating_mul(SECOND_MS)
    }
}

impl TryFrom<String> for Time {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self { seconds: text.parse::<jiff::Timestamp>()?.as_second() })
    }
}
