//! The size of the web UI's files.

use serde_json::json;

use super::{Page, TEST_TIMEOUT, run_browser_test, start_member, stored_object};

/// Limit on the total transfer size of the web UI's files.
const UI_BYTES_MAX: u64 = 84 * 1024;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_ui_is_small_and_loads_views_on_demand() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        member.client().put("/config/colour", "red").await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("All is well.").await;
        let load_ms = "performance.getEntriesByName('first view')[0]?.startTime";
        page.wait_for_result(&format!("return {load_ms} > 0"), json!(true)).await;
        println!("first view after {} ms", page.run_script(&format!("return {load_ms}")).await);
        let requests = "return performance.getEntriesByType('resource').map(({name}) => name.replace(/^.*\\/|\\?.*/g, ''))";
        let names: Vec<String> = serde_json::from_value(page.run_script(requests).await).unwrap();
        for file in ["keys.js", "watch.js", "kubernetes.txt"] {
            assert!(!names.iter().any(|name| name == file), "{names:?}");
        }

        let object = stored_object("ConfigMap", "settings", b"");
        member.client().put("/config/object", object).await.unwrap();
        for view in ["keys?key=/config/object", "leases", "users", "maintenance"] {
            page.navigate(&format!("#/{view}")).await;
            page.wait_for_element("main h1").await;
        }
        let total_transfer_size = "return performance.getEntriesByType('resource').filter(({name}) => /\\/ui\\/./.test(name))
            .reduce((sum, {transferSize}) => sum + transferSize, 0)";
        let bytes = page.run_script(total_transfer_size).await.as_u64().unwrap();
        assert!(bytes > UI_BYTES_MAX / 2, "some files were not counted: only {bytes} bytes");
        assert!(bytes < UI_BYTES_MAX, "{bytes}");
        page.close().await;
    })
    .await;
}
