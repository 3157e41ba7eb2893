//! What a backup store knows about an incarnation. Times are milliseconds since 1970, and IDs are
//! cluster IDs in hexadecimal.

use serde::{Deserialize, Serialize};

/// The content of `lineage/<ID>.json`. An incarnation that was not restored has no record.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The incarnation.
    pub id: String,
    /// When the restore began.
    pub started_ms: i64,
    /// The revision with which it began to serve.
    pub revision: i64,
    /// The data with which it began to serve.
    pub restored_from: State,
    /// Whether the line had newer data than `restored_from`.
    pub is_rollback: bool,
    /// The incarnations whose place it takes, unless they turn out to be still running.
    pub replaces: Vec<Predecessor>,
}

impl Record {
    /// Whether this was an in-place restore.
    pub fn is_in_place(&self) -> bool {
        self.replaces.iter().any(|it| it.is_stopped)
    }
}

/// An incarnation as its successor last saw it. This outlives the incarnation's own files.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Predecessor {
    /// The incarnation.
    pub id: String,
    /// When it was last known to be running.
    pub time_ms: i64,
    /// Its highest known revision.
    pub revision: i64,
    /// Whether the operator stopped it for the restore, so that it cannot be running.
    pub is_stopped: bool,
}

/// Data that can be restored: a backup, or the end of a timeline.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// The incarnation that wrote it.
    pub incarnation: String,
    /// A time at which the incarnation had this data.
    pub time_ms: i64,
    /// The revision of the data.
    pub revision: i64,
    /// The size of the artifact, or of the timeline's newest snapshot.
    pub bytes: u64,
    /// Where it is.
    pub source: Source,
}

/// The location of a [`State`], relative to the root of the backup store.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// The path of a backup's artifact.
    Backup(String),
    /// A timeline of an archive.
    Archive {
        /// `<namespace>/<cluster>`.
        directory: String,
        /// The timeline's number.
        timeline: u32,
    },
}

impl std::fmt::Display for Source {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Backup(artifact) => formatter.write_str(artifact),
            Self::Archive { directory, .. } => write!(formatter, "the history of {directory}"),
        }
    }
}
