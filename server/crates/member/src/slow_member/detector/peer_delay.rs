//! Detects that the peers wait much longer for this member than for each other, for example because
//! it is starved of CPU or its network is slow. A leader in that state slows every client.
//!
//! Each observation with a delay adds its duration to a score, and each observation without a delay
//! subtracts its duration. A short spike therefore has no effect.
//!
//! ```text
//!          score > 0               score reaches the limit
//! Normal ────────────► Suspected ──────────────────────────► Slow
//!    ▲                     │                                   │
//!    └─────────────────────┴──────── score is back at 0 ───────┘
//! ```

use std::fmt;
use std::time::Duration;

use super::{
    ELAPSED_MAX, Observation, TRANSFER_INTERVAL, has_transferred_within, round_trip,
    significant_delay,
};

/// A delay counts only if it is at least this many times the round trip between the peers.
const DELAY_FACTOR: u32 = 8;
/// The score, in election timeouts, at which a member counts as slow.
const SLOW_AFTER: u32 = 15;
/// The load has risen if the process uses at least this many cores, and at least [`LOAD_FACTOR`]
/// times its average.
const BUSY_CORES: f64 = 0.25;
const LOAD_FACTOR: f64 = 1.5;
/// How many observations must show a higher load, so that one expensive request does not count.
const LOAD_SAMPLES: u32 = 3;
/// The weight of one observation in the moving average of the load.
const LOAD_WEIGHT: f64 = 0.05;

#[derive(Default)]
enum State {
    #[default]
    Normal,
    /// The peers have seen a delay, but not for long enough.
    Suspected(Episode),
    /// The member reports that it is slow.
    Slow { episode: Episode, evidence: String },
}

/// A period of delay. It lasts from the first delayed observation until the score is back at zero.
#[derive(Clone, Copy, Default)]
struct Episode {
    score: Duration,
    /// How many observations at the start of the episode have shown a higher load than usual.
    loaded_samples: u32,
    reason_to_stay: Option<ReasonToStay>,
}

/// Why a slow leader does not transfer the leadership. A reason holds until the episode ends.
#[derive(Clone, Copy)]
enum ReasonToStay {
    /// Someone chose this member, for example with `move-leader`, although it was slow.
    ChosenWhileSlow,
    /// The clients' load causes the delay, and would slow down the next leader as well.
    LoadHasRisen,
    /// The delay began soon after another member transferred the leadership for being slow, so the
    /// cause moves with the leadership.
    PreviousLeaderWasSlow,
}

impl fmt::Display for ReasonToStay {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::ChosenWhileSlow => "the leadership was moved to it while it was slow",
            Self::LoadHasRisen => "its load has risen, and would slow down any other leader too",
            Self::PreviousLeaderWasSlow => "the previous leader was slow too",
        })
    }
}

pub(super) struct PeerDelayDetector {
    election_timeout: Duration,
    state: State,
    /// The moving average of the CPU cores that this process uses.
    average_cores: f64,
}

impl PeerDelayDetector {
    pub(super) const fn new(election_timeout: Duration) -> Self {
        Self {
            election_timeout,
            state: State::Normal,
            average_cores: 0.0,
        }
    }

    /// Advances the state by `elapsed`. Returns whether this member should transfer the leadership
    /// now, if it is the leader.
    pub(super) fn update(&mut self, now: &Observation, elapsed: Duration) -> bool {
        let evidence = self.find_evidence(now);
        let is_delayed = evidence.is_some();

        let mut episode = match self.state {
            State::Normal => Episode::default(),
            State::Suspected(episode) | State::Slow { episode, .. } => episode,
        };
        episode.score = if is_delayed {
            self.score_limit().min(episode.score + elapsed)
        } else {
            episode.score.saturating_sub(elapsed)
        };

        if now.was_made_leader {
            episode.reason_to_stay = Some(ReasonToStay::ChosenWhileSlow);
        }
        if is_delayed && self.has_just_begun(&episode) {
            self.check_cause(&mut episode, now);
        }
        self.average_cores += LOAD_WEIGHT * (now.cores - self.average_cores);

        self.state = match (std::mem::take(&mut self.state), evidence) {
            _ if episode.score.is_zero() => State::Normal,
            (_, Some(evidence)) if episode.score == self.score_limit() => {
                State::Slow { episode, evidence }
            }
            (State::Slow { evidence, .. }, _) => State::Slow { episode, evidence },
            (State::Normal | State::Suspected(_), _) => State::Suspected(episode),
        };

        is_delayed && self.is_slow() && episode.reason_to_stay.is_none()
    }

    pub(super) const fn is_slow(&self) -> bool {
        matches!(self.state, State::Slow { .. })
    }

    /// If this member is slow, returns the evidence as a text for the log and the web UI.
    pub(super) fn describe(&self, is_leader: bool) -> Option<String> {
        let State::Slow { episode, evidence } = &self.state else {
            return None;
        };

        Some(match episode.reason_to_stay {
            Some(reason) if is_leader => {
                format!("{evidence}; it stays the leader because {reason}")
            }
            _ => evidence.clone(),
        })
    }

    fn score_limit(&self) -> Duration {
        SLOW_AFTER * self.election_timeout
    }

    /// Whether the episode is in its first third. With a short election timeout, this phase is
    /// extended, so that there is time for [`LOAD_SAMPLES`] observations.
    fn has_just_begun(&self, episode: &Episode) -> bool {
        episode.score <= (self.score_limit() / 3).max(LOAD_SAMPLES * ELAPSED_MAX)
    }

    /// Checks whether the cause of a new delay would move to the next leader.
    fn check_cause(&self, episode: &mut Episode, now: &Observation) {
        // CPU starvation and slow links never raise the CPU usage, but more requests do.
        if now.cores >= BUSY_CORES.max(LOAD_FACTOR * self.average_cores) {
            episode.loaded_samples += 1;
        }
        if episode.loaded_samples >= LOAD_SAMPLES {
            episode.reason_to_stay = Some(ReasonToStay::LoadHasRisen);
        }

        let interval = TRANSFER_INTERVAL * self.election_timeout;
        let mut peers = now.peers.values();
        if peers.any(|peer| has_transferred_within(peer, interval)) {
            episode.reason_to_stay = Some(ReasonToStay::PreviousLeaderWasSlow);
        }
    }

    /// Describes the delay, if this observation shows one.
    ///
    /// Only the measurements of the peers count. A starved process sends its own pings in the
    /// moments in which it runs, so its own measurements look normal.
    fn find_evidence(&self, now: &Observation) -> Option<String> {
        // Sending a snapshot can saturate the links of a healthy leader.
        if now.is_sending_snapshot {
            return None;
        }

        let links = now.peers.values().filter_map(|peer| peer.link_to(now.id));
        let delays: Vec<_> = links.map(|link| link.added_delay()).collect();
        let delay = *delays.iter().min()?;
        let peer_round_trips = now.peers.keys().filter_map(|id| round_trip(now, *id));
        let between_peers = peer_round_trips.min()?;

        let threshold = significant_delay(self.election_timeout).max(DELAY_FACTOR * between_peers);
        if delays.len() < now.quorum || delay < threshold {
            return None;
        }

        Some(format!(
            "the round trip from its peers is {} ms above baseline; between the peers it is {} ms",
            delay.as_millis(),
            between_peers.as_millis()
        ))
    }
}
