//! A member's background tasks.

use std::io;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use metastore_keyspace::auth::Credentials;
use metastore_keyspace::auto_compaction;
use metastore_keyspace::lease::leadership;
use metastore_proto::etcdserverpb::LeaseCheckpointRequest;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::cutover_step::Step;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::internal::{Bootstrap, CutoverStep, MemberPublish};
use metastore_proto::{RequestError, Term};
use metastore_raft_client::peer_health;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::{METRICS, process};
use metastore_telemetry::recent::event;

use crate::cluster::{changes, versions};
use crate::{Member, corruption, defragment, durability, recent, scrub, slow_member, wrong_data};

/// How often the leader checks for expired leases, as in etcd.
const LEASE_TICK: Duration = Duration::from_millis(500);
/// Maximum revocations per tick, for a rate limit of 1000 per second.
const REVOKES_PER_TICK: usize = 500;
/// How often expired tokens are removed. A token is rejected as soon as it expires, even before its
/// removal.
const TOKEN_SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How many times per progress interval the watch hub checks for due notifications.
const PROGRESS_TICKS: u32 = 10;
/// How often the watch hub looks for streams whose clients have stopped reading.
const STALLED_WATCH_INTERVAL: Duration = Duration::from_millis(500);
/// How often open file descriptors are counted, as in etcd.
const FILE_DESCRIPTOR_CHECK_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Delay before retrying an internal proposal.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Spawns the background tasks. `bootstrap` holds the initial members of a new cluster.
pub fn start(member: &Arc<Member>, bootstrap: Option<Bootstrap>) {
    let clone_member = || Arc::clone(member);
    let keyspace = || Arc::clone(&member.keyspace);

    let tasks: [BoxFuture<'static, ()>; _] = [
        // On every member.
        monitor_leadership(clone_member(), bootstrap).boxed(),
        peer_health::run(Arc::clone(&member.replication)).boxed(),
        Arc::clone(&member.replication).monitor_leader().boxed(),
        slow_member::monitor(clone_member()).boxed(),
        notify_watch_progress(clone_member()).boxed(),
        evict_stalled_watches(clone_member()).boxed(),
        expire_tokens(clone_member()).boxed(),
        monitor_quota(clone_member()).boxed(),
        monitor_file_descriptors(clone_member()).boxed(),
        recent::sample_periodically(clone_member()).boxed(),
        defragment_at_start(clone_member()).boxed(),
        defragment::replace_oversized_snapshots(clone_member()).boxed(),
        durability::flush_periodically(clone_member()).boxed(),
        durability::monitor_log_files(clone_member()).boxed(),
        wrong_data::monitor(clone_member()).boxed(),
        scrub::run(clone_member()).boxed(),
        scrub::clean_up_after_repair(clone_member()).boxed(),
        corruption::check_self_periodically(clone_member()).boxed(),
        // Only active on the leader.
        expire_leases(clone_member()).boxed(),
        auto_compaction::run(keyspace()).boxed(),
        changes::auto_promote_learners(clone_member()).boxed(),
        versions::monitor_cluster_version(clone_member()).boxed(),
        versions::monitor_downgrade(clone_member()).boxed(),
        corruption::monitor_kv_hash(clone_member()).boxed(),
        corruption::monitor_compact_hash(clone_member()).boxed(),
    ];

    for task in tasks {
        tokio::spawn(task);
    }
}

