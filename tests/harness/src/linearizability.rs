//! A history of client operations, with checks for whether a correct store could have produced that
//! history.
//!
//! A complete history has the operations of all clients, plus all watch events, fetched after the
//! run. Values are unique, so the events reveal whether a write with a lost response was applied.
//! There are two checks:
//!
//! * [`History::check_operations`]: no lost, phantom or duplicated write; revisions respect real
//!   time; each key is linearizable (porcupine).
//! * [`History::check_watches`]: etcd's watch guarantees (ordered, unique, reliable, atomic and so
//!   on).
//!
//! The checks need neither network nor clock, so the simulations use them too.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use porcupine_rs::{CheckResult, Model, Operation};

/// Timeout for the linearizability search. A search that times out fails the check.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(180);

/// A written value. No two writes in a history have the same value.
pub type Value = u64;

/// Everything that the clients observed.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Operations of the clients, in any order.
    pub operations: Vec<RecordedOp>,
    /// All changes to the store, in revision order.
    pub events: Vec<Change>,
    /// What the watchers received.
    pub watches: Vec<WatchRecord>,
}

/// One client operation. Times are in nanoseconds since the start of the history.
#[derive(Clone, Debug)]
pub struct RecordedOp {
    /// The client.
    pub client: u32,
    /// When the request was sent.
    pub call: i64,
    /// When the response arrived.
    pub end: i64,
    /// The key.
    pub key: String,
    /// The operation and its response.
    pub action: Action,
}

/// An operation and its response. A write without a response may or may not have been applied.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Put.
    Put {
        /// The written value.
        value: Value,
        /// The response's revision.
        revision: Option<i64>,
    },
    /// Compare-and-swap on the key's mod revision.
    CompareAndSwap {
        /// The expected mod revision, or 0 if the key must not exist.
        expected: i64,
        /// The value to write.
        value: Value,
        /// The response: whether the compare succeeded, and the revision.
        response: Option<(bool, i64)>,
    },
    /// DeleteRange.
    Delete {
        /// The response: whether the key existed, and the revision.
        response: Option<(bool, i64)>,
    },
    /// Linearizable Range.
    Get {
        /// Value and mod revision of the key.
        observed: Option<(Value, i64)>,
        /// The store's revision.
        revision: i64,
    },
}

/// One change to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: i64,
    /// The changed key.
    pub key: String,
    /// The new value; `None` for a delete.
    pub value: Option<Value>,
    /// Whether this change created the key.
    pub created: bool,
    /// The previous value, as reported with `prev_kv`.
    pub previous: Option<Value>,
}

/// One watch and all its responses. A client that resumes a watch starts a new record.
#[derive(Clone, Debug, Default)]
pub struct WatchRecord {
    /// The member that served the watch, for failure messages.
    pub name: String,
    /// The watched key prefix.
    pub prefix: String,
    /// The requested start revision.
    pub start_revision: i64,
    /// Whether the watch requested `prev_kv`.
    pub with_prev_kv: bool,
    /// The responses, in order. Progress notifications have no changes.
    pub responses: Vec<WatchBatch>,
}

/// One response of a watcher.
#[derive(Clone, Debug, Default)]
pub struct WatchBatch {
    /// The header's revision.
    pub revision: i64,
    /// The events.
    pub changes: Vec<Change>,
}

impl History {
    /// Checks the clients' operations.
    ///
    /// # Errors
    ///
    /// Describes the first violation: a real-time inversion, a lost, phantom or duplicated write,
    /// or a wrong read.
    pub fn check_operations(&self) -> Result<(), String> {
        self.check_real_time()?;
        let applied = self.applied_writes()?;
        self.check_acknowledged(&applied)?;
        self.check_deletions()?;
        self.check_reads()?;
        self.check_linearizable(&applied)
    }

    /// Maps the value of each applied write to its event.
    fn applied_writes(&self) -> Result<HashMap<Value, &Change>, String> {
        let mut key_by_value = HashMap::new();
        for operation in &self.operations {
            if let Action::Put { value, .. } | Action::CompareAndSwap { value, .. } =
                operation.action
            {
                key_by_value.insert(value, &operation.key);
            }
        }

        let mut applied = HashMap::new();
        let mut last_revision = 0;
        for change in &self.events {
            if change.revision < last_revision {
                return Err(format!(
                    "revision {} follows {last_revision} in the events",
                    change.revision
                ));
            }
            last_revision = change.revision;
            let Some(value) = change.value else { continue };
            if key_by_value.get(&value) != Some(&&change.key) {
                return Err(format!("no client wrote {change:?}"));
            }
            if let Some(other) = applied.insert(value, change) {
                return Err(format!(
                    "a write was applied twice: {other:?} and {change:?}"
                ));
            }
        }
        Ok(applied)
    }

