//! `undo`: shows a plan, and writes past values into the running cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use metastore_proto::retry::{is_member_unavailable, is_message_too_large};
use metastore_proto::v1::{ArchivedVersion, ReportRequest};
use metastore_proto::{KeyValue, rpc};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::{Cluster, RpcError, is_etcd_error, mod_revision_equals};
use crate::format::{Changes, Event, History, Position};
use crate::kubernetes::{NAMESPACES, SERVICES};
use crate::past::{NothingToUndo, PastState, RestorePointSearch};
use crate::plan::reason::{
    DIFFERS, FILTERED_OUT, MAYBE_RECLAIMED, RECLAIMED, RECREATED, REPLACED, Reason, TRANSIENT,
};
use crate::plan::{self, Action, Item, Options, Plan, Write};
use crate::progress::ProgressReporter;
use crate::reader::Reader;
use crate::selection::{Selection, State, prefix_range};
use crate::snapshot::state_directory;
use crate::source::{self, Source};
use crate::text::{self, DAY_MS, RestorePoint, count, now_ms, shell_quote};
use crate::{bucket, diff, saved};

/// Limits of one transaction, below a member's defaults. Each nested transaction has about `KEYS_PER_NESTED_TXN` keys.
const BATCH_BYTES: usize = 1 << 20;
const KEYS_PER_NESTED_TXN: usize = 60;
const BATCH_KEYS: usize = KEYS_PER_NESTED_TXN * KEYS_PER_NESTED_TXN;
/// Encoding overhead per write, in addition to the key and the value.
const OVERHEAD_BYTES: usize = 64;
/// Pause between waves of writes (see [`Write::wave`]), which lets the garbage collector catch up.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
/// A controller's deletion pass counts as finished after `QUIET_PERIOD` without a deletion, or at the latest after `PASS_TIMEOUT`.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
const PASS_TIMEOUT: Duration = Duration::from_secs(180);
/// How many times the undo rewrites objects that a controller has deleted again.
const MAX_REPAIRS: usize = 2;
/// How many times a transaction is sent if its response is lost. Its conditions make it idempotent.
const MAX_ATTEMPTS: usize = 5;
/// No key has this mod revision, so a condition on it always fails.
const NO_REVISION: i64 = -1;
/// Maximum number of kinds or names in one line of the plan.
const MAX_SHOWN: usize = 8;

const WRITE_CONFLICT: &str = "written by a client since the plan, or a required namespace, CRD, owner, volume or claim has changed";
const STORAGE_DELETED: Reason =
    plan::reason::omit("deleted during the undo, and the data may be gone");
const OUTDATED: &str = "the cluster has changed since the plan, and the checks no longer pass";

/// The flags of `undo`.
#[derive(Default, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// A revision, a time such as 2026-12-20T12:00:00Z, or an age such as 2h [default: just before the incident; in a
    /// snapshot file its newest revision]
    #[arg(long, value_name = "WHEN")]
    at: Option<RestorePoint>,
    #[command(flatten)]
    options: Options,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Show the fields that each write changes. The contents of Secrets are masked
    #[arg(long)]
    diff: bool,
    /// Directory in which the overwritten values are saved, so that the undo can be reverted [default:
    /// ~/.local/state/metastore-history]
    #[arg(long, value_name = "DIRECTORY")]
    save_dir: Option<PathBuf>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// List every key in the plan
    #[arg(long, short)]
    verbose: bool,
    /// Check again after this time, and restore objects that a Kubernetes controller has deleted meanwhile. 0s: do not check
    #[arg(long, default_value = "30s", value_parser = text::parse_duration, value_name = "DURATION")]
    recheck_after: Duration,
    /// The revision of a dry run that the user has confirmed. Keys that clients wrote after it are not changed or deleted
    #[arg(long, hide = true)]
    planned_at: Option<i64>,
    /// The command name to print in the "to revert it" hint, for an undo that runs in a Pod. If set, the hint lists
    /// revisions instead of a saved file, because the file would be lost when that Pod exits
    #[arg(long, hide = true)]
    command_name: Option<String>,
    /// The global flags, such as `--endpoints`, to include in the printed revert command.
    #[arg(skip)]
    pub revert_flags: Vec<String>,
}

/// The result of an undo.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    revision: i64,
    planned_at: i64,
    timeline: Option<u32>,
    create: usize,
    change: usize,
    delete: usize,
    leave: usize,
    written: usize,
    /// The number of requested keys that were not restored: the plan omitted them, or their writes failed.
    pub not_written: usize,
    /// The revisions that the undo has written.
    revisions: BTreeSet<i64>,
    saved: Option<PathBuf>,
    text: String,
}

/// The keys that were not written, grouped by the reason.
type Failures = BTreeMap<String, Vec<Item>>;

/// A running undo.
pub struct Undo<'a> {
    cluster: &'a Cluster,
    past: &'a PastState,
    flags: &'a Flags,
    /// The `age` encryption keys for the file of overwritten values.
    encryption_key: Option<&'a str>,
    print: fn(&str),
    /// The writes so far, with the values that they overwrite.
    saved_writes: History,
    /// The keys that are already counted in `report.not_written`.
    unwritten_items: HashSet<Item>,
    report: Report,
}

