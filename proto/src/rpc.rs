//! The table of all RPCs that clients may call.
//!
//! Metrics, the JSON gateway and the retry policy are derived from it.
//! `server/crates/api/src/routes.rs` adds the access rules and handler of each RPC.

/// Which sides of a call are streaming.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallType {
    /// One request, one response.
    Unary,
    /// One request, many responses.
    ServerStream,
    /// Many requests, many responses.
    BidiStream,
}

/// The definition of an RPC.
#[derive(Debug)]
pub struct Rpc {
    position: usize,
    path: &'static str,
    call_type: CallType,
    is_idempotent: bool,
    json_paths: &'static [&'static str],
}

impl Rpc {
    /// The RPC's index in [`ALL`].
    pub const fn position(&self) -> usize {
        self.position
    }

    /// The HTTP/2 request path.
    pub const fn path(&self) -> &'static str {
        self.path
    }

    /// The service name and the method name.
    pub fn names(&self) -> (&'static str, &'static str) {
        self.path[1..]
            .split_once('/')
            .expect("an RPC path has the form /service/method")
    }

    /// Which sides of the call are streaming.
    pub const fn call_type(&self) -> CallType {
        self.call_type
    }

    /// Whether a client may safely retry the call if its response is lost.
    pub const fn is_idempotent(&self) -> bool {
        self.is_idempotent
    }

    /// The RPC's paths in the JSON gateway.
    pub const fn json_paths(&self) -> &'static [&'static str] {
        self.json_paths
    }
}

macro_rules! rpcs {
    ($($name:ident $call_type:ident $path:literal $is_idempotent:ident $json_paths:expr;)*) => {
        #[allow(non_camel_case_types, clippy::upper_case_acronyms)]
        enum Position { $($name),* }

        $(#[allow(missing_docs)]
        pub static $name: Rpc = Rpc {
            position: Position::$name as usize,
            path: $path,
            call_type: CallType::$call_type,
            is_idempotent: $is_idempotent,
            json_paths: &$json_paths,
        };)*

        /// Every RPC.
        pub static ALL: &[&Rpc] = &[$(&$name),*];
    };
}

const IDEMPOTENT: bool = true;
const NON_IDEMPOTENT: bool = false;

