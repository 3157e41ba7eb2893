//! The table of all metrics: names, types, labels, help texts and handles.
//!
//! Except for `metastore_` metrics, the names, types, labels and buckets are those of etcd 3.7, so
//! that existing dashboards and alerts work. The help texts are our own: they give the meaning, the
//! unit and how to react.

use prometheus::{
    Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Registry,
};

use super::kinds::DurationHistograms;
use super::metric::{Buckets, Handle, counter, exponential, gauge, histogram};
pub use super::metric::{Kind, Metric};

/// Finds a metric by name.
///
/// # Panics
/// If the name is not in the catalog. Names are literals, and a test looks up each one.
#[must_use]
pub fn find(name: &str) -> &'static Metric {
    GROUPS
        .iter()
        .flat_map(|(_, metrics)| *metrics)
        .find(|metric| metric.name == name)
        .unwrap_or_else(|| panic!("the metric {name} has no row in the catalog"))
}

macro_rules! metrics {
    ($($heading:literal { $($(_)? $($handle:ident: $type:ty)? = $metric:expr;)* })*) => {
        /// All metrics, in groups with headings.
        pub const GROUPS: &[(&str, &[Metric])] = &[$(($heading, &[$($metric),*])),*];

        /// The handles of the metrics that the server updates directly.
        #[allow(missing_docs)]
        pub struct MetricHandles {
            registry: Registry,
            $($($(pub $handle: $type,)?)*)*
        }

        impl MetricHandles {
            pub(super) fn new() -> Self {
                let registry = Registry::new();
                Self {
                    $($($($handle: Handle::register_in(&$metric, &registry),)?)*)*
                    registry,
                }
            }

            /// The registry that holds the handles.
            pub const fn registry(&self) -> &Registry {
                &self.registry
            }
        }
    };
}

