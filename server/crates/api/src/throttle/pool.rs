//! A weighted semaphore that is fair between clients, and between the connections of a client.
//!
//! A first-in, first-out semaphore would let one client's flood delay everybody else. A [`Pool`]
//! prevents that in two ways:
//!
//! * No connection may hold all of a pool. See [`ConnectionShare`].
//! * Waiters are served by self-clocked fair queueing. Each connection has its own queue, whose
//!   first waiter gets a virtual finish time, and the earliest finish time is served next. That
//!   time grows with the waiter's amount, and with the number of connections on which the same
//!   client is waiting. Small requests therefore overtake large ones, and opening more connections
//!   does not give a client a larger share.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Fraction;
use super::memory::ClientMemory;

/// Identifies a connection by its remote address. All Unix sockets count as one connection.
pub(crate) type Connection = Option<SocketAddr>;

/// All connections from one IP address together may fill about 15/16 of a pool: see
/// [`State::fits`]. This does not apply to permits that the queue grants, because the queue is
/// already fair between clients.
const ADDRESS_FACTOR: u64 = 15;
/// A connection that holds at most this share of a pool is exempt from the limit of its address.
const LIGHT_CONNECTION_SHARE: Fraction = Fraction::new(1, 256);
/// If the first waiter in the queue does not fit, others may overtake it only if its connection
/// already holds more than this share of the pool. Otherwise a large request could starve.
const HEAVY_CONNECTION_SHARE: Fraction = Fraction::new(1, 8);
/// A pool is busy once more than this share of it is in use.
const BUSY_SHARE: Fraction = Fraction::new(1, 4);

/// How much of a pool one connection may fill.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum ConnectionShare {
    /// About 3/4 of the pool.
    #[default]
    Normal,
    /// About 7/8 of the pool.
    Large,
}

impl ConnectionShare {
    /// The ratio of what the connection holds to what it must leave free. See [`State::fits`].
    const fn factor(self) -> u64 {
        match self {
            Self::Normal => 3,
            Self::Large => 7,
        }
    }
}

/// The client that a waiting connection belongs to: its user, or else its IP address.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Owner {
    User(Arc<str>),
    Address(Option<IpAddr>),
}

/// Orders the waiters of a connection: by the arrival of their requests, then by a sequence number.
type Ticket = (Instant, u64);

/// A limited resource, such as bytes or threads.
pub(crate) struct Pool {
    state: Mutex<State>,
}

enum Capacity {
    Fixed(u64),
    /// The part of `memory` that the other pools are not using, minus `headroom`.
    Shared {
        memory: Arc<ClientMemory>,
        headroom: u64,
    },
}

impl Default for Capacity {
    fn default() -> Self {
        Self::Fixed(0)
    }
}

#[derive(Default)]
struct State {
    capacity: Capacity,
    connection_share: ConnectionShare,
    /// What each connection may hold even if the pool is exhausted.
    allowance: u64,
    used: u64,
    by_connection: HashMap<Connection, u64>,
    by_address: HashMap<Option<IpAddr>, u64>,
    queues: HashMap<Connection, Queue>,
    /// How many queues each owner has.
    owners: HashMap<Owner, u64>,
    /// The queues, by the virtual finish time of their first waiter.
    order: BTreeSet<(u64, Connection)>,
    virtual_time: u64,
    next_ticket: u64,
}

/// The waiters of one connection. Never empty.
struct Queue {
    owner: Owner,
    finish_time: u64,
    waiters: BTreeMap<Ticket, Waiter>,
}

struct Waiter {
    amount: u64,
    grant: oneshot::Sender<Permit>,
}

impl Pool {
    pub fn new(capacity: u64, allowance: u64) -> Arc<Self> {
        Self::with_capacity(
            Capacity::Fixed(capacity),
            ConnectionShare::Normal,
            allowance,
        )
    }

    /// Creates a pool that takes its bytes from `memory`, and leaves `headroom` bytes of it free
    /// for other pools.
    pub fn sharing(
        memory: &Arc<ClientMemory>,
        headroom: u64,
        connection_share: ConnectionShare,
        allowance: u64,
    ) -> Arc<Self> {
        let memory = Arc::clone(memory);
        let capacity = Capacity::Shared { memory, headroom };
        Self::with_capacity(capacity, connection_share, allowance)
    }

