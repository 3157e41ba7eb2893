//! The web UI of members that require client certificates: directly, and through `metastorectl ui`.
//!
//! `make e2e SUITE=operator` tests `kubectl metastore ui`, which uses the same proxy.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::sync::Arc;

use fantoccini::Locator;
use metastore_tests::binaries::metastorectl;
use metastore_tests::certificates::{CertPair, TestCa, client_config, request};
use metastore_tests::raw_http::{HttpRequest, HttpResponse};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, with_test_timeout};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;

use super::{
    PAGE_TIMEOUT, Page, RECENT_PATH, TEST_TIMEOUT, enable_auth, run_browser_test, start_member,
};
use crate::support::{RunningCommand, retry};

/// A busy machine needs longer than the defaults.
const TIMEOUT_FLAGS: [&str; 2] = ["--dial-timeout=30s", "--command-timeout=60s"];
/// The operator's client certificate has no common name.
const NO_NAME: &str = "";
const CERTIFICATE_USERS: &[&str] = &["--enable-http-cert-auth"];
/// A request for the key `secret`, and its value `hidden` in base64.
const SECRET_KEY: &str = r#"{"key":"c2VjcmV0"}"#;
const SECRET_VALUE: &str = "aGlkZGVu";

/// A member that requires client certificates, as under kubeadm. It has the key `secret`.
struct SecureMember {
    member: Member,
    ca: TestCa,
    dir: TempDir,
}

impl SecureMember {
    async fn start(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ca = TestCa::new("etcd-ca");
        let ca_file = ca.write(&dir.path().join("ca.pem"));
        let server = ca.issue(dir.path(), "server", request("server"));
        let mut member = MemberBuilder::new(Binary::MetaStore)
            .client_tls()
            .flags(flags)
            .flag("--client-cert-auth")
            .flag(format!("--trusted-ca-file={}", ca_file.display()))
            .flag(format!("--cert-file={}", server.cert.display()))
            .flag(format!("--key-file={}", server.key.display()))
            .spawn();
        member.wait_for_ready_log().await;

        let secure = Self { member, ca, dir };
        secure.run_as_root("put secret hidden");
        secure
    }

    /// Also enables authentication, as in `examples/kubernetes/secure-cluster.yaml`. The user
    /// `guest` may read only `own/`.
    async fn start_with_users(flags: &[&str]) -> Self {
        let secure = Self::start(flags).await;
        for line in [
            "put own/key mine",
            "role add own",
            "role grant-permission own read --prefix own/",
            "user add guest:pass",
            "user grant-role guest own",
            "user add root:pass",
            "user grant-role root root",
            "auth enable",
        ] {
            secure.run_as_root(line);
        }
        secure
    }

    fn certificate(&self, common_name: &str) -> CertPair {
        self.ca.issue(
            self.dir.path(),
            &format!("client-{common_name}"),
            request(common_name).hosts(&[]),
        )
    }

    /// Returns `metastorectl` with a certificate that has this common name.
    fn command(&self, common_name: &str) -> Command {
        let pair = self.certificate(common_name);
        let mut command = plain_command(&self.member.endpoint());
        command.arg("--cacert").arg(self.dir.path().join("ca.pem"));
        command
            .arg("--cert")
            .arg(pair.cert)
            .arg("--key")
            .arg(pair.key);
        command
    }

    fn run_as_root(&self, line: &str) {
        let output = self.command("root").args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }

    /// Stands in for a certificate in the browser's own store: wraps the browser's connections in
    /// TLS with this certificate, and changes no byte of its requests. Returns the URL to open.
    async fn tunnel(&self, common_name: &str) -> String {
        let config = client_config(&[self.ca.pem()], Some(&self.certificate(common_name)));
        let mut config = Arc::unwrap_or_clone(config);
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        let connector = TlsConnector::from(Arc::new(config));
        let member = self.member.address();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut browser, _)) = listener.accept().await {
                let connector = connector.clone();
                let member = member.clone();
                tokio::spawn(async move {
                    let stream = TcpStream::connect(member).await?;
                    let name = "localhost".try_into().unwrap();
                    let mut stream = connector.connect(name, stream).await?;
                    tokio::io::copy_bidirectional(&mut browser, &mut stream).await
                });
            }
        });
        url
    }
}

fn plain_command(endpoints: &str) -> Command {
    let mut command = Command::new(metastorectl());
    command
        .args(TIMEOUT_FLAGS)
        .arg("--endpoints")
        .arg(endpoints);
    command
}

/// A running `metastorectl ui`.
struct Proxy {
    command: RunningCommand,
    /// `127.0.0.1:port`.
    address: String,
    secret: String,
}

