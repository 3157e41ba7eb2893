//! Leases as clients ask for them: grants through the log, renewals on the leader.

pub mod leadership;
mod manager;

pub use self::manager::LeaseManager;

use std::time::Duration;

use metastore_auth::LeaseKeys;
use metastore_lease::{LeaseError, Renewal};
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    LeaseCheckpoint, LeaseCheckpointRequest, LeaseKeepAliveResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use metastore_proto::peer::{LeaseRenewQuestion, LeaseTimeToLiveQuestion};
use metastore_replication::{LeaderCallError, LeaderOnlyHandler};

use crate::auth::Credentials;
use crate::{DEFAULT_KEYSPACE, Keyspace};

/// The longest wait for this member to catch up before a lease counts as unknown; etcd's
/// `applyTimeout`.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);

impl LeaderOnlyHandler<LeaseRenewQuestion> for Keyspace {
    async fn answer(
        &self,
        question: &LeaseRenewQuestion,
    ) -> Result<LeaseKeepAliveResponse, LeaderCallError> {
        Ok(LeaseKeepAliveResponse {
            header: None,
            id: question.id,
            ttl: self.renew_lease_here(question.id).await?,
        })
    }
}

impl LeaderOnlyHandler<LeaseTimeToLiveQuestion> for Keyspace {
    async fn answer(
        &self,
        question: &LeaseTimeToLiveQuestion,
    ) -> Result<LeaseTimeToLiveResponse, LeaderCallError> {
        if !self.replication.is_leader() {
            return Err(LeaderCallError::NotLeader);
        }
        // Changes that another member has acknowledged may not be applied here yet.
        self.catch_up().await?;
        let remaining =
            || leadership::remaining(&self.replication.consensus, &self.state.leases, question.id);
        let mut lease = remaining();
        if lease == Err(LeaseError::NotFound) {
            // A newer leader may have granted it.
            self.replication.catch_up_with_leader().await?;
            lease = remaining();
        }
        match lease {
            Ok(lease) => Ok(LeaseTimeToLiveResponse {
                header: None,
                id: question.id,
                // etcd cuts off the fraction of a second.
                ttl: i64::try_from(lease.remaining.as_secs()).unwrap_or(i64::MAX),
                granted_ttl: lease.granted_ttl,
                keys: Vec::new(),
            }),
            Err(LeaseError::NotFound) => Ok(unknown_lease(question.id)),
            Err(LeaseError::NotPrimary | LeaseError::Expired) => Err(LeaderCallError::NotLeader),
        }
    }
}

impl Keyspace {
    /// Renews a lease if this member leads; the new TTL in seconds, 0 for a lease that does not exist.
    async fn renew_lease_here(&self, id: i64) -> Result<i64, LeaderCallError> {
        let mut is_confirmed = false;
        if self.replication.is_leader() && !self.options.fast_keep_alive {
            self.catch_up().await?;
        }
        let leases = &self.state.leases;
        loop {
            let changed = leases.changed();
            match leadership::renew(&self.replication.consensus, leases, id) {
                Ok(Renewal::Renewed { ttl }) => return Ok(ttl),
                // A later leader would use the checkpoint and end the lease too early.
                Ok(Renewal::ClearCheckpointFirst) => self.clear_checkpoint(id).await?,
                Err(LeaseError::NotPrimary) => return Err(LeaderCallError::NotLeader),
                // Its revoke is on its way.
                Err(LeaseError::Expired) => changed.await,
                Err(LeaseError::NotFound) if is_confirmed => return Ok(0),
                // It may still be on its way through the log, or there is a newer leader that has granted it.
                Err(LeaseError::NotFound) => {
                    self.replication.catch_up_with_leader().await?;
                    is_confirmed = true;
                }
            }
        }
    }

    async fn clear_checkpoint(&self, id: i64) -> Result<(), EtcdError> {
        let request =
            LeaseCheckpointRequest { checkpoints: vec![LeaseCheckpoint { id, remaining_ttl: 0 }] };
        match self.propose(request, &Credentials::None).await {
            Ok(_) => Ok(()),
            Err(RequestError::Etcd(error)) => Err(error),
            Err(_) => Err(EtcdError::Timeout),
        }
    }

