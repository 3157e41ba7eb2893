//! Certificates made with plain openssl commands. MetaStore must accept exactly those that etcd
//! accepts.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Member, MemberBuilder};
use tempfile::TempDir;

use super::peers::{assert_replicates, start_peer_tls_cluster};
use super::{assert_ok, combined_output, etcdctl, wait_for_log};

/// Shell functions for the commands below. Certificates use the key `key.pem` unless they specify
/// another.
const SHELL_FUNCTIONS: &str = r#"
set -euo pipefail
exec 2>errors
key=key issuer_key=key
make_key() { openssl genpkey -algorithm "$2" ${3:+-pkeyopt "$3"} -out "$1.pem"; }
# make_ca NAME [REQ_OPTION]...: creates a self-signed certificate.
make_ca() {
  openssl req -x509 -new -key "$key.pem" -subj "/CN=$1" -days 9 -out "$1.pem" "${@:2}"
}
# sign NAME CA [EXTENSIONS [X509_OPTION]...]: issues a certificate, which is X.509 v1 if there are no extensions.
sign() {
  # Since OpenSSL 3.2, `openssl x509` always adds extensions, and only `openssl req` can write v1.
  if [ $# = 2 ] && [[ $(openssl req -help 2>&1) = *-x509v1* ]]; then
    openssl req -x509v1 -config /dev/null -new -key "$key.pem" -subj "/CN=$1" -CA "$2.pem" -CAkey "$issuer_key.pem" \
      -set_serial "${serial:-$RANDOM}" -days 9 -out "$1.pem"
    return
  fi
  printf '%b' "${3:-}" >extensions
  openssl req -new -key "$key.pem" -subj "/CN=$1" -out request
  openssl x509 -req -in request -CA "$2.pem" -CAkey "$issuer_key.pem" -set_serial "${serial:-$RANDOM}" -days 9 \
    -out "$1.pem" ${3:+-extfile extensions} "${@:4}"
}
"#;

/// Creates the CAs. Those whose names start with `ca` go into `--trusted-ca-file`.
const CREATE_CAS: &str = r"
make_key key EC ec_paramgen_curve:P-256
make_key untrusted-key EC ec_paramgen_curve:P-256
make_key rsa RSA rsa_keygen_bits:2048
make_ca ca
key=rsa make_ca ca-rsa
make_ca ca-names -addext 'nameConstraints=critical,permitted;DNS:example,excluded;DNS:bad.example,excluded;IP:10.0.0.0/255.0.0.0'
make_ca ca-pathlen-0 -addext 'basicConstraints=critical,CA:TRUE,pathlen:0'
sign ca-v1 ca
sign ca-no-signing ca 'basicConstraints=CA:TRUE\nkeyUsage=digitalSignature'
make_ca ca-self-signed-leaf -addext 'basicConstraints=CA:FALSE'
key=untrusted-key make_ca other
cat ca*.pem >trusted
sign intermediate ca 'basicConstraints=CA:TRUE'
sign intermediate-v1 ca
sign intermediate-leaf ca 'basicConstraints=CA:FALSE'
sign intermediate-servers ca 'basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth'
sign intermediate-pathlen-0 ca-pathlen-0 'basicConstraints=CA:TRUE'
";

/// Client certificates: name, whether it is accepted, and the commands that create it.
const CLIENT_CERTS: &[(&str, bool, &str)] = &[
    ("version-1", true, "sign $name ca"),
    (
        "is-ca",
        true,
        "sign $name ca basicConstraints=critical,CA:TRUE",
    ),
    (
        "any-usage",
        true,
        "sign $name ca extendedKeyUsage=anyExtendedKeyUsage",
    ),
    (
        "client-usage",
        true,
        "sign $name ca extendedKeyUsage=clientAuth",
    ),
    (
        "server-usage",
        false,
        "sign $name ca extendedKeyUsage=serverAuth",
    ),
    (
        "other-usage",
        false,
        "sign $name ca extendedKeyUsage=1.2.3.4",
    ),
    (
        "policies",
        true,
        "sign $name ca certificatePolicies=critical,1.2.3.4",
    ),
    (
        "unknown-critical",
        false,
        "sign $name ca 1.2.3.4=critical,ASN1:UTF8String:x",
    ),
    ("unknown", true, "sign $name ca 1.2.3.4=ASN1:UTF8String:x"),
    (
        "netscape-critical",
        false,
        "sign $name ca nsCertType=critical,client",
    ),
    (
        "netscape",
        true,
        "sign $name ca 'nsCertType=client\\nnsComment=x'",
    ),
    (
        "critical-name",
        true,
        "sign $name ca subjectAltName=critical,DNS:a",
    ),
    (
        "critical-directory",
        false,
        "sign $name ca 'subjectAltName=critical,dirName:d\\n[d]\\nCN=x'",
    ),
    (
        "rsa-1024",
        true,
        "make_key $name-key RSA rsa_keygen_bits:1024; key=$name-key sign $name ca keyUsage=digitalSignature",
    ),
    (
        "rsa-512",
        false,
        "make_key $name-key RSA rsa_keygen_bits:512; key=$name-key sign $name ca",
    ),
    (
        "rsa-3",
        true,
        "openssl genrsa -3 -out $name-key.pem 2048; key=$name-key sign $name ca",
    ),
    (
        "p-384",
        true,
        "make_key $name-key EC ec_paramgen_curve:P-384; key=$name-key sign $name ca",
    ),
    (
        "p-521",
        true,
        "make_key $name-key EC ec_paramgen_curve:P-521; key=$name-key sign $name ca",
    ),
    (
        "ed25519",
        true,
        "make_key $name-key ED25519; key=$name-key sign $name ca",
    ),
    ("sha-1", false, "sign $name ca '' -sha1"),
    ("sha-384", true, "sign $name ca '' -sha384"),
    ("sha-512", true, "sign $name ca '' -sha512"),
    (
        "rsa-sha-1",
        false,
        "issuer_key=rsa sign $name ca-rsa '' -sha1",
    ),
    (
        "rsa-sha-512",
        true,
        "issuer_key=rsa sign $name ca-rsa '' -sha512",
    ),
    (
        "rsa-pss",
        true,
        "issuer_key=rsa sign $name ca-rsa '' -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:32",
    ),
    (
        "rsa-pss-long-salt",
        false,
        "issuer_key=rsa sign $name ca-rsa '' -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:64",
    ),
    (
        "wrong-key",
        false,
        "cp ca.pem ca.kept; key=untrusted-key make_ca ca; mv ca.pem same-name.pem; mv ca.kept ca.pem; \
      issuer_key=untrusted-key sign $name same-name",
    ),
    (
        "unknown-issuer",
        false,
        "issuer_key=untrusted-key sign $name other",
    ),
    ("negative-serial", false, "serial=-5 sign $name ca"),
    ("issuer-version-1", true, "sign $name ca-v1"),
    ("issuer-cannot-sign", false, "sign $name ca-no-signing"),
    ("trusted-leaf", true, "cp ca-self-signed-leaf.pem $name.pem"),
    ("issued-by-leaf", false, "sign $name ca-self-signed-leaf"),
    (
        "good-name",
        true,
        "sign $name ca-names subjectAltName=DNS:a.example",
    ),
    (
        "wildcard-name",
        false,
        "sign $name ca-names subjectAltName=DNS:*.example",
    ),
    (
        "excluded-name",
        false,
        "sign $name ca-names subjectAltName=DNS:a.bad.example",
    ),
    (
        "foreign-name",
        false,
        "sign $name ca-names subjectAltName=DNS:example.com",
    ),
    (
        "good-address",
        true,
        "sign $name ca-names subjectAltName=IP:127.0.0.1",
    ),
    (
        "excluded-address",
        false,
        "sign $name ca-names subjectAltName=IP:10.1.1.1",
    ),
    (
        "uri",
        true,
        "sign $name ca-names subjectAltName=URI:spiffe://cluster/x",
    ),
    (
        "uri-without-host",
        false,
        "sign $name ca-names subjectAltName=URI:urn:x",
    ),
    ("no-name", true, "sign $name ca-names"),
    (
        "chain",
        true,
        "sign $name intermediate; cp intermediate.pem $name-chain",
    ),
    ("chain-not-sent", false, "sign $name intermediate"),
    (
        "chain-of-version-1",
        false,
        "sign $name intermediate-v1; cp intermediate-v1.pem $name-chain",
    ),
    (
        "chain-of-leaf",
        false,
        "sign $name intermediate-leaf; cp intermediate-leaf.pem $name-chain",
    ),
    (
        "chain-for-servers",
        false,
        "sign $name intermediate-servers; cp intermediate-servers.pem $name-chain",
    ),
    (
        "chain-too-long",
        false,
        "sign $name intermediate-pathlen-0; cp intermediate-pathlen-0.pem $name-chain",
    ),
    ("issuer-pathlen-0", true, "sign $name ca-pathlen-0"),
];

fn shell(dir: &Path, commands: &str) {
    let output = Command::new("bash")
        .args(["-c", &format!("{SHELL_FUNCTIONS}{commands}")])
        .current_dir(dir)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let errors = std::fs::read_to_string(dir.join("errors")).unwrap_or_default();
    assert!(output.status.success(), "{commands}: {errors}");
}

/// Creates a directory with the CAs, and a server certificate that all clients accept.
fn create_cas() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    shell(dir.path(), CREATE_CAS);
    shell(
        dir.path(),
        "sign server ca subjectAltName=IP:127.0.0.1,DNS:localhost",
    );
    dir
}

