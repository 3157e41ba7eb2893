//! `undo`: shows a plan, and writes past values into the running cluster.
//!
//! `metastore_undo_planner` decides what to write. This module reads its input, has the user
//! confirm the plan, and executes it. After a pause or a conflict it plans again, limited to the
//! confirmed writes, so the cluster only ever receives a prefix of a safe plan.

mod observe;
mod pause;
mod report;
mod write;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use metastore_proto::KeyValue;
use metastore_proto::v1::{ArchivedVersion, ReportRequest};
use metastore_undo_planner::kubernetes::Registry;
use metastore_undo_planner::reason::UNCONFIRMED;
use metastore_undo_planner::{Action, Options, Plan, Write};
use tokio::time::{Instant, sleep};

use self::observe::Observer;
use self::pause::Pause;
use self::report::Printer;
pub use self::report::Report;
use self::write::{Outcome, Writer};
use crate::cluster::Cluster;
use crate::format::{Changes, Event, History, Position};
use crate::past::{NothingToUndo, PastState, RestorePointSearch};
use crate::progress::ProgressReporter;
use crate::reader::Reader;
use crate::selection::Selection;
use crate::snapshot::state_directory;
use crate::source::{self, Source};
use crate::text::{self, DAY_MS, RestorePoint, now_ms, shell_quote};
use crate::{bucket, saved};

/// How many plans in a row may end in a conflict without writing anything.
const MAX_STALLED_PLANS: usize = 5;
/// A deletion in progress counts as stopped when it has deleted nothing more for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// The flags of `undo`.
#[derive(Default, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// A revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h [default: just before
    /// the incident; in a snapshot file its newest revision]
    #[arg(long, value_name = "WHEN")]
    at: Option<RestorePoint>,
    #[command(flatten)]
    options: Options,
    /// You have stopped every kube-controller-manager, so the undo need not stop them by holding
    /// their leader Lease. Start them again afterwards
    #[arg(long)]
    controllers_stopped: bool,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Show every field that each write changes. The contents of Secrets are masked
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

/// The writes that the user has agreed to.
#[derive(Default)]
struct Confirmed {
    writes: HashMap<Bytes, Write>,
    /// The keys that were written or have failed for good. No key is written twice.
    finished: HashSet<Bytes>,
    /// Whether a deletion is in progress, whose further victims are restored as well.
    includes_creations: bool,
}

impl Confirmed {
    fn add(&mut self, plan: &Plan) {
        self.includes_creations |= plan.cancels_deletion;
        self.writes.extend(
            plan.writes
                .iter()
                .map(|write| (write.key().clone(), write.clone())),
        );
    }

    fn is_pending(&self, key: &Bytes) -> bool {
        self.writes.contains_key(key) && !self.finished.contains(key)
    }

    fn allows(&self, registry: &Registry, write: &Write) -> bool {
        // A controller's status update does not count as a change.
        let content = |write: &Write| {
            write
                .current
                .as_ref()
                .map(|pair| (registry.fingerprint(pair), pair.lease))
        };
        let is_creation = write.action == Action::Create;
        let is_same = |seen: &Write| {
            seen.action == write.action && (is_creation || content(seen) == content(write))
        };

        !self.finished.contains(write.key())
            && (is_creation && self.includes_creations
                || self.writes.get(write.key()).is_some_and(is_same))
    }
}

