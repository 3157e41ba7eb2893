//! Shows values and their differences. The contents of Secrets are masked.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use metastore_proto::KeyValue;
use serde_json::Value;

use crate::kubernetes::Registry;
use crate::text::printable;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
const MASK: &str = "***";
/// Longer values are truncated in a diff.
const SHOWN_CHARACTERS: usize = 400;

/// Returns an object as JSON without `managedFields`, or `None` if the value is not a readable object.
fn object_json(registry: &Registry, pair: &KeyValue) -> Option<Value> {
    let mut json = registry.object(pair).filter(|object| object.is_readable())?.json();
    json.get_mut("metadata")?.as_object_mut()?.remove("managedFields");
    Some(json)
}

fn is_secret(registry: &Registry, pair: &KeyValue) -> bool {
    registry.parse_key(&pair.key).is_some_and(|name| name.resource == "secrets")
}

/// Prints Kubernetes objects as JSON, and other values verbatim (after their key, if there are several pairs).
pub fn show(registry: &Registry, pairs: &[&KeyValue], show_secrets: bool) -> anyhow::Result<()> {
    let mut output = std::io::stdout().lock();
    let mut unreadable = Vec::new();
    for pair in pairs {
        registry.check_prefix(pair)?;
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
    let Some(mut json) = object_json(registry, pair) else {
        return (registry.object(pair).is_none() && !is_masked).then(|| pair.value.to_vec());
    };
    for (name, field) in json.as_object_mut().into_iter().flatten().filter(|_| is_masked) {
        match &name[..] {
            "apiVersion" | "kind" | "type" | "immutable" => {}
            // Mask annotations too, because kubectl and other tools copy the whole Secret into an annotation.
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
        Value::Object(fields) if !fields.is_empty() => {
            for (name, field) in fields {
                add_leaves(field, format!("{path}.{name}"), leaves);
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

/// Returns one line for each field that a write removes (`-`) or adds (`+`).
pub fn lines(
    registry: &Registry,
    current: Option<&KeyValue>,
    proposed: Option<&KeyValue>,
) -> Vec<String> {
    let Some(subject) = proposed.or(current) else { return Vec::new() };
    let leaves = |pair: Option<&KeyValue>| {
        let mut leaves = BTreeMap::new();
        let Some(pair) = pair else { return leaves };
        match object_json(registry, pair) {
            Some(json) => add_leaves(&json, String::new(), &mut leaves),
            None if registry.object(pair).is_some() => {
                drop(leaves.insert("encrypted or CBOR".into(), printable(&pair.value)))
            }
            None => drop(leaves.insert("value".into(), printable(&pair.value))),
        }
        // Omit the status, which controllers rewrite, and the last-applied annotation, which repeats other fields.
        leaves.retain(|path, _| {
            path.split(['.', '[']).nth(1) != Some("status") && !path.ends_with(LAST_APPLIED)
        });
        leaves
    };
    let (old, new) = (leaves(current), leaves(proposed));
    let mut lines = Vec::new();
    for path in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        if old.get(path) == new.get(path) {
            continue;
        }
        let is_public = [".apiVersion", ".kind", ".type", ".immutable"].contains(&&path[..])
            || path.starts_with(".metadata.") && !path.starts_with(".metadata.annotations");
        let is_masked = is_secret(registry, subject) && !is_public || path.starts_with("encrypted");
        let [before, after] =
            [&old, &new].map(|leaves| leaves.get(path).map_or("", String::as_str));
        // A long value is shown from shortly before its first difference.
        let common_len = before.chars().zip(after.chars()).take_while(|(a, b)| a == b).count();
        let skipped =
            if common_len > SHOWN_CHARACTERS / 2 { common_len - SHOWN_CHARACTERS / 8 } else { 0 };
        for (sign, value) in [('-', old.get(path)), ('+', new.get(path))] {
            let Some(value) = value else { continue };
            let mut shown: String = value.chars().skip(skipped).take(SHOWN_CHARACTERS).collect();
            shown.insert_str(0, if skipped > 0 { "…" } else { "" });
            if value.chars().count() > skipped + SHOWN_CHARACTERS {
                shown.push('…');
            }
            let shown = if is_masked { MASK } else { &shown };
            lines.push(format!(
                "{sign} {}: {}",
                printable(path.as_bytes()),
                printable(shown.as_bytes())
            ));
        }
    }
    lines
}
