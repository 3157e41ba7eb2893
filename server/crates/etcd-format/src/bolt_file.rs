//! Reads a bbolt file without mmap, holding one page per tree level in memory.

use std::fs::File;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::bolt_page::{
    BUCKET_BYTES, ELEMENT_BYTES, FLAG_BUCKET, HEADER_BYTES, Header, KIND_BRANCH, KIND_FREE_LIST,
    KIND_LEAF, META_BYTES, Meta, MetaError, NO_FREE_LIST, u32_at, u64_at,
};
use crate::error::FileError;

/// Page sizes to try when looking for the second meta page, if the first is invalid.
const PAGE_SIZE_CANDIDATES: [u64; 8] = [4096, 16384, 65536, 8192, 32768, 2048, 1024, 512];
/// Maximum page size including overflow. A larger page would hold a row that no etcd accepts.
const PAGE_BYTES_MAX: u64 = 1 << 30;
/// Maximum tree depth, far beyond that of any real database.
const DEPTH_MAX: usize = 64;
/// Maximum buckets per file. etcd has ten.
const BUCKETS_MAX: usize = 1024;
/// Maximum number of problems listed in an [`IntegrityReport`].
const PROBLEMS_MAX: usize = 32;

/// Called with the key and value of each row. `Break` ends the scan.
type Visitor<'a> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, FileError> + 'a;

/// Called with each leaf element and the id of its page.
type ElementVisitor<'a> =
    dyn FnMut(u64, LeafElement<'_>) -> Result<ControlFlow<()>, FileError> + 'a;

/// A row of a bucket: key and value.
pub type Row = (Vec<u8>, Vec<u8>);

/// An open bbolt file.
///
/// ```no_run
/// let database = metastore_etcd_format::BoltFile::open("snapshot.db".as_ref())?;
/// let index = database.row("meta", b"consistent_index")?;
/// # Ok::<_, metastore_etcd_format::FileError>(())
/// ```
#[derive(Debug)]
pub struct BoltFile {
    path: PathBuf,
    file: File,
    meta: Meta,
    buckets: Vec<(Vec<u8>, Bucket)>,
}

/// The location of a bucket's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bucket {
    /// An inline bucket, with its leaf page.
    Inline(Vec<u8>),
    /// The root page of the bucket's B+ tree.
    Root(u64),
}

/// The result of an integrity check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IntegrityReport {
    /// Descriptions of the first problems.
    pub problems: Vec<String>,
    /// The total number of problems.
    pub count: usize,
}

/// The state of a tree walk: a bitmap to detect pages that are reachable twice, and the last key to
/// check the order.
struct WalkState {
    visited: Vec<u64>,
    last_key: Vec<u8>,
    /// Whether the walk goes backward, and ends after the first leaf that has a row.
    only_last_leaf: bool,
}

impl WalkState {
    fn new(pages: u64) -> Self {
        Self {
            visited: vec![0; usize::try_from(pages.div_ceil(64)).unwrap_or(0)],
            last_key: Vec::new(),
            only_last_leaf: false,
        }
    }

    /// Marks a page as visited, and returns whether it is new.
    fn mark(&mut self, page: u64) -> bool {
        let Some(word) = self.visited.get_mut((page / 64) as usize) else {
            return false;
        };
        let bit = 1 << (page % 64);
        let new = *word & bit == 0;
        *word |= bit;
        new
    }

    fn is_visited(&self, page: u64) -> bool {
        self.visited
            .get((page / 64) as usize)
            .is_some_and(|word| word & (1 << (page % 64)) != 0)
    }
}

/// An element of a leaf, as slices of its page.
struct LeafElement<'a> {
    flags: u32,
    key: &'a [u8],
    value: &'a [u8],
}

impl BoltFile {
    /// Opens a file and reads its bucket list. The file may end with the SHA-256 digest that etcd
    /// appends to snapshots.
    ///
    /// # Errors
    /// [`FileError::WrongFormat`] if it is not a bbolt file, [`FileError::Damaged`] if it is
    /// corrupt or truncated, or [`FileError::Io`].
    pub fn open(path: &Path) -> Result<Self, FileError> {
        let io = |source| FileError::Io {
            verb: "open",
            path: path.to_owned(),
            source,
        };
        Self::from_file(File::open(path).map_err(io)?, path)
    }

