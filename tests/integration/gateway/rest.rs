//! The HTTP API. etcd has no counterpart, so the responses are checked against fixed expectations.

use std::process::Command;

use metastore_tests::binaries::metastorectl;
use metastore_tests::raw_http::{HttpRequest, HttpResponse};
use metastore_tests::{Binary, Member, eventually};

use super::*;
use crate::support::start_with_flags;

struct Api {
    member: Member,
}

impl Api {
    async fn start() -> Self {
        Self {
            member: start_with_flags(Binary::MetaStore, &["--enable-http-api"]).await,
        }
    }

    async fn send(&self, request: HttpRequest) -> HttpResponse {
        request.send(&self.member.address()).await
    }

    async fn get(&self, path: &str) -> HttpResponse {
        self.send(HttpRequest::new("GET", path)).await
    }

    async fn put(&self, path: &str, body: &[u8], headers: &[(&str, &str)]) -> HttpResponse {
        self.send(with_headers(
            HttpRequest::new("PUT", path).body(body),
            headers,
        ))
        .await
    }

    async fn delete(&self, path: &str, headers: &[(&str, &str)]) -> HttpResponse {
        self.send(with_headers(HttpRequest::new("DELETE", path), headers))
            .await
    }
}

fn with_headers(request: HttpRequest, headers: &[(&str, &str)]) -> HttpRequest {
    headers.iter().fold(request, |request, (name, value)| {
        request.header(name, value)
    })
}

fn etag(response: &HttpResponse) -> String {
    response.header("etag").expect("an entity tag").to_owned()
}

