//! The JSON gateway: etcd's API as HTTP and JSON under `/v3/`. Responses match etcd's grpc-gateway
//! byte for byte.
//!
//! Each request is translated into an in-process gRPC call, with its headers' credentials and its
//! extensions. The caller removes a client certificate that must not be used.
//!
//! * `routes`: the mapping from paths to RPCs.
//! * `transcode`: JSON to protobuf and back.
//! * `websocket`: bidirectional streams for browsers.

mod routes;
mod transcode;
mod websocket;

pub use self::transcode::decode_for_log;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FusedFuture as _};
use futures::{FutureExt as _, Stream, StreamExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode};
use http::{header, request};
use http_body_util::{BodyExt, Full, StreamBody};
use metastore_grpc::frame::framed;
use metastore_grpc::in_process::{InProcessClient, LocalService, Responses, streamed};
use metastore_grpc::{CallType, RequestBody, ResponseBody, call, http_response, offload};
use metastore_proto::error_text::EtcdError;
use percent_encoding::percent_decode_str;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tonic::{Code, Status};

use self::routes::Route;
use self::transcode::{JsonError, JsonReader};
use crate::{Limits, content_length};

/// The path prefix of the gateway.
pub const PREFIX: &str = "/v3/";
/// The old name of [`PREFIX`], which clients of etcd 3.3 use.
pub const BETA_PREFIX: &str = "/v3beta/";

/// Prefix of HTTP headers that map to and from gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";
const TIMEOUT_HEADER: &str = "grpc-timeout";
const METADATA_CONTENT_TYPE: HeaderName = HeaderName::from_static("grpc-metadata-content-type");
/// Shorter timeouts fail immediately, because in etcd they expire before the gateway reaches the
/// gRPC server.
const TIMEOUT_MIN: Duration = Duration::from_micros(50);
/// The size limit of a JSON body, as a multiple of the protobuf message limit. Base64 alone adds a
/// third.
const JSON_OVERHEAD_FACTOR: usize = 2;
/// Allowance for the field names and punctuation of a small message.
const JSON_OVERHEAD_BYTES: usize = 64 * 1024;
/// The longest line that is sent as one chunk: the buffer size of Go's HTTP server.
const SINGLE_CHUNK_BYTES_MAX: usize = 2048;

/// The JSON gateway's request handler.
///
/// ```no_run
/// # use metastore_gateway::{Limits, json::Gateway};
/// # use metastore_grpc::{RequestBody, in_process::LocalService};
/// # async fn example(services: impl LocalService, limits: Limits, request: http::Request<RequestBody>) {
/// let response = Gateway::new(services, limits, 100).call(request).await;
/// # }
/// ```
#[derive(Clone)]
pub struct Gateway<S> {
    services: S,
    limits: Limits,
    /// Limits concurrent calls. etcd's gateway is a gRPC client with one connection, so all its
    /// requests share one stream limit.
    stream_permits: Arc<Semaphore>,
}

impl<S: LocalService> Gateway<S> {
    /// Creates a gateway to `services` with at most `streams_max` concurrent calls.
    pub fn new(services: S, limits: Limits, streams_max: usize) -> Self {
        Self {
            services,
            limits,
            stream_permits: Arc::new(Semaphore::new(streams_max)),
        }
    }

    /// Handles a request under [`PREFIX`].
    pub async fn call(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        // Boxed, because the future's type would exceed the compiler's recursion limit.
        let result: BoxFuture<'_, _> = Box::pin(self.handle(request));
        result
            .await
            .unwrap_or_else(|status| error_response(&status))
    }

    /// Like [`Gateway::call`], but also accepts websocket upgrades.
    pub async fn call_or_upgrade(&self, request: Request<RequestBody>) -> Response<ResponseBody> {
        if websocket::is_upgrade(request.headers()) {
            return websocket::upgrade(self.clone(), request);
        }
        self.call(request).await
    }

