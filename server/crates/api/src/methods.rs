//! The access rules and handler of each RPC in `proto/src/rpc.rs`.

use std::net::SocketAddr;
use std::pin::pin;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response};
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::in_process::LocalService;
use metastore_grpc::{RequestBody, ResponseBody, Rpc, call, rpc};

use crate::admission::{AllowedClients, Call, any_member, serve_stream, voters_only};
use crate::{
    Services, archiver, auth, cluster, election, health, key_value, lease, lock, maintenance,
    mirror, watch,
};

type ResponseFuture = BoxFuture<'static, Response<ResponseBody>>;

struct Method {
    rpc: &'static Rpc,
    serve: fn(Services, Request<RequestBody>, Option<SocketAddr>) -> ResponseFuture,
}

/// Each RPC boxes its own future. With one shared future type, every call would copy the bytes of the largest future.
macro_rules! methods {
    ($($kind:ident $rpc:ident $learner:path, $clients:ident => $handler:path;)*) => {
        static METHODS: &[Method] = &[
            $(Method { rpc: &rpc::$rpc, serve: methods!($kind $rpc $learner, $clients => $handler) }),*
        ];
    };
    (unary $rpc:ident $learner:path, $clients:ident => $handler:path) => {
        |services, request, remote| {
            async move {
                let admitted = Call::begin(services, &rpc::$rpc, request, remote, $learner, AllowedClients::$clients);
                let (call, request) = match admitted.await {
                    Ok(admitted) => admitted,
                    Err(rejection) => return *rejection,
                };
                let result = call.run(pin!($handler(&call, request))).await;
                call.end(result)
            }
            .boxed()
        }
    };
    (stream $rpc:ident $learner:path, $clients:ident => $handler:path) => {
        |services, request, remote| {
            serve_stream(services, &rpc::$rpc, request, remote, $learner, AllowedClients::$clients, $handler).boxed()
        }
    };
    (custom $rpc:ident $learner:path, $clients:ident => $handler:path) => {
        |services, request, remote| $handler(services, request, remote).boxed()
    };
}

// Columns: call kind, RPC, learner policy, allowed clients, handler. A `custom` handler does its own admission. The
// table is searched linearly, so the hottest RPCs come first. `All` skips only the check at admission: the handler or
// the apply thread may still check permissions. `Delegated` leaves the checks to the RPCs that the handler calls.
methods! {
    unary RANGE key_value::is_allowed_on_learner, All => key_value::range;
    unary PUT voters_only, All => key_value::put;
    unary TXN voters_only, All => key_value::txn;
    unary DELETE_RANGE voters_only, All => key_value::delete_range;
    custom WATCH voters_only, All => watch::serve;
    unary COMPACT voters_only, Admins => key_value::compact;
    stream RANGE_STREAM voters_only, All => key_value::range_stream;
    unary LEASE_GRANT voters_only, All => lease::grant;
    unary LEASE_REVOKE voters_only, Authenticated => lease::revoke;
    custom LEASE_KEEP_ALIVE voters_only, All => lease::keep_alive;
    unary LEASE_TIME_TO_LIVE voters_only, Authenticated => lease::time_to_live;
    unary LEASE_LEASES voters_only, All => lease::leases;
    unary MEMBER_ADD voters_only, All => cluster::add;
    unary MEMBER_REMOVE voters_only, Admins => cluster::remove;
    unary MEMBER_UPDATE voters_only, Admins => cluster::update;
    unary MEMBER_LIST voters_only, All => cluster::list;
    unary MEMBER_PROMOTE voters_only, Admins => cluster::promote;
    unary ALARM voters_only, All => maintenance::alarm;
    unary STATUS any_member, Authenticated => maintenance::status;
    unary DEFRAGMENT voters_only, Admins => maintenance::defragment;
    unary HASH voters_only, Admins => maintenance::hash;
    unary HASH_KV voters_only, Admins => maintenance::hash_kv;
    stream SNAPSHOT any_member, Admins => maintenance::snapshot;
    unary MOVE_LEADER voters_only, Admins => maintenance::move_leader;
    unary DOWNGRADE voters_only, Admins => maintenance::downgrade;
    unary SCRUB any_member, Admins => maintenance::scrub;
    unary MIRROR_STATUS voters_only, Admins => mirror::status;
    unary CUTOVER voters_only, Admins => mirror::cutover;
    unary ROLLBACK voters_only, Admins => mirror::rollback;
    stream ARCHIVER_LOOKUPS any_member, Admins => archiver::lookups;
    unary ARCHIVER_REPORT any_member, Admins => archiver::report;
    unary AUTH_ENABLE voters_only, All => auth::enable;
    unary AUTH_DISABLE voters_only, All => auth::disable;
    unary AUTH_STATUS voters_only, All => auth::status;
    unary AUTHENTICATE voters_only, All => auth::authenticate;
    unary USER_ADD voters_only, All => auth::user_add;
    unary USER_GET voters_only, All => auth::user_get;
    unary USER_LIST voters_only, All => auth::user_list;
    unary USER_DELETE voters_only, All => auth::user_delete;
    unary USER_CHANGE_PASSWORD voters_only, All => auth::user_change_password;
    unary USER_GRANT_ROLE voters_only, All => auth::user_grant_role;
    unary USER_REVOKE_ROLE voters_only, All => auth::user_revoke_role;
    unary ROLE_ADD voters_only, All => auth::role_add;
    unary ROLE_GET voters_only, All => auth::role_get;
    unary ROLE_LIST voters_only, All => auth::role_list;
    unary ROLE_DELETE voters_only, All => auth::role_delete;
    unary ROLE_GRANT_PERMISSION voters_only, All => auth::role_grant_permission;
    unary ROLE_REVOKE_PERMISSION voters_only, All => auth::role_revoke_permission;
    unary HEALTH_CHECK voters_only, All => health::check;
    unary HEALTH_LIST voters_only, All => health::list;
    stream HEALTH_WATCH voters_only, All => health::watch;
    unary LOCK voters_only, Delegated => lock::lock;
    unary UNLOCK voters_only, Delegated => lock::unlock;
    unary CAMPAIGN voters_only, Delegated => election::campaign;
    unary PROCLAIM voters_only, Delegated => election::proclaim;
    unary LEADER voters_only, Delegated => election::leader;
    stream OBSERVE voters_only, Delegated => election::observe;
    unary RESIGN voters_only, Delegated => election::resign;
}

/// The paths of all RPCs in the table.
pub fn handled_paths() -> impl Iterator<Item = &'static str> {
    METHODS.iter().map(|method| method.rpc.path())
}

impl Services {
    /// Handles a call from `remote`, which is `None` for Unix sockets and in-process calls.
    pub fn call(
        &self,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
    ) -> ResponseFuture {
        let path = request.uri().path();
        match METHODS.iter().find(|method| method.rpc.path() == path) {
            Some(method) => (method.serve)(self.clone(), request, remote),
            None => std::future::ready(call::unknown_rpc(path)).boxed(),
        }
    }
}

impl LocalService for Services {
    fn handle(&self, request: Request<RequestBody>) -> ResponseFuture {
        let remote = request.extensions().get::<ClientAddress>();
        let remote = remote.map(|address| address.0);
        self.call(request, remote)
    }
}
