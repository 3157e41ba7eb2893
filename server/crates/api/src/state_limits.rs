//! Limits what clients can make a member keep in memory after their requests have ended.
//!
//! Every member holds this state, and loads it again at each start, so too much of it would stop
//! the whole cluster for good. A request that adds to it is therefore rejected before it is
//! proposed. Requests that use or remove the state are always accepted.

use std::time::Duration;

use metastore_keyspace::Keyspace;
use metastore_proto::error_text::EtcdError;
use metastore_telemetry::log::Level;
use metastore_telemetry::metrics::METRICS;
use metastore_telemetry::recent::event;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::throttle::{Fraction, Throttle};

/// The memory of a lease: its entries in the store's map, and in the leader's map and heap.
const LEASE_BYTES: usize = 224;
/// The memory of a simple token, without its user's name.
const TOKEN_BYTES: usize = 256;
/// What an alarm counts as. This is far more than its memory, because each change copies all
/// alarms, and each status response and health check lists them.
const ALARM_BYTES: usize = 4096;

/// The share of the client memory for leases. In 256 MiB, etcd holds about 500,000 of them.
const LEASE_SHARE: Fraction = Fraction::new(7, 8);
/// The share of the client memory for users and roles, and the one for tokens.
const AUTH_SHARE: Fraction = Fraction::new(1, 2);
const ALARM_SHARE: Fraction = Fraction::new(1, 16);
/// The memory that must stay free, as a share of the state. An election, a listing or the
/// installation of a snapshot briefly copies a part of it.
const SPARE_SHARE: Fraction = Fraction::new(1, 2);

const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What a request adds to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeptState<'a> {
    Leases,
    /// Users, roles and permissions.
    Users,
    /// Simple tokens. Each holds a copy of its user's name.
    Tokens {
        user: &'a str,
    },
    Alarms,
}

impl KeptState<'_> {
    const fn name(self) -> &'static str {
        match self {
            Self::Leases => "leases",
            Self::Users => "users",
            Self::Tokens { .. } => "tokens",
            Self::Alarms => "alarms",
        }
    }

    /// Its memory now, and the share of the client memory that it may take.
    fn usage(self, keyspace: &Keyspace) -> (usize, Fraction) {
        let auth = keyspace.auth();
        match self {
            Self::Leases => (keyspace.leases().len() * LEASE_BYTES, LEASE_SHARE),
            Self::Users => (auth.state().memory_bytes(), AUTH_SHARE),
            Self::Tokens { user } => {
                // Anybody can send a name of any length, but only a user gets a token.
                let name_bytes = auth.state().user(user).map_or(0, |_| user.len());
                (auth.token_count() * (TOKEN_BYTES + name_bytes), AUTH_SHARE)
            }
            Self::Alarms => (keyspace.alarms().count() * ALARM_BYTES, ALARM_SHARE),
        }
    }
}

/// Rejects the requests for which a member has no memory left.
#[derive(Default)]
pub(crate) struct StateLimits {
    last_logged: Mutex<Option<Instant>>,
}

impl StateLimits {
    /// Checks that `state` may grow.
    ///
    /// # Errors
    /// `too many requests` until a part of the state has been removed, or has expired.
    pub(crate) fn check(
        &self,
        state: KeptState<'_>,
        keyspace: &Keyspace,
        throttle: &Throttle,
    ) -> Result<(), EtcdError> {
        let (bytes, share) = state.usage(keyspace);
        let bytes = bytes as u64;
        let spare_bytes = SPARE_SHARE.of(bytes);
        if throttle
            .memory
            .has_room_for_state(bytes, share, spare_bytes)
        {
            return Ok(());
        }

        let resource = state.name();
        let labels = [resource, "rejected"];
        METRICS.throttled_requests.with_label_values(&labels).inc();
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|last| last.elapsed() >= LOG_INTERVAL) {
            *last_logged = Some(Instant::now());
            tracing::warn!(
                resource,
                bytes,
                "rejecting requests that add to a resource, because this member has no memory for \
                 more of it; remove some, or give all members more memory"
            );
            let text = format!("New {resource} are being rejected because memory is short");
            event(Level::Warn, text);
        }
        Err(EtcdError::RequestTooManyRequests)
    }
}
