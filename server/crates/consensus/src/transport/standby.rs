//! Keeps idle connections open to every peer: [standby connections](super::dialer) for this
//! member's requests, and [reverse connections](super::reverse) for the peer's.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use metastore_proto::peer;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::dialer::{DialError, STANDBY_CONNECTIONS};
use super::server::PeerServer;
use crate::leadership::Leadership;

/// How often to replace idle connections that were used or closed, and to retry a failing dial.
const REFILL_INTERVAL: Duration = Duration::from_millis(500);
/// How often to repeat the warning that a peer is reached only through reverse connections.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Runs one task for each peer, so that a peer whose dials time out does not delay the others.
pub(crate) async fn maintain_connections(server: Arc<PeerServer>, leadership: Arc<Leadership>) {
    let mut tasks = BTreeMap::<u64, AbortOnDropHandle<()>>::new();
    loop {
        let peers = current_peers(&server, &leadership);
        server.dialer.close_unwanted_connections(&peers);
        tasks.retain(|member, _| peers.contains(member));

        for member in peers {
            let task = tasks.entry(member).or_insert_with(|| {
                let connections = IdleConnections::new(server.clone(), member);
                AbortOnDropHandle::new(tokio::spawn(connections.maintain()))
            });
            assert!(
                !task.is_finished(),
                "the task that connects to member {member:x} has panicked"
            );
        }

        tokio::time::sleep(REFILL_INTERVAL).await;
    }
}

/// The members to stay connected to.
fn current_peers(server: &PeerServer, leadership: &Leadership) -> BTreeSet<u64> {
    let this_member = server.dialer.identity.member_id;
    let mut members: BTreeSet<u64> = leadership.membership().nodes().map(|(id, _)| *id).collect();

    // The log of a new member, or of one that is being repaired, may end before the current leader
    // joined. If that leader cannot dial this member, it needs a reverse connection.
    let is_listed = members.remove(&this_member);
    if !is_listed || server.dialer.health.recovery().is_some() {
        let seeds = server.dialer.resolver.seeds().into_iter();
        members.extend(seeds.map(|seed| seed.0).filter(|id| *id != this_member));
    }

    // A removal that is not committed may still be overwritten, even by the member that it names,
    // if that member becomes the leader.
    let committed = leadership.committed_membership();
    let committed_members = committed.nodes().map(|(id, _)| *id);
    members.extend(committed_members.filter(|id| *id != this_member));

    members
}

/// The idle connections that this member opens to one peer.
struct IdleConnections {
    server: Arc<PeerServer>,
    member: u64,
    /// One task for each reverse connection that the peer has not used yet. It returns true when
    /// the peer starts to use the connection, and false if the connection closes.
    offers: JoinSet<bool>,
    /// Each reverse connection that the peer is using holds a clone.
    offers_in_use: Arc<()>,
    offers_may_be_dead: bool,
    warned_at: Option<Instant>,
}

impl IdleConnections {
    fn new(server: Arc<PeerServer>, member: u64) -> Self {
        Self {
            server,
            member,
            offers: JoinSet::new(),
            offers_in_use: Arc::new(()),
            offers_may_be_dead: false,
            warned_at: None,
        }
    }

    async fn maintain(mut self) {
        loop {
            // The dialer records a failure, and the next round retries.
            if self.refill_offers().await.is_ok() {
                self.server.dialer.refill_standby(self.member).await;
            }
            self.warn_if_only_inbound_works();

            // Replace a reverse connection as soon as the peer uses it: it may need several.
            let offer_used = async {
                while let Some(result) = self.offers.join_next().await {
                    if matches!(result, Ok(true)) {
                        return;
                    }
                }
                std::future::pending().await
            };
            let _ = tokio::time::timeout(REFILL_INTERVAL, offer_used).await;
        }
    }

    async fn refill_offers(&mut self) -> Result<(), DialError> {
        let dialer = self.server.dialer.clone();

        // A host that reboots loses its connections without closing them. If a standby connection
        // has not responded, the idle reverse connections may be dead too.
        self.offers_may_be_dead |= dialer.take_standby_failure(self.member);
        while self.offers.try_join_next().is_some() {}

        while self.offers_may_be_dead || self.offers.len() < self.offers_wanted() {
            let (_, connection) = dialer
                .try_addresses(self.member, peer::Channel::Reverse)
                .await?;
            // Close the old ones only now that they can be replaced.
            if std::mem::take(&mut self.offers_may_be_dead) {
                self.offers = JoinSet::new();
            }

            let server = self.server.clone();
            let member = self.member;
            let offers_in_use = Arc::downgrade(&self.offers_in_use);
            self.offers.spawn(async move {
                let Some(assigned) = server.wait_for_channel(connection, member).await else {
                    return false;
                };
                // Serve in a task that outlives this one. If the peer is removed from the cluster,
                // the response to its next call tells it so.
                let in_use = offers_in_use.upgrade();
                tokio::spawn(async move {
                    server.serve_channel(assigned).await;
                    drop(in_use);
                });
                true
            });
        }
        Ok(())
    }

    /// How many idle reverse connections to keep open. One is enough until the peer starts to use
    /// it. From then on, the peer needs as many as it would otherwise have standby connections.
    fn offers_wanted(&self) -> usize {
        if Arc::strong_count(&self.offers_in_use) > 1 {
            STANDBY_CONNECTIONS
        } else {
            1
        }
    }

    /// Warns if the peer is reachable only over reverse connections. The cluster keeps working in
    /// that case, so the misconfiguration could otherwise go unnoticed.
    fn warn_if_only_inbound_works(&mut self) {
        let pool = self.server.dialer.reverse_pool(self.member);
        let Some(error) = pool.reason_for_use() else {
            return;
        };
        if self
            .warned_at
            .is_some_and(|at| at.elapsed() < WARNING_INTERVAL)
        {
            return;
        }

        self.warned_at = Some(Instant::now());
        tracing::warn!(
            "remote-peer-id" = format_args!("{:x}", self.member),
            error,
            "cannot dial a peer, so this member uses connections that the peer has opened: check \
             the peer's URL, the firewall and both members' peer certificates"
        );
    }
}
