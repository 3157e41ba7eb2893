//! Text files that people write.

use std::io;
use std::path::Path;

/// Reads a file as UTF-8, or in the encoding that its byte order mark names. The mark is not part
/// of the text.
///
/// # Errors
/// The error of reading the file, or `InvalidData` if it is not valid in that encoding.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Decodes the contents of a file, as [`read`] does.
///
/// # Errors
/// `InvalidData` if the contents are not valid in their encoding.
pub fn decode(contents: &[u8]) -> io::Result<String> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(contents);
    if is_malformed {
        let message = format!("the file is not valid {}", encoding.name());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(text.into_owned())
}

/// Returns the password in the contents of a file: the text without its final line breaks.
///
/// # Errors
/// `InvalidData` if the contents are not valid in their encoding.
pub fn password(contents: &[u8]) -> io::Result<String> {
    Ok(decode(contents)?.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_visible_text() {
        for contents in [
            &b" p\xc3\xa4"[..],
            b"\xef\xbb\xbf p\xc3\xa4\r\n",
            b"\xff\xfe \0p\0\xe4\0\r\0\n\0",
            b"\xfe\xff\0 \0p\0\xe4\0\n",
        ] {
            assert_eq!(password(contents).unwrap(), " pä", "{contents:?}");
        }
    }

    #[test]
    fn another_encoding_is_not_guessed() {
        let error = decode(b"p\xe4ss").unwrap_err();
        assert_eq!(error.to_string(), "the file is not valid UTF-8");
    }
}
