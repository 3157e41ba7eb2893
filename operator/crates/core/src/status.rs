//! Derives a cluster's status from an observation. The status is written even if the reconcile step
//! fails.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{
    CertificatesStatus, ClusterStatus, MemberReason, MemberRole, MemberState, MemberStatus,
    OperationStatus, Phase, Spread, TlsMode, names,
};

use crate::access::persisted_access;
use crate::availability::Availability;
use crate::capacity::capacity;
use crate::classify::{ClusterHealth, list_entry_of, voters};
use crate::damage::{FAILING_STATES, damage_reason, lacks_storage_report};
use crate::health::HealthState;
use crate::history;
use crate::member_facts::is_claim_terminating;
use crate::observation::{AlarmKind, MemberObservation, MemberPhase, Observation};
use crate::queries::{
    describe_disconnected_voters, down_reason, has_lost_volume, has_other_storage_class,
    slow_reason, voting_members,
};
use crate::readiness::{Readiness, condition, truncate_to_seconds};
use crate::rules::membership::{may_be_down_for_certificates, name_or_unknown};
use crate::rules::rollout::{
    ROLLOUT_DEFERRED_MESSAGE, is_operator_upgrade_rollout, is_rollout_deferred,
};
use crate::schedule::is_window_open;
use crate::step::{Context, Explanation, UNREACHABLE_MESSAGE};
use crate::store_check;
use crate::topology::{FailureDomain, HOSTNAME, domains_with_quorum};
use crate::version::Version;
use crate::warnings::mark_lasting_outages;

/// A certificate this close to expiry should have been renewed long ago.
const MAX_EXPIRY_WARNING: Duration = Duration::from_secs(7 * 86400);
/// Quota usage at which the status warns.
const NEAR_QUOTA_PERCENT: i64 = 90;
/// How late a backup may be before BackupHealthy becomes false.
const BACKUP_GRACE: Duration = Duration::from_secs(3600);

pub(crate) fn status(context: &Context<'_>, why: &Explanation) -> ClusterStatus {
    let observed = context.observed;
    let members = observed.members.iter();
    let members: Vec<_> = members.map(|m| member_status(context, m)).collect();
    let ready = members
        .iter()
        .filter(|m| matches!(m.state, MemberState::Ready | MemberState::Slow))
        .count();
    let voters = voters(observed).len();
    let learners = observed.member_list.as_ref().map_or(0, Vec::len) - voters;
    let cluster_id = context.persisted.cluster_id;
    let mut storage_versions = observed
        .responses()
        .map(|response| &response.storage_version);

    let mut status = ClusterStatus {
        observed_generation: Some(observed.generation),
        phase: Phase::Pending,
        ready: format!("{ready}/{}", context.spec.replicas),
        cluster_id: cluster_id.map(|id| format!("{id:x}")),
        leader: observed.leader_name(),
        version: oldest_version(observed),
        storage_version: storage_versions
            .find(|version| !version.is_empty())
            .cloned(),
        replicas: to_i32(observed.members.len()),
        ready_replicas: to_i32(ready),
        voters: to_i32(voters),
        learners: to_i32(learners),
        selector: format!(
            // The component label excludes backup Pods.
            "{}={},{}={},app.kubernetes.io/component=server",
            names::CLUSTER_LABEL,
            observed.cluster,
            names::MANAGED_BY_LABEL,
            names::MANAGED_BY
        ),
        members,
        operation: operation(context, why),
        mirror: observed.last_known_mirror().cloned(),
        capacity: capacity(observed),
        alarms: alarms(observed),
        backup: observed.backups.last_verified.clone(),
        history: history::status(context),
        stores: store_check::status(context),
        access: persisted_access(context.persisted),
        certificates: observed
            .certificates
            .is_enabled
            .then(|| CertificatesStatus {
                next_expiry: observed.certificates.next_expiry.map(Time),
            }),
        endpoint: Some(endpoint(context)),
        lasting_outages: Vec::new(),
        conditions: Vec::new(),
    };

    status.conditions = all_conditions(context, why, &status);
    status.phase = phase(context, &status);
    mark_lasting_outages(context, &mut status);
    status
}

fn to_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

