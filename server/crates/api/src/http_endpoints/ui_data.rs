//! Data for the web UI that no etcd RPC provides.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Request, StatusCode, header};
use metastore_grpc::http_response::{HttpResponse, text};
use metastore_member::Member;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_revision_model::{key_encoding, prefix_end};
use metastore_store::{KeyPage, PrefixStats};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, oneshot};
use tonic::Code;

use crate::audit::Audit;
use crate::policy::credentials;

/// Maximum prefixes per response.
const PREFIXES_MAX: usize = 1000;
/// Maximum key names per response.
const NAMES_MAX: usize = 100;
/// Limits concurrent key scans, so that they do not starve other clients of disk I/O.
static SCAN_PERMITS: Semaphore = Semaphore::const_new(2);

pub(super) fn respond(result: Result<Value, RequestError>) -> HttpResponse {
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => error_response(error),
    };
    let mut response = text(status, "application/json", format!("{body}\n"));
    let headers = response.headers_mut();
    let no_store = header::HeaderValue::from_static("no-store");
    headers.insert(header::CACHE_CONTROL, no_store);
    if status == StatusCode::UNAUTHORIZED {
        let scheme = header::HeaderValue::from_static("Bearer");
        headers.insert(header::WWW_AUTHENTICATE, scheme);
    }
    response
}

/// Decodes a query parameter. Empty if it is missing or invalid.
fn parameter<B>(request: &Request<B>, name: &str) -> Vec<u8> {
    let query = request.uri().query().unwrap_or_default();
    let value = query
        .split('&')
        .find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
    let value = key_encoding::decode(value.unwrap_or_default());
    value.unwrap_or_default().into()
}

/// Decodes a numeric query parameter. `None` if it is missing or invalid.
fn number<B, T: FromStr>(request: &Request<B>, name: &str) -> Option<T> {
    str::from_utf8(&parameter(request, name)).ok()?.parse().ok()
}

pub(super) async fn recent<B>(
    member: &Member,
    request: &Request<B>,
) -> Result<Value, RequestError> {
    let credentials = credentials(request.headers(), request.extensions());
    // Allow anonymous clients: logging in needs a quorum, and the status must remain visible when
    // quorum is lost. Until the member is ready, it may not even know that authentication is
    // enabled.
    let is_ready = *member.ready.borrow();
    let is_anonymous = !is_ready
        || match member.keyspace.check_authenticated(&credentials).await {
            Err(EtcdError::UserEmpty) => true,
            checked => checked.map(|()| false)?,
        };

    let seconds = number(request, "seconds");
    // Without the `seconds` parameter, return all the recent activity that the members have
    // retained.
    let mut recent = member
        .cluster_overview(seconds.unwrap_or(u32::MAX), is_anonymous)
        .await?;
    recent["is_anonymous"] = is_anonymous.into();
    let is_admin = !is_anonymous && member.keyspace.check_admin(&credentials).await.is_ok();
    recent["is_admin"] = is_admin.into();
    let auth = member.keyspace.auth();
    let has_user = !is_anonymous && auth.is_enabled();
    recent["auth_revision"] = has_user.then(|| auth.revision()).into();
    recent["user"] = match auth.try_resolve_user(&credentials) {
        Some(user) if has_user => Value::from(&*user),
        _ => Value::Null,
    };
    Ok(recent)
}

/// Returns the result of `read`, if the client may read the range and permissions did not change
/// during the read.
async fn read_authorized<B, T>(
    member: &Member,
    request: &Request<B>,
    key: &[u8],
    range_end: &[u8],
    read: impl Future<Output = Result<T, RequestError>>,
) -> Result<T, RequestError> {
    Audit::record_read(request, key, range_end);
    let credentials = credentials(request.headers(), request.extensions());
    let identity = member
        .keyspace
        .authorize(&credentials, |state, identity| {
            state.check_range(identity, key, range_end)
        })
        .await?;
    let result = read.await?;
    member.keyspace.check_auth_unchanged(identity.as_ref())?;
    Ok(result)
}

