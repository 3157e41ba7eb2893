//! A copy that does again what another store has done.
#![cfg(feature = "reference-model")]

use std::sync::Arc;

use metastore_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, Followed};
use metastore_proto::mvccpb::Event;
use metastore_proto::mvccpb::event::EventType;
use metastore_store::reference_model::{RandomCommands, Shape};
use metastore_store::{
    Applier, Committed, FollowError, LeaseChange, MemoryEngine, Reader, StoreOptions, open,
};

fn empty() -> (Applier, Reader) {
    open(Arc::new(MemoryEngine::new()), StoreOptions::default()).expect("the engine is empty")
}

/// The changes of a commit, as a follower learns them from a watch of all keys and from requests about leases.
fn told(committed: &Committed) -> Followed {
    let events = committed.events.iter().flat_map(|revision| &revision.events);
    let mut followed = Followed {
        events: events
            .map(|event| Event {
                r#type: match event.tombstone {
                    true => EventType::Delete as i32,
                    false => EventType::Put as i32,
                },
                kv: Some(event.key_value.clone()),
                prev_kv: None,
            })
            .collect(),
        ..Followed::default()
    };
    for change in &committed.lease_changes {
        match *change {
            LeaseChange::Granted { id, ttl } => {
                followed.granted_leases.push(LeaseGrantRequest { id, ttl });
            }
            LeaseChange::Revoked { id } => followed.ended_leases.push(id),
            LeaseChange::Checkpointed { .. } => {}
        }
    }
    followed
}

#[test]
fn a_copy_has_the_same_history_at_every_revision() {
    for seed in metastore_mutations::seeds(20) {
        let mut random = RandomCommands::new(seed, Shape::Narrow);
        let (mut source, source_reader) = empty();
        let (mut copy, copy_reader) = empty();
        for _ in 0..300 {
            let command = random.command(source.revision());
            // An error is a response, and changes nothing.
            let _ = source.execute(&command, 1).expect("memory does not fail");
            let committed = source.commit().expect("memory does not fail");
            let mut followed = told(&committed);
            followed.compact_revision = source.compact_revision().max(0);
            // A new leader may send something again.
            for _ in 0..=random.below(2) {
                let outcome = copy.follow(&followed).expect("memory does not fail");
                assert!(outcome.is_ok(), "{command:?}: {outcome:?}");
                copy.commit().expect("memory does not fail");
            }
            let hash = |reader: &Reader| {
                let hash = reader.hash_kv(0).expect("the current revision");
                (hash.hash, hash.hash_revision, hash.compact_revision.max(0))
            };
            assert_eq!(hash(&copy_reader), hash(&source_reader), "{command:?}");
        }
    }
}

#[test]
fn a_gap_and_a_change_that_does_not_fit_are_refused_and_change_nothing() {
    let (mut source, _) = empty();
    let (mut copy, copy_reader) = empty();
    let mut changes = ["a", "a", "b"].map(|key| {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        let command = Command { request: Some(Request::Put(put)), ..Command::default() };
        source.execute(&command, 1).expect("memory does not fail").expect("a plain put");
        told(&source.commit().expect("memory does not fail"))
    });
    let gap = FollowError::Gap { present: 1, found: 3 };
    assert_eq!(copy.follow(&changes[1]).expect("memory does not fail"), Err(gap));
    copy.follow(&changes[0]).expect("memory does not fail").expect("the first one fits");
    // The second change of `a` cannot be that of a key that was never there.
    let stranger = changes[1].events[0].kv.take().expect("a put").decode().expect("a pair");
    let stranger = metastore_proto::KeyValue { key: "other".into(), ..stranger };
    changes[1].events[0].kv = Some((&stranger).into());
    let refused = copy.follow(&changes[1]).expect("memory does not fail");
    assert!(matches!(refused, Err(FollowError::Differs { revision: 3, .. })), "{refused:?}");
    copy.commit().expect("memory does not fail");
    assert_eq!(copy_reader.revision(), 2);
}
