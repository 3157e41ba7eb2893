//! The store's data model: revisions, key ranges and record formats.
//!
//! Defines their in-memory and on-disk representations. Does no I/O and is independent of the
//! storage engine.

pub mod key_encoding;
mod key_range;
mod record;
mod revision;

pub use key_range::{KeyRange, RangeEnd, prefix_end, prefix_range};
pub use record::{LatestRow, RecordError, RecordRef, RevisionRecord};
pub use revision::{REVISION_KEY_LEN, Revision, RevisionKey, TOMBSTONE_KEY_LEN};
