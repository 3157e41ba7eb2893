//! An HTTP/1.1 connection to the member.

use std::error::Error;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use metastore_client::Cluster;
use parking_lot::Mutex;

use crate::message::{Body, Failure};

/// A lazily opened connection that reconnects after it is lost.
pub struct Upstream {
    member: Cluster,
    open: Mutex<Option<Connection>>,
}

struct Connection {
    sender: SendRequest<Full<Bytes>>,
    host: HeaderValue,
}

impl Upstream {
    pub fn new(member: Cluster) -> Self {
        Self {
            member,
            open: Mutex::new(None),
        }
    }

    /// Sends a request once, and returns when the response starts.
    pub async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, Failure> {
        let mut connection = self.connection().await?;

        let mut request = request.map(Full::new);
        request
            .headers_mut()
            .insert(header::HOST, connection.host.clone());

        let response = connection
            .sender
            .send_request(request)
            .await
            .map_err(bad_gateway)?;
        *self.open.lock() = Some(connection);
        Ok(response.map(BodyExt::boxed))
    }

    async fn connection(&self) -> Result<Connection, Failure> {
        let open = self.open.lock().take();
        if let Some(mut connection) = open
            && connection.sender.ready().await.is_ok()
        {
            return Ok(connection);
        }

        let (stream, authority) = self.member.connect_http().await.map_err(bad_gateway)?;
        let host = HeaderValue::try_from(authority).map_err(bad_gateway)?;
        let (sender, task) = http1::handshake(TokioIo::new(stream))
            .await
            .map_err(bad_gateway)?;
        // The task ends once the sender and the last response have been dropped.
        tokio::spawn(task);
        Ok(Connection { sender, host })
    }
}

/// Reports the innermost error, such as a TLS alert. hyper's own says only "connection error".
fn bad_gateway(error: impl Error) -> Failure {
    let mut cause: &dyn Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    Failure::new(
        StatusCode::BAD_GATEWAY,
        format!("the connection to the member failed: {cause}"),
    )
}
