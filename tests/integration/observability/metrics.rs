//! The `/metrics` endpoint, compared with etcd's.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::exposition::{self, Family, Labels};
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, eventually, http};
use tokio_stream::StreamExt;

use crate::support::start_watch;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Prefixes of etcd's metric families that MetaStore lacks, each with the reason.
const ETCD_ONLY: &[(&str, &str)] = &[
    ("go_gc_", "there is no garbage collector"),
    ("go_info", "specific to Go"),
    (
        "go_memstats_",
        "the allocator does not track live bytes; see process_resident_memory_bytes",
    ),
    ("go_sched_", "specific to Go"),
    ("etcd_server_go_version", "specific to Go"),
    ("etcd_grpc_proxy_", "the proxy is not part of the server"),
    ("etcd_debugging_store_", "the v2 store is gone"),
    (
        "etcd_debugging_disk_backend_commit_",
        "phases of a bbolt commit",
    ),
    (
        "etcd_debugging_mvcc_index_compaction_pause_",
        "there is no separate index to compact",
    ),
    (
        "etcd_debugging_snap_save_marshalling_",
        "snapshots consist of the engine's files",
    ),
    (
        "etcd_snap_db_fsync_",
        "a received snapshot is synced file by file as it arrives",
    ),
    (
        "etcd_mvcc_db_open_read_transactions",
        "reads hold no transaction open",
    ),
];

fn scrape(member: &Member) -> BTreeMap<String, Family> {
    let response = http::get(&member.address(), "/metrics");
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(
        response.header("content-type"),
        Some("text/plain; version=0.0.4; charset=utf-8; escaping=underscores")
    );
    exposition::parse(&response.text())
}

fn sum(families: &BTreeMap<String, Family>, name: &str) -> f64 {
    families
        .get(name)
        .map_or(0.0, |family| family.samples.values().sum())
}

async fn start(binary: Binary) -> Member {
    MemberBuilder::new(binary)
        .flag("--metrics=extensive")
        .start()
        .await
}

/// Runs one operation of every kind.
async fn run_workload(member: &Member) {
    let client = &member.client();
    use pb::request_op::Request as Op;
    let op = |request| pb::RequestOp {
        request: Some(request),
    };
    let put = |key: &'static str, value: &'static str| pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    let range = |key: &'static str| pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let delete = |key: &'static str| pb::DeleteRangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let compare = |key: &'static str, version: i64| pb::Compare {
        key: key.into(),
        target: pb::compare::CompareTarget::Version as i32,
        target_union: Some(pb::compare::TargetUnion::Version(version)),
        ..Default::default()
    };

    let mut kv = client.kv.clone();
    kv.put(put("a", "1")).await.unwrap();
    kv.put(put("b", "22")).await.unwrap();
    kv.put(pb::PutRequest {
        prev_kv: true,
        ..put("a", "333")
    })
    .await
    .unwrap();
    kv.put(pb::PutRequest {
        ignore_value: true,
        ..put("a", "")
    })
    .await
    .unwrap();
    kv.put(pb::PutRequest {
        ignore_value: true,
        ..put("missing", "")
    })
    .await
    .unwrap_err();
    kv.put(put("", "rejected")).await.unwrap_err();

    kv.range(range("a")).await.unwrap();
    kv.range(pb::RangeRequest {
        serializable: true,
        range_end: "z".into(),
        limit: 1,
        ..range("a")
    })
    .await
    .unwrap();
    kv.range(pb::RangeRequest {
        revision: 1_000_000,
        ..range("a")
    })
    .await
    .unwrap_err();

    kv.delete_range(delete("b")).await.unwrap();
    kv.delete_range(pb::DeleteRangeRequest {
        prev_kv: true,
        ..delete("b")
    })
    .await
    .unwrap();

    // Transactions: with a passing compare, with a failing one, and with a single operation.
    kv.txn(pb::TxnRequest {
        compare: vec![compare("a", 3), compare("b", 0)],
        success: vec![
            op(Op::RequestPut(put("c", "4"))),
            op(Op::RequestRange(range("c"))),
            op(Op::RequestDeleteRange(delete("a"))),
        ],
        failure: vec![op(Op::RequestPut(put("d", "5")))],
    })
    .await
    .unwrap();
    kv.txn(pb::TxnRequest {
        compare: vec![compare("c", 99), compare("c", 1)],
        success: vec![],
        failure: vec![op(Op::RequestRange(range("c")))],
    })
    .await
    .unwrap();
    kv.txn(pb::TxnRequest {
        success: vec![op(Op::RequestPut(put("e", "6")))],
        ..Default::default()
    })
    .await
    .unwrap();
    kv.txn(pb::TxnRequest {
        success: vec![op(Op::RequestPut(pb::PutRequest {
            ignore_lease: true,
            ..put("missing", "7")
        }))],
        ..Default::default()
    })
    .await
    .unwrap_err();

    kv.range_stream(range("c"))
        .await
        .unwrap()
        .into_inner()
        .collect::<Vec<_>>()
        .await;
    run_lease_maintenance_and_watch_workload(client, &member.endpoint()).await;
}

