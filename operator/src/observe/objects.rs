//! Observes the objects that members share, such as Services, PodDisruptionBudgets and
//! NetworkPolicies.

use futures::future::try_join_all;
use metastore_operator_core::Observation;
use metastore_operator_resources::{Cluster, client_environment, history_objects, shared_objects};

use super::secrets::{Passwords, missing_passwords};
use crate::context::Context;
use crate::kubernetes::{self, ObjectState};

pub(crate) fn desired_objects(
    context: &Context,
    cluster: &Cluster<'_>,
    observed: &Observation,
) -> Vec<serde_json::Value> {
    let min_available = observed.min_available(cluster.spec);
    let may_serve = observed.may_serve_clients(cluster.spec);
    let mut objects = shared_objects(cluster, min_available, may_serve, context.capabilities());
    let uses_tls = observed.service_uses_tls(cluster.spec);
    objects.push(client_environment(cluster, uses_tls));
    objects.extend(history_objects(
        cluster,
        uses_tls,
        &observed.history.secrets_hash,
    ));
    objects
        .into_iter()
        .map(kubernetes::with_applied_hash)
        .collect()
}

/// Returns the shared objects to delete if they exist.
pub(crate) fn obsolete_objects(
    context: &Context,
    cluster: &Cluster<'_>,
    observed: &Observation,
) -> Vec<serde_json::Value> {
    let desired = desired_objects(context, cluster, observed);
    metastore_operator_resources::obsolete_objects(cluster, &desired, context.capabilities())
}

pub(crate) fn obsolete_display_name(object: &serde_json::Value) -> String {
    format!("{} (no longer needed)", kubernetes::display_name(object))
}

/// The names of the shared objects that are not as desired.
pub(crate) struct ObjectDrift {
    /// Objects to create, update or delete.
    pub(crate) stale: Vec<String>,
    /// The stale objects that do not exist.
    pub(crate) missing: Vec<String>,
    /// Objects that have one of our names, but are managed by someone else.
    pub(crate) foreign: Vec<String>,
}

/// Compares the shared objects with the desired ones.
pub(crate) async fn drift(
    context: &Context,
    cluster: &Cluster<'_>,
    observed: &Observation,
    passwords: &Passwords,
) -> kube::Result<ObjectDrift> {
    let mut stale: Vec<_> = observed
        .certificates
        .due
        .iter()
        .map(|name| format!("Secret/{name}"))
        .collect();
    for (name, _, _) in missing_passwords(cluster, observed, passwords) {
        stale.push(format!("Secret/{name}"));
    }

    let mut missing = Vec::new();
    let mut foreign = Vec::new();
    let desired = desired_objects(context, cluster, observed);
    let obsolete = obsolete_objects(context, cluster, observed);
    let state_of = |object| kubernetes::object_state(&context.client, object);
    let (desired_states, obsolete_states) = tokio::try_join!(
        try_join_all(desired.iter().map(state_of)),
        try_join_all(obsolete.iter().map(state_of)),
    )?;

    for (object, state) in desired.iter().zip(desired_states) {
        let name = kubernetes::display_name(object);
        match state {
            ObjectState::UpToDate | ObjectState::Terminating => {}
            ObjectState::Foreign => foreign.push(name),
            ObjectState::Drifted => stale.push(name),
            ObjectState::Missing => {
                missing.push(name.clone());
                stale.push(name);
            }
        }
    }

    for (object, state) in obsolete.iter().zip(obsolete_states) {
        match state {
            ObjectState::Missing | ObjectState::Terminating | ObjectState::Foreign => {}
            ObjectState::UpToDate | ObjectState::Drifted => {
                stale.push(obsolete_display_name(object))
            }
        }
    }
    Ok(ObjectDrift {
        stale,
        missing,
        foreign,
    })
}
