//! Ranges of keys.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use metastore_revision_model::prefix_range;

/// Returns the key and range end that `--prefix` and `--from-key` select.
pub fn range(key: &[u8], end: Option<&OsString>, prefix: bool, from_key: bool) -> (Bytes, Bytes) {
    if prefix || from_key && key.is_empty() {
        return prefix_range(key);
    }
    let end = if from_key {
        Bytes::from_static(b"\0")
    } else {
        Bytes::copy_from_slice(end.map_or(&[], |end| end.as_bytes()))
    };
    (Bytes::copy_from_slice(key), end)
}
