//! Cluster bootstrap by discovery: through another etcd, and through DNS SRV records.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use metastore_proto::etcdserverpb::RangeRequest;
use metastore_tests::binaries::{metastorectl, server_under_test, tool};
use metastore_tests::member::free_port;
use metastore_tests::prerequisites::{Namespaces, enter_namespaces, replace_system_file};
use metastore_tests::{Binary, Client, Member, MemberBuilder, eventually};

use crate::support::{KillOnDrop, start_members, wait_for_value};

const TIMEOUT: Duration = Duration::from_secs(40);

fn member(registry: &Member, name: &str, token: &str) -> MemberBuilder {
    MemberBuilder::new(server_under_test())
        .name(name)
        .without_initial_cluster()
        .flag(format!("--discovery-token={token}"))
        .flag(format!("--discovery-endpoints={}", registry.endpoint()))
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn cluster_bootstraps_with_etcd_discovery() {
    let registry = Member::start(Binary::Etcd).await;
    let client = registry.client();
    client
        .put("/_etcd/registry/abc/_config/size", "3")
        .await
        .unwrap();
    let builders = ["m0", "m1", "m2"].map(|name| member(&registry, name, "abc"));
    let mut members = start_members(builders).await;
    let member_list = members[0].client().members().await.unwrap();
    assert_eq!(member_list.len(), 3);
    // The registry entries have etcd's format: member ID, name and URL.
    assert_eq!(registry_entries(&client).await, {
        let entry = |member: &metastore_proto::etcdserverpb::Member| {
            let key = format!("/_etcd/registry/abc/members/{:x}", member.id);
            (key, format!("{}={}", member.name, member.peer_ur_ls[0]))
        };
        member_list.iter().map(entry).collect()
    });
    members[0].client().put("a", "b").await.unwrap();
    wait_for_value(&members[2].client(), "a", "b", TIMEOUT).await;

    // A fourth member and an unknown token are both rejected.
    for (name, token, reason) in [
        ("m3", "abc", "discovery: cluster is full"),
        ("m4", "xyz", "discovery: size key not found"),
    ] {
        let (status, log) = member(&registry, name, token).run_until_exit().await;
        assert!(!status.success());
        assert!(log.contains(reason), "{log}");
    }
    // A restart does not need the registry.
    drop(registry);
    members[1].kill();
    members[1].restart().await;
}

async fn registry_entries(client: &Client) -> BTreeSet<(String, String)> {
    let request = RangeRequest {
        key: "/_etcd/registry/abc/members/".into(),
        range_end: "/_etcd/registry/abc/members0".into(),
        ..Default::default()
    };
    let response = client.kv.clone().range(request).await.unwrap().into_inner();
    response
        .kvs
        .iter()
        .map(|pair| {
            let pair = metastore_tests::client::decode(pair);
            (
                String::from_utf8(pair.key.to_vec()).unwrap(),
                String::from_utf8(pair.value.to_vec()).unwrap(),
            )
        })
        .collect()
}

/// The domain that the fake name server serves.
const DOMAIN: &str = "example.test";
/// The name server's address. resolv.conf implies port 53, so use a loopback address that is likely
/// to be free.
const NAME_SERVER: &str = "127.0.0.77:53";

/// Hosts and ports of each service.
type Services = BTreeMap<String, Vec<(String, u16)>>;

/// Serves SRV records for the services, and A records (127.0.0.1) for their targets.
fn serve_dns(socket: &std::net::UdpSocket, services: &Services) {
    let mut query = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut query) {
        let query = &query[..length];
        let mut labels = Vec::new();
        let mut offset = 12;
        while offset < length && query[offset] != 0 {
            let end = offset + 1 + usize::from(query[offset]);
            labels.push(String::from_utf8_lossy(&query[offset + 1..end]).to_lowercase());
            offset = end;
        }
        let name = labels.join(".");
        let record_type = query[offset + 2];

        let mut records = Vec::new();
        let service = services.get(&name);
        let is_host = services.values().flatten().any(|(host, _)| *host == name);
        if let (33, Some(targets)) = (record_type, service) {
            for (host, port) in targets {
                let mut data = vec![0, 0, 0, 0];
                data.extend(port.to_be_bytes());
                for label in host.split('.') {
                    data.push(u8::try_from(label.len()).unwrap());
                    data.extend(label.as_bytes());
                }
                data.push(0);
                records.push((33, data));
            }
        } else if record_type == 1 && is_host {
            records.push((1, vec![127, 0, 0, 1]));
        }

        let code = if service.is_some() || is_host {
            0x80
        } else {
            0x83
        };
        let mut response = query[..2].to_vec();
        response.extend([0x81, code, 0, 1, 0, u8::try_from(records.len()).unwrap()]);
        response.extend([0; 4]);
        response.extend(&query[12..offset + 5]);
        for (record_type, data) in records {
            response.extend([0xc0, 12, 0, record_type, 0, 1, 0, 0, 0, 60, 0]);
            response.push(u8::try_from(data.len()).unwrap());
            response.extend(data);
        }
        let _ = socket.send_to(&response, client);
    }
}

