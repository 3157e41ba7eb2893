//! Reads Kubernetes objects as the API server stores them.

mod protobuf;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;

use bytes::Bytes;
use metastore_proto::{KeyValue, encoded_field_bytes as field};
use prost::Message;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::text::printable;

const PROTOBUF: &[u8] = b"k8s\0";
const ENCRYPTED: &[u8] = b"k8s:enc:";
const COMPRESSED: &[u8] = b"\0k8s";
const CBOR: &[u8] = b"\xd9\xd9\xf7";
/// The API server's limit on the size of a decompressed value.
const INFLATED_BYTES_MAX: u64 = (1536 - 64) << 10;

/// The resource of Namespaces, as it appears in keys.
pub const NAMESPACES: &str = "namespaces";
/// The resource of CustomResourceDefinitions.
pub const CRDS: &str = "apiextensions.k8s.io/customresourcedefinitions";
/// The API server's allocation bitmaps.
pub const RANGE_ALLOCATIONS: &str = "ranges";
/// The resource of PVs.
pub const VOLUMES: &str = "persistentvolumes";
/// The resource of PVCs.
pub const CLAIMS: &str = "persistentvolumeclaims";
/// The resource of VolumeSnapshots.
pub const SNAPSHOTS: &str = "snapshot.storage.k8s.io/volumesnapshots";
/// The resource of VolumeSnapshotContents.
pub const SNAPSHOT_CONTENTS: &str = "snapshot.storage.k8s.io/volumesnapshotcontents";
/// The resource of Services.
pub const SERVICES: &str = "services/specs";
/// The resource of Endpoints.
pub const ENDPOINTS: &str = "services/endpoints";
/// The resource of Nodes.
pub const NODES: &str = "minions";

/// The field managers of Kubernetes itself.
const CONTROLLERS: [&str; 5] = [
    "kube-controller-manager",
    "clusterrole-aggregation-controller",
    "kube-scheduler",
    "kube-apiserver",
    "kubelet",
];
/// Annotations that controllers maintain.
const CONTROLLER_ANNOTATIONS: [&str; 5] = [
    "deployment.kubernetes.io/",
    "deprecated.daemonset.",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
];
/// kubectl's short names for resources.
const SHORT_NAMES: [(&str, &str); 19] = [
    ("cj", "cronjobs"),
    ("cm", "configmaps"),
    ("crd", "customresourcedefinitions"),
    ("crds", "customresourcedefinitions"),
    ("deploy", "deployments"),
    ("ds", "daemonsets"),
    ("hpa", "horizontalpodautoscalers"),
    ("ing", "ingresses"),
    ("netpol", "networkpolicies"),
    ("ns", NAMESPACES),
    ("pdb", "poddisruptionbudgets"),
    ("po", "pods"),
    ("pv", VOLUMES),
    ("pvc", CLAIMS),
    ("rs", "replicasets"),
    ("sa", "serviceaccounts"),
    ("sc", "storageclasses"),
    ("sts", "statefulsets"),
    ("svc", "services"),
];

/// The key prefix of one control plane, with a trailing slash.
#[derive(Clone, Debug)]
pub struct Registry(pub String);

impl Default for Registry {
    fn default() -> Self {
        Self::new("/registry")
    }
}

/// The parts of an object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObjectKey<'a> {
    /// As in the key: `secrets`, `services/specs`, or `example.com/parcels`.
    pub resource: &'a str,
    /// `None` if the object is cluster-scoped.
    pub namespace: Option<&'a str>,
    /// The object's name.
    pub name: &'a str,
}

impl Registry {
    /// Takes the `--etcd-prefix` of the API server.
    pub fn new(prefix: &str) -> Self {
        Self(format!("{}/", prefix.trim_end_matches('/')))
    }

    /// Returns an object's key. `name` includes the namespace.
    pub fn key(&self, resource: &str, name: &str) -> Bytes {
        format!("{}{resource}/{name}", self.0).into()
    }

