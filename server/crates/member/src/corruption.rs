//! Corruption checks: detects members whose data has diverged.
//!
//! Members compare HashKV, which is equal for equal histories. A member that differs gets a CORRUPT
//! alarm, which makes every member reject writes. There are three checks, as in etcd's
//! `corruptionChecker`:
//!
//! * at startup, before serving clients (`InitialCorruptCheck`): a member that differs from a peer
//!   does not start;
//! * periodically on the leader (`--corrupt-check-time`);
//! * on the leader after compactions (`CompactHashCheck`, `--compact-hash-check-time`): the alarm
//!   names the members that differ from a quorum, or the whole cluster (member 0) if no quorum
//!   agrees.
//!
//! Unless one of the last two is enabled, each member also runs a *self-check*: it compares its own
//! hash with the other voters'. A member that differs from a quorum is rebuilt, without an alarm.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use metastore_consensus::StorageHealth;
use metastore_data_directory::health::{self, CorruptionKind, PassedSelfCheck};
use metastore_keyspace::HashPace;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{AlarmType, HashKvResponse};
use metastore_proto::peer::PeerHashKvRequest;
use metastore_proto::{MemberId, RequestError};
use metastore_raft_client::{LeaderCallError, PeerCall, PeerResponse};
use metastore_store::HashKv;
use metastore_telemetry::metrics::METRICS;
use prost::Message;

use crate::Member;

/// Hash requests have no timeout, because their duration grows with the key count. Pings detect a
/// dead peer.
const NO_TIMEOUT: Duration = Duration::MAX;

/// Delay before the first self-check, and before retrying an inconclusive one.
const SELF_CHECK_DELAY: Duration = Duration::from_secs(5);
/// Minimum interval after a successful self-check.
const SELF_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum interval after a self-check. Without it, a process that was frozen for ten minutes while
/// it was hashing would not check its data again for days.
const SELF_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// A self-check reads all keys on every member, so the interval is this multiple of the hashing
/// time.
const SELF_CHECK_DELAY_FACTOR: u32 = 500;
/// If hashing takes longer than this, the time of the next self-check is persisted, so that a
/// restart does not trigger an early check. Otherwise a rolling restart of three members would read
/// a large store nine times.
const COSTLY_HASH_TIME: Duration = Duration::from_secs(2);

struct PeerHash {
    member: MemberId,
    hash: Result<HashKv, RequestError>,
}

impl Member {
    /// Hashes a revision on this member and on its peers, for a periodic check.
    ///
    /// Hashes are only comparable at the same compact revision. So all members start hashing at the
    /// same time. If the peers started after this member had finished, a large store would always
    /// have been compacted in between.
    async fn all_hashes(&self, revision: i64) -> (Result<HashKv, RequestError>, Vec<PeerHash>) {
        let applied_index = self.applied_index().saturating_sub(1);
        let pace = HashPace::Background;
        let local = self.keyspace.paced_hash_kv(revision, pace);
        let peers = self.peer_hashes(revision, applied_index, pace, NO_TIMEOUT);

        let (local, peers) = tokio::join!(local, peers);
        (local.map(|(hash, _)| hash), peers)
    }

    /// Fetches the peers' hashes at a revision, concurrently. Each peer first waits until it has
    /// applied `applied_index`.
    async fn peer_hashes(
        &self,
        revision: i64,
        applied_index: u64,
        pace: HashPace,
        timeout: Duration,
    ) -> Vec<PeerHash> {
        let member_list = self.member_list.current();
        let requests = member_list
            .members
            .keys()
            .filter(|member| **member != self.replication.member_id)
            .map(|member| async move {
                let hash = self
                    .peer_hash(*member, revision, applied_index, pace, timeout)
                    .await;
                if let Err(error) = &hash {
                    tracing::warn!(
                        "local-member-id" = format!("{:x}", self.replication.member_id),
                        "requested-revision" = revision,
                        "remote-peer-id" = format!("{member:x}"),
                        %error,
                        "failed hash kv request"
                    );
                }
                PeerHash {
                    member: *member,
                    hash,
                }
            });
        futures::future::join_all(requests).await
    }

