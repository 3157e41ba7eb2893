//! Browsing and editing keys and leases.

use fantoccini::Locator;
use serde_json::json;

use super::{
    Page, TEST_TIMEOUT, field, put_with_lease, run_browser_test, start_member, stored_object,
};
use crate::support::compact;

/// A script that returns whether the user can leave the page without a warning.
const UNLOADS_WITHOUT_WARNING: &str =
    "return window.dispatchEvent(new Event('beforeunload', {cancelable: true}))";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_key_can_be_browsed_edited_and_diffed() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        for number in 0..300 {
            let key = format!("/app/many/{number:03}");
            client.put(key, "x").await.unwrap();
        }
        put_with_lease(&member, "/app/colour", "red\ngreen", 0xabc).await;
        put_with_lease(&member, "/app/colour", "red\nblue", 0xdef).await;
        let page = Page::open(&member.endpoint()).await;
        page.type_shortcut("gk").await;
        page.wait_for_text("301 keys").await;
        // New keys and prefixes appear without a reload.
        client.put("/late/key", "x").await.unwrap();
        page.wait_for_text("302 keys").await;
        page.wait_for_text("late").await;
        page.click_list_item("/app/").await;
        page.wait_for_text("many").await;
        page.click("Show 100 more").await;
        let focused_id = "return document.activeElement.id";
        page.wait_for_result(focused_id, json!("/app/many/099")).await;
        page.click_list_item("/app/colour").await;
        page.wait_for_text("red\nblue").await;
        page.click("History").await;
        page.wait_for_text("- green\n+ blue").await;
        page.click_on(Locator::Css("li:last-child summary")).await;
        // An expanded history entry stays expanded when the key changes.
        put_with_lease(&member, "/app/colour", "red\nviolet", 0xdef).await;
        page.wait_for_count("details", 3).await;
        page.click_on(Locator::Css(".history li:last-child button")).await;
        page.wait_for_text("This version had lease abc. The key keeps lease def.")
            .await;
        page.submit(&[]).await;
        page.wait_for_element("#edit").await;
        page.wait_for_text("red\ngreen").await;
        let (found, _) = client.get("/app/colour").await.unwrap();
        assert_eq!(found.unwrap().lease, 0xdef);

        page.type_shortcut("e").await;
        assert_eq!(page.run_script(UNLOADS_WITHOUT_WARNING).await, json!(true));
        page.fill("textarea", "yellow").await;
        assert_eq!(page.run_script(UNLOADS_WITHOUT_WARNING).await, json!(false));
        // The unsaved text survives navigating back and forward.
        page.run_script("history.back()").await;
        page.wait_for_text("red\ngreen").await;
        page.run_script("history.forward()").await;
        page.click("Save").await;
        page.wait_for_text("yellow").await;
        page.wait_for_result(UNLOADS_WITHOUT_WARNING, json!(true)).await;
        let (found, _) = client.get("/app/colour").await.unwrap();
        assert_eq!(found.unwrap().value, "yellow");
        client.put("/app/colour", "orange").await.unwrap();
        page.wait_for_text("orange").await;

        // Another client changes the key first.
        page.click("Edit").await;
        page.fill("textarea", "white").await;
        client.put("/app/colour", "black").await.unwrap();
        page.click("Save").await;
        page.wait_for_text("Another client changed this key. Nothing was written.")
            .await;
        page.wait_for_text("- orange\n+ black").await;
        let (found, _) = client.get("/app/colour").await.unwrap();
        assert_eq!(found.unwrap().value, "black");
        page.click("Overwrite this change").await;
        page.click("Delete").await;
        page.submit(&[]).await;
        page.wait_for_text("300 keys").await;
        page.wait_for_text("This key has been deleted.").await;
        page.click("Restore this version").await;
        page.wait_for_text("The key will have no lease.").await;
        page.submit(&[]).await;
        page.wait_for_text("301 keys").await;
        let (found, _) = client.get("/app/colour").await.unwrap();
        assert_eq!(found.unwrap().value, "white");

        page.fill("[type=search]", "MANY 7").await;
        page.wait_for_text("57 keys").await;
        page.click("New key").await;
        page.submit(&[("key", "/app/colour"), ("value", "fresh")])
            .await;
        page.wait_for_text("/app/colour already exists. Nothing was written.")
            .await;
        assert_eq!(page.run_script(UNLOADS_WITHOUT_WARNING).await, json!(false));
        // The dialog keeps the typed value. This time the write is applied, but its response is
        // lost.
        let lose_response = "const original = window.fetch;
            window.fetch = async (...request) => {
                const response = await original(...request);
                if (!String(request[0]).includes('kv/txn')) return response;
                window.fetch = original;
                throw new TypeError('lost');
            };";
        page.run_script(lose_response).await;
        page.submit(&[("key", r"C:\x41b")]).await;
        page.wait_for_text("fresh").await;
        let (found, _) = client.get(r"C:\x41b").await.unwrap();
        assert_eq!(found.unwrap().value, "fresh");
        page.fill("[type=search]", r"C:\x41").await;
        let names = "return [...document.querySelectorAll('.names .name')].map(({textContent}) => textContent)";
        page.wait_for_result(names, json!([r"C:\x5cx41b"])).await;

        for number in 0..15 {
            client.put("counter", number.to_string()).await.unwrap();
        }
        page.navigate("#/keys?key=counter&show=history").await;
        page.wait_for_count("details", 12).await;
        page.click("Show older versions").await;
        page.wait_for_count("details", 15).await;

        // An unchanged key is not re-rendered, even if its mod revision is below the compact
        // revision.
        let (_, revision) = client.get("/app/colour").await.unwrap();
        compact(&client, revision).await;
        page.fill("[type=search]", "/app/many/00").await;
        page.click_list_item("/app/many/000").await;
        page.wait_for_element("#edit").await;
        page.run_script("document.querySelector('#edit').isMarked = true")
            .await;
        client.put("/app/many/001x", "x").await.unwrap();
        page.wait_for_text("11 keys").await;
        let is_marked = "return document.querySelector('#edit').isMarked";
        assert_eq!(page.run_script(is_marked).await, json!(true));
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn kubernetes_objects_are_shown_as_yaml_and_secrets_are_hidden() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        let entry = |value: &[u8]| field(2, &[field(1, b"colour"), field(2, value)].concat());
        let config_map = |value| stored_object("ConfigMap", "settings", &entry(value));
        client.put("/registry/configmaps/shop/settings", config_map(b"blue")).await.unwrap();
        let secret = stored_object("Secret", "login", &entry(b"hunter2"));
        client.put("/registry/secrets/shop/login", secret).await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/keys?key=/registry/configmaps/shop/settings").await;
        page.wait_for_text("ConfigMap settings").await;
        page.wait_for_text("data:\n  colour: blue").await;
        client.put("/registry/configmaps/shop/settings", config_map(b"green")).await.unwrap();
        page.wait_for_text("colour: green").await;
        page.click("History").await;
        page.wait_for_text("data.colour: blue → green").await;
        page.click_on(Locator::Css("li:last-child summary")).await;
        page.click("Restore this version").await;
        page.wait_for_text("This bypasses the API server and its validation.").await;
        page.submit(&[]).await;
        page.wait_for_text("version 3").await;
        page.wait_for_text("data:\n  colour: blue").await;
        page.click("Edit").await;
        page.wait_for_text("kubectl edit configmap settings").await;

        // A Secret `packed` with the password hunter2, compressed in the storage format of
        // Kubernetes 1.38.
        let compressed_secret = b"\x00\x6b\x38\x73\x01\xa2\x6f\x61\x68\x31\xcb\xb6\x28\x66\xe0\xe2\xe1\x62\x2a\x33\x14\x62\x0b\x4e\x4d\x2e\x4a\x2d\x11\x92\xe5\xe2\xe0\x62\x2b\x48\x4c\xce\x4e\x4d\x11\x12\xe4\x62\x4b\xce\xcf\xc9\x2f\x2d\x12\x62\xcf\x28\xcd\x2b\x49\x2d\x32\x02\x00";
        client.put("/registry/secrets/shop/packed", &compressed_secret[..]).await.unwrap();
        page.navigate("#/keys?key=/registry/secrets/shop/packed").await;
        page.wait_for_text("colour: •••• 7 bytes").await;

        let with_managed_fields = r#"{"apiVersion":"v1","kind":"Parcel","metadata":{"name":"one","managedFields":[{"manager":"kubectl"}]}}"#;
        client.put("parcel", with_managed_fields).await.unwrap();
        page.navigate("#/keys?key=parcel").await;
        page.wait_for_text("name: one").await;
        assert!(!page.text().await.contains("managedFields"));
        page.navigate("#/keys?key=parcel&as=Full%20YAML").await;
        page.wait_for_text("managedFields").await;

        page.navigate("#/keys?key=/registry/secrets/shop/login").await;
        page.wait_for_text("colour: •••• 7 bytes").await;
        page.navigate("#/keys?key=/registry/secrets/shop/login&as=Full%20YAML").await;
        page.wait_for_text("colour: \"aHVudGVyMg==\"").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn markup_in_keys_and_values_is_escaped() {
    const MARKUP: &str =
        "<img src=x onerror=\"window.injected=1\"><script>window.injected=1</script>";

    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        client.put(format!("hostile/{MARKUP}"), MARKUP).await.unwrap();
        client.put(&b"hostile/\xff\xfe\x00\x1b[31m"[..], &b"\xff\x00broken"[..]).await.unwrap();
        client
            .put("hostile/\u{202e}back", "{\"a\": \"</pre><script>\", \"10\":1.10, \"2\":0}")
            .await
            .unwrap();
        let secret =
            r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "broken"}, "data": {"key": "%%%"}}"#;
        client.put("hostile/secret", secret).await.unwrap();

        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/watch?prefix=hostile").await;
        page.wait_for_text("hostile/<img").await;
        client.put(format!("hostile/new{MARKUP}"), MARKUP).await.unwrap();
        page.wait_for_text("hostile/new<img").await;
        page.assert_no_injection().await;

        page.navigate("#/keys?prefix=hostile/").await;
        page.wait_for_text("\\xff\\xfe\\x00\\x1b[31m").await;
        page.wait_for_text("\\xe2\\x80\\xaeback").await;
        page.assert_no_injection().await;
        page.click_list_item("hostile/\\xff\\xfe\\x00\\x1b[31m").await;
        page.wait_for_text("ff 00 62 72 6f 6b 65 6e").await;
        page.click("Edit").await;
        page.wait_for_text("cannot be edited as text").await;

        page.navigate("#/keys?prefix=hostile/").await;
        page.click_list_item("hostile/\\xe2\\x80\\xaeback").await;
        page.wait_for_text("\"10\": 1.10,").await;
        page.assert_no_injection().await;
        page.navigate("#/keys?key=hostile/secret").await;
        page.wait_for_text("Secret broken").await;

        let deeply_nested = format!("{}{}", "[".repeat(1500), "]".repeat(1500));
        let padded = format!("{}x", "=".repeat(500_000));
        let values = [
            r#"{"message":{"toString":1}}"#.to_owned(),
            r#"[{"type":{"toString":1}}]"#.to_owned(),
            r#"{"apiVersion":"v1","kind":"A","metadata":{"name":"a","namespace":{"toString":1}}}"#.to_owned(),
            format!(r#"{{"apiVersion":"v1","kind":"A","metadata":{{"name":"a"}},"spec":{deeply_nested}}}"#),
            format!(r#"{{"apiVersion":"v1","kind":"Secret","metadata":{{"name":"a"}},"data":{{"a":{{"toString":1}},"b":"{padded}"}}}}"#),
        ];
        for (number, value) in values.into_iter().enumerate() {
            let key = format!("/registry/odd/{number}");
            client.put(key.clone(), value.clone()).await.unwrap();
            client.put(key.clone(), value).await.unwrap();
            for tab in ["value", "history", "edit"] {
                page.navigate(&format!("#/keys?key={key}&show={tab}")).await;
                page.wait_for_text(&format!("{key}\nrevision")).await;
            }
        }

        // A protobuf object with 131,072 repetitions of an unknown field.
        let header = b"k8s\0\x0a\x07\x0a\x02v1\x12\x01A\x12\x80\x80\x10";
        let repeated = [header.to_vec(), b"\x08\x01".repeat(1 << 17)].concat();
        client.put("/registry/odd/repeated", repeated).await.unwrap();
        page.navigate("#/keys?key=/registry/odd/repeated").await;
        page.wait_for_text("/registry/odd/repeated\nrevision").await;

        client.put("/registry/odd/last", "the end").await.unwrap();
        page.navigate("#/watch?prefix=/registry/odd/").await;
        page.wait_for_text("+ last the end").await;
        page.wait_for_text("+ 0 {\"message\"").await;
        page.wait_for_result("return document.querySelector('#problem').textContent", json!("")).await;

        page.navigate("#/keys?prefix=hostile/%3Cimg").await;
        page.wait_for_text("img src=x").await;
        page.assert_no_injection().await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_tree_marks_sizes_that_are_estimates() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        for number in 0..40 {
            client
                .put(
                    format!("few/{number:02}"),
                    vec![0; usize::from(number < 10) << 20],
                )
                .await
                .unwrap();
        }
        for number in 0..1100 {
            client.put(format!("many/{number:04}"), "1").await.unwrap();
        }
        client.put("many/last/key", "1").await.unwrap();

        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/keys").await;
        let sizes =
            "return [...document.querySelectorAll('.share')].map(({textContent}) => textContent)";
        page.wait_for_result(sizes, json!(["10 MiB", "≈ 1.1 KiB"]))
            .await;
        page.wait_for_result(
            "return document.getElementById('many/').ariaExpanded",
            json!("false"),
        )
        .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_tree_indicates_a_truncated_prefix_list() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        let puts = (0..=1000).map(|number| client.put(format!("/many/{number:04}/key"), "1"));
        futures::future::try_join_all(puts).await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/keys?prefix=/many/").await;
        let last_rows = "return [...document.querySelectorAll('[role=treeitem]')].slice(-2).map(({id, textContent}) => id || textContent)";
        page.wait_for_result(last_rows, json!(["/many/0999/", "Use the search for more prefixes."])).await;
        page.fill("[type=search]", "/many/1").await;
        page.click_list_item("/many/1000/key").await;
        page.wait_for_text("version 1").await;

        // A key is shown before the tree has loaded.
        page.click("Overview").await;
        page.wait_for_text("All is well.").await;
        let block_prefixes = "const original = window.fetch;
            window.fetch = (...request) => (request[0].includes('range?view=prefixes') ? new Promise(() => {}) : original(...request));";
        page.run_script(block_prefixes).await;
        page.navigate("#/keys?key=/many/0500/key").await;
        page.wait_for_text("version 1").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn leases_are_shown_with_their_keys_and_revoked() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        let page = Page::open(&member.endpoint()).await;
        page.click("Leases").await;
        page.wait_for_text("There are no leases.").await;
        put_with_lease(&member, "service/web", "", 0xabc).await;
        page.wait_for_text("1 lease keeps 1 key alive.").await;
        page.wait_for_text("service/web").await;
        page.assert_accessible().await;
        page.click("Revoke").await;
        page.wait_for_text("Revoke the lease abc?").await;
        page.submit(&[]).await;
        page.wait_for_text("There are no leases.").await;
        assert!(client.get("service/web").await.unwrap().0.is_none());

        // The list keeps updating while one of its buttons is focused, and the focus is preserved.
        put_with_lease(&member, "service/web", "", 0xabd).await;
        page.click("Revoke").await;
        page.click("Cancel").await;
        put_with_lease(&member, "service/cache", "", 0xabe).await;
        page.wait_for_text("2 leases keep 2 keys alive.").await;
        page.wait_for_result(
            "return document.activeElement.id",
            json!(format!("lease {}", 0xabd)),
        )
        .await;
        page.close().await;
    })
    .await;
}
