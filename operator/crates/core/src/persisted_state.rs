//! Applies updates to the state that the operator persists in the `<cluster>-identity` ConfigMap.

use k8s_openapi::jiff::Timestamp;

use crate::action::StateUpdate;
use crate::observation::{AlarmKind, Observation, PersistedState, RestoreProgress, RestoreRecord};
use crate::rules::storage::quota_used_percent;

/// How many member replacements are recorded: enough to enforce any sensible limit on replacements
/// per hour.
const MAX_REPLACEMENTS: usize = 100;
/// How many tasks are recorded. With maximum-length names, the records take a third of a
/// ConfigMap's size limit, or half of it if all the tasks succeed.
const MAX_STARTED_TASKS: usize = 1000;

/// Returns the updated state. `observed` supplies the effective spec and template.
pub fn change_state(
    mut persisted: PersistedState,
    change: &StateUpdate,
    observed: &Observation,
    now: Timestamp,
) -> PersistedState {
    // This needs no update of its own, because a mirror records its spec and its tasks anyway.
    if observed.is_mirroring() {
        persisted.mirror_uid.clone_from(&observed.uid);
    }

    match change {
        StateUpdate::RecordClusterId(id) => record_cluster_id(&mut persisted, *id, observed),
        StateUpdate::ReplaceSeed(seed) => {
            if persisted.cluster_id.is_none() {
                persisted.seed.clone_from(seed);
                persisted.token = new_token(seed, now);
            }
        }
        StateUpdate::SetPendingMember(name) => persisted.pending_member = name.clone(),
        StateUpdate::SetMemberToReplace(name) => {
            persisted.member_to_replace = name.clone();
            persisted.is_relocating = false;
        }
        StateUpdate::Relocate(name) => {
            persisted.member_to_replace = Some(name.clone());
            persisted.is_relocating = true;
        }
        StateUpdate::RelocationAbandoned => {
            persisted.member_to_replace = None;
            persisted.is_relocating = false;
            persisted.relocation_abandoned_at = Some(now);
        }
        StateUpdate::ReplacementStarted(name) => {
            persisted.replacements.push((name.clone(), now));
            let surplus = persisted
                .replacements
                .len()
                .saturating_sub(MAX_REPLACEMENTS);
            persisted.replacements.drain(..surplus);
        }
        StateUpdate::SetSurvivor(name) => {
            persisted.survivor = name.clone();
            persisted.pending_member = None;
            persisted.member_to_replace = None;
        }
        StateUpdate::PlanCompaction(revision) => {
            persisted.planned_compaction = revision.map(|revision| (revision, now));
        }
        StateUpdate::Compacted(revision) => {
            persisted.compacted_revision = *revision;
            persisted.planned_compaction = None;
            persisted.live_data_percent = quota_used_percent(observed);

            if observed.alarm(AlarmKind::Nospace).is_some() {
                persisted.reclaim_started_at = Some(now);
            }
        }
        StateUpdate::UsageDropped(percent) => persisted.live_data_percent = *percent,
        StateUpdate::TaskStarted { name, uid } => record_started_task(&mut persisted, name, uid),
        StateUpdate::TaskSucceeded(name) => persisted.succeeded_tasks.push(name.clone()),
        StateUpdate::Rebalance(None) => persisted.rebalance_attempts = None,
        StateUpdate::Rebalance(Some(name)) => {
            let attempts = persisted
                .rebalance_attempts
                .map_or(0, |(attempts, _)| attempts);
            persisted.rebalance_attempts = Some((attempts.saturating_add(1), now));
            persisted.member_to_replace = Some(name.clone());
            persisted.is_relocating = true;
        }
        StateUpdate::ReclaimFinished => persisted.reclaim_started_at = None,
        StateUpdate::RecordAccess(access) => persisted.access = Some((**access).clone()),
        StateUpdate::RecordGoodSpec => {
            persisted.good_spec = Some(observed.serialized_spec.clone());
            persisted.good_spec_uid.clone_from(&observed.uid);
            persisted.good_template = Some(observed.serialized_template.clone());
            persisted.bad_template = None;
        }
        StateUpdate::BadTemplate(bad) => persisted.bad_template = Some(bad.clone()),
        // Both restore steps check preconditions, so that a stale decision cannot discard the
        // restored cluster.
        StateUpdate::RestoreStarted(record) => {
            let restoring_id = persisted.restore.as_ref().map(|record| record.cluster_id);
            if persisted.cluster_id.or(restoring_id) == Some(record.cluster_id) {
                persisted.restore = Some((**record).clone());
            }
        }
        StateUpdate::Rebootstrap(seed) => return rebootstrap(persisted, seed, now),
        StateUpdate::RestoreFinished => persisted.restore = None,
    }
    persisted
}

fn record_cluster_id(persisted: &mut PersistedState, id: u64, observed: &Observation) {
    persisted.cluster_id = Some(id);
    let seed = observed.member(&persisted.seed);
    if let Some(RestoreProgress::Done { lineage, .. }) =
        seed.and_then(|it| it.pod.as_ref()?.restore.as_ref())
    {
        persisted.lineage.clone_from(lineage);
    }
    // The first member is serving and is the only member, so the spec is known to be good.
    persisted.good_spec = Some(observed.serialized_spec.clone());
    persisted.good_spec_uid.clone_from(&observed.uid);
}

/// Records a task, and forgets the oldest ones beyond `MAX_STARTED_TASKS`.
fn record_started_task(persisted: &mut PersistedState, name: &str, uid: &str) {
    persisted
        .started_tasks
        .push((name.to_owned(), uid.to_owned()));
    let surplus = persisted
        .started_tasks
        .len()
        .saturating_sub(MAX_STARTED_TASKS);
    for (name, _) in persisted.started_tasks.drain(..surplus) {
        persisted
            .succeeded_tasks
            .retain(|succeeded| *succeeded != name);
    }
}

/// Returns the state of a new cluster that `seed` bootstraps. Changes nothing unless a restore is
/// retiring the old members.
fn rebootstrap(persisted: PersistedState, seed: &str, now: Timestamp) -> PersistedState {
    if !persisted
        .restore
        .as_ref()
        .is_some_and(|r| r.is_retiring_members)
    {
        return persisted;
    }

    PersistedState {
        seed: seed.to_owned(),
        token: new_token(seed, now),
        replacements: persisted.replacements,
        started_tasks: persisted.started_tasks,
        succeeded_tasks: persisted.succeeded_tasks,
        restored_from: persisted.restored_from,
        access: persisted.access,
        good_spec: persisted.good_spec,
        good_spec_uid: persisted.good_spec_uid,
        good_template: persisted.good_template,
        bad_template: persisted.bad_template,
        // The backup may have users that were deleted since.
        managed_users: persisted.managed_users,
        restore: persisted.restore.map(|record| RestoreRecord {
            is_retiring_members: false,
            ..record
        }),
        ..PersistedState::default()
    }
}

/// The token is unique, because member names are never reused.
fn new_token(seed: &str, now: Timestamp) -> String {
    format!("{seed}-{}", now.as_second())
}
