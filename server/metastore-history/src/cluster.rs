//! A client for the live MetaStore or etcd cluster.

mod cache;
mod previous;
mod watch;

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use metastore_proto::etcdserverpb::{
    AuthStatusRequest, AuthStatusResponse, Compare, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader,
    SnapshotRequest, TxnRequest, TxnResponse, request_op,
};
use metastore_proto::retry::is_member_unavailable;
use metastore_proto::rpc::{self, Rpc};
use metastore_proto::{EncodedKeyValue, KeyValue};
use metastore_revision_model::{KeyRange, RangeEnd};
use parking_lot::Mutex;
use prost::Message;
use tokio::time::timeout;
use tonic::Status;

pub use self::cache::{PrevKvCache, cached_bytes};
pub use self::previous::PrevKvWatch;
use self::watch::TimedOut;
pub use self::watch::{LastProgress, Watch};
use crate::format::{Event, History, Position, unpack};
use crate::selection::{Selection, State, Subject, deep_copy};

/// A call fails if the cluster sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The size of the cache of previous values during a replay.
const REPLAY_CACHE_BYTES: usize = 64 << 20;
/// Page sizes of scans without and with values. They are large, because the member counts all
/// remaining keys for each page.
const KEYS_PAGE_SIZE: i64 = 20_000;
const VALUES_PAGE_SIZE: i64 = 1000;
/// A Range request has no byte limit. A scan with values therefore begins with a small page, and
/// sizes each further page so that values like the last ones would fill `PAGE_BYTES`.
const FIRST_PAGE_SIZE: i64 = 16;
const PAGE_BYTES: usize = 8 << 20;
/// Above this many keys, a range scan replaces point reads.
const POINT_READS_MAX: usize = 2000;
/// How many times a transaction is sent if its response is lost.
const TXN_ATTEMPTS_MAX: usize = 5;
/// Maximum number of concurrent point reads or lease lookups.
pub const MAX_CONCURRENT_CALLS: usize = 16;

/// An error status from the cluster, or from the connection to it.
#[derive(Debug)]
pub struct RpcError(pub Status);

impl std::fmt::Display for RpcError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let advice = match EtcdError::from_text(self.0.message()) {
            Some(EtcdError::UserEmpty) => "; use --user",
            Some(EtcdError::PermissionDenied) => {
                "; `incidents`, `log` and `show` need read permission on the keys, `undo` needs readwrite, and `archive` needs the root role"
            }
            _ if metastore_client::is_unsent(&self.0) => "; check --endpoints, --cacert and --cert",
            _ => "",
        };
        write!(formatter, "{}{advice}", self.0.message())
    }
}

impl std::error::Error for RpcError {}

/// Whether `error` is the `expected` etcd error.
pub fn is_etcd_error(error: &anyhow::Error, expected: EtcdError) -> bool {
    error
        .downcast_ref::<RpcError>()
        .is_some_and(|RpcError(status)| expected.matches(status))
}

/// Whether a read failed because it requested a compacted or future revision.
pub fn is_revision_unavailable(error: &anyhow::Error) -> bool {
    is_etcd_error(error, EtcdError::Compacted) || is_etcd_error(error, EtcdError::FutureRev)
}

/// A watch failed because its start revision is compacted. Holds the compact revision.
#[derive(Debug, thiserror::Error)]
#[error("the cluster is compacted up to revision {0}")]
pub struct Compacted(pub i64);

#[derive(Clone)]
pub struct Cluster(pub metastore_client::Cluster);

fn range_end(range: &KeyRange) -> Bytes {
    match &range.end {
        RangeEnd::Single => Bytes::new(),
        RangeEnd::Open => Bytes::from_static(b"\0"),
        RangeEnd::Before(end) => end.clone(),
    }
}

/// Returns a compare on a key's mod revision. 0 means that the key is missing.
pub fn mod_revision_equals(key: Bytes, mod_revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key,
        target_union: Some(TargetUnion::ModRevision(mod_revision)),
        ..Compare::default()
    }
}

