//! `verify`: offline integrity checks of a snapshot or a data directory.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use metastore_etcd_files::etcd_members::read_members;
use metastore_etcd_files::etcd_messages::StoredLease;
use metastore_etcd_files::format::digest::DigestCheck;
use metastore_etcd_files::format::{BoltFile, digest};
use metastore_proto::etcdserverpb::RangeRequest;
use metastore_proto::internal::{Command, MembershipCommand};
use metastore_proto::{KeyValue, LogIndex, Term, authpb, peer};
use metastore_revision_model::{KeyRange, Revision, RevisionRecord};
use metastore_store::engine::{Direction, RowParts, Table, break_if};
use prost::Message;

use super::data_directory::OpenDirectory;
use super::print::print_line;
use super::{Failure, progress, records, status};

/// The maximum number of problems to print. Further problems are only counted.
const PROBLEMS_SHOWN_MAX: usize = 50;
/// How many predecessors are looked up at once. A record's predecessor is the previous version of the same key.
const LOOKUP_BATCH_SIZE: usize = 1024;
const LOG_BATCH_BYTES: usize = 4 << 20;

#[derive(Default)]
struct Findings {
    summary: Vec<String>,
    problems: Vec<String>,
    problem_count: usize,
}

impl Findings {
    fn problem(&mut self, text: String) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_SHOWN_MAX {
            self.problems.push(text);
        }
    }

    fn report(self) -> Result<(), Failure> {
        for line in &self.summary {
            print_line(line);
        }
        if self.problem_count == 0 {
            print_line("ok");
            return Ok(());
        }
        Err(Failure::error(format!(
            "{} problems found\n{}",
            self.problem_count,
            self.problems.join("\n")
        )))
    }
}

pub(super) fn run(path: &Path, wal_directory: Option<&Path>) -> Result<(), Failure> {
    let mut findings = Findings::default();
    if path.is_dir() {
        let directory = OpenDirectory::open_for_reading(path, wal_directory)?;
        progress::spin("Verifying the Raft log", || check_log(&directory, &mut findings))?;
        progress::spin("Verifying the store", || check_store(&directory, &mut findings))?;
    } else {
        progress::spin("Verifying the snapshot", || check_file(path, &mut findings))?;
    }
    findings.report()
}

#[cfg(test)]
pub(super) fn find_problems(path: &Path) -> Result<Vec<String>, Failure> {
    let mut findings = Findings::default();
    let directory = OpenDirectory::open(path, None)?;
    check_log(&directory, &mut findings)?;
    check_store(&directory, &mut findings)?;
    Ok(findings.problems)
}

fn check_file(path: &Path, findings: &mut Findings) -> Result<(), Failure> {
    match digest::check(path)? {
        DigestCheck::Match => findings.summary.push("digest: ok".to_owned()),
        DigestCheck::Absent => {
            findings.summary.push("digest: none (a database, not a snapshot)".to_owned())
        }
        DigestCheck::Mismatch { .. } => {
            findings.problem("the SHA-256 digest does not match".to_owned())
        }
    }
    let status = status::read(path)?;
    findings
        .summary
        .push(format!("pages: {} bytes, consistent; hash {:x}", status.total_bytes, status.hash));
    let file = BoltFile::open(path)?;
    let mut records = 0u64;
    records::scan(&file, &mut |rev, tombstone, value| {
        records += 1;
        let pair = KeyValue::decode(value)?;
        if !tombstone && !value.is_empty() && pair.mod_revision != rev.main {
            findings.problem(format!(
                "the record of revision {rev} has mod revision {}",
                pair.mod_revision
            ));
        }
        Ok(())
    })?;
    findings.summary.push(format!("history: {records} records up to revision {}", status.revision));
    let members = read_members(&file)?;
    let leases = file.rows("lease")?;
    for (_, value) in &leases {
        if let Err(error) = StoredLease::decode(&value[..]) {
            findings.problem(format!("a lease is damaged ({error})"));
        }
    }
    let (users, roles) = (file.rows("authUsers")?, file.rows("authRoles")?);
    for (name, value) in &users {
        if let Err(error) = authpb::User::decode(&value[..]) {
            findings.problem(format!("user {} is damaged ({error})", name.escape_ascii()));
        }
    }
    for (name, value) in &roles {
        if let Err(error) = authpb::Role::decode(&value[..]) {
            findings.problem(format!("role {} is damaged ({error})", name.escape_ascii()));
        }
    }
    findings.summary.push(format!(
        "members: {}, leases: {}, users: {}, roles: {}",
        members.members.len(),
        leases.len(),
        users.len(),
        roles.len()
    ));
    Ok(())
}

