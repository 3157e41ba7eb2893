//! Gives the same random variations of valid input to etcd's programs and to ours. Whatever etcd
//! accepts must have the same result here. The differences that docs/reference/compatibility.md
//! lists are not generated.
//!
//! `SEED=n` sets the first seed, and `METASTORE_TEST_EFFORT=n` multiplies the number of cases.

use std::fmt::Debug;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use metastore_tests::binaries::{metastorectl, tool};
use metastore_tests::certificates::{TestCa, request};
use metastore_tests::member::free_port;
use metastore_tests::{Binary, Member, MemberBuilder, scaled_timeout, seeds};

use super::variations::Flag::{Boolean, Number, Text};
use super::variations::Variations;
use super::{TIMEOUT, ctl, metastoreutl, stdout};
use crate::support::KillOnDrop;

/// Runs `count` cases. `run` returns a program's result, or `None` if it rejects the input.
fn compare<Input: Debug>(
    count: u64,
    mut generate: impl FnMut(&mut Variations) -> Input,
    run: impl Fn(Binary, &Input) -> Option<String>,
) {
    let mut accepted = 0;
    for seed in seeds(count) {
        let input = generate(&mut Variations::new(seed));
        if let Some(expected) = run(Binary::Etcd, &input) {
            assert_eq!(run(Binary::MetaStore, &input), Some(expected), "{input:?}");
            accepted += 1;
        }
    }
    println!("etcd has accepted {accepted} inputs");
    assert!(accepted > 0, "nothing was compared");
}

fn try_stdout(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    output.status.success().then_some(stdout)
}

/// Runs etcdctl or metastorectl. etcdctl rejects some input only by timing out, so it gets little
/// time. On a busy machine, that can only skip a case.
fn run_client(binary: Binary, arguments: &[String]) -> Option<String> {
    let (program, timeout) = match binary {
        Binary::Etcd => (tool("etcdctl"), "1s"),
        Binary::MetaStore => (metastorectl(), "60s"),
    };
    let mut command = Command::new(program);
    try_stdout(
        command
            .env("ETCDCTL_COMMAND_TIMEOUT", timeout)
            .args(arguments),
    )
}

/// Starts a server, and returns what a client command prints there. Returns `None` if the server
/// exits, or does not serve the command.
fn query_server(
    binary: Binary,
    server: &mut Command,
    address: &str,
    arguments: &[&str],
) -> Option<String> {
    let server = server.stdout(Stdio::null()).stderr(Stdio::null());
    let mut server = KillOnDrop(server.spawn().unwrap());
    let deadline = Instant::now() + scaled_timeout(TIMEOUT);
    while std::net::TcpStream::connect(address).is_err() {
        if server.0.try_wait().unwrap().is_some() || Instant::now() > deadline {
            return None;
        }
        std::thread::sleep(Duration::from_millis(20));
    }

    // etcd's proxy listens even if it can use none of its endpoints.
    let timeout = match binary {
        Binary::Etcd => "--command-timeout=3s",
        Binary::MetaStore => "--command-timeout=60s",
    };
    let mut client = Command::new(metastorectl());
    try_stdout(
        client
            .args(["--endpoints", address, timeout])
            .args(arguments),
    )
}

fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

async fn member_with_keys() -> Member {
    let member = Member::start(Binary::MetaStore).await;
    for index in 0..12 {
        let client = member.client();
        client.put(format!("-k{index}"), "old").await.unwrap();
        client.put(format!("k{index}"), "new").await.unwrap();
    }
    member
}

#[derive(Debug, Default)]
struct Settings {
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    file: Vec<u8>,
}

