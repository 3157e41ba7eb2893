//! Tests the Helm charts without Kubernetes: `helm lint`, the effect of each value, and unknown values.
//!
//! `make test-all` installs helm with `tests/tools/install-kubernetes.sh`. `make e2e SUITE=operator` checks that the
//! rendered manifests work on a real cluster.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

const DIGEST: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";

const MAX_DIFF_LINES: usize = 400;

/// Returns each chart with an override for each of its values, in `--set-json` syntax.
fn charts() -> Vec<(&'static str, Vec<(&'static str, String)>)> {
    let quoted = |value: &str| format!("\"{value}\"");
    let on = || "true".to_owned();
    let off = || "false".to_owned();
    let json = str::to_owned;
    let pod_fields = || {
        vec![
            ("nodeSelector", json(r#"{"disk": "fast"}"#)),
            ("tolerations", json(r#"[{"operator": "Exists"}]"#)),
            ("affinity", json(r#"{"nodeAffinity": {}}"#)),
            ("priorityClassName", quoted("system-cluster-critical")),
            ("podAnnotations", json(r#"{"a": "b"}"#)),
            ("podLabels", json(r#"{"a": "b"}"#)),
            ("commonLabels", json(r#"{"a": "b"}"#)),
            ("commonAnnotations", json(r#"{"a": "b"}"#)),
            ("extraArgs", json(r#"["--extra"]"#)),
            ("podSecurityContext.runAsUser", json("1000")),
            ("podSecurityContext.runAsGroup", json("1000")),
            ("podSecurityContext.runAsNonRoot", off()),
            ("podSecurityContext.seccompProfile", json(r#"{"type": "Unconfined"}"#)),
            ("containerSecurityContext.allowPrivilegeEscalation", on()),
            ("containerSecurityContext.readOnlyRootFilesystem", off()),
            ("containerSecurityContext.capabilities", json(r#"{"drop": []}"#)),
            (
                "extraObjects",
                json(
                    r#"[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "extra"}}]"#,
                ),
            ),
            ("global.imageRegistry", quoted("registry.example.com")),
            ("image.registry", quoted("registry.example.com")),
            ("image.repository", quoted("other/image")),
            ("image.tag", quoted("1.2.3")),
            ("image.digest", quoted(DIGEST)),
            ("image.pullPolicy", quoted("Always")),
            ("image.pullSecrets", json(r#"["registry"]"#)),
            ("logLevel", quoted("debug")),
            ("resources", json(r#"{"limits": {"memory": "1Gi"}}"#)),
        ]
    };
    let mut operator = pod_fields();
    operator.extend([
        ("networkPolicy.enabled", on()),
        ("serverImage.registry", quoted("registry.example.com")),
        ("serverImage.repository", quoted("other/server")),
        ("serverImage.version", quoted("1.2.3")),
        ("replicas", json("2")),
        ("watch.namespaces", json(r#"["one", "two"]"#)),
        ("rbac.create", off()),
        ("rbac.aggregateClusterRoles", off()),
        ("serviceAccount.create", off()),
        ("serviceAccount.name", quoted("own")),
        ("serviceAccount.annotations", json(r#"{"a": "b"}"#)),
        ("logFormat", quoted("text")),
        ("extraEnv", json(r#"[{"name": "A", "value": "b"}]"#)),
        ("monitoring.podMonitor", on()),
        ("monitoring.prometheusRule", on()),
        ("monitoring.dashboard", on()),
        ("maxConcurrentRollouts", json("3")),
        ("openshift", on()),
        (
            "topologySpreadConstraints",
            json(
                r#"[{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}]"#,
            ),
        ),
        ("updateStrategy", json(r#"{"type": "Recreate"}"#)),
        ("fullnameOverride", quoted("other")),
        // `labels` and `runbookUrl` only affect the output if the PodMonitor or PrometheusRule is also enabled.
        ("monitoring", json(r#"{"podMonitor": true, "labels": {"release": "prometheus"}}"#)),
        (
            "monitoring",
            json(r#"{"prometheusRule": true, "runbookUrl": "https://example.com/metastore"}"#),
        ),
    ]);
    let mut standalone = pod_fields();
    standalone.extend([
        ("networkPolicy.enabled", off()),
        ("replicaCount", json("5")),
        ("clusterDomain", quoted("example.local")),
        ("initialClusterToken", quoted("token")),
        ("extraEnvVars", json(r#"[{"name": "A", "value": "b"}]"#)),
        ("autoCompactionMode", quoted("revision")),
        ("autoCompactionRetention", quoted("1h")),
        ("quotaBackendBytes", json("4294967296")),
        (
            "auth.client",
            json(r#"{"secureTransport": true, "enableAuthentication": true, "existingSecret": "client"}"#),
        ),
        (
            "auth.peer",
            json(r#"{"secureTransport": false}"#),
        ),
        ("auth.peer.existingSecret", quoted("peer")),
        ("auth.peer.acceptPlainText", on()),
        ("persistence.enabled", off()),
        ("persistence.storageClass", quoted("fast")),
        ("persistence.size", quoted("20Gi")),
        ("persistence.annotations", json(r#"{"a": "b"}"#)),
        ("persistentVolumeClaimRetentionPolicy.whenDeleted", quoted("Delete")),
        ("persistentVolumeClaimRetentionPolicy.whenScaled", quoted("Delete")),
        ("service.type", quoted("NodePort")),
        ("service.annotations", json(r#"{"a": "b"}"#)),
        ("pdb.create", off()),
        ("metrics.podMonitor.enabled", on()),
        ("metrics.prometheusRule.enabled", on()),
        (
            "topologySpreadConstraints",
            json(r#"[{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}]"#),
        ),
        ("podSecurityContext.fsGroup", json("1000")),
        ("podSecurityContext.fsGroupChangePolicy", quoted("Always")),
        ("terminationGracePeriodSeconds", json("30")),
        ("sidecars", json(r#"[{"name": "other", "image": "other"}]"#)),
        ("initContainers", json(r#"[{"name": "first", "image": "other"}]"#)),
        ("extraVolumes", json(r#"[{"name": "more", "emptyDir": {}}]"#)),
        (
            "extraVolumeMounts",
            json(r#"[{"name": "more", "mountPath": "/more"}]"#),
        ),
    ]);
    vec![
        ("metastore-operator-crds", vec![("keep", off()), ("annotations", json(r#"{"a": "b"}"#))]),
        ("metastore-operator", operator),
        (
            "metastore-cluster",
            vec![
                ("name", quoted("other")),
                ("labels", json(r#"{"a": "b"}"#)),
                ("annotations", json(r#"{"a": "b"}"#)),
                ("spec.replicas", json("5")),
                ("spec.storage", json(r#"{"size": "20Gi"}"#)),
                (
                    "spec.tls",
                    json(r#"{"client": {"mode": "Required"}, "issuer": {"operatorCA": {}}}"#),
                ),
                (
                    "backups",
                    json(
                        r#"{"nightly": {"schedule": "0 3 * * *", "store": {"pvc": {"claimName": "backups"}}}}"#,
                    ),
                ),
                ("test.image", quoted("registry.example.com/metastore:1.2.3")),
            ],
        ),
        ("metastore", standalone),
    ]
}

/// Values that are passed through to Kubernetes, so the schema allows any content.
const PASSTHROUGH_VALUES: [&str; 4] =
    ["global", "resources", "podSecurityContext", "containerSecurityContext"];

struct Helm(PathBuf);

impl Helm {
    /// Returns `None` if helm is not installed.
    fn find() -> Option<Self> {
        let output = Command::new(root().join("tests/tools/install-kubernetes.sh"))
            .arg("client")
            .output()
            .expect("the installer runs");
        if !output.status.success() {
            metastore_tests::skip("install helm with `tests/tools/install-kubernetes.sh client`");
            return None;
        }
        let dir = String::from_utf8(output.stdout).expect("a path in UTF-8");
        Some(Self(Path::new(dir.trim()).join("helm")))
    }

    fn run(&self, arguments: &[&str], chart: &str) -> Result<String, String> {
        let output = Command::new(&self.0)
            .args(arguments)
            .arg(root().join("charts").join(chart))
            .output()
            .expect("helm runs");
        let text = String::from_utf8(output.stdout).unwrap();
        if output.status.success() {
            Ok(text)
        } else {
            Err(format!("{text}{}", String::from_utf8_lossy(&output.stderr)))
        }
    }

    fn render(&self, chart: &str, change: Option<&str>) -> Result<String, String> {
        let mut arguments = vec!["template", "try", "--namespace", "there"];
        if let Some(change) = change {
            arguments.extend(["--set-json", change]);
        }
        let text = self.run(&arguments, chart)?;
        // Certificates and keys are regenerated on every render.
        let is_tls_data = |line: &&str| {
            ["ca.crt: ", "tls.crt: ", "tls.key: "]
                .iter()
                .any(|key| line.trim_start().starts_with(key))
        };
        // Versions of helm differ in the blank lines between manifests.
        let lines = text.lines().filter(|line| !line.is_empty() && !is_tls_data(line));
        Ok(lines.map(|line| format!("{line}\n")).collect())
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Returns the removed and added lines, ignoring order.
fn diff(before: &str, after: &str) -> String {
    let count = |text: &str| {
        let mut counts = BTreeMap::<String, i32>::new();
        for line in text.lines() {
            *counts.entry(line.to_owned()).or_default() += 1;
        }
        counts
    };
    let lines = |sign: char, text: &str, other: &str| {
        let mut unmatched = count(other);
        let mut lines = Vec::new();
        for line in text.lines() {
            match unmatched.get_mut(line) {
                Some(left) if *left > 0 => *left -= 1,
                _ => lines.push(format!("{sign} {line}\n")),
            }
        }
        lines.concat()
    };
    lines('-', before, after) + &lines('+', after, before)
}

/// Truncates long diffs, such as the dashboard's, to keep the snapshots readable.
fn truncate(diff: &str) -> String {
    let lines: Vec<_> = diff.lines().collect();
    let omitted = lines.len().saturating_sub(MAX_DIFF_LINES);
    let mut text = lines[..lines.len() - omitted].join("\n") + "\n";
    if omitted > 0 {
        text += &format!("({omitted} more lines)\n");
    }
    text
}

/// Collects the paths of all non-empty objects if `objects_only` is set, and of all leaf values otherwise.
fn collect_paths(values: &Value, prefix: &str, objects_only: bool, paths: &mut Vec<String>) {
    for (name, value) in values.as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        let is_object = value.as_object().is_some_and(|fields| !fields.is_empty());
        if is_object {
            self::collect_paths(value, &format!("{path}."), objects_only, paths);
        }
        if is_object == objects_only {
            paths.push(path);
        }
    }
}

fn values(chart: &str) -> Value {
    let text = fs::read_to_string(root().join("charts").join(chart).join("values.yaml")).unwrap();
    serde_saphyr::from_str(&text).unwrap()
}

#[test]
#[ignore = "needs external tools"]
fn every_chart_value_changes_the_rendered_output() {
    let Some(helm) = Helm::find() else {
        return;
    };
    for (chart, changes) in charts() {
        helm.run(&["lint", "--strict"], chart).unwrap();
        let before = helm.render(chart, None).unwrap();
        let mut report = String::new();
        for (name, value) in &changes {
            let after = helm.render(chart, Some(&format!("{name}={value}")));
            let after =
                after.unwrap_or_else(|error| panic!("{chart} with {name}={value}: {error}"));
            let diff = diff(&before, &after);
            assert!(!diff.is_empty(), "{chart}: {name}={value} changes nothing");
            report += &format!("# {name}={value}\n{}\n", truncate(&diff));
        }
        let mut value_paths = Vec::new();
        collect_paths(&values(chart), "", false, &mut value_paths);
        let is_covered = |path: &String| {
            let is_under = |name: &str| path == name || path.starts_with(&format!("{name}."));
            changes.iter().any(|(name, _)| is_under(name) || name.starts_with(&format!("{path}.")))
        };
        let missing: Vec<_> = value_paths.iter().filter(|path| !is_covered(path)).collect();
        assert!(missing.is_empty(), "{chart}: untested values {missing:?}");
        // The CRD chart needs no snapshot of its default output, because the CRDs are checked in under `crds/`.
        if chart != "metastore-operator-crds" {
            insta::assert_snapshot!(format!("{chart}"), before);
        }
        insta::assert_snapshot!(format!("{chart}, changed"), report);
    }
}

#[test]
#[ignore = "needs external tools"]
fn unknown_values_are_rejected_at_every_level() {
    let Some(helm) = Helm::find() else {
        return;
    };
    for (chart, _) in charts() {
        let mut objects = vec![String::new()];
        collect_paths(&values(chart), "", true, &mut objects);
        for object in objects {
            let top_level_key = object.split('.').next().unwrap();
            if PASSTHROUGH_VALUES.contains(&top_level_key) {
                continue;
            }
            let path = format!("{object}.nonsense");
            let path = path.trim_start_matches('.');
            let rejection = helm.render(chart, Some(&format!("{path}=1")));
            let rejection = rejection.expect_err(&format!("{chart} accepts {path}"));
            assert!(rejection.contains("nonsense"), "{chart}: {rejection}");
        }
    }
}

/// `kubectl metastore plan` starts a second process in the operator's container. That process inherits the container's
/// environment but not its arguments, so every setting that affects the plan must be an environment variable.
#[test]
#[ignore = "needs external tools"]
fn settings_that_affect_the_plan_are_not_passed_as_arguments() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let change = r#"watch.namespaces=["one"]"#;
    let text = helm.render("metastore-operator", Some(change)).unwrap();
    let (before, _) = text.split_once(" env:").unwrap();
    let arguments = before.lines().filter_map(|line| line.trim().strip_prefix("- --"));
    let names = arguments.filter_map(|argument| argument.split('=').next());
    let names: Vec<_> = names.collect();
    assert_eq!(names, ["listen", "log-format", "namespaces"]);
}

/// The charts' `files/` directories hold copies of the CRDs, the dashboard and the alert rules. Symlinks would not
/// work, because Flux drops them from a chart.
#[test]
fn chart_files_are_up_to_date_copies() {
    let definitions = fs::read_dir(root().join("crds")).unwrap().map(|entry| entry.unwrap().path());
    let definitions = definitions.filter(|path| path.extension().is_some_and(|ext| ext == "yaml"));
    let monitoring = ["dashboard.json", "rules.yaml", "operator-rules.yaml"]
        .map(|name| (root().join("docs/monitoring").join(name), "metastore-operator"));
    for (source, chart) in
        definitions.map(|path| (path, "metastore-operator-crds")).chain(monitoring)
    {
        let copy =
            root().join("charts").join(chart).join("files").join(source.file_name().unwrap());
        assert!(!copy.is_symlink(), "{} is a symlink", copy.display());
        let is_fresh = fs::read(&copy).ok() == Some(fs::read(&source).unwrap());
        assert!(is_fresh, "{} is stale: run `make fix`", copy.display());
    }
}

#[test]
#[ignore = "needs external tools"]
fn charts_fail_to_render_without_their_files() {
    let Some(helm) = Helm::find() else {
        return;
    };
    for (chart, change, expected) in [
        ("metastore-operator-crds", None, "has no CRDs"),
        ("metastore-operator", Some("monitoring.prometheusRule=true"), "rules.yaml is missing"),
        ("metastore-operator", Some("monitoring.dashboard=true"), "dashboard.json is missing"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let (source, copy) = (root().join("charts").join(chart), directory.path().join(chart));
        assert!(Command::new("cp").arg("-r").arg(source).arg(&copy).status().unwrap().success());
        fs::remove_dir_all(copy.join("files")).unwrap();
        let error = helm.render(copy.to_str().unwrap(), change).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Each alert links to an existing heading, and the runbook page mentions the alert.
#[test]
#[ignore = "needs external tools"]
fn alerts_link_to_existing_runbooks() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let rules = helm.render("metastore-operator", Some("monitoring.prometheusRule=true")).unwrap();
    let page = fs::read_to_string(root().join("docs/runbooks.md")).unwrap();
    let member_rules = fs::read_to_string(root().join("docs/monitoring/rules.yaml")).unwrap();
    let anchors: Vec<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .map(|title| title.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-"))
        .collect();
    let runbooks: Vec<_> = rules
        .lines()
        .filter_map(|line| line.split_once("runbook: docs/runbooks.md#"))
        .map(|(_, anchor)| anchor.to_owned())
        .collect();
    assert!(runbooks.len() > 8, "{runbooks:?}");
    for runbook in runbooks {
        assert!(anchors.contains(&runbook), "no runbook {runbook}");
    }
    let alerts = rules.lines().filter_map(|line| line.split_once("- alert: "));
    for (_, alert) in alerts {
        // Another test checks the runbooks of member alerts.
        let has_runbook = page.contains(&format!("`{alert}`"))
            || member_rules.contains(&format!("- alert: {alert}\n"));
        assert!(has_runbook, "{alert} has no runbook");
    }
}

#[test]
#[ignore = "needs external tools"]
fn standalone_chart_alerts_fire() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let objects = helm.render("metastore", Some("metrics.prometheusRule.enabled=true")).unwrap();
    let rule = objects.split("\n---\n").find(|text| text.contains("kind: PrometheusRule")).unwrap();
    let rule: Value = serde_saphyr::from_str(rule).unwrap();
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("rules.json"), rule["spec"].to_string()).unwrap();
    let test = directory.path().join("test.yaml");
    fs::write(&test, include_str!("chart-rules.test.yaml")).unwrap();
    let mut promtool = Command::new(metastore_tests::binaries::promtool());
    let output = promtool.args(["test", "rules"]).arg(test).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}
