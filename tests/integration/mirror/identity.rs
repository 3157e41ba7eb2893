//! Mistakes in `--mirror-endpoints`, and sources that respond with errors. No write may reach
//! another cluster, and no error may pass for a lost source.

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use metastore_tests::certificates::{TestCa, request};
use metastore_tests::http;
use metastore_tests::relay::{Link, Relay};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower::ServiceExt;

use super::*;
use crate::support::{member_id, wait_for_rejected_put};

const WRONG_CLUSTER: &str = "point to a different cluster than the source";
const SOURCE_IS_RUNNING: &str = "may still accept writes";

fn mirror_flag(endpoints: &str) -> String {
    format!("--mirror-endpoints={endpoints}")
}

async fn header(member: &Member) -> pb::ResponseHeader {
    member.client().status().await.unwrap().header.unwrap()
}

fn mirror_status(cluster: &Cluster) -> String {
    String::from_utf8(metastorectl(cluster, &["mirror", "status"]).stdout).unwrap()
}

async fn wait_for_status(cluster: &Cluster, texts: &[&str]) {
    eventually(
        &format!("the mirror status has {texts:?}"),
        MIRROR_TIMEOUT,
        || async {
            let status = mirror_status(cluster);
            ensure(texts.iter().all(|text| status.contains(text)), status)
        },
    )
    .await;
}

/// Waits until no member reports a problem, which also means that all have checked their endpoints.
async fn wait_for_endpoint_checks(cluster: &Cluster) {
    eventually(
        "the mirror status has no problem",
        MIRROR_TIMEOUT,
        || async {
            let status = mirror_status(cluster);
            ensure(
                status.starts_with("mirroring") && !status.contains("problem"),
                status,
            )
        },
    )
    .await;
}

async fn wait_for_success(member: &Member, arguments: &[&str]) {
    eventually(
        &format!("{arguments:?} succeeds"),
        MIRROR_TIMEOUT,
        || async {
            let output = ctl_at(&member.endpoint(), arguments);
            ensure(output.status.success(), format!("{output:?}"))
        },
    )
    .await;
}

async fn wait_until_not_ready(member: &Member, reason: &str) {
    eventually("the member is not ready", MIRROR_TIMEOUT, || async {
        let response = http::get(&member.address(), "/readyz");
        ensure(
            response.status == 503 && response.text().contains(reason),
            response.text(),
        )
    })
    .await;
}

/// Restarts a follower with these endpoints, and returns its index.
async fn redirect_follower(cluster: &mut Cluster, endpoints: &str) -> usize {
    let follower = (cluster.leader().await + 1) % cluster.members.len();
    restart_with_flag(&mut cluster.members[follower], &mirror_flag(endpoints)).await;
    follower
}

/// Asserts that a member sends nothing to `other`, and that every check reports its `problem`.
async fn assert_wrong_source(cluster: &Cluster, index: usize, other: &Member, problem: &str) {
    let member = &cluster.members[index];
    let revision = header(other).await.revision;
    let client = member.client();
    let mut lease_client = client.lease.clone();
    let (put, get, grant) = tokio::join!(
        client.put("lost", "value"),
        client.get("lost"),
        lease_client.lease_grant(pb::LeaseGrantRequest { id: 7, ttl: 600 })
    );
    assert!(
        put.is_err() && get.is_err() && grant.is_err(),
        "{put:?} {get:?} {grant:?}"
    );
    assert_eq!(header(other).await.revision, revision);
    assert!(leases(&other.client()).await.is_empty());

    wait_until_not_ready(member, problem).await;
    assert_eq!(member.metric("metastore_mirror_stalled"), 1.0);
    let name = format!("member {:x}", member_id(member).await);
    wait_for_status(cluster, &[&name, WRONG_CLUSTER, problem]).await;
    assert_ctl_fails(cluster, &["cutover", "--dry-run"], problem);
    assert_ctl_fails(cluster, &["cutover"], problem);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_follower_sends_no_write_to_another_cluster() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (source, other) =
            tokio::join!(Member::start(Binary::Etcd), Member::start(Binary::Etcd));
        let mut cluster = start_three_member_mirror(&source).await;

        let follower = redirect_follower(&mut cluster, &other.endpoint()).await;
        let problem = format!("has the cluster id {:x}", header(&other).await.cluster_id);
        assert_wrong_source(&cluster, follower, &other, &problem).await;
        cluster.members[(follower + 1) % 3]
            .client()
            .put("kept", "value")
            .await
            .unwrap();

        restart_with_flag(
            &mut cluster.members[follower],
            &mirror_flag(&source.endpoint()),
        )
        .await;
        retry_ctl(&cluster, &["cutover"]).await;
    })
    .await;
}

