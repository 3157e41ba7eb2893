//! Mirroring one store into another.
#![cfg(feature = "reference-model")]

use std::sync::Arc;

use metastore_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use metastore_proto::internal::MirrorBatch;
use metastore_proto::internal::command::Request;
use metastore_proto::mvccpb::Event;
use metastore_proto::mvccpb::event::EventType;
use metastore_proto::{LeaseId, Term};
use metastore_store::reference_model::{KeyDistribution, RandomCommands, execute};
use metastore_store::{
    Applier, Committed, LeaseChange, MemoryEngine, MirrorError, Reader, StoreOptions, open,
};

fn empty_store() -> (Applier, Reader) {
    open(Arc::new(MemoryEngine::new()), StoreOptions::default()).expect("the engine is empty")
}

/// Converts a commit to the batch that a mirror would build by watching all keys and polling
/// leases.
fn to_batch(committed: &Committed) -> MirrorBatch {
    let events = committed
        .events
        .iter()
        .flat_map(|revision| &revision.events);
    let mut batch = MirrorBatch {
        events: events
            .map(|event| Event {
                r#type: if event.tombstone {
                    EventType::Delete as i32
                } else {
                    EventType::Put as i32
                },
                kv: Some(event.key_value.clone()),
                prev_kv: None,
            })
            .collect(),
        ..MirrorBatch::default()
    };

    for change in &committed.lease_changes {
        match *change {
            LeaseChange::Granted {
                id: LeaseId(id),
                ttl,
            } => {
                batch.granted_leases.push(LeaseGrantRequest { id, ttl });
            }
            LeaseChange::Revoked { id } => batch.revoked_leases.push(id.0),
            LeaseChange::Checkpointed { .. } => {}
        }
    }
    batch
}

#[test]
fn a_mirror_has_the_same_history_at_every_revision() {
    for seed in metastore_mutations::seeds(20) {
        let mut random = RandomCommands::new(seed, KeyDistribution::Narrow);
        let (mut source, source_reader) = empty_store();
        let (mut mirror, mirror_reader) = empty_store();
        for _ in 0..300 {
            let command = random.command(source.revision());
            // A rejected command changes nothing.
            let _ = source.execute(&command, Term(1)).expect("the engine works");
            let committed = source.commit().expect("the engine works");
            let mut batch = to_batch(&committed);
            batch.compact_revision = source.compact_revision().max(0);
            // A new leader may resend changes.
            for _ in 0..=random.below(2) {
                let outcome = mirror.apply_mirrored(&batch).expect("the engine works");
                assert!(outcome.is_ok(), "{command:?}: {outcome:?}");
                mirror.commit().expect("the engine works");
            }
            let hash = |reader: &Reader| {
                let hash = reader.hash_kv(0).expect("the current revision");
                (hash.hash, hash.hash_revision, hash.compact_revision.max(0))
            };
            assert_eq!(hash(&mirror_reader), hash(&source_reader), "{command:?}");
        }
    }
}

#[test]
fn gaps_and_divergence_are_rejected_without_side_effects() {
    let (mut source, _) = empty_store();
    let (mut mirror, mirror_reader) = empty_store();
    let mut changes = ["a", "a", "b"].map(|key| {
        let put = PutRequest {
            key: key.into(),
            ..PutRequest::default()
        };
        execute(&mut source, Request::Put(put));
        to_batch(&source.commit().expect("the engine works"))
    });

    let gap = MirrorError::Gap {
        current: 1,
        received: 3,
    };
    assert_eq!(
        mirror
            .apply_mirrored(&changes[1])
            .expect("the engine works"),
        Err(gap)
    );

    mirror
        .apply_mirrored(&changes[0])
        .expect("the engine works")
        .expect("the first change applies");

    // Version 2 cannot apply to a key that never existed.
    let pair = changes[1].events[0]
        .kv
        .take()
        .expect("a put")
        .decode()
        .expect("a pair");
    let pair = metastore_proto::KeyValue {
        key: "other".into(),
        ..pair
    };
    changes[1].events[0].kv = Some((&pair).into());

    let rejected = mirror
        .apply_mirrored(&changes[1])
        .expect("the engine works");
    assert!(
        matches!(rejected, Err(MirrorError::Diverged { revision: 3, .. })),
        "{rejected:?}"
    );

    mirror.commit().expect("the engine works");
    assert_eq!(mirror_reader.revision(), 2);
}