/// Decodes all Raft log entries. Opening the log has already verified their checksums.
fn check_log(directory: &OpenDirectory, findings: &mut Findings) -> Result<(), Failure> {
    let state = directory.log.state();
    let mut next = state.purged.map_or(0, |purged| purged.index.0 + 1);
    let end = state.last.map_or(0, |last| last.index.0 + 1);
    let first = next;
    let mut term = state.purged.map_or(Term(0), |purged| purged.term);
    while next < end {
        let entries = directory.log.read(LogIndex(next), LogIndex(end), LOG_BATCH_BYTES)?;
        for entry in &entries {
            if entry.term < term {
                findings.problem(format!(
                    "log entry {} has term {}, but the previous entry has term {term}",
                    entry.index, entry.term
                ));
            }
            term = entry.term;
            if let Err(error) = decode_entry(&entry.payload) {
                findings.problem(format!(
                    "entry {} of the log cannot be decoded ({error})",
                    entry.index
                ));
            }
        }
        next = entries.last().map_or(end, |entry| entry.index.0 + 1);
    }
    let applied = directory.applied.position.map_or(0, |position| position.index.0 + 1);
    if applied > end || applied < first {
        findings.problem(format!(
            "the store has applied {applied} entries, but the log covers entries {first} to {end}"
        ));
    }
    findings.summary.push(format!(
        "log: entries {first} to {end}, {} of them not yet in the store",
        directory.unapplied_entries()
    ));
    Ok(())
}

fn decode_entry(payload: &Bytes) -> Result<(), prost::DecodeError> {
    let payload = peer::EntryPayload::decode(payload.clone())?;
    match (payload.command, payload.membership) {
        (Some(command), None) => Command::decode(command).map(drop),
        (Some(command), Some(_)) => MembershipCommand::decode(command).map(drop),
        (None, _) => Ok(()),
    }
}

fn check_store(directory: &OpenDirectory, findings: &mut Findings) -> Result<(), Failure> {
    check_history(directory, findings)?;
    let live_key_count = check_latest(directory, findings)?;
    check_counts(directory, live_key_count, findings)?;
    check_lease_keys(directory, findings)
}

/// Checks that each record's mod revision matches its revision key, and that its predecessor exists or is compacted.
fn check_history(directory: &OpenDirectory, findings: &mut Findings) -> Result<(), Failure> {
    let engine = directory.reader.engine();
    let compact_revision = directory.reader.compact_revision();
    let mut records = 0u64;
    let mut pending: Vec<(Revision, Revision)> = Vec::new();
    let end = Revision::new(i64::MAX, i64::MAX);
    let mut outcome = Ok(());
    let check_predecessors = |pending: &mut Vec<(Revision, Revision)>, findings: &mut Findings| {
        let predecessors: Vec<Revision> = pending.iter().map(|(_, previous)| *previous).collect();
        let found = engine.multi_get_revisions(&predecessors)?;
        for ((rev, previous), found) in pending.drain(..).zip(found) {
            if found.is_none() && previous.main > compact_revision {
                findings.problem(format!(
                    "the record of revision {rev} refers to the missing predecessor {previous}"
                ));
            }
        }
        Ok::<(), metastore_store::EngineError>(())
    };
    engine.scan_revisions(Revision::NONE, end, &mut |rev, tombstone, record| {
        records += 1;
        check_record(rev, tombstone, &record, findings);
        if !record.previous.is_none() {
            if record.previous >= rev {
                findings.problem(format!(
                    "the record of revision {rev} has the later revision {} as its predecessor",
                    record.previous
                ));
            }
            pending.push((rev, record.previous));
        }
        if pending.len() == LOOKUP_BATCH_SIZE {
            outcome = check_predecessors(&mut pending, findings);
        }
        break_if(outcome.is_err())
    })?;
    outcome?;
    check_predecessors(&mut pending, findings)?;
    findings.summary.push(format!(
        "history: {records} records up to revision {}, compacted to {compact_revision}",
        directory.reader.revision()
    ));
    Ok(())
}

