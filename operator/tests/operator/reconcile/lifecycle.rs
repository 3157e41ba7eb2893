//! Runs a cluster of fake members through its whole lifecycle, while the operator crashes after
//! each write and the API server hangs, restarts and rejects requests.

use super::members::{DB_IN_USE, DB_SIZE, QUOTA};
use super::*;
use futures::StreamExt;
use metastore_proto::etcdserverpb as pb;

/// A scenario must converge within this many reconciliation passes, including those that crash or
/// hit a fault.
const MAX_SCENARIO_PASSES: usize = 400;
/// Testing all crash points takes minutes, so they are split into this many shards. The seed picks
/// one shard per run.
const SHARDS: u64 = 24;

/// The number of clusters simulated concurrently. They mostly wait for I/O.
const CONCURRENT_RUNS: usize = 16;

/// An event, and the state that the operator must reach afterwards.
struct Scenario {
    title: &'static str,
    trigger: fn(&mut World),
    is_done: fn(&World) -> bool,
}

const LIFECYCLE: &[Scenario] = &[
    Scenario {
        title: "bootstrap one member",
        trigger: |world| {
            let spec = spec(world);
            spec["replicas"] = json!(1);
            spec["progressDeadline"] = json!("10m");
            spec["recovery"]["memberReplacement"]["maxPerHour"] = json!(100);
        },
        is_done: |world| has_voters(world, 1),
    },
    Scenario {
        title: "scale out to three",
        trigger: |world| spec(world)["replicas"] = json!(3),
        is_done: |world| has_voters(world, 3),
    },
    Scenario {
        title: "change the configuration",
        trigger: |world| spec(world)["config"] = json!({"logLevel": "warn"}),
        is_done: |world| has_voters(world, 3) && condition_is(world, "AllMembersUpdated", "True"),
    },
    Scenario {
        title: "lose a volume",
        trigger: |world| {
            let id = follower(world);
            world.lose_volume(id);
        },
        is_done: has_replaced_lost_volume,
    },
    Scenario {
        title: "raise a CORRUPT alarm",
        trigger: |world| {
            let id = follower(world);
            raise_alarm(world, pb::AlarmType::Corrupt, id);
        },
        is_done: |world| has_voters(world, 3) && world.state.alarms.is_empty(),
    },
    Scenario {
        title: "raise a NOSPACE alarm",
        trigger: |world| {
            for member in world.state.members.clone() {
                raise_alarm(world, pb::AlarmType::Nospace, member.id);
                world.state.db_sizes.insert(member.id, QUOTA);
            }
            world.state.revision += 1000;
        },
        is_done: |world| {
            let started = &world.object("configmaps/c-identity")["data"]["reclaimStartedAt"];
            world.state.alarms.is_empty()
                && world.state.compact_revision == world.state.revision
                && started.is_null()
                && is_defragmented(world)
        },
    },
    Scenario {
        title: "run tasks",
        trigger: |world| {
            for member in world.state.members.clone() {
                world.state.db_sizes.insert(member.id, DB_SIZE);
            }
            world.state.revision += 1000;
            let member = world.state.members[0].name.clone();
            for (name, task) in [
                ("a", json!({"defrag": {}})),
                ("b", json!({"compact": {"revision": 0}})),
                ("c", json!({"moveLeader": {"to": ""}})),
                ("d", json!({"verifyConsistency": {}})),
                ("e", json!({"replaceMember": {"member": member}})),
            ] {
                add_task(world, name, task);
            }
        },
        is_done: |world| {
            has_voters(world, 3)
                && world
                    .all("metastoretasks")
                    .all(|(_, task)| task["status"]["phase"] == "Succeeded")
        },
    },
    Scenario {
        title: "enable auth",
        trigger: |world| spec(world)["auth"] = json!({"enabled": true}),
        is_done: |world| world.state.auth.is_enabled,
    },
    Scenario {
        title: "restore in place",
        trigger: add_restore_task,
        is_done: |world| is_restored(world) && condition_is(world, "AllMembersUpdated", "True"),
    },
    Scenario {
        title: "disable auth",
        trigger: |world| spec(world)["auth"] = json!({"enabled": false}),
        is_done: |world| !world.state.auth.is_enabled,
    },
    Scenario {
        title: "change the cluster domain",
        trigger: |world| spec(world)["clusterDomain"] = json!("example"),
        is_done: |world| {
            let is_new = |member: &pb::Member| member.peer_ur_ls[0].ends_with(".svc.example:2380");
            has_voters(world, 3)
                && world.state.members.iter().all(is_new)
                && condition_is(world, "AllMembersUpdated", "True")
        },
    },
    Scenario {
        title: "scale in to one",
        trigger: |world| {
            spec(world)["replicas"] = json!(1);
        },
        is_done: |world| {
            // The earlier in-place restore kept the old members' PVCs and labelled them as retired.
            // Do not count those.
            let is_retired =
                |claim: &Value| !claim["metadata"]["labels"]["metastore.io/retired"].is_null();
            let claims = world.all("persistentvolumeclaims");
            has_voters(world, 1) && claims.filter(|(_, claim)| !is_retired(claim)).count() == 1
        },
    },
];

