//! The watch hub: fans events out to watchers, with bounded memory for slow ones.
//!
//! Decides which watcher gets which event in which response, and when it gets a progress
//! notification. It knows neither roles nor response headers, and there is no async runtime.
//! Events are not buffered for a stalled client: its watcher stores only the next revision to send,
//! and catches up from the store once the client reads again.
//!
//! ```text
//! apply thread ──publish──► inbox ──► Hub::run            one wake per batch
//!                                        │  index: key or range → group of identical watchers
//!                                        ▼
//!                             per-stream queues, bounded in bytes ──poll_next──► connection tasks
//!                                        │ full, or start revision in the past
//!                                        ▼
//!                             Hub::run_catch_up: ring of recent revisions, else the store
//! ```
//!
//! A revision that is too large for memory is read from the store while it is sent: see `large`.
//!
//! Everything for a stream (created, events, progress, canceled) is queued under the hub's lock, so
//! a progress notification cannot overtake events.

mod access;
mod catch_up;
mod catch_up_queue;
mod chunk;
mod core;
mod cursor;
mod event;
mod history;
mod hub;
mod inbox;
mod index;
mod large;
mod options;
mod output;
mod previous;
mod ring;
mod selector;
mod shared;
mod stream;
mod stream_queue;
mod survey;

pub use crate::core::{INVALID_WATCH_ID, REASON_DUPLICATE_WATCH_ID, REASON_EMPTY_RANGE};
pub use access::MayRead;
pub use event::{EventScan, RevisionEvents, StoredEvent};
pub use history::{History, HistoryError};
pub use hub::{Hub, HubStatistics};
pub use options::HubOptions;
pub use output::WatchOutput;
pub use stream::{Stream, StreamControl};
