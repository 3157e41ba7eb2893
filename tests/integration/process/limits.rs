//! Per-client limits. etcd has none, so there is nothing to compare with.

use std::time::Duration;

use futures::StreamExt;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Client, Member, MemberBuilder, scaled_timeout};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::with_test_timeout;
use crate::support::{compact, retry};

const TIMEOUT: Duration = Duration::from_secs(20);

struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
}

impl WatchStream {
    async fn open(client: &Client) -> Result<Self, tonic::Status> {
        let (requests, receiver) = mpsc::channel(64);
        let responses =
            client.watch.clone().watch(ReceiverStream::new(receiver)).await?.into_inner();
        Ok(Self { requests, responses })
    }

    async fn request(&mut self, union: RequestUnion) -> pb::WatchResponse {
        let request = pb::WatchRequest { request_union: Some(union) };
        self.requests.send(request).await.unwrap();
        let response = tokio::time::timeout(scaled_timeout(TIMEOUT), self.responses.next()).await;
        response.expect("response timed out").unwrap().unwrap()
    }

    /// Creates a watch. Returns its ID, or the cancel reason.
    async fn create(&mut self, start_revision: i64) -> Result<i64, String> {
        let create =
            pb::WatchCreateRequest { key: "a".into(), start_revision, ..Default::default() };
        let response = self.request(RequestUnion::CreateRequest(create)).await;
        assert!(response.created);
        if response.canceled { Err(response.cancel_reason) } else { Ok(response.watch_id) }
    }

    async fn cancel(&mut self, watch_id: i64) {
        let cancel = pb::WatchCancelRequest { watch_id };
        assert!(self.request(RequestUnion::CancelRequest(cancel)).await.canceled);
    }
}