// A metric without a handle is collected from its source at scrape time.
metrics! {
    "Process and build" {
        _ = gauge("etcd_cluster_version",
            "Always 1. The label is the version that all members have agreed on; it rises once the last member is upgraded.")
            .labels(&["cluster_version"]);
        _ = gauge("etcd_server_feature_enabled",
            "State of a feature gate: 1 = on, 0 = off.").labels(&["name", "stage"]);
        _ = gauge("etcd_server_id",
            "Always 1. The label is the id of this member, written as in `etcdctl member list`.")
            .labels(&["server_id"]);
        _ = gauge("etcd_server_version",
            "Always 1. The label is the version of etcd that this member is compatible with.").labels(&["server_version"]);
        _ = gauge("go_goroutines",
            "Live async tasks (the equivalent of goroutines), excluding those of Raft. Growth under a constant client load indicates a leak.");
        _ = gauge("go_threads", "Threads of the process.");
        _ = gauge("metastore_build_info", "The running build of MetaStore. Always 1.").labels(&["version", "git_sha"]);
        _ = gauge("os_fd_limit", "Maximum number of open file descriptors (`ulimit -n`).");
        _ = gauge("os_fd_used",
            "Open file descriptors. At the limit, clients can no longer connect.");
        _ = counter("process_cpu_seconds_total",
            "CPU time used by the process, in seconds.");
        _ = gauge("process_max_fds", "The same as os_fd_limit.");
        _ = counter("process_network_receive_bytes_total",
            "Bytes received by the process's network namespace, including other processes in it.");
        _ = counter("process_network_transmit_bytes_total",
            "Bytes sent from the process's network namespace, including other processes in it.");
        _ = gauge("process_open_fds", "The same as os_fd_used.");
        _ = gauge("process_resident_memory_bytes",
            "Resident memory of the process, in bytes. Compare it with the memory limit of the container.");
        _ = gauge("process_start_time_seconds",
            "When the process was started, in seconds since the Unix epoch. A change means a restart.");
        _ = gauge("process_virtual_memory_bytes",
            "Address space of the process, in bytes. Most of it occupies no RAM.");
        _ = gauge("process_virtual_memory_max_bytes",
            "Maximum address space of the process, in bytes (`ulimit -v`).");
        log_lines_dropped: IntCounter = counter("metastore_log_lines_dropped_total",
            "Log lines that were dropped because an output was blocked or failed, or because one message was too frequent.");
        audit_lines_dropped: IntCounter = counter("metastore_audit_lines_dropped_total",
            "Audit lines that were dropped because an output was blocked or failed, or because too many calls of one client have failed.");
        scrapes_in_flight: IntGauge = gauge("promhttp_metric_handler_requests_in_flight",
            "In-flight requests for /metrics.");
        scrapes: IntCounterVec = counter("promhttp_metric_handler_requests_total",
            "Requests for /metrics, by the status code of the response.").labels(&["code"]);
    }
    "Client requests" {
        _ = counter("etcd_network_client_grpc_received_bytes_total",
            "Bytes of the gRPC messages that clients sent to this member.");
        _ = counter("etcd_network_client_grpc_sent_bytes_total",
            "Bytes of the gRPC messages that this member sent to clients.");
        stream_failures: IntCounterVec = counter("etcd_network_server_stream_failures_total",
            "Watch and keep-alive streams that failed while this member was receiving.")
            .labels(&["Type", "API"]);
        _ = counter("etcd_server_client_requests_total",
            "Requests by the API version that the client reports. Reveals old clients before an upgrade. Versions beyond the first 64 count as `other`.")
            .labels(&["type", "client_api_version"]);
        throttled_requests: IntCounterVec = counter("metastore_throttled_requests_total",
            "Requests that overload protection has throttled. They either waited over 100 ms for the resource (`delayed`), or failed with `too many requests` because it was exhausted (`rejected`). The log names the client with the highest demand.")
            .labels(&["resource", "outcome"]);
        health_failures: IntCounter = counter("etcd_server_health_failures",
            "Requests for /health that found this member unhealthy.");
        health_successes: IntCounter = counter("etcd_server_health_success",
            "Requests for /health that found this member healthy.");
        health_check: IntGaugeVec = gauge("etcd_server_healthcheck",
            "Latest result of each check behind /livez and /readyz: 1 = passed, 0 = failed.").labels(&["type", "name"]);
        health_checks: IntCounterVec = counter("etcd_server_healthchecks_total",
            "How often each check behind /livez and /readyz passed and failed.").labels(&["type", "name", "status"]);
        request_duration: DurationHistograms = histogram("etcd_server_request_duration_seconds", exponential(0.001, 14),
            "Request latency by type, in seconds. `success` is false if the request was too large, found no leader or timed out (etcd counts timeouts as successes).")
            .labels(&["type", "success"]);
        _ = counter("grpc_server_handled_total",
            "Completed calls, by method and gRPC code.")
            .labels(&["grpc_type", "grpc_service", "grpc_method", "grpc_code"]);
        call_duration: HistogramVec = histogram("grpc_server_handling_seconds", Buckets::Default,
            "Duration of calls on this member, in seconds. Shown with --metrics=extensive.")
            .labels(&["grpc_type", "grpc_service", "grpc_method"]);
        _ = counter("grpc_server_msg_received_total",
            "Messages received from clients, by method. A unary call has one.")
            .labels(&["grpc_type", "grpc_service", "grpc_method"]);
        _ = counter("grpc_server_msg_sent_total",
            "Messages sent to clients, by method. A unary call has one.")
            .labels(&["grpc_type", "grpc_service", "grpc_method"]);
        _ = counter("grpc_server_started_total",
            "Started calls, by method. Subtract grpc_server_handled_total to get the calls in flight.")
            .labels(&["grpc_type", "grpc_service", "grpc_method"]);
    }
    "Consensus and members" {
        _ = gauge("etcd_network_active_peers",
            "1 while a peer responds to this member's pings, which are sent twice a second; otherwise 0.")
            .labels(&["Local", "Remote"]);
        disconnected_peers: IntCounterVec = counter("etcd_network_disconnected_peers_total",
            "Times a peer stopped responding to this member.").labels(&["Local", "Remote"]);
        _ = gauge("etcd_network_known_peers",
            "1 for each member of the cluster, this one included.").labels(&["Local", "Remote"]);
        _ = counter("etcd_network_peer_received_bytes_total", "Bytes received from a peer.").labels(&["From"]);
        peer_round_trip: HistogramVec = histogram("etcd_network_peer_round_trip_time_seconds", exponential(0.0001, 16),
            "Round-trip time of a ping to a peer, in seconds. It is measured twice a second. No write is faster than the round trip to a quorum.")
            .labels(&["To"]);
        _ = counter("etcd_network_peer_sent_bytes_total", "Bytes sent to a peer.").labels(&["To"]);
        _ = counter("etcd_network_peer_sent_failures_total",
            "Failed connection attempts to a peer, and broken replication streams to it.")
            .labels(&["To"]);
        _ = counter("etcd_network_snapshot_receive_failures",
            "Failed snapshot transfers from a peer.").labels(&["From"]);
        _ = gauge("etcd_network_snapshot_receive_inflights_total",
            "Snapshots currently being received from a peer.").labels(&["From"]);
        _ = counter("etcd_network_snapshot_receive_success",
            "Snapshots received from a peer. This member had fallen behind the start of the leader's log.")
            .labels(&["From"]);
        _ = histogram("etcd_network_snapshot_receive_total_duration_seconds", exponential(0.1, 10),
            "Time to receive a snapshot, in seconds.").labels(&["From"]);
        _ = counter("etcd_network_snapshot_send_failures",
            "Failed snapshot transfers to a peer.").labels(&["To"]);
        _ = gauge("etcd_network_snapshot_send_inflights_total",
            "Snapshots currently being sent to a peer.").labels(&["To"]);
        _ = counter("etcd_network_snapshot_send_success",
            "Snapshots delivered to another member. Several in a row mean that the recipient cannot keep up.").labels(&["To"]);
        _ = histogram("etcd_network_snapshot_send_total_duration_seconds", exponential(0.1, 10),
            "Time to send a snapshot, in seconds.").labels(&["To"]);
        _ = gauge("etcd_server_has_leader",
            "1 while this member has a leader. At 0, writes and linearizable reads fail.");
        _ = counter("etcd_server_heartbeat_send_failures_total",
            "Heartbeats that this leader sent more than one heartbeat interval late. Its CPU or disk is overloaded.");
        _ = gauge("etcd_server_is_leader", "1 on the leader, 0 on all others.");
        _ = gauge("etcd_server_is_learner", "1 on a learner, which has no vote, 0 on all others.");
        _ = counter("etcd_server_leader_changes_seen_total",
            "Leader changes seen by this member. Several within minutes point to slow disks or a bad network.");
        learner_promote_failures: IntCounterVec = counter("etcd_server_learner_promote_failures",
            "Failed learner promotions on this leader, by reason.").labels(&["Reason"]);
        learner_promote_successes: IntCounter = counter("etcd_server_learner_promote_successes",
            "Learners that this leader promoted to voting members.");
        _ = gauge("etcd_server_proposals_applied_total",
            "The applied index of this member.");
        _ = gauge("etcd_server_proposals_committed_total",
            "The commit index, as known to this member.");
        proposals_failed: IntCounter = counter("etcd_server_proposals_failed_total",
            "Proposals from this member that were not committed in time. They may still take effect later.");
        proposals_pending: IntGauge = gauge("etcd_server_proposals_pending",
            "Proposals from this member that are waiting for their result.");
        _ = counter("etcd_server_read_indexes_failed_total",
            "Read index requests that failed because the leader changed.");
        _ = counter("etcd_server_slow_read_indexes_total",
            "Read index requests that timed out, failing their linearizable reads.");
        snapshot_apply_in_progress: IntGauge = gauge("etcd_server_snapshot_apply_in_progress_total",
            "1 while this member is installing a snapshot from the leader.");
        _ = counter("metastore_entries_appended_total", "Entries appended to this member's Raft log.");
        linearizable_read_wait: Histogram = histogram("metastore_linearizable_read_wait_seconds", exponential(0.0001, 16),
            "Time that linearizable reads waited for the read index and for this member to catch up, in seconds.");
        _ = gauge("metastore_peer_append_round_trip_seconds",
            "Moving average of the time from an append or a heartbeat to its response, in seconds.").labels(&["To"]);
        _ = counter("metastore_peer_connections_rejected_total",
            "Peer connections that this member has rejected, because of a wrong cluster ID, a removed member or a wrong address.");
        _ = gauge("metastore_peer_dial_failing",
            "1 if the last attempt to open a connection to another member failed. If etcd_network_active_peers is 1 for that member, it is reachable only over connections that it has opened itself: check its peer URL, the firewall and the peer certificates.")
            .labels(&["To"]);
        _ = counter("metastore_peer_entries_sent_total", "Entries sent to another member.").labels(&["To"]);
        _ = gauge("metastore_peer_match_lag_entries",
            "Entries of the Raft log that another member has not acknowledged yet. Only the leader exports this metric.")
            .labels(&["To"]);
        _ = counter("metastore_read_index_rounds_total",
            "Read index rounds. Concurrent linearizable reads share a round.");
        slow_member: IntGaugeVec = gauge("metastore_slow_member",
            "1 while this member is much slower than its peers. With the reason `peer_delay`, the member is starved of CPU or its network links are slow. With `storage`, its disk has stalled, and it has stopped serving clients. The member's log has the measurements.")
            .labels(&["reason"]);
        slow_leader_transfers: IntCounter = counter("metastore_slow_leader_transfers_total",
            "Leadership transfers that this member has made because it was slow.");
    }
    "Log, engine and snapshots" {
        snapshot_save: Histogram = histogram("etcd_debugging_snap_save_total_duration_seconds", exponential(0.001, 14),
            "Time to build a Raft snapshot, in seconds.");
        engine_commit: Histogram = histogram("etcd_disk_backend_commit_duration_seconds", exponential(0.001, 14),
            "Time to write one batch of applied requests to the storage engine, in seconds.");
        engine_defragmentation: Histogram = histogram("etcd_disk_backend_defrag_duration_seconds", exponential(0.1, 13),
            "Duration of a defragmentation, in seconds. The member serves requests meanwhile.");
        engine_snapshot: Histogram = histogram("etcd_disk_backend_snapshot_duration_seconds", exponential(0.01, 17),
            "Time to send a backup to a client (`etcdctl snapshot save`), in seconds.");
        defragmentation_in_progress: IntGauge = gauge("etcd_disk_defrag_inflight",
            "1 while this member is being defragmented.");
        log_sync: Histogram = histogram("etcd_disk_wal_fsync_duration_seconds", exponential(0.001, 14),
            "Time to sync the Raft log to disk, in seconds. Every write waits until a quorum has synced, so check this first when writes are slow.");
        log_write_bytes: IntGauge = gauge("etcd_disk_wal_write_bytes_total",
            "Bytes written to the Raft log since startup.");
        log_write: Histogram = histogram("etcd_disk_wal_write_duration_seconds", exponential(0.001, 14),
            "Time to write a batch of entries to the Raft log, not including the sync, in seconds.");
        received_snapshot_install: Histogram = histogram("etcd_snap_db_save_total_duration_seconds", exponential(0.1, 10),
            "Time to install a snapshot that came from the leader, in seconds.");
        snapshot_flush: Histogram = histogram("etcd_snap_fsync_duration_seconds", exponential(0.001, 14),
            "Time to flush the storage engine before a snapshot is built, in seconds.");
        log_segments_started: IntCounter = counter("metastore_log_segments_started_total",
            "Segment files that the Raft log has started.");
        log_sync_records: Histogram = histogram("metastore_log_sync_records", exponential(1.0, 12),
            "Records made durable by one log sync (the group commit size).");
        _ = counter("metastore_snapshots_built_total", "Snapshots built on this member.");
    }
    "Corruption and repair" {
        _ = gauge("metastore_storage_corrupt",
            "1: this member has detected corruption that is not being repaired yet. `endpoint status` shows why. 0: no known corruption.");
        _ = gauge("metastore_storage_repairing",
            "1 while this member rebuilds its storage from the other members.");
        _ = counter("metastore_storage_corruptions_total",
            "How often this member has detected corruption. Survives restarts.");
        _ = counter("metastore_storage_repairs_total",
            "Repairs that this member has started. Survives restarts.");
        _ = gauge("metastore_scrub_last_success_timestamp_seconds",
            "When the last scrub (a verification of all checksums on disk) finished without finding corruption, in seconds since the Unix epoch. Survives restarts. 0: never.");
        scrub_bytes: IntCounter = counter("metastore_scrub_read_bytes_total",
            "Bytes of the store and the Raft log whose checksums have been verified by scrubs.");
        snapshots_rejected: IntCounter = counter("metastore_snapshots_rejected_total",
            "Received snapshots that failed their verification. Either the sender's disk or this member's is failing.");
        hash_mismatches: IntCounter = counter("metastore_hash_mismatches_total",
            "Hash checks that found a mismatch but triggered no repair, because no quorum agreed on one hash.");
    }
    "Keys and compaction" {
        _ = gauge("etcd_debugging_mvcc_compact_revision",
            "Revision of the newest compaction: older revisions cannot be read. -1 = never compacted.");
        _ = gauge("etcd_debugging_mvcc_current_revision", "Revision of the newest write.");
        _ = counter("etcd_debugging_mvcc_db_compaction_keys_total",
            "Old versions of keys that compactions have deleted.");
        compaction_last: IntGauge = gauge("etcd_debugging_mvcc_db_compaction_last",
            "When the last compaction finished, in seconds since the Unix epoch. 0 = none since startup.");
        compaction_pause_milliseconds: Histogram = histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds", exponential(1.0, 13),
            "Duration of one compaction batch, in milliseconds.");
        compaction_total_milliseconds: Histogram = histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds", exponential(100.0, 14),
            "Duration of a compaction, including delays between batches, in milliseconds.");
        _ = gauge("etcd_debugging_mvcc_keys_total", "Live keys.");
        _ = gauge("etcd_debugging_mvcc_total_put_size_in_bytes",
            "Bytes of all keys and values that were put since startup.");
        _ = gauge("etcd_mvcc_db_total_size_in_bytes",
            "Size of the store, in bytes: the engine's files and memtables. The quota applies to metastore_quota_used_bytes instead.");
        _ = gauge("etcd_mvcc_db_total_size_in_use_in_bytes",
            "Bytes in use: the logical size of all records (including a fixed overhead per record) or the live data in the engine's files, whichever is larger. Defragmentation can reclaim the rest of the total size.");
        _ = gauge("metastore_quota_used_bytes",
            "Bytes that count towards the quota: all retained records, each with a fixed overhead, and the leases. Writes are rejected when this reaches etcd_server_quota_backend_bytes.");
        _ = counter("etcd_mvcc_delete_total", "Deletions that this member has executed, including those in transactions.");
        hash: Histogram = histogram("etcd_mvcc_hash_duration_seconds", exponential(0.01, 15),
            "Time to compute the hash of the whole store, in seconds.");
        hash_revision: Histogram = histogram("etcd_mvcc_hash_rev_duration_seconds", exponential(0.01, 15),
            "Time to compute the hash of the keys at a revision, in seconds. Members compare these hashes to detect corruption.");
        _ = counter("etcd_mvcc_put_total", "Puts that this member has executed, including those in transactions.");
        _ = counter("etcd_mvcc_range_total",
            "Reads of a key or a range that this member has executed, including those in transactions.");
        _ = counter("etcd_mvcc_txn_total", "Transactions with more than one operation that this member has executed.");
        apply_duration: DurationHistograms = histogram("etcd_server_apply_duration_seconds", exponential(0.0001, 20),
            "Time to apply a committed request, by kind, in seconds.").labels(&["version", "op", "success"]);
        _ = gauge("etcd_server_quota_backend_bytes",
            "Size of the store at which writes are rejected, in bytes (--quota-backend-bytes). -1 = no limit.");
        range_duration: [Histogram; 2] = histogram("etcd_server_range_duration_seconds", exponential(0.0001, 20),
            "Time to read a range from the store, in seconds.").labels(&["success"]);
        slow_applies: IntCounter = counter("etcd_server_slow_apply_total",
            "Requests that took longer to apply than --warning-apply-duration. Each one is logged.");
        mirror_source_revision: IntGauge = gauge("metastore_mirror_source_revision",
            "Latest revision of the source cluster. 0: this member is not the leader or is not mirroring. Subtract etcd_debugging_mvcc_current_revision to get the lag.");
        _ = gauge("metastore_mirror_stalled",
            "1: the mirror is not keeping up with the source cluster, so writes and linearizable reads fail. 0: it is keeping up, or this member is not mirroring.");
        _ = gauge("metastore_apply_backlog_entries",
            "Entries that are committed and not yet applied on this member. Above 5000, new requests are rejected.");
        _ = gauge("metastore_disk_free_bytes",
            "Free bytes on the data disk or the WAL disk, whichever has less. A member exits when its disk is full.");
        _ = gauge("metastore_disk_size_bytes",
            "Size of the disk that metastore_disk_free_bytes refers to, in bytes, excluding the space reserved for root.");
        apply_batch_entries: Histogram = histogram("metastore_apply_batch_entries", exponential(1.0, 10),
            "Raft log entries that were applied as one batch.");
    }
    "Watches" {
        watch_events: IntCounter = counter("etcd_debugging_mvcc_events_total",
            "Events that this member has sent to watchers.");
        _ = gauge("etcd_debugging_mvcc_pending_events_total",
            "Events waiting to be read by clients. Growth indicates a slow client.");
        _ = gauge("etcd_debugging_mvcc_slow_watcher_total",
            "Watchers that are behind: they are catching up from history, or their client is not reading.");
        _ = gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams. One stream can carry many watchers.");
        _ = gauge("etcd_debugging_mvcc_watcher_total", "Watchers on all streams.");
        watch_control_frame: Histogram = histogram("etcd_debugging_server_watch_send_loop_control_stream_duration_seconds", exponential(0.001, 14),
            "Time to encode a batch of watch responses that have no events, such as progress notifications, in seconds.");
        watch_progress: Histogram = histogram("etcd_debugging_server_watch_send_loop_progress_duration_seconds", exponential(0.001, 14),
            "Time to send all progress notifications that were due at once, in seconds.");
        watch_frame_per_event: Histogram = histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds", exponential(0.001, 14),
            "Time to encode a batch of watch responses, divided by the number of its events, in seconds.");
        watch_frame: Histogram = histogram("etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds", exponential(0.001, 14),
            "Time to encode a batch of watch responses with events, in seconds.");
        _ = gauge("metastore_watch_inbox_bytes", "Bytes of events that have been applied, and are waiting to be dispatched to watchers.");
        _ = gauge("metastore_watch_queued_bytes", "Bytes queued for watch clients.");
        _ = gauge("metastore_watch_recent_bytes", "Bytes of recent events cached for slightly lagging watchers.");
        _ = counter("metastore_watch_responses_total", "Responses with events that were queued for watchers.");
    }
    "Leases, users and alarms" {
        leases_granted: IntCounter = counter("etcd_debugging_lease_granted_total",
            "Leases granted since startup.");
        leases_renewed: IntCounter = counter("etcd_debugging_lease_renewed_total",
            "Lease renewals, counted on the leader only.");
        leases_revoked: IntCounter = counter("etcd_debugging_lease_revoked_total",
            "Leases revoked by a client or expired since startup.");
        lease_ttl: Histogram = histogram("etcd_debugging_lease_ttl_total", exponential(1.0, 24),
            "Time to live of granted leases, in seconds.");
        _ = gauge("etcd_debugging_auth_revision", "Revision of the latest change to users, roles and permissions.");
        _ = gauge("etcd_debugging_server_alarms",
            "1 for each alarm that is active. `NOSPACE`: the store is full and rejects writes. `CORRUPT`: data is inconsistent between members.")
            .labels(&["server_id", "alarm_type"]);
        leases_expired: IntCounter = counter("etcd_debugging_server_lease_expired_total",
            "Leases that this leader expired because no client renewed them.");
        _ = gauge("metastore_leases", "Live leases.");
    }
    "Certificates" {
        _ = gauge("metastore_certificate_expiration_timestamp_seconds",
            "When a certificate that the member has loaded expires, in seconds since the Unix epoch. `index` is its position in the file, from 0. `role` is `own` if the member presents it, `issuer` for a trusted CA that has signed such a certificate, and `trusted` for any other trusted CA.")
            .labels(&["file", "index", "role", "subject"]);
        _ = gauge("metastore_certificate_not_before_timestamp_seconds",
            "When a certificate that the member has loaded becomes valid, in seconds since the Unix epoch. The labels are those of metastore_certificate_expiration_timestamp_seconds.")
            .labels(&["file", "index", "role", "subject"]);
    }
}

