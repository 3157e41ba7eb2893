//! Random commands on the memory engine and on the naive model.
#![cfg(feature = "reference-model")]

use std::sync::Arc;

use metastore_mutations::{seed, seeds};
use metastore_store::MemoryEngine;
use metastore_store::reference_model::{
    KeyDistribution, check_engine, check_old_reads, check_read_before_publication,
    check_wrong_key_counts,
};

fn check(shape: KeyDistribution, runs: u64, steps: usize) {
    for seed in seeds(runs).with_regressions(&[10574899296831887561]) {
        let engine = Arc::new(MemoryEngine::new());
        check_engine(engine, seed, shape, steps);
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
    check_wrong_key_counts(Arc::new(MemoryEngine::new()));
}

#[test]
fn old_revisions_of_a_long_history_are_read_correctly() {
    check_old_reads(Arc::new(MemoryEngine::new()), seed());
}
