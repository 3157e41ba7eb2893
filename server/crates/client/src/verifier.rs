//! Checks which cluster an endpoint belongs to, before its connection carries a request.

use futures::future::BoxFuture;
use http::HeaderMap;
use metastore_grpc::in_process::one_message;
use metastore_network::channel::{Connection, OpenChannel};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use crate::body::{ResponseFrames, decode, request, responses};

const WRONG_CLUSTER_PREFIX: &str = "wrong cluster: ";

/// The cluster that a client must talk to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedCluster {
    /// The ID that every response must carry.
    pub id: u64,
    /// Whether the cluster must also have the data that the [`Verifier`] knows of. Two clusters
    /// that were bootstrapped with the same flags have the same ID.
    pub has_known_history: bool,
}

/// Restricts a client to one cluster.
pub trait Verifier: Send + Sync {
    /// The cluster that a request may go to, or `None` for any. When the result changes, all
    /// connections are verified again.
    fn expected(&self, is_idempotent: bool) -> Option<ExpectedCluster>;

    /// Verifies a connection. After an error, the waiting request is not sent on it. Return
    /// [`wrong_cluster`] if the server is known to belong to another cluster.
    fn verify<'a>(
        &'a self,
        connection: UnverifiedConnection<'a>,
        expected: ExpectedCluster,
    ) -> BoxFuture<'a, Result<(), Status>>;
}

/// Request extension that repeats the verification of the request's connection.
#[derive(Clone)]
pub(crate) struct VerifyAgain;

/// A connection that is being verified.
pub struct UnverifiedConnection<'a> {
    /// The endpoint as configured.
    pub endpoint: &'a str,
    /// The connection has passed before. It stays in use unless the result is [`wrong_cluster`].
    pub is_repeated: bool,
    pub(crate) connection: &'a Connection,
    pub(crate) channel: &'a OpenChannel,
    /// The headers of the waiting request, with its token.
    pub(crate) headers: &'a HeaderMap,
}

impl UnverifiedConnection<'_> {
    /// Makes a unary call on this connection, without a retry.
    ///
    /// # Errors
    /// The server's status, or `Unavailable` if the connection is lost.
    pub async fn invoke<Req: Message, Resp: Message + Default>(
        &self,
        path: &str,
        message: &Req,
    ) -> Result<Resp, Status> {
        let request = request(path, self.headers, one_message(message));
        let response = self.connection.send_on(self.channel, request).await;
        let response = response.map_err(|error| Status::unavailable(error.to_string()))?;

        let response = response.map(|body| Body::new(ResponseFrames::new(body, false)));
        decode(responses(response).single_message().await?)
    }
}

/// The error of a request that was not sent, because its endpoint belongs to another cluster.
pub fn wrong_cluster(reason: &str) -> Status {
    Status::failed_precondition(format!("{WRONG_CLUSTER_PREFIX}{reason}"))
}

/// The reason that was passed to [`wrong_cluster`], or `None` for any other error.
pub fn wrong_cluster_reason(status: &Status) -> Option<&str> {
    status.message().strip_prefix(WRONG_CLUSTER_PREFIX)
}
