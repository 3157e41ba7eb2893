//! `verify`: offline integrity checks of a snapshot or a data directory.

use std::path::Path;

use bytes::Bytes;
use metastore_etcd_convert::etcd_members::read_members;
use metastore_etcd_convert::etcd_messages::StoredLease;
use metastore_etcd_convert::format::digest::DigestCheck;
use metastore_etcd_convert::format::{BoltFile, digest};
use metastore_proto::internal::{Command, MembershipCommand};
use metastore_proto::{KeyValue, LogIndex, Term, authpb, peer};
use metastore_revision_model::{Revision, RevisionRecord};
use metastore_store::Verified;
use metastore_store::engine::break_if;
use prost::Message;

use super::data_directory::OpenDirectory;
use super::print::print_line;
use super::{Failure, progress, records, status};

/// The maximum number of problems to print. Further problems are only counted.
const PROBLEMS_SHOWN_MAX: usize = 50;
/// How many predecessors are looked up at once. A record's predecessor is the previous version of
/// the same key.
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
        for damage in &directory.known_damage {
            findings.problem(damage.clone());
        }
        progress::spin("Verifying the Raft log", || {
            check_log(&directory, &mut findings)
        })?;
        progress::spin("Verifying the store", || {
            check_store(&directory, &mut findings)
        })?;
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
        DigestCheck::Absent if digest::is_truncated(path.metadata()?.len()) => {
            findings.problem("the file does not end with a whole SHA-256 digest".to_owned())
        }
        DigestCheck::Absent => findings.summary.push(
            "digest: none (a database, not a snapshot), so damaged values cannot be detected, and \
             a restore needs --skip-hash-check"
                .to_owned(),
        ),
        DigestCheck::Mismatch { .. } => {
            findings.problem("the SHA-256 digest does not match".to_owned())
        }
    }

    let status = status::read(path)?;
    findings.summary.push(format!(
        "pages: {} bytes, consistent; hash {:x}",
        status.total_bytes, status.hash
    ));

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
    findings.summary.push(format!(
        "history: {records} records up to revision {}",
        status.revision
    ));

    let members = read_members(&file)?;
    let leases = file.rows("lease")?;
    for (_, value) in &leases {
        if let Err(error) = StoredLease::decode(&value[..]) {
            findings.problem(format!("a lease is damaged ({error})"));
        }
    }

    let users = file.rows("authUsers")?;
    let roles = file.rows("authRoles")?;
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
        let entries = directory
            .log
            .read(LogIndex(next), LogIndex(end), LOG_BATCH_BYTES)?;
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

    let applied = directory
        .applied
        .position
        .map_or(0, |position| position.index.0 + 1);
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
    match metastore_store::verify(&*directory.reader.engine(), &mut |_| Ok(())) {
        Ok(Verified {
            keys,
            attached_keys,
        }) => {
            let leases = directory.reader.leases()?.len();
            findings.summary.push(format!("keys: {keys} live"));
            findings
                .summary
                .push(format!("leases: {leases} with {attached_keys} keys"));
        }
        Err(error) if error.is_corruption() => findings.problem(error.to_string()),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Checks that each record's mod revision matches its revision key, and that its predecessor exists
/// or is compacted.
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
