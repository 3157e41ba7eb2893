//! A watch response, without the parts that the server adds.

use std::borrow::Cow;

use bytes::{BufMut, Bytes};
use metastore_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use metastore_proto::{MemberId, Term};
use prost::Message;
use prost::encoding::{bool, encode_key, encode_varint, int64};

use crate::event::EVENTS_FIELD_KEY;

/// A `WatchResponse` with pre-encoded events. The header lacks the cluster id, member id and term.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchOutput {
    /// The watcher's id, or -1 for a rejection or stream-wide progress.
    pub watch_id: i64,
    /// `header.revision`. As in etcd's `watcherGroup.chooseAll`, it is 0 if the watcher was
    /// canceled by compaction.
    pub header_revision: i64,
    /// The watcher was created or, together with `canceled`, rejected.
    pub created: bool,
    /// This is the watcher's last response.
    pub canceled: bool,
    /// If canceled by compaction, the first revision that can be watched.
    pub compact_revision: i64,
    /// Why the watcher was rejected or canceled, or empty.
    pub cancel_reason: Cow<'static, str>,
    /// More fragments of this response follow.
    pub fragment: bool,
    /// Whether the events are from the history, and more of it follows. This field is not sent to
    /// the client.
    pub has_more_history: bool,
    /// The encoded `events` field, shared by all watchers that get the same events.
    pub events: Bytes,
    /// The size of this response's events that are not in `events`, because they are still in the
    /// store. The stream's next outputs are continuations, and carry nothing but those events.
    pub pending_bytes: usize,
}

mod tag {
    pub const HEADER: u32 = 1;
    pub const WATCH_ID: u32 = 2;
    pub const CREATED: u32 = 3;
    pub const CANCELED: u32 = 4;
    pub const COMPACT_REVISION: u32 = 5;
    pub const CANCEL_REASON: u32 = 6;
    pub const FRAGMENT: u32 = 7;
}

impl WatchOutput {
    /// A progress notification: everything up to `revision` has been delivered.
    pub(crate) fn progress(watch_id: i64, revision: i64) -> Self {
        Self {
            watch_id,
            header_revision: revision,
            ..Self::default()
        }
    }

    /// Whether this response carries events.
    pub fn has_events(&self) -> bool {
        self.event_bytes() > 0
    }

    /// The size of the response's events, including the pending ones.
    pub fn event_bytes(&self) -> usize {
        self.events.len() + self.pending_bytes
    }

    /// The number of events. Takes linear time.
    pub fn event_count(&self) -> usize {
        let mut rest = &self.events[..];
        let mut count = 0;
        while !rest.is_empty() {
            rest = &rest[entry_len(rest)..];
            count += 1;
        }
        count
    }

    /// Whether it is a progress notification.
    pub fn is_progress(&self) -> bool {
        !self.has_events() && !self.created && !self.canceled
    }

    fn header(&self, cluster_id: u64, member_id: MemberId, term: Term) -> ResponseHeader {
        let revision = self.header_revision;
        ResponseHeader {
            cluster_id,
            member_id: member_id.0,
            revision,
            raft_term: term.0,
        }
    }

    /// The size of the encoded response, including its events.
    pub fn encoded_len(&self, cluster_id: u64, member_id: MemberId, term: Term) -> usize {
        let header_len = self.header(cluster_id, member_id, term).encoded_len();
        let mut length = 1 + prost::encoding::encoded_len_varint(header_len as u64) + header_len;
        if self.watch_id != 0 {
            length += int64::encoded_len(tag::WATCH_ID, &self.watch_id);
        }
        length += 2 * (usize::from(self.created) + usize::from(self.canceled));
        if self.compact_revision != 0 {
            length += int64::encoded_len(tag::COMPACT_REVISION, &self.compact_revision);
        }
        if !self.cancel_reason.is_empty() {
            let reason_len = self.cancel_reason.len();
            length += 1 + prost::encoding::encoded_len_varint(reason_len as u64) + reason_len;
        }
        length + 2 * usize::from(self.fragment) + self.event_bytes()
    }

    /// Writes the `etcdserverpb.WatchResponse` up to its [`events`](Self::events), which the caller
    /// must send next.
    pub fn encode_head(
        &self,
        cluster_id: u64,
        member_id: MemberId,
        term: Term,
        buffer: &mut impl BufMut,
    ) {
        let header = self.header(cluster_id, member_id, term);
        encode_key(
            tag::HEADER,
            prost::encoding::WireType::LengthDelimited,
            buffer,
        );
        encode_varint(header.encoded_len() as u64, buffer);
        header.encode_raw(buffer);

        if self.watch_id != 0 {
            int64::encode(tag::WATCH_ID, &self.watch_id, buffer);
        }
        if self.created {
            bool::encode(tag::CREATED, &true, buffer);
        }
        if self.canceled {
            bool::encode(tag::CANCELED, &true, buffer);
        }
        if self.compact_revision != 0 {
            int64::encode(tag::COMPACT_REVISION, &self.compact_revision, buffer);
        }
        if !self.cancel_reason.is_empty() {
            encode_key(
                tag::CANCEL_REASON,
                prost::encoding::WireType::LengthDelimited,
                buffer,
            );
            encode_varint(self.cancel_reason.len() as u64, buffer);
            buffer.put_slice(self.cancel_reason.as_bytes());
        }
        if self.fragment {
            bool::encode(tag::FRAGMENT, &true, buffer);
        }
    }

