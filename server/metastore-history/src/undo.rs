//! `undo`: shows a plan, and writes keys of the past into the running cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse,
};
use metastore_proto::repeat::is_lost;
use metastore_proto::rpc;
use metastore_proto::v1::{KeptVersion, ReportRequest};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout_at};

use crate::cluster::{Cluster, Refusal, is_refusal};
use crate::format::Event;
use crate::kubernetes::NAMESPACES;
use crate::past::{NoDeletion, Past, Search};
use crate::plan::{self, Action, Choices, Item, Plan, REPLACED, Write};
use crate::selection::{Selection, State};
use crate::source::{self, Source};
use crate::text::{self, DAY_MS, Moment, count, now_ms, shell_word};

/// Limits of one transaction, below a member's default limits. The keys are split into groups, each a nested transaction.
const BATCH_BYTES: usize = 1 << 20;
const GROUP_KEYS: usize = 60;
const BATCH_KEYS: usize = GROUP_KEYS * GROUP_KEYS;
/// Bytes of a key's transaction besides its key and value.
const OVERHEAD_BYTES: usize = 64;
/// Pause between two waves.
const WAVE_PAUSE: Duration = Duration::from_secs(2);
/// A controller's deletion pass counts as finished after `QUIET` without a deletion, or at the latest after `PASS_TIMEOUT`.
const QUIET: Duration = Duration::from_secs(10);
const PASS_TIMEOUT: Duration = Duration::from_secs(180);
/// How many times the undo rewrites objects that a controller has deleted again.
const REPAIRS_MAX: usize = 2;
/// How many times a transaction is sent if its response is lost. Its conditions make a repeat safe.
const SENDS_MAX: usize = 5;
/// Maximum number of kinds or names in one line of the plan, and of warnings in the plan.
const SHOWN_MAX: usize = 8;

const WRITTEN_SINCE: &str = "a client has written them since the plan";
const OUTDATED: &str = "their lease, owner, namespace or definition has gone since the plan";

/// The flags of `undo`.
#[derive(Default, clap::Args)]
pub struct Flags {
    #[command(flatten)]
    pub source: source::Flags,
    /// A revision; with a kept history also a time such as 2026-12-20T12:00:00Z, or an age such as 2h [default: just before the last
    /// deletion; in a snapshot file its newest revision]
    #[arg(long, value_name = "MOMENT")]
    at: Option<Moment>,
    #[command(flatten)]
    choices: Choices,
    /// Only show the plan
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// List every key in the plan
    #[arg(long, short)]
    verbose: bool,
    /// Check again after this time, and restore objects that a Kubernetes controller has deleted meanwhile. 0s: do not check
    #[arg(long, default_value = "30s", value_parser = text::duration, value_name = "DURATION")]
    compare_after: Duration,
    /// The revision of a dry run that the user has confirmed. Keys that clients have written since are not changed or deleted
    #[arg(long, hide = true)]
    planned_at: Option<i64>,
    /// The command that the user typed, for the "take it back with" line
    #[arg(long, hide = true)]
    command_name: Option<String>,
    /// The common flags that the "take it back with" line must repeat.
    #[arg(skip)]
    pub repeated: Vec<String>,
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
    pub not_written: usize,
    take_back_revision: Option<i64>,
    text: String,
}

/// The keys that were not written, grouped by the reason.
type Failures = BTreeMap<String, Vec<Item>>;

/// A running undo.
pub struct Undo<'a> {
    pub cluster: &'a Cluster,
    pub selection: &'a Selection,
    pub flags: &'a Flags,
    /// Shows a line to the user.
    pub print: fn(&str),
    pub report: Report,
}

