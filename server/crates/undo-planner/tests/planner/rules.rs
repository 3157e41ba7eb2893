//! One table for each group of rules. A row has a world, flags, the writes and the skipped keys.

use metastore_undo_planner::reason::*;

use super::*;

const SET: &str = "statefulsets/shop/db";
const SECRET: &str = "secrets/shop/password";
const CRD: &str = "apiextensions.k8s.io/customresourcedefinitions/widgets.example.com";
const WIDGET: &str = "example.com/widgets/shop/one";
const EVERYTHING: &str = "--exact --allow-delete=claims,volumes,namespaces,crds,nodes,finalizers";

#[track_caller]
fn assert_plan(plan: Plan, writes: &[(&str, &str)], skipped: &[(&str, Reason)]) {
    let actual: Vec<_> = plan
        .writes
        .iter()
        .map(|write| format!("{:?} {}", write.action, path(write.key())))
        .collect();
    let expected: Vec<_> = writes
        .iter()
        .map(|(action, path)| format!("{action} {path}"))
        .collect();

    let by_reason = plan.skipped.iter();
    let mut reasons: Vec<_> = by_reason
        .flat_map(|(reason, items)| items.iter().map(|item| (path(&item.key), *reason)))
        .collect();
    let mut skipped = skipped.to_vec();
    reasons.sort();
    skipped.sort();
    assert_eq!((actual, reasons), (expected, skipped));
}

#[track_caller]
fn row(world: &World, flags: &str, writes: &[(&str, &str)], skipped: &[(&str, Reason)]) {
    assert_plan(world.plan(flags), writes, skipped);
}

fn claim() -> Value {
    json!({"spec": {"volumeName": "disk"}})
}

fn volume(policy: &str, phase: &str) -> Value {
    let claim = json!({"namespace": "shop", "name": "data", "uid": PVC});
    json!({"spec": {"claimRef": claim, "persistentVolumeReclaimPolicy": policy}, "status": {"phase": phase}})
}

fn encrypted(key: &str, text: &str) -> Value {
    json!(format!("k8s:enc:aescbc:v1:{key}:{text}"))
}

fn crd(version: &str) -> Value {
    json!({"spec": {"versions": [{"name": version}]}, "status": {"storedVersions": [version]}})
}

fn recreated(mut object: Value) -> Value {
    object["metadata"]["uid"] = json!("new");
    object
}

#[test]
fn plain_keys() {
    let world = World::default()
        .deleted("app/deleted", json!("old"))
        .changed("app/changed", json!("old"), json!("new"))
        .added("app/added", json!("new"));
    let (create, change) = (("Create", "app/deleted"), ("Change", "app/changed"));
    row(&world, "", &[create], &[("app/changed", DIFFERS)]);
    row(&world, "--overwrite", &[change, create], &[]);
    row(
        &world,
        "--exact",
        &[change, create, ("Delete", "app/added")],
        &[],
    );
    assert!(!world.plan("--exact").needs_stopped_controllers());
}

#[test]
fn only_edits_are_reverted_beside_running_controllers() {
    let edit = World::shop().changed(SET, json!({"spec": 1}), json!({"spec": 2}));
    for (world, expected) in [
        (edit.clone(), false),
        (edit.clone().deleted(PVC, claim()), true),
        (
            edit.clone().changed(PVC, claim(), terminating(claim())),
            true,
        ),
        (edit.added("configmaps/shop/new", json!({})), true),
    ] {
        assert_eq!(
            world.plan("--exact").needs_stopped_controllers(),
            expected,
            "{world:?}"
        );
    }
}

