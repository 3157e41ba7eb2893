//! Finds the data that a restore asks for, and fetches it as a snapshot file.

use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use k8s_openapi::jiff::Timestamp;
use metastore_lineage::store::{incarnation_of, read_catalog};
use metastore_lineage::{Catalog, Line, Refusal, Source, State};
use metastore_operator_core::BackupReport;
use object_store::ObjectStore;

use super::{AgentSettings, download_artifact, history, open_store, restore_and_compare};
use crate::backup_store;
use crate::kubernetes::format_error_chain;

/// An archive has no change that is this much later than its heartbeat, which is written each minute.
const MAX_HEARTBEAT_AGE_MS: i64 = 600_000;

/// Data in a snapshot file.
pub(super) struct Fetched {
    pub(super) state: State,
    /// The line whose newest data this is, unless the user has named the data.
    pub(super) line: Option<Line>,
    pub(super) report: BackupReport,
}

/// The directories that a restore reads.
#[derive(Default)]
pub(super) struct Catalogs {
    /// That of the cluster being restored.
    pub(super) own: Catalog,
    /// That of the data, if it is another one.
    pub(super) other: Option<Catalog>,
    /// The ends of the timelines that are unreadable, with the errors.
    unreadable: Vec<(State, anyhow::Error)>,
}

impl Catalogs {
    /// Reads the directories. A backup that is restored by name needs neither of them, so it can be
    /// restored even if they are unreadable. It then begins a new line.
    pub(super) async fn read(settings: &AgentSettings) -> anyhow::Result<Self> {
        let store = open_store(&settings.store)?;
        let source = source_directory(settings);
        let own = settings.own_backups.as_deref().or(source);

        let mut catalogs = Self::default();
        let mut read = async |directory: &str| {
            let is_needed =
                settings.latest_or_empty || settings.history.as_deref() == Some(directory);
            let now_ms = Timestamp::now().as_millisecond();
            let mut catalog = match read_catalog(&*store, directory, now_ms).await {
                Ok(catalog) => catalog,
                Err(error) if is_needed => return Err(error),
                Err(error) => {
                    let error = format_error_chain(&error);
                    tracing::warn!(directory, error, "cannot tell what this restore replaces");
                    Catalog {
                        now_ms,
                        ..Catalog::default()
                    }
                }
            };
            let errors = add_last_changes(settings, &mut catalog).await;
            catalogs.unreadable.extend(errors);
            Ok(catalog)
        };
        let own_catalog = match own {
            Some(own) => read(own).await?,
            None => Catalog::default(),
        };
        let other = match source.filter(|source| Some(*source) != own) {
            Some(source) => Some(read(source).await?),
            None => None,
        };
        Ok(Self {
            own: own_catalog,
            other,
            ..catalogs
        })
    }

    fn source(&self) -> &Catalog {
        self.other.as_ref().unwrap_or(&self.own)
    }
}

/// Returns the `<namespace>/<cluster>` that the settings restore from. `None` for an artifact that
/// was put elsewhere by hand.
fn source_directory(settings: &AgentSettings) -> Option<&str> {
    if settings.latest_or_empty {
        return Some(&settings.artifact);
    }
    let of_artifact = || backup_store::directory_of(&settings.artifact);
    settings.history.as_deref().or_else(of_artifact)
}

/// Extends the last timeline of each incarnation to its exact end, which only its change files
/// show. Returns the ends for which that has failed.
async fn add_last_changes(
    settings: &AgentSettings,
    catalog: &mut Catalog,
) -> Vec<(State, anyhow::Error)> {
    let mut errors = Vec::new();
    let mut done = Vec::new();
    for state in catalog.states.iter_mut().rev() {
        if let Source::Archive {
            directory,
            timeline,
        } = &state.source
            && !done.contains(&state.incarnation)
        {
            done.push(state.incarnation.clone());
            match history::timeline_end(settings, directory, *timeline).await {
                Ok((time, revision)) => {
                    state.time_ms = state.time_ms.max(time.as_millisecond());
                    state.revision = state.revision.max(revision);
                }
                Err(error) => errors.push((state.clone(), error)),
            }
        }
    }
    errors
}

