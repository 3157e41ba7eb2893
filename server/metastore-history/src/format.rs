//! The format of a change file, which holds consecutive revisions in an archive. `history.proto`
//! documents the fields.

mod packed;

use metastore_proto::KeyValue;
use prost::Message;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

pub use self::packed::{Packer, encoded_block, unpack};

/// The previous values of one revision are kept up to this size.
const PREVIOUS_BYTES_MAX: usize = 8 << 20;

/// One change file.
#[derive(Clone, PartialEq, Message)]
pub struct History {
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<Changes>,
    #[prost(message, repeated, tag = "2")]
    pub leases: Vec<Lease>,
    #[prost(message, required, tag = "3")]
    pub base: Position,
    /// The archive is complete up to this time.
    #[prost(int64, tag = "4")]
    pub complete_ms: i64,
    #[prost(bool, tag = "5")]
    pub is_fresh_start: bool,
}

/// Revisions that were committed after `after_ms`, and that the archiver received together at
/// `until_ms`.
#[derive(Clone, PartialEq, Message)]
pub struct Changes {
    #[prost(int64, tag = "1")]
    pub after_ms: i64,
    #[prost(int64, tag = "2")]
    pub until_ms: i64,
    /// In memory, these are [entries](packed): call [`unpack`] before looking at keys or values.
    #[prost(message, repeated, tag = "3")]
    pub events: Vec<Event>,
}

/// An `mvccpb.Event` whose pairs are decoded.
#[derive(Clone, PartialEq, Message)]
pub struct Event {
    #[prost(bool, tag = "1")]
    pub is_deletion: bool,
    #[prost(message, required, tag = "2")]
    pub pair: KeyValue,
    #[prost(message, optional, tag = "3")]
    pub previous: Option<KeyValue>,
}

/// A lease with its granted TTL.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// A revision with a digest of its events, which distinguishes histories that have diverged.
#[derive(Clone, Copy, PartialEq, Message, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Position {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(uint64, tag = "3")]
    pub digest: u64,
}

impl Position {
    /// Returns the position of a revision. `entries` must include all of that revision.
    pub fn from_events<'a>(
        cluster_id: u64,
        revision: i64,
        entries: impl Iterator<Item = &'a Event>,
    ) -> Self {
        let mut hash = Sha256::new();
        for event in unpack(entries.filter(|it| it.revision() == revision).cloned()) {
            hash.update(event.pair.encode_length_delimited_to_vec());
        }
        let digest = hash.finalize()[..8]
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        Self {
            cluster_id,
            revision,
            digest,
        }
    }
}

impl Event {
    pub fn revision(&self) -> i64 {
        self.pair.mod_revision
    }

    /// Returns the approximate memory that the event takes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.encoded_len()
    }

    /// Whether the key had a previous value that a compaction or [`PrevKvBudget`] has removed.
    pub fn is_missing_previous(&self) -> bool {
        self.previous.is_none() && (self.is_deletion || self.pair.version > 1)
    }
}

/// Caps the size of the previous values per revision, since one small DeleteRange can delete every
/// key. No data is lost: the deleted values are in a snapshot or in earlier changes.
#[derive(Default)]
pub struct PrevKvBudget {
    revision: i64,
    bytes: usize,
}

impl PrevKvBudget {
    /// Whether the event's previous value would be removed, whatever its size.
    pub fn excludes(&self, event: &Event) -> bool {
        event.is_deletion && self.revision == event.revision() && self.bytes > PREVIOUS_BYTES_MAX
    }

    pub fn apply(&mut self, event: &mut Event) {
        if self.revision != event.revision() {
            *self = Self {
                revision: event.revision(),
                bytes: 0,
            };
        }
        self.bytes += event.previous.as_ref().map_or(0, Message::encoded_len);
        if self.excludes(event) {
            event.previous = None;
        }
    }
}

impl History {
    pub fn events(&self) -> impl Iterator<Item = Event> {
        unpack(self.entries().cloned())
    }

    /// Returns the events without unpacking them.
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.changes.iter().flat_map(|changes| &changes.events)
    }

    /// Returns the last revision, or the base revision if the file is empty.
    pub fn last_revision(&self) -> i64 {
        self.entries()
            .next_back()
            .map_or(self.base.revision, Event::revision)
    }

    /// Returns the position of the last revision.
    pub fn end(&self) -> Position {
        self.position(self.last_revision()).unwrap_or(self.base)
    }

    /// Returns the position of a revision of this file, or of its base revision.
    pub fn position(&self, revision: i64) -> Option<Position> {
        if revision == self.base.revision {
            return Some(self.base);
        }
        let is_in_file = (self.base.revision..=self.last_revision()).contains(&revision);
        is_in_file.then(|| Position::from_events(self.base.cluster_id, revision, self.entries()))
    }

    /// Removes the changes up to and including `revision`. Does nothing if `revision` is outside
    /// this file.
    pub fn truncate_through(&mut self, revision: i64) {
        let Some(position) = self.position(revision) else {
            return;
        };
        self.base = position;
        self.changes.retain_mut(|changes| {
            changes.events.retain(|event| event.revision() > revision);
            !changes.events.is_empty()
        });
    }

    pub fn append(&mut self, next: Self) {
        self.changes.extend(next.changes);
        self.leases.extend(next.leases);
        self.leases.sort_by_key(|lease| (lease.id, -lease.ttl));
        self.leases.dedup_by_key(|lease| lease.id);
        self.complete_ms = self.complete_ms.max(next.complete_ms);
    }
}

#[cfg(test)]
mod tests {
    use prost_reflect::{DescriptorPool, DynamicMessage};

    use super::*;

    #[test]
    fn encoding_matches_history_proto() {
        let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
        let files = protox::compile(
            ["history.proto"],
            [directory, &directory.join("../../proto/etcd")],
        )
        .unwrap();
        let message = DescriptorPool::from_file_descriptor_set(files)
            .unwrap()
            .get_message_by_name("metastore.history.History");

        let pair = KeyValue {
            key: "k".into(),
            mod_revision: 5,
            ..KeyValue::default()
        };
        let event = Event {
            is_deletion: true,
            pair: pair.clone(),
            previous: Some(pair),
        };
        let history = History {
            changes: vec![Changes {
                after_ms: 1,
                until_ms: 2,
                events: vec![event],
            }],
            leases: vec![Lease { id: 6, ttl: 7 }],
            base: Position {
                cluster_id: 3,
                revision: 4,
                digest: 8,
            },
            complete_ms: 9,
            is_fresh_start: true,
        };

        let decoded =
            DynamicMessage::decode(message.unwrap(), history.encode_to_vec().as_slice()).unwrap();
        let pair = serde_json::json!({"key": "aw==", "modRevision": "5"});
        let expected = serde_json::json!({
            "changes": [{"afterMs": "1", "untilMs": "2", "events": [{"type": "DELETE", "kv": pair, "prevKv": pair}]}],
            "leases": [{"id": "6", "ttl": "7"}],
            "base": {"clusterId": "3", "revision": "4", "digest": "8"},
            "completeMs": "9",
            "isFreshStart": true,
        });
        assert_eq!(serde_json::to_value(decoded).unwrap(), expected);
    }
}