async fn run_lease_maintenance_and_watch_workload(client: &Client, endpoint: &str) {
    let mut lease = client.lease.clone();
    for (id, ttl) in [(7, 100), (8, 5000)] {
        lease
            .lease_grant(pb::LeaseGrantRequest { id, ttl })
            .await
            .unwrap();
    }
    client
        .kv
        .clone()
        .put(pb::PutRequest {
            key: "leased".into(),
            lease: 8,
            ..Default::default()
        })
        .await
        .unwrap();

    let renewals = [7, 7, 99].map(|id| pb::LeaseKeepAliveRequest { id });
    let responses = lease
        .lease_keep_alive(tokio_stream::iter(renewals))
        .await
        .unwrap()
        .into_inner()
        .collect::<Vec<_>>()
        .await;
    assert_eq!(responses.len(), 3);

    for id in [8, 8] {
        let _ = lease.lease_revoke(pb::LeaseRevokeRequest { id }).await;
    }
    lease
        .lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true })
        .await
        .unwrap();
    lease.lease_leases(pb::LeaseLeasesRequest {}).await.unwrap();

    client.members().await.unwrap();
    client.status().await.unwrap();
    client.hash_kv(0).await.unwrap();
    client
        .maintenance
        .clone()
        .hash(pb::HashRequest {})
        .await
        .unwrap();

    client
        .kv
        .clone()
        .compact(pb::CompactionRequest {
            revision: 4,
            physical: true,
        })
        .await
        .unwrap();

    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: 5,
        ..Default::default()
    };
    watch_and_disconnect(endpoint, create, 7).await;
}

/// Watches until `event_count` events arrive, then closes the connection. Dropping only the
/// response stream would not cancel a call whose request stream is still open.
async fn watch_and_disconnect(endpoint: &str, create: pb::WatchCreateRequest, event_count: usize) {
    let endpoint = endpoint.to_owned();
    let watch = async move {
        let client = Client::new(&endpoint);
        let mut responses = start_watch(&client, create).await;
        let mut events = 0;
        while events < event_count {
            events += responses.next().await.unwrap().unwrap().events.len();
        }
    };
    tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(watch);
    })
    .await
    .unwrap();
}

