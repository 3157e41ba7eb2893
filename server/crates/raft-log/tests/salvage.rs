//! A salvaged log never vouches for an end that it has lost.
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

impl Fixture {
    /// A log with the entries 0 to 2, of which the last is not known to be committed.
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        let identity = LogIdentity {
            cluster_id: 1,
            member_id: MemberId(2),
        };
        let options = LogOptions {
            segment_bytes: LogOptions::SEGMENT_BYTES_MIN,
            ..LogOptions::default()
        };
        let log =
            RaftLog::open_inline(Arc::new(RealDisk), directory.path(), identity, options).unwrap();

        log.append((0..3).map(|index| entry(1, index)).collect(), done());
        log.save_committed(entry(1, 1).position());
        let fixture = Self { log, directory };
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
