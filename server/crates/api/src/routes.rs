//! The table of everything that a member serves over gRPC or HTTP, and of who may use it.
//!
//! Listeners find their handlers only through [`find`], so a route without a row is not served.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::pin::pin;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Extensions, Request, Response};
use metastore_grpc::connection::ClientAddress;
use metastore_grpc::http_response::{HttpResponse, not_found};
use metastore_grpc::in_process::LocalService;
use metastore_grpc::memory::Reservation;
use metastore_grpc::{RequestBody, ResponseBody, Rpc, call, rpc};
use metastore_telemetry::audit::AuditLevel;

use self::Callers::{Admins, Anyone, Delegated, Permitted, Users};
use self::Listener::{Grpc, Http, Metrics, Peer};
use crate::admission::{Call, any_member, serve_bidi_stream, serve_stream, voters_only};
use crate::audit::{self, Parent};
use crate::http_endpoints::{
    DOWNGRADE_ENABLED_PATH, Endpoint, HttpEndpoints, MEMBERS_PATH, REPAIR_SOURCE_PATH, VERSION_PATH,
};
use crate::policy::RpcPolicy;
pub use crate::policy::{Callers, Flag, Flags, Listener};
use crate::throttle::Resource;
use crate::{
    Services, archiver, auth, cluster, election, health, key_value, lease, lock, maintenance,
    mirror, watch,
};

type ResponseFuture = BoxFuture<'static, Response<ResponseBody>>;
type Serve = fn(Services, RpcPolicy, Request<RequestBody>, Option<SocketAddr>) -> ResponseFuture;

/// What serves a route.
#[derive(Clone, Copy)]
pub enum Handler {
    /// A function of this crate.
    Rpc(&'static Rpc, Serve),
    /// One of the [`HttpEndpoints`].
    Endpoint(Endpoint),
    /// The JSON gateway.
    Gateway,
    /// The plain HTTP API.
    Plain,
    /// The files of the web UI.
    Ui,
}

/// A row of the table.
pub struct Route {
    /// The path. A final `*` matches any suffix. If the path has a query parameter, it must be the
    /// first parameter of the request.
    pub path: &'static str,
    /// Where the route is served.
    pub listeners: &'static [Listener],
    /// What enables it.
    pub flag: Flag,
    /// Who may use it.
    pub callers: Callers,
    /// The lowest audit level that logs it, or `None` if it has no line of its own.
    pub audit: Option<AuditLevel>,
    /// Whether the HTTP listener serves it before the member is ready. Until then, the member's
    /// users and roles may be incomplete.
    pub is_early: bool,
    /// What serves it.
    pub handler: Handler,
}

impl Route {
    const fn early(self) -> Self {
        Self {
            is_early: true,
            ..self
        }
    }

    fn matches(&self, path: &str) -> bool {
        self.path
            .strip_suffix('*')
            .map_or(self.path == path, |prefix| path.starts_with(prefix))
    }

    /// The RPC, if this is the row of one.
    pub const fn rpc(&self) -> Option<&'static Rpc> {
        match self.handler {
            Handler::Rpc(rpc, _) => Some(rpc),
            _ => None,
        }
    }

    /// Whether etcd has this route too.
    pub const fn is_etcds(&self) -> bool {
        !matches!(self.flag, Flag::HttpApi | Flag::Ui)
    }

    /// Whether this is an HTTP route that etcd lacks, and that serves more than static files.
    pub const fn is_extension(&self) -> bool {
        !self.is_etcds() && !matches!(self.handler, Handler::Ui)
    }
}

const fn http(
    path: &'static str,
    listeners: &'static [Listener],
    flag: Flag,
    callers: Callers,
    audit: Option<AuditLevel>,
    handler: Handler,
) -> Route {
    Route {
        path,
        listeners,
        flag,
        callers,
        audit,
        is_early: false,
        handler,
    }
}

/// Each RPC boxes its own future. With one shared future type, every call would copy the bytes of
/// the largest future.
macro_rules! rpc {
    ($kind:ident $rpc:ident, $learner:path, $callers:expr, $audit:expr => $handler:path) => {
        Route {
            path: rpc::$rpc.path(),
            listeners: &[Grpc],
            flag: Flag::Always,
            callers: $callers,
            audit: $audit,
            is_early: false,
            handler: Handler::Rpc(&rpc::$rpc, rpc!($kind, $learner => $handler)),
        }
    };
    (unary, $learner:path => $handler:path) => {
        |services, policy, request, remote| {
            async move {
                let admitted = Call::begin(services, policy, request, remote, $learner);
                let (call, request) = match admitted.await {
                    Ok(admitted) => admitted,
                    Err(rejection) => return *rejection,
                };

                let needs_outcome = call.audit.needs_outcome();
                let work = async move {
                    let result = call.run(pin!($handler(&call, request))).await;
                    call.end(result)
                };
                if needs_outcome {
                    audit::outlive_client(work.boxed()).await
                } else {
                    work.await
                }
            }
            .boxed()
        }
    };
    (stream, $learner:path => $handler:path) => {
        |services, policy, request, remote| {
            serve_stream(services, policy, request, remote, $learner, $handler).boxed()
        }
    };
    (bidi, $learner:path => $handler:path) => {
        |services, policy, request, remote| {
            serve_bidi_stream(services, policy, request, remote, $learner(&()), $handler).boxed()
        }
    };
}

