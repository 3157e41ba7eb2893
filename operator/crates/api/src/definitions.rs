//! Generates the CRD manifests, the chart's values schema and the reference page.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON, ValidationRule,
};
use kube_core::CustomResourceExt;
use serde_json::{Map, Value, json};

use crate::backup::MetaStoreBackup;
use crate::cluster::MetaStoreCluster;
use crate::formats;
use crate::schedule::MetaStoreBackupSchedule;
use crate::security::CLIENT_TLS_TRANSITION;
use crate::store::MetaStoreBackupStore;
use crate::task::MetaStoreTask;
use crate::user::MetaStoreUser;

/// First line of every generated CRD manifest.
const HEADER: &str =
    "# Generated from operator/crates/api by `make fix`; a test fails when it is stale.\n";

/// Returns the CRDs of all kinds.
pub fn definitions() -> Vec<CustomResourceDefinition> {
    // Derived names must fit Kubernetes' limits.
    let limit = |max: usize, child: &str| {
        let message =
            format!("the name must not be longer than {max} characters: it prefixes {child} names");
        name_rule(format!("self.metadata.name.size() <= {max}"), message)
    };
    let service_name = name_rule(
        "self.metadata.name.matches('^[a-z][-a-z0-9]*$')".to_owned(),
        "the name must start with a letter and have no dots: it is the name of a Service"
            .to_owned(),
    );

    let all = [
        (
            MetaStoreCluster::crd(),
            vec![
                limit(46, "member"),
                service_name,
                client_tls_transition(),
                bootstrap_transition(),
            ],
        ),
        (MetaStoreBackupStore::crd(), vec![]),
        (MetaStoreBackup::crd(), vec![limit(56, "Job")]),
        (MetaStoreBackupSchedule::crd(), vec![limit(41, "backup")]),
        (MetaStoreTask::crd(), vec![]),
        (MetaStoreUser::crd(), vec![limit(248, "Secret")]),
    ];
    let all = all
        .into_iter()
        .map(|(definition, rules)| with_rules(definition, rules));
    all.map(with_default_status)
        .map(with_exact_schema)
        .collect()
}

/// Returns the OpenAPI schema of a CRD's only version.
pub fn root_schema(definition: &CustomResourceDefinition) -> Value {
    json!(definition.spec.versions[0].schema)["openAPIV3Schema"].clone()
}

fn name_rule(rule: String, message: String) -> ValidationRule {
    ValidationRule {
        rule,
        message: Some(message),
        ..ValidationRule::default()
    }
}

/// The rule against a change of `tls.client.mode` that locks out all clients. It is at the root of
/// the object, because only the status has the mode that the old spec left out. The operator checks
/// the same against its own record.
fn client_tls_transition() -> ValidationRule {
    let new = "self.spec.tls.client.mode";
    let old = "oldSelf.spec.tls.client.mode";
    let is_allowed_from = |mode: &str| format!("{mode} in [{new}, 'Permissive']");

    let rule = format!(
        "!has({new}) || {new} == 'Permissive' || (has({old}) && {old} == {new}) || \
         (has(oldSelf.status) && has(oldSelf.status.access) ? {} : (!has({old}) || {}))",
        is_allowed_from("oldSelf.status.access.clientTLSMode"),
        is_allowed_from(old),
    );
    ValidationRule {
        rule,
        message: Some(CLIENT_TLS_TRANSITION.to_owned()),
        field_path: Some(".spec.tls.client.mode".to_owned()),
        ..ValidationRule::default()
    }
}

/// The rule against replacing a first start or a live migration that is still in progress.
fn bootstrap_transition() -> ValidationRule {
    let has_latest = |object: &str| {
        let restore = format!("{object}.spec.bootstrap.restore");
        format!("(has({restore}) && has({restore}.latestOrEmpty))")
    };
    let rule = format!(
        "!{} || {} || (has(oldSelf.status) && has(oldSelf.status.clusterID) && \
         (!has(oldSelf.spec.bootstrap.mirror) || \
         (has(oldSelf.status.mirror) && oldSelf.status.mirror.phase == 'Authoritative')))",
        has_latest("self"),
        has_latest("oldSelf"),
    );
    let message = "latestOrEmpty can be added only once the cluster has started, and to a mirror \
                   only after its cutover";
    ValidationRule {
        rule,
        message: Some(message.to_owned()),
        field_path: Some(".spec.bootstrap".to_owned()),
        ..ValidationRule::default()
    }
}

