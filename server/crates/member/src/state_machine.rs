//! The replicated state machine: decodes committed entries and applies them in batches.
//!
//! Runs only on the apply thread. Keyspace changes, membership changes and the applied position
//! share one engine batch, so they are atomic with respect to crashes.

use std::panic::{self, AssertUnwindSafe};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use arc_swap::ArcSwap;
use bytes::Bytes;
use metastore_consensus::state_machine::{
    self, AppliedState, CommittedEntry, EntryPayload, Fork, LogPosition, Responder, SnapshotFiles,
    StateMachineError,
};
use metastore_data_directory::applied_position::{self, APPLIED_KEY};
use metastore_data_directory::engines::EngineDirectory;
use metastore_data_directory::lineage::Lineage;
use metastore_data_directory::members::MemberList;
use metastore_data_directory::term_history::{TERM_HISTORY_KEY, TermHistory};
use metastore_keyspace::State;
use metastore_proto::MemberId;
use metastore_proto::error_text::EtcdError;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, MemberRecord, MembershipCommand, cutover_step};
use metastore_raft_client::PendingRequests;
use metastore_store::engine::{EngineError, SharedEngine, Table};
use metastore_telemetry::metrics::{self, METRICS};
use parking_lot::Mutex;
use prost::Message;

use crate::cluster::SharedMemberList;
use crate::cluster::member_list::is_cluster_request;
use crate::{CANNOT_APPLY_ADVICE, CommandError};

/// The result of a cluster request: the new member list.
pub type MemberListResult = Result<Vec<MemberRecord>, EtcdError>;

/// The state machine of a member.
pub struct StateMachine {
    member_id: MemberId,
    keyspace: Arc<State>,
    applied: ArcSwap<AppliedState>,
    /// The entry that is being applied, counted from 1, for the message of a panic.
    current_entry: AtomicU64,
    terms: Mutex<TermHistory>,
    /// As of the last change to `terms`, which is locked for as long as a batch takes.
    lineage: ArcSwap<Lineage>,
    /// The lineage of the latest snapshot that was received and verified.
    incoming_lineage: Mutex<Lineage>,
    engines: EngineDirectory,
    /// The snapshot for followers that need entries already purged from the log.
    snapshot: Mutex<Option<SnapshotFiles>>,
    /// The members, as of the last applied command.
    pub member_list: Arc<SharedMemberList>,
    /// Cluster requests waiting for their commands to be applied locally.
    pub pending_requests: PendingRequests<MemberListResult>,
}

struct Entry {
    position: LogPosition,
    payload: Payload,
    responder: Option<Responder>,
}

enum Payload {
    Blank,
    Command(Command),
    Membership(MembershipCommand),
}

/// Decodes a message that all members must apply identically.
///
/// # Errors
/// `Damaged` or `UnknownFields`. Skipping unknown fields, as prost does, would make this member
/// diverge. Members write a canonical encoding, so a message had unknown fields if re-encoding it
/// yields fewer bytes.
fn decode_replicated<M: Message + Default>(bytes: Bytes) -> Result<M, CommandError> {
    let length = bytes.len();
    let message = M::decode(bytes).map_err(CommandError::Damaged)?;
    if message.encoded_len() == length {
        return Ok(message);
    }
    Err(CommandError::UnknownFields)
}

/// Decodes a command from the Raft log.
///
/// # Errors
/// `Damaged` if the command is malformed, or `UnknownFields` if it needs a newer version. Never
/// skip a committed command.
pub(crate) fn decode_command(bytes: Bytes) -> Result<Command, CommandError> {
    let command: Command = decode_replicated(bytes)?;
    // prost would decode an unknown step as the default one.
    if let Some(Request::CutoverStep(step)) = &command.request
        && !cutover_step::Step::is_valid(step.step)
    {
        return Err(CommandError::UnknownFields);
    }
    Ok(command)
}

impl Entry {
    fn decode(entry: CommittedEntry) -> Result<Self, EngineError> {
        let index = entry.position.index;
        let cannot_apply =
            |error| EngineError::Storage(format!("cannot apply log entry {index}: {error}"));
        Ok(Self {
            position: entry.position,
            payload: match entry.payload {
                EntryPayload::Blank => Payload::Blank,
                EntryPayload::Command(bytes) => {
                    Payload::Command(decode_command(bytes).map_err(cannot_apply)?)
                }
                EntryPayload::Membership(bytes) => {
                    Payload::Membership(decode_replicated(bytes).map_err(cannot_apply)?)
                }
            },
            responder: entry.responder,
        })
    }