const ADMIN: Option<AuditLevel> = Some(AuditLevel::Admin);
const WRITES: Option<AuditLevel> = Some(AuditLevel::Writes);
const READS: Option<AuditLevel> = Some(AuditLevel::Reads);

const ROOT: &str = "`root`";
const READER: &str = "users who may read the keys";
const WRITER: &str = "users who may write the keys";
const LEASE_WRITER: &str = "users who may write the lease's keys";

/// Every route. The table is searched linearly, so the hottest RPCs come first.
#[rustfmt::skip]
pub static ROUTES: &[Route] = &[
    // Call kind, RPC, learner policy, callers, audit level, handler.
    rpc!(unary RANGE, key_value::is_allowed_on_learner, Permitted(READER), READS => key_value::range),
    rpc!(unary PUT, voters_only, Permitted(WRITER), WRITES => key_value::put),
    rpc!(unary TXN, voters_only, Permitted("users with permission for all its keys"), WRITES => key_value::txn),
    rpc!(unary DELETE_RANGE, voters_only, Permitted(WRITER), WRITES => key_value::delete_range),
    rpc!(bidi WATCH, voters_only, Permitted(READER), READS => watch::serve),
    rpc!(unary COMPACT, voters_only, Admins, ADMIN => key_value::compact),
    rpc!(stream RANGE_STREAM, voters_only, Permitted(READER), READS => key_value::range_stream),
    rpc!(unary LEASE_GRANT, voters_only, Users, WRITES => lease::grant),
    rpc!(unary LEASE_REVOKE, voters_only, Users, WRITES => lease::revoke),
    rpc!(bidi LEASE_KEEP_ALIVE, voters_only, Permitted(LEASE_WRITER), READS => lease::keep_alive),
    rpc!(unary LEASE_TIME_TO_LIVE, voters_only, Users, READS => lease::time_to_live),
    rpc!(unary LEASE_LEASES, voters_only, Permitted("users who may read the keys of all leases"), READS => lease::leases),
    rpc!(unary MEMBER_ADD, voters_only, Permitted(ROOT), ADMIN => cluster::add),
    rpc!(unary MEMBER_REMOVE, voters_only, Admins, ADMIN => cluster::remove),
    rpc!(unary MEMBER_UPDATE, voters_only, Admins, ADMIN => cluster::update),
    rpc!(unary MEMBER_LIST, voters_only, Permitted("users"), READS => cluster::list),
    rpc!(unary MEMBER_PROMOTE, voters_only, Admins, ADMIN => cluster::promote),
    rpc!(unary ALARM, voters_only, Permitted("users to list alarms, `root` to change them"), ADMIN => maintenance::alarm),
    rpc!(unary STATUS, any_member, Users, READS => maintenance::status),
    rpc!(unary DEFRAGMENT, voters_only, Admins, ADMIN => maintenance::defragment),
    rpc!(unary HASH, voters_only, Admins, READS => maintenance::hash),
    rpc!(unary HASH_KV, voters_only, Admins, READS => maintenance::hash_kv),
    rpc!(stream SNAPSHOT, any_member, Admins, ADMIN => maintenance::snapshot),
    rpc!(unary MOVE_LEADER, voters_only, Admins, ADMIN => maintenance::move_leader),
    rpc!(unary DOWNGRADE, voters_only, Admins, ADMIN => maintenance::downgrade),
    rpc!(unary SCRUB, any_member, Admins, ADMIN => maintenance::scrub),
    rpc!(unary MIRROR_STATUS, voters_only, Admins, READS => mirror::status),
    rpc!(unary CUTOVER, voters_only, Admins, ADMIN => mirror::cutover),
    rpc!(unary ROLLBACK, voters_only, Admins, ADMIN => mirror::rollback),
    rpc!(stream ARCHIVER_LOOKUPS, any_member, Admins, READS => archiver::lookups),
    rpc!(unary ARCHIVER_REPORT, any_member, Admins, READS => archiver::report),
    rpc!(unary AUTH_ENABLE, voters_only, Permitted(ROOT), ADMIN => auth::enable),
    rpc!(unary AUTH_DISABLE, voters_only, Permitted(ROOT), ADMIN => auth::disable),
    rpc!(unary AUTH_STATUS, voters_only, Anyone, READS => auth::status),
    rpc!(unary AUTHENTICATE, voters_only, Anyone, WRITES => auth::authenticate),
    rpc!(unary USER_ADD, voters_only, Permitted(ROOT), ADMIN => auth::user_add),
    rpc!(unary USER_GET, voters_only, Permitted("`root`, or that user"), READS => auth::user_get),
    rpc!(unary USER_LIST, voters_only, Permitted(ROOT), READS => auth::user_list),
    rpc!(unary USER_DELETE, voters_only, Permitted(ROOT), ADMIN => auth::user_delete),
    rpc!(unary USER_CHANGE_PASSWORD, voters_only, Permitted(ROOT), ADMIN => auth::user_change_password),
    rpc!(unary USER_GRANT_ROLE, voters_only, Permitted(ROOT), ADMIN => auth::user_grant_role),
    rpc!(unary USER_REVOKE_ROLE, voters_only, Permitted(ROOT), ADMIN => auth::user_revoke_role),
    rpc!(unary ROLE_ADD, voters_only, Permitted(ROOT), ADMIN => auth::role_add),
    rpc!(unary ROLE_GET, voters_only, Permitted("`root`, or users with that role"), READS => auth::role_get),
    rpc!(unary ROLE_LIST, voters_only, Permitted(ROOT), READS => auth::role_list),
    rpc!(unary ROLE_DELETE, voters_only, Permitted(ROOT), ADMIN => auth::role_delete),
    rpc!(unary ROLE_GRANT_PERMISSION, voters_only, Permitted(ROOT), ADMIN => auth::role_grant_permission),
    rpc!(unary ROLE_REVOKE_PERMISSION, voters_only, Permitted(ROOT), ADMIN => auth::role_revoke_permission),
    rpc!(unary HEALTH_CHECK, voters_only, Anyone, None => health::check),
    rpc!(unary HEALTH_LIST, voters_only, Anyone, None => health::list),
    rpc!(stream HEALTH_WATCH, voters_only, Anyone, None => health::watch),
    rpc!(unary LOCK, voters_only, Delegated, WRITES => lock::lock),
    rpc!(unary UNLOCK, voters_only, Delegated, WRITES => lock::unlock),
    rpc!(unary CAMPAIGN, voters_only, Delegated, WRITES => election::campaign),
    rpc!(unary PROCLAIM, voters_only, Delegated, WRITES => election::proclaim),
    rpc!(unary LEADER, voters_only, Delegated, READS => election::leader),
    rpc!(stream OBSERVE, voters_only, Delegated, READS => election::observe),
    rpc!(unary RESIGN, voters_only, Delegated, WRITES => election::resign),

    // Path, listeners, flag, callers, audit level, handler.
    // The web UI's data is served under the paths where etcd serves the same information, so that a
    // reverse proxy's access rules for those paths also cover it.
    http("/v3/cluster/member/list?view=recent", &[Http], Flag::Ui, Anyone, READS, Handler::Endpoint(Endpoint::Recent)).early(),
    http("/v3/kv/range?view=prefixes", &[Http], Flag::Ui, Permitted(READER), READS, Handler::Endpoint(Endpoint::Prefixes)),
    http("/v3/kv/range?view=names", &[Http], Flag::Ui, Permitted(READER), READS, Handler::Endpoint(Endpoint::Names)),
    http("/v3/kv/range?view=deletion", &[Http], Flag::Ui, Permitted(READER), READS, Handler::Endpoint(Endpoint::Deletion)),
    http("/v3/kv/range?view=history", &[Http], Flag::Ui, Permitted(READER), READS, Handler::Endpoint(Endpoint::History)),
    http("/v3/*", &[Http], Flag::Gateway, Delegated, None, Handler::Gateway),
    http("/kv", &[Http], Flag::HttpApi, Delegated, READS, Handler::Plain),
    http("/kv/*", &[Http], Flag::HttpApi, Delegated, READS, Handler::Plain),
    http("/leases", &[Http], Flag::HttpApi, Delegated, READS, Handler::Plain),
    http("/leases/*", &[Http], Flag::HttpApi, Delegated, READS, Handler::Plain),
    http("/openapi.json", &[Http], Flag::HttpApi, Anyone, None, Handler::Plain),
    http("/", &[Http], Flag::Ui, Anyone, None, Handler::Ui).early(),
    http("/ui", &[Http], Flag::Ui, Anyone, None, Handler::Ui).early(),
    http("/ui/*", &[Http], Flag::Ui, Anyone, None, Handler::Ui).early(),
    http("/metrics", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Metrics)),
    http("/health", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Health)),
    http("/livez", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Health)),
    http("/livez/*", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Health)),
    http("/readyz", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Health)),
    http("/readyz/*", &[Http, Metrics], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Health)),
    http("/debug/vars", &[Http], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Variables)),
    http("/debug/pprof/*", &[Http], Flag::Pprof, Anyone, None, Handler::Endpoint(Endpoint::Profiles)),
    http(VERSION_PATH, &[Http, Peer], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Version)),
    http(MEMBERS_PATH, &[Peer], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Members)),
    http(DOWNGRADE_ENABLED_PATH, &[Peer], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::DowngradeEnabled)),
    http(REPAIR_SOURCE_PATH, &[Peer], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::RepairSource)),
    http("/raft/probing", &[Peer], Flag::Always, Anyone, None, Handler::Endpoint(Endpoint::Probing)),
];

