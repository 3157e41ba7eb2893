//! The Maintenance service.

use std::sync::Arc;
use std::time::Instant;

use futures::StreamExt;
use futures::stream::BoxStream;
use metastore_keyspace::auth::Credentials;
use metastore_member::scrub::ScrubRate;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::alarm_request::AlarmAction;
use metastore_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use metastore_proto::v1::{ScrubRequest, ScrubResponse};
use metastore_proto::{MemberId, RequestError, SNAPSHOT_REVISION_KEY};
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use tonic::Status;

use crate::admission::{Call, StreamCall};
use crate::snapshot::snapshot_stream;
use crate::state_limits::KeptState;
use crate::throttle::Resource;

pub async fn alarm(call: &Call, request: AlarmRequest) -> Result<AlarmResponse, Status> {
    let keyspace = call.keyspace();
    let alarms = if request.action() == AlarmAction::Get {
        keyspace.check_authenticated(&call.credentials).await?;
        keyspace.list_alarms(request).await?
    } else {
        keyspace.check_admin(&call.credentials).await?;
        if request.action() == AlarmAction::Activate {
            call.services().check_room_for(KeptState::Alarms)?;
        }
        keyspace.propose(request, &Credentials::None).await?
    };
    if request.action() == AlarmAction::Deactivate {
        for alarm in &alarms {
            let name = alarm.alarm().as_str_name();
            let member = alarm.member_id;
            event(Level::Info, format!("Alarm {name} disarmed for {member:x}"));
        }
    }
    Ok(AlarmResponse {
        header: Some(keyspace.header()),
        alarms,
    })
}

pub async fn status(call: &Call, request: StatusRequest) -> Result<StatusResponse, Status> {
    let is_forwarded = ![0, call.member().replication.member_id.0].contains(&request.member);
    let mut response = match call.member().member_status(MemberId(request.member)).await {
        // A peer that is down is not a failure of this member. Use `Aborted`, because our alerts
        // and etcd's count `Unknown` and `Unavailable` as failed requests.
        Err(RequestError::Unknown(text)) if is_forwarded => return Err(Status::aborted(text)),
        result => result?,
    };
    if !request.with_quota_usage {
        response.quota_used_bytes = 0;
    }
    response.is_slow &= request.with_slowness;
    if !request.with_disconnected_peers {
        response.disconnected_peers.clear();
    }
    Ok(response)
}

pub async fn defragment(
    call: &Call,
    request: DefragmentRequest,
) -> Result<DefragmentResponse, Status> {
    // Spawned so that defragmentation continues if the client disconnects.
    let member = Arc::clone(call.member());
    let work =
        tokio::spawn(async move { member.defragment_member(MemberId(request.member)).await });
    let outcome = work.await.unwrap_or(Err(EtcdError::Stopped.into()));
    if let Err(error) = outcome {
        tracing::warn!(%error, "failed to defragment");
        return Err(error.into());
    }
    // etcd omits the header in this response.
    Ok(DefragmentResponse { header: None })
}

pub async fn scrub(call: &Call, _: ScrubRequest) -> Result<ScrubResponse, Status> {
    Ok(call.member().scrub(ScrubRate::Limited).await?)
}

pub async fn hash(call: &Call, _: HashRequest) -> Result<HashResponse, Status> {
    let reader = call.keyspace().reader();
    let started = Instant::now();
    let hash = move |is_cancelled: &dyn Fn() -> bool| {
        Ok((reader.hash_until(is_cancelled)?, reader.revision()))
    };
    let (hash, revision) = call.client().run_long(hash).await?;
    METRICS.hash.observe(started.elapsed().as_secs_f64());
    Ok(HashResponse {
        header: Some(call.keyspace().header_at(revision)),
        hash,
    })
}

pub async fn hash_kv(
    call: &Call,
    HashKvRequest { revision }: HashKvRequest,
) -> Result<HashKvResponse, Status> {
    let keyspace = call.keyspace();
    if let Some(cached) = keyspace.compaction().hash(revision) {
        return Ok(HashKvResponse {
            header: Some(keyspace.header()),
            hash: cached.hash,
            compact_revision: cached.compact_revision,
            hash_revision: revision,
        });
    }
    let started = Instant::now();
    let reader = keyspace.reader();
    let hash =
        move |is_cancelled: &dyn Fn() -> bool| Ok(reader.hash_kv_until(revision, is_cancelled)?);
    let hash = call.client().run_long(hash).await?;
    METRICS
        .hash_revision
        .observe(started.elapsed().as_secs_f64());
    Ok(keyspace.hash_response(&hash))
}

pub async fn snapshot(
    call: StreamCall,
    _: SnapshotRequest,
) -> Result<BoxStream<'static, Result<SnapshotResponse, Status>>, Status> {
    let permit = call.client().acquire(Resource::Snapshots, 1).await?;
    let id = call.member().replication.member_id;
    event(
        Level::Info,
        format!("A client is downloading a snapshot from {id:x}"),
    );
    let engine = call.keyspace().reader().engine();
    let version = call
        .member()
        .member_list
        .current()
        .snapshot_storage_version();
    let wants_revision = call.headers.contains_key(SNAPSHOT_REVISION_KEY);
    let header = wants_revision.then(|| call.keyspace().header());
    let must_end = call.member().end_downloads.subscribe();
    Ok(snapshot_stream(engine, version, header, permit, must_end).boxed())
}

pub async fn move_leader(
    call: &Call,
    MoveLeaderRequest { target_id, member }: MoveLeaderRequest,
) -> Result<MoveLeaderResponse, Status> {
    call.member()
        .move_leader_from(MemberId(member), MemberId(target_id))
        .await?;
    // etcd omits the header in this response.
    Ok(MoveLeaderResponse { header: None })
}

pub async fn downgrade(
    call: &Call,
    request: DowngradeRequest,
) -> Result<DowngradeResponse, Status> {
    Ok(call.member().downgrade(&request).await?)
}
