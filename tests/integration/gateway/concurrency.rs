//! The Lock and Election services.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use futures::StreamExt;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::v3electionpb::election_client::ElectionClient;
use metastore_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use metastore_proto::v3lockpb::lock_client::LockClient;
use metastore_proto::v3lockpb::{LockRequest, UnlockRequest};
use metastore_tests::binaries::tool;
use metastore_tests::{Client, eventually};
use tonic::Status;
use tonic::transport::Channel;

use super::*;
use crate::support::{grant, revoke};

/// Timeout for operations that take milliseconds.
const TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct Clients {
    client: Client,
    lock: LockClient<Channel>,
    election: ElectionClient<Channel>,
}

fn escape_bytes(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

fn describe_status(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

fn revision(header: Option<pb::ResponseHeader>) -> i64 {
    let header = header.expect("a header");
    assert!(header.cluster_id != 0 && header.member_id != 0 && header.raft_term != 0);
    header.revision
}

impl Clients {
    fn new(member: &Member) -> Self {
        let client = member.client();
        Self {
            lock: LockClient::new(client.channel.clone()),
            election: ElectionClient::new(client.channel.clone()),
            client,
        }
    }

    async fn revoke(&self, id: i64) {
        revoke(&self.client, id).await;
    }

    async fn lock(&self, name: &[u8], lease: i64) -> Result<(String, i64), Status> {
        let request = LockRequest {
            name: name.to_vec().into(),
            lease,
        };
        let response = self.lock.clone().lock(request).await?.into_inner();
        Ok((escape_bytes(&response.key), revision(response.header)))
    }

    async fn unlock(&self, key: &[u8]) -> Result<i64, Status> {
        let request = UnlockRequest {
            key: key.to_vec().into(),
        };
        let response = self.lock.clone().unlock(request).await?.into_inner();
        Ok(revision(response.header))
    }

    /// Waits until the queue under `name` has this many entries, including the owner.
    async fn wait_for_queue_length(&self, name: &str, expected: i64) {
        eventually("the waiters are queued", TIMEOUT, || async {
            let request = pb::RangeRequest {
                key: format!("{name}/").into(),
                range_end: format!("{name}0").into(),
                count_only: true,
                ..Default::default()
            };
            let response = self.client.kv.clone().range(request).await;
            let count = response
                .map_err(|status| status.to_string())?
                .into_inner()
                .count;
            if count == expected {
                Ok(())
            } else {
                Err(format!("{count} waiters"))
            }
        })
        .await;
    }

    fn lock_in_background(
        &self,
        name: &'static [u8],
        lease: i64,
    ) -> tokio::task::JoinHandle<Result<(String, i64), Status>> {
        let clients = self.clone();
        tokio::spawn(async move { clients.lock(name, lease).await })
    }

    async fn campaign(
        &self,
        name: &str,
        lease: i64,
        value: &str,
    ) -> Result<(LeaderKey, i64), Status> {
        let request = CampaignRequest {
            name: name.to_owned().into(),
            lease,
            value: value.to_owned().into(),
        };
        let response = self.election.clone().campaign(request).await?.into_inner();
        Ok((
            response.leader.expect("a leader key"),
            revision(response.header),
        ))
    }

    async fn leader(&self, name: &str) -> String {
        let request = LeaderRequest {
            name: name.to_owned().into(),
        };
        match self.election.clone().leader(request).await {
            Ok(response) => {
                let response = response.into_inner();
                let pair = response.kv.expect("a leader").decode().unwrap();
                format!("{pair:?} at {}", revision(response.header))
            }
            Err(status) => describe_status(&status),
        }
    }

    async fn proclaim(&self, leader: Option<LeaderKey>, value: &str) -> String {
        let request = ProclaimRequest {
            leader,
            value: value.to_owned().into(),
        };
        match self.election.clone().proclaim(request).await {
            Ok(response) => format!("at {}", revision(response.into_inner().header)),
            Err(status) => describe_status(&status),
        }
    }

    async fn resign(&self, leader: Option<LeaderKey>) -> String {
        match self.election.clone().resign(ResignRequest { leader }).await {
            Ok(response) => format!("at {}", revision(response.into_inner().header)),
            Err(status) => describe_status(&status),
        }
    }
}

fn describe_lock_result(result: Result<(String, i64), Status>) -> String {
    match result {
        Ok((key, revision)) => format!("{key} at {revision}"),
        Err(status) => describe_status(&status),
    }
}

/// Exercises the Lock service with fixed lease IDs.
async fn lock_transcript(member: &Member) -> Vec<String> {
    let clients = Clients::new(member);
    let mut lines = Vec::new();
    for id in 1..=4 {
        grant(&clients.client, 0x1000 + id, 60).await;
    }
    for name in [&b"name"[..], b"", b"\xff\xff", b"a/b"] {
        lines.push(describe_lock_result(clients.lock(name, 0x1001).await));
    }
    lines.push(describe_lock_result(clients.lock(b"name", 0x1001).await));
    lines.push(describe_lock_result(clients.lock(b"name", 0x7777).await));
    lines.push(describe_lock_result(clients.lock(b"name", -5).await));

    // Two waiters acquire the lock in FIFO order.
    let second = clients.lock_in_background(b"name", 0x1002);
    clients.wait_for_queue_length("name", 2).await;
    let third = clients.lock_in_background(b"name", 0x1003);
    clients.wait_for_queue_length("name", 3).await;
    lines.push(format!("{:?}", clients.unlock(b"name/1001").await.unwrap()));
    lines.push(describe_lock_result(second.await.unwrap()));
    clients.revoke(0x1002).await;
    lines.push(describe_lock_result(third.await.unwrap()));

    // A waiter whose lease is revoked gets an error once it reaches the front of the queue.
    let fourth = clients.lock_in_background(b"name", 0x1004);
    clients.wait_for_queue_length("name", 2).await;
    clients.revoke(0x1004).await;
    clients.wait_for_queue_length("name", 1).await;
    lines.push(format!("{:?}", clients.unlock(b"name/1003").await.unwrap()));
    lines.push(describe_lock_result(fourth.await.unwrap()));

    lines.push(format!("{:?}", clients.unlock(b"nothing").await.unwrap()));
    lines.push(describe_status(&clients.unlock(b"").await.unwrap_err()));
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn locks_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        assert_equal_transcripts(&lock_transcript(&etcd).await, &lock_transcript(&ours).await);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_lock_request_without_a_lease_is_granted_a_lease() {
    with_test_timeout(async {
        for member in start_both(&[]).await {
            let clients = Clients::new(&member);
            let (key, _) = clients.lock(b"name", 0).await.unwrap();
            let lease = key.strip_prefix("name/").expect("the name is the prefix");
            let id = i64::from_str_radix(lease, 16).expect("the lease in hexadecimal");
            let request = pb::LeaseTimeToLiveRequest { id, keys: true };
            let mut leases = clients.client.lease.clone();
            let lease = leases.lease_time_to_live(request).await.unwrap();
            let lease = lease.into_inner();
            assert_eq!(lease.granted_ttl, 60);
            assert_eq!(lease.keys, [key.into_bytes()]);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_cancelled_waiter_leaves_the_queue() {
    with_test_timeout(async {
        for member in start_both(&[]).await {
            let clients = Clients::new(&member);
            clients.lock(b"name", 0).await.unwrap();
            let waiter = clients.lock_in_background(b"name", 0);
            clients.wait_for_queue_length("name", 2).await;
            waiter.abort();
            clients.wait_for_queue_length("name", 1).await;

            let candidate = clients.clone();
            clients.campaign("seat", 0, "first").await.unwrap();
            let candidate =
                tokio::spawn(async move { candidate.campaign("seat", 0, "second").await });
            clients.wait_for_queue_length("seat", 2).await;
            candidate.abort();
            clients.wait_for_queue_length("seat", 1).await;
        }
    })
    .await;
}

async fn election_transcript(member: &Member) -> Vec<String> {
    let clients = Clients::new(member);
    let mut lines = vec![clients.leader("seat").await];
    for id in 1..=3 {
        grant(&clients.client, 0x2000 + id, 60).await;
    }
    let request = LeaderRequest {
        name: "seat".into(),
    };
    // The response headers arrive only when a leader is elected.
    let observer = clients.clone();
    let stream = tokio::spawn(async move { observer.election.clone().observe(request).await });
    let (first, campaign_revision) = clients.campaign("seat", 0x2001, "a").await.unwrap();
    lines.push(format!("{first:?} at {campaign_revision}"));
    let mut stream = stream.await.unwrap().unwrap().into_inner();
    let mut next_observation = async || {
        let observation = tokio::time::timeout(scaled_timeout(TIMEOUT), stream.next()).await;
        let observation = observation
            .expect("an observation in time")
            .unwrap()
            .unwrap();
        let pair = observation.kv.expect("a leader").decode().unwrap();
        format!("observed {pair:?} at {}", revision(observation.header))
    };
    lines.push(next_observation().await);
    lines.push(clients.leader("seat").await);
    lines.push(clients.proclaim(Some(first.clone()), "b").await);
    lines.push(next_observation().await);
    // Campaigning again with the same lease acts as Proclaim if the value differs, and is otherwise
    // a no-op.
    for value in ["b", "c"] {
        let (leader_key, campaign_revision) =
            clients.campaign("seat", 0x2001, value).await.unwrap();
        lines.push(format!("{leader_key:?} at {campaign_revision}"));
    }
    lines.push(next_observation().await);

    let candidate = clients.clone();
    let second = tokio::spawn(async move { candidate.campaign("seat", 0x2002, "d").await });
    clients.wait_for_queue_length("seat", 2).await;
    lines.push(clients.resign(Some(first.clone())).await);
    let (second, campaign_revision) = second.await.unwrap().unwrap();
    lines.push(format!("{second:?} at {campaign_revision}"));
    lines.push(next_observation().await);

    // A candidate that has resigned cannot proclaim, and resigning is idempotent.
    lines.push(clients.proclaim(Some(first.clone()), "x").await);
    lines.push(clients.resign(Some(first)).await);
    lines.push(clients.proclaim(None, "x").await);
    lines.push(clients.resign(None).await);
    let without_key = LeaderKey {
        lease: 0x2002,
        ..Default::default()
    };
    lines.push(clients.proclaim(Some(without_key.clone()), "x").await);
    lines.push(clients.resign(Some(without_key)).await);

    clients.revoke(0x2002).await;
    lines.push(clients.leader("seat").await);
    // The election has no leader now. The Observe stream stays open, and reports the next leader.
    let (third, campaign_revision) = clients.campaign("seat", 0x2003, "").await.unwrap();
    lines.push(format!("{third:?} at {campaign_revision}"));
    lines.push(next_observation().await);
    let unknown_lease_error = clients.campaign("seat", 0x7777, "x").await.unwrap_err();
    lines.push(describe_status(&unknown_lease_error));
    lines
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn elections_match_etcd() {
    with_test_timeout(async {
        let [etcd, ours] = start_both(&[]).await;
        assert_equal_transcripts(
            &election_transcript(&etcd).await,
            &election_transcript(&ours).await,
        );
    })
    .await;
}

/// `etcdctl lock` and `elect` use Go's `concurrency` package, which the services must interoperate
/// with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn the_lock_service_interoperates_with_etcdctl_lock() {
    with_test_timeout(async {
        let member = Member::start(server_under_test()).await;
        let clients = Clients::new(&member);
        let (key, _) = clients.lock(b"name", 0).await.unwrap();
        let mut etcdctl = Command::new(tool("etcdctl"))
            .args(["--endpoints", &member.endpoint(), "lock", "name"])
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        clients.wait_for_queue_length("name", 2).await;
        clients.unlock(key.as_bytes()).await.unwrap();
        let mut lock_key = String::new();
        BufReader::new(etcdctl.stdout.take().unwrap())
            .read_line(&mut lock_key)
            .unwrap();
        assert!(lock_key.starts_with("name/"), "{lock_key}");
        let service_waiter = clients.lock_in_background(b"name", 0);
        clients.wait_for_queue_length("name", 2).await;
        assert!(!service_waiter.is_finished(), "etcdctl has the lock");
        clients.unlock(lock_key.trim().as_bytes()).await.unwrap();
        service_waiter.await.unwrap().unwrap();
        etcdctl.kill().unwrap();
        etcdctl.wait().unwrap();
    })
    .await;
}