const TOO_MANY_REQUESTS: &str =
    "rpc error: code = ResourceExhausted desc = etcdserver: too many requests";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_limit_spans_all_streams_of_a_client() {
    with_test_timeout(async {
        let member =
            MemberBuilder::new(Binary::MetaStore).flag("--client-max-watches=3").start().await;
        let mut stream_a = WatchStream::open(&member.client()).await.unwrap();
        let mut stream_b = WatchStream::open(&member.client()).await.unwrap();
        let watch_id_a = stream_a.create(0).await.unwrap();
        stream_a.create(0).await.unwrap();
        let watch_id_b = stream_b.create(0).await.unwrap();
        for _ in 0..3 {
            assert_eq!(stream_b.create(0).await, Err(TOO_MANY_REQUESTS.to_owned()));
        }
        // An invalid start revision gets its usual error, and does not count against the limit.
        let error = stream_b.create(-1).await.unwrap_err();
        assert!(error.contains("compacted"), "{error}");
        stream_a.cancel(watch_id_a).await;
        stream_a.create(0).await.unwrap();
        assert_eq!(stream_a.create(0).await, Err(TOO_MANY_REQUESTS.to_owned()));
        stream_b.cancel(watch_id_b).await;
        drop(stream_a);
        // Closing a stream releases its watches.
        let (mut created, mut rejections) = (0, 5);
        let refill = async {
            while created < 3 {
                match stream_b.create(0).await {
                    Ok(_) => created += 1,
                    Err(_) => rejections += 1,
                }
            }
        };
        tokio::time::timeout(scaled_timeout(TIMEOUT), refill).await.expect("watches are released");
        assert_eq!(stream_b.create(0).await, Err(TOO_MANY_REQUESTS.to_owned()));
        let metrics = metastore_tests::http::get(&member.address(), "/metrics").text();
        assert!(
            metrics.contains(&format!(
                "metastore_client_limit_rejections_total{{resource=\"watches\"}} {rejections}\n"
            )),
            "{metrics}"
        );
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_stream_limit_does_not_affect_unary_calls() {
    with_test_timeout(async {
        let member =
            MemberBuilder::new(Binary::MetaStore).flag("--client-max-streams=2").start().await;
        let client = member.client();
        let mut watch = WatchStream::open(&client).await.unwrap();
        watch.create(0).await.unwrap();
        // Send a request, so that the stream is known to be established.
        let (sender, receiver) = mpsc::channel(1);
        sender.send(pb::LeaseKeepAliveRequest { id: 1 }).await.unwrap();
        let mut lease = client.lease.clone();
        let mut keep_alive_responses =
            lease.lease_keep_alive(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        keep_alive_responses.next().await.unwrap().unwrap();
        let requests = tokio_stream::pending::<pb::LeaseKeepAliveRequest>();
        let error = member.client().lease.lease_keep_alive(requests).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: too many requests");
        let mut maintenance = client.maintenance.clone();
        let error = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: too many requests");
        client.put("a", "1").await.unwrap();
        client.get("a").await.unwrap();
        drop((sender, keep_alive_responses));
        retry("a stream is free again", TIMEOUT, || async {
            client.maintenance.clone().snapshot(pb::SnapshotRequest {}).await
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_whose_response_exceeds_the_limit_is_reported_as_executed() {
    with_test_timeout(async {
        let member = MemberBuilder::new(Binary::MetaStore).flag("--client-max-inflight-bytes=1000");
        let member = member.start().await;
        let client = member.client();
        client.put("a", vec![b'v'; 10_000]).await.unwrap();
        let mut applied_puts = 1;
        let put = pb::PutRequest {
            key: "a".into(),
            ignore_value: true,
            prev_kv: true,
            ..Default::default()
        };
        let mut dropped_responses = 0;
        while dropped_responses == 0 {
            let puts = (0..8).map(|_| async { client.kv.clone().put(put.clone()).await });
            for result in futures::future::join_all(puts).await {
                match result {
                    Ok(_) => applied_puts += 1,
                    Err(status) if status.message().starts_with("the request was executed") => {
                        applied_puts += 1;
                        dropped_responses += 1;
                    }
                    Err(status) => assert_eq!(status.message(), "etcdserver: too many requests"),
                }
            }
            // Retry, because a response can still count against the limit just after the client has received it.
            let read = retry("the read is admitted", TIMEOUT, || client.get("a"));
            assert_eq!(read.await.0.unwrap().version, applied_puts);
        }
    })
    .await;
}

async fn post(member: &Member, path: &str, body: &str) -> serde_json::Value {
    let path = format!("/v3/{path}");
    let response = HttpRequest::new("POST", &path).body(body).send(&member.address()).await;
    assert_eq!(response.status, 200, "{path}: {}", response.text());
    response.json()
}

/// With auth enabled, limits apply per user, whether requests arrive over gRPC or through the gateway.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limits_apply_per_user_when_auth_is_enabled() {
    with_test_timeout(async {
        let member = MemberBuilder::new(Binary::MetaStore)
            .flag("--bcrypt-cost=4")
            .flag("--client-max-watches=1")
            .start()
            .await;
        for (name, role) in [("root", "root"), ("other", "root")] {
            let body = format!(r#"{{"name":"{name}","password":"pw"}}"#);
            post(&member, "auth/user/add", &body).await;
            let body = format!(r#"{{"user":"{name}","role":"{role}"}}"#);
            post(&member, "auth/user/grant", &body).await;
        }
        post(&member, "auth/enable", "{}").await;
        let mut streams = Vec::new();
        for name in ["root", "other"] {
            let body = format!(r#"{{"name":"{name}","password":"pw"}}"#);
            let token = post(&member, "auth/authenticate", &body).await["token"].clone();
            let token = token.as_str().unwrap().to_owned();
            let watch = HttpRequest::new("POST", "/v3/watch")
                .header("Authorization", &token)
                .body(r#"{"create_request":{"key":"YQ=="}}"#);
            let mut first = watch.open(&member.address()).await;
            let line = first.line().await.unwrap();
            assert!(line.contains("\"created\":true") && !line.contains("canceled"), "{line}");
            let mut second = watch.open(&member.address()).await;
            let line = second.line().await.unwrap();
            assert!(line.contains("too many requests"), "{name}: {line}");
            streams.push(first);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_over_the_memory_budget_wait_and_return_all_keys() {
    with_test_timeout(async {
        let member =
            MemberBuilder::new(Binary::MetaStore).flag("--max-list-bytes=1048576").start().await;
        let client = member.client();
        for number in 0..40 {
            let value = vec![b'v'; 25_000];
            client.put(format!("k/{number}"), value).await.unwrap();
        }
        let list =
            pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
        let lists = (0..6).map(|_| async { member.client().kv.range(list.clone()).await });
        let responses = futures::future::join_all(lists).await;
        for response in responses {
            let response = response.unwrap().into_inner();
            assert_eq!(response.kvs.len(), 40);
        }
        for (limit, keys) in [(0, 40), (2, 2), (0, 40)] {
            let range = pb::RangeRequest { limit, ..list.clone() };
            let request = Some(pb::request_op::Request::RequestRange(range));
            let txn =
                pb::TxnRequest { success: vec![pb::RequestOp { request }], ..Default::default() };
            let response = client.kv.clone().txn(txn).await.unwrap().into_inner();
            let Some(pb::response_op::Response::ResponseRange(page)) =
                &response.responses[0].response
            else {
                panic!("expected a range response");
            };
            assert_eq!(page.kvs.len(), keys);
        }
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compacted_watch_is_subtracted_from_the_watch_count_only_once() {
    with_test_timeout(async {
        let member =
            MemberBuilder::new(Binary::MetaStore).flag("--client-max-watches=1").start().await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        compact(&client, 2).await;
        let mut stream = WatchStream::open(&client).await.unwrap();
        let compacted_watch_id = stream.create(1).await.unwrap();
        assert_eq!(stream.responses.next().await.unwrap().unwrap().compact_revision, 2);
        stream.create(0).await.unwrap();
        stream.cancel(compacted_watch_id).await;
        assert_eq!(stream.create(0).await, Err(TOO_MANY_REQUESTS.to_owned()));
    })
    .await;
}
