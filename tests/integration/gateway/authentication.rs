//! The JSON gateway and the HTTP API with auth enabled.

use metastore_tests::raw_http::{HttpRequest, HttpResponse};
use metastore_tests::{Binary, Member, MemberBuilder};

use super::json::{Store, post};
use super::*;

/// Enables auth with users root, alice (read `r`..`s`, write `w`..`x`, read-write `b`..`c`) and bob
/// (no permissions).
const AUTH_SETUP: &[(&str, &str)] = &[
    ("auth/user/add", r#"{"name":"root","password":"rootpw"}"#),
    ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
    ("auth/user/add", r#"{"name":"alice","password":"alicepw"}"#),
    ("auth/user/add", r#"{"name":"bob","password":"bobpw"}"#),
    ("auth/role/add", r#"{"name":"role"}"#),
    (
        "auth/role/grant",
        r#"{"name":"role","perm":{"permType":"READ","key":"cg==","range_end":"cw=="}}"#,
    ),
    (
        "auth/role/grant",
        r#"{"name":"role","perm":{"permType":"WRITE","key":"dw==","range_end":"eA=="}}"#,
    ),
    (
        "auth/role/grant",
        r#"{"name":"role","perm":{"permType":"READWRITE","key":"Yg==","range_end":"Yw=="}}"#,
    ),
    ("auth/user/grant", r#"{"user":"alice","role":"role"}"#),
    ("kv/put", r#"{"key":"cjE=","value":"dg=="}"#),
    ("kv/put", r#"{"key":"c2VjcmV0","value":"dg=="}"#),
    ("lease/grant", r#"{"TTL":"600","ID":"255"}"#),
    ("auth/enable", "{}"),
];

/// Calls that every user makes: on keys in each of alice's permission ranges and outside them, and
/// to every service.
const CALLS: &[(&str, &str)] = &[
    ("kv/range", r#"{"key":"cjE="}"#),
    ("kv/range", r#"{"key":"cjE=","serializable":true}"#),
    ("kv/range", r#"{"key":"c2VjcmV0"}"#),
    ("kv/range", r#"{"key":"cg==","range_end":"dA=="}"#),
    ("kv/put", r#"{"key":"dzE=","value":"dg=="}"#),
    ("kv/put", r#"{"key":"cjE=","value":"dg=="}"#),
    ("kv/put", r#"{"key":"YjE=","value":"dg==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"dzE="}"#),
    ("kv/deleterange", r#"{"key":"c2VjcmV0"}"#),
    (
        "kv/txn",
        r#"{"compare":[{"key":"c2VjcmV0","target":"VERSION","version":"0"}]}"#,
    ),
    (
        "kv/txn",
        r#"{"success":[{"request_range":{"key":"cjE="}}],"failure":[{"request_put":{"key":"YjI=","value":"dg=="}}]}"#,
    ),
    ("kv/compaction", r#"{"revision":"2"}"#),
    ("lease/grant", r#"{"TTL":"600","ID":"255"}"#),
    ("lease/timetolive", r#"{"ID":"404","keys":true}"#),
    ("kv/lease/timetolive", r#"{"ID":"404"}"#),
    ("lease/leases", "{}"),
    ("lease/revoke", r#"{"ID":"404"}"#),
    ("lease/keepalive", r#"{"ID":"255"}"#),
    ("cluster/member/list", "{}"),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/remove", r#"{"ID":"1"}"#),
    (
        "cluster/member/update",
        r#"{"ID":"1","peerURLs":["http://127.0.0.1:1"]}"#,
    ),
    ("cluster/member/promote", r#"{"ID":"1"}"#),
    ("maintenance/status", "{}"),
    ("maintenance/alarm", "{}"),
    (
        "maintenance/alarm",
        r#"{"action":"DEACTIVATE","alarm":"NOSPACE"}"#,
    ),
    ("maintenance/hash", "{}"),
    ("maintenance/hashkv", "{}"),
    ("maintenance/defragment", "{}"),
    ("maintenance/transfer-leadership", r#"{"targetID":"1"}"#),
    ("maintenance/downgrade", r#"{"action":"CANCEL"}"#),
    ("auth/status", "{}"),
    ("auth/enable", "{}"),
    ("auth/user/list", "{}"),
    ("auth/user/get", r#"{"name":"alice"}"#),
    ("auth/user/get", r#"{"name":"root"}"#),
    ("auth/role/get", r#"{"role":"role"}"#),
    ("auth/role/list", "{}"),
    ("auth/user/delete", r#"{"name":"nobody"}"#),
    (
        "auth/authenticate",
        r#"{"name":"alice","password":"wrong"}"#,
    ),
    (
        "auth/authenticate",
        r#"{"name":"nobody","password":"wrong"}"#,
    ),
    ("election/leader", r#"{"name":"Yg=="}"#),
    ("election/leader", r#"{"name":"c2VjcmV0"}"#),
    ("lock/lock", r#"{"name":"YmxvY2s=","lease":"255"}"#),
    ("lock/lock", r#"{"name":"c2VjcmV0","lease":"255"}"#),
    ("lock/unlock", r#"{"key":"YmxvY2svZmY="}"#),
    ("lock/unlock", r#"{"key":"c2VjcmV0L2Zm"}"#),
];

/// Watches that are denied to every user except root. The test skips them for root.
const DENIED_WATCHES: &[&str] = &[
    r#"{"create_request":{"key":"c2VjcmV0"}}"#,
    r#"{"create_request":{"key":"cg==","range_end":"dA=="}}"#,
];

async fn send(member: &Member, path: &str, body: &str) -> HttpResponse {
    let request = post(&format!("/v3/{path}"), body);
    request.send(&member.address()).await
}

async fn set_up_auth(member: &Member) {
    for (path, body) in AUTH_SETUP {
        let response = send(member, path, body).await;
        assert_eq!(response.status, 200, "{path} {body}: {}", response.text());
    }
}

async fn login(member: &Member, name: &str) -> String {
    let body = format!(r#"{{"name":"{name}","password":"{name}pw"}}"#);
    let response = send(member, "auth/authenticate", &body).await;
    response.json()["token"].as_str().unwrap().to_owned()
}

/// Returns the header for each identity: a bare token, a bearer token, a token as gRPC metadata,
/// and invalid ones.
async fn identity_headers(member: &Member) -> Vec<(&'static str, Option<(&'static str, String)>)> {
    let authorization = |value: &str| Some(("Authorization", value.to_owned()));
    let alice = login(member, "alice").await;
    vec![
        ("anonymous", None),
        ("root", authorization(&login(member, "root").await)),
        ("alice", authorization(&alice)),
        ("bearer", authorization(&format!("Bearer {alice}"))),
        ("metadata", Some(("Grpc-Metadata-Token", alice.clone()))),
        ("bob", authorization(&login(member, "bob").await)),
        ("unknown", authorization("abcdefghijklmnop.1")),
        ("nonsense", authorization("nonsense")),
        ("empty", authorization("")),
        ("basic", authorization("Basic cm9vdDpyb290cHc=")),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn gateway_authorization_matches_etcd() {
    with_test_timeout(async {
        let members = start_both(&["--bcrypt-cost=4"]).await;
        let mut stores = Vec::new();
        for member in &members {
            set_up_auth(member).await;
            stores.push((Store::new(member), identity_headers(member).await));
        }

        let mut differences = String::new();
        let identity_count = stores[0].1.len();
        for identity in 0..identity_count {
            let name = stores[0].1[identity].0;
            let mut calls = CALLS.to_vec();
            if name != "root" {
                calls.extend(DENIED_WATCHES.iter().map(|body| ("watch", *body)));
            }
            for (path, body) in calls {
                let mut responses = Vec::new();
                for (store, identities) in &stores {
                    let request = post(&format!("/v3/{path}"), body);
                    let request = match &identities[identity].1 {
                        None => request,
                        Some((header, value)) => request.header(header, value),
                    };
                    // The stream stays open after a rejected watch.
                    let response = match path {
                        "watch" => store.send_streaming(&request).await,
                        _ => store.send(&request).await,
                    };
                    responses.push(response);
                }
                if responses[0] != responses[1] {
                    differences.push_str(&format!(
                        "\n== {name}: {path} {body}\netcd: {}\nours: {}\n",
                        responses[0], responses[1]
                    ));
                }
            }
        }

        assert!(differences.is_empty(), "{differences}");
    })
    .await;
}

/// etcd has no counterpart to this API, so the expected statuses are listed here.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_http_api_authorizes_requests() {
    with_test_timeout(async {
        let member = MemberBuilder::new(Binary::MetaStore)
            .flags(&["--bcrypt-cost=4", "--enable-http-api"])
            .start()
            .await;
        set_up_auth(&member).await;
        let address = member.address();
        let alice = login(&member, "alice").await;
        let bob = login(&member, "bob").await;
        let root = format!("Bearer {}", login(&member, "root").await);
        let lease_path = "/leases/255";

        // Method, target, and the status for: no token, an unknown token, bob, alice, root.
        let table: &[(&str, &str, [u16; 5])] = &[
            ("GET", "/kv/r1", [401, 401, 403, 200, 200]),
            ("HEAD", "/kv/r1", [401, 401, 403, 200, 200]),
            ("GET", "/kv/secret", [401, 401, 403, 403, 200]),
            ("GET", "/kv/r-missing", [401, 401, 403, 404, 404]),
            ("GET", "/kv?prefix=r", [401, 401, 403, 200, 200]),
            ("GET", "/kv?prefix=r&values", [401, 401, 403, 200, 200]),
            ("GET", "/kv", [401, 401, 403, 403, 200]),
            ("PUT", "/kv/b1", [401, 401, 403, 201, 204]),
            ("PUT", "/kv/secret", [401, 401, 403, 403, 204]),
            ("DELETE", "/kv/secret2", [401, 401, 403, 403, 404]),
            ("DELETE", "/kv/b1", [401, 401, 403, 204, 404]),
            ("DELETE", "/kv?prefix=b", [401, 401, 403, 200, 200]),
            ("DELETE", "/kv?prefix=s", [401, 401, 403, 403, 200]),
            ("GET", lease_path, [401, 401, 200, 200, 200]),
            (
                "POST",
                "/v3/kv/range?view=deletion&key=r1",
                [401, 401, 403, 200, 200],
            ),
            (
                "POST",
                "/v3/kv/range?view=deletion&key=secret",
                [401, 401, 403, 403, 200],
            ),
            (
                "POST",
                "/v3/kv/range?view=history&key=secret",
                [401, 401, 403, 403, 503],
            ),
            ("GET", "/openapi.json", [200, 200, 200, 200, 200]),
        ];

        let mut mismatches = String::new();
        for (method, target, expected) in table {
            let tokens = [
                None,
                Some("abcdefghijklmnop.1"),
                Some(bob.as_str()),
                Some(&alice),
                Some(&root),
            ];
            for (position, token) in tokens.into_iter().enumerate() {
                let request = HttpRequest::new(method, target);
                let request = match *method {
                    "PUT" => request.body("v"),
                    _ => request,
                };
                let request = match token {
                    None => request,
                    Some(token) => request.header("Authorization", token),
                };

                let response = request.send(&address).await;
                if response.status != expected[position] {
                    mismatches.push_str(&format!(
                        "{method} {target} as identity {position}: {} instead of {}: {}\n",
                        response.status,
                        expected[position],
                        response.text()
                    ));
                }
                if response.status == 401 {
                    assert_eq!(response.header("www-authenticate"), Some("Bearer"));
                }
            }
        }
        assert!(mismatches.is_empty(), "{mismatches}");

        // Event streams are authorized before they start.
        for (token, target, expected) in [
            (None, "/kv?prefix=r", 401),
            (Some(&bob), "/kv?prefix=r", 403),
            (Some(&alice), "/kv?prefix=s", 403),
            (Some(&alice), "/kv?prefix=r", 200),
        ] {
            let request = HttpRequest::new("GET", target).header("Accept", "text/event-stream");
            let request = match token {
                None => request,
                Some(token) => request.header("Authorization", token),
            };
            let stream = request.open(&address).await;
            assert_eq!(stream.status, expected, "{target} for {token:?}");
        }
    })
    .await;
}
