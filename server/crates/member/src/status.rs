//! The Status RPC, for this member or a peer.

mod readiness;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use metastore_keyspace::alarms;
use metastore_keyspace::mirror::ENDPOINT_PROBLEM_PREFIX;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{DowngradeInfo, StatusResponse};
use metastore_proto::{MemberId, RequestError, version};
use metastore_raft_client::PeerCall;

use crate::Member;

/// Reported in `Status.errors` if the disk is nearly full and no reserve file (see
/// [`crate::reserve`]) is left to delete. Peers match on this text, so it must not change between
/// versions.
pub(crate) const DISK_IS_LOW: &str = "the disk is nearly full, and has no reserve";

impl Member {
    /// The response to Maintenance.Status.
    ///
    /// # Errors
    /// An engine error if the store's size cannot be read.
    pub fn status(&self) -> Result<StatusResponse, RequestError> {
        let keyspace = &self.keyspace;
        let status = self.replication.status();
        let size = keyspace.reader().size()?;
        let applied = self.applied_index();
        let member_list = self.member_list.current();

        let mut errors = Vec::new();
        if status.leader.is_none() {
            errors.push(EtcdError::NoLeader.text().to_owned());
        }
        errors.extend(keyspace.alarms().list(0).iter().map(alarms::format_alarm));
        errors.extend(self.health.problem());
        let stall = keyspace.mirror().stall();
        errors.extend(stall.map(|stall| stall.to_string()));
        if let Some(problem) = keyspace.mirror().endpoint_problem() {
            errors.push(format!("{ENDPOINT_PROBLEM_PREFIX}{}", problem.reason));
        }
        if keyspace.space().disk_is_low.load(Ordering::Relaxed) {
            errors.push(DISK_IS_LOW.to_owned());
        }

        let disconnected_peers = member_list
            .members
            .keys()
            .filter(|id| **id != self.replication.member_id)
            .filter(|id| self.replication.peer_health.active_for(**id).is_none())
            .map(|id| id.0)
            .collect();

        Ok(StatusResponse {
            header: Some(keyspace.header()),
            version: version::ETCD_VERSION.to_owned(),
            db_size: size.physical_bytes.cast_signed(),
            leader: status.leader.unwrap_or_default().0,
            // The Raft status may be stale. The commit index is never below the applied index.
            raft_index: status
                .committed
                .map_or(0, |position| position.index.0 + 1)
                .max(applied),
            raft_term: keyspace.mirror().term(status.term),
            raft_applied_index: applied,
            errors,
            db_size_in_use: size.used_bytes.cast_signed(),
            is_learner: self.is_learner(),
            storage_version: member_list
                .storage_version()
                .map(|version| version.to_string())
                .unwrap_or_default(),
            db_size_quota: keyspace.space().quota_bytes().map_or(-1, u64::cast_signed),
            quota_used_bytes: size.logical_bytes.cast_signed(),
            is_slow: self.peer_delay.lock().is_some() || self.storage_stall.borrow().is_some(),
            disconnected_peers,
            is_mirroring: keyspace.is_mirroring(),
            downgrade_info: Some(DowngradeInfo {
                enabled: member_list.downgrade_target.is_some(),
                target_version: member_list.downgrade_target.clone().unwrap_or_default(),
            }),
        })
    }

    /// Returns the status of the given member, or of this member if the ID is 0.
    ///
    /// # Errors
    /// `MemberNotFound`, an engine error, or `Unknown` if the member is unreachable, which can be
    /// retried.
    pub async fn member_status(&self, member: MemberId) -> Result<StatusResponse, RequestError> {
        if self.is_this_member(member) {
            return self.status();
        }
        let timeout = self.replication.status_timeout();
        self.call_member(member, PeerCall::Status, Bytes::new(), timeout)
            .await
    }
}
