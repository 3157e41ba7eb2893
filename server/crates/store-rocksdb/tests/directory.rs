//! Error messages for a directory that cannot be opened or read.

mod common;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use common::{numbered_batch, numbered_model, open, small_options, write_numbered_batches};
use metastore_revision_model::Revision;
use metastore_store::engine::{Engine, EngineError, Table};
use metastore_store_rocksdb::RocksDbEngine;
use rocksdb::{DB, Options};
use tempfile::TempDir;

/// If set, the test binary acts as the child: it tries to open this directory and prints the error.
const DIRECTORY_VARIABLE: &str = "METASTORE_OPEN_DIRECTORY";

fn populated_database() -> (TempDir, PathBuf) {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let directory = parent.path().join("db");
    let engine = open(&directory);
    write_numbered_batches(&engine, 1..=500);
    engine.flush().expect("the flush succeeds");
    drop(engine);
    (parent, directory)
}

fn open_error(directory: &Path) -> String {
    RocksDbEngine::open(directory, &small_options())
        .expect_err("must not open")
        .to_string()
}

#[track_caller]
fn assert_contains(error: &str, parts: &[&str]) {
    for part in parts {
        assert!(error.contains(part), "{part:?} is not in: {error}");
    }
}

fn files(directory: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(directory)
        .expect("read the directory")
        .map(|entry| entry.expect("read the entry").path())
        .filter(|path| matches(&path.file_name().expect("a name").to_string_lossy()))
        .collect();
    paths.sort();
    paths
}

/// Flips the bits of up to 64 bytes in the middle of a file.
fn corrupt_file(path: &Path) {
    let mut bytes = fs::read(path).expect("read the file");
    let middle = bytes.len() / 2;
    let length = bytes.len().min(64);
    let from = middle - length / 2;
    for byte in &mut bytes[from..from + length] {
        *byte = !*byte;
    }
    fs::write(path, bytes).expect("the file is written");
}

#[test]
fn a_new_directory_is_created_with_its_parents() {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let directory = parent.path().join("a/b/c");
    drop(open(&directory));
    open(&directory);
}

#[test]
fn a_second_open_fails_on_the_lock() {
    let (_parent, directory) = populated_database();
    let _engine = open(&directory);
    assert_contains(
        &open_error(&directory),
        &["in use by another process", "stop the other"],
    );
}

#[test]
fn a_second_process_fails_on_the_lock() {
    if let Ok(directory) = std::env::var(DIRECTORY_VARIABLE) {
        println!("\n{}", open_error(Path::new(&directory)));
        return;
    }
    let (_parent, directory) = populated_database();
    let _engine = open(&directory);
    let output = Command::new(std::env::current_exe().expect("a test has a binary"))
        .args([
            "--exact",
            "a_second_process_fails_on_the_lock",
            "--nocapture",
        ])
        .env(DIRECTORY_VARIABLE, &directory)
        .output()
        .expect("the binary starts");
    let error = String::from_utf8_lossy(&output.stdout);
    let path_text = directory.to_string_lossy();
    assert_contains(
        &error,
        &["in use by another process", &path_text, "stop the other"],
    );
}

#[test]
fn a_corrupt_manifest_is_rejected() {
    let (_parent, directory) = populated_database();
    for manifest in files(&directory, |name| name.starts_with("MANIFEST")) {
        corrupt_file(&manifest);
    }
    let path_text = directory.to_string_lossy().into_owned();
    assert_contains(
        &open_error(&directory),
        &["Corruption", &path_text, "damaged", "replace this member"],
    );
}

#[test]
fn a_missing_sst_file_is_rejected() {
    let (_parent, directory) = populated_database();
    let tables = files(&directory, |name| name.ends_with(".sst"));
    fs::remove_file(&tables[0]).expect("the file is removed");
    let name = tables[0]
        .file_name()
        .expect("a name")
        .to_string_lossy()
        .into_owned();
    assert_contains(
        &open_error(&directory),
        &[&name, "missing", "replace this member"],
    );
}

#[test]
fn a_database_without_its_current_file_is_not_treated_as_new() {
    let (_parent, directory) = populated_database();
    fs::remove_file(directory.join("CURRENT")).expect("the file is removed");
    assert_contains(&open_error(&directory), &["no CURRENT file", "damaged"]);
}

#[test]
fn a_foreign_directory_is_rejected_and_left_untouched() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::write(directory.path().join("thesis.txt"), "years of work").expect("written");
    assert_contains(
        &open_error(directory.path()),
        &["thesis.txt", "not a database", "not empty"],
    );
    assert_eq!(files(directory.path(), |_| true).len(), 1);
}

#[test]
fn a_directory_with_only_lost_and_found_counts_as_empty() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    fs::create_dir(directory.path().join("lost+found")).expect("created");
    open(directory.path());
}

