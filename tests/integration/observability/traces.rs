//! Distributed tracing, checked with a fake OTLP collector.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::{Binary, MemberBuilder, eventually};
use tonic::metadata::MetadataValue;

const TIMEOUT: Duration = Duration::from_secs(60);
const TRACE_ID: &str = "0af7651916cd43dd8448eb211c80319c";

/// The fields of a span that the tests inspect.
#[derive(Clone, Debug, Default)]
struct Span {
    trace_id: String,
    name: String,
    kind: u64,
    attributes: BTreeMap<String, String>,
    events: Vec<String>,
}

/// Decodes a protobuf message into `(field number, content)`.
fn fields(mut bytes: Bytes) -> Vec<(u64, Bytes)> {
    let mut found = Vec::new();
    while bytes.has_remaining() {
        let key = prost::encoding::decode_varint(&mut bytes).expect("a key");
        let content = match key & 7 {
            0 => {
                let number = prost::encoding::decode_varint(&mut bytes).expect("a varint");
                Bytes::copy_from_slice(&number.to_le_bytes())
            }
            1 => bytes.split_to(8),
            2 => {
                let length = prost::encoding::decode_varint(&mut bytes).expect("a length");
                bytes.split_to(usize::try_from(length).expect("length fits in usize"))
            }
            5 => bytes.split_to(4),
            other => panic!("wire type {other}"),
        };
        found.push((key >> 3, content));
    }
    found
}

/// Returns each occurrence of one field of a protobuf message.
fn field(message: Bytes, number: u64) -> impl Iterator<Item = Bytes> {
    fields(message)
        .into_iter()
        .filter(move |(tag, _)| *tag == number)
        .map(|(_, content)| content)
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn to_u64(bytes: &Bytes) -> u64 {
    u64::from_le_bytes(bytes.as_ref().try_into().expect("eight bytes"))
}

/// Decodes an OTLP `KeyValue` into text.
fn attribute(bytes: Bytes) -> (String, String) {
    let mut pair = (String::new(), String::new());
    for (tag, content) in fields(bytes) {
        match tag {
            1 => pair.0 = text(&content),
            2 => {
                for (kind, value) in fields(content) {
                    pair.1 = match kind {
                        1 => text(&value),
                        2 => (to_u64(&value) != 0).to_string(),
                        3 => to_u64(&value).cast_signed().to_string(),
                        _ => String::new(),
                    };
                }
            }
            _ => {}
        }
    }
    pair
}

fn span(bytes: Bytes) -> Span {
    let mut span = Span::default();
    for (tag, content) in fields(bytes) {
        match tag {
            1 => span.trace_id = content.iter().map(|byte| format!("{byte:02x}")).collect(),
            5 => span.name = text(&content),
            6 => span.kind = to_u64(&content),
            9 => {
                let (name, value) = attribute(content);
                span.attributes.insert(name, value);
            }
            11 => span
                .events
                .extend(field(content, 2).map(|name| text(&name))),
            _ => {}
        }
    }
    span
}

/// The spans and resource attributes that the collector has received.
#[derive(Clone, Default)]
struct Collector {
    resource: Arc<Mutex<BTreeMap<String, String>>>,
    spans: Arc<Mutex<Vec<Span>>>,
}

impl Collector {
    fn record(&self, request: Bytes) {
        for (_, resource_spans) in fields(request) {
            for resource in field(resource_spans.clone(), 1) {
                self.resource
                    .lock()
                    .unwrap()
                    .extend(field(resource, 1).map(attribute));
            }
            for scope_spans in field(resource_spans, 2) {
                self.spans
                    .lock()
                    .unwrap()
                    .extend(field(scope_spans, 2).map(span));
            }
        }
    }
}

/// Starts a collector that accepts any unary gRPC call and returns an empty message.
async fn start_collector() -> (String, Collector) {
    let collector = Collector::default();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();

    let task_collector = collector.clone();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let task_collector = task_collector.clone();
            tokio::spawn(async move {
                let mut connection = h2::server::handshake(stream).await.unwrap();
                while let Some(Ok((request, mut respond))) = connection.accept().await {
                    let task_collector = task_collector.clone();
                    tokio::spawn(async move {
                        let mut body = request.into_body();
                        let mut message = Vec::new();
                        while let Some(Ok(chunk)) = body.data().await {
                            message.extend_from_slice(&chunk);
                            let _ = body.flow_control().release_capacity(chunk.len());
                        }
                        task_collector.record(Bytes::from(message).slice(5..));

                        let head = http::Response::builder()
                            .header("content-type", "application/grpc")
                            .body(())
                            .unwrap();
                        let mut stream = respond.send_response(head, false).unwrap();
                        stream
                            .send_data(Bytes::from_static(&[0; 5]), false)
                            .unwrap();
                        let mut trailers = http::HeaderMap::new();
                        trailers.insert("grpc-status", "0".parse().unwrap());
                        stream.send_trailers(trailers).unwrap();
                    });
                }
            });
        }
    });

    (address, collector)
}

