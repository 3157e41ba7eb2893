//! Effects of the commands on users, roles and permissions.

use std::collections::BTreeMap;

use bytes::Bytes;
use metastore_auth::{AuthState, Change, Identity, LeaseKeys, TokenChange};
use metastore_proto::LeaseId;
use metastore_proto::authpb::permission::Type::{Read, Readwrite, Write};
use metastore_proto::authpb::{Permission, UserAddOptions, permission};
use metastore_proto::error_text::EtcdError::{self, *};
use metastore_proto::etcdserverpb::compare::CompareTarget;
use metastore_proto::etcdserverpb::request_op::Request as Op;
use metastore_proto::etcdserverpb::*;
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{
    AuthenticateCommand, LeaseRevokeCommand, UserAddCommand, UserChangePasswordCommand,
};
use metastore_store::ReadError;
use metastore_store::engine::EngineError;

/// An auth state, and the rows that its changes wrote.
#[derive(Default)]
struct Store {
    state: AuthState,
    rows: BTreeMap<Bytes, Bytes>,
}

impl Store {
    fn apply(&mut self, command: Request) -> Result<Option<TokenChange>, EtcdError> {
        let before = self.state.clone();
        let Change { rows, tokens } = match self.state.apply(&command).expect("an auth command") {
            Ok(change) => change,
            Err(error) => {
                assert_eq!(self.state, before, "a command that fails changes nothing");
                return Err(error);
            }
        };
        assert_eq!(rows.is_empty(), self.state == before);
        for (key, value) in rows {
            match value {
                Some(value) => self.rows.insert(key, value),
                None => self.rows.remove(&key),
            };
        }
        let loaded = AuthState::load(self.rows.clone()).expect("rows that were just written");
        assert_eq!(
            loaded, self.state,
            "the stored rows must reproduce the state"
        );
        Ok(tokens)
    }

    #[track_caller]
    fn apply_all(&mut self, commands: impl IntoIterator<Item = Request>) {
        for command in commands {
            let revision = self.state.revision;
            self.apply(command).expect("the command is valid");
            assert!(self.state.revision >= revision);
        }
    }

    #[track_caller]
    fn assert_fails(&mut self, command: Request, expected: EtcdError) {
        assert_eq!(self.apply(command).err(), Some(expected));
    }

    fn identity(&self, name: &str) -> Identity {
        Identity {
            username: name.into(),
            revision: self.state.revision,
        }
    }
}

fn user_add(name: &str) -> Request {
    Request::AuthUserAdd(UserAddCommand {
        name: name.to_owned(),
        password_hash: Bytes::from(format!("hash of {name}")),
        options: None,
    })
}

fn user_delete(name: &str) -> Request {
    Request::AuthUserDelete(AuthUserDeleteRequest {
        name: name.to_owned(),
    })
}

fn change_password(name: &str, hash: &'static [u8]) -> Request {
    Request::AuthUserChangePassword(UserChangePasswordCommand {
        name: name.to_owned(),
        password_hash: Bytes::from_static(hash),
    })
}

fn grant_role(user: &str, role: &str) -> Request {
    Request::AuthUserGrantRole(AuthUserGrantRoleRequest {
        user: user.to_owned(),
        role: role.to_owned(),
    })
}

fn revoke_role(name: &str, role: &str) -> Request {
    Request::AuthUserRevokeRole(AuthUserRevokeRoleRequest {
        name: name.to_owned(),
        role: role.to_owned(),
    })
}

fn role_add(name: &str) -> Request {
    Request::AuthRoleAdd(AuthRoleAddRequest {
        name: name.to_owned(),
    })
}

fn role_delete(role: &str) -> Request {
    Request::AuthRoleDelete(AuthRoleDeleteRequest {
        role: role.to_owned(),
    })
}

fn grant_permission(role: &str, kind: permission::Type, key: &str, range_end: &str) -> Request {
    Request::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest {
        name: role.to_owned(),
        perm: Some(Permission {
            perm_type: kind as i32,
            key: Bytes::copy_from_slice(key.as_bytes()),
            range_end: Bytes::copy_from_slice(range_end.as_bytes()),
        }),
    })
}

fn revoke_permission(role: &str, key: &str, range_end: &str) -> Request {
    Request::AuthRoleRevokePermission(AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: Bytes::copy_from_slice(key.as_bytes()),
        range_end: Bytes::copy_from_slice(range_end.as_bytes()),
    })
}