    async fn peer_hash(
        &self,
        member: MemberId,
        revision: i64,
        applied_index: u64,
        pace: HashPace,
        timeout: Duration,
    ) -> Result<HashKv, RequestError> {
        let request = PeerHashKvRequest {
            revision,
            applied_index,
        };
        let body = request.encode_to_vec().into();
        let call = match pace {
            HashPace::Full => PeerCall::HashKv,
            HashPace::Background => PeerCall::BackgroundHashKv,
        } as u32;
        let consensus = &self.replication.consensus;
        let response = consensus.call_peer(member, call, body, timeout).await;
        let response = response.map_err(|error| RequestError::Unknown(error.to_string()))?;
        let hash: HashKvResponse =
            PeerResponse::decode_result(response).map_err(|error| match error {
                LeaderCallError::Failed(error) => error,
                error => RequestError::Unknown(error.to_string()),
            })?;
        Ok(HashKv {
            hash: hash.hash,
            revision: hash.header.map_or(0, |header| header.revision),
            compact_revision: hash.compact_revision,
            hash_revision: hash.hash_revision,
        })
    }

    async fn raise_corrupt_alarm(&self, member: MemberId) {
        if let Err(error) = self.keyspace.raise_alarm(AlarmType::Corrupt, member).await {
            tracing::warn!(%error, "failed to raise the CORRUPT alarm");
        }
    }

    /// At startup, compares the local hash with each peer's hash. Skips peers that do not respond
    /// or have a different compact revision. Waits for the peers for `peer_hash_time`, in
    /// addition to the request timeout.
    ///
    /// # Errors
    /// [`RequestError::Unknown`] if the hash differs from a peer's. The member must not serve
    /// clients.
    pub async fn initial_corruption_check(
        &self,
        local: HashKv,
        peer_hash_time: Duration,
    ) -> Result<(), RequestError> {
        let local_id = format!("{:x}", self.replication.member_id);
        tracing::info!(
            "local-member-id" = local_id,
            "starting initial corruption check"
        );

        // Use a timeout: clients are not served until this check finishes.
        let timeout = self.replication.request_timeout() + peer_hash_time;
        let peers = self
            .peer_hashes(local.hash_revision, 0, HashPace::Full, timeout)
            .await;

        let is_comparable = |peer: &PeerHash| matches!(&peer.hash, Ok(hash) if hash.compact_revision == local.compact_revision);
        if !peers.is_empty() && !peers.iter().any(is_comparable) {
            tracing::warn!(
                "the initial corruption check has nothing to compare with, because each peer is \
                 unreachable or has a different compact revision"
            );
        }

        let mut differs = false;
        for PeerHash { member, hash } in peers {
            let Ok(hash) = hash else { continue };
            if hash.hash == local.hash {
                continue;
            }

            let same_compaction = hash.compact_revision == local.compact_revision;
            differs |= same_compaction;
            tracing::warn!(
                "local-member-id" = local_id,
                "local-member-revision" = local.hash_revision,
                "local-member-compact-revision" = local.compact_revision,
                "local-member-hash" = local.hash,
                "remote-peer-id" = format!("{member:x}"),
                "remote-peer-revision" = hash.revision,
                "remote-peer-compact-revision" = hash.compact_revision,
                "remote-peer-hash" = hash.hash,
                "{}",
                if same_compaction {
                    "found different hash values from remote peer"
                } else {
                    "found different compact revision values from remote peer"
                }
            );
        }

        if differs {
            return Err(RequestError::Unknown(format!(
                "{local_id} found data inconsistency with peers: its data differs from another member's; \
                 remove this member from the cluster, delete its data directory and add it again"
            )));
        }
        tracing::info!(
            "local-member-id" = local_id,
            "initial corruption checking passed; no corruption"
        );
        Ok(())
    }

