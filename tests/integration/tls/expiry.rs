//! The metrics about the expiry of certificates.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use metastore_tests::certificates::{TestCa, replace, request};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, MemberBuilder, exposition, http};

const EXPIRATION: &str = "metastore_certificate_expiration_timestamp_seconds";
const NOT_BEFORE: &str = "metastore_certificate_not_before_timestamp_seconds";

/// Returns one line for each series of `metric`, in order.
fn scrape(address: &str, metric: &str) -> Vec<String> {
    let text = http::get(address, "/metrics").text();
    let families = exposition::parse(&text);
    families[metric]
        .samples
        .iter()
        .map(|((_, labels), value)| {
            let file = Path::new(&labels["file"]).file_name().unwrap().display();
            let index = &labels["index"];
            let role = &labels["role"];
            let subject = &labels["subject"];
            format!("{file} {index} {role} {subject} {value}")
        })
        .collect()
}

#[tokio::test]
async fn the_expiry_metrics_show_the_certificates_in_use() {
    let time = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let issue = |ca: &TestCa, name: &str, not_after| {
        let request = request(name).valid(time(1_000_000_000), time(not_after));
        ca.issue(dir, name, request)
    };

    let old_ca = TestCa::valid_until("CA", time(4_100_000_000));
    let ca_file = old_ca.write(&dir.join("ca.pem"));
    let server = issue(&old_ca, "server", 4_000_000_001);
    let peer = issue(&old_ca, "peer", 4_000_000_002);
    let dialer = issue(&old_ca, "dialer", 4_000_000_003);
    let address = format!("127.0.0.1:{}", free_port());
    let flags = [
        ("cert-file", &server.cert),
        ("key-file", &server.key),
        ("trusted-ca-file", &ca_file),
        ("peer-cert-file", &peer.cert),
        ("peer-key-file", &peer.key),
        ("peer-client-cert-file", &dialer.cert),
        ("peer-client-key-file", &dialer.key),
        ("peer-trusted-ca-file", &ca_file),
    ];
    let mut builder = MemberBuilder::new(Binary::MetaStore)
        .client_tls()
        .peer_tls()
        .flag(format!("--listen-metrics-urls=http://{address}"));
    for (flag, path) in flags {
        builder = builder.flag(format!("--{flag}={}", path.display()));
    }
    let _member = builder.start().await;

    assert_eq!(
        scrape(&address, EXPIRATION),
        [
            "ca.pem 0 issuer CN=CA 4100000000",
            "dialer.pem 0 own CN=dialer 4000000003",
            "peer.pem 0 own CN=peer 4000000002",
            "server.pem 0 own CN=server 4000000001",
        ]
    );
    assert_eq!(
        scrape(&address, NOT_BEFORE)[3],
        "server.pem 0 own CN=server 1000000000"
    );

    // A rotation adds a CA with the same name. The member still depends on the old one.
    let new_ca = TestCa::valid_until("CA", time(4_200_000_000));
    let bundle = [old_ca.pem(), new_ca.pem()].concat();
    replace(&ca_file, bundle.as_bytes());
    assert_eq!(
        scrape(&address, EXPIRATION)[..2],
        [
            "ca.pem 0 issuer CN=CA 4100000000",
            "ca.pem 1 trusted CN=CA 4200000000"
        ]
    );

    // The renewals show although no TLS connection has been opened since.
    for name in ["server", "peer", "dialer"] {
        issue(&new_ca, name, 4_150_000_000);
    }
    let renewed = [
        "ca.pem 0 trusted CN=CA 4100000000",
        "ca.pem 1 issuer CN=CA 4200000000",
        "dialer.pem 0 own CN=dialer 4150000000",
        "peer.pem 0 own CN=peer 4150000000",
        "server.pem 0 own CN=server 4150000000",
    ];
    assert_eq!(scrape(&address, EXPIRATION), renewed);

    // A renewal that forgets the key is not loaded, so it must not silence the alert.
    let without_key = issue(&new_ca, "other", 4_190_000_000);
    replace(&server.cert, &std::fs::read(without_key.cert).unwrap());
    assert_eq!(scrape(&address, EXPIRATION), renewed);
}
