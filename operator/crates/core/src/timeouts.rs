//! How long a member may take to start, catch up or recover.

use std::time::Duration;

use jiff::Timestamp;
use metastore_operator_api::ClusterSpec;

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

/// The timeouts that depend on the cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// How long a member may be unhealthy before it is replaced.
    pub(crate) unhealthy_after: Duration,
    /// How long a member may take to serve with a new template, once its Pod is set up.
    pub(crate) restart: Duration,
    /// How long a learner may take to catch up. A repair is as much work, so it gets the same time.
    pub(crate) catch_up: Duration,
}

impl Timeouts {
    pub(crate) fn new(spec: &ClusterSpec) -> Self {
        let policy = &spec.recovery.member_replacement;
        let unhealthy_after = policy.unhealthy_after.or(DEFAULT_UNHEALTHY_AFTER);
        Self {
            unhealthy_after,
            restart: RESTART_TIMEOUT.min(unhealthy_after),
            catch_up: policy.learner_stuck_after.or(DEFAULT_CATCH_UP_TIMEOUT),
        }
    }
}

/// Whether `limit` has elapsed since `since`. False if the clock has jumped back before `since`.
pub(crate) fn has_elapsed(now: Timestamp, since: Timestamp, limit: Duration) -> bool {
    now > since && now.duration_since(since).unsigned_abs() >= limit
}
