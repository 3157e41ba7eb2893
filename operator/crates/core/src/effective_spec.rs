//! The effective spec: the user's spec, constrained by the existing volumes and the last known good
//! spec.

use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::conditions::reasons;
use metastore_operator_api::{AccessSettings, ClusterSpec, QuantityText, TlsMode};

use crate::access::{access_on_claims, persisted_access};
use crate::observation::{BadTemplate, ClaimObservation, Observation, PersistedState, good_spec};
use crate::rejection::spec_rejection;
use crate::version::Version;

/// The cluster state that is needed to interpret a spec.
#[derive(Clone, Debug, Default)]
pub struct SpecContext {
    /// `None` if the cluster has not been bootstrapped, or its `<cluster>-identity` ConfigMap was
    /// lost.
    pub persisted: Option<PersistedState>,
    /// The members' PVCs, excluding those retained from former members.
    pub claims: Vec<ClaimObservation>,
    /// The image tags that members are running.
    pub image_tags: Vec<String>,
}

/// The spec that the operator reconciles towards. It is never written back to the MetaStoreCluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EffectiveSpec {
    /// The user's spec, with the cluster's actual version and volume size, a quota that fits the
    /// volumes, and a value for each of the [`AccessSettings`].
    pub spec: ClusterSpec,
    /// Size of the smallest member volume, or `None` if there is no volume yet.
    pub smallest_volume_bytes: Option<u64>,
    /// The last known good template. If `None`, the operator renders the template from `spec`.
    pub good_template: Option<String>,
    /// Reason and message if a setting cannot take effect, while the rest of the spec does.
    pub unapplied_setting: Option<(&'static str, String)>,
}

impl EffectiveSpec {
    /// Resolves the user's spec against the state of the cluster.
    pub fn new(user_spec: &ClusterSpec, spec_context: &SpecContext) -> Self {
        let current = spec_context.persisted.as_ref().and_then(persisted_access);
        let current = current.or_else(|| access_on_claims(&spec_context.claims));
        let access = AccessSettings::resolve(user_spec, current.as_ref());
        Self::constrain(&user_spec.clone().with_access(access), spec_context)
    }

    /// Fits a spec whose access settings are resolved to the members and their volumes.
    fn constrain(user_spec: &ClusterSpec, spec_context: &SpecContext) -> Self {
        let mut spec = user_spec.clone();
        let persisted = spec_context.persisted.as_ref();
        // Without the identity ConfigMap, PVCs are the only evidence of members.
        let has_members = match persisted {
            Some(persisted) => persisted.cluster_id.is_some(),
            None => !spec_context.claims.is_empty(),
        };

        let last_good = persisted.and_then(good_spec);
        let good_mode = last_good.as_ref().map(|last_good| last_good.tls.peer.mode);
        let had_peer_tls = spec_context
            .claims
            .iter()
            .any(|claim| claim.requires_peer_tls);
        let good_mode = good_mode.or((has_members && had_peer_tls).then_some(TlsMode::Required));
        let good_quota = last_good
            .as_ref()
            .and_then(|last_good| last_good.config.quota.clone());
        spec.tls.peer.mode = next_tls_mode(good_mode, has_members, spec.tls.peer.mode);

        if spec.version.is_none() {
            // Pin the last known good version, so that upgrading the operator does not restart
            // every cluster.
            spec.version = match last_good {
                Some(last_good) => last_good.version,
                // The identity ConfigMap was lost and recreated.
                None if has_members => oldest_version(&spec_context.image_tags),
                None => None,
            };
        }

        let claims = spec_context.claims.iter();
        let requested_sizes = claims.clone().map(|claim| claim.requested_bytes);
        // Volumes never shrink: even without `autoGrow`, the size is at least that of the smallest
        // existing PVC.
        let claim_bytes = match spec.storage.auto_grow {
            // All volumes grow to match the largest.
            Some(_) => requested_sizes.max(),
            None => requested_sizes.min(),
        };

        // During an in-place restore, the backup's data may need volumes as large as those of the
        // old members.
        let restore = persisted.and_then(|persisted| persisted.restore.as_ref());
        let restore_bytes = restore.map(|record| record.storage_bytes);
        let min_bytes = claim_bytes.max(restore_bytes).unwrap_or(0);
        if spec
            .storage
            .size
            .units()
            .is_none_or(|size| size < min_bytes)
        {
            spec.storage.size = QuantityText::from_bytes(min_bytes);
        }

        let capacities = claims.map(|claim| claim.capacity_bytes);
        let smallest_volume_bytes = capacities.filter(|bytes| *bytes > 0).min();
        if let Some(volume_bytes) = smallest_volume_bytes {
            let good_quota = good_quota.filter(|quota| fits_in(quota, volume_bytes));
            let is_expansion_complete = fits_in(&spec.storage.size, volume_bytes);
            let quota = spec.config.quota.take();
            // Keep the old quota until the volumes have been expanded, since lowering it could
            // block writes.
            spec.config.quota = match &quota {
                Some(quota) if !fits_in(quota, volume_bytes) => good_quota,
                None if !is_expansion_complete => good_quota,
                _ => quota,
            };
        }

        let unapplied_setting = shrinking_error(user_spec, spec_context);
        Self {
            spec,
            smallest_volume_bytes,
            good_template: None,
            unapplied_setting,
        }
    }