fn with_rules(
    mut definition: CustomResourceDefinition,
    rules: Vec<ValidationRule>,
) -> CustomResourceDefinition {
    for version in &mut definition.spec.versions {
        let schema = version.schema.as_mut();
        if let Some(schema) = schema.and_then(|schema| schema.open_api_v3_schema.as_mut()) {
            schema.x_kubernetes_validations = (!rules.is_empty()).then(|| rules.clone());
        }
    }
    definition
}

/// Sets a default status. Without one, kstatus treats a new object as ready, and `helm install
/// --wait` returns early.
fn with_default_status(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let schemas = definition.spec.versions.iter_mut().filter_map(|version| {
        version
            .schema
            .as_mut()?
            .open_api_v3_schema
            .as_mut()?
            .properties
            .as_mut()?
            .get_mut("status")
    });
    for status in schemas {
        status.default = Some(JSON(json!({"observedGeneration": -1})));
    }
    definition
}

/// Calls `visit` with the field name and the schema of everything in `schema`.
fn visit_schemas(name: &str, schema: &mut Value, visit: &impl Fn(&str, &mut Map<String, Value>)) {
    let Some(schema) = schema.as_object_mut() else {
        return;
    };
    visit(name, schema);

    for (keyword, inner) in schema {
        match (keyword.as_str(), inner) {
            ("properties", Value::Object(fields)) => {
                fields
                    .iter_mut()
                    .for_each(|(name, field)| visit_schemas(name, field, visit));
            }
            ("items" | "additionalProperties", inner) => visit_schemas(name, inner, visit),
            _ => {}
        }
    }
}

