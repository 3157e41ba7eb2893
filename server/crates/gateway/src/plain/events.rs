//! Watches as server-sent events: a browser's `EventSource` reads them, and resumes after a
//! reconnect.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use http_body_util::StreamBody;
use metastore_grpc::in_process::{LocalService, Responses};
use metastore_grpc::{ResponseBody, offload, rpc};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{RangeRequest, WatchResponse};
use metastore_proto::mvccpb::event::EventType;
use metastore_revision_model::key_encoding;
use prost::Message;
use serde_json::{Value, json};
use tonic::Status;

use super::list::kv_to_json;
use super::problem::Problem;
use super::query::Query;
use super::{HandlerResult, RequestContext, set_revision};

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// An SSE comment. Sent after each event, because nginx buffers the tail of a large chunk until
/// more data arrives.
const COMMENT: &[u8] = b": \n\n";
/// An idle stream sends a comment at this interval, so that proxies keep it open and a dead client
/// is detected.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// An in-process watch.
pub(super) struct Watch {
    responses: Responses,
}

impl Watch {
    /// Returns the next response, or `None` at the end of the stream.
    pub(super) async fn next_response(&mut self) -> Result<Option<WatchResponse>, Problem> {
        let message = self.responses.next_message().await.transpose()?;
        message.map(decode_response).transpose()
    }
}

/// Decodes a watch response. Fails if it ends the watch.
fn decode_response(message: Bytes) -> Result<WatchResponse, Problem> {
    let response = WatchResponse::decode(message)?;
    if response.compact_revision != 0 {
        return Err(Status::from(EtcdError::Compacted).into());
    }
    if response.canceled {
        return Err(cancel_status(response.cancel_reason).into());
    }
    Ok(response)
}

/// Converts the cancel reason of a watch to a status. If the reason ends with one of etcd's errors,
/// such as `permission denied`, the client gets that error, as it would from a unary call.
fn cancel_status(reason: String) -> Status {
    let known = EtcdError::ALL
        .iter()
        .find(|error| reason.ends_with(error.text()));
    match known {
        Some(error) => (*error).into(),
        None => Status::failed_precondition(reason),
    }
}

impl<S: LocalService> RequestContext<S> {
    pub(super) async fn watch(&self, key: Bytes, range_end: Bytes, start_revision: i64) -> Watch {
        Watch {
            responses: self.client.watch(key, range_end, start_revision).await,
        }
    }

    /// The last revision that the client has seen.
    fn last_revision(&self, query: &Query) -> Result<Option<i64>, Problem> {
        match self.parts.headers.get(LAST_EVENT_ID) {
            // A browser that has seen no event sends an empty header.
            Some(id) if !id.is_empty() => id
                .to_str()
                .ok()
                .and_then(|id| id.parse().ok())
                .filter(|revision| *revision >= 0)
                .map(Some)
                .ok_or_else(|| Problem::bad_request("Last-Event-ID is not a valid event ID")),
            _ => query.integer("since", 0),
        }
    }

    pub(super) async fn stream_events(
        &self,
        key: Bytes,
        range_end: Bytes,
        query: &Query,
    ) -> HandlerResult {
        let last_revision = self.last_revision(query)?;
        let start = last_revision.map_or(0, |last_revision| last_revision.saturating_add(1));
        if start > 0 {
            self.check_not_compacted(&key, &range_end, start).await?;
        }

        let mut watch = self.watch(key, range_end, start).await;
        let created = watch.next_response().await?.ok_or_else(|| {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "the member is stopping")
        })?;
        let current_revision = created.header.map_or(0, |header| header.revision);
        // This event's ID lets a client resume even if it disconnects before the first change.
        let ready = format_event(
            "ready",
            Some(last_revision.unwrap_or(current_revision)),
            &json!({ "revision": current_revision }),
        );

        let chunks = async_stream::stream! {
            yield ready;
            loop {
                yield Bytes::from_static(COMMENT);
                let next = watch.responses.next_message();
                let Ok(next) = tokio::time::timeout(HEARTBEAT_INTERVAL, next).await else {
                    continue;
                };
                // An error ends the stream. If it persists, the client gets it as an HTTP status
                // when it reconnects.
                let Some(Ok(message)) = next else { return };

                // The watch holds the reservation for the message.
                let bytes = message.len();
                let convert = move || (encode_events(message), watch);
                let changes;
                (changes, watch) = offload::run(bytes, convert).await;
                let Ok(changes) = changes else { return };
                yield changes;
            }
        };
        let chunks = futures::StreamExt::map(chunks, |chunk| {
            Ok::<_, Status>(http_body::Frame::data(chunk))
        });

        let body = ResponseBody::streaming(StreamBody::new(chunks));
        let mut response = Response::new(body);
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("text/event-stream"),
        );
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        set_revision(headers, current_revision);
        Ok(response)
    }

    /// Fails when the history starting at `revision` has been compacted, so that the client gets
    /// 410 instead of a stream that ends immediately.
    async fn check_not_compacted(
        &self,
        key: &Bytes,
        range_end: &Bytes,
        revision: i64,
    ) -> Result<(), Problem> {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            revision,
            limit: 1,
            keys_only: true,
            serializable: true,
            ..Default::default()
        };
        let read: Result<metastore_proto::etcdserverpb::RangeResponse, _> =
            self.client.unary(rpc::RANGE.path(), &request).await;
        match read {
            Err(status) if !EtcdError::FutureRev.matches(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Encodes a watch response as server-sent events. Only the last event of a revision has an ID, so
/// a client that disconnects mid-revision gets all events of that revision again.
fn encode_events(message: Bytes) -> Result<Bytes, Problem> {
    let response = decode_response(message)?;
    let mut pairs = Vec::with_capacity(response.events.len());
    for event in &response.events {
        let pair = event.kv.as_ref().map(|pair| pair.decode()).transpose()?;
        pairs.extend(pair.map(|pair| (event.r#type, pair)));
    }
    let mut text = Vec::new();
    for (position, (kind, pair)) in pairs.iter().enumerate() {
        let next = pairs.get(position + 1).map(|(_, next)| next.mod_revision);
        let id = (next != Some(pair.mod_revision)).then_some(pair.mod_revision);
        let chunk = if *kind == EventType::Delete as i32 {
            let deleted = json!({
                "key": key_encoding::encode(&pair.key),
                "mod_revision": pair.mod_revision,
            });
            format_event("delete", id, &deleted)
        } else {
            format_event("put", id, &kv_to_json(pair, true))
        };
        text.extend_from_slice(&chunk);
    }
    Ok(text.into())
}

fn format_event(name: &str, id: Option<i64>, data: &Value) -> Bytes {
    let id = id.map_or_else(String::new, |id| format!("id: {id}\n"));
    format!("event: {name}\n{id}data: {data}\n\n").into()
}
