//! Storage management: the quota, volume expansion and defragmentation.

use std::time::Duration;

use metastore_operator_api::NospacePolicy;
use metastore_operator_api::conditions::reasons;

use crate::action::{Action, StateUpdate};
use crate::capacity::{FULL_PERCENT, capacity};
use crate::classify::ClusterHealth;
use crate::member_facts::is_pod_current;
use crate::observation::{AlarmKind, MemberObservation, Observation, ProbeResponse};
use crate::queries::{prefer_follower, voting_members};
use crate::schedule::is_window_open;
use crate::step::{Context, Scope, Step};

/// Minimum time between automatic defragmentations of a member, in case the last one did not help.
const DEFRAGMENT_INTERVAL: Duration = Duration::from_secs(3600);
/// Minimum time between two compactions of a full store.
const RECOMPACT_INTERVAL: Duration = Duration::from_secs(5);
/// Quota usage at which the keyspace is compacted early, regardless of the configured retention.
const COMPACT_AT_PERCENT: u64 = 80;
/// Quota usage at which the volumes grow, even if a compaction might still help.
const GROW_AT_PERCENT: u64 = 90;
/// Above [`COMPACT_AT_PERCENT`], a store is reconciled whenever its usage has risen by this much.
const RECONCILE_STEP_PERCENT: i64 = 2;
/// How much MVCC history an early compaction retains for watchers and paginated reads.
const MIN_RETENTION: Duration = Duration::from_secs(30);
/// Automatic expansion rounds up to whole mebibytes.
const GROWTH_UNIT_BYTES: u64 = 1 << 20;

/// Returns the highest quota usage of any voter. Learners are ignored, because a full learner must
/// not keep the NOSPACE alarm raised.
pub(crate) fn quota_used_percent(observed: &Observation) -> u64 {
    let percent = |response: &ProbeResponse| {
        // A higher quota takes effect only after the member has restarted with it.
        let quota_bytes = match u64::try_from(response.db_quota_bytes) {
            Ok(0) | Err(_) => observed.quota_bytes,
            Ok(reported) => reported.min(observed.quota_bytes),
        };
        let used_bytes = u64::try_from(response.quota_used_bytes).unwrap_or(0);
        used_bytes
            .saturating_mul(100)
            .checked_div(quota_bytes)
            .unwrap_or(0)
    };
    voting_members(observed)
        .filter_map(|member| member.probe.response())
        .map(percent)
        .max()
        .unwrap_or(0)
}

/// Whether the store is filling up, and members must restart to get the higher quota.
pub(crate) fn needs_higher_quota(observed: &Observation) -> bool {
    let is_raised =
        capacity(observed).is_some_and(|it| it.quota_bytes.unsigned_abs() < observed.quota_bytes);
    is_raised && quota_used_percent(observed) >= COMPACT_AT_PERCENT
}

/// Whether a member's status has changed so much since the last reconcile that the next one must
/// not wait: an alarm was raised or cleared, or the store is filling up.
pub fn needs_reconcile(before: &ProbeResponse, now: &ProbeResponse) -> bool {
    let percent = |response: &ProbeResponse| {
        let used = response.quota_used_bytes.saturating_mul(100);
        used.checked_div(response.db_quota_bytes).unwrap_or(0)
    };
    let threshold = COMPACT_AT_PERCENT
        .cast_signed()
        .max(percent(before) + RECONCILE_STEP_PERCENT);
    before.alarms != now.alarms || percent(now) >= threshold
}

/// Returns the voters' newest revision, or `None` if the operator must not compact right now.
fn compactable_revision(context: &Context<'_>) -> Option<i64> {
    let observed = context.observed;
    let is_auto = context.spec.recovery.alarms.nospace == NospacePolicy::Auto;
    if !is_auto || !context.health.has_quorum() || observed.is_mirroring() {
        return None;
    }

    let revisions =
        voting_members(observed).filter_map(|member| Some(member.probe.response()?.revision));
    revisions.max()
}

