//! Random names and passwords.

/// Alphabet for random names and passwords, without look-alike characters or vowels.
pub(crate) const ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// Length of the random suffix in a member's name.
pub(crate) const NAME_SUFFIX_LENGTH: usize = 5;
/// Length of a generated password. 32 characters from an alphabet of 27 give more than 128 bits of
/// entropy.
pub(crate) const PASSWORD_LENGTH: usize = 32;

pub(crate) fn random_string(length: usize) -> String {
    (0..length)
        .map(|_| ALPHABET[rand::random_range(0..ALPHABET.len())] as char)
        .collect()
}
