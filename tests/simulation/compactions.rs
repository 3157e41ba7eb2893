//! Compactions. The checks need the complete history, so events are archived before they are
//! compacted.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use metastore_keyspace::State;
use metastore_member::Member as Server;
use metastore_proto::etcdserverpb::CompactionRequest;
use metastore_tests::linearizability::Change;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::clients::{Shared, invoke, parse_value, root};

/// Maximum delay between compactions, in milliseconds.
const DELAY_MS_MAX: u64 = 1_500;
/// Compacted records are deleted in small steps, so that crashes and snapshots interrupt that.
const DELETE_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const DELETE_REVISIONS: usize = 10;

/// The last revision that may have been compacted.
pub(crate) fn archived_revision(shared: &Shared) -> i64 {
    shared
        .archived_events
        .lock()
        .last()
        .map_or(0, |last| last.revision)
}

/// The store's events after `revision`.
pub(crate) fn events_after(member: &Server, revision: i64) -> Vec<Change> {
    let reader = member.keyspace.reader();
    let scan = reader.events(revision + 1, i64::MAX, usize::MAX, &|_| true, false);
    let batches = scan.expect("only archived events are compacted").batches;
    let changes = batches
        .into_iter()
        .flat_map(|batch| batch.events)
        .map(|event| {
            let pair = event.key_value.decode().expect("a valid key-value pair");
            Change {
                revision: event.revision.main,
                key: String::from_utf8(pair.key.to_vec()).expect("a client's key"),
                value: (!event.tombstone).then(|| parse_value(&pair.value)),
                created: event.created,
                previous: None,
            }
        });
    changes.collect()
}

/// Compacts the whole history at random times, until the faults are healed.
pub(crate) async fn compactor(shared: Arc<Shared>, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed.rotate_left(32));
    while !shared.membership.stop.load(Ordering::Relaxed) {
        let endpoint = shared.random_endpoint(&mut random);
        let archived = archived_revision(&shared);
        let read = invoke(&endpoint, move |member| {
            Box::pin(async move { events_after(&member, archived) })
        });
        let events = read.await.unwrap_or_default();

        if let Some(revision) = events.last().map(|last| last.revision) {
            shared.archived_events.lock().extend(events);
            let request = CompactionRequest {
                revision,
                physical: false,
            };
            let _outcome = invoke(&endpoint, move |member| {
                Box::pin(async move { member.keyspace.propose(request, &root()).await })
            })
            .await;
        }
        tokio::time::sleep(Duration::from_millis(random.random_range(1..=DELAY_MS_MAX))).await;
    }
}

/// Deletes compacted records. In the real server, a thread does this.
pub(crate) async fn delete_compacted_records(state: Arc<State>) {
    loop {
        tokio::time::sleep(DELETE_INTERVAL).await;
        state
            .reader()
            .collect_garbage_step(DELETE_REVISIONS)
            .expect("the engine is writable");
    }
}
