//! Validates a spec beyond what the API server checks against the CRD.

use std::time::Duration;

use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{ClusterSpec, names};

use crate::access::access_error;
use crate::capacity::{FULL_PERCENT, capacity};
use crate::observation::{MemberPhase, Observation, good_spec};
use crate::schedule::Schedule;
use crate::user::MAX_PASSWORD_BYTES;
use crate::version::{Version, is_version_change_allowed};

/// cert-manager's webhook rejects a Certificate with a shorter duration.
const MIN_CERT_MANAGER_DURATION: Duration = Duration::from_secs(3600);

/// Returns the reason and message for rejecting the spec, or `None` if it is valid.
pub(crate) fn spec_rejection(
    spec: &ClusterSpec,
    observed: &Observation,
) -> Option<(String, String)> {
    let reject = |reason: &str, message: String| Some((reason.to_owned(), message));

    // After a failed rollout was rolled back, `spec` is the last known good spec and needs no
    // further checks.
    if observed.rollback.is_some() {
        return None;
    }
    if let Some((reason, message)) = bootstrap_backup_error(spec, observed) {
        return reject(reason, message);
    }
    if let Some(message) = unfinished_restore_error(spec, observed) {
        return reject(reasons::INVALID_SPEC, message);
    }
    if let Some(message) = inherited_data_error(spec, observed) {
        return reject(reasons::INVALID_SPEC, message.to_owned());
    }
    if let Some(message) = access_error(spec, observed) {
        return reject(reasons::INVALID_SPEC, message);
    }
    let uses_cert_manager = (spec.tls.issuer.as_ref()).is_some_and(|it| it.cert_manager.is_some());
    if uses_cert_manager && spec.tls.duration.or(Duration::MAX) < MIN_CERT_MANAGER_DURATION {
        let message = "cert-manager needs a tls.duration of at least 1h";
        return reject(reasons::INVALID_SPEC, message.into());
    }
    if uses_cert_manager && !observed.has_cert_manager {
        let message =
            "tls.issuer.certManager is set, but the cert-manager.io/v1 API is not installed";
        return reject(reasons::CERT_MANAGER_MISSING, message.into());
    }
    if let Some(window) = &spec.maintenance.window
        && let Err(error) = Schedule::parse(&window.schedule, &window.time_zone)
    {
        return reject(reasons::INVALID_SPEC, error.to_string());
    }
    let secret = spec.auth.root_secret_ref.as_ref();
    if spec.auth.is_enabled()
        && !observed.has_root_password
        && let Some(secret) = secret
    {
        let message = format!("the Secret {} has no `password` key", secret.name);
        return reject(reasons::SECRET_NOT_FOUND, message);
    }
    if spec.auth.is_enabled() && observed.is_root_password_too_long {
        let name = secret.map_or_else(
            || names::root_secret(&observed.cluster),
            |it| it.name.clone(),
        );
        let message = format!(
            "the password in the Secret {name} is longer than {MAX_PASSWORD_BYTES} bytes: choose a \
             shorter one"
        );
        return reject(reasons::INVALID_SPEC, message);
    }
    if let Some(message) = version_change_error(spec, observed) {
        return reject(reasons::UNSUPPORTED_VERSION_CHANGE, message);
    }
    if let Some(message) = quota_error(observed) {
        return reject(reasons::QUOTA_BELOW_DATA, message);
    }
    if !observed.name_conflicts.is_empty() {
        let message = format!(
            "these objects exist but were not created by the operator: {}",
            observed.name_conflicts.join(", ")
        );
        return reject(reasons::NAME_CONFLICT, message);
    }
    None
}

/// Returns an error if the cluster cannot bootstrap from the spec's backup, or was already
/// bootstrapped without it.
fn bootstrap_backup_error(
    spec: &ClusterSpec,
    observed: &Observation,
) -> Option<(&'static str, String)> {
    let persisted = observed.persisted.as_ref();
    let desired = match observed.bootstrap_artifact.as_ref()? {
        Ok(desired) => desired,
        Err(error) => {
            let is_bootstrapped = persisted.is_some_and(|persisted| {
                persisted.cluster_id.is_some() || persisted.restore.is_some()
            });
            return (!is_bootstrapped).then(|| (error.reason(), error.to_string()));
        }
    };

    // `latestOrEmpty` accepts any data. Also skip the check once the members have served under this
    // MetaStoreCluster, because a newer backup may since have reused the name of the one in
    // `bootstrap`.
    let persisted = persisted?;
    let accepts_any_data = spec.bootstrap.latest_or_empty().is_some();
    let has_served = persisted.good_spec.is_some() && persisted.good_spec_uid == observed.uid;
    if accepts_any_data || has_served || persisted.restored_from.as_ref()? == desired {
        return None;
    }

    let name = &observed.cluster;
    if persisted.cluster_id.is_none() && persisted.restore.is_none() {
        let message = format!(
            "an earlier cluster with this name never finished starting. To restore {desired}, \
             delete this object, run `kubectl delete pvc,configmap -n {} -l {}={name}`, and create \
             it again",
            observed.namespace,
            names::CLUSTER_LABEL
        );
        return Some((reasons::INVALID_SPEC, message));
    }

    let message = format!(
        "data from an earlier cluster with this name still exists. To use it, remove \
         bootstrap.restore. To restore {desired}, give this cluster another name, or remove \
         bootstrap.restore and restore in place"
    );
    Some((reasons::INVALID_SPEC, message))
}

