//! Damaged, missing and foreign files, and full or failing disks, all produce clear errors.
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod support;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use metastore_raft_log::simulation::SimulatedDisk;
use metastore_raft_log::{
    Completion, LogEntry, LogError, LogIdentity, LogIndex, LogOptions, LogPosition, MemberId,
    Observer, RaftLog, RealDisk, Term,
};
use rand::RngExt;
use support::{IDENTITY, Model, log_directory, submit_and_wait, with_seeds};

fn options() -> LogOptions {
    LogOptions {
        segment_bytes: LogOptions::SEGMENT_BYTES_MIN,
        cache_bytes: 0,
        ..LogOptions::default()
    }
}

fn open_as(disk: &SimulatedDisk, identity: LogIdentity) -> Result<RaftLog, LogError> {
    RaftLog::open_inline(Arc::new(disk.clone()), log_directory(), identity, options())
}

fn open(disk: &SimulatedDisk) -> Result<RaftLog, LogError> {
    open_as(disk, IDENTITY)
}

fn error_message(result: Result<RaftLog, LogError>) -> String {
    match result {
        Ok(_) => panic!("expected opening the log to fail"),
        Err(error) => {
            assert!(error.is_fatal());
            error.to_string()
        }
    }
}

fn ignore_result() -> Completion {
    Box::new(|_| {})
}

fn entry(index: u64, bytes: usize) -> LogEntry {
    LogEntry {
        index: LogIndex(index),
        term: Term(1),
        payload: vec![index as u8; bytes].into(),
    }
}

fn position(index: u64) -> LogPosition {
    entry(index, 0).position()
}

fn segment_path(sequence: u64) -> PathBuf {
    log_directory().join(format!("{sequence:016x}.seg"))
}

/// Writes a log of a few segments that ends with a commit hint: the record that `save_committed`
/// writes.
fn disk_with_log(entries: u64) -> (SimulatedDisk, Model) {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    log.save_vote(Bytes::from_static(b"vote"), ignore_result());
    for index in 0..entries {
        log.append(
            vec![entry(index, 50 + index as usize % 100)],
            ignore_result(),
        );
    }
    log.save_committed(position(entries - 1));
    let model = Model::from_log(&log);
    (disk, model)
}

/// Offsets of the records of a segment, and the end of the last one.
fn record_offsets(content: &[u8]) -> Vec<usize> {
    let mut offsets = vec![128];
    loop {
        let offset = offsets[offsets.len() - 1];
        let Some(header) = content.get(offset..offset + 32) else {
            return offsets;
        };
        if !(1..=5).contains(&header[8]) {
            return offsets;
        }
        let length = u32::from_le_bytes(header[4..8].try_into().unwrap()) as usize;
        offsets.push((offset + 32 + length).next_multiple_of(8));
    }
}

#[test]
fn a_flipped_bit_in_acknowledged_data_is_detected() {
    let (disk, model) = disk_with_log(400);
    let segments = (1..)
        .take_while(|sequence| disk.content(&segment_path(*sequence)).is_some())
        .count() as u64;
    assert!(segments >= 3, "the test needs several segments");
    drop(open(&disk).unwrap());

    with_seeds(300, |random| {
        let sequence = random.random_range(1..=segments);
        let path = segment_path(sequence);
        let content = disk.content(&path).unwrap();
        let offsets = record_offsets(&content);
        // Leave the final commit hint intact: recovery needs it to tell corruption from a torn
        // write.
        let end = if sequence == segments {
            offsets[offsets.len() - 2]
        } else {
            offsets[offsets.len() - 1]
        };

        let offset = random.random_range(0..end) as u64;
        let bit = random.random_range(0..8);
        disk.flip_bit(&path, offset, bit);

        let message = error_message(open(&disk));
        assert!(
            message.contains(&path.display().to_string()),
            "the message names the file: {message}"
        );
        if offset >= 128 {
            assert!(
                message.contains("replace this member, or restore a snapshot"),
                "{message}"
            );
        }

        disk.flip_bit(&path, offset, bit);
        assert_eq!(Model::from_log(&open(&disk).unwrap()), model);
    });
}

