//! Revisions that are too large to be sent from memory.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fixture;

use std::time::Duration;

use fixture::*;
use metastore_proto::etcdserverpb::WatchCreateRequest;
use metastore_watch::HubOptions;

const KEYS: usize = 100;
const VALUE_BYTES: usize = 1000;
/// The revision that deletes all keys.
const DELETION: i64 = 3;

/// Options under which the deletion is large because of its events, or only because of their
/// previous values.
fn limits() -> [HubOptions; 2] {
    [1_000, 50_000].map(|revision_bytes_max| HubOptions {
        revision_bytes_max,
        stream_queue_bytes_max: 20_000,
        ..HubOptions::default()
    })
}

fn key(number: usize) -> String {
    format!("k{number:03}")
}

fn change_all(store: &mut Fixture, value: Option<&str>) {
    let keys: Vec<String> = (0..KEYS).map(key).collect();
    let changes: Vec<_> = keys.iter().map(|key| (key.as_str(), value)).collect();
    store.apply(txn(&changes));
}

fn filled(options: HubOptions) -> Fixture {
    let mut store = Fixture::with(options);
    change_all(&mut store, Some(&"v".repeat(VALUE_BYTES)));
    store
}

fn watch_all() -> WatchCreateRequest {
    WatchCreateRequest {
        prev_kv: true,
        ..watch_prefix("k")
    }
}

fn deletion_of(numbers: impl IntoIterator<Item = usize>) -> String {
    let value = "v".repeat(VALUE_BYTES);
    let event = |number| format!(" DELETE {} ({DELETION}) prev {value}", key(number));
    let events: String = numbers.into_iter().map(event).collect();
    format!("0 @{DELETION}:{events}")
}

fn compact_everything(store: &mut Fixture) {
    let revision = store.put("other", "");
    store.compact(revision);
    store.collect_garbage();
}

/// The bytes that the engine holds, which include those that only a pinned view needs.
fn stored_bytes(store: &Fixture) -> usize {
    usize::try_from(store.reader.engine().size().unwrap().physical_bytes).unwrap()
}

#[test]
fn a_large_revision_outlives_a_compaction_until_it_has_been_sent() {
    for options in limits() {
        let mut store = filled(options);
        let mut all = store.client_watching(&watch_all());
        let mut one = store.client_watching(&WatchCreateRequest {
            prev_kv: true,
            ..watch(&key(7))
        });
        change_all(&mut store, None);
        store.put("k", "later");
        compact_everything(&mut store);

        store.run_until_idle();
        assert!(store.hub.statistics().queued_bytes < 10 * VALUE_BYTES);
        assert_eq!(store.read_all(&mut one), [deletion_of([7])]);
        let responses = store.read_all(&mut all);
        assert_eq!(responses.len(), 2);
        assert_eq!(responses[0], deletion_of(0..KEYS));
        assert!(responses[1].ends_with("PUT k=later (4)"));

        assert!(stored_bytes(&store) > KEYS * VALUE_BYTES);
        assert_eq!(store.hub.evict_stalled_streams(Duration::ZERO), 0);
        assert!(stored_bytes(&store) < 10 * VALUE_BYTES);
    }
}

#[test]
fn a_watcher_that_resumes_gets_a_large_revision_in_chunks() {
    for options in limits() {
        // With another watcher, the revision is in the ring, without its previous values.
        for is_in_ring in [false, true] {
            let mut store = filled(options.clone());
            let _other = is_in_ring.then(|| store.client_watching(&watch("other")));
            change_all(&mut store, None);
            store.run_until_idle();

            let mut client = store.client_watching(&WatchCreateRequest {
                start_revision: DELETION,
                ..watch_all()
            });
            store.run_until_idle();
            assert!(store.hub.statistics().queued_bytes < VALUE_BYTES);
            compact_everything(&mut store);
            assert_eq!(store.read_all(&mut client), [deletion_of(0..KEYS)]);
        }
    }
}

#[test]
fn only_a_client_that_stops_reading_loses_its_pinned_revision() {
    let [options, _] = limits();
    let mut store = filled(options);
    let mut stalled = store.client_watching(&watch_all());
    let mut slow = store.client_watching(&watch_all());
    change_all(&mut store, None);
    compact_everything(&mut store);

    let mut evicted = 0;
    let mut now = Duration::ZERO;
    let response = loop {
        store.run_until_idle();
        evicted += store.hub.evict_stalled_streams(now);
        now += Duration::from_secs(20);
        if let Some(response) = slow.next() {
            break response;
        }
    };
    assert_eq!(show(&response), deletion_of(0..KEYS));
    assert_eq!(evicted, 1);
    assert!(stalled.next().is_none() && stalled.has_ended);
    assert!(stored_bytes(&store) < 10 * VALUE_BYTES);
}

#[test]
fn revoking_a_pin_frees_its_space_and_ends_only_the_streams_that_need_it() {
    let [options, _] = limits();
    let mut store = filled(options);
    let mut slow = store.client_watching(&watch_all());
    let mut other = store.client_watching(&watch("later"));
    assert_eq!(store.hub.oldest_pinned_revision(), None);
    change_all(&mut store, None);
    compact_everything(&mut store);
    for _ in 0..3 {
        store.run_until_idle();
        assert!(slow.next().is_none());
    }

    assert_eq!(store.hub.revoke_pins(DELETION - 1), 0);
    assert_eq!(store.hub.oldest_pinned_revision(), Some(DELETION));
    assert_eq!(store.hub.revoke_pins(DELETION), 1);
    assert_eq!(store.hub.oldest_pinned_revision(), None);
    assert!(slow.next().is_none() && slow.has_ended);
    assert!(stored_bytes(&store) < 10 * VALUE_BYTES);

    store.put("later", "1");
    assert_eq!(store.read_all(&mut other).len(), 1);
}

#[test]
fn a_response_that_cannot_be_sent_cancels_its_watcher_unless_it_may_be_fragmented() {
    let [options, _] = limits();
    let mut store = filled(options);
    let mut whole = store.client_watching(&watch_all());
    let mut fragmented = store.client_watching(&WatchCreateRequest {
        fragment: true,
        ..watch_all()
    });
    whole.stream.limit_responses(50 * VALUE_BYTES);
    fragmented.stream.limit_responses(50 * VALUE_BYTES);
    change_all(&mut store, None);

    assert_eq!(store.read_all(&mut whole), ["0 @0: canceled compact 4"]);
    let fragments = store.read_all(&mut fragmented);
    let (last, others) = fragments.split_last().unwrap();
    assert!(!others.is_empty() && others.iter().all(|it| it.contains("fragment")));
    assert!(!last.contains("fragment"));
    assert_eq!(fragments.concat().matches("DELETE").count(), KEYS);
}

#[test]
fn closing_the_hub_ends_a_stream_in_the_middle_of_a_large_response() {
    let [options, _] = limits();
    let mut store = filled(options);
    let mut client = store.client_watching(&watch_all());
    change_all(&mut store, None);
    store.put("k", "later");
    for _ in 0..3 {
        store.run_until_idle();
        assert!(client.next().is_none());
    }

    store.hub.close();
    assert!(client.next().is_none() && client.has_ended);
}
