//! Invalid command lines, and malformed or unusual connections.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use metastore_proto::etcdserverpb::{RangeRequest, RangeResponse};
use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Member, MemberBuilder, eventually, scaled_timeout, skip};
use prost::Message as _;

use super::{memory_bytes, with_test_timeout};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Timeout for a response on a raw connection.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of idle connections in a large Kubernetes cluster, with headroom.
const IDLE_CONNECTIONS: u64 = 10_000;
/// File descriptors that the test and the server need besides the connections.
const OTHER_FILES: u64 = 500;

#[test]
fn unknown_flags_exit_with_status_2() {
    for arguments in [
        &["--no-such-flag"][..],
        &["--no-such-flag=1"],
        &["-no-such-flag", "x"],
    ] {
        let output = Command::new(server_under_test().path())
            .args(arguments)
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
        let text = String::from_utf8_lossy(&output.stderr);
        assert!(text.contains("no-such-flag"), "{text}");
    }
}

#[test]
fn invalid_values_and_arguments_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let data_dir_flag = format!("--data-dir={}", dir.path().display());
    for arguments in [
        &["--heartbeat-interval=x"][..],
        &["positional"],
        &["--listen-client-urls=nonsense"],
        &["--listen-client-urls=http://127.0.0.1:1"],
        &["--initial-cluster=other=http://127.0.0.1:1"],
        &["--election-timeout=100", "--heartbeat-interval=100"],
        &["--initial-cluster-state=sometimes"],
        &["--config-file=/does/not/exist"],
    ] {
        let output = Command::new(server_under_test().path())
            .arg(&data_dir_flag)
            .args(arguments)
            .output()
            .unwrap();
        assert!(!output.status.success(), "{arguments:?} was accepted");
        let text = String::from_utf8_lossy(&output.stderr).into_owned()
            + &String::from_utf8_lossy(&output.stdout);
        assert!(!text.contains("panicked at"), "{arguments:?}: {text}");
        assert!(!text.trim().is_empty(), "{arguments:?}: no reason given");
    }
}

#[test]
fn the_version_output_matches_etcd_when_run_as_metastore_or_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let alias = dir.path().join("etcd");
    std::os::unix::fs::symlink(server_under_test().path(), &alias).unwrap();
    for binary in [server_under_test().path(), alias] {
        let output = Command::new(&binary).arg("--version").output().unwrap();
        assert!(output.status.success());
        let text = String::from_utf8_lossy(&output.stdout);
        assert_eq!(
            text.lines().next(),
            Some("etcd Version: 3.7.5"),
            "{}",
            binary.display()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conflicting_environment_variable_and_flag_are_rejected() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(server_under_test()).env("ETCD_NAME", "other");
        let (status, log) = builder.run_until_exit().await;
        assert!(!status.success());
        assert!(log.contains("conflicting environment variable"), "{log}");
    })
    .await;
}

