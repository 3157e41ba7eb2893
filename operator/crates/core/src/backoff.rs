//! Exponential backoff for failed actions. A failed action is skipped for some reconcile passes, so
//! that later rules can act.

use std::collections::BTreeMap;

use crate::action::Action;
use crate::observation::ClusterName;

/// A failed action is skipped for 2, 4, 8… and at most 2^5 passes, or about a minute.
const MAX_EXPONENT: u32 = 5;

/// Failed actions of all clusters.
#[derive(Debug, Default)]
pub struct Backoff(BTreeMap<ClusterName, Vec<Entry>>);

#[derive(Debug)]
struct Entry {
    action: Action,
    failures: u32,
    passes_to_skip: u32,
}

impl Backoff {
    /// Records a failure. `is_permanent` means that the API server rejected the action and would do
    /// so again.
    pub fn record_failure(&mut self, cluster: &ClusterName, action: &Action, is_permanent: bool) {
        let entries = self.0.entry(cluster.clone()).or_default();
        let index = entries
            .iter()
            .position(|entry| entry.action.is_retry_of(action));
        let previous = index.map_or(0, |index| entries.swap_remove(index).failures);
        let failures = if is_permanent {
            MAX_EXPONENT
        } else {
            MAX_EXPONENT.min(previous + 1)
        };
        entries.push(Entry {
            action: action.clone(),
            failures,
            passes_to_skip: 1 << failures,
        });
    }

    /// Resets the backoff of an action that succeeded.
    pub fn record_success(&mut self, cluster: &ClusterName, action: &Action) {
        if let Some(entries) = self.0.get_mut(cluster) {
            entries.retain(|entry| !entry.action.is_retry_of(action));
        }
    }

    /// Advances by one pass, and returns the actions to skip in it.
    pub fn next_pass(&mut self, cluster: &ClusterName) -> Vec<Action> {
        let entries = self.0.get_mut(cluster).into_iter().flatten();
        let skipped = entries.filter_map(|entry| {
            entry.passes_to_skip = entry.passes_to_skip.checked_sub(1)?;
            Some(entry.action.clone())
        });
        skipped.collect()
    }

    /// Forgets a cluster that was deleted.
    pub fn forget(&mut self, cluster: &ClusterName) {
        self.0.remove(cluster);
    }
}
