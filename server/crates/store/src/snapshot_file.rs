//! The memory engine's snapshot file.
//!
//! ```text
//! file   = magic (8 bytes) frame* end-frame
//! frame  = length of the payload u32 ‖ crc32c of the payload u32 ‖ payload      (little endian)
//! payload = 0 ‖ { main varint ‖ sub varint ‖ tombstone u8 ‖ length varint ‖ record }*
//!         | 1 ‖ table u8 ‖ { length varint ‖ key ‖ length varint ‖ value }*
//!         | 2 ‖ number of records varint ‖ number of rows varint                 (end-frame)
//! ```
//!
//! The `latest` table and the history index are not stored. They are rebuilt from the records.

use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::ops::Bound;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use metastore_revision_model::{LatestRow, Revision, RevisionRecord};
use prost::encoding::{decode_varint, encode_varint};

use crate::encoding;
use crate::engine::{EngineError, Table};
use crate::history_index;
use crate::memory_rows::Rows;
use crate::metadata_cache::Metadata;

const FILE_NAME: &str = "memory-engine.snapshot";
/// The last byte is the version of the format.
const MAGIC: &[u8; 8] = b"MSMEMSN\x03";
const KIND_REVISIONS: u8 = 0;
const KIND_ROWS: u8 = 1;
const KIND_END: u8 = 2;
/// A frame is closed at this payload size, which bounds memory and gives one checksum per MiB.
const FRAME_BYTES: usize = 1 << 20;
/// Sync after this many frames, so that a concurrent fsync of the Raft log waits for a few
/// megabytes rather than for the whole file.
const FRAMES_PER_SYNC: u32 = 4;
/// An upper bound on valid frames, so that a corrupt length cannot cause a larger allocation.
const FRAME_BYTES_MAX: usize = 1 << 30;

/// A record with its revision and tombstone flag.
pub(crate) type Entry = (Revision, bool, RevisionRecord);

/// Writes the snapshot file into a new directory, and syncs the file and the directory.
/// `next_entries(bound, entries)` appends the next records after `bound` to `entries`. It returns
/// the last revision that it read, or `None` when no records remain.
pub(crate) fn write(
    directory: &Path,
    tables: &[std::collections::BTreeMap<Bytes, Bytes>],
    mut next_entries: impl FnMut(Bound<Revision>, &mut Vec<Entry>) -> Option<Revision>,
) -> Result<(), EngineError> {
    std::fs::create_dir_all(directory).map_err(io_error("create", directory))?;
    let path = directory.join(FILE_NAME);
    let file = File::create(&path).map_err(io_error("create", &path))?;
    let mut frames = FrameWriter {
        out: BufWriter::new(file),
        path: &path,
        payload: Vec::new(),
        unsynced_frames: 0,
    };
    frames.write_all(MAGIC)?;

    let mut entries = Vec::new();
    let mut written_entries = 0u64;
    let mut from = Bound::Unbounded;
    loop {
        let last = next_entries(from, &mut entries);
        for (revision, tombstone, record) in entries.drain(..) {
            written_entries += 1;
            let payload = frames.open(&[KIND_REVISIONS]);
            encode_varint(revision.main as u64, payload);
            encode_varint(revision.sub as u64, payload);
            payload.push(u8::from(tombstone));
            put_bytes(payload, &record.encode());
            frames.close_if_full()?;
        }
        match last {
            Some(last) => from = Bound::Excluded(last),
            None => break,
        }
    }
    frames.close()?;

    let mut written_rows = 0u64;
    for (table, rows) in Table::ALL.into_iter().zip(tables) {
        for (key, value) in rows {
            written_rows += 1;
            let payload = frames.open(&[KIND_ROWS, table as u8]);
            put_bytes(payload, key);
            put_bytes(payload, value);
            frames.close_if_full()?;
        }
        frames.close()?;
    }

    let payload = frames.open(&[KIND_END]);
    encode_varint(written_entries, payload);
    encode_varint(written_rows, payload);
    frames.close()?;
    let file = frames
        .out
        .into_inner()
        .map_err(|error| io_error("write", &path)(error.into_error()))?;
    file.sync_all().map_err(io_error("sync", &path))?;
    // Sync the directory too, so that the file's name survives a crash (etcd #22340).
    metastore_disk::sync_directory(directory).map_err(io_error("sync", directory))
}

