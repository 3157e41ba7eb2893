//! The safety checks of `metastore-history undo`, and its detection of *incidents*: sets of related
//! deletions or edits. For tests with a real control plane, see `tests/e2e/undo/incidents.sh`.
//!
//! An undo *omits* (refuses to write) objects that fail a check. Exit status 3 means that the undo
//! is incomplete, and 1 that it failed. The planner's rules have their own tests, in
//! `server/crates/undo-planner`.

use std::io::{BufRead, BufReader, Read, Write};

use serde_json::json;

use super::*;

const TRUST: &str = "--trust-encryption-keys";
const PVC: &str = "persistentvolumeclaims/shop/data";
const PV: &str = "persistentvolumes/disk";
const WIDGET_CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
/// The Namespace `shop` in protobuf, deflated and framed in the storage format of Kubernetes 1.38.
const COMPRESSED_NAMESPACE: &[u8] = b"\
    \x00\x6b\x38\x73\x01\xaa\x06\x85\xff\x22\xcb\xb6\x28\x66\xe0\xe2\xe7\x62\x2a\x33\x14\
    \xe2\xf4\x4b\xcc\x4d\x2d\x2e\x48\x4c\x4e\x15\xe2\xe6\xe2\xe4\x62\x29\xce\xc8\x2f\xd0\x62\x2c\x05\x00";

fn volume(policy: &str, phase: &str) -> Value {
    let claim = json!({"namespace": "shop", "name": "data", "uid": PVC});
    json!({"spec": {"claimRef": claim, "persistentVolumeReclaimPolicy": policy}, "status": {"phase": phase}})
}

fn terminating(mut object: Value) -> Value {
    object["metadata"]["deletionTimestamp"] = json!("2026-12-20T12:03:17Z");
    object
}

fn owned_by(path: &str) -> Value {
    json!({"metadata": {"ownerReferences": [{"name": path.rsplit('/').next(), "uid": path}]}})
}

impl ArchiveFixture {
    pub(super) async fn with_shop_namespace() -> Self {
        let setup = Self::new().await;
        setup.store("namespaces/shop", json!({})).await;
        setup
    }

    /// Writes an object. Its UID defaults to `path`, and its kind is the singular resource name,
    /// such as `secret`.
    pub(super) async fn store(&self, path: &str, mut object: Value) -> i64 {
        let resource = path.split('/').find(|part| !part.contains('.')).unwrap();
        object["kind"] = json!(resource.trim_end_matches('s'));
        if object["metadata"]["uid"].is_null() {
            object["metadata"]["uid"] = json!(path);
        }
        self.put(&format!("/registry/{path}"), &object.to_string())
            .await
    }

    async fn store_pvc_and_pv(&self, policy: &str) -> i64 {
        self.store(PVC, json!({"spec": {"volumeName": "disk"}}))
            .await;
        self.store(PV, volume(policy, "Bound")).await
    }

    pub(super) async fn remove(&self, path: &str) -> i64 {
        self.delete_prefix(&format!("/registry/{path}")).await
    }

    pub(super) async fn exists(&self, path: &str) -> bool {
        self.mod_revision(path).await.is_some()
    }