/// Plans the undo of one key's deletion, for the web UI. The result is empty if no deletion is found.
pub async fn preview(
    cluster: &Cluster,
    selection: &Selection,
    source: &Source,
    scratch_dir: &Path,
) -> anyhow::Result<ReportRequest> {
    let reader = &Reader::new(cluster, source, selection, scratch_dir).await?;
    let (reverts_edits, planned_at, age_key) = (false, None, None);
    let search = RestorePointSearch { reader, selection, reverts_edits, planned_at, age_key };
    let mut past = match search.last_change_of_key().await {
        Err(error) if error.is::<NothingToUndo>() => return Ok(ReportRequest::default()),
        past => past?,
    };
    // Planning for a Kubernetes object needs the full past state, not only the key's last value.
    if past.state.is_empty() || selection.may_include_kubernetes_objects() {
        past = search.past_state(None).await?;
    }
    let flags = &Flags::default();
    let mut undo = Undo::new(cluster, &past, flags, None, |_| {});
    let mut can_undo = false;
    match undo.plan(&flags.options).await {
        Ok((plan, _)) => {
            undo.print_plan(&plan, false);
            // The web UI can only write the selected key, and cannot check guards on other keys.
            can_undo = matches!(&plan.writes[..], [write] if write.guards.is_empty() && selection.contains(&write.key));
            if !can_undo && !plan.writes.is_empty() {
                undo.print_line("volumes are restored only with `metastore-history undo`");
            }
        }
        Err(error) => undo.print_line(&text::error_chain(&error)),
    }
    let versions = past.state.values().filter(|pair| selection.contains(&pair.key));
    Ok(ReportRequest {
        versions: versions
            .map(|pair| ArchivedVersion { pair: Some(pair.into()), time_ms: 0 })
            .collect(),
        plan: undo.report.text,
        can_undo,
        deleted_revision: past.revision + 1,
        deleted_ms: past.time_ms.unwrap_or(0),
        ..ReportRequest::default()
    })
}

/// Runs an undo.
pub async fn run(
    flags: &Flags,
    reader: &Reader<'_>,
    selection: &Selection,
    age_key: Option<&str>,
    print: fn(&str),
) -> anyhow::Result<Report> {
    let reverts_edits = flags.options.exact || flags.options.overwrite;
    let planned_at = flags.planned_at;
    let search = RestorePointSearch { reader, selection, reverts_edits, planned_at, age_key };
    let progress = ProgressReporter::with_message("Searching the history");
    let past = search.past_state(flags.at).await?;
    drop(progress);
    let mut undo = Undo::new(reader.cluster, &past, flags, age_key, print);
    undo.run().await?;
    let Report { create, change, delete, not_written, .. } = undo.report;
    let is_end_of_snapshot = matches!(reader.source, Source::Snapshot(_))
        && flags.at.is_none()
        && past.cause.is_none()
        && !past.is_revert();
    anyhow::ensure!(
        !is_end_of_snapshot || create + change + delete + not_written > 0,
        "the snapshot's newest revision has nothing to restore; if it was taken after the incident, find the incident's revision with `incidents` or `log`, and use --at"
    );
    Ok(undo.report)
}

impl<'a> Undo<'a> {
    fn new(
        cluster: &'a Cluster,
        past: &'a PastState,
        flags: &'a Flags,
        encryption_key: Option<&'a str>,
        print: fn(&str),
    ) -> Self {
        Self {
            cluster,
            past,
            flags,
            encryption_key,
            print,
            saved_writes: History::default(),
            unwritten_items: HashSet::new(),
            report: Report::default(),
        }
    }

    fn print_line(&mut self, line: &str) {
        (self.print)(line);
        self.report.text += &format!("{line}\n");
    }

    async fn run(&mut self) -> anyhow::Result<()> {
        let Self { cluster, past, flags, .. } = *self;
        let header = cluster.header(&past.selection.probe_key()).await?;
        self.saved_writes.base =
            Position { cluster_id: header.cluster_id, revision: header.revision, digest: 0 };
        let progress = ProgressReporter::with_message("Planning");
        let (mut plan, current) = self.plan(&flags.options).await?;
        drop(progress);
        let terminating = self.terminating_namespaces_and_crds(&plan, &current);
        let mut conflicts = Vec::new();
        for write in &plan.writes {
            if self.has_changed_since_dry_run(write).await {
                conflicts.push(write.item.clone());
            }
        }
        self.print_plan(&plan, !terminating.is_empty());
        self.report.planned_at = header.revision;
        // Kubernetes objects depend on each other, so applying only part of the plan may be unsafe.
        if !conflicts.is_empty() && plan.writes.iter().any(|write| !write.item.kind.is_empty()) {
            self.print_row("failed", &conflicts, true, WRITE_CONFLICT);
            bail!("nothing was written; repeat the undo to see a new plan");
        }
        plan.writes.retain(|write| !conflicts.contains(&write.item));
        self.report_failures(Failures::from([(WRITE_CONFLICT.to_owned(), conflicts)]));
        if plan.writes.is_empty() {
            anyhow::ensure!(
                !past.state.is_empty() || flags.options.exact || past.is_revert(),
                "{} had no keys at the restore point; check its spelling and --namespace",
                past.selection.text
            );
            self.print_line("there is nothing to write");
            return Ok(());
        }
        if flags.dry_run {
            return Ok(());
        }
        if !flags.yes {
            eprint!("Continue? Type yes: ");
            let mut reply = String::new();
            tokio::task::block_in_place(|| std::io::stdin().read_line(&mut reply))?;
            if !["yes", "y"].contains(&reply.trim().to_lowercase().as_str()) {
                bail!("nothing was written; type yes, or use --yes");
            }
            self.revalidate(&mut plan, &terminating).await?;
        }
        let written = self.execute(plan, &terminating).await;
        // Printed before the slow recheck, which the user may interrupt.
        self.print_revert_command();
        let mut created = written?;
        created.retain(|write| write.action == Action::Create);
        // A controller that has not seen the restored PVC yet may still release the PersistentVolume.
        let is_at_risk = |write: &Write| write.may_have_owner || self.is_claim(write);
        let needs_recheck = !terminating.is_empty() || created.iter().any(is_at_risk);
        if needs_recheck && !flags.recheck_after.is_zero() {
            let revision_count = self.report.revisions.len();
            self.recheck(created, &terminating).await?;
            if flags.command_name.is_some() && self.report.revisions.len() > revision_count {
                self.print_revert_command();
            }
        }
        Ok(())
    }

