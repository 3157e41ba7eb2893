//! Logs, metrics, traces, profiles and systemd notifications.
//!
//! This crate defines their names and formats. The values come from the other crates.

pub mod audit;
pub mod heap_profile;
#[cfg(target_os = "linux")]
pub mod init_daemon;
mod level;
pub mod line_queue;
pub mod log;
pub mod log_rotation;
pub mod metrics;
pub mod profile;
mod rate_limit;
pub mod recent;
pub mod timestamp;
pub mod traces;
