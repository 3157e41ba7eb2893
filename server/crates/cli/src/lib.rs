//! Reads what people type, and prints tables for them. Every program that stands in for one of
//! etcd's uses this crate, so that they all accept the same forms.
//!
//! URLs are read by `metastore-network`, and PEM files by `metastore-certificates`. A member's own
//! flags have another syntax, that of Go's `flag` package, and are read by `metastore-options`.

pub mod command_line;
mod similar;
mod table;
pub mod text_file;

pub use similar::most_similar;
pub use table::table;
