//! `show` of Kubernetes objects. `tests/e2e/undo/undo.sh` applies its output to a real control
//! plane.

use prost::encoding::bytes;

use super::*;

const PVC: &str = "persistentvolumeclaims/shop/data";
const PV: &str = "persistentvolumes/disk";

impl ArchiveFixture {
    /// Runs `show`, and asserts its exit status. Returns the manifests and stderr.
    #[track_caller]
    fn show(&self, arguments: &str, status: i32) -> (Vec<Value>, String) {
        let [stdout, stderr] = self.run_with_status(&format!("show {arguments}"), status);
        let manifests = serde_json::Deserializer::from_str(&stdout).into_iter::<Value>();
        (manifests.map(Result::unwrap).collect(), stderr)
    }

    /// Stores and deletes an object, and returns its manifest.
    async fn manifest(&self, path: &str, object: Value) -> Value {
        self.store(path, object).await;
        self.remove(path).await;
        let (mut manifests, _) = self.show(&format!("key=/registry/{path} --show-secrets"), 0);
        manifests.remove(0)
    }

    async fn store_claim(&self, uid: &str, volume: &str) {
        let claim = json!({"metadata": {"uid": uid}, "spec": {"volumeName": volume}});
        self.store(PVC, claim).await;
    }
}

fn names(manifests: &[Value]) -> Vec<&str> {
    manifests
        .iter()
        .map(|manifest| manifest["metadata"]["name"].as_str().unwrap())
        .collect()
}

fn volume(claim: &str, policy: &str, phase: &str) -> Value {
    let claim = json!({"namespace": "shop", "name": claim, "uid": "old"});
    let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": policy});
    json!({"spec": spec, "status": {"phase": phase}})
}

fn field(number: u32, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = Vec::new();
    bytes::encode(number, &value.as_ref().to_vec(), &mut encoded);
    encoded
}

