//! Divides `--memory-budget-bytes` among the caches, the buffers and the clients of a member.
//!
//! `docs/operations/production.md` has a table of the shares, with examples.

use std::fs;
use std::path::Path;

const MEBIBYTE: u64 = 1 << 20;
/// The budget of a process without a memory limit.
const DEFAULT_BYTES: u64 = 512 * MEBIBYTE;
/// Below this, the buffers would not hold one large request.
const BYTES_MIN: u64 = 64 * MEBIBYTE;
/// With a budget this small, freed memory that the allocator retains can get the member OOM-killed.
const LOW_MEMORY_BYTES_MAX: u64 = 256 * MEBIBYTE;

/// RocksDB's share of a budget of up to [`DEFAULT_BYTES`]. A larger cache would leave less memory
/// for clients than etcd has for them.
const ENGINE: Share = Share::new(4, 80 * MEBIBYTE);
/// RocksDB's share of a budget of up to [`LOW_MEMORY_BYTES_MAX`].
const LOW_MEMORY_ENGINE: Share = Share::new(8, 80 * MEBIBYTE);
/// RocksDB also gets this share of whatever the budget has beyond [`DEFAULT_BYTES`].
const ENGINE_GROWTH: Share = Share::uncapped(4);
const METADATA_CACHE: Share = Share::new(32, 256 * MEBIBYTE);
const RECENT_EVENTS: Share = Share::new(32, 16 * MEBIBYTE);
const WATCH_INBOX: Share = Share::new(8, 64 * MEBIBYTE);
/// Set aside for the Raft log, the threads and allocator overhead.
const OVERHEAD: Share = Share::uncapped(8);

// These limits are not subtracted from the memory for clients, because they bound memory that is in
// use only while requests are in flight.
const DELETIONS: Share = Share::new(32, 256 * MEBIBYTE);
const PROPOSALS: Share = Share::new(8, 64 * MEBIBYTE);
const WRITES_IN_FLIGHT: Share = Share::uncapped(16);

/// The share of the soft limit for watch events that clients have not read yet.
const UNSENT_EVENTS: Share = Share::uncapped(2);
/// The share of the hard limit for the values that one transaction copies with `ignore_value`. A
/// member holds each such value four times while it writes the value again.
const COPIED_VALUES: Share = Share::uncapped(6);
/// The clients' share of the machine's memory, if there is neither a flag nor a cgroup limit.
const CLIENTS_WITHOUT_BUDGET: Share = Share::uncapped(2);

/// A share of an amount of memory: `1 / divisor` of it, but at most `bytes_max`.
#[derive(Clone, Copy)]
struct Share {
    divisor: u64,
    bytes_max: u64,
}

impl Share {
    const fn new(divisor: u64, bytes_max: u64) -> Self {
        Self { divisor, bytes_max }
    }

    const fn uncapped(divisor: u64) -> Self {
        Self::new(divisor, u64::MAX)
    }

    fn of(self, bytes: u64) -> u64 {
        (bytes / self.divisor).min(self.bytes_max)
    }
}

fn to_usize(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// A member's memory limits, and the shares of its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The budget, which sizes the caches: `--memory-budget-bytes`, or else the cgroup's limit, or
    /// else 512 MiB.
    pub budget_bytes: u64,
    /// The memory beyond which the kernel kills or throttles the process: the limit of its cgroup,
    /// or else the machine's memory.
    pub hard_limit_bytes: u64,
    /// The memory that the process tries to stay within. This is the budget, unless neither the
    /// flag nor a cgroup has set one. It is then the hard limit.
    pub soft_limit_bytes: u64,
    /// The memory for connections, streams, watches, requests and responses.
    pub client_bytes: u64,
    /// RocksDB's memtables and block cache.
    pub engine_bytes: usize,
    /// The apply thread's cache of key metadata.
    pub metadata_cache_bytes: usize,
    /// The deletions that one apply batch buffers before it spills them to disk.
    pub deletion_bytes: usize,
    /// Raft proposals in flight.
    pub proposal_bytes: usize,
    /// The cache of recent events, for slightly lagging watchers.
    pub recent_event_bytes: usize,
    /// Events between the apply thread and the watch hub. Large catch-up responses may use this
    /// much in addition.
    pub watch_inbox_bytes: usize,
    /// Whether the allocator should spend CPU time to save memory.
    pub is_low_memory: bool,
}

