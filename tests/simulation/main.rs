//! Deterministic simulation of a whole cluster, in one process and in virtual time.
//!
//! Each seed picks network and disk conditions: latency, packet loss, bandwidth and sync time. It
//! then injects partitions, members that cannot dial each other, crashes, power failures, pauses,
//! slow syncs and applies, storage faults and membership changes. Client histories must stay
//! linearizable, watches must miss no event, and leases must not expire early.
//!
//! Members run the server's real code. Disks, network and clocks are simulated, and clients bypass
//! gRPC and call a member's functions directly. Each member has its own runtime, so that it can be
//! killed or paused at any time.
//!
//! Logs are purged early, so that new and lagging members need snapshots. Those members are then
//! made leader, so that they must forward a received snapshot to other members.
//!
//! A seed replays exactly, and a failure prints the command that replays it. Add `RUST_LOG=info`
//! for the members' logs. `make simulate` explores fresh seeds.

#![allow(missing_docs, clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use metastore_consensus::ConsensusStatus;
use metastore_member::Member as Server;
use metastore_proto::internal::MemberRecord;
use metastore_proto::internal::membership_command::Change as MemberChange;
use metastore_proto::{MemberId, etcdserverpb as pb};
use metastore_tests::linearizability::{Action, History};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

mod administrator;
mod clients;
mod compactions;
mod conditions;
mod damage;
mod invariants;
mod leases;
mod member;
mod network;
mod observer;
mod permissions;
mod replay;
mod slow_storage;
mod stalled_disk;
mod store_disk;
mod version;

use administrator::{MEMBER_ID_MAX, administrator};
use clients::{Shared, client, watch_member, watcher};
use conditions::Conditions;
use damage::{Damage, Victims};
use invariants::Invariants;
use leases::lease_client;
use member::{
    Crash, ELECTION_TIMEOUT_MS, Environment, Member, Request, VirtualTimeRuntime, peer_url,
};
use network::{DialFailure, Network};
use observer::SnapshotCounts;
use replay::Scenario;

/// Number of seeds that `make test` runs by default.
const RUNS: u64 = 1;
/// Every seed that has ever failed. After a code change, a seed may no longer trigger its bug, so
/// each bug also has its own test.
const REGRESSION_SEEDS: &[u64] = &[
    // A leader that had missed the commit of its own removal never exited.
    1573,
    // A failed disk was reported as a violation of Raft's invariants.
    170_501_993_838_227,
    // False positive: the simulation damaged the store of a member that was still recovering the
    // Raft vote it had lost to earlier damage.
    89_453_949_115_933,
    // False positive: the simulation did not record that a member had created its log.
    16_439_274_025_669,
    // A leader exited when it purged entries that it was replicating to a follower that had lost
    // its log.
    731_000_974,
    731_001_295,
    // False positive: after a failed leadership transfer, all clients were waiting for a paused
    // member.
    842_000_553,
    // False positive: a write that was sent to a joining member counted toward the latency of the
    // steady state.
    953_000_742,
    // False positive: the linearizability search timed out.
    959_000_307,
    // A scrub passed between a fatal read error and the exit, so the member did not restart itself.
    71_601_157_344_949,
];
/// How long `make simulate` runs by default.
const DEFAULT_DURATION: Duration = Duration::from_secs(10 * 60);
/// The seed modulo this number selects the scenario, see [`run_scenario`].
const SCENARIOS: u64 = 9;
/// The simulation must detect a Raft log that skips fsync within this many runs. Each run detects
/// that bug with a probability above 50%.
const NO_SYNC_RUNS_MAX: u64 = 40;
const CLIENTS: u32 = 5;
const WATCHERS: u32 = 2;
const LEASE_CLIENTS: u32 = 3;
/// One in this many clusters uses RocksDB, which is slower than the memory engine.
const ROCKSDB_ONE_IN: u64 = 4;
/// The fault injection window, in ticks (milliseconds).
const FAULTS_START: u64 = 1_000;
const FAULTS_END: u64 = 10_000;
/// A healed cluster must recover and converge within this time.
const RECOVERY_TICKS_MAX: u64 = 30_000;
/// Time to settle after the last change in membership or conditions. The simulation shortens the
/// Raft timeouts, so 3 s here equals 10 s with the defaults.
const SETTLING_TICKS: u64 = 3_000;
/// How long the steady state is observed after the cluster has settled.
const STEADY_TICKS: u64 = 2_000;
/// How long the clients pause to leave the cluster idle. The pause is much longer than the leader
/// lease.
const IDLE_TICKS: u64 = 1_000;
/// Number of acknowledged writes that counts as progress.
const PROGRESS_WRITES: u64 = 20;
/// The timeout of a leadership transfer, and the time allowed for recovering from one.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
const TRANSFER_RECOVERY_TICKS: u64 = 4_000;
/// How long a client keeps a watch open on a member that has started to receive a snapshot.
const SNAPSHOT_WATCH_DURATION: Duration = Duration::from_secs(1);

/// An event scheduled for a tick.
#[derive(Clone, Copy, Debug)]
enum Event {
    NextFault,
    HealPartition { from: u64, to: u64, reset: bool },
    Crash { member: u64, kind: Crash },
    Start { member: u64 },
    HealDisk { member: u64 },
    ResumeApply { member: u64 },
    FreeSpace { member: u64 },
    TransferLeadership { to: u64 },
    ResetConnections { one: u64, other: u64 },
}

/// Options of a simulation.
#[derive(Clone, Copy)]
pub(crate) struct SimulationPlan {
    pub(crate) initial_members: u64,
    /// Whether there are random faults.
    pub(crate) has_faults: bool,
    /// Whether the membership changes while random faults are injected.
    pub(crate) changes_members: bool,
    /// Whether there are transient read errors, faults during repairs, and compactions.
    pub(crate) stresses_storage: bool,
    /// How many members are added at the end. Before each addition, the newest voter is made
    /// leader.
    pub(crate) final_additions: u64,
    /// Whether logs acknowledge writes without syncing them.
    pub(crate) skips_sync: bool,
    /// Network and disk conditions. If `None`, they are chosen at random.
    pub(crate) conditions: Option<Conditions>,
}

const RANDOM_FAULTS: SimulationPlan = SimulationPlan {
    initial_members: 3,
    has_faults: true,
    changes_members: true,
    stresses_storage: false,
    final_additions: 2,
    skips_sync: false,
    conditions: None,
};
/// Scales up a cluster that has been in use, as the Kubernetes operator does.
const SCALE_UP: SimulationPlan = SimulationPlan {
    initial_members: 1,
    has_faults: false,
    changes_members: false,
    stresses_storage: false,
    final_additions: 4,
    skips_sync: false,
    conditions: Some(Conditions::IDEAL),
};
/// Three members without random faults, for scripted tests.
const SLOW_DISKS: SimulationPlan = SimulationPlan {
    initial_members: 3,
    has_faults: false,
    changes_members: false,
    stresses_storage: false,
    final_additions: 0,
    skips_sync: false,
    conditions: Some(Conditions::SLOW_DISKS),
};
/// Three members with a fast network and fast disks.
const IDEAL: SimulationPlan = SimulationPlan {
    conditions: Some(Conditions::IDEAL),
    ..SLOW_DISKS
};

/// Three members with links slow enough that a snapshot takes a while.
const LOW_BANDWIDTH: SimulationPlan = SimulationPlan {
    conditions: Some(Conditions::LOW_BANDWIDTH),
    ..SLOW_DISKS
};

