//! Undo of Kubernetes objects. These tests write the objects directly, as JSON. For tests with a real control plane,
//! see `tests/e2e/undo/undo.sh`.

use serde_json::json;

use super::*;

const DELETION_TIMESTAMP: &str = "2026-12-20T12:03:17Z";

impl ArchiveFixture {
    /// Writes an object whose UID is its name.
    async fn put_object(&self, path: &str, kind: &str, owners: &[&str]) -> i64 {
        self.put_object_with(path, kind, owners, json!({})).await
    }

    async fn put_object_with(
        &self,
        path: &str,
        kind: &str,
        owners: &[&str],
        mut metadata: Value,
    ) -> i64 {
        if metadata["uid"].is_null() {
            metadata["uid"] = json!(path.rsplit('/').next());
        }
        let spec = json!({"versions": [{"name": "v1"}], "of": metadata["uid"]});
        metadata["ownerReferences"] =
            owners.iter().map(|name| json!({"name": name, "uid": name})).collect();
        self.put(
            &format!("/registry/{path}"),
            &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})
                .to_string(),
        )
        .await
    }

    async fn mark_terminating(&self, path: &str, kind: &str) -> i64 {
        self.put_object_with(path, kind, &[], json!({"deletionTimestamp": DELETION_TIMESTAMP}))
            .await
    }

    pub(super) async fn mod_revision(&self, path: &str) -> Option<i64> {
        self.client.get(format!("/registry/{path}")).await.unwrap().0.map(|pair| pair.mod_revision)
    }

    async fn delete_objects(&self, paths: &[&str]) {
        for path in paths {
            self.delete_prefix(&format!("/registry/{path}")).await;
        }
    }
}

const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/parcels.example.com";

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_restored_with_owners_first_and_without_orphans() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let objects: [(&str, &str, &[&str]); 14] = [
            ("namespaces/shop", "Namespace", &[]),
            ("example.com/parcels/shop/top", "Parcel", &[]),
            ("deployments/shop/middle", "Deployment", &["top"]),
            ("replicasets/shop/bottom", "ReplicaSet", &["middle"]),
            ("pods/shop/running", "Pod", &["bottom"]),
            ("pods/shop/bare", "Pod", &[]),
            ("configmaps/shop/of-pod", "ConfigMap", &["running"]),
            ("configmaps/shop/of-orphan", "ConfigMap", &["of-pod"]),
            ("configmaps/shop/of-node", "ConfigMap", &["running", "node"]),
            ("configmaps/shop/ring-1", "ConfigMap", &["ring-2"]),
            ("configmaps/shop/ring-2", "ConfigMap", &["ring-1"]),
            ("gone.example/things/shop/thing", "Thing", &[]),
            ("services/endpoints/shop/patroni", "Endpoints", &[]),
            ("jobs/shop/job", "Job", &[]),
        ];
        for (path, kind, owners) in objects {
            setup.put_object(path, kind, owners).await;
        }
        for (path, kind) in [
            (CRD, "CustomResourceDefinition"),
            ("minions/node", "Node"),
            ("example.com/shop/one", "Shop"),
        ] {
            setup.put_object(path, kind, &[]).await;
        }
        setup.mark_terminating("configmaps/shop/leaving", "ConfigMap").await;
        let terminating_revision = setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.delete_objects(&objects.map(|(path, ..)| path)).await;
        // `example.com/shop/one` is cluster-scoped: `shop` is its resource name, not a namespace.
        setup.delete_objects(&["example.com/shop/one", "configmaps/shop/leaving"]).await;

        let undo = ["undo", "namespace/shop", "--yes", "--without=jobs", "--recheck-after=100ms"];
        let text = setup.try_run(&undo).unwrap_err();
        assert_contains(
            &text,
            &format!("at ~{DELETION_TIMESTAMP}, revision {terminating_revision}"),
        );
        assert_contains(&text, "ConfigMap of-pod, ConfigMap of-orphan: the owner is gone");
        assert_contains(&text, "Thing thing: the CRD is gone");
        assert_contains(&text, "Pod bare: not managed by a controller");
        assert_contains(&text, "ConfigMap leaving: already terminating");
        assert_contains(&text, "all restored objects still exist");
        let namespace_revision = setup.mod_revision("namespaces/shop").await.unwrap();
        let mut offsets = Vec::new();
        for (path, ..) in objects {
            offsets.push(
                setup.mod_revision(path).await.map_or(-1, |revision| revision - namespace_revision),
            );
        }
        assert_eq!(offsets, [0, 0, 0, 1, -1, -1, -1, -1, 0, 0, 0, -1, 0, -1], "{text}");
        assert_eq!(setup.mod_revision("example.com/shop/one").await, None);

        setup.revert(&text);
        assert_eq!(setup.mod_revision("namespaces/shop").await, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undo_keeps_recreated_objects_and_rewrites_those_deleted_again() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put_object("namespaces/shop", "Namespace", &[]).await;
        for name in ["recreated", "kept"] {
            setup.put_object(&format!("deployments/shop/{name}"), "Deployment", &[]).await;
            setup.put_object(&format!("replicasets/shop/{name}-1"), "ReplicaSet", &[name]).await;
        }
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.delete_objects(&["deployments", "replicasets", "namespaces"]).await;
        let recreate_revision = setup
            .put_object_with("deployments/shop/recreated", "Deployment", &[], json!({"uid": "new"}))
            .await;

        let mut undo = setup.command(&["undo", "namespace/shop", "--yes", "--recheck-after=3s"]);
        let undo = undo.stdout(Stdio::piped()).spawn().unwrap();
        eventually("the ReplicaSet is restored", TIMEOUT, || async {
            setup.mod_revision("replicasets/shop/kept-1").await.ok_or(String::new())
        })
        .await;
        setup.delete_objects(&["replicasets"]).await;
        let text = String::from_utf8(
            tokio::task::block_in_place(|| undo.wait_with_output()).unwrap().stdout,
        )
        .unwrap();
        assert_contains(
            &text,
            "Deployment recreated: another object with the same name exists now",
        );
        assert_contains(&text, "ReplicaSet recreated-1: the owner is gone");
        assert_contains(&text, "repair      1  ReplicaSet kept-1");
        assert_eq!(setup.mod_revision("deployments/shop/recreated").await, Some(recreate_revision));
        assert!(setup.mod_revision("replicasets/shop/kept-1").await.is_some());
    })
    .await;
}