/// Bootstraps a cluster and scales it to three members.
pub(super) async fn three_member_cluster() -> Harness {
    let harness = Checkpoint::default().start(FaultInjector::default()).await;
    for scenario in &LIFECYCLE[..2] {
        scenario.begin(&harness);
        scenario.run(&harness, "no faults").await;
    }
    harness
}

/// Bumps the cluster's generation and reconciles until `is_done` holds and the operator is idle.
/// `title` describes what the test has just changed.
pub(super) async fn converge(harness: &Harness, title: &'static str, is_done: fn(&World) -> bool) {
    let scenario = Scenario {
        title,
        trigger: |_| {},
        is_done,
    };
    scenario.begin(harness);
    scenario.run(harness, "no faults").await;
}

pub(super) fn add_restore_task(world: &mut World) {
    world.state.restores += 1;
    let task = json!({"restoreInPlace": {
        "acceptDataLoss": "7777",
        "source": {"storeRef": {"name": "backups"}, "artifact": "n/c/1/a.db"},
    }});
    add_task(world, "f", task);
    world.object_mut("metastoretasks/f")["metadata"]["uid"] = json!("01234567-8");
}

pub(super) fn is_restored(world: &World) -> bool {
    has_voters(world, 3)
        && world.state.bootstraps == 1 + world.state.restores
        && world.object("metastoretasks/f")["status"]["phase"] == "Succeeded"
        && world.object("metastorebackups/c-01234567")["status"]["phase"] == "Succeeded"
}

pub(super) fn spec(world: &mut World) -> &mut Value {
    &mut world.object_mut("metastoreclusters/c")["spec"]
}

pub(super) fn has_voters(world: &World, count: usize) -> bool {
    let members = &world.state.members;
    members.len() == count
        && members
            .iter()
            .all(|member| !member.is_learner && world.is_running(member.id))
        && world.all("statefulsets").count() == count
}

pub(super) fn has_replaced_lost_volume(world: &World) -> bool {
    has_voters(world, 3) && world.all_claims_bound()
}

