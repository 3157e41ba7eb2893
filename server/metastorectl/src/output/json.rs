//! JSON output that matches Go's encoding/json: fields in declaration order, zero values omitted,
//! bytes in base64.

use std::fmt::Write as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::{EncodedKeyValue, mvccpb};

use super::{decode_pair, hex_id};

/// A builder for a JSON object.
#[derive(Default)]
pub struct Object {
    text: String,
}

impl Object {
    /// Creates an empty object.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field whose value is already JSON.
    #[must_use]
    pub fn raw(mut self, name: &str, value: &str) -> Self {
        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text.push_str(&string(name));
        self.text.push(':');
        self.text.push_str(value);
        self
    }

    /// Adds a number unless it is 0.
    #[must_use]
    pub fn number<N: std::fmt::Display + Default + PartialEq>(self, name: &str, value: N) -> Self {
        if value == N::default() {
            self
        } else {
            self.raw(name, &value.to_string())
        }
    }

    /// Adds a boolean unless it is false.
    #[must_use]
    pub fn boolean(self, name: &str, value: bool) -> Self {
        if value { self.raw(name, "true") } else { self }
    }

    /// Adds a string unless it is empty.
    #[must_use]
    pub fn text(self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            self
        } else {
            self.raw(name, &string(value))
        }
    }

    /// Adds base64-encoded bytes unless they are empty.
    #[must_use]
    pub fn bytes(self, name: &str, value: &[u8]) -> Self {
        if value.is_empty() {
            self
        } else {
            self.raw(name, &bytes(value))
        }
    }

    /// Adds a list unless it is empty.
    #[must_use]
    pub fn list(self, name: &str, items: impl Iterator<Item = String>) -> Self {
        let items: Vec<_> = items.collect();
        if items.is_empty() {
            self
        } else {
            self.raw(name, &array(&items))
        }
    }

    /// Adds a list of strings unless it is empty.
    #[must_use]
    pub fn texts(self, name: &str, texts: &[String]) -> Self {
        self.list(name, texts.iter().map(|text| string(text)))
    }

    /// Adds an encoded JSON value unless it is `None`.
    #[must_use]
    pub fn optional(self, name: &str, value: Option<String>) -> Self {
        match value {
            Some(value) => self.raw(name, &value),
            None => self,
        }
    }

    /// Returns the JSON text.
    pub fn end(self) -> String {
        format!("{{{}}}", self.text)
    }
}

/// Formats a list of JSON values.
pub fn array(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

/// Formats a list that is `null` if it is empty, like a nil slice in Go.
pub fn array_or_null(items: &[String]) -> String {
    if items.is_empty() {
        "null".to_owned()
    } else {
        array(items)
    }
}

/// Formats a string with Go's escapes, which include HTML's special characters.
pub fn string(text: &str) -> String {
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for character in text.chars() {
        match character {
            '"' => quoted.push_str("\\\""),
            '\\' => quoted.push_str("\\\\"),
            '\n' => quoted.push_str("\\n"),
            '\r' => quoted.push_str("\\r"),
            '\t' => quoted.push_str("\\t"),
            '\u{8}' => quoted.push_str("\\b"),
            '\u{c}' => quoted.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' | '\0'..='\u{1f}' => {
                let _ = write!(quoted, "\\u{:04x}", u32::from(character));
            }
            other => quoted.push(other),
        }
    }
    quoted.push('"');
    quoted
}

/// Formats bytes as a base64 string.
pub fn bytes(value: &[u8]) -> String {
    format!("\"{}\"", BASE64_STANDARD.encode(value))
}

fn header_object(header: &pb::ResponseHeader) -> Object {
    Object::new()
        .number("cluster_id", header.cluster_id)
        .number("member_id", header.member_id)
        .number("revision", header.revision)
        .number("raft_term", header.raft_term)
}

/// Starts a response object with a `header` field.
pub fn response(header: Option<&pb::ResponseHeader>) -> Object {
    Object::new().optional("header", header.map(|header| header_object(header).end()))
}

/// Starts a response object with the header's fields inlined, as in clientv3's lease responses.
pub fn flat_response(header: Option<&pb::ResponseHeader>) -> Object {
    header.map(header_object).unwrap_or_default()
}

/// Formats a key-value pair.
pub fn pair(pair: &EncodedKeyValue) -> String {
    let pair = decode_pair(pair);
    Object::new()
        .bytes("key", &pair.key)
        .number("create_revision", pair.create_revision)
        .number("mod_revision", pair.mod_revision)
        .number("version", pair.version)
        .bytes("value", &pair.value)
        .number("lease", pair.lease)
        .end()
}

/// Formats the response to Range.
pub fn range(response: &pb::RangeResponse) -> String {
    self::response(response.header.as_ref())
        .list("kvs", response.kvs.iter().map(pair))
        .boolean("more", response.more)
        .number("count", response.count)
        .end()
}

/// Formats the response to Put.
pub fn put(response: &pb::PutResponse) -> String {
    self::response(response.header.as_ref())
        .optional("prev_kv", response.prev_kv.as_ref().map(pair))
        .end()
}

/// Formats the response to DeleteRange.
pub fn delete_range(response: &pb::DeleteRangeResponse) -> String {
    self::response(response.header.as_ref())
        .number("deleted", response.deleted)
        .list("prev_kvs", response.prev_kvs.iter().map(pair))
        .end()
}

