//! Decides which problems get a Warning Event. Routine operations, such as a rolling restart, never
//! get one.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use metastore_operator_api::conditions::{self, reasons};
use metastore_operator_api::{ClusterStatus, JobPhase, MemberState, names};

use crate::action::{Action, TaskStep};
use crate::classify::{observed_member, voters};
use crate::observation::good_spec;
use crate::queries::{failure_reason, should_delete_claims};
use crate::step::{Context, Warning};
use crate::topology::is_volume_stranded;

/// A cluster may be unavailable for this long, as during an election or a restart.
const OUTAGE_GRACE: Duration = Duration::from_secs(60);
/// A member may be down for this long, as during the reboot of its node.
const MEMBER_DOWN_GRACE: Duration = Duration::from_secs(180);

/// Adds each outage that has lasted longer than its grace period to `lasting_outages`, and appends
/// its start time to the condition's message. This change of the status triggers the Warning Event,
/// so the Event does not depend on state that a restart of the operator would lose.
pub(crate) fn mark_lasting_outages(context: &Context<'_>, status: &mut ClusterStatus) {
    let down = status.members.iter();
    let down = down.filter(|member| member.state == MemberState::Unhealthy);
    let times = down.filter_map(|member| Some(member.since.as_ref()?.0));

    for condition in &mut status.conditions {
        let (since, grace) = match (condition.type_.as_str(), condition.reason.as_str()) {
            (
                conditions::AVAILABLE,
                reasons::QUORUM_LOST | reasons::NO_LEADER | reasons::UNREACHABLE,
            ) => (times.clone().max(), OUTAGE_GRACE),
            (conditions::ALL_MEMBERS_READY, reasons::MEMBER_DOWN) => {
                (times.clone().min(), MEMBER_DOWN_GRACE)
            }
            _ => continue,
        };
        if let Some(since) = since.filter(|since| context.has_elapsed(*since, grace)) {
            condition.message += &format!(" (since {since})");
            status.lasting_outages.push(condition.type_.clone());
        }
    }
}

fn is_trouble(status: &ClusterStatus, condition: &Condition) -> bool {
    match (condition.type_.as_str(), condition.reason.as_str()) {
        // `storage_events` reports damage for each member.
        (
            _,
            reasons::HIBERNATED
            | reasons::MEMBERS_NOT_READY
            | reasons::ISSUING
            | reasons::RESIZE_PENDING
            | reasons::STORAGE_CORRUPT
            | reasons::STORAGE_REPAIRING,
        ) => false,
        (conditions::AVAILABLE, _) | (conditions::ALL_MEMBERS_READY, reasons::MEMBER_DOWN) => {
            status.lasting_outages.contains(&condition.type_)
        }
        (conditions::STALLED, reason) => reason == reasons::PROGRESS_DEADLINE_EXCEEDED,
        (
            conditions::ACCEPTED
            | conditions::ALL_MEMBERS_READY
            | conditions::CLUSTER_ID_CONSISTENT
            | conditions::STORAGE_HEALTHY
            | conditions::BACKUP_HEALTHY
            | conditions::CERTIFICATES_READY,
            _,
        ) => condition.status == "False",
        _ => false,
    }
}

/// Returns a warning for each problem that is in `status`, but was not in `previous`.
pub fn new_warnings(previous: &ClusterStatus, status: &ClusterStatus) -> Vec<Warning> {
    let old = previous
        .conditions
        .iter()
        .filter(|it| is_trouble(previous, it));
    let mut reported: Vec<_> = old.map(|condition| &condition.reason).collect();

    let mut warnings = Vec::new();
    for condition in status.conditions.iter().filter(|it| is_trouble(status, it)) {
        if !reported.contains(&&condition.reason) {
            reported.push(&condition.reason);
            warnings.push(Warning {
                reason: condition.reason.clone(),
                note: condition.message.clone(),
            });
        }
    }
    warnings
}

/// Returns the warning for an action that handles a problem which no condition will show
/// afterwards.
pub(crate) fn action_warning(context: &Context<'_>, action: &Action) -> Option<Warning> {
    let (reason, note) = match action {
        Action::RemoveMember { id, .. } => (reasons::MEMBER_FAILED, failed_member(context, *id)?),
        Action::ApplySharedObjects | Action::SignCertificates => {
            (reasons::CA_REGENERATED, lost_ca(context)?)
        }
        Action::DisableAuth => (
            reasons::AUTH_DISABLED,
            "auth.enabled is false, so every client may now read and write all keys".to_owned(),
        ),
        Action::Task {
            name,
            step: TaskStep::Finish { phase, result } | TaskStep::FinishUndo { phase, result, .. },
        } if *phase != JobPhase::Succeeded => {
            (reasons::TASK_FAILED, format!("task {name}: {result}"))
        }
        _ => return None,
    };
    let reason = reason.to_owned();
    Some(Warning { reason, note })
}

fn failed_member(context: &Context<'_>, id: u64) -> Option<String> {
    let observed = context.observed;
    let voter = voters(observed).into_iter().find(|voter| voter.id == id)?;
    // A drain is routine.
    if observed_member(observed, voter).is_some_and(|it| is_volume_stranded(observed, it)) {
        return None;
    }

    let why = failure_reason(context, voter)?;
    let verb = if should_delete_claims(context) {
        "deleting"
    } else {
        "retaining"
    };
    Some(format!("{why}: removing the member, and {verb} its PVC"))
}

/// Returns the warning's note if the Secret of a CA that the members have already used is missing.
/// If they have never used the CA, it is only missing because TLS is being enabled.
fn lost_ca(context: &Context<'_>) -> Option<String> {
    let observed = context.observed;
    let tls = good_spec(context.persisted)?.tls;
    let issuer = tls.issuer.unwrap_or_default();
    let signs_clients = tls.client.mode().is_encrypted() && issuer.operator_ca.is_some();
    let signs_peers = tls.peer.mode.is_encrypted() && issuer.secrets.is_none();

    let used = [
        signs_clients.then(|| names::ca_secret(&observed.cluster)),
        signs_peers.then(|| names::peer_ca_secret(&observed.cluster)),
    ];
    let missing = &observed.certificates.missing_cas;
    let name = used.into_iter().flatten().find(|it| missing.contains(it))?;
    Some(lost_ca_note(&name))
}

/// The note of the Warning for the lost CA whose Secret was `name`.
pub fn lost_ca_note(name: &str) -> String {
    format!(
        "the Secret {name} is gone: creating a new CA. Replace every copy of the old ca.crt with \
         the new one"
    )
}
