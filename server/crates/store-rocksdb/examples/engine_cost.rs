//! Microbenchmark of the engine: wall time and CPU time per operation, and memory.
//!
//! ```text
//! cargo run --release -p metastore-store-rocksdb --example engine_cost [KEYS] [MEMORY_MIB] [DIRECTORY]
//! ```
//!
//! KEYS defaults to 1,000,000, with 256-byte values. MEMORY_MIB defaults to the engine's default. The database is
//! created under DIRECTORY, by default the current one. CPU time covers the whole process, including background
//! flushes and compactions.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::time::Instant;

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_proto::mvccpb::KeyValue;
use metastore_revision_model::{KeyRange, LatestRow, Revision, RevisionRecord};
use metastore_store::engine::{
    Direction, Engine, EngineError, RowParts, Table, WriteBatch, break_if,
};
use metastore_store_rocksdb::{RocksDbEngine, RocksDbOptions};
use prost::Message;

const VALUE_BYTES: usize = 256;
/// Operations per measurement, chosen so that a run takes a minute or two.
const OPERATIONS: u64 = 200_000;
const PAGE_KEYS: usize = 500;
const MIB: usize = 1024 * 1024;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let keys: u64 = arguments.next().map_or(Ok(1_000_000), |text| text.parse())?;
    let mut options = RocksDbOptions::default();
    if let Some(text) = arguments.next() {
        options.memory_bytes = text.parse::<usize>()? * MIB;
    }
    let parent = arguments.next().unwrap_or_else(|| ".".into());
    let directory = tempfile::tempdir_in(parent)?;
    let path = directory.path().join("db");
    let mut bench =
        Bench { engine: RocksDbEngine::open(&path, &options)?, keys, revision: 0, rng_state: 42 };
    println!("{keys} keys of {VALUE_BYTES} bytes, {options:?}");
    bench.print_memory("empty")?;
    bench.load()?;
    bench.print_memory("loaded")?;
    measure("flush", 1, || bench.engine.flush())?;
    bench.reads("loaded")?;
    measure("compact_files", 1, || bench.engine.compact_files())?;
    bench.print_memory("compacted")?;
    bench.reads("compacted")?;
    bench.writes()?;
    bench.print_memory("overwritten")?;
    bench.reads("overwritten")?;
    bench.read_modify_writes()?;
    bench.print_memory("read and overwritten")?;
    let checkpoint = directory.path().join("copy");
    measure("checkpoint", 1, || bench.engine.checkpoint(&checkpoint, Table::Meta, b"").map(drop))?;
    bench.reopen(&path, &options)?;
    bench.print_memory("reopened")?;
    Ok(())
}

struct Bench {
    engine: RocksDbEngine,
    keys: u64,
    revision: i64,
    rng_state: u64,
}

impl Bench {
    fn load(&mut self) -> Result<(), EngineError> {
        let keys = self.keys;
        measure("load, batch 128", keys, || {
            (0..keys).step_by(128).try_for_each(|first| self.put(first..keys.min(first + 128)))
        })
    }

