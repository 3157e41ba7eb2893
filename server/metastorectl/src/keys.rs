//! Ranges of keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use metastore_revision_model::prefix_end;

/// Returns the key and range end that `--prefix` and `--from-key` select.
pub fn range(key: &[u8], end: Option<&OsString>, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    let zero_byte = Bytes::from_static(b"\0");
    if (prefix || from_key) && key.is_empty() {
        return (zero_byte.clone(), zero_byte);
    }
    let end = match (prefix, from_key) {
        (true, _) => prefix_end(key),
        (_, true) => zero_byte,
        _ => end
            .map(|end| Bytes::copy_from_slice(end.as_bytes()))
            .unwrap_or_default(),
    };
    (Bytes::copy_from_slice(key), end)
}
