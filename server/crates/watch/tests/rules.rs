//! The rules of the Watch API, one test each.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod fixture;

use std::time::Duration;

use fixture::*;
use metastore_proto::etcdserverpb::WatchCreateRequest;
use metastore_proto::etcdserverpb::watch_create_request::FilterType;
use metastore_watch::{Hub, HubOptions};

fn with_filters(request: WatchCreateRequest, filters: &[FilterType]) -> WatchCreateRequest {
    WatchCreateRequest {
        filters: filters.iter().map(|filter| *filter as i32).collect(),
        ..request
    }
}

fn starting_at(request: WatchCreateRequest, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..request
    }
}

fn with_prev_kv(request: WatchCreateRequest) -> WatchCreateRequest {
    WatchCreateRequest {
        prev_kv: true,
        ..request
    }
}

fn with_id(request: WatchCreateRequest, watch_id: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        watch_id,
        ..request
    }
}

#[test]
fn the_created_response_precedes_live_events() {
    let mut store = Fixture::new();
    store.put("k", "old");
    let mut client = store.client();
    client.stream.create(&watch("k"));
    store.put("k", "new");
    store.put("other", "x");
    store.delete("k");
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @2: created", "0 @3: PUT k=new (3)", "0 @5: DELETE k (5)"]
    );
}

#[test]
fn separate_changes_get_separate_responses() {
    let mut store = Fixture::new();
    let mut client = store.client_watching(&watch_prefix("k"));
    store.put("k1", "a");
    store.run_until_idle();
    store.put("k2", "b");
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: PUT k1=a (2)", "0 @3: PUT k2=b (3)"]);
}

/// etcd sends a synced watcher one response per revision, and clients rely on that.
#[test]
fn changes_published_together_share_a_response_only_above_16_revisions() {
    for (changes, separate) in [(1, true), (16, true), (17, false), (100, false)] {
        let mut store = Fixture::new();
        let mut client = store.client_watching(&watch("k"));
        let mut events = Vec::new();
        for change in 0..changes {
            let revision = store.put("k", &change.to_string());
            events.push((revision, format!("PUT k={change} ({revision})")));
        }
        store.run_until_idle();
        let expected: Vec<String> = if separate {
            let response = |(revision, event)| format!("0 @{revision}: {event}");
            events.into_iter().map(response).collect()
        } else {
            let last = store.revision();
            let all: Vec<_> = events.into_iter().map(|(_, event)| event).collect();
            vec![format!("0 @{last}: {}", all.join(" "))]
        };
        assert_eq!(client.drain(), expected, "{changes} changes");
    }
}

#[test]
fn a_new_watcher_skips_changes_that_were_already_readable() {
    let mut store = Fixture::new();
    // Readers see a commit before it is published to the hub.
    store.commit([put("k", "2")]);
    let mut client = store.client();
    client.stream.create(&watch("k"));
    client.stream.request_progress();
    store.publish();
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: created", "-1 @2: progress"]);
}

#[test]
fn an_empty_key_is_the_smallest_key() {
    let mut store = Fixture::new();
    let mut client = store.client();
    client.create(&WatchCreateRequest {
        range_end: "b".into(),
        ..watch("")
    });
    client.create(&watch(""));
    store.put("a", "1");
    store.put("b", "2");
    store.put("\0", "3");
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        [
            "0 @2: PUT a=1 (2)",
            "0 @4: PUT \0=3 (4)",
            "1 @4: PUT \0=3 (4)"
        ]
    );
}

#[test]
fn a_range_end_of_zero_is_everything_from_the_key_on() {
    let mut store = Fixture::new();
    let mut client = store.client();
    client.create(&WatchCreateRequest {
        range_end: "\0".into(),
        ..watch("b")
    });
    client.create(&WatchCreateRequest {
        range_end: "\0".into(),
        ..watch("")
    });
    store.put("a", "1");
    store.put("z", "2");
    store.run_until_idle();
    let mut responses = client.drain();
    responses.sort();
    assert_eq!(
        responses,
        [
            "0 @3: PUT z=2 (3)",
            "1 @2: PUT a=1 (2)",
            "1 @3: PUT z=2 (3)"
        ]
    );
}

#[test]
fn an_empty_range_is_rejected() {
    let mut store = Fixture::new();
    let mut client = store.client();
    for end in ["b", "a"] {
        client.stream.create(&WatchCreateRequest {
            range_end: end.into(),
            ..watch("b")
        });
        assert_eq!(
            client.drain(),
            ["-1 @1: created canceled mvcc: watcher range is empty"]
        );
    }
    store.put("b", "1");
    store.run_until_idle();
    assert_eq!(client.drain(), Vec::<String>::new());
}

#[test]
fn ids_are_assigned_from_zero_and_skip_those_in_use() {
    let store = Fixture::new();
    let mut client = store.client();
    client.stream.create(&watch("a"));
    client.stream.create(&with_id(watch("a"), 2));
    client.stream.create(&watch("a"));
    client.stream.create(&watch("a"));
    assert_eq!(
        client.drain(),
        [
            "0 @1: created",
            "2 @1: created",
            "1 @1: created",
            "3 @1: created"
        ]
    );
}