/// A running undo.
struct Undo<'a> {
    cluster: &'a Cluster,
    past: &'a PastState,
    flags: &'a Flags,
    /// The `age` encryption keys for the file of overwritten values.
    age_key: Option<&'a str>,
    observer: Observer<'a>,
    printer: Printer<'a>,
    confirmed: Confirmed,
    /// The writes so far, with the values that they overwrite.
    saved_writes: History,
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
    let (reverts_edits, planned_at, age_key) = (false, None, None);
    let search = RestorePointSearch {
        reader,
        selection,
        reverts_edits,
        planned_at,
        age_key,
    };
    let mut past = match search.last_change().await {
        Err(error) if error.is::<NothingToUndo>() => return Ok(ReportRequest::default()),
        past => past?,
    };
    if past.state.is_empty() {
        past = search.past_state(None).await?;
    }

    let flags = &Flags::default();
    let mut printer = Printer::new(&past, false, false, |_| {});
    let versions: Vec<_> = past
        .state
        .values()
        .filter(|pair| selection.contains(&pair.key))
        .collect();
    let mut can_undo = false;
    // The web UI writes the key itself, and cannot stop the controllers.
    if let Some(object) = versions
        .iter()
        .find(|pair| selection.registry.is_kubernetes_value(pair))
    {
        let target = shell_quote(&[b"key=", &object.key[..]].concat());
        printer.line("Kubernetes' controllers must be stopped while an object is restored. Run:");
        printer.line(&format!("metastore-history undo {target} --from=ARCHIVE"));
        printer.line(&format!(
            "or, with the operator: kubectl metastore undo CLUSTER {target}"
        ));
    } else {
        let mut observer = Observer::new(reader, &past, &flags.options);
        match observer.observe().await {
            Ok(cluster) => {
                let plan = observer.plan(&cluster, &|_| true);
                printer.plan(&plan, &[]);
                can_undo = matches!(&plan.writes[..], [write] if !write.is_object);
            }
            Err(error) => printer.line(&text::error_chain(&error)),
        }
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

/// Runs an undo. `stop_signal` starts to catch the signals that interrupt it.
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
    let past = &search.past_state(flags.at).await?;
    drop(progress);

    let mut undo = Undo {
        cluster: reader.cluster,
        past,
        flags,
        age_key,
        observer: Observer::new(reader, past, &flags.options),
        printer: Printer::new(past, flags.verbose, flags.diff, print),
        confirmed: Confirmed::default(),
        saved_writes: History::default(),
    };
    let plan = undo.show_plan().await?;

    if plan.writes.is_empty() {
        let is_end_of_snapshot = matches!(reader.source, Source::Snapshot(_))
            && flags.at.is_none()
            && past.cause.is_none()
            && !past.is_revert();
        ensure!(
            !past.state.is_empty() || flags.options.exact || past.is_revert(),
            "{} had no keys at the restore point; check its spelling and --namespace",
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
        let Self { past, flags, .. } = *self;
        let progress = ProgressReporter::with_message("Planning");
        let now = self.observer.observe().await?;
        let plan = match flags.planned_at {
            None => self.observer.plan(&now, &|_| true),
            Some(revision) => match self.observer.observe_at(revision).await? {
                Some(then) => {
                    self.confirmed.add(&self.observer.plan(&then, &|_| true));
                    let registry = &past.selection.registry;
                    self.observer
                        .plan(&now, &|write| self.confirmed.allows(registry, write))
                }
                // The dry run's revision is compacted, so overwrite only what is certain to be
                // older.
                None => self.observer.plan(&now, &|write| {
                    write.action == Action::Create
                        || write
                            .current
                            .as_ref()
                            .is_some_and(|pair| pair.mod_revision <= revision)
                }),
            },
        };
        drop(progress);

        let has_objects = plan.writes.iter().any(|write| write.is_object);
        let is_old = past
            .time_ms
            .is_some_and(|time_ms| now_ms() - time_ms > DAY_MS);
        let is_unsaved =
            flags.command_name.is_some() && past.timeline.is_none() && !plan.writes.is_empty();
        let stops = plan.needs_stopped_controllers();
        let notes = [
            (
                stops && !flags.controllers_stopped,
                "pause",
                "kube-controller-manager is stopped for the undo, which takes half a minute by default, and then restarts",
            ),
            (
                stops,
                "check",
                "other controllers keep running. Stop GitOps, and the operators that manage these objects",
            ),
            (
                plan.cancels_deletion,
                "check",
                "the deletion is still in progress. The undo cancels it, and also restores the objects deleted until then",
            ),
            (
                is_old && has_objects,
                "check",
                "the restore point is older than a day, and admission checks do not run for the old objects",
            ),
            (
                is_unsaved,
                "check",
                "the overwritten values are not saved. Without an archive, the undo can be reverted only until the next compaction",
            ),
            (
                has_objects,
                "note",
                "the undo of Kubernetes objects is experimental",
            ),
        ];
        let notes = notes.into_iter().filter(|note| note.0);
        let mut notes: Vec<_> = notes
            .map(|(_, verb, text)| (verb, text.to_owned()))
            .collect();
        notes.extend(self.observer.unknown_resources(&now).map(|word| {
            (
                "check",
                format!("no object belongs to the resource {word}; check its spelling"),
            )
        }));
        self.printer.plan(&plan, &notes);

        self.printer.report.planned_at = now.revision;
        self.saved_writes.base = Position {
            cluster_id: now.cluster_id,
            revision: now.revision,
            digest: 0,
        };
        self.confirmed.writes.clear();
        self.confirmed.add(&plan);
        Ok(plan)
    }

    /// Executes a confirmed plan, and lets the controllers resume however that ends.
    async fn apply(&mut self, plan: Plan, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
        let Self {
            cluster,
            past,
            flags,
            ..
        } = *self;
        let pause = plan.needs_stopped_controllers();
        let pause = pause.then(|| Pause::new(cluster, &past.selection.registry));

        let work = async {
            let writer = Writer {
                cluster,
                pause: pause.as_ref(),
            };
            let Some(pause) = &pause else {
                return self.execute(flags.yes.then_some(plan), &writer).await;
            };

            let progress = ProgressReporter::with_message("Stopping kube-controller-manager");
            if flags.controllers_stopped {
                pause
                    .verify_stopped()
                    .await
                    .context("nothing was written")?;
            } else {
                let lease = pause.find_lease_in_use(&past.leases).await;
                let lease = lease.context("nothing was written")?;
                self.retain_volumes(plan).await?;
                pause
                    .stop_controllers(lease)
                    .await
                    .context("nothing was restored")?;
            }
            drop(progress);
            self.execute(None, &writer).await
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            () = stop => Err(anyhow!("interrupted")),
        };

        if let Some(pause) = pause {
            match pause.release().await {
                Ok(true) => self.printer.line("kube-controller-manager may resume"),
                Ok(false) => {}
                Err(error) => self.printer.line(&format!(
                    "kube-controller-manager resumes when the undo's Lease expires: {}",
                    text::error_chain(&error)
                )),
            }
        }
        self.printer.policy_commands(
            "only after a repeated undo has restored their claims, set the volumes' policies back:",
        );
        self.print_revert_command();

        if self.saved_writes.changes.is_empty() {
            return outcome;
        }
        outcome.with_context(|| match &past.cause {
            Some(_) => format!(
                "the undo stopped partway; repeat it with incident/ID, or with --at={}",
                past.revision
            ),
            None => "the undo stopped partway; repeat it".to_owned(),
        })
    }

    /// Protects the existing volumes, because a deletion in progress goes on until the controllers
    /// have stopped.
    async fn retain_volumes(&mut self, mut plan: Plan) -> anyhow::Result<()> {
        let writer = Writer {
            cluster: self.cluster,
            pause: None,
        };
        for _ in 0..MAX_STALLED_PLANS {
            self.save_overwritten(&plan.urgent_writes)?;

            let mut has_conflict = false;
            let mut record = |write: &Write, outcome: Outcome| {
                let Outcome::Written(revision) = outcome else {
                    has_conflict = true;
                    return;
                };
                self.printer.written(&plan, write, revision);
                // A terminating volume is written again, to cancel its deletion.
                let confirmed = self.confirmed.writes.get(write.key());
                if confirmed.is_some_and(|confirmed| confirmed.action == Action::Change) {
                    self.confirmed.finished.insert(write.key().clone());
                }
            };
            for write in plan.urgent_writes.chunks(1) {
                writer.write(write, &mut record).await?;
            }

            if !has_conflict {
                break;
            }
            (plan, _) = self.plan_once().await?;
        }
        Ok(())
    }

    async fn execute(
        &mut self,
        mut fresh: Option<Plan>,
        writer: &Writer<'_>,
    ) -> anyhow::Result<()> {
        let _progress = ProgressReporter::with_message("Writing");
        let (started, mut stalled_plans) = (Instant::now(), 0);
        loop {
            let plan = match fresh.take() {
                Some(plan) => plan,
                None => self.plan_again().await?,
            };
            self.save_overwritten(&plan.writes)?;

            let finished_before = self.confirmed.finished.len();
            let mut has_conflict = false;
            let mut record = |write: &Write, outcome: Outcome| {
                match outcome {
                    Outcome::Written(revision) => self.printer.written(&plan, write, revision),
                    Outcome::Conflict if write.is_object => {
                        has_conflict = true;
                        return;
                    }
                    Outcome::Conflict => self.printer.fail(&write.item, UNCONFIRMED.text),
                    Outcome::Rejected(error) => self.printer.fail(&write.item, &error),
                }
                self.confirmed.finished.insert(write.key().clone());
            };
            writer.write(&plan.writes, &mut record).await?;

            let has_progress = self.confirmed.finished.len() > finished_before;
            stalled_plans = if has_progress { 0 } else { stalled_plans + 1 };
            if stalled_plans == MAX_STALLED_PLANS {
                let reason = "a client keeps changing this object, or one that it depends on";
                plan.writes
                    .iter()
                    .for_each(|write| self.printer.fail(&write.item, reason));
            }
            if !has_conflict || stalled_plans == MAX_STALLED_PLANS {
                self.printer.summary(started.elapsed());
                return Ok(());
            }
        }
    }

    /// Plans the remaining confirmed writes, and prints how that plan differs from the last one.
    /// Also returns whether it has new writes.
    async fn plan_once(&mut self) -> anyhow::Result<(Plan, bool)> {
        let now = self.observer.observe().await?;
        let (confirmed, registry) = (&self.confirmed, &self.past.selection.registry);
        let plan = self
            .observer
            .plan(&now, &|write| confirmed.allows(registry, write));

        let is_new = |key: &Bytes| !confirmed.writes.contains_key(key);
        let has_grown = plan.writes.iter().any(|write| is_new(write.key()));
        self.printer
            .changed_plan(&plan, &is_new, &|key| confirmed.is_pending(key));
        self.confirmed.add(&plan);
        Ok((plan, has_grown))
    }

    /// Plans until the plan stops growing.
    async fn plan_again(&mut self) -> anyhow::Result<Plan> {
        loop {
            let (plan, has_grown) = self.plan_once().await?;
            if !has_grown {
                return Ok(plan);
            }
            // The API server deletes the objects of a CRD itself, and cannot be paused.
            sleep(QUIET_PERIOD).await;
        }
    }

    /// Saves the values that these writes overwrite.
    fn save_overwritten(&mut self, writes: &[Write]) -> anyhow::Result<()> {
        if writes.is_empty() {
            return Ok(());
        }
        let event = |write: &Write| Event {
            is_deletion: write.target.is_none(),
            pair: write.target.clone().unwrap_or(KeyValue {
                key: write.key().clone(),
                ..KeyValue::default()
            }),
            previous: write.current.clone(),
        };
        let (now, events) = (now_ms(), writes.iter().map(event).collect());
        self.saved_writes.changes.push(Changes {
            after_ms: now,
            until_ms: now,
            events,
        });
        if self.flags.command_name.is_some() {
            return Ok(());
        }

        let path = match &self.printer.report.saved {
            Some(path) => path.clone(),
            None => {
                let directory = self.flags.save_dir.clone().or_else(state_directory);
                let directory = directory.context("HOME is not set; use --save-dir")?;
                let (id, extension) = (std::process::id(), bucket::extension(self.age_key));
                std::path::absolute(directory.join(format!("undo-{now}-{id}{extension}")))?
            }
        };
        saved::write(&path, &self.saved_writes, self.age_key)?;
        self.printer.report.saved = Some(path);
        Ok(())
    }

    /// Prints the command that reverts the writes so far, deliberately leaving out
    /// `--allow-delete`.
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
        let mut arguments = match saved {
            Some(path) => [&[format!("revert={}", path.display())][..], revert_flags].concat(),
            None if revisions.is_empty() => return,
            None => vec![format!("revert={}", text::format_revisions(revisions))],
        };
        let registry = &self.past.selection.registry.0;
        arguments
            .extend((registry != "/registry/").then(|| format!("--kubernetes-prefix={registry}")));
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
