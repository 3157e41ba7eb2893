//! A salvaged log never reports its end as intact if that end was lost, and never mistakes a
//! client's value for a record.
#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use metastore_raft_log::salvage::SalvagedLog;
use metastore_raft_log::{
    Completion, LogEntry, LogIdentity, LogIndex, LogOptions, MemberId, RaftLog, RealDisk, Term,
};
use tempfile::TempDir;

struct Fixture {
    log: RaftLog,
    directory: TempDir,
}

fn done() -> Completion {
    Box::new(Result::unwrap)
}

fn entry(term: u64, index: u64) -> LogEntry {
    let payload = format!("entry {index} of term {term};").repeat(10).into();
    LogEntry {
        index: LogIndex(index),
        term: Term(term),
        payload,
    }
}

fn open(directory: &TempDir) -> RaftLog {
    let identity = LogIdentity {
        cluster_id: 1,
        member_id: MemberId(2),
    };
    let options = LogOptions {
        segment_bytes: LogOptions::SEGMENT_BYTES_MIN,
        ..LogOptions::default()
    };
    RaftLog::open_inline(Arc::new(RealDisk), directory.path(), identity, options).unwrap()
}

impl Fixture {
    fn empty() -> Self {
        let directory = TempDir::new().unwrap();
        Self {
            log: open(&directory),
            directory,
        }
    }

    fn append(&self, payload: Vec<u8>) {
        let index = self.log.state().last.map_or(0, |last| last.index.0 + 1);
        self.log.append(
            vec![LogEntry {
                payload: payload.into(),
                ..entry(1, index)
            }],
            done(),
        );
    }

    /// A log with the entries 0 to 2, of which the last is not known to be committed.
    fn new() -> Self {
        let fixture = Self::empty();
        fixture
            .log
            .append((0..3).map(|index| entry(1, index)).collect(), done());
        fixture.log.save_committed(entry(1, 1).position());
        fixture.vote();
        fixture
    }

    fn vote(&self) {
        self.log.save_vote(Bytes::from(vec![7; 200]), done());
    }

    fn segment(&self, sequence: u64) -> PathBuf {
        self.directory.path().join(format!("{sequence:016x}.seg"))
    }

    /// Starts a segment that has no entries.
    fn vote_until_segment(&self, sequence: u64) {
        (0..10_000)
            .take_while(|_| !self.segment(sequence).exists())
            .for_each(|_| self.vote());
        assert!(self.segment(sequence).exists());
    }

    fn corrupt(&self, entry: &LogEntry) {
        let mut bytes = fs::read(self.segment(1)).unwrap();
        let offset = bytes
            .windows(entry.payload.len())
            .position(|found| found == entry.payload);
        bytes[offset.unwrap()] ^= 1;
        fs::write(self.segment(1), bytes).unwrap();
    }

    fn salvage(&self) -> SalvagedLog {
        SalvagedLog::read(self.directory.path()).unwrap().unwrap()
    }
}

#[test]
fn other_records_do_not_vouch_for_a_damaged_last_entry() {
    let endings: [fn(&Fixture); 4] = [
        |_| {},
        |fixture| fixture.vote_until_segment(2),
        |fixture| fixture.log.purge(entry(1, 0).position(), done()),
        |fixture| {
            fixture.log.append(vec![entry(1, 3)], done());
            fixture
                .log
                .truncate_after(Some(entry(1, 2).position()), done());
        },
    ];
    for (number, ending) in endings.into_iter().enumerate() {
        let fixture = Fixture::new();
        ending(&fixture);
        assert_eq!(fixture.salvage().damage, [""; 0], "ending {number}");

        fixture.corrupt(&entry(1, 1));
        assert!(fixture.salvage().has_intact_end, "ending {number}");
        fixture.corrupt(&entry(1, 2));
        assert!(!fixture.salvage().has_intact_end, "ending {number}");
    }
}

#[test]
fn an_overwritten_entry_does_not_stand_in_for_a_lost_one() {
    let fixture = Fixture::new();
    fixture.vote_until_segment(2);
    fixture
        .log
        .truncate_after(Some(entry(1, 1).position()), done());
    fixture.log.append(vec![entry(2, 2)], done());
    fixture.vote_until_segment(3);
    assert!(fixture.salvage().has_intact_end);

    fs::remove_file(fixture.segment(2)).unwrap();
    assert!(!fixture.salvage().has_intact_end);
}

#[test]
fn an_abandoned_segment_is_missing_until_the_log_is_purged() {
    let fixture = Fixture::new();
    fs::remove_file(fixture.segment(1)).unwrap();
    assert!(fixture.log.abandon_lost_segments().is_some());
    fixture.vote();
    assert!(!fixture.salvage().has_intact_end);

    fixture.log.append(vec![entry(1, 3)], done());
    let salvaged = fixture.salvage();
    assert!(
        salvaged.has_intact_end && !salvaged.damage.is_empty(),
        "{salvaged:?}"
    );

    fixture.log.purge(entry(1, 3).position(), done());
    let salvaged = fixture.salvage();
    assert!(
        salvaged.has_intact_end && salvaged.damage.is_empty(),
        "{salvaged:?}"
    );
}

/// A client can run a log of its own, and knows at which offset its value will lie.
#[test]
fn records_of_a_twin_log_in_a_value_are_only_a_value() {
    const VALUE_BYTES: usize = 12_000;
    let twin = Fixture::empty();
    (0..3).for_each(|_| twin.append(vec![0xab; VALUE_BYTES]));
    let first = fs::read(twin.segment(1)).unwrap();
    let offset = first
        .windows(8)
        .position(|bytes| bytes == [0xab; 8])
        .unwrap();

    // The twin's fourth segment is full of small writes.
    (0..10_000)
        .take_while(|_| !twin.segment(5).exists())
        .for_each(|_| twin.append(Vec::new()));
    let value = fs::read(twin.segment(4)).unwrap()[offset..][..VALUE_BYTES].to_vec();

    let victim = Fixture::empty();
    victim.append(value.clone());
    (0..2).for_each(|_| victim.append(vec![0; VALUE_BYTES]));
    victim.log.purge(entry(1, 0).position(), done());
    victim.vote_until_segment(4);
    victim.append(b"last".to_vec());
    let recycled = fs::read(victim.segment(4)).unwrap();
    assert!(
        recycled[10_000..offset + VALUE_BYTES] == value[10_000 - offset..],
        "not recycled"
    );

    let salvaged = victim.salvage();
    assert!(
        salvaged.has_intact_end && salvaged.damage.is_empty(),
        "{:?}",
        salvaged.damage
    );
    assert_eq!(
        salvaged.entries.last().unwrap().position,
        entry(1, 3).position()
    );

    victim.log.close();
    let log = open(&victim.directory);
    assert!(!log.has_lost_tail());
    assert_eq!(log.state(), victim.log.state());
}

#[test]
fn a_lost_header_costs_only_the_records_of_its_sector() {
    for is_last in [true, false] {
        let fixture = Fixture::new();
        (0..10).for_each(|_| fixture.append(vec![1; 100]));
        if !is_last {
            fixture.vote_until_segment(2);
        }

        let mut bytes = fs::read(fixture.segment(1)).unwrap();
        bytes[..512].fill(0);
        fs::write(fixture.segment(1), bytes).unwrap();

        let salvaged = fixture.salvage();
        assert!(
            salvaged.has_intact_end && !salvaged.damage.is_empty(),
            "{salvaged:?}"
        );
        assert_eq!(salvaged.entries.len(), 11);
    }
}