pub(super) fn condition_is(world: &World, kind: &str, status: &str) -> bool {
    let cluster = world.object("metastoreclusters/c");
    let mut conditions = cluster["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == status)
}

fn follower(world: &World) -> u64 {
    let mut members = world.state.members.iter();
    members
        .find(|member| member.id != world.state.leader)
        .unwrap()
        .id
}

fn raise_alarm(world: &mut World, kind: pb::AlarmType, member_id: u64) {
    world.state.alarms.push(pb::AlarmMember {
        member_id,
        alarm: kind as i32,
    });
}

fn is_defragmented(world: &World) -> bool {
    let db_sizes = &world.state.db_sizes;
    world
        .state
        .members
        .iter()
        .all(|member| db_sizes.get(&member.id) == Some(&DB_IN_USE))
}

impl Scenario {
    fn begin(&self, harness: &Harness) {
        let mut world = harness.world();
        (self.trigger)(&mut world);
        let cluster = world.object_mut("metastoreclusters/c");
        let generation = cluster["metadata"]["generation"].as_i64().unwrap();
        cluster["metadata"]["generation"] = json!(generation + 1);
        harness.server.simulate(&mut world);
    }

    /// Runs passes until the scenario is done and the operator is idle. `faults` describes the
    /// injected faults.
    async fn run(&self, harness: &Harness, faults: &str) {
        self.run_with(harness, faults, |_| {}).await;
    }

    /// Like `run`, but calls `before_pass` with the number of writes so far before each pass.
    async fn run_with(&self, harness: &Harness, faults: &str, mut before_pass: impl FnMut(usize)) {
        let server = &harness.server;
        server.changes.lock().clear();
        for _ in 0..MAX_SCENARIO_PASSES {
            let changes_before = server.changes.lock().len();
            before_pass(changes_before);
            let outcome = harness.try_pass().await;

            let world = server.world.lock();
            let violations = &world.state.violations;
            assert!(
                violations.is_empty(),
                "{}, {faults}: {violations:?}",
                self.title
            );

            let is_idle = server.changes.lock().len() == changes_before;
            if matches!(outcome, Some(Ok(_))) && is_idle && (self.is_done)(&world) {
                let bootstraps = 1 + world.state.restores;
                assert_eq!(
                    world.state.bootstraps, bootstraps,
                    "{}, {faults}",
                    self.title
                );
                return;
            }
        }

        let world = server.world.lock();
        panic!(
            "{}, {faults}: did not converge: {:#?}\n{:#?}\n{:#}",
            self.title,
            server.changes.lock(),
            world.state,
            world.object("metastoreclusters/c")["status"],
        );
    }
}

/// A saved state from which a scenario can be replayed.
#[derive(Clone, Default)]
struct Checkpoint {
    objects: BTreeMap<String, Value>,
    state: ClusterState,
}

impl Checkpoint {
    fn capture(harness: &Harness) -> Self {
        let world = harness.world();
        Self {
            objects: world.objects.clone(),
            state: world.state.clone(),
        }
    }

    async fn start(&self, faults: FaultInjector) -> Harness {
        let world = World {
            objects: self.objects.clone(),
            state: self.state.clone(),
            ..World::default()
        };
        let harness = Harness::new(Server {
            world: Mutex::new(world),
            faults: Mutex::new(faults),
            has_members: true,
            ..Server::default()
        })
        .await;
        harness.server.simulate(&mut harness.world());
        harness
    }
}

#[tokio::test]
async fn lifecycle_survives_a_crash_after_every_write() {
    let harness = Checkpoint::default().start(FaultInjector::default()).await;
    *harness.server.crash_policy.lock() = CrashPolicy::AfterEachWrite;
    for scenario in LIFECYCLE {
        scenario.begin(&harness);
        scenario.run(&harness, "crashing after every write").await;
    }
}

/// Samples the writes of each scenario. For each sampled write, replays the scenario and crashes
/// the operator right after that write.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn lifecycle_survives_a_crash_after_any_single_write() {
    let shards = SHARDS.div_ceil(metastore_tests::iteration_multiplier());
    let shard = metastore_tests::seed() % shards;
    let mut checkpoint = Checkpoint::default();
    let mut calls = Vec::new();

    for scenario in LIFECYCLE {
        let harness = checkpoint.start(FaultInjector::default()).await;
        scenario.begin(&harness);
        let mut checkpoints = Vec::new();
        let save_checkpoint = |changes| checkpoints.push((changes, Checkpoint::capture(&harness)));
        scenario
            .run_with(&harness, "no faults", save_checkpoint)
            .await;

        let changes = harness.server.changes.lock().clone();
        let is_in_shard = |(index, _): &(usize, &String)| *index as u64 % shards == shard;
        futures::stream::iter(changes.iter().enumerate().filter(is_in_shard))
            .for_each_concurrent(CONCURRENT_RUNS, |(index, call)| {
                // The passes before the crash are deterministic, so resume from a checkpoint.
                let mut before = checkpoints.iter().rev();
                let (offset, checkpoint) = before.find(|(offset, _)| *offset <= index).unwrap();
                async move {
                    let harness = checkpoint.start(FaultInjector::default()).await;
                    *harness.server.crash_policy.lock() = CrashPolicy::AfterWrite(index - offset);
                    let faults = format!("crashing after {call}");
                    scenario.run(&harness, &faults).await;
                }
            })
            .await;

        calls.extend(changes);
        checkpoint = Checkpoint::capture(&harness);
    }

    for method in [
        "MemberAdd",
        "MemberPromote",
        "MemberRemove",
        "MemberUpdate",
        "MoveLeader",
        "Defragment",
        "Alarm",
        "Compact",
        "UserAdd",
        "RoleAdd",
        "UserGrantRole",
        "AuthEnable",
        "AuthDisable",
    ] {
        let is_call = |call: &String| call.starts_with(&format!("{method} of "));
        assert!(
            calls.iter().any(is_call),
            "the operator never called {method}: {calls:#?}"
        );
    }
}