fn member_status(context: &Context<'_>, member: &MemberObservation) -> MemberStatus {
    let observed = context.observed;
    let response = member.probe.response();
    let listed = list_entry_of(observed, member);
    let health = context.health_of(member);
    let (state, message) = member_state(context, member);
    let previous = observed.previous_member_status(&member.name);

    // Keep `since` while a member moves between failing states. Reset it after a successful repair,
    // so that the member has time to become ready before it is replaced.
    let is_still_failing = damage_reason(state).is_some()
        || (state == MemberState::Unhealthy && lacks_storage_report(member));
    let since = previous
        .filter(|previous| {
            previous.state == state
                || (is_still_failing && FAILING_STATES.contains(&previous.state))
        })
        // Restart the timeout of a new template when the member's node comes back.
        .filter(|previous| {
            previous.reason != Some(MemberReason::NodeDown)
                || health.state != HealthState::TryingTemplate
        })
        .and_then(|previous| previous.since.clone())
        // Reset `since` if the clock has jumped back.
        .filter(|since| since.0 <= context.now)
        .or(Some(Time(truncate_to_seconds(context.now))));

    let role = match (response, listed) {
        (Some(response), _) if response.is_learner => MemberRole::Learner,
        (Some(response), _) if response.leader_id == response.member_id => MemberRole::Leader,
        (Some(_), Some(listed)) if !listed.is_learner => MemberRole::Follower,
        (None, Some(listed)) if listed.is_learner => MemberRole::Learner,
        _ => MemberRole::Unknown,
    };

    MemberStatus {
        name: member.name.clone(),
        id: member
            .recorded_id
            .or(response.map(|response| response.member_id))
            .map(|id| format!("{id:x}")),
        role,
        state,
        reason: health.reason(),
        since,
        version: version(member).cloned(),
        node: member.pod.as_ref().and_then(|pod| pod.node.clone()),
        // Keep the last reported revision: a restore must start above it.
        revision: response
            .map(|response| response.revision)
            .or(previous.and_then(|previous| previous.revision)),
        raft_lag: response.map(|r| r.raft_index.saturating_sub(r.raft_applied_index)),
        // Keep the last reported size: the time that the member gets to start depends on it.
        db_size_bytes: response
            .map(|response| response.db_size_bytes)
            .or(previous.and_then(|previous| previous.db_size_bytes)),
        db_in_use_bytes: response.map(|response| response.db_in_use_bytes),
        message,
    }
}

fn member_state(
    context: &Context<'_>,
    member: &MemberObservation,
) -> (MemberState, Option<String>) {
    let observed = context.observed;
    if member.is_fenced {
        return (
            MemberState::Fenced,
            Some("stopped until it is replaced".into()),
        );
    }
    if member.desired_replicas == 0 {
        return (MemberState::Stopped, None);
    }
    let health = context.health_of(member);
    if health.state == HealthState::Serving {
        return match slow_reason(observed, member) {
            Some(why) => (MemberState::Slow, Some(why.into())),
            None => (MemberState::Ready, None),
        };
    }
    let message = down_reason(context, member);
    let listed = list_entry_of(observed, member);
    let is_new = member.phase != MemberPhase::Running || listed.is_some_and(|m| m.is_learner);
    let state = health
        .damage
        .map_or(MemberState::Unhealthy, |damage| damage.state);
    (if is_new { MemberState::Starting } else { state }, message)
}

/// Members report the version of the etcd API, so the MetaStore version comes from the image tag.
fn version(member: &MemberObservation) -> Option<&String> {
    member.pod.as_ref()?.image_tag.as_ref()
}

fn oldest_version(observed: &Observation) -> Option<String> {
    observed
        .members
        .iter()
        .filter_map(version)
        .min_by_key(|tag| Version::parse(tag))
        .cloned()
}

fn alarms(observed: &Observation) -> Vec<String> {
    observed
        .alarms
        .iter()
        .map(|alarm| format!("{} on {:x}", alarm.kind, alarm.member_id))
        .collect()
}

fn endpoint(context: &Context<'_>) -> String {
    let Observation {
        cluster, namespace, ..
    } = context.observed;
    let scheme = names::client_scheme(context.observed.service_uses_tls(context.spec));
    let host = names::service_host(cluster, namespace, &context.spec.cluster_domain);
    format!("{scheme}://{host}:{}", names::CLIENT_PORT)
}

fn operation(context: &Context<'_>, why: &Explanation) -> Option<OperationStatus> {
    let (operation, member) = why.operation.as_ref()?;
    let previous = context.observed.previous_status.operation.as_ref();
    let started_at = previous
        .filter(|previous| previous.operation == *operation && previous.member == *member)
        .and_then(|previous| previous.started_at.clone())
        .or(Some(Time(truncate_to_seconds(context.now))));
    Some(OperationStatus {
        operation: (*operation).to_owned(),
        step: why.text.clone(),
        member: member.clone(),
        started_at,
    })
}

