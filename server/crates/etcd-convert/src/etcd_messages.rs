//! The subset of etcd's stored messages that MetaStore reads and writes.
//!
//! Members are JSON in etcd's database; everything else is protobuf. Field numbers and JSON names
//! match etcd's.

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::internal::MemberRecord;
use prost::{DecodeError, Message};
use serde::{Deserialize, Serialize};

/// `leasepb.Lease`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct StoredLease {
    /// The lease's id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted time to live in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The remaining TTL in seconds at the last checkpoint, or 0 if there was no checkpoint.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// A member as stored in the `members` bucket and in `ConfChange.Context`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredMember {
    /// The member's id.
    pub id: u64,
    /// Its peer URLs.
    #[serde(rename = "peerURLs", deserialize_with = "nullable")]
    pub peer_urls: Vec<String>,
    /// Whether it is a learner.
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Its name; empty until it has started.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Its client URLs; none until it has started.
    #[serde(
        rename = "clientURLs",
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "nullable"
    )]
    pub client_urls: Vec<String>,
}

/// `raftpb.ConfState` in the `meta` bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredConfState {
    /// The voters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub voters: Vec<u64>,
    /// The learners.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub learners: Vec<u64>,
    /// For joint consensus, which etcd does not use.
    pub auto_leave: bool,
}

/// The value of the `downgrade` key in the `cluster` bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredDowngrade {
    /// The version to which the cluster is being downgraded.
    #[serde(rename = "target-version")]
    pub target_version: String,
    /// Whether a downgrade is in progress.
    pub enabled: bool,
}

/// Go encodes a nil slice as `null`.
fn nullable<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    Ok(Option::<Vec<String>>::deserialize(deserializer)?.unwrap_or_default())
}

impl From<&MemberRecord> for StoredMember {
    fn from(record: &MemberRecord) -> Self {
        let MemberRecord {
            id,
            name,
            peer_urls,
            client_urls,
            is_learner,
        } = record.clone();
        Self {
            id,
            peer_urls,
            is_learner,
            name,
            client_urls,
        }
    }
}

impl From<StoredMember> for MemberRecord {
    fn from(member: StoredMember) -> Self {
        let StoredMember {
            id,
            peer_urls,
            is_learner,
            name,
            client_urls,
        } = member;
        Self {
            id,
            name,
            peer_urls,
            client_urls,
            is_learner,
        }
    }
}

/// A member's key in the `members` bucket.
pub fn member_key(id: u64) -> String {
    format!("{id:x}")
}

/// `etcdserverpb.Request`, a v2 request. etcd 3.4 and 3.5 use it to publish member attributes and
/// the cluster version.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdV2Request {
    /// `PUT`, `POST`, `DELETE`, `QGET` or `SYNC`.
    #[prost(string, tag = "2")]
    pub method: String,
    /// Cluster data is under `/0`, and client data under `/1`.
    #[prost(string, tag = "3")]
    pub path: String,
    #[prost(string, tag = "4")]
    pub value: String,
}

