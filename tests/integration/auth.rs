//! Users, roles and tokens. Sends the same requests to etcd 3.7.5 and to MetaStore: as root, as
//! users with and without permission, without a token, and with an invalid one.
//!
//! `METASTORE_TEST_SUBJECT=etcd` compares etcd with etcd.

#![allow(missing_docs, clippy::unwrap_used)]

mod lost_password;
mod matrix;
mod members;
mod session;
mod watches;

use std::collections::HashMap;
use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::certificates::{TestCa, client_config, request};
use metastore_tests::{Binary, Cluster, Member, MemberBuilder, eventually, scaled_timeout};
use session::Session;

use crate::support::start_members;

/// Timeout for operations that are normally quick.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Steps that take longer are logged.
const SLOW_STEP_THRESHOLD: Duration = Duration::from_secs(2);
/// Selects the minimum bcrypt cost, because the tests log in often.
const FAST_BCRYPT: &str = "--bcrypt-cost=4";
const PERMISSION_DENIED: &str = "PermissionDenied: etcdserver: permission denied";
const INVALID_TOKEN: &str = "Unauthenticated: etcdserver: invalid auth token";

/// The servers being compared. The first is etcd, the reference.
struct Stores {
    sessions: Vec<Session>,
    _members: Vec<Member>,
    _dir: Option<tempfile::TempDir>,
}

impl Stores {
    async fn start(flags: &[&str]) -> Self {
        let builders = [Binary::Etcd, server_under_test()].map(|binary| {
            let builder = MemberBuilder::new(binary).flag(FAST_BCRYPT);
            flags
                .iter()
                .fold(builder, |builder, flag| builder.flag(*flag))
        });
        let members = start_members(builders).await;
        Self {
            sessions: members
                .iter()
                .map(|member| Session::new(&member.endpoint()))
                .collect(),
            _members: members,
            _dir: None,
        }
    }

    /// Starts servers that require client certificates, with a client for each common name. In a
    /// script (see `session.rs`), the caller `cn-NAME` uses the certificate for NAME, and other
    /// callers use the certificate for `names[0]`.
    async fn start_with_certificates(names: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let issuer = TestCa::new("test CA");
        let ca = issuer.write(&dir.path().join("ca.pem"));
        let server = issuer.issue(dir.path(), "server", request("server"));

        let builders = [Binary::Etcd, server_under_test()].map(|binary| {
            MemberBuilder::new(binary)
                .flag(FAST_BCRYPT)
                .client_tls()
                .flag(format!("--cert-file={}", server.cert.display()))
                .flag(format!("--key-file={}", server.key.display()))
                .flag("--client-cert-auth")
                .flag(format!("--trusted-ca-file={}", ca.display()))
        });
        let members = start_members(builders).await;

        let configs: HashMap<String, _> = names
            .iter()
            .map(|name| {
                let pair = issuer.issue(dir.path(), &format!("cn-{name}"), request(name));
                let config = client_config(&[issuer.pem()], Some(&pair));
                ((*name).to_owned(), config)
            })
            .collect();

        let sessions = members.iter().map(|member| {
            let session = |name: &str| Session::tls(&member.address(), configs[name].clone());
            let mut first = session(names[0]);
            first.by_certificate = names
                .iter()
                .map(|name| ((*name).to_owned(), session(name)))
                .collect();
            first
        });
        Self {
            sessions: sessions.collect(),
            _members: members,
            _dir: Some(dir),
        }
    }