#[test]
fn damage_at_the_very_end_is_truncated_as_a_torn_write() {
    let (disk, model) = disk_with_log(10);
    let offsets = record_offsets(&disk.content(&segment_path(1)).unwrap());
    // Corrupt both the last entry and the commit hint after it, which would prove that the entry
    // had been synced.
    for offset in &offsets[offsets.len() - 3..offsets.len() - 1] {
        disk.flip_bit(&segment_path(1), *offset as u64, 0);
    }
    let log = open(&disk).unwrap();
    assert_eq!(log.state().last, Some(position(8)));
    assert_eq!(log.state().vote, model.vote);
    assert_eq!(
        submit_and_wait(|done| log.append(vec![entry(9, 5)], done)).ok(),
        Some(())
    );
}

#[test]
fn records_left_by_a_torn_write_are_never_replayed() {
    // All records have the same length, so the remains of the torn write line up with the new end
    // of the log, with matching indexes.
    for lost_sectors in 1..6 {
        let disk = SimulatedDisk::new();
        let log =
            RaftLog::open_stepwise(Arc::new(disk.clone()), log_directory(), IDENTITY, options())
                .unwrap();
        log.append(vec![entry(0, 1000)], ignore_result());
        log.step();

        disk.lose_power_at_operation(2);
        log.append(
            (1..9).map(|index| entry(index, 1000)).collect(),
            ignore_result(),
        );
        log.step();
        assert!(!disk.has_power(), "power failed between write and sync");

        let mut sector = 0;
        disk.restart_machine(&mut |choices| {
            // The first call selects the surviving directory operations, not a sector.
            sector += 1;
            if sector <= 1 + lost_sectors {
                0
            } else {
                choices - 1
            }
        });

        let log = open(&disk).unwrap();
        let mut model = Model::from_log(&log);
        assert!(model.entries.len() <= 3, "the torn write is truncated");

        let payload = vec![0xff; 1000].into();
        let next = LogEntry {
            index: LogIndex(model.next_index()),
            term: Term(2),
            payload,
        };
        submit_and_wait(|done| log.append(vec![next.clone()], done)).unwrap();
        model.last = Some(next.position());
        model.entries.insert(next.index.0, next);
        drop(log);
        assert_eq!(Model::from_log(&open(&disk).unwrap()), model);
    }
}

#[test]
fn damage_while_running_is_an_error_not_a_short_read() {
    let (disk, _) = disk_with_log(10);
    let log = open(&disk).unwrap();
    let offsets = record_offsets(&disk.content(&segment_path(1)).unwrap());
    disk.flip_bit(&segment_path(1), offsets[5] as u64 + 50, 3);
    assert!(matches!(
        log.read(LogIndex(0), LogIndex(10), usize::MAX),
        Err(LogError::Corrupt { .. })
    ));
}

#[test]
fn a_missing_segment_is_detected() {
    let (disk, _) = disk_with_log(400);
    for missing in [1, 2] {
        let copy = SimulatedDisk::new();
        for sequence in 1.. {
            match disk.content(&segment_path(sequence)) {
                Some(_) if sequence == missing => {}
                Some(content) => copy.write_file(&segment_path(sequence), content),
                None => break,
            }
        }
        let message = error_message(open(&copy));
        assert!(message.contains("missing, or was deleted"), "{message}");
    }
}

#[test]
fn a_truncated_file_is_detected() {
    let (disk, _) = disk_with_log(10);
    for length in [
        0,
        100,
        128,
        1000,
        LogOptions::SEGMENT_BYTES_MIN as usize - 1,
    ] {
        let copy = SimulatedDisk::new();
        let mut content = disk.content(&segment_path(1)).unwrap();
        content.truncate(length);
        copy.write_file(&segment_path(1), content);
        let message = error_message(open(&copy));
        assert!(
            message.contains("truncated") || message.contains("shorter"),
            "{message}"
        );
    }
}

#[test]
fn a_renamed_segment_is_detected() {
    let (disk, _) = disk_with_log(10);
    let copy = SimulatedDisk::new();
    copy.write_file(&segment_path(2), disk.content(&segment_path(1)).unwrap());
    assert!(error_message(open(&copy)).contains("renamed"));
}

#[test]
fn foreign_files_are_rejected() {
    let disk = SimulatedDisk::new();
    disk.write_file(&segment_path(1), vec![b'x'; 20_000]);
    assert!(error_message(open(&disk)).contains("the header is damaged"));

    let disk = SimulatedDisk::new();
    disk.write_file(
        &log_directory().join("0000000000000000-0000000000000000.wal"),
        vec![1; 10],
    );
    assert!(error_message(open(&disk)).contains("empty directory"));

    // After a repair, they do not mean that the path is wrong.
    disk.write_file(&log_directory().join("damaged-1"), Vec::new());
    open(&disk).unwrap();
}

