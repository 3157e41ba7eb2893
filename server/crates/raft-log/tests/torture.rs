//! Power failures at every write and sync, with every kind of loss of unsynced data.
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod support;

use std::sync::Arc;

use metastore_raft_log::simulation::SimulatedDisk;
use metastore_raft_log::{Disk, LogError, LogOptions, RaftLog, Tail};
use rand::RngExt;
use rand::SeedableRng;
use rand::rngs::StdRng;
use support::{Change, Driver, IDENTITY, Model, log_directory, small_options, with_seeds};

fn open(disk: &SimulatedDisk, options: &LogOptions, stepwise: bool) -> Result<RaftLog, LogError> {
    let open = if stepwise {
        RaftLog::open_stepwise
    } else {
        RaftLog::open_inline
    };
    open(
        Arc::new(disk.clone()),
        log_directory(),
        IDENTITY,
        options.clone(),
    )
}

/// Reboots with none, all or a random subset of the unsynced sectors.
fn restart(disk: &SimulatedDisk, random: &mut StdRng) {
    let kind = random.random_range(0..4);
    disk.restart_machine(&mut |choices| match kind {
        0 => 0,
        1 => choices - 1,
        _ => random.random_range(0..choices),
    });
}

/// Opens the log, possibly with further power failures during recovery.
fn reopen(disk: &SimulatedDisk, random: &mut StdRng, stepwise: bool) -> RaftLog {
    loop {
        let options = small_options(random);
        if random.random_range(0..3) == 0 {
            disk.lose_power_at_operation(random.random_range(1..20));
        }
        match open(disk, &options, stepwise) {
            Ok(log) => return log,
            Err(error) => assert!(!disk.has_power(), "recovery failed: {error}"),
        }
        restart(disk, random);
    }
}

#[test]
fn acknowledged_changes_survive_power_failures() {
    with_seeds(150, |random| {
        let disk = SimulatedDisk::new();
        let stepwise = random.random();
        let mut driver = Driver::new(Model::default());
        driver.disk = Some(disk.clone());
        for _ in 0..12 {
            let log = reopen(&disk, random, stepwise);
            if disk.has_power() {
                driver.check_recovered(&log);
            }

            // A failure scheduled during recovery may still be pending.
            disk.lose_power_at_operation(random.random_range(1..200));
            for _ in 0..random.random_range(1..150) {
                driver.send_random_request(&log, random);
                if disk.has_power() && random.random() {
                    driver.model.check_read(&log, random);
                }
                if stepwise && random.random_range(0..4) == 0 {
                    log.step();
                }
                if !disk.has_power() {
                    break;
                }
            }

            drop(log);
            if random.random_range(0..4) == 0 && disk.has_power() {
                disk.kill_processes();
            } else {
                disk.lose_power();
                restart(&disk, random);
            }
        }
    });
}

/// Repeats the same sequence of requests, each time with a power failure at a different disk
/// operation.
#[test]
fn a_power_failure_at_any_operation_loses_no_acknowledged_change() {
    with_seeds(2, |random| {
        let workload_seed: u64 = random.random();
        let run = |disk: &SimulatedDisk| {
            let mut workload_rng = StdRng::seed_from_u64(workload_seed);
            let stepwise = workload_rng.random();
            let options = small_options(&mut workload_rng);
            let mut driver = Driver::new(Model::default());
            let Ok(log) = open(disk, &options, stepwise) else {
                return driver;
            };
            for _ in 0..60 {
                driver.send_random_request(&log, &mut workload_rng);
                if stepwise && workload_rng.random_range(0..3) == 0 {
                    log.step();
                }
                if !disk.has_power() {
                    break;
                }
            }
            driver
        };

        let fault_free = SimulatedDisk::new();
        run(&fault_free);
        for operation in 1..=fault_free.operations() {
            for _ in 0..4 {
                let disk = SimulatedDisk::new();
                disk.lose_power_at_operation(operation);
                let mut driver = run(&disk);
                assert!(!disk.has_power());

                restart(&disk, random);
                let log = open(&disk, &small_options(random), false)
                    .unwrap_or_else(|error| panic!("operation {operation}: {error}"));
                driver.check_recovered(&log);

                // The recovered state must be durable, so it survives another failure.
                disk.lose_power();
                drop(log);
                restart(&disk, random);
                driver.check_recovered(&open(&disk, &small_options(random), false).unwrap());
            }
        }
    });
}