    fn with_capacity(
        capacity: Capacity,
        connection_share: ConnectionShare,
        allowance: u64,
    ) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(State {
                capacity,
                connection_share,
                allowance,
                ..State::default()
            }),
        })
    }

    pub fn capacity(&self) -> u64 {
        self.state.lock().capacity()
    }

    /// Changes the capacity. Permits that exceed it stay valid.
    pub fn set_capacity(self: &Arc<Self>, capacity: u64) {
        let mut state = self.state.lock();
        state.capacity = Capacity::Fixed(capacity);
        self.dispatch(state, None);
    }

    /// Grants permits to the waiters that fit now, since other pools may have released memory.
    /// Returns whether there were any waiters.
    pub fn retry_waiters(self: &Arc<Self>) -> bool {
        let state = self.state.lock();
        let has_waiters = !state.queues.is_empty();
        if has_waiters {
            self.dispatch(state, None);
        }
        has_waiters
    }

    /// Whether more than a quarter is in use.
    pub fn is_busy(&self) -> bool {
        let state = self.state.lock();
        state.used > BUSY_SHARE.of(state.capacity())
    }

    pub fn used(&self) -> u64 {
        self.state.lock().used
    }

    pub fn held(&self, connection: Connection) -> u64 {
        self.state.lock().held(connection)
    }

    /// The largest amount that one permit could have now.
    pub fn amount_max(&self) -> u64 {
        self.state.lock().amount_max()
    }

    pub fn has_waiters(&self) -> bool {
        !self.state.lock().queues.is_empty()
    }

    /// Returns a permit with an amount of 0, which can grow later.
    pub fn empty_permit(self: &Arc<Self>, connection: Connection) -> Permit {
        Permit {
            pool: Arc::clone(self),
            connection,
            amount: 0,
            has_waited: false,
            is_largest: false,
        }
    }

    /// Returns a permit if that is possible without waiting and without overtaking a waiter.
    pub fn try_acquire(self: &Arc<Self>, connection: Connection, amount: u64) -> Option<Permit> {
        let mut permit = self.empty_permit(connection);
        permit.try_resize(amount).then_some(permit)
    }

    /// Waits for a permit. `arrived` is when the request arrived. Cancel safe.
    pub async fn acquire(
        self: &Arc<Self>,
        connection: Connection,
        user: Option<Arc<str>>,
        arrived: Instant,
        amount: u64,
    ) -> Permit {
        let owner = user.map_or(Owner::Address(address(connection)), Owner::User);
        let (grant, granted) = oneshot::channel();

        let _waiting = {
            let mut state = self.state.lock();
            state.next_ticket += 1;
            let ticket = (arrived, state.next_ticket);
            state.enqueue(connection, owner, ticket, Waiter { amount, grant });
            self.dispatch(state, connection);
            Waiting {
                pool: self,
                connection,
                ticket,
            }
        };

        granted
            .await
            .expect("a waiter is only removed to grant its permit, or by this future")
    }

    /// Describes, for a log message, the connection with the highest demand: what it holds plus
    /// what it is waiting for.
    pub fn heaviest_connection(&self) -> Option<String> {
        let state = self.state.lock();
        let demand = |connection: &&Connection| {
            let waiters = state
                .queues
                .get(*connection)
                .map(|queue| queue.waiters.values());
            let amounts = waiters.into_iter().flatten().map(|waiter| waiter.amount);
            amounts.fold(state.held(**connection), u64::saturating_add)
        };
        let connection = state
            .by_connection
            .keys()
            .chain(state.queues.keys())
            .max_by_key(demand)?;

        let name = connection.map_or("a Unix socket".to_owned(), |address| address.to_string());
        Some(
            match state.queues.get(connection).map(|queue| &queue.owner) {
                Some(Owner::User(user)) => format!("user {user:?} at {name}"),
                _ => name,
            },
        )
    }

    /// Grants permits to all waiters that fit, and unlocks the state. `changed` is the connection
    /// whose permits or waiters have just changed.
    fn dispatch(self: &Arc<Self>, mut state: MutexGuard<'_, State>, changed: Connection) {
        let mut grants = Vec::new();
        while let Some((connection, waiter)) = state
            .dequeue_within_allowance(changed)
            .or_else(|| state.dequeue())
        {
            let amount = waiter.amount.min(state.amount_max());
            state.change(connection, 0, amount);
            let permit = Permit {
                pool: Arc::clone(self),
                connection,
                amount,
                has_waited: true,
                is_largest: amount < waiter.amount,
            };
            grants.push((waiter.grant, permit));
        }
        drop(state);

        for (grant, permit) in grants {
            // If the waiter has just been cancelled, this drops the permit, which takes the lock.
            let _ = grant.send(permit);
        }
    }
}

