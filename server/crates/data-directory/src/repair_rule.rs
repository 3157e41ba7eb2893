//! When a member may repair its storage, and how. This module is pure: callers supply the facts.
//!
//! ```text
//!            read fails             verification fails
//!  Intact ───────────────► Suspect ───────────────────► Damaged ◄── hash differs
//!   ▲  ▲                      │                          │ │ │ ▲
//!   │  └──────────────────────┴── verification passes ───┘ │ │ │ Wait: no replacement
//!   │                                                      │ └─┘ is certain
//!   └──────────────────── a repair ────────────────────────┘
//! ```
//!
//! [`State::after`] has the transitions, and [`decide`] chooses the action. While a member catches
//! up after `RefillLog` or `Replace`, [`metastore_consensus::Recovery`] restricts its votes.

use metastore_proto::storage_status::FAILING_DISK_ADVICE;
use metastore_raft_log::LogPosition;
use serde::{Deserialize, Serialize};

/// How many verifications in a row must fail with `EIO` to confirm damage. An outage of a volume
/// looks like a bad sector, but ends.
const IO_ERRORS_MAX: u32 = 10;

/// What is corrupt, least severe first. Replacing one kind also fixes the kinds listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorruptionKind {
    /// The Raft log.
    Log,
    /// The store's files, or the tables that it derives from its records.
    Store,
    /// The store's hash differs from the quorum's, so none of its data may be served.
    Hash,
}

/// What a member knows about its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// No read has failed.
    Intact,
    /// A read has failed, and this many verifications have failed with `EIO` since.
    Suspect(u32),
    /// The damage is confirmed.
    Damaged,
}

/// New evidence about the storage.
#[derive(Clone, Copy, Debug)]
pub enum Observation {
    /// A read returned an error or wrong data.
    ReadFailed,
    /// The store's hash has differed from the quorum's twice in a row.
    HashDiffers,
    /// A scrub, or a restart of the member, has run into the failure again.
    VerificationFailed {
        /// Whether the disk reported an error, rather than returning wrong data.
        is_io_error: bool,
    },
    /// The store and the log were read completely, and are intact.
    VerificationPassed,
}

impl State {
    /// The state after `observation`.
    #[must_use]
    pub const fn after(self, observation: Observation) -> Self {
        use Observation::{HashDiffers, ReadFailed, VerificationFailed, VerificationPassed};
        match (self, observation) {
            (_, HashDiffers) => Self::Damaged,
            (_, VerificationPassed) => Self::Intact,
            (Self::Intact, ReadFailed | VerificationFailed { .. }) => Self::Suspect(0),
            (state, ReadFailed) => state,
            (Self::Suspect(errors), VerificationFailed { is_io_error: true })
                if errors + 1 < IO_ERRORS_MAX =>
            {
                Self::Suspect(errors + 1)
            }
            (_, VerificationFailed { .. }) => Self::Damaged,
        }
    }
}

/// What a member knows about the log entries that it has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogCondition {
    /// It has acknowledged nothing beyond this position.
    EndsAt(Option<LogPosition>),
    /// It cannot tell.
    Unknown,
    /// The newest entries, or all of them, are gone. The rest are readable.
    Incomplete,
}

/// The report of another member that leads, and has committed in its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leader {
    /// Whether a quorum has just confirmed its leadership.
    pub has_quorum: bool,
    /// The term and index at which its durable log ends.
    pub last: (u64, u64),
    /// Whether its storage has just passed a scrub. If not, that scrub is running.
    pub is_verified: bool,
}

impl Leader {
    /// Checks that this leader has every committed entry that a member with this `log` may have.
    ///
    /// # Errors
    /// Why the member must keep its files.
    pub fn check_replaces(self, log: LogCondition) -> Result<(), Obstacle> {
        let has_entries = match log {
            LogCondition::EndsAt(last) => {
                last.map(|last| (last.term.0, last.index.0)) <= Some(self.last)
            }
            LogCondition::Unknown | LogCondition::Incomplete => self.has_quorum,
        };
        match (has_entries, self.is_verified) {
            (false, _) => Err(Obstacle::NoLeader),
            (true, false) => Err(Obstacle::UnverifiedLeader),
            (true, true) => Ok(()),
        }
    }
}

/// What a leader tells a damaged member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairSource {
    /// The state of the leader itself.
    pub leader: Leader,
    /// The IDs of all voters.
    pub voters: Vec<u64>,
    /// The members that respond, and have the log that the leader had when it was asked.
    pub up_to_date: Vec<u64>,
}

