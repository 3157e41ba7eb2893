//! Bordered tables with centred, uppercase headers and right-aligned cells.

/// Formats a table as etcdctl and etcdutl do. The last line has no line break.
pub fn table(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: Vec<_> = rows.collect();
    let header: Vec<String> = header.iter().map(|title| title.to_uppercase()).collect();
    let width = |text: &str| text.chars().count();

    let widths: Vec<usize> = header
        .iter()
        .enumerate()
        .map(|(column, title)| {
            rows.iter()
                .map(|row| width(&row[column]))
                .chain([width(title)])
                .max()
                .unwrap_or(0)
        })
        .collect();

    let border = |left: char, middle: char, right: char| {
        let parts: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", parts.join(&middle.to_string()))
    };
    let row = |cells: Vec<String>| format!("│{}│\n", cells.join("│"));

    let mut text = border('┌', '┬', '┐');
    let titles = header
        .iter()
        .zip(&widths)
        .map(|(title, &width)| format!(" {title:^width$} "));
    text.push_str(&row(titles.collect()));
    if !rows.is_empty() {
        text.push_str(&border('├', '┼', '┤'));
    }

    for cells in rows {
        let cells = cells
            .iter()
            .zip(&widths)
            .map(|(cell, &width)| format!(" {cell:>width$} "));
        text.push_str(&row(cells.collect()));
    }

    text + border('└', '┴', '┘').trim_end()
}
