//! Maintenance actions, and the state of point-in-time recovery.

use fantoccini::Locator;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::cluster::STABLE_LEADER_FLAGS;
use metastore_tests::{Binary, Cluster};

use super::{Page, TEST_TIMEOUT, run_browser_test, start_member};
use crate::history::ArchiveFixture;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_nospace_alarm_is_resolved_by_compacting_and_disarming() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&["--quota-backend-bytes=4000000"]).await;
        let client = member.client();
        let value = "x".repeat(100_000);
        for _ in 0..37 {
            client.put("large", value.clone()).await.unwrap();
        }
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("The store is 92 % full.").await;
        while client.put("large", value.clone()).await.is_ok() {}
        page.wait_for_text("The store is full, and writes are rejected.")
            .await;
        page.click("Compact the history").await;
        page.submit(&[]).await;
        page.wait_for_text("Compact the history: done").await;
        page.click("Overview").await;
        page.wait_for_text("The store has room again").await;
        assert!(!page.text().await.contains("The store is full, and"));
        page.click("Disarm the alarm").await;
        page.submit(&[]).await;
        page.wait_for_text("Disarm the alarm: done").await;
        client.put("large", "small").await.unwrap();
        page.click("Overview").await;
        page.wait_for_text("All is well.").await;

        let mut maintenance = client.maintenance.clone();
        let corrupt_alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: member
                .client()
                .status()
                .await
                .unwrap()
                .header
                .unwrap()
                .member_id,
            alarm: pb::AlarmType::Corrupt.into(),
        };
        maintenance.alarm(corrupt_alarm).await.unwrap();
        page.wait_for_text("differs from the other members.").await;

        // A live migration blocks writes to its source cluster with a CORRUPT alarm for a
        // nonexistent member ID.
        for alarm in [pb::AlarmType::Nospace, pb::AlarmType::Corrupt] {
            let action = pb::alarm_request::AlarmAction::Activate.into();
            let request = pb::AlarmRequest {
                action,
                member_id: 7,
                alarm: alarm.into(),
            };
            maintenance.alarm(request).await.unwrap();
        }
        page.wait_for_text("source of a live migration, keep the alarm")
            .await;
        page.click("Disarm the alarm").await;
        page.submit(&[]).await;
        page.wait_for_text("Disarm CORRUPT only after").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_follower_runs_maintenance_on_other_members() {
    run_browser_test(TEST_TIMEOUT, async {
        let cluster = Cluster::start_with(Binary::MetaStore, 3, &STABLE_LEADER_FLAGS).await;
        let old_leader = cluster.leader().await;
        let [ui_member, new_leader] = [1, 2].map(|distance| (old_leader + distance) % 3);
        let page = Page::open(&cluster.members[ui_member].endpoint()).await;
        page.click("Maintenance").await;
        page.click("Defragment …").await;
        page.select("member", "all, one at a time").await;
        page.submit(&[]).await;
        page.wait_for_text("Defragment a member: done").await;
        page.click("Transfer …").await;
        page.select("target", &format!("m{new_leader}")).await;
        page.submit(&[]).await;
        page.wait_for_text("Transfer leadership: done").await;
        assert_eq!(cluster.leader().await, new_leader);
        page.click("Transfer …").await;
        page.wait_for_element("dialog").await;
        let text = page.text().await;
        assert!(
            !text.contains(&format!("instead of m{old_leader}")),
            "{text}"
        );
        page.click("Cancel").await;
        page.click("Overview").await;
        for member in 0..3 {
            page.wait_for_text(&format!("m{member} defragmented its store"))
                .await;
        }
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn archiver_lag_archived_versions_and_undo_are_shown() {
    run_browser_test(TEST_TIMEOUT, async {
        let fixture = ArchiveFixture::with_member(start_member(&[]).await);
        let archiver = fixture.start_archiver("archiver", &[]);
        fixture.wait_for_archive(1).await;
        for value in ["red", "green", "blue"] {
            fixture.put("app/colour", value).await;
        }
        fixture
            .wait_for_archive(fixture.delete_prefix("app/").await)
            .await;
        fixture
            .wait_for_archive(fixture.advance_and_compact().await)
            .await;
        let page = Page::open(&fixture.member.endpoint()).await;
        page.wait_for_text("s behind").await;

        page.navigate("#/keys?key=app/colour").await;
        page.wait_for_text("This key has been deleted.").await;
        page.wait_for_count("ol.history > li", 3).await;
        page.double_click("Undo").await;
        page.wait_for_text("app/colour was deleted at").await;
        page.assert_accessible().await;
        page.submit(&[]).await;
        page.wait_for_text("version 1").await;
        assert_eq!(fixture.keys("app/").await["app/colour"].0, "blue");
        page.wait_for_text("Undo the deletion of app/colour: done")
            .await;
        page.wait_for_count("dialog", 0).await;

        // The history of a live key continues in the archive, and can be restored from there.
        for value in ["cyan", "pink"] {
            fixture.put("app/colour", value).await;
        }
        fixture
            .wait_for_archive(fixture.advance_and_compact().await)
            .await;
        page.wait_for_text("version 3").await;
        page.click("History").await;
        page.wait_for_count("ol.history > li", 3).await;
        page.click_on(Locator::Css(".history li:nth-child(2) summary"))
            .await;
        page.wait_for_text("- blue\n+ cyan").await;
        page.click("Restore this version").await;
        page.submit(&[]).await;
        page.wait_for_text("version 4").await;
        assert_eq!(fixture.keys("app/").await["app/colour"].0, "cyan");

        page.navigate("#/keys?key=app/never").await;
        page.wait_for_text("There is no such key.").await;
        drop(archiver);
        page.navigate("#/keys?key=app/other").await;
        page.wait_for_text("no history archiver is connected").await;
        page.close().await;
    })
    .await;
}