#[test]
fn a_duplicate_id_is_rejected_until_canceled() {
    let store = Fixture::new();
    let mut client = store.client_watching(&with_id(watch("a"), 7));
    client.stream.create(&with_id(watch("b"), 7));
    assert_eq!(
        client.drain(),
        ["-1 @1: created canceled mvcc: duplicate watch ID provided on the WatchStream"]
    );
    client.stream.cancel(7);
    client.stream.create(&with_id(watch("b"), 7));
    assert_eq!(client.drain(), ["7 @1: canceled", "7 @1: created"]);
}

#[test]
fn ids_of_different_streams_are_independent() {
    let store = Fixture::new();
    store.client().create(&watch("a"));
    let mut client = store.client();
    client.stream.create(&watch("a"));
    assert_eq!(client.drain(), ["0 @1: created"]);
}

#[test]
fn a_negative_start_revision_is_rejected_as_compacted() {
    let store = Fixture::new();
    let mut client = store.client();
    let rejection =
        "-1 @1: created canceled etcdserver: mvcc: required revision has been compacted";
    client.stream.create(&starting_at(watch("a"), -1));
    assert_eq!(client.drain(), [rejection]);
    // This takes precedence over a permission error.
    client.stream.reject(&starting_at(watch("a"), -1), "no");
    assert_eq!(client.drain(), [rejection]);
}

#[test]
fn a_denied_watch_is_created_and_canceled() {
    let store = Fixture::new();
    let mut client = store.client();
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    client.stream.reject(&watch("a"), reason);
    assert_eq!(
        client.drain(),
        [format!("-1 @1: created canceled {reason}")]
    );
    assert_eq!(store.hub.statistics().watchers, 0);
}

#[test]
fn a_watch_from_a_compacted_revision_is_canceled_after_created() {
    let mut store = Fixture::new();
    for value in ["2", "3", "4", "5"] {
        store.put("k", value);
    }
    store.compact(4);
    let mut client = store.client();
    client.stream.create(&starting_at(watch("k"), 3));
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @5: created", "0 @0: canceled compact 4"]
    );
    store.put("k", "6");
    store.run_until_idle();
    assert_eq!(client.drain(), Vec::<String>::new());
}

#[test]
fn a_compacted_watch_can_still_be_canceled_once_as_in_etcd() {
    let mut store = Fixture::new();
    store.put("k", "2");
    store.put("k", "3");
    store.compact(3);
    let mut client = store.client();
    client
        .stream
        .create(&starting_at(with_id(watch("k"), 5), 1));
    client.drain();
    client.stream.create(&with_id(watch("k"), 5));
    client.stream.cancel(5);
    client.stream.cancel(5);
    assert_eq!(
        client.drain(),
        [
            "-1 @3: created canceled mvcc: duplicate watch ID provided on the WatchStream",
            "5 @3: canceled"
        ]
    );
}

#[test]
fn a_watch_may_start_at_the_compact_revision_even_if_it_is_a_delete() {
    // Regression test for etcd #18089 and #19179: a watch missed a deletion at the compact
    // revision.
    let mut store = Fixture::new();
    store.put("k", "2");
    let delete_revision = store.delete("k");
    store.put("k", "4");
    store.compact(delete_revision);
    store.collect_garbage();
    let mut client = store.client();
    client
        .stream
        .create(&with_prev_kv(starting_at(watch("k"), delete_revision)));
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @4: created", "0 @4: DELETE k (3) PUT k=4 (4)"]
    );
}

#[test]
fn a_past_start_revision_replays_the_history_and_continues_live() {
    let mut store = Fixture::new();
    store.put("k", "2");
    store.put("x", "3");
    store.put("k", "4");
    let mut client = store.client();
    client.stream.create(&starting_at(watch("k"), 2));
    store.run_until_idle();
    store.put("k", "5");
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        [
            "0 @4: created",
            "0 @4: PUT k=2 (2) PUT k=4 (4)",
            "0 @5: PUT k=5 (5)"
        ]
    );
}

#[test]
fn a_future_start_revision_skips_earlier_events() {
    let mut store = Fixture::new();
    let mut client = store.client_watching(&starting_at(watch("k"), 4));
    for value in ["2", "3", "4", "5"] {
        client.stream.request_progress();
        store.run_until_idle();
        store.put("k", value);
    }
    store.run_until_idle();
    let mut responses = client.drain();
    // Progress is reported once revision 4 is reached, not before.
    responses.retain(|line| line != "-1 @4: progress");
    assert_eq!(responses, ["0 @4: PUT k=4 (4)", "0 @5: PUT k=5 (5)"]);
}

#[test]
fn a_future_start_gets_no_progress_before_it_is_reached() {
    // Regression test for etcd issue #20221.
    let mut store = Fixture::new();
    let mut client = store.client_watching(&WatchCreateRequest {
        progress_notify: true,
        ..starting_at(watch("k"), 10)
    });
    store.put("k", "2");
    store.run_until_idle();
    client.stream.request_progress();
    store.hub.tick(Duration::from_secs(10_000));
    assert_eq!(client.drain(), Vec::<String>::new());
}