/// A condition without its timestamp: status, reason and message.
struct ConditionDraft {
    is_true: Option<bool>,
    reason: String,
    message: String,
}

fn true_condition(reason: &str, message: impl Into<String>) -> ConditionDraft {
    ConditionDraft {
        is_true: Some(true),
        reason: reason.to_owned(),
        message: message.into(),
    }
}

fn false_condition(reason: &str, message: impl Into<String>) -> ConditionDraft {
    ConditionDraft {
        is_true: Some(false),
        reason: reason.to_owned(),
        message: message.into(),
    }
}

fn unknown_condition(reason: &str, message: impl Into<String>) -> ConditionDraft {
    ConditionDraft {
        is_true: None,
        reason: reason.to_owned(),
        message: message.into(),
    }
}

fn as_expected(message: impl Into<String>) -> ConditionDraft {
    true_condition(reasons::AS_EXPECTED, message)
}

fn all_conditions(
    context: &Context<'_>,
    why: &Explanation,
    status: &ClusterStatus,
) -> Vec<Condition> {
    let generation = context.observed.generation;
    let previous = &context.observed.previous_status.conditions;
    let drafts = [
        (conditions::ACCEPTED, accepted(context)),
        (conditions::AVAILABLE, available(context, why, status)),
        (
            conditions::ALL_MEMBERS_READY,
            all_members_ready(context, why, status),
        ),
        (
            conditions::ALL_MEMBERS_UPDATED,
            all_members_updated(context),
        ),
        (
            conditions::CLUSTER_ID_CONSISTENT,
            cluster_id_consistent(context),
        ),
        (
            conditions::STORAGE_HEALTHY,
            storage_healthy(context, status),
        ),
        (conditions::BACKUP_HEALTHY, backup_healthy(context, status)),
        (conditions::CERTIFICATES_READY, certificates_ready(context)),
        (conditions::MEMBERS_SPREAD, members_spread(context)),
        (conditions::PAUSED, paused(context)),
    ];

    let mut all = Vec::from(drafts.map(
        |(
            kind,
            ConditionDraft {
                is_true,
                reason,
                message,
            },
        )| {
            condition(
                kind,
                is_true,
                &reason,
                message,
                generation,
                previous,
                context.now,
            )
        },
    ));

    readiness(context, status, &all).write(&mut all, generation, previous, context.now);
    all
}

