//! Booleans and integers, parsed as by Go's flag package.

/// An invalid number, boolean or duration, with the error messages of Go's flag package.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ParseError {
    #[error("parse error")]
    Syntax,
    #[error("value out of range")]
    Range,
}

/// Go's `strconv.ParseBool`.
///
/// # Errors
/// [`ParseError::Syntax`] if Go does not accept the text as a boolean.
pub fn parse_boolean(text: &str) -> Result<bool, ParseError> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(ParseError::Syntax),
    }
}

/// Go's `strconv.ParseUint(text, 0, 64)`: decimal, or with the prefixes 0x, 0o, 0b and 0.
/// Underscores may separate digits.
///
/// # Errors
/// [`ParseError::Syntax`], or [`ParseError::Range`] on overflow: fix the input.
pub fn parse_unsigned(text: &str) -> Result<u64, ParseError> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match lower.as_str() {
        number if number.starts_with("0x") => (&number[2..], 16),
        number if number.starts_with("0o") => (&number[2..], 8),
        number if number.starts_with("0b") => (&number[2..], 2),
        number if number.len() > 1 && number.starts_with('0') => (&number[1..], 8),
        number => (number, 10),
    };
    let digits = match radix {
        10 => digits,
        _ => digits.strip_prefix('_').unwrap_or(digits),
    };
    let is_number =
        |part: &str| !part.is_empty() && part.chars().all(|digit| digit.is_digit(radix));
    if !digits.split('_').all(is_number) {
        return Err(ParseError::Syntax);
    }
    u64::from_str_radix(&digits.replace('_', ""), radix).map_err(|_| ParseError::Range)
}

/// Go's `strconv.ParseInt(text, 0, 64)`: as [`parse_unsigned`], with a sign.
///
/// # Errors
/// [`ParseError::Syntax`], or [`ParseError::Range`] on overflow: fix the input.
pub fn parse_signed(text: &str) -> Result<i64, ParseError> {
    let (sign, digits) = match text.as_bytes().first() {
        Some(b'-') => (-1, &text[1..]),
        Some(b'+') => (1, &text[1..]),
        _ => (1, text),
    };
    let number = sign * i128::from(parse_unsigned(digits)?);
    i64::try_from(number).map_err(|_| ParseError::Range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_parse_as_in_go() {
        for (text, number) in [
            ("0", 0),
            ("10", 10),
            ("+5", 5),
            ("-1", -1),
            ("0x2", 2),
            ("0X_f", 15),
            ("0b11", 3),
            ("010", 8),
            ("0o10", 8),
            ("0_7", 7),
            ("1_000", 1000),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_signed(text), Ok(number), "{text}");
        }

        for text in [
            "",
            "-",
            "x",
            "0x",
            "9_",
            "_9",
            "1__0",
            "0_9",
            "08",
            "--1",
            "+-1",
            "1.0",
            " 1",
            "9223372036854775808",
        ] {
            assert!(parse_signed(text).is_err(), "{text}");
        }

        assert!(parse_unsigned("+5").is_err());
        assert_eq!(parse_unsigned("18446744073709551615"), Ok(u64::MAX));
    }
}
