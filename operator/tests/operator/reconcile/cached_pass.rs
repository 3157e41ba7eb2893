//! Cached passes: an idle cluster is reconciled from the caches, but no write depends on them.
//!
//! The fake API server never reports a change to a watch. So the caches keep what they have listed
//! when they were started, which lets a test make them stale. `idle.rs` tests caches that do
//! receive changes, against a real kube-apiserver.

use metastore_operator::testing::{reconcile, start_caches};
use metastore_tests::eventually;

use super::lifecycle::three_member_cluster;
use super::*;

const TIMEOUT: Duration = Duration::from_secs(15);
const CLUSTER: &str = "metastoreclusters/c";
const SERVICE: &str = "services/c-peer";

/// Returns a cluster whose last reconciliation had nothing to do, so that the next one starts as a
/// cached pass. The caches are not started yet.
async fn idle_cluster() -> Harness {
    let harness = three_member_cluster().await;
    harness.settle().await;

    // The caches need each object's namespace, which the simulated Pods lack.
    for object in harness.world().objects.values_mut() {
        object["metadata"]["namespace"] = json!("n");
    }

    reconcile_like_the_controller(&harness).await;
    harness
}

/// Unlike `Harness::pass`, this tries a cached pass first. Forgets the writes of earlier passes.
async fn reconcile_like_the_controller(harness: &Harness) {
    harness.server.changes.lock().clear();
    harness.server.noop_calls.lock().clear();

    let cluster: MetaStoreCluster = serde_json::from_value(harness.get(CLUSTER)).unwrap();
    Box::pin(reconcile(&cluster, &harness.context))
        .await
        .unwrap();
}

/// Starts the caches, and waits until they have the objects that the tests change.
async fn fill_caches(harness: &Harness) {
    start_caches(&harness.context, &harness.client, Some("n"));

    for uri in [
        format!("/apis/metastore.io/v1alpha1/namespaces/n/{CLUSTER}"),
        format!("/api/v1/namespaces/n/{SERVICE}"),
    ] {
        eventually("the cache has the object", TIMEOUT, || async {
            match harness.context.caches.respond(&uri.parse().unwrap(), "c") {
                Some((StatusCode::OK, _)) => Ok(()),
                other => Err(format!("{uri}: {other:?}")),
            }
        })
        .await;
    }
}

fn break_service(service: &mut Value) {
    service["spec"]["publishNotReadyAddresses"] = json!(false);
}

/// Reconciles an idle cluster whose cache has an outdated copy of one object. A write that is based
/// on that copy would set what the object already has, so the server would record it as a no-op.
async fn assert_stale_copy_causes_no_write(path: &str, make_stale: fn(&mut Value)) {
    let harness = idle_cluster().await;
    let current = harness.get(path);
    make_stale(harness.world().object_mut(path));
    fill_caches(&harness).await;
    harness.insert(path, current);

    reconcile_like_the_controller(&harness).await;

    assert_eq!(*harness.server.noop_calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn idle_cluster_is_reconciled_without_a_list_or_a_write() {
    let harness = idle_cluster().await;
    fill_caches(&harness).await;
    let list_calls = || harness.server.list_calls.load(Ordering::Relaxed);

    // The caches of the other kinds may still be listing their objects.
    eventually("a pass lists nothing", TIMEOUT, || async {
        let before = list_calls();
        reconcile_like_the_controller(&harness).await;
        match list_calls() - before {
            0 => Ok(()),
            count => Err(format!("{count} lists")),
        }
    })
    .await;

    assert_eq!(*harness.server.changes.lock(), Vec::<String>::new());
    assert_eq!(*harness.server.noop_calls.lock(), Vec::<String>::new());
}

#[tokio::test]
async fn drift_that_a_cached_pass_finds_is_repaired_in_the_same_reconciliation() {
    let harness = idle_cluster().await;
    break_service(harness.world().object_mut(SERVICE));
    fill_caches(&harness).await;

    reconcile_like_the_controller(&harness).await;

    let service = harness.get(SERVICE);
    assert_eq!(service["spec"]["publishNotReadyAddresses"], true);
}

#[tokio::test]
async fn drift_that_exists_only_in_the_cache_causes_no_action() {
    assert_stale_copy_causes_no_write(SERVICE, break_service).await;
}

/// No action is due here, so only the read-only client of the cached pass prevents the write.
#[tokio::test]
async fn status_that_is_outdated_only_in_the_cache_is_not_written() {
    assert_stale_copy_causes_no_write(CLUSTER, |cluster| {
        cluster["status"]["leader"] = json!("a-former-leader");
    })
    .await;
}
