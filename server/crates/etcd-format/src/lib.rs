//! Reads and writes etcd's file formats.
//!
//! Covers the bbolt database ([`BoltBuilder`], [`BoltFile`]), etcd's write-ahead log, and the
//! snapshot digest. It deals only with the formats: the server decides which buckets a member needs
//! and what they mean.
//!
//! ```text
//! rows in key order ─► BoltBuilder (measure) ─► Layout ─► BoltBuilder (write) ─► pages, one by one
//! file ─► BoltFile ─► rows in key order
//! ```
//!
//! Reading and writing need only a few pages of memory, whatever the database size. Malformed input
//! yields an error.

mod bolt_builder;
mod bolt_file;
mod bolt_page;
pub mod digest;
mod error;
pub mod etcd_log;
pub mod key_groups;
#[cfg(test)]
mod tests;

pub use bolt_builder::{BoltBuilder, BuildError, Layout, NullSink, PageSink};
pub use bolt_file::{BoltFile, Bucket, IntegrityReport, Row};
pub use bolt_page::PAGE_BYTES;
pub use error::FileError;
