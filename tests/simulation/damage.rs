//! Storage faults, and the scenarios that inject them. Three properties are checked:
//!
//! * A member whose files were not damaged never repairs them, and the cluster recovers by itself.
//! * A cluster that could make progress without its damaged members also does so with them.
//! * No repair gives up the last copy of a committed entry: see `Invariants::log_quarantined`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use metastore_consensus::ConsensusStatus;
use metastore_data_directory::health::CorruptionKind;
use metastore_data_directory::repair_rule::Obstacle;
use metastore_member::scrub::ScrubRate;
use metastore_proto::etcdserverpb::PutRequest;
use metastore_raft_log::Disk;
use metastore_raft_log::simulation::forge_records;
use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::member::{Crash, Member};
use crate::{
    Event, FAULTS_END, IDEAL, PROGRESS_WRITES, RANDOM_FAULTS, SETTLING_TICKS, Simulation,
    SimulationPlan, clients,
};

/// How many times one member may be damaged per run. More would exceed the server's limit on
/// storage repairs.
const CORRUPTIONS_PER_MEMBER_MAX: usize = 2;
const BLOCK_BYTES: usize = 512;
/// How RocksDB reports `EIO`.
pub(crate) const READ_ERROR: &str = "IO error: While pread offset 0 len 53: Input/output error";

/// Which of the initial members may be damaged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victims {
    None,
    /// The membership is fixed, so every member must be repaired.
    Minority,
    Any,
}

/// Damage to the files of a member that is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    FlippedBitInLog,
    ZeroedEndOfLog,
    NewestSegmentDeleted,
    LogDeleted,
    /// Flips a bit in the memory engine's snapshot, or deletes RocksDB's MANIFEST.
    StoreCorrupted,
    StoreDeleted,
    FlippedBitInMetadata,
}

impl Damage {
    const ALL: [Self; 7] = [
        Self::FlippedBitInLog,
        Self::ZeroedEndOfLog,
        Self::NewestSegmentDeleted,
        Self::LogDeleted,
        Self::StoreCorrupted,
        Self::StoreDeleted,
        Self::FlippedBitInMetadata,
    ];

    /// Whether the damage may affect the log's last write. Such damage is never combined with a
    /// power failure, because the member could not distinguish it from a torn write.
    const fn may_affect_log_tail(self) -> bool {
        matches!(
            self,
            Self::FlippedBitInLog | Self::ZeroedEndOfLog | Self::NewestSegmentDeleted
        )
    }
}