/// `docs/reference/metrics.md`.
#[must_use]
pub fn reference_page() -> String {
    let mut page = String::from(
        "<!-- Generated from server/crates/telemetry/src/metrics/catalog.rs by `make fix`; a test fails when it is stale. -->

# Metrics

This page lists the metrics that a member serves at `/metrics` on its client port, in Prometheus' text format.
Metrics that begin with `metastore_` are specific to MetaStore.
All others have the name, type, labels and buckets that they have in etcd 3.7, so dashboards and alerts for etcd keep
working. The last column is also the `# HELP` line.
[Monitoring](../operations/monitoring.md) describes the dashboard and the alerts.

These etcd metrics are omitted because they do not apply: `go_*` other than
`go_goroutines` and `go_threads`, `etcd_server_go_version` (there is no Go), `etcd_grpc_proxy_*`, `etcd_debugging_store_*` (the v2 store),
`etcd_debugging_disk_backend_commit_*` (bbolt commit phases),
`etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds` (there is no index in memory),
`etcd_debugging_snap_save_marshalling_duration_seconds` and `etcd_snap_db_fsync_duration_seconds` (snapshots are files of
the engine), `etcd_mvcc_db_open_read_transactions` (reads hold nothing open).

A metric with labels appears after its first sample. `grpc_server_handling_seconds` needs
`--metrics=extensive`.
",
    );
    for (heading, metrics) in GROUPS {
        page.push_str(&format!(
            "\n## {heading}\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n"
        ));
        for metric in *metrics {
            let labels: Vec<_> = metric
                .labels
                .iter()
                .map(|label| format!("`{label}`"))
                .collect();
            page.push_str(&format!(
                "| `{}` | {} | {} | {} |\n",
                metric.name,
                metric.kind.as_str(),
                labels.join(", "),
                metric.help,
            ));
        }
    }
    page
}
