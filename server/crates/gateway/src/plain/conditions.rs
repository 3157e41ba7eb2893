//! `If-Match` and `If-None-Match`: entity tags are revisions.
//!
//! A key's ETag is its quoted mod revision. A missing key has the ETag `"0"`, so that a client can
//! express "only if it does not exist" in either header.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, header};
use metastore_proto::etcdserverpb::{Compare, compare};

use super::problem::Problem;

/// The tags that one header lists.
#[derive(Clone, Debug, PartialEq, Eq)]
enum EntityTags {
    /// `*`: any key that exists.
    Any,
    /// These revisions; a tag that is not a revision matches nothing.
    Revisions(Vec<i64>),
}

impl EntityTags {
    fn parse(
        headers: &HeaderMap,
        name: &HeaderName,
        allows_weak: bool,
    ) -> Result<Option<Self>, Problem> {
        let mut revisions = Vec::new();
        let mut is_present = false;
        for value in headers.get_all(name) {
            is_present = true;
            let text = value.to_str().unwrap_or_default();
            if text.trim() == "*" {
                return Ok(Some(Self::Any));
            }

            for tag in text.split(',') {
                let tag = tag.trim();
                let weak_tag = tag.strip_prefix("W/");
                let unquoted = weak_tag
                    .unwrap_or(tag)
                    .strip_prefix('"')
                    .and_then(|tag| tag.strip_suffix('"'))
                    .ok_or_else(|| {
                        Problem::bad_request(&format!(
                            "{name}: {tag} is not an entity tag; write \"REVISION\" with its quotes, or *"
                        ))
                    })?;

                // A weak tag never matches in a strong comparison.
                if weak_tag.is_some() && !allows_weak {
                    continue;
                }
                revisions.extend(unquoted.parse::<i64>().ok().filter(|number| *number >= 0));
            }
        }

        Ok(is_present.then_some(Self::Revisions(revisions)))
    }

    fn matches(&self, revision: i64) -> bool {
        match self {
            Self::Any => revision > 0,
            Self::Revisions(revisions) => revisions.contains(&revision),
        }
    }
}

/// The HTTP preconditions of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conditions {
    if_match: Option<EntityTags>,
    if_none_match: Option<EntityTags>,
}

impl Conditions {
    /// Parses the `If-Match` and `If-None-Match` headers.
    ///
    /// # Errors
    /// 400 if a value is not an entity tag.
    pub fn parse(headers: &HeaderMap) -> Result<Self, Problem> {
        Ok(Self {
            if_match: EntityTags::parse(headers, &header::IF_MATCH, false)?,
            if_none_match: EntityTags::parse(headers, &header::IF_NONE_MATCH, true)?,
        })
    }

    /// Whether the request is unconditional.
    pub fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Whether `If-Match` fails for a key with this mod revision, which is 0 for a missing key.
    pub fn if_match_fails(&self, revision: i64) -> bool {
        self.if_match
            .as_ref()
            .is_some_and(|tags| !tags.matches(revision))
    }

    /// Whether `If-None-Match` matches this revision, meaning that the client already has it.
    pub fn is_not_modified(&self, revision: i64) -> bool {
        self.if_none_match
            .as_ref()
            .is_some_and(|tags| tags.matches(revision))
    }

    /// Whether the key must be read before the transaction: `If-Match` with several tags
    /// means "one of them", and a transaction can only express "all of them".
    pub fn needs_read(&self) -> bool {
        matches!(&self.if_match, Some(EntityTags::Revisions(revisions)) if revisions.len() != 1)
    }

    /// Returns the comparisons that enforce the conditions. Pass the key's mod revision if
    /// [`Self::needs_read`].
    pub fn compares(&self, key: &Bytes, read_revision: Option<i64>) -> Vec<Compare> {
        let mut compares = Vec::new();
        match (&self.if_match, read_revision) {
            (Some(_), Some(revision)) => compares.push(compare_mod_revision(key, revision, true)),
            (Some(EntityTags::Any), None) => compares.push(compare_mod_revision(key, 0, false)),
            (Some(EntityTags::Revisions(revisions)), None) => {
                compares.extend(
                    revisions
                        .iter()
                        .map(|revision| compare_mod_revision(key, *revision, true)),
                );
            }
            (None, _) => {}
        }
        match &self.if_none_match {
            Some(EntityTags::Any) => compares.push(compare_mod_revision(key, 0, true)),
            Some(EntityTags::Revisions(revisions)) => {
                compares.extend(
                    revisions
                        .iter()
                        .map(|revision| compare_mod_revision(key, *revision, false)),
                );
            }
            None => {}
        }
        compares
    }
}

/// Returns a comparison of the key's mod revision, which is 0 for a missing key.
pub fn compare_mod_revision(key: &Bytes, revision: i64, equal: bool) -> Compare {
    let result = if equal {
        compare::CompareResult::Equal
    } else {
        compare::CompareResult::NotEqual
    };
    Compare {
        result: result.into(),
        target: compare::CompareTarget::Mod.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
    }
}

/// The entity tag of a revision.
pub fn entity_tag(revision: i64) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{revision}\"")).expect("digits and quotes are a header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: HeaderName, value: &'static str) -> Result<Conditions, Problem> {
        let headers = [(name, HeaderValue::from_static(value))];
        Conditions::parse(&headers.into_iter().collect())
    }

    #[test]
    fn tags_are_compared_strongly_for_writes_and_weakly_for_reads() {
        let conditions = parse(header::IF_MATCH, "\"5\", W/\"7\"").expect("valid");
        assert!(!conditions.if_match_fails(5));
        assert!(conditions.if_match_fails(7), "a weak tag");
        let conditions = parse(header::IF_NONE_MATCH, "W/\"7\",\"other\"").expect("valid");
        assert!(conditions.is_not_modified(7) && !conditions.is_not_modified(0));
        let conditions = parse(header::IF_MATCH, "*").expect("valid");
        assert!(conditions.if_match_fails(0) && !conditions.if_match_fails(1));
        assert!(parse(header::IF_MATCH, "5").is_err());
    }
}
