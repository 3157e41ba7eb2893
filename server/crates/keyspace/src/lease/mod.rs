//! Lease requests. Grants go through the log; renewals go to the leader.

pub mod leadership;
mod manager;

pub use self::manager::LeaseManager;

use std::time::Duration;

use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt, stream};
use metastore_lease::{LeaseError, Renewal};
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use metastore_proto::peer::{LeaseRenewRequest, LeaseRenewResponse, LeaseTtlRequest};
use metastore_proto::{LeaseId, RequestError};
use metastore_raft_client::{LeaderCallError, LeaderOnlyHandler};

use crate::Keyspace;
use crate::auth::Credentials;

/// How long to wait for this member to apply the committed entries; etcd's `applyTimeout`.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// How many renewals of a batch a mirror sends to its source at once.
const SOURCE_RENEWALS_MAX: usize = 16;

impl LeaderOnlyHandler<LeaseRenewRequest> for Keyspace {
    async fn handle(
        &self,
        request: &LeaseRenewRequest,
    ) -> Result<LeaseRenewResponse, LeaderCallError> {
        if self.replication.is_leader() && !self.options.fast_keep_alive {
            self.wait_for_apply().await?;
        }

        // Concurrently, because the renewal of an expired lease waits for its revocation.
        let renew = |id: &i64| self.renew_lease_as_leader(LeaseId(*id));
        let ttls = try_join_all(request.ids.iter().map(renew)).await?;
        Ok(LeaseRenewResponse { ttls })
    }
}

impl LeaderOnlyHandler<LeaseTtlRequest> for Keyspace {
    async fn handle(
        &self,
        request: &LeaseTtlRequest,
    ) -> Result<LeaseTimeToLiveResponse, LeaderCallError> {
        if !self.replication.is_leader() {
            return Err(LeaderCallError::NotLeader);
        }

        // Changes that another member has acknowledged may not be applied here yet.
        self.wait_for_apply().await?;
        let id = LeaseId(request.id);
        let remaining =
            || leadership::remaining(&self.replication.consensus, &self.state.leases, id);
        let mut lease = remaining();
        if lease == Err(LeaseError::NotFound) {
            // A newer leader may have granted the lease.
            self.replication.catch_up_with_leader().await?;
            lease = remaining();
        }

        match lease {
            Ok(lease) => Ok(LeaseTimeToLiveResponse {
                header: None,
                id: request.id,
                // etcd truncates to whole seconds.
                ttl: i64::try_from(lease.remaining.as_secs()).unwrap_or(i64::MAX),
                granted_ttl: lease.granted_ttl,
                keys: Vec::new(),
            }),
            Err(LeaseError::NotFound) => Ok(unknown_lease(id)),
            Err(LeaseError::NotPrimary | LeaseError::Expired) => Err(LeaderCallError::NotLeader),
        }
    }
}

impl Keyspace {
    /// Renews a lease if this member is the leader. Returns the new TTL in seconds, or 0 for an
    /// unknown lease.
    async fn renew_lease_as_leader(&self, id: LeaseId) -> Result<i64, LeaderCallError> {
        let mut has_caught_up = false;
        let leases = &self.state.leases;
        loop {
            let changed = leases.changed();
            match leadership::renew(&self.replication.consensus, leases, id) {
                Ok(Renewal::Renewed { ttl }) => return Ok(ttl),
                // Clear the checkpointed remaining TTL, or a later leader would use it and expire
                // the lease early.
                Ok(Renewal::ClearCheckpointFirst) => self.clear_checkpoint(id).await?,
                Err(LeaseError::NotPrimary) => return Err(LeaderCallError::NotLeader),
                // Wait until the lease is revoked or the leadership changes.
                Err(LeaseError::Expired) => changed.await,
                Err(LeaseError::NotFound) if has_caught_up => return Ok(0),
                // The grant may not be applied yet, or may come from a newer leader.
                Err(LeaseError::NotFound) => {
                    self.replication.catch_up_with_leader().await?;
                    has_caught_up = true;
                }
            }
        }
    }

    async fn clear_checkpoint(&self, LeaseId(id): LeaseId) -> Result<(), EtcdError> {
        let request = LeaseCheckpointRequest {
            checkpoints: vec![LeaseCheckpoint {
                id,
                remaining_ttl: 0,
            }],
        };
        match self.propose(request, &Credentials::None).await {
            Ok(_) => Ok(()),
            Err(RequestError::Etcd(error)) => Err(error),
            Err(_) => Err(EtcdError::Timeout),
        }
    }

