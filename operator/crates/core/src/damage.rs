//! Members whose storage is corrupt or being repaired.

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{ClusterStatus, MemberReason, MemberState};

use crate::observation::{MemberObservation, Observation, StorageState};

/// The states in which a member counts as failing. Moving between them does not reset
/// `MemberStatus::since`, from which the replacement timeout is measured. Otherwise, a member that
/// crashes during every repair would never be replaced.
pub(crate) const FAILING_STATES: [MemberState; 3] = [
    MemberState::Unhealthy,
    MemberState::Corrupt,
    MemberState::Repairing,
];

/// Known damage to a member's storage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StorageDamage<'a> {
    /// `Corrupt` or `Repairing`.
    pub(crate) state: MemberState,
    /// Whether the member has given up on repairs.
    pub(crate) is_disk_failing: bool,
    /// The message that the member reported.
    pub(crate) message: &'a str,
}

/// Returns the `reason` to use in conditions and events, or `None` if the state does not indicate
/// damage.
pub(crate) fn damage_reason(state: MemberState) -> Option<&'static str> {
    match state {
        MemberState::Corrupt => Some(reasons::STORAGE_CORRUPT),
        MemberState::Repairing => Some(reasons::STORAGE_REPAIRING),
        _ => None,
    }
}

/// Whether this reconcile pass has no report on the member's storage, either from the member or
/// from a peer.
pub(crate) fn lacks_storage_report(member: &MemberObservation) -> bool {
    member.storage == StorageState::Unknown && member.probe.response().is_none()
}

/// Returns the damage that a member reports. A member does not respond while it restarts for a
/// repair, so its last report stays valid as long as its container is running.
pub(crate) fn damage<'a>(
    observed: &'a Observation,
    member: &'a MemberObservation,
) -> Option<StorageDamage<'a>> {
    let (state, is_disk_failing, message) = match &member.storage {
        StorageState::Corrupt(message) => (MemberState::Corrupt, false, message),
        StorageState::DiskFailing(message) => (MemberState::Corrupt, true, message),
        StorageState::Repairing(message) => (MemberState::Repairing, false, message),
        StorageState::Intact | StorageState::Unknown => {
            let pod = member.pod.as_ref()?;
            let is_running = !pod.is_terminating && pod.waiting_reason.is_none();
            let last = observed.previous_member_status(&member.name)?;
            if !lacks_storage_report(member)
                || !is_running
                || pod.is_ready
                || damage_reason(last.state).is_none()
            {
                return None;
            }
            let is_disk_failing = last.reason == Some(MemberReason::DiskFailing);
            (last.state, is_disk_failing, last.message.as_ref()?)
        }
    };
    Some(StorageDamage {
        state,
        is_disk_failing,
        message,
    })
}

/// An event about the storage of a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct StorageEvent {
    /// `StorageCorrupt`, `StorageRepairing` or `StorageRepaired`.
    pub reason: &'static str,
    /// The event message, which names the member.
    pub note: String,
}

/// Returns the events since the previous status: corruption detected, repair started or repair
/// finished.
pub fn storage_events(observed: &Observation, status: &ClusterStatus) -> Vec<StorageEvent> {
    let events = status.members.iter().filter_map(|member| {
        let name = &member.name;
        let last = observed.previous_member_status(name);
        let last = last.and_then(|last| damage_reason(last.state));
        let (reason, message) = match damage_reason(member.state) {
            reason if reason == last => return None,
            Some(reason) => (reason, member.message.as_deref()?),
            None if observed.member(name)?.storage == StorageState::Intact => {
                (reasons::STORAGE_REPAIRED, "its storage is intact again")
            }
            None => return None,
        };
        Some(StorageEvent {
            reason,
            note: format!("{name}: {message}"),
        })
    });
    events.collect()
}
