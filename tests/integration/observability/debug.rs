//! `/debug/vars`, `/debug/pprof/` and log rotation.

use metastore_tests::{Binary, Member, MemberBuilder, http};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn debug_vars_and_profiles_are_served() {
    let member = MemberBuilder::new(Binary::MetaStore)
        .flag("--enable-pprof")
        .flag("--discovery-password=hidden")
        .flag("--discovery-user")
        .flag("name:hidden")
        .start()
        .await;
    for path in ["/debug/vars", "/debug/pprof/cmdline"] {
        let body = http::get(&member.address(), path).text();
        assert!(body.contains("--discovery-password"), "{body}");
        assert!(!body.contains("hidden"), "{body}");
    }
    let response = http::get(&member.address(), "/debug/vars");
    assert_eq!(response.status, 200);
    let variables: serde_json::Value = serde_json::from_slice(&response.body).expect("valid JSON");
    assert_eq!(variables["raft.status"]["raftState"], "StateLeader");
    assert!(variables["file_descriptor_limit"].as_u64() > Some(0));
    let post_response = http::request(&member.address(), "POST", "/debug/vars", "");
    assert_eq!(
        (post_response.status, post_response.header("allow")),
        (405, Some("GET"))
    );

    let index = http::get(&member.address(), "/debug/pprof/");
    assert!(index.text().contains("profile"), "{}", index.text());
    let profile = http::get(&member.address(), "/debug/pprof/profile?seconds=1");
    assert_eq!(profile.status, 200, "{}", profile.text());
    // The profile's string table names the sample unit.
    assert!(profile.text().contains("nanoseconds"));
    // The heap profile already has samples from startup. Keep the member allocating, so that it
    // takes new samples while it symbolizes the profile.
    let client = member.client();
    let load = tokio::spawn(async move {
        loop {
            client.put("k", vec![0; 100_000]).await.unwrap();
        }
    });
    for (name, sample_type) in [("heap", "inuse_space"), ("allocs", "alloc_space")] {
        let heap = http::get(&member.address(), &format!("/debug/pprof/{name}"));
        assert_eq!(heap.status, 200, "{}", heap.text());
        assert!(heap.text().contains(sample_type), "{}", heap.text());
        assert!(heap.text().contains("metastore_"), "{}", heap.text());
    }
    load.abort();
    for (path, status) in [
        ("/debug/pprof/goroutine", 501),
        ("/debug/pprof/nonsense", 404),
    ] {
        assert_eq!(http::get(&member.address(), path).status, status, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pprof_is_disabled_by_default() {
    let member = Member::start(Binary::MetaStore).await;
    let response = http::get(&member.address(), "/debug/pprof/profile?seconds=1");
    assert_eq!(response.status, 404);
    assert_eq!(http::get(&member.address(), "/debug/vars").status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_rotation_flags_are_applied_and_validated() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("logs").join("server.log");
    let member = MemberBuilder::new(Binary::MetaStore)
        .flag(format!("--log-outputs={},stderr", path.display()))
        .flag("--enable-log-rotation")
        .flag("--log-rotation-config-json={\"maxsize\": 1, \"maxbackups\": 2}")
        .start()
        .await;
    let log = std::fs::read_to_string(&path).unwrap();
    assert!(log.contains("ready to serve client requests"), "{log}");
    drop(member);

    for flags in [
        vec!["--enable-log-rotation"],
        vec![
            "--enable-log-rotation",
            "--log-outputs=a.log",
            "--log-rotation-config-json={\"maxsize\": true}",
        ],
    ] {
        let builder = flags
            .iter()
            .fold(MemberBuilder::new(Binary::MetaStore), |builder, flag| {
                builder.flag(*flag)
            });
        let (status, log) = builder.run_until_exit().await;
        assert!(!status.success(), "{flags:?}");
        assert!(
            log.contains("log-rotate-config-json") || log.contains("rotation"),
            "{log}"
        );
    }
}
