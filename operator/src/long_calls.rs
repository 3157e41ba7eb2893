//! Requests to members that may take hours, such as a defragmentation.

use std::collections::BTreeMap;
use std::time::Duration;

use metastore_operator_api::JobPhase;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How long a reconciliation waits for the response before moving on. Most requests are faster.
const POLL_TIMEOUT: Duration = Duration::from_millis(500);
/// The result of a finished request is discarded if it is not polled for this long. Otherwise a
/// later request with the same name would receive the stale result.
const RESULT_TTL: Duration = Duration::from_secs(60);

/// The phase and result message of a finished request.
pub(crate) type Outcome = anyhow::Result<(JobPhase, String)>;

/// In-flight requests by name, with their last poll time. A request is sent once and may span many
/// reconciliations.
#[derive(Default)]
pub struct LongCalls(Mutex<BTreeMap<String, (JoinSet<Outcome>, Instant)>>);

impl LongCalls {
    /// Sends the request unless it is already in flight. Returns its result, or `None` if it must
    /// be polled again.
    pub async fn poll(
        &self,
        name: String,
        call: impl Future<Output = Outcome> + Send + 'static,
    ) -> Option<Outcome> {
        self.0.lock().retain(|_, (call, polled_at)| {
            polled_at.elapsed() < RESULT_TTL || call.try_join_next().is_none()
        });
        let in_flight = self.0.lock().remove(&name).map(|(call, _)| call);
        let mut in_flight = in_flight.unwrap_or_else(|| JoinSet::from_iter([call]));
        match tokio::time::timeout(POLL_TIMEOUT, in_flight.join_next()).await {
            Ok(result) => result.map(|result| result.unwrap_or_else(|error| Err(error.into()))),
            Err(_) => {
                self.0.lock().insert(name, (in_flight, Instant::now()));
                None
            }
        }
    }
}
