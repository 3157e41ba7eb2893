//! Use with the keyboard, and the accessibility checks of axe.

use fantoccini::key::Key;
use metastore_tests::{Binary, Cluster};
use serde_json::json;

use super::{Appearance, Page, TEST_TIMEOUT, run_browser_test, start_member};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn escape_closes_a_dialog_unless_the_user_has_entered_a_value() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        member.client().put("key", "a").await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        let is_open = "return Boolean(document.querySelector('dialog[open]'))";
        page.navigate("#/keys?key=key").await;
        for button in ["Delete", "New key"] {
            page.click(button).await;
            page.wait_for_result(is_open, json!(true)).await;
            page.press_key(Key::Escape).await;
            page.wait_for_result(is_open, json!(false)).await;
            page.wait_for_result("return document.activeElement.textContent", json!(button))
                .await;
        }
        assert!(member.client().get("key").await.unwrap().0.is_some());

        page.click("New key").await;
        page.fill("dialog [name=value]", "typed").await;
        // Press Escape repeatedly, because a browser lets a page refuse only the first request to
        // close a dialog.
        for _ in 0..3 {
            page.press_key(Key::Escape).await;
            assert_eq!(page.run_script(is_open).await, json!(true));
        }
        page.submit(&[("key", "new")]).await;
        page.wait_for_text("typed").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn arrow_keys_select_a_member_and_a_time_in_the_plots() {
    run_browser_test(TEST_TIMEOUT, async {
        let cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("All 3 members are responding.").await;

        page.run_script("document.querySelector('.plots').focus()")
            .await;
        // The highlighted member in the table, and the index of the highlighted value in the first
        // plot.
        let selection = "return [document.querySelector('tr.focus strong').textContent,
            [...document.querySelector('.each').children].findIndex(({className}) => className)]";
        page.press_key(Key::Up).await;
        for (key, member) in [
            (Key::Up, 0),
            (Key::Down, 1),
            (Key::Down, 2),
            (Key::Down, 2),
            (Key::Up, 1),
        ] {
            page.press_key(key).await;
            page.wait_for_result(selection, json!([format!("m{member}"), member]))
                .await;
        }

        page.press_key(Key::Left).await;
        page.wait_for_count("line.now", 5).await;
        page.press_key(Key::Escape).await;
        page.wait_for_text("Last minute").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn prefixes_and_keys_are_selected_with_the_keyboard() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        for key in ["a/key", "b/inner/first", "b/inner/second"] {
            member
                .client()
                .put(key, format!("value of {key}"))
                .await
                .unwrap();
        }

        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("All is well.").await;
        page.type_shortcut("gk").await;
        page.wait_for_count("[role=treeitem]", 2).await;

        let focused_id = "return document.activeElement.id";
        // Tab past the three column headers to reach the tree.
        for key in [
            Key::Tab,
            Key::Tab,
            Key::Tab,
            Key::Tab,
            Key::Down,
            Key::Right,
        ] {
            page.press_key(key).await;
        }
        page.wait_for_result(
            "return document.getElementById('b/').ariaExpanded",
            json!("true"),
        )
        .await;

        page.press_key(Key::Down).await;
        page.wait_for_result(focused_id, json!("b/inner/")).await;
        page.press_key(Key::Enter).await;
        page.wait_for_text("2 keys").await;

        page.press_key(Key::Tab).await;
        page.press_key(Key::Down).await;
        page.wait_for_result(focused_id, json!("b/inner/first"))
            .await;
        page.press_key(Key::End).await;
        page.press_key(Key::Enter).await;
        page.wait_for_result(
            "return document.querySelector('article h1')?.textContent",
            json!("second"),
        )
        .await;
        page.close().await;
    })
    .await;
}

/// The routes that the accessibility test visits.
const VIEWS: &[&str] = &[
    "overview",
    "keys?prefix=/config/",
    "keys?key=/config/colour",
    "keys?key=/config/colour&show=history",
    "keys?key=/config/colour&show=edit",
    "keys?new=/config/size",
    "watch",
    "leases",
    "users",
    "maintenance",
    "maintenance?open=compact",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn axe_finds_no_accessibility_violations() {
    run_browser_test(2 * TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        member.client().put("/config/colour", "red").await.unwrap();
        member.client().put("/config/colour", "blue").await.unwrap();

        for (is_light, is_narrow) in [(false, false), (false, true), (true, false), (true, true)] {
            let appearance = Appearance {
                is_light,
                is_narrow,
                ..Appearance::default()
            };
            let page = Page::open_with(&member.endpoint(), appearance).await;
            for view in VIEWS {
                page.navigate(&format!("#/{view}")).await;
                page.client.refresh().await.unwrap();
                page.wait_for_element("main h1, dialog h2").await;
                let violations = page.accessibility_violations().await;
                assert_eq!(
                    violations,
                    json!([]),
                    "{view}, light: {is_light}, narrow: {is_narrow}"
                );
                if *view == "watch" {
                    page.fill("[aria-label=Prefix]", "/config/").await;
                }
                let overflows = "return document.documentElement.scrollWidth > innerWidth";
                assert_eq!(
                    page.run_script(overflows).await,
                    json!(false),
                    "{view} is too wide"
                );
            }
            page.close().await;
        }
    })
    .await;
}
