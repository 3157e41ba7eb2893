//! Generates each chart's README from `Chart.yaml` and the comments in `values.yaml`.

use std::fmt::Write as _;
use std::fs;

use super::{check_page, root};

/// For each chart: its name, the command that installs it from a clone, and usage notes.
const CHARTS: [(&str, &str, &str); 2] = [
    (
        "metastore-operator",
        "helm install metastore-operator charts/metastore-operator --namespace metastore-system --create-namespace",
        OPERATOR_NOTES,
    ),
    (
        "metastore-cluster",
        "helm install example charts/metastore-cluster --set fullnameOverride=example",
        CLUSTER_NOTES,
    ),
];

const OPERATOR_NOTES: &str = "\
The images come from `make images`, or from your own registry. The
[operator guide](../../docs/guides/operator-guide.md) explains how to upgrade and uninstall the operator,
and how to run several of them.

## Behind an HTTP proxy

Set the usual variables in `extraEnv`. The operator passes them on to the Pods that access buckets.
`NO_PROXY` must cover the API server and the names of Services:

```yaml
# Helm values
extraEnv:
  - {name: HTTP_PROXY, value: 'http://proxy.example.com:3128'}
  - {name: HTTPS_PROXY, value: 'http://proxy.example.com:3128'}
  - {name: NO_PROXY, value: '$(KUBERNETES_SERVICE_HOST),.svc,.cluster.local'}
```";

const CLUSTER_NOTES: &str = "\
Requires the operator. Uninstalling the chart, or disabling it as a dependency, deletes the cluster,
and keeps its volumes, unless `spec.deletion.policy` is `Delete`. Changing the cluster's name does
the same, and creates an empty cluster.

## As a dependency

An application's chart can bring its own cluster. In its `Chart.yaml`:

```yaml
# not a manifest: part of Chart.yaml
dependencies:
  - name: metastore-cluster
    version: 0.1.0
    repository: file://../metastore-cluster
    alias: etcd
    condition: etcd.enabled
```

Run `helm dependency update`. The values below then go under `etcd`:

```yaml
# Helm values
etcd:
  enabled: true
  backupStore:
    s3: {bucket: backups, credentialsSecretRef: {name: s3}}
  backups:
    nightly: {schedule: \"0 3 * * *\"}
  spec:
    auth: {enabled: true}
  users:
    - {name: orders, permissions: [{access: ReadWrite, prefix: orders/}]}
```

The release `shop` gets the cluster and the backup store `shop-etcd`, and the schedule
`shop-etcd-nightly`. Create the Secret `s3` yourself. The operator writes the user's
[endpoint and credentials](../../docs/guides/applications.md) into the Secret
`shop-etcd-orders-user`. The application's templates find it with:

```
{{ if .Values.etcd.enabled }}{{ include \"metastore-cluster.fullname\" .Subcharts.etcd }}-orders-user{{ end }}
```

The operator's chart can be a dependency too, but not of the same release: Helm cannot create a
cluster before its CRD exists.";

#[test]
fn generated_chart_pages_are_up_to_date() {
    for (chart, install, notes) in CHARTS {
        let read_file = |name: &str| {
            let path = root().join("charts").join(chart).join(name);
            fs::read_to_string(path).expect("a file of the chart")
        };
        let chart_yaml = read_file("Chart.yaml");
        let description = chart_yaml
            .lines()
            .find_map(|l| l.strip_prefix("description: "));
        let mut page = format!(
            "<!-- Generated from Chart.yaml and values.yaml by `make fix`; a test fails when it is stale. -->\n\n\
             # {chart}\n\n{}.\n\n```sh\n{install}\n```\n\n{notes}\n\n## Values\n\n\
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
