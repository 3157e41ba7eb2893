//! `undo`: shows a plan, and writes past values into the running cluster.
//!
//! It never writes Kubernetes objects: `docs/design/rationale.md` says why.

mod plan;
mod report;
mod write;

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use metastore_proto::KeyValue;
use metastore_proto::v1::{ArchivedVersion, ReportRequest};
use tokio::time::Instant;

use self::plan::{Observation, Options, Plan, UNCONFIRMED, Write};
use self::report::Printer;
pub use self::report::Report;
use self::write::{Outcome, Writer};
use crate::cluster::{Cluster, is_revision_unavailable};
use crate::format::{Changes, Event, History, Position};
use crate::past::{NothingToUndo, PastState, RestorePointSearch};
use crate::progress::ProgressReporter;
use crate::reader::Reader;
use crate::selection::{Selection, Subject};
use crate::snapshot::state_directory;
use crate::source::{self, Source};
use crate::text::{self, RestorePoint, now_ms, printable, shell_quote};
use crate::{bucket, saved};

/// How often a read starts over because a compaction has interrupted it.
const MAX_READS: usize = 5;

/// The flags of `undo`.
#[derive(clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// The restore point: a revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h
    /// [default: just before the incident, or the newest revision of a snapshot file]
    #[arg(long, value_name = "WHEN")]
    at: Option<RestorePoint>,
    #[command(flatten)]
    options: Options,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Show the current and the restored value of each key
    #[arg(long)]
    diff: bool,
    /// Directory in which the overwritten values are saved, so that the undo can be reverted
    /// [default: ~/.local/state/metastore-history]
    #[arg(long, value_name = "DIRECTORY")]
    save_dir: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// List every key in the plan
    #[arg(long, short)]
    verbose: bool,
    /// The revision of a dry run that the user has confirmed. Only the writes of that plan are
    /// made
    #[arg(long, hide = true)]
    planned_at: Option<i64>,
    /// The command name to print in the "to revert it" hint, for an undo that runs in a Pod. If
    /// set, the hint lists revisions instead of a saved file, because the file would be lost
    /// when that Pod exits
    #[arg(long, hide = true)]
    command_name: Option<String>,
    /// The global flags, such as `--endpoints`, to include in the printed revert command.
    #[arg(skip)]
    pub revert_flags: Vec<String>,
}

/// A running undo.
struct Undo<'a> {
    cluster: &'a Cluster,
    past: &'a PastState,
    flags: &'a Flags,
    /// The `age` encryption keys for the file of overwritten values.
    age_key: Option<&'a str>,
    printer: Printer<'a>,
}

/// Returns the error for a selection with Kubernetes objects.
fn refusal(reason: &str) -> anyhow::Error {
    anyhow!(
        "{reason}, which `undo` does not restore. Print the objects with `metastore-history \
         show` and apply them with kubectl, or use point-in-time recovery (`metastore-history \
         export`). Follow docs/guides/undo.md, whose first step keeps Kubernetes from deleting \
         the disks of your PersistentVolumes"
    )
}

/// Fails if the arguments name Kubernetes objects.
pub fn check_subject(selection: &Selection) -> anyhow::Result<()> {
    match selection.subject {
        Subject::NamespaceOrCrd(_) | Subject::Objects { .. } => Err(refusal(&format!(
            "{} selects Kubernetes objects",
            selection.text
        ))),
        _ if selection.namespace.is_some() => {
            Err(refusal("--namespace selects Kubernetes objects"))
        }
        _ => Ok(()),
    }
}

/// Fails if a value is a Kubernetes object.
fn check_value(selection: &Selection, pair: &KeyValue) -> anyhow::Result<()> {
    if selection.registry.is_kubernetes_value(pair) {
        let key = printable(&pair.key);
        return Err(refusal(&format!("{key} is a Kubernetes object")));
    }
    Ok(())
}

/// Fails if the user's range holds a Kubernetes object, even one that no incident has changed.
async fn check_range(cluster: &Cluster, selection: &Selection) -> anyhow::Result<()> {
    let Subject::Range(range) = &selection.subject else {
        return Ok(());
    };

    let mut outcome = Ok(());
    let check = |pair: KeyValue| {
        outcome = check_value(selection, &pair);
        outcome.is_ok()
    };
    cluster.scan(range, 0, false, check).await?;
    outcome
}

/// Reads the selected keys at the cluster's newest revision.
async fn observe(cluster: &Cluster, past: &PastState) -> anyhow::Result<Observation> {
    for _ in 0..MAX_READS {
        let header = cluster.header(&past.selection.probe_key()).await?;
        if let Some(observation) = observe_at(cluster, past, header.revision).await? {
            return Ok(observation);
        }
    }
    bail!("the cluster is compacted faster than the undo can read it")
}