    async fn catch_up(&self) -> Result<(), EtcdError> {
        tokio::time::timeout(APPLY_TIMEOUT, self.replication.wait_committed())
            .await
            .map_err(|_| EtcdError::TimeoutWaitAppliedIndex)
    }

    /// Whether a client may renew a lease, that is, write all its keys.
    async fn check_lease_renew(
        &self,
        id: i64,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        if !self.auth().is_enabled() {
            return Ok(());
        }
        // As in etcd, a missing leader is reported before a missing permission.
        self.replication.wait_for_leader(self.replication.request_timeout()).await?;
        // Its keys may be on their way through the log, if the lease itself is.
        if self.replication.is_leader() && self.reader().lease(id)?.is_none() {
            self.catch_up().await?;
        }
        let revision = self.auth().revision();
        let identity = self.identify(credentials).await?;
        let state = self.auth().state();
        state.check_identified(identity.as_ref())?;
        state.check_lease_write(identity.as_ref(), &*self.reader(), id)?;
        match state.check_admin(identity.as_ref()) {
            Ok(()) => Ok(()),
            Err(_) => Ok(self.check_auth_revision(revision)?),
        }
    }

    /// Whether a client may see the keys of these leases: those that `keys` returns for them.
    ///
    /// # Errors
    /// `invalid auth token`, `user name is empty`, `permission denied`; the engine's.
    pub async fn check_leases_read(
        &self,
        ids: &[i64],
        keys: &impl LeaseKeys,
        credentials: &Credentials,
    ) -> Result<(), RequestError> {
        if !self.auth().is_enabled() {
            return Ok(());
        }
        let identity = self.identify(credentials).await?;
        let state = self.auth().state();
        state.check_identified(identity.as_ref())?;
        for id in ids {
            state.check_lease_read(identity.as_ref(), keys, *id)?;
        }
        Ok(())
    }

    /// Whether users and roles are still those of a revision, when authentication is on.
    ///
    /// # Errors
    /// `revision of auth store is old`.
    pub fn check_auth_revision(&self, revision: u64) -> Result<(), EtcdError> {
        match self.auth().is_enabled() && self.auth().revision() != revision {
            true => Err(EtcdError::AuthOldRevision),
            false => Ok(()),
        }
    }

    /// Renews a lease; the TTL in seconds, 0 for an unknown lease.
    ///
    /// # Errors
    /// `no leader`, `request timed out`, `permission denied` and what else means that the client may
    /// not.
    pub async fn renew_lease(
        &self,
        id: i64,
        credentials: &Credentials,
    ) -> Result<i64, RequestError> {
        self.check_lease_renew(id, credentials).await?;
        let question = LeaseRenewQuestion { id, keyspace: DEFAULT_KEYSPACE };
        let patience = self.replication.request_timeout();
        let own = || async {
            let answer = self.replication.ask_leader(&question, self, patience);
            Ok(answer.await?.ttl)
        };
        self.ask_about_lease(own, |source| source.renew_lease(id)).await
    }

    /// A lease's time to live; TTL −1 for an unknown lease.
    ///
    /// # Errors
    /// `no leader`, `request timed out`, the engine's.
    pub async fn lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, RequestError> {
        let own = || self.own_lease_time_to_live(request);
        self.ask_about_lease(own, |source| source.lease_time_to_live(*request)).await
    }

    async fn own_lease_time_to_live(
        &self,
        request: &LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, RequestError> {
        let question = LeaseTimeToLiveQuestion { id: request.id, keyspace: DEFAULT_KEYSPACE };
        let patience = self.replication.request_timeout();
        let answer = self.replication.ask_leader(&question, self, patience);
        let mut response = answer.await?;
        if request.keys && response.ttl >= 0 {
            self.replication.catch_up_with_leader().await?;
            let (id, reader) = (request.id, self.reader());
            // A lease may have very many keys.
            let keys = tokio::task::spawn_blocking(move || reader.lease_keys(id));
            response.keys = keys.await.map_err(|_| EtcdError::Stopped)??;
            if self.reader().lease(id)?.is_none() {
                return Ok(unknown_lease(id));
            }
        }
        Ok(response)
    }
}

fn unknown_lease(id: i64) -> LeaseTimeToLiveResponse {
    LeaseTimeToLiveResponse { header: None, id, ttl: -1, granted_ttl: 0, keys: Vec::new() }
}
