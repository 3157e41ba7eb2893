//! The Election service.

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb::{ResponseHeader, TxnRequest, range_request};
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use metastore_revision_model::prefix_end;
use tonic::Status;

use crate::admission::{Call, StreamCall};
use crate::concurrency::{self, Session, WaiterGuard, is_throttled};

const MISSING_LEADER_KEY: &str = r#""leader" field must be provided"#;

/// A transaction that deletes the candidate's key unless the key has been recreated since
/// `create_revision`.
fn resign_txn(key: &Bytes, create_revision: i64) -> TxnRequest {
    TxnRequest {
        compare: vec![concurrency::create_revision_is(key, create_revision)],
        success: vec![concurrency::delete(key)],
        ..Default::default()
    }
}

async fn update_candidate_value(
    session: &Session,
    key: &Bytes,
    create_revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<Option<ResponseHeader>, Status> {
    let response = session
        .txn(TxnRequest {
            compare: vec![concurrency::create_revision_is(key, create_revision)],
            success: vec![concurrency::put(key, value, lease)],
            ..Default::default()
        })
        .await?;
    if !response.succeeded {
        return Err(Status::unknown("election: not leader"));
    }
    Ok(response.header)
}

/// Campaigns and waits until elected.
pub async fn campaign(call: &Call, request: CampaignRequest) -> Result<CampaignResponse, Status> {
    let session = &session(call);
    let lease = session.lease(request.lease).await?;
    let prefix = concurrency::waiter_prefix(&request.name);
    let key = concurrency::waiter_key(&prefix, lease);

    let queue = session.txn(TxnRequest {
        compare: vec![concurrency::create_revision_is(&key, 0)],
        success: vec![concurrency::put(&key, request.value.clone(), lease)],
        failure: vec![concurrency::get_key(&key)],
    });
    let response = call.audit.record_queueing(&key, queue).await?;
    let mut create_revision = response.header.as_ref().map_or(0, |header| header.revision);
    if let Some(existing) = concurrency::first_pair_of_range_op(&response, 0)? {
        // A candidate with this lease is already campaigning.
        create_revision = existing.create_revision;
        if existing.value != request.value
            && let Err(status) =
                update_candidate_value(session, &key, create_revision, lease, request.value).await
        {
            if !is_throttled(&status) {
                let _ = session.txn(resign_txn(&key, create_revision)).await;
            }
            return Err(status);
        }
    }

    let guard = WaiterGuard::new(session, resign_txn(&key, create_revision));
    let wait_result = session
        .wait_for_predecessors(&prefix, create_revision - 1)
        .await;
    if response.succeeded
        && let Err(status) = &wait_result
        && is_throttled(status)
    {
        return Err(guard.remove_now(status.clone()).await);
    }

    // As in etcd's `Election.Campaign`, keep the candidate's key even if the wait failed. The guard
    // deletes the key only if the client disconnects during the wait.
    guard.disarm();
    wait_result?;

    Ok(CampaignResponse {
        header: response.header,
        leader: Some(LeaderKey {
            name: request.name,
            key,
            rev: create_revision,
            lease,
        }),
    })
}

/// Yields the election's leader on each change.
fn leaders(
    session: Session,
    prefix: Bytes,
) -> impl Stream<Item = Result<LeaderResponse, Status>> + Send {
    let get_leader = concurrency::first_by_create_rev(&prefix, range_request::SortOrder::Ascend);
    async_stream::try_stream! {
        loop {
            let range = session.range(get_leader.clone()).await?;
            let leader = match range.kvs.first() {
                Some(pair) => Some((range.header, pair.clone())),
                None => first_candidate(&session, &prefix, range.header.as_ref()).await?,
            };
            let Some((header, pair)) = leader else { return };
            let key = concurrency::decode(&pair)?.key;
            let revision = header.as_ref().map_or(0, |header| header.revision);
            yield LeaderResponse { header, kv: Some(pair) };

            let mut watch = session.watch(key, Bytes::new(), revision + 1).await;
            'leadership: loop {
                let Some(response) = watch.next().await? else { return };
                for event in response.events {
                    if event.r#type == EventType::Delete as i32 {
                        break 'leadership;
                    }
                    yield LeaderResponse { header: response.header, kv: event.kv };
                }
            }
        }
    }
}