    fn check_acknowledged(&self, applied: &HashMap<Value, &Change>) -> Result<(), String> {
        let deletes: HashSet<(i64, &str)> = self
            .events
            .iter()
            .filter(|change| change.value.is_none())
            .map(|change| (change.revision, change.key.as_str()))
            .collect();

        for operation in &self.operations {
            let contradicts_events = match operation.action {
                Action::Put {
                    value,
                    revision: Some(revision),
                }
                | Action::CompareAndSwap {
                    value,
                    response: Some((true, revision)),
                    ..
                } => applied
                    .get(&value)
                    .is_none_or(|change| change.revision != revision),
                Action::CompareAndSwap {
                    value,
                    response: Some((false, _)),
                    ..
                } => applied.contains_key(&value),
                Action::Delete {
                    response: Some((true, revision)),
                } => !deletes.contains(&(revision, operation.key.as_str())),
                _ => false,
            };
            if contradicts_events {
                return Err(format!("a response contradicts the events: {operation:?}"));
            }
        }
        Ok(())
    }

    /// A key must not be deleted more often than there were successful or indeterminate delete
    /// requests for it.
    fn check_deletions(&self) -> Result<(), String> {
        let mut requests: HashMap<&str, usize> = HashMap::new();
        for operation in &self.operations {
            if let Action::Delete {
                response: None | Some((true, _)),
            } = operation.action
            {
                *requests.entry(&operation.key).or_default() += 1;
            }
        }
        for change in self.events.iter().filter(|change| change.value.is_none()) {
            let remaining = requests.entry(&change.key).or_default();
            *remaining = remaining
                .checked_sub(1)
                .ok_or_else(|| format!("no client deleted {change:?}"))?;
        }
        Ok(())
    }

    /// If an operation starts after another has completed, its revision must be greater (writes) or
    /// at least equal (reads).
    fn check_real_time(&self) -> Result<(), String> {
        let mut by_call: Vec<_> = self.operations.iter().filter_map(with_revision).collect();
        let mut by_end = by_call.clone();
        by_call.sort_by_key(|(operation, ..)| operation.call);
        by_end.sort_by_key(|(operation, ..)| operation.end);
        let mut completed = by_end.into_iter().peekable();
        let mut highest: Option<(&RecordedOp, i64, bool)> = None;
        for (operation, revision, is_write) in by_call {
            while let Some(done) = completed.next_if(|(done, ..)| done.end < operation.call) {
                if highest.is_none_or(|(_, highest, _)| done.1 > highest) {
                    highest = Some(done);
                }
            }
            if let Some((earlier_op, highest, _)) = highest
                && (revision < highest || (is_write && revision == highest))
            {
                return Err(format!(
                    "{operation:?} is stale: it started after {earlier_op:?} had completed"
                ));
            }
        }
        Ok(())
    }

    fn changes_by_key(&self) -> HashMap<&str, Vec<&Change>> {
        let mut keys: HashMap<&str, Vec<&Change>> = HashMap::new();
        for change in &self.events {
            keys.entry(&change.key).or_default().push(change);
        }
        keys
    }

    /// A read must return the key as of the revision in its header.
    fn check_reads(&self) -> Result<(), String> {
        let keys = self.changes_by_key();
        for operation in &self.operations {
            let Action::Get { observed, revision } = operation.action else {
                continue;
            };
            let changes = keys
                .get(operation.key.as_str())
                .map_or(&[][..], Vec::as_slice);
            let index = changes.partition_point(|change| change.revision <= revision);
            let last_change = index.checked_sub(1).map(|index| changes[index]);
            let expected_state =
                last_change.and_then(|change| change.value.map(|v| (v, change.revision)));
            if observed != expected_state {
                return Err(format!("{operation:?} should have seen {expected_state:?}"));
            }
        }
        Ok(())
    }