/// Formats the response to Txn.
pub fn txn(response: &pb::TxnResponse) -> String {
    use pb::response_op::Response;
    let responses = response.responses.iter().map(|op| {
        let field = op.response.as_ref().map(|inner| match inner {
            Response::ResponseRange(inner) => ("response_range", range(inner)),
            Response::ResponsePut(inner) => ("response_put", put(inner)),
            Response::ResponseDeleteRange(inner) => ("response_delete_range", delete_range(inner)),
            Response::ResponseTxn(inner) => ("response_txn", txn(inner)),
        });
        let inner = field
            .map(|(name, json)| Object::new().raw(name, &json))
            .unwrap_or_default();
        Object::new().raw("Response", &inner.end()).end()
    });
    self::response(response.header.as_ref())
        .boolean("succeeded", response.succeeded)
        .list("responses", responses)
        .end()
}

/// Formats a watch response, in the form of clientv3's `WatchResponse`.
pub fn watch(response: &pb::WatchResponse) -> String {
    let events: Vec<_> = response.events.iter().map(event).collect();
    let header = flat_response(response.header.as_ref()).end();
    Object::new()
        .raw("Header", &header)
        .raw("Events", &array_or_null(&events))
        .raw("CompactRevision", &response.compact_revision.to_string())
        .raw("Canceled", &response.canceled.to_string())
        .raw("Created", &response.created.to_string())
        .end()
}

fn event(event: &mvccpb::Event) -> String {
    Object::new()
        .number("type", event.r#type)
        .optional("kv", event.kv.as_ref().map(pair))
        .optional("prev_kv", event.prev_kv.as_ref().map(pair))
        .end()
}

/// Formats a member; IDs are hexadecimal strings with `--hex`.
pub fn member(member: &pb::Member, hex: bool) -> String {
    let object = if hex {
        Object::new().raw("ID", &string(&hex_id(member.id)))
    } else {
        Object::new().number("ID", member.id)
    };
    object
        .text("name", &member.name)
        .texts("peerURLs", &member.peer_ur_ls)
        .texts("clientURLs", &member.client_ur_ls)
        .boolean("isLearner", member.is_learner)
        .end()
}

/// Formats the response to a membership RPC. `added` is set only for MemberAdd.
pub fn members(
    header: Option<&pb::ResponseHeader>,
    added: Option<&pb::Member>,
    members: &[pb::Member],
    hex: bool,
) -> String {
    let encoded: Vec<_> = members.iter().map(|each| member(each, hex)).collect();
    let added = added.map(|added| member(added, hex));
    if !hex {
        return response(header)
            .optional("member", added)
            .list("members", encoded.into_iter())
            .end();
    }

    let header = header.map_or_else(
        || "null".to_owned(),
        |header| {
            Object::new()
                .raw("cluster_id", &string(&hex_id(header.cluster_id)))
                .raw("member_id", &string(&hex_id(header.member_id)))
                .number("revision", header.revision)
                .number("raft_term", header.raft_term)
                .end()
        },
    );

    Object::new()
        .raw("header", &header)
        .optional("member", added)
        .raw("members", &array(&encoded))
        .end()
}

/// Formats the response to Status.
pub fn status(response: &pb::StatusResponse) -> String {
    self::response(response.header.as_ref())
        .text("version", &response.version)
        .number("dbSize", response.db_size)
        .number("leader", response.leader)
        .number("raftIndex", response.raft_index)
        .number("raftTerm", response.raft_term)
        .number("raftAppliedIndex", response.raft_applied_index)
        .texts("errors", &response.errors)
        .number("dbSizeInUse", response.db_size_in_use)
        .boolean("isLearner", response.is_learner)
        .text("storageVersion", &response.storage_version)
        .number("dbSizeQuota", response.db_size_quota)
        .optional(
            "downgradeInfo",
            response.downgrade_info.as_ref().map(|info| {
                Object::new()
                    .boolean("enabled", info.enabled)
                    .text("targetVersion", &info.target_version)
                    .end()
            }),
        )
        .end()
}

/// Formats the response to HashKV.
pub fn hash_kv(response: &pb::HashKvResponse) -> String {
    self::response(response.header.as_ref())
        .number("hash", response.hash)
        .number("compact_revision", response.compact_revision)
        .number("hash_revision", response.hash_revision)
        .end()
}

/// Formats the response to Alarm.
pub fn alarms(response: &pb::AlarmResponse) -> String {
    let alarms = response.alarms.iter().map(|alarm| {
        Object::new()
            .number("memberID", alarm.member_id)
            .number("alarm", alarm.alarm)
            .end()
    });
    self::response(response.header.as_ref())
        .list("alarms", alarms)
        .end()
}

/// Formats the response to RoleGet.
pub fn role(response: &pb::AuthRoleGetResponse) -> String {
    let permissions = response.perm.iter().map(|permission| {
        Object::new()
            .number("permType", permission.perm_type)
            .bytes("key", &permission.key)
            .bytes("range_end", &permission.range_end)
            .end()
    });
    self::response(response.header.as_ref())
        .list("perm", permissions)
        .end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_strings_are_encoded_as_in_go() {
        for (value, text) in [("", ""), ("f", "Zg=="), ("fo", "Zm8="), ("foo", "Zm9v")] {
            assert_eq!(bytes(value.as_bytes()), format!("\"{text}\""));
        }
        assert_eq!(
            string("a<b>\"\n\u{1}é"),
            "\"a\\u003cb\\u003e\\\"\\n\\u0001é\""
        );
    }

    #[test]
    fn zero_values_are_omitted() {
        let response = pb::RangeResponse {
            header: Some(pb::ResponseHeader {
                cluster_id: 1,
                revision: 2,
                ..Default::default()
            }),
            ..Default::default()
        };
        assert_eq!(
            range(&response),
            "{\"header\":{\"cluster_id\":1,\"revision\":2}}"
        );
    }
}
