//! The retry policy, as pure functions: whether a failed request may be sent again, and when.

use std::time::Duration;

use metastore_proto::retry::{
    is_member_unavailable, is_rejected_by_learner, is_rejected_without_leader,
};
use tonic::Status;

use crate::verifier::wrong_cluster_reason;

/// Backoff between rounds over all endpoints, as in clientv3.
pub const RETRY_BACKOFF: Duration = Duration::from_millis(25);
/// Maximum rounds over all endpoints, as in clientv3.
const ROUNDS_MAX: u32 = 100;
/// How long a request is retried, unless it is waiting for a quorum or for a connection.
pub const RETRY_TIME_MAX: Duration = RETRY_BACKOFF.saturating_mul(ROUNDS_MAX);
/// Backoff between rounds while a request waits for a connection, which may take hours.
pub const RECONNECT_BACKOFF: Duration = Duration::from_millis(250);

/// What is known about a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It was not sent, because the endpoint belongs to another cluster.
    WrongCluster,
    /// It was not sent, because the endpoint is unreachable.
    Unsent,
    /// A member without a leader rejected it without executing it.
    NoLeader,
    /// A learner rejected it without executing it.
    Learner,
    /// It may have been executed, but its response is lost.
    OutcomeUnknown,
    /// The error is the cluster's response, so another member would return it too.
    Final,
}

impl Failure {
    /// Classifies an error. `is_unsent` must be true only if no byte of the request's messages has
    /// been sent, and none can be sent later.
    pub fn classify(status: &Status, is_unsent: bool) -> Self {
        if is_unsent && wrong_cluster_reason(status).is_some() {
            Self::WrongCluster
        } else if is_rejected_without_leader(status) {
            Self::NoLeader
        } else if is_rejected_by_learner(status) {
            Self::Learner
        } else if !is_member_unavailable(status) {
            Self::Final
        } else if is_unsent {
            Self::Unsent
        } else {
            Self::OutcomeUnknown
        }
    }
}

/// How a request may be retried.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// Executing the request twice is harmless.
    pub is_idempotent: bool,
    /// The request is idempotent, and its caller accepts that it blocks until there is a quorum.
    pub waits_for_quorum: bool,
    /// The request waits without a limit while no endpoint is reachable.
    pub waits_for_connection: bool,
}

/// One pass over the endpoints, in which every attempt has failed.
#[derive(Debug)]
pub struct Round<'a> {
    /// The failure at each endpoint.
    pub failures: &'a [Failure],
    /// Whether the request asked members without a leader to reject it, so as to find another.
    pub skipped_leaderless: bool,
    /// The number of earlier rounds since the request last waited for a connection.
    pub earlier_rounds: u32,
    /// The time since the request began.
    pub elapsed: Duration,
}

/// What follows a failed round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// Return the last error.
    GiveUp,
    /// Start another round at once, in which a member may wait for its election.
    AllowLeaderless,
    /// Start another round after [`RETRY_BACKOFF`].
    Retry,
    /// Start another round after [`RECONNECT_BACKOFF`], and count rounds from zero.
    WaitForConnection,
}

impl Policy {
    /// Whether the request may be sent again after this failure at one of `endpoint_count`
    /// endpoints.
    pub const fn may_resend(self, failure: Failure, endpoint_count: usize) -> bool {
        match failure {
            Failure::WrongCluster | Failure::Unsent => true,
            // Resending would be safe after these two, but the only endpoint would most likely
            // reject the request again.
            Failure::NoLeader => endpoint_count > 1 || self.is_idempotent,
            Failure::Learner => endpoint_count > 1,
            Failure::OutcomeUnknown => self.is_idempotent,
            Failure::Final => false,
        }
    }

    /// Decides what follows a round whose failures all allow resending.
    pub fn after(self, round: &Round<'_>) -> Next {
        let is_wrong = |failure: &Failure| *failure == Failure::WrongCluster;
        if !round.failures.is_empty() && round.failures.iter().all(is_wrong) {
            return Next::GiveUp;
        }
        if round.skipped_leaderless && round.failures.contains(&Failure::NoLeader) {
            return Next::AllowLeaderless;
        }
        if round.elapsed < RETRY_TIME_MAX {
            return Next::Retry;
        }

        let has_reached_a_member = round
            .failures
            .iter()
            .any(|failure| !matches!(failure, Failure::WrongCluster | Failure::Unsent));
        if !has_reached_a_member && self.waits_for_connection {
            Next::WaitForConnection
        } else if has_reached_a_member
            && self.waits_for_quorum
            && round.earlier_rounds + 1 < ROUNDS_MAX
        {
            // Without a quorum, one round can outlast the time limit, so rounds are counted.
            Next::Retry
        } else {
            Next::GiveUp
        }
    }
}