#[test]
fn cancel_stops_delivery_and_ignores_unknown_ids() {
    let mut store = Fixture::new();
    store.put("k", "2");
    let mut client = store.client();
    client.create(&watch("k"));
    client.create(&starting_at(watch("k"), 2));
    client.stream.cancel(9);
    client.stream.cancel(0);
    client.stream.cancel(1);
    client.stream.cancel(1);
    store.put("k", "3");
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: canceled", "1 @2: canceled"]);
    assert_eq!(store.hub.statistics().watchers, 0);
}

#[test]
fn stream_progress_is_sent_only_when_all_watchers_are_synced() {
    let mut store = Fixture::new();
    store.put("k", "2");
    let mut client = store.client();
    client.stream.request_progress();
    assert_eq!(
        client.drain(),
        Vec::<String>::new(),
        "no watchers, no response"
    );
    client.create(&watch("k"));
    client.stream.request_progress();
    assert_eq!(client.drain(), ["-1 @2: progress"]);
    client.create(&starting_at(watch("k"), 2));
    client.stream.request_progress();
    assert_eq!(
        client.drain(),
        Vec::<String>::new(),
        "one watcher is unsynced"
    );
    store.run_until_idle();
    client.stream.request_progress();
    assert_eq!(client.drain(), ["1 @2: PUT k=2 (2)", "-1 @2: progress"]);
}

#[test]
fn progress_never_overtakes_events() {
    // Regression test for etcd issue #15220.
    let mut store = Fixture::new();
    let mut client = store.client_watching(&watch("k"));
    store.put("k", "2");
    // The hub has not seen revision 2 yet: the response waits for it.
    client.stream.request_progress();
    assert_eq!(client.drain(), Vec::<String>::new());
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: PUT k=2 (2)", "-1 @2: progress"]);
}

#[test]
fn rejected_and_compacted_watchers_do_not_block_progress() {
    let mut store = Fixture::new();
    store.put("k", "2");
    store.put("k", "3");
    store.compact(3);
    let mut client = store.client_watching(&watch("k"));
    client.stream.create(&starting_at(watch("k"), 1));
    client.stream.reject(&watch("k"), "no");
    client.drain();
    client.stream.request_progress();
    assert_eq!(client.drain(), ["-1 @3: progress"]);
}

#[test]
fn periodic_progress_goes_to_idle_watchers_with_progress_notify() {
    let mut store = Fixture::with(HubOptions {
        progress_interval: Duration::from_secs(10),
        ..HubOptions::default()
    });
    let mut client = store.client();
    let watch_with_progress = |key| WatchCreateRequest {
        progress_notify: true,
        ..watch(key)
    };
    client.create(&watch_with_progress("k"));
    client.create(&watch_with_progress("x"));
    client.create(&watch("k"));
    store.put("k", "2");
    store.run_until_idle();
    client.drain();
    store.hub.tick(Duration::from_millis(9_999));
    assert_eq!(client.drain(), Vec::<String>::new());
    // Jitter adds at most 10% to the interval.
    store.hub.tick(Duration::from_secs(11));
    assert_eq!(client.drain(), ["1 @2: progress"]);
    store.hub.tick(Duration::from_secs(22));
    assert_eq!(client.drain(), ["0 @2: progress", "1 @2: progress"]);
}

#[test]
fn periodic_progress_does_not_pile_up_for_a_client_that_does_not_read() {
    let store = Fixture::with(HubOptions {
        progress_interval: Duration::from_secs(1),
        ..HubOptions::default()
    });
    let client = store.client();
    for _ in 0..100 {
        client.stream.create(&WatchCreateRequest {
            progress_notify: true,
            ..watch("k")
        });
    }
    for second in 0..10_000 {
        store.hub.tick(Duration::from_secs(second));
    }
    assert!(store.hub.statistics().queued_bytes < 100_000);
}

#[test]
fn early_progress_is_a_periodic_notification_for_streams_that_have_requested_progress() {
    let mut store = Fixture::new();
    let mut client = store.client();
    let control = client.stream.control();
    let watch_with_progress = |key| WatchCreateRequest {
        progress_notify: true,
        ..watch(key)
    };
    client.create(&watch("k"));
    client.create(&watch_with_progress("k"));
    client.create(&watch_with_progress("x"));
    control.send_early_progress(b"k");
    assert_eq!(
        client.drain(),
        Vec::<String>::new(),
        "the client has not requested progress"
    );

    client.stream.request_progress();
    assert_eq!(client.drain(), ["-1 @1: progress"]);
    store.put("k", "2");
    control.send_early_progress(b"k");
    assert_eq!(
        client.drain(),
        Vec::<String>::new(),
        "progress must not overtake the event"
    );
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @2: PUT k=2 (2)", "1 @2: PUT k=2 (2)", "1 @2: progress"]
    );

    control.send_early_progress(b"k");
    assert_eq!(
        client.drain(),
        Vec::<String>::new(),
        "this revision has been reported"
    );
}

#[test]
fn early_progress_skips_unsynced_future_and_canceled_watchers() {
    let mut store = Fixture::new();
    store.put("k", "2");
    let mut client = store.client();
    let control = client.stream.control();
    let request = WatchCreateRequest {
        progress_notify: true,
        ..watch("k")
    };
    client.stream.request_progress();
    client.create(&starting_at(request.clone(), 2));
    client.create(&starting_at(request, 10));
    control.send_early_progress(b"k");
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: PUT k=2 (2)"]);

    store.put("x", "3");
    control.send_early_progress(b"k");
    client.stream.cancel(0);
    client.drain();
    store.run_until_idle();
    assert_eq!(client.drain(), Vec::<String>::new());
}

