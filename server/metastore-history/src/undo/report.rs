//! Prints an undo's plan and outcome, and counts them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use metastore_undo_planner::reason::{DIFFERS, FILTERED_OUT, RECREATED, TRANSIENT};
use metastore_undo_planner::{Action, Item, Plan, Write};
use serde::Serialize;

use crate::diff;
use crate::past::{PastState, format_when};
use crate::text::count;

/// Maximum number of kinds or names in one row.
const MAX_SHOWN: usize = 8;
const VERBS: [(Action, &str); 4] = [
    (Action::Create, "create"),
    (Action::Change, "change"),
    (Action::Replace, "replace"),
    (Action::Delete, "delete"),
];

/// The result of an undo.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    revision: i64,
    pub(super) planned_at: i64,
    timeline: Option<u32>,
    create: usize,
    change: usize,
    delete: usize,
    leave: usize,
    written: usize,
    /// The number of requested keys that were not restored: the plan omitted them, or their writes
    /// failed.
    pub not_written: usize,
    /// The revisions that the undo has written.
    pub(super) revisions: BTreeSet<i64>,
    pub(super) saved: Option<PathBuf>,
    pub(super) text: String,
}

pub struct Printer<'a> {
    past: &'a PastState,
    is_verbose: bool,
    shows_diff: bool,
    print: fn(&str),
    pub report: Report,
    deleted: usize,
    /// The keys that `report.not_written` counts.
    unwritten: HashSet<Bytes>,
    /// The confirmed keys that turned out to need no write.
    dropped: HashSet<Bytes>,
    /// The confirmed writes that were not made, by the reason.
    failures: BTreeMap<String, Vec<Item>>,
    policy_commands: BTreeSet<String>,
}

impl<'a> Printer<'a> {
    pub fn new(past: &'a PastState, is_verbose: bool, shows_diff: bool, print: fn(&str)) -> Self {
        let report = Report {
            revision: past.revision,
            timeline: past.timeline,
            ..Report::default()
        };
        let (deleted, unwritten, dropped, failures, policy_commands) = Default::default();
        Self {
            past,
            is_verbose,
            shows_diff,
            print,
            report,
            deleted,
            unwritten,
            dropped,
            failures,
            policy_commands,
        }
    }

    pub fn line(&mut self, line: &str) {
        (self.print)(line);
        self.report.text += &format!("{line}\n");
    }

    /// Prints the first plan. Each note is a verb and a text.
    pub fn plan(&mut self, plan: &Plan, notes: &[(&str, String)]) {
        let (past, revision) = (self.past, self.past.revision);
        self.line(&match &past.cause {
            Some(cause) => format!("{cause}. The undo goes back to revision {revision}:"),
            None => format!("{} goes back to revision {revision}:", past.selection.text),
        });
        self.writes(plan, &|_| true);

        for (reason, items) in &plan.skipped {
            let is_routine = [TRANSIENT, FILTERED_OUT, DIFFERS, RECREATED].contains(reason);
            let verb = if reason.is_omission { "omit" } else { "leave" };
            self.row(verb, items.iter().collect(), !is_routine, reason.text);
            if reason.is_omission {
                items.iter().for_each(|item| _ = self.count_unwritten(item));
            } else {
                self.report.leave += items.len();
            }
        }

        let warnings = past.warnings.iter().map(|text| ("check", text));
        for (verb, text) in warnings.chain(notes.iter().map(|(verb, text)| (*verb, text))) {
            self.line(&format!("  {verb:<15}{text}"));
        }
        self.diff(plan, &|_| true);
        if !self.unwritten.is_empty() {
            let keys = count(self.unwritten.len(), "key");
            self.line(&format!("the plan is incomplete: it omits {keys}"));
        }
    }

    /// Prints what a later plan adds to the confirmed writes, and takes note of what it drops.
    pub fn changed_plan(
        &mut self,
        plan: &Plan,
        is_new: &dyn Fn(&Bytes) -> bool,
        is_pending: &dyn Fn(&Bytes) -> bool,
    ) {
        if plan.writes.iter().any(|write| is_new(write.key())) {
            self.line("the cluster has changed since the plan, so the undo will also:");
            self.writes(plan, is_new);
            self.diff(plan, is_new);
        }

        for (reason, items) in &plan.skipped {
            if reason.is_omission {
                items.iter().for_each(|item| self.fail(item, reason.text));
            } else {
                let is_dropped =
                    |item: &&Item| is_pending(&item.key) && self.dropped.insert(item.key.clone());
                let dropped = items.iter().filter(is_dropped).collect();
                self.row("leave", dropped, true, reason.text);
            }
        }
    }

    fn writes(&mut self, plan: &Plan, is_shown: &dyn Fn(&Bytes) -> bool) {
        let writes = || plan.writes.iter().filter(|write| is_shown(write.key()));
        for (action, verb) in VERBS {
            let items: Vec<_> = writes()
                .filter(|write| write.action == action)
                .map(|write| &write.item)
                .collect();
            *match action {
                Action::Create => &mut self.report.create,
                Action::Change | Action::Replace => &mut self.report.change,
                Action::Delete => &mut self.report.delete,
            } += items.len();
            self.row(verb, items.clone(), action != Action::Create, "");

            // Access may have been revoked on purpose, shortly before the accident.
            for item in items.into_iter().filter(|item| item.controls_access) {
                let change = self.past.changes.get(&item.key);
                let change =
                    change.map(|(verb, when)| format!(", {verb} at {}", format_when(*when)));
                self.line(&format!("{:17}{item}{}", "", change.unwrap_or_default()));
            }
        }

        let retained = writes().filter(|write| write.replaced_policy.is_some());
        let text = "the policy becomes Retain, so that the data cannot be deleted";
        self.row(
            "retain",
            retained.map(|write| &write.item).collect(),
            true,
            text,
        );
        for (text, items) in &plan.warnings {
            self.row(
                "check",
                items.iter().filter(|item| is_shown(&item.key)).collect(),
                true,
                text,
            );
        }
    }