#[test]
fn a_reverted_edit_keeps_what_controllers_own() {
    let old = json!({"metadata": {"generation": 1, "finalizers": ["old"]}, "spec": 1, "status": 1});
    let metadata = json!({"generation": 4, "finalizers": ["live"], "labels": {"team": "wrong"}});
    let live = owned_by(
        NAMESPACE,
        json!({"metadata": metadata, "spec": 2, "status": 2}),
    );
    let plan = World::shop()
        .changed(SET, old, live.clone())
        .plan("--overwrite");

    let target = decode(plan.writes[0].target.as_ref().unwrap());
    let owners = &live["metadata"]["ownerReferences"];
    let metadata =
        json!({"uid": SET, "generation": 5, "finalizers": ["live"], "ownerReferences": owners});
    assert_eq!(
        target,
        json!({"kind": "statefulset", "metadata": metadata, "spec": 1, "status": 2})
    );

    row(
        &World::shop().changed(SET, json!({"status": 1}), json!({"status": 2})),
        "--exact",
        &[],
        &[],
    );
    let versions = ["apps/v1", "apps/v2"].map(|version| json!({"apiVersion": version}));
    let world = World::shop().changed(SET, versions[0].clone(), versions[1].clone());
    row(&world, "--overwrite", &[], &[(SET, CANNOT_MERGE)]);
}

#[test]
fn volumes_are_retained_before_their_claims_are_written() {
    let bound = || volume("Delete", "Bound");
    let wiped = World::shop().deleted(PVC, claim()).deleted(PV, bound());
    row(&wiped, "", &[("Create", PV), ("Create", PVC)], &[]);
    let plan = wiped.plan("");
    let target = decode(plan.writes[0].target.as_ref().unwrap());
    assert_eq!(target["spec"], volume("Retain", "Bound")["spec"]);
    assert!(plan.policy_commands[&key(PV)].starts_with("kubectl patch persistentvolumes disk "));

    // Setting the policy back would delete the disk of a volume without a claim.
    assert!(wiped.plan("--only=pv").policy_commands.is_empty());

    let lost_claim = World::shop().deleted(PVC, claim()).kept(PV, bound());
    row(
        &lost_claim,
        "--without=pv",
        &[("Change", PV), ("Create", PVC)],
        &[],
    );
    let newer = World::shop().added(PVC, claim()).added(PV, bound());
    row(
        &newer,
        &format!("{EVERYTHING} --without=pv"),
        &[("Change", PV), ("Delete", PVC)],
        &[],
    );
    row(&newer, EVERYTHING, &[("Delete", PV), ("Delete", PVC)], &[]);
    row(
        &newer,
        &format!("{EVERYTHING} --only=pv"),
        &[],
        &[(PV, STILL_CLAIMED)],
    );

    let released =
        World::shop()
            .deleted(PVC, claim())
            .changed(PV, bound(), volume("Delete", "Released"));
    row(
        &released,
        "",
        &[("Change", PV), ("Create", PVC)],
        &[(PV, RECLAIMED)],
    );
    let retained = World::shop().changed(PV, bound(), volume("Retain", "Bound"));
    row(&retained, "--overwrite", &[], &[(PV, KEEPS_RETAIN)]);
    let unreadable = World::shop()
        .deleted(PVC, claim())
        .kept(PV, encrypted("key", ""));
    row(
        &unreadable,
        "--with-unchecked --trust-encryption-keys",
        &[],
        &[(PVC, ENCRYPTED)],
    );
    let unbound = World::shop().changed(PVC, json!({}), claim());
    row(&unbound, "--overwrite", &[], &[(PVC, IRREVERSIBLE)]);
    let taken = World::shop()
        .deleted(PVC, recreated(claim()))
        .kept(PV, bound());
    row(&taken, "", &[], &[(PVC, VOLUME_TAKEN)]);
    let reserved = json!({"spec": {"claimRef": {"namespace": "shop", "name": "other"}}});
    row(
        &World::shop().deleted(PVC, claim()).kept(PV, reserved),
        "",
        &[],
        &[(PVC, VOLUME_TAKEN)],
    );
}

#[test]
fn a_volume_is_restored_only_if_the_history_shows_that_its_data_exists() {
    let world = World::shop().deleted(PV, volume("Retain", "Bound"));
    let (released, saved) = (volume("Delete", "Released"), volume("Retain", "Released"));
    for (versions, is_complete, reason) in [
        (vec![], true, None),
        (vec![], false, Some(MAYBE_RECLAIMED)),
        (vec![volume("Delete", "Bound")], false, None),
        (vec![saved.clone(), released.clone()], true, Some(RECLAIMED)),
        (vec![released, saved], true, Some(MAYBE_RECLAIMED)),
        (
            vec![terminating(volume("Delete", "Bound"))],
            true,
            Some(MAYBE_RECLAIMED),
        ),
    ] {
        let mut history = VolumeHistory::default();
        history.is_complete = is_complete;
        for (index, version) in versions.iter().enumerate() {
            let pair = KeyValue {
                key: key(PV),
                value: encode(PV, version.clone()),
                ..Default::default()
            };
            history.observe(
                &Registry::new("/registry"),
                &pair,
                index + 1 == versions.len(),
            );
        }

        let skipped = world.plan_with("", &history, &|_| true).skipped;
        assert_eq!(skipped.into_keys().next(), reason, "{versions:?}");
        let forced = world.plan_with("--with-unchecked", &history, &|_| true);
        assert_eq!(
            forced.writes.is_empty(),
            reason == Some(RECLAIMED),
            "{versions:?}"
        );
    }
}

