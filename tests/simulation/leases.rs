//! Clients that keep leases alive for a while, and record the expiry times they were promised.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use metastore_proto::LeaseId;
use metastore_proto::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::clients::{Shared, invoke, root};

const TTL_SECONDS_MAX: i64 = 3;
const RENEWALS_MAX: u32 = 20;
/// Maximum delay between renewals, in milliseconds.
const RENEW_DELAY_MAX_MS: u64 = 600;
const DELAY_BETWEEN_LEASES: Duration = Duration::from_millis(50);

/// When leases expired, in simulation ticks (milliseconds).
#[derive(Default)]
pub(crate) struct LeaseExpiries {
    pub(crate) now: AtomicU64,
    expired_at: Mutex<BTreeMap<i64, u64>>,
    /// The latest expiry time promised to a client, by lease.
    promised_expiries: Mutex<BTreeMap<i64, u64>>,
}

impl LeaseExpiries {
    fn now(&self) -> u64 {
        self.now.load(Ordering::Relaxed)
    }

    /// Records that a member has applied a lease's revocation.
    pub(crate) fn record(&self, id: i64) {
        self.expired_at.lock().entry(id).or_insert(self.now());
    }

    fn record_promised_expiry(&self, id: i64, requested_at: u64, ttl_seconds: i64) {
        let until = requested_at + 1000 * ttl_seconds.unsigned_abs();
        let mut promised_expiries = self.promised_expiries.lock();
        let latest = promised_expiries.entry(id).or_default();
        *latest = until.max(*latest);
    }

    /// Returns a violation if the lease, just reported as not found, should not have expired yet.
    fn early_expiry_violation(&self, id: i64) -> Option<String> {
        let now = self.now();
        let promised_expiries = self.promised_expiries.lock();
        let promised = promised_expiries.get(&id).copied().unwrap_or_default();
        (now < promised)
            .then(|| format!("lease {id} not found at {now} but was promised until {promised}"))
    }

    /// Checks that no lease expired before its promised time.
    pub(crate) fn check(&self) -> Result<(), String> {
        let promised_expiries = self.promised_expiries.lock();
        for (id, expiry) in &*self.expired_at.lock() {
            let promised = promised_expiries.get(id).copied().unwrap_or_default();
            if *expiry < promised {
                return Err(format!(
                    "lease {id} expired at {expiry} but was promised until {promised}"
                ));
            }
        }
        Ok(())
    }

    /// The number of granted leases that have not expired.
    pub(crate) fn live_count(&self) -> usize {
        let expiries = self.expired_at.lock();
        let promised_expiries = self.promised_expiries.lock();
        promised_expiries
            .keys()
            .filter(|id| !expiries.contains_key(id))
            .count()
    }

    pub(crate) fn expired_count(&self) -> usize {
        self.expired_at.lock().len()
    }
}

/// Grants leases, renews each for a while and lets it expire, until stopped.
pub(crate) async fn lease_client(shared: Arc<Shared>, number: u32, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed ^ (u64::from(number + 1) << 48));
    let mut id = i64::from(number) << 32;
    while !shared.stop.load(Ordering::Relaxed) {
        shared.wait_until_resumed().await;
        id += 1;
        if grant(&shared, &mut random, id).await {
            for _ in 0..random.random_range(0..=RENEWALS_MAX) {
                let delay = random.random_range(1..=RENEW_DELAY_MAX_MS);
                tokio::time::sleep(Duration::from_millis(delay)).await;
                if shared.stop.load(Ordering::Relaxed) || !renew(&shared, &mut random, id).await {
                    break;
                }
                check_ttl(&shared, &mut random, id).await;
            }
        }
        tokio::time::sleep(DELAY_BETWEEN_LEASES).await;
    }
}

async fn grant(shared: &Shared, random: &mut StdRng, id: i64) -> bool {
    let ttl = random.random_range(1..=TTL_SECONDS_MAX);
    let request = LeaseGrantRequest { id, ttl };
    let requested_at = shared.lease_expiries.now();
    let endpoint = shared.random_endpoint(random);
    let call = invoke(&endpoint, move |member| {
        Box::pin(async move { member.keyspace.propose(request, &root()).await })
    });
    let granted = matches!(call.await, Some(Ok(_)));
    if granted {
        shared
            .lease_expiries
            .record_promised_expiry(id, requested_at, ttl);
    }
    granted
}

/// Renews a lease through a random member. Returns whether it may still be alive.
async fn renew(shared: &Shared, random: &mut StdRng, id: i64) -> bool {
    let requested_at = shared.lease_expiries.now();
    let endpoint = shared.random_endpoint(random);
    let call = invoke(&endpoint, move |member| {
        Box::pin(async move {
            let keyspace = &member.keyspace;
            keyspace.check_lease_renew(LeaseId(id), &root()).await?;
            keyspace.renew_leases(vec![id]).await.map(|ttls| ttls[0])
        })
    });
    match call.await {
        Some(Ok(0)) => {
            if let Some(violation) = shared.lease_expiries.early_expiry_violation(id) {
                shared.fail(violation);
            }
            false
        }
        Some(Ok(ttl)) => {
            shared
                .lease_expiries
                .record_promised_expiry(id, requested_at, ttl);
            true
        }
        Some(Err(_)) | None => true,
    }
}

/// Calls LeaseTimeToLive on a random member, and fails the run if the lease has expired early.
async fn check_ttl(shared: &Shared, random: &mut StdRng, id: i64) {
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let endpoint = shared.random_endpoint(random);
    let call = invoke(&endpoint, move |member| {
        Box::pin(async move { member.keyspace.lease_time_to_live(&request).await })
    });
    if let Some(Ok(response)) = call.await
        && response.ttl < 0
        && let Some(violation) = shared.lease_expiries.early_expiry_violation(id)
    {
        shared.fail(violation);
    }
}
