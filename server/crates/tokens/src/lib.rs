//! Auth token providers, selected by `--auth-token`.
//!
//! Unlike `metastore-auth`, which checks permissions, this crate reads key files and the clock.

mod backend;
mod jwt;

use std::collections::BTreeMap;
use std::time::Duration;

use metastore_auth::SimpleTokens;

pub use self::jwt::{JwtProvider, fingerprint};

/// Issues and verifies tokens.
///
/// ```
/// # use metastore_tokens::TokenProvider;
/// let provider = TokenProvider::from_options("simple", Default::default()).unwrap();
/// ```
pub enum TokenProvider {
    /// Random strings, stored in a table on each member.
    Simple(SimpleTokens),
    /// Signed, stateless tokens.
    Jwt(Box<JwtProvider>),
    /// No tokens (an empty `--auth-token`). Only certificates identify clients.
    None,
}

/// An invalid `--auth-token`: etcd's message, plus details. Report it as a usage error.
#[derive(Debug)]
pub struct TokenOptionsError {
    text: &'static str,
    detail: String,
}

impl std::fmt::Display for TokenOptionsError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "--auth-token: {}", self.text)?;
        if self.detail.is_empty() {
            Ok(())
        } else {
            write!(formatter, ": {}", self.detail)
        }
    }
}

impl std::error::Error for TokenOptionsError {}

impl TokenOptionsError {
    fn new(text: &'static str, detail: impl Into<String>) -> Self {
        Self {
            text,
            detail: detail.into(),
        }
    }

    fn invalid(detail: impl Into<String>) -> Self {
        Self::new("auth: invalid auth options", detail)
    }
}

/// Parses `kind,name=value,…`.
fn parse_option(option: &str) -> Result<(&str, BTreeMap<&str, &str>), TokenOptionsError> {
    let mut parts = option.split(',');
    let kind = parts.next().unwrap_or_default();
    let mut options = BTreeMap::new();
    for part in parts {
        let (name, value) = part
            .split_once('=')
            .filter(|(_, value)| !value.contains('='))
            .ok_or_else(|| TokenOptionsError::invalid(format!("{part:?} is not name=value")))?;
        if options.insert(name, value).is_some() {
            return Err(TokenOptionsError::invalid(format!("{name} is given twice")));
        }
    }
    Ok((kind, options))
}

impl TokenProvider {
    /// Creates the provider for `--auth-token` and reads its key files. `ttl` is
    /// `--auth-token-ttl`, which applies to simple tokens; zero means 300 s.
    ///
    /// # Errors
    /// [`TokenOptionsError`] if an option is invalid, or a key is missing, unreadable or
    /// unsuitable. Fatal.
    pub fn from_options(option: &str, ttl: Duration) -> Result<Self, TokenOptionsError> {
        let (kind, options) = parse_option(option)?;
        match kind {
            "simple" => {
                tracing::warn!("simple token is not cryptographically signed");
                Ok(Self::Simple(SimpleTokens::new(ttl)))
            }
            "jwt" => Ok(Self::Jwt(Box::new(JwtProvider::from_options(&options)?))),
            "" => Ok(Self::None),
            other => Err(TokenOptionsError::invalid(format!(
                "the token type must be simple or jwt, not {other:?}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_options_are_validated() {
        let ttl = Duration::ZERO;
        for good in ["simple", "simple,anything=1", ""] {
            assert!(TokenProvider::from_options(good, ttl).is_ok(), "{good}");
        }
        for bad in [
            "other",
            "simple,",
            "simple,a",
            "simple,a=b=c",
            "simple,a=1,a=2",
            "jwt",
            "jwt,sign-method=RS256",
            "jwt,sign-method=none",
            "jwt,sign-method=HS256,priv-key=/does/not/exist",
        ] {
            let error = TokenProvider::from_options(bad, ttl).err().expect(bad);
            assert!(
                error.to_string().starts_with("--auth-token: auth: "),
                "{error}"
            );
        }
    }
}