fn check_record(rev: Revision, tombstone: bool, record: &RevisionRecord, findings: &mut Findings) {
    match KeyValue::decode(&record.key_value.0[..]) {
        Err(error) => {
            findings.problem(format!("the record of revision {rev} is damaged ({error})"));
        }
        Ok(pair) if !tombstone && !pair.key.is_empty() && pair.mod_revision != rev.main => {
            findings.problem(format!(
                "the record of revision {rev} has mod revision {}",
                pair.mod_revision
            ));
        }
        Ok(_) => {}
    }
}

/// Checks that every row of the latest-version table matches its history record. Returns the number of live keys.
fn check_latest(directory: &OpenDirectory, findings: &mut Findings) -> Result<i64, Failure> {
    let engine = directory.reader.engine();
    let mut live_key_count = 0;
    let mut outcome = Ok(());
    engine.scan_latest(
        &KeyRange::all(),
        Direction::Forward,
        RowParts::Metadata,
        &mut |key, row| {
            live_key_count += i64::from(!row.tombstone);
            let found = match engine.get_revision(row.revision) {
                Ok(found) => found,
                Err(error) => {
                    outcome = Err(error);
                    return ControlFlow::Break(());
                }
            };
            let escaped_key = key.escape_ascii();
            match found {
                _ if row.tombstone => {
                    findings.problem(format!(
                        "key {escaped_key} is deleted, but still has a row in the latest-version table"
                    ));
                }
                None => findings.problem(format!(
                    "key {escaped_key} was last changed at revision {}, whose record is missing",
                    row.revision
                )),
                Some((tombstone, record)) => {
                    let pair = KeyValue::decode(&record.key_value.0[..]).unwrap_or_default();
                    if pair.key != key || tombstone != row.tombstone || pair.version != row.version
                    {
                        findings.problem(format!(
                            "key {escaped_key} and the record of revision {} contradict each other",
                            row.revision
                        ));
                    }
                }
            }
            ControlFlow::Continue(())
        },
    )?;
    outcome?;
    findings.summary.push(format!("keys: {live_key_count} live"));
    Ok(live_key_count)
}

fn check_counts(
    directory: &OpenDirectory,
    live_key_count: i64,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let count_request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        count_only: true,
        ..RangeRequest::default()
    };
    let stored_count = directory.reader.range(&count_request)?.count;
    if stored_count != live_key_count {
        findings.problem(format!(
            "the stored key count is {stored_count}, but there are {live_key_count} keys"
        ));
    }
    Ok(())
}

/// Checks that each key in the lease-to-key index exists and has the indexed lease ID, and that the lease exists.
fn check_lease_keys(directory: &OpenDirectory, findings: &mut Findings) -> Result<(), Failure> {
    let engine = directory.reader.engine();
    let leases: BTreeSet<i64> =
        directory.reader.leases()?.into_iter().map(|lease| lease.id).collect();
    let mut key_count = 0u64;
    let mut outcome = Ok(());
    engine.scan_rows(Table::LeaseKeys, b"", &mut |row, _| {
        key_count += 1;
        let Some((id, key)) = row.split_first_chunk::<8>() else {
            findings.problem("a row of the lease-to-key index is too short".to_owned());
            return ControlFlow::Continue(());
        };
        let id = i64::from_be_bytes(*id);
        match engine.get_latest(key, RowParts::Metadata) {
            Ok(Some(latest)) if !latest.tombstone && latest.lease == id => {}
            Ok(_) => findings.problem(format!(
                "lease {id:016x} lists key {}, which is not attached to it",
                key.escape_ascii()
            )),
            Err(error) => {
                outcome = Err(error);
                return ControlFlow::Break(());
            }
        }
        if !leases.contains(&id) {
            findings.problem(format!("keys are attached to lease {id:016x}, which is missing"));
        }
        ControlFlow::Continue(())
    })?;
    outcome?;
    findings.summary.push(format!("leases: {} with {key_count} keys", leases.len()));
    Ok(())
}
