//! Generates the table of values in each chart's README from the comments in its `values.yaml`.
//! The rest of the README is written by hand.

use std::fmt::Write as _;
use std::path::Path;

use super::{check_page, read};

const CHARTS: [&str; 2] = ["metastore-operator", "metastore-cluster"];

/// The lines of a README between which the table is generated.
const START_MARKER: &str = "<!-- Generated from values.yaml by `make fix`. -->\n";
const END_MARKER: &str = "<!-- End of the generated table. -->\n";

#[test]
fn generated_chart_pages_are_up_to_date() {
    for chart in CHARTS {
        let path = format!("charts/{chart}/README.md");
        let page = read(Path::new(&path));
        let (before, rest) = page
            .split_once(START_MARKER)
            .expect("the start of the table");
        let (_, after) = rest.split_once(END_MARKER).expect("the end of the table");

        let values_yaml = read(Path::new(&format!("charts/{chart}/values.yaml")));
        let table = values_table(&values_yaml);

        check_page(
            &path,
            &format!("{before}{START_MARKER}\n{table}\n{END_MARKER}{after}"),
        );
    }
}

/// Returns a Markdown table with a row for each value.
fn values_table(values_yaml: &str) -> String {
    let mut table = String::from("| Value | Default | Description |\n|---|---|---|\n");
    for (path, default, comment) in values(values_yaml) {
        let default = if default.is_empty() {
            String::new()
        } else {
            format!("`{default}`")
        };
        writeln!(table, "| `{path}` | {default} | {comment} |")
            .expect("writing to a string never fails");
    }
    table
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