/// The route that serves `path` on this listener, with these flags.
pub fn find(listener: Listener, path: &str, flags: Flags) -> Option<&'static Route> {
    ROUTES.iter().find(|route| {
        route.matches(path) && route.listeners.contains(&listener) && flags.enable(route.flag)
    })
}

/// The table in Markdown, for `SECURITY.md`.
pub fn markdown() -> String {
    let mut table = "| Route | Listeners | Enabled by | Who may call it | Audit level |\n\
                     |---|---|---|---|---|\n"
        .to_owned();
    for route in ROUTES {
        let listeners = route.listeners.iter().map(|listener| match listener {
            Grpc => "gRPC",
            Http => "HTTP",
            Metrics => "metrics",
            Peer => "peer",
        });
        let mut listeners: Vec<_> = listeners.collect();
        if route.rpc().is_some_and(|rpc| !rpc.json_paths().is_empty()) {
            listeners.push("gateway");
        }

        let flag = match route.flag {
            Flag::Always => "",
            Flag::Gateway => "`--enable-grpc-gateway`",
            Flag::HttpApi => "`--enable-grpc-gateway` and `--enable-http-api`",
            Flag::Ui => "`--enable-grpc-gateway` and `--enable-ui`",
            Flag::Pprof => "`--enable-pprof`",
        };
        let callers = match route.callers {
            Anyone => "anyone",
            Users => "users",
            Admins => ROOT,
            Permitted(text) => text,
            Delegated => "as for the RPCs that it calls",
        };
        let audit = match (route.audit, route.handler) {
            (_, Handler::Gateway) | (Some(_), Handler::Plain) => "that of the RPC",
            (level, _) => level.map_or("", AuditLevel::as_str),
        };

        let path = route.path;
        let listeners = listeners.join(", ");
        // Writing to a string cannot fail.
        let _ = writeln!(
            table,
            "| `{path}` | {listeners} | {flag} | {callers} | {audit} |"
        );
    }
    table
}

