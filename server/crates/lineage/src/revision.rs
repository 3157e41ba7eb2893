//! The revision with which a restored cluster begins.
//!
//! It must exceed every revision that an earlier incarnation has served, including the writes that
//! never reached the store, and those of a restore that could not record itself. Only the clock
//! bounds these.

/// No cluster is expected to average more writes than this: 100,000 per second.
pub const REVISIONS_PER_MILLISECOND: i64 = 100;
/// The floor is 0 at 2025-01-01T00:00:00Z. It reaches [`MAX_REVISION`] in 2053.
const EPOCH_MS: i64 = 1_735_689_600_000;
/// Lua prints only 14 digits of a number. This leaves 10^13 revisions for writes.
const MAX_REVISION: i64 = 90_000_000_000_000;
/// Added where the clock has proved to be no bound. It covers a clock that is 2.7 hours behind.
const MARGIN: i64 = 1_000_000_000;

/// Returns the first revision of a cluster that is restored at `now_ms`. `known` has pairs of a
/// time and a revision that an earlier incarnation had at that time.
pub fn first_revision(now_ms: i64, known: impl IntoIterator<Item = (i64, i64)>) -> i64 {
    let writes_since = |time_ms: i64| {
        let elapsed_ms = now_ms.saturating_sub(time_ms.max(EPOCH_MS)).max(0);
        elapsed_ms.saturating_mul(REVISIONS_PER_MILLISECOND)
    };
    let floor = writes_since(EPOCH_MS);

    // A revision can be ahead of the floor, as after `bumpRevision`. It then gets a floor of its
    // own, which rises at the same rate.
    let (mut highest, mut reachable) = (0, 0);
    for (time_ms, revision) in known {
        highest = highest.max(revision);
        reachable = reachable.max(revision.saturating_add(writes_since(time_ms)));
    }
    let revision = if reachable <= floor && highest < floor {
        floor
    } else {
        reachable.saturating_add(MARGIN)
    };

    // The clock is decades ahead, or the data's own revision is already too high.
    if revision > MAX_REVISION {
        return highest.saturating_add(MARGIN);
    }
    revision
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;
    const NOW_MS: i64 = EPOCH_MS + 2 * YEAR_MS;

    #[test]
    fn the_same_backup_gets_a_higher_revision_than_its_earlier_copy_can_have_reached() {
        for revision in [1, 1_000_000_229, 50_000_000_000_000] {
            for time_ms in [0, NOW_MS - 1000] {
                let known = [(time_ms, revision)];
                let first = first_revision(NOW_MS, known);
                assert!(first > revision);
                assert_eq!(first_revision(NOW_MS + 1000, known), first + 100_000);
            }
        }
    }

    #[test]
    fn a_wrong_clock_neither_lowers_the_revision_nor_gives_it_15_digits() {
        let revision = first_revision(NOW_MS, []);
        for now_ms in [0, NOW_MS - 1000, NOW_MS + 27 * YEAR_MS, i64::MAX] {
            let next = first_revision(now_ms, [(NOW_MS, revision)]);
            assert!(
                (revision + MARGIN..10_i64.pow(14)).contains(&next),
                "{next}"
            );
        }
    }
}