    async fn check_peer_hashes(&self) -> Result<(), RequestError> {
        let (before, peers) = self.all_hashes(self.keyspace.reader().revision()).await;
        let before = before?;
        self.replication.linearize().await?;

        // A second hash is only compared with the first if nothing has changed in between.
        let reader = self.keyspace.reader();
        let revision = reader.revision();
        let compact_revision = reader.compact_revision();
        let after =
            if (revision, compact_revision) == (before.hash_revision, before.compact_revision) {
                self.keyspace
                    .paced_hash_kv(0, HashPace::Background)
                    .await?
                    .0
            } else {
                HashKv {
                    revision,
                    compact_revision,
                    hash_revision: revision,
                    hash: 0,
                }
            };

        let checked_peers = peers.iter().filter(|peer| peer.hash.is_ok()).count();
        if let Some(member) =
            first_corrupt_member(self.replication.member_id, &before, &after, &peers)
        {
            self.raise_corrupt_alarm(member).await;
        }
        tracing::info!(
            "number-of-peers-checked" = checked_peers,
            "finished peer corruption check"
        );
        Ok(())
    }

    /// Compares this member's hash with each other voter's. Sets `hash_time` to how long the local
    /// hash took, without its pauses.
    async fn check_self(
        &self,
        pace: HashPace,
        hash_time: &mut Duration,
    ) -> Result<SelfCheck, RequestError> {
        self.replication.catch_up_with_leader().await?;
        let revision = self.keyspace.reader().revision();
        // A peer that has applied the index must also have the revision. The apply thread publishes
        // a revision before its index, so wait until it has finished that batch.
        self.replication.catch_up_with_leader().await?;
        let applied_index = self.applied_index().saturating_sub(1);

        // All members begin together, for the reason that `all_hashes` gives.
        let started = tokio::time::Instant::now();
        let local = self.keyspace.paced_hash_kv(revision, pace);
        let voters = self.replication.consensus.voters();
        let others = voters
            .iter()
            .filter(|id| **id != self.replication.member_id);
        let hashes =
            others.map(|id| self.peer_hash(*id, revision, applied_index, pace, NO_TIMEOUT));
        let (local, hashes) = tokio::join!(local, futures::future::join_all(hashes));

        // Even if the local hash has failed, the peers have spent time on hashing, so the retry
        // must be delayed.
        *hash_time = started.elapsed();
        let (local, work_time) = local?;
        *hash_time = work_time;

        self.replication.catch_up_with_leader().await?;
        Ok(evaluate_self_check(
            &local,
            self.keyspace.reader().revision(),
            &hashes,
            voters.len(),
        ))
    }

    /// Compares hashes at the compact revision, if it is later than the revision `last_checked`.
    /// Returns the compact revision if the comparison was conclusive.
    async fn check_last_compaction(&self, last_checked: i64) -> Result<Option<i64>, RequestError> {
        let revision = self.keyspace.reader().compact_revision();
        if revision <= last_checked || revision <= 0 {
            return Ok(None);
        }

        let (local, peers) = self.all_hashes(revision).await;
        let local = match local {
            Ok(local) if local.compact_revision == revision => local,
            // A newer compaction has happened. The next check covers it.
            Ok(_) | Err(RequestError::Etcd(EtcdError::Compacted)) => return Ok(None),
            Err(error) => return Err(error),
        };

        match compare_hashes(self.replication.member_id, &local, &peers) {
            HashComparison::Equal => {
                tracing::info!(
                    "number-of-peers-checked" = peers.len(),
                    revision,
                    compactRevision = local.compact_revision,
                    "successfully checked hash on whole cluster"
                );
                Ok(Some(revision))
            }
            HashComparison::Inconclusive { checked_peers } => {
                tracing::warn!(
                    "number-of-peers-checked" = checked_peers,
                    "number-of-peers" = peers.len(),
                    revision,
                    compactRevision = local.compact_revision,
                    "skipped revision in compaction hash check; was not able to check all peers"
                );
                Ok(None)
            }
            HashComparison::Corrupt(members) => {
                for member in members {
                    tracing::error!(
                        "leader-id" = format!("{:x}", self.replication.member_id),
                        "leader-revision" = local.hash_revision,
                        "leader-compact-revision" = local.compact_revision,
                        "leader-hash" = local.hash,
                        "peer-ids" = format!("{member:x}"),
                        "Detected compaction hash mismatch"
                    );
                    self.raise_corrupt_alarm(member).await;
                }
                Ok(Some(revision))
            }
        }
    }
}

