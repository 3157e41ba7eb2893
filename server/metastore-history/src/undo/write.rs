//! Sends the writes of a plan to the cluster.

use metastore_proto::KeyValue;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::request_op::Request;
use metastore_proto::etcdserverpb::response_op::Response;
use metastore_proto::etcdserverpb::{DeleteRangeRequest, RequestOp, TxnRequest, TxnResponse};
use metastore_proto::retry::is_message_too_large;
use tokio::time::{Instant, sleep};

use super::plan::Write;
use crate::cluster::{Cluster, RpcError, is_etcd_error, mod_revision_equals, put};

/// Limits of one transaction, below a member's defaults.
const BATCH_BYTES: usize = 1 << 20;
const KEYS_PER_NESTED_TXN: usize = 60;
const BATCH_KEYS: usize = KEYS_PER_NESTED_TXN * KEYS_PER_NESTED_TXN;
/// Encoding overhead per write, in addition to the key and the value.
const OVERHEAD_BYTES: usize = 64;

pub enum Outcome {
    /// The key has the planned value. Holds the revision, if this undo is known to have written it.
    Written(Option<i64>),
    /// The key has changed since the plan.
    Conflict,
    /// The cluster has rejected the write with this error.
    Rejected(String),
}

pub struct Writer<'a> {
    pub cluster: &'a Cluster,
}

impl Writer<'_> {
    /// Writes keys in batches, each key with its own condition.
    pub async fn write(
        &self,
        writes: &[Write],
        record: &mut impl FnMut(&Write, Outcome),
    ) -> anyhow::Result<()> {
        let mut pending = batches(writes);
        pending.reverse();
        while let Some(batch) = pending.pop() {
            let started = Instant::now();
            match (self.cluster.txn(&batch_txn(batch)).await, batch) {
                (Ok((response, was_resent)), _) => {
                    let results = match batch {
                        [_] => vec![&response],
                        _ => nested_txns(&response).flat_map(nested_txns).collect(),
                    };
                    anyhow::ensure!(results.len() == batch.len(), "the response is incomplete");
                    for (write, result) in batch.iter().zip(results) {
                        let outcome = self.outcome(write, result.succeeded, &response, was_resent);
                        record(write, outcome.await?);
                    }
                }
                (Err(error), _) if !may_succeed_if_split(&error) => return Err(error),
                (Err(error), [write]) => record(write, Outcome::Rejected(error.to_string())),
                (Err(_), _) => {
                    let (first, second) = batch.split_at(batch.len() / 2);
                    pending.extend([second, first]);
                }
            }

            // Pause as long as the batch took, so that the cluster has time for other clients.
            sleep(started.elapsed() * u32::from(!pending.is_empty())).await;
        }
        Ok(())
    }

    async fn outcome(
        &self,
        write: &Write,
        has_succeeded: bool,
        response: &TxnResponse,
        was_resent: bool,
    ) -> anyhow::Result<Outcome> {
        if has_succeeded {
            return Ok(Outcome::Written(
                response.header.map(|header| header.revision),
            ));
        }

        // A transaction whose response was lost may have been executed.
        let live = self.cluster.get(write.key.clone(), 0).await?;
        let content = |pair: &KeyValue| (pair.value.clone(), pair.lease);
        if live.as_ref().map(content) != write.target.as_ref().map(content) {
            Ok(Outcome::Conflict)
        } else if was_resent {
            Ok(Outcome::Written(live.map(|pair| pair.mod_revision)))
        } else {
            Ok(Outcome::Written(None))
        }
    }
}

/// Returns the transaction that makes a write only if its key is unchanged since the plan.
fn conditional_txn(write: &Write) -> TxnRequest {
    let key = write.key.clone();
    let revision = write.current.as_ref().map_or(0, |pair| pair.mod_revision);
    let compare = vec![mod_revision_equals(key.clone(), revision)];
    let operation = match &write.target {
        Some(pair) => put(key, pair.value.clone(), pair.lease),
        None => {
            let request = DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            };
            RequestOp {
                request: Some(Request::RequestDeleteRange(request)),
            }
        }
    };

    TxnRequest {
        compare,
        success: vec![operation],
        failure: Vec::new(),
    }
}

fn batch_txn(batch: &[Write]) -> TxnRequest {
    let nest = |transactions: Vec<TxnRequest>| {
        let operation = |request| RequestOp {
            request: Some(Request::RequestTxn(request)),
        };
        TxnRequest {
            success: transactions.into_iter().map(operation).collect(),
            ..Default::default()
        }
    };
    let group = |writes: &[Write]| nest(writes.iter().map(conditional_txn).collect());

    match batch {
        // Nesting counts toward the server's transaction limits.
        [write] => conditional_txn(write),
        _ => nest(batch.chunks(KEYS_PER_NESTED_TXN).map(group).collect()),
    }
}

fn nested_txns(response: &TxnResponse) -> impl Iterator<Item = &TxnResponse> {
    response
        .responses
        .iter()
        .filter_map(|operation| match &operation.response {
            Some(Response::ResponseTxn(response)) => Some(response),
            _ => None,
        })
}

fn batches(mut writes: &[Write]) -> Vec<&[Write]> {
    let mut batches = Vec::new();
    while !writes.is_empty() {
        let mut bytes = 0;
        let fits = |write: &&Write| {
            let value_bytes = write.target.as_ref().map_or(0, |pair| pair.value.len());
            bytes += 2 * write.key.len() + value_bytes + OVERHEAD_BYTES;
            bytes <= BATCH_BYTES
        };
        let length = writes
            .iter()
            .take(BATCH_KEYS)
            .take_while(fits)
            .count()
            .max(1);

        let (batch, rest) = writes.split_at(length);
        batches.push(batch);
        writes = rest;
    }
    batches
}

/// Whether a smaller transaction may succeed.
fn may_succeed_if_split(error: &anyhow::Error) -> bool {
    use EtcdError::{LeaseNotFound, PermissionDenied, RequestTooLarge, TooManyOps};
    [TooManyOps, RequestTooLarge, LeaseNotFound, PermissionDenied]
        .into_iter()
        .any(|expected| is_etcd_error(error, expected))
        || error
            .downcast_ref()
            .is_some_and(|RpcError(status)| is_message_too_large(status))
}