/// Summarizes the other conditions. Backups and member spread are excluded: a problem with either
/// must not make Helm or a GitOps tool report a failed rollout.
fn readiness(context: &Context<'_>, status: &ClusterStatus, all: &[Condition]) -> Readiness {
    let spec = context.spec;
    let observed = context.observed;
    let find_unmet = |kind: &str| all.iter().find(|c| c.type_ == kind && c.status != "True");
    let find_by_reason = |reason: &str| all.iter().find(|c| c.reason == reason);
    let reconciling = |cause: &Condition| Readiness::reconciling(&cause.reason, &cause.message);
    if let Some(cause) = find_unmet(conditions::ACCEPTED) {
        match cause.reason.as_str() {
            // Not a failure: the cluster still matches its spec, and the user cannot fix the
            // operator's template.
            reasons::OPERATOR_ROLLED_BACK | reasons::DUPLICATE_OPERATOR => {}
            // The same Helm release may still create the object or install cert-manager.
            reasons::SECRET_NOT_FOUND
            | reasons::STORE_NOT_FOUND
            | reasons::CERT_MANAGER_MISSING => return reconciling(cause),
            _ => return Readiness::stalled(&cause.reason, &cause.message),
        }
    }
    if let Some(cause) = find_by_reason(reasons::SPLIT_BRAIN_SUSPECTED) {
        return Readiness::stalled(&cause.reason, &cause.message);
    }
    if let Some(message) = overdue_operation(context, status) {
        return Readiness::stalled(reasons::PROGRESS_DEADLINE_EXCEEDED, message);
    }
    if spec.hibernated {
        if observed
            .members
            .iter()
            .any(|member| member.desired_replicas != 0 || member.pod.is_some())
        {
            return Readiness::reconciling(reasons::HIBERNATED, "members are stopping");
        }
        return Readiness::ready(reasons::HIBERNATED, "the cluster is hibernated");
    }
    let operation = status.operation.as_ref();
    if let Some(operation) =
        operation.filter(|current| current.operation != reasons::RECLAIMING_SPACE)
    {
        return Readiness::reconciling(&operation.operation, &operation.step);
    }
    let cause = find_unmet(conditions::AVAILABLE)
        .or_else(|| {
            [reasons::NOSPACE, reasons::CORRUPT]
                .into_iter()
                .find_map(find_by_reason)
        })
        .or_else(|| {
            find_unmet(conditions::ALL_MEMBERS_READY).filter(|c| c.reason != reasons::MEMBER_SLOW)
        })
        .or_else(|| {
            [reasons::RESIZE_PENDING, reasons::CLAIM_DELETED]
                .into_iter()
                .find_map(find_by_reason)
        });
    if let Some(cause) = cause {
        return reconciling(cause);
    }
    if !observed.stale_objects.is_empty() {
        let message = format!("updating {}", observed.stale_objects.join(", "));
        return Readiness::reconciling(reasons::UPDATING, message);
    }
    // Between two replacements, the cluster briefly has no operation.
    if observed
        .members
        .iter()
        .any(|member| has_other_storage_class(context, member))
    {
        let message = "members must be replaced to get the new storage class";
        if !is_window_open(&spec.maintenance.window, context.now) {
            return Readiness::ready(
                reasons::UPDATE_DEFERRED,
                format!("{message}, which will happen in the next maintenance window"),
            );
        }
        return Readiness::reconciling(reasons::REPLACING_MEMBER, message);
    }

    let outdated = find_unmet(conditions::ALL_MEMBERS_UPDATED);
    // Between the rolling restarts that enable TLS, all members are briefly up to date.
    let is_enabling_tls = matches!(spec.tls.peer.mode, TlsMode::Allowed | TlsMode::Preferred);
    if (outdated.is_some() && !is_operator_upgrade_rollout(observed)) || is_enabling_tls {
        if !is_window_open(&spec.maintenance.window, context.now) {
            let message = "members will restart in the next maintenance window";
            return Readiness::ready(reasons::UPDATE_DEFERRED, message);
        }
        let enabling_tls =
            || Readiness::reconciling(reasons::UPDATING, "enabling TLS between members");
        return outdated.map_or_else(enabling_tls, reconciling);
    }

    // Whoever waits for `Ready` may stop the leader next. A cluster that is already ready stays so,
    // because one late ping is no reason to report a change.
    let previous = &observed.previous_status.conditions;
    let was_ready = previous
        .iter()
        .any(|it| it.type_ == conditions::READY && it.status == "True");
    if !was_ready && let Some(problem) = describe_disconnected_voters(context) {
        let message = format!("waiting for the members to connect to each other: {problem}");
        return Readiness::reconciling(reasons::UPDATING, message);
    }

    Readiness::ready(
        reasons::AS_EXPECTED,
        "the cluster is serving and matches its spec",
    )
}

fn members_spread(context: &Context<'_>) -> ConditionDraft {
    if context.spec.pods.spread == Spread::Off || context.spec.replicas == 1 {
        return true_condition(
            reasons::DISABLED,
            "spreading across nodes is disabled, because pods.spread is Off or replicas is 1",
        );
    }
    match domains_with_quorum(context).first() {
        Some(FailureDomain {
            key: HOSTNAME,
            value,
            ..
        }) => false_condition(
            reasons::QUORUM_ON_ONE_NODE,
            format!("a quorum of the members runs on the node {value}"),
        ),
        Some(FailureDomain { key, value, .. }) => false_condition(
            reasons::QUORUM_IN_ONE_ZONE,
            format!("a quorum of the members runs in {key}={value}"),
        ),
        None if !is_placement_known(context) => unknown_condition(
            reasons::UNKNOWN,
            "not all members have a node yet, or the voters are unknown",
        ),
        None => as_expected(
            "no single node hosts a quorum; if there are several zones, no single zone does",
        ),
    }
}

fn accepted(context: &Context<'_>) -> ConditionDraft {
    let observed = context.observed;
    match (&context.rejection, &observed.rollback) {
        (Some((reason, message)), _) => false_condition(reason, message.clone()),
        (None, Some((reason, message))) => {
            let message = format!("{message}; rolled back to the last known good spec");
            false_condition(reason, message)
        }
        (None, None) => {
            let problem = unapplied_setting(observed);
            problem.map_or(as_expected("the spec is accepted"), |(reason, message)| {
                false_condition(reason, message)
            })
        }
    }
}

