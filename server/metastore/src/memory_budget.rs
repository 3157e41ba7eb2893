//! Divides `--memory-budget-bytes` among the caches and buffers of a member.

use std::fs;
use std::path::Path;

const MEBIBYTE: u64 = 1 << 20;
/// The budget of a process without a memory limit.
const DEFAULT_BYTES: u64 = 512 * MEBIBYTE;
/// Below this, the buffers would not hold one large request.
const BYTES_MIN: u64 = 64 * MEBIBYTE;
/// With a budget this small, freed memory that the allocator retains can get the member OOM-killed.
const LOW_MEMORY_BYTES_MAX: u64 = 256 * MEBIBYTE;

/// The shares of the budget, in bytes. The rest is for the Raft log, the threads, and allocator
/// overhead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryBudget {
    /// The effective budget, after defaults and limits.
    pub budget_bytes: u64,
    /// The memory that the process can use: the limit of its cgroup, or of the machine.
    pub hard_limit_bytes: u64,
    /// The memory that the process should stay within: `budget_bytes`, unless that is only the default.
    pub soft_limit_bytes: u64,
    /// Connections, streams, watches, requests and responses.
    pub client_bytes: u64,
    /// RocksDB's memtables and block cache.
    pub engine_bytes: usize,
    /// The apply thread's cache of key metadata.
    pub metadata_cache_bytes: usize,
    /// Deletions buffered per apply batch before they spill to disk. Taken from the memory left
    /// for requests in flight.
    pub deletion_bytes: usize,
    /// Raft proposals in flight. Taken from the memory left for requests in flight.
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
        let limit = cgroup_limit(Path::new("/"), machine_bytes);
        let bytes = Some(bytes.min(limit.unwrap_or(machine_bytes))).filter(|bytes| *bytes > 0);
        let budget = Self::new(bytes.or(limit).unwrap_or(DEFAULT_BYTES));

        let hard_limit_bytes = limit.unwrap_or(machine_bytes);
        if bytes.or(limit).is_some() {
            return Self {
                hard_limit_bytes,
                ..budget
            };
        }

        // The default budget only sizes the caches. It is no reason to reject what the machine can
        // hold.
        Self {
            hard_limit_bytes,
            soft_limit_bytes: hard_limit_bytes,
            client_bytes: hard_limit_bytes / 2,
            ..budget
        }
    }

    fn new(bytes: u64) -> Self {
        let bytes = bytes.max(BYTES_MIN);
        let is_low_memory = bytes <= LOW_MEMORY_BYTES_MAX;
        let share =
            |divisor: u64, mebibytes_max: u64| (bytes / divisor).min(mebibytes_max * MEBIBYTE);
        let to_usize = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);

        let mut budget = Self {
            budget_bytes: bytes,
            hard_limit_bytes: bytes,
            soft_limit_bytes: bytes,
            client_bytes: 0,
            // A larger cache would leave clients less than etcd has for them.
            engine_bytes: to_usize(
                share(if is_low_memory { 8 } else { 4 }, 80)
                    + bytes.saturating_sub(DEFAULT_BYTES) / 4,
            ),
            metadata_cache_bytes: to_usize(share(32, 256)),
            deletion_bytes: to_usize(share(32, 256)),
            proposal_bytes: to_usize(share(8, 64)),
            recent_event_bytes: to_usize(share(32, 16)),
            watch_inbox_bytes: to_usize(share(8, 64)),
            is_low_memory,
        };

        let caches = budget.engine_bytes
            + budget.metadata_cache_bytes
            + budget.recent_event_bytes
            + budget.watch_inbox_bytes;
        budget.client_bytes = bytes - bytes / 8 - caches as u64;
        budget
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
