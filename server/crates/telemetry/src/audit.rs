//! Writes the audit log to the log outputs. `docs/operations/audit-log.md` describes its lines.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use parking_lot::Mutex;
use serde_json::Value;

use crate::log;
use crate::metrics::METRICS;
use crate::rate_limit::{Bucket, Rate};

/// The rate limit for the failed calls of one client: a burst of about 1,500 lines, and then three
/// per second.
const CLIENT_RATE: Rate = Rate {
    burst_bytes: 512 << 10,
    bytes_per_second: 1 << 10,
};
/// The shared rate limit of all clients that are known only by their address. One machine can have
/// many addresses, so a limit per address is not enough.
const ADDRESSES_RATE: Rate = Rate {
    burst_bytes: 4 * CLIENT_RATE.burst_bytes,
    bytes_per_second: 4 * CLIENT_RATE.bytes_per_second,
};
/// Idle clients are forgotten once there are this many.
const CLIENTS_BEFORE_CLEANUP: usize = 1024;

static LIMITS: LazyLock<Mutex<Limits>> = LazyLock::new(Mutex::default);

/// Whose rate limit the line of a failed call counts against.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Client {
    /// An authenticated user.
    Name(Arc<str>),
    /// The common name of a verified certificate that identifies no user, such as a proxy's.
    Certificate(Arc<str>),
    /// A client with neither a user nor a certificate. Unix sockets have no address.
    Address(Option<IpAddr>),
}

/// `--audit-level`. Each level also logs what those before it do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditLevel {
    /// Administrative calls, failed logins, denials, and range deletions and lease revocations that
    /// remove several keys.
    Admin,
    /// Calls that change keys or leases, and successful logins.
    Writes,
    /// All other calls.
    Reads,
}

impl AuditLevel {
    /// Parses the option. Returns `None` for `none`.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Admin, Self::Writes, Self::Reads]
            .into_iter()
            .find(|level| level.as_str() == text)
    }

    /// The option's value for this level.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Admin => "admin",
            Self::Writes => "writes",
            Self::Reads => "reads",
        }
    }
}

/// Queues a line, whatever the log level. Does not wait for the output. Pass `failed_client` if the
/// call has certainly changed nothing: its line is then subject to that client's rate limit.
pub fn write(mut fields: Vec<(&str, Value)>, failed_client: Option<Client>) {
    let mut line = log::format_audit_line(log::here!(), &fields);
    let dropped_before = match failed_client {
        Some(client) => LIMITS.lock().admit(client, line.len(), Instant::now()),
        None => Some(0),
    };

    if let Some(count @ 1..) = dropped_before {
        fields.push(("dropped", count.into()));
        line = log::format_audit_line(log::here!(), &fields);
    }
    if dropped_before.is_none() || !log::push_bulk(&line) {
        METRICS.audit_lines_dropped.inc();
    }
}

#[derive(Default)]
struct Limits {
    /// Each client's bucket, and how many of its lines were dropped since its last one.
    clients: HashMap<Client, (Bucket, u64)>,
    addresses: Bucket,
    /// The number of clients after the last cleanup.
    active_clients: usize,
}

impl Limits {
    /// Returns how many of the client's lines were dropped since its last one, or `None` to drop
    /// this one too.
    fn admit(&mut self, client: Client, bytes: usize, now: Instant) -> Option<u64> {
        if self.clients.len() >= CLIENTS_BEFORE_CLEANUP.max(2 * self.active_clients) {
            self.clients.retain(|_, (bucket, _)| !bucket.is_full(now));
            self.active_clients = self.clients.len();
        }

        let is_named = !matches!(client, Client::Address(_));
        let (bucket, dropped) = self.clients.entry(client).or_default();
        let mut charged = *bucket;
        if charged.admit(CLIENT_RATE, bytes, now)
            && (is_named || self.addresses.admit(ADDRESSES_RATE, bytes, now))
        {
            *bucket = charged;
            return Some(std::mem::take(dropped));
        }

        *dropped += 1;
        None
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn address(number: u32) -> Client {
        Client::Address(Some(IpAddr::from(number.to_be_bytes())))
    }

    #[test]
    fn a_flood_is_counted_and_leaves_the_other_clients_their_limits() {
        for flooder in [Client::Name("mallory".into()), address(1)] {
            let mut limits = Limits::default();
            let now = Instant::now();
            let admitted = (0..10_000).filter_map(|_| limits.admit(flooder.clone(), 4096, now));
            assert_eq!(admitted.count(), 128);

            for other in [Client::Name("alice".into()), address(2)] {
                assert_eq!(limits.admit(other, 4096, now), Some(0));
            }
            let later = now + Duration::from_secs(4);
            assert_eq!(limits.admit(flooder, 4096, later), Some(10_000 - 128));
        }
    }

    #[test]
    fn many_addresses_get_neither_many_lines_nor_much_memory() {
        let mut limits = Limits::default();
        let now = Instant::now();
        let admitted = (0..100_000).filter_map(|number| limits.admit(address(number), 4096, now));
        assert_eq!(admitted.count(), 512);
        assert!(limits.clients.len() <= CLIENTS_BEFORE_CLEANUP);
        assert_eq!(limits.admit(Client::Name("a".into()), 4096, now), Some(0));
    }
}
