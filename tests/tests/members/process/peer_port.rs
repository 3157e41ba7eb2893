//! Requests of other programs than members to a member's peer port.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use metastore_consensus::PEER_MAGIC;
use metastore_consensus::testing::put_frame;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::internal::{Command, command::Request};
use metastore_proto::peer::call_answer::Result as peer_answer;
use metastore_proto::peer::{CallAnswer, CallRequest, Channel, Hello, Refusal, Welcome};
use metastore_tests::{Client, Member, Program, deadline};
use prost::Message;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

use super::within;

/// Longest wait for a response.
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// Members give up a connection after a second.
const GREETED_WITHIN: Duration = Duration::from_secs(1);
/// More than are given time at once.
const SILENT_CONNECTIONS: usize = 1100;
/// A low limit of open files, as in some containers.
const FILES_MAX: u64 = 400;
/// Number of the call `Propose`.
const PROPOSE: u32 = 17;
/// An id that no member has.
const STRANGER: u64 = 7;

/// A connection of a program that is no member and has found out the ids.
struct Stranger(TcpStream);

impl Stranger {
    async fn greet(member: &Member, channel: Channel) -> Self {
        Self::greet_as_told_by(&member.client(), member, channel).await
    }

    /// As [`Self::greet`], over a connection of a client that is open already.
    async fn greet_as_told_by(client: &Client, member: &Member, channel: Channel) -> Self {
        let header = client.status().await.unwrap().header.unwrap();
        let stream = TcpStream::connect(member.builder().peer_address()).unwrap();
        let limit = Some(deadline(ANSWER_LIMIT));
        stream.set_read_timeout(limit).unwrap();
        let mut stranger = Self(stream);
        stranger.0.write_all(PEER_MAGIC).unwrap();
        let welcome: Welcome = stranger.ask(&Hello {
            protocol: 1,
            cluster_id: header.cluster_id,
            sender: STRANGER,
            target: header.member_id,
            channel: channel.into(),
        });
        assert_eq!(welcome.refusal(), Refusal::Accepted, "{}", welcome.reason);
        stranger
    }

    fn ask<A: Message + Default>(&mut self, question: &impl Message) -> A {
        let mut frame = BytesMut::new();
        put_frame(&mut frame, question);
        self.0.write_all(&frame).unwrap();
        let mut head = [0; 8];
        self.0.read_exact(&mut head).unwrap();
        let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]);
        let mut answer = vec![0; length.try_into().unwrap()];
        self.0.read_exact(&mut answer).unwrap();
        A::decode(&answer[..]).unwrap()
    }

    fn propose(&mut self, term: u64, command: &[u8]) -> CallAnswer {
        let mut body = BytesMut::new();
        body.put_u64(term);
        body.put_slice(command);
        self.ask(&CallRequest { id: 1, method: PROPOSE, body: body.freeze() })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_that_no_member_could_apply_does_not_reach_the_log() {
    within(async {
        let member = Member::start(Program::MetaStore).await;
        let client = member.client();
        let term = client.status().await.unwrap().raft_term;
        let put = Command {
            request: Some(Request::Put(pb::PutRequest {
                key: Bytes::from_static(b"a"),
                ..Default::default()
            })),
            ..Default::default()
        };
        let for_another_keyspace = Command { keyspace: 7, ..put.clone() };
        // Field 59: a request of a version to come.
        let unknown = [0xda, 0x03, 0x00];
        let mut stranger = Stranger::greet(&member, Channel::Application).await;
        for command in [&[0xff][..], &for_another_keyspace.encode_to_vec(), &unknown, &[]] {
            let answer = stranger.propose(term, command).result;
            let refused = matches!(answer, Some(peer_answer::Error(_)));
            assert!(refused, "{command:?}: {answer:?}");
            client.put("b", "1").await.unwrap();
        }
        let taken = stranger.propose(term, &put.encode_to_vec()).result;
        assert_eq!(taken, Some(peer_answer::Body(Bytes::from_static(&[1]))));
        assert!(client.get("a").await.unwrap().0.is_some());
        member.assert_log_is_clean();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_do_not_keep_members_out() {
    within(async {
        let files = getrlimit(Resource::Nofile);
        let current = files.maximum;
        setrlimit(Resource::Nofile, Rlimit { current, ..files }).unwrap();
        let member = Member::start(Program::MetaStore).await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let process = Pid::from_raw(member.process_id().unwrap().try_into().unwrap());
        for files_max in [current, Some(FILES_MAX)] {
            let limit = Rlimit { current: files_max, maximum: files_max };
            prlimit(process, Resource::Nofile, limit).unwrap();
            let address = member.builder().peer_address();
            let silent: Vec<_> =
                (0..SILENT_CONNECTIONS).map(|_| TcpStream::connect(&address).unwrap()).collect();
            let started = Instant::now();
            Stranger::greet_as_told_by(&client, &member, Channel::Control).await;
            let took = started.elapsed();
            assert!(took < deadline(GREETED_WITHIN), "it took {took:?}");
            drop(silent);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_caller_that_has_not_said_who_it_is_may_say_little() {
    within(async {
        let member = Member::start(Program::MetaStore).await;
        let mut stream = TcpStream::connect(member.builder().peer_address()).unwrap();
        stream.write_all(PEER_MAGIC).unwrap();
        // It would wait for the rest for as long as for silent connections.
        let limit = Some(ANSWER_LIMIT / 2);
        stream.set_read_timeout(limit).unwrap();
        // The head of a frame of a mebibyte.
        stream.write_all(&[0, 0, 0x10, 0, 0, 0, 0, 0]).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0, "it is disconnected");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_http_requests_do_not_keep_members_out() {
    within(async {
        let metrics = format!("127.0.0.1:{}", metastore_tests::member::free_port());
        let builder = metastore_tests::MemberBuilder::new(Program::MetaStore);
        let member = builder.flag(format!("--listen-metrics-urls=http://{metrics}")).start().await;
        let client = member.client();
        client.put("a", "1").await.unwrap();
        let process = Pid::from_raw(member.process_id().unwrap().try_into().unwrap());
        let limit = Rlimit { current: Some(FILES_MAX), maximum: Some(FILES_MAX) };
        prlimit(process, Resource::Nofile, limit).unwrap();
        for address in [member.builder().peer_address(), metrics] {
            let mut unfinished = Vec::new();
            for _ in 0..FILES_MAX {
                let mut stream = TcpStream::connect(&address).unwrap();
                stream.write_all(b"GET /version HTTP/1.1\r\n").unwrap();
                unfinished.push(stream);
                // The member takes each one before the next comes.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            let started = Instant::now();
            Stranger::greet_as_told_by(&client, &member, Channel::Control).await;
            let took = started.elapsed();
            assert!(took < deadline(GREETED_WITHIN), "beside {address} it took {took:?}");
        }
    })
    .await;
}