pub fn connect(member: &Member) -> TcpStream {
    let stream = TcpStream::connect(member.address()).unwrap();
    stream
        .set_read_timeout(Some(metastore_tests::scaled_timeout(READ_TIMEOUT)))
        .unwrap();
    stream
}

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    let mut bytes = vec![length[1], length[2], length[3], kind, flags];
    bytes.extend_from_slice(&stream.to_be_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_http2_does_not_affect_other_clients() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();

        let with_preface = |frames: &[Vec<u8>]| [client_preface(), frames.concat()].concat();
        let attacks: Vec<Vec<u8>> = vec![
            b"nonsense\r\n\r\n".to_vec(),
            vec![0; 100],
            vec![0xff; 70_000],
            b"GET / HTTP/1.1\r\n\r\n".to_vec(),
            b"GET /\xff\xfe HTTP/9.9\r\nHost\r\n\r\n".to_vec(),
            format!(
                "POST / HTTP/1.1\r\nContent-Length: {}\r\n\r\n",
                "9".repeat(50)
            )
            .into_bytes(),
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
            PREFACE[..10].to_vec(),
            PREFACE.to_vec(),
            // An oversized frame whose payload never arrives.
            with_preface(&[vec![0xff, 0xff, 0xff, 0, 0, 0, 0, 0, 1]]),
            // DATA on a stream that is not open; HEADERS on stream 0; an invalid SETTINGS length.
            with_preface(&[frame(0, 0, 1, b"x")]),
            with_preface(&[frame(1, 4, 0, &[])]),
            with_preface(&[frame(4, 0, 0, &[1, 2, 3])]),
            // An invalid HPACK index; HEADERS without pseudo-headers; a lone CONTINUATION.
            with_preface(&[frame(1, 4, 1, &[0xff, 0xff, 0xff, 0xff, 0x7f])]),
            with_preface(&[frame(1, 5, 1, &[0x00, 1, b'x', 1, b'y'])]),
            with_preface(&[frame(9, 4, 1, &[0x82])]),
            // A PING flood; overflowing and zero window updates; a stray RST_STREAM; PUSH_PROMISE;
            // an unknown type.
            with_preface(
                &(0..2000)
                    .map(|_| frame(6, 0, 0, &[0; 8]))
                    .collect::<Vec<_>>(),
            ),
            with_preface(&[frame(8, 0, 0, &[0x7f, 0xff, 0xff, 0xff])]),
            with_preface(&[frame(8, 0, 0, &[0; 4])]),
            with_preface(&[frame(3, 0, 1, &[0; 4])]),
            with_preface(&[frame(5, 4, 1, &[0, 0, 0, 2, 0x82])]),
            with_preface(&[frame(0xee, 0xff, 7, &[9; 40])]),
        ];

        for (number, attack) in attacks.iter().enumerate() {
            let mut stream = connect(&member);
            // The server may close the connection while we are sending.
            let _ = stream.write_all(attack);
            let _ = stream.shutdown(std::net::Shutdown::Write);

            let mut response = stream.take(1 << 20);
            let error = response
                .read_to_end(&mut Vec::new())
                .err()
                .map(|error| error.kind());
            assert!(
                response.limit() > 0,
                "attack {number}: the server never stops sending"
            );
            assert_ne!(
                error,
                Some(std::io::ErrorKind::WouldBlock),
                "attack {number}: timed out"
            );

            let (pair, _) = client.get("a").await.unwrap();
            assert_eq!(pair.unwrap().value, "1", "after attack {number}");
        }

        let log = member.log();
        assert!(!log.contains("panicked at"), "{log}");
    })
    .await;
}

/// Encodes a header as an uncompressed HPACK literal.
pub fn header(name: &str, value: &str) -> Vec<u8> {
    let length = |text: &str| u8::try_from(text.len()).expect("the length fits in one byte");
    [
        &[0, length(name)],
        name.as_bytes(),
        &[length(value)],
        value.as_bytes(),
    ]
    .concat()
}

/// The HTTP/2 connection preface, followed by an empty SETTINGS frame.
pub fn client_preface() -> Vec<u8> {
    [PREFACE, &frame(4, 0, 0, &[])].concat()
}

/// Opens a connection and sends the HTTP/2 preface.
fn connect_http2(member: &Member) -> TcpStream {
    let mut stream = connect(member);
    stream.write_all(&client_preface()).unwrap();
    stream
}

/// Encodes the headers of a Range request, with this encoded `:authority` header.
pub fn range_header_block(authority: &[u8]) -> Vec<u8> {
    [
        header(":method", "POST"),
        header(":scheme", "http"),
        header(":path", "/etcdserverpb.KV/Range"),
        authority.to_vec(),
        header("content-type", "application/grpc"),
        header("te", "trailers"),
    ]
    .concat()
}