    fn check_linearizable(&self, applied: &HashMap<Value, &Change>) -> Result<(), String> {
        let mut keys: BTreeMap<&str, Vec<Operation<KeyModel>>> = BTreeMap::new();
        let changes = self.changes_by_key();
        let acknowledged_deletes =
            self.operations
                .iter()
                .filter_map(|operation| match operation.action {
                    Action::Delete {
                        response: Some((true, revision)),
                    } => Some((&operation.key, revision)),
                    _ => None,
                });
        let mut matched_deletes: HashSet<_> = acknowledged_deletes.collect();
        let mut by_call: Vec<_> = self.operations.iter().collect();
        by_call.sort_by_key(|operation| operation.call);

        for operation in by_call {
            let changes = changes
                .get(operation.key.as_str())
                .map_or(&[][..], Vec::as_slice);
            let mut action = operation.action.clone();
            let mut end = operation.end;

            // An indeterminate write took effect at some point after its call, if at all.
            match &mut action {
                Action::Put { value, revision } if revision.is_none() => {
                    let Some(change) = applied.get(value) else {
                        continue;
                    };
                    *revision = Some(change.revision);
                    end = i64::MAX;
                }
                Action::CompareAndSwap {
                    value, response, ..
                } if response.is_none() => {
                    let Some(change) = applied.get(value) else {
                        continue;
                    };
                    *response = Some((true, change.revision));
                    end = i64::MAX;
                }
                // Indeterminate deletes differ only in their call time, so the earliest one is the
                // best match for the earliest unmatched event. Leaving this choice
                // to the search takes exponential time.
                Action::Delete { response } if response.is_none() => {
                    let Some(change) = changes.iter().find(|change| {
                        change.value.is_none()
                            && matched_deletes.insert((&change.key, change.revision))
                    }) else {
                        continue;
                    };
                    *response = Some((true, change.revision));
                    end = i64::MAX;
                }
                _ => {}
            }

            let resolved = RecordedOp {
                action,
                ..operation.clone()
            };
            let position = with_revision(&resolved)
                .filter(|(.., is_write)| *is_write)
                .map(|(_, revision, _)| {
                    changes.partition_point(|change| change.revision < revision)
                });
            keys.entry(&operation.key).or_default().push(Operation {
                client_id: Some(operation.client),
                call_time: operation.call,
                return_time: end,
                op: (resolved.action, position),
                metadata: None,
            });
        }

        for (key, operations) in keys {
            let result =
                porcupine_rs::check_operations_timeout::<KeyModel>(&operations, SEARCH_TIMEOUT);
            match result {
                CheckResult::Ok => {}
                CheckResult::Illegal => {
                    return Err(format!("key {key} is not linearizable: {operations:#?}"));
                }
                _ => return Err(format!("the linearizability check of key {key} timed out")),
            }
        }
        Ok(())
    }

    /// Checks the watchers.
    ///
    /// # Errors
    ///
    /// Names the violated guarantee, using the terms of etcd's documentation.
    pub fn check_watches(&self) -> Result<(), String> {
        for watch in &self.watches {
            self.check_watch(watch).map_err(|violation| {
                format!(
                    "watch of {} from revision {} on {}: {violation}",
                    watch.prefix, watch.start_revision, watch.name
                )
            })?;
        }
        Ok(())
    }

    fn check_watch(&self, watch: &WatchRecord) -> Result<(), String> {
        // The expected events, each with its previous value.
        let mut state: HashMap<&str, Value> = HashMap::new();
        let mut expected_events = Vec::new();
        for change in &self.events {
            let previous_value = match change.value {
                Some(value) => state.insert(&change.key, value),
                None => state.remove(change.key.as_str()),
            };
            if change.key.starts_with(&watch.prefix) && change.revision >= watch.start_revision {
                expected_events.push((change, previous_value));
            }
        }

        let mut expected_events = expected_events.into_iter().peekable();
        let mut last_revision = 0;
        for response in &watch.responses {
            if response.changes.is_empty() {
                // Bookmarkable: a progress notification means that all events up to its revision
                // were sent.
                if let Some((missing, _)) = expected_events.peek()
                    && missing.revision <= response.revision
                {
                    return Err(format!(
                        "not bookmarkable: {missing:?} was not sent before progress revision {}",
                        response.revision
                    ));
                }
                last_revision = last_revision.max(response.revision);
                continue;
            }

            for received in &response.changes {
                if !received.key.starts_with(&watch.prefix) {
                    return Err(format!(
                        "not filtered: {received:?} is outside the watched range"
                    ));
                }
                if received.revision < last_revision {
                    return Err(format!("not ordered: {received:?} after {last_revision}"));
                }
                let Some((change, previous_value)) = expected_events.next() else {
                    return Err(format!(
                        "not unique: {received:?} comes after the last expected event"
                    ));
                };
                if (received.revision, &received.key, received.value)
                    != (change.revision, &change.key, change.value)
                {
                    let name = match received.revision.cmp(&change.revision) {
                        _ if last_revision == 0 => "not resumable",
                        std::cmp::Ordering::Greater => "not reliable",
                        _ => "not unique",
                    };
                    return Err(format!("{name}: {received:?} instead of {change:?}"));
                }
                if watch.with_prev_kv && received.previous != previous_value {
                    return Err(format!(
                        "wrong prev_kv: {received:?}, expected {previous_value:?}"
                    ));
                }
                if received.value.is_some() && received.created != previous_value.is_none() {
                    return Err(format!(
                        "wrong IsCreate: {received:?}, previous value {previous_value:?}"
                    ));
                }
                last_revision = received.revision;
            }

            // Atomic: the next expected change must belong to a later revision.
            if let Some((missing, _)) = expected_events.peek()
                && missing.revision == last_revision
            {
                return Err(format!(
                    "not atomic: {missing:?} is missing from its response"
                ));
            }
            if response.revision < last_revision {
                return Err(format!(
                    "header revision {} < event revision {last_revision}",
                    response.revision
                ));
            }
        }
        Ok(())
    }
}