    fn diff(&mut self, plan: &Plan, is_shown: &dyn Fn(&Bytes) -> bool) {
        let (registry, shows_diff) = (&self.past.selection.registry, self.shows_diff);
        for write in plan
            .writes
            .iter()
            .filter(|write| shows_diff && is_shown(write.key()))
        {
            let verb = VERBS.iter().find(|(action, _)| *action == write.action);
            self.line(&format!(
                "{} {}",
                verb.map_or("", |(_, verb)| verb),
                write.item
            ));
            for line in diff::lines(registry, write.current.as_ref(), write.target.as_ref()) {
                self.line(&format!("  {line}"));
            }
        }
    }

    /// Prints one row. Many objects are summarized as counts per kind, unless `lists_names` is set.
    fn row(&mut self, verb: &str, items: Vec<&Item>, lists_names: bool, reason: &str) {
        if items.is_empty() {
            return;
        }
        let (always_shown, others): (Vec<&Item>, Vec<&Item>) = items
            .iter()
            .partition(|item| lists_names && (item.is_protected || item.controls_access));
        let mut parts: Vec<_> = others.iter().map(ToString::to_string).collect();

        let are_objects = items.iter().all(|item| !item.kind.is_empty());
        if !lists_names && are_objects && items.len() > MAX_SHOWN / 2 {
            let mut kinds: BTreeMap<&str, usize> = BTreeMap::new();
            items
                .iter()
                .for_each(|item| *kinds.entry(&item.kind).or_default() += 1);
            let mut kinds: Vec<_> = kinds.into_iter().collect();
            kinds.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
            parts = kinds
                .into_iter()
                .map(|(kind, count)| format!("{kind} {count}"))
                .collect();
        }
        if parts.len() > MAX_SHOWN {
            parts.splice(MAX_SHOWN.., ["… (--verbose lists all)".to_owned()]);
        }
        parts.splice(..0, always_shown.iter().map(ToString::to_string));

        let reason = if reason.is_empty() {
            String::new()
        } else {
            format!(": {reason}")
        };
        self.line(&format!(
            "  {verb:<7}{:>6}  {}{reason}",
            items.len(),
            parts.join(", ")
        ));
        if self.is_verbose {
            items
                .iter()
                .for_each(|item| self.line(&format!("{:19}{item}", "")));
        }
    }

    /// Returns false if the key was already counted.
    fn count_unwritten(&mut self, item: &Item) -> bool {
        let is_new = self.unwritten.insert(item.key.clone());
        self.report.not_written = self.unwritten.len();
        is_new
    }

    pub fn fail(&mut self, item: &Item, reason: &str) {
        if self.count_unwritten(item) {
            self.failures
                .entry(reason.to_owned())
                .or_default()
                .push(item.clone());
        }
    }

    pub fn written(&mut self, plan: &Plan, write: &Write, revision: Option<i64>) {
        self.report.written += 1;
        self.report.revisions.extend(revision);
        self.deleted += usize::from(write.target.is_none());
        self.policy_commands
            .extend(plan.policy_commands.get(write.key()).cloned());

        // An earlier plan may have omitted this key because it raced with a deletion.
        if write.action == Action::Create && self.unwritten.remove(write.key()) {
            self.report.not_written = self.unwritten.len();
        }
    }

    pub fn summary(&mut self, duration: Duration) {
        let mut has_failures = false;
        for (reason, items) in std::mem::take(&mut self.failures) {
            let items: Vec<_> = items
                .iter()
                .filter(|item| self.unwritten.contains(&item.key))
                .collect();
            has_failures |= !items.is_empty();
            self.row("failed", items, true, &reason);
        }

        let summary = match (self.report.written - self.deleted, self.deleted) {
            (written, 0) => format!("wrote {}", count(written, "key")),
            (0, deleted) => format!("deleted {}", count(deleted, "key")),
            (written, deleted) => format!("wrote {} and deleted {deleted}", count(written, "key")),
        };
        self.line(&format!("{summary} in {:.1} s", duration.as_secs_f64()));

        if has_failures && !self.policy_commands.is_empty() {
            // The claim of a volume may be missing, and then the command would delete the data.
            self.policy_commands.clear();
            self.line("keep the policy Retain until each volume is bound to its claim again");
        }
        self.policy_commands(
            "when the applications work again, you can set the volumes' policies back:",
        );
    }

    /// Prints the commands that set the replaced policies back, unless they are printed already.
    pub fn policy_commands(&mut self, heading: &str) {
        let commands = std::mem::take(&mut self.policy_commands);
        if !commands.is_empty() {
            self.line(heading);
            commands
                .iter()
                .for_each(|command| self.line(&format!("  {command}")));
        }
    }
}
