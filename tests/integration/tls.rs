//! Client and peer TLS, and listeners, tested with real processes, etcd's own clients and test CAs.
//!
//! `METASTORE_TEST_SUBJECT=etcd` runs these against real etcd, to validate the tests.

#![allow(missing_docs, clippy::unwrap_used)]

mod authentication;
mod credentials;
mod discovery;
mod expiry;
mod guide;
mod listeners;
mod openssl;
mod peers;
mod start;
mod x509;

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use metastore_tests::binaries::{server_under_test, tool};
use metastore_tests::certificates::{CertPair, TestCa, client_config, replace, request};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually, scaled_timeout};
use tempfile::TempDir;

use crate::support::{ensure, wait_for_log};

/// A generous timeout for operations that normally take milliseconds.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for external commands, in seconds.
const COMMAND_TIMEOUT: &str = "30";
const CLIENT_REJECTED: &str = "rejected connection on client endpoint";

/// A directory with a CA and a server certificate.
struct Certificates {
    dir: TempDir,
    issuer: TestCa,
    ca: PathBuf,
    server: CertPair,
}

impl Certificates {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issuer = TestCa::new("test CA");
        let ca = issuer.write(&dir.path().join("ca.pem"));
        let server = issuer.issue(dir.path(), "server", request("server"));
        Self {
            dir,
            issuer,
            ca,
            server,
        }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Issues a client certificate.
    fn client(&self, name: &str) -> CertPair {
        self.issuer.issue(self.path(), name, request(name))
    }

    /// Configures a member with client TLS.
    fn member(&self) -> MemberBuilder {
        MemberBuilder::new(server_under_test())
            .client_tls()
            .flag(format!("--cert-file={}", self.server.cert.display()))
            .flag(format!("--key-file={}", self.server.key.display()))
    }

    /// Adds peer TLS with this certificate to a member.
    fn with_peer_tls(&self, builder: MemberBuilder, pair: &CertPair) -> MemberBuilder {
        builder
            .peer_tls()
            .flag(format!("--peer-cert-file={}", pair.cert.display()))
            .flag(format!("--peer-key-file={}", pair.key.display()))
            .flag(format!("--peer-trusted-ca-file={}", self.ca.display()))
    }

    /// Issues a certificate for these hosts.
    fn for_hosts(&self, name: &str, hosts: &[&str]) -> CertPair {
        self.issuer
            .issue(self.path(), name, request(name).hosts(hosts))
    }

    /// Configures a member with mutual TLS for clients.
    fn mtls_member(&self) -> MemberBuilder {
        self.member()
            .flag("--client-cert-auth")
            .flag(format!("--trusted-ca-file={}", self.ca.display()))
    }
}

/// Runs a command to completion, with a timeout.
fn run(binary: &Path, arguments: &[String]) -> Output {
    Command::new("timeout")
        .arg(COMMAND_TIMEOUT)
        .arg(binary)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

fn combined_output(output: &Output) -> String {
    format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    )
}

fn etcdctl(endpoint: &str, ca: Option<&Path>, identity: Option<&CertPair>, line: &str) -> Output {
    let mut arguments = vec![
        format!("--endpoints={endpoint}"),
        "--command-timeout=4s".into(),
        "--dial-timeout=4s".into(),
    ];
    if let Some(ca) = ca {
        arguments.push(format!("--cacert={}", ca.display()));
    }
    if let Some(pair) = identity {
        arguments.push(format!("--cert={}", pair.cert.display()));
        arguments.push(format!("--key={}", pair.key.display()));
    }
    arguments.extend(line.split(' ').map(str::to_owned));
    run(&tool("etcdctl"), &arguments)
}

#[track_caller]
fn assert_ok(output: &Output) {
    assert!(output.status.success(), "{}", combined_output(output));
}

/// Sends an HTTP/1.1 GET, over TLS if a configuration is given. Returns the raw response.
async fn http_get(address: &str, path: &str, tls: Option<Arc<rustls::ClientConfig>>) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    send_http(address, &request, tls).await
}

