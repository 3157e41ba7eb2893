//! Runs a script on several stores in lockstep, and compares each response with that of the first
//! store.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::downgrade_request::DowngradeAction;
use metastore_proto::mvccpb;
use metastore_proto::{EncodedKeyValue, KeyValue};
use parking_lot::Mutex;
use pb::response_op::Response as OperationResponse;
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::client::{Client, decode};
use crate::script::{Step, Symbols, parse, split};
use crate::wait::scaled_timeout;

/// A watch stream is quiet after this long without a response. etcd syncs lagging watchers every
/// 100 ms.
const QUIET_PERIOD: Duration = Duration::from_millis(150);
/// How long the stores' watch streams may take to converge.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for any response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Values longer than this are shown by length and checksum.
const SHOWN_VALUE_BYTES: usize = 40;
/// Allowed drift of a lease's remaining TTL between two stores.
const TTL_TOLERANCE_SECONDS: i64 = 15;

/// One store that runs scripts.
#[derive(Debug)]
pub struct Store {
    /// The store's name in failure messages.
    pub name: String,
    client: Client,
    member: u64,
    streams: BTreeMap<String, WatchStream>,
}

/// A step whose response differs from that of the first store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The steps up to and including the one that differed.
    pub script: String,
    /// The step whose responses differed.
    pub step: String,
    /// The first store's name and response.
    pub expected: (String, String),
    /// The other store's name and response.
    pub got: (String, String),
}

impl std::fmt::Display for Difference {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        writeln!(formatter, "step      {}", self.step)?;
        writeln!(formatter, "{:<9} {}", self.expected.0, self.expected.1)?;
        writeln!(formatter, "{:<9} {}", self.got.0, self.got.1)?;
        write!(formatter, "script    {}", self.script)
    }
}

/// Runs `script` on all stores, which must have equal histories, and compares each response.
///
/// Starts by deleting all keys and leases, and finishes by comparing the watch streams and HashKV.
///
/// # Errors
///
/// Returns the first [`Difference`]. The histories may have diverged, so do not reuse the stores.
pub async fn compare(stores: &mut [Store], script: &str) -> Result<(), Box<Difference>> {
    let resets = join_all(stores.iter_mut().map(Store::reset)).await;
    let responses: Vec<_> = resets.iter().map(|result| format!("{result:?}")).collect();
    check(stores, "(reset)", "(reset)", &responses)?;
    let start_revision = *resets[0].as_ref().expect("the first store can be reset");

    let mut executed_steps = String::new();
    for text in split(script) {
        let _ = write!(
            executed_steps,
            "{}{text}",
            if executed_steps.is_empty() { "" } else { "; " }
        );
        if depends_on_watch_progress(text) {
            compare_watches(stores, &executed_steps).await?;
        }
        let responses = join_all(stores.iter_mut().map(|store| async move {
            let step = parse(
                text,
                Symbols {
                    start_revision,
                    member: store.member,
                },
            );
            tokio::time::timeout(scaled_timeout(RESPONSE_TIMEOUT), store.execute(step))
                .await
                .unwrap_or_else(|_| "NO RESPONSE".into())
        }))
        .await;
        check(stores, &executed_steps, text, &responses)?;
    }
    compare_watches(stores, &executed_steps).await?;
    let hashes = join_all(
        stores
            .iter_mut()
            .map(|store| store.execute(Step::HashKv(pb::HashKvRequest::default()))),
    )
    .await;
    check(stores, &executed_steps, "(final hashkv 0)", &hashes)
}

/// Returns whether a step's response depends on the watchers' progress. etcd syncs lagging watchers
/// every 100 ms, so a watcher that is cancelled sooner receives none of its history.
fn depends_on_watch_progress(step: &str) -> bool {
    ["settle", "compact", "cancel", "progress"]
        .iter()
        .any(|verb| step.starts_with(verb))
}

