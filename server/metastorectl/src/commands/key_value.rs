//! The `get`, `put`, `del` and `compaction` commands.

use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use tokio_stream::StreamExt;

use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::{ExitCode, Failure};
use crate::flags::{Arguments, FlagSpec, Kind, boolean_flag, flag, number_flag, text_flag};
use crate::keys;
use crate::output::Format;
use crate::progress;
use crate::quote::quote;
use crate::terminal::{argument_or_stdin, print_line};

/// The grace period in which the user can interrupt an accidental range deletion.
const RANGE_DELETION_DELAY: Duration = Duration::from_secs(2);

pub(super) const GET_FLAGS: &[FlagSpec] = &[
    flag(
        "consistency",
        Kind::Text,
        "l",
        "Read consistency: l (linearizable) or s (serializable, which is faster but may return stale data)",
    ),
    text_flag("order", "Sort order: ASCEND (default) or DESCEND"),
    text_flag(
        "sort-by",
        "Sort target: KEY (default), VALUE, VERSION, CREATE or MODIFY",
    ),
    number_flag("limit", "Maximum number of keys. 0 means no limit"),
    boolean_flag("prefix", "Read all keys with the prefix <key>"),
    boolean_flag("from-key", "Read all keys greater than or equal to <key>"),
    number_flag("rev", "Revision to read at. 0 means the latest"),
    boolean_flag("keys-only", "Show keys without values"),
    boolean_flag(
        "count-only",
        "Show only the number of keys. Requires -w fields",
    ),
    boolean_flag(
        "print-value-only",
        "Show values without keys. Requires -w simple",
    ),
    number_flag("min-create-rev", "Skip keys created before this revision"),
    number_flag("max-create-rev", "Skip keys created after this revision"),
    number_flag(
        "min-mod-rev",
        "Skip keys last modified before this revision",
    ),
    number_flag("max-mod-rev", "Skip keys last modified after this revision"),
    boolean_flag(
        "stream",
        "Stream the response in chunks, for ranges that are too large for one message",
    ),
];

pub(super) const PUT_FLAGS: &[FlagSpec] = &[
    flag(
        "lease",
        Kind::Text,
        "0",
        "ID of the lease to attach, in hexadecimal",
    ),
    boolean_flag("prev-kv", "Show the previous value"),
    boolean_flag("ignore-value", "Keep the value, to change only the lease"),
    boolean_flag("ignore-lease", "Keep the lease, to change only the value"),
];

pub(super) const DEL_FLAGS: &[FlagSpec] = &[
    boolean_flag("prefix", "Delete all keys with the prefix <key>"),
    boolean_flag("prev-kv", "Show the deleted keys and values"),
    boolean_flag("from-key", "Delete all keys greater than or equal to <key>"),
    boolean_flag(
        "range",
        "Delete a range at once, without the warning and the two-second delay in which you can cancel",
    ),
];

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["get"],
        "[options] <key> [range_end]",
        "Read a key, or the range [key, range_end)",
        GET_FLAGS,
        |context| Box::pin(get(context)),
    ),
    command(
        &["put"],
        "[options] <key> [value]",
        "Write a key. Without [value], the value is read from stdin",
        PUT_FLAGS,
        |context| Box::pin(put(context)),
    ),
    command(
        &["del"],
        "[options] <key> [range_end]",
        "Delete a key, or the range [key, range_end)",
        DEL_FLAGS,
        |context| Box::pin(del(context)),
    ),
    command(
        &["compaction"],
        "[options] <revision>",
        "Compact the history up to a revision",
        &[boolean_flag(
            "physical",
            "Wait until the old versions are deleted from the disk",
        )],
        |context| Box::pin(compaction(context)),
    ),
];

/// Parses `--consistency`.
///
/// # Errors
/// A [`Failure`] if the value is neither `l` nor `s`.
pub(super) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "s" => Ok(true),
        "l" => Ok(false),
        other => Err(Failure::new(
            ExitCode::BadFeature,
            format!("unknown consistency flag {other:?}"),
        )),
    }
}

const PREFIX_WITH_FROM_KEY_ERROR: &str = "--prefix and --from-key are mutually exclusive";
const UNEXPECTED_RANGE_END_ERROR: &str = "--prefix and --from-key take one key and no range end";