#[test]
fn a_newer_format_is_rejected() {
    let (disk, _) = disk_with_log(10);
    let mut content = disk.content(&segment_path(1)).unwrap();
    content[8] = 3;
    disk.write_file(&segment_path(1), content.clone());
    assert!(
        error_message(open(&disk)).contains("the header is damaged"),
        "a header in which only the version has changed must be reported as damaged"
    );
    content[124] ^= 1;
    disk.write_file(&segment_path(1), content);
    assert!(error_message(open(&disk)).contains("format version 3"));
}

#[test]
fn an_older_format_is_not_mistaken_for_damage() {
    let (disk, _) = disk_with_log(10);
    let mut content = disk.content(&segment_path(1)).unwrap();
    content[8] = 1;
    let checksum = crc32c::crc32c(&content[..124]);
    content[124..128].copy_from_slice(&checksum.to_le_bytes());
    disk.write_file(&segment_path(1), content);
    assert!(error_message(open(&disk)).contains("format version 1"));
}

#[test]
fn damaged_segments_of_an_open_log_go_with_the_next_purge() {
    let (disk, _) = disk_with_log(10);
    let log = open(&disk).unwrap();
    assert!(!log.has_abandoned_segments());
    disk.flip_bit(&segment_path(1), 200, 0);
    assert!(log.verify(&mut |_| {}).unwrap_err().is_corruption());

    log.abandon_all_segments();
    log.append(vec![entry(10, 100)], ignore_result());
    assert_eq!(log.purge_index_for_size(u64::MAX), Some(LogIndex(9)));
    assert!(log.has_abandoned_segments());

    log.purge(position(9), ignore_result());
    assert!(!log.has_abandoned_segments());
    assert_eq!(disk.content(&log_directory().join("spare")), None);
    log.verify(&mut |_| {}).unwrap();

    let model = Model::from_log(&log);
    drop(log);
    assert_eq!(Model::from_log(&open(&disk).unwrap()), model);
}

#[test]
fn the_log_of_another_member_or_cluster_is_rejected() {
    let (disk, _) = disk_with_log(10);
    let other_member = LogIdentity {
        member_id: MemberId(0xbad),
        ..IDENTITY
    };
    assert_eq!(
        error_message(open_as(&disk, other_member)),
        "raft log: /member/raft/0000000000000001.seg belongs to member a2, but this is member bad; check the data directory and the cluster settings"
    );
    let other_cluster = LogIdentity {
        cluster_id: 0xbad,
        ..IDENTITY
    };
    assert!(error_message(open_as(&disk, other_cluster)).contains("belongs to cluster c1"));
}

#[test]
fn a_full_disk_fails_the_log_and_loses_nothing() {
    let (disk, mut model) = disk_with_log(10);
    disk.set_capacity(Some(2 * LogOptions::SEGMENT_BYTES_MIN));
    let log = open(&disk).unwrap();

    let mut failure = None;
    for index in 10..1000 {
        let entry = entry(index, 100);
        match submit_and_wait(|done| log.append(vec![entry.clone()], done)) {
            Ok(()) => {
                model.last = Some(entry.position());
                model.entries.insert(index, entry);
            }
            Err(error) => {
                failure = Some(error);
                break;
            }
        }
    }

    let failure = failure.expect("the disk fills up");
    assert_eq!(failure.kind(), io::ErrorKind::StorageFull);
    assert!(
        failure.to_string().contains("the disk is full"),
        "{failure}"
    );

    // The first error is permanent, for reads too.
    disk.set_capacity(None);
    let later_error = submit_and_wait(|done| log.save_vote(Bytes::new(), done)).unwrap_err();
    assert_eq!(later_error.kind(), io::ErrorKind::StorageFull);
    assert!(matches!(
        log.read(LogIndex(0), LogIndex(1), 1),
        Err(LogError::Failed { .. })
    ));

    drop(log);
    let log = open(&disk).unwrap();
    assert_eq!(Model::from_log(&log), model);
    let next = entry(log.state().last.unwrap().index.0 + 1, 10);
    submit_and_wait(|done| log.append(vec![next], done)).unwrap();
}

#[test]
fn a_failed_sync_fails_the_log_permanently() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    disk.set_sync_error(true);
    submit_and_wait(|done| log.append(vec![entry(0, 10)], done)).unwrap_err();
    disk.set_sync_error(false);
    let operations = disk.operations();
    submit_and_wait(|done| log.append(vec![entry(1, 10)], done)).unwrap_err();
    submit_and_wait(|done| log.truncate_after(None, done)).unwrap_err();
    assert_eq!(disk.operations(), operations, "no I/O after the failure");
}

