//! Collects the audit line of a call. `docs/operations/audit-log.md` describes the fields.
//!
//! Each client request gets one line, even if it makes further in-process calls. An RPC such as
//! Lock is logged without its inner calls. The line of an HTTP request describes the most
//! significant of its inner calls.

mod subject;

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use futures::future::BoxFuture;
use http::{Extensions, HeaderMap, Request, StatusCode};
use metastore_auth::Identity;
use metastore_grpc::connection::{ClientAddress, TlsMarker};
use metastore_grpc::counters::CODE_NAMES;
use metastore_grpc::{Rpc, rpc};
use metastore_keyspace::auth::Credentials;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::AuthenticateRequest;
use metastore_raft_client::without_new_proposals;
use metastore_store::RevokedKeys;
use metastore_telemetry::audit::{self, AuditLevel, Client};
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;
use tonic::{Code, Status};

use self::subject::{AnyMessage, Subject, truncate};
use crate::Services;
use crate::policy::{RpcPolicy, credentials};

/// The errors after which a proposal may still be applied.
const INDETERMINATE_ERRORS: [EtcdError; 6] = [
    EtcdError::Stopped,
    EtcdError::Timeout,
    EtcdError::TimeoutDueToLeaderFail,
    EtcdError::TimeoutDueToConnectionLost,
    EtcdError::Canceled,
    EtcdError::DeadlineExceeded,
];
/// The RPCs at the audit level `writes` that stop when their client cancels them. The other writes
/// continue in the background: see [`outlive_client`].
const ENDED_IF_CANCELLED: [&Rpc; 3] = [&rpc::LOCK, &rpc::CAMPAIGN, &rpc::AUTHENTICATE];

/// Whether a call has taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Succeeded,
    /// The call has certainly changed nothing.
    Failed,
    Unknown,
}

/// Request extension that identifies the origin of an in-process call.
#[derive(Clone)]
pub(crate) enum Parent {
    /// The JSON gateway, which makes exactly one call for each request.
    Gateway,
    /// Another RPC.
    Rpc,
    /// A request to the plain HTTP API.
    Http(Arc<Mutex<Line>>),
}

/// The client of a call or a stream.
#[derive(Clone)]
pub(crate) struct Caller {
    services: Services,
    remote: Option<SocketAddr>,
    certificate: Option<Arc<str>>,
    credentials: Credentials,
    parent: Option<Parent>,
}

impl Services {
    fn logs(&self, level: AuditLevel) -> bool {
        self.options().audit_level >= Some(level)
    }

    /// Whether a call at this level could end up in the log. Denied calls and mass deletions are
    /// logged at every level, but a call can be denied only while authentication is enabled.
    fn may_log(&self, level: AuditLevel, may_delete_many: bool) -> bool {
        let may_be_denied = || self.member().keyspace.auth().is_enabled();
        self.logs(level) || self.logs(AuditLevel::Admin) && (may_delete_many || may_be_denied())
    }

    /// Logs an HTTP request that was rejected before it reached its route.
    pub fn audit_rejection<B>(&self, request: &Request<B>, reason: String) {
        if self.logs(AuditLevel::Admin) {
            let mut line = Line::for_http(self, request, AuditLevel::Reads);
            line.write(Some(&Status::permission_denied(reason)));
        }
    }
}

impl Caller {
    pub(crate) fn new(
        services: &Services,
        headers: &HeaderMap,
        extensions: &Extensions,
        remote: Option<SocketAddr>,
    ) -> Self {
        Self {
            services: services.clone(),
            remote,
            certificate: extensions
                .get::<TlsMarker>()
                .and_then(|tls| tls.common_name.clone()),
            credentials: credentials(headers, extensions),
            parent: extensions.get::<Parent>().cloned(),
        }
    }

    fn user(&self) -> Option<Arc<str>> {
        let auth = self.services.member().keyspace.auth();
        if !auth.is_enabled() {
            return None;
        }
        auth.try_resolve_user(&self.credentials)
    }