/// A sync fails, the process restarts with what is in the page cache, and then power fails.
#[test]
fn state_recovered_after_a_failed_sync_is_durable() {
    with_seeds(100, |random| {
        let disk = SimulatedDisk::new();
        let options = small_options(random);
        let mut driver = Driver::new(Model::default());
        let log = open(&disk, &options, true).unwrap();
        for _ in 0..random.random_range(0..30) {
            driver.send_random_request(&log, random);
            if random.random() {
                log.step();
            }
        }
        log.step();
        disk.set_sync_error(true);
        for _ in 0..random.random_range(1..10) {
            driver.send_random_request(&log, random);
        }
        log.step();
        drop(log);
        disk.set_sync_error(false);
        disk.kill_processes();
        driver.check_recovered(&open(&disk, &options, true).unwrap());
        disk.lose_power();
        restart(&disk, random);
        driver.check_recovered(&open(&disk, &options, true).unwrap());
    });
}

/// Flips a bit or zeroes a sector of a random segment.
fn damage(disk: &SimulatedDisk, random: &mut StdRng) {
    let mut names = disk.list(log_directory()).unwrap();
    names.retain(|name| name.starts_with('0'));
    let path = log_directory().join(&names[random.random_range(0..names.len())]);
    let mut content = disk.content(&path).unwrap();
    let offset = random.random_range(0..=content.iter().rposition(|byte| *byte != 0).unwrap());
    if random.random() {
        content[offset] ^= 1 << random.random_range(0..8);
    } else {
        content[offset / 512 * 512..][..512].fill(0);
    }
    disk.write_file(&path, content);
}

#[test]
fn purging_a_damaged_log_keeps_its_tail_and_survives_power_failures() {
    with_seeds(150, |random| {
        let disk = SimulatedDisk::new();
        let options = small_options(random);
        let mut driver = Driver::new(Model::default());
        driver.disk = Some(disk.clone());
        let log = open(&disk, &options, false).unwrap();
        for _ in 0..random.random_range(1..150) {
            driver.send_random_request(&log, random);
        }
        drop(log);
        // All writes have reached the disk long before it is damaged.
        disk.restart_machine(&mut |choices| choices - 1);

        let mut expected = driver.model;
        let index = random.random_range(expected.first_index()..=expected.next_index());
        let Some(snapshot) = expected.position(index) else {
            return;
        };
        expected.apply(&Change::Purge(snapshot));

        let shared = || Arc::new(disk.clone());
        assert!(
            Tail::read(shared(), log_directory(), IDENTITY, snapshot)
                .unwrap()
                .is_some()
        );
        damage(&disk, random);
        let Some(tail) = Tail::read(shared(), log_directory(), IDENTITY, snapshot).unwrap() else {
            return;
        };
        disk.lose_power_at_operation(random.random_range(1..8));
        let result = tail.replace_log(shared(), log_directory(), IDENTITY);
        restart(&disk, random);
        if result.is_err() {
            let tail = Tail::read(shared(), log_directory(), IDENTITY, snapshot)
                .unwrap()
                .unwrap();
            tail.replace_log(shared(), log_directory(), IDENTITY)
                .unwrap();
        }

        let log = open(&disk, &options, false).unwrap();
        let actual = Model::from_log(&log);
        if tail.may_lack_vote() {
            expected.vote.clone_from(&actual.vote);
        }
        assert_eq!(actual, expected);
        assert!(!log.has_lost_tail());
        log.verify(&mut |_| {}).unwrap();
    });
}
