//! Adds the user's token to requests, and renews it. The browser never gets this token.
//!
//! The login uses the JSON gateway, because the port of `--listen-client-http-urls` has no gRPC.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, Shared};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use metastore_client::{Cluster, Credentials, LOGIN_ERRORS};
use metastore_proto::error_text::EtcdError;
use parking_lot::Mutex;
use serde_json::json;

use crate::access::{AUTHENTICATE_PATH, Route};
use crate::message::{self, Body, Failure};
use crate::upstream::Upstream;

/// Longer than the member's own timeout, so that its error arrives first.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the Overview waits for a login. The web UI gives up on a member after 6 seconds.
const STATUS_LOGIN_TIMEOUT: Duration = Duration::from_secs(2);

/// `None` if there are no credentials, or authentication is disabled.
type Token = Option<HeaderValue>;
type Attempt = Shared<BoxFuture<'static, Result<Token, Failure>>>;

/// The login of the user who started the proxy.
pub struct Login {
    member: Cluster,
    credentials: Option<Credentials>,
    /// Concurrent requests share one attempt, because a login is expensive for the cluster.
    latest_attempt: Mutex<Option<Attempt>>,
}

impl Login {
    pub fn new(member: Cluster, credentials: Option<Credentials>) -> Self {
        Self {
            member,
            credentials,
            latest_attempt: Mutex::new(None),
        }
    }

    /// Returns the token. Logs in if there is none yet, or if it is the `rejected` one.
    pub async fn token(&self, rejected: Option<&Token>) -> Result<Token, Failure> {
        let Some(credentials) = &self.credentials else {
            return Ok(None);
        };

        let is_current = |attempt: &Attempt| match attempt.clone().now_or_never() {
            None => true,
            // Do not cache "authentication is disabled". It may be enabled at any time, and
            // requests without a token would then run as the certificate's user.
            Some(Ok(None)) => false,
            Some(Ok(token)) => Some(&token) != rejected,
            // Cache a permanent failure, so that each poll does not try a wrong password again.
            Some(Err(failure)) => failure.is_permanent(),
        };
        let attempt = {
            let mut latest_attempt = self.latest_attempt.lock();
            let attempt = latest_attempt.take().filter(is_current);
            let attempt = attempt.unwrap_or_else(|| start(&self.member, credentials));
            latest_attempt.insert(attempt).clone()
        };
        attempt.await
    }

    /// Sends a request with the token.
    pub async fn send(
        &self,
        upstream: &Upstream,
        route: Route,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, Failure> {
        if self.credentials.is_none() {
            return upstream.send(request).await;
        }

        // A stream cannot be retried once it has started, so test the token with another request.
        if route == Route::Stream {
            let probe = message::status_probe();
            message::read_text(self.send_with_retry(upstream, route, probe).await?).await?;
        }
        self.send_with_retry(upstream, route, request).await
    }

    /// Sends the request again if the member rejects the token, in which case it had no effect.
    async fn send_with_retry(
        &self,
        upstream: &Upstream,
        route: Route,
        request: Request<Bytes>,
    ) -> Result<Response<Body>, Failure> {
        let token = self.token_for(route, None).await?;
        let response = upstream.send(with_token(request.clone(), &token)).await?;
        if ![StatusCode::BAD_REQUEST, StatusCode::UNAUTHORIZED].contains(&response.status()) {
            return Ok(response);
        }

        let failure = Failure::from_response(response).await;
        if !LOGIN_ERRORS
            .iter()
            .any(|error| failure.message == error.text())
        {
            return Err(failure);
        }

        let token = self.token_for(route, Some(&token)).await?;
        upstream.send(with_token(request, &token)).await
    }

    /// Returns the token for a request. Without a token, the request would run as the certificate's
    /// user, and not as the user who was named on the command line. Only the Overview may fall back
    /// to that, so that it works without a quorum.
    async fn token_for(&self, route: Route, rejected: Option<&Token>) -> Result<Token, Failure> {
        if route != Route::Status {
            return self.token(rejected).await;
        }
        match tokio::time::timeout(STATUS_LOGIN_TIMEOUT, self.token(rejected)).await {
            Ok(Ok(token)) => Ok(token),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }
}

fn with_token(mut request: Request<Bytes>, token: &Token) -> Request<Bytes> {
    if let Some(token) = token {
        request
            .headers_mut()
            .insert(header::AUTHORIZATION, token.clone());
    }
    request
}

/// Starts a login, which continues if its callers stop waiting.
fn start(member: &Cluster, credentials: &Credentials) -> Attempt {
    let login = log_in(Upstream::new(member.clone()), credentials.clone());
    let task = tokio::spawn(tokio::time::timeout(LOGIN_TIMEOUT, login));

    let attempt = async move {
        let timeout = Failure::new(StatusCode::GATEWAY_TIMEOUT, "the member does not respond");
        let result = task.await.ok().and_then(Result::ok).unwrap_or(Err(timeout));
        result.map_err(|failure| {
            // After a 401, the web UI offers its own login.
            let status = if failure.is_permanent() {
                StatusCode::UNAUTHORIZED
            } else {
                failure.status
            };
            Failure::new(status, format!("cannot log in: {}", failure.message))
        })
    };
    attempt.boxed().shared()
}

async fn log_in(upstream: Upstream, credentials: Credentials) -> Result<Token, Failure> {
    if let Credentials::Token(token) = &credentials {
        return parse_token(token);
    }
    let login = credentials.login_request().await;
    let login = login.map_err(|status| Failure::new(StatusCode::BAD_GATEWAY, status.message()))?;
    let Some(login) = login else {
        return Ok(None);
    };

    let mut request = message::get(AUTHENTICATE_PATH);
    *request.method_mut() = Method::POST;
    *request.body_mut() = json!({ "name": login.name, "password": login.password })
        .to_string()
        .into();
    let response = upstream.send(request).await?;

    if response.status() != StatusCode::OK {
        let failure = Failure::from_response(response).await;
        let is_disabled = failure.message == EtcdError::AuthNotEnabled.text();
        return if is_disabled { Ok(None) } else { Err(failure) };
    }
    match message::json_field(&message::read_text(response).await?, "token") {
        Some(token) => parse_token(&token),
        None => Err(Failure::new(
            StatusCode::BAD_GATEWAY,
            "the response has no token",
        )),
    }
}

fn parse_token(token: &str) -> Result<Token, Failure> {
    let invalid = |_| Failure::new(StatusCode::BAD_GATEWAY, "the token is not a valid header");
    HeaderValue::try_from(token).map(Some).map_err(invalid)
}
