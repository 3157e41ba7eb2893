//! Built files round-trip, and corrupt files yield errors.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use crate::{BoltBuilder, BoltFile, Layout, PAGE_BYTES, PageSink};

type Contents = BTreeMap<String, BTreeMap<Vec<u8>, Vec<u8>>>;

fn fill<S: PageSink>(mut builder: BoltBuilder<S>, contents: &Contents) -> Layout {
    for (name, rows) in contents {
        builder.bucket(name).expect("writing to memory succeeds");
        for (key, value) in rows {
            builder.row(key, value).expect("rows are in order");
        }
    }
    builder.finish().expect("both passes got the same rows")
}

fn build(contents: &Contents) -> Vec<u8> {
    let layout = fill(BoltBuilder::measure(), contents);
    let mut file = Vec::new();
    let sink = |pages: &[u8]| {
        assert_eq!(
            pages.len() % PAGE_BYTES,
            0,
            "the sink must receive whole pages"
        );
        file.extend_from_slice(pages);
        Ok(())
    };
    fill(
        BoltBuilder::write(layout, sink).expect("writing to memory succeeds"),
        contents,
    );
    assert_eq!(file.len() as u64, layout.file_bytes());
    file
}

fn save(directory: &Path, bytes: &[u8]) -> PathBuf {
    let path = directory.join("db");
    std::fs::write(&path, bytes).expect("the directory is writable");
    path
}

fn read(path: &Path) -> Result<Contents, crate::FileError> {
    let file = BoltFile::open(path)?;
    let mut contents = Contents::new();
    for (name, bucket) in file.buckets() {
        let mut rows = BTreeMap::new();
        file.scan(bucket, &mut |key, value| {
            rows.insert(key.to_vec(), value.to_vec());
            Ok(ControlFlow::Continue(()))
        })?;
        contents.insert(String::from_utf8_lossy(name).into_owned(), rows);
    }
    Ok(contents)
}

fn assert_round_trip(contents: &Contents) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = save(directory.path(), &build(contents));
    assert_eq!(&read(&path).expect("an intact file"), contents);
    let file = BoltFile::open(&path).expect("an intact file");
    let integrity = file.check().expect("an intact file");
    assert_eq!(integrity.problems, Vec::<String>::new());
    for (name, rows) in contents {
        let last_key = file.last_key(name).expect("an intact file");
        assert_eq!(last_key.as_ref(), rows.keys().next_back());
    }
}

fn numbered_rows(count: u32, key_bytes: usize, value_bytes: usize) -> BTreeMap<Vec<u8>, Vec<u8>> {
    (0..count)
        .map(|number| {
            let mut key = vec![b'k'; key_bytes];
            key.extend_from_slice(&number.to_be_bytes());
            (key, vec![number as u8; value_bytes])
        })
        .collect()
}

#[test]
fn files_of_every_shape_round_trip() {
    for (count, key_bytes, value_bytes) in [
        (0, 1, 0),
        (1, 1, 0),
        (3, 20, 100),
        (3, 20, 5000),
        (120, 20, 0),
        (10_000, 17, 300),
        (100_000, 17, 0),
        // Branch pages that hold two or three children only.
        (300, 1500, 10),
        (37, 5000, 10),
        (1, 1, 3_000_000),
    ] {
        let contents = Contents::from([
            ("a".to_owned(), numbered_rows(count, key_bytes, value_bytes)),
            ("b".to_owned(), BTreeMap::new()),
            ("c".to_owned(), numbered_rows(2, 1, 1)),
        ]);
        assert_round_trip(&contents);
    }
}

#[test]
fn leaf_counts_around_a_branch_split_round_trip() {
    // One row fills a leaf page and 100 children fill a branch page, so some of these counts could
    // leave the last branch page with a single child.
    for count in (95..108).chain(195..210) {
        let contents = Contents::from([("a".to_owned(), numbered_rows(count, 20, 3900))]);
        assert_round_trip(&contents);
    }
}

