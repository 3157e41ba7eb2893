//! Runs the operator's decisions against a small model of Kubernetes and a cluster, with fault
//! injection.
//!
//! Each step observes, decides and performs one action. Between steps, members crash or lose their
//! data or their StatefulSet, users change the spec, and the operator crashes in the middle of an
//! action. Safety: the operator never breaks the quorum, bootstraps twice or deletes the volume of
//! a current member. Liveness: once the faults stop, the cluster converges to the desired state.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod certificates;
mod exploration;
mod model;

use metastore_operator_api::{RetainPolicy, TlsMode};
use metastore_operator_core::{Action, ClusterHealth, classify};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};

use crate::model::{ENDLESS_REPAIR_STEPS, LONG_REPAIR_STEPS, World};

/// The number of steps during which faults are injected.
const FAULT_STEPS: usize = 150;
/// The number of random runs per test, before scaling by `metastore_mutations::seeds`.
const RUNS: u64 = 300;

fn trace_on_panic(label: &str, world: &mut World, run: impl FnOnce(&mut World)) {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(world)));
    if let Err(panic) = outcome {
        let from = world.trace.len().saturating_sub(60);
        eprintln!(
            "{}\nlist: {:?}\n{label}",
            world.trace[from..].join("\n"),
            world.member_list
        );
        std::panic::resume_unwind(panic);
    }
}

/// Runs steps in which the operator may crash and a fault is injected with the given probability.
fn run_with_faults(world: &mut World, random: &mut StdRng, probability: f64) {
    for _ in 0..FAULT_STEPS {
        if random.random_bool(probability) {
            inject_random_fault(world, random);
        }
        step_or_crash(world, random);
    }
}

/// Takes one step, in which the operator may crash.
fn step_or_crash(world: &mut World, random: &mut StdRng) {
    world.crash_after = random.random_bool(0.1).then(|| random.random_range(0..2));
    world.step();
}

/// Injects a random fault, but never one that loses the quorum permanently.
fn inject_random_fault(world: &mut World, random: &mut StdRng) {
    let names: Vec<_> = world.sets.keys().cloned().collect();
    if names.is_empty() {
        return;
    }

    let name = &names[random.random_range(0..names.len())];
    match random.random_range(0..13) {
        0..=3 => {
            let steps = random.random_range(1..20);
            world.sets.get_mut(name).unwrap().down_steps = steps;
        }
        4 => {
            world.lose_volume(name, false);
        }
        5 => {
            world.lose_volume(name, true);
        }
        6 => world.delete_stateful_set(name),
        7 => {
            if random.random_bool(0.5) {
                world.upgrade_operator();
            } else {
                world.generation += 1;
            }
            if random.random_bool(0.3) {
                world.bad_generation = Some(world.generation);
                world.log("the image does not exist");
            }
        }
        8 => {
            world.spec.replicas = [1, 3, 5][random.random_range(0..3)];
            world.log(&format!("{} replicas", world.spec.replicas));
        }
        9 => {
            world.lose_node(name);
        }
        10 => world.recover_node(name),
        11 => {
            world.tls = TlsMode::Required;
            world.log("enabling peer TLS");
        }
        _ => {
            world.spec.storage.retain.when_replaced = if random.random_bool(0.5) {
                RetainPolicy::Retain
            } else {
                RetainPolicy::Delete
            };
        }
    }
}

/// Runs a scenario once per seed, in a new world with one of the given cluster sizes.
fn for_each_seed(runs: u64, sizes: &[i32], scenario: impl Fn(&mut World, &mut StdRng)) {
    for seed in metastore_mutations::seeds(runs).with_regressions(&[57]) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(sizes[(seed % sizes.len() as u64) as usize]);
        trace_on_panic(&format!("SEED={seed}"), &mut world, |world| {
            scenario(world, &mut random)
        });
    }
}

#[test]
fn random_faults_preserve_the_quorum_and_converge() {
    for_each_seed(RUNS, &[1, 3, 5], |world, random| {
        if random.random_bool(0.5) {
            world.tls = TlsMode::Disabled;
        }
        run_with_faults(world, random, 0.2);
        world.fix_template();
        world.converge();
    });
}

