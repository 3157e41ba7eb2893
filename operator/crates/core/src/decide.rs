//! Picks one action for an observation.
//!
//! Rules are evaluated in priority order, and the first one that acts wins. A rule that is waiting,
//! or whose action is backing off, blocks only the later rules that change the same part of the
//! cluster.

use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::ClusterSpec;

use crate::action::Action;
use crate::observation::{AlarmKind, Observation};
use crate::rules::{
    history, lifecycle, membership, recovery, restore, rollout, start, storage, tasks,
};
use crate::status::status;
use crate::step::{Context, Decision, Scope, Step};
use crate::store_check::check_store;
use crate::warnings::action_warning;

/// Requeue delay after an action: long enough for its effect to be visible to the next step.
const REQUEUE_AFTER_ACTION: Duration = Duration::from_millis(300);
/// Maximum requeue delay during a NOSPACE alarm, so that writes resume soon after a user deletes
/// keys.
const FULL_STORE_INTERVAL: Duration = Duration::from_secs(3);
/// Requeue delay of a cluster with nothing to do. Watches and alarm polls report most changes
/// sooner, so only changed Secrets and expired timers wait this long. Each pass reads the cluster's
/// Secrets from the API server, so this interval determines the cost of an idle cluster.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// A certificate that expires sooner than this may have to be renewed within a minute.
const SHORT_VALIDITY: SignedDuration = SignedDuration::from_hours(24);

type Rule = fn(&Context<'_>) -> Option<Step>;

/// The rules in priority order, each with the part of the cluster that it changes.
const RULES: &[(Scope, Rule)] = &[
    (Scope::Cluster, lifecycle::delete),
    (Scope::Cluster, lifecycle::pause),
    (Scope::Cluster, lifecycle::record_access),
    // Needs no quorum, password or members: this is the last resort when everything is lost.
    (Scope::Cluster, restore::restore_in_place),
    (Scope::Cluster, lifecycle::freeze_split_brain),
    (Scope::Objects, start::apply_objects),
    // Must work without a quorum, because all members tend to run out of disk space at the same
    // time.
    (Scope::Volumes, storage::expand_undersized_volume),
    (Scope::Cluster, lifecycle::wait_while_unreachable),
    (Scope::Cluster, lifecycle::reset_root_password),
    (Scope::Cluster, start::bootstrap_cluster),
    (Scope::Cluster, lifecycle::hibernate),
    (Scope::Cluster, recovery::recover_from_survivor),
    // Must not wait for members or other tasks: an unfinished `recoverQuorum` task would mistake
    // the next election for quorum loss, and force a new cluster.
    (Scope::Jobs, tasks::finish_recovery_task),
    // Must run before any work on members, because the next compaction may remove the values that
    // the undo needs.
    (Scope::Jobs, history::run_undo),
    // Must not wait for the members, which stay unready until this task has run.
    (Scope::Jobs, tasks::run_urgent_migration_task),
    (Scope::Members, start::prevent_rejoin),
    (Scope::Objects, rollout::pin_member),
    (Scope::Members, start::fix_config_drift),
    (Scope::Members, lifecycle::scale_members),
    (Scope::Members, recovery::recreate_stateful_set),
    (Scope::Members, rollout::roll_back_bad_template),
    (Scope::Cluster, recovery::recover_quorum),
    (Scope::Members, recovery::fence_corrupt_member),
    // Must run before other members are added, and before clients are routed to the seed member.
    (Scope::Members, tasks::reconcile_auth),
    (Scope::Space, storage::handle_nospace_alarm),
    (Scope::Space, storage::compact_before_quota),
    (Scope::Volumes, storage::grow_before_quota),
    // Must run before the rules that wait for the new member.
    (Scope::Members, membership::cancel_relocation),
    (Scope::Members, membership::start_new_member),
    (Scope::Members, membership::delete_orphans),
    (Scope::Members, membership::promote_learner),
    (Scope::Members, tasks::replace_failed_on_request),
    (Scope::Members, membership::replace_failed_voter),
    (Scope::Members, membership::update_peer_url),
    (Scope::Members, membership::finish_replacement),
    (Scope::Members, membership::remove_surplus_voter),
    // Must run before any rule terminates the member's Pod, because only that Pod keeps the
    // terminating PVC alive.
    (Scope::Members, membership::replace_for_deleted_claim),
    (Scope::Members, membership::replace_for_cordoned_node),
    (Scope::FailedMembers, rollout::update_failed_member),
    (Scope::Members, rollout::restart_outdated_member),
    (Scope::Members, membership::replace_slow_voter),
    (Scope::Members, membership::replace_for_storage_class),
    (Scope::Members, membership::add_voter),
    (Scope::Members, rollout::record_good_spec),
    (Scope::Members, tasks::run_task),
    (Scope::Members, membership::rebalance),
    (Scope::Members, storage::defragment),
    (Scope::Jobs, history::verify_history),
    (Scope::Jobs, check_store),
    (Scope::NonBlocking, storage::report_full_store),
];

/// Decides the next action for a cluster. A pure function.
///
/// ```no_run
/// # fn example(spec: &metastore_operator_api::ClusterSpec, observed: &metastore_operator_core::Observation, now: k8s_openapi::jiff::Timestamp) {
/// let decision = metastore_operator_core::decide(spec, observed, now);
/// println!("{:?}, because {}", decision.action, decision.why);
/// # }
/// ```
pub fn decide(spec: &ClusterSpec, observed: &Observation, now: Timestamp) -> Decision {
    let context = Context::new(spec, observed, now);
    let mut holds: Vec<Step> = Vec::new();
    let acting_step = RULES.iter().find_map(|(scope, rule)| {
        if holds.iter().any(|hold| hold.blocks(*scope)) {
            return None;
        }
        let step = rule(&context)?.hold_if_backed_off(*scope, &observed.backed_off);
        if let Step::Hold { .. } = step {
            holds.push(step);
            return None;
        }
        // The restart of a failed member belongs to the operation that is waiting for it. As an
        // operation of its own, each attempt would restart the progress deadline.
        Some(match scope {
            Scope::FailedMembers => step.continuing(&holds),
            _ => step,
        })
    });

    let in_backoff = holds.iter().any(Step::in_backoff);
    let expiry = observed.certificates.next_expiry;
    let may_rest =
        holds.is_empty() && expiry.is_none_or(|time| time.duration_since(now) > SHORT_VALIDITY);
    let step = acting_step
        .or_else(|| holds.into_iter().next())
        .unwrap_or_else(|| Step::idle(Scope::Cluster, "nothing to do"));

    let (action, why, requeue_after) = match step {
        Step::Act { action, why } => (action, why, REQUEUE_AFTER_ACTION),
        Step::Hold {
            why, mut interval, ..
        } => {
            if may_rest {
                interval = RESYNC_INTERVAL;
            }
            if observed.alarm(AlarmKind::Nospace).is_some() {
                interval = interval.min(FULL_STORE_INTERVAL);
            }
            (Action::Wait(interval), why, interval)
        }
    };

    Decision {
        status: status(&context, &why),
        warning: action_warning(&context, &action),
        action,
        why: why.text,
        requeue_after,
        in_backoff,
    }
}
