//! The lineage of a cluster in a backup store: which data descends from which, and what a recovery
//! restores.
//!
//! An *incarnation* is a cluster from one bootstrap until its loss or its next restore. Its cluster
//! ID names it, and every backup and every timeline of the archive carries that ID. A restored
//! incarnation writes one [`Record`], which names the incarnations that it replaces. A [`Line`] is
//! a chain of such replacements.
//!
//! ```text
//! a ──► b ──► c     one line: b was restored from a, and c from b
//!       └╌╌► d      a second line: b went on writing after d had been restored from it
//! e                 a third line: e started empty
//! ```
//!
//! Only [`store`] performs I/O. The decisions are pure functions of a [`Catalog`], so that a seeded
//! model can test them (`tests/model.rs`). This crate never reads the data itself, and so needs no
//! encryption key.

mod catalog;
mod record;
mod revision;
pub mod store;

pub use catalog::{Catalog, Line, Refusal, Restore};
pub use record::{Predecessor, Record, Source, State};
pub use revision::{REVISIONS_PER_MILLISECOND, first_revision};