rpcs! {
    RANGE Unary "/etcdserverpb.KV/Range" IDEMPOTENT ["/v3/kv/range"];
    RANGE_STREAM ServerStream "/etcdserverpb.KV/RangeStream" IDEMPOTENT [];
    PUT Unary "/etcdserverpb.KV/Put" NON_IDEMPOTENT ["/v3/kv/put"];
    DELETE_RANGE Unary "/etcdserverpb.KV/DeleteRange" NON_IDEMPOTENT ["/v3/kv/deleterange"];
    TXN Unary "/etcdserverpb.KV/Txn" NON_IDEMPOTENT ["/v3/kv/txn"];
    COMPACT Unary "/etcdserverpb.KV/Compact" NON_IDEMPOTENT ["/v3/kv/compaction"];
    WATCH BidiStream "/etcdserverpb.Watch/Watch" IDEMPOTENT ["/v3/watch"];
    LEASE_GRANT Unary "/etcdserverpb.Lease/LeaseGrant" NON_IDEMPOTENT ["/v3/lease/grant"];
    LEASE_REVOKE Unary "/etcdserverpb.Lease/LeaseRevoke" NON_IDEMPOTENT ["/v3/lease/revoke", "/v3/kv/lease/revoke"];
    LEASE_KEEP_ALIVE BidiStream "/etcdserverpb.Lease/LeaseKeepAlive" IDEMPOTENT ["/v3/lease/keepalive"];
    LEASE_TIME_TO_LIVE Unary "/etcdserverpb.Lease/LeaseTimeToLive" IDEMPOTENT ["/v3/lease/timetolive", "/v3/kv/lease/timetolive"];
    LEASE_LEASES Unary "/etcdserverpb.Lease/LeaseLeases" IDEMPOTENT ["/v3/lease/leases", "/v3/kv/lease/leases"];
    MEMBER_ADD Unary "/etcdserverpb.Cluster/MemberAdd" NON_IDEMPOTENT ["/v3/cluster/member/add"];
    MEMBER_REMOVE Unary "/etcdserverpb.Cluster/MemberRemove" NON_IDEMPOTENT ["/v3/cluster/member/remove"];
    MEMBER_UPDATE Unary "/etcdserverpb.Cluster/MemberUpdate" NON_IDEMPOTENT ["/v3/cluster/member/update"];
    MEMBER_LIST Unary "/etcdserverpb.Cluster/MemberList" IDEMPOTENT ["/v3/cluster/member/list"];
    MEMBER_PROMOTE Unary "/etcdserverpb.Cluster/MemberPromote" NON_IDEMPOTENT ["/v3/cluster/member/promote"];
    ALARM Unary "/etcdserverpb.Maintenance/Alarm" NON_IDEMPOTENT ["/v3/maintenance/alarm"];
    STATUS Unary "/etcdserverpb.Maintenance/Status" IDEMPOTENT ["/v3/maintenance/status"];
    DEFRAGMENT Unary "/etcdserverpb.Maintenance/Defragment" NON_IDEMPOTENT ["/v3/maintenance/defragment"];
    HASH Unary "/etcdserverpb.Maintenance/Hash" IDEMPOTENT ["/v3/maintenance/hash"];
    HASH_KV Unary "/etcdserverpb.Maintenance/HashKV" IDEMPOTENT ["/v3/maintenance/hashkv"];
    SNAPSHOT ServerStream "/etcdserverpb.Maintenance/Snapshot" IDEMPOTENT ["/v3/maintenance/snapshot"];
    MOVE_LEADER Unary "/etcdserverpb.Maintenance/MoveLeader" NON_IDEMPOTENT ["/v3/maintenance/transfer-leadership"];
    DOWNGRADE Unary "/etcdserverpb.Maintenance/Downgrade" NON_IDEMPOTENT ["/v3/maintenance/downgrade"];
    MIRROR_STATUS Unary "/metastore.v1.Mirror/MirrorStatus" IDEMPOTENT [];
    CUTOVER Unary "/metastore.v1.Mirror/Cutover" NON_IDEMPOTENT [];
    ROLLBACK Unary "/metastore.v1.Mirror/Rollback" NON_IDEMPOTENT [];
    SCRUB Unary "/metastore.v1.Storage/Scrub" NON_IDEMPOTENT [];
    ARCHIVER_LOOKUPS ServerStream "/metastore.v1.Archiver/Lookups" IDEMPOTENT [];
    ARCHIVER_REPORT Unary "/metastore.v1.Archiver/Report" IDEMPOTENT [];
    AUTH_ENABLE Unary "/etcdserverpb.Auth/AuthEnable" NON_IDEMPOTENT ["/v3/auth/enable"];
    AUTH_DISABLE Unary "/etcdserverpb.Auth/AuthDisable" NON_IDEMPOTENT ["/v3/auth/disable"];
    AUTH_STATUS Unary "/etcdserverpb.Auth/AuthStatus" IDEMPOTENT ["/v3/auth/status"];
    AUTHENTICATE Unary "/etcdserverpb.Auth/Authenticate" IDEMPOTENT ["/v3/auth/authenticate"];
    USER_ADD Unary "/etcdserverpb.Auth/UserAdd" NON_IDEMPOTENT ["/v3/auth/user/add"];
    USER_GET Unary "/etcdserverpb.Auth/UserGet" IDEMPOTENT ["/v3/auth/user/get"];
    USER_LIST Unary "/etcdserverpb.Auth/UserList" IDEMPOTENT ["/v3/auth/user/list"];
    USER_DELETE Unary "/etcdserverpb.Auth/UserDelete" NON_IDEMPOTENT ["/v3/auth/user/delete"];
    USER_CHANGE_PASSWORD Unary "/etcdserverpb.Auth/UserChangePassword" NON_IDEMPOTENT ["/v3/auth/user/changepw"];
    USER_GRANT_ROLE Unary "/etcdserverpb.Auth/UserGrantRole" NON_IDEMPOTENT ["/v3/auth/user/grant"];
    USER_REVOKE_ROLE Unary "/etcdserverpb.Auth/UserRevokeRole" NON_IDEMPOTENT ["/v3/auth/user/revoke"];
    ROLE_ADD Unary "/etcdserverpb.Auth/RoleAdd" NON_IDEMPOTENT ["/v3/auth/role/add"];
    ROLE_GET Unary "/etcdserverpb.Auth/RoleGet" IDEMPOTENT ["/v3/auth/role/get"];
    ROLE_LIST Unary "/etcdserverpb.Auth/RoleList" IDEMPOTENT ["/v3/auth/role/list"];
    ROLE_DELETE Unary "/etcdserverpb.Auth/RoleDelete" NON_IDEMPOTENT ["/v3/auth/role/delete"];
    ROLE_GRANT_PERMISSION Unary "/etcdserverpb.Auth/RoleGrantPermission" NON_IDEMPOTENT ["/v3/auth/role/grant"];
    ROLE_REVOKE_PERMISSION Unary "/etcdserverpb.Auth/RoleRevokePermission" NON_IDEMPOTENT ["/v3/auth/role/revoke"];
    HEALTH_CHECK Unary "/grpc.health.v1.Health/Check" IDEMPOTENT [];
    HEALTH_LIST Unary "/grpc.health.v1.Health/List" IDEMPOTENT [];
    HEALTH_WATCH ServerStream "/grpc.health.v1.Health/Watch" IDEMPOTENT [];
    LOCK Unary "/v3lockpb.Lock/Lock" NON_IDEMPOTENT ["/v3/lock/lock"];
    UNLOCK Unary "/v3lockpb.Lock/Unlock" NON_IDEMPOTENT ["/v3/lock/unlock"];
    CAMPAIGN Unary "/v3electionpb.Election/Campaign" NON_IDEMPOTENT ["/v3/election/campaign"];
    PROCLAIM Unary "/v3electionpb.Election/Proclaim" NON_IDEMPOTENT ["/v3/election/proclaim"];
    LEADER Unary "/v3electionpb.Election/Leader" IDEMPOTENT ["/v3/election/leader"];
    OBSERVE ServerStream "/v3electionpb.Election/Observe" IDEMPOTENT ["/v3/election/observe"];
    RESIGN Unary "/v3electionpb.Election/Resign" NON_IDEMPOTENT ["/v3/election/resign"];
}

/// Looks up an RPC by its request path.
pub fn find(path: &str) -> Option<&'static Rpc> {
    ALL.iter().find(|rpc| rpc.path == path).copied()
}
