//! A log output that blocks.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader};
use std::process::Command;
use std::time::Duration;

use metastore_tests::{Binary, MemberBuilder, with_test_timeout};

const DROPPED: &str = "metastore_log_lines_dropped_total";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_pipe_that_is_not_read_does_not_stall_the_member() {
    with_test_timeout(Duration::from_secs(180), async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        assert!(
            Command::new("mkfifo")
                .arg(&path)
                .status()
                .unwrap()
                .success()
        );
        // Opening a pipe for both reading and writing does not wait for its other end.
        let pipe = OpenOptions::new()
            .read(true)
            .write(true)
            .open(&path)
            .unwrap();
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .flag(format!("--log-outputs=stderr,{}", path.display()))
            // Otherwise the rate limit would drop lines first.
            .flag("--log-level=debug")
            .flag("--warning-unary-request-duration=1ns")
            .start()
            .await;

        // Each of these requests is logged with its key.
        let client = member.client();
        let fill_pipe = async |member: &metastore_tests::Member| {
            let dropped = member.metric(DROPPED);
            while member.metric(DROPPED) == dropped {
                for _ in 0..50 {
                    client.put("k".repeat(10_000), "value").await.unwrap();
                }
            }
        };
        fill_pipe(&member).await;

        let read = tokio::task::spawn_blocking(move || {
            let mut lines = BufReader::new(&pipe).lines();
            assert!(lines.any(|line| line.unwrap().contains("dropped log lines")));
            pipe
        });
        let _pipe = read.await.unwrap();

        fill_pipe(&member).await;
        assert!(member.terminate().await.success());
        assert!(
            member.log().contains("closed etcd server"),
            "the other output has every line"
        );
    })
    .await;
}