#[tokio::test]
async fn lifecycle_survives_api_server_faults() {
    for seed in metastore_tests::seeds(1) {
        let harness = Checkpoint::default()
            .start(FaultInjector::seeded(seed))
            .await;
        for scenario in LIFECYCLE {
            scenario.begin(&harness);
            scenario.run(&harness, &format!("SEED={seed}")).await;
        }
    }
}

#[tokio::test]
async fn alarms_are_reported_even_if_the_alarm_or_member_list_rpc_fails() {
    for method in ["Alarm", "MemberList"] {
        let harness = three_member_cluster().await;
        harness.world().failing_rpc = Some(method);
        // The member IDs in these alarms do not exist, so the operator does not replace any member.
        raise_alarm(&mut harness.world(), pb::AlarmType::Corrupt, 0);
        raise_alarm(&mut harness.world(), pb::AlarmType::Corrupt, 0xff);
        harness.pass().await;
        let cluster = harness.get("metastoreclusters/c");
        let expected = json!(["CORRUPT on 0", "CORRUPT on ff"]);
        assert_eq!(cluster["status"]["alarms"], expected, "{method}");
    }
}

/// A cluster with a `defrag` task.
async fn cluster_with_defrag_task() -> Harness {
    let harness = three_member_cluster().await;
    add_task(&mut harness.world(), "defrag", json!({"defrag": {}}));
    harness
}

#[tokio::test]
async fn failing_long_running_call_backs_off() {
    let harness = cluster_with_defrag_task().await;
    harness.world().failing_rpc = Some("Defragment");
    let mut failures = 0;
    for _ in 0..20 {
        failures += u32::from(harness.try_pass().await.unwrap().is_err());
    }
    assert!((2..=4).contains(&failures), "{failures}");
    let conditions = harness.status()["conditions"].to_string();
    assert!(conditions.contains("disk failure"), "{conditions}");
}

/// Defragmentation can outlast a pass. The operator sends one request and keeps reconciling
/// meanwhile.
#[tokio::test]
async fn long_running_call_is_sent_once_and_polled() {
    let harness = cluster_with_defrag_task().await;
    harness.world().hanging_rpc = Some("Defragment");
    for _ in 0..5 {
        assert!(harness.pass().await);
    }
    assert_eq!(*harness.server.hanging_calls.lock(), 1);
    let lost_member = follower(&harness.world());
    harness.world().lose_volume(lost_member);
    for _ in 0..MAX_PASSES {
        harness.pass().await;
        let world = harness.world();
        let mut members = world.state.members.iter();
        if has_voters(&world, 3) && members.all(|member| member.id != lost_member) {
            return;
        }
    }
    panic!("{:#?}", harness.server.changes.lock());
}

