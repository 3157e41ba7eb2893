//! Output formats of etcdutl.

use std::io::Write as _;

use super::{EXIT_BAD_FEATURE, Failure};

/// Writes a line to stdout. Exits quietly on a broken pipe.
pub(super) fn print_line(line: impl AsRef<str>) {
    if writeln!(std::io::stdout(), "{}", line.as_ref()).is_err() {
        std::process::exit(1);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Comma-separated values.
    Simple,
    /// One JSON object.
    Json,
    /// A table with a border.
    Table,
    /// One line for each value.
    Fields,
}

impl Format {
    /// Parses `--write-out`.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let failure = |text: &str| {
            Err(Failure {
                text: text.to_owned(),
                status: EXIT_BAD_FEATURE,
            })
        };
        match text {
            "simple" => Ok(Self::Simple),
            "json" => Ok(Self::Json),
            "table" => Ok(Self::Table),
            "fields" => Ok(Self::Fields),
            "protobuf" => failure("protobuf not supported as output format"),
            _ => failure("unsupported output format"),
        }
    }
}

/// One output column, with its label and value for each format.
pub(super) struct Column {
    /// The column heading in the `table` format.
    pub heading: &'static str,
    /// The field name in the `fields` format.
    pub field: &'static str,
    /// The key in the `json` format.
    pub json_key: &'static str,
    /// The value in the `simple` and `table` formats.
    pub text: String,
    /// The value in the `fields` and `json` formats.
    pub value: serde_json::Value,
}

impl Column {
    pub fn new(
        heading: &'static str,
        field: &'static str,
        json_key: &'static str,
        value: impl ToString + Into<serde_json::Value>,
    ) -> Self {
        Self {
            heading,
            field,
            json_key,
            text: value.to_string(),
            value: value.into(),
        }
    }

    pub fn with_text(self, text: String) -> Self {
        Self { text, ..self }
    }
}

pub(super) fn print(format: Format, columns: &[Column]) {
    match format {
        Format::Simple => {
            let texts: Vec<&str> = columns.iter().map(|column| column.text.as_str()).collect();
            print_line(texts.join(", "));
        }
        Format::Json => {
            // Built by hand because serde_json would sort the keys.
            let fields: Vec<String> = columns
                .iter()
                .map(|column| format!("\"{}\":{}", column.json_key, column.value))
                .collect();
            print_line(format!("{{{}}}", fields.join(",")));
        }
        Format::Table => {
            let headings: Vec<_> = columns.iter().map(|column| column.heading).collect();
            let row = columns.iter().map(|column| column.text.clone()).collect();
            print_line(metastore_cli::table(&headings, [row].into_iter()));
        }
        Format::Fields => {
            for column in columns {
                match &column.value {
                    serde_json::Value::String(text) => {
                        print_line(format!("\"{}\" : {text}", column.field))
                    }
                    value => print_line(format!("\"{}\" : {value}", column.field)),
                }
            }
        }
    }
}
