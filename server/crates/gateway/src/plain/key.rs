//! Handlers for GET, HEAD, PUT and DELETE on a single key.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use metastore_grpc::in_process::LocalService;
use metastore_grpc::{RequestBody, ResponseBody, rpc};
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, PutRequest, PutResponse, RangeRequest, RequestOp,
    TxnRequest, TxnResponse, request_op, response_op,
};
use tonic::Code;

use super::conditions::{Conditions, compare_mod_revision, entity_tag};
use super::problem::Problem;
use super::query::Query;
use super::{HandlerResult, RequestContext, empty_response, set_revision};
use crate::header_values;

/// Maximum duration of a long poll. Proxies close idle connections soon after this.
const WAIT_SECONDS_MAX: i64 = 300;
const PREFER: HeaderName = HeaderName::from_static("prefer");
const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");

/// The result of reading one key.
struct KeyState {
    pair: Option<KeyValue>,
    store_revision: i64,
}

impl KeyState {
    /// The mod revision, or 0 for a key that does not exist.
    fn mod_revision(&self) -> i64 {
        self.pair.as_ref().map_or(0, |pair| pair.mod_revision)
    }
}

struct PutLease {
    lease: i64,
    /// The TTL, if the lease was granted just for this write.
    granted_ttl_seconds: Option<i64>,
}

impl<S: LocalService> RequestContext<S> {
    pub(super) async fn handle_key(&self, key: Bytes, body: RequestBody) -> HandlerResult {
        self.check_method(&[Method::GET, Method::HEAD, Method::PUT, Method::DELETE])?;
        match self.parts.method {
            Method::PUT => self.put(key, body).await,
            Method::DELETE => self.delete(key).await,
            _ if self.accepts_event_stream() => {
                let query = self.key_query(&["since"])?;
                self.stream_events(key, Bytes::new(), &query).await
            }
            _ => self.get(key).await,
        }
    }

    async fn get(&self, key: Bytes) -> HandlerResult {
        let query = self.key_query(&["revision", "serializable", "wait"])?;
        let conditions = Conditions::parse(&self.parts.headers)?;
        let request = RangeRequest {
            key: key.clone(),
            revision: query.integer("revision", 0)?.unwrap_or(0),
            serializable: query.flag("serializable")?,
            ..Default::default()
        };
        let wait = self.wait_seconds(&query)?;

        let mut state = self.read(&request).await?;
        if let Some(seconds) = wait
            && conditions.is_not_modified(state.mod_revision())
        {
            self.wait_for_change(&key, state.store_revision, seconds)
                .await?;
            state = self.read(&request).await?;
        }

        if conditions.if_match_fails(state.mod_revision()) {
            return Err(precondition_failed(state.mod_revision()));
        }
        let mut response = if conditions.is_not_modified(state.mod_revision()) {
            empty_response(StatusCode::NOT_MODIFIED)
        } else if let Some(pair) = &state.pair {
            value_response(pair)
        } else {
            let name = HeaderName::from_static(super::REVISION_HEADER);
            return Err(key_not_found().with_header(name, state.store_revision.into()));
        };

        let headers = response.headers_mut();
        headers.insert(header::ETAG, entity_tag(state.mod_revision()));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        set_revision(headers, state.store_revision);
        if let Some(seconds) = wait
            && self.parts.headers.contains_key(PREFER)
            && let Ok(applied) = HeaderValue::from_str(&format!("wait={seconds}"))
        {
            headers.insert(PREFERENCE_APPLIED, applied);
        }
        Ok(response)
    }

    async fn read(&self, request: &RangeRequest) -> Result<KeyState, Problem> {
        let response = self.range(request).await?;
        Ok(KeyState {
            pair: response.kvs.first().map(|pair| pair.decode()).transpose()?,
            store_revision: response.header.map_or(0, |header| header.revision),
        })
    }