/// Returns why a part of the spec is not in effect, while the operator still applies the rest.
fn unapplied_setting(observed: &Observation) -> Option<(&'static str, String)> {
    let missing_store = (observed.history.store_problem()).map(|problem| {
        (
            reasons::STORE_NOT_FOUND,
            format!("history.storeRef: {problem}"),
        )
    });
    let duplicate_operator = observed.duplicate_operator.as_ref().map(|namespace| {
        let message = format!(
            "the operator is installed twice: the other installation holds a Lease in the \
             namespace {namespace}; uninstall one of them"
        );
        (reasons::DUPLICATE_OPERATOR, message)
    });
    observed
        .unapplied_setting
        .clone()
        .or(missing_store)
        .or(duplicate_operator)
}

fn is_placement_known(context: &Context<'_>) -> bool {
    let has_node =
        |member: &&MemberObservation| member.pod.as_ref().is_some_and(|pod| pod.node.is_some());
    let placed = voting_members(context.observed).filter(has_node).count();
    placed >= 3 && placed == voters(context.observed).len()
}

fn available(context: &Context<'_>, why: &Explanation, status: &ClusterStatus) -> ConditionDraft {
    let observed = context.observed;
    let (availability, message) = match context.health {
        _ if context.spec.hibernated => (
            Availability::Hibernated,
            "the cluster is hibernated".to_owned(),
        ),
        ClusterHealth::Uninitialized | ClusterHealth::Bootstrapping => {
            (Availability::Bootstrapping, why.text.clone())
        }
        ClusterHealth::Healthy | ClusterHealth::Degraded => {
            let service = format!("Service/{}", observed.cluster);
            // Clients wait for this condition before they connect.
            if !observed.may_serve_clients(context.spec)
                || observed.missing_objects.contains(&service)
            {
                let message = "the Service for clients does not exist yet".to_owned();
                (Availability::Bootstrapping, message)
            } else if status.ready_replicas == 0 {
                (
                    Availability::MembersNotReady,
                    "the Service has no ready member".to_owned(),
                )
            } else {
                (
                    Availability::Available,
                    "the cluster has a quorum".to_owned(),
                )
            }
        }
        ClusterHealth::Unreachable => (Availability::Unreachable, UNREACHABLE_MESSAGE.to_owned()),
        ClusterHealth::SplitBrain => (
            Availability::SplitBrain,
            "members belong to different clusters".to_owned(),
        ),
        ClusterHealth::QuorumLost
            if observed.members.is_empty()
                && observed.orphan_claims.is_empty()
                && observed.unlabelled_members.is_empty() =>
        {
            let message = format!(
                "the ConfigMap {}-identity records an existing cluster, but no member or PVC was \
                 found; see \"All volumes are lost\" in the runbooks",
                observed.cluster
            );
            (Availability::QuorumLost, message)
        }
        ClusterHealth::QuorumLost => {
            let responses = observed.responses().count();
            let availability =
                if responses * 2 > observed.members.len() && observed.leader_id().is_none() {
                    Availability::NoLeader
                } else {
                    Availability::QuorumLost
                };
            (
                availability,
                format!(
                    "{responses} of {} members are responding",
                    observed.members.len()
                ),
            )
        }
    };

    let (is_true, reason) = availability.to_condition();
    ConditionDraft {
        is_true,
        reason: reason.to_owned(),
        message,
    }
}

/// Describes the operation if it has exceeded `progressDeadline`.
fn overdue_operation(context: &Context<'_>, status: &ClusterStatus) -> Option<String> {
    let operation = status.operation.as_ref()?;
    let started = operation.started_at.as_ref()?.0;
    let limit = context.spec.progress_deadline.or(Duration::from_secs(600));

    let is_overdue =
        context.now > started && context.now.duration_since(started).unsigned_abs() > limit;
    is_overdue.then(|| {
        format!(
            "{} since {started}: {}",
            operation.operation, operation.step
        )
    })
}