    fn writes(&mut self) -> Result<(), EngineError> {
        for batch in [1, 16, 128] {
            measure(&format!("overwrite, batch {batch}"), OPERATIONS, || {
                for _ in 0..OPERATIONS / batch {
                    let keys: Vec<_> = (0..batch).map(|_| self.random_key()).collect();
                    self.put(keys)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Mimics the apply loop: reads the metadata of a batch's keys, then writes the batch.
    fn read_modify_writes(&mut self) -> Result<(), EngineError> {
        for batch in [1, 16, 128] {
            let name = format!("get metadata and overwrite, batch {batch}");
            measure(&name, OPERATIONS, || {
                for _ in 0..OPERATIONS / batch {
                    let keys: Vec<_> = (0..batch).map(|_| self.random_key()).collect();
                    let names: Vec<_> = keys.iter().map(|key| key_name(*key)).collect();
                    self.engine.multi_get_latest(&names, RowParts::Metadata)?;
                    self.put(keys)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn reads(&mut self, state: &str) -> Result<(), EngineError> {
        let gets = OPERATIONS / 2;
        measure(&format!("{state}: get random"), gets, || {
            for _ in 0..gets {
                let key = key_name(self.random_key());
                assert!(self.engine.get_latest(&key, RowParts::All)?.is_some());
            }
            Ok(())
        })?;
        measure(&format!("{state}: get missing"), gets, || {
            for _ in 0..gets {
                let mut key = key_name(self.random_key()).to_vec();
                key.push(b'x');
                assert!(self.engine.get_latest(&key, RowParts::All)?.is_none());
            }
            Ok(())
        })?;
        measure(&format!("{state}: multi_get of 64"), gets, || {
            for _ in 0..gets / 64 {
                let names: Vec<_> = (0..64).map(|_| key_name(self.random_key())).collect();
                self.engine.multi_get_latest(&names, RowParts::Metadata)?;
            }
            Ok(())
        })?;
        measure(&format!("{state}: get revision"), gets, || {
            for _ in 0..gets {
                let main = 1 + self.next_random() as i64 % self.revision;
                let found = self.engine.get_revision(Revision::new(main, 0))?;
                assert!(found.is_some());
            }
            Ok(())
        })?;
        let pages = 1000;
        let name = format!("{state}: per key, page of {PAGE_KEYS}");
        measure(&name, pages * PAGE_KEYS as u64, || {
            for _ in 0..pages {
                let mut remaining = PAGE_KEYS;
                let range = KeyRange::new(key_name(self.random_key()), Bytes::from_static(b"\0"));
                self.engine.scan_latest(
                    &range,
                    Direction::Forward,
                    RowParts::All,
                    &mut |_, _| {
                        remaining -= 1;
                        break_if(remaining == 0)
                    },
                )?;
            }
            Ok(())
        })?;
        let mut records = 0;
        let end = Revision::new(i64::MAX, 0);
        measure(&format!("{state}: per record, history scan"), self.revision as u64, || {
            self.engine.scan_revisions(Revision::NONE, end, &mut |_, _, _| {
                records += 1;
                ControlFlow::Continue(())
            })
        })?;
        assert_eq!(records, self.revision);
        Ok(())
    }

    fn put(&mut self, keys: impl IntoIterator<Item = u64>) -> Result<(), EngineError> {
        let mut batch = WriteBatch::default();
        for number in keys {
            self.revision += 1;
            let revision = Revision::new(self.revision, 0);
            let key = key_name(number);
            let key_value = KeyValue {
                key: key.clone(),
                value: self.value(),
                create_revision: self.revision,
                mod_revision: self.revision,
                version: 1,
                lease: 0,
            };
            let key_value = EncodedKeyValue(key_value.encode_to_vec().into());
            let record = RevisionRecord { previous: Revision::NONE, key_value: key_value.clone() };
            batch.put_revisions.push((revision, false, record));
            let row = LatestRow {
                revision,
                create_revision: self.revision,
                version: 1,
                lease: 0,
                previous: Revision::NONE,
                tombstone: false,
                key_value: Some(key_value),
            };
            batch.latest.push((key, Some(row)));
        }
        let applied = Bytes::copy_from_slice(&self.revision.to_be_bytes());
        batch.rows.push((Table::Meta, Bytes::from_static(b"applied"), Some(applied)));
        self.engine.write(batch)
    }

    /// A value that is half random and half zeros, for a realistic compression ratio of about 2:1.
    fn value(&mut self) -> Bytes {
        let mut value = vec![0; VALUE_BYTES];
        for word in value[..VALUE_BYTES / 2].chunks_mut(8) {
            word.copy_from_slice(&self.next_random().to_le_bytes());
        }
        value.into()
    }

    fn random_key(&mut self) -> u64 {
        self.next_random() % self.keys
    }

    /// SplitMix64, shifted so that the result is a non-negative `i64`.
    fn next_random(&mut self) -> u64 {
        self.rng_state = self.rng_state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut number = self.rng_state;
        number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (number ^ (number >> 31)) >> 1
    }

    fn reopen(&mut self, path: &Path, options: &RocksDbOptions) -> Result<(), EngineError> {
        // Swap in an engine on another directory first: a directory cannot be opened twice.
        let other = RocksDbEngine::open(&path.with_extension("other"), options)?;
        let old = std::mem::replace(&mut self.engine, other);
        measure("close", 1, || {
            drop(old);
            Ok(())
        })?;
        measure("open", 1, || {
            self.engine = RocksDbEngine::open(path, options)?;
            Ok(())
        })
    }

    fn print_memory(&self, state: &str) -> Result<(), EngineError> {
        let usage = self.engine.memory_usage()?;
        println!(
            "-- {state}: resident {} MiB (peak {}), memtables {} MiB, cache {} MiB, readers {} KiB, \
             database {} MiB",
            status_kib("VmRSS:") / 1024,
            status_kib("VmHWM:") / 1024,
            usage.memtables / MIB as u64,
            usage.cache / MIB as u64,
            usage.table_readers / 1024,
            self.engine.size()?.physical_bytes / MIB as u64,
        );
        Ok(())
    }
}

fn key_name(number: u64) -> Bytes {
    format!("/registry/pods/key-{number:012}").into()
}

fn measure(
    name: &str,
    operations: u64,
    run: impl FnOnce() -> Result<(), EngineError>,
) -> Result<(), EngineError> {
    let (started, cpu_before) = (Instant::now(), cpu_microseconds());
    run()?;
    let count = operations as f64;
    println!(
        "{name:42} {:>12.2} us, CPU {:>12.2} us",
        started.elapsed().as_micros() as f64 / count,
        (cpu_microseconds() - cpu_before) / count,
    );
    Ok(())
}

/// User and system time of the process, in steps of 10 ms.
fn cpu_microseconds() -> f64 {
    const MICROSECONDS_PER_TICK: f64 = 10_000.0;
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command name may contain spaces, but ends at the last parenthesis.
    let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks: f64 = fields
        .split_whitespace()
        .skip(11)
        .take(2)
        .filter_map(|field| field.parse::<f64>().ok())
        .sum();
    ticks * MICROSECONDS_PER_TICK
}

fn status_kib(field: &str) -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
        .unwrap_or(0)
}
