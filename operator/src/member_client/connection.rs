//! The connection to a member. In a cached pass, any request other than a read cancels the pass
//! instead of being sent.

use std::task::{Context, Poll};

use axum::http::{Request, Response};
use futures::{FutureExt, future::BoxFuture};
use tonic::body::Body;
use tonic::transport::{Channel, Error};
use tower::Service;

use crate::canceller::Canceller;

/// The methods that a cached pass may call. `Alarm` can also disarm, but only an action does that.
const READS: [&str; 9] = [
    "Alarm",
    "AuthStatus",
    "Authenticate",
    "MemberList",
    "MirrorStatus",
    "RoleGet",
    "RoleList",
    "Status",
    "UserGet",
];

#[derive(Clone, Debug)]
pub(super) struct Connection {
    channel: Channel,
    cached_pass: Option<Canceller>,
}

impl Connection {
    pub(super) fn new(channel: Channel) -> Self {
        Self {
            channel,
            cached_pass: None,
        }
    }

    pub(super) fn for_cached_pass(&self, canceller: &Canceller) -> Self {
        Self {
            channel: self.channel.clone(),
            cached_pass: Some(canceller.clone()),
        }
    }
}

impl Service<Request<Body>> for Connection {
    type Response = Response<Body>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<Response<Body>, Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        self.channel.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let method = request.uri().path().rsplit('/').next();
        let is_read = method.is_some_and(|method| READS.contains(&method));

        match self.cached_pass.clone() {
            Some(canceller) if !is_read => async move { canceller.cancel().await }.boxed(),
            _ => self.channel.call(request).boxed(),
        }
    }
}