/// Builds the request for `get`. Also used by `txn`.
pub(super) fn get_request(arguments: &Arguments) -> Result<pb::RangeRequest, Failure> {
    let prefix = arguments.boolean("prefix");
    let from_key = arguments.boolean("from-key");
    let Some(key) = arguments.positional.first() else {
        return Err(Failure::bad_args("usage: get [options] <key> [range_end]"));
    };
    if prefix && from_key {
        return Err(Failure::bad_args(PREFIX_WITH_FROM_KEY_ERROR));
    }
    if arguments.boolean("keys-only") && arguments.boolean("count-only") {
        return Err(Failure::bad_args(
            "--keys-only and --count-only are mutually exclusive",
        ));
    }

    let serializable = is_serializable(arguments.text("consistency"))?;
    let end = arguments.positional.get(1);
    if end.is_some() && (prefix || from_key) {
        return Err(Failure::bad_args(UNEXPECTED_RANGE_END_ERROR));
    }

    let (key, range_end) = keys::range(key.as_bytes(), end, prefix, from_key);
    let (sort_target, sort_order) = parse_sort(arguments.text("sort-by"), arguments.text("order"))?;

    let revision_flag = |name: &str| arguments.number(name).max(0);
    for (low, high) in [
        ("min-create-rev", "max-create-rev"),
        ("min-mod-rev", "max-mod-rev"),
    ] {
        if revision_flag(high) > 0 && revision_flag(low) > revision_flag(high) {
            return Err(Failure::new(
                ExitCode::BadFeature,
                format!(
                    "{low}(={}) > {high}(={})",
                    revision_flag(low),
                    revision_flag(high)
                ),
            ));
        }
    }

    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: arguments.number("limit"),
        revision: revision_flag("rev"),
        sort_order,
        sort_target,
        serializable,
        keys_only: arguments.boolean("keys-only"),
        count_only: arguments.boolean("count-only"),
        min_mod_revision: revision_flag("min-mod-rev"),
        max_mod_revision: revision_flag("max-mod-rev"),
        min_create_revision: revision_flag("min-create-rev"),
        max_create_revision: revision_flag("max-create-rev"),
    })
}

fn parse_sort(target: &str, order: &str) -> Result<(i32, i32), Failure> {
    use pb::range_request::{SortOrder, SortTarget};

    let mut sort_order = match order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => {
            return Err(Failure::new(
                ExitCode::BadFeature,
                format!("bad sort order {order}"),
            ));
        }
    };

    let sort_target = match target.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => {
            return Err(Failure::new(
                ExitCode::BadFeature,
                format!("bad sort target {target}"),
            ));
        }
    };

    // The server returns keys in ascending order by default, so, like clientv3, do not request a
    // sort.
    if sort_target == SortTarget::Key && sort_order == SortOrder::Ascend {
        sort_order = SortOrder::None;
    }
    Ok((sort_target as i32, sort_order as i32))
}

async fn get(mut context: Context) -> Result<(), Failure> {
    let request = get_request(&context.arguments)?;
    let client = context.client().await?;
    let response = if context.arguments.boolean("stream") {
        get_streamed(&client, request).await?
    } else {
        client.with_timeout(client.kv().range(request)).await?
    };
    if context.arguments.boolean("count-only") && context.printer.format != Format::Fields {
        return Err(Failure::bad_args("--count-only needs --write-out=fields"));
    }
    if context.arguments.boolean("print-value-only") {
        if context.printer.format != Format::Simple {
            return Err(Failure::bad_args(
                "--print-value-only needs --write-out=simple",
            ));
        }
        context.printer.value_only = true;
    }
    context.printer.range(&response)
}

/// Merges the chunks of a `RangeStream`.
async fn get_streamed(
    client: &Client,
    request: pb::RangeRequest,
) -> Result<pb::RangeResponse, Failure> {
    let collect = async {
        let mut chunks = client.kv().range_stream(request).await?.into_inner();
        let mut merged = pb::RangeResponse::default();
        while let Some(chunk) = chunks.next().await {
            let Some(chunk) = chunk?.range_response else {
                continue;
            };
            merged.kvs.extend(chunk.kvs);
            merged.header = chunk.header.or(merged.header);
            merged.more = chunk.more;
            merged.count = chunk.count;
        }
        Ok(tonic::Response::new(merged))
    };
    client.with_timeout(collect).await
}

