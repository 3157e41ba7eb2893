//! Which backups are kept.

use std::collections::BTreeSet;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use metastore_operator_api::RetentionSpec;

/// A backup, as far as retention cares.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct KeptBackup {
    /// Its name.
    pub name: String,
    /// When it was made.
    pub made_at: Timestamp,
    /// It is stored, and nothing is known against it.
    pub is_complete: bool,
    /// It is stored, and was not restored on trial: that has failed, or could not run.
    pub is_doubtful: bool,
    /// It was restored on trial, and held what it should.
    pub is_verified: bool,
    /// Id of the cluster that it was made of. Empty: not known.
    pub cluster_id: String,
}

/// Names of the backups that no rule keeps.
///
/// The rules count the backups of each cluster by themselves: after everything was lost, those of a new and empty cluster
/// of the same name must not push out those of the old one.
pub fn expired(backups: &[KeptBackup], rules: &RetentionSpec, time_zone: &TimeZone) -> Vec<String> {
    let clusters: BTreeSet<_> = backups.iter().map(|backup| &backup.cluster_id).collect();
    let expired = |id: &String| {
        let own = backups.iter().filter(|backup| backup.cluster_id == *id);
        expired_of_cluster(&own.collect::<Vec<_>>(), rules, time_zone)
    };
    clusters.into_iter().flat_map(expired).collect()
}

/// The newest complete backup is always kept, and so is the newest verified one. The rules count doubtful ones by themselves: they
/// may be all that is left of their time, and must not displace a good one. All that no rule keeps go when a newer complete one is
/// there.
fn expired_of_cluster(
    backups: &[&KeptBackup],
    rules: &RetentionSpec,
    time_zone: &TimeZone,
) -> Vec<String> {
    let newest_first = |is_one: fn(&KeptBackup) -> bool| {
        let found = backups.iter().copied().filter(|backup| is_one(backup));
        let mut found: Vec<_> = found.collect();
        found.sort_by_key(|backup| std::cmp::Reverse(backup.made_at));
        found
    };
    let complete = newest_first(|backup| backup.is_complete);
    let Some(newest) = complete.first() else {
        return Vec::new();
    };
    let verified = complete.iter().find(|backup| backup.is_verified);
    let mut kept = kept_by_rules(&complete, rules, time_zone);
    kept.extend(kept_by_rules(&newest_first(|backup| backup.is_doubtful), rules, time_zone));
    kept.insert(&newest.name);
    kept.extend(verified.map(|backup| backup.name.as_str()));
    let is_expired = |backup: &&&KeptBackup| {
        let is_over = backup.is_complete || backup.made_at < newest.made_at;
        is_over && !kept.contains(backup.name.as_str())
    };
    let expired = backups.iter().filter(is_expired);
    expired.map(|backup| backup.name.clone()).collect()
}

/// Names of those of these backups, newest first, that a rule keeps.
fn kept_by_rules<'a>(
    backups: &[&'a KeptBackup],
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
            let local = backup.made_at.to_zoned(time_zone.clone());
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

    fn backups(times: &[&str]) -> Vec<KeptBackup> {
        times
            .iter()
            .map(|time| KeptBackup {
                name: (*time).to_owned(),
                made_at: time.parse().unwrap(),
                is_complete: true,
                is_doubtful: false,
                is_verified: false,
                cluster_id: "a".to_owned(),
            })
            .collect()
    }

    fn rules(keep_last: u32, hourly: u32, daily: u32, weekly: u32, monthly: u32) -> RetentionSpec {
        RetentionSpec { keep_last, hourly, daily, weekly, monthly }
    }

    #[test]
    fn the_newest_of_each_period_is_kept() {
        let all = backups(&[
            "2026-01-31T23:00:00Z",
            "2026-02-01T01:00:00Z",
            "2026-02-01T02:00:00Z",
            "2026-02-02T01:00:00Z",
        ]);
        let gone = |rules| expired(&all, &rules, &TimeZone::UTC);
        assert_eq!(gone(rules(4, 0, 0, 0, 0)), Vec::<String>::new());
        assert_eq!(gone(rules(0, 0, 2, 0, 0)), ["2026-01-31T23:00:00Z", "2026-02-01T01:00:00Z"]);
        assert_eq!(gone(rules(0, 0, 0, 0, 2)), ["2026-02-01T01:00:00Z", "2026-02-01T02:00:00Z"]);
        assert_eq!(gone(rules(0, 0, 0, 0, 0)).len(), 3);
    }

    #[test]
    fn the_last_complete_backup_always_stays() {
        let mut all =
            backups(&["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z"]);
        all[0].is_complete = false;
        all[2].is_complete = false;
        // An older failure goes, a newer one stays to be looked at.
        assert_eq!(expired(&all, &rules(0, 0, 0, 0, 0), &TimeZone::UTC), ["2026-01-01T00:00:00Z"]);
    }

    /// For weeks, the Pods that verify were evicted.
    #[test]
    fn backups_that_could_not_be_verified_are_kept_by_the_rules_and_displace_no_good_one() {
        let mut all = backups(&[
            "2026-01-01T00:00:00Z",
            "2026-01-02T00:00:00Z",
            "2026-01-03T00:00:00Z",
            "2026-01-04T00:00:00Z",
            "2026-01-05T00:00:00Z",
        ]);
        for backup in &mut all[1..4] {
            backup.is_complete = false;
            backup.is_doubtful = true;
        }
        assert_eq!(expired(&all, &rules(2, 0, 0, 0, 0), &TimeZone::UTC), ["2026-01-02T00:00:00Z"]);
        assert_eq!(expired(&all, &rules(0, 0, 3, 0, 0), &TimeZone::UTC).len(), 0);
    }

    #[test]
    fn a_new_cluster_of_the_same_name_does_not_push_out_the_backups_of_the_lost_one() {
        let mut all = backups(&[
            "2026-01-01T00:00:00Z",
            "2026-01-02T00:00:00Z",
            "2026-01-03T00:00:00Z",
            "2026-01-04T00:00:00Z",
        ]);
        all[2].cluster_id = "b".to_owned();
        all[3].cluster_id = "b".to_owned();
        assert_eq!(
            expired(&all, &rules(1, 0, 0, 0, 0), &TimeZone::UTC),
            ["2026-01-01T00:00:00Z", "2026-01-03T00:00:00Z"]
        );
    }

    #[test]
    fn the_newest_verified_backup_stays() {
        let mut all =
            backups(&["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z", "2026-01-03T00:00:00Z"]);
        all[1].is_verified = true;
        assert_eq!(expired(&all, &rules(1, 0, 0, 0, 0), &TimeZone::UTC), ["2026-01-01T00:00:00Z"]);
    }
}
