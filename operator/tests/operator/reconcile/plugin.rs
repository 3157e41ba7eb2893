//! Tests the `kubectl metastore` plugin against the operator.

use std::process::Stdio;

use tokio::process::Command;

use super::lifecycle::three_member_cluster;
use super::*;

/// A cloud credential in the plugin's environment.
const LOCAL_TOKEN: &str = "token-of-the-administrator";

/// Runs `kubectl metastore` and returns its stdout. The operator keeps reconciling until the
/// command exits.
async fn plugin(harness: &Harness, arguments: &[&str]) -> String {
    plugin_with_input(harness, arguments, "").await.unwrap()
}

/// Like [`plugin`], but with `input` on stdin. Returns `None` if the command fails.
pub(super) async fn plugin_with_input(
    harness: &Harness,
    arguments: &[&str],
    input: &str,
) -> Option<String> {
    let output = run_plugin(harness, arguments, input).await;
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    output
        .status
        .success()
        .then(|| String::from_utf8(output.stdout).unwrap())
}

async fn run_plugin(harness: &Harness, arguments: &[&str], input: &str) -> std::process::Output {
    let dir = tempfile::tempdir().unwrap();
    let config = harness.write_kubeconfig(dir.path());
    let file = dir.path().join("input");
    std::fs::write(&file, input).unwrap();
    // This kubectl only prints its arguments.
    std::os::unix::fs::symlink("/bin/echo", dir.path().join("kubectl")).unwrap();

    let child = Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"))
        .env("PATH", dir.path())
        .env("KUBECONFIG", &config)
        .env("AZURE_STORAGE_TOKEN", LOCAL_TOKEN)
        .args(arguments)
        .stdin(std::fs::File::open(file).unwrap())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let output = child.wait_with_output();
    tokio::pin!(output);
    loop {
        tokio::select! {
            biased;
            output = &mut output => return output.unwrap(),
            has_completed = harness.pass() => assert!(has_completed),
        }
    }
}

#[tokio::test]
async fn a_closed_pipe_ends_the_plugin_quietly() {
    let harness = three_member_cluster().await;
    let dir = tempfile::tempdir().unwrap();
    let (_, closed) = std::io::pipe().unwrap();
    let child = Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"))
        .env("KUBECONFIG", harness.write_kubeconfig(dir.path()))
        .args(["status", "c"])
        .stdout(closed)
        .stderr(Stdio::piped())
        .spawn();
    let output = child.unwrap().wait_with_output().await.unwrap();
    assert!(!String::from_utf8_lossy(&output.stderr).contains("panicked"));
    assert_eq!(output.status.code(), Some(141), "{output:?}");
}

#[tokio::test]
async fn restart_rolls_each_member_once_and_the_leader_last() {
    let harness = three_member_cluster().await;
    let leader_restart = {
        let state = &harness.world().state;
        let mut members = state.members.iter();
        let leader = members.find(|member| member.id == state.leader).unwrap();
        format!("PATCH statefulsets/{}", leader.name)
    };
    harness.server.changes.lock().clear();
    let text = plugin(&harness, &["restart", "c", "--wait"]).await;
    assert!(text.ends_with("is available: 3/3 ready\n"), "{text}");
    let changes = harness.server.changes.lock().clone();
    let restarts = changes.iter();
    let restarts = restarts.filter(|change| change.starts_with("PATCH statefulsets/"));
    let patches: Vec<_> = restarts.collect();
    // One patch restarts a member, and the next pins it again.
    let restarts: Vec<_> = patches.chunk_by(|a, b| a == b).collect();
    assert_eq!(restarts.len(), 3, "{changes:#?}");
    assert!(restarts.iter().all(|it| it.len() <= 2), "{changes:#?}");
    assert_eq!(restarts[2][0], &leader_restart, "{changes:#?}");
    let is_transfer = |change: &String| change.starts_with("MoveLeader");
    assert!(changes.iter().any(is_transfer), "{changes:#?}");
}

#[tokio::test]
async fn the_plugin_shows_nodes_and_zones() {
    let harness = three_member_cluster().await;
    let leader = harness.status()["leader"].as_str().unwrap().to_owned();
    let node =
        json!({"metadata": {"name": "n1", "labels": {"topology.kubernetes.io/zone": "west"}}});
    harness.insert("nodes/n1", node);
    harness.world().object_mut(&format!("pods/{leader}-0"))["spec"]["nodeName"] = json!("n1");
    harness.pass().await;
    let text = plugin(&harness, &["status", "c"]).await;
    let row = text.lines().find(|line| line.starts_with(&leader)).unwrap();
    assert_eq!(
        row.split_whitespace().collect::<Vec<_>>()[2..5],
        ["Ready", "n1", "west"],
        "{text}"
    );
}