fn files_recursive(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_recursive(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

/// Flips a bit in every file with this name. Old copies may remain, because they are deleted in the
/// background.
fn flip_bit(directory: &Path, name: &str, random_bits: usize) {
    for path in files_recursive(directory)
        .into_iter()
        .filter(|path| path.ends_with(name))
    {
        // Leave the snapshot's format version intact, or the member would stop and ask for an
        // upgrade.
        let header_len = if name.ends_with(".snapshot") { 8 } else { 0 };
        if let Some(mut bytes) = fs::read(&path)
            .ok()
            .filter(|bytes| bytes.len() > header_len)
        {
            let offset = header_len + random_bits % (bytes.len() - header_len);
            bytes[offset] ^= 1 << (random_bits % 8);
            // The file may have been deleted concurrently.
            let _ = fs::write(path, bytes);
        }
    }
}

/// A copy of a member's files, for simulating a restore from a stale backup.
struct Backup {
    log: Vec<(PathBuf, Vec<u8>)>,
    store: crate::store_disk::Contents,
}

impl Member {
    fn log_files(&self) -> Vec<PathBuf> {
        let directory = self.log_directory();
        self.disk
            .list(&directory)
            .unwrap()
            .into_iter()
            .map(|name| directory.join(name))
            .collect()
    }

    /// How far the newest segment is synced.
    fn synced_log_bytes(&self) -> u64 {
        let end = self
            .disk
            .content(&self.log_directory().join("end"))
            .unwrap();
        u64::from_le_bytes(end[8..16].try_into().unwrap())
    }

    /// Whether the last segment is recycled, and still has `text` behind the end of the log.
    fn has_behind_log_end(&self, text: &[u8]) -> bool {
        let mut files = self.log_files();
        files.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
        let content = self.disk.content(files.iter().max().unwrap()).unwrap();
        let rest = content
            .get(self.synced_log_bytes() as usize..)
            .unwrap_or_default();
        rest.windows(text.len()).any(|found| found == text)
    }

    fn remove_log_files(&self, files: &[PathBuf]) {
        files
            .iter()
            .for_each(|file| self.disk.remove(file).unwrap());
        self.disk.sync_directory(&self.log_directory()).unwrap();
    }

    fn damage(&mut self, damage: Damage, random_bits: usize) {
        self.apply_last_crash();

        let mut segments = self.log_files();
        segments.retain(|path| path.extension().is_some_and(|extension| extension == "seg"));
        let read_segment = |path: &Path| {
            let bytes = self.disk.content(path).unwrap();
            (
                bytes
                    .iter()
                    .rposition(|byte| *byte != 0)
                    .map_or(1, |last| last + 1),
                bytes,
            )
        };

        let member_dir = self.store.directory().join("member");
        // Earlier damage may not have been repaired yet.
        if !member_dir.join("store").exists() {
            return;
        }
        let Some(newest) = segments.last() else {
            return;
        };

        self.was_damaged = true;
        match damage {
            Damage::FlippedBitInLog => {
                let segment = &segments[random_bits % segments.len()];
                self.disk.flip_bit(
                    segment,
                    (random_bits % read_segment(segment).0) as u64,
                    random_bits as u8,
                );
            }
            Damage::ZeroedEndOfLog => {
                let (used_bytes, mut bytes) = read_segment(newest);
                // A recycled segment ends with stale data, so read the synced length from the `end`
                // file.
                let synced_bytes = self.synced_log_bytes() as usize;
                let from = synced_bytes
                    .min(used_bytes)
                    .saturating_sub(1 + random_bits % (4 * BLOCK_BYTES));
                bytes[from / BLOCK_BYTES * BLOCK_BYTES..].fill(0);
                self.disk.write_file(newest, bytes);
            }
            Damage::NewestSegmentDeleted => self.remove_log_files(std::slice::from_ref(newest)),
            Damage::LogDeleted => self.remove_log_files(&self.log_files()),
            Damage::StoreCorrupted => {
                flip_bit(
                    &member_dir.join("snapshot"),
                    "memory-engine.snapshot",
                    random_bits,
                );
                for file in files_recursive(&member_dir.join("store")) {
                    if file
                        .file_name()
                        .unwrap()
                        .to_string_lossy()
                        .starts_with("MANIFEST")
                    {
                        fs::remove_file(file).unwrap();
                    }
                }
            }
            Damage::StoreDeleted => {
                for name in ["store", "snapshot"] {
                    fs::remove_dir_all(member_dir.join(name)).unwrap();
                }
            }
            Damage::FlippedBitInMetadata => {
                flip_bit(&member_dir.join("snapshot"), "COMPLETE", random_bits);
                flip_bit(
                    &member_dir,
                    ["health.json", "health.json.copy"][random_bits % 2],
                    random_bits,
                );
                flip_bit(
                    &member_dir,
                    ["store/CURRENT", "store/CURRENT.copy"][random_bits % 2],
                    random_bits,
                );
            }
        }

        self.store.mark_synced().unwrap();
        if !matches!(
            damage,
            Damage::StoreCorrupted | Damage::StoreDeleted | Damage::FlippedBitInMetadata
        ) {
            self.environment.invariants.vote_may_be_lost(self.id);
        }
    }

    fn backup(&mut self) -> Backup {
        self.apply_last_crash();
        let log = self.log_files().into_iter().map(|path| {
            let content = self.disk.content(&path).unwrap();
            (path, content)
        });
        Backup {
            log: log.collect(),
            store: self.store.contents().unwrap(),
        }
    }

    fn restore(&mut self, backup: Backup) {
        self.apply_last_crash();
        self.remove_log_files(&self.log_files());
        for (path, content) in backup.log {
            self.disk.write_file(&path, content);
        }
        self.store.prepare_restart(Some(&backup.store)).unwrap();
        self.was_damaged = true;
        self.environment.invariants.vote_may_be_lost(self.id);
    }
}

impl Simulation {
    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).unwrap()
    }

    /// Stops one of the members in `corruption_targets`, and damages its files.
    pub(crate) fn damage_random_member(&mut self) {
        let Some(&id) = self.corruption_targets.choose(&mut self.random) else {
            return;
        };
        let member = &self.members[&id];
        if member.endpoint.lock().is_none() || member.crash_pending.swap(true, Ordering::Relaxed) {
            return;
        }
        let position = self
            .corruption_targets
            .iter()
            .position(|victim| *victim == id)
            .unwrap();
        self.corruption_targets.remove(position);
        let damage = *Damage::ALL.choose(&mut self.random).unwrap();
        let loses_power = !damage.may_affect_log_tail() && self.random.random_bool(0.5);
        self.handle_event(Event::Crash {
            member: id,
            kind: if loses_power {
                Crash::PowerLost
            } else {
                Crash::Killed
            },
        });
        self.damage(id, damage);
    }

    fn damage(&mut self, id: u64, damage: Damage) {
        let random_bits = self.random.random::<u32>() as usize;
        self.log_event(format!("damage {id}: {damage:?}"));
        self.member(id).damage(damage, random_bits);
        self.invariants.files_damaged(id, self.tick);
    }

    /// Flips a bit in the log of a running member, and starts a scrub.
    fn damage_running_log(&mut self, id: u64) {
        let random_bits = self.random.random::<u32>();
        self.log_event(format!("damage the log of {id} while it runs"));
        let member = self.member(id);
        let is_segment =
            |path: &PathBuf| path.extension().is_some_and(|extension| extension == "seg");
        let newest = member.log_files().into_iter().rfind(is_segment).unwrap();

        let offset = u64::from(random_bits) % member.synced_log_bytes();
        member.disk.flip_bit(&newest, offset, random_bits as u8);
        member.was_damaged = true;
        drop(self.spawn_on(id, |member| {
            Box::pin(async move { member.scrub(ScrubRate::Urgent).await })
        }));
    }

    /// Makes a few reads fail on any number of members, without damaging their files.
    pub(crate) fn inject_read_errors(&mut self) {
        for id in self.running() {
            let kind = self.random.random_range(0..7);
            let count = self.random.random_range(1..=2);
            let member = &self.members[&id];
            let what = match kind {
                0 => {
                    member.health.report(CorruptionKind::Store, READ_ERROR);
                    "for a client"
                }
                1 => {
                    member.environment.failing_applies.lock().insert(id);
                    "while applying"
                }
                2 => {
                    member.disk.fail_reads(count);
                    drop(self.spawn_on(id, |member| {
                        Box::pin(async move { member.scrub(ScrubRate::Urgent).await })
                    }));
                    "in a scrub"
                }
                3 => {
                    member.disk.fail_reads(count);
                    self.crash_member(id);
                    "at its next start"
                }
                _ => continue,
            };
            self.log_event(format!("a read of {id} fails {what}"));
        }
    }

    /// May cut the power or fill the log's disk of a member that has just restarted for a repair.
    pub(crate) fn disturb_repair(&mut self, id: u64) {
        if !self.stresses_storage || self.tick >= FAULTS_END {
            return;
        }
        match self.random.random_range(0..6) {
            0 => {
                let operations = self.random.random_range(1..=15);
                self.log_event(format!(
                    "{id} will lose power after {operations} disk operations"
                ));
                self.member(id).crash_pending.store(true, Ordering::Relaxed);
                self.member(id).disk.lose_power_at_operation(operations);
                self.schedule(
                    1,
                    300,
                    Event::Crash {
                        member: id,
                        kind: Crash::PowerLost,
                    },
                );
            }
            1 if self.members[&id].full_until < self.tick => {
                let duration = self.random.random_range(100..=1_500);
                self.log_event(format!("the disk of {id} is full for {duration} ms"));
                self.member(id).disk.set_capacity(Some(0));
                self.member(id).full_until = self.tick + duration;
                self.schedule(duration, duration, Event::FreeSpace { member: id });
            }
            _ => {}
        }
    }

    /// Fails the run if a process has exited without a good reason.
    pub(crate) fn handle_exit(&mut self, id: u64, error: &str) {
        let member = &self.members[&id];
        if member.started_at < member.full_until {
            self.log_event(format!("{id} exits because of its full disk"));
            self.schedule(50, 500, Event::Start { member: id });
        } else if member.was_damaged && error.contains(Obstacle::NoPeers.advice()) {
            self.log_event(format!("{id} exits: it is damaged, and the only voter"));
        } else {
            self.failures.lock().push(format!("member {id}: {error}"));
        }
    }

    pub(crate) fn check_only_damaged_members_were_repaired(&self) -> Result<(), String> {
        let is_wrong = |member: &&Member| !member.was_damaged && member.health.totals().repairs > 0;
        match self.members.values().find(is_wrong) {
            Some(member) => Err(format!(
                "member {} repaired files that were intact",
                member.id
            )),
            None => Ok(()),
        }
    }

    /// Waits for writes. Returns false if there are none, and the intact members could not elect a
    /// leader by themselves either.
    pub(crate) fn wait_for_progress_if_possible(&mut self) -> Result<bool, String> {
        let Err(error) = self.wait_for_writes(PROGRESS_WRITES) else {
            return Ok(true);
        };
        let is_damaged = |member: &Member| member.was_damaged && member.health.problem().is_some();
        if !self.failures.lock().is_empty() || !self.members.values().any(is_damaged) {
            return Err(error);
        }

        let mut intact = self.running();
        intact.retain(|id| !is_damaged(&self.members[id]));
        let statuses = self.invoke_all(&intact, |member| {
            Box::pin(async move {
                (
                    member.replication.member_id,
                    member.replication.consensus.status(),
                )
            })
        })?;
        let is_electable = |(id, candidate): &(_, ConsensusStatus)| {
            let votes = statuses.iter().filter(|(voter, status)| {
                candidate.voters.contains(voter) && status.last_log <= candidate.last_log
            });
            candidate.voters.contains(id) && 2 * votes.count() > candidate.voters.len()
        };
        if statuses.iter().any(is_electable) {
            Err(error)
        } else {
            Ok(false)
        }
    }

    /// Waits until no member reports corruption or a repair. A removed one may never find a leader.
    pub(crate) fn wait_until_healthy(&mut self) -> Result<(), String> {
        self.step_until("every member is healthy", |sim| {
            let removals = sim.shared.membership.removals.lock();
            let is_healthy = |member: &Member| {
                member.health.problem().is_none() || removals.contains(&member.id)
            };
            sim.members
                .values()
                .filter(|member| member.is_up())
                .all(is_healthy)
        })
    }
}

