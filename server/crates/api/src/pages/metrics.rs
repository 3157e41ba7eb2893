//! `/metrics`: everything that is counted, for Prometheus.

use std::sync::Arc;

use http::StatusCode;
use metastore_grpc::http_answer::{Answer, text};
use metastore_grpc::{client_versions, counters};
use metastore_member::Member;
use metastore_store::EngineError;
use metastore_telemetry::metrics::{self, Families, METRICS, runtimes};

/// Handles a scrape. Puts the text together on the blocking pool: the engine is asked for its size,
/// and there may be many streams to look at.
pub(super) async fn answer(member: Arc<Member>) -> Answer {
    let in_flight = InFlight::start();
    let answer = scrape(member).await;
    drop(in_flight);
    METRICS.scrapes.with_label_values(&[answer.status().as_str()]).inc();
    answer
}

/// Counts a scrape as long as it lives, also one whose client goes away.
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

async fn scrape(member: Arc<Member>) -> Answer {
    let rendered = tokio::task::spawn_blocking(move || render(&member)).await;
    match rendered {
        Ok(Ok(body)) => text(StatusCode::OK, metrics::CONTENT_TYPE, body),
        Ok(Err(error)) => text(
            StatusCode::INTERNAL_SERVER_ERROR,
            "text/plain; charset=utf-8",
            format!("{error}\n"),
        ),
        Err(_) => text(
            StatusCode::SERVICE_UNAVAILABLE,
            "text/plain; charset=utf-8",
            "the member is stopping\n",
        ),
    }
}

/// Everything, in the text format.
///
/// # Errors
/// The engine does not report its size: the member is about to end.
fn render(member: &Member) -> Result<Vec<u8>, EngineError> {
    let mut families = Families::default();
    metastore_member::metrics::collect(member, &mut families)?;
    counters::collect(&mut families);
    client_versions::collect(&mut families);
    runtimes::collect(&mut families);
    Ok(metrics::render(families, METRICS.registry()))
}
