//! The Lease service.

use std::net::SocketAddr;

use futures::{Stream, StreamExt};
use http::{Request, Response};
use metastore_grpc::{RequestBody, ResponseBody, call, counters, rpc};
use metastore_keyspace::quota::LEASE_COST;
use metastore_proto::LeaseId;
use metastore_proto::codec::SmallBufferCodec;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use metastore_proto::internal::LeaseRevokeCommand;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::traces;
use opentelemetry::KeyValue;
use rand::Rng;
use tonic::server::Grpc;
use tonic::{Status, Streaming};
use tower::service_fn;

use crate::Services;
use crate::admission::{AllowedClients, Call, StreamCall, reserve_stream, with_reservation};
use crate::key_value::run_blocking;

/// As in etcd, an exceeded quota is reported before a missing permission.
pub async fn grant(
    call: &Call,
    mut request: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let keyspace = call.keyspace();
    keyspace.check_quota(LEASE_COST).await?;
    keyspace.check_authenticated(&call.credentials).await?;
    while request.id == 0 {
        request.id = rand::rng().random::<i64>() & i64::MAX;
    }
    // The minimum TTL depends on this member's flags, so enforce it before proposing: apply must be deterministic.
    request.ttl = metastore_lease::granted_ttl(request.ttl, keyspace.options().lease_ttl_min)
        .map_err(|_| EtcdError::LeaseTTLTooLarge)?;
    let (id, ttl) = (request.id, request.ttl);
    let attributes = || vec![KeyValue::new("id", id), KeyValue::new("ttl", ttl)];
    let proposal = keyspace.propose(request, &call.credentials);
    let mut response = traces::in_span("lease_grant", attributes, proposal).await?;
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

pub async fn revoke(
    call: &Call,
    LeaseRevokeRequest { id }: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Status> {
    let command = LeaseRevokeCommand { id, expired_in_term: 0 };
    let attributes = || vec![KeyValue::new("id", id)];
    let proposal = call.keyspace().propose(command, &call.credentials);
    let mut response = traces::in_span("lease_revoke", attributes, proposal).await?;
    call.keyspace().complete_header(&mut response.header);
    Ok(response)
}

pub async fn time_to_live(
    call: &Call,
    request: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    let keyspace = call.keyspace();
    let mut response = keyspace.lease_time_to_live(&request).await?;
    if request.keys {
        // Check permissions on the keys in the response, because the lease's keys may have changed since the read.
        keyspace.check_lease_read(&response, &call.credentials).await?;
    }
    keyspace.complete_header(&mut response.header);
    Ok(response)
}

pub async fn leases(call: &Call, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Status> {
    let keyspace = call.keyspace();
    let mut leases = keyspace.leases().ids_by_expiry();
    if keyspace.auth().is_enabled() {
        let identity = keyspace.identify(&call.credentials).await?;
        let (state, reader) = (keyspace.auth().state(), keyspace.reader());
        // For a non-root user, this reads the keys of every lease.
        leases = run_blocking(move || {
            state.check_authenticated(identity.as_ref())?;
            for id in &leases {
                state.check_lease_read(identity.as_ref(), &*reader, *id)?;
            }
            Ok(leases)
        })
        .await?;
    }
    Ok(LeaseLeasesResponse {
        header: Some(keyspace.header()),
        leases: leases.into_iter().map(|LeaseId(id)| LeaseStatus { id }).collect(),
    })
}

/// LeaseKeepAlive: a stream of renewals.
pub async fn keep_alive(
    services: Services,
    request: Request<RequestBody>,
    remote: Option<SocketAddr>,
) -> Response<ResponseBody> {
    let reservation = match reserve_stream(&services, &request, remote) {
        Ok(reservation) => reservation,
        Err(error) => return call::failure(error.into()),
    };
    let bytes_max = services.options().receive_bytes_max;
    let service = service_fn(move |request: tonic::Request<Streaming<LeaseKeepAliveRequest>>| {
        let services = services.clone();
        async move {
            let (metadata, extensions, requests) = request.into_parts();
            let headers = metadata.into_headers();
            let call = StreamCall::begin(services, headers, extensions, false, AllowedClients::All)
                .await?;
            Ok::<_, Status>(tonic::Response::new(renewals(call, requests)))
        }
    });
    let response = counters::observe(&rpc::LEASE_KEEP_ALIVE, request, |request| async move {
        Grpc::new(SmallBufferCodec::default())
            .apply_max_message_size_config(Some(bytes_max), None)
            .streaming(service, request)
            .await
    })
    .await;
    with_reservation(response, reservation)
}

fn renewals(
    call: StreamCall,
    mut requests: Streaming<LeaseKeepAliveRequest>,
) -> impl Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send {
    async_stream::stream! {
        let mut interrupted = call.interrupted();
        loop {
            let result = tokio::select! {
                request = requests.next() => match request {
                    Some(Ok(request)) => renew(&call, request).await,
                    Some(Err(status)) => {
                        let labels = ["receive", "lease-keepalive"];
                        METRICS.stream_failures.with_label_values(&labels).inc();
                        Err(status)
                    }
                    None => return,
                },
                error = &mut interrupted => Err(error.into()),
            };
            let failed = result.is_err();
            yield result;
            if failed {
                return;
            }
        }
    }
}

async fn renew(
    call: &StreamCall,
    request: LeaseKeepAliveRequest,
) -> Result<LeaseKeepAliveResponse, Status> {
    // Build the header first, so that a successful renewal never reports a revision after the lease's revocation.
    let header = call.keyspace().header();
    let ttl = call.keyspace().renew_lease(LeaseId(request.id), &call.credentials).await?;
    Ok(LeaseKeepAliveResponse { header: Some(header), id: request.id, ttl })
}