async fn send_http(address: &str, request: &str, tls: Option<Arc<rustls::ClientConfig>>) -> String {
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

    async fn exchange<S: AsyncRead + AsyncWrite + Unpin>(
        mut stream: S,
        request: &str,
    ) -> std::io::Result<String> {
        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::new();
        // Some servers close the connection without a TLS close_notify.
        let _ = stream.read_to_end(&mut response).await;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }

    let attempt = async {
        let stream = tokio::net::TcpStream::connect(address).await?;
        match tls {
            None => exchange(stream, request).await,
            Some(config) => {
                let mut config = (*config).clone();
                config.alpn_protocols = vec![b"http/1.1".to_vec()];
                let name = "127.0.0.1".try_into().unwrap();
                let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
                exchange(connector.connect(name, stream).await?, request).await
            }
        }
    };

    match tokio::time::timeout(scaled_timeout(TIMEOUT), attempt).await {
        Ok(Ok(response)) => response,
        Ok(Err(error)) => format!("error: {error}"),
        Err(_) => "error: no response".to_owned(),
    }
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn only_clients_with_a_valid_certificate_are_served() {
    let certificates = Certificates::new();
    let dir = certificates.path();
    let crl = dir.join("revoked.crl");
    replace(&crl, &certificates.issuer.crl(&[0x1234]));
    let member = certificates
        .mtls_member()
        .flag(format!("--client-crl-file={}", crl.display()))
        .start()
        .await;
    wait_for_log(&member, &["serving client traffic securely", "grpc+http"]).await;
    let endpoint = member.endpoint();
    let ca = certificates.ca.as_path();
    let valid_cert = certificates.client("alice");

    assert_ok(&etcdctl(
        &endpoint,
        Some(ca),
        Some(&valid_cert),
        "put colour blue",
    ));
    let output = etcdctl(&endpoint, Some(ca), Some(&valid_cert), "get colour");
    assert_eq!(combined_output(&output), "colour\nblue\n");

    let untrusted_ca = TestCa::new("untrusted CA");
    let untrusted_cert = untrusted_ca.issue(dir, "unknown", request("eve"));
    let expired = certificates
        .issuer
        .issue(dir, "expired", request("old").expired());
    let revoked = certificates
        .issuer
        .issue(dir, "revoked", request("lost").serial(0x1234));
    let wrong_usage =
        certificates
            .issuer
            .issue(dir, "wrong-use", request("server").server_auth_only());
    for (identity, reason) in [
        (None, "tls: client didn't provide a certificate"),
        (Some(&untrusted_cert), "signed by unknown authority"),
        (
            Some(&expired),
            "certificate has expired or is not yet valid",
        ),
        (
            Some(&wrong_usage),
            "certificate specifies an incompatible key usage",
        ),
        (Some(&revoked), "transport: certificate serial 1234 revoked"),
    ] {
        let failure = etcdctl(&endpoint, Some(ca), identity, "get colour");
        assert!(
            !failure.status.success(),
            "{reason}: {}",
            combined_output(&failure)
        );
        wait_for_log(&member, &[CLIENT_REJECTED, "remote-addr", reason]).await;
    }

    // The client rejects a server certificate that its CA has not signed.
    let other_ca = untrusted_ca.write(&dir.join("other-ca.pem"));
    let failure = etcdctl(&endpoint, Some(&other_ca), Some(&valid_cert), "get colour");
    assert!(!failure.status.success());
    // Plaintext on a TLS port.
    let plaintext_url = format!("http://{}", member.address());
    assert!(
        !etcdctl(&plaintext_url, None, None, "get colour")
            .status
            .success()
    );
    wait_for_log(
        &member,
        &[
            CLIENT_REJECTED,
            "tls: first record does not look like a TLS handshake",
        ],
    )
    .await;

    // The CRL is reloaded, so both new and withdrawn revocations take effect.
    let serial = 0x77;
    let revoked_later = certificates
        .issuer
        .issue(dir, "later", request("later").serial(serial));
    assert_ok(&etcdctl(
        &endpoint,
        Some(ca),
        Some(&revoked_later),
        "get colour",
    ));
    replace(&crl, &certificates.issuer.crl(&[serial]));
    let failure = etcdctl(&endpoint, Some(ca), Some(&revoked_later), "get colour");
    assert!(!failure.status.success());
    assert_ok(&etcdctl(&endpoint, Some(ca), Some(&revoked), "get colour"));

    // PEM after a description, as `openssl crl -text` writes it.
    let der = dir.join("revoked.der");
    replace(&der, &certificates.issuer.crl(&[0x1234]));
    let mut openssl = Command::new("openssl");
    openssl
        .args(["crl", "-text", "-inform", "DER", "-in"])
        .arg(&der);
    replace(&crl, &openssl.output().unwrap().stdout);
    let failure = etcdctl(&endpoint, Some(ca), Some(&revoked), "get colour");
    assert!(!failure.status.success());

    // A broken or missing CRL may have been meant to revoke any certificate.
    let is_served = || {
        let output = etcdctl(&endpoint, Some(ca), Some(&valid_cert), "get colour");
        output.status.success()
    };
    replace(&crl, b"not a CRL");
    assert!(!is_served());
    std::fs::remove_file(&crl).unwrap();
    assert!(!is_served());
    replace(&crl, &certificates.issuer.crl(&[0x1234]));
    assert!(is_served());

    // The same port also serves HTTP/1.1 to a verified client.
    let tls = client_config(&[certificates.issuer.pem()], Some(&valid_cert));
    let version = http_get(&member.address(), "/version", Some(tls)).await;
    assert!(version.contains("\"etcdserver\""), "{version}");
}

/// Returns the error that the client sees when a TLS 1.3 handshake with this configuration fails.
async fn handshake_error(address: &str, config: Arc<rustls::ClientConfig>) -> String {
    use tokio::io::AsyncReadExt;
    let attempt = async {
        let stream = tokio::net::TcpStream::connect(address).await?;
        let name = "127.0.0.1".try_into().unwrap();
        let mut stream = tokio_rustls::TlsConnector::from(config)
            .connect(name, stream)
            .await?;
        // In TLS 1.3, the server's alert arrives only after the client has finished its handshake.
        stream.read_u8().await
    };
    match tokio::time::timeout(scaled_timeout(TIMEOUT), attempt).await {
        Ok(Ok(byte)) => format!("served, {byte}"),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "no response".to_owned(),
    }
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn tls_alerts_match_etcd() {
    let certificates = Certificates::new();
    let dir = certificates.path();
    let issue = |issuer: &TestCa, name, request| issuer.issue(dir, name, request);
    let trusted_ca = &certificates.issuer;
    let clients = [
        ("none", None),
        (
            "unknown CA",
            Some(issue(
                &TestCa::new("untrusted CA"),
                "unknown",
                request("eve"),
            )),
        ),
        (
            "different CA with the same name",
            Some(issue(&TestCa::new("test CA"), "same-name", request("eve"))),
        ),
        (
            "expired",
            Some(issue(trusted_ca, "expired", request("old").expired())),
        ),
        (
            "valid only for servers",
            Some(issue(
                trusted_ca,
                "wrong-use",
                request("server").server_auth_only(),
            )),
        ),
    ];

    let mut transcripts = Vec::new();
    for binary in [Binary::Etcd, server_under_test()] {
        let member = certificates.mtls_member().binary(binary).start().await;
        let mut alerts = Vec::new();
        for (name, pair) in &clients {
            let config = client_config(&[trusted_ca.pem()], pair.as_ref());
            alerts.push((name, handshake_error(&member.address(), config).await));
        }
        transcripts.push(alerts);
    }

    assert_eq!(transcripts[1], transcripts[0], "(left: ours, right: etcd)");
    assert!(
        transcripts[0]
            .iter()
            .all(|(_, text)| text.contains("alert")),
        "{transcripts:?}"
    );
}

/// Returns whether the response to an HTTP/2 request over TLS has a `date` header.
async fn has_date_header(
    address: &str,
    config: &rustls::ClientConfig,
    request: http::Request<()>,
) -> bool {
    let mut config = config.clone();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let stream = connector.connect(name, stream).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    let connection = tokio::spawn(connection);
    let is_get = request.method() == http::Method::GET;
    let (response, mut body) = client.send_request(request, is_get).unwrap();
    if !is_get {
        // A framed Range request for the key `a`.
        let message = [0, 0, 0, 0, 3, 0x0a, 1, b'a'];
        body.send_data(message.to_vec().into(), true).unwrap();
    }
    let response = tokio::time::timeout(scaled_timeout(TIMEOUT), response)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(response.status(), 200);
    connection.abort();
    response.headers().contains_key("date")
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn only_non_grpc_responses_have_a_date_header() {
    let certificates = Certificates::new();
    let config = client_config(&[certificates.issuer.pem()], None);
    for binary in [Binary::Etcd, server_under_test()] {
        let member = certificates.member().binary(binary).start().await;
        let url = |path: &str| format!("https://{}{path}", member.address());
        let range = http::Request::post(url("/etcdserverpb.KV/Range"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let version = http::Request::get(url("/version"));
        for (request, expected) in [(range, false), (version, true)] {
            let has_date =
                has_date_header(&member.address(), &config, request.body(()).unwrap()).await;
            assert_eq!(has_date, expected, "{binary:?}");
        }
    }
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn client_cert_allowed_cn_is_enforced() {
    let certificates = Certificates::new();
    let member = certificates
        .mtls_member()
        .flag("--client-cert-allowed-cn=alice,bob")
        .start()
        .await;

    let ca = Some(certificates.ca.as_path());
    for (name, is_allowed) in [("bob", true), ("carol", false), ("bobby", false)] {
        let certificate = certificates
            .issuer
            .issue(certificates.path(), name, request(name));

        // A client whose first write hits the closed connection never reads the TLS alert, so
        // retry.
        let was_reset = |response: &Output| {
            let text = combined_output(response);
            text.contains("broken pipe") || text.contains("reset by peer")
        };
        let mut attempts = (0..10)
            .map(|_| etcdctl(&member.endpoint(), ca, Some(&certificate), "get a"))
            .skip_while(was_reset);
        let response = attempts.next().expect("one of ten clients reads the alert");

        assert_eq!(response.status.success(), is_allowed, "{name}");
        let has_alert = combined_output(&response).contains("remote error: tls: bad certificate");
        assert_ne!(
            has_alert,
            is_allowed,
            "{name}: {}",
            combined_output(&response)
        );
    }

    wait_for_log(
        &member,
        &[CLIENT_REJECTED, "client certificate authentication failed"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn an_empty_list_of_allowed_host_names_rejects_a_valid_certificate() {
    let certificates = Certificates::new();
    let builder = certificates.mtls_member();
    let member = builder
        .flag("--client-cert-allowed-hostname=")
        .start()
        .await;

    let client = certificates.for_hosts("client", &["a.example"]);
    let output = etcdctl(
        &member.endpoint(),
        Some(&certificates.ca),
        Some(&client),
        "get a",
    );
    assert!(!output.status.success());
    wait_for_log(&member, &["lists an empty name"]).await;
    wait_for_log(
        &member,
        &[CLIENT_REJECTED, "client certificate authentication failed"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn client_cert_allowed_hostname_is_enforced() {
    let certificates = Certificates::new();
    let member = certificates
        .mtls_member()
        .flag("--client-cert-allowed-hostname=a.example,b.example")
        .start()
        .await;
    let ca = Some(certificates.ca.as_path());
    let allowed = certificates.for_hosts("allowed", &["b.example"]);
    assert_ok(&etcdctl(&member.endpoint(), ca, Some(&allowed), "get a"));
    let disallowed = certificates.for_hosts("disallowed", &["c.example"]);
    let output = etcdctl(&member.endpoint(), ca, Some(&disallowed), "get a");
    assert!(!output.status.success());
    wait_for_log(
        &member,
        &[CLIENT_REJECTED, "client certificate authentication failed"],
    )
    .await;
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn clientv3_works_over_tls() {
    let certificates = Certificates::new();
    let member = certificates.mtls_member().start().await;
    let pair = certificates.client("checker");
    for command in ["kv", "session"] {
        let output = run(
            &tool("clientv3-check"),
            &[
                format!("-endpoints={}", member.endpoint()),
                format!("-cacert={}", certificates.ca.display()),
                format!("-cert={}", pair.cert.display()),
                format!("-key={}", pair.key.display()),
                command.to_owned(),
            ],
        );
        assert_ok(&output);
    }
}

/// Sends requests until stopped, both on new connections and on a long-lived one.
struct Load {
    stop: Arc<AtomicBool>,
    successes: Arc<AtomicU64>,
    task: tokio::task::JoinHandle<()>,
}

impl Load {
    fn start(
        address: String,
        tls_config: impl Fn() -> Arc<rustls::ClientConfig> + Send + 'static,
    ) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let successes = Arc::new(AtomicU64::new(0));
        let should_stop = Arc::clone(&stop);
        let count = Arc::clone(&successes);
        let task = tokio::spawn(async move {
            let long_lived = Client::tls(&address, tls_config());
            while !should_stop.load(Ordering::Relaxed) {
                let new_connection = Client::tls(&address, tls_config());
                for client in [&new_connection, &long_lived] {
                    client
                        .put("load", count.load(Ordering::Relaxed).to_string())
                        .await
                        .unwrap_or_else(|error| panic!("a request failed: {error:?}"));
                    count.fetch_add(1, Ordering::Relaxed);
                }
            }
        });
        Self {
            stop,
            successes,
            task,
        }
    }

    async fn wait_for_progress(&self) {
        let start = self.successes.load(Ordering::Relaxed);
        eventually("requests keep succeeding", TIMEOUT, || async {
            assert!(!self.task.is_finished(), "a request failed");
            ensure(
                self.successes.load(Ordering::Relaxed) > start + 10,
                "not yet",
            )
        })
        .await;
    }

    async fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.expect("every request succeeded");
    }
}

#[tokio::test]
async fn certificates_and_cas_rotate_under_load_without_failures() {
    let certificates = Certificates::new();
    let dir = certificates.path().to_owned();
    let old_ca = &certificates.issuer;
    let new_ca = TestCa::new("new CA");
    let old_client = certificates.client("old-client");
    let new_client = new_ca.issue(&dir, "new-client", request("new-client"));
    let member = certificates.mtls_member().start().await;

    // Selects the client certificate for new connections.
    let uses_new_cert = Arc::new(AtomicBool::new(false));
    let trusted_pems = [old_ca.pem().to_owned(), new_ca.pem().to_owned()];
    let tls_config = {
        let uses_new_cert = Arc::clone(&uses_new_cert);
        move || {
            let identity = if uses_new_cert.load(Ordering::Relaxed) {
                &new_client
            } else {
                &old_client
            };
            client_config(&[&trusted_pems[0], &trusted_pems[1]], Some(identity))
        }
    };
    let load = Load::start(member.address(), tls_config);
    load.wait_for_progress().await;

    // Renew the certificate with the same CA. Then rotate the CA in the usual order: trust both
    // CAs, reissue all certificates, trust only the new CA.
    old_ca.issue(&dir, "server", request("second"));
    load.wait_for_progress().await;
    replace(
        &certificates.ca,
        format!("{}{}", old_ca.pem(), new_ca.pem()).as_bytes(),
    );
    load.wait_for_progress().await;
    new_ca.issue(&dir, "server", request("third"));
    uses_new_cert.store(true, Ordering::Relaxed);
    load.wait_for_progress().await;
    replace(&certificates.ca, new_ca.pem().as_bytes());
    load.wait_for_progress().await;
    // With an invalid key file, the server keeps using the last valid pair.
    let key = std::fs::read(&certificates.server.key).unwrap();
    replace(&certificates.server.key, b"nonsense");
    load.wait_for_progress().await;
    replace(&certificates.server.key, &key);
    load.wait_for_progress().await;
    load.finish().await;

    // The old CA is no longer trusted.
    let old_client = CertPair {
        cert: dir.join("old-client.pem"),
        key: dir.join("old-client-key.pem"),
    };
    let config = client_config(&[new_ca.pem()], Some(&old_client));
    let result = Client::tls(&member.address(), config).put("a", "b").await;
    assert!(result.is_err());
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn the_example_runs_as_written() {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/tls.sh");
    let output = Command::new("timeout")
        .arg("90")
        .arg("bash")
        .arg(script)
        .env("METASTORE", server_under_test().path())
        .env("METASTORECTL", metastore_tests::binaries::metastorectl())
        .env("PORT", two_free_ports().to_string())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert_ok(&output);
    let text = combined_output(&output);
    assert!(text.contains(CLIENT_REJECTED), "{text}");
    assert!(text.contains(" to serial="), "{text}");
}

/// Returns the first of two consecutive free ports.
fn two_free_ports() -> u16 {
    loop {
        let (first, second) = (free_port(), free_port());
        if second == first + 1 {
            return first;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_datascale_reads_metrics_over_mutual_tls() {
    let certificates = Certificates::new();
    let member = certificates.mtls_member().start().await;
    let client = certificates.client("alice");
    // The check's 10,000 writes may outlast `COMMAND_TIMEOUT` on a busy machine.
    let output = Command::new("timeout")
        .arg("300")
        .arg(metastore_tests::binaries::metastorectl())
        .args([
            "check",
            "datascale",
            "--command-timeout=60s",
            "--dial-timeout=60s",
        ])
        .arg(format!("--endpoints={}", member.endpoint()))
        .arg(format!("--cacert={}", certificates.ca.display()))
        .arg(format!("--cert={}", client.cert.display()))
        .arg(format!("--key={}", client.key.display()))
        .output()
        .unwrap();
    assert_ok(&output);
}
