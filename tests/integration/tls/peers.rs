//! Peer TLS.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::server_under_test;
use metastore_tests::certificates::{CertPair, TestCa, client_config, request};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually, skip};

use super::{Certificates, http_get, wait_for_log};
use crate::support::{peers, restart_with_flag, start_members};

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(40);

/// Starts three members with `https` peer URLs.
pub async fn start_peer_tls_cluster(
    setup: impl Fn(MemberBuilder, usize) -> MemberBuilder,
) -> Vec<Member> {
    let builders: Vec<_> = (0..3)
        .map(|index| {
            let builder = MemberBuilder::new(server_under_test())
                .name(&format!("m{index}"))
                .peer_tls();
            setup(builder, index)
        })
        .collect();
    let initial_cluster = peers(&builders);
    let builders = builders.into_iter();
    start_members(builders.map(|builder| builder.initial_cluster(initial_cluster.clone()))).await
}

/// Writes through each member, and reads the value back from the next one.
pub async fn assert_replicates(members: &[Member], value: &str) {
    for (index, member) in members.iter().enumerate() {
        let reader = members[(index + 1) % members.len()].client();
        let writer = member.client();
        let key = format!("key-{index}");
        eventually("the write is replicated", CLUSTER_TIMEOUT, || async {
            writer
                .put(key.clone(), value.to_owned())
                .await
                .map_err(|error| error.to_string())?;
            let (pair, _) = reader
                .get(key.clone())
                .await
                .map_err(|error| error.to_string())?;
            match pair {
                Some(pair) if pair.value == value.as_bytes() => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}

#[tokio::test]
async fn three_members_use_peer_tls_and_reload_certificates() {
    let certificates = Certificates::new();
    let mut members = start_peer_tls_cluster(|builder, _| {
        certificates
            .with_peer_tls(builder, &certificates.server)
            .flag("--peer-client-cert-auth")
            .flag("--peer-cert-allowed-cn=server,second")
    })
    .await;
    assert_replicates(&members, "first").await;

    // Try plaintext, a certificate from another CA, and one with a CN that is not allowed.
    let address = members[0].builder().peer_address();
    let plaintext_response = http_get(&address, "/version", None).await;
    assert!(
        !plaintext_response.contains("etcdserver"),
        "{plaintext_response}"
    );
    let rejection_message = "rejected connection on peer endpoint";
    wait_for_log(
        &members[0],
        &[
            rejection_message,
            "remote-addr",
            "first record does not look like a TLS handshake",
        ],
    )
    .await;
    let dir = certificates.path();
    let untrusted = TestCa::new("untrusted").issue(dir, "untrusted", request("server"));
    let wrong_name = certificates.client("wrong-name");
    for (pair, reason) in [
        (&untrusted, "certificate signed by unknown authority"),
        (&wrong_name, "client certificate authentication failed"),
    ] {
        let config = client_config(&[certificates.issuer.pem()], Some(pair));
        let response = http_get(&address, "/version", Some(config)).await;
        assert!(!response.contains("etcdserver"), "{response}");
        wait_for_log(&members[0], &[rejection_message, reason]).await;
    }
    // A valid peer certificate is accepted.
    let config = client_config(&[certificates.issuer.pem()], Some(&certificates.server));
    let response = http_get(&address, "/version", Some(config)).await;
    assert!(response.contains("etcdserver"), "{response}");

    // Only new connections use the new certificate, so restart each member.
    certificates.issuer.issue(dir, "server", request("second"));
    for member in &mut members {
        member.kill();
        member.restart().await;
    }
    assert_replicates(&members, "second").await;
}

/// Returns the CPU time of a member's handshake threads and of all its other threads, in 10 ms
/// ticks.
fn cpu_time(member: &Member) -> (u64, u64) {
    let tasks = format!("/proc/{}/task", member.process_id().unwrap());
    let mut times = (0, 0);
    for task in std::fs::read_dir(tasks).unwrap() {
        let stat = std::fs::read_to_string(task.unwrap().path().join("stat")).unwrap();
        let (name, numbers) = stat.rsplit_once(") ").unwrap();
        let numbers = numbers.split(' ').skip(11).take(2);
        let time: u64 = numbers.map(|number| number.parse::<u64>().unwrap()).sum();
        if name.ends_with("(tls") {
            times.0 += time
        } else {
            times.1 += time
        }
    }
    times
}

/// Unauthenticated clients can trigger CPU-intensive handshakes, which must not delay heartbeats or
/// requests.
#[tokio::test]
async fn handshakes_run_on_their_own_threads() {
    const HANDSHAKES: usize = 1000;

    let certificates = Certificates::new();
    let member = certificates.mtls_member().binary(Binary::MetaStore);
    let member = certificates
        .with_peer_tls(member, &certificates.server)
        .flag("--peer-client-cert-auth")
        .start()
        .await;

    let trusted = [certificates.issuer.pem()];
    let config = client_config(&trusted, None);
    let name = "localhost".try_into().unwrap();
    let mut hello = Vec::new();
    let mut client = rustls::ClientConnection::new(config, name).unwrap();
    client.write_tls(&mut hello).unwrap();

    for address in [member.builder().peer_address(), member.address()] {
        let before = cpu_time(&member);
        for _ in 0..HANDSHAKES {
            let mut stream = TcpStream::connect(&address).unwrap();
            stream.write_all(&hello).unwrap();
            // The member responds only after the key exchange and signing, which are the expensive
            // steps.
            stream.read_exact(&mut [0]).unwrap();
        }

        let after = cpu_time(&member);
        let handshake_ticks = after.0 - before.0;
        let other_ticks = after.1 - before.1;
        eprintln!(
            "{address}: {handshake_ticks} ticks on handshake threads, {other_ticks} on others"
        );
        assert!(
            other_ticks < handshake_ticks,
            "{other_ticks} ticks on other threads, {handshake_ticks} on handshake threads"
        );
    }
}

#[tokio::test]
async fn a_member_dials_from_its_advertised_address_with_the_feature_gate() {
    // Connecting a UDP socket sends nothing, and reveals the address of the default route.
    let udp_socket = std::net::UdpSocket::bind("0.0.0.0:0").unwrap();
    if udp_socket.connect("192.0.2.1:9").is_err() {
        return skip("this machine has only loopback addresses");
    }
    let address = udp_socket.local_addr().unwrap().ip();
    let peer = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = MemberBuilder::new(server_under_test()).advertise_peer(format!("{address}:1"));
    let members = vec![
        (builder.member_name().to_owned(), builder.peer_url()),
        (
            "peer".to_owned(),
            format!("http://{}", peer.local_addr().unwrap()),
        ),
    ];
    let _member = builder
        .initial_cluster(members)
        .flag("--feature-gates=SetMemberLocalAddr=true")
        .spawn();
    let accepted = tokio::time::timeout(CLUSTER_TIMEOUT, peer.accept()).await;
    assert_eq!(accepted.unwrap().unwrap().1.ip(), address);
}

#[tokio::test]
async fn a_peer_certificate_for_another_address_is_rejected() {
    let certificates = Certificates::new();
    let builder = MemberBuilder::new(server_under_test());
    let member = certificates
        .with_peer_tls(builder, &certificates.server)
        .start()
        .await;
    let wrong_address_cert = certificates.for_hosts("elsewhere", &["192.0.2.7"]);
    let config = client_config(&[certificates.issuer.pem()], Some(&wrong_address_cert));
    let address = member.builder().peer_address();
    let response = http_get(&address, "/version", Some(config)).await;
    assert!(!response.contains("etcdserver"), "{response}");
    wait_for_log(
        &member,
        &[
            "rejected connection on peer endpoint",
            "x509: certificate is valid for 192.0.2.7, not 127.0.0.1",
            "ip-addresses",
        ],
    )
    .await;
}

#[tokio::test]
async fn peer_auto_tls_certificates_survive_a_restart() {
    let mut members = start_peer_tls_cluster(|builder, _| builder.flag("--peer-auto-tls")).await;
    assert_replicates(&members, "first").await;
    let cert = members[0].data_dir().join("fixtures/peer/cert.pem");
    let original_pem = std::fs::read(&cert).unwrap();
    for member in &mut members {
        member.kill();
    }
    for member in &mut members {
        member.respawn();
    }
    for member in &mut members {
        member.ready().await;
    }
    assert_replicates(&members, "second").await;
    assert_eq!(std::fs::read(&cert).unwrap(), original_pem);
}

/// The member whose certificate is rejected logs the TLS alert that it receives.
#[tokio::test]
async fn a_rejected_peer_certificate_is_logged() {
    let certificates = Certificates::new();
    let wrong_cn_cert = certificates.for_hosts("other", &["127.0.0.1"]);
    let builders: Vec<_> = [&certificates.server, &wrong_cn_cert]
        .into_iter()
        .enumerate()
        .map(|(index, pair)| {
            let builder = MemberBuilder::new(server_under_test()).name(&format!("m{index}"));
            certificates
                .with_peer_tls(builder, pair)
                .flag("--peer-client-cert-auth")
                .flag("--peer-cert-allowed-cn=server")
        })
        .collect();
    let initial_cluster = peers(&builders);
    let members: Vec<_> = builders
        .into_iter()
        .map(|builder| builder.initial_cluster(initial_cluster.clone()).spawn())
        .collect();
    wait_for_log(
        &members[1],
        &["\"level\":\"warn\"", "remote error: tls: bad certificate"],
    )
    .await;
}

/// A rolling migration: accept TLS and plaintext, switch the peer URLs, then accept only TLS. The
/// cluster stays available throughout, and a client certificate from the same CA gives no access to
/// the peer port.
#[tokio::test]
async fn a_running_cluster_migrates_from_plaintext_to_peer_tls() {
    let certificates = Certificates::new();
    let pair = certificates.for_hosts("member", &["127.0.0.1", "*.members.example"]);
    let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
    for member in &mut cluster.members {
        for (name, path) in [
            ("cert-file", &pair.cert),
            ("key-file", &pair.key),
            ("trusted-ca-file", &certificates.ca),
        ] {
            member.add_flag(&format!("--peer-{name}={}", path.display()));
        }
        member.add_flag("--peer-client-cert-auth");
        member.add_flag("--peer-cert-allowed-hostname=any.members.example");
    }
    restart_with_peer_schemes(&mut cluster, &["https", "http"]).await;

    let client = cluster.members[0].client();
    for member in client.members().await.unwrap() {
        let request = pb::MemberUpdateRequest {
            id: member.id,
            peer_ur_ls: vec![member.peer_ur_ls[0].replace("http:", "https:")],
        };
        let mut cluster_client = client.cluster.clone();
        cluster_client.member_update(request).await.unwrap();
        assert_replicates(&cluster.members, "mixed schemes").await;
    }
    restart_with_peer_schemes(&mut cluster, &["https"]).await;

    let trusted = [certificates.issuer.pem()];
    let is_served = async |identity: Option<&CertPair>| {
        let address = cluster.members[0].builder().peer_address();
        let tls = identity.map(|identity| client_config(&trusted, Some(identity)));
        http_get(&address, "/version", tls)
            .await
            .contains("etcdserver")
    };
    assert!(is_served(Some(&pair)).await);
    assert!(!is_served(None).await);
    assert!(!is_served(Some(&certificates.client("alice"))).await);
}

async fn restart_with_peer_schemes(cluster: &mut Cluster, schemes: &[&str]) {
    for index in 0..cluster.members.len() {
        let member = &mut cluster.members[index];
        let address = member.builder().peer_address();
        let urls: Vec<_> = schemes
            .iter()
            .map(|scheme| format!("{scheme}://{address}"))
            .collect();
        restart_with_flag(member, &format!("--listen-peer-urls={}", urls.join(","))).await;
        assert_replicates(&cluster.members, &format!("{schemes:?} {index}")).await;
    }
}
