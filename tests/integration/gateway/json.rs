//! The JSON gateway: sends the same HTTP requests to etcd and MetaStore, and compares the
//! responses.

use metastore_tests::raw_http::{HttpRequest, HttpResponse};

use super::*;

/// The headers that are compared. The others depend on the HTTP library.
const COMPARED_HEADERS: [&str; 9] = [
    "content-type",
    "grpc-metadata-content-type",
    "www-authenticate",
    "allow",
    "x-content-type-options",
    "access-control-allow-origin",
    "access-control-allow-methods",
    "access-control-allow-headers",
    "location",
];

/// Fields that legitimately differ between two stores.
const VARYING_FIELDS: [&str; 14] = [
    "cluster_id",
    "member_id",
    "raft_term",
    "ID",
    "leader",
    "dbSize",
    "dbSizeInUse",
    "raftIndex",
    "raftTerm",
    "raftAppliedIndex",
    "hash",
    "memberID",
    "token",
    "storageVersion",
];

/// The prefixes of JSON parse errors, in etcd and in MetaStore.
const PARSE_ERRORS: [&str; 4] = [
    "proto:",
    "invalid character ",
    "unexpected EOF",
    "malformed JSON: ",
];

/// Masks the text of a JSON parse error, which differs between libraries.
fn mask_parse_error(text: String) -> String {
    let begin = PARSE_ERRORS
        .iter()
        .filter_map(|prefix| text.find(prefix))
        .min();
    match begin.zip(text.rfind("\"}")) {
        Some((begin, end)) if begin < end => {
            format!("{}MALFORMED{}", &text[..begin], &text[end..])
        }
        _ => text,
    }
}

/// Masks [`VARYING_FIELDS`], and removes the random spaces that Go's protojson inserts.
pub fn normalize(text: &str, address: &str) -> String {
    let text = mask_parse_error(text.replace(address, "ADDRESS"));
    let mut out = String::with_capacity(text.len());
    let mut in_string = false;
    let mut escaped = false;
    for character in text.chars() {
        let is_extra_space = !in_string && character == ' ' && out.ends_with(',');
        if !is_extra_space {
            out.push(character);
        }
        if character == '"' && !escaped {
            in_string = !in_string;
        }
        escaped = in_string && character == '\\' && !escaped;
    }

    for field in VARYING_FIELDS {
        let string_prefix = format!("\"{field}\":\"");
        let prefix = format!("\"{field}\":");
        let mut rest = std::mem::take(&mut out);
        while let Some(field_start) = rest.find(&prefix) {
            let is_string = rest[field_start..].starts_with(&string_prefix);
            let start = field_start
                + if is_string {
                    string_prefix.len()
                } else {
                    prefix.len()
                };
            let end = rest[start..]
                .find(|character: char| !character.is_ascii_alphanumeric() && character != '.')
                .map_or(rest.len(), |length| start + length);
            // Nested objects and arrays are left alone.
            out.push_str(&rest[..start]);
            if end > start {
                out.push('*');
            }
            rest = rest[end..].to_owned();
        }
        out.push_str(&rest);
    }
    out
}

pub fn describe_response(response: &HttpResponse, address: &str) -> String {
    let mut head = format!("{}", response.status);
    for name in COMPARED_HEADERS {
        if let Some(value) = response.header(name) {
            head.push_str(&format!(" {name}={value}"));
        }
    }
    format!("{head}\n{}", normalize(&masked_body(response), address))
}

/// Returns the response body. Masks the error page for disallowed hosts, which MetaStore words
/// differently.
pub fn masked_body(response: &HttpResponse) -> String {
    match response.status {
        421 => "(the page for unknown hosts)".to_owned(),
        _ => response.text(),
    }
}

pub struct Store {
    address: String,
    peer_url: String,
}

impl Store {
    pub fn new(member: &Member) -> Self {
        Self {
            address: member.address(),
            peer_url: member.builder().peer_url(),
        }
    }

