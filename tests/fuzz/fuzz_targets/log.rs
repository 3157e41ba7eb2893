//! The Raft log (WAL). The input holds records of the form `kind ‖ step ‖ length ‖ content`, which
//! are written into a real segment. The low seven bits of `step` advance the sequence number of the
//! group commit, and the high bit corrupts the checksum. A log that opens must be readable and
//! appendable. Records that lack the salt, which is all that a client can forge, must be ignored.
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
/// Must match `segment.rs` and `record.rs`.
const SEGMENT_HEADER_BYTES: usize = 128;
const SALT_OFFSET: usize = 72;
const RECORD_HEADER_BYTES: usize = 32;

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
    // The first byte selects whether the records follow a gap, and whether a client forged them.
    let (selector, records) = input.split_first().unwrap_or((&0, &[]));
    let start = SEGMENT_HEADER_BYTES + if selector & 1 == 0 { 8192 } else { 0 };
    let is_forged = selector & 2 != 0;
    let salt = if is_forged {
        u64::from(selector >> 2).to_le_bytes()
    } else {
        *segment[SALT_OFFSET..].first_chunk().expect("a header")
    };
    write_records(&mut segment, start, salt, records);
    disk.write_file(&path, segment);

    if is_forged {
        let log = open(&disk).expect("the log is intact");
        assert_eq!(log.state(), Default::default());
    }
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

fn write_records(segment: &mut [u8], start: usize, salt: [u8; 8], mut input: &[u8]) {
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
        record[24..32].copy_from_slice(&salt);
        record[32..32 + length].copy_from_slice(content);
        let checksum = crc32c::crc32c_append(offset as u32, &record[4..]);
        let checksum = if step & 0x80 == 0 {
            checksum
        } else {
            !checksum
        };
        record[..4].copy_from_slice(&checksum.to_le_bytes());
        offset += size;
    }
}
