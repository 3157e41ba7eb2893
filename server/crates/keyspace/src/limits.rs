//! Limits of each client: watches, streams, bytes of requests and responses. And the memory that all
//! large lists share.
//!
//! A client is a user, or the address that a connection comes from where no user is known. Everything
//! is off by default, and nothing is counted then. etcd has no such limits.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metastore_proto::error_text::EtcdError;
use metastore_telemetry::metrics::METRICS;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes of a key and its value in a list of which nothing is known yet.
const FIRST_BYTES_PER_KEY: u64 = 256;

/// Client that a limit counts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ClientKey {
    /// A user of authentication.
    User(Arc<str>),
    /// All clients from this address.
    Address(IpAddr),
    /// All clients on Unix sockets.
    Local,
}

/// Resource with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// Watches.
    Watches,
    /// Streams of gRPC.
    Streams,
    /// Bytes of requests that are being served, and of responses that are not taken yet.
    Bytes,
}

const RESOURCES: usize = 3;
const RESOURCE_NAMES: [&str; RESOURCES] = ["watches", "streams", "bytes"];

/// The limits of each client, 0 for none.
#[derive(Debug)]
pub struct ClientLimits {
    max: [u64; RESOURCES],
    used: Mutex<HashMap<ClientKey, [u64; RESOURCES]>>,
}

impl ClientLimits {
    /// The limits of watches, streams and bytes. 0: no limit. `None`: nothing is limited.
    pub fn new(max: [u64; RESOURCES]) -> Option<Arc<Self>> {
        (max != [0; RESOURCES]).then(|| Arc::new(Self::with(max)))
    }

    fn with(max: [u64; RESOURCES]) -> Self {
        Self { max, used: Mutex::default() }
    }

    /// A reservation of nothing yet.
    pub fn reservation(self: &Arc<Self>, client: ClientKey, resource: Resource) -> Reservation {
        Reservation { limits: Arc::clone(self), client, resource, amount: 0 }
    }

    /// Takes so much of a resource.
    ///
    /// # Errors
    /// `too many requests` when the client would have more than it may. A request that is larger than
    /// the limit by itself passes when the client has nothing else.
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

/// Share of a resource that a client holds; given back when it is dropped.
#[derive(Debug)]
pub struct Reservation {
    limits: Arc<ClientLimits>,
    client: ClientKey,
    resource: Resource,
    amount: u64,
}

impl Reservation {
    /// Takes more.
    ///
    /// # Errors
    /// As [`ClientLimits::reserve`].
    pub fn grow(&mut self, amount: u64) -> Result<(), EtcdError> {
        let resource = self.resource as usize;
        let max = self.limits.max[resource];
        if max == 0 || amount == 0 {
            return Ok(());
        }
        let mut used = self.limits.used.lock();
        let own = used.entry(self.client.clone()).or_default();
        if own[resource] > 0 && own[resource].saturating_add(amount) > max {
            drop(used);
            METRICS.client_limit_refusals.with_label_values(&[RESOURCE_NAMES[resource]]).inc();
            return Err(EtcdError::RequestTooManyRequests);
        }
        own[resource] += amount;
        self.amount += amount;
        Ok(())
    }