#[test]
fn a_stateful_set_does_not_delete_claims() {
    let set = |replicas: u32| {
        let (policy, templates) = (
            json!({"whenScaled": "Delete"}),
            json!([{"metadata": {"name": "data"}}]),
        );
        json!({"spec": {"replicas": replicas, "persistentVolumeClaimRetentionPolicy": policy, "volumeClaimTemplates": templates}})
    };
    let world = World::shop().changed(SET, set(1), set(2));
    row(&world, "--overwrite", &[("Change", SET)], &[]);
    let world = world.added("persistentvolumeclaims/shop/data-db-1", json!({}));
    row(&world, "--overwrite", &[], &[(SET, WOULD_SCALE_DOWN)]);

    let pod =
        json!({"metadata": {"ownerReferences": [{"kind": "Pod", "name": "db-1", "uid": "pod"}]}});
    for (name, reason) in [("data-db-1", SCALED_DOWN), ("db-1-scratch", OWNED_BY_POD)] {
        let path = format!("persistentvolumeclaims/shop/{name}");
        row(
            &World::shop().deleted(&path, pod.clone()),
            "",
            &[],
            &[(&path, reason)],
        );
    }
}

#[test]
fn data_comes_before_workloads_and_owners_before_other_dependents() {
    let (revision, map) = ("controllerrevisions/shop/db-1", "configmaps/shop/settings");
    let world = World::default()
        .deleted(NAMESPACE, owned_by("tenants/a", json!({})))
        .deleted("tenants/a", json!({}))
        .deleted(CRD, crd("v1"))
        .deleted(WIDGET, json!({"apiVersion": "example.com/v1"}))
        .deleted(SET, owned_by(WIDGET, json!({})))
        .deleted(revision, owned_by(SET, json!({})))
        .deleted(map, owned_by(WIDGET, json!({})))
        .deleted(PVC, owned_by(SET, claim()))
        .deleted(PV, volume("Delete", "Bound"));
    let order = [
        PV,
        CRD,
        "tenants/a",
        NAMESPACE,
        PVC,
        map,
        WIDGET,
        SET,
        revision,
    ];
    row(&world, "", &order.map(|path| ("Create", path)), &[]);

    // What depends on an unconfirmed write is dropped with it.
    let mut history = VolumeHistory::default();
    history.is_complete = true;
    let plan = world.plan_with("", &history, &|write| path(write.key()) != SET);
    let order = [PV, CRD, "tenants/a", NAMESPACE, map, WIDGET].map(|path| ("Create", path));
    assert_plan(
        plan,
        &order,
        &[(SET, UNCONFIRMED), (PVC, NO_OWNER), (revision, NO_OWNER)],
    );
}