    /// Like [`Self::open`], for an open file. `path` is only used in error messages.
    ///
    /// # Errors
    /// [`FileError::WrongFormat`] or [`FileError::Damaged`]: reject the file. [`FileError::Io`] if
    /// it cannot be read.
    pub fn from_file(file: File, path: &Path) -> Result<Self, FileError> {
        let io = |source| FileError::Io {
            verb: "read",
            path: path.to_owned(),
            source,
        };
        let file_bytes = file.metadata().map_err(io)?.len();
        let meta = read_meta(path, &file, file_bytes)?;
        let mut opened = Self {
            path: path.to_owned(),
            file,
            meta,
            buckets: Vec::new(),
        };
        let end = meta.pages.checked_mul(u64::from(meta.page_bytes));
        if end.is_none_or(|end| end > file_bytes) {
            return Err(opened.damaged(
                file_bytes,
                format!(
                    "the file is truncated: its header declares {} pages of {} bytes",
                    meta.pages, meta.page_bytes
                ),
            ));
        }
        opened.buckets = opened.read_buckets()?;
        Ok(opened)
    }

    /// The file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The size of the database, excluding anything after its pages.
    pub fn database_bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The buckets, sorted by name.
    pub fn buckets(&self) -> &[(Vec<u8>, Bucket)] {
        &self.buckets
    }

    /// Looks up a bucket by name.
    pub fn bucket(&self, name: &str) -> Option<&Bucket> {
        self.buckets
            .iter()
            .find(|(key, _)| key == name.as_bytes())
            .map(|(_, bucket)| bucket)
    }

    /// Visits the rows of a bucket in key order.
    ///
    /// # Errors
    /// [`FileError::Damaged`] or [`FileError::Io`] for an unreadable page, or the visitor's error.
    pub fn scan(&self, bucket: &Bucket, visit: &mut Visitor<'_>) -> Result<(), FileError> {
        let mut walk = WalkState::new(self.meta.pages);
        self.scan_bucket(bucket, &mut walk, visit)
    }

