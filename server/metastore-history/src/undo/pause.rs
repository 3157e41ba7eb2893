//! Stops kube-controller-manager by holding its leader Lease.
//!
//! A leader that cannot renew the Lease exits. It restarts with empty caches, and waits like any
//! standby until the Lease is released or expires. No instance starts its controllers without
//! writing the Lease first, so a compare on that key fences each write of the undo.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use jiff::Timestamp;
use metastore_proto::KeyValue;
use metastore_proto::etcdserverpb::{TxnRequest, TxnResponse};
use metastore_undo_planner::State;
use metastore_undo_planner::kubernetes::Registry;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::{Cluster, mod_revision_equals, put};

const HOLDER_PREFIX: &str = "metastore-history-undo_";
/// The default of `--leader-elect-lease-duration`.
const DEFAULT_DURATION: Duration = Duration::from_secs(15);
/// How far the clocks of two control-plane machines may differ.
const CLOCK_SKEW: Duration = Duration::from_secs(60);
/// For how long a renewal shows that the controllers obey the Lease. They may be reconfigured.
const EVIDENCE_LIFETIME: Duration = Duration::from_secs(3600);
const RENEWALS_PER_DURATION: u32 = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a write of the Lease is retried after a conflict.
const MAX_ATTEMPTS: usize = 10;

const STOP_THEM: &str = "Stop every kube-controller-manager (with kubeadm, move kube-controller-manager.yaml out of /etc/kubernetes/manifests on each control-plane node), repeat the undo with --controllers-stopped, and then start them again";
const ANOTHER_UNDO: &str = "another undo has stopped kube-controller-manager; wait until it ends";

/// A readable Lease.
pub struct Lease {
    pair: KeyValue,
    /// Empty if the Lease is released.
    holder: String,
    duration: Duration,
    renewed: Option<Timestamp>,
}

impl Lease {
    fn decode(registry: &Registry, pair: &KeyValue) -> Option<Self> {
        let object = registry.object(pair)?;
        let spec = &object.json()["spec"];
        let seconds = spec["leaseDurationSeconds"]
            .as_u64()
            .filter(|seconds| *seconds > 0)?;
        Some(Self {
            pair: pair.clone(),
            holder: spec["holderIdentity"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
            duration: Duration::from_secs(u32::try_from(seconds).ok()?.into()),
            renewed: spec["renewTime"]
                .as_str()
                .and_then(|time| time.parse().ok()),
        })
    }

    fn is_held_by_an_undo(&self) -> bool {
        self.holder.starts_with(HOLDER_PREFIX)
    }
}

/// The leader Lease, as one undo uses it.
struct Lock {
    cluster: Cluster,
    registry: Registry,
    key: Bytes,
    identity: String,
    /// The Lease's mod revision, which each write compares. The mutex keeps renewals apart from
    /// these writes.
    revision: Mutex<i64>,
}

impl Lock {
    async fn read(&self) -> anyhow::Result<Option<Lease>> {
        let Some(pair) = self.cluster.get(self.key.clone(), 0).await? else {
            return Ok(None);
        };
        let lease = Lease::decode(&self.registry, &pair).with_context(|| {
            format!(
                "kube-controller-manager's leader Lease is encrypted or unreadable. {STOP_THEM}"
            )
        })?;
        Ok(Some(lease))
    }

    /// Returns the Lease if this undo holds it.
    async fn read_own(&self) -> anyhow::Result<Option<Lease>> {
        let pair = self.cluster.get(self.key.clone(), 0).await?;
        let lease = pair.and_then(|pair| Lease::decode(&self.registry, &pair));
        Ok(lease.filter(|lease| lease.holder == self.identity))
    }