/// The model asserts that a repairing member is not restarted, and that no other member is removed
/// meanwhile.
#[test]
fn only_stalled_repairs_are_interrupted() {
    for_each_seed(RUNS / 2, &[3, 5], |world, random| {
        world.converge();
        for _ in 0..FAULT_STEPS {
            let name = world.sets.keys().choose(random).cloned();
            match (random.random_range(0..50), name) {
                (0..5, _) => inject_random_fault(world, random),
                (5..9, Some(name)) => _ = world.corrupt(&name, LONG_REPAIR_STEPS),
                (9, Some(name)) => _ = world.corrupt(&name, ENDLESS_REPAIR_STEPS),
                _ => {}
            }
            step_or_crash(world, random);
        }
        world.fix_template();
        world.converge();
    });
}

#[test]
fn members_leave_cordoned_nodes_despite_faults() {
    for_each_seed(RUNS / 4, &[1, 3, 5], |world, random| {
        world.converge();
        world.cordoned = world.sets.keys().cloned().collect();
        run_with_faults(world, random, 0.1);
        world.fix_template();
        world.converge();
        assert!(
            !world
                .cordoned
                .iter()
                .any(|name| world.sets.contains_key(name))
        );
    });
}

/// After random faults, a quorum of members lose their volumes, and the user picks a survivor.
#[test]
fn lost_quorum_is_recovered_from_the_survivor() {
    for_each_seed(RUNS / 4, &[3, 5], |world, random| {
        run_with_faults(world, random, 0.1);
        if !world.lose_quorum() {
            return;
        }
        for _ in 0..model::CONVERGENCE_STEPS {
            // The operator may crash between any two calls, and members may crash, but no further
            // data is lost.
            if random.random_bool(0.05)
                && let Some(set) = world.sets.values_mut().next()
            {
                set.down_steps = 3;
            }
            step_or_crash(world, random);
        }
        world.fix_template();
        world.converge();
    });
}

/// After random faults, and possibly the loss of all volumes, the user restores a backup.
#[test]
fn in_place_restore_succeeds_from_any_state() {
    for_each_seed(RUNS / 4, &[1, 3, 5], |world, random| {
        run_with_faults(world, random, 0.1);
        world.fix_template();
        if !world.restore_in_place(random.random_bool(0.5)) {
            return;
        }
        for _ in 0..model::CONVERGENCE_STEPS {
            step_or_crash(world, random);
        }
        world.converge();
        assert_eq!(world.bootstraps, 2);
    });
}

/// Only the volumes and the spec are left. The spec requires peer TLS, even if the members ran
/// without it.
#[test]
fn cluster_recovers_from_volumes_alone() {
    for_each_seed(RUNS / 4, &[1, 3, 5], |world, random| {
        if random.random_bool(0.5) {
            world.tls = TlsMode::Disabled;
        }
        run_with_faults(world, random, 0.1);
        world.fix_template();
        world.converge();
        world.delete_all_but_volumes();
        world.tls = TlsMode::Required;
        for _ in 0..model::CONVERGENCE_STEPS {
            step_or_crash(world, random);
        }
        world.converge();
        assert_eq!(world.bootstraps, 1);
    });
}

/// Steps until the condition holds. Panics with the trace after `steps` steps.
fn step_until(world: &mut World, what: &str, steps: usize, condition: impl Fn(&World) -> bool) {
    for _ in 0..steps {
        if condition(world) {
            return;
        }
        world.step();
    }
    let from = world.trace.len().saturating_sub(60);
    panic!(
        "timed out after {steps} steps waiting for {what}\n{}",
        world.trace[from..].join("\n")
    );
}

/// A new member loses its node before it starts or while it is catching up. Its replacement is
/// added long before `learnerStuckAfter` (one hour, or 360 steps).
#[test]
fn learner_on_a_lost_node_is_replaced_after_the_unhealthy_timeout() {
    for has_started in [false, true] {
        let mut world = World::new(3);
        step_until(&mut world, "three voters", 60, |world| {
            world.voters().len() == 3
        });
        let old_members: Vec<_> = world.sets.keys().cloned().collect();

        world.spec.replicas = 5;
        let new_member = |world: &World| {
            let has_data = |name: &str| {
                world
                    .volumes
                    .get(name)
                    .is_some_and(|v| v.member_id.is_some())
            };
            let mut names = world.sets.keys();
            names
                .find(|name| !old_members.contains(name) && has_data(name) == has_started)
                .cloned()
        };
        step_until(&mut world, "a new member", 30, |world| {
            new_member(world).is_some()
        });

        let lost_member = new_member(&world).unwrap();
        assert!(
            world.lose_node(&lost_member),
            "failed to inject the node loss"
        );

        step_until(&mut world, "five voters", 60, |world| {
            world.voters().len() == 5 && world.sets.len() == 5
        });
        assert!(
            !world.sets.contains_key(&lost_member),
            "the lost member is cleaned up"
        );
    }
}

