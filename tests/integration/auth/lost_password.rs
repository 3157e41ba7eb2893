//! Resetting a lost root password.

use metastore_grpc::in_process::one_message;
use metastore_grpc::rpc;
use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_tests::with_test_timeout;

use super::*;
use crate::access::{call, enable_authentication, log_in};
use crate::support::{restart_with_flag, start_with_flags};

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

/// Verifying a password against a hash of cost 31 takes more than a day.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hash_with_an_excessive_cost_blocks_neither_other_logins_nor_the_reset() {
    with_test_timeout(Duration::from_secs(60), async {
        let mut member = start_with_flags(Binary::MetaStore, &[FAST_BCRYPT]).await;
        let client = member.client();
        enable_authentication(&client).await;

        // The base64 form of `$2a$31$Xajj…`.
        let hash =
            "JDJhJDMxJFhhampRdk5odnZSdDVHU2VGazF4RmV5cVJyc3hraEJrVWlRZWcwZHQud1UxcUQ0YUZEY2dh";
        let change = one_message(&pb::AuthUserChangePasswordRequest {
            name: "root".into(),
            hashed_password: hash.into(),
            ..Default::default()
        });
        let token = log_in(&client, "root").await;
        call(&client, &rpc::USER_CHANGE_PASSWORD, Some(&token), change)
            .await
            .unwrap();

        // The member verifies one password per core at a time.
        let cores = std::thread::available_parallelism().unwrap().get();
        let logins = futures::future::join_all((0..cores).map(|_| can_log_in(&member, "guess")));
        let abandoned = tokio::time::timeout(Duration::from_millis(500), logins).await;
        assert!(abandoned.is_err());
        log_in(&client, "nobody").await;

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, "another").unwrap();
        let flag = format!("--root-password-file={}", file.display());
        restart_with_flag(&mut member, &flag).await;
        assert!(can_log_in(&member, "another").await);
    })
    .await;
}