impl MemoryBudget {
    /// Caps `--memory-budget-bytes` at the available memory, and splits it into shares. 0 selects
    /// the cgroup limit, if there is one.
    pub fn from_option(bytes: u64) -> Self {
        // RocksDB maps memory for its cache up front, and aborts if that fails.
        let machine = rustix::system::sysinfo();
        let machine_bytes = machine.totalram.saturating_mul(machine.mem_unit.into());
        // An autoscaler may have lowered the cgroup limit since the operator set
        // `--memory-budget-bytes`.
        let cgroup_bytes = cgroup_limit(Path::new("/"), machine_bytes);
        let hard_limit_bytes = cgroup_bytes.unwrap_or(machine_bytes);
        let configured_bytes = match bytes.min(hard_limit_bytes) {
            0 => cgroup_bytes,
            bytes => Some(bytes),
        };

        match configured_bytes {
            Some(bytes) => Self {
                hard_limit_bytes,
                ..Self::new(bytes)
            },
            // The default budget only sizes the caches. It is no reason to reject requests that the
            // machine has memory for.
            None => Self {
                hard_limit_bytes,
                soft_limit_bytes: hard_limit_bytes,
                client_bytes: CLIENTS_WITHOUT_BUDGET.of(hard_limit_bytes),
                ..Self::new(DEFAULT_BYTES)
            },
        }
    }

    fn new(bytes: u64) -> Self {
        let bytes = bytes.max(BYTES_MIN);
        let is_low_memory = bytes <= LOW_MEMORY_BYTES_MAX;

        let engine = if is_low_memory {
            LOW_MEMORY_ENGINE
        } else {
            ENGINE
        };
        let engine_bytes = engine.of(bytes) + ENGINE_GROWTH.of(bytes.saturating_sub(DEFAULT_BYTES));
        let metadata_cache_bytes = METADATA_CACHE.of(bytes);
        let recent_event_bytes = RECENT_EVENTS.of(bytes);
        let watch_inbox_bytes = WATCH_INBOX.of(bytes);
        let cache_bytes =
            engine_bytes + metadata_cache_bytes + recent_event_bytes + watch_inbox_bytes;

        Self {
            budget_bytes: bytes,
            hard_limit_bytes: bytes,
            soft_limit_bytes: bytes,
            client_bytes: bytes - OVERHEAD.of(bytes) - cache_bytes,
            engine_bytes: to_usize(engine_bytes),
            metadata_cache_bytes: to_usize(metadata_cache_bytes),
            deletion_bytes: to_usize(DELETIONS.of(bytes)),
            proposal_bytes: to_usize(PROPOSALS.of(bytes)),
            recent_event_bytes: to_usize(recent_event_bytes),
            watch_inbox_bytes: to_usize(watch_inbox_bytes),
            is_low_memory,
        }
    }

    /// The upper bound of the adaptive limit on writes in flight.
    pub fn write_bytes_max(&self) -> u64 {
        WRITES_IN_FLIGHT.of(self.budget_bytes)
    }

    /// The most memory for watch events that clients have not read yet.
    pub fn unsent_bytes_max(&self) -> usize {
        to_usize(UNSENT_EVENTS.of(self.soft_limit_bytes))
    }

    /// The most bytes of stored values that one transaction may copy with `ignore_value`.
    pub fn copied_bytes_max(&self) -> u64 {
        COPIED_VALUES.of(self.hard_limit_bytes)
    }
}