fn protobuf(api_version: &str, kind: &str, spec: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, api_version), field(2, kind)].concat();
    let object = [field(1, field(1, "data")), field(2, spec)].concat();
    [b"k8s\0".to_vec(), field(1, type_meta), field(2, object)].concat()
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_are_ordered_and_what_is_left_out_is_explained() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let owned = owned_by("example.com/parcels/shop/parcel");
        let mut adopted = owned.clone();
        adopted["metadata"]["ownerReferences"][0]["controller"] = json!(false);
        for (path, object) in [
            ("configmaps/shop/adopted", adopted),
            ("configmaps/shop/kube-root-ca.crt", json!({})),
            ("configmaps/shop/leaving", terminating(json!({}))),
            ("deployments/shop/front", json!({})),
            ("events/shop/event", json!({})),
            ("example.com/parcels/shop/parcel", json!({})),
            ("jobs/shop/job", json!({})),
            ("leases/shop/lock", json!({})),
            ("persistentvolumeclaims/shop/claim", owned.clone()),
            (
                "pods/shop/bare",
                json!({"spec": {"restartPolicy": "Always"}}),
            ),
            (
                "pods/shop/once",
                json!({"spec": {"restartPolicy": "Never"}}),
            ),
            ("pods/shop/replica", owned.clone()),
            ("resourcequotas/shop/quota", json!({})),
            ("rolebindings/shop/binding", json!({})),
            ("secrets/shop/password", owned.clone()),
            ("serviceaccounts/shop/default", json!({})),
            ("services/endpoints/shop/external", json!({})),
            ("services/endpoints/shop/web", json!({})),
            ("services/specs/shop/external", json!({})),
            (
                "services/specs/shop/web",
                json!({"spec": {"selector": {"app": "web"}}}),
            ),
            (
                "snapshot.storage.k8s.io/volumesnapshots/shop/nightly",
                json!({}),
            ),
            ("statefulsets/shop/generated", owned),
        ] {
            setup.store(path, object).await;
        }
        setup
            .client
            .put("/registry/namespaces/shop", COMPRESSED_NAMESPACE)
            .await
            .unwrap();
        setup.put("/registry/secrets/shop/sealed", ENCRYPTED).await;
        setup.remove("").await;

        let (manifests, notes) = setup.show("namespace/shop --show-secrets", 3);
        assert_eq!(
            names(&manifests).join(" "),
            "shop binding password adopted claim external web parcel external bare front quota",
            "{notes}"
        );
        assert!(!json!(manifests).to_string().contains("ownerReferences"));
        for text in [
            "event 1, lease 1, pod 1, service 1: runtime state",
            "configmap shop/kube-root-ca.crt, serviceaccount shop/default, \
     statefulset shop/generated: managed by a controller",
            "job shop/job, pod shop/once: would run again; use --jobs",
            "configmap shop/leaving: already being deleted",
            "shop/nightly: applying would take a new snapshot",
            "Secret shop/sealed: encrypted; use point-in-time recovery",
            "Incomplete: 3 objects not printed",
        ] {
            assert_contains(&notes, text);
        }

        let (manifests, notes) = setup.show("namespace/shop --jobs", 3);
        let printed = names(&manifests);
        assert!(
            printed.contains(&"job") && printed.contains(&"once"),
            "{notes}"
        );
        assert!(!printed.contains(&"password"));
        assert_contains(&notes, "secret shop/password: secret; use --show-secrets");

        let (manifests, _) = setup.show("sts/generated -n shop", 0);
        assert_eq!(names(&manifests), ["generated"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn manifests_have_no_runtime_state() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
let annotations = json!({"pv.kubernetes.io/bind-completed": "yes", "team": "a"});
let metadata = json!({
    "annotations": annotations, "finalizers": ["a"], "generation": 2, "managedFields": [],
    "creationTimestamp": "2026-12-20T12:00:00Z", "resourceVersion": "4",
});
let claim = json!({"metadata": metadata, "spec": {"volumeName": "disk"}, "status": {}});
assert_eq!(
    setup.manifest(PVC, claim).await,
    json!({
        "kind": "persistentvolumeclaim",
        "metadata": {"name": "data", "annotations": {"team": "a"}},
        "spec": {"volumeName": "disk"},
    })
);

let port = |port: u32| json!({"port": port, "protocol": "TCP", "nodePort": 30000 + port});
let requested = json!({"f:spec": {"f:ports": {r#"k:{"port":80,"protocol":"TCP"}"#: {"f:nodePort": {}}}}});
let labels = json!({"labels": {"batch.kubernetes.io/controller-uid": "old", "app": "a"}});
for (path, requested, spec, expected) in [
    (
        "services/specs/shop/allocated",
        requested,
        json!({"clusterIP": "10.0.0.1", "clusterIPs": ["10.0.0.1"], "ports": [port(80), port(81)]}),
        json!({"ports": [port(80), {"port": 81, "protocol": "TCP"}]}),
    ),
    (
        "services/specs/shop/dns",
        json!({"f:spec": {"f:clusterIP": {}}}),
        json!({"clusterIP": "10.0.0.10"}),
        json!({"clusterIP": "10.0.0.10"}),
    ),
    ("services/specs/shop/headless", json!({}), json!({"clusterIP": "None"}), json!({"clusterIP": "None"})),
    (
        "jobs/shop/once",
        json!({}),
        json!({"selector": {}, "template": {"metadata": labels}}),
        json!({"template": {"metadata": {"labels": {"app": "a"}}}}),
    ),
    ("pods/shop/bare", json!({}), json!({"nodeName": "a", "priority": 0}), json!({})),
    (
        "minions/a",
        json!({}),
        json!({"taints": [{"key": "node.kubernetes.io/not-ready"}, {"key": "gpu"}]}),
        json!({"taints": [{"key": "gpu"}]}),
    ),
    (
        "snapshot.storage.k8s.io/volumesnapshotcontents/a",
        json!({}),
        json!({"deletionPolicy": "Delete", "volumeSnapshotRef": {"uid": "old"}}),
        json!({"deletionPolicy": "Retain", "volumeSnapshotRef": {}}),
    ),
] {
    let object = json!({"metadata": {"managedFields": [{"fieldsV1": requested}]}, "spec": spec});
    assert_eq!(setup.manifest(path, object).await["spec"], expected, "{path}");
}

let token = json!({
    "type": "kubernetes.io/service-account-token",
    "metadata": {"annotations": {"kubernetes.io/service-account.uid": "old"}},
    "data": {"token": "b2xk"},
});
let manifest = setup.manifest("secrets/shop/token", token).await;
assert_eq!(manifest["metadata"], json!({"name": "token"}));
assert_eq!(manifest["data"], json!({}));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crd_is_converted_to_the_version_that_the_api_server_accepts() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
let client = json!({"url": "https://example.com"});
let spec = json!({
    "version": "v1",
    "versions": [{"name": "v1"}],
    "validation": {"openAPIV3Schema": {"type": "object"}},
    "additionalPrinterColumns": [{"JSONPath": ".spec"}],
    "conversion": {"webhookClientConfig": client, "conversionReviewVersions": ["v1"]},
});
let crd = json!({"apiVersion": "apiextensions.k8s.io/v1beta1", "spec": spec});

let path = "apiextensions.k8s.io/customresourcedefinitions/a.example.com";
let manifest = setup.manifest(path, crd).await;
assert_eq!(manifest["apiVersion"], "apiextensions.k8s.io/v1");
assert_eq!(
    manifest["spec"],
    json!({
        "versions": [{
            "name": "v1",
            "schema": {"openAPIV3Schema": {"type": "object"}},
            "additionalPrinterColumns": [{"jsonPath": ".spec"}],
        }],
        "conversion": {"webhook": {"clientConfig": client, "conversionReviewVersions": ["v1"]}},
    })
);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protobuf_is_decoded_exactly_or_reported() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let key = format!("/registry/{PVC}");
        let show = async |value: Vec<u8>, status: i32| {
            setup.client.put(key.clone(), value).await.unwrap();
            setup.show(
                &format!("key={key} --at={}", setup.revision().await),
                status,
            )
        };

        // Without its empty class, the PVC would get the default class, and not match its PV.
        for (unknown, is_reported) in [("", false), ("new", true)] {
            let spec = [field(3, ""), field(5, ""), field(999, unknown)].concat();
            let value = protobuf("v1", "PersistentVolumeClaim", &spec);
            let (manifests, notes) = show(value, if is_reported { 3 } else { 0 }).await;
            assert_eq!(manifests[0]["spec"], json!({"storageClassName": ""}));
            assert_eq!(
                notes.contains("without some fields"),
                is_reported,
                "{notes}"
            );
        }

        for value in [
            protobuf("v9", "PersistentVolumeClaim", b""),
            b"k8s\0damaged".to_vec(),
        ] {
            let (manifests, notes) = show(value, 3).await;
            assert!(manifests.is_empty());
            assert_contains(&notes, "in an unknown format or version");
        }

        setup
            .client
            .put("/other/namespaces/shop", COMPRESSED_NAMESPACE)
            .await
            .unwrap();
        setup.delete_prefix("/other/").await;
        assert_contains(
            &setup.show("prefix=/other/", 1).1,
            "set --kubernetes-prefix",
        );
        let (manifests, _) = setup.show("namespace/shop --kubernetes-prefix=/other", 0);
        assert_eq!(names(&manifests), ["shop"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_printed_with_retain_and_only_for_its_restored_claim() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.store_claim("old", "disk").await;
        setup.store(PV, volume("data", "Delete", "Bound")).await;
        let incident = format!("incident/{}", setup.remove(PVC).await);
        let volumes = format!("{incident} --volumes");
        let assert_omitted = |reason: &str| {
            let (manifests, notes) = setup.show(&volumes, 3);
            assert!(manifests.is_empty(), "{manifests:?}");
            assert_contains(&notes, reason);
        };

        setup.store(PV, volume("data", "Delete", "Released")).await;
        let (manifests, notes) = setup.show(&incident, 0);
        assert_eq!(names(&manifests), ["data"]);
        assert_contains(
            &notes,
            "persistentvolume disk: the reclaim policy is not Retain",
        );
        assert!(!notes.contains("no longer exists"), "{notes}");
        assert_omitted("apply the PVC first");

        setup.store_claim("new", "another").await;
        assert_omitted("does not name this PV");

        setup.store_claim("new", "disk").await;
        let (manifests, notes) = setup.show(&volumes, 0);
        assert_eq!(names(&manifests), ["disk"]);
        assert_eq!(
            manifests[0]["spec"]["persistentVolumeReclaimPolicy"],
            "Retain"
        );
        assert_eq!(manifests[0]["spec"]["claimRef"]["uid"], "new");
        assert!(!notes.contains("no longer exists"), "{notes}");

        setup.store(PV, volume("data", "Retain", "Released")).await;
        let (_, notes) = setup.show(&incident, 0);
        assert!(!notes.contains("check"), "{notes}");

        setup.store(PV, volume("theirs", "Retain", "Bound")).await;
        assert_omitted("belongs to another PVC");

        setup.store(PV, volume("data", "Delete", "Released")).await;
        setup
            .store(PV, terminating(volume("data", "Delete", "Released")))
            .await;
        assert_omitted("marked for deletion");

        setup.remove("persistentvolume").await;
        let (manifests, notes) = setup.show(&volumes, 0);
        assert_contains(&notes, "persistentvolume disk: the PV no longer exists");
        assert_eq!(
            manifests[0]["spec"]["persistentVolumeReclaimPolicy"],
            "Retain"
        );
        let reference = &manifests[0]["spec"]["claimRef"];
        assert!(
            reference["name"] == "data" && reference["uid"].is_null(),
            "{reference}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_named_object_goes_back_by_exactly_one_edit() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let mut object = owned_by("namespaces/shop");
        for value in ["v1", "v2", "v3", "v4", "v5", "bad"] {
            object["data"] = json!(value);
            setup.store("configmaps/shop/a", object.clone()).await;
        }
        object["status"] = json!("later");
        setup.store("configmaps/shop/a", object).await;

        assert_eq!(setup.show("cm/a -n shop", 0).0[0]["data"], "v5");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_would_defeat_a_restore_is_reported() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        let parcel = "example.com/parcels/shop/parcel";
        setup.store_claim("old", "disk").await;
        setup.store(parcel, json!({})).await;
        let selection = format!("prefix=/registry/ --at={}", setup.revision().await);
        let notes = || setup.show(&selection, 0).1;

        // The PVC has been restored already.
        setup.remove(PVC).await;
        setup.store_claim("new", "disk").await;
        assert!(!notes().contains("check"), "{}", notes());

        setup.store_claim("new", "empty").await;
        assert_contains(&notes(), "shop/data: a new PVC with this name");

        setup.store(parcel, terminating(json!({}))).await;
        assert_contains(&notes(), "shop/parcel: the cluster is still deleting it");

        let finished = json!({"status": {"phase": "Completed"}});
        setup.store("example.com/restores/shop/old", finished).await;
        let large = json!({"data": {"file": "x".repeat(300_000)}});
        let revision = setup.store("configmaps/shop/large", large).await;
        let (_, notes) = setup.show(&format!("prefix=/registry/ --at={revision}"), 3);
        assert_contains(&notes, "shop/old: printed without its status");
        assert_contains(&notes, "shop/large: too large");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_or_edited_object_is_not_mistaken_for_the_old_one() {
    with_test_timeout(async {
        let setup = ArchiveFixture::new().await;
        setup.store_claim("old", "disk").await;
        let deletion = setup.remove(PVC).await;
        setup.store_claim("new", "").await;
        let managers = json!([{"manager": "kube-controller-manager"}]);
        let metadata = json!({"uid": "new", "managedFields": managers});
        let bound = json!({"metadata": metadata, "spec": {"volumeName": "empty"}});
        setup.store(PVC, bound).await;
        let good = setup
            .store("configmaps/shop/a", json!({"data": "good"}))
            .await;
        setup
            .store("configmaps/shop/a", json!({"data": "bad"}))
            .await;

        let (manifests, notes) = setup.show("pvc/data -n shop", 0);
        assert_eq!(manifests[0]["spec"]["volumeName"], "disk");
        assert_contains(&notes, &format!("revision {deletion}"));

        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("now.db").display().to_string();
        setup.ctl(&["snapshot", "save", &file]);

        let (_, notes) = setup.show(&format!("pvc/data -n shop --from={file}"), 1);
        assert_contains(&notes, &format!("--at={} selects", deletion - 1));
        let (_, notes) = setup.show(&format!("cm/a -n shop --from={file}"), 0);
        assert_contains(&notes, &format!("--at={good} selects the version before"));
    })
    .await;
}
