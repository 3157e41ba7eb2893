//! The reasons why `undo` and `show` skip keys.

/// Why keys are skipped. The text is printed after the keys, and must suit one key or many.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reason {
    /// Whether skipping means that the command does less than was requested.
    pub is_omission: bool,
    pub text: &'static str,
}

impl Reason {
    pub const fn leave(text: &'static str) -> Self {
        Self {
            is_omission: false,
            text,
        }
    }

    pub const fn omit(text: &'static str) -> Self {
        Self {
            is_omission: true,
            text,
        }
    }

    pub fn verb(self) -> &'static str {
        if self.is_omission { "omit" } else { "leave" }
    }
}
