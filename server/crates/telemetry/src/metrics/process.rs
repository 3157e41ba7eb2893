//! Process metrics, under the names that Go's collector uses.
//!
//! Read from Linux's `/proc`, and omitted where that is unavailable.

use std::fs;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use super::families::Families;

/// Zero-based fields of `/proc/self/stat` after the command name (proc(5) numbers them from 3).
mod field {
    pub const USER_TICKS: usize = 11;
    pub const SYSTEM_TICKS: usize = 12;
    pub const THREADS: usize = 17;
    pub const START_TICKS: usize = 19;
    pub const VIRTUAL_BYTES: usize = 20;
    pub const RESIDENT_PAGES: usize = 21;
}

/// Adds the process metrics that this platform provides.
pub(super) fn collect(families: &mut Families) {
    collect_stat(families);
    collect_limits(families);
    collect_network(families);
}

/// Number of open file descriptors.
pub fn open_files() -> Option<u64> {
    // Exclude the descriptor that `read_dir` itself opens.
    Some((fs::read_dir("/proc/self/fd").ok()?.count() as u64).saturating_sub(1))
}

/// The limit on file descriptors; `None` when there is none.
pub fn open_files_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// This process's command line with passwords redacted, since the endpoints that show it are
/// unauthenticated.
pub fn command_line() -> Vec<String> {
    redact_passwords(std::env::args())
}

fn redact_passwords(arguments: impl Iterator<Item = String>) -> Vec<String> {
    const REDACTED: &str = "(removed)";
    let is_secret = |flag: &str| {
        // The value of `--discovery-user` may be `name:password`.
        flag.starts_with('-') && (flag.contains("password") || flag.ends_with("discovery-user"))
    };
    let mut is_next_secret = false;
    arguments
        .map(|argument| {
            if std::mem::take(&mut is_next_secret) {
                return REDACTED.to_owned();
            }
            match argument.split_once('=') {
                Some((flag, _)) if is_secret(flag) => format!("{flag}={REDACTED}"),
                Some(_) => argument,
                None => {
                    is_next_secret = is_secret(&argument);
                    argument
                }
            }
        })
        .collect()
}

/// Resident memory that no file backs, in bytes. The kernel cannot reclaim it.
pub fn anonymous_bytes() -> Option<u64> {
    // Kept open, so that this also works without a free file descriptor.
    static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());

    let mut buffer = [0; 256];
    let length = STATM.as_ref()?.read_at(&mut buffer, 0).ok()?;
    let text = str::from_utf8(&buffer[..length]).ok()?;

    let mut pages = text.split(' ').skip(1).map(|it| it.parse::<u64>().ok());
    let resident = pages.next()??;
    let shared = pages.next()??;
    Some(resident.saturating_sub(shared) * page_size() as u64)
}

/// Resident memory in bytes.
pub fn resident_bytes() -> Option<u64> {
    Some(stat()?.get(field::RESIDENT_PAGES)? * page_size() as u64)
}

/// The fields of `/proc/self/stat` after the command name.
fn stat() -> Option<Vec<u64>> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The command name is in parentheses and may contain anything.
    let (_, numbers) = text.rsplit_once(')')?;
    Some(
        numbers
            .split_whitespace()
            .map(|number| number.parse().unwrap_or(0))
            .collect(),
    )
}

fn collect_stat(families: &mut Families) {
    let Some(stat) = stat() else { return };
    let number = |field: usize| stat.get(field).copied().unwrap_or(0) as f64;
    let user_hz = clock_ticks_per_second() as f64;
    families.add(
        "process_cpu_seconds_total",
        (number(field::USER_TICKS) + number(field::SYSTEM_TICKS)) / user_hz,
    );
    families.add("go_threads", number(field::THREADS));
    families.add("process_virtual_memory_bytes", number(field::VIRTUAL_BYTES));
    families.add(
        "process_resident_memory_bytes",
        number(field::RESIDENT_PAGES) * page_size() as f64,
    );
    if let Some(boot) = boot_time_seconds() {
        families.add(
            "process_start_time_seconds",
            boot + number(field::START_TICKS) / user_hz,
        );
    }
}

/// The boot time, in seconds since the Unix epoch.
fn boot_time_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let line = stat.lines().find_map(|line| line.strip_prefix("btime "))?;
    let boot: f64 = line.trim().parse().ok()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    // The boot time is meaningless if the clock has jumped backwards.
    (boot <= now.as_secs_f64()).then_some(boot)
}

fn collect_limits(families: &mut Families) {
    // Like Go's collector, report "unlimited" as `u64::MAX`.
    let limit = |resource| getrlimit(resource).current.unwrap_or(u64::MAX) as f64;
    let fd_limit = limit(Resource::Nofile);
    families.add("process_max_fds", fd_limit);
    families.add("os_fd_limit", fd_limit);
    families.add("process_virtual_memory_max_bytes", limit(Resource::As));
    if let Some(open) = open_files() {
        families.add("process_open_fds", open as f64);
        families.add("os_fd_used", open as f64);
    }
}

/// Reports the traffic of the whole network namespace, like Go's collector.
fn collect_network(families: &mut Families) {
    let Ok(text) = fs::read_to_string("/proc/self/net/netstat") else {
        return;
    };
    for (metric, column) in [
        ("process_network_receive_bytes_total", "InOctets"),
        ("process_network_transmit_bytes_total", "OutOctets"),
    ] {
        if let Some(value) = netstat_column(&text, "IpExt:", column) {
            families.add(metric, value);
        }
    }
}

fn netstat_column(text: &str, section: &str, column: &str) -> Option<f64> {
    let mut lines = text.lines().filter(|line| line.starts_with(section));
    let names = lines.next()?.split_whitespace();
    let values = lines.next()?.split_whitespace();
    let (_, value) = names.zip(values).find(|(name, _)| *name == column)?;
    value.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_found_by_its_name() {
        let text = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InOctets OutOctets\nIpExt: 33 44\n";
        assert_eq!(netstat_column(text, "IpExt:", "OutOctets"), Some(44.0));
        assert_eq!(netstat_column(text, "IpExt:", "Missing"), None);
    }
}
