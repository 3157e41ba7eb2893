//! Differential tests of the memory engine against the reference model.
#![cfg(feature = "reference-model")]

use std::sync::Arc;

use metastore_mutations::{seed, seeds};
use metastore_proto::Term;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_store::reference_model::{
    KeyDistribution, RandomCommands, check_engine, check_historical_lists, check_historical_reads,
    check_key_count_rebuild, check_read_before_publication,
};
use metastore_store::{CommandResponse, MemoryEngine, StoreOptions, open};

fn check(distribution: KeyDistribution, runs: u64, steps: usize) {
    for seed in seeds(runs).with_regressions(&[10574899296831887561]) {
        let engine = Arc::new(MemoryEngine::new());
        check_engine(engine, seed, distribution, steps);
    }
}

#[test]
fn the_memory_engine_agrees_with_the_model_on_few_keys() {
    check(KeyDistribution::Narrow, 40, 150);
}

#[test]
fn the_memory_engine_agrees_with_the_model_over_a_long_history() {
    check(KeyDistribution::Narrow, 2, 1000);
}

#[test]
fn the_memory_engine_agrees_with_the_model_on_many_keys() {
    check(KeyDistribution::Wide, 2, 60);
}

#[test]
fn unpublished_writes_are_invisible() {
    check_read_before_publication(Arc::new(MemoryEngine::new()));
}

#[test]
fn wrong_key_counts_are_rebuilt() {
    check_key_count_rebuild(Arc::new(MemoryEngine::new()));
}

#[test]
fn old_revisions_of_a_long_history_are_read_correctly() {
    check_historical_reads(Arc::new(MemoryEngine::new()), seed());
}

#[test]
fn lists_of_rewritten_keys_at_old_revisions_agree_with_the_model() {
    check_historical_lists(Arc::new(MemoryEngine::new()), seed(), 1500);
}

#[test]
fn executing_without_a_response_gives_the_same_errors_writes_and_counters() {
    let store = || {
        let options = StoreOptions::default();
        let (applier, _) = open(Arc::new(MemoryEngine::new()), options.clone()).unwrap();
        (applier, options.counters)
    };
    let commit = |applier: &mut metastore_store::Applier| -> Vec<_> {
        let events = applier
            .commit()
            .unwrap()
            .events
            .into_iter()
            .flat_map(|batch| batch.events);
        events
            .map(|event| (event.revision, event.previous, event.key_value.0))
            .collect()
    };

    let (mut proposer, proposer_counters) = store();
    let (mut peer, peer_counters) = store();
    let mut random = RandomCommands::new(seed(), KeyDistribution::Narrow);

    for _ in 0..2000 {
        let command = random.command(proposer.revision());
        let expected = proposer.execute(&command, Term(1)).unwrap();
        let actual = peer.execute_without_response(&command, Term(1)).unwrap();
        assert_eq!(actual.as_ref().err(), expected.as_ref().err());
        assert_eq!(commit(&mut peer), commit(&mut proposer));
        match actual {
            Ok(CommandResponse::DeleteRange(delete)) => assert!(delete.prev_kvs.is_empty()),
            Ok(CommandResponse::Txn(txn)) => {
                for op in txn.responses {
                    assert!(!matches!(op.response, Some(Response::ResponseRange(_))));
                }
            }
            _ => {}
        }
    }

    assert_eq!(peer_counters.values(), proposer_counters.values());
}
