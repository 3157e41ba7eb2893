//! Calls every RPC as every user, with each kind of identity: none, simple tokens, JWTs and client
//! certificates.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use super::{AUTH_SETUP, Stores, write_key};

/// Each RPC, and the commands that call it.
const RPCS: &[(&str, &[&str])] = &[
    ("Range", &["get", "get-serializable"]),
    ("RangeStream", &["stream"]),
    ("Put", &["put", "put-previous", "put-lease"]),
    ("DeleteRange", &["delete", "delete-previous"]),
    (
        "Txn",
        &[
            "txn-compare",
            "txn-get",
            "txn-put",
            "txn-delete",
            "txn-nested-get",
            "txn-nested-put",
            "txn-nested-compare",
            "txn-read-only-nested",
        ],
    ),
    ("Compact", &["compact"]),
    ("Watch", &["watch", "watch-from"]),
    ("LeaseGrant", &["lease-grant"]),
    ("LeaseRevoke", &["lease-revoke"]),
    ("LeaseKeepAlive", &["lease-keep-alive"]),
    ("LeaseTimeToLive", &["lease-ttl", "lease-ttl-keys"]),
    ("LeaseLeases", &["leases"]),
    ("MemberAdd", &["member-add"]),
    ("MemberRemove", &["member-remove"]),
    ("MemberUpdate", &["member-update"]),
    ("MemberPromote", &["member-promote"]),
    ("MemberList", &["member-list", "member-list-linearizable"]),
    ("Alarm", &["alarm-list", "alarm-disarm"]),
    ("Status", &["endpoint-status"]),
    ("Defragment", &["defragment"]),
    ("Hash", &["hash"]),
    ("HashKV", &["hash-kv"]),
    ("Snapshot", &["snapshot"]),
    ("MoveLeader", &["move-leader"]),
    ("Downgrade", &["downgrade-cancel"]),
    ("AuthEnable", &["enable"]),
    ("AuthDisable", &["disable"]),
    ("AuthStatus", &["status"]),
    ("Authenticate", &["login"]),
    ("UserAdd", &["user-add", "user-add-without-password"]),
    ("UserGet", &["user-get"]),
    ("UserList", &["user-list"]),
    ("UserDelete", &["user-delete"]),
    ("UserChangePassword", &["user-passwd"]),
    ("UserGrantRole", &["user-grant"]),
    ("UserRevokeRole", &["user-revoke"]),
    ("RoleAdd", &["role-add"]),
    ("RoleGet", &["role-get"]),
    ("RoleList", &["role-list"]),
    ("RoleDelete", &["role-delete"]),
    ("RoleGrantPermission", &["role-grant"]),
    ("RoleRevokePermission", &["role-revoke"]),
    ("Lock", &["lock"]),
    ("Unlock", &["unlock"]),
    ("Campaign", &["campaign"]),
    ("Proclaim", &["proclaim"]),
    ("Leader", &["leader"]),
    ("Observe", &["observe"]),
    ("Resign", &["resign"]),
];

/// KV and watch requests that every user sends.
const KV_COMMANDS: &[&str] = &[
    "get r1",
    "get r s",
    "get r t",
    "get r \\0",
    "get \\0 \\0",
    "get b1",
    "get secret",
    "get s r",
    "get r2 r1",
    "get b w",
    "get-serializable r1",
    "get-serializable secret",
    "stream r1",
    "stream r s",
    "stream secret",
    "stream a z",
    "put w1 v",
    "put b1 v",
    "put r1 v",
    "put '' v",
    "put-previous w1 v",
    "put-previous b1 v",
    "put-lease w1 404",
    "delete w1 ''",
    "delete w x",
    "delete w y",
    "delete w \\0",
    "delete-previous w x",
    "delete-previous b c",
    "delete secret ''",
    "txn-compare r1",
    "txn-compare w1",
    "txn-compare secret",
    "txn-get r1 b1",
    "txn-get r1 secret",
    "txn-get secret r1",
    "txn-put w1 w2",
    "txn-put w1 r1",
    "txn-put r1 w1",
    "txn-delete w x",
    "txn-delete a b",
    "txn-nested-get r1",
    "txn-nested-get secret",
    "txn-nested-put w1",
    "txn-nested-put secret",
    "txn-nested-compare secret",
    "txn-read-only-nested secret",
    "compact 3",
    "watch r1 ''",
    "watch r s",
    "watch r \\0",
    "watch '' ''",
    "watch '' \\0",
    "watch secret ''",
    "watch-from r1 -1",
    "watch-from secret -1",
    "health",
];