    /// Decodes into an ordinary message, for tests. The cluster id, member id and term are 0.
    pub fn to_response(&self) -> WatchResponse {
        let mut buffer = Vec::new();
        self.encode_head(0, MemberId(0), Term(0), &mut buffer);
        buffer.put_slice(&self.events);
        WatchResponse::decode(Bytes::from(buffer)).expect("the hub encodes valid responses")
    }

    /// Splits the response between events into fragments below `limit` bytes. All but the last have
    /// `fragment` set.
    pub(crate) fn into_fragments(self, limit: usize) -> Vec<Self> {
        let limit = limit.saturating_sub(RESPONSE_FIELDS_BYTES_MAX);
        if self.events.len() < limit {
            return vec![self];
        }
        let mut fragments = Vec::new();
        let mut rest = self.events.clone();
        while !rest.is_empty() {
            let mut length = entry_len(&rest);
            while length < rest.len() && length + entry_len(&rest[length..]) < limit {
                length += entry_len(&rest[length..]);
            }
            let events = rest.split_to(length);
            fragments.push(Self {
                fragment: !rest.is_empty(),
                events,
                ..self.clone()
            });
        }
        fragments
    }
}

/// An upper bound on everything but the events: the header with four full varints, the id and the
/// flags.
pub(crate) const RESPONSE_FIELDS_BYTES_MAX: usize = 64;

/// Length of the first entry of encoded `events`.
fn entry_len(entries: &[u8]) -> usize {
    assert_eq!(
        entries[0], EVENTS_FIELD_KEY,
        "each event starts with its field tag"
    );
    let mut content = &entries[1..];
    let length = prost::encoding::decode_varint(&mut content).expect("the hub wrote this length");
    entries.len() - content.len() + length as usize
}

#[cfg(test)]
mod tests {
    use metastore_proto::mvccpb;

    use super::*;

    fn entries(sizes: &[usize]) -> Bytes {
        let events = sizes
            .iter()
            .map(|size| mvccpb::Event {
                kv: Some(metastore_proto::EncodedKeyValue::from(
                    &metastore_proto::KeyValue {
                        key: vec![b'k'; *size].into(),
                        ..Default::default()
                    },
                )),
                ..Default::default()
            })
            .collect();
        let response = WatchResponse {
            events,
            ..WatchResponse::default()
        };
        response.encode_to_vec().into()
    }

    #[test]
    fn encoding_agrees_with_the_message_type() {
        let full = WatchOutput {
            has_more_history: false,
            watch_id: -1,
            header_revision: 77,
            created: true,
            canceled: true,
            compact_revision: 300,
            cancel_reason: "why".into(),
            fragment: true,
            events: entries(&[1, 200]),
            pending_bytes: 0,
        };

        for output in [full, WatchOutput::default()] {
            let mut buffer = Vec::<u8>::new();
            output.encode_head(1 << 63, MemberId(2), Term(3), &mut buffer);
            buffer.extend_from_slice(&output.events);
            let response = WatchResponse::decode(buffer.as_slice()).unwrap();

            let expected = WatchResponse {
                header: Some(output.header(1 << 63, MemberId(2), Term(3))),
                watch_id: output.watch_id,
                created: output.created,
                canceled: output.canceled,
                compact_revision: output.compact_revision,
                cancel_reason: output.cancel_reason.to_string(),
                fragment: output.fragment,
                events: WatchResponse::decode(output.events.clone()).unwrap().events,
            };
            assert_eq!(response, expected);
            assert_eq!(
                expected.encoded_len(),
                output.encoded_len(1 << 63, MemberId(2), Term(3))
            );
        }
    }

    #[test]
    fn fragments_split_between_events_only() {
        let output = WatchOutput {
            events: entries(&[100, 100, 5000, 100, 100]),
            ..WatchOutput::default()
        };
        let all = output.to_response().events;
        let fragments = output.clone().into_fragments(400);
        let flags: Vec<bool> = fragments.iter().map(|part| part.fragment).collect();
        assert_eq!(flags, [true, true, false]);
        let joined: Vec<mvccpb::Event> = fragments
            .iter()
            .flat_map(|part| part.to_response().events)
            .collect();
        assert_eq!(joined, all);
        assert_eq!(output.clone().into_fragments(1 << 20), [output]);
    }
}
