//! Authentication by the certificate's common name, for etcdctl and for HTTP, compared with etcd.

use super::*;

/// Sends an HTTP/1.1 POST over TLS, and returns the status line and body.
async fn post(
    address: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
    config: &Arc<rustls::ClientConfig>,
) -> String {
    let mut request = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    for (name, value) in headers {
        request += &format!("{name}: {value}\r\n");
    }
    request += &format!("\r\n{body}");
    let response = send_http(address, &request, Some(Arc::clone(config))).await;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head.lines().next().unwrap_or_default();
    format!("{status}: {body}")
}

/// Masks the header fields and whitespace that may differ between etcd and MetaStore.
fn normalize(response: &str) -> String {
    // Go's protojson inserts random spaces.
    let mut response = response.replace(", \"", ",\"");
    for field in ["cluster_id", "member_id", "raft_term"] {
        let name = format!("\"{field}\":\"");
        if let Some(start) = response.find(&name).map(|at| at + name.len())
            && let Some(length) = response[start..].find('"')
        {
            response.replace_range(start..start + length, "*");
        }
    }
    response
}

/// Adds users and enables auth. The user `alice` may read the key `r`.
async fn add_users(member: &Member, certificates: &Certificates, root: &CertPair) {
    let ca = certificates.ca.as_path();
    for line in [
        "user add root:rootpw",
        "user grant-role root root",
        "user add alice --no-password",
        "user add bob:bobpw",
        "role add reader",
        "role grant-permission reader read r",
        "user grant-role alice reader",
        "put r v",
        "put secret v",
        "auth enable",
    ] {
        assert_ok(&etcdctl(&member.endpoint(), Some(ca), Some(root), line));
    }
}

