//! The engine's options, and the RocksDB tuning derived from them.

use metastore_store::engine::Table;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamilyDescriptor, CompactionPri,
    DBCompactionStyle, DBCompressionType, DataBlockIndexType, Options, WriteBufferManager,
    WriteOptions,
};

/// The column family of the latest rows, keyed by user key.
pub(crate) const LATEST: &str = "latest";
/// The column family of the history, keyed by revision.
pub(crate) const REVISIONS: &str = "revisions";
/// Required by RocksDB. Holds only the format row.
pub(crate) const DEFAULT: &str = "default";

pub(crate) fn family_names() -> impl Iterator<Item = &'static str> {
    [DEFAULT, LATEST, REVISIONS]
        .into_iter()
        .chain(Table::ALL.map(Table::name))
}

/// With less memory, RocksDB would flush every few batches.
const MEMORY_BYTES_MIN: usize = 4 * MEBIBYTE;
/// The share of the memory that memtables may use. The block cache gets the rest.
const MEMTABLE_SHARE_PERCENT: usize = 60;
/// Larger memtables do not speed up writes, and make a restart replay more of the Raft log.
const MEMTABLE_BUDGET_BYTES_MAX: usize = 48 * MEBIBYTE;
/// One set of memtables (a generation) is flushed while the next set fills, so a single memtable
/// may use at most half of the memtable budget.
const MEMTABLE_GENERATIONS: usize = 2;
/// Well below the usual soft limit of 1024 file descriptors, to leave room for sockets.
const OPEN_FILES_MAX: i32 = 512;
/// Gives the filters a false positive rate of 1%.
const FILTER_BITS_PER_KEY: f64 = 10.0;
/// The share of a `latest` memtable for its Bloom filter: about 10 bits per row with a small value.
const MEMTABLE_FILTER_RATIO: f64 = 0.01;
/// The bottommost level, with the default number of levels.
pub(crate) const LAST_LEVEL: i32 = 6;
/// Blocks are small because a point read decompresses and caches a whole block for one row. A range
/// request makes one point read in `revisions` for each value that is not inlined.
const BLOCK_BYTES: usize = 4 * KIBIBYTE;
/// Makes RocksDB start a new block whenever the next row does not fit in the current one. By
/// default that happens only if the block is nearly full, so reading a small value would decompress
/// the large one after it. The `rocksdb` crate has no setter for this option.
const SEPARATE_LARGE_ROWS: &str = "block_based_table_factory={block_size_deviation=99}";
/// The size of an index partition in the tables whose row keys contain the client's key. It exceeds
/// the default of `--max-key-bytes`, so that a partition has room for more than one such key.
const KEY_INDEX_PARTITION_BYTES: usize = 80 * KIBIBYTE;
/// In those indexes, only one in this many entries is stored in full. The others omit the prefix
/// that they share with the previous entry.
const KEY_INDEX_RESTART_INTERVAL: i32 = 16;
/// A file is marked for compaction if this many of [`DELETION_WINDOW_ROWS`] consecutive rows are
/// tombstones. MVCC compaction leaves long runs of tombstones, which scans have to skip one by one.
///
/// `delete_file_in_range` is unsafe for compacted records: a file may hold the tombstone for a
/// record in a lower file that extends beyond the range, and that record would reappear.
const DELETION_TRIGGER_ROWS: usize = 4096;
const DELETION_WINDOW_ROWS: usize = 8192;
/// A file is also marked for compaction at this share of tombstones.
const DELETION_RATIO: f64 = 0.5;
/// The maximum input of one compaction, where RocksDB can split it. Bounds the temporary disk
/// usage, except for `deleted_keys`, which holds no values.
const COMPACTION_BYTES_MAX: u64 = 512 * MEBIBYTE as u64;
/// Start writeback after this many bytes, so that an fsync of the Raft log never waits for a
/// backlog of dirty pages.
const BYTES_PER_SYNC: u64 = 256 * KIBIBYTE as u64;
/// The I/O size of flushes and compactions. A put may have to wait for one such I/O, which takes
/// 2.6 ms per MiB.
const WRITE_BYTES: u64 = 128 * KIBIBYTE as u64;
pub(crate) const READ_AHEAD_BYTES: usize = 128 * KIBIBYTE;
/// The rate limiter's refill period. An fsync of the Raft log may queue behind one period's writes,
/// which reach tens of MiB with RocksDB's default period of 100 ms.
const RATE_REFILL_MICROSECONDS: i64 = 10_000;
/// The size of each of the [`INFO_LOG_FILES`] files of RocksDB's info log.
const INFO_LOG_FILE_BYTES: usize = 4 * MEBIBYTE;
const INFO_LOG_FILES: usize = 4;

