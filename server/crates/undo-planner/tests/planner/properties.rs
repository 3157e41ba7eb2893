//! Random accidents and undos. Each undo is stopped after every write, and a model of Kubernetes'
//! controllers then acts on what it left.

use std::collections::{BTreeMap, BTreeSet};

use metastore_undo_planner::Action;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use super::*;

/// Each object can be owned by one that comes earlier in this list.
const PATHS: [&str; 13] = [
    "tenants/a",
    "tenants/b",
    NAMESPACE,
    "deployments/shop/operator",
    "configmaps/shop/settings",
    "statefulsets/shop/db",
    "jobs/shop/once",
    "services/specs/shop/a",
    "services/specs/shop/b",
    "persistentvolumeclaims/shop/data-db-0",
    "persistentvolumeclaims/shop/data-db-1",
    "persistentvolumeclaims/shop/other",
    "configmaps/shop/leaf",
];

type Objects = BTreeMap<String, Value>;

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

/// Creates or edits an object, and gives a new claim a volume.
fn put(random: &mut StdRng, objects: &mut Objects, path: &str) {
    let is_new = !objects.contains_key(path);
    let mut object = objects
        .get(path)
        .cloned()
        .unwrap_or_else(|| json!({"metadata": {"uid": format!("uid-{}", random.random::<u32>())}}));
    object["metadata"]["labels"] = json!({"value": random.random_range(0..3).to_string()});

    let earlier = PATHS.iter().take_while(|other| **other != path);
    let owners: Vec<_> = earlier
        .filter(|owner| {
            objects.contains_key(**owner)
                && (path.contains("/shop/") || owner.starts_with("tenants"))
        })
        .collect();
    if let Some(owner) = owners.choose(random).filter(|_| random.random_bool(0.5)) {
        let uid = &objects[**owner]["metadata"]["uid"];
        object["metadata"]["ownerReferences"] = json!([{"name": name(owner), "uid": uid}]);
    }

    match path.split('/').next().unwrap() {
        "statefulsets" => {
            let mut policy = || *["Retain", "Delete"].choose(random).unwrap();
            let policy = json!({"whenScaled": policy(), "whenDeleted": policy()});
            object["spec"] = json!({
                "replicas": random.random_range(0..3),
                "persistentVolumeClaimRetentionPolicy": policy,
                "volumeClaimTemplates": [{"metadata": {"name": "data"}}],
            });
        }
        "jobs" if random.random_bool(0.5) => {
            object["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        }
        "services" => {
            let is_free = |port: &u32| {
                objects
                    .values()
                    .all(|other| other["spec"]["ports"][0]["nodePort"] != *port)
            };
            let free: Vec<_> = (30000..30003).filter(is_free).collect();
            object["spec"] = json!({"ports": [{"nodePort": free.choose(random)}]});
        }
        "persistentvolumeclaims" if is_new => {
            let uid = object["metadata"]["uid"].as_str().unwrap().to_owned();
            let claim = json!({"namespace": "shop", "name": name(path), "uid": uid});
            let policy = ["Retain", "Delete", "Delete"].choose(random);
            let spec = json!({"claimRef": claim, "persistentVolumeReclaimPolicy": policy});
            objects.insert(format!("persistentvolumes/{uid}"), json!({"spec": spec}));
            object["spec"] = json!({"volumeName": uid});
        }
        _ => {}
    }
    objects.insert(path.to_owned(), object);
}

fn random_world(random: &mut StdRng) -> World {
    let mut past = Objects::new();
    for path in PATHS {
        if path == NAMESPACE || random.random_bool(0.8) {
            put(random, &mut past, path);
        }
    }

    let mut current = past.clone();
    if random.random_bool(0.2) {
        current.clear();
    }
    for _ in 0..random.random_range(0..12) {
        let paths: Vec<_> = current.keys().cloned().collect();
        match (random.random_range(0..5), paths.choose(random)) {
            (0 | 1, Some(path)) => drop(current.remove(path)),
            (2, Some(path)) => {
                drop(current.insert(path.clone(), terminating(current[path].clone())))
            }
            _ => {
                let path = PATHS.choose(random).unwrap();
                put(random, &mut current, path);
            }
        }
    }

    let world = past
        .into_iter()
        .fold(World::default(), |world, (path, old)| {
            world.deleted(&path, old)
        });
    current
        .into_iter()
        .fold(world, |world, (path, live)| world.added(&path, live))
}

/// Runs the controllers until nothing changes. Returns the objects that remain.
fn run_controllers(state: &State, scales_down: bool) -> Objects {
    let mut objects: Objects = state
        .values()
        .map(|pair| (path(&pair.key).to_owned(), decode(pair)))
        .collect();
    let set = objects
        .get("statefulsets/shop/db")
        .cloned()
        .unwrap_or_default();
    let policy = &set["spec"]["persistentVolumeClaimRetentionPolicy"];

    loop {
        let exists = |uid: &Value| {
            objects
                .values()
                .any(|object| object["metadata"]["uid"] == *uid)
        };
        let is_deleted = |(path, object): &(&String, &Value)| {
            let (metadata, spec) = (&object["metadata"], &object["spec"]);
            let ordinal = path.strip_prefix("persistentvolumeclaims/shop/data-db-");
            let is_surplus =
                |ordinal: &str| ordinal.parse().ok() >= set["spec"]["replicas"].as_u64();
            !metadata["deletionTimestamp"].is_null()
                || metadata["ownerReferences"][0]
                    .get("uid")
                    .is_some_and(|uid| !exists(uid))
                || path.contains("/shop/")
                    && state.contains_key(&key(NAMESPACE))
                    && !objects.contains_key(NAMESPACE)
                || spec["persistentVolumeReclaimPolicy"] == "Delete"
                    && !exists(&spec["claimRef"]["uid"])
                || scales_down
                    && policy["whenScaled"] == "Delete"
                    && ordinal.is_some_and(is_surplus)
        };

        let Some(path) = objects
            .iter()
            .find(is_deleted)
            .map(|(path, _)| path.clone())
        else {
            return objects;
        };
        objects.remove(&path);
    }
}

/// Returns the volumes with the policy `Delete` whose claims the controllers would delete.
fn lost_disks(state: &State) -> BTreeSet<Bytes> {
    let remaining = run_controllers(state, true);
    let is_lost = |pair: &&KeyValue| {
        let spec = &decode(pair)["spec"];
        spec["persistentVolumeReclaimPolicy"] == "Delete"
            && remaining
                .values()
                .all(|object| object["metadata"]["uid"] != spec["claimRef"]["uid"])
    };
    state
        .values()
        .filter(is_lost)
        .map(|pair| pair.key.clone())
        .collect()
}

fn apply(state: &mut State, write: &Write) {
    assert_eq!(
        state.get(write.key()),
        write.current.as_ref(),
        "a key is written twice"
    );
    match &write.target {
        Some(pair) => state.insert(pair.key.clone(), pair.clone()),
        None => state.remove(write.key()),
    };
}

fn check_write(write: &Write) {
    let Some(target) = write.target.as_ref().map(decode) else {
        return;
    };
    assert_ne!(target["spec"]["persistentVolumeReclaimPolicy"], "Delete");

    if write.action == Action::Change {
        let live = decode(write.current.as_ref().unwrap());
        for field in [
            "/status",
            "/metadata/uid",
            "/metadata/ownerReferences",
            "/metadata/deletionTimestamp",
        ] {
            assert_eq!(
                target.pointer(field),
                live.pointer(field),
                "{field} of {}",
                write.item
            );
        }
    } else {
        assert!(
            target["metadata"]["deletionTimestamp"].is_null(),
            "{} is terminating",
            write.item
        );
        assert!(
            target["kind"] != "job" || !target["status"].is_null(),
            "a Job runs again"
        );
    }
}

#[test]
fn an_undo_is_safe_wherever_it_stops() {
    let everything = "--exact --allow-delete=claims,volumes,namespaces,finalizers";
    let mut actions = Vec::new();
    for seed in metastore_mutations::seeds(500).with_regressions(&[6138871199614561513]) {
        let random = &mut StdRng::seed_from_u64(seed);
        let world = random_world(random);
        let mode = *["", "--overwrite", "--exact", everything, everything]
            .choose(random)
            .unwrap();
        let filter = ["", "", "--without=pv", "--without=pvc", "-l value!=0"]
            .choose(random)
            .unwrap();
        let unconfirmed = PATHS.choose(random).filter(|_| random.random_bool(0.3));
        let is_confirmed = |write: &Write| Some(&path(write.key())) != unconfirmed;
        let flags = format!("{mode} {filter} --with-unchecked");
        let plan = world.plan_with(&flags, &VolumeHistory::default(), &is_confirmed);

        let (mut state, lost_anyway) = (world.current.clone(), lost_disks(&world.current));
        for write in &plan.writes {
            check_write(write);
            apply(&mut state, write);
            actions.push(write.action);

            let context = || format!("after {:?} {} with {flags}", write.action, write.item);
            assert!(
                lost_disks(&state).is_subset(&lost_anyway),
                "a disk is lost {}",
                context()
            );
            let ports = state
                .values()
                .filter_map(|pair| decode(pair)["spec"]["ports"][0]["nodePort"].as_u64());
            let ports: Vec<_> = ports.collect();
            assert_eq!(
                BTreeSet::from_iter(&ports).len(),
                ports.len(),
                "a port is shared {}",
                context()
            );
        }

        // After the last write, no controller deletes a restored object, except by scaling down.
        let remaining = run_controllers(&state, false);
        for write in &plan.writes {
            let (path, is_restored) = (
                path(write.key()),
                matches!(write.action, Action::Create | Action::Replace),
            );
            assert!(
                !is_restored || remaining.contains_key(path),
                "{path} is deleted again"
            );
        }
    }

    for action in [
        Action::Create,
        Action::Change,
        Action::Replace,
        Action::Delete,
    ] {
        assert!(actions.contains(&action), "no plan has {action:?}");
    }
}
