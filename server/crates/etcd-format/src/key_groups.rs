//! Groups the records of a snapshot by key, without holding all keys in memory.
//!
//! A snapshot is ordered by revision, so finding the latest record of each key needs a table of all
//! keys, which takes over a gigabyte for ten million. Instead, the keys are partitioned by their
//! hash and spilled to a temporary file, and the partitions are then loaded one at a time.

use std::collections::HashMap;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut};

const PARTITIONS: usize = 256;
/// A partition's buffer is spilled at this size. So the buffers take about 16 MiB, and a snapshot
/// with fewer keys than that needs no temporary file.
const BUFFER_BYTES: usize = 64 << 10;

/// A record of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// How many records precede it.
    pub number: usize,
    /// Whether it deletes its key.
    pub is_tombstone: bool,
    /// The lease of its key, or 0.
    pub lease: i64,
}

#[derive(Clone, Default)]
struct Partition {
    /// The offset and length of each buffer that has been spilled.
    spilled: Vec<(u64, usize)>,
    /// The entries after those. An entry has a record's number, its tombstone flag, its lease, the
    /// length of its key, and the key.
    buffer: Vec<u8>,
}

/// The keys of a snapshot's records.
pub struct KeyGroups {
    partitions: Vec<Partition>,
    hasher: RandomState,
    record_count: usize,
    buffer_bytes: usize,
    directories: Vec<PathBuf>,
    file: Option<File>,
    file_bytes: u64,
}

impl KeyGroups {
    /// Spills to `$TMPDIR`, or next to the snapshot if that is not writable, as in many containers.
    pub fn for_snapshot(snapshot: &Path) -> Self {
        Self::new(vec![std::env::temp_dir(), snapshot.with_file_name(".")])
    }

    /// Spills to an unnamed file in the first of these directories that is writable.
    pub fn new(directories: Vec<PathBuf>) -> Self {
        Self {
            partitions: vec![Partition::default(); PARTITIONS],
            hasher: RandomState::new(),
            record_count: 0,
            buffer_bytes: BUFFER_BYTES,
            directories,
            file: None,
            file_bytes: 0,
        }
    }

    /// How many records have been added.
    pub const fn record_count(&self) -> usize {
        self.record_count
    }

    /// Adds the next record.
    pub fn push(&mut self, key: &[u8], is_tombstone: bool, lease: i64) {
        let index = self.hasher.hash_one(key) as usize % PARTITIONS;
        let buffer = &mut self.partitions[index].buffer;
        buffer.put_u64(self.record_count as u64);
        buffer.put_u8(u8::from(is_tombstone));
        buffer.put_i64(lease);
        buffer.put_u64(key.len() as u64);
        buffer.put_slice(key);
        self.record_count += 1;

        // Without room for a file, the command can still succeed if there is enough memory.
        if buffer.len() >= self.buffer_bytes
            && let Err(error) = self.spill(index)
        {
            tracing::warn!(%error, "cannot write a temporary file; keeping the keys in memory");
            self.buffer_bytes = usize::MAX;
        }
    }

    fn spill(&mut self, index: usize) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => {
                let mut files = self.directories.iter().map(tempfile::tempfile_in);
                let file = files.find_map(Result::ok);
                let file = file.ok_or_else(|| io::Error::other("no directory is writable"))?;
                &*self.file.insert(file)
            }
        };

        let Partition { spilled, buffer } = &mut self.partitions[index];
        file.write_all_at(buffer, self.file_bytes)?;
        spilled.push((self.file_bytes, buffer.len()));
        self.file_bytes += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }

    /// For each key, passes its records to `update` in the order in which they were added, and then
    /// the resulting state to `finish`.
    ///
    /// # Errors
    /// An I/O error if the temporary file cannot be read. Discard the results.
    pub fn fold<State: Default>(
        self,
        mut update: impl FnMut(&mut State, Record),
        mut finish: impl FnMut(State),
    ) -> io::Result<()> {
        for Partition { spilled, buffer } in self.partitions {
            let mut states = HashMap::<Vec<u8>, State>::new();
            let mut apply = |mut entries: &[u8]| {
                while !entries.is_empty() {
                    let record = Record {
                        number: entries.get_u64() as usize,
                        is_tombstone: entries.get_u8() != 0,
                        lease: entries.get_i64(),
                    };
                    let key_bytes = entries.get_u64() as usize;
                    let (key, rest) = entries.split_at(key_bytes);
                    update(states.entry(key.to_vec()).or_default(), record);
                    entries = rest;
                }
            };

            if let Some(file) = &self.file {
                for (offset, length) in spilled {
                    let mut entries = vec![0; length];
                    file.read_exact_at(&mut entries, offset)?;
                    apply(&entries);
                }
            }
            apply(&buffer);
            states.into_values().for_each(&mut finish);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: usize = 1000;
    const RECORDS: usize = 5 * KEYS;

    /// Adds five records for each key, and checks that they are returned together and in order.
    fn assert_groups_records(mut groups: KeyGroups, buffered_bytes_max: usize) {
        let record = |number: usize| Record {
            number,
            is_tombstone: number.is_multiple_of(3),
            lease: -(number as i64),
        };
        for number in 0..RECORDS {
            let key = (number % KEYS).to_string();
            let record = record(number);
            groups.push(key.as_bytes(), record.is_tombstone, record.lease);
        }
        let buffers = groups.partitions.iter().map(|part| part.buffer.len());
        assert!(buffers.sum::<usize>() <= buffered_bytes_max);

        let mut actual = Vec::new();
        let folded = groups.fold(Vec::push, |records: Vec<Record>| actual.push(records));
        folded.expect("the file is readable");
        actual.sort_by_key(|records| records[0].number);

        let expected: Vec<Vec<Record>> = (0..KEYS)
            .map(|key| (key..RECORDS).step_by(KEYS).map(record).collect())
            .collect();
        assert_eq!(actual, expected);
    }

    fn with_small_buffers() -> KeyGroups {
        KeyGroups {
            buffer_bytes: 50,
            ..KeyGroups::new(vec!["/does/not/exist".into(), std::env::temp_dir()])
        }
    }

    #[test]
    fn keys_are_spilled_to_a_file() {
        assert_groups_records(with_small_buffers(), 50 * PARTITIONS);
    }

    #[test]
    fn keys_stay_in_memory_if_the_disk_is_full() {
        let full_disk = File::options().write(true).open("/dev/full");
        let groups = KeyGroups {
            file: Some(full_disk.expect("the device exists")),
            ..with_small_buffers()
        };
        assert_groups_records(groups, usize::MAX);
    }
}
