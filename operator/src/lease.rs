//! Leader election among operator replicas, based on a Lease.
//!
//! The leader uses a monotonic clock, and stops acting well before another replica can acquire the
//! Lease.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use parking_lot::Mutex;

const LEASE_NAME: &str = "metastore-operator";
/// Another replica may acquire the Lease if it is not renewed within this time.
const LEASE_DURATION: Duration = Duration::from_secs(15);
const RENEW_INTERVAL: Duration = Duration::from_secs(4);
/// The leader stops acting this long after its last renewal, so that its requests finish before the
/// Lease expires.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);

/// Whether this replica is the leader.
#[derive(Clone, Debug)]
pub(crate) struct Leadership {
    /// When the last successful renewal was sent. `None` while another replica is the leader.
    renewed_at: Arc<Mutex<Option<Instant>>>,
    is_election_enabled: bool,
}

impl Leadership {
    pub(crate) fn new(is_election_enabled: bool) -> Self {
        Self {
            renewed_at: Arc::default(),
            is_election_enabled,
        }
    }

    /// Whether this replica is the leader and has renewed the Lease within `RENEW_DEADLINE`. Always
    /// true if leader election is disabled.
    pub(crate) fn is_held(&self) -> bool {
        !self.is_election_enabled
            || self
                .renewed_at
                .lock()
                .is_some_and(|at| at.elapsed() < RENEW_DEADLINE)
    }
}

/// Acquires the Lease and keeps renewing it. Never returns.
pub(crate) async fn run_leader_election(api: Api<Lease>, identity: String, leadership: Leadership) {
    // The Lease's resource version and when we first saw it. Expiry uses the local clock, to
    // tolerate clock skew.
    let mut last_observed: Option<(String, Instant)> = None;
    loop {
        let sent_at = Instant::now();
        match try_acquire_or_renew(&api, &identity, &mut last_observed).await {
            Ok(true) => {
                if leadership.renewed_at.lock().replace(sent_at).is_none() {
                    tracing::info!(identity, "this operator is the leader");
                }
            }
            Ok(false) => {
                if leadership.renewed_at.lock().take().is_some() {
                    tracing::warn!("another operator is the leader");
                }
            }
            Err(error) => tracing::warn!(%error, "failed to renew the Lease"),
        }
        tokio::time::sleep(RENEW_INTERVAL).await;
    }
}

/// Releases the Lease if this replica holds it.
pub(crate) async fn release(api: &Api<Lease>, identity: &str) -> kube::Result<()> {
    let Some(mut lease) = api.get_opt(LEASE_NAME).await? else {
        return Ok(());
    };
    let holder = lease.spec.as_mut().map(|spec| &mut spec.holder_identity);
    match holder {
        Some(holder) if holder.as_deref() == Some(identity) => *holder = None,
        _ => return Ok(()),
    }
    false_on_conflict(
        api.replace(LEASE_NAME, &PostParams::default(), &lease)
            .await,
    )
    .map(|_| ())
}

/// Tries once to acquire or renew the Lease. Returns `false` if another replica holds it.
async fn try_acquire_or_renew(
    api: &Api<Lease>,
    identity: &str,
    last_observed: &mut Option<(String, Instant)>,
) -> kube::Result<bool> {
    let now = MicroTime(Timestamp::now());
    let spec = |transitions: i32| LeaseSpec {
        holder_identity: Some(identity.to_owned()),
        lease_duration_seconds: i32::try_from(LEASE_DURATION.as_secs()).ok(),
        acquire_time: Some(now.clone()),
        renew_time: Some(now.clone()),
        lease_transitions: Some(transitions),
        ..LeaseSpec::default()
    };

    let Some(mut lease) = api.get_opt(LEASE_NAME).await? else {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(LEASE_NAME.to_owned()),
                ..ObjectMeta::default()
            },
            spec: Some(spec(0)),
        };
        return false_on_conflict(api.create(&PostParams::default(), &lease).await);
    };

    let old = lease.spec.take().unwrap_or_default();
    let transitions = old.lease_transitions.unwrap_or(0);
    let holder = old.holder_identity.clone().unwrap_or_default();
    if holder == identity {
        let mut renewed = old;
        renewed.renew_time = Some(now);
        lease.spec = Some(renewed);
    } else {
        let version = lease.metadata.resource_version.clone().unwrap_or_default();
        let unchanged_since = match last_observed {
            Some((last_version, unchanged_since)) if *last_version == version => *unchanged_since,
            _ => {
                *last_observed = Some((version, Instant::now()));
                Instant::now()
            }
        };
        if !holder.is_empty() && unchanged_since.elapsed() < LEASE_DURATION {
            return Ok(false);
        }
        lease.spec = Some(spec(transitions + 1));
    }

    // The object carries its resource version, so a concurrent update causes a conflict.
    false_on_conflict(
        api.replace(LEASE_NAME, &PostParams::default(), &lease)
            .await,
    )
}

fn false_on_conflict(result: kube::Result<Lease>) -> kube::Result<bool> {
    match result {
        Ok(_) => Ok(true),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        Err(error) => Err(error),
    }
}
