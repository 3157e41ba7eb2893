//! What the views and the actions do while members fail, restart or are removed.

use fantoccini::Locator;
use metastore_tests::relay::{Link, Relay};
use metastore_tests::{Binary, Cluster, Member};
use serde_json::json;

use super::{PAGE_TIMEOUT, Page, TEST_TIMEOUT, run_browser_test, start_member};
use crate::support::{compact, member_id, restart_with_flag, retry};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn views_and_actions_survive_outages_and_restarts() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut member = start_member(&["--quota-backend-bytes=3145728"]).await;
        member.client().put("key", "a value").await.unwrap();
        let relay = Relay::start(&member.address(), Link::default());
        let page = Page::open(&format!("http://{}", relay.address())).await;
        page.wait_for_text("All is well.").await;

        views_recover(&page, &relay).await;
        a_download_continues_in_other_views(&page, &relay).await;
        a_large_write_is_not_mistaken_for_freed_space(&page, &member).await;
        a_restart_makes_an_open_page_read_only(&page, &mut member).await;
        page.close().await;
    })
    .await;
}

async fn views_recover(page: &Page, relay: &Relay) {
    // The first view loads the files of the next two, so only their data is missing.
    for (view, text) in [
        ("Keys", "1 key"),
        ("Watch", "+ key a value"),
        ("Users", "Authentication is off."),
    ] {
        relay.set(Link {
            refuses_connections: true,
            ..Link::default()
        });
        page.click(view).await;
        page.wait_for_text("This member is not responding.").await;
        relay.set(Link::default());
        page.wait_for_text(text).await;
        page.wait_for_element("#problem[hidden]").await;
    }
}

async fn a_download_continues_in_other_views(page: &Page, relay: &Relay) {
    page.click("Maintenance").await;
    page.click("Download …").await;
    relay.set(Link::blackholed());
    page.submit(&[]).await;
    page.click("Stop").await;
    page.wait_for_text("Download a snapshot: stopped.").await;

    page.click("Download …").await;
    page.submit(&[]).await;
    page.wait_for_element("td > button:disabled").await;
    page.click("Overview").await;
    page.wait_for_text("Entries behind").await;
    relay.set(Link::default());
    page.wait_for_text("Download a snapshot: done").await;
    let file = page.downloads.path().join("snapshot.db");
    retry("the file is saved", PAGE_TIMEOUT, || async {
        file.metadata()
    })
    .await;

    // A proxy that speaks HTTP/1.0 to the member passes a broken response on as a whole one.
    let drop_last_message = r"const send = fetch;
        window.fetch = async (url, options) => {
            const response = await send(url, options);
            if (!url.endsWith('/snapshot')) return response;
            return new Response((await response.text()).replace(/.*\n$/, ''));
        }";
    page.run_script(drop_last_message).await;
    page.click("Maintenance").await;
    page.click("Download …").await;
    page.submit(&[]).await;
    page.wait_for_text("failed. The download broke off").await;
    page.click("Overview").await;
}

async fn a_large_write_is_not_mistaken_for_freed_space(page: &Page, member: &Member) {
    let client = member.client();
    client.put("first", vec![0; 1_000_000]).await.unwrap();
    let revision = client.put("second", vec![0; 1_000_000]).await.unwrap();
    client.put("third", vec![0; 1_400_000]).await.unwrap_err();
    page.wait_for_text("Writing more than 1.1 MiB raises the alarm again.")
        .await;
    assert!(!page.text().await.contains("room again"));

    // As under Kubernetes, another client has compacted the history already.
    compact(&client, revision).await;
    page.click("Compact the history").await;
    page.submit(&[]).await;
    page.wait_for_text("The history was already compacted that far")
        .await;
    page.client.refresh().await.unwrap();
    page.wait_for_text("Defragment a member").await;
    page.wait_for_count("dialog", 0).await;
}