/// Whether the `available` voters form a quorum without `member`. Of two voters, the other one is
/// enough, because waiting would never help.
pub fn can_spare(member: u64, voters: &[u64], available: &[u64]) -> bool {
    let others = voters.iter().filter(|id| **id != member);
    let needed = others.clone().count().min(voters.len() / 2 + 1);
    others.filter(|id| available.contains(id)).count() >= needed
}

/// A snapshot of the leader's store, which a member fetches while it keeps using its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// The member can fetch one, but has not yet.
    Missing,
    /// The member does not run, or has no space for a second store.
    Unavailable,
    /// The member has received and verified one.
    Verified,
}

/// The facts that decide a repair.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// What is corrupt.
    pub kind: CorruptionKind,
    /// The condition of the log.
    pub log: LogCondition,
    /// Whether reads can return wrong values, because these have valid checksums.
    pub has_wrong_values: bool,
    /// Whether the member still takes part in Raft.
    pub is_running: bool,
    /// Whether the member can still run, and the others [cannot spare it](can_spare).
    pub is_needed: bool,
    /// Whether the cluster has other voters.
    pub has_peers: bool,
    /// Whether the member has started too many repairs recently.
    pub is_rate_limited: bool,
    /// Whether a running member's disks have too little space for a snapshot and a new log.
    pub lacks_space: bool,
    /// Set once the member has found that its own files cannot replace the damaged ones.
    pub lacks_local_copy: bool,
    /// Whether the member has a replacement for its store.
    pub replacement: Replacement,
    /// The leader, if another member has reported one.
    pub leader: Option<Leader>,
}

/// What a member does next. A running member restarts to carry out a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing is wrong.
    Run,
    /// Read the files again.
    Verify,
    /// Stop serving, whether or not a repair is possible.
    Stop,
    /// Build a snapshot and purge the log up to it, if that removes the damage.
    PurgeLog,
    /// Rebuild the store from the member's own snapshot and log, if they are intact.
    RebuildStore,
    /// Keep what is left of the log, and receive the lost entries from a leader.
    RefillLog,
    /// Keep running, and fetch a [`Replacement`] from the leader.
    FetchStore,
    /// Quarantine the store, and continue with the replacement and the member's own log.
    SwitchStore,
    /// Quarantine the damaged files, and receive the data from the leader.
    Replace,
    /// Keep all files, and try again later.
    Wait(Obstacle),
}

/// Why a member cannot repair its storage now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It is the only voter.
    NoPeers,
    /// It has started too many repairs recently.
    FailingDisk,
    /// No other member leads and has all committed entries.
    NoLeader,
    /// The leader is still verifying its storage.
    UnverifiedLeader,
    /// The other voters need this member for a quorum.
    Needed,
    /// Its disk is too full.
    NoSpace,
}

impl Obstacle {
    /// The explanation for the administrator.
    pub const fn advice(self) -> &'static str {
        match self {
            Self::NoPeers => {
                "no other member can repair the storage, and nothing was deleted: restore a \
                 snapshot, or salvage the data as docs/operations/self-healing.md describes"
            }
            Self::FailingDisk => FAILING_DISK_ADVICE,
            Self::NoLeader => "the repair begins when a member with intact storage is the leader",
            Self::UnverifiedLeader => "the repair begins when the leader has verified its storage",
            Self::Needed => "the repair begins when the other voters form an up-to-date quorum",
            Self::NoSpace => "the repair begins when the disk has space for a snapshot",
        }
    }
}

/// Chooses the least destructive action that repairs the storage.
pub fn decide(state: State, situation: &Situation) -> Action {
    let Situation {
        kind,
        log,
        is_running,
        has_peers,
        lacks_local_copy,
        ..
    } = *situation;
    match state {
        State::Intact => return Action::Run,
        State::Suspect(_) => return Action::Verify,
        State::Damaged => {}
    }

    let can_keep_log = kind == CorruptionKind::Store && matches!(log, LogCondition::EndsAt(_));
    let replacement = if can_keep_log {
        situation.replacement
    } else {
        Replacement::Unavailable
    };
    match (kind, log) {
        _ if situation.has_wrong_values && is_running => Action::Stop,
        _ if situation.is_rate_limited => Action::Wait(Obstacle::FailingDisk),
        (CorruptionKind::Log, LogCondition::Incomplete) if has_peers => Action::RefillLog,
        (CorruptionKind::Log, LogCondition::EndsAt(_) | LogCondition::Unknown)
            if !lacks_local_copy =>
        {
            if situation.lacks_space {
                Action::Wait(Obstacle::NoSpace)
            } else {
                Action::PurgeLog
            }
        }
        // A running member first checks that the others can do without it during its restart.
        _ if replacement == Replacement::Verified && !is_running => Action::SwitchStore,
        // A running single member serves what it can read, and might not start again.
        (CorruptionKind::Store, LogCondition::EndsAt(_))
            if !has_peers && !is_running && !lacks_local_copy =>
        {
            Action::RebuildStore
        }
        _ if !has_peers => Action::Wait(Obstacle::NoPeers),
        _ if situation.is_needed && !situation.has_wrong_values => Action::Wait(Obstacle::Needed),
        _ => match situation.leader.map(|leader| leader.check_replaces(log)) {
            Some(Ok(())) => match replacement {
                Replacement::Missing => Action::FetchStore,
                Replacement::Verified => Action::SwitchStore,
                Replacement::Unavailable => Action::Replace,
            },
            Some(Err(obstacle)) => Action::Wait(obstacle),
            None => Action::Wait(Obstacle::NoLeader),
        },
    }
}

