//! Every list can be searched and read to its end, and long names fit on the screen.

use fantoccini::Locator;
use fantoccini::key::Key;
use futures::future::join_all;
use metastore_tests::Client;
use serde_json::json;

use super::{Page, TEST_TIMEOUT, run_browser_test, start_member};
use crate::support::{grant, put_txn};

const SEARCH: &str = "main [type=search]";
const LISTED_KEYS: &str = "return [...document.querySelectorAll('.names li a')].map(({id}) => id)";

async fn put_all(client: &Client, keys: impl Iterator<Item = String>, lease: i64) {
    let request = put_txn(keys, lease);
    client.kv.clone().txn(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn every_key_and_lease_can_be_reached() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&["--max-txn-ops=30000"]).await;
        let client = member.client();
        let page = Page::open(&member.endpoint()).await;
        keys_are_found_by_any_part_of_their_name(&page, &client).await;
        leases_are_paged_and_searched(&page, &client).await;
        a_lease_that_has_grown_is_not_revoked_unseen(&page, &client).await;
        long_names_leave_the_buttons_on_the_screen(&page, &client).await;
        a_prefix_is_found_among_many_keys(&page, &client).await;
        page.close().await;
    })
    .await;
}

async fn keys_are_found_by_any_part_of_their_name(page: &Page, client: &Client) {
    let users = (0..120).map(|number| format!("/app/users/user-{number:04}"));
    put_all(client, users, 0).await;
    for key in ["/app/Übersicht", "/app/superuser", "/other/0117"] {
        client.put(key, "larger").await.unwrap();
    }
    page.wait_for_text("All is well.").await;
    page.click_on(Locator::Css("#find")).await;
    for (text, found) in [
        ("users/user-0117", "/app/users/user-0117"),
        ("üBERSICHT", "/app/Übersicht"),
        ("/app/0118", "/app/users/user-0118"),
    ] {
        page.fill(SEARCH, text).await;
        page.wait_for_result(LISTED_KEYS, json!([found])).await;
    }

    page.click_list_item("/app/").await;
    page.wait_for_text("122 keys").await;
    page.type_into(SEARCH, "0117").await;
    page.wait_for_result(LISTED_KEYS, json!(["/app/users/user-0117"]))
        .await;
    page.type_into(SEARCH, &(Key::Backspace.repeat(4) + "user"))
        .await;
    page.wait_for_text("120 keys").await;
    page.click("Also search within names").await;
    page.wait_for_text("121 keys").await;
    page.click("Show 100 more").await;
    page.wait_for_count(".names li a", 121).await;

    client.put("/other/large", "x".repeat(100)).await.unwrap();
    page.wait_for_text("106 B").await;
    let first_prefix = "return document.querySelector('[role=treeitem]').id";
    for (column, first) in [
        ("bytes", "/other/"),
        ("keys", "/app/"),
        ("bytes", "/other/"),
        ("id", "/app/"),
    ] {
        page.click_on(Locator::Css(&format!(".heads [value={column}]")))
            .await;
        page.wait_for_result(first_prefix, json!(first)).await;
    }
    page.click_on(Locator::Css("[id='/app/'] .icon")).await;
    page.wait_for_count("[role=treeitem]", 2).await;
}

async fn leases_are_paged_and_searched(page: &Page, client: &Client) {
    join_all((0x100..0x100 + 110).map(|id| grant(client, id, 3600))).await;
    // The list has this lease last, whether it is sorted by ID or by expiry.
    grant(client, 0x3e7, 7200).await;
    let workers = (0..5).map(|number| format!("/app/workers/{number}"));
    put_all(client, workers, 0x3e7).await;

    page.click("Leases").await;
    page.wait_for_text("111 leases. Showing 100 of them.").await;
    page.click("Show 100 more").await;
    page.wait_for_text("111 leases keep 5 keys alive.").await;
    page.click("and 2 more").await;
    page.wait_for_count("li.key", 5).await;
    page.fill(SEARCH, "/4").await;
    page.wait_for_text("1 of 111 leases match.").await;
    page.wait_for_count("li.key", 1).await;
    page.click("/app/workers/4").await;
    page.click("lease 3e7").await;
    page.wait_for_text("The lease 3e7 keeps 5 keys alive.")
        .await;
    page.wait_for_count("li.key", 5).await;
}

async fn a_lease_that_has_grown_is_not_revoked_unseen(page: &Page, client: &Client) {
    page.double_click("Revoke").await;
    page.wait_for_text("This deletes its 5 keys").await;
    let workers = (5..21).map(|number| format!("/app/workers/{number}"));
    put_all(client, workers, 0x3e7).await;
    page.wait_for_text("This deletes its 21 keys").await;

    // The lease grows between the click and the check that follows it.
    let hold_next_action = "const original = window.fetch;
        window.fetch = async (...request) => {
            if (request[0] === 'settings.json') {
                window.fetch = original;
                await new Promise((resolve) => { window.release = resolve; });
            }
            return original(...request);
        };";
    page.run_script(hold_next_action).await;
    page.submit(&[]).await;
    put_all(client, ["/app/workers/late".to_owned()].into_iter(), 0x3e7).await;
    page.run_script("window.release()").await;
    page.wait_for_text("The lease now has 22 keys. Nothing was revoked.")
        .await;
    assert!(client.get("/app/workers/late").await.unwrap().0.is_some());

    page.wait_for_text("This deletes its 22 keys").await;
    page.submit(&[]).await;
    page.wait_for_text("Revoke the lease 3e7: done").await;
    assert!(client.get("/app/workers/late").await.unwrap().0.is_none());
}

async fn long_names_leave_the_buttons_on_the_screen(page: &Page, client: &Client) {
    let key = format!("/app/{}", "long".repeat(300));
    put_all(client, [key.clone()].into_iter(), 0x100).await;
    page.fill(SEARCH, "100").await;
    page.wait_for_text("The lease 100 keeps 1 key alive.").await;
    let hidden_buttons = "return [...document.querySelectorAll('button')]
        .filter((button) => button.getBoundingClientRect().right > document.documentElement.clientWidth).length";
    assert_eq!(page.run_script(hidden_buttons).await, json!(0));
    page.click(&key).await;
    page.click("Delete").await;
    page.wait_for_element("dialog").await;
    assert_eq!(page.run_script(hidden_buttons).await, json!(0));
    page.click("Cancel").await;
}

async fn a_prefix_is_found_among_many_keys(page: &Page, client: &Client) {
    let flat = (0..21_000).map(|number| format!("/flat/s{number:05}"));
    put_all(client, flat.chain(["/flat/s10500x/child".to_owned()]), 0).await;
    page.click_list_item("/flat/").await;
    page.click_list_item("/flat/s10500x/").await;
    page.wait_for_result(LISTED_KEYS, json!(["/flat/s10500x/child"]))
        .await;
}
