//! The `alarm`, `defrag`, `scrub`, `move-leader`, `snapshot` and `downgrade` commands.

use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::format_duration;
use metastore_proto::v1::ScrubRequest;
use pb::alarm_request::AlarmAction;
use pb::downgrade_request::DowngradeAction;
use tokio_stream::StreamExt;

use super::endpoint::{CLUSTER_FLAG, endpoints};
use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::{ExitCode, Failure};
use crate::flags::text;
use crate::output::json;
use crate::progress;
use crate::terminal::print_line;

/// Length of the checksum at the end of a snapshot (SHA-256).
const CHECKSUM_BYTES: u64 = 32;
/// The length of a snapshot without its checksum is a multiple of this.
const ALIGNMENT_BYTES: u64 = 512;

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["alarm", "list"],
        "",
        "List the alarms. NOSPACE: the store is full. CORRUPT: members have inconsistent data",
        &[],
        |context| Box::pin(alarms(context, AlarmAction::Get)),
    ),
    command(
        &["alarm", "disarm"],
        "",
        "Disarm all alarms. Free some space first, or NOSPACE is raised again",
        &[],
        |context| Box::pin(alarms(context, AlarmAction::Deactivate)),
    ),
    command(
        &["defrag"],
        "",
        "Reclaim the disk space of deleted data on each endpoint",
        &[CLUSTER_FLAG],
        |context| Box::pin(defrag(context)),
    ),
    command(
        &["scrub"],
        "",
        "Verify the checksums of all stored data on each endpoint, and wait for the result",
        &[CLUSTER_FLAG],
        |context| Box::pin(scrub(context)),
    ),
    command(
        &["move-leader"],
        "<transferee-member-id>",
        "Transfer leadership to another member. --endpoints must include the current leader",
        &[],
        |context| Box::pin(move_leader(context)),
    ),
    command(
        &["snapshot", "save"],
        "<filename>",
        "Save a snapshot of the store to a file",
        &[],
        |context| Box::pin(save_snapshot(context)),
    ),
    command(
        &["downgrade", "validate"],
        "<TARGET_VERSION>",
        "Check whether the cluster can be downgraded to an older version",
        &[],
        |context| Box::pin(downgrade(context, DowngradeAction::Validate)),
    ),
    command(
        &["downgrade", "enable"],
        "<TARGET_VERSION>",
        "Start a downgrade to the previous minor version",
        &[],
        |context| Box::pin(downgrade(context, DowngradeAction::Enable)),
    ),
    command(
        &["downgrade", "cancel"],
        "",
        "Cancel a downgrade",
        &[],
        |context| Box::pin(downgrade(context, DowngradeAction::Cancel)),
    ),
];

async fn alarms(context: Context, action: AlarmAction) -> Result<(), Failure> {
    let name = match action {
        AlarmAction::Get => "list",
        _ => "disarm",
    };
    if context.argument_count() != 0 {
        return Err(Failure::bad_args(format!(
            "alarm {name} takes no arguments"
        )));
    }

    let client = context.client().await?;
    let call = async |action: AlarmAction, member_id, alarm| {
        let request = pb::AlarmRequest {
            action: action as i32,
            member_id,
            alarm,
        };
        client
            .with_timeout(client.maintenance().alarm(request))
            .await
    };

    let list_response = call(AlarmAction::Get, 0, 0).await?;
    if action == AlarmAction::Get {
        return context.printer.alarms(&list_response);
    }

    // Like clientv3, disarm each alarm separately and merge the responses.
    let mut merged_response = pb::AlarmResponse::default();
    for alarm in list_response.alarms {
        let response = call(action, alarm.member_id, alarm.alarm).await?;
        merged_response.alarms.extend(response.alarms);
    }
    context.printer.alarms(&merged_response)
}

async fn defrag(context: Context) -> Result<(), Failure> {
    let mut failed = false;
    for endpoint in endpoints(&context).await? {
        let started = Instant::now();
        let defragment = async {
            let client = context.client_for(&endpoint).await?;
            let client = client.with_command_timeout(context.long_call_timeout());
            let _spinner = progress::spinner(format!("Defragmenting {endpoint}"));
            client
                .with_timeout(
                    client
                        .maintenance()
                        .defragment(pb::DefragmentRequest::default()),
                )
                .await
        };
        let response = defragment.await;
        let took = format_duration(i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX));

        match response {
            Ok(_) => print_line(format!(
                "Finished defragmenting etcd member[{endpoint}]. took {took}"
            )),
            Err(failure) => {
                failed = true;
                eprintln!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({})",
                    failure.message
                );
            }
        }
    }

    if failed {
        Err(Failure::silent(1))
    } else {
        Ok(())
    }
}

/// Scrubs each endpoint. `--command-timeout` does not limit a scrub, whose duration depends on the
/// amount of data.
async fn scrub(context: Context) -> Result<(), Failure> {
    let mut result = Ok(());
    for endpoint in endpoints(&context).await? {
        let scrub = async {
            let client = context.client_for(&endpoint).await?;
            // Fail early if the endpoint does not respond.
            client.status().await?;
            let _spinner = progress::spinner(format!("Scrubbing {endpoint}"));
            Ok::<_, Failure>(client.storage().scrub(ScrubRequest {}).await?.into_inner())
        };
        match scrub.await {
            Ok(response) if response.corruption.is_empty() => {
                print_line(format!("Scrubbed member[{endpoint}]: no corruption found"));
                continue;
            }
            Ok(response) => {
                eprintln!(
                    "Found corruption on member[{endpoint}]: {}",
                    response.corruption
                )
            }
            Err(failure) => eprintln!("Failed to scrub member[{endpoint}]: {}", failure.message),
        }
        result = Err(Failure::silent(1));
    }
    result
}

