//! The `grpc-proxy` subcommand, compared with etcd's.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::binaries::{server_under_test, tool};
use metastore_tests::certificates::{CertPair, TestCa, client_config, request};
use metastore_tests::client::decode;
use metastore_tests::member::free_port;
use metastore_tests::{
    Binary, Client, Cluster, Member, MemberBuilder, eventually, exposition, http,
};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Streaming};

use super::{with_test_timeout, within_secs};
use crate::support::{KillOnDrop, compact, delete, grant, retry, watch_requests};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The TTL of a proxy's registration.
const TTL_SECONDS: &str = "3";

pub struct Proxy {
    process: KillOnDrop,
    pub address: String,
}

impl Proxy {
    fn spawn(binary: Binary, endpoints: &str, flags: &[&str]) -> Self {
        Self::spawn_with_log(binary, endpoints, flags, Stdio::null())
    }

    fn spawn_with_log(binary: Binary, endpoints: &str, flags: &[&str], log: Stdio) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        let child = Command::new(binary.path())
            .args(["grpc-proxy", "start", "--listen-addr", &address])
            .arg(format!("--advertise-client-url={address}"))
            .arg(format!("--endpoints={endpoints}"))
            .args(flags)
            .stderr(log)
            .spawn()
            .unwrap();
        Self {
            process: KillOnDrop(child),
            address,
        }
    }

    pub async fn start(binary: Binary, endpoints: &str, flags: &[&str]) -> Self {
        let proxy = Self::spawn(binary, endpoints, flags);
        wait_for_proxy(&proxy.client()).await;
        proxy
    }

    pub fn client(&self) -> Client {
        Client::new(&self.endpoint())
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Runs etcdctl, and returns its output with the address masked.
    fn etcdctl(&self, line: &str) -> String {
        let output = Command::new(tool("etcdctl"))
            .arg("--endpoints")
            .arg(&self.address)
            .arg("--command-timeout=10s")
            .args(line.split(' '))
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        let text = String::from_utf8(text).unwrap();
        // Drop the client's own log lines, which contain timestamps.
        let lines = text.lines().filter(|line| !line.starts_with("{\"level\":"));
        let lines: Vec<_> = lines
            .map(|line| line.replace(&self.address, "PROXY"))
            .collect();
        format!("{}\n{}", output.status, lines.join("\n"))
    }
}

async fn wait_for_proxy(client: &Client) {
    eventually("the proxy responds", TIMEOUT, || async {
        match client.get("a").await {
            Err(status) if status.code() == Code::Unavailable => Err(status.to_string()),
            _ => Ok(()),
        }
    })
    .await;
}

/// Starts etcd's proxy and ours, each in front of its own member.
async fn start_both_proxies(flags: &[&str]) -> [(Proxy, Member); 2] {
    let mut proxies = Vec::new();
    for binary in [Binary::Etcd, server_under_test()] {
        let member = Member::start(server_under_test()).await;
        let proxy = Proxy::start(binary, &member.address(), flags).await;
        proxies.push((proxy, member));
    }
    proxies
        .try_into()
        .unwrap_or_else(|_| panic!("expected two proxies"))
}

