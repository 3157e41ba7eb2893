//! The `gateway` subcommand.

use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Client, Member};

use super::with_test_timeout;
use crate::support::{KillOnDrop, retry};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_gateway_routes_clients_to_live_members() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        for binary in [Binary::Etcd, server_under_test()] {
            // Every second connection is first routed to this dead address.
            let dead_address = format!("127.0.0.1:{}", free_port());
            let listen_address = format!("127.0.0.1:{}", free_port());
            let child = Command::new(binary.path())
                // Flags are accepted both before and after `start`.
                .args(["gateway", "--listen-addr", &listen_address, "start"])
                .arg(format!("--endpoints={dead_address},{}", member.endpoint()))
                .stderr(Stdio::null())
                .spawn()
                .unwrap();
            let _gateway = KillOnDrop(child);
            let endpoint = format!("http://{listen_address}");
            for _ in 0..4 {
                let client = Client::new(&endpoint);
                retry("the gateway listens", Duration::from_secs(10), || {
                    client.put("a", binary.name())
                })
                .await;
            }
            let (pair, _) = member.client().get("a").await.unwrap();
            assert_eq!(pair.unwrap().value, binary.name());
        }
    })
    .await;
}

#[test]
#[ignore = "needs external tools"]
fn invalid_gateway_flags_are_rejected() {
    for binary in [Binary::Etcd, server_under_test()] {
        for (arguments, status) in [
            (&["gateway"][..], 0),
            (&["gateway", "start", "--no-such-flag"], 1),
            (&["gateway", "start", "--endpoints=nonsense"], 1),
            (&["gateway", "start", "--listen-addr=nonsense"], 1),
            (
                &[
                    "gateway",
                    "start",
                    "--listen-addr=127.0.0.1:9",
                    "--endpoints=127.0.0.1:9",
                ],
                1,
            ),
        ] {
            let output = Command::new(binary.path()).args(arguments).output();
            let code = output.unwrap().status.code();
            assert_eq!(code, Some(status), "{binary:?} {arguments:?}");
        }
    }
}