async fn move_leader(context: Context) -> Result<(), Failure> {
    let target =
        context.single_argument("move-leader needs one argument: the ID of the new leader")?;
    let target_id = u64::from_str_radix(&target.to_string_lossy(), 16)
        .map_err(|error| Failure::bad_args(format!("{target:?}: {error}")))?;
    for endpoint in &context.options.endpoints {
        let client = context.client_for(endpoint).await?;
        let status = client.status().await?;
        let member_id = status.header.as_ref().map_or(0, |header| header.member_id);
        if member_id != status.leader {
            continue;
        }
        let request = pb::MoveLeaderRequest {
            target_id,
            ..Default::default()
        };
        let response = client
            .with_timeout(client.maintenance().move_leader(request))
            .await?;
        let json = json::response(response.header.as_ref()).end();
        let summary = format!("Leadership transferred from {member_id:x} to {target_id:x}");
        return context.printer.summary_or_json(&summary, &response, json);
    }
    Err(Failure::bad_args(format!(
        "no leader endpoint given at [{}]",
        context.options.endpoints.join(" ")
    )))
}

/// A temporary file that is removed on drop, unless `is_persisted` is set.
struct PartialFile {
    path: PathBuf,
    is_persisted: bool,
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.is_persisted {
            // The file may not exist yet.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

async fn save_snapshot(context: Context) -> Result<(), Failure> {
    let path = context.single_argument("snapshot save needs one argument: the file")?;
    if context.options.endpoints.len() != 1 {
        return Err(Failure::new(
            ExitCode::Interrupted,
            format!(
                "snapshot save needs exactly one endpoint, not [{}]",
                context.options.endpoints.join(" ")
            ),
        ));
    }
    let has_deadline = context.arguments.is_set("command-timeout");
    let client = if has_deadline {
        context.client().await?
    } else {
        context.waiting_client().await?
    };
    let saving = save_stream(&client, Path::new(path));
    // Apply `--command-timeout` only if the user has set it, because saving a large snapshot takes
    // a long time.
    let version = if has_deadline {
        tokio::time::timeout(client.command_timeout, saving)
            .await
            .unwrap_or_else(|_| Err(Failure::error("context deadline exceeded")))
    } else {
        saving.await
    }
    .map_err(|failure| Failure::new(ExitCode::Interrupted, failure.message))?;
    print_line([b"Snapshot saved at ", path.as_bytes()].concat());
    if !version.is_empty() {
        print_line(format!("Server version {version}"));
    }
    Ok(())
}

/// Receives a snapshot into `<path>.part` and renames it once it is synced. Returns the server's
/// version.
async fn save_stream(client: &Client, path: &Path) -> Result<String, Failure> {
    let mut part_path = path.as_os_str().to_owned();
    part_path.push(".part");
    let mut part = PartialFile {
        path: part_path.into(),
        is_persisted: false,
    };
    let open_error = |error: std::io::Error| {
        Failure::new(
            ExitCode::Io,
            format!("could not open {} ({error})", part.path.display()),
        )
    };
    let mut file = open_private(&part.path).map_err(open_error)?;

    let mut blobs = client
        .maintenance()
        .snapshot(pb::SnapshotRequest {})
        .await?
        .into_inner();

    let mut version = String::new();
    let progress = progress::bytes();
    let mut bytes = 0;
    while let Some(blob) = blobs.next().await {
        let blob = blob?;
        file.write_all(&blob.blob)?;
        bytes += blob.blob.len() as u64;
        progress.set_length(bytes.saturating_add(blob.remaining_bytes));
        progress.set_position(bytes);
        version = blob.version;
    }

    if bytes % ALIGNMENT_BYTES != CHECKSUM_BYTES {
        return Err(Failure::error(format!(
            "sha256 checksum not found [bytes: {bytes}]"
        )));
    }

    file.sync_all()?;
    metastore_disk::durable_rename(&part.path, path)?;
    part.is_persisted = true;
    Ok(version)
}

/// Creates a file that only its owner can read, because a snapshot contains all values.
fn open_private(path: &Path) -> std::io::Result<std::fs::File> {
    use std::os::unix::fs::OpenOptionsExt;
    std::fs::OpenOptions::new()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(path)
}

async fn downgrade(context: Context, action: DowngradeAction) -> Result<(), Failure> {
    let version = match (action, context.arguments.positional.as_slice()) {
        (DowngradeAction::Cancel, _) => String::new(),
        (_, []) => return Err(Failure::bad_args("TARGET_VERSION not provided")),
        (_, [version]) if version.is_empty() => {
            return Err(Failure::bad_args("target version not provided"));
        }
        (_, [version]) => text(version)?.to_owned(),
        _ => return Err(Failure::bad_args("too many arguments")),
    };
    let client = context.client().await?;
    let request = pb::DowngradeRequest {
        action: action as i32,
        version,
    };
    let response = client
        .with_timeout(client.maintenance().downgrade(request))
        .await?;
    let name = action.as_str_name().to_lowercase();
    let json = json::response(response.header.as_ref())
        .text("version", &response.version)
        .end();
    let summary = format!(
        "Downgrade {name} success, cluster version {}",
        response.version
    );
    context.printer.summary_or_json(&summary, &response, json)
}
