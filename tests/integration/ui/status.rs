//! What a member serves to anonymous clients, and before it is ready. These tests need no browser.

use std::time::Duration;

use metastore_tests::{Binary, Cluster};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{PAGE_TIMEOUT, TEST_TIMEOUT, enable_auth, get_recent_json};
use crate::support::retry;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_for_anonymous_clients_has_no_names_addresses_or_events() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let cluster = Cluster::start(Binary::MetaStore, 2).await;
        let member = &cluster.members[0];

        let private_texts = ["127.0.0.1", "\"m0\"", " started"];
        let before = get_recent_json(member).to_string();
        assert!(
            private_texts.iter().all(|text| before.contains(text)),
            "{before}"
        );

        enable_auth(member).await;
        let recent = get_recent_json(member);
        assert!(
            !private_texts
                .iter()
                .any(|text| recent.to_string().contains(text)),
            "{recent}"
        );
        assert_eq!(
            [&recent["is_anonymous"], &recent["is_admin"]],
            [true, false]
        );

        for other in recent["members"].as_array().unwrap() {
            assert_eq!(
                other["recent"].is_object(),
                other["id"] == recent["member"],
                "{recent}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_not_ready_serves_only_the_web_ui() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[1].kill();
        cluster.members[0].kill();
        cluster.members[0].respawn();

        let address = cluster.members[0].address();
        let send = async |request: &str| {
            let mut stream = retry("the port is open", PAGE_TIMEOUT, || {
                TcpStream::connect(&address)
            })
            .await;
            stream.write_all(request.as_bytes()).await.unwrap();
            stream
        };

        let mut pending = [
            send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await,
            send("GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await,
            send("GET /ui/../version HTTP/1.1\r\nHost: localhost\r\n\r\n").await,
        ];

        let mut ui = send("GET /ui/ HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        let mut status = [0; 12];
        ui.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        assert!(
            get_recent_json(&cluster.members[0])
                .to_string()
                .contains("\"is_ready\":false")
        );

        for stream in &mut pending {
            let read = tokio::time::timeout(Duration::from_millis(100), stream.read_u8()).await;
            assert!(read.is_err(), "{read:?}");
        }

        cluster.members[1].restart().await;
        for stream in &mut pending {
            stream.read_u8().await.unwrap();
        }
    })
    .await;
}