    fn is_claim(&self, write: &Write) -> bool {
        self.past.selection.registry.parse_key(&write.key).is_some_and(|name| name.is_claim())
    }

    fn is_volume(&self, write: &Write) -> bool {
        self.past.selection.registry.parse_key(&write.key).is_some_and(|name| name.is_volume())
    }

    /// Whether the key has changed since the confirmed dry run, ignoring controller updates such as the status.
    async fn has_changed_since_dry_run(&self, write: &Write) -> bool {
        let (Some(revision), Some(live)) = (self.flags.planned_at, &write.current) else {
            return false;
        };
        if live.mod_revision <= revision || write.action == Action::Create {
            return false;
        }
        let registry = &self.past.selection.registry;
        let old = self.cluster.get(write.key.clone(), revision).await.ok().flatten();
        old.is_none_or(|old| registry.fingerprint(&old) != registry.fingerprint(live))
    }

    /// Returns the terminating Namespaces and CRDs whose deletion the plan cancels.
    fn terminating_namespaces_and_crds(&self, plan: &Plan, current: &State) -> BTreeSet<Bytes> {
        let registry = &self.past.selection.registry;
        let is_terminating = |write: &&Write| {
            write.action == Action::Create
                && current.contains_key(&write.key)
                && registry.parse_key(&write.key).is_some_and(|name| name.is_namespace_or_crd())
        };
        plan.writes.iter().filter(is_terminating).map(|write| write.key.clone()).collect()
    }

    /// Replans, and keeps only the writes that are in both plans. The cluster may have changed while the prompt was
    /// open, and the transaction conditions do not cover everything that the planner checks.
    async fn revalidate(
        &mut self,
        plan: &mut Plan,
        terminating: &BTreeSet<Bytes>,
    ) -> anyhow::Result<()> {
        let (new_plan, current) = self.plan(&self.flags.options).await?;
        let registry = &self.past.selection.registry;
        // A controller's status update does not count as a change.
        let content =
            |pair: Option<&KeyValue>| pair.map(|pair| (registry.fingerprint(pair), pair.lease));
        let skipped = new_plan.skipped;
        let mut new_writes: HashMap<_, _> =
            new_plan.writes.into_iter().map(|write| (write.key.clone(), write)).collect();
        let (mut failed, mut has_dropped_objects) = (Failures::new(), false);
        for write in std::mem::take(&mut plan.writes) {
            // Tolerate changes to terminating objects, except for PVs: once a PV is deleted, its data may be gone.
            let is_terminating = write.action == Action::Create
                && write.current.is_some()
                && !self.is_volume(&write)
                || terminating.contains(&write.key);
            let is_changed = content(current.get(&write.key)) != content(write.current.as_ref())
                && !is_terminating;
            match new_writes
                .remove(&write.key)
                .filter(|new| !is_changed && new.action == write.action)
            {
                Some(new) => plan.writes.push(new),
                None => {
                    has_dropped_objects |= !write.item.kind.is_empty();
                    let reason = if is_changed { WRITE_CONFLICT } else { OUTDATED };
                    failed.entry(reason.to_owned()).or_default().push(write.item);
                }
            }
        }
        self.report_failures(failed);
        self.report_new_omissions(skipped);
        // The safety checks are only valid if the plan is applied in full.
        let has_new_objects =
            terminating.is_empty() && new_writes.values().any(|write| !write.item.kind.is_empty());
        anyhow::ensure!(
            !has_dropped_objects && !has_new_objects,
            "the cluster has changed since the plan, so nothing was written; repeat the undo to see a new plan"
        );
        Ok(())
    }

    async fn plan(&self, options: &Options) -> anyhow::Result<(Plan, State)> {
        let current = self.cluster.current_state(&self.past.selection).await?;
        Ok((plan::plan(self.cluster, options, self.past, &current).await?, current))
    }

    /// Saves the values that these writes overwrite.
    fn save_overwritten(&mut self, writes: &[Write]) -> anyhow::Result<()> {
        if self.flags.command_name.is_some() || writes.is_empty() {
            return Ok(());
        }
        let event = |write: &Write| Event {
            is_deletion: write.target.is_none(),
            pair: write
                .target
                .clone()
                .unwrap_or(KeyValue { key: write.key.clone(), ..KeyValue::default() }),
            previous: write.current.clone(),
        };
        let (now, events) = (now_ms(), writes.iter().map(event).collect());
        self.saved_writes.changes.push(Changes { after_ms: now, until_ms: now, events });
        let path = match &self.report.saved {
            Some(path) => path.clone(),
            None => {
                let directory = self.flags.save_dir.clone().or_else(state_directory);
                let name = format!(
                    "undo-{now}-{}{}",
                    std::process::id(),
                    bucket::extension(self.encryption_key)
                );
                std::path::absolute(
                    directory.context("HOME is not set; use --save-dir")?.join(name),
                )?
            }
        };
        saved::write(&path, &self.saved_writes, self.encryption_key)?;
        self.report.saved = Some(path);
        Ok(())
    }

    /// Prints the command that reverts the writes so far, deliberately leaving out `--allow-delete`.
    fn print_revert_command(&mut self) {
        let Flags { command_name, revert_flags, source, .. } = self.flags;
        let registry = &self.past.selection.registry.0;
        let revisions: Vec<_> = self.report.revisions.iter().map(i64::to_string).collect();
        let mut arguments = match &self.report.saved {
            Some(path) => [&[format!("revert={}", path.display())][..], revert_flags].concat(),
            None if revisions.is_empty() => return,
            None => vec![format!("revert={}", revisions.join(","))],
        };
        arguments
            .extend((registry != "/registry/").then(|| format!("--kubernetes-prefix={registry}")));
        let arguments: Vec<_> = arguments.iter().map(|word| shell_quote(word.as_bytes())).collect();
        if command_name.is_some() && source.from.is_none() {
            self.print_line(
                "without an archive, the undo can be reverted only until the next compaction",
            );
        }
        let command = command_name.as_deref().unwrap_or("metastore-history undo");
        self.print_line(&format!("to revert it, run: {command} {}", arguments.join(" ")));
    }