#[test]
fn all_events_of_a_revision_come_in_one_response() {
    let mut store = Fixture::new();
    let mut client = store.client_watching(&watch_prefix(""));
    store.apply(txn(&[("a", Some("1")), ("b", Some("2")), ("c", Some("3"))]));
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @2: PUT a=1 (2) PUT b=2 (2) PUT c=3 (2)"]
    );
}

#[test]
fn a_response_has_at_most_a_thousand_revisions() {
    let mut store = Fixture::new();
    let requests: Vec<_> = (0..2_500).map(|_| put("k", "v")).collect();
    store.commit(requests);
    store.publish();
    let mut client = store.client_watching(&starting_at(watch("k"), 1));
    store.run_until_idle();
    let sizes: Vec<usize> = std::iter::from_fn(|| client.next())
        .map(|response| response.events.len())
        .collect();
    assert_eq!(sizes.iter().sum::<usize>(), 2_500);
    assert!(sizes.iter().all(|size| *size <= 1_000), "{sizes:?}");
}

#[test]
fn fragmentation_is_opt_in_and_respects_the_limit() {
    let mut store = Fixture::with(HubOptions {
        fragment_bytes: 10_000,
        ..HubOptions::default()
    });
    let mut client = store.client();
    client.create(&watch_prefix("k"));
    client.create(&WatchCreateRequest {
        fragment: true,
        ..watch_prefix("k")
    });

    let value = "v".repeat(3_000);
    let keys: Vec<String> = (0..7).map(|number| format!("k{number}")).collect();
    let changes: Vec<_> = keys
        .iter()
        .map(|key| (key.as_str(), Some(value.as_str())))
        .collect();
    store.apply(txn(&changes));
    store.run_until_idle();

    let responses: Vec<_> = std::iter::from_fn(|| client.next()).collect();
    let unfragmented: Vec<_> = responses
        .iter()
        .filter(|response| response.watch_id == 0)
        .collect();
    let fragments: Vec<_> = responses
        .iter()
        .filter(|response| response.watch_id == 1)
        .collect();

    assert_eq!(unfragmented.len(), 1);
    assert!(!unfragmented[0].fragment);

    let flags: Vec<bool> = fragments.iter().map(|response| response.fragment).collect();
    assert_eq!(flags, [true, true, false]);
    assert!(
        fragments
            .iter()
            .all(|response| prost::Message::encoded_len(*response) < 10_000)
    );
    let joined: Vec<_> = fragments
        .iter()
        .flat_map(|response| response.events.clone())
        .collect();
    assert_eq!(joined, unfragmented[0].events);
}

#[test]
fn filters_drop_events_without_sending_empty_responses() {
    let mut store = Fixture::new();
    let mut client = store.client();
    client.create(&with_filters(watch("k"), &[FilterType::Noput]));
    client.create(&with_filters(watch("k"), &[FilterType::Nodelete]));
    client.create(&with_filters(
        watch("k"),
        &[FilterType::Nodelete, FilterType::Noput],
    ));
    store.put("k", "2");
    store.run_until_idle();
    store.delete("k");
    store.run_until_idle();
    assert_eq!(client.drain(), ["1 @2: PUT k=2 (2)", "0 @3: DELETE k (3)"]);
}

#[test]
fn prev_kv_is_sent_on_request_except_for_creations() {
    let mut store = Fixture::new();
    let mut client = store.client();
    client.create(&watch("k"));
    client.create(&with_prev_kv(watch("k")));

    for step in 0..5 {
        match step {
            2 | 4 => store.delete("k"),
            _ => store.put("k", &step.to_string()),
        };
    }
    store.run_until_idle();

    assert_eq!(
        client.drain(),
        [
            "0 @2: PUT k=0 (2)",
            "0 @3: PUT k=1 (3)",
            "0 @4: DELETE k (4)",
            "0 @5: PUT k=3 (5)",
            "0 @6: DELETE k (6)",
            "1 @2: PUT k=0 (2)",
            "1 @3: PUT k=1 (3) prev 0",
            "1 @4: DELETE k (4) prev 1",
            "1 @5: PUT k=3 (5)",
            "1 @6: DELETE k (6) prev 3"
        ]
    );

    // A replay from the history yields the same events.
    let mut client = store.client_watching(&with_prev_kv(starting_at(watch("k"), 1)));
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        [
            "0 @6: PUT k=0 (2) PUT k=1 (3) prev 0 DELETE k (4) prev 1 PUT k=3 (5) DELETE k (6) prev 3"
        ]
    );
}

#[test]
fn previous_values_that_are_compacted_are_left_out() {
    let mut store = Fixture::new();
    store.put("k", "2");
    store.put("k", "3");
    store.put("k", "4");
    store.compact(3);
    // The result is the same before and after garbage collection.
    for _ in 0..2 {
        let mut client = store.client_watching(&with_prev_kv(starting_at(watch("k"), 3)));
        store.run_until_idle();
        assert_eq!(client.drain(), ["0 @4: PUT k=3 (3) PUT k=4 (4) prev 3"]);
        store.collect_garbage();
    }
}

