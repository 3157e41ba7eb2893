//! The gRPC health service. As in etcd, it only knows the service name `""`.
//!
//! Voters always report SERVING. As in etcd's `newUnaryInterceptor`, learners reject health checks,
//! so that clients connect to voters.

use std::collections::HashMap;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use metastore_raft_client::Drain;
use tonic::Status;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::admission::{Call, StreamCall};

/// Requests the status of all services. tonic's definitions predate this RPC.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct HealthListRequest {}

/// The status of all services, by name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthListResponse {
    #[prost(map = "string, message", tag = "1")]
    statuses: HashMap<String, HealthCheckResponse>,
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse {
        status: status as i32,
    }
}

pub async fn check(_: &Call, request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    match &*request.service {
        "" => Ok(response(ServingStatus::Serving)),
        _ => Err(Status::not_found("unknown service")),
    }
}

pub async fn list(_: &Call, _: HealthListRequest) -> Result<HealthListResponse, Status> {
    let statuses = HashMap::from([(String::new(), response(ServingStatus::Serving))]);
    Ok(HealthListResponse { statuses })
}

pub async fn watch(
    call: StreamCall,
    request: HealthCheckRequest,
) -> Result<BoxStream<'static, Result<HealthCheckResponse, Status>>, Status> {
    let status = match &*request.service {
        "" => ServingStatus::Serving,
        // The protocol allows the service to appear later, so the stream stays open.
        _ => ServingStatus::ServiceUnknown,
    };
    let end = call
        .member()
        .replication
        .wait_for_drain(Drain::ExceptKeepAlives);
    let end = end.map(|()| Err(Status::cancelled("Stream has ended.")));
    let statuses = stream::once(std::future::ready(Ok(response(status))));
    Ok(statuses.chain(stream::once(end)).boxed())
}