    /// Returns the status and first line of a streaming response.
    pub async fn send_streaming(&self, request: &HttpRequest) -> String {
        let mut stream = request.open(&self.address).await;
        let line = stream.line().await.unwrap_or_default();
        format!("{}\n{}", stream.status, normalize(&line, &self.address))
    }

    pub async fn send(&self, request: &HttpRequest) -> String {
        let response = request.send(&self.address).await;
        describe_response(&response, &self.address).replace(&self.peer_url, "PEER-URL")
    }
}

/// Sends each request to both stores, and reports all differences.
pub async fn compare(etcd: &Member, ours: &Member, requests: &[HttpRequest]) {
    let etcd = Store::new(etcd);
    let ours = Store::new(ours);
    let mut differences = String::new();
    for request in requests {
        let (expected, actual) = tokio::join!(etcd.send(request), ours.send(request));
        if expected != actual {
            differences.push_str(&format!(
                "\n== {} {} {:?} {}\netcd: {expected}\nours: {actual}\n",
                request.method,
                request.target,
                request.headers,
                String::from_utf8_lossy(&request.body[..request.body.len().min(400)]),
            ));
        }
    }
    assert!(differences.is_empty(), "{differences}");
}

pub fn post(path: &str, body: &str) -> HttpRequest {
    HttpRequest::new("POST", path).body(body)
}

