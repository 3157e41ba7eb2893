//! Triggers every error of etcd's API on both etcd and MetaStore, and compares its code and text.

use std::collections::BTreeSet;

use metastore_proto::authpb::{Permission, UserAddOptions};
use metastore_proto::error_text::EtcdError as E;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::client::Client;
use metastore_tests::{Cluster, eventually};
use pb::auth_client::AuthClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::*;
use crate::support::put_txn;

/// Errors that a client cannot trigger reliably.
const NOT_RAISED: &[E] = &[
    // The client is already gone when these occur.
    E::WatchCanceled,
    E::Canceled,
    // Requires adding two members with the same URLs within the same second.
    E::MemberExist,
    // Only sent between etcd members. MetaStore's peer protocol has its own check of the cluster
    // ID.
    E::ClusterIDMismatch,
    // Requires a permission change between authorizing and applying a request.
    E::AuthOldRevision,
    // etcd returns it only with 5,000 committed entries waiting to be applied.
    E::RequestTooManyRequests,
    // Requires a leader change during a read.
    E::LeaderChanged,
    // Only returned by clusters older than 3.0.
    E::NotCapable,
    // Requires a request to arrive during shutdown.
    E::Stopped,
    // These depend on timing. The plain `Timeout` is covered.
    E::TimeoutDueToLeaderFail,
    E::TimeoutDueToConnectionLost,
    // Requires a lease request on a follower that is seconds behind.
    E::TimeoutWaitAppliedIndex,
    // Only returned in the first half second after a cluster forms.
    E::ClusterVersionUnavailable,
    // etcd 3.7 reports success when cancelling without a downgrade in progress.
    E::NoInflightDowngrade,
    // The gRPC client reports its own deadline error first.
    E::DeadlineExceeded,
];

/// The errors triggered on one store.
struct RaisedErrors {
    binary: Binary,
    texts: BTreeSet<&'static str>,
}

impl RaisedErrors {
    fn expect<T: std::fmt::Debug>(&mut self, error: E, response: Result<T, Status>) {
        let status = match response {
            Ok(response) => panic!("{:?}: expected {error:?}, got {response:?}", self.binary),
            Err(status) => status,
        };
        assert_eq!(
            (status.code() as i32, status.message()),
            (error.code() as i32, error.text()),
            "{:?}: {error:?}",
            self.binary
        );
        self.texts.insert(error.text());
    }
}

fn range(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}

fn put(key: &'static str) -> pb::PutRequest {
    pb::PutRequest {
        key: key.into(),
        ..Default::default()
    }
}

fn alarm(action: pb::alarm_request::AlarmAction, alarm: pb::AlarmType) -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: action.into(),
        member_id: 0,
        alarm: alarm.into(),
    }
}

fn with_metadata<T>(message: T, name: &'static str, value: AsciiMetadataValue) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(name, value);
    request
}

async fn raise_kv_errors(client: &Client, raised: &mut RaisedErrors) {
    let mut kv = client.kv.clone();
    raised.expect(E::EmptyKey, kv.put(put("")).await);

    let missing_key_put = pb::PutRequest {
        ignore_value: true,
        ..put("k")
    };
    raised.expect(E::KeyNotFound, kv.put(missing_key_put.clone()).await);
    let with_value = pb::PutRequest {
        value: "x".into(),
        ..missing_key_put
    };
    raised.expect(E::ValueProvided, kv.put(with_value).await);
    let with_lease = pb::PutRequest {
        ignore_lease: true,
        lease: 5,
        ..put("k")
    };
    raised.expect(E::LeaseProvided, kv.put(with_lease).await);

    let puts = |count| put_txn(std::iter::repeat_n("k".to_owned(), count), 0);
    raised.expect(E::TooManyOps, kv.txn(puts(129)).await);
    raised.expect(E::DuplicateKey, kv.txn(puts(2)).await);

    let bad_sort = pb::RangeRequest {
        sort_order: 9,
        ..range("k")
    };
    raised.expect(E::InvalidSortOption, kv.range(bad_sort).await);
    let version = AsciiMetadataValue::try_from(&b"\xff"[..]).unwrap();
    raised.expect(
        E::InvalidClientAPIVersion,
        kv.range(with_metadata(range("k"), "client-api-version", version))
            .await,
    );

    let large = pb::PutRequest {
        value: vec![0; 1_600_000].into(),
        ..put("k")
    };
    raised.expect(E::RequestTooLarge, kv.put(large).await);

    let last_revision = client.put("k", "v").await.unwrap();
    let compact = |revision| pb::CompactionRequest {
        revision,
        physical: false,
    };
    raised.expect(E::FutureRev, kv.compact(compact(last_revision + 9)).await);
    kv.compact(compact(last_revision)).await.unwrap();
    raised.expect(E::Compacted, kv.compact(compact(last_revision)).await);
}