    /// Begins the line for one request of a stream, such as the creation of a watch.
    pub(crate) fn audit<Req: Message + 'static>(&self, policy: RpcPolicy, request: &Req) -> Audit {
        Audit::for_rpc(&self.services, policy, || self.clone(), request)
    }
}

/// A line that is being collected. If it is dropped first, the call is logged as cancelled.
pub(crate) struct Line {
    caller: Caller,
    started: Instant,
    /// The method and path of an HTTP request.
    http: Option<String>,
    rpc: Option<&'static Rpc>,
    /// The lowest level that logs this call even if it succeeds.
    level: AuditLevel,
    user: Option<Arc<str>>,
    subject: Subject,
    may_delete_many: bool,
    revision: Option<i64>,
    /// Whether overload protection admitted the write. `None` until that is decided.
    is_admitted: Option<bool>,
    /// Whether a Lock or Campaign may have written its key, which it deletes again if it fails.
    may_have_queued: bool,
    /// The status of the RPC, once it has ended.
    status: Option<Status>,
    is_written: bool,
}

impl Line {
    fn new(caller: Caller, level: AuditLevel) -> Self {
        Self {
            caller,
            started: Instant::now(),
            http: None,
            rpc: None,
            level,
            user: None,
            subject: Subject::default(),
            may_delete_many: false,
            revision: None,
            is_admitted: None,
            may_have_queued: false,
            status: None,
            is_written: false,
        }
    }

    fn for_http<B>(services: &Services, request: &Request<B>, level: AuditLevel) -> Self {
        let extensions = request.extensions();
        let remote = extensions.get::<ClientAddress>().map(|address| address.0);
        let mut line = Self::new(
            Caller::new(services, request.headers(), extensions, remote),
            level,
        );
        line.http = Some(truncate(&format!(
            "{} {}",
            request.method(),
            request.uri().path()
        )));
        line
    }

    fn is_rpc(&self, rpc: &Rpc) -> bool {
        self.rpc.is_some_and(|own| own.path() == rpc.path())
    }

    fn is_ended_if_cancelled(&self) -> bool {
        ENDED_IF_CANCELLED.iter().any(|rpc| self.is_rpc(rpc))
    }

    fn outcome(&self, user: Option<&Arc<str>>) -> Outcome {
        let is_indeterminate = match &self.status {
            Some(status) if status.code() == Code::Ok => return Outcome::Succeeded,
            _ if self.may_have_queued => return Outcome::Unknown,
            _ if self.is_admitted == Some(false) => false,
            // An unrecognized error may come from the source cluster of a live migration.
            Some(status) if logged_code(status) == Code::Unknown => {
                self.is_admitted.is_some() && EtcdError::from_text(status.message()).is_none()
            }
            Some(status) => INDETERMINATE_ERRORS.iter().any(|it| it.matches(status)),
            None => !self.is_ended_if_cancelled(),
        };

        // Only a client that may have had permission gets the outcome `unknown`. Such lines have no
        // rate limit, so anyone could otherwise flood the log by cancelling calls.
        let auth = self.caller.services.member().keyspace.auth().state();
        let identity = user.map(|name| Identity {
            username: Arc::clone(name),
            revision: auth.revision,
        });
        let may_be_permitted = match self.level {
            AuditLevel::Admin => auth.check_admin(identity.as_ref()).is_ok(),
            AuditLevel::Writes => auth.check_authenticated(identity.as_ref()).is_ok(),
            AuditLevel::Reads => false,
        };

        if is_indeterminate && may_be_permitted && !self.is_rpc(&rpc::AUTHENTICATE) {
            Outcome::Unknown
        } else {
            Outcome::Failed
        }
    }

