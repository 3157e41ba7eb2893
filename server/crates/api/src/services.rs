//! The state shared by all handlers.

use std::sync::Arc;
use std::time::Duration;

use metastore_member::Member;
use metastore_mirror::Mirror;
use metastore_proto::error_text::EtcdError;
use metastore_telemetry::audit::AuditLevel;

use crate::early_progress::EarlyProgress;
use crate::policy::Flags;
use crate::state_limits::{KeptState, StateLimits};
use crate::throttle::{Throttle, ThrottleOptions};

/// Options of the services.
#[derive(Clone, Copy, Debug)]
pub struct ServicesOptions {
    /// The largest message that a client may send, in bytes.
    pub receive_bytes_max: usize,
    /// `--max-key-bytes`: the longest key that a client may create.
    pub key_bytes_max: usize,
    /// `--warning-unary-request-duration`: a call that takes longer is logged.
    pub warning_duration: Duration,
    /// `--enable-early-watch-progress`.
    pub early_progress: bool,
    /// The flags that enable routes.
    pub flags: Flags,
    /// `--audit-level`, or `None` for no audit log.
    pub audit_level: Option<AuditLevel>,
    /// The limits that protect against overload.
    pub throttle: ThrottleOptions,
}

/// All services of a member.
///
/// ```no_run
/// # async fn example(services: metastore_api::Services, request: http::Request<metastore_grpc::RequestBody>) {
/// let response = services.call(request, None).await;
/// # }
/// ```
#[derive(Clone)]
pub struct Services(Arc<Inner>);

struct Inner {
    member: Arc<Member>,
    mirror: Option<Arc<Mirror>>,
    options: ServicesOptions,
    early_progress: Option<EarlyProgress>,
    throttle: Arc<Throttle>,
    state_limits: StateLimits,
}

impl Services {
    /// The services of `member`. `mirror` is set if the member has `--mirror-endpoints`.
    pub fn new(member: Arc<Member>, mirror: Option<Arc<Mirror>>, options: ServicesOptions) -> Self {
        Self(Arc::new(Inner {
            member,
            mirror,
            options,
            early_progress: options.early_progress.then(EarlyProgress::default),
            throttle: Throttle::start(&options.throttle),
            state_limits: StateLimits::default(),
        }))
    }

    /// The member being served.
    pub fn member(&self) -> &Arc<Member> {
        &self.0.member
    }

    pub(crate) fn mirror(&self) -> Option<&Arc<Mirror>> {
        self.0.mirror.as_ref()
    }

    /// Returns `None` unless `--enable-early-watch-progress` is on.
    pub(crate) fn early_progress(&self) -> Option<&EarlyProgress> {
        self.0.early_progress.as_ref()
    }

    pub(crate) fn throttle(&self) -> &Arc<Throttle> {
        &self.0.throttle
    }

    /// Checks that this member has the memory for a request that adds to `state`.
    pub(crate) fn check_room_for(&self, state: KeptState<'_>) -> Result<(), EtcdError> {
        let keyspace = &self.member().keyspace;
        self.0.state_limits.check(state, keyspace, self.throttle())
    }

    /// The options of the services.
    pub fn options(&self) -> &ServicesOptions {
        &self.0.options
    }
}