/// Compacts a store that is approaching its quota, so that writes never fail because of history
/// alone. It records the current revision first, and compacts up to that revision later.
pub(crate) fn compact_before_quota(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let persisted = context.persisted;
    let mut revision = compactable_revision(context)?;
    // Compacting what has not been archived would leave a gap in the archive.
    if context.spec.history.is_some() {
        let archived_revisions = observed
            .history
            .reports
            .iter()
            .map(|report| report.revision);
        revision = revision.min(archived_revisions.max().unwrap_or(0));
    }

    let used_percent = quota_used_percent(observed);
    let threshold = compaction_threshold(persisted.live_data_percent);
    let should_compact = context.spec.config.compaction.retention != "0"
        && used_percent >= threshold
        && observed.alarm(AlarmKind::Nospace).is_none()
        // An unfinished undo task needs the MVCC history that a compaction would discard.
        && !observed.tasks.iter().any(|task| task.spec.undo.is_some());

    let plan = |revision| Action::UpdateState(StateUpdate::PlanCompaction(revision));
    let why = "the store is approaching its quota: compacting its history";
    match persisted.planned_compaction {
        None if should_compact && revision > persisted.compacted_revision => {
            Some(Step::act(plan(Some(revision)), why))
        }
        Some(_) if !should_compact => Some(Step::act(plan(None), "no early compaction is needed")),
        Some((revision, at)) if context.has_elapsed(at, MIN_RETENTION) => {
            Some(Step::act(Action::CompactForSpace { revision }, why))
        }
        None if compaction_threshold(used_percent) < threshold => {
            let change = StateUpdate::UsageDropped(used_percent);
            Some(Step::update_state(
                change,
                "quota usage has dropped since the last compaction",
            ))
        }
        _ => None,
    }
}

/// Returns the quota usage at which to compact early. If the last compaction left the store nearly
/// full, the next one waits until half of the headroom is used: compacting sooner would free
/// little, and would discard history that an undo task may need.
fn compaction_threshold(live_data_percent: u64) -> u64 {
    let headroom = 100_u64.saturating_sub(live_data_percent);
    COMPACT_AT_PERCENT.max(live_data_percent.saturating_add((headroom / 2).max(1)))
}

/// Expands the volumes before writes stop: when a compaction has not brought the store below 80% of
/// its quota, or when it reaches 90%.
pub(crate) fn grow_before_quota(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let used_percent = quota_used_percent(observed);
    let live_percent = used_percent.min(context.persisted.live_data_percent);

    // `handle_nospace_alarm` tries a compaction first.
    let is_due = observed.alarm(AlarmKind::Nospace).is_none()
        && (live_percent >= COMPACT_AT_PERCENT || used_percent >= GROW_AT_PERCENT);
    if !is_due {
        return None;
    }
    expand_full_store(context)
}

/// Handles a NOSPACE alarm: compacts, then disarms the alarm if there is room, and otherwise
/// expands the volumes. The quota counts data rather than file size, so no defragmentation is
/// needed.
pub(crate) fn handle_nospace_alarm(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let persisted = context.persisted;
    let Some(alarm) = observed.alarm(AlarmKind::Nospace) else {
        let finish = Action::UpdateState(StateUpdate::ReclaimFinished);
        return persisted
            .reclaim_started_at
            .map(|_| Step::act(finish, "all alarms are cleared"));
    };

    let revision = compactable_revision(context)?;
    let act =
        |action, why| Some(Step::act(action, why).cluster_operation(reasons::RECLAIMING_SPACE));
    let planned_revision = persisted.planned_compaction.map(|(revision, _)| revision);
    let compact = Action::CompactForSpace {
        revision: planned_revision.unwrap_or(revision),
    };

    let Some(compacted_at) = persisted.reclaim_started_at else {
        return act(compact, "the store is full: compacting its history");
    };
    if quota_used_percent(observed) < FULL_PERCENT {
        return act(Action::Disarm(*alarm), "the store is below its quota again");
    }

    // A full store accepts only deletions, so a newer revision means that keys were deleted.
    if revision > persisted.compacted_revision
        && context.has_elapsed(compacted_at, RECOMPACT_INTERVAL)
    {
        return act(
            compact,
            "keys were deleted from the full store: compacting again",
        );
    }
    expand_full_store(context)
}

