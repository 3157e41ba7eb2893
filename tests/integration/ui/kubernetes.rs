//! Objects that a real kube-apiserver has written, as `capture-objects.sh` saved them, and the
//! controls of the Watch view.

use fantoccini::Locator;
use fantoccini::key::Key;
use metastore_tests::{Client, http};
use serde_json::{Value, json};

use super::{Page, TEST_TIMEOUT, run_browser_test, start_member};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_rules_for_kubernetes_apply_to_its_objects_and_no_others() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        let versions: Vec<(String, Value)> =
            serde_json::from_str(include_str!("objects.json")).unwrap();
        for (key, put) in versions {
            http::request(&member.address(), "POST", "/v3/kv/put", &put.to_string());
            let stored = client.get(key.clone()).await.unwrap().0.unwrap();
            // As an API server with another --etcd-prefix would write it.
            if key.ends_with("/gift") {
                client.put("/elsewhere/gift", stored.value).await.unwrap();
            }
        }
        let page = Page::open(&member.endpoint()).await;
        only_heartbeats_are_hidden(&page, &client).await;
        the_watch_is_narrowed_and_paused(&page).await;
        objects_are_decoded_and_left_to_the_api_server(&page).await;
        page.close().await;
    })
    .await;
}

async fn only_heartbeats_are_hidden(page: &Page, client: &Client) {
    for value in [r#"{"generation":"c"}"#, r#"{"generation":"d"}"#] {
        client.put("/app/state", value).await.unwrap();
    }
    page.click("Watch").await;
    for change in [
        "generation: c → d",
        "data.generation: a → b",
        "spec.weight: 1 → 2",
        "spec.holderIdentity: first → second",
        "1 of 14 are hidden.",
    ] {
        page.wait_for_text(change).await;
    }
    assert!(!page.text().await.contains("renewTime"));
    page.click_on(Locator::Css("[type=checkbox]")).await;
    page.wait_for_text("spec.renewTime: ").await;
}

async fn the_watch_is_narrowed_and_paused(page: &Page) {
    const ROWS: &str = "tbody tr:not([hidden])";
    page.fill("[aria-label=Filter]", "gift -elsewhere").await;
    page.wait_for_count(ROWS, 2).await;
    page.type_into("[aria-label=Filter]", &(Key::Control + "a"))
        .await;
    page.press_key(Key::Backspace).await;

    page.fill("[aria-label=Prefix]", "/registry/leases/").await;
    page.press_key(Key::Enter).await;
    page.wait_for_count(ROWS, 3).await;
    page.fill("[aria-label=Prefix]", "/registry/pods/").await;
    page.click("Apply").await;
    page.wait_for_count(ROWS, 2).await;

    page.double_click("Pause").await;
    page.wait_for_text("Resume").await;
    page.type_shortcut(" ").await;
    let button = "return document.querySelector('.tools > button').textContent";
    page.wait_for_result(button, json!("Pause")).await;
}

async fn objects_are_decoded_and_left_to_the_api_server(page: &Page) {
    page.click_on(Locator::Css("tr.changed a")).await;
    page.wait_for_text("web.image: web:1 → web:2").await;
    page.click("Value").await;
    page.wait_for_text("memory: \"64Mi\"").await;
    page.click("Delete").await;
    page.wait_for_text("finalizers do not run").await;
    page.click("Cancel").await;

    page.fill("main [type=search]", "gift").await;
    for key in [
        "/registry/example.com/parcels/default/gift",
        "/elsewhere/gift",
    ] {
        page.open_key(key).await;
        page.wait_for_text("weight: 2").await;
        assert!(!page.text().await.contains("managedFields"));
        page.click("Edit").await;
        page.wait_for_text("kubectl edit parcel gift -n default")
            .await;
        page.fill("main [type=search]", "gift").await;
    }

    page.fill("main [type=search]", "secrets/default/login")
        .await;
    page.open_key("/registry/secrets/default/login").await;
    page.wait_for_text("password: •••• 7 bytes").await;
    assert!(!page.text().await.contains("hunter2"));
    page.choose("[aria-label=Format]", "Full YAML").await;
    page.wait_for_text("aHVudGVyMg==").await;

    // The heading's link leads to the key's prefix, and `?` lists the shortcuts.
    page.click_on(Locator::Css("p.key a")).await;
    page.wait_for_text("changes/s").await;
    page.click("?").await;
    page.wait_for_text("Pause the watch").await;
    page.click("Close").await;
    page.click_on(Locator::Css("#brand")).await;
    page.wait_for_text("All is well.").await;
}
