//! Questionable settings with which etcd starts. MetaStore must start too, unless that is unsafe.

use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, MemberBuilder};

use super::with_test_timeout;
use crate::support::{retry, wait_for_log};

const V2_DISCOVERY: &str = "https://discovery.invalid/token";

fn member() -> MemberBuilder {
    MemberBuilder::new(server_under_test())
}

/// Asserts that the member serves, and that MetaStore has logged each of `warnings`.
async fn assert_serves(builder: MemberBuilder, warnings: &[&str]) {
    let mut member = builder.spawn();
    let client = member.client();
    let timeout = std::time::Duration::from_secs(30);
    retry("the member serves", timeout, || client.put("a", "b")).await;

    if server_under_test() == Binary::MetaStore {
        for warning in warnings {
            wait_for_log(&member, &[*warning]).await;
        }
    }
    member.kill();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_and_variables_that_cannot_take_effect_cause_warnings() {
    with_test_timeout(async {
        let builder = member()
            .flag("--max-request-bytes=1073741824")
            .flag("--enable-distributed-tracing")
            .flag("--distributed-tracing-address=no such collector")
            .flag("--peer-trusted-ca-file=/dev/null")
            .flag("--watch-progress-notify-interval=5s")
            .env("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s")
            .env("ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK", "yes")
            .env("ETCD_DISCOVERY", V2_DISCOVERY);
        let warnings = [
            "lowered --max-request-bytes",
            "cannot send traces",
            "the CA file contains no certificates",
            "conflicting environment variable",
            "for ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK",
            "ignoring --discovery",
        ];
        assert_serves(builder, &warnings).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_settings_of_etcd_are_accepted() {
    with_test_timeout(async {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let as_url = format!("--log-outputs=file://{}", path.display());
        assert_serves(member().flag(as_url), &[]).await;
        assert!(path.exists());

        let rotating = || member().flag("--enable-log-rotation");
        // etcd needs a running journald for this.
        let journal = rotating().flag("--log-outputs=systemd/journal");
        assert_serves(journal.binary(Binary::MetaStore), &[]).await;

        let unwritable = rotating()
            .flag("--log-outputs=/dev/null/log")
            .flag(r#"--log-rotation-config-json={"maxage": -1, "compress": null}"#);
        assert_serves(unwritable, &["cannot open the log file"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_that_etcd_skips_in_a_configuration_file_are_skipped() {
    with_test_timeout(async {
        let builder = member();
        let dir = tempfile::tempdir().unwrap();
        let flags = builder.command_line();
        let keys = flags.iter().map(|flag| flag[2..].replacen('=', ": ", 1));
        let questionable = [
            "raft-read-timeout: 5s",
            "experimental-warning-apply-duration: 200ms",
            "self-signed-cert-validity: 0",
            "peer-transport-security: {auto-tls: true}",
        ];
        let lines: Vec<_> = keys.chain(questionable.map(str::to_owned)).collect();
        let path = dir.path().join("settings.yml");
        std::fs::write(&path, lines.join("\n")).unwrap();

        let builder = builder.flag(format!("--config-file={}", path.display()));
        assert_serves(builder, &["ignoring an invalid value"]).await;
    })
    .await;
}

/// etcd 3.7 ignores the variable, so each of three such members would form a cluster of its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn v2_discovery_is_refused_only_while_the_member_depends_on_it() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(Binary::MetaStore).name("a");
        let discovering = builder.clone().without_initial_cluster();
        let discovering = discovering.env("ETCD_DISCOVERY", V2_DISCOVERY);

        let (status, log) = discovering.clone().run_until_exit().await;
        assert!(!status.success(), "{log}");
        assert!(log.contains("--discovery is not supported"), "{log}");

        builder.start().await.kill();
        assert_serves(discovering, &[]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_member_waits_for_its_host_name() {
    with_test_timeout(async {
        // An empty label makes the lookup fail without a DNS server.
        let entry = ("default".to_owned(), "http://a..invalid:2380".to_owned());
        let builder = MemberBuilder::new(Binary::MetaStore).initial_cluster(vec![entry]);
        let member = builder.spawn();
        wait_for_log(&member, &["failed to resolve", "retrying"]).await;
    })
    .await;
}
