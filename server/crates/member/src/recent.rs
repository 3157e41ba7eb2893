//! Recent metrics and events of all members, sampled every five seconds.
//!
//! Each member stores its own samples. The member that serves the web UI collects them from its
//! peers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::internal::MemberRecord;
use metastore_proto::version;
use metastore_raft_client::PeerCall;
use metastore_store::EngineError;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::{METRICS, process};
use metastore_telemetry::recent::{WAL_FSYNC_LATENCIES, event, events_since, now};
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use tokio::time::{Instant, MissedTickBehavior};

use crate::Member;

const INTERVAL: Duration = Duration::from_secs(5);
/// The number of samples that a member retains, which covers 15 minutes.
const SAMPLES_MAX: usize = 181;

/// Unix time, requests per second, p50 and p99 request latency, p99 log sync latency, bytes in use,
/// watchers, CPU cores in use, revision. Latencies are in seconds, or NaN (`null` in JSON) without
/// data.
type Sample = [f64; 9];

#[derive(Debug, Default)]
pub(crate) struct MetricSamples(Mutex<VecDeque<Sample>>);

/// Rounds to microseconds to keep the response small.
fn round_to_micros(seconds: Option<f64>) -> f64 {
    seconds.map_or(f64::NAN, |seconds| (seconds * 1e6).round() / 1e6)
}

pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