    /// Parses a key. `None` if it is not the key of an object.
    pub fn parse_key<'a>(&self, key: &'a [u8]) -> Option<ObjectKey<'a>> {
        let path = std::str::from_utf8(key).ok()?.strip_prefix(&self.0)?;
        let (first, rest) = path.split_once('/')?;
        let rest = if first.contains('.') || first == "services" {
            rest.split_once('/')?.1
        } else {
            rest
        };
        let resource = &path[..path.len() - rest.len() - 1];
        let (namespace, name) = rest
            .split_once('/')
            .map_or((None, rest), |(a, b)| (Some(a), b));
        Some(ObjectKey {
            resource,
            namespace,
            name,
        })
    }

    /// Returns the keys of an object's Namespace and CRD, if it has them. Deleting either cascades
    /// to the object.
    pub fn namespace_and_crd(&self, key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let name = self.parse_key(key);
        let namespace = name.and_then(|name| Some(self.key(NAMESPACES, name.namespace?)));
        let crd = name.and_then(|name| Some(self.key(CRDS, &name.crd_name()?)));
        namespace.into_iter().chain(crd)
    }

    /// Decodes a Kubernetes object. `None` if the key-value pair is not one.
    pub fn object<'a>(&self, pair: &'a KeyValue) -> Option<Object<'a>> {
        let name = self.parse_key(&pair.key)?;
        let plain = inflate(&pair.value)?;

        let (api_version, kind, metadata) = if let Some(envelope) = plain.strip_prefix(PROTOBUF) {
            let type_meta = field(envelope, 1)?;
            let metadata = Metadata::decode(field(field(envelope, 2)?, 1)?).ok()?;
            (
                printable(field(type_meta, 1)?),
                printable(field(type_meta, 2)?),
                Some(metadata),
            )
        } else if plain.starts_with(ENCRYPTED) || plain.starts_with(CBOR) {
            (String::new(), name.kind(), None)
        } else {
            let CustomResource {
                api_version,
                kind,
                metadata,
            } = serde_json::from_slice(&plain).ok()?;
            (api_version, printable(kind.as_bytes()), Some(metadata))
        };

        Some(Object {
            pair,
            name,
            api_version,
            kind,
            metadata,
            plain,
            json: OnceCell::new(),
        })
    }

    /// Whether a value looks as if an API server wrote it, under this prefix or any other.
    pub fn is_kubernetes_value(&self, pair: &KeyValue) -> bool {
        has_magic(&pair.value) || self.object(pair).is_some() || is_custom_resource(&pair.value)
    }

    /// Returns the key of the PV that a PVC names. `None` for other objects.
    pub fn volume_key(&self, claim: &Object) -> Option<Bytes> {
        if claim.name.resource != CLAIMS {
            return None;
        }
        let name = claim.json()["spec"]["volumeName"].as_str()?;
        Some(self.key(VOLUMES, name))
    }

    /// Whether this is an object that is marked for deletion.
    pub fn is_terminating(&self, pair: &KeyValue) -> bool {
        self.object(pair)
            .is_some_and(|object| object.is_terminating())
    }

    /// Hashes a value, ignoring the fields that controllers update routinely. The hash is valid
    /// only in this process.
    pub fn fingerprint(&self, pair: &KeyValue) -> u64 {
        let mut hasher = DefaultHasher::new();
        match self.object(pair).filter(Object::is_decoded) {
            Some(object) => (object.uid(), object.user_fields()).hash(&mut hasher),
            None => pair.value.hash(&mut hasher),
        }
        hasher.finish()
    }

    /// Like [`Self::fingerprint`], but also hashes the lease. A client that writes the same value
    /// under another lease, as a leader election does, has made the key its own.
    pub fn fingerprint_with_lease(&self, pair: &KeyValue) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.fingerprint(pair), pair.lease).hash(&mut hasher);
        hasher.finish()
    }
}

