//! The member and the options that all functions of the services share.

use std::sync::Arc;
use std::time::Duration;

use metastore_follow::Follower;
use metastore_member::Member;

use crate::early_progress::EarlyProgress;

/// Options of the services.
#[derive(Clone, Copy, Debug)]
pub struct ServicesOptions {
    /// The largest message that a client may send, in bytes.
    pub receive_bytes_max: usize,
    /// `--warning-unary-request-duration`: a call that takes longer is logged.
    pub warning_duration: Duration,
    /// `--enable-early-watch-progress`.
    pub has_early_progress: bool,
}

/// All services of a member.
#[derive(Clone)]
pub struct Services(Arc<Inner>);

struct Inner {
    member: Arc<Member>,
    follower: Option<Arc<Follower>>,
    options: ServicesOptions,
    early_progress: Option<EarlyProgress>,
}

impl Services {
    /// The services of `member`. `follower` is set if the member has `--follow-endpoints`.
    pub fn new(
        member: Arc<Member>,
        follower: Option<Arc<Follower>>,
        options: ServicesOptions,
    ) -> Self {
        Self(Arc::new(Inner {
            member,
            follower,
            options,
            early_progress: options.has_early_progress.then(EarlyProgress::default),
        }))
    }

    /// The member that responds.
    pub fn member(&self) -> &Arc<Member> {
        &self.0.member
    }

    /// The way to another cluster. `None`: the options name none.
    pub(crate) fn follower(&self) -> Option<&Arc<Follower>> {
        self.0.follower.as_ref()
    }

    /// `None`: progress is only sent when clients ask for it.
    pub(crate) fn early_progress(&self) -> Option<&EarlyProgress> {
        self.0.early_progress.as_ref()
    }

    /// The options of the services.
    pub fn options(&self) -> &ServicesOptions {
        &self.0.options
    }
}
