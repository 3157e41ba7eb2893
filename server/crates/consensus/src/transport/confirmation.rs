//! The leader's side of a member's [recovery](crate::recovery).

use std::sync::Arc;
use std::time::Duration;

use metastore_proto::peer;

use super::Peers;
use super::control::{self, method};
use crate::apply::RaftNode;
use crate::raft_types::{RaftVote, log_id_to_message, vote_to_message};

/// Confirms this leader's `vote` with a quorum, and sends the confirmation to `member`. On failure,
/// the member's next append response triggers a retry.
pub(crate) async fn confirm_recovery(
    raft: RaftNode,
    peers: Arc<Peers>,
    vote: RaftVote,
    (member, nonce): (u64, u64),
    timeout: Duration,
) {
    let state = raft.with_raft_state(move |state| {
        let membership = state.membership_state.effective().clone();
        let committed = state.local_committed().copied();
        // Confirm only when no membership change can be pending. During a change, the old and the
        // new quorum might overlap only in the recovering member.
        let is_membership_stable = committed
            .is_some_and(|last| last.leader_id.term == vote.leader_id.term)
            && *membership.log_id() <= committed;
        (*state.vote_ref() == vote && is_membership_stable)
            .then(|| (state.log_ids.last().copied(), membership))
    });
    let Ok(Some((last_log, membership))) = state.await else {
        return;
    };

    // The recovering member does not count towards this quorum.
    if !peers
        .quorum_confirms(&membership, vote, method::CONFIRM_LEADER, timeout)
        .await
    {
        return;
    }

    let confirmation = peer::RecoveryConfirmation {
        nonce,
        vote: Some(vote_to_message(&vote)),
        last_log: last_log.map(log_id_to_message),
    };
    let link = peers.link(member);
    let request = control::encode(&confirmation);
    if let Err(error) = link
        .control(method::CONFIRM_RECOVERY, request, 4 * timeout)
        .await
    {
        tracing::debug!(peer = format_args!("{member:x}"), %error, "cannot confirm a recovery");
    }
}