    /// Writes `lease` with this holder if the key still has the mod revision `expected`.
    async fn write(&self, lease: &Lease, expected: i64, holder: &str) -> anyhow::Result<bool> {
        let value = self.registry.object(&lease.pair);
        let value = value.and_then(|object| object.with_lease_holder(holder, Timestamp::now()));
        let value = value.with_context(|| format!("cannot edit the leader Lease. {STOP_THEM}"))?;
        let request = TxnRequest {
            compare: vec![mod_revision_equals(self.key.clone(), expected)],
            success: vec![put(self.key.clone(), value, 0)],
            failure: Vec::new(),
        };

        let mut revision = self.revision.lock().await;
        let (response, _) = self.cluster.txn(&request).await?;
        if response.succeeded {
            *revision = response.header.unwrap_or_default().revision;
        }
        Ok(response.succeeded)
    }

    /// Sets the holder of a Lease that this undo holds. Returns false if it does not hold it.
    async fn hand_to(&self, holder: &str) -> anyhow::Result<bool> {
        for _ in 0..MAX_ATTEMPTS {
            let Some(lease) = self.read_own().await? else {
                return Ok(false);
            };
            if self.write(&lease, lease.pair.mod_revision, holder).await? {
                return Ok(true);
            }
        }
        bail!("another client keeps changing the leader Lease")
    }
}

/// A period in which no kube-controller-manager runs its controllers.
pub struct Pause {
    lock: Arc<Lock>,
    renewals: OnceLock<AbortOnDropHandle<()>>,
}

impl Pause {
    pub fn new(cluster: &Cluster, registry: &Registry) -> Self {
        let lock = Lock {
            cluster: cluster.clone(),
            registry: registry.clone(),
            key: registry.leader_lease_key(),
            identity: format!("{HOLDER_PREFIX}{:016x}", rand::random::<u64>()),
            revision: Mutex::new(-1),
        };
        Self {
            lock: Arc::new(lock),
            renewals: OnceLock::new(),
        }
    }

    /// Takes the Lease, and waits until its previous holder has exited.
    pub async fn stop_controllers(&self, (lease, expected): (Lease, i64)) -> anyhow::Result<()> {
        let duration = self.take(lease, expected).await?;

        let lock = self.lock.clone();
        let renewals = tokio::spawn(async move {
            loop {
                sleep(duration / RENEWALS_PER_DURATION).await;
                // After a failure, the fence decides whether the undo may go on.
                if let Ok(false) = lock.hand_to(&lock.identity).await {
                    return;
                }
            }
        });
        self.renewals
            .get_or_init(|| AbortOnDropHandle::new(renewals));

        // A leader exits at most one retry period and one renew deadline after its last renewal.
        // client-go requires each of the two to be shorter than the lease duration.
        sleep(2 * duration).await;
        ensure!(
            self.lock.read_own().await?.is_some(),
            "the undo has lost the leader Lease while it waited for kube-controller-manager; repeat it"
        );
        Ok(())
    }

    /// Establishes that the controllers obey the Lease: they do not if leader election is disabled,
    /// or uses another name. Returns the Lease, and its mod revision or 0 if it is deleted.
    /// `past_leases` are the Leases of `kube-system` at the restore point.
    pub async fn find_lease_in_use(&self, past_leases: &State) -> anyhow::Result<(Lease, i64)> {
        let past = lease_in_use(&self.lock.registry, past_leases);
        // After a wipe, the controllers lack the permission to create the Lease again.
        let Some(first) = self.lock.read().await? else {
            let lease = past.with_context(|| {
                format!("kube-controller-manager has no leader Lease to stop it with. {STOP_THEM}")
            })?;
            return Ok((lease, 0));
        };

        let deadline = Instant::now() + first.duration;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            if let Some(lease) = self.lock.read().await?
                && lease.renewed != first.renewed
                && !lease.holder.is_empty()
            {
                ensure!(!lease.is_held_by_an_undo(), ANOTHER_UNDO);
                let revision = lease.pair.mod_revision;
                return Ok((lease, revision));
            }
        }

        // An undo that did not restore that permission has left the Lease behind.
        ensure!(
            past.is_some() && (first.holder.is_empty() || first.is_held_by_an_undo()),
            "nothing renews kube-controller-manager's leader Lease, so it may be running without leader election. {STOP_THEM}"
        );
        let revision = first.pair.mod_revision;
        Ok((first, revision))
    }

