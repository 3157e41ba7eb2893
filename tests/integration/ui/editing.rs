//! Editing keys: conflicts, double clicks, slow links, line ends and drafts.

use fantoccini::Locator;
use fantoccini::key::Key;
use metastore_tests::Client;
use metastore_tests::relay::{Link, Relay};
use serde_json::json;

use super::{Page, TEST_TIMEOUT, run_browser_test, start_member};
use crate::support::delete;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn editing_loses_no_change_and_reports_every_outcome() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        for (key, value) in [
            ("app/colour", "red"),
            ("app/dos", "one\r\ntwo\nthree\rfour\r\n"),
            (
                "app/job",
                r#"{"kind":"pipeline","metadata":{"name":"nightly"}}"#,
            ),
            (
                "app/manifest",
                r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"web"}}"#,
            ),
        ] {
            client.put(key, value).await.unwrap();
        }
        let relay = Relay::start(&member.address(), Link::default());
        let page = Page::open(&format!("http://{}", relay.address())).await;
        page.click("Keys").await;

        only_its_own_button_overwrites_another_change(&page, &client).await;
        a_failed_save_is_reported_after_leaving(&page, &client, &relay).await;
        line_ends_are_kept(&page, &client).await;
        json_that_resembles_a_kubernetes_object_is_editable(&page, &client).await;
        the_history_continues_before_a_deletion(&page, &client).await;
        a_request_that_the_browser_repeats_is_reported_as_done(&page, &client).await;
        page.close().await;
    })
    .await;
}

/// A browser sends a request again if its connection closes before the response.
async fn a_request_that_the_browser_repeats_is_reported_as_done(page: &Page, client: &Client) {
    let send_twice = "const send = fetch;
        window.fetch = async (...request) => (await send(...request), send(...request))";
    page.run_script(send_twice).await;
    page.click("Keys").await;
    page.click("New key").await;
    page.submit(&[("key", "twice"), ("value", "once")]).await;
    page.wait_for_text("Create twice: done").await;
    assert_eq!(client.get("twice").await.unwrap().0.unwrap().version, 1);
}

async fn value_of(client: &Client, key: &'static str) -> String {
    let (pair, _) = client.get(key).await.unwrap();
    String::from_utf8(pair.unwrap().value.to_vec()).unwrap()
}

async fn only_its_own_button_overwrites_another_change(page: &Page, client: &Client) {
    page.open_key("app/colour").await;
    page.click("Edit").await;
    page.fill("textarea", "mine").await;
    client.put("app/colour", "theirs").await.unwrap();
    page.double_click("Save").await;
    page.wait_for_text("- red\n+ theirs").await;
    // A slow double click arrives as two single clicks.
    page.wait_for_element("footer [aria-busy=false]").await;
    page.click("Save").await;
    page.wait_for_element("footer [aria-busy=false]").await;
    assert_eq!(value_of(client, "app/colour").await, "theirs");

    page.double_click("Overwrite this change").await;
    page.wait_for_text("Save app/colour: done").await;
    page.wait_for_text("version 3").await;
    assert_eq!(value_of(client, "app/colour").await, "mine");
    page.click("Dismiss").await;
    page.wait_for_count("#outcomes p", 0).await;
}

async fn a_failed_save_is_reported_after_leaving(page: &Page, client: &Client, relay: &Relay) {
    page.click("Edit").await;
    page.fill("textarea", "too late").await;
    relay.set(Link::blackholed());
    page.click("Save").await;
    page.click_list_item("app/job").await;
    client.put("app/colour", "blue").await.unwrap();
    relay.set(Link::default());
    page.wait_for_text("Save app/colour: failed.").await;
    page.wait_for_text("nightly").await;

    page.open_key("app/colour").await;
    page.wait_for_text("you have an unsaved draft").await;
    page.click("Open your draft").await;
    page.wait_for_text("This is your unsaved draft").await;
    page.wait_for_text("- mine\n+ blue").await;
    let text = "return document.querySelector('textarea')?.value";
    page.wait_for_result(text, json!("too late")).await;
    page.assert_accessible().await;
    page.click("Cancel").await;
    page.click("Edit").await;
    page.wait_for_result(text, json!("blue")).await;
    assert!(!page.text().await.contains("unsaved draft"));
}

