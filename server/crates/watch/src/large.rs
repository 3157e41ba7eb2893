//! The background work for large revisions, which are read from the store while they are sent.
//!
//! ```text
//! catch-up meets a large revision ─► Survey: measures it ─► stream queue: a response with a Cursor
//!                                                                │ the connection takes a chunk
//!                                                                ▼
//!                                                     the next chunk is read and encoded
//! ```
//!
//! Each step reads one page, so that other watchers catch up in between.

use std::collections::VecDeque;
use std::sync::Weak;

use metastore_store::EngineError;
use parking_lot::Mutex;

use crate::core::{Core, StreamId};
use crate::stream_queue::StreamQueue;
use crate::survey::Survey;

/// The pending work. Each queue is served round-robin.
#[derive(Default)]
pub(crate) struct LargeWork {
    surveys: Mutex<VecDeque<Survey>>,
    /// The streams that need the next chunk of a large response. `Weak`, so that the view is
    /// released as soon as the client disconnects.
    chunk_requests: Mutex<VecDeque<(StreamId, Weak<StreamQueue>)>>,
}

impl LargeWork {
    pub(crate) fn add_survey(&self, survey: Survey) {
        self.surveys.lock().push_back(survey);
    }

    pub(crate) fn request_chunk(&self, stream: StreamId, queue: Weak<StreamQueue>) {
        self.chunk_requests.lock().push_back((stream, queue));
    }

    pub(crate) fn has_chunk_requests(&self) -> bool {
        !self.chunk_requests.lock().is_empty()
    }

    /// Advances one survey. Returns false if there is none.
    pub(crate) fn survey_step(&self, core: &Mutex<Core>) -> Result<bool, EngineError> {
        let Some(mut survey) = self.surveys.lock().pop_front() else {
            return Ok(false);
        };
        let has_more = survey.measure_page();

        let mut core = core.lock();
        match has_more {
            Ok(true) if survey.is_awaited(&core) => self.add_survey(survey),
            Ok(true) => {}
            Ok(false) => survey.finish(&mut core),
            Err(error) => {
                survey.fail(&mut core);
                return Err(error);
            }
        }
        Ok(true)
    }

    /// Produces one requested chunk. Returns false if there is no request, or if the requests must
    /// wait until clients have read their events or have been evicted.
    pub(crate) fn chunk_step(&self, core: &Mutex<Core>) -> Result<bool, EngineError> {
        if !self.has_chunk_requests() {
            return Ok(false);
        }
        let (unsent_chunks, bytes_max) = {
            let core = core.lock();
            (core.unsent_chunks.clone(), core.large_chunk_bytes_max())
        };
        if unsent_chunks.is_short() {
            return Ok(false);
        }

        let Some((stream, request)) = self.chunk_requests.lock().pop_front() else {
            return Ok(false);
        };
        let Some(queue) = request.upgrade() else {
            return Ok(true);
        };
        let Some(mut cursor) = queue.cursor() else {
            return Ok(true);
        };
        let chunk = cursor
            .read(bytes_max)
            .inspect_err(|_| core.lock().abandon_large_responses(stream))?;

        if chunk.is_empty() {
            queue.supply(cursor, None);
            self.request_chunk(stream, request);
        } else if let Some(waker) = queue.supply(cursor, Some(unsent_chunks.track_events(chunk))) {
            waker.wake();
        }
        Ok(true)
    }
}