/// Returns the revision of an operation's response, and whether the operation created that
/// revision.
fn with_revision(operation: &RecordedOp) -> Option<(&RecordedOp, i64, bool)> {
    match operation.action {
        Action::Put { revision, .. } => revision.map(|revision| (operation, revision, true)),
        Action::CompareAndSwap { response, .. } | Action::Delete { response } => {
            response.map(|(changed, revision)| (operation, revision, changed))
        }
        Action::Get { revision, .. } => Some((operation, revision, false)),
    }
}

/// The sequential model of one key. Revisions make every step deterministic.
#[derive(Clone, Debug)]
struct KeyModel;

impl Model for KeyModel {
    /// The key's value and mod revision, and the number of its changes so far.
    type State = (Option<(Value, i64)>, usize);
    /// An action and, if it changed the key, its position among the key's events.
    type Op = (Action, Option<usize>);
    type Metadata = ();

    fn init() -> Self::State {
        (None, 0)
    }

    fn step(
        &(state, change_count): &Self::State,
        (action, position): &Self::Op,
    ) -> (bool, Self::State) {
        let mod_revision = state.map_or(0, |(_, revision)| revision);
        let (is_legal, next) = match *action {
            Action::Put {
                value,
                revision: Some(revision),
            } => (revision > mod_revision, Some((value, revision))),
            Action::CompareAndSwap {
                expected,
                value,
                response: Some((true, revision)),
            } => (
                expected == mod_revision && revision > mod_revision,
                Some((value, revision)),
            ),
            Action::CompareAndSwap {
                expected,
                response: Some((false, _)),
                ..
            } => (expected != mod_revision, state),
            Action::Delete {
                response: Some((deleted, _)),
            } => (deleted == state.is_some(), None),
            Action::Get { observed, .. } => (observed == state, state),
            _ => unreachable!("indeterminate writes are dropped, or matched with their event"),
        };

        let is_in_order = position.is_none_or(|position| position == change_count);
        (
            is_legal && is_in_order,
            (next, change_count + usize::from(position.is_some())),
        )
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn put(call: i64, end: i64, value: Value, revision: Option<i64>) -> RecordedOp {
        let action = Action::Put { value, revision };
        RecordedOp {
            client: 0,
            call,
            end,
            key: "k".into(),
            action,
        }
    }

    fn get(call: i64, end: i64, observed: Option<(Value, i64)>, revision: i64) -> RecordedOp {
        let action = Action::Get { observed, revision };
        RecordedOp {
            client: 1,
            call,
            end,
            key: "k".into(),
            action,
        }
    }

    fn change(revision: i64, value: Value) -> Change {
        Change {
            revision,
            key: "k".into(),
            value: Some(value),
            created: revision == 2,
            // The watch tests write the values 1, 2, 3 in order.
            previous: (value > 1).then(|| value - 1),
        }
    }

    fn history(operations: Vec<RecordedOp>, events: Vec<Change>) -> History {
        History {
            operations,
            events,
            watches: Vec::new(),
        }
    }

    #[test]
    fn a_valid_history_passes() {
        let operations = vec![
            put(0, 10, 1, Some(2)),
            put(5, 30, 2, None),
            get(11, 12, Some((1, 2)), 2),
            get(40, 41, Some((2, 3)), 3),
            put(50, 60, 3, None),
        ];
        history(operations, vec![change(2, 1), change(3, 2)])
            .check_operations()
            .expect("valid");
    }

    #[test]
    fn a_lost_write_is_detected() {
        let invalid = history(
            vec![put(0, 1, 1, Some(2)), put(2, 3, 2, Some(3))],
            vec![change(2, 1)],
        );
        assert!(
            invalid
                .check_operations()
                .unwrap_err()
                .contains("contradicts the events")
        );
    }

    #[test]
    fn a_phantom_deletion_is_detected() {
        let events = vec![
            change(2, 1),
            Change {
                value: None,
                ..change(3, 0)
            },
        ];
        let invalid = history(vec![put(0, 1, 1, Some(2))], events);
        assert!(
            invalid
                .check_operations()
                .unwrap_err()
                .contains("no client deleted")
        );
    }

    fn indeterminate_delete(call: i64) -> RecordedOp {
        RecordedOp {
            action: Action::Delete { response: None },
            ..put(call, call, 0, None)
        }
    }

    #[test]
    fn many_indeterminate_deletes_do_not_stall_the_search() {
        let mut operations = vec![put(0, 1, 1, Some(2)), get(100, 101, Some((1, 2)), 2)];
        operations.extend((2..66).map(indeterminate_delete));
        let events = vec![
            change(2, 1),
            Change {
                value: None,
                ..change(3, 0)
            },
        ];
        history(operations, events)
            .check_operations()
            .expect("valid");
    }

    #[test]
    fn a_deletion_before_its_request_is_detected() {
        let events = vec![
            change(2, 1),
            Change {
                value: None,
                ..change(3, 0)
            },
            change(4, 2),
        ];
        let mut operations = vec![
            put(0, 1, 1, Some(2)),
            put(3, 4, 2, Some(4)),
            indeterminate_delete(5),
        ];
        let invalid = history(operations.clone(), events.clone());
        assert!(
            invalid
                .check_operations()
                .unwrap_err()
                .contains("not linearizable")
        );
        operations.push(indeterminate_delete(2));
        history(operations, events)
            .check_operations()
            .expect("valid");
    }

    #[test]
    fn a_stale_read_is_detected() {
        let operations = vec![
            put(0, 1, 1, Some(2)),
            put(2, 3, 2, Some(3)),
            get(4, 5, Some((1, 2)), 2),
        ];
        let invalid = history(operations, vec![change(2, 1), change(3, 2)]);
        assert!(
            invalid
                .check_operations()
                .unwrap_err()
                .contains("had completed")
        );
    }

    #[test]
    fn a_duplicated_write_is_detected() {
        let invalid = history(vec![put(0, 1, 1, None)], vec![change(2, 1), change(3, 1)]);
        assert!(invalid.check_operations().unwrap_err().contains("twice"));
    }

    #[test]
    fn an_impossible_order_is_detected_by_the_search() {
        // The swap cannot have seen revision 2 after the write of revision 3 had completed.
        let swap = Action::CompareAndSwap {
            expected: 2,
            value: 3,
            response: Some((true, 4)),
        };
        let operations = vec![
            put(0, 1, 1, Some(2)),
            put(2, 3, 2, Some(3)),
            RecordedOp {
                client: 2,
                call: 4,
                end: 5,
                key: "k".into(),
                action: swap,
            },
        ];
        let invalid = history(operations, vec![change(2, 1), change(3, 2), change(4, 3)]);
        assert!(
            invalid
                .check_operations()
                .unwrap_err()
                .contains("not linearizable")
        );
    }

    fn check_responses(responses: Vec<(i64, Vec<Change>)>) -> Result<(), String> {
        let events = vec![change(2, 1), change(3, 2), change(4, 3)];
        let responses = responses
            .into_iter()
            .map(|(revision, changes)| WatchBatch { revision, changes })
            .collect();
        let watch = WatchRecord {
            prefix: "k".into(),
            start_revision: 2,
            with_prev_kv: true,
            responses,
            ..WatchRecord::default()
        };
        History {
            events,
            watches: vec![watch],
            ..History::default()
        }
        .check_watches()
    }

    #[test]
    fn watch_violations_are_detected() {
        check_responses(vec![
            (2, vec![change(2, 1)]),
            (4, vec![change(3, 2), change(4, 3)]),
            (9, vec![]),
        ])
        .expect("valid");

        for (name, responses) in [
            ("not resumable", vec![(3, vec![change(3, 2)])]),
            (
                "not reliable",
                vec![(2, vec![change(2, 1)]), (4, vec![change(4, 3)])],
            ),
            (
                "not unique",
                vec![(2, vec![change(2, 1)]), (2, vec![change(2, 1)])],
            ),
            (
                "not bookmarkable",
                vec![(2, vec![change(2, 1)]), (3, vec![])],
            ),
            (
                "not ordered",
                vec![
                    (4, vec![change(2, 1), change(3, 2)]),
                    (3, vec![]),
                    (4, vec![change(2, 1)]),
                ],
            ),
        ] {
            let violation = check_responses(responses).expect_err(name);
            assert!(violation.contains(name), "{name}: {violation}");
        }
    }
}
