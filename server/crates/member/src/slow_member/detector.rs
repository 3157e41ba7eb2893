//! Decides whether this member is much slower than its peers, and what it should do about that.
//!
//! Two independent state machines, [`peer_delay`] and [`storage_stall`], each detect one kind of
//! slowness. Either can ask for a leadership transfer, and this module then chooses the successors.
//! None of them reads a clock or does I/O.
//!
//! Times are multiples of the election timeout, because users raise that timeout on slow
//! infrastructure.

mod peer_delay;
mod storage_stall;

use std::collections::BTreeMap;
use std::time::Duration;

use metastore_proto::MemberId;
use metastore_raft_client::peer_health::PeerReport;

use self::peer_delay::PeerDelayDetector;
use self::storage_stall::StorageStallDetector;

/// A member transfers the leadership at most once in this many election timeouts. If its successor
/// becomes slow within that time, the cause is assumed to move with the leadership.
const TRANSFER_INTERVAL: u32 = 30;
/// A member that has transferred the leadership because it was slow is not chosen as a successor
/// for this many election timeouts, unless the leader's storage has stalled.
const INELIGIBLE_FOR: u32 = 600;
/// The most time that one observation counts for, so that a single long pause of this process does
/// not make it count as slow.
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

impl Observation {
    fn is_leader(&self) -> bool {
        self.leader == Some(self.id)
    }

    /// Whether this member is behind its peers, or has lost contact with the leader.
    const fn is_lagging(&self) -> bool {
        self.is_behind || self.leader.is_none()
    }

    /// How long the oldest log write or apply has been pending.
    fn storage_delay(&self) -> Duration {
        self.log_delay.max(self.apply_delay)
    }
}

/// What a member must report and do after an observation.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    /// The evidence, while the peers wait much longer for this member than for each other.
    pub(super) peer_delay: Option<String>,
    /// The evidence, while this member's storage is stalled and it must not serve clients.
    pub(super) storage_stall: Option<String>,
    /// The members to transfer the leadership to, best first. Empty if no transfer is due.
    pub(super) successors: Vec<MemberId>,
    /// The detector's part of this member's report.
    pub(super) report: PeerReport,
}

pub(super) struct Detector {
    election_timeout: Duration,
    may_transfer_leadership: bool,
    peer_delay: PeerDelayDetector,
    storage_stall: StorageStallDetector,
    /// The time since this detector last asked for a leadership transfer.
    since_transfer: Option<Duration>,
}

impl Detector {
    pub(super) const fn new(election_timeout: Duration, may_transfer_leadership: bool) -> Self {
        Self {
            election_timeout,
            may_transfer_leadership,
            peer_delay: PeerDelayDetector::new(election_timeout),
            storage_stall: StorageStallDetector::new(election_timeout, may_transfer_leadership),
            since_transfer: None,
        }
    }

    pub(super) fn update(&mut self, now: &Observation) -> Verdict {
        self.since_transfer = self.since_transfer.map(|since| since + now.elapsed);

        let elapsed = now.elapsed.min(ELAPSED_MAX);
        let transfer_for_delay = self.peer_delay.update(now, elapsed);
        let transfer_for_stall = self.storage_stall.update(now, elapsed);

        let successors = if transfer_for_delay || transfer_for_stall {
            self.successors(now, transfer_for_stall)
        } else {
            Vec::new()
        };
        if !successors.is_empty() {
            self.since_transfer = Some(Duration::ZERO);
        }

        Verdict {
            peer_delay: self.peer_delay.describe(now.is_leader()),
            storage_stall: self.storage_stall.describe(),
            successors,
            report: PeerReport {
                storage_delay_ms: millis(self.storage_stall.longest_recent_delay()),
                is_slow: self.peer_delay.is_slow(),
                is_behind: now.is_behind,
                is_storage_stalled: self.storage_stall.is_stalled(),
                since_transfer_ms: self.since_transfer.map(millis),
                ..PeerReport::default()
            },
        }
    }