#[tokio::test]
async fn restore_under_another_name_warns_about_provided_certificates() {
    let provided = json!({"secrets": {"server": "s", "peer": "p", "client": "c"}});
    let managed = json!({"operatorCA": {}});
    for (issuer, to, warns) in [
        (&provided, "new", true),
        (&provided, "old", false),
        (&managed, "new", false),
    ] {
        let harness = three_member_cluster().await;
        let name = names::identity("old");
        let data = json!({"goodSpec": json!({"tls": {"issuer": issuer}}).to_string()});
        harness.insert(
            &format!("configmaps/{name}"),
            json!({"metadata": {"name": name}, "data": data}),
        );
        harness.insert("metastorebackups/b", backup_object("b", "old"));
        let output = run_plugin(&harness, &["restore", "b", "--to", to], "").await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_eq!(stderr.contains("tls.issuer.secrets"), warns, "{stderr}");
    }
}

#[tokio::test]
async fn local_credentials_go_only_to_an_endpoint_that_the_user_has_typed() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = std::sync::mpsc::channel();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::with_capacity(8192);
            stream.read_buf(&mut request).await.unwrap();
            sender.send(String::from_utf8(request).unwrap()).unwrap();
            stream
                .write_all(b"HTTP/1.0 403 Forbidden\r\n\r\n")
                .await
                .unwrap();
        }
    });

    let harness = three_member_cluster().await;
    let data = json!({"AZURE_STORAGE_ACCOUNT_KEY": k8s_openapi::ByteString(b"a2V5".to_vec())});
    harness.insert(
        "secrets/key",
        json!({"metadata": {"name": "key"}, "data": data}),
    );
    for (secret, flags, sends_token) in [
        (None, &[][..], None),
        (Some(json!({"name": "key"})), &[], Some(false)),
        (None, &["--endpoint", &endpoint], Some(true)),
    ] {
        let spec = json!({"azure": {
            "account": "a", "container": "c", "endpoint": endpoint, "credentialsSecretRef": secret,
        }});
        harness.insert(
            "metastorebackupstores/tenant",
            store_object("tenant", &spec),
        );

        let output = run_plugin(&harness, &[&["backups", "tenant"], flags].concat(), "").await;
        let has_token = requests.try_iter().map(|it| it.contains(LOCAL_TOKEN)).max();
        assert_eq!(has_token, sends_token, "{output:?}");
    }
}

/// If the plugin ignored `--context` and used the current context, it could restart or restore the
/// wrong cluster.
#[test]
fn plugin_forwards_connection_flags_and_rejects_unknown_commands() {
    let directory = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink("/bin/echo", directory.path().join("kubectl")).unwrap();
    let context =
        |name| json!({"name": name, "context": {"cluster": "a", "user": "a", "namespace": name}});
    let config = json!({
        "current-context": "current",
        "contexts": [context("current"), context("other")],
        "clusters": [{"name": "a", "cluster": {"server": "http://127.0.0.1:1"}}],
        "users": [{"name": "a", "user": {}}],
    });
    std::fs::write(directory.path().join("file"), config.to_string()).unwrap();

    let run = |arguments: &str| {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"));
        command
            .args(arguments.split(' '))
            .current_dir(&directory)
            .env("PATH", directory.path());
        let output = command.output().unwrap();
        output
            .status
            .success()
            .then(|| String::from_utf8(output.stdout).unwrap())
    };

    assert_eq!(
        run("status -A -o yaml --kubeconfig file --context other --as eve").unwrap(),
        "--kubeconfig=file --context=other --as=eve get metastoreclusters --namespace other --output yaml --all-namespaces\n"
    );
    assert_eq!(
        run("status -o yaml --kubeconfig file --context missing"),
        None
    );
    assert_eq!(run("stauts --kubeconfig file"), None);
    assert_eq!(
        run("--version").unwrap(),
        format!("kubectl-metastore {}\n", env!("CARGO_PKG_VERSION"))
    );
}