struct Simulation {
    tick: u64,
    random: StdRng,
    /// Decides which members cannot dial each other, or `None` if all can throughout the run.
    dial_faults: Option<StdRng>,
    /// Decides when syncs are slow and applies pause.
    slow_storage_faults: StdRng,
    initial_members: u64,
    has_faults: bool,
    stresses_storage: bool,
    conditions: Conditions,
    network: Network,
    members: BTreeMap<u64, Member>,
    clients: VirtualTimeRuntime,
    shared: Arc<Shared>,
    events: BTreeMap<u64, Vec<Event>>,
    failures: Arc<Mutex<Vec<String>>>,
    snapshots: Arc<SnapshotCounts>,
    last_snapshot_receiver: Option<u64>,
    invariants: Arc<Invariants>,
    /// Number of members that were upgraded after exiting on a command from a newer version.
    upgrades: u64,
    /// Members whose storage may be corrupted, each listed as many times as it may still be
    /// corrupted.
    corruption_targets: Vec<u64>,
    /// Number of fault, recovery and lifecycle events logged so far.
    logged_events: u64,
}

impl Simulation {
    fn new(seed: u64, plan: SimulationPlan) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let conditions = plan
            .conditions
            .unwrap_or_else(|| Conditions::sample(&mut random));
        println!("{conditions:?}");

        let environment = Environment {
            conditions,
            network: Network::new(seed, conditions),
            endpoints: Arc::new((1..=MEMBER_ID_MAX).map(|id| (id, Arc::default())).collect()),
            failures: Arc::default(),
            lease_expiries: Arc::default(),
            snapshots: Arc::default(),
            invariants: Arc::default(),
            engine: match seed % ROCKSDB_ONE_IN {
                0 => "rocksdb",
                _ => "memory",
            },
            skips_sync: plan.skips_sync,
            compacts: plan.stresses_storage,
            failing_applies: Arc::default(),
        };

        let mut members = BTreeMap::new();
        for id in 1..=MEMBER_ID_MAX {
            let directory = env::temp_dir().join(id.to_string());
            members.insert(id, Member::new(id, directory, environment.clone(), seed));
        }
        let Environment {
            network,
            failures,
            lease_expiries,
            snapshots,
            invariants,
            ..
        } = environment;

        let endpoints = members
            .values()
            .map(|member| member.endpoint.clone())
            .collect();
        let shared = Arc::new(Shared::new(endpoints, lease_expiries, failures.clone()));

        let clients = VirtualTimeRuntime::new(0);
        for id in 0..CLIENTS {
            clients.runtime.spawn(client(shared.clone(), id, seed));
        }
        for id in 0..WATCHERS {
            clients.runtime.spawn(watcher(shared.clone(), id, seed));
        }
        for id in 0..LEASE_CLIENTS {
            clients
                .runtime
                .spawn(lease_client(shared.clone(), id, seed));
        }

        clients
            .runtime
            .spawn(administrator(shared.clone(), plan, seed));
        if plan.stresses_storage {
            shared.compacts.store(true, Ordering::Relaxed);
            clients
                .runtime
                .spawn(compactions::compactor(shared.clone(), seed));
        }
        if plan.has_faults && random.random_bool(0.5) {
            shared.changing_permissions.store(true, Ordering::Relaxed);
            clients
                .runtime
                .spawn(permissions::change_permissions(shared.clone(), seed));
        }

        let initial_members: Vec<u64> = (1..=plan.initial_members).collect();
        for id in &initial_members {
            let member = members.get_mut(id).unwrap();
            member.configure(&initial_members, true);
            member.start(0);
        }

        let mut dial_faults = StdRng::seed_from_u64(seed.rotate_left(32));
        let dial_faults = dial_faults.random_bool(0.5).then_some(dial_faults);

