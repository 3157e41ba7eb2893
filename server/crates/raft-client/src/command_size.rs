//! Request sizes for `--max-request-bytes`, computed to match etcd's log entries.
//!
//! Requests large enough to hit the limit use etcd's protobuf messages, with field tags of the same
//! length. Only the header (request ID and user) differs in size.

use metastore_proto::internal::Command;
use prost::encoding::{encoded_len_varint, key_len};

/// Field of `InternalRaftRequest` that holds the header.
const HEADER_FIELD: u32 = 100;
/// Fields of the header.
const ID_FIELD: u32 = 1;
const USERNAME_FIELD: u32 = 2;
const AUTH_REVISION_FIELD: u32 = 3;
/// etcd's request ID is the low two bytes of the member ID, followed by a six-byte counter seeded
/// with the start time. The counter's top bit is set from 2022 to 2039.
const ID_COUNTER_BITS: u32 = 48;

/// The size of the header that etcd would write for a command.
pub(crate) fn etcd_header_bytes(command: &Command) -> usize {
    let member = command.origin_member & u64::from(u16::MAX);
    let id = member << ID_COUNTER_BITS | 1 << (ID_COUNTER_BITS - 1);
    let mut bytes = key_len(ID_FIELD) + encoded_len_varint(id);
    let name_bytes = command.username.len();
    if name_bytes > 0 {
        bytes += key_len(USERNAME_FIELD) + encoded_len_varint(name_bytes as u64) + name_bytes;
    }
    if command.auth_revision > 0 {
        bytes += key_len(AUTH_REVISION_FIELD) + encoded_len_varint(command.auth_revision);
    }
    key_len(HEADER_FIELD) + encoded_len_varint(bytes as u64) + bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_size_matches_etcd() {
        let header_size = |origin_member, username: &str, auth_revision| {
            etcd_header_bytes(&Command {
                origin_member,
                username: username.to_owned(),
                auth_revision,
                ..Command::default()
            })
        };
        // The header's tag (2 bytes) and length (1), then the ID's tag (1) and varint (7 to 10).
        assert_eq!(header_size(0x1234_5678_9abc_7def, "", 0), 13);
        assert_eq!(header_size(0x1234_5678_9abc_8def, "", 0), 14);
        assert_eq!(header_size(0x1234_5678_9abc_0001, "", 0), 11);
        assert_eq!(header_size(0x1234_5678_9abc_7def, "root", 300), 13 + 6 + 3);
    }
}