#[test]
fn a_foreign_database_is_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let db = DB::open_default(directory.path()).expect("open the database");
    db.put(b"theirs", b"theirs").expect("write the row");
    db.flush().expect("flush the database");
    drop(db);
    assert_contains(
        &open_error(directory.path()),
        &["another application", "another directory"],
    );
    let db = DB::open_default(directory.path()).expect("reopen the database");
    assert!(db.get(b"theirs").expect("read the row").is_some());
}

/// Opens a closed database directly, to simulate another version's changes.
fn edit_raw_database(directory: &Path, change: impl FnOnce(&mut DB)) {
    let families = DB::list_cf(&Options::default(), directory).expect("list the column families");
    let mut db = DB::open_cf(&Options::default(), directory, families).expect("open the database");
    change(&mut db);
    db.flush().expect("flush the database");
}

fn write_format(db: &DB, format: u32) {
    db.put(b"metastore-rocksdb-format", format.to_be_bytes())
        .expect("write the row");
}

#[test]
fn a_newer_format_is_rejected() {
    let (_parent, directory) = populated_database();
    edit_raw_database(&directory, |db| write_format(db, 5));
    assert_contains(
        &open_error(&directory),
        &["format 5", "reads format 4", "newer version"],
    );
}

#[test]
fn a_newer_format_with_more_tables_is_rejected() {
    let (_parent, directory) = populated_database();
    edit_raw_database(&directory, |db| {
        write_format(db, 5);
        db.create_cf("version_index", &Options::default())
            .expect("create the column family");
    });
    assert_contains(&open_error(&directory), &["format 5", "newer version"]);
}

#[test]
fn an_earlier_format_is_rejected_and_left_untouched() {
    let (_parent, directory) = populated_database();
    edit_raw_database(&directory, |db| {
        db.drop_cf("versions").expect("drop the column family");
        db.create_cf("history_index", &Options::default())
            .expect("create the column family");
        write_format(db, 2);
    });
    let contents = || -> Vec<_> {
        let paths = files(&directory, |_| true).into_iter();
        paths
            .map(|path| (fs::read(&path).expect("read the file"), path))
            .collect()
    };

    let before = contents();
    assert_contains(
        &open_error(&directory),
        &["format 2", "reads format 4", "save a snapshot"],
    );
    assert!(contents() == before);
}

#[test]
fn a_missing_column_family_is_rejected() {
    let (_parent, directory) = populated_database();
    edit_raw_database(&directory, |db| {
        db.drop_cf("lease").expect("drop the column family")
    });
    assert_contains(&open_error(&directory), &["damaged", "missing [\"lease\"]"]);
}

#[test]
fn an_interrupted_creation_is_completed() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    drop(DB::open_default(directory.path()).expect("open the database"));
    let engine = open(directory.path());
    engine
        .write(numbered_batch(1))
        .expect("the batch is written");
    drop(engine);
    numbered_model(1).assert_equals(&open(directory.path()));
}

#[test]
fn a_file_in_place_of_the_directory_is_rejected() {
    let parent = tempfile::tempdir().expect("a temporary directory");
    let path = parent.path().join("file");
    fs::write(&path, "").expect("written");
    assert_contains(
        &open_error(&path),
        &["Not a directory", &path.to_string_lossy()],
    );
}

#[test]
fn a_corrupt_block_is_an_error_and_never_wrong_data() {
    let (_parent, directory) = populated_database();
    let model = numbered_model(500);
    for table in files(&directory, |name| name.ends_with(".sst")) {
        corrupt_file(&table);
    }

    // Opening detects corruption in a filter or index. Only reading detects it in a data block.
    let engine = match RocksDbEngine::open(&directory, &small_options()) {
        Ok(engine) => engine,
        Err(error) => return assert_contains(&error.to_string(), &["replace this member"]),
    };

    let mut errors = Vec::new();
    for (revision, expected) in &model.revisions {
        match engine.get_revision(*revision) {
            Ok(actual) => assert_eq!(actual.as_ref(), Some(expected)),
            Err(error) => errors.push(error),
        }
    }
    errors.extend(
        engine
            .scan_revisions(
                Revision::NONE,
                Revision::new(i64::MAX, 0),
                &mut |_, _, _| std::ops::ControlFlow::Continue(()),
            )
            .err(),
    );

    let error = errors.last().expect("the corruption is detected");
    assert!(matches!(error, EngineError::Corrupt(_)), "{error}");
    let path_text = directory.to_string_lossy();
    assert_contains(
        &error.to_string(),
        &["Corruption", &path_text, "replace this member"],
    );
}

#[test]
fn a_checkpoint_into_an_existing_directory_fails() {
    let (parent, directory) = populated_database();
    let engine = open(&directory);
    let error = engine
        .checkpoint(parent.path(), Table::Meta, b"")
        .expect_err("the directory already exists")
        .to_string();
    assert_contains(
        &error,
        &["writing a checkpoint to", &parent.path().to_string_lossy()],
    );
}
