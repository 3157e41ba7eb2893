//! The plain HTTP API: keys as resources, values as bodies, revisions as entity tags.
//!
//! It is for clients that only speak HTTP: `curl`, shell scripts, browsers.
//! Everything goes through our own gRPC services on behalf of the caller, so permissions, limits
//! and semantics are those of the key-value API. See `docs/reference/http-api.md` and
//! `docs/reference/openapi.json`.
//!
//! * `key`: single keys, with conditional requests and long polling.
//! * `list`: paginated key listing.
//! * `events`: watches as server-sent events.
//! * `lease`: leases.
//! * `problem`: RFC 9457 error responses.

mod conditions;
mod events;
mod key;
mod lease;
mod list;
mod problem;
mod query;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use http::{header, request};
use http_body_util::BodyExt;
use metastore_grpc::in_process::{InProcessClient, LocalService};
use metastore_grpc::{RequestBody, ResponseBody, http_response, offload, rpc};
use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse};
use metastore_revision_model::key_encoding;

use self::problem::Problem;
use self::query::Query;
use crate::{Limits, content_length, header_values, path};

const KEYS_PATH: &str = "/kv";
const KEY_PREFIX: &str = "/kv/";
const LEASE_PREFIX: &str = "/leases/";
const OPENAPI_PATH: &str = "/openapi.json";
const OPENAPI_SPEC: &str = include_str!("../../../../../docs/reference/openapi.json");

/// The store revision that a request read or created.
const REVISION_HEADER: &str = "metastore-revision";
/// The request headers that a cross-origin page may send.
const ALLOWED_HEADERS: &str = "accept, content-type, authorization, if-match, if-none-match, \
                               last-event-id, prefer";
/// The response headers that a cross-origin page may read.
const EXPOSED_HEADERS: &str = "etag, link, location, metastore-revision, metastore-create-revision, \
                               metastore-mod-revision, metastore-version, metastore-lease, \
                               metastore-lease-ttl";

type HandlerResult = Result<Response<ResponseBody>, Problem>;

/// Adds the CORS headers that list the API's request and response headers.
pub fn add_cors_headers(headers: &mut HeaderMap) {
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static(ALLOWED_HEADERS),
    );
    headers.insert(
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        HeaderValue::from_static(EXPOSED_HEADERS),
    );
}

/// The response to a request for this API while it is disabled. The status is 404, as in etcd.
pub fn disabled() -> Response<ResponseBody> {
    let message = "404 page not found: the plain HTTP API is off. Start the member with \
                   --enable-http-api, or set spec.config.httpApi of its MetaStoreCluster.";
    http_response::error(StatusCode::NOT_FOUND, message)
}

/// Rejects a key's path if it has empty segments or dot segments, because a proxy may have
/// interpreted it as another path. Redirecting to the canonical path would select a different key.
pub fn reject_ambiguous_key(sent: &str) -> Option<Response<ResponseBody>> {
    let expanded = path::expand_synonyms(sent)?;
    if !expanded.starts_with(KEY_PREFIX) && !path::clean(&expanded).starts_with(KEY_PREFIX) {
        return None;
    }

    let (before, key) = expanded.split_once(KEY_PREFIX)?;
    let key = key_encoding::decode(key).ok()?;
    let target = key_target(&key);
    if before.is_empty() && target.starts_with(KEY_PREFIX) {
        return None;
    }

    let detail = format!("proxies change paths with empty segments or dot segments: use {target}");
    Some(Problem::bad_request(&detail).into_response())
}

/// The path and query that name a key.
fn key_target(key: &[u8]) -> String {
    let key = key_encoding::encode(key);
    let in_path = format!("{KEY_PREFIX}{key}");
    if path::clean(&in_path) == in_path {
        in_path
    } else {
        format!("{KEYS_PATH}?key={key}")
    }
}

/// The plain HTTP API of a member.
#[derive(Clone)]
pub struct PlainApi<S> {
    services: S,
    limits: Limits,
}

struct RequestContext<S> {
    limits: Limits,
    client: InProcessClient<S>,
    parts: request::Parts,
}

impl<S: LocalService> PlainApi<S> {
    /// Creates the API in front of `services`.
    pub fn new(services: S, limits: Limits) -> Self {
        Self { services, limits }
    }

    /// Handles a request for `/kv`, `/leases`, a path below them, or `/openapi.json`.
    pub async fn call(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        let (parts, body) = request.into_parts();
        let context = RequestContext {
            limits: self.limits,
            client: InProcessClient::new(
                self.services.clone(),
                credentials(&parts.headers),
                parts.extensions.clone(),
            ),
            parts,
        };
        let is_head = context.parts.method == Method::HEAD;
        let mut response = context
            .handle(body)
            .await
            .unwrap_or_else(Problem::into_response);
        add_cors_headers(response.headers_mut());
        if is_head {
            *response.body_mut() = ResponseBody::default();
        }
        response
    }
}

