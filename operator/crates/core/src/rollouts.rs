//! Limits how many clusters an operator upgrade rolls at once, so that a bad template does not
//! break all of them.

use std::collections::BTreeSet;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::ClusterSpec;
use metastore_operator_api::conditions::reasons;

use crate::action::Action;
use crate::classify::{ClusterHealth, classify};
use crate::observation::{ClusterName, MemberObservation, Observation};
use crate::rules::rollout::is_operator_upgrade_rollout;
use crate::schedule::is_window_open;

/// A restarted operator waits this long, to discover the rollouts that are already in progress.
const STARTUP_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// The clusters that hold one of a limited number of rollout slots.
#[derive(Debug)]
pub struct RolloutLimiter {
    max_clusters: usize,
    first_reconcile_at: Option<Timestamp>,
    clusters: BTreeSet<ClusterName>,
}

impl RolloutLimiter {
    /// Allows at most `max_clusters` concurrent rollouts; 0 means unlimited.
    pub fn new(max_clusters: usize) -> Self {
        Self {
            max_clusters,
            first_reconcile_at: None,
            clusters: BTreeSet::new(),
        }
    }

    /// Whether this cluster's members may restart. Also takes a slot for a rollout in progress, and
    /// releases it once the rollout has finished or cannot proceed.
    pub fn may_roll(
        &mut self,
        name: &ClusterName,
        spec: &ClusterSpec,
        observed: &Observation,
        now: Timestamp,
    ) -> bool {
        let first_reconcile_at = *self.first_reconcile_at.get_or_insert(now);
        let is_inactive = spec.paused
            || spec.hibernated
            || observed.is_deleting
            || !is_window_open(&spec.maintenance.window, now);
        let has_new_template =
            |member: &MemberObservation| member.template_hash == observed.desired_template_hash;

        let rollback = observed.rollback.as_ref();
        if rollback.is_some_and(|(reason, _)| reason == reasons::OPERATOR_ROLLED_BACK) {
            // Hold the slot for a while after a rollback: the new operator's Pod template may break
            // the other clusters too.
            let persisted = observed.persisted.as_ref();
            let bad_template = persisted.and_then(|persisted| persisted.bad_template.as_ref());
            if bad_template.is_some_and(|bad_template| bad_template.blocks_other_rollouts(now)) {
                self.clusters.insert(name.clone());
            } else {
                self.clusters.remove(name);
            }
        } else if is_inactive {
            self.clusters.remove(name);
        } else if !is_operator_upgrade_rollout(observed) {
            // Release the slot only when healthy: the last restarted member may not be serving yet.
            if classify(observed) == ClusterHealth::Healthy {
                self.clusters.remove(name);
            }
        } else if observed.members.iter().any(has_new_template) {
            self.clusters.insert(name.clone());
        }

        let has_startup_delay_elapsed = now.duration_since(first_reconcile_at) >= STARTUP_DELAY;
        self.holds_or_can_take_slot(name)
            && (self.max_clusters == 0 || self.clusters.contains(name) || has_startup_delay_elapsed)
    }

    fn holds_or_can_take_slot(&self, name: &ClusterName) -> bool {
        self.max_clusters == 0
            || self.clusters.contains(name)
            || self.clusters.len() < self.max_clusters
    }

    /// Takes a slot if the action needs one. Returns false if another cluster has just taken the
    /// last slot.
    ///
    /// A member that is down needs no slot: restarting it disrupts no client and says nothing about
    /// the template.
    pub fn admit(&mut self, name: &ClusterName, observed: &Observation, action: &Action) -> bool {
        let is_serving = |member: &String| {
            let member = observed.member(member);
            member.is_some_and(|member| member.probe.response().is_some())
        };
        let needs_slot = matches!(action, Action::Roll { name } if is_serving(name));
        if !needs_slot || !is_operator_upgrade_rollout(observed) {
            return true;
        }
        let is_admitted = self.holds_or_can_take_slot(name);
        if is_admitted {
            self.clusters.insert(name.clone());
        }
        is_admitted
    }

    /// Forgets a cluster that was deleted.
    pub fn forget(&mut self, name: &ClusterName) {
        self.clusters.remove(name);
    }
}
