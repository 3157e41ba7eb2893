//! Seeds for all randomized tests.
//!
//! Seeds are fixed, so two runs of the same code test the same cases. `SEED=N` selects different
//! ones, and a failing test prints the `SEED=N` that reproduces it.

use proptest::test_runner::{Config, RngSeed};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

const DEFAULT_SEED: u64 = 1;

fn env_u64(variable: &str) -> Option<u64> {
    let text = std::env::var(variable)
        .ok()
        .filter(|text| !text.is_empty())?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{variable}={text} is not an integer")),
    )
}

fn first_seed() -> u64 {
    env_u64("SEED").unwrap_or(DEFAULT_SEED)
}

/// Returns the multiplier for the number of random cases: `METASTORE_TEST_EFFORT`, default 1.
///
/// # Panics
///
/// If the variable is not a positive integer.
pub fn iteration_multiplier() -> u64 {
    let iteration_multiplier = env_u64("METASTORE_TEST_EFFORT").unwrap_or(1);
    assert!(
        iteration_multiplier > 0,
        "METASTORE_TEST_EFFORT must be above 0"
    );
    iteration_multiplier
}

/// Returns and prints the seed for a test with a single random case. The output is shown if the
/// test fails.
///
/// # Panics
///
/// If `SEED` is not an integer.
pub fn seed() -> u64 {
    let seed = first_seed();
    println!("SEED={seed}");
    seed
}

/// Returns `count` seeds, scaled by [`iteration_multiplier`], for a `for` loop. If the loop body
/// panics, the current seed is printed.
///
/// ```no_run
/// for seed in metastore_mutations::seeds(100) { println!("running the case for {seed}"); }
/// ```
pub fn seeds(count: u64) -> Seeds {
    Seeds::new(first_seed(), count * iteration_multiplier())
}

/// Returns the configuration of a `proptest!` with this many cases, scaled by
/// [`iteration_multiplier`].
pub fn proptest_config(cases: u32) -> Config {
    Config {
        cases: cases.saturating_mul(u32::try_from(iteration_multiplier()).unwrap_or(u32::MAX)),
        rng_seed: RngSeed::Fixed(seed()),
        // The seed replays a failure. A persistence file would make the next run differ from this
        // one.
        failure_persistence: None,
        ..Config::default()
    }
}

/// The iterator returned by [`seeds`].
#[derive(Debug)]
pub struct Seeds {
    next: u64,
    remaining: u64,
    regressions: std::slice::Iter<'static, u64>,
    current: Option<u64>,
}

impl Seeds {
    fn new(first: u64, count: u64) -> Self {
        Self {
            next: first,
            remaining: count,
            regressions: [].iter(),
            current: None,
        }
    }

    /// Appends seeds that failed in the past.
    pub fn with_regressions(mut self, seeds: &'static [u64]) -> Self {
        self.regressions = seeds.iter();
        self
    }
}

impl Iterator for Seeds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        self.current = if self.remaining == 0 {
            self.regressions.next().copied()
        } else {
            self.remaining -= 1;
            // The next seed is random. With `next + 1`, runs with adjacent `SEED` values would
            // share most cases.
            let next_seed = StdRng::seed_from_u64(self.next).random();
            Some(std::mem::replace(&mut self.next, next_seed))
        };
        self.current
    }
}

impl Drop for Seeds {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(seed) = self.current
        {
            eprintln!("replay with SEED={seed}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequences_are_deterministic_and_disjoint_except_for_regressions() {
        let run = |first| {
            Seeds::new(first, 100)
                .with_regressions(&[57])
                .collect::<Vec<_>>()
        };
        let one = run(1);
        let two = run(2);
        assert_eq!(one, run(1));
        assert_eq!((one[0], two[0], one.len()), (1, 2, 101));
        assert_eq!(
            one.iter()
                .filter(|seed| two.contains(seed))
                .collect::<Vec<_>>(),
            [&57]
        );
    }
}