    fn print_plan(&mut self, plan: &Plan, is_being_deleted: bool) {
        let past = self.past;
        let revision = past.revision;
        let headline = match &past.cause {
            Some(cause) => format!("{cause}. The undo goes back to revision {revision}:"),
            None => format!("{} goes back to revision {revision}:", past.selection.text),
        };
        self.print_line(&headline);
        let verbs = [
            (Action::Create, "create"),
            (Action::Change, "change"),
            (Action::Replace, "replace"),
            (Action::Delete, "delete"),
        ];
        let [create, change, replace, delete] = verbs.map(|(action, verb)| {
            let writes = plan.writes.iter().filter(|write| write.action == action);
            let items: Vec<_> = writes.map(|write| write.item.clone()).collect();
            self.print_row(verb, &items, action != Action::Create, "");
            items.len()
        });
        let (mut leave, mut not_written) = (0, 0);
        for (reason, items) in &plan.skipped {
            let (verb, count) =
                if reason.is_omission { ("omit", &mut not_written) } else { ("leave", &mut leave) };
            *count += items.len();
            self.unwritten_items.extend(items.iter().filter(|_| reason.is_omission).cloned());
            self.print_row(
                verb,
                items,
                ![TRANSIENT, FILTERED_OUT, DIFFERS, RECREATED].contains(reason),
                reason.text,
            );
        }
        let writes_kubernetes_objects = plan.writes.iter().any(|write| !write.item.kind.is_empty());
        let is_old = past.time_ms.is_some_and(|time_ms| now_ms() - time_ms > DAY_MS);
        let general_warnings = [
            (
                is_being_deleted,
                "the deletion is still in progress. The undo waits until the controller pauses, cancels the deletion, and also restores the objects deleted meanwhile",
            ),
            (
                is_old && writes_kubernetes_objects,
                "the restore point is older than a day, and admission checks do not run for the old objects",
            ),
            (
                self.flags.command_name.is_some()
                    && past.timeline.is_none()
                    && !plan.writes.is_empty(),
                "the overwritten values are not saved. Without an archive, the undo can be reverted only until the next compaction",
            ),
        ];
        let general_warnings =
            general_warnings.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text);
        for warning in
            general_warnings.chain(past.warnings.iter().chain(&plan.warnings).map(String::as_str))
        {
            self.print_line(&format!("  check          {warning}"));
        }
        for write in plan.writes.iter().filter(|_| self.flags.diff) {
            let verb = verbs
                .iter()
                .find(|(action, _)| *action == write.action)
                .map_or("", |(_, verb)| verb);
            self.print_line(&format!("{verb} {}", write.item));
            for line in
                diff::lines(&past.selection.registry, write.current.as_ref(), write.target.as_ref())
            {
                self.print_line(&format!("  {line}"));
            }
        }
        if not_written > 0 {
            self.print_line(&format!(
                "the plan is incomplete: it omits {}",
                count(not_written, "key")
            ));
        }
        let (text, timeline, change) =
            (std::mem::take(&mut self.report.text), past.timeline, change + replace);
        self.report = Report {
            revision,
            timeline,
            create,
            change,
            delete,
            leave,
            not_written,
            text,
            ..Report::default()
        };
    }

    /// Prints one row of the plan. Many objects are summarized as counts per kind, unless `list_names` is set.
    fn print_row(&mut self, verb: &str, items: &[Item], list_names: bool, reason: &str) {
        if items.is_empty() {
            return;
        }
        let (protected, others): (Vec<_>, Vec<_>) =
            items.iter().partition(|item| item.is_protected && list_names);
        let mut parts: Vec<_> = others.iter().map(ToString::to_string).collect();
        if !list_names
            && items.len() > MAX_SHOWN / 2
            && items.iter().all(|item| !item.kind.is_empty())
        {
            let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
            items.iter().for_each(|item| *kinds.entry(&item.kind).or_default() += 1);
            let mut kinds: Vec<_> = kinds.into_iter().collect();
            kinds.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            parts = kinds.into_iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        }
        if parts.len() > MAX_SHOWN {
            parts.splice(MAX_SHOWN.., ["… (--verbose lists all)".to_owned()]);
        }
        parts.splice(..0, protected.iter().map(ToString::to_string));
        let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        self.print_line(&format!("  {verb:<7}{:>6}  {}{reason}", items.len(), parts.join(", ")));
        for item in items.iter().filter(|_| self.flags.verbose) {
            self.print_line(&format!("                   {item}"));
        }
    }

    /// Executes a plan, and returns the writes that succeeded.
    async fn execute(
        &mut self,
        plan: Plan,
        terminating: &BTreeSet<Bytes>,
    ) -> anyhow::Result<Vec<Write>> {
        let started = Instant::now();
        let (mut writes, mut applied_writes) = (plan.writes, Vec::<Write>::new());
        let mut replan_skipped = BTreeMap::new();
        let confirmed_writes: HashMap<_, _> =
            writes.iter().map(|write| (write.key.clone(), write.clone())).collect();
        for attempt in 1.. {
            if !terminating.is_empty() {
                self.wait_for_deletion_passes(terminating).await?;
                // Delete the ReplicaSets that have stopped creating Pods, so that the new plan recreates those
                // ReplicaSets.
                let current = self.cluster.current_state(&self.past.selection).await?;
                let stalled = self.stalled_replica_sets(&current, terminating);
                self.save_overwritten(&stalled)?;
                for batch in stalled.chunks(KEYS_PER_NESTED_TXN) {
                    self.send(batch).await?;
                }
                let new_plan = self.plan(&self.flags.options).await?.0;
                (writes, replan_skipped) = (new_plan.writes, new_plan.skipped);
                // A PV that disappeared during the deletion pass has lost its data, unless its policy was `Retain`.
                let registry = &self.past.selection.registry;
                let is_reclaimed = |write: &mut Write| {
                    let pair_at_plan_time =
                        confirmed_writes.get(&write.key).and_then(|old| old.current.as_ref());
                    let mut volumes = write
                        .target
                        .iter()
                        .chain(pair_at_plan_time)
                        .filter_map(|pair| registry.volume(&registry.object(pair)?));
                    let has_vanished = write.current.is_none()
                        && confirmed_writes.get(&write.key).is_none_or(|old| old.current.is_some());
                    has_vanished && volumes.any(|volume| volume.deletes_data)
                };
                let reclaimed = writes.extract_if(.., is_reclaimed).map(|write| write.item);
                replan_skipped.entry(RECLAIMED).or_default().extend(reclaimed);
                let is_confirmed = |write: &Write| {
                    write.action == Action::Create
                        || confirmed_writes
                            .get(&write.key)
                            .is_some_and(|old| old.action == write.action)
                };
                anyhow::ensure!(
                    writes.iter().all(is_confirmed),
                    "the cluster has changed since the plan; repeat the undo"
                );
            }
            let failed = self.write(&writes, &mut applied_writes).await?;
            // Retry if a controller updated the status of a Namespace or CRD between planning and writing.
            let is_pending = |key: &Bytes| {
                writes.iter().any(|write| write.key == key)
                    && !applied_writes.iter().any(|write| write.key == key)
            };
            if !terminating.iter().any(is_pending) || attempt == MAX_ATTEMPTS {
                self.report_failures(failed);
                self.report_new_omissions(replan_skipped);
                break;
            }
        }
        let deleted = applied_writes.iter().filter(|write| write.target.is_none()).count();
        let summary = match (applied_writes.len() - deleted, deleted) {
            (written, 0) => format!("wrote {}", count(written, "key")),
            (0, _) => format!("deleted {}", count(deleted, "key")),
            (written, _) => format!("wrote {} and deleted {deleted}", count(written, "key")),
        };
        self.print_line(&format!("{summary} in {:.1} s", started.elapsed().as_secs_f64()));
        Ok(applied_writes)
    }

    /// Waits until the controller of each terminating Namespace or CRD has finished one deletion pass over its objects.
    /// A pass cannot be interrupted, and ends with an update of the Namespace or CRD. During the wait, the
    /// `deletionTimestamp` keeps other controllers from recreating the deleted objects.
    async fn wait_for_deletion_passes(&self, terminating: &BTreeSet<Bytes>) -> anyhow::Result<()> {
        let (cluster, past, selection) = (self.cluster, self.past, &self.past.selection);
        let _progress = ProgressReporter::with_message("Waiting for the controller to pause");
        let range = prefix_range(selection.registry.0.as_bytes());
        let newest = cluster.header(&range).await?.revision;
        let mut first = newest;
        for key in terminating {
            first = first
                .min(cluster.get(key.clone(), 0).await?.map_or(newest, |pair| pair.mod_revision));
        }
        let deadline = Instant::now() + PASS_TIMEOUT;
        // For each Namespace or CRD, when its deletion pass is considered finished if no more deletions arrive.
        let mut pass_deadlines: HashMap<Bytes, Instant> = HashMap::new();
        let collect = |events: &[Event], pass_deadlines: &mut HashMap<Bytes, Instant>| {
            for event in events {
                let key = &event.pair.key;
                pass_deadlines.remove(key);
                let is_persistent =
                    selection.registry.parse_key(key).is_some_and(|name| !name.is_transient());
                if is_persistent && past.state.contains_key(key) && selection.begins_deletion(event)
                {
                    let enclosing = selection
                        .registry
                        .namespace_and_crd(key)
                        .filter(|key| terminating.contains(key));
                    pass_deadlines.extend(
                        enclosing.map(|key| (key, deadline.min(Instant::now() + QUIET_PERIOD))),
                    );
                }
            }
        };
        cluster.replay(&range, first, |events| collect(events, &mut pass_deadlines)).await?;
        let mut watch = cluster.watch(&range, newest + 1).await?;
        while let Some(end) =
            pass_deadlines.values().max().copied().filter(|end| Instant::now() < *end)
            && let Ok(events) = timeout_at(end, watch.next()).await
        {
            collect(&events?, &mut pass_deadlines);
        }
        Ok(())
    }

    /// Returns deletions for stalled ReplicaSets: those in terminating namespaces that have lost Pods. After the
    /// API server rejects a Pod in such a namespace, the controller waits for that Pod until the ReplicaSet is deleted.
    fn stalled_replica_sets(&self, current: &State, terminating: &BTreeSet<Bytes>) -> Vec<Write> {
        let (past, registry) = (&self.past.state, &self.past.selection.registry);
        let Options { only, without, selector, .. } = &self.flags.options;
        // Keyed by owner UID.
        let mut lost_pods: HashMap<String, i64> = HashMap::new();
        for (state, step) in [(past, 1), (current, -1)] {
            let objects = state.values().filter_map(|pair| registry.object(pair));
            for pod in
                objects.filter(|pod| pod.name.resource == "pods" && pod.deletion_ms().is_none())
            {
                for owner in pod.owners() {
                    *lost_pods.entry(owner.uid.clone()).or_default() += step;
                }
            }
        }
        let stalled = current.values().filter_map(|live| {
            let replica_set = registry.object(live)?;
            let is_stalled = replica_set.name.resource == "replicasets"
                && registry.namespace_and_crd(&live.key).any(|key| terminating.contains(&key))
                && *lost_pods.get(replica_set.uid()?)? > 0
                && !registry.is_terminating(past.get(&live.key)?)
                && !replica_set.may_have_finalizers()
                && only.is_empty()
                && selector.is_empty()
                && !without.iter().any(|resource| replica_set.matches_resource(resource));
            is_stalled.then(|| Write::new(self.past, Action::Delete, Some(live), None))
        });
        stalled.collect()
    }

    /// Deletes and immediately recreates stalled ReplicaSets. The API server can briefly reject Pods after the undo,
    /// because it reads Namespaces from a cache.
    async fn restart_replica_sets(
        &mut self,
        current: &State,
        terminating: &BTreeSet<Bytes>,
    ) -> anyhow::Result<()> {
        for deletion in self.stalled_replica_sets(current, terminating) {
            let creation = Write::new(self.past, Action::Create, None, deletion.current.as_ref());
            self.save_overwritten(&[deletion.clone(), creation.clone()])?;
            if self.send(&[deletion]).await? == [true] {
                let is_restored = self.send(std::slice::from_ref(&creation)).await? == [true];
                let (verb, reason) = if is_restored {
                    ("repair", "its deleted Pods were not recreated")
                } else {
                    ("check", "recreated by its Deployment with a new UID")
                };
                self.print_row(verb, &[creation.item], true, reason);
            }
        }
        Ok(())
    }

    /// Waits for `--recheck-after`, then restores the objects that a controller has deleted again.
    async fn recheck(
        &mut self,
        mut applied_writes: Vec<Write>,
        terminating: &BTreeSet<Bytes>,
    ) -> anyhow::Result<()> {
        let (pause, registry) = (self.flags.recheck_after, &self.past.selection.registry);
        let created: BTreeMap<_, _> =
            applied_writes.drain(..).map(|write| (write.key, write.item)).collect();
        let is_in_scope = |key: &Bytes| {
            created.contains_key(key)
                || registry.namespace_and_crd(key).any(|key| terminating.contains(&key))
        };
        for repairs in 0..=MAX_REPAIRS {
            self.print_line(&format!(
                "checking again in {pause:?}, because controllers may delete objects"
            ));
            sleep(pause).await;
            let options = Options { exact: false, overwrite: false, ..self.flags.options.clone() };
            let (mut plan, current) = self.plan(&options).await?;
            let is_gone =
                |key: &Bytes| current.get(key).is_none_or(|pair| registry.is_terminating(pair));
            // Deleting a PVC can reclaim its volume immediately, which invalidates the earlier safety checks.
            let needs_manual_undo = |key: &Bytes| {
                registry.parse_key(key).is_some_and(|name| {
                    name.is_namespace_or_crd() || name.is_claim() || name.is_volume()
                })
            };
            if let Some((_, item)) =
                created.iter().find(|(key, _)| needs_manual_undo(key) && is_gone(key))
            {
                bail!(
                    "{item} was deleted again; find the client that deletes it, and repeat the undo"
                );
            }
            let mut omissions = [RECLAIMED, MAYBE_RECLAIMED]
                .iter()
                .filter_map(|reason| plan.skipped.remove_entry(reason))
                .collect::<BTreeMap<_, _>>();
            let vanished = plan.writes.iter().filter(|write| {
                write.action == Action::Create && (self.is_claim(write) || self.is_volume(write))
            });
            omissions.insert(STORAGE_DELETED, vanished.map(|write| write.item.clone()).collect());
            self.report_new_omissions(omissions);
            plan.writes.retain(|write| {
                write.action == Action::Create
                    && is_in_scope(&write.key)
                    && !needs_manual_undo(&write.key)
            });
            plan.writes
                .extend(terminating.iter().filter_map(|key| self.finalizer_repair(&current, key)));
            let items: Vec<_> = plan.writes.iter().map(|write| write.item.clone()).collect();
            if !items.is_empty() && repairs < MAX_REPAIRS {
                self.print_row("repair", &items, true, "");
                let failed = self.write(&plan.writes, &mut applied_writes).await?;
                self.report_failures(failed);
                continue;
            }
            self.restart_replica_sets(&current, terminating).await?;
            let recreated = [REPLACED, RECREATED]
                .into_iter()
                .filter_map(|reason| plan.skipped.remove(&reason))
                .flatten();
            let recreated: Vec<_> =
                recreated.filter(|item| created.values().any(|other| other == item)).collect();
            self.print_row("check", &recreated, true, "recreated by a controller with a new UID");
            let is_lost = |key: &Bytes| {
                is_gone(key) && registry.parse_key(key).is_some_and(|name| !name.is_transient())
            };
            let mut lost: Vec<_> = created
                .iter()
                .filter(|(key, _)| is_lost(key))
                .map(|(_, item)| item.clone())
                .collect();
            lost.extend(
                items.into_iter().filter(|item| !created.values().any(|other| other == item)),
            );
            if lost.is_empty() {
                self.print_line("all restored objects still exist");
            }
            let reason =
                "deleted again; pause GitOps, restart kube-controller-manager, and repeat the undo";
            self.report_failures(Failures::from([(reason.to_owned(), lost)]));
            break;
        }
        Ok(())
    }

    /// Returns the write that restores a Namespace's finalizer, which the namespace controller removes after its pass,
    /// even if the deletion was cancelled. Without the finalizer, a later deletion would leave the objects behind.
    fn finalizer_repair(&self, current: &State, key: &Bytes) -> Option<Write> {
        let (old, live) = (self.past.state.get(key)?, current.get(key)?);
        let [before, after] = [old, live].map(|pair| self.past.selection.registry.object(pair));
        let (before, after) = (before?, after?);
        let is_lost = before.name.resource == NAMESPACES
            && before.uid() == after.uid()
            && before.json()["spec"] != after.json()["spec"];
        is_lost.then(|| Write::new(self.past, Action::Change, Some(live), Some(old)))
    }

    fn report_failures(&mut self, failed: Failures) {
        for (reason, items) in failed {
            self.report.not_written += items.len();
            self.print_row("failed", &items, true, &reason);
            self.unwritten_items.extend(items);
        }
    }

    /// Reports the requested keys that a new plan cannot restore, unless they have already been reported.
    fn report_new_omissions(&mut self, skipped: BTreeMap<Reason, Vec<Item>>) {
        for (reason, mut items) in skipped.into_iter().filter(|(reason, _)| reason.is_omission) {
            items.retain(|item| !self.unwritten_items.contains(item));
            self.report_failures(Failures::from([(reason.text.to_owned(), items)]));
        }
    }

    /// Applies `writes`, appends the successful ones to `applied_writes`, and returns the failures.
    async fn write(
        &mut self,
        writes: &[Write],
        applied_writes: &mut Vec<Write>,
    ) -> anyhow::Result<Failures> {
        self.save_overwritten(writes)?;
        let registry = &self.past.selection.registry;
        let objects = writes.iter().filter_map(|write| registry.object(write.target.as_ref()?));
        let services = objects.filter(|object| object.name.resource == SERVICES);
        let ports: Vec<_> = services.flat_map(|service| service.addresses().1).collect();
        if !ports.is_empty() {
            self.cluster.reserve_node_ports(registry, &ports).await?;
        }
        let _progress = ProgressReporter::with_message("Writing");
        let mut failed: BTreeMap<Bytes, (String, Item)> = BTreeMap::new();
        for (position, wave) in writes.chunk_by(|a, b| a.wave == b.wave).enumerate() {
            if position > 0 && wave[0].wave > 0 {
                sleep(WAVE_PAUSE).await;
            }
            let mut pending = batches(wave);
            pending.reverse();
            while let Some(batch) = pending.pop() {
                let started = Instant::now();
                let outcome = match self
                    .with_prerequisite_guards(batch, |key| failed.contains_key(key))
                    .await
                {
                    Ok(guarded) => self.send(&guarded).await,
                    Err(error) => Err(error),
                };
                let mut fail = |reason: String, write: &Write| {
                    failed.insert(write.key.clone(), (reason, write.item.clone()));
                };
                match outcome {
                    Ok(outcomes) => {
                        for (write, is_written) in batch.iter().zip(outcomes) {
                            if is_written {
                                self.report.written += 1;
                                applied_writes.push(write.clone());
                                // An earlier plan may have omitted this key because planning raced with a deletion.
                                if self.unwritten_items.remove(&write.item) {
                                    self.report.not_written -= 1;
                                    let item = std::slice::from_ref(&write.item);
                                    self.print_row("create", item, true, "the checks now pass");
                                }
                            } else if self.is_regenerated(write).await? {
                                let item = std::slice::from_ref(&write.item);
                                self.print_row("leave", item, true, "recreated by a controller");
                            } else {
                                fail(WRITE_CONFLICT.into(), write);
                            }
                        }
                    }
                    Err(error) if !may_succeed_if_split(&error) => {
                        let hint = if self.past.is_revert() {
                            String::new()
                        } else {
                            format!(" with --at={}, or with incident/ID", self.report.revision)
                        };
                        return Err(
                            error.context(format!("the undo stopped partway; repeat it{hint}"))
                        );
                    }
                    Err(error) => {
                        let units: Vec<_> = atomic_units(batch).collect();
                        let (first, second) = batch
                            .split_at(units[..units.len() / 2].iter().map(|unit| unit.len()).sum());
                        if first.is_empty() {
                            batch.iter().for_each(|write| fail(error.to_string(), write));
                        } else {
                            pending.extend([second, first]);
                        }
                    }
                }
                // Throttling: pauses as long as the batch took, so that the cluster has time for other clients.
                sleep(started.elapsed() * u32::from(!pending.is_empty())).await;
            }
        }
        let mut by_reason = Failures::new();
        for (reason, item) in failed.into_values() {
            by_reason.entry(reason).or_default().push(item);
        }
        Ok(by_reason)
    }

    /// Whether a controller recreated this ReplicaSet or ControllerRevision before the undo could. Nothing is lost: the
    /// name contains the template's hash, so the new object has the same template.
    async fn is_regenerated(&self, write: &Write) -> anyhow::Result<bool> {
        let registry = &self.past.selection.registry;
        let old = write.target.as_ref().and_then(|pair| registry.object(pair));
        let Some(old) = old.filter(|old| {
            ["replicasets", "controllerrevisions"].contains(&old.name.resource)
                && write.current.is_none()
                && !old.owners().is_empty()
        }) else {
            return Ok(false);
        };
        let current = self.cluster.get(write.key.clone(), 0).await?;
        let new = current.as_ref().and_then(|pair| registry.object(pair));
        Ok(new.is_some_and(|new| new.owners() == old.owners()))
    }

    /// Adds the conditions that keep an object from being written without its prerequisites.
    async fn with_prerequisite_guards(
        &self,
        batch: &[Write],
        has_failed: impl Fn(&Bytes) -> bool,
    ) -> anyhow::Result<Vec<Write>> {
        let unit_by_key: HashMap<_, _> = atomic_units(batch)
            .flat_map(|unit| unit.iter().map(move |write| (&write.key, unit)))
            .collect();
        let mut guarded = batch.to_vec();
        for write in &mut guarded {
            // Conditions are evaluated before any write, so copy the conditions of prerequisites in the same batch.
            let mut pending = write.prerequisites.clone();
            let mut visited = HashSet::new();
            while let Some(key) = pending.pop() {
                if has_failed(&key) {
                    write.guards.push((key, NO_REVISION));
                } else if let Some(unit) =
                    unit_by_key.get(&key).filter(|_| visited.insert(key.clone()))
                {
                    write.guards.extend(unit.iter().flat_map(Write::conditions));
                    pending.extend(unit.iter().flat_map(|other| other.prerequisites.clone()));
                }
            }
            if write.target.is_none() || !self.is_claim(write) {
                continue;
            }
            // A PVC and its data are deleted with its owner or namespace, so check that neither was deleted again.
            let registry = &self.past.selection.registry;
            let enclosing = registry.namespace_and_crd(&write.key).map(|key| (key, None));
            let owner = write.owner.clone().map(|(key, uid)| (key, Some(uid)));
            for (key, uid) in
                enclosing.chain(owner).filter(|(key, _)| !unit_by_key.contains_key(key))
            {
                let pair = self.cluster.get(key.clone(), 0).await?;
                let object = pair.as_ref().and_then(|pair| registry.object(pair));
                let is_safe = object.as_ref().is_none_or(|object| object.deletion_ms().is_none())
                    && uid.is_none_or(|uid| {
                        object.is_some_and(|object| object.uid() == uid.as_deref())
                    });
                let revision = pair.map_or(0, |pair| pair.mod_revision);
                write.guards.push((key, if is_safe { revision } else { NO_REVISION }));
            }
        }
        Ok(guarded)
    }

    /// Sends a batch as one transaction. Returns, for each write, whether its key now has the planned value.
    async fn send(&mut self, batch: &[Write]) -> anyhow::Result<Vec<bool>> {
        let units: Vec<_> = atomic_units(batch).collect();
        let nested = |success| TxnRequest { success, ..TxnRequest::default() };
        let operation = |request| RequestOp { request: Some(Request::RequestTxn(request)) };
        let group = |units: &[&[Write]]| {
            operation(nested(units.iter().map(|unit| operation(conditional_txn(unit))).collect()))
        };
        // A single unit is sent without nesting, because nesting counts toward the server's transaction limits.
        let request = match units[..] {
            [unit] => conditional_txn(unit),
            _ => nested(units.chunks(KEYS_PER_NESTED_TXN).map(group).collect()),
        };
        let mut attempts = 1;
        let response: TxnResponse = loop {
            match self.cluster.call(&rpc::TXN, &request).await {
                Err(error)
                    if attempts < MAX_ATTEMPTS
                        && error
                            .downcast_ref()
                            .is_some_and(|RpcError(status)| is_member_unavailable(status)) =>
                {
                    attempts += 1;
                }
                response => break response?,
            }
        };
        let succeeded: Vec<_> = match units[..] {
            [_] => vec![response.succeeded],
            _ => nested_txns(&response).flat_map(nested_txns).map(|unit| unit.succeeded).collect(),
        };
        if succeeded.contains(&true) {
            self.report.revisions.insert(response.header.unwrap_or_default().revision);
        }
        let mut outcomes = Vec::new();
        for (write, succeeded) in units
            .iter()
            .zip(succeeded)
            .flat_map(|(unit, ok)| unit.iter().map(move |write| (write, ok)))
        {
            if succeeded {
                outcomes.push(true);
                continue;
            }
            // A transaction whose response was lost may have been executed.
            let live = self.cluster.get(write.key.clone(), 0).await?;
            let content = |pair: &KeyValue| (pair.value.clone(), pair.lease);
            let is_written = live.as_ref().map(content) == write.target.as_ref().map(content);
            self.report
                .revisions
                .extend(live.filter(|_| is_written && attempts > 1).map(|pair| pair.mod_revision));
            outcomes.push(is_written);
        }
        Ok(outcomes)
    }
}

