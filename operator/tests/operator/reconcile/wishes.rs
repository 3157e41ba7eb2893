//! Requests of owners that the operator follows once, or for a while.

use std::process::Stdio;

use tokio::process::Command;

use super::lives::grown;
use super::*;

/// Runs `kubectl metastore`, and passes until it has ended. Returns its output.
async fn plugin(stage: &Stage, arguments: &[&str]) -> String {
    plugin_with_input(stage, arguments, "").await.unwrap()
}

/// As [`plugin`], with a text on its standard input. `None`: it has failed.
pub(super) async fn plugin_with_input(
    stage: &Stage,
    arguments: &[&str],
    input: &str,
) -> Option<String> {
    let folder = tempfile::tempdir().unwrap();
    let config = folder.path().join("config");
    let text = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a", "namespace": "n"}}],
        "clusters": [{"name": "a", "cluster": {"server": stage.url}}],
        "users": [{"name": "a", "user": {}}],
    });
    std::fs::write(&config, text.to_string()).unwrap();
    let file = folder.path().join("input");
    std::fs::write(&file, input).unwrap();
    let program = Command::new(env!("CARGO_BIN_EXE_kubectl-metastore"))
        .env("KUBECONFIG", &config)
        .args(arguments)
        .stdin(std::fs::File::open(file).unwrap())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let output = program.wait_with_output();
    tokio::pin!(output);
    loop {
        tokio::select! {
            biased;
            output = &mut output => {
                let output = output.unwrap();
                return output.status.success().then(|| String::from_utf8(output.stdout).unwrap());
            }
            alive = stage.pass() => assert!(alive),
        }
    }
}

#[tokio::test]
async fn all_members_restart_once_on_request_and_the_leader_last() {
    let stage = grown().await;
    let leader = {
        let facts = &stage.server.world.lock().facts;
        let mut list = facts.list.iter();
        let leader = list.find(|member| member.id == facts.leader).unwrap();
        format!("PATCH statefulsets/{}", leader.name)
    };
    stage.server.changes.lock().clear();
    let text = plugin(&stage, &["restart", "c", "--wait"]).await;
    assert!(text.ends_with("serves: 3/3 ready\n"), "{text}");
    let changes = stage.server.changes.lock().clone();
    let restarts = changes.iter();
    let restarts = restarts.filter(|change| change.starts_with("PATCH statefulsets/"));
    let restarts: Vec<_> = restarts.collect();
    assert_eq!(restarts.len(), 3, "{changes:#?}");
    assert_eq!(restarts[2], &leader, "{changes:#?}");
    let hands_over = |change: &String| change.starts_with("MoveLeader");
    assert!(changes.iter().any(hands_over), "{changes:#?}");
}
