//! Shared support for randomized tests: [`seeds()`] and [`for_each_mutation`].
//!
//! Mutated inputs are almost valid. They exercise every parser of client, user or disk data. No
//! parser may panic, hang or violate its invariants. Coverage-guided fuzzing (`make fuzz`) needs an
//! instrumented rebuild of the server, whereas mutations take a second and find shallow bugs in
//! every test run. To search longer, run `METASTORE_TEST_EFFORT=300 cargo test --workspace --lib
//! --test api mutated`.

mod seeds;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

pub use seeds::{Seeds, iteration_multiplier, proptest_config, seed, seeds};

/// Number of inputs per test, before [`iteration_multiplier`] is applied.
const INPUTS: u64 = 500;
/// Maximum number of mutations per input.
const MUTATIONS_MAX: usize = 6;
const INPUT_BYTES_MAX: usize = 64 * 1024;

/// Prints the input of a check that panics.
struct PrintOnPanic<'a>(&'a [u8]);

impl Drop for PrintOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("input: {}", self.0.escape_ascii());
        }
    }
}

/// Calls `check` with mutations of the valid inputs in `corpus`. `words` is a dictionary of tokens
/// to insert.
pub fn for_each_mutation(corpus: &[&[u8]], words: &[&[u8]], mut check: impl FnMut(&[u8])) {
    for input in corpus {
        check(input);
    }
    for seed in seeds(INPUTS) {
        let input = mutate(&mut StdRng::seed_from_u64(seed), corpus, words);
        let _print = PrintOnPanic(&input);
        check(&input);
    }
}

fn mutate(random: &mut StdRng, corpus: &[&[u8]], words: &[&[u8]]) -> Vec<u8> {
    let mut input = corpus
        .choose(random)
        .map_or(Vec::new(), |valid| valid.to_vec());
    for _ in 0..random.random_range(1..=MUTATIONS_MAX) {
        mutate_once(random, &mut input, corpus, words);
        input.truncate(INPUT_BYTES_MAX);
    }
    input
}

fn mutate_once(random: &mut StdRng, input: &mut Vec<u8>, corpus: &[&[u8]], words: &[&[u8]]) {
    let position = random.random_range(0..=input.len());
    let remaining = input.len() - position;
    match random.random_range(0..9) {
        0 if remaining > 0 => input[position] ^= 1 << random.random_range(0..8),
        1 if remaining > 0 => {
            let special_bytes = [0, 1, 0x7f, 0x80, 0xff, b'"', b'\\', b'%', b'/', b' '];
            input[position] = special_bytes[random.random_range(0..special_bytes.len())];
        }
        2 => {
            let length = random.random_range(0..=remaining.min(64));
            input.drain(position..position + length);
        }
        3 => {
            let length = random.random_range(0..=remaining.min(256));
            let copied = input[position..position + length].to_vec();
            let times = random.random_range(1..=64);
            insert(input, position, &copied.repeat(times));
        }
        4 => {
            let mut bytes = vec![0; random.random_range(1..=16)];
            random.fill(&mut bytes[..]);
            insert(input, position, &bytes);
        }
        5 => input.truncate(position),
        6 => {
            let other = corpus.choose(random).copied().unwrap_or_default();
            let start = random.random_range(0..=other.len());
            let end = random.random_range(start..=other.len());
            insert(input, position, &other[start..end]);
        }
        _ => {
            let word = words.choose(random).copied().unwrap_or_default();
            if random.random() {
                let length = random.random_range(0..=remaining.min(16));
                input.drain(position..position + length);
            }
            insert(input, position, word);
        }
    }
}

fn insert(input: &mut Vec<u8>, position: usize, bytes: &[u8]) {
    input.splice(position..position, bytes.iter().copied());
}