/// By default, releasing a RocksDB snapshot rewrites every bottommost file that has not been
/// rewritten yet. A hash or an export would then rewrite most of the history, and stop the member
/// if a file is damaged. This value delays those rewrites indefinitely, and [`crate::reclaim`]
/// removes the garbage instead.
const NO_REWRITE_AFTER_A_VIEW: &str = "bottommost_file_compaction_delay=4294967295";

/// btrfs never frees the space that RocksDB preallocates beyond the end of a file. The `rocksdb`
/// crate has no setter for this option.
const NO_PREALLOCATION: &str = "allow_fallocate=false";

const KIBIBYTE: usize = 1024;
const MEBIBYTE: usize = 1024 * KIBIBYTE;

/// Options of the engine.
#[derive(Clone, Debug)]
pub struct RocksDbOptions {
    /// The memory for memtables and the block cache together. Memtables may use 60 % of it, up to
    /// 48 MiB. Default 80 MiB, minimum 4 MiB. Compactions and allocator overhead use extra memory.
    /// More memory speeds up reads of a large database, but not writes. The filter on `latest`
    /// needs about 1.25 bytes per key.
    pub memory_bytes: usize,
    /// Key-value pairs up to this size are also inlined in `latest`, so that a read needs one
    /// lookup instead of two. 0 disables inlining. Default 1 KiB: above that, the write
    /// amplification outweighs the gain.
    pub inline_bytes: usize,
    /// The number of concurrent flushes and compactions; 0 counts as 1. Defaults to the number of
    /// cores, but at least 3: a flush, a compaction, and a long-running defragmentation.
    pub background_jobs: usize,
    /// The write rate limit for flushes and compactions, which would otherwise delay fsyncs of the
    /// Raft log. Flushes have priority. 0 means unlimited. Default 128 MiB/s.
    pub background_bytes_per_second: u64,
}

impl Default for RocksDbOptions {
    fn default() -> Self {
        Self {
            memory_bytes: 80 * MEBIBYTE,
            inline_bytes: KIBIBYTE,
            background_jobs: cores().max(3),
            background_bytes_per_second: 128 * MEBIBYTE as u64,
        }
    }
}

/// The native RocksDB options, and the block cache that all column families share.
pub(crate) struct RocksDbSettings {
    pub(crate) database: Options,
    cache: Cache,
    /// How far a table's SST files may exceed the size limit that [`crate::reclaim`] enforces:
    /// roughly the output of a few flushes.
    pub(crate) slack_bytes: u64,
    memtable_bytes: usize,
}

impl RocksDbOptions {
    pub(crate) fn to_settings(&self) -> RocksDbSettings {
        let memory_bytes = self.memory_bytes.max(MEMORY_BYTES_MIN);
        let memtable_budget =
            (memory_bytes / 100 * MEMTABLE_SHARE_PERCENT).min(MEMTABLE_BUDGET_BYTES_MAX);
        // An entry charge of 0 means automatic. Memtables are charged to the cache, so entry sizes
        // vary widely.
        let cache = Cache::new_hyper_clock_cache(memory_bytes, 0);
        // No write stall here: `max_write_buffer_number` already stops a writer that outruns the
        // flushes.
        let write_buffers = WriteBufferManager::new_write_buffer_manager_with_cache(
            memtable_budget,
            false,
            cache.clone(),
        );
        let jobs = i32::try_from(self.background_jobs.max(1)).unwrap_or(i32::MAX);

        let mut database = Options::default()
            .get_options_from_string(NO_PREALLOCATION)
            .expect("RocksDB has this option");
        database.set_write_buffer_manager(&write_buffers);
        // Without a WAL, atomic flush keeps the column families consistent, so that the applied
        // position in `meta` describes all of them.
        database.set_atomic_flush(true);
        database.set_paranoid_checks(true);
        // There is a single writer. Without concurrent inserts, ascending keys skip the memtable
        // search.
        database.set_allow_concurrent_memtable_write(false);
        database.set_max_background_jobs(jobs);
        // Compactions keep the normal CPU priority. Writers and snapshots wait for them, and a busy
        // machine can starve a low-priority thread for a minute.
        database.set_max_subcompactions((jobs as u32 / 2).max(1));
        if self.background_bytes_per_second > 0 {
            let rate = i64::try_from(self.background_bytes_per_second).unwrap_or(i64::MAX);
            database.set_ratelimiter(rate, RATE_REFILL_MICROSECONDS, 10);
        }
        database.set_bytes_per_sync(BYTES_PER_SYNC);
        database.set_writable_file_max_buffer_size(WRITE_BYTES);
        database.set_compaction_readahead_size(READ_AHEAD_BYTES);
        // Free obsolete files and memtables in the background, not on whichever thread drops the
        // last iterator.
        database.set_avoid_unnecessary_blocking_io(true);
        database.set_manifest_preallocation_size(64 * KIBIBYTE);
        database.set_max_open_files(OPEN_FILES_MAX);
        database.set_skip_stats_update_on_db_open(true);
        database.set_stats_persist_period_sec(0);
        database.set_max_log_file_size(INFO_LOG_FILE_BYTES);
        database.set_keep_log_file_num(INFO_LOG_FILES);
        RocksDbSettings {
            database,
            cache,
            slack_bytes: memtable_budget as u64,
            memtable_bytes: memtable_budget / MEMTABLE_GENERATIONS,
        }
    }
}