/// Returns an error if the spec does not fit the data that an earlier MetaStoreCluster of the same
/// name has left.
fn inherited_data_error(spec: &ClusterSpec, observed: &Observation) -> Option<&'static str> {
    let persisted = observed.persisted.as_ref();
    let earlier = good_spec(persisted.filter(|it| it.good_spec_uid != observed.uid)?)?;

    (spec.bootstrap.mirror.is_some() && earlier.bootstrap.mirror.is_none()).then_some(
        "data from an earlier cluster with this name still exists, and would be served instead of \
         the source's. Give this mirror another name",
    )
}

/// Returns an error if the spec lowers the quota so far that the store would be full.
fn quota_error(observed: &Observation) -> Option<String> {
    let current = capacity(observed)?;
    let desired = i64::try_from(observed.quota_bytes)
        .ok()
        .filter(|it| *it < current.quota_bytes)?;

    let used = current.quota_used_bytes;
    let would_be_full =
        used.saturating_mul(100) >= desired.saturating_mul(FULL_PERCENT.cast_signed());
    would_be_full.then(|| {
        format!(
            "the data does not fit into a quota of {desired} bytes: raise config.quota (or \
             storage.size, if config.quota is not set), or delete keys and compact"
        )
    })
}

/// Returns an error if `bootstrap.restore` was removed before the restore finished, since the seed
/// (the first member) would restart empty. The restore continues, and the spec is accepted once the
/// seed responds.
fn unfinished_restore_error(spec: &ClusterSpec, observed: &Observation) -> Option<String> {
    let persisted = observed.persisted.as_ref()?;
    let backup = persisted
        .restored_from
        .as_ref()
        .filter(|backup| !backup.is_empty())?;
    let seed = observed.member(&persisted.seed);
    let has_data = persisted.cluster_id.is_some()
        || seed.is_some_and(|member| {
            member.phase == MemberPhase::Running || member.probe.response().is_some()
        });
    let was_removed_early =
        spec.bootstrap.restore.is_none() && persisted.restore.is_none() && !has_data;
    was_removed_early.then(|| {
        format!(
            "bootstrap.restore was removed before {backup} was restored. Wait for the restore, or \
             recreate this object with bootstrap.restore. To start empty, delete this object, the \
             ConfigMap {} and the volumes",
            names::identity(&observed.cluster)
        )
    })
}

fn version_change_error(spec: &ClusterSpec, observed: &Observation) -> Option<String> {
    // Until the first member has served, its tag may be a typo that has never run.
    let persisted = observed.persisted.as_ref();
    let is_new = persisted.is_some_and(|it| it.cluster_id.is_none() && it.restore.is_none());
    if is_new || !spec.image.digest.is_empty() {
        return None;
    }

    // Members report the etcd API version, so the MetaStore version comes from the image tags.
    let tags = observed.members.iter();
    let tags = tags.filter_map(|member| member.pod.as_ref()?.image_tag.as_deref());
    // A hibernated or recreated cluster has no Pods, but its data is still of the last version.
    let last_version = || {
        let good = good_spec(persisted?).filter(|it| it.image.digest.is_empty())?;
        Version::parse(&good.version?)
    };
    let running = tags
        .filter_map(Version::parse)
        .min()
        .or_else(last_version)?;
    let desired = spec.version.as_deref().and_then(Version::parse)?;
    if is_version_change_allowed(running, desired, spec.upgrade.allow_downgrade) {
        return None;
    }

    let problem = if is_version_change_allowed(running, desired, true) {
        "is a downgrade. To allow it, set upgrade.allowDowngrade"
    } else {
        "is not supported: an upgrade must stay on the same minor version or move to the next one"
    };
    Some(format!("members run {running}, and {desired} {problem}"))
}
