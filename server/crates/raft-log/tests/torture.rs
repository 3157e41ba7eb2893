//! Power failures at every write and sync, with every kind of loss of unsynced data.
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod support;

use std::sync::Arc;

use metastore_raft_log::simulation::SimulatedDisk;
use metastore_raft_log::{LogError, LogOptions, RaftLog};
use rand::Rng;
use rand::SeedableRng;
use rand::rngs::StdRng;
use support::{Driver, IDENTITY, Model, log_directory, small_options, with_seeds};

fn open(disk: &SimulatedDisk, options: &LogOptions, stepwise: bool) -> Result<RaftLog, LogError> {
    let open = if stepwise { RaftLog::open_stepwise } else { RaftLog::open_inline };
    open(Arc::new(disk.clone()), log_directory(), IDENTITY, options.clone())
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

/// Repeats the same sequence of requests, each time with a power failure at a different disk operation.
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
