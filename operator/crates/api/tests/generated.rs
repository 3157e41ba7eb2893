//! Checks that generated files are up to date and small enough for `kubectl apply`.

use std::path::Path;

use metastore_operator_api::{definitions, generated_files, root_schema};

/// Above this size, a client-side `kubectl apply` overflows its last-applied-configuration
/// annotation.
const MAX_SIZE_BYTES: usize = 200_000;

#[test]
fn generated_files_are_up_to_date() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    for (name, expected) in generated_files() {
        let actual = std::fs::read_to_string(root.join(&name)).unwrap_or_default();
        assert!(actual == expected, "{name} is stale: run `make fix`");
    }
}

#[test]
fn definitions_are_small_enough_for_kubectl_apply() {
    for definition in definitions() {
        let bytes = serde_json::to_string(&definition).unwrap().len();
        assert!(
            bytes < MAX_SIZE_BYTES,
            "{} has {bytes} bytes",
            definition.spec.names.kind
        );
    }
}

/// `kubectl explain` must describe every field of a spec.
#[test]
fn every_field_is_documented() {
    fn check(schema: &serde_json::Value, path: &str, problems: &mut Vec<String>) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            if field["description"].as_str().unwrap_or_default().is_empty() {
                problems.push(path.clone());
            }
            // Kubernetes documents the fields of a Pod template.
            if name != "overlay" {
                check(field, &path, problems);
            }
        }
    }
    let mut problems = Vec::new();
    for definition in definitions() {
        let schema = &root_schema(&definition)["properties"]["spec"];
        check(schema, &definition.spec.names.kind, &mut problems);
    }
    assert!(
        problems.is_empty(),
        "not documented: {}",
        problems.join(", ")
    );
}
