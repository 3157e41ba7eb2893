//! Backup retention.

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::RetentionSpec;

use crate::schedule::local_time;

/// The fields of a backup that retention needs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RetentionCandidate {
    /// The backup's name.
    pub name: String,
    /// When it was taken.
    pub taken_at: Timestamp,
    /// The artifact was uploaded, and has no known problem.
    pub is_complete: bool,
    /// The artifact was uploaded, but its verification failed or could not run.
    pub has_failed_verification: bool,
    /// The backup passed a test restore.
    pub is_verified: bool,
}

/// Whether a backup was taken while the clock was ahead. Such a backup must be ignored. Until its
/// timestamp is reached, it would count as the newest backup, so later backups would expire at
/// once, and backups would never be reported as overdue.
pub fn is_from_the_future(taken_at: Timestamp, now: Timestamp) -> bool {
    // The replicas of the operator do not have exactly the same time.
    const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);
    taken_at.duration_since(now) > MAX_CLOCK_SKEW
}

/// Returns the names of the backups that no rule keeps.
///
/// The newest complete backup and the newest verified one are always kept. Backups that failed
/// verification are counted separately: they may be the only copy from their period, but must not
/// displace a good backup, nor fill the store. A backup whose upload failed expires once a newer
/// complete backup exists.
pub fn expired_backups(
    backups: &[RetentionCandidate],
    rules: &RetentionSpec,
    time_zone: &TimeZone,
) -> Vec<String> {
    let newest_first = |predicate: fn(&RetentionCandidate) -> bool| {
        let matching = backups.iter().filter(|backup| predicate(backup));
        let mut matching: Vec<_> = matching.collect();
        matching.sort_by_key(|backup| std::cmp::Reverse(backup.taken_at));
        matching
    };
    let complete = newest_first(|backup| backup.is_complete);
    let unverified = newest_first(|backup| backup.has_failed_verification);
    let completed_at = complete.first().map(|backup| backup.taken_at);
    let is_superseded = |backup: &RetentionCandidate| Some(backup.taken_at) < completed_at;

    let mut kept = kept_by_rules(&complete, rules, time_zone);
    kept.extend(kept_by_rules(&unverified, rules, time_zone));
    let always_kept = [
        complete.first(),
        complete.iter().find(|backup| backup.is_verified),
        unverified.first().filter(|backup| !is_superseded(backup)),
    ];
    kept.extend(always_kept.into_iter().flatten().map(|it| it.name.as_str()));

    let is_expired = |backup: &&RetentionCandidate| {
        let is_stored = backup.is_complete || backup.has_failed_verification;
        (is_stored || is_superseded(backup)) && !kept.contains(backup.name.as_str())
    };
    let expired = backups.iter().filter(is_expired);
    expired.map(|backup| backup.name.clone()).collect()
}

/// Returns the names of the backups that some rule keeps. `backups` must be sorted newest first.
fn kept_by_rules<'a>(
    backups: &[&'a RetentionCandidate],
    rules: &RetentionSpec,
    time_zone: &TimeZone,
) -> BTreeSet<&'a str> {
    let last = backups.iter().take(rules.keep_last as usize);
    let mut kept: BTreeSet<_> = last.map(|backup| backup.name.as_str()).collect();
    for (count, format) in [
        (rules.hourly, "%Y-%m-%d %H"),
        (rules.daily, "%Y-%m-%d"),
        (rules.weekly, "%G-W%V"),
        (rules.monthly, "%Y-%m"),
    ] {
        let mut periods = BTreeSet::new();
        for backup in backups {
            let local = local_time(backup.taken_at, time_zone);
            let period = local.strftime(format).to_string();
            if periods.len() < count as usize && periods.insert(period) {
                kept.insert(&backup.name);
            }
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(time: &str) -> RetentionCandidate {
        RetentionCandidate {
            name: time.to_owned(),
            taken_at: time.parse().unwrap(),
            is_complete: true,
            has_failed_verification: false,
            is_verified: false,
        }
    }

    fn daily_backups(days: u32) -> Vec<RetentionCandidate> {
        (1..=days)
            .map(|day| backup(&format!("2026-01-{day:02}T00:00:00Z")))
            .collect()
    }

    fn expired(backups: &[RetentionCandidate], rules: &RetentionSpec) -> Vec<String> {
        expired_backups(backups, rules, &TimeZone::UTC)
    }

    fn rules(keep_last: u32, hourly: u32, daily: u32, weekly: u32, monthly: u32) -> RetentionSpec {
        RetentionSpec {
            keep_last,
            hourly,
            daily,
            weekly,
            monthly,
        }
    }

    #[test]
    fn the_newest_of_each_period_is_kept() {
        let all = [
            backup("2026-01-31T23:00:00Z"),
            backup("2026-02-01T01:00:00Z"),
            backup("2026-02-01T02:00:00Z"),
            backup("2026-02-02T01:00:00Z"),
        ];
        let pruned = |rules| expired(&all, &rules);
        assert_eq!(pruned(rules(4, 0, 0, 0, 0)), Vec::<String>::new());
        assert_eq!(
            pruned(rules(0, 0, 2, 0, 0)),
            ["2026-01-31T23:00:00Z", "2026-02-01T01:00:00Z"]
        );
        assert_eq!(
            pruned(rules(0, 0, 0, 0, 2)),
            ["2026-02-01T01:00:00Z", "2026-02-01T02:00:00Z"]
        );
        assert_eq!(pruned(rules(0, 0, 0, 0, 0)).len(), 3);
    }

    #[test]
    fn newest_complete_backup_is_always_kept() {
        let mut all = daily_backups(3);
        all[0].is_complete = false;
        all[2].is_complete = false;
        // A failed backup expires if it is older than the newest complete backup. Otherwise it is
        // kept for inspection.
        assert_eq!(
            expired(&all, &rules(0, 0, 0, 0, 0)),
            ["2026-01-01T00:00:00Z"]
        );
    }

    /// Verification may fail for weeks, for example if its Pods keep being evicted.
    #[test]
    fn backups_that_failed_verification_are_retained_separately() {
        let mut all = daily_backups(5);
        for backup in &mut all[1..4] {
            backup.is_complete = false;
            backup.has_failed_verification = true;
        }
        assert_eq!(
            expired(&all, &rules(2, 0, 0, 0, 0)),
            ["2026-01-02T00:00:00Z"]
        );
        assert_eq!(expired(&all, &rules(0, 0, 3, 0, 0)).len(), 0);
    }

    #[test]
    fn unverified_backups_do_not_accumulate() {
        let mut all = daily_backups(4);
        for backup in &mut all[1..] {
            backup.is_complete = false;
            backup.has_failed_verification = true;
        }
        for backups in [&all[..], &all[1..]] {
            assert_eq!(expired(backups, &rules(2, 0, 0, 0, 0)), [&*all[1].name]);
            assert_eq!(
                expired(backups, &rules(0, 0, 0, 0, 0)),
                [&*all[1].name, &*all[2].name]
            );
        }
    }

    #[test]
    fn newest_verified_backup_is_kept() {
        let mut all = daily_backups(3);
        all[1].is_verified = true;
        assert_eq!(
            expired(&all, &rules(1, 0, 0, 0, 0)),
            ["2026-01-01T00:00:00Z"]
        );
    }
}