    const fn command(&self) -> Option<&Command> {
        match &self.payload {
            Payload::Command(command) => Some(command),
            Payload::Blank | Payload::Membership(_) => None,
        }
    }

    fn changes_auth(&self) -> bool {
        let request = self.command().and_then(|command| command.request.as_ref());
        request.is_some_and(|request| match request {
            Request::MirrorBatch(batch) => batch.users.is_some() || batch.auth_change.is_some(),
            request => metastore_auth::changes_auth(request),
        })
    }

    /// Whether the command copies stored values, and so can write much more than its own size.
    fn copies_values(&self) -> bool {
        match self.command().and_then(|command| command.request.as_ref()) {
            Some(Request::Put(put)) => put.ignore_value,
            Some(Request::Txn(txn)) => txn.has_ignore_value(),
            _ => false,
        }
    }
}

/// How many of the entries can be applied, and made visible to readers, as one batch.
///
/// An auth change gets its own batch. A request reads the permissions before the keys, so it must
/// not combine permissions from before the auth change with keys that were written after it.
///
/// A command that copies stored values also gets its own batch. A batch is limited only by the size
/// of its commands, so many such commands could use unbounded memory.
fn batch_len(entries: &[Entry]) -> usize {
    let needs_own_batch = |entry: &Entry| entry.changes_auth() || entry.copies_values();
    match entries.iter().position(needs_own_batch) {
        Some(0) => 1,
        Some(index) => index,
        None => entries.len(),
    }
}

impl StateMachine {
    /// Opens the state machine on the engine that `keyspace` already uses.
    ///
    /// # Errors
    /// A fatal [`EngineError`] if the snapshots, the applied position or the member list are
    /// unreadable or corrupt.
    pub fn open(
        member_id: MemberId,
        engines: EngineDirectory,
        keyspace: Arc<State>,
        pending_requests: PendingRequests<MemberListResult>,
    ) -> Result<Self, EngineError> {
        let snapshot = engines.newest_snapshot()?;
        let reader = keyspace.reader();
        Ok(Self {
            member_id,
            applied: ArcSwap::from_pointee(applied_position::read(&reader)?),
            current_entry: AtomicU64::new(0),
            terms: Mutex::new(TermHistory::read(&*reader.engine())?),
            lineage: ArcSwap::from_pointee(Lineage::read(&*reader.engine())?),
            incoming_lineage: Mutex::default(),
            engines,
            snapshot: Mutex::new(snapshot),
            member_list: Arc::new(SharedMemberList::new(MemberList::load(&reader)?)),
            keyspace,
            pending_requests,
        })
    }

    /// The state of the hosted keyspace.
    pub const fn keyspace(&self) -> &Arc<State> {
        &self.keyspace
    }

    /// The applied index, as reported by Status. openraft counts from 0, etcd from 1.
    pub fn applied_index(&self) -> u64 {
        let applied = self.applied.load();
        applied.position.map_or(0, |position| position.index.0 + 1)
    }

    fn apply_all(
        &self,
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), EngineError> {
        let mut remaining = entries
            .into_iter()
            .map(Entry::decode)
            .collect::<Result<Vec<_>, _>>()?;
        let mut memberships = memberships.into_iter();
        while !remaining.is_empty() {
            let rest = remaining.split_off(batch_len(&remaining));
            self.apply_batch(remaining, &mut memberships)?;
            remaining = rest;
        }
        Ok(())
    }