impl<'a> ObjectKey<'a> {
    /// Returns the name of the resource in URLs and for kubectl.
    pub fn plural(&self) -> &'a str {
        match self.resource {
            SERVICES => "services",
            NODES => "nodes",
            "controllers" => "replicationcontrollers",
            "ingress" => "ingresses",
            resource => resource.rsplit('/').next().unwrap_or(resource),
        }
    }

    /// Returns a fallback kind, for objects that cannot be decoded.
    pub fn kind(&self) -> String {
        if self.resource == "secrets" {
            "Secret".into()
        } else {
            printable(self.plural().as_bytes())
        }
    }

    /// Whether kubectl accepts this word for the resource: `deployments`, `deployment`, `deploy` or
    /// `deployments.apps`.
    pub fn matches_resource(&self, word: &str) -> bool {
        let word = word.to_ascii_lowercase();
        let (word, group) = word
            .split_once('.')
            .map_or((&word[..], None), |(a, b)| (a, Some(b)));
        let resource_group = if self.crd_name().is_some() {
            self.resource.split_once('/')
        } else {
            None
        };
        let plural = self.plural();
        let is_full_name = plural
            .strip_prefix(word)
            .is_some_and(|suffix| ["", "s", "es"].contains(&suffix))
            || word
                .strip_suffix('y')
                .is_some_and(|stem| plural.strip_prefix(stem) == Some("ies"));
        // The key of a built-in resource does not contain its API group.
        let is_in_group = |group: &str| match resource_group {
            Some((actual, _)) => actual == group,
            None => !group.contains('.') || group.ends_with(".k8s.io"),
        };
        (is_full_name || SHORT_NAMES.contains(&(word, plural))) && group.is_none_or(is_in_group)
    }

    /// Returns the name of the CustomResourceDefinition. `None` if the resource is built in.
    pub fn crd_name(&self) -> Option<String> {
        let (group, plural) = self.resource.split_once('/')?;
        let built_in_groups = ["services", "apiextensions.k8s.io", "apiregistration.k8s.io"];
        (!built_in_groups.contains(&group)).then(|| format!("{plural}.{group}"))
    }

    /// Whether the resource holds runtime state, which would be stale if restored.
    pub fn is_transient(&self) -> bool {
        let runtime_state = [
            "pods",
            "events",
            "leases",
            "endpointslices",
            ENDPOINTS,
            "masterleases",
            "peerserverleases",
            "ipaddresses",
        ];
        runtime_state.contains(&self.resource)
    }

    /// Whether workload controllers create and delete objects of this resource in their normal
    /// work.
    pub fn is_controller_managed(&self) -> bool {
        self.is_transient()
            || ["replicasets", "controllerrevisions", "jobs"].contains(&self.resource)
    }

    /// Whether deleting this object deletes the objects in it.
    pub fn is_namespace_or_crd(&self) -> bool {
        [NAMESPACES, CRDS].contains(&self.resource)
    }

    /// Whether this is a PVC or a VolumeSnapshot.
    pub fn is_claim(&self) -> bool {
        [CLAIMS, SNAPSHOTS].contains(&self.resource)
    }
}

/// A stored object.
#[derive(Debug)]
pub struct Object<'a> {
    /// The key and the value.
    pub pair: &'a KeyValue,
    /// The parsed key.
    pub name: ObjectKey<'a>,
    /// The version in which the object is stored; empty if it is unreadable.
    pub api_version: String,
    /// The kind or, if the object is unreadable, the resource.
    pub kind: String,
    /// `None` if the value is encrypted, or CBOR.
    metadata: Option<Metadata>,
    /// The decompressed value.
    plain: Cow<'a, [u8]>,
    json: OnceCell<Value>,
}