    /// Writes the line if the audit level requires it. `http_status` is the status of the response
    /// to an HTTP request.
    fn write(&mut self, http_status: Option<&Status>) {
        if std::mem::replace(&mut self.is_written, true) {
            return;
        }
        if self.rpc.is_none() {
            self.status = http_status.cloned();
        }

        let cancelled = Status::cancelled("");
        let status = http_status.or(self.status.as_ref()).unwrap_or(&cancelled);
        let code = logged_code(status);
        let has_failed = code != Code::Ok;
        let is_failed_login = self.is_rpc(&rpc::AUTHENTICATE)
            && has_failed
            && !EtcdError::AuthNotEnabled.matches(status);
        let is_denial = matches!(code, Code::PermissionDenied | Code::Unauthenticated);
        let is_due = is_failed_login || is_denial || self.caller.services.logs(self.level);
        if !is_due && (!self.may_delete_many || !has_failed && self.subject.deleted_unnamed() <= 1)
        {
            return;
        }

        let user = self.user.take().or_else(|| self.caller.user());
        let outcome = match self.outcome(user.as_ref()) {
            // The RPC succeeded but the HTTP request failed, for example because of `If-Match`.
            Outcome::Succeeded if has_failed && !self.subject.has_changed_keys() => Outcome::Failed,
            outcome => outcome,
        };
        if !is_due && outcome == Outcome::Failed {
            return;
        }

        // Anyone can claim a name in a failed login, so do not charge that name's rate limit.
        let name = if is_failed_login { None } else { user.clone() };
        let is_anonymous_read = user.is_none()
            && self.level == AuditLevel::Reads
            && self.caller.services.member().keyspace.auth().is_enabled();
        let client = match (name, &self.caller.certificate) {
            (Some(name), _) => Client::Name(name),
            (None, Some(name)) => Client::Certificate(Arc::clone(name)),
            (None, None) => Client::Address(self.caller.remote.map(|remote| remote.ip())),
        };

        let via = match (&self.http, &self.caller.parent) {
            (Some(_), _) => "http",
            (None, Some(Parent::Gateway)) => "gateway",
            (None, _) => "grpc",
        };
        let mut fields: Vec<(&str, Option<Value>)> = vec![
            ("user", user.map(|user| truncate(&user).into())),
            (
                "certificate",
                self.caller
                    .certificate
                    .as_deref()
                    .map(|name| truncate(name).into()),
            ),
            (
                "remote",
                self.caller.remote.map(|remote| remote.to_string().into()),
            ),
            ("via", Some(via.into())),
            ("http", self.http.take().map(Value::from)),
            ("rpc", self.rpc.map(|rpc| rpc.path().into())),
        ];
        fields.extend(self.subject.fields(self.rpc, outcome));

        let has_error = has_failed && !status.message().is_empty();
        let milliseconds = self.started.elapsed().as_micros() as f64 / 1000.0;
        fields.extend([
            ("result", Some(CODE_NAMES[code as usize].into())),
            (
                "outcome",
                (outcome == Outcome::Unknown).then(|| "unknown".into()),
            ),
            (
                "error",
                has_error.then(|| truncate(status.message()).into()),
            ),
            ("revision", self.revision.map(Value::from)),
            ("duration_ms", Some(milliseconds.into())),
        ]);
        let present = fields
            .into_iter()
            .filter_map(|(name, value)| Some((name, value?)));
        audit::write(
            present.collect(),
            (outcome == Outcome::Failed || is_anonymous_read).then_some(client),
        );
    }
}

/// Returns the gRPC code for the audit line, which can be more precise than the one that the client
/// gets. The Lock and Election services keep only the text of an error, and etcd reports missing
/// credentials as an invalid argument.
fn logged_code(status: &Status) -> Code {
    if status.code() == Code::Ok {
        return Code::Ok;
    }
    match EtcdError::from_text(status.message()) {
        Some(EtcdError::UserEmpty) => Code::Unauthenticated,
        Some(error) => Code::from(error.code() as i32),
        None => status.code(),
    }
}

