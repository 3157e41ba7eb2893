//! The web UI in a real browser: the tests click and type as a user would.

#![allow(missing_docs, clippy::unwrap_used)]

mod proxy;

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::key::Key;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use metastore_proto::authpb::{Permission, permission::Type};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::{accessibility_checker, browser_driver};
use metastore_tests::cluster::{ClusterOptions, STABLE_LEADER_FLAGS};
use metastore_tests::member::free_port;
use metastore_tests::relay::Link;
use metastore_tests::{
    Binary, Cluster, Member, MemberBuilder, eventually, http, scaled_timeout, skip,
};
use serde_json::json;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use crate::degraded::slow_member::{
    can_freeze_disks, freeze_disk, wait_until_withdrawn, while_writing,
};
use crate::process::disk::SmallDisk;
use crate::process::self_healing::corrupt_member;

use crate::history::ArchiveFixture;
use crate::support::{KillOnDrop, compact, delete, retry, start_with_flags, wait_for_log};

/// A browser needs seconds to start on a busy machine.
const TEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How long to wait for the page to update.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs a test with a deadline, or skips it if there is no browser. At most three tests run at a
/// time, because browsers use CPU constantly.
async fn run_browser_test(timeout: Duration, test: impl Future<Output = ()>) {
    static BROWSERS: Semaphore = Semaphore::const_new(3);
    if browser_driver().is_none() {
        return skip("there is no Chromium, and it cannot be installed");
    }
    let _permit = BROWSERS.acquire().await.unwrap();
    metastore_tests::with_test_timeout(timeout, test).await;
}

/// A browser that shows the web UI of a member.
struct Page {
    client: Client,
    address: String,
    /// chromedriver.
    _driver: KillOnDrop,
    downloads: TempDir,
}

#[derive(Clone, Copy, Default)]
struct Appearance {
    is_light: bool,
    /// Emulates a phone-sized viewport.
    is_narrow: bool,
    /// A device pixel ratio of 2, for screenshots.
    is_high_dpi: bool,
}

impl Page {
    async fn open(address: &str) -> Self {
        Self::open_with(address, Appearance::default()).await
    }

