//! Queries for browsing the keyspace: prefixes, key search and deletions.
//!
//! The keyspace is flat. The web UI shows it as a tree of the key prefixes that end in a slash.

use std::ops::ControlFlow;

use bytes::Bytes;
use metastore_proto::etcdserverpb::RangeRequest;
use metastore_revision_model::{KeyRange, Revision, prefix_end};

use crate::encoding;
use crate::engine::{Direction, EngineError, RowParts, Table, break_if, scan_keys};
use crate::history_index;
use crate::reader::{ReadError, Reader};

const DELIMITER: u8 = b'/';
/// The maximum number of values sampled to estimate the size of a prefix.
const SAMPLES_MAX: usize = 1024;
/// The sample budget for all prefixes in a response.
const TOTAL_SAMPLES_MAX: usize = 32 * SAMPLES_MAX;
/// The minimum number of consecutive values sampled from each start key.
const SAMPLES_PER_START_KEY: usize = 16;
/// Bounds the memory of one read, since a value can be 1.5 MiB.
const VALUES_PER_READ: usize = 32;
/// Once this many bytes of a prefix have been sampled, only one read is made at each remaining
/// start key.
const SAMPLE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Prefixes with up to this many keys are scanned in full to find a child prefix.
const FULL_SCAN_KEYS_MAX: i64 = 20_000;

/// Statistics of the keys that share a prefix ending in a slash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrefixStats {
    /// The prefix, including the slash.
    pub prefix: Bytes,
    /// Number of keys.
    pub keys: i64,
    /// The total size of the values.
    pub bytes: u64,
    /// Whether `bytes` is extrapolated from a sample.
    pub is_estimate: bool,
    /// Whether there may be child prefixes. Always true for a prefix that is too large to scan.
    pub has_children: bool,
}

/// A key with its size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySize {
    /// The key.
    pub key: Bytes,
    /// The size of its value.
    pub bytes: u64,
}

/// One page of a key search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPage {
    /// The total number of matches.
    pub count: i64,
    /// The matches on this page.
    pub matches: Vec<KeySize>,
}

/// The position after the first slash that follows the prefix. A path segment has at least one
/// byte, so `/a/b` is in `/a/` rather than `/`.
fn child_prefix_end(key: &[u8], prefix_bytes: usize) -> Option<usize> {
    let suffix = key.get(prefix_bytes + 1..)?;
    let slash = suffix.iter().position(|byte| *byte == DELIMITER)?;
    Some(prefix_bytes + 1 + slash + 1)
}

/// Maps all spellings of a text that differ only in case to one. Invalid UTF-8 is unchanged.
fn fold_case(bytes: &[u8]) -> Vec<u8> {
    if bytes.is_ascii() {
        return bytes.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        // Going through upper case also merges letters with two lowercase forms, such as σ and ς.
        let upper = chunk.valid().to_uppercase();
        let lower: String = upper.chars().flat_map(char::to_lowercase).collect();
        folded.extend_from_slice(lower.as_bytes());
        folded.extend_from_slice(chunk.invalid());
    }
    folded
}

fn contains_all(name: &[u8], folded_terms: &[Vec<u8>]) -> bool {
    if folded_terms.is_empty() {
        return true;
    }
    let name = fold_case(name);
    folded_terms
        .iter()
        .all(|term| name.windows(term.len()).any(|part| part == term))
}

impl Reader {
    /// Returns up to `limit` prefixes directly below a prefix.
    ///
    /// # Errors
    /// [`ReadError::Engine`] if the engine fails.
    pub fn prefixes(&self, prefix: &[u8], limit: usize) -> Result<Vec<PrefixStats>, ReadError> {
        let mut prefixes = Vec::new();
        let mut range = KeyRange::prefix(prefix);
        while prefixes.len() < limit {
            let Some(child) = self.next_child_prefix(&range, prefix.len())? else {
                break;
            };
            range.start = prefix_end(&child);
            prefixes.push(child);
        }
        let samples = TOTAL_SAMPLES_MAX / prefixes.len().max(1);
        let samples = samples.clamp(SAMPLES_PER_START_KEY, SAMPLES_MAX);
        prefixes
            .into_iter()
            .map(|prefix| self.prefix_stats(prefix, samples))
            .collect()
    }