/// Starts another etcd with the source's cluster ID, which depends only on peer URLs and token.
async fn start_twin(source: &Member) -> Member {
    let twin = MemberBuilder::new(Binary::Etcd).advertise_peer(source.builder().peer_address());
    let twin = twin.start().await;
    assert_eq!(
        header(&twin).await.cluster_id,
        header(source).await.cluster_id
    );
    twin
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_follower_sends_no_write_to_another_cluster_with_the_same_id() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let twin = start_twin(&source).await;
        source.client().put("production", "value").await.unwrap();
        for _ in 0..2 {
            twin.client().put("staging", "value").await.unwrap();
        }
        let mut cluster = start_three_member_mirror(&source).await;

        let follower = redirect_follower(&mut cluster, &twin.endpoint()).await;
        assert_wrong_source(
            &cluster,
            follower,
            &twin,
            "another cluster with the same id",
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_new_connection_to_a_known_endpoint_is_verified() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let relay = Relay::start(&source.address(), Link::default());
        let address: std::net::SocketAddr = relay.address().parse().unwrap();
        let follower = redirect_follower(&mut cluster, &format!("http://{address}")).await;
        cluster.members[follower]
            .client()
            .put("kept", "value")
            .await
            .unwrap();

        drop(relay);
        let other = MemberBuilder::new(Binary::Etcd).ports(address.port(), free_port());
        let other = other.start().await;
        assert_wrong_source(&cluster, follower, &other, "has the cluster id").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn wrong_endpoints_among_right_ones_are_skipped_and_reported() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (source, other) =
            tokio::join!(Member::start(Binary::Etcd), Member::start(Binary::Etcd));
        let both = format!("{},{}", other.endpoint(), source.endpoint());

        // A new mirror cannot know which of the two is meant.
        let builder = MemberBuilder::new(Binary::MetaStore).flag(mirror_flag(&both));
        let (status, log) = builder.run_until_exit().await;
        assert!(
            !status.success() && log.contains("must all belong to one"),
            "{log}"
        );

        let (mut cluster, second) = tokio::join!(start_mirror(&source), start_mirror(&source));
        let member = &mut cluster.members[0];
        let flag = mirror_flag(&format!("{both},{}", second.members[0].endpoint()));
        restart_with_flag(member, &flag).await;
        let client = member.client();
        for number in 0..12 {
            let revision = client.put("key", format!("{number}")).await.unwrap();
            assert_eq!(source.client().get("key").await.unwrap().1, revision);
        }
        assert_eq!(header(&other).await.revision, 1);

        wait_for_status(&cluster, &["has the cluster id", "is itself a mirror"]).await;
        assert_ctl_fails(&cluster, &["cutover", "--dry-run"], WRONG_CLUSTER);
    })
    .await;
}

/// Starts a gRPC proxy that sends each request to the current `backend`, and returns its URL.
async fn switching_proxy(backend: watch::Receiver<tonic::transport::Channel>) -> String {
    let service = tower::service_fn(move |request: ::http::Request<hyper::body::Incoming>| {
        let channel = backend.borrow().clone();
        channel.oneshot(request.map(tonic::body::Body::new))
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = TowerToHyperService::new(service.clone());
            tokio::spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                let _ = server.serve_connection(TokioIo::new(stream), service).await;
            });
        }
    });
    url
}

