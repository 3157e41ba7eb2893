//! Per-client limits on watches, streams and in-flight bytes, and the memory budget for large range reads.
//!
//! A client is identified by its user name, or else by its IP address. All limits are off by default, and nothing is
//! tracked then. etcd has no equivalent.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metastore_proto::error_text::EtcdError;
use metastore_telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The initial estimate of the size of a key-value pair.
const INITIAL_BYTES_PER_KEY: u64 = 256;

/// Identifies the client that usage is charged to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientKey {
    /// An authenticated user.
    User(Arc<str>),
    /// All clients from this address.
    Address(IpAddr),
    /// All clients on Unix sockets.
    Local,
}

/// A resource that is limited per client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Watches.
    Watches,
    /// gRPC streams.
    Streams,
    /// Bytes of in-flight requests and unsent responses.
    Bytes,
}

const RESOURCE_COUNT: usize = 3;
const RESOURCE_NAMES: [&str; RESOURCE_COUNT] = ["watches", "streams", "bytes"];

/// Enforces the per-client limits.
#[derive(Debug)]
pub struct ClientLimits {
    max: [u64; RESOURCE_COUNT],
    used: Mutex<HashMap<ClientKey, [u64; RESOURCE_COUNT]>>,
}

impl ClientLimits {
    /// Creates limits on watches, streams and bytes, where 0 means unlimited. Returns `None` if all are 0.
    pub fn new(max: [u64; RESOURCE_COUNT]) -> Option<Arc<Self>> {
        (max != [0; RESOURCE_COUNT]).then(|| Arc::new(Self { max, used: Mutex::default() }))
    }

    /// Creates an empty reservation.
    pub fn reservation(self: &Arc<Self>, client: ClientKey, resource: Resource) -> Reservation {
        Reservation { limits: Arc::clone(self), client, resource, amount: 0 }
    }

    /// Reserves `amount` of a resource.
    ///
    /// # Errors
    /// `too many requests` if the client would exceed its limit. An oversized request is admitted if the client has no
    /// other reservation of this resource. Return the error to the client.
    pub fn reserve(
        self: &Arc<Self>,
        client: &ClientKey,
        resource: Resource,
        amount: u64,
    ) -> Result<Reservation, EtcdError> {
        let mut reservation = self.reservation(client.clone(), resource);
        reservation.grow(amount)?;
        Ok(reservation)
    }
}

/// A client's share of a resource. Released on drop.
#[derive(Debug)]
pub struct Reservation {
    limits: Arc<ClientLimits>,
    client: ClientKey,
    resource: Resource,
    amount: u64,
}

impl Reservation {
    /// Reserves `amount` more.
    ///
    /// # Errors
    /// `too many requests` if the client would exceed its limit. It should back off and retry.
    pub fn grow(&mut self, amount: u64) -> Result<(), EtcdError> {
        let resource = self.resource as usize;
        let max = self.limits.max[resource];
        if max == 0 || amount == 0 {
            return Ok(());
        }
        let mut used = self.limits.used.lock();
        let usage = used.entry(self.client.clone()).or_default();
        if usage[resource] > 0 && usage[resource].saturating_add(amount) > max {
            drop(used);
            METRICS.client_limit_rejections.with_label_values(&[RESOURCE_NAMES[resource]]).inc();
            return Err(EtcdError::RequestTooManyRequests);
        }
        usage[resource] += amount;
        self.amount += amount;
        Ok(())
    }