/// Commands with deterministic output.
const COMMANDS: &[&str] = &[
    "put a 1",
    "get a",
    "put a 2 --prev-kv",
    "get a --consistency=s",
    "put b 3",
    "get a c",
    "get a --prefix --keys-only",
    "get a --from-key --limit=1",
    "get a z --order=DESCEND --count-only",
    "get none",
    "get a --rev=2",
    "get a --rev=100",
    "get a --sort-by=MODIFY --order=ASCEND --prefix",
    "put --ignore-value none",
    "put x y --lease=123",
    "del b --prev-kv",
    "del none",
    "del a z --prev-kv",
    "get a --consistency=s",
    "lease timetolive 7b",
    "lease revoke 7b",
    "lease list",
    "compaction 3",
    "compaction 3",
    "compaction 100",
    "get a --rev=2",
    "member list",
    "role add r",
    "role grant-permission r read k",
    "role get r",
    "role get none",
    "user add u:p",
    "user add u:p",
    "user grant-role u r",
    "user get u",
    "user list",
    "auth status",
    "auth enable",
    "alarm list",
    "move-leader 1",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxy_responses_match_etcd() {
    with_test_timeout(async {
        let [(etcd, _etcd_backend), (ours, _our_backend)] = start_both_proxies(&[]).await;
        for line in COMMANDS {
            assert_eq!(ours.etcdctl(line), etcd.etcdctl(line), "{line}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_namespace_isolates_its_keys() {
    with_test_timeout(async {
        for (proxy, member) in start_both_proxies(&["--namespace=ns/"]).await {
            let proxied = proxy.client();
            let direct = member.client();
            direct.put("a", "outside").await.unwrap();
            direct.put("ns0", "outside").await.unwrap();
            proxied.put("a", "inside").await.unwrap();
            let (found, _) = proxied.get("a").await.unwrap();
            assert_eq!(found.unwrap().value, "inside");
            let (found, _) = direct.get("ns/a").await.unwrap();
            assert_eq!(found.unwrap().value, "inside");

            // An open-ended range stops at the end of the namespace.
            let all = pb::RangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                ..Default::default()
            };
            let found = proxied.kv.clone().range(all).await.unwrap().into_inner();
            let keys: Vec<_> = found.kvs.iter().map(|pair| decode(pair).key).collect();
            assert_eq!(keys, ["a"]);

            let compare = pb::Compare {
                key: "a".into(),
                target: pb::compare::CompareTarget::Value.into(),
                target_union: Some(pb::compare::TargetUnion::Value("inside".into())),
                ..Default::default()
            };
            let delete = pb::DeleteRangeRequest {
                key: "a".into(),
                prev_kv: true,
                ..Default::default()
            };
            let operation = |request| pb::RequestOp {
                request: Some(request),
            };
            grant(&proxied, 77, 100).await;
            let put = pb::PutRequest {
                key: "leased".into(),
                lease: 77,
                ..Default::default()
            };
            let txn = pb::TxnRequest {
                compare: vec![compare],
                success: vec![
                    operation(pb::request_op::Request::RequestDeleteRange(delete)),
                    operation(pb::request_op::Request::RequestPut(put)),
                ],
                failure: Vec::new(),
            };
            let response = proxied.kv.clone().txn(txn).await.unwrap().into_inner();
            assert!(response.succeeded);
            let Some(pb::response_op::Response::ResponseDeleteRange(deleted)) =
                &response.responses[0].response
            else {
                panic!("{response:?}");
            };
            assert_eq!(decode(&deleted.prev_kvs[0]).key, "a");

            let ttl_request = pb::LeaseTimeToLiveRequest { id: 77, keys: true };
            let response = proxied
                .lease
                .clone()
                .lease_time_to_live(ttl_request)
                .await
                .unwrap();
            assert_eq!(response.into_inner().keys, ["leased"]);

            let mut watch = open_watch(
                &proxied,
                pb::WatchCreateRequest {
                    key: "leased".into(),
                    range_end: "\0".into(),
                    start_revision: 1,
                    prev_kv: true,
                    ..Default::default()
                },
            )
            .await;
            direct.put("ns/leased", "new").await.unwrap();
            let events = read_events(&mut watch, 2).await;
            let keys: Vec<_> = events.iter().map(key).collect();
            assert_eq!(keys, ["leased", "leased"]);
            assert_eq!(decode(events[1].prev_kv.as_ref().unwrap()).key, "leased");

            let empty_key_error = proxied.put("", "x").await.unwrap_err();
            assert_eq!(empty_key_error.message(), "etcdserver: key is not provided");
        }
    })
    .await;
}

fn key(event: &metastore_proto::mvccpb::Event) -> String {
    let pair = decode(event.kv.as_ref().unwrap());
    String::from_utf8(pair.key.to_vec()).unwrap()
}

/// Opens a watch and consumes its `created` response.
async fn open_watch(client: &Client, create: pb::WatchCreateRequest) -> WatchStream {
    let mut responses = open_stream(client, vec![create]).await;
    let created = next(&mut responses).await;
    assert!(created.created && !created.canceled, "{created:?}");
    responses
}

struct WatchStream {
    responses: Streaming<pb::WatchResponse>,
    /// Dropping this ends the stream. tonic would keep it open if only the responses were dropped.
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
}

impl WatchStream {
    fn request(&self, request: RequestUnion) {
        let request = pb::WatchRequest {
            request_union: Some(request),
        };
        self.requests.send(request).unwrap();
    }
}

/// Opens a watch stream and sends a create request for each watch.
async fn open_stream(client: &Client, watches: Vec<pb::WatchCreateRequest>) -> WatchStream {
    let (requests, queue) = mpsc::unbounded_channel();
    for watch in watches {
        requests.send(pb::WatchRequest::create(watch)).unwrap();
    }
    let responses = client
        .watch
        .clone()
        .watch(UnboundedReceiverStream::new(queue))
        .await;
    WatchStream {
        responses: responses.unwrap().into_inner(),
        requests,
    }
}

async fn next(watch: &mut WatchStream) -> pb::WatchResponse {
    next_response(&mut watch.responses).await
}

async fn next_response(responses: &mut Streaming<pb::WatchResponse>) -> pb::WatchResponse {
    let response = tokio::time::timeout(metastore_tests::scaled_timeout(TIMEOUT), responses.next());
    response
        .await
        .expect("response timed out")
        .unwrap()
        .unwrap()
}

async fn read_events(watch: &mut WatchStream, count: usize) -> Vec<metastore_proto::mvccpb::Event> {
    let mut events = Vec::new();
    while events.len() < count {
        let response = next(watch).await;
        assert!(!response.canceled, "{response:?}");
        events.extend(response.events);
    }
    events
}

/// The value of a metric without labels.
fn metric(address: &str, path: &str, name: &str) -> f64 {
    let text = http::get(address, path).text();
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("no {name} in {text}"))
        .parse()
        .unwrap()
}

async fn wait_for_watchers(member: &Member, expected: std::ops::RangeInclusive<f64>) {
    eventually(
        &format!("the member has {expected:?} watchers"),
        TIMEOUT,
        || async {
            let watchers = metric(
                &member.address(),
                "/metrics",
                "etcd_debugging_mvcc_watcher_total",
            );
            if expected.contains(&watchers) {
                Ok(())
            } else {
                Err(format!("{watchers} watchers"))
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_are_coalesced_and_survive_a_member_restart() {
    if server_under_test() == Binary::Etcd {
        // etcd's proxy keeps internal watches open.
        return;
    }

    const WATCHES: usize = 20;
    const WRITES: i64 = 30;

    with_test_timeout(async {
        let mut member = Member::start(server_under_test()).await;
        let proxy = Proxy::start(server_under_test(), &member.address(), &[]).await;
        let client = proxy.client();
        let first_revision = client.put("k", "first").await.unwrap();

        let mut watches = Vec::new();
        for number in 0..WATCHES {
            // Mix current, past and future start revisions.
            let start_revision = match number % 3 {
                0 => 0,
                1 => first_revision,
                _ => first_revision + 2,
            };
            let create = pb::WatchCreateRequest {
                key: "k".into(),
                start_revision,
                ..Default::default()
            };
            watches.push((start_revision, open_watch(&client, create).await));
        }

        let mut revisions = vec![first_revision];
        for number in 0..WRITES {
            if number == WRITES / 2 {
                member.kill();
                member.restart().await;
            }
            revisions.push(retry("the member is back", TIMEOUT, || client.put("k", "x")).await);
        }

        for (start_revision, watch) in &mut watches {
            let first_expected_revision = match *start_revision {
                0 => first_revision + 1,
                revision => revision,
            };
            let expected: Vec<_> = revisions
                .iter()
                .copied()
                .filter(|item| *item >= first_expected_revision)
                .collect();
            let events = read_events(watch, expected.len()).await;
            let observed: Vec<_> = events
                .iter()
                .map(|event| decode(event.kv.as_ref().unwrap()).mod_revision)
                .collect();
            assert_eq!(observed, expected, "from {start_revision}");
        }

        wait_for_watchers(&member, 1.0..=1.0).await;
        let coalesced = metric(
            &proxy.address,
            "/proxy/metrics",
            "etcd_grpc_proxy_watchers_coalescing_total",
        );
        assert_eq!(coalesced, (WATCHES - 1) as f64);
        assert!(
            metric(
                &proxy.address,
                "/proxy/metrics",
                "etcd_grpc_proxy_events_coalescing_total",
            ) > 0.0
        );

        drop(watches);
        wait_for_watchers(&member, 0.0..=0.0).await;
    })
    .await;
}

/// Extracts the comparable fields of a watch response.
fn summarize(response: &pb::WatchResponse) -> (i64, bool, bool, i64, String, Vec<String>) {
    let events = response.events.iter().map(|event| {
        let has_prev_kv = event.prev_kv.is_some();
        format!(
            "{} {} {has_prev_kv}",
            event.r#type().as_str_name(),
            key(event)
        )
    });
    (
        response.watch_id,
        response.created,
        response.canceled,
        response.compact_revision,
        response.cancel_reason.clone(),
        events.collect(),
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxy_watch_responses_match_etcd() {
    with_test_timeout(async {
        let mut responses_by_proxy = Vec::new();
        for (proxy, _member) in start_both_proxies(&[]).await {
            let client = proxy.client();
            let watch = |key: &'static str| pb::WatchCreateRequest {
                key: key.into(),
                ..Default::default()
            };
            for number in 0..5 {
                client.put("a", number.to_string()).await.unwrap();
            }
            compact(&client, 4).await;
            let mut responses = Vec::new();
            // Use one stream at a time, since concurrent streams have no defined order.
            let filters = vec![pb::watch_create_request::FilterType::Noput.into()];
            let without_puts = pb::WatchCreateRequest {
                filters,
                ..watch("b")
            };
            let with_prev_kv = pb::WatchCreateRequest {
                prev_kv: true,
                ..watch("b")
            };
            let mut two_watch_stream = open_stream(&client, vec![without_puts, with_prev_kv]).await;
            let mut created = [
                next(&mut two_watch_stream).await,
                next(&mut two_watch_stream).await,
            ];
            created.sort_by_key(|response| response.watch_id);
            responses.extend(created.iter().map(summarize));
            client.put("b", "1").await.unwrap();
            responses.push(summarize(&next(&mut two_watch_stream).await));
            delete(&client, "b", "").await;
            let mut deleted = [
                next(&mut two_watch_stream).await,
                next(&mut two_watch_stream).await,
            ];
            deleted.sort_by_key(|response| response.watch_id);
            responses.extend(deleted.iter().map(summarize));

            let watch_from = |start_revision| pb::WatchCreateRequest {
                start_revision,
                ..watch("a")
            };
            let mut historical_stream = open_stream(&client, vec![watch_from(5)]).await;
            for _ in 0..2 {
                responses.push(summarize(&next(&mut historical_stream).await));
            }
            let mut compacted_stream = open_stream(&client, vec![watch_from(2)]).await;
            let mut last = next(&mut compacted_stream).await;
            if !last.canceled {
                last = next(&mut compacted_stream).await;
            }
            // etcd's proxy omits the cancel reason.
            assert!(last.canceled && last.compact_revision == 4, "{last:?}");

            // etcd's proxy can cancel a watch before creating it, so wait for each response before
            // the next request.
            let mut canceled_stream = open_stream(&client, vec![watch("c")]).await;
            responses.push(summarize(&next(&mut canceled_stream).await));
            for request in [
                RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 }),
                RequestUnion::CreateRequest(watch("c")),
            ] {
                canceled_stream.request(request);
                responses.push(summarize(&next(&mut canceled_stream).await));
            }
            responses_by_proxy.push(responses);
        }
        assert_eq!(responses_by_proxy[1], responses_by_proxy[0]);
    })
    .await;
}

/// Waits until MemberList returns exactly these proxies.
async fn wait_for_member_list(client: &Client, proxies: &[&Proxy]) {
    let expected: BTreeSet<_> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    eventually(
        &format!("the listed proxies are {expected:?}"),
        TIMEOUT,
        || async {
            let members = client.members().await.map_err(|error| error.to_string())?;
            let names: BTreeSet<_> = members.iter().map(|member| &member.name).collect();
            assert_eq!(
                names.len(),
                1,
                "all proxies should report the same host name: {members:?}"
            );
            let found: BTreeSet<_> = members
                .iter()
                .map(|member| member.client_ur_ls[0].clone())
                .collect();
            if found == expected {
                Ok(())
            } else {
                Err(format!("{found:?}"))
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxies_with_the_same_resolver_prefix_discover_each_other() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let resolver_ttl = format!("--resolver-ttl={TTL_SECONDS}");
        let flags = ["--resolver-prefix=proxies", &resolver_ttl];
        let etcd = Proxy::start(Binary::Etcd, &member.address(), &flags).await;
        let ours = Proxy::start(server_under_test(), &member.address(), &flags).await;
        for proxy in [&etcd, &ours] {
            wait_for_member_list(&proxy.client(), &[&etcd, &ours]).await;
        }
        // Both proxies register in the same format.
        let range = pb::RangeRequest {
            key: "proxies/".into(),
            range_end: "proxies0".into(),
            ..Default::default()
        };
        let found = member.client().kv.clone().range(range).await.unwrap();
        let mut entries = found
            .into_inner()
            .kvs
            .iter()
            .map(decode)
            .collect::<Vec<_>>();
        for entry in &mut entries {
            for proxy in [&etcd, &ours] {
                let text = String::from_utf8(entry.value.to_vec()).unwrap();
                entry.value = text.replace(&proxy.address, "ADDRESS").into();
            }
        }
        assert_eq!(entries.len(), 2);
        assert_eq!(entries[0].value, entries[1].value);

        // The registration of a killed proxy expires.
        drop(etcd);
        wait_for_member_list(&ours.client(), &[&ours]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn serializable_reads_are_cached_until_a_write() {
    with_test_timeout(async {
        for (proxy, member) in start_both_proxies(&[]).await {
            let client = proxy.client();
            client.put("a", "1").await.unwrap();
            let value = |found: (Option<metastore_proto::KeyValue>, i64)| found.0.unwrap().value;
            assert_eq!(value(client.get_serializable("a").await.unwrap()), "1");
            // As in etcd, a write that bypasses the proxy does not invalidate its cache.
            member.client().put("a", "2").await.unwrap();
            assert_eq!(value(client.get_serializable("a").await.unwrap()), "1");
            assert_eq!(value(client.get("a").await.unwrap()), "2");
            assert_eq!(value(client.get_serializable("a").await.unwrap()), "2");
            client.put("a", "3").await.unwrap();
            assert_eq!(value(client.get_serializable("a").await.unwrap()), "3");
            let hits = metric(
                &proxy.address,
                "/proxy/metrics",
                "etcd_grpc_proxy_cache_hits_total",
            );
            assert!(hits >= 2.0, "{hits}");
        }
    })
    .await;
}

/// Logs in with the password `secret`, and returns the token.
async fn log_in(client: &Client, name: &str) -> String {
    let request = pb::AuthenticateRequest {
        name: name.to_owned(),
        password: "secret".to_owned(),
    };
    let mut auth = AuthClient::new(client.channel.clone());
    auth.authenticate(request).await.unwrap().into_inner().token
}

fn with_token<T>(message: T, token: &str) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert("token", token.parse().unwrap());
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_cache_and_watches_are_not_shared_between_users() {
    if server_under_test() == Binary::Etcd {
        // etcd's proxy serves one user's cached values to all clients.
        return;
    }
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let proxy = Proxy::start(server_under_test(), &member.address(), &[]).await;
        for line in [
            "user add root:secret",
            "user grant-role root root",
            "user add u:secret",
            "role add r",
            "role grant-permission r readwrite u",
            "user grant-role u r",
            "put u 1",
            "put v 1",
            "auth enable",
        ] {
            let output = proxy.etcdctl(line);
            assert!(output.starts_with("exit status: 0"), "{line}: {output}");
        }
        let client = proxy.client();
        let root_token = log_in(&client, "root").await;
        let user_token = log_in(&client, "u").await;
        let range = |key: &'static str| pb::RangeRequest {
            key: key.into(),
            serializable: true,
            ..Default::default()
        };
        let mut kv = client.kv.clone();
        // Responses cached for root are not served to other users.
        kv.range(with_token(range("v"), &root_token)).await.unwrap();
        kv.range(with_token(range("u"), &user_token)).await.unwrap();
        let denied = kv
            .range(with_token(range("v"), &user_token))
            .await
            .unwrap_err();
        assert_eq!(denied.message(), "etcdserver: permission denied");
        let anonymous = kv.range(range("v")).await.unwrap_err();
        assert_eq!(anonymous.message(), "etcdserver: user name is empty");

        // Root's watches are not shared with other users either.
        let create = pb::WatchCreateRequest {
            key: "v".into(),
            ..Default::default()
        };
        let mut streams = Vec::new();
        for token in [&root_token, &user_token] {
            let requests = watch_requests(create.clone());
            let stream = client
                .watch
                .clone()
                .watch(with_token(requests, token))
                .await;
            let mut responses = stream.unwrap().into_inner();
            streams.push((next_response(&mut responses).await, responses));
        }
        assert!(streams[0].0.created && !streams[0].0.canceled);
        assert!(streams[1].0.canceled, "{:?}", streams[1].0);
        assert_eq!(streams[1].0.cancel_reason, "etcdserver: permission denied");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_service_is_proxied() {
    if server_under_test() == Binary::Etcd {
        // etcd's proxy rejects some calls, and returns a TTL of -1 for an expired lease.
        return;
    }
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let proxy = Proxy::start(server_under_test(), &member.address(), &[]).await;
        let client = proxy.client();
        grant(&client, 5, 100).await;
        let renewals = tokio_stream::iter([5, 5, 6]).map(|id| pb::LeaseKeepAliveRequest { id });
        let renewals = renewals.chain(tokio_stream::pending());
        let responses = client.lease.clone().lease_keep_alive(renewals).await;
        let mut responses = responses.unwrap().into_inner();
        for ttl in [100, 100, 0] {
            assert_eq!(responses.next().await.unwrap().unwrap().ttl, ttl);
        }

        let mut locks = LockClient::new(client.channel.clone());
        let lock = LockRequest {
            name: "l".into(),
            lease: 5,
        };
        let key = locks.lock(lock).await.unwrap().into_inner().key;
        locks.unlock(UnlockRequest { key }).await.unwrap();

        let mut maintenance = client.maintenance.clone();
        let mut snapshot = maintenance
            .snapshot(pb::SnapshotRequest {})
            .await
            .unwrap()
            .into_inner();
        let mut bytes = 0;
        while let Some(chunk) = snapshot.next().await {
            bytes += chunk.unwrap().blob.len();
        }
        assert!(bytes > 4096, "{bytes}");
        assert_eq!(
            client.hash_kv(0).await.unwrap().hash,
            member.client().hash_kv(0).await.unwrap().hash
        );
        assert_eq!(client.status().await.unwrap().version, "3.7.5");

        let mut kv = client.kv.clone();
        client.put("a", "1").await.unwrap();
        let range = pb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        let mut chunks = kv.range_stream(range).await.unwrap().into_inner();
        let mut pairs = 0;
        while let Some(chunk) = chunks.next().await {
            pairs += chunk
                .unwrap()
                .range_response
                .map_or(0, |item| item.kvs.len());
        }
        assert_eq!(pairs, 1);

        let too_large = client.put("large", vec![0; 1_600_000]).await.unwrap_err();
        assert_eq!(too_large.code(), Code::ResourceExhausted);
        assert!(
            too_large
                .message()
                .contains("trying to send message larger than max")
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_may_outlast_the_keepalive_interval() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let flags = ["--dial-keepalive-time=1s"];
        let proxy = Proxy::start(server_under_test(), &member.address(), &flags).await;
        let lock = LockRequest {
            name: "l".into(),
            lease: 0,
        };
        let mut direct = LockClient::new(member.client().channel);
        let held_lock = direct.lock(lock.clone()).await.unwrap().into_inner();
        let mut proxied = LockClient::new(proxy.client().channel);
        let pending_lock = tokio::spawn(async move { proxied.lock(lock).await });
        // A member closes the connection after three pings that violate its minimum interval of
        // five seconds. Wait long enough for that to happen if the proxy pings every
        // second.
        tokio::time::sleep(Duration::from_secs(6)).await;
        let key = held_lock.key;
        direct.unlock(UnlockRequest { key }).await.unwrap();
        pending_lock.await.unwrap().unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_fails_over_between_members() {
    with_test_timeout(async {
        let mut cluster = Cluster::start(server_under_test(), 3).await;
        let endpoints: Vec<_> = cluster.members.iter().map(Member::address).collect();
        let proxy = Proxy::start(server_under_test(), &endpoints.join(","), &[]).await;
        let client = proxy.client();
        client.put("a", "1").await.unwrap();
        let create = pb::WatchCreateRequest {
            key: "a".into(),
            ..Default::default()
        };
        let mut watch = open_watch(&client, create).await;

        for victim in &mut cluster.members {
            victim.kill();
            let put_revision = retry("the remaining members serve writes", TIMEOUT, || {
                client.put("a", "2")
            })
            .await;
            loop {
                let event = read_events(&mut watch, 1).await.pop().unwrap();
                if decode(event.kv.as_ref().unwrap()).mod_revision == put_revision {
                    break;
                }
            }
            victim.restart().await;
        }

        for _ in 0..10 {
            client.get("a").await.unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_member_does_not_block_calls() {
    with_test_timeout(async {
        let healthy = Member::start(server_under_test()).await;
        let mut paused = Member::start(server_under_test()).await;
        paused.pause();
        let endpoints = format!("{},{}", paused.address(), healthy.address());
        let proxy = Proxy::start(server_under_test(), &endpoints, &[]).await;
        let client = proxy.client();
        for _ in 0..20 {
            within_secs(2, "the put returns", client.put("a", "1"))
                .await
                .unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxy_health_and_metrics_match_etcd() {
    with_test_timeout(async {
        let mut metric_families = Vec::new();
        for (proxy, mut member) in start_both_proxies(&["--enable-pprof"]).await {
            let address = &proxy.address;
            let health = http::get(address, "/health");
            let proxy_health = http::get(address, "/proxy/health");
            for response in [&health, &proxy_health] {
                assert_eq!(response.status, 200, "{}", response.text());
                assert_eq!(response.text(), r#"{"health":"true","reason":""}"#);
            }
            assert_eq!(http::request(address, "POST", "/health", "").status, 405);
            assert_eq!(http::get(address, "/nothing").status, 404);

            let metrics = http::get(address, "/metrics").text();
            assert!(metrics.contains("\netcd_server_has_leader 1"), "{metrics}");
            let proxy_metrics = exposition::parse(&http::get(address, "/proxy/metrics").text());
            let names: BTreeSet<_> = proxy_metrics
                .iter()
                .filter(|(name, _)| name.starts_with("etcd_grpc_proxy"))
                .map(|(name, family)| (name.clone(), family.kind.clone()))
                .collect();
            assert_eq!(http::get(address, "/debug/pprof/cmdline").status, 200);

            // etcd's proxy keeps internal watches open.
            let is_etcd = metric_families.is_empty() || server_under_test() == Binary::Etcd;
            let internal_watchers = if is_etcd { 2.0 } else { 0.0 };
            // The health check's watch must be closed.
            wait_for_watchers(&member, 0.0..=internal_watchers).await;

            member.kill();
            eventually("the proxy reports unhealthy", TIMEOUT, || async {
                match http::get(address, "/health").status {
                    503 => Ok(()),
                    other => Err(other.to_string()),
                }
            })
            .await;
            metric_families.push(names);
        }

        assert_eq!(metric_families[0].len(), 5);
        assert_eq!(metric_families[1], metric_families[0]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxy_uses_tls_to_clients_and_members() {
    with_test_timeout(async {
        let dir = tempfile::tempdir().unwrap();
        let issuer = TestCa::new("test CA");
        let ca = issuer.write(&dir.path().join("ca.pem"));

        let issue = |name: &str, common_name: &str| -> CertPair {
            issuer.issue(dir.path(), name, request(common_name))
        };
        let server = issue("server", "server");
        let client = issue("client", "client");
        let without_cn = issue("nameless", "");

        let flag = |name: &str, path: &std::path::Path| format!("--{name}={}", path.display());
        let member = MemberBuilder::new(server_under_test())
            .client_tls()
            .flag(flag("cert-file", &server.cert))
            .flag(flag("key-file", &server.key))
            .flag("--client-cert-auth")
            .flag(flag("trusted-ca-file", &ca))
            .start()
            .await;

        let metrics_address = format!("127.0.0.1:{}", free_port());
        let mut flags = vec![
            flag("cacert", &ca),
            flag("cert-file", &server.cert),
            flag("key-file", &server.key),
            flag("trusted-ca-file", &ca),
            format!("--metrics-addr=http://{metrics_address}"),
        ];
        let with_cn = [flag("cert", &client.cert), flag("key", &client.key)];
        let endpoint = format!("https://{}", member.address());

        // With a common name in the proxy's certificate, the cluster would treat all clients as
        // that user.
        let bad_flags = [&flags[..], &with_cn[..]].concat();
        let bad_flags: Vec<&str> = bad_flags.iter().map(String::as_str).collect();
        for binary in [Binary::Etcd, server_under_test()] {
            let mut proxy = Proxy::spawn(binary, &endpoint, &bad_flags);
            let status = eventually("the proxy exits", TIMEOUT, || {
                let status = proxy.process.0.try_wait().unwrap();
                async move { status.ok_or_else(|| "still running".to_owned()) }
            })
            .await;
            assert_eq!(status.code(), Some(1), "{binary:?}");
        }

        flags.extend([flag("cert", &without_cn.cert), flag("key", &without_cn.key)]);
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let proxy = Proxy::spawn(server_under_test(), &endpoint, &flags);
        let config = client_config(&[issuer.pem()], Some(&client));
        let with_cert = Client::tls(&proxy.address, config);
        wait_for_proxy(&with_cert).await;
        with_cert.put("a", "1").await.unwrap();
        let without_cert = Client::tls(&proxy.address, client_config(&[issuer.pem()], None));
        without_cert.put("a", "2").await.unwrap_err();

        let response = http::get(&metrics_address, "/health");
        assert_eq!(response.text(), r#"{"health":"true","reason":""}"#);
        assert_eq!(http::get(&metrics_address, "/debug/pprof/").status, 404);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn auto_tls_generates_a_proxy_certificate() {
    if server_under_test() == Binary::Etcd {
        // The certificate of etcd's proxy is not valid for any address.
        return;
    }

    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let dir = tempfile::tempdir().unwrap();
        let data = dir.path().join("proxy");
        let data_flag = format!("--data-dir={}", data.display());
        let proxy = Proxy::spawn(
            server_under_test(),
            &member.address(),
            &["--auto-tls", &data_flag],
        );

        let certificate = data.join("fixtures/proxy/cert.pem");
        let ca = certificate.to_str().unwrap();
        eventually("the proxy responds", TIMEOUT, || async {
            let output = Command::new(tool("etcdctl"))
                .args(["--endpoints", &proxy.address, "--cacert", ca])
                .args(["put", "a", "1"])
                .output()
                .unwrap();
            if output.status.success() {
                Ok(())
            } else {
                Err(format!("{output:?}"))
            }
        })
        .await;
    })
    .await;
}

/// Extracts the logged calls: message, service, method, error and content. Masks headers and the
/// fields that either proxy omits.
fn logged_calls(log: &str) -> Vec<String> {
    fn mask(value: &mut serde_json::Value) {
        match value {
            serde_json::Value::Object(fields) => {
                for (name, value) in fields {
                    match name.as_str() {
                        "header" | "value" | "password" | "hashedPassword" => *value = "*".into(),
                        _ => mask(value),
                    }
                }
            }
            serde_json::Value::Array(values) => values.iter_mut().for_each(mask),
            _ => {}
        }
    }

    let mut calls = Vec::new();
    for line in log.lines() {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        let text = line["msg"].as_str().unwrap_or_default();
        // Skip the test's own health checks.
        if !text.contains("payload logged as") || line["grpc.method"] == "Check" {
            continue;
        }

        let side = if text.starts_with("received") {
            "request"
        } else {
            "response"
        };
        let content = line[format!("grpc.{side}.content")].as_str().unwrap();
        let mut content: serde_json::Value = serde_json::from_str(content).unwrap_or_default();
        mask(&mut content);

        assert!(
            line["peer.address"]
                .as_str()
                .unwrap()
                .starts_with("127.0.0.1:"),
            "{line}"
        );

        calls.push(format!(
            "{text}: {} {} {} {content}",
            line["grpc.service"],
            line["grpc.method"],
            line[format!("grpc.{side}.error")],
        ));
    }
    calls
}

#[tokio::test]
async fn synced_endpoints_are_logged() {
    let member = Member::start(server_under_test()).await;
    let log = tempfile::NamedTempFile::new().unwrap();
    let flags = ["--endpoints-auto-sync-interval=50ms"];
    let _proxy = Proxy::spawn_with_log(
        Binary::MetaStore,
        &member.address(),
        &flags,
        log.reopen().unwrap().into(),
    );
    eventually("the advertised URL is logged", TIMEOUT, || async {
        let log = std::fs::read_to_string(log.path()).unwrap();
        let is_logged = log
            .lines()
            .any(|line| line.contains("autoSync") && line.contains(&member.endpoint()));
        if is_logged { Ok(()) } else { Err(log) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn call_logging_matches_etcd_but_omits_secrets() {
    with_test_timeout(async {
        let mut logs = Vec::new();
        for binary in [Binary::Etcd, server_under_test()] {
            let member = Member::start(server_under_test()).await;
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("log");
            let proxy = Proxy::spawn_with_log(
                binary,
                &member.address(),
                &["--experimental-enable-grpc-logging"],
                std::fs::File::create(&path).unwrap().into(),
            );
            wait_for_proxy(&proxy.client()).await;

            for line in [
                "put a secret-value",
                "put a secret-value --prev-kv --lease=0",
                "get a b --limit=3 --order=DESCEND",
                "get a --consistency=s",
                "user add u:secret-word",
                "user get none",
                "user list",
                "role add r",
                "role grant-permission r readwrite a --prefix",
                "role get r",
                "del a --prev-kv",
                "lease timetolive 7b",
            ] {
                proxy.etcdctl(line);
            }

            drop(proxy);
            logs.push(std::fs::read_to_string(&path).unwrap());
        }

        let [etcd_calls, our_calls] = [&logs[0], &logs[1]].map(|log| logged_calls(log));
        // Ignore the readiness polls before the first Put.
        let from_first_put = |calls: Vec<String>| -> Vec<String> {
            calls
                .into_iter()
                .skip_while(|call| !call.contains("\"Put\""))
                .collect()
        };
        let etcd_calls = from_first_put(etcd_calls);
        let our_calls = from_first_put(our_calls);
        assert!(etcd_calls.len() >= 24, "{etcd_calls:#?}");
        assert_eq!(our_calls, etcd_calls, "ours (left), etcd's (right)");

        assert!(logs[0].contains("secret-word"), "{}", logs[0]);
        if server_under_test() == Binary::MetaStore {
            for secret in ["secret-value", "c2VjcmV0LXZhbHVl", "secret-word"] {
                assert!(!logs[1].contains(secret), "{}", logs[1]);
            }
        }
    })
    .await;
}

#[test]
#[ignore = "needs external tools"]
fn invalid_proxy_flags_are_rejected() {
    for binary in [Binary::Etcd, server_under_test()] {
        for (arguments, status) in [
            (&["grpc-proxy"][..], 0),
            (&["grpc-proxy", "start", "--help"], 0),
            (&["grpc-proxy", "start", "--no-such-flag"], 1),
            (&["grpc-proxy", "start", "--resolver-prefix=a"], 1),
            (&["grpc-proxy", "start", "--resolver-ttl=1"], 1),
            (&["grpc-proxy", "start", "--tls-min-version=TLS1.1"], 1),
            (
                &[
                    "grpc-proxy",
                    "start",
                    "--cert-file=/none",
                    "--key-file=/none",
                ],
                1,
            ),
            (&["grpc-proxy", "start", "--listen-addr=nonsense"], 1),
            (
                &["grpc-proxy", "start", "--cacert=/none", "--cert=/none"],
                1,
            ),
        ] {
            let output = Command::new(binary.path()).args(arguments).output();
            let code = output.unwrap().status.code();
            assert_eq!(code, Some(status), "{binary:?} {arguments:?}");
        }
    }
}

/// Returns the flag names in the proxy's help text.
fn proxy_flag_names(binary: Binary) -> BTreeSet<String> {
    let output = Command::new(binary.path())
        .args(["grpc-proxy", "start", "--help"])
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.split_whitespace()
        .filter_map(|word| word.strip_prefix("--"))
        .map(|word| word.split(['=', '[']).next().unwrap().to_owned())
        .filter(|name| {
            name.chars()
                .all(|letter| letter.is_ascii_lowercase() || letter == '-')
        })
        .collect()
}

#[test]
#[ignore = "needs external tools"]
fn every_flag_of_etcds_proxy_is_known() {
    let missing: Vec<_> = proxy_flag_names(Binary::Etcd)
        .difference(&proxy_flag_names(Binary::MetaStore))
        .cloned()
        .collect();
    // See docs/limitations.md.
    assert_eq!(missing, ["experimental-leasing-prefix"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn metastorectl_holds_a_lock_through_our_proxy_and_etcds() {
    with_test_timeout(async {
        for (proxy, _member) in start_both_proxies(&[]).await {
            let output = tokio::process::Command::new(metastore_tests::binaries::metastorectl())
                .args(["--endpoints", &proxy.address])
                .args(["lock", "--ttl=5", "name", "sleep", "7"])
                .kill_on_drop(true)
                .output();
            let output = output.await.unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    })
    .await;
}
