//! Leases, users and alarms stay in memory, so a member limits them.

use std::sync::Arc;

use futures::{StreamExt, stream};
use metastore_proto::Term;
use metastore_proto::authpb::{Permission, UserAddOptions};
use metastore_proto::etcdserverpb as pb;
use metastore_proto::etcdserverpb::auth_client::AuthClient;
use metastore_proto::internal::{Command, command::Request};
use metastore_store::{Engine, StoreOptions};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use metastore_tests::{Client, Member};
use tonic::Status;

use super::{assert_growth_is_below, assert_nothing_was_rejected, start_with_budget};
use crate::access::{enable_authentication, log_in};
use crate::process::{resident_bytes, with_test_timeout};
use crate::support::{grant, revoke, wait_for_log};

/// Sends the numbered requests until one is rejected for lack of memory, and returns its number.
async fn count_until_rejected<T>(
    member: &Member,
    resource: &str,
    count_max: usize,
    request: impl AsyncFn(Client, usize) -> Result<T, Status>,
) -> usize {
    let client = member.client();
    let requests = stream::iter(0..count_max).map(|number| request(client.clone(), number));
    let mut results = requests.buffered(8).enumerate();
    while let Some((number, result)) = results.next().await {
        if let Err(status) = result {
            assert_eq!(status.message(), "etcdserver: too many requests");
            results.take(8).count().await;
            wait_for_log(member, &["has no memory for more", resource]).await;
            return number;
        }
    }
    panic!("the member has accepted {count_max} {resource}");
}

async fn add_user(client: &Client, name: String) -> Result<(), Status> {
    let request = pb::AuthUserAddRequest {
        name,
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    let mut auth = AuthClient::new(client.channel.clone());
    auth.user_add(request).await.map(drop)
}

const fn grant_request(id: i64) -> pb::LeaseGrantRequest {
    pb::LeaseGrantRequest { id, ttl: 3600 }
}

/// Writes leases into the store of a stopped member, which is much faster than granting them.
fn store_leases(member: &Member, count: i64) {
    let directory = member.data_dir().join("member/store/0");
    let engine = Arc::new(RocksDbEngine::open(&directory, &RocksDbOptions::default()).unwrap());
    let (mut applier, _) = metastore_store::open(engine.clone(), StoreOptions::default()).unwrap();
    for id in 1..=count {
        let command = Command {
            request: Some(Request::LeaseGrant(grant_request(id))),
            ..Command::default()
        };
        applier.execute(&command, Term(1)).unwrap().unwrap();
    }
    applier.commit().unwrap();
    engine.flush().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn leases_are_rejected_before_they_exhaust_a_member() {
    const STORED: i64 = 147_300;

    with_test_timeout(async {
        let mut member = start_with_budget(64).await;
        member.terminate().await;
        store_leases(&member, STORED);
        member.restart().await;

        let leak = async |mut client: Client, _| client.lease.lease_grant(grant_request(0)).await;
        assert!(count_until_rejected(&member, "leases", 500, leak).await > 100);

        let mut client = member.client();
        let renewal = stream::iter([pb::LeaseKeepAliveRequest { id: 1 }]);
        let renewals = client.lease.lease_keep_alive(renewal).await.unwrap();
        let renewed = renewals.into_inner().message().await.unwrap().unwrap();
        assert_eq!(renewed.ttl, 3600);
        for id in 1..=20 {
            revoke(&client, id).await;
        }
        grant(&client, 1, 60).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_users_of_a_role_share_its_permissions() {
    const USERS: usize = 150;
    const PERMISSIONS: usize = 20;

    with_test_timeout(async {
        let member = start_with_budget(64).await;
        let client = member.client();
        let mut auth = AuthClient::new(client.channel.clone());
        let name = "role".to_owned();
        let role = pb::AuthRoleAddRequest { name: name.clone() };
        auth.role_add(role).await.unwrap();
        for number in 0..PERMISSIONS {
            let perm = Some(Permission {
                key: format!("{number:020000}").into(),
                ..Default::default()
            });
            let name = name.clone();
            let grant = pb::AuthRoleGrantPermissionRequest { name, perm };
            auth.role_grant_permission(grant).await.unwrap();
        }

        let before = resident_bytes(&member);
        for user in (0..USERS).map(|number| number.to_string()) {
            add_user(&client, user.clone()).await.unwrap();
            let role = name.clone();
            let grant = pb::AuthUserGrantRoleRequest { user, role };
            auth.user_grant_role(grant).await.unwrap();
        }
        assert_growth_is_below(25, &member, before);
        assert_nothing_was_rejected(&member);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_rejected_until_some_are_deleted() {
    let name = |number: usize| format!("{number}{}", "x".repeat(500_000));
    with_test_timeout(async {
        let mut member = start_with_budget(64).await;
        let add = async |client, number| add_user(&client, name(number)).await;
        let count = count_until_rejected(&member, "users", 60, add).await;
        assert!(count > 10, "{count}");

        member.terminate().await;
        member.restart().await;
        let client = member.client();
        add_user(&client, "new".to_owned()).await.unwrap_err();
        grant(&client, 1, 60).await;
        revoke(&client, 1).await;

        let mut auth = AuthClient::new(client.channel.clone());
        for name in (0..count).map(name) {
            let request = pb::AuthUserDeleteRequest { name };
            auth.user_delete(request).await.unwrap();
        }
        add_user(&client, "new".to_owned()).await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alarms_for_made_up_members_are_limited() {
    with_test_timeout(async {
        let member = start_with_budget(64).await;
        let activate = async |mut client: Client, number| {
            let request = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate.into(),
                member_id: number as u64,
                alarm: pb::AlarmType::Nospace.into(),
            };
            client.maintenance.alarm(request).await
        };
        assert!(count_until_rejected(&member, "alarms", 1000, activate).await > 100);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_with_a_huge_unknown_name_is_not_taken_for_a_lack_of_memory() {
    with_test_timeout(async {
        let member = start_with_budget(64).await;
        let client = member.client();
        enable_authentication(&client).await;
        for _ in 0..40 {
            log_in(&client, "root").await;
        }

        let login = pb::AuthenticateRequest {
            name: "x".repeat(1_000_000),
            password: "password".to_owned(),
        };
        let mut auth = AuthClient::new(client.channel.clone());
        let status = auth.authenticate(login).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
        assert_nothing_was_rejected(&member);
    })
    .await;
}
