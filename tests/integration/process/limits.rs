//! Overload protection. etcd has none, so there is nothing to compare with. These tests count bytes
//! and requests; `make bench SUITE=overload` measures the latencies.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::election_client::ElectionClient;
use metastore_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use metastore_proto::v3lockpb::LockRequest;
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, scaled_timeout};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::with_test_timeout;
use crate::support::{compact, ensure, grant, retry, revoke};

const TIMEOUT: Duration = Duration::from_secs(20);
const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
const MEBIBYTE: usize = 1 << 20;

/// Its clients share 36 MiB, of which one connection gets at most seven eighths.
async fn start_small_member() -> Member {
    MemberBuilder::new(Binary::MetaStore)
        .flag("--memory-budget-bytes=67108864")
        .start()
        .await
}

async fn put_values(client: &Client, count: usize, bytes: usize) -> pb::RangeRequest {
    for number in 0..count {
        client
            .put(format!("k/{number}"), vec![b'v'; bytes])
            .await
            .unwrap();
    }
    pb::RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        ..Default::default()
    }
}

fn operation(request: pb::request_op::Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

struct WatchStream {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
}

impl WatchStream {
    async fn open(client: &Client) -> Self {
        let (requests, receiver) = mpsc::channel(64);
        let responses = client
            .watch
            .clone()
            .watch(ReceiverStream::new(receiver))
            .await;
        Self {
            requests,
            responses: responses.unwrap().into_inner(),
        }
    }

    async fn request(&mut self, union: RequestUnion) -> pb::WatchResponse {
        let request = pb::WatchRequest {
            request_union: Some(union),
        };
        self.requests.send(request).await.unwrap();
        let response = tokio::time::timeout(scaled_timeout(TIMEOUT), self.responses.next()).await;
        response.expect("response timed out").unwrap().unwrap()
    }

    /// Creates a watch on a key of 1 MiB. Returns its ID, or the cancel reason.
    async fn create(&mut self, start_revision: i64) -> Result<i64, String> {
        let key = vec![b'k'; MEBIBYTE].into();
        let create = pb::WatchCreateRequest {
            key,
            start_revision,
            ..Default::default()
        };
        let response = self.request(RequestUnion::CreateRequest(create)).await;
        assert!(response.created);
        if response.canceled {
            Err(response.cancel_reason)
        } else {
            Ok(response.watch_id)
        }
    }

    /// Creates watches until one is rejected, and returns how many were created.
    async fn fill(&mut self) -> usize {
        for created in 0..36 {
            if let Err(reason) = self.create(0).await {
                assert!(reason.ends_with(TOO_MANY_REQUESTS), "{reason}");
                return created;
            }
        }
        panic!("no watch was rejected");
    }

    async fn cancel(&mut self, watch_id: i64) {
        let cancel = pb::WatchCancelRequest { watch_id };
        assert!(
            self.request(RequestUnion::CancelRequest(cancel))
                .await
                .canceled
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watches_of_one_connection_leave_memory_for_others() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        compact(&client, 2).await;

        let mut stream = WatchStream::open(&client).await;
        let compacted = stream.create(1).await.unwrap();
        assert_eq!(
            stream
                .responses
                .next()
                .await
                .unwrap()
                .unwrap()
                .compact_revision,
            2
        );
        assert!(stream.create(-1).await.unwrap_err().contains("compacted"));
        let first = stream.create(0).await.unwrap();
        let others = stream.fill().await;
        assert!((27..32).contains(&others), "{others}");

        // The compaction has released that watch's memory already.
        stream.cancel(compacted).await;
        assert_eq!(stream.fill().await, 0);
        stream.cancel(first).await;
        assert_eq!(stream.fill().await, 1);

        client.put("a", vec![b'v'; MEBIBYTE]).await.unwrap();
        WatchStream::open(&member.client())
            .await
            .create(0)
            .await
            .unwrap();

        drop(stream);
        retry("closing a stream releases its watches", TIMEOUT, || async {
            if member.metric("etcd_debugging_mvcc_watch_stream_total") > 0.0 {
                return Err(tonic::Status::unknown("a stream is still open"));
            }
            let created = WatchStream::open(&client).await.fill().await;
            if created == others + 1 {
                Ok(())
            } else {
                Err(tonic::Status::unknown(created.to_string()))
            }
        })
        .await;
    })
    .await;
}

/// Clients retry after `too many requests`, so a rejected write must have no effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_writes_is_shed_reported_and_not_applied() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let flooder = member.client();
        let other = member.client();
        let value = bytes::Bytes::from(vec![b'v'; MEBIBYTE]);
        let (mut applied, mut rejected) = (0, 0);

        while rejected == 0 {
            let flood = join_all((0..60).map(|_| flooder.put("flood", value.clone())));
            let small = async {
                for _ in 0..20 {
                    other.put("small", "1").await.unwrap();
                }
            };
            for result in tokio::join!(flood, small).0 {
                match result {
                    Ok(_) => applied += 1,
                    Err(status) if status.message() == TOO_MANY_REQUESTS => rejected += 1,
                    Err(status) => panic!("{status}"),
                }
            }
        }

        assert_eq!(
            other.get("flood").await.unwrap().0.unwrap().version,
            applied
        );
        assert!(member.metric("metastore_throttled_requests_total") >= f64::from(rejected));
        assert!(member.log().contains(r#""heaviest-client":"127.0.0.1:"#));
        let events = crate::ui::get_recent_json(&member).to_string();
        assert!(
            events.contains("the heaviest client is 127.0.0.1:"),
            "{events}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_over_the_memory_budget_wait_and_return_all_keys() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let client = member.client();
        // Larger than all the memory for lists.
        let list = put_values(&client, 40, MEBIBYTE).await;
        let kv = || client.kv.clone().max_decoding_message_size(usize::MAX);

        let lists = join_all((0..4).map(|_| async { kv().range(list.clone()).await }));
        let gets = join_all((0..30).map(|_| client.get("k/1")));
        let (lists, gets) = tokio::join!(lists, gets);
        assert!(
            lists
                .into_iter()
                .all(|list| list.unwrap().into_inner().kvs.len() == 40)
        );
        assert!(gets.into_iter().all(|get| get.unwrap().0.is_some()));

        let read = operation(pb::request_op::Request::RequestRange(list.clone()));
        let put = pb::PutRequest {
            key: "other".into(),
            ..Default::default()
        };
        let put = operation(pb::request_op::Request::RequestPut(put));
        for success in [vec![read.clone()], vec![read, put]] {
            let response = kv()
                .txn(pb::TxnRequest {
                    success,
                    ..Default::default()
                })
                .await;
            let response = response.unwrap().into_inner().responses.remove(0).response;
            let Some(pb::response_op::Response::ResponseRange(page)) = response else {
                panic!("expected a range response");
            };
            assert_eq!(page.kvs.len(), 40);
        }

        let chunks = kv().range_stream(list).await.unwrap().into_inner();
        let keys = chunks.map(|chunk| chunk.unwrap().range_response.unwrap().kvs.len());
        assert_eq!(keys.collect::<Vec<_>>().await.iter().sum::<usize>(), 40);
        member.assert_log_is_clean();
    })
    .await;
}

/// Each stream sends 1 MiB of a message of 1.25 MiB, and waits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn incomplete_messages_of_streams_and_compressed_calls_are_bounded() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let start = [&[0, 0, 0x14, 0, 0][..], &vec![0; MEBIBYTE]].concat();

        for (path, encoding) in [
            ("Watch/Watch", "identity"),
            ("Lease/LeaseKeepAlive", "identity"),
            ("KV/Put", "gzip"),
        ] {
            let socket = tokio::net::TcpStream::connect(member.address())
                .await
                .unwrap();
            let (sender, connection) = h2::client::handshake(socket).await.unwrap();
            let connection = tokio::spawn(connection);
            let rejected_before = member.metric("metastore_throttled_requests_total");

            let mut streams = Vec::new();
            for _ in 0..40 {
                let request = ::http::Request::post(format!("http://member/etcdserverpb.{path}"))
                    .header("content-type", "application/grpc")
                    .header("grpc-encoding", encoding);
                let mut sender = sender.clone().ready().await.unwrap();
                let (response, mut body) = sender
                    .send_request(request.body(()).unwrap(), false)
                    .unwrap();
                body.send_data(bytes::Bytes::from(start.clone()), false)
                    .unwrap();
                streams.push((response, body));
            }

            retry("what exceeds 27 MiB is rejected", TIMEOUT, || async {
                let rejected =
                    member.metric("metastore_throttled_requests_total") - rejected_before;
                if rejected >= 12.0 {
                    Ok(())
                } else {
                    Err(tonic::Status::unknown(format!("{path}: {rejected}")))
                }
            })
            .await;
            member
                .client()
                .put("other", vec![b'v'; MEBIBYTE])
                .await
                .unwrap();
            connection.abort();
        }
    })
    .await;
}