#[test]
fn the_last_key_is_found_without_reading_earlier_leaves() {
    let rows = numbered_rows(300, 20, 3900);
    let keys: Vec<_> = rows.keys().cloned().collect();
    let mut bytes = build(&Contents::from([("a".to_owned(), rows)]));
    let leaf_of = |bytes: &[u8], key: &[u8]| {
        let at = bytes.windows(key.len()).position(|window| window == key);
        at.expect("a leaf precedes its branch") / PAGE_BYTES * PAGE_BYTES
    };
    let directory = tempfile::tempdir().expect("a temporary directory");
    let last_key = |bytes: &[u8]| BoltFile::open(&save(directory.path(), bytes))?.last_key("a");

    let first_leaf = leaf_of(&bytes, &keys[0]);
    bytes[first_leaf..][..PAGE_BYTES].fill(0xff);
    assert!(read(&save(directory.path(), &bytes)).is_err());
    assert_eq!(last_key(&bytes).ok().flatten().as_ref(), keys.last());

    // Empty the last leaf. Its number of rows follows its ID and its kind.
    let last_leaf = leaf_of(&bytes, &keys[299]);
    bytes[last_leaf + 10..][..2].fill(0);
    assert_eq!(last_key(&bytes).ok().flatten().as_ref(), keys.get(298));
}

#[test]
fn files_have_little_padding() {
    for value_bytes in [1500, 2100, 4096, 9000] {
        let contents = Contents::from([("key".to_owned(), numbered_rows(200, 17, value_bytes))]);
        assert!(
            build(&contents).len() < 200 * value_bytes * 5 / 4,
            "{value_bytes}"
        );
        assert_round_trip(&contents);
    }
}

#[test]
fn rows_out_of_order_are_rejected() {
    let mut builder = BoltBuilder::measure();
    builder.bucket("a").expect("nothing to write");
    builder.row(b"b", b"").expect("the first row");
    assert!(builder.row(b"b", b"").is_err());
    assert!(builder.row(b"a", b"").is_err());
    assert!(builder.row(b"", b"").is_err());
    builder
        .row(b"c", b"")
        .expect("the key sorts after the previous one");
}

#[test]
fn non_bbolt_files_are_rejected() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for (bytes, expected) in [
        (&b""[..], "it is only 0 bytes long"),
        (&[7; 9000][..], "its magic number is wrong"),
    ] {
        let path = save(directory.path(), bytes);
        let error = read(&path).expect_err("no database");
        assert!(error.to_string().contains(expected), "{error}");
    }
    let error = read(&directory.path().join("missing")).expect_err("no file");
    assert!(error.to_string().contains("cannot open"), "{error}");
}

proptest! {
    #![proptest_config(metastore_mutations::proptest_config(16))]

    #[test]
    fn random_contents_round_trip(
        contents in prop::collection::btree_map(
            "[a-z]{1,9}",
            prop::collection::btree_map(
                prop::collection::vec(any::<u8>(), 1..40),
                prop::collection::vec(any::<u8>(), 0..6000),
                0..60,
            ),
            0..5,
        )
    ) {
        assert_round_trip(&contents);
    }

    #[test]
    fn corruption_never_panics(
        position in any::<prop::sample::Index>(),
        bits in 1u8..,
        length in any::<prop::sample::Index>(),
        should_truncate in any::<bool>(),
    ) {
        let contents = Contents::from([
            ("key".to_owned(), numbered_rows(400, 17, 60)),
            ("meta".to_owned(), numbered_rows(5, 3, 9)),
        ]);
        let mut bytes = build(&contents);
        let at = position.index(bytes.len());
        bytes[at] ^= bits;
        if should_truncate {
            bytes.truncate(length.index(bytes.len()));
        }
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = save(directory.path(), &bytes);
        let _ = read(&path);
        if let Ok(file) = BoltFile::open(&path) {
            let _ = file.check();
            let _ = file.last_key("key");
        }
    }
}

mod log {
    use std::ops::Range;

    use prost::encoding::decode_varint;

    use super::*;
    use crate::etcd_log::EtcdLog;
    use crate::etcd_log::NewEtcdLog;

    fn write(directory: &Path) -> (PathBuf, PathBuf) {
        let log = directory.join("wal");
        let snapshots = directory.join("snap");
        std::fs::create_dir_all(&log).expect("the directory is writable");
        std::fs::create_dir_all(&snapshots).expect("the directory is writable");
        let new = NewEtcdLog {
            member_id: 7,
            cluster_id: 9,
            members: vec![(7, b"{\"id\":7}".to_vec()), (8, b"{\"id\":8}".to_vec())],
            v2_store: b"{}".to_vec(),
        };
        new.write(&log, &snapshots)
            .expect("the directory is writable");
        let file = log.join("0000000000000000-0000000000000000.wal");
        (log, file)
    }

