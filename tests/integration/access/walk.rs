//! Sends a request for every row of the route table to every listener, with each kind of
//! credentials, under several flags and in each state of a member.

use futures::{StreamExt, stream};
use metastore_api::routes::{Callers, Flag, Listener, ROUTES, Route};
use metastore_telemetry::audit::AuditLevel;
use metastore_tests::eventually;

use super::*;
use crate::support::{peers, wait_for_log};

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a member that has reason to delay its response.
const SHORT_TIMEOUT: Duration = Duration::from_millis(500);
const EXTENSIONS: [&str; 2] = ["--enable-http-api", "--enable-http-cert-auth"];
const DENIALS: [&str; 4] = [
    "permission denied",
    "user name is empty",
    "invalid auth token",
    "CommonName of client",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Credentials {
    None,
    /// A certificate for the user `nobody`.
    Certificate,
    /// A token for the same user.
    Password,
    Root,
}

const CREDENTIALS: [Credentials; 4] = [
    Credentials::None,
    Credentials::Certificate,
    Credentials::Password,
    Credentials::Root,
];

/// A member with every kind of listener.
struct Target {
    member: Member,
    tls: MutualTls,
    /// Each port, with the listeners that it must act as.
    ports: Vec<(String, &'static [Listener])>,
    /// The tokens of `nobody` and `root`.
    tokens: [String; 2],
}

struct Attempt {
    route: &'static Route,
    listeners: &'static [Listener],
    credentials: Credentials,
    /// What was sent where.
    description: String,
    /// `None` if the route is not served there, or after a timeout.
    response: Option<String>,
}

impl Attempt {
    fn is_denied(&self) -> bool {
        // The texts of errors also occur in etcd's metrics.
        if self.route.path == "/metrics" {
            return false;
        }

        let response = self.response.as_ref();
        response.is_some_and(|text| DENIALS.iter().any(|it| text.contains(it)))
    }

    fn reveals_secret(&self) -> bool {
        self.response.as_deref().is_some_and(reveals_secret)
    }

    #[track_caller]
    fn check(&self, condition: bool, rule: &str) {
        assert!(
            condition,
            "{rule}: {}: {:?}",
            self.description, self.response
        );
    }
}

impl Target {
    fn spawn(builder: MemberBuilder, has_http_port: bool) -> Self {
        use Listener::{Grpc, Http, Metrics, Peer};

        let tls = MutualTls::new();
        let [http, metrics] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
        let client: &[_] = if has_http_port {
            &[Grpc]
        } else {
            &[Grpc, Http]
        };
        let mut ports = vec![
            (builder.client_address(), client),
            (tls.address.clone(), client),
            (builder.peer_address(), &[Peer]),
            (metrics.clone(), &[Metrics]),
        ];

        let mut builder = tls
            .add_to(builder)
            .flag(format!("--listen-metrics-urls=http://{metrics}"));
        if has_http_port {
            builder = builder.flag(format!("--listen-client-http-urls=http://{http}"));
            ports.push((http, &[Http]));
        }
        Self {
            member: builder.spawn(),
            tls,
            ports,
            tokens: Default::default(),
        }
    }

    async fn log_in(&mut self) {
        let client = self.member.client();
        self.tokens = [
            log_in(&client, "nobody").await,
            log_in(&client, "root").await,
        ];
    }

    async fn protect(&mut self) {
        self.member.wait_for_ready_log().await;
        store_secrets(&self.member.client()).await;
        enable_authentication(&self.member.client()).await;
        self.log_in().await;
    }

    /// Everything that a sample could change, except for granting a lease.
    async fn state(&self) -> String {
        let client = Client::tls(&self.tls.address, self.tls.config("root"));
        eventually("the member serves root", TIMEOUT, || async {
            let status = call(&client, &rpc::AUTH_STATUS, None, one_message(&())).await;
            let auth =
                pb::AuthStatusResponse::decode(status.map_err(|it| it.to_string())?).unwrap();
            let key = client
                .get("secret/known")
                .await
                .map_err(|error| error.to_string())?;
            let members = client
                .members()
                .await
                .map_err(|error| error.to_string())?
                .len();
            let errors = client
                .status()
                .await
                .map_err(|error| error.to_string())?
                .errors;
            Ok(format!(
                "{} {} {key:?} {members} {errors:?}",
                auth.enabled, auth.auth_revision
            ))
        })
        .await
    }

    async fn walk(&self, credentials: &[Credentials], timeout: Duration) -> Vec<Attempt> {
        let certificate = self.tls.config("nobody");
        // With many connections, the peer port would close the oldest.
        let peer_permits = &tokio::sync::Semaphore::new(4);
        let mut attempts = Vec::new();
        for (address, listeners) in &self.ports {
            let is_tls = *address == self.tls.address;
            let tls = is_tls.then_some(&certificate);
            let client = match tls {
                Some(config) => Client::tls(address, config.clone()),
                None => Client::new(&format!("http://{address}")),
            };
            let usable = credentials
                .iter()
                .filter(|it| is_tls == (**it == Credentials::Certificate));
            for (&credentials, route) in
                usable.flat_map(|it| ROUTES.iter().map(move |row| (it, row)))
            {
                let samples: Vec<_> = match route.rpc() {
                    Some(_) => vec![None],
                    None => samples::http(route).into_iter().map(Some).collect(),
                };
                for sample in samples {
                    // Root shows that the samples find the secrets, and must leave them in place.
                    let is_read = match &sample {
                        Some(request) => {
                            request.method == "GET"
                                || request.target.contains("/range")
                                || request.target.contains("/list?")
                        }
                        // This stream would stay silent.
                        None if route.path == rpc::ARCHIVER_LOOKUPS.path() => false,
                        None => route.audit == Some(AuditLevel::Reads),
                    };
                    if credentials == Credentials::Root && !is_read {
                        continue;
                    }

                    let what = sample.as_ref().map_or(route.path.to_owned(), |request| {
                        format!("{} {}", request.method, request.target)
                    });
                    let description = format!("{what} on {listeners:?} with {credentials:?}");
                    let attempt = Attempt {
                        route,
                        listeners,
                        credentials,
                        description,
                        response: None,
                    };
                    let client = client.clone();
                    attempts.push(async move {
                        let _permit = match listeners {
                            [Listener::Peer] => Some(peer_permits.acquire().await),
                            _ => None,
                        };
                        let response = self.try_once(&attempt, &client, (address, tls), sample);
                        let response = tokio::time::timeout(timeout, response).await;
                        Attempt {
                            response: response.ok().flatten(),
                            ..attempt
                        }
                    });
                }
            }
        }
        stream::iter(attempts).buffer_unordered(100).collect().await
    }

    async fn try_once(
        &self,
        attempt: &Attempt,
        client: &Client,
        (address, tls): (&str, Option<&Arc<ClientConfig>>),
        request: Option<HttpRequest>,
    ) -> Option<String> {
        let token = match attempt.credentials {
            Credentials::None | Credentials::Certificate => None,
            Credentials::Password => Some(self.tokens[0].as_str()),
            Credentials::Root => Some(self.tokens[1].as_str()),
        };

        let Some(mut request) = request else {
            let rpc = attempt.route.rpc().unwrap();
            // The peer port does not speak HTTP/2, and would only time out.
            if attempt.listeners == [Listener::Peer] {
                return None;
            }
            return match call(client, rpc, token, samples::grpc(rpc)).await {
                Ok(message) => Some(String::from_utf8_lossy(&message).into_owned()),
                Err(status) if status.message().contains("HTTP status code 404") => None,
                // tonic has read the text of the 404 page as a message.
                Err(status) if status.message().contains("404 Not Found") => None,
                Err(status) => Some(status.message().to_owned()),
            };
        };

        if let Some(token) = token {
            request = request.header("Authorization", token);
        }
        let response = send(address, tls, &request).await;
        (!response.is_empty() && !response.contains("404 page not found")).then_some(response)
    }
}

/// Checks the columns for listeners and flags. `enabled` are the flags that must be in effect.
fn check_served(attempts: &[Attempt], enabled: &[Flag]) {
    for attempt in attempts {
        let Route {
            listeners, flag, ..
        } = attempt.route;
        let is_listed = attempt
            .listeners
            .iter()
            .any(|listener| listeners.contains(listener));
        // The gateway ignores a query, as etcd's does.
        let is_ignored_view = attempt.route.path.contains('?') && enabled.contains(&Flag::Gateway);
        let is_served =
            is_listed && (is_ignored_view || *flag == Flag::Always || enabled.contains(flag));
        attempt.check(
            attempt.response.is_some() == is_served,
            "served exactly where its row says",
        );
    }
}

/// Checks the column for callers, on a member that can respond to everything.
fn check_callers(attempts: &[Attempt], enabled: &[Flag]) {
    let is_enabled = |flag| flag == Flag::Always || enabled.contains(&flag);
    let served = attempts
        .iter()
        .filter(|it| it.response.is_some() && is_enabled(it.route.flag));
    for attempt in served {
        let is_denied = match (attempt.credentials, attempt.route.callers) {
            (Credentials::Root, _) | (_, Callers::Anyone) => false,
            // As in etcd's `electionServer.Observe`, the stream ends without an error.
            _ if attempt.route.path == rpc::OBSERVE.path() => continue,
            (Credentials::None, _) => true,
            // What else these need depends on the request.
            (_, Callers::Users | Callers::Delegated | Callers::Permitted("users")) => continue,
            (_, Callers::Admins | Callers::Permitted(_)) => true,
        };
        attempt.check(
            attempt.is_denied() == is_denied,
            "denied exactly to those its row excludes",
        );
    }
}

fn check_secrets(attempts: &[Attempt]) {
    for attempt in attempts
        .iter()
        .filter(|attempt| attempt.credentials != Credentials::Root)
    {
        attempt.check(!attempt.reveals_secret(), "only root may read the secrets");
    }
}

async fn check_ready_member(target: &Target, enabled: &[Flag]) {
    let before = target.state().await;
    let attempts = target.walk(&CREDENTIALS, TIMEOUT).await;
    check_served(&attempts, enabled);
    check_callers(&attempts, enabled);
    check_secrets(&attempts);

    assert!(
        attempts.iter().any(Attempt::reveals_secret),
        "root can read the secrets"
    );
    assert_eq!(target.state().await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn every_route_follows_its_row_under_any_flags() {
    use Flag::{Gateway, HttpApi, Pprof, Ui};

    with_test_timeout(async {
        for (flag, has_http_port, enabled) in [
            ("--enable-pprof", false, &[Gateway, HttpApi, Ui, Pprof][..]),
            ("--enable-http-api=false", true, &[Gateway, Ui]),
            ("--enable-ui=false", false, &[Gateway, HttpApi]),
            ("--enable-grpc-gateway=false", true, &[]),
        ] {
            let builder = MemberBuilder::new(Binary::MetaStore)
                .flags(&EXTENSIONS)
                .flag(flag);
            let mut target = Target::spawn(builder, has_http_port);
            target.protect().await;
            check_ready_member(&target, enabled).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn whatever_etcd_denies_or_hides_is_denied_and_hidden() {
    with_test_timeout(async {
        for flag in ["--enable-grpc-gateway=true", "--enable-grpc-gateway=false"] {
            let mut walks = Vec::new();
            for binary in [Binary::Etcd, Binary::MetaStore] {
                let mut target = Target::spawn(MemberBuilder::new(binary).flag(flag), true);
                target.protect().await;
                // etcd's peer port serves gRPC too.
                target
                    .ports
                    .retain(|(_, listeners)| **listeners != [Listener::Peer]);
                walks.push(target.walk(&CREDENTIALS, TIMEOUT).await);
            }

            for ours in &walks[1] {
                let mut same_client = walks[0].iter().filter(|etcd| {
                    (etcd.listeners, etcd.credentials) == (ours.listeners, ours.credentials)
                });
                let is_hidden = !same_client.clone().any(Attempt::reveals_secret);
                ours.check(
                    !is_hidden || !ours.reveals_secret(),
                    "etcd hides the secrets here",
                );

                let etcd = same_client
                    .find(|etcd| etcd.description == ours.description)
                    .unwrap();
                // Without a login, this shows only what /metrics and /health do.
                let is_status = ours.route.path == crate::ui::RECENT_PATH;
                ours.check(
                    !etcd.is_denied() || ours.is_denied() || is_status,
                    "etcd denies this",
                );
            }
        }
    })
    .await;
}

/// Kubernetes protects etcd with certificates alone. A port for probes then needs this flag.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_gateway_no_http_port_has_keys() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(Binary::MetaStore).flag("--enable-grpc-gateway=false");
        let mut target = Target::spawn(builder, true);
        target.member.wait_for_ready_log().await;
        store_secrets(&target.member.client()).await;
        let before = target.state().await;

        target
            .ports
            .retain(|(_, listeners)| !listeners.contains(&Listener::Grpc));
        let attempts = target.walk(&[Credentials::None], TIMEOUT).await;
        check_secrets(&attempts);
        assert_eq!(target.state().await, before);
        check_served(&attempts, &[]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn no_route_opens_up_without_a_quorum_at_startup_or_during_a_repair() {
    with_test_timeout(async {
        let builders = ["a", "b", "c"].map(|name| MemberBuilder::new(Binary::MetaStore).name(name));
        let initial_cluster = peers(&builders);
        let [first, others @ ..] = builders.map(|it| it.initial_cluster(initial_cluster.clone()));
        let mut others = others.map(MemberBuilder::spawn);
        let mut target = Target::spawn(first.flags(&EXTENSIONS), false);
        target.protect().await;
        let before = target.state().await;
        let check = async |target: &Target| {
            let attempts = target.walk(&CREDENTIALS, SHORT_TIMEOUT).await;
            check_secrets(&attempts);
            let recent = HttpRequest::new("POST", crate::ui::RECENT_PATH)
                .send(&target.member.address())
                .await;
            assert_eq!(recent.json()["is_anonymous"], true);
            assert_eq!(recent.json()["is_admin"], false);
        };

        others.iter_mut().for_each(Member::kill);
        check(&target).await;

        target.member.kill();
        target.member.respawn();
        wait_for_log(&target.member, &["serving the web UI"]).await;
        check(&target).await;

        // Without its store, the member does not know that authentication is enabled.
        target.member.kill();
        for name in ["store", "snapshot", "raft"] {
            std::fs::remove_dir_all(target.member.data_dir().join("member").join(name)).unwrap();
        }
        target.member.respawn();
        wait_for_log(&target.member, &["serving the web UI"]).await;
        check(&target).await;

        others.iter_mut().for_each(Member::respawn);
        target.member.wait_for_ready_log().await;
        assert_eq!(target.state().await, before);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn no_route_lends_the_root_password_of_a_mirror() {
    with_test_timeout(async {
        let source = start_with_flags(Binary::Etcd, &["--bcrypt-cost=4"]).await;
        store_secrets(&source.client()).await;
        enable_authentication(&source.client()).await;
        let password_file = source.data_dir().with_file_name("password");
        std::fs::write(&password_file, PASSWORD).unwrap();

        let builder = MemberBuilder::new(Binary::MetaStore).flags(&[
            format!("--mirror-endpoints={}", source.endpoint()),
            "--mirror-user=root".to_owned(),
            // The peer port is plaintext. The client routes must be closed all the same.
            "--mirror-allow-anonymous-clients".to_owned(),
            format!("--mirror-password-file={}", password_file.display()),
        ]);
        let mut target = Target::spawn(builder.flags(&EXTENSIONS), false);
        target.member.wait_for_ready_log().await;
        target.log_in().await;
        check_ready_member(&target, &[Flag::Gateway, Flag::HttpApi, Flag::Ui]).await;
    })
    .await;
}
