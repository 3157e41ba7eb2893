//! Decides whether this member is much slower than its peers. Has no clock and does no I/O.
//!
//! Times are multiples of the election timeout, which users raise on slow infrastructure.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use metastore_proto::MemberId;
use metastore_raft_client::peer_health::PeerReport;

/// A member is delayed if its peers wait a twentieth of an election timeout longer for it than they
/// used to, and [`DELAY_FACTOR`] times as long as for each other.
const DELAY_DIVISOR: u32 = 20;
const DELAY_FACTOR: u32 = 8;
/// For how many election timeouts a member must be delayed to count as slow.
const SLOW_AFTER: u32 = 15;
/// Storage is stalled if a write takes an election timeout, and this many times as long as on the
/// peers.
const STORAGE_FACTOR: u32 = 4;
/// How many observations of its storage a member remembers.
const STORAGE_SAMPLES: usize = 16;
/// Storage is frozen, not just slow, if one operation takes this many election timeouts.
const HUNG_AFTER: u32 = 5;
/// For how many election timeouts a member must be unable to serve before it withdraws. It returns
/// after [`RETURN_FACTOR`] times as long without evidence.
const STALLED_AFTER: u32 = 3;
const RETURN_FACTOR: u32 = 4;
/// It may be its clients' only endpoint, so it returns sooner if it has been up to date, and
/// has not waited for its storage, for this many election timeouts.
const RECOVERED_AFTER: u32 = 2;
/// That does not apply if it has had to withdraw again within this many election timeouts.
const RELAPSE_WITHIN: u32 = 60;
/// For how many election timeouts after its storage has recovered, or a snapshot has arrived, a
/// member may stay withdrawn to catch up. If it still lags then, it is merely slow.
const CATCH_UP_WITHIN: u32 = 60;
/// A member hands over at most once in this many election timeouts. If its successor becomes slow
/// within that time, the cause has followed the leadership.
const TRANSFER_INTERVAL: u32 = 30;
/// For this many election timeouts, a member that has handed over is not chosen as a successor.
const INELIGIBLE_FOR: u32 = 600;
/// The load has risen if a member uses this many cores, and [`LOAD_FACTOR`] times its average.
const BUSY_CORES: f64 = 0.25;
const LOAD_FACTOR: f64 = 1.5;
/// In this many observations, so that one expensive request does not count.
const LOAD_SAMPLES: u32 = 3;
/// The weight of one observation in the average load.
const LOAD_WEIGHT: f64 = 0.05;
/// The most time that one observation stands for, so that a pause of this process proves nothing.
const ELAPSED_MAX: Duration = Duration::from_secs(1);

type Reports = BTreeMap<MemberId, PeerReport>;

/// What a member knows at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    pub(super) id: MemberId,
    /// The time since the previous observation.
    pub(super) elapsed: Duration,
    pub(super) quorum: usize,
    pub(super) leader: Option<MemberId>,
    /// Whether this member lacks an entry that a quorum had applied at the previous observation.
    pub(super) is_behind: bool,
    /// How long the oldest write to the log has been pending.
    pub(super) log_delay: Duration,
    /// How long the next committed entry has been waiting to be applied.
    pub(super) apply_delay: Duration,
    /// The CPU cores that this process has used since the previous observation.
    pub(super) cores: f64,
    pub(super) is_sending_snapshot: bool,
    pub(super) is_receiving_snapshot: bool,
    /// Whether the leadership was transferred to this member since the previous observation.
    pub(super) was_made_leader: bool,
    /// The recent reports of the other voters.
    pub(super) peers: Reports,
}

/// What a member must say and do.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// The evidence, while the peers wait much longer for this member than for each other.
    pub(super) peer_delay: Option<String>,
    /// The evidence, while the member must keep clients away.
    pub(super) storage_stall: Option<String>,
    /// The members to hand the leadership to, best first. Usually empty.
    pub(super) successors: Vec<MemberId>,
    /// The detector's part of this member's report.
    pub(super) report: PeerReport,
}

