//! The live migration commands: mirror status, cutover and rollback.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use metastore_proto::error_text::NO_MIRROR_SOURCE;
use metastore_proto::v1::{
    CutoverRequest, MirrorStatusRequest, MirrorStatusResponse, RollbackRequest,
};
use metastore_proto::{etcdserverpb as pb, format_duration, mirror_stage};

use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::Failure;
use crate::flags::{FlagSpec, Kind, boolean_flag, flag};
use crate::output::json;

/// How often to check whether a member can reach the etcd cluster to roll back to. The interval is
/// well below etcd's minimum lease TTL of 2 s, so that leases do not expire in that cluster before
/// the rollback.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How often `rollback` prints its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

const KEEP_THE_TARGET: &str =
    "the new etcd can become authoritative at any moment: do not delete it";

const NO_LEADER: &str =
    "the leader did not respond, so this is one member's status, which may be out of date";

const MAX_PAUSE_FLAG: FlagSpec = flag(
    "max-pause",
    Kind::Duration,
    "2s",
    "Abort if writes are paused for longer than this",
);

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["mirror", "status"],
        "",
        "Show whether this cluster is keeping up with the one it mirrors",
        &[],
        |context| Box::pin(status(context)),
    ),
    command(
        &["cutover"],
        "",
        "Finish a live migration: stop mirroring, and make this cluster authoritative. Briefly pauses writes",
        &[
            boolean_flag("dry-run", "Only list the problems that block a cutover"),
            MAX_PAUSE_FLAG,
            boolean_flag(
                "accept-data-loss",
                "Cut over although the source cluster is permanently down. Writes that were not mirrored are lost. The cutover is rejected if the source still responds, even with an error",
            ),
            boolean_flag(
                "accept-direct-writers",
                "Continue even if clients still write to the source cluster directly. They will get errors",
            ),
        ],
        |context| Box::pin(cutover(context)),
    ),
    command(
        &["rollback"],
        "",
        "Reverse a live migration: roll back to a new etcd restored from a snapshot of this cluster. Briefly pauses writes. Once started, it continues after Ctrl-C",
        &[MAX_PAUSE_FLAG],
        |context| Box::pin(rollback(context)),
    ),
];

/// Connects to the leader, even if it is not among `--endpoints`.
async fn connect_to_leader(context: &Context) -> Result<Client, Failure> {
    let client = context.client().await?;
    let status = client.status().await?;
    if status.header.map(|header| header.member_id) == Some(status.leader) {
        return Ok(client);
    }
    let members = client
        .with_timeout(
            client
                .cluster()
                .member_list(pb::MemberListRequest::default()),
        )
        .await?;
    let mut members = members.members.into_iter();
    let leader = members.find(|member| member.id == status.leader);
    match leader.and_then(|leader| leader.client_ur_ls.into_iter().next()) {
        Some(url) => context.client_for(&url).await,
        None => Err(Failure::error("the cluster has no leader")),
    }
}

async fn read_status(client: Client) -> Result<MirrorStatusResponse, Failure> {
    client
        .with_timeout(
            client
                .mirror()
                .mirror_status(MirrorStatusRequest::default()),
        )
        .await
}

