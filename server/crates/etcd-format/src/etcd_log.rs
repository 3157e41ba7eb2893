//! etcd's write-ahead log: a directory of `<sequence>-<first index>.wal` files.
//!
//! ```text
//! file   = record*  (then zeros)
//! record = length u64 little endian ‖ walpb.Record ‖ 0 to 7 bytes of padding
//! length = the record size in the low 56 bits; for a padded record, the top byte is 0x80 | padding size
//! ```
//!
//! Checksums are cumulative from the start of the log. Each file starts with a record that carries
//! over the checksum so far.

use std::fs::{self, File};
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use crate::error::FileError;

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CHECKSUM: i64 = 4;
const SNAPSHOT: i64 = 5;

/// The unit that etcd assumes a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Maximum record size, far above etcd's request limit.
const RECORD_BYTES_MAX: u64 = 1 << 30;
/// A record up to this size may be a state record, which etcd does not always sync.
const STATE_BYTES_MAX: usize = 64;
/// etcd preallocates this much for each file.
const SEGMENT_BYTES: u64 = 64 << 20;

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, optional, tag = "1")]
    kind: Option<i64>,
    #[prost(uint32, optional, tag = "2")]
    checksum: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    data: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct Metadata {
    #[prost(uint64, optional, tag = "1")]
    node_id: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    cluster_id: Option<u64>,
}

/// `raftpb.Entry`.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdEntry {
    /// 0: a normal entry, 1: ConfChange, 2: ConfChangeV2.
    #[prost(int32, optional, tag = "1")]
    pub kind: Option<i32>,
    /// The term in which it was proposed.
    #[prost(uint64, optional, tag = "2")]
    pub term: Option<u64>,
    /// Its 1-based index.
    #[prost(uint64, optional, tag = "3")]
    pub index: Option<u64>,
    /// Its payload.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub data: Option<Bytes>,
}

/// `raftpb.HardState`.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct EtcdHardState {
    /// The highest term that the member has seen.
    #[prost(uint64, optional, tag = "1")]
    pub term: Option<u64>,
    /// The candidate voted for in that term, or 0.
    #[prost(uint64, optional, tag = "2")]
    pub vote: Option<u64>,
    /// The commit index.
    #[prost(uint64, optional, tag = "3")]
    pub commit: Option<u64>,
}

/// `raftpb.ConfState`.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdConfState {
    /// The voters.
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub voters: Vec<u64>,
    /// The learners.
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub learners: Vec<u64>,
    /// For joint consensus, which etcd does not use.
    #[prost(uint64, repeated, packed = "false", tag = "3")]
    pub voters_outgoing: Vec<u64>,
    /// Unused, like `voters_outgoing`.
    #[prost(uint64, repeated, packed = "false", tag = "4")]
    pub learners_next: Vec<u64>,
    /// Unused, like `voters_outgoing`.
    #[prost(bool, optional, tag = "5")]
    pub auto_leave: Option<bool>,
}

/// `raftpb.ConfChange`.
#[derive(Clone, PartialEq, Message)]
pub struct EtcdConfChange {
    /// The request id.
    #[prost(uint64, optional, tag = "1")]
    pub id: Option<u64>,
    /// 0: add a voter, 1: remove a member, 2: update its URLs, 3: add a learner.
    #[prost(int32, optional, tag = "2")]
    pub kind: Option<i32>,
    /// The member.
    #[prost(uint64, optional, tag = "3")]
    pub node_id: Option<u64>,
    /// The member as JSON.
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub context: Option<Bytes>,
}

#[derive(Clone, PartialEq, Message)]
struct LogSnapshot {
    #[prost(uint64, optional, tag = "1")]
    index: Option<u64>,
    #[prost(uint64, optional, tag = "2")]
    term: Option<u64>,
    #[prost(message, optional, tag = "3")]
    members: Option<EtcdConfState>,
}

#[derive(Clone, PartialEq, Message)]
struct RaftSnapshot {
    #[prost(bytes = "bytes", optional, tag = "1")]
    data: Option<Bytes>,
    #[prost(message, optional, tag = "2")]
    metadata: Option<RaftSnapshotMetadata>,
}

#[derive(Clone, PartialEq, Message)]
struct RaftSnapshotMetadata {
    #[prost(message, optional, tag = "1")]
    members: Option<EtcdConfState>,
    #[prost(uint64, optional, tag = "2")]
    index: Option<u64>,
    #[prost(uint64, optional, tag = "3")]
    term: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotFile {
    #[prost(uint32, optional, tag = "1")]
    checksum: Option<u32>,
    #[prost(bytes = "bytes", optional, tag = "2")]
    data: Option<Bytes>,
}

/// One of etcd's `.snap` files, which holds the membership at a log index. The key-value data is in
/// bbolt instead.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdSnapshot {
    /// The last entry that it covers.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// etcd's v2 store as JSON, which holds the members.
    pub v2_store: Bytes,
}

