//! Clients that keep leases alive for a while, and remember until when they were promised to live.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metastore_proto::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::clients::{Shared, ask, root};

/// In seconds.
const TTL_MAX: i64 = 3;
const RENEWALS_MAX: u32 = 20;
/// Longest pause between two renewals, in milliseconds.
const RENEW_PAUSE_MAX: u64 = 600;
const LEASE_PAUSE: Duration = Duration::from_millis(50);

/// When leases ended, on the clock of the whole simulation: a tick is a millisecond.
#[derive(Default)]
pub(crate) struct LeaseEnds {
    pub(crate) now: AtomicU64,
    first_ends: Mutex<BTreeMap<i64, u64>>,
    /// Times until which leases live, according to the responses that clients got.
    promises: Mutex<BTreeMap<i64, u64>>,
}

impl LeaseEnds {
    fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// Some member has applied the end of a lease.
    pub(crate) fn note(&self, id: i64) {
        self.first_ends.lock().entry(id).or_insert(self.now());
    }

    fn promise(&self, id: i64, asked: u64, ttl_seconds: i64) {
        let until = asked + 1000 * ttl_seconds.unsigned_abs();
        let mut promises = self.promises.lock();
        let latest = promises.entry(id).or_default();
        *latest = until.max(*latest);
    }

    /// The contradiction if a member reports now that the lease does not exist.
    fn contradict(&self, id: i64) -> Option<String> {
        let (now, promises) = (self.now(), self.promises.lock());
        let promised = promises.get(&id).copied().unwrap_or_default();
        (now < promised)
            .then(|| format!("lease {id} is unknown at {now} and was to live until {promised}"))
    }

    /// A lease lives as long as it was promised.
    pub(crate) fn check(&self) -> Result<(), String> {
        let promises = self.promises.lock();
        for (id, ended) in &*self.first_ends.lock() {
            let promised = promises.get(id).copied().unwrap_or_default();
            if *ended < promised {
                return Err(format!(
                    "lease {id} ended at {ended} and was to live until {promised}"
                ));
            }
        }
        Ok(())
    }

    /// Leases that were promised a life, and have not ended.
    pub(crate) fn alive(&self) -> usize {
        let ends = self.first_ends.lock();
        let promises = self.promises.lock();
        promises.keys().filter(|id| !ends.contains_key(id)).count()
    }

    pub(crate) fn ended(&self) -> usize {
        self.first_ends.lock().len()
    }
}

/// Grants leases, keeps each alive for a while and lets it end, until told to stop.
pub(crate) async fn tenant(shared: Arc<Shared>, number: u32, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed ^ (u64::from(number + 1) << 48));
    let mut id = i64::from(number) << 32;
    while !shared.stop.load(Ordering::Relaxed) {
        shared.until_busy().await;
        id += 1;
        if grant(&shared, &mut random, id).await {
            for _ in 0..random.random_range(0..=RENEWALS_MAX) {
                let pause = random.random_range(1..=RENEW_PAUSE_MAX);
                // Virtual time between two renewals.
                tokio::time::sleep(Duration::from_millis(pause)).await;
                if shared.stop.load(Ordering::Relaxed) || !renew(&shared, &mut random, id).await {
                    break;
                }
                look(&shared, &mut random, id).await;
            }
        }
        // Virtual time between two leases.
        tokio::time::sleep(LEASE_PAUSE).await;
    }
}

async fn grant(shared: &Shared, random: &mut StdRng, id: i64) -> bool {
    let ttl = random.random_range(1..=TTL_MAX);
    let request = LeaseGrantRequest { id, ttl };
    let asked = shared.lease_ends.now();
    let door = shared.some_door(random);
    let answer = ask(&door, move |member| {
        Box::pin(async move { member.keyspace.propose(request, &root()).await })
    });
    let granted = matches!(answer.await, Some(Ok(_)));
    if granted {
        shared.lease_ends.promise(id, asked, ttl);
    }
    granted
}

/// Renews a lease through any member. Returns whether it may still live.
async fn renew(shared: &Shared, random: &mut StdRng, id: i64) -> bool {
    let asked = shared.lease_ends.now();
    let door = shared.some_door(random);
    let answer = ask(&door, move |member| {
        Box::pin(async move {
            let keyspace = &member.keyspace;
            keyspace.renew_lease(id, &root()).await
        })
    });
    match answer.await {
        Some(Ok(0)) => {
            shared.fail(shared.lease_ends.contradict(id));
            false
        }
        Some(Ok(ttl)) => {
            shared.lease_ends.promise(id, asked, ttl);
            true
        }
        Some(Err(_)) | None => true,
    }
}

/// Asks any member how long a lease has to live.
async fn look(shared: &Shared, random: &mut StdRng, id: i64) {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let door = shared.some_door(random);
    let answer = ask(&door, move |member| {
        Box::pin(async move { member.keyspace.lease_time_to_live(&request).await })
    });
    if let Some(Ok(response)) = answer.await
        && response.ttl < 0
    {
        shared.fail(shared.lease_ends.contradict(id));
    }
}