/// Returns whether a member serves a client with this certificate and TLS version.
fn is_served(dir: &Path, name: &str, address: &str, version: &str) -> bool {
    let own_key = dir.join(format!("{name}-key.pem"));
    let key = if own_key.exists() {
        own_key
    } else {
        dir.join("key.pem")
    };
    let chain = dir.join(format!("{name}-chain"));

    let mut client = Command::new("timeout");
    client
        .args([
            "20", "openssl", "s_client", "-quiet", "-connect", address, version,
        ])
        .args([
            "-cipher",
            "DEFAULT@SECLEVEL=0",
            "-alpn",
            "http/1.1",
            "-cert",
        ])
        .arg(dir.join(format!("{name}.pem")))
        .arg("-key")
        .arg(key);
    if chain.exists() {
        client.arg("-cert_chain").arg(chain);
    }

    let request = dir.join("http");
    std::fs::write(
        &request,
        format!("GET /version HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"),
    )
    .unwrap();

    let output = client
        .stdin(std::fs::File::open(request).unwrap())
        .output()
        .unwrap();
    combined_output(&output).contains("etcdserver")
}

fn mtls_member(binary: Binary, dir: &Path) -> MemberBuilder {
    let path = |name: &str| dir.join(name).display().to_string();
    MemberBuilder::new(binary)
        .client_tls()
        .flag(format!("--cert-file={}", path("server.pem")))
        .flag(format!("--key-file={}", path("key.pem")))
        .flag(format!("--trusted-ca-file={}", path("trusted")))
        .flag("--client-cert-auth")
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn client_certificate_validation_matches_etcd() {
    let dir = create_cas();
    let dir = dir.path();
    for (name, _, commands) in CLIENT_CERTS {
        shell(dir, &format!("name={name}; {commands}"));
    }

    let mut problems = Vec::new();
    for binary in [Binary::Etcd, server_under_test()] {
        let member = mtls_member(binary, dir).start().await;
        for (name, expected, _) in CLIENT_CERTS {
            for version in ["-tls1_2", "-tls1_3"] {
                let served = is_served(dir, name, &member.address(), version);
                if served != *expected {
                    problems.push(format!(
                        "{} {name} {version}: served={served}",
                        binary.name()
                    ));
                }
            }
        }

        if binary == Binary::MetaStore {
            let rejection_message = "rejected connection on client endpoint";
            for needle in [
                ["CN=unknown-issuer", "signed by unknown authority"],
                [
                    "CN=issuer-cannot-sign",
                    "is not authorized to sign other certificates",
                ],
                [
                    "CN=unknown-critical",
                    "unhandled critical extension 1.2.3.4",
                ],
            ] {
                wait_for_log(&member, &[rejection_message, needle[0], needle[1]]).await;
            }
        }
    }

    assert!(problems.is_empty(), "{problems:#?}");
}

/// Server certificates that etcd's clients accept: name, and the commands that create it.
const SERVER_CERTS: &[(&str, &str)] = &[
    (
        "is-ca",
        "sign $name ca \"$names\\nbasicConstraints=critical,CA:TRUE\"",
    ),
    (
        "any-usage",
        "sign $name ca \"$names\\nextendedKeyUsage=anyExtendedKeyUsage\"",
    ),
    (
        "policies",
        "sign $name ca \"$names\\ncertificatePolicies=critical,1.2.3.4\"",
    ),
    (
        "rsa-1024",
        "make_key $name-key RSA rsa_keygen_bits:1024; key=$name-key sign $name ca $names",
    ),
    (
        "rsa-3",
        "openssl genrsa -3 -out $name-key.pem 2048; key=$name-key sign $name ca $names",
    ),
    (
        "p-521",
        "make_key $name-key EC ec_paramgen_curve:P-521; key=$name-key sign $name ca $names",
    ),
];

/// Creates the certificates of [`SERVER_CERTS`], and returns each with its key.
fn create_server_certs(dir: &Path) -> Vec<(PathBuf, PathBuf)> {
    let names = "subjectAltName=IP:127.0.0.1,DNS:localhost";
    SERVER_CERTS
        .iter()
        .map(|(name, commands)| {
            shell(dir, &format!("name={name} names={names}; {commands}"));
            shell(
                dir,
                &format!("[[ -f {name}-key.pem ]] || cp key.pem {name}-key.pem"),
            );
            (
                dir.join(format!("{name}.pem")),
                dir.join(format!("{name}-key.pem")),
            )
        })
        .collect()
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn server_certificates_that_work_with_etcd_are_accepted() {
    let dir = create_cas();
    let dir = dir.path();
    let ca = dir.join("ca.pem");
    for (cert, key) in create_server_certs(dir) {
        for binary in [Binary::Etcd, server_under_test()] {
            let member = MemberBuilder::new(binary)
                .client_tls()
                .flag(format!("--cert-file={}", cert.display()))
                .flag(format!("--key-file={}", key.display()))
                .start()
                .await;
            assert_ok(&etcdctl(&member.endpoint(), Some(&ca), None, "put a b"));
        }
    }
}

#[tokio::test]
async fn peer_certificates_that_work_with_etcd_are_accepted() {
    let dir = create_cas();
    let dir = dir.path();
    let server_certs = create_server_certs(dir);
    for pairs in server_certs.chunks(3) {
        let members: Vec<Member> = start_peer_tls_cluster(|builder, index| {
            let (cert, key) = &pairs[index];
            builder
                .flag(format!("--peer-cert-file={}", cert.display()))
                .flag(format!("--peer-key-file={}", key.display()))
                .flag(format!(
                    "--peer-trusted-ca-file={}",
                    dir.join("ca.pem").display()
                ))
                .flag("--peer-client-cert-auth")
        })
        .await;
        assert_replicates(&members, "value").await;
    }
}