#[tokio::test]
async fn plugin_chooses_its_proxy_as_kubectl_does() {
    let harness = Harness::new(Server::default()).await;
    let (_, port) = harness.url.rsplit_once(':').unwrap();
    let requests = Arc::new(AtomicU64::new(0));
    let counter = requests.clone();
    let refuse = move || async move {
        counter.fetch_add(1, Ordering::Relaxed);
        StatusCode::FORBIDDEN
    };
    let proxy = crate::spawn_server(axum::Router::new().fallback(refuse)).await;

    // 0.0.0.0 reaches this machine, but is not a loopback address.
    for (server, no_proxy, proxy_url, is_proxied) in [
        ("http://0.0.0.0", "", "", true),
        ("https://0.0.0.0", "", "", true),
        ("http://0.0.0.0", "127.0.0.1", "", true),
        ("http://0.0.0.0", "0.0.0.0:1", "", true),
        ("http://0.0.0.0", "0.0.0.0,127.0.0.1", &*proxy, true),
        ("http://0.0.0.0", "example.com,0.0.0.0", "", false),
        ("http://0.0.0.0", &*format!("0.0.0.0:{port}"), "", false),
        ("http://0.0.0.0", "0.0.0.0/8", "", false),
        ("http://0.0.0.0", "*", "", false),
        ("http://127.0.0.1", "", "", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = harness.write_kubeconfig(dir.path());
        let mut config: Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        config["clusters"][0]["cluster"] =
            json!({"server": format!("{server}:{port}"), "proxy-url": proxy_url});
        std::fs::write(&path, config.to_string()).unwrap();

        let output = Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"))
            .arg("status")
            .env_clear()
            .env("KUBECONFIG", path)
            .envs([("HTTP_PROXY", &*proxy), ("HTTPS_PROXY", &*proxy)])
            .env("NO_PROXY", no_proxy)
            .output();
        let output = output.await.unwrap();
        assert_eq!(
            (
                requests.swap(0, Ordering::Relaxed) > 0,
                output.status.success()
            ),
            (is_proxied, !is_proxied),
            "{server} with NO_PROXY={no_proxy}: {output:?}"
        );
    }
}

/// The new cluster would serve the old volumes, and look restored.
#[tokio::test]
async fn restore_refuses_a_name_whose_volumes_are_left() {
    let harness = three_member_cluster().await;
    harness.insert("metastorebackups/b", backup_object("b", "c"));
    let metadata = json!({"name": "left", "labels": {(names::CLUSTER_LABEL): "old"}});
    harness.insert(
        "persistentvolumeclaims/left",
        json!({"metadata": metadata, "spec": {"resources": {"requests": {"storage": "1Gi"}}}}),
    );

    let output = run_plugin(&harness, &["restore", "b", "--to", "old"], "").await;
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("still exists"),
        "{output:?}"
    );
    assert!(harness.get("metastoreclusters/old").is_null());
}

#[tokio::test]
async fn copy_of_an_open_cluster_is_open_only_on_request() {
    let harness = three_member_cluster().await;
    harness.insert("metastorebackups/b", backup_object("b", "c"));
    let access = |name: &str| {
        let copy = harness.get(&format!("metastoreclusters/{name}"));
        let copy: MetaStoreCluster = serde_json::from_value(copy).unwrap();
        let access = copy.access();
        (access.auth_enabled, access.client_tls_mode.is_encrypted())
    };

    let output = run_plugin(&harness, &["restore", "b", "--to", "closed"], "").await;
    assert_eq!(access("closed"), (true, true));

    let stderr = String::from_utf8(output.stderr).unwrap();
    let advice = stderr.split('\'').nth(1).unwrap();
    plugin(
        &harness,
        &["restore", "b", "--to", "open", "--spec", advice],
    )
    .await;
    assert_eq!(access("open"), (false, false));
}

/// The default volumes may be too small, and the default CA is not the one that clients trust.
#[tokio::test]
async fn restore_of_a_deleted_cluster_does_not_guess_its_settings() {
    let harness = Harness::new(Server::default()).await;
    harness.insert("metastorebackups/b", backup_object("b", "deleted"));
    let output = run_plugin(&harness, &["restore", "b", "--to", "new"], "").await;
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("--spec"),
        "{output:?}"
    );
    assert!(harness.get("metastoreclusters/new").is_null());

    plugin(
        &harness,
        &[
            "restore",
            "b",
            "--to",
            "new",
            "--spec",
            r#"{"replicas": 1}"#,
        ],
    )
    .await;
    assert_eq!(harness.get("metastoreclusters/new")["spec"]["replicas"], 1);
}

#[tokio::test]
async fn undo_of_a_kubernetes_object_names_the_alternatives() {
    let harness = Harness::new(Server::default()).await;
    let output = run_plugin(&harness, &["undo", "c", "namespace/shop", "--yes"], "").await;

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success());
    assert!(
        stderr.contains("kubectl metastore show") && stderr.contains("point-in-time recovery"),
        "{stderr}"
    );
    assert_eq!(harness.paths("metastoretasks"), [""; 0]);
}