#[cfg(test)]
mod tests {
    use metastore_proto::{LogIndex, Term};

    use super::Action::{
        FetchStore, PurgeLog, RebuildStore, RefillLog, Replace, Run, Stop, SwitchStore, Verify,
        Wait,
    };
    use super::CorruptionKind::{Hash, Log, Store};
    use super::LogCondition::{EndsAt, Incomplete, Unknown};
    use super::Observation::{HashDiffers, ReadFailed, VerificationFailed, VerificationPassed};
    use super::Obstacle::{FailingDisk, Needed, NoLeader, NoPeers, NoSpace, UnverifiedLeader};
    use super::State::{Damaged, Intact, Suspect};
    use super::*;

    const LOG: LogCondition = EndsAt(Some(LogPosition {
        term: Term(5),
        index: LogIndex(100),
    }));
    const LEADER: Leader = Leader {
        has_quorum: true,
        last: (5, 100),
        is_verified: true,
    };
    /// A stopped member with a damaged store, in a cluster without a leader.
    const BASE: Situation = Situation {
        kind: Store,
        log: LOG,
        has_wrong_values: false,
        is_running: false,
        is_needed: false,
        has_peers: true,
        is_rate_limited: false,
        lacks_space: false,
        lacks_local_copy: false,
        replacement: Replacement::Unavailable,
        leader: None,
    };

    #[test]
    fn only_a_repeated_failure_confirms_damage() {
        let wrong_data = VerificationFailed { is_io_error: false };
        let io_error = VerificationFailed { is_io_error: true };
        for (before, observation, after) in [
            (Intact, ReadFailed, Suspect(0)),
            (Intact, wrong_data, Suspect(0)),
            (Intact, HashDiffers, Damaged),
            (Suspect(0), ReadFailed, Suspect(0)),
            (Suspect(0), wrong_data, Damaged),
            (Suspect(0), io_error, Suspect(1)),
            (Suspect(8), io_error, Suspect(9)),
            (Suspect(9), io_error, Damaged),
            (Suspect(9), VerificationPassed, Intact),
            (Damaged, ReadFailed, Damaged),
            (Damaged, io_error, Damaged),
            (Damaged, VerificationPassed, Intact),
        ] {
            assert_eq!(
                before.after(observation),
                after,
                "{before:?}, {observation:?}"
            );
        }
    }

    #[test]
    fn unconfirmed_damage_is_never_repaired() {
        for kind in [Log, Store] {
            let situation = Situation {
                kind,
                leader: Some(LEADER),
                ..BASE
            };
            assert_eq!(decide(Intact, &situation), Run);
            assert_eq!(decide(Suspect(0), &situation), Verify);
        }
    }

    #[test]
    fn files_are_replaced_only_from_a_verified_leader_that_has_all_entries() {
        let isolated = Leader {
            has_quorum: false,
            ..LEADER
        };

        for (log, leader, action) in [
            (LOG, None, Wait(NoLeader)),
            (LOG, Some(LEADER), Replace),
            (LOG, Some(isolated), Replace),
            (
                LOG,
                Some(Leader {
                    last: (6, 90),
                    ..LEADER
                }),
                Replace,
            ),
            (
                LOG,
                Some(Leader {
                    last: (5, 99),
                    ..LEADER
                }),
                Wait(NoLeader),
            ),
            (
                LOG,
                Some(Leader {
                    last: (4, 200),
                    ..LEADER
                }),
                Wait(NoLeader),
            ),
            (
                LOG,
                Some(Leader {
                    is_verified: false,
                    ..LEADER
                }),
                Wait(UnverifiedLeader),
            ),
            (Unknown, None, Wait(NoLeader)),
            (Unknown, Some(LEADER), Replace),
            (Unknown, Some(isolated), Wait(NoLeader)),
        ] {
            for kind in [Log, Store, Hash] {
                let situation = Situation {
                    kind,
                    log,
                    leader,
                    lacks_local_copy: true,
                    ..BASE
                };
                assert_eq!(decide(Damaged, &situation), action, "{situation:?}");
            }
        }
    }

