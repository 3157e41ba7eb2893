//! `lock` and `elect`. They follow clientv3's recipes, so they interoperate with etcdctl.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::time::Duration;

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::mvccpb::event::EventType;
use metastore_revision_model::prefix_end;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::lease::renew_until_expired;
use super::{Command, Context, command};
use crate::client::Client;
use crate::failure::Failure;
use crate::flags::{Kind, boolean_flag, flag};
use crate::output::decode_pair;
use crate::watch::Watch;

/// clientv3's default TTL of a session.
const SESSION_TTL_SECONDS: i64 = 60;

pub(super) const COMMANDS: &[Command] = &[
    command(
        &["lock"],
        "<lockname> [exec-command arg1 arg2 ...]",
        "Acquire a lock, and hold it until interrupted or until the command exits",
        &[flag(
            "ttl",
            Kind::Signed,
            "10",
            "Session TTL in seconds. The lock is released this long after the process dies. 0 means 60",
        )],
        |context| Box::pin(lock(context)),
    ),
    command(
        &["elect"],
        "<election-name> [proposal]",
        "Campaign in an election, and lead until interrupted",
        &[boolean_flag(
            "listen",
            "Observe the election: print the current leader and every change",
        )
        .short('l')],
        |context| Box::pin(elect(context)),
    ),
];

/// A lease that is renewed while the session lives.
struct Session {
    lease: i64,
    keep_alive_task: JoinHandle<()>,
    expiry_error: &'static str,
}

impl Session {
    async fn start(client: &Client, ttl: i64, expiry_error: &'static str) -> Result<Self, Failure> {
        // Wait for a member first, so that the waiting does not count against the TTL.
        client.wait_for_member().await;

        let sent_at = Instant::now();
        let request = pb::LeaseGrantRequest { ttl, id: 0 };
        let lease = client.lease().lease_grant(request).await?.into_inner();
        let granted_ttl = Duration::from_secs(lease.ttl.unsigned_abs());
        let client = client.clone();
        let keep_alive_task = tokio::spawn(async move {
            // The callback cannot fail.
            let _ = renew_until_expired(&client, lease.id, sent_at, granted_ttl, |_| Ok(())).await;
        });
        Ok(Self {
            lease: lease.id,
            keep_alive_task,
            expiry_error,
        })
    }

    /// Runs `work`, and fails if the lease is lost first.
    async fn run_while_alive<T>(
        &mut self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        if self.keep_alive_task.is_finished() {
            return Err(Failure::error(self.expiry_error));
        }
        tokio::select! {
            result = work => result,
            _ = &mut self.keep_alive_task => Err(Failure::error(self.expiry_error)),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.keep_alive_task.abort();
    }
}

/// This client's key under a lock or election prefix. The key with the lowest create revision is
/// the holder or leader.
struct Candidate {
    key: Bytes,
    create_revision: i64,
}

fn oldest_key_request(prefix: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_target: pb::range_request::SortTarget::Create as i32,
        sort_order: pb::range_request::SortOrder::Ascend as i32,
        ..Default::default()
    }
}