    async fn handle(
        &self,
        request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, Status> {
        let (parts, body) = request.into_parts();
        let route = match find_route(&parts) {
            Ok(route) => route,
            Err(status) => {
                body.drain_if_small().await;
                return Err(status);
            }
        };
        let deadline_exceeded = || Status::deadline_exceeded("context deadline exceeded");
        let timeout = parse_timeout(&parts.headers)?;
        if timeout.is_some_and(|limit| limit < TIMEOUT_MIN) {
            body.drain_if_small().await;
            return Err(deadline_exceeded());
        }
        let call = self.run(route, &parts, body);
        match timeout {
            None => call.await,
            Some(limit) => tokio::time::timeout(limit, call)
                .await
                .unwrap_or_else(|_| Err(deadline_exceeded())),
        }
    }

    async fn run(
        &self,
        route: &'static Route,
        parts: &request::Parts,
        body: RequestBody,
    ) -> Result<Response<ResponseBody>, Status> {
        let client = InProcessClient::new(
            self.services.clone(),
            extract_metadata(&parts.headers),
            parts.extensions.clone(),
        );

        if route.rpc.call_type() == CallType::BidiStream {
            let permit = self.acquire_permit().await;
            let (requests, decode_error) = self.request_stream(route, parts, body);
            let responses = client.call(route.rpc.path(), streamed(requests)).await;
            return Ok(stream_lines(route, responses, Some(decode_error), permit).await);
        }

        let message = self.read_message(route, parts, body).await?;
        let permit = self.acquire_permit().await;
        let body = tonic::body::Body::new(Full::new(framed(&message)));
        let mut responses = client.call(route.rpc.path(), body).await;
        if route.rpc.call_type() == CallType::ServerStream {
            return Ok(stream_lines(route, responses, None, permit).await);
        }

        let output = responses.single_message().await?;
        let json = offload::run(output.len(), move || {
            // The client's extensions hold the reservation for the response.
            let _client = client;
            to_json(route, output)
        });
        let json = json.await?;
        let mut response = json_response(StatusCode::OK, json);
        add_call_metadata(response.headers_mut());
        Ok(response)
    }

    async fn acquire_permit(&self) -> Option<OwnedSemaphorePermit> {
        let stream_permits = Arc::clone(&self.stream_permits);
        // The semaphore is never closed.
        stream_permits.acquire_owned().await.ok()
    }

    fn json_bytes_max(&self) -> usize {
        self.limits.receive_bytes_max * JSON_OVERHEAD_FACTOR + JSON_OVERHEAD_BYTES
    }

    fn too_large(&self, length: usize) -> Status {
        call::too_large(length, self.limits.receive_bytes_max)
    }

    /// Reads the single request message of a call. An empty body is an empty message.
    async fn read_message(
        &self,
        route: &'static Route,
        parts: &request::Parts,
        mut body: RequestBody,
    ) -> Result<Vec<u8>, Status> {
        if let Some(length) = content_length(&parts.headers)
            && length > self.json_bytes_max()
        {
            body.drain().await;
            return Err(self.too_large(length));
        }

        let next_message = move |buffer: &mut JsonReader| {
            let message = buffer.next_message(&route.input);
            message.map_err(|error| match error {
                JsonError::NoMemory => EtcdError::RequestTooManyRequests.into(),
                _ => Status::invalid_argument(error.to_string()),
            })
        };
        let is_streaming_body = parts
            .extensions
            .get::<websocket::StreamingBodyMarker>()
            .is_some();

        let mut buffer = JsonReader::new(self.services.reserve(&parts.extensions));
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
            buffer.push(frame.data_ref().map_or(&[][..], |data| &data[..]));
            if buffer.len() > self.json_bytes_max() {
                let length = buffer.len() + body.drain().await;
                return Err(self.too_large(length));
            }
            if is_streaming_body && let Some(message) = next_message(&mut buffer)? {
                return Ok(message);
            }
        }

        // Anything after the first value is ignored, as in etcd.
        let message = offload::run(buffer.len(), move || {
            if let Some(message) = next_message(&mut buffer)? {
                return Ok(message);
            }
            buffer
                .check_end()
                .map_err(|error| Status::invalid_argument(error.to_string()))?;
            Ok(Vec::new())
        });
        message.await
    }