#[test]
fn a_read_only_disk_is_reported() {
    let (disk, _) = disk_with_log(10);
    disk.set_read_only(true);
    assert!(error_message(open(&disk)).contains("read-only"));
}

#[test]
fn without_syncs_a_power_failure_loses_acknowledged_entries() {
    // Shows that the simulated disk does lose what is not synced.
    let disk = SimulatedDisk::new();
    let options = LogOptions {
        unsafe_no_sync: true,
        ..options()
    };
    let open = || {
        RaftLog::open_inline(
            Arc::new(disk.clone()),
            log_directory(),
            IDENTITY,
            options.clone(),
        )
        .unwrap()
    };
    let log = open();
    submit_and_wait(|done| log.append(vec![entry(0, 10)], done)).unwrap();
    disk.restart_machine(&mut |_| 0);
    drop(log);
    assert_eq!(open().state().last, None);
}

#[test]
fn an_entry_larger_than_a_segment_survives_reopening() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    for index in 0..5 {
        submit_and_wait(|done| {
            log.append(vec![entry(index, 100_000 * (index as usize % 2))], done)
        })
        .unwrap();
    }
    let model = Model::from_log(&log);
    drop(log);
    assert_eq!(Model::from_log(&open(&disk).unwrap()), model);
}

#[test]
fn invalid_requests_are_rejected_and_change_nothing() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    let assert_invalid = |request: &dyn Fn(Completion)| {
        let before = log.state();
        let error = submit_and_wait(request).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
        assert_eq!(log.state(), before);
    };
    assert_invalid(&|done| log.append(vec![entry(2, 1)], done));
    submit_and_wait(|done| log.append(vec![entry(1, 1), entry(2, 1)], done)).unwrap();
    assert_invalid(&|done| log.append(vec![entry(2, 1)], done));
    assert_invalid(&|done| log.append(vec![entry(3, 1), entry(5, 1)], done));
    assert_invalid(&|done| log.save_vote(vec![0; 5000].into(), done));
    submit_and_wait(|done| log.purge(position(2), done)).unwrap();
    assert_invalid(&|done| log.truncate_after(Some(position(1)), done));
    assert_invalid(&|done| log.truncate_after(None, done));
    // The log is still usable after the rejected requests.
    submit_and_wait(|done| log.append(vec![entry(3, 1)], done)).unwrap();
}

#[test]
fn a_completion_callback_may_append_to_the_log() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    let (sender, receiver) = mpsc::channel();
    let callback_log = log.clone();
    log.append(
        vec![entry(0, 1)],
        Box::new(move |result| {
            result.unwrap();
            callback_log.append(
                vec![entry(1, 1)],
                Box::new(move |result| sender.send(result).unwrap()),
            );
        }),
    );
    receiver
        .recv_timeout(Duration::from_secs(60))
        .unwrap()
        .unwrap();
}

#[derive(Default)]
struct Counts {
    syncs: AtomicUsize,
    records: AtomicUsize,
}

impl Observer for Counts {
    fn on_write(&self, _bytes: u64, records: u64, _duration: Duration) {
        self.records.fetch_add(records as usize, Ordering::Relaxed);
    }

