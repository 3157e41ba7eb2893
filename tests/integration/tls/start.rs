//! Startup with TLS settings. Invalid ones must fail with etcd's error text.

use std::sync::Arc;

use metastore_tests::binaries::server_under_test;
use metastore_tests::certificates::{TestCa, client_config, replace, request};
use metastore_tests::{Binary, MemberBuilder};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::{Certificates, TIMEOUT};
use crate::support::retry;

/// A cipher suite that only etcd implements.
const UNIMPLEMENTED_SUITE: &str = "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA";

#[tokio::test]
async fn invalid_tls_files_fail_startup_with_a_clear_error() {
    let certificates = Certificates::new();
    let dir = certificates.path();
    let unrelated_pair = TestCa::new("other").issue(dir, "other", request("other"));
    let not_pem = dir.join("text.pem");
    std::fs::write(&not_pem, "no certificate").unwrap();
    let cert = certificates.server.cert.display().to_string();
    let key = certificates.server.key.display().to_string();
    let missing = dir.join("missing.pem").display().to_string();
    let missing_file_error = format!("open {missing}: no such file or directory");
    let not_pem = not_pem.display().to_string();
    let empty = dir.join("empty.pem");
    std::fs::write(&empty, "").unwrap();
    let empty = empty.display().to_string();
    let directory = dir.display().to_string();
    let is_directory_error = format!("read {directory}: is a directory");

    let tls_member = || MemberBuilder::new(server_under_test()).client_tls();
    let with_client_cert = |cert: &str, key: &str| {
        tls_member()
            .flag(format!("--cert-file={cert}"))
            .flag(format!("--key-file={key}"))
    };
    let with_peer_cert = |cert: &str, key: &str| {
        MemberBuilder::new(server_under_test())
            .peer_tls()
            .flag(format!("--peer-cert-file={cert}"))
            .flag(format!("--peer-key-file={key}"))
    };

    for (builder, reason) in [
        (
            tls_member(),
            "TLS key/cert (--cert-file, --key-file) must be provided for client url https://",
        ),
        (
            MemberBuilder::new(server_under_test()).peer_tls(),
            "KeyFile and CertFile are not presented",
        ),
        (
            MemberBuilder::new(server_under_test())
                .flag("--listen-metrics-urls=https://127.0.0.1:0"),
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        ),
        (with_peer_cert(&missing, &key), missing_file_error.as_str()),
        (with_peer_cert(&cert, &missing), missing_file_error.as_str()),
        (
            with_peer_cert(&cert, &unrelated_pair.key.display().to_string()),
            "tls: private key does not match public key",
        ),
        (
            with_peer_cert(&not_pem, &key),
            "tls: failed to find any PEM data in certificate input",
        ),
        (
            with_peer_cert(&cert, &not_pem),
            "tls: failed to find any PEM data in key input",
        ),
        (
            with_peer_cert(&cert, &key).flag(format!("--peer-trusted-ca-file={missing}")),
            missing_file_error.as_str(),
        ),
        (
            with_peer_cert(&cert, "").flag("--peer-client-cert-auth"),
            "KeyFile and CertFile must both be present[key: , cert: ",
        ),
        (
            with_peer_cert(&cert, &key)
                .flag("--peer-cert-allowed-cn=a")
                .flag("--peer-cert-allowed-hostname=b"),
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\\\"a\\\"], hostnames=[\\\"b\\\"])",
        ),
        (
            with_peer_cert(&cert, &key).flag("--cipher-suites=TLS_NONE"),
            "unexpected TLS cipher suite \\\"TLS_NONE\\\"",
        ),
        (
            MemberBuilder::new(server_under_test())
                .flag("--peer-auto-tls")
                .flag("--self-signed-cert-validity=0"),
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
        (
            with_client_cert(&missing, &key),
            missing_file_error.as_str(),
        ),
        (
            with_peer_cert(&directory, &key),
            is_directory_error.as_str(),
        ),
        (
            with_peer_cert(&empty, &key),
            "tls: failed to find any PEM data in certificate input",
        ),
        (
            with_peer_cert(&cert, &key).flag(format!("--peer-trusted-ca-file={directory}")),
            is_directory_error.as_str(),
        ),
    ] {
        let (status, log) = builder.run_until_exit().await;
        assert!(!status.success(), "{reason}: the member started");
        assert!(log.contains(reason), "{reason} is not in\n{log}");
    }
}

/// A minimal container image has no system CAs. The member still starts, and trusts no client
/// unless a CA is configured.
#[tokio::test]
#[ignore = "needs external tools"]
async fn system_cas_are_not_required() {
    let empty_dir = tempfile::tempdir().unwrap();
    let without_system_cas = |builder: MemberBuilder| {
        let dir = empty_dir.path().display().to_string();
        let file = empty_dir.path().join("none.pem").display().to_string();
        builder
            .env("SSL_CERT_DIR", &dir)
            .env("SSL_CERT_FILE", &file)
    };
    let member = without_system_cas(MemberBuilder::new(server_under_test()))
        .start()
        .await;
    member.client().put("a", "b").await.unwrap();
    // Client certificates are required, but no CA is configured.
    let certificates = Certificates::new();
    let mtls = certificates.member().flag("--client-cert-auth");
    let member = without_system_cas(mtls).spawn();
    super::wait_for_log(&member, &["serving client traffic"]).await;
    let client = certificates.client("client");
    let ca = Some(certificates.ca.as_path());
    let output = super::etcdctl(&member.endpoint(), ca, Some(&client), "get a");
    assert!(!output.status.success(), "{output:?}");
    super::wait_for_log(&member, &["rejected connection"]).await;
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn auto_tls_certificates_survive_a_restart() {
    let mut member = MemberBuilder::new(server_under_test())
        .client_tls()
        .flag("--auto-tls")
        .start()
        .await;
    let cert = member.data_dir().join("fixtures/client/cert.pem");
    let original_pem = std::fs::read_to_string(&cert).unwrap();
    let ca = Some(cert.as_path());
    super::assert_ok(&super::etcdctl(&member.endpoint(), ca, None, "put a b"));
    member.kill();
    member.restart().await;
    assert_eq!(std::fs::read_to_string(&cert).unwrap(), original_pem);
    super::assert_ok(&super::etcdctl(&member.endpoint(), ca, None, "get a"));
}

#[tokio::test]
async fn cipher_suites_and_tls_versions_can_be_restricted() {
    let certificates = Certificates::new();
    let member = certificates
        .member()
        .flag("--tls-max-version=TLS1.2")
        .flag(format!(
            "--cipher-suites={UNIMPLEMENTED_SUITE},TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"
        ))
        .start()
        .await;
    if server_under_test() == Binary::MetaStore {
        super::wait_for_log(
            &member,
            &["skipping TLS cipher suites", UNIMPLEMENTED_SUITE],
        )
        .await;
    }

    let trusted = [certificates.issuer.pem()];
    let config_with = |suite| {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        provider.cipher_suites = vec![suite];
        let mut roots = rustls::RootCertStore::empty();
        let pem = rustls::pki_types::pem::PemObject::from_pem_slice(trusted[0].as_bytes());
        roots.add(pem.unwrap()).unwrap();
        let mut config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    };

    use rustls::crypto::aws_lc_rs::cipher_suite as suites;
    for (suite, is_served) in [
        (suites::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, true),
        (suites::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, false),
        (suites::TLS13_AES_128_GCM_SHA256, false),
    ] {
        let client = metastore_tests::Client::tls(&member.address(), config_with(suite));
        assert_eq!(client.put("a", "b").await.is_ok(), is_served, "{suite:?}");
    }
}

#[tokio::test]
async fn a_post_quantum_key_exchange_is_preferred_but_not_required() {
    use rustls::crypto::aws_lc_rs::default_provider;
    use rustls::crypto::aws_lc_rs::kx_group::{
        SECP256R1, SECP256R1MLKEM768, SECP384R1, SECP384R1MLKEM1024, X25519, X25519MLKEM768,
    };

    let certificates = Certificates::new();
    let member = certificates.member().start().await;
    let post_quantum = X25519MLKEM768;

    // A client sends its key for the first group. Another choice costs a round trip, which is
    // worthwhile only for the post-quantum group.
    for (offered, expected) in [
        (vec![post_quantum], post_quantum),
        (vec![X25519, post_quantum], post_quantum),
        (vec![X25519, SECP256R1, SECP384R1], X25519),
        (vec![SECP256R1, SECP384R1], SECP256R1),
        (vec![SECP384R1], SECP384R1),
        (vec![SECP384R1, X25519, SECP256R1], SECP384R1),
        (vec![SECP256R1MLKEM768], SECP256R1MLKEM768),
        (vec![SECP384R1MLKEM1024], SECP384R1MLKEM1024),
    ] {
        let mut provider = default_provider();
        provider.kx_groups = offered;
        let mut roots = rustls::RootCertStore::empty();
        let pem = certificates.issuer.pem().as_bytes();
        let ca = rustls::pki_types::pem::PemObject::from_pem_slice(pem);
        roots.add(ca.unwrap()).unwrap();
        let config = rustls::ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();

        let socket = TcpStream::connect(member.address()).await.unwrap();
        let handshake =
            TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().unwrap(), socket);
        let stream = timeout(TIMEOUT, handshake).await.unwrap().unwrap();

        let chosen = stream.get_ref().1.negotiated_key_exchange_group();
        assert_eq!(chosen.unwrap().name(), expected.name());
    }
}

/// Records the CAs that a server accepts, and sends no certificate.
#[derive(Debug, Default)]
struct CaNames(std::sync::Mutex<Vec<String>>);

impl rustls::client::ResolvesClientCert for CaNames {
    fn resolve(
        &self,
        subjects: &[&[u8]],
        _: &[rustls::SignatureScheme],
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        let names = subjects
            .iter()
            .map(|der| String::from_utf8_lossy(der).into_owned());
        *self.0.lock().unwrap() = names.collect();
        None
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// A Go client that has several certificates chooses one by these names.
#[tokio::test]
async fn clients_learn_the_names_of_the_current_cas() {
    let certificates = Certificates::new();
    let member = certificates.mtls_member().spawn();
    let accepted_cas = async || {
        let names = Arc::new(CaNames::default());
        let mut config = Arc::unwrap_or_clone(client_config(&[certificates.issuer.pem()], None));
        config.client_auth_cert_resolver = names.clone();
        let socket = retry("a connection", TIMEOUT, || {
            TcpStream::connect(member.address())
        })
        .await;
        let handshake =
            TlsConnector::from(Arc::new(config)).connect("127.0.0.1".try_into().unwrap(), socket);
        handshake.await.unwrap();
        names.0.lock().unwrap().clone()
    };

    let names = accepted_cas().await;
    assert!(
        matches!(&names[..], [name] if name.ends_with("test CA")),
        "{names:?}"
    );

    let bundle = [certificates.issuer.pem(), TestCa::new("new CA").pem()].concat();
    replace(&certificates.ca, bundle.as_bytes());
    let names = accepted_cas().await;
    assert!(
        matches!(&names[..], [_, name] if name.ends_with("new CA")),
        "{names:?}"
    );
}

#[tokio::test]
async fn skipped_cipher_suites_do_not_hide_an_unusable_list() {
    for (other_suite, error) in [
        ("TLS_RSA_WITH_RC4_128_SHA", "none of the TLS cipher suites"),
        ("TLS_NONE", "unexpected TLS cipher suite"),
    ] {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let flag = format!("--cipher-suites={UNIMPLEMENTED_SUITE},{other_suite}");
        let (status, log) = builder.flag(flag).run_until_exit().await;
        assert!(!status.success() && log.contains(error), "{log}");
    }
}

#[tokio::test]
async fn an_empty_ca_file_trusts_nobody_until_it_is_filled() {
    let certificates = Certificates::new();
    let path = certificates.path().join("late-ca.pem");
    std::fs::write(&path, "").unwrap();
    let builder = certificates.member().binary(Binary::MetaStore);
    let flag = format!("--trusted-ca-file={}", path.display());
    let member = builder.flag(flag).start().await;

    let pair = certificates.client("client");
    let put = async || {
        let config = client_config(&[certificates.issuer.pem()], Some(&pair));
        let client = metastore_tests::Client::tls(&member.address(), config);
        client.put("a", "b").await
    };
    put().await.unwrap_err();

    std::fs::write(&path, certificates.issuer.pem()).unwrap();
    put().await.unwrap();

    // A file that is being replaced must not lock clients out.
    std::fs::write(&path, "").unwrap();
    put().await.unwrap();
}
