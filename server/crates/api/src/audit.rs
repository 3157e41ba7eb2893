//! Collects the audit line of a call. `docs/operations/audit-log.md` describes the fields.
//!
//! Each call has one line, even if it makes further calls in this process. An RPC such as Lock
//! hides its inner calls, and an HTTP request is described by the most significant of them.

mod subject;

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use http::{Extensions, HeaderMap, Request, StatusCode};
use metastore_grpc::connection::{ClientAddress, TlsMarker};
use metastore_grpc::counters::CODE_NAMES;
use metastore_grpc::{Rpc, rpc};
use metastore_keyspace::auth::Credentials;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::AuthenticateRequest;
use metastore_telemetry::audit::{self, AuditLevel, RateLimit};
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;
use tonic::{Code, Status};

use self::subject::{AnyMessage, Subject, truncate};
use crate::Services;
use crate::policy::{RpcPolicy, credentials};

const DENIALS: [EtcdError; 3] = [
    EtcdError::PermissionDenied,
    EtcdError::UserEmpty,
    EtcdError::InvalidAuthToken,
];
/// How many key ranges are listed for a call that has certainly changed nothing.
const REJECTED_RANGES_MAX: usize = 16;

/// Request extension that says what has made an in-process call.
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

    /// Whether a call at this level could end up in the log. Only authentication denies calls.
    fn may_log(&self, level: AuditLevel) -> bool {
        self.logs(level)
            || self.logs(AuditLevel::Admin) && self.member().keyspace.auth().is_enabled()
    }

    /// Logs an HTTP request that was rejected before it reached its route.
    pub fn audit_rejection<B>(&self, request: &Request<B>, reason: String) {
        if self.logs(AuditLevel::Admin) {
            let mut line = Line::for_http(self, request, AuditLevel::Reads);
            line.write(&Status::permission_denied(reason));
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
        auth.is_enabled()
            .then(|| auth.try_resolve_user(&self.credentials))?
    }

    /// Begins the line for one request of a stream, such as the creation of a watch.
    pub(crate) fn audit<Req: Message + 'static>(&self, policy: RpcPolicy, request: &Req) -> Audit {
        Audit::for_rpc(&self.services, policy, || self.clone(), request)
    }
}

/// A line that is being collected. If it is dropped first, the call is logged as cancelled: a write
/// may be applied even though its client is gone.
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
    revision: Option<i64>,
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
            revision: None,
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

    fn write(&mut self, status: &Status) {
        if std::mem::replace(&mut self.is_written, true) {
            return;
        }

        let has_failed = status.code() != Code::Ok;
        let is_login = self
            .rpc
            .is_some_and(|rpc| rpc.path() == rpc::AUTHENTICATE.path());
        let is_failed_login = is_login && has_failed && !EtcdError::AuthNotEnabled.matches(status);
        // The Lock and Election services keep only the text of an error.
        let is_denial = matches!(
            status.code(),
            Code::PermissionDenied | Code::Unauthenticated
        ) || DENIALS
            .iter()
            .any(|denial| denial.text() == status.message());
        let services = &self.caller.services;
        if !(is_failed_login || is_denial || services.logs(self.level)) {
            return;
        }

        let user = self.user.take().or_else(|| self.caller.user());
        let needs_user = services.member().keyspace.auth().is_enabled();
        let limit = match &user {
            _ if is_failed_login => Some(RateLimit::Logins),
            None if is_denial || has_failed && needs_user => Some(RateLimit::Anonymous),
            // Invalid administrative calls fail before their caller's permissions are checked.
            Some(_) if !services.logs(AuditLevel::Writes) && has_failed => Some(RateLimit::Denials),
            _ => None,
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
                self.caller.certificate.as_deref().map(Value::from),
            ),
            (
                "remote",
                self.caller.remote.map(|remote| remote.to_string().into()),
            ),
            ("via", Some(via.into())),
            ("http", self.http.take().map(Value::from)),
            ("rpc", self.rpc.map(|rpc| rpc.path().into())),
        ];
        let is_rejected = is_denial || status.code() == Code::InvalidArgument || limit.is_some();
        let ranges_max = if is_rejected {
            REJECTED_RANGES_MAX
        } else {
            usize::MAX
        };
        fields.extend(self.subject.fields(self.rpc, ranges_max));

        let has_error = has_failed && !status.message().is_empty();
        let milliseconds = self.started.elapsed().as_micros() as f64 / 1000.0;
        fields.extend([
            ("result", Some(CODE_NAMES[status.code() as usize].into())),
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
        audit::write(&present.collect::<Vec<_>>(), limit);
    }
}

impl Drop for Line {
    fn drop(&mut self) {
        self.write(&Status::cancelled(""));
    }
}

/// The audit state of a call in flight. The default logs nothing.
#[derive(Clone, Default)]
pub struct Audit {
    line: Option<Arc<Mutex<Line>>>,
    /// Whether the line is that of the HTTP request that has made this call.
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
        if !services.may_log(level) {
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
        let mut line = shared.lock();
        let is_minor = level > line.level || line.subject.has_keys() && !subject.has_keys();
        if line.is_written || is_minor {
            return Self::default();
        }

        // Resolve the token now: the call may invalidate it, as disabling authentication does.
        line.user = match (request as &dyn Any).downcast_ref::<AuthenticateRequest>() {
            Some(login) => Some(truncate(&login.name).into()),
            None => caller.services.logs(level).then(|| caller.user()).flatten(),
        };
        line.caller.credentials = std::mem::take(&mut caller.credentials);
        (line.rpc, line.level, line.subject, line.revision) = (Some(rpc), level, subject, None);
        drop(line);
        Self {
            line: Some(shared),
            is_borrowed,
        }
    }

    /// Begins the line of an HTTP request. The calls that are made with its extensions describe it.
    pub fn for_http<B>(
        services: &Services,
        level: Option<AuditLevel>,
        request: &mut Request<B>,
    ) -> Self {
        // A request may turn out to be a write.
        let Some(level) = level.filter(|_| services.may_log(AuditLevel::Writes)) else {
            return Self::default();
        };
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
            && line.caller.services.logs(line.level)
        {
            line.subject.complete(response);
            line.revision = line.rpc.and_then(|rpc| subject::revision(rpc, response));
        }
        if !self.is_borrowed {
            line.write(result.err().unwrap_or(&Status::ok("")));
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
            line.lock().write(&Status::new(code, status.to_string()));
        }
    }
}