impl Object<'_> {
    /// Whether the metadata is known.
    pub fn is_readable(&self) -> bool {
        self.metadata.is_some()
    }

    /// Whether [`Self::json`] has the object's fields.
    pub fn is_decoded(&self) -> bool {
        self.is_readable() && !self.json().is_null()
    }

    /// Whether the API server has encrypted the value.
    pub fn is_encrypted(&self) -> bool {
        self.plain.starts_with(ENCRYPTED)
    }

    /// Whether the object is known to be marked for deletion.
    pub fn is_terminating(&self) -> bool {
        self.deletion_ms().is_some()
    }

    /// Returns the UID, if the object is readable.
    pub fn uid(&self) -> Option<&str> {
        Some(&self.metadata.as_ref()?.uid)
    }

    /// Returns the known owners.
    pub fn owners(&self) -> &[OwnerReference] {
        self.metadata
            .as_ref()
            .map_or(&[], |metadata| &metadata.owner_references)
    }

    /// Returns the UID of the claim that a PV or a VolumeSnapshotContent is bound to.
    pub fn claim_uid(&self) -> Option<&str> {
        let reference = match self.name.resource {
            VOLUMES => "claimRef",
            SNAPSHOT_CONTENTS => "volumeSnapshotRef",
            _ => return None,
        };
        self.json()["spec"][reference]["uid"].as_str()
    }

    /// Whether this is the PVC of a generic ephemeral volume, which lives only as long as its Pod.
    /// Its name begins with the Pod's, whereas that of a StatefulSet's PVC ends with it.
    pub fn is_ephemeral_claim(&self) -> bool {
        let name = self.name.name;
        let is_its_pod = |owner: &OwnerReference| {
            owner.kind == "Pod"
                && name.starts_with(&format!("{}-", owner.name))
                && !name.ends_with(&format!("-{}", owner.name))
        };
        self.name.resource == CLAIMS && self.owners().iter().any(is_its_pod)
    }

    /// Whether this is an APIService that the API server creates and deletes automatically for an
    /// API group it serves.
    pub fn is_automanaged(&self) -> bool {
        self.name.resource == "apiregistration.k8s.io/apiservices"
            && self.json()["metadata"]["labels"]["kube-aggregator.kubernetes.io/automanaged"]
                == "true"
    }

    /// Whether the object has finalizers, or is unreadable.
    pub fn may_have_finalizers(&self) -> bool {
        self.metadata
            .as_ref()
            .is_none_or(|metadata| !metadata.finalizers.is_empty())
    }

    /// Returns the `creationTimestamp`.
    pub fn created_ms(&self) -> Option<i64> {
        Some(self.metadata.as_ref()?.creation_timestamp?.milliseconds())
    }

    /// Returns the `deletionTimestamp`.
    pub fn deletion_ms(&self) -> Option<i64> {
        Some(self.metadata.as_ref()?.deletion_timestamp?.milliseconds())
    }

    /// Returns the `managedFields`.
    pub fn managers(&self) -> &[FieldManager] {
        self.metadata
            .as_ref()
            .map_or(&[], |metadata| &metadata.managed_fields)
    }

    /// Returns the field manager that wrote this version: the latest `managedFields` entry that
    /// `before` does not have.
    pub fn writer(&self, before: Option<&Object>) -> Option<&FieldManager> {
        let is_new = |manager: &&FieldManager| {
            before.is_none_or(|before| !before.managers().contains(manager))
        };
        self.managers()
            .iter()
            .filter(is_new)
            .max_by_key(|manager| manager.time)
    }

    /// Returns the object as the API server would show it, or `Null` if it is unreadable.
    pub fn json(&self) -> &Value {
        self.json.get_or_init(|| {
            let json = match self.plain.strip_prefix(PROTOBUF) {
                Some(envelope) => field(envelope, 2)
                    .and_then(|message| protobuf::to_json(&self.api_version, &self.kind, message)),
                None => serde_json::from_slice(&self.plain).ok(),
            };
            json.filter(Value::is_object).unwrap_or_default()
        })
    }

    /// Returns the fields whose names are known, and whether others had a value. `None` if the
    /// object cannot be decoded exactly.
    pub fn known_fields(&self) -> Option<(Value, bool)> {
        let mut json = self.is_decoded().then(|| self.json().clone())?;
        if !self.plain.starts_with(PROTOBUF) {
            return Some((json, false));
        }

        protobuf::exact_message_name(&self.api_version, &self.kind)?;
        let has_others = protobuf::remove_unknown_fields(&mut json);
        Some((json, has_others))
    }

    /// Returns the fields that users set: labels, annotations, and everything outside `metadata`
    /// and `status`.
    fn user_fields(&self) -> Value {
        let Value::Object(mut fields) = self.json().clone() else {
            return Value::Null;
        };
        fields.remove("status");
        let metadata = fields.remove("metadata").unwrap_or_default();
        let mut annotations = metadata["annotations"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        annotations.retain(|name, _| {
            !CONTROLLER_ANNOTATIONS
                .iter()
                .any(|prefix| name.starts_with(prefix))
        });
        json!([fields, metadata["labels"], annotations])
    }
}

/// Formats the kind and the name: `Secret shop/password`.
impl std::fmt::Display for Object<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = match self.name.namespace {
            Some(namespace) => format!("{namespace}/{}", self.name.name),
            None => self.name.name.to_owned(),
        };
        write!(formatter, "{} {}", self.kind, printable(name.as_bytes()))
    }
}

