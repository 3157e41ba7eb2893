//! The Watch page.

use metastore_tests::eventually;

use super::{PAGE_TIMEOUT, Page, TEST_TIMEOUT, run_browser_test, start_member};
use crate::support::delete;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_watch_misses_nothing_while_its_member_restarts() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut member = start_member(&[]).await;
        member.client().put("w/1", "before").await.unwrap();

        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/watch?prefix=w/").await;
        // Recent changes are shown immediately.
        page.wait_for_text("+ 1 before").await;
        member.client().put("w/2", "{\"size\":1}").await.unwrap();
        member.client().put("w/2", "{\"size\":2}").await.unwrap();
        page.wait_for_text("size: 1 → 2").await;

        member.kill();
        member.restart().await;
        for number in 3..8 {
            let put = member
                .client()
                .put(format!("w/{number}"), "meanwhile")
                .await;
            put.unwrap();
        }
        for number in 3..8 {
            page.wait_for_text(&format!("+ {number} meanwhile")).await;
        }

        delete(&member.client(), "w/1", "").await;
        page.wait_for_text("− 1").await;

        // Leaving the view cancels the watch, because browsers limit connections per host.
        page.click("Overview").await;
        eventually("the watch ends", PAGE_TIMEOUT, || async {
            match member.metric("etcd_debugging_mvcc_watch_stream_total") {
                0.0 => Ok(()),
                streams => Err(format!("{streams} streams are open")),
            }
        })
        .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_watch_view_hides_only_kubernetes_heartbeat_updates() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let client = member.client();
        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/watch").await;
        page.wait_for_text("metastorectl put greeting hello").await;
        let changes = [
            (
                r#"[{"type":"a","url":"b"},{"type":"a"}]"#,
                r#"[{"type":"a","url":"c"},{"type":"a"}]"#,
                "0.url: b → c",
            ),
            (r#"{"port":"80"}"#, r#"{"port":80}"#, r#"port: "80" → 80"#),
            (
                r#"{"generation":1}"#,
                r#"{"generation":2,"ingress":[{}]}"#,
                "ingress.0: nothing → {}",
            ),
            (
                r#"{"waitTime":5}"#,
                r#"{"waitTime":500}"#,
                "waitTime: 5 → 500",
            ),
        ];
        for (before, after, summary) in changes {
            client.put(summary.len().to_string(), before).await.unwrap();
            client.put(summary.len().to_string(), after).await.unwrap();
            page.wait_for_text(summary).await;
        }
        let lease =
            r#""apiVersion":"coordination.k8s.io/v1","kind":"Lease","metadata":{"name":"a"}"#;
        let heartbeat = |number| {
            format!(r#"{{{lease},"spec":{{"renewTime":"2026-12-25T10:00:00.{number}Z"}}}}"#)
        };
        client.put("/registry/node", heartbeat(0)).await.unwrap();
        page.wait_for_text("+ /registry/node").await;
        page.click("Pause").await;
        for number in 1..=400 {
            client
                .put("/registry/node", heartbeat(number))
                .await
                .unwrap();
        }
        page.wait_for_text("Paused. Changes pending: 400.").await;
        page.click("Resume").await;
        page.wait_for_text("300 of 309 are hidden.").await;
        page.wait_for_text("Older changes that were dropped: 100.")
            .await;
        page.wait_for_text("waitTime: 5 → 500").await;

        // During a burst, the list shows the newest changes and a count of the rest.
        page.click("Pause").await;
        let put = |number| client.put(format!("flood/{number}"), "");
        futures::future::try_join_all((0..2000).map(put))
            .await
            .unwrap();
        client.put("last", "").await.unwrap();
        page.wait_for_text("Paused. Changes pending: 2,001.").await;
        page.click("Resume").await;
        page.wait_for_text("+ last").await;
        page.wait_for_text("Changes that arrived too quickly to be shown: 1,702.")
            .await;
        page.close().await;
    })
    .await;
}