impl State {
    fn capacity(&self) -> u64 {
        match &self.capacity {
            Capacity::Fixed(capacity) => *capacity,
            Capacity::Shared { memory, headroom } => memory.capacity(self.used, *headroom),
        }
    }

    /// The largest amount of one permit. A waiter that requests more is granted this amount.
    fn amount_max(&self) -> u64 {
        let factor = self.connection_share.factor();
        (self.capacity() * factor / (factor + 1)).max(1)
    }

    fn held(&self, connection: Connection) -> u64 {
        self.by_connection.get(&connection).copied().unwrap_or(0)
    }

    fn held_by_address(&self, connection: Connection) -> u64 {
        let held = self.by_address.get(&address(connection));
        held.copied().unwrap_or(0)
    }

    /// Whether the connection stays within its allowance if it takes `amount` more.
    ///
    /// Anyone can gain more allowances by opening more connections. So once the memory is
    /// overdrawn, all connections from one IP address share a single allowance.
    fn is_within_allowance(&self, connection: Connection, amount: u64) -> bool {
        let held = match &self.capacity {
            Capacity::Shared { memory, .. } if memory.is_overdrawn() => {
                self.held_by_address(connection)
            }
            _ => self.held(connection),
        };
        held.saturating_add(amount) <= self.allowance
    }

    /// Whether the pool has room for `amount` more, without the connection exceeding its share.
    fn is_within_connection_share(&self, connection: Connection, amount: u64) -> bool {
        self.fits(
            self.held(connection),
            amount,
            self.connection_share.factor(),
        )
    }

    /// Whether the connection may take `amount` more, given what its IP address already holds. A
    /// light connection always may, so that a flood does not lock out other programs on its host.
    fn is_within_address_share(&self, connection: Connection, amount: u64) -> bool {
        let is_light = self.held(connection) + amount <= LIGHT_CONNECTION_SHARE.of(self.capacity());
        is_light || self.fits(self.held_by_address(connection), amount, ADDRESS_FACTOR)
    }

    /// Whether a connection or address that holds `held` may take `amount` more. The amount must
    /// fit, and `held` must be at most `factor` times what would remain free.
    ///
    /// For example, with a factor of 3, a connection that keeps taking small amounts from an
    /// otherwise unused pool stops at 3/4 of it. The more the others hold, the sooner it stops.
    fn fits(&self, held: u64, amount: u64, factor: u64) -> bool {
        let left = self
            .capacity()
            .checked_sub(self.used.saturating_add(amount));
        left.is_some_and(|left| held <= factor * left)
    }

    /// Records that a permit of this connection went from `old` to `new`.
    fn change(&mut self, connection: Connection, old: u64, new: u64) {
        self.used = self.used - old + new;
        if let Capacity::Shared { memory, .. } = &self.capacity {
            memory.change(old, new);
        }
        adjust(&mut self.by_connection, connection, old, new);
        adjust(&mut self.by_address, address(connection), old, new);
    }

    fn enqueue(&mut self, connection: Connection, owner: Owner, ticket: Ticket, waiter: Waiter) {
        if let Some(queue) = self.queues.get_mut(&connection) {
            queue.waiters.insert(ticket, waiter);
            return;
        }

        adjust(&mut self.owners, owner.clone(), 0, 1);
        let waiters = BTreeMap::from([(ticket, waiter)]);
        self.schedule(
            connection,
            Queue {
                owner,
                finish_time: 0,
                waiters,
            },
        );
    }