/// A condition with hysteresis: it is raised when its evidence has outweighed the absence of
/// evidence for `limit`, and stays raised until that is used up.
struct Condition {
    limit: Duration,
    /// Time without evidence counts this many times less.
    decay_divisor: u32,
    score: Duration,
    /// The latest evidence, while the condition is raised.
    raised: Option<String>,
}

impl Condition {
    const fn new(limit: Duration, decay_divisor: u32) -> Self {
        Self {
            limit,
            decay_divisor,
            score: Duration::ZERO,
            raised: None,
        }
    }

    fn update(&mut self, evidence: Option<String>, elapsed: Duration) {
        if evidence.is_some() {
            self.score = self.limit.min(self.score + elapsed);
            if self.score == self.limit {
                self.raised = evidence;
            }
        } else {
            self.score = self.score.saturating_sub(elapsed / self.decay_divisor);
            if self.score.is_zero() {
                self.clear();
            }
        }
    }

    fn clear(&mut self) {
        self.score = Duration::ZERO;
        self.raised = None;
    }
}

pub(super) struct Detector {
    election_timeout: Duration,
    may_transfer_leadership: bool,
    slow: Condition,
    /// Why a handover would not help with the present slowness, or is not wanted.
    excuse: Option<&'static str>,
    stalled: Condition,
    storage_delays: VecDeque<Duration>,
    since_slow_storage: Duration,
    recovered_for: Duration,
    /// For how long this member has served since it last withdrew.
    since_return: Option<Duration>,
    average_cores: f64,
    /// The observations of a higher load since the present slowness began.
    loaded_samples: u32,
    since_transfer: Option<Duration>,
}

impl Detector {
    pub(super) fn new(election_timeout: Duration, may_transfer_leadership: bool) -> Self {
        Self {
            election_timeout,
            may_transfer_leadership,
            slow: Condition::new(SLOW_AFTER * election_timeout, 1),
            excuse: None,
            stalled: Condition::new(STALLED_AFTER * election_timeout, RETURN_FACTOR),
            storage_delays: VecDeque::new(),
            since_slow_storage: Duration::ZERO,
            recovered_for: Duration::ZERO,
            since_return: None,
            average_cores: 0.0,
            loaded_samples: 0,
            since_transfer: None,
        }
    }

    pub(super) fn update(&mut self, now: &Observation) -> Verdict {
        let elapsed = now.elapsed.min(ELAPSED_MAX);
        self.since_transfer = self.since_transfer.map(|since| since + now.elapsed);
        if self.storage_delays.len() == STORAGE_SAMPLES {
            self.storage_delays.pop_front();
        }
        self.storage_delays
            .push_back(now.log_delay.max(now.apply_delay));

        let delay = self.delay_evidence(now);
        let is_delayed = delay.is_some();
        self.slow.update(delay, elapsed);
        self.update_excuse(now, is_delayed);
        self.average_cores += LOAD_WEIGHT * (now.cores - self.average_cores);

        let stall = self.stall_evidence(now);
        // Hand over one observation after the withdrawal, so that requests in flight complete.
        let is_stalled = stall.is_some() && self.stalled.raised.is_some();
        self.update_stall(now, stall, elapsed);

        let is_slow = is_delayed && self.slow.raised.is_some() && self.excuse.is_none();
        let successors = if is_slow || is_stalled {
            self.successors(now, is_stalled)
        } else {
            Vec::new()
        };
        if !successors.is_empty() {
            self.since_transfer = Some(Duration::ZERO);
        }

        let excuse = match self.excuse {
            Some(it) if now.leader == Some(now.id) => format!("; it stays the leader, {it}"),
            _ => String::new(),
        };
        Verdict {
            peer_delay: self.slow.raised.clone().map(|evidence| evidence + &excuse),
            storage_stall: self.stalled.raised.clone(),
            successors,
            report: PeerReport {
                storage_delay_ms: millis(self.storage_delay()),
                is_slow: self.slow.raised.is_some(),
                is_behind: now.is_behind,
                is_storage_stalled: self.stalled.raised.is_some(),
                since_transfer_ms: self.since_transfer.map(millis),
                ..PeerReport::default()
            },
        }
    }

