//! The replicated auth state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use metastore_proto::authpb;
use metastore_proto::authpb::permission::Type;
use metastore_store::engine::EngineError;
use prost::Message;

use crate::key_set::KeySet;
use crate::rows::{ENABLED_ROW, REVISION_ROW, ROLE_PREFIX, USER_PREFIX};

/// The name of the superuser and of its role.
pub const ROOT: &str = "root";

/// The initial auth revision, as in etcd.
const FIRST_REVISION: u64 = 1;

/// The memory of a user or a role, without its name and its lists: the record, its entry in the map,
/// and the overhead of their allocations.
const RECORD_BYTES: usize = 384;
/// The memory of a role that is granted to a user, without the role's name.
const GRANT_BYTES: usize = 64;
/// The memory of a permission, without its keys: its record, and its interval in both key sets.
const PERMISSION_BYTES: usize = 320;

/// A role's permissions. Its users share them, so that memory does not grow with the number of
/// users times the number of permissions.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    pub(crate) read: KeySet,
    pub(crate) write: KeySet,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Role {
    record: authpb::Role,
    permissions: Arc<Permissions>,
    memory_bytes: usize,
}

impl Role {
    pub(crate) fn new(record: authpb::Role) -> Arc<Self> {
        let keys = |perm_type: Type| {
            KeySet::union(record.key_permission.iter().filter(|permission| {
                permission.perm_type == perm_type as i32
                    || permission.perm_type == Type::Readwrite as i32
            }))
        };
        let permissions = Permissions {
            read: keys(Type::Read),
            write: keys(Type::Write),
        };
        // Each key set stores the successor of a single key.
        let permission_bytes = |it: &authpb::Permission| match it.range_end.len() {
            0 => PERMISSION_BYTES + 3 * it.key.len(),
            end_len => PERMISSION_BYTES + it.key.len() + end_len,
        };
        let permission_bytes: usize = record.key_permission.iter().map(permission_bytes).sum();

        Arc::new(Self {
            memory_bytes: RECORD_BYTES + 2 * record.name.len() + permission_bytes,
            permissions: Arc::new(permissions),
            record,
        })
    }
}

/// A user.
#[derive(Clone, PartialEq)]
pub struct User {
    /// The stored record. `password` is a bcrypt hash; if it is empty, no password matches.
    pub record: authpb::User,
    /// The permissions of each of the user's roles.
    pub(crate) permissions: Vec<Arc<Permissions>>,
    memory_bytes: usize,
    /// Whether the user has the role `root`.
    pub is_root: bool,
}

impl User {
    /// Whether the user was added without a password, and can only authenticate by certificate.
    pub fn has_no_password(&self) -> bool {
        self.record
            .options
            .as_ref()
            .is_some_and(|options| options.no_password)
    }
}

/// Omits the password hash.
impl std::fmt::Debug for User {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("User")
            .field("roles", &self.record.roles)
            .field("is_root", &self.is_root)
            .finish_non_exhaustive()
    }
}

/// Users, roles, and whether authentication is enabled. Clones share unchanged users and roles.
///
/// ```
/// // Every check passes while authentication is disabled.
/// assert!(metastore_auth::AuthState::default().check_write(None, b"key").is_ok());
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct AuthState {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, incremented by each change. Requests authenticated at an older revision
    /// are rejected.
    pub revision: u64,
    pub(crate) users: BTreeMap<String, Arc<User>>,
    pub(crate) roles: BTreeMap<String, Arc<Role>>,
}

impl Default for AuthState {
    fn default() -> Self {
        Self {
            enabled: false,
            revision: FIRST_REVISION,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
        }
    }
}

