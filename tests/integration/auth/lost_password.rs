//! Resetting a lost root password.

use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_tests::with_test_timeout;

use super::*;

fn auth_client(member: &Member) -> AuthClient<tonic::transport::Channel> {
    AuthClient::new(member.client().channel.clone())
}

async fn can_log_in(member: &Member, password: &str) -> bool {
    let request = pb::AuthenticateRequest {
        name: "root".to_owned(),
        password: password.to_owned(),
    };
    match auth_client(member).authenticate(request).await {
        Ok(_) => true,
        Err(status) if status.message().contains("authentication failed") => false,
        Err(status) => panic!("{status}"),
    }
}

async fn auth_revision(member: &Member) -> u64 {
    let status = auth_client(member)
        .auth_status(pb::AuthStatusRequest {})
        .await;
    status.unwrap().into_inner().auth_revision
}

/// Restarting one member with `--root-password-file` changes root's password for the whole cluster.
#[tokio::test(flavor = "multi_thread")]
async fn the_root_password_can_be_reset_with_a_flag() {
    with_test_timeout(Duration::from_secs(120), async {
        let mut cluster = Cluster::start_with(Binary::MetaStore, 3, &[FAST_BCRYPT]).await;
        let first = &cluster.members[0];
        first.client().put("key", "value").await.unwrap();
        let root = pb::AuthUserAddRequest {
            name: "root".to_owned(),
            password: "forgotten".to_owned(),
            ..pb::AuthUserAddRequest::default()
        };
        auth_client(first).user_add(root).await.unwrap();
        let role = pb::AuthUserGrantRoleRequest {
            user: "root".to_owned(),
            role: "root".to_owned(),
        };
        auth_client(first).user_grant_role(role).await.unwrap();
        let enable = pb::AuthEnableRequest {};
        auth_client(first).auth_enable(enable).await.unwrap();
        assert!(can_log_in(first, "forgotten").await);

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, "another\n").unwrap();
        let member = &mut cluster.members[1];
        member.add_flag(&format!("--root-password-file={}", file.display()));
        member.terminate().await;
        member.restart().await;
        for member in &cluster.members {
            assert!(can_log_in(member, "another").await);
            assert!(!can_log_in(member, "forgotten").await);
        }
        let revision_after_reset = auth_revision(&cluster.members[0]).await;

        // Restarting with the flag still set is a no-op, so root's tokens stay valid.
        let member = &mut cluster.members[1];
        member.terminate().await;
        member.restart().await;
        assert_eq!(
            auth_revision(&cluster.members[1]).await,
            revision_after_reset
        );

        // The member fails to start if the file is missing.
        let member = &mut cluster.members[1];
        member.terminate().await;
        std::fs::remove_file(&file).unwrap();
        member.respawn();
        let status = member
            .wait_for_exit("the password file is missing", TIMEOUT)
            .await;
        assert!(!status.success());
        assert!(member.log().contains("--root-password-file"));
    })
    .await;
}
