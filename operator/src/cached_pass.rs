//! Cached passes, which make the reconciliation of an idle cluster cheap.
//!
//! Reading every object from the API server in every reconciliation is expensive with many
//! clusters. But a stale cache must never cause an action, such as the removal of a member. So the
//! operator uses its caches only to find out that there is nothing to do.
//!
//! A cached pass runs the ordinary reconciliation code with special clients, which read from the
//! [caches](crate::cache) and cannot write. The first attempt to write cancels the cached pass, and
//! the reconciliation starts again with live reads. For example, if the cache shows that a Service
//! has drifted, the operator reads the Service from the API server before it repairs anything.
//! Because the clients enforce this, new code needs no special care. The only exception is an
//! update of the counters in the status: see `write_cluster_status`.
//!
//! A cached pass follows only a reconciliation that had nothing to do. It reuses the connections to
//! the members, whereas a live one opens new connections and logs in again. Reads bypass a cache
//! that is not in sync, and Secrets are always read from the API server.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::{Method, Request, Response, StatusCode};
use kube::Client;
use kube::client::Body;
use kube::runtime::controller::Action as Requeue;
use kube::runtime::events::Recorder;
use metastore_operator_api::names;
use parking_lot::Mutex;
use tracing::Instrument;

use crate::canceller::Canceller;
use crate::context::{CachedPass, Context, Shared};
use crate::controller::Reconcile;
use crate::session::Session;

/// Reconciles an object that belongs to `cluster` in a cached pass, and again with live reads if
/// the cached pass fails or finds something to do.
pub(crate) async fn reconcile_if_needed<K>(
    object: &K,
    context: &Context,
    cluster: &str,
    session: Session,
    reconcile: Reconcile<K>,
) -> anyhow::Result<Requeue> {
    let canceller = Canceller::default();
    let reader = Arc::new(Reader {
        shared: context.shared.clone(),
        cluster: cluster.to_owned(),
        canceller: canceller.clone(),
        responses: Mutex::default(),
    });
    let service = tower::service_fn(move |request| reader.clone().handle(request));
    let client = Client::new(service, context.client.default_namespace());
    let cached_context = Context {
        recorder: Recorder::new(client.clone(), names::FIELD_MANAGER.into()),
        client,
        cached_pass: Some(CachedPass {
            session,
            canceller: canceller.clone(),
        }),
        shared: context.shared.clone(),
    };

    let cached_pass =
        reconcile(object, &cached_context).instrument(tracing::info_span!("cached_pass"));
    let requeue = tokio::select! {
        outcome = cached_pass => outcome.ok(),
        () = canceller.cancelled() => None,
    };
    match requeue {
        Some(requeue) => Ok(requeue),
        None => reconcile(object, context).await,
    }
}

/// Handles the Kubernetes API requests of one cached pass.
struct Reader {
    shared: Arc<Shared>,
    cluster: String,
    canceller: Canceller,
    /// The API server's responses by URI, because several steps read the same Secret.
    responses: Mutex<BTreeMap<String, (StatusCode, Vec<u8>)>>,
}

impl Reader {
    async fn handle(self: Arc<Self>, request: Request<Body>) -> kube::Result<Response<Body>> {
        if request.method() != Method::GET {
            return self.canceller.cancel().await;
        }

        let (status, body) = match self.shared.caches.respond(request.uri(), &self.cluster) {
            Some((status, body)) => (status, body.into_bytes()),
            None => self.read_live(request).await?,
        };
        let response = Response::builder().status(status).body(Body::from(body));
        response.map_err(kube::Error::HttpError)
    }

    async fn read_live(&self, request: Request<Body>) -> kube::Result<(StatusCode, Vec<u8>)> {
        let uri = request.uri().to_string();
        let known = self.responses.lock().get(&uri).cloned();
        if let Some(response) = known {
            return Ok(response);
        }

        let (head, body) = self.shared.live_client.send(request).await?.into_parts();
        let response = (head.status, body.collect_bytes().await?.to_vec());
        self.responses.lock().insert(uri, response.clone());
        Ok(response)
    }
}