impl RocksDbSettings {
    pub(crate) fn column_families(&self) -> Result<Vec<ColumnFamilyDescriptor>, rocksdb::Error> {
        let mut families = vec![
            (DEFAULT, self.auxiliary_table()),
            (LATEST, compact_tombstones_early(self.latest())),
            (REVISIONS, self.revisions()?),
        ];
        families.extend(Table::ALL.map(|table| {
            let options = match table {
                Table::Versions => self.history_index(self.block_options()),
                Table::DeletedKeys => compact_tombstones_early(self.deleted_keys()),
                _ => compact_tombstones_early(self.auxiliary_table()),
            };
            (table.name(), options)
        }));

        families
            .into_iter()
            .map(|(name, mut options)| {
                let options = options.get_options_from_string(NO_REWRITE_AFTER_A_VIEW)?;
                Ok(ColumnFamilyDescriptor::new(name, options))
            })
            .collect()
    }

    fn latest(&self) -> Options {
        let mut blocks = self.block_options_for_keys();
        // Ribbon filters use a third less memory but more CPU to build. That suits the bottommost
        // level, which holds 90% of the keys and is rewritten least.
        blocks.set_hybrid_ribbon_filter(FILTER_BITS_PER_KEY, LAST_LEVEL);
        blocks.set_data_block_index_type(DataBlockIndexType::BinaryAndHash);
        let mut options = self.cf_options(&blocks);
        // Skip the memtable for keys that were not written recently: a Bloom filter probe costs one
        // cache line, a memtable search a dozen.
        options.set_memtable_prefix_bloom_ratio(MEMTABLE_FILTER_RATIO);
        options.set_memtable_whole_key_filtering(true);
        options.set_max_bytes_for_level_base(128 * MEBIBYTE as u64);
        // Hot keys are overwritten within L0, so compacting L0 half as often as by default halves
        // the write amplification.
        options.set_level_zero_file_num_compaction_trigger(8);
        options.set_target_file_size_base(32 * MEBIBYTE as u64);
        options.set_compaction_pri(CompactionPri::MinOverlappingRatio);
        options
    }

    fn revisions(&self) -> Result<Options, rocksdb::Error> {
        // This table needs no Bloom filter. Only existing records are looked up, and since
        // revisions ascend, the key ranges of the files show which file holds a record.
        let mut options = self
            .cf_options(&self.block_options())
            .get_options_from_string(SEPARATE_LARGE_ROWS)?;
        // Revisions ascend, so most files move down by trivial moves. A file that is flushed during
        // an MVCC compaction is the exception: its tombstones and its new records span the
        // whole base level, which must be rewritten. Keep that level small.
        options.set_max_bytes_for_level_base(32 * MEBIBYTE as u64);
        // These limits make RocksDB split such a file, instead of moving it down until it overlaps
        // the whole history.
        options.set_target_file_size_base(16 * MEBIBYTE as u64);
        options.set_max_compaction_bytes(64 * MEBIBYTE as u64);
        // Use the same compression on all levels: recompressing prevents trivial moves, and the
        // extra rewrite costs more than zstd saves.
        Ok(options)
    }