impl EtcdSnapshot {
    /// The newest intact snapshot in a directory whose index is at most `index_max`.
    ///
    /// # Errors
    /// [`FileError::Io`] when the directory cannot be listed.
    pub fn newest(directory: &Path, index_max: u64) -> Result<Option<Self>, FileError> {
        let io = |source| FileError::Io {
            verb: "list",
            path: directory.to_owned(),
            source,
        };
        let mut files = Vec::new();
        for entry in fs::read_dir(directory).map_err(io)? {
            let path = entry.map_err(io)?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == "snap")
            {
                files.push(path);
            }
        }
        // File names start with the term and index in hex.
        files.sort();
        let mut snapshots = files.iter().rev().filter_map(|path| Self::read(path));
        Ok(snapshots.find(|snapshot| snapshot.index <= index_max))
    }

    /// Returns `None` for a corrupt file, such as one left by a crash.
    fn read(path: &Path) -> Option<Self> {
        let file = SnapshotFile::decode(Bytes::from(fs::read(path).ok()?)).ok()?;
        let data = file.data?;
        if file.checksum != Some(crc32c::crc32c(&data)) {
            return None;
        }
        let snapshot = RaftSnapshot::decode(data).ok()?;
        let metadata = snapshot.metadata?;
        Some(Self {
            index: metadata.index?,
            term: metadata.term?,
            v2_store: snapshot.data.unwrap_or_default(),
        })
    }
}

/// The parsed contents of an etcd WAL.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EtcdLog {
    /// The member that wrote it.
    pub member_id: u64,
    /// The member's cluster.
    pub cluster_id: u64,
    /// The term, vote and commit index.
    pub state: EtcdHardState,
    /// The term of the entry at the applied index, or `None` if it is no longer in the log.
    pub applied_term: Option<u64>,
    /// The entries up to the applied index that passed the filter given to [`EtcdLog::read`].
    pub applied_entries: Vec<EtcdEntry>,
    /// The log holds every entry from this index to `last_index`. Both are 0 if the log is empty.
    pub first_index: u64,
    /// The index of the last entry.
    pub last_index: u64,
    /// The entries after the applied index.
    pub entries: Vec<EtcdEntry>,
    /// The index of the newest snapshot recorded in the log.
    pub snapshot_index: u64,
    /// Whether the last record is torn: etcd crashed while writing it, so it was never
    /// acknowledged.
    pub has_torn_tail: bool,
}

impl EtcdLog {
    /// Reads a WAL directory. Keeps all entries after the index `applied`, and filters the others
    /// with `should_keep`.
    ///
    /// # Errors
    /// [`FileError::WrongFormat`] if there is no log, [`FileError::Damaged`] for corruption before
    /// the last record, or [`FileError::Io`].
    pub fn read(
        directory: &Path,
        applied: u64,
        should_keep: fn(&EtcdEntry) -> bool,
    ) -> Result<Self, FileError> {
        let paths = log_files(directory)?;
        let mut log = Self::default();
        let mut checksum = 0;
        for (number, path) in paths.iter().enumerate() {
            let is_last_file = number + 1 == paths.len();
            let mut file = LogFile::open(path, checksum)?;
            while let Some(record) = file.next(is_last_file)? {
                log.add(record, applied, should_keep, &file)?;
            }
            checksum = file.checksum;
            log.has_torn_tail = file.has_torn_tail;
        }
        if log.member_id == 0 {
            return Err(FileError::WrongFormat {
                path: directory.to_owned(),
                expected: "write-ahead log from etcd",
                found: "it has no member id".to_owned(),
            });
        }
        Ok(log)
    }