    /// Runs an undo, asserts its exit status, and returns its output.
    #[track_caller]
    fn undo(&self, arguments: &str, status: i32) -> String {
        let mut command = self.command(&["undo", "--yes", "--controllers-stopped"]);
        let output =
            tokio::task::block_in_place(|| command.args(arguments.split(' ')).output()).unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(status), "{text}");
        text
    }

    /// Asserts that an undo exits with `status` and prints `text`.
    #[track_caller]
    fn assert_undo(&self, arguments: &str, status: i32, text: &str) {
        assert_contains(&self.undo(arguments, status), text);
    }

    fn incidents(&self, flags: &[&str]) -> Vec<(i64, String)> {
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

/// An undo that has made its plan, and is blocked on its prompt or on its output.
struct PausedUndo {
    process: KillOnDrop,
    output: BufReader<std::process::ChildStdout>,
}

impl PausedUndo {
    /// Starts an undo, and reads its output up to a line with `text`.
    fn start(setup: &ArchiveFixture, arguments: &str, text: &str) -> Self {
        let mut command = setup.command(&["undo"]);
        command
            .args(arguments.split(' '))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = KillOnDrop(command.stderr(Stdio::null()).spawn().unwrap());
        let mut output = BufReader::new(process.0.stdout.take().unwrap());
        let mut lines = output.by_ref().lines();
        assert!(tokio::task::block_in_place(
            || lines.any(|line| line.unwrap().contains(text))
        ));
        Self { process, output }
    }

    /// Confirms the plan, asserts the exit status, and returns the rest of the output.
    #[track_caller]
    fn finish(mut self, status: i32) -> String {
        // With --yes, the undo may have exited already.
        let _ = self.process.0.stdin.take().unwrap().write_all(b"yes\n");
        let mut text = String::new();
        tokio::task::block_in_place(|| self.output.read_to_string(&mut text)).unwrap();
        assert_eq!(
            self.process.0.wait().unwrap().code(),
            Some(status),
            "{text}"
        );
        text
    }
}

fn revert_target(output: &str) -> &str {
    output
        .split_whitespace()
        .find(|word| word.starts_with("revert="))
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_are_reverted_without_deleting_newer_objects() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let paths = ["configmaps/shop/a", "configmaps/shop/b", "secrets/shop/c"];
        let mut last_revision = 0;
        for stage in ["good", "bad"] {
            for path in paths {
                last_revision = setup
                    .store(path, json!({"data": {"stage": format!("{stage} {path}")}}))
                    .await;
            }
        }
        for number in 0..9 {
            setup
                .store(&format!("configmaps/shop/new-{number}"), json!({}))
                .await;
        }
        setup.store("pods/shop/later", json!({})).await;
        setup.store("statefulsets/shop/db", json!({})).await;
        setup
            .store(
                "services/specs/shop/balancer",
                json!({"metadata": {"finalizers": ["cloud"]}}),
            )
            .await;
        setup.store_pvc_and_pv("Delete").await;
        setup.store(PVC, owned_by("statefulsets/shop/db")).await;
        let incident_id = last_revision - 2;
        assert_eq!(
            setup.incidents(&[]),
            [(
                incident_id,
                "changed 3 objects in shop: 2 configmaps, secret".into()
            )]
        );
        setup.assert_undo(
            "namespace/shop",
            1,
            &format!("`undo incident/{incident_id}` reverts that"),
        );

        let text = setup.undo(&format!("incident/{incident_id} --diff --dry-run"), 0);
        assert_contains(
            &text,
            "- .data.stage: \"bad configmaps/shop/a\"\n  + .data.stage: \"good configmaps/shop/a\"",
        );
        assert_contains(&text, "change secret shop/c\n  - .data.stage: ***");
        assert!(
            !text.contains("secrets/shop/c") && !text.contains("delete"),
            "{text}"
        );
        setup.assert_prints(&["show", "cm/a", "-n", "shop"], "good configmaps");
        assert!(
            !setup
                .run(&["show", "secret/c", "-n", "shop"])
                .contains("good")
        );

        setup
            .store(paths[1], json!({"data": {"stage": "repaired by hand"}}))
            .await;
        setup.assert_undo(
            &format!("incident/{incident_id}"),
            3,
            "configmap shop/b: changed again later",
        );
        let exact_arguments = format!("namespace/shop --at={} --exact", incident_id - 1);
        let text = setup.undo(&format!("{exact_arguments} --dry-run"), 3);
        assert_contains(
            &text,
            "persistentvolumeclaim shop/data: deletion requires --allow-delete=claims",
        );
        assert_contains(&text, "service shop/balancer: may have finalizers");
        assert_contains(
            &text,
            "statefulset shop/db: the garbage collector would also delete dependents",
        );
        let text = setup.undo(
            &format!("{exact_arguments} --allow-delete=claims,finalizers"),
            0,
        );
        assert_contains(&text, "retain      1  persistentvolume disk");
        assert_contains(
            &text,
            "delete     12  persistentvolumeclaim shop/data, service shop/balancer",
        );
        assert!(
            !setup.exists(PVC).await && !text.contains("kubectl patch"),
            "{text}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_prefixes_secret_annotations_and_recreated_claims_are_handled_safely() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let key = "/kubernetes.io/namespaces/shop";
        setup.client.put(key, COMPRESSED_NAMESPACE).await.unwrap();
        setup.delete_prefix(key).await;
        setup.assert_undo("prefix=/kubernetes.io/", 1, "set --kubernetes-prefix");

        let secret = json!({"metadata": {"annotations": {"kapp.k14s.io/original": "hunter2"}}});
        setup.store("secrets/shop/c", secret).await;
        setup.remove("secrets/shop/c").await;
        assert!(
            !setup
                .run(&["show", "secret/c", "-n", "shop"])
                .contains("hunter2")
        );

        let restore_point = setup.store_pvc_and_pv("Retain").await;
        setup.remove(PVC).await;
        setup
            .store(
                PVC,
                json!({"metadata": {"uid": "new"}, "spec": {"volumeName": "disk"}}),
            )
            .await;
        setup.undo(&format!("pvc/data -n shop --at={restore_point}"), 3);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_restored_with_the_policy_retain_unless_its_data_is_gone() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        setup.store_pvc_and_pv("Delete").await;
        setup.remove("").await;
        let report = setup.undo("namespace/shop", 0);
        assert_contains(&report, "kubectl patch persistentvolumes disk");
        assert_contains(&report, "Restart the API servers");
        assert_contains(
            &setup
                .keys("/registry/persistentvolumes/")
                .await
                .pop_first()
                .unwrap()
                .1
                .0,
            "Retain",
        );

        // The printed revert command deletes neither the PVC nor the PV, and works after a
        // compaction.
        setup.advance_and_compact().await;
        let revert = revert_target(&report);
        setup.assert_undo(revert, 3, "--allow-delete=volumes");
        assert_eq!(setup.keys("/registry/").await.len(), 3);

        setup.store(PV, volume("Delete", "Bound")).await;

        setup.remove(PVC).await;
        setup.store(PV, volume("Delete", "Released")).await;
        setup
            .store(PV, terminating(volume("Delete", "Released")))
            .await;
        setup.remove(PV).await;
        let text = setup.undo("pvc/data -n shop", 3);
        assert_contains(&text, "disk: a controller has deleted the data");
        assert!(setup.exists(PVC).await && !setup.exists(PV).await, "{text}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn values_that_would_break_the_api_server_are_omitted() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let service =
            |ip: &str, port: u32| json!({"spec": {"clusterIP": ip, "ports": [{"nodePort": port}]}});
        setup
            .store(
                WIDGET_CRD,
                json!({"spec": {"versions": [{"name": "v1alpha1"}]}}),
            )
            .await;
        setup
            .store(
                "example.com/widgets/shop/old",
                json!({"apiVersion": "example.com/v1alpha1"}),
            )
            .await;
        setup.store("secrets/shop/plain", json!({})).await;
        for (name, number) in [("ip", 1), ("port", 2), ("free", 9)] {
            setup
                .store(
                    &format!("services/specs/shop/{name}"),
                    service(&format!("10.0.0.{number}"), 30000 + number),
                )
                .await;
        }
        setup
            .client
            .put("/registry/namespaces/shop", COMPRESSED_NAMESPACE)
            .await
            .unwrap();
        setup
            .client
            .put(
                "/registry/configmaps/shop/damaged",
                &b"\0k8s\0\0\0\0\0{}"[..],
            )
            .await
            .unwrap();
        let restore_point = setup.revision().await;
        setup.remove("").await;
        setup
            .store(WIDGET_CRD, json!({"spec": {"versions": [{"name": "v1"}]}}))
            .await;
        setup
            .put("/registry/secrets/other/new", "k8s:enc:aescbc:v1:key1:text")
            .await;
        setup
            .store("services/specs/other/a", service("10.0.0.1", 30002))
            .await;
        let bitmap = |bits: &[u8]| {
            let allocation = [
                b"\x0a\x00\x12\x0b30000-32767\x1a",
                &[bits.len() as u8][..],
                bits,
            ]
            .concat();
            [
                b"k8s\0\x0a\x01x\x12",
                &[allocation.len() as u8][..],
                &allocation,
            ]
            .concat()
        };
        setup
            .client
            .put("/registry/ranges/servicenodeports", bitmap(&[0b100]))
            .await
            .unwrap();

        let arguments = format!("namespace/shop --at={restore_point}");
        setup.assert_undo(
            &format!("{arguments} {TRUST} --dry-run"),
            3,
            "Namespace shop: no current object has this storage format",
        );
        let text = setup.undo(&format!("{arguments} --with-unchecked"), 3);
        assert_contains(&text, "create      2  Namespace shop, service shop/free\n");
        assert_contains(&text, "secret shop/plain: not encrypted");
        assert_contains(&text, "widget shop/old: the CRD no longer has this version");
        assert_contains(
            &text,
            "service shop/ip, service shop/port: another object now has the cluster IP",
        );
        assert_contains(
            &text,
            "damaged: the API server would fail to decode the value",
        );
        let port_allocation = setup
            .client
            .get("/registry/ranges/servicenodeports")
            .await
            .unwrap()
            .0
            .unwrap();
        assert_eq!(port_allocation.value, bitmap(&[0b10, 0b100]));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_incident_includes_cascading_deletions_but_not_unrelated_changes() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let release_secret = "secrets/default/sh.helm.release.v1.shop.v1";
        let status = |status: &str| json!({"metadata": {"labels": {"status": status}}});
        let annotations = json!({"meta.helm.sh/release-name": "shop"});
        let metadata = json!({"labels": {"app": "a"}, "annotations": annotations});
        for namespace in ["default", "other", "third"] {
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

        setup.assert_undo("prefix=/registry/", 1, "has several incidents");
        let text = setup.undo("namespace/shop --dry-run", 0);
        assert_contains(&text, "create      4");
        assert_contains(&text, "the same incident also deleted 4 objects");
        setup.assert_undo(
            &format!("crd/widgets.example.com --dry-run {TRUST}"),
            0,
            "secret other/owned",
        );
        setup.assert_undo(
            &format!("incident/{incident_id} --dry-run -l app=a --only=crds"),
            0,
            "create      1",
        );
        setup.undo(&format!("incident/{incident_id} {TRUST}"), 0);
        assert_contains(
            &setup
                .keys("/registry/secrets/default")
                .await
                .pop_first()
                .unwrap()
                .1
                .0,
            "deployed",
        );
        assert!(
            setup.exists("configmaps/shop/late").await
                && !setup.exists("replicasets/shop/front-0").await
        );
        assert!(!setup.exists("configmaps/third/unrelated").await);
        setup.assert_undo("rs/front-0 -n shop --dry-run", 0, "create      1");
        let log = setup.run(&["log", "deploy/front", "-n", "shop"]);
        assert_contains(log.lines().last().unwrap(), "by a direct write");

        setup.compact(incident_id + 1).await;
        setup.assert_undo(&format!("incident/{incident_id}"), 1, "use --from");
        let other = ArchiveFixture::with_shop_namespace().await;
        other.assert_undo(
            &format!("incident/{incident_id} --dry-run --from={file}"),
            3,
            "may not belong to this cluster",
        );
        assert!(
            !setup
                .undo(&format!("incident/{incident_id} --from={file}"), 0)
                .contains("may not belong to this cluster")
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_lock_is_not_an_incident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("/app/config/a", "1").await;
        setup.put("/app/config/b", "2").await;
        let expected = setup.keys("/app/").await;
        let incident_id = setup.delete_prefix("/app/config/").await;
        setup
            .put_with_lease("/app/lock/1", "", setup.grant(600).await)
            .await;
        setup.delete_prefix("/app/lock/").await;
        assert_eq!(
            setup.incidents(&[]),
            [(incident_id, "deleted 2 keys under /app/config/".into())]
        );
        let report = setup.undo("prefix=/app/", 0);
        assert_eq!(setup.keys("/app/").await, expected);
        setup.assert_undo("key=/app/lock/1", 3, "--with-leases");

        setup.put("/app/config/b", "newer").await;
        setup.assert_undo(
            revert_target(&report),
            3,
            "/app/config/b: changed again later",
        );
        assert_eq!(
            setup.keys("/app/").await.into_keys().collect::<Vec<_>>(),
            ["/app/config/b"]
        );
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
async fn a_released_volume_is_reported() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let restore_point = setup.store_pvc_and_pv("Delete").await;
        setup.remove(PVC).await;
        let arguments = format!("namespace/shop --at={restore_point} --controllers-stopped");
        let undo = PausedUndo::start(&setup, &arguments, "create");
        setup.store(PV, volume("Delete", "Released")).await;
        assert_contains(&undo.finish(3), "disk: a controller has deleted the data");
        setup.assert_undo(
            &format!("namespace/shop --at={restore_point}"),
            3,
            "deleted the data",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_is_reclaimed_during_the_prompt_is_not_restored_without_its_data() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let restore_point = setup.store_pvc_and_pv("Delete").await;
        setup
            .store(PV, terminating(volume("Delete", "Bound")))
            .await;
        setup.remove(PVC).await;
        let arguments = format!("namespace/shop --at={restore_point} --controllers-stopped");
        let undo = PausedUndo::start(&setup, &arguments, "create");
        setup.remove(PV).await;
        assert_contains(&undo.finish(3), "disk: the history does not show");
        assert!(!setup.exists(PV).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dependents_are_not_written_if_the_write_of_their_owner_or_namespace_fails() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        setup.store_pvc_and_pv("Delete").await;
        setup.store("namespaces/other", json!({})).await;

        let chain = [
            "deployments/other/a",
            "replicasets/other/b",
            "configmaps/other/c",
        ];
        setup.store(chain[0], json!({})).await;
        for pair in chain.windows(2) {
            setup.store(pair[1], owned_by(pair[0])).await;
        }

        // This object's diff fills the stdout pipe, which blocks the undo between its plan and its
        // writes.
        setup
            .store(
                "configmaps/other/large",
                json!({"data": vec!["x".repeat(300); 1000]}),
            )
            .await;

        let arguments = format!(
            "incident/{} --yes --diff --controllers-stopped",
            setup.remove("").await
        );
        let undo = PausedUndo::start(&setup, &arguments, "create");
        setup
            .store(
                "namespaces/shop",
                terminating(json!({"metadata": {"uid": "new"}})),
            )
            .await;
        setup
            .store(chain[0], json!({"metadata": {"uid": "new"}}))
            .await;

        let text = undo.finish(3);
        assert!(
            !text.contains("kubectl patch"),
            "the PV has no claim, so it must keep Retain"
        );
        for path in [PVC, chain[1], chain[2]] {
            assert!(!setup.exists(path).await, "{path}");
        }
        assert!(setup.exists("configmaps/other/large").await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_post_incident_snapshot_is_not_mistaken_for_the_good_state() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        for key in ["a/config/1", "a/config/2", "a/other", "b", "c"] {
            setup.put(key, "good").await;
        }
        let incident_id = setup.delete_prefix("a/config/").await;
        let newest_revision = setup.put("b", "bad").await;
        let file = setup.path("now.db");
        setup.ctl(&["snapshot", "save", &file]);
        setup.delete_prefix("a/other").await;

        let text = setup.undo(&format!("prefix=a/ --from={file}"), 1);
        assert_contains(&text, &format!("--at={}", incident_id - 1));
        assert_contains(&text, &format!("--at={newest_revision}"));
        setup.assert_undo(
            &format!("key=b --overwrite --from={file}"),
            1,
            "after the incident",
        );
        setup.undo(&format!("incident/{incident_id} --from={file}"), 0);
        assert_eq!(setup.keys("a/config/").await.len(), 2);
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

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_reclaimed_after_its_policy_changed_to_delete_is_omitted() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let restore_point = setup.store_pvc_and_pv("Retain").await;
        setup.remove(PVC).await;
        setup.store(PV, volume("Retain", "Released")).await;
        setup.store(PV, volume("Delete", "Released")).await;
        setup.remove(PV).await;
        let text = setup.undo(&format!("namespace/shop --at={restore_point}"), 3);
        assert_contains(&text, "disk: a controller has deleted the data");
        assert!(!setup.exists(PV).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_whose_deletion_is_not_in_the_history_is_omitted_by_default() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let restore_point = setup.store_pvc_and_pv("Delete").await;
        let [before_deletion, after_deletion] =
            ["early.db", "late.db"].map(|name| setup.path(name));
        setup.ctl(&["snapshot", "save", &before_deletion]);
        setup.remove("persistentvolume").await;
        setup.ctl(&["snapshot", "save", &after_deletion]);
        setup.put("later", "").await;
        setup.advance_and_compact().await;
        let arguments = |file: &str| format!("namespace/shop --at={restore_point} --from={file}");
        setup.undo(&format!("{} --dry-run", arguments(&after_deletion)), 0);
        setup.assert_undo(
            &arguments(&before_deletion),
            3,
            "disk: the history does not show",
        );
        assert!(!setup.exists(PV).await);
        setup.undo(
            &format!("{} --with-unchecked", arguments(&before_deletion)),
            0,
        );
        assert!(setup.exists(PV).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_plan_warns_if_overwritten_values_are_not_saved() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.put("a", "").await;
        setup.delete_prefix("a").await;
        assert!(!setup.undo("key=a --dry-run", 0).contains("not saved"));
        setup.assert_undo("key=a --dry-run --command-name=kubectl", 0, "not saved");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn objects_that_a_running_deletion_removes_after_the_plan_are_shown_and_restored() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let [early, late] = ["configmaps/shop/early", "rolebindings/shop/late"];
        for path in [early, late] {
            setup.store(path, json!({})).await;
        }
        setup.store("namespaces/shop", terminating(json!({}))).await;
        setup.remove(early).await;

        let undo = PausedUndo::start(
            &setup,
            "namespace/shop --controllers-stopped",
            "still in progress",
        );
        setup.remove(late).await;
        assert_contains(
            &undo.finish(0),
            "will also:\n  create      1  rolebinding shop/late",
        );
        assert!(setup.exists(early).await && setup.exists(late).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_object_goes_back_by_exactly_one_edit() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let mut object = owned_by("namespaces/shop");
        for value in ["v1", "v2", "v3", "v4", "v5", "bad"] {
            object["data"] = json!(value);
            setup.store("configmaps/shop/a", object.clone()).await;
        }
        object["status"] = json!("later");
        setup.store("configmaps/shop/a", object).await;

        setup.assert_undo("cm/a -n shop", 1, "--overwrite reverts its last edit");
        setup.assert_prints(&["show", "cm/a", "-n", "shop"], "v5");
        let text = setup.undo("cm/a -n shop --overwrite --diff", 0);
        assert_contains(
            &text,
            "shop/a\n  - .data: \"bad\"\n  + .data: \"v5\"\nwrote 1 key",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_secrets_do_not_tie_a_revocation_to_a_later_accident() {
    with_test_timeout(async {
        let setup = ArchiveFixture::with_shop_namespace().await;
        let delete_at = async |second: i64, path: &str| {
            let time = format!("2026-12-20T12:{:02}:{:02}Z", second / 60, second % 60);
            setup
                .store(
                    "leases/kube-system/clock",
                    json!({"spec": {"renewTime": time}}),
                )
                .await;
            setup.remove(path).await
        };
        setup.store("rolebindings/shop/admin", json!({})).await;
        setup.store("deployments/shop/front", json!({})).await;

        let revocation = delete_at(0, "rolebindings").await;
        for number in 1..=4 {
            setup
                .put(
                    &format!("/registry/secrets/shop/ci-{number}"),
                    "k8s:enc:aescbc:v1:key:text",
                )
                .await;
            delete_at(17 * number, "secrets").await;
        }
        delete_at(74, "deployments").await;

        let (_, newest) = &setup.incidents(&[])[0];
        assert!(
            newest.contains("deployment") && !newest.contains("rolebinding"),
            "{newest}"
        );
        let text = setup.undo(&format!("incident/{revocation} --dry-run {TRUST}"), 0);
        assert_contains(
            &text,
            "rolebinding shop/admin, deleted at ~2026-12-20T12:00:00Z",
        );
    })
    .await;
}
