//! The rows of `Table::Auth`, which hold what etcd keeps in its buckets `auth`, `authUsers` and
//! `authRoles`, in the same encoding.

use bytes::Bytes;

/// The row for whether authentication is enabled: one byte, 1 or 0. Disabled if missing.
pub const ENABLED_ROW: Bytes = Bytes::from_static(b"enabled");
/// The row for the auth revision: 8 bytes, big-endian. If the row is missing, the revision is 1.
pub const REVISION_ROW: Bytes = Bytes::from_static(b"revision");

pub(crate) const USER_PREFIX: &[u8] = b"user/";
pub(crate) const ROLE_PREFIX: &[u8] = b"role/";

/// The key of a user's row, which holds an `authpb.User`.
pub fn user_row(name: &str) -> Bytes {
    [USER_PREFIX, name.as_bytes()].concat().into()
}

/// The key of a role's row, which holds an `authpb.Role`.
pub fn role_row(name: &str) -> Bytes {
    [ROLE_PREFIX, name.as_bytes()].concat().into()
}
