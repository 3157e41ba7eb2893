//! Suggestions for mistyped names.

/// Returns the candidate closest to a mistyped name, if about a third of the name or less differs.
pub fn most_similar<'a>(
    name: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let distance = |candidate: &&str| strsim::damerau_levenshtein(name, candidate);
    candidates
        .into_iter()
        .min_by_key(distance)
        .filter(|best| distance(best) <= name.len().div_ceil(3))
}