impl HttpEndpoints {
    /// Handles a request on a listener that serves nothing but these endpoints.
    pub async fn serve(&self, listener: Listener, request: &Request<()>) -> HttpResponse {
        let route = find(listener, request.uri().path(), self.flags);
        let Some(
            route @ Route {
                handler: Handler::Endpoint(endpoint),
                ..
            },
        ) = route
        else {
            return not_found();
        };
        match self.rejection(route.callers, request).await {
            Some(rejection) => rejection,
            None => self.handle(*endpoint, request).await,
        }
    }
}

impl Services {
    /// Handles a call from `remote`, which is `None` for Unix sockets.
    pub fn call(
        &self,
        request: Request<RequestBody>,
        remote: Option<SocketAddr>,
    ) -> ResponseFuture {
        let path = request.uri().path();
        match find(Grpc, path, self.options().flags) {
            Some(&Route {
                handler: Handler::Rpc(rpc, serve),
                callers,
                audit,
                ..
            }) => serve(
                self.clone(),
                RpcPolicy {
                    rpc,
                    callers,
                    audit,
                },
                request,
                remote,
            ),
            _ => std::future::ready(call::unknown_rpc(path)).boxed(),
        }
    }
}

impl LocalService for Services {
    fn handle(&self, mut request: Request<RequestBody>) -> ResponseFuture {
        request.extensions_mut().get_or_insert(Parent::Gateway);
        let remote = request.extensions().get::<ClientAddress>();
        let remote = remote.map(|address| address.0);
        self.call(request, remote)
    }

    fn reserve(&self, extensions: &Extensions) -> Reservation {
        let remote = extensions.get::<ClientAddress>().map(|address| address.0);
        self.throttle().reservation(Resource::RequestMemory, remote)
    }
}
