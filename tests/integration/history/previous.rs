//! The `prev_kv` values from the archiver's cache must equal those that a watch on the member
//! returns.

use metastore_proto::mvccpb::Event;
use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::support::start_watch;

/// Enough keys that the archiver needs several Range pages to fill its cache.
const KEYS: u32 = 4000;

/// The part of `history.proto` that has the events.
#[derive(Message)]
struct History {
    #[prost(message, repeated, tag = "1")]
    changes: Vec<Changes>,
}

#[derive(Message)]
struct Changes {
    #[prost(message, repeated, tag = "3")]
    events: Vec<Event>,
}

impl ArchiveFixture {
    /// Makes random changes until the archiver logs `text`, and then about 50 more.
    async fn write_until_logged(&self, random: &mut StdRng, archiver: &Archiver, text: &str) {
        let mut remaining = 50;
        while remaining > 0 {
            let key = format!("k/{:04}", random.random_range(0..KEYS));
            match random.random_range(0..10) {
                0..=2 => drop(self.delete_prefix(&key[..5]).await),
                3 => {
                    let lease = self.grant(600).await;
                    self.put_with_lease(&key, "leased", lease).await;
                    self.revoke(lease).await;
                }
                // Change `z` twice in one revision. etcd allows a put and a delete of the same key
                // in one transaction if the delete's range is open-ended.
                4 => {
                    let key = "z".into();
                    let range_end = "\0".into();
                    let request = pb::DeleteRangeRequest {
                        key,
                        range_end,
                        prev_kv: false,
                    };
                    let request = Some(pb::request_op::Request::RequestDeleteRange(request));
                    let mut operations = [pb::RequestOp { request }, export::put("z", 0)];
                    operations.rotate_left(random.random_range(0..2));
                    self.txn(operations).await;
                }
                _ => {
                    let puts =
                        (0..10).map(|digit| export::put(&format!("{}{digit}", &key[..5]), 0));
                    self.txn(puts).await;
                }
            }
            remaining -= u32::from(archiver.log().contains(text));
        }
    }

    async fn watch_events(&self, after_revision: i64, last_revision: i64) -> Vec<Event> {
        let create = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: after_revision + 1,
            prev_kv: true,
            ..Default::default()
        };
        let mut responses = start_watch(&self.client, create).await;
        let mut events: Vec<Event> = Vec::new();
        while events
            .last()
            .is_none_or(|event| decode(event.kv.as_ref().unwrap()).mod_revision < last_revision)
        {
            events.extend(responses.message().await.unwrap().unwrap().events);
        }
        events
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn archived_prev_kv_matches_a_watch_in_every_cache_state() {
    with_test_timeout(async {
        let seed = metastore_tests::seed();
        let mut random = StdRng::seed_from_u64(seed);
        let setup = ArchiveFixture::new().await;
        for first in (0..KEYS).step_by(100) {
            setup
                .txn((first..first + 100).map(|key| export::put(&format!("k/{key:04}"), 0)))
                .await;
        }
        let flags = ["--cache-bytes=2000000"];
        let archiver = setup.start_archiver("archiver", &flags);
        setup
            .write_until_logged(&mut random, &archiver, "from the cache")
            .await;
        setup.put("large", &"x".repeat(1_200_000)).await;
        setup.put("large too", &"x".repeat(900_000)).await;
        setup
            .write_until_logged(&mut random, &archiver, "do not fit")
            .await;
        assert!(!archiver.log().contains("cannot"), "{}", archiver.log());
        archiver.stop();

        // For this archiver, the data already exceeds the cache size at startup.
        let archiver = setup.start_archiver("second", &flags);
        setup
            .write_until_logged(&mut random, &archiver, "do not fit")
            .await;
        let last_revision = setup.revision().await;
        assert_eq!(setup.wait_for_archive(last_revision).await["gaps"], 0);
        assert!(!archiver.log().contains("from the cache"));

        let archived = setup.files("000001/changes").into_iter().flat_map(|file| {
            let content = zstd::decode_all(File::open(file).unwrap()).unwrap();
            History::decode(&content[..]).unwrap().changes
        });
        let archived: Vec<_> = archived.flat_map(|changes| changes.events).collect();
        let first_revision = decode(archived[0].kv.as_ref().unwrap()).mod_revision;
        let watched = setup.watch_events(first_revision - 1, last_revision).await;
        let describe = |event: &Event| {
            (
                event.r#type,
                event.kv.as_ref().map(decode),
                event.prev_kv.as_ref().map(decode),
            )
        };
        for (archived, watched) in archived.iter().zip(&watched) {
            assert_eq!(describe(archived), describe(watched));
        }
        assert_eq!(archived.len(), watched.len());
    })
    .await;
}