/// Spawns the background threads. They call `on_fatal_error` if the process must exit.
///
/// # Errors
/// An I/O error if a thread cannot be spawned. The process must exit.
pub fn start_threads(
    member: &Arc<Member>,
    on_fatal_error: impl Fn(String) + Clone + Send + 'static,
) -> io::Result<()> {
    // Watchers would wait forever for a thread that has ended.
    let spawn_watch_thread = |name: &str, run: fn(&Member) -> Result<(), String>| {
        let member = Arc::clone(member);
        let on_fatal_error = on_fatal_error.clone();
        thread::Builder::new().name(name.to_owned()).spawn(move || {
            let result = panic::catch_unwind(AssertUnwindSafe(|| run(&member)));
            if let Err(error) = result.unwrap_or_else(|_| Err("its thread panicked".to_owned())) {
                on_fatal_error(format!("watch failed: {error}"));
            }
        })
    };
    spawn_watch_thread("watch", |member| {
        member
            .keyspace
            .hub()
            .run()
            .map_err(|error| error.to_string())
    })?;
    spawn_watch_thread("watch-catch-up", |member| {
        while let Err(error) = member.keyspace.hub().run_catch_up() {
            member.health.report_if_corruption(&error);
            tracing::warn!(
                %error,
                "cannot read past revisions from the store; closing the watch streams that need \
                 them"
            );
        }
        Ok(())
    })?;

    let state = Arc::clone(member.keyspace.state());
    let health = Arc::clone(&member.health);
    let batch_revisions = member.options.compaction_batch_revisions;
    let sleep_interval = member.options.compaction_sleep_interval;
    let thread = thread::Builder::new().name("compaction".to_owned());
    thread.spawn(move || {
        state.run_compaction(batch_revisions, sleep_interval, |error| {
            health.report_if_corruption(&error);
            tracing::error!(%error, "cannot delete compacted revisions; will retry");
        });
    })?;
    Ok(())
}