/// Builds the request for `put`. Also used by `txn`.
pub(super) fn put_request(arguments: &Arguments) -> Result<pb::PutRequest, Failure> {
    const USAGE_ERROR: &str = "put needs a key and a value; the value can come from standard input";
    let Some(key) = arguments.positional.first() else {
        return Err(Failure::bad_args(USAGE_ERROR));
    };
    let ignore_value = arguments.boolean("ignore-value");
    if ignore_value && arguments.positional.len() > 1 {
        return Err(Failure::bad_args(
            "--ignore-value takes a key without a value",
        ));
    }
    let value = if ignore_value {
        Vec::new()
    } else {
        argument_or_stdin(arguments.positional.get(1))
            .ok_or_else(|| Failure::bad_args(USAGE_ERROR))?
    };
    let lease = i64::from_str_radix(arguments.text("lease"), 16).map_err(|error| {
        Failure::bad_args(format!("bad lease ID ({error}), expecting ID in Hex"))
    })?;
    Ok(pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: value.into(),
        lease,
        prev_kv: arguments.boolean("prev-kv"),
        ignore_value,
        ignore_lease: arguments.boolean("ignore-lease"),
    })
}

async fn put(context: Context) -> Result<(), Failure> {
    let request = put_request(&context.arguments)?;
    let client = context.client().await?;
    let response = client.with_timeout(client.kv().put(request)).await?;
    context.printer.put(&response)
}

/// Builds the request for `del`. Also used by `txn`.
///
/// A second argument may be the rest of a key with an unquoted space. So unless `--range` is given,
/// this warns and blocks for [`RANGE_DELETION_DELAY`], in which the user can interrupt the command.
pub(super) fn del_request(arguments: &Arguments) -> Result<pb::DeleteRangeRequest, Failure> {
    let prefix = arguments.boolean("prefix");
    let from_key = arguments.boolean("from-key");
    let (key, end) = match arguments.positional.as_slice() {
        [key] => (key, None),
        [key, end] => (key, Some(end)),
        _ => {
            return Err(Failure::bad_args("usage: del [options] <key> [range_end]"));
        }
    };
    if prefix && from_key {
        return Err(Failure::bad_args(PREFIX_WITH_FROM_KEY_ERROR));
    }
    if end.is_some() && (prefix || from_key) {
        return Err(Failure::bad_args(UNEXPECTED_RANGE_END_ERROR));
    }

    if let Some(end) = end
        && !arguments.boolean("range")
    {
        eprintln!(
            "Warning: in 2 seconds all keys from {} up to {} will be deleted. Press Ctrl+C to cancel. --range skips this delay.",
            quote(key.as_bytes()),
            quote(end.as_bytes())
        );
        std::thread::sleep(RANGE_DELETION_DELAY);
    }

    let (key, range_end) = keys::range(key.as_bytes(), end, prefix, from_key);
    Ok(pb::DeleteRangeRequest {
        key,
        range_end,
        prev_kv: arguments.boolean("prev-kv"),
    })
}

async fn del(context: Context) -> Result<(), Failure> {
    let request = del_request(&context.arguments)?;
    let client = context.client().await?;
    let response = client
        .with_timeout(client.kv().delete_range(request))
        .await?;
    context.printer.delete_range(&response)
}

async fn compaction(context: Context) -> Result<(), Failure> {
    let revision = context.single_argument("compaction needs one argument: the revision")?;
    let revision = revision.to_string_lossy();
    let revision: i64 = revision
        .parse()
        .map_err(|error| Failure::error(format!("{revision:?}: {error}")))?;
    let physical = context.arguments.boolean("physical");
    let mut client = context.client().await?;
    if physical {
        client = client.with_command_timeout(context.long_call_timeout());
    }

    let request = pb::CompactionRequest { revision, physical };
    let spinner = progress::spinner("Compacting");
    client.with_timeout(client.kv().compact(request)).await?;
    drop(spinner);
    print_line(format!("compacted revision {revision}"));
    Ok(())
}