/// Waits for the first candidate of an election that has none.
async fn first_candidate(
    session: &Session,
    prefix: &Bytes,
    read_header: Option<&ResponseHeader>,
) -> Result<Option<(Option<ResponseHeader>, EncodedKeyValue)>, Status> {
    let revision = read_header.map_or(0, |header| header.revision);
    let mut watch = session
        .watch(prefix.clone(), prefix_end(prefix), revision)
        .await;
    loop {
        let Some(response) = watch.next().await? else {
            return Ok(None);
        };
        // Deletions are skipped, as in etcd's `Election.observe`.
        let put = response
            .events
            .into_iter()
            .find(|event| event.r#type == EventType::Put as i32);
        if let Some(pair) = put.and_then(|event| event.kv) {
            let revision = concurrency::decode(&pair)?.mod_revision;
            let header = response
                .header
                .map(|header| ResponseHeader { revision, ..header });
            return Ok(Some((header, pair)));
        }
    }
}

fn session(call: &Call) -> Session {
    Session::new(call.services(), &call.headers, &call.extensions)
}

pub async fn proclaim(call: &Call, request: ProclaimRequest) -> Result<ProclaimResponse, Status> {
    let session = session(call);
    let leader = request
        .leader
        .ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    let lease = session.lease(leader.lease).await?;
    let header =
        update_candidate_value(&session, &leader.key, leader.rev, lease, request.value).await?;
    Ok(ProclaimResponse { header })
}

pub async fn leader(call: &Call, request: LeaderRequest) -> Result<LeaderResponse, Status> {
    let prefix = concurrency::waiter_prefix(&request.name);
    let get_leader = concurrency::first_by_create_rev(&prefix, range_request::SortOrder::Ascend);
    let response = session(call).range(get_leader).await?;
    let kv = response
        .kvs
        .into_iter()
        .next()
        .ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(LeaderResponse {
        header: response.header,
        kv: Some(kv),
    })
}

pub async fn resign(call: &Call, request: ResignRequest) -> Result<ResignResponse, Status> {
    let leader = request
        .leader
        .ok_or_else(|| Status::unknown(MISSING_LEADER_KEY))?;
    let resignation = resign_txn(&leader.key, leader.rev);
    call.audit.record_admission(true);
    let response = session(call).txn(resignation).await?;
    // Revision 0 matches a key that does not exist.
    let has_deleted = response.succeeded && leader.rev != 0;
    call.audit.record_deleted(has_deleted.into());
    Ok(ResignResponse {
        header: response.header,
    })
}

pub async fn observe(
    call: StreamCall,
    request: LeaderRequest,
) -> Result<BoxStream<'static, Result<LeaderResponse, Status>>, Status> {
    let session = Session::new(&call.services, &call.headers, &call.extensions);
    let prefix = concurrency::waiter_prefix(&request.name);
    // As in etcd, the client is not told why its stream ends, but the audit log is.
    let end = metastore_revision_model::prefix_end(&prefix);
    let permitted = call
        .keyspace()
        .authorize(&call.credentials, |state, identity| {
            state.check_range(identity, &prefix, &end)
        });
    if let Err(error) = permitted.await {
        call.opening.end::<()>(Err(&error.into()));
    }

    let interrupted = call.interrupted();
    let leaders = leaders(session, prefix);
    Ok(async_stream::stream! {
        tokio::pin!(leaders, interrupted);
        loop {
            tokio::select! {
                leader = leaders.next() => match leader {
                    Some(Ok(leader)) => yield Ok(leader),
                    Some(Err(status)) if is_throttled(&status) => yield Err(status),
                    // As in etcd's `Election.observe`, other failures end the stream silently.
                    Some(Err(_)) => return,
                    None => return,
                },
                error = &mut interrupted => {
                    yield Err(error.into());
                    return;
                }
            }
        }
    }
    .boxed())
}