/// Reads the file in `directory`. Before parsing each frame, calls `before_frame` with the rows
/// read so far and the frame's size.
pub(crate) fn read(
    directory: &Path,
    mut before_frame: impl FnMut(&mut Rows, usize),
) -> Result<Rows, EngineError> {
    let path = directory.join(FILE_NAME);
    let file = File::open(&path).map_err(read_error(&path))?;
    let mut reader = Reader {
        file: BufReader::new(file),
        path: &path,
        offset: 0,
    };
    let mut rows = Rows::default();

    let mut magic = [0; MAGIC.len()];
    reader.read_exact(&mut magic)?;
    if magic != *MAGIC {
        if magic[..7] == MAGIC[..7] && magic[7] > MAGIC[7] {
            return Err(EngineError::Storage(format!(
                "the snapshot file {} is damaged or from a newer MetaStore version: upgrade, or replace this member",
                path.display()
            )));
        }
        return Err(reader.corrupt("invalid magic number"));
    }

    let mut entries = 0;
    let mut table_rows = 0;
    loop {
        let mut payload = reader.read_frame()?;
        before_frame(&mut rows, payload.len());
        let parsed = match payload.try_get_u8() {
            Ok(KIND_REVISIONS) => read_entries(payload, &mut rows).map(|count| entries += count),
            Ok(KIND_ROWS) => read_rows(payload, &mut rows).map(|count| table_rows += count),
            Ok(KIND_END) => {
                let counts = (decode_varint(&mut payload), decode_varint(&mut payload));
                return match counts {
                    (Ok(e), Ok(r)) if (e, r) == (entries, table_rows) => reader.expect_eof(rows),
                    _ => Err(reader.corrupt("frames are missing")),
                };
            }
            _ => None,
        };
        if parsed.is_none() {
            return Err(reader.corrupt("a frame with a valid checksum is malformed"));
        }
    }
}

fn read_entries(mut payload: Bytes, rows: &mut Rows) -> Option<u64> {
    let mut count = 0;
    while payload.has_remaining() {
        let main = decode_varint(&mut payload).ok()? as i64;
        let sub = decode_varint(&mut payload).ok()? as i64;
        let revision = Revision::new(main, sub);
        let tombstone = payload.try_get_u8().ok()? != 0;
        // Copy the record: a slice would pin the whole frame.
        let record = Bytes::copy_from_slice(&take_bytes(&mut payload)?);
        let record = RevisionRecord::decode(record).ok()?;
        let fields = encoding::fields(&record.key_value).ok()?;
        let row = LatestRow {
            revision,
            create_revision: fields.create_revision,
            version: fields.version,
            lease: fields.lease,
            previous: record.previous,
            tombstone,
            key_value: (!tombstone).then(|| record.key_value.clone()),
        };

        count += 1;
        if fields.key.is_empty() {
            // A placeholder that only bumps the revision; see `Importer::record`.
            rows.revisions.insert(revision, (tombstone, record));
            continue;
        }

        // Records are in revision order, so the last record of each key wins.
        let replaced = if tombstone {
            rows.latest.remove(fields.key)
        } else {
            rows.latest.insert(Bytes::copy_from_slice(fields.key), row)
        };
        if let Some(replaced) = replaced {
            let table = history_index::table(tombstone);
            rows.tables[table as usize].insert(
                history_index::row_key(table, fields.key, revision),
                history_index::row_value(Metadata::from(&replaced)),
            );
        }
        rows.revisions.insert(revision, (tombstone, record));
    }
    Some(count)
}

fn read_rows(mut payload: Bytes, rows: &mut Rows) -> Option<u64> {
    let table = *Table::ALL.get(usize::from(payload.try_get_u8().ok()?))?;
    let mut count = 0;
    while payload.has_remaining() {
        let key = Bytes::copy_from_slice(&take_bytes(&mut payload)?);
        let value = Bytes::copy_from_slice(&take_bytes(&mut payload)?);
        rows.tables[table as usize].insert(key, value);
        count += 1;
    }
    Some(count)
}