/// Cluster and maintenance requests that every user sends.
const CLUSTER_COMMANDS: &[&str] = &[
    "member-list",
    "member-list-linearizable",
    "member-add nonsense",
    "member-remove 404",
    "member-update 404",
    "member-promote 404",
    "endpoint-status",
    "alarm-list",
    "alarm-disarm",
    "hash",
    "hash-kv",
    "move-leader 404",
    "defragment",
    "snapshot",
    "downgrade-cancel",
];

/// User and role requests that every user sends. If all succeed, the users and roles end up
/// unchanged.
const AUTH_COMMANDS: &[&str] = &[
    "enable",
    "status",
    "user-add tmp tmppw",
    "user-add-without-password tmp2",
    "user-get tmp",
    "user-get alice",
    "user-get root",
    "user-list",
    "user-passwd tmp x",
    "user-grant tmp role",
    "user-revoke tmp role",
    "user-delete tmp",
    "user-delete tmp2",
    "role-add tmprole",
    "role-get tmprole",
    "role-get role",
    "role-get root",
    "role-list",
    "role-grant tmprole read a b",
    "role-revoke tmprole a b",
    "role-delete tmprole",
];

fn kv_script(users: &[&str]) -> String {
    let mut script = String::new();
    for caller in users {
        for command in KV_COMMANDS {
            let _ = writeln!(script, "{caller}: {command}");
        }
    }
    script
}

fn lease_and_cluster_script(users: &[&str], root: &str) -> String {
    let mut script = String::new();
    for (number, caller) in users.iter().enumerate() {
        let id = 1000 + number * 10;
        for (offset, key) in ["w1", "b1", "secret"].into_iter().enumerate() {
            let lease = id + 1 + offset;
            let _ = writeln!(script, "{root}: lease-grant {lease} 100");
            let _ = writeln!(script, "{root}: put-lease {key} {lease}");
        }

        for command in [
            format!("lease-grant {} 100", id + 4),
            format!("lease-grant {} 10000000000", id + 5),
            format!("lease-grant {} 100", id + 1),
        ] {
            let _ = writeln!(script, "{caller}: {command}");
        }

        let leases = [id + 1, id + 2, id + 3, id + 4, 404];
        for lease in leases {
            for command in [
                format!("lease-ttl {lease}"),
                format!("lease-ttl-keys {lease}"),
                format!("lease-keep-alive {lease}"),
                format!("put-lease w2 {lease}"),
                format!("put-lease secret2 {lease}"),
            ] {
                let _ = writeln!(script, "{caller}: {command}");
            }
        }

        let _ = writeln!(script, "{caller}: leases");
        for lease in [leases[2], leases[1], leases[0], leases[3], leases[4]] {
            let _ = writeln!(script, "{caller}: lease-revoke {lease}");
        }

        for command in CLUSTER_COMMANDS {
            let _ = writeln!(script, "{caller}: {command}");
        }
    }
    script
}

/// Locks and elections under prefixes where alice has full (`b…`), write (`w…`), read (`r…`) or no
/// (`s…`) access.
fn lock_script(users: &[&str], root: &str) -> String {
    let mut script = String::new();
    for (number, caller) in users.iter().enumerate() {
        let id = 2000 + number * 10;
        for (offset, letter) in ["b", "w", "r", "s"].into_iter().enumerate() {
            let lease = id + offset;
            let name = format!("{letter}{number}");
            let _ = writeln!(script, "{root}: lease-grant {lease} 100");
            for command in [
                format!("lock {name}lock {lease}"),
                format!("lock {name}lock {lease}"),
                format!("lock {name}unknown 404"),
                format!("lock {name}own 0"),
                format!("unlock {name}lock/{lease:x}"),
                format!("unlock {name}nothing"),
                format!("leader {name}election"),
                format!("campaign {name}election {lease}"),
                format!("campaign {name}unknown 404"),
                format!("proclaim {name}election"),
                format!("leader {name}election"),
                format!("observe {name}election"),
                format!("resign {name}election"),
                format!("leader {name}election"),
            ] {
                // Only root calls Observe. If a user's campaign was denied, the election has no
                // leader, and Observe would block forever.
                if !command.starts_with("observe") || *caller == root {
                    let _ = writeln!(script, "{caller}: {command}");
                }
            }
        }

        // Also send the caller's requests to elections that root has won.
        let _ = writeln!(script, "{root}: lease-grant {} 100", id + 9);
        for name in ["b", "s"] {
            let name = format!("{name}{number}other");
            let _ = writeln!(script, "{root}: campaign {name} {}", id + 9);
            for command in ["leader", "observe", "proclaim"] {
                let _ = writeln!(script, "{caller}: {command} {name}");
            }
            let _ = writeln!(script, "{root}: resign {name}");
        }
    }
    script
}

