//! `--write-out=simple`: the default, plain-text format.

use std::fmt::Write as _;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::{EncodedKeyValue, human_bytes};
use metastore_revision_model::prefix_end;

use super::{Printer, decode_pair, hex_id, hex_lease_id};

const ROOT_ROLE: &str = "root";

fn push_bytes(text: &mut Vec<u8>, bytes: &[u8], hex: bool) {
    if hex {
        let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
        text.reserve(4 * bytes.len());
        for byte in bytes {
            text.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
        }
    } else {
        text.extend_from_slice(bytes);
    }
    text.push(b'\n');
}

fn push_pair(printer: &Printer, text: &mut Vec<u8>, pair: &EncodedKeyValue) {
    let pair = decode_pair(pair);
    if !printer.value_only {
        push_bytes(text, &pair.key, printer.hex);
    }
    push_bytes(text, &pair.value, printer.hex);
}

/// Formats the result of `get`.
pub fn range(printer: &Printer, response: &pb::RangeResponse) -> Vec<u8> {
    let mut text = Vec::new();
    for pair in &response.kvs {
        push_pair(printer, &mut text, pair);
    }
    text
}

/// Formats the result of `put`.
pub fn put(printer: &Printer, response: &pb::PutResponse) -> Vec<u8> {
    let mut text = b"OK\n".to_vec();
    if let Some(pair) = &response.prev_kv {
        push_pair(printer, &mut text, pair);
    }
    text
}

/// Formats the result of `del`.
pub fn delete_range(printer: &Printer, response: &pb::DeleteRangeResponse) -> Vec<u8> {
    let mut text = format!("{}\n", response.deleted).into_bytes();
    for pair in &response.prev_kvs {
        push_pair(printer, &mut text, pair);
    }
    text
}

/// Formats the result of `txn`.
pub fn txn(printer: &Printer, response: &pb::TxnResponse) -> Vec<u8> {
    use pb::response_op::Response;
    let mut text = if response.succeeded {
        b"SUCCESS\n".to_vec()
    } else {
        b"FAILURE\n".to_vec()
    };
    for op in &response.responses {
        text.push(b'\n');
        text.extend(match &op.response {
            Some(Response::ResponseRange(response)) => range(printer, response),
            Some(Response::ResponsePut(response)) => put(printer, response),
            Some(Response::ResponseDeleteRange(response)) => delete_range(printer, response),
            Some(Response::ResponseTxn(response)) => txn(printer, response),
            None => Vec::new(),
        });
    }
    text
}

/// Formats a watch response.
pub fn watch(printer: &Printer, response: &pb::WatchResponse) -> Vec<u8> {
    let mut text = Vec::new();
    for event in &response.events {
        text.extend_from_slice(event_type(event.r#type).as_bytes());
        text.push(b'\n');
        for pair in event.prev_kv.iter().chain(&event.kv) {
            push_pair(printer, &mut text, pair);
        }
    }
    text
}

/// Name of an event's type.
pub const fn event_type(number: i32) -> &'static str {
    match number {
        0 => "PUT",
        _ => "DELETE",
    }
}

/// Formats the result of `lease timetolive`.
pub fn lease_time_to_live(response: &pb::LeaseTimeToLiveResponse, show_keys: bool) -> Vec<u8> {
    if response.granted_ttl == 0 && response.ttl == -1 {
        return format!("lease {} already expired\n", hex_lease_id(response.id)).into_bytes();
    }
    let mut text = format!(
        "lease {} granted with TTL({}s), remaining({}s)",
        hex_lease_id(response.id),
        response.granted_ttl,
        response.ttl
    )
    .into_bytes();
    if show_keys {
        text.extend_from_slice(b", attached keys([");
        text.extend_from_slice(&response.keys.join(&b' '));
        text.extend_from_slice(b"])");
    }
    text.push(b'\n');
    text
}

/// One row of `member list`.
pub fn member_row(member: &pb::Member) -> Vec<String> {
    let status = if member.name.is_empty() {
        "unstarted"
    } else {
        "started"
    };
    vec![
        hex_id(member.id),
        status.to_owned(),
        member.name.clone(),
        member.peer_ur_ls.join(","),
        member.client_ur_ls.join(","),
        member.is_learner.to_string(),
    ]
}

/// One row of `endpoint status`.
pub fn status_row(endpoint: &str, status: &pb::StatusResponse) -> Vec<String> {
    let bytes = |bytes: i64| human_bytes(bytes.cast_unsigned());
    let member_id = status.header.as_ref().map_or(0, |header| header.member_id);
    let percent_in_use = match status.db_size {
        0 => 0,
        size => status.db_size_in_use * 100 / size,
    };
    let downgrade = status.downgrade_info.clone().unwrap_or_default();
    vec![
        endpoint.to_owned(),
        hex_id(member_id),
        status.version.clone(),
        status.storage_version.clone(),
        bytes(status.db_size),
        bytes(status.db_size_in_use),
        format!("{}%", 100 - percent_in_use),
        bytes(status.db_size_quota),
        (status.leader == member_id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        downgrade.target_version,
        downgrade.enabled.to_string(),
    ]
}

/// Name of an alarm.
pub const fn alarm_name(number: i32) -> &'static str {
    match number {
        0 => "NONE",
        1 => "NOSPACE",
        _ => "CORRUPT",
    }
}

/// Formats the result of `alarm list` or `alarm disarm`.
pub fn alarms(response: &pb::AlarmResponse) -> Vec<u8> {
    let mut text = String::new();
    for alarm in &response.alarms {
        // Go's protobuf text format omits zero values.
        let mut parts = Vec::new();
        if alarm.member_id != 0 {
            parts.push(format!("memberID:{}", alarm.member_id));
        }
        if alarm.alarm != 0 {
            parts.push(format!("alarm:{}", alarm_name(alarm.alarm)));
        }
        let _ = writeln!(text, "{}", parts.join(" "));
    }
    text.into_bytes()
}

/// Formats one item per line.
pub fn lines(lines: &[String]) -> Vec<u8> {
    lines
        .iter()
        .map(|line| format!("{line}\n"))
        .collect::<String>()
        .into_bytes()
}

/// Formats the result of `role get`.
pub fn role(name: &str, response: &pb::AuthRoleGetResponse) -> Vec<u8> {
    const READ: i32 = 0;
    const WRITE: i32 = 1;
    const READ_WRITE: i32 = 2;
    let mut text = format!("Role {name}\n").into_bytes();
    let has_full_access = name == ROOT_ROLE && response.perm.is_empty();
    for (title, perm_type) in [("KV Read:\n", READ), ("KV Write:\n", WRITE)] {
        text.extend_from_slice(title.as_bytes());
        if has_full_access {
            text.extend_from_slice(b"\t[, <open ended>\n");
            continue;
        }
        for permission in &response.perm {
            if permission.perm_type == perm_type || permission.perm_type == READ_WRITE {
                text.push(b'\t');
                push_range(&mut text, &permission.key, &permission.range_end);
                text.push(b'\n');
            }
        }
    }
    text
}

fn push_range(text: &mut Vec<u8>, key: &[u8], end: &[u8]) {
    if end.is_empty() {
        text.extend_from_slice(key);
        return;
    }
    text.push(b'[');
    text.extend_from_slice(key);
    if end == b"\0" {
        text.extend_from_slice(b", <open ended>");
    } else {
        text.extend_from_slice(b", ");
        text.extend_from_slice(end);
        text.push(b')');
    }
    if !key.is_empty() && prefix_end(key) == end {
        text.extend_from_slice(b" (prefix ");
        text.extend_from_slice(key);
        text.push(b')');
    }
}