/// Runs a call. If its client cancels it, the call continues in the background until its outcome is
/// known, so that the audit line can report that outcome.
pub(crate) async fn outlive_client<T: Send + 'static>(call: BoxFuture<'static, T>) -> T {
    struct Unfinished<T: Send + 'static>(Option<BoxFuture<'static, T>>);

    impl<T: Send + 'static> Drop for Unfinished<T> {
        fn drop(&mut self) {
            if let Some(call) = self.0.take()
                && !std::thread::panicking()
                && let Ok(runtime) = tokio::runtime::Handle::try_current()
            {
                runtime.spawn(without_new_proposals(call));
            }
        }
    }

    let mut unfinished = Unfinished(None);
    let response = unfinished.0.insert(call).await;
    unfinished.0 = None;
    response
}

impl Drop for Line {
    fn drop(&mut self) {
        self.write(None);
    }
}

/// The audit state of a call in flight. The default logs nothing.
#[derive(Clone, Default)]
pub struct Audit {
    line: Option<Arc<Mutex<Line>>>,
    /// Whether the line belongs to the HTTP request that made this call.
    is_borrowed: bool,
}

impl Audit {
    /// Begins the line of an RPC.
    pub(crate) fn for_rpc(
        services: &Services,
        policy: RpcPolicy,
        caller: impl FnOnce() -> Caller,
        request: &dyn AnyMessage,
    ) -> Self {
        let Some(level) = policy
            .audit
            .map(|level| subject::level(request).unwrap_or(level))
        else {
            return Self::default();
        };
        if !services.may_log(level, subject::may_delete_many(request)) {
            return Self::default();
        }
        Self::describe(caller(), policy.rpc, level, request)
    }

    fn describe(
        mut caller: Caller,
        rpc: &'static Rpc,
        level: AuditLevel,
        request: &dyn AnyMessage,
    ) -> Self {
        let (shared, is_borrowed) = match &caller.parent {
            Some(Parent::Rpc) => return Self::default(),
            Some(Parent::Http(line)) => (Arc::clone(line), true),
            _ => (
                Arc::new(Mutex::new(Line::new(caller.clone(), level))),
                false,
            ),
        };
        let subject = Subject::new(request);
        let may_delete_many = subject::may_delete_many(request);
        let mut line = shared.lock();
        let is_minor = level > line.level || line.subject.has_keys() && !subject.has_keys();
        if line.is_written || is_minor {
            return Self::default();
        }

        // Resolve the token now: the call may invalidate it, as disabling authentication does.
        line.user = match (request as &dyn Any).downcast_ref::<AuthenticateRequest>() {
            Some(login) => Some(truncate(&login.name).into()),
            None if may_delete_many || caller.services.logs(level) => caller.user(),
            None => None,
        };
        line.caller.credentials = std::mem::take(&mut caller.credentials);
        line.rpc = Some(rpc);
        line.level = level;
        line.subject = subject;
        line.revision = None;
        line.is_admitted = None;
        line.status = None;
        line.may_delete_many = may_delete_many;
        drop(line);
        Self {
            line: Some(shared),
            is_borrowed,
        }
    }

    /// Begins the line of an HTTP request. The in-process calls that are made with the request's
    /// extensions fill in the line.
    pub fn for_http<B>(
        services: &Services,
        level: Option<AuditLevel>,
        request: &mut Request<B>,
    ) -> Self {
        let Some(level) = level else {
            return Self::default();
        };
        // Whatever its `level`, the request may turn out to be a write or to be denied. So skip the
        // line only if the audit log is off.
        if !services.logs(AuditLevel::Admin) {
            return Self::default();
        }

        let line = Arc::new(Mutex::new(Line::for_http(services, request, level)));
        request
            .extensions_mut()
            .insert(Parent::Http(Arc::clone(&line)));
        Self {
            line: Some(line),
            is_borrowed: false,
        }
    }

    /// Records the keys that an HTTP request reads without calling an RPC.
    pub(crate) fn record_read<B>(request: &Request<B>, key: &[u8], range_end: &[u8]) {
        if let Some(Parent::Http(line)) = request.extensions().get::<Parent>() {
            line.lock().subject = Subject::read(key, range_end);
        }
    }

