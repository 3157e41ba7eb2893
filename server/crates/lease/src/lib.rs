//! Lease expiry on the leader.
//!
//! Decides *when* a lease expires: deadlines, leader changes, the revoke rate limit and
//! checkpoints. The store owns the keys and the replicated lease records. This crate does no I/O
//! and has no clock: callers pass in the time.
//!
//! ```text
//! apply thread ── grant, revoke, checkpoint ──►┐
//! leadership   ── promote, demote ────────────►│ ExpiryQueue ──due──► revoke proposals
//! keep-alive   ── renew ──────────────────────►┘             ──due_checkpoints──► proposals
//! ```

mod expiry_queue;
mod limits;

pub use expiry_queue::{
    DueCheckpoint, ExpiryOptions, ExpiryQueue, LeaseError, LeaseState, RemainingTime, Renewal,
};
pub use limits::{
    CHECKPOINT_BATCH_MAX, CHECKPOINT_INTERVAL, MAXIMUM_TTL_SECONDS, PENDING_REVOKES_MAX,
    REVOKES_PER_SECOND, TtlTooLarge, granted_ttl, minimum_ttl_seconds, revoke_retry_interval,
};
