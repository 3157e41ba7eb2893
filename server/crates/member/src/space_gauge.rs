//! Decides when a member's disk is too full for further writes. This module is pure.

use std::time::Duration;

/// How often the free space is read while there is plenty, or while it does not change.
pub(crate) const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(20);
/// The readings are frequent enough for a disk that fills at this rate.
const FILL_BYTES_PER_SECOND: f64 = (1_u64 << 30) as f64;

/// The state of the disk at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) free_bytes: u64,
    /// What the member needs for the writes in flight, deletions and compactions.
    pub(crate) free_bytes_min: u64,
    /// The store's logical size.
    pub(crate) store_bytes: u64,
    /// The size of the store's files, if a client is downloading a snapshot, or a watcher is
    /// reading a compacted revision. Both are downloads here, and keep old data from being deleted.
    pub(crate) file_bytes_during_downloads: Option<u64>,
}

/// Too little space is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shortage {
    /// Makes a shortage that is getting worse differ from the previous one.
    free_mebibytes: u64,
    /// Whether most of the free space went while snapshots were being downloaded.
    pub(crate) is_due_to_downloads: bool,
}

#[derive(Default)]
pub(crate) struct SpaceGauge {
    free_bytes_before_downloads: u64,
    /// The size of the store's files when the current downloads were first observed.
    first_file_bytes: Option<u64>,
    last_shortage: Option<Shortage>,
}

impl SpaceGauge {
    /// Returns the shortage, if any, and the delay until the next reading.
    pub(crate) fn update(&mut self, reading: Reading) -> (Option<Shortage>, Duration) {
        let Reading {
            free_bytes,
            free_bytes_min,
            store_bytes,
            file_bytes_during_downloads,
        } = reading;
        // The client may be saving its snapshot to this disk, which leaves nothing to rewrite. So
        // old data counts as piling up only if the store has taken 25 % of the lost space.
        let is_piling_up = if let Some(file_bytes) = file_bytes_during_downloads {
            let growth =
                file_bytes.saturating_sub(*self.first_file_bytes.get_or_insert(file_bytes));
            growth >= self.free_bytes_before_downloads.saturating_sub(free_bytes) / 4
        } else {
            self.free_bytes_before_downloads = free_bytes;
            self.first_file_bytes = None;
            false
        };

        // The store frees what piles up during a download by rewriting its files, which it does only
        // if the output fits into 3/4 of the free space. A disk that never had that much room must
        // still allow backups, so downloads may always use half of what was free.
        let half = self.free_bytes_before_downloads / 2;
        let for_rewrite = (free_bytes_min + store_bytes / 3 * 4).min(half);
        let needed = if is_piling_up {
            free_bytes_min.max(for_rewrite)
        } else {
            free_bytes_min
        };

        let shortage = (free_bytes < needed).then_some(Shortage {
            free_mebibytes: free_bytes >> 20,
            is_due_to_downloads: free_bytes < half,
        });
        let is_steady = std::mem::replace(&mut self.last_shortage, shortage) == shortage;
        let delay = if shortage.is_some() && is_steady {
            POLL_INTERVAL_MAX
        } else {
            Duration::from_secs_f64(
                free_bytes.saturating_sub(needed) as f64 / FILL_BYTES_PER_SECOND,
            )
        };
        (shortage, delay.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes readings of the free MiB beside a store of 300 MiB. Returns whether each is a shortage,
    /// and whether downloads have caused it. `file_size` maps the free MiB to those of the store's
    /// files.
    fn shortages_with<const N: usize>(
        file_size: fn(u64) -> u64,
        readings: [(u64, bool); N],
    ) -> [Option<bool>; N] {
        let mut gauge = SpaceGauge::default();
        readings.map(|(free, has_downloads)| {
            let (shortage, _) = gauge.update(Reading {
                free_bytes: free << 20,
                free_bytes_min: 96 << 20,
                store_bytes: 300 << 20,
                file_bytes_during_downloads: has_downloads.then(|| file_size(free) << 20),
            });
            shortage.map(|shortage| shortage.is_due_to_downloads)
        })
    }

    /// The store's files take all the space that is not free.
    fn shortages<const N: usize>(readings: [(u64, bool); N]) -> [Option<bool>; N] {
        shortages_with(|free| 2300 - free, readings)
    }

    #[test]
    fn a_snapshot_that_fits_can_be_saved_to_the_same_disk() {
        assert_eq!(
            shortages_with(
                |_| 300,
                [(500, false), (490, true), (200, true), (95, true)]
            ),
            [None, None, None, Some(true)]
        );
    }

    #[test]
    fn a_download_must_leave_room_to_rewrite_the_store() {
        assert_eq!(
            shortages([
                (2000, false),
                (1990, true),
                (500, true),
                (490, true),
                (490, false),
                (95, false)
            ]),
            [None, None, None, Some(true), None, Some(false)]
        );
    }

    #[test]
    fn a_download_is_not_blamed_for_a_disk_that_was_full_before() {
        assert_eq!(
            shortages([(300, false), (200, true), (140, true)]),
            [None, None, Some(true)]
        );
        assert_eq!(
            shortages([(50, false), (40, true)]),
            [Some(false), Some(false)]
        );
    }
}
