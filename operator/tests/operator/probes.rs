//! The operator's own health: its probes, and the metrics behind its alerts.

use std::time::Duration;

use metastore_operator::testing::Telemetry;

async fn pass(seconds: u64) {
    tokio::time::advance(Duration::from_secs(seconds)).await;
}

/// Returns whether the operator is ready, and whether it is alive.
fn probes(telemetry: &Telemetry) -> (bool, bool) {
    (
        telemetry.readiness_problem().is_none(),
        telemetry.liveness_problem().is_none(),
    )
}

#[tokio::test(start_paused = true)]
async fn watch_that_never_syncs_fails_both_probes() {
    let telemetry = Telemetry::new().unwrap();
    let watch = telemetry.add_watch("MetaStoreCluster");
    pass(599).await;
    assert_eq!(probes(&telemetry), (false, true));
    pass(1).await;
    assert_eq!(probes(&telemetry), (false, false));
    assert!(
        telemetry
            .text()
            .contains(r#"watch_healthy{kind="MetaStoreCluster"} 0"#)
    );

    watch.record_sync();
    assert_eq!(probes(&telemetry), (true, true));
    assert!(
        telemetry
            .text()
            .contains(r#"watch_healthy{kind="MetaStoreCluster"} 1"#)
    );
}

#[tokio::test(start_paused = true)]
async fn only_persistent_watch_errors_fail_the_probes() {
    let telemetry = Telemetry::new().unwrap();
    let watch = telemetry.add_watch("MetaStoreCluster");
    watch.record_sync();
    for (pause, expected) in [(100, (true, true)), (30, (false, false))] {
        for _ in 0..25 {
            pass(pause).await;
            watch.record_error();
        }
        assert_eq!(probes(&telemetry), expected, "an error every {pause} s");
    }

    // A restart does not help if another namespace can be watched.
    telemetry.add_watch("MetaStoreCluster").record_sync();
    assert_eq!(probes(&telemetry), (false, true));
    pass(90).await;
    assert_eq!(probes(&telemetry), (true, true));
}

#[tokio::test(start_paused = true)]
async fn stalled_cluster_is_not_hidden_by_another_one() {
    let telemetry = Telemetry::new().unwrap();
    let [stalled, working] = ["a", "b"].map(|name| ("n".to_owned(), name.to_owned()));
    for (seconds, expected) in [
        (0, (true, true)),
        (299, (true, true)),
        (1, (false, true)),
        (300, (false, false)),
    ] {
        pass(seconds).await;
        telemetry.expect_reconciles(&stalled);
        telemetry.expect_reconciles(&working);
        telemetry.record_reconcile(&working, Duration::ZERO, true);
        assert_eq!(probes(&telemetry), expected);
    }
    assert!(telemetry.text().contains("stalled_reconciles 1"));

    // A cluster whose reconciliations fail reports that in its own status.
    telemetry.record_reconcile(&stalled, Duration::ZERO, false);
    assert_eq!(probes(&telemetry), (true, true));
}