#[test]
fn the_garbage_collector_gets_nothing_to_delete() {
    let (dependent, pod) = (|| owned_by(SET, claim()), "pods/shop/db-0");
    row(
        &World::shop().deleted(PVC, dependent()),
        "",
        &[],
        &[(PVC, NO_OWNER)],
    );
    let doomed = World::shop()
        .kept(SET, owned_by(WIDGET, json!({})))
        .deleted(PVC, dependent());
    row(&doomed, "", &[], &[(PVC, NO_OWNER)]);
    let copy = World::shop().changed(SET, json!({}), recreated(json!({})));
    row(&copy, "", &[], &[(SET, RECREATED)]);
    row(
        &copy.deleted(PVC, dependent()),
        "",
        &[],
        &[(SET, REPLACED), (PVC, NO_OWNER)],
    );

    let newer = World::shop()
        .added(SET, json!({}))
        .added(pod, owned_by(SET, json!({})));
    row(&newer, "--exact", &[("Delete", SET)], &[(pod, TRANSIENT)]);
    let skipped = [(SET, HAS_DEPENDENTS), (pod, TRANSIENT)];
    row(
        &newer.clone().kept(PVC, owned_by(pod, claim())),
        "--exact",
        &[],
        &skipped,
    );
    let adopted = newer.changed(PVC, claim(), dependent());
    row(&adopted, "--exact", &[], &skipped);

    let world = World::shop()
        .added(WIDGET, json!({}))
        .added(SECRET, encrypted("key", ""));
    row(
        &world,
        "--exact --without=secrets",
        &[],
        &[(WIDGET, MAY_HAVE_DEPENDENTS)],
    );
    row(
        &world,
        EVERYTHING,
        &[("Delete", WIDGET), ("Delete", SECRET)],
        &[],
    );
}

#[test]
fn stored_versions_stay_true_after_a_storage_migration() {
    let crd = |storage: &str| {
        let versions = ["v1", "v2"].map(|name| json!({"name": name, "storage": name == storage}));
        json!({"spec": {"versions": versions}, "status": {"storedVersions": [storage]}})
    };
    let world = World::shop().changed(CRD, crd("v1"), crd("v2"));
    let world = world.deleted(WIDGET, json!({"apiVersion": "example.com/v1"}));
    row(
        &world,
        "--overwrite",
        &[],
        &[(CRD, VERSION_NOT_STORED), (WIDGET, VERSION_NOT_STORED)],
    );
}

#[test]
fn a_cancelled_deletion_reports_what_it_may_still_take() {
    let world = World::default()
        .changed(NAMESPACE, json!({}), terminating(json!({})))
        .changed(SECRET, encrypted("key", "old"), encrypted("key", "new"))
        .added(SET, json!({}));
    let skipped = [(SECRET, MAYBE_TERMINATING), (SET, NEWER_THAN_DELETION)];
    row(&world, "", &[("Create", NAMESPACE)], &skipped);
}

#[test]
fn no_flag_restores_a_volume_that_vanished_during_the_undo() {
    let world = World::shop().deleted(PV, volume("Delete", "Bound"));
    let mut history = VolumeHistory::default();
    history.observe_disappearance(&Registry::new("/registry"), &world.past[&key(PV)]);
    assert_plan(
        world.plan_with("--with-unchecked", &history, &|_| true),
        &[],
        &[(PV, UNCONFIRMED)],
    );
}

#[test]
fn namespaces_and_crds_enclose_their_objects() {
    let widget = || json!({"apiVersion": "example.com/v1"});
    row(
        &World::default().deleted(SET, json!({})),
        "",
        &[],
        &[(SET, NO_NAMESPACE)],
    );
    row(
        &World::shop().deleted(WIDGET, widget()),
        "",
        &[],
        &[(WIDGET, NO_CRD)],
    );
    let upgraded = World::shop()
        .changed(CRD, crd("v1"), crd("v2"))
        .deleted(WIDGET, widget());
    row(
        &upgraded,
        "",
        &[],
        &[(CRD, DIFFERS), (WIDGET, VERSION_REMOVED)],
    );
    row(
        &upgraded,
        "--overwrite",
        &[],
        &[(CRD, VERSION_IN_USE), (WIDGET, VERSION_NOT_STORED)],
    );

    let leaving = World::default().changed(NAMESPACE, json!({}), terminating(json!({})));
    assert!(leaving.plan("").cancels_deletion);
    row(
        &World::shop().deleted(SET, terminating(json!({}))),
        "",
        &[],
        &[(SET, WAS_TERMINATING)],
    );

    let account = "serviceaccounts/shop/default";
    let newer = World::default()
        .added(NAMESPACE, json!({}))
        .added(account, json!({}));
    let flags = format!("{EVERYTHING} --only=namespaces");
    row(
        &newer,
        &flags,
        &[("Delete", account), ("Delete", NAMESPACE)],
        &[],
    );
    row(
        &newer.added(SET, json!({})),
        &flags,
        &[],
        &[(NAMESPACE, NOT_EMPTY)],
    );
}

