//! Watches that are open while users, roles and the auth status change.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use metastore_proto::etcdserverpb::watch_request::RequestUnion;
use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use metastore_tests::Binary;
use metastore_tests::client::decode;
use tokio::sync::mpsc;

use super::session::Session;
use super::{AUTH_SETUP, FAST_BCRYPT, Stores, TIMEOUT, enable_auth, scaled_timeout, write_key};
use crate::support::start_with_flags;

struct Stream {
    requests: mpsc::Sender<WatchRequest>,
    responses: tonic::Streaming<WatchResponse>,
}

fn create_request(key: &'static str) -> WatchRequest {
    let create = WatchCreateRequest {
        key: Bytes::from_static(key.as_bytes()),
        ..WatchCreateRequest::default()
    };
    WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    }
}

impl Stream {
    /// Opens the stream with its first create request, because etcd sends no response headers until
    /// it gets one.
    async fn open(session: &mut Session, caller: &str, key: &'static str) -> Self {
        let (requests, receiver) = mpsc::channel(8);
        requests.send(create_request(key)).await.unwrap();
        let receiver = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let responses = session.watch_stream(caller, receiver).await.unwrap();
        Self {
            requests,
            responses,
        }
    }

    async fn create(&self, key: &'static str) {
        self.requests.send(create_request(key)).await.unwrap();
    }

    /// Describes the next response in one line.
    async fn next(&mut self) -> String {
        match tokio::time::timeout(scaled_timeout(TIMEOUT), self.responses.next()).await {
            Err(_) => "no response".to_owned(),
            Ok(None) => "end of stream".to_owned(),
            Ok(Some(Err(status))) => format!("{:?}: {}", status.code(), status.message()),
            Ok(Some(Ok(response))) => {
                let keys: Vec<String> = response
                    .events
                    .iter()
                    .filter_map(|event| event.kv.as_ref())
                    .map(|pair| String::from_utf8_lossy(&decode(pair).key).into_owned())
                    .collect();
                format!(
                    "id {} created {} canceled {} {:?} {keys:?}",
                    response.watch_id, response.created, response.canceled, response.cancel_reason
                )
            }
        }
    }
}

const DENIED: &str = r#"created false canceled true "rpc error: code = PermissionDenied desc = etcdserver: permission denied" []"#;

fn event(watch_id: i64, key: &str) -> String {
    format!(r#"id {watch_id} created false canceled false "" ["{key}"]"#)
}

/// Logs in first, because a change of users or roles invalidates JWTs.
async fn run_as_root(session: &mut Session, command: &str) {
    session.run("none: login root rootpw").await;
    session.run(&format!("root: {command}")).await;
}

/// Takes alice's permissions away step by step. Unlike in etcd, that ends her watches.
async fn check_revocations(session: &mut Session, alice: &str, last_step: &str) {
    let mut stream = Stream::open(session, alice, "r1").await;
    stream.create("b1").await;
    for _ in 0..2 {
        assert!(stream.next().await.contains("created true canceled false"));
    }

    for harmless in [
        "user-passwd alice new",
        "role-grant role read x y",
        "role-revoke role w x",
        "user-delete bob",
    ] {
        run_as_root(session, harmless).await;
        run_as_root(session, "put r1 v").await;
        assert_eq!(stream.next().await, event(0, "r1"), "{harmless}");
    }

    for command in ["role-revoke role r s", "put r1 v", "put b1 v"] {
        run_as_root(session, command).await;
    }
    assert_eq!(stream.next().await, format!("id 0 {DENIED}"));
    assert_eq!(stream.next().await, event(1, "b1"));

    run_as_root(session, last_step).await;
    run_as_root(session, "put b1 v").await;
    assert_eq!(stream.next().await, format!("id 1 {DENIED}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_with_its_permission() {
    let dir = tempfile::tempdir().unwrap();
    let key = write_key(dir.path(), "HS512");
    let jwt = format!("--auth-token=jwt,sign-method=HS512,priv-key={key},ttl=1h");
    for (tokens, last_step) in [
        ("--auth-token=simple", "user-delete alice"),
        (&jwt, "user-revoke alice role"),
    ] {
        let member = start_with_flags(Binary::MetaStore, &[FAST_BCRYPT, tokens]).await;
        let mut session = Session::new(&member.endpoint());
        enable_auth(&mut session).await;
        check_revocations(&mut session, "alice", last_step).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn enabling_auth_ends_only_the_watches_without_permission() {
    let mut stores = Stores::start_with_certificates(&["root", "alice"]).await;
    let session = &mut stores.sessions[1];
    let mut permitted = Stream::open(session, "cn-alice", "r2").await;
    let mut denied = Stream::open(session, "cn-alice", "w1").await;
    permitted.next().await;
    denied.next().await;

    enable_auth(session).await;
    assert_eq!(denied.next().await, format!("id 0 {DENIED}"));
    run_as_root(session, "put r2 v").await;
    assert_eq!(permitted.next().await, event(0, "r2"));
    check_revocations(session, "cn-alice", "role-delete role").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn enabling_auth_ends_anonymous_watches() {
    let member = start_with_flags(Binary::MetaStore, &[FAST_BCRYPT]).await;
    let mut session = Session::new(&member.endpoint());
    let mut stream = Stream::open(&mut session, "none", "r2").await;
    stream.next().await;

    enable_auth(&mut session).await;
    run_as_root(&mut session, "put r2 v").await;
    assert_eq!(stream.next().await, format!("id 0 {DENIED}"));
    stream.create("b1").await;
    assert!(stream.next().await.contains("user name is empty"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_survives_token_expiry() {
    let mut stores = Stores::start(&["--auth-token-ttl=4"]).await;
    stores.run(AUTH_SETUP).await;
    let mut transcripts = Vec::new();
    for session in &mut stores.sessions {
        session.run("none: login alice alicepw").await;
        let mut stream = Stream::open(session, "alice", "r1").await;
        let mut transcript = vec![stream.next().await];
        // Outlast the token's TTL. etcd sweeps expired tokens once a second.
        tokio::time::sleep(Duration::from_secs(8)).await;
        transcript.push(session.run("alice: get r1").await);
        session.run("none: login root rootpw").await;
        session.run("root: put r1 v").await;
        transcript.push(stream.next().await);
        stream.create("b1").await;
        transcript.push(stream.next().await);
        transcripts.push(transcript);
    }
    assert_eq!(
        transcripts[1], transcripts[0],
        "ours (left), etcd's (right)"
    );
    assert!(
        transcripts[1][3].contains("invalid auth token"),
        "{transcripts:?}"
    );
}
