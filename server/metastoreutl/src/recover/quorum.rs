//! Proves that no write was acknowledged after the newest entry of the directories.
//!
//! A quorum stores every acknowledged write. So no write is missing if the voters whose newest
//! entries are known form a quorum themselves. Exactly half of the voters is not enough: the other
//! half may have removed one of them from the cluster, and would then form a quorum on its own.

use std::collections::BTreeSet;

use super::examine::{Directory, describe};
use super::history::History;

/// Returns why a later write may have been acknowledged, or `None` if that is ruled out.
/// `voter_sets` are the last committed set of voters, and all later ones.
pub(super) fn doubt(
    directories: &[&Directory],
    history: &History<'_>,
    voter_sets: &[BTreeSet<u64>],
) -> Option<String> {
    if voter_sets.iter().all(BTreeSet::is_empty) {
        return Some("newer writes may have been acknowledged: the voters are unknown".to_owned());
    }
    let of_member = |id: u64| directories.iter().filter(move |it| it.member_id.0 == id);

    // A candidate saves its own vote before it requests votes. So if another directory has a vote
    // for a member in a later term than the member's own directory, that directory is an old copy.
    let own_term = |id: u64| of_member(id).filter_map(|it| Some(it.vote()?.term)).max();
    let has_campaigned_later = |id: &u64| {
        let mut votes = directories.iter().filter_map(|directory| directory.vote());
        votes.any(|vote| vote.member == *id && Some(vote.term) > own_term(*id))
    };

    let members = directories.iter().map(|directory| directory.member_id.0);
    let (outdated, known): (BTreeSet<u64>, BTreeSet<u64>) = members
        // All directories of a member must have an intact end, because an intact older copy does
        // not show what a newer directory has lost.
        .filter(|id| of_member(*id).all(|directory| directory.has_intact_end))
        .partition(has_campaigned_later);

    for voters in voter_sets {
        let unknown: Vec<_> = voters
            .difference(&known)
            .map(|id| format!("{id:x}"))
            .collect();
        if 2 * unknown.len() >= voters.len() {
            return Some(format!(
                "newer writes may have been acknowledged: the end of the Raft log is missing, \
                 outdated or was not examined for {} of {} voters ({})",
                unknown.len(),
                voters.len(),
                unknown.join(", ")
            ));
        }
    }

    // If one directory is an old copy, the others are likely to be old copies too, and that could
    // not be detected.
    if let Some(id) = outdated.iter().find(|id| own_term(**id).is_some()) {
        return Some(format!(
            "the directory of member {id:x} is an old copy, since that member has campaigned in \
             a later term; if the other directories are current, leave this one out"
        ));
    }

    let lacks_commit = |id: &&u64| {
        known.contains(id)
            && of_member(**id).all(|directory| directory.newest() < history.committed)
    };
    let had_no_quorum =
        |voters: &BTreeSet<u64>| 2 * voters.iter().filter(lacks_commit).count() >= voters.len();
    voter_sets.iter().all(had_no_quorum).then(|| {
        format!(
            "some of the directories are old copies: a quorum has stored {}, but too few of the \
             directories contain that entry",
            describe(history.committed)
        )
    })
}