/// Runs three or five members with random faults and transient read errors, and damages `victims`.
pub(crate) fn damage_with_faults(seed: u64, victims: Victims) -> Result<String, String> {
    let initial_members = if seed.is_multiple_of(5) { 5 } else { 3 };
    let plan = SimulationPlan {
        initial_members,
        changes_members: victims != Victims::Minority,
        stresses_storage: true,
        final_additions: 1,
        ..RANDOM_FAULTS
    };
    let mut simulation = Simulation::new(seed, plan);

    let (count, times) = match victims {
        Victims::None => (0, 0),
        Victims::Minority => (initial_members / 2, CORRUPTIONS_PER_MEMBER_MAX),
        // With more damage, few runs would keep a quorum.
        Victims::Any => (simulation.random.random_range(2..=initial_members), 1),
    };
    let first = simulation.random.random_range(0..initial_members);
    let targets = (first..first + count).map(|number| number % initial_members + 1);
    simulation.corruption_targets = targets.flat_map(|id| vec![id; times]).collect();
    simulation.run()
}

/// One read fails on each of the two members that have the newest writes. The third, which lacks
/// these writes, then returns. The reads are first those of clients, then those of a transaction.
pub(crate) fn read_errors_while_a_member_lags(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    for fails_apply in [false, true] {
        let leader = simulation.wait_for_leader()?;
        let follower = leader % 3 + 1;
        let lagging = (leader + 1) % 3 + 1;
        simulation.member(lagging).crash(Crash::Killed);
        simulation.wait_for_writes(PROGRESS_WRITES)?;

        let failing_applies = simulation.members[&leader]
            .environment
            .failing_applies
            .clone();
        if fails_apply {
            failing_applies.lock().extend([leader, follower]);
            simulation.step_until("the leader's read has failed", |_| {
                !failing_applies.lock().contains(&leader)
            })?;
        } else {
            for id in [leader, follower] {
                simulation.members[&id]
                    .health
                    .report(CorruptionKind::Store, READ_ERROR);
            }
            simulation.step_for(SETTLING_TICKS)?;
        }
        simulation.handle_event(Event::Start { member: lagging });

        simulation.step_until("both reads have failed", |_| {
            failing_applies.lock().is_empty()
        })?;
        simulation.wait_for_writes(PROGRESS_WRITES)?;
        simulation.wait_until_healthy()?;
    }
    simulation.stop_and_check()
}

