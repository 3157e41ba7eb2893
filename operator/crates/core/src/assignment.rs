//! Assigns each cluster to a single installation of the operator.
//!
//! Two installations with different images would take turns restarting the members forever. So the
//! first installation holds the cluster. Another installation may request the cluster. A running
//! holder always rejects the request, so the cluster is reassigned only if the request times out.

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A live holder responds within this time, because it reconciles each cluster every minute.
const RESPONSE_TIMEOUT: SignedDuration = SignedDuration::from_mins(3);
/// Delay before a rejected candidate tries again, in case the holder has since been uninstalled.
const REQUEST_INTERVAL: SignedDuration = SignedDuration::from_mins(10);

/// The assignment record, shared by all installations.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    /// The installation that manages the cluster.
    pub holder: String,
    /// The installation that last requested the cluster, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate: Option<Candidate>,
}

/// An installation that is requesting a cluster.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Candidate {
    /// Installation name.
    pub name: String,
    /// Whether the holder has rejected the request.
    pub is_rejected: bool,
    /// When the request was made or rejected.
    pub since: Timestamp,
}

impl Assignment {
    /// Returns the assignment after a reconcile by `installation`, which may modify the cluster
    /// only if it ends up as the holder.
    pub fn next(current: Option<&Self>, installation: &str, now: Timestamp) -> Self {
        let acquired = Self {
            holder: installation.to_owned(),
            candidate: None,
        };
        let Some(current) = current else {
            return acquired;
        };

        let mut next = current.clone();
        let candidate = next.candidate.as_mut();
        if current.holder == installation {
            if let Some(candidate) = candidate.filter(|candidate| !candidate.is_rejected) {
                candidate.is_rejected = true;
                candidate.since = now;
            }
            return next;
        }

        if let Some(candidate) = candidate {
            let timeout = if candidate.is_rejected {
                REQUEST_INTERVAL
            } else {
                RESPONSE_TIMEOUT
            };
            if now.duration_since(candidate.since) < timeout {
                return next;
            }
            if candidate.name == installation && !candidate.is_rejected {
                return acquired;
            }
        }

        next.candidate = Some(Candidate {
            name: installation.to_owned(),
            is_rejected: false,
            since: now,
        });
        next
    }

    /// Returns the installation that recently requested the cluster, if any.
    pub fn duplicate_operator(&self, now: Timestamp) -> Option<&str> {
        let candidate = self.candidate.as_ref()?;
        let is_recent = now.duration_since(candidate.since) < REQUEST_INTERVAL + RESPONSE_TIMEOUT;
        is_recent.then_some(candidate.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_is_reassigned_only_when_its_operator_is_gone() {
        let mut now = Timestamp::from_second(1_800_000_000).unwrap();
        let mut stored = None;
        let mut writes = 0;
        let mut reconcile = |installation: &str, now: Timestamp| {
            let next = Assignment::next(stored.as_ref(), installation, now);
            writes += u32::from(stored.as_ref() != Some(&next));
            let holder = next.holder.clone();
            let duplicate_operator = next.duplicate_operator(now).is_some();
            stored = Some(next);
            (holder == installation, duplicate_operator)
        };
        assert_eq!(reconcile("first", now), (true, false));
        for _ in 0..24 * 60 {
            now += SignedDuration::from_mins(1);
            assert!(!reconcile("second", now).0);
            assert_eq!(reconcile("first", now), (true, true));
        }
        // The first operator is uninstalled.
        let gone_at = now;
        while !reconcile("second", now).0 {
            now += SignedDuration::from_mins(1);
        }
        assert!(now.duration_since(gone_at) <= SignedDuration::from_mins(14));
        assert!(
            !reconcile("first", now).0,
            "a reinstalled operator must not regain the cluster"
        );
        assert!(writes < 2 * 24 * 7, "{writes} writes in a day");
    }
}
