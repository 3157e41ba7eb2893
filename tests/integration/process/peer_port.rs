//! Non-members that connect to a member's peer port, or respond at a peer URL.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use metastore_consensus::PEER_MAGIC;
use metastore_consensus::testing::put_frame;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::internal::{Command, command::Request};
use metastore_proto::peer::call_response::Result as CallResult;
use metastore_proto::peer::{CallRequest, CallResponse, Channel, Hello, Rejection, Welcome};
use metastore_tests::{Binary, Client, Cluster, Member, MemberBuilder, scaled_timeout};
use prost::Message;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

use super::with_test_timeout;
use crate::support::{member_id, retry, wait_for_log};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A member's timeout for dialing a peer.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// More than the limit on pending handshakes.
const IDLE_CONNECTIONS: usize = 1100;
/// A low open file limit, as in some containers.
const FILES_MAX: u64 = 400;
/// The method number of `Propose`.
const PROPOSE: u32 = 17;
const UNKNOWN_MEMBER_ID: u64 = 7;

/// The `Hello` of `sender` to the member that returned this response header.
fn hello(header: pb::ResponseHeader, sender: u64, channel: Channel) -> Hello {
    Hello {
        protocol: 1,
        cluster_id: header.cluster_id,
        sender,
        target: header.member_id,
        channel: channel.into(),
        ..Hello::default()
    }
}

/// A peer connection from a non-member that has learned the cluster and member IDs.
struct RoguePeer(TcpStream);

impl RoguePeer {
    /// Connects to the peer port, using `client` to look up the IDs.
    async fn handshake(client: &Client, member: &Member, channel: Channel) -> Self {
        let header = client.status().await.unwrap().header.unwrap();
        let (rogue, welcome) = Self::connect(member, &hello(header, UNKNOWN_MEMBER_ID, channel));
        assert_eq!(
            welcome.rejection(),
            Rejection::Accepted,
            "{}",
            welcome.reason
        );
        rogue
    }

    fn connect(member: &Member, hello: &Hello) -> (Self, Welcome) {
        let stream = TcpStream::connect(member.builder().peer_address()).unwrap();
        let timeout = Some(scaled_timeout(RESPONSE_TIMEOUT));
        stream.set_read_timeout(timeout).unwrap();
        let mut rogue = Self(stream);
        rogue.0.write_all(PEER_MAGIC).unwrap();
        let welcome = rogue.call(hello);
        (rogue, welcome)
    }

    /// Offers `member` a plaintext reverse connection, in the name of `sender`.
    async fn offer(member: &Member, sender: u64) -> (Self, Rejection) {
        let header = member.client().status().await.unwrap().header.unwrap();
        let (rogue, welcome) = Self::connect(member, &hello(header, sender, Channel::Reverse));
        (rogue, welcome.rejection())
    }

    fn call<R: Message + Default>(&mut self, request: &impl Message) -> R {
        self.send(request);
        self.receive()
    }

    fn send(&mut self, message: &impl Message) {
        let mut frame = BytesMut::new();
        put_frame(&mut frame, message);
        self.0.write_all(&frame).unwrap();
    }

    fn receive<R: Message + Default>(&mut self) -> R {
        let mut head = [0; 8];
        self.0.read_exact(&mut head).unwrap();
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        let mut response = vec![0; length.try_into().unwrap()];
        self.0.read_exact(&mut response).unwrap();
        R::decode(&response[..]).unwrap()
    }

    /// Asserts that the member closes the connection without sending anything more.
    fn assert_closed_unused(mut self) {
        assert_eq!(self.0.read(&mut [0]).unwrap(), 0);
    }