#[test]
fn dropping_a_stream_removes_its_watchers() {
    let mut store = Fixture::new();
    store.put("k", "2");
    let mut client = store.client();
    client.create(&with_prev_kv(watch("k")));
    client.create(&starting_at(watch("k"), 1));
    let control = client.stream.control();
    drop(client);
    assert_eq!(store.hub.statistics(), Default::default());
    control.create(&watch("k"));
    control.cancel(0);
    control.request_progress();
    assert_eq!(store.hub.statistics().watchers, 0);
}

#[test]
fn a_closed_hub_ends_its_streams_and_threads() {
    let store = Fixture::new();
    let mut client = store.client_watching(&watch("k"));
    let threads = [Hub::run, Hub::run_catch_up].map(|body| {
        let hub = store.hub.clone();
        std::thread::spawn(move || body(&hub))
    });
    store.hub.close();
    for thread in threads {
        thread.join().unwrap().unwrap();
    }
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(matches!(
        client.stream.poll_next(&mut context),
        std::task::Poll::Ready(None)
    ));
}

#[test]
fn a_slow_client_gets_all_events_with_bounded_memory() {
    let mut store = Fixture::with(HubOptions {
        stream_queue_bytes_max: 20_000,
        recent_bytes_max: 50_000,
        ..HubOptions::default()
    });
    let mut client = store.client();
    client.create(&watch_prefix("k"));
    client.create(&with_prev_kv(watch("k")));
    let value = "v".repeat(500);
    for _ in 0..2_000 {
        store.put("k", &value);
        store.run_until_idle();
        let statistics = store.hub.statistics();
        assert!(statistics.queued_bytes <= 20_000, "{statistics:?}");
        assert!(statistics.recent_bytes <= 50_000, "{statistics:?}");
        assert!(statistics.inbox_bytes <= 10_000, "{statistics:?}");
    }
    assert_eq!(store.hub.statistics().slow_watchers, 2);
    let mut revisions = [Vec::new(), Vec::new()];
    while let Some(response) = client.next().or_else(|| {
        store.run_until_idle();
        client.next()
    }) {
        record_revisions(&mut revisions, &response);
    }
    let expected: Vec<i64> = (2..2_002).collect();
    assert_eq!(revisions, [expected.clone(), expected]);
    assert_eq!(store.hub.statistics().slow_watchers, 0);
}

fn record_revisions(
    revisions: &mut [Vec<i64>; 2],
    response: &metastore_proto::etcdserverpb::WatchResponse,
) {
    revisions[response.watch_id as usize].extend(response.events.iter().map(mod_revision));
}

#[test]
fn a_slow_client_that_falls_behind_compaction_is_canceled() {
    let mut store = Fixture::with(HubOptions {
        stream_queue_bytes_max: 10_000,
        recent_bytes_max: 10_000,
        ..HubOptions::default()
    });
    let mut client = store.client_watching(&watch("k"));
    let value = "v".repeat(500);
    for _ in 0..200 {
        store.put("k", &value);
        store.run_until_idle();
    }
    store.compact(190);
    let mut responses = Vec::new();
    while let Some(response) = client.next() {
        responses.push(response);
        store.run_until_idle();
    }
    let last = responses.pop().unwrap();
    assert_eq!(show(&last), "0 @0: canceled compact 190");
    assert!(responses.iter().all(|response| !response.canceled));
}

#[test]
fn an_inbox_overflow_makes_all_watchers_catch_up() {
    let mut store = Fixture::with(HubOptions {
        inbox_bytes_max: 1_000,
        ..HubOptions::default()
    });
    let mut client = store.client();
    client.create(&watch("k"));
    client.create(&starting_at(watch("k"), 30));
    client.create(&starting_at(watch("k"), 1_000));
    for _ in 0..100 {
        store.put("k", "v");
    }
    assert!(store.hub.statistics().inbox_bytes <= 1_000);
    client.stream.request_progress();
    store.run_until_idle();
    let mut revisions = [Vec::new(), Vec::new()];
    while let Some(response) = client.next() {
        record_revisions(&mut revisions, &response);
    }
    assert_eq!(revisions[0], (2..102).collect::<Vec<i64>>());
    assert_eq!(revisions[1], (30..102).collect::<Vec<i64>>());
    store.put("k", "v");
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        ["0 @102: PUT k=v (102)", "1 @102: PUT k=v (102)"]
    );
}

#[test]
fn a_large_deletion_is_read_from_the_history_and_leaves_other_watchers_synced() {
    let mut store = Fixture::new();
    store.apply(txn(&[("k1", Some("v")), ("k2", Some("v"))]));
    let mut client = store.client();
    client.create(&watch_prefix("k"));
    client.create(&watch("other"));
    store.commit([txn(&[("k1", None), ("k2", None)])]);
    store.omit_last_event();
    store.put("other", "v");
    store.hub.dispatch_step().unwrap();
    assert_eq!(client.drain(), ["1 @4: PUT other=v (4)"]);
    assert_eq!(
        store.read_all(&mut client),
        ["0 @3: DELETE k1 (3) DELETE k2 (3)"]
    );
}

