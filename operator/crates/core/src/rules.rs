//! The rules, grouped by topic. `decide.rs` defines their order.
//!
//! A rule is a function that returns one step, or `None` if it has nothing to do. Its comment
//! explains why the step is safe.

pub(crate) mod history;
pub(crate) mod lifecycle;
pub(crate) mod membership;
pub(crate) mod recovery;
pub(crate) mod restore;
pub(crate) mod rollout;
pub(crate) mod start;
pub(crate) mod storage;
pub(crate) mod tasks;