fn authenticate(name: &str) -> Request {
    Request::Authenticate(AuthenticateCommand {
        name: name.to_owned(),
        simple_token_prefix: "letters".to_owned(),
    })
}

fn enable() -> Request {
    Request::AuthEnable(AuthEnableRequest {})
}

fn disable() -> Request {
    Request::AuthDisable(AuthDisableRequest {})
}

/// A store with users `root` and `alice`. Alice can read `r`..`s`, write `w`..`x`, and read and
/// write `b`.
fn store_with_auth() -> Store {
    let mut store = Store::default();
    store.apply_all([
        user_add("root"),
        grant_role("root", "root"),
        user_add("alice"),
        role_add("reader-writer"),
        grant_permission("reader-writer", Read, "r", "s"),
        grant_permission("reader-writer", Write, "w", "x"),
        grant_permission("reader-writer", Readwrite, "b", ""),
        grant_role("alice", "reader-writer"),
        enable(),
    ]);
    store
}

#[test]
fn users_are_added_changed_and_deleted() {
    let mut store = Store::default();
    assert_eq!(store.state.revision, 1);
    store.assert_fails(user_add(""), UserEmpty);
    store.apply_all([user_add("alice")]);
    assert_eq!(store.state.revision, 2);
    store.assert_fails(user_add("alice"), UserAlreadyExist);
    store.assert_fails(change_password("bob", b"x"), UserNotFound);
    store.assert_fails(user_delete("bob"), UserNotFound);
    let user = store.state.user("alice").expect("added");
    assert_eq!(user.record.password, "hash of alice");

    let tokens = store.apply(change_password("alice", b"new"));
    let invalidated = Some(TokenChange::InvalidateUser("alice".to_owned()));
    assert_eq!(tokens, Ok(invalidated));
    assert_eq!(store.state.revision, 3);
    let invalidated = Some(TokenChange::InvalidateUser("alice".to_owned()));
    assert_eq!(store.apply(user_delete("alice")), Ok(invalidated));
    assert_eq!(store.state.revision, 4);
    assert_eq!(store.state.user_names().count(), 0);
}

#[test]
fn no_password_users_ignore_password_changes() {
    let mut store = Store::default();
    let add = Request::AuthUserAdd(UserAddCommand {
        name: "certificate".to_owned(),
        password_hash: Bytes::from_static(b"hash"),
        options: Some(UserAddOptions { no_password: true }),
    });
    store.apply_all([add, change_password("certificate", b"hash")]);
    let user = store.state.user("certificate").expect("added");
    assert!(user.has_no_password() && user.record.password.is_empty());
    store.apply_all([user_add("root"), grant_role("root", "root"), enable()]);
    store.assert_fails(authenticate("certificate"), AuthFailed);
}

#[test]
fn roles_are_granted_and_revoked() {
    let mut store = Store::default();
    store.assert_fails(role_add(""), RoleEmpty);
    store.apply_all([role_add("b"), role_add("a"), user_add("alice")]);
    store.assert_fails(role_add("a"), RoleAlreadyExist);
    store.assert_fails(grant_role("bob", "a"), UserNotFound);
    store.assert_fails(grant_role("alice", "c"), RoleNotFound);
    // The role root need not exist.
    store.apply_all(["b", "root", "a"].map(|role| grant_role("alice", role)));
    let roles = &store.state.user("alice").expect("added").record.roles;
    assert_eq!(*roles, ["a", "b", "root"]);
    let revision = store.state.revision;
    store.apply_all([grant_role("alice", "a")]);
    assert_eq!(store.state.revision, revision, "granting is idempotent");

    store.assert_fails(revoke_role("bob", "a"), UserNotFound);
    store.assert_fails(revoke_role("alice", "c"), RoleNotGranted);
    store.apply_all([revoke_role("alice", "root"), role_delete("b")]);
    assert_eq!(store.state.revision, revision + 2);
    assert_eq!(
        store.state.user("alice").expect("added").record.roles,
        ["a"]
    );
    store.assert_fails(role_delete("b"), RoleNotFound);
    assert_eq!(store.state.role_names().collect::<Vec<_>>(), ["a"]);
}