async fn raise_lease_errors(client: &Client, raised: &mut RaisedErrors) {
    let mut lease = client.lease.clone();
    let grant = |id, ttl| pb::LeaseGrantRequest { id, ttl };
    lease.lease_grant(grant(1, 100)).await.unwrap();
    raised.expect(E::LeaseExist, lease.lease_grant(grant(1, 100)).await);
    raised.expect(
        E::LeaseTTLTooLarge,
        lease.lease_grant(grant(2, 9_000_000_001)).await,
    );
    let revoke = pb::LeaseRevokeRequest { id: 9 };
    raised.expect(E::LeaseNotFound, lease.lease_revoke(revoke).await);
}

async fn raise_maintenance_errors(client: &Client, raised: &mut RaisedErrors) {
    use pb::AlarmType::{Corrupt, Nospace};
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    use pb::downgrade_request::DowngradeAction::{Cancel, Enable, Validate};

    let mut maintenance = client.maintenance.clone();
    for (kind, error) in [(Nospace, E::NoSpace), (Corrupt, E::Corrupt)] {
        maintenance.alarm(alarm(Activate, kind)).await.unwrap();
        raised.expect(error, client.put("k", "v").await);
        maintenance.alarm(alarm(Deactivate, kind)).await.unwrap();
    }

    let transfer = pb::MoveLeaderRequest {
        target_id: 1,
        ..Default::default()
    };
    raised.expect(
        E::BadLeaderTransferee,
        maintenance.move_leader(transfer).await,
    );

    let downgrade =
        |action: pb::downgrade_request::DowngradeAction, version: &str| pb::DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
    raised.expect(
        E::WrongDowngradeVersionFormat,
        maintenance.downgrade(downgrade(Validate, "x")).await,
    );
    raised.expect(
        E::InvalidDowngradeTargetVersion,
        maintenance.downgrade(downgrade(Validate, "3.1.0")).await,
    );

    maintenance
        .downgrade(downgrade(Enable, "3.6.0"))
        .await
        .unwrap();
    let mut second_enable = maintenance.downgrade(downgrade(Enable, "3.6.0")).await;
    // The cluster version may already have dropped to 3.6, which makes 3.5 the only valid target.
    if second_enable
        .as_ref()
        .is_err_and(|status| status.message() == E::InvalidDowngradeTargetVersion.text())
    {
        second_enable = maintenance.downgrade(downgrade(Enable, "3.5.0")).await;
    }
    raised.expect(E::DowngradeInProcess, second_enable);
    maintenance.downgrade(downgrade(Cancel, "")).await.unwrap();
}

