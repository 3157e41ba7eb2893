//! `recover`: builds a snapshot from what is readable in the data directories of one cluster.
//!
//! ```text
//! examine ─► stores and snapshots ─► choose the one that the entries extend furthest
//!        └─► log entries ─► history ─┘    └─► rebuild it if damaged ─► replay ─► export
//! ```
//!
//! The result is reported as complete only if [`lineage`] proves that the directories hold the same
//! history, and [`quorum`] proves that no later write was acknowledged.

mod examine;
mod history;
mod lineage;
mod quorum;
mod rebuild;
mod replay;

use std::cmp::Reverse;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use metastore_etcd_convert::export::{FileReceiver, export};
use metastore_raft_log::LogPosition;
use metastore_store::SharedEngine;
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use self::examine::{Directory, StoreCopy, describe, entry_count};
use self::history::History;
use self::lineage::Lineage;
use self::rebuild::Donor;
use self::replay::Recovered;
use crate::print::print_line;
use crate::{Failure, progress};

/// Exit status if the snapshot may lack acknowledged writes, as in `metastore-history`.
const EXIT_INCOMPLETE: u8 = 3;

pub(super) fn run(
    paths: &[PathBuf],
    wal_directories: &[PathBuf],
    output: Option<&Path>,
) -> Result<(), Failure> {
    let output = output.map(|path| Output::create(path, paths.iter().chain(wal_directories)));
    let output = output.transpose()?;
    let directories = progress::spin("Examining", || examine::all(paths, wal_directories))?;
    let history = History::new(&directories)?;
    let lineage = lineage::check(&directories)?;

    let mut ends = Vec::new();
    for directory in &directories {
        let own_history = History::new(std::slice::from_ref(directory))?;
        let starts = directory
            .usable_copies()
            .map(|copy| copy.position)
            .chain([None]);
        let end = starts
            .map(|start| own_history.end_from(start))
            .max()
            .flatten();
        directory.report.iter().for_each(print_line);
        print_line(format!("  its own files reach {}\n", describe(end)));
        ends.push((directory, end));
    }

    let (recovered, failures) = progress::spin("Recovering", || recover(&directories, &history));
    failures.iter().for_each(print_line);
    let recovered = recovered.ok_or_else(|| {
        Failure::error(
            "nothing can be recovered: no store or snapshot is usable, and no log begins with the \
             first entry; add another member's directory, or restore a backup",
        )
    })?;

    print_choice(&ends, &recovered);
    let is_complete = print_result(&lineage, &history, &recovered);
    match output {
        Some(output) => progress::spin("Writing", || output.write(&recovered.store.engine))
            .map(|path| print_line(format!("Wrote {}", path.display())))?,
        None => print_line("Nothing was written: pass --output FILE to write the snapshot"),
    }
    if !is_complete {
        return Err(Failure {
            text: "the result is not complete; see the Lost and Uncertain lines".to_owned(),
            status: EXIT_INCOMPLETE,
        });
    }
    Ok(())
}

/// Recovers from the copy that reaches furthest. Also describes the attempts that failed.
fn recover(directories: &[Directory], history: &History<'_>) -> (Option<Recovered>, Vec<String>) {
    // `None` is an empty store, which needs the log from its first entry.
    let copies = directories
        .iter()
        .flat_map(Directory::usable_copies)
        .map(Some)
        .chain([None]);
    let position = |copy: Option<&StoreCopy>| copy.and_then(|copy| copy.position);
    let mut candidates: Vec<_> = copies
        .map(|copy| (history.end_from(position(copy)), copy))
        .collect();
    candidates.retain(|(end, _)| end.is_some());
    candidates.sort_by_key(|(end, copy)| {
        let doubts = copy.map_or((false, false), |copy| {
            (copy.suspicion.is_some(), copy.is_damaged)
        });
        (Reverse(*end), doubts, Reverse(position(*copy)))
    });

    let mut copies: Vec<_> = directories
        .iter()
        .flat_map(Directory::usable_copies)
        .collect();
    copies.sort_by_key(|copy| (copy.suspicion.is_some(), Reverse(copy.position)));
    let donors: Vec<_> = copies.into_iter().map(Donor::new).collect();

    let flaws = |recovered: &Recovered| {
        let Recovered {
            end,
            damage,
            suspicion,
            ..
        } = recovered;
        (Reverse(*end), damage.len(), suspicion.is_some())
    };
    let mut best = None::<Recovered>;
    let mut failures = Vec::new();
    for (end, copy) in candidates {
        let at_best = (
            Reverse(end),
            0,
            copy.is_some_and(|copy| copy.suspicion.is_some()),
        );
        if best.as_ref().is_some_and(|best| flaws(best) <= at_best) {
            break;
        }
        match replay::run(copy, &donors, history) {
            Ok(recovered) => best = best.into_iter().chain([recovered]).min_by_key(flaws),
            Err(failure) => {
                failures.push(format!(
                    "Cannot use {}: {}",
                    replay::source_name(copy),
                    failure.text
                ));
            }
        }
    }
    (best, failures)
}