    /// Visits all rows of a bucket in key order, with a visitor that has its own error type.
    ///
    /// # Errors
    /// [`FileError::Damaged`] or [`FileError::Io`] for an unreadable page, or the visitor's first
    /// error.
    pub fn try_for_each<E: From<FileError>>(
        &self,
        bucket: &Bucket,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut result = Ok(());
        self.scan(bucket, &mut |key, value| {
            result = visit(key, value);
            Ok(if result.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            })
        })?;
        result
    }

    /// All rows of a small bucket. Empty if the bucket does not exist.
    ///
    /// # Errors
    /// [`FileError::Damaged`] or [`FileError::Io`] for an unreadable page.
    pub fn rows(&self, name: &str) -> Result<Vec<Row>, FileError> {
        let mut rows = Vec::new();
        if let Some(bucket) = self.bucket(name) {
            self.scan(bucket, &mut |key, value| {
                rows.push((key.to_vec(), value.to_vec()));
                Ok(ControlFlow::Continue(()))
            })?;
        }
        Ok(rows)
    }

    /// One row of a small bucket.
    ///
    /// # Errors
    /// [`FileError::Damaged`] or [`FileError::Io`] for an unreadable page.
    pub fn row(&self, name: &str, row_key: &[u8]) -> Result<Option<Vec<u8>>, FileError> {
        let mut found = None;
        if let Some(bucket) = self.bucket(name) {
            self.scan(bucket, &mut |key, value| {
                if key < row_key {
                    return Ok(ControlFlow::Continue(()));
                }
                found = (key == row_key).then(|| value.to_vec());
                Ok(ControlFlow::Break(()))
            })?;
        }
        Ok(found)
    }

    /// The last key of a bucket, if it exists and has a row. Reads one page for each tree level.
    ///
    /// # Errors
    /// [`FileError::Damaged`] or [`FileError::Io`] for an unreadable page.
    pub fn last_key(&self, name: &str) -> Result<Option<Vec<u8>>, FileError> {
        let mut last = None;
        if let Some(bucket) = self.bucket(name) {
            let mut walk = WalkState::new(self.meta.pages);
            walk.only_last_leaf = true;
            self.scan_bucket(bucket, &mut walk, &mut |_, _| Ok(ControlFlow::Continue(())))?;
            last = Some(walk.last_key).filter(|key| !key.is_empty());
        }
        Ok(last)
    }

    /// Verifies, like `bbolt check`, that every page is free or reachable exactly once, keys
    /// ascend, and nothing points outside the file.
    ///
    /// # Errors
    /// [`FileError::Io`] if reading fails. Inconsistencies are reported in the result.
    pub fn check(&self) -> Result<IntegrityReport, FileError> {
        let mut integrity = IntegrityReport::default();
        let mut add_problem = |problem: String| {
            integrity.count += 1;
            if integrity.problems.len() < PROBLEMS_MAX {
                integrity.problems.push(problem);
            }
        };

        let mut walk = WalkState::new(self.meta.pages);
        walk.mark(0);
        walk.mark(1);
        let mut keep_going = |_: &[u8], _: &[u8]| Ok(ControlFlow::Continue(()));
        let roots = std::iter::once(Bucket::Root(self.meta.root))
            .chain(self.buckets.iter().map(|(_, bucket)| bucket.clone()));
        for bucket in roots {
            match self.scan_bucket(&bucket, &mut walk, &mut keep_going) {
                Ok(()) => {}
                Err(FileError::Damaged { offset, what, .. }) => {
                    add_problem(format!("at byte {offset}: {what}"));
                }
                Err(error) => return Err(error),
            }
        }

        if self.meta.free_list != NO_FREE_LIST {
            match self.read_free_list(&mut walk) {
                Ok(free) => {
                    for page in free {
                        if walk.is_visited(page) {
                            add_problem(format!("page {page} is free and in use"));
                        }
                        walk.mark(page);
                    }
                    for page in (0..self.meta.pages).filter(|page| !walk.is_visited(*page)) {
                        add_problem(format!("page {page} is neither free nor in use"));
                    }
                }
                Err(FileError::Damaged { offset, what, .. }) => {
                    add_problem(format!("at byte {offset}: {what}"));
                }
                Err(error) => return Err(error),
            }
        }

        Ok(integrity)
    }

    fn read_buckets(&self) -> Result<Vec<(Vec<u8>, Bucket)>, FileError> {
        let mut buckets = Vec::new();
        let mut walk = WalkState::new(self.meta.pages);
        let root = self.meta.root;
        let _ = self.scan_tree(root, 0, &mut walk, &mut |page, element| {
            if element.flags & FLAG_BUCKET == 0 {
                return Err(self.damaged_page(page, "a row is outside any bucket"));
            }
            if buckets.len() == BUCKETS_MAX {
                return Err(self.damaged_page(page, "the file has too many buckets"));
            }
            let bucket = self.decode_bucket(page, element.value)?;
            buckets.push((element.key.to_vec(), bucket));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(buckets)
    }

    fn decode_bucket(&self, page: u64, entry: &[u8]) -> Result<Bucket, FileError> {
        if entry.len() < BUCKET_BYTES {
            return Err(self.damaged_page(page, "a bucket's entry is too short"));
        }
        match u64_at(entry, 0) {
            0 if entry.len() < BUCKET_BYTES + HEADER_BYTES => {
                Err(self.damaged_page(page, "a bucket's entry is too short"))
            }
            0 => Ok(Bucket::Inline(entry[BUCKET_BYTES..].to_vec())),
            root => Ok(Bucket::Root(root)),
        }
    }

    fn scan_bucket(
        &self,
        bucket: &Bucket,
        walk: &mut WalkState,
        visit: &mut Visitor<'_>,
    ) -> Result<(), FileError> {
        walk.last_key.clear();
        let mut visit_row = |_: u64, element: LeafElement<'_>| visit(element.key, element.value);
        match bucket {
            Bucket::Root(root) => self.scan_tree(*root, 0, walk, &mut visit_row).map(|_| ()),
            Bucket::Inline(leaf) => self.scan_leaf(0, leaf, walk, &mut visit_row).map(|_| ()),
        }
    }

    fn scan_tree(
        &self,
        page: u64,
        depth: usize,
        walk: &mut WalkState,
        visit: &mut ElementVisitor<'_>,
    ) -> Result<ControlFlow<()>, FileError> {
        if depth == DEPTH_MAX {
            return Err(self.damaged_page(page, "the tree is too deep"));
        }

        let (header, bytes) = self.read_page(page, walk)?;
        match header.kind {
            KIND_LEAF => self.scan_leaf(page, &bytes, walk, visit),
            KIND_BRANCH => {
                if header.count == 0 {
                    return Err(self.damaged_page(page, "a branch page without children"));
                }
                let count = usize::from(header.count);
                for step in 0..count {
                    let index = if walk.only_last_leaf {
                        count - 1 - step
                    } else {
                        step
                    };
                    let element = HEADER_BYTES + index * ELEMENT_BYTES;
                    // Skip the branch element's key: `scan_leaf` checks the key order in the
                    // leaves.
                    let Some(child) = bytes.get(element + 8..element + 16) else {
                        return Err(self.damaged_page(page, "an element extends beyond its page"));
                    };
                    let child = u64_at(child, 0);
                    let flow = self.scan_tree(child, depth + 1, walk, visit)?;
                    if flow.is_break() || (walk.only_last_leaf && !walk.last_key.is_empty()) {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Ok(ControlFlow::Continue(()))
            }
            other => Err(self.damaged_page(
                page,
                &format!("a page of kind {other:#x} where a leaf or a branch should be"),
            )),
        }
    }

    fn scan_leaf(
        &self,
        page: u64,
        bytes: &[u8],
        walk: &mut WalkState,
        visit: &mut ElementVisitor<'_>,
    ) -> Result<ControlFlow<()>, FileError> {
        let header = Header::decode(bytes);
        if header.kind != KIND_LEAF {
            return Err(self.damaged_page(page, "an inline bucket is not a leaf"));
        }
        for index in 0..usize::from(header.count) {
            let Some(element) = leaf_element(bytes, index) else {
                return Err(self.damaged_page(page, "an element extends beyond its page"));
            };
            if element.key.is_empty() {
                return Err(self.damaged_page(page, "a row without a key"));
            }
            if element.key <= walk.last_key.as_slice() {
                return Err(self.damaged_page(page, "keys are out of order"));
            }
            walk.last_key.clear();
            walk.last_key.extend_from_slice(element.key);
            if visit(page, element)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Reads a page and its overflow pages.
    fn read_page(&self, page: u64, walk: &mut WalkState) -> Result<(Header, Vec<u8>), FileError> {
        if page < 2 || page >= self.meta.pages {
            return Err(self.damaged_page(
                page.min(self.meta.pages),
                &format!("page {page} is outside of the database"),
            ));
        }

        let page_bytes = u64::from(self.meta.page_bytes);
        let mut bytes = vec![0; self.meta.page_bytes as usize];
        self.read_at(page, &mut bytes)?;
        let header = Header::decode(&bytes);
        if header.id != page {
            return Err(self.damaged_page(
                page,
                &format!("the header contains the wrong page ID {}", header.id),
            ));
        }

        let count = u64::from(header.overflow) + 1;
        let length = count * page_bytes;
        if count > self.meta.pages - page || length > PAGE_BYTES_MAX {
            return Err(self.damaged_page(page, "a page is longer than the database"));
        }
        for page_id in page..page + count {
            if !walk.mark(page_id) {
                return Err(self.damaged_page(page_id, "multiple references"));
            }
        }

        if count > 1 {
            bytes.resize(length as usize, 0);
            let (_, rest) = bytes.split_at_mut(page_bytes as usize);
            self.read_at(page + 1, rest)?;
        }
        Ok((header, bytes))
    }

    fn read_free_list(&self, walk: &mut WalkState) -> Result<Vec<u64>, FileError> {
        let page = self.meta.free_list;
        let (header, bytes) = self.read_page(page, walk)?;
        if header.kind != KIND_FREE_LIST {
            return Err(self.damaged_page(page, "the freelist is invalid"));
        }
        // If the count does not fit in the header, it precedes the list.
        let (skipped, count) = match header.count {
            u16::MAX => (1, u64_at(&bytes, HEADER_BYTES)),
            count => (0, u64::from(count)),
        };
        let (ids, _) = bytes[HEADER_BYTES..].as_chunks::<8>();
        let ids = ids.iter().skip(skipped);
        if count > ids.len() as u64 {
            return Err(self.damaged_page(page, "the freelist extends beyond its page"));
        }
        let free: Vec<u64> = ids.take(count as usize).map(|id| u64_at(id, 0)).collect();
        match free.iter().find(|id| **id < 2 || **id >= self.meta.pages) {
            Some(id) => Err(self.damaged_page(page, &format!("the free page {id} does not exist"))),
            None => Ok(free),
        }
    }

    fn read_at(&self, page: u64, into: &mut [u8]) -> Result<(), FileError> {
        let offset = page * u64::from(self.meta.page_bytes);
        self.file
            .read_exact_at(into, offset)
            .map_err(|source| FileError::Io {
                verb: "read",
                path: self.path.clone(),
                source,
            })
    }

    fn damaged_page(&self, page: u64, what: &str) -> FileError {
        let offset = page.saturating_mul(u64::from(self.meta.page_bytes));
        self.damaged(offset, format!("page {page}: {what}"))
    }

    fn damaged(&self, offset: u64, what: String) -> FileError {
        FileError::Damaged {
            path: self.path.clone(),
            offset,
            what,
        }
    }
}

fn leaf_element(bytes: &[u8], index: usize) -> Option<LeafElement<'_>> {
    let at = HEADER_BYTES + index * ELEMENT_BYTES;
    let element = bytes.get(at..at + ELEMENT_BYTES)?;
    let flags = u32_at(element, 0);
    let key_at = at.checked_add(u32_at(element, 4) as usize)?;
    let value_at = key_at.checked_add(u32_at(element, 8) as usize)?;
    let end = value_at.checked_add(u32_at(element, 12) as usize)?;
    Some(LeafElement {
        flags,
        key: bytes.get(key_at..value_at)?,
        value: bytes.get(value_at..end)?,
    })
}

/// The newer of the two meta pages.
fn read_meta(path: &Path, file: &File, file_bytes: u64) -> Result<Meta, FileError> {
    let read = |offset: u64| -> Option<Result<Meta, MetaError>> {
        let mut bytes = [0; META_BYTES];
        file.read_exact_at(&mut bytes, offset + HEADER_BYTES as u64)
            .ok()?;
        Some(Meta::decode(&bytes))
    };

    let first = read(0);
    let second = match first {
        Some(Ok(meta)) => read(u64::from(meta.page_bytes)).and_then(Result::ok),
        _ => PAGE_SIZE_CANDIDATES.into_iter().find_map(|page_bytes| {
            let meta = read(page_bytes)?.ok()?;
            (u64::from(meta.page_bytes) == page_bytes).then_some(meta)
        }),
    };

    let newest = [first.and_then(Result::ok), second]
        .into_iter()
        .flatten()
        .max_by_key(|meta| meta.transaction);
    if let Some(meta) = newest {
        return Ok(meta);
    }

    let damaged = |what: String| FileError::Damaged {
        path: path.to_owned(),
        offset: 0,
        what,
    };
    let wrong_format = |found: &str| FileError::WrongFormat {
        path: path.to_owned(),
        expected: "bbolt database",
        found: found.to_owned(),
    };
    Err(match first {
        None => wrong_format(&format!("it is only {file_bytes} bytes long")),
        Some(Err(MetaError::Magic)) => wrong_format("its magic number is wrong"),
        Some(Err(MetaError::Version(version))) => wrong_format(&format!(
            "it has format version {version}, but only 2 is supported"
        )),
        Some(Err(MetaError::PageBytes(bytes))) => damaged(format!("invalid page size {bytes}")),
        Some(Err(MetaError::Checksum) | Ok(_)) => {
            damaged("both meta pages have a wrong checksum".to_owned())
        }
    })
}