    fn storage_delay(&self) -> Duration {
        let longest = self.storage_delays.iter().max();
        longest.copied().unwrap_or_default()
    }

    /// Uses only the measurements of the peers. A starved process sends its own pings while it is
    /// running, so to itself it looks fast.
    fn delay_evidence(&self, now: &Observation) -> Option<String> {
        // A snapshot can fill the links of any leader.
        if now.is_sending_snapshot {
            return None;
        }

        let delays = now.peers.values().filter_map(|peer| peer.link_to(now.id));
        let delays: Vec<_> = delays.map(|link| link.added_delay()).collect();
        let delay = *delays.iter().min()?;
        let others = now.peers.keys().filter_map(|id| round_trip(now, *id));
        let others = others.min()?;

        let threshold = (self.election_timeout / DELAY_DIVISOR).max(DELAY_FACTOR * others);
        (delays.len() >= now.quorum && delay >= threshold).then(|| {
            format!(
                "its peers wait {} ms longer for it than they used to, and {} ms for each other",
                delay.as_millis(),
                others.as_millis()
            )
        })
    }

    /// Looks for a reason to keep the leadership. It holds until the slowness is over.
    fn update_excuse(&mut self, now: &Observation, is_delayed: bool) {
        if self.slow.score.is_zero() {
            self.excuse = None;
            self.loaded_samples = 0;
            return;
        }
        if now.was_made_leader {
            self.excuse = Some("as the leadership was moved to it while it was slow");
        }

        let is_beginning = self.slow.score <= (self.slow.limit / 3).max(LOAD_SAMPLES * ELAPSED_MAX);
        if !(is_delayed && is_beginning) {
            return;
        }

        // Load would follow the leadership to the next member. Starvation and slow links never
        // raise the CPU usage.
        let has_more_load = now.cores >= BUSY_CORES.max(LOAD_FACTOR * self.average_cores);
        if has_more_load {
            self.loaded_samples += 1;
        }
        if self.loaded_samples >= LOAD_SAMPLES {
            self.excuse = Some("as its load has risen, and would follow the leadership");
        }

        let mut peers = now.peers.values();
        if peers.any(|peer| self.has_transferred_within(peer, TRANSFER_INTERVAL)) {
            self.excuse = Some("as the previous leader was slow, too");
        }
    }

    fn update_stall(&mut self, now: &Observation, stall: Option<String>, elapsed: Duration) {
        let was_stalled = self.stalled.raised.is_some();
        self.stalled.update(stall, elapsed);

        let pending = now.log_delay.max(now.apply_delay);
        self.since_slow_storage += elapsed;
        if self.is_storage_slow(now) || now.is_receiving_snapshot {
            self.since_slow_storage = Duration::ZERO;
        }
        self.recovered_for += elapsed;
        if now.is_behind || now.leader.is_none() || !pending.is_zero() {
            self.recovered_for = Duration::ZERO;
        }

        let relapse_within = RELAPSE_WITHIN * self.election_timeout;
        let is_relapse = self.since_return.is_some_and(|it| it < relapse_within);
        let has_recovered = self.recovered_for >= RECOVERED_AFTER * self.election_timeout;
        if was_stalled && has_recovered && !is_relapse {
            self.stalled.clear();
        }

        if self.stalled.raised.is_none() {
            self.since_return = if was_stalled {
                Some(Duration::ZERO)
            } else {
                self.since_return.map(|it| it + elapsed)
            };
        }
    }

    fn is_storage_hung(&self, now: &Observation) -> bool {
        now.log_delay.max(now.apply_delay) >= HUNG_AFTER * self.election_timeout
    }

    fn is_storage_slow(&self, now: &Observation) -> bool {
        now.log_delay >= self.election_timeout || self.is_storage_hung(now)
    }

    fn has_transferred_within(&self, peer: &PeerReport, election_timeouts: u32) -> bool {
        let within = millis(election_timeouts * self.election_timeout);
        peer.since_transfer_ms.is_some_and(|since| since < within)
    }