/// Returns the first member whose hash is inconsistent with the leader's. `before` and `after` are
/// the leader's hashes while and after it queried the peers. A linearizable read precedes `after`.
fn first_corrupt_member(
    leader: MemberId,
    before: &HashKv,
    after: &HashKv,
    peers: &[PeerHash],
) -> Option<MemberId> {
    let same_state = after.hash_revision == before.hash_revision
        && after.compact_revision == before.compact_revision;
    if same_state && after.hash != before.hash {
        tracing::warn!(
            revision = before.hash_revision,
            "hash-1" = before.hash,
            "hash-2" = after.hash,
            "found hash mismatch"
        );
        return Some(leader);
    }

    for PeerHash { member, hash } in peers {
        let Ok(hash) = hash else { continue };
        let problem = if hash.revision > after.revision {
            "revision from follower must be less than or equal to leader's"
        } else if hash.compact_revision > after.compact_revision {
            "compact revision from follower must be less than or equal to leader's"
        } else if hash.compact_revision == before.compact_revision && hash.hash != before.hash {
            "same compact revision then hashes must match"
        } else {
            continue;
        };

        tracing::warn!(
            "leader-revision" = after.revision,
            "follower-revision" = hash.revision,
            "leader-compact-revision" = after.compact_revision,
            "follower-compact-revision" = hash.compact_revision,
            "leader-hash" = before.hash,
            "follower-hash" = hash.hash,
            "follower-peer-id" = format!("{member:x}"),
            "{problem}"
        );
        return Some(*member);
    }
    None
}

#[derive(Debug, PartialEq, Eq)]
enum HashComparison {
    /// All members have the same data.
    Equal,
    /// No mismatch, but some members could not be checked.
    Inconclusive { checked_peers: usize },
    /// These members' hashes differ from the quorum's. Member 0 means that no quorum agrees.
    Corrupt(Vec<MemberId>),
}

fn compare_hashes(leader: MemberId, local: &HashKv, peers: &[PeerHash]) -> HashComparison {
    let mut members_by_hash = BTreeMap::from([(local.hash, vec![leader])]);
    let mut checked_peers = 0;
    for PeerHash { member, hash } in peers {
        let Ok(hash) = hash else { continue };
        if hash.compact_revision != local.compact_revision {
            continue;
        }
        checked_peers += 1;
        members_by_hash.entry(hash.hash).or_default().push(*member);
    }

    if members_by_hash.len() == 1 {
        return if checked_peers == peers.len() {
            HashComparison::Equal
        } else {
            HashComparison::Inconclusive { checked_peers }
        };
    }

    let members = peers.len() + 1;
    let quorum = members / 2 + 1;
    let quorum_hash = members_by_hash
        .iter()
        .find(|(_, members)| members.len() >= quorum)
        .map(|(hash, _)| *hash);
    match quorum_hash {
        Some(quorum_hash) => {
            members_by_hash.remove(&quorum_hash);
            HashComparison::Corrupt(members_by_hash.into_values().flatten().collect())
        }
        None => {
            tracing::error!(
                "leader-id" = format!("{leader:x}"),
                "leader-revision" = local.hash_revision,
                "leader-compact-revision" = local.compact_revision,
                "leader-hash" = local.hash,
                "Detected compaction hash mismatch but cannot identify the corrupted members, so intentionally set the memberID as 0"
            );
            HashComparison::Corrupt(vec![MemberId(0)])
        }
    }
}

/// The result of comparing a member with the other voters.
#[derive(Debug, PartialEq, Eq)]
enum SelfCheck {
    /// A quorum has the same hash.
    Equal,
    /// Too few hashes were comparable.
    Inconclusive,
    /// The members' hashes differ, and no quorum agrees.
    NoQuorumAgrees,
    /// A quorum agrees on different data. The string describes the difference.
    Differs(String),
}