impl AuthState {
    /// Loads the state from the rows of `Table::Auth`.
    ///
    /// # Errors
    /// [`EngineError::Corrupt`] if a row cannot be decoded. The member must not start.
    pub fn load(rows: impl IntoIterator<Item = (Bytes, Bytes)>) -> Result<Self, EngineError> {
        let mut state = Self::default();
        let mut users = Vec::new();
        for (key, value) in rows {
            if let Some(name) = key.strip_prefix(USER_PREFIX) {
                let record = authpb::User::decode(value).map_err(|_| corrupt_row(&key))?;
                users.push((decode_name(name, &key)?, record));
            } else if let Some(name) = key.strip_prefix(ROLE_PREFIX) {
                let record = authpb::Role::decode(value).map_err(|_| corrupt_row(&key))?;
                state
                    .roles
                    .insert(decode_name(name, &key)?, Role::new(record));
            } else if key == ENABLED_ROW {
                state.enabled = value[..] == [1];
            } else if key == REVISION_ROW {
                let bytes = value[..].try_into().map_err(|_| corrupt_row(&key))?;
                state.revision = u64::from_be_bytes(bytes);
            } else {
                return Err(corrupt_row(&key));
            }
        }
        for (name, record) in users {
            state.set_user(name, record);
        }
        Ok(state)
    }

    /// Looks up a user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name).map(|user| &**user)
    }

    /// Names of all users, in order.
    pub fn user_names(&self) -> impl Iterator<Item = &str> {
        self.users.keys().map(String::as_str)
    }

    /// Looks up a role.
    pub fn role(&self, name: &str) -> Option<&authpb::Role> {
        self.roles.get(name).map(|role| &role.record)
    }

    /// Names of all roles, in order.
    pub fn role_names(&self) -> impl Iterator<Item = &str> {
        self.roles.keys().map(String::as_str)
    }

    /// A role's permissions as RoleGet reports them. The `root` role has full access, whatever it
    /// was granted.
    pub fn reported_permissions(&self, name: &str) -> Option<Vec<authpb::Permission>> {
        let role = self.role(name)?;
        if name == ROOT {
            return Some(vec![authpb::Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(b"\0"),
            }]);
        }
        Some(role.key_permission.clone())
    }

    /// Estimates the memory of all users and roles. Takes time linear in their number.
    pub fn memory_bytes(&self) -> usize {
        let users = self.users.values().map(|user| user.memory_bytes);
        let roles = self.roles.values().map(|role| role.memory_bytes);
        users.chain(roles).sum()
    }

    pub(crate) fn set_user(&mut self, name: String, record: authpb::User) {
        let roles = record.roles.iter().filter_map(|role| self.roles.get(role));
        let grant_bytes: usize = record.roles.iter().map(|it| GRANT_BYTES + it.len()).sum();
        let user = User {
            permissions: roles.map(|role| Arc::clone(&role.permissions)).collect(),
            memory_bytes: RECORD_BYTES + 2 * name.len() + record.password.len() + grant_bytes,
            is_root: record.roles.iter().any(|role| role == ROOT),
            record,
        };
        self.users.insert(name, Arc::new(user));
    }

    /// Makes all users who have `role` refer to its current permissions.
    pub(crate) fn refresh_users_with_role(&mut self, role: &str) {
        let affected: Vec<(String, authpb::User)> = self
            .users
            .iter()
            .filter(|(_, user)| user.record.roles.iter().any(|granted| granted == role))
            .map(|(name, user)| (name.clone(), user.record.clone()))
            .collect();
        for (name, record) in affected {
            self.set_user(name, record);
        }
    }
}

fn decode_name(name: &[u8], key: &Bytes) -> Result<String, EngineError> {
    std::str::from_utf8(name)
        .map(str::to_owned)
        .map_err(|_| corrupt_row(key))
}

/// Returns the error for a corrupt row. It omits the name of the user or role, because the message
/// is public, and because errors are classified by their text, which a client-chosen name could
/// influence.
fn corrupt_row(key: &Bytes) -> EngineError {
    let kind = key.split(|byte| *byte == b'/').next().unwrap_or_default();
    EngineError::Corrupt(format!("an auth row ({}) is corrupt", kind.escape_ascii()))
}
