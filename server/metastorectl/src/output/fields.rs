//! `--write-out=fields`: one line for each field.

use std::fmt::Write as _;

use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb as pb;

use super::simple::{alarm_name, event_type};
use super::{EndpointHealth, Printer, decode_pair, hex_id, hex_lease_id};
use crate::quote::quote;

#[derive(Default)]
struct Lines(String);

impl Lines {
    fn with_header(printer: &Printer, header: Option<&pb::ResponseHeader>) -> Self {
        let mut lines = Self::default();
        lines.header(printer, header);
        lines
    }

    fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        let _ = writeln!(self.0, "\"{name}\" : {value}");
    }

    fn text(&mut self, name: &str, value: &str) {
        self.field(name, quote(value.as_bytes()));
    }

    fn bytes(&mut self, name: &str, value: &[u8]) {
        self.field(name, quote(value));
    }

    fn blank(&mut self) {
        self.0.push('\n');
    }

    fn id(&mut self, printer: &Printer, name: &str, id: u64) {
        if printer.hex {
            self.field(name, hex_id(id))
        } else {
            self.field(name, id)
        }
    }

    fn lease_id(&mut self, printer: &Printer, name: &str, id: i64) {
        if printer.hex {
            self.field(name, hex_lease_id(id))
        } else {
            self.field(name, id)
        }
    }

    fn header(&mut self, printer: &Printer, header: Option<&pb::ResponseHeader>) {
        let header = header.cloned().unwrap_or_default();
        self.id(printer, "ClusterID", header.cluster_id);
        self.id(printer, "MemberID", header.member_id);
        // Responses that are not about keys have no revision.
        if header.revision > 0 {
            self.field("Revision", header.revision);
        }
        self.field("RaftTerm", header.raft_term);
    }

    fn pair(&mut self, printer: &Printer, prefix: &str, pair: &EncodedKeyValue) {
        let pair = decode_pair(pair);
        let name = |field: &str| format!("{prefix}{field}");
        self.bytes(&name("Key"), &pair.key);
        self.field(&name("CreateRevision"), pair.create_revision);
        self.field(&name("ModRevision"), pair.mod_revision);
        self.field(&name("Version"), pair.version);
        self.bytes(&name("Value"), &pair.value);
        self.lease_id(printer, &name("Lease"), pair.lease);
    }
}

/// Formats only a header.
pub fn header(printer: &Printer, header: Option<&pb::ResponseHeader>) -> String {
    Lines::with_header(printer, header).0
}

/// Formats the result of `get`.
pub fn range(printer: &Printer, response: &pb::RangeResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for pair in &response.kvs {
        lines.pair(printer, "", pair);
    }
    lines.field("More", response.more);
    lines.field("Count", response.count);
    lines.0
}

/// Formats the result of `put`.
pub fn put(printer: &Printer, response: &pb::PutResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    if let Some(pair) = &response.prev_kv {
        lines.pair(printer, "Prev", pair);
    }
    lines.0
}

/// Formats the result of `del`.
pub fn delete_range(printer: &Printer, response: &pb::DeleteRangeResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    lines.field("Deleted", response.deleted);
    for pair in &response.prev_kvs {
        lines.pair(printer, "Prev", pair);
    }
    lines.0
}

/// Formats the result of `txn`.
pub fn txn(printer: &Printer, response: &pb::TxnResponse) -> String {
    use pb::response_op::Response;
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    lines.field("Succeeded", response.succeeded);
    for op in &response.responses {
        lines.0.push_str(&match &op.response {
            Some(Response::ResponseRange(response)) => range(printer, response),
            Some(Response::ResponsePut(response)) => put(printer, response),
            Some(Response::ResponseDeleteRange(response)) => delete_range(printer, response),
            Some(Response::ResponseTxn(response)) => txn(printer, response),
            None => String::new(),
        });
    }
    lines.0
}