    /// Runs each `caller: command` line on all stores. The responses must match, and end with the
    /// text after `=>`, if any.
    async fn run(&mut self, script: &str) {
        let mut problems = String::new();
        for line in script.lines().map(str::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (line, suffix) = line.split_once(" => ").unwrap_or((line, ""));
            let started = std::time::Instant::now();
            let calls = self.sessions.iter_mut().map(|session| async move {
                let response =
                    tokio::time::timeout(scaled_timeout(TIMEOUT), session.run(line)).await;
                response.unwrap_or_else(|_| "no response".to_owned())
            });
            let responses = futures::future::join_all(calls).await;
            if started.elapsed() > SLOW_STEP_THRESHOLD {
                eprintln!("slow: {line}: {responses:?}");
            }
            if responses[0] != responses[1] || !responses[0].ends_with(suffix) {
                problems += &format!(
                    "{line}\n   etcd: {}\n   ours: {}\n",
                    responses[0], responses[1]
                );
            }
        }
        assert!(problems.is_empty(), "unexpected responses:\n{problems}");
    }
}

/// Enables auth with three users: root; alice, who can read `r`..`s`, write `w`..`x` and do both on
/// `b`..`c`; and bob, who has no permissions.
const AUTH_SETUP: &str = "
    none: user-add root rootpw
    none: user-grant root root
    none: user-add alice alicepw
    none: user-add bob bobpw
    none: role-add role
    none: role-grant role read r s
    none: role-grant role write w x
    none: role-grant role readwrite b c
    none: user-grant alice role
    none: put r1 v
    none: put b1 v
    none: put secret v
    none: enable
    none: login root rootpw
    none: login alice alicepw
    none: login bob bobpw
";