    fn add(
        &mut self,
        record: Record,
        applied: u64,
        should_keep: fn(&EtcdEntry) -> bool,
        file: &LogFile,
    ) -> Result<(), FileError> {
        let data = record.data.unwrap_or_default();
        let undecodable = |_| file.damaged("a record has a valid checksum but cannot be decoded");

        match record.kind.unwrap_or_default() {
            METADATA => {
                let metadata = Metadata::decode(data).map_err(undecodable)?;
                self.member_id = metadata.node_id.unwrap_or_default();
                self.cluster_id = metadata.cluster_id.unwrap_or_default();
            }
            STATE => self.state = EtcdHardState::decode(data).map_err(undecodable)?,
            ENTRY => {
                let entry = EtcdEntry::decode(data).map_err(undecodable)?;
                self.track_index(entry.index.unwrap_or_default());
                if entry.index.unwrap_or_default() <= applied {
                    self.add_applied(entry, applied, should_keep)
                } else {
                    self.append(entry, applied, file)?
                }
            }
            SNAPSHOT => {
                let snapshot = LogSnapshot::decode(data).map_err(undecodable)?;
                let index = snapshot.index.unwrap_or_default();
                self.snapshot_index = self.snapshot_index.max(index);
                if index == applied && index > 0 {
                    self.applied_term = self.applied_term.or(snapshot.term);
                }
            }
            CHECKSUM => {}
            _ => return Err(file.damaged("a record of an unknown kind")),
        }
        Ok(())
    }

    /// Tracks the contiguous index range. The indexes jump where the member installed a snapshot
    /// from the leader.
    fn track_index(&mut self, index: u64) {
        if self.first_index == 0
            || index < self.first_index
            || index > self.last_index.saturating_add(1)
        {
            self.first_index = index;
        }
        self.last_index = index;
    }

    /// As in Raft, an entry overwrites any entry at the same index and truncates the log after it.
    fn add_applied(&mut self, entry: EtcdEntry, applied: u64, should_keep: fn(&EtcdEntry) -> bool) {
        self.entries.clear();
        self.applied_entries.retain(|kept| kept.index < entry.index);
        if entry.index == Some(applied) {
            self.applied_term = entry.term;
        }
        if should_keep(&entry) {
            self.applied_entries.push(entry);
        }
    }

    fn append(&mut self, entry: EtcdEntry, applied: u64, file: &LogFile) -> Result<(), FileError> {
        let index = entry.index.unwrap_or_default();
        let position = (index - applied - 1) as usize;
        if position > self.entries.len() {
            return Err(file.damaged("there is a gap in the entry indexes"));
        }
        self.entries.truncate(position);
        self.entries.push(entry);
        Ok(())
    }
}

/// The log's files in order. Fails if there is a gap.
fn log_files(directory: &Path) -> Result<Vec<PathBuf>, FileError> {
    let io = |source| FileError::Io {
        verb: "list",
        path: directory.to_owned(),
        source,
    };

    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(io)? {
        let entry = entry.map_err(io)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if let Some(sequence) = parse_sequence(&name) {
            files.push((sequence, entry.path()));
        }
    }
    files.sort();

    let Some((first, _)) = files.first() else {
        return Err(FileError::WrongFormat {
            path: directory.to_owned(),
            expected: "write-ahead log from etcd",
            found: "it has no .wal files".to_owned(),
        });
    };

    let first = *first;
    for (number, (sequence, path)) in files.iter().enumerate() {
        if *sequence != first + number as u64 {
            return Err(FileError::Damaged {
                path: path.clone(),
                offset: 0,
                what: "the previous WAL segment is missing".to_owned(),
            });
        }
    }
    Ok(files.into_iter().map(|(_, path)| path).collect())
}

fn parse_sequence(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()?;
    u64::from_str_radix(sequence, 16).ok()
}

/// A reader of one WAL segment.
struct LogFile {
    path: PathBuf,
    reader: BufReader<File>,
    file_bytes: u64,
    offset: u64,
    checksum: u32,
    has_torn_tail: bool,
}

