//! The web UI in a real browser: the tests click and type as a user would.

#![allow(missing_docs, clippy::unwrap_used)]

mod accessibility;
mod editing;
mod keys;
mod kubernetes;
mod lists;
mod maintenance;
mod outages;
mod overview;
mod proxy;
mod screenshots;
mod security;
mod size;
mod status;
mod watch;

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use fantoccini::actions::{InputSource, KeyAction, KeyActions};
use fantoccini::key::Key;
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::binaries::{accessibility_checker, browser_driver};
use metastore_tests::member::free_port;
use metastore_tests::raw_http::HttpRequest;
use metastore_tests::{Binary, Member, eventually, http, scaled_timeout, skip};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::Semaphore;

use crate::support::{KillOnDrop, retry, start_with_flags};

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

/// chromedriver, in a process group of its own. Killing only the driver would leave its browser.
struct Driver(KillOnDrop);

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0.0), Signal::KILL);
    }
}

/// A browser that shows the web UI of a member.
struct Page {
    client: Client,
    address: String,
    _driver: Driver,
    driver_port: u16,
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
            .process_group(0)
            .spawn()
            .map(|child| Driver(KillOnDrop(child)))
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
            driver_port: port,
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
        self.click_on(Locator::XPath(&control_path(text))).await;
    }

    /// Double-clicks on the button or link with this text. WebDriver would send two single clicks
    /// if the machine is slow, so this uses the DevTools protocol.
    async fn double_click(&self, text: &str) {
        let path = control_path(text);
        let (left, top, width, height) = retry(text, PAGE_TIMEOUT, || async {
            self.client
                .find(Locator::XPath(&path))
                .await?
                .rectangle()
                .await
        })
        .await;
        let session = self.client.session_id().await.unwrap().unwrap();
        let driver = format!("127.0.0.1:{}", self.driver_port);
        let route = format!("/session/{session}/goog/cdp/execute");

        for count in [1, 2] {
            for event in ["mousePressed", "mouseReleased"] {
                let command = json!({"cmd": "Input.dispatchMouseEvent", "params": {
                    "type": event, "button": "left", "clickCount": count,
                    "x": left + width / 2.0, "y": top + height / 2.0,
                }});
                let request = HttpRequest::new("POST", &route).body(command.to_string());
                let response = request.send(&driver).await;
                assert_eq!(response.status, 200, "{}", response.text());
            }
        }
    }

    /// Clicks on a key in the key list, and waits until its value is shown.
    async fn open_key(&self, key: &str) {
        self.click_list_item(key).await;
        self.wait_for_text(&format!("{key}\nrevision")).await;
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

    /// Types into a field without clearing it.
    async fn type_into(&self, css: &str, keys: &str) {
        retry(&format!("{css} accepts input"), PAGE_TIMEOUT, || async {
            self.client
                .find(Locator::Css(css))
                .await?
                .send_keys(keys)
                .await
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
        self.choose(&format!("dialog [name={name}]"), option).await;
    }

    async fn choose(&self, css: &str, option: &str) {
        retry(&format!("{css} offers {option}"), PAGE_TIMEOUT, || async {
            self.client
                .find(Locator::Css(css))
                .await?
                .select_by_label(option)
                .await
        })
        .await;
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

/// Returns the XPath of the button or link with this text.
fn control_path(text: &str) -> String {
    format!("//*[self::button or self::a][normalize-space()='{text}']")
}

async fn start_member(flags: &[&str]) -> Member {
    start_with_flags(Binary::MetaStore, flags).await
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
