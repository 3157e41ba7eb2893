//! The gateway and the HTTP API behind nginx with default settings.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_tests::binaries::{nginx, server_under_test};
use metastore_tests::member::free_port;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Member, scaled_timeout};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::json::post;
use super::rest::next_event;
use super::{TEST_TIMEOUT, with_test_timeout};
use crate::support::{KillOnDrop, retry, start_with_flags};

/// Above about 3 KB, an event no longer fits into nginx's first buffer.
const VALUE_SIZES: [usize; 6] = [100, 2_500, 3_000, 5_000, 20_000, 300_000];

/// Must be shorter than the 15 s between server-sent keep-alives, which could flush nginx's buffer.
const EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts nginx with these settings in its `http` block, and its files in `directory`.
pub fn start(directory: &Path, http_settings: &str) -> KillOnDrop {
    let path = directory.display();
    let temp_paths: String = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .iter()
        .map(|name| format!("{name}_temp_path {path}/{name};\n"))
        .collect();
    let settings = format!(
        "daemon off;\nmaster_process off;\npid {path}/pid;\nerror_log {path}/errors;\n\
         events {{}}\nhttp {{\naccess_log off;\n{temp_paths}{http_settings}\n}}\n"
    );
    let file = directory.join("nginx.conf");
    std::fs::write(&file, settings).unwrap();

    let process = Command::new(nginx())
        .args(["-e", &format!("{path}/errors"), "-c"])
        .arg(&file)
        .stdin(Stdio::null())
        .spawn();
    KillOnDrop(process.unwrap())
}

/// nginx in front of a member.
struct Proxy {
    _process: KillOnDrop,
    address: String,
    _dir: TempDir,
}

impl Proxy {
    async fn start(member: &Member) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let upstream = member.address();
        let settings = format!(
            "server {{ listen {address};\n\
             location / {{ proxy_pass http://{upstream}; proxy_http_version 1.1; }} }}"
        );
        let proxy = Self {
            _process: start(dir.path(), &settings),
            address,
            _dir: dir,
        };

        retry("nginx listens", TEST_TIMEOUT, || {
            TcpStream::connect(&proxy.address)
        })
        .await;
        proxy
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn nginx_does_not_buffer_large_watch_events() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, server_under_test()] {
            let member = Member::start(binary).await;
            let proxy = Proxy::start(&member).await;
            let create = post("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#);
            let mut watch = create.open(&proxy.address).await;
            let created = watch.line().await.unwrap();
            assert!(created.contains("\"created\":true"), "{created}");
            for size in VALUE_SIZES {
                member.client().put("a", vec![b'x'; size]).await.unwrap();
                let event = watch.line().await.unwrap();
                assert!(event.len() > size, "{binary:?}, {size}: {event}");
                assert!(event.ends_with("]}}"), "{binary:?}, {size}: {event}");
            }
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn nginx_does_not_buffer_large_server_sent_events() {
    with_test_timeout(async {
        let member = start_with_flags(Binary::MetaStore, &["--enable-http-api"]).await;
        let proxy = Proxy::start(&member).await;
        let subscribe = HttpRequest::new("GET", "/kv/a").header("Accept", "text/event-stream");
        let mut events = subscribe.open(&proxy.address).await;
        assert_eq!(next_event(&mut events).await[0], "event: ready");
        for size in VALUE_SIZES {
            member.client().put("a", vec![b'x'; size]).await.unwrap();
            let event =
                tokio::time::timeout(scaled_timeout(EVENT_TIMEOUT), next_event(&mut events));
            let event = event
                .await
                .expect("the complete event, without waiting for the next one");
            assert_eq!(event[0], "event: put", "{size}");
            assert!(event[2].len() > size, "{size}");
        }
    })
    .await;
}