/// Narrows the schema to what the Rust types can decode.
fn with_exact_schema(definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let mut value = serde_json::to_value(&definition).expect("definitions are plain data");
    let root = &mut value["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    visit_schemas("", root, &narrow_scalar);

    let pods = "/properties/spec/properties/pods/properties";
    if let Some(overlay) = root.pointer_mut(&format!("{pods}/overlay/properties")) {
        for (name, schema) in overlay.as_object_mut().into_iter().flatten() {
            visit_schemas(name, schema, &trim_pod_template);
        }
    }
    serde_json::from_value(value).expect("the CRD is still valid")
}

fn narrow_scalar(name: &str, schema: &mut Map<String, Value>) {
    let format = schema
        .get("format")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned();
    // Kubernetes warns about these formats. `minimum` already expresses the constraint.
    if format.starts_with("uint") {
        schema.remove("format");
    }

    let is_int_or_string = schema.contains_key("x-kubernetes-int-or-string");
    if is_int_or_string && name != "port" {
        schema.insert("pattern".to_owned(), formats::QUANTITY.into());
        schema.remove("description");
        return;
    }

    let (min, max) = match format.as_str() {
        _ if is_int_or_string => (1, u32::from(u16::MAX)),
        "int32" => (i32::MIN, i32::MAX.unsigned_abs()),
        "uint32" => (0, u32::MAX),
        _ => return,
    };
    schema.entry("minimum").or_insert(min.into());
    schema.entry("maximum").or_insert(max.into());
}

/// Adapts the schema of a Pod template to an overlay. With its descriptions, the CRD would be too
/// large for `kubectl apply`.
fn trim_pod_template(name: &str, schema: &mut Map<String, Value>) {
    schema.remove("description");
    if name == "spec" {
        schema.remove("required");
    }
    if let ("metadata", Some(Value::Object(fields))) = (name, schema.get_mut("properties")) {
        fields.retain(|name, _| name == "labels" || name == "annotations");
    }
}

/// Returns the path, relative to the repository root, and the contents of each generated file.
pub fn generated_files() -> Vec<(String, String)> {
    let mut files = Vec::new();
    for definition in definitions() {
        let value = serde_json::to_value(&definition).expect("definitions are plain data");
        let text = serde_saphyr::to_string(&value).expect("JSON is YAML");
        let text = format!("{HEADER}{text}");
        let name = format!("{}.yaml", definition.spec.names.plural);
        files.push((format!("crds/{name}"), text));
    }
    files.push((
        "charts/metastore-cluster/values.schema.json".to_owned(),
        values_schema(),
    ));
    files.push((
        "docs/reference/metastorecluster.md".to_owned(),
        reference_page(),
    ));
    files
}

/// Returns the values schema of the `metastore-cluster` chart, so that Helm rejects a misspelled
/// field before Kubernetes silently prunes it.
fn values_schema() -> String {
    let spec_of = |definition: CustomResourceDefinition| {
        to_strict_schema(&root_schema(&definition)["properties"]["spec"])
    };
    let mut schedule = spec_of(MetaStoreBackupSchedule::crd());
    // The chart sets `clusterRef` itself, and has a default for `storeRef`.
    schedule["properties"]["clusterRef"] = json!(false);
    schedule["required"] = json!(["schedule"]);

    let mut user = spec_of(MetaStoreUser::crd());
    // The chart derives the object's name from `name`.
    user["properties"]["clusterRef"] = json!(false);
    user["properties"]["name"]["pattern"] = json!(formats::NAME);
    user["required"] = json!(["name"]);

    let string_map = json!({"type": "object", "additionalProperties": {"type": "string"}});
    let schema = json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "$comment": "Generated from operator/crates/api by `make fix`; a test fails when it is stale.",
        "type": "object",
        "additionalProperties": false,
        "properties": {
            "global": {"type": "object"},
            // For the `condition` of a parent chart's dependency.
            "enabled": {"type": "boolean"},
            "nameOverride": {"type": "string"},
            "fullnameOverride": {"type": "string", "pattern": "^([a-z]([-a-z0-9]{0,44}[a-z0-9])?)?$"},
            "labels": string_map,
            "annotations": string_map,
            "spec": spec_of(MetaStoreCluster::crd()),
            "backupStore": spec_of(MetaStoreBackupStore::crd()),
            "backups": {"type": "object", "additionalProperties": schedule},
            "users": {"type": "array", "items": user},
            "test": {
                "type": "object",
                "additionalProperties": false,
                "properties": {"image": {"type": "string"}},
            },
        },
    });

    let text = serde_json::to_string_pretty(&schema).expect("schemas are plain data");
    text + "\n"
}

/// Strips Kubernetes extensions from a schema, and forbids unknown fields.
fn to_strict_schema(schema: &Value) -> Value {
    match schema {
        Value::Object(fields) => {
            let is_retained = |key: &str| {
                !key.starts_with("x-kubernetes-")
                    && !["description", "default", "format", "nullable"].contains(&key)
            };

            let mut strict_schema = serde_json::Map::new();
            for (key, value) in fields.iter().filter(|(key, _)| is_retained(key)) {
                let value = match (key.as_str(), value) {
                    // These keys are field names, not schema keywords.
                    ("properties", Value::Object(properties)) => {
                        let strict = |(name, schema): (&String, &Value)| {
                            (name.clone(), to_strict_schema(schema))
                        };
                        Value::Object(properties.iter().map(strict).collect())
                    }
                    _ => to_strict_schema(value),
                };
                strict_schema.insert(key.clone(), value);
            }

            if strict_schema.contains_key("properties") {
                strict_schema
                    .entry("additionalProperties")
                    .or_insert(json!(false));
            }
            Value::Object(strict_schema)
        }
        Value::Array(values) => values.iter().map(to_strict_schema).collect(),
        other => other.clone(),
    }
}

