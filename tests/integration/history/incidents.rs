//! How `incidents` groups deletions and edits.

use std::io::{BufRead, BufReader};

use super::*;

const WIDGET_CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";

impl ArchiveFixture {
    /// Deletes objects at a time, which a Lease sets.
    async fn remove_at(&self, second: i64, path: &str) -> i64 {
        let time = format!("2026-12-20T12:{:02}:{:02}Z", second / 60, second % 60);
        let lease = json!({"spec": {"renewTime": time}});
        self.store("leases/kube-system/clock", lease).await;
        self.remove(path).await
    }

    /// Returns the summary of the one incident that mentions `kind`.
    #[track_caller]
    fn incident_with(&self, kind: &str) -> String {
        let mut incidents = self.incidents(&[]);
        incidents.retain(|(_, what)| what.contains(kind));
        assert_eq!(incidents.len(), 1, "{incidents:?}");
        incidents.remove(0).1
    }

    /// Deletes a ClusterRole and a StorageClass a minute apart, and an object of `resource` every
    /// second.
    async fn delete_amid_churn(&self, resource: &str) {
        self.store("clusterroles/admin", json!({})).await;
        self.store("storageclasses/fast", json!({})).await;
        for second in 0..70 {
            self.store(&format!("{resource}/churn"), json!({"spec": second}))
                .await;
            self.remove_at(second, resource).await;
            if second == 2 {
                self.remove("clusterroles").await;
            } else if second == 62 {
                self.remove("storageclasses").await;
            }
        }
    }