#[cfg(test)]
mod tests {
    use metastore_proto::error_text::EtcdError;

    use super::Failure::{Final, Learner, NoLeader, OutcomeUnknown, Unsent, WrongCluster};
    use super::Next::{AllowLeaderless, GiveUp, Retry, WaitForConnection};
    use super::*;
    use crate::verifier::wrong_cluster;

    const WRITE: Policy = Policy {
        is_idempotent: false,
        waits_for_quorum: false,
        waits_for_connection: false,
    };
    const WAITING_WRITE: Policy = Policy {
        waits_for_connection: true,
        ..WRITE
    };
    const READ: Policy = Policy {
        is_idempotent: true,
        waits_for_quorum: true,
        ..WRITE
    };

    #[test]
    fn errors_are_classified_by_what_they_prove() {
        for (status, if_unsent, if_sent) in [
            (Status::unavailable("reset"), Unsent, OutcomeUnknown),
            (EtcdError::Timeout.into(), Unsent, OutcomeUnknown),
            (EtcdError::NoLeader.into(), NoLeader, NoLeader),
            (EtcdError::NotSupportedForLearner.into(), Learner, Learner),
            (EtcdError::PermissionDenied.into(), Final, Final),
            (wrong_cluster("another ID"), WrongCluster, Final),
        ] {
            assert_eq!(Failure::classify(&status, true), if_unsent, "{status}");
            assert_eq!(Failure::classify(&status, false), if_sent, "{status}");
        }
    }

    #[test]
    fn a_write_is_resent_only_if_it_had_no_effect() {
        // With one endpoint, and with three.
        for (failure, write, read) in [
            (WrongCluster, [true, true], [true, true]),
            (Unsent, [true, true], [true, true]),
            (NoLeader, [false, true], [true, true]),
            (Learner, [false, true], [false, true]),
            (OutcomeUnknown, [false, false], [true, true]),
            (Final, [false, false], [false, false]),
        ] {
            for (policy, expected) in [(WRITE, write), (WAITING_WRITE, write), (READ, read)] {
                let actual = [1, 3].map(|count| policy.may_resend(failure, count));
                assert_eq!(actual, expected, "{failure:?}, {policy:?}");
            }
        }
    }

    #[test]
    fn rounds_end_at_their_limits() {
        // Within the time limit, after it, and after the limit on rounds too.
        for (policy, failures, expected) in [
            (WRITE, &[Unsent, Unsent][..], [Retry, GiveUp, GiveUp]),
            (WRITE, &[], [Retry, GiveUp, GiveUp]),
            (WRITE, &[WrongCluster, Unsent], [Retry, GiveUp, GiveUp]),
            (READ, &[Unsent], [Retry, GiveUp, GiveUp]),
            (READ, &[Unsent, OutcomeUnknown], [Retry, Retry, GiveUp]),
            (WAITING_WRITE, &[WrongCluster], [GiveUp; 3]),
            (WAITING_WRITE, &[Learner, Unsent], [Retry, GiveUp, GiveUp]),
            (
                WAITING_WRITE,
                &[Unsent, Unsent],
                [Retry, WaitForConnection, WaitForConnection],
            ),
        ] {
            let moments = [
                (Duration::ZERO, 0),
                (RETRY_TIME_MAX, 1),
                (RETRY_TIME_MAX, ROUNDS_MAX),
            ];
            let actual = moments.map(|(elapsed, earlier_rounds)| {
                policy.after(&Round {
                    failures,
                    skipped_leaderless: true,
                    earlier_rounds,
                    elapsed,
                })
            });
            assert_eq!(actual, expected, "{failures:?}, {policy:?}");
        }
    }

    #[test]
    fn a_leaderless_member_is_the_last_resort() {
        for (skipped_leaderless, expected) in [(true, AllowLeaderless), (false, GiveUp)] {
            let round = Round {
                failures: &[NoLeader, Unsent],
                skipped_leaderless,
                earlier_rounds: 0,
                elapsed: RETRY_TIME_MAX,
            };
            assert_eq!(WRITE.after(&round), expected);
        }
    }
}