#[test]
fn no_allocation_is_duplicated() {
    let device = json!({"results": [{"driver": "gpu", "pool": "a", "device": "0"}]});
    for (resource, object) in [
        (
            "services/specs/shop",
            json!({"spec": {"clusterIPs": ["10.0.0.1"]}}),
        ),
        (
            "services/specs/shop",
            json!({"spec": {"ports": [{"nodePort": 30001}]}}),
        ),
        (
            "services/specs/shop",
            json!({"spec": {"healthCheckNodePort": 30001}}),
        ),
        ("minions", json!({"spec": {"podCIDR": "10.1.0.0/24"}})),
        (
            "persistentvolumes",
            json!({"spec": {"csi": {"driver": "a", "volumeHandle": "b"}}}),
        ),
        (
            "persistentvolumes",
            json!({"spec": {"nfs": {"server": "a", "path": "/b"}}}),
        ),
        (
            "resourceclaims/shop",
            json!({"status": {"allocation": {"devices": device}}}),
        ),
    ] {
        let [old, new] = ["old", "new"].map(|name| format!("{resource}/{name}"));
        let world = World::shop().deleted(&old, object.clone());
        row(&world, "", &[("Create", &old)], &[]);
        row(
            &world.clone().added(&new, object),
            EVERYTHING,
            &[("Delete", &new)],
            &[(&old, ALLOCATED)],
        );
        let unreadable = world.added(&new, encrypted("key", ""));
        row(
            &unreadable,
            "--trust-encryption-keys",
            &[],
            &[(&old, ENCRYPTED)],
        );
    }

    let service = "services/specs/shop/front";
    let world = World::shop().deleted(service, json!({"spec": {"clusterIP": "10.0.0.1"}}));
    assert_eq!(
        world.plan("").writes[0].guards,
        [(key("ipaddresses/10.0.0.1"), 0)]
    );
    let address = json!({"spec": {"parentRef": {"namespace": "shop", "name": "other"}}});
    row(
        &world.added("ipaddresses/10.0.0.1", address),
        "",
        &[],
        &[(service, ALLOCATED)],
    );
}

#[test]
fn runtime_state_and_unfinished_jobs_are_restored_only_on_request() {
    let (job, pod, lease) = (
        "jobs/shop/once",
        "pods/shop/bare",
        "leases/kube-system/kube-controller-manager",
    );
    let finished = json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}});
    row(
        &World::shop().deleted(job, finished),
        "",
        &[("Create", job)],
        &[],
    );

    let world = World::shop()
        .deleted(job, json!({}))
        .deleted(pod, json!({}))
        .deleted(lease, json!({}));
    row(
        &world,
        "",
        &[],
        &[(job, UNFINISHED_JOB), (pod, BARE_POD), (lease, TRANSIENT)],
    );
    row(
        &world,
        "--with=jobs,pods,leases",
        &[("Create", job), ("Create", pod)],
        &[(lease, TRANSIENT)],
    );
}

#[test]
fn a_webhook_that_fails_closed_needs_a_ready_backend() {
    let (hook, service) = (
        "validatingwebhookconfigurations/policy",
        "services/specs/shop/hook",
    );
    let client = json!({"service": {"namespace": "shop", "name": "hook"}});
    for (policy, is_ready, is_written) in [
        ("Fail", false, false),
        ("Fail", true, true),
        ("Ignore", false, true),
    ] {
        let labels = json!({"kubernetes.io/service-name": "hook"});
        let slice = json!({"metadata": {"labels": labels}, "endpoints": [{"conditions": {"ready": is_ready}}]});
        let world = World::shop()
            .deleted(
                hook,
                json!({"webhooks": [{"failurePolicy": policy, "clientConfig": client}]}),
            )
            .kept(service, json!({}))
            .kept("endpointslices/shop/hook-1", slice);

        if is_written {
            row(&world, "", &[("Create", hook)], &[]);
            assert!(world.plan("").writes[0].item.controls_access);
        } else {
            row(&world, "", &[], &[(hook, NO_BACKEND)]);
        }
    }
}