impl LogFile {
    fn open(path: &Path, checksum: u32) -> Result<Self, FileError> {
        let io = |source| FileError::Io {
            verb: "open",
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(io)?;
        let file_bytes = file.metadata().map_err(io)?.len();
        Ok(Self {
            path: path.to_owned(),
            reader: BufReader::new(file),
            file_bytes,
            offset: 0,
            checksum,
            has_torn_tail: false,
        })
    }

    fn damaged(&self, what: &str) -> FileError {
        FileError::Damaged {
            path: self.path.clone(),
            offset: self.offset,
            what: what.to_owned(),
        }
    }

    /// Treats a possibly torn record in the last file as the end of the log, and anything else as
    /// corruption.
    fn torn_tail_or_error(
        &mut self,
        is_torn: bool,
        is_last_file: bool,
        what: &str,
    ) -> Result<Option<Record>, FileError> {
        if is_torn && is_last_file {
            self.has_torn_tail = true;
            return Ok(None);
        }
        Err(self.damaged(what))
    }

    fn read(&mut self, length: u64) -> Result<Option<Vec<u8>>, FileError> {
        if length > self.file_bytes - self.offset.min(self.file_bytes) {
            return Ok(None);
        }
        let mut bytes = vec![0; length as usize];
        self.reader
            .read_exact(&mut bytes)
            .map_err(|source| FileError::Io {
                verb: "read",
                path: self.path.clone(),
                source,
            })?;
        Ok(Some(bytes))
    }

    /// Whether a crash explains why `record`, which has just been read, is invalid.
    ///
    /// A sector that was never written is all zeros, but a client's value can be all zeros too.
    /// etcd ends each write of entries with a state record, and then syncs. If another record
    /// follows that state record, the entry was synced, so a crash cannot explain the damage.
    fn is_torn(&mut self, record: &[u8]) -> Result<bool, FileError> {
        if !has_zeroed_sector(record, self.offset) {
            return Ok(false);
        }
        if record.len() <= STATE_BYTES_MAX {
            return Ok(true);
        }

        let start = self.offset;
        self.offset += record.len() as u64;
        let is_synced = self.has_record_after_state();
        self.offset = start;
        Ok(!is_synced?)
    }

    /// Whether a state record and at least one more record follow. Steps from record to record by
    /// their lengths, so that bytes inside a value are never mistaken for a record.
    fn has_record_after_state(&mut self) -> Result<bool, FileError> {
        let mut is_after_state = false;
        while let Some(field) = self.read(8)? {
            let (length, padding) =
                split_length(u64::from_le_bytes(field.try_into().expect("eight bytes")));
            if length == 0 || length > RECORD_BYTES_MAX {
                break;
            }
            if is_after_state {
                return Ok(true);
            }

            self.offset += 8;
            let Some(bytes) = self.read(length + padding)? else {
                break;
            };
            self.offset += length + padding;
            is_after_state = Record::decode(&bytes[..length as usize])
                .is_ok_and(|record| record.kind == Some(STATE));
        }
        Ok(false)
    }

    /// The next record; `None` at the end of the file.
    fn next(&mut self, is_last_file: bool) -> Result<Option<Record>, FileError> {
        if self.offset == self.file_bytes {
            return Ok(None);
        }

        let Some(length) = self.read(8)? else {
            return self.torn_tail_or_error(true, is_last_file, "a record is truncated");
        };
        let length_field = u64::from_le_bytes(length.try_into().expect("eight bytes"));
        if length_field == 0 {
            return Ok(None);
        }

        let (length, padding) = split_length(length_field);
        if length > RECORD_BYTES_MAX {
            return Err(self.damaged("the length of a record is above the maximum"));
        }

        self.offset += 8;
        let Some(bytes) = self.read(length + padding)? else {
            self.offset -= 8;
            return self.torn_tail_or_error(true, is_last_file, "a record is truncated");
        };
        let Ok(record) = Record::decode(&bytes[..length as usize]) else {
            let is_torn = self.is_torn(&bytes)?;
            return self.torn_tail_or_error(is_torn, is_last_file, "a record cannot be decoded");
        };

        let stored = record.checksum.unwrap_or_default();
        if record.kind == Some(CHECKSUM) {
            if self.checksum != 0 && stored != self.checksum {
                return Err(self.damaged("this segment's initial checksum differs from the previous segment's final checksum"));
            }
            self.checksum = stored;
        } else {
            let data = record.data.as_deref().unwrap_or_default();
            self.checksum = crc32c::crc32c_append(self.checksum, data);
            if stored != self.checksum {
                let is_torn = self.is_torn(&bytes)?;
                return self.torn_tail_or_error(is_torn, is_last_file, "a checksum is wrong");
            }
        }

        self.offset += length + padding;
        Ok(Some(record))
    }
}

/// Splits a record's length field into the bytes of the record and of its padding.
fn split_length(field: u64) -> (u64, u64) {
    let padding = if field >> 63 == 1 {
        (field >> 56) & 0x7
    } else {
        0
    };
    (field & 0x00ff_ffff_ffff_ffff, padding)
}

/// Whether a sector of the record is all zeros, as if it was not written before a crash.
fn has_zeroed_sector(bytes: &[u8], offset: u64) -> bool {
    let mut rest = bytes;
    let mut sector_remaining = SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize;
    while !rest.is_empty() {
        let (sector, tail) = rest.split_at(sector_remaining.min(rest.len()));
        if sector.iter().all(|byte| *byte == 0) {
            return true;
        }
        rest = tail;
        sector_remaining = SECTOR_BYTES;
    }
    false
}

/// The identity and initial log of a restored etcd member.
#[derive(Clone, Debug)]
pub struct NewEtcdLog {
    /// The member.
    pub member_id: u64,
    /// Its cluster.
    pub cluster_id: u64,
    /// Each voter's ID and its etcd `Member` as JSON. The log gets one ConfChange for each.
    pub members: Vec<(u64, Vec<u8>)>,
    /// The v2 store for etcd's snapshot file.
    pub v2_store: Vec<u8>,
}

impl NewEtcdLog {
    /// The index of the last entry of the log, and its term.
    pub fn end(&self) -> (u64, u64) {
        (self.members.len() as u64, 1)
    }

