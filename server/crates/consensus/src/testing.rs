//! Internals exported for the integration tests. Unit tests would require compiling this crate a
//! second time.

use std::io;
use std::sync::Arc;

use metastore_proto::MemberId;

use crate::apply::{AppliedWatermark, FatalReporter};
use crate::entry_log::EntryLog;
use crate::peers::PeerHandler;
use crate::state_machine::StateMachine;

pub use crate::apply::StateMachineAdapter;
pub use crate::invariants::Invariants;
pub use crate::log_adapter::LogAdapter;
pub use crate::raft_types::{
    Command, Payload, StoredMembership, TypeConfig, decode_membership, encode_membership, log_id,
    membership,
};
pub use crate::transport::frame::{FrameDecoder, put_frame};
pub use crate::transport::rpc::{Liveness, LivenessAction};
pub use crate::transport::snapshot::validate_file_name;
pub use crate::transport::tcp::SharedTcpListener;

/// Wraps a log and a state machine in openraft's adapters.
///
/// # Errors
/// An I/O error if the apply thread cannot be spawned. Fail the test.
pub fn adapters(
    log: Arc<dyn EntryLog>,
    state_machine: Arc<dyn StateMachine>,
    handler: Arc<dyn PeerHandler>,
) -> io::Result<(LogAdapter, StateMachineAdapter)> {
    let (adapter, _thread) = StateMachineAdapter::with_thread(
        state_machine,
        log.clone(),
        Arc::new(AppliedWatermark::default()),
        Arc::new(FatalReporter::new(handler)),
        Arc::default(),
    )?;
    Ok((LogAdapter::new(log, Arc::default()), adapter))
}

/// Wraps a log and a state machine in invariant checks. Violations are reported to `handler`.
///
/// # Errors
/// An I/O error if the stored vote cannot be decoded. Fail the test.
pub fn invariants(
    log: Arc<dyn EntryLog>,
    state_machine: Arc<dyn StateMachine>,
    handler: Arc<dyn PeerHandler>,
) -> io::Result<Invariants> {
    crate::fast_forward_log(&*log, &*state_machine, MemberId(0))?;
    let health = Arc::new(parking_lot::Mutex::new(None));
    Invariants::new(
        log,
        state_machine,
        Arc::new(FatalReporter::new(handler)),
        health,
    )
}