pub(crate) async fn sample_periodically(member: Arc<Member>) {
    let id = member.replication.member_id;
    event(Level::Info, format!("{id:x} started"));

    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut sampled_at = Instant::now();
    let mut cpu = cpu_seconds();
    while !member.replication.is_stopping() {
        ticks.tick().await;

        let requests = METRICS.request_duration.recent.take();
        let syncs = WAL_FSYNC_LATENCIES.take();
        let seconds = sampled_at.elapsed().as_secs_f64().max(1.0);
        sampled_at = Instant::now();
        let cpu_before = std::mem::replace(&mut cpu, cpu_seconds());

        let reader = member.keyspace.reader();
        let sample = [
            now().round(),
            (requests.count() as f64 / seconds * 10.0).round() / 10.0,
            round_to_micros(requests.quantile(0.5)),
            round_to_micros(requests.quantile(0.99)),
            round_to_micros(syncs.quantile(0.99)),
            reader.logical_bytes() as f64,
            member.keyspace.hub().statistics().watchers as f64,
            round_to_micros(Some((cpu - cpu_before) / seconds)),
            reader.revision() as f64,
        ];

        let mut samples = member.metric_samples.0.lock();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

impl Member {
    /// Returns this member's status, and its samples and events from the last `seconds`.
    pub(crate) fn local_overview(&self, seconds: u32) -> Value {
        let status = self.replication.status();
        let now = now();
        let since = now - f64::from(seconds);
        let disk = self.disk_space();
        let samples = self.metric_samples.0.lock();
        let samples: Vec<&Sample> = samples.iter().filter(|sample| sample[0] > since).collect();
        json!({
            "time": now,
            "uptime_seconds": self.started.elapsed().as_secs(),
            "version": version::METASTORE_VERSION,
            "is_ready": *self.ready.borrow(),
            "resident_bytes": process::resident_bytes(),
            "term": status.term.0,
            "applied_index": self.applied_index(),
            "bytes_in_use": self.keyspace.reader().logical_bytes(),
            "quota_bytes": self.keyspace.space().quota_bytes(),
            "disk_free_bytes": disk.map(|disk| disk.free),
            "disk_size_bytes": disk.map(|disk| disk.total),
            "storage_problem": self.health.problem(),
            // These two keys are fixed, because members and the web UI exchange them.
            "slowness": *self.peer_delay.lock(),
            "withdrawal": self.storage_stall_reason(),
            // 0 except on the leader.
            "mirror_source_revision": METRICS.mirror_source_revision.get(),
            "measurements": samples,
            "events": events_since(since),
        })
    }

    /// Returns the cluster's status, and each member's samples and events from the last `seconds`.
    /// Unresponsive members have no samples. An anonymous client gets only what `/metrics` and
    /// `/health` of this member reveal.
    ///
    /// # Errors
    /// An [`EngineError`] other than corruption, if the key count cannot be read.
    pub async fn cluster_overview(
        &self,
        seconds: u32,
        is_anonymous: bool,
    ) -> Result<Value, EngineError> {
        let id = self.replication.member_id;
        let mut members = self.member_list.list();
        // Until it has joined, a member is missing from its own copy of the member list.
        if members.iter().all(|record| record.id() != id) {
            members.push(MemberRecord {
                id: id.0,
                ..MemberRecord::default()
            });
        }

        let members = members
            .iter()
            .map(|record| self.member_overview(record, seconds, is_anonymous));
        let members = futures::future::join_all(members).await;

        let keyspace = &self.keyspace;
        let alarms = keyspace.alarms().list(0).into_iter();
        let stall = keyspace.mirror().stall();
        let leader = self.replication.leader();
        // The web UI must work on a corrupt member, so that it can report the corruption.
        let keys = match keyspace.reader().key_count() {
            Err(error) if error.is_corruption() => None,
            keys => Some(keys?),
        };

        Ok(json!({
            "cluster": format!("{:x}", keyspace.cluster_id()),
            "member": format!("{:x}", self.replication.member_id),
            "has_joined": self.member_list.current().members.contains_key(&id),
            "has_leader": leader.is_some(),
            "leader": leader.filter(|leader| !is_anonymous || *leader == id).map(|id| format!("{id:x}")),
            "etcd_version": version::ETCD_VERSION,
            "revision": keyspace.reader().revision(),
            "keys": keys,
            "alarms": alarms
                .map(|alarm| json!({
                    "alarm": alarm.alarm().as_str_name(),
                    "member": format!("{:x}", alarm.member_id),
                }))
                .collect::<Vec<_>>(),
            "mirroring": keyspace.is_mirroring(),
            "stall": stall.map(|stall| stall.to_string()),
            "history": (!is_anonymous).then(|| self.archivers.status_json()),
            "members": members,
        }))
    }

    async fn member_overview(
        &self,
        record: &MemberRecord,
        seconds: u32,
        is_anonymous: bool,
    ) -> Value {
        let inactive_for = self.replication.peer_health.inactive_for(record.id());
        let is_local = record.id() == self.replication.member_id;
        let mut record = record.clone();
        if is_local {
            // The name and client URLs may not be in the member list yet.
            record.name.clone_from(&self.options.name);
            record.client_urls.clone_from(&self.options.client_urls);
        }
        if is_anonymous {
            record.name.clear();
            record.peer_urls.clear();
            record.client_urls.clear();
        }

        let recent = if is_local {
            let mut recent = self.local_overview(seconds);
            if is_anonymous {
                recent["events"] = json!([]);
            }
            Some(recent)
        } else if inactive_for.is_none() && !is_anonymous {
            let request = Bytes::copy_from_slice(&seconds.to_be_bytes());
            let consensus = &self.replication.consensus;
            let call = PeerCall::RecentMetricsAndEvents as u32;
            let timeout = self.replication.election_timeout();
            let response = consensus.call_peer(record.id(), call, request, timeout);
            // A member that does not respond is reported without figures.
            response
                .await
                .ok()
                .and_then(|response| serde_json::from_slice(&response).ok())
        } else {
            None
        };

        json!({
            "id": format!("{:x}", record.id),
            "name": record.name,
            "peer_urls": record.peer_urls,
            "client_urls": record.client_urls,
            "is_learner": record.is_learner,
            "silent_for_seconds": inactive_for.map(|inactive_for| inactive_for.as_secs_f64().round()),
            "recent": recent,
        })
    }
}
