//! Duration histograms by request kind and outcome.

use std::sync::OnceLock;

use metastore_proto::internal::command::Request;
use prometheus::{Histogram, HistogramVec, Registry};

use super::metric::{Handle, Metric};
use crate::recent::Latencies;

/// The kind of a request. The variant names are etcd's and appear in labels.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug)]
pub enum RequestKind {
    Range,
    ReadonlyTxn,
    Put,
    DeleteRange,
    Txn,
    Compaction,
    LeaseGrant,
    LeaseRevoke,
    LeaseCheckpoint,
    Alarm,
    ClusterMemberAttrSet,
    ClusterVersionSet,
    DowngradeInfoSet,
    Authenticate,
    AuthEnable,
    AuthDisable,
    AuthUserAdd,
    AuthUserDelete,
    AuthUserChangePassword,
    AuthUserGrantRole,
    AuthUserRevokeRole,
    AuthRoleAdd,
    AuthRoleGrantPermission,
    AuthRoleRevokePermission,
    AuthRoleDelete,
    AuthStatus,
    AuthUserGet,
    AuthUserList,
    AuthRoleGet,
    AuthRoleList,
    Other,
}

const KINDS: usize = RequestKind::Other as usize + 1;

/// The kind of a replicated request.
#[must_use]
pub const fn request_kind(request: &Request) -> RequestKind {
    use RequestKind as Kind;
    match request {
        Request::Put(_) => Kind::Put,
        Request::DeleteRange(_) => Kind::DeleteRange,
        Request::Txn(_) => Kind::Txn,
        Request::Compaction(_) => Kind::Compaction,
        Request::LeaseGrant(_) => Kind::LeaseGrant,
        Request::LeaseRevoke(_) => Kind::LeaseRevoke,
        Request::LeaseCheckpoint(_) => Kind::LeaseCheckpoint,
        Request::Alarm(_) => Kind::Alarm,
        Request::MemberPublish(_) | Request::MemberUpdate(_) => Kind::ClusterMemberAttrSet,
        Request::ClusterVersionSet(_) => Kind::ClusterVersionSet,
        Request::DowngradeInfoSet(_) => Kind::DowngradeInfoSet,
        Request::Authenticate(_) => Kind::Authenticate,
        Request::AuthEnable(_) => Kind::AuthEnable,
        Request::AuthDisable(_) => Kind::AuthDisable,
        Request::AuthUserAdd(_) => Kind::AuthUserAdd,
        Request::AuthUserDelete(_) => Kind::AuthUserDelete,
        Request::AuthUserChangePassword(_) => Kind::AuthUserChangePassword,
        Request::AuthUserGrantRole(_) => Kind::AuthUserGrantRole,
        Request::AuthUserRevokeRole(_) => Kind::AuthUserRevokeRole,
        Request::AuthRoleAdd(_) => Kind::AuthRoleAdd,
        Request::AuthRoleGrantPermission(_) => Kind::AuthRoleGrantPermission,
        Request::AuthRoleRevokePermission(_) => Kind::AuthRoleRevokePermission,
        Request::AuthRoleDelete(_) => Kind::AuthRoleDelete,
        _ => Kind::Other,
    }
}

/// One metric's histograms by kind and success. Each is created on first use, so that unused ones
/// are not exported.
pub struct DurationHistograms {
    vector: HistogramVec,
    has_version_label: bool,
    children: [[OnceLock<Histogram>; 2]; KINDS],
    /// Recent latencies across all request kinds, with finer buckets than etcd's.
    pub recent: Latencies,
}

impl Handle for DurationHistograms {
    fn register_in(metric: &Metric, registry: &Registry) -> Self {
        Self {
            vector: HistogramVec::register_in(metric, registry),
            has_version_label: metric.labels.contains(&"version"),
            children: [const { [const { OnceLock::new() }; 2] }; KINDS],
            recent: Latencies::default(),
        }
    }
}

impl DurationHistograms {
    /// Records a duration.
    pub fn observe(&self, kind: RequestKind, success: bool, seconds: f64) {
        self.recent.observe(seconds);
        self.children[kind as usize][usize::from(success)]
            .get_or_init(|| {
                let labels = ["v3", &format!("{kind:?}"), &success.to_string()];
                let first_label = usize::from(!self.has_version_label);
                self.vector.with_label_values(&labels[first_label..])
            })
            .observe(seconds);
    }
}