    fn stall_evidence(&self, now: &Observation) -> Option<String> {
        let mut others: Vec<_> = working_quorum(&now.peers, now.quorum)?
            .map(|peer| Duration::from_millis(peer.storage_delay_ms))
            .collect();
        others.sort();
        let others = others[now.quorum - 1];

        let pending = now.log_delay.max(now.apply_delay);
        let is_slow = self.is_storage_slow(now) && pending >= STORAGE_FACTOR * others;

        let has_evidence = if now.leader == Some(now.id) {
            // A leader serves without its log until its queue is full. Then all writes stop.
            self.is_storage_hung(now) && is_slow && self.may_transfer_leadership
        } else {
            // Once it has withdrawn, a member also has to catch up before it returns.
            let lags = now.is_behind || now.leader.is_none();
            let is_catching_up = self.stalled.raised.is_some()
                && self.since_slow_storage < CATCH_UP_WITHIN * self.election_timeout;
            lags && (is_slow || is_catching_up)
        };
        has_evidence.then(|| {
            format!(
                "it is waiting for its storage, which recently took {} ms, against {} ms on its peers",
                self.storage_delay().as_millis(),
                others.as_millis()
            )
        })
    }

    fn successors(&self, now: &Observation, is_stalled: bool) -> Vec<MemberId> {
        let interval = TRANSFER_INTERVAL * self.election_timeout;
        let is_due = self.since_transfer.is_none_or(|since| since >= interval);
        if !self.may_transfer_leadership || now.leader != Some(now.id) || !is_due {
            return Vec::new();
        }

        let is_fit = |peer: &PeerReport| {
            peer.leader == now.id.0
                && !(peer.is_slow || peer.is_behind || peer.is_storage_stalled)
                && peer.storage_delay_ms < millis(self.election_timeout)
                && (is_stalled || !self.has_transferred_within(peer, INELIGIBLE_FOR))
        };
        let mut candidates: Vec<_> = now
            .peers
            .iter()
            .filter(|(_, peer)| is_fit(peer))
            .filter_map(|(id, _)| Some((round_trip(now, *id)?, *id)))
            .collect();
        candidates.sort();

        // With five voters, some are too far from the others to be an improvement.
        let best = candidates.first().map_or(Duration::ZERO, |(time, _)| *time);
        let limit = self.election_timeout / DELAY_DIVISOR;
        let fastest = now.peers.keys().filter_map(|id| round_trip(now, *id)).min();
        if best > fastest.unwrap_or_default() + limit {
            return Vec::new();
        }
        candidates.retain(|(time, _)| *time <= best + limit);
        candidates.into_iter().map(|(_, id)| id).collect()
    }
}

/// The round trip from a peer to a quorum that does not include this member.
fn round_trip(now: &Observation, peer: MemberId) -> Option<Duration> {
    let links = now
        .peers
        .keys()
        .filter_map(|to| now.peers[&peer].link_to(*to));
    let mut times: Vec<_> = links.map(|link| link.round_trip()).collect();
    times.sort();
    // The peer itself is part of the quorum.
    times.get(now.quorum.checked_sub(2)?).copied()
}

/// The peers that serve clients under the same leader, if they are a quorum.
fn working_quorum(peers: &Reports, quorum: usize) -> Option<impl Iterator<Item = &PeerReport>> {
    let followers_of = move |leader| {
        let peers = peers.values();
        peers.filter(move |peer| peer.leader == leader && leader != 0 && !peer.is_storage_stalled)
    };
    let mut leaders = peers.values().map(|peer| peer.leader);
    let leader = leaders.find(|leader| followers_of(*leader).count() >= quorum)?;
    Some(followers_of(leader))
}

