//! Applies log entries to a temporary copy of a store, with the server's state machine.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_consensus::state_machine::{CommittedEntry, EntryPayload, StateMachine as _};
use metastore_data_directory::engines::{EngineDirectory, EngineKind};
use metastore_keyspace::{State, StateOptions};
use metastore_member::{CANNOT_APPLY_ADVICE, StateMachine};
use metastore_proto::{MemberId, peer};
use metastore_raft_client::PendingRequests;
use metastore_raft_log::LogPosition;
use metastore_raft_log::salvage::SalvagedEntry;
use metastore_store::engine::RowParts;
use metastore_store::{SharedEngine, StoreOptions};
use metastore_tokens::TokenProvider;
use metastore_watch::HubOptions;
use prost::Message;
use tempfile::TempDir;

use super::examine::{StoreCopy, TemporaryStore};
use super::history::{History, read_payload};
use super::rebuild::{self, Donor, Losses};
use crate::Failure;

/// A store with all entries applied.
pub(super) struct Recovered {
    pub store: TemporaryStore,
    /// What the entries were applied to.
    pub source: String,
    /// Names a copy that was used, with its [`StoreCopy::suspicion`].
    pub suspicion: Option<String>,
    /// The entry after `end`, if the state machine fails at it.
    pub rejected: Option<LogPosition>,
    pub end: Option<LogPosition>,
    pub revision: i64,
    /// The number of applied entries.
    pub replayed: usize,
    /// How many of them are not known to be committed.
    pub uncommitted: usize,
    /// The last committed set of voters, and all later ones.
    pub voter_sets: Vec<BTreeSet<u64>>,
    /// Describes what was unreadable in the store.
    pub damage: Vec<String>,
}

pub(super) fn source_name(copy: Option<&StoreCopy>) -> String {
    copy.map_or("an empty store".to_owned(), |copy| {
        copy.path.display().to_string()
    })
}

/// Applies the history to `copy`, or to an empty store. `donors` fill in what is damaged in `copy`.
pub(super) fn run(
    copy: Option<&StoreCopy>,
    donors: &[Donor<'_>],
    history: &History<'_>,
) -> Result<Recovered, Failure> {
    let entries = history.entries_from(copy.and_then(|copy| copy.position));
    let mut applied = 0;
    match replay(copy, donors, &entries, history, &mut applied) {
        // The failure has left the store half updated, so start again.
        Err(failure) if failure.text.contains(CANNOT_APPLY_ADVICE) => Ok(Recovered {
            rejected: Some(entries[applied].position),
            ..replay(copy, donors, &entries[..applied], history, &mut 0)?
        }),
        result => result,
    }
}

/// Counts the entries in `applied`, also if one fails.
fn replay(
    copy: Option<&StoreCopy>,
    donors: &[Donor<'_>],
    entries: &[&SalvagedEntry],
    history: &History<'_>,
    applied: &mut usize,
) -> Result<Recovered, Failure> {
    let mut store = TemporaryStore::open(copy.map(|copy| &*copy.path))?;
    let mut losses = Losses::default();
    if let Some(copy) = copy.filter(|copy| copy.is_damaged) {
        let rebuilt = TemporaryStore::open(None)?;
        losses = rebuild::run(copy, &store.engine, donors, &rebuilt.engine)?;
        store = rebuilt;
    }
    let suspicion = copy
        .and_then(StoreCopy::describe_suspicion)
        .or(losses.suspicion.take());

    let scratch = TempDir::new()?;
    let machine = open_state_machine(&store.engine, &scratch)?;
    let start = machine.applied();
    let mut voter_sets = voters(peer::StoredMembership::decode(start.membership)?.membership);
    for entry in entries {
        if let Some(membership) = apply(&machine, entry)? {
            if Some(entry.position) <= history.committed {
                voter_sets.clear();
            }
            voter_sets.extend(voters(Some(membership)));
        }
        *applied += 1;
    }

    let committed = history.last_committed_from(copy.and_then(|copy| copy.position));
    Ok(Recovered {
        source: source_name(copy),
        suspicion,
        rejected: None,
        end: machine.applied().position,
        revision: machine.keyspace().reader().revision(),
        replayed: entries.len(),
        uncommitted: entries
            .iter()
            .filter(|entry| Some(entry.position) > committed)
            .count(),
        voter_sets,
        damage: describe_losses(losses, &store.engine, entries.len())?,
        store,
    })
}

fn open_state_machine(engine: &SharedEngine, scratch: &TempDir) -> Result<StateMachine, Failure> {
    // None of the options changes the effect of an entry.
    let store = StoreOptions::default();
    let options = StateOptions {
        watches: HubOptions::default(),
        metadata_cache_bytes: store.metadata_cache_bytes,
        deletion_bytes_max: store.deletion_bytes_max,
        quota_bytes: None,
        warning_apply_duration: Duration::MAX,
        election_timeout: Duration::from_secs(1),
        lease_checkpoints: false,
        bcrypt_cost: 10,
    };
    let state = State::open(
        engine.clone(),
        TokenProvider::None,
        None,
        PendingRequests::new(1),
        options,
    )?;

    let no_snapshots = EngineDirectory::new(EngineKind::RocksDb, scratch.path())?;
    Ok(StateMachine::open(
        MemberId(0),
        no_snapshots,
        Arc::new(state),
        PendingRequests::new(1),
    )?)
}

/// Applies an entry, and returns its membership, if it has one.
fn apply(
    machine: &StateMachine,
    entry: &SalvagedEntry,
) -> Result<Option<peer::Membership>, Failure> {
    let position = entry.position;
    let peer::EntryPayload {
        command,
        membership,
    } = read_payload(entry)?;

    let (payload, memberships) = if membership.is_some() {
        let stored = peer::StoredMembership {
            position: Some(peer::LogPosition {
                term: position.term.0,
                index: position.index.0,
            }),
            membership: membership.clone(),
        };
        (
            EntryPayload::Membership(command.unwrap_or_default()),
            vec![Bytes::from(stored.encode_to_vec())],
        )
    } else {
        (
            command.map_or(EntryPayload::Blank, EntryPayload::Command),
            Vec::new(),
        )
    };

    machine.apply(
        vec![CommittedEntry {
            position,
            payload,
            responder: None,
        }],
        memberships,
    )?;
    Ok(membership)
}

fn voters(membership: Option<peer::Membership>) -> Vec<BTreeSet<u64>> {
    let sets = membership.unwrap_or_default().configurations.into_iter();
    sets.map(|set| set.voters.into_iter().collect()).collect()
}

fn describe_losses(
    Losses {
        keys, mut other, ..
    }: Losses,
    engine: &SharedEngine,
    replayed: usize,
) -> Result<Vec<String>, Failure> {
    for key in keys {
        // A later entry may have written the key again.
        let is_rewritten = engine.get_latest(&key, RowParts::Metadata)?.is_some();
        let part = if is_rewritten {
            "an overwritten value of the key"
        } else {
            "the key"
        };
        other.push(format!("{part} {}", key.escape_ascii()));
    }

    if !other.is_empty() && replayed > 0 {
        other.push(format!(
            "possibly the effect of some of the {replayed} log entries, if they depend on this data"
        ));
    }
    Ok(other)
}
