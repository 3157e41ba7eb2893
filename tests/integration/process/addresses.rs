//! Host names with several addresses, equivalent IPv6 notations, and HTTP proxies.

use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::Duration;

use metastore_tests::binaries::{metastorectl, server_under_test};
use metastore_tests::prerequisites::{Namespaces, enter_namespaces, replace_system_file};
use metastore_tests::{Member, MemberBuilder, skip};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpSocket};
use tokio::process::Command;

use super::with_test_timeout;

/// Makes connection attempts to `address` hang, by filling the listener's accept queue.
fn black_hole(address: SocketAddr) -> (TcpListener, Vec<TcpStream>) {
    let socket = TcpSocket::new_v6().unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(100)).ok();
    (listener, std::iter::from_fn(connect).collect())
}

async fn can_put(endpoint: &str, environment: &[(&str, &str)]) -> bool {
    let mut command = Command::new(metastorectl());
    command.env_clear().envs(environment.iter().copied());
    let output = command
        .args(["--endpoints", endpoint, "put", "a", "b"])
        .output();
    output.await.unwrap().status.success()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unresponsive_first_address_of_a_host_is_skipped() {
    if !enter_namespaces(Namespaces::Mount) {
        return;
    }
    replace_system_file("/etc/hosts", "::1 localhost\n127.0.0.1 localhost\n");

    with_test_timeout(async {
        let to_localhost = |address: String| address.replace("127.0.0.1", "localhost");
        let resolve = |address: String| {
            to_localhost(address)
                .to_socket_addrs()
                .unwrap()
                .next()
                .unwrap()
        };

        let builders = ["a", "b"].map(|name| {
            let builder = MemberBuilder::new(server_under_test()).name(name);
            let address = to_localhost(builder.peer_address());
            builder.advertise_peer(address)
        });
        if resolve(builders[0].peer_address()).is_ipv4() {
            return skip("localhost does not resolve to ::1 first");
        }

        let _black_holes = builders.each_ref().map(|builder| {
            [builder.peer_address(), builder.client_address()]
                .map(resolve)
                .map(black_hole)
        });
        let peers = builders
            .each_ref()
            .map(MemberBuilder::initial_cluster_entry);
        let mut members = builders.map(|builder| builder.initial_cluster(peers.to_vec()).spawn());

        members[0].ready().await;
        assert!(can_put(&to_localhost(members[0].endpoint()), &[]).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn equivalent_ipv6_notations_are_equal() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(server_under_test());
        let ipv4_mapped_address = builder
            .client_address()
            .replace("127.0.0.1", "[::ffff:127.0.0.1]");
        let member = builder
            .advertise_peer("[fd11::1]:2380".to_owned())
            .initial_cluster(vec![(
                "default".into(),
                "http://[FD11:0:0::0001]:2380".into(),
            )])
            .flag(format!("--listen-client-urls=http://{ipv4_mapped_address}"));
        member.start().await.client().put("a", "b").await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_client_honors_the_proxy_environment_variables() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("http://user:secret@{}", listener.local_addr().unwrap());
        let target = member.address();

        let proxy_task = tokio::spawn(async move {
            let mut client = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while client.read_line(&mut head).await.unwrap() > "\r\n".len() {}
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            let mut server = tokio::net::TcpStream::connect(target).await.unwrap();
            let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            head
        });

        let environment = [("HTTPS_PROXY", &*proxy), ("no_proxy", "0.0.0.0")];
        // Loopback addresses and `no_proxy` entries bypass the proxy.
        assert!(can_put(&member.endpoint(), &environment).await);
        assert!(
            can_put(
                &member.endpoint().replace("127.0.0.1", "0.0.0.0"),
                &environment
            )
            .await
        );
        assert!(can_put("http://behind.test:2379", &environment).await);

        let head = proxy_task.await.unwrap();
        assert!(head.starts_with("CONNECT behind.test:2379 "), "{head}");
        assert!(head.contains("Basic dXNlcjpzZWNyZXQ="), "{head}");
    })
    .await;
}
