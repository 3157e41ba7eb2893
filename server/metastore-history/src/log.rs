//! `log`: prints each change to a key, and the client that made it.

use std::collections::HashSet;
use std::path::PathBuf;

use serde::Serialize;

use crate::audit::{AUDIT_TOLERANCE_MS, AuditLog};
use crate::clock::{RevisionClock, RevisionTime};
use crate::cluster::Cluster;
use crate::format::{Event, History, unpack};
use crate::incident::DIRECT_WRITE;
use crate::kubernetes::{FieldManager, Object, Time};
use crate::past::search_range;
use crate::selection::Selection;
use crate::source::{self, Source};
use crate::text::{self, MINUTE_MS, RestorePoint, format_time, printable};
use crate::timeline::{MissingRevisions, Timeline};

/// The flags of `log`.
#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// Where to start: a revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h
    /// [default: the oldest revision]
    #[arg(long, value_name = "WHEN")]
    since: Option<RestorePoint>,
    /// The JSON audit log of kube-apiserver, to show the user and the address of each request,
    /// including deletions
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
}

#[derive(Serialize)]
struct Line {
    revision: i64,
    time: Option<String>,
    change: &'static str,
    /// The size of the value; for a deletion, the size of the deleted value.
    bytes: Option<usize>,
    key: String,
    by: Option<String>,
}

impl Line {
    fn into_text(self) -> String {
        format!(
            "{:>9}  {:<25}  {:<9}  {:>7}  {}{}",
            self.revision,
            self.time.as_deref().unwrap_or("-"),
            self.change,
            self.bytes
                .map_or("-".to_owned(), |bytes| metastore_proto::human_bytes(
                    bytes as u64
                )),
            self.key,
            self.by.map(|by| format!("  by {by}")).unwrap_or_default()
        )
    }
}

struct Printer<'a> {
    selection: &'a Selection,
    audit: AuditLog,
    json_output: bool,
    lines: usize,
    clock: RevisionClock,
    since_ms: i64,
    /// The UIDs of the objects that were deleted or are terminating. The API server never clears a
    /// `deletionTimestamp`, so if such an object becomes live again, it was written directly
    /// to the store.
    deleted_uids: HashSet<String>,
}

pub async fn run(
    flags: &Flags,
    source: &Source,
    cluster: &Cluster,
    selection: &Selection,
    json_output: bool,
) -> anyhow::Result<()> {
    let (first_revision, since_ms) = match flags.since {
        Some(RestorePoint::Revision(revision)) => (revision, 0),
        Some(RestorePoint::TimeMs(time_ms)) => (1, time_ms),
        None => (1, 0),
    };

    let audit = AuditLog::read(flags.audit_log.as_deref())?;
    let clock = RevisionClock::new(selection.registry.clone());
    let deleted_uids = HashSet::new();
    let mut printer = Printer {
        selection,
        audit,
        json_output,
        lines: 0,
        clock,
        since_ms,
        deleted_uids,
    };

    if since_ms > 0
        && !selection.may_include_kubernetes_objects()
        && !matches!(source, Source::Archive(_))
    {
        eprintln!(
            "--since is ignored: non-Kubernetes keys have timestamps only in an archive; pass an archive to --from, or a revision to --since"
        );
    }

    let range = search_range(selection);
    let oldest = match source {
        Source::Cluster => {
            cluster
                .replay(&range, first_revision, |events| printer.print(events, None))
                .await?
        }
        Source::Snapshot(snapshot) => {
            snapshot.revisions(&range, first_revision, |events| printer.print(events, None))?;
            snapshot.compact_revision
        }
        Source::Archive(timelines) => {
            printer
                .print_archive(timelines, first_revision, since_ms)
                .await?;
            0
        }
    };

    if oldest > first_revision {
        eprintln!("the changes before revision {oldest} are compacted");
    }
    if printer.lines == 0 {
        eprintln!("{} has no changes", selection.text);
    }
    Ok(())
}