    /// Returns the request messages of a streaming call, and a receiver for a decoding error.
    fn request_stream(
        &self,
        route: &'static Route,
        parts: &request::Parts,
        mut body: RequestBody,
    ) -> (
        impl Stream<Item = Bytes> + Send + 'static,
        oneshot::Receiver<Status>,
    ) {
        let (error_sender, decode_error) = oneshot::channel();
        let gateway = self.clone();
        let mut buffer = JsonReader::new(self.services.reserve(&parts.extensions));

        let messages = async_stream::stream! {
            let failure = loop {
                match buffer.next_message(&route.input) {
                    Ok(Some(message)) => {
                        yield framed(&message);
                        continue;
                    }
                    Ok(None) => {}
                    Err(error) => break decode_error_status(&error),
                }

                match body.frame().await {
                    Some(Ok(frame)) => {
                        buffer.push(frame.data_ref().map_or(&[][..], |data| &data[..]));
                    }
                    // The client is gone.
                    Some(Err(_)) => return,
                    None => match buffer.check_end() {
                        // Dropping the sender means that there was no failure.
                        Ok(()) => return,
                        Err(error) => break decode_error_status(&error),
                    },
                }
                if buffer.len() > gateway.json_bytes_max() {
                    break gateway.too_large(buffer.len());
                }
            };

            // The receiver is gone when the responses have ended.
            let _ = error_sender.send(failure);
        };
        (messages, decode_error)
    }
}

fn decode_error_status(error: &JsonError) -> Status {
    match error {
        JsonError::NoMemory => EtcdError::RequestTooManyRequests.into(),
        _ => Status::invalid_argument(format!("Failed to decode request: {error}")),
    }
}

fn find_route(parts: &request::Parts) -> Result<&'static Route, Status> {
    // etcd's gateway accepts escaped slashes after its prefix.
    let path = percent_decode_str(parts.uri.path()).decode_utf8_lossy();
    let route = routes::find(&path).ok_or_else(|| Status::not_found("Not Found"))?;
    if parts.method != Method::POST {
        return Err(Status::unimplemented("Method Not Allowed"));
    }
    Ok(route)
}

/// Parses `Grpc-Timeout`: digits and a unit.
fn parse_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get(TIMEOUT_HEADER) else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(value.as_bytes()).into_owned();
    if text.is_empty() {
        return Ok(None);
    }
    let parsed = text.char_indices().next_back().and_then(|(at, unit)| {
        let number: i64 = text[..at].parse().ok()?;
        // Zero and negative values mean no timeout.
        let number = u64::try_from(number).unwrap_or_default();
        Some(match unit {
            'H' => Duration::from_secs(number.saturating_mul(3600)),
            'M' => Duration::from_secs(number.saturating_mul(60)),
            'S' => Duration::from_secs(number),
            'm' => Duration::from_millis(number),
            'u' => Duration::from_micros(number),
            'n' => Duration::from_nanos(number),
            _ => return None,
        })
    });
    match parsed {
        Some(limit) if limit.is_zero() => Ok(None),
        Some(limit) => Ok(Some(limit)),
        None => Err(Status::invalid_argument(format!(
            "invalid grpc-timeout: {text}"
        ))),
    }
}

/// Extracts gRPC metadata from the `Authorization` and `Grpc-Metadata-*` headers, stripping the
/// prefix.
fn extract_metadata(headers: &HeaderMap) -> HeaderMap {
    let mut metadata = HeaderMap::new();
    for (name, value) in headers {
        let is_printable = value
            .as_bytes()
            .iter()
            .all(|byte| matches!(byte, 0x20..=0x7e));
        let key = if name == header::AUTHORIZATION {
            Some(header::AUTHORIZATION)
        } else {
            name.as_str()
                .strip_prefix(METADATA_PREFIX)
                .filter(|key| !is_reserved(key))
                .and_then(|key| key.parse().ok())
        };
        if let Some(key) = key
            && is_printable
        {
            metadata.append(key, value.clone());
        }
    }
    metadata
}

/// Metadata that gRPC itself sets.
fn is_reserved(key: &str) -> bool {
    key.starts_with("grpc-") || matches!(key, "content-type" | "te" | "user-agent" | "connection")
}

/// Adds the header that grpc-gateway derives from the metadata of a successful call.
fn add_call_metadata(headers: &mut HeaderMap) {
    headers.insert(
        METADATA_CONTENT_TYPE,
        HeaderValue::from_static("application/grpc"),
    );
}

fn json_response(status: StatusCode, json: String) -> Response<ResponseBody> {
    http_response::text(status, "application/json", json)
}