#[tokio::test]
#[ignore = "needs external tools"]
async fn cluster_bootstraps_with_dns_discovery() {
    // The namespace has no network, so install the tools first.
    let etcdctl = tool("etcdctl");
    if !enter_namespaces(Namespaces::MountAndNetwork) {
        return;
    }
    let socket = std::net::UdpSocket::bind(NAME_SERVER).unwrap();
    replace_system_file("/etc/resolv.conf", "nameserver 127.0.0.77\n");

    let builders = ["a", "b"].map(|name| MemberBuilder::new(server_under_test()).name(name));
    let port_of = |address: String| address.rsplit_once(':').unwrap().1.to_owned();
    let port = |builder: &MemberBuilder| port_of(builder.peer_address());
    let host = |builder: &MemberBuilder| format!("{}.{DOMAIN}", builder.member_name());
    let targets = |port: &dyn Fn(&MemberBuilder) -> String| -> Vec<(String, u16)> {
        builders
            .iter()
            .map(|builder| (host(builder), port(builder).parse().unwrap()))
            .collect()
    };
    let services = Services::from([
        (format!("_etcd-server._tcp.{DOMAIN}"), targets(&port)),
        (
            format!("_etcd-client-named._tcp.{DOMAIN}"),
            targets(&|builder| port_of(builder.client_address())),
        ),
    ]);
    std::thread::spawn(move || serve_dns(&socket, &services));

    let mut processes = Vec::new();
    for builder in &builders {
        let builder = builder
            .clone()
            .without_initial_cluster()
            .flag(format!("--discovery-srv={DOMAIN}"))
            .flag(format!(
                "--initial-advertise-peer-urls=http://{}:{}",
                host(builder),
                port(builder)
            ));
        let child = Command::new(server_under_test().path())
            .args(builder.command_line())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        processes.push(KillOnDrop(child));
    }
    let client = Client::new(&format!("http://{}", builders[0].client_address()));
    let members = eventually("both members serve", TIMEOUT, || async {
        let members = client.members().await.map_err(|error| error.to_string())?;
        if members.iter().all(|member| !member.name.is_empty()) {
            Ok(members)
        } else {
            Err(format!("{members:?}"))
        }
    })
    .await;
    let mut names: Vec<_> = members.iter().map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "b"]);
    assert_client_dns_discovery(etcdctl).await;
}

/// Checks `--discovery-srv` in etcdctl, metastorectl and the `gateway` and `grpc-proxy`
/// subcommands.
async fn assert_client_dns_discovery(etcdctl: PathBuf) {
    let srv_flags = [
        format!("--discovery-srv={DOMAIN}"),
        "--discovery-srv-name=named".to_owned(),
    ];

    for binary in [etcdctl, metastorectl()] {
        let run_cli = |flags: &[&str]| {
            let output = Command::new(&binary).args(&srv_flags).args(flags).output();
            output.unwrap()
        };
        let output = run_cli(&["put", "found", "by dns"]);
        assert_eq!(output.stdout, b"OK\n", "{binary:?}: {output:?}");

        // If all discovered endpoints are ignored as insecure, the client falls back to
        // `--endpoints`.
        let output = run_cli(&[
            "--insecure-discovery=false",
            "--endpoints=127.0.0.1:9",
            "--command-timeout=300ms",
            "--dial-timeout=300ms",
            "get",
            "found",
        ]);
        assert!(!output.status.success(), "{binary:?}: {output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            stderr.contains("ignoring discovered insecure endpoint \"http://"),
            "{binary:?}: {stderr}"
        );

        // A domain without records is an error.
        let output = Command::new(&binary)
            .args(["--discovery-srv=nowhere.test", "get", "found"])
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(1), "{binary:?}: {output:?}");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            stderr.contains("dns lookup errors: "),
            "{binary:?}: {stderr}"
        );
    }

    for command in ["gateway", "grpc-proxy"] {
        for binary in [Binary::Etcd, server_under_test()] {
            let listen_address = format!("127.0.0.1:{}", free_port());
            let child = Command::new(binary.path())
                .args([command, "start", "--insecure-discovery"])
                .args(&srv_flags)
                .arg(format!("--listen-addr={listen_address}"))
                .arg("--endpoints=127.0.0.1:9")
                .stderr(std::process::Stdio::null())
                .spawn()
                .unwrap();
            let _proxy = KillOnDrop(child);
            let client = Client::new(&format!("http://{listen_address}"));
            wait_for_value(&client, "found", "by dns", TIMEOUT).await;
        }
    }
}