    /// Gives the queue's first waiter its place in the order, or drops an empty queue.
    fn schedule(&mut self, connection: Connection, mut queue: Queue) {
        let Some(first) = queue.waiters.values().next() else {
            return adjust(&mut self.owners, queue.owner, 1, 0);
        };

        // Capping each amount at `u32::MAX` keeps the virtual time from overflowing.
        let cost = first.amount.min(u32::MAX.into()) * self.owners[&queue.owner];
        queue.finish_time = self.virtual_time.saturating_add(cost);
        self.order.insert((queue.finish_time, connection));
        self.queues.insert(connection, queue);
    }

    fn dequeue_within_allowance(&mut self, connection: Connection) -> Option<(Connection, Waiter)> {
        let (&ticket, waiter) = self.queues.get(&connection)?.waiters.first_key_value()?;
        if !self.is_within_allowance(connection, waiter.amount) {
            return None;
        }
        Some((connection, self.remove(connection, ticket)?))
    }

    /// Removes the next waiter, if its amount fits.
    fn dequeue(&mut self) -> Option<(Connection, Waiter)> {
        let mut next = None;
        for &(finish_time, connection) in &self.order {
            let (&ticket, waiter) = self.queues[&connection].waiters.first_key_value()?;
            let amount = waiter.amount.min(self.amount_max());
            if self.is_within_connection_share(connection, amount) {
                next = Some((finish_time, connection, ticket));
                break;
            }

            let may_be_overtaken =
                self.held(connection) > HEAVY_CONNECTION_SHARE.of(self.capacity());
            if !may_be_overtaken {
                break;
            }
        }

        let (finish_time, connection, ticket) = next?;
        self.virtual_time = self.virtual_time.max(finish_time);
        Some((connection, self.remove(connection, ticket)?))
    }

    fn remove(&mut self, connection: Connection, ticket: Ticket) -> Option<Waiter> {
        let queue = self.queues.get_mut(&connection)?;
        let was_first = queue.waiters.keys().next() == Some(&ticket);
        let waiter = queue.waiters.remove(&ticket)?;

        if was_first && let Some(queue) = self.queues.remove(&connection) {
            self.order.remove(&(queue.finish_time, connection));
            self.schedule(connection, queue);
        }
        Some(waiter)
    }
}

fn address(connection: Connection) -> Option<IpAddr> {
    connection.map(|address| address.ip())
}

/// Replaces `old` with `new` in a sum. Sums of zero are not stored.
fn adjust<K: Eq + std::hash::Hash>(sums: &mut HashMap<K, u64>, key: K, old: u64, new: u64) {
    match sums.entry(key) {
        Entry::Occupied(sum) if *sum.get() - old + new == 0 => drop(sum.remove()),
        Entry::Occupied(mut sum) => *sum.get_mut() = *sum.get() - old + new,
        Entry::Vacant(sum) if new > 0 => drop(sum.insert(new)),
        Entry::Vacant(_) => {}
    }
}

/// Removes a waiter when its future is dropped.
struct Waiting<'a> {
    pool: &'a Arc<Pool>,
    connection: Connection,
    ticket: Ticket,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        if state.remove(self.connection, self.ticket).is_some() {
            self.pool.dispatch(state, self.connection);
        }
    }
}

/// A share of a [`Pool`]. Released on drop.
pub(crate) struct Permit {
    pool: Arc<Pool>,
    connection: Connection,
    amount: u64,
    has_waited: bool,
    /// Whether this permit has reached [`State::amount_max`]. That is more than half of the pool,
    /// so only one permit at a time can reach it.
    is_largest: bool,
}

impl Permit {
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Changes the amount without waiting. Returns false, and changes nothing, if the permit may
    /// not grow that much. Shrinking always succeeds.
    pub fn try_resize(&mut self, amount: u64) -> bool {
        if amount <= self.amount {
            self.resize(amount);
            return true;
        }

        let mut state = self.pool.state.lock();
        if !self.may_grow_to(&state, amount) {
            return false;
        }
        state.change(self.connection, self.amount, amount);
        self.amount = amount;
        true
    }