fn compare_create_revision(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// The key prefix under which clients queue for a lock or an election.
fn queue_prefix(name: &OsStr) -> Bytes {
    [name.as_bytes(), b"/"].concat().into()
}

/// Puts `<prefix><lease>` unless it exists.
async fn enqueue(
    client: &Client,
    prefix: &Bytes,
    value: &[u8],
    lease: i64,
) -> Result<Candidate, Failure> {
    let key = Bytes::from([&**prefix, format!("{lease:x}").as_bytes()].concat());
    let operation = |request| pb::RequestOp {
        request: Some(request),
    };

    let value = Bytes::copy_from_slice(value);
    let put = pb::PutRequest {
        key: key.clone(),
        value,
        lease,
        ..Default::default()
    };
    let get = pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let get_owner = operation(Request::RequestRange(oldest_key_request(prefix)));

    let request = pb::TxnRequest {
        compare: vec![compare_create_revision(&key, 0)],
        success: vec![operation(Request::RequestPut(put)), get_owner.clone()],
        failure: vec![operation(Request::RequestRange(get)), get_owner],
    };

    let response = client.kv().txn(request).await?.into_inner();
    let header_revision = response.header.as_ref().map_or(0, |header| header.revision);
    let create_revision = match response
        .responses
        .first()
        .and_then(|op| op.response.as_ref())
    {
        Some(pb::response_op::Response::ResponseRange(range)) => range
            .kvs
            .first()
            .map_or(header_revision, |pair| decode_pair(pair).create_revision),
        _ => header_revision,
    };
    Ok(Candidate {
        key,
        create_revision,
    })
}

/// Waits until all keys under the prefix that are older than `revision` are gone.
async fn wait_for_predecessors(
    client: &Client,
    prefix: &Bytes,
    revision: i64,
) -> Result<(), Failure> {
    loop {
        let request = pb::RangeRequest {
            sort_order: pb::range_request::SortOrder::Descend as i32,
            max_create_revision: revision - 1,
            ..oldest_key_request(prefix)
        };
        let response = client.kv().range(request).await?.into_inner();
        let Some(predecessor) = response.kvs.first() else {
            return Ok(());
        };
        let start_revision = response.header.as_ref().map_or(0, |header| header.revision);
        let watch = watch_key(
            client,
            decode_pair(predecessor).key,
            Bytes::new(),
            start_revision,
        );
        wait_for_event(watch, EventType::Delete).await?;
    }
}

fn watch_key(client: &Client, key: Bytes, range_end: Bytes, start_revision: i64) -> Watch {
    let create = pb::WatchCreateRequest {
        key,
        range_end,
        start_revision,
        ..Default::default()
    };
    Watch::new(client, create)
}

/// Waits for an event of this type, or until the watch is canceled, e.g. by a compaction.
async fn wait_for_event(mut watch: Watch, event_type: EventType) -> Result<(), Failure> {
    while let Some(response) = watch.next().await? {
        if response
            .events
            .iter()
            .any(|event| event.r#type == event_type as i32)
        {
            break;
        }
    }
    Ok(())
}

async fn delete(client: &Client, key: &Bytes) -> Result<(), Failure> {
    let request = pb::DeleteRangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    client.kv().delete_range(request).await?;
    Ok(())
}

/// Waits for SIGINT or SIGTERM.
async fn wait_for_interrupt() -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Acquires a lock or wins an election. Returns the range response for this client's key.
async fn acquire(
    client: &Client,
    name: &OsStr,
    value: &OsStr,
    lease: i64,
) -> Result<pb::RangeResponse, Failure> {
    let prefix = queue_prefix(name);
    let candidate = enqueue(client, &prefix, value.as_bytes(), lease).await?;
    let result = tokio::select! {
        result = wait_for_predecessors(client, &prefix, candidate.create_revision) => result,
        interrupt = wait_for_interrupt() => interrupt.and(Err(Failure::error("context canceled"))),
    };
    if let Err(failure) = result {
        // If this fails, the key expires with the session's lease.
        let _ = delete(client, &candidate.key).await;
        return Err(failure);
    }
    let request = pb::RangeRequest {
        key: candidate.key,
        ..Default::default()
    };
    let response = client.kv().range(request).await?.into_inner();
    if response.kvs.is_empty() {
        Err(Failure::error("mutex: session is expired"))
    } else {
        Ok(response)
    }
}

/// Acquires a lock or leadership, prints its key, and holds it until interrupted.
async fn hold(
    context: &Context,
    client: &Client,
    mut session: Session,
    name: &OsStr,
    value: &OsStr,
) -> Result<(), Failure> {
    let key_response = session
        .run_while_alive(acquire(client, name, value, session.lease))
        .await?;
    context.printer.range(&key_response)?;
    session.run_while_alive(wait_for_interrupt()).await?;
    session
        .run_while_alive(delete(client, &acquired_key(&key_response)))
        .await
}

fn acquired_key(key_response: &pb::RangeResponse) -> Bytes {
    let pair = key_response.kvs.first().map(decode_pair);
    pair.unwrap_or_default().key
}

async fn lock(context: Context) -> Result<(), Failure> {
    let [name, exec @ ..] = context.arguments.positional.as_slice() else {
        return Err(Failure::bad_args(
            "usage: lock <lockname> [exec-command arg1 arg2 ...]",
        ));
    };
    let client = context.waiting_client().await?;
    let ttl = match context.arguments.number("ttl") {
        ..=0 => SESSION_TTL_SECONDS,
        seconds => seconds,
    };
    let mut session = Session::start(&client, ttl, "session expired").await?;
    let [program, arguments @ ..] = exec else {
        return hold(&context, &client, session, name, OsStr::new("")).await;
    };
    let acquisition = acquire(&client, name, OsStr::new(""), session.lease);
    let key_response = session.run_while_alive(acquisition).await?;
    let outcome = run_locked(program, arguments, &key_response, &mut session).await;
    let unlock_result = session
        .run_while_alive(delete(&client, &acquired_key(&key_response)))
        .await;
    outcome.and(unlock_result)
}

/// Runs a command with the key of the lock in its environment; metastorectl exits with the
/// command's exit code. When the lock is lost, the command gets SIGTERM.
async fn run_locked(
    program: &OsStr,
    arguments: &[OsString],
    key_response: &pb::RangeResponse,
    session: &mut Session,
) -> Result<(), Failure> {
    let revision = key_response
        .header
        .as_ref()
        .map_or(0, |header| header.revision);
    let mut child = tokio::process::Command::new(program)
        .args(arguments)
        .env(
            "ETCD_LOCK_KEY",
            OsStr::from_bytes(&acquired_key(key_response)),
        )
        .env("ETCD_LOCK_REV", revision.to_string())
        .stdin(Stdio::null())
        .spawn()
        .map_err(|error| Failure::error(format!("exec: {program:?}: {error}")))?;

    let outcome = session
        .run_while_alive(async { Ok(child.wait().await?) })
        .await;
    let status = match outcome {
        Ok(status) => status,
        Err(failure) => {
            let id = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
            // The child may already have exited.
            let _ = id.map(|id| kill_process(id, Signal::TERM));
            child.wait().await?;
            return Err(failure);
        }
    };

    match status.code() {
        Some(0) => Ok(()),
        Some(code) => Err(Failure {
            hint: None,
            code: u8::try_from(code).unwrap_or(1),
            message: format!("exit status {code}"),
        }),
        None => Err(Failure::error(status.to_string())),
    }
}

async fn elect(context: Context) -> Result<(), Failure> {
    let should_listen = context.arguments.boolean("listen");
    match context.arguments.positional.as_slice() {
        [_] if !should_listen => Err(Failure::bad_args("elect needs a proposal, or --listen")),
        [name] => tokio::select! {
            outcome = observe(&context, name) => outcome,
            interrupt = wait_for_interrupt() => interrupt,
        },
        [_, _] if should_listen => Err(Failure::bad_args("--listen takes no proposal")),
        [name, proposal] => campaign(&context, name, proposal).await,
        _ => Err(Failure::bad_args(
            "usage: elect <election-name> <proposal>, or elect --listen <election-name>",
        )),
    }
}

async fn campaign(context: &Context, name: &OsStr, proposal: &OsStr) -> Result<(), Failure> {
    let client = context.waiting_client().await?;
    let session = Session::start(&client, SESSION_TTL_SECONDS, "elect: session expired").await?;
    hold(context, &client, session, name, proposal).await
}

/// Prints the current leader and every leader change.
async fn observe(context: &Context, name: &OsStr) -> Result<(), Failure> {
    let client = context.waiting_client().await?;
    let prefix = queue_prefix(name);
    loop {
        let response = client
            .kv()
            .range(oldest_key_request(&prefix))
            .await?
            .into_inner();
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        let Some(leader) = response.kvs.first().map(decode_pair) else {
            // Wait for a candidate, then look up the leader again.
            let watch = watch_key(&client, prefix.clone(), prefix_end(&prefix), revision + 1);
            wait_for_event(watch, EventType::Put).await?;
            continue;
        };

        context.printer.range(&response)?;
        let mut changes = watch_key(&client, leader.key.clone(), Bytes::new(), revision + 1);
        'same_leader: while let Some(response) = changes.next().await? {
            for event in &response.events {
                if event.r#type == EventType::Delete as i32 {
                    break 'same_leader;
                }
                let update = pb::RangeResponse {
                    header: response.header,
                    kvs: event.kv.clone().into_iter().collect(),
                    ..Default::default()
                };
                context.printer.range(&update)?;
            }
        }
    }
}