/// Builds the script of user and role commands. Inserts the script line `login` before each of
/// `root`'s commands, because auth changes make JWTs stale.
fn auth_script(users: &[&str], root: &str, login: &str) -> String {
    let mut script = String::new();
    for caller in users {
        for command in AUTH_COMMANDS {
            if *caller == root {
                let _ = writeln!(script, "{login}");
            }
            let _ = writeln!(script, "{caller}: {command}");
        }
        if *caller != root {
            let _ = writeln!(script, "{caller}: disable");
        }
    }
    for command in ["login root wrong", "login nobody pw", "login '' ''"] {
        let _ = writeln!(script, "{}: {command}", users[0]);
    }
    let _ = write!(
        script,
        "{login}\n{root}: disable\nnone: status\nnone: get secret\nbad: get secret\n"
    );
    script
}

#[test]
fn the_matrix_covers_every_rpc() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proto/etcd");
    let mut expected = BTreeSet::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap();
        let calls = text.lines().filter_map(|line| {
            let (name, _) = line.trim().strip_prefix("rpc ")?.split_once('(')?;
            Some(name.to_owned())
        });
        expected.extend(calls);
    }

    let covered: BTreeSet<String> = RPCS.iter().map(|(call, _)| (*call).to_owned()).collect();
    assert_eq!(
        covered, expected,
        "RPCs in the matrix (left) and in the API (right)"
    );

    let script = [
        kv_script(&["root"]),
        lease_and_cluster_script(&["root"], "root"),
        lock_script(&["root"], "root"),
        auth_script(&["root", "alice"], "root", "none: login root rootpw"),
    ]
    .concat();
    let commands: BTreeSet<&str> = script
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .collect();
    for (call, rpc_commands) in RPCS {
        assert!(
            rpc_commands
                .iter()
                .any(|command| commands.contains(command)),
            "no script calls {call}"
        );
    }
}

/// Calls every RPC as every user.
pub async fn call_all_rpcs(stores: &mut Stores, users: &[&str], root: &str, login: &str) {
    stores.run(&kv_script(users)).await;
    stores.run(&lease_and_cluster_script(users, root)).await;
    stores.run(&lock_script(users, root)).await;
    stores.run(&auth_script(users, root, login)).await;
}

/// Adds root, alice, bob and carol, and logs them in. Then deletes carol, to test the token of a
/// deleted user.
async fn add_users(stores: &mut Stores) {
    stores
        .run(
            "
            none: user-add carol carolpw
            none: user-grant carol role
            ",
        )
        .await;
    stores.run(AUTH_SETUP).await;
    stores
        .run(
            "
            none: user-grant carol role
            root: user-grant carol role
            none: login root rootpw
            none: login carol carolpw
            root: user-delete carol
            none: login root rootpw
            none: login alice alicepw
            none: login bob bobpw
            ",
        )
        .await;
}

const ALL_USERS: &[&str] = &[
    "root",
    "alice",
    "bob",
    "carol",
    "none",
    "bad",
    "old",
    "bearer-alice",
    "authorization-alice",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn everything_is_allowed_while_auth_is_disabled() {
    let mut stores = Stores::start(&[]).await;
    stores
        .run("none: put r1 v\nnone: put b1 v\nnone: put secret v\nnone: role-add role")
        .await;
    call_all_rpcs(&mut stores, &["none", "bad", "old"], "none", "none: status").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn simple_token_authorization_matches_etcd() {
    let mut stores = Stores::start(&[]).await;
    run_with_simple_tokens(&mut stores).await;
}

/// Calls every RPC as every user, with simple tokens.
pub async fn run_with_simple_tokens(stores: &mut Stores) {
    add_users(stores).await;
    call_all_rpcs(stores, ALL_USERS, "root", "none: login root rootpw").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn jwt_authorization_matches_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let key = write_key(dir.path(), "ES256");
    let flag = format!("--auth-token=jwt,sign-method=ES256,priv-key={key},ttl=1h");
    let mut stores = Stores::start(&[&flag]).await;
    add_users(&mut stores).await;
    call_all_rpcs(&mut stores, ALL_USERS, "root", "none: login root rootpw").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn certificate_authorization_matches_etcd() {
    let mut stores = Stores::start_with_certificates(&["root", "alice", "bob", "eve", ""]).await;
    stores.run(AUTH_SETUP).await;
    let users = [
        "cn-root",
        "cn-alice",
        "cn-bob",
        // An unknown user, and a certificate without a common name.
        "cn-eve",
        "cn-",
        // A token takes precedence over the certificate, even if the token is invalid.
        "cn-bob/root",
        "cn-root/bob",
        "cn-root/bad",
        "cn-eve/alice",
    ];
    let login = "cn-eve: status";
    call_all_rpcs(&mut stores, &users, "cn-root", login).await;
}