    fn on_sync(&self, _duration: Duration) {
        self.syncs.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
fn group_commit_uses_one_sync() {
    let disk = SimulatedDisk::new();
    let counts = Arc::new(Counts::default());
    let options = LogOptions {
        segment_bytes: 1024 * 1024,
        observer: Some(counts.clone()),
        ..LogOptions::default()
    };
    let log = RaftLog::open_stepwise(Arc::new(disk), log_directory(), IDENTITY, options).unwrap();
    for index in 0..100 {
        log.append(vec![entry(index, 100)], ignore_result());
    }
    assert!(log.step());
    assert!(!log.step());
    assert_eq!(counts.records.load(Ordering::Relaxed), 100);
    assert_eq!(counts.syncs.load(Ordering::Relaxed), 1);
    log.save_committed(position(5));
    assert!(log.step());
    assert_eq!(
        counts.syncs.load(Ordering::Relaxed),
        1,
        "a commit hint must not cause a sync"
    );
    assert_eq!(log.queued_bytes(), 0);
}

#[test]
fn queue_overflow_fails_the_log() {
    let disk = SimulatedDisk::new();
    let options = LogOptions {
        queue_bytes_max: 10_000,
        ..options()
    };
    let log = RaftLog::open_stepwise(Arc::new(disk), log_directory(), IDENTITY, options).unwrap();
    let (sender, receiver) = mpsc::channel();
    for index in 0..20 {
        let sender = sender.clone();
        log.append(
            vec![entry(index, 1000)],
            Box::new(move |result| sender.send(result.unwrap_err().kind()).unwrap()),
        );
    }
    log.step();
    drop(sender);
    assert_eq!(receiver.iter().count(), 20, "each completion runs once");
}

#[test]
fn purged_segments_are_removed_and_recycled() {
    let disk = SimulatedDisk::new();
    let log = open(&disk).unwrap();
    for index in 0..2000 {
        log.append(vec![entry(index, 100)], ignore_result());
        if index % 50 == 49 {
            log.purge(position(index - 20), ignore_result());
        }
    }
    let segments = (1..1000).filter(|sequence| disk.content(&segment_path(*sequence)).is_some());
    assert!(segments.count() <= 2, "old segments are gone");
    let model = Model::from_log(&log);
    drop(log);
    assert_eq!(Model::from_log(&open(&disk).unwrap()), model);
}

const SECOND_PROCESS_DIRECTORY: &str = "RAFT_LOG_SECOND_PROCESS_DIRECTORY";

#[test]
fn a_second_process_is_rejected() {
    let open =
        |path: &std::path::Path| RaftLog::open(Arc::new(RealDisk), path, IDENTITY, options());
    // The test runs itself again as a child process, which takes this branch.
    if let Ok(path) = std::env::var(SECOND_PROCESS_DIRECTORY) {
        let error = open(path.as_ref()).err().expect("the log is locked");
        assert!(matches!(error, LogError::Locked { .. }), "{error}");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("member/raft");
    let log = open(&path).unwrap();
    assert!(matches!(open(&path), Err(LogError::Locked { .. })));
    let status = std::process::Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "a_second_process_is_rejected"])
        .env(SECOND_PROCESS_DIRECTORY, &path)
        .status()
        .unwrap();
    assert!(status.success());
    // Closing releases the lock even while handles remain.
    log.close();
    let second = open(&path).unwrap();
    assert!(submit_and_wait(|done| log.append(vec![entry(0, 1)], done)).is_err());
    drop(second);
    open(&path).unwrap();
}

#[test]
fn a_panic_in_a_completion_fails_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let log = RaftLog::open(Arc::new(RealDisk), directory.path(), IDENTITY, options()).unwrap();
    log.append(vec![entry(0, 1)], Box::new(|_| panic!("injected panic")));
    // The request must complete, with an error.
    let result = submit_and_wait(|done| log.append(vec![entry(1, 1)], done));
    assert!(result.is_err(), "a request after the panic succeeded");
}

/// After arbitrary damage, the log either fails to open or returns only what was written.
#[test]
fn arbitrary_damage_never_yields_wrong_data() {
    const ENTRIES: u64 = 120;
    let failed_opens = AtomicUsize::new(0);
    with_seeds(60, |random| {
        let (disk, _) = disk_with_log(ENTRIES);
        let segments: Vec<_> = (1..)
            .map(segment_path)
            .take_while(|path| disk.content(path).is_some())
            .collect();

        for _ in 0..random.random_range(1..12) {
            let path = &segments[random.random_range(0..segments.len())];
            let length = disk.content(path).unwrap().len() as u64;
            // On real disks, corruption affects consecutive bytes.
            let start = random.random_range(0..length);
            for offset in start..(start + random.random_range(1..40)).min(length) {
                disk.flip_bit(path, offset, random.random_range(0..8));
            }
        }

        match open(&disk) {
            Err(error) => {
                assert!(!error.to_string().is_empty());
                failed_opens.fetch_add(1, Ordering::Relaxed);
            }
            Ok(log) => {
                let Ok(entries) = log.read(LogIndex(0), LogIndex(ENTRIES), usize::MAX) else {
                    return;
                };
                for actual in entries {
                    let expected = entry(actual.index.0, 50 + actual.index.0 as usize % 100);
                    assert_eq!(actual.payload, expected.payload, "entry {}", actual.index);
                }
            }
        }
    });

    assert!(
        failed_opens.load(Ordering::Relaxed) > 0,
        "no corruption was detected"
    );
}
