//! Applies updates to a cluster's identity: the operator's durable state in the `<cluster>-identity` ConfigMap.

use jiff::Timestamp;

use crate::action::IdentityChange;
use crate::observation::{AlarmKind, Identity, Observation, RestoreRecord};
use crate::rules::storage::quota_used_percent;

/// How many member replacements are recorded: enough to enforce any sensible limit on replacements per hour.
const MAX_REPLACEMENTS: usize = 100;
/// How many tasks are recorded. With maximum-length names, the records take a third of a ConfigMap's size limit, or
/// half of it if all the tasks fail.
const MAX_STARTED_TASKS: usize = 1000;

/// Returns the updated identity. `observed` supplies the effective spec and template.
pub fn change_identity(
    mut identity: Identity,
    change: &IdentityChange,
    observed: &Observation,
    now: Timestamp,
) -> Identity {
    match change {
        IdentityChange::RecordClusterId(id) => {
            identity.cluster_id = Some(*id);
            // The first member is serving and is the only member, so the spec is known to be good.
            identity.good_spec = Some(observed.serialized_spec.clone());
        }
        IdentityChange::SetPendingMember(name) => identity.pending_member = name.clone(),
        IdentityChange::SetMemberToReplace(name) => {
            identity.member_to_replace = name.clone();
            identity.is_relocating = false;
        }
        IdentityChange::Relocate(name) => {
            identity.member_to_replace = Some(name.clone());
            identity.is_relocating = true;
        }
        IdentityChange::RelocationAbandoned => {
            identity.member_to_replace = None;
            identity.is_relocating = false;
            identity.relocation_abandoned_at = Some(now);
        }
        IdentityChange::ReplacementStarted(name) => {
            identity.replacements.push((name.clone(), now));
            let surplus = identity.replacements.len().saturating_sub(MAX_REPLACEMENTS);
            identity.replacements.drain(..surplus);
        }
        IdentityChange::SetSurvivor(name) => {
            identity.survivor = name.clone();
            identity.pending_member = None;
            identity.member_to_replace = None;
        }
        IdentityChange::PlanCompaction(revision) => {
            identity.planned_compaction = revision.map(|revision| (revision, now));
            // Sample the quota usage now, because the compaction will have freed space by the time it finishes.
            record_peak_usage(&mut identity, observed);
        }
        IdentityChange::Compacted(revision) => {
            identity.compacted_revision = *revision;
            identity.planned_compaction = None;
            identity.live_data_percent = quota_used_percent(observed);
            record_peak_usage(&mut identity, observed);
            if observed.alarm(AlarmKind::Nospace).is_some() {
                identity.reclaim_started_at = Some(now);
            }
        }
        IdentityChange::UsageDropped(percent) => identity.live_data_percent = *percent,
        IdentityChange::TaskStarted { name, uid } => {
            identity.started_tasks.push((name.clone(), uid.clone()));
            let surplus = identity.started_tasks.len().saturating_sub(MAX_STARTED_TASKS);
            for (name, _) in identity.started_tasks.drain(..surplus) {
                identity.failed_tasks.retain(|failed| *failed != name);
            }
        }
        IdentityChange::TaskFailed(name) => identity.failed_tasks.push(name.clone()),
        IdentityChange::Rebalance(None) => identity.rebalance_attempts = None,
        IdentityChange::Rebalance(Some(name)) => {
            let attempts = identity.rebalance_attempts.map_or(0, |(attempts, _)| attempts);
            identity.rebalance_attempts = Some((attempts.saturating_add(1), now));
            identity.member_to_replace = Some(name.clone());
            identity.is_relocating = true;
        }
        IdentityChange::ReclaimFinished => {
            identity.reclaim_started_at = None;
            identity.peak_usage_percent = 0;
        }
        IdentityChange::RecordGoodSpec => {
            identity.good_spec = Some(observed.serialized_spec.clone());
            identity.good_template = Some(observed.serialized_template.clone());
            identity.bad_template = None;
        }
        IdentityChange::BadTemplate(bad) => identity.bad_template = Some(bad.clone()),
        // Both restore steps check preconditions, so that a stale decision cannot discard the restored cluster.
        IdentityChange::RestoreStarted(record) => {
            let restoring_id = identity.restore.as_ref().map(|record| record.cluster_id);
            if identity.cluster_id.or(restoring_id) == Some(record.cluster_id) {
                identity.restore = Some((**record).clone());
            }
        }
        IdentityChange::Rebootstrap(seed) => {
            if !identity.restore.as_ref().is_some_and(|r| r.is_retiring_members) {
                return identity;
            }
            return Identity {
                seed: seed.clone(),
                // The token is unique, because member names are never reused.
                token: format!("{seed}-{}", now.as_second()),
                replacements: identity.replacements,
                started_tasks: identity.started_tasks,
                failed_tasks: identity.failed_tasks,
                restored_from: identity.restored_from,
                good_spec: identity.good_spec,
                good_template: identity.good_template,
                bad_template: identity.bad_template,
                restore: identity
                    .restore
                    .map(|record| RestoreRecord { is_retiring_members: false, ..record }),
                ..Identity::default()
            };
        }
        IdentityChange::RestoreFinished => identity.restore = None,
    }
    identity
}

/// Records the highest quota usage between a NOSPACE alarm and the end of the first compaction that follows.
fn record_peak_usage(identity: &mut Identity, observed: &Observation) {
    if identity.reclaim_started_at.is_none() {
        let highest = identity.peak_usage_percent.max(quota_used_percent(observed));
        identity.peak_usage_percent = observed.alarm(AlarmKind::Nospace).map_or(0, |_| highest);
    }
}
