//! `undo`: restores deleted or changed keys.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use metastore_operator_api::{DurationText, JobPhase, TaskSpec, UndoStatus, UndoTask};

use crate::history::read_history;
use crate::plugin::Plugin;
use crate::task::{base_task_spec, create_task, wait_for_task};

/// Exit status of an undo that omits some of the selected keys. Matches `metastore-history`.
const EXIT_INCOMPLETE: u8 = 3;

#[derive(Args)]
pub(crate) struct Options {
    /// The cluster.
    cluster: String,
    /// The keys: incident/ID (as `incidents` lists it), key=KEY, prefix=PREFIX, or revert=REVISIONS
    /// (the revisions that an earlier undo wrote, to revert that undo).
    #[arg(value_parser = parse_target)]
    target: String,
    /// Point in time to restore: a revision, an RFC 3339 timestamp, or an age such as 2h. Default:
    /// just before the incident.
    #[arg(long)]
    at: Option<String>,
    /// Also revert existing keys to the restore point. Nothing is deleted.
    #[arg(long)]
    overwrite: bool,
    /// Show a diff of the values before the plan. If the cluster does not set spec.history,
    /// metastore-history must be in your PATH.
    #[arg(long)]
    diff: bool,
    /// Also write and delete keys with leases, such as locks.
    #[arg(long)]
    with_leases: bool,
    /// Also change and delete keys, so that all selected keys match the restore point.
    #[arg(long)]
    exact: bool,
    /// Only show the plan.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

/// Does a dry run, asks for confirmation, and then executes that plan.
pub(crate) async fn run(plugin: &Plugin, options: Options) -> anyhow::Result<ExitCode> {
    let cluster = &options.cluster;
    plugin.cluster(cluster).await?;
    let mut undo = UndoTask {
        target: options.target,
        at: options.at.map(resolve_age),
        overwrite: options.overwrite,
        with_leases: options.with_leases,
        exact: options.exact,
        // Even with --yes, show the plan before writing anything.
        dry_run: true,
        planned_at: None,
        expires_at: None,
    };

    // Don't compute the diff in a task: a task's status is size-limited and must not contain
    // values.
    if options.diff {
        let arguments = undo.arguments().into_iter().chain(["--diff".to_owned()]);
        let code = read_history(plugin, cluster, "undo", arguments).await?;
        if options.dry_run || ![ExitCode::SUCCESS, ExitCode::from(EXIT_INCOMPLETE)].contains(&code)
        {
            return Ok(code);
        }
    }

    let code = |report: &UndoStatus| {
        ExitCode::from(if report.not_written > 0 {
            EXIT_INCOMPLETE
        } else {
            0
        })
    };
    let plan = run_undo(plugin, cluster, &undo).await?;
    if options.dry_run || plan.create + plan.change + plan.delete == 0 {
        return Ok(code(&plan));
    }

    if !options.yes {
        eprint!("Continue? [y/N] ");
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        if !matches!(line.trim(), "y" | "yes") {
            bail!("aborted; nothing was written");
        }
    }

    undo.planned_at = Some(plan.planned_at);
    undo.dry_run = false;
    let expiry = Timestamp::now() + Duration::from_secs(3600);
    undo.expires_at = Some(Time(expiry));
    Ok(code(&run_undo(plugin, cluster, &undo).await?))
}

/// Runs an undo task and prints its report.
async fn run_undo(plugin: &Plugin, cluster: &str, undo: &UndoTask) -> anyhow::Result<UndoStatus> {
    let verb = if undo.dry_run { "plan" } else { "undo" };
    let spec = TaskSpec {
        undo: Some(undo.clone()),
        ..base_task_spec(cluster)
    };
    let status = wait_for_task(plugin, &create_task(plugin, verb, spec).await?).await?;
    if let Some(report) = &status.undo {
        println!("{}", report.text.trim_end());
    }
    match status.undo {
        Some(report) if status.phase == JobPhase::Succeeded || report.not_written > 0 => Ok(report),
        _ => bail!("{}", status.result.unwrap_or_default()),
    }
}

/// The API server would reject other targets too, but would only print the CRD's pattern.
fn parse_target(target: &str) -> Result<String, &'static str> {
    let kinds = ["incident/", "key=", "prefix=", "revert="];
    if kinds.iter().any(|kind| target.starts_with(kind)) {
        return Ok(target.to_owned());
    }
    Err(
        "expected incident/ID, key=KEY, prefix=PREFIX or revert=REVISIONS. To restore Kubernetes \
         objects, pass the output of `kubectl metastore show` to `kubectl apply`, or use \
         point-in-time recovery",
    )
}

/// Converts a relative age to a timestamp, so that the plan and the undo use the same point in
/// time.
fn resolve_age(point_in_time: String) -> String {
    // A number is a revision, although 0 is also a duration.
    if point_in_time.parse::<i64>().is_ok() {
        return point_in_time;
    }

    let age = DurationText(point_in_time.clone()).parse();
    let time = age.and_then(|age| Timestamp::now().checked_sub(age).ok());
    time.map_or(point_in_time, |time| time.to_string())
}
