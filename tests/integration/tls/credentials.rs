//! Processes that hold credentials for another cluster must not lend them to anonymous clients.

use metastore_tests::with_test_timeout;

use super::*;
use crate::support::KillOnDrop;

const TEST_TIMEOUT: Duration = Duration::from_secs(120);
const WARNING: &str = "anyone who can reach";

/// Starts a source cluster that requires client certificates, and returns the flags to mirror it.
async fn start_source(certificates: &Certificates) -> (Member, [String; 4]) {
    let source = certificates.mtls_member().spawn();
    wait_for_log(&source, &["serving client traffic securely"]).await;

    let identity = certificates.client("mirror");
    let flags = [
        format!("--mirror-endpoints={}", source.endpoint()),
        format!("--mirror-cacert={}", certificates.ca.display()),
        format!("--mirror-cert={}", identity.cert.display()),
        format!("--mirror-key={}", identity.key.display()),
    ];
    (source, flags)
}

fn metastorectl(certificates: &Certificates, member: &Member, line: &str) -> Output {
    let identity = certificates.client("admin");
    let mut arguments = vec![
        format!("--endpoints={}", member.endpoint()),
        format!("--cacert={}", certificates.ca.display()),
        format!("--cert={}", identity.cert.display()),
        format!("--key={}", identity.key.display()),
        "--command-timeout=20s".to_owned(),
    ];
    arguments.extend(line.split(' ').map(str::to_owned));
    run(&metastore_tests::binaries::metastorectl(), &arguments)
}

#[tokio::test]
async fn a_mirror_with_credentials_refuses_to_start_with_an_open_listener() {
    let certificates = Certificates::new();
    let (_source, mirror_flags) = start_source(&certificates).await;
    let with_peer_tls = |builder| certificates.with_peer_tls(builder, &certificates.server);
    let closed = || with_peer_tls(certificates.mtls_member());
    let plaintext = || MemberBuilder::new(Binary::MetaStore);
    let with_plaintext_too = |flag: &str, address: fn(&MemberBuilder) -> String| {
        let builder = closed();
        let address = address(&builder);
        builder.flag(format!("{flag}=https://{address},http://{address}"))
    };
    let ca = certificates.ca.display();
    let client = "--listen-client-urls";
    let http = "--listen-client-http-urls";
    let peer = "--listen-peer-urls";

    for (builder, open_flag) in [
        (plaintext(), client),
        (with_peer_tls(certificates.member()), client),
        // This trusts every public CA.
        (
            with_peer_tls(certificates.member()).flag("--client-cert-auth"),
            client,
        ),
        // Auto TLS ignores the CA.
        (
            with_peer_tls(plaintext().client_tls())
                .flag("--auto-tls")
                .flag(format!("--trusted-ca-file={ca}")),
            client,
        ),
        (
            with_plaintext_too(client, MemberBuilder::client_address),
            client,
        ),
        (
            closed().flag(format!("{http}=http://127.0.0.1:{}", free_port())),
            http,
        ),
        (certificates.mtls_member(), peer),
        (
            certificates
                .mtls_member()
                .peer_tls()
                .flag("--peer-auto-tls"),
            peer,
        ),
        (with_plaintext_too(peer, MemberBuilder::peer_address), peer),
    ] {
        let (status, log) = builder.flags(&mirror_flags).run_until_exit().await;
        let message = format!("in {open_flag} can read and write the source cluster");
        assert!(
            !status.success() && log.contains(&message),
            "{open_flag}: {log}"
        );
    }

    // Clients must log in as they do on the source, but a peer does not.
    let password = [
        &mirror_flags[0],
        "--mirror-user=root",
        "--mirror-password-file=password",
    ];
    let (status, log) = plaintext().flags(&password).run_until_exit().await;
    let message = format!("in {peer} can read and write the source cluster with --mirror-user");
    assert!(!status.success() && log.contains(&message), "{log}");
}