    /// Whether this permit may grow to `amount` right now, without going through the queue.
    fn may_grow_to(&self, state: &State, amount: u64) -> bool {
        let more = amount - self.amount;
        if state.is_within_allowance(self.connection, more) {
            return true;
        }

        let would_overtake_waiters = !self.has_waited && !state.queues.is_empty();
        if would_overtake_waiters || amount > state.amount_max() {
            return false;
        }

        state.is_within_connection_share(self.connection, more)
            && state.is_within_address_share(self.connection, more)
    }

    /// Like [`Self::try_resize`], but the largest permit may grow beyond the pool's capacity for as
    /// long as `may_overdraw` returns true. This lets one large list at a time succeed.
    pub fn try_grow(&mut self, amount: u64, may_overdraw: impl FnOnce() -> bool) -> bool {
        if !self.is_largest {
            let amount_max = self.pool.state.lock().amount_max();
            if amount <= amount_max {
                return self.try_resize(amount);
            }
            self.is_largest = self.try_resize(amount_max.max(self.amount));
        }

        let is_allowed = self.is_largest && may_overdraw();
        if is_allowed {
            self.resize(amount);
        }
        is_allowed
    }

    /// Changes the amount even if that overdraws the pool. Use it to account for memory that has
    /// already been allocated.
    pub fn resize(&mut self, amount: u64) {
        if amount == self.amount {
            return;
        }

        let mut state = self.pool.state.lock();
        state.change(self.connection, self.amount, amount);
        self.amount = amount;
        self.pool.dispatch(state, self.connection);
    }

    /// Moves the connection's waiters back in the queue, as if this permit had been larger by
    /// `cost`. Use it for work whose cost is known only afterwards.
    pub fn charge(&self, cost: u64) {
        let state = &mut *self.pool.state.lock();
        let Some(queue) = state.queues.get_mut(&self.connection) else {
            return;
        };

        state.order.remove(&(queue.finish_time, self.connection));
        queue.finish_time += cost * state.owners[&queue.owner];
        state.order.insert((queue.finish_time, self.connection));
    }

    /// Whether another connection is waiting for this permit's pool. A connection that holds more
    /// than this one does not count, because it may be waiting only for its own share.
    pub fn is_contended(&self) -> bool {
        let state = self.pool.state.lock();
        let held = state.held(self.connection);
        let mut waiting = state.queues.keys();
        waiting.any(|other| *other != self.connection && state.held(*other) <= held)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::LocalBoxFuture;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn connection(host: u8, port: u16) -> Connection {
        Some(SocketAddr::from(([10, 0, 0, host], port)))
    }

    /// Starts to wait for a permit, which must not be available yet.
    fn wait(pool: &Arc<Pool>, from: Connection, amount: u64) -> LocalBoxFuture<'_, Permit> {
        let mut waiting = pool
            .acquire(from, None, Instant::now(), amount)
            .boxed_local();
        assert!((&mut waiting).now_or_never().is_none());
        waiting
    }

    /// Queues these requests on a pool that serves one at a time, and returns the order of service.
    fn order_of_service(requests: &[(Connection, u64)]) -> Vec<usize> {
        let pool = Pool::new(1, 0);
        let blocker = pool.try_acquire(None, 1);
        let waiters = requests
            .iter()
            .map(|(from, amount)| wait(&pool, *from, *amount));
        let mut waiters: Vec<_> = waiters.enumerate().collect();
        drop(blocker);

        let mut order = Vec::new();
        while !waiters.is_empty() {
            let served = waiters
                .iter_mut()
                .position(|(_, it)| it.now_or_never().is_some());
            order.push(waiters.remove(served.expect("the pool is not idle")).0);
        }
        order
    }

    #[test]
    fn a_small_request_overtakes_a_flood_on_another_connection() {
        let mut requests = vec![(connection(1, 1), 100); 50];
        requests.push((connection(1, 2), 1));
        assert_eq!(order_of_service(&requests)[0], 50);
    }

