//! Generates each chart's README from `Chart.yaml` and the comments in `values.yaml`.

use std::fmt::Write as _;
use std::fs;

use super::{check_page, root};

/// For each chart: its name, the command that installs it from a clone, and usage notes.
const CHARTS: [(&str, &str, &str); 4] = [
    (
        "metastore-operator-crds",
        "helm install metastore-operator-crds charts/metastore-operator-crds",
        "Install and upgrade this chart before the operator. The definitions stay when the \
         chart is uninstalled: deleting them would delete every cluster.",
    ),
    (
        "metastore-operator",
        "helm install metastore-operator charts/metastore-operator --namespace metastore-system --create-namespace",
        "Install `metastore-operator-crds` first. The images come from `make images`, or from your own registry. \
         Then continue with the [operator guide](../../docs/operator-guide.md).",
    ),
    (
        "metastore-cluster",
        "helm install example charts/metastore-cluster --set spec.replicas=3",
        "Requires the operator. Uninstalling the chart deletes the cluster, and keeps its volumes, unless \
         `spec.deletion.policy` is `Delete`.",
    ),
    (
        "metastore",
        "helm install example charts/metastore",
        "For clusters of a fixed size. It does not replace a member that has lost its volume. For that, and for backups, use \
         `metastore-operator`.",
    ),
];

#[test]
fn generated_chart_pages_are_up_to_date() {
    for (chart, install, notes) in CHARTS {
        let read_file = |name: &str| {
            let path = root().join("charts").join(chart).join(name);
            fs::read_to_string(path).expect("a file of the chart")
        };
        let chart_yaml = read_file("Chart.yaml");
        let description = chart_yaml.lines().find_map(|l| l.strip_prefix("description: "));
        let mut page = format!(
            "<!-- Generated from Chart.yaml and values.yaml by `make fix`; a test fails when it is stale. -->\n\n\
             # {chart}\n\n{}.\n\n```sh\n{install}\n```\n\n{notes}\n\n\
             | Value | Default | Description |\n|---|---|---|\n",
            description.expect("a description")
        );
        for (path, default, comment) in values(&read_file("values.yaml")) {
            let default = match default.as_str() {
                "" => String::new(),
                default => format!("`{default}`"),
            };
            writeln!(page, "| `{path}` | {default} | {comment} |")
                .expect("writing to a string never fails");
        }
        check_page(&format!("charts/{chart}/README.md"), &page);
    }
}

/// Returns the path, default and comment of each value.
fn values(text: &str) -> Vec<(String, String, String)> {
    let mut parents: Vec<(usize, &str)> = Vec::new();
    let mut comment: Vec<&str> = Vec::new();
    let mut values = Vec::new();
    for line in text.lines() {
        let content = line.trim_start();
        let indent = line.len() - content.len();
        if let Some(words) = content.strip_prefix('#') {
            comment.push(words.trim());
            continue;
        }
        let Some((key, default)) = content.split_once(':') else {
            continue;
        };
        parents.retain(|(parent_indent, _)| *parent_indent < indent);
        let prefix = parents.iter().map(|(_, key)| format!("{key}."));
        let path = prefix.collect::<String>() + key;
        let default = default.trim();
        if default.is_empty() {
            parents.push((indent, key));
        }
        let comment = std::mem::take(&mut comment).join(" ").replace('|', "\\|");
        if !default.is_empty() || !comment.is_empty() {
            values.push((path, default.to_owned(), comment));
        }
    }
    values
}
