//! The Prometheus endpoint, `/metrics`.

use std::sync::Arc;

use http::StatusCode;
use metastore_grpc::http_response::{HttpResponse, PLAIN_TEXT, text};
use metastore_grpc::{client_versions, counters};
use metastore_member::Member;
use metastore_store::EngineError;
use metastore_telemetry::metrics::{self, Families, METRICS, runtimes};
use tokio::sync::Semaphore;

/// Runs on the blocking pool, because a scrape queries the storage engine's size and may visit many
/// watch streams.
pub(super) async fn handle(member: Arc<Member>) -> HttpResponse {
    let in_flight = InFlight::start();
    let response = scrape(member).await;
    drop(in_flight);
    METRICS
        .scrapes
        .with_label_values(&[response.status().as_str()])
        .inc();
    response
}

/// Counts a scrape as in flight until dropped, so that a cancelled scrape also decrements the
/// gauge.
struct InFlight;

impl InFlight {
    fn start() -> Self {
        METRICS.scrapes_in_flight.inc();
        Self
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        METRICS.scrapes_in_flight.dec();
    }
}

async fn scrape(member: Arc<Member>) -> HttpResponse {
    /// A flood of scrapes must not start a thread for each.
    static THREADS: Semaphore = Semaphore::const_new(2);

    let thread = THREADS.acquire().await;
    let rendered = tokio::task::spawn_blocking(move || {
        let _thread = thread;
        render(&member)
    });
    match rendered.await {
        Ok(Ok(body)) => text(StatusCode::OK, metrics::CONTENT_TYPE, body),
        Ok(Err(error)) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            PLAIN_TEXT,
            format!("{error}\n"),
        ),
        Err(_) => text(
            StatusCode::SERVICE_UNAVAILABLE,
            PLAIN_TEXT,
            "the member is stopping\n",
        ),
    }
}

/// Renders all metrics in the text format.
///
/// # Errors
/// [`EngineError`] if the engine cannot report its size, in which case the member is about to exit.
fn render(member: &Member) -> Result<Vec<u8>, EngineError> {
    let mut families = Families::default();
    metastore_member::metrics::collect(member, &mut families)?;
    counters::collect(&mut families);
    client_versions::collect(&mut families);
    runtimes::collect(&mut families);
    metastore_network::tls::collect_metrics(&mut families);
    Ok(metrics::render(families, METRICS.registry()))
}
