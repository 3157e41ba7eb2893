//! One member's disk stalls for so long that the member stops serving clients.

use rand::RngExt;

use crate::member::ELECTION_TIMEOUT_MS;
use crate::{IDEAL, SETTLING_TICKS, Simulation, check};

/// The range of the stall's length, in election timeouts. A leader stops serving clients after
/// about ten.
const STALL_ELECTION_TIMEOUTS: std::ops::RangeInclusive<u64> = 30..=40;
/// The pause between the writes that keep the cluster moving while the clients wait for the
/// stalled member.
const WRITE_INTERVAL_TICKS: u64 = 5;

/// Stalls the disk of the leader or of a follower.
pub(crate) fn run(seed: u64) -> Result<String, String> {
    let mut simulation = Simulation::new(seed, IDEAL);
    let is_leader = simulation.random.random_bool(0.5);
    stall(simulation, is_leader)
}

/// The stalled member, and no other, must stop serving clients. If it is the leader, it must
/// transfer leadership. It must resume serving once its disk responds.
fn stall(mut simulation: Simulation, is_leader: bool) -> Result<String, String> {
    simulation.step_for(SETTLING_TICKS)?;
    let leader = simulation.wait_for_leader()?;
    let stalled = if is_leader { leader } else { leader % 3 + 1 };
    let healthy = stalled % 3 + 1;

    // The disk's next operation takes the whole time, and later ones are fast again.
    let ticks = ELECTION_TIMEOUT_MS * simulation.random.random_range(STALL_ELECTION_TIMEOUTS);
    let end = simulation.tick + ticks;
    simulation.log_event(format!("disk of {stalled} stalls for {ticks} ms"));
    simulation.members[&stalled].set_disk_latency(ticks);
    simulation.step_for(ELECTION_TIMEOUT_MS)?;
    simulation.members[&stalled].set_disk_latency(0);

    let mut not_serving = Vec::new();
    while not_serving.is_empty() && simulation.tick < end {
        simulation.write_via_each(&[healthy])?;
        simulation.step_for(WRITE_INTERVAL_TICKS)?;
        not_serving = members_not_serving(&mut simulation)?;
    }
    if not_serving != [stalled] {
        return Err(format!(
            "the disk of {stalled} has stalled, and {not_serving:?} have stopped serving"
        ));
    }

    simulation.step_for(end.saturating_sub(simulation.tick))?;
    if simulation.wait_for_leader()? == stalled {
        return Err(format!("{stalled} has not transferred leadership"));
    }

    simulation.step_for(SETTLING_TICKS)?;
    let not_serving = members_not_serving(&mut simulation)?;
    if !not_serving.is_empty() {
        return Err(format!("{not_serving:?} have not returned after the stall"));
    }
    simulation.run()
}

fn members_not_serving(simulation: &mut Simulation) -> Result<Vec<u64>, String> {
    let ids = simulation.invoke_all(&simulation.running(), |member| {
        let id = member.replication.member_id.0;
        Box::pin(async move { member.storage_stall_reason().map(|_| id) })
    })?;
    Ok(ids.into_iter().flatten().collect())
}

#[test]
#[ignore = "slow"]
fn a_follower_with_a_stalled_disk_stops_serving_and_returns() {
    check([metastore_tests::seed()], |seed| {
        stall(Simulation::new(seed, IDEAL), false)
    });
}

#[test]
#[ignore = "slow"]
fn a_leader_with_a_stalled_disk_transfers_leadership_and_returns() {
    check([metastore_tests::seed()], |seed| {
        stall(Simulation::new(seed, IDEAL), true)
    });
}
