//! Kubernetes Events.

use kube::Resource;
use kube::runtime::events::{Event, EventType};

use crate::context::Context;
use crate::kubernetes::short_hash;

/// Publishes an Event about `object`. A failure is only logged.
pub(crate) async fn publish(
    context: &Context,
    object: &(impl Resource<DynamicType = ()> + Sync),
    kind: EventType,
    reason: &str,
    note: &str,
) {
    // Kubernetes rejects notes longer than 1 KiB.
    let end = (0..=1024)
        .rfind(|&index| note.is_char_boundary(index))
        .unwrap_or(0);
    let event = Event {
        type_: kind,
        reason: reason.to_owned(),
        note: Some(note[..end].to_owned()),
        // The recorder merges Events with the same action into a series, which keeps the first
        // note.
        action: format!("{reason}-{}", short_hash(&note.into())),
        secondary: None,
    };
    if let Err(error) = context
        .recorder
        .publish(&event, &object.object_ref(&()))
        .await
    {
        tracing::warn!(%error, "failed to publish an Event");
    }
}
