//! Checks the nine watch guarantees under random clients, changes, compactions and interleavings:
//! ordered, unique, atomic, reliable, resumable, bookmarkable, and correct previous values,
//! creations and filters.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fixture;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fixture::*;
use metastore_proto::EncodedKeyValue;
use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use metastore_proto::internal::command::Request;
use metastore_proto::mvccpb::Event;
use metastore_revision_model::{KeyRange, Revision};
use metastore_store::{EngineError, EventScan, PinnedRevision, Reader};
use metastore_watch::{History, HistoryError, Hub, HubOptions};

const RUNS: u64 = 150;
const STEPS: usize = 600;
const CLIENTS: usize = 4;

struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound as u64) as usize
    }

    fn chance(&mut self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())]
    }
}

type Interruption = Box<dyn FnOnce(&Hub) + Send>;

/// Operations injected into a history scan, while the hub's lock is released.
#[derive(Clone, Default)]
struct Interruptions {
    hub: Arc<OnceLock<Hub>>,
    during_scan: Arc<Mutex<Vec<Interruption>>>,
    /// Injected into the next read of previous values, rather than into a scan.
    during_load: Arc<Mutex<Option<Interruption>>>,
}

impl Interruptions {
    fn run_during_load(&self) {
        let Some(interruption) = self.during_load.lock().unwrap().take() else {
            return;
        };
        let hub = self.hub.get().unwrap().clone();
        let (sender, done) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            interruption(&hub);
            sender.send(()).unwrap();
        });
        done.recv_timeout(Duration::from_secs(60))
            .expect("the hub's lock is released");
    }

    fn run_during_scan(&self, run_all: bool) {
        let mut pending = std::mem::take(&mut *self.during_scan.lock().unwrap());
        let later = if run_all {
            Vec::new()
        } else {
            pending.split_off(pending.len() / 2)
        };
        self.during_scan.lock().unwrap().extend(later);
        for interruption in pending {
            interruption(self.hub.get().unwrap());
        }
    }
}

struct InterruptedReader {
    reader: Reader,
    interruptions: Interruptions,
}

impl History for InterruptedReader {
    fn revision(&self) -> i64 {
        self.reader.revision()
    }

    fn compact_revision(&self) -> i64 {
        self.reader.compact_revision()
    }

    fn events(
        &self,
        from: i64,
        to: i64,
        max_bytes: usize,
        revision_bytes_max: usize,
        key_filter: &dyn Fn(&[u8]) -> bool,
        with_previous: bool,
    ) -> Result<EventScan, HistoryError> {
        self.interruptions.run_during_scan(false);
        let scan = History::events(
            &self.reader,
            from,
            to,
            max_bytes,
            revision_bytes_max,
            key_filter,
            with_previous,
        );
        self.interruptions.run_during_scan(true);
        scan
    }

    fn pin_revision(&self, revision: i64) -> Result<PinnedRevision, HistoryError> {
        History::pin_revision(&self.reader, revision)
    }

    fn previous_key_value(
        &self,
        previous: Revision,
    ) -> Result<Option<EncodedKeyValue>, EngineError> {
        self.interruptions.run_during_load();
        self.reader.previous_key_value(previous)
    }

    fn previous_key_values(
        &self,
        previous: &[Revision],
    ) -> Result<Vec<Option<EncodedKeyValue>>, EngineError> {
        self.interruptions.run_during_load();
        self.reader.previous_key_values(previous)
    }

    fn set_preload_prev_kv(&self, enabled: bool) {
        self.reader.set_preload_prev_kv(enabled);
    }
}

/// An event as a watcher with `prev_kv` must see it.
struct ExpectedEvent {
    key: Bytes,
    event: Event,
}

/// A watcher as its client sees it.
struct Watcher {
    request: WatchCreateRequest,
    range: KeyRange,
    /// The first revision whose events are still expected.
    cursor: i64,
    /// Whether the start revision was already compacted. If so, the watcher must receive only a
    /// cancellation.
    is_start_compacted: bool,
    fragments: Vec<Event>,
}

struct SimulatedClient {
    client: Client,
    pending_creates: VecDeque<(WatchCreateRequest, bool)>,
    watchers: BTreeMap<i64, Watcher>,
}

