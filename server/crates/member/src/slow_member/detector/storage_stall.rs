//! Detects a storage stall: this member cannot make progress because it is waiting for its disk,
//! while a quorum of its peers is working. Its clients' requests would hang, so the member stops
//! serving clients until the stall ends, and they connect to other members.
//!
//! Each observation with evidence of a stall adds its duration to a score. Each observation without
//! evidence subtracts a quarter of its duration, so that a disk that stalls again and again does
//! not make the clients move back and forth.
//!
//! ```text
//!            score reaches the limit
//! Serving ───────────────────────────► Stalled
//!    ▲                                    │
//!    ├───────── score is back at 0 ───────┤
//!    └── recovered, and not a relapse ────┘
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use super::{Observation, working_quorum};

/// Slow storage counts only if it takes at least this many times as long as the peers' storage.
const STORAGE_FACTOR: u32 = 4;
/// How many observations of its storage a member remembers.
const STORAGE_SAMPLES: usize = 16;
/// An operation that has been pending for this many election timeouts is hung, not merely slow.
const HUNG_AFTER: u32 = 5;
/// The score, in election timeouts, at which a stall begins.
const STALLED_AFTER: u32 = 3;
/// The score falls this many times more slowly than it rises.
const DECAY_DIVISOR: u32 = 4;
/// A member may be its clients' only endpoint. So a stall ends early, whatever the score, once the
/// member has been healthy for this many election timeouts.
const RECOVERED_AFTER: u32 = 2;
/// A stall that begins within this many election timeouts of the end of the previous stall is a
/// relapse, and does not end early.
const RELAPSE_WITHIN: u32 = 60;
/// How many election timeouts a stalled member gets to catch up, after its storage has recovered or
/// a snapshot has arrived. After that, its lag is no longer evidence of a stall.
const CATCH_UP_WITHIN: u32 = 60;

enum State {
    Serving {
        score: Duration,
        /// The time since the previous stall ended, if there was one.
        since_stall: Option<Duration>,
    },
    Stalled {
        score: Duration,
        evidence: String,
        is_relapse: bool,
    },
}

pub(super) struct StorageStallDetector {
    election_timeout: Duration,
    /// A leader that may not transfer the leadership keeps serving its clients.
    may_transfer_leadership: bool,
    state: State,
    /// The storage delays of the latest observations.
    recent_delays: VecDeque<Duration>,
    /// The time since the storage was last slow, or a snapshot was last being received.
    catching_up_for: Duration,
    /// For how long this member has had a leader, been up to date, and had no storage delay.
    healthy_for: Duration,
}

impl StorageStallDetector {
    pub(super) const fn new(election_timeout: Duration, may_transfer_leadership: bool) -> Self {
        Self {
            election_timeout,
            may_transfer_leadership,
            state: State::Serving {
                score: Duration::ZERO,
                since_stall: None,
            },
            recent_delays: VecDeque::new(),
            catching_up_for: Duration::ZERO,
            healthy_for: Duration::ZERO,
        }
    }

    /// Advances the state by `elapsed`. Returns whether this member should transfer the leadership
    /// now, if it is the leader.
    pub(super) fn update(&mut self, now: &Observation, elapsed: Duration) -> bool {
        if self.recent_delays.len() == STORAGE_SAMPLES {
            self.recent_delays.pop_front();
        }
        self.recent_delays.push_back(now.storage_delay());

        // This uses the previous state. The transfer thus comes one observation after the member
        // has stopped serving clients, which gives the requests in flight time to complete.
        let evidence = self.find_evidence(now);
        let should_transfer = evidence.is_some() && self.is_stalled();

        self.update_timers(now, elapsed);
        self.state = self.next_state(evidence, elapsed);
        should_transfer
    }

    pub(super) const fn is_stalled(&self) -> bool {
        matches!(self.state, State::Stalled { .. })
    }

    /// During a stall, returns the evidence as a text for the log, errors and the web UI.
    pub(super) fn describe(&self) -> Option<String> {
        match &self.state {
            State::Serving { .. } => None,
            State::Stalled { evidence, .. } => Some(evidence.clone()),
        }
    }