/// Returns the AllMembersReady condition if a member has a problem, as opposed to a planned change.
fn member_problem(
    context: &Context<'_>,
    why: &Explanation,
    status: &ClusterStatus,
) -> Option<ConditionDraft> {
    if let Some(reason) = why.degraded {
        return Some(false_condition(reason, why.text.clone()));
    }
    if context.spec.hibernated {
        return Some(false_condition(
            reasons::HIBERNATED,
            "the cluster is hibernated",
        ));
    }

    // A member that is restarting for a rolling update will be back shortly.
    let is_restarting = |name: &str| {
        let operation = why.operation.as_ref();
        operation.is_some_and(|(kind, member)| {
            *kind == reasons::ROLLING_UPDATE && member.as_deref() == Some(name)
        })
    };
    let down: Vec<_> = status
        .members
        .iter()
        .filter(|m| m.state == MemberState::Fenced || FAILING_STATES.contains(&m.state))
        .filter(|m| !is_restarting(&m.name) || damage_reason(m.state).is_some())
        .map(format_name_and_message)
        .collect();
    if !down.is_empty() {
        let mut message = down.join("; ");
        if !context.spec.recovery.member_replacement.enabled {
            message += ". Failed members are not replaced, because \
                recovery.memberReplacement.enabled is false";
        } else if let Some(names) = members_waiting_for_certificates(context) {
            message += &format!(
                ". The certificates are unusable, or were until recently (see the condition \
                 CertificatesReady), so these members are not replaced yet: {names}"
            );
        }
        return Some(false_condition(
            worst_damage(status).unwrap_or(reasons::MEMBER_DOWN),
            message,
        ));
    }
    let is_rolling = status.members.iter().any(|m| is_restarting(&m.name));
    if !is_rolling
        && matches!(
            context.health,
            ClusterHealth::Degraded | ClusterHealth::QuorumLost
        )
    {
        return Some(false_condition(
            reasons::MEMBER_DOWN,
            "a member has no StatefulSet",
        ));
    }

    if !has_all_members(context, status) {
        return None;
    }
    let is_slow = |m: &&MemberStatus| {
        let since = m.since.as_ref();
        let timeout = context.timeouts.unhealthy_after;
        m.state == MemberState::Slow
            && since.is_some_and(|since| context.has_elapsed(since.0, timeout))
    };
    let slow = status.members.iter().find(is_slow)?;
    Some(false_condition(
        reasons::MEMBER_SLOW,
        format_name_and_message(slow),
    ))
}

fn format_name_and_message(member: &MemberStatus) -> String {
    match &member.message {
        Some(message) => format!("{}: {message}", member.name),
        None => member.name.clone(),
    }
}

/// Returns the condition reason if any member is corrupt or repairing. Corrupt takes precedence.
fn worst_damage(status: &ClusterStatus) -> Option<&'static str> {
    let is_present = |state: &MemberState| status.members.iter().any(|m| m.state == *state);
    damage_reason(
        [MemberState::Corrupt, MemberState::Repairing]
            .into_iter()
            .find(is_present)?,
    )
}

fn has_all_members(context: &Context<'_>, status: &ClusterStatus) -> bool {
    [status.ready_replicas, status.voters, status.replicas] == [context.spec.replicas; 3]
}

/// Lists the voters whose replacement waits for the certificates. `None` if there are none.
fn members_waiting_for_certificates(context: &Context<'_>) -> Option<String> {
    let names: Vec<_> = voters(context.observed)
        .into_iter()
        .filter(|voter| !context.is_serving(voter) && may_be_down_for_certificates(context, voter))
        .map(|voter| name_or_unknown(context.observed, voter))
        .collect();
    (!names.is_empty()).then(|| names.join(", "))
}

fn all_members_ready(
    context: &Context<'_>,
    why: &Explanation,
    status: &ClusterStatus,
) -> ConditionDraft {
    if let Some(problem) = member_problem(context, why, status) {
        problem
    } else if has_all_members(context, status) {
        as_expected("every member is serving")
    } else {
        false_condition(
            reasons::MEMBERS_NOT_READY,
            format!("{} members are ready", status.ready),
        )
    }
}

fn all_members_updated(context: &Context<'_>) -> ConditionDraft {
    let observed = context.observed;
    let outdated = observed.members.iter().filter(|m| {
        m.template_hash != observed.desired_template_hash
            || m.pod
                .as_ref()
                .is_some_and(|pod| pod.template_hash != m.template_hash)
    });
    let outdated: Vec<_> = outdated.map(|m| m.name.as_str()).collect();
    if observed.members.is_empty() {
        unknown_condition(reasons::UNKNOWN, "there are no members")
    } else if outdated.is_empty() {
        as_expected("every member has the desired Pod template and configuration")
    } else {
        let mut message = format!("outdated members: {}", outdated.join(", "));
        if is_rollout_deferred(observed) {
            message = format!("{message}; {ROLLOUT_DEFERRED_MESSAGE}");
        }
        false_condition(reasons::MEMBERS_OUTDATED, message)
    }
}

