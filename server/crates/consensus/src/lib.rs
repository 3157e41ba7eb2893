//! Raft consensus on opaque commands.
//!
//! This crate handles proposals, leadership, read index, membership changes, snapshot transfer and
//! the peer transport. It never decodes commands: [`StateMachine`] interprets them, and
//! [`EntryLog`] makes them durable. No other crate depends on openraft.
//!
//! ```text
//! propose ──> openraft core ──> log (sync) ──┐
//!  (any          │   ▲                       ├─> committed ──> apply thread ──> state machine
//!  runtime)      ▼   │                       │                     │
//!            transport <── other members ────┘                     └──> responder ──> propose
//! ```
//!
//! The core and the transport share one thread and runtime. Entries are applied on a second thread.
//! We store and send our own protobuf messages, so that an openraft upgrade changes no format.
//! `raft_config.rs` overrides unsuitable defaults, and `leadership.rs` corrects openraft's view of
//! the leader.
//!
//! [`StateMachine`]: state_machine::StateMachine

mod apply;
mod apply_backlog;
mod backpressure;
mod catch_up_limit;
mod commit_stall;
pub mod completion;
mod consensus;
mod counters;
mod election;
mod entry_log;
mod error;
mod force;
mod fork_guard;
mod group_commit;
mod heartbeat;
mod invariants;
mod leadership;
mod log_adapter;
mod node;
mod options;
mod peers;
mod periodic;
mod raft_config;
mod raft_types;
mod read_index;
mod read_index_round;
mod recovery;
mod removal_probe;
mod runtime;
mod snapshot_policy;
pub mod state_machine;
mod status;
mod status_publisher;
#[doc(hidden)]
pub mod testing;
mod transport;
mod vote_writes;

pub use apply::AppliedTerm;
pub use catch_up_limit::StorageSpace;
pub use consensus::Consensus;
pub use counters::{CounterValues, PeerCounterValues, SnapshotTransferStats};
pub use entry_log::EntryLog;
pub use error::{
    ChangeError, MembershipChange, PeerError, ProposeError, ReadIndexError, StartError,
    TransferError,
};
pub use force::{bootstrap_cluster, fast_forward_log, force_single_member};
pub use options::{ConsensusOptions, SNAPSHOT_CATCHUP_ENTRIES_DEFAULT, SNAPSHOT_ENTRIES_DEFAULT};
pub use peers::{BoxedStream, HandlerError, PeerAddress, PeerHandler, PeerResolver, PeerStream};
pub use recovery::{Recovery, StorageHealth};
pub use status::{ConsensusStatus, PeerProgress, ReadIndex};
pub use transport::{
    Connector, InboundStream, Listener, Negotiation, PEER_MAGIC, TcpConnector, negotiate,
    set_tcp_options,
};
