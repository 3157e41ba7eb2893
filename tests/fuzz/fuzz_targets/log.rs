//! The Raft log (WAL). The input holds records of the form `kind ‖ step ‖ length ‖ content`, which
//! are written into a real segment. The low seven bits of `step` advance the sequence number of the
//! group commit, and the high bit corrupts the checksum. A log that opens must be readable and
//! appendable.
#![no_main]

use std::path::Path;
use std::sync::Arc;

use metastore_raft_log::simulation::SimulatedDisk;
use metastore_raft_log::{LogEntry, LogIdentity, LogIndex, LogOptions, MemberId, RaftLog, Term};

const DIRECTORY: &str = "/log";
const IDENTITY: LogIdentity = LogIdentity {
    cluster_id: 1,
    member_id: MemberId(2),
};
/// Must match `segment.rs`.
const SEGMENT_HEADER_BYTES: usize = 8192;
const RECORD_HEADER_BYTES: usize = 24;

fn open(disk: &SimulatedDisk) -> Option<RaftLog> {
    let options = LogOptions {
        segment_bytes: LogOptions::SEGMENT_BYTES_MIN,
        cache_bytes: 0,
        ..LogOptions::default()
    };
    RaftLog::open_inline(
        Arc::new(disk.clone()),
        Path::new(DIRECTORY),
        IDENTITY,
        options,
    )
    .ok()
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let disk = SimulatedDisk::new();
    let path = Path::new(DIRECTORY).join("0000000000000001.seg");
    drop(open(&disk).expect("an empty disk"));
    let mut segment = disk.content(&path).expect("the first segment");
    // The first byte selects what to overwrite: the records, or the state in the segment header.
    let (selector, records) = input.split_first().unwrap_or((&0, &[]));
    let start = if *selector % 2 == 0 {
        SEGMENT_HEADER_BYTES
    } else {
        128
    };
    write_records(&mut segment, start, records);
    disk.write_file(&path, segment);
    let Some(log) = open(&disk) else {
        return;
    };
    let state = log.state();
    if let Some(last) = state.last {
        // A log that was never purged starts at entry 0 or 1.
        let from = match state.purged {
            Some(purged) => purged.index.0 + 1,
            None => u64::from(log.read(LogIndex(0), LogIndex(1), 1).is_err()),
        };
        let mut next = from;
        while next <= last.index.0 {
            let entries = log
                .read(LogIndex(next), LogIndex(last.index.0 + 1), 1 << 20)
                .expect("existing entries are readable");
            assert!(!entries.is_empty());
            for entry in entries {
                assert_eq!(entry.index.0, next);
                next += 1;
            }
        }
    }
    let next = state.last.map_or(0, |last| last.index.0.saturating_add(1));
    let term = state.last.map_or(Term(1), |last| last.term);
    if next < u64::MAX / 2 && state.purged.is_none_or(|purged| purged.index.0 < next) {
        let entry = LogEntry {
            index: LogIndex(next),
            term,
            payload: vec![7; 100].into(),
        };
        log.append(
            vec![entry],
            Box::new(|written| written.expect("the disk has room")),
        );
        drop(log);
        let reopened = open(&disk).expect("a log that opened once opens again");
        assert_eq!(reopened.state().last.map(|last| last.index.0), Some(next));
    }
});

fn write_records(segment: &mut [u8], start: usize, mut input: &[u8]) {
    let mut offset = start;
    let mut group = 1_u64;
    let mut group_start = start;
    while let [kind, step, length, rest @ ..] = input {
        let length = usize::from(*length).min(rest.len());
        let (content, remaining) = rest.split_at(length);
        input = remaining;
        let size = (RECORD_HEADER_BYTES + length).next_multiple_of(8);
        let Some(record) = segment.get_mut(offset..offset + size) else {
            return;
        };
        if step & 0x7f != 0 {
            group += u64::from(step & 0x7f);
            group_start = offset;
        }
        record.fill(0);
        record[4..8].copy_from_slice(&(length as u32).to_le_bytes());
        record[8] = *kind;
        record[12..16].copy_from_slice(&(group_start as u32).to_le_bytes());
        record[16..24].copy_from_slice(&group.to_le_bytes());
        record[24..24 + length].copy_from_slice(content);
        // The checksum is seeded with the segment's sequence number.
        let checksum = crc32c::crc32c_append(1, &record[4..]);
        let checksum = if step & 0x80 == 0 {
            checksum
        } else {
            !checksum
        };
        record[..4].copy_from_slice(&checksum.to_le_bytes());
        offset += size;
    }
}