/// Returns `None` if the revision is compacted. Every plan starts here, so this fails if an old or
/// a current value is a Kubernetes object.
async fn observe_at(
    cluster: &Cluster,
    past: &PastState,
    revision: i64,
) -> anyhow::Result<Option<Observation>> {
    let state = match cluster.state(&past.selection, revision).await {
        Err(error) if is_revision_unavailable(&error) => return Ok(None),
        state => state?,
    };
    for pair in past.state.values().chain(state.values()) {
        check_value(&past.selection, pair)?;
    }

    let leases: BTreeSet<_> = past.state.values().map(|pair| pair.lease).collect();
    let mut live_leases = HashSet::new();
    for lease in leases {
        if lease != 0 && cluster.lease_ttl(lease).await?.is_some() {
            live_leases.insert(lease);
        }
    }

    Ok(Some(Observation {
        revision,
        state,
        live_leases,
    }))
}

/// Plans the undo of one key's deletion, for the web UI. The result is empty if no deletion is
/// found.
pub async fn preview(
    cluster: &Cluster,
    selection: &Selection,
    source: &Source,
    scratch_dir: &Path,
) -> anyhow::Result<ReportRequest> {
    let reader = &Reader::new(cluster, source, selection, scratch_dir).await?;
    let search = RestorePointSearch {
        reader,
        selection,
        reverts_edits: false,
        planned_at: None,
        age_key: None,
    };
    let mut past = match search.last_change().await {
        Err(error) if error.is::<NothingToUndo>() => return Ok(ReportRequest::default()),
        past => past?,
    };
    if past.state.is_empty() {
        past = search.past_state(None).await?;
    }

    let mut printer = Printer::new(&past, false, false, |_| {});
    let versions: Vec<_> = past
        .state
        .values()
        .filter(|pair| selection.contains(&pair.key))
        .collect();
    let mut can_undo = false;
    match observe(cluster, &past).await {
        Ok(now) => {
            let plan = Plan::new(&past, &now, &Options::default());
            printer.plan(&plan);
            can_undo = plan.writes.len() == 1;
        }
        Err(error) => printer.line(&text::error_chain(&error)),
    }

    let version = |pair: &KeyValue| ArchivedVersion {
        pair: Some(pair.into()),
        time_ms: 0,
    };
    Ok(ReportRequest {
        versions: versions.into_iter().map(version).collect(),
        plan: printer.report.text,
        can_undo,
        deleted_revision: past.revision + 1,
        deleted_ms: past.time_ms.unwrap_or(0),
        ..ReportRequest::default()
    })
}

/// Runs an undo. Calling `stop_signal` installs the handlers for the signals that interrupt the
/// undo.
pub async fn run<F: Future<Output = ()>>(
    flags: &Flags,
    reader: &Reader<'_>,
    selection: &Selection,
    age_key: Option<&str>,
    print: fn(&str),
    stop_signal: fn() -> std::io::Result<F>,
) -> anyhow::Result<Report> {
    let reverts_edits = flags.options.exact || flags.options.overwrite;
    let planned_at = flags.planned_at;
    let search = RestorePointSearch {
        reader,
        selection,
        reverts_edits,
        planned_at,
        age_key,
    };
    let progress = ProgressReporter::with_message("Searching the history");
    check_range(reader.cluster, selection).await?;
    let past = &search.past_state(flags.at).await?;
    drop(progress);

    let mut undo = Undo {
        cluster: reader.cluster,
        past,
        flags,
        age_key,
        printer: Printer::new(past, flags.verbose, flags.diff, print),
    };
    let plan = undo.show_plan().await?;

    if plan.writes.is_empty() {
        let is_end_of_snapshot = matches!(reader.source, Source::Snapshot(_))
            && flags.at.is_none()
            && past.cause.is_none()
            && !past.is_revert();
        ensure!(
            !past.state.is_empty() || flags.options.exact || past.is_revert(),
            "{} had no keys at the restore point; check its spelling",
            selection.text
        );
        ensure!(
            !is_end_of_snapshot || undo.printer.report.not_written > 0,
            "the snapshot's newest revision has nothing to restore; if it was taken after the incident, find the incident's revision with `incidents` or `log`, and use --at"
        );
        undo.printer.line("there is nothing to write");
    } else if !flags.dry_run {
        if !flags.yes {
            prompt()?;
        }
        undo.apply(plan, stop_signal()?).await?;
    }
    Ok(undo.printer.report)
}

fn prompt() -> anyhow::Result<()> {
    eprint!("Continue? Type yes: ");
    let mut reply = String::new();
    tokio::task::block_in_place(|| std::io::stdin().read_line(&mut reply))?;

    let is_confirmed = ["yes", "y"].contains(&reply.trim().to_lowercase().as_str());
    ensure!(is_confirmed, "nothing was written; type yes, or use --yes");
    Ok(())
}