/// Encodes a message with gRPC's length prefix.
pub fn grpc_message(message: &impl prost::Message) -> Vec<u8> {
    let length = u32::try_from(message.encoded_len()).unwrap().to_be_bytes();
    [&[0][..], &length, &message.encode_to_vec()].concat()
}

/// Sends one Range request with this encoded `:authority` header, and returns the response.
fn range_with_authority(
    stream: &mut TcpStream,
    stream_id: u32,
    authority: &[u8],
) -> Result<RangeResponse, Box<dyn std::error::Error>> {
    let request = RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let headers = range_header_block(authority);
    let body = grpc_message(&request);
    let request = [
        frame(1, 4, stream_id, &headers),
        frame(0, 1, stream_id, &body),
    ]
    .concat();
    stream.write_all(&request)?;
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head)?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; usize::try_from(length).unwrap()];
        stream.read_exact(&mut payload)?;
        match head[3] {
            0 if payload.len() > 5 => return Ok(RangeResponse::decode(&payload[5..])?),
            3 => return Err(format!("RST_STREAM {payload:?}").into()),
            7 => return Err(format!("GOAWAY {}", payload.escape_ascii()).into()),
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_authority_is_accepted() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        member.client().put("a", "1").await.unwrap();
        for authority in [
            "127.0.0.1:2379",
            // Authorities that clientv3 3.5.0 sent.
            "#initially=[http://127.0.0.1:2379;http://127.0.0.1:22379]",
            "etcd-endpoints://0xc000123456/#initially=[unix:///tmp/x.sock]",
            "[::1",
            "a b",
            "%zz",
        ] {
            let mut stream = connect_http2(&member);
            match range_with_authority(&mut stream, 1, &header(":authority", authority)) {
                Ok(response) => assert_eq!(response.count, 1, "{authority:?}"),
                Err(error) => panic!(":authority {authority:?} is rejected: {error}"),
            }
        }
    })
    .await;
}

