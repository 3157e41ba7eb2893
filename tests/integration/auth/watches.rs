//! Watches that stay open while users, roles and the auth status change.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use metastore_proto::etcdserverpb::watch_request::RequestUnion;
use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use metastore_tests::client::decode;
use tokio::sync::mpsc;

use super::session::Session;
use super::{AUTH_SETUP, Stores, TIMEOUT, scaled_timeout, write_key};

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

/// Runs the script while watching `r1`. Returns all responses. A line is `create r1|b1`, `next` or
/// a session command.
async fn transcript(session: &mut Session, caller: &str, script: &str) -> Vec<String> {
    let mut stream = Stream::open(session, caller, "r1").await;
    let mut transcript = vec![stream.next().await];
    for line in script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
    {
        let response = match line {
            "next" => stream.next().await,
            "create r1" => {
                stream.create("r1").await;
                stream.next().await
            }
            "create b1" => {
                stream.create("b1").await;
                stream.next().await
            }
            line => session.run(line).await,
        };
        transcript.push(format!("{line} -> {response}"));
    }
    transcript
}

async fn compare_with_etcd(stores: &mut Stores, caller: &str, script: &str) -> Vec<String> {
    let mut transcripts = Vec::new();
    for session in &mut stores.sessions {
        transcripts.push(transcript(session, caller, script).await);
    }
    assert_eq!(
        transcripts[1], transcripts[0],
        "ours (left), etcd's (right)"
    );
    transcripts.swap_remove(1)
}

/// Permissions are checked only when a watch is created.
const REVOCATION_SCRIPT: &str = "
    root: put r1 v
    next
    root: role-revoke role r s
    none: login root rootpw
    root: put r1 v
    next
    create r1
    root: user-revoke alice role
    none: login root rootpw
    root: put r1 v
    next
    root: user-passwd alice new
    none: login root rootpw
    root: put r1 v
    next
    create b1
    root: user-delete alice
    none: login root rootpw
    root: put r1 v
    next
    create r1
    root: disable
    none: put r1 v
    next
    create b1
    none: put b1 v
    next
";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_survives_revoked_permissions() {
    let mut stores = Stores::start(&[]).await;
    stores.run(AUTH_SETUP).await;
    let transcript = compare_with_etcd(&mut stores, "alice", REVOCATION_SCRIPT).await;
    assert!(transcript[6].contains("[\"r1\"]"), "{transcript:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_authenticated_by_jwt_survives_revoked_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let key = write_key(dir.path(), "HS512");
    let flag = format!("--auth-token=jwt,sign-method=HS512,priv-key={key},ttl=1h");
    let mut stores = Stores::start(&[&flag]).await;
    stores.run(AUTH_SETUP).await;
    compare_with_etcd(&mut stores, "alice", REVOCATION_SCRIPT).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_survives_enabling_auth() {
    let mut stores = Stores::start(&[]).await;
    let mut script = AUTH_SETUP.to_owned();
    script += "
        next
        root: put r1 v
        next
        create b1
    ";
    let transcript = compare_with_etcd(&mut stores, "none", &script).await;
    assert!(
        transcript.last().unwrap().contains("user name is empty"),
        "{transcript:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_authenticated_by_certificate_survives_revoked_permissions() {
    let mut stores = Stores::start_with_certificates(&["root", "alice"]).await;
    stores.run(AUTH_SETUP).await;
    compare_with_etcd(&mut stores, "cn-alice", REVOCATION_SCRIPT).await;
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
