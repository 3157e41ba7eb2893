//! Settings that only the state of the cluster can reject, or that apply to existing objects.

use super::lifecycle::{converge, has_voters, three_member_cluster};
use super::*;

#[tokio::test]
async fn quota_below_the_data_is_rejected_and_restarts_no_member() {
    let harness = three_member_cluster().await;
    let objects = |plural| {
        harness
            .paths(plural)
            .iter()
            .map(|path| harness.get(path))
            .collect::<Vec<_>>()
    };
    let before = objects("statefulsets");

    harness.spec()["config"]["quota"] = json!("8Mi");
    harness.settle().await;
    assert_eq!(harness.condition("Accepted"), "False QuotaBelowData");
    assert_eq!(objects("statefulsets"), before);

    harness.spec()["config"]["quota"] = json!("9Mi");
    harness.settle().await;
    assert_eq!(harness.condition("Ready"), "True AsExpected");
    assert_ne!(objects("statefulsets"), before);
}

#[tokio::test]
async fn setting_without_an_effect_is_reported_while_the_rest_applies() {
    for (change, expected) in [
        (
            json!({"storage": {"size": "5Gi"}}),
            "False VolumesCannotShrink",
        ),
        (
            json!({"history": {"storeRef": {"name": "typo"}}}),
            "False StoreNotFound",
        ),
    ] {
        let harness = three_member_cluster().await;
        merge(&mut harness.spec(), change);
        harness.spec()["replicas"] = json!(1);
        converge(&harness, "a scale-in", |world| has_voters(world, 1)).await;
        assert_eq!(
            [harness.condition("Accepted"), harness.condition("Ready")],
            [expected; 2]
        );
    }
}

#[tokio::test]
async fn nothing_starts_until_the_store_to_restore_from_exists() {
    let harness = Harness::new(Server::default()).await;
    harness.spec()["bootstrap"] =
        json!({"restore": {"latestOrEmpty": {"storeRef": {"name": "s"}}}});
    harness.settle().await;
    assert_eq!(harness.condition("Accepted"), "False StoreNotFound");
    assert_eq!(harness.paths("statefulsets"), [""; 0]);

    harness.insert(
        "metastorebackupstores/s",
        store_object("s", &json!({"gcs": {"bucket": "b"}})),
    );
    harness.settle().await;
    assert_eq!(harness.paths("statefulsets").len(), 1);
}

#[tokio::test]
async fn a_corrected_store_reaches_a_member_that_fails_to_restore() {
    let harness = Harness::new(Server::default()).await;
    harness.spec()["bootstrap"] =
        json!({"restore": {"latestOrEmpty": {"storeRef": {"name": "s"}}}});

    for bucket in ["misspelt", "corrected"] {
        harness.insert(
            "metastorebackupstores/s",
            store_object("s", &json!({"gcs": {"bucket": bucket}})),
        );
        harness.settle().await;
        let set = harness.get(&harness.paths("statefulsets")[0]);
        assert!(set.to_string().contains(bucket), "{set}");
    }
}

#[tokio::test]
async fn a_chosen_line_reaches_a_member_that_waits_for_it() {
    let harness = Harness::new(Server::default()).await;
    let store = store_object("s", &json!({"gcs": {"bucket": "b"}}));
    harness.insert("metastorebackupstores/s", store);

    for line in [None, Some("cdf818194e3a8c32")] {
        let latest = json!({"storeRef": {"name": "s"}, "line": line});
        harness.spec()["bootstrap"] = json!({"restore": {"latestOrEmpty": latest}});
        harness.settle().await;
        let set = harness.get(&harness.paths("statefulsets")[0]).to_string();
        assert_eq!(set.contains("cdf818194e3a8c32"), line.is_some(), "{set}");
    }
}

/// A new backup has the name of the one that the cluster was restored from.
#[tokio::test]
async fn bootstrap_is_ignored_once_the_cluster_has_served() {
    let harness = three_member_cluster().await;
    harness.world().object_mut("configmaps/c-identity")["data"]["restoredFrom"] =
        json!("n/c/1/old.db");
    let mut backup = backup_object("b", "c");
    backup["status"] = json!({"artifact": "n/c/7777/new.db"});
    harness.insert("metastorebackups/b", backup);

    harness.spec()["bootstrap"] = json!({"restore": {"backupRef": {"name": "b"}}});
    harness.spec()["replicas"] = json!(1);
    converge(&harness, "a scale-in", |world| has_voters(world, 1)).await;
    assert_eq!(harness.condition("Accepted"), "True AsExpected");
}

