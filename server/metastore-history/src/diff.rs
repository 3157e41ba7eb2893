//! Shows values and their differences. The contents of Secrets are masked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use metastore_proto::KeyValue;
use metastore_undo_planner::kubernetes::Registry;
use serde_json::Value;

use crate::selection::check_prefix;
use crate::text::printable;

const MASK: &str = "***";
/// The path of a value whose fields are unknown.
const UNREADABLE: &str = "the whole value, which is encrypted or unreadable";

fn is_secret(registry: &Registry, pair: &KeyValue) -> bool {
    registry
        .parse_key(&pair.key)
        .is_some_and(|name| name.resource == "secrets")
}

/// Prints Kubernetes objects as JSON, and other values verbatim (after their key, if there are
/// several pairs).
pub fn show(registry: &Registry, pairs: &[&KeyValue], show_secrets: bool) -> anyhow::Result<()> {
    let mut output = std::io::stdout().lock();
    let mut unreadable = Vec::new();
    for pair in pairs {
        check_prefix(registry, pair)?;
        let Some(value) = render(registry, pair, show_secrets) else {
            unreadable.push(printable(&pair.key));
            continue;
        };
        if pairs.len() > 1 && registry.object(pair).is_none() {
            writeln!(output, "{}", printable(&pair.key))?;
        }
        output.write_all(&value)?;
        writeln!(output)?;
    }
    anyhow::ensure!(
        unreadable.is_empty(),
        "cannot show values that are encrypted, or in an unknown format: {}",
        unreadable.join(", ")
    );
    Ok(())
}

fn render(registry: &Registry, pair: &KeyValue, show_secrets: bool) -> Option<Vec<u8>> {
    let is_masked = is_secret(registry, pair) && !show_secrets;
    let Some(object) = registry.object(pair) else {
        return (!is_masked).then(|| pair.value.to_vec());
    };
    let mut json = object.json().clone();
    json.get_mut("metadata")?
        .as_object_mut()?
        .remove("managedFields");

    for (name, field) in json
        .as_object_mut()
        .into_iter()
        .flatten()
        .filter(|_| is_masked)
    {
        match &name[..] {
            "apiVersion" | "kind" | "type" | "immutable" => {}
            // Mask annotations too, because kubectl and other tools copy the whole Secret into an
            // annotation.
            "metadata" => field
                .get_mut("annotations")
                .and_then(Value::as_object_mut)
                .into_iter()
                .flat_map(|annotations| annotations.values_mut())
                .for_each(|value| *value = MASK.into()),
            _ => match field.as_object_mut() {
                Some(data) => data.values_mut().for_each(|value| *value = MASK.into()),
                None => *field = MASK.into(),
            },
        }
    }
    serde_json::to_vec_pretty(&json).ok()
}

fn add_leaves(value: &Value, path: String, leaves: &mut BTreeMap<String, String>) {
    match value {
        // The list of the fields that a client manages takes one line.
        Value::Object(fields) if !fields.is_empty() && !path.ends_with("].fieldsV1") => {
            for (name, field) in fields {
                // Quote names with dots or brackets, so that no two fields have the same path.
                let is_plain = name
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
                let step = if is_plain {
                    format!(".{name}")
                } else {
                    format!("[{name:?}]")
                };
                add_leaves(field, path.clone() + &step, leaves);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                add_leaves(item, format!("{path}[{index}]"), leaves);
            }
        }
        _ => drop(leaves.insert(path, value.to_string())),
    }
}

fn leaves(registry: &Registry, pair: Option<&KeyValue>) -> BTreeMap<String, String> {
    let mut leaves = BTreeMap::new();
    let Some(pair) = pair else { return leaves };
    match registry.object(pair) {
        Some(object) if object.can_be_checked() => {
            add_leaves(object.json(), String::new(), &mut leaves)
        }
        Some(_) => drop(leaves.insert(UNREADABLE.into(), printable(&pair.value))),
        None => drop(leaves.insert("value".into(), printable(&pair.value))),
    }
    leaves.extend((pair.lease != 0).then(|| ("lease".into(), format!("{:x}", pair.lease))));
    leaves
}

/// Returns one line for each field that a write removes (`-`) or adds (`+`).
pub fn lines(
    registry: &Registry,
    current: Option<&KeyValue>,
    proposed: Option<&KeyValue>,
) -> Vec<String> {
    let Some(subject) = proposed.or(current) else {
        return Vec::new();
    };
    let (old, new) = (leaves(registry, current), leaves(registry, proposed));
    let paths = BTreeSet::from_iter(old.keys().chain(new.keys()));

    let mut lines = Vec::new();
    for path in paths
        .into_iter()
        .filter(|path| old.get(*path) != new.get(*path))
    {
        // kubectl and other tools copy a whole Secret into an annotation.
        let is_public = [".apiVersion", ".kind", ".type", ".immutable"].contains(&&path[..])
            || path.starts_with(".metadata.") && !path.starts_with(".metadata.annotations");
        let is_masked = is_secret(registry, subject) && !is_public || path == UNREADABLE;

        for (sign, value) in [('-', old.get(path)), ('+', new.get(path))] {
            let Some(value) = value else { continue };
            let shown = printable(if is_masked { MASK } else { &value[..] }.as_bytes());
            lines.push(format!("{sign} {}: {shown}", printable(path.as_bytes())));
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn diff(resource: &str, old: Value, new: Value) -> Vec<String> {
        let [old, new] = [old, new].map(|mut object| {
            (object["kind"], object["metadata"]["uid"]) = (json!("Kind"), json!("uid"));
            let key = format!("/registry/{resource}/shop/a").into();
            KeyValue {
                key,
                value: object.to_string().into(),
                ..KeyValue::default()
            }
        });
        lines(&Registry::new("/registry"), Some(&old), Some(&new))
    }

    #[test]
    fn a_diff_hides_only_secret_values() {
        let long = "x".repeat(5000);
        let applied =
            json!({"annotations": {"kubectl.kubernetes.io/last-applied-configuration": "{}"}});
        let managed = json!({"managedFields": [{"fieldsV1": {"f:data": {}}}]});
        for (new, expected) in [
            (json!({"status": {"active": 1}}), "+ .status.active: 1".to_owned()),
            (json!({"data": long}), format!("+ .data: \"{long}\"")),
            (
                json!({"metadata": applied}),
                r#"+ .metadata.annotations["kubectl.kubernetes.io/last-applied-configuration"]: "{}""#.into(),
            ),
            (json!({"metadata": managed}), r#"+ .metadata.managedFields[0].fieldsV1: {"f:data":{}}"#.into()),
        ] {
            assert_eq!(diff("jobs", json!({}), new), [expected]);
        }

        assert_eq!(
            diff("jobs", json!({"a": {"b": 1}}), json!({"a.b": 1})).len(),
            2
        );
        let secret =
            json!({"data": {"a": "hunter2"}, "metadata": {"annotations": {"a.b": "hunter2"}}});
        assert_eq!(
            diff("secrets", json!({}), secret),
            ["+ .data.a: ***", r#"+ .metadata.annotations["a.b"]: ***"#]
        );
    }
}
