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

use metastore_raft_log::LogPosition;
use serde::{Deserialize, Serialize};

/// How many verifications in a row must fail with an I/O error to confirm damage. A temporary outage
/// of a volume causes the same errors as a bad sector, so one failure is not enough.
const IO_ERRORS_MAX: u32 = 10;
/// How long a member that has failed waits for a leader before it tries its own files again.
const WAIT_ELECTION_TIMEOUTS: u32 = 10;

/// What is corrupt, least severe first. Replacing one kind also fixes the kinds listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CorruptionKind {
    /// The Raft log.
    Log,
    /// The store's files, or the tables that it derives from its records.
    Store,
    /// The store's hash differs from the hash that a quorum agrees on, so the quorum is known to
    /// have better data.
    Hash,
}

/// What a member knows about its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// No read has failed.
    Intact,
    /// A read has failed, and this many verifications have failed with an I/O error since.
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

/// The report of another member that is the leader, and has committed an entry in its term.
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

impl RepairSource {
    /// What this report means for a `member` that has stopped.
    pub fn for_stopped(&self, member: u64) -> Others {
        // In a cluster of two voters, the leader cannot have a quorum while the other voter is
        // stopped.
        let is_confirmed = self.leader.has_quorum || self.voters.len() == 2;
        Others {
            leader: Some(self.leader),
            can_spare: is_confirmed && can_spare(member, &self.voters, &self.up_to_date),
        }
    }
}

/// Whether a responsive `voter` will stay available while the damaged `member` repairs itself.
///
/// Damaged members repair themselves one at a time, lowest ID first. So a damaged voter with a
/// higher ID counts as available: until its turn, it keeps its log and continues to vote.
pub const fn is_available(member: u64, voter: u64, is_intact: bool) -> bool {
    is_intact || voter > member
}

/// Whether the `available` voters form a quorum without `member`. In a cluster of two voters, it is
/// enough that the other voter is available, because that voter can never form a quorum by itself.
pub fn can_spare(member: u64, voters: &[u64], available: &[u64]) -> bool {
    let others = voters.iter().filter(|id| **id != member);
    let needed = others.clone().count().min(voters.len() / 2 + 1);
    others.filter(|id| available.contains(id)).count() >= needed
}

/// What a damaged member has learned from the other voters.
#[derive(Clone, Copy, Debug, Default)]
pub struct Others {
    /// The leader, if one with intact storage has responded.
    pub leader: Option<Leader>,
    /// See [`can_spare`].
    pub can_spare: bool,
}

/// Why a process restarts because of its storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restart {
    /// It could not start or continue.
    Failed,
    /// It could have continued, but a repair is possible.
    ForRepair,
}

/// The stage that the member's process is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It takes part in Raft.
    Running,
    /// It was started from outside, and has not tried its files yet.
    Started,
    /// It has restarted itself, and has not opened its files yet.
    Restarted(Restart),
}

/// The facts that decide a repair.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// Whether the damage is confirmed.
    pub state: State,
    /// What is corrupt.
    pub kind: CorruptionKind,
    /// Whether the disk reported an error, rather than returning wrong data.
    pub is_io_error: bool,
    /// Whether a process that started after the detection has failed on the files too.
    pub has_failed_after_restart: bool,
    /// Whether the cluster has other voters.
    pub has_peers: bool,
    /// Whether the member has started too many repairs recently.
    pub is_rate_limited: bool,
    /// The stage that the process is in.
    pub stage: Stage,
    /// The condition of the log.
    pub log: LogCondition,
    /// Whether a running member's disks have too little space for a snapshot and a new segment.
    pub lacks_space: bool,
    /// Set once the member has found that its own files cannot replace the damaged ones.
    pub lacks_local_copy: bool,
    /// `None` until the other voters have been asked.
    pub others: Option<Others>,
    /// For how many election timeouts a stopped member has been waiting to be repaired. Stays
    /// `None` as long as the member has waited only for the leader's scrub.
    pub waited: Option<u32>,
}

impl Situation {
    /// Records that a stopped member is waiting because of `obstacle`, and has waited for
    /// `election_timeouts` in total.
    pub fn record_wait(&mut self, obstacle: Obstacle, election_timeouts: u32) {
        if obstacle != Obstacle::UnverifiedLeader || self.waited.is_some() {
            self.waited = Some(election_timeouts);
        }
        self.others = None;
    }
}

/// What a member does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run with the files as they are.
    Run,
    /// Read the files again: with a scrub if the member runs, and otherwise by starting.
    Verify,
    /// Open the store in this process, and verify it.
    ReopenStore,
    /// Find out [`Situation::others`].
    AskOthers,
    /// Stop serving, and restart for the repair.
    Restart,
    /// Build a snapshot and purge the log up to it, if that removes the damage.
    PurgeLog,
    /// Rebuild the store from the member's own snapshot and log, if they are intact.
    RebuildStore,
    /// Keep what is left of the log, and receive the lost entries from a leader.
    RefillLog,
    /// Quarantine the damaged files, and receive the data from the leader.
    Replace,
    /// Keep all files, and try again later. A running member keeps serving.
    Wait(Obstacle),
    /// Keep all files, and exit. Only the administrator can help.
    Exit(Obstacle),
}

