//! The Follow service: another cluster that this one follows.

use std::sync::Arc;
use std::time::Duration;

use metastore_follow::{Follower, TakeoverError, TakeoverOptions, TakeoverResult};
use metastore_proto::internal::following::Stage;
use metastore_proto::v1::{
    FollowStatusRequest, FollowStatusResponse, GiveBackRequest, GiveBackResponse, TakeOverRequest,
    TakeOverResponse,
};
use tonic::Status;

use crate::admission::Call;

/// The longest pause of writes when the request names none.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long the followed cluster may take to report its revision. Clients wait 2 s for the status.
const SOURCE_PATIENCE: Duration = Duration::from_secs(1);
/// Returned by a member that cannot follow.
const NO_SOURCE: &str =
    "there is no cluster to follow: this member was started without --follow-endpoints";

pub async fn status(
    call: &Call,
    request: FollowStatusRequest,
) -> Result<FollowStatusResponse, Status> {
    let keyspace = call.keyspace();
    let record = keyspace.state.following.record();
    let stage = record.as_ref().map(|record| record.stage());
    let gives_back = record.as_ref().is_some_and(|record| record.gives_back);
    let mut response = FollowStatusResponse {
        header: Some(keyspace.header()),
        stage: match stage {
            None => "",
            Some(Stage::Follows) => "following",
            Some(Stage::TakesOver) if gives_back => "giving back",
            Some(Stage::TakesOver) => "taking over",
            Some(Stage::Alone) => "alone",
        }
        .to_owned(),
        last_revision: record.map_or(0, |record| record.last_revision),
        ..FollowStatusResponse::default()
    };
    if let Some(follower) = call.services().follower()
        && (keyspace.follows() || request.check)
    {
        let revision = tokio::time::timeout(SOURCE_PATIENCE, follower.source_revision()).await;
        response.source_revision = revision.unwrap_or(0);
        if let Some(direct_write) = keyspace.state.following.last_direct_write() {
            response.direct_writes = direct_write.changes;
            response.direct_write_seconds_ago = direct_write.at.elapsed().as_secs();
            response.direct_write_key = direct_write.key;
        }
        if let Some((revision, at)) = follower.last_comparison() {
            response.compared_revision = revision;
            response.compared_seconds_ago = at.elapsed().as_secs();
        }
        response.obstacles = match request.check {
            true => follower.obstacles(request.accept_direct_writers).await,
            false => keyspace
                .state
                .following
                .standstill()
                .map(|standstill| standstill.reason)
                .into_iter()
                .collect(),
        };
        response.header = Some(keyspace.header());
    } else if request.check {
        response.obstacles = vec![NO_SOURCE.to_owned()];
    }
    Ok(response)
}

pub async fn take_over(call: &Call, request: TakeOverRequest) -> Result<TakeOverResponse, Status> {
    let options = TakeoverOptions {
        pause_max: pause_max(request.pause_max_milliseconds),
        accepts_data_loss: request.accept_data_loss,
        accepts_direct_writers: request.accept_direct_writers,
    };
    let follower = follower(call)?;
    let taken_over = run(async move { follower.take_over(options).await }).await?;
    Ok(TakeOverResponse {
        header: Some(call.keyspace().header()),
        last_revision: taken_over.last_revision,
        pause_microseconds: microseconds(taken_over.pause),
    })
}

pub async fn give_back(call: &Call, request: GiveBackRequest) -> Result<GiveBackResponse, Status> {
    let pause_max = pause_max(request.pause_max_milliseconds);
    let follower = follower(call)?;
    let given_back = run(async move { follower.give_back(pause_max).await }).await?;
    Ok(GiveBackResponse {
        header: Some(call.keyspace().header()),
        last_revision: given_back.last_revision,
        pause_microseconds: microseconds(given_back.pause),
    })
}

fn follower(call: &Call) -> Result<Arc<Follower>, Status> {
    call.services().follower().cloned().ok_or_else(|| Status::failed_precondition(NO_SOURCE))
}

fn pause_max(milliseconds: u64) -> Duration {
    match milliseconds {
        0 => PAUSE_MAX,
        milliseconds => Duration::from_millis(milliseconds),
    }
}

fn microseconds(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Runs the change to its end: a client that disconnects must not leave writes waiting.
async fn run(
    change: impl Future<Output = Result<TakeoverResult, TakeoverError>> + Send + 'static,
) -> Result<TakeoverResult, Status> {
    let outcome = tokio::spawn(change).await;
    let outcome = outcome.map_err(|error| Status::internal(error.to_string()))?;
    outcome.map_err(|error| match error {
        TakeoverError::NotLeader | TakeoverError::Refused(_) => {
            Status::failed_precondition(error.to_string())
        }
        TakeoverError::GivenUp(_) => Status::aborted(error.to_string()),
        TakeoverError::Running | TakeoverError::Unknown(_) => {
            Status::unavailable(error.to_string())
        }
    })
}
