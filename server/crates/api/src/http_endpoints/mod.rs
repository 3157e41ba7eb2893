//! A member's plain HTTP endpoints: health, metrics, debugging, version, web UI data and etcd's
//! peer endpoints.

mod debug;
mod health;
mod metrics;
mod ui_data;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::{Method, Request, StatusCode, header};
use metastore_grpc::http_response::{
    HttpResponse, PLAIN_TEXT, error, method_not_allowed, not_found, text,
};
use metastore_member::Member;
use metastore_proto::version;
use metastore_telemetry::timestamp::timestamp;
use serde::{Deserialize, Serialize};

use crate::policy::{Callers, Flags, credentials};

/// The version endpoint, on client and peer ports.
pub const VERSION_PATH: &str = "/version";
/// Path on a peer port that shows whether the cluster is being downgraded.
pub const DOWNGRADE_ENABLED_PATH: &str = "/downgrade/enabled";
/// The member list endpoint on peer ports.
pub const MEMBERS_PATH: &str = "/members";
/// Peer response header that carries the cluster id.
pub const CLUSTER_ID_HEADER: &str = "x-etcd-cluster-id";
/// Path on a peer port that reports whether the leader can replace a member's damaged files.
pub const REPAIR_SOURCE_PATH: &str = "/repair/source";
/// Request header that asks for a linearizable read of [`MEMBERS_PATH`].
pub const LINEARIZABLE_HEADER: &str = "x-metastore-linearizable";
/// Response header that is set if the linearizable read failed, so that the list may be out of
/// date.
pub const STALE_READ_HEADER: &str = "x-metastore-stale-read";
/// How long the linearizable read of the member list may take. A joining member waits five seconds
/// for the response.
const MEMBERS_READ_TIMEOUT: Duration = Duration::from_secs(3);
const SERVER_VERSION_HEADER: &str = "x-server-version";

/// A member as listed by `/members` on the peer port, in etcd's format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpMember {
    /// Member id.
    pub id: u64,
    /// Peer URLs.
    #[serde(rename = "peerURLs", default)]
    pub peer_urls: Vec<String>,
    /// Whether the member is a learner.
    #[serde(
        rename = "isLearner",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub is_learner: bool,
    /// Name; empty before the member has started.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Client URLs; empty before the member has started.
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

/// The handler of an HTTP route. [`ROUTES`](crate::routes::ROUTES) has the paths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant is named after its path")]
pub enum Endpoint {
    Health,
    Metrics,
    Version,
    Variables,
    Profiles,
    Recent,
    Prefixes,
    Names,
    Deletion,
    History,
    Members,
    DowngradeEnabled,
    RepairSource,
    Probing,
}

/// A member's HTTP endpoints.
#[derive(Clone)]
pub struct HttpEndpoints {
    member: Arc<Member>,
    pub(crate) flags: Flags,
}

impl HttpEndpoints {
    /// Creates the endpoints of `member`.
    pub const fn new(member: Arc<Member>, flags: Flags) -> Self {
        Self { member, flags }
    }

    /// Returns the error response if the client is not among `callers`.
    pub async fn rejection(&self, callers: Callers, request: &Request<()>) -> Option<HttpResponse> {
        let credentials = credentials(request.headers(), request.extensions());
        let admitted = callers.admit(&self.member.keyspace, &credentials).await;
        admitted
            .err()
            .map(|error| ui_data::respond(Err(error.into())))
    }

