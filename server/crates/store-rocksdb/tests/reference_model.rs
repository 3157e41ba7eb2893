//! Differential tests of the RocksDB engine against the reference model: responses, events and
//! hashes.

mod common;

use std::sync::Arc;

use metastore_mutations::{seed, seeds};
use metastore_store::reference_model::{
    KeyDistribution, check_engine, check_historical_lists, check_historical_reads,
    check_key_count_rebuild, check_read_before_publication,
};

fn check(distribution: KeyDistribution, runs: u64, steps: usize) {
    for seed in seeds(runs) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let engine = Arc::new(common::open(directory.path()));
        check_engine(engine, seed, distribution, steps);
    }
}

#[test]
fn the_store_agrees_with_the_model_on_few_keys() {
    check(KeyDistribution::Narrow, 8, 150);
}

#[test]
#[ignore = "slow"]
fn the_store_agrees_with_the_model_on_many_keys() {
    check(KeyDistribution::Wide, 2, 80);
}

#[test]
fn a_read_between_write_and_publication_sees_the_previous_revision() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    check_read_before_publication(Arc::new(common::open(directory.path())));
}

#[test]
fn wrong_key_counts_are_rebuilt() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    check_key_count_rebuild(Arc::new(common::open(directory.path())));
}

#[test]
fn old_revisions_of_a_long_history_are_read_correctly() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    check_historical_reads(Arc::new(common::open(directory.path())), seed());
}

#[test]
fn lists_of_rewritten_keys_at_old_revisions_agree_with_the_model() {
    // About the fewest keys for which a list scans the history, and more than its largest chunk.
    for keys in [135, 8800] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        check_historical_lists(Arc::new(common::open(directory.path())), seed(), keys);
    }
}