async fn raise_member_errors(client: &Client, own_url: &str, raised: &mut RaisedErrors) {
    let mut cluster = client.cluster.clone();
    let add = |url: &str, is_learner| pb::MemberAddRequest {
        peer_ur_ls: vec![url.to_owned()],
        is_learner,
    };

    raised.expect(
        E::MemberBadURLs,
        cluster.member_add(add("nonsense", false)).await,
    );
    raised.expect(
        E::PeerURLExist,
        cluster.member_add(add(own_url, false)).await,
    );

    let remove = pb::MemberRemoveRequest { id: 9 };
    raised.expect(E::MemberNotFound, cluster.member_remove(remove).await);
    let self_id = client.members().await.unwrap()[0].id;
    let promote = |id| pb::MemberPromoteRequest { id };
    raised.expect(
        E::MemberNotLearner,
        cluster.member_promote(promote(self_id)).await,
    );

    let learner = cluster.member_add(add("http://127.0.0.1:1", true)).await;
    let learner = learner.unwrap().into_inner().member.unwrap().id;
    raised.expect(
        E::TooManyLearners,
        cluster.member_add(add("http://127.0.0.1:2", true)).await,
    );
    raised.expect(
        E::LearnerNotReady,
        cluster.member_promote(promote(learner)).await,
    );
    let remove = pb::MemberRemoveRequest { id: learner };
    cluster.member_remove(remove).await.unwrap();

    // Adding a second voter that never starts breaks the quorum, so a third cannot be added.
    cluster
        .member_add(add("http://127.0.0.1:3", false))
        .await
        .unwrap();
    raised.expect(
        E::MemberNotEnoughStarted,
        cluster.member_add(add("http://127.0.0.1:4", false)).await,
    );
}

struct Auth(AuthClient<Channel>);

impl Auth {
    async fn add_user(&mut self, name: &str) -> Result<(), Status> {
        let request = pb::AuthUserAddRequest {
            name: name.to_owned(),
            password: "p".to_owned(),
            options: Some(UserAddOptions { no_password: false }),
            ..Default::default()
        };
        self.0.user_add(request).await.map(|_| ())
    }

    async fn add_role(&mut self, name: &str) -> Result<(), Status> {
        let request = pb::AuthRoleAddRequest {
            name: name.to_owned(),
        };
        self.0.role_add(request).await.map(|_| ())
    }

    async fn grant(&mut self, user: &str, role: &str) -> Result<(), Status> {
        let request = pb::AuthUserGrantRoleRequest {
            user: user.to_owned(),
            role: role.to_owned(),
        };
        self.0.user_grant_role(request).await.map(|_| ())
    }

    async fn enable(&mut self) -> Result<(), Status> {
        let request = pb::AuthEnableRequest {};
        self.0.auth_enable(request).await.map(|_| ())
    }

    async fn token(&mut self, name: &str, password: &str) -> Result<AsciiMetadataValue, Status> {
        let request = pb::AuthenticateRequest {
            name: name.to_owned(),
            password: password.to_owned(),
        };
        let response = self.0.authenticate(request).await?;
        Ok(response.into_inner().token.parse().unwrap())
    }
}