/// Why a member cannot repair its storage now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It is the only voter.
    NoPeers,
    /// It has started too many repairs recently.
    FailingDisk,
    /// There is no leader with intact storage and all committed entries.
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
            Self::FailingDisk => {
                "this member was repaired 3 times within an hour, so its disk keeps failing: \
                 replace the disk, remove the member from the cluster and add it again"
            }
            Self::NoLeader => {
                "the repair begins when a member with intact storage is the leader; if there is \
                 none, salvage the data as docs/operations/self-healing.md describes"
            }
            Self::UnverifiedLeader => "the repair begins when the leader has verified its storage",
            Self::Needed => "the repair begins when the other voters form an up-to-date quorum",
            Self::NoSpace => "the repair begins when the disk has space for a snapshot",
        }
    }
}

/// Chooses the least destructive action that repairs the storage. A running member stops only if
/// the others can do without it, so a fault that all members share stops none of them.
pub fn decide(situation: &Situation) -> Action {
    match (situation.state, situation.stage) {
        (State::Intact, _) => Action::Run,
        (_, Stage::Started) if situation.kind != CorruptionKind::Hash => Action::Run,
        (State::Suspect(_), _) => Action::Verify,
        (State::Damaged, Stage::Running) => while_running(situation),
        (State::Damaged, Stage::Started | Stage::Restarted(_)) => while_stopped(situation),
    }
}

fn while_running(situation: &Situation) -> Action {
    let has_diverged = situation.kind == CorruptionKind::Hash;
    if situation.is_rate_limited && !has_diverged {
        return Action::Wait(Obstacle::FailingDisk);
    }

    match (situation.kind, situation.others) {
        (CorruptionKind::Log, _) if situation.lacks_space => Action::Wait(Obstacle::NoSpace),
        (CorruptionKind::Log, _) => Action::PurgeLog,
        // A single member keeps serving what it can read, because it might not be able to start
        // again.
        _ if !situation.has_peers => Action::Wait(Obstacle::NoPeers),
        (_, None) => Action::AskOthers,
        (_, Some(others)) if !others.can_spare => Action::Wait(Obstacle::Needed),
        (CorruptionKind::Hash, _) => Action::Restart,
        (CorruptionKind::Store, Some(others)) => {
            check_leader(others, situation.log).map_or_else(Action::Wait, |()| Action::Restart)
        }
    }
}

fn while_stopped(situation: &Situation) -> Action {
    let Situation {
        kind,
        log,
        has_peers,
        lacks_local_copy,
        ..
    } = *situation;
    let is_voluntary = situation.stage == Stage::Restarted(Restart::ForRepair);
    let waited = if kind == CorruptionKind::Hash {
        None
    } else {
        situation.waited
    };
    if waited.is_some_and(|waited| is_voluntary || waited >= WAIT_ELECTION_TIMEOUTS) {
        return Action::Run;
    }

    match (kind, log, situation.others) {
        // RocksDB repeats a background error until it is reopened.
        (CorruptionKind::Store, ..) if !situation.has_failed_after_restart => Action::ReopenStore,
        _ if situation.is_rate_limited => Action::Wait(Obstacle::FailingDisk),
        (CorruptionKind::Log, LogCondition::Incomplete, _) if has_peers => Action::RefillLog,
        (CorruptionKind::Log, LogCondition::Unknown, _) if !lacks_local_copy => Action::PurgeLog,
        (CorruptionKind::Store, LogCondition::EndsAt(_), _) if !has_peers && !lacks_local_copy => {
            Action::RebuildStore
        }
        // The volume may come back.
        _ if !has_peers && situation.is_io_error => Action::Wait(Obstacle::NoPeers),
        _ if !has_peers => Action::Exit(Obstacle::NoPeers),
        (.., None) => Action::AskOthers,
        (.., Some(others)) => match check_leader(others, log) {
            Err(obstacle) => Action::Wait(obstacle),
            // Another member may have stopped since this one decided to restart.
            Ok(()) if is_voluntary && kind == CorruptionKind::Store && !others.can_spare => {
                Action::Wait(Obstacle::Needed)
            }
            // This member had to wait, so an outage may have hit all members. The outage may now be
            // over for this member too, so try the files again before replacing them.
            Ok(()) if waited.is_some() => Action::Run,
            Ok(()) => Action::Replace,
        },
    }
}

fn check_leader(others: Others, log: LogCondition) -> Result<(), Obstacle> {
    others.leader.ok_or(Obstacle::NoLeader)?.check_replaces(log)
}

#[cfg(test)]
mod tests {
    use metastore_proto::{LogIndex, Term};