/// Until the result is dropped, `client` gets no memory for another stream.
async fn use_up_stream_memory(member: &Member, client: &Client) -> [WatchStream; 2] {
    let mut own = WatchStream::open(client).await;
    own.fill().await;

    // A connection may hold seven times what is free, so this takes the rest of its share.
    let mut other = WatchStream::open(&member.client()).await;
    other.fill().await;
    [own, other]
}

/// Campaigns with the key `e/<lease>`.
async fn campaign(client: &Client, lease: i64) -> Result<(), tonic::Status> {
    let request = CampaignRequest {
        name: "e".into(),
        lease,
        value: "v".into(),
    };
    let mut election = ElectionClient::new(client.channel.clone());
    election.campaign(request).await.map(drop)
}

/// A key that is left behind would win the election for a client that has given up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_campaign_or_lock_removes_its_key_only_if_it_created_it() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let throttled = member.client();
        let other = member.client();
        for lease in 1..=3 {
            grant(&other, lease, 3600).await;
        }
        campaign(&other, 1).await.unwrap();
        // As if an earlier call had queued this candidate.
        let queued = pb::PutRequest {
            key: "e/2".into(),
            value: "v".into(),
            lease: 2,
            ..Default::default()
        };
        other.kv.clone().put(queued).await.unwrap();

        // Neither candidate can watch its predecessor.
        let _streams = use_up_stream_memory(&member, &throttled).await;
        for lease in [2, 3] {
            let status = campaign(&throttled, lease).await.unwrap_err();
            assert_eq!(status.message(), TOO_MANY_REQUESTS);

            // A lock of the same name has the same keys.
            let request = LockRequest {
                name: "e".into(),
                lease,
            };
            let mut locks = LockClient::new(throttled.channel.clone());
            let status = locks.lock(request).await.unwrap_err();
            assert_eq!(status.message(), TOO_MANY_REQUESTS);
        }

        assert!(other.get("e/2").await.unwrap().0.is_some());
        assert!(other.get("e/3").await.unwrap().0.is_none());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_throttled_observer_gets_an_error() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let throttled = member.client();
        let other = member.client();
        grant(&other, 1, 3600).await;
        campaign(&other, 1).await.unwrap();

        let mut election = ElectionClient::new(throttled.channel.clone());
        let request = LeaderRequest { name: "e".into() };
        let mut leaders = election.observe(request).await.unwrap().into_inner();
        assert!(leaders.message().await.unwrap().is_some());

        // The observer needs a new watch to wait for the next leader.
        let _streams = use_up_stream_memory(&member, &throttled).await;
        revoke(&other, 1).await;
        let status = leaders.message().await.unwrap_err();
        assert_eq!(status.message(), TOO_MANY_REQUESTS);
    })
    .await;
}