    /// Gives some of it back.
    pub fn shrink(&mut self, amount: u64) {
        let amount = amount.min(self.amount);
        if amount == 0 {
            return;
        }
        self.amount -= amount;
        let mut used = self.limits.used.lock();
        if let Some(own) = used.get_mut(&self.client) {
            own[self.resource as usize] -= amount;
            if *own == [0; RESOURCES] {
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

/// Admission of large lists: what they all together may have in memory.
///
/// How large a list is going to be is known when it was read. Before, its keys are counted, which costs
/// little, and each is taken to be as large as the keys of the store or of the lists before, whichever
/// are larger.
pub struct ListBudget {
    /// In KiB: a semaphore counts to 2^61, a permit to 2^32.
    free_kib: Arc<Semaphore>,
    max_kib: u32,
    bytes_per_key: AtomicU64,
}

/// Part of the budget, given back when the response has been sent.
pub type ListReservation = OwnedSemaphorePermit;

fn kib(bytes: u64) -> u32 {
    u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX)
}

impl ListBudget {
    /// A budget of so many bytes. `None` for 0: there is no limit.
    pub fn new(max_bytes: u64) -> Option<Self> {
        (max_bytes > 0).then(|| Self::with(max_bytes))
    }

    fn with(max_bytes: u64) -> Self {
        let max_kib = kib(max_bytes).max(1);
        Self {
            free_kib: Arc::new(Semaphore::new(max_kib as usize)),
            max_kib,
            bytes_per_key: AtomicU64::new(FIRST_BYTES_PER_KEY),
        }
    }

    /// Waits until there is room for a list of so many keys, in a store of keys of this size. One that
    /// is larger than the budget waits until it is alone.
    pub async fn reserve(&self, keys: u64, bytes_per_key: u64) -> Option<ListReservation> {
        let learnt = self.bytes_per_key.load(Ordering::Relaxed);
        let bytes = keys.saturating_mul(learnt.max(bytes_per_key));
        let wanted = kib(bytes).clamp(1, self.max_kib);
        // The semaphore is never closed.
        Arc::clone(&self.free_kib).acquire_many_owned(wanted).await.ok()
    }

    /// Sets a reservation to what the list turned out to be, as far as there is room, and improves the next estimate.
    pub fn adjust(&self, reservation: &mut ListReservation, keys: u64, bytes: u64) {
        if let Some(each) = bytes.checked_div(keys) {
            let before = self.bytes_per_key.load(Ordering::Relaxed);
            let now = (before * 3 + each.max(1)).div_ceil(4);
            self.bytes_per_key.store(now, Ordering::Relaxed);
        }
        let (has, needs) = (reservation.num_permits(), kib(bytes).clamp(1, self.max_kib) as usize);
        if has > needs {
            drop(reservation.split(has - needs));
        } else if let Ok(more) = u32::try_from(needs - has)
            && let Ok(more) = Arc::clone(&self.free_kib).try_acquire_many_owned(more)
        {
            reservation.merge(more);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(last: u8) -> ClientKey {
        ClientKey::Address(IpAddr::from([10, 0, 0, last]))
    }

    #[test]
    fn each_client_has_its_own_limit_and_gives_back_what_it_had() {
        let limits = Arc::new(ClientLimits::with([2, 0, 100]));
        let (one, two) = (client(1), client(2));
        let mut watches = limits.reservation(one.clone(), Resource::Watches);
        watches.grow(1).expect("the first");
        watches.grow(1).expect("the second");
        assert_eq!(watches.grow(1), Err(EtcdError::RequestTooManyRequests));
        limits.reserve(&two, Resource::Watches, 1).expect("another client");
        watches.shrink(1);
        watches.grow(1).expect("one was given back");
        drop(watches);
        assert!(limits.used.lock().is_empty());
        // No limit for streams.
        let _streams = limits.reserve(&one, Resource::Streams, 1000).expect("no limit");
        // A request that is too large by itself passes alone.
        let large = limits.reserve(&one, Resource::Bytes, 500).expect("nothing else");
        limits.reserve(&one, Resource::Bytes, 1).expect_err("something else");
        drop(large);
        limits.reserve(&one, Resource::Bytes, 1).expect("free again");
    }

    #[tokio::test]
    async fn lists_wait_for_room_and_learn_their_size() {
        let budget = ListBudget::with(100 * 1024);
        let mut first = budget.reserve(60, 1024).await.expect("room");
        assert_eq!(first.num_permits(), 60);
        let waiting = budget.reserve(60, 1024);
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        budget.adjust(&mut first, 60, 60 * 512);
        assert_eq!(budget.bytes_per_key.load(Ordering::Relaxed), 320);
        assert_eq!(first.num_permits(), 30);
        let second = waiting.await.expect("room");
        assert_eq!(second.num_permits(), 60);
        drop((first, second));
        let learnt = budget.reserve(32, 1).await.expect("room");
        assert_eq!(learnt.num_permits(), 10);
        drop(learnt);
        // A list above the budget has all of it.
        let all = budget.reserve(1 << 40, 1).await.expect("room");
        assert_eq!(all.num_permits(), 100);
    }
}