async fn line_ends_are_kept(page: &Page, client: &Client) {
    page.open_key("app/dos").await;
    page.click("Copy").await;
    // A text field would change the line ends of what is pasted into it.
    let record = "addEventListener('paste', (event) => {
        window.pasted = event.clipboardData.getData('text/plain');
        event.preventDefault();
    })";
    page.run_script(record).await;
    page.type_into("[type=search]", &(Key::Control + "v")).await;
    let original = value_of(client, "app/dos").await;
    page.wait_for_result("return window.pasted", json!(original))
        .await;

    page.click("Edit").await;
    for keys in [
        Key::Control + &Key::Home,
        format!("{}!{}new", Key::End, Key::Enter),
        format!("{}{}{}?", Key::Down, Key::Down, Key::End),
        Key::Control + &Key::Enter,
    ] {
        page.type_into("textarea", &keys).await;
    }
    page.wait_for_text("Save app/dos: done").await;
    let edited = value_of(client, "app/dos").await;
    assert_eq!(edited, "one!\r\nnew\r\ntwo\nthree?\rfour\r\n");

    client
        .put("app/dos", edited.replacen("\r\n", "\n", 1))
        .await
        .unwrap();
    page.wait_for_text("version 3").await;
    page.click("History").await;
    page.wait_for_text("- one!\\r\n+ one!").await;

    // Too many lines for an exact diff, with a change at each end.
    let keeps_ends = r"return import('./editor.js').then(({ restoreLineEnds }) => {
        const text = Array.from({ length: 3000 }, (_, i) => i + (i % 3 ? '\n' : '\r\n')).join('');
        return restoreLineEnds(text, `top\n${text.replaceAll('\r', '')}bottom`).includes(text);
    })";
    assert_eq!(page.run_script(keeps_ends).await, json!(true));
    page.click("Value").await;
    page.choose("[aria-label=Format]", "Hex").await;
    page.wait_for_text("6f 6e 65 21 0a").await;
}

async fn json_that_resembles_a_kubernetes_object_is_editable(page: &Page, client: &Client) {
    for key in ["app/job", "app/manifest"] {
        let original = value_of(client, key).await;
        page.open_key(key).await;
        page.click("Edit").await;
        page.type_into("textarea", &(Key::Control + &Key::End))
            .await;
        page.type_into("textarea", " ").await;
        page.click("Save").await;
        page.wait_for_text("version 2").await;
        assert_eq!(value_of(client, key).await, original + " ");
    }
}

async fn the_history_continues_before_a_deletion(page: &Page, client: &Client) {
    page.open_key("app/colour").await;
    page.double_click("Delete").await;
    page.wait_for_count("dialog", 1).await;
    assert!(!page.text().await.contains("API server"));
    page.submit(&[]).await;
    page.wait_for_text("Delete app/colour: done").await;
    page.click("Create it").await;
    page.submit(&[("value", "second life")]).await;
    page.wait_for_text("version 1").await;
    page.click("Edit").await;
    page.fill("textarea", "third life").await;
    delete(client, "app/colour", "").await;
    page.click("Save").await;
    page.click("Create it again").await;
    page.wait_for_text("Save app/colour: done").await;
    page.wait_for_element("#edit").await;

    page.click("History").await;
    page.wait_for_count("details", 6).await;
    page.wait_for_text("created again, after a deletion at revision")
        .await;
    page.click_on(Locator::Css(".history li:last-child summary"))
        .await;
    page.click_on(Locator::Css(".history li:last-child button"))
        .await;
    page.submit(&[]).await;
    page.wait_for_text("Restore app/colour: done").await;
    assert_eq!(value_of(client, "app/colour").await, "red");
}
