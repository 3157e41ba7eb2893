//! Tests the Helm charts without Kubernetes: `helm lint`, the effect of each value, unknown values,
//! and their use as dependencies.
//!
//! `make test-all` installs helm with `tests/tools/install-kubernetes.sh`. `make e2e
//! SUITE=operator` checks that the rendered manifests work on a real cluster.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use metastore_operator_api::{ClientTlsMode, MetaStoreCluster, RetainPolicy};
use serde_json::{Value, json};

const DIGEST: &str = "sha256:0000000000000000000000000000000000000000000000000000000000000000";

const MAX_DIFF_LINES: usize = 400;

/// Returns each chart with an override for each of its values, in `--set-json` syntax.
fn charts() -> Vec<(&'static str, Vec<(&'static str, String)>)> {
    let quoted = |value: &str| format!("\"{value}\"");
    let on = || "true".to_owned();
    let off = || "false".to_owned();
    let json = str::to_owned;
    let operator = vec![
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
        (
            "podSecurityContext.seccompProfile",
            json(r#"{"type": "Unconfined"}"#),
        ),
        ("containerSecurityContext.allowPrivilegeEscalation", on()),
        ("containerSecurityContext.readOnlyRootFilesystem", off()),
        (
            "containerSecurityContext.capabilities",
            json(r#"{"drop": []}"#),
        ),
        (
            "extraObjects",
            json(r#"[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "extra"}}]"#),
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
        ("crds.enabled", off()),
        ("crds.keep", off()),
        ("crds.annotations", json(r#"{"a": "b"}"#)),
        ("nameOverride", quoted("other")),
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
        // `labels` and `runbookUrl` only affect the output if the PodMonitor or PrometheusRule is
        // also enabled.
        (
            "monitoring",
            json(r#"{"podMonitor": true, "labels": {"release": "prometheus"}}"#),
        ),
        (
            "monitoring",
            json(r#"{"prometheusRule": true, "runbookUrl": "https://example.com/metastore"}"#),
        ),
    ];

    vec![
        ("metastore-operator", operator),
        (
            "metastore-cluster",
            vec![
                ("nameOverride", quoted("other")),
                ("fullnameOverride", quoted("other")),
                ("labels", json(r#"{"a": "b"}"#)),
                ("annotations", json(r#"{"a": "b"}"#)),
                ("spec.replicas", json("5")),
                ("spec.storage", json(r#"{"size": "20Gi"}"#)),
                (
                    "spec.tls",
                    json(r#"{"issuer": {"secrets": {"server": "s", "peer": "p", "client": "c"}}}"#),
                ),
                ("backupStore", json(r#"{"pvc": {"claimName": "backups"}}"#)),
                (
                    "backups.nightly",
                    json(r#"{"schedule": "0 3 * * *", "storeRef": {"name": "own"}}"#),
                ),
                ("users", json(r#"[{"name": "shop"}]"#)),
                ("test.image", quoted("registry.example.com/metastore:1.2.3")),
            ],
        ),
    ]
}

/// Values that are passed through to Kubernetes, so the schema allows any content.
const PASSTHROUGH_VALUES: [&str; 4] = [
    "global",
    "resources",
    "podSecurityContext",
    "containerSecurityContext",
];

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

    /// Returns the manifests. Of a CRD it returns only the metadata, to keep snapshots readable.
    fn render(&self, chart: &str, change: Option<&str>) -> Result<String, String> {
        let mut arguments = vec!["template", "try", "--namespace", "there"];
        if let Some(change) = change {
            arguments.extend(["--set-json", change]);
        }
        let text = self.run(&arguments, chart)?;

        let manifests =
            text.split("\n---\n")
                .map(|manifest| match manifest.split_once("\nspec:\n") {
                    Some((head, _)) if head.contains("\nkind: CustomResourceDefinition\n") => head,
                    _ => manifest,
                });
        let text = manifests.collect::<Vec<_>>().join("\n---\n");

        // Versions of helm differ in the blank lines between manifests.
        let lines = text.lines().filter(|line| !line.is_empty());
        Ok(lines.map(|line| format!("{line}\n")).collect())
    }

    /// Returns the objects that `release` would install.
    fn objects(&self, release: &str, chart: &str, values: &Value) -> Vec<Value> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, values.to_string()).unwrap();
        let arguments = [
            "template",
            release,
            "--values",
            file.path().to_str().unwrap(),
        ];
        let text = self.run(&arguments, chart).unwrap();

        let manifests = text
            .split("\n---\n")
            .filter(|text| text.contains("\nkind: "));
        manifests
            .map(|text| serde_saphyr::from_str(text).unwrap())
            .collect()
    }

    /// Creates an application's chart with optional dependencies, given as chart and alias.
    fn parent_chart(&self, dependencies: &[(&str, &str)]) -> tempfile::TempDir {
        let dependencies = dependencies.iter().map(|(chart, alias)| {
            json!({
                "name": chart,
                "version": "*",
                "repository": format!("file://{}", root().join("charts").join(chart).display()),
                "alias": alias,
                "condition": format!("{alias}.enabled"),
            })
        });
        let chart = json!({
            "apiVersion": "v2",
            "name": "application",
            "version": "1.0.0",
            "dependencies": dependencies.collect::<Vec<_>>(),
        });

        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("Chart.yaml"), chart.to_string()).unwrap();
        fs::create_dir(directory.path().join("templates")).unwrap();
        let path = directory.path().to_str().unwrap();
        self.run(&["dependency", "update", "--skip-refresh"], path)
            .unwrap();
        directory
    }
}

/// Returns the sorted names of the objects of one kind.
fn names_of(kind: &str, objects: &[Value]) -> Vec<String> {
    let objects = objects.iter().filter(|object| object["kind"] == kind);
    let mut names: Vec<_> = objects
        .map(|object| object["metadata"]["name"].as_str().unwrap().to_owned())
        .collect();
    names.sort();
    names
}

/// Returns the contents of each CRD manifest in `directory`, by file name.
fn crd_files(directory: &str) -> BTreeMap<PathBuf, String> {
    let paths = fs::read_dir(root().join(directory))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let paths = paths.filter(|path| path.extension().is_some_and(|ext| ext == "yaml"));
    let read = |path: PathBuf| {
        assert!(!path.is_symlink(), "{} is a symlink", path.display());
        (
            PathBuf::from(path.file_name().unwrap()),
            fs::read_to_string(&path).unwrap(),
        )
    };
    paths.map(read).collect()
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

/// Collects the paths of all non-empty objects if `objects_only` is set, and of all leaf values
/// otherwise.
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
            changes
                .iter()
                .any(|(name, _)| is_under(name) || name.starts_with(&format!("{path}.")))
        };
        let missing: Vec<_> = value_paths
            .iter()
            .filter(|path| !is_covered(path))
            .collect();
        assert!(missing.is_empty(), "{chart}: untested values {missing:?}");

        insta::assert_snapshot!(chart.to_string(), before);
        insta::assert_snapshot!(format!("{chart}-values"), report);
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

/// `kubectl metastore plan` starts a second process in the operator's container. That process
/// inherits the container's environment but not its arguments, so every setting that affects the
/// plan must be an environment variable.
#[test]
#[ignore = "needs external tools"]
fn settings_that_affect_the_plan_are_not_passed_as_arguments() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let change = r#"watch.namespaces=["one"]"#;
    let text = helm.render("metastore-operator", Some(change)).unwrap();
    let (before, _) = text.split_once(" env:").unwrap();
    let arguments = before
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- --"));
    let names = arguments.filter_map(|argument| argument.split('=').next());
    let names: Vec<_> = names.collect();
    assert_eq!(names, ["listen", "log-format", "namespaces"]);
}

/// Symlinks would not work, because Flux drops them from a chart.
#[test]
fn the_chart_has_up_to_date_copies_of_the_crds() {
    let is_fresh = crd_files("charts/metastore-operator/files/crds") == crd_files("crds");
    assert!(
        is_fresh,
        "charts/metastore-operator/files/crds differs from crds: run `make fix`"
    );
}

#[test]
#[ignore = "needs external tools"]
fn crds_are_installed_and_kept_unless_turned_off() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let policies = |values: Value| -> Vec<Value> {
        let objects = helm.objects("try", "metastore-operator", &json!({"crds": values}));
        let crds = objects
            .iter()
            .filter(|object| object["kind"] == "CustomResourceDefinition");
        crds.map(|crd| crd["metadata"]["annotations"]["helm.sh/resource-policy"].clone())
            .collect()
    };

    let count = crd_files("crds").len();
    assert_eq!(policies(json!({})), vec![json!("keep"); count]);
    assert_eq!(policies(json!({"keep": false})), vec![Value::Null; count]);
    assert!(policies(json!({"enabled": false})).is_empty());
}

#[test]
#[ignore = "needs external tools"]
fn common_annotations_reach_every_object_but_the_crds() {
    let Some(helm) = Helm::find() else {
        return;
    };

    // With `watch.namespaces`, the chart has Roles instead of a ClusterRole.
    for namespaces in [json!([]), json!(["one"])] {
        let values = json!({
            "commonAnnotations": {"team": "a", "scope": "common"},
            "crds": {"annotations": {"scope": "own"}},
            "serviceAccount": {"annotations": {"scope": "own"}},
            "monitoring": {"podMonitor": true, "prometheusRule": true, "dashboard": true},
            "networkPolicy": {"enabled": true},
            "watch": {"namespaces": namespaces},
        });

        for object in helm.objects("try", "metastore-operator", &values) {
            let kind = object["kind"].as_str().unwrap();
            let has_own = ["CustomResourceDefinition", "ServiceAccount"].contains(&kind);
            let annotations = &object["metadata"]["annotations"];
            // A hook annotation would make Helm or Argo CD delete the CRDs, and so all clusters.
            let is_crd = kind == "CustomResourceDefinition";
            assert_eq!(annotations["team"] == "a", !is_crd, "{kind}");
            assert_eq!(annotations["scope"] == "own", has_own, "{kind}");
        }
    }
}

#[test]
#[ignore = "needs external tools"]
fn the_cluster_chart_works_as_an_optional_dependency() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let parent = helm.parent_chart(&[
        ("metastore-cluster", "etcd"),
        ("metastore-cluster", "lockStore"),
    ]);
    let client = r#"{{- with .Subcharts.etcd }}
kind: ConfigMap
apiVersion: v1
metadata: {name: {{ include "metastore-cluster.fullname" . }}}
{{- end }}"#;
    fs::write(parent.path().join("templates/client.yaml"), client).unwrap();
    let render = |release, values| helm.objects(release, parent.path().to_str().unwrap(), &values);

    let on = json!({"enabled": true});
    let objects = render(
        "shop",
        json!({"global": {"team": "a"}, "etcd": on, "lockStore": on}),
    );
    assert_eq!(
        names_of("MetaStoreCluster", &objects),
        ["shop-etcd", "shop-lockstore"]
    );
    assert_eq!(names_of("ConfigMap", &objects), ["shop-etcd"]);

    let off = json!({"enabled": false});
    assert!(render("shop", json!({"etcd": off, "lockStore": off})).is_empty());

    let values = json!({"etcd": {"fullnameOverride": "a"}, "lockStore": {"nameOverride": "b"}});
    assert_eq!(
        names_of("MetaStoreCluster", &render("shop", values)),
        ["a", "shop-b"]
    );

    // With the longest release name that Helm accepts, the names still fit the CRDs, and differ.
    let schedule = json!({"schedule": "0 3 * * *", "storeRef": {"name": "own"}});
    let values = json!({"backups": {"one": schedule, "two": schedule}});
    let release = "r".repeat(53);
    let objects = render(&release, json!({"etcd": values, "lockStore": values}));
    for (kind, count, limit) in [
        ("MetaStoreCluster", 2, 46),
        ("MetaStoreBackupSchedule", 4, 41),
    ] {
        let mut names = names_of(kind, &objects);
        names.dedup();
        assert_eq!(names.len(), count, "{names:?}");
        assert!(names.iter().all(|name| name.len() <= limit), "{names:?}");
    }
}

#[test]
#[ignore = "needs external tools"]
fn a_schedule_uses_the_charts_backup_store_by_default() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let schedules = json!({"nightly": {"schedule": "0 3 * * *"}});
    let values = json!({"backupStore": {"s3": {"bucket": "backups"}}, "backups": schedules});
    let objects = helm.objects("try", "metastore-cluster", &values);
    let schedule = objects
        .iter()
        .find(|object| object["kind"] == "MetaStoreBackupSchedule");
    let store = schedule.unwrap()["spec"]["storeRef"]["name"]
        .as_str()
        .unwrap();
    assert_eq!(names_of("MetaStoreBackupStore", &objects), [store]);

    let error = helm.render("metastore-cluster", Some(&format!("backups={schedules}")));
    assert!(error.unwrap_err().contains("backups.nightly has no store"));
}

#[test]
#[ignore = "needs external tools"]
fn the_cluster_chart_creates_users() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let users = json!([{"name": "shop", "authentication": "Certificate"}, {"name": "admin"}]);
    let values = json!({"fullnameOverride": "a", "users": users});
    let objects = helm.objects("try", "metastore-cluster", &values);
    assert_eq!(names_of("MetaStoreUser", &objects), ["a-admin", "a-shop"]);
    let shop = objects
        .iter()
        .find(|object| object["metadata"]["name"] == "a-shop");
    assert_eq!(
        shop.unwrap()["spec"],
        json!({"clusterRef": {"name": "a"}, "name": "shop", "authentication": "Certificate"})
    );

    for (users, expected) in [
        (json!([{"roles": ["root"]}]), "name"),
        (json!([{"name": "a", "permisions": []}]), "permisions"),
    ] {
        let error = helm.render("metastore-cluster", Some(&format!("users={users}")));
        assert!(error.unwrap_err().contains(expected), "{users}");
    }

    let change = format!("users={users},spec.auth.enabled=false");
    let error = helm.render("metastore-cluster", Some(&change)).unwrap_err();
    assert!(error.contains("users need authentication"), "{error}");
}

#[test]
#[ignore = "needs external tools"]
fn the_production_values_give_a_closed_cluster_with_backups() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let path = root().join("charts/metastore-cluster/values-production.yaml");
    let values = serde_saphyr::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    let objects = helm.objects("try", "metastore-cluster", &values);

    for kind in ["BackupStore", "BackupSchedule", "User"] {
        assert_eq!(names_of(&format!("MetaStore{kind}"), &objects).len(), 1);
    }
    let cluster = objects.iter().find(|it| it["kind"] == "MetaStoreCluster");
    let cluster: MetaStoreCluster = serde_json::from_value(cluster.unwrap().clone()).unwrap();
    let access = cluster.access();
    assert!(access.auth_enabled && access.client_auth);
    assert_eq!(access.client_tls_mode, ClientTlsMode::Required);
    assert_eq!(cluster.spec.replicas, 3);
    assert_eq!(cluster.spec.deletion.policy, RetainPolicy::Retain);
    let store = cluster.metadata.name.unwrap();
    let recovery = cluster.spec.bootstrap.latest_or_empty().unwrap();
    assert_eq!(recovery.store_ref.name, store);
    assert_eq!(cluster.spec.history.unwrap().store_ref.name, store);
}

#[test]
#[ignore = "needs external tools"]
fn the_operator_chart_works_as_an_optional_dependency() {
    let Some(helm) = Helm::find() else {
        return;
    };
    let parent = helm.parent_chart(&[("metastore-operator", "operator")]);
    // Named templates are global, and those of a parent win.
    let helper = r#"{{ define "operator.fullname" }}wrong{{ end }}"#;
    fs::write(parent.path().join("templates/_helpers.tpl"), helper).unwrap();
    let render = |values| helm.objects("platform", parent.path().to_str().unwrap(), &values);

    let global = json!({"imageRegistry": "example.com", "team": "a"});
    let objects = render(json!({"global": global, "operator": {"enabled": true}}));
    assert_eq!(names_of("Deployment", &objects), ["platform-operator"]);
    assert_eq!(names_of("ServiceAccount", &objects), ["platform-operator"]);
    assert_eq!(
        names_of("CustomResourceDefinition", &objects).len(),
        crd_files("crds").len()
    );
    let deployment = objects
        .iter()
        .find(|object| object["kind"] == "Deployment")
        .unwrap();
    let image = deployment["spec"]["template"]["spec"]["containers"][0]["image"]
        .as_str()
        .unwrap();
    assert!(
        image.starts_with("example.com/metastore-operator:"),
        "{image}"
    );

    assert!(render(json!({"operator": {"enabled": false}})).is_empty());
}

#[test]
#[ignore = "needs external tools"]
fn charts_fail_to_render_without_their_files() {
    let Some(helm) = Helm::find() else {
        return;
    };

    for (file, change, expected) in [
        ("crds", None, "has no CRDs"),
        (
            "rules.yaml",
            Some("monitoring.prometheusRule=true"),
            "rules.yaml is missing",
        ),
        (
            "dashboard.json",
            Some("monitoring.dashboard=true"),
            "dashboard.json is missing",
        ),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let source = root().join("charts/metastore-operator");
        let copy = directory.path().join("chart");
        assert!(
            Command::new("cp")
                .arg("-r")
                .arg(source)
                .arg(&copy)
                .status()
                .unwrap()
                .success()
        );

        fs::rename(copy.join("files").join(file), directory.path().join(file)).unwrap();
        let error = helm.render(copy.to_str().unwrap(), change).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "needs external tools"]
fn the_dashboard_matches_grafanas_types() {
    let check = |path: &Path| {
        Command::new(root().join("tests/tools/check-dashboard.sh"))
            .arg(path)
            .output()
            .unwrap()
    };
    let dashboard = root().join("charts/metastore-operator/files/dashboard.json");
    let output = check(&dashboard);
    let printed = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&printed)
    );

    let broken = tempfile::NamedTempFile::new().unwrap();
    let text = fs::read_to_string(dashboard).unwrap();
    fs::write(&broken, text.replacen("colorMode", "colourMode", 1)).unwrap();
    assert!(String::from_utf8_lossy(&check(broken.path()).stdout).contains("colourMode"));
}

/// Each alert links to an existing heading, and the runbook page mentions the alert.
#[test]
#[ignore = "needs external tools"]
fn alerts_link_to_existing_runbooks() {
    let Some(helm) = Helm::find() else {
        return;
    };

    let rules = helm
        .render("metastore-operator", Some("monitoring.prometheusRule=true"))
        .unwrap();
    let page = fs::read_to_string(root().join("docs/operations/runbooks.md")).unwrap();
    let member_rules =
        fs::read_to_string(root().join("charts/metastore-operator/files/rules.yaml")).unwrap();
    let anchors: Vec<_> = page
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .map(|title| {
            title
                .trim_start_matches(['#', ' '])
                .to_lowercase()
                .replace(' ', "-")
        })
        .collect();

    let runbooks: Vec<_> = rules
        .lines()
        .filter_map(|line| line.split_once("runbook: docs/operations/runbooks.md#"))
        .map(|(_, anchor)| anchor.to_owned())
        .collect();
    assert!(runbooks.len() > 8, "{runbooks:?}");
    for runbook in runbooks {
        assert!(anchors.contains(&runbook), "no runbook {runbook}");
    }

    let alerts = rules
        .lines()
        .filter_map(|line| line.split_once("- alert: "));
    for (_, alert) in alerts {
        // Another test checks the runbooks of member alerts.
        let has_runbook = page.contains(&format!("`{alert}`"))
            || member_rules.contains(&format!("- alert: {alert}\n"));
        assert!(has_runbook, "{alert} has no runbook");
    }
}