/// Returns the plan of an undo of one key, for the web UI. It is empty if there is no deletion.
pub async fn preview(
    cluster: &Cluster,
    selection: &Selection,
    source: &Source,
    scratch_folder: &Path,
) -> anyhow::Result<ReportRequest> {
    let search = Search { cluster, selection, is_exact: false, scratch_folder };
    let past = match search.past(source, None, true).await {
        Err(error) if error.is::<NoDeletion>() => return Ok(ReportRequest::default()),
        past => past?,
    };
    let flags = &Flags::default();
    let mut undo = Undo { cluster, selection, flags, print: |_| {}, report: Report::default() };
    match undo.plan(&past, &flags.choices).await {
        Ok((plan, _)) => undo.show(&past, &plan, false),
        Err(error) => undo.say(&text::cause(&error)),
    }
    Ok(ReportRequest {
        versions: past
            .state
            .values()
            .map(|pair| KeptVersion { pair: Some(pair.into()), time_ms: 0 })
            .collect(),
        plan: undo.report.text,
        can_undo: undo.report.create > 0,
        deleted_revision: past.revision + 1,
        deleted_ms: past.time_ms.unwrap_or(0),
        ..ReportRequest::default()
    })
}

impl Undo<'_> {
    fn say(&mut self, line: &str) {
        (self.print)(line);
        self.report.text += &format!("{line}\n");
    }

    pub async fn run(&mut self, source: &Source, scratch_folder: &Path) -> anyhow::Result<()> {
        let Self { cluster, selection, flags, .. } = *self;
        // Fails early for wrong endpoints or credentials.
        let planned_at = cluster.header(&selection.origin()).await?.revision;
        let search = Search { cluster, selection, is_exact: flags.choices.exact, scratch_folder };
        let past = search.past(source, flags.at, flags.source.timeline.is_none()).await?;
        let (mut plan, present) = self.plan(&past, &flags.choices).await?;
        let root = selection.root.as_ref().filter(|root| {
            let is_marked =
                |state: &State| state.get(*root).map(|pair| selection.registry.is_marked(pair));
            is_marked(&present) == Some(true) && is_marked(&past.state) == Some(false)
        });
        // The root is exempt: while it is marked for deletion, its controller keeps updating it.
        let is_newer = |write: &mut Write| {
            flags.planned_at.is_some_and(|revision| write.present_revision > revision)
                && Some(&write.key) != root
        };
        let newer = plan.writes.extract_if(.., is_newer).map(|write| write.item).collect();
        self.show(&past, &plan, root.is_some());
        self.report.planned_at = planned_at;
        self.name_failures(Failures::from([(WRITTEN_SINCE.to_owned(), newer)]));
        if plan.writes.is_empty() {
            anyhow::ensure!(
                !past.state.is_empty() || flags.choices.exact,
                "{} had no keys at that moment; check its spelling",
                selection.text
            );
            self.say("there is nothing to write");
            return Ok(());
        }
        if flags.dry_run {
            return Ok(());
        }
        if !flags.yes {
            eprint!("Go on? Type yes: ");
            let mut reply = String::new();
            tokio::task::block_in_place(|| std::io::stdin().read_line(&mut reply))?;
            if !["yes", "y"].contains(&reply.trim().to_lowercase().as_str()) {
                bail!("nothing was written; type yes, or give --yes");
            }
            if root.is_none() {
                self.drop_outdated(&past, &mut plan).await?;
            }
        }
        let written = self.carry_out(&past, plan.writes, root).await;
        // Before the long comparison, which the user may interrupt.
        if let Some(revision) = self.report.take_back_revision {
            let command = self.take_back(&past, &present, revision);
            self.say(&format!("take it back with: {command}"));
        }
        let mut created = written?;
        created.retain(|write| write.action == Action::Create);
        let is_in_danger = root.is_some() || created.iter().any(|write| write.may_have_owner);
        if is_in_danger && !flags.compare_after.is_zero() && !self.is_deleted(&past.state) {
            let known = plan.left.get(REPLACED).map_or(&[][..], Vec::as_slice);
            self.repair(&past, created, root, known).await?;
        }
        Ok(())
    }

    /// Takes the writes out of a plan that a new plan does not have. The user may have confirmed it much later, and the condition
    /// of a write covers only its own key.
    async fn drop_outdated(&mut self, past: &Past, plan: &mut Plan) -> anyhow::Result<()> {
        let (new, present) = self.plan(past, &self.flags.choices).await?;
        let keys: BTreeSet<_> = new.writes.into_iter().map(|write| write.key).collect();
        let is_outdated = |write: &mut Write| {
            let revision = present.get(&write.key).map_or(0, |pair| pair.mod_revision);
            revision == write.present_revision && !keys.contains(&write.key)
        };
        let outdated = plan.writes.extract_if(.., is_outdated).map(|write| write.item).collect();
        self.name_failures(Failures::from([(OUTDATED.to_owned(), outdated)]));
        Ok(())
    }

    async fn plan(&self, past: &Past, choices: &Choices) -> anyhow::Result<(Plan, State)> {
        let present = self.cluster.present(self.selection).await?;
        Ok((
            plan::plan(self.cluster, self.selection, choices, &past.state, &present).await?,
            present,
        ))
    }

    /// Returns the command that goes back to `revision`, when the selected keys were `before`.
    fn take_back(&self, past: &Past, before: &State, revision: i64) -> String {
        let Flags { command_name, choices, source, repeated, .. } = self.flags;
        let mut words = vec![format!("--at={revision}"), "--exact".to_owned()];
        if command_name.is_none() {
            // In another history, this revision has other keys.
            words.extend(
                source
                    .from
                    .iter()
                    .filter(|_| past.is_own_history)
                    .map(|from| format!("--from={from}")),
            );
            words.extend(repeated.iter().cloned());
        }
        if self.selection.registry.0 != "/registry/" {
            words.push(format!("--kubernetes-prefix={}", self.selection.registry.0));
        }
        // A root is deleted with all its objects.
        let deletes_root =
            self.selection.root.as_ref().is_some_and(|key| !before.contains_key(key));
        let without = if deletes_root { &Vec::new() } else { &choices.without };
        for (flag, names) in [("with", &choices.with), ("without", without)] {
            words.extend((!names.is_empty()).then(|| format!("--{flag}={}", names.join(","))));
        }
        let words: Vec<_> = words.iter().map(|word| shell_word(word.as_bytes())).collect();
        format!(
            "{} {} {}",
            command_name.as_deref().unwrap_or("metastore-history undo"),
            shell_word(&self.selection.argument),
            words.join(" ")
        )
    }

    fn show(&mut self, past: &Past, plan: &Plan, is_being_deleted: bool) {
        let revision = past.revision;
        let headline = match &past.cause {
            Some(cause) => format!("{cause}. The undo goes back to revision {revision}:"),
            None => format!("{} goes back to revision {revision}:", self.selection.text),
        };
        self.say(&headline);
        let mut counts = [0; 3];
        for (position, (action, verb)) in
            [(Action::Create, "create"), (Action::Change, "change"), (Action::Delete, "delete")]
                .into_iter()
                .enumerate()
        {
            let items: Vec<_> = plan
                .writes
                .iter()
                .filter(|write| write.action == action)
                .map(|write| &write.item)
                .collect();
            counts[position] = items.len();
            self.row(verb, &items, action != Action::Create, "");
        }
        for (reason, items) in &plan.left {
            self.row(
                "leave",
                &items.iter().collect::<Vec<_>>(),
                Plan::names_objects(reason),
                reason,
            );
        }
        let has_objects = plan.writes.iter().any(|write| !write.item.kind.is_empty());
        let is_old = past.time_ms.is_some_and(|time_ms| now_ms() - time_ms > DAY_MS);
        let own = [
            (
                is_being_deleted,
                "the deletion is still in progress. The undo waits until the controller pauses, cancels the deletion, and also restores the objects deleted meanwhile",
            ),
            (
                is_old && has_objects,
                "the moment is older than a day. If Kubernetes was upgraded since, it may not read the old objects",
            ),
        ];
        let own = own.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text);
        let warnings: Vec<_> =
            own.chain(past.warnings.iter().chain(&plan.warnings).map(String::as_str)).collect();
        let shown = if self.flags.verbose { warnings.len() } else { warnings.len().min(SHOWN_MAX) };
        for warning in &warnings[..shown] {
            self.say(&format!("  check         {warning}"));
        }
        if shown < warnings.len() {
            self.say(&format!(
                "  check         {} more; --verbose shows them",
                warnings.len() - shown
            ));
        }
        let [create, change, delete] = counts;
        let leave = plan.left.values().map(Vec::len).sum();
        let text = std::mem::take(&mut self.report.text);
        self.report = Report {
            revision,
            timeline: past.timeline,
            create,
            change,
            delete,
            leave,
            text,
            ..Report::default()
        };
    }

    /// Prints one line about some keys: their names if they are few or `names` is set, otherwise their number by kind.
    fn row(&mut self, verb: &str, items: &[&Item], names: bool, reason: &str) {
        if items.is_empty() {
            return;
        }
        let named = |item: &&Item| format!("{} {}", item.kind, item.name).trim_start().to_owned();
        let mut parts: Vec<_> = items.iter().map(named).collect();
        if !names && items.len() > SHOWN_MAX / 2 && items.iter().all(|item| !item.kind.is_empty()) {
            let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
            items.iter().for_each(|item| *kinds.entry(&item.kind).or_default() += 1);
            let mut kinds: Vec<_> = kinds.into_iter().collect();
            kinds.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            parts = kinds.into_iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        }
        if parts.len() > SHOWN_MAX {
            parts.splice(SHOWN_MAX.., ["…".to_owned()]);
        }
        let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
        self.say(&format!("  {verb:<6}{:>6}  {}{reason}", items.len(), parts.join(", ")));
        for item in items.iter().filter(|_| self.flags.verbose) {
            self.say(&format!("                  {}", named(item)));
        }
    }

    /// Executes the writes of a plan, and returns those that are done. `marked_root` is the key of a Namespace or definition that
    /// is still being deleted.
    async fn carry_out(
        &mut self,
        past: &Past,
        mut writes: Vec<Write>,
        marked_root: Option<&Bytes>,
    ) -> anyhow::Result<Vec<Write>> {
        let started = Instant::now();
        let mut done = Vec::new();
        for tries in 1.. {
            if let Some(root) = marked_root {
                self.until_pass_has_ended(past, root).await?;
                // They come back with the other objects.
                let present = self.cluster.present(self.selection).await?;
                for batch in self.stalled_replica_sets(&past.state, &present).chunks(GROUP_KEYS) {
                    self.send(batch).await?;
                }
                let missing = self.missing(past).await?.0.writes;
                let keys: BTreeSet<_> = missing.iter().map(|write| write.key.clone()).collect();
                writes.retain(|write| write.action != Action::Create && !keys.contains(&write.key));
                writes.splice(..0, missing);
            }
            let failed = self.write(&writes, &mut done).await?;
            // The controller can write the status of the root between the plan and the write.
            if marked_root.is_none_or(|root| done.iter().any(|write| write.key == root))
                || tries == SENDS_MAX
            {
                self.name_failures(failed);
                break;
            }
        }
        let deleted = done.iter().filter(|write| write.pair.is_none()).count();
        let summary = match (done.len() - deleted, deleted) {
            (written, 0) => format!("wrote {}", count(written, "key")),
            (0, _) => format!("deleted {}", count(deleted, "key")),
            (written, _) => format!("wrote {} and deleted {deleted}", count(written, "key")),
        };
        self.say(&format!("{summary} in {:.1} s", started.elapsed().as_secs_f64()));
        Ok(done)
    }

    /// Plans only the keys that are missing now.
    async fn missing(&self, past: &Past) -> anyhow::Result<(Plan, State)> {
        self.plan(past, &Choices { exact: false, ..self.flags.choices.clone() }).await
    }

    /// Whether the selection's root is missing or marked for deletion. False if it has no root.
    fn is_deleted(&self, state: &State) -> bool {
        let Selection { root, registry, .. } = self.selection;
        root.as_ref()
            .is_some_and(|root| state.get(root).is_none_or(|pair| registry.is_marked(pair)))
    }

    /// Waits until the controller of a root that is marked for deletion has finished one pass over its objects. A pass cannot be
    /// interrupted, and ends with an update of the root. Meanwhile the mark keeps other controllers from recreating the deleted
    /// objects.
    async fn until_pass_has_ended(&self, past: &Past, root: &Bytes) -> anyhow::Result<()> {
        let Self { cluster, selection, .. } = *self;
        let Some(present) = cluster.get(root.clone(), 0).await? else { return Ok(()) };
        let deadline = Instant::now() + PASS_TIMEOUT;
        // The pass counts as ended at this time.
        let mut end = Instant::now();
        let note = |event: &Event, end: &mut Instant| {
            let key = &event.pair.key;
            let lasts =
                selection.registry.name(key).is_some_and(|name| !plan::is_transient(name.resource));
            if key == root {
                *end = Instant::now();
            } else if lasts && past.state.contains_key(key) && selection.begins_deletion(event) {
                *end = deadline.min(Instant::now() + QUIET);
            }
        };
        let newest = cluster.header(&selection.origin()).await?.revision;
        cluster
            .replay(&selection.bounds(), present.mod_revision, |event| note(event, &mut end))
            .await?;
        let mut watch = cluster.watch(&selection.bounds(), newest + 1).await?;
        while Instant::now() < end
            && let Ok(events) = timeout_at(end, watch.next()).await
        {
            events?.iter().for_each(|event| note(event, &mut end));
        }
        Ok(())
    }

    /// Returns the deletions of the ReplicaSets that have fewer Pods than in the past. If the API server has refused a new Pod
    /// because the namespace was being deleted, the controller keeps waiting for that Pod until the ReplicaSet is deleted.
    fn stalled_replica_sets(&self, past: &State, present: &State) -> Vec<Write> {
        let registry = &self.selection.registry;
        // By the UID of the owner.
        let mut lost_pods: HashMap<String, i64> = HashMap::new();
        for (state, step) in [(past, 1), (present, -1)] {
            let objects = state.values().filter_map(|pair| registry.object(&pair.key, &pair.value));
            for pod in
                objects.filter(|pod| pod.name.resource == "pods" && pod.marked_ms().is_none())
            {
                for owner in pod.owners() {
                    *lost_pods.entry(owner.uid.clone()).or_default() += step;
                }
            }
        }
        let stalled = present.values().filter_map(|now| {
            let set = registry.object(&now.key, &now.value)?;
            let is_stalled = set.name.resource == "replicasets"
                && *lost_pods.get(set.uid()?)? > 0
                && !registry.is_marked(past.get(&now.key)?)
                && !self.flags.choices.without.iter().any(|named| set.is_called(named));
            is_stalled.then(|| Write::alone(&set, now, None))
        });
        stalled.collect()
    }

    /// Deletes stalled ReplicaSets, and writes them again at once. The API server can refuse Pods for a moment after the undo,
    /// because it reads Namespaces from a cache.
    async fn restart_replica_sets(&mut self, past: &State, present: &State) -> anyhow::Result<()> {
        for deletion in self.stalled_replica_sets(past, present) {
            let pair = present.get(&deletion.key).cloned();
            let creation = Write { present_revision: 0, pair, ..deletion.clone() };
            if self.send(&[deletion]).await? == [true] {
                let is_back = self.send(std::slice::from_ref(&creation)).await? == [true];
                let (verb, reason) = match is_back {
                    true => ("repair", "it has not replaced its Pods"),
                    false => ("check", "its Deployment has recreated it with a new UID"),
                };
                self.row(verb, &[&creation.item], true, reason);
            }
        }
        Ok(())
    }

    /// Checks again, and rewrites the objects that a controller has deleted. `replaced` lists the objects that the plan already
    /// reported as replaced.
    async fn repair(
        &mut self,
        past: &Past,
        mut done: Vec<Write>,
        marked_root: Option<&Bytes>,
        replaced: &[Item],
    ) -> anyhow::Result<()> {
        let pause = self.flags.compare_after;
        let created: BTreeSet<_> = done.drain(..).map(|write| write.key).collect();
        for repairs in 0..=REPAIRS_MAX {
            self.say(&format!(
                "comparing again in {pause:?}, because controllers may delete objects"
            ));
            sleep(pause).await;
            let (mut plan, present) = self.missing(past).await?;
            if self.is_deleted(&present) {
                bail!(
                    "{} was deleted again; find the client that deletes it, and repeat the undo",
                    self.selection.text
                );
            }
            plan.writes.retain(|write| marked_root.is_some() || created.contains(&write.key));
            plan.writes
                .extend(marked_root.and_then(|root| self.lost_finalizer(past, &present, root)));
            let items: Vec<_> = plan.writes.iter().map(|write| write.item.clone()).collect();
            if !items.is_empty() && repairs < REPAIRS_MAX {
                self.row("repair", &items.iter().collect::<Vec<_>>(), true, "");
                let failed = self.write(&plan.writes, &mut done).await?;
                self.name_failures(failed);
                continue;
            }
            if marked_root.is_some() {
                self.restart_replica_sets(&past.state, &present).await?;
            }
            let mut remade = plan.left.remove(REPLACED).unwrap_or_default();
            remade.retain(|item| !replaced.contains(item));
            self.row(
                "check",
                &remade.iter().collect::<Vec<_>>(),
                true,
                "controllers have recreated them with new UIDs",
            );
            if items.is_empty() {
                self.say("nothing is missing");
            }
            let reason = "a controller deletes them each time; restart kube-controller-manager, and repeat the undo";
            self.name_failures(Failures::from([(reason.to_owned(), items)]));
            break;
        }
        Ok(())
    }

    /// Returns the write that restores a Namespace's finalizer. The namespace controller removes it at the end of its pass, even if
    /// the Namespace is no longer marked for deletion. Without it, a later deletion would leave the objects behind.
    fn lost_finalizer(&self, past: &Past, present: &State, root: &Bytes) -> Option<Write> {
        let (then, now) = (past.state.get(root)?, present.get(root)?);
        let [before, after] =
            [then, now].map(|pair| self.selection.registry.object(&pair.key, &pair.value));
        let (before, after) = (before?, after?);
        let is_lost = before.name.resource == NAMESPACES
            && before.uid() == after.uid()
            && before.spec != after.spec;
        is_lost.then(|| Write::alone(&before, now, Some(then.clone())))
    }

    fn name_failures(&mut self, failed: Failures) {
        for (reason, items) in failed {
            self.report.not_written += items.len();
            self.row("failed", &items.iter().collect::<Vec<_>>(), true, &reason);
        }
    }

    /// Writes keys, and adds them to `done`. Returns those that it could not write.
    async fn write(&mut self, writes: &[Write], done: &mut Vec<Write>) -> anyhow::Result<Failures> {
        let mut failed = Failures::new();
        let mut fail = |reason: String, write: &Write| {
            failed.entry(reason).or_default().push(write.item.clone())
        };
        for (position, wave) in writes.chunk_by(|a, b| a.wave == b.wave).enumerate() {
            if position > 0 && wave[0].wave > 0 {
                sleep(WAVE_PAUSE).await;
            }
            let mut waiting = batches(wave);
            waiting.reverse();
            while let Some(batch) = waiting.pop() {
                let started = Instant::now();
                match self.send(batch).await {
                    Ok(outcomes) => {
                        for (write, is_written) in batch.iter().zip(outcomes) {
                            self.report.written += usize::from(is_written);
                            match is_written {
                                true => done.push(write.clone()),
                                false => fail(WRITTEN_SINCE.into(), write),
                            }
                        }
                    }
                    Err(error) if !is_about_one_key(&error) => {
                        let revision = self.report.revision;
                        return Err(error.context(format!(
                            "the undo stopped partway; repeat it with --at={revision}"
                        )));
                    }
                    Err(error) if batch.len() == 1 => fail(error.to_string(), &batch[0]),
                    Err(_) => {
                        let (first, second) = batch.split_at(batch.len() / 2);
                        waiting.extend([second, first]);
                    }
                }
                // Pauses as long as the batch took, so that the cluster has time for other clients.
                sleep(started.elapsed() * u32::from(!waiting.is_empty())).await;
            }
        }
        Ok(failed)
    }

    /// Sends one transaction, in which each key has its own condition. Returns for each key whether it now has the planned content.
    async fn send(&mut self, batch: &[Write]) -> anyhow::Result<Vec<bool>> {
        let nested = |success| TxnRequest { success, ..TxnRequest::default() };
        let operation = |request| RequestOp { request: Some(Request::RequestTxn(request)) };
        let group = |writes: &[Write]| {
            operation(nested(writes.iter().map(conditional).map(operation).collect()))
        };
        // Without the wrappers, a single key comes closer to the member's limits.
        let request = match batch {
            [write] => conditional(write),
            _ => nested(batch.chunks(GROUP_KEYS).map(group).collect()),
        };
        let before = self.cluster.header(&self.selection.origin()).await?.revision;
        let mut sends = 1;
        let response: TxnResponse = loop {
            match self.cluster.ask(&rpc::TXN, &request).await {
                Err(error)
                    if sends < SENDS_MAX
                        && error.downcast_ref().is_some_and(|Refusal(status)| is_lost(status)) =>
                {
                    // The lost transaction may have been executed.
                    self.report.take_back_revision.get_or_insert(before);
                    sends += 1;
                }
                response => break response?,
            }
        };
        let revision = response.header.unwrap_or_default().revision;
        let mut outcomes: Vec<_> = match batch {
            [_] => vec![response.succeeded],
            _ => inner(&response).flat_map(inner).map(|key| key.succeeded).collect(),
        };
        if outcomes.contains(&true) {
            self.report.take_back_revision.get_or_insert(revision - 1);
        }
        for (write, is_written) in
            batch.iter().zip(&mut outcomes).filter(|(_, is_written)| !**is_written)
        {
            let content = |pair: &metastore_proto::KeyValue| (pair.value.clone(), pair.lease);
            *is_written = self.cluster.get(write.key.clone(), 0).await?.as_ref().map(content)
                == write.pair.as_ref().map(content);
        }
        Ok(outcomes)
    }
}

