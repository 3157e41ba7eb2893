//! The Archiver service. When the web UI asks for a key's archived history, the member streams that
//! lookup to the history archiver (a separate process), which reports the result back.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use metastore_proto::v1::{Lookup, LookupsRequest, ReportRequest, ReportResponse};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::admission::{Call, StreamCall};

/// A stream ends after this long, so that the archiver's permissions are rechecked when it
/// reconnects.
const STREAM_LIFETIME: Duration = Duration::from_secs(60);

pub async fn lookups(
    call: StreamCall,
    _: LookupsRequest,
) -> Result<BoxStream<'static, Result<Lookup, Status>>, Status> {
    let lookups = ReceiverStream::new(call.member().archivers.connect());
    let lookups = lookups
        .map(Ok)
        .take_until(tokio::time::sleep(STREAM_LIFETIME));
    Ok(lookups.take_until(call.interrupted()).boxed())
}

pub async fn report(call: &Call, request: ReportRequest) -> Result<ReportResponse, Status> {
    call.member().archivers.report(request);
    Ok(ReportResponse {})
}
