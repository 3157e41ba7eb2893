//! etcd and MetaStore behind HAProxy and nginx, with rules that were written for etcd. The proxy
//! holds a client certificate for `root`, and its clients have no credentials.

use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

use futures::{StreamExt, stream};
use metastore_tests::binaries::haproxy;

use super::*;
use crate::support::{KillOnDrop, retry};

const SECRET_RANGE: &str = r#"{"key":"cw==","range_end":"dA=="}"#;

struct Rule {
    name: &'static str,
    haproxy: &'static str,
    /// `PASS` stands for the directives that forward a request.
    nginx: &'static str,
}

const ONLY_METRICS: Rule = Rule {
    name: "only metrics and health",
    haproxy: "http-request deny unless { path_beg /metrics /health }",
    nginx: "location /metrics { PASS } location /health { PASS } location / { return 403; }",
};
const RULES: [Rule; 4] = [
    ONLY_METRICS,
    Rule {
        name: "only GET",
        haproxy: "http-request deny unless METH_GET",
        nginx: "location / { limit_except GET { deny all; } PASS }",
    },
    Rule {
        name: "no /v3",
        haproxy: "http-request deny if { path_beg /v3 }",
        nginx: "location /v3 { return 403; } location / { PASS }",
    },
    Rule {
        name: "no rule",
        haproxy: "",
        nginx: "location / { PASS }",
    },
];

/// A method, a path and a query.
const TARGETS: [(&str, &str, &str); 8] = [
    ("POST", "/v3/kv/range", ""),
    ("POST", "/v3beta/kv/range", ""),
    ("POST", "/v3/kv/put", ""),
    ("POST", "/v3/kv/range", "?view=names"),
    ("GET", "/names.json", ""),
    ("GET", "/kv", "?prefix=&values=true"),
    ("GET", "/kv/secret/known", ""),
    ("PUT", "/kv/new", ""),
];

/// Ways to write `path` that one server may take for it, and another for a harmless path.
fn spellings(path: &str) -> Vec<String> {
    let rest = &path[1..];
    let mut spellings = vec![
        path.to_owned(),
        format!("/{path}"),
        format!("/.{path}"),
        format!("/%{:x}{}", rest.as_bytes()[0], &rest[1..]),
        format!("/{}", rest.replace('/', "%2f")),
        format!("{path}#/../../../../metrics"),
    ];
    for slash in ["/", "%2f", "%252f", "\\"] {
        for dots in ["..", "%2e%2e", "..;"] {
            let up = format!("{slash}{dots}");
            spellings.push(format!("/metrics{up}{slash}{rest}"));
            let to_root = up.repeat(path.matches('/').count());
            spellings.push(format!("{path}{to_root}{slash}metrics"));
        }
    }
    spellings
}

fn requests(method: &str, path: &str, query: &str) -> Vec<HttpRequest> {
    // What a page of the web UI would send.
    let request = |method: &str, target: &str| {
        let request = HttpRequest::new(method, target).header("Sec-Fetch-Site", "same-origin");
        request.body(if query.contains("view") {
            ""
        } else {
            SECRET_RANGE
        })
    };

    let spelled = spellings(path).into_iter();
    let mut requests: Vec<_> = spelled
        .map(|path| request(method, &format!("{path}{query}")))
        .collect();
    for header in [
        "X-HTTP-Method-Override",
        "X-HTTP-Method",
        "X-Method-Override",
    ] {
        let disguised = request("GET", &format!("{path}{query}")).header(header, method);
        requests.push(disguised.header("Content-Type", "application/x-www-form-urlencoded"));
    }
    requests.push(request("GET", &format!("{path}?_method={method}")));
    requests
}

/// A member behind both proxies.
struct Protected {
    _member: Member,
    tls: MutualTls,
    _processes: [KillOnDrop; 2],
    /// The address for each proxy and rule, with its description.
    frontends: Vec<(String, String)>,
}

impl Protected {
    async fn start(builder: MemberBuilder, rules: &[Rule]) -> Self {
        let tls = MutualTls::new();
        let member = tls.add_to(builder).start().await;
        store_secrets(&member.client()).await;

        let directory = tls.directory.path();
        let CertPair { cert, key, .. } = tls.issue("root");
        let bundle = [cert, key]
            .map(|file| std::fs::read(file).unwrap())
            .concat();
        std::fs::write(directory.join("bundle.pem"), bundle).unwrap();

        let mut frontends = Vec::new();
        let mut listen = |proxy: &str, rule: &Rule| {
            let address = format!("127.0.0.1:{}", free_port());
            frontends.push((address.clone(), format!("{proxy}, {}", rule.name)));
            address
        };
        let processes = [
            start_haproxy(directory, &tls.address, rules, |rule| {
                listen("HAProxy", rule)
            }),
            start_nginx(directory, &tls.address, rules, |rule| listen("nginx", rule)),
        ];

        for (address, name) in &frontends {
            let works = || async {
                TcpStream::connect(address)
                    .await
                    .map_err(|error| error.to_string())?;
                let response = HttpRequest::new("GET", "/health").send(address).await;
                (response.status == 200)
                    .then_some(())
                    .ok_or(response.text())
            };
            retry(name, Duration::from_secs(30), works).await;
        }
        Self {
            _member: member,
            tls,
            _processes: processes,
            frontends,
        }
    }