async fn status(context: Context) -> Result<(), Failure> {
    let from_leader = async { read_status(connect_to_leader(&context).await?).await };
    // The status matters most in an outage.
    let response = match from_leader.await {
        Ok(response) => response,
        Err(_) => {
            let mut response = read_status(context.client().await?).await?;
            response.blockers.insert(0, NO_LEADER.to_owned());
            // This member may have missed a cutover. Do not report "mirroring": an administrator
            // who relied on that might disarm the alarm that blocks writes to the source.
            if response.stage == mirror_stage::MIRRORING {
                response.stage = "unknown (this member has seen no cutover)".to_owned();
            }
            response
        }
    };

    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    let mut text = match response.stage.as_str() {
        "" | mirror_stage::AUTHORITATIVE if response.last_revision == 0 => {
            "this cluster is not mirroring another one".to_owned()
        }
        mirror_stage::AUTHORITATIVE => {
            format!(
                "this cluster has cut over, after source revision {}",
                response.last_revision
            )
        }
        stage if !response.source_error.is_empty() => format!(
            "{stage}: at revision {revision}, the source cluster's revision is unknown: {}",
            response.source_error
        ),
        stage => format!(
            "{stage}: at revision {revision}, the source cluster is at {}",
            response.source_revision
        ),
    };
    if let Some(progress) = describe_rollback(&response) {
        text = format!("{progress}\n{KEEP_THE_TARGET}");
    }
    if response.source_cluster_id != 0 {
        text += &format!("\nthe source is {}", describe_source(&response));
    }
    if response.has_rolled_back {
        text += "\nthis cluster has rolled back to that source; any etcd that it mirrored before has stale data";
    }
    if response.compared_revision > 0 {
        text += &format!(
            "\nboth clusters were equal up to revision {} when they were compared {} s ago",
            response.compared_revision, response.compared_seconds_ago
        );
    }
    if response.direct_writes > 0 {
        text += &format!(
            "\nclients still write to the source cluster directly: {} writes, the last one {} s ago, key {:?}",
            response.direct_writes, response.direct_write_seconds_ago, response.direct_write_key
        );
    }
    for blocker in &response.blockers {
        text += &format!("\nproblem: {blocker}");
    }

    let rollback = response.rollback.as_ref().map(|progress| {
        json::Object::new()
            .text("step", &progress.step)
            .number("targetRevision", progress.target_revision)
            .end()
    });
    let json = json::response(response.header.as_ref())
        .text("stage", &response.stage)
        .number("sourceRevision", response.source_revision)
        .number("sourceClusterId", response.source_cluster_id)
        .texts("sourceEndpoints", &response.source_endpoints)
        .text("sourceError", &response.source_error)
        .boolean("hasRolledBack", response.has_rolled_back)
        .optional("rollback", rollback)
        .number("lastRevision", response.last_revision)
        .number("comparedRevision", response.compared_revision)
        .number("comparedSecondsAgo", response.compared_seconds_ago)
        .number("directWrites", response.direct_writes)
        .text("directWriteKey", &response.direct_write_key)
        .number("directWriteSecondsAgo", response.direct_write_seconds_ago)
        .texts("blockers", &response.blockers)
        .end();
    context.printer.summary_or_json(&text, &response, json)
}

/// Describes the progress of a rollback, or returns `None` if none is in progress.
fn describe_rollback(status: &MirrorStatusResponse) -> Option<String> {
    let progress = status.rollback.as_ref()?;
    // The rollback has succeeded, and is about to return.
    if status.stage == mirror_stage::MIRRORING {
        return None;
    }

    let mut text = format!("{}: {}", mirror_stage::ROLLING_BACK, progress.step);
    let reached = progress.target_revision;
    if reached > 0 {
        let revision = status.header.as_ref().map_or(0, |header| header.revision);
        let lag = revision - reached;
        text += &format!("; the new etcd is at revision {reached} of {revision}, {lag} behind");
    }
    Some(text)
}

fn describe_source(status: &MirrorStatusResponse) -> String {
    format!(
        "cluster {:x} at {}",
        status.source_cluster_id,
        status.source_endpoints.join(",")
    )
}

async fn cutover(context: Context) -> Result<(), Failure> {
    let client = connect_to_leader(&context).await?;
    let accept_direct_writers = context.arguments.boolean("accept-direct-writers");

    if context.arguments.boolean("dry-run") {
        // `--command-timeout` does not apply, because comparing the two clusters' key histories can
        // take a long time.
        let request = MirrorStatusRequest {
            check: true,
            accept_direct_writers,
        };
        let response = client.mirror().mirror_status(request).await?.into_inner();
        if !response.blockers.is_empty() {
            return Err(Failure::error(response.blockers.join("; ")));
        }
        let json = json::response(response.header.as_ref()).end();
        return context
            .printer
            .summary_or_json("ready to cut over", &response, json);
    }

    let request = CutoverRequest {
        max_pause_milliseconds: max_pause_milliseconds(&context),
        accept_data_loss: context.arguments.boolean("accept-data-loss"),
        accept_direct_writers,
    };
    let response = client.mirror().cutover(request).await?.into_inner();

    let pause = format_pause(response.pause_microseconds);
    let json = json::response(response.header.as_ref())
        .number("lastRevision", response.last_revision)
        .text("pause", &pause)
        .end();
    let text = format!(
        "this cluster is authoritative from revision {} on; writes were paused for {pause}",
        response.last_revision + 1
    );
    context.printer.summary_or_json(&text, &response, json)
}