/// Writes the data to `file`. `None` means that `latestOrEmpty` has found none.
pub(super) async fn fetch(
    settings: &AgentSettings,
    catalogs: &Catalogs,
    file: &Path,
) -> anyhow::Result<Option<Fetched>> {
    let wanted = settings.line.as_deref();
    let (choice, field) = match (&settings.history, &settings.at) {
        _ if settings.latest_or_empty => {
            let choice = match &catalogs.other {
                Some(other) => catalogs.own.choose_or_import(other, wanted),
                None => catalogs.own.choose(wanted),
            };
            (choice, "spec.bootstrap.restore.latestOrEmpty.line")
        }
        (Some(directory), Some(at)) => {
            let fetched = fetch_point_in_time(settings, catalogs.source(), directory, at, file);
            return fetched.await.map(Some);
        }
        (Some(_), None) => (catalogs.source().choose(wanted), "source.line"),
        (None, _) => return fetch_backup(settings, file).await.map(Some),
    };

    let Some(line) = choice.map_err(|refusal| explain(&refusal, field))? else {
        if let Some(directory) = &settings.history {
            bail!("{directory} has no history archive in this store");
        }
        check_has_no_changes(settings, &*open_store(&settings.store)?).await?;
        return Ok(None);
    };
    let may_be_newer = |end: &State| {
        line.members().any(|id| *id == end.incarnation)
            && end.time_ms + MAX_HEARTBEAT_AGE_MS > line.state.time_ms
    };
    if let Some((end, error)) = catalogs.unreadable.iter().find(|it| may_be_newer(&it.0)) {
        bail!(
            "cannot read the history archive of the cluster {}, which may have the newest data: {}",
            end.incarnation,
            format_error_chain(error)
        );
    }

    let state = line.state.clone();
    let report = fetch_state(settings, &state, file).await;
    let report =
        report.with_context(|| format!("the newest data, {}, is unusable", state.source))?;
    let line = Some(line);
    Ok(Some(Fetched {
        state,
        line,
        report,
    }))
}

/// Adds the way out to a refusal. `field` is the field that chooses a line.
pub(super) fn explain(refusal: &Refusal, field: &str) -> anyhow::Error {
    match refusal {
        Refusal::SeveralLines(_) | Refusal::UnknownLine(..) => {
            anyhow!("{refusal}. To choose a line, set {field} to its ID")
        }
        Refusal::OnlyReplacedData => anyhow!("{refusal}: see `kubectl metastore backups`"),
    }
}

/// Fails if an archive has changes. Without a snapshot they cannot be restored, but they show that
/// the cluster was not empty.
async fn check_has_no_changes(
    settings: &AgentSettings,
    store: &dyn ObjectStore,
) -> anyhow::Result<()> {
    for directory in settings.own_backups.iter().chain([&settings.artifact]) {
        if backup_store::has_archived_changes(store, directory).await? {
            bail!(
                "{directory} has no backup, and its history archive has changes but no snapshot. \
                 To start empty, delete {directory}/history from the store"
            );
        }
    }
    Ok(())
}

async fn fetch_state(
    settings: &AgentSettings,
    state: &State,
    file: &Path,
) -> anyhow::Result<BackupReport> {
    match &state.source {
        Source::Backup(artifact) => {
            let report = download_artifact(settings, artifact, file).await?.report;
            // Nobody has chosen this backup, and it may not have passed its verification.
            restore_and_compare(settings, file, &report).await?;
            Ok(report)
        }
        Source::Archive {
            directory,
            timeline,
        } => {
            let flags = [
                format!("--timeline={timeline}"),
                format!("--at={}", state.revision),
            ];
            let exported = history::export_from(settings, directory, &flags, file).await?;
            Ok(exported.report())
        }
    }
}

async fn fetch_backup(settings: &AgentSettings, file: &Path) -> anyhow::Result<Fetched> {
    let artifact = &settings.artifact;
    let report = download_artifact(settings, artifact, file).await?.report;
    let state = State {
        incarnation: incarnation_of(artifact).to_owned(),
        time_ms: report.created_at.unwrap_or_default().as_millisecond(),
        revision: report.revision,
        bytes: report.size_bytes,
        source: Source::Backup(artifact.clone()),
    };
    Ok(Fetched {
        state,
        line: None,
        report,
    })
}

async fn fetch_point_in_time(
    settings: &AgentSettings,
    catalog: &Catalog,
    directory: &str,
    at: &str,
    file: &Path,
) -> anyhow::Result<Fetched> {
    let id = match catalog.choose(settings.line.as_deref()) {
        Ok(Some(line)) => line.newest_member().to_owned(),
        Ok(None) => bail!("{directory} has no history archive in this store"),
        // A line and a restore point name the data, so it may be data that a restore has replaced.
        Err(Refusal::UnknownLine(id, _)) if catalog.newest_state(&id).is_some() => id,
        Err(refusal) => return Err(explain(&refusal, "source.line")),
    };
    let flags = [format!("--cluster-id={id}"), format!("--at={at}")];
    let exported = history::export_from(settings, directory, &flags, file).await?;

    let source = Source::Archive {
        directory: directory.to_owned(),
        timeline: exported.timeline,
    };
    let end = catalog.states.iter().find(|state| state.source == source);
    let end = end.context("the archiver has just begun a new timeline; try again")?;
    Ok(Fetched {
        state: State {
            revision: exported.revision,
            ..end.clone()
        },
        line: None,
        report: exported.report(),
    })
}
