//! Converts the YAML of a configuration file to JSON, as etcd does before it reads the keys.

use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value as Json};
use serde_saphyr::options::{DuplicateKeyPolicy, MergeKeyPolicy, NonFiniteFloatPolicy};
use serde_saphyr::{Span, Spanned};

/// Returns one JSON value for each YAML document in the text. A line `---` separates documents.
///
/// # Errors
///
/// The text is not valid YAML. The error names the line, but does not quote it, because the file
/// can contain passwords.
pub(crate) fn to_json(text: &str) -> Result<Vec<Json>, String> {
    // The parser's offsets do not count a byte order mark.
    let text = text.trim_start_matches('\u{feff}');

    // Accept what etcd's YAML library accepts, such as duplicate keys and numbers like 010.
    let options = serde_saphyr::options! {
        bom_inside_document_as_content: true,
        // `convert_mapping` handles duplicate keys and merge keys.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        merge_keys: MergeKeyPolicy::AsOrdinary,
        legacy_octal_numbers: true,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        skip_null_documents: false,
        with_snippet: false,
    };
    let documents: Vec<_> = serde_saphyr::from_str_multiple_with_options(text, options)
        .map_err(|error| error.to_string())?;
    let documents = documents.into_iter().map(|root| convert(root, text));
    documents.collect()
}

/// A YAML node. Parsing straight into [`Json`] would reject the whole file because of one number
/// that is out of range.
enum Node {
    Scalar(Json),
    /// An unquoted value that looks like a number, but does not fit into 64 bits. Random tokens and
    /// host names can look like that: `0x0123456789abcdef0123`, or `3e8712`.
    OutOfRange,
    Sequence(Vec<Spanned<Self>>),
    /// In the order of the file, including duplicate keys.
    Mapping(Vec<Entry>),
}

type Entry = (Spanned<String>, Spanned<Node>);

fn convert(node: Spanned<Node>, text: &str) -> Result<Json, String> {
    let span = node.defined.span();
    Ok(match node.value {
        Node::Scalar(Json::String(mut value)) => {
            if has_added_line_feed(&value, span, text) {
                value.pop();
            }
            Json::String(value)
        }
        Node::Scalar(value) => value,
        Node::Sequence(items) => items
            .into_iter()
            .map(|item| convert(item, text))
            .collect::<Result<_, _>>()?,
        Node::Mapping(entries) => Json::Object(convert_mapping(entries, text)?),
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
    })
}

/// Applies the entries in order, so that a later value replaces an earlier one.
///
/// In etcd, that also holds for the values that a merge key (`<<: *shared`) copies from another
/// mapping. The YAML specification, and with it the parser, would prefer an explicit key wherever
/// it stands, so the same file could name another data directory here than in etcd.
fn convert_mapping(entries: Vec<Entry>, text: &str) -> Result<Map<String, Json>, String> {
    const MERGE_KEY: &str = "<<";

    let mut mapping = Map::new();
    for (key, value) in entries {
        let value = convert(value, text)?;

        // In quotes, `<<` is an ordinary key.
        let is_unquoted = key.defined.span().len() == MERGE_KEY.len() as u64;
        if key.value != MERGE_KEY || !is_unquoted {
            mapping.insert(key.value, value);
            continue;
        }

        let sources = match value {
            Json::Array(sources) => sources,
            source => vec![source],
        };
        // Within a list, the first mapping wins.
        for source in sources.into_iter().rev() {
            let Json::Object(source) = source else {
                return Err(format!(
                    "the merge key `<<` at line {} needs a mapping or a list of mappings, as in \
                     `<<: *name`",
                    key.defined.line()
                ));
            };
            mapping.extend(source);
        }
    }
    Ok(mapping)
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

    fn visit_map<A: MapAccess<'de>>(self, mut mapping: A) -> Result<Node, A::Error> {
        let entries = std::iter::from_fn(|| mapping.next_entry().transpose());
        entries.collect::<Result<_, _>>().map(Node::Mapping)
    }
}