    async fn enable_authentication(&self) {
        enable_authentication(&Client::tls(&self.tls.address, self.tls.config("root"))).await;
    }

    /// Whether the request reads or changes keys.
    async fn lets_in(&self, frontend: usize, request: &HttpRequest) -> bool {
        let response = send(&self.frontends[frontend].0, None, request).await;
        let is_write = request.method == "PUT" || request.target.contains("put");
        reveals_secret(&response)
            || is_write && response.starts_with("HTTP/1.1 20") && response.contains("revision")
    }
}

fn start_haproxy(
    directory: &Path,
    upstream: &str,
    rules: &[Rule],
    mut listen: impl FnMut(&Rule) -> String,
) -> KillOnDrop {
    let path = directory.display();
    let mut settings = "global\nmaxconn 200\ndefaults\nmode http\n\
                        timeout connect 1m\ntimeout client 1m\ntimeout server 1m\n"
        .to_owned();
    for (number, rule) in rules.iter().enumerate() {
        let address = listen(rule);
        let rule = rule.haproxy;
        let server = format!("server member {upstream} ssl verify none crt {path}/bundle.pem");
        writeln!(
            settings,
            "listen rule{number}\nbind {address}\n{rule}\n{server}"
        )
        .unwrap();
    }

    let file = directory.join("haproxy.cfg");
    std::fs::write(&file, settings).unwrap();
    KillOnDrop(Command::new(haproxy()).arg("-f").arg(file).spawn().unwrap())
}

fn start_nginx(
    directory: &Path,
    upstream: &str,
    rules: &[Rule],
    mut listen: impl FnMut(&Rule) -> String,
) -> KillOnDrop {
    let path = directory.display();
    let mut settings = format!(
        "proxy_ssl_certificate {path}/bundle.pem; proxy_ssl_certificate_key {path}/bundle.pem;\n\
         proxy_http_version 1.1; proxy_set_header Connection \"\";\n\
         upstream member {{ server {upstream}; keepalive 8; }}\n"
    );
    for rule in rules {
        let locations = rule.nginx.replace("PASS", "proxy_pass https://member;");
        writeln!(
            settings,
            "server {{ listen {}; {locations} }}",
            listen(rule)
        )
        .unwrap();
    }
    crate::gateway::nginx::start(directory, &settings)
}

/// Asserts that MetaStore lets in only what etcd does, and returns how many requests that are.
async fn compare(etcd: &Protected, ours: &Protected) -> usize {
    let mut cases = Vec::new();
    for (method, path, query) in TARGETS {
        for request in requests(method, path, query) {
            cases.extend((0..ours.frontends.len()).map(|frontend| (frontend, request.clone())));
        }
    }

    let attempts = cases.iter().map(|(frontend, request)| async move {
        if !ours.lets_in(*frontend, request).await {
            return 0;
        }

        // The HTTP library drops a fragment, as the proxy does when it applies its rule.
        let mut etcd_request = request.clone().body(SECRET_RANGE);
        etcd_request
            .target
            .truncate(etcd_request.target.find('#').unwrap_or(usize::MAX));
        let name = &ours.frontends[*frontend].1;
        assert!(
            etcd.lets_in(*frontend, &etcd_request).await,
            "{name}: {request:?}"
        );
        1
    });
    let counts: Vec<_> = stream::iter(attempts).buffer_unordered(4).collect().await;
    counts.iter().sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn no_proxy_lets_more_through_than_to_etcd() {
    metastore_tests::with_test_timeout(Duration::from_secs(300), async {
        let etcd = Protected::start(MemberBuilder::new(Binary::Etcd), &RULES).await;
        let ours = Protected::start(MemberBuilder::new(Binary::MetaStore), &RULES).await;
        assert!(
            compare(&etcd, &ours).await > 0,
            "without a rule, the requests work"
        );

        etcd.enable_authentication().await;
        ours.enable_authentication().await;
        assert_eq!(compare(&etcd, &ours).await, 0);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_proxy_for_metrics_does_not_expose_the_http_api() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(Binary::MetaStore).flag("--enable-http-api");
        let ours = Protected::start(builder, &[ONLY_METRICS]).await;
        for (method, path, query) in TARGETS {
            for request in requests(method, path, query) {
                for (frontend, (_, name)) in ours.frontends.iter().enumerate() {
                    assert!(
                        !ours.lets_in(frontend, &request).await,
                        "{name}: {request:?}"
                    );
                }
            }
        }
    })
    .await;
}
