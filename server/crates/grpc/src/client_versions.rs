//! Counts requests by the API version that clients report.
//!
//! Clients control the version string, so the label's cardinality is capped. Each thread caches its
//! last lookup.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use metastore_proto::rpc::CallType;
use metastore_telemetry::metrics::Families;
use parking_lot::RwLock;

/// Maximum distinct versions, so that a client cannot exhaust memory by inventing them.
const VERSIONS_MAX: usize = 64;
/// Label for clients that do not send their version, as in etcd.
const UNKNOWN: &str = "unknown";
/// Label for versions beyond [`VERSIONS_MAX`].
const OTHER: &str = "other";

struct ClientVersion {
    version: String,
    unary: AtomicU64,
    stream: AtomicU64,
}

static VERSIONS: RwLock<Vec<&'static ClientVersion>> = RwLock::new(Vec::new());

thread_local! {
    static LAST_LOOKUP: Cell<Option<&'static ClientVersion>> = const { Cell::new(None) };
}

/// Counts a request under the version that its client reported, if any.
pub fn count(call_type: CallType, version: Option<&str>) {
    let version = version.unwrap_or(UNKNOWN);
    let counters = match LAST_LOOKUP.get() {
        Some(last) if last.version == version => last,
        _ => {
            let entry = version_counters(version);
            LAST_LOOKUP.set(Some(entry));
            entry
        }
    };
    let counter = match call_type {
        CallType::Unary => &counters.unary,
        CallType::ServerStream | CallType::BidiStream => &counters.stream,
    };
    counter.fetch_add(1, Ordering::Relaxed);
}

fn version_counters(version: &str) -> &'static ClientVersion {
    let find = |versions: &[&'static ClientVersion], label: &str| {
        versions
            .iter()
            .find(|known| known.version == label)
            .copied()
    };
    if let Some(counters) = find(&VERSIONS.read(), version) {
        return counters;
    }
    let mut versions = VERSIONS.write();
    let name = match versions.len() {
        ..VERSIONS_MAX => version,
        _ => OTHER,
    };
    if let Some(counters) = find(&versions, name) {
        return counters;
    }
    // Leaking is fine: there are at most VERSIONS_MAX + 1.
    let added: &'static ClientVersion = Box::leak(Box::new(ClientVersion {
        version: name.to_owned(),
        unary: AtomicU64::new(0),
        stream: AtomicU64::new(0),
    }));
    versions.push(added);
    added
}

/// Adds `etcd_server_client_requests_total` to a scrape.
pub fn collect(families: &mut Families) {
    for counters in VERSIONS.read().iter() {
        for (call_type, counter) in [("unary", &counters.unary), ("stream", &counters.stream)] {
            let count = counter.load(Ordering::Relaxed);
            if count > 0 {
                families.add_labelled(
                    "etcd_server_client_requests_total",
                    vec![
                        ("type", call_type.to_owned()),
                        ("client_api_version", counters.version.clone()),
                    ],
                    count as f64,
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_cardinality_is_bounded() {
        for number in 0..10 * VERSIONS_MAX {
            count(CallType::Unary, Some(&number.to_string()));
        }
        assert!(VERSIONS.read().len() <= VERSIONS_MAX + 1);
        let all: u64 = VERSIONS
            .read()
            .iter()
            .map(|counters| counters.unary.load(Ordering::Relaxed))
            .sum();
        assert_eq!(all, 10 * VERSIONS_MAX as u64);
    }
}