/// `revision` is the local revision, read after the peers responded and this member caught up with
/// the leader.
fn evaluate_self_check(
    local: &HashKv,
    revision: i64,
    peers: &[Result<HashKv, RequestError>],
    voters: usize,
) -> SelfCheck {
    let at = local.hash_revision;
    // Counts the voters that have the local hash. It starts at 1 if this member is a voter, and at
    // 0 for a learner.
    let mut matching_voters = voters - peers.len();
    let mut differences = BTreeMap::<String, usize>::new();

    for peer in peers {
        let difference = match peer {
            Err(RequestError::Etcd(EtcdError::FutureRev)) => format!("do not have revision {at}"),
            Ok(peer) if peer.revision > revision => {
                format!("are ahead of this member's revision {revision}")
            }
            Ok(peer) if peer.compact_revision != local.compact_revision => continue,
            Ok(peer) if peer.hash != local.hash => {
                format!(
                    "have the hash {} instead of {} at revision {at}",
                    peer.hash, local.hash
                )
            }
            Ok(_) => {
                matching_voters += 1;
                continue;
            }
            Err(_) => continue,
        };
        *differences.entry(difference).or_default() += 1;
    }

    let is_quorum = |members: usize| members > voters / 2;
    match differences.iter().find(|(_, members)| is_quorum(**members)) {
        Some((difference, _)) => SelfCheck::Differs(format!(
            "the data of this member differs from a quorum of the others, which {difference}"
        )),
        None if is_quorum(matching_voters) => SelfCheck::Equal,
        None if differences.is_empty() => SelfCheck::Inconclusive,
        None => SelfCheck::NoQuorumAgrees,
    }
}

/// The delay before a process's first self-check. `now` is in Unix seconds.
fn first_self_check_delay(last: Option<PassedSelfCheck>, now: u64) -> Duration {
    // A clock that was set back must not postpone the check.
    let seconds_left = last.map_or(0, |last| {
        let age = now.abs_diff(last.finished_at);
        last.delay_seconds.saturating_sub(age)
    });
    SELF_CHECK_DELAY.max(Duration::from_secs(seconds_left))
}

/// The delay after a self-check whose hash took `hash_time`, without its pauses.
fn next_self_check_delay(hash_time: Duration) -> Duration {
    // The hash's pauses, which are as long as its work, count towards the interval.
    let delay = (SELF_CHECK_DELAY_FACTOR - 1) * hash_time;
    delay.clamp(SELF_CHECK_INTERVAL, SELF_CHECK_INTERVAL_MAX)
}

/// Runs the self-check, unless one of etcd's periodic checks is enabled.
pub async fn check_self_periodically(member: Arc<Member>) {
    if !member.options.self_check_enabled || !member.options.use_os_threads {
        return;
    }

    let mut delay = first_self_check_delay(member.health.self_check(), health::now());
    let mut checked_index = 0;
    let mut saw_mismatch = false;
    while member.replication.sleep(delay).await {
        let index = member.applied_index();
        let voters = member.replication.consensus.voters();
        let has_peers = voters.iter().any(|id| *id != member.replication.member_id);
        if index == checked_index || !has_peers || member.health.recovery().is_some() {
            continue;
        }

        // After a mismatch, run the second check at full speed, because the repair depends on it.
        let is_repeated = std::mem::take(&mut saw_mismatch);
        let pace = if is_repeated {
            HashPace::Full
        } else {
            HashPace::Background
        };
        let mut hash_time = Duration::ZERO;
        let outcome = member.check_self(pace, &mut hash_time).await;

        let long_delay = next_self_check_delay(hash_time);
        let is_equal = matches!(outcome, Ok(SelfCheck::Equal));
        let passed = (is_equal && hash_time > COSTLY_HASH_TIME).then(|| PassedSelfCheck {
            finished_at: health::now(),
            delay_seconds: long_delay.as_secs(),
        });
        if passed != member.health.self_check() {
            let health = Arc::clone(&member.health);
            let _ = tokio::task::spawn_blocking(move || health.record_self_check(passed)).await;
        }

        delay = match outcome {
            Ok(SelfCheck::Equal) => {
                if passed.is_some() {
                    tracing::info!(
                        ?hash_time,
                        next_in = ?long_delay,
                        "self-check passed: this member's data has the same hash as a quorum's"
                    );
                }
                checked_index = index;
                long_delay
            }
            Ok(SelfCheck::Differs(reason)) if is_repeated => {
                return member.health.report(CorruptionKind::Hash, &reason);
            }
            Ok(SelfCheck::Differs(_)) => {
                saw_mismatch = true;
                Duration::ZERO
            }
            Ok(SelfCheck::NoQuorumAgrees) => {
                METRICS.hash_mismatches.inc();
                tracing::error!(
                    "the members have diverged, and no quorum agrees on the hash of the data: \
                     compare them with `metastorectl endpoint hashkv --cluster`, and replace the \
                     corrupt members or restore a snapshot"
                );
                long_delay
            }
            Ok(SelfCheck::Inconclusive) | Err(_) => SELF_CHECK_DELAY.max(long_delay / 20),
        };
    }
}

