//! Clusters whose members restart because the operator is newer: if its templates are bad, the other clusters are spared.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use metastore_operator_api::ClusterSpec;
use metastore_operator_api::conditions::reasons;

use crate::action::Action;
use crate::classify::{Class, classify};
use crate::observation::{ClusterName, MemberObservation, Observation};
use crate::rules::rollout::is_rolled_by_operator;
use crate::schedule::window_is_open;

/// After a start of the operator, clusters may be in the middle of a rollout: all clusters are looked at first.
const ROLLOUT_DELAY: SignedDuration = SignedDuration::from_secs(60);

/// The clusters that have a place, of a limited number.
#[derive(Debug)]
pub struct Rollouts {
    /// 0: no limit.
    clusters_max: usize,
    first_look: Option<Timestamp>,
    clusters: BTreeSet<ClusterName>,
}

impl Rollouts {
    /// At most so many clusters at the same time. 0: no limit.
    pub fn new(clusters_max: usize) -> Self {
        Self { clusters_max, first_look: None, clusters: BTreeSet::new() }
    }

    /// Whether the members of this cluster may restart. Notes when they have, and when they are in the middle of it. A cluster that
    /// does not get on gives its place to another one.
    pub fn have_room(
        &mut self,
        name: &ClusterName,
        spec: &ClusterSpec,
        seen: &Observation,
        now: Timestamp,
    ) -> bool {
        let first_look = *self.first_look.get_or_insert(now);
        let is_at_rest = spec.paused
            || spec.hibernated
            || seen.is_deleting
            || !window_is_open(&spec.maintenance.window, now);
        let has_new =
            |member: &MemberObservation| member.template_hash == seen.wanted_template_hash;
        let setback = seen.setback.as_ref();
        if setback.is_some_and(|(reason, _)| reason == reasons::OPERATOR_ROLLED_BACK) {
            // Its place stays taken for a while: the templates of this operator may be as bad for the others.
            let identity = seen.identity.as_ref();
            let bad = identity.and_then(|identity| identity.bad_template.as_ref());
            if bad.is_some_and(|bad| bad.spares_others(now)) {
                self.clusters.insert(name.clone());
            } else {
                self.clusters.remove(name);
            }
        } else if is_at_rest {
            self.clusters.remove(name);
        } else if !is_rolled_by_operator(seen) {
            // Only then the next one: the last member that has restarted may not serve.
            if classify(seen) == Class::Healthy {
                self.clusters.remove(name);
            }
        } else if seen.members.iter().any(has_new) {
            self.clusters.insert(name.clone());
        }
        let all_were_seen = now.duration_since(first_look) >= ROLLOUT_DELAY;
        self.has_place(name)
            && (self.clusters_max == 0 || self.clusters.contains(name) || all_were_seen)
    }

    fn has_place(&self, name: &ClusterName) -> bool {
        self.clusters_max == 0
            || self.clusters.contains(name)
            || self.clusters.len() < self.clusters_max
    }

    /// Takes a place for an action that needs one. False: another cluster has just taken the last one.
    ///
    /// A member that does not serve needs none: its restart interrupts no client, and shows nothing about the template.
    pub fn admit(&mut self, name: &ClusterName, seen: &Observation, action: &Action) -> bool {
        let serves = |member: &String| {
            let member = seen.member(member);
            member.is_some_and(|member| member.probe.answer().is_some())
        };
        let needs_place = matches!(action, Action::Roll { name } if serves(name));
        if !needs_place || !is_rolled_by_operator(seen) {
            return true;
        }
        let has_place = self.has_place(name);
        if has_place {
            self.clusters.insert(name.clone());
        }
        has_place
    }

    /// Forgets a cluster that was deleted.
    pub fn forget(&mut self, name: &ClusterName) {
        self.clusters.remove(name);
    }
}