#[test]
#[ignore = "needs external tools"]
fn members_get_the_same_ids_and_urls() {
    let (client, peer) = (free_address(), free_address());
    let generate = |vary: &mut Variations| {
        let listen_url = vary.url(&client);
        let repeated = format!("{listen_url},{listen_url}");
        let comma = vary.pick(&["", ","]);
        let settings = [
            ("name", "a".to_owned()),
            ("data-dir", "data".to_owned()),
            ("listen-client-urls", vary.pick(&[listen_url, repeated])),
            ("advertise-client-urls", vary.url(&client)),
            ("listen-peer-urls", vary.url(&peer)),
            ("initial-advertise-peer-urls", vary.url(&peer)),
            ("initial-cluster", format!("a={}{comma}", vary.url(&peer))),
        ];

        let mut input = Settings::default();
        if vary.pick(&[true, false]) {
            input.file = vary.yaml(&settings);
            input.arguments = vary.flag(&Text("config-file", "etcd.yml"));
            return input;
        }
        for (name, value) in settings {
            if vary.sometimes() {
                let variable = format!("ETCD_{}", name.to_uppercase().replace('-', "_"));
                input.environment.push((variable, value));
            } else {
                input.arguments.extend(vary.flag(&Text(name, &value)));
            }
        }
        input
    };

    compare(5, generate, |binary, input| {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("etcd.yml"), &input.file).unwrap();
        let mut server = Command::new(binary.path());
        server.args(&input.arguments).current_dir(&dir);
        server.envs(input.environment.iter().cloned());
        query_server(binary, &mut server, &client, &["member", "list"])
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn clients_read_the_same_keys() {
    let member = member_with_keys().await;
    let generate = |vary: &mut Variations| {
        let endpoints = vary.endpoints(&member.address());
        let flags = [
            Text("endpoints", &endpoints),
            Text("sort-by", "MODIFY"),
            Boolean("prefix", !vary.sometimes()),
            Boolean("hex", vary.sometimes()),
            Number("limit", 10),
            Number("rev", 24),
        ];
        let words = [vary.pick(&["get", "ge"]), "k"];
        vary.command_line(&words, &flags)
    };
    compare(15, generate, |binary, line| run_client(binary, line));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_same_pem_files_are_usable() {
    let dir = tempfile::tempdir().unwrap();
    let ca = TestCa::new("ca");
    let ca_file = ca.write(&dir.path().join("ca.pem"));
    let pair = ca.issue(dir.path(), "a", request("a"));
    let files = [ca_file, pair.cert, pair.key];
    let with_paths = |names: [&str; 3], paths: &[PathBuf; 3]| -> Vec<String> {
        let flags = names.into_iter().zip(paths);
        flags
            .map(|(name, path)| format!("--{name}={}", path.display()))
            .collect()
    };
    let flags = with_paths(["trusted-ca-file", "cert-file", "key-file"], &files);
    let builder = MemberBuilder::new(Binary::MetaStore).client_tls();
    let mut member = builder.flags(&flags).spawn();
    member.wait_for_ready_log().await;

    let texts = files.map(|file| fs::read_to_string(file).unwrap());
    let generate = |vary: &mut Variations| texts.each_ref().map(|text| vary.pem(text));
    compare(15, generate, |binary, texts| {
        let paths = ["1", "2", "3"].map(|name| dir.path().join(name));
        for (path, text) in paths.iter().zip(texts) {
            fs::write(path, text).unwrap();
        }
        let mut line = with_paths(["cacert", "cert", "key"], &paths);
        line.extend(["--endpoints", &member.endpoint(), "put", "a", "b"].map(str::to_owned));
        run_client(binary, &line)
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn offline_tools_do_the_same() {
    let member = member_with_keys().await;
    let source = tempfile::tempdir().unwrap();
    let snapshot = source.path().join("s.db");
    stdout(ctl(&member).args(["snapshot", "save"]).arg(&snapshot));

    let generate = |vary: &mut Variations| {
        let snapshot = vary.pick(&["snapshot", "snap"]);
        let peer_url = vary.url("127.0.0.1:2380");
        let initial_cluster = format!("-a={}", vary.url("127.0.0.1:2380"));
        let restore = [
            Text("data-dir", vary.pick(&["restored", "-restored"])),
            Text("wal-dir", vary.pick(&["", "wal"])),
            Text("name", "-a"),
            Text("initial-advertise-peer-urls", &peer_url),
            Text("initial-cluster", &initial_cluster),
            Number("bump-revision", 1000),
            Boolean("mark-compacted", true),
            Boolean("skip-hash-check", false),
        ];
        let format = Text("write-out", vary.pick(&["json", "fields", "table"]));
        match vary.pick(&["restore", "r", "status", "hashkv"]) {
            "status" => vary.command_line(&[snapshot, "status", "s.db"], &[format]),
            "hashkv" => vary.command_line(&["hashkv", "s.db"], &[format, Number("rev", 10)]),
            word => vary.command_line(&[snapshot, word, "s.db"], &restore),
        }
    };

    compare(10, generate, |binary, line| {
        let dir = tempfile::tempdir().unwrap();
        fs::copy(&snapshot, dir.path().join("s.db")).unwrap();
        let program = match binary {
            Binary::Etcd => tool("etcdutl"),
            Binary::MetaStore => metastoreutl(),
        };
        let printed = try_stdout(Command::new(program).args(line).current_dir(&dir))?;
        let entries = fs::read_dir(&dir).unwrap();
        let mut files: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        files.sort();
        Some(format!("{printed}{files:?}"))
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn proxies_serve_the_same_keys() {
    let member = member_with_keys().await;
    let address = free_address();
    let generate = |vary: &mut Variations| {
        let endpoints = vary.endpoints(&member.address());
        let mut flags = vec![
            Text("endpoints", &endpoints),
            Text("listen-addr", &address),
            Boolean("insecure-discovery", false),
        ];
        let program = vary.pick(&["grpc-proxy", "grpc-proxy", "gateway"]);
        if program == "grpc-proxy" {
            flags.extend([
                Text("advertise-client-url", &address),
                Text("namespace", "-"),
                Number("max-concurrent-streams", 100),
                Number("max-send-bytes", 1 << 20),
            ]);
        }
        let words = vary.pick(&[&["start"][..], &["start", "true"], &["start", ""]]);
        [vec![program.to_owned()], vary.command_line(words, &flags)].concat()
    };

    compare(6, generate, |binary, line| {
        let dir = tempfile::tempdir().unwrap();
        let mut proxy = Command::new(binary.path());
        query_server(
            binary,
            proxy.args(line).current_dir(&dir),
            &address,
            &["get", "k1"],
        )
    });
}
