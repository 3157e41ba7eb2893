//! Each member checks its own `--mirror-endpoints`, and reports the result in its status. The
//! leader collects these reports.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use metastore_keyspace::mirror::{ENDPOINT_PROBLEM_PREFIX, EndpointProblem};
use metastore_proto::MemberId;
use tokio::time::Instant;

use crate::Mirror;
use crate::source::EndpointCheck;

/// How often a member checks its endpoints.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member may take to notice that its endpoints work, or that all of them are silent.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(3);
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for a member's report in the mirror status, for which clients wait 2 s.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The problem that a member reports if it finds no server at any address of the source.
const SILENT: &str = "no endpoint responds";
/// The prefix of the problem that a member reports if its endpoints have all been restored or
/// compacted.
const HISTORY_LOST: &str = "no endpoint continues the mirrored history: ";

/// A member, and the problem with its endpoints, if any.
type Report = (MemberId, Option<String>);

impl Mirror {
    /// Checks the endpoints periodically. This also keeps a connection to each of them, so that a
    /// leader change or a failover needs no new connection.
    pub(crate) async fn check_endpoints(self: Arc<Self>) {
        let tracker = self.keyspace.mirror();
        let mut verified_revision = None;
        loop {
            tracker.wait_until_mirroring().await;
            let revision = self.keyspace.reader().revision();
            let verify_again = verified_revision != Some(revision) || tracker.stall().is_some();

            let check = async {
                let check = self.source.check_endpoints(verify_again).await;
                // Update the source's client URLs before reporting, so that a member that reports
                // no problem already knows them.
                if check.has_usable_endpoint
                    && let Err(error) = self.source.update_advertised_urls().await
                {
                    tracing::debug!(%error, "cannot list the source cluster's members");
                }
                self.endpoint_problem(check).await
            };
            tokio::select! {
                problem = check => {
                    verified_revision = problem.is_none().then_some(revision);
                    tracker.set_endpoint_problem(problem);
                }
                () = tracker.wait_until_authoritative() => {}
            }

            if !self.keyspace.replication().sleep(CHECK_INTERVAL).await {
                return;
            }
            if tracker.is_authoritative() {
                self.source.forget_advertised_urls();
            }
        }
    }

    async fn endpoint_problem(&self, check: EndpointCheck) -> Option<EndpointProblem> {
        let wrong_cluster = check.wrong_cluster_error().map(|error| error.to_string());
        let is_stall = wrong_cluster.is_some() && !check.has_usable_endpoint;
        let has_usable_endpoint = check.has_usable_endpoint;

        // A member of the source may be down or frozen while others work. A server that responds,
        // but cannot be verified, may belong to another cluster.
        let errors = check.errors.iter().map(|(endpoint, error)| async move {
            let is_problem = !has_usable_endpoint || self.source.responds(endpoint).await;
            is_problem.then(|| format!("{endpoint}: {error}"))
        });
        let errors = join_all(errors).await.into_iter().flatten();
        let details = wrong_cluster
            .into_iter()
            .chain(errors)
            .collect::<Vec<_>>()
            .join("; ");

        let reason = if details.is_empty() {
            return None;
        } else if has_usable_endpoint {
            format!("some endpoints are not usable: {details}")
        } else if check.has_only_history_errors() {
            format!("{HISTORY_LOST}{details}")
        } else if !is_stall && self.source.signs_of_life().await.is_empty() {
            SILENT.to_owned()
        } else {
            format!("no endpoint is usable: {details}")
        };
        Some(EndpointProblem { reason, is_stall })
    }

    /// Returns the reason if all running members find that none of their endpoints continues the
    /// history. If only some members find that, the cause may be a mistake in their flags.
    pub(crate) async fn lost_history(&self) -> Option<String> {
        let reports = self.reports(REPORT_TIMEOUT).await.into_iter();
        let reasons =
            reports.map(|(_, problem)| problem.filter(|problem| problem.starts_with(HISTORY_LOST)));
        reasons.collect::<Option<Vec<_>>>()?.pop()
    }

    /// Why the mirror is stalled, and which members have a problem with their endpoints.
    pub async fn problems(&self) -> Vec<String> {
        let reports = self.reports(REPORT_TIMEOUT).await;
        let stall = self.keyspace.mirror().stall().map(|stall| stall.reason);
        stall
            .into_iter()
            .chain(describe_problems(reports))
            .collect()
    }

    /// Returns the problems that members still have with their endpoints after
    /// [`RECOVERY_TIMEOUT`].
    pub(crate) async fn lasting_endpoint_problems(&self) -> Vec<String> {
        describe_problems(self.wait_for_reports(None, RECOVERY_TIMEOUT).await).collect()
    }

    /// Returns the evidence that the source may still be running. Empty if no member that is up
    /// finds a server at an endpoint, or at a URL that the source has advertised.
    pub(crate) async fn signs_of_a_running_source(&self) -> Vec<String> {
        let responding = self.source.signs_of_life().await;
        if !responding.is_empty() {
            return responding;
        }

        // Ask the other members too, because this member's network or flags may be the reason why
        // it gets no response.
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

    /// The reports of all members that are running. A member that is down checks its endpoints
    /// before it uses them again.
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
            let Ok(Ok(status)) = status else {
                let is_running = replication.peer_health.active_for(member).is_some();
                return is_running.then(|| (member, Some("its status is unknown".to_owned())));
            };
            let problem = status
                .errors
                .iter()
                .find_map(|error| error.strip_prefix(ENDPOINT_PROBLEM_PREFIX));
            Some((member, problem.map(str::to_owned)))
        });
        join_all(reports).await.into_iter().flatten().collect()
    }
}

fn describe_problems(reports: Vec<Report>) -> impl Iterator<Item = String> {
    let reports = reports.into_iter();
    reports.filter_map(|(member, problem)| Some(format!("member {member:x}: {}", problem?)))
}