    /// Durably writes the log and its initial snapshot file, as `etcdutl snapshot restore` does.
    ///
    /// # Errors
    /// [`FileError::Io`] if a file cannot be written or synced.
    pub fn write(&self, log_directory: &Path, snapshot_directory: &Path) -> Result<(), FileError> {
        let (index, term) = self.end();
        let members = EtcdConfState {
            voters: self.members.iter().map(|(id, _)| *id).collect(),
            ..EtcdConfState::default()
        };
        self.write_log(log_directory, &members)?;
        let snapshot = RaftSnapshot {
            data: Some(self.v2_store.clone().into()),
            metadata: Some(RaftSnapshotMetadata {
                members: Some(members),
                index: Some(index),
                term: Some(term),
            }),
        };
        let data = snapshot.encode_to_vec();
        let file = SnapshotFile {
            checksum: Some(crc32c::crc32c(&data)),
            data: Some(data.into()),
        };
        let path = snapshot_directory.join(format!("{term:016x}-{index:016x}.snap"));
        write_durably(&path, &file.encode_to_vec())
    }

    fn write_log(&self, directory: &Path, members: &EtcdConfState) -> Result<(), FileError> {
        let (index, term) = self.end();
        let mut records = Vec::new();
        let mut checksum = 0;
        let mut add = |kind: i64, data: Vec<u8>| {
            checksum = match kind {
                CHECKSUM => checksum,
                _ => crc32c::crc32c_append(checksum, &data),
            };
            let record = Record {
                kind: Some(kind),
                checksum: Some(checksum),
                data: (kind != CHECKSUM).then(|| data.into()),
            };
            append_record(&mut records, &record);
        };

        let metadata = Metadata {
            node_id: Some(self.member_id),
            cluster_id: Some(self.cluster_id),
        };
        add(CHECKSUM, Vec::new());
        add(METADATA, metadata.encode_to_vec());
        let initial = LogSnapshot {
            index: Some(0),
            term: Some(0),
            members: None,
        };
        add(SNAPSHOT, initial.encode_to_vec());

        for (number, (id, json)) in self.members.iter().enumerate() {
            let change = EtcdConfChange {
                id: None,
                kind: Some(0),
                node_id: Some(*id),
                context: Some(json.clone().into()),
            };
            let entry = EtcdEntry {
                kind: Some(1),
                term: Some(term),
                index: Some(number as u64 + 1),
                data: Some(change.encode_to_vec().into()),
            };
            add(ENTRY, entry.encode_to_vec());
        }

        let state = EtcdHardState {
            term: Some(term),
            vote: self.members.first().map(|(id, _)| *id),
            commit: Some(index),
        };
        add(STATE, state.encode_to_vec());
        let snapshot = LogSnapshot {
            index: Some(index),
            term: Some(term),
            members: Some(members.clone()),
        };
        add(SNAPSHOT, snapshot.encode_to_vec());

        let path = directory.join(format!("{:016x}-{:016x}.wal", 0, 0));
        write_durably(&path, &records)?;
        File::options()
            .write(true)
            .open(&path)
            .and_then(|file| {
                file.set_len(SEGMENT_BYTES)?;
                file.sync_all()
            })
            .map_err(|source| FileError::Io {
                verb: "reserve space for",
                path,
                source,
            })
    }
}

fn append_record(records: &mut Vec<u8>, record: &Record) {
    let bytes = record.encode_to_vec();
    let padding = (8 - bytes.len() % 8) % 8;
    let mut length_field = bytes.len() as u64;
    if padding != 0 {
        length_field |= (0x80 | padding as u64) << 56;
    }
    records.extend_from_slice(&length_field.to_le_bytes());
    records.extend_from_slice(&bytes);
    records.resize(records.len() + padding, 0);
}

fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let write = || -> std::io::Result<()> {
        let mut file = BufWriter::new(File::create(path)?);
        file.write_all(bytes)?;
        file.into_inner()
            .map_err(std::io::IntoInnerError::into_error)?
            .sync_all()?;
        metastore_disk::sync_parent(path)
    };
    write().map_err(|source| FileError::Io {
        verb: "write",
        path: path.to_owned(),
        source,
    })
}
