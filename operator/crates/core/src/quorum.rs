//! Quorum arithmetic.

/// Returns the quorum size for this many voters.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}

/// Whether a voter can be removed: the other healthy voters must form a quorum of the remaining
/// cluster.
pub(crate) fn removal_keeps_quorum(voters: usize, healthy_others: usize) -> bool {
    voters > 1 && healthy_others >= quorum(voters - 1)
}

/// Whether a healthy voter can be stopped temporarily: the others must form a quorum of the full
/// cluster.
pub(crate) fn stop_keeps_quorum(voters: usize, healthy_others: usize) -> bool {
    healthy_others >= quorum(voters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_more_than_half() {
        assert_eq!([1, 2, 3, 4, 5, 7].map(quorum), [1, 2, 2, 3, 3, 4]);
    }

    #[test]
    fn the_last_voter_is_never_removed() {
        assert!(!removal_keeps_quorum(1, 0));
        assert!(removal_keeps_quorum(2, 1));
        assert!(removal_keeps_quorum(3, 2));
        assert!(!removal_keeps_quorum(3, 1));
    }

    #[test]
    fn stopped_member_still_counts_towards_the_quorum_size() {
        assert!(!stop_keeps_quorum(1, 0));
        assert!(!stop_keeps_quorum(2, 1));
        assert!(stop_keeps_quorum(3, 2));
    }
}