    async fn wait_for_apply(&self) -> Result<(), EtcdError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.replication.wait_commit_index_applied())
            .await
            .map_err(|_| EtcdError::TimeoutWaitAppliedIndex)
    }

    /// Checks that a client may renew a lease, which requires write access to all its keys.
    ///
    /// # Errors
    /// `no leader`, which is safe to retry, or an auth error such as `permission denied`.
    pub async fn check_lease_renew(
        &self,
        id: LeaseId,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        if !self.auth().is_enabled() {
            return Ok(());
        }

        // As in etcd's `EtcdServer.LeaseRenew`, a missing leader is reported before a missing
        // permission.
        self.replication
            .wait_for_leader(self.replication.request_timeout())
            .await?;
        // This member may not have applied the lease's grant yet. Wait, or the permission check
        // would miss the lease's keys.
        if self.replication.is_leader() && self.reader().lease(id)?.is_none() {
            self.wait_for_apply().await?;
        }

        let revision = self.auth().revision();
        let identity = self.identify(credentials).await?;
        let state = self.auth().state();
        state.check_authenticated(identity.as_ref())?;
        if state.check_admin(identity.as_ref()).is_ok() {
            return Ok(());
        }

        let reader = self.reader();
        if let Some(keys) = reader.try_lease_keys(id)? {
            state.check_lease_write(identity.as_ref(), &keys, id)?;
        } else {
            let check = move || state.check_lease_write(identity.as_ref(), &*reader, id);
            tokio::task::spawn_blocking(check)
                .await
                .map_err(|_| EtcdError::Stopped)??;
        }
        Ok(self.check_auth_revision(revision)?)
    }

    /// Checks that a client may read all keys in a response.
    ///
    /// # Errors
    /// `invalid auth token`, `user name is empty`, or `permission denied`. Reject the request.
    pub async fn check_lease_read(
        &self,
        response: &LeaseTimeToLiveResponse,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        if !self.auth().is_enabled() {
            return Ok(());
        }
        let identity = self.identify(credentials).await?;
        let state = self.auth().state();
        state.check_authenticated(identity.as_ref())?;
        Ok(state.check_lease_read(identity.as_ref(), &response.keys, LeaseId(response.id))?)
    }

    /// Checks that the auth revision is still `revision`, if authentication is enabled.
    ///
    /// # Errors
    /// `revision of auth store is old`: the client should retry.
    pub fn check_auth_revision(&self, revision: u64) -> Result<(), EtcdError> {
        if self.auth().is_enabled() && self.auth().revision() != revision {
            Err(EtcdError::AuthOldRevision)
        } else {
            Ok(())
        }
    }

    /// Renews leases with one call to the leader. Returns their TTLs in seconds, with 0 for an
    /// unknown lease. Call [`Self::check_lease_renew`] for each of them first.
    ///
    /// # Errors
    /// `no leader` or `request timed out`, which are safe to retry.
    pub async fn renew_leases(&self, ids: Vec<i64>) -> Result<Vec<i64>, RequestError> {
        let request = LeaseRenewRequest { ids };
        let timeout = self.replication.request_timeout();
        let local = || async {
            let call = self.replication.call_leader(&request, self, timeout);
            Ok(call.await?.ttls)
        };

        self.route_lease_request(local, |source| {
            let ids = stream::iter(request.ids.clone());
            let renewals = ids.map(|id| source.renew_lease(LeaseId(id)));
            Box::pin(renewals.buffered(SOURCE_RENEWALS_MAX).try_collect())
        })
        .await
    }

    /// Returns a lease's TTL, which is -1 for an unknown lease.
    ///
    /// # Errors
    /// `no leader` or `request timed out`, which are safe to retry; a storage error.
    pub async fn lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, RequestError> {
        let local = || self.local_lease_time_to_live(request);
        self.route_lease_request(local, |source| source.lease_time_to_live(*request))
            .await
    }

    async fn local_lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, RequestError> {
        let call = LeaseTtlRequest { id: request.id };
        let timeout = self.replication.request_timeout();
        let mut response = self.replication.call_leader(&call, self, timeout).await?;
        if request.keys && response.ttl >= 0 {
            self.replication.catch_up_with_leader().await?;
            let id = LeaseId(request.id);
            let reader = self.reader();
            // A lease can have many keys, so do not block the runtime.
            let keys = tokio::task::spawn_blocking(move || reader.lease_keys(id));
            response.keys = keys.await.map_err(|_| EtcdError::Stopped)??;
            if self.reader().lease(id)?.is_none() {
                return Ok(unknown_lease(id));
            }
        }
        Ok(response)
    }
}

fn unknown_lease(LeaseId(id): LeaseId) -> LeaseTimeToLiveResponse {
    LeaseTimeToLiveResponse {
        header: None,
        id,
        ttl: -1,
        granted_ttl: 0,
        keys: Vec::new(),
    }
}
