//! After a crash, all tables recover to the same batch boundary.

mod common;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use common::{
    decode_counter, last_batch_number, numbered_batch, numbered_model, open, write_numbered_batches,
};
use metastore_store::engine::{Engine, Table};
use metastore_store::reference_model::{KeyDistribution, RandomCommands};

/// If set, the test binary acts as the child: it writes to this directory, then aborts.
const DIRECTORY_VARIABLE: &str = "METASTORE_CRASH_DIRECTORY";
/// How many batches the child writes.
const BATCHES_VARIABLE: &str = "METASTORE_CRASH_BATCHES";
/// How many times the writer crashes. Each run reuses the directory.
const CRASHES: u64 = 6;

#[test]
fn a_killed_process_leaves_whole_batches_in_all_tables() {
    if let Ok(directory) = std::env::var(DIRECTORY_VARIABLE) {
        let batches = std::env::var(BATCHES_VARIABLE).expect("both variables are set");
        write_until_abort(
            &PathBuf::from(directory),
            batches.parse().expect("a number"),
        );
    }

    let mut random = RandomCommands::new(metastore_mutations::seed(), KeyDistribution::Narrow);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let directory = directory.path().join("db");
    let mut last_recovered = 0;

    for crash in 0..CRASHES {
        let batches = 1 + random.below(4000);
        let flushed = run_until_abort(&directory, batches);
        let engine = open(&directory);
        let recovered = last_batch_number(&engine);
        eprintln!(
            "crash {crash}: {batches} batches written, {flushed} flushed, {recovered} recovered"
        );

        assert!(
            recovered >= flushed.max(last_recovered),
            "lost batches: recovered {recovered}, flushed {flushed}, previously recovered {last_recovered}"
        );
        numbered_model(recovered).assert_equals(&engine);
        last_recovered = recovered;
    }

    assert!(
        last_recovered > 0,
        "nothing survived, so nothing was tested"
    );
}

/// Runs this binary as the writer. Returns the last batch that it reported as flushed.
fn run_until_abort(directory: &Path, batches: u64) -> i64 {
    let output = Command::new(std::env::current_exe().expect("a test has a binary"))
        .args([
            "--exact",
            "a_killed_process_leaves_whole_batches_in_all_tables",
            "--nocapture",
        ])
        .env(DIRECTORY_VARIABLE, directory)
        .env(BATCHES_VARIABLE, batches.to_string())
        .stderr(Stdio::null())
        .output()
        .expect("the binary starts");
    assert!(!output.status.success(), "the writer should have aborted");
    let stdout_text = String::from_utf8_lossy(&output.stdout);
    assert!(
        stdout_text.contains("writing"),
        "the writer never started writing: {stdout_text}"
    );
    stdout_text
        .lines()
        .filter_map(|line| line.strip_prefix("flushed "))
        .filter_map(|number| number.parse().ok())
        .next_back()
        .unwrap_or(0)
}

fn write_until_abort(directory: &Path, batches: u64) -> ! {
    let engine = open(directory);
    let first = last_batch_number(&engine) + 1;
    println!("\nwriting");
    for number in first..first + batches as i64 {
        engine
            .write(numbered_batch(number))
            .expect("the batch is written");
        if number % 1500 == 0 {
            engine.flush().expect("the flush succeeds");
            println!("flushed {number}");
            std::io::stdout().flush().expect("stdout is flushed");
        }
    }
    // Abort instead of returning, because dropping the engine would flush it.
    std::process::abort()
}

#[test]
fn a_clean_shutdown_loses_nothing() {
    let (directory, engine) = common::temporary_engine();
    write_numbered_batches(&engine, 1..=100);
    drop(engine);
    numbered_model(100).assert_equals(&open(directory.path()));
}

#[test]
fn a_checkpoint_is_consistent_despite_concurrent_writes() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = open(&directory.path().join("db"));
    let stop = AtomicBool::new(false);
    let mut previous = 0;

    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                number += 1;
                engine
                    .write(numbered_batch(number))
                    .expect("the batch is written");
            }
        });

        let stop_guard = StopWriter(&stop);
        for copy in 0..5 {
            let checkpoint_dir = directory.path().join(format!("copy-{copy}"));
            // Read only one table: the writer could advance between the reads of two tables.
            let written = decode_counter(
                engine
                    .get_row(Table::Meta, common::COUNTER)
                    .expect("read the row"),
            );
            let row = engine
                .checkpoint(&checkpoint_dir, Table::Meta, common::COUNTER)
                .expect("checkpoint works");
            assert!(
                !checkpoint_dir.join("LOG").exists(),
                "reading must not create files"
            );

            let copy = open(&checkpoint_dir);
            let recovered = last_batch_number(&copy);
            assert_eq!(
                decode_counter(row),
                recovered,
                "the row does not match the checkpoint"
            );
            assert!(
                recovered >= written,
                "wrote {written} batches, recovered {recovered}"
            );
            assert!(
                recovered >= previous,
                "a later checkpoint has fewer batches"
            );
            numbered_model(recovered).assert_equals(&copy);
            previous = recovered;
        }
        drop(stop_guard);
    });
    assert!(previous > 0, "the checkpoints were empty");
}

/// Stops the writer even if an assertion fails, so that the test does not hang.
struct StopWriter<'a>(&'a AtomicBool);

impl Drop for StopWriter<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