    /// Whether this is a write that gets a line if it takes effect. See [`outlive_client`].
    pub(crate) fn needs_outcome(&self) -> bool {
        self.line
            .as_ref()
            .map(|line| line.lock())
            .is_some_and(|line| {
                let is_logged = line.may_delete_many || line.caller.services.logs(line.level);
                is_logged && line.level == AuditLevel::Writes && !line.is_ended_if_cancelled()
            })
    }

    /// Records whether a write has passed the overload protection.
    pub(crate) fn record_admission(&self, is_admitted: bool) {
        if let Some(line) = &self.line {
            line.lock().is_admitted = Some(is_admitted);
        }
    }

    /// Runs the transaction with which a Lock or Campaign writes `key`. Unless the transaction
    /// fails, the key may exist afterwards, so a later failure or cancellation has an unknown
    /// outcome.
    pub(crate) async fn record_queueing<T>(
        &self,
        key: &[u8],
        txn: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        let Some(line) = &self.line else {
            return txn.await;
        };

        // A client that may not write the key cannot have changed anything. Its cancelled calls
        // must stay subject to the rate limit for failures.
        {
            let mut line = line.lock();
            let auth = line.caller.services.member().keyspace.auth().state();
            let identity = line.caller.user().map(|username| Identity {
                username,
                revision: auth.revision,
            });
            line.may_have_queued = auth.check_write(identity.as_ref(), key).is_ok();
            line.is_admitted = line.may_have_queued.then_some(true);
        }

        let result = txn.await;
        line.lock().may_have_queued = result.is_ok();
        result
    }

    /// Records that the call may have deleted any number of keys, so that every level logs it.
    pub(crate) fn record_unknown_deletion(&self) {
        if let Some(line) = &self.line {
            line.lock().level = AuditLevel::Admin;
        }
    }

    /// Records how many keys were deleted, for an RPC whose response does not say so.
    pub(crate) fn record_deleted(&self, deleted: i64) {
        if let Some(line) = &self.line {
            line.lock().subject.set_deleted(deleted);
        }
    }

    /// Records the keys that were deleted with a lease.
    pub(crate) fn record_revoked(&self, lease: i64, keys: &RevokedKeys) {
        if let (Some(line), Some(subject)) = (&self.line, Subject::revoked(lease, keys)) {
            line.lock().subject = subject;
        }
    }

    /// Ends an RPC with its response, or with `()` if it has none.
    pub(crate) fn end<Resp: Message + 'static>(&self, result: Result<&Resp, &Status>) {
        if self.line.is_some() {
            self.end_with(result.map(|response| response as &dyn AnyMessage));
        }
    }

    fn end_with(&self, result: Result<&dyn AnyMessage, &Status>) {
        let Some(mut line) = self.line.as_ref().map(|line| line.lock()) else {
            return;
        };
        if let Ok(response) = result
            && (line.may_delete_many || line.caller.services.logs(line.level))
        {
            line.subject.complete(response);
            line.revision = line.rpc.and_then(|rpc| subject::revision(rpc, response));
        }
        line.status = Some(result.map_or_else(Status::clone, |_| Status::ok("")));
        if !self.is_borrowed {
            line.write(None);
        }
    }

    /// Ends an HTTP request when its response begins.
    pub fn end_http(&self, status: StatusCode) {
        let code = match status.as_u16() {
            ..400 => Code::Ok,
            401 => Code::Unauthenticated,
            403 => Code::PermissionDenied,
            404 => Code::NotFound,
            410 => Code::OutOfRange,
            412 => Code::FailedPrecondition,
            429 | 507 => Code::ResourceExhausted,
            400..500 => Code::InvalidArgument,
            503 => Code::Unavailable,
            _ => Code::Unknown,
        };
        if let Some(line) = &self.line {
            line.lock()
                .write(Some(&Status::new(code, status.to_string())));
        }
    }
}