    /// Searches for keys that contain all the `search_terms` after this prefix, ignoring case.
    /// `after` is the last key of the previous page. Returns a partial result as soon as
    /// `is_cancelled` returns true.
    ///
    /// # Errors
    /// [`ReadError::Engine`] if the engine fails.
    pub fn search_keys(
        &self,
        prefix: &[u8],
        search_terms: &[Vec<u8>],
        after: &[u8],
        limit: usize,
        is_cancelled: &dyn Fn() -> bool,
    ) -> Result<KeyPage, ReadError> {
        let mut range = KeyRange::prefix(prefix);
        if search_terms.is_empty() && !after.is_empty() {
            // `after` must not move the start outside the prefix, which is all that the client may
            // read.
            range.start = range.start.max([after, b"\0"].concat().into());
        }

        let folded_terms: Vec<_> = search_terms.iter().map(|term| fold_case(term)).collect();
        let mut count = 0;
        let mut keys = Vec::new();
        scan_keys(&*self.engine(), &range, |key| {
            if is_cancelled() {
                return ControlFlow::Break(());
            }
            if !contains_all(&key[prefix.len()..], &folded_terms) {
                return ControlFlow::Continue(());
            }
            count += 1;
            if key > after && keys.len() < limit {
                keys.push(Bytes::copy_from_slice(key));
            }
            // Without search words, the total comes from the count index, so the scan can stop at a
            // full page.
            break_if(search_terms.is_empty() && keys.len() == limit)
        })?;
        if search_terms.is_empty() {
            count = self.count_with_prefix(prefix)?;
        }

        let mut matches = Vec::with_capacity(keys.len());
        for key in keys {
            // Read one at a time: a whole page of values can be large.
            let request = RangeRequest {
                key: key.clone(),
                ..RangeRequest::default()
            };
            if let Some(pair) = self.range(&request)?.kvs.first() {
                let fields = encoding::fields(pair).map_err(EngineError::from)?;
                let bytes = fields.value.len() as u64;
                matches.push(KeySize { key, bytes });
            }
        }
        Ok(KeyPage { count, matches })
    }

    /// The last revision before `before` that deleted a key. `None` if there is no such deletion,
    /// or it was compacted. Without `before`, the result is also `None` if the key exists.
    ///
    /// # Errors
    /// [`ReadError::Engine`] if the engine fails.
    pub fn deletion_revision(
        &self,
        key: &[u8],
        before: Option<i64>,
    ) -> Result<Option<i64>, ReadError> {
        let engine = self.engine();
        if before.is_none() && engine.get_latest(key, RowParts::Metadata)?.is_some() {
            return Ok(None);
        }
        let (lower, upper) = history_index::bounds(&KeyRange::single(Bytes::copy_from_slice(key)));
        let table = Table::DeletedKeys;
        let first_excluded =
            before.map(|main| history_index::row_key(table, key, Revision::new(main.max(0), 0)));
        let mut last = None;
        let mut visit = |row_key: &[u8], _: &[u8]| {
            last = Some(history_index::revision_of(row_key));
            ControlFlow::Break(())
        };
        engine.scan_range(
            table,
            &lower,
            first_excluded.as_deref().or(upper.as_deref()),
            Direction::Backward,
            &mut visit,
        )?;
        let deletion = last
            .transpose()
            .map_err(EngineError::from)?
            .map(|change| change.main);
        Ok(deletion.filter(|at| (self.compact_revision() + 1..=self.revision()).contains(at)))
    }

    /// The first child prefix in a range. Skips keys that have no further slash.
    fn next_child_prefix(
        &self,
        range: &KeyRange,
        prefix_bytes: usize,
    ) -> Result<Option<Bytes>, EngineError> {
        let mut child = None;
        if range.is_empty() {
            return Ok(child);
        }
        scan_keys(&*self.engine(), range, |key| {
            child =
                child_prefix_end(key, prefix_bytes).map(|end| Bytes::copy_from_slice(&key[..end]));
            break_if(child.is_some())
        })?;
        Ok(child)
    }

