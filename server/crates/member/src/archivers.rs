//! The connected history archivers: processes that archive changes for point-in-time recovery. They
//! report their status to this member, and look up archived keys for the web UI.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::v1::{Lookup, ReportRequest};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Why a key cannot be looked up in the archive.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LookupError {
    #[error("no history archiver is connected to this member")]
    NoArchiver,
    #[error("the history archiver is busy; try again")]
    Busy,
    #[error("the history archiver is not responding")]
    Timeout,
    #[error("{0}")]
    Failed(String),
}

/// Maximum queued lookups per archiver. Further ones fail.
const LOOKUPS_MAX: usize = 8;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// An archiver counts as stopped after this long without a report, and its report expires after
/// [`REPORT_TTL`].
const STALE_AFTER: Duration = Duration::from_secs(15);
const REPORT_TTL: Duration = Duration::from_secs(3600);

/// The connected archivers.
#[derive(Default)]
pub struct Archivers(Mutex<State>);

#[derive(Default)]
struct State {
    streams: Vec<mpsc::Sender<Lookup>>,
    pending: HashMap<u64, oneshot::Sender<ReportRequest>>,
    last_id: u64,
    /// The latest report from the archiver with the least lag, and when it arrived.
    report: Option<(ReportRequest, Instant)>,
}

impl Archivers {
    /// Registers an archiver until the receiver is dropped.
    pub fn connect(&self) -> mpsc::Receiver<Lookup> {
        let (sender, receiver) = mpsc::channel(LOOKUPS_MAX);
        let streams = &mut self.0.lock().streams;
        streams.retain(|stream| !stream.is_closed());
        streams.push(sender);
        receiver
    }

    /// Accepts a status report or a lookup result.
    pub fn report(&self, report: ReportRequest) {
        let mut state = self.0.lock();
        let should_replace = |(last, at): &(ReportRequest, Instant)| {
            report.lag_seconds <= last.lag_seconds + at.elapsed().as_secs_f64()
                || at.elapsed() > STALE_AFTER / 2
        };
        if report.id == 0 {
            if state.report.as_ref().is_none_or(should_replace) {
                state.report = Some((report, Instant::now()));
            }
        } else if let Some(client) = state.pending.remove(&report.id) {
            // The client may have disconnected.
            let _ = client.send(report);
        }
    }

    /// Returns the `history` field of the web UI's status, or `None` if there is no archiver.
    pub(crate) fn status_json(&self) -> Option<Value> {
        let state = self.0.lock();
        let (report, at) = state
            .report
            .as_ref()
            .filter(|(_, at)| at.elapsed() < REPORT_TTL)?;
        let error = if at.elapsed() > STALE_AFTER {
            "the archiver has stopped, or cannot reach this member"
        } else {
            &report.error
        };
        Some(
            json!({ "lag_seconds": report.lag_seconds + at.elapsed().as_secs_f64(), "error": error }),
        )
    }

    /// Looks up a key through the most recently connected archiver.
    ///
    /// # Errors
    /// [`LookupError::Busy`] and `Timeout` can be retried. Show `NoArchiver` and `Failed` to the
    /// user.
    pub async fn look_up(
        &self,
        key: Bytes,
        before_revision: i64,
    ) -> Result<ReportRequest, LookupError> {
        let (sender, receiver) = oneshot::channel();
        {
            let State {
                streams,
                pending,
                last_id,
                ..
            } = &mut *self.0.lock();
            pending.retain(|_, client| !client.is_closed());
            *last_id += 1;

            let stream = streams
                .iter()
                .rfind(|stream| !stream.is_closed())
                .ok_or(LookupError::NoArchiver)?;
            stream
                .try_send(Lookup {
                    id: *last_id,
                    key,
                    before_revision,
                })
                .map_err(|_| LookupError::Busy)?;
            pending.insert(*last_id, sender);
        }

        match tokio::time::timeout(LOOKUP_TIMEOUT, receiver).await {
            Ok(Ok(report)) if report.error.is_empty() => Ok(report),
            Ok(Ok(report)) => Err(LookupError::Failed(report.error)),
            _ => Err(LookupError::Timeout),
        }
    }
}
