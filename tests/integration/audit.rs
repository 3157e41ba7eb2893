//! The audit log.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::fs::{self, OpenOptions};
use std::io::{BufRead, BufReader};
use std::process::Command;
use std::time::Duration;

use metastore_grpc::in_process::one_message;
use metastore_grpc::rpc;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::{LeaderKey, ResignRequest};
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, eventually};
use prost::Message;
use serde_json::{Value, json};

use crate::access::{MutualTls, PASSWORD, call, enable_authentication, log_in, send};
use crate::gateway::with_test_timeout;
use crate::support::{delete, grant, put_txn, retry, start_with_flags, wait_for_log};

const DROPPED: &str = "metastore_audit_lines_dropped_total";
const VALUE: &str = "classified";

/// Reads a member's audit lines, each of them once.
struct AuditLog<'a> {
    member: &'a Member,
    read: usize,
}

impl<'a> AuditLog<'a> {
    async fn skipping_earlier_lines(member: &'a Member) -> Self {
        let mut log = Self { member, read: 0 };
        log.take().await;
        log
    }

    /// The new lines. A rejected request marks their end, because they are written in order.
    async fn take(&mut self) -> Vec<Value> {
        let marker = HttpRequest::new("POST", "/marker").header("Origin", "http://a.example");
        assert_eq!(marker.send(&self.member.address()).await.status, 403);

        let lines = eventually("the marker is logged", Duration::from_secs(30), || async {
            let log = self.member.log();
            let lines = log
                .lines()
                .filter_map(|line| serde_json::from_str::<Value>(line).ok());
            let lines = lines.filter(|line| line["msg"] == "audit").skip(self.read);
            let mut lines: Vec<_> = lines.collect();
            let is_complete = lines
                .pop()
                .is_some_and(|line| line["http"] == "POST /marker");
            is_complete.then_some(lines).ok_or_else(String::new)
        })
        .await;
        self.read += lines.len() + 1;
        lines
    }

    /// Asserts that there is one new line for each of `expected`, with at least its fields.
    async fn expect(&mut self, expected: &[Value]) {
        let lines = self.take().await;
        assert_eq!(lines.len(), expected.len(), "{lines:#?}");
        for (line, expected) in lines.iter().zip(expected) {
            for (name, value) in expected.as_object().unwrap() {
                assert_eq!(line[name], *value, "{name} in {line}");
            }
            assert!(
                line["remote"].as_str().unwrap().starts_with("127.0.0.1:"),
                "{line}"
            );
            assert!(
                line["duration_ms"].is_number() && line["ts"].is_string(),
                "{line}"
            );
        }
    }
}

fn put(key: &'static str) -> tonic::body::Body {
    one_message(&pb::PutRequest {
        key: key.into(),
        value: VALUE.into(),
        ..Default::default()
    })
}