    fn deleted_keys(&self) -> Options {
        // If a long key is deleted again and again, each deletion fills a block, and the key
        // becomes the index entry of each of those blocks. An unpartitioned index stores the key
        // once for many entries, whereas building a partitioned index needs several copies of each
        // entry.
        let mut blocks = self.block_options();
        blocks.set_index_type(BlockBasedIndexType::BinarySearch);
        blocks.set_index_block_restart_interval(64);
        let mut options = self.history_index(blocks);
        // RocksDB keeps several copies of each file's first and last key in memory, so the number
        // of files must stay small. The files with one key's deletions do not overlap, so leveled
        // compaction would move them down without ever merging them. Universal compaction always
        // merges.
        options.set_compaction_style(DBCompactionStyle::Universal);
        // A merge may rewrite the whole table. `reclaim` allows merges while there is room for one.
        options.set_disable_auto_compactions(true);
        options
    }

    fn history_index(&self, mut blocks: BlockBasedOptions) -> Options {
        // The history index needs no Bloom filter, because it is read with seeks rather than point
        // lookups.
        // A seek decodes the rows after a restart point one by one, in each file.
        blocks.set_block_restart_interval(4);
        let mut options = self.cf_options(&blocks);
        // Each flush spans all keys, so each compaction rewrites the whole level below.
        options.set_level_zero_file_num_compaction_trigger(8);
        options.set_max_bytes_for_level_base(32 * MEBIBYTE as u64);
        options
    }

    fn auxiliary_table(&self) -> Options {
        let mut blocks = self.block_options_for_keys();
        blocks.set_bloom_filter(FILTER_BITS_PER_KEY, false);
        self.cf_options(&blocks)
    }

    /// Limits the memory that long keys use in the index.
    ///
    /// A long key fills a whole block. If it differs from the next key only at its end, RocksDB
    /// cannot shorten it, so the whole key becomes the block's index entry. With the default
    /// options, that entry fills a whole index partition too. A compaction holds several copies of
    /// the key for each partition until the file is complete.
    fn block_options_for_keys(&self) -> BlockBasedOptions {
        let mut blocks = self.block_options();
        blocks.set_metadata_block_size(KEY_INDEX_PARTITION_BYTES);
        blocks.set_index_block_restart_interval(KEY_INDEX_RESTART_INTERVAL);
        blocks
    }

    fn block_options(&self) -> BlockBasedOptions {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.cache);
        blocks.set_block_size(BLOCK_BYTES);
        // Keep filters and indexes in the cache, so that they count towards the memory limit.
        // Indexes are partitioned, since they grow with the data. Filters are not
        // partitioned, since that would add a cache lookup per key and file. Partition the
        // filters too if they outgrow the cache.
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
        blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
        blocks.set_pin_top_level_index_and_filter(true);
        blocks.set_whole_key_filtering(true);
        blocks.set_optimize_filters_for_memory(true);
        blocks
    }

    fn cf_options(&self, blocks: &BlockBasedOptions) -> Options {
        let mut options = Options::default();
        options.set_block_based_table_factory(blocks);
        options.set_write_buffer_size(self.memtable_bytes);
        // One active, one flushing and one queued. Beyond that, writes stall.
        options.set_max_write_buffer_number(3);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_max_compaction_bytes(COMPACTION_BYTES_MAX);
        options.set_level_compaction_dynamic_level_bytes(true);
        // Old files are rewritten when there is something to reclaim, not because they are old.
        options.set_periodic_compaction_seconds(0);
        options.set_ttl(0);
        options
    }
}

/// Enables deletion-triggered compaction. `revisions` and `versions` do not need it: only hashes
/// and exports scan the compacted history, and `versions` is read with seeks. A regular compaction
/// or [`crate::reclaim`] drops their tombstones.
fn compact_tombstones_early(mut options: Options) -> Options {
    options.add_compact_on_deletion_collector_factory(
        DELETION_WINDOW_ROWS,
        DELETION_TRIGGER_ROWS,
        DELETION_RATIO,
    );
    options
}

/// Disables RocksDB's WAL, since the Raft log serves as the WAL.
pub(crate) fn write_options() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}
