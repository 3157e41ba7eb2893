//! The loopback proxy of `metastorectl ui` and `kubectl metastore ui`. It holds the client
//! certificate and the password, so that the browser needs neither.
//!
//! ```text
//! browser ─► access: secret, host, origin, route ─► login: token ─► upstream: TLS ─► member
//! ```
//!
//! Every local user can connect to its port, and any web page can make the browser do so. Neither
//! may use its credentials:
//!
//! * Every URL begins with a random secret. A cookie would be sent to every port of 127.0.0.1, and
//!   a header would leave the page's own files open. The web UI uses relative URLs and sends no
//!   `Referer`. Checking who owns the connection is not portable, and does not stop web pages.
//! * The secret never appears on a command line, where other users could read it. The browser is
//!   opened on a private file, which redirects to the URL.
//! * `Host` must be a loopback name, and the request must be same-origin, even with the secret.
//! * Only the web UI's routes and a short list of headers are forwarded, and no WebSocket.
//! * The auth token never reaches the browser. If its renewal fails, requests fail too, because
//!   without a token they would run as the certificate's user. The exception is the Overview page,
//!   which must work without a quorum. It shows one member's view, so each run uses one member.
//! * The kubectl plugin reaches the Pod through a private Unix socket, because a port from
//!   `kubectl port-forward` would be open to every local user.
//!
//! After the proxy exits, another user can listen on its port. An open tab would send that server
//! the token of a login within the browser, and the server could install a service worker that sees
//! the secret of a later run on the same port. The port is therefore random by default.

mod access;
mod browser;
mod login;
mod message;
mod upstream;

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use metastore_client::{Cluster, DialError, DialOptions};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use access::{Route, Secret};
use login::Login;
use message::{Body, Failure};
use upstream::Upstream;

/// A request body is buffered, so that it can be sent again with a new token. The member's own
/// limit is normally far lower.
const REQUEST_BYTES_MAX: usize = 64 << 20;
/// Backoff after `accept` fails, which it does when the process is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Why the proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("cannot load the web UI from {endpoint}: {reason}")]
    NoUi { endpoint: String, reason: String },
    #[error(
        "the member rejects a certificate with a common name over HTTP, as etcd does. Use a \
         certificate without one and log in, or start the member with --enable-http-cert-auth"
    )]
    CommonName,
    #[error("{0}")]
    Login(String),
    #[error("cannot listen on 127.0.0.1:{0}: {1}")]
    Listen(u16, io::Error),
    #[error("cannot handle signals: {0}")]
    Signals(io::Error),
}

/// How the user reaches the proxy.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The port on 127.0.0.1. Zero picks a free one.
    pub port: u16,
    /// Whether to open the URL in a browser, if there is a desktop.
    pub opens_browser: bool,
}

/// Serves the web UI of the first endpoint that has one, until SIGINT, SIGTERM or SIGHUP. Prints
/// the URL on stdout.
///
/// There is no failover, because the web UI shows the cluster from one member's point of view.
///
/// # Errors
/// An [`Error`] if no endpoint serves the web UI, the password is wrong, or the port is in use.
pub async fn run(endpoints: &[String], dial: DialOptions, options: Options) -> Result<(), Error> {
    let handle = |kind| signal(kind).map_err(Error::Signals);
    let mut interrupt = handle(SignalKind::interrupt())?;
    let mut terminate = handle(SignalKind::terminate())?;
    let mut hangup = handle(SignalKind::hangup())?;

    tokio::select! {
        result = serve(endpoints, dial, options) => result.map(|never| match never {}),
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    }
}