/// Maps a gRPC code to an HTTP status, as grpc-gateway does.
pub fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 (client closed request) has no constant.
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// A status as JSON: `google.rpc.Status` without details.
fn status_json(status: &Status) -> String {
    let mut json = format!("{{\"code\":{}", status.code() as i32);
    if !status.message().is_empty() {
        json.push_str(",\"message\":");
        transcode::write_string(status.message(), &mut json);
    }
    json.push('}');
    json
}

fn error_response(status: &Status) -> Response<ResponseBody> {
    let mut response = json_response(http_status(status.code()), status_json(status));
    if status.code() == Code::Unauthenticated
        && let Ok(value) = HeaderValue::from_str(status.message())
    {
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, value);
    }
    response
}

fn error_line(status: &Status) -> Bytes {
    let json = transcode::escape_for_html(&status_json(status));
    format!("{{\"error\":{json}}}\n").into()
}

fn to_json(route: &Route, message: Bytes) -> Result<String, Status> {
    let mut json = String::new();
    transcode::protobuf_to_json(message, &route.output, &mut json)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(json)
}

fn result_line(route: &Route, message: Bytes) -> Result<Bytes, Status> {
    let json = to_json(route, message)?;
    Ok(format!("{{\"result\":{}}}\n", transcode::escape_for_html(&json)).into())
}

/// Splits a line into the chunks that etcd sends: a long line's trailing newline is a separate
/// chunk.
///
/// This makes nginx flush: it buffers the tail of a large chunk until more data arrives.
fn chunks(mut line: Bytes) -> impl Iterator<Item = Bytes> {
    let newline = (line.len() > SINGLE_CHUNK_BYTES_MAX).then(|| line.split_off(line.len() - 1));
    std::iter::once(line).chain(newline)
}

/// Streams the responses of a call as one line each, followed by an error line if the call fails.
///
/// Waits for the first response, because that determines the HTTP status.
async fn stream_lines(
    route: &'static Route,
    responses: Responses,
    decode_error: Option<oneshot::Receiver<Status>>,
    permit: Option<OwnedSemaphorePermit>,
) -> Response<ResponseBody> {
    let decode_error = async move { decode_error?.await.ok() };
    let mut lines = Box::pin(async_stream::stream! {
        // Holds the permit until the last line is sent or the client disconnects.
        let _permit = permit;
        let decode_error = decode_error.fuse();
        tokio::pin!(decode_error);
        let mut responses = responses;
        loop {
            let result = tokio::select! {
                biased;
                Some(status) = &mut decode_error, if !decode_error.is_terminated() => Some(Err(status)),
                result = responses.next() => result,
            };
            let line = match result {
                Some(Ok(message)) => {
                    // The call holds the reservation for the message.
                    let bytes = message.len();
                    let convert = move || (result_line(route, message), responses);
                    let line;
                    (line, responses) = offload::run(bytes, convert).await;
                    Some(line)
                }
                other => other,
            };
            match line {
                Some(Ok(line)) => yield Ok(line),
                Some(Err(status)) => {
                    yield Err(status);
                    return;
                }
                None => {
                    // The service ends when its request stream does, so a decoding error is known
                    // by now.
                    if !decode_error.is_terminated()
                        && let Some(Some(status)) = decode_error.now_or_never()
                    {
                        yield Err(status);
                    }
                    return;
                }
            }
        }
    });

    let first = lines.next().await;
    let status = match &first {
        Some(Err(status)) => http_status(status.code()),
        _ => StatusCode::OK,
    };

    let frames = futures::stream::iter(first.clone())
        .chain(lines)
        .map(|line| line.unwrap_or_else(|status| error_line(&status)))
        .flat_map(|line| futures::stream::iter(chunks(line)))
        .map(|chunk| Ok::<_, Status>(http_body::Frame::data(chunk)));

    let mut response = Response::new(ResponseBody::streaming(StreamBody::new(frames)));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    if first.is_some() {
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
    }
    if matches!(first, Some(Ok(_))) {
        add_call_metadata(headers);
    }
    response
}

/// Parses `body` as a request for the route with index `route`. Asserts that it either is rejected
/// or round-trips.
#[cfg(feature = "fuzzing")]
pub fn fuzz_json(route: usize, body: &[u8]) {
    transcode::assert_round_trips(routes::nth_request_type(route), body);
}