    /// Releases up to `amount`.
    pub fn shrink(&mut self, amount: u64) {
        let amount = amount.min(self.amount);
        if amount == 0 {
            return;
        }
        self.amount -= amount;
        let mut used = self.limits.used.lock();
        if let Some(usage) = used.get_mut(&self.client) {
            usage[self.resource as usize] -= amount;
            if *usage == [0; RESOURCE_COUNT] {
                used.remove(&self.client);
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink(self.amount);
    }
}

/// Admission control for large range reads: bounds their total memory.
///
/// A response's size is unknown until it has been read. The estimate is the key count, which is cheap to get, times
/// the average size of a key-value pair: in the store or in recent responses, whichever average is larger.
pub struct ListBudget {
    /// In KiB, because one acquisition is limited to `u32::MAX` permits.
    free_kib: Arc<Semaphore>,
    max_kib: u32,
    bytes_per_key: AtomicU64,
}

/// A share of the budget, held until the response has been sent.
pub type ListReservation = OwnedSemaphorePermit;

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

impl ListBudget {
    /// Creates a budget of `max_bytes`. Returns `None` for 0, which means unlimited.
    pub fn new(max_bytes: u64) -> Option<Self> {
        let max_kib = kib(max_bytes);
        (max_bytes > 0).then(|| Self {
            free_kib: Arc::new(Semaphore::new(max_kib as usize)),
            max_kib,
            bytes_per_key: AtomicU64::new(INITIAL_BYTES_PER_KEY),
        })
    }

    /// Waits until the budget has room for `keys` key-value pairs. A read that is larger than the budget reserves all
    /// of it. A read of no keys never waits.
    pub async fn reserve(&self, keys: u64, bytes_per_key: u64) -> Option<ListReservation> {
        let estimate = self.bytes_per_key.load(Ordering::Relaxed);
        let bytes = keys.saturating_mul(estimate.max(bytes_per_key));
        let permits = kib(bytes).min(self.max_kib);
        // The semaphore is never closed.
        Arc::clone(&self.free_kib).acquire_many_owned(permits).await.ok()
    }

    /// Resizes a reservation to the actual response size if there is room, and updates the estimate.
    pub fn adjust(&self, reservation: &mut ListReservation, keys: u64, bytes: u64) {
        if let Some(average) = bytes.checked_div(keys) {
            let before = self.bytes_per_key.load(Ordering::Relaxed);
            let updated = (before * 3 + average.max(1)).div_ceil(4);
            self.bytes_per_key.store(updated, Ordering::Relaxed);
        }
        let (held, needed) =
            (reservation.num_permits(), kib(bytes).clamp(1, self.max_kib) as usize);
        if held > needed {
            drop(reservation.split(held - needed));
        } else if let Ok(more) = u32::try_from(needed - held)
            && let Ok(more) = Arc::clone(&self.free_kib).try_acquire_many_owned(more)
        {
            reservation.merge(more);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(last_octet: u8) -> ClientKey {
        ClientKey::Address(IpAddr::from([10, 0, 0, last_octet]))
    }

    #[test]
    fn limits_are_per_client_and_released_on_drop() {
        let limits = ClientLimits::new([2, 0, 100]).unwrap();
        let (one, two) = (client(1), client(2));
        let mut watches = limits.reservation(one.clone(), Resource::Watches);
        watches.grow(1).expect("below the limit");
        watches.grow(1).expect("at the limit");
        assert_eq!(watches.grow(1), Err(EtcdError::RequestTooManyRequests));
        limits.reserve(&two, Resource::Watches, 1).expect("another client");
        watches.shrink(1);
        watches.grow(1).expect("one was released");
        drop(watches);
        assert!(limits.used.lock().is_empty());
        let _streams = limits.reserve(&one, Resource::Streams, 1000).expect("no limit");
        let large = limits.reserve(&one, Resource::Bytes, 500).expect("nothing else is reserved");
        limits.reserve(&one, Resource::Bytes, 1).expect_err("over the limit");
        drop(large);
        limits.reserve(&one, Resource::Bytes, 1).expect("free again");
    }

    #[tokio::test]
    async fn lists_wait_for_budget_and_update_the_size_estimate() {
        let budget = ListBudget::new(100 * 1024).unwrap();
        let mut first = budget.reserve(60, 1024).await.expect("within budget");
        assert_eq!(first.num_permits(), 60);
        let waiting = budget.reserve(60, 1024);
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        let empty = budget.reserve(0, 1024);
        tokio::pin!(empty);
        assert!(futures::poll!(&mut empty).is_ready());
        budget.adjust(&mut first, 60, 60 * 512);
        assert_eq!(budget.bytes_per_key.load(Ordering::Relaxed), 320);
        assert_eq!(first.num_permits(), 30);
        let second = waiting.await.expect("within budget");
        assert_eq!(second.num_permits(), 60);
        drop((first, second));
        let reservation = budget.reserve(32, 1).await.expect("within budget");
        assert_eq!(reservation.num_permits(), 10);
        drop(reservation);
        let all = budget.reserve(1 << 40, 1).await.expect("within budget");
        assert_eq!(all.num_permits(), 100);
    }
}
