//! The cluster version, and downgrades.
//!
//! The leader polls the members for their versions. It sets the cluster version to the lowest,
//! raises it once all have upgraded, and lowers it for a downgrade. The downgrade ends when every
//! member runs the target version.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::downgrade_request::DowngradeAction;
use metastore_proto::etcdserverpb::{DowngradeRequest, DowngradeResponse};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{ClusterVersionSet, DowngradeInfoSet};
use metastore_proto::version::Version;
use metastore_proto::{RequestError, version};
use metastore_raft_client::PeerCall;

use crate::Member;

/// How often the leader polls the members' versions, as in etcd's `monitorVersionInterval`.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// The poll interval while the members of a new cluster are starting.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The poll interval until a new cluster has applied its initial member list.
const BOOTSTRAP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// After this many polls, a new cluster stops waiting for all members and uses [`Version::OLDEST`].
const INITIAL_POLLS: u32 = 5;

/// Parses a downgrade target, `major.minor[.patch]`, ignoring the patch.
fn parse_target(text: &str) -> Result<Version, EtcdError> {
    text.parse()
        .or_else(|()| format!("{text}.0").parse())
        .map(Version::to_cluster_version)
        .map_err(|()| EtcdError::WrongDowngradeVersionFormat)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VersionDecision {
    Keep,
    Set(Version),
    /// The downgrade target is invalid for the cluster or its members.
    InvalidTarget,
}

/// Decides the cluster version. `lowest` is the lowest member version, or `None` if a member did
/// not respond.
fn decide_cluster_version(
    cluster: Option<Version>,
    lowest: Option<Version>,
    target: Option<Version>,
) -> VersionDecision {
    let Some(cluster) = cluster else {
        return VersionDecision::Set(lowest.unwrap_or(Version::OLDEST).to_cluster_version());
    };
    let Some(lowest) = lowest.map(Version::to_cluster_version) else {
        return VersionDecision::Keep;
    };
    match target {
        Some(target) if target == cluster => VersionDecision::Keep,
        Some(target) if target != cluster.previous_minor() || target != lowest.previous_minor() => {
            VersionDecision::InvalidTarget
        }
        Some(target) => VersionDecision::Set(target),
        None if cluster.has_same_major(lowest) && cluster < lowest => VersionDecision::Set(lowest),
        None => VersionDecision::Keep,
    }
}

/// Whether all members run the downgrade target. `None` means that a member did not respond.
fn is_downgraded(target: Version, members: &[Option<Version>]) -> bool {
    members
        .iter()
        .all(|member| member.is_some_and(|version| version.to_cluster_version() == target))
}

impl Member {
    /// Handles the Downgrade RPC.
    ///
    /// # Errors
    /// `WrongDowngradeVersionFormat` or `InvalidDowngradeTargetVersion`: fix the request.
    /// `DowngradeInProcess`: cancel the running downgrade first. `ClusterVersionUnavailable` or
    /// a timeout: retry.
    pub async fn downgrade(
        &self,
        request: &DowngradeRequest,
    ) -> Result<DowngradeResponse, RequestError> {
        let result = match DowngradeAction::try_from(request.action) {
            Ok(DowngradeAction::Validate) => {
                return self.validate_downgrade(&request.version).await;
            }
            Ok(DowngradeAction::Enable) => self.enable_downgrade(&request.version).await,
            Ok(DowngradeAction::Cancel) => {
                // etcd logs a failed cancellation but still reports success.
                if let Err(error) = self.cancel_downgrade().await {
                    tracing::warn!(%error, "failed to cancel downgrade");
                }
                Ok(self.downgrade_response())
            }
            Err(_) => {
                let text = "etcdserver: unknown method".to_owned();
                return Err(RequestError::Unknown(text));
            }
        };
        if let Err(error) = &result {
            tracing::warn!(%error, "reject downgrade request");
        }
        result
    }

    async fn validate_downgrade(&self, target: &str) -> Result<DowngradeResponse, RequestError> {
        let target = parse_target(target)?;
        if self.member_list.current().version().is_none() {
            return Err(EtcdError::ClusterVersionUnavailable.into());
        }
        self.check_downgrade(target).await?;
        Ok(self.downgrade_response())
    }

    async fn check_downgrade(&self, target: Version) -> Result<(), RequestError> {
        self.replication.linearize().await?;
        let member_list = self.member_list.current();
        let cluster = member_list
            .version()
            .ok_or(EtcdError::ClusterVersionUnavailable)?;
        if target != cluster.previous_minor() {
            return Err(EtcdError::InvalidDowngradeTargetVersion.into());
        }
        if member_list.downgrade_target.is_some() {
            return Err(EtcdError::DowngradeInProcess.into());
        }
        Ok(())
    }

    async fn enable_downgrade(&self, target: &str) -> Result<DowngradeResponse, RequestError> {
        let target = parse_target(target)?;
        self.check_downgrade(target).await?;
        self.set_downgrade(Some(target)).await?;
        Ok(self.downgrade_response())
    }

    async fn cancel_downgrade(&self) -> Result<(), RequestError> {
        self.replication.linearize().await?;
        if self.member_list.current().downgrade_target.is_none() {
            return Err(EtcdError::NoInflightDowngrade.into());
        }
        self.set_downgrade(None).await
    }

    async fn set_downgrade(&self, target: Option<Version>) -> Result<(), RequestError> {
        let request = DowngradeInfoSet {
            enabled: target.is_some(),
            target_version: target.map(|target| target.to_string()).unwrap_or_default(),
        };
        self.propose(Request::DowngradeInfoSet(request))
            .await
            .map(drop)
    }

    fn downgrade_response(&self) -> DowngradeResponse {
        let version = self.member_list.current().version();
        DowngradeResponse {
            header: Some(self.keyspace.header()),
            version: version.map(Version::major_minor).unwrap_or_default(),
        }
    }

    /// The versions of all members, with `None` for those that do not respond.
    async fn member_versions(&self) -> Vec<Option<Version>> {
        let member_list = self.member_list.current();
        let requests = member_list.members.keys().map(|member| async move {
            if *member == self.replication.member_id {
                return version::ETCD_VERSION.parse().ok();
            }
            let call = PeerCall::ServerVersion as u32;
            let timeout = self.replication.status_timeout();
            let consensus = &self.replication.consensus;
            let response = consensus.call_peer(*member, call, Bytes::new(), timeout);
            let response = response.await.ok()?;
            std::str::from_utf8(&response).ok()?.parse().ok()
        });
        futures::future::join_all(requests).await
    }

    /// Polls all members and updates the cluster version if needed. A new cluster waits for every
    /// member to respond, unless `grace_expired`.
    async fn update_cluster_version(&self, grace_expired: bool) {
        let versions = self.member_versions().await;
        let lowest = if versions.contains(&None) {
            None
        } else {
            versions.into_iter().flatten().min()
        };
        let member_list = self.member_list.current();
        let cluster = member_list.version();
        if cluster.is_none() && lowest.is_none() && !grace_expired {
            return;
        }
        match decide_cluster_version(cluster, lowest, member_list.downgrade_version()) {
            VersionDecision::Keep => {}
            VersionDecision::Set(version) => self.set_cluster_version(cluster, version).await,
            VersionDecision::InvalidTarget => tracing::error!(
                "downgrade-target" = member_list.downgrade_target,
                "cluster-version" = member_list.cluster_version,
                "Cannot downgrade from cluster-version to downgrade-target"
            ),
        }
    }

    async fn set_cluster_version(&self, before: Option<Version>, version: Version) {
        match before {
            None => tracing::info!(
                "cluster-version" = version.major_minor(),
                "setting the initial cluster version"
            ),
            Some(before) => tracing::info!(
                from = before.major_minor(),
                to = version.major_minor(),
                "changing the cluster version"
            ),
        }
        let set = ClusterVersionSet {
            version: version.to_string(),
        };
        match self.propose(Request::ClusterVersionSet(set)).await {
            Ok(_) => {
                tracing::info!(
                    "cluster-version" = version.major_minor(),
                    "cluster version is updated"
                )
            }
            Err(error) => tracing::warn!(%error, "failed to update cluster version"),
        }
    }
}

/// On the leader, keeps the cluster version up to date.
pub async fn monitor_cluster_version(member: Arc<Member>) {
    let mut status = member.replication.watch_status();
    let mut polls = 0;
    loop {
        if !member.replication.is_leader() {
            polls = 0;
            tokio::select! {
                elected = status.wait_for(|status| status.is_leader) => {
                    if elected.is_err() {
                        return;
                    }
                }
                () = member.replication.stopped() => return,
            }
        }

        // There are no members to poll until the bootstrap has been applied.
        let is_bootstrapped = !member.member_list.current().members.is_empty();
        if is_bootstrapped {
            polls += 1;
            member.update_cluster_version(polls > INITIAL_POLLS).await;
        }

        let is_decided = member.member_list.current().version().is_some();
        let delay = match (is_bootstrapped, is_decided) {
            (false, _) => BOOTSTRAP_POLL_INTERVAL,
            (true, false) => INITIAL_POLL_INTERVAL,
            (true, true) => POLL_INTERVAL,
        };
        if !member.replication.sleep(delay).await {
            return;
        }
    }
}

/// On the leader, ends a downgrade once all members run the target version.
pub async fn monitor_downgrade(member: Arc<Member>) {
    let Some(interval) = member.options.downgrade_check_interval else {
        return;
    };
    while member.replication.sleep(interval).await {
        let Some(target) = member.member_list.current().downgrade_version() else {
            continue;
        };
        if !member.replication.is_leader() {
            continue;
        }
        if !is_downgraded(target, &member.member_versions().await) {
            continue;
        }
        tracing::info!(
            "cluster-version" = target.to_string(),
            "the cluster has been downgraded"
        );
        if let Err(error) = member.cancel_downgrade().await {
            tracing::warn!(%error, "failed to cancel downgrade");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::VersionDecision::{InvalidTarget, Keep, Set};
    use super::*;

    fn version(text: &str) -> Option<Version> {
        Some(text.parse().expect("a version"))
    }

    fn decide(cluster: &str, lowest: &str, target: Option<Version>) -> VersionDecision {
        decide_cluster_version(version(cluster), version(lowest), target)
    }

    #[test]
    fn targets_are_parsed_as_in_etcd() {
        for (text, expected) in [
            ("3.6.0", "3.6.0"),
            ("3.6", "3.6.0"),
            ("3.6.9", "3.6.0"),
            ("3.6.0-alpha.0", "3.6.0"),
            ("3.6.0+build", "3.6.0"),
        ] {
            let parsed = parse_target(text).map(|version| version.to_string());
            assert_eq!(parsed, Ok(expected.to_owned()), "{text}");
        }
        for text in ["", "3", "nonsense", "3.6.0.1", "3.x", "v3.6.0", "3..0"] {
            assert_eq!(
                parse_target(text),
                Err(EtcdError::WrongDowngradeVersionFormat),
                "{text}"
            );
        }
    }

    #[test]
    fn the_cluster_version_is_the_lowest_of_the_members() {
        assert_eq!(
            decide_cluster_version(None, version("3.7.3"), None),
            Set(Version::new(3, 7))
        );
        assert_eq!(
            decide_cluster_version(None, None, None),
            Set(Version::OLDEST)
        );
        assert_eq!(decide("3.0.0", "3.7.3", None), Set(Version::new(3, 7)));
        assert_eq!(decide_cluster_version(version("3.0.0"), None, None), Keep);
        assert_eq!(decide("3.7.0", "3.7.3", None), Keep);
        // The version never decreases without a downgrade.
        assert_eq!(decide("3.7.0", "3.6.9", None), Keep);
    }

    #[test]
    fn a_downgrade_moves_the_cluster_version_one_minor_down() {
        let target = version("3.6.0");
        assert_eq!(decide("3.7.0", "3.7.3", target), Set(Version::new(3, 6)));
        assert_eq!(decide("3.6.0", "3.7.3", target), Keep);
        assert_eq!(decide("3.8.0", "3.7.3", target), InvalidTarget);
        // After a cancelled downgrade, the version rises again.
        assert_eq!(decide("3.6.0", "3.7.3", None), Set(Version::new(3, 7)));
    }

    #[test]
    fn a_downgrade_ends_when_every_member_runs_the_target() {
        let target = Version::new(3, 6);
        let old = version("3.6.9");
        assert!(is_downgraded(target, &[old, old, old]));
        assert!(!is_downgraded(target, &[old, version("3.7.3"), old]));
        assert!(!is_downgraded(target, &[old, None, old]));
    }
}
