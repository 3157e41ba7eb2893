//! With the same flags, nobody can read or change more on MetaStore than on etcd.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

mod proxies;
mod samples;
mod walk;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metastore_grpc::in_process::{Responses, one_message};
use metastore_grpc::{ResponseBody, Rpc, rpc};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::certificates::{CertPair, TestCa, client_config, request};
use metastore_tests::member::free_port;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Client, Member, MemberBuilder};
use prost::Message;
use rustls::ClientConfig;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::Status;
use tower::ServiceExt;

use crate::gateway::with_test_timeout;
use crate::support::{grant, start_with_flags};

/// The password of every user.
pub const PASSWORD: &str = "hunter2-password";
const SECRET_VALUE: &str = "classified!!";
const SECRET_VALUE_BASE64: &str = "Y2xhc3NpZmllZCEh";
/// The name of a key under `secret/` that no request mentions.
const SECRET_NAME: &str = "hidden-name";
const LEASE: i64 = 7;

/// Returns the first response message of a call, or nothing if it ends without one.
pub async fn call(
    client: &Client,
    rpc: &Rpc,
    token: Option<&str>,
    body: tonic::body::Body,
) -> Result<Bytes, Status> {
    let mut request = http::Request::post(rpc.path()).header("content-type", "application/grpc");
    if let Some(token) = token {
        request = request.header("token", token);
    }

    let response = client
        .channel
        .clone()
        .oneshot(request.body(body).unwrap())
        .await;
    let response = response.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut responses = Responses::new(response.map(ResponseBody::streaming));
    responses
        .next_message()
        .await
        .unwrap_or_else(|| Ok(Bytes::new()))
}

/// Adds the users `root` and `nobody`, who has no role, and enables authentication.
pub async fn enable_authentication(client: &Client) {
    for name in ["root", "nobody"] {
        let name = name.into();
        let password = PASSWORD.into();
        let user = pb::AuthUserAddRequest {
            name,
            password,
            ..Default::default()
        };
        call(client, &rpc::USER_ADD, None, one_message(&user))
            .await
            .unwrap();
    }

    let role = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    call(client, &rpc::USER_GRANT_ROLE, None, one_message(&role))
        .await
        .unwrap();
    call(client, &rpc::AUTH_ENABLE, None, one_message(&()))
        .await
        .unwrap();
}

pub async fn log_in(client: &Client, name: &str) -> String {
    let login = pb::AuthenticateRequest {
        name: name.into(),
        password: PASSWORD.into(),
    };
    let response = call(client, &rpc::AUTHENTICATE, None, one_message(&login))
        .await
        .unwrap();
    pb::AuthenticateResponse::decode(response).unwrap().token
}

async fn store_secrets(client: &Client) {
    grant(client, LEASE, 3600).await;
    for name in ["known", SECRET_NAME] {
        let key = format!("secret/{name}").into();
        let value = SECRET_VALUE.into();
        let put = pb::PutRequest {
            key,
            value,
            lease: LEASE,
            ..Default::default()
        };
        client.kv.clone().put(put).await.unwrap();
    }
}

fn reveals_secret(response: &str) -> bool {
    [SECRET_VALUE, SECRET_VALUE_BASE64, SECRET_NAME]
        .iter()
        .any(|secret| response.contains(secret))
}

/// A CA, and a client port that requires its certificates.
pub struct MutualTls {
    directory: TempDir,
    ca: TestCa,
    pub address: String,
}

impl MutualTls {
    pub fn new() -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        Self {
            directory: tempfile::tempdir().unwrap(),
            ca: TestCa::new("test CA"),
            address,
        }
    }

    fn issue(&self, name: &str) -> CertPair {
        self.ca.issue(self.directory.path(), name, request(name))
    }

    /// Adds the port to a member, which keeps its plaintext port.
    pub fn add_to(&self, builder: MemberBuilder) -> MemberBuilder {
        let server = self.issue("server");
        let ca = self.directory.path().join("ca.pem");
        let urls = format!(
            "http://{},https://{}",
            builder.client_address(),
            self.address
        );
        builder.flags(&[
            format!("--listen-client-urls={urls}"),
            format!("--cert-file={}", server.cert.display()),
            format!("--key-file={}", server.key.display()),
            format!("--trusted-ca-file={}", self.ca.write(&ca).display()),
            "--client-cert-auth".to_owned(),
            "--bcrypt-cost=4".to_owned(),
        ])
    }

    pub fn config(&self, name: &str) -> Arc<ClientConfig> {
        client_config(&[self.ca.pem()], Some(&self.issue(name)))
    }
}

/// Returns the raw response, or the beginning of one that is a stream. Empty if there is none.
pub async fn send(address: &str, tls: Option<&Arc<ClientConfig>>, request: &HttpRequest) -> String {
    async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &[u8]) -> Vec<u8> {
        let mut response = Vec::new();
        // A TLS stream may keep what it could not write at once.
        let is_sent = stream.write_all(request).await.is_ok() && stream.flush().await.is_ok();
        if is_sent && stream.read_buf(&mut response).await.is_ok() {
            let rest = stream.read_to_end(&mut response);
            let _ = tokio::time::timeout(Duration::from_secs(1), rest).await;
        }
        response
    }

    let bytes = [request.head(address).as_bytes(), &request.body].concat();
    let stream = TcpStream::connect(address).await.unwrap();
    let response = match tls {
        None => exchange(stream, &bytes).await,
        Some(config) => {
            let mut config = ClientConfig::clone(config);
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
            match connector
                .connect("127.0.0.1".try_into().unwrap(), stream)
                .await
            {
                Ok(stream) => exchange(stream, &bytes).await,
                Err(_) => Vec::new(),
            }
        }
    };
    String::from_utf8_lossy(&response).into_owned()
}