#[test]
fn watchers_resume_at_their_revision_after_a_snapshot_install() {
    let mut store = Fixture::new();
    let mut client = store.client();
    client.create(&watch("k"));
    client.create(&starting_at(watch("k"), 5));
    client.create(&starting_at(watch("k"), 100));
    store.put("k", "2");
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @2: PUT k=2 (2)"]);
    // These changes are never published to the hub, as if they had arrived in a snapshot from the
    // leader.
    store.commit([put("k", "3"), put("k", "4"), put("k", "5")]);
    store.unpublished.clear();
    store.hub.replace_reader(store.reader.clone());
    store.run_until_idle();
    assert_eq!(
        client.drain(),
        [
            "0 @5: PUT k=3 (3) PUT k=4 (4) PUT k=5 (5)",
            "1 @5: PUT k=5 (5)"
        ]
    );
    store.put("k", "6");
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @6: PUT k=6 (6)", "1 @6: PUT k=6 (6)"]);
}

#[test]
fn a_snapshot_install_cancels_watchers_below_its_compact_revision() {
    let mut store = Fixture::new();
    let mut client = store.client_watching(&watch("k"));
    store.commit([put("k", "2"), put("k", "3"), put("k", "4"), compaction(4)]);
    store.unpublished.clear();
    store.hub.replace_reader(store.reader.clone());
    store.run_until_idle();
    assert_eq!(client.drain(), ["0 @0: canceled compact 4"]);
}

#[test]
fn unread_responses_apply_backpressure() {
    let store = Fixture::new();
    let mut client = store.client();
    let mut created = 0;
    while client.stream.accepts_requests() {
        client.stream.create(&watch("k"));
        created += 1;
        assert!(created < 100_000);
    }
    assert_eq!(client.drain().len(), created);
    assert!(client.stream.accepts_requests());
}

#[test]
fn identical_watchers_share_their_events() {
    let mut store = Fixture::new();
    let mut clients: Vec<_> = (0..100)
        .map(|_| store.client_watching(&watch_prefix("k")))
        .collect();
    let value = "v".repeat(1_000);
    store.apply(txn(&[("k1", Some(&value)), ("k2", Some(&value))]));
    store.run_until_idle();
    let mut pointers = std::collections::HashSet::new();
    for client in &mut clients {
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        let std::task::Poll::Ready(Some(output)) = client.stream.poll_next(&mut context) else {
            panic!("expected events");
        };
        pointers.insert(output.events.as_ptr());
        assert_eq!(output.to_response().events.len(), 2);
        // Leak it, so that its address is not reused.
        std::mem::forget(output);
    }
    assert_eq!(pointers.len(), 1);
}

#[test]
fn the_background_threads_deliver_events() {
    let mut store = Fixture::new();
    let threads = [Hub::run, Hub::run_catch_up].map(|body| {
        let hub = store.hub.clone();
        std::thread::spawn(move || body(&hub))
    });

    store.put("k", "2");
    let mut client = store.client();
    client.stream.create(&starting_at(watch("k"), 2));
    client.stream.create(&watch("k"));
    let count = 5_000;

    let reader_thread = std::thread::spawn(move || {
        let mut last = [1, 2];
        while last != [count + 2, count + 2] {
            let response = client.wait_next(Duration::from_secs(30));
            for revision in response.events.iter().map(mod_revision) {
                let last = &mut last[response.watch_id as usize];
                assert_eq!(revision, *last + 1);
                *last = revision;
            }
        }
    });

    for _ in 0..count {
        store.put("k", "v");
    }
    reader_thread.join().unwrap();

    store.hub.close();
    for thread in threads {
        thread.join().unwrap().unwrap();
    }
}

#[test]
fn changes_are_batched_only_if_all_watchers_opt_in() {
    let timeout = Duration::from_secs(30);
    let mut store = Fixture::with(HubOptions {
        batch_delay: 100 * timeout,
        ..HubOptions::default()
    });
    let mut batched = Client::new(store.hub.open_batched_stream());
    batched.create(&watch("k"));
    let hub = store.hub.clone();
    let thread = std::thread::spawn(move || hub.run());
    // Retry, because the hub may deliver the first changes after its startup without batching them.
    let is_batching = (0..100).any(|_| {
        store.put("k", "batched");
        std::thread::sleep(Duration::from_millis(20));
        batched.drain().is_empty()
    });
    assert!(is_batching);
    store.put("k", &"ends the batching delay. ".repeat(20_000));
    while batched.wait_next(timeout).header.unwrap().revision < store.revision() {}

    store.put("k", "waits for an unbatched watcher");
    let mut unbatched = store.client_watching(&watch("k"));
    assert_eq!(batched.wait_next(timeout).events.len(), 1);
    for _ in 0..3 {
        let revision = store.put("k", "at once");
        assert_eq!(
            unbatched.wait_next(timeout).header.unwrap().revision,
            revision
        );
    }
    drop(unbatched);
    store.put("k", "batching resumes, but does not delay shutdown");
    store.hub.close();
    thread.join().unwrap().unwrap();
}

