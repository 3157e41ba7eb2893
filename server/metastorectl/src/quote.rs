//! Go-style string quoting and etcdctl-style argument splitting, on arbitrary bytes.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStringExt;

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

use crate::failure::{ExitCode, Failure};

/// Quotes bytes like Go's `%q`.
pub fn quote(bytes: &[u8]) -> String {
    let mut text = String::from("\"");
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            push_character(&mut text, character);
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text.push('"');
    text
}

fn push_character(text: &mut String, character: char) {
    let code_point = u32::from(character);
    match character {
        '"' | '\\' => text.extend(['\\', character]),
        ' '..='~' => text.push(character),
        '\u{7}' => text.push_str("\\a"),
        '\u{8}' => text.push_str("\\b"),
        '\u{c}' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\u{b}' => text.push_str("\\v"),
        _ if character.is_ascii() => text.push_str(&format!("\\x{code_point:02x}")),
        _ if is_printable(character) => text.push(character),
        '\u{80}'..='\u{ffff}' => text.push_str(&format!("\\u{code_point:04x}")),
        _ => text.push_str(&format!("\\U{code_point:08x}")),
    }
}

/// Returns whether a non-ASCII character is printable. For Go, those are the letters, marks,
/// numbers, punctuation and symbols.
fn is_printable(character: char) -> bool {
    !matches!(
        character.general_category_group(),
        GeneralCategoryGroup::Separator | GeneralCategoryGroup::Other
    )
}

/// Parses a Go string literal at the start of `text`. Returns its bytes and the rest.
pub fn unquote(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        return split_once(raw, |byte| *byte == b'`').map(|(raw, rest)| (raw.to_vec(), rest));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut bytes = Vec::new();
    loop {
        let (first, tail) = rest.split_first()?;
        rest = tail;
        match first {
            b'"' => return Some((bytes, rest)),
            b'\\' => rest = unescape(rest, &mut bytes)?,
            other => bytes.push(*other),
        }
    }
}

/// Splits `text` around the first byte that matches.
pub fn split_once(text: &[u8], is_separator: impl Fn(&u8) -> bool) -> Option<(&[u8], &[u8])> {
    let end = text.iter().position(is_separator)?;
    Some((&text[..end], &text[end + 1..]))
}

/// Strips Unicode white space from both ends, like Go's `strings.TrimSpace`.
pub fn trim_space(text: &[u8]) -> &[u8] {
    let start = text.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    let text = &text[start.len() - start.trim_start().len()..];
    let last = text.utf8_chunks().last();
    let last = last.filter(|chunk| chunk.invalid().is_empty());
    let end = last.map_or("", |chunk| chunk.valid());
    &text[..text.len() - (end.len() - end.trim_end().len())]
}

/// Splits `text` before its first Unicode white space, which must precede any invalid UTF-8.
pub fn split_word(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = text
        .utf8_chunks()
        .next()?
        .valid()
        .find(char::is_whitespace)?;
    Some(text.split_at(end))
}

/// Parses the escape sequence after a backslash.
fn unescape<'a>(rest: &'a [u8], bytes: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (kind, tail) = rest.split_first()?;
    let unescaped_byte = match kind {
        b'a' => 7,
        b'b' => 8,
        b'f' => 12,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'v' => 11,
        b'"' | b'\\' => *kind,
        b'x' | b'0'..=b'7' => {
            let (byte, tail) = match kind {
                b'x' => parse_digits(tail, 2, 16)?,
                _ => parse_digits(rest, 3, 8)?,
            };
            bytes.push(u8::try_from(byte).ok()?);
            return Some(tail);
        }
        b'u' | b'U' => {
            let digits = if *kind == b'u' { 4 } else { 8 };
            let (character, tail) = parse_digits(tail, digits, 16)?;
            let character = char::from_u32(character)?;
            bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            return Some(tail);
        }
        _ => return None,
    };

    bytes.push(unescaped_byte);
    Some(tail)
}

/// Parses a number with exactly `digits` digits.
fn parse_digits(text: &[u8], digits: usize, radix: u32) -> Option<(u32, &[u8])> {
    let (digits, rest) = text.split_at_checked(digits)?;
    let number = digits.iter().try_fold(0, |number, digit| {
        Some(number * radix + char::from(*digit).to_digit(radix)?)
    });
    Some((number?, rest))
}

/// Splits a line into arguments: words, `'literal'`, and `"quoted as in Go"`.
///
/// # Errors
/// A [`Failure`] if a quoted argument is unterminated or contains an invalid escape.
pub fn split_arguments(line: &[u8]) -> Result<Vec<OsString>, Failure> {
    let mut arguments = Vec::new();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let argument = match first {
            b'"' => unquote(rest),
            b'\'' => split_once(&rest[1..], |byte| *byte == b'\'')
                .map(|(raw, rest)| (raw.to_vec(), rest)),
            _ => {
                let (word, rest) = split_once(rest, u8::is_ascii_whitespace).unwrap_or((rest, b""));
                Some((word.to_vec(), rest))
            }
        };
        let Some((argument, tail)) = argument else {
            let text = format!(
                "unterminated quote or invalid escape: {}",
                String::from_utf8_lossy(rest)
            );
            return Err(Failure::new(ExitCode::InvalidInput, text));
        };
        arguments.push(OsString::from_vec(argument));
        rest = tail.trim_ascii_start();
    }
    Ok(arguments)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoting_round_trips() {
        for bytes in [
            &b"plain"[..],
            b"a\"b\\c",
            b"\x00\x01\n\t\x7f",
            b"\xff\xfe",
            "é✓\u{a0}\u{e000}\u{10ffff}".as_bytes(),
        ] {
            let quoted = quote(bytes);
            assert_eq!(
                unquote(quoted.as_bytes()),
                Some((bytes.to_vec(), &b""[..])),
                "{quoted}"
            );
        }
        assert_eq!(quote(b"a\x01b\n\xff"), "\"a\\x01b\\n\\xff\"");
        // The expected text matches the output of Go's strconv.Quote.
        assert_eq!(
            quote(
                "é✓ e\u{301}'\u{a0}\u{200b}\u{2028}\u{feff}\u{e000}\u{1f600}\u{e0001}".as_bytes()
            ),
            "\"é✓ e\u{301}'\\u00a0\\u200b\\u2028\\ufeff\\ue000\u{1f600}\\U000e0001\""
        );
        assert_eq!(unquote(b"`a\\n` b"), Some((b"a\\n".to_vec(), &b" b"[..])));
        for invalid in ["\"open", "`open", r#""\x+1""#, r#""\400""#, r#""\ud800""#] {
            assert_eq!(unquote(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn lines_are_split_as_in_etcdctl() {
        let arguments =
            split_arguments(b"put key \"over\\nwrote\" 'it is' --lease=1").expect("valid");
        assert_eq!(
            arguments,
            ["put", "key", "over\nwrote", "it is", "--lease=1"]
        );
        let arguments = split_arguments(b"k\xff '\xff' \"\xff\\xff\"").expect("valid");
        let arguments: Vec<_> = arguments.into_iter().map(OsString::into_vec).collect();
        assert_eq!(arguments, [&b"k\xff"[..], b"\xff", b"\xff\xff"]);
        assert!(split_arguments(b"put \"open").is_err());
    }
}