/// The highest index that a working quorum of peers has applied.
pub(super) fn applied_by_quorum(peers: &Reports, quorum: usize) -> Option<u64> {
    let peers = working_quorum(peers, quorum)?;
    let mut applied: Vec<_> = peers.map(|peer| peer.applied_index).collect();
    applied.sort_unstable();
    Some(applied[applied.len() - quorum])
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use metastore_raft_client::peer_health::Link;

    use super::*;

    type Change = fn(&mut Observation);
    /// For how many seconds a change is observed.
    type Phase = (u64, Change);

    const STEP: Duration = Duration::from_millis(500);

    /// Member 1 leads a healthy cluster.
    fn healthy(voters: u64) -> Observation {
        let report = |id| PeerReport {
            leader: 1,
            links: (1..=voters)
                .filter(|to| *to != id)
                .map(|to| Link::new(MemberId(to), ms(1), ms(1)))
                .collect(),
            ..PeerReport::default()
        };
        Observation {
            id: MemberId(1),
            elapsed: STEP,
            quorum: voters as usize / 2 + 1,
            leader: Some(MemberId(1)),
            cores: 0.05,
            peers: (2..=voters).map(|id| (MemberId(id), report(id))).collect(),
            ..Observation::default()
        }
    }

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn peer(now: &mut Observation, id: u64) -> &mut PeerReport {
        now.peers.get_mut(&MemberId(id)).unwrap()
    }

    /// Sets the present and the shortest round trip of the links that `select(from, to)`.
    fn set_links(now: &mut Observation, select: fn(u64, u64) -> bool, time: u64, shortest: u64) {
        for (from, peer) in &mut now.peers {
            for link in peer.links.iter_mut().filter(|it| select(from.0, it.to)) {
                *link = Link::new(MemberId(link.to), ms(time), ms(shortest));
            }
        }
    }

    fn starve(now: &mut Observation) {
        set_links(now, |_, to| to == 1, 360, 1);
    }

    fn follow(now: &mut Observation) {
        now.leader = Some(MemberId(2));
        now.peers.values_mut().for_each(|peer| peer.leader = 2);
    }

    fn stall_follower(now: &mut Observation) {
        follow(now);
        (now.is_behind, now.log_delay) = (true, ms(6000));
    }

    fn run(voters: u64, may_transfer_leadership: bool, phases: &[Phase]) -> Vec<(u64, Verdict)> {
        let mut detector = Detector::new(ms(1000), may_transfer_leadership);
        let mut verdicts = Vec::new();
        for (seconds, change) in phases {
            let mut observation = healthy(voters);
            change(&mut observation);
            for _ in 0..2 * seconds {
                let second = verdicts.len() as u64 / 2;
                verdicts.push((second, detector.update(&observation)));
            }
        }
        verdicts
    }

    /// The second and the target of each handover.
    fn transfers(voters: u64, phases: &[Phase]) -> Vec<(u64, u64)> {
        let verdicts = run(voters, true, phases).into_iter();
        verdicts
            .filter_map(|(second, verdict)| Some((second, verdict.successors.first()?.0)))
            .collect()
    }

    /// The seconds at which the member withdraws, returns, withdraws again, and so on.
    fn stall_changes(voters: u64, phases: &[Phase]) -> Vec<u64> {
        let mut was_stalled = false;
        let mut verdicts = run(voters, true, phases);
        verdicts.retain(|(_, verdict)| {
            let is_stalled = verdict.storage_stall.is_some();
            std::mem::replace(&mut was_stalled, is_stalled) != is_stalled
        });
        verdicts.into_iter().map(|(second, _)| second).collect()
    }

    #[test]
    #[rustfmt::skip]
    fn a_slow_leader_transfers_leadership() {
        let check = |name, voters, phases: &[Phase], expected: &[(u64, u64)]| {
            assert_eq!(transfers(voters, phases), expected, "{name}");
        };

        check("starved", 3, &[(20, starve)], &[(14, 2)]);
        check("rate-limited", 3, &[(80, starve)], &[(14, 2), (44, 2), (74, 2)]);
        check("elected while slow", 3, &[(60, |now| { starve(now); follow(now) }), (5, starve)], &[(60, 2)]);
        check("slow after move-leader", 3, &[(1, |now| now.was_made_leader = true), (20, starve)], &[(15, 2)]);
        check("slow links under steady load", 3,
            &[(60, |now| now.cores = 1.0), (20, |now| { starve(now); now.cores = 1.0 })], &[(74, 2)]);
        check("slow again after a tolerated time", 3,
            &[(20, |now| { starve(now); now.cores = 1.0 }), (20, |_| {}), (20, starve)], &[(54, 2)]);
        check("one expensive request", 3, &[(1, |now| { starve(now); now.cores = 1.0 }), (20, starve)], &[(14, 2)]);
        check("the first peer is behind", 3, &[(20, |now| { starve(now); peer(now, 2).is_behind = true })], &[(14, 3)]);
        check("the first peer has a slow disk", 3,
            &[(20, |now| { starve(now); peer(now, 2).storage_delay_ms = 1000 })], &[(14, 3)]);
        check("the first peer has handed over", 3,
            &[(20, |now| { starve(now); peer(now, 2).since_transfer_ms = Some(100_000) })], &[(14, 3)]);
        check("one of five is down, and one is far", 5, &[(20, |now| {
            starve(now);
            set_links(now, |from, to| to != 1 && (from == 2 || to == 2), 200, 200);
        })], &[(14, 3)]);
        check("frozen log", 3, &[(10, |now| now.log_delay = ms(5000))], &[(3, 2)]);
    }

    #[test]
    #[rustfmt::skip]
    fn the_leadership_stays() {
        let check = |name, voters, phases: &[Phase]| {
            assert_eq!(transfers(voters, phases), [], "{name}");
        };

        check("healthy", 3, &[(600, |_| {})]);
        check("a short episode", 3, &[(14, starve), (60, |_| {})]);
        check("slow half of the time", 3, &[[(5, starve as Change), (5, |_| {})]; 20].concat());
        check("a pause of this process", 3, &[(1, |now| { starve(now); now.elapsed = ms(60_000) })]);
        check("a small delay", 3, &[(600, |now| set_links(now, |_, to| to == 1, 50, 1))]);
        check("all equally slow", 3, &[(600, |now| set_links(now, |_, _| true, 360, 1))]);
        check("a busy machine", 3, &[(600, |now| { set_links(now, |_, _| true, 50, 1); starve(now) })]);
        check("all far apart", 3, &[(600, |now| set_links(now, |_, _| true, 300, 300))]);
        check("the leader is far away", 3, &[(600, |now| set_links(now, |_, to| to == 1, 310, 300))]);
        check("one slow link", 3, &[(600, |now| set_links(now, |from, to| (from, to) == (2, 1), 360, 1))]);
        check("a slow follower", 3, &[(600, |now| set_links(now, |from, to| from == 2 || to == 2, 360, 1))]);
        check("this member follows", 3, &[(600, |now| { starve(now); follow(now) })]);
        check("a snapshot", 3, &[(600, |now| { starve(now); now.is_sending_snapshot = true })]);
        check("a flood", 3, &[(10, |_| {}), (600, |now| { starve(now); now.cores = 0.5 })]);
        check("the cause follows the leader", 3, &[
            (5, |now| { starve(now); peer(now, 2).since_transfer_ms = Some(5000) }),
            (600, starve),
        ]);
        check("move-leader to a slow member", 3, &[
            (60, |now| { starve(now); follow(now) }),
            (1, |now| { starve(now); now.was_made_leader = true }),
            (600, starve),
        ]);
        check("move-leader to a member that is slow most of the time", 3, &[
            (60, |now| { starve(now); follow(now) }),
            (1, |now| now.was_made_leader = true),
            (600, starve),
        ]);
        check("the others need this member", 3, &[(600, |now| { starve(now); now.peers.pop_last(); })]);
        check("two voters", 2, &[(600, starve)]);
        check("one voter", 1, &[(600, |now| now.log_delay = ms(60_000))]);
        check("no peer is fit", 3, &[(600, |now| {
            starve(now);
            peer(now, 2).is_storage_stalled = true;
            peer(now, 3).is_slow = true;
        })]);
        check("peers without measurements", 3,
            &[(600, |now| now.peers.values_mut().for_each(|peer| *peer = PeerReport::default()))]);
        check("a slow disk", 3, &[(600, |now| now.log_delay = ms(4000))]);
    }

    #[test]
    fn with_the_flag_off_a_leader_stays_and_serves() {
        let phases: [Phase; 2] = [(60, starve), (60, |now| now.log_delay = ms(60_000))];
        let verdicts = run(3, false, &phases);

        assert!(
            verdicts
                .iter()
                .any(|(_, verdict)| verdict.peer_delay.is_some())
        );
        for (_, verdict) in verdicts {
            assert!(verdict.successors.is_empty() && verdict.storage_stall.is_none());
        }
    }

    #[test]
    #[rustfmt::skip]
    fn a_storage_stall_begins_and_ends() {
        let check = |name, phases: &[Phase], expected: &[u64]| {
            assert_eq!(stall_changes(3, phases), expected, "{name}");
        };

        check("frozen log", &[(60, stall_follower), (60, follow)], &[2, 61]);
        check("a relapse", &[[(10, stall_follower as Change), (20, follow)]; 2].concat(), &[2, 11, 32, 51]);
        check("a second stall, much later", &[[(10, stall_follower as Change), (90, follow)]; 2].concat(), &[2, 11, 102, 111]);
        check("the disk is still slow", &[(10, stall_follower), (60, |now| { follow(now); now.log_delay = ms(500) })], &[2, 21]);
        check("it lags for another reason", &[(10, stall_follower), (600, |now| { follow(now); now.is_behind = true })], &[2, 81]);
        check("a long snapshot", &[
            (10, stall_follower),
            (600, |now| { follow(now); (now.is_behind, now.is_receiving_snapshot) = (true, true) }),
            (60, follow),
        ], &[2, 611]);
        check("frozen store", &[(60, |now| { follow(now); (now.is_behind, now.apply_delay) = (true, ms(5000)) })], &[2]);
        check("it has lost the leader", &[(60, |now| { stall_follower(now); (now.is_behind, now.leader) = (false, None) })], &[2]);
        check("stalled half of the time", &[[(1, stall_follower as Change), (1, follow)]; 30].concat(), &[6]);
        check("catching up", &[(10, stall_follower), (50, |now| { follow(now); now.is_behind = true }), (60, follow)], &[2, 61]);
        check("the others elect a leader", &[
            (10, stall_follower),
            (3, |now| { stall_follower(now); peer(now, 3).leader = 0 }),
            (10, stall_follower),
        ], &[2]);
        check("the others lose their quorum", &[(10, stall_follower), (60, |now| { stall_follower(now); now.peers.pop_last(); })], &[2, 21]);
    }

    #[test]
    #[rustfmt::skip]
    fn other_problems_are_no_storage_stall() {
        let check = |name, voters, change: Change| {
            assert_eq!(stall_changes(voters, &[(600, change)]), [0; 0], "{name}");
        };

        check("healthy", 3, follow);
        check("starved", 3, |now| { starve(now); follow(now); now.is_behind = true });
        check("a slow disk", 3, |now| { stall_follower(now); now.log_delay = ms(900) });
        check("a leader with a slow disk", 3, |now| now.log_delay = ms(4000));
        check("frozen, but up to date", 3, |now| { stall_follower(now); now.is_behind = false });
        check("catching up from a snapshot", 3, |now| { follow(now); now.is_behind = true });
        check("a large entry", 3, |now| { follow(now); (now.is_behind, now.apply_delay) = (true, ms(4000)) });
        check("all disks are slow", 3, |now| {
            stall_follower(now);
            now.peers.values_mut().for_each(|peer| peer.storage_delay_ms = 2000);
        });
        check("partitioned", 3, |now| { stall_follower(now); now.peers.clear() });
        check("another member is down", 3, |now| { stall_follower(now); now.peers.pop_last(); });
        check("another member has withdrawn", 3, |now| { stall_follower(now); peer(now, 3).is_storage_stalled = true });
        check("the others have no leader", 3, |now| {
            stall_follower(now);
            now.peers.values_mut().for_each(|peer| peer.leader = 0);
        });
        check("the others disagree on the leader", 3, |now| { stall_follower(now); peer(now, 3).leader = 3 });
        check("two voters", 2, stall_follower);
        check("one voter", 1, stall_follower);
    }
}
