//! The `lease` commands.

use std::time::Duration;

use metastore_proto::LeaseId;
use metastore_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep, timeout_at};

use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::{ExitCode, Failure, status_text};
use crate::flags::boolean_flag;
use crate::output::{Format, hex_lease_id};
use crate::terminal::print_line;

/// Delay before a renewal is retried on another member.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["lease", "grant"],
        "<ttl>",
        "Grant a lease that expires after <ttl> seconds unless it is renewed",
        &[],
        |context| Box::pin(grant(context)),
    ),
    command(
        &["lease", "revoke"],
        "<leaseID>",
        "Revoke a lease, and delete its keys",
        &[],
        |context| Box::pin(revoke(context)),
    ),
    command(
        &["lease", "timetolive"],
        "<leaseID> [options]",
        "Show the remaining time to live of a lease",
        &[boolean_flag("keys", "Also show the keys of the lease")],
        |context| Box::pin(time_to_live(context)),
    ),
    command(&["lease", "list"], "", "List the leases", &[], |context| {
        Box::pin(list(context))
    }),
    command(
        &["lease", "keep-alive"],
        "[options] <leaseID>",
        "Renew a lease until interrupted",
        &[boolean_flag("once", "Renew once and exit")],
        |context| Box::pin(keep_alive(context)),
    ),
];

fn lease_id(context: &Context, subcommand: &str) -> Result<i64, Failure> {
    let usage_error = format!("lease {subcommand} needs one argument: the lease ID");
    let text = context.single_argument(&usage_error)?;
    i64::from_str_radix(&text.to_string_lossy(), 16).map_err(|error| {
        Failure::bad_args(format!("bad lease ID arg ({error}), expecting ID in Hex"))
    })
}

fn bad_connection(status: tonic::Status) -> Failure {
    Failure::new(ExitCode::BadConnection, status_text(&status))
}

async fn grant(context: Context) -> Result<(), Failure> {
    let ttl = context
        .single_argument("lease grant needs one argument: the TTL in seconds")?
        .to_string_lossy()
        .parse()
        .map_err(|error| Failure::bad_args(format!("bad TTL ({error})")))?;
    let client = context.client().await?;
    let request = pb::LeaseGrantRequest { ttl, id: 0 };
    let response = client
        .with_timeout(client.lease().lease_grant(request))
        .await
        .map_err(|failure| {
            Failure::error(format!("failed to grant lease ({})", failure.message))
        })?;
    context.printer.lease_grant(&response)
}

async fn revoke(context: Context) -> Result<(), Failure> {
    let id = lease_id(&context, "revoke")?;
    let client = context.client().await?;
    let request = pb::LeaseRevokeRequest { id };
    let response = client
        .with_timeout(client.lease().lease_revoke(request))
        .await
        .map_err(|failure| {
            Failure::error(format!("failed to revoke lease ({})", failure.message))
        })?;
    context
        .printer
        .lease_revoke(&format!("lease {} revoked", hex_lease_id(id)), &response)
}

async fn time_to_live(context: Context) -> Result<(), Failure> {
    let id = lease_id(&context, "timetolive")?;
    let keys = context.arguments.boolean("keys");
    let client = context.waiting_client().await?;
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let response = client
        .lease()
        .lease_time_to_live(request)
        .await
        .map_err(bad_connection)?
        .into_inner();
    context.printer.lease_time_to_live(&response, keys)
}

async fn list(context: Context) -> Result<(), Failure> {
    let client = context.waiting_client().await?;
    let response = client
        .lease()
        .lease_leases(pb::LeaseLeasesRequest {})
        .await
        .map_err(bad_connection)?
        .into_inner();
    context.printer.leases(&response)
}

async fn keep_alive(context: Context) -> Result<(), Failure> {
    let id = lease_id(&context, "keep-alive")?;
    if context.arguments.boolean("once") {
        let client = context.waiting_client().await?;
        client.wait_for_member().await;
        let response = client
            .channel
            .renew_lease(LeaseId(id), client.command_timeout);
        let response = response.await.map_err(bad_connection)?;
        if response.ttl <= 0 {
            return Err(Failure::new(
                ExitCode::BadConnection,
                "etcdserver: requested lease not found",
            ));
        }
        return context.printer.lease_keep_alive(&response);
    }

    let client = context.client().await?;
    // The lease's TTL is unknown until the first response, so assume that it equals clientv3's
    // first-keepalive timeout.
    let ttl = context.options.dial.dial_timeout + Duration::from_secs(1);
    let print_renewal = |response: &_| context.printer.lease_keep_alive(response);
    renew_until_expired(&client, id, Instant::now(), ttl, print_renewal).await?;
    if context.printer.format == Format::Simple {
        print_line(format!("lease {} expired or revoked.", hex_lease_id(id)));
    }
    Ok(())
}

/// Renews a lease until it expires or is revoked. The lease is also considered expired if no
/// renewal succeeds for a full TTL, initially measured from `since`.
///
/// # Errors
/// The first error of `on_renewal`, which is called with each response. Propagate it to `main`.
pub(super) async fn renew_until_expired(
    client: &Client,
    id: i64,
    since: Instant,
    mut ttl: Duration,
    on_renewal: impl Fn(&pb::LeaseKeepAliveResponse) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut deadline = since + ttl;
    loop {
        let renewal = async {
            loop {
                let sent_at = Instant::now();
                // Time out after half the TTL, so that if one member hangs, there is still time to
                // try another.
                match client.channel.renew_lease(LeaseId(id), ttl / 2).await {
                    Ok(response) => return (sent_at, response),
                    Err(_) => sleep(RETRY_INTERVAL).await,
                }
            }
        };

        let Ok((sent_at, response)) = timeout_at(deadline, renewal).await else {
            return Ok(());
        };
        if response.ttl <= 0 {
            return Ok(());
        }

        ttl = Duration::from_secs(response.ttl.unsigned_abs());
        deadline = sent_at + ttl;
        on_renewal(&response)?;
        // clientv3 renews at the same interval.
        sleep(ttl / 3).await;
    }
}