    pub(super) fn incidents(&self, flags: &[&str]) -> Vec<(i64, String)> {
        let lines = self.run(&[&["incidents", "-w", "json"], flags].concat());
        let lines = lines
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines
            .map(|line| {
                (
                    line["id"].as_i64().unwrap(),
                    line["what"].as_str().unwrap().to_owned(),
                )
            })
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incident_includes_cascading_deletions_but_not_unrelated_changes() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let release_secret = "secrets/default/sh.helm.release.v1.shop.v1";
        let status = |status: &str| json!({"metadata": {"labels": {"status": status}}});
        let annotations = json!({"meta.helm.sh/release-name": "shop"});
        let metadata = json!({"labels": {"app": "a"}, "annotations": annotations});
        for namespace in ["shop", "default", "other", "third"] {
            setup
                .store(&format!("namespaces/{namespace}"), json!({}))
                .await;
        }
        setup.store(release_secret, status("deployed")).await;
        setup
            .store("deployments/shop/front", json!({"metadata": metadata}))
            .await;
        let crd = json!({"spec": {"versions": [{"name": "v1"}]}, "metadata": metadata});
        setup.store(WIDGET_CRD, crd).await;
        setup
            .store(
                "example.com/widgets/other/w",
                json!({"apiVersion": "example.com/v1"}),
            )
            .await;
        setup
            .store(
                "secrets/other/owned",
                owned_by("example.com/widgets/other/w"),
            )
            .await;
        setup.store("configmaps/third/unrelated", json!({})).await;
        setup
            .store(
                "replicasets/shop/front-1",
                owned_by("deployments/shop/front"),
            )
            .await;
        setup
            .store(
                "replicasets/shop/front-0",
                owned_by("deployments/shop/front"),
            )
            .await;
        setup.remove("replicasets/shop/front-0").await;

        setup.store(release_secret, status("uninstalling")).await;
        let incident_id = setup.remove("deployments/shop/front").await;
        let unrelated_id = setup.remove("configmaps/third/unrelated").await;
        setup.store("configmaps/shop/late", json!({})).await;
        for path in [
            WIDGET_CRD,
            "example.com/widgets/other/w",
            "secrets/other/owned",
            "replicasets/shop/front-1",
        ] {
            setup.remove(path).await;
        }
        setup.store("namespaces/shop", terminating(json!({}))).await;
        for path in [release_secret, "configmaps/shop/late", "namespaces/shop"] {
            setup.remove(path).await;
        }
        let incidents = setup.incidents(&[]);
        assert_eq!(
            incidents.iter().map(|(id, _)| *id).collect::<Vec<_>>(),
            [incident_id, unrelated_id],
            "{incidents:?}"
        );
        assert_contains(&incidents[0].1, "deleted 8 objects in 3 namespaces");
        let file = setup.path("backup.db");
        setup.ctl(&["snapshot", "save", &file]);
        assert_eq!(setup.incidents(&["--from", &file]), incidents);

        setup.assert_fails(&["show", "prefix=/registry/"], "has several incidents");
        let [_, notes] = setup.run_with_status("show namespace/shop", 0);
        assert_contains(&notes, "the same incident also deleted 4 objects");
        setup.assert_prints(
            &["show", "crd/widgets.example.com", "--show-secrets"],
            "owned",
        );

        let show = format!("show incident/{incident_id} --show-secrets");
        let [manifests, _] = setup.run_with_status(&show, 0);
        assert_contains(&manifests, r#""status": "deployed""#);
        assert_contains(&manifests, r#""name": "late""#);
        assert!(!manifests.contains("unrelated"), "{manifests}");

        setup.compact(incident_id + 1).await;
        assert_contains(&setup.run_with_status(&show, 1)[1], "use --from");
        let show = format!("{show} --from={file}");
        let [from_snapshot, notes] = setup.run_with_status(&show, 0);
        assert_eq!(from_snapshot, manifests);
        assert!(!notes.contains("may not belong to this cluster"), "{notes}");
        let [_, notes] = ArchiveFixture::new().await.run_with_status(&show, 0);
        assert_contains(&notes, "may not belong to this cluster");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_in_many_namespaces_is_one_incident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let paths = ["configmaps/a/x", "configmaps/b/x", "configmaps/c/x"];
        for second in 0..2 {
            let managers =
                json!([{"manager": "kubectl", "time": format!("2026-12-20T12:00:0{second}Z")}]);
            for path in paths {
                setup
                    .store(
                        path,
                        json!({"data": second, "metadata": {"managedFields": managers}}),
                    )
                    .await;
            }
        }
        for path in paths {
            setup.remove(path).await;
        }

        let incidents: Vec<_> = setup
            .incidents(&[])
            .into_iter()
            .map(|(_, what)| what)
            .collect();
        assert_eq!(
            incidents,
            ["deleted", "changed"]
                .map(|verb| format!("{verb} 3 objects in 3 namespaces: 3 configmaps"))
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_secrets_do_not_tie_a_revocation_to_a_later_accident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.store("rolebindings/shop/admin", json!({})).await;
        setup.store("deployments/shop/front", json!({})).await;

        setup.remove_at(0, "rolebindings").await;
        for number in 1..=4 {
            setup
                .put(&format!("/registry/secrets/shop/ci-{number}"), ENCRYPTED)
                .await;
            setup.remove_at(17 * number, "secrets").await;
        }
        setup.remove_at(74, "deployments").await;

        let (_, newest) = &setup.incidents(&[])[0];
        assert!(
            newest.contains("deployment") && !newest.contains("rolebinding"),
            "{newest}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_resources_are_not_linked_by_time() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.delete_amid_churn("network.example/addresses").await;

        assert_eq!(
            setup.incident_with("clusterrole"),
            "deleted 1 object: clusterrole"
        );
        assert_eq!(
            setup.incident_with("storageclass"),
            "deleted 1 object: storageclasse"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn steady_churn_does_not_chain_two_accidents_together() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.delete_amid_churn("minions").await;

        let first = setup.incident_with("clusterrole");
        assert!(!first.contains("storageclass"), "{first}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_manifest_with_cluster_scoped_objects_is_one_incident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let paths = [
            "example.com/widgets/a",
            "example.com/widgets/b",
            WIDGET_CRD,
            "clusterroles/a",
        ];
        for path in paths {
            setup.store(path, json!({})).await;
        }
        for (second, path) in (0..).zip(paths) {
            setup.remove_at(second, path).await;
        }

        assert_contains(&setup.incident_with("widget"), "deleted 4 objects");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_that_a_scale_down_deletes_is_an_incident_but_an_ephemeral_one_is_not() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let pod = "pods/shop/db-1";
        let [ephemeral, data] =
            ["db-1-scratch", "data-db-1"].map(|name| format!("persistentvolumeclaims/shop/{name}"));
        setup.store(pod, owned_by("statefulsets/shop/db")).await;
        for path in [&ephemeral, &data] {
            setup.store(path, owned_by(pod)).await;
        }

        setup.remove(pod).await;
        setup.remove(&ephemeral).await;
        assert_eq!(setup.incidents(&[]), []);

        let id = setup.store(&data, terminating(owned_by(pod))).await;
        setup.remove(&data).await;
        let what = "deleted 1 object in shop: persistentvolumeclaim";
        assert_eq!(setup.incidents(&[]), [(id, what.to_owned())]);
        setup.assert_prints(&["show", &format!("incident/{id}")], "data-db-1");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_of_a_later_change_is_not_shown_as_the_start_of_the_history() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("key", "compacted").await;
        let oldest = setup.put("key", "has no timestamp").await;
        setup.compact(oldest).await;
        setup.store("clusterroles/admin", json!({})).await;
        setup.remove_at(30, "clusterroles").await;

        let [_, notes] = setup.run_with_status("incidents", 0);
        assert_contains(&notes, &format!("revision {oldest} are not available"));
        assert_contains(&notes, "known time is from ~2026-12-20T12:00:30");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_command_shows_progress() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.member.signal(rustix::process::Signal::STOP);
        let mut search = KillOnDrop(
            setup
                .command(&["incidents"])
                .stderr(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let mut lines = BufReader::new(search.0.stderr.take().unwrap()).lines();
        let first_line = tokio::task::block_in_place(|| lines.next())
            .unwrap()
            .unwrap();
        setup.member.signal(rustix::process::Signal::CONT);
        assert_contains(&first_line, "Searching the history");
    })
    .await;
}