impl Proxy {
    fn start(command: &mut Command) -> Self {
        Self::from_running(RunningCommand::start(command.args(["ui", "--no-browser"])))
    }

    fn from_running(command: RunningCommand) -> Self {
        let url = command.next_line();
        let parts: Vec<_> = url.split('/').collect();
        let ["http:", "", address, secret, "ui", ""] = parts[..] else {
            panic!("{url}")
        };
        Self {
            command,
            address: address.to_owned(),
            secret: secret.to_owned(),
        }
    }

    /// The URL without `/ui/`.
    fn base_url(&self) -> String {
        format!("http://{}/{}", self.address, self.secret)
    }

    fn request(&self, method: &str, path: &str) -> HttpRequest {
        HttpRequest::new(method, &format!("/{}{path}", self.secret))
    }

    async fn read_secret_key(&self) -> HttpResponse {
        self.request("POST", "/v3/kv/range")
            .body(SECRET_KEY)
            .send(&self.address)
            .await
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_proxy_opens_the_browser_with_the_certificates_of_kubeadm() {
    run_browser_test(TEST_TIMEOUT, async {
        let secure = SecureMember::start(&[]).await;
        let bin = tempfile::tempdir().unwrap();
        let opener = bin.path().join("xdg-open");
        // Another thread's fork could keep a script open for writing, so let `install` write it.
        std::fs::write(
            bin.path().join("script"),
            "#!/bin/sh\necho \"$@\" >\"$0.arguments\"\n",
        )
        .unwrap();
        let install = Command::new("install")
            .arg(bin.path().join("script"))
            .arg(&opener)
            .status();
        assert!(install.unwrap().success());
        let mut command = secure.command("kube-etcd-healthcheck-client");
        command
            .arg("ui")
            .env("PATH", bin.path())
            .env("DISPLAY", ":0");
        let mut proxy = Proxy::from_running(RunningCommand::start(&mut command));

        // Other users can read the opener's arguments, but not the file.
        let file = retry("the browser is opened", PAGE_TIMEOUT, || async {
            let line = std::fs::read_to_string(opener.with_extension("arguments"));
            line.unwrap_or_default()
                .strip_suffix('\n')
                .map(PathBuf::from)
                .ok_or("not yet")
        })
        .await;
        assert!(!file.to_str().unwrap().contains(&proxy.secret));
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);

        let page = Page::open(&proxy.base_url()).await;
        page.client
            .goto(&format!("file://{}", file.display()))
            .await
            .unwrap();
        page.wait_for_element("section.verdict").await;
        page.wait_for_text("All is well.").await;
        page.visit_all_views().await;
        assert!(!page.text().await.contains("Log in"));

        page.navigate("#/keys?key=secret&show=edit").await;
        page.fill("textarea", "edited").await;
        page.click("Save").await;
        page.wait_for_text("version 2").await;
        secure.run_as_root("put secret watched");
        page.wait_for_text("watched").await;

        page.click("Maintenance").await;
        page.click("Download …").await;
        page.submit(&[]).await;
        page.wait_for_text("Download a snapshot: done").await;
        page.close().await;

        proxy.command.interrupt();
        assert_eq!(proxy.command.exit_code().await, Some(0));
        assert!(!file.exists());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_proxy_works_with_a_certificate_and_a_password() {
    run_browser_test(TEST_TIMEOUT, async {
        let secure = SecureMember::start_with_users(&[]).await;
        let proxy = Proxy::start(secure.command(NO_NAME).env("ETCDCTL_USER", "root:pass"));
        let page = Page::open(&proxy.base_url()).await;
        page.wait_for_text("All is well.").await;
        page.navigate("#/keys?key=secret").await;
        page.wait_for_text("hidden").await;
        secure.run_as_root("put secret watched");
        page.wait_for_text("watched").await;
        page.click("Users").await;
        page.wait_for_text("2 users have access.").await;

        // A login in the browser replaces the proxy's, until the user logs out.
        page.click("Switch user").await;
        page.submit(&[("name", "guest"), ("password", "pass")])
            .await;
        page.wait_for_text("You are guest.").await;
        page.client.refresh().await.unwrap();
        page.wait_for_text("You are guest.").await;
        page.click("Log out").await;
        page.wait_for_element("button#session").await;
        page.wait_for_text("2 users have access.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_browser_with_a_certificate_is_its_user_until_it_logs_in() {
    run_browser_test(TEST_TIMEOUT, async {
        let secure = SecureMember::start_with_users(CERTIFICATE_USERS).await;
        let page = Page::open(&secure.tunnel("guest").await).await;
        page.navigate("#/keys?prefix=own/&key=own/key").await;
        page.wait_for_text("mine").await;
        page.click("User: guest").await;
        page.wait_for_text("read own/…").await;
        page.navigate("#/keys?key=secret").await;
        page.wait_for_text("does not have permission").await;

        page.click("Switch user").await;
        page.submit(&[("name", "root"), ("password", "pass")]).await;
        page.wait_for_text("hidden").await;

        // The first view after a reload already has the permissions of the login.
        page.navigate("#/maintenance?open=snapshot").await;
        page.client.refresh().await.unwrap();
        page.click_on(Locator::Css("dialog [value=yes]")).await;
        page.wait_for_text("Download a snapshot: done").await;
        page.wait_for_text("User: root").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_page_names_the_user_and_tells_a_lost_member_from_a_lost_proxy() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut secure = SecureMember::start_with_users(&[]).await;
        let mut proxy = Proxy::start(secure.command(NO_NAME).args(["--user", "guest:pass"]));
        let page = Page::open(&proxy.base_url()).await;
        page.wait_for_text("User: guest").await;
        page.click("Keys").await;
        page.wait_for_text("own/…").await;
        page.click("Watch").await;
        page.wait_for_text("does not have permission").await;
        assert!(!page.text().await.contains("rpc error"));

        page.click("Overview").await;
        page.wait_for_text("All is well.").await;
        secure.member.kill();
        page.wait_for_text("stopped responding at").await;

        proxy.command.interrupt();
        assert_eq!(proxy.command.exit_code().await, Some(0));
        page.wait_for_text("The proxy on your machine stopped")
            .await;
        page.click("Leases").await;
        page.wait_for_text("The proxy on your machine has stopped.")
            .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_rejects_other_users_and_web_pages() {
    with_test_timeout(TEST_TIMEOUT, async {
        let secure = SecureMember::start(&[]).await;
        let proxy = Proxy::start(&mut secure.command("client"));
        let other = Proxy::start(&mut secure.command("other"));
        let address = &proxy.address;
        let secret = &proxy.secret;
        assert!(
            address.starts_with("127.0.0.1:") && secret.len() == 32,
            "{}",
            proxy.base_url()
        );
        let post = |target: &str| HttpRequest::new("POST", target).body(SECRET_KEY);
        let range = || proxy.request("POST", "/v3/kv/range").body(SECRET_KEY);

        for (request, status) in [
            (range(), 200),
            (range().header("Origin", &format!("http://{address}")), 200),
            (range().header("Sec-Fetch-Site", "same-origin"), 200),
            // An SSH tunnel.
            (
                range()
                    .header("Host", "localhost:1")
                    .header("Origin", "http://localhost:1"),
                200,
            ),
            // Other users.
            (post("/v3/kv/range"), 403),
            (post("//v3/kv/range"), 403),
            (post(&format!("/{}/v3/kv/range", other.secret)), 403),
            (post(&format!("/{}/v3/kv/range", &secret[..31])), 403),
            (post(&format!("/{secret}0/v3/kv/range")), 403),
            (HttpRequest::new("GET", "/"), 403),
            (HttpRequest::new("GET", "/ui/"), 403),
            (post(RECENT_PATH), 403),
            // Web pages, even if they know the secret.
            (range().header("Host", "attacker.example"), 421),
            (range().header("Host", "127.0.0.1.attacker.example"), 421),
            (range().header("Origin", "http://attacker.example"), 403),
            (
                range().header("Origin", &format!("http://{}", other.address)),
                403,
            ),
            (range().header("Origin", "null"), 403),
            (range().header("Sec-Fetch-Site", "same-site"), 403),
            (
                proxy
                    .request("POST", "/v3/kv/range?view=names")
                    .header("Sec-Fetch-Site", "cross-site"),
                403,
            ),
            // Routes that the web UI does not use.
            (proxy.request("GET", "/kv/secret"), 404),
            (proxy.request("GET", "/ui/../kv/secret"), 404),
            (proxy.request("GET", "/ui/%2e%2e/kv/secret"), 404),
            (
                proxy
                    .request("GET", "/v3/watch")
                    .header("Upgrade", "websocket"),
                404,
            ),
            (proxy.request("OPTIONS", "/v3/kv/range"), 404),
        ] {
            let response = request.send(address).await;
            let text = response.text();
            assert_eq!(response.status, status, "{request:?}: {text}");
            assert_eq!(
                text.contains(SECRET_VALUE),
                status == 200,
                "{request:?}: {text}"
            );
            assert!(
                !format!("{:?}{text}", response.headers).contains(secret),
                "{response:?}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_forwards_neither_its_secret_nor_cookies_nor_cors_headers() {
    with_test_timeout(TEST_TIMEOUT, async {
        // A real member does not show which headers it got. This server responds with them.
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let upstream = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let mut stream = BufReader::new(stream);
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0
                {
                }
                let response = format!(
                    "HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nSet-Cookie: a=b\r\n\r\n{head}"
                );
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let proxy = Proxy::start(&mut plain_command(&upstream));

        let request = proxy.request("GET", "/ui/api.js?a");
        let request = request.header("Referer", &proxy.base_url()).header("Cookie", "private=1");
        let response = request.send(&proxy.address).await;

        let mut received: Vec<_> = response.text().trim().lines().map(str::to_owned).collect();
        received.sort();
        let host = format!("host: {upstream}");
        let expected = ["GET /ui/api.js?a HTTP/1.1", &host];
        assert_eq!(received, expected);
        assert_eq!(response.header("access-control-allow-origin"), None);
        assert_eq!(response.header("set-cookie"), None);
        assert_eq!(response.header("referrer-policy"), Some("no-referrer"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_renews_its_token_and_never_falls_back_to_the_certificate() {
    with_test_timeout(TEST_TIMEOUT, async {
        let secure = SecureMember::start_with_users(CERTIFICATE_USERS).await;
        secure.run_as_root("role grant-permission own read secret");
        let proxy = Proxy::start(secure.command("root").args(["--user", "guest:pass"]));
        let put = proxy.request("POST", "/v3/kv/put").body(SECRET_KEY);
        assert_eq!(put.send(&proxy.address).await.status, 403);

        // Deleting a user invalidates its tokens.
        let recreate_guest = |password: &str| {
            secure.run_as_root("user delete guest");
            secure.run_as_root(&format!("user add guest:{password}"));
            secure.run_as_root("user grant-role guest own");
        };
        recreate_guest("pass");
        let response = proxy.read_secret_key().await;
        assert!(
            response.text().contains(SECRET_VALUE),
            "{}",
            response.text()
        );

        recreate_guest("pass");
        let create = format!(r#"{{"create_request":{SECRET_KEY}}}"#);
        let mut watch = proxy
            .request("POST", "/v3/watch")
            .body(create)
            .open(&proxy.address)
            .await;
        let created = watch.line().await.unwrap();
        assert!(
            created.contains("created") && !created.contains("canceled"),
            "{created}"
        );
        secure.run_as_root("put secret hidden");
        assert!(watch.line().await.unwrap().contains(SECRET_VALUE));

        recreate_guest("changed");
        for _ in 0..3 {
            let response = put.send(&proxy.address).await;
            assert_eq!(response.status, 401, "{}", response.text());
            assert!(
                response.text().contains("authentication failed"),
                "{}",
                response.text()
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_proxy_serves_the_overview_without_a_quorum_and_logs_in_later() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[0]
            .client()
            .put("secret", "hidden")
            .await
            .unwrap();
        enable_auth(&cluster.members[0]).await;
        cluster.members[1].kill();

        let endpoints = [1, 0]
            .map(|index| cluster.members[index].endpoint())
            .join(",");
        let proxy = Proxy::start(plain_command(&endpoints).args(["--user", "root:pass"]));
        let status = proxy
            .request("POST", RECENT_PATH)
            .send(&proxy.address)
            .await;
        assert_eq!(status.json()["is_anonymous"], true, "{}", status.text());

        cluster.members[1].restart().await;
        retry("the proxy has logged in", PAGE_TIMEOUT, || async {
            let text = proxy.read_secret_key().await.text();
            if text.contains(SECRET_VALUE) {
                Ok(())
            } else {
                Err(text)
            }
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxy_reports_why_it_cannot_start() {
    with_test_timeout(TEST_TIMEOUT, async {
        let secure = SecureMember::start_with_users(&[]).await;
        let without_ui = start_member(&["--enable-ui=false"]).await;
        let mut wrong_password = secure.command(NO_NAME);
        wrong_password.args(["--user", "root:wrong"]);
        secure.run_as_root("user add robot --no-password");
        let mut no_password = secure.command(NO_NAME);
        no_password.args(["--user", "robot:any"]);

        for (mut command, reason) in [
            (wrong_password, "authentication failed"),
            (no_password, "no password user"),
            (secure.command("root"), "--enable-http-cert-auth"),
            (plain_command(&secure.member.endpoint()), "--cacert"),
            (plain_command(&without_ui.endpoint()), "--enable-ui"),
        ] {
            // If the proxy starts after all, `timeout` stops it.
            let mut timeout = Command::new("timeout");
            command.args(["ui", "--no-browser"]);
            timeout
                .arg("60")
                .arg(command.get_program())
                .args(command.get_args());
            let Output {
                status,
                stdout,
                stderr,
            } = timeout.output().unwrap();

            let stderr = String::from_utf8_lossy(&stderr);
            assert!(!status.success() && stdout.is_empty(), "{stderr}");
            assert!(stderr.contains(reason), "{stderr}");
        }
    })
    .await;
}
