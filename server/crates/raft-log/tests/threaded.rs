//! The log on the real disk, with its writer thread.
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod support;

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::time::Duration;

use bytes::Bytes;
use metastore_raft_log::{
    Completion, Disk, DiskFile, DiskLock, LogEntry, LogIndex, LogOptions, LogPosition, RaftLog,
    RealDisk, Term,
};
use rand::RngExt;
use support::{Driver, IDENTITY, Model, small_options, submit_and_wait, with_seeds};

fn completion_channel() -> (Completion, mpsc::Receiver<std::io::Result<()>>) {
    let (sender, receiver) = mpsc::channel();
    let completion: Completion = Box::new(move |result| {
        let _ = sender.send(result);
    });
    (completion, receiver)
}

fn entry(index: u64) -> LogEntry {
    let payload = Bytes::from(vec![index as u8; 100 + index as usize % 400]);
    LogEntry {
        index: LogIndex(index),
        term: Term(3),
        payload,
    }
}

fn position(index: u64) -> LogPosition {
    entry(index).position()
}

#[test]
fn writes_survive_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let options = LogOptions {
        segment_bytes: 64 * 1024,
        cache_bytes: 10_000,
        ..LogOptions::default()
    };
    let open = || {
        RaftLog::open(
            Arc::new(RealDisk),
            directory.path(),
            IDENTITY,
            options.clone(),
        )
        .unwrap()
    };

    let log = open();
    for index in 0..1000 {
        let (completion, receiver) = completion_channel();
        log.append(vec![entry(index)], completion);
        assert_eq!(
            log.read(LogIndex(index), LogIndex(index + 1), 0).unwrap(),
            [entry(index)]
        );
        if index % 100 == 0 {
            receiver.recv().unwrap().unwrap();
        }
    }

    submit_and_wait(|done| log.save_vote(Bytes::from_static(b"vote"), done)).unwrap();
    submit_and_wait(|done| log.purge(position(499), done)).unwrap();
    submit_and_wait(|done| log.truncate_after(Some(position(949)), done)).unwrap();
    let state = log.state();
    log.close();

    let log = open();
    assert_eq!(log.state(), state);
    let entries = log.read(LogIndex(500), LogIndex(2000), usize::MAX).unwrap();
    let expected: Vec<LogEntry> = (500..950).map(entry).collect();
    assert_eq!(entries, expected);
}

/// Requests, reads and reopenings in any order leave the same state as the model.
#[test]
fn the_log_equals_the_model() {
    with_seeds(6, |random| {
        let directory = tempfile::tempdir().unwrap();
        let mut driver = Driver::new(Model::default());
        for _ in 0..6 {
            let options = small_options(random);
            let log =
                RaftLog::open(Arc::new(RealDisk), directory.path(), IDENTITY, options).unwrap();
            driver.check_recovered(&log);
            for _ in 0..random.random_range(1..200) {
                driver.send_random_request(&log, random);
                driver.model.check_read(&log, random);
                assert_eq!(log.state().last, driver.model.last);
                assert_eq!(log.state().purged, driver.model.purged);
            }
            assert_eq!(Model::from_log(&log), driver.model);
            drop(log);
            driver.base = driver.model.clone();
            driver.changes.clear();
            driver.acknowledged = Arc::default();
        }
    });
}

/// Reads return intact entries during concurrent cache eviction and purging.
#[test]
fn readers_run_concurrently_with_the_writer() {
    let directory = tempfile::tempdir().unwrap();
    let options = LogOptions {
        segment_bytes: 64 * 1024,
        cache_bytes: 2000,
        ..LogOptions::default()
    };
    let log = RaftLog::open(Arc::new(RealDisk), directory.path(), IDENTITY, options).unwrap();

    std::thread::scope(|scope| {
        for _ in 0..2 {
            let log = log.clone();
            scope.spawn(move || {
                loop {
                    let state = log.state();
                    let Some(last) = state.last else { continue };
                    let first = state.purged.map_or(0, |purged| purged.index.0 + 1);
                    match log.read(LogIndex(first), LogIndex(last.index.0 + 1), 10_000) {
                        Ok(entries) => {
                            for (index, actual) in (first..).zip(&entries) {
                                assert_eq!(*actual, entry(index));
                            }
                        }
                        Err(error) => assert!(!error.is_fatal(), "{error}"),
                    }
                    if last.index.0 == 3999 {
                        return;
                    }
                }
            });
        }

        for index in 0..4000 {
            let (completion, receiver) = completion_channel();
            log.append(vec![entry(index)], completion);
            if index % 50 == 49 {
                receiver.recv().unwrap().unwrap();
                let up_to = position(index - 40);
                log.purge(up_to, Box::new(|result| result.unwrap()));
            }
        }
    });
}

/// The real disk, except that segment removals block until `open_gate` is called.
#[derive(Default)]
struct SlowRemovals {
    is_gate_open: Mutex<bool>,
    gate_opened: Condvar,
}

impl SlowRemovals {
    fn open_gate(&self) {
        *self.is_gate_open.lock().unwrap() = true;
        self.gate_opened.notify_all();
    }
}

impl Disk for SlowRemovals {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        RealDisk.create_directory(path)
    }
    fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(path)
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }
    fn sync_directory(&self, path: &Path) -> io::Result<()> {
        if std::thread::current().name() == Some("raft-log-remove") {
            let guard = self.is_gate_open.lock().unwrap();
            drop(self.gate_opened.wait_while(guard, |open| !*open).unwrap());
        }
        RealDisk.sync_directory(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }
}

/// Segment removal can take 30 to 120 ms on a real disk, so it must stay off the write path.
#[test]
fn writes_do_not_wait_for_segment_removal() {
    let directory = tempfile::tempdir().unwrap();
    let disk = Arc::new(SlowRemovals::default());
    let options = LogOptions {
        segment_bytes: 64 * 1024,
        ..LogOptions::default()
    };
    let open = || RaftLog::open(disk.clone(), directory.path(), IDENTITY, options.clone()).unwrap();
    let log = open();
    submit_and_wait(|done| log.append((0..1000).map(entry).collect(), done)).unwrap();

    // Each purge frees whole segments.
    for index in [400, 800] {
        submit_and_wait(|done| log.purge(position(index), done)).unwrap();
    }

    let (completion, receiver) = completion_channel();
    log.append(vec![entry(1000)], completion);
    let append_result = receiver.recv_timeout(Duration::from_secs(60));
    disk.open_gate();
    append_result
        .expect("the append does not wait for the removal")
        .unwrap();

    // Write enough to start new segments, so that the writer finishes the first removal and runs
    // the deferred one.
    for index in 1001..2000 {
        submit_and_wait(|done| log.append(vec![entry(index)], done)).unwrap();
    }
    log.close();

    let segments = RealDisk.list(directory.path()).unwrap();
    let segments = segments
        .iter()
        .filter(|name| name.ends_with(".seg"))
        .count();
    assert!(
        segments <= 8,
        "{segments} segments remain, but 1200 entries need only about 6"
    );

    let log = open();
    let expected: Vec<LogEntry> = (801..2000).map(entry).collect();
    assert_eq!(
        log.read(LogIndex(801), LogIndex(2000), usize::MAX).unwrap(),
        expected
    );
}
