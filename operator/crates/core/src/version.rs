//! Supported upgrade and downgrade paths.

use std::fmt;

/// A semantic version, without pre-release or build metadata.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Version {
    major: u64,
    minor: u64,
    patch: u64,
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

impl Version {
    /// Parses versions such as `1.4.2`, `v1.4.2` and `1.4.2-rc.1`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let core = text.trim_start_matches('v').split(['-', '+']).next()?;
        let mut numbers = core.split('.').map(|part| part.parse::<u64>().ok());
        let version = Self {
            major: numbers.next()??,
            minor: numbers.next()??,
            patch: numbers.next()??,
        };
        numbers.next().is_none().then_some(version)
    }
}

/// Whether members may move from `running` to `desired`: within the minor version or to the next
/// one. An older patch release requires `allow_downgrade`.
pub(crate) fn is_version_change_allowed(
    running: Version,
    desired: Version,
    allow_downgrade: bool,
) -> bool {
    if running.major != desired.major {
        return false;
    }
    if desired >= running {
        return desired.minor <= running.minor.saturating_add(1);
    }
    allow_downgrade && desired.minor == running.minor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrades_cannot_skip_a_minor_version() {
        let is_allowed = |from: &str, to: &str, allow_downgrade| {
            is_version_change_allowed(
                Version::parse(from).unwrap(),
                Version::parse(to).unwrap(),
                allow_downgrade,
            )
        };
        assert!(is_allowed("1.4.2", "1.4.3", false));
        assert!(is_allowed("1.4.2", "v1.5.0", false));
        assert!(!is_allowed("1.4.2", "1.6.0", false));
        assert!(!is_allowed("1.4.2", "2.0.0", true));
        assert!(!is_allowed("1.4.2", "1.4.1", false));
        assert!(is_allowed("1.4.2", "1.4.1", true));
        assert!(!is_allowed("1.4.2", "1.3.9", true));
        let largest = format!("1.{}.0", u64::MAX);
        assert!(is_allowed(&largest, &largest, false));
    }

    #[test]
    fn invalid_versions_do_not_parse() {
        for text in ["", "1", "1.2", "1.2.3.4", "a.b.c"] {
            assert_eq!(Version::parse(text), None, "{text}");
        }
        assert!(Version::parse("1.2.3-rc.1+build").is_some());
    }
}
