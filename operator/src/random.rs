//! Random names and passwords.

/// Letters and digits of random names and passwords: none looks like another, and they form no words.
pub(crate) const LETTERS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// Random letters at the end of a member's name.
pub(crate) const NAME_LETTERS: usize = 5;

/// Returns random lowercase letters and digits.
pub(crate) fn random_text(length: usize) -> String {
    (0..length).map(|_| LETTERS[rand::random_range(0..LETTERS.len())] as char).collect()
}