#[test]
fn catch_up_reads_the_history_once_for_a_slow_client() {
    let mut store = Fixture::with(small_queues());
    store.commit((0..400).map(|number| put(["a", "b"][number % 2], &"v".repeat(1000))));
    store.publish();
    store.run_until_idle();
    let mut client = store.client();
    client.create(&starting_at(watch("a"), 2));
    client.create(&starting_at(watch("b"), 2));
    let mut scans = 0;
    let mut events = 0;
    for _ in 0..100 {
        while store.hub.catch_up_step().unwrap() {
            scans += 1;
        }
        events += client.next().map_or(0, |response| response.events.len());
    }
    assert_eq!(events, 400);
    assert!(scans <= 11, "{scans} scans");
}

#[test]
fn watchers_with_different_start_revisions_share_their_scans() {
    let mut store = Fixture::new();
    store.commit((0..6000).map(|number| put(&format!("key-{}", number % 60), "")));
    store.publish();
    store.run_until_idle();
    let mut client = store.client();
    let starts = (0..60).rev().map(|number| (number, 2 + 100 * number));
    for (number, start) in starts.clone() {
        client.create(&starting_at(watch(&format!("key-{number}")), start));
    }
    let mut scans = 0;
    while store.hub.catch_up_step().unwrap() {
        scans += 1;
    }
    assert!(scans <= 2, "{scans} scans");
    let mut events = vec![0; 60];
    while let Some(response) = client.next() {
        events[response.watch_id as usize] += response.events.len();
    }
    let expected = |(number, start)| {
        (start..6002)
            .filter(|revision| (revision - 2) % 60 == number)
            .count()
    };
    assert_eq!(events, starts.map(expected).collect::<Vec<_>>());
}

fn small_queues() -> HubOptions {
    HubOptions {
        stream_queue_bytes_max: 10_000,
        history_bytes_max: 40_000,
        ..HubOptions::default()
    }
}

#[test]
fn previous_values_loaded_on_demand_count_against_the_size_limits() {
    let mut store = Fixture::with(small_queues());
    store.commit((0..100).map(|number| put(&format!("k{number}"), &"v".repeat(3000))));
    store.publish();
    let mut client = store.client_watching(&with_prev_kv(watch_prefix("k")));
    store.reader.set_preload_prev_kv(false);
    store.commit((0..100).map(|number| delete(&format!("k{number}"))));
    store.publish();
    store.run_until_idle();
    let statistics = store.hub.statistics();
    assert!(statistics.queued_bytes <= 10_000, "{statistics:?}");
    let mut events = 0;
    while let Some(response) = client.next() {
        assert!(response.events.iter().all(|event| event.prev_kv.is_some()));
        assert!(prost::Message::encoded_len(&response) <= 40_000);
        events += response.events.len();
        store.run_until_idle();
    }
    assert_eq!(events, 100);
}

#[test]
fn no_watcher_of_a_slow_stream_starves() {
    let mut store = Fixture::with(small_queues());
    store.commit((0..1500).map(|_| put("k", &"v".repeat(1000))));
    store.publish();
    let mut client = store.client();
    for start in [2, 500, 1000] {
        client.create(&starting_at(watch("k"), start));
    }
    let mut responses = [0; 3];
    for _ in 0..12 {
        store.run_until_idle();
        responses[client.next().unwrap().watch_id as usize] += 1;
    }
    assert!(responses.iter().all(|count| *count >= 2), "{responses:?}");
}

#[test]
fn a_watcher_without_events_syncs_on_a_full_stream() {
    let mut store = Fixture::with(small_queues());
    let client = store.client_watching(&watch("k"));
    store.put("k", &"v".repeat(10_000));
    store.run_until_idle();
    client.stream.create(&starting_at(watch("quiet"), 1));
    store.run_until_idle();
    let statistics = store.hub.statistics();
    assert_eq!((statistics.watchers, statistics.slow_watchers), (2, 0));
}

#[test]
fn a_catch_up_scan_split_among_many_watchers_counts_against_the_memory_budget() {
    let mut store = Fixture::with(HubOptions {
        inbox_bytes_max: 50_000,
        ..small_queues()
    });
    store.commit((0..400).map(|number| put(&format!("k{}", number % 20), &"v".repeat(1000))));
    store.publish();
    let mut clients: Vec<_> = (0..10).map(|_| store.client()).collect();
    for client in &mut clients {
        for number in 0..20 {
            client.create(&starting_at(watch(&format!("k{number}")), 2));
        }
        store.run_until_idle();
    }
    // The bound is the sum of the ten stream queues, the budget for large catch-up scans
    // (`inbox_bytes_max`), and one scan that exceeds the budget.
    let statistics = store.hub.statistics();
    assert!(
        statistics.queued_bytes <= 10 * 10_000 + 50_000 + 40_000,
        "{statistics:?}"
    );
}

#[test]
fn stalled_streams_catch_up_in_small_steps_once_the_budget_is_used() {
    let mut store = Fixture::with(HubOptions {
        inbox_bytes_max: 500_000,
        ..HubOptions::default()
    });
    store.commit((0..3000).map(|_| put("k", &"v".repeat(1000))));
    store.publish();

    let mut first = store.client();
    first.create(&starting_at(watch("k"), 2));
    store.run_until_idle();
    let events_before = store.hub.statistics().queued_events;
    assert!(events_before >= 1000, "{events_before}");

    let mut stalled = store.client();
    stalled.create(&starting_at(watch("k"), 2));
    store.run_until_idle();

    let events = store.hub.statistics().queued_events - events_before;
    assert!((1..=48).contains(&events), "{events}");
}