fn range_request() -> HttpRequest {
    HttpRequest::new("POST", "/v3/kv/range").body(samples::JSON_RANGE)
}

async fn start_with_secrets(flags: &[&str]) -> Member {
    let member = start_with_flags(Binary::MetaStore, flags).await;
    store_secrets(&member.client()).await;
    member
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_a_foreign_page_can_neither_read_nor_write() {
    with_test_timeout(async {
        let member = start_with_secrets(&["--enable-http-api"]).await;
        let address = member.address();
        let delete = HttpRequest::new("POST", "/v3/kv/deleterange").body(samples::JSON_RANGE);
        let reads = ["/kv/secret/known", "/kv?prefix="];
        let names = HttpRequest::new("POST", "/v3/kv/range?view=names");
        let reads = reads.map(|path| HttpRequest::new("GET", path));

        for request in reads.iter().chain(&[range_request(), delete, names]) {
            let foreign = request.clone().header("Origin", "http://evil.example");
            let response = foreign.send(&address).await;
            assert_eq!(response.status, 403, "{}", request.target);
            assert_eq!(response.header("access-control-allow-origin"), None);

            // After DNS rebinding, the page has the member's origin, and omits it from a GET.
            let mut rebound = request.clone().header("Host", "evil.example:2379");
            rebound = match request.method.as_str() {
                "GET" => rebound.header("Accept-Language", "en"),
                _ => rebound.header("Origin", "http://evil.example:2379"),
            };
            assert_eq!(
                rebound.send(&address).await.status,
                421,
                "{}",
                request.target
            );
        }

        // An <object> or a frame sends no Origin.
        for (name, value) in [
            ("Sec-Fetch-Site", "cross-site"),
            ("Upgrade-Insecure-Requests", "1"),
        ] {
            assert_eq!(
                reads[0]
                    .clone()
                    .header(name, value)
                    .send(&address)
                    .await
                    .status,
                403
            );
            let link = HttpRequest::new("GET", "/ui/").header(name, value);
            assert_eq!(link.send(&address).await.status, 200);
        }

        let own_page = range_request().header("Origin", &format!("http://{address}"));
        let program = range_request().header("Host", "etcd.example.com:2379");
        for request in [own_page, program] {
            assert!(reveals_secret(&request.send(&address).await.text()));
        }
    })
    .await;
}

/// A proxy may allow a request because of its body.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_does_not_override_the_body_of_a_range() {
    with_test_timeout(async {
        let member = start_with_secrets(&[]).await;
        let names = HttpRequest::new("POST", "/v3/kv/range?view=names");
        assert!(reveals_secret(&names.send(&member.address()).await.text()));

        let response = names
            .body(r#"{"key":"YQ=="}"#)
            .send(&member.address())
            .await;
        assert!(
            response.status == 200 && !reveals_secret(&response.text()),
            "{response:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wildcards_let_every_page_in_as_etcd_does() {
    with_test_timeout(async {
        let member = start_with_secrets(&["--cors=*", "--host-whitelist=*"]).await;
        let request = range_request().header("Origin", "http://a.example");
        let response = request
            .header("Host", "b.example")
            .send(&member.address())
            .await;
        assert!(reveals_secret(&response.text()));
        assert_eq!(response.header("access-control-allow-origin"), Some("*"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_page_cannot_use_a_browsers_certificate() {
    with_test_timeout(async {
        let tls = MutualTls::new();
        let member = tls
            .add_to(MemberBuilder::new(Binary::MetaStore))
            .flags(&["--cors=*", "--enable-http-api", "--enable-http-cert-auth"])
            .start()
            .await;
        store_secrets(&member.client()).await;
        enable_authentication(&member.client()).await;
        let root = tls.config("root");
        let nobody = tls.config("nobody");
        let from_ui = range_request().header("Origin", &format!("https://{}", tls.address));

        assert!(reveals_secret(
            &send(&tls.address, Some(&root), &from_ui).await
        ));
        assert!(
            send(&tls.address, Some(&nobody), &from_ui)
                .await
                .contains("permission denied")
        );
        let token = log_in(&member.client(), "root").await;
        let logged_in = from_ui.header("Authorization", &token);
        assert!(reveals_secret(
            &send(&tls.address, Some(&nobody), &logged_in).await
        ));

        let foreign = |request: HttpRequest| request.header("Origin", "https://evil.example");
        for (request, error) in [
            (foreign(range_request()), "CommonName of client"),
            (
                foreign(HttpRequest::new("GET", "/kv/secret/known")),
                "user name is empty",
            ),
        ] {
            let response = send(&tls.address, Some(&root), &request).await;
            assert!(response.contains(error), "{response}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_anonymous_put_cannot_raise_the_nospace_alarm() {
    with_test_timeout(async {
        let flags = ["--quota-backend-bytes=500000", "--bcrypt-cost=4"];
        let member = start_with_flags(Binary::MetaStore, &flags).await;
        let client = member.client();
        enable_authentication(&client).await;

        let error = client.put("key", vec![0; 1_000_000]).await.unwrap_err();
        assert_eq!(error.message(), "etcdserver: user name is empty");

        let token = log_in(&client, "root").await;
        let put = pb::PutRequest {
            key: "key".into(),
            ..Default::default()
        };
        call(&client, &rpc::PUT, Some(&token), one_message(&put))
            .await
            .unwrap();
    })
    .await;
}