/// Copies the `Authorization` header into gRPC metadata. As in etcd's `authStore.AuthInfoFromCtx`,
/// the `Bearer` prefix of the token is optional.
fn credentials(headers: &HeaderMap) -> HeaderMap {
    let mut credentials = HeaderMap::new();
    if let Some(token) = headers.get(header::AUTHORIZATION) {
        credentials.insert(header::AUTHORIZATION, token.clone());
    }
    credentials
}

impl<S: LocalService> RequestContext<S> {
    async fn handle(&self, body: RequestBody) -> HandlerResult {
        let path = self.parts.uri.path();
        if path == OPENAPI_PATH {
            self.check_method(&[Method::GET, Method::HEAD])?;
            return Ok(json(StatusCode::OK, OPENAPI_SPEC.into()));
        }
        if let Some(key) = self.key()? {
            if key.is_empty() {
                return Err(Problem::bad_request(
                    "the key is empty: list keys with /kv?prefix=",
                ));
            }
            return self.handle_key(key, body).await;
        }
        if path == KEYS_PATH {
            return self.handle_keys().await;
        }
        self.handle_leases(path).await
    }

    /// The single key that the request names, as `/kv/KEY` or as `/kv?key=KEY`.
    fn key(&self) -> Result<Option<Bytes>, Problem> {
        let uri = &self.parts.uri;
        if uri.path() == KEYS_PATH {
            return Ok(Query::read(uri)?.bytes("key").map(Bytes::copy_from_slice));
        }

        let key = uri
            .path()
            .strip_prefix(KEY_PREFIX)
            .map(key_encoding::decode);
        key.transpose()
            .map_err(|error| Problem::bad_request(&error.to_string()))
    }

    /// Reads the query of a request for a single key.
    fn key_query(&self, known: &[&str]) -> Result<Query, Problem> {
        let key = (self.parts.uri.path() == KEYS_PATH).then_some("key");
        Query::parse(&self.parts.uri, &[known, key.as_slice()].concat())
    }

    /// Rejects a method that the resource does not support.
    fn check_method(&self, methods: &[Method]) -> Result<(), Problem> {
        if methods.contains(&self.parts.method) {
            return Ok(());
        }
        Err(Problem::method_not_allowed(methods))
    }

    fn accepts_event_stream(&self) -> bool {
        header_values(&self.parts.headers, header::ACCEPT)
            .flat_map(|value| value.split(','))
            .filter_map(|media| media.split(';').next())
            .any(|media| media.trim().eq_ignore_ascii_case("text/event-stream"))
    }

    async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Problem> {
        Ok(self.client.unary(rpc::RANGE.path(), request).await?)
    }

    /// Converts an RPC's response of this size, without stalling other clients.
    async fn convert(
        &self,
        bytes: usize,
        convert: impl FnOnce() -> HandlerResult + Send + 'static,
    ) -> HandlerResult {
        // The extensions hold the reservation for the response.
        let extensions = self.parts.extensions.clone();
        let response = offload::run(bytes, move || {
            let _extensions = extensions;
            convert()
        });
        response.await
    }

    /// Reads a body of at most `--max-request-bytes`.
    async fn read_body(&self, mut body: RequestBody) -> Result<Bytes, Problem> {
        let limit = self.limits.request_bytes_max;
        if content_length(&self.parts.headers).is_some_and(|length| length > limit) {
            body.drain().await;
            return Err(Problem::too_large(limit));
        }
        let mut received = BytesMut::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Problem::bad_request(&error.to_string()))?;
            if let Ok(data) = frame.into_data() {
                received.extend_from_slice(&data);
            }
            if received.len() > limit {
                body.drain().await;
                return Err(Problem::too_large(limit));
            }
        }
        Ok(received.freeze())
    }
}

fn json(status: StatusCode, body: Bytes) -> Response<ResponseBody> {
    http_response::text(status, "application/json", body)
}

fn empty_response(status: StatusCode) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::default());
    *response.status_mut() = status;
    response
}

fn set_revision(headers: &mut HeaderMap, revision: i64) {
    headers.insert(REVISION_HEADER, revision.into());
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use metastore_grpc::{call, rpc};
    use metastore_proto::error_text::EtcdError;

    use super::*;

    /// Grants leases, and times out on puts.
    #[derive(Clone)]
    struct SlowMember;

    impl LocalService for SlowMember {
        fn handle(
            &self,
            request: Request<RequestBody>,
        ) -> BoxFuture<'static, Response<ResponseBody>> {
            let response = if request.uri().path() == rpc::PUT.path() {
                call::failure(EtcdError::Timeout.into())
            } else {
                assert_eq!(request.uri().path(), rpc::LEASE_GRANT.path());
                call::success(())
            };
            Box::pin(async { response })
        }
    }

    #[tokio::test]
    async fn a_put_with_an_unknown_outcome_keeps_its_lease() {
        let api = PlainApi::new(
            SlowMember,
            Limits {
                receive_bytes_max: 99,
                request_bytes_max: 99,
            },
        );
        let body = metastore_grpc::in_process::streamed(futures::stream::empty()).into();
        let request = Request::put("/kv/key?ttl=60")
            .body(body)
            .expect("a valid request");
        assert_eq!(
            api.call(request).await.status(),
            StatusCode::SERVICE_UNAVAILABLE
        );
    }
}