#[test]
fn only_a_current_value_proves_an_encoding() {
    let kms = |key: &str| json!(format!("k8s:enc:kms:v2:vault:\n\x03a:b\x12\x03{key}"));
    let kms_v1 = json!("k8s:enc:kms:v1:vault:text");
    for (old, other, reason) in [
        (encrypted("old", "a"), Some(encrypted("old", "b")), None),
        (
            encrypted("old", "a"),
            Some(encrypted("new", "b")),
            Some(UNKNOWN_ENCRYPTION_KEY),
        ),
        (encrypted("old", "a"), None, Some(UNKNOWN_ENCRYPTION_KEY)),
        (kms("old"), Some(kms("old")), None),
        (kms("old"), Some(kms("new")), Some(UNKNOWN_ENCRYPTION_KEY)),
        (kms_v1.clone(), Some(kms_v1), Some(UNKNOWN_ENCRYPTION_KEY)),
        (json!({}), Some(json!({})), None),
        (json!({}), Some(encrypted("new", "b")), Some(NOT_ENCRYPTED)),
        (json!({}), None, Some(NOT_ENCRYPTED)),
    ] {
        let mut world = World::shop().deleted(SECRET, old);
        if let Some(other) = other {
            world = world.added("secrets/shop/other", other);
        }
        assert_eq!(
            world.plan("").skipped.into_keys().next(),
            reason,
            "{world:?}"
        );
        row(
            &world,
            "--trust-encryption-keys",
            &[("Create", SECRET)],
            &[],
        );
    }

    let beta = World::shop().deleted(SET, json!({"apiVersion": "apps/v1beta1"}));
    row(&beta, "", &[], &[(SET, UNKNOWN_FORMAT)]);
    row(&beta, "--with-unchecked", &[("Create", SET)], &[]);
    row(
        &World::shop().deleted(SET, json!("\0k8s\0\0\0\0\0{}")),
        "",
        &[],
        &[(SET, UNDECODABLE)],
    );
}

#[test]
fn encrypted_objects_that_must_be_checked_are_never_written() {
    let (trust, force) = (
        "--trust-encryption-keys",
        "--trust-encryption-keys --with-unchecked",
    );
    for path in [
        "namespaces/other",
        SET,
        PVC,
        PV,
        "jobs/shop/once",
        "services/specs/shop/front",
    ] {
        row(
            &World::shop().deleted(path, encrypted("key", "")),
            force,
            &[],
            &[(path, ENCRYPTED)],
        );
    }

    let world = World::shop()
        .kept(CRD, crd("v1"))
        .deleted(WIDGET, encrypted("key", ""));
    row(&world, trust, &[], &[(WIDGET, UNCHECKED)]);
    row(&world, force, &[("Create", WIDGET)], &[]);

    let mut world = World::shop().deleted(SECRET, encrypted("key", ""));
    assert!(world.plan(trust).warnings.is_empty());
    world.past.get_mut(&key(SECRET)).unwrap().version = 2;
    let warned = world.plan(trust).warnings.into_values().next().unwrap();
    assert_eq!(warned[0].to_string(), "Secret shop/password (--at=1)");
}

#[test]
fn every_volume_of_a_namespace_that_is_written_to_is_retained() {
    let shop = World::shop()
        .kept(PVC, claim())
        .kept(PV, volume("Delete", "Bound"));
    let edit = |world: &World, path| {
        world
            .clone()
            .changed(path, json!({"a": 1}), json!({"a": 2}))
    };
    for path in ["horizontalpodautoscalers/shop/db", "jobs/shop/once", WIDGET] {
        let shop = shop
            .clone()
            .kept(CRD, json!({"spec": {"versions": [{"name": ""}]}}));
        row(
            &edit(&shop, path),
            "--overwrite",
            &[("Change", PV), ("Change", path)],
            &[],
        );
    }
    for path in [SECRET, "deployments/other/front"] {
        let shop = shop.clone().kept("namespaces/other", json!({}));
        row(&edit(&shop, path), "--overwrite", &[("Change", path)], &[]);
    }

    let unreadable = shop.kept(PV, encrypted("key", ""));
    row(
        &edit(&unreadable, SET),
        "--overwrite",
        &[],
        &[(SET, ENCRYPTED)],
    );
}

