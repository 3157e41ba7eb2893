//! `endpoint health`, `endpoint status` and `endpoint hashkv`.

use std::time::Instant;

use futures::future::join_all;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::format_duration;

use super::{Command, Context, command};
use crate::client::{Client, ClientOptions};
use crate::failure::Failure;
use crate::flags::{FlagSpec, boolean_flag, number_flag};
use crate::output::EndpointHealth;
use crate::output::simple::alarm_name;
use crate::progress;

/// `--cluster`, shared by the commands that can run against all members.
pub(super) const CLUSTER_FLAG: FlagSpec = boolean_flag(
    "cluster",
    "Use the endpoints of all members instead of --endpoints",
);

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["endpoint", "health"],
        "",
        "Check that each endpoint serves a linearizable read and has no alarm",
        &[CLUSTER_FLAG],
        |context| Box::pin(health(context)),
    ),
    command(
        &["endpoint", "status"],
        "",
        "Show version, size, leader and Raft index of each endpoint",
        &[CLUSTER_FLAG],
        |context| Box::pin(status(context)),
    ),
    command(
        &["endpoint", "hashkv"],
        "",
        "Show the hash of each endpoint's key history. At equal revisions and compact revisions, the hashes must match",
        &[
            CLUSTER_FLAG,
            number_flag("rev", "Revision to hash up to. 0 means the latest"),
        ],
        |context| Box::pin(hash_kv(context)),
    ),
];

/// Returns `--endpoints`, or with `--cluster` the client URLs of all members.
///
/// # Errors
/// A [`Failure`] if the members cannot be listed.
pub(super) async fn endpoints(context: &Context) -> Result<Vec<String>, Failure> {
    if !context.arguments.boolean("cluster") {
        return Ok(context.options.endpoints.clone());
    }
    let client = context.client().await?;
    let request = pb::MemberListRequest { linearizable: true };
    let response = client
        .with_timeout(client.cluster().member_list(request))
        .await
        .map_err(|failure| {
            Failure::error(format!("cannot list the members: {}", failure.message))
        })?;
    Ok(response
        .members
        .into_iter()
        .flat_map(|member| member.client_ur_ls)
        .collect())
}

async fn health(context: Context) -> Result<(), Failure> {
    let endpoints = endpoints(&context).await?;
    let checks = endpoints
        .iter()
        .map(|endpoint| check_health(endpoint, &context.options));
    let results = join_all(checks).await;
    context.printer.endpoint_health(&results)?;
    if results.iter().any(|health| !health.error.is_empty()) {
        return Err(Failure::error("unhealthy cluster"));
    }
    Ok(())
}

async fn check_health(endpoint: &str, options: &ClientOptions) -> EndpointHealth {
    let mut took = String::new();
    let result = probe(&options.with_endpoint(endpoint), &mut took).await;
    let error = result
        .err()
        .map(|failure| failure.message)
        .unwrap_or_default();
    EndpointHealth {
        endpoint: endpoint.to_owned(),
        took,
        error,
    }
}

/// Checks that an endpoint serves a read and has no alarm. Sets `took` to the duration of the read.
async fn probe(options: &ClientOptions, took: &mut String) -> Result<(), Failure> {
    let client = Client::connect(options).await?;
    let started = Instant::now();
    let request = pb::RangeRequest {
        key: "health".into(),
        ..Default::default()
    };
    let read = client.with_timeout(client.kv().range(request)).await;
    *took = format_duration(i64::try_from(started.elapsed().as_nanos()).unwrap_or(i64::MAX));

    match read {
        Ok(_) => {}
        // As in etcdctl, a permission error still counts as healthy, because the member processed
        // the request.
        Err(failure) if failure.is(EtcdError::PermissionDenied) => {}
        Err(failure) => return Err(failure),
    }

    let alarms = client
        .with_timeout(client.maintenance().alarm(pb::AlarmRequest::default()))
        .await;
    let alarms = alarms
        .map_err(|_| Failure::error("Unable to fetch the alarm list"))?
        .alarms;

    if alarms.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = alarms.iter().map(|alarm| alarm_name(alarm.alarm)).collect();
    Err(Failure::error(format!(
        "Active Alarm(s): {} ",
        names.join(" ")
    )))
}

async fn status(context: Context) -> Result<(), Failure> {
    let mut responses = Vec::new();
    let mut failed = false;
    for endpoint in endpoints(&context).await? {
        let response = async { context.client_for(&endpoint).await?.status().await }.await;
        match response {
            Ok(response) => responses.push((endpoint, response)),
            Err(failure) => {
                failed = true;
                eprintln!("cannot get the status of {endpoint}: {}", failure.message);
            }
        }
    }
    context.printer.endpoint_status(&responses)?;
    if failed {
        Err(Failure::silent(1))
    } else {
        Ok(())
    }
}

async fn hash_kv(context: Context) -> Result<(), Failure> {
    let mut responses = Vec::new();
    let mut last_failure = None;
    let revision = context.arguments.number("rev");
    for endpoint in endpoints(&context).await? {
        let hash = async {
            let client = context.client_for(&endpoint).await?;
            let client = client.with_command_timeout(context.long_call_timeout());
            let _spinner = progress::spinner(format!("Hashing {endpoint}"));
            let request = pb::HashKvRequest { revision };
            client
                .with_timeout(client.maintenance().hash_kv(request))
                .await
        };
        match hash.await {
            Ok(response) => responses.push((endpoint, response)),
            Err(failure) => {
                eprintln!("cannot get the hash of {endpoint}: {}", failure.message);
                last_failure = Some(failure);
            }
        }
    }
    context.printer.endpoint_hash_kv(&responses)?;
    last_failure.map_or(Ok(()), Err)
}