impl Printer<'_> {
    async fn print_archive(
        &mut self,
        timelines: &[Timeline],
        first_revision: i64,
        since_ms: i64,
    ) -> anyhow::Result<()> {
        let first = timelines
            .iter()
            .rposition(|timeline| timeline.start.time_ms <= since_ms)
            .unwrap_or(0);
        let mut is_complete = true;
        for (position, timeline) in timelines[first..].iter().enumerate() {
            if position > 0 {
                eprintln!(
                    "the archive has a gap until {}, where timeline {} begins: {}",
                    format_time(timeline.start.time_ms),
                    timeline.number,
                    timeline.start.reason
                );
            }

            let earlier_snapshot = timeline
                .snapshots
                .iter()
                .rfind(|snapshot| snapshot.time_ms < since_ms - AUDIT_TOLERANCE_MS);
            let mut after = timeline
                .oldest_revision()
                .max(first_revision - 1)
                .max(earlier_snapshot.map_or(0, |snapshot| snapshot.revision));

            let mut print = |history: History| {
                for changes in history
                    .changes
                    .iter()
                    .filter(|changes| changes.until_ms >= since_ms)
                {
                    let events: Vec<_> = unpack(changes.events.iter().cloned()).collect();
                    for events in events.chunk_by(|a, b| a.revision() == b.revision()) {
                        self.print(events, Some(changes.until_ms));
                    }
                }
                Ok(())
            };

            let (end, damage) = timeline.end().await?;
            while let Err(error) = timeline
                .read(after, end.position.revision, &mut print)
                .await
            {
                let missing: MissingRevisions = error.downcast()?;
                eprintln!("{missing}");
                after = missing.last;
                is_complete = false;
            }

            eprintln!(
                "timeline {} ends with revision {}; later changes were made after {}",
                timeline.number,
                end.position.revision,
                format_time(end.complete_ms)
            );
            if let Some(damage) = damage {
                eprintln!("{damage}");
                is_complete = false;
            }
        }

        anyhow::ensure!(
            is_complete,
            "the log is incomplete: files are damaged or missing"
        );
        Ok(())
    }

    fn print(&mut self, events: &[Event], archived_ms: Option<i64>) {
        let when = self.clock.advance(events, archived_ms);
        for event in events
            .iter()
            .filter(|event| self.selection.contains(&event.pair.key))
        {
            self.print_event(event, when, events.len() > 1);
        }
    }

    fn print_event(&mut self, event: &Event, mut when: RevisionTime, is_batch: bool) {
        let Event { pair, previous, .. } = event;
        let registry = &self.selection.registry;
        let begins_deletion = self.selection.begins_deletion(event);
        let object = registry.object(pair);
        let before = previous
            .as_ref()
            .and_then(|previous| registry.object(previous));
        let manager = if begins_deletion || event.is_missing_previous() {
            None
        } else {
            object
                .as_ref()
                .and_then(|object| object.writer(before.as_ref()))
        };
        let manager_time_ms = manager
            .and_then(|manager| manager.time)
            .map(Time::milliseconds);

        let terminating = object
            .as_ref()
            .filter(|object| begins_deletion && object.name.resource != "pods");
        if when.is_estimate
            && let Some(deletion_ms) = terminating.and_then(Object::deletion_ms)
        {
            when = RevisionTime {
                time_ms: Some(deletion_ms),
                is_estimate: false,
                ..when
            };
        }

        // The `managedFields` of a restored value name the client that wrote it long ago.
        let live_uid = object
            .as_ref()
            .filter(|object| object.deletion_ms().is_none())
            .and_then(Object::uid);
        let was_deleted = live_uid.is_some_and(|uid| self.deleted_uids.remove(uid));
        let is_stale = manager.is_some_and(|manager| is_stale(manager, before.as_ref(), when));

        let is_direct_write =
            (object.is_some() || before.is_some()) && (is_batch || was_deleted || is_stale);
        if begins_deletion && let Some(uid) = before.as_ref().and_then(Object::uid) {
            self.deleted_uids.insert(uid.to_owned());
        }

        if when.time_ms.is_some_and(|time_ms| time_ms < self.since_ms) {
            return;
        }

        let request_ms = if when.is_estimate {
            manager_time_ms.or(when.time_ms)
        } else {
            when.time_ms
        };
        let request = registry.parse_key(&pair.key).zip(request_ms);
        let user =
            request.and_then(|(name, time_ms)| self.audit.user(name, begins_deletion, time_ms));

        let line = Line {
            revision: event.revision(),
            time: when.time(),
            change: match (event.is_deletion, begins_deletion, pair.version) {
                (true, ..) => "delete",
                (_, true, _) => "terminate",
                (.., 1) => "create",
                _ => "change",
            },
            bytes: if event.is_deletion {
                previous.as_ref()
            } else {
                Some(pair)
            }
            .map(|pair| pair.value.len()),
            key: printable(&pair.key),
            by: is_direct_write
                .then_some(DIRECT_WRITE)
                .or(user)
                .or(manager.map(|manager| manager.manager.as_str()))
                .map(|by| printable(by.as_bytes())),
        };
        self.print_line(line);
    }

    fn print_line(&mut self, line: Line) {
        let text = if self.json_output {
            serde_json::to_string(&line).unwrap_or_default()
        } else {
            line.into_text()
        };
        self.lines += 1;
        if !text::print(&text) {
            std::process::exit(0);
        }
    }
}

/// Whether a `managedFields` entry is too old to describe the write at `when`: it predates the same
/// manager's entry in `before`, or the write by more than a minute.
fn is_stale(manager: &FieldManager, before: Option<&Object>, when: RevisionTime) -> bool {
    let previous_entries = before
        .into_iter()
        .flat_map(Object::managers)
        .filter(|entry| entry.manager == manager.manager);
    let previous_write_ms = previous_entries
        .filter_map(|entry| entry.time)
        .map(Time::milliseconds)
        .max();
    let manager_time_ms = manager.time.map(Time::milliseconds);
    manager_time_ms.is_some_and(|manager_time_ms| {
        Some(manager_time_ms) < previous_write_ms
            || when
                .time_ms
                .is_some_and(|time_ms| manager_time_ms < time_ms - MINUTE_MS)
    })
}