fn deletion(key: &str, range_end: &str) -> pb::RequestOp {
    let request = pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        prev_kv: false,
    };
    pb::RequestOp {
        request: Some(pb::request_op::Request::RequestDeleteRange(request)),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_administrative_calls_failed_logins_and_denials_are_logged() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--bcrypt-cost=4", "--enable-http-api"]).await;
        let client = member.client();
        enable_authentication(&client).await;
        let mut log = AuditLog::skipping_earlier_lines(&member).await;

        let root = log_in(&client, "root").await;
        let nobody = log_in(&client, "nobody").await;
        call(&client, &rpc::PUT, Some(&root), put("key")).await.unwrap();
        log.expect(&[]).await;

        let login = pb::AuthenticateRequest { name: "root".into(), password: VALUE.into() };
        call(&client, &rpc::AUTHENTICATE, None, one_message(&login)).await.unwrap_err();
        call(&client, &rpc::PUT, Some(&nobody), put("key")).await.unwrap_err();
        call(&client, &rpc::SNAPSHOT, None, one_message(&())).await.unwrap_err();
        let create = pb::WatchCreateRequest { key: "key".into(), ..Default::default() };
        let watch = one_message(&pb::WatchRequest::create(create));
        call(&client, &rpc::WATCH, Some(&nobody), watch).await.unwrap();
        for (method, path) in [("GET", "/kv/key"), ("POST", "/v3/kv/range?view=deletion&key=key")] {
            let request = HttpRequest::new(method, path).header("Authorization", &nobody);
            assert_eq!(request.send(&member.address()).await.status, 403);
        }
        let denied = |op| {
            json!({"user": "nobody", "keys": [{"op": op, "key": "key"}], "result": "PermissionDenied"})
        };
        log.expect(&[
            json!({"user": "root", "rpc": rpc::AUTHENTICATE.path(), "result": "InvalidArgument"}),
            denied("put"),
            json!({"user": null, "rpc": rpc::SNAPSHOT.path(), "error": "etcdserver: user name is empty"}),
            denied("watch"),
            denied("get"),
            denied("get"),
        ])
        .await;

        let grant = pb::AuthUserGrantRoleRequest { user: "nobody".into(), role: "root".into() };
        call(&client, &rpc::USER_GRANT_ROLE, Some(&root), one_message(&grant)).await.unwrap();
        call(&client, &rpc::SNAPSHOT, Some(&root), one_message(&())).await.unwrap();
        call(&client, &rpc::AUTH_DISABLE, Some(&nobody), one_message(&())).await.unwrap();
        log.expect(&[
            json!({"user": "root", "request": {"user": "nobody", "role": "root"}, "result": "OK"}),
            json!({"user": "root", "rpc": rpc::SNAPSHOT.path(), "result": "OK"}),
            json!({"user": "nobody", "rpc": rpc::AUTH_DISABLE.path(), "result": "OK"}),
        ])
        .await;

        for secret in [VALUE, PASSWORD, &root, &nobody] {
            assert!(!member.log().contains(secret), "{secret}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_write_has_one_line_whichever_way_it_arrives() {
    with_test_timeout(async {
        let tls = MutualTls::new();
        let builder = tls.add_to(MemberBuilder::new(Binary::MetaStore));
        let member = builder.flags(&["--audit-level=writes", "--log-format=console", "--enable-http-api"]).start().await;
        let mut log = AuditLog::skipping_earlier_lines(&member).await;
        let certificate = tls.config("alice");
        let client = Client::tls(&tls.address, certificate.clone());
        let http = async |request| send(&tls.address, Some(&certificate), &request).await;

        client.put("a", VALUE).await.unwrap();
        client.get("a").await.unwrap();
        http(HttpRequest::new("POST", "/v3/kv/put").body(r#"{"key":"Yg=="}"#)).await;
        // This grants a lease too.
        http(HttpRequest::new("PUT", "/kv/c?ttl=60").body(VALUE)).await;
        http(HttpRequest::new("GET", "/kv/c")).await;
        http(HttpRequest::new("DELETE", "/kv?prefix=c")).await;
        let lock = LockRequest { name: "lock".into(), lease: 0 };
        call(&client, &rpc::LOCK, None, one_message(&lock)).await.unwrap();

        let put = |key| json!([{"op": "put", "key": key}]);
        let deleted = json!([{"op": "delete", "key": "c", "range_end": "d", "deleted": 1}]);
        log.expect(&[
            json!({"certificate": "alice", "via": "grpc", "keys": put("a"), "revision": 2}),
            json!({"certificate": "alice", "via": "gateway", "keys": put("b"), "revision": 3}),
            json!({"certificate": "alice", "http": "PUT /kv/c", "rpc": rpc::PUT.path(), "revision": 4}),
            json!({"via": "http", "keys": deleted, "result": "OK", "revision": 5}),
            json!({"rpc": rpc::LOCK.path(), "request": {"name": "lock"}, "revision": 6}),
        ])
        .await;
        assert!(!member.log().contains(VALUE));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_shows_the_branch_that_ran_however_large_its_values_are() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--audit-level=reads"]).await;
        let client = member.client();
        client.put("a", VALUE).await.unwrap();
        let mut log = AuditLog::skipping_earlier_lines(&member).await;

        let operation = |request| pb::RequestOp {
            request: Some(request),
        };
        let large = vec![0; 100_000].into();
        let large = pb::PutRequest {
            key: b"\xff"[..].into(),
            value: large,
            ..Default::default()
        };
        let deletion = pb::DeleteRangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: "a".into(),
                ..Default::default()
            }],
            failure: vec![
                operation(pb::request_op::Request::RequestPut(large)),
                operation(pb::request_op::Request::RequestDeleteRange(deletion)),
            ],
            ..put_txn(["skipped".to_owned()].into_iter(), 0)
        };
        client.kv.clone().txn(txn).await.unwrap();
        client.get("a").await.unwrap();

        let keys = json!([
            {"op": "compare", "key": "a"},
            {"op": "put", "key": "\u{fffd}", "key_base64": "/w=="},
            {"op": "delete", "key": "a", "deleted": 1},
        ]);
        log.expect(&[
            json!({"keys": keys}),
            json!({"keys": [{"op": "get", "key": "a"}]}),
        ])
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_cannot_choose_what_its_line_says() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--audit-level=writes"]).await;
        let client = member.client();
        let mut log = AuditLog::skipping_earlier_lines(&member).await;

        // The last value of a field wins.
        let name = |name: String| name.encode_to_vec();
        let parts = [
            name("decoy".into()),
            name("x".repeat(20_000)),
            name("role".into()),
        ];
        let body = http_body_util::Full::new(metastore_grpc::frame::framed(&parts.concat()));
        call(&client, &rpc::ROLE_ADD, None, tonic::body::Body::new(body))
            .await
            .unwrap();

        let unlock = UnlockRequest {
            key: "any key".into(),
        };
        call(&client, &rpc::UNLOCK, None, one_message(&unlock))
            .await
            .unwrap();
        let deleted = json!({"keys": [{"op": "delete", "key": "any key", "deleted": 0}]});
        log.expect(&[json!({"request": {"name": "role"}}), deleted])
            .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anonymous_clients_can_neither_flood_the_log_nor_hide_other_denials() {
    with_test_timeout(async {
        let flags = ["--bcrypt-cost=4", "--audit-level=writes"];
        let member = start_with_flags(Binary::MetaStore, &flags).await;
        let client = member.client();
        enable_authentication(&client).await;

        // These fail their validation, which precedes the check of permissions.
        let invalid = put_txn((0..129).map(|_| "\x01".repeat(1000)), 0);
        while member.metric(DROPPED) == 0.0 {
            assert!(member.log().len() < 10 << 20);
            client.kv.clone().txn(invalid.clone()).await.unwrap_err();
        }

        let token = log_in(&client, "nobody").await;
        let leader = metastore_proto::v3electionpb::LeaderRequest {
            name: "election".into(),
        };
        call(&client, &rpc::OBSERVE, Some(&token), one_message(&leader))
            .await
            .unwrap();
        wait_for_log(&member, &["nobody", "Observe", "PermissionDenied"]).await;
    })
    .await;
}

/// Sends a request to the JSON gateway, which cancels it after `timeout`.
async fn give_up(member: &Member, path: &str, body: &str, token: &str, timeout: &str) {
    let request = HttpRequest::new("POST", path).header("Grpc-Timeout", timeout);
    let request = request.header("Authorization", token).body(body);
    request.send(&member.address()).await;
}

/// It deletes its key, even if somebody else has written that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_lock_or_campaign_may_have_changed_a_key() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--audit-level=writes"]).await;
        let client = member.client();
        grant(&client, 0xdb, 600).await;
        client.put("app/first", VALUE).await.unwrap();

        for path in ["/v3/lock/lock", "/v3/election/campaign"] {
            client.put("app/db", VALUE).await.unwrap();
            give_up(&member, path, r#"{"name":"YXBw","lease":219}"#, "", "2S").await;

            let rpc = if path.contains("lock") {
                "Lock"
            } else {
                "Campaign"
            };
            wait_for_log(&member, &[rpc, r#""outcome":"unknown""#]).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_line_says_what_became_of_a_deletion_whose_client_gave_up() {
    with_test_timeout(async {
        let flags = ["--election-timeout=3000", "--heartbeat-interval=100"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 2, &flags).await;
        let keys = ["a1", "a2", "b1", "b2"].map(str::to_owned).into_iter();
        cluster.members[0]
            .client()
            .kv
            .txn(put_txn(keys, 0))
            .await
            .unwrap();

        let path = "/v3/kv/deleterange";
        cluster.members[1].pause();
        give_up(
            &cluster.members[0],
            path,
            r#"{"key":"YQ==","range_end":"Yg=="}"#,
            "",
            "200m",
        )
        .await;
        cluster.members[1].resume();
        wait_for_log(
            &cluster.members[0],
            &[r#""deleted":2,"key":"a""#, r#""result":"OK""#],
        )
        .await;

        // This one may be applied when the quorum returns.
        cluster.members[1].pause();
        give_up(
            &cluster.members[0],
            path,
            r#"{"key":"Yg==","range_end":"Yw=="}"#,
            "",
            "200m",
        )
        .await;
        wait_for_log(
            &cluster.members[0],
            &[r#"[{"key":"b""#, r#""outcome":"unknown""#],
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_denials_hides_neither_other_users_nor_cancelled_changes() {
    with_test_timeout(async {
        let tls = MutualTls::new();
        let member = tls
            .add_to(MemberBuilder::new(Binary::MetaStore))
            .start()
            .await;
        let client = member.client();
        enable_authentication(&client).await;
        let root = log_in(&client, "root").await;
        let nobody = log_in(&client, "nobody").await;
        let other = Client::tls(&tls.address, tls.config("other"));

        let large = put_txn((0..16).map(|number| format!("{number:01000}")), 0);
        let flood = async || call(&client, &rpc::TXN, Some(&nobody), one_message(&large)).await;
        while member.metric(DROPPED) == 0.0 {
            flood().await.unwrap_err();
        }

        let mut log = AuditLog::skipping_earlier_lines(&member).await;
        for number in 0..30 {
            flood().await.unwrap_err();
            // A short line could fit into what a shared limit has left after a long one.
            other.kv.clone().txn(large.clone()).await.unwrap_err();
            let role = format!(r#"{{"name":"role-{number}"}}"#);
            give_up(&member, "/v3/auth/role/add", &role, &root, "100u").await;
        }

        let roles = call(&client, &rpc::ROLE_LIST, Some(&root), one_message(&())).await;
        let roles = pb::AuthRoleListResponse::decode(roles.unwrap())
            .unwrap()
            .roles;
        let lines = log.take().await;
        assert_eq!(
            lines.iter().filter(|line| line["user"] == "other").count(),
            30
        );
        assert!(!roles.is_empty());
        for role in roles {
            assert!(
                lines.iter().any(|line| line["request"]["name"] == role),
                "{role}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_each_mass_deletion_is_logged_in_a_short_line() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--enable-http-api"]).await;
        let mut client = member.client();
        let long = |number: usize| format!("long/{number:02}{}", "\x01".repeat(2000));
        let keys = ["a1", "a2", "b", "c1", "c2", "z"]
            .map(str::to_owned)
            .into_iter();
        client
            .kv
            .txn(put_txn(keys.chain((0..50).map(long)), 0))
            .await
            .unwrap();
        grant(&client, 7, 600).await;
        client
            .kv
            .txn(put_txn(["l1", "l2"].map(str::to_owned).into_iter(), 7))
            .await
            .unwrap();
        let mut log = AuditLog::skipping_earlier_lines(&member).await;

        delete(&client, "a", "b").await;
        delete(&client, "a", "b").await;
        delete(&client, "b", "c").await;
        HttpRequest::new("DELETE", "/kv?prefix=c")
            .send(&member.address())
            .await;
        client
            .lease
            .lease_revoke(pb::LeaseRevokeRequest { id: 7 })
            .await
            .unwrap();
        let range =
            |key, end| json!([{"op": "delete", "key": key, "range_end": end, "deleted": 2}]);
        let leased = |key| json!({"op": "delete", "key": key, "lease": "7", "deleted": 1});
        log.expect(&[
            json!({"keys": range("a", "b")}),
            json!({"keys": range("c", "d"), "via": "http"}),
            json!({"keys": [leased("l1"), leased("l2")]}),
        ])
        .await;

        // A lease with more keys than a line lists.
        grant(&client, 8, 600).await;
        client
            .kv
            .txn(put_txn((0..120).map(|it| format!("m/{it:03}")), 8))
            .await
            .unwrap();
        client
            .lease
            .lease_revoke(pb::LeaseRevokeRequest { id: 8 })
            .await
            .unwrap();
        let line = log.take().await.remove(0);
        let rest = json!({
            "op": "delete", "key": "m/099", "range_end": "m/119\0", "lease": "8", "deleted": 21,
            "merged": true,
        });
        assert_eq!(line["keys"][99], rest);

        // The last deletion does not fit into the line, and is still covered by it.
        let success = (0..50)
            .map(|number| deletion(&long(number), &format!("long/{number:02}~")))
            .chain([deletion("z", "")]);
        let txn = pb::TxnRequest {
            success: success.collect(),
            ..Default::default()
        };
        client.kv.txn(txn).await.unwrap();
        let line = log.take().await.remove(0);
        let keys = line["keys"].as_array().unwrap();
        assert_eq!(
            keys.iter()
                .map(|it| it["deleted"].as_i64().unwrap())
                .sum::<i64>(),
            51
        );
        assert_eq!(keys.last().unwrap()["range_end"], "z\0");
        assert!(line.to_string().len() < 32 << 10);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_keys_that_are_deleted_by_name_are_not_logged() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let mut client = member.client();
        let mut log = AuditLog::skipping_earlier_lines(&member).await;

        for (success, expected_lines) in [
            (vec![deletion("a1", ""), deletion("a2", "")], 0),
            (vec![deletion("a1", ""), deletion("b", "c")], 0),
            (vec![deletion("a", "b"), deletion("b1", "")], 1),
        ] {
            let keys = ["a1", "a2", "b1"].map(str::to_owned).into_iter();
            client.kv.txn(put_txn(keys, 0)).await.unwrap();
            let txn = pb::TxnRequest {
                success,
                ..Default::default()
            };
            client.kv.txn(txn.clone()).await.unwrap();
            assert_eq!(log.take().await.len(), expected_lines, "{txn:?}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_level_silences_only_an_audit_log_that_nobody_asked_for() {
    with_test_timeout(async {
        for (flags, expected_warnings, expected_lines) in [
            (&[][..], 1, 0),
            (&["--audit-level=admin"][..], 0, 1),
            (&["--audit-level=none"][..], 0, 0),
        ] {
            // At this level, the log does not say when the member is ready.
            let builder = MemberBuilder::new(Binary::MetaStore).flag("--log-level=error");
            let mut member = builder.flags(flags).spawn();
            let client = member.client();
            for key in ["a1", "a2"] {
                let timeout = Duration::from_secs(30);
                retry("the member serves", timeout, || client.put(key, "")).await;
            }
            delete(&client, "a", "b").await;

            // Stopping flushes the log.
            member.terminate().await;
            let log = member.log();
            let warnings = log.matches("has turned off the audit log").count();
            let lines = log.matches(r#""msg":"audit""#).count();
            assert_eq!(
                (warnings, lines),
                (expected_warnings, expected_lines),
                "{log}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_logins_with_long_names_write_little() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--bcrypt-cost=4"]).await;
        let client = member.client();
        enable_authentication(&client).await;

        let login = pb::AuthenticateRequest {
            name: "\x01".repeat(100_000),
            ..Default::default()
        };
        for _ in 0..600 {
            call(&client, &rpc::AUTHENTICATE, None, one_message(&login))
                .await
                .unwrap_err();
        }
        let log = member.log();
        assert!(log.len() < 1 << 20, "{} bytes", log.len());
        assert!(log.lines().all(|line| line.len() < 32 << 10));
        assert!(member.metric("metastore_log_lines_dropped_total") > 0.0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_line_that_does_not_fit_on_the_disk_is_counted() {
    with_test_timeout(async {
        let flags = ["--audit-level=writes", "--log-outputs=stderr,/dev/full"];
        let member = start_with_flags(Binary::MetaStore, &flags).await;
        member.client().put("key", VALUE).await.unwrap();
        eventually("the line is counted", Duration::from_secs(30), || async {
            (member.metric(DROPPED) >= 1.0)
                .then_some(())
                .ok_or_else(String::new)
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_stalled_output_drops_lines_and_reports_it() {
    with_test_timeout(async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        let pipe = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .unwrap();
        let outputs = format!("--log-outputs=stderr,{}", path.display());
        let member = start_with_flags(Binary::MetaStore, &["--audit-level=writes", &outputs]).await;

        // Each of these characters is logged as six, so twelve keys fill a line.
        let keys = (0..12).map(|number| format!("{number}{}", "\x01".repeat(160)));
        let client = member.client();
        let txn = put_txn(keys, 0);
        while member.metric(DROPPED) == 0.0 {
            let write = |_| async { client.kv.clone().txn(txn.clone()).await.unwrap() };
            futures::future::join_all((0..50).map(write)).await;
        }

        let read = tokio::task::spawn_blocking(move || {
            BufReader::new(&pipe)
                .lines()
                .any(|line| line.unwrap().contains("dropped log lines"))
        });
        assert!(read.await.unwrap());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_guide_finds_who_deleted_a_prefix() {
    with_test_timeout(async {
        let tls = MutualTls::new();
        let builder = tls.add_to(MemberBuilder::new(Binary::MetaStore));
        let member = builder.flag("--audit-level=writes").start().await;
        let client = |name| Client::tls(&tls.address, tls.config(name));
        client("alice").put("/app/config", VALUE).await.unwrap();
        delete(&client("bob"), "/api/", "/api0").await;

        // These ask for the deletion, and do not get it.
        let leader = LeaderKey {
            key: "/app/config".into(),
            rev: 99,
            ..Default::default()
        };
        let resign = one_message(&ResignRequest {
            leader: Some(leader),
        });
        call(&client("not the leader"), &rpc::RESIGN, None, resign)
            .await
            .unwrap();
        let deletion = pb::DeleteRangeRequest {
            key: "/app/config".into(),
            ..Default::default()
        };
        let mut txn = put_txn(["a".to_owned()].into_iter(), 99);
        txn.success.push(pb::RequestOp {
            request: Some(pb::request_op::Request::RequestDeleteRange(deletion)),
        });
        client("no lease").kv.txn(txn).await.unwrap_err();
        enable_authentication(&member.client()).await;
        let unlock = one_message(&UnlockRequest {
            key: "/app/config".into(),
        });
        call(&client("nobody"), &rpc::UNLOCK, None, unlock)
            .await
            .unwrap_err();
        wait_for_log(&member, &["Unlock", r#""result":"PermissionDenied""#]).await;
        call(&client("root"), &rpc::AUTH_DISABLE, None, one_message(&()))
            .await
            .unwrap();

        delete(&client("mallory"), "/app/con", "/app/coo").await;
        delete(&client("too late"), "/app/", "/app0").await;
        wait_for_log(&member, &["too late"]).await;

        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a.log"), member.log()).unwrap();
        let guide = include_str!("../../docs/operations/audit-log.md");
        let command = guide
            .split("```sh\n")
            .nth(1)
            .unwrap()
            .split("```")
            .next()
            .unwrap();
        let output = Command::new("sh")
            .args(["-c", command])
            .current_dir(&directory)
            .output();
        let line: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
        assert_eq!(line["certificate"], "mallory");
    })
    .await;
}