/// Runs [`AUTH_SETUP`] on one server.
async fn enable_auth(session: &mut Session) {
    for line in AUTH_SETUP.trim().lines() {
        session.run(line.trim()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn user_and_role_management_matches_etcd() {
    let mut stores = Stores::start(&[]).await;
    stores
        .run(
            "
            # No users, auth disabled.
            none: status
            none: enable
            none: disable
            none: login root rootpw
            none: user-get root
            none: user-list
            none: role-list
            none: user-delete root
            none: user-passwd root x
            none: user-grant root root
            none: user-revoke root root
            none: role-get root
            none: role-delete root
            none: role-grant role read a b
            none: role-revoke role a b
            bad: status
            bad: put a b

            # Users.
            none: user-add root rootpw
            none: user-add root rootpw
            none: user-add '' x
            none: user-add empty ''
            none: user-add-without-password certificate
            none: user-add long 0123456789012345678901234567890123456789012345678901234567890123456789012
            none: user-add long 012345678901234567890123456789012345678901234567890123456789012345678901
            none: status
            none: enable
            none: user-list
            none: user-get root
            none: user-grant root nothing
            none: user-grant nobody root
            none: user-grant root root
            none: user-grant root root
            none: user-get root
            none: status

            # Roles.
            none: role-add ''
            none: role-add b
            none: role-add a
            none: role-add a
            none: role-add root
            none: role-list
            none: role-get a
            none: role-get root

            none: role-grant a none
            none: role-grant nothing none
            none: role-grant nothing read k ''
            none: role-grant a read '' ''
            none: role-grant a read '' \\0
            none: role-grant a read k k
            none: role-grant a read k a
            none: role-grant a read k m
            none: role-grant a write c ''
            none: role-grant a readwrite k m
            none: role-grant a read k \\0
            none: role-grant a write k \\0
            none: role-grant a 7 x y
            none: role-get a
            none: status
            none: role-revoke a k \\0
            none: role-revoke a k \\0
            none: role-revoke a k ''
            none: role-get a

            none: user-add alice alicepw
            none: user-grant alice b
            none: user-grant alice a
            none: user-grant alice root
            none: user-get alice
            none: user-revoke alice root
            none: user-revoke alice root
            none: role-delete b
            none: user-get alice
            none: role-list
            none: status

            # Auth enabled.
            none: enable
            none: status
            none: enable
            none: user-list
            none: user-add x y
            none: role-list
            none: role-get a
            none: user-get alice
            none: login alice wrong
            none: login nobody wrong
            none: login certificate x
            none: login empty ''
            none: login long 012345678901234567890123456789012345678901234567890123456789012345678901
            none: login long 0123456789012345678901234567890123456789012345678901234567890123456789012
            none: login root rootpw
            none: login alice alicepw

            alice: enable
            alice: disable
            alice: status
            alice: user-list
            alice: role-list
            alice: user-get alice
            alice: user-get root
            alice: user-get nobody
            alice: role-get a
            alice: role-get root
            alice: role-get nothing
            alice: user-add x y
            alice: user-delete alice
            alice: user-passwd alice x
            alice: user-grant alice root
            alice: user-revoke alice a
            alice: role-add x
            alice: role-delete a
            alice: role-grant a read x y
            alice: role-revoke a c ''

            bad: user-get alice
            bad: status
            bad: enable

            root: enable
            root: user-delete root
            root: user-revoke root root
            root: role-delete root
            root: role-get root
            root: role-get nothing
            root: user-get nobody
            root: user-list
            root: role-list
            root: status
            root: user-delete nobody
            root: user-passwd nobody x
            root: user-passwd certificate x

            # A new password invalidates the user's tokens.
            alice: get c
            root: user-passwd alice new
            alice: get c
            none: login alice alicepw
            none: login alice new
            alice: get k l

            # An empty password locks the user out.
            root: user-passwd alice ''
            none: login alice ''
            none: login alice new
            root: user-passwd-hash alice !
            root: user-passwd-hash alice JDJhJDA0JDNZTWJ3N1l1T0hJdGFnRzd0VzlzL3VSbmZ3U2QyZVhHRTBaYm5qWGVvWk9oT2x3eFFUaDJx
            none: login alice x

            # Deleting a user invalidates their tokens.
            none: login empty ''
            empty: user-get empty
            root: user-delete empty
            empty: user-get empty
            none: login empty ''

            # Auth disabled.
            root: disable
            root: status
            none: disable
            none: user-list
            none: login root rootpw
            root: user-list
            none: role-delete root
            none: user-delete root
            none: enable
            none: status
            ",
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn role_changes_take_effect_immediately() {
    let mut stores = Stores::start(&[]).await;
    stores.run(AUTH_SETUP).await;
    stores
        .run(
            "
            alice: get r1
            root: role-revoke role r s
            alice: get r1
            root: role-grant role read r1 r5
            root: role-grant role read r5 s
            alice: get r1 s
            alice: get r s
            root: role-add more
            root: role-grant role read r ''
            root: role-grant more read r\\0 r1
            alice: get r s
            root: user-grant alice more
            alice: get r s
            root: user-revoke alice more
            alice: get r s
            root: role-delete role
            alice: get r1
            alice: put w1 v
            root: user-grant alice root
            alice: get secret
            alice: user-list
            root: user-delete alice
            alice: get r1
            alice: user-list
            root: user-add alice alicepw
            alice: get r1
            none: login alice alicepw
            alice: get r1
            root: status
            ",
        )
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_unused_token_expires() {
    let member = MemberBuilder::new(server_under_test())
        .flag(FAST_BCRYPT)
        .flag("--auth-token-ttl=3")
        .start()
        .await;
    let mut session = Session::new(&member.endpoint());
    enable_auth(&mut session).await;
    session.run("none: login used@root rootpw").await;
    // Keep using the token for longer than its TTL.
    let started = std::time::Instant::now();
    while started.elapsed() < Duration::from_secs(5) {
        assert_eq!(session.run("used@root: user-get bob").await, "ok roles []");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(session.run("alice: get r1").await, INVALID_TOKEN);
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_and_auth_changes_apply_on_all_members() {
    let mut cluster = Cluster::start_with(server_under_test(), 3, &[FAST_BCRYPT]).await;
    let mut first = Session::new(&cluster.members[0].endpoint());
    enable_auth(&mut first).await;
    for member in 0..3 {
        // A token issued by one member is immediately valid on all.
        let mut login = Session::new(&cluster.members[member].endpoint());
        let response = login.run("none: login alice alicepw").await;
        assert_eq!(response, "ok token");
        for other in &cluster.members {
            let mut session = Session::new(&other.endpoint());
            session.tokens.clone_from(&login.tokens);
            assert_eq!(session.run("alice: get r1").await, "ok [r1=v] 1");
            assert_eq!(
                session.run("alice: get-serializable secret").await,
                PERMISSION_DENIED
            );
        }
    }
    // A permission revoked through one member is revoked on all.
    assert_eq!(first.run("root: role-revoke role r s").await, "ok");
    let mut last = Session::new(&cluster.members[2].endpoint());
    last.tokens.clone_from(&first.tokens);
    assert_eq!(last.run("alice: get r1").await, PERMISSION_DENIED);
    assert_eq!(first.run("root: role-grant role read r s").await, "ok");

    // A restart loses only the tokens.
    cluster.members[1].kill();
    cluster.members[1].restart().await;
    let mut restarted = Session::new(&cluster.members[1].endpoint());
    restarted.tokens.clone_from(&first.tokens);
    assert_eq!(restarted.run("alice: get r1").await, INVALID_TOKEN);
    assert_eq!(restarted.run("none: login alice alicepw").await, "ok token");
    assert_eq!(restarted.run("alice: get r1").await, "ok [r1=v] 1");
    assert_eq!(restarted.run("alice: get secret").await, PERMISSION_DENIED);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_transfers_the_users() {
    let flags = [
        FAST_BCRYPT,
        "--snapshot-count=50",
        "--snapshot-catchup-entries=10",
    ];
    let mut cluster = Cluster::start_with(server_under_test(), 3, &flags).await;
    let leader = cluster.leader().await;
    let lagging = (leader + 1) % 3;
    let mut leader_session = Session::new(&cluster.members[leader].endpoint());

    // Create the users, then change them while one member is down, so that it gets the changes from
    // a snapshot.
    enable_auth(&mut leader_session).await;
    cluster.members[lagging].kill();

    leader_session.run("root: user-passwd alice new").await;
    leader_session.run("root: user-add carol carolpw").await;
    leader_session.run("root: user-grant carol role").await;
    for number in 0..200 {
        assert_eq!(
            leader_session.run(&format!("root: put b{number} v")).await,
            "ok"
        );
    }

    cluster.members[lagging].restart().await;
    let session = Session::new(&cluster.members[lagging].endpoint());
    let mut session = eventually("the member has caught up", TIMEOUT, || {
        let mut session = session.clone();
        async move {
            match session.run("none: login carol carolpw").await.as_str() {
                "ok token" => Ok(session),
                other => Err(other.to_owned()),
            }
        }
    })
    .await;

    assert_eq!(session.run("carol: get r1").await, "ok [r1=v] 1");
    assert_eq!(
        session.run("none: login alice alicepw").await,
        "InvalidArgument: etcdserver: authentication failed, invalid user ID or password"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_tokens_are_never_logged() {
    let member = MemberBuilder::new(server_under_test())
        .flag("--log-level=debug")
        .flag(FAST_BCRYPT)
        .start()
        .await;
    let mut session = Session::new(&member.endpoint());
    enable_auth(&mut session).await;

    session.run("none: login alice very-wrong-pw").await;
    session.run("bad: get r1").await;
    session.run("root: user-passwd alice very-new-pw").await;
    session.run("alice: get r1").await;

    let log = member.log();
    let mut secrets = vec![
        "rootpw",
        "alicepw",
        "bobpw",
        "very-wrong-pw",
        "very-new-pw",
        "$2a$",
    ];
    let tokens: Vec<String> = session.tokens.values().cloned().collect();
    // etcd logs every applied request, and an Authenticate request contains the new token.
    if server_under_test() == Binary::MetaStore {
        secrets.extend(tokens.iter().map(|token| token.split('.').next().unwrap()));
    }
    for secret in secrets {
        assert!(!log.contains(secret), "the log contains {secret}");
    }
    assert!(log.contains("added a user"), "{log}");
}

/// Writes a private key (or secret) for the signing method into `dir`, and returns its path.
fn write_key(dir: &std::path::Path, method: &str) -> String {
    use rsa::pkcs8::{EncodePrivateKey as _, LineEnding};
    use rsa::sha2::digest::common::getrandom::SysRng;

    let pem = match method {
        "PS256" | "RS384" => rsa::PrivateKey::new(&mut SysRng, 2048)
            .unwrap()
            .to_pkcs8_pem(LineEnding::LF)
            .unwrap()
            .to_string(),
        "ES256" => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem(),
        "ES384" => rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384)
            .unwrap()
            .serialize_pem(),
        "EdDSA" => rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519)
            .unwrap()
            .serialize_pem(),
        _ => String::from("secret"),
    };
    let path = dir.join(method);
    std::fs::write(&path, pem).unwrap();
    path.to_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn jwts_are_interchangeable_with_etcd() {
    let dir = tempfile::tempdir().unwrap();
    for method in ["PS256", "RS384", "ES256", "ES384", "EdDSA", "HS512"] {
        let key = write_key(dir.path(), method);
        let flag = format!("--auth-token=jwt,sign-method={method},priv-key={key},ttl=1h");
        let mut stores = Stores::start(&[&flag]).await;
        stores.run(AUTH_SETUP).await;

        // Each store accepts the other's tokens.
        let tokens: Vec<_> = stores
            .sessions
            .iter()
            .map(|session| session.tokens.clone())
            .collect();
        for (session, tokens) in stores.sessions.iter_mut().zip(tokens.iter().rev()) {
            session.tokens.clone_from(tokens);
        }

        stores
            .run(
                "
                root: user-list
                alice: get r1
                alice: get secret
                alice: put r1 v
                bearer-alice: put w1 v
                authorization-alice: watch r1 ''
                bad: get r1
                old: get r1
                # An auth change makes all tokens stale for key access, but not for administration.
                root: role-add other => ok
                root: user-list
                root: role-add another => ok
                alice: get r1 => auth store is old
                root: get r1 => auth store is old
                alice: watch r1 ''
                none: login alice alicepw => ok token
                alice: get r1
                # So does a password change: the JWT becomes stale, not invalid.
                root: user-passwd alice new => ok
                alice: get r1 => auth store is old
                none: login alice alicepw => invalid user ID or password
                none: login alice new => ok token
                alice: get r1
                root: disable
                alice: get secret
                ",
            )
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs external tools"]
async fn a_member_with_only_the_public_key_verifies_tokens() {
    let dir = tempfile::tempdir().unwrap();
    let private = write_key(dir.path(), "EdDSA");
    let public = dir.path().join("public");
    let key = rcgen::KeyPair::from_pem(&std::fs::read_to_string(&private).unwrap()).unwrap();
    std::fs::write(&public, key.public_key_pem()).unwrap();

    let verify_flag = format!(
        "--auth-token=jwt,sign-method=EdDSA,pub-key={}",
        public.display()
    );
    let sign_flag = format!("--auth-token=jwt,sign-method=EdDSA,priv-key={private}");
    let mut signing_stores = Stores::start(&[&sign_flag]).await;
    signing_stores.run(AUTH_SETUP).await;

    let mut verifying_stores = Stores::start(&[&verify_flag]).await;
    // Logins fail without a private key. Both servers must return the same error.
    verifying_stores.run(AUTH_SETUP).await;
    let tokens = signing_stores.sessions[0].tokens.clone();
    for session in &mut verifying_stores.sessions {
        session.tokens.clone_from(&tokens);
    }

    verifying_stores
        .run(
            "
            alice: get r1
            alice: get secret
            root: user-list
            ",
        )
        .await;
    assert_eq!(
        verifying_stores.sessions[1].run("alice: get r1").await,
        "ok [r1=v] 1"
    );
}
