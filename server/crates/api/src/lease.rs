//! The Lease service.

use std::collections::HashSet;
use std::iter;
use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt};
use metastore_grpc::call::{self, Requests};
use metastore_grpc::{CallMetrics, ResponseBody};
use metastore_keyspace::quota::LEASE_COST;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use metastore_proto::internal::LeaseRevokeCommand;
use metastore_proto::{LeaseId, RequestError};
use metastore_raft_client::Drain;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::traces;
use opentelemetry::KeyValue;
use prost::Message;
use rand::RngExt;
use tonic::{Code, Status};

use crate::admission::{Call, StreamCall};
use crate::state_limits::KeptState;
use crate::throttle::{Resource, WriteCost};

/// Bounds how long a batch keeps the leader busy.
const RENEWALS_PER_BATCH_MAX: usize = 1024;

pub async fn grant(
    call: &Call,
    mut request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let keyspace = call.keyspace();
    keyspace.check_quota(LEASE_COST, &call.credentials).await?;
    call.services().check_room_for(KeptState::Leases)?;
    while request.id == 0 {
        request.id = rand::rng().random::<i64>() & i64::MAX;
    }
    // The minimum TTL depends on this member's flags, so enforce it before proposing: apply must be
    // deterministic.
    request.ttl = metastore_lease::granted_ttl(request.ttl, keyspace.options().lease_ttl_min)
        .map_err(|_| EtcdError::LeaseTTLTooLarge)?;
    let id = request.id;
    let ttl = request.ttl;
    let attributes = || vec![KeyValue::new("id", id), KeyValue::new("ttl", ttl)];
    let proposal = call.propose(WriteCost::default(), request);
    let mut response = traces::in_span("lease_grant", attributes, proposal).await?;
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

pub async fn revoke(
    call: &Call,
    LeaseRevokeRequest { id }: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    let command = LeaseRevokeCommand {
        id,
        expired_in_term: 0,
    };
    let attributes = || vec![KeyValue::new("id", id)];
    let proposal = call.propose(WriteCost::default(), command);
    let (mut response, keys) = traces::in_span("lease_revoke", attributes, proposal).await?;
    call.keyspace().complete_header(&mut response.header);
    call.audit.record_revoked(id, &keys);
    if call.keyspace().is_mirroring() {
        call.audit.record_unknown_deletion();
    }
    Ok(response)
}

pub async fn time_to_live(
    call: &Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let keyspace = call.keyspace();
    let has_many_keys = || {
        keyspace
            .reader()
            .try_lease_keys(LeaseId(request.id))
            .map(|keys| keys.is_none())
    };
    let mut response = if request.keys && has_many_keys().map_err(RequestError::from)? {
        let permit = call.client().acquire(Resource::LeaseKeys, 1).await?;
        let keyspace = Arc::clone(keyspace);
        // The scan cannot be cancelled, so its permit must outlive a client that gives up.
        let read = tokio::spawn(async move {
            let _permit = permit;
            keyspace.lease_time_to_live(&request).await
        });
        read.await
            .map_err(|_| RequestError::from(EtcdError::Stopped))??
    } else {
        keyspace.lease_time_to_live(&request).await?
    };

    if request.keys {
        // Check permissions on the keys in the response, because the lease's keys may have changed
        // since the read.
        keyspace
            .check_lease_read(&response, &call.credentials)
            .await?;
    }
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

pub async fn leases(call: &Call, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Status> {
    let keyspace = call.keyspace();
    let identity = keyspace.identify(&call.credentials).await?;
    let shared = Arc::clone(keyspace);

    let list = move |is_cancelled: &dyn Fn() -> bool| {
        let leases = shared.leases().ids_by_expiry();
        if !shared.auth().is_enabled() {
            return Ok(leases);
        }

        // For a non-root user, this reads the keys of every lease.
        let state = shared.auth().state();
        let reader = shared.reader();
        state.check_authenticated(identity.as_ref())?;
        for id in &leases {
            if is_cancelled() {
                return Err(EtcdError::Canceled.into());
            }
            state.check_lease_read(identity.as_ref(), &*reader, *id)?;
        }
        Ok(leases)
    };
    let leases = call.client().run_long(list).await?;

    Ok(LeaseLeasesResponse {
        header: Some(keyspace.header()),
        leases: leases
            .into_iter()
            .map(|LeaseId(id)| LeaseStatus { id })
            .collect(),
    })
}

/// LeaseKeepAlive: a stream of renewals. The requests that have arrived are renewed together.
pub fn keep_alive(call: StreamCall, requests: Requests, mut metrics: CallMetrics) -> ResponseBody {
    let responses = async_stream::stream! {
        let mut interrupted = call.interrupted_by(Drain::All);
        let mut requests = requests;
        loop {
            let first = tokio::select! {
                message = requests.next() => message,
                error = &mut interrupted => {
                    yield Err(fail(&mut metrics, error.into()));
                    return;
                }
            };

            let (batch, end) = read_batch(first, &mut requests, &mut metrics);
            // Boxed, so that an idle stream does not hold the memory of this future.
            let (responses, failure) = Box::pin(renew_or_give_up(&call, batch)).await;
            for response in responses {
                metrics.sent(1, response.encoded_len());
                yield Ok(response);
            }

            match failure.map(Err).or(end) {
                None => {}
                Some(Ok(())) => return metrics.end(Code::Ok),
                Some(Err(status)) => {
                    yield Err(fail(&mut metrics, status));
                    return;
                }
            }
        }
    };
    ResponseBody::streaming(call::streaming(responses).into_body())
}

fn fail(metrics: &mut CallMetrics, status: Status) -> Status {
    metrics.end(status.code());
    status
}

/// Decodes `first` and the requests that are ready after it. Also returns how the stream has ended,
/// if it has.
fn read_batch(
    first: Option<Result<Bytes, Status>>,
    requests: &mut Requests,
    metrics: &mut CallMetrics,
) -> (Vec<LeaseKeepAliveRequest>, Option<Result<(), Status>>) {
    let mut batch = Vec::new();
    let ready = iter::once(first).chain(iter::from_fn(|| requests.next().now_or_never()));

    for message in ready.take(RENEWALS_PER_BATCH_MAX) {
        let Some(message) = message else {
            return (batch, Some(Ok(())));
        };
        let request = message.and_then(|message| {
            metrics.received(1, message.len());
            call::decode(&message)
        });

        match request {
            Ok(request) => batch.push(request),
            Err(status) => {
                let labels = ["receive", "lease-keepalive"];
                METRICS.stream_failures.with_label_values(&labels).inc();
                return (batch, Some(Err(status)));
            }
        }
    }
    (batch, None)
}

/// Renews a batch of leases. A member that has stopped serving clients still renews leases, but
/// gives up on a batch after one election timeout. It may have lost contact with the leader, and
/// the client must then find another member before its leases expire.
async fn renew_or_give_up(
    call: &StreamCall,
    batch: Vec<LeaseKeepAliveRequest>,
) -> (Vec<LeaseKeepAliveResponse>, Option<Status>) {
    let replication = &call.member().replication;
    let is_overdue = async {
        replication.wait_for_drain(Drain::ExceptKeepAlives).await;
        tokio::time::sleep(replication.election_timeout()).await;
    };

    tokio::select! {
        biased;
        result = renew(call, batch) => result,
        () = is_overdue => (Vec::new(), Some(EtcdError::Stopped.into())),
    }
}

/// Returns the responses up to the first request that fails, and that request's error.
async fn renew(
    call: &StreamCall,
    batch: Vec<LeaseKeepAliveRequest>,
) -> (Vec<LeaseKeepAliveResponse>, Option<Status>) {
    let keyspace = call.keyspace();
    // Build the header first, so that a successful renewal never reports a revision after the
    // lease's revocation.
    let header = Some(keyspace.header());

    let mut checked = HashSet::new();
    let mut permitted = Vec::new();
    let mut denial = None;
    for request in batch {
        let audit = call.audit(&request);
        let check = keyspace.check_lease_renew(LeaseId(request.id), &call.credentials);
        if checked.insert(request.id)
            && let Err(error) = check.await
        {
            audit.end::<()>(Err(denial.insert(error.into())));
            break;
        }
        permitted.push((request.id, audit));
    }
    if permitted.is_empty() {
        return (Vec::new(), denial);
    }

    let ids = permitted.iter().map(|(id, _)| *id).collect();
    let ttls = match keyspace.renew_leases(ids).await.map_err(Status::from) {
        Ok(ttls) => ttls,
        Err(status) => {
            for (_, audit) in permitted {
                audit.end::<()>(Err(&status));
            }
            return (Vec::new(), Some(status));
        }
    };

    let responses = permitted.into_iter().zip(ttls).map(|((id, audit), ttl)| {
        let response = LeaseKeepAliveResponse { header, id, ttl };
        audit.end(Ok(&response));
        response
    });
    (responses.collect(), denial)
}