fn cluster_id_consistent(context: &Context<'_>) -> ConditionDraft {
    match context.health {
        ClusterHealth::SplitBrain => false_condition(
            reasons::SPLIT_BRAIN_SUSPECTED,
            "members report the id of another cluster; the operator changes nothing until you have \
             removed those members",
        ),
        ClusterHealth::Uninitialized | ClusterHealth::Bootstrapping => {
            unknown_condition(reasons::BOOTSTRAPPING, "there is no cluster yet")
        }
        _ if context.observed.responses().next().is_none() => {
            unknown_condition(reasons::UNKNOWN, "no member is responding")
        }
        _ => as_expected("all members that respond belong to this cluster"),
    }
}

fn storage_healthy(context: &Context<'_>, status: &ClusterStatus) -> ConditionDraft {
    let observed = context.observed;
    if observed.alarm(AlarmKind::Nospace).is_some() {
        return false_condition(
            reasons::NOSPACE,
            "the store is full and is rejecting writes",
        );
    }
    if observed.alarm(AlarmKind::Corrupt).is_some() {
        return false_condition(reasons::CORRUPT, "a member's data differs from the others'");
    }

    if let Some(reason) = worst_damage(status) {
        let damaged = status
            .members
            .iter()
            .filter(|m| damage_reason(m.state).is_some());
        return false_condition(
            reason,
            damaged
                .map(format_name_and_message)
                .collect::<Vec<_>>()
                .join("; "),
        );
    }

    let is_running = |m: &&MemberObservation| m.desired_replicas != 0;
    let affected = observed.members.iter().filter(is_running);
    let affected = affected.filter(|m| is_claim_terminating(m) || has_lost_volume(m));
    let affected: Vec<_> = affected.map(|m| m.name.as_str()).collect();
    if !affected.is_empty() {
        let message = format!(
            "the volumes of these members are gone, or will be deleted with their Pods: {}",
            affected.join(", ")
        );
        return false_condition(reasons::CLAIM_DELETED, message);
    }

    let members = observed.members.iter();
    let expanding = members.filter_map(|m| Some((&m.name, m.claim.as_ref()?)));
    let expanding = expanding.filter(|(_, claim)| {
        claim.capacity_bytes > 0 && claim.capacity_bytes < claim.requested_bytes
    });
    let expanding: Vec<_> = expanding
        .map(|(name, claim)| match &claim.waiting_reason {
            Some(why) => format!("{name} ({why})"),
            None => name.clone(),
        })
        .collect();
    if !expanding.is_empty() {
        return false_condition(
            reasons::RESIZE_PENDING,
            format!("volume expansion is pending: {}", expanding.join(", ")),
        );
    }

    let is_any_responding = observed.responses().next().is_some();
    let capacity = if is_any_responding {
        status.capacity.as_ref()
    } else {
        None
    };
    match capacity {
        // The data can exceed the quota without a NOSPACE alarm, for example after a restore,
        // because only a write raises the alarm. During a live migration, the quota of the source
        // cluster applies instead.
        Some(capacity) if capacity.quota_used_percent >= 100 && !observed.is_mirroring() => {
            let message = format!(
                "the data needs {}% of the quota, so writes will be rejected: raise config.quota \
                 (or storage.size, if config.quota is not set), or delete keys",
                capacity.quota_used_percent
            );
            false_condition(reasons::NOSPACE, message)
        }
        Some(capacity) if capacity.quota_used_percent >= NEAR_QUOTA_PERCENT => false_condition(
            reasons::NEAR_QUOTA,
            format!("{}% of the quota is in use", capacity.quota_used_percent),
        ),
        Some(_) => as_expected("there is free space"),
        None => unknown_condition(reasons::UNKNOWN, "no member is responding"),
    }
}