        let first_fault = plan
            .has_faults
            .then(|| (FAULTS_START, vec![Event::NextFault]));
        Self {
            tick: 0,
            random,
            dial_faults,
            slow_storage_faults: StdRng::seed_from_u64(!seed),
            initial_members: plan.initial_members,
            has_faults: plan.has_faults,
            stresses_storage: plan.stresses_storage,
            conditions,
            network,
            members,
            clients,
            shared,
            events: first_fault.into_iter().collect(),
            failures,
            snapshots,
            last_snapshot_receiver: None,
            invariants,
            upgrades: 0,
            corruption_targets: Vec::new(),
            logged_events: 0,
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.tick += 1;
        replay::set_time(self.tick);
        self.shared
            .lease_expiries
            .now
            .store(self.tick, Ordering::Relaxed);
        for event in self.events.remove(&self.tick).unwrap_or_default() {
            self.handle_event(event);
        }
        self.network.tick(self.tick);
        for member in self.members.values() {
            member.run_until(self.tick);
        }
        self.clients.run_until(self.tick);
        self.apply_membership_changes();
        self.upgrade_stopped_members();
        self.restart_for_repairs();
        self.react_to_snapshots_and_votes();
        match self.failures.lock().first() {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    /// Starts new members, and stops those that have been notified of their removal.
    fn apply_membership_changes(&mut self) {
        let pending_starts = std::mem::take(&mut *self.shared.membership.pending_starts.lock());
        for (id, initial_cluster) in pending_starts {
            let member = self.members.get_mut(&id).unwrap();
            if !member.exists() {
                member.configure(&initial_cluster, false);
                self.schedule(1, 300, Event::Start { member: id });
            }
        }
        let must_stop = |member: &&Member| {
            member.removal_notified.load(Ordering::Relaxed) && !member.is_removed
        };
        let removed: Vec<u64> = self
            .members
            .values()
            .filter(must_stop)
            .map(|member| member.id)
            .collect();
        for id in removed {
            self.log_event(format!("{id} exits: it was removed"));
            if !self.shared.membership.removals.lock().contains(&id) {
                let failure =
                    format!("member {id} exited as removed, but its removal was never requested");
                self.failures.lock().push(failure);
            }
            let member = self.members.get_mut(&id).unwrap();
            member.is_removed = true;
            member.crash(Crash::Killed);
        }
    }

    /// Upgrades and restarts members that exited because they could not apply a command from a
    /// newer server version.
    fn upgrade_stopped_members(&mut self) {
        for id in 1..=MEMBER_ID_MAX {
            let Member {
                version,
                crash_pending,
                ..
            } = &self.members[&id];
            if !version.needs_upgrade.swap(false, Ordering::Relaxed) {
                continue;
            }
            version.is_newer.store(true, Ordering::Relaxed);
            if !crash_pending.swap(true, Ordering::Relaxed) {
                self.handle_event(Event::Crash {
                    member: id,
                    kind: Crash::Killed,
                });
            }
            self.upgrades += 1;
            self.log_event(format!(
                "{id} exited on a command from a newer version, and was upgraded"
            ));
        }
    }

    fn restart_for_repairs(&mut self) {
        for id in 1..=MEMBER_ID_MAX {
            let member = self.members.get_mut(&id).unwrap();
            let Some((restart, error)) = member.exit.lock().take() else {
                continue;
            };
            if member.is_removed || member.crash_pending.swap(true, Ordering::Relaxed) {
                continue;
            }

            // A repair recovers the member's Raft vote. Restarting an unfinished repair may lose
            // the vote again.
            if member.health.kind_under_repair().is_some() {
                self.invariants.vote_may_be_lost(id);
            }
            if member.shut_down(restart, &error) {
                self.log_event(format!("{id} restarts to verify or repair its storage"));
                self.handle_event(Event::Start { member: id });
                self.disturb_repair(id);
            } else {
                self.handle_exit(id, &error);
            }
        }
    }

    /// Starts watchers and injects faults in windows that random timing rarely hits: during a
    /// snapshot transfer, and right after a vote is persisted.
    fn react_to_snapshots_and_votes(&mut self) {
        let has_faults = self.has_faults && self.tick < FAULTS_END;

        let receivers = std::mem::take(&mut *self.snapshots.receivers.lock());
        for member in receivers {
            self.last_snapshot_receiver = Some(member);
            self.clients.runtime.spawn(watch_member(
                self.shared.clone(),
                member,
                1,
                SNAPSHOT_WATCH_DURATION,
            ));

            let any_member = self
                .running()
                .choose(&mut self.random)
                .copied()
                .unwrap_or(member);
            let event = match self.random.random_range(0..6) {
                _ if !has_faults => continue,
                0 => Event::TransferLeadership { to: member },
                1 => Event::TransferLeadership { to: any_member },
                2 => Event::Crash {
                    member,
                    kind: Crash::PowerLost,
                },
                _ => continue,
            };
            self.schedule(1, 400, event);
        }

        let new_votes = std::mem::take(&mut *self.invariants.new_votes.lock());
        for member in new_votes {
            if has_faults && self.tick >= FAULTS_START && self.random.random_bool(0.05) {
                self.handle_event(Event::Crash {
                    member,
                    kind: Crash::PowerLost,
                });
            }
        }
    }

    /// Requests a leadership transfer on every running member. Only the leader acts on it.
    fn transfer_leadership(&mut self, to: u64) {
        self.log_event(format!("transfer leadership to {to}"));
        let to = MemberId(to);
        for id in self.running() {
            drop(self.spawn_on(id, move |member| {
                let consensus = member.replication.consensus.clone();
                Box::pin(async move { consensus.transfer_leader(to, TRANSFER_TIMEOUT).await })
            }));
        }
    }

    fn step_until(
        &mut self,
        description: &str,
        mut done: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), String> {
        let deadline = self.tick + RECOVERY_TICKS_MAX;
        while !done(self) {
            if self.tick >= deadline {
                return Err(format!(
                    "timed out after {RECOVERY_TICKS_MAX} ms waiting until {description}"
                ));
            }
            self.step()?;
        }
        Ok(())
    }

    fn schedule(&mut self, delay_min: u64, delay_max: u64, event: Event) {
        let at = self.tick + self.random.random_range(delay_min..=delay_max);
        self.events.entry(at).or_default().push(event);
    }

    fn log_event(&mut self, description: String) {
        println!("{:>6} {description}", self.tick);
        replay::record(description);
        self.logged_events += 1;
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::NextFault => {
                if self.tick < FAULTS_END {
                    self.inject_fault();
                    self.inject_dial_fault();
                    self.inject_slow_storage();
                    if !self.corruption_targets.is_empty() && self.random.random_bool(0.3) {
                        self.damage_random_member();
                    }
                    if self.stresses_storage && self.random.random_bool(0.25) {
                        self.inject_read_errors();
                    }
                    self.schedule(100, 900, Event::NextFault);
                }
            }
            Event::HealPartition { from, to, reset } => {
                self.log_event(format!("heal {from} -> {to}, reset: {reset}"));
                self.network.heal(from, to, reset);
            }
            Event::Crash { member, .. } if !self.members[&member].is_up() => {}
            Event::Crash { member, kind } => {
                self.log_event(format!("crash {member}: {kind:?}"));
                self.members.get_mut(&member).unwrap().crash(kind);
                // Sometimes restart quickly, so that the member returns while an election or write
                // is still in progress.
                let delay_max = if self.random.random_bool(0.25) {
                    20
                } else {
                    1_500
                };
                self.schedule(1, delay_max, Event::Start { member });
            }
            Event::Start { member } if self.members[&member].is_removed => {}
            Event::Start { member } => {
                self.log_event(format!("start {member}"));
                let tick = self.tick;
                self.members.get_mut(&member).unwrap().start(tick);
            }
            Event::HealDisk { member } => {
                self.members[&member].set_disk_latency(0);
            }
            Event::ResumeApply { member } => {
                self.members[&member].is_apply_paused.send_replace(false);
            }
            Event::FreeSpace { member } => self.members[&member].disk.set_capacity(None),
            Event::ResetConnections { one, other } => {
                self.log_event(format!("reset the connections between {one} and {other}"));
                self.network.reset(one, other);
            }
            Event::TransferLeadership { to } => self.transfer_leadership(to),
        }
    }

    fn inject_fault(&mut self) {
        let up: Vec<u64> = self.running();
        if up.is_empty() {
            return;
        }

        let id = up[self.random.random_range(0..up.len())];
        let exists = |other: &&Member| other.id != id && other.exists();
        let others: Vec<u64> = self
            .members
            .values()
            .filter(exists)
            .map(|other| other.id)
            .collect();

        match self.random.random_range(0..10) {
            0 => {
                self.log_event(format!("isolate {id}"));
                let pairs = others
                    .into_iter()
                    .flat_map(|other| [(id, other), (other, id)])
                    .collect();
                self.partition(pairs);
            }
            1 => {
                self.log_event(format!("block traffic to {id}"));
                self.partition(others.into_iter().map(|other| (other, id)).collect());
            }
            2 => {
                self.log_event(format!("block traffic from {id}"));
                self.partition(others.into_iter().map(|other| (id, other)).collect());
            }
            3 => {
                let other = up[self.random.random_range(0..up.len())];
                self.log_event(format!("partition {id} -> {other}"));
                self.partition(vec![(id, other)]);
            }
            4 => self.crash_member(id),
            5 => {
                for _ in 0..self.random.random_range(1..=30) {
                    if let Some(other) = others.choose(&mut self.random).copied() {
                        self.schedule(1, 600, Event::ResetConnections { one: id, other });
                    }
                }
            }
            6 => {
                let until = self.tick + self.random.random_range(50..=2_000);
                self.log_event(format!("pause {id} until {until}"));
                self.members.get_mut(&id).unwrap().paused_until = until;
            }
            7 => {
                self.log_event(format!(
                    "{id} is upgraded and proposes a command that older versions cannot apply"
                ));
                self.propose_newer_version_command(id);
            }
            8 => {
                // Slow down the disks first, so that many writes are in flight when the power
                // fails.
                self.log_event("all disks become slow, and then all members lose power".into());
                let delay = self.random.random_range(1..=200);
                for member in up {
                    self.members[&member].set_disk_latency(100);
                    self.schedule(
                        delay,
                        delay,
                        Event::Crash {
                            member,
                            kind: Crash::PowerLost,
                        },
                    );
                    self.schedule(delay, delay, Event::HealDisk { member });
                }
            }
            _ => {
                let delay = self.random.random_range(5..=150);
                self.log_event(format!("disk of {id} is slow: {delay} ms"));
                self.members[&id].set_disk_latency(delay);
                self.schedule(200, 1_500, Event::HealDisk { member: id });
            }
        }
    }

    /// Sometimes makes one member unable to dial another, or lifts all such blocks. One direction
    /// is enough for everything, so [`Self::heal`] leaves the blocks in place, and the cluster must
    /// pass the checks of a healthy one with them.
    fn inject_dial_fault(&mut self) {
        let running = self.running();
        let Some(random) = &mut self.dial_faults else {
            return;
        };
        if random.random_bool(0.1) {
            self.log_event("all members can dial each other".into());
            return self.network.allow_all_dials();
        }

        let pair: Vec<u64> = running.sample(random, 2).copied().collect();
        let [from, to] = pair[..] else {
            return;
        };
        // A member can offer connections only to members that it knows. It may have missed the
        // addition of one that joined after it.
        let is_known = from < to || from <= self.initial_members;
        if is_known && random.random_bool(0.5) {
            let failure = if random.random_bool(0.5) {
                DialFailure::Refused
            } else {
                DialFailure::Dropped
            };
            self.log_event(format!("{from} cannot dial {to}: {failure:?}"));
            self.network.block_dials(from, to, failure);
        }
    }

    /// Upgrades a member. If it is the leader, it appends a command that older members cannot
    /// apply.
    fn propose_newer_version_command(&self, id: u64) {
        let Member {
            version,
            crash_pending,
            ..
        } = &self.members[&id];
        if crash_pending.load(Ordering::Relaxed) {
            return;
        }
        version.is_newer.store(true, Ordering::Relaxed);
        drop(self.spawn_on(id, |member| {
            let consensus = member.replication.consensus.clone();
            Box::pin(async move { consensus.propose(version::newer_version_command()).await })
        }));
    }

    fn partition(&mut self, pairs: Vec<(u64, u64)>) {
        let duration = self.random.random_range(100..=3_000);
        let reset = self.random.random_bool(0.5);
        for (from, to) in pairs {
            self.network.partition(from, to);
            self.schedule(duration, duration, Event::HealPartition { from, to, reset });
        }
    }

    fn crash_member(&mut self, id: u64) {
        let member = &self.members[&id];
        if !member.is_up() || member.crash_pending.swap(true, Ordering::Relaxed) {
            return;
        }
        if self.random.random_bool(0.4) {
            self.handle_event(Event::Crash {
                member: id,
                kind: Crash::Killed,
            });
            return;
        }
        // Power usually fails mid-write, so the process sees I/O errors before it dies.
        let operations = self.random.random_range(1..=6);
        self.members[&id].disk.lose_power_at_operation(operations);
        self.log_event(format!(
            "{id} will lose power after {operations} disk operations"
        ));
        self.schedule(
            1,
            40,
            Event::Crash {
                member: id,
                kind: Crash::PowerLost,
            },
        );
    }

    fn heal(&mut self) {
        self.log_event("heal".into());
        self.network.heal_all();
        for member in self.members.values_mut() {
            member.paused_until = 0;
            member.set_disk_latency(0);
            member.disk.fail_reads(0);
            member.environment.failing_applies.lock().clear();
            member.version.is_newer.store(true, Ordering::Relaxed);
        }
    }

    fn running(&self) -> Vec<u64> {
        let up = |member: &&Member| member.endpoint.lock().is_some();
        self.members
            .values()
            .filter(up)
            .map(|member| member.id)
            .collect()
    }

    /// Runs a closure on each of these members, which must be up.
    fn invoke_all<T: Send + 'static>(
        &mut self,
        members: &[u64],
        run: fn(Arc<Server>) -> BoxFuture<'static, T>,
    ) -> Result<Vec<T>, String> {
        let replies: Vec<_> = members.iter().map(|id| self.spawn_on(*id, run)).collect();
        replies
            .into_iter()
            .map(|reply| self.wait_for(reply))
            .collect()
    }

