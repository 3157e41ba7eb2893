//! The gRPC health service: the service name `""` only, as etcd has it.
//!
//! It returns SERVING while the process runs. A learner refuses it, as in etcd, so clients that ask for it go to the
//! voters.

use std::collections::HashMap;

use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use tonic::Status;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::admission::{Call, StreamCall};

/// A request for the states of all services. tonic's descriptions are older than it.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct HealthListRequest {}

/// The states of all services, by name.
#[derive(Clone, PartialEq, prost::Message)]
pub struct HealthListResponse {
    #[prost(map = "string, message", tag = "1")]
    statuses: HashMap<String, HealthCheckResponse>,
}

fn answer(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status as i32 }
}

pub async fn check(_: &Call, request: HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    match &*request.service {
        "" => Ok(answer(ServingStatus::Serving)),
        _ => Err(Status::not_found("unknown service")),
    }
}

pub async fn list(_: &Call, _: HealthListRequest) -> Result<HealthListResponse, Status> {
    let statuses = HashMap::from([(String::new(), answer(ServingStatus::Serving))]);
    Ok(HealthListResponse { statuses })
}

pub async fn watch(
    call: StreamCall,
    request: HealthCheckRequest,
) -> Result<BoxStream<'static, Result<HealthCheckResponse, Status>>, Status> {
    let status = match &*request.service {
        "" => ServingStatus::Serving,
        // By the protocol it might come later, so the stream stays open.
        _ => ServingStatus::ServiceUnknown,
    };
    let end = call.member().replication.drained();
    let end = end.map(|()| Err(Status::cancelled("Stream has ended.")));
    let statuses = stream::once(std::future::ready(Ok(answer(status))));
    Ok(statuses.chain(stream::once(end)).boxed())
}
