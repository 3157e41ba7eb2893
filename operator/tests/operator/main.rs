//! Tests the operator without nodes: full reconcile passes, mostly against a fake API server, and
//! unit tests.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod agent;
mod argocd;
mod certificates;
mod history;
mod idle;
mod probes;
mod reconcile;
mod recovery;
mod schemas;
mod units;

/// Serves `router` on a loopback port and returns its URL.
async fn spawn_server(router: axum::Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
    url
}