/// The lowest memory limit of this process's cgroup and its ancestors, if it is below the machine's
/// memory. `memory.high` counts as a limit, because the kernel throttles a process that exceeds it.
///
/// Of `/proc`, this reads only `/proc/self`. systemd's `ProcSubset=pid` hides the rest.
fn cgroup_limit(root: &Path, machine_bytes: u64) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).ok();
    let lowest_limit = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(":/")?;
        let (mount, files): (_, &[&str]) = match controllers {
            "" => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => return None,
        };

        // In a container, the cgroup itself may be mounted at the root. The last ancestor ("")
        // covers that case.
        let groups = Path::new(group).ancestors();
        groups
            .flat_map(|group| {
                let directory = Path::new(mount).join(group);
                files.iter().map(move |file| directory.join(file))
            })
            .filter_map(|path| read(&path)?.trim().parse::<u64>().ok())
            .min()
    };

    let limit = read(Path::new("proc/self/cgroup"))?
        .lines()
        .filter_map(lowest_limit)
        .min()?;
    (limit < machine_bytes).then_some(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_leaves_headroom_and_scales_the_cache() {
        for mebibytes in [64, 128, 256, 512, 1024, 2048, 8192, 1 << 20] {
            let bytes = mebibytes * MEBIBYTE;
            let budget = MemoryBudget::new(bytes);
            let sum = budget.engine_bytes
                + budget.metadata_cache_bytes
                + budget.recent_event_bytes
                + budget.watch_inbox_bytes;
            assert!(
                sum as u64 <= bytes / 100 * 55,
                "{mebibytes} MiB: {budget:?}"
            );
            assert!(
                budget.client_bytes > bytes / 2,
                "{mebibytes} MiB: {budget:?}"
            );
        }
        assert!(MemoryBudget::new(8192 * MEBIBYTE).engine_bytes as u64 > 1536 * MEBIBYTE);
        assert_eq!(MemoryBudget::new(1), MemoryBudget::new(BYTES_MIN));
    }

    /// The examples in `docs/operations/production.md`.
    #[test]
    fn shares_are_as_documented() {
        let shares = |mebibytes: u64| {
            let budget = MemoryBudget::new(mebibytes * MEBIBYTE);
            let bytes = [
                budget.engine_bytes as u64,
                budget.metadata_cache_bytes as u64,
                budget.recent_event_bytes as u64,
                budget.watch_inbox_bytes as u64,
                budget.client_bytes,
            ];
            bytes.map(|bytes| bytes / MEBIBYTE)
        };
        assert_eq!(shares(256), [32, 8, 8, 32, 144]);
        assert_eq!(shares(512), [80, 16, 16, 64, 272]);
        assert_eq!(shares(2048), [464, 64, 16, 64, 1184]);
    }

    #[test]
    fn small_budgets_admit_fewer_proposals() {
        let proposals =
            |mebibytes: u64| MemoryBudget::new(mebibytes * MEBIBYTE).proposal_bytes >> 20;
        assert_eq!([128, 512, 8192].map(proposals), [16, 64, 64]);
    }

    #[test]
    fn cgroup_limit_is_the_minimum_over_ancestors() {
        let limit = |groups: &str, limits: &[(&str, &str)]| {
            let root = tempfile::tempdir().unwrap();
            let write = |path: &str, text: &str| {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, format!("{text}\n")).unwrap();
            };
            // There is no `/proc/meminfo`, as under `ProcSubset=pid`.
            write("proc/self/cgroup", groups);
            for (path, text) in limits {
                write(&format!("sys/fs/cgroup/{path}"), text);
            }
            cgroup_limit(root.path(), 8_000_000)
        };
        assert_eq!(limit("0::/", &[("memory.max", "5000")]), Some(5000));
        assert_eq!(limit("0::/", &[("memory.max", "max")]), None);
        let nested = [("a/memory.max", "4000"), ("a/b/memory.max", "5000")];
        assert_eq!(limit("0::/a/b", &nested), Some(4000));
        let only_high = [("a/memory.max", "max"), ("a/memory.high", "2000")];
        assert_eq!(limit("0::/a/b", &only_high), Some(2000));
        let both = [("memory.max", "1000"), ("a/memory.high", "2000")];
        assert_eq!(limit("0::/a", &both), Some(1000));
        let version_1 = "5:cpu:/other\n4:memory:/docker/id";
        assert_eq!(
            limit(version_1, &[("memory/memory.limit_in_bytes", "3000")]),
            Some(3000)
        );
        let unlimited = [("memory/memory.limit_in_bytes", "9223372036854771712")];
        assert_eq!(limit(version_1, &unlimited), None);
    }
}