/// A stream reserves twice the size of its chunk. All ten values would take 20 of the 36 MiB,
/// which is within the connection's share.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_chunk_leaves_half_of_the_stream_memory_for_watches() {
    with_test_timeout(async {
        let member = start_small_member().await;
        let client = member.client();
        let list = put_values(&client, 10, MEBIBYTE).await;

        let chunks = client.kv.clone().range_stream(list).await.unwrap();
        let keys: Vec<usize> = chunks
            .into_inner()
            .map(|chunk| chunk.unwrap().range_response.unwrap().kvs.len())
            .collect()
            .await;
        assert_eq!(keys.iter().sum::<usize>(), 10);
        assert!(keys.iter().all(|count| *count < 9), "{keys:?}");
    })
    .await;
}

/// How many requests have been delayed or rejected for `resource`.
fn throttled_for(member: &Member, resource: &str) -> f64 {
    member.metric_where("metastore_throttled_requests_total", |labels| {
        labels["resource"] == resource
    })
}

/// These calls keep their permits while they wait for a leader, which must not block lists.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_the_keys_of_a_large_lease_has_its_own_limit() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.leader().await;
        let client = cluster.members[0].client();
        grant(&client, 1, 3600).await;
        // A lease is large if its keys take more than 8 KiB.
        let put = pb::PutRequest {
            key: vec![b'k'; 16 << 10].into(),
            lease: 1,
            ..Default::default()
        };
        client.kv.clone().put(put).await.unwrap();
        cluster.members[1].kill();

        let member = &cluster.members[0];
        let client = &client;
        let list_keys = move || async move {
            let mut request = tonic::Request::new(pb::LeaseTimeToLiveRequest { id: 1, keys: true });
            request.set_timeout(Duration::from_millis(500));
            client.lease.clone().lease_time_to_live(request).await
        };
        // There is one permit more than there are cores.
        let calls = std::thread::available_parallelism().unwrap().get() + 2;

        retry("a call waits for a permit", TIMEOUT, move || async move {
            join_all((0..calls).map(|_| list_keys())).await;
            ensure(throttled_for(member, "lease_keys") > 0.0, "none waited")
        })
        .await;
        assert_eq!(throttled_for(member, "long_reads"), 0.0);
    })
    .await;
}