/// The status explains why there is no progress, as long as the status itself can be written.
#[tokio::test]
async fn api_errors_are_reported_in_the_status_until_they_clear() {
    let harness = three_member_cluster().await;
    let reconciling = || {
        let status = &harness.status();
        let conditions = status["conditions"].as_array().unwrap();
        let found = conditions
            .iter()
            .find(|condition| condition["type"] == "Reconciling");
        found.unwrap().clone()
    };

    let state = harness.world().state.clone();
    for (rejected_method, path_part, code, reason, expected) in [
        (
            "PATCH",
            "/statefulsets/",
            500,
            "ReconcileFailed",
            "rejected with 500",
        ),
        (
            "PATCH",
            "/statefulsets/",
            429,
            "ReconcileFailed",
            "rejected with 429",
        ),
        (
            "GET",
            "/pods",
            503,
            "ObservationFailed",
            "rejected with 503",
        ),
    ] {
        harness.server.faults.lock().always_reject = Some((rejected_method, path_part, code));
        harness.spec()["config"] = json!({"logLevel": "error"});
        for _ in 0..5 {
            assert!(harness.try_pass().await.unwrap().is_err());
        }

        let condition = reconciling();
        assert_eq!(condition["reason"], reason, "{condition}");
        let message = condition["message"].as_str().unwrap();
        assert!(message.contains(expected), "{message}");
        assert_eq!(harness.world().state, state);
    }

    harness.server.faults.lock().always_reject = None;
    let is_updated =
        |world: &World| condition_is(world, "AllMembersUpdated", "True") && has_voters(world, 3);
    converge(&harness, "the API server recovers", is_updated).await;
    assert_eq!(reconciling()["status"], "False");
}

#[tokio::test]
async fn storage_repair_is_observed_via_peers_and_reported_once() {
    let harness = three_member_cluster().await;
    {
        let mut world = harness.world();
        world.repairing_member = Some(follower(&world));
        world.events.clear();
    }
    harness.settle().await;
    let members = harness.status()["members"].clone();
    let repairing = members
        .as_array()
        .unwrap()
        .iter()
        .filter(|m| m["state"] == "Repairing");
    assert_eq!(repairing.count(), 1, "{members}");
    assert!(condition_is(&harness.world(), "StorageHealthy", "False"));
    harness.world().repairing_member = None;
    harness.settle().await;
    let world = harness.world();
    assert!(condition_is(&world, "StorageHealthy", "True"));
    assert_eq!(world.events, ["StorageRepairing", "StorageRepaired"]);
}

#[tokio::test]
async fn recreating_a_cluster_resets_backoff() {
    let harness = three_member_cluster().await;
    harness.world().objects.remove("services/c");
    harness.server.faults.lock().always_reject = Some(("PATCH", "/services/", 403));
    assert!(harness.try_pass().await.unwrap().is_err());
    harness.server.faults.lock().always_reject = None;
    harness.pass().await;
    assert!(
        harness.get("services/c").is_null(),
        "the retry is delayed by backoff"
    );
    harness.world().object_mut("metastoreclusters/c")["metadata"]["uid"] = json!("new");
    harness.pass().await;
    assert!(!harness.get("services/c").is_null());
}

#[tokio::test]
async fn a_member_leaves_the_service_before_its_removal_and_returns_if_that_is_abandoned() {
    fn pods_in_service(world: &World) -> usize {
        let selector = &world.object("services/c")["spec"]["selector"];
        let is_selected = |pod: &Value| {
            let mut labels = selector.as_object().unwrap().iter();
            labels.all(|(name, value)| pod["metadata"]["labels"][name] == *value)
        };
        world
            .all("pods")
            .filter(|(_, pod)| is_selected(pod))
            .count()
    }

    let harness = three_member_cluster().await;
    assert_eq!(pods_in_service(&harness.world()), 3);

    harness.world().failing_rpc = Some("MemberRemove");
    harness.spec()["replicas"] = json!(1);
    for _ in 0..MAX_PASSES {
        if harness.try_pass().await.unwrap().is_err() {
            break;
        }
    }
    assert_eq!(pods_in_service(&harness.world()), 2);

    harness.spec()["replicas"] = json!(3);
    converge(&harness, "it returns", |world| pods_in_service(world) == 3).await;
    assert_eq!(harness.world().state.members.len(), 3);
}