#[test]
fn cluster_bootstraps_and_scales_without_faults() {
    let mut world = World::new(3);
    for replicas in [3, 5, 1, 7, 3] {
        world.spec.replicas = replicas;
        for _ in 0..120 {
            world.step();
        }
        assert_eq!(world.voters().len(), usize::try_from(replicas).unwrap());
        assert_eq!(classify(&world.observe()), ClusterHealth::Healthy);
    }
    assert_eq!(world.bootstraps, 1);
}

/// The spec or an operator release has a typo in the image name, so the first member to restart
/// does not come back. That member is rolled back and keeps its volume. The next spec change is
/// rolled out normally.
#[test]
fn bad_template_is_rolled_back_without_losing_volumes() {
    for (replicas, is_operator_change) in [(1, false), (3, false), (5, false), (1, true), (3, true)]
    {
        let mut world = World::new(replicas);
        trace_on_panic("a bad template", &mut world, |world| {
            world.converge();
            let volumes: Vec<_> = world.volumes.keys().cloned().collect();
            if is_operator_change {
                world.upgrade_operator()
            } else {
                world.generation += 1
            }
            world.bad_generation = Some(world.generation);
            let restarts = (0..60)
                .map(|_| world.step())
                .filter(|action| matches!(action, Action::Roll { .. }))
                .count();
            assert_eq!(restarts, 2, "one member is updated and rolled back");
            assert_eq!(classify(&world.observe()), ClusterHealth::Healthy);
            world.generation += 1;
            world.converge();
            assert!(world.volumes.keys().eq(&volumes), "a volume was lost");
        });
    }
}

/// The Pod template of a new operator release is retried after a rollback. Without retries, a
/// transient failure would block the rollout until the next spec change or operator release.
#[test]
fn bad_operator_template_is_retried_with_backoff() {
    let mut world = World::new(3);
    trace_on_panic("a registry outage", &mut world, |world| {
        world.converge();
        let old_hash = world.effective_hash();
        world.upgrade_operator();
        world.bad_generation = Some(world.generation);
        // Seven hours.
        let restarts = (0..7 * 360)
            .map(|_| world.step())
            .filter(|action| matches!(action, Action::Roll { .. }))
            .count();
        assert_eq!(
            restarts,
            2 * 4,
            "tried immediately, then after 1, 2 and 4 hours"
        );
        assert_eq!(world.effective_hash(), old_hash);
        world.bad_generation = None;
        for _ in 0..2 * 360 {
            world.step();
        }
        world.converge();
        assert_ne!(world.effective_hash(), old_hash);
    });
}

#[test]
fn rollout_restarts_the_leader_last_after_a_leadership_transfer() {
    let mut world = World::new(3);
    for _ in 0..60 {
        world.step();
    }
    let leader = world.leader.unwrap();
    world.generation += 1;
    let mut restarts = Vec::new();
    for _ in 0..60 {
        if let Action::Roll { name } = world.step() {
            restarts.push((
                name.clone(),
                world.volumes[&name].member_id.unwrap(),
                world.leader,
            ));
        }
    }
    assert_eq!(restarts.len(), 3, "each member restarts once");
    assert_eq!(restarts[2].1, leader, "the old leader is the last one");
    assert_ne!(
        restarts[2].2,
        Some(leader),
        "leadership was transferred first"
    );
}

/// Members first accept both protocols, then dial with TLS, and finally reject plaintext.
#[test]
fn peer_tls_is_enabled_without_an_outage() {
    for replicas in [1, 3, 5] {
        let mut world = World::new(replicas);
        world.tls = TlsMode::Disabled;
        trace_on_panic("enabling peer TLS", &mut world, |world| {
            world.converge();
            world.tls = TlsMode::Required;
            let mut restarts = 0;
            for _ in 0..120 {
                restarts += i32::from(matches!(world.step(), Action::Roll { .. }));
                assert!(replicas == 1 || world.has_quorum(), "the quorum was lost");
            }
            assert_eq!(restarts, 2 * replicas, "each member restarts twice");
            world.converge();
            let mut list = world.member_list.iter();
            assert!(list.all(|listed| listed.peer_urls[0].starts_with("https://")));
        });
    }
}
