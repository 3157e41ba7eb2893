//! The types of the columns in the [route table](crate::routes), and the extraction of a request's
//! credentials.

use http::{Extensions, HeaderMap};
use metastore_grpc::Rpc;
use metastore_keyspace::Keyspace;
use metastore_keyspace::auth::Credentials;
use metastore_network::tls::PeerCertificate;
use metastore_proto::error_text::EtcdError;
use metastore_telemetry::audit::AuditLevel;

/// Metadata keys for the auth token, as sent by gRPC clients and through the JSON gateway.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];
/// Metadata key that marks requests from the JSON gateway. The gateway uses the server's
/// certificate, whose common name must not be taken for the client's.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// Where a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// gRPC on `--listen-client-urls`.
    Grpc,
    /// HTTP on `--listen-client-http-urls`, or without that flag on `--listen-client-urls`.
    Http,
    /// `--listen-metrics-urls`.
    Metrics,
    /// HTTP on `--listen-peer-urls`.
    Peer,
}

/// What enables a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flag {
    /// Nothing: the route is always served.
    Always,
    /// `--enable-grpc-gateway`.
    Gateway,
    /// `--enable-http-api`, and the gateway.
    HttpApi,
    /// `--enable-ui`, and the gateway.
    Ui,
    /// `--enable-pprof`.
    Pprof,
}

/// The values of the flags that enable routes.
#[derive(Clone, Copy, Debug)]
pub struct Flags {
    /// `--enable-grpc-gateway`.
    pub gateway: bool,
    /// `--enable-http-api`.
    pub http_api: bool,
    /// `--enable-ui`.
    pub ui: bool,
    /// `--enable-pprof`.
    pub pprof: bool,
}

impl Flags {
    /// Whether routes with this flag are served. In etcd, turning off the gateway makes keys
    /// unreachable over HTTP, so here it also turns off the plain HTTP API and the web UI.
    pub const fn enable(self, flag: Flag) -> bool {
        match flag {
            Flag::Always => true,
            Flag::Gateway => self.gateway,
            Flag::HttpApi => self.gateway && self.http_api,
            Flag::Ui => self.gateway && self.ui,
            Flag::Pprof => self.pprof,
        }
    }
}

/// Who may use a route while authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every client that can connect.
    Anyone,
    /// Authenticated clients.
    Users,
    /// Users with the role `root`.
    Admins,
    /// Clients that the rules of `metastore-auth` permit. The text describes them for
    /// `SECURITY.md`. These rules do not run before the handler, but when the request is served or
    /// applied, because they depend on its content or because etcd reports other errors first.
    Permitted(&'static str),
    /// Clients that may call the RPCs that the handler calls on their behalf.
    Delegated,
}

impl Callers {
    /// Checks the client's permission, if that can be done before the handler runs.
    pub(crate) async fn admit(
        self,
        keyspace: &Keyspace,
        credentials: &Credentials,
    ) -> Result<(), EtcdError> {
        match self {
            Self::Anyone | Self::Permitted(_) | Self::Delegated => Ok(()),
            Self::Users => keyspace.check_authenticated(credentials).await,
            Self::Admins => keyspace.check_admin(credentials).await,
        }
    }
}

/// The columns that apply to an RPC once it has been routed.
#[derive(Clone, Copy)]
pub struct RpcPolicy {
    pub rpc: &'static Rpc,
    pub callers: Callers,
    pub audit: Option<AuditLevel>,
}

/// Extracts a request's credentials. Does not allocate, except for a certificate without a common
/// name.
pub fn credentials(headers: &HeaderMap, extensions: &Extensions) -> Credentials {
    if let Some(token) = TOKEN_KEYS.iter().find_map(|key| headers.get(*key)) {
        return Credentials::Token(token.clone());
    }
    match extensions.get::<PeerCertificate>() {
        Some(certificate) if !headers.contains_key(GATEWAY_KEY) => {
            Credentials::CommonName(certificate.common_name.clone().unwrap_or_else(|| "".into()))
        }
        _ => Credentials::None,
    }
}