async fn serve(
    endpoints: &[String],
    dial: DialOptions,
    options: Options,
) -> Result<Infallible, Error> {
    let (endpoint, member) = find_member(endpoints, &dial).await?;
    if rejects_certificate(&member, dial.dial_timeout).await {
        return Err(Error::CommonName);
    }
    let login = Login::new(member.clone(), dial.credentials);

    // A login needs a quorum, but the Overview does not.
    match login.token(None).await {
        Ok(_) => {}
        Err(failure) if failure.is_permanent() => return Err(Error::Login(failure.message)),
        Err(failure) => eprintln!(
            "Warning: {}. Only the Overview works for now.",
            failure.message
        ),
    }

    let listen_error = |error| Error::Listen(options.port, error);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, options.port));
    let listener = TcpListener::bind(address).await.map_err(listen_error)?;
    let address = listener.local_addr().map_err(listen_error)?;
    let proxy = Arc::new(Proxy {
        secret: Secret::generate(),
        member,
        login,
    });

    let url = proxy.secret.url(address);
    eprintln!("Serving the web UI of {endpoint}. Keep this URL private. Press Ctrl-C to stop.");
    println!("{url}");
    // Best effort: the printed URL is enough.
    let _redirect_file = options.opens_browser.then(|| browser::open(&url));

    loop {
        match listener.accept().await {
            Ok((stream, _)) => drop(tokio::spawn(Arc::clone(&proxy).serve_connection(stream))),
            Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
        }
    }
}

/// Returns the first endpoint that serves the web UI, and a client for it.
async fn find_member<'a>(
    endpoints: &'a [String],
    dial: &DialOptions,
) -> Result<(&'a str, Cluster), Error> {
    let mut last_error = Error::Dial(DialError::NoEndpoint);
    for endpoint in endpoints {
        let member = Cluster::new(std::slice::from_ref(endpoint), dial.clone())?;
        let upstream = Upstream::new(member.clone());
        let probe = upstream.send(message::get("/ui/settings.json"));

        let reason = match tokio::time::timeout(dial.dial_timeout, probe).await {
            Ok(Ok(response)) if response.status() == StatusCode::OK => {
                return Ok((endpoint, member));
            }
            Ok(Ok(response)) if response.status() == StatusCode::NOT_FOUND => {
                "it is not a MetaStore member, or --enable-ui or --enable-grpc-gateway is off"
                    .into()
            }
            Ok(Ok(response)) => Failure::from_response(response).await.message,
            Ok(Err(failure)) => failure.message,
            Err(_) => format!("no response within {:?}", dial.dial_timeout),
        };
        last_error = Error::NoUi {
            endpoint: endpoint.clone(),
            reason,
        };
    }
    Err(last_error)
}

/// Whether the member says that it will not serve this certificate. The web UI reports any other
/// problem itself.
async fn rejects_certificate(member: &Cluster, timeout: Duration) -> bool {
    let upstream = Upstream::new(member.clone());
    match tokio::time::timeout(timeout, upstream.send(message::status_probe())).await {
        Ok(Ok(response)) if response.status() == StatusCode::BAD_REQUEST => {
            let failure = Failure::from_response(response).await;
            failure.message.starts_with("CommonName")
        }
        _ => false,
    }
}

struct Proxy {
    secret: Secret,
    member: Cluster,
    login: Login,
}

impl Proxy {
    /// Serves one connection from the browser, over one connection to the member.
    async fn serve_connection(self: Arc<Self>, stream: TcpStream) {
        let upstream = Upstream::new(self.member.clone());
        let service = service_fn(|request| async {
            let response = self.handle(&upstream, request).await;
            let response = response.unwrap_or_else(Failure::into_response);
            Ok::<_, Infallible>(message::for_browser(response))
        });

        // These fail only if the browser or the member is gone, which the web UI reports itself.
        let _ = stream.set_nodelay(true);
        let _ = http1::Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    async fn handle(
        &self,
        upstream: &Upstream,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, Failure> {
        let (head, body) = request.into_parts();
        let (route, uri) = access::check(&self.secret, &head)?;

        let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await;
        let body = body.map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error))?;
        let request: Request<Bytes> = message::for_member(&head, uri, body.to_bytes());

        // A login in the browser takes precedence.
        if route == Route::Public || request.headers().contains_key(header::AUTHORIZATION) {
            upstream.send(request).await
        } else {
            self.login.send(upstream, route, request).await
        }
    }
}