#[test]
fn permissions_are_granted_replaced_and_revoked() {
    let mut store = Store::default();
    store.apply_all([role_add("a")]);
    let without_permission = Request::AuthRoleGrantPermission(AuthRoleGrantPermissionRequest {
        name: "a".to_owned(),
        perm: None,
    });
    store.assert_fails(without_permission, PermissionNotGiven);
    store.assert_fails(grant_permission("b", Read, "k", ""), RoleNotFound);
    for (key, end) in [("", ""), ("", "\0"), ("k", "k"), ("k", "a")] {
        store.assert_fails(grant_permission("a", Read, key, end), InvalidAuthMgmt);
    }
    store.assert_fails(revoke_permission("b", "k", ""), RoleNotFound);
    store.assert_fails(revoke_permission("a", "k", ""), PermissionNotGranted);

    store.apply_all([
        grant_permission("a", Read, "k", "m"),
        grant_permission("a", Write, "c", ""),
        grant_permission("a", Readwrite, "k", "m"),
        grant_permission("a", Read, "k", "\0"),
    ]);
    let permissions_of_role = |store: &Store| -> Vec<(i32, Bytes, Bytes)> {
        let permissions = store.state.reported_permissions("a").expect("added");
        permissions
            .into_iter()
            .map(|perm| (perm.perm_type, perm.key, perm.range_end))
            .collect()
    };
    let row = |kind: permission::Type, key: &'static str, end: &'static str| {
        (kind as i32, Bytes::from(key), Bytes::from(end))
    };
    assert_eq!(
        permissions_of_role(&store),
        [
            row(Write, "c", ""),
            row(Readwrite, "k", "m"),
            row(Read, "k", "\0")
        ]
    );
    // As in etcd's `authStore.RoleGrantPermission`, a grant can replace only the first permission
    // with that start key, so this adds a duplicate.
    store.apply_all([grant_permission("a", Write, "k", "\0")]);
    assert_eq!(permissions_of_role(&store)[3], row(Write, "k", "\0"));
    store.apply_all([revoke_permission("a", "k", "\0")]);
    assert_eq!(
        permissions_of_role(&store),
        [row(Write, "c", ""), row(Readwrite, "k", "m")]
    );

    store.apply_all([role_add("root"), grant_permission("root", Read, "x", "")]);
    assert_eq!(
        store.state.reported_permissions("root"),
        Some(vec![Permission {
            perm_type: Readwrite as i32,
            key: Bytes::new(),
            range_end: Bytes::from_static(b"\0"),
        }])
    );
    assert_eq!(store.state.reported_permissions("b"), None);
}

#[test]
fn authentication_requires_and_protects_root() {
    let mut store = Store::default();
    store.assert_fails(enable(), RootUserNotExist);
    store.assert_fails(authenticate("root"), AuthNotEnabled);
    store.apply_all([user_add("root")]);
    store.assert_fails(enable(), RootRoleNotExist);
    store.apply_all([grant_role("root", "root"), role_add("root")]);
    let revision = store.state.revision;
    store.apply_all([enable(), enable()]);
    assert_eq!(
        store.state.revision, revision,
        "enabling does not advance the revision"
    );

    store.assert_fails(user_delete("root"), InvalidAuthMgmt);
    store.assert_fails(role_delete("root"), InvalidAuthMgmt);
    store.assert_fails(revoke_role("root", "root"), InvalidAuthMgmt);
    store.assert_fails(authenticate("unknown"), AuthFailed);
    assert_eq!(
        store.apply(authenticate("root")),
        Ok(Some(TokenChange::Assign {
            user: "root".to_owned(),
            prefix: "letters".to_owned()
        }))
    );
    assert_eq!(store.state.revision, revision);

    assert_eq!(store.apply(disable()), Ok(Some(TokenChange::InvalidateAll)));
    assert_eq!(store.state.revision, revision + 1);
    assert_eq!(store.apply(disable()), Ok(None));
    store.apply_all([role_delete("root"), user_delete("root")]);
}

/// Lease 1 has a key that alice can write. Lease 2 has that key, and another that she can only
/// read.
struct Leases;

impl LeaseKeys for Leases {
    fn attached_keys(&self, LeaseId(id): LeaseId) -> Result<Vec<Bytes>, EngineError> {
        Ok(match id {
            1 => vec![Bytes::from_static(b"w1")],
            2 => vec![Bytes::from_static(b"w1"), Bytes::from_static(b"r1")],
            _ => Vec::new(),
        })
    }
}

fn put(key: &'static str, lease: i64, prev_kv: bool) -> PutRequest {
    PutRequest {
        key: key.into(),
        lease,
        prev_kv,
        ..PutRequest::default()
    }
}