    /// Returns the spec to roll back to, with a reason and message. `observed` must be based on
    /// this spec. Returns `None` if this spec is acceptable, or if there is no known good spec.
    ///
    /// A spec can also be rejected for an external reason, such as a deleted Secret. The operator
    /// does not reconcile members under a rejected spec, so it rolls back even if this spec
    /// equals the known good spec.
    pub fn roll_back(
        &self,
        observed: &Observation,
        spec_context: &SpecContext,
        now: Timestamp,
    ) -> Option<((String, String), Self)> {
        let persisted = spec_context.persisted.as_ref()?;
        let rollback_spec = good_spec(persisted)?;

        let is_operator_change = persisted.good_spec.as_ref() == Some(&observed.serialized_spec);
        // Do not retry a failed template during a restore, because it could take down the cluster's
        // only member.
        let may_retry = is_operator_change && persisted.restore.is_none();
        let should_retry = |bad_template: &BadTemplate| may_retry && bad_template.is_retry_due(now);
        let bad_template = persisted.bad_template.as_ref();
        let bad_template = bad_template
            .filter(|template| template.matches_desired(observed) && !should_retry(template));
        let why = spec_rejection(&self.spec, observed).or_else(|| {
            let reason = if is_operator_change {
                reasons::OPERATOR_ROLLED_BACK
            } else {
                reasons::ROLLED_BACK
            };
            Some((reason.to_owned(), bad_template?.message.clone()))
        })?;

        // If `bootstrap` differs in a way that the CRD forbids, the last known good spec belongs to
        // an earlier MetaStoreCluster of the same name. Do not roll back to that spec.
        if !rollback_spec.bootstrap.may_change_to(&self.spec.bootstrap) {
            return None;
        }

        // These fields do not affect the member template, so they always apply immediately.
        let mut rollback_spec = ClusterSpec {
            paused: self.spec.paused,
            hibernated: self.spec.hibernated,
            deletion: self.spec.deletion.clone(),
            recovery: self.spec.recovery.clone(),
            history: self.spec.history.clone(),
            ..rollback_spec
        };
        if self.spec.bootstrap.latest_or_empty().is_some()
            && rollback_spec.bootstrap.mirror.is_none()
        {
            rollback_spec.bootstrap = self.spec.bootstrap.clone();
        }
        rollback_spec.storage.retain = self.spec.storage.retain.clone();

        // A scale-out can finish without a good spec being recorded, while a restart waits for the
        // maintenance window. Rolling it back would delete the volumes of healthy members.
        if i32::try_from(observed.members.len()).is_ok_and(|it| it > rollback_spec.replicas) {
            rollback_spec.replicas = rollback_spec.replicas.max(self.spec.replicas);
        }

        // Rolling back must not disable authentication. If no member responds, assume that it is
        // enabled.
        if !rollback_spec.auth.is_enabled() && observed.is_auth_enabled != Some(false) {
            rollback_spec.auth = self.spec.auth.clone();
        }

        // The access settings are not resolved again: if the good spec has no issuer, it must not
        // get the one that has just failed.
        let rollback_spec = Self {
            good_template: persisted.good_template.clone(),
            ..Self::constrain(&rollback_spec, spec_context)
        };
        Some((why, rollback_spec))
    }
}

/// Returns an error if `storage.size` is smaller than the volumes. With `autoGrow`, larger volumes
/// are expected, so there is no error.
fn shrinking_error(
    spec: &ClusterSpec,
    spec_context: &SpecContext,
) -> Option<(&'static str, String)> {
    if spec.storage.auto_grow.is_some() {
        return None;
    }

    // A provisioner may round a request up, and an expansion may have failed.
    let sizes = spec_context
        .claims
        .iter()
        .map(|it| it.requested_bytes.min(it.capacity_bytes));
    let smallest = sizes.min()?;
    if spec.storage.size.units()? >= smallest {
        return None;
    }

    let size = QuantityText::from_bytes(smallest).0;
    let message =
        format!("volumes cannot shrink: set storage.size to {size}, or restore into a new cluster");
    Some((reasons::VOLUMES_CANNOT_SHRINK, message))
}

fn fits_in(quantity: &QuantityText, bytes: u64) -> bool {
    quantity.units().is_some_and(|units| units <= bytes)
}

fn oldest_version(image_tags: &[String]) -> Option<String> {
    let tags = image_tags.iter();
    let versions = tags.filter_map(|tag| Some((Version::parse(tag)?, tag)));
    versions.min().map(|(_, tag)| tag.clone())
}

/// Returns the next peer TLS mode on the way to `desired`. Each step takes a rolling restart, and
/// the next one starts once all members are serving with the previous mode, `good`.
pub fn next_tls_mode(good: Option<TlsMode>, has_members: bool, desired: TlsMode) -> TlsMode {
    match good {
        Some(good) => good.towards(desired),
        // The identity ConfigMap was lost or recreated, so members may have peer URLs with either
        // scheme.
        None if has_members && desired == TlsMode::Required => TlsMode::Preferred,
        None => desired,
    }
}
