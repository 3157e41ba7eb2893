//! Opens or creates a database. Rejects one that is corrupt, has another format, or belongs to
//! another application.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use metastore_store::engine::{EngineError, Table};
use rocksdb::{DB, FlushOptions, InfoLogger, LogLevel, Options, ReadOptions};
use rustix::fs::{Mode, OFlags};

use crate::error::{io_error, open_error, operation_error};
use crate::options::{DEFAULT, RocksDbSettings, family_names, write_options};

/// The format version that this binary writes. Increment it when the column families or row formats
/// change.
const FORMAT: u32 = 4;
/// Key of the row that stores the format version, in the default column family.
const FORMAT_KEY: &[u8] = b"metastore-rocksdb-format";
/// Name prefixes of the files that RocksDB creates before `CURRENT`.
const FILES_BEFORE_CURRENT: [&str; 5] = ["LOCK", "LOG", "IDENTITY", "MANIFEST-", "OPTIONS-"];
/// The file system creates this entry, so a directory that contains nothing else counts as empty.
const LOST_AND_FOUND: &str = "lost+found";
/// Verification reads one file per level at a time, and each open file holds its index in memory.
const VERIFY_OPEN_FILES_MAX: i32 = 64;
/// The read size for verification. It is small, because an fsync of the Raft log may queue behind
/// one read.
const VERIFY_READ_BYTES: usize = 128 * 1024;

/// Opens the database in `directory`, or creates one if there is none.
pub(crate) fn open(directory: &Path, options: &RocksDbSettings) -> Result<DB, EngineError> {
    if !has_database(directory)? {
        return create(directory, options);
    }

    let existing: BTreeSet<String> = DB::list_cf(&Options::default(), directory)
        .map_err(|error| open_error(directory, &error))?
        .into_iter()
        .collect();
    let expected: BTreeSet<String> = family_names().map(str::to_owned).collect();
    if existing == expected {
        let db = open_database(directory, options, false)?;
        return match read_format(&db, directory)? {
            Some(format) => check_format(format, directory).map(|()| db),
            // The process exited after creating the database, but before the format row was
            // durable.
            None if is_empty(&db, directory)? => write_format(&db, directory).map(|()| db),
            None => Err(foreign_database_error(directory, &existing)),
        };
    }

    // The column families differ, so check whether another version wrote them. Open read-only,
    // since the directory may not be ours.
    let db = DB::open_for_read_only(&read_only_options(), directory, false)
        .map_err(|error| open_error(directory, &error))?;
    let missing: Vec<_> = expected.difference(&existing).collect();
    let unknown: Vec<_> = existing.difference(&expected).collect();
    match read_format(&db, directory)? {
        Some(format) => {
            check_format(format, directory)?;
            Err(EngineError::Corrupt(format!(
                "the database in {} is damaged: column families missing {missing:?}, unknown {unknown:?}",
                directory.display()
            )))
        }
        None if existing.is_subset(&expected) && is_empty(&db, directory)? => {
            drop(db);
            create(directory, options)
        }
        None => Err(foreign_database_error(directory, &existing)),
    }
}

/// Whether the directory contains a database. Fails if it has no `CURRENT` file but has data or
/// unrelated files.
fn has_database(directory: &Path) -> Result<bool, EngineError> {
    let to_error = |error| io_error("reading the database directory", directory, error);
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries.map_err(to_error)?,
    };

    let mut names = Vec::new();
    for entry in entries {
        names.push(
            entry
                .map_err(to_error)?
                .file_name()
                .to_string_lossy()
                .into_owned(),
        );
    }

    if names.iter().any(|name| name == "CURRENT") {
        return Ok(true);
    }
    if names
        .iter()
        .any(|name| name.ends_with(".sst") || name.ends_with(".blob"))
    {
        return Err(EngineError::Corrupt(format!(
            "the database in {} is damaged: it has SST files but no CURRENT file",
            directory.display()
        )));
    }

    let is_database_file = |name: &String| {
        name == LOST_AND_FOUND
            || FILES_BEFORE_CURRENT
                .iter()
                .any(|prefix| name.starts_with(prefix))
            || name.ends_with(".dbtmp")
    };
    names.retain(|name| !is_database_file(name));
    names.sort();
    match names.first() {
        None => Ok(false),
        Some(name) => Err(EngineError::Storage(format!(
            "{} is not a database and not empty (it has {name:?} and {} more): use an empty directory, or the one that \
             this member used before",
            directory.display(),
            names.len() - 1
        ))),
    }
}

/// Reads a row from a closed database without modifying its directory.
pub(crate) fn read_row(
    directory: &Path,
    table: Table,
    key: &[u8],
) -> Result<Option<Bytes>, EngineError> {
    let map_error = |error| open_error(directory, &error);
    let db = DB::open_cf_for_read_only(&read_only_options(), directory, [table.name()], false)
        .map_err(map_error)?;
    let family = db
        .cf_handle(table.name())
        .expect("a database is opened with the requested column families");
    let row = db.get_cf(family, key).map_err(map_error)?;
    Ok(row.map(Bytes::from))
}

/// Opens a database without modifying its directory.
pub(crate) fn open_read_only(
    directory: &Path,
    settings: &RocksDbSettings,
) -> Result<DB, EngineError> {
    let map_error = |error| open_error(directory, &error);
    let mut options = read_only_options();
    options.set_max_open_files(VERIFY_OPEN_FILES_MAX);
    let families = settings.column_families().map_err(map_error)?;
    DB::open_cf_descriptors_read_only(&options, directory, families, false).map_err(map_error)
}

fn read_only_options() -> Options {
    let mut options = Options::default();
    // Otherwise RocksDB creates a LOG file in the directory.
    options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Fatal, |_, _| {}));
    // RocksDB divides the limit on open files among the shards of its table cache. With its 64
    // shards, two files that share one would evict each other, and be reopened for every read.
    options.set_table_cache_num_shard_bits(0);
    options
}