    async fn open_with(address: &str, appearance: Appearance) -> Self {
        let port = free_port();
        let driver = Command::new(browser_driver().unwrap())
            .arg(format!("--port={port}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map(KillOnDrop)
            .unwrap();

        let downloads = tempfile::tempdir().unwrap();
        let mut arguments = vec![
            "--headless=new",
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--window-size=1280,1000",
        ];
        if !appearance.is_light {
            arguments.push("--force-dark-mode");
        }
        if appearance.is_high_dpi {
            arguments.extend(["--force-device-scale-factor=2", "--hide-scrollbars"]);
        }
        let mut options = json!({
            "args": arguments,
            "prefs": {"download.default_directory": downloads.path()},
        });
        if appearance.is_narrow {
            options["mobileEmulation"] =
                json!({"deviceMetrics": {"width": 360, "height": 800, "pixelRatio": 1}});
        }

        let capabilities = json!({"goog:chromeOptions": options, "acceptInsecureCerts": true});
        let client = eventually("the browser starts", PAGE_TIMEOUT, || async {
            let mut builder = ClientBuilder::new(HttpConnector::new());
            builder.capabilities(capabilities.as_object().unwrap().clone());
            let url = format!("http://127.0.0.1:{port}");
            builder
                .connect(&url)
                .await
                .map_err(|error| error.to_string())
        })
        .await;

        let page = Self {
            client,
            address: address.to_owned(),
            _driver: driver,
            downloads,
        };
        page.navigate("").await;
        page
    }

    async fn navigate(&self, view: &str) {
        let url = format!("{}/ui/{view}", self.address);
        self.client.goto(&url).await.unwrap();
    }

    async fn text(&self) -> String {
        let body = self.client.find(Locator::Css("body")).await.unwrap();
        body.text().await.unwrap_or_default()
    }

    async fn wait_for_text(&self, expected: &str) {
        eventually(
            &format!("the page shows {expected:?}"),
            PAGE_TIMEOUT,
            || async {
                let text = self.text().await;
                if text.contains(expected) {
                    Ok(())
                } else {
                    Err(text)
                }
            },
        )
        .await;
    }

    /// Clicks on the button or link with this text.
    async fn click(&self, text: &str) {
        let path = format!("//*[self::button or self::a][normalize-space()='{text}']");
        self.click_on(Locator::XPath(&path)).await;
    }

    /// Clicks on a prefix or key in the prefix tree or the key list.
    async fn click_list_item(&self, key: &str) {
        let path = format!("//a[@id='{key}']");
        self.click_on(Locator::XPath(&path)).await;
    }

    async fn click_on(&self, locator: Locator<'_>) {
        // The element may be replaced between the search and the click.
        retry(
            &format!("{locator:?} is clickable"),
            PAGE_TIMEOUT,
            || async { self.client.find(locator).await?.click().await },
        )
        .await;
    }

    async fn fill(&self, css: &str, text: &str) {
        // A field may exist before it is visible.
        retry(&format!("{css} accepts input"), PAGE_TIMEOUT, || async {
            let field = self.client.find(Locator::Css(css)).await?;
            field.clear().await?;
            field.send_keys(text).await
        })
        .await;
    }

    /// Sends keystrokes to the page rather than to a field.
    async fn type_shortcut(&self, keys: &str) {
        let body = self.client.find(Locator::Css("main")).await.unwrap();
        body.send_keys(keys).await.unwrap();
    }

    /// Presses a key on the focused element.
    async fn press_key(&self, key: Key) {
        let value = char::from(key);
        let keyboard = KeyActions::new("keyboard".to_owned());
        let keyboard = keyboard
            .then(KeyAction::Down { value })
            .then(KeyAction::Up { value });
        self.client.perform_actions(keyboard).await.unwrap();
    }

    async fn run_script(&self, script: &str) -> serde_json::Value {
        self.client.execute(script, Vec::new()).await.unwrap()
    }

    async fn wait_for_result(&self, script: &str, expected: serde_json::Value) {
        eventually(
            &format!("{script} returns {expected}"),
            PAGE_TIMEOUT,
            || async {
                let found = self.run_script(script).await;
                if found == expected {
                    Ok(())
                } else {
                    Err(found.to_string())
                }
            },
        )
        .await;
    }

    async fn wait_for_element(&self, css: &str) {
        let wait = self.client.wait().at_most(scaled_timeout(PAGE_TIMEOUT));
        wait.for_element(Locator::Css(css)).await.unwrap();
    }

    async fn wait_for_count(&self, css: &str, count: usize) {
        let script = format!("return document.querySelectorAll('{css}').length");
        self.wait_for_result(&script, json!(count)).await;
    }

    /// Fills in the open dialog, and clicks its primary button.
    async fn submit(&self, fields: &[(&str, &str)]) {
        for (name, text) in fields {
            self.fill(&format!("dialog [name={name}]"), text).await;
        }
        self.click_on(Locator::Css("dialog [value=yes]")).await;
    }

    /// Selects an option in the open dialog.
    async fn select(&self, name: &str, option: &str) {
        let css = format!("dialog [name={name}]");
        let field = self.client.find(Locator::Css(&css)).await.unwrap();
        field.select_by_label(option).await.unwrap();
    }

    /// Asserts that no markup from a stored key or value was injected into the DOM.
    async fn assert_no_injection(&self) {
        let script = "return [document.querySelectorAll('img, iframe, object, body script').length, window.injected ?? null]";
        let found = self.run_script(script).await;
        assert_eq!(found, json!([0, null]), "{}", self.text().await);
    }

    /// Returns the violations of WCAG 2.2 A and AA on the current page.
    async fn accessibility_violations(&self) -> serde_json::Value {
        self.run_script(&accessibility_checker()).await;
        let check = "const done = arguments[0];
            axe.run({runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa']}).then(({violations}) =>
                done(violations.map(({id, nodes}) => `${id}: ${nodes[0].html}`)), (error) => done([String(error)]));";
        self.client.execute_async(check, Vec::new()).await.unwrap()
    }

    async fn assert_accessible(&self) {
        assert_eq!(
            self.accessibility_violations().await,
            json!([]),
            "{}",
            self.text().await
        );
    }

    /// Opens each view by keyboard shortcut, ending with the Overview. Requires some keys, no
    /// leases and auth disabled.
    async fn visit_all_views(&self) {
        for (keys, text) in [
            ("gk", "Prefix"),
            ("gl", "There are no leases."),
            ("gw", "Pause"),
            ("gu", "Authentication is off."),
            ("gm", "Download a snapshot"),
            ("go", "Entries behind"),
        ] {
            self.type_shortcut(keys).await;
            self.wait_for_text(text).await;
            self.wait_for_result(
                "return document.querySelector('#problem').textContent",
                json!(""),
            )
            .await;
        }
    }

    /// Saves a screenshot for the guide.
    async fn screenshot(&self, name: &str) {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/images");
        std::fs::create_dir_all(&dir).unwrap();
        let screenshot = self.client.screenshot().await.unwrap();
        std::fs::write(dir.join(format!("{name}.png")), screenshot).unwrap();
    }

    async fn close(self) {
        let _ = self.client.close().await;
    }
}

async fn start_member(flags: &[&str]) -> Member {
    start_with_flags(Binary::MetaStore, flags).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_down_members_with_advice() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        let client = cluster.members[0].client();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("MetaStore is running. Write your first key.")
            .await;
        client.put("busy", "a").await.unwrap();
        page.wait_for_text("All 3 members are responding. The cluster tolerates 1 failure.")
            .await;
        page.wait_for_text("leader").await;
        // Metrics are sampled every five seconds.
        for number in 0..1000 {
            client.put("busy", number.to_string()).await.unwrap();
        }
        page.wait_for_text("revision 1,002").await;
        let every_plot_has_lines =
            "return document.querySelectorAll('figure path[d*=M]').length >= 6";
        page.wait_for_result(every_plot_has_lines, json!(true))
            .await;
        page.wait_for_text("(this member)").await;
        page.wait_for_text(&cluster.members[2].endpoint()).await;
        let rows_show_resource_usage = r"return [...document.querySelectorAll('tbody tr')]
            .map(({innerText}) => /\d %\t[\d.]+ [MG]iB\t\d+\.\d+\.\d+/.test(innerText))";
        page.wait_for_result(rows_show_resource_usage, json!([true, true, true]))
            .await;
        page.visit_all_views().await;

        let name = cluster.members[1].builder().member_name().to_owned();
        cluster.members[1].kill();
        page.wait_for_text(&format!("{name} stopped responding at"))
            .await;
        page.assert_accessible().await;
        page.wait_for_text("If one more fails, writes stop.").await;
        page.wait_for_text("restart it on 127.0.0.1").await;
        assert!(page.client.title().await.unwrap().starts_with("1 down"));
        page.click("Maintenance").await;
        page.wait_for_text(&format!("{name} stopped responding at"))
            .await;
        page.click("See what to do").await;
        cluster.members[2].kill();
        page.wait_for_text("This member cannot reach a quorum.")
            .await;
        page.assert_accessible().await;
        page.click("Disaster recovery").await;
        page.wait_for_text("--force-new-cluster").await;
        page.click("Close").await;
        cluster.members[1].restart().await;
        page.click("Overview").await;
        page.wait_for_text("A quorum is still available.").await;

        // Without a quorum, a write is shown as unconfirmed. Its outcome is shown once the quorum
        // is restored.
        page.navigate("#/keys?key=busy&show=edit").await;
        page.fill("textarea", "later").await;
        cluster.members[1].kill();
        // Once this put has failed, there is no leader, so the page's write cannot be appended and
        // committed later.
        client.put("other", "a").await.unwrap_err();
        page.click("Save").await;
        page.wait_for_text("Waiting for the cluster to confirm.")
            .await;
        page.wait_for_text("The cluster did not confirm this").await;
        cluster.members[1].restart().await;
        page.wait_for_text("Nothing was written. Try again.").await;
        page.click("Save").await;
        page.wait_for_text("later").await;

        // Without a quorum, values come from the member's local store.
        client.put("next", "the next value").await.unwrap();
        page.wait_for_text("next").await;
        cluster.members[1].kill();
        page.click_list_item("next").await;
        page.wait_for_text("possibly stale").await;
        page.wait_for_text("the next value").await;
        page.wait_for_text("come from its local copy and may be stale")
            .await;
        page.click("Leases").await;
        page.wait_for_text("This view needs a quorum").await;
        cluster.members[1].restart().await;
        page.wait_for_text("There are no leases.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_partitioned_member_links_to_its_peers_before_suggesting_recovery() {
    run_browser_test(TEST_TIMEOUT, async {
        let options =
            ClusterOptions { link: Some(Link::default()), ..ClusterOptions::new(Binary::MetaStore) };
        let cluster = Cluster::start_with_options(options, 3).await;
        let page = Page::open(&cluster.members[0].endpoint()).await;
        for relay in &cluster.relays {
            relay.set(Link::blackholed());
        }
        page.wait_for_text("This member cannot reach a quorum.").await;
        page.wait_for_text("The other members may still be serving.").await;
        let first_step_links = "return [...document.querySelectorAll('.steps li:first-child a')].map(({href}) => href)";
        let peer_ui_urls = [1, 2].map(|other| format!("{}/ui/", cluster.members[other].endpoint()));
        page.wait_for_result(first_step_links, json!(peer_ui_urls)).await;
        assert!(!page.text().await.contains("--force-new-cluster"));
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_is_served_before_the_member_has_joined() {
    run_browser_test(TEST_TIMEOUT, async {
        let builders = ["a", "b"].map(|name| MemberBuilder::new(Binary::MetaStore).name(name));
        let peers = builders
            .each_ref()
            .map(|peer| (peer.member_name().to_owned(), peer.peer_url()));
        let [first, second] = builders.map(|builder| builder.initial_cluster(peers.to_vec()));
        let first = first.client_tls().flag("--auto-tls").spawn();
        wait_for_log(&first, &["serving the web UI"]).await;
        let page = Page::open(&first.endpoint()).await;
        page.client.goto(&first.endpoint()).await.unwrap();
        page.wait_for_text("This member has not joined its cluster yet.")
            .await;
        page.click("Keys").await;
        page.wait_for_text("serves no clients until it has caught up")
            .await;
        let _second = second.start().await;
        page.wait_for_text("Write your first key.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_needs_neither_a_login_nor_a_quorum() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        enable_auth(&cluster.members[0]).await;
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("No problems are visible without a login.")
            .await;
        assert!(!page.text().await.contains("All is well"));

        cluster.members[1].kill();
        cluster.members[2].kill();
        page.client.refresh().await.unwrap();
        page.wait_for_text("This member cannot reach a quorum.")
            .await;
        page.wait_for_text("Without a login").await;
        page.assert_accessible().await;
        page.click("Log in").await;
        page.wait_for_text("Logging in needs a quorum").await;
        page.close().await;
    })
    .await;
}

async fn enable_auth(member: &Member) {
    let mut auth = pb::auth_client::AuthClient::new(member.client().channel);
    let name = "root".to_owned();
    let password = "pass".to_owned();
    auth.user_add(pb::AuthUserAddRequest {
        name,
        password,
        ..Default::default()
    })
    .await
    .unwrap();
    let grant = pb::AuthUserGrantRoleRequest {
        user: "root".into(),
        role: "root".into(),
    };
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest::default())
        .await
        .unwrap();
}

pub const RECENT_PATH: &str = "/v3/cluster/member/list?view=recent";

pub fn get_recent_json(member: &Member) -> serde_json::Value {
    http::request(&member.address(), "POST", RECENT_PATH, "").json()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_status_for_anonymous_clients_has_no_names_addresses_or_events() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let cluster = Cluster::start(Binary::MetaStore, 2).await;
        let member = &cluster.members[0];

        let private_texts = ["127.0.0.1", "\"m0\"", " started"];
        let before = get_recent_json(member).to_string();
        assert!(
            private_texts.iter().all(|text| before.contains(text)),
            "{before}"
        );

        enable_auth(member).await;
        let recent = get_recent_json(member);
        assert!(
            !private_texts
                .iter()
                .any(|text| recent.to_string().contains(text)),
            "{recent}"
        );
        assert_eq!(
            [&recent["is_anonymous"], &recent["is_admin"]],
            [true, false]
        );

        for other in recent["members"].as_array().unwrap() {
            assert_eq!(
                other["recent"].is_object(),
                other["id"] == recent["member"],
                "{recent}"
            );
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_not_ready_serves_only_the_web_ui() {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 2).await;
        cluster.members[1].kill();
        cluster.members[0].kill();
        cluster.members[0].respawn();

        let address = cluster.members[0].address();
        let send = async |request: &str| {
            let mut stream = retry("the port is open", PAGE_TIMEOUT, || {
                TcpStream::connect(&address)
            })
            .await;
            stream.write_all(request.as_bytes()).await.unwrap();
            stream
        };

        let mut pending = [
            send("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await,
            send("GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await,
            send("GET /ui/../version HTTP/1.1\r\nHost: localhost\r\n\r\n").await,
        ];

        let mut ui = send("GET /ui/ HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
        let mut status = [0; 12];
        ui.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        assert!(
            get_recent_json(&cluster.members[0])
                .to_string()
                .contains("\"is_ready\":false")
        );

        for stream in &mut pending {
            let read = tokio::time::timeout(Duration::from_millis(100), stream.read_u8()).await;
            assert!(read.is_err(), "{read:?}");
        }

        cluster.members[1].restart().await;
        for stream in &mut pending {
            stream.read_u8().await.unwrap();
        }
    })
    .await;
}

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
async fn the_overview_reports_that_the_local_member_hangs() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        page.wait_for_text("All 3 members are responding.").await;
        cluster.members[0].pause();
        page.wait_for_text("m0 stopped responding at").await;
        page.wait_for_text("This page shows the last known state.")
            .await;
        page.click("m1").await;
        page.wait_for_text("A quorum is still available.").await;
        cluster.members[0].resume();
        page.wait_for_text("All is well.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_storage_corruption_and_repair() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = corrupt_member().await;
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text(&format!(
            "The storage of {} is corrupt.",
            member.builder().member_name()
        ))
        .await;
        page.wait_for_text("no other member can repair the storage")
            .await;
        page.wait_for_text("Too few members are intact").await;
        assert!(
            page.client
                .title()
                .await
                .unwrap()
                .starts_with("storage corrupt")
        );
        page.assert_accessible().await;
        page.close().await;

        // Repairing a Raft log needs a quorum of the other members, so the repair stays pending
        // while m2 is down.
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        let page = Page::open(&cluster.members[0].endpoint()).await;
        cluster.members[2].kill();
        cluster.members[1].terminate().await;
        std::fs::remove_dir_all(cluster.members[1].data_dir().join("member/raft")).unwrap();
        cluster.members[1].respawn();
        page.wait_for_text("The storage of m1 is being repaired.")
            .await;
        page.wait_for_text("follower, being repaired").await;
        cluster.members[2].restart().await;
        page.wait_for_text("All is well.").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_that_lost_its_store_reports_its_own_repair() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut cluster = Cluster::start(Binary::MetaStore, 3).await;
        cluster.members[0].client().put("key", "a").await.unwrap();
        cluster.members[2].kill();
        cluster.members[1].terminate().await;
        for dir in ["member/raft", "member/store"] {
            std::fs::remove_dir_all(cluster.members[1].data_dir().join(dir)).unwrap();
        }
        cluster.members[1].respawn();
        let address = cluster.members[1].address();
        retry("the port is open", PAGE_TIMEOUT, || {
            TcpStream::connect(&address)
        })
        .await;

        let page = Page::open(&cluster.members[1].endpoint()).await;
        page.wait_for_text("The storage of this member is being repaired.")
            .await;
        assert!(!page.text().await.contains("--initial-cluster"));
        cluster.members[2].restart().await;
        page.wait_for_text("All is well.").await;
        assert!(!page.text().await.contains("Log in"));
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_a_nearly_full_disk() {
    const FREE_BYTES: u64 = 20_000_000;
    run_browser_test(TEST_TIMEOUT, async {
        let Some(disk) = SmallDisk::mount("size=400m") else {
            return;
        };
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = builder.data_dir(&disk.dir().join("data"));
        let member = member.start().await;
        member.client().put("key", "a").await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("All is well.").await;
        let free = member.metric("metastore_disk_free_bytes") as usize;
        let filler = vec![0; free - FREE_BYTES as usize];
        std::fs::write(disk.dir().join("other"), filler).unwrap();
        page.wait_for_text("The disk of default is nearly full: ")
            .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_slow_disks_and_requests() {
    const SYNC_DELAY: Duration = Duration::from_millis(600);
    run_browser_test(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore);
        let member = builder.sync_delay(SYNC_DELAY).start().await;
        let client = member.client();
        let writer = tokio::spawn(async move { while client.put("key", "a").await.is_ok() {} });
        let page = Page::open(&member.endpoint()).await;
        // The warning appears only after the disk has been slow for several metric samples.
        let headline = "The disk is slow: default.";
        eventually(headline, 2 * PAGE_TIMEOUT, || async {
            let text = page.text().await;
            if text.contains(headline) {
                Ok(())
            } else {
                Err(text)
            }
        })
        .await;
        page.wait_for_text("Also: Requests are slow: default.")
            .await;
        writer.abort();
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_names_a_member_with_a_frozen_disk() {
    if !can_freeze_disks() {
        return;
    }
    run_browser_test(TEST_TIMEOUT, async {
        let cluster = Cluster::start(Binary::MetaStore, 3).await;
        let leader = cluster.leader().await;
        let frozen = (leader + 1) % 3;
        let page = Page::open(&cluster.members[frozen].endpoint()).await;
        page.wait_for_text(&format!("m{frozen}")).await;

        let _disk = freeze_disk(&cluster.members[frozen]);
        while_writing(&cluster.members[leader], async {
            wait_until_withdrawn(&cluster.members[frozen], true).await;
            let notice = format!("m{frozen} is much slower than the other members.");
            page.wait_for_text(&notice).await;
            page.wait_for_text("waiting for its storage").await;
        })
        .await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_a_lagging_member() {
    const BYTES_PER_SECOND: u32 = 25_000;
    const CLIENTS: usize = 100;

    run_browser_test(TEST_TIMEOUT, async {
        let options = ClusterOptions {
            link: Some(Link::default()),
            flags: STABLE_LEADER_FLAGS.map(str::to_owned).to_vec(),
            ..ClusterOptions::new(Binary::MetaStore)
        };
        let cluster = Cluster::start_with_options(options, 3).await;
        let leader = cluster.leader().await;
        let lagging = (leader + 1) % 3;
        cluster.relays[lagging].set(Link::with_bandwidth(BYTES_PER_SECOND));

        let page = Page::open(&cluster.members[leader].endpoint()).await;
        let client = cluster.members[leader].client();
        let value = "x".repeat(2000);

        // The warning needs a lag of 10,000 entries. The link carries about 12 entries per second,
        // and on a busy machine the lag grows slowly, so keep writing until the warning
        // appears.
        let warning = format!("Replication is lagging: m{lagging}.");
        while !page.text().await.contains(&warning) {
            for _ in 0..5 {
                let puts = (0..CLIENTS).map(|_| client.put("key", value.clone()));
                let puts = futures::future::join_all(puts).await;
                assert!(puts.iter().all(Result::is_ok), "{puts:?}");
            }
        }
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_shows_the_state_of_a_live_migration() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut source = Member::start(Binary::Etcd).await;
        source.client().put("key", "a").await.unwrap();
        let mirror = start_member(&[&format!("--mirror-endpoints={}", source.endpoint())]).await;
        let page = Page::open(&mirror.endpoint()).await;
        page.wait_for_text("Revisions behind: 0.").await;
        source.kill();
        page.wait_for_text("Replication from the source cluster has stalled.")
            .await;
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
        page.click("Overview").await;
        for member in 0..3 {
            page.wait_for_text(&format!("m{member} defragmented its store"))
                .await;
        }
        page.close().await;
    })
    .await;
}

/// Grants the lease unless it exists, and writes a key attached to it.
async fn put_with_lease(member: &Member, key: &str, value: &str, lease: i64) {
    let mut client = member.client();
    let _ = client
        .lease
        .lease_grant(pb::LeaseGrantRequest {
            ttl: 600,
            id: lease,
        })
        .await;
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..pb::PutRequest::default()
    };
    client.kv.put(put).await.unwrap();
}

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
        page.click("Save").await;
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

/// Encodes a length-delimited protobuf field.
fn field(number: u8, value: &[u8]) -> Vec<u8> {
    let length = u8::try_from(value.len()).unwrap();
    assert!(length < 128, "the length must fit in a one-byte varint");
    [&[number << 3 | 2, length], value].concat()
}

/// Encodes an object in kube-apiserver's protobuf storage format.
fn stored_object(kind: &str, name: &str, rest: &[u8]) -> Vec<u8> {
    let kind = [field(1, b"v1"), field(2, kind.as_bytes())].concat();
    let object = [&field(1, &field(1, name.as_bytes())), rest].concat();
    [&b"k8s\0"[..], &field(1, &kind), &field(2, &object)].concat()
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

        let with_managed_fields = r#"{"kind":"Parcel","metadata":{"name":"one","managedFields":[{"manager":"kubectl"}]}}"#;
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
            r#"{"kind": "Secret", "metadata": {"name": "broken"}, "data": {"key": "%%%"}}"#;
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
            r#"{"kind":"A","metadata":{"name":"a","namespace":{"toString":1}}}"#.to_owned(),
            format!(r#"{{"kind":"A","metadata":{{"name":"a"}},"spec":{deeply_nested}}}"#),
            format!(r#"{{"kind":"Secret","metadata":{{"name":"a"}},"data":{{"a":{{"toString":1}},"b":"{padded}"}}}}"#),
        ];
        for (number, value) in values.into_iter().enumerate() {
            let key = format!("odd/{number}");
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
        client.put("odd/repeated", repeated).await.unwrap();
        page.navigate("#/keys?key=odd/repeated").await;
        page.wait_for_text("odd/repeated\nrevision").await;

        client.put("odd/last", "the end").await.unwrap();
        page.navigate("#/watch?prefix=odd/").await;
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
        let heartbeat = |number| format!(r#"{{"renewTime":"2026-12-25T10:00:00.{number}Z"}}"#);
        client.put("node", heartbeat(0)).await.unwrap();
        page.wait_for_text("+ node").await;
        page.click("Pause").await;
        for number in 1..=400 {
            client.put("node", heartbeat(number)).await.unwrap();
        }
        page.wait_for_text("Paused. Changes pending: 400.").await;
        page.click("Resume").await;
        page.wait_for_text("300 of 309 are hidden.").await;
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_overview_reports_an_unstarted_member() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&[]).await;
        let page = Page::open(&member.endpoint()).await;
        page.wait_for_text("Write your first key.").await;
        assert!(!page.text().await.contains("undefined"));
        let peer_urls = vec!["http://127.0.0.9:1".to_owned()];
        let learner = pb::MemberAddRequest { peer_ur_ls: peer_urls, is_learner: true };
        member.client().cluster.member_add(learner).await.unwrap();
        page.wait_for_text("The new member on 127.0.0.9 has not started yet.").await;
        // The dialog offers every member, and preselects none.
        page.click("Remove it").await;
        let selection_and_option_count = "const list = document.querySelector('dialog select'); return [list?.value, list?.length]";
        page.wait_for_result(selection_and_option_count, json!(["", 3])).await;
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
        page.click("Undo").await;
        page.wait_for_text("app/colour was deleted at").await;
        page.assert_accessible().await;
        page.submit(&[]).await;
        page.wait_for_text("version 1").await;
        assert_eq!(fixture.keys("app/").await["app/colour"].0, "blue");

        page.navigate("#/keys?key=app/never").await;
        page.wait_for_text("There is no such key.").await;
        drop(archiver);
        page.navigate("#/keys?key=app/other").await;
        page.wait_for_text("no history archiver is connected").await;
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn users_log_in_and_see_only_permitted_keys() {
    run_browser_test(TEST_TIMEOUT, async {
        let mut member = start_member(&[]).await;
        let client = member.client();
        put_with_lease(&member, "secret", "hidden", 0xabc).await;
        let mut auth = pb::auth_client::AuthClient::new(client.channel.clone());
        let name = "guest".to_owned();
        let password = "pass".to_owned();
        let guest = pb::AuthUserAddRequest {
            name,
            password,
            ..Default::default()
        };
        auth.user_add(guest).await.unwrap();
        client.put("own/key", "mine").await.unwrap();
        let role = pb::AuthRoleAddRequest { name: "own".into() };
        auth.role_add(role).await.unwrap();
        let permission = pb::AuthRoleGrantPermissionRequest {
            name: "own".into(),
            perm: Some(Permission {
                perm_type: Type::Read.into(),
                key: "own/".into(),
                range_end: "own0".into(),
            }),
        };
        let mut single_key_permission = permission.clone();
        single_key_permission.perm = Some(Permission {
            key: "single".into(),
            ..Permission::default()
        });
        auth.role_grant_permission(permission).await.unwrap();
        auth.role_grant_permission(single_key_permission)
            .await
            .unwrap();
        client.put("single", "only this one").await.unwrap();
        let grant = pb::AuthUserGrantRoleRequest {
            user: "guest".into(),
            role: "own".into(),
        };
        auth.user_grant_role(grant).await.unwrap();
        enable_auth(&member).await;
        let page = Page::open(&member.endpoint()).await;
        page.navigate("#/keys?key=secret").await;
        for (name, password, expected_text) in [
            ("guest", "wrong", "The name or the password is wrong."),
            ("guest", "pass", "does not have permission"),
            ("root", "pass", "hidden"),
        ] {
            if name == "root" {
                // A login survives a reload.
                page.client.refresh().await.unwrap();
                page.wait_for_text("does not have permission").await;
                page.click("Log out").await;
            }
            page.submit(&[("name", name), ("password", password)]).await;
            page.wait_for_text(expected_text).await;
            if expected_text == "does not have permission" {
                // The guest can read only the prefix `own/` and the key `single`.
                page.click("Maintenance").await;
                page.wait_for_text("requires a user with the root role")
                    .await;
                assert!(!page.text().await.contains("Compact"));
                page.click("Keys").await;
                page.click("own/…").await;
                page.click_list_item("own/key").await;
                page.wait_for_text("1 key").await;
                page.wait_for_text("mine").await;
                page.fill("main [type=search]", "single").await;
                page.click_list_item("single").await;
                page.wait_for_text("only this one").await;
                page.click("Users").await;
                page.wait_for_text("You are guest.").await;
                page.wait_for_text("read own/…").await;
                page.click("Leases").await;
                page.wait_for_text("You cannot see the leases.").await;
                page.click("Watch").await;
                page.wait_for_text("Enter a prefix that you have access to.")
                    .await;
                page.navigate("#/keys?key=secret").await;
            }
        }
        page.click("Users").await;
        page.wait_for_text("2 users have access.").await;
        page.wait_for_text("read and write all keys").await;
        page.assert_accessible().await;
        page.click("Log out").await;
        page.submit(&[("name", "root"), ("password", "pass")]).await;
        page.wait_for_text("2 users have access.").await;

        // Tokens do not survive a restart of the member that issued them.
        member.kill();
        member.restart().await;
        page.wait_for_text("Your session has expired.").await;
        page.assert_accessible().await;
        page.click("Cancel").await;
        page.wait_for_text("Log in to see this view.").await;
        page.click("Keys").await;
        page.fill("dialog [name=name]", "root").await;
        page.fill(
            "dialog [name=password]",
            &format!("pass{}", char::from(Key::Enter)),
        )
        .await;
        page.wait_for_text("3 keys").await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn the_read_only_ui_downloads_a_snapshot_and_has_no_write_actions() {
    run_browser_test(TEST_TIMEOUT, async {
        let member = start_member(&["--ui-read-only"]).await;
        member.client().put("a", "b").await.unwrap();
        let page = Page::open(&member.endpoint()).await;

        page.click("Maintenance").await;
        page.click("Download …").await;
        page.submit(&[]).await;
        page.wait_for_text("Download a snapshot: done").await;
        let file = page.downloads.path().join("snapshot.db");
        eventually("the download exists", PAGE_TIMEOUT, || async {
            let bytes = std::fs::metadata(&file).map_or(0, |file| file.len());
            if bytes > 10_000 {
                Ok(())
            } else {
                Err(format!("{bytes} bytes"))
            }
        })
        .await;

        assert!(!page.text().await.contains("Defragment"));
        page.navigate("#/keys?key=a").await;
        page.wait_for_text("version 1").await;
        let text = page.text().await;
        for action in ["Edit", "Delete", "New key"] {
            assert!(!text.contains(action), "{text}");
        }

        page.visit_all_views().await;
        page.close().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_key_is_created_over_tls() {
    run_browser_test(TEST_TIMEOUT, async {
        let builder = MemberBuilder::new(Binary::MetaStore).client_tls();
        let member = builder.flag("--auto-tls").start().await;
        let page = Page::open(&member.endpoint()).await;
        page.click("Write it in the web UI").await;
        page.submit(&[("key", "new/key"), ("value", "over TLS")])
            .await;
        page.wait_for_text("new/key").await;
        page.wait_for_text("over TLS").await;
        page.visit_all_views().await;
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

/// Limit on the total transfer size of the web UI's files.
const UI_BYTES_MAX: u64 = 68 * 1024;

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