    /// Returns the long-poll timeout, from the `wait` query parameter or `Prefer: wait=` (RFC
    /// 7240).
    fn wait_seconds(&self, query: &Query) -> Result<Option<i64>, Problem> {
        if let Some(seconds) = query.integer("wait", 0)? {
            return Ok((seconds > 0).then_some(seconds.min(WAIT_SECONDS_MAX)));
        }
        // RFC 7240 requires ignoring unknown preferences.
        Ok(header_values(&self.parts.headers, PREFER)
            .flat_map(|value| value.split([',', ';']))
            .filter_map(|preference| preference.trim().strip_prefix("wait="))
            .find_map(|seconds| seconds.trim_matches('"').parse::<i64>().ok())
            .map(|seconds| seconds.min(WAIT_SECONDS_MAX))
            .filter(|seconds| *seconds > 0))
    }

    /// Waits until the key changes after `revision`, or for at most `seconds`.
    async fn wait_for_change(
        &self,
        key: &Bytes,
        revision: i64,
        seconds: i64,
    ) -> Result<(), Problem> {
        let mut watch = self.watch(key.clone(), Bytes::new(), revision + 1).await;
        let limit = Duration::from_secs(seconds.unsigned_abs());
        let changed = async {
            while let Some(response) = watch.next_response().await? {
                if !response.events.is_empty() {
                    break;
                }
            }
            Ok(())
        };
        tokio::time::timeout(limit, changed).await.unwrap_or(Ok(()))
    }

    async fn put(&self, key: Bytes, body: RequestBody) -> HandlerResult {
        let query = self.key_query(&["ttl", "lease"])?;
        let conditions = Conditions::parse(&self.parts.headers)?;
        let value = self.read_body(body).await?;
        let put_lease = self.resolve_lease(&query).await?;

        let put = PutRequest {
            key: key.clone(),
            value,
            lease: put_lease.lease,
            ..Default::default()
        };

        let result = if conditions.is_empty() {
            self.put_unconditionally(&put).await
        } else {
            let write = operation(request_op::Request::RequestPut(put));
            let result = self.write_if(&key, write, &conditions).await;
            result.map(|(response, is_new)| (is_new, txn_revision(&response)))
        };
        let (created, revision) = match result {
            Ok(outcome) => outcome,
            Err(problem) => {
                // If the put may have been applied, revoking its lease would delete the key.
                if problem.is_rejection() {
                    self.revoke_unused_lease(&put_lease).await;
                }
                return Err(problem);
            }
        };

        let mut response = if created {
            let mut response = empty_response(StatusCode::CREATED);
            if let Ok(location) = super::key_target(&key).parse() {
                response.headers_mut().insert(header::LOCATION, location);
            }
            response
        } else {
            empty_response(StatusCode::NO_CONTENT)
        };

        let headers = response.headers_mut();
        headers.insert(header::ETAG, entity_tag(revision));
        set_revision(headers, revision);
        set_lease_headers(headers, put_lease.lease, put_lease.granted_ttl_seconds);
        Ok(response)
    }

    /// Returns the lease named by `lease`, or grants a new one if `ttl` is set.
    async fn resolve_lease(&self, query: &Query) -> Result<PutLease, Problem> {
        let ttl = query.integer("ttl", 1)?;
        let lease = query.integer("lease", 1)?;
        if ttl.is_some() && lease.is_some() {
            return Err(Problem::bad_request(
                "ttl and lease are mutually exclusive: a lease has its own time to live",
            ));
        }
        let Some(ttl) = ttl else {
            return Ok(PutLease {
                lease: lease.unwrap_or(0),
                granted_ttl_seconds: None,
            });
        };
        let request = LeaseGrantRequest { ttl, id: 0 };
        let granted: LeaseGrantResponse =
            self.client.unary(rpc::LEASE_GRANT.path(), &request).await?;
        Ok(PutLease {
            lease: granted.id,
            granted_ttl_seconds: Some(granted.ttl),
        })
    }

    async fn revoke_unused_lease(&self, put_lease: &PutLease) {
        if put_lease.granted_ttl_seconds.is_some() {
            let request = LeaseRevokeRequest {
                id: put_lease.lease,
            };
            // If this fails too, the lease expires.
            let _: Result<LeaseRevokeResponse, _> =
                self.client.unary(rpc::LEASE_REVOKE.path(), &request).await;
        }
    }

