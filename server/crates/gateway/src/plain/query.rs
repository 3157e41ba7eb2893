//! Query parameters. Unknown and repeated ones are rejected, because they are usually typos.

use http::Uri;
use metastore_revision_model::key_encoding;

use super::problem::Problem;

/// The limit on query parameters. No resource accepts this many.
const PARAMETERS_MAX: usize = 16;

/// The parameters of one request.
pub struct Query(Vec<(String, Vec<u8>)>);

impl Query {
    /// Reads the query of `uri`.
    ///
    /// # Errors
    /// 400 if a parameter is not in `known`, is repeated, or has invalid percent-encoding.
    pub fn parse(uri: &Uri, known: &[&str]) -> Result<Self, Problem> {
        let query = Self::read(uri)?;
        let mut names = query.0.iter().map(|(name, _)| name.as_str());
        match names.find(|name| !known.contains(name)) {
            Some(name) => Err(Problem::bad_request(&format!(
                "unknown query parameter {name:?}; known: {}",
                known.join(", ")
            ))),
            None => Ok(query),
        }
    }

    /// Like [`Query::parse`], but accepts any parameter.
    pub fn read(uri: &Uri) -> Result<Self, Problem> {
        let mut parameters: Vec<(String, Vec<u8>)> = Vec::new();
        for pair in uri.query().unwrap_or_default().split('&') {
            if parameters.len() > PARAMETERS_MAX {
                return Err(Problem::bad_request("too many query parameters"));
            }
            if pair.is_empty() {
                continue;
            }
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            if parameters.iter().any(|(other, _)| other == name) {
                return Err(Problem::bad_request(&format!(
                    "query parameter {name:?} is given twice"
                )));
            }
            let value = key_encoding::decode(&value.replace('+', "%20"));
            let value = value.map_err(|error| Problem::bad_request(&error.to_string()))?;
            parameters.push((name.to_owned(), value.to_vec()));
        }
        Ok(Self(parameters))
    }

    /// Returns a parameter's percent-decoded value.
    pub fn bytes(&self, name: &str) -> Option<&[u8]> {
        let (_, value) = self.0.iter().find(|(other, _)| other == name)?;
        Some(value)
    }

    /// Returns an integer parameter.
    ///
    /// # Errors
    /// 400 if the value is not an integer, or is below `minimum`.
    pub fn integer(&self, name: &str, minimum: i64) -> Result<Option<i64>, Problem> {
        let Some(value) = self.bytes(name) else {
            return Ok(None);
        };
        std::str::from_utf8(value)
            .ok()
            .and_then(|value| value.parse().ok())
            .filter(|number| *number >= minimum)
            .map(Some)
            .ok_or_else(|| {
                Problem::bad_request(&format!(
                    "query parameter {name:?} must be an integer of at least {minimum}"
                ))
            })
    }

    /// Returns a boolean parameter: false if it is absent, true if it has no value.
    ///
    /// # Errors
    /// 400 if the value is neither `true` nor `false`.
    pub fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.bytes(name) {
            None | Some(b"false") => Ok(false),
            Some(b"" | b"true") => Ok(true),
            Some(_) => Err(Problem::bad_request(&format!(
                "query parameter {name:?} must be true or false"
            ))),
        }
    }
}