fn backup_healthy(context: &Context<'_>, status: &ClusterStatus) -> ConditionDraft {
    if let Some((reason, message)) = store_check::health_problem(&status.stores) {
        return false_condition(reason, message);
    }
    let history = status.history.as_ref();
    if let Some((reason, message)) =
        history.and_then(|history| history::health_problem(context, history))
    {
        return false_condition(reason, message);
    }
    let backups = &context.observed.backups;
    if let Some(name) = &backups.verification_failed {
        return false_condition(
            reasons::VERIFICATION_FAILED,
            format!(
                "the backup {name} failed its verification, or its artifact is gone: see its status"
            ),
        );
    }
    if let Some(message) = &backups.unreadable {
        return false_condition(reasons::ARTIFACT_UNAVAILABLE, message.clone());
    }
    if let Some(name) = &backups.last_failed {
        return false_condition(
            reasons::BACKUP_FAILED,
            format!("the backup {name} failed: see its status"),
        );
    }
    if let Some((reason, message)) = &backups.schedule_problem {
        return false_condition(reason, message.clone());
    }
    if let Some(message) = store_check::other_recovery_store(context) {
        return false_condition(reasons::OTHER_RECOVERY_STORE, message);
    }

    let is_late = |due: Timestamp| context.has_elapsed(due, BACKUP_GRACE);
    // A deleted schedule is not a problem if the cluster has a history archive instead.
    let expects_backups = backups.has_schedule || history.is_none();
    if expects_backups && backups.next_due.is_some_and(is_late) {
        let message = if backups.has_schedule {
            "a scheduled backup is missing or unverified"
        } else {
            "backups have stopped because their MetaStoreBackupSchedule was deleted: recreate it \
             or, if that was intended, remove the label metastore.io/schedule from the last backup"
        };
        return false_condition(reasons::BACKUP_OVERDUE, message);
    }

    let is_recent = backups.last_verified_until.is_some_and(|due| !is_late(due));
    match (&backups.last_verified, history) {
        (Some(backup), _) if is_recent => as_expected(format!(
            "the last verified backup is {}",
            backup.last_verified
        )),
        _ if backups.has_schedule => {
            unknown_condition(reasons::NOT_VERIFIED, "there is no recent verified backup")
        }
        (_, Some(history)) if history.last_verified.is_some() => {
            as_expected("the history is being archived, and has been verified")
        }
        (_, Some(_)) => unknown_condition(
            reasons::NOT_VERIFIED,
            "the history has not been verified yet",
        ),
        (_, None) => unknown_condition(reasons::NO_SCHEDULE, "there is no MetaStoreBackupSchedule"),
    }
}

fn certificates_ready(context: &Context<'_>) -> ConditionDraft {
    let certificates = &context.observed.certificates;
    if !certificates.is_enabled {
        return true_condition(reasons::DISABLED, "TLS is off");
    }
    if let Some((reason, message)) = &certificates.problem {
        return false_condition(reason, message.clone());
    }
    if !certificates.is_ready {
        return false_condition(
            reasons::ISSUING,
            "the certificates have not been issued yet",
        );
    }

    // A short-lived certificate is always close to expiry, so warn only when its renewal is
    // overdue. If `renewBefore` exceeds the lifetime, cert-manager renews with a third of the
    // lifetime left.
    let tls = &context.spec.tls;
    let renew_before = tls
        .renew_before
        .or(Duration::MAX)
        .min(tls.duration.or(Duration::MAX) / 3);
    match certificates.next_expiry {
        Some(expiry) if expiry < context.now + MAX_EXPIRY_WARNING.min(renew_before / 2) => {
            false_condition(
                reasons::RENEWAL_FAILED,
                format!("a certificate has not been renewed, and expires at {expiry}"),
            )
        }
        Some(expiry) => as_expected(format!("the next certificate expires at {expiry}")),
        None => as_expected("the certificates are valid"),
    }
}

fn paused(context: &Context<'_>) -> ConditionDraft {
    if context.spec.paused {
        true_condition(reasons::SPEC, "spec.paused is set")
    } else if context.observed.is_paused_by_annotation {
        true_condition(
            reasons::ANNOTATION,
            "the cluster is paused by the annotation metastore.io/paused",
        )
    } else {
        false_condition(reasons::AS_EXPECTED, "the operator manages the cluster")
    }
}

fn phase(context: &Context<'_>, status: &ClusterStatus) -> Phase {
    if context.spec.paused || context.observed.is_paused_by_annotation {
        return Phase::Paused;
    }
    if context.rejection.is_some() {
        return Phase::Rejected;
    }
    if context.spec.hibernated {
        return Phase::Hibernated;
    }
    match context.health {
        ClusterHealth::Uninitialized => Phase::Pending,
        ClusterHealth::Bootstrapping => Phase::Bootstrapping,
        ClusterHealth::SplitBrain | ClusterHealth::Unreachable => Phase::Frozen,
        ClusterHealth::QuorumLost => Phase::Unavailable,
        ClusterHealth::Degraded | ClusterHealth::Healthy if status.operation.is_some() => {
            Phase::Updating
        }
        ClusterHealth::Degraded => Phase::Degraded,
        ClusterHealth::Healthy if !context.observed.alarms.is_empty() => Phase::Degraded,
        ClusterHealth::Healthy if status.ready_replicas < context.spec.replicas => Phase::Updating,
        ClusterHealth::Healthy => Phase::Running,
    }
}