/// The connection stays open, so only the responses show the change.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn no_write_is_acknowledged_after_a_proxy_switches_clusters() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (source, other) =
            tokio::join!(Member::start(Binary::Etcd), Member::start(Binary::Etcd));
        let mut cluster = start_three_member_mirror(&source).await;
        let backend = watch::Sender::new(source.client().channel);
        let proxy = switching_proxy(backend.subscribe()).await;
        let follower = redirect_follower(&mut cluster, &proxy).await;
        let client = cluster.members[follower].client();
        client.put("kept", "value").await.unwrap();

        backend.send_replace(other.client().channel);
        client.put("first", "value").await.unwrap_err();
        assert_wrong_source(&cluster, follower, &other, "has the cluster id").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_source_that_denies_access_is_not_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        let cluster = start_mirror(&source).await;
        for command in [
            "user add root:secret",
            "user grant-role root root",
            "auth enable",
        ] {
            let output = ctl_at(&source.endpoint(), &command.split(' ').collect::<Vec<_>>());
            assert!(output.status.success(), "{output:?}");
        }

        assert_ctl_fails(
            &cluster,
            &["cutover", "--accept-data-loss"],
            SOURCE_IS_RUNNING,
        );
        wait_for_status(&cluster, &["revision is unknown", "user name is empty"]).await;

        source.kill();
        assert_ctl_succeeds(&cluster, &["cutover", "--accept-data-loss"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_source_that_fails_the_tls_handshake_is_not_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let issuer = TestCa::new("test CA");
        let ca = issuer.write(&path.join("ca.pem"));
        let other_ca = TestCa::new("other CA").write(&path.join("other-ca.pem"));
        let valid = issuer.issue(path, "valid", request("valid"));
        let expired = issuer.issue(path, "expired", request("expired").expired());
        let flag = |name: &str, path: &Path| format!("--{name}={}", path.display());

        let source = MemberBuilder::new(Binary::Etcd)
            .client_tls()
            .flag("--client-cert-auth");
        let source = source.flags(&[
            flag("cert-file", &valid.cert),
            flag("key-file", &valid.key),
            flag("trusted-ca-file", &ca),
        ]);
        let mut source = source.start().await;
        let flags = [
            mirror_flag(&source.endpoint()),
            flag("mirror-cacert", &ca),
            flag("mirror-cert", &valid.cert),
            flag("mirror-key", &valid.key),
            "--mirror-allow-anonymous-clients".to_owned(),
        ];
        let flags = flags.each_ref().map(String::as_str);
        let mut cluster = Cluster::start_with(Binary::MetaStore, 1, &flags).await;

        // etcd rejects the mirror, the mirror rejects etcd, and the mirror does not use TLS.
        cluster.members[0].add_flag(&flag("mirror-key", &expired.key));
        for mistake in [
            flag("mirror-cert", &expired.cert),
            flag("mirror-cacert", &other_ca),
            mirror_flag(&format!("http://{}", source.address())),
        ] {
            restart_with_flag(&mut cluster.members[0], &mistake).await;
            assert_ctl_fails(
                &cluster,
                &["cutover", "--accept-data-loss"],
                SOURCE_IS_RUNNING,
            );
        }

        // Nothing comes back from a paused source, but it may resume.
        source.pause();
        assert_ctl_fails(
            &cluster,
            &["cutover", "--accept-data-loss"],
            "accepts connections",
        );

        source.kill();
        assert_ctl_succeeds(&cluster, &["cutover", "--accept-data-loss"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_source_that_another_member_reaches_is_not_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        let mut cluster = start_mirror(&source).await;
        // A learner cannot take over the leadership.
        let (_, learner) = cluster.add_member(true).await;
        let closed = format!("http://127.0.0.1:{}", free_port());
        restart_with_flag(&mut cluster.members[0], &mirror_flag(&closed)).await;

        let evidence = format!("member {learner:x} reaches it");
        assert_ctl_fails(&cluster, &["cutover", "--accept-data-loss"], &evidence);

        source.kill();
        assert_ctl_succeeds(&cluster, &["cutover", "--accept-data-loss"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_mirror_stalls_when_another_one_cuts_over() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let (winner, loser) = tokio::join!(start_mirror(&source), start_mirror(&source));
        retry_ctl(&winner, &["cutover"]).await;
        wait_until_not_ready(&loser.members[0], "another cluster has cut over").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_rollback_writes_nothing_to_an_unrelated_etcd() {
    with_test_timeout(TEST_TIMEOUT, async {
        let other = Member::start(Binary::Etcd).await;
        let revision = other.client().put("theirs", "value").await.unwrap();
        let mut cluster = Cluster::start(Binary::MetaStore, 1).await;
        for key in ["a", "b", "c"] {
            cluster.members[0].client().put(key, "value").await.unwrap();
        }
        restart_with_flag(&mut cluster.members[0], &mirror_flag(&other.endpoint())).await;

        let output = metastorectl(&cluster, &["rollback"]);
        assert_eq!(header(&other).await.revision, revision, "{output:?}");
        assert_ctl_fails(
            &cluster,
            &["rollback"],
            "not restored from a snapshot of this cluster",
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_that_still_names_the_former_source_never_writes_to_it() {
    with_test_timeout(TEST_TIMEOUT, async {
        let former = Member::start(Binary::Etcd).await;
        let mut cluster = start_three_member_mirror(&former).await;
        cluster.members[0]
            .client()
            .put("key", "value")
            .await
            .unwrap();
        retry_ctl(&cluster, &["cutover"]).await;
        assert!(
            ctl_at(&former.endpoint(), &["alarm", "disarm"])
                .status
                .success()
        );

        let directory = tempfile::tempdir().unwrap();
        let target = etcd_from_snapshot(&cluster, directory.path()).start().await;
        let flag = mirror_flag(&target.endpoint());
        let forgotten = (cluster.leader().await + 1) % 3;
        for index in [(forgotten + 1) % 3, (forgotten + 2) % 3] {
            restart_with_flag(&mut cluster.members[index], &flag).await;
        }
        cluster.leader().await;
        assert_ctl_fails(&cluster, &["rollback"], "point to different clusters");

        restart_with_flag(&mut cluster.members[forgotten], &flag).await;
        retry_ctl(&cluster, &["rollback", "--max-pause=10s"]).await;
        let id = header(&target).await.cluster_id;
        let source = format!("the source is cluster {id:x} at {}", target.endpoint());
        wait_for_status(&cluster, &[&source, "has rolled back"]).await;

        let follower = redirect_follower(&mut cluster, &former.endpoint()).await;
        assert_wrong_source(&cluster, follower, &former, "has the cluster id").await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_source_with_a_running_member_that_is_not_listed_is_not_lost() {
    with_test_timeout(TEST_TIMEOUT, async {
        let mut source = Cluster::start(Binary::Etcd, 3).await;
        let cluster = start_mirror(&source.members[0]).await;
        wait_for_endpoint_checks(&cluster).await;

        source.members[0].kill();
        assert_ctl_fails(
            &cluster,
            &["cutover", "--accept-data-loss"],
            &source.members[1].endpoint(),
        );

        source.members.iter_mut().skip(1).for_each(Member::kill);
        assert_ctl_succeeds(&cluster, &["cutover", "--accept-data-loss"]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn an_advertised_url_that_leads_to_the_mirror_is_not_the_source() {
    with_test_timeout(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let advertise = format!(
            "--advertise-client-urls=http://{}",
            builder.client_address()
        );
        let mut source = MemberBuilder::new(Binary::Etcd)
            .flag(advertise)
            .start()
            .await;
        let member = builder.flag(mirror_flag(&source.endpoint())).start().await;
        wait_for_success(&member, &["cutover", "--dry-run"]).await;

        source.kill();
        let output = ctl_at(&member.endpoint(), &["cutover", "--accept-data-loss"]);
        assert!(output.status.success(), "{output:?}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_leader_sends_no_write_to_a_compacted_cluster_with_the_same_id() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let twin = start_twin(&source).await;
        source.client().put("production", "value").await.unwrap();
        for _ in 0..30 {
            twin.client().put("staging", "value").await.unwrap();
        }
        let revision = header(&twin).await.revision;
        compact(&twin.client(), revision).await;

        let mut cluster = start_mirror(&source).await;
        let flag = mirror_flag(&format!("{},{}", twin.endpoint(), source.endpoint()));
        restart_with_flag(&mut cluster.members[0], &flag).await;
        for _ in 0..6 {
            cluster.members[0]
                .client()
                .put("key", "value")
                .await
                .unwrap();
        }
        assert_eq!(header(&twin).await.revision, revision);
        wait_for_status(&cluster, &["cannot verify", "has compacted"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_follower_that_was_down_sends_no_write_to_a_newer_backup() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let twin = start_twin(&source).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let follower = (cluster.leader().await + 1) % 3;
        cluster.members[follower].terminate().await;
        for etcd in [&source, &twin] {
            etcd.client().put("in the backup", "value").await.unwrap();
        }
        let other = cluster.members[(follower + 1) % 3].client();
        other.put("after the backup", "value").await.unwrap();

        cluster.members[follower].add_flag(&mirror_flag(&twin.endpoint()));
        cluster.members[follower].restart().await;
        assert_wrong_source(
            &cluster,
            follower,
            &twin,
            "another cluster with the same id",
        )
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_copy_of_the_source_is_rejected_once_the_source_changes() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let twin = start_twin(&source).await;
        let mut cluster = start_three_member_mirror(&source).await;
        let follower = redirect_follower(&mut cluster, &twin.endpoint()).await;
        let client = cluster.members[follower].client();
        retry("the copy passes for the source", MIRROR_TIMEOUT, || {
            client.get("key")
        })
        .await;

        // This write may come before or after the next verification.
        source.client().put("key", "value").await.unwrap();
        client.wait_for_key("key", MIRROR_TIMEOUT).await;
        client.put("first", "value").await.unwrap_err();

        let problem = "another cluster with the same id";
        wait_until_not_ready(&cluster.members[follower], problem).await;
        assert_wrong_source(&cluster, follower, &twin, problem).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn one_leader_with_wrong_endpoints_does_not_stall_the_mirror_permanently() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let twin = start_twin(&source).await;
        source.client().put("production", "value").await.unwrap();
        let mut cluster = start_mirror(&source).await;
        // A learner cannot take over the leadership.
        cluster.add_member(true).await;

        let leader = &mut cluster.members[0];
        restart_with_flag(leader, &mirror_flag(&twin.endpoint())).await;
        wait_for_rejected_put(&leader.client(), "was restored", MIRROR_TIMEOUT).await;

        restart_with_flag(leader, &mirror_flag(&source.endpoint())).await;
        let client = leader.client();
        retry("mirroring resumes", MIRROR_TIMEOUT, || {
            client.put("key", "value")
        })
        .await;
    })
    .await;
}

/// Two sites can have the same internal peer URLs.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_source_may_have_the_same_member_id_as_the_mirror() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let builder = MemberBuilder::new(Binary::MetaStore).name(source.builder().member_name());
        let builder = builder.advertise_peer(source.builder().peer_address());
        let member = builder.flag(mirror_flag(&source.endpoint())).start().await;
        assert_eq!(member_id(&member).await, member_id(&source).await);

        wait_for_success(&member, &["cutover"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn an_endpoint_that_cannot_be_verified_is_reported_unless_it_is_down() {
    with_test_timeout(TEST_TIMEOUT, async {
        let (source, mut other) =
            tokio::join!(Member::start(Binary::Etcd), Member::start(Binary::Etcd));
        let mut cluster = start_mirror(&source).await;
        // The TLS handshake fails.
        let endpoint = format!("https://{}", other.address());
        let flag = mirror_flag(&format!("{},{endpoint}", source.endpoint()));
        restart_with_flag(&mut cluster.members[0], &flag).await;
        cluster.members[0]
            .client()
            .put("key", "value")
            .await
            .unwrap();

        let problem = format!("some endpoints are not usable: {endpoint}");
        wait_for_status(&cluster, &[&problem]).await;
        assert_ctl_fails(&cluster, &["cutover"], &problem);

        // The kernel of a frozen process still accepts connections.
        other.pause();
        retry_ctl(&cluster, &["cutover", "--dry-run"]).await;
        other.kill();
        retry_ctl(&cluster, &["cutover"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_without_a_leader_does_not_claim_to_be_mirroring() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mut cluster = start_mirror(&source).await;
        cluster.add_member(false).await;
        let client = cluster.members[1].client();
        retry("the member serves", MIRROR_TIMEOUT, || {
            client.put("key", "value")
        })
        .await;

        cluster.members[0].kill();
        wait_for_status(&cluster, &["unknown (this member has seen no cutover)"]).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_status_shows_a_cutover_without_a_leader() {
    with_test_timeout(TEST_TIMEOUT, async {
        let source = Member::start(Binary::Etcd).await;
        let mut cluster = start_mirror(&source).await;
        retry_ctl(&cluster, &["cutover"]).await;
        cluster.add_member(false).await;
        let client = cluster.members[1].client();
        retry("the member serves", MIRROR_TIMEOUT, || {
            client.put("key", "value")
        })
        .await;

        cluster.members[0].kill();
        wait_for_status(&cluster, &["has cut over", "the leader did not respond"]).await;
    })
    .await;
}