/// Splits writes into atomic units: a single write, or a PersistentVolume together with its PVC.
fn atomic_units(writes: &[Write]) -> impl Iterator<Item = &[Write]> {
    writes.chunk_by(|_, next| next.is_atomic_with_previous)
}

fn nested_txns(response: &TxnResponse) -> impl Iterator<Item = &TxnResponse> {
    response.responses.iter().filter_map(|operation| match &operation.response {
        Some(Response::ResponseTxn(response)) => Some(response),
        _ => None,
    })
}

/// Returns the transaction that writes a unit only if its keys are unchanged since the plan.
fn conditional_txn(unit: &[Write]) -> TxnRequest {
    let conditions: BTreeSet<_> = unit.iter().flat_map(Write::conditions).collect();
    let operation = |write: &Write| {
        let key = write.key.clone();
        let request = match &write.target {
            Some(pair) => Request::RequestPut(PutRequest {
                key,
                value: pair.value.clone(),
                lease: pair.lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp { request: Some(request) }
    };
    TxnRequest {
        compare: conditions
            .into_iter()
            .map(|(key, revision)| mod_revision_equals(key, revision))
            .collect(),
        success: unit.iter().map(operation).collect(),
        failure: Vec::new(),
    }
}

/// Splits a wave into transactions, keeping objects with the same root owner together.
fn batches(mut wave: &[Write]) -> Vec<&[Write]> {
    let size = |write: &Write| {
        2 * write.key.len()
            + write.target.as_ref().map_or(0, |pair| pair.value.len())
            + OVERHEAD_BYTES
    };
    let mut batches = Vec::new();
    while !wave.is_empty() {
        let (mut keys, mut bytes) = (0, 0);
        for owner_group in wave.chunk_by(|a, b| a.root_owner == b.root_owner) {
            bytes += owner_group.iter().map(size).sum::<usize>();
            if keys > 0 && (bytes > BATCH_BYTES || keys + owner_group.len() > BATCH_KEYS) {
                break;
            }
            keys += owner_group.len();
        }
        let (batch, rest) = wave.split_at(keys);
        batches.push(batch);
        wave = rest;
    }
    batches
}

/// Whether a smaller transaction may succeed.
fn may_succeed_if_split(error: &anyhow::Error) -> bool {
    use EtcdError::{LeaseNotFound, PermissionDenied, RequestTooLarge, TooManyOps};
    [TooManyOps, RequestTooLarge, LeaseNotFound, PermissionDenied]
        .into_iter()
        .any(|expected| is_etcd_error(error, expected))
        || error.downcast_ref().is_some_and(|RpcError(status)| is_message_too_large(status))
}
