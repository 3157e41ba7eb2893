//! PEM files, read as Go's `encoding/pem` reads them: a damaged block does not hide the others.

use std::path::Path;

const BEGIN: &[u8] = b"-----BEGIN ";

/// The target of the warnings that [`warn_about_damage`] logs.
pub const LOG_TARGET: &str = module_path!();

/// An intact block.
#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    /// The type, such as `CERTIFICATE`.
    pub label: String,
    /// The decoded contents.
    pub der: Vec<u8>,
}

/// A block that cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the PEM block at line {line} is incomplete, is not base64, or does not begin its line")]
pub struct DamagedBlock {
    /// The number of its first line, counted from 1.
    pub line: usize,
}

/// Returns all blocks of a file, in order. Text outside the blocks is ignored.
pub fn blocks(file: &[u8]) -> Vec<Result<Block, DamagedBlock>> {
    let lines: Vec<_> = file.split(|byte| *byte == b'\n').zip(1..).collect();
    let has_begin = |line: &[u8]| line.windows(BEGIN.len()).any(|text| text == BEGIN);

    // The parser gets one block at a time, because it would read past a missing END line.
    let mut blocks = Vec::new();
    let mut rest = &lines[..];
    while let Some(start) = rest.iter().position(|(line, _)| has_begin(line)) {
        let (first, line) = rest[start];
        rest = &rest[start + 1..];
        let body = rest.iter().map(|(line, _)| *line);
        let body = body.take_while(|line| !line.starts_with(BEGIN));
        blocks.push(parse_block(first, body).ok_or(DamagedBlock { line }));
    }
    blocks
}

fn parse_block<'a>(first: &'a [u8], body: impl Iterator<Item = &'a [u8]>) -> Option<Block> {
    // Indenting a block, or putting `#` before it, disables it.
    if !first.starts_with(BEGIN) {
        return None;
    }

    // Go ignores headers and empty lines. The parser would take all that precedes an empty line
    // for headers.
    let body = body
        .skip_while(|line| line.contains(&b':'))
        .filter(|line| !line.trim_ascii().is_empty());
    let lines: Vec<_> = [first].into_iter().chain(body).collect();
    let block = ::pem::parse(lines.join(&b'\n')).ok()?;
    Some(Block {
        label: block.tag().to_owned(),
        der: block.into_contents(),
    })
}

/// Returns the blocks that Go would read.
pub(crate) fn intact_blocks(file: &[u8]) -> impl Iterator<Item = Block> {
    blocks(file).into_iter().flatten()
}

/// Returns the contents of the intact `CERTIFICATE` blocks.
pub fn certificates(file: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    intact_blocks(file)
        .filter(|block| block.label == "CERTIFICATE")
        .map(|block| block.der)
}

/// Logs a warning for each block in the contents of this file that is skipped.
pub fn warn_about_damage(path: &Path, contents: &[u8]) {
    for error in blocks(contents).into_iter().filter_map(Result::err) {
        tracing::warn!(file = %path.display(), %error, "skipping a damaged PEM block");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "-----BEGIN A-----\nAQID\nBA==\n-----END A-----\n";

    fn good() -> Result<Block, DamagedBlock> {
        Ok(Block {
            label: "A".to_owned(),
            der: vec![1, 2, 3, 4],
        })
    }

    #[test]
    fn the_layout_of_a_block_does_not_matter() {
        for file in [
            GOOD.replace('\n', "\r\n"),
            GOOD.replace('\n', " \t\n"),
            GOOD.replace('\n', "\n\n"),
            GOOD.replace("AQID", "Comment: ours\n\n  AQ ID"),
            GOOD.replace("AQID", "Comment: ours\nAQID"),
            format!("subject=CN = a\n{GOOD}\nThe end: here"),
            GOOD.trim_end().to_owned(),
        ] {
            assert_eq!(blocks(file.as_bytes()), [good()], "{file:?}");
        }
    }

    #[test]
    fn a_damaged_block_does_not_hide_its_neighbours() {
        for damaged in [
            "-----BEGIN A-----\nMIIB\n".to_owned(),
            GOOD.replace("AQID", "AQ…"),
            GOOD.replace("END A", "END B"),
            GOOD.replace("BEGIN A-----", "BEGIN A"),
            format!("# {GOOD}"),
            format!("\u{feff}{GOOD}"),
        ] {
            let file = format!("{GOOD}{damaged}{GOOD}");
            let expected = [good(), Err(DamagedBlock { line: 5 }), good()];
            assert_eq!(blocks(file.as_bytes()), expected, "{damaged:?}");
        }
    }
}
