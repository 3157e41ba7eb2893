//! Simple tokens: random strings that identify a user on every member, and expire when unused.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

/// etcd's default TTL.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

/// One member's simple tokens. Every member learns of tokens from the Raft log, but tracks expiry
/// locally.
///
/// `now` is monotonic time since any fixed point.
pub struct SimpleTokens {
    ttl: Duration,
    tokens: RwLock<HashMap<Box<str>, Token>>,
}

struct Token {
    user: Arc<str>,
    /// Extended by each use. Atomic, so that extending it needs only the read lock.
    expires_at_ms: AtomicU64,
}

/// Omits the tokens, which are secrets.
impl std::fmt::Debug for SimpleTokens {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("SimpleTokens")
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

impl Token {
    fn is_valid_at(&self, now: Duration) -> bool {
        milliseconds(now) < self.expires_at_ms.load(Ordering::Relaxed)
    }
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl SimpleTokens {
    /// Creates an empty table. A token expires `ttl` after its last use; zero means 300 s.
    pub fn new(ttl: Duration) -> Self {
        Self {
            ttl: if ttl.is_zero() { DEFAULT_TTL } else { ttl },
            tokens: RwLock::default(),
        }
    }

    fn expiry(&self, now: Duration) -> u64 {
        milliseconds(now.saturating_add(self.ttl))
    }

    /// Adds a token for a user.
    pub fn assign(&self, token: &str, user: &str, now: Duration) {
        let entry = Token {
            user: user.into(),
            expires_at_ms: AtomicU64::new(self.expiry(now)),
        };
        self.tokens.write().insert(token.into(), entry);
    }

    /// Returns a token's user and extends the token's TTL. `None` if the token is unknown or has
    /// expired.
    pub fn user(&self, token: &str, now: Duration) -> Option<Arc<str>> {
        let tokens = self.tokens.read();
        let entry = tokens.get(token).filter(|entry| entry.is_valid_at(now))?;
        entry
            .expires_at_ms
            .store(self.expiry(now), Ordering::Relaxed);
        Some(Arc::clone(&entry.user))
    }

    /// Invalidates the tokens of all users for whom `keep` returns false.
    pub fn retain_users(&self, mut keep: impl FnMut(&str) -> bool) {
        self.tokens.write().retain(|_, token| keep(&token.user));
    }

    /// Invalidates all tokens.
    pub fn clear(&self) {
        *self.tokens.write() = HashMap::new();
    }

    /// Removes expired tokens.
    pub fn remove_expired(&self, now: Duration) {
        let is_expired = |token: &Token| !token.is_valid_at(now);
        if self.tokens.read().values().any(is_expired) {
            self.tokens.write().retain(|_, token| !is_expired(token));
        }
    }

    /// The number of tokens.
    pub fn len(&self) -> usize {
        self.tokens.read().len()
    }

    /// Whether there are no tokens.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn debug_output_omits_tokens() {
        let tokens = SimpleTokens::new(secs(10));
        tokens.assign("secret.1", "alice", secs(0));
        assert!(!format!("{tokens:?}").contains("secret"));
    }

    #[test]
    fn using_a_token_extends_its_ttl() {
        let tokens = SimpleTokens::new(secs(10));
        tokens.assign("a.1", "alice", secs(0));
        assert_eq!(tokens.user("a.1", secs(9)).as_deref(), Some("alice"));
        assert_eq!(tokens.user("a.1", secs(18)).as_deref(), Some("alice"));
        assert_eq!(tokens.user("a.1", secs(28)), None);
        assert_eq!(tokens.user("b.1", secs(0)), None);
        tokens.remove_expired(secs(27));
        assert_eq!(tokens.len(), 1);
        tokens.remove_expired(secs(28));
        assert!(tokens.is_empty());
    }

    #[test]
    fn tokens_are_invalidated_by_user_or_all_at_once() {
        let tokens = SimpleTokens::new(Duration::ZERO);
        tokens.assign("a.1", "alice", secs(0));
        tokens.assign("a.2", "alice", secs(0));
        tokens.assign("b.3", "bob", secs(0));
        tokens.retain_users(|user| user != "alice");
        assert_eq!(tokens.user("a.1", secs(1)), None);
        assert_eq!(tokens.user("b.3", secs(299)).as_deref(), Some("bob"));
        tokens.clear();
        assert_eq!(tokens.user("b.3", secs(1)), None);
    }
}
