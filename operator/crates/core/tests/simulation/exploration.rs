//! Exhaustive fault injection: every fault at every step.
//!
//! Each test runs the operator from an initial state until it converges. At each step, every
//! possible fault is injected into a copy of the world, which must converge too. Faults include an
//! operator crash after each call.
//!
//! `METASTORE_EXPLORATION_WINDOW=STEPS` injects a second fault at each of the `STEPS` steps after
//! the first fault. A non-zero window takes minutes; the default is 0.

use metastore_operator_api::TlsMode;

use crate::model::{CONVERGENCE_STEPS, World};
use crate::trace_on_panic;

/// Longer than the model's `unhealthyAfter`.
const LONG_DOWN_STEPS: u32 = 12;
/// Downtime of a member that crashes and restarts.
const SHORT_DOWN_STEPS: u32 = 2;

#[derive(Clone, Debug)]
enum Fault {
    Down(String, u32),
    VolumeLost(String),
    VolumeWiped(String),
    StatefulSetDeleted(String),
    NodeLost(String),
    NodeRecovered(String),
    NewTemplate,
    OperatorCrash(u32),
}

impl Fault {
    fn all(world: &World) -> Vec<Self> {
        let member_faults = |name: &String| {
            [
                Self::Down(name.clone(), SHORT_DOWN_STEPS),
                Self::Down(name.clone(), LONG_DOWN_STEPS),
                Self::VolumeLost(name.clone()),
                Self::VolumeWiped(name.clone()),
                Self::StatefulSetDeleted(name.clone()),
                Self::NodeLost(name.clone()),
                Self::NodeRecovered(name.clone()),
            ]
        };
        let members = world.sets.keys().flat_map(member_faults);
        let cluster_faults = [
            Self::NewTemplate,
            Self::OperatorCrash(0),
            Self::OperatorCrash(1),
        ];
        members.chain(cluster_faults).collect()
    }

    /// Injects the fault. Returns false if it does not apply, or if no operator could recover from
    /// it.
    fn inject(&self, world: &mut World) -> bool {
        world.log(&format!("{self:?}"));
        match self {
            Self::Down(name, steps) => world.sets.get_mut(name).unwrap().down_steps = *steps,
            Self::VolumeLost(name) => return world.lose_volume(name, false),
            Self::VolumeWiped(name) => return world.lose_volume(name, true),
            Self::StatefulSetDeleted(name) => world.delete_stateful_set(name),
            Self::NodeLost(name) => {
                return world.sets[name].node_lost_at.is_none() && world.lose_node(name);
            }
            Self::NodeRecovered(name) => {
                let is_lost = world.sets[name].node_lost_at.is_some();
                world.recover_node(name);
                return is_lost;
            }
            Self::NewTemplate => world.generation += 1,
            Self::OperatorCrash(calls) => {
                world.crash_after = Some(*calls);
                return world.can_crash_after(*calls);
            }
        }
        true
    }
}

/// Runs to convergence from `start`, branching on every fault during the first `window` steps.
/// Returns the number of paths explored.
fn explore(label: &str, start: &World, faults: u32, window: usize) -> u64 {
    let mut paths = 1;
    let mut world = start.clone();
    trace_on_panic(label, &mut world, World::converge);
    if faults == 0 {
        return paths;
    }
    let mut world = start.clone();
    for _ in 0..window {
        for fault in Fault::all(&world) {
            let mut branch = world.clone();
            if fault.inject(&mut branch) {
                paths += explore(label, &branch, faults - 1, second_fault_window());
            }
        }
        if world.step_and_check_idle() {
            break;
        }
    }
    paths
}

fn second_fault_window() -> usize {
    std::env::var("METASTORE_EXPLORATION_WINDOW")
        .map_or(0, |steps| steps.parse().expect("a number of steps"))
}

fn converged_world(replicas: i32) -> World {
    let mut world = World::new(replicas);
    trace_on_panic("bootstrap", &mut world, World::converge);
    world
}

fn assert_survives_faults(label: &str, world: &World) {
    let started = std::time::Instant::now();
    let paths = explore(label, world, 2, CONVERGENCE_STEPS);
    eprintln!(
        "{label}: {paths} paths, {:.1} s",
        started.elapsed().as_secs_f64()
    );
    assert!(paths > 10, "{label}: only {paths} paths");
}

#[test]
fn bootstrap_survives_every_fault_at_every_step() {
    for replicas in [1, 3] {
        assert_survives_faults(&format!("bootstrapping {replicas}"), &World::new(replicas));
    }
}

#[test]
fn scaling_survives_every_fault_at_every_step() {
    for (from, to) in [(1, 3), (3, 5), (5, 3), (3, 1)] {
        let mut world = converged_world(from);
        world.spec.replicas = to;
        assert_survives_faults(&format!("{from} to {to}"), &world);
    }
}

#[test]
fn restarts_and_replacements_survive_every_fault_at_every_step() {
    let mut world = converged_world(3);
    world.generation += 1;
    assert_survives_faults("a rollout", &world);
    let mut world = converged_world(3);
    let name = world.sets.keys().next().unwrap().clone();
    assert!(world.lose_volume(&name, false));
    assert_survives_faults("a replacement", &world);
    let mut world = converged_world(3);
    let name = world.sets.keys().next().unwrap().clone();
    assert!(world.lose_node(&name));
    assert_survives_faults("a lost node", &world);
    let mut world = World::new(3);
    world.tls = TlsMode::Disabled;
    trace_on_panic("bootstrap", &mut world, World::converge);
    world.tls = TlsMode::Required;
    assert_survives_faults("enabling peer TLS", &world);
}

/// Members and the operator may crash during quorum recovery, but no further data is lost.
#[test]
fn quorum_recovery_survives_crashes_at_every_step() {
    let mut start = converged_world(3);
    assert!(start.lose_quorum());
    let mut paths = 0;
    let mut world = start;
    for _ in 0..CONVERGENCE_STEPS {
        for fault in Fault::all(&world) {
            if !matches!(
                fault,
                Fault::Down(..) | Fault::OperatorCrash(_) | Fault::NewTemplate
            ) {
                continue;
            }
            let mut branch = world.clone();
            if fault.inject(&mut branch) {
                trace_on_panic("recovery", &mut branch, World::converge);
                paths += 1;
            }
        }
        if world.step_and_check_idle() {
            break;
        }
    }
    assert!(paths > 50, "only {paths} paths");
}