    fn prefix_stats(&self, prefix: Bytes, samples: usize) -> Result<PrefixStats, ReadError> {
        let keys = self.count_with_prefix(&prefix)?;
        let start_keys = self.sample_start_keys(&KeyRange::prefix(&prefix), keys, samples);
        let mut stats = PrefixStats {
            prefix,
            keys,
            bytes: 0,
            is_estimate: false,
            has_children: false,
        };

        let mut sampled_keys = 0_u32;
        let mut sampled_bytes = 0;
        for start_key in &start_keys {
            let mut request = RangeRequest {
                key: start_key.clone(),
                range_end: prefix_end(&stats.prefix),
                limit: VALUES_PER_READ.min(samples / start_keys.len()) as i64,
                ..RangeRequest::default()
            };
            for _ in 0..(samples / start_keys.len()).div_ceil(VALUES_PER_READ) {
                let sample = self.range(&request)?;
                for pair in &sample.kvs {
                    let fields = encoding::fields(pair).map_err(EngineError::from)?;
                    sampled_keys += 1;
                    sampled_bytes += fields.value.len();
                    stats.has_children |=
                        child_prefix_end(fields.key, stats.prefix.len()).is_some();
                    request.key = [fields.key, b"\0"].concat().into();
                }
                if !sample.more || sampled_bytes > SAMPLE_BYTES_MAX {
                    break;
                }
            }
        }

        let average = sampled_bytes as f64 / f64::from(sampled_keys.max(1));
        stats.bytes = (average * keys as f64).round() as u64;
        // Samples from several start keys may overlap.
        stats.is_estimate = start_keys.len() > 1 || i64::from(sampled_keys) < keys;
        if stats.is_estimate && !stats.has_children {
            let range = KeyRange::prefix(&stats.prefix);
            stats.has_children = keys > FULL_SCAN_KEYS_MAX
                || self
                    .next_child_prefix(&range, stats.prefix.len())?
                    .is_some();
        }
        Ok(stats)
    }

    fn count_with_prefix(&self, prefix: &[u8]) -> Result<i64, ReadError> {
        let request = RangeRequest {
            key: KeyRange::prefix(prefix).start,
            range_end: prefix_end(prefix),
            count_only: true,
            ..RangeRequest::default()
        };
        Ok(self.range(&request)?.count)
    }

    /// Where to sample: the start of the range if the sample covers all keys, otherwise evenly
    /// spaced keys.
    fn sample_start_keys(&self, range: &KeyRange, keys: i64, samples: usize) -> Vec<Bytes> {
        let mut start_keys = vec![range.start.clone()];
        if keys > samples as i64 {
            start_keys.extend(self.block_starts(range));
        }
        let step = start_keys.len().div_ceil(samples / SAMPLES_PER_START_KEY);
        start_keys.into_iter().step_by(step).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_is_folded_in_every_script_and_around_invalid_bytes() {
        for (upper, lower) in [("ÜBER", "über"), ("ΟΔΟΣ", "οδος"), ("STRASSE", "straße")]
        {
            assert_eq!(fold_case(upper.as_bytes()), fold_case(lower.as_bytes()));
        }
        assert_eq!(fold_case(b"A\xff\xc3\x9c"), b"a\xff\xc3\xbc");
    }

    #[test]
    fn a_path_segment_has_at_least_one_byte() {
        for (key, prefix, expected) in [
            ("/registry/pods/a", "", Some("/registry/")),
            ("/registry/pods/a", "/registry/", Some("/registry/pods/")),
            ("/registry/pods/a", "/registry/pods/", None),
            ("a/b", "", Some("a/")),
            ("a//b", "a/", None),
            ("a//b/c", "a/", Some("a//b/")),
            ("a", "", None),
            ("a/", "a/", None),
        ] {
            let actual = child_prefix_end(key.as_bytes(), prefix.len()).map(|end| &key[..end]);
            assert_eq!(actual, expected, "{key} below {prefix}");
        }
    }
}
