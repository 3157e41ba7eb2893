//! The Mirror service: status, cutover and rollback of a live migration.

use std::sync::Arc;
use std::time::Duration;

use metastore_mirror::{CutoverError, CutoverOptions, CutoverResult, Mirror};
use metastore_proto::error_text::NO_MIRROR_SOURCE;
use metastore_proto::internal::mirror_state::Stage;
use metastore_proto::mirror_stage;
use metastore_proto::v1::{
    CutoverRequest, CutoverResponse, MirrorStatusRequest, MirrorStatusResponse, RollbackRequest,
    RollbackResponse,
};
use tonic::Status;

use crate::admission::Call;

/// The default limit on how long a cutover or rollback may pause writes.
const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(2);

/// Timeout for reading the source cluster's revision. Shorter than the 2 s that clients wait for
/// the mirror status.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(1);

pub async fn status(
    call: &Call,
    request: MirrorStatusRequest,
) -> Result<MirrorStatusResponse, Status> {
    let keyspace = call.keyspace();
    // Read the rollback's progress before the stage. If the rollback completes in between, the
    // response then shows at least one of the two.
    let mirror = call.services().mirror();
    let rollback = mirror.and_then(|mirror| mirror.rollback_progress());
    let record = keyspace.mirror().record();
    let stage = record.as_ref().map(|record| record.stage());
    let is_rollback = record.as_ref().is_some_and(|record| record.is_rollback);
    let mut response = MirrorStatusResponse {
        header: Some(keyspace.header()),
        stage: match stage {
            None => "",
            Some(Stage::Mirroring) => mirror_stage::MIRRORING,
            Some(Stage::CuttingOver) if is_rollback => mirror_stage::ROLLING_BACK,
            Some(Stage::CuttingOver) => mirror_stage::CUTTING_OVER,
            Some(Stage::Authoritative) => mirror_stage::AUTHORITATIVE,
        }
        .to_owned(),
        has_rolled_back: keyspace.is_mirroring()
            && record
                .as_ref()
                .is_some_and(|record| record.source_cluster_id != 0),
        last_revision: record.map_or(0, |record| record.last_revision),
        rollback,
        ..MirrorStatusResponse::default()
    };
    if let Some(mirror) = mirror
        && (keyspace.is_mirroring() || request.check)
    {
        let header = tokio::time::timeout(SOURCE_TIMEOUT, mirror.source().header());
        let blockers = async {
            if request.check {
                mirror.blockers(request.accept_direct_writers).await
            } else {
                mirror.problems().await
            }
        };
        let (header, blockers) = tokio::join!(header, blockers);
        response.blockers = blockers;

        response.source_endpoints = mirror.source().endpoints().to_vec();
        if keyspace.is_mirroring() {
            response.source_cluster_id = keyspace.source_cluster_id();
        }
        match header {
            Ok(Ok(header)) => {
                response.source_cluster_id = header.cluster_id;
                response.source_revision = header.revision;
            }
            Ok(Err(error)) => response.source_error = error.to_string(),
            Err(_) => response.source_error = format!("no response within {SOURCE_TIMEOUT:?}"),
        }

        if let Some(direct_write) = keyspace.mirror().last_direct_write() {
            response.direct_writes = direct_write.count;
            response.direct_write_seconds_ago = direct_write.at.elapsed().as_secs();
            response.direct_write_key = direct_write.key;
        }
        if let Some((revision, at)) = mirror.last_comparison() {
            response.compared_revision = revision;
            response.compared_seconds_ago = at.elapsed().as_secs();
        }
        response.header = Some(keyspace.header());
    } else if request.check {
        response.blockers = vec![NO_MIRROR_SOURCE.to_owned()];
    }
    Ok(response)
}

pub async fn cutover(call: &Call, request: CutoverRequest) -> Result<CutoverResponse, Status> {
    let options = CutoverOptions {
        max_pause: max_pause(request.max_pause_milliseconds),
        accepts_data_loss: request.accept_data_loss,
        accepts_direct_writers: request.accept_direct_writers,
    };
    let mirror = mirror(call)?;
    let result = run_detached(async move { mirror.cutover(options).await }).await?;
    Ok(CutoverResponse {
        header: Some(call.keyspace().header()),
        last_revision: result.last_revision,
        pause_microseconds: to_microseconds(result.pause),
    })
}

pub async fn rollback(call: &Call, request: RollbackRequest) -> Result<RollbackResponse, Status> {
    let max_pause = max_pause(request.max_pause_milliseconds);
    let mirror = mirror(call)?;
    let result = run_detached(async move { mirror.rollback(max_pause).await }).await?;
    Ok(RollbackResponse {
        header: Some(call.keyspace().header()),
        last_revision: result.last_revision,
        pause_microseconds: to_microseconds(result.pause),
    })
}

fn mirror(call: &Call) -> Result<Arc<Mirror>, Status> {
    call.services()
        .mirror()
        .cloned()
        .ok_or_else(|| Status::failed_precondition(NO_MIRROR_SOURCE))
}

fn max_pause(milliseconds: u64) -> Duration {
    match milliseconds {
        0 => DEFAULT_MAX_PAUSE,
        milliseconds => Duration::from_millis(milliseconds),
    }
}

fn to_microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Runs a cutover or rollback in its own task, so that a client disconnecting cannot leave writes
/// paused.
async fn run_detached(
    operation: impl Future<Output = Result<CutoverResult, CutoverError>> + Send + 'static,
) -> Result<CutoverResult, Status> {
    let outcome = tokio::spawn(operation).await;
    let outcome = outcome.map_err(|error| Status::internal(error.to_string()))?;
    outcome.map_err(|error| match error {
        CutoverError::NotLeader | CutoverError::Rejected(_) => {
            Status::failed_precondition(error.to_string())
        }
        CutoverError::Aborted(_) => Status::aborted(error.to_string()),
        CutoverError::InProgress | CutoverError::OutcomeUnknown(_) => {
            Status::unavailable(error.to_string())
        }
    })
}