    /// Writes unconditionally. Returns whether the key is new, and the revision.
    async fn put_unconditionally(&self, put: &PutRequest) -> Result<(bool, i64), Problem> {
        let with_prev_kv = PutRequest {
            prev_kv: true,
            ..put.clone()
        };
        let result: Result<PutResponse, _> =
            self.client.unary(rpc::PUT.path(), &with_prev_kv).await;
        let (created, response) = match result {
            Ok(response) => (response.prev_kv.is_none(), response),
            // A client that may write but not read must not be able to see whether the key existed.
            Err(status) if status.code() == Code::PermissionDenied => {
                (false, self.client.unary(rpc::PUT.path(), put).await?)
            }
            Err(status) => return Err(status.into()),
        };
        let revision = response.header.map_or(0, |header| header.revision);
        Ok((created, revision))
    }

    /// Applies a change if the conditions hold. Returns the response, and whether the key is known
    /// to be new.
    async fn write_if(
        &self,
        key: &Bytes,
        change: RequestOp,
        conditions: &Conditions,
    ) -> Result<(TxnResponse, bool), Problem> {
        let read_request = RangeRequest {
            key: key.clone(),
            keys_only: true,
            ..Default::default()
        };

        let mut prev_revision = None;
        if conditions.needs_read() {
            let current_revision = self.read(&read_request).await?.mod_revision();
            if conditions.if_match_fails(current_revision) {
                return Err(precondition_failed(current_revision));
            }
            prev_revision = Some(current_revision);
        }

        let compare = conditions.compares(key, prev_revision);
        let is_new = compare.contains(&compare_mod_revision(key, 0, true));
        let request = TxnRequest {
            compare,
            success: vec![change],
            failure: vec![operation(request_op::Request::RequestRange(read_request))],
        };

        let response: TxnResponse = self.client.unary(rpc::TXN.path(), &request).await?;
        if response.succeeded {
            return Ok((response, is_new));
        }

        let current = match response.responses.first().map(|op| &op.response) {
            Some(Some(response_op::Response::ResponseRange(range))) => {
                range.kvs.first().map(|pair| pair.decode()).transpose()?
            }
            _ => None,
        };
        Err(precondition_failed(
            current.map_or(0, |pair| pair.mod_revision),
        ))
    }

    async fn delete(&self, key: Bytes) -> HandlerResult {
        self.key_query(&[])?;
        let conditions = Conditions::parse(&self.parts.headers)?;
        let request = DeleteRangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let (deleted, revision) = if conditions.is_empty() {
            let response: DeleteRangeResponse = self
                .client
                .unary(rpc::DELETE_RANGE.path(), &request)
                .await?;
            let revision = response.header.map_or(0, |header| header.revision);
            (response.deleted, revision)
        } else {
            let delete = operation(request_op::Request::RequestDeleteRange(request));
            let (txn, _) = self.write_if(&key, delete, &conditions).await?;
            let deleted = match txn.responses.first().map(|op| &op.response) {
                Some(Some(response_op::Response::ResponseDeleteRange(range))) => range.deleted,
                _ => 0,
            };
            (deleted, txn_revision(&txn))
        };
        if deleted == 0 {
            return Err(key_not_found());
        }
        let mut response = empty_response(StatusCode::NO_CONTENT);
        set_revision(response.headers_mut(), revision);
        Ok(response)
    }
}

fn operation(request: request_op::Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn txn_revision(response: &TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

fn key_not_found() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "the key does not exist")
        .with_header(header::ETAG, entity_tag(0))
}

fn precondition_failed(revision: i64) -> Problem {
    Problem::new(
        StatusCode::PRECONDITION_FAILED,
        "the precondition does not hold; the ETag header has the key's mod revision",
    )
    .with_header(header::ETAG, entity_tag(revision))
}

fn set_lease_headers(headers: &mut HeaderMap, lease: i64, granted_ttl_seconds: Option<i64>) {
    if lease != 0 {
        headers.insert("metastore-lease", lease.into());
    }
    if let Some(seconds) = granted_ttl_seconds {
        headers.insert("metastore-lease-ttl", seconds.into());
    }
}

fn value_response(pair: &KeyValue) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::plain(pair.value.clone()));
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/octet-stream"),
    );
    // Prevents XSS: a browser must not render a stored value as HTML.
    headers.insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    headers.insert("metastore-create-revision", pair.create_revision.into());
    headers.insert("metastore-mod-revision", pair.mod_revision.into());
    headers.insert("metastore-version", pair.version.into());
    set_lease_headers(headers, pair.lease, None);
    response
}