#[tokio::test]
async fn a_mirror_with_mutual_tls_stays_closed_and_restarts_after_the_cutover() {
    with_test_timeout(TEST_TIMEOUT, async {
        let certificates = Certificates::new();
        let (source, mirror_flags) = start_source(&certificates).await;
        assert_ok(&metastorectl(&certificates, &source, "put secret hunter2"));
        let mut mirror = certificates
            .with_peer_tls(certificates.mtls_member(), &certificates.server)
            .flags(&mirror_flags)
            .flag("--enable-http-api")
            .flag(format!(
                "--listen-metrics-urls=http://127.0.0.1:{}",
                free_port()
            ))
            .start()
            .await;
        let assert_closed = async |mirror: &Member| {
            let output = metastorectl(&certificates, mirror, "get secret --consistency=s");
            assert!(combined_output(&output).contains("hunter2"), "{output:?}");
            for tls in [
                None,
                Some(client_config(&[certificates.issuer.pem()], None)),
            ] {
                let response = http_get(&mirror.address(), "/kv/secret", tls).await;
                assert!(!response.contains("hunter2"), "{response}");
            }
            assert!(!mirror.log().contains(WARNING));
        };
        assert_closed(&mirror).await;

        eventually("the cutover succeeds", TIMEOUT, || async {
            let output = metastorectl(&certificates, &mirror, "cutover --accept-direct-writers");
            if output.status.success() {
                Ok(())
            } else {
                Err(combined_output(&output))
            }
        })
        .await;
        drop(source);
        mirror.terminate().await;
        mirror.restart().await;
        assert_closed(&mirror).await;
    })
    .await;
}

#[tokio::test]
async fn a_flag_opens_a_mirror_to_anonymous_clients() {
    let certificates = Certificates::new();
    let (source, mirror_flags) = start_source(&certificates).await;
    assert_ok(&metastorectl(&certificates, &source, "put secret hunter2"));

    let builder = MemberBuilder::new(Binary::MetaStore).flags(&mirror_flags);
    let mirror = builder
        .flags(&["--mirror-allow-anonymous-clients", "--enable-http-api"])
        .start()
        .await;
    wait_for_log(&mirror, &["warn", WARNING, "--listen-client-urls"]).await;
    eventually("an anonymous client reads the key", TIMEOUT, || async {
        let response = http_get(&mirror.address(), "/kv/secret", None).await;
        if response.contains("hunter2") {
            Ok(())
        } else {
            Err(response)
        }
    })
    .await;
}

#[tokio::test]
async fn the_grpc_proxy_warns_if_it_lends_its_certificate() {
    let certificates = Certificates::new();
    let identity = certificates
        .issuer
        .issue(certificates.path(), "proxy", request(""));
    let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());
    let listener_tls = [
        flag("cert-file", &certificates.server.cert),
        flag("key-file", &certificates.server.key),
        flag("trusted-ca-file", &certificates.ca),
    ];

    for (flags, is_open) in [
        (&[][..], true),
        (&listener_tls[..2], true),
        (&listener_tls, false),
    ] {
        let log = certificates.path().join("proxy.log");
        let proxy = Command::new(Binary::MetaStore.path())
            .args(["grpc-proxy", "start", "--endpoints=https://127.0.0.1:1"])
            .arg(format!("--listen-addr=127.0.0.1:{}", free_port()))
            .args([flag("cert", &identity.cert), flag("key", &identity.key)])
            .arg(flag("cacert", &certificates.ca))
            .args(flags)
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn();
        let _proxy = KillOnDrop(proxy.unwrap());

        let log = eventually("the proxy starts", TIMEOUT, || async {
            let log = std::fs::read_to_string(&log).unwrap();
            if log.contains("started gRPC proxy") {
                Ok(log)
            } else {
                Err(log)
            }
        })
        .await;
        assert_eq!(log.contains(WARNING), is_open, "{log}");
    }
}
