//! The assignment of a cluster to one of several installations of the operator.
//!
//! Two installations with different images would restart the members in turn, for ever. So the first one keeps the cluster. The
//! second one requests it, and takes it over only if the first does not respond.

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// A running holder responds within this time: it looks at each cluster every 30 s.
const RESPONSE_TIME: SignedDuration = SignedDuration::from_mins(3);
/// Time between a refusal and the next request: the holder may have been uninstalled meanwhile.
const REQUEST_INTERVAL: SignedDuration = SignedDuration::from_mins(10);

/// The assignment, as all installations read and write it.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assignment {
    /// The installation that manages the cluster.
    pub holder: String,
    /// The installation that has requested the cluster last. `None`: there was no request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub candidate: Option<Candidate>,
}

/// An installation that requests a cluster.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Candidate {
    /// Its name.
    pub name: String,
    /// The holder has refused the request.
    pub is_refused: bool,
    /// Time of the request, or of its refusal.
    pub since: Timestamp,
}

impl Assignment {
    /// Returns the assignment after a look by the installation `own`, which may change the cluster only if it is the holder then.
    /// `found` is the assignment before; `None`: the cluster has none.
    pub fn next(found: Option<&Self>, own: &str, now: Timestamp) -> Self {
        let taken = Self { holder: own.to_owned(), candidate: None };
        let Some(found) = found else { return taken };
        let mut next = found.clone();
        let candidate = next.candidate.as_mut();
        if found.holder == own {
            if let Some(candidate) = candidate.filter(|candidate| !candidate.is_refused) {
                candidate.is_refused = true;
                candidate.since = now;
            }
            return next;
        }
        if let Some(candidate) = candidate {
            let patience = match candidate.is_refused {
                true => REQUEST_INTERVAL,
                false => RESPONSE_TIME,
            };
            if now.duration_since(candidate.since) < patience {
                return next;
            }
            if candidate.name == own && !candidate.is_refused {
                return taken;
            }
        }
        next.candidate = Some(Candidate { name: own.to_owned(), is_refused: false, since: now });
        next
    }

    /// Returns the name of an installation that has requested the cluster lately.
    pub fn rival(&self, now: Timestamp) -> Option<&str> {
        let candidate = self.candidate.as_ref()?;
        let is_recent = now.duration_since(candidate.since) < REQUEST_INTERVAL + RESPONSE_TIME;
        is_recent.then_some(candidate.name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_changes_hands_only_when_its_operator_is_gone() {
        let mut now = Timestamp::from_second(1_800_000_000).unwrap();
        let mut note = None;
        let mut writes = 0;
        let mut look = |own: &str, now: Timestamp| {
            let next = Assignment::next(note.as_ref(), own, now);
            writes += u32::from(note.as_ref() != Some(&next));
            let (holder, rival) = (next.holder.clone(), next.rival(now).is_some());
            note = Some(next);
            (holder == own, rival)
        };
        assert_eq!(look("first", now), (true, false));
        for _ in 0..24 * 60 {
            now += SignedDuration::from_mins(1);
            assert!(!look("second", now).0);
            assert_eq!(look("first", now), (true, true));
        }
        // The first one is uninstalled.
        let gone_at = now;
        while !look("second", now).0 {
            now += SignedDuration::from_mins(1);
        }
        assert!(now.duration_since(gone_at) <= SignedDuration::from_mins(14));
        assert!(!look("first", now).0, "it comes back");
        assert!(writes < 2 * 24 * 7, "{writes} writes in a day");
    }
}