#[test]
fn live_volumes_are_retained_before_the_controllers_stop() {
    let bound = || volume("Delete", "Bound");
    let leaving = World::default()
        .changed(NAMESPACE, json!({}), terminating(json!({})))
        .kept(PVC, claim());
    for live in [bound(), terminating(bound())] {
        let plan = leaving.clone().changed(PV, bound(), live.clone()).plan("");
        let [write] = &plan.urgent_writes[..] else {
            panic!("{plan:?}")
        };
        let mut expected = decode(write.current.as_ref().unwrap());
        expected["spec"]["persistentVolumeReclaimPolicy"] = json!("Retain");
        assert_eq!(decode(write.target.as_ref().unwrap()), expected);
        assert!(write.is_object && plan.policy_commands.contains_key(&key(PV)));
    }
    assert!(
        leaving
            .deleted(PV, bound())
            .plan("")
            .urgent_writes
            .is_empty()
    );
}

#[test]
fn a_cancelled_deletion_keeps_newer_edits() {
    let old = json!({"metadata": {"generation": 1}, "spec": 1, "status": 1});
    let finalizers = ["live", "foregroundDeletion"];
    let metadata =
        json!({"generation": 4, "finalizers": finalizers, "deletionGracePeriodSeconds": 0});
    let live = terminating(json!({"metadata": metadata, "spec": 2, "status": 2}));
    for (path, flags, spec, status) in [
        (SET, "", 2, 2),
        (SET, "--overwrite", 1, 2),
        (NAMESPACE, "", 1, 1),
    ] {
        let plan = World::shop()
            .changed(path, old.clone(), live.clone())
            .plan(flags);
        let target = decode(plan.writes[0].target.as_ref().unwrap());
        assert_eq!(
            [&target["spec"], &target["status"]],
            [spec, status],
            "{path} {flags}"
        );
        assert_eq!(
            target["metadata"],
            json!({"uid": path, "generation": 5, "finalizers": ["live"]})
        );
    }

    let mut live = terminating(crd("v2"));
    live["status"]["conditions"] = json!([{"type": "Terminating", "status": "True"}]);
    let plan = World::default().changed(CRD, crd("v1"), live).plan("");
    assert_eq!(
        decode(plan.writes[0].target.as_ref().unwrap())["status"],
        crd("v2")["status"]
    );
}

#[test]
fn only_with_lets_a_job_run_again() {
    let (job, cron) = ("jobs/shop/once", "cronjobs/shop/daily");
    let world = World::shop()
        .deleted(job, json!({}))
        .deleted(cron, json!({}));
    row(
        &world,
        "--only=jobs,cronjobs",
        &[],
        &[(job, UNFINISHED_JOB), (cron, REPEATS_RUN)],
    );
    row(
        &world,
        "--with=jobs,cronjobs",
        &[("Create", cron), ("Create", job)],
        &[],
    );
    let suspended = World::shop().deleted(cron, json!({"spec": {"suspend": true}}));
    row(&suspended, "", &[("Create", cron)], &[]);
}

#[test]
fn a_requested_revert_is_written_or_reported() {
    let world = World::shop().changed(SECRET, encrypted("key", "a"), encrypted("key", "b"));
    row(&world, "-l app=a", &[], &[]);
    row(&world, "--overwrite -l app=a", &[], &[(SECRET, NO_LABELS)]);
    row(&world, "--overwrite", &[], &[(SECRET, OLD_OWNERS)]);
    row(
        &world,
        "--overwrite --with-unchecked",
        &[("Change", SECRET)],
        &[],
    );
    let newer = World::shop().added(SECRET, encrypted("key", ""));
    row(&newer, "--exact -l app=a", &[], &[(SECRET, NO_LABELS)]);

    let pod = "pods/shop/bare";
    let world = World::shop().changed(pod, json!({"spec": 1}), json!({"spec": 2}));
    row(&world, "--overwrite", &[], &[(pod, BARE_POD)]);
}

#[test]
fn dependents_are_deleted_before_their_owners() {
    let (owner, pod) = ("deployments/shop/front", "pods/shop/front");
    let world = World::shop()
        .added(owner, json!({}))
        .added(pod, owned_by(owner, json!({})))
        .added(SECRET, owned_by(pod, json!({})));
    row(
        &world,
        "--exact",
        &[("Delete", SECRET), ("Delete", owner)],
        &[(pod, TRANSIENT)],
    );
}