/// Formats a watch response.
pub fn watch(printer: &Printer, response: &pb::WatchResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for event in &response.events {
        lines.field("Type", event_type(event.r#type));
        if let Some(pair) = &event.prev_kv {
            lines.pair(printer, "Prev", pair);
        }
        if let Some(pair) = &event.kv {
            lines.pair(printer, "", pair);
        }
    }
    lines.0
}

/// Formats the result of `lease grant` or `lease keep-alive`.
pub fn lease(printer: &Printer, header: Option<&pb::ResponseHeader>, id: i64, ttl: i64) -> String {
    let mut lines = Lines::with_header(printer, header);
    lines.lease_id(printer, "ID", id);
    lines.field("TTL", ttl);
    lines.0
}

/// Formats the result of `lease timetolive`.
pub fn lease_time_to_live(printer: &Printer, response: &pb::LeaseTimeToLiveResponse) -> String {
    let mut lines = Lines(lease(
        printer,
        response.header.as_ref(),
        response.id,
        response.ttl,
    ));
    lines.field("GrantedTTL", response.granted_ttl);
    for key in &response.keys {
        lines.bytes("Key", key);
    }
    lines.0
}

/// Formats the result of `lease list`.
pub fn leases(printer: &Printer, response: &pb::LeaseLeasesResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for lease in &response.leases {
        lines.lease_id(printer, "ID", lease.id);
    }
    lines.0
}

/// Formats the result of `member list`.
pub fn member_list(printer: &Printer, response: &pb::MemberListResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for member in &response.members {
        lines.id(printer, "ID", member.id);
        lines.text("Name", &member.name);
        for url in &member.peer_ur_ls {
            lines.text("PeerURL", url);
        }
        for url in &member.client_ur_ls {
            lines.text("ClientURL", url);
        }
        lines.field("IsLearner", member.is_learner);
        lines.blank();
    }
    lines.0
}

/// Formats the result of `endpoint health`.
pub fn endpoint_health(endpoints: &[EndpointHealth]) -> String {
    let mut lines = Lines::default();
    for health in endpoints {
        lines.text("Endpoint", &health.endpoint);
        lines.field("Health", health.error.is_empty());
        lines.field("Took", &health.took);
        lines.field("Error", &health.error);
        lines.blank();
    }
    lines.0
}

/// Formats the result of `endpoint status`.
pub fn endpoint_status(printer: &Printer, endpoints: &[(String, pb::StatusResponse)]) -> String {
    let mut lines = Lines::default();
    for (endpoint, status) in endpoints {
        lines.header(printer, status.header.as_ref());
        lines.text("Version", &status.version);
        lines.text("StorageVersion", &status.storage_version);
        lines.field("DBSize", status.db_size);
        lines.field("DBSizeInUse", status.db_size_in_use);
        lines.field("DBSizeQuota", status.db_size_quota);
        lines.field("Leader", status.leader);
        lines.field("IsLearner", status.is_learner);
        lines.field("RaftIndex", status.raft_index);
        lines.field("RaftAppliedIndex", status.raft_applied_index);
        lines.field("Errors", format_args!("[{}]", status.errors.join(" ")));
        lines.text("Endpoint", endpoint);
        let downgrade = status.downgrade_info.clone().unwrap_or_default();
        lines.text("DowngradeTargetVersion", &downgrade.target_version);
        lines.field("DowngradeEnabled", downgrade.enabled);
        lines.blank();
    }
    lines.0
}

/// Formats the result of `endpoint hashkv`.
pub fn endpoint_hash_kv(printer: &Printer, endpoints: &[(String, pb::HashKvResponse)]) -> String {
    let mut lines = Lines::default();
    for (endpoint, response) in endpoints {
        lines.header(printer, response.header.as_ref());
        lines.text("Endpoint", endpoint);
        lines.field("Hash", response.hash);
        lines.field("HashRevision", response.hash_revision);
        lines.blank();
    }
    lines.0
}

/// Formats the result of `alarm list` or `alarm disarm`.
pub fn alarms(printer: &Printer, response: &pb::AlarmResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for alarm in &response.alarms {
        lines.id(printer, "MemberID", alarm.member_id);
        lines.field("AlarmType", alarm_name(alarm.alarm));
        lines.blank();
    }
    lines.0
}

/// Formats the result of `role get`.
pub fn role(printer: &Printer, response: &pb::AuthRoleGetResponse) -> String {
    let mut lines = Lines::with_header(printer, response.header.as_ref());
    for permission in &response.perm {
        let kind = match permission.perm_type {
            0 => "READ",
            1 => "WRITE",
            _ => "READWRITE",
        };
        // etcdctl prints two spaces here.
        lines.field("PermType", format_args!(" {kind}"));
        lines.bytes("Key", &permission.key);
        lines.bytes("RangeEnd", &permission.range_end);
    }
    lines.0
}

/// Formats the result of `role list`.
pub fn roles(printer: &Printer, header: Option<&pb::ResponseHeader>, names: &[String]) -> String {
    let mut lines = Lines::with_header(printer, header);
    lines.0.push_str("\"Roles\" :");
    for name in names {
        let _ = write!(lines.0, " {}", quote(name.as_bytes()));
    }
    lines.blank();
    lines.0
}
