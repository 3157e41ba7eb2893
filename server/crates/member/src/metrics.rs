//! Metrics that are collected on each scrape.

use metastore_consensus::{CounterValues, SnapshotTransferStats};
use metastore_proto::etcdserverpb::AlarmType;
use metastore_proto::{MemberId, version};
use metastore_store::EngineError;
use metastore_telemetry::metrics::{Families, Labels};

use crate::Member;

/// Adds the member's metrics to `families`.
///
/// # Errors
/// An [`EngineError`] if the store's size or key count cannot be read. `families` is then
/// incomplete.
pub fn collect(member: &Member, families: &mut Families) -> Result<(), EngineError> {
    collect_identity(member, families);
    collect_leadership(member, families);
    collect_peers(member, families);
    collect_consensus(&member.replication.consensus.counters(), families);
    let timed_out = member.replication.read_index_timeouts() as f64;
    families.add("etcd_server_slow_read_indexes_total", timed_out);
    collect_store(member, families)?;
    collect_storage_health(member, families);
    collect_watches(member, families);
    let auth_revision = member.keyspace.auth().revision() as f64;
    families.add("etcd_debugging_auth_revision", auth_revision);
    let alarms = member.keyspace.alarms().list(AlarmType::None as i32);
    families.add_all(
        "etcd_debugging_server_alarms",
        alarms.into_iter().map(|alarm| {
            let labels = vec![
                ("server_id", hex(MemberId(alarm.member_id))),
                ("alarm_type", alarm.alarm().as_str_name().to_owned()),
            ];
            (labels, 1.0)
        }),
    );
    families.add("metastore_leases", member.keyspace.leases().len() as f64);
    let stall = member.keyspace.mirror().stall();
    families.add("metastore_mirror_stalled", to_gauge(stall.is_some()));
    Ok(())
}

fn collect_storage_health(member: &Member, families: &mut Families) {
    let health = &member.health;
    let totals = member.health.totals();
    families.add(
        "metastore_storage_corrupt",
        to_gauge(health.corruption().is_some()),
    );
    families.add(
        "metastore_storage_repairing",
        to_gauge(health.kind_under_repair().is_some()),
    );
    families.add(
        "metastore_storage_corruptions_total",
        totals.detections as f64,
    );
    families.add("metastore_storage_repairs_total", totals.repairs as f64);
    families.add(
        "metastore_scrub_last_success_timestamp_seconds",
        totals.scrubbed_at as f64,
    );
}

fn hex(id: MemberId) -> String {
    format!("{id:x}")
}

fn to_gauge(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn collect_identity(member: &Member, families: &mut Families) {
    let mut add_info = |name: &str, label: &'static str, value: String| {
        families.add_labelled(name, vec![(label, value)], 1.0);
    };
    add_info(
        "etcd_server_version",
        "server_version",
        version::ETCD_VERSION.to_owned(),
    );
    add_info(
        "etcd_server_id",
        "server_id",
        hex(member.replication.member_id),
    );
    if let Some(cluster) = &member.member_list.current().cluster_version {
        // Major and minor only, as in etcd.
        let major_minor = cluster
            .rsplit_once('.')
            .map_or(&**cluster, |(prefix, _)| prefix);
        add_info(
            "etcd_cluster_version",
            "cluster_version",
            major_minor.to_owned(),
        );
    }

    families.add_labelled(
        "metastore_build_info",
        vec![
            ("version", version::METASTORE_VERSION.to_owned()),
            ("git_sha", version::GIT_SHA.to_owned()),
        ],
        1.0,
    );

    families.add_all(
        "etcd_server_feature_enabled",
        member.options.features.iter().map(|feature| {
            let stage = if feature.is_alpha { "ALPHA" } else { "BETA" };
            let labels = vec![
                ("name", feature.name.to_owned()),
                ("stage", stage.to_owned()),
            ];
            (labels, to_gauge(feature.is_enabled))
        }),
    );
}

fn collect_leadership(member: &Member, families: &mut Families) {
    let leader = member.replication.leader();
    let committed = member
        .replication
        .status()
        .committed
        .map_or(0, |last| last.index.0 + 1);
    let applied = member.applied_index();
    // The Raft status may be stale. The commit index is never below the applied index.
    let committed = committed.max(applied);
    let quota = member
        .keyspace
        .space()
        .quota_bytes()
        .map_or(-1.0, |bytes| bytes as f64);
    families.add("etcd_server_has_leader", to_gauge(leader.is_some()));
    families.add(
        "etcd_server_is_leader",
        to_gauge(leader == Some(member.replication.member_id)),
    );
    families.add("etcd_server_is_learner", to_gauge(member.is_learner()));
    families.add("etcd_server_proposals_committed_total", committed as f64);
    families.add("etcd_server_proposals_applied_total", applied as f64);
    families.add(
        "metastore_apply_backlog_entries",
        (committed - applied) as f64,
    );
    families.add("etcd_server_quota_backend_bytes", quota);
}

fn peer_labels(member: &Member, other: MemberId) -> Labels {
    vec![
        ("Local", hex(member.replication.member_id)),
        ("Remote", hex(other)),
    ]
}

fn collect_peers(member: &Member, families: &mut Families) {
    let member_list = member.member_list.current();
    families.add_all(
        "etcd_network_known_peers",
        member_list
            .members
            .keys()
            .map(|id| (peer_labels(member, *id), 1.0)),
    );

    let others = || {
        member_list
            .members
            .keys()
            .filter(|id| **id != member.replication.member_id)
    };
    families.add_all(
        "etcd_network_active_peers",
        others().map(|id| {
            let active = member.replication.peer_health.active_for(*id).is_some();
            (peer_labels(member, *id), to_gauge(active))
        }),
    );

    let last = member
        .replication
        .status()
        .last_log
        .map_or(0, |last| last.index.0 + 1);
    families.add_all(
        "metastore_peer_match_lag_entries",
        member
            .replication
            .consensus
            .progress()
            .into_iter()
            .map(|peer| {
                let matched = peer.matched.map_or(0, |position| position.index.0 + 1);
                (
                    vec![("To", hex(peer.id))],
                    last.saturating_sub(matched) as f64,
                )
            }),
    );
}