/// Returns the responses of the transactions in a transaction.
fn inner(response: &TxnResponse) -> impl Iterator<Item = &TxnResponse> {
    response.responses.iter().filter_map(|operation| match &operation.response {
        Some(Response::ResponseTxn(response)) => Some(response),
        _ => None,
    })
}

/// Returns the transaction that writes a key only if it is unchanged since the plan.
fn conditional(write: &Write) -> TxnRequest {
    let key = write.key.clone();
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::ModRevision(write.present_revision)),
        ..Compare::default()
    };
    let request = match &write.pair {
        Some(pair) => Request::RequestPut(PutRequest {
            key,
            value: pair.value.clone(),
            lease: pair.lease,
            ..PutRequest::default()
        }),
        None => {
            Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
        }
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp { request: Some(request) }],
        failure: Vec::new(),
    }
}

/// Splits a wave into transactions. A family is never split.
fn batches(mut wave: &[Write]) -> Vec<&[Write]> {
    let size = |write: &Write| {
        2 * write.key.len()
            + write.pair.as_ref().map_or(0, |pair| pair.value.len())
            + OVERHEAD_BYTES
    };
    let mut batches = Vec::new();
    while !wave.is_empty() {
        let (mut keys, mut bytes) = (0, 0);
        for family in wave.chunk_by(|a, b| a.family == b.family) {
            bytes += family.iter().map(size).sum::<usize>();
            if keys > 0 && (bytes > BATCH_BYTES || keys + family.len() > BATCH_KEYS) {
                break;
            }
            keys += family.len();
        }
        let (batch, rest) = wave.split_at(keys);
        batches.push(batch);
        wave = rest;
    }
    batches
}

/// Whether a smaller transaction may succeed.
fn is_about_one_key(error: &anyhow::Error) -> bool {
    use EtcdError::{LeaseNotFound, PermissionDenied, RequestTooLarge, TooManyOps};
    [TooManyOps, RequestTooLarge, LeaseNotFound, PermissionDenied]
        .into_iter()
        .any(|refusal| is_refusal(error, refusal))
        || error
            .downcast_ref()
            .is_some_and(|Refusal(status)| status.message().contains("message larger than max"))
}