    use super::Action::{
        AskOthers, Exit, PurgeLog, RebuildStore, RefillLog, ReopenStore, Replace, Run, Verify, Wait,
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
    const LED: Option<Others> = Some(Others {
        leader: Some(LEADER),
        can_spare: true,
    });
    const NEEDED: Option<Others> = Some(Others {
        leader: Some(LEADER),
        can_spare: false,
    });
    /// A member that has failed twice on its store, in a cluster without a leader.
    const BASE: Situation = Situation {
        state: Damaged,
        kind: Store,
        is_io_error: false,
        has_failed_after_restart: true,
        has_peers: true,
        is_rate_limited: false,
        stage: Stage::Restarted(Restart::Failed),
        log: LOG,
        lacks_space: false,
        lacks_local_copy: false,
        others: Some(Others {
            leader: None,
            can_spare: false,
        }),
        waited: None,
    };

    /// A change to a situation, and the action that it leads to.
    type Case = (fn(&mut Situation), Action);

    fn assert_cases(base: Situation, cases: &[Case]) {
        for (change, action) in cases {
            let mut situation = base;
            change(&mut situation);
            assert_eq!(decide(&situation), *action, "{situation:?}");
        }
    }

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
            assert_cases(
                Situation {
                    kind,
                    others: LED,
                    ..BASE
                },
                &[
                    (|it| it.state = Intact, Run),
                    (|it| it.state = Suspect(0), Verify),
                    (
                        |it| (it.state, it.stage) = (Suspect(0), Stage::Running),
                        Verify,
                    ),
                    (|it| it.stage = Stage::Started, Run),
                ],
            );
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
                    others: Some(Others {
                        leader,
                        can_spare: true,
                    }),
                    lacks_local_copy: true,
                    ..BASE
                };
                assert_eq!(decide(&situation), action, "{situation:?}");
            }
        }
    }

    #[test]
    fn a_stopped_member_chooses_the_least_destructive_repair() {
        assert_cases(
            Situation {
                others: LED,
                ..BASE
            },
            &[
                (|it| it.has_failed_after_restart = false, ReopenStore),
                (|it| (it.kind, it.log) = (Log, Unknown), PurgeLog),
                (|it| (it.kind, it.log) = (Log, Incomplete), RefillLog),
                (|it| it.others = None, AskOthers),
                (|it| it.others = NEEDED, Replace),
                (|it| it.is_rate_limited = true, Wait(FailingDisk)),
            ],
        );
        assert_cases(
            Situation {
                has_peers: false,
                ..BASE
            },
            &[
                (|_| {}, RebuildStore),
                (|it| (it.kind, it.log) = (Log, Unknown), PurgeLog),
                (|it| (it.kind, it.log) = (Log, Incomplete), Exit(NoPeers)),
                (|it| it.lacks_local_copy = true, Exit(NoPeers)),
                (|it| it.log = Unknown, Exit(NoPeers)),
                (|it| it.kind = Hash, Exit(NoPeers)),
                (
                    |it| (it.lacks_local_copy, it.is_io_error) = (true, true),
                    Wait(NoPeers),
                ),
            ],
        );
    }

    #[test]
    fn a_stopped_member_tries_its_files_again_unless_it_has_diverged() {
        assert_cases(
            BASE,
            &[
                (|it| it.waited = Some(9), Wait(NoLeader)),
                (|it| it.waited = Some(10), Run),
                (|it| (it.waited, it.others) = (Some(0), LED), Run),
                (|it| it.record_wait(UnverifiedLeader, 100), AskOthers),
                (|it| it.record_wait(NoLeader, 100), Run),
            ],
        );
        assert_cases(
            Situation {
                stage: Stage::Restarted(Restart::ForRepair),
                ..BASE
            },
            &[
                (|it| it.others = LED, Replace),
                (|it| it.others = NEEDED, Wait(Needed)),
                (|it| it.waited = Some(0), Run),
            ],
        );
        assert_cases(
            Situation {
                kind: Hash,
                waited: Some(100),
                ..BASE
            },
            &[
                (|_| {}, Wait(NoLeader)),
                (|it| it.stage = Stage::Started, Wait(NoLeader)),
                (|it| it.others = LED, Replace),
            ],
        );
    }

    #[test]
    fn a_running_member_stops_only_if_the_others_can_do_without_it() {
        const NO_LEADER: Option<Others> = Some(Others {
            leader: None,
            can_spare: true,
        });
        assert_cases(
            Situation {
                stage: Stage::Running,
                others: LED,
                ..BASE
            },
            &[
                (|_| {}, Action::Restart),
                (|it| it.others = None, AskOthers),
                (|it| it.others = NEEDED, Wait(Needed)),
                (|it| it.others = NO_LEADER, Wait(NoLeader)),
                (|it| it.has_peers = false, Wait(NoPeers)),
                (|it| it.is_rate_limited = true, Wait(FailingDisk)),
                (|it| it.kind = Log, PurgeLog),
                (|it| (it.kind, it.has_peers) = (Log, false), PurgeLog),
                (|it| (it.kind, it.lacks_space) = (Log, true), Wait(NoSpace)),
                (|it| (it.kind, it.others) = (Hash, NEEDED), Wait(Needed)),
                (
                    |it| (it.kind, it.others) = (Hash, NO_LEADER),
                    Action::Restart,
                ),
                (
                    |it| (it.kind, it.is_rate_limited) = (Hash, true),
                    Action::Restart,
                ),
            ],
        );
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
}