/// A write is committed on the leader and one follower. The follower loses the write, the leader
/// crashes, and the third member restarts. The two followers must not elect a leader that lacks the
/// write.
///
/// If `damage` is `None`, the follower loses the write by being restored from a stale backup.
pub(crate) fn follower_loses_committed_write(
    seed: u64,
    damage: Option<Damage>,
) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    let victim = leader % 3 + 1;
    let lagging = (leader + 1) % 3 + 1;
    simulation.purge_log(leader)?;
    simulation.member(victim).crash(Crash::Killed);
    let backup = simulation.member(victim).backup();
    simulation.handle_event(Event::Start { member: victim });
    simulation.wait_for_writes(PROGRESS_WRITES)?;
    simulation.member(lagging).crash(Crash::Killed);
    simulation.wait_for_writes(if damage == Some(Damage::ZeroedEndOfLog) {
        2
    } else {
        PROGRESS_WRITES
    })?;

    simulation.member(victim).crash(Crash::Killed);
    if let Some(damage) = damage {
        simulation.damage(victim, damage);
        simulation.handle_event(Event::Start { member: victim });
        // The follower gives up its log with a damaged store, but only while there is a leader.
        if damage == Damage::StoreDeleted {
            simulation.step_until("the follower's repair begins", |sim| {
                sim.members[&victim].health.kind_under_repair().is_some()
            })?;
        }
        simulation.member(leader).crash(Crash::Killed);
    } else {
        // Only the leader can detect that a data directory is stale.
        simulation.member(victim).restore(backup);
        simulation.handle_event(Event::Start { member: victim });
        simulation.step_until("the stale data directory is detected", |sim| {
            sim.members[&victim].health.problem().is_some()
        })?;
        simulation.member(leader).crash(Crash::Killed);
    }
    simulation.handle_event(Event::Start { member: lagging });
    simulation.step_for(SETTLING_TICKS)?;
    simulation.handle_event(Event::Start { member: leader });
    simulation.wait_until_healthy()?;
    simulation.wait_for_writes(PROGRESS_WRITES)?;
    simulation.stop_and_check()
}

