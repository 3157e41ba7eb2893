//! Each member checks its own `--mirror-endpoints`, and reports the result in its status. The
//! leader collects these reports.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use metastore_keyspace::mirror::{ENDPOINT_PROBLEM_PREFIX, EndpointProblem};
use metastore_proto::MemberId;
use tokio::time::Instant;

use crate::Mirror;

/// How often a member checks its endpoints.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member may take to notice that its endpoints work, or that all of them are silent.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a member's report in the mirror status, for which clients wait 2 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The problem of a member that gets neither a response nor an error from any endpoint.
const SILENT: &str = "no endpoint responds";

/// A member, and the problem with its endpoints, if any.
type Report = (MemberId, Option<String>);

impl Mirror {
    /// Checks the endpoints periodically. This also keeps a connection to each of them, so that a
    /// leader change or a failover needs no new connection.
    pub(crate) async fn check_endpoints(self: Arc<Self>) {
        let tracker = self.keyspace.mirror();
        loop {
            tracker.wait_until_mirroring().await;
            tokio::select! {
                problem = self.endpoint_problem() => tracker.set_endpoint_problem(problem),
                () = tracker.wait_until_authoritative() => {}
            }
            if !self.keyspace.replication().sleep(CHECK_INTERVAL).await {
                return;
            }
        }
    }

    async fn endpoint_problem(&self) -> Option<EndpointProblem> {
        let check = self.source.check_endpoints().await;
        if let Some(error) = check.wrong_cluster_error() {
            let is_stall = !check.has_usable_endpoint;
            return Some(EndpointProblem { reason: error.to_string(), is_stall });
        }
        if check.has_usable_endpoint {
            return None;
        }

        let reason = if self.source.responding_endpoints().await.is_empty() {
            SILENT.to_owned()
        } else {
            format!("no endpoint is usable: {}", check.errors.join("; "))
        };
        Some(EndpointProblem { reason, is_stall: false })
    }

    /// Why the mirror is stalled, and which members have a problem with their endpoints.
    pub async fn problems(&self) -> Vec<String> {
        let reports = self.reports(REPORT_TIMEOUT).await;
        let stall = self.keyspace.mirror().stall().map(|stall| stall.reason);
        stall.into_iter().chain(describe_problems(reports)).collect()
    }

    /// The problems that members have with their endpoints, unless they end shortly.
    pub(crate) async fn lasting_endpoint_problems(&self) -> Vec<String> {
        describe_problems(self.wait_for_reports(None, RECOVERY_TIMEOUT).await).collect()
    }

    /// Returns the evidence that the source may still be running. Empty if no member that is up
    /// gets anything from any endpoint, not even an error.
    pub(crate) async fn signs_of_a_running_source(&self) -> Vec<String> {
        let responding = self.source.responding_endpoints().await;
        if !responding.is_empty() {
            return responding;
        }

        // The fault may be in this member's network or flags.
        let reports = self.wait_for_reports(Some(SILENT), SILENCE_TIMEOUT).await;
        let describe = |(member, problem): Report| match problem {
            None => format!("member {member:x} reaches it"),
            Some(problem) => format!("member {member:x} reports: {problem}"),
        };
        reports.into_iter().map(describe).collect()
    }

    /// Waits until all members report `expected`. After `timeout`, returns the other reports.
    async fn wait_for_reports(&self, expected: Option<&str>, timeout: Duration) -> Vec<Report> {
        let replication = self.keyspace.replication();
        let deadline = Instant::now() + timeout;
        loop {
            let mut reports = self.reports(replication.status_timeout()).await;
            reports.retain(|(_, problem)| problem.as_deref() != expected);
            if reports.is_empty()
                || Instant::now() >= deadline
                || !replication.sleep(REPORT_POLL_INTERVAL).await
            {
                return reports;
            }
        }
    }

    /// The reports of all members that respond. A member that is down checks its endpoints before
    /// it uses them again.
    async fn reports(&self, timeout: Duration) -> Vec<Report> {
        let replication = self.keyspace.replication();
        let status = replication.status();
        let members = status.voters.union(&status.learners).copied();
        let reports = members.map(|member| async move {
            if member == replication.member_id {
                let problem = self.keyspace.mirror().endpoint_problem();
                return Some((member, problem.map(|problem| problem.reason)));
            }
            let status = tokio::time::timeout(timeout, replication.peer_status(member)).await;
            let errors = status.ok()?.ok()?.errors;
            let problem =
                errors.iter().find_map(|error| error.strip_prefix(ENDPOINT_PROBLEM_PREFIX));
            Some((member, problem.map(str::to_owned)))
        });
        join_all(reports).await.into_iter().flatten().collect()
    }
}

fn describe_problems(reports: Vec<Report>) -> impl Iterator<Item = String> {
    let reports = reports.into_iter();
    reports.filter_map(|(member, problem)| Some(format!("member {member:x}: {}", problem?)))
}