/// clientv3 3.5.0 sends `:authority` once, Huffman-coded, and then refers to its index in the
/// dynamic table.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_authority_is_accepted_from_the_hpack_table() {
    /// `#initially=[127.0.0.1:2379]`.
    const CLIENTV3_AUTHORITY: &[u8] = &[
        0xff, 0xa3, 0x54, 0x64, 0x98, 0x74, 0x51, 0xea, 0x0f, 0xfd, 0x84, 0x4e, 0xae, 0x05, 0xc0,
        0xb8, 0x6e, 0x09, 0x97, 0x5f, 0xff, 0xe7,
    ];
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        member.client().put("a", "1").await.unwrap();
        let mut stream = connect_http2(&member);
        let literal = [&[0x41, 0x80 + 22], CLIENTV3_AUTHORITY].concat();
        for (stream_id, authority) in [(1, &literal[..]), (3, &[0xbe]), (5, &[0xbe]), (7, &literal)]
        {
            let response = range_with_authority(&mut stream, stream_id, authority);
            assert_eq!(response.unwrap().count, 1, "stream {stream_id}");
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_idle_connections_are_cheap() {
    with_test_timeout(async {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
        let file_limit = limit.current.unwrap_or(u64::MAX);
        let count = IDLE_CONNECTIONS.min(file_limit.saturating_sub(OTHER_FILES));
        if count < IDLE_CONNECTIONS {
            eprintln!(
                "SCALED DOWN: {count} idle connections, because the limit is {file_limit} files"
            );
        }

        let member = Member::start(server_under_test()).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let rss_before = super::resident_bytes(&member);

        let mut idle_connections = Vec::new();
        for number in 0..count {
            let mut stream = connect(&member);
            // One in ten sends nothing at all.
            if number % 10 != 0 {
                stream.write_all(&client_preface()).unwrap();
            }
            idle_connections.push(stream);
        }

        // Connections are accepted in order, so this put waits until all idle connections have been
        // accepted.
        member.client().put("a", "2").await.unwrap();
        let start = Instant::now();
        let (pair, _) = client.get("a").await.unwrap();
        assert_eq!(pair.unwrap().value, "2");
        let duration = start.elapsed();
        assert!(
            duration < scaled_timeout(Duration::from_secs(2)),
            "took {duration:?}"
        );

        let growth = super::resident_bytes(&member).saturating_sub(rss_before);
        eprintln!(
            "{count} idle connections: {} KiB each",
            growth / 1024 / count.max(1)
        );
        if server_under_test() == Binary::MetaStore {
            assert!(
                growth / count < 64 * 1024,
                "{} bytes per connection",
                growth / count
            );
        }

        drop(idle_connections);
        client.put("a", "3").await.unwrap();
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_low_soft_limit_of_open_files_is_raised() {
    with_test_timeout(async {
        for binary in [Binary::Etcd, Binary::MetaStore] {
            let builder = MemberBuilder::new(binary);
            let mut process = Command::new("bash")
                .args(["-c", "ulimit -Sn 100; ulimit -Hn 2000; exec \"$@\"", "bash"])
                .arg(binary.path())
                .args(builder.command_line())
                .spawn()
                .unwrap();
            let path = format!("/proc/{}/limits", process.id());
            let timeout = Duration::from_secs(10);
            eventually("the limit is raised", timeout, || async {
                let limits = std::fs::read_to_string(&path).unwrap();
                let line = limits
                    .lines()
                    .find(|line| line.starts_with("Max open files"));
                let soft = line.and_then(|line| line.split_whitespace().nth(3)?.parse().ok());
                // Go raises the soft limit to one below the hard limit.
                let is_raised = soft.is_some_and(|soft: u64| soft >= 1999);
                is_raised.then_some(()).ok_or(limits)
            })
            .await;
            process.kill().unwrap();
            process.wait().unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_mlock_locks_memory_or_warns() {
    with_test_timeout(async {
        // Run without CAP_IPC_LOCK and with a tiny memlock limit.
        let drop_capability = "setpriv --bounding-set=-ipc_lock --inh-caps=-ipc_lock --";
        let prefix = if has_lock_capability() {
            drop_capability
        } else {
            ""
        };
        let restricted = || {
            let mut command = Command::new("bash");
            command.args(["-c", &format!("ulimit -l 64; exec {prefix} \"$@\""), "bash"]);
            command
        };

        if restricted().arg("true").status().unwrap().success() {
            let builder = MemberBuilder::new(Binary::MetaStore).flag("--memory-mlock");
            let mut command = restricted();
            command.arg(Binary::MetaStore.path());
            command
                .args(builder.command_line())
                .arg("--log-outputs=stdout");
            let member = crate::support::RunningCommand::start(&mut command);

            let mut lines = std::iter::repeat_with(|| member.next_line());
            let warning = lines.find(|line| line.contains("may lock only 65536 bytes"));
            assert!(warning.unwrap().contains("ulimit -l unlimited"));
            lines.find(|line| line.contains("ready to serve client requests"));
        } else {
            skip("one case needs to drop a capability");
        }

        let member = MemberBuilder::new(Binary::MetaStore).start().await;
        assert_eq!(memory_bytes(&member, "VmLck:"), 0);
        if !may_lock_memory() {
            return skip("the last case needs root or `ulimit -l unlimited`");
        }
        let member = MemberBuilder::new(Binary::MetaStore)
            .flag("--memory-mlock")
            .start()
            .await;
        member.client().put("a", "1").await.unwrap();
        let locked = memory_bytes(&member, "VmLck:");
        assert!(locked > 1 << 20, "{locked} bytes");
    })
    .await;
}

/// Returns whether this process and its children may lock unlimited memory.
fn may_lock_memory() -> bool {
    use rustix::process::{Resource, getrlimit};
    getrlimit(Resource::Memlock).current.is_none() || has_lock_capability()
}

fn has_lock_capability() -> bool {
    use rustix::thread::{CapabilitySet, capabilities};
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
}