fn put_bytes(payload: &mut Vec<u8>, bytes: &[u8]) {
    encode_varint(bytes.len() as u64, payload);
    payload.extend_from_slice(bytes);
}

fn take_bytes(payload: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(decode_varint(payload).ok()?).ok()?;
    (length <= payload.len()).then(|| payload.split_to(length))
}

fn io_error<'a>(verb: &'a str, path: &'a Path) -> impl FnOnce(std::io::Error) -> EngineError + 'a {
    move |source| EngineError::Io {
        context: format!("cannot {verb} {}", path.display()),
        source,
    }
}

fn read_error(path: &Path) -> impl FnOnce(std::io::Error) -> EngineError {
    const EIO: i32 = 5;
    move |error| {
        if error.kind() == std::io::ErrorKind::NotFound || error.raw_os_error() == Some(EIO) {
            return EngineError::Corrupt(format!("cannot read {}: {error}", path.display()));
        }
        io_error("read", path)(error)
    }
}

struct FrameWriter<'a> {
    out: BufWriter<File>,
    path: &'a PathBuf,
    payload: Vec<u8>,
    unsynced_frames: u32,
}

impl FrameWriter<'_> {
    /// The payload of the current frame. A new frame starts with `header`.
    fn open(&mut self, header: &[u8]) -> &mut Vec<u8> {
        if self.payload.is_empty() {
            self.payload.extend_from_slice(header);
        }
        &mut self.payload
    }

    fn close_if_full(&mut self) -> Result<(), EngineError> {
        if self.payload.len() >= FRAME_BYTES {
            self.close()
        } else {
            Ok(())
        }
    }

    fn close(&mut self) -> Result<(), EngineError> {
        if self.payload.is_empty() {
            return Ok(());
        }
        let payload = std::mem::take(&mut self.payload);
        assert!(
            payload.len() <= FRAME_BYTES_MAX,
            "frame exceeds the maximum length"
        );
        self.write_all(&(payload.len() as u32).to_le_bytes())?;
        self.write_all(&crc32c::crc32c(&payload).to_le_bytes())?;
        self.write_all(&payload)?;
        self.unsynced_frames += 1;
        if self.unsynced_frames == FRAMES_PER_SYNC {
            self.unsynced_frames = 0;
            self.out.flush().map_err(io_error("write", self.path))?;
            let file = self.out.get_ref();
            file.sync_data().map_err(io_error("sync", self.path))?;
        }
        Ok(())
    }

    fn write_all(&mut self, bytes: &[u8]) -> Result<(), EngineError> {
        self.out
            .write_all(bytes)
            .map_err(io_error("write", self.path))
    }
}

struct Reader<'a> {
    file: BufReader<File>,
    path: &'a Path,
    offset: u64,
}

impl Reader<'_> {
    fn read_frame(&mut self) -> Result<Bytes, EngineError> {
        let mut header = [0; 8];
        self.read_exact(&mut header)?;
        let [a, b, c, d, checksum @ ..] = header;
        let length = u32::from_le_bytes([a, b, c, d]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(self.corrupt("a frame exceeds the maximum length"));
        }
        let mut payload = vec![0; length];
        self.read_exact(&mut payload)?;
        if crc32c::crc32c(&payload) != u32::from_le_bytes(checksum) {
            return Err(self.corrupt("checksum mismatch"));
        }
        Ok(payload.into())
    }

    fn expect_eof(&mut self, rows: Rows) -> Result<Rows, EngineError> {
        let mut rest = [0];
        match self.file.read(&mut rest) {
            Ok(0) => Ok(rows),
            Ok(_) => Err(self.corrupt("trailing bytes")),
            Err(error) => Err(read_error(self.path)(error)),
        }
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<(), EngineError> {
        match self.file.read_exact(bytes) {
            Ok(()) => {
                self.offset += bytes.len() as u64;
                Ok(())
            }
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(self.corrupt("unexpected end of file"))
            }
            Err(error) => Err(read_error(self.path)(error)),
        }
    }

    fn corrupt(&self, reason: &str) -> EngineError {
        EngineError::Corrupt(format!(
            "the snapshot file {} is damaged near byte {}: {reason}",
            self.path.display(),
            self.offset
        ))
    }
}
