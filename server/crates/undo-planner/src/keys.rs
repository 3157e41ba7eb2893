//! The rules for plain keys, which do not depend on each other.

use metastore_proto::KeyValue;

use crate::model::{Action, Decision, Input, Write};
use crate::reason::{DIFFERS, FILTERED_OUT, LEASED, REWRITTEN};

/// Decides about a key whose past and current states differ.
pub fn decide(input: &Input, target: Option<&KeyValue>, live: Option<&KeyValue>) -> Decision {
    let Input { options, past, .. } = *input;
    let (action, pair) = match (target, live) {
        (None, None) => return Ok(None),
        (None, Some(live)) => (Action::Delete, live),
        (Some(target), None) => (Action::Create, target),
        (Some(_), Some(live)) => (Action::Change, live),
    };
    if !options.only.is_empty() || !options.selector.is_empty() {
        return if action == Action::Create {
            Err(FILTERED_OUT)
        } else {
            Ok(None)
        };
    }

    if !input.may_overwrite(&pair.key)? && action == Action::Change {
        return Err(if pair.create_revision > past.revision {
            REWRITTEN
        } else {
            DIFFERS
        });
    }

    input.check_lease(target)?;
    let is_leased = target.iter().chain(&live).any(|pair| pair.lease != 0);
    if is_leased && !options.with_leases && !past.is_revert {
        return Err(LEASED);
    }

    Ok(Some(Write::new(
        input.registry,
        action,
        live,
        target.cloned(),
    )))
}