    /// Spawns a closure on a member. A member that is down never responds.
    fn spawn_on<T: Send + 'static>(
        &self,
        id: u64,
        run: impl FnOnce(Arc<Server>) -> BoxFuture<'static, T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (reply, receiver) = oneshot::channel();
        let request: Request = Box::new(move |member| {
            Box::pin(async move {
                // If the member crashes meanwhile, the caller times out.
                let _ = reply.send(run(member).await);
            })
        });
        if let Some(endpoint) = &*self.members[&id].endpoint.lock() {
            let _ = endpoint.send(request);
        }
        receiver
    }

    fn step_for(&mut self, ticks: u64) -> Result<(), String> {
        let end = self.tick + ticks;
        while self.tick < end {
            self.step()?;
        }
        Ok(())
    }

    fn wait_for<T>(&mut self, mut reply: oneshot::Receiver<T>) -> Result<T, String> {
        let mut result = None;
        self.step_until("a member responds", |_| {
            result = reply.try_recv().ok();
            result.is_some()
        })?;
        result.ok_or_else(|| "no response".to_owned())
    }

    /// Steps until this many more writes are acknowledged.
    fn wait_for_writes(&mut self, writes: u64) -> Result<(), String> {
        let target = self.shared.acknowledged_writes.load(Ordering::Relaxed) + writes;
        self.step_until("the cluster accepts writes", |sim| {
            sim.shared.acknowledged_writes.load(Ordering::Relaxed) >= target
        })
    }

    /// Waits until the cluster accepts writes, and returns its leader.
    fn wait_for_leader(&mut self) -> Result<u64, String> {
        self.wait_for_writes(PROGRESS_WRITES)?;
        let leaders = self.invoke_all(&self.running(), |member| {
            Box::pin(async move { member.replication.leader().map(|id| id.0) })
        })?;
        leaders
            .into_iter()
            .flatten()
            .next()
            .ok_or_else(|| "no member knows a leader".to_owned())
    }

    /// Commits no-ops until the leader has purged the log entries that a stopped or partitioned
    /// follower needs.
    fn purge_log(&mut self, leader: u64) -> Result<(), String> {
        let committed = self.spawn_on(leader, |member| {
            Box::pin(async move {
                let credentials = clients::root();
                let propose = |_| {
                    member
                        .keyspace
                        .propose(pb::LeaseCheckpointRequest::default(), &credentials)
                };
                futures::future::join_all((0..member::ENTRIES_UNTIL_PURGED).map(propose)).await;
            })
        });
        self.wait_for(committed)?;
        self.wait_for_writes(2 * PROGRESS_WRITES)
    }

    fn change_members(
        &self,
        id: u64,
        change: MemberChange,
    ) -> oneshot::Receiver<Result<(), String>> {
        self.spawn_on(id, move |member| {
            Box::pin(async move {
                member
                    .change_members(change)
                    .await
                    .map(drop)
                    .map_err(|error| error.to_string())
            })
        })
    }

    /// Injects the faults, heals them, and runs all checks. Returns a summary.
    fn run(&mut self) -> Result<String, String> {
        let result = self.run_and_check();
        if result.is_err() {
            for id in self.running() {
                let status = self.invoke_all(&[id], |member| {
                    Box::pin(async move { member.replication.consensus.status() })
                });
                println!("member {id}: {status:?}");
            }
        }
        result
    }

    fn run_and_check(&mut self) -> Result<String, String> {
        while self.tick < FAULTS_END {
            self.step()?;
        }
        self.shared.membership.stop.store(true, Ordering::Relaxed);
        self.heal();
        // Members that are down restart at their scheduled time.
        self.step_until("all faults are healed", |sim| {
            sim.events.is_empty() && sim.shared.membership.pending_starts.lock().is_empty()
        })?;
        self.heal();
        if !self.wait_for_progress_if_possible()? {
            self.check_only_damaged_members_were_repaired()?;
            return Ok("too many members are damaged for a quorum".to_owned());
        }
        self.wait_until_healthy()?;
        self.step_until("the healed cluster grows", |sim| {
            sim.shared.membership.finished.load(Ordering::Relaxed)
        })?;
        self.step_until("the last permission change completes", |sim| {
            !sim.shared.changing_permissions.load(Ordering::Relaxed)
        })?;
        self.check_steady_state()?;
        self.stop_and_check()
    }

    /// Stops the clients, and checks their history.
    fn stop_and_check(&mut self) -> Result<String, String> {
        self.shared.membership.stop.store(true, Ordering::Relaxed);
        self.shared.stop.store(true, Ordering::Relaxed);
        self.check_only_damaged_members_were_repaired()?;
        // Each client holds a reference to `shared`, so a count of 1 means that all clients have
        // exited.
        self.step_until("the clients exit and their watches catch up", |sim| {
            Arc::strong_count(&sim.shared) == 1
        })?;
        self.step_until("all leases have expired", |sim| {
            sim.shared.lease_expiries.live_count() == 0
        })?;
        self.shared.lease_expiries.check()?;
        let members = self.wait_for_convergence()?;
        self.compare_members(&members)?;
        self.write_via_each(&members)?;
        let removed = self.check_member_list(members[0])?;
        // A member that was down during its removal must dial a peer to learn of it.
        self.network.allow_all_dials();
        self.wait_for_removed_members_to_exit(&members, &removed)?;
        self.check_history(members[0])
    }

    /// Under stable conditions, the cluster must keep its leader and meet the latency bound, even
    /// after an idle period.
    fn check_steady_state(&mut self) -> Result<(), String> {
        self.step_for(SETTLING_TICKS)?;
        self.shared.is_steady.store(true, Ordering::Relaxed);
        let term = self.highest_term()?;
        self.check_write_latency(self.conditions.write_ticks_max())?;
        self.shared.pause.store(true, Ordering::Relaxed);
        self.step_for(IDLE_TICKS)?;
        self.shared.pause.store(false, Ordering::Relaxed);
        self.check_write_latency(self.conditions.first_write_ticks_max())?;
        match self.highest_term()? {
            new_term if new_term == term => Ok(()),
            new_term => Err(format!(
                "the term rose from {term} to {new_term} in the steady state"
            )),
        }
    }

    /// Lets the clients write for a while. Fails if one write takes longer than `limit`.
    fn check_write_latency(&mut self, limit: u64) -> Result<(), String> {
        self.shared.max_write_latency_ms.store(0, Ordering::Relaxed);
        self.step_for(STEADY_TICKS)?;
        match self.shared.max_write_latency_ms.load(Ordering::Relaxed) {
            0 => Err(format!("no write in {STEADY_TICKS} ms")),
            slowest if slowest > limit => {
                Err(format!("a write took {slowest} ms, the limit is {limit}"))
            }
            _ => Ok(()),
        }
    }

    /// Waits until a write through each of these members has succeeded.
    fn write_via_each(&mut self, members: &[u64]) -> Result<(), String> {
        let results = self.invoke_all(members, |member| {
            Box::pin(async move {
                let request = pb::LeaseCheckpointRequest::default();
                let root = clients::root();
                while member
                    .keyspace
                    .propose(request.clone(), &root)
                    .await
                    .is_err()
                {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            })
        });
        results.map(drop)
    }

    fn highest_term(&mut self) -> Result<u64, String> {
        let terms = self.invoke_all(&self.running(), |member| {
            Box::pin(async move { member.replication.consensus.term().0 })
        })?;
        Ok(terms.into_iter().max().unwrap_or_default())
    }

    /// Waits until all members have applied the same log, and all pending promotions are done.
    fn wait_for_convergence(&mut self) -> Result<Vec<u64>, String> {
        let deadline = self.tick + RECOVERY_TICKS_MAX;
        loop {
            let running = self.running();
            let states = self.invoke_all(&running, |member| {
                Box::pin(async move {
                    let member_list = member.member_list.current();
                    let voters = member_list.voters().map(MemberRecord::id);
                    (
                        member.replication.consensus.status(),
                        voters.collect::<BTreeSet<_>>(),
                    )
                })
            })?;
            let (states, voters): (Vec<_>, Vec<_>) = states.into_iter().unzip();
            let voters: BTreeMap<u64, _> = running.iter().copied().zip(voters).collect();
            let states: BTreeMap<u64, _> = running.into_iter().zip(states).collect();

            let leaders = states
                .iter()
                .filter(|(id, status)| status.is_leader && voters[id] == status.voters)
                .map(|(_, status)| status);
            if let Some(leader) = leaders.max_by_key(|status| status.term) {
                let members: Vec<u64> = leader
                    .voters
                    .union(&leader.learners)
                    .map(|id| id.0)
                    .collect();
                let is_caught_up = |id| {
                    states.get(id).is_some_and(|status| {
                        status.last_log == leader.last_log && status.applied == leader.last_log
                    })
                };
                if members.iter().all(is_caught_up) {
                    return Ok(members);
                }
            }

            if self.tick > deadline {
                return Err(format!("members did not converge: {states:#?}"));
            }
        }
    }

    fn compare_members(&mut self, members: &[u64]) -> Result<(), String> {
        let hashes = self.invoke_all(members, |member| {
            Box::pin(async move {
                let reader = member.keyspace.reader();
                while reader
                    .collect_garbage_step(compactions::DELETE_REVISIONS)
                    .unwrap()
                {}
                let hash = reader
                    .hash_kv(0)
                    .expect("the current revision can be hashed");
                let engine_hash = reader.hash().expect("the engine is readable");
                (
                    hash.hash,
                    hash.revision,
                    engine_hash,
                    member.keyspace.auth().revision(),
                )
            })
        })?;
        replay::record(&hashes);
        if hashes.iter().any(|hash| *hash != hashes[0]) {
            return Err(format!("hashes differ: {hashes:?}"));
        }
        Ok(())
    }

    /// Checks that the member list matches Raft's membership and reflects every acknowledged
    /// change. Returns the removed members.
    fn check_member_list(&mut self, member: u64) -> Result<BTreeSet<MemberId>, String> {
        let mut replies = self.invoke_all(&[member], |member| {
            Box::pin(async move {
                (
                    member.member_list.current(),
                    member.replication.consensus.status(),
                )
            })
        })?;
        let (member_list, status) = replies.remove(0);

        let voters: BTreeSet<MemberId> = member_list.voters().map(MemberRecord::id).collect();
        let learners = member_list
            .members
            .values()
            .filter(|member| member.is_learner);
        let learners: BTreeSet<MemberId> = learners.map(MemberRecord::id).collect();
        if voters != status.voters || learners != status.learners {
            return Err(format!("{member_list:?} does not match {status:?}"));
        }

        let was_added =
            |id| member_list.members.contains_key(&id) || member_list.removed.contains(&id);
        for change in &*self.shared.membership.acknowledged.lock() {
            let is_applied = match change {
                MemberChange::Add(member) => was_added(member.id()),
                MemberChange::Promote(id) => {
                    voters.contains(&MemberId(*id)) || member_list.removed.contains(&MemberId(*id))
                }
                MemberChange::Remove(id) => member_list.removed.contains(&MemberId(*id)),
                MemberChange::ForceSingle(_) => false,
            };
            if !is_applied {
                return Err(format!(
                    "acknowledged change {change:?} was lost: {member_list:?}"
                ));
            }
        }
        Ok(member_list.removed.clone())
    }

    /// Waits for removed members to exit. Skips any whose known peers are all removed too: no peer
    /// can notify it.
    fn wait_for_removed_members_to_exit(
        &mut self,
        members: &[u64],
        removed: &BTreeSet<MemberId>,
    ) -> Result<(), String> {
        let still_running: Vec<u64> = self
            .running()
            .into_iter()
            .filter(|id| removed.contains(&MemberId(*id)))
            .collect();
        let states = self.invoke_all(&still_running, |member| {
            Box::pin(async move { member.replication.consensus.status() })
        })?;
        let knows_current_member = |status: &ConsensusStatus| {
            let mut known = status.voters.union(&status.learners);
            known.any(|id| members.contains(&id.0))
        };
        let must_exit: Vec<u64> = still_running
            .into_iter()
            .zip(&states)
            .filter(|(_, status)| knows_current_member(status))
            .map(|(id, _)| id)
            .collect();
        let description = format!("the removed members {must_exit:?} exit");
        self.step_until(&description, |sim| {
            must_exit.iter().all(|id| sim.members[id].is_removed)
        })
    }

    fn check_history(&mut self, member: u64) -> Result<String, String> {
        let archived = compactions::archived_revision(&self.shared);
        let newest = self.spawn_on(member, move |member| {
            Box::pin(async move { compactions::events_after(&member, archived) })
        });
        let mut events = std::mem::take(&mut *self.shared.archived_events.lock());
        events.extend(self.wait_for(newest)?);

        let operations = std::mem::take(&mut *self.shared.operations.lock());
        let watches = std::mem::take(&mut *self.shared.watches.lock());
        let revocations = std::mem::take(&mut *self.shared.revocations.lock());

        for (key, revision) in &revocations {
            if let Some(late_write) = events
                .iter()
                .find(|e| e.key == *key && e.revision > *revision)
            {
                return Err(format!(
                    "{late_write:?} was written after the permission was revoked at revision {revision}"
                ));
            }
        }

        let summary = format!(
            "{} operations, {} changes, {} events in {} watches, {} fault and recovery events, {} membership changes, \
             {} leases expired, {} snapshots installed and {} of them forwarded, {} upgrades, {} revocations",
            operations.len(),
            events.len(),
            watches
                .iter()
                .flat_map(|watch| &watch.responses)
                .map(|response| response.changes.len())
                .sum::<usize>(),
            watches.len(),
            self.logged_events,
            self.shared.membership.acknowledged.lock().len(),
            self.shared.lease_expiries.expired_count(),
            self.snapshots.installed.load(Ordering::Relaxed),
            self.snapshots.forwarded.load(Ordering::Relaxed),
            self.upgrades,
            revocations.len(),
        );

        let history = History {
            operations,
            events,
            watches,
        };
        history.check_operations()?;
        history.check_watches()?;
        Ok(summary)
    }
}