/// `(path under /v3/, body)`. These run in order on one store.
#[rustfmt::skip]
const REQUESTS: &[(&str, &str)] = &[
    // Key-value
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Yg=="}"#),
    ("kv/put", r#"{"key":"YQ","value":"_-8","prev_kv":true}"#),
    ("kv/put", r#"{"key":"YQ==","value":"Yg==","prevKv":true}"#),
    ("kv/put", r#"{"key":"Yg==","value":"AAEC/w=="}"#),
    ("kv/range", r#"{"key":"YQ=="}"#),
    ("kv/range", r#"{"key":"YQ==","range_end":"eg=="}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","limit":"1"}"#),
    ("kv/range", r#"{"key":"AA==","rangeEnd":"AA==","limit":1,"sort_order":"DESCEND","sort_target":"KEY"}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":2,"sort_target":3}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#),
    ("kv/range", r#"{"key":"AA==","range_end":"AA==","keys_only":true}"#),
    ("kv/range", r#"{"key":"YQ==","revision":"2","serializable":true}"#),
    ("kv/range", r#"{"key":"YQ==","revision":100}"#),
    ("kv/range", r#"{"key":"YQ==","sort_order":9}"#),
    ("kv/range", r#"{"key":"YQ==","sort_order":"UNKNOWN"}"#),
    ("kv/range", ""),
    ("kv/range", "{}"),
    ("kv/range", "null"),
    ("kv/range", "[]"),
    ("kv/range", "\"x\""),
    ("kv/range", "{"),
    ("kv/range", "  \n"),
    ("kv/range", "nonsense"),
    ("kv/range", r#"{"key":"YQ=="} trailing"#),
    ("kv/range", r#"{"key":"YQ=="}{"key":"Yg=="}"#),
    ("kv/range", r#"{"key":"!!"}"#),
    ("kv/range", r#"{"key":1}"#),
    ("kv/range", r#"{"key":null}"#),
    ("kv/range", r#"{"key":"YQ==","limit":"x"}"#),
    ("kv/range", r#"{"key":"YQ==","limit":1.5}"#),
    ("kv/range", r#"{"key":"YQ==","limit":" 1"}"#),
    ("kv/range", r#"{"key":"YQ==","limit":1e1}"#),
    ("kv/range", r#"{"key":"YQ==","limit":99999999999999999999}"#),
    ("kv/range", r#"{"key":"YQ==","serializable":"true"}"#),
    ("kv/range", r#"{"key":"YQ==","unknown":{"a":[1,2,{}]},"another":null}"#),
    ("kv/range", r#"{"key":"YQ==",}"#),
    ("kv/range", r#"{"key" "YQ=="}"#),
    ("kv/range", "{\"key\":\"YQ==\",\n  \"limit\": tru}"),
    ("kv/range", "{\"key\":\"\\ud800\"}"),
    ("kv/range", "{\"key\":\"\\x\"}"),
    ("kv/deleterange", r#"{"key":"Yg==","prev_kv":true}"#),
    ("kv/deleterange", r#"{"key":"bm8="}"#),
    ("kv/deleterange", "{}"),
    ("kv/put", "{}"),
    ("kv/put", r#"{"key":"YQ==","lease":"12345"}"#),
    ("kv/put", r#"{"key":"YQ==","ignore_value":true,"value":"YQ=="}"#),
    ("kv/txn", "{}"),
    ("kv/txn", r#"{"compare":[{"target":"CREATE","key":"bmV3","createRevision":"0"}],"success":[{"requestPut":{"key":"bmV3","value":"MQ=="}}],"failure":[{"requestRange":{"key":"bmV3"}}]}"#),
    ("kv/txn", r#"{"compare":[{"result":"EQUAL","target":"CREATE","key":"bmV3","create_revision":0}],"success":[{"request_put":{"key":"bmV3","value":"MQ=="}}],"failure":[{"request_range":{"key":"bmV3"}}]}"#),
    ("kv/txn", r#"{"compare":[{"result":0,"target":3,"key":"bmV3","value":"MQ=="}],"success":[{"request_txn":{"success":[{"request_delete_range":{"key":"bmV3","prev_kv":true}}]}}]}"#),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="},"request_range":{"key":"YQ=="}}]}"#),
    ("kv/txn", r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#),
    ("kv/txn", r#"{"success":[{}]}"#),
    ("kv/txn", r#"{"success":{}}"#),
    ("kv/txn", r#"{"compare":[{"version":1,"lease":2}]}"#),
    ("kv/compaction", r#"{"revision":"3"}"#),
    ("kv/compaction", r#"{"revision":"3","physical":true}"#),
    ("kv/compaction", r#"{"revision":"1000"}"#),
    ("kv/range", r#"{"key":"YQ==","revision":"2"}"#),
    // Leases, including the legacy paths
    ("lease/grant", r#"{"TTL":"60","ID":"4660"}"#),
    ("lease/grant", r#"{"TTL":60,"ID":4660}"#),
    ("lease/grant", r#"{"TTL":"9000000001"}"#),
    ("kv/put", r#"{"key":"bGVhc2Vk","lease":"4660"}"#),
    ("lease/timetolive", r#"{"ID":"4660"}"#),
    ("kv/lease/timetolive", r#"{"ID":"4660","keys":true}"#),
    ("lease/timetolive", r#"{"ID":"1"}"#),
    ("lease/leases", "{}"),
    ("kv/lease/leases", ""),
    ("lease/revoke", r#"{"ID":"1"}"#),
    ("kv/lease/revoke", r#"{"ID":4660}"#),
    ("lease/revoke", r#"{"ID":"4660"}"#),
    // Members
    ("cluster/member/list", "{}"),
    ("cluster/member/list", r#"{"linearizable":true}"#),
    ("cluster/member/add", r#"{"peerURLs":["nonsense"]}"#),
    ("cluster/member/remove", r#"{"ID":"1"}"#),
    ("cluster/member/update", r#"{"ID":"1","peerURLs":["http://127.0.0.1:1"]}"#),
    ("cluster/member/promote", r#"{"ID":"1"}"#),
    // Maintenance
    ("maintenance/status", "{}"),
    ("maintenance/hash", "{}"),
    ("maintenance/hashkv", r#"{"revision":0}"#),
    ("maintenance/hashkv", r#"{"revision":"1000"}"#),
    ("maintenance/alarm", "{}"),
    ("maintenance/alarm", r#"{"action":"GET","alarm":"NOSPACE"}"#),
    ("maintenance/defragment", "{}"),
    ("maintenance/transfer-leadership", r#"{"targetID":"1"}"#),
    ("maintenance/downgrade", r#"{"action":"CANCEL"}"#),
    ("maintenance/downgrade", r#"{"action":0,"version":"x"}"#),
    // Users and roles
    ("auth/status", "{}"),
    ("auth/authenticate", r#"{"name":"root","password":"x"}"#),
    ("auth/enable", "{}"),
    ("auth/disable", "{}"),
    ("auth/user/add", r#"{"name":"u","password":"p"}"#),
    ("auth/user/add", r#"{"name":"u","password":"p"}"#),
    ("auth/user/add", "{}"),
    ("auth/user/get", r#"{"name":"u"}"#),
    ("auth/user/get", r#"{"name":"nobody"}"#),
    ("auth/user/list", "{}"),
    ("auth/user/changepw", r#"{"name":"u","password":"q"}"#),
    ("auth/role/add", r#"{"name":"r"}"#),
    ("auth/role/grant", r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"Yg=="}}"#),
    ("auth/role/get", r#"{"role":"r"}"#),
    ("auth/role/list", "{}"),
    ("auth/user/grant", r#"{"user":"u","role":"r"}"#),
    ("auth/user/revoke", r#"{"name":"u","role":"r"}"#),
    ("auth/role/revoke", r#"{"role":"r","key":"YQ==","range_end":"Yg=="}"#),
    ("auth/role/delete", r#"{"role":"r"}"#),
    ("auth/user/delete", r#"{"name":"u"}"#),
    // Locks and elections
    ("lease/grant", r#"{"TTL":"60","ID":"255"}"#),
    ("lock/lock", r#"{"name":"bmFtZQ==","lease":"255"}"#),
    ("lock/lock", r#"{"name":"bmFtZQ==","lease":"9999"}"#),
    ("lock/unlock", r#"{"key":"bmFtZS9mZg=="}"#),
    ("lock/unlock", "{}"),
    ("election/leader", r#"{"name":"c2VhdA=="}"#),
    ("election/campaign", r#"{"name":"c2VhdA==","lease":"255","value":"bWU="}"#),
    ("election/leader", r#"{"name":"c2VhdA=="}"#),
    ("election/proclaim", "{}"),
    ("election/proclaim", r#"{"leader":{"name":"c2VhdA==","key":"c2VhdC9mZg==","rev":"1","lease":"255"},"value":"eA=="}"#),
    ("election/resign", "{}"),
    ("election/resign", r#"{"leader":{"key":"c2VhdC9mZg==","rev":"1"}}"#),
    // Streams with a single message
    ("lease/keepalive", r#"{"ID":"255"}"#),
    ("lease/keepalive", r#"{"ID":"1"}"#),
    ("lease/keepalive", "{\"ID\":\"255\"}\n{\"ID\":\"1\"}"),
    ("lease/keepalive", ""),
    // Unknown routes
    ("nothing", "{}"),
    ("kv", "{}"),
    ("kv/range/", "{}"),
    ("kv/RANGE", "{}"),
    ("kv/rangestream", "{}"),
    ("", "{}"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn every_route_matches_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        let requests: Vec<_> = REQUESTS
            .iter()
            .map(|(path, body)| post(&format!("/v3/{path}"), body))
            .collect();
        compare(&etcd, &ours, &requests).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn methods_headers_and_legacy_paths_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        let get = |path| HttpRequest::new("GET", path);
        let put = r#"{"key":"YQ==","value":"Yg=="}"#;
        let mut requests = vec![
            get("/v3/kv/range"),
            get("/v3/nothing"),
            get("/"),
            get("/nothing"),
            get("/v2/keys"),
            post("/", "{}"),
            HttpRequest::new("PUT", "/v3/kv/put").body(put),
            HttpRequest::new("DELETE", "/v3/kv/deleterange").body("{}"),
            HttpRequest::new("OPTIONS", "/v3/kv/put"),
            HttpRequest::new("OPTIONS", "/nothing"),
            post("/v3beta/kv/put", put),
            post("/v3alpha/kv/put", put),
            post("/v3/kv/put?x=y", put),
            get("/version"),
            post("/version", ""),
            HttpRequest::new("HEAD", "/version"),
        ];

        for (name, value) in [
            ("Content-Type", "application/json"),
            ("Content-Type", "text/plain"),
            ("Content-Type", "application/x-www-form-urlencoded"),
            ("Accept", "application/xml"),
            ("Authorization", "token"),
            ("Authorization", "Bearer token"),
            ("Grpc-Metadata-Hasleader", "true"),
            ("Grpc-Metadata-Token", "token"),
            ("Grpc-Metadata-Trace-Bin", "AAA="),
            ("Grpc-Metadata-Trace-Bin", "AAA"),
            ("Trace-Bin", "!"),
            ("Grpc-Timeout", "5S"),
            ("Grpc-Timeout", "nonsense"),
            ("Grpc-Timeout", "5"),
            ("Grpc-Timeout", "1n"),
            ("X-HTTP-Method-Override", "GET"),
        ] {
            requests.push(post("/v3/kv/put", put).header(name, value));
        }

        requests.push(post("/v3/kv/range", "\u{ff}"));
        requests.push(HttpRequest::new("POST", "/v3/kv/range").body(*b"{\"key\":\"\xff\"}"));
        requests.push(HttpRequest::new("POST", "/v3/kv/range").body(*b"{\"\xff\":\"YQ==\"}"));

        compare(&etcd, &ours, &requests).await;
    })
    .await;
}

/// Opens a stream, runs `on_open`, and returns the status followed by the requested number of
/// lines.
async fn stream_lines(
    member: &Member,
    request: HttpRequest,
    line_count: usize,
    on_open: impl AsyncFnOnce(),
) -> Vec<String> {
    let address = member.address();
    let mut stream = request.open(&address).await;
    let mut transcript = vec![format!(
        "{} {:?}",
        stream.status,
        stream.header("content-type")
    )];
    on_open().await;
    for _ in 0..line_count {
        let line = stream.line().await.unwrap_or_else(|| "END".into());
        transcript.push(normalize(&line, &address));
    }
    transcript
}

async fn stream_transcript(member: &Member) -> Vec<String> {
    let client = member.client();
    let mut transcript = Vec::new();

    let create = r#"{"create_request":{"key":"YQ==","range_end":"Yw==","prev_kv":true}}"#;
    let make_changes = async || {
        client.put("a", "1").await.unwrap();
        client.put("a", "<2>").await.unwrap();
        client.put("b", "").await.unwrap();
        let body = r#"{"key":"YQ==","range_end":"Yw=="}"#;
        post("/v3/kv/deleterange", body)
            .send(&member.address())
            .await;
    };
    transcript.extend(stream_lines(member, post("/v3/watch", create), 5, make_changes).await);

    // Watch from an earlier revision, and give enum values by name.
    let historical_watch = r#"{"createRequest":{"key":"YQ==","startRevision":"2","filters":["NODELETE"],"watch_id":"7","progress_notify":true}}"#;
    transcript
        .extend(stream_lines(member, post("/v3/watch", historical_watch), 2, async || {}).await);

    // Two watches in one body.
    let two_watches = format!(
        "{create}\n{}",
        r#"{"create_request":{"key":"eA==","watch_id":5}}"#
    );
    transcript.extend(stream_lines(member, post("/v3/watch", &two_watches), 2, async || {}).await);

    let reversed_range = r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#;
    transcript
        .extend(stream_lines(member, post("/v3/watch", reversed_range), 1, async || {}).await);

    let compacted_watch = r#"{"create_request":{"key":"YQ==","start_revision":1}}"#;
    post("/v3/kv/compaction", r#"{"revision":4}"#)
        .send(&member.address())
        .await;
    transcript
        .extend(stream_lines(member, post("/v3/watch", compacted_watch), 2, async || {}).await);

    let election = r#"{"name":"c2VhdA=="}"#;
    post("/v3/lease/grant", r#"{"TTL":60,"ID":255}"#)
        .send(&member.address())
        .await;
    let campaign = r#"{"name":"c2VhdA==","lease":"255","value":"PDE+"}"#;
    post("/v3/election/campaign", campaign)
        .send(&member.address())
        .await;
    transcript.extend(
        stream_lines(
            member,
            post("/v3/election/observe", election),
            1,
            async || {},
        )
        .await,
    );

    // A stream that fails before its first response.
    let malformed = post("/v3/election/observe", "{\"name\":1}");
    transcript.extend(stream_lines(member, malformed, 1, async || {}).await);
    transcript
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn streams_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        assert_equal_transcripts(
            &stream_transcript(&etcd).await,
            &stream_transcript(&ours).await,
        );
    })
    .await;
}

/// Tests only MetaStore, because etcd hangs on a streaming request whose body is not JSON.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_watch_is_rejected() {
    with_test_timeout(async {
        let ours = Member::start(Binary::MetaStore).await;
        for body in ["{", "nonsense", r#"{"create_request":1}"#] {
            let response = post("/v3/watch", body).send(&ours.address()).await;
            assert_eq!(response.status, 400, "{}", response.text());
            assert!(response.text().starts_with("{\"error\":{\"code\":3,"));
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_bodies_are_rejected_safely() {
    with_test_timeout(async {
        let ours = Member::start(Binary::MetaStore).await;

        let huge = post("/v3/kv/put", &"x".repeat(100 << 20))
            .send(&ours.address())
            .await;
        assert_eq!(huge.status, 429, "{}", huge.text());
        assert!(huge.text().contains("larger than max"), "{}", huge.text());

        // Small enough to parse, but over the message size limit.
        let value = "QUJD".repeat(800_000);
        let body = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
        let large = post("/v3/kv/put", &body).send(&ours.address()).await;
        assert_eq!(large.status, 429, "{}", large.text());

        let deep = format!("{}{}", "[".repeat(200_000), "]".repeat(200_000));
        let deep = post("/v3/kv/put", &deep).send(&ours.address()).await;
        assert_eq!(deep.status, 400, "{}", deep.text());

        let nested = format!(
            "{}{}",
            r#"{"success":[{"request_txn":"#.repeat(3000),
            "{}}]}".repeat(3000)
        );
        let nested = post("/v3/kv/txn", &nested).send(&ours.address()).await;
        assert_eq!(nested.status, 400, "{}", nested.text());

        let put = r#"{"key":"YQ==","value":"Yg=="}"#;
        assert_eq!(
            post("/v3/kv/put", put).send(&ours.address()).await.status,
            200
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn origins_and_hosts_are_checked_as_in_etcd() {
    with_test_timeout(async {
        let flags = [
            "--cors=http://a.example:80,http://b.example:8080",
            "--host-whitelist=good.example,127.0.0.1",
        ];
        let [etcd, ours] = start_both(&flags).await;

        let mut requests = Vec::new();
        for path in ["/v3/kv/range", "/version", "/nothing"] {
            for origin in ["http://a.example:80", "http://evil.example:80", "null"] {
                for method in ["GET", "POST", "OPTIONS"] {
                    // Unlike MetaStore, etcd executes POSTs from disallowed origins.
                    if method == "POST" && origin != "http://a.example:80" {
                        continue;
                    }
                    let request = HttpRequest::new(method, path).body("{}");
                    requests.push(request.header("Origin", origin));
                }
            }
        }

        for host in [
            "good.example",
            "good.example:2379",
            "evil.example:1",
            "[::1]:1",
            "",
        ] {
            requests.push(HttpRequest::new("GET", "/version").header("Host", host));
            requests.push(HttpRequest::new("OPTIONS", "/v3/kv/put").header("Host", host));
        }
        compare(&etcd, &ours, &requests).await;

        let bad_host_request = HttpRequest::new("GET", "/version").header("Host", "evil.example:1");
        let page = bad_host_request.send(&ours.address()).await.text();
        for part in ["\"evil.example\"", "--host-whitelist"] {
            assert!(page.contains(part), "{part}: {page}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_disabled_gateway_has_no_routes() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&["--enable-grpc-gateway=false"]).await;
        let requests = [post("/v3/kv/range", "{}"), post("/v3/watch", "{}")];
        compare(&etcd, &ours, &requests).await;
    })
    .await;
}

/// The requests that Patroni's `etcd3` module sends as leader: a lease, the leader key, a renewal,
/// a status key, and reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn patroni_requests_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        let leader_key = "L3NlcnZpY2UvZGIvbGVhZGVy";
        let steps = [
            HttpRequest::new("GET", "/version"),
            post("/v3/maintenance/status", "{}"),
            post("/v3/cluster/member/list", "{}"),
            post("/v3/lease/grant", r#"{"TTL":30,"ID":77}"#),
            post("/v3/kv/txn", &format!(
                r#"{{"compare":[{{"target":"CREATE","create_revision":"0","key":"{leader_key}"}}],"success":[{{"request_put":{{"key":"{leader_key}","value":"bm9kZTE=","lease":"77"}}}}],"failure":[]}}"#
            )),
            post("/v3/kv/txn", &format!(
                r#"{{"compare":[{{"target":"CREATE","create_revision":"0","key":"{leader_key}"}}],"success":[{{"request_put":{{"key":"{leader_key}","value":"bm9kZTI="}}}}],"failure":[]}}"#
            )),
            post("/v3/kv/range", r#"{"key":"L3NlcnZpY2UvZGIv","range_end":"L3NlcnZpY2UvZGIw","serializable":false}"#),
            post("/v3/lease/keepalive", r#"{"ID":"77"}"#),
            post("/v3/kv/txn", &format!(
                r#"{{"compare":[{{"target":"MOD","mod_revision":"2","key":"{leader_key}"}}],"success":[{{"request_put":{{"key":"L3NlcnZpY2UvZGIvc3RhdHVz","value":"e30="}}}}],"failure":[]}}"#
            )),
            post("/v3/kv/deleterange", &format!(r#"{{"key":"{leader_key}"}}"#)),
            post("/v3/lease/revoke", r#"{"ID":"77"}"#),
            post("/v3/lease/keepalive", r#"{"ID":"77"}"#),
        ];
        compare(&etcd, &ours, &steps).await;
    })
    .await;
}

/// The requests of APISIX's lua-resty-etcd: numeric enum values, a `Content-Type` header, and the
/// legacy lease routes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn apisix_requests_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        let steps: Vec<_> = [
            ("/v3/kv/put", r#"{"value":"eyJpZCI6MX0=","lease":0,"key":"L2FwaXNpeC9yb3V0ZXMvMQ=="}"#),
            ("/v3/kv/range", r#"{"sort_target":0,"sort_order":0,"key":"L2FwaXNpeC8=","range_end":"L2FwaXNpeDA=","limit":0,"revision":0,"serializable":false,"keys_only":false,"count_only":false,"min_mod_revision":0,"max_mod_revision":0,"min_create_revision":0,"max_create_revision":0}"#),
            ("/v3/lease/grant", r#"{"TTL":10,"ID":99}"#),
            ("/v3/kv/put", r#"{"key":"L2FwaXNpeC9kYXRhX3BsYW5l","value":"MQ==","lease":99,"prev_kv":false,"ignore_value":false,"ignore_lease":false}"#),
            ("/v3/kv/lease/timetolive", r#"{"ID":99,"keys":true}"#),
            ("/v3/lease/keepalive", r#"{"ID":99}"#),
            ("/v3/kv/txn", r#"{"compare":[{"key":"L2FwaXNpeC9yb3V0ZXMvMQ==","target":"CREATE","result":"GREATER","create_revision":0}],"success":[{"requestPut":{"key":"L2FwaXNpeC9yb3V0ZXMvMQ==","value":"e30="}}]}"#),
            ("/v3/kv/deleterange", r#"{"key":"L2FwaXNpeC9yb3V0ZXMvMQ==","prev_kv":true}"#),
            ("/v3/kv/lease/revoke", r#"{"ID":99}"#),
        ]
        .into_iter()
        .map(|(path, body)| post(path, body).header("Content-Type", "application/json"))
        .collect();
        compare(&etcd, &ours, &steps).await;
    })
    .await;
}

fn decoded_length(base64: &str) -> usize {
    base64.len() / 4 * 3
        - base64
            .chars()
            .rev()
            .take_while(|character| *character == '=')
            .count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_snapshot_stream_ends_with_its_digest() {
    with_test_timeout(async {
        for member in start_both(&[]).await {
            member.client().put("a", "1").await.unwrap();
            let request = post("/v3/maintenance/snapshot", "{}");
            let mut stream = request.open(&member.address()).await;
            assert_eq!(stream.status, 200);
            let mut lengths = Vec::new();
            let mut remaining = Vec::new();
            while let Some(line) = stream.line().await {
                let line: serde_json::Value = serde_json::from_str(&line).unwrap();
                let blob = line["result"]["blob"].as_str().unwrap();
                lengths.push(decoded_length(blob));
                let remaining_bytes = line["result"]["remaining_bytes"].as_str().unwrap_or("0");
                remaining.push(remaining_bytes.parse::<usize>().unwrap());
            }
            assert_eq!(
                lengths.pop(),
                Some(32),
                "the last chunk must be a SHA-256 digest"
            );
            assert_eq!(remaining[0], lengths[1..].iter().sum::<usize>());
            assert_eq!(remaining.last(), Some(&0));
        }
    })
    .await;
}

/// Responding before the body arrives requires a stream reset, which makes curl 7.88 drop the
/// response.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_http2_error_waits_for_the_request_body() {
    with_test_timeout(async {
        // The port that also serves gRPC takes all HTTP/2 without TLS for that.
        let address = format!("127.0.0.1:{}", metastore_tests::member::free_port());
        let flag = format!("--listen-client-http-urls=http://{address}");
        let mut member = metastore_tests::MemberBuilder::new(Binary::MetaStore)
            .flag(flag)
            .spawn();
        member.wait_for_ready_log().await;

        for (path, status) in [("/nope", 404), ("/v3/nope", 404), ("/version", 405)] {
            let stream = tokio::net::TcpStream::connect(&address);
            let (client, connection) = h2::client::handshake(stream.await.unwrap()).await.unwrap();
            tokio::spawn(connection);
            let request = http::Request::post(format!("http://{address}{path}"))
                .header("content-length", "5")
                .body(())
                .unwrap();
            let mut client = client.ready().await.unwrap();
            let (mut response, mut body) = client.send_request(request, false).unwrap();
            let early_response =
                tokio::time::timeout(Duration::from_millis(200), &mut response).await;
            assert!(early_response.is_err(), "{path}: {early_response:?}");
            body.send_data("hello".into(), true).unwrap();
            assert_eq!(response.await.unwrap().status(), status, "{path}");
        }
    })
    .await;
}

/// etcd's gateway uses one gRPC connection, so all of its requests share that connection's stream
/// limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn gateway_requests_share_one_stream_limit() {
    with_test_timeout(async {
        for member in start_both(&["--max-concurrent-streams=2"]).await {
            let address = member.address();
            let create = || post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
            let get = || post("/v3/kv/range", r#"{"key":"YQ=="}"#);

            let mut watches = Vec::new();
            for _ in 0..2 {
                let mut stream = create().open(&address).await;
                let line = stream.line().await.unwrap();
                assert!(line.contains("\"created\":true"), "{line}");
                watches.push(stream);
            }

            // Other clients are unaffected, and a blocked request proceeds once a stream is free.
            member.client().put("a", "1").await.unwrap();
            let request = get();
            let response = request.send(&address);
            tokio::pin!(response);
            let timeout = scaled_timeout(Duration::from_secs(1));
            let early_response = tokio::time::timeout(timeout, &mut response).await;
            assert!(
                early_response.is_err(),
                "{:?}",
                early_response.map(|response| response.text())
            );

            watches.pop();
            assert_eq!(response.await.status, 200);
            assert_eq!(get().send(&address).await.status, 200);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_stream_limit_of_zero_means_unlimited() {
    with_test_timeout(async {
        for member in start_both(&["--max-concurrent-streams=0"]).await {
            member.client().put("a", "1").await.unwrap();
            let get = post("/v3/kv/range", r#"{"key":"YQ=="}"#);
            assert_eq!(get.send(&member.address()).await.status, 200);
        }
    })
    .await;
}