fn collect_consensus(counters: &CounterValues, families: &mut Families) {
    families.add(
        "etcd_server_leader_changes_seen_total",
        counters.leader_changes as f64,
    );
    families.add(
        "etcd_server_heartbeat_send_failures_total",
        counters.late_heartbeats as f64,
    );
    families.add(
        "etcd_server_read_indexes_failed_total",
        counters.read_index_failures as f64,
    );
    families.add(
        "metastore_entries_appended_total",
        counters.entries_appended as f64,
    );
    families.add(
        "metastore_read_index_rounds_total",
        counters.read_index_rounds as f64,
    );
    families.add(
        "metastore_snapshots_built_total",
        counters.snapshots_built as f64,
    );
    families.add(
        "metastore_peer_connections_rejected_total",
        counters.connections_rejected as f64,
    );

    for (member, peer) in &counters.peers {
        let to = || vec![("To", hex(*member))];
        let from = || vec![("From", hex(*member))];
        let failures = peer.append_failures + peer.connect_failures;
        for (name, labels, value) in [
            ("etcd_network_peer_sent_bytes_total", to(), peer.bytes_sent),
            (
                "etcd_network_peer_received_bytes_total",
                from(),
                peer.bytes_received,
            ),
            ("etcd_network_peer_sent_failures_total", to(), failures),
            (
                "metastore_peer_dial_failing",
                to(),
                peer.is_dial_failing.into(),
            ),
            ("metastore_peer_entries_sent_total", to(), peer.entries_sent),
        ] {
            families.add_labelled(name, labels, value as f64);
        }
        if let Some(round_trip) = peer.round_trip {
            families.add_labelled(
                "metastore_peer_append_round_trip_seconds",
                to(),
                round_trip.as_secs_f64(),
            );
        }
        collect_snapshot_transfers("send", &peer.snapshots_sent, &to, families);
        collect_snapshot_transfers("receive", &peer.snapshots_received, &from, families);
    }
}

/// Adds the snapshot metrics for one direction. They are absent until the first transfer.
fn collect_snapshot_transfers(
    direction: &str,
    transfers: &SnapshotTransferStats,
    labels: &dyn Fn() -> Labels,
    families: &mut Families,
) {
    let SnapshotTransferStats {
        in_flight,
        failed,
        buckets,
        total,
    } = transfers;
    let succeeded: u64 = buckets.iter().sum();
    let name = |suffix: &str| format!("etcd_network_snapshot_{direction}_{suffix}");
    if succeeded + failed + in_flight > 0 {
        families.add_labelled(&name("inflights_total"), labels(), *in_flight as f64);
    }
    if *failed > 0 {
        families.add_labelled(&name("failures"), labels(), *failed as f64);
    }
    if succeeded > 0 {
        families.add_labelled(&name("success"), labels(), succeeded as f64);
        families.add_histogram(
            &name("total_duration_seconds"),
            labels(),
            buckets,
            total.as_secs_f64(),
        );
    }
}

fn collect_store(member: &Member, families: &mut Families) -> Result<(), EngineError> {
    let reader = member.keyspace.reader();
    let size = reader.size()?;
    let counters = reader.counters();

    families.add("etcd_mvcc_range_total", counters.ranges as f64);
    families.add("etcd_mvcc_put_total", counters.puts as f64);
    families.add("etcd_mvcc_delete_total", counters.deletes as f64);
    families.add("etcd_mvcc_txn_total", counters.transactions as f64);
    families.add(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        counters.put_bytes as f64,
    );
    families.add(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        counters.collected_records as f64,
    );

    families.add(
        "etcd_mvcc_db_total_size_in_bytes",
        size.physical_bytes as f64,
    );
    families.add(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        size.used_bytes as f64,
    );
    families.add("metastore_quota_used_bytes", size.logical_bytes as f64);
    families.add("etcd_debugging_mvcc_keys_total", reader.key_count()? as f64);
    families.add(
        "etcd_debugging_mvcc_current_revision",
        reader.revision() as f64,
    );
    families.add(
        "etcd_debugging_mvcc_compact_revision",
        reader.compact_revision() as f64,
    );

    if let Some(disk) = member.disk_space() {
        families.add("metastore_disk_free_bytes", disk.free as f64);
        families.add("metastore_disk_size_bytes", disk.total as f64);
    }
    Ok(())
}

fn collect_watches(member: &Member, families: &mut Families) {
    let statistics = member.keyspace.hub().statistics();
    families.add(
        "etcd_debugging_mvcc_watch_stream_total",
        statistics.streams as f64,
    );
    families.add(
        "etcd_debugging_mvcc_watcher_total",
        statistics.watchers as f64,
    );
    families.add(
        "etcd_debugging_mvcc_slow_watcher_total",
        statistics.slow_watchers as f64,
    );
    families.add(
        "etcd_debugging_mvcc_pending_events_total",
        statistics.queued_events as f64,
    );
    families.add(
        "metastore_watch_queued_bytes",
        statistics.queued_bytes as f64,
    );

    families.add("metastore_watch_inbox_bytes", statistics.inbox_bytes as f64);
    families.add(
        "metastore_watch_recent_bytes",
        statistics.recent_bytes as f64,
    );
    families.add(
        "metastore_watch_responses_total",
        statistics.responses_sent as f64,
    );
}