async fn raise_auth_errors(client: &Client, raised: &mut RaisedErrors) {
    let mut auth = Auth(AuthClient::new(client.channel.clone()));
    raised.expect(E::AuthNotEnabled, auth.token("u", "p").await);
    raised.expect(E::RootUserNotExist, auth.enable().await);
    raised.expect(E::UserEmpty, auth.add_user("").await);
    raised.expect(E::RoleEmpty, auth.add_role("").await);
    auth.add_user("root").await.unwrap();
    raised.expect(E::RootRoleNotExist, auth.enable().await);
    raised.expect(E::UserAlreadyExist, auth.add_user("root").await);
    auth.add_user("u").await.unwrap();
    auth.add_role("r").await.unwrap();
    raised.expect(E::RoleAlreadyExist, auth.add_role("r").await);
    raised.expect(E::RoleNotFound, auth.grant("u", "none").await);
    raised.expect(E::UserNotFound, auth.grant("none", "r").await);
    let revoke = pb::AuthUserRevokeRoleRequest {
        name: "u".to_owned(),
        role: "r".to_owned(),
    };
    raised.expect(E::RoleNotGranted, auth.0.user_revoke_role(revoke).await);
    let permission = |perm: Option<Permission>| pb::AuthRoleGrantPermissionRequest {
        name: "r".to_owned(),
        perm,
    };
    raised.expect(
        E::PermissionNotGiven,
        auth.0.role_grant_permission(permission(None)).await,
    );
    let revoke = pb::AuthRoleRevokePermissionRequest {
        role: "r".to_owned(),
        key: "k".into(),
        range_end: Default::default(),
    };
    raised.expect(
        E::PermissionNotGranted,
        auth.0.role_revoke_permission(revoke).await,
    );
    auth.add_role("root").await.unwrap();
    auth.grant("root", "root").await.unwrap();
    auth.enable().await.unwrap();

    raised.expect(E::AuthFailed, auth.token("u", "wrong").await);
    let mut kv = client.kv.clone();
    let user_token = auth.token("u", "p").await.unwrap();
    raised.expect(
        E::PermissionDenied,
        kv.range(with_metadata(range("k"), "token", user_token))
            .await,
    );
    let invalid_token = AsciiMetadataValue::from_static("nonsense");
    raised.expect(
        E::InvalidAuthToken,
        kv.range(with_metadata(range("k"), "token", invalid_token))
            .await,
    );
    let root_token = auth.token("root", "p").await.unwrap();
    let delete = pb::AuthUserDeleteRequest {
        name: "root".to_owned(),
    };
    raised.expect(
        E::InvalidAuthMgmt,
        auth.0
            .user_delete(with_metadata(delete, "token", root_token))
            .await,
    );
}

async fn raise_cluster_errors(binary: Binary, raised: &mut RaisedErrors) {
    let mut cluster = Cluster::start(binary, 3).await;
    let leader = cluster.leader().await;
    let follower = (leader + 1) % cluster.members.len();
    let client = cluster.members[follower].client();
    let target = client.members().await.unwrap()[0].id;
    let request = pb::MoveLeaderRequest {
        target_id: target,
        ..Default::default()
    };
    let response = client.maintenance.clone().move_leader(request).await;
    raised.expect(E::NotLeader, response);

    let (learner, _) = cluster.add_member(true).await;
    let mut kv = cluster.members[learner].client().kv;
    raised.expect(E::NotSupportedForLearner, kv.put(put("k")).await);

    for (index, member) in cluster.members.iter_mut().enumerate() {
        if index != follower {
            member.kill();
        }
    }
    eventually("the leader is lost", Duration::from_secs(20), || async {
        match client.status().await {
            Ok(status) if status.leader == 0 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;

    let mut kv = client.kv.clone();
    raised.expect(E::Timeout, kv.range(range("k")).await);
    let request = with_metadata(
        put("k"),
        "hasleader",
        AsciiMetadataValue::from_static("true"),
    );
    raised.expect(E::NoLeader, kv.put(request).await);
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()],
        is_learner: false,
    };
    raised.expect(
        E::Unhealthy,
        client.cluster.clone().member_add(request).await,
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn every_error_code_and_text_matches_etcd() {
    let mut raised_texts = Vec::new();
    for binary in [Binary::Etcd, binaries::server_under_test()] {
        let mut raised = RaisedErrors {
            binary,
            texts: BTreeSet::new(),
        };
        let start = || MemberBuilder::new(binary).flag("--bcrypt-cost=4").start();
        let member = start().await;
        let client = member.client();
        raise_kv_errors(&client, &mut raised).await;
        raise_lease_errors(&client, &mut raised).await;
        raise_maintenance_errors(&client, &mut raised).await;
        raise_auth_errors(&client, &mut raised).await;
        let member = start().await;
        let url = member.builder().peer_url();
        raise_member_errors(&member.client(), &url, &mut raised).await;
        raise_cluster_errors(binary, &mut raised).await;
        raised_texts.push(raised.texts);
    }
    assert_eq!(raised_texts[0], raised_texts[1]);

    for error in E::ALL {
        assert_ne!(
            raised_texts[1].contains(error.text()),
            NOT_RAISED.contains(error),
            "{error:?} must be either raised here or listed as an exception"
        );
    }
}