/// Runs [`follower_loses_committed_write`]. `choice` selects a kind of damage, or a restore from a
/// stale backup.
pub(crate) fn follower_loses_write_to_storage_fault(
    seed: u64,
    choice: u64,
) -> Result<String, String> {
    follower_loses_committed_write(
        seed,
        Damage::ALL
            .get(choice as usize % (Damage::ALL.len() + 1))
            .copied(),
    )
}

/// The leader's snapshot is corrupted before a follower needs it.
pub(crate) fn corrupt_leader_snapshot(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let leader = simulation.wait_for_leader()?;
    let lagging = leader % 3 + 1;
    simulation.member(lagging).crash(Crash::Killed);
    simulation.purge_log(leader)?;
    let snapshots = simulation.members[&leader]
        .store
        .directory()
        .join("member/snapshot");
    flip_bit(
        &snapshots,
        "memory-engine.snapshot",
        simulation.random.random::<u32>() as usize,
    );
    simulation.handle_event(Event::Start { member: lagging });
    simulation.step_for(SETTLING_TICKS)?;
    simulation.stop_and_check()
}

/// Values that look like records end up in recycled segments, and all members restart. The client
/// even knows where the log of a member ends.
pub(crate) fn hostile_values(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    for _ in 0..3 {
        let leader = simulation.wait_for_leader()?;
        simulation.shared.pause.store(true, Ordering::Relaxed);
        // Until a segment full of these values is purged, and written to again.
        for _ in 0..3 * crate::member::ENTRIES_UNTIL_PURGED {
            simulation.step_for(1)?;
            if simulation.members[&leader].has_behind_log_end(b"hostile") {
                break;
            }

            let end = simulation.members[&leader].synced_log_bytes();
            // The lease does not exist, so the put only reaches the logs.
            let put = PutRequest {
                key: "hostile".into(),
                value: forge_records(end + 48..end + 200, 0).into(),
                lease: -1,
                ..PutRequest::default()
            };
            let proposed = simulation.spawn_on(leader, |member| {
                Box::pin(async move { drop(member.keyspace.propose(put, &clients::root()).await) })
            });
            simulation.wait_for(proposed)?;
        }
        simulation.shared.pause.store(false, Ordering::Relaxed);

        for member in 1..=3 {
            simulation.member(member).crash(Crash::Killed);
            simulation.handle_event(Event::Start { member });
        }
        simulation.step_for(20)?;
        if let Some(problem) = simulation
            .members
            .values()
            .find_map(|member| member.health.problem())
        {
            return Err(format!(
                "a value has made an intact log look damaged: {problem}"
            ));
        }
    }
    simulation.wait_for_writes(PROGRESS_WRITES)?;
    simulation.stop_and_check()
}

/// The logs of all members are damaged while they run. None of them may stop for that.
pub(crate) fn all_running_logs_are_damaged(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    simulation.wait_for_writes(PROGRESS_WRITES)?;
    for id in 1..=3 {
        simulation.damage_running_log(id);
    }

    simulation.step_until("all logs are purged", |sim| {
        (1..=3).all(|id| sim.members[&id].health.totals().repairs == 1)
    })?;
    if let Some(id) = (1..=3).find(|id| simulation.members[id].started_at > 0) {
        return Err(format!("member {id} has restarted"));
    }

    for member in 1..=3 {
        simulation.handle_event(Event::Crash {
            member,
            kind: Crash::PowerLost,
        });
    }
    simulation.step_until("all members have started", |sim| sim.events.is_empty())?;
    simulation.wait_for_writes(PROGRESS_WRITES)?;
    simulation.stop_and_check()
}