    /// Handles a request that [`HttpEndpoints::rejection`] has let through.
    pub async fn handle(&self, endpoint: Endpoint, request: &Request<()>) -> HttpResponse {
        let member = &self.member;
        match endpoint {
            Endpoint::Health => health::handle(member, request)
                .await
                .unwrap_or_else(not_found),
            Endpoint::Metrics => metrics::handle(Arc::clone(member)).await,
            Endpoint::Profiles => debug::profile(request).await,
            Endpoint::Probing => {
                let body = format!(r#"{{"OK":true,"Now":"{}"}}"#, timestamp(SystemTime::now()));
                text(StatusCode::OK, PLAIN_TEXT, body + "\n")
            }

            Endpoint::Recent
            | Endpoint::Prefixes
            | Endpoint::Names
            | Endpoint::Deletion
            | Endpoint::History
                if request.method() != Method::POST =>
            {
                method_not_allowed("POST")
            }
            Endpoint::Recent => ui_data::respond(ui_data::recent(member, request).await),
            Endpoint::Prefixes => ui_data::respond(ui_data::browse(member, request, true).await),
            Endpoint::Names => ui_data::respond(ui_data::browse(member, request, false).await),
            Endpoint::Deletion => ui_data::respond(ui_data::deletion(member, request).await),
            Endpoint::History => ui_data::respond(ui_data::history(member, request).await),

            _ if request.method() != Method::GET => method_not_allowed("GET"),
            Endpoint::Version => self.version(),
            Endpoint::Variables => debug::variables(member),
            Endpoint::DowngradeEnabled => self.downgrade_enabled(),
            Endpoint::Members if request.headers().contains_key(LINEARIZABLE_HEADER) => {
                self.linearizable_members().await
            }
            Endpoint::Members => self.members(),
            Endpoint::RepairSource => {
                let leader = member.find_repair_source().await;
                text(
                    StatusCode::OK,
                    "application/json",
                    serde_json::json!(leader).to_string(),
                )
            }
        }
    }

    /// Adds the headers that every response on a peer port has.
    pub fn with_peer_headers(&self, mut response: HttpResponse) -> HttpResponse {
        let headers = response.headers_mut();
        if let Ok(id) = format!("{:x}", self.member.keyspace.cluster_id()).parse() {
            headers.insert(CLUSTER_ID_HEADER, id);
        }
        headers.insert(
            SERVER_VERSION_HEADER,
            header::HeaderValue::from_static(version::ETCD_VERSION),
        );
        response
    }

    fn version(&self) -> HttpResponse {
        let member_list = self.member.member_list.current();
        let cluster = member_list
            .cluster_version
            .as_deref()
            .unwrap_or("not_decided");
        let body = format!(
            r#"{{"etcdserver":"{}","etcdcluster":"{cluster}","storage":"{}"}}"#,
            version::ETCD_VERSION,
            member_list
                .storage_version()
                .map_or_else(|| "unknown".to_owned(), |version| version.to_string())
        );
        text(StatusCode::OK, "application/json", body)
    }

    /// Responds from local state. etcd does a linearizable read first, which times out while a
    /// second member is joining, because the cluster has no quorum until that member has
    /// started.
    fn downgrade_enabled(&self) -> HttpResponse {
        let member_list = self.member.member_list.current();
        let enabled = member_list.downgrade_target.is_some().to_string();
        text(StatusCode::OK, "text/plain", enabled)
    }

    async fn linearizable_members(&self) -> HttpResponse {
        // A new cluster has no quorum until the members that send this request have started.
        let is_formed = !self.member.member_list.current().members.is_empty();
        let read = self.member.replication.catch_up_with_leader();
        let is_current = is_formed
            && matches!(
                tokio::time::timeout(MEMBERS_READ_TIMEOUT, read).await,
                Ok(Ok(()))
            );

        let mut response = self.members();
        if !is_current {
            let value = header::HeaderValue::from_static("true");
            response.headers_mut().insert(STALE_READ_HEADER, value);
        }
        response
    }

    fn members(&self) -> HttpResponse {
        let members: Vec<HttpMember> = self
            .member
            .member_list
            .list()
            .into_iter()
            .map(|member| HttpMember {
                id: member.id,
                peer_urls: member.peer_urls,
                is_learner: member.is_learner,
                name: member.name,
                client_urls: member.client_urls,
            })
            .collect();
        match serde_json::to_string(&members) {
            Ok(body) => text(StatusCode::OK, "application/json", body + "\n"),
            Err(cause) => error(StatusCode::INTERNAL_SERVER_ERROR, &cause.to_string()),
        }
    }
}