/// The importable subset of `etcdserverpb.InternalRaftRequest`. At most one request is set. If none
/// is, the request is of an unknown kind.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdRequest {
    #[prost(message, optional, tag = "100")]
    pub header: Option<EtcdRequestHeader>,
    #[prost(message, optional, tag = "2")]
    pub v2: Option<EtcdV2Request>,
    /// Range; has no effect.
    #[prost(message, optional, tag = "3")]
    pub range: Option<pb::RangeRequest>,
    #[prost(message, optional, tag = "4")]
    pub put: Option<pb::PutRequest>,
    #[prost(message, optional, tag = "5")]
    pub delete_range: Option<pb::DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    pub txn: Option<pb::TxnRequest>,
    #[prost(message, optional, tag = "7")]
    pub compaction: Option<pb::CompactionRequest>,
    #[prost(message, optional, tag = "8")]
    pub lease_grant: Option<pb::LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    pub lease_revoke: Option<pb::LeaseRevokeRequest>,
    #[prost(message, optional, tag = "10")]
    pub alarm: Option<pb::AlarmRequest>,
    #[prost(message, optional, tag = "11")]
    pub lease_checkpoint: Option<pb::LeaseCheckpointRequest>,
    #[prost(message, optional, tag = "1000")]
    pub auth_enable: Option<pb::AuthEnableRequest>,
    #[prost(message, optional, tag = "1011")]
    pub auth_disable: Option<pb::AuthDisableRequest>,
    /// Issues a token. Tokens do not survive a restart.
    #[prost(message, optional, tag = "1012")]
    pub authenticate: Option<EtcdAuthenticate>,
    #[prost(message, optional, tag = "1013")]
    pub auth_status: Option<EtcdReadOnlyRequest>,
    #[prost(message, optional, tag = "1102")]
    pub auth_user_get: Option<EtcdReadOnlyRequest>,
    #[prost(message, optional, tag = "1106")]
    pub auth_user_list: Option<EtcdReadOnlyRequest>,
    #[prost(message, optional, tag = "1107")]
    pub auth_role_list: Option<EtcdReadOnlyRequest>,
    #[prost(message, optional, tag = "1202")]
    pub auth_role_get: Option<EtcdReadOnlyRequest>,
    #[prost(message, optional, tag = "1100")]
    pub auth_user_add: Option<pb::AuthUserAddRequest>,
    #[prost(message, optional, tag = "1101")]
    pub auth_user_delete: Option<pb::AuthUserDeleteRequest>,
    #[prost(message, optional, tag = "1103")]
    pub auth_user_change_password: Option<pb::AuthUserChangePasswordRequest>,
    #[prost(message, optional, tag = "1104")]
    pub auth_user_grant_role: Option<pb::AuthUserGrantRoleRequest>,
    #[prost(message, optional, tag = "1105")]
    pub auth_user_revoke_role: Option<pb::AuthUserRevokeRoleRequest>,
    #[prost(message, optional, tag = "1200")]
    pub auth_role_add: Option<pb::AuthRoleAddRequest>,
    #[prost(message, optional, tag = "1201")]
    pub auth_role_delete: Option<pb::AuthRoleDeleteRequest>,
    #[prost(message, optional, tag = "1203")]
    pub auth_role_grant_permission: Option<pb::AuthRoleGrantPermissionRequest>,
    #[prost(message, optional, tag = "1204")]
    pub auth_role_revoke_permission: Option<pb::AuthRoleRevokePermissionRequest>,
    /// The version that all members run.
    #[prost(message, optional, tag = "1300")]
    pub cluster_version_set: Option<EtcdClusterVersionSet>,
    /// A member's name and client URLs.
    #[prost(message, optional, tag = "1301")]
    pub member_attributes_set: Option<EtcdMemberAttributesSet>,
    /// Enables or cancels a downgrade.
    #[prost(message, optional, tag = "1302")]
    pub downgrade_info_set: Option<EtcdDowngradeInfoSet>,
}

/// `membershippb.DowngradeInfoSetRequest`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdDowngradeInfoSet {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    /// The target version.
    #[prost(string, tag = "2")]
    pub version: String,
}

impl EtcdRequest {
    /// Decodes an entry's data. etcd 3.4 and 3.5 also log bare v2 requests. Those fail to decode as
    /// `InternalRaftRequest`, because their field 2 is a string rather than a message.
    ///
    /// # Errors
    /// [`DecodeError`] if the data is neither kind of request. Treat the entry as corrupt.
    pub fn from_entry_data(data: Bytes) -> Result<Self, DecodeError> {
        Self::decode(data.clone()).or_else(|error| match EtcdV2Request::decode(data) {
            Ok(request) if request.path.starts_with('/') || request.method == "SYNC" => Ok(Self {
                v2: Some(request),
                ..Self::default()
            }),
            _ => Err(error),
        })
    }

    /// Whether the request changes nothing: etcd sends some reads through its log.
    pub fn has_no_effect(&self) -> bool {
        self.range.is_some()
            || self.authenticate.is_some()
            || self.auth_status.is_some()
            || self.auth_user_get.is_some()
            || self.auth_user_list.is_some()
            || self.auth_role_list.is_some()
            || self.auth_role_get.is_some()
    }
}

/// A read-only request, whose contents are irrelevant.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct EtcdReadOnlyRequest {}

/// `etcdserverpb.InternalAuthenticateRequest`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdAuthenticate {
    #[prost(string, tag = "1")]
    pub name: String,
}

/// `etcdserverpb.RequestHeader`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdRequestHeader {
    #[prost(uint64, tag = "1")]
    pub id: u64,
    #[prost(string, tag = "2")]
    pub username: String,
    /// The auth revision at which the permission was checked.
    #[prost(uint64, tag = "3")]
    pub auth_revision: u64,
}

/// `membershippb.ClusterVersionSetRequest`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdClusterVersionSet {
    #[prost(string, tag = "1")]
    pub version: String,
}

/// `membershippb.ClusterMemberAttrSetRequest`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdMemberAttributesSet {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(message, optional, tag = "2")]
    pub attributes: Option<EtcdMemberAttributes>,
}

/// `membershippb.Attributes`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdMemberAttributes {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(string, repeated, tag = "2")]
    pub client_urls: Vec<String>,
}

/// The JSON in `ConfChange.Context`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct EtcdConfChangeContext {
    #[serde(flatten)]
    pub member: StoredMember,
    /// Whether a learner becomes a voter.
    #[serde(rename = "isPromote")]
    pub is_promote: bool,
}
