//! Requests to members that may take hours, such as a defragmentation.

use std::collections::BTreeMap;
use std::time::Duration;

use metastore_operator_api::JobPhase;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Time that a pass waits for the response. Most requests take less.
const PATIENCE: Duration = Duration::from_millis(500);
/// An outcome is dropped when no pass has asked for it for so long. It must not be returned for a later request of the same name.
const UNASKED_MAX: Duration = Duration::from_secs(60);

/// Phase and result of a task.
pub(crate) type Outcome = anyhow::Result<(JobPhase, String)>;

/// Requests that are under way, by name, with the time when a pass asked last. Each is sent once, while passes go on.
#[derive(Default)]
pub struct LongCalls(Mutex<BTreeMap<String, (JoinSet<Outcome>, Instant)>>);

impl LongCalls {
    /// Sends the request unless it is under way. Returns its outcome, or `None` while it goes on: call this again in a later pass.
    pub async fn ask(
        &self,
        name: String,
        call: impl Future<Output = Outcome> + Send + 'static,
    ) -> Option<Outcome> {
        self.0.lock().retain(|_, (call, asked_at)| {
            asked_at.elapsed() < UNASKED_MAX || call.try_join_next().is_none()
        });
        let under_way = self.0.lock().remove(&name).map(|(call, _)| call);
        let mut under_way = under_way.unwrap_or_else(|| {
            let mut new = JoinSet::new();
            new.spawn(call);
            new
        });
        match tokio::time::timeout(PATIENCE, under_way.join_next()).await {
            Ok(ended) => ended.map(|ended| ended.unwrap_or_else(|error| Err(error.into()))),
            Err(_) => {
                self.0.lock().insert(name, (under_way, Instant::now()));
                None
            }
        }
    }
}