    fn propose(&mut self, term: u64, command: &[u8]) -> CallResponse {
        let mut body = BytesMut::new();
        body.put_u64(term);
        body.put_slice(command);
        self.call(&CallRequest {
            id: 1,
            method: PROPOSE,
            body: body.freeze(),
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_proposal_does_not_reach_the_log() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        let term = client.status().await.unwrap().raft_term;

        let put = Command {
            request: Some(Request::Put(pb::PutRequest {
                key: Bytes::from_static(b"a"),
                ..Default::default()
            })),
            ..Default::default()
        };
        // Field 59: a request type from a future version.
        let unknown_command = [0xda, 0x03, 0x00];

        let mut rogue = RoguePeer::handshake(&client, &member, Channel::Application).await;
        for command in [&[0xff][..], &unknown_command, &[]] {
            let response = rogue.propose(term, command).result;
            let is_rejected = matches!(response, Some(CallResult::Error(_)));
            assert!(is_rejected, "{command:?}: {response:?}");
            client.put("b", "1").await.unwrap();
        }

        let valid_response = rogue.propose(term, &put.encode_to_vec()).result;
        assert_eq!(
            valid_response,
            Some(CallResult::Body(Bytes::from_static(&[1])))
        );
        assert!(client.get("a").await.unwrap().0.is_some());
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_do_not_lock_out_peers() {
    with_test_timeout(async {
        let file_limit = getrlimit(Resource::Nofile);
        let current = file_limit.maximum;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current,
                ..file_limit
            },
        )
        .unwrap();

        let member = Member::start(Binary::MetaStore).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();

        let pid = Pid::from_raw(member.process_id().unwrap().try_into().unwrap());
        for files_max in [current, Some(FILES_MAX)] {
            let limit = Rlimit {
                current: files_max,
                maximum: files_max,
            };
            prlimit(pid, Resource::Nofile, limit).unwrap();

            let address = member.builder().peer_address();
            let idle_connections: Vec<_> = (0..IDLE_CONNECTIONS)
                .map(|_| TcpStream::connect(&address).unwrap())
                .collect();

            let started = Instant::now();
            RoguePeer::handshake(&client, &member, Channel::Control).await;
            let duration = started.elapsed();
            assert!(
                duration < scaled_timeout(HANDSHAKE_TIMEOUT),
                "handshake took {duration:?}"
            );
            drop(idle_connections);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_frames_are_rejected_before_the_handshake() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let mut stream = TcpStream::connect(member.builder().peer_address()).unwrap();
        stream.write_all(PEER_MAGIC).unwrap();
        // Shorter than the listener's handshake timeout, so that the test passes only if the member
        // disconnects immediately.
        let timeout = Some(RESPONSE_TIMEOUT / 2);
        stream.set_read_timeout(timeout).unwrap();
        // The header of a 1 MiB frame.
        stream.write_all(&[0, 0, 0x10, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(
            stream.read(&mut [0]).unwrap(),
            0,
            "the connection is closed"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_http_requests_do_not_lock_out_peers() {
    with_test_timeout(async {
        let metrics_address = format!("127.0.0.1:{}", metastore_tests::member::free_port());
        let builder = metastore_tests::MemberBuilder::new(Binary::MetaStore);
        let member = builder
            .flag(format!("--listen-metrics-urls=http://{metrics_address}"))
            .start()
            .await;
        let client = member.client();
        client.put("a", "1").await.unwrap();

        let pid = Pid::from_raw(member.process_id().unwrap().try_into().unwrap());
        let limit = Rlimit {
            current: Some(FILES_MAX),
            maximum: Some(FILES_MAX),
        };
        prlimit(pid, Resource::Nofile, limit).unwrap();

        for address in [member.builder().peer_address(), metrics_address] {
            let mut stalled_connections = Vec::new();
            for _ in 0..FILES_MAX {
                let mut stream = TcpStream::connect(&address).unwrap();
                stream.write_all(b"GET /version HTTP/1.1\r\n").unwrap();
                stalled_connections.push(stream);
                // Let the member accept each connection before opening the next.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }

            let started = Instant::now();
            RoguePeer::handshake(&client, &member, Channel::Control).await;
            let duration = started.elapsed();
            assert!(
                duration < scaled_timeout(HANDSHAKE_TIMEOUT),
                "{address} flooded: handshake took {duration:?}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_http_proxy_at_a_peer_url_is_named_in_the_log() {
    with_test_timeout(async {
        let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = proxy.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for mut stream in proxy.incoming().flatten() {
                // The member may close the connection at any time.
                let _ = stream.read(&mut [0; 1024]);
                let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n");
            }
        });

        let builder = MemberBuilder::new(Binary::MetaStore);
        let peer = ("proxied".to_owned(), format!("http://{address}"));
        let members = vec![builder.initial_cluster_entry(), peer];
        let member = builder.initial_cluster(members).spawn();
        wait_for_log(
            &member,
            &[&address, "an HTTP server responded", "TCP proxy"],
        )
        .await;
    })
    .await;
}

/// Adds a learner that never starts, so that all dials to it fail. Returns its ID.
async fn add_absent_learner(member: &Member) -> u64 {
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
        is_learner: true,
    };
    let response = member.client().cluster.member_add(request).await.unwrap();
    response.into_inner().member.unwrap().id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_gets_no_traffic_from_a_member_that_can_be_dialed() {
    with_test_timeout(async {
        // A dial times out only after four election timeouts, even on a busy machine.
        let flags = ["--heartbeat-interval=200", "--election-timeout=2000"];
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &flags).await;
        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let id = member_id(&cluster.members[follower]).await;
        let (mut impostor, _) = RoguePeer::offer(&cluster.members[leader], id).await;

        // Forwarding a large write to the new leader needs another connection.
        let mut maintenance = cluster.members[leader].client().maintenance;
        let request = pb::MoveLeaderRequest {
            target_id: id,
            member: 0,
        };
        maintenance.move_leader(request).await.unwrap();
        let client = cluster.members[leader].client();
        retry("a write succeeds", RESPONSE_TIMEOUT, || {
            client.put("key", vec![0; 100_000])
        })
        .await;

        impostor.0.set_nonblocking(true).unwrap();
        let error = impostor.0.read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
        impostor.0.set_nonblocking(false).unwrap();

        // While the real member is down, the other process is trusted like any that passes the
        // port's checks.
        cluster.members[follower].kill();
        let request: Hello = impostor.receive();
        impostor.send(&Welcome {
            protocol: request.protocol,
            cluster_id: request.cluster_id,
            member: id,
            ..Welcome::default()
        });

        // It loses the connection when the real member returns, even if it keeps responding.
        let keepalives = tokio::task::spawn_blocking(move || {
            let mut frame = BytesMut::new();
            put_frame(&mut frame, &CallResponse::default());
            while impostor.0.write_all(&frame).is_ok() {
                std::thread::sleep(Duration::from_millis(50));
            }
        });
        wait_for_log(&cluster.members[leader], &["cannot dial a peer"]).await;
        cluster.members[follower].restart().await;
        let closed = tokio::time::timeout(scaled_timeout(RESPONSE_TIMEOUT), keepalives).await;
        closed.expect("the connection is closed").unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_listed_member_of_the_same_cluster_gets_data_over_its_connection() {
    with_test_timeout(async {
        let member = Member::start(Binary::MetaStore).await;
        let learner = add_absent_learner(&member).await;
        let header = member.client().status().await.unwrap().header.unwrap();

        for sender in [UNKNOWN_MEMBER_ID, header.member_id] {
            RoguePeer::offer(&member, sender)
                .await
                .0
                .assert_closed_unused();
        }

        let other_cluster = Hello {
            cluster_id: header.cluster_id + 1,
            ..hello(header, learner, Channel::Reverse)
        };
        let (rogue, welcome) = RoguePeer::connect(&member, &other_cluster);
        assert_eq!(welcome.rejection(), Rejection::Cluster);
        rogue.assert_closed_unused();

        // The second handshake checks the cluster ID too.
        let (mut listed, _) = RoguePeer::offer(&member, learner).await;
        assert_eq!(listed.receive::<Hello>().target, learner);
        listed.send(&Welcome {
            cluster_id: header.cluster_id + 1,
            member: learner,
            ..Welcome::default()
        });
        listed.assert_closed_unused();

        let request = pb::MemberRemoveRequest { id: learner };
        member
            .client()
            .cluster
            .member_remove(request)
            .await
            .unwrap();
        let (removed, rejection) = RoguePeer::offer(&member, learner).await;
        assert_eq!(rejection, Rejection::Removed);
        removed.assert_closed_unused();
    })
    .await;
}

/// During a migration to TLS, the peer port still accepts plaintext, with no certificate at all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_with_only_https_peer_urls_sends_nothing_over_inbound_plaintext() {
    with_test_timeout(async {
        let builder = MemberBuilder::new(Binary::MetaStore).peer_tls();
        let address = builder.peer_address();
        let member = builder
            .flag("--peer-auto-tls")
            .flag(format!(
                "--listen-peer-urls=https://{address},http://{address}"
            ))
            .start()
            .await;
        let learner = add_absent_learner(&member).await;

        let (rogue, rejection) = RoguePeer::offer(&member, learner).await;
        assert_eq!(rejection, Rejection::Accepted);
        rogue.assert_closed_unused();
    })
    .await;
}
