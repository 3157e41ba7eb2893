//! Users, roles, key range permissions and simple tokens.
//!
//! Implements the replicated auth state: its commands, its rows in `Table::Auth`, and the
//! permission checks. It is deterministic and does no I/O: times, token prefixes and salts are
//! arguments.
//!
//! ```text
//! committed command ─► AuthState::apply ─► rows, token changes
//! client request ─► AuthState::check_… (against the latest applied state)
//! ```

mod apply;
mod check;
mod key_set;
pub mod password;
mod rows;
mod state;
mod tokens;

pub use apply::{Change, TokenChange};
pub use check::{Identity, LeaseKeys, changes_auth};
pub use rows::{ENABLED_ROW, REVISION_ROW, role_row, user_row};
pub use state::{AuthState, ROOT, User};
pub use tokens::SimpleTokens;
