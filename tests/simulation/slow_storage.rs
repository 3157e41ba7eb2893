//! Syncs that outlast an election timeout, and applies that pause while Raft continues.

use std::ops::RangeInclusive;

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::member::{Crash, ELECTION_TIMEOUT_MS};
use crate::{Event, IDEAL, Simulation, check};

/// How often each of the two faults accompanies another one.
const PROBABILITY: f64 = 0.06;
/// Up to the longest sync with which etcd elects a leader.
const SYNC_TICKS: RangeInclusive<u64> = ELECTION_TIMEOUT_MS..=2 * ELECTION_TIMEOUT_MS;
/// How long a fault lasts.
const FAULT_TICKS: RangeInclusive<u64> = 200..=2_500;

impl Simulation {
    /// Sometimes slows down the syncs of all members, or pauses the applies of one.
    pub(crate) fn inject_slow_storage(&mut self) {
        let running = self.running();
        let random = &mut self.slow_storage_faults;
        let until = self.tick + random.random_range(FAULT_TICKS);
        let sync = random
            .random_bool(PROBABILITY)
            .then(|| random.random_range(SYNC_TICKS));
        let paused = running
            .choose(random)
            .copied()
            .filter(|_| random.random_bool(PROBABILITY));

        if let Some(sync) = sync {
            self.log_event(format!("all syncs take {sync} ms until {until}"));
            for member in running {
                self.members[&member].set_disk_latency(sync);
                self.events
                    .entry(until)
                    .or_default()
                    .push(Event::HealDisk { member });
            }
        }
        if let Some(member) = paused {
            self.log_event(format!("{member} applies nothing until {until}"));
            self.members[&member].is_apply_paused.send_replace(true);
            self.events
                .entry(until)
                .or_default()
                .push(Event::ResumeApply { member });
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_leader_is_replaced_although_syncs_outlast_the_election_timeout() {
    check([metastore_tests::seed()], |seed| {
        let mut simulation = Simulation::new(seed, IDEAL);
        let leader = simulation.wait_for_leader()?;
        for member in simulation.members.values() {
            member.set_disk_latency(ELECTION_TIMEOUT_MS * 3 / 2);
        }
        simulation
            .members
            .get_mut(&leader)
            .unwrap()
            .crash(Crash::Killed);
        simulation.write_via_each(&[leader % 3 + 1])?;

        simulation.heal();
        simulation.handle_event(Event::Start { member: leader });
        simulation.run()
    });
}
