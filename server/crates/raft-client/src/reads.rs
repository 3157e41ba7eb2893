//! Linearizable reads.

use metastore_consensus::ReadIndexError;
use metastore_proto::RequestError;
use metastore_proto::error_text::EtcdError;
use metastore_telemetry::metrics::{METRICS, RequestKind};
use tokio::time::Instant;

use super::submit::ProposalMetricsGuard;
use super::{APPLY_BACKLOG_ENTRIES_MAX, Replication};

impl Replication {
    /// Waits until this member has applied everything that was committed when the call began.
    ///
    /// # Errors
    /// `LeaderChanged` if the leader changed meanwhile, `Timeout` after the request timeout, or
    /// `Stopped` on shutdown. All are safe to retry.
    pub async fn linearize(&self) -> Result<(), RequestError> {
        let started = Instant::now();
        let outcome = tokio::time::timeout(self.request_timeout(), self.wait_read_index()).await;
        METRICS
            .linearizable_read_wait
            .observe(started.elapsed().as_secs_f64());
        match outcome {
            Ok(result) => Ok(result?),
            Err(_) => Err(EtcdError::Timeout.into()),
        }
    }

    /// Like [`Replication::linearize`], for a read-only request that etcd sends through its log.
    /// Backpressure, metrics and timeout errors are the same as for a proposal of that `kind`.
    ///
    /// # Errors
    /// `RequestTooManyRequests` under backpressure, `NotProposed` without a leader, a timeout
    /// error, or `Stopped`. All are safe to retry.
    pub async fn linearize_as_proposal(&self, kind: RequestKind) -> Result<(), RequestError> {
        self.check_backlog(APPLY_BACKLOG_ENTRIES_MAX)?;
        let started = Instant::now();
        let metrics = ProposalMetricsGuard::start();
        let attempt = self.wait_read_index_with_retry();
        let result = match tokio::time::timeout(self.request_timeout(), attempt).await {
            Ok(result) => result.map_err(RequestError::from),
            Err(_) if self.leader().is_none() => Err(RequestError::NotProposed),
            Err(_) => Err(self.timeout_error(started).into()),
        };
        let result = metrics.finish(result);
        METRICS
            .request_duration
            .observe(kind, result.is_ok(), started.elapsed().as_secs_f64());
        result
    }

    /// Like [`Replication::linearize`], but retries after a leader change.
    ///
    /// # Errors
    /// `Timeout` after the request timeout, which can be retried, or `Stopped` on shutdown.
    pub async fn catch_up_with_leader(&self) -> Result<(), EtcdError> {
        tokio::time::timeout(self.request_timeout(), self.wait_read_index_with_retry())
            .await
            .unwrap_or(Err(EtcdError::Timeout))
    }

    async fn wait_read_index_with_retry(&self) -> Result<(), EtcdError> {
        loop {
            match self.wait_read_index().await {
                Err(EtcdError::LeaderChanged) => self.wait_before_retry().await?,
                result => return result,
            }
        }
    }

    /// Gets a read index and waits until it is applied. Retries until there is a leader.
    async fn wait_read_index(&self) -> Result<(), EtcdError> {
        loop {
            match self.consensus.read_index().await {
                Ok(read_index) => {
                    self.read_index_timer.end();
                    self.consensus.wait_applied(read_index.index).await;
                    return Ok(());
                }
                Err(ReadIndexError::LeaderChanged) => {
                    self.read_index_timer.end();
                    return Err(EtcdError::LeaderChanged);
                }
                Err(ReadIndexError::Stopped) => return Err(EtcdError::Stopped),
                Err(ReadIndexError::NoLeader | ReadIndexError::TimedOut) => {
                    self.read_index_timer.begin(self.request_timeout());
                    Box::pin(self.wait_before_retry()).await?;
                }
            }
        }
    }
}