/// Runs the `--corrupt-check-time` check.
pub async fn monitor_kv_hash(member: Arc<Member>) {
    let Some(interval) = member.options.corrupt_check_interval else {
        return;
    };
    tracing::info!(
        "local-member-id" = format!("{:x}", member.replication.member_id),
        interval = ?interval,
        "enabled corruption checking"
    );
    while member.replication.sleep(interval).await {
        if member.replication.is_leader()
            && let Err(error) = member.check_peer_hashes().await
        {
            tracing::warn!(%error, "failed to check hash KV");
        }
    }
}

/// Periodically compares compaction hashes, if `CompactHashCheck` is enabled.
pub async fn monitor_compact_hash(member: Arc<Member>) {
    let Some(interval) = member.options.compact_hash_check_interval else {
        return;
    };
    let mut last_checked = 0;
    while member.replication.sleep(interval).await {
        if !member.replication.is_leader() {
            continue;
        }
        match member.check_last_compaction(last_checked).await {
            Ok(revision) => {
                last_checked = revision.unwrap_or(last_checked);
                tracing::info!(
                    "number-of-hashes-checked" = usize::from(revision.is_some()),
                    "finished compaction hash check"
                );
            }
            Err(error) => tracing::warn!(%error, "failed to check compaction hashes"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_the_schedule_of_a_costly_self_check() {
        let last = Some(PassedSelfCheck {
            finished_at: 10_000,
            delay_seconds: 1000,
        });
        let delay = |last, now| first_self_check_delay(last, now).as_secs();
        assert_eq!(delay(None, 10_000), 5);
        assert_eq!(delay(last, 10_300), 700);
        assert_eq!(delay(last, 20_000), 5, "the check is overdue");
        assert_eq!(delay(last, 0), 5, "the clock was set back");
    }

    #[test]
    fn the_next_self_check_is_due_within_a_day() {
        let delay = |seconds| next_self_check_delay(Duration::from_secs(seconds)).as_secs();
        assert_eq!(delay(0), 60);
        assert_eq!(delay(10), 4990);
        assert_eq!(delay(600), 24 * 60 * 60, "the process was frozen");
    }

    fn hash(hash: u32, compact_revision: i64) -> HashKv {
        HashKv {
            hash,
            revision: 10,
            compact_revision,
            hash_revision: 10,
        }
    }

    const LEADER: MemberId = MemberId(1);

    fn peer(member: u64, hash: HashKv) -> PeerHash {
        PeerHash {
            member: MemberId(member),
            hash: Ok(hash),
        }
    }

    fn unresponsive(member: u64) -> PeerHash {
        PeerHash {
            member: MemberId(member),
            hash: Err(EtcdError::Timeout.into()),
        }
    }

    #[test]
    fn members_that_differ_from_a_quorum_are_reported() {
        let local = hash(1, 5);
        let other = hash(9, 5);
        let compare = |peers: &[PeerHash]| compare_hashes(LEADER, &local, peers);
        let corrupt = |member| HashComparison::Corrupt(vec![member]);
        assert_eq!(
            compare(&[peer(2, local), peer(3, local)]),
            HashComparison::Equal
        );
        assert_eq!(
            compare(&[peer(2, local), peer(3, other)]),
            corrupt(MemberId(3))
        );
        assert_eq!(compare(&[peer(2, other), peer(3, other)]), corrupt(LEADER));
        // No quorum agrees.
        assert_eq!(
            compare(&[peer(2, hash(8, 5)), peer(3, other)]),
            corrupt(MemberId(0))
        );
        assert_eq!(compare(&[peer(2, other)]), corrupt(MemberId(0)));
    }

    #[test]
    fn an_unresponsive_or_differently_compacted_peer_is_inconclusive() {
        let local = hash(1, 5);
        let outcome = compare_hashes(LEADER, &local, &[unresponsive(2), peer(3, local)]);
        assert_eq!(outcome, HashComparison::Inconclusive { checked_peers: 1 });
        let outcome = compare_hashes(LEADER, &local, &[peer(2, hash(9, 4)), peer(3, local)]);
        assert_eq!(outcome, HashComparison::Inconclusive { checked_peers: 1 });
        assert_eq!(
            compare_hashes(LEADER, &local, &[]),
            HashComparison::Equal,
            "a single member"
        );
    }

    #[test]
    fn a_member_is_rebuilt_only_if_a_quorum_agrees_on_other_data() {
        let local = hash(1, 5);
        let other = hash(9, 5);
        let evaluate = |peers: &[_], voters| evaluate_self_check(&local, 10, peers, voters);
        let differs = |outcome| matches!(outcome, SelfCheck::Differs(_));
        let error = |error: EtcdError| Err(error.into());
        assert!(differs(evaluate(&[Ok(other), Ok(other)], 3)));
        let behind = [error(EtcdError::FutureRev), error(EtcdError::FutureRev)];
        assert!(differs(evaluate(&behind, 3)));
        let ahead = HashKv {
            revision: 11,
            ..local
        };
        assert!(differs(evaluate(&[Ok(ahead), Ok(ahead)], 3)));
        assert!(differs(evaluate(&[Ok(other)], 1)), "a learner");
        assert_eq!(evaluate(&[Ok(local), Ok(other)], 3), SelfCheck::Equal);
        assert_eq!(evaluate(&[Ok(other)], 2), SelfCheck::NoQuorumAgrees);
        assert_eq!(
            evaluate(&[Ok(other), Ok(hash(8, 5))], 3),
            SelfCheck::NoQuorumAgrees
        );
        assert_eq!(
            evaluate(&[Ok(other), error(EtcdError::Timeout)], 3),
            SelfCheck::NoQuorumAgrees
        );
        assert_eq!(
            evaluate(&[Ok(hash(9, 4)), Ok(hash(9, 4))], 3),
            SelfCheck::Inconclusive
        );
    }

    #[test]
    fn periodic_check_detects_inconsistent_members() {
        let local = hash(1, 5);
        let find_corrupt = |peer| first_corrupt_member(LEADER, &local, &local, &[peer]);
        assert_eq!(find_corrupt(peer(2, local)), None);
        assert_eq!(find_corrupt(unresponsive(2)), None);
        assert_eq!(find_corrupt(peer(2, hash(9, 5))), Some(MemberId(2)));
        assert_eq!(
            find_corrupt(peer(2, hash(9, 4))),
            None,
            "the peer has not compacted yet"
        );
        assert_eq!(find_corrupt(peer(2, hash(1, 6))), Some(MemberId(2)));
        let ahead = HashKv {
            revision: 11,
            ..local
        };
        assert_eq!(find_corrupt(peer(2, ahead)), Some(MemberId(2)));
        let corrupt_member = first_corrupt_member(LEADER, &local, &hash(2, 5), &[]);
        assert_eq!(
            corrupt_member,
            Some(LEADER),
            "the leader's own data changed"
        );
    }
}