/// Waits until the server has noticed the cancelled watch, and returns its metrics.
async fn wait_for_watch_close(member: &Member) -> BTreeMap<String, Family> {
    eventually("the watch is closed", TIMEOUT, || async {
        let families = scrape(member);
        let streams = families["etcd_debugging_mvcc_watch_stream_total"]
            .samples
            .values()
            .sum::<f64>();
        // The end of the stream counts as a message, which etcd records slightly after removing the
        // watch.
        let received = families["grpc_server_msg_received_total"]
            .samples
            .iter()
            .filter(|((_, labels), _)| labels["grpc_method"] == "Watch")
            .map(|(_, value)| value)
            .sum::<f64>();
        match (streams, received) {
            (0.0, 2.0) => Ok(families),
            _ => Err(format!(
                "{streams} open streams, {received} messages received"
            )),
        }
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn metric_names_types_and_labels_match_etcd() {
    let mut scrapes = Vec::new();
    for binary in [Binary::Etcd, Binary::MetaStore] {
        let member = start(binary).await;
        run_workload(&member).await;
        scrapes.push(wait_for_watch_close(&member).await);
    }
    let [expected, got] = scrapes.try_into().expect("two stores");

    let mut report = String::new();
    for (name, expected) in &expected {
        if ETCD_ONLY.iter().any(|(prefix, _)| name.starts_with(prefix)) {
            assert!(
                !got.contains_key(name),
                "{name} exists now: remove it from ETCD_ONLY"
            );
            continue;
        }
        let Some(got) = got.get(name) else {
            let _ = writeln!(report, "{name} is missing");
            continue;
        };

        let mut compare = |what: &str, expected: String, got: String| {
            if expected != got {
                let _ = writeln!(report, "{name}: {what}\n  etcd: {expected}\n  got:  {got}");
            }
        };
        compare("type", expected.kind.clone(), got.kind.clone());
        let labels = |family: &Family| format!("{:?}", family.label_names());
        compare("labels", labels(expected), labels(got));
        let bounds = |family: &Family| format!("{:.6?}", family.bounds());
        compare("buckets", bounds(expected), bounds(got));
    }

    for name in got.keys() {
        if !expected.contains_key(name) && !name.starts_with("metastore_") {
            let _ = writeln!(report, "{name} does not exist in etcd");
        }
    }

    assert!(report.is_empty(), "{report}");
}

/// Families whose samples must change by exactly as much as etcd's. For histograms, the counts are
/// compared. Range durations are excluded: when a RangeStream hits its limit, etcd records an extra
/// read for counting the remaining keys.
const COMPARED_FAMILIES: &[&str] = &[
    "etcd_mvcc_range_total",
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_txn_total",
    "etcd_debugging_mvcc_total_put_size_in_bytes",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_current_revision",
    "etcd_debugging_mvcc_compact_revision",
    "etcd_debugging_mvcc_events_total",
    "etcd_debugging_mvcc_pending_events_total",
    "etcd_debugging_mvcc_watch_stream_total",
    "etcd_debugging_mvcc_watcher_total",
    "etcd_debugging_mvcc_slow_watcher_total",
    "etcd_debugging_mvcc_db_compaction_keys_total",
    "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
    "etcd_debugging_lease_granted_total",
    "etcd_debugging_lease_revoked_total",
    "etcd_debugging_lease_renewed_total",
    "etcd_debugging_lease_ttl_total",
    "etcd_debugging_server_lease_expired_total",
    "etcd_mvcc_hash_duration_seconds",
    "etcd_mvcc_hash_rev_duration_seconds",
    "etcd_server_request_duration_seconds",
    "etcd_server_client_requests_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_has_leader",
    "etcd_server_is_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_slow_apply_total",
    "etcd_server_feature_enabled",
    "etcd_server_quota_backend_bytes",
    "etcd_cluster_version",
    "etcd_server_version",
    "grpc_server_started_total",
    "grpc_server_handled_total",
    "grpc_server_msg_received_total",
    "grpc_server_msg_sent_total",
    "grpc_server_handling_seconds",
];

/// Returns how much each sample of the compared families changed.
fn deltas(
    before: &BTreeMap<String, Family>,
    after: &BTreeMap<String, Family>,
) -> BTreeMap<(String, Labels), f64> {
    let empty_family = Family::default();
    let mut deltas = BTreeMap::new();
    for name in COMPARED_FAMILIES {
        let before = before.get(*name).unwrap_or(&empty_family);
        let after = after
            .get(*name)
            .unwrap_or_else(|| panic!("{name} is missing"));
        let is_histogram = after.kind == "histogram";
        for ((sample, labels), value) in &after.samples {
            if is_histogram && !sample.ends_with("_count") {
                continue;
            }
            let key = (sample.clone(), labels.clone());
            let delta = value - before.samples.get(&key).unwrap_or(&0.0);
            deltas.insert(key, delta);
        }
    }
    deltas
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn counter_values_match_etcd() {
    let mut deltas_by_store = Vec::new();
    for binary in [Binary::Etcd, Binary::MetaStore] {
        let member = start(binary).await;
        // Wait for the cluster version, which is set by an asynchronous proposal.
        let before = eventually("the cluster version is set", TIMEOUT, || async {
            let families = scrape(&member);
            match (
                sum(&families, "etcd_cluster_version"),
                sum(&families, "etcd_server_proposals_pending"),
            ) {
                (version, 0.0) if version > 0.0 => Ok(families),
                other => Err(format!("{other:?}")),
            }
        })
        .await;

        run_workload(&member).await;
        deltas_by_store.push(deltas(&before, &wait_for_watch_close(&member).await));
    }
    let [expected, got] = deltas_by_store.try_into().expect("two stores");

    let mut report = String::new();
    for (key, expected) in &expected {
        let got = got.get(key);
        // A metric that is 0 in etcd may be missing in MetaStore.
        if got.copied().unwrap_or(0.0) != *expected {
            let _ = writeln!(report, "{key:?}: etcd {expected}, got {got:?}");
        }
    }
    for (key, got) in &got {
        if !expected.contains_key(key) && *got != 0.0 {
            let _ = writeln!(report, "{key:?}: not in etcd, got {got}");
        }
    }

    assert!(report.is_empty(), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_puts_and_a_cancelled_watch_produce_exact_samples() {
    let member = Member::start(Binary::MetaStore).await;
    let client = member.client();
    client.put("a", "1").await.unwrap();
    client.put("a", "2").await.unwrap();

    let create = pb::WatchCreateRequest {
        key: "a".into(),
        ..Default::default()
    };
    watch_and_disconnect(&member.endpoint(), create, 0).await;
    wait_for_watch_close(&member).await;

    let text = http::get(&member.address(), "/metrics").text();
    for line in [
        "etcd_mvcc_put_total 2",
        "etcd_server_version{server_version=\"3.7.5\"} 1",
        "etcd_cluster_version{cluster_version=\"3.7\"} 1",
        "etcd_server_has_leader 1",
        "grpc_server_handled_total{grpc_code=\"Canceled\",grpc_method=\"Watch\",\
         grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 1",
        "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Put\",\
         grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 2",
        "grpc_server_started_total{grpc_method=\"UserAdd\",\
         grpc_service=\"etcdserverpb.Auth\",grpc_type=\"unary\"} 0",
    ] {
        assert!(
            text.lines().any(|actual_line| actual_line == line),
            "{line}\n{text}"
        );
    }
    assert!(
        !text.contains("grpc_server_handling_seconds"),
        "durations only with --metrics=extensive"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_export_peer_metrics() {
    let cluster = Cluster::start(Binary::MetaStore, 3).await;
    cluster.members[0].client().put("a", "1").await.unwrap();

    let mut leaders = 0.0;
    for member in &cluster.members {
        let families = eventually("both peers are active", TIMEOUT, || async {
            let families = scrape(member);
            // A periodic task counts the leader, shortly after the member has begun to follow it.
            let leaders_seen = sum(&families, "etcd_server_leader_changes_seen_total");
            match sum(&families, "etcd_network_active_peers") {
                2.0 if leaders_seen > 0.0 => Ok(families),
                active => Err(format!(
                    "{active} active peers, {leaders_seen} leaders seen"
                )),
            }
        })
        .await;

        leaders += sum(&families, "etcd_server_is_leader");
        assert_eq!(sum(&families, "etcd_network_known_peers"), 3.0);
        for name in [
            "etcd_network_peer_sent_bytes_total",
            "etcd_network_peer_received_bytes_total",
            "etcd_network_peer_round_trip_time_seconds",
            "etcd_disk_wal_fsync_duration_seconds",
            "etcd_disk_backend_commit_duration_seconds",
            "etcd_server_leader_changes_seen_total",
        ] {
            assert!(sum(&families, name) > 0.0, "{name}");
        }

        let peers = families["etcd_network_peer_sent_bytes_total"]
            .samples
            .keys()
            .map(|(_, labels)| labels["To"].clone())
            .collect::<Vec<_>>();
        assert_eq!(peers.len(), 2, "{peers:?}");
    }
    assert_eq!(leaders, 1.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unlabelled_metrics_are_exported_from_the_start() {
    use metastore_telemetry::metrics::catalog;
    let member = Member::start(Binary::MetaStore).await;
    let families = scrape(&member);
    for metric in catalog::GROUPS.iter().flat_map(|(_, metrics)| *metrics) {
        match families.get(metric.name) {
            Some(family) => assert_eq!(family.kind, metric.kind.as_str(), "{}", metric.name),
            None => assert!(!metric.labels.is_empty(), "{} is missing", metric.name),
        }
    }
}