    fn apply_batch(
        &self,
        entries: Vec<Entry>,
        memberships: &mut impl Iterator<Item = Bytes>,
    ) -> Result<(), EngineError> {
        METRICS.apply_batch_entries.observe(entries.len() as f64);
        let mut batch = self
            .keyspace
            .begin(entries.iter().filter_map(Entry::command))?;

        let mut state = AppliedState::clone(&self.applied.load());
        let mut responders = Vec::with_capacity(entries.len());
        let mut results = Vec::new();
        let mut started = Instant::now();
        let mut terms = self.terms.lock();
        let mut has_new_term = false;

        for entry in entries {
            let position = entry.position;
            assert!(
                state
                    .position
                    .is_none_or(|applied| applied.index.0 + 1 == position.index.0),
                "entry {position:?} does not follow the applied {:?}: the log and the state \
                 machine of this member are inconsistent",
                state.position
            );
            state.position = Some(position);
            self.current_entry
                .store(position.index.0 + 1, Ordering::Relaxed);
            has_new_term |= terms.record(position, entry.command());
            responders.extend(entry.responder);

            match entry.payload {
                Payload::Blank => {}
                Payload::Command(mut command) => {
                    let is_local = command.origin_member == self.member_id.0;
                    let kind = command.request.as_ref().map(metrics::request_kind);
                    let rejection = match command
                        .request
                        .take_if(|request| is_cluster_request(request))
                    {
                        Some(request) => {
                            let members = self.member_list.apply(batch.applier(), request);
                            let rejection = members.as_ref().err().copied();
                            if is_local {
                                results.push((command.request_id, members));
                            }
                            rejection
                        }
                        None => batch.execute(&command, position.term, position.index, is_local)?,
                    };
                    observe_apply(kind, rejection, &mut started);
                }
                Payload::Membership(command) => {
                    state.membership = memberships.next().expect(
                        "consensus passes one encoded membership for each membership entry",
                    );
                    let origin = command.origin_member;
                    let request_id = command.request_id;
                    let members = self.member_list.apply_membership(batch.applier(), command);
                    if origin == self.member_id.0 {
                        results.push((request_id, Ok(members)));
                    }
                }
            }
        }

        batch.applier().put_row(
            Table::Meta,
            Bytes::from_static(APPLIED_KEY),
            applied_position::encode(&state),
        );
        if has_new_term {
            let key = Bytes::from_static(TERM_HISTORY_KEY);
            batch.applier().put_row(Table::Meta, key, terms.to_row());
        }

        let written_batch = batch.commit()?;
        if has_new_term {
            let lineage = self.lineage.load().with_terms(&terms, state.position);
            self.lineage.store(Arc::new(lineage));
        }
        drop(terms);
        self.applied.store(Arc::new(state));
        written_batch.publish();

        for (request_id, members) in results {
            self.pending_requests.complete(request_id, members);
        }
        // Notify the proposers last, so that their results are ready.
        for responder in responders {
            responder();
        }
        Ok(())
    }

    /// Reports corruption, so that the member repairs itself on restart.
    fn report_error(&self, error: &EngineError) -> StateMachineError {
        self.engines.health().report_if_corruption(error);
        StateMachineError(error.to_string())
    }

    /// The store and snapshot subdirectories of the data directory.
    pub(crate) const fn engines(&self) -> &EngineDirectory {
        &self.engines
    }

    /// Makes the applied entries survive a restart without the log.
    pub(crate) fn persist(&self) -> Result<(), EngineError> {
        let engine = self.engine();
        if engine.is_persistent() {
            engine.flush()
        } else {
            self.engines.build_verified_snapshot(&*engine)
        }
    }

    fn build(&self) -> Result<SnapshotFiles, EngineError> {
        let engine = self.engine();
        let snapshot = self.engines.build_snapshot(&*engine)?;
        self.retain_newer_snapshot(snapshot.clone());
        Ok(snapshot)
    }

    fn engine(&self) -> SharedEngine {
        self.keyspace.reader().engine()
    }

    /// Compares `snapshot` with the current snapshot, keeps the newer and removes the older. A
    /// snapshot from the leader may have been installed while `snapshot` was being built.
    fn retain_newer_snapshot(&self, snapshot: SnapshotFiles) {
        let mut current = self.snapshot.lock();
        let older = match &*current {
            Some(newer) if newer.applied.position > snapshot.applied.position => Some(snapshot),
            _ => current.replace(snapshot),
        };
        drop(current);
        if let Some(older) = older {
            self.engines.retire_snapshot(older);
        }
    }

    fn lineage(&self) -> Lineage {
        let end = self.applied.load().position;
        Lineage::clone(&self.lineage.load()).ending_at(end)
    }

    fn install(&self, directory: &Path) -> Result<(), EngineError> {
        // This member may have applied further entries since it verified the snapshot.
        let incoming = std::mem::take(&mut *self.incoming_lineage.lock());
        if let Some(fork) = self.lineage().find_fork(&incoming) {
            return Err(EngineError::Storage(format!(
                "cannot install a snapshot: {fork}"
            )));
        }

        let (engine, snapshot) = self.engines.install(directory, self.engine())?;
        self.retain_newer_snapshot(snapshot);
        self.keyspace.replace(engine)?;
        let reader = self.keyspace.reader();
        self.member_list.replace(MemberList::load(&reader)?);
        *self.terms.lock() = TermHistory::read(&*reader.engine())?;
        self.lineage
            .store(Arc::new(Lineage::read(&*reader.engine())?));
        self.applied
            .store(Arc::new(applied_position::read(&reader)?));

        // Do this last, so that a scrub of the old store cannot confirm damage in the new one.
        self.engines.health().record_replaced_store();
        Ok(())
    }
}