/// Tells the user how to free space in a full store, when no other rule has helped.
pub(crate) fn report_full_store(context: &Context<'_>) -> Option<Step> {
    let why = "the store is full: delete keys, or raise storage.size or config.quota";
    context
        .observed
        .alarm(AlarmKind::Nospace)
        .map(|_| Step::idle(Scope::NonBlocking, why))
}

/// Expands one member's volume when the store is full of live data.
///
/// `expand_undersized_volume` then expands the others, and `restart_outdated_member` raises the
/// quota. The next expansion waits until both have finished.
fn expand_full_store(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let policy = context.spec.storage.auto_grow.as_ref()?;
    // An explicit quota does not grow with the volumes.
    if context.spec.config.quota.is_some() {
        return None;
    }
    let size = observed.desired_storage_bytes;
    let is_expanded = |member: &MemberObservation| {
        let claim = member.claim.as_ref();
        member.template_hash == observed.desired_template_hash
            && is_pod_current(member)
            && member.probe.response().is_some()
            && claim.is_some_and(|claim| claim.requested_bytes.min(claim.capacity_bytes) >= size)
    };
    let step_bytes = size / 100 * u64::from(policy.step_percent);
    let new_size = (size + step_bytes.max(1)).next_multiple_of(GROWTH_UNIT_BYTES);
    let new_size = new_size.min(policy.max_size.units()?);
    if new_size <= size || !voting_members(observed).all(is_expanded) {
        return None;
    }
    let name = &voting_members(observed).next()?.name;
    let why = "the store is running out of space: expanding its volumes";
    Some(expand_volume(name, new_size, why))
}

/// Expands a volume that is smaller than desired.
pub(crate) fn expand_undersized_volume(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let size = observed.desired_storage_bytes;
    let member = observed.members.iter().find(|member| {
        let claim = member.claim.as_ref();
        claim.is_some_and(|claim| !claim.is_deleting && claim.requested_bytes < size)
    })?;
    let name = &member.name;
    let why = format!("expanding the volume of {name}");
    Some(expand_volume(name, size, why))
}

fn expand_volume(name: &str, bytes: u64, why: impl Into<String>) -> Step {
    let action = Action::ExpandVolume {
        name: name.to_owned(),
        bytes,
    };
    Step::act(action, why).member_operation(reasons::EXPANDING_STORAGE, name)
}

/// Defragments members to return free space to their volumes, one at a time and the leader last.
pub(crate) fn defragment(context: &Context<'_>) -> Option<Step> {
    let observed = context.observed;
    let maintenance = &context.spec.maintenance;
    let policy = &maintenance.defrag;
    if policy.when_free_percent == 0
        || context.health != ClusterHealth::Healthy
        || !is_window_open(&maintenance.window, context.now)
    {
        return None;
    }
    let min_free_bytes = i64::try_from(policy.min_free_bytes.units()?).ok()?;
    let min_free_percent = i64::from(policy.when_free_percent);
    let is_fragmented = |response: &ProbeResponse| {
        let free_bytes = response.db_size_bytes - response.db_in_use_bytes;
        free_bytes >= min_free_bytes
            && free_bytes * 100 >= response.db_size_bytes * min_free_percent
    };
    let is_due = |member: &&MemberObservation| {
        let last = member.defragmented_at;
        last.is_none_or(|at| context.has_elapsed(at, DEFRAGMENT_INTERVAL))
            && member.probe.response().is_some_and(is_fragmented)
    };
    let member = prefer_follower(observed, observed.members.iter().filter(is_due))?;
    let name = &member.name;
    let why = format!("{name} has free space to reclaim");
    Some(Step::act(Action::defragment(name), why).member_operation(reasons::RECLAIMING_SPACE, name))
}
