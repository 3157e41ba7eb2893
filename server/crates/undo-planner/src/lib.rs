//! Plans an undo: a pure function from the past and the current keys to a list of writes.
//!
//! `keys` has the rules for plain keys, and `objects` those for Kubernetes objects, which
//! [`kubernetes`] decodes and edits. `metastore-history` reads the input and executes the plan.
//! `docs/guides/undo.md` explains the rules.

mod keys;
pub mod kubernetes;
mod model;
mod objects;
pub mod reason;
mod text;

use metastore_proto::KeyValue;

pub use self::model::{Action, Input, Item, Options, Past, Plan, Protection, State, Write};
pub use self::text::printable;

/// Returns the writes that restore `input.past`, and the reasons for skipping other keys.
pub fn plan(input: &Input) -> Plan {
    let Input { past, current, .. } = *input;
    let may_delete = input.options.exact || past.is_revert;
    let newer = current.values().filter(|pair| {
        may_delete && (input.is_selected)(&pair.key) && !past.state.contains_key(&pair.key)
    });

    let objects = objects::Objects::new(input);
    let (mut plan, mut object_writes) = (Plan::default(), Vec::new());
    for pair in past.state.values().chain(newer) {
        let (target, live) = (past.state.get(&pair.key), current.get(&pair.key));
        let content = |pair: &KeyValue| (pair.value.clone(), pair.lease);
        if target.map(content) == live.map(content) {
            continue;
        }

        let (decision, writes) = if objects.is_object(pair) {
            (objects.decide(target, live), &mut object_writes)
        } else {
            (keys::decide(input, target, live), &mut plan.writes)
        };
        let reason = match decision {
            Ok(None) => continue,
            Ok(Some(write)) if (input.is_confirmed)(&write) => {
                writes.push(write);
                continue;
            }
            Ok(Some(_)) => reason::UNCONFIRMED,
            Err(reason) => reason,
        };
        plan.skipped
            .entry(reason)
            .or_default()
            .push(Item::new(input.registry, pair));
    }

    objects.complete(&object_writes, &mut plan);
    plan
}
