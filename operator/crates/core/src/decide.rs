//! Picks one action for an observation.
//!
//! Rules are evaluated in priority order, and the first one that acts wins. A rule that is waiting, or whose action is
//! backing off, blocks only the later rules that change the same part of the cluster.

use std::time::Duration;

use jiff::Timestamp;
use metastore_operator_api::ClusterSpec;

use crate::action::Action;
use crate::observation::{AlarmKind, Observation};
use crate::rules::{
    history, lifecycle, membership, recovery, restore, rollout, start, storage, tasks,
};
use crate::status::status;
use crate::step::{Context, Decision, Part, Step};

/// Requeue delay after an action: long enough for its effect to be visible to the next step.
const REQUEUE_AFTER_ACTION: Duration = Duration::from_millis(300);
/// Maximum requeue delay during a NOSPACE alarm, so that writes resume soon after a user deletes keys.
const FULL_STORE_INTERVAL: Duration = Duration::from_secs(3);

type Rule = fn(&Context<'_>) -> Option<Step>;

/// The rules in priority order, each with the part of the cluster that it changes.
const RULES: &[(Part, Rule)] = &[
    (Part::Cluster, lifecycle::delete),
    (Part::Cluster, lifecycle::pause),
    // Needs no quorum, password or members: this is the last resort when everything is lost.
    (Part::Cluster, restore::restore_in_place),
    (Part::Cluster, lifecycle::freeze_split_brain),
    (Part::Objects, start::apply_objects),
    // Must work without a quorum, because all members tend to run out of disk space at the same time.
    (Part::Volumes, storage::expand_undersized_volume),
    (Part::Cluster, lifecycle::wait_while_unreachable),
    (Part::Cluster, lifecycle::reset_root_password),
    (Part::Cluster, start::bootstrap_cluster),
    (Part::Cluster, lifecycle::hibernate),
    (Part::Cluster, recovery::recover_from_survivor),
    // Must run before any work on members, because the next compaction may remove the values that the undo needs.
    (Part::Jobs, history::run_undo),
    (Part::Members, start::prevent_rejoin),
    (Part::Members, start::restore_config),
    (Part::Members, lifecycle::scale_members),
    (Part::Members, recovery::recreate_stateful_set),
    (Part::Members, rollout::roll_back_bad_template),
    (Part::Cluster, recovery::recover_quorum),
    (Part::Members, recovery::fence_corrupt_member),
    // Must run before other members are added, and before clients are routed to the seed member.
    (Part::Members, tasks::reconcile_auth),
    (Part::Space, storage::handle_nospace_alarm),
    (Part::Space, storage::compact_before_quota),
    // Must run before the rules that wait for the new member.
    (Part::Members, membership::cancel_relocation),
    (Part::Members, membership::start_new_member),
    (Part::Members, membership::delete_orphans),
    (Part::Members, membership::promote_learner),
    (Part::Members, tasks::replace_broken_member),
    (Part::Members, membership::replace_failed_voter),
    (Part::Members, membership::update_peer_url),
    (Part::Members, membership::end_replacement),
    (Part::Members, membership::remove_surplus_voter),
    // Must run before anything terminates the member's Pod.
    (Part::Members, membership::replace_for_deleted_claim),
    (Part::Members, membership::replace_for_cordoned_node),
    (Part::Members, rollout::restart_outdated_member),
    (Part::Members, membership::replace_slow_voter),
    (Part::Members, membership::replace_for_storage_class),
    (Part::Members, membership::add_voter),
    (Part::Members, rollout::record_good_spec),
    (Part::Members, tasks::run_task),
    (Part::Members, membership::rebalance),
    (Part::Members, storage::defragment),
    (Part::Jobs, history::verify_history),
    (Part::Nothing, storage::report_full_store),
];

/// Decides the next action for a cluster. A pure function.
///
/// ```no_run
/// # fn example(spec: &metastore_operator_api::ClusterSpec, observed: &metastore_operator_core::Observation, now: jiff::Timestamp) {
/// let decision = metastore_operator_core::decide(spec, observed, now);
/// println!("{:?}, because {}", decision.action, decision.why);
/// # }
/// ```
pub fn decide(spec: &ClusterSpec, observed: &Observation, now: Timestamp) -> Decision {
    let context = Context::new(spec, observed, now);
    let mut holds: Vec<Step> = Vec::new();
    let act = RULES.iter().find_map(|(part, rule)| {
        if holds.iter().any(|hold| hold.blocks(*part)) {
            return None;
        }
        let step = rule(&context)?.hold_if_backed_off(*part, &observed.backed_off);
        if let Step::Hold { .. } = step {
            holds.push(step);
            return None;
        }
        Some(step)
    });
    let in_backoff = holds.iter().any(Step::in_backoff);
    let step = act
        .or_else(|| holds.into_iter().next())
        .unwrap_or_else(|| Step::idle(Part::Cluster, "nothing to do"));
    let (action, why, requeue_after) = match step {
        Step::Act { action, why } => (action, why, REQUEUE_AFTER_ACTION),
        Step::Hold { why, mut interval, .. } => {
            if observed.alarm(AlarmKind::Nospace).is_some() {
                interval = interval.min(FULL_STORE_INTERVAL);
            }
            (Action::Wait(interval), why, interval)
        }
    };
    Decision { status: status(&context, &why), action, why: why.text, requeue_after, in_backoff }
}