fn delete(key: &'static str, range_end: &'static str, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv,
    }
}

fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..RangeRequest::default()
    }
}

fn op(request: Op) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

fn nested(txn: TxnRequest) -> TxnRequest {
    TxnRequest {
        failure: vec![op(Op::RequestTxn(txn))],
        ..TxnRequest::default()
    }
}

fn compare(key: &'static str, range_end: &'static str) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            target: CompareTarget::Version as i32,
            key: key.into(),
            range_end: range_end.into(),
            ..Compare::default()
        }],
        ..TxnRequest::default()
    }
}

fn txn_then(request: Op) -> TxnRequest {
    TxnRequest {
        success: vec![op(request)],
        ..TxnRequest::default()
    }
}

fn txn_else(request: Op) -> TxnRequest {
    TxnRequest {
        failure: vec![op(request)],
        ..TxnRequest::default()
    }
}

fn denial(result: Result<(), ReadError>) -> Option<EtcdError> {
    match result {
        Ok(()) => None,
        Err(ReadError::Etcd(error)) => Some(error),
        Err(ReadError::Engine(error)) => panic!("{error}"),
    }
}

#[test]
fn commands_require_permission_on_all_affected_keys() {
    let store = store_with_auth();
    let denied = Some(PermissionDenied);
    let lease_revoke = |id, expired_in_term| {
        Request::LeaseRevoke(LeaseRevokeCommand {
            id,
            expired_in_term,
        })
    };

    let cases: Vec<(Request, Option<EtcdError>)> = vec![
        (Request::Put(put("w1", 0, false)), None),
        (Request::Put(put("r1", 0, false)), denied),
        // `prev_kv` needs read access.
        (Request::Put(put("w1", 0, true)), denied),
        (Request::Put(put("b", 0, true)), None),
        // Alice cannot attach keys to a lease that she could not revoke.
        (Request::Put(put("w1", 1, false)), None),
        (Request::Put(put("w1", 2, false)), denied),
        (Request::Put(put("w1", 3, false)), None),
        (Request::DeleteRange(delete("w", "x", false)), None),
        (Request::DeleteRange(delete("w", "x", true)), denied),
        (Request::DeleteRange(delete("w", "\0", false)), denied),
        (Request::DeleteRange(delete("b", "", true)), None),
        (Request::Txn(compare("r", "s")), None),
        (Request::Txn(compare("r", "t")), denied),
        (Request::Txn(compare("w1", "")), denied),
        (
            Request::Txn(txn_then(Op::RequestRange(range("w1", "")))),
            denied,
        ),
        (
            Request::Txn(txn_else(Op::RequestRange(range("r1", "")))),
            None,
        ),
        // Both branches are checked, whichever is taken.
        (
            Request::Txn(txn_then(Op::RequestPut(put("r1", 0, false)))),
            denied,
        ),
        (
            Request::Txn(txn_else(Op::RequestPut(put("r1", 0, false)))),
            denied,
        ),
        (
            Request::Txn(txn_else(Op::RequestPut(put("w1", 2, false)))),
            denied,
        ),
        (
            Request::Txn(txn_then(Op::RequestDeleteRange(delete("w", "x", true)))),
            denied,
        ),
        // Nested transactions are checked too.
        (Request::Txn(nested(compare("w1", ""))), denied),
        (
            Request::Txn(nested(nested(txn_else(Op::RequestPut(put(
                "r1", 0, false,
            )))))),
            denied,
        ),
        (
            Request::Txn(nested(txn_then(Op::RequestPut(put("w1", 0, false))))),
            None,
        ),
        (
            Request::Txn(txn_then(Op::RequestTxn(TxnRequest::default()))),
            None,
        ),
        (lease_revoke(1, 0), None),
        (lease_revoke(2, 0), denied),
        (lease_revoke(2, 7), None),
        (lease_revoke(3, 0), None),
        (
            Request::LeaseGrant(LeaseGrantRequest { id: 4, ttl: 5 }),
            None,
        ),
        (user_add("bob"), denied),
        (disable(), denied),
        (enable(), denied),
        (grant_role("alice", "root"), denied),
    ];

    let alice = store.identity("alice");
    let root = store.identity("root");
    let unknown_user = store.identity("unknown");
    for (command, expected) in cases {
        let check = |identity: Option<&Identity>| {
            denial(store.state.check_command(identity, &Leases, &command))
        };
        assert_eq!(check(Some(&alice)), expected, "{command:?}");
        assert_eq!(check(Some(&root)), None, "{command:?}");
        if expected == denied {
            assert_eq!(check(None), Some(UserEmpty), "{command:?}");
            let expected = match command {
                Request::Put(_) | Request::DeleteRange(_) | Request::Txn(_) => PermissionDenied,
                Request::LeaseRevoke(_) => PermissionDenied,
                _ => UserNotFound,
            };
            assert_eq!(check(Some(&unknown_user)), Some(expected), "{command:?}");
        }
    }
}

