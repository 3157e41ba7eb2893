//! Notices when someone else has edited the Pod template of a member's StatefulSet, as `kubectl
//! rollout restart` does.
//!
//! Such an edit changes the StatefulSet's revision, but not the operator's template hash. The
//! observation translates revisions into hashes, so that the ordinary rolling restart handles the
//! edit. That restart also reverts the fields that the operator sets.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use metastore_operator_core::MemberObservation;

/// The label in which the StatefulSet controller records a Pod's revision.
const REVISION_LABEL: &str = "controller-revision-hash";
/// Stands in for the hash of a template that differs from the one that the operator has written.
const EDITED_HASH: &str = "edited";

pub(super) fn add_revisions(
    member: &mut MemberObservation,
    set: &StatefulSet,
    pod: Option<&Pod>,
    desired_template_hash: &str,
) {
    let Some(status) = &set.status else {
        return;
    };
    let Some(update) = &status.update_revision else {
        return;
    };
    let is_rolled_out = status.current_revision.as_ref() == Some(update);

    if is_pinned(set) {
        // A member with another hash is restarted anyway, and its hash may mark a recovery.
        if !is_rolled_out && member.template_hash == desired_template_hash {
            EDITED_HASH.clone_into(&mut member.template_hash);
            if let Some(pod) = &mut member.pod {
                EDITED_HASH.clone_into(&mut pod.template_hash);
            }
        }
        return;
    }

    // Kubernetes recreates a pinned Pod from the current revision, so pinning it any earlier could
    // bring the previous template back. After a rollback, the revisions are equal while the failed
    // Pod may still exist, and Kubernetes would never replace it once it is pinned.
    let is_status_fresh = status.observed_generation == set.metadata.generation;
    let has_update = pod.is_some_and(|pod| pod.labels().get(REVISION_LABEL) == Some(update));
    member.needs_pinning = is_status_fresh && is_rolled_out && (has_update || pod.is_none());

    if let Some(pod) = &mut member.pod
        && pod.template_hash == member.template_hash
        && !(is_status_fresh && has_update)
    {
        EDITED_HASH.clone_into(&mut pod.template_hash);
    }
}

fn is_pinned(set: &StatefulSet) -> bool {
    let strategy = set.spec.as_ref().and_then(|it| it.update_strategy.as_ref());
    let partition = strategy.and_then(|it| it.rolling_update.as_ref()?.partition);
    partition.is_some_and(|partition| partition > 0)
}