fn assert_error(response: &HttpResponse, status: u16) {
    assert_eq!(response.status, status, "{}", response.text());
    assert_eq!(
        response.header("content-type"),
        Some("application/problem+json")
    );
    let problem = response.json();
    assert_eq!(problem["status"], status);
    assert!(problem["detail"].is_string(), "{problem}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn binary_keys_and_values_round_trip() {
    with_test_timeout(async {
        let api = Api::start().await;
        assert_error(&api.get("/kv/a/b").await, 404);

        let value = b"\0\xff raw\n";
        let created = api.put("/kv/a/b%20c%ff", value, &[]).await;
        assert_eq!(created.status, 201, "{}", created.text());
        assert_eq!(created.header("location"), Some("/kv/a/b%20c%FF"));
        assert_eq!(etag(&created), "\"2\"");

        let get_response = api.get("/kv/a/b%20c%ff").await;
        assert_eq!(
            (get_response.status, &get_response.body[..]),
            (200, &value[..])
        );
        assert_eq!(etag(&get_response), "\"2\"");
        assert_eq!(
            get_response.header("content-type"),
            Some("application/octet-stream")
        );
        assert_eq!(get_response.header("metastore-version"), Some("1"));

        let changed = api.put("/kv/a/b%20c%ff", b"", &[]).await;
        assert_eq!((changed.status, etag(&changed)), (204, "\"3\"".into()));
        let old = api.get("/kv/a/b%20c%ff?revision=2").await;
        assert_eq!(&old.body[..], &value[..]);
        let head = HttpRequest::new("HEAD", "/kv/a/b%20c%ff");
        let head = api.send(head).await;
        assert_eq!((head.status, etag(&head)), (200, "\"3\"".into()));

        // gRPC clients see the same key.
        let (pair, _) = api.member.client().get(&b"a/b c\xff"[..]).await.unwrap();
        assert_eq!(pair.unwrap().version, 2);

        let deleted = api.delete("/kv/a/b%20c%ff", &[]).await;
        assert_eq!(
            (deleted.status, deleted.header("metastore-revision")),
            (204, Some("4"))
        );
        assert_error(&api.delete("/kv/a/b%20c%ff", &[]).await, 404);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conditional_requests_compare_revisions() {
    with_test_timeout(async {
        let api = Api::start().await;

        let rejected = api.put("/kv/k", b"x", &[("If-Match", "*")]).await;
        assert_error(&rejected, 412);
        assert_eq!(etag(&rejected), "\"0\"");

        let created = api.put("/kv/k", b"1", &[("If-None-Match", "*")]).await;
        assert_eq!(created.status, 201, "{}", created.text());
        let rejected = api.put("/kv/k", b"x", &[("If-None-Match", "*")]).await;
        assert_error(&rejected, 412);
        assert_eq!(etag(&rejected), etag(&created));

        let changed = api
            .put("/kv/k", b"2", &[("If-Match", &etag(&created))])
            .await;
        assert_eq!(changed.status, 204, "{}", changed.text());
        assert_error(
            &api.put("/kv/k", b"x", &[("If-Match", &etag(&created))])
                .await,
            412,
        );

        // Any one of several ETags may match.
        let two_etags = format!("\"1\", {}", etag(&changed));
        let changed = api.put("/kv/k", b"3", &[("If-Match", &two_etags)]).await;
        assert_eq!(changed.status, 204, "{}", changed.text());
        assert_error(
            &api.put("/kv/k", b"x", &[("If-None-Match", &etag(&changed))])
                .await,
            412,
        );
        assert_error(&api.put("/kv/k", b"x", &[("If-Match", "2")]).await, 400);

        let not_modified =
            HttpRequest::new("GET", "/kv/k").header("If-None-Match", &etag(&changed));
        let not_modified = api.send(not_modified).await;
        assert_eq!((not_modified.status, not_modified.body.len()), (304, 0));
        let stale_get = HttpRequest::new("GET", "/kv/k").header("If-Match", &etag(&created));
        assert_error(&api.send(stale_get).await, 412);

        assert_error(
            &api.delete("/kv/k", &[("If-Match", &etag(&created))]).await,
            412,
        );
        let deleted = api.delete("/kv/k", &[("If-Match", &etag(&changed))]).await;
        assert_eq!(deleted.status, 204, "{}", deleted.text());

        // The ETag "0" means that the key must not exist.
        let created = api.put("/kv/k", b"4", &[("If-Match", "\"0\"")]).await;
        assert_eq!(created.status, 201, "{}", created.text());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_come_from_one_revision() {
    with_test_timeout(async {
        let api = Api::start().await;
        for number in 0..5 {
            api.put(&format!("/kv/p/{number}"), b"v", &[]).await;
        }
        api.put("/kv/q", b"", &[]).await;

        let first = api.get("/kv?prefix=p/&limit=2").await;
        let page = first.json();
        assert_eq!(page["items"][1]["key"], "p/1");
        assert_eq!(
            (&page["remaining"], &page["revision"]),
            (&3.into(), &7.into())
        );
        let next_url = page["next"].as_str().unwrap().to_owned();
        assert_eq!(
            first.header("link"),
            Some(format!("<{next_url}>; rel=\"next\"").as_str())
        );

        // Later pages do not reflect later changes.
        api.put("/kv/p/1x", b"", &[]).await;
        api.delete("/kv/p/4", &[]).await;
        let second = api.get(&next_url).await.json();
        let keys: Vec<_> = second["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| &item["key"])
            .collect();
        assert_eq!(keys, ["p/2", "p/3"]);
        let third = api.get(second["next"].as_str().unwrap()).await.json();
        assert_eq!(third["items"][0]["key"], "p/4");
        assert_eq!(third.get("next"), None);

        let local = api
            .get("/kv?prefix=p/&limit=2&serializable=true")
            .await
            .json();
        assert!(
            local["next"]
                .as_str()
                .unwrap()
                .contains("serializable=true")
        );

        let values = api.get("/kv?prefix=p/0&values").await.json();
        assert_eq!(values["items"][0]["value"], "dg==");
        assert_eq!(
            api.get("/kv").await.json()["items"]
                .as_array()
                .unwrap()
                .len(),
            6
        );

        assert_error(&api.get("/kv?limit=0").await, 400);
        assert_error(&api.get("/kv?prefiks=p").await, 400);
        assert_error(&api.get("/kv?prefix=p&after=q").await, 400);
        assert_error(&api.delete("/kv", &[]).await, 400);
        assert_error(
            &api.delete("/kv?prefix=p/", &[("If-Match", "\"1\"")]).await,
            400,
        );

        let deleted = api.delete("/kv?prefix=p/", &[]).await.json();
        assert_eq!(deleted["deleted"], 5);
        assert_eq!(
            api.get("/kv").await.json()["items"]
                .as_array()
                .unwrap()
                .len(),
            1
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_poll_returns_on_a_change() {
    with_test_timeout(async {
        let api = Api::start().await;
        let address = api.member.address();
        let created = api.put("/kv/k", b"1", &[]).await;
        let poll = |target: &str, etag: &str| {
            let request = HttpRequest::new("GET", target).header("If-None-Match", etag);
            let address = address.clone();
            tokio::spawn(async move { request.send(&address).await })
        };

        let change_poll = poll("/kv/k?wait=15", &etag(&created));
        let create_poll = poll("/kv/new?wait=15", "\"0\"");
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert!(!change_poll.is_finished() && !create_poll.is_finished());

        let changed = api.put("/kv/k", b"2", &[]).await;
        let poll_response = change_poll.await.unwrap();
        assert_eq!(
            (poll_response.status, &poll_response.body[..]),
            (200, &b"2"[..])
        );
        api.put("/kv/new", b"born", &[]).await;
        assert_eq!(create_poll.await.unwrap().text(), "born");

        let change_poll = poll("/kv/k?wait=15", &etag(&changed));
        api.delete("/kv/k", &[]).await;
        assert_error(&change_poll.await.unwrap(), 404);

        // Without a change, the poll times out.
        let timed_out = HttpRequest::new("GET", "/kv/new")
            .header("If-None-Match", &etag(&api.get("/kv/new").await))
            .header("Prefer", "wait=1");
        let timed_out = api.send(timed_out).await;
        assert_eq!(timed_out.status, 304);
        assert_eq!(timed_out.header("preference-applied"), Some("wait=1"));

        // If the client's ETag is already stale, the poll returns immediately.
        assert_eq!(poll("/kv/new?wait=15", "\"1\"").await.unwrap().status, 200);
    })
    .await;
}

/// Returns the lines of the next server-sent event, without comments.
pub async fn next_event(stream: &mut metastore_tests::raw_http::HttpStream) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(line) = stream.line().await {
        if !line.is_empty() && !line.starts_with(':') {
            lines.push(line);
        } else if line.is_empty() && !lines.is_empty() {
            break;
        }
    }
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_resume_from_the_last_event_id() {
    with_test_timeout(async {
        let api = Api::start().await;
        let address = api.member.address();
        let subscribe =
            |target: &str| HttpRequest::new("GET", target).header("Accept", "text/event-stream");
        let mut stream = subscribe("/kv?prefix=p/").open(&address).await;
        assert_eq!(stream.status, 200);
        assert_eq!(stream.header("content-type"), Some("text/event-stream"));
        assert_eq!(
            next_event(&mut stream).await,
            ["event: ready", "id: 1", "data: {\"revision\":1}"]
        );
        api.put("/kv/p/a", b"1", &[]).await;
        api.put("/kv/other", b"1", &[]).await;
        api.put("/kv/p/b", b"2", &[]).await;
        api.delete("/kv?prefix=p/", &[]).await;
        let first = next_event(&mut stream).await;
        assert_eq!(first[..2], ["event: put", "id: 2"]);
        assert!(first[2].contains("\"key\":\"p/a\"") && first[2].contains("\"value\":\"MQ==\""));
        assert_eq!(next_event(&mut stream).await[1], "id: 4");
        // Two deletes share one revision, and only the last event of a revision has an ID.
        let deletion = next_event(&mut stream).await;
        assert_eq!(
            deletion,
            [
                "event: delete",
                "data: {\"key\":\"p/a\",\"mod_revision\":5}"
            ]
        );
        assert_eq!(
            next_event(&mut stream).await[..2],
            ["event: delete", "id: 5"]
        );
        drop(stream);

        let mut resumed = subscribe("/kv?prefix=p/")
            .header("Last-Event-ID", "2")
            .open(&address)
            .await;
        assert_eq!(
            next_event(&mut resumed).await[..2],
            ["event: ready", "id: 2"]
        );
        assert_eq!(next_event(&mut resumed).await[1], "id: 4");
        let mut key_stream = subscribe("/kv/other?since=0").open(&address).await;
        next_event(&mut key_stream).await;
        assert_eq!(next_event(&mut key_stream).await[1], "id: 3");
        assert_error(&api.send(subscribe("/kv/k?since=x")).await, 400);

        let compact = HttpRequest::new("POST", "/v3/kv/compaction").body(r#"{"revision":"5"}"#);
        api.send(compact).await;
        assert_error(
            &api.send(subscribe("/kv?prefix=p/").header("Last-Event-ID", "2"))
                .await,
            410,
        );
        assert_error(&api.get("/kv/p/a?revision=2").await, 410);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_with_a_ttl_expires() {
    with_test_timeout(async {
        let api = Api::start().await;
        let created = api.put("/kv/k?ttl=5", b"1", &[]).await;
        assert_eq!(created.status, 201, "{}", created.text());
        assert_eq!(created.header("metastore-lease-ttl"), Some("5"));
        let lease = created.header("metastore-lease").unwrap().to_owned();
        let get_response = api.get("/kv/k").await;
        assert_eq!(get_response.header("metastore-lease"), Some(lease.as_str()));
        let timeout = Duration::from_secs(20);
        eventually("the key expires with its lease", timeout, || async {
            match api.get("/kv/k").await.status {
                404 => Ok(()),
                status => Err(status.to_string()),
            }
        })
        .await;
        assert_error(&api.get(&format!("/leases/{lease}")).await, 404);

        let grant_response = api.send(HttpRequest::new("POST", "/leases?ttl=60")).await;
        assert_eq!(grant_response.status, 201, "{}", grant_response.text());
        let id = grant_response.json()["id"].as_str().unwrap().to_owned();
        let lease_path = format!("/leases/{id}");
        assert_eq!(grant_response.header("location"), Some(lease_path.as_str()));
        assert_eq!(
            api.put(&format!("/kv/a%20b?lease={id}"), b"", &[])
                .await
                .status,
            201
        );
        let lease = api.get(&lease_path).await.json();
        assert_eq!(lease["granted_ttl"], 60);
        assert_eq!(lease["keys"][0], "a%20b");
        let keep_alive = HttpRequest::new("POST", &format!("{lease_path}/keepalive"));
        assert_eq!(api.send(keep_alive.clone()).await.json()["ttl"], 60);
        assert_eq!(api.delete(&lease_path, &[]).await.status, 204);
        assert_eq!(api.get("/kv/a%20b").await.status, 404);
        assert_error(&api.send(keep_alive).await, 404);
        assert_error(&api.delete(&lease_path, &[]).await, 404);
        assert_error(&api.put("/kv/k?lease=12345", b"", &[]).await, 404);
        assert_error(&api.put("/kv/k?lease=1&ttl=2", b"", &[]).await, 400);
        // A rejected write does not leak its lease.
        let list_leases = HttpRequest::new("POST", "/v3/lease/leases").body("{}");
        let leases_before = api.send(list_leases.clone()).await.json()["leases"].clone();
        assert_error(
            &api.put("/kv/k?ttl=60", b"", &[("If-Match", "*")]).await,
            412,
        );
        assert_eq!(api.send(list_leases).await.json()["leases"], leases_before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_requests_get_problem_details() {
    with_test_timeout(async {
        let api = Api::start().await;
        assert_error(&api.get("/kv/").await, 400);
        assert_error(&api.get("/kv/%zz").await, 400);
        assert_error(&api.get("/kv/k?revision=-1").await, 400);
        assert_error(&api.get("/kv/k?revision=100").await, 400);
        assert_error(&api.get("/kv/k?serializable=maybe").await, 400);
        assert_error(&api.get("/kv/k?wait=1&wait=2").await, 400);
        let wrong_method = api.send(HttpRequest::new("POST", "/kv/k")).await;
        assert_error(&wrong_method, 405);
        assert_eq!(wrong_method.header("allow"), Some("GET, HEAD, PUT, DELETE"));
        let large = vec![b'x'; 3 << 20];
        assert_error(&api.put("/kv/k", &large, &[]).await, 413);
        let preflight = HttpRequest::new("OPTIONS", "/kv/k").header("Origin", "http://a.example");
        let preflight = api.send(preflight).await;
        assert_eq!(preflight.status, 200);
        let allowed_headers = preflight.header("access-control-allow-headers").unwrap();
        assert!(allowed_headers.contains("if-match") && allowed_headers.contains("last-event-id"));
        let openapi = api.get("/openapi.json").await.json();
        assert_eq!(openapi["openapi"], "3.1.0");
        assert!(openapi["paths"]["/kv/{key}"]["put"].is_object());

        let by_default = Member::start(Binary::MetaStore).await;
        for path in ["/kv/k", "/kv?prefix=", "/leases/1"] {
            let response = HttpRequest::new("GET", path)
                .send(&by_default.address())
                .await;
            assert_eq!(response.status, 404);
            assert!(
                response.text().contains("--enable-http-api"),
                "{response:?}"
            );
        }
    })
    .await;
}

/// Runs the scripts in `examples/` that need only one member, and curl or metastorectl.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_examples_run_as_written() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--enable-http-api"]).await;
        let tools = metastorectl().parent().unwrap().to_owned();
        let path = format!("{}:{}", tools.display(), std::env::var("PATH").unwrap());

        // Some examples watch past revisions, which must work in a compacted store. They exit with
        // 0 even if their watch fails, so their output must show an event.
        let client = member.client();
        client.put("mine", "old").await.unwrap();
        let revision = client.get("mine").await.unwrap().1;
        crate::support::compact(&client, revision).await;
        for (name, expected_output) in [
            ("first-steps.sh", ""),
            ("lock.sh", ""),
            ("watch-after-compaction.sh", ""),
            ("json-gateway.sh", r#""events":["#),
            ("http-api.sh", "event: put"),
            ("election.sh", ""),
            ("service-discovery.sh", ""),
        ] {
            let script = format!("{}/../examples/{name}", env!("CARGO_MANIFEST_DIR"));
            let mut example = Command::new("bash");
            example
                .arg(&script)
                .env("METASTORE_URL", member.endpoint())
                .env("ETCDCTL_ENDPOINTS", member.endpoint())
                .env("PATH", &path);

            let output = tokio::task::spawn_blocking(move || example.output())
                .await
                .unwrap()
                .unwrap();
            let stdout = String::from_utf8_lossy(&output.stdout);
            assert!(
                output.status.success() && stdout.contains(expected_output),
                "{name}: {stdout}\n{}",
                String::from_utf8_lossy(&output.stderr)
            );
            assert_eq!(client.hash_kv(0).await.unwrap().compact_revision, revision);
        }
    })
    .await;
}
