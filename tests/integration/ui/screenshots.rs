//! Takes the screenshots for the guide.

use fantoccini::Locator;
use metastore_tests::skip;

use super::{Appearance, Page, TEST_TIMEOUT, run_browser_test};

/// A tool, which `make test-all` does not run.
///
/// Set `METASTORE_SCREENSHOT_URL` to a member that backs a Kubernetes control plane and has been up
/// for 15 minutes, so that the plots are full. The system's fonts should be Inter and JetBrains
/// Mono.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn take_screenshots_for_the_guide() {
    let Ok(address) = std::env::var("METASTORE_SCREENSHOT_URL") else {
        return skip("METASTORE_SCREENSHOT_URL is not set");
    };
    run_browser_test(TEST_TIMEOUT, async {
        let page = Page::open_with(
            &address,
            Appearance {
                is_high_dpi: true,
                ..Appearance::default()
            },
        )
        .await;
        page.wait_for_text("All is well.").await;
        page.screenshot("overview").await;
        page.type_shortcut("gw").await;
        // Open the latest update of an existing Pod.
        let pod = Locator::Css("tr.changed a[href*='/registry/pods/']");
        page.click_on(pod).await;
        page.wait_for_element(".history .added").await;
        page.wait_for_element("[aria-selected=true]").await;
        // Move the mouse pointer away, so that no row is highlighted.
        page.click("History").await;
        page.screenshot("key").await;
        page.close().await;
    })
    .await;
}
