//! Logins, permissions, the read-only mode and TLS.

use fantoccini::key::Key;
use metastore_proto::authpb::{Permission, permission::Type};
use metastore_proto::etcdserverpb as pb;
use metastore_tests::{Binary, MemberBuilder, eventually};

use super::{
    PAGE_TIMEOUT, Page, TEST_TIMEOUT, enable_auth, put_with_lease, run_browser_test, start_member,
};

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
                page.fill("[aria-label=Prefix]", "own/").await;
                page.press_key(Key::Enter).await;
                page.wait_for_text("+ key mine").await;
                page.wait_for_element("#problem[hidden]").await;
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
async fn nothing_stays_readable_after_a_login_has_ended() {
    run_browser_test(TEST_TIMEOUT, async {
        const ROOT: &[(&str, &str)] = &[("name", "root"), ("password", "pass")];
        let mut member = start_member(&[]).await;
        member.client().put("secret", "hunter2").await.unwrap();
        let page = Page::open(&member.endpoint()).await;
        let assert_logged_out = async || {
            page.wait_for_element("dialog [name=password]").await;
            page.press_key(Key::Escape).await;
            page.wait_for_count("dialog", 0).await;
            page.wait_for_text("Log in to see this view.").await;
            let source = page.client.source().await.unwrap();
            assert!(!source.contains("hunter2"), "{source}");
        };

        page.click("Users").await;
        page.wait_for_text("Authentication is off.").await;
        enable_auth(&member).await;
        page.submit(ROOT).await;
        page.wait_for_text("metastorectl --user root role add editor")
            .await;
        page.fill("main [type=search]", "secret").await;
        page.wait_for_count("[aria-label=Users] tbody tr", 1).await;

        page.click("Keys").await;
        page.open_key("secret").await;
        member.kill();
        member.restart().await;
        assert_logged_out().await;
        page.click("Log in").await;
        page.submit(ROOT).await;
        page.wait_for_text("hunter2").await;

        // Like the browser's menu item, this copies the tab's session storage.
        let first_tab = page.client.window().await.unwrap();
        page.run_script("window.open(location.href)").await;
        let tabs = page.client.windows().await.unwrap();
        let second_tab = tabs.into_iter().find(|tab| *tab != first_tab).unwrap();
        page.client.switch_to_window(second_tab).await.unwrap();
        page.wait_for_element("#edit").await;
        page.click("Log out").await;
        page.wait_for_element("dialog [name=password]").await;
        page.client.switch_to_window(first_tab).await.unwrap();
        assert_logged_out().await;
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
