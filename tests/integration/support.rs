//! Requests, polling and process setup that several test modules share.

#![allow(clippy::unwrap_used)]

use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use futures::{StreamExt, TryFutureExt, stream};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually, scaled_timeout};
use rustix::process::{Pid, Signal, kill_process};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_TIMEOUT: Duration = Duration::from_secs(30);

pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A background command whose stdout is read line by line.
pub struct RunningCommand {
    pub child: KillOnDrop,
    pub lines: mpsc::Receiver<String>,
}

impl RunningCommand {
    pub fn start(command: &mut Command) -> Self {
        let mut child = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
        let stdout = BufReader::new(child.0.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    #[track_caller]
    pub fn next_line(&self) -> String {
        self.lines
            .recv_timeout(scaled_timeout(COMMAND_TIMEOUT))
            .expect("another line of output")
    }

    pub fn interrupt(&self) {
        kill_process(Pid::from_child(&self.child.0), Signal::INT).unwrap();
    }

    pub fn is_running(&mut self) -> bool {
        self.child.0.try_wait().unwrap().is_none()
    }

    pub async fn exit_code(&mut self) -> Option<i32> {
        eventually("the command exits", COMMAND_TIMEOUT, || {
            let status = self.child.0.try_wait().unwrap();
            std::future::ready(
                status
                    .map(|status| status.code())
                    .ok_or("still running".to_owned()),
            )
        })
        .await
    }
}

/// Returns the names and peer URLs of these members.
pub fn peers(builders: &[MemberBuilder]) -> Vec<(String, String)> {
    builders
        .iter()
        .map(|builder| (builder.member_name().to_owned(), builder.peer_url()))
        .collect()
}

/// Starts a single member with extra flags.
pub async fn start_with_flags(binary: Binary, flags: &[&str]) -> Member {
    flags
        .iter()
        .copied()
        .fold(MemberBuilder::new(binary), MemberBuilder::flag)
        .start()
        .await
}

/// Starts the members concurrently, and waits until all are ready.
pub async fn start_members(builders: impl IntoIterator<Item = MemberBuilder>) -> Vec<Member> {
    let mut members: Vec<_> = builders.into_iter().map(MemberBuilder::spawn).collect();
    for member in &mut members {
        member.ready().await;
    }
    members
}

/// Stops a member gracefully, and starts it again with one more flag.
pub async fn restart_with_flag(member: &mut Member, flag: &str) {
    member.terminate().await;
    member.add_flag(flag);
    member.restart().await;
}

/// Like [`eventually`], for any error type.
pub async fn retry<T, E: Display, F: Future<Output = Result<T, E>>>(
    reason: &str,
    timeout: Duration,
    mut attempt: impl FnMut() -> F,
) -> T {
    eventually(reason, timeout, || {
        attempt().map_err(|error| error.to_string())
    })
    .await
}

/// Turns a condition into a result for [`eventually`], which reports `observed` if it times out.
pub fn ensure(condition: bool, observed: impl Display) -> Result<(), String> {
    if condition {
        Ok(())
    } else {
        Err(observed.to_string())
    }
}

/// Waits until a linearizable read of `key` returns `value`.
pub async fn wait_for_value(client: &Client, key: &'static str, value: &str, timeout: Duration) {
    eventually(&format!("{key} is {value:?}"), timeout, || async {
        match client.get(key).await {
            Ok((Some(pair), _)) if pair.value == value.as_bytes() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Waits for a log line that contains all of these texts, and returns it.
pub async fn wait_for_log(member: &Member, texts: &[&str]) -> String {
    eventually(
        &format!("the log has a line with {texts:?}"),
        LOG_TIMEOUT,
        || async {
            let log = member.log();
            let line = log
                .lines()
                .find(|line| texts.iter().all(|text| line.contains(text)));
            line.map(str::to_owned).ok_or_else(|| "not yet".to_owned())
        },
    )
    .await
}

/// Waits until a put of the key `rejected` fails with an error that contains `message`.
pub async fn wait_for_rejected_put(client: &Client, message: &str, timeout: Duration) {
    eventually(
        &format!("a put fails with {message:?}"),
        timeout,
        || async {
            match client.put("rejected", "value").await {
                Err(status) if status.message().contains(message) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        },
    )
    .await;
}

pub async fn member_id(member: &Member) -> u64 {
    member
        .client()
        .status()
        .await
        .unwrap()
        .header
        .unwrap()
        .member_id
}

pub async fn compact(client: &Client, revision: i64) {
    let request = pb::CompactionRequest {
        revision,
        physical: true,
    };
    client.kv.clone().compact(request).await.unwrap();
}

pub async fn delete(client: &Client, key: &'static str, range_end: &'static str) {
    let request = pb::DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: false,
    };
    client.kv.clone().delete_range(request).await.unwrap();
}

pub async fn grant(client: &Client, id: i64, ttl: i64) -> pb::LeaseGrantResponse {
    client
        .lease
        .clone()
        .lease_grant(pb::LeaseGrantRequest { id, ttl })
        .await
        .unwrap()
        .into_inner()
}

pub async fn revoke(client: &Client, id: i64) {
    client
        .lease
        .clone()
        .lease_revoke(pb::LeaseRevokeRequest { id })
        .await
        .unwrap();
}

/// Returns a transaction that puts these keys with empty values.
pub fn put_txn(keys: impl Iterator<Item = String>, lease: i64) -> pb::TxnRequest {
    let puts = keys.map(|key| {
        let put = pb::PutRequest {
            key: key.into(),
            lease,
            ..Default::default()
        };
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put)),
        }
    });
    pb::TxnRequest {
        success: puts.collect(),
        ..Default::default()
    }
}

/// Returns a request stream that creates one watch and then stays open.
pub fn watch_requests(
    create: pb::WatchCreateRequest,
) -> impl futures::Stream<Item = pb::WatchRequest> + Send + 'static {
    stream::iter([pb::WatchRequest::create(create)]).chain(stream::pending())
}

/// Opens a watch and consumes its `created` response.
pub async fn start_watch(
    client: &Client,
    create: pb::WatchCreateRequest,
) -> tonic::Streaming<pb::WatchResponse> {
    let mut watch = client
        .watch
        .clone()
        .watch(watch_requests(create))
        .await
        .unwrap()
        .into_inner();
    assert!(watch.message().await.unwrap().unwrap().created);
    watch
}