    /// Returns the position of each record's data in a WAL file. etcd's checksums cover only these
    /// bytes, and not a record's length, kind or padding.
    fn checksummed_ranges(file: &[u8]) -> Vec<Range<usize>> {
        let mut ranges = Vec::new();
        let mut start = 0;
        loop {
            // The records of these tests are short, so their length fits into the first byte.
            let length = usize::from(file[start]);
            if length == 0 {
                return ranges;
            }
            let end = start + 8 + length;

            // Before the data come the kind, the checksum and the length of the data, each as a tag
            // and a varint.
            let mut data = &file[start + 8..end];
            for _ in 0..6 {
                if !data.is_empty() {
                    decode_varint(&mut data).expect("an intact record");
                }
            }

            ranges.push(end - data.len()..end);
            start = end.next_multiple_of(8);
        }
    }

    #[test]
    fn a_log_is_read_back_from_any_index() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (log, _) = write(directory.path());
        for applied_index in 0..=2 {
            let parsed = EtcdLog::read(&log, applied_index, |_| true).expect("an intact log");
            assert_eq!((parsed.member_id, parsed.cluster_id), (7, 9));
            assert_eq!(parsed.entries.len() as u64, 2 - applied_index);
            assert_eq!(parsed.applied_term, (applied_index > 0).then_some(1));
            assert_eq!(parsed.state.commit, Some(2));
            assert_eq!(parsed.snapshot_index, 2);
            assert!(!parsed.has_torn_tail);
        }
    }

    #[test]
    fn zeros_in_a_value_do_not_make_damage_look_like_a_torn_write() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let new = NewEtcdLog {
            member_id: 7,
            cluster_id: 9,
            members: vec![(7, [&b"MARK"[..], &[0; 2048]].concat())],
            v2_store: Vec::new(),
        };
        let log = directory.path().join("wal");
        let snapshots = directory.path();
        std::fs::create_dir(&log).expect("the directory is writable");
        new.write(&log, snapshots)
            .expect("the directory is writable");

        let file = log.join("0000000000000000-0000000000000000.wal");
        let mut bytes = std::fs::read(&file).expect("the file is accessible");
        bytes.truncate(8192);
        let mark = bytes
            .windows(4)
            .position(|part| part == b"MARK")
            .expect("the value");
        bytes[mark] ^= 1;
        std::fs::write(&file, &bytes).expect("the file is accessible");
        let error = EtcdLog::read(&log, 0, |_| true).expect_err("later writes follow");
        assert!(error.to_string().contains("a checksum is wrong"), "{error}");

        bytes[mark..].fill(0);
        std::fs::write(&file, &bytes).expect("the file is accessible");
        assert!(
            EtcdLog::read(&log, 0, |_| true)
                .expect("a torn write")
                .has_torn_tail
        );
    }

    fn read_with_flipped_bit(
        log: &Path,
        file: &Path,
        intact: &[u8],
        at: usize,
    ) -> Result<EtcdLog, crate::FileError> {
        let mut bytes = intact.to_vec();
        bytes[at] ^= 0x10;
        std::fs::write(file, bytes).expect("the file is accessible");
        EtcdLog::read(log, 0, |_| true)
    }

    /// No checksum covers a record's length or padding, so corruption there is not always detected.
    #[test]
    fn corruption_of_any_byte_never_panics() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (log, file) = write(directory.path());
        let mut intact = std::fs::read(&file).expect("the file is accessible");
        intact.truncate(4096);

        let end = intact.iter().rposition(|byte| *byte != 0).expect("records") + 1;
        for at in 0..end {
            let _ = read_with_flipped_bit(&log, &file, &intact, at);
        }
    }

    #[test]
    fn corruption_is_rejected_and_a_torn_tail_is_reported() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (log, file) = write(directory.path());
        let mut intact = std::fs::read(&file).expect("the file is accessible");
        let end = intact.iter().rposition(|byte| *byte != 0).expect("records") + 1;
        // Drop most of the 64 MiB of preallocated space, so that each corrupted copy is quick to
        // write.
        intact.truncate(end + 4096);

        let ranges = checksummed_ranges(&intact);
        assert_eq!(ranges.len(), 7, "the number of records");
        for at in ranges.into_iter().flatten() {
            let error = read_with_flipped_bit(&log, &file, &intact, at).expect_err("corrupt data");
            assert!(
                error.to_string().contains("a checksum is wrong"),
                "byte {at}: {error}"
            );
        }

        std::fs::write(&file, &intact[..end - 9]).expect("the file is accessible");
        let parsed = EtcdLog::read(&log, 0, |_| true).expect("a log that ends early");
        assert!(parsed.has_torn_tail);

        std::fs::remove_file(&file).expect("the file is accessible");
        let error = EtcdLog::read(&log, 0, |_| true).expect_err("no log");
        assert!(
            error.to_string().contains("it has no .wal files"),
            "{error}"
        );
    }
}
