//! Jobs whose Pods fail to start or to terminate.

use metastore_operator::testing::{job_state, write_proxy_secret};
use metastore_operator_core::{JobPurpose, JobReport, JobState, VerifyReport};

use super::*;

/// Returns the state of a Job with the given Pod status and warning Event.
async fn state_with(pod_status: Option<Value>, warning: &str) -> JobState {
    let harness = Harness::new(Server::default()).await;
    let owner =
        json!([{"apiVersion": "v1", "kind": "MetaStoreBackup", "name": "b", "uid": "owner"}]);
    let job = json!({"metadata": {
        "name": "b-verify", "namespace": "n", "uid": "job", "ownerReferences": owner,
    }});
    harness.insert("jobs/b-verify", job);
    if let Some(status) = pod_status {
        let metadata = json!({"name": "b-verify-x", "namespace": "n", "uid": "pod"});
        let pod = json!({"metadata": metadata, "status": status});
        harness.insert("pods/b-verify-x", pod);
    }
    if !warning.is_empty() {
        let event = json!({"metadata": {"name": "e"}, "reason": "Failed", "note": warning});
        harness.insert("events/e", event);
    }
    let state = job_state(
        &harness.client,
        "n",
        "b-verify",
        "owner",
        JobPurpose::Verify,
    );
    state.await.unwrap()
}

fn container(name: &str, state: Value) -> Value {
    let base = json!({"image": "", "imageID": "", "ready": false, "restartCount": 0});
    let mut container = json!({"name": name, "state": state});
    merge(&mut container, base);
    container
}

#[tokio::test]
async fn job_reports_why_its_pod_cannot_start() {
    let creating = json!({"containerStatuses": [
        container("agent", json!({"waiting": {"reason": "ContainerCreating"}})),
    ]});
    let no_secret = json!({"containerStatuses": [container("agent", json!({"waiting": {
        "reason": "CreateContainerConfigError", "message": "secret \"keys\" not found",
    }}))]});
    let unschedulable = json!({"conditions": [{
        "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
        "message": "0/3 nodes are available: persistentvolumeclaim \"backups\" not found.",
    }]});
    let quota = "Error creating: pods \"b-verify-x\" is forbidden: must specify limits.memory";
    let mount = "MountVolume.SetUp failed for volume \"backup-key\": secret \"age\" not found";

    for (pod, warning, expected) in [
        (None, "", ""),
        (None, quota, quota),
        (Some(creating.clone()), "", ""),
        (Some(creating), mount, mount),
        (Some(no_secret), "", "secret \"keys\" not found"),
        (
            Some(unschedulable),
            "",
            "persistentvolumeclaim \"backups\" not found",
        ),
    ] {
        match state_with(pod, warning).await {
            JobState::Waiting(why) => {
                assert!(why.contains(expected) && !expected.is_empty(), "{why}")
            }
            other => assert_eq!((other, expected), (JobState::Running, "")),
        }
    }
}

/// Older service meshes inject a sidecar that never exits.
#[tokio::test]
async fn running_sidecar_does_not_block_job_completion() {
    let status = |exit_code: i32, message: &str| {
        let terminated = json!({"terminated": {"exitCode": exit_code, "message": message}});
        json!({"phase": "Running", "containerStatuses": [
            container("istio-proxy", json!({"running": {}})),
            container("agent", terminated),
        ]})
    };
    let report = VerifyReport {
        restore_seconds: 3,
        is_compared: true,
        message: "equal".into(),
    };
    let text = serde_json::to_string(&report).unwrap();
    let state = state_with(Some(status(0, &text)), "").await;
    assert_eq!(state, JobState::Succeeded(JobReport::Verify(report)));
    let state = state_with(Some(status(1, "disk full")), "").await;
    assert_eq!(state, JobState::Failed("disk full".into()));
}

#[tokio::test]
async fn job_is_retried_after_its_first_pod_fails() {
    let agent = container(
        "agent",
        json!({"terminated": {"exitCode": 1, "message": "no route"}}),
    );
    let state = state_with(
        Some(json!({"phase": "Running", "containerStatuses": [agent]})),
        "",
    )
    .await;
    assert!(
        matches!(state, JobState::Running | JobState::Waiting(_)),
        "{state:?}"
    );
}

#[tokio::test]
async fn the_proxy_secret_is_written_only_for_pods_that_need_it() {
    let harness = Harness::new(Server::default()).await;
    let path = "secrets/metastore-operator-proxy";
    let write = async |owner: &str, secret: &str, url: &str| {
        let variable = json!({"valueFrom": {"secretKeyRef": {"name": secret}}});
        let owner = json!({"apiVersion": "v1", "kind": "K", "name": owner, "uid": owner, "controller": true});
        let job = json!({
            "metadata": {"name": "j", "namespace": "n", "ownerReferences": [owner]},
            "spec": {"template": {"spec": {"containers": [{"env": [variable]}]}}},
        });
        let environment = [("HTTPS_PROXY", url), ("HTTP_PROXY", "http://proxy")];
        let environment = metastore_operator_resources::string_map(environment);
        let written = write_proxy_secret(&harness.client, &job, &environment).await;
        written.unwrap();
        harness.get(path)
    };

    assert_eq!(write("a", "another", "u:1@p").await, Value::Null);
    let secret = write("a", "metastore-operator-proxy", "u:1@p").await;
    assert_eq!(secret["data"], json!({"HTTPS_PROXY": "dToxQHA="}));

    let secret = write("b", "metastore-operator-proxy", "u:2@p").await;
    assert_eq!(secret["data"], json!({"HTTPS_PROXY": "dToyQHA="}));
    let owner = |name| json!({"apiVersion": "v1", "kind": "K", "name": name, "uid": name});
    let owners = json!([owner("a"), owner("b")]);
    assert_eq!(secret["metadata"]["ownerReferences"], owners);
}