/// Runs the scenario that `make simulate` picks for a seed.
fn run_scenario(seed: u64) -> Result<String, String> {
    match seed % SCENARIOS {
        0 => transfers_during_snapshots(seed),
        5 if seed % ROCKSDB_ONE_IN == 1 => snapshot_includes_unacknowledged_write(seed),
        5 if seed % ROCKSDB_ONE_IN == 2 => failed_transfer(seed),
        8 if seed.is_multiple_of(4) => read_on_a_deposed_leader(seed),
        8 if seed % 4 == 1 => slow_leader(seed),
        8 if seed % 4 == 3 => stalled_disk::run(seed),
        1 => damage::damage_with_faults(seed, Victims::Minority),
        7 => damage::damage_with_faults(seed, Victims::Any),
        4 if seed.is_multiple_of(4) => damage::read_errors_while_a_member_lags(seed),
        4 => damage::damage_with_faults(seed, Victims::None),
        2 if seed % 5 < 2 => {
            // With these offsets, CI's seeds cover both a deleted store and a lost log tail.
            let offset = if seed % 5 == 1 { 1 } else { 5 };
            damage::follower_loses_write_to_storage_fault(seed, seed / 45 + offset)
        }
        2 if seed % 5 == 2 => damage::corrupt_leader_snapshot(seed),
        2 if seed % 5 == 3 => damage::all_running_logs_are_damaged(seed),
        2 => damage::hostile_values(seed),
        _ => Simulation::new(seed, RANDOM_FAULTS).run(),
    }
}