async fn start_etcd_and_metastore(certificates: &Certificates) -> [Member; 2] {
    let builder = certificates.mtls_member().flag("--bcrypt-cost=4");
    let etcd = certificates
        .mtls_member()
        .flag("--bcrypt-cost=4")
        .binary(Binary::Etcd);
    [etcd.start().await, builder.start().await]
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn etcdctl_certificate_auth_matches_etcd() {
    let certificates = Certificates::new();
    let members = start_etcd_and_metastore(&certificates).await;
    let users: Vec<(&str, CertPair)> = ["root", "alice", "bob", "eve"]
        .into_iter()
        .map(|name| (name, certificates.client(name)))
        .collect();
    for member in &members {
        add_users(member, &certificates, &users[0].1).await;
    }

    let lines = [
        "get r",
        "get secret",
        "put r w",
        "put secret v",
        "user list",
        "user get alice",
        "role get reader",
        "member list",
        "lease list",
        "endpoint health",
        "watch secret",
        "--user=root:rootpw get secret",
        "--user=bob:bobpw get r",
        "--user=bob:wrong get r",
        "compaction 2",
    ];

    let mut differences = String::new();
    for (name, pair) in &users {
        for line in lines {
            // An authorized watch would block forever.
            if line.starts_with("watch") && *name == "root" {
                continue;
            }
            let outputs: Vec<String> = members
                .iter()
                .map(|member| {
                    let ca = Some(certificates.ca.as_path());
                    let output = etcdctl(&member.endpoint(), ca, Some(pair), line);
                    let text = if line == "member list" && output.status.success() {
                        String::new()
                    } else {
                        combined_output(&output)
                            .lines()
                            .filter(|line| !line.starts_with("{\"level\""))
                            .collect::<Vec<_>>()
                            .join("\n")
                            .replace(&member.address(), "ADDRESS")
                    };
                    // Drop the duration of health checks.
                    let text = match text.split_once("took = ") {
                        Some((before, _)) => before.to_owned(),
                        None => text,
                    };
                    format!("{text} {:?}", output.status.code())
                })
                .collect();
            if outputs[0] != outputs[1] {
                differences += &format!(
                    "{name}: {line}\netcd: {}\nours: {}\n",
                    outputs[0], outputs[1]
                );
            }
        }
    }
    assert!(differences.is_empty(), "{differences}");

    let alice = Some(&users[1].1);
    let ca = Some(certificates.ca.as_path());
    let output = etcdctl(&members[1].endpoint(), ca, alice, "get r");
    assert_eq!(combined_output(&output), "r\nw\n");
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn the_gateway_rejects_certificates_with_a_common_name_like_etcd() {
    let certificates = Certificates::new();
    let members = start_etcd_and_metastore(&certificates).await;
    let root = certificates.client("root");
    for member in &members {
        add_users(member, &certificates, &root).await;
    }

    let without_cn = certificates
        .issuer
        .issue(certificates.path(), "nameless", request(""));
    let issuer = certificates.issuer.pem();
    let with_cn = client_config(&[issuer], Some(&certificates.client("alice")));
    let without_cn = client_config(&[issuer], Some(&without_cn));
    let range_body = r#"{"key":"cg=="}"#;
    let accept = ("Accept", "*/*");

    let mut tokens = Vec::new();
    for member in &members {
        let login = r#"{"name":"root","password":"rootpw"}"#;
        let address = member.address();
        let response = post(
            &address,
            "/v3/auth/authenticate",
            &[accept],
            login,
            &without_cn,
        )
        .await;
        let token = response
            .split_once("\"token\":\"")
            .and_then(|(_, rest)| rest.split('"').next())
            .unwrap_or_else(|| panic!("{response}"));
        tokens.push(token.to_owned());
    }

    let mut transcripts = Vec::new();
    for (member, token) in members.iter().zip(&tokens) {
        let address = member.address();
        let token = ("Authorization", token.as_str());
        let mut responses = Vec::new();
        for config in [&with_cn, &without_cn] {
            for (path, headers, body) in [
                ("/v3/kv/range", &[accept][..], range_body),
                ("/v3/kv/range", &[accept, token][..], range_body),
                (
                    "/v3/kv/range",
                    &[accept, ("Authorization", "bad")][..],
                    range_body,
                ),
                ("/v3beta/kv/range", &[accept, token][..], range_body),
                ("/v3/auth/status", &[accept][..], "{}"),
                ("/v3/auth/user/list", &[accept, token][..], "{}"),
                ("/v3/auth/user/list", &[accept][..], "{}"),
                ("/v3/nothing", &[accept, token][..], "{}"),
                ("/version", &[accept][..], ""),
                ("/health", &[accept][..], ""),
            ] {
                let response = post(&address, path, headers, body, config).await;
                responses.push(format!("{path} {headers:?} -> {}", normalize(&response)));
            }
        }
        transcripts.push(responses.join("\n").replace(token.1, "TOKEN"));
    }

    assert_eq!(
        transcripts[1], transcripts[0],
        "ours (left), etcd's (right)"
    );
    assert!(
        transcripts[1].contains("will be ignored and not used"),
        "{}",
        transcripts[1]
    );
    assert!(
        transcripts[1].contains("\"kvs\":[{\"key\":\"cg==\""),
        "{}",
        transcripts[1]
    );
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn the_http_api_authenticates_by_certificate() {
    if server_under_test() == Binary::Etcd {
        return;
    }
    let certificates = Certificates::new();
    let member = certificates
        .mtls_member()
        .flags(&[
            "--bcrypt-cost=4",
            "--enable-http-api",
            "--enable-http-cert-auth",
        ])
        .start()
        .await;
    add_users(&member, &certificates, &certificates.client("root")).await;
    let issuer = certificates.issuer.pem();
    for (name, key, expected) in [
        ("alice", "r", "HTTP/1.1 200"),
        ("alice", "secret", "HTTP/1.1 403"),
        ("bob", "r", "HTTP/1.1 403"),
        ("eve", "r", "HTTP/1.1 403"),
        ("", "r", "HTTP/1.1 401"),
        ("root", "secret", "HTTP/1.1 200"),
    ] {
        let file = format!("http-{name}");
        let pair = certificates
            .issuer
            .issue(certificates.path(), &file, request(name));
        let config = client_config(&[issuer], Some(&pair));
        let path = format!("/kv/{key}");
        let response = http_get(&member.address(), &path, Some(config)).await;
        assert!(response.starts_with(expected), "{name} {path}: {response}");
    }
}