async fn rollback(context: Context) -> Result<(), Failure> {
    let client = connect_to_leader(&context).await?;
    let status = read_status(client.clone()).await?;
    if status.stage == mirror_stage::MIRRORING {
        return Err(Failure::error("another cluster is already authoritative"));
    }
    if let Some(progress) = describe_rollback(&status) {
        return Err(Failure::error(format!(
            "already {progress}. See `mirror status` for the outcome; {KEEP_THE_TARGET}"
        )));
    }

    let mut cluster = client.cluster();
    let members = cluster.member_list(pb::MemberListRequest::default());
    let mut target_ids = BTreeSet::new();
    let mut targets = Vec::new();
    for member in client.with_timeout(members).await?.members {
        let url = member.client_ur_ls.first();
        let url =
            url.ok_or_else(|| Failure::error(format!("{} has no client URL", member.name)))?;
        let status =
            wait_for_rollback_target(&member.name, &context.client_for(url).await?).await?;
        target_ids.insert(status.source_cluster_id);
        targets.push(format!("{} has {}", member.name, describe_source(&status)));
    }
    if target_ids.len() > 1 {
        return Err(Failure::error(format!(
            "the members' --mirror-endpoints point to different clusters: {}",
            targets.join("; ")
        )));
    }

    let request = RollbackRequest {
        max_pause_milliseconds: max_pause_milliseconds(&context),
    };
    eprintln!(
        "Starting the rollback. Ctrl-C does not cancel it: the leader continues it, and \
         {KEEP_THE_TARGET}. `mirror status` shows the progress and the outcome."
    );
    let mut mirror = client.mirror();
    let response = tokio::select! {
        response = mirror.rollback(request) => response?.into_inner(),
        never = print_rollback_progress(&client) => match never {},
    };

    let pause = format_pause(response.pause_microseconds);
    let json = json::response(response.header.as_ref())
        .number("lastRevision", response.last_revision)
        .text("pause", &pause)
        .end();
    let text = format!(
        "the source cluster is authoritative from revision {} on, and this one mirrors it; writes were paused for {pause}",
        response.last_revision + 1
    );
    context.printer.summary_or_json(&text, &response, json)
}

async fn print_rollback_progress(leader: &Client) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let line = match read_status(leader.clone()).await {
            Ok(status) => describe_rollback(&status),
            Err(_) => Some("the leader did not report its progress".to_owned()),
        };
        if let Some(line) = line {
            eprintln!("{line}");
        }
    }
}

/// Waits until a member can reach the etcd cluster to roll back to. After the rollback, the member
/// needs that cluster to serve clients. Waiting lets the user start etcd just before the rollback,
/// so that no leases expire in etcd.
async fn wait_for_rollback_target(
    name: &str,
    member: &Client,
) -> Result<MirrorStatusResponse, Failure> {
    let mut has_warned = false;
    loop {
        let request = MirrorStatusRequest {
            check: true,
            ..MirrorStatusRequest::default()
        };
        let response = member.mirror().mirror_status(request).await?.into_inner();
        if response.source_revision > 0 {
            return Ok(response);
        }

        // Of the problems that block a cutover, only `NO_MIRROR_SOURCE` also blocks a rollback.
        if let Some(problem) = response
            .blockers
            .iter()
            .find(|text| text.as_str() == NO_MIRROR_SOURCE)
        {
            return Err(Failure::error(format!("{name}: {problem}")));
        }

        if !std::mem::replace(&mut has_warned, true) {
            eprintln!(
                "{name} cannot read from {}: {}. Start that cluster now. If it is running, check \
                 --mirror-user and --mirror-cacert of {name}. Ctrl-C is safe: the rollback has not started.",
                response.source_endpoints.join(","),
                response.source_error
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn max_pause_milliseconds(context: &Context) -> u64 {
    let max_pause = context.arguments.duration("max-pause").as_millis();
    u64::try_from(max_pause).unwrap_or(u64::MAX).max(1)
}

fn format_pause(microseconds: u64) -> String {
    let pause = Duration::from_micros(microseconds).as_nanos();
    format_duration(i64::try_from(pause).unwrap_or(i64::MAX))
}
