//! Checks the dashboard and alerts in `charts/metastore-operator/files/`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use metastore_telemetry::metrics::catalog;
use metastore_telemetry::metrics::catalog::Kind;
use metastore_tests::binaries::promtool;
use serde_json::Value;

/// Prefixes of metric names in expressions.
const PREFIXES: &[&str] = &["etcd_", "grpc_", "metastore_", "process_", "os_"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn chart_file(name: &str) -> PathBuf {
    root().join("charts/metastore-operator/files").join(name)
}

/// The promtool tests of the rule file `name`.
fn rule_tests(name: &str) -> PathBuf {
    root()
        .join("tests/integration/observability")
        .join(name)
        .with_extension("test.yaml")
}

/// The names of the series that a server exports.
fn exported_series() -> BTreeSet<String> {
    catalog::GROUPS
        .iter()
        .flat_map(|(_, metrics)| *metrics)
        .flat_map(|metric| match metric.kind {
            Kind::Counter | Kind::Gauge => vec![metric.name.to_owned()],
            Kind::Histogram(_) => ["bucket", "sum", "count"]
                .map(|part| format!("{}_{part}", metric.name))
                .to_vec(),
        })
        .collect()
}

/// The metric names in an expression. Skips label values, which can contain anything.
fn metric_names(expression: &str) -> Vec<String> {
    let outside_of_quotes: String = expression.split('"').step_by(2).collect();
    outside_of_quotes
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .filter(|word| PREFIXES.iter().any(|prefix| word.starts_with(prefix)))
        .map(str::to_owned)
        .collect()
}

#[track_caller]
fn assert_metrics_exist(location: &str, expression: &str) {
    // Labels whose names look like metric names.
    const LABELS: &[&str] = &[
        "grpc_type",
        "grpc_service",
        "grpc_method",
        "grpc_code",
        "metastore_cluster",
    ];

    // Operator metrics are checked by the operator's tests, archiver metrics by
    // tests/e2e/operator/parts/monitoring.sh.
    let is_server_metric = |name: &String| {
        !["metastore_operator_", "metastore_history_"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };

    let series = exported_series();
    for name in metric_names(expression)
        .into_iter()
        .filter(is_server_metric)
    {
        assert!(
            series.contains(&name) || LABELS.contains(&name.as_str()),
            "{location}: the server does not export {name}: {expression}"
        );
    }

    let opening_brackets = expression.matches(['(', '{', '[']).count();
    let closing_brackets = expression.matches([')', '}', ']']).count();
    assert_eq!(
        opening_brackets, closing_brackets,
        "{location}: unbalanced brackets in {expression}"
    );
}

#[test]
fn alerts_have_valid_metrics_and_runbooks() {
    let path = chart_file("rules.yaml");
    let text = fs::read_to_string(&path).unwrap();
    let rules: Value = serde_saphyr::from_str(&text).expect("valid YAML");
    let groups = rules["groups"].as_array().expect("groups");
    let runbooks = fs::read_to_string(root().join("docs/operations/runbooks.md")).unwrap();
    let runbooks = runbooks.to_lowercase();

    let mut alerts = BTreeSet::new();
    for rule in groups
        .iter()
        .flat_map(|group| group["rules"].as_array().expect("rules"))
    {
        let alert = rule["alert"].as_str().expect("a name");
        assert!(alerts.insert(alert.to_owned()), "{alert} is defined twice");
        assert_metrics_exist(alert, rule["expr"].as_str().expect("an expression"));

        let text_at = |pointer: &str| {
            rule.pointer(pointer)
                .and_then(Value::as_str)
                .unwrap_or_else(|| panic!("{alert} has no {pointer}"))
        };
        assert!(["warning", "critical"].contains(&text_at("/labels/severity")));
        text_at("/annotations/summary");
        text_at("/annotations/description");

        let (_, anchor) = text_at("/annotations/runbook")
            .split_once("docs/operations/runbooks.md#")
            .expect("a link to a runbook section");
        let heading = format!("\n## {}\n", anchor.replace('-', " "));
        assert!(
            runbooks.contains(&heading),
            "{alert}: missing runbook {heading:?}"
        );
    }
    assert!(alerts.len() > 10);
}

#[test]
#[ignore = "needs external tools"]
fn alert_rules_are_valid_and_fire() {
    for (command, file) in [
        ("check", chart_file("rules.yaml")),
        ("test", rule_tests("rules.yaml")),
        ("test", rule_tests("operator-rules.yaml")),
    ] {
        let output = Command::new(promtool())
            .args([command, "rules"])
            .arg(&file)
            .output()
            .unwrap();
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(
            output.status.success(),
            "promtool {command} {}: {printed}",
            file.display()
        );
    }
}

#[test]
fn dashboard_uses_only_exported_metrics() {
    let path = chart_file("dashboard.json");
    let text = fs::read_to_string(&path).unwrap();
    let dashboard: Value = serde_json::from_str(&text).expect("valid JSON");
    let mut expression_count = 0;
    let mut ids = BTreeSet::new();
    for panel in dashboard["panels"].as_array().expect("panels") {
        let title = panel["title"].as_str().expect("a title");
        assert!(ids.insert(panel["id"].as_u64().expect("an id")), "{title}");
        for target in panel["targets"].as_array().into_iter().flatten() {
            assert_metrics_exist(title, target["expr"].as_str().expect("an expression"));
            expression_count += 1;
        }
    }
    for variable in dashboard["templating"]["list"]
        .as_array()
        .expect("variables")
    {
        if let Some(query) = variable.pointer("/query/query").and_then(Value::as_str) {
            assert_metrics_exist("a variable", query);
        }
    }
    assert!(expression_count > 30);
}

#[test]
fn every_alert_has_a_rule_test() {
    for name in ["rules.yaml", "operator-rules.yaml"] {
        let read = |path: PathBuf| -> Value {
            serde_saphyr::from_str(&fs::read_to_string(path).unwrap()).unwrap()
        };
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();

        let mut fired_alerts = String::new();
        for test in list(&read(rule_tests(name))["tests"]) {
            let checks = list(&test["alert_rule_test"]).into_iter();
            fired_alerts.extend(
                checks
                    .filter(|item| item["exp_alerts"][0].is_object())
                    .map(|item| item["alertname"].to_string()),
            );
            let samples = list(&test["promql_expr_test"])
                .into_iter()
                .flat_map(|item| list(&item["exp_samples"]));
            fired_alerts
                .extend(samples.map(|sample| sample["labels"].as_str().unwrap().to_owned()));
        }

        for rule in list(&read(chart_file(name))["groups"])
            .iter()
            .flat_map(|group| list(&group["rules"]))
        {
            assert!(
                fired_alerts.contains(&rule["alert"].to_string()),
                "no test fires {}",
                rule["alert"]
            );
        }
    }
}