struct Simulation {
    random: Random,
    store: Fixture,
    interruptions: Interruptions,
    clients: Vec<SimulatedClient>,
    /// The expected events, by revision.
    expected: BTreeMap<i64, Vec<ExpectedEvent>>,
    current_kvs: HashMap<Bytes, EncodedKeyValue>,
    now: Duration,
    /// A client that reads nothing until the end.
    stalled_client: Option<usize>,
    queue_bytes: usize,
    history_bytes_max: usize,
    largest_revision_bytes: usize,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let queue_bytes = random.pick(&[1_000, 5_000, 1 << 20]);
        let history_bytes_max = random.pick(&[0, 3_000, 1 << 20]);
        let options = HubOptions {
            stream_queue_bytes_max: queue_bytes,
            history_bytes_max,
            recent_events_max: random.pick(&[0, 10, 100, 10_000]),
            revision_bytes_max: random.pick(&[0, 700, 1 << 20]),
            recent_bytes_max: 1 << 20,
            inbox_bytes_max: random.pick(&[500, 5_000, 1 << 20]),
            fragment_bytes: random.pick(&[200, 1_000, 1 << 20]),
            progress_interval: Duration::from_secs(1),
            ..HubOptions::default()
        };
        let stalled_client = random.chance(50).then_some(0);

        let interruptions = Interruptions::default();
        let store = Fixture::with_history(options, |reader| InterruptedReader {
            reader,
            interruptions: interruptions.clone(),
        });
        let _ = interruptions.hub.set(store.hub.clone());