/// Runs `kubectl metastore shell`, and returns the target of its port forward and the endpoint that
/// the command gets. The operator does not run, so the cluster's status does not change.
async fn shell_connection(harness: &Harness) -> (String, String) {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = tempfile::tempdir().unwrap();
    let kubectl = dir.path().join("kubectl");
    let script = "#!/bin/sh\nprintf %s \"$4\" >&2\necho 'Forwarding from 127.0.0.1:1 -> 2379'\n";
    std::fs::write(&kubectl, script).unwrap();
    std::fs::set_permissions(&kubectl, std::fs::Permissions::from_mode(0o700)).unwrap();

    let print_endpoint = r#"printf %s "$ETCDCTL_ENDPOINTS""#;
    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"))
        .env("PATH", dir.path())
        .env("KUBECONFIG", harness.write_kubeconfig(dir.path()))
        .args(["shell", "c", "--", "/bin/sh", "-c", print_endpoint])
        .output();
    let output = output.await.unwrap();
    assert!(output.status.success(), "{output:?}");

    let text = |bytes| String::from_utf8(bytes).unwrap();
    (text(output.stderr), text(output.stdout))
}

/// Commands such as `cutover` must reach the leader, and only one port is forwarded.
#[tokio::test]
async fn shell_connects_to_the_leader_if_its_pod_is_serving() {
    let harness = three_member_cluster().await;
    let pod = names::pod(harness.status()["leader"].as_str().unwrap());
    assert_eq!(shell_connection(&harness).await.0, format!("pod/{pod}"));

    // The status may be stale, for example because the operator is down.
    let path = format!("pods/{pod}");
    let serving = harness.get(&path);
    for change in [
        json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}}),
        json!({"metadata": {"deletionTimestamp": "2027-01-01T00:00:00Z"}}),
        json!({"metadata": {"labels": {(names::SERVING_LABEL): null}}}),
    ] {
        let mut changed = serving.clone();
        merge(&mut changed, change.clone());
        *harness.world().object_mut(&path) = changed;
        assert_eq!(shell_connection(&harness).await.0, "service/c", "{change}");
    }

    harness.world().objects.remove(&path);
    assert_eq!(shell_connection(&harness).await.0, "service/c");
}

/// While TLS is being enabled, the spec is ahead of the members.
#[tokio::test]
async fn shell_uses_tls_only_once_the_status_has_a_tls_endpoint() {
    let harness = three_member_cluster().await;
    harness.world().object_mut("metastoreclusters/c")["status"]["access"]["clientTLSMode"] =
        json!("Permissive");
    let name = names::client_secret("c");
    let data = json!({"ca.crt": "eA==", "tls.crt": "eA==", "tls.key": "eA=="});
    harness.insert(
        &format!("secrets/{name}"),
        json!({"metadata": {"name": name}, "data": data}),
    );

    for scheme in ["http", "https"] {
        harness.world().object_mut("metastoreclusters/c")["status"]["endpoint"] =
            json!(format!("{scheme}://c.n.svc:2379"));
        let (_, endpoint) = shell_connection(&harness).await;
        assert_eq!(endpoint, format!("{scheme}://localhost:1"));
    }
}

#[tokio::test]
async fn copy_under_another_name_does_not_take_over_the_address() {
    for (to, inherits) in [("new", false), ("old", true)] {
        let harness = three_member_cluster().await;
        let service = json!({"type": "LoadBalancer", "annotations": {"hostname": "prod.example"}});
        let spec = json!({"service": service, "pods": {"labels": {"app": "etcd"}}});
        let name = names::identity("old");
        harness.insert(
            &format!("configmaps/{name}"),
            json!({"metadata": {"name": name}, "data": {"goodSpec": spec.to_string()}}),
        );
        harness.insert("metastorebackups/b", backup_object("b", "old"));

        let output = run_plugin(&harness, &["restore", "b", "--to", to], "").await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        assert_ne!(stderr.contains("spec.pods.labels"), inherits, "{stderr}");
        let copy = harness.get(&format!("metastoreclusters/{to}"));
        assert_eq!(is_superset(&copy["spec"]["service"], &service), inherits);
    }
}

#[tokio::test]
async fn no_task_is_created_for_a_mistyped_cluster() {
    let harness = three_member_cluster().await;
    assert_eq!(
        plugin_with_input(&harness, &["defrag", "typo"], "").await,
        None
    );
    assert_eq!(harness.paths("metastoretasks"), [""; 0]);
}
