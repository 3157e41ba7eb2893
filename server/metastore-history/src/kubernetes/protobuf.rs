//! Converts built-in objects from protobuf to JSON.

use std::collections::HashMap;
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use metastore_proto::encoded_field_bytes;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Map, Value, json};

/// The web UI's table of field names. `.ci/scripts/kubernetes-fields.py` writes it and explains its
/// format.
const FIELD_TABLE: &str = include_str!("../../../crates/gateway/ui/kubernetes.txt");
const DEPTH_MAX: usize = 64;

struct Field {
    name: &'static str,
    /// The field's type: empty (string), `#` (integer), `?` (bool), `!` (bytes), `~` (float), or a
    /// message's full name.
    kind: String,
    /// Whether a zero value appears in the JSON instead of being omitted.
    keeps_zero: bool,
    /// `*` for a list, `%` for a map.
    collection: Option<char>,
}

static MESSAGES: LazyLock<HashMap<&'static str, HashMap<u32, Field>>> = LazyLock::new(|| {
    let message = |line: &'static str| {
        let (message, fields) = line.split_once(' ').unwrap_or((line, ""));
        let package = message.rsplit_once('.').map_or("", |(package, _)| package);
        let mut number = 0;
        let field = |word: &'static str| {
            let (explicit_number, word) = word.split_once(';').unwrap_or(("", word));
            number = explicit_number.parse().unwrap_or(number + 1);
            let collection = word.chars().next_back().filter(|last| "*%".contains(*last));
            let word = word.trim_end_matches(['*', '%']);
            let (name, kind) = word.split_at(
                word.find(['$', '#', '?', '!', '~', ':'])
                    .unwrap_or(word.len()),
            );
            let keeps_zero = kind.ends_with('0');
            let kind = match kind.strip_prefix(':') {
                Some(full) if full.contains('.') => full.to_owned(),
                Some(local) => format!("{package}.{local}"),
                None => kind.trim_end_matches(['$', '0']).to_owned(),
            };
            (
                number,
                Field {
                    name,
                    kind,
                    keeps_zero,
                    collection,
                },
            )
        };
        (message, fields.split_whitespace().map(field).collect())
    };
    FIELD_TABLE.lines().map(message).collect()
});

#[derive(Clone, Copy)]
enum WireValue<'a> {
    Varint(u64),
    Bytes(&'a [u8]),
}

fn fields(mut bytes: &[u8]) -> Option<Vec<(u32, WireValue<'_>)>> {
    let mut fields = Vec::new();
    while !bytes.is_empty() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let length = match wire_type {
            WireType::Varint => {
                fields.push((number, WireValue::Varint(decode_varint(&mut bytes).ok()?)));
                continue;
            }
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut bytes).ok()?).ok()?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::StartGroup | WireType::EndGroup => return None,
        };
        let (value, rest) = bytes.split_at_checked(length)?;
        fields.push((number, WireValue::Bytes(value)));
        bytes = rest;
    }
    Some(fields)
}

fn group_and_version(api_version: &str) -> (&str, &str) {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    (group.split('.').next().unwrap_or(group), version)
}

/// Returns the name in the table of exactly this version of a kind.
pub fn exact_message_name(api_version: &str, kind: &str) -> Option<&'static str> {
    let (group, version) = group_and_version(api_version);
    let (name, _) = MESSAGES.get_key_value(&format!("{group}.{version}.{kind}")[..])?;
    Some(name)
}

/// Returns the name of a kind in the table. Other versions of a kind have nearly the same fields.
fn message_name(api_version: &str, kind: &str) -> Option<&'static str> {
    if let Some(name) = exact_message_name(api_version, kind) {
        return Some(name);
    }

    let (group, _) = group_and_version(api_version);
    let prefix = format!("{group}.");
    let suffix = format!(".{kind}");
    MESSAGES
        .keys()
        .filter(|name| name.starts_with(&prefix) && name.ends_with(&suffix))
        .min()
        .copied()
}

/// Converts an object to JSON. Unknown fields are keyed by field number.
pub fn to_json(api_version: &str, kind: &str, bytes: &[u8]) -> Option<Value> {
    let name = message_name(api_version, kind).unwrap_or_default();
    let mut object = Map::from_iter([
        ("apiVersion".into(), json!(api_version)),
        ("kind".into(), json!(kind)),
    ]);
    add_fields(&mut object, bytes, name, 0)?;
    if object.remove("1").is_some() {
        let metadata = WireValue::Bytes(encoded_field_bytes(bytes, 1)?);
        object.insert(
            "metadata".into(),
            convert(metadata, "meta.v1.ObjectMeta", 0)?,
        );
    }
    Some(object.into())
}