/// Transfers leadership while a lagging follower is receiving a snapshot. The transfer's target is
/// first that follower, then the other follower, and finally a paused member.
fn transfers_during_snapshots(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, LOW_BANDWIDTH);
    for round in 0..3 {
        let leader = simulation.wait_for_leader()?;
        let lagging = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        simulation
            .members
            .get_mut(&lagging)
            .unwrap()
            .crash(Crash::Killed);
        simulation.purge_log(leader)?;
        simulation.last_snapshot_receiver = None;
        simulation.handle_event(Event::Start { member: lagging });
        simulation.step_until("a snapshot is sent", |sim| {
            sim.last_snapshot_receiver == Some(lagging)
        })?;
        let delay = simulation.random.random_range(0..=300);
        simulation.step_for(delay)?;
        simulation.transfer_leadership(if round == 0 { lagging } else { third });
        if round == 2 {
            // The transfer fails, and the old leader needs the lagging member for a quorum.
            simulation.members.get_mut(&third).unwrap().paused_until = u64::MAX;
        }

        let started = simulation.tick;
        simulation.step_for(TRANSFER_TIMEOUT.as_millis() as u64)?;
        // Write directly, because all workload clients may be blocked on the paused member.
        simulation.write_via_each(&[leader])?;
        let catch_up = |member: Arc<Server>| -> BoxFuture<'static, _> {
            Box::pin(async move { member.replication.catch_up_with_leader().await })
        };
        let results = simulation.invoke_all(&[lagging], catch_up)?;
        let elapsed = simulation.tick - started;
        if results[0].is_err() || elapsed > TRANSFER_RECOVERY_TICKS {
            return Err(format!(
                "{elapsed} ms after a leadership transfer, the catch-up of member {lagging} returned {results:?}"
            ));
        }
    }
    simulation.run()
}

/// Transfers leadership to a paused member. The leader must abort the transfer when it times out,
/// so writes must resume before any follower's election timer can fire.
fn failed_transfer(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    let target = leader % 3 + 1;
    simulation.members.get_mut(&target).unwrap().paused_until = u64::MAX;
    let started = simulation.tick;
    let transfer = simulation.spawn_on(leader, move |member| {
        let consensus = member.replication.consensus.clone();
        let timeout = Duration::from_millis(ELECTION_TIMEOUT_MS / 6);
        Box::pin(async move { consensus.transfer_leader(MemberId(target), timeout).await })
    });
    let result = simulation.wait_for(transfer)?;
    simulation.write_via_each(&[leader])?;
    let elapsed = simulation.tick - started;
    if result.is_ok() || elapsed >= ELECTION_TIMEOUT_MS {
        return Err(format!(
            "writes stalled for {elapsed} ms after a transfer: {result:?}"
        ));
    }
    simulation.run()
}

/// The leader's links become slow, so it transfers leadership once. When it is made leader again on
/// request, it remains the leader.
fn slow_leader(seed: u64) -> Result<String, String> {
    const TRANSFER_TICKS_MAX: u64 = 30 * ELECTION_TIMEOUT_MS;
    let mut simulation = Simulation::new(seed, IDEAL);
    simulation.step_for(SETTLING_TICKS)?;
    let slow = simulation.wait_for_leader()?;
    let first_term = simulation.highest_term()?;

    simulation.network.slow_down(slow, ELECTION_TIMEOUT_MS / 8);
    simulation.step_for(TRANSFER_TICKS_MAX)?;
    let leader = simulation.wait_for_leader()?;
    let term = simulation.highest_term()?;
    if leader == slow || term != first_term + 1 {
        return Err(format!(
            "{slow} was slow in term {first_term}, and {leader} leads in term {term}"
        ));
    }

    simulation.transfer_leadership(slow);
    simulation.step_for(TRANSFER_TICKS_MAX)?;
    if simulation.wait_for_leader()? != slow {
        return Err(format!(
            "{slow} was made leader, and has transferred leadership"
        ));
    }

    simulation.network.slow_down(slow, 0);
    simulation.run()
}

/// A leader is paused and cut off while the others elect a new one and write. It resumes unaware of
/// that, and gets a linearizable read.
fn read_on_a_deposed_leader(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    for other in [leader % 3 + 1, (leader + 1) % 3 + 1] {
        simulation.network.partition(leader, other);
        simulation.network.partition(other, leader);
    }
    simulation.members.get_mut(&leader).unwrap().paused_until = u64::MAX;
    simulation.wait_for_writes(PROGRESS_WRITES)?;

    let read = simulation.spawn_on(leader, |member| {
        let timeout = Duration::from_millis(ELECTION_TIMEOUT_MS);
        Box::pin(async move { tokio::time::timeout(timeout, member.keyspace.linearize()).await })
    });
    simulation.members.get_mut(&leader).unwrap().paused_until = 0;
    if matches!(simulation.wait_for(read)?, Ok(Ok(()))) {
        return Err("a deposed leader served a stale read".to_owned());
    }

    simulation.network.heal_all();
    simulation.run()
}

/// A follower forwards a write and misses the response. A later leader sends the follower a
/// snapshot that includes the write.
fn snapshot_includes_unacknowledged_write(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    let follower = leader % 3 + 1;
    let third = (leader + 1) % 3 + 1;
    simulation.network.partition(leader, follower);
    simulation.network.partition(third, follower);

    let shared = &simulation.shared;
    let (value, bytes) = shared.next_value();
    shared.record(
        CLIENTS,
        shared.timestamp(),
        "forwarded",
        Action::Put {
            value,
            revision: None,
        },
    );

    let put = pb::PutRequest {
        key: "forwarded".into(),
        value: bytes,
        ..Default::default()
    };
    let response = simulation.spawn_on(follower, |member| {
        Box::pin(async move { member.keyspace.propose(put, &clients::root()).await.is_ok() })
    });

    simulation.step_for(20)?;
    simulation.network.reset(leader, follower);
    simulation.transfer_leadership(third);
    simulation.step_for(100)?;
    simulation.purge_log(third)?;

    simulation.network.heal_all();
    simulation.wait_for(response)?;
    simulation.run()
}

