//! Fractions, for limits that are a share of another quantity.

use std::time::Duration;

/// A fraction such as 5/8.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fraction {
    numerator: u32,
    denominator: u32,
}

impl Fraction {
    pub const fn new(numerator: u32, denominator: u32) -> Self {
        Self {
            numerator,
            denominator,
        }
    }

    /// Returns this fraction of `amount`. It divides first and rounds down, so a fraction of at
    /// most 1 cannot overflow. For example, 5/8 of 15 is 5.
    pub const fn of(self, amount: u64) -> u64 {
        amount / self.denominator as u64 * self.numerator as u64
    }

    /// Returns this fraction of `duration`.
    pub fn of_duration(self, duration: Duration) -> Duration {
        duration / self.denominator * self.numerator
    }
}