    pub(super) fn longest_recent_delay(&self) -> Duration {
        self.recent_delays.iter().max().copied().unwrap_or_default()
    }

    fn update_timers(&mut self, now: &Observation, elapsed: Duration) {
        if self.is_storage_slow(now) || now.is_receiving_snapshot {
            self.catching_up_for = Duration::ZERO;
        } else {
            self.catching_up_for += elapsed;
        }

        if now.is_lagging() || !now.storage_delay().is_zero() {
            self.healthy_for = Duration::ZERO;
        } else {
            self.healthy_for += elapsed;
        }
    }

    fn next_state(&self, new_evidence: Option<String>, elapsed: Duration) -> State {
        let limit = STALLED_AFTER * self.election_timeout;
        let (State::Serving { score, .. } | State::Stalled { score, .. }) = self.state;
        let score = if new_evidence.is_some() {
            limit.min(score + elapsed)
        } else {
            score.saturating_sub(elapsed / DECAY_DIVISOR)
        };

        // Evidence begins a stall, or replaces the earlier evidence, only at the full score.
        let confirmed_evidence = if score == limit { new_evidence } else { None };

        match &self.state {
            State::Serving { since_stall, .. } => match confirmed_evidence {
                Some(evidence) => State::Stalled {
                    score,
                    evidence,
                    is_relapse: since_stall
                        .is_some_and(|time| time < RELAPSE_WITHIN * self.election_timeout),
                },
                None => State::Serving {
                    score,
                    since_stall: since_stall.map(|time| time + elapsed),
                },
            },
            State::Stalled {
                evidence,
                is_relapse,
                ..
            } => {
                let has_recovered = self.healthy_for >= RECOVERED_AFTER * self.election_timeout;
                if score.is_zero() || (has_recovered && !is_relapse) {
                    State::Serving {
                        score: Duration::ZERO,
                        since_stall: Some(Duration::ZERO),
                    }
                } else {
                    State::Stalled {
                        score,
                        evidence: confirmed_evidence.unwrap_or_else(|| evidence.clone()),
                        is_relapse: *is_relapse,
                    }
                }
            }
        }
    }

    /// Describes the stall, if this observation shows one. Without a working quorum of peers there
    /// is no evidence, because the clients would be no better off on another member.
    fn find_evidence(&self, now: &Observation) -> Option<String> {
        let mut peer_delays: Vec<_> = working_quorum(&now.peers, now.quorum)?
            .map(|peer| Duration::from_millis(peer.storage_delay_ms))
            .collect();
        peer_delays.sort();
        let quorum_delay = peer_delays[now.quorum - 1];

        let is_slower_than_peers =
            self.is_storage_slow(now) && now.storage_delay() >= STORAGE_FACTOR * quorum_delay;

        let has_evidence = if now.is_leader() {
            // A leader can commit with its followers' disks alone, so a slow disk does no harm. But
            // with a hung disk, its write queue fills up, and then all writes stop.
            self.is_storage_hung(now) && is_slower_than_peers && self.may_transfer_leadership
        } else {
            // A stall continues while the member is catching up on what it has missed.
            let is_catching_up =
                self.is_stalled() && self.catching_up_for < CATCH_UP_WITHIN * self.election_timeout;
            now.is_lagging() && (is_slower_than_peers || is_catching_up)
        };
        if !has_evidence {
            return None;
        }

        Some(format!(
            "it is waiting for its storage, where an operation has recently taken {} ms, \
             compared with {} ms on its peers",
            self.longest_recent_delay().as_millis(),
            quorum_delay.as_millis()
        ))
    }

    fn is_storage_hung(&self, now: &Observation) -> bool {
        now.storage_delay() >= HUNG_AFTER * self.election_timeout
    }

    /// A slow apply counts only once it is hung, because a large entry can take long to apply on a
    /// healthy disk.
    fn is_storage_slow(&self, now: &Observation) -> bool {
        now.log_delay >= self.election_timeout || self.is_storage_hung(now)
    }
}
