//! The `member` commands.

use metastore_network::ListenUrl;
use metastore_proto::etcdserverpb as pb;

use super::key_value::is_serializable;
use super::{Command, Context, command};
use crate::failure::Failure;
use crate::flags::{Kind, boolean_flag, flag, text, text_flag};
use crate::output::{Format, json};
use crate::quote::quote;
use crate::terminal::print_line;

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["member", "add"],
        "<memberName> [options]",
        "Add a member, and print the settings to start it with",
        &[
            text_flag("peer-urls", "Comma-separated peer URLs of the new member"),
            boolean_flag(
                "learner",
                "Add the member as a learner, so that it catches up before it counts towards the quorum",
            ),
        ],
        |context| Box::pin(add(context)),
    ),
    command(
        &["member", "remove"],
        "<memberID>",
        "Remove a member permanently",
        &[],
        |context| Box::pin(remove(context)),
    ),
    command(
        &["member", "update"],
        "<memberID> [options]",
        "Change the peer URLs of a member",
        &[text_flag("peer-urls", "Comma-separated new peer URLs")],
        |context| Box::pin(update(context)),
    ),
    command(
        &["member", "list"],
        "",
        "List the members",
        &[flag(
            "consistency",
            Kind::Text,
            "l",
            "Read consistency: l (linearizable) or s (serializable, which works without a leader)",
        )],
        |context| Box::pin(list(context)),
    ),
    command(
        &["member", "promote"],
        "<memberID>",
        "Promote a caught-up learner to a voter",
        &[],
        |context| Box::pin(promote(context)),
    ),
];

fn member_id(context: &Context) -> Result<u64, Failure> {
    let text = context.single_argument("the member ID is missing")?;
    u64::from_str_radix(&text.to_string_lossy(), 16).map_err(|error| {
        Failure::bad_args(format!("bad member ID arg ({error}), expecting ID in Hex"))
    })
}

/// Validates `--peer-urls` on the client, as clientv3 does. An etcd server accepts a malformed URL
/// in a `MemberUpdate` request, and the other members then crash at every start.
fn peer_urls(context: &Context) -> Result<Vec<String>, Failure> {
    let urls = context.arguments.text("peer-urls");
    if urls.is_empty() {
        return Err(Failure::bad_args("member peer urls not provided"));
    }

    ListenUrl::parse_list(urls).map_err(Failure::error)?;
    Ok(urls.split(',').map(str::to_owned).collect())
}

fn cluster_id(header: Option<&pb::ResponseHeader>) -> u64 {
    header.map_or(0, |header| header.cluster_id)
}

async fn add(context: Context) -> Result<(), Failure> {
    let name = match context.arguments.positional.as_slice() {
        [] => return Err(Failure::bad_args("member name not provided")),
        [name] => text(name)?,
        several => {
            let hints: String = several
                .iter()
                .map(|argument| argument.to_string_lossy())
                .filter(|argument| argument.to_lowercase().starts_with("http"))
                .map(|url| format!(", did you mean --peer-urls={url}"))
                .collect();
            return Err(Failure::bad_args(format!("too many arguments{hints}")));
        }
    };
    let peer_ur_ls = peer_urls(&context)?;

    let client = context.client().await?;
    let request = pb::MemberAddRequest {
        peer_ur_ls,
        is_learner: context.arguments.boolean("learner"),
    };
    let response = client
        .with_timeout(client.cluster().member_add(request))
        .await?;

    let new_member = response.member.clone().unwrap_or_default();
    let role = if new_member.is_learner {
        " as learner "
    } else {
        " "
    };
    let summary = format!(
        "Member {:16x} added{role}to cluster {:16x}",
        new_member.id,
        cluster_id(response.header.as_ref())
    );
    let json = json::members(
        response.header.as_ref(),
        response.member.as_ref(),
        &response.members,
        context.printer.hex,
    );
    context.printer.summary_or_json(&summary, &response, json)?;

    if context.printer.format == Format::Simple {
        let cluster: Vec<_> = response
            .members
            .iter()
            .flat_map(|member| {
                let name = if member.id == new_member.id {
                    name
                } else {
                    &member.name
                };
                member
                    .peer_ur_ls
                    .iter()
                    .map(move |url| format!("{name}={url}"))
            })
            .collect();

        let quoted = |text: &str| quote(text.as_bytes());
        print_line(format!("\nETCD_NAME={}", quoted(name)));
        print_line(format!(
            "ETCD_INITIAL_CLUSTER={}",
            quoted(&cluster.join(","))
        ));
        print_line(format!(
            "ETCD_INITIAL_ADVERTISE_PEER_URLS={}",
            quoted(context.arguments.text("peer-urls"))
        ));
        print_line("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }
    Ok(())
}

async fn remove(context: Context) -> Result<(), Failure> {
    let id = member_id(&context)?;
    let client = context.client().await?;
    let request = pb::MemberRemoveRequest { id };
    let response = client
        .with_timeout(client.cluster().member_remove(request))
        .await?;
    let cluster = cluster_id(response.header.as_ref());
    let summary = format!("Member {id:16x} removed from cluster {cluster:16x}");
    let json = json::members(
        response.header.as_ref(),
        None,
        &response.members,
        context.printer.hex,
    );
    context.printer.summary_or_json(&summary, &response, json)
}

async fn update(context: Context) -> Result<(), Failure> {
    let id = member_id(&context)?;
    let peer_ur_ls = peer_urls(&context)?;
    let client = context.client().await?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls };
    let response = client
        .with_timeout(client.cluster().member_update(request))
        .await?;
    let cluster = cluster_id(response.header.as_ref());
    let summary = format!("Member {id:16x} updated in cluster {cluster:16x}");
    let json = json::members(
        response.header.as_ref(),
        None,
        &response.members,
        context.printer.hex,
    );
    context.printer.summary_or_json(&summary, &response, json)
}

async fn promote(context: Context) -> Result<(), Failure> {
    let id = member_id(&context)?;
    let client = context.client().await?;
    let request = pb::MemberPromoteRequest { id };
    let response = client
        .with_timeout(client.cluster().member_promote(request))
        .await?;
    let cluster = cluster_id(response.header.as_ref());
    let summary = format!("Member {id:16x} promoted in cluster {cluster:16x}");
    let json = json::members(
        response.header.as_ref(),
        None,
        &response.members,
        context.printer.hex,
    );
    context.printer.summary_or_json(&summary, &response, json)
}

async fn list(context: Context) -> Result<(), Failure> {
    let linearizable = !is_serializable(context.arguments.text("consistency"))?;
    let client = context.client().await?;
    let request = pb::MemberListRequest { linearizable };
    let response = client
        .with_timeout(client.cluster().member_list(request))
        .await?;
    context.printer.member_list(&response)
}
