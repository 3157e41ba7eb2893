//! Decides what an undo writes: a pure function of the past and the current keys.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use metastore_proto::KeyValue;

use crate::past::PastState;
use crate::reason::Reason;
use crate::selection::State;

/// The flags that control what a plan includes.
#[derive(Default, clap::Args)]
pub struct Options {
    /// Also revert changed keys to the chosen restore point. Nothing is deleted. Without this
    /// flag, the undo only restores missing keys and reverts the edits of an incident
    #[arg(long)]
    pub overwrite: bool,
    /// Like --overwrite, and also delete newer keys, so that the selection matches the restore
    /// point exactly
    #[arg(long)]
    pub exact: bool,
    /// Also write and delete keys with leases. A restored lock blocks other clients until its
    /// lease expires
    #[arg(long)]
    pub with_leases: bool,
}

const LEASE_EXPIRED: Reason = Reason::leave("the lease has expired");
const DIFFERS: Reason = Reason::leave("changed since the restore point; use --overwrite to revert");
const LEASED: Reason =
    Reason::omit("attached to a lease, so possibly a lock; use --with-leases to include");
const REWRITTEN: Reason =
    Reason::omit("already recreated with other values; use --overwrite to revert");
const CHANGED_AGAIN: Reason =
    Reason::omit("changed again later; --overwrite discards those changes, too");
pub const UNCONFIRMED: Reason =
    Reason::omit("the cluster has changed since the plan; repeat the undo to see a new plan");

/// The selected keys in the cluster at one revision.
pub struct Observation {
    pub revision: i64,
    pub state: State,
    /// The leases of the restore point that have not expired.
    pub live_leases: HashSet<i64>,
}

/// A write to one key.
pub struct Write {
    pub key: Bytes,
    /// The key's state when the plan was made. The write must fail if that has changed.
    pub current: Option<KeyValue>,
    /// The new state. `None` deletes the key.
    pub target: Option<KeyValue>,
}

impl Write {
    pub fn verb(&self) -> &'static str {
        match (&self.current, &self.target) {
            (None, _) => "create",
            (_, None) => "delete",
            _ => "change",
        }
    }
}

/// The writes that an undo will perform, and the keys that it skips.
#[derive(Default)]
pub struct Plan {
    pub writes: Vec<Write>,
    /// The keys that differ from the restore point but are not restored, grouped by the reason.
    pub skipped: BTreeMap<Reason, Vec<Bytes>>,
}

fn content(pair: Option<&KeyValue>) -> Option<(&Bytes, i64)> {
    pair.map(|pair| (&pair.value, pair.lease))
}

impl Plan {
    pub fn new(past: &PastState, now: &Observation, options: &Options) -> Self {
        let may_delete = options.exact || past.is_revert();
        let newer = now
            .state
            .keys()
            .filter(|key| may_delete && !past.state.contains_key(*key));

        let mut plan = Self::default();
        for key in past.state.keys().chain(newer) {
            let target = past.state.get(key);
            let current = now.state.get(key);
            if content(target) == content(current) {
                continue;
            }

            let write = Write {
                key: key.clone(),
                current: current.cloned(),
                target: target.cloned(),
            };
            match reason_to_skip(&write, past, now, options) {
                Some(reason) => plan.skipped.entry(reason).or_default().push(write.key),
                None => plan.writes.push(write),
            }
        }
        plan
    }

    /// Omits the writes that the user has not seen in `confirmed`.
    pub fn limit_to(&mut self, confirmed: &Self) {
        let seen: HashMap<_, _> = confirmed
            .writes
            .iter()
            .map(|write| (&write.key, content(write.current.as_ref())))
            .collect();
        self.retain(|write| seen.get(&write.key) == Some(&content(write.current.as_ref())));
    }

    /// Omits the writes that are not confirmed.
    pub fn retain(&mut self, is_confirmed: impl Fn(&Write) -> bool) {
        for write in std::mem::take(&mut self.writes) {
            if is_confirmed(&write) {
                self.writes.push(write);
            } else {
                self.skipped.entry(UNCONFIRMED).or_default().push(write.key);
            }
        }
    }
}

fn reason_to_skip(
    write: &Write,
    past: &PastState,
    now: &Observation,
    options: &Options,
) -> Option<Reason> {
    let current = write.current.as_ref();
    let target = write.target.as_ref();
    if !options.overwrite && !options.exact {
        let fingerprint = |pair| past.selection.registry.fingerprint_with_lease(pair);
        match (past.edit_fingerprints.get(&write.key), current.zip(target)) {
            (Some(edit), _) if *edit != current.map(fingerprint) => return Some(CHANGED_AGAIN),
            (None, Some((live, _))) if live.create_revision > past.revision => {
                return Some(REWRITTEN);
            }
            (None, Some(_)) => return Some(DIFFERS),
            _ => {}
        }
    }

    if target.is_some_and(|pair| pair.lease != 0 && !now.live_leases.contains(&pair.lease)) {
        return Some(LEASE_EXPIRED);
    }
    let is_leased = target.iter().chain(&current).any(|pair| pair.lease != 0);
    (is_leased && !options.with_leases && !past.is_revert()).then_some(LEASED)
}