        let mut simulation = Self {
            random,
            store,
            interruptions,
            clients: Vec::new(),
            expected: BTreeMap::new(),
            current_kvs: HashMap::new(),
            now: Duration::ZERO,
            stalled_client,
            queue_bytes,
            history_bytes_max,
            largest_revision_bytes: 0,
        };
        for _ in 0..CLIENTS {
            let client = simulation.new_client();
            simulation.clients.push(client);
        }
        simulation
    }

    fn new_client(&self) -> SimulatedClient {
        SimulatedClient {
            client: self.store.client(),
            pending_creates: VecDeque::new(),
            watchers: BTreeMap::new(),
        }
    }

    fn step(&mut self) {
        match self.random.below(100) {
            0..25 => self.commit_random_changes(),
            25..38 => self.store.publish(),
            38..40 => self.store.omit_last_event(),
            40..55 => {
                self.store.hub.dispatch_step().unwrap();
            }
            55..70 => self.catch_up(),
            70..76 => self.create(),
            76..79 => self.cancel(),
            79..82 => {
                let client = self.random.below(CLIENTS);
                let client = &self.clients[client];
                let control = client.client.stream.control();
                for watcher in client.watchers.values() {
                    control.send_early_progress(&watcher.request.key);
                }
                control.request_progress();
            }
            82..94 => {
                let client = self.random.below(CLIENTS);
                let count = self.random.pick(&[1, 3, 100]);
                if self.stalled_client != Some(client) {
                    self.read(client, count);
                }
            }
            94 => self.compact(),
            95 => {
                self.store.reader.collect_garbage_step(10).unwrap();
            }
            96 | 97 => {
                self.now += Duration::from_millis(700);
                self.store.hub.tick(self.now);
            }
            98 if self.random.chance(30) => self.install_snapshot(),
            99 if self.random.chance(30) => {
                let client = self.random.below(CLIENTS);
                self.clients[client] = self.new_client();
            }
            _ => {}
        }

        let largest_response_bytes = self.largest_revision_bytes.max(self.history_bytes_max);
        let bound = CLIENTS * (self.queue_bytes + largest_response_bytes + 20_000);
        let statistics = self.store.hub.statistics();
        assert!(statistics.queued_bytes <= bound, "{statistics:?}");
    }

    fn random_key(&mut self) -> &'static str {
        self.random.pick(&["a", "a1", "a2", "b", "b/1", "c"])
    }

    fn commit_random_changes(&mut self) {
        for _ in 0..=self.random.below(4) {
            let value = "v".repeat(self.random.pick(&[1, 10, 300]));
            let request = match self.random.below(3) {
                0 => put(self.random_key(), &value),
                1 => delete(self.random_key()),
                _ => {
                    let mut changes = vec![];
                    for key in ["a", "a1", "b", "b/1"] {
                        match self.random.below(3) {
                            0 => changes.push((key, Some(value.as_str()))),
                            1 => changes.push((key, None)),
                            _ => {}
                        }
                    }
                    txn(&changes)
                }
            };
            self.commit([request]);
        }
    }

    fn commit(&mut self, requests: impl IntoIterator<Item = Request>) {
        let before = self.store.revision();
        self.store.commit(requests);
        for (revision, events) in self.store.history.range(before + 1..) {
            let expected = self.expected.entry(*revision).or_default();
            let mut bytes = 0;
            for event in &events.events {
                let previous = if event.tombstone {
                    self.current_kvs.remove(&event.key)
                } else {
                    self.current_kvs
                        .insert(event.key.clone(), event.key_value.clone())
                };
                bytes += 500 + event.key_value.0.len();
                bytes += previous.as_ref().map_or(0, |pair| pair.0.len());
                expected.push(ExpectedEvent {
                    key: event.key.clone(),
                    event: Event {
                        r#type: i32::from(event.tombstone),
                        kv: Some(event.key_value.clone()),
                        prev_kv: previous,
                    },
                });
            }
            self.largest_revision_bytes = self.largest_revision_bytes.max(bytes);
        }
    }

    /// Runs a catch-up step with other operations interleaved.
    fn catch_up(&mut self) {
        let mut interruptions: Vec<Interruption> = Vec::new();
        for _ in 0..self.random.below(4) {
            match self.random.below(5) {
                0 => interruptions.push(Box::new(|hub| {
                    hub.dispatch_step().unwrap();
                })),
                1 => {
                    let client = &self.clients[self.random.below(CLIENTS)];
                    let ids: Vec<i64> = client.watchers.keys().copied().collect();
                    if !ids.is_empty() {
                        let id = self.random.pick(&ids);
                        let control = client.client.stream.control();
                        interruptions.push(Box::new(move |_| control.cancel(id)));
                    }
                }
                2 => {
                    // Only one interruption gets the unpublished events, because revisions must be
                    // published in order.
                    if !self.store.unpublished.is_empty() {
                        let events = std::mem::take(&mut self.store.unpublished);
                        let revision = self.store.revision();
                        interruptions.push(Box::new(move |hub| hub.publish(events, revision)));
                    }
                }
                // Install a snapshot of all committed changes in the middle of a scan.
                3 if self.random.chance(20) => {
                    self.store.unpublished.clear();
                    let history = self.interrupted_reader();
                    interruptions.push(Box::new(move |hub| hub.replace_reader(history)));
                }
                _ => {
                    let reader = self.store.reader.clone();
                    interruptions.push(Box::new(move |_| {
                        reader.collect_garbage_step(3).unwrap();
                    }));
                }
            }
        }

        self.interruptions
            .during_scan
            .lock()
            .unwrap()
            .extend(interruptions);
        self.store.hub.catch_up_step().unwrap();
        // If there was no scan, run the interruptions now.
        self.interruptions.run_during_scan(true);
    }

    fn create(&mut self) {
        let revision = self.store.revision();
        let client = self.random.below(CLIENTS);
        if !self.clients[client].client.stream.accepts_requests() {
            return;
        }

        let key = self.random_key();
        let mut request = match self.random.below(4) {
            0 => watch(key),
            1 => watch_prefix(key),
            2 => watch_prefix(""),
            _ => WatchCreateRequest {
                range_end: self.random.pick(&["\0", "b", "a2", "zz"]).into(),
                ..watch(key)
            },
        };
        request.start_revision = match self.random.below(5) {
            0 | 1 => 0,
            2 => self.random.below(revision as usize + 1) as i64,
            3 => (revision - self.random.below(10) as i64).max(0),
            _ => revision + self.random.below(10) as i64,
        };

        request.prev_kv = self.random.chance(50);
        request.fragment = self.random.chance(30);
        request.progress_notify = self.random.chance(50);
        request.watch_id = self.random.pick(&[0, 0, 0, 3, 7]);
        request.filters = self
            .random
            .pick(&[&[][..], &[], &[0], &[1], &[0, 1]])
            .to_vec();

        let start = request.start_revision;
        let compact_revision = self.store.reader.compact_revision();
        let is_start_compacted = start != 0 && start < compact_revision;
        let client = &mut self.clients[client];
        client.client.stream.create(&request);
        client
            .pending_creates
            .push_back((request, is_start_compacted));
    }

    fn cancel(&mut self) {
        let id = self.random.pick(&[0, 1, 2, 3, 7]);
        let client = self.random.below(CLIENTS);
        self.clients[client].client.stream.cancel(id);
    }

    fn compact(&mut self) {
        let compact_revision = self.store.reader.compact_revision().max(0);
        let revision = self.store.revision();
        if revision > compact_revision {
            let offset = self.random.below((revision - compact_revision) as usize) as i64;
            self.commit([compaction(compact_revision + 1 + offset)]);
        }
    }

    /// Simulates installing a snapshot with changes that were never published to the hub.
    fn install_snapshot(&mut self) {
        self.commit_random_changes();
        self.store.unpublished.clear();
        self.store.hub.replace_reader(self.interrupted_reader());
    }

    fn interrupted_reader(&self) -> InterruptedReader {
        InterruptedReader {
            reader: self.store.reader.clone(),
            interruptions: self.interruptions.clone(),
        }
    }

    fn read(&mut self, client: usize, count: usize) -> usize {
        for done in 0..count {
            let Some(response) = self.clients[client].client.next() else {
                return done;
            };
            self.check(client, response);
        }
        count
    }

    fn check(&mut self, client: usize, response: WatchResponse) {
        let revision = response.header.as_ref().unwrap().revision;
        let client = &mut self.clients[client];
        assert!(revision <= self.store.revision());

        if response.created {
            let (request, is_start_compacted) = client
                .pending_creates
                .pop_front()
                .expect("a create request is pending");
            if response.canceled {
                let range = KeyRange::new(request.key.clone(), request.range_end.clone());
                assert_eq!(response.watch_id, -1);
                assert!(range.is_empty() || request.watch_id != 0, "{request:?}");
                return;
            }

            let range = KeyRange::new(
                if request.key.is_empty() {
                    "\0".into()
                } else {
                    request.key.clone()
                },
                request.range_end.clone(),
            );
            let cursor = match request.start_revision {
                0 => revision + 1,
                start => start,
            };
            let watcher = Watcher {
                is_start_compacted: is_start_compacted && request.start_revision <= revision,
                request,
                range,
                cursor,
                fragments: Vec::new(),
            };
            let replaced = client.watchers.insert(response.watch_id, watcher);
            assert!(replaced.is_none(), "the id was in use");
            return;
        }

        if response.canceled {
            let watcher = client.watchers.remove(&response.watch_id);
            if response.compact_revision != 0 {
                let watcher = watcher.expect("a compacted watcher existed");
                assert_eq!(revision, 0);
                assert!(watcher.fragments.is_empty());
                assert!(watcher.cursor < response.compact_revision);
                assert!(response.compact_revision <= self.store.reader.compact_revision());
            }
            return;
        }

        if response.events.is_empty() {
            let notified: Vec<&Watcher> = match response.watch_id {
                -1 => client.watchers.values().collect(),
                id => vec![&client.watchers[&id]],
            };
            assert!(!notified.is_empty());
            for watcher in notified {
                assert!(response.watch_id == -1 || watcher.request.progress_notify);
                assert!(watcher.request.start_revision <= revision);
                assert!(watcher.fragments.is_empty());
                let missing = expected_events(&self.expected, watcher, revision).count();
                assert_eq!(missing, 0, "progress {revision} overtook events");
            }
            return;
        }

        let watcher = client
            .watchers
            .get_mut(&response.watch_id)
            .expect("events come between created and canceled");
        assert!(!watcher.is_start_compacted);
        watcher.fragments.extend(response.events);
        if response.fragment {
            assert!(watcher.request.fragment);
            return;
        }

        let events = std::mem::take(&mut watcher.fragments);
        let last = mod_revision(events.last().unwrap());
        assert!(last <= revision);
        let compact_revision = self.store.reader.compact_revision();
        let mut expected = expected_events(&self.expected, watcher, last);
        for event in &events {
            let expected = &expected.next().expect("no event is duplicated").event;
            assert_eq!(event.r#type, expected.r#type);
            assert_eq!(
                event.kv, expected.kv,
                "an event is missing or has the wrong key-value"
            );
            if !watcher.request.prev_kv {
                assert_eq!(event.prev_kv, None);
            } else if event.prev_kv.is_some() || mod_revision(event) > compact_revision {
                assert_eq!(event.prev_kv, expected.prev_kv);
            }
            let pair = expected.kv.as_ref().unwrap().decode().unwrap();
            let is_create = event.r#type == 0 && pair.create_revision == pair.mod_revision;
            if event.r#type == 0 {
                assert_eq!(is_create, expected.prev_kv.is_none());
            }
        }

        assert!(expected.next().is_none(), "a part of a revision is missing");
        drop(expected);
        watcher.cursor = last + 1;
    }

    /// Drains all streams and checks that everything was delivered.
    fn finish(&mut self) {
        self.store.publish();
        self.run_until_idle();
        let revision = self.store.revision();
        for client in &self.clients {
            assert!(client.pending_creates.is_empty());
            for (id, watcher) in &client.watchers {
                assert!(!watcher.is_start_compacted);
                let missing = expected_events(&self.expected, watcher, revision).count();
                assert_eq!(missing, 0, "watcher {id} of {:?}", watcher.request);
            }
            client.client.stream.request_progress();
        }
        let statistics = self.store.hub.statistics();
        assert_eq!(statistics.slow_watchers, 0, "{statistics:?}");
        for client in &mut self.clients {
            let all_caught_up = client
                .watchers
                .values()
                .all(|watcher| watcher.request.start_revision <= revision);
            let expects_progress = all_caught_up && !client.watchers.is_empty();
            let responses: Vec<String> = client.client.drain();
            let progress = format!("-1 @{revision}: progress");
            assert_eq!(responses, vec![progress; usize::from(expects_progress)]);
        }
        self.clients.clear();
        let statistics = self.store.hub.statistics();
        assert_eq!((statistics.watchers, statistics.streams), (0, 0));
    }

    fn run_until_idle(&mut self) {
        loop {
            self.store.run_until_idle();
            let mut read = 0;
            for client in 0..CLIENTS {
                read += self.read(client, usize::MAX);
            }
            // Reading a part of a large response requests its next chunk.
            if read == 0 && !self.store.hub.catch_up_step().unwrap() {
                return;
            }
        }
    }
}