/// Retries a proposal until it succeeds or the member stops.
async fn propose_until_done(member: &Arc<Member>, request: Request, what: &str) {
    while !member.replication.is_stopping() {
        match member.propose(request.clone()).await {
            Ok(_) => return,
            Err(error) => tracing::warn!(
                %error,
                what,
                "failed to propose an internal request; will retry"
            ),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Reacts to leader changes: logs them, promotes or demotes the lessor, and bootstraps a new
/// cluster.
pub async fn monitor_leadership(member: Arc<Member>, bootstrap: Option<Bootstrap>) {
    let mut status = member.replication.watch_status();
    let mut leader_term = None;
    let mut known_leadership = None;
    let mut lost_leader_at = None;

    loop {
        let (leader, is_leader, term) = {
            let current = status.borrow_and_update();
            (current.leader, current.is_leader, current.term)
        };
        // Compare the terms too: the moment without a leader can be too short to be seen here, and
        // the same member can be elected again.
        let leadership = leader.map(|leader| (leader, term));
        if leadership != known_leadership {
            if leader.is_some() {
                member.replication.record_election();
                tracing::info!(
                    "local-member-id" = format!("{:x}", member.replication.member_id),
                    leader = leader.map(|id| format!("{id:x}")),
                    term = term.0,
                    "elected leader"
                );
            } else if !member.replication.is_stopping() {
                // A leader gives up its role when Raft shuts down, which needs no warning.
                tracing::warn!(
                    "local-member-id" = format!("{:x}", member.replication.member_id),
                    term = term.0,
                    "lost leader"
                );
            }
            if is_leader {
                record_leadership(&member, lost_leader_at);
            }
            lost_leader_at = leader.is_none().then(tokio::time::Instant::now);
            known_leadership = leadership;
        }

        if is_leader && leader_term != Some(term) {
            leader_term = Some(term);
            let member = Arc::clone(&member);
            let bootstrap = bootstrap.clone();
            tokio::spawn(async move { begin_leadership(&member, term, bootstrap).await });
        } else if !is_leader && leader_term.is_some() {
            leader_term = None;
            member.keyspace.leases().demote();
        }

        if status.changed().await.is_err() {
            return;
        }
    }
}

/// Records the event that this member became leader. `lost_leader_at` is when the previous leader,
/// if any, was lost.
fn record_leadership(member: &Member, lost_leader_at: Option<tokio::time::Instant>) {
    let id = member.replication.member_id;
    let gap = lost_leader_at.map_or_else(String::new, |lost| {
        format!(
            ", after {:.1} s without a leader",
            lost.elapsed().as_secs_f64()
        )
    });
    event(Level::Info, format!("{id:x} became leader{gap}"));
}

async fn begin_leadership(member: &Arc<Member>, term: Term, bootstrap: Option<Bootstrap>) {
    let mut status = member.replication.watch_status();
    let mirror = member.keyspace.mirror();
    let promote_lessor = async {
        loop {
            // While mirroring, the source cluster decides when leases expire.
            mirror.wait_until_authoritative().await;
            promote_lessor_and_bootstrap(member, term, bootstrap.clone()).await;
            tokio::select! {
                () = mirror.wait_until_mirroring() => {}
                _ = status.wait_for(|status| status.term != term) => return,
            }
        }
    };
    tokio::join!(abort_stale_rollback(member, term), promote_lessor);
}

/// Aborts a live migration rollback that an earlier leader started, so that this cluster stays
/// authoritative. Aborting needs no connection to the rollback's target cluster.
async fn abort_stale_rollback(member: &Member, term: Term) {
    let replication = &member.replication;
    let keyspace = &member.keyspace;
    while replication.term() == term && !replication.is_stopping() {
        // Make sure that everything from earlier leaders has been applied.
        if replication.linearize().await.is_ok() {
            let record = keyspace.mirror().record().unwrap_or_default();
            if record.stage() != Stage::CuttingOver || !record.is_rollback {
                return;
            }
            let abort = Request::CutoverStep(CutoverStep {
                step: Step::Abort as i32,
                cutover_id: record.cutover_id,
                ..CutoverStep::default()
            });
            if let Err(error) = keyspace.propose_locally(abort, &Credentials::None).await {
                tracing::warn!(
                    %error,
                    "failed to abort the live migration rollback that a previous leader started, \
                     so writes remain blocked; will retry"
                );
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn promote_lessor_and_bootstrap(
    member: &Arc<Member>,
    term: Term,
    bootstrap: Option<Bootstrap>,
) {
    let lease_extension = member.replication.election_timeout();
    if !leadership::begin_leadership(
        &member.replication.consensus,
        member.keyspace.leases(),
        term,
        lease_extension,
    )
    .await
    {
        return;
    }
    let member_list = member.member_list.current();
    if let Some(bootstrap) = bootstrap
        && member_list.members.is_empty()
    {
        propose_until_done(member, Request::Bootstrap(bootstrap), "bootstrap").await;
    }
}

/// Publishes this member's name and client URLs once it appears in the member list.
pub async fn publish(member: Arc<Member>) {
    let desired = MemberPublish {
        id: member.replication.member_id.0,
        name: member.options.name.clone(),
        client_urls: member.options.client_urls.clone(),
    };

    while !member.replication.is_stopping() {
        let is_published = {
            let member_list = member.member_list.current();
            member_list
                .members
                .get(&member.replication.member_id)
                .map(|member| {
                    member.name == desired.name && member.client_urls == desired.client_urls
                })
        };
        match is_published {
            Some(true) => {
                tracing::info!(
                    "local-member-id" = format!("{:x}", member.replication.member_id),
                    "published this member's name and client URLs"
                );
                return;
            }
            Some(false) => {
                propose_until_done(&member, Request::MemberPublish(desired.clone()), "publish")
                    .await;
            }
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Waits until this member has caught up with the leader and, unless it is a learner, can vote.
/// Returns false on shutdown.
pub async fn catch_up(member: &Member) -> bool {
    let replication = &member.replication;
    let attempt = async || {
        replication.catch_up_with_leader().await?;
        // The status is published by another task. A member that reported ready before that would
        // reject its first clients with `no leader`.
        let timeout = replication.election_timeout();
        replication.wait_for_leader(timeout).await
    };

    while attempt().await.is_err() || member.is_pending_voter() {
        if !replication.sleep(RETRY_INTERVAL).await {
            return false;
        }
        tracing::info!(
            "applied-index" = member.applied_index(),
            "has-leader" = replication.leader().is_some(),
            "pending-voter" = member.is_pending_voter(),
            "catching up before serving clients"
        );
    }
    true
}

/// Sets the root password from `--root-password-file`, retrying until there is a quorum.
pub async fn set_root_password(member: &Member, password: &str) {
    while !member.replication.is_stopping() {
        match member.keyspace.set_root_password(password).await {
            Ok(true) => {
                tracing::warn!("changed the root password to the one in --root-password-file");
                return;
            }
            Ok(false) => return,
            // Retrying cannot fix this kind of error, such as a password that is too long.
            Err(error @ RequestError::Unknown(_)) => {
                tracing::error!(%error, "cannot set the root password");
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "failed to set the root password, will try again");
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// On the leader, revokes expired leases and checkpoints the others.
pub async fn expire_leases(member: Arc<Member>) {
    let mut ticks = tokio::time::interval(LEASE_TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        if member.replication.is_stopping() {
            return;
        }
        if !member.replication.is_leader() {
            continue;
        }

        let term = member.replication.term();
        let checkpoints = member.keyspace.leases().due_checkpoints(term);
        if !checkpoints.is_empty() {
            let request = LeaseCheckpointRequest { checkpoints };
            let keyspace = Arc::clone(&member.keyspace);
            // A lost checkpoint is harmless: the next one is due in five minutes.
            tokio::spawn(async move {
                let proposal = keyspace.propose(request, &Credentials::None);
                proposal.await.map(drop)
            });
        }

        let timeout = member.replication.request_timeout();
        let revoked =
            leadership::revoke_due_leases(&member.keyspace, term, timeout, REVOKES_PER_TICK).await;
        METRICS.leases_expired.inc_by(revoked);
    }
}

/// Removes expired tokens.
pub async fn expire_tokens(member: Arc<Member>) {
    let mut ticks = tokio::time::interval(TOKEN_SWEEP_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !member.replication.is_stopping() {
        ticks.tick().await;
        member.keyspace.auth().remove_expired_tokens();
    }
}

/// Closes watch streams whose clients have stopped reading, when other watches need the memory of
/// their unread events, or when those events keep disk space in use.
async fn evict_stalled_watches(member: Arc<Member>) {
    let started = tokio::time::Instant::now();
    while !member.replication.is_stopping() {
        tokio::time::sleep(STALLED_WATCH_INTERVAL).await;

        let hub = member.keyspace.hub();
        if let streams @ 1.. = hub.evict_stalled_streams(started.elapsed()) {
            tracing::warn!(
                streams,
                "closed watch streams whose clients have stopped reading, to free the memory or \
                 the disk space of their unread events"
            );
        }
    }
}

/// Drives the watch hub's periodic progress notifications.
pub async fn notify_watch_progress(member: Arc<Member>) {
    let started = tokio::time::Instant::now();
    let mut ticks = tokio::time::interval(member.options.watch_progress_interval / PROGRESS_TICKS);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while !member.replication.is_stopping() {
        ticks.tick().await;
        let tick_started = tokio::time::Instant::now();
        member.keyspace.hub().tick(started.elapsed());
        METRICS
            .watch_progress
            .observe(tick_started.elapsed().as_secs_f64());
    }
}

/// Raises the NOSPACE alarm when the store reaches this member's quota.
pub async fn monitor_quota(member: Arc<Member>) {
    loop {
        tokio::select! {
            () = member.keyspace.space().wait_until_over_quota() => {}
            () = member.replication.stopped() => return,
        }
        if member.keyspace.alarms().is_nospace() || member.keyspace.space().has_room_for(0) {
            continue;
        }
        if let Err(error) = member.keyspace.raise_no_space_if_full(0).await {
            tracing::warn!(%error, "the store is over its quota, and raising the NOSPACE alarm failed");
            tokio::time::sleep(RETRY_INTERVAL).await;
            member.keyspace.space().report_if_over_quota();
        }
    }
}

/// Warns every ten minutes while at least 80% of the file descriptors are in use.
pub async fn monitor_file_descriptors(member: Arc<Member>) {
    loop {
        if let (Some(used), Some(limit)) = (process::open_files(), process::open_files_max())
            && used >= limit / 5 * 4
        {
            tracing::warn!(used, limit, "80% of file descriptors are used");
        }
        tokio::select! {
            () = tokio::time::sleep(FILE_DESCRIPTOR_CHECK_INTERVAL) => {}
            () = member.replication.stopped() => return,
        }
    }
}

/// Defragments the store at startup, if `--bootstrap-defrag-threshold-megabytes` is reached.
pub async fn defragment_at_start(member: Arc<Member>) {
    if let Err(error) = member.defragment_at_start().await {
        tracing::error!(%error, "failed to defragment at startup");
    }
}
