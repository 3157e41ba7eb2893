//! Command lines, URLs and files as people, templates and editors write them.

#![allow(missing_docs, clippy::unwrap_used)]

mod differential;
mod variations;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_tests::binaries::metastorectl;
use metastore_tests::certificates::{TestCa, request};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Client, Member, MemberBuilder};

use crate::support::{KillOnDrop, grant, peers, retry, start_members, wait_for_log};

const TIMEOUT: Duration = Duration::from_secs(30);

fn metastoreutl() -> PathBuf {
    metastorectl().with_file_name("metastoreutl")
}

fn ctl(member: &Member) -> Command {
    let mut command = Command::new(metastorectl());
    command.arg(format!("--endpoints={}", member.endpoint()));
    command
}

#[track_caller]
fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn append(path: &Path, text: &str) {
    let mut file = std::fs::File::options().append(true).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

/// Two members whose peer URLs end with a comment that systemd has kept.
fn commented_members(binary: Binary) -> [MemberBuilder; 2] {
    let builders = ["a", "b"].map(|name| {
        let builder = MemberBuilder::new(binary).name(name);
        let address = format!("{}# all hosts", builder.peer_address());
        builder
            .flag(format!("--listen-peer-urls=http://{address}"))
            .advertise_peer(address)
    });
    let initial_cluster = peers(&builders);
    builders.map(|builder| builder.initial_cluster(initial_cluster.clone()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_comment_after_a_url_causes_only_a_warning() {
    let members = start_members(commented_members(Binary::MetaStore)).await;
    wait_for_log(&members[0], &["the text after # in --listen-peer-urls"]).await;
    assert!(!members[0].log().contains("# in --listen-client-urls"));
    assert!(!members[0].log().contains("invalid peer URL"));
    let list = stdout(ctl(&members[1]).args(["member", "list"]));
    assert_eq!(list.matches("#%20all%20hosts, ").count(), 2, "{list}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn peer_urls_that_etcd_has_stored_are_used_or_logged() {
    const INVALID_URL: &str = "http://127.0.0.1:99999";
    let mut members = start_members(commented_members(Binary::Etcd)).await;
    let mut second = members[0].client().members().await.unwrap();
    second.retain(|member| member.name == "b");
    let update = pb::MemberUpdateRequest {
        id: second[0].id,
        peer_ur_ls: vec![second[0].peer_ur_ls[0].clone(), INVALID_URL.to_owned()],
    };
    members[0]
        .client()
        .cluster
        .member_update(update)
        .await
        .unwrap();
    let expected = stdout(ctl(&members[1]).args(["member", "list"]));

    for member in &mut members {
        member.terminate().await;
    }
    let builders = members.iter().map(|member| member.builder().clone());
    let ours = start_members(builders.map(|builder| builder.binary(Binary::MetaStore))).await;
    assert_eq!(stdout(ctl(&ours[1]).args(["member", "list"])), expected);
    let client = ours[0].client();
    retry("a put succeeds", TIMEOUT, || client.put("a", "b")).await;
    wait_for_log(&ours[0], &["ignoring an invalid peer URL", INVALID_URL]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_is_restored_with_the_flags_in_any_position() {
    let member = Member::start(Binary::MetaStore).await;
    let dir = tempfile::tempdir().unwrap();
    stdout(
        ctl(&member)
            .args(["snapshot", "save", "s.db"])
            .current_dir(&dir),
    );

    for (line, directory, revision) in [
        // This is the command in Kubernetes' documentation.
        ("--data-dir restored snapshot restore s.db", "restored", 1),
        (
            "--bump-revision 1_000 snap --mark-compacted=1 restore --data-dir= --wal-dir= s.db",
            "default.metastore",
            1001,
        ),
    ] {
        stdout(
            Command::new(metastoreutl())
                .args(line.split(' '))
                .current_dir(&dir),
        );
        let directory = dir.path().join(directory);
        let builder = MemberBuilder::new(Binary::MetaStore).data_dir(&directory);
        let restored = builder.start().await;
        assert_eq!(restored.client().get("a").await.unwrap().1, revision);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_proxies_accept_what_templates_write() {
    let member = Member::start(Binary::MetaStore).await;
    let endpoint = member.endpoint();
    for line in [
        format!("grpc-proxy start --endpoints={endpoint},"),
        format!("grpc-proxy --debug=0 --max-send-bytes 0x100000 start --endpoints=\"{endpoint}\""),
        format!("grpc-proxy start --enable-pprof true --endpoints=nonsense,{endpoint}#comment"),
        format!("gateway --discovery-srv-name start start --retry-delay=0 --endpoints={endpoint}#"),
    ] {
        let address = format!("127.0.0.1:{}", free_port());
        let mut proxy = Command::new(Binary::MetaStore.path());
        proxy
            .args(line.split(' '))
            .args(["--listen-addr", &address])
            .stderr(Stdio::null());
        let _proxy = KillOnDrop(proxy.spawn().unwrap());
        let client = Client::new(&format!("http://{address}"));
        retry(&line, TIMEOUT, || client.put("a", "b")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_pem_block_is_skipped_with_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let ca_file = ca.write(&dir.path().join("ca.pem"));
    let pair = ca.issue(dir.path(), "server", request("server"));
    let intact = ca.issue(dir.path(), "client", request("client"));
    let damaged = [&ca_file, &pair.cert, &pair.key].map(|file| {
        append(file, "-----BEGIN CERTIFICATE-----\nMIIB\n");
        file.to_str().unwrap()
    });
    let [ca_file, cert, key] = damaged;

    let mut member = MemberBuilder::new(Binary::MetaStore)
        .client_tls()
        .flags(&[
            "--trusted-ca-file",
            ca_file,
            "--cert-file",
            cert,
            "--key-file",
            key,
        ])
        .spawn();
    member.wait_for_ready_log().await;
    for file in damaged {
        wait_for_log(&member, &["skipping a damaged PEM block", file]).await;
    }

    let mut put = ctl(&member);
    put.args([
        "--command-timeout=60s",
        "--cacert",
        ca_file,
        "put",
        "a",
        "b",
    ]);
    put.arg("--cert")
        .arg(&intact.cert)
        .arg("--key")
        .arg(&intact.key);
    let output = put.output().unwrap();
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.stdout, b"OK\n", "{warnings}");
    assert!(
        warnings.lines().count() == 1 && warnings.contains(ca_file),
        "{warnings}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_configuration_file_from_powershell_is_read() {
    let builder = MemberBuilder::new(Binary::MetaStore);
    let (client, peer) = (builder.client_address(), builder.peer_url());
    let text = format!(
        "name: zürich\r\ndata-dir: data\r\nlisten-client-urls: http://{client}\r\n\
         advertise-client-urls: http://{client}\r\nlisten-peer-urls: {peer}\r\n\
         initial-advertise-peer-urls: {peer}\r\n\
         peer-transport-security:\r\n  allowed-cn:\r\n  - a\r\n  -\r\n"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, variations::utf16(&text)).unwrap();
    let builder = builder.flag(format!("--config-file={}", file.path().display()));
    let member = builder.start().await;
    assert_eq!(member.client().members().await.unwrap()[0].name, "zürich");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_byte_order_mark_is_not_part_of_a_password() {
    let builder = MemberBuilder::new(Binary::MetaStore).flag("--bcrypt-cost=4");
    let mut member = builder.start().await;
    stdout(ctl(&member).args(["user", "add", "root:old"]));
    stdout(ctl(&member).args(["auth", "enable"]));

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\u{feff}visible\r\n").unwrap();
    let flag = format!("--root-password-file={}", file.path().display());
    crate::support::restart_with_flag(&mut member, &flag).await;
    let client = member.client();
    retry("root logs in", TIMEOUT, || async {
        let login = pb::AuthenticateRequest {
            name: "root".to_owned(),
            password: "visible".to_owned(),
        };
        AuthClient::new(client.channel.clone())
            .authenticate(login)
            .await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_negative_lease_id_is_printed_as_it_is_read() {
    const ID: &str = "-000000000000005";
    let member = Member::start(Binary::MetaStore).await;
    grant(&member.client(), -5, 600).await;
    let lease = |arguments: &[&str]| stdout(ctl(&member).arg("lease").args(arguments));
    assert_eq!(lease(&["list"]), format!("found 1 leases\n{ID}\n"));
    let granted = lease(&["timetolive", "--", ID]);
    assert!(
        granted.starts_with(&format!("lease {ID} granted")),
        "{granted}"
    );
    assert_eq!(
        lease(&["revoke", "--", ID]),
        format!("lease {ID} revoked\n")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_no_break_space_after_a_value_in_a_transaction_is_not_stored() {
    let member = Member::start(Binary::MetaStore).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "\nput a b\u{a0}\n\n\n").unwrap();
    stdout(ctl(&member).arg("txn").stdin(file.reopen().unwrap()));
    let value = stdout(ctl(&member).args(["get", "a", "--hex", "--print-value-only"]));
    assert_eq!(value, "\\x62\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_piped_password_loses_its_byte_order_mark_and_its_prompt_is_no_output() {
    let member = MemberBuilder::new(Binary::MetaStore).start().await;
    let mut command = ctl(&member);
    command.args(["user", "add", "ann"]).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input
        .write_all(b"\xef\xbb\xbfsecret\r\nsecret\r\n")
        .unwrap();
    drop(input);

    let output = child.wait_with_output().unwrap();
    assert_eq!(output.stdout, b"User ann created\n", "{output:?}");
    assert!(output.stderr.starts_with(b"Password of ann: "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_may_be_on_lines_of_their_own() {
    let member = MemberBuilder::new(Binary::MetaStore).start().await;
    let mut command = Command::new(metastorectl());
    command.arg(format!("--endpoints={0}\n{0}\n", member.endpoint()));
    assert_eq!(stdout(command.args(["put", "a", "b"])), "OK\n");
}

#[test]
fn a_flag_that_is_false_conflicts_with_nothing() {
    let error = |value: &str| {
        let mut command = Command::new(metastoreutl());
        command.args([
            "snapshot",
            "restore",
            "/nonexistent",
            "--root-password-file=/nonexistent",
        ]);
        let output = command.arg(format!("--disable-auth={value}")).output();
        String::from_utf8(output.unwrap().stderr).unwrap()
    };
    assert!(error("true").contains("cannot be used with"));
    assert!(error("false").contains("No such file"));
    assert!(stdout(Command::new(metastoreutl()).args(["version", "x"])).contains("version"));
}
