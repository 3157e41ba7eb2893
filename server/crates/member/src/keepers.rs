//! The keepers of the history that are connected to this member. They report their state, and look keys up for the web UI.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::v1::{Lookup, ReportRequest};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Lookups that may wait for a keeper. Further ones fail.
const LOOKUPS_MAX: usize = 8;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// A keeper that has not reported for so long counts as stopped. After the second time the member forgets it.
const SILENT_AFTER: Duration = Duration::from_secs(15);
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3600);

/// The keepers of this member.
#[derive(Default)]
pub struct Keepers(Mutex<State>);

#[derive(Default)]
struct State {
    streams: Vec<mpsc::Sender<Lookup>>,
    waiting: HashMap<u64, oneshot::Sender<ReportRequest>>,
    last_id: u64,
    /// The state of the keeper that is least behind, and when it came.
    report: Option<(ReportRequest, Instant)>,
}

impl Keepers {
    /// Adds a keeper, until the receiver is dropped.
    pub fn connect(&self) -> mpsc::Receiver<Lookup> {
        let (sender, receiver) = mpsc::channel(LOOKUPS_MAX);
        let streams = &mut self.0.lock().streams;
        streams.retain(|stream| !stream.is_closed());
        streams.push(sender);
        receiver
    }

    /// Takes a keeper's state, or the result of a lookup.
    pub fn report(&self, report: ReportRequest) {
        let mut state = self.0.lock();
        let is_better = |(last, at): &(ReportRequest, Instant)| {
            report.lag_seconds <= last.lag_seconds + at.elapsed().as_secs_f64()
                || at.elapsed() > SILENT_AFTER / 2
        };
        if report.id == 0 {
            if state.report.as_ref().is_none_or(is_better) {
                state.report = Some((report, Instant::now()));
            }
        } else if let Some(client) = state.waiting.remove(&report.id) {
            // The client may have gone.
            let _ = client.send(report);
        }
    }

    /// Returns the part `history` of `/recent.json`. `None`: there is no keeper.
    pub(crate) fn recent(&self) -> Option<Value> {
        let state = self.0.lock();
        let (report, at) =
            state.report.as_ref().filter(|(_, at)| at.elapsed() < FORGOTTEN_AFTER)?;
        let error = if at.elapsed() > SILENT_AFTER {
            "the keeper has stopped, or cannot reach this member"
        } else {
            &report.error
        };
        Some(
            json!({ "lag_seconds": report.lag_seconds + at.elapsed().as_secs_f64(), "error": error }),
        )
    }

    /// Asks the keeper that has connected last.
    ///
    /// # Errors
    /// Why there is no result, in words.
    pub async fn look_up(&self, key: Bytes, before_revision: i64) -> Result<ReportRequest, String> {
        let (sender, result) = oneshot::channel();
        {
            let State { streams, waiting, last_id, .. } = &mut *self.0.lock();
            waiting.retain(|_, client| !client.is_closed());
            *last_id += 1;
            let stream = streams
                .iter()
                .rfind(|stream| !stream.is_closed())
                .ok_or("no keeper of the history is connected to this member")?;
            stream
                .try_send(Lookup { id: *last_id, key, before_revision })
                .map_err(|_| "the keeper of the history is busy; try again")?;
            waiting.insert(*last_id, sender);
        }
        match tokio::time::timeout(LOOKUP_TIMEOUT, result).await {
            Ok(Ok(report)) if report.error.is_empty() => Ok(report),
            Ok(Ok(report)) => Err(report.error),
            _ => Err("the keeper of the history does not respond".to_owned()),
        }
    }
}