    #[test]
    fn the_least_destructive_repair_is_chosen() {
        let led = Situation {
            leader: Some(LEADER),
            ..BASE
        };
        let single = Situation {
            has_peers: false,
            ..BASE
        };

        for (situation, action) in [
            (
                Situation {
                    kind: Log,
                    is_running: true,
                    ..BASE
                },
                PurgeLog,
            ),
            (
                Situation {
                    kind: Log,
                    is_running: true,
                    lacks_space: true,
                    ..led
                },
                Wait(NoSpace),
            ),
            (
                Situation {
                    kind: Log,
                    log: Unknown,
                    ..led
                },
                PurgeLog,
            ),
            (
                Situation {
                    kind: Log,
                    log: Unknown,
                    ..single
                },
                PurgeLog,
            ),
            (
                Situation {
                    kind: Log,
                    log: Incomplete,
                    ..BASE
                },
                RefillLog,
            ),
            (
                Situation {
                    kind: Log,
                    log: Incomplete,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    kind: Log,
                    lacks_local_copy: true,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    log: Incomplete,
                    ..BASE
                },
                Wait(NoLeader),
            ),
            (
                Situation {
                    is_needed: true,
                    ..led
                },
                Wait(Needed),
            ),
            (
                Situation {
                    is_needed: true,
                    has_wrong_values: true,
                    ..led
                },
                Replace,
            ),
            (
                Situation {
                    is_needed: true,
                    kind: Log,
                    ..led
                },
                PurgeLog,
            ),
            (single, RebuildStore),
            (
                Situation {
                    is_running: true,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    lacks_local_copy: true,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    log: Unknown,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    kind: Hash,
                    ..single
                },
                Wait(NoPeers),
            ),
            (
                Situation {
                    is_rate_limited: true,
                    ..led
                },
                Wait(FailingDisk),
            ),
        ] {
            assert_eq!(decide(Damaged, &situation), action, "{situation:?}");
        }
    }

    #[test]
    fn a_running_member_gets_its_replacement_before_it_gives_up_its_store() {
        let running = Situation {
            is_running: true,
            leader: Some(LEADER),
            ..BASE
        };
        let missing = Situation {
            replacement: Replacement::Missing,
            ..running
        };
        let verified = Situation {
            replacement: Replacement::Verified,
            ..running
        };
        let stopped = Situation {
            is_running: false,
            leader: None,
            ..verified
        };

        for (situation, action) in [
            (missing, FetchStore),
            (
                Situation {
                    leader: None,
                    ..missing
                },
                Wait(NoLeader),
            ),
            (
                Situation {
                    log: Unknown,
                    ..missing
                },
                Replace,
            ),
            (running, Replace),
            (verified, SwitchStore),
            (
                Situation {
                    is_needed: true,
                    ..verified
                },
                Wait(Needed),
            ),
            (stopped, SwitchStore),
            (
                Situation {
                    log: Incomplete,
                    ..stopped
                },
                Wait(NoLeader),
            ),
            (
                Situation {
                    kind: Hash,
                    ..stopped
                },
                Wait(NoLeader),
            ),
        ] {
            assert_eq!(decide(Damaged, &situation), action, "{situation:?}");
        }
    }

    #[test]
    fn a_member_is_spared_only_by_a_quorum_of_the_other_voters() {
        for (voters, available, expected) in [
            (&[1, 2, 3][..], &[2, 3][..], true),
            (&[1, 2, 3], &[1, 2], false),
            (&[1, 2, 3], &[2, 4], false),
            (&[1, 2], &[2], true),
            (&[1, 2], &[1], false),
            (&[1, 2, 3, 4, 5], &[2, 3, 4], true),
            (&[1, 2, 3, 4, 5], &[1, 2, 3], false),
            (&[2, 3, 4], &[2, 3], true),
        ] {
            let actual = can_spare(1, voters, available);
            assert_eq!(actual, expected, "{available:?} of {voters:?}");
        }
    }

    #[test]
    fn wrong_values_are_not_served_even_if_no_repair_is_possible() {
        let wrong = Situation {
            has_wrong_values: true,
            is_running: true,
            ..BASE
        };
        for situation in [
            wrong,
            Situation {
                kind: Hash,
                ..wrong
            },
            Situation {
                has_peers: false,
                ..wrong
            },
            Situation {
                is_rate_limited: true,
                ..wrong
            },
        ] {
            assert_eq!(decide(Damaged, &situation), Stop, "{situation:?}");
        }
    }
}
