//! `--experimental-enable-grpc-logging`: logs each request and response in the format of etcd's
//! proxy. Unlike etcd, it redacts values, passwords and tokens.

use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use http::Response;
use http_body::{Body as HttpBody, Frame};
use metastore_proto::descriptors;
use metastore_telemetry::log::{self, Level};
use prost_reflect::MethodDescriptor;
use serde_json::Value;
use tonic::body::Body;
use tonic::{Code, Status};

use metastore_gateway::json;
use metastore_grpc::counters::CODE_NAMES;
use metastore_grpc::frame::PREFIX_BYTES;

/// Removes and returns the first message of a copy of a body, or `None` if it is incomplete.
fn take_message(received: &mut BytesMut) -> Option<Bytes> {
    let [_, length @ ..] = received.first_chunk::<PREFIX_BYTES>()?;
    let end = PREFIX_BYTES + u32::from_be_bytes(*length) as usize;
    (received.len() >= end).then(|| received.split_to(end).freeze().split_off(PREFIX_BYTES))
}

/// Sender of a message.
#[derive(Clone, Copy)]
enum Side {
    Client,
    Cluster,
}

/// Fields that all log lines of a call share.
#[derive(Clone)]
pub struct CallLog {
    service: String,
    method: String,
    remote: Option<SocketAddr>,
    /// `None` if the service is not one of etcd's.
    descriptor: Option<MethodDescriptor>,
}

impl CallLog {
    /// Creates the logger for one call to the gRPC method at `path`.
    pub fn new(path: &str, remote: Option<SocketAddr>) -> Self {
        // A request like CONNECT has no path.
        let (service, method) = path
            .strip_prefix('/')
            .and_then(|path| path.split_once('/'))
            .unwrap_or_default();
        Self {
            service: service.to_owned(),
            method: method.to_owned(),
            remote,
            descriptor: descriptors::method(path),
        }
    }

    /// Wraps a request body to log its messages as they are read.
    pub fn request(&self, body: Body) -> Body {
        Body::new(LoggedBody::new(self.clone(), Side::Client, body))
    }

    /// Wraps a response to log its messages as they are sent.
    pub fn response(&self, response: Response<Body>) -> Response<Body> {
        if let Some(status) = Status::from_header_map(response.headers()) {
            self.log_error(&status);
        }
        response.map(|body| Body::new(LoggedBody::new(self.clone(), Side::Cluster, body)))
    }

    fn log_error(&self, status: &Status) {
        if status.code() == Code::Ok {
            return;
        }
        let code = CODE_NAMES[status.code() as usize];
        let error = format!("rpc error: code = {code} desc = {}", status.message());
        self.log_line(
            Side::Cluster,
            "",
            vec![("grpc.response.error", error.into())],
        );
    }

    fn log_message(&self, side: Side, message: Bytes) {
        let descriptor = self.descriptor.as_ref().map(|method| match side {
            Side::Client => method.input(),
            Side::Cluster => method.output(),
        });
        let decoded = descriptor.map(|descriptor| json::decode_for_log(message, &descriptor));
        match decoded {
            Some(Ok(json)) => self.log_line(side, &json, Vec::new()),
            Some(Err(error)) => {
                let error = format!("error when converting payload to logging json: {error}");
                self.log_line(side, "", vec![("msg.proto.error", error.into())]);
            }
            None => self.log_line(side, "", Vec::new()),
        }
    }

    fn log_line(&self, side: Side, content: &str, mut fields: Vec<(&str, Value)>) {
        let (text, content_field) = match side {
            Side::Client => (
                "received payload logged as grpc.request.content field",
                "grpc.request.content",
            ),
            Side::Cluster => (
                "returned response payload logged as grpc.response.content field",
                "grpc.response.content",
            ),
        };
        fields.extend([
            (content_field, content.into()),
            ("grpc.service", self.service.as_str().into()),
            ("grpc.method", self.method.as_str().into()),
        ]);
        if let Some(remote) = self.remote {
            fields.push(("peer.address", remote.to_string().into()));
        }
        log::record(Level::Info, log::here!(), text, &fields);
    }
}

struct LoggedBody {
    log: CallLog,
    side: Side,
    body: Body,
    /// The buffered start of the next message.
    buffer: BytesMut,
}

impl LoggedBody {
    fn new(log: CallLog, side: Side, body: Body) -> Self {
        Self {
            log,
            side,
            body,
            buffer: BytesMut::new(),
        }
    }

    fn feed(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
        while let Some(message) = take_message(&mut self.buffer) {
            self.log.log_message(self.side, message);
        }
    }
}

impl HttpBody for LoggedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            if let Some(data) = frame.data_ref() {
                this.feed(data);
            } else if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map) {
                this.log.log_error(&status);
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