    #[test]
    fn a_connection_whose_work_was_expensive_waits_longer() {
        let pool = Pool::new(1, 0);
        let expensive = pool
            .try_acquire(connection(1, 1), 1)
            .expect("the pool is unused");
        let mut next = wait(&pool, connection(1, 1), 1);
        let cheap = [(); 20].map(|()| wait(&pool, connection(1, 2), 1));

        expensive.charge(100);
        drop(expensive);
        assert!(
            cheap
                .into_iter()
                .all(|waiter| waiter.now_or_never().is_some())
        );
        assert!((&mut next).now_or_never().is_some());
    }

    #[test]
    fn more_connections_do_not_give_a_larger_share() {
        let flood = (0..400).map(|number| (connection(1, number % 20), 10));
        let requests: Vec<_> = flood.chain([(connection(2, 1), 10); 100]).collect();
        let order = order_of_service(&requests);
        let others = order[..200].iter().filter(|index| **index >= 400).count();
        assert!(others >= 85, "the other client got {others} of 200");
    }

    #[test]
    fn one_connection_and_one_address_leave_room_for_others() {
        let pool = Pool::new(1600, 0);
        let take_all = |from| std::iter::from_fn(|| pool.try_acquire(from, 1)).collect::<Vec<_>>();
        let first = take_all(connection(1, 0));
        assert_eq!(first.len(), 1200);

        let more: Vec<_> = (1..10)
            .flat_map(|port| take_all(connection(1, port)))
            .collect();
        assert!((1500..1550).contains(&(first.len() + more.len())));
        assert!(pool.try_acquire(connection(1, 99), 5).is_some());
        assert!(pool.try_acquire(connection(1, 99), 50).is_none());
        assert!(pool.try_acquire(connection(2, 0), 50).is_some());
    }

    #[test]
    fn the_allowance_is_available_in_an_overdrawn_pool() {
        let pool = Pool::new(100, 10);
        let mut flood = pool.empty_permit(connection(1, 1));
        flood.resize(1000);

        let light = pool.try_acquire(connection(1, 2), 10);
        assert!(light.is_some() && pool.try_acquire(connection(1, 2), 1).is_none());

        let next = wait(&pool, connection(1, 2), 10);
        drop(light);
        assert!(next.now_or_never().is_some());
    }

    #[test]
    fn a_connection_at_its_limit_does_not_block_others() {
        let pool = Pool::new(100, 0);
        let held = pool
            .try_acquire(connection(1, 1), 75)
            .expect("the pool is unused");
        let flood = wait(&pool, connection(1, 1), 1);
        assert_eq!(pool.heaviest_connection().as_deref(), Some("10.0.0.1:1"));
        assert!(!held.is_contended());

        let other = pool
            .acquire(connection(1, 2), None, Instant::now(), 20)
            .now_or_never();
        assert!(other.is_some());
        drop(held);
        assert!(flood.now_or_never().is_some());
    }

    #[test]
    fn random_use_starves_nobody_and_leaks_nothing() {
        for seed in 0..200 {
            let mut random = StdRng::seed_from_u64(seed);
            let pool = Pool::new(100, 0);
            let mut waiters = Vec::new();
            let mut permits = Vec::new();

            for step in 0..400 {
                let from = connection(random.random_range(0..3), random.random_range(0..3));
                let amount = random.random_range(1..150);
                match random.random_range(0..5) {
                    _ if step >= 200 => permits.clear(),
                    0 if !waiters.is_empty() => drop(waiters.remove(amount % waiters.len())),
                    1 if !permits.is_empty() => drop(permits.remove(amount % permits.len())),
                    2 => permits.extend(pool.try_acquire(from, amount as u64)),
                    _ => waiters.push(Box::pin(pool.acquire(
                        from,
                        None,
                        Instant::now(),
                        amount as u64,
                    ))),
                }
                waiters.retain_mut(|it| it.now_or_never().map(|it| permits.push(it)).is_none());
                assert!(pool.state.lock().used <= 100, "seed {seed}");
            }

            permits.clear();
            let state = pool.state.lock();
            let entries = state.by_connection.len() + state.by_address.len() + state.owners.len();
            assert_eq!(
                (waiters.len(), state.used, entries, state.order.len()),
                (0, 0, 0, 0),
                "seed {seed}"
            );
        }
    }
}