/// Verifies the block checksums of the checkpoint in `directory` by reading every row. Returns the
/// value of `key` in `table`. `throttle` is called with the size of each row. Read-only.
///
/// # Errors
/// [`EngineError::Corrupt`] if a file is corrupt, missing or unreadable: discard the checkpoint.
pub fn verify_checkpoint(
    directory: &Path,
    table: Table,
    key: &[u8],
    throttle: &mut metastore_store::Throttle<'_>,
) -> Result<Option<Bytes>, EngineError> {
    let corrupt = |what: &str| {
        EngineError::Corrupt(format!(
            "the database in {} is damaged: {what}",
            directory.display()
        ))
    };
    if !has_database(directory)? {
        return Err(corrupt("it has no files"));
    }

    let map_error = |error| operation_error("verifying", directory, &error);
    let mut options = read_only_options();
    options.set_max_open_files(VERIFY_OPEN_FILES_MAX);
    // Bypass the page cache to check what is really on disk, if the file system supports direct
    // I/O.
    let direct_io_probe = rustix::fs::open(
        directory.join("CURRENT"),
        OFlags::DIRECT | OFlags::CLOEXEC,
        Mode::empty(),
    );
    options.set_use_direct_reads(direct_io_probe.is_ok());

    let names = DB::list_cf(&options, directory).map_err(map_error)?;
    if !names.iter().any(|name| name == table.name()) {
        return Err(corrupt("column families are missing"));
    }
    let families = names.iter().map(|name| {
        let mut options = Options::default();
        // Step through the old versions of a row. Seeking past them would leave their blocks
        // unverified.
        options.set_max_sequential_skip_in_iterations(u64::MAX);
        (name, options)
    });
    let db = DB::open_cf_with_opts_for_read_only(&options, directory, families, false)
        .map_err(map_error)?;

    let mut requested_row = None;
    for name in &names {
        let mut options = ReadOptions::default();
        options.fill_cache(false);
        options.set_readahead_size(VERIFY_READ_BYTES);
        let family = db
            .cf_handle(name)
            .expect("the database was opened with this column family");
        let mut rows = db.raw_iterator_cf_opt(family, options);
        rows.seek_to_first();
        while let Some((row_key, value)) = rows.item() {
            if name == table.name() && row_key == key {
                requested_row = Some(Bytes::copy_from_slice(value));
            }
            throttle(row_key.len() + value.len())?;
            rows.next();
        }
        rows.status().map_err(map_error)?;
    }
    Ok(requested_row)
}

fn create(directory: &Path, options: &RocksDbSettings) -> Result<DB, EngineError> {
    fs::create_dir_all(directory)
        .map_err(|error| io_error("creating the database directory", directory, error))?;
    let db = open_database(directory, options, true)?;
    write_format(&db, directory)?;
    sync_parent(directory)?;
    Ok(db)
}

fn open_database(
    directory: &Path,
    options: &RocksDbSettings,
    create_missing: bool,
) -> Result<DB, EngineError> {
    let mut database = options.database.clone();
    database.create_if_missing(create_missing);
    database.create_missing_column_families(create_missing);
    let map_error = |error| open_error(directory, &error);
    let families = options.column_families().map_err(map_error)?;
    DB::open_cf_descriptors(&database, directory, families).map_err(map_error)
}

/// Durably stamps a new database with the current format.
fn write_format(db: &DB, directory: &Path) -> Result<(), EngineError> {
    db.put_opt(FORMAT_KEY, FORMAT.to_be_bytes(), &write_options())
        .map_err(|error| open_error(directory, &error))?;
    let mut options = FlushOptions::default();
    options.set_wait(true);
    let family = db
        .cf_handle(DEFAULT)
        .expect("every database has its default column family");
    db.flush_cf_opt(family, &options)
        .map_err(|error| open_error(directory, &error))
}

fn read_format(db: &DB, directory: &Path) -> Result<Option<u32>, EngineError> {
    let stored = db
        .get(FORMAT_KEY)
        .map_err(|error| open_error(directory, &error))?;
    // Treat a value that is not 4 bytes long as a newer format.
    Ok(stored.map(|bytes| bytes.try_into().map_or(u32::MAX, u32::from_be_bytes)))
}

fn check_format(format: u32, directory: &Path) -> Result<(), EngineError> {
    let advice = match format.cmp(&FORMAT) {
        Ordering::Equal => return Ok(()),
        Ordering::Greater => "start the newer version that wrote it",
        Ordering::Less => "save a snapshot with the build that wrote it, and restore that snapshot",
    };
    Err(EngineError::Storage(format!(
        "the database in {} has format {format}, but this version reads format {FORMAT}: {advice}",
        directory.display()
    )))
}

/// Whether the database has no SST files.
fn is_empty(db: &DB, directory: &Path) -> Result<bool, EngineError> {
    db.live_files()
        .map(|files| files.is_empty())
        .map_err(|error| open_error(directory, &error))
}

fn foreign_database_error(directory: &Path, families: &BTreeSet<String>) -> EngineError {
    EngineError::Storage(format!(
        "{} contains another application's RocksDB database (column families {families:?}): use \
         another directory",
        directory.display()
    ))
}

pub(crate) fn sync_directory(directory: &Path) -> Result<(), EngineError> {
    metastore_disk::sync_directory(directory)
        .map_err(|error| io_error("syncing the directory", directory, error))
}

pub(crate) fn sync_parent(directory: &Path) -> Result<(), EngineError> {
    metastore_disk::sync_parent(directory)
        .map_err(|error| io_error("syncing the parent of", directory, error))
}