fn with_traceparent<T>(message: T, sampled: bool) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    let parent = format!("00-{TRACE_ID}-b7ad6b7169203331-0{}", u8::from(sampled));
    let parent: MetadataValue<_> = parent.parse().unwrap();
    request.metadata_mut().insert("traceparent", parent);
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sampled_spans_match_etcd() {
    let (address, collector) = start_collector().await;
    let member = MemberBuilder::new(Binary::MetaStore)
        .flag("--enable-distributed-tracing")
        .flag(format!("--distributed-tracing-address={address}"))
        .flag("--distributed-tracing-service-name=store")
        .flag("--distributed-tracing-instance-id=member-7")
        .start()
        .await;
    let mut kv = member.client().kv;
    let put = pb::PutRequest {
        key: "traced".into(),
        value: "1".into(),
        ..Default::default()
    };
    kv.put(with_traceparent(put.clone(), true)).await.unwrap();
    let range = pb::RangeRequest {
        key: "traced".into(),
        limit: 7,
        ..Default::default()
    };
    kv.range(with_traceparent(range, true)).await.unwrap();
    // Neither put is sampled: the first has an unsampled parent span, and the second gets the
    // default rate of 0.
    let put_request = |key: &'static str| pb::PutRequest {
        key: key.into(),
        ..put.clone()
    };
    kv.put(with_traceparent(put_request("unsampled"), false))
        .await
        .unwrap();
    kv.put(put_request("no-parent")).await.unwrap();

    let spans = eventually("the spans arrive", TIMEOUT, || async {
        let spans = collector.spans.lock().unwrap().clone();
        match spans.len() {
            4 => Ok(spans),
            other => Err(format!("{other} spans")),
        }
    })
    .await;
    assert!(spans.iter().all(|span| span.trace_id == TRACE_ID));
    let find_span = |name: &str| {
        spans
            .iter()
            .find(|span| span.name == name)
            .unwrap_or_else(|| panic!("no span {name}: {spans:?}"))
    };
    let call = find_span("etcdserverpb.KV/Put");
    assert_eq!(call.kind, 2, "the span kind is SERVER");
    assert_eq!(call.attributes["rpc.system.name"], "grpc");
    assert_eq!(call.attributes["rpc.response.status_code"], "OK");
    let put = find_span("put");
    assert_eq!(put.attributes["key"], "traced");
    assert_eq!(put.events, ["Send raft proposal", "Receive raft result"]);
    find_span("etcdserverpb.KV/Range");
    let range = &find_span("range").attributes;
    for (name, value) in [
        ("range_begin", "traced"),
        ("range_end", ""),
        ("rev", "0"),
        ("limit", "7"),
        ("count_only", "false"),
        ("keys_only", "false"),
    ] {
        assert_eq!(range[name], value, "{name}");
    }
    let resource = collector.resource.lock().unwrap().clone();
    assert_eq!(resource["service.name"], "store");
    assert_eq!(resource["service.instance.id"], "member-7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_sampling_rate_is_rejected_as_in_etcd() {
    let (status, log) = MemberBuilder::new(Binary::MetaStore)
        .flag("--enable-distributed-tracing")
        .flag("--distributed-tracing-sampling-rate=-1")
        .run_until_exit()
        .await;
    assert!(!status.success());
    assert!(
        log.contains(
            "distributed tracing configurition is not valid: (tracing sampling rate must be positive)"
        ),
        "{log}"
    );
}