pub fn put(key: Bytes, value: Bytes, lease: i64) -> RequestOp {
    let request = PutRequest {
        key,
        value,
        lease,
        ..PutRequest::default()
    };
    RequestOp {
        request: Some(request_op::Request::RequestPut(request)),
    }
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> anyhow::Result<T> {
    let response = timeout(IDLE_TIMEOUT, call).await;
    Ok(response
        .map_err(|_| anyhow!("the cluster has sent nothing for {IDLE_TIMEOUT:?}"))?
        .map_err(RpcError)?)
}

impl Cluster {
    pub fn new(
        endpoints: &[String],
        options: metastore_client::DialOptions,
    ) -> anyhow::Result<Self> {
        Ok(Self(metastore_client::Cluster::new(endpoints, options)?))
    }

    pub async fn call<A: Message + Default>(
        &self,
        rpc: &Rpc,
        request: &impl Message,
    ) -> anyhow::Result<A> {
        let response = self
            .0
            .with_idle_timeout(IDLE_TIMEOUT, self.0.invoke(rpc.path(), request))
            .await;
        Ok(response
            .context("the cluster is not responding")?
            .map_err(RpcError)?)
    }

    async fn range(&self, request: &RangeRequest) -> anyhow::Result<RangeResponse> {
        self.call(&rpc::RANGE, request).await
    }

    /// Returns the cluster's id and its newest revision. Requires read permission on the first key
    /// of `range`.
    pub async fn header(&self, range: &KeyRange) -> anyhow::Result<ResponseHeader> {
        self.header_at(range, 0).await
    }

    async fn header_at(&self, range: &KeyRange, revision: i64) -> anyhow::Result<ResponseHeader> {
        let key = range.start.clone();
        let request = RangeRequest {
            key,
            revision,
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.range(&request).await?.header.unwrap_or_default())
    }

    /// Returns the header of a read at this revision, or `None` for a compacted or future revision.
    pub async fn try_header_at(
        &self,
        range: &KeyRange,
        revision: i64,
    ) -> anyhow::Result<Option<ResponseHeader>> {
        match self.header_at(range, revision).await {
            Ok(header) => Ok(Some(header)),
            Err(error) if is_revision_unavailable(&error) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads a key at a revision. 0 means the newest revision.
    pub async fn get(&self, key: Bytes, revision: i64) -> anyhow::Result<Option<KeyValue>> {
        let response = self
            .range(&RangeRequest {
                key,
                revision,
                ..RangeRequest::default()
            })
            .await?;
        Ok(response
            .kvs
            .first()
            .map(EncodedKeyValue::decode)
            .transpose()?)
    }

    /// Visits the pairs of a range at a revision, until `visit` returns false.
    pub async fn scan(
        &self,
        range: &KeyRange,
        revision: i64,
        keys_only: bool,
        visit: impl FnMut(KeyValue) -> bool,
    ) -> anyhow::Result<()> {
        let request = RangeRequest {
            key: range.start.clone(),
            range_end: range_end(range),
            revision,
            keys_only,
            limit: if keys_only {
                KEYS_PAGE_SIZE
            } else {
                VALUES_PAGE_SIZE
            },
            ..RangeRequest::default()
        };
        self.paginate(request, visit).await
    }

    /// Paginates a Range request until `visit` returns false. Its limit is the largest page size.
    pub async fn paginate(
        &self,
        mut request: RangeRequest,
        mut visit: impl FnMut(KeyValue) -> bool,
    ) -> anyhow::Result<()> {
        let limit_max = request.limit;
        if !request.keys_only {
            request.limit = limit_max.min(FIRST_PAGE_SIZE);
        }
        loop {
            let page = self.range(&request).await?;
            let fitting = (page.kvs.len() * PAGE_BYTES / page.encoded_len().max(1)) as i64;
            request.limit = fitting.min(request.limit * 4).clamp(1, limit_max);
            for pair in &page.kvs {
                let pair = pair.decode()?;
                request.key = [&pair.key[..], b"\0"].concat().into();
                if !visit(pair) {
                    return Ok(());
                }
            }
            if !page.more {
                return Ok(());
            }
        }
    }

    /// Returns the selected keys at a revision.
    pub async fn state(&self, selection: &Selection, revision: i64) -> anyhow::Result<State> {
        let mut state = State::new();
        let mut keys = selection.keys.clone();
        let mut ranges: Vec<_> = selection
            .prefixes
            .iter()
            .map(|prefix| KeyRange::prefix(prefix))
            .collect();
        let subject = selection.includes_subject.then_some(&selection.subject);
        if let Some(Subject::Range(range)) = subject {
            ranges.push(range.clone());
        }

        // Scan keys only, because the selected objects are usually a small fraction of all objects.
        if !selection.roots.is_empty() || matches!(subject, Some(Subject::Objects { .. })) {
            let collect = |pair: KeyValue| {
                keys.extend(selection.contains(&pair.key).then(|| deep_copy(&pair).key));
                true
            };
            self.scan(
                &KeyRange::prefix(selection.registry.0.as_bytes()),
                revision,
                true,
                collect,
            )
            .await?;
        }

        if keys.len() > POINT_READS_MAX
            && let (Some(first), Some(last)) = (keys.first(), keys.last())
        {
            ranges.push(KeyRange::new(
                first.clone(),
                [&last[..], b"\0"].concat().into(),
            ));
        }

        for range in &ranges {
            let collect = |pair: KeyValue| {
                let pair = selection.contains(&pair.key).then(|| deep_copy(&pair));
                state.extend(pair.map(|pair| (pair.key.clone(), pair)));
                true
            };
            self.scan(range, revision, false, collect).await?;
        }

        keys.retain(|key| !ranges.iter().any(|range| range.contains(key)));
        let reads = stream::iter(keys).map(|key| self.get(key, revision));
        let pairs: Vec<_> = reads
            .buffer_unordered(MAX_CONCURRENT_CALLS)
            .try_collect()
            .await?;
        state.extend(
            pairs
                .into_iter()
                .flatten()
                .map(|pair| (pair.key.clone(), pair)),
        );
        Ok(state)
    }

    /// Returns the granted TTL of a lease in seconds, or `None` if the lease has expired.
    pub async fn lease_ttl(&self, id: i64) -> anyhow::Result<Option<i64>> {
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let lease: LeaseTimeToLiveResponse = self.call(&rpc::LEASE_TIME_TO_LIVE, &request).await?;
        Ok((lease.ttl >= 0 && lease.granted_ttl > 0).then_some(lease.granted_ttl))
    }

    /// Sends a transaction whose conditions make it idempotent. Also returns whether it was sent
    /// more than once, in which case an earlier attempt may have been executed.
    pub async fn txn(&self, request: &TxnRequest) -> anyhow::Result<(TxnResponse, bool)> {
        let is_lost = |RpcError(status): &RpcError| is_member_unavailable(status);
        let mut attempts = 1;
        loop {
            match self.call(&rpc::TXN, request).await {
                Err(error)
                    if attempts < TXN_ATTEMPTS_MAX && error.downcast_ref().is_some_and(is_lost) =>
                {
                    attempts += 1
                }
                response => return Ok((response?, attempts > 1)),
            }
        }
    }

    /// Returns a version string that changes with users and roles, and when authentication is
    /// enabled or disabled.
    pub async fn auth_version(&self) -> anyhow::Result<String> {
        let status: AuthStatusResponse =
            self.call(&rpc::AUTH_STATUS, &AuthStatusRequest {}).await?;
        Ok(format!(
            "auth-{}-{}",
            status.auth_revision,
            if status.enabled { "on" } else { "off" }
        ))
    }

    /// Returns a revision with the digest of its events, or `None` for a compacted or future
    /// revision.
    pub async fn position(&self, revision: i64) -> anyhow::Result<Option<Position>> {
        let all_keys = KeyRange::all();
        let Some(header) = self.try_header_at(&all_keys, revision).await? else {
            return Ok(None);
        };
        // The first revision of a new store has no events. The same holds after a restore with a
        // revision bump.
        let mut events = Vec::new();
        if revision > 1 {
            let may_be_empty = self.try_header_at(&all_keys, revision - 1).await?.is_none();
            let mut watch = Watch::open(self, &all_keys, revision).await?;
            match watch.next(Some(revision)).await {
                Ok(Some(first)) => events = first,
                Ok(None) if may_be_empty => {}
                Ok(None) => bail!("the cluster has not sent revision {revision}"),
                Err(error) if error.is::<Compacted>() => return Ok(None),
                // A gRPC proxy does not respond to progress requests.
                Err(error) if error.is::<TimedOut>() && may_be_empty => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(Position::from_events(
            header.cluster_id,
            revision,
            events.iter(),
        )))
    }

    /// Whether the cluster has this position in its history.
    pub async fn has_position(&self, position: Position) -> anyhow::Result<bool> {
        Ok(self.position(position.revision).await? == Some(position))
    }

    /// Whether any revision in `archived` differs from the cluster's. Compacted revisions are
    /// skipped.
    pub async fn diverges_from(&self, archived: &History) -> anyhow::Result<bool> {
        let all_keys = KeyRange::all();
        let last = archived.last_revision();
        let mut next = archived.base.revision + 1;
        // Start one revision early, because events at the compact revision may be incomplete.
        let mut watch = Watch::open(self, &all_keys, archived.base.revision).await?;

        while next <= last {
            match watch.next(Some(last)).await {
                Ok(None) => bail!("the cluster has not sent revision {next}"),
                Ok(Some(entries)) => {
                    let end = entries.last().map_or(last, Event::revision).min(last);
                    let is_compared = |entry: &&Event| (next..=end).contains(&entry.revision());
                    let expected = unpack(archived.entries().filter(is_compared).cloned());
                    let actual = unpack(entries.iter().filter(is_compared).cloned());
                    if !expected.map(|it| it.pair).eq(actual.map(|it| it.pair)) {
                        return Ok(true);
                    }
                    next = end + 1;
                }
                Err(error) => {
                    let Some(Compacted(compact_revision)) = error.downcast_ref() else {
                        return Err(error);
                    };
                    next = compact_revision + 1;
                    watch = Watch::open(self, &all_keys, next).await?;
                }
            }
        }
        Ok(false)
    }

    /// Passes the past events in `range` to `visit`, one revision at a time. Starts at
    /// `first_revision` or the compact revision, whichever is later, and returns that start
    /// revision.
    pub async fn replay(
        &self,
        range: &KeyRange,
        mut first_revision: i64,
        mut visit: impl FnMut(&[Event]),
    ) -> anyhow::Result<i64> {
        let newest = self.header(range).await?.revision;
        let open = async |revision| {
            let watch = Watch::open(self, range, revision).await?;
            let cache = Mutex::new(PrevKvCache::new(REPLAY_CACHE_BYTES, false));
            anyhow::Ok(PrevKvWatch::new(self, watch, Arc::new(cache)))
        };
        let mut watch = open(first_revision).await?;
        let mut has_visited = false;

        loop {
            match watch.next(Some(newest)).await {
                Ok(None) => return Ok(first_revision),
                Ok(Some(entries)) => {
                    let events: Vec<_> = unpack(entries).collect();
                    events
                        .chunk_by(|a, b| a.revision() == b.revision())
                        .for_each(&mut visit);
                    has_visited = true;
                }
                Err(error) => match error.downcast_ref() {
                    Some(Compacted(compact_revision)) if !has_visited => {
                        first_revision = *compact_revision;
                        watch = open(first_revision).await?;
                    }
                    _ => return Err(error),
                },
            }
        }
    }

    pub async fn save_snapshot(&self, mut file: &std::fs::File) -> anyhow::Result<()> {
        let mut client =
            MaintenanceClient::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        let mut parts = with_timeout(client.snapshot(SnapshotRequest {}))
            .await?
            .into_inner();
        while let Some(part) = with_timeout(parts.message()).await? {
            tokio::task::block_in_place(|| file.write_all(&part.blob))?;
        }
        Ok(())
    }
}