/// Iterates over a JSON list, which may be missing.
pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether a value starts with one of the API server's magic prefixes.
fn has_magic(value: &[u8]) -> bool {
    [PROTOBUF, ENCRYPTED, COMPRESSED]
        .iter()
        .any(|magic| value.starts_with(magic))
}

/// Whether a value is a stored object in JSON or CBOR. Other programs use these formats too, even
/// for manifests, but only a stored object has a UID.
fn is_custom_resource(value: &[u8]) -> bool {
    if value.starts_with(CBOR) {
        // Each name follows the byte that encodes its length.
        let has_field = |name: &&str| {
            value.windows(name.len() + 1).any(|bytes| {
                usize::from(bytes[0] & 0x1f) == name.len() && &bytes[1..] == name.as_bytes()
            })
        };
        return ["apiVersion", "kind", "metadata", "uid"]
            .iter()
            .all(has_field);
    }

    serde_json::from_slice::<CustomResource>(value)
        .is_ok_and(|object| !object.api_version.is_empty() && !object.metadata.uid.is_empty())
}

/// Decompresses a value if it is compressed (KEP-6264, Kubernetes 1.38). `None` for a corrupt frame
/// or an unknown algorithm.
fn inflate(value: &[u8]) -> Option<Cow<'_, [u8]>> {
    if !value.starts_with(COMPRESSED) {
        return Some(value.into());
    }
    let (header, mut body) = value.split_at_checked(9)?;
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header[..5]), body);
    match header[4] {
        _ if header[5..] != checksum.to_le_bytes() => None,
        0 => Some(body.into()),
        1 => {
            let length = prost::encoding::decode_varint(&mut body).ok()?;
            let mut plain = Vec::new();
            let mut decoder = flate2::read::DeflateDecoder::new(body).take(INFLATED_BYTES_MAX + 1);
            decoder.read_to_end(&mut plain).ok()?;
            (plain.len() as u64 == length && length <= INFLATED_BYTES_MAX).then(|| plain.into())
        }
        _ => None,
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CustomResource {
    #[serde(default)]
    api_version: String,
    kind: String,
    metadata: Metadata,
}

/// `ObjectMeta`.
#[derive(Message, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    #[prost(string, tag = "5")]
    uid: String,
    #[prost(message, optional, tag = "8")]
    creation_timestamp: Option<Time>,
    #[prost(message, optional, tag = "9")]
    deletion_timestamp: Option<Time>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<OwnerReference>,
    #[prost(string, repeated, tag = "14")]
    finalizers: Vec<String>,
    #[prost(message, repeated, tag = "17")]
    managed_fields: Vec<FieldManager>,
}

/// `OwnerReference`.
#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub struct OwnerReference {
    /// The owner's kind.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The owner's name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The owner's UID.
    #[prost(string, tag = "4")]
    pub uid: String,
    /// Whether the owner manages the object.
    #[prost(bool, optional, tag = "6")]
    pub controller: Option<bool>,
}

/// `ManagedFieldsEntry`.
#[derive(PartialEq, Message, Deserialize)]
#[serde(default)]
pub struct FieldManager {
    /// The client's name.
    #[prost(string, tag = "1")]
    pub manager: String,
    /// When it last changed a field.
    #[prost(message, optional, tag = "4")]
    pub time: Option<Time>,
    /// Such as `status`; empty for the object itself.
    #[prost(string, tag = "8")]
    pub subresource: String,
}

impl FieldManager {
    /// Whether the client is part of Kubernetes.
    pub fn is_controller(&self) -> bool {
        CONTROLLERS.contains(&&self.manager[..])
    }
}

/// `Time`: a message in protobuf, and a string in JSON.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message, Deserialize)]
#[serde(try_from = "String")]
pub struct Time {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

impl Time {
    /// Returns the Unix time in milliseconds.
    pub fn milliseconds(self) -> i64 {
        self.seconds.saturating_mul(1000)
    }
}

impl TryFrom<String> for Time {
    type Error = jiff::Error;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        Ok(Self {
            seconds: text.parse::<jiff::Timestamp>()?.as_second(),
        })
    }
}
