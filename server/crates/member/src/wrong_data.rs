//! Keeps clients away from a member whose store is known to return wrong data.
//!
//! A wrong checksum fails the read, but an inconsistent or diverged store returns wrong values. Its
//! repair may have to wait for a long time, so the member stops serving at once, and stays in Raft.
//! A bug could affect all stores alike, so it serves again if no other voter has an intact one.

use std::sync::Arc;

use metastore_data_directory::health::Corruption;

use crate::Member;

/// The member serves again after this many checks in a row have found no intact voter, so that
/// neither a slow response nor an election exposes its data. That takes five election timeouts.
const FAILED_CHECKS_MIN: u32 = 10;

/// Maintains [`Member::wrong_data`] until the member stops.
pub(crate) async fn monitor(member: Arc<Member>) {
    let replication = &member.replication;
    let mut changes = member.health.subscribe();
    let mut failed_checks = 0;
    loop {
        let corruption = member.health.corruption();
        if !corruption
            .as_ref()
            .is_some_and(Corruption::yields_wrong_data)
        {
            *member.wrong_data.lock() = None;
            tokio::select! {
                biased;
                () = replication.stopped() => return,
                Ok(()) = changes.changed() => continue,
            }
        }

        let problem = member.reason_to_avoid().await;
        failed_checks = if problem.is_some() {
            0
        } else {
            failed_checks + 1
        };
        if problem.is_some() || failed_checks >= FAILED_CHECKS_MIN {
            *member.wrong_data.lock() = problem;
        }
        if !replication.sleep(replication.election_timeout() / 2).await {
            return;
        }
    }
}
