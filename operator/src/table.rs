//! Output in the style of kubectl.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

/// Formats rows under a header, each column as wide as its widest cell.
pub fn format<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let rows: Vec<_> = [header.map(str::to_owned)]
        .into_iter()
        .chain(rows)
        .collect();
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.max().unwrap_or(0)
    });
    let line = |row: &[String; N]| {
        let cells: Vec<_> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        format!("{}\n", cells.join("   ").trim_end())
    };
    rows.iter().map(line).collect()
}

/// Formats the conditions of an object.
pub fn conditions(conditions: &[Condition]) -> String {
    let rows = conditions
        .iter()
        .cloned()
        .map(|row| [row.type_, row.status, row.reason, row.message]);
    format(["CONDITION", "STATUS", "REASON", "MESSAGE"], rows)
}

/// Makes the process exit quietly if it prints into a closed pipe, as under `| head`, with the status
/// that SIGPIPE gives. Rust ignores that signal, so `println!` would panic.
pub fn exit_when_output_is_closed() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload_as_str().unwrap_or_default();
        if message.starts_with("failed printing to") && message.contains("Broken pipe") {
            std::process::exit(141);
        }
        report(panic);
    }));
}
