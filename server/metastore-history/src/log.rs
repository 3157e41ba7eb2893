//! `log`: prints the changes of keys, and the client that made each.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::format::{Event, History};
use crate::kubernetes::{Name, Time};
use crate::selection::Selection;
use crate::source::{self, Source};
use crate::text::{self, Moment, SECOND_MS, printable, time};
use crate::timeline::{Gap, Timeline};

/// Maximum time between a change and the request in the audit log that is matched with it.
const AUDIT_DISTANCE_MS: i64 = 5 * SECOND_MS;

/// The flags of `log`.
#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// Begin at this revision; in a kept history also at a time such as 2026-12-20T12:00:00Z, or an age such as 2h [default: the oldest
    /// revision]
    #[arg(long, value_name = "MOMENT")]
    since: Option<Moment>,
    /// The audit log of kube-apiserver, as JSON. It adds the user and the address of each request, also of a deletion
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
}

/// One line.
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

/// The write requests of an audit log by resource, namespace and name: whether each is a deletion, its time, and its user.
type Audit = HashMap<[String; 3], Vec<(bool, i64, String)>>;

struct Printer<'a> {
    selection: &'a Selection,
    audit: Audit,
    prints_json: bool,
    lines: usize,
}

pub async fn run(
    flags: &Flags,
    source: &Source,
    cluster: &Cluster,
    selection: &Selection,
    prints_json: bool,
) -> anyhow::Result<()> {
    let audit = flags
        .audit_log
        .as_deref()
        .map(|path| read_audit(path).with_context(|| format!("cannot read {}", path.display())));
    let mut printer =
        Printer { selection, audit: audit.transpose()?.unwrap_or_default(), prints_json, lines: 0 };
    let first_revision = match (flags.since, source) {
        (Some(Moment::Revision(revision)), _) => revision,
        (Some(Moment::TimeMs(_)), Source::Cluster | Source::Snapshot(_)) => {
            eprintln!(
                "--since is ignored: a time needs a kept history; give --from, or a revision"
            );
            1
        }
        _ => 1,
    };
    let oldest = match source {
        Source::Cluster => {
            cluster
                .replay(&selection.bounds(), first_revision, |event| printer.print(event, None))
                .await?
        }
        Source::Snapshot(snapshot) => {
            let print = |event: &Event| {
                if event.revision() >= first_revision {
                    printer.print(event, None);
                }
            };
            snapshot.replay(selection, snapshot.revision, print)?;
            snapshot.compact_revision
        }
        Source::Kept(timelines) => {
            let since_ms =
                if let Some(Moment::TimeMs(time_ms)) = flags.since { time_ms } else { 0 };
            printer.print_kept(timelines, first_revision, since_ms).await?;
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
    async fn print_kept(
        &mut self,
        timelines: &[Timeline],
        first_revision: i64,
        since_ms: i64,
    ) -> anyhow::Result<()> {
        let first =
            timelines.iter().rposition(|timeline| timeline.begin.time_ms <= since_ms).unwrap_or(0);
        let mut is_whole = true;
        for (position, timeline) in timelines[first..].iter().enumerate() {
            if position > 0 {
                eprintln!(
                    "hole until {}, where timeline {} begins: {}",
                    time(timeline.begin.time_ms),
                    timeline.number,
                    timeline.begin.reason
                );
            }
            let earlier = timeline
                .snapshots
                .iter()
                .rfind(|snapshot| snapshot.time_ms < since_ms - AUDIT_DISTANCE_MS);
            let mut after = timeline
                .oldest_revision()
                .max(first_revision - 1)
                .max(earlier.map_or(0, |snapshot| snapshot.revision));
            let mut print = |history: History| {
                for changes in history.changes.iter().filter(|changes| changes.until_ms >= since_ms)
                {
                    changes
                        .events
                        .iter()
                        .for_each(|event| self.print(event, Some(changes.until_ms)));
                }
                Ok(())
            };
            let (end, damage) = timeline.end().await?;
            while let Err(error) = timeline.read(after, end.position.revision, &mut print).await {
                let gap: Gap = error.downcast()?;
                eprintln!("{gap}");
                (after, is_whole) = (gap.last, false);
            }
            eprintln!(
                "timeline {} ends with revision {}; later changes were made after {}",
                timeline.number,
                end.position.revision,
                time(end.complete_ms)
            );
            if let Some(damage) = damage {
                eprintln!("{damage}");
                is_whole = false;
            }
        }
        anyhow::ensure!(is_whole, "the log is incomplete: files are damaged or missing");
        Ok(())
    }

    fn print(&mut self, event: &Event, time_ms: Option<i64>) {
        let Event { pair, previous, .. } = event;
        if !self.selection.contains(&pair.key) {
            return;
        }
        let registry = &self.selection.registry;
        let deletes = self.selection.begins_deletion(event);
        let object = registry.object(&pair.key, &pair.value);
        let before =
            previous.as_ref().and_then(|previous| registry.object(&previous.key, &previous.value));
        // The API server updates the `managedFields` entry of the client that writes. Compares entries, not times: an undo writes
        // old ones.
        let is_new = |manager: &&crate::kubernetes::Manager| {
            before.as_ref().is_none_or(|before| !before.managers().contains(manager))
        };
        let managers = object
            .iter()
            .flat_map(|object| object.managers())
            .filter(|_| !deletes && !event.lacks_previous());
        let manager = managers.filter(is_new).max_by_key(|manager| manager.time);
        let marked_ms = object
            .as_ref()
            .filter(|object| deletes && object.name.resource != "pods")
            .and_then(|object| object.marked_ms());
        let time_ms = time_ms.or(marked_ms);
        let user = registry
            .name(&pair.key)
            .zip(time_ms.or(manager.and_then(|manager| manager.time).map(Time::milliseconds)));
        let user = user.and_then(|(name, time_ms)| self.user(name, deletes, time_ms));
        let line = Line {
            revision: event.revision(),
            time: time_ms.map(time),
            change: match (event.is_deletion, deletes, pair.version) {
                (true, ..) => "delete",
                (_, true, _) => "mark",
                (.., 1) => "create",
                _ => "change",
            },
            bytes: if event.is_deletion { previous.as_ref() } else { Some(pair) }
                .map(|pair| pair.value.len()),
            key: printable(&pair.key),
            by: user
                .or(manager.map(|manager| manager.manager.as_str()))
                .map(|by| printable(by.as_bytes())),
        };
        let text = match self.prints_json {
            true => serde_json::to_string(&line).unwrap_or_default(),
            false => format!(
                "{:>9}  {:<24}  {:<6}  {:>7}  {}{}",
                line.revision,
                line.time.as_deref().unwrap_or("-"),
                line.change,
                line.bytes
                    .map_or("-".to_owned(), |bytes| metastore_proto::human_bytes(bytes as u64)),
                line.key,
                line.by.map(|by| format!("  by {by}")).unwrap_or_default()
            ),
        };
        self.lines += 1;
        if !text::print(&text) {
            std::process::exit(0);
        }
    }

    /// Returns the user of the request for an object, or for its whole collection, that is nearest to a time.
    fn user(&self, name: Name, deletes: bool, time_ms: i64) -> Option<&str> {
        let requests = |object: &str| {
            self.audit.get(
                &[name.plural(), name.namespace.unwrap_or_default(), object].map(str::to_owned),
            )
        };
        let requests =
            [requests(name.name), requests("").filter(|_| deletes)].into_iter().flatten().flatten();
        let nearest = requests
            .filter(|(is_deletion, ..)| *is_deletion == deletes)
            .min_by_key(|(_, at_ms, _)| (at_ms - time_ms).abs());
        nearest
            .filter(|(_, at_ms, _)| (at_ms - time_ms).abs() <= AUDIT_DISTANCE_MS)
            .map(|(.., user)| user.as_str())
    }
}

/// The fields of an `audit.k8s.io/v1` Event that `log` reads.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AuditEvent {
    verb: String,
    user: AuditUser,
    user_agent: String,
    #[serde(rename = "sourceIPs")]
    source_ips: Vec<String>,
    object_ref: AuditObject,
    response_status: AuditStatus,
    stage_timestamp: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditUser {
    username: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditObject {
    resource: String,
    namespace: String,
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditStatus {
    code: u16,
}

fn read_audit(path: &Path) -> anyhow::Result<Audit> {
    let mut audit = Audit::new();
    for line in BufReader::new(std::fs::File::open(path)?).split(b'\n') {
        // The last line may be incomplete while the log is being written.
        let Ok(event) = serde_json::from_slice::<AuditEvent>(&line?) else { continue };
        let is_write = ["create", "update", "patch", "delete", "deletecollection"]
            .contains(&event.verb.as_str());
        if let Ok(time) = event.stage_timestamp.parse::<jiff::Timestamp>()
            && is_write
            && (200..300).contains(&event.response_status.code)
        {
            let AuditObject { resource, namespace, name } = event.object_ref;
            // The request for a Namespace names it as its own namespace.
            let namespace = if resource == "namespaces" { String::new() } else { namespace };
            let program = event.user_agent.split('/').next().unwrap_or_default();
            let user = format!(
                "{} with {program} from {}",
                event.user.username,
                event.source_ips.join(", ")
            );
            audit.entry([resource, namespace, name]).or_default().push((
                event.verb.starts_with("delete"),
                time.as_millisecond(),
                user,
            ));
        }
    }
    anyhow::ensure!(
        !audit.is_empty(),
        "it has no successful write as JSON; check the audit policy and --audit-log-format"
    );
    Ok(audit)
}
