//! The versions that MetaStore reports, and cluster versions.

use std::fmt;
use std::str::FromStr;

/// The version of etcd whose API and behaviour the server offers, without `v`.
///
/// Clients use it for feature detection: kube-apiserver only sends watch progress requests to
/// 3.5.13 or later. It is reported by `Status.version`, `/version` and the first line of
/// `--version`.
pub const ETCD_VERSION: &str = "3.7.5";

/// The storage version that etcd's tools look for, as `/version` and `Status.storage_version` show
/// it.
pub const STORAGE_VERSION: &str = "3.7.0";

/// The version of MetaStore itself.
pub const METASTORE_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this build, from the `METASTORE_GIT_SHA` environment variable.
pub const GIT_SHA: &str = match option_env!("METASTORE_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided",
};

/// The OS and architecture in Go's notation, for example `linux/amd64`.
///
/// Scripts written for etcd only recognize Go's names.
#[must_use]
pub fn go_platform() -> String {
    let system = match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    };
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    };
    format!("{system}/{architecture}")
}

/// The text of `metastore --version`: etcd's four lines, which wrappers parse, and one of our own.
#[must_use]
pub fn text() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\n\
         Git SHA: {GIT_SHA}\n\
         Go Version: none (written in Rust)\n\
         Go OS/Arch: {}\n\
         MetaStore Version: {METASTORE_VERSION}\n",
        go_platform()
    )
}

/// A server or cluster version. Cluster versions have patch 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    major: i64,
    minor: i64,
    patch: i64,
}

impl Version {
    /// The cluster version until every member's version is known; etcd's `MinClusterVersion`.
    pub const OLDEST: Self = Self::new(3, 0);

    /// `major.minor.0`.
    pub const fn new(major: i64, minor: i64) -> Self {
        Self {
            major,
            minor,
            patch: 0,
        }
    }

    /// Returns this version with patch 0, as in a cluster version.
    #[must_use]
    pub const fn to_cluster_version(self) -> Self {
        Self::new(self.major, self.minor)
    }

    /// `major.minor`, as used in Downgrade responses and log messages.
    pub fn major_minor(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// This binary's cluster version: `major.minor.0` of [`ETCD_VERSION`].
    pub fn local() -> Self {
        let version: Self = ETCD_VERSION.parse().expect("ETCD_VERSION is valid");
        version.to_cluster_version()
    }

    /// The version that this one can be downgraded to.
    #[must_use]
    pub const fn previous_minor(self) -> Self {
        Self::new(self.major, self.minor - 1)
    }

    /// The version from which a cluster can be downgraded to this one.
    #[must_use]
    pub const fn next_minor(self) -> Self {
        Self::new(self.major, self.minor + 1)
    }

    /// Whether both have the same major version.
    pub const fn has_same_major(self, other: Self) -> bool {
        self.major == other.major
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

impl FromStr for Version {
    type Err = ();

    /// Parses `major.minor.patch`, ignoring anything after `-` or `+`.
    fn from_str(text: &str) -> Result<Self, ()> {
        let text = text.split('+').next().unwrap_or_default();
        let text = text.split('-').next().unwrap_or_default();
        let mut parts = text.splitn(3, '.').map(str::parse::<i64>);
        let mut next = || parts.next().and_then(Result::ok).ok_or(());
        Ok(Self {
            major: next()?,
            minor: next()?,
            patch: next()?,
        })
    }
}
