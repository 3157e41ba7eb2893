//! CPU, memory and disk of the measured processes, from `/proc`.

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The unit of `st_blocks`, regardless of the file system's block size.
const STAT_BLOCK_BYTES: u64 = 512;

/// Cumulative resource usage at one instant.
#[derive(Clone, Debug)]
pub struct Sample {
    at: Instant,
    client_cpu: Duration,
    server_cpu: Duration,
    machine_busy_time: Duration,
    threads: BTreeMap<String, Duration>,
}

/// Resources used between two samples.
#[derive(Clone, Debug)]
pub struct Usage {
    /// Wall time between the samples.
    pub elapsed: Duration,
    /// The CPU time of this process, the load generator.
    pub client_cpu: Duration,
    /// The total CPU time of the measured processes.
    pub server_cpu: Duration,
    /// The share of the machine's CPU time that other processes used, from 0 to 1.
    pub background_cpu_share: f64,
    /// The measured processes' CPU time by thread name. Numeric suffixes are stripped, so that a pool is one entry.
    pub threads: BTreeMap<String, Duration>,
}

impl Sample {
    /// Reads the counters of this process, of `server_pids` (process ids) and of the machine. A process
    /// that has exited counts as zero.
    pub fn take(server_pids: &[u32]) -> Self {
        let mut threads = BTreeMap::new();
        for pid in server_pids {
            add_threads(*pid, &mut threads);
        }
        Self {
            at: Instant::now(),
            client_cpu: own_cpu(),
            server_cpu: server_pids.iter().map(|pid| process_cpu(*pid)).sum(),
            machine_busy_time: machine_cpu(),
            threads,
        }
    }

    /// Resources used since `earlier`.
    pub fn since(&self, earlier: &Self) -> Usage {
        let elapsed = self.at - earlier.at;
        let client_cpu = self.client_cpu.saturating_sub(earlier.client_cpu);
        let server_cpu = self.server_cpu.saturating_sub(earlier.server_cpu);
        let machine_busy_time = self.machine_busy_time.saturating_sub(earlier.machine_busy_time);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let background = machine_busy_time.saturating_sub(client_cpu + server_cpu).as_secs_f64();
        let threads = self
            .threads
            .iter()
            .map(|(name, used)| {
                let before = earlier.threads.get(name).copied().unwrap_or_default();
                (name.clone(), used.saturating_sub(before))
            })
            .filter(|(_, used)| !used.is_zero())
            .collect();
        Usage {
            elapsed,
            client_cpu,
            server_cpu,
            background_cpu_share: background / (elapsed.as_secs_f64() * cores as f64),
            threads,
        }
    }
}

/// A process's current and peak resident memory in bytes.
pub fn resident_bytes(pid: u32) -> (u64, u64) {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name: &str| {
        status
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok())
            .unwrap_or_default()
            * 1024
    };
    (field("VmRSS:"), field("VmHWM:"))
}

/// The disk space allocated below `path`. Hard links count once, and files that disappear count as zero.
pub fn disk_bytes(path: &Path) -> u64 {
    disk_bytes_of_new_inodes(path, &mut HashSet::new())
}

fn disk_bytes_of_new_inodes(path: &Path, seen_inodes: &mut HashSet<u64>) -> u64 {
    let Ok(metadata) = fs::symlink_metadata(path) else {
        return 0;
    };
    if !seen_inodes.insert(metadata.ino()) {
        return 0;
    }
    let allocated = metadata.blocks() * STAT_BLOCK_BYTES;
    if !metadata.is_dir() {
        return allocated;
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    allocated
        + entries.map(|entry| disk_bytes_of_new_inodes(&entry.path(), seen_inodes)).sum::<u64>()
}

fn own_cpu() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

fn ticks_to_duration(count: u64) -> Duration {
    Duration::from_secs_f64(count as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// A process's user and system time, including exited threads.
fn process_cpu(pid: u32) -> Duration {
    stat_cpu(Path::new(&format!("/proc/{pid}/stat")))
}

/// User and system time in the `stat` file of a process or a thread.
fn stat_cpu(path: &Path) -> Duration {
    let stat = fs::read_to_string(path).unwrap_or_default();
    // The name, in parentheses, may itself hold spaces and parentheses.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    // utime and stime are fields 14 and 15 of the line; the first one here is field 3.
    ticks_to_duration(parse_numbers(after_name.split_whitespace().skip(11).take(2)).sum())
}

/// The busy time of all cores, excluding idle, iowait and steal.
fn machine_cpu() -> Duration {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let fields: Vec<u64> = parse_numbers(line.split_whitespace().skip(1)).collect();
    // user, nice, system, (idle, iowait,) irq, softirq.
    let busy = fields.iter().take(3).chain(fields.iter().skip(5).take(2)).sum();
    ticks_to_duration(busy)
}

fn parse_numbers<'text>(fields: impl Iterator<Item = &'text str>) -> impl Iterator<Item = u64> {
    fields.map(|field| field.parse().unwrap_or_default())
}

fn add_threads(pid: u32, threads: &mut BTreeMap<String, Duration>) {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    for task in tasks {
        let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        let name =
            name.trim().trim_end_matches(|c: char| c.is_ascii_digit() || c == '-').to_owned();
        *threads.entry(name).or_default() += stat_cpu(&task.path().join("stat"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_attributed_to_this_process() {
        let pid = std::process::id();
        let before = Sample::take(&[pid]);
        // Wait for CPU time, not wall time, in case the machine is busy. `/proc` counts in 10 ms ticks.
        while own_cpu() < before.client_cpu + Duration::from_millis(100) {
            assert!(before.at.elapsed() < Duration::from_secs(60), "the CPU time is not advancing");
        }
        let usage = Sample::take(&[pid]).since(&before);
        assert!(usage.client_cpu >= Duration::from_millis(100), "{usage:?}");
        assert!(usage.server_cpu > Duration::ZERO, "{usage:?}");
        assert!(!usage.threads.is_empty());
        assert!(resident_bytes(pid).1 >= resident_bytes(pid).0 / 2);
    }

    #[test]
    fn disk_usage_is_recursive_and_counts_hard_links_once() {
        let directory =
            std::env::temp_dir().join(format!("metastore-bench-{}", std::process::id()));
        fs::create_dir_all(directory.join("subdir")).unwrap();
        fs::write(directory.join("subdir/file"), vec![1; 100_000]).unwrap();
        fs::File::open(directory.join("subdir/file")).unwrap().sync_all().unwrap();
        let bytes = disk_bytes(&directory);
        fs::hard_link(directory.join("subdir/file"), directory.join("subdir/hard-link")).unwrap();
        let with_hard_link = disk_bytes(&directory);
        fs::remove_dir_all(&directory).unwrap();
        assert!(bytes >= 100_000, "{bytes}");
        assert!(with_hard_link < bytes + 100_000, "{with_hard_link}");
    }
}