#[tokio::test]
async fn existing_claims_follow_the_spec_and_keep_foreign_metadata() {
    let harness = three_member_cluster().await;
    let path = &harness.paths("persistentvolumeclaims")[0];
    harness.world().object_mut(path)["metadata"]["labels"]["foreign"] = json!("1");
    let original = harness.get(path)["metadata"].take();

    for (labels, annotations) in [
        (json!({"a": "1", "b": "1"}), json!({"c": "1"})),
        (json!({"a": "2"}), json!({})),
        (json!({}), json!({})),
    ] {
        harness.spec()["storage"] = json!({"labels": labels, "annotations": annotations});
        harness.settle().await;

        let mut expected = original.clone();
        merge(
            &mut expected,
            json!({"labels": labels, "annotations": annotations}),
        );
        let mut actual = harness.get(path)["metadata"].take();
        merge(
            &mut actual,
            json!({"annotations": {(names::CUSTOM_METADATA_ANNOTATION): null}}),
        );
        assert_eq!(actual, expected);
    }
}

#[tokio::test]
async fn claim_that_has_lost_its_labels_gets_them_back() {
    let harness = three_member_cluster().await;
    let path = &harness.paths("persistentvolumeclaims")[0];
    let labels = harness.world().object_mut(path)["metadata"]["labels"].take();

    harness.settle().await;

    assert_eq!(harness.condition("StorageHealthy"), "True AsExpected");
    assert_eq!(harness.get(path)["metadata"]["labels"], labels);
}

/// Velero restores a member of an earlier cluster of the same name, with or without its
/// StatefulSet.
#[tokio::test]
async fn restored_claim_of_an_earlier_cluster_is_kept() {
    for kinds in [
        &["persistentvolumeclaims"][..],
        &["persistentvolumeclaims", "statefulsets"],
    ] {
        let harness = three_member_cluster().await;
        let path = &harness.paths("statefulsets")[0];
        let member = path.strip_prefix("statefulsets/").unwrap();
        let claim = harness.get(&format!("persistentvolumeclaims/{}", names::claim(member)));
        let annotations = &claim["metadata"]["annotations"];
        assert_eq!(annotations[names::CLUSTER_ID_ANNOTATION], "7777");

        let paths = kinds.iter().flat_map(|kind| harness.paths(kind));
        for path in paths.filter(|path| path.contains(member)) {
            let copy = harness.get(&path).to_string().replace(member, "c-old");
            let mut copy: Value = serde_json::from_str(&copy).unwrap();
            let annotations = &mut copy["metadata"]["annotations"];
            annotations[names::CLUSTER_ID_ANNOTATION] = json!("1234");
            annotations[names::MEMBER_ID_ANNOTATION] = json!("5678");
            if path.starts_with("statefulsets") {
                copy["spec"]["replicas"] = json!(0);
            }
            harness.insert(&path.replace(member, "c-old"), copy);
        }
        harness.settle().await;

        let claim = harness.get(&format!("persistentvolumeclaims/{}", names::claim("c-old")));
        assert_eq!(claim["metadata"]["labels"]["metastore.io/retired"], "true");
        assert_eq!(harness.paths("statefulsets").len(), 3);
    }
}

#[tokio::test]
async fn copy_of_a_former_members_claim_is_left_alone() {
    let harness = three_member_cluster().await;
    let mut copy = harness.get(&harness.paths("persistentvolumeclaims")[0]);
    copy["metadata"]["name"] = json!("copy");
    copy["metadata"]["labels"][names::MEMBER_LABEL] = json!("c-former");
    harness.insert("persistentvolumeclaims/copy", copy.clone());

    harness.settle().await;

    assert_eq!(harness.get("persistentvolumeclaims/copy"), copy);
}

#[tokio::test]
async fn deleting_the_data_spares_copies_and_the_claims_of_other_clusters() {
    let harness = three_member_cluster().await;
    harness.spec()["deletion"] = json!({"policy": "Delete"});
    harness.settle().await;

    let own = harness.get(&harness.paths("persistentvolumeclaims")[0]);
    let kept = [names::claim("c-old"), "copy".to_owned()];
    for (name, id) in kept.iter().zip(["1234", "7777"]) {
        let mut claim = own.clone();
        claim["metadata"]["name"] = json!(name);
        claim["metadata"]["labels"][names::MEMBER_LABEL] = json!("c-old");
        claim["metadata"]["annotations"][names::CLUSTER_ID_ANNOTATION] = json!(id);
        harness.insert(&format!("persistentvolumeclaims/{name}"), claim);
    }

    harness.world().object_mut("metastoreclusters/c")["metadata"]["deletionTimestamp"] =
        json!(Time(Timestamp::now()));
    harness.pass().await;

    let mut left = harness.paths("persistentvolumeclaims");
    left.retain(|path| harness.get(path)["metadata"]["deletionTimestamp"].is_null());
    assert_eq!(
        left,
        kept.map(|name| format!("persistentvolumeclaims/{name}"))
    );
}
