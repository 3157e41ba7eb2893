//! An HTTP client whose requests time out only if they make no progress.
//!
//! reqwest's read timeout starts with the request, so it would also limit the time for sending a
//! body. Requests that upload data therefore use a second client, which has no read timeout. While
//! such a request is being sent, Linux detects a stall, because reqwest sets `TCP_USER_TIMEOUT`.

use std::time::Duration;

use anyhow::bail;
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, PutPayload};
use tokio::sync::{OnceCell, oneshot};
use tokio::time::{Instant, timeout};

/// Replaces `object_store`'s limit of 30 s for a whole request, which is too short for a large file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The rate below which sending counts as a stall, for systems without `TCP_USER_TIMEOUT`.
const MIN_BYTES_PER_SECOND: f64 = 1024.0;
/// The rate at which a body that has been sent is assumed to leave the buffers of sockets and
/// proxies, which can hold megabytes.
const DRAIN_BYTES_PER_SECOND: f64 = 128.0 * 1024.0;

/// Whether an endpoint uses plain HTTP. Fails if it uses neither HTTP nor HTTPS.
pub(crate) fn is_http(url: Option<String>) -> anyhow::Result<bool> {
    match url {
        Some(url) if !url.starts_with("http://") && !url.starts_with("https://") => {
            bail!("the object store endpoint {url} must begin with https:// or http://")
        }
        url => Ok(url.is_some_and(|url| url.starts_with("http://"))),
    }
}

/// Creates the HTTP clients of all providers.
#[derive(Debug)]
pub(crate) struct Connector {
    /// How long the store may stay silent once it has the whole request.
    idle_timeout: Duration,
}

impl Default for Connector {
    fn default() -> Self {
        Self {
            idle_timeout: Duration::from_secs(60),
        }
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = options.clone().with_timeout(REQUEST_TIMEOUT);
        let client = ReqwestConnector::default()
            .connect(&options.clone().with_read_timeout(self.idle_timeout))?;
        Ok(HttpClient::new(Service {
            client,
            upload_client: OnceCell::new(),
            upload_options: options.with_read_timeout_disabled(),
            idle_timeout: self.idle_timeout,
        }))
    }
}

#[derive(Debug)]
struct Service {
    client: HttpClient,
    /// Created on first use, because each client loads the system's CA certificates.
    upload_client: OnceCell<HttpClient>,
    upload_options: ClientOptions,
    idle_timeout: Duration,
}

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // The bodies that are plain bytes are small ones of the protocol, such as a list of parts.
        let body = request.body();
        if body.as_bytes().is_some() || body.content_length() == 0 {
            self.client.execute(request).await
        } else {
            self.upload(request).await
        }
    }
}

impl Service {
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let connect = || async { ReqwestConnector::default().connect(&self.upload_options) };
        let client = self.upload_client.get_or_try_init(connect).await;
        let client = client.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;

        let (head, body) = request.into_parts();
        let bytes = body.content_length() as f64;
        let (body, sent) = notify_when_sent(body).await?;
        let exchange = async {
            let response = client.execute(HttpRequest::from_parts(head, body)).await?;
            let (head, body) = response.into_parts();
            Ok(HttpResponse::from_parts(head, body.bytes().await?.into()))
        };

        let stall = async {
            let limit = |rate: f64| self.idle_timeout + Duration::from_secs_f64(bytes / rate);
            let started = Instant::now();
            if timeout(limit(MIN_BYTES_PER_SECOND), sent).await.is_ok() {
                // The longer sending took, the slower the link that has to empty the buffers.
                tokio::time::sleep(limit(DRAIN_BYTES_PER_SECOND) + started.elapsed()).await;
            }
        };
        tokio::select! {
            response = exchange => response,
            () = stall => {
                Err(HttpError::new_boxed(HttpErrorKind::Timeout, "the upload has stalled".into()))
            }
        }
    }
}

/// The last byte of a request's body. The HTTP client drops it after writing it to the socket.
struct LastByte {
    byte: Bytes,
    _sent: oneshot::Sender<()>,
}

impl AsRef<[u8]> for LastByte {
    fn as_ref(&self) -> &[u8] {
        &self.byte
    }
}

/// Returns the same body, and a channel that closes once that body has been sent.
async fn notify_when_sent(
    mut body: HttpRequestBody,
) -> Result<(HttpRequestBody, oneshot::Receiver<()>), HttpError> {
    let mut chunks = Vec::new();
    while let Some(frame) = body.frame().await {
        chunks.extend(frame?.into_data().ok().filter(|chunk| !chunk.is_empty()));
    }

    let (_sent, receiver) = oneshot::channel();
    if let Some(last) = chunks.last_mut() {
        let byte = last.split_off(last.len() - 1);
        chunks.push(Bytes::from_owner(LastByte { byte, _sent }));
    }
    Ok((PutPayload::from_iter(chunks).into(), receiver))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    const IDLE_TIMEOUT: Duration = Duration::from_millis(50);

    /// Sends `bytes` to a server that pauses after each 1 MiB, and then sends `response`.
    async fn put(bytes: usize, response: &'static str) -> Result<HttpResponse, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/file", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut socket, _) = listener.accept().await.unwrap();
            let mut received = Vec::new();
            while received.last() != Some(&1) {
                let before = received.len();
                assert!(socket.read_buf(&mut received).await.unwrap() > 0);
                if before >> 20 != received.len() >> 20 {
                    tokio::time::sleep(IDLE_TIMEOUT).await;
                }
            }
            socket.write_all(response.as_bytes()).await.unwrap();
            std::future::pending::<()>().await;
        });

        let mut content = vec![0; bytes];
        content[bytes - 1] = 1;
        let mut request = HttpRequest::new(PutPayload::from(content).into());
        *request.method_mut() = "PUT".parse().unwrap();
        *request.uri_mut() = url.parse().unwrap();
        request.headers_mut().insert("content-length", bytes.into());

        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let options = ClientOptions::new().with_allow_http(true);
        let connector = Connector {
            idle_timeout: IDLE_TIMEOUT,
        };
        connector.connect(&options).unwrap().execute(request).await
    }

    #[tokio::test]
    async fn an_upload_may_take_longer_than_the_idle_timeout() {
        let response = put(10 << 20, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await;
        assert_eq!(response.unwrap().status(), 200);
    }

    /// If the end of the body went unnoticed, this would take two minutes.
    #[tokio::test]
    async fn an_upload_without_a_response_times_out() {
        let result = timeout(Duration::from_secs(100), put(120 << 10, "")).await;
        assert_eq!(result.unwrap().unwrap_err().kind(), HttpErrorKind::Timeout);
    }
}