/// Removes the unknown fields from a result of [`to_json`]. Returns whether any had a value.
pub fn remove_unknown_fields(value: &mut Value) -> bool {
    let mut had_value = false;
    match value {
        Value::Object(fields) => fields.retain(|name, field| match field {
            // The keys of a map can be numbers too, but its values are never lists.
            Value::Array(values) if name.parse::<u32>().is_ok() => {
                had_value |= values.iter().any(|value| value != 0 && value != "");
                false
            }
            _ => {
                had_value |= remove_unknown_fields(field);
                true
            }
        }),
        Value::Array(items) => {
            for item in items {
                had_value |= remove_unknown_fields(item);
            }
        }
        _ => {}
    }
    had_value
}

fn add_fields(
    object: &mut Map<String, Value>,
    bytes: &[u8],
    message: &str,
    depth: usize,
) -> Option<()> {
    if depth >= DEPTH_MAX {
        return None;
    }

    let push = |object: &mut Map<String, Value>, name: &str, value| {
        object
            .entry(name)
            .or_insert(json!([]))
            .as_array_mut()
            .map(|list| list.push(value))
    };

    for (number, raw) in fields(bytes)? {
        let Some(field) = MESSAGES.get(message).and_then(|fields| fields.get(&number)) else {
            push(object, &number.to_string(), convert(raw, "!", depth)?)?;
            continue;
        };
        match (field.collection, raw) {
            (Some('%'), WireValue::Bytes(entry)) => {
                let bytes_field = |number| encoded_field_bytes(entry, number).unwrap_or_default();
                let value = convert(WireValue::Bytes(bytes_field(2)), &field.kind, depth)?;
                let map = object
                    .entry(field.name)
                    .or_insert(json!({}))
                    .as_object_mut()?;
                map.insert(String::from_utf8_lossy(bytes_field(1)).into(), value);
            }
            (Some(_), _) => push(object, field.name, convert(raw, &field.kind, depth)?)?,
            (None, WireValue::Bytes(inline)) if field.name == "^" => {
                add_fields(object, inline, &field.kind, depth + 1)?;
            }
            (None, _) => {
                let value = convert(raw, &field.kind, depth)?;
                let is_zero = matches!(raw, WireValue::Varint(0)) || value == "";
                if !value.is_null() && (field.keeps_zero || !is_zero) {
                    object.insert(field.name.into(), value);
                }
            }
        }
    }
    Some(())
}

fn convert(raw: WireValue, kind: &str, depth: usize) -> Option<Value> {
    let bytes = match raw {
        WireValue::Varint(number) if kind == "?" => return Some(json!(number != 0)),
        WireValue::Varint(number) => return Some(json!(number as i64)),
        WireValue::Bytes(bytes) => bytes,
    };
    let bytes_field = |number| encoded_field_bytes(bytes, number).unwrap_or_default();
    let int_field = |tag| match fields(bytes)?
        .into_iter()
        .find(|(number, _)| *number == tag)
    {
        Some((_, WireValue::Varint(number))) => Some(number as i64),
        _ => Some(0),
    };

    Some(match kind {
        "" => json!(String::from_utf8_lossy(bytes)),
        "!" | "#" | "?" => json!(BASE64_STANDARD.encode(bytes)),
        "~" => json!(f64::from_le_bytes(bytes.try_into().ok()?)),
        "meta.v1.Time" | "meta.v1.MicroTime" if bytes.is_empty() => Value::Null,
        "meta.v1.Time" => json!(
            jiff::Timestamp::from_second(int_field(1)?)
                .ok()?
                .to_string()
        ),
        "meta.v1.MicroTime" => {
            let time =
                jiff::Timestamp::new(int_field(1)?, i32::try_from(int_field(2)?).ok()?).ok()?;
            json!(format!("{time:.6}"))
        }
        "resource.Quantity" => json!(String::from_utf8_lossy(bytes_field(1))),
        "intstr.IntOrString" if int_field(1)? == 0 => json!(int_field(2)?),
        "intstr.IntOrString" => json!(String::from_utf8_lossy(bytes_field(3))),
        "meta.v1.FieldsV1" | "runtime.RawExtension" => {
            serde_json::from_slice(bytes_field(1)).unwrap_or_default()
        }
        message => {
            let mut object = Map::new();
            add_fields(&mut object, bytes, message, depth + 1)?;
            object.into()
        }
    })
}
