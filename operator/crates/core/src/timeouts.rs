//! How long a member may take to start, catch up or recover.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::ClusterSpec;

use crate::observation::Observation;

/// How long a member may take to serve again after restarting with a new spec.
pub(crate) const RESTART_TIMEOUT: Duration = Duration::from_secs(120);
/// Time allowed for scheduling a Pod (possibly onto a new node), pulling its image and mounting its
/// volumes.
pub(crate) const POD_SETUP_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a kubelet may take to acknowledge a new or terminated Pod before its node is reported
/// as unresponsive.
pub(crate) const KUBELET_TIMEOUT: Duration = Duration::from_secs(30);
/// Fallback if `unhealthyAfter` is not a valid duration.
const DEFAULT_UNHEALTHY_AFTER: Duration = Duration::from_secs(300);
/// Fallback if `learnerStuckAfter` is not a valid duration.
const DEFAULT_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a starting member may take for each GiB of its store. With `InitialCorruptCheck`, it
/// hashes the whole store before it responds. This allows for 3.6 MB/s.
const LOAD_TIME_PER_GIB: Duration = Duration::from_secs(5 * 60);
/// How long a learner or a repair may take for each GiB of the store, which it receives as a
/// snapshot and then verifies. This allows for 0.9 MB/s.
const COPY_TIME_PER_GIB: Duration = Duration::from_secs(20 * 60);

/// The timeouts that depend on the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// How long a member may be unhealthy before it is replaced.
    pub(crate) unhealthy_after: Duration,
    /// How long a member may take to serve with a new template, once its Pod is set up.
    pub(crate) restart: Duration,
    /// How long a learner may take to catch up. A repair is as much work, so it gets the same time.
    pub(crate) catch_up: Duration,
    /// How long a running member may take to load the store. Members do not report their progress
    /// while they load the store or receive a snapshot, so `load` and `copy` are generous upper
    /// bounds.
    pub(crate) load: Duration,
    /// How long a running member may take to receive the store. At least `catch_up`.
    pub(crate) copy: Duration,
}

impl Timeouts {
    pub(crate) fn new(spec: &ClusterSpec, observed: &Observation) -> Self {
        let policy = &spec.recovery.member_replacement;
        let unhealthy_after = policy.unhealthy_after.or(DEFAULT_UNHEALTHY_AFTER);
        let catch_up = policy.learner_stuck_after.or(DEFAULT_CATCH_UP_TIMEOUT);

        // If the user has set a timeout below its default, it does not grow with the store.
        let mebibytes = store_mebibytes(observed);
        let grow = |per_gib: Duration, is_shortened: bool| {
            per_gib.saturating_mul(if is_shortened { 0 } else { mebibytes }) / 1024
        };

        Self {
            unhealthy_after,
            restart: RESTART_TIMEOUT.min(unhealthy_after),
            catch_up,
            load: grow(LOAD_TIME_PER_GIB, unhealthy_after < DEFAULT_UNHEALTHY_AFTER),
            copy: grow(COPY_TIME_PER_GIB, catch_up < DEFAULT_CATCH_UP_TIMEOUT).max(catch_up),
        }
    }
}

/// Returns the size of the largest member's store. While a single member restarts, only the last
/// status has it.
fn store_mebibytes(observed: &Observation) -> u32 {
    let current = observed.responses().map(|response| response.db_size_bytes);
    let previous = observed.previous_status.members.iter();
    let sizes = current.chain(previous.filter_map(|member| member.db_size_bytes));

    u32::try_from(sizes.fold(0, i64::max) >> 20).unwrap_or(u32::MAX)
}

/// Whether `limit` has elapsed since `since`. False if the clock has jumped back before `since`.
pub(crate) fn has_elapsed(now: Timestamp, since: Timestamp, limit: Duration) -> bool {
    now > since && now.duration_since(since).unsigned_abs() >= limit
}