fn check(
    stores: &[Store],
    script: &str,
    step: &str,
    responses: &[String],
) -> Result<(), Box<Difference>> {
    match responses
        .iter()
        .position(|response| *response != responses[0])
    {
        None => Ok(()),
        Some(other) => Err(Box::new(Difference {
            script: script.to_owned(),
            step: step.to_owned(),
            expected: (stores[0].name.clone(), responses[0].clone()),
            got: (stores[other].name.clone(), responses[other].clone()),
        })),
    }
}

/// Waits until a downgrade has lowered the cluster version. The server lowers the version on a
/// timer, which would otherwise race with the script's next step.
async fn wait_for_lower_version(client: &Client, version: String) {
    let validate = pb::DowngradeRequest {
        action: DowngradeAction::Validate.into(),
        version,
    };
    crate::eventually(
        "the cluster version is lowered",
        RESPONSE_TIMEOUT,
        || async {
            match client.maintenance.clone().downgrade(validate.clone()).await {
                Err(status) if status.message().contains("invalid downgrade target") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        },
    )
    .await;
}

/// Waits until all watch streams are quiet, then compares them.
async fn compare_watches(stores: &[Store], script: &str) -> Result<(), Box<Difference>> {
    if stores.iter().all(|store| store.streams.is_empty()) {
        return Ok(());
    }
    let start = Instant::now();
    loop {
        let quiet = stores
            .iter()
            .all(|store| store.streams.values().all(WatchStream::is_quiet));
        let received: Vec<_> = stores.iter().map(Store::describe_watches).collect();
        let result = check(stores, script, "(watch streams)", &received);
        let timed_out = start.elapsed() > scaled_timeout(SETTLE_TIMEOUT);
        if timed_out || (quiet && result.is_ok() && start.elapsed() > QUIET_PERIOD) {
            return result;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

impl Store {
    /// Wraps the single-member cluster that `client` is connected to.
    pub async fn new(name: &str, client: Client) -> Self {
        let status = crate::eventually("the member responds", RESPONSE_TIMEOUT, || async {
            client.status().await.map_err(|error| error.to_string())
        })
        .await;
        let member = status.header.map_or(0, |header| header.member_id);
        Self {
            name: name.to_owned(),
            client,
            member,
            streams: BTreeMap::new(),
        }
    }

    /// Removes all keys, leases, alarms and watchers, and returns the resulting revision.
    async fn reset(&mut self) -> Result<i64, Status> {
        self.streams.clear();
        let mut client = self.client.clone();
        let list_request = pb::AlarmRequest::default();
        let active_alarms = client.maintenance.alarm(list_request).await?;
        for alarm in active_alarms.into_inner().alarms {
            let request = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Deactivate as i32,
                member_id: alarm.member_id,
                alarm: alarm.alarm,
            };
            client.maintenance.alarm(request).await?;
        }
        let leases = client.lease.lease_leases(pb::LeaseLeasesRequest {}).await?;
        for lease in leases.into_inner().leases {
            let request = pb::LeaseRevokeRequest { id: lease.id };
            client.lease.lease_revoke(request).await?;
        }
        let all = Bytes::from_static(b"\0");
        let request = pb::DeleteRangeRequest {
            key: all.clone(),
            range_end: all,
            prev_kv: false,
        };
        let response = client.kv.delete_range(request).await?;
        Ok(crate::client::revision(response.into_inner().header))
    }

    /// Sends one request and describes its response or error.
    async fn execute(&mut self, step: Step) -> String {
        self.try_execute(step)
            .await
            .unwrap_or_else(|status| describe_error(&status))
    }

    async fn try_execute(&mut self, step: Step) -> Result<String, Status> {
        let Client {
            mut kv,
            mut lease,
            mut cluster,
            mut maintenance,
            channel,
            ..
        } = self.client.clone();

        Ok(match step {
            Step::Range(request) => describe_range_response(kv.range(request).await?.into_inner()),
            Step::RangeStream(request) => range_stream(&self.client, request).await?,
            Step::Put(request) => describe_put_response(kv.put(request).await?.into_inner()),
            Step::Delete(request) => {
                describe_delete_response(kv.delete_range(request).await?.into_inner())
            }
            Step::Txn(request) => describe_txn_response(kv.txn(request).await?.into_inner()),
            Step::Compact(request) => {
                let response = kv.compact(request).await?.into_inner();
                wait_for_compaction(&self.client, request.revision).await;
                describe_header(response.header)
            }

            Step::Grant(request) => {
                let response = lease.lease_grant(request).await?.into_inner();
                let id = if request.id == 0 {
                    "generated".into()
                } else {
                    response.id.to_string()
                };
                assert!(
                    request.id != 0 || response.id > 0,
                    "a generated lease ID is positive"
                );
                let header = describe_header(response.header);
                format!("{header} id={id} ttl={} {}", response.ttl, response.error)
            }
            Step::Revoke(request) => {
                describe_header(lease.lease_revoke(request).await?.into_inner().header)
            }
            Step::TimeToLive(request) => {
                describe_time_to_live(lease.lease_time_to_live(request).await?.into_inner())
            }
            Step::Leases => {
                let response = lease
                    .lease_leases(pb::LeaseLeasesRequest {})
                    .await?
                    .into_inner();
                let ids: Vec<_> = response.leases.iter().map(|lease| lease.id).collect();
                format!("{} {ids:?}", describe_header(response.header))
            }
            Step::KeepAlive(request) => keep_alive(&self.client, request).await?,

            Step::HashKv(request) => {
                let response = maintenance.hash_kv(request).await?.into_inner();
                format!(
                    "{} hash={} compact={} at={}",
                    describe_header(response.header),
                    response.hash,
                    response.compact_revision,
                    response.hash_revision
                )
            }
            Step::Status => describe_status_response(self.client.status().await?),

            Step::Watch { stream, request } => self.watch(stream, request).await,
            Step::Cancel { stream, id } => {
                let request = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: id });
                self.send_and_wait(&stream, request).await
            }
            Step::Progress { stream } => {
                let request = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                self.send_and_wait(&stream, request).await
            }
            Step::Close { stream } => {
                self.streams.remove(&stream);
                String::new()
            }
            Step::Settle => String::new(),

            Step::Members(request) => {
                let response = cluster.member_list(request).await?.into_inner();
                describe_members(self.member, response.header, &response.members)
            }
            Step::MemberAdd(request) => {
                let response = cluster
                    .member_add(request)
                    .await
                    .map_err(ignore_clock)?
                    .into_inner();
                let added = response
                    .member
                    .map(|member| (member.peer_ur_ls, member.is_learner));
                let members = describe_members(self.member, response.header, &response.members);
                format!("added (peer URLs, learner)={added:?} {members}")
            }
            Step::MemberRemove(request) => {
                let response = cluster.member_remove(request).await?.into_inner();
                describe_members(self.member, response.header, &response.members)
            }
            Step::MemberPromote(request) => {
                let response = cluster.member_promote(request).await?.into_inner();
                describe_members(self.member, response.header, &response.members)
            }
            Step::MemberUpdate(request) => {
                let response = cluster.member_update(request).await?.into_inner();
                describe_members(self.member, response.header, &response.members)
            }

            Step::MoveLeader(request) => {
                describe_header(maintenance.move_leader(request).await?.into_inner().header)
            }
            Step::Alarm(request) => {
                let response = maintenance.alarm(request).await?.into_inner();
                let mut alarms: Vec<_> = response
                    .alarms
                    .iter()
                    .map(|alarm| format!("{}:{}", alarm_member(alarm, self.member), alarm.alarm))
                    .collect();
                alarms.sort();
                format!("{} {alarms:?}", describe_header(response.header))
            }
            Step::Downgrade(request) => {
                let response = maintenance.downgrade(request.clone()).await?.into_inner();
                if request.action() == DowngradeAction::Enable {
                    wait_for_lower_version(&self.client, request.version).await;
                }
                format!(
                    "{} version={}",
                    describe_header(response.header),
                    response.version
                )
            }
            Step::Defragment => {
                let request = pb::DefragmentRequest::default();
                describe_header(maintenance.defragment(request).await?.into_inner().header)
            }

            Step::Raw { path, message } => send_raw(channel, &path, message).await,
        })
    }

    /// Creates a watcher and waits for the response, so that later steps are ordered after it.
    async fn watch(&mut self, stream: String, request: pb::WatchCreateRequest) -> String {
        if !self.streams.contains_key(&stream) {
            let opened = WatchStream::open(self.client.clone());
            self.streams.insert(stream.clone(), opened);
        }
        let stream = &self.streams[&stream];
        let created_count = |log: &[pb::WatchResponse]| log.iter().filter(|r| r.created).count();
        let before = stream.count(created_count);
        stream.send(RequestUnion::CreateRequest(request));
        if stream
            .wait_until(|log| created_count(log) > before, RESPONSE_TIMEOUT)
            .await
        {
            "responded".into()
        } else {
            "no response".into()
        }
    }

    /// Sends a request that may get no response, and waits briefly for one.
    async fn send_and_wait(&self, stream: &str, request: RequestUnion) -> String {
        let stream = &self.streams[stream];
        let before = stream.count(<[_]>::len);
        stream.send(request);
        stream
            .wait_until(|log| log.len() > before, QUIET_PERIOD)
            .await;
        // The response is compared later, as part of the stream.
        String::new()
    }

    fn describe_watches(&self) -> String {
        let mut text = String::new();
        for (name, stream) in &self.streams {
            let _ = write!(text, "\n  stream {name}{}", stream.describe());
        }
        text
    }
}

/// A watch stream and everything received on it.
#[derive(Debug)]
struct WatchStream {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    received: Arc<Mutex<ResponseLog>>,
    reader: tokio::task::JoinHandle<()>,
}

#[derive(Debug)]
struct ResponseLog {
    responses: Vec<pb::WatchResponse>,
    close_reason: Option<String>,
    last_activity: Instant,
}

impl WatchStream {
    fn open(mut client: Client) -> Self {
        let (requests, receiver) = mpsc::unbounded_channel();
        let received = Arc::new(Mutex::new(ResponseLog {
            responses: Vec::new(),
            close_reason: None,
            last_activity: Instant::now(),
        }));
        let log = received.clone();
        let reader = tokio::spawn(async move {
            let read = async {
                let requests = UnboundedReceiverStream::new(receiver);
                let mut responses = client.watch.watch(requests).await?.into_inner();
                while let Some(response) = responses.message().await? {
                    let mut log = log.lock();
                    log.responses.push(response);
                    log.last_activity = Instant::now();
                }
                Ok::<_, Status>("ended".to_owned())
            };
            let close_reason = read.await.unwrap_or_else(|status| describe_error(&status));
            log.lock().close_reason = Some(close_reason);
        });
        Self {
            requests,
            received,
            reader,
        }
    }

    fn send(&self, request: RequestUnion) {
        // Sending only fails if the server has closed the stream, which the reader task records.
        let _ = self.requests.send(pb::WatchRequest {
            request_union: Some(request),
        });
        self.received.lock().last_activity = Instant::now();
    }

    fn count(&self, counter: impl Fn(&[pb::WatchResponse]) -> usize) -> usize {
        counter(&self.received.lock().responses)
    }

    fn is_quiet(&self) -> bool {
        self.received.lock().last_activity.elapsed() > QUIET_PERIOD
    }

    async fn wait_until(
        &self,
        ready: impl Fn(&[pb::WatchResponse]) -> bool,
        timeout: Duration,
    ) -> bool {
        let start = Instant::now();
        loop {
            {
                let received = self.received.lock();
                if ready(&received.responses) {
                    return true;
                }
                if received.close_reason.is_some() || start.elapsed() > scaled_timeout(timeout) {
                    return false;
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    /// Describes each watcher's events, ignoring how they are batched, which depends on timing.
    /// Also checks that revisions are ordered and not split across responses.
    fn describe(&self) -> String {
        let received = self.received.lock();
        let mut watchers: BTreeMap<i64, (Vec<String>, i64, bool)> = BTreeMap::new();
        for response in &received.responses {
            let (lines, last_revision, follows_fragment) =
                watchers.entry(response.watch_id).or_default();
            if response.created {
                // Watch IDs can be reused.
                *last_revision = 0;
            }
            if response.created || response.canceled || response.events.is_empty() {
                lines.push(describe_watch_control(response));
            }

            for (index, event) in response.events.iter().enumerate() {
                let pair = event.kv.as_ref().map(decode).unwrap_or_default();
                let starts_batch = index == 0 && !*follows_fragment;
                if pair.mod_revision < *last_revision
                    || (starts_batch && pair.mod_revision == *last_revision)
                {
                    lines.push(format!(
                        "VIOLATION: {} after {last_revision}",
                        pair.mod_revision
                    ));
                }
                if index == 0 && pair.mod_revision == *last_revision {
                    lines.push(format!(
                        "revision {last_revision} continues in another fragment"
                    ));
                }
                *last_revision = pair.mod_revision;
                lines.push(describe_event(event, &pair));
            }

            *follows_fragment = response.fragment;
            let revision = response.header.map_or(0, |header| header.revision);
            if !response.events.is_empty() && revision < *last_revision {
                lines.push(format!(
                    "VIOLATION: header {revision} below event {last_revision}"
                ));
            }
        }

        let mut text = String::new();
        for (id, (lines, ..)) in watchers {
            for line in lines {
                let _ = write!(text, "\n    watch {id}: {line}");
            }
        }
        if let Some(close_reason) = &received.close_reason {
            let _ = write!(text, "\n    {close_reason}");
        }
        text
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

/// Waits for a compaction's background work, which changes whether HashKV counts a tombstone at the
/// compact revision. The work is done once HashKV at `revision` reports the previous compact
/// revision, because that response comes from the hash that the compaction cached.
async fn wait_for_compaction(client: &Client, revision: i64) {
    crate::eventually("a compaction is done", RESPONSE_TIMEOUT, || async {
        match client.hash_kv(revision).await {
            Ok(response) if response.compact_revision == revision => Err("pending".to_owned()),
            _ => Ok(()),
        }
    })
    .await;
}

fn describe_watch_control(response: &pb::WatchResponse) -> String {
    format!(
        "{}{}{} {} compact={} {}",
        if response.created { "created" } else { "" },
        if response.canceled { "canceled" } else { "" },
        if response.created || response.canceled {
            ""
        } else {
            "progress"
        },
        describe_header(response.header),
        response.compact_revision,
        response.cancel_reason
    )
}

fn describe_event(event: &mvccpb::Event, pair: &KeyValue) -> String {
    let kind = if event.r#type == 0 { "PUT" } else { "DELETE" };
    match &event.prev_kv {
        Some(previous) => {
            format!(
                "{kind} {} prev_kv {}",
                describe_kv(pair),
                describe_encoded_kv(previous)
            )
        }
        None => format!("{kind} {}", describe_kv(pair)),
    }
}

fn describe_error(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// A new member's ID is a hash of its URLs and the current second. So which error a duplicate gets
/// depends on the clock.
fn ignore_clock(status: Status) -> Status {
    match status.message() {
        "etcdserver: member ID already exist" => {
            Status::new(status.code(), "etcdserver: Peer URLs already exists")
        }
        _ => status,
    }
}

/// Describes the cluster-independent fields of a header, and whether the other fields are set.
fn describe_header(header: Option<pb::ResponseHeader>) -> String {
    let Some(header) = header else {
        return "no header".into();
    };
    let mut text = format!("rev={}", header.revision);
    for (missing, name) in [
        (header.cluster_id == 0, " no cluster"),
        (header.member_id == 0, " no member"),
        (header.raft_term == 0, " no term"),
    ] {
        if missing {
            text.push_str(name);
        }
    }
    text
}

fn describe_bytes(bytes: &[u8]) -> String {
    if bytes.len() > SHOWN_VALUE_BYTES {
        let checksum = bytes.iter().fold(0u32, |sum, byte| {
            sum.wrapping_mul(31).wrapping_add(u32::from(*byte))
        });
        return format!("<{} bytes, sum {checksum}>", bytes.len());
    }
    bytes.escape_ascii().to_string()
}

fn describe_kv(pair: &KeyValue) -> String {
    format!(
        "{}={} (create={} mod={} version={} lease={})",
        describe_bytes(&pair.key),
        describe_bytes(&pair.value),
        pair.create_revision,
        pair.mod_revision,
        pair.version,
        pair.lease
    )
}

fn describe_encoded_kv(pair: &EncodedKeyValue) -> String {
    describe_kv(&decode(pair))
}

fn describe_kvs(pairs: &[EncodedKeyValue]) -> String {
    format!(
        "[{}]",
        pairs
            .iter()
            .map(describe_encoded_kv)
            .collect::<Vec<_>>()
            .join(", ")
    )
}

fn describe_range_response(response: pb::RangeResponse) -> String {
    format!(
        "{} count={} more={} {}",
        describe_header(response.header),
        response.count,
        response.more,
        describe_kvs(&response.kvs)
    )
}

/// Describes the merged RangeStream response. Message boundaries are unspecified, but only the last
/// message may set `header`, `count` and `more`.
async fn range_stream(client: &Client, request: pb::RangeRequest) -> Result<String, Status> {
    let mut messages = client.kv.clone().range_stream(request).await?.into_inner();
    let mut merged = pb::RangeResponse::default();
    let mut text = String::new();
    while let Some(message) = messages.next().await {
        let part = message?.range_response.unwrap_or_default();
        if merged.header.is_some() {
            text.push_str("extra message after the final one; ");
        }
        merged.header = part.header;
        merged.count = part.count;
        merged.more = part.more;
        merged.kvs.extend(part.kvs);
    }
    Ok(text + &describe_range_response(merged))
}

fn describe_put_response(response: pb::PutResponse) -> String {
    let previous = response
        .prev_kv
        .as_ref()
        .map_or_else(|| "-".into(), describe_encoded_kv);
    format!("{} prev={previous}", describe_header(response.header))
}

fn describe_delete_response(response: pb::DeleteRangeResponse) -> String {
    format!(
        "{} deleted={} {}",
        describe_header(response.header),
        response.deleted,
        describe_kvs(&response.prev_kvs)
    )
}

fn describe_txn_response(response: pb::TxnResponse) -> String {
    let operations: Vec<_> = response
        .responses
        .into_iter()
        .map(|operation| match operation.response {
            None => "nothing".into(),
            Some(OperationResponse::ResponseRange(response)) => describe_range_response(response),
            Some(OperationResponse::ResponsePut(response)) => describe_put_response(response),
            Some(OperationResponse::ResponseDeleteRange(response)) => {
                describe_delete_response(response)
            }
            Some(OperationResponse::ResponseTxn(response)) => describe_txn_response(response),
        })
        .collect();
    format!(
        "{} succeeded={} ({})",
        describe_header(response.header),
        response.succeeded,
        operations.join("; ")
    )
}

fn describe_time_to_live(response: pb::LeaseTimeToLiveResponse) -> String {
    let age = response.granted_ttl - response.ttl;
    let remaining = if response.granted_ttl > 0 && (0..=TTL_TOLERANCE_SECONDS).contains(&age) {
        "full TTL".into()
    } else {
        response.ttl.to_string()
    };
    // etcd returns the keys in random map order.
    let mut keys: Vec<_> = response
        .keys
        .iter()
        .map(|key| describe_bytes(key))
        .collect();
    keys.sort();
    format!(
        "{} id={} granted={} remaining={remaining} {keys:?}",
        describe_header(response.header),
        response.id,
        response.granted_ttl
    )
}

async fn keep_alive(client: &Client, request: pb::LeaseKeepAliveRequest) -> Result<String, Status> {
    // Keep the request stream open until the response arrives.
    let (sender, receiver) = mpsc::unbounded_channel();
    let _ = sender.send(request);
    let requests = UnboundedReceiverStream::new(receiver);
    let mut responses = client
        .lease
        .clone()
        .lease_keep_alive(requests)
        .await?
        .into_inner();
    let Some(response) = responses.message().await? else {
        return Ok("ended".into());
    };
    Ok(format!(
        "{} id={} ttl={}",
        describe_header(response.header),
        response.id,
        response.ttl
    ))
}

fn alarm_member(alarm: &pb::AlarmMember, member_id: u64) -> String {
    if alarm.member_id == member_id {
        return "self".to_owned();
    }
    alarm.member_id.to_string()
}

/// Returns the sorted errors of a status. Collapses whitespace, which Go's protobuf randomizes on
/// purpose.
fn normalize_errors(errors: &[String], member_id: u64) -> Vec<String> {
    let mut errors: Vec<_> = errors
        .iter()
        .map(|error| {
            let words: Vec<_> = error.split_whitespace().collect();
            words.join(" ").replace(&member_id.to_string(), "self")
        })
        .collect();
    errors.sort();
    errors
}

fn describe_status_response(response: pb::StatusResponse) -> String {
    let member_id = response.header.map_or(0, |header| header.member_id);
    format!(
        "{} version={} leader_is_self={} learner={} errors={:?} storage={} quota={} \
         size>0={} used<=size={} index>=applied={} applied>0={} term==header_term={} downgrade={:?}",
        describe_header(response.header),
        response.version,
        response.leader == member_id,
        response.is_learner,
        normalize_errors(&response.errors, member_id),
        response.storage_version,
        response.db_size_quota,
        response.db_size > 0,
        0 < response.db_size_in_use && response.db_size_in_use <= response.db_size,
        response.raft_index >= response.raft_applied_index,
        response.raft_applied_index > 0,
        response
            .header
            .is_some_and(|header| header.raft_term == response.raft_term),
        response.downgrade_info,
    )
}

/// Describes a member list without the IDs and ports, which differ between fixtures.
fn describe_members(
    member_id: u64,
    response_header: Option<pb::ResponseHeader>,
    members: &[pb::Member],
) -> String {
    let sorted = members.windows(2).all(|pair| pair[0].id < pair[1].id);
    let mut lines: Vec<_> = members
        .iter()
        .map(|member| {
            let urls = if member.id == member_id {
                format!(
                    "self, {} peer and {} client URLs",
                    member.peer_ur_ls.len(),
                    member.client_ur_ls.len()
                )
            } else {
                format!("{:?} {:?}", member.peer_ur_ls, member.client_ur_ls)
            };
            format!("{:?} learner={} {urls}", member.name, member.is_learner)
        })
        .collect();
    lines.sort();
    format!(
        "{} sorted={sorted} {lines:?}",
        describe_header(response_header)
    )
}

/// Sends arbitrary bytes as a message. Returns only the status code, since error texts differ
/// between gRPC libraries.
async fn send_raw(channel: Channel, path: &str, message: Bytes) -> String {
    let mut grpc = tonic::client::Grpc::new(channel);
    if let Err(failure) = grpc.ready().await {
        return format!("no connection: {failure}");
    }
    let path = path.parse().expect("a path");
    match grpc
        .unary(tonic::Request::new(message), path, BytesCodec)
        .await
    {
        Ok(_) => format!("{:?}", Code::Ok),
        Err(status) => format!("{:?}", status.code()),
    }
}

/// A codec that passes messages through as raw bytes.
#[derive(Clone, Copy, Debug)]
pub struct BytesCodec;

impl tonic::codec::Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl tonic::codec::Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(
        &mut self,
        item: Bytes,
        buffer: &mut tonic::codec::EncodeBuf<'_>,
    ) -> Result<(), Status> {
        bytes::BufMut::put(buffer, item);
        Ok(())
    }
}

impl tonic::codec::Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(
        &mut self,
        buffer: &mut tonic::codec::DecodeBuf<'_>,
    ) -> Result<Option<Bytes>, Status> {
        let length = bytes::Buf::remaining(buffer);
        Ok(Some(bytes::Buf::copy_to_bytes(buffer, length)))
    }
}
