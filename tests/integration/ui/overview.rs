//! The Overview page: the problems that it reports, and the advice that it gives.

use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::cluster::{ClusterOptions, STABLE_LEADER_FLAGS};
use metastore_tests::relay::Link;
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually};
use serde_json::json;
use tokio::net::TcpStream;

use super::{PAGE_TIMEOUT, Page, TEST_TIMEOUT, enable_auth, run_browser_test, start_member};
use crate::degraded::slow_member::{
    can_freeze_disks, freeze_disk, wait_until_stalled, while_writing,
};
use crate::process::disk::SmallDisk;
use crate::process::self_healing::corrupt_member;
use crate::support::{retry, wait_for_log};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_down_members_with_advice() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let client = cluster.members[0].client();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("MetaStore is running. Write your first key.")
            .await;
        client.put("busy", "a").await.unwrap();
        page.wait_for_text("All 3 members are responding. The cluster tolerates 1 failure.")
            .await;
        page.wait_for_text("leader").await;
        // Metrics are sampled every five seconds.
        for number in 0..1000 {
            client.put("busy", number.to_string()).await.unwrap();
        }
        page.wait_for_text("revision 1,002").await;
        let every_plot_has_lines =
            "return document.querySelectorAll('figure path[d*=M]').length >= 6";
        page.wait_for_result(every_plot_has_lines, json!(true))
            .await;
        page.wait_for_text("(this member)").await;
        page.wait_for_text(&cluster.members[2].endpoint()).await;
        let rows_show_resource_usage = r"return [...document.querySelectorAll('tbody tr')]
            .map(({innerText}) => /\d %\t[\d.]+ [MG]iB\t\d+\.\d+\.\d+/.test(innerText))";
        page.wait_for_result(rows_show_resource_usage, json!([true, true, true]))
            .await;
        page.visit_all_views().await;

        let name = cluster.members[1].builder().member_name().to_owned();
        cluster.members[1].kill();
        page.wait_for_text(&format!("{name} stopped responding at"))
            .await;
        page.assert_accessible().await;
        page.wait_for_text("If one more fails, writes stop.").await;
        page.wait_for_text("restart it on 127.0.0.1").await;
        assert!(page.client.title().await.unwrap().starts_with("1 down"));
        page.click("Maintenance").await;
        page.wait_for_text(&format!("{name} stopped responding at"))
            .await;
        page.click("See what to do").await;
        cluster.members[2].kill();
        page.wait_for_text("This member cannot reach a quorum.")
            .await;
        page.assert_accessible().await;
        page.click("Disaster recovery").await;
        page.wait_for_text("--force-new-cluster").await;
        page.click("Close").await;
        cluster.members[1].restart().await;
        page.click("Overview").await;
        page.wait_for_text("A quorum is still available.").await;

        // Without a quorum, a write is shown as unconfirmed. Its outcome is shown once the quorum
        // is restored.
        page.navigate("#/keys?key=busy&show=edit").await;
        page.fill("textarea", "later").await;
        cluster.members[1].kill();
        // Once this put has failed, there is no leader, so the page's write cannot be appended and
        // committed later.
        client.put("other", "a").await.unwrap_err();
        page.click("Save").await;
        page.wait_for_text("Waiting for the cluster to confirm.")
            .await;
        page.wait_for_text("The cluster did not confirm this").await;
        cluster.members[1].restart().await;
        page.wait_for_text("Nothing was written. Try again.").await;
        page.click("Save").await;
        page.wait_for_text("later").await;

        // Without a quorum, values come from the member's local store.
        client.put("next", "the next value").await.unwrap();
        page.wait_for_text("next").await;
        cluster.members[1].kill();
        page.click_list_item("next").await;
        page.wait_for_text("possibly stale").await;
        page.wait_for_text("the next value").await;
        page.wait_for_text("come from its local copy and may be stale")
            .await;
        page.click("Leases").await;
        page.wait_for_text("This view needs a quorum").await;
        cluster.members[1].restart().await;
        page.wait_for_text("There are no leases.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_partitioned_member_links_to_its_peers_before_suggesting_recovery() {
    run_browser_test(TEST_TIMEOUT, async {
        let options =
            ClusterOptions { link: Some(Link::default()), ..ClusterOptions::new(Binary::MetaStore) };
        let cluster = Cluster::start_with_options(options, 3).await;
        let page = Page::open(&cluster.members[0].endpoint()).await;
        for relay in &cluster.relays {
            relay.set(Link::blackholed());
        }
        page.wait_for_text("This member cannot reach a quorum.").await;
        page.wait_for_text("The other members may still be serving.").await;
        let first_step_links = "return [...document.querySelectorAll('.steps li:first-child a')].map(({href}) => href)";
        let peer_ui_urls = [1, 2].map(|other| format!("{}/ui/", cluster.members[other].endpoint()));
        page.wait_for_result(first_step_links, json!(peer_ui_urls)).await;
        assert!(!page.text().await.contains("--force-new-cluster"));
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_is_served_before_the_member_has_joined() {
    run_browser_test(TEST_TIMEOUT, async {
        let builders = ["a", "b"].map(|name| MemberBuilder::new(Binary::MetaStore).name(name));
        let peers = builders
            .each_ref()
            .map(|peer| (peer.member_name().to_owned(), peer.peer_url()));
        let [first, second] = builders.map(|builder| builder.initial_cluster(peers.to_vec()));
        let first = first.client_tls().flag("--auto-tls").spawn();
        wait_for_log(&first, &["serving the web UI"]).await;
        let page = Page::open(&first.endpoint()).await;
        page.client.goto(&first.endpoint()).await.unwrap();
        page.wait_for_text("This member has not joined its cluster yet.")
            .await;
        page.click("Keys").await;
        page.wait_for_text("serves no clients until it has caught up")
            .await;
        let _second = second.start().await;
        page.wait_for_text("Write your first key.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_needs_neither_a_login_nor_a_quorum() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        enable_auth(&cluster.members[0]).await;
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("No problems are visible without a login.")
            .await;
        assert!(!page.text().await.contains("All is well"));

        cluster.members[1].kill();
        cluster.members[2].kill();
        page.client.refresh().await.unwrap();
        page.wait_for_text("This member cannot reach a quorum.")
            .await;
        page.wait_for_text("Without a login").await;
        page.assert_accessible().await;
        page.click("Log in").await;
        page.wait_for_text("Logging in needs a quorum").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_that_the_local_member_hangs() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("All 3 members are responding.").await;
        cluster.members[0].pause();
        page.wait_for_text("m0 stopped responding at").await;
        page.wait_for_text("This page shows the last known state.")
            .await;
        page.click("m1").await;
        page.wait_for_text("A quorum is still available.").await;
        cluster.members[0].resume();
        page.wait_for_text("All is well.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_storage_corruption_and_repair() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = corrupt_member().await;
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text(&format!(
            "The storage of {} is corrupt.",
            member.builder().member_name()
        ))
        .await;
        page.wait_for_text("no other member can repair the storage")
            .await;
        page.wait_for_text("Too few members are intact").await;
        assert!(
            page.client
                .title()
                .await
                .unwrap()
                .starts_with("storage corrupt")
        );
        page.assert_accessible().await;
        page.close().await;

        // Repairing a Raft log needs a quorum of the other members, so the repair stays pending
        // while m2 is down.
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        cluster.members[2].kill();
        cluster.members[1].terminate().await;
        std::fs::remove_dir_all(cluster.members[1].data_dir().join("member/raft")).unwrap();
        cluster.members[1].respawn();
        page.wait_for_text("The storage of m1 is being repaired.")
            .await;
        page.wait_for_text("follower, being repaired").await;
        cluster.members[2].restart().await;
        page.wait_for_text("All is well.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_that_lost_its_store_reports_its_own_repair() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        cluster.members[2].kill();
        cluster.members[1].terminate().await;
        for dir in ["member/raft", "member/store"] {
            std::fs::remove_dir_all(cluster.members[1].data_dir().join(dir)).unwrap();
        }
        cluster.members[1].respawn();
        let address = cluster.members[1].address();
        retry("the port is open", PAGE_TIMEOUT, || {
            TcpStream::connect(&address)
        })
        .await;

        let page = Page::open(&cluster.members[1].endpoint()).await;
        page.wait_for_text("The storage of this member is being repaired.")
            .await;
        assert!(!page.text().await.contains("--initial-cluster"));
        cluster.members[2].restart().await;
        page.wait_for_text("All is well.").await;
        assert!(!page.text().await.contains("Log in"));
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_a_nearly_full_disk() {
    const FREE_BYTES: u64 = 20_000_000;
    run_browser_test(TEST_TIMEOUT, async {
        let Some(disk) = SmallDisk::mount("size=400m") else {
            return;
        };
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = builder.data_dir(&disk.dir().join("data"));
        let member = member.start().await;
        member.client().put("key", "a").await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("All is well.").await;
        let free = member.metric("metastore_disk_free_bytes") as usize;
        let filler = vec![0; free - FREE_BYTES as usize];
        std::fs::write(disk.dir().join("other"), filler).unwrap();
        page.wait_for_text("The disk of default is nearly full: ")
            .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_slow_disks_and_requests() {
    const SYNC_DELAY: Duration = Duration::from_millis(600);
    run_browser_test(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = builder.sync_delay(SYNC_DELAY).start().await;
        let client = member.client();
        let writer = tokio::spawn(async move { while client.put("key", "a").await.is_ok() {} });
        let page = Page::open(&member.endpoint()).await;
        // The warning appears only after the disk has been slow for several metric samples.
        let headline = "The disk is slow: default.";
        eventually(headline, 2 * PAGE_TIMEOUT, || async {
            let text = page.text().await;
            if text.contains(headline) {
                Ok(())
            } else {
                Err(text)
            }
        })
        .await;
        page.wait_for_text("Also: Requests are slow: default.")
            .await;
        writer.abort();
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_names_a_member_with_a_frozen_disk() {
    if !can_freeze_disks() {
        return;
    }
    run_browser_test(TEST_TIMEOUT, async {
        let cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let frozen = (leader + 1) % 3;
        let page = Page::open(&cluster.members[frozen].endpoint()).await;
        page.wait_for_text(&format!("m{frozen}")).await;

        let _disk = freeze_disk(&cluster.members[frozen]);
        while_writing(&cluster.members[leader], async {
            wait_until_stalled(&cluster.members[frozen], true).await;
            let notice = format!("m{frozen} is much slower than the other members.");
            page.wait_for_text(&notice).await;
            page.wait_for_text("waiting for its storage").await;
        })
        .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_a_lagging_member() {
    const BYTES_PER_SECOND: u32 = 25_000;
    const CLIENTS: usize = 100;

    run_browser_test(TEST_TIMEOUT, async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            flags: STABLE_LEADER_FLAGS.map(str::to_owned).to_vec(),
            ..ClusterOptions::new(Binary::MetaStore)
        };
        let cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        cluster.relays[lagging].set(Link::with_bandwidth(BYTES_PER_SECOND));

        let page = Page::open(&cluster.members[leader].endpoint()).await;
        let client = cluster.members[leader].client();
        let value = "x".repeat(2000);

        // The warning needs a lag of 10,000 entries. The link carries about 12 entries per second,
        // and on a busy machine the lag grows slowly, so keep writing until the warning
        // appears.
        let warning = format!("Replication is lagging: m{lagging}.");
        while !page.text().await.contains(&warning) {
            for _ in 0..5 {
                let puts = (0..CLIENTS).map(|_| client.put("key", value.clone()));
                let puts = futures::future::join_all(puts).await;
                assert!(puts.iter().all(Result::is_ok), "{puts:?}");
            }
        }
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_shows_the_state_of_a_live_migration() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        source.client().put("key", "a").await.unwrap();
        let mirror = start_member(&[&format!("--mirror-endpoints={}", source.endpoint())]).await;
        let page = Page::open(&mirror.endpoint()).await;
        page.wait_for_text("Revisions behind: 0.").await;
        source.kill();
        page.wait_for_text("Replication from the source cluster has stalled.")
            .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_an_unstarted_member() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("Write your first key.").await;
        assert!(!page.text().await.contains("undefined"));
        let peer_urls = vec!["http://127.0.0.9:1".to_owned()];
        let learner = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true };
        member.client().cluster.member_add(learner).await.unwrap();
        page.wait_for_text("The new member on 127.0.0.9 has not started yet.").await;
        // The dialog offers every member, and preselects none.
        page.click("Remove it").await;
        let selection_and_option_count = "const list = document.querySelector('dialog select'); return [list?.value, list?.length]";
        page.wait_for_result(selection_and_option_count, json!(["", 3])).await;
        page.close().await;
    })
    .await;
}