/// The other members cannot dial a follower. It must catch up from a snapshot, and then lead.
fn member_that_cannot_be_dialed(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    let member = leader % 3 + 1;
    let third = (leader + 1) % 3 + 1;
    simulation
        .members
        .get_mut(&member)
        .unwrap()
        .crash(Crash::Killed);
    simulation
        .network
        .block_dials(leader, member, DialFailure::Dropped);
    simulation
        .network
        .block_dials(third, member, DialFailure::Refused);
    simulation.purge_log(leader)?;

    simulation.last_snapshot_receiver = None;
    simulation.handle_event(Event::Start { member });
    simulation.step_until("a snapshot is sent", |sim| {
        sim.last_snapshot_receiver == Some(member) && sim.running().contains(&member)
    })?;
    simulation.write_via_each(&[member])?;

    simulation.step_for(SETTLING_TICKS)?;
    simulation.transfer_leadership(member);
    simulation.step_for(TRANSFER_RECOVERY_TICKS)?;
    if simulation.wait_for_leader()? != member {
        return Err(format!(
            "{member} cannot be dialed, and did not become leader"
        ));
    }
    simulation.run()
}

/// A follower's log ends with the removal of another member, which is never committed. That member
/// then becomes the leader, and cannot dial the follower. The follower must still connect to it.
fn leader_whose_removal_was_not_committed(seed: u64) -> Result<String, String> {
    let plan = SimulationPlan {
        initial_members: 5,
        ..IDEAL
    };
    let mut simulation = Simulation::new(seed, plan);
    simulation.step_for(SETTLING_TICKS)?;
    let old_leader = simulation.wait_for_leader()?;
    let others: Vec<u64> = (1..=5).filter(|id| *id != old_leader).collect();
    let follower = others[0];
    let new_leader = others[1];

    // The leader needs a quorum to append the removal. Slow links leave the time to cut it off
    // afterwards, so that only the follower receives the entry.
    simulation.network.slow_down(old_leader, 20);
    drop(simulation.spawn_on(old_leader, move |member| {
        Box::pin(async move {
            member
                .change_members(MemberChange::Remove(new_leader))
                .await
        })
    }));
    let wait_for_removal = |simulation: &mut Simulation, id: u64| {
        let removal = simulation.spawn_on(id, move |member| {
            Box::pin(async move {
                let consensus = &member.replication.consensus;
                while consensus.status().voters.contains(&MemberId(new_leader)) {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            })
        });
        simulation.wait_for(removal)
    };
    wait_for_removal(&mut simulation, old_leader)?;
    for other in &others[1..] {
        simulation.network.partition(old_leader, *other);
    }
    wait_for_removal(&mut simulation, follower)?;
    simulation.step_for(20)?;
    simulation.network.slow_down(old_leader, 0);

    for id in [old_leader, follower] {
        let member = simulation.members.get_mut(&id).unwrap();
        member.crash(Crash::Killed);
    }
    simulation.wait_for_leader()?;
    simulation.transfer_leadership(new_leader);
    simulation.step_for(TRANSFER_RECOVERY_TICKS)?;
    if simulation.wait_for_leader()? != new_leader {
        return Err(format!("member {new_leader} did not become the leader"));
    }

    simulation
        .network
        .block_dials(new_leader, follower, DialFailure::Refused);
    simulation.handle_event(Event::Start { member: follower });
    simulation.step_until("the follower runs", |sim| sim.running().contains(&follower))?;
    simulation.write_via_each(&[follower])?;

    simulation.handle_event(Event::Start { member: old_leader });
    simulation.run()
}

/// Runs the seeds. On failure, panics with the command that replays the first failing one.
fn check(seeds: impl IntoIterator<Item = u64, IntoIter: Send>, scenario: Scenario) {
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let replay = |seed| {
        format!("SEED={seed} cargo test --workspace --test simulation -- --include-ignored {test}")
    };
    check_with(seeds.into_iter(), scenario, replay);
}

fn check_with(
    seeds: impl Iterator<Item = u64> + Send,
    scenario: Scenario,
    replay_command: impl Fn(u64) -> String,
) {
    let mut passed = 0;
    let mut failed = None::<replay::Run>;
    replay::run_all(seeds, scenario, |run| {
        if env::var_os("RUST_LOG").is_some() && run.passed {
            println!("{}", run.output);
        }
        println!("seed {}: {}", run.seed, run.verdict());
        if run.passed {
            passed += 1;
        } else if failed.as_ref().is_none_or(|first| run.seed < first.seed) {
            failed = Some(run);
        }
        failed.is_none()
    });
    if let Some(run) = failed {
        panic!(
            "{}\nSeed {} failed. Replay it: {}",
            run.output,
            run.seed,
            replay_command(run.seed)
        );
    }
    assert!(passed > 0, "no seed was run");
    println!("{passed} seeds passed");
}

/// The test behind `make simulate`. The Makefile documents `SEED`, `SEEDS` and `DURATION`.
#[test]
#[ignore = "run by `make simulate`"]
fn explore() {
    let variable = |name| env::var(name).ok().filter(|text| !text.is_empty());
    let number = |name| {
        Some(
            variable(name)?
                .parse::<u64>()
                .unwrap_or_else(|_| panic!("{name} is not a number")),
        )
    };

    let duration = variable("DURATION").map(|text| {
        let nanoseconds = metastore_proto::parse_duration(&text)
            .ok()
            .and_then(|n| n.try_into().ok());
        Duration::from_nanos(nanoseconds.expect("DURATION is a duration such as 90s or 30m"))
    });
    let (count, duration) = match (number("SEED"), number("SEEDS"), duration) {
        (None, None, None) => (u64::MAX, DEFAULT_DURATION),
        (Some(_), None, None) => (1, Duration::MAX),
        (_, count, duration) => (count.unwrap_or(u64::MAX), duration.unwrap_or(Duration::MAX)),
    };

    let first = number("SEED").unwrap_or_else(|| rand::random::<u64>() >> 16);
    let started = Instant::now();
    let seeds = (first..first.saturating_add(count)).take_while(|_| started.elapsed() < duration);

    let profile = if cfg!(debug_assertions) {
        " PROFILE=dev"
    } else {
        ""
    };
    check_with(seeds, run_scenario, |seed| {
        format!("make simulate SEED={seed}{profile}")
    });
}

#[test]
fn a_cluster_with_faults_stays_linearizable_and_loses_nothing() {
    check(metastore_tests::seeds(RUNS), run_scenario);
}

#[test]
#[ignore = "slow"]
fn every_seed_that_has_ever_failed_passes() {
    let replay = |seed| format!("make simulate SEED={seed} PROFILE=dev");
    check_with(REGRESSION_SEEDS.iter().copied(), run_scenario, replay);
}

/// Compares the trace hashes of two runs with the same seed. The trace covers every peer message,
/// fault, applied entry, operation and watch response, with timestamps.
#[test]
#[ignore = "slow"]
fn a_seed_replays_exactly() {
    let scenario: Scenario = |seed| Simulation::new(seed, RANDOM_FAULTS).run();
    let rocksdb_seed = metastore_tests::seed() / ROCKSDB_ONE_IN * ROCKSDB_ONE_IN;
    let hashes = [rocksdb_seed, rocksdb_seed + 3].map(|seed| {
        let first = replay::run(seed, scenario);
        let second = replay::run(seed, scenario);
        assert!(first.passed, "SEED={seed}: {}", first.output);
        assert_eq!(first.verdict(), second.verdict(), "SEED={seed}");
        first.verdict().split(' ').nth(1).map(str::to_owned)
    });
    assert_ne!(hashes[0], hashes[1]);
}

#[test]
#[ignore = "slow"]
fn a_leadership_transfer_during_a_snapshot_stalls_no_member() {
    check([metastore_tests::seed()], transfers_during_snapshots);
}

#[test]
fn a_member_that_lost_a_write_does_not_vote_for_a_candidate_that_lacks_the_write() {
    let first = metastore_tests::seed();
    check(first..first + 3, |seed| {
        let damages = [
            Some(Damage::ZeroedEndOfLog),
            Some(Damage::StoreDeleted),
            None,
        ];
        damage::follower_loses_committed_write(seed, damages[seed as usize % damages.len()])
    });
}

#[test]
#[ignore = "slow"]
fn a_value_that_looks_like_records_stops_no_member() {
    check([metastore_tests::seed()], damage::hostile_values);
}

#[test]
#[ignore = "slow"]
fn a_member_that_cannot_be_dialed_gets_a_snapshot_and_leads() {
    check([metastore_tests::seed()], member_that_cannot_be_dialed);
}

#[test]
#[ignore = "slow"]
fn an_uncommitted_removal_does_not_cut_a_follower_off_from_its_leader() {
    check(
        [metastore_tests::seed()],
        leader_whose_removal_was_not_committed,
    );
}

#[test]
fn members_that_all_find_their_logs_damaged_keep_running() {
    check(
        [metastore_tests::seed()],
        damage::all_running_logs_are_damaged,
    );
}

#[test]
fn transient_read_errors_on_a_quorum_cause_no_repair() {
    check(
        [metastore_tests::seed()],
        damage::read_errors_while_a_member_lags,
    );
}

#[test]
#[ignore = "slow"]
fn an_unacknowledged_write_included_in_a_snapshot_is_not_resent() {
    check(
        [metastore_tests::seed()],
        snapshot_includes_unacknowledged_write,
    );
}

/// Each new member gets a snapshot, because the log was purged. It then becomes leader and sends a
/// snapshot to the next new member.
#[test]
#[ignore = "slow"]
fn a_cluster_whose_log_was_purged_grows_from_one_member_to_five() {
    check([metastore_tests::seed()], |seed| {
        let mut simulation = Simulation::new(seed, SCALE_UP);
        let summary = simulation.run()?;
        let leaders: Vec<u64> = (1..=SCALE_UP.final_additions).collect();
        let sent = simulation.invoke_all(&leaders, |member| {
            Box::pin(async move {
                let counters = member.replication.consensus.counters();
                let next = counters
                    .peers
                    .get(&MemberId(member.replication.member_id.0 + 1));
                next.map_or(0, |next| next.snapshots_sent.buckets.iter().sum::<u64>())
            })
        })?;
        assert!(
            sent.iter().all(|sent| *sent > 0),
            "members {leaders:?} sent {sent:?} snapshots, each to the member added after it"
        );
        let forwarded = simulation.snapshots.forwarded.load(Ordering::Relaxed);
        assert!(forwarded > 0, "no leader forwarded an installed snapshot");
        Ok(summary)
    });
}

#[test]
#[ignore = "slow"]
fn a_slow_leader_transfers_leadership_unless_it_was_chosen() {
    check([metastore_tests::seed()], slow_leader);
}

#[test]
fn election_succeeds_with_high_latency_and_slow_disks() {
    check([metastore_tests::seed()], |seed| {
        Simulation::new(
            seed,
            SimulationPlan {
                conditions: Some(Conditions::WORST),
                ..RANDOM_FAULTS
            },
        )
        .run()
    });
}

/// At this latency, opening a peer connection and then requesting a vote takes longer than the vote
/// request's timeout.
#[test]
fn election_succeeds_with_high_latency_over_new_connections() {
    check([metastore_tests::seed()], |seed| {
        let plan = SimulationPlan {
            initial_members: 2,
            conditions: Some(Conditions::HIGH_LATENCY),
            ..SLOW_DISKS
        };
        Ok(format!(
            "leader: {}",
            Simulation::new(seed, plan).wait_for_leader()?
        ))
    });
}

#[test]
fn older_members_stop_at_an_unknown_command_and_resume_after_an_upgrade() {
    check([metastore_tests::seed()], |seed| {
        let mut simulation = Simulation::new(seed, SLOW_DISKS);
        let leader = simulation.wait_for_leader()?;
        simulation.propose_newer_version_command(leader);
        let summary = simulation.run()?;
        assert_eq!(simulation.upgrades, 2);
        Ok(summary)
    });
}

/// The followers have the entry that adds the member, but the leader is lost before they learn that
/// it is committed.
#[test]
fn a_new_leader_knows_a_member_added_by_its_predecessor() {
    check([metastore_tests::seed()], |seed| {
        let mut simulation = Simulation::new(seed, SLOW_DISKS);
        let leader = simulation.wait_for_leader()?;
        let other = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        let id = SLOW_DISKS.initial_members + 1;
        let add_reply = simulation.change_members(leader, MemberChange::Add(learner(id)));
        let half_sync_ticks = Conditions::SLOW_DISKS.sync_ticks / 2;
        simulation.step_for(half_sync_ticks)?;
        simulation.network.partition(leader, other);
        simulation.network.partition(leader, third);
        simulation.wait_for(add_reply)??;
        simulation.network.partition(other, leader);
        simulation.network.partition(third, leader);
        let remove_reply = simulation.change_members(other, MemberChange::Remove(id));
        simulation.wait_for(remove_reply)??;
        Ok(format!("member {other} has removed member {id}"))
    });
}

/// The leader removes itself while its inbound traffic is blocked. One of its two followers is then
/// removed too.
#[test]
fn a_leader_that_missed_the_commit_of_its_own_removal_exits() {
    check([metastore_tests::seed()], |seed| {
        let mut simulation = Simulation::new(seed, SLOW_DISKS);
        let leader = simulation.wait_for_leader()?;
        let other = leader % 3 + 1;
        let third = (leader + 1) % 3 + 1;
        simulation
            .shared
            .membership
            .removals
            .lock()
            .extend([leader, third]);
        drop(simulation.change_members(leader, MemberChange::Remove(leader)));
        simulation.step_for(Conditions::SLOW_DISKS.sync_ticks / 2)?;
        simulation.network.partition(other, leader);
        simulation.network.partition(third, leader);
        simulation.step_for(SETTLING_TICKS)?;
        let remove_reply = simulation.change_members(other, MemberChange::Remove(third));
        simulation.wait_for(remove_reply)??;
        simulation.step_until("the follower exits", |sim| sim.members[&third].is_removed)?;
        simulation.heal();
        simulation.step_until("the former leader exits", |sim| {
            sim.members[&leader].is_removed
        })?;
        Ok(format!("members {leader} and {third} have exited"))
    });
}

fn learner(id: u64) -> MemberRecord {
    MemberRecord {
        id,
        is_learner: true,
        peer_urls: vec![peer_url(id)],
        ..MemberRecord::default()
    }
}

/// Checks that the simulation detects a Raft log that skips fsync. `make planted-bugs` tries more
/// bugs.
#[test]
fn simulation_detects_missing_log_fsync() {
    let first = metastore_tests::seed();
    let detected = (0..NO_SYNC_RUNS_MAX).any(|run| {
        let run = replay::run(first.wrapping_add(run), |seed| {
            Simulation::new(
                seed,
                SimulationPlan {
                    skips_sync: true,
                    ..RANDOM_FAULTS
                },
            )
            .run()
        });
        println!("seed {}: {}", run.seed, run.verdict());
        // A run that crashed or hung does not count as detecting the missing fsync.
        let verdict = run.verdict();
        !run.passed && verdict.starts_with("trace ") && !verdict.contains("is stuck")
    });
    assert!(
        detected,
        "SEED={first}: {NO_SYNC_RUNS_MAX} runs did not detect the missing fsync"
    );
}