fn reference_page() -> String {
    let mut page = String::from(
        "<!-- Generated from operator/crates/api by `make fix`; a test fails when it is stale. -->

# Custom resources

The kinds of `metastore.io/v1alpha1`, field by field. `kubectl explain metastorecluster.spec` shows the same.
*Default* is what the API server fills in; fields without one may be absent, unless they are *required*.
",
    );
    for definition in definitions() {
        let root = &root_schema(&definition);
        let short: Vec<_> = definition
            .spec
            .names
            .short_names
            .iter()
            .flatten()
            .cloned()
            .collect();
        let kind = &definition.spec.names.kind;
        page.push_str(&format!("\n## {kind}\n\n"));
        page.push_str(&format!(
            "{} Short name: `{}`.\n",
            str_at(root, "description"),
            short.join("`, `")
        ));
        for part in ["spec", "status"] {
            let Some(schema) = root["properties"].get(part) else {
                continue;
            };
            page.push_str(&format!("\n### {kind}: {part}\n\n"));
            page.push_str("| Field | Type | Default | Description |\n|---|---|---|---|\n");
            write_fields(&mut page, schema, "");
            let rules = collect_rules(schema, part);
            if !rules.is_empty() {
                page.push_str(
                    "\nThe API server rejects an object that violates any of these rules:\n\n",
                );
                for (field_path, message) in rules {
                    page.push_str(&format!("* `{field_path}`: {message}.\n"));
                }
            }
        }
    }
    page
}

fn str_at<'a>(schema: &'a Value, key: &str) -> &'a str {
    schema[key].as_str().unwrap_or_default()
}

fn write_fields(page: &mut String, schema: &Value, prefix: &str) {
    let required: Vec<_> = schema["required"]
        .as_array()
        .into_iter()
        .flatten()
        .collect();

    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let path = format!("{prefix}{name}");
        let (type_name, inner) = type_of(field);
        let default = match &field["default"] {
            Value::Null if required.contains(&&Value::String(name.clone())) => {
                "*required*".to_owned()
            }
            Value::Null | Value::Object(_) => String::new(),
            value => format!("`{value}`"),
        };
        let description = str_at(field, "description")
            .replace('\n', " ")
            .replace('|', "\\|");
        page.push_str(&format!(
            "| `{path}` | {type_name} | {default} | {description} |\n"
        ));

        // Built-in types are documented by Kubernetes.
        let is_builtin = [
            "resources",
            "affinity",
            "tolerations",
            "overlay",
            "conditions",
        ]
        .contains(&name.as_str());
        if !is_builtin && let Some(inner) = inner {
            let separator = if str_at(field, "type") == "array" {
                "[]."
            } else {
                "."
            };
            write_fields(page, inner, &format!("{path}{separator}"));
        }
    }
}

/// Returns the display name of a field's type, and its nested schema.
fn type_of(field: &Value) -> (String, Option<&Value>) {
    if let Some(values) = field["enum"].as_array() {
        let names: Vec<_> = values
            .iter()
            .filter_map(Value::as_str)
            .map(|name| format!("`{name}`"))
            .collect();
        return (names.join(", "), None);
    }
    match str_at(field, "type") {
        "array" => {
            let (type_name, inner) = type_of(&field["items"]);
            (format!("list of {type_name}"), inner)
        }
        "object" if field["additionalProperties"].is_object() => {
            ("map of strings".to_owned(), None)
        }
        "object" => ("object".to_owned(), Some(field)),
        "string" if str_at(field, "pattern").contains("(ms|s|m|h))*") => {
            ("duration".to_owned(), None)
        }
        "string" if field["pattern"] == formats::QUANTITY => ("quantity".to_owned(), None),
        "string" if str_at(field, "format") == "date-time" => ("time".to_owned(), None),
        other => (other.to_owned(), None),
    }
}

fn collect_rules(schema: &Value, field_path: &str) -> Vec<(String, String)> {
    let mut rules: Vec<_> = schema["x-kubernetes-validations"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|rule| (field_path.to_owned(), str_at(rule, "message").to_owned()))
        .collect();
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        rules.extend(collect_rules(field, &format!("{field_path}.{name}")));
    }
    if schema["items"].is_object() {
        rules.extend(collect_rules(&schema["items"], &format!("{field_path}[]")));
    }
    rules
}