    /// The peers that would be better leaders, best first. Empty if this member is not the leader,
    /// or may not transfer the leadership now.
    fn successors(&self, now: &Observation, is_stalled: bool) -> Vec<MemberId> {
        let interval = TRANSFER_INTERVAL * self.election_timeout;
        let is_due = self.since_transfer.is_none_or(|since| since >= interval);
        if !self.may_transfer_leadership || !now.is_leader() || !is_due {
            return Vec::new();
        }

        let ineligible_for = INELIGIBLE_FOR * self.election_timeout;
        let is_eligible = |peer: &PeerReport| {
            peer.leader == now.id.0
                && !(peer.is_slow || peer.is_behind || peer.is_storage_stalled)
                && peer.storage_delay_ms < millis(self.election_timeout)
                && (is_stalled || !has_transferred_within(peer, ineligible_for))
        };
        let mut candidates: Vec<_> = now
            .peers
            .iter()
            .filter(|(_, peer)| is_eligible(peer))
            .filter_map(|(id, _)| Some((round_trip(now, *id)?, *id)))
            .collect();
        candidates.sort();

        // With five voters, some may be too far from the others to be an improvement.
        let best = candidates.first().map_or(Duration::ZERO, |(time, _)| *time);
        let tolerance = significant_delay(self.election_timeout);
        let fastest = now.peers.keys().filter_map(|id| round_trip(now, *id)).min();
        if best > fastest.unwrap_or_default() + tolerance {
            return Vec::new();
        }

        candidates.retain(|(time, _)| *time <= best + tolerance);
        candidates.into_iter().map(|(_, id)| id).collect()
    }
}

/// The smallest difference between round trips that matters: 5 % of the election timeout.
fn significant_delay(election_timeout: Duration) -> Duration {
    election_timeout / 20
}

/// Whether `peer` has tried to transfer the leadership within `time`, because it was slow.
fn has_transferred_within(peer: &PeerReport, time: Duration) -> bool {
    peer.since_transfer_ms
        .is_some_and(|since| since < millis(time))
}

/// The round trip that `peer` would need as the leader to reach a quorum without this member.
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

/// The peers that serve clients and agree on the leader. `None` if they are fewer than a quorum.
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

    /// Sets the current and the shortest round trip of the links where `select(from, to)` holds.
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
        now.is_behind = true;
        now.log_delay = ms(6000);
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

    /// The second and the target of each leadership transfer.
    fn transfers(voters: u64, phases: &[Phase]) -> Vec<(u64, u64)> {
        let verdicts = run(voters, true, phases).into_iter();
        verdicts
            .filter_map(|(second, verdict)| Some((second, verdict.successors.first()?.0)))
            .collect()
    }

    /// The seconds at which a storage stall begins, ends, begins again, and so on.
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
        check("the first peer was a slow leader", 3,
            &[(20, |now| { starve(now); peer(now, 2).since_transfer_ms = Some(100_000) })], &[(14, 3)]);
        check("one of five is down, and one is far", 5, &[(20, |now| {
            starve(now);
            set_links(now, |from, to| to != 1 && (from == 2 || to == 2), 200, 200);
        })], &[(14, 3)]);
        check("hung log", 3, &[(10, |now| now.log_delay = ms(5000))], &[(3, 2)]);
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
        check("no peer is eligible", 3, &[(600, |now| {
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

        check("hung log", &[(60, stall_follower), (60, follow)], &[2, 61]);
        check("a relapse", &[[(10, stall_follower as Change), (20, follow)]; 2].concat(), &[2, 11, 32, 51]);
        check("a second stall, much later", &[[(10, stall_follower as Change), (90, follow)]; 2].concat(), &[2, 11, 102, 111]);
        check("the disk is still slow", &[(10, stall_follower), (60, |now| { follow(now); now.log_delay = ms(500) })], &[2, 21]);
        check("it lags for another reason", &[(10, stall_follower), (600, |now| { follow(now); now.is_behind = true })], &[2, 81]);
        check("a long snapshot", &[
            (10, stall_follower),
            (600, |now| { follow(now); (now.is_behind, now.is_receiving_snapshot) = (true, true) }),
            (60, follow),
        ], &[2, 611]);
        check("hung store", &[(60, |now| { follow(now); (now.is_behind, now.apply_delay) = (true, ms(5000)) })], &[2]);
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
        check("hung, but up to date", 3, |now| { stall_follower(now); now.is_behind = false });
        check("catching up from a snapshot", 3, |now| { follow(now); now.is_behind = true });
        check("a large entry", 3, |now| { follow(now); (now.is_behind, now.apply_delay) = (true, ms(4000)) });
        check("all disks are slow", 3, |now| {
            stall_follower(now);
            now.peers.values_mut().for_each(|peer| peer.storage_delay_ms = 2000);
        });
        check("partitioned", 3, |now| { stall_follower(now); now.peers.clear() });
        check("another member is down", 3, |now| { stall_follower(now); now.peers.pop_last(); });
        check("another member has stalled", 3, |now| { stall_follower(now); peer(now, 3).is_storage_stalled = true });
        check("the others have no leader", 3, |now| {
            stall_follower(now);
            now.peers.values_mut().for_each(|peer| peer.leader = 0);
        });
        check("the others disagree on the leader", 3, |now| { stall_follower(now); peer(now, 3).leader = 3 });
        check("two voters", 2, stall_follower);
        check("one voter", 1, stall_follower);
    }
}