/// A hub with room for a dozen events of [`LARGE_BYTES`].
fn with_little_memory() -> Fixture {
    Fixture::with(HubOptions {
        unsent_bytes_max: 16 * LARGE_BYTES,
        ..HubOptions::default()
    })
}

const LARGE_BYTES: usize = 1 << 20;

/// Gives each of `count` new streams a large event of its own.
fn clients_with_large_events(store: &mut Fixture, count: usize) -> Vec<Client> {
    let with_event = |number| {
        let key = format!("large{number}");
        let client = store.client_watching(&watch(&key));
        store.put(&key, &"v".repeat(LARGE_BYTES));
        store.run_until_idle();
        client
    };
    (0..count).map(with_event).collect()
}

fn take_output(client: &mut Client) -> Option<metastore_watch::WatchOutput> {
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    match client.stream.poll_next(&mut context) {
        std::task::Poll::Ready(output) => output,
        std::task::Poll::Pending => panic!("the stream is open, and has no response"),
    }
}

#[test]
fn large_unread_events_leave_room_for_smaller_ones() {
    let mut store = with_little_memory();
    let _stalled = clients_with_large_events(&mut store, 20);

    let mut client = store.client_watching(&watch("small"));
    store.put("small", &"v".repeat(8_000));
    store.run_until_idle();
    assert!(take_output(&mut client).is_some());
}

#[test]
fn stalled_streams_are_evicted_only_when_memory_is_short() {
    let mut store = with_little_memory();
    let mut stalled = clients_with_large_events(&mut store, 8);
    for second in 0..10 {
        let now = Duration::from_secs(second);
        assert_eq!(store.hub.evict_stalled_streams(now), 0);
    }
    assert!(stalled.iter_mut().all(|it| take_output(it).is_some()));
}

#[test]
fn an_eviction_frees_unread_events_wherever_they_wait_and_spares_a_reader() {
    for place in ["queued", "ended", "deferred", "half sent"] {
        let mut store = with_little_memory();
        let mut stalled = clients_with_large_events(&mut store, 12);
        let mut reader = stalled.pop().unwrap();
        let events = take_output(&mut reader).unwrap().events;
        reader.stream.start_sending(events);

        let mut pieces_in_connections = Vec::new();
        for (number, client) in stalled.iter_mut().enumerate() {
            match place {
                "queued" => {}
                // There is no room for this event, so the stream ends after the first one.
                "ended" => {
                    store.put(&format!("large{number}"), &"v".repeat(LARGE_BYTES));
                    store.run_until_idle();
                }
                "deferred" => {
                    let output = take_output(client).unwrap();
                    client.stream.defer(output);
                }
                _ => {
                    let events = take_output(client).unwrap().events;
                    client.stream.start_sending(events);
                    pieces_in_connections.push(client.stream.next_piece());
                }
            }
        }

        assert_eq!(store.hub.evict_stalled_streams(Duration::ZERO), 0);
        reader.stream.next_piece().unwrap();
        let evicted = store.hub.evict_stalled_streams(Duration::from_secs(1));
        assert_eq!(evicted, 5, "{place}: just enough to free half");
        assert!(reader.stream.next_piece().is_some(), "{place}");

        // An evicted stream ends, and does not go on after a gap.
        store.put("large10", "later");
        store.run_until_idle();
        assert_eq!(stalled[10].stream.next_piece(), None, "{place}");
        assert_eq!(take_output(&mut stalled[10]), None, "{place}");

        let mut client = store.client_watching(&watch("new"));
        store.put("new", &"v".repeat(LARGE_BYTES));
        store.run_until_idle();
        assert!(take_output(&mut client).is_some(), "{place}");
    }
}

#[test]
fn a_stream_that_waits_for_its_turn_is_evicted_last() {
    let mut store = with_little_memory();
    let mut clients = clients_with_large_events(&mut store, 12);
    // Among streams of equal size, the newest would go first.
    let waiting = clients.last_mut().unwrap();
    let output = take_output(waiting).unwrap();
    waiting.stream.defer(output);

    store.hub.evict_stalled_streams(Duration::ZERO);
    assert!(store.hub.evict_stalled_streams(Duration::from_secs(1)) > 0);
    assert!(take_output(waiting).is_some());
}

#[test]
fn many_stalled_streams_that_share_an_event_leave_room_for_others() {
    let mut store = with_little_memory();
    let _filling = clients_with_large_events(&mut store, 4);
    let mut stalled: Vec<_> = (0..1000)
        .map(|_| store.client_watching(&watch("shared")))
        .collect();
    store.put("shared", &"v".repeat(LARGE_BYTES));
    store.run_until_idle();

    let stall_halfway = |client: &mut Client| {
        let events = take_output(client).unwrap().events;
        client.stream.start_sending(events);
        client.stream.next_piece().unwrap()
    };
    let _pieces_in_connections: Vec<_> = stalled.iter_mut().map(stall_halfway).collect();

    let mut client = store.client_watching(&watch("small"));
    store.put("small", &"v".repeat(8_000));
    store.run_until_idle();
    assert!(take_output(&mut client).is_some());
}