#[test]
fn all_checks_pass_while_authentication_is_disabled() {
    let mut store = store_with_auth();
    store.apply_all([disable()]);
    let state = &store.state;
    let command = Request::Put(put("anything", 2, true));
    assert_eq!(denial(state.check_command(None, &Leases, &command)), None);
    assert_eq!(state.check_range(None, b"\0", b"\0"), Ok(()));
    assert_eq!(state.check_admin(None), Ok(()));
    assert_eq!(state.check_authenticated(None), Ok(()));
}

#[test]
fn a_stale_identity_fails_key_checks_but_not_admin_checks() {
    let mut store = store_with_auth();
    let alice = store.identity("alice");
    let root = store.identity("root");
    let revision_zero = Identity {
        username: "alice".into(),
        revision: 0,
    };

    store.apply_all([user_add("bob")]);
    let state = &store.state;
    for stale_identity in [&alice, &root] {
        assert_eq!(
            state.check_range(Some(stale_identity), b"r1", b""),
            Err(AuthOldRevision)
        );
    }
    assert_eq!(
        state.check_range(Some(&revision_zero), b"r1", b""),
        Err(UserEmpty)
    );

    // Admin checks use the user's current roles.
    assert_eq!(state.check_admin(Some(&root)), Ok(()));
    assert_eq!(state.check_admin(Some(&alice)), Err(PermissionDenied));

    let revoke = LeaseRevokeCommand {
        id: 2,
        expired_in_term: 0,
    };
    let command = Request::LeaseRevoke(revoke);
    assert_eq!(
        denial(state.check_command(Some(&root), &Leases, &command)),
        None
    );
    assert_eq!(
        denial(state.check_command(Some(&alice), &Leases, &command)),
        Some(AuthOldRevision)
    );
}

#[test]
fn non_admins_can_get_only_their_own_user_and_roles() {
    let mut store = store_with_auth();
    store.apply_all([role_add("other"), user_add("bob")]);
    let state = &store.state;
    let alice = store.identity("alice");
    assert_eq!(state.check_user_get(Some(&alice), "alice"), Ok(()));
    assert_eq!(
        state.check_user_get(Some(&alice), "bob"),
        Err(PermissionDenied)
    );
    assert_eq!(state.check_role_get(Some(&alice), "reader-writer"), Ok(()));
    assert_eq!(
        state.check_role_get(Some(&alice), "other"),
        Err(PermissionDenied)
    );
    assert_eq!(state.check_role_get(None, "other"), Err(UserEmpty));
    let root = store.identity("root");
    assert_eq!(state.check_user_get(Some(&root), "bob"), Ok(()));
    assert_eq!(state.check_role_get(Some(&root), "other"), Ok(()));
    let nameless = store.identity("");
    assert_eq!(state.check_admin(Some(&nameless)), Err(UserEmpty));
    assert_eq!(state.check_authenticated(Some(&nameless)), Ok(()));
}

#[test]
fn lease_access_follows_key_permissions() {
    let store = store_with_auth();
    let state = &store.state;
    let alice = store.identity("alice");
    assert_eq!(
        denial(state.check_lease_write(Some(&alice), &Leases, LeaseId(1))),
        None
    );
    assert_eq!(
        denial(state.check_lease_read(Some(&alice), &Leases, LeaseId(1))),
        Some(PermissionDenied)
    );
    assert_eq!(
        denial(state.check_lease_read(Some(&alice), &Leases, LeaseId(3))),
        None
    );
}

#[test]
fn corrupt_rows_are_an_error() {
    for (key, value) in [
        (&b"user/a"[..], &b"\xff"[..]),
        (b"role/a", b"\x08"),
        (b"user/\xff", b""),
        (b"revision", b"1"),
        (b"unknown", b""),
    ] {
        let row = (Bytes::from_static(key), Bytes::from_static(value));
        assert!(AuthState::load([row]).is_err(), "{key:?}");
    }
}
