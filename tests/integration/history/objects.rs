//! Undo of Kubernetes objects. These tests write the objects directly, as JSON. For tests with a
//! real control plane, see `tests/e2e/undo/undo.sh`.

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
        metadata["ownerReferences"] = owners
            .iter()
            .map(|name| json!({"name": name, "uid": name}))
            .collect();
        self.put(
            &format!("/registry/{path}"),
            &json!({"apiVersion": "v1", "kind": kind, "metadata": metadata, "spec": spec})
                .to_string(),
        )
        .await
    }

    async fn mark_terminating(&self, path: &str, kind: &str) -> i64 {
        self.put_object_with(
            path,
            kind,
            &[],
            json!({"deletionTimestamp": DELETION_TIMESTAMP}),
        )
        .await
    }

    pub(super) async fn mod_revision(&self, path: &str) -> Option<i64> {
        self.client
            .get(format!("/registry/{path}"))
            .await
            .unwrap()
            .0
            .map(|pair| pair.mod_revision)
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
        setup
            .mark_terminating("configmaps/shop/leaving", "ConfigMap")
            .await;
        let terminating_revision = setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.mark_terminating("namespaces/shop", "Namespace").await;
        setup.delete_objects(&objects.map(|(path, ..)| path)).await;
        // `example.com/shop/one` is cluster-scoped: `shop` is its resource name, not a namespace.
        setup
            .delete_objects(&["example.com/shop/one", "configmaps/shop/leaving"])
            .await;

        let undo = [
            "undo",
            "namespace/shop",
            "--yes",
            "--without=jobs",
            "--controllers-stopped",
        ];
        let text = setup.try_run(&undo).unwrap_err();
        assert_contains(
            &text,
            &format!("at ~{DELETION_TIMESTAMP}, revision {terminating_revision}"),
        );
        assert_contains(
            &text,
            "ConfigMap shop/of-orphan, ConfigMap shop/of-pod: the owner is gone",
        );
        assert_contains(&text, "Thing shop/thing: the CRD is gone");
        assert_contains(&text, "Pod shop/bare: not managed by a controller");
        assert_contains(&text, "ConfigMap shop/leaving: already terminating");
        assert_contains(&text, "is experimental");
        let namespace_revision = setup.mod_revision("namespaces/shop").await.unwrap();
        let mut offsets = Vec::new();
        for (path, ..) in objects {
            offsets.push(
                setup
                    .mod_revision(path)
                    .await
                    .map_or(-1, |revision| revision - namespace_revision),
            );
        }
        assert_eq!(
            offsets,
            [0, 4, 5, 6, -1, -1, -1, -1, 1, 2, 3, -1, 7, -1],
            "{text}"
        );
        assert_eq!(setup.mod_revision("example.com/shop/one").await, None);

        setup.revert(&text);
        assert_eq!(setup.mod_revision("namespaces/shop").await, None);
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
            setup
                .put_object(
                    &format!("example.com/parcels/{namespace}/one"),
                    "Parcel",
                    &[],
                )
                .await;
        }

        setup
            .mark_terminating(CRD, "CustomResourceDefinition")
            .await;
        setup.delete_objects(&["example.com", CRD]).await;

        setup.assert_fails(
            &["undo", "crd/others.example.com", "--at=3"],
            "did not exist at the restore point",
        );

        let text = setup
            .try_run(&[
                "undo",
                "crd/parcels.example.com",
                "--yes",
                "--controllers-stopped",
            ])
            .unwrap_err();
        assert_contains(&text, "Parcel gone/one: the namespace is gone");

        assert!(
            setup.mod_revision("example.com/parcels/shop/one").await
                >= setup.mod_revision(CRD).await,
            "{text}"
        );
        let (crd, _) = setup
            .keys("/registry/apiext")
            .await
            .into_values()
            .next()
            .unwrap();
        assert!(!crd.contains(DELETION_TIMESTAMP), "{crd}");
    })
    .await;
}