/// The ReplicaSet controller keeps waiting for a Pod whose creation the API server rejected. The undo deletes and
/// rewrites the ReplicaSet, which resets the controller's expectations.
#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_replica_set_is_rewritten() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put_object("namespaces/shop", "Namespace", &[]).await;
        for name in ["stalled", "working"] {
            setup.put_object(&format!("replicasets/shop/{name}"), "ReplicaSet", &[]).await;
            setup.put_object(&format!("pods/shop/{name}-old"), "Pod", &[name]).await;
        }
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.delete_objects(&["pods", "replicasets"]).await;
        // Simulate the status update with which the namespace controller ends a deletion pass.
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.put_object("pods/shop/working-new", "Pod", &["working"]).await;

        let text = setup.run(&["undo", "namespace/shop", "--yes", "--recheck-after=100ms"]);
        assert_contains(&text, "ReplicaSet stalled: its deleted Pods were not recreated");
        let namespace_revision = setup.mod_revision("namespaces/shop").await.unwrap();
        assert_eq!(
            setup.mod_revision("replicasets/shop/working").await,
            Some(namespace_revision),
            "{text}"
        );
        assert_eq!(
            setup.mod_revision("replicasets/shop/stalled").await,
            Some(namespace_revision + 2),
            "{text}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crd_is_restored_with_the_objects_whose_namespace_still_exists() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put_object(CRD, "CustomResourceDefinition", &[]).await;
        setup.put_object("namespaces/shop", "Namespace", &[]).await;
        for namespace in ["shop", "gone"] {
            setup.put_object(&format!("example.com/parcels/{namespace}/one"), "Parcel", &[]).await;
        }
        setup.mark_terminating(CRD, "CustomResourceDefinition").await;
        setup.delete_objects(&["example.com", CRD]).await;
        setup.assert_fails(
            &["undo", "crd/others.example.com", "--at=3"],
            "did not exist at the restore point",
        );
        let text = setup.try_run(&["undo", "crd/parcels.example.com", "--yes"]).unwrap_err();
        assert_contains(&text, "Parcel gone/one: the namespace is gone");
        assert!(
            setup.mod_revision("example.com/parcels/shop/one").await
                >= setup.mod_revision(CRD).await,
            "{text}"
        );
        let (crd, _) = setup.keys("/registry/apiext").await.into_values().next().unwrap();
        assert!(!crd.contains(DELETION_TIMESTAMP), "{crd}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_encrypted_value_is_restored_only_if_its_encryption_key_is_still_in_use() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put_object("namespaces/shop", "Namespace", &[]).await;
        setup.put("/registry/secrets/shop/password", "k8s:enc:aescbc:v1:old:cipher:text").await;
        setup.put("/registry/secrets/other/token", "k8s:enc:aescbc:v1:older:text").await;
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.delete_objects(&["secrets/shop", "namespaces"]).await;
        let start_revision = setup.revision().await;
        for target in ["namespace/shop", "prefix=/registry/"] {
            setup.assert_fails(
                &["undo", target, "--dry-run", "--at=4"],
                "password: the API server may lack the encryption key",
            );
        }
        assert_eq!(setup.revision().await, start_revision);
        setup.assert_prints(
            &["undo", "namespace/shop", "--dry-run", "--trust-encryption-keys"],
            "Secret password",
        );
        setup.put("/registry/secrets/other/second", "k8s:enc:aescbc:v1:old:text").await;
        setup.run(&["undo", "namespace/shop", "--yes", "--recheck-after=0s"]);
        assert!(setup.mod_revision("secrets/shop/password").await.is_some());
    })
    .await;
}