/// Records a command's apply duration. To save a clock read, the end time is reused as the next
/// command's start time.
fn observe_apply(
    kind: Option<metrics::RequestKind>,
    rejection: Option<EtcdError>,
    started: &mut Instant,
) {
    let now = Instant::now();
    let elapsed = now - std::mem::replace(started, now);
    if let Some(kind) = kind {
        let success = matches!(rejection, None | Some(EtcdError::Compacted));
        METRICS
            .apply_duration
            .observe(kind, success, elapsed.as_secs_f64());
    }
}

impl state_machine::StateMachine for StateMachine {
    fn applied(&self) -> AppliedState {
        AppliedState::clone(&self.applied.load())
    }

    fn history_marker(&self) -> Bytes {
        self.lineage().into_marker()
    }

    fn find_fork(&self, marker: &[u8]) -> Option<Fork> {
        self.lineage().find_fork(&Lineage::from_marker(marker))
    }

    fn apply(
        &self,
        entries: Vec<CommittedEntry>,
        memberships: Vec<Bytes>,
    ) -> Result<(), StateMachineError> {
        let first = entries
            .first()
            .map_or(0, |entry| entry.position.index.0 + 1);
        self.current_entry.store(first, Ordering::Relaxed);

        // After a panic, the state in memory is half updated, so the member must still exit. The
        // panic is caught only to add recovery advice to the error.
        let apply = AssertUnwindSafe(|| self.apply_all(entries, memberships));
        let Ok(result) = panic::catch_unwind(apply) else {
            let index = self.current_entry.load(Ordering::Relaxed);
            return Err(StateMachineError(format!(
                "applying log entry {index} panicked, which is a bug. {CANNOT_APPLY_ADVICE}"
            )));
        };
        result.map_err(|error| self.report_error(&error))
    }

    fn build_snapshot(&self) -> Result<SnapshotFiles, StateMachineError> {
        self.build().map_err(|error| self.report_error(&error))
    }

    fn snapshot_write_bytes(&self) -> u64 {
        if self.engine().is_persistent() {
            0
        } else {
            self.keyspace.reader().logical_bytes()
        }
    }

    fn current_snapshot(&self) -> Option<SnapshotFiles> {
        let snapshot = self.snapshot.lock().clone();
        // If the directory was deleted manually, a new snapshot gets built.
        snapshot.filter(|snapshot| snapshot.directory.exists())
    }

    fn incoming_directory(&self) -> Result<PathBuf, StateMachineError> {
        self.engines
            .incoming_directory()
            .map_err(|error| self.report_error(&error))
    }

    fn verify_snapshot(
        &self,
        directory: &Path,
        announced: &AppliedState,
    ) -> Result<(), StateMachineError> {
        let reason = match self.engines.verify_with_lineage(directory, &mut |_| Ok(())) {
            // A member of the first release sends no marker, so the handshake may have missed a fork.
            Ok((actual, lineage)) if actual == *announced => {
                let Some(fork) = self.lineage().find_fork(&lineage) else {
                    *self.incoming_lineage.lock() = lineage;
                    return Ok(());
                };
                fork.to_string()
            }
            Ok((actual, _)) => format!(
                "the snapshot's applied state is {actual:?}, but its sender announced {announced:?}"
            ),
            Err(EngineError::Corrupt(reason)) => reason,
            Err(error) => error.to_string(),
        };
        METRICS.snapshots_rejected.inc();
        Err(StateMachineError(reason))
    }

    fn install_snapshot(
        &self,
        directory: &Path,
        applied: AppliedState,
    ) -> Result<(), StateMachineError> {
        let started = Instant::now();
        let index = applied
            .position
            .map(|position| tracing::field::display(position.index));
        tracing::info!(
            "incoming-leader-snapshot-index" = index,
            "applying snapshot"
        );
        METRICS.snapshot_apply_in_progress.set(1);
        let result = self.install(directory);
        METRICS.snapshot_apply_in_progress.set(0);
        result.map_err(|error| self.report_error(&error))?;
        METRICS
            .received_snapshot_install
            .observe(started.elapsed().as_secs_f64());
        tracing::info!("incoming-leader-snapshot-index" = index, "applied snapshot");
        let installed = self.applied();
        assert!(
            installed.position == applied.position,
            "the installed snapshot ends at {:?}, but its sender announced {:?}",
            installed.position,
            applied.position
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests;
