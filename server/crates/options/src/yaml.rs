//! Converts the YAML of a configuration file to JSON, as etcd does before it reads the keys.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value as Json};
use serde_saphyr::options::{DuplicateKeyPolicy, NonFiniteFloatPolicy};
use serde_saphyr::{Span, Spanned};

/// Returns one JSON value for each YAML document in the text. A line `---` separates documents.
///
/// # Errors
///
/// The text is not valid YAML. The error names the line, but does not quote it, because the file
/// can contain passwords.
pub(crate) fn to_json(text: &str) -> Result<Vec<Json>, serde_saphyr::Error> {
    // The parser's offsets do not count a byte order mark.
    let text = text.trim_start_matches('\u{feff}');

    // Accept what etcd's YAML library accepts, such as duplicate keys and numbers like 010.
    let options = serde_saphyr::options! {
        bom_inside_document_as_content: true,
        duplicate_keys: DuplicateKeyPolicy::LastWins,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        skip_null_documents: false,
        with_snippet: false,
    };
    let documents: Vec<_> = serde_saphyr::from_str_multiple_with_options(text, options)?;
    let documents = documents.into_iter().map(|root| convert(root, text));
    Ok(documents.collect())
}

/// A YAML node. Parsing straight into [`Json`] would reject the whole file because of one number
/// that is out of range.
enum Node {
    Scalar(Json),
    /// An unquoted value that looks like a number, but does not fit into 64 bits. Random tokens and
    /// host names can look like that: `0x0123456789abcdef0123`, or `3e8712`.
    OutOfRange,
    Sequence(Vec<Spanned<Self>>),
    Mapping(BTreeMap<String, Spanned<Self>>),
}

fn convert(node: Spanned<Node>, text: &str) -> Json {
    let span = node.defined.span();
    match node.value {
        Node::Scalar(Json::String(mut value)) => {
            if has_added_line_feed(&value, span, text) {
                value.pop();
            }
            Json::String(value)
        }
        Node::Scalar(value) => value,
        Node::Sequence(items) => items.into_iter().map(|item| convert(item, text)).collect(),
        Node::Mapping(entries) => entries
            .into_iter()
            .map(|(key, value)| (key, convert(value, text)))
            .collect(),
        // etcd reads such a value as a floating-point number if that is possible, and otherwise as
        // the string that was written.
        Node::OutOfRange => {
            let written: String = text
                .chars()
                .skip(span.offset() as usize)
                .take(span.len() as usize)
                .collect();
            let number = written.replace('_', "").parse().ok();
            number
                .and_then(Number::from_f64)
                .map_or(Json::String(written), Json::Number)
        }
    }
}

/// Whether the parser has added a line feed to `value` that is not in the file.
///
/// It does so if the file ends within a block scalar (`key: >` or `key: |`), without a final line
/// break. etcd adds none. With `data-dir` as the last key, the member would otherwise start in
/// a new, empty directory.
fn has_added_line_feed(value: &str, span: Span, text: &str) -> bool {
    let Some(value) = value.strip_suffix('\n') else {
        return false;
    };

    // Only a block scalar contains its last line exactly as written: a quoted one lacks the quote.
    let last_line = text.rsplit(['\n', '\r']).next().unwrap_or_default();
    let last_line = last_line.trim_start_matches(' ');
    let ends_the_file = span.offset() + span.len() >= text.chars().count() as u64;
    ends_the_file && !last_line.is_empty() && value.ends_with(last_line)
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("any YAML value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Scalar(Json::Null))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_i128<E>(self, _: i128) -> Result<Node, E> {
        Ok(Node::OutOfRange)
    }

    fn visit_u128<E>(self, _: u128) -> Result<Node, E> {
        Ok(Node::OutOfRange)
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Number::from_f64(value).map_or(Node::OutOfRange, |number| Node::Scalar(number.into())))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Scalar(value.into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Node, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(items)).map(Node::Sequence)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<Node, A::Error> {
        BTreeMap::deserialize(MapAccessDeserializer::new(entries)).map(Node::Mapping)
    }
}