    /// Returns the lease duration of the previous holder.
    async fn take(&self, mut lease: Lease, mut expected: i64) -> anyhow::Result<Duration> {
        for _ in 0..MAX_ATTEMPTS {
            if self
                .lock
                .write(&lease, expected, &self.lock.identity)
                .await?
            {
                return Ok(lease.duration);
            }

            lease = self
                .lock
                .read()
                .await?
                .context("the leader Lease was just deleted")?;
            expected = lease.pair.mod_revision;
            // It is this undo's own if a response was lost.
            ensure!(
                !lease.is_held_by_an_undo() || lease.holder == self.lock.identity,
                ANOTHER_UNDO
            );
        }
        bail!("another client keeps changing the leader Lease. {STOP_THEM}")
    }

    /// Checks the user's claim that the controllers are stopped, as far as the Lease shows it. The
    /// Lease is not taken, but still fences the writes.
    pub async fn verify_stopped(&self) -> anyhow::Result<()> {
        let Lock {
            cluster,
            registry,
            key,
            revision,
            ..
        } = &*self.lock;
        let first = cluster.get(key.clone(), 0).await?;
        *revision.lock().await = first.as_ref().map_or(0, |pair| pair.mod_revision);
        let Some(first) = first else { return Ok(()) };

        let duration =
            Lease::decode(registry, &first).map_or(DEFAULT_DURATION, |lease| lease.duration);
        let deadline = Instant::now() + duration;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            ensure!(
                cluster.get(key.clone(), 0).await?.as_ref() == Some(&first),
                "a kube-controller-manager or another undo still renews the leader Lease; stop it, or omit --controllers-stopped"
            );
        }
        Ok(())
    }

    /// Like [`Cluster::txn`], but fails without writing if the controllers may have started.
    pub async fn txn(&self, request: &TxnRequest) -> anyhow::Result<(TxnResponse, bool)> {
        let Lock {
            cluster,
            key,
            revision,
            ..
        } = &*self.lock;
        let (mut revision, mut was_resent) = (revision.lock().await, false);
        for _ in 0..MAX_ATTEMPTS {
            let mut fenced = request.clone();
            fenced
                .compare
                .push(mod_revision_equals(key.clone(), *revision));
            let (response, is_resent) = cluster.txn(&fenced).await?;
            was_resent |= is_resent;
            if response.succeeded
                || cluster
                    .get(key.clone(), 0)
                    .await?
                    .map_or(0, |pair| pair.mod_revision)
                    == *revision
            {
                return Ok((response, was_resent));
            }

            // The response to a renewal may have been lost.
            let Some(lease) = self.lock.read_own().await? else {
                break;
            };
            *revision = lease.pair.mod_revision;
        }
        bail!(
            "another client has written the leader Lease, so kube-controller-manager may be running"
        )
    }

    /// Releases the Lease, and returns whether this undo held it.
    pub async fn release(self) -> anyhow::Result<bool> {
        drop(self.renewals);
        timeout(RELEASE_TIMEOUT, self.lock.hand_to(""))
            .await
            .context("the cluster is not responding")?
    }
}

/// Returns the leader Lease if it was being renewed recently, as the other Leases were.
fn lease_in_use(registry: &Registry, leases: &State) -> Option<Lease> {
    let key = registry.leader_lease_key();
    let leader = Lease::decode(registry, leases.get(&key)?)?;
    let others = leases.values().filter(|pair| pair.key != key);
    let now = others
        .filter_map(|pair| Lease::decode(registry, pair)?.renewed)
        .max()?;

    let expiry = leader
        .renewed?
        .checked_add(leader.duration + CLOCK_SKEW)
        .ok()?;
    let is_recent = Timestamp::now() <= leader.renewed?.checked_add(EVIDENCE_LIFETIME).ok()?;
    (!leader.holder.is_empty() && now <= expiry && is_recent).then_some(leader)
}