async fn a_restart_makes_an_open_page_read_only(page: &Page, member: &mut Member) {
    page.click("Keys").await;
    page.click("New key").await;
    page.fill("dialog [name=key]", "new").await;
    page.fill("dialog [name=value]", "typed").await;
    restart_with_flag(member, "--ui-read-only").await;
    page.submit(&[]).await;
    page.wait_for_text("The web UI of this member is now read-only.")
        .await;
    page.click("Cancel").await;

    page.click("Overview").await;
    page.wait_for_text("Read-only").await;
    page.wait_for_text("metastorectl alarm disarm").await;
    page.wait_for_count("a[href*=open]", 0).await;
    let copy = Locator::Css("[aria-label='Copy metastorectl alarm disarm']");
    page.click_on(copy).await;
    page.wait_for_text("Copied").await;
    page.click("Show prefixes by size").await;
    page.wait_for_element(".heads [value=bytes][aria-pressed=true]")
        .await;
    page.wait_for_count(".names form button", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn outcomes_are_true_during_a_failover_and_without_a_quorum() {
    run_browser_test(2 * TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let [local, other] = [1, 2].map(|distance| (leader + distance) % 3);
        let client = cluster.members[local].client();
        client.put("key", "before").await.unwrap();
        let page = Page::open(&cluster.members[local].endpoint()).await;

        page.click("Keys").await;
        page.open_key("key").await;
        cluster.members[leader].kill();
        retry("there is a new leader", PAGE_TIMEOUT, || {
            client.put("key", "after the failover")
        })
        .await;
        page.wait_for_text("after the failover").await;

        page.click("Maintenance").await;
        page.wait_for_text(&format!("m{leader} stopped responding"))
            .await;
        page.click("Defragment …").await;
        page.select("member", "all, one at a time").await;
        page.submit(&[]).await;
        page.wait_for_text(&format!(
            "failed. Skipped for lack of a response: m{leader}. Defragmented: "
        ))
        .await;

        // A later action clears the failure. An unknown outcome stays.
        page.click("Compact …").await;
        page.select("retention", "only current values").await;
        cluster.members[other].kill();
        page.submit(&[]).await;
        page.wait_for_text("Compact the history: outcome unknown.")
            .await;
        assert!(!page.text().await.contains("failed."));

        // A member that starts without a quorum does not know whether authentication is enabled.
        cluster.members[local].kill();
        cluster.members[local].respawn();
        page.wait_for_text("runs no maintenance until it has caught up")
            .await;
        assert!(!page.text().await.contains("root role"));
        page.click("Show how …").await;
        page.wait_for_text("--force-new-cluster").await;
        page.click("Close").await;

        cluster.members[leader].respawn();
        cluster.members[other].restart().await;
        page.wait_for_text("No action is needed.").await;
        remove_the_member_that_serves_the_page(&page, &cluster, local).await;
        page.close().await;
    })
    .await;
}

async fn remove_the_member_that_serves_the_page(page: &Page, cluster: &Cluster, local: usize) {
    let id = member_id(&cluster.members[local]).await;
    // As in etcd, a removal is rejected until the members have been connected for five seconds.
    let outcome = "return [...document.querySelectorAll('#outcomes span')]
        .map(({textContent}) => textContent).find((text) => text.startsWith('Remove a member: ')) ?? ''";
    retry("the removal is accepted", PAGE_TIMEOUT, || async {
        page.click("Remove …").await;
        page.select("member", &format!("m{local}")).await;
        page.submit(&[]).await;
        page.wait_for_count("dialog", 0).await;
        let text = retry("the removal has ended", PAGE_TIMEOUT, || async {
            let text = page.run_script(outcome).await;
            (text != json!(""))
                .then(|| text.to_string())
                .ok_or("it is running")
        })
        .await;
        if text.contains("Unhealthy cluster") {
            return Err(text);
        }
        assert!(!text.contains("failed"), "{text}");
        Ok(())
    })
    .await;

    let remaining = cluster.members[(local + 1) % 3].client();
    retry("the member is removed", PAGE_TIMEOUT, || async {
        let members = remaining.members().await.unwrap_or_default();
        (members.len() == 2 && members.iter().all(|member| member.id != id))
            .then_some(())
            .ok_or("it is listed")
    })
    .await;
    page.click("Overview").await;
    page.wait_for_text(&format!(
        "m{local} has stopped serving, after you asked to remove it."
    ))
    .await;
    assert!(!page.text().await.contains("restart it"));
}
