//! The keep-alive workload. Each client has one lease, one stream and one request in flight.

use std::sync::Arc;

use metastore_proto::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::recorder::{Recorder, RunState};
use super::{LoadOptions, connect, wire};
use crate::client::{BidiStream, CallError, frame};

/// The lease TTL in seconds, longer than any run.
const TTL_SECONDS: i64 = 3600;

/// Grants the leases, opens the streams, and starts the clients.
pub async fn spawn(
    options: &LoadOptions,
    run_state: &Arc<RunState>,
    tasks: &mut JoinSet<Recorder>,
) -> Result<(), CallError> {
    let mut connections = connect(options, options.clients).await?;
    for client in 0..options.clients {
        let index = client % connections.len();
        let connection = &mut connections[index];
        let request = LeaseGrantRequest { ttl: TTL_SECONDS, id: 0 };
        let granted: LeaseGrantResponse =
            connection.unary("etcdserverpb.Lease/LeaseGrant", &request).await?;
        let request = frame(&LeaseKeepAliveRequest { id: granted.id });
        let stream =
            connection.stream("etcdserverpb.Lease/LeaseKeepAlive", request.clone()).await?;
        tasks.spawn(keep_alive(stream, request, Arc::clone(run_state)));
    }
    Ok(())
}

async fn keep_alive(
    mut stream: BidiStream,
    request: bytes::Bytes,
    run_state: Arc<RunState>,
) -> Recorder {
    let mut recorder = Recorder::new(&run_state);
    // The first request was sent when the stream was opened.
    let mut started = Instant::now();
    while !run_state.is_stopped() {
        let mut responded = false;
        let mut lease_exists = false;
        let received = stream
            .receive(|message| {
                responded = true;
                // An unknown lease gets a TTL of 0.
                lease_exists = wire::varint_field(message, 3).cast_signed() > 0;
            })
            .await;
        let result = match received {
            Ok(true) if !responded => continue,
            Ok(true) if lease_exists => {
                recorder.record_success(1, started);
                started = Instant::now();
                stream.send(request.clone())
            }
            Ok(true) => Err(CallError::Unexpected("lease not found".to_owned())),
            Ok(false) => Err(CallError::Unexpected("the stream ended".to_owned())),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            recorder.record_failure(&error);
            break;
        }
    }
    recorder
}
