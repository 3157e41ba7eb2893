//! `incidents`: lists the recent deletions and bulk edits, newest first.

use std::path::PathBuf;

use serde::Serialize;

use crate::audit::AuditLog;
use crate::incident::{Detector, Incident};
use crate::past::{LOOKBACK_REVISIONS, search_range};
use crate::progress::ProgressReporter;
use crate::reader::Reader;
use crate::selection::Selection;
use crate::source::{self, Source};
use crate::text::{self, DAY_MS, RestorePoint, SECOND_MS, now_ms, printable};

/// The flags of `incidents`.
#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// Where to start: a revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h
    /// [default: 1d in an archive, else the oldest revision]
    #[arg(long, value_name = "WHEN")]
    since: Option<RestorePoint>,
    /// The JSON audit log of kube-apiserver, to show the user behind each incident
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line {
    id: i64,
    last_revision: i64,
    time: Option<String>,
    is_time_estimated: bool,
    seconds: Option<i64>,
    keys: usize,
    what: String,
    by: String,
    /// Whether all deleted keys were recreated later. They may have been deleted again since.
    is_recreated: bool,
}

impl Line {
    fn new(incident: Incident, selection: &Selection, audit: &AuditLog) -> Self {
        let Incident { first, last, .. } = incident;
        let first_change = incident
            .non_routine_changes()
            .find(|(_, change)| change.when.revision == first.revision);
        let user = first_change.and_then(|(key, _)| {
            audit.user(
                selection.registry.parse_key(key)?,
                !incident.is_edit,
                first.time_ms?,
            )
        });
        let by: Vec<_> = incident.by.iter().cloned().collect();
        let is_recreated = incident
            .non_routine_changes()
            .all(|(_, change)| change.is_recreated);

        Self {
            id: incident.id(),
            last_revision: last.revision,
            time: first
                .time_ms
                .map(|time_ms| text::format_time(time_ms - time_ms % SECOND_MS)),
            is_time_estimated: first.is_estimate,
            seconds: first
                .time_ms
                .zip(last.time_ms)
                .map(|(first, last)| (last - first).max(0) / SECOND_MS + 1),
            keys: incident.non_routine_changes().count(),
            what: incident.describe(&selection.registry, |_| true),
            by: user.map_or_else(|| by.join(", "), |user| printable(user.as_bytes())),
            is_recreated,
        }
    }
}

pub async fn run(
    flags: &Flags,
    reader: &Reader<'_>,
    selection: &Selection,
    json_output: bool,
) -> anyhow::Result<()> {
    let progress = ProgressReporter::with_message("Searching the history");
    let audit = AuditLog::read(flags.audit_log.as_deref())?;

    let is_archive = matches!(reader.source, Source::Archive(_));
    let since = flags
        .since
        .or(is_archive.then(|| RestorePoint::TimeMs(now_ms() - DAY_MS)));
    let start = match since {
        Some(RestorePoint::Revision(revision)) => revision,
        Some(RestorePoint::TimeMs(time_ms)) => reader.start_revision(time_ms).await,
        None => 1,
    };

    let mut detector = Detector::new(selection.registry.clone());
    let range = search_range(selection);
    let first = (start - LOOKBACK_REVISIONS).max(1);
    let coverage = reader
        .revisions(&range, first, |events, when| detector.add(events, when))
        .await?;
    drop(progress);

    let is_shown = |(incident, is_significant): &(Incident, bool)| {
        let is_recent = match since {
            Some(RestorePoint::TimeMs(since_ms)) => incident
                .last
                .time_ms
                .is_none_or(|time_ms| time_ms >= since_ms),
            _ => incident.last.revision >= start,
        };
        *is_significant
            && is_recent
            && incident
                .non_routine_changes()
                .any(|(key, _)| selection.contains(key))
    };

    let mut lines: Vec<_> = detector
        .incidents()
        .into_iter()
        .rev()
        .filter(is_shown)
        .map(|(incident, _)| Line::new(incident, selection, &audit))
        .collect();
    lines.sort_by_key(|line| std::cmp::Reverse(line.last_revision));

    if json_output {
        for line in &lines {
            text::print(&serde_json::to_string(line)?);
        }
    } else if !lines.is_empty() {
        print_table(&lines);
    }

    let has_estimates = lines
        .iter()
        .any(|line| line.is_time_estimated && line.time.is_some());
    let is_truncated = coverage.oldest > start.max(2)
        && !matches!((since, coverage.first.time_ms), (Some(RestorePoint::TimeMs(since_ms)), Some(first_ms)) if first_ms <= since_ms);
    let notes = [
        lines.is_empty().then(|| "no incidents found".to_owned()),
        has_estimates.then(|| "~: estimated from timestamps in the store".to_owned()),
        is_truncated.then(|| {
            // This is not the time of `coverage.oldest`, which is often unknown, and can be much
            // earlier.
            let time = coverage
                .first
                .time()
                .map(|time| format!(" (the oldest change with a known time is from {time})"))
                .unwrap_or_default();
            let advice = match reader.source {
                Source::Archive(timelines) if timelines.len() > 1 => {
                    "; --timeline reads an older timeline"
                }
                Source::Archive(_) => "",
                _ => "; use --from with an archive",
            };
            format!(
                "the changes before revision {} are not available{time}{advice}",
                coverage.oldest
            )
        }),
    ];
    notes
        .into_iter()
        .flatten()
        .chain(coverage.gaps)
        .for_each(|note| eprintln!("{note}"));
    anyhow::ensure!(
        !reader.has_skipped_files(),
        "the list is incomplete: files are damaged or missing"
    );
    Ok(())
}

fn print_table(lines: &[Line]) {
    let row = |line: &Line| {
        let tilde = if line.is_time_estimated { "~" } else { "" };
        let when = line
            .time
            .as_ref()
            .zip(line.seconds)
            .map(|(time, seconds)| format!("{tilde}{time} ({seconds} s)"));
        let what = format!(
            "{}{}",
            line.what,
            if line.is_recreated {
                " (later recreated)"
            } else {
                ""
            }
        );
        [
            line.id.to_string(),
            when.unwrap_or("-".into()),
            what,
            line.by.clone(),
        ]
    };

    let rows: Vec<_> = [["ID", "WHEN", "WHAT", "BY"].map(str::to_owned)]
        .into_iter()
        .chain(lines.iter().map(row))
        .collect();
    let [id_width, when_width, what_width] = [0, 1, 2].map(|column| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    });
    for [id, when, what, by] in rows {
        let row = format!("{id:id_width$}  {when:when_width$}  {what:what_width$}  {by}");
        text::print(row.trim_end());
    }
}
