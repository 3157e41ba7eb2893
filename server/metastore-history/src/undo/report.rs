//! Prints an undo's plan and outcome, and counts them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use super::plan::{Plan, Write};
use crate::past::PastState;
use crate::text::{count, printable};

/// Maximum number of keys in one row.
const MAX_SHOWN: usize = 8;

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
    /// The confirmed writes that were not made, by the reason.
    failures: BTreeMap<String, Vec<Bytes>>,
}

impl<'a> Printer<'a> {
    pub fn new(past: &'a PastState, is_verbose: bool, shows_diff: bool, print: fn(&str)) -> Self {
        let report = Report {
            revision: past.revision,
            timeline: past.timeline,
            ..Report::default()
        };
        Self {
            past,
            is_verbose,
            shows_diff,
            print,
            report,
            deleted: 0,
            unwritten: HashSet::new(),
            failures: BTreeMap::new(),
        }
    }

    pub fn line(&mut self, line: &str) {
        (self.print)(line);
        self.report.text += &format!("{line}\n");
    }

    pub fn warn(&mut self, text: &str) {
        self.line(&format!("  {:<15}{text}", "check"));
    }

    /// Prints the first plan.
    pub fn plan(&mut self, plan: &Plan) {
        let past = self.past;
        let revision = self.past.revision;
        self.line(&match &past.cause {
            Some(cause) => format!("{cause}. The undo goes back to revision {revision}:"),
            None => format!("{} goes back to revision {revision}:", past.selection.text),
        });

        let [create, change, delete] = ["create", "change", "delete"].map(|verb| {
            let writes = plan.writes.iter().filter(|write| write.verb() == verb);
            let keys: Vec<_> = writes.map(|write| write.key.clone()).collect();
            self.row(verb, &keys, "");
            keys.len()
        });
        self.report.create = create;
        self.report.change = change;
        self.report.delete = delete;

        for (reason, keys) in &plan.skipped {
            self.row(reason.verb(), keys, reason.text);
            if reason.is_omission {
                self.unwritten.extend(keys.iter().cloned());
            } else {
                self.report.leave += keys.len();
            }
        }
        self.report.not_written = self.unwritten.len();

        for text in &past.warnings {
            self.warn(text);
        }
        if self.shows_diff {
            plan.writes.iter().for_each(|write| self.diff(write));
        }
        if !self.unwritten.is_empty() {
            let keys = count(self.unwritten.len(), "key");
            self.line(&format!("the plan is incomplete: it omits {keys}"));
        }
    }

    /// Takes note of the confirmed writes that a later plan drops.
    pub fn changed_plan(&mut self, plan: &Plan, confirmed: &Plan) {
        let confirmed: HashSet<_> = confirmed.writes.iter().map(|write| &write.key).collect();
        for (reason, keys) in &plan.skipped {
            if reason.is_omission {
                keys.iter().for_each(|key| self.fail(key, reason.text));
            } else {
                let dropped = keys.iter().filter(|key| confirmed.contains(key));
                self.row("leave", &dropped.cloned().collect::<Vec<_>>(), reason.text);
            }
        }
    }

    /// Prints what a write removes (`-`) and adds (`+`).
    fn diff(&mut self, write: &Write) {
        self.line(&format!("{} {}", write.verb(), printable(&write.key)));
        for (sign, pair) in [('-', &write.current), ('+', &write.target)] {
            let Some(pair) = pair else { continue };
            self.line(&format!("  {sign} value: {}", printable(&pair.value)));
            if pair.lease != 0 {
                self.line(&format!("  {sign} lease: {:x}", pair.lease));
            }
        }
    }

    fn row(&mut self, verb: &str, keys: &[Bytes], reason: &str) {
        if keys.is_empty() {
            return;
        }

        let shown = keys.iter().take(MAX_SHOWN);
        let mut parts: Vec<_> = shown.map(|key| printable(key)).collect();
        if keys.len() > MAX_SHOWN {
            parts.push("… (--verbose lists all)".to_owned());
        }
        let separator = if reason.is_empty() { "" } else { ": " };
        self.line(&format!(
            "  {verb:<7}{:>6}  {}{separator}{reason}",
            keys.len(),
            parts.join(", ")
        ));

        if self.is_verbose {
            for key in keys {
                self.line(&format!("{:19}{}", "", printable(key)));
            }
        }
    }

    pub fn fail(&mut self, key: &Bytes, reason: &str) {
        if self.unwritten.insert(key.clone()) {
            self.report.not_written = self.unwritten.len();
            let keys = self.failures.entry(reason.to_owned()).or_default();
            keys.push(key.clone());
        }
    }

    pub fn written(&mut self, write: &Write, revision: Option<i64>) {
        self.report.written += 1;
        self.report.revisions.extend(revision);
        self.deleted += usize::from(write.target.is_none());
    }

    pub fn summary(&mut self, duration: Duration) {
        for (reason, keys) in std::mem::take(&mut self.failures) {
            self.row("failed", &keys, &reason);
        }

        let summary = match (self.report.written - self.deleted, self.deleted) {
            (written, 0) => format!("wrote {}", count(written, "key")),
            (0, deleted) => format!("deleted {}", count(deleted, "key")),
            (written, deleted) => format!("wrote {} and deleted {deleted}", count(written, "key")),
        };
        self.line(&format!("{summary} in {:.1} s", duration.as_secs_f64()));
    }
}