impl Undo<'_> {
    async fn show_plan(&mut self) -> anyhow::Result<Plan> {
        let Self {
            cluster,
            past,
            flags,
            ..
        } = *self;
        let progress = ProgressReporter::with_message("Planning");
        let now = observe(cluster, past).await?;
        let mut plan = Plan::new(past, &now, &flags.options);

        if let Some(revision) = flags.planned_at {
            match observe_at(cluster, past, revision).await? {
                Some(then) => plan.limit_to(&Plan::new(past, &then, &flags.options)),
                // The dry run's revision is compacted, so overwrite only the keys that have not
                // changed since that revision.
                None => plan.retain(|write| {
                    let current = write.current.as_ref();
                    current.is_none_or(|pair| pair.mod_revision <= revision)
                }),
            }
        }
        drop(progress);

        self.printer.plan(&plan);
        if flags.command_name.is_some() && past.timeline.is_none() && !plan.writes.is_empty() {
            self.printer.warn("the overwritten values are not saved. Without an archive, the undo can be reverted only until the next compaction");
        }
        self.printer.report.planned_at = now.revision;
        Ok(plan)
    }

    /// Executes a confirmed plan, and prints how to revert it, even if the execution fails.
    async fn apply(&mut self, plan: Plan, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
        let mut has_begun = false;
        let work = async {
            // The prompt may have been open for a long time.
            let plan = if self.flags.yes {
                plan
            } else {
                self.plan_again(&plan).await?
            };
            self.save_overwritten(&plan.writes).await?;
            has_begun = true;
            self.execute(&plan).await
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            () = stop => Err(anyhow!("interrupted")),
        };
        self.print_revert_command();

        outcome.with_context(|| match &self.past.cause {
            _ if !has_begun => "nothing was written".to_owned(),
            Some(_) => format!(
                "the undo stopped partway; repeat it with incident/ID, or with --at={}",
                self.past.revision
            ),
            None => "the undo stopped partway; repeat it".to_owned(),
        })
    }

    /// Plans the confirmed writes again, and reports those that are no longer possible.
    async fn plan_again(&mut self, confirmed: &Plan) -> anyhow::Result<Plan> {
        let now = observe(self.cluster, self.past).await?;
        let mut plan = Plan::new(self.past, &now, &self.flags.options);
        plan.limit_to(confirmed);

        self.printer.changed_plan(&plan, confirmed);
        Ok(plan)
    }

    async fn execute(&mut self, plan: &Plan) -> anyhow::Result<()> {
        let _progress = ProgressReporter::with_message("Writing");
        let started = Instant::now();
        let writer = Writer {
            cluster: self.cluster,
        };

        let mut record = |write: &Write, outcome: Outcome| match outcome {
            Outcome::Written(revision) => self.printer.written(write, revision),
            Outcome::Conflict => self.printer.fail(&write.key, UNCONFIRMED.text),
            Outcome::Rejected(error) => self.printer.fail(&write.key, &error),
        };
        writer.write(&plan.writes, &mut record).await?;

        self.printer.summary(started.elapsed());
        Ok(())
    }

    /// Saves the values that these writes overwrite.
    async fn save_overwritten(&mut self, writes: &[Write]) -> anyhow::Result<()> {
        if writes.is_empty() || self.flags.command_name.is_some() {
            return Ok(());
        }

        let event = |write: &Write| Event {
            is_deletion: write.target.is_none(),
            pair: write.target.clone().unwrap_or(KeyValue {
                key: write.key.clone(),
                ..KeyValue::default()
            }),
            previous: write.current.clone(),
        };
        let now = now_ms();
        let header = self
            .cluster
            .header(&self.past.selection.probe_key())
            .await?;
        let history = History {
            base: Position {
                cluster_id: header.cluster_id,
                revision: self.printer.report.planned_at,
                digest: 0,
            },
            changes: vec![Changes {
                after_ms: now,
                until_ms: now,
                events: writes.iter().map(event).collect(),
            }],
            ..History::default()
        };

        let directory = self.flags.save_dir.clone().or_else(state_directory);
        let directory = directory.context("HOME is not set; use --save-dir")?;
        let id = std::process::id();
        let extension = bucket::extension(self.age_key);
        let path = std::path::absolute(directory.join(format!("undo-{now}-{id}{extension}")))?;
        saved::write(&path, &history, self.age_key)?;
        self.printer.report.saved = Some(path);
        Ok(())
    }

    /// Prints the command that reverts the writes so far.
    fn print_revert_command(&mut self) {
        let Flags {
            command_name,
            revert_flags,
            source,
            ..
        } = self.flags;
        let Report {
            saved, revisions, ..
        } = &self.printer.report;
        let arguments = match saved {
            Some(path) => [&[format!("revert={}", path.display())][..], revert_flags].concat(),
            None if revisions.is_empty() => return,
            None => vec![format!("revert={}", text::format_revisions(revisions))],
        };
        let arguments: Vec<_> = arguments
            .iter()
            .map(|word| shell_quote(word.as_bytes()))
            .collect();

        if command_name.is_some() && source.from.is_none() {
            let text =
                "without an archive, the undo can be reverted only until the next compaction";
            self.printer.line(text);
        }
        let command = command_name.as_deref().unwrap_or("metastore-history undo");
        self.printer.line(&format!(
            "to revert it, run: {command} {}",
            arguments.join(" ")
        ));
    }
}
