//! `metastorectl usage`, against MetaStore and etcd.

#![allow(missing_docs, clippy::unwrap_used)]

use std::time::Duration;

use metastore_tests::binaries::metastorectl;
use metastore_tests::{Binary, Cluster, Member, eventually, with_test_timeout};
use serde_json::{Value, json};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);
const LARGE_BYTES: usize = 1_400_000;

async fn usage(member: &Member, arguments: &[&str]) -> String {
    let mut command = Command::new(metastorectl());
    command.args([
        "--endpoints",
        &member.endpoint(),
        "--command-timeout=60s",
        "usage",
    ]);
    let output = command
        .args(arguments)
        .kill_on_drop(true)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn column(rows: &Value, field: &str) -> Value {
    rows.as_array()
        .unwrap()
        .iter()
        .map(|row| row[field].clone())
        .collect()
}

async fn assert_usage_is_reported(binary: Binary) {
    let member = Member::start(binary).await;
    let client = member.client();
    // These small values make `usage` raise its page limit, so that the first page of large values
    // exceeds the response size limit and must be retried with fewer keys.
    let puts = (0..63).map(|number| client.put(format!("/registry/events/dev/{number:02}"), "x"));
    futures::future::try_join_all(puts).await.unwrap();
    for number in 0..25 {
        let key = format!("/registry/secrets/shop/{number:02}");
        client.put(key, vec![0; LARGE_BYTES]).await.unwrap();
    }
    client.put("/registry/minions/a", "").await.unwrap();

    let report = usage(&member, &["--sample=0", "-w=json"]).await;
    let report: Value = serde_json::from_str(&report).unwrap();
    assert_eq!(
        column(&report["resource"], "name"),
        json!(["secrets", "events", "nodes"])
    );
    assert_eq!(column(&report["prefix"], "keys"), json!([25, 63, 1]));
    assert_eq!(
        column(&report["namespace"], "bytes"),
        json!([25 * (25 + LARGE_BYTES), 63 * 24])
    );
    let text = usage(&member, &["--sample=0", "/registry/events/"]).await;
    assert!(
        text.contains("  /registry/events/dev/\n") && !text.contains("shop"),
        "{text}"
    );

    // `nodes` (stored under `minions`) is the smallest resource, but is shown because of its write
    // rate. Retry until a sample has writes.
    let write = async {
        loop {
            client.put("/registry/minions/a", "").await.unwrap();
        }
    };
    let sample = async {
        loop {
            let report = usage(&member, &["--sample=300ms", "--top=1", "-w=json"]).await;
            let report: Value = serde_json::from_str(&report).unwrap();
            if report["total"]["writesPerSecond"] != 0.0 {
                return report;
            }
        }
    };
    let report = tokio::select! { report = sample => report, report = write => report };
    assert_eq!(
        column(&report["resource"], "name"),
        json!(["secrets", "nodes"])
    );
    let rates = json!([0.0, report["total"]["writesPerSecond"]]);
    assert_eq!(column(&report["resource"], "writesPerSecond"), rates);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_reports_size_and_write_activity() {
    with_test_timeout(TIMEOUT, assert_usage_is_reported(Binary::MetaStore)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn usage_works_against_etcd() {
    with_test_timeout(TIMEOUT, assert_usage_is_reported(Binary::Etcd)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_quorum_usage_warns_but_still_reports_sizes() {
    with_test_timeout(TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[0]
            .client()
            .put("app/key", "value")
            .await
            .unwrap();
        cluster.members[1].kill();

        let endpoint = cluster.members[0].endpoint();
        let output = eventually("the member has no leader", TIMEOUT, || async {
            let mut command = Command::new(metastorectl());
            command.args([
                "--endpoints",
                &endpoint,
                "usage",
                "--sample=100ms",
                "-w=json",
            ]);
            let output = command.kill_on_drop(true).output().await.unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            let warnings = ["cannot measure writes", "unhealthy (etcdserver: no leader)"];
            if warnings.iter().all(|text| stderr.contains(*text)) {
                Ok(output)
            } else {
                Err(stderr)
            }
        })
        .await;

        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["total"]["keys"], 1);
        assert!(report["total"]["writesPerSecond"].is_null());
    })
    .await;
}