/// Names the directory with the newest data, and the survivor by the rule in
/// `docs/operations/recovery.md`. Each directory comes with the position that its own files
/// reach.
fn print_choice(ends: &[(&Directory, Option<LogPosition>)], recovered: &Recovered) {
    let newest = ends
        .iter()
        .min_by_key(|(directory, end)| (Reverse(*end), Reverse(directory.intact_end)));
    if let Some((newest, _)) = newest {
        print_line(format!("Newest data: {}", newest.path.display()));
    }

    let voters = recovered.voter_sets.last();
    let survivor = (ends.iter().map(|(directory, _)| directory))
        .filter(|directory| voters.is_some_and(|voters| voters.contains(&directory.member_id.0)))
        .filter(|directory| directory.intact_end.is_some())
        .min_by_key(|directory| Reverse(directory.intact_end));
    let name = survivor.map_or("none".into(), |directory| directory.path.to_string_lossy());
    print_line(format!(
        "Survivor (the intact voter with the highest Raft index): {name}"
    ));

    if let Some(survivor) = survivor.filter(|survivor| survivor.intact_end < recovered.end) {
        // This is a lower bound: if the survivor's log ends with a deposed leader's entries, it
        // lacks more entries than the indexes show.
        let lacking = entry_count(recovered.end).saturating_sub(entry_count(survivor.intact_end));
        print_line(format!(
            "WARNING: the survivor lacks at least {} of the recovered log entries, so \
             --force-new-cluster may lose acknowledged writes; restore the snapshot instead",
            lacking.max(1)
        ));
    }
}

/// Prints what was recovered. Returns whether it has every acknowledged write.
fn print_result(lineage: &Lineage<'_>, history: &History<'_>, recovered: &Recovered) -> bool {
    let Recovered {
        end,
        source,
        replayed,
        uncommitted,
        revision,
        ..
    } = recovered;
    print_line(format!(
        "Recovered: revision {revision} at {}, from {source} and {replayed} log entries",
        describe(*end)
    ));
    if *uncommitted > 0 {
        print_line(format!(
            "Included: the last {uncommitted} entries, which may have been acknowledged to \
             clients, or may never have been committed"
        ));
    }

    let mut lost = recovered.damage.clone();
    let mut uncertain = lineage.doubts.clone();
    uncertain.extend(quorum::doubt(
        &lineage.proven,
        history,
        &recovered.voter_sets,
    ));
    uncertain.extend(recovered.suspicion.clone());

    if let Some(rejected) = recovered.rejected {
        uncertain.push(format!(
            "entry {} cannot be applied, so it and {} later entries are left out; if every \
             member has failed at that entry, none of these entries was acknowledged",
            entry_count(Some(rejected)),
            history.count_after(Some(rejected))
        ));
    } else if *end < history.newest {
        lost.push(format!(
            "all later entries, up to {}, because entry {} is missing; {} of them are readable, \
             but cannot be applied without it",
            describe(history.newest),
            entry_count(*end) + 1,
            history.count_after(*end)
        ));
    }

    lost.iter()
        .for_each(|text| print_line(format!("Lost: {text}")));
    uncertain
        .iter()
        .for_each(|text| print_line(format!("Uncertain: {text}")));
    if lost.is_empty() && uncertain.is_empty() {
        print_line(
            "Assumed: each directory is the one that its member last ran on, and not an older copy of it",
        );
    }
    print_line(match (lost.is_empty(), uncertain.is_empty()) {
        (true, true) => "Result: complete",
        (true, false) => "Result: POSSIBLY INCOMPLETE",
        (false, _) => "Result: INCOMPLETE",
    });
    lost.is_empty() && uncertain.is_empty()
}

/// The snapshot file. It gets its final name only once it is complete and synced.
struct Output {
    path: PathBuf,
    directory: PathBuf,
    file: BufWriter<NamedTempFile>,
    digest: Sha256,
}

impl Output {
    fn create<'a>(path: &Path, inputs: impl Iterator<Item = &'a PathBuf>) -> Result<Self, Failure> {
        let failure =
            |reason: String| Failure::error(format!("--output {}: {reason}", path.display()));
        if path.symlink_metadata().is_ok() {
            return Err(failure("the file exists; choose another name".to_owned()));
        }

        let parent = path
            .parent()
            .filter(|parent| !parent.as_os_str().is_empty());
        let directory = fs::canonicalize(parent.unwrap_or(Path::new(".")));
        let directory = directory.map_err(|error| failure(error.to_string()))?;
        if let Some(input) = inputs
            .flat_map(fs::canonicalize)
            .find(|input| directory.starts_with(input))
        {
            return Err(failure(format!(
                "it must be outside the input {}",
                input.display()
            )));
        }

        let file = NamedTempFile::new_in(&directory).map_err(|error| failure(error.to_string()))?;
        Ok(Self {
            path: path.to_owned(),
            directory,
            file: BufWriter::new(file),
            digest: Sha256::new(),
        })
    }

    fn write(mut self, engine: &SharedEngine) -> Result<PathBuf, Failure> {
        let path = self.path.clone();
        let failure =
            |reason: String| Failure::error(format!("cannot write {}: {reason}", path.display()));
        export(engine, &mut self).map_err(|error| failure(error.to_string()))?;
        self.finish().map_err(|error| failure(error.to_string()))?;
        Ok(path)
    }

    fn finish(mut self) -> io::Result<()> {
        self.file.write_all(&self.digest.finalize())?;
        let file = self
            .file
            .into_inner()
            .map_err(io::IntoInnerError::into_error)?;
        file.as_file().sync_all()?;

        file.persist_noclobber(&self.path)?;
        metastore_disk::sync_directory(&self.directory)
    }
}

impl FileReceiver for Output {
    fn begin(&mut self, _file_bytes: u64) -> io::Result<()> {
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.file.write_all(bytes)
    }
}