/// Returns the revision that deleted a key, if the client may read that key.
pub(super) async fn deletion<B>(
    member: &Member,
    request: &Request<B>,
) -> Result<Value, RequestError> {
    let key = parameter(request, "key");
    let before = number(request, "before");
    let read = async { Ok(member.keyspace.reader().deletion_revision(&key, before)?) };
    let revision = read_authorized(member, request, &key, b"", read).await?;
    Ok(json!({ "revision": revision }))
}

/// Returns a key's archived history, if the client may read that key.
pub(super) async fn history<B>(
    member: &Member,
    request: &Request<B>,
) -> Result<Value, RequestError> {
    let key = parameter(request, "key");
    let before = number(request, "before").unwrap_or(0);

    let read = async {
        let report = member.archivers.look_up(key.clone().into(), before).await;
        report.map_err(|error| RequestError::Unavailable(error.to_string()))
    };
    let report = read_authorized(member, request, &key, b"", read).await?;

    let if_positive = |number: i64| (number > 0).then_some(number);
    let versions = report.versions.iter().filter_map(|version| {
        let pair = version.pair.as_ref()?.decode().ok()?;
        Some(json!({
            "value": STANDARD.encode(&pair.value),
            "mod_revision": pair.mod_revision,
            "version": pair.version,
            "lease": pair.lease.to_string(),
            "time_ms": if_positive(version.time_ms),
        }))
    });
    Ok(json!({
        "versions": versions.collect::<Vec<_>>(),
        "deleted_revision": if_positive(report.deleted_revision),
        "deleted_ms": if_positive(report.deleted_ms),
        "plan": report.plan,
        "can_undo": report.can_undo,
    }))
}

/// Lists the child prefixes or key names under a prefix, if the client may read the whole prefix.
pub(super) async fn browse<B>(
    member: &Member,
    request: &Request<B>,
    wants_prefixes: bool,
) -> Result<Value, RequestError> {
    let prefix = parameter(request, "prefix");
    let key: &[u8] = if prefix.is_empty() { b"\0" } else { &prefix };
    let read = scan(member, request, prefix.clone(), wants_prefixes);
    read_authorized(member, request, key, &prefix_end(&prefix), read).await
}

async fn scan<B>(
    member: &Member,
    request: &Request<B>,
    prefix: Vec<u8>,
    wants_prefixes: bool,
) -> Result<Value, RequestError> {
    let after = parameter(request, "after");
    let words = parameter(request, "words");
    let permit = SCAN_PERMITS
        .acquire()
        .await
        .map_err(|_| EtcdError::Stopped)?;
    let reader = member.keyspace.reader();
    // The web UI cancels its search request on each keystroke. That drops `_receiver`, which stops
    // the key search.
    let (sender, _receiver) = oneshot::channel::<()>();
    let work = tokio::task::spawn_blocking(move || {
        // Hold the permit here, since the scan may outlive the request.
        let _permit = permit;
        if wants_prefixes {
            return reader.prefixes(&prefix, PREFIXES_MAX).map(prefixes_json);
        }
        let words = words.split(u8::is_ascii_whitespace);
        let words = words.filter(|word| !word.is_empty()).map(<[u8]>::to_vec);
        let words: Vec<_> = words.collect();
        let names = reader.search_keys(&prefix, &words, &after, NAMES_MAX, &|| sender.is_closed());
        names.map(names_json)
    });
    Ok(work.await.map_err(|_| EtcdError::Stopped)??)
}

fn prefixes_json(prefixes: Vec<PrefixStats>) -> Value {
    let prefixes = prefixes.into_iter().map(|stats| {
        json!({
            "prefix": key_encoding::encode(&stats.prefix),
            "keys": stats.keys,
            "bytes": stats.bytes,
            "is_estimate": stats.is_estimate,
            "has_children": stats.has_children,
        })
    });
    json!({ "prefixes": prefixes.collect::<Vec<_>>() })
}

fn names_json(page: KeyPage) -> Value {
    let items = page.matches.into_iter().map(|entry| {
        json!({
            "key": key_encoding::encode(&entry.key),
            "bytes": entry.bytes,
        })
    });
    json!({ "count": page.count, "items": items.collect::<Vec<_>>() })
}

fn error_response(error: RequestError) -> (StatusCode, Value) {
    let status = tonic::Status::from(error);
    let code = match status.code() {
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated | Code::InvalidArgument => StatusCode::UNAUTHORIZED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, json!({ "message": status.message() }))
}