/// The events that a watcher must get from its cursor up to a revision.
fn expected_events<'a>(
    expected: &'a BTreeMap<i64, Vec<ExpectedEvent>>,
    watcher: &'a Watcher,
    up_to: i64,
) -> impl Iterator<Item = &'a ExpectedEvent> {
    let end = up_to.max(watcher.cursor - 1) + 1;
    expected
        .range(watcher.cursor..end)
        .flat_map(|(_, events)| events)
        .filter(|change| watcher.range.contains(&change.key))
        // NOPUT is 0 and drops type 0, NODELETE is 1 and drops type 1.
        .filter(|change| !watcher.request.filters.contains(&change.event.r#type))
}

#[test]
fn watches_keep_their_guarantees() {
    for seed in metastore_mutations::seeds(RUNS) {
        let mut simulation = Simulation::new(seed);
        for _ in 0..STEPS {
            simulation.step();
        }
        simulation.finish();
    }
}

#[test]
fn previous_values_are_loaded_without_the_lock() {
    for (is_live, installs_snapshot) in [(true, false), (true, true), (false, false)] {
        let interruptions = Interruptions::default();
        let mut store = Fixture::with_history(HubOptions::default(), |reader| InterruptedReader {
            reader,
            interruptions: interruptions.clone(),
        });
        let _ = interruptions.hub.set(store.hub.clone());
        let mut early = store.client();
        let mut late = store.client();

        // Catch-up releases the lock only for more than `LOCKED_LOADS_MAX` values.
        let keys: Vec<_> = (0..1025).map(|number| format!("a{number:04}")).collect();
        let mut puts: Vec<_> = keys.iter().map(|key| (key.as_str(), Some("1"))).collect();
        puts.push(("b", Some("2")));
        store.apply(txn(&puts));

        // Without any watcher, the hub would drop the events.
        early.create(&watch("other"));
        let deletes: Vec<_> = puts.iter().map(|&(key, _)| (key, None)).collect();
        store.commit([txn(&deletes)]);
        for event in &mut store.unpublished[0].events {
            event.previous_key_value = None;
        }
        store.publish();
        if !is_live {
            store.run_until_idle();
        }

        let request = |key: &str| WatchCreateRequest {
            prev_kv: true,
            start_revision: 3,
            ..watch(key)
        };
        early.create(&WatchCreateRequest {
            range_end: "b".into(),
            ..request("a")
        });

        let control = late.stream.control();
        let reader = store.reader.clone();
        let interruption: Interruption = Box::new(move |hub| {
            control.create(&request("b"));
            if installs_snapshot {
                hub.replace_reader(reader);
            }
        });
        *interruptions.during_load.lock().unwrap() = Some(interruption);

        store.run_until_idle();
        let events: Vec<_> = keys
            .iter()
            .map(|key| format!("DELETE {key} (3) prev 1"))
            .collect();
        assert_eq!(early.drain(), [format!("1 @3: {}", events.join(" "))]);
        assert_eq!(late.drain(), ["0 @3: created", "0 @3: DELETE b (3) prev 2"]);
    }
}
