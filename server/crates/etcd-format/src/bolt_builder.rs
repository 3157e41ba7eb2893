//! Writes a bbolt file sequentially, page by page.
//!
//! The meta pages come first but refer to the root, which is known last. So a file is built twice
//! from the same rows: once to measure it and once to write it. The builder holds at most two pages
//! per tree level.

use std::io;

use crate::bolt_page::{
    BUCKET_BYTES, ELEMENT_BYTES, FLAG_BUCKET, HEADER_BYTES, Header, INLINE_BYTES_MAX, KIND_BRANCH,
    KIND_FREE_LIST, KIND_LEAF, KIND_META, Meta, PAGE_BYTES,
};

/// A leaf grows by overflow pages until at most 1/N of it is padding, where N is this number.
/// Otherwise each 4 KiB value would get its own two-page leaf, which would double the size of the
/// file.
const LEAF_PADDING_DIVISOR: usize = 8;
/// Minimum elements per branch page, whatever their size. bbolt's rebalancing relies on it.
const BRANCH_ELEMENTS_MIN: usize = 2;
/// The empty freelist page, after the two meta pages.
const FREE_LIST_PAGE: u64 = 2;
const FIRST_DATA_PAGE: u64 = 3;
/// The transaction id in the newer meta page. Meta page 0 holds even ids, page 1 odd ones.
const TRANSACTION: u64 = 2;

/// Why a file could not be built. After any of these errors, discard the partial output.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    /// Writing to the sink failed.
    #[error(transparent)]
    Sink(#[from] io::Error),
    /// A bucket's keys must be non-empty and ascending.
    #[error("rows of bucket {bucket:?} are not in order: a damaged database cannot be exported")]
    Order {
        /// The bucket.
        bucket: String,
    },
    /// The two passes got different rows.
    #[error(
        "the database changed while it was exported: measured {measured:?}, written {written:?}"
    )]
    Changed {
        /// Result of the first pass.
        measured: Layout,
        /// Result of the second pass.
        written: Layout,
    },
}

/// A file's layout, known after the first pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Length of the file.
    pub fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Receives a file's pages in order. Each call passes one page and its overflow pages, if any.
pub trait PageSink {
    /// Whether the sink needs the bytes. The measuring sink does not.
    const NEEDS_BYTES: bool;

    /// Writes the next pages.
    ///
    /// # Errors
    /// Any error aborts the build with [`BuildError::Sink`].
    fn write(&mut self, pages: &[u8]) -> io::Result<()>;
}

/// A sink that discards pages, for the measuring pass.
#[derive(Debug, Default)]
pub struct NullSink;

impl PageSink for NullSink {
    const NEEDS_BYTES: bool = false;

    fn write(&mut self, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

impl<F: FnMut(&[u8]) -> io::Result<()>> PageSink for F {
    const NEEDS_BYTES: bool = true;

    fn write(&mut self, pages: &[u8]) -> io::Result<()> {
        self(pages)
    }
}

/// Builds a file bucket by bucket and row by row.
///
/// Buckets may come in any order, but their rows must be in key order. [`BoltBuilder::measure`] and
/// [`BoltBuilder::write`] must be given the same rows.
pub struct BoltBuilder<S> {
    pages: Pages<S>,
    expected: Option<Layout>,
    buckets: Vec<(Vec<u8>, Vec<u8>)>,
    bucket: Option<OpenBucket>,
}

impl BoltBuilder<NullSink> {
    /// Starts the first pass, which computes the [`Layout`] without writing anything.
    pub fn measure() -> Self {
        Self {
            pages: Pages::new(NullSink),
            expected: None,
            buckets: Vec::new(),
            bucket: None,
        }
    }
}

impl<S: PageSink> BoltBuilder<S> {
    /// Starts the second pass, which writes the file to `sink`.
    ///
    /// # Errors
    /// [`BuildError::Sink`] if the first pages cannot be written.
    pub fn write(layout: Layout, sink: S) -> Result<Self, BuildError> {
        let mut pages = Pages::new(sink);
        for page in 0..FREE_LIST_PAGE {
            pages.write_meta(page, &layout)?;
        }
        pages.write_free_list()?;
        Ok(Self {
            pages,
            expected: Some(layout),
            buckets: Vec::new(),
            bucket: None,
        })
    }

    /// Finishes the current bucket, if any, and starts a new one.
    ///
    /// # Errors
    /// [`BuildError::Sink`] if writing fails.
    pub fn bucket(&mut self, name: &str) -> Result<(), BuildError> {
        self.end_bucket()?;
        self.bucket = Some(OpenBucket {
            name: name.to_owned(),
            last_key: Vec::new(),
            tree: Tree::default(),
        });
        Ok(())
    }

    /// Adds a row to the current bucket.
    ///
    /// # Errors
    /// [`BuildError::Order`] if the key is empty or not above the previous one, or
    /// [`BuildError::Sink`].
    ///
    /// # Panics
    /// If no bucket has been started.
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BuildError> {
        let bucket = self.bucket.as_mut().expect("a row belongs to a bucket");
        if key <= bucket.last_key.as_slice() {
            return Err(BuildError::Order {
                bucket: bucket.name.clone(),
            });
        }
        bucket.last_key.clear();
        bucket.last_key.extend_from_slice(key);
        bucket
            .tree
            .push(&mut self.pages, 0, key, Entry::Row { flags: 0, value })
    }

    fn end_bucket(&mut self) -> Result<(), BuildError> {
        let Some(bucket) = self.bucket.take() else {
            return Ok(());
        };
        let value = match bucket.tree.inline_leaf() {
            Some(leaf) => [&bucket_entry(0)[..], &leaf].concat(),
            None => bucket_entry(bucket.tree.finish(&mut self.pages)?).to_vec(),
        };
        self.buckets.push((bucket.name.into_bytes(), value));
        Ok(())
    }

    /// Finishes the file.
    ///
    /// # Errors
    /// [`BuildError::Changed`] if the two passes got different rows, or [`BuildError::Sink`].
    pub fn finish(mut self) -> Result<Layout, BuildError> {
        self.end_bucket()?;
        self.buckets.sort();
        let mut tree = Tree::default();
        for (name, value) in &self.buckets {
            let entry = Entry::Row {
                flags: FLAG_BUCKET,
                value,
            };
            tree.push(&mut self.pages, 0, name, entry)?;
        }
        let written = Layout {
            root: tree.finish(&mut self.pages)?,
            pages: self.pages.next,
        };
        match self.expected {
            Some(measured) if measured != written => Err(BuildError::Changed { measured, written }),
            _ => Ok(written),
        }
    }
}

fn bucket_entry(root: u64) -> [u8; BUCKET_BYTES] {
    let mut entry = [0; BUCKET_BYTES];
    entry[..8].copy_from_slice(&root.to_le_bytes());
    entry
}

struct OpenBucket {
    name: String,
    last_key: Vec<u8>,
    tree: Tree,
}

/// Allocates page ids and writes the pages to the sink.
struct Pages<S> {
    sink: S,
    next: u64,
    buffer: Vec<u8>,
}

impl<S: PageSink> Pages<S> {
    fn new(sink: S) -> Self {
        Self {
            sink,
            next: FIRST_DATA_PAGE,
            buffer: Vec::new(),
        }
    }

    fn write_meta(&mut self, page: u64, layout: &Layout) -> Result<(), BuildError> {
        let meta = Meta {
            page_bytes: PAGE_BYTES as u32,
            root: layout.root,
            free_list: FREE_LIST_PAGE,
            pages: layout.pages,
            transaction: TRANSACTION - page,
        };
        self.buffer.clear();
        self.buffer.extend_from_slice(
            &Header {
                id: page,
                kind: KIND_META,
                count: 0,
                overflow: 0,
            }
            .encode(),
        );
        self.buffer.extend_from_slice(&meta.encode());
        self.flush_buffer()
    }

    fn write_free_list(&mut self) -> Result<(), BuildError> {
        self.buffer.clear();
        self.buffer.extend_from_slice(
            &Header {
                id: FREE_LIST_PAGE,
                kind: KIND_FREE_LIST,
                count: 0,
                overflow: 0,
            }
            .encode(),
        );
        self.flush_buffer()
    }

    /// Writes a leaf or branch page and returns its id.
    fn write(&mut self, page: &TreePage, kind: u16) -> Result<u64, BuildError> {
        let id = self.next;
        let count = page.bytes.div_ceil(PAGE_BYTES) as u64;
        self.next += count;
        if S::NEEDS_BYTES {
            self.buffer.clear();
            page.encode(id, kind, (count - 1) as u32, &mut self.buffer);
            self.flush_buffer()?;
        }
        Ok(id)
    }

    fn flush_buffer(&mut self) -> Result<(), BuildError> {
        let padded = self.buffer.len().next_multiple_of(PAGE_BYTES);
        self.buffer.resize(padded, 0);
        Ok(self.sink.write(&self.buffer)?)
    }
}

/// What an element holds besides its key.
#[derive(Clone, Copy)]
enum Entry<'a> {
    Row { flags: u32, value: &'a [u8] },
    Child(u64),
}

/// The header of a page element. Keys and values are concatenated in `TreePage::data`, in element
/// order.
#[derive(Clone, Copy)]
struct Element {
    key_bytes: usize,
    value_bytes: usize,
    flags_or_child: u64,
}

/// A page that is being filled.
struct TreePage {
    elements: Vec<Element>,
    data: Vec<u8>,
    /// Length of the page so far.
    bytes: usize,
}

impl Default for TreePage {
    fn default() -> Self {
        Self {
            elements: Vec::new(),
            data: Vec::new(),
            bytes: HEADER_BYTES,
        }
    }
}

impl TreePage {
    /// The page's length after adding an element.
    fn bytes_with(&self, key: &[u8], entry: Entry<'_>) -> usize {
        let value_bytes = match entry {
            Entry::Row { value, .. } => value.len(),
            Entry::Child(_) => 0,
        };
        self.bytes + ELEMENT_BYTES + key.len() + value_bytes
    }

    fn push(&mut self, key: &[u8], entry: Entry<'_>) {
        self.bytes = self.bytes_with(key, entry);
        self.data.extend_from_slice(key);
        let (value, flags_or_child) = match entry {
            Entry::Row { flags, value } => (value, u64::from(flags)),
            Entry::Child(page) => (&[][..], page),
        };
        self.data.extend_from_slice(value);
        self.elements.push(Element {
            key_bytes: key.len(),
            value_bytes: value.len(),
            flags_or_child,
        });
    }

    fn first_key(&self) -> &[u8] {
        &self.data[..self.elements[0].key_bytes]
    }

    /// Removes the last element of a branch page.
    fn pop_child(&mut self) -> (Vec<u8>, u64) {
        let element = self.elements.pop().expect("a full page has elements");
        let key = self.data.split_off(self.data.len() - element.key_bytes);
        self.bytes -= ELEMENT_BYTES + key.len();
        (key, element.flags_or_child)
    }

    fn encode(&self, id: u64, kind: u16, overflow: u32, into: &mut Vec<u8>) {
        let header = Header {
            id,
            kind,
            count: u16::try_from(self.elements.len()).expect("a page has few elements"),
            overflow,
        };
        into.extend_from_slice(&header.encode());
        // A position is the offset from an element to its key.
        let mut position = ELEMENT_BYTES * self.elements.len();
        for element in &self.elements {
            let offset = (position as u32).to_le_bytes();
            let key_bytes = (element.key_bytes as u32).to_le_bytes();
            if kind == KIND_LEAF {
                into.extend_from_slice(&(element.flags_or_child as u32).to_le_bytes());
                into.extend_from_slice(&offset);
                into.extend_from_slice(&key_bytes);
                into.extend_from_slice(&(element.value_bytes as u32).to_le_bytes());
            } else {
                into.extend_from_slice(&offset);
                into.extend_from_slice(&key_bytes);
                into.extend_from_slice(&element.flags_or_child.to_le_bytes());
            }
            position = position + element.key_bytes + element.value_bytes - ELEMENT_BYTES;
        }
        into.extend_from_slice(&self.data);
    }
}

#[derive(Default)]
struct Level {
    /// A full branch page, not yet written because it may have to give a child to the next page.
    /// Every branch page needs at least two children.
    pending: Option<TreePage>,
    open: TreePage,
}

/// A B+ tree that is bulk-loaded in key order. Level 0 holds the leaves.
#[derive(Default)]
struct Tree {
    levels: Vec<Level>,
}

impl Tree {
    fn push<S: PageSink>(
        &mut self,
        pages: &mut Pages<S>,
        level: usize,
        key: &[u8],
        entry: Entry<'_>,
    ) -> Result<(), BuildError> {
        if self.levels.len() == level {
            self.levels.push(Level::default());
        }
        let open = &self.levels[level].open;
        let is_full = if level == 0 {
            let padded = open.bytes.next_multiple_of(PAGE_BYTES);
            open.bytes_with(key, entry) > padded
                && padded - open.bytes <= padded / LEAF_PADDING_DIVISOR
        } else {
            open.elements.len() >= BRANCH_ELEMENTS_MIN && open.bytes_with(key, entry) > PAGE_BYTES
        };
        if is_full {
            self.close_page(pages, level)?;
        }
        self.levels[level].open.push(key, entry);
        Ok(())
    }

    fn close_page<S: PageSink>(
        &mut self,
        pages: &mut Pages<S>,
        level: usize,
    ) -> Result<(), BuildError> {
        let open = &mut self.levels[level].open;
        // Pages tend to be similar in size, and growing the buffer would copy the values again.
        let data = Vec::with_capacity(2 * open.data.len());
        let full = std::mem::replace(
            open,
            TreePage {
                data,
                ..TreePage::default()
            },
        );
        let ready = match level {
            0 => Some(full),
            _ => self.levels[level].pending.replace(full),
        };
        match ready {
            Some(page) => self.write_page(pages, level, &page),
            None => Ok(()),
        }
    }

    fn write_page<S: PageSink>(
        &mut self,
        pages: &mut Pages<S>,
        level: usize,
        page: &TreePage,
    ) -> Result<(), BuildError> {
        let id = pages.write(page, kind(level))?;
        self.push(pages, level + 1, page.first_key(), Entry::Child(id))
    }

    /// The leaf of a tree that is small enough to be an inline bucket.
    fn inline_leaf(&self) -> Option<Vec<u8>> {
        let empty = TreePage::default();
        let leaf = match self.levels.as_slice() {
            [] => &empty,
            [leaves] if leaves.open.bytes <= INLINE_BYTES_MAX => &leaves.open,
            _ => return None,
        };
        let mut encoded = Vec::new();
        leaf.encode(0, KIND_LEAF, 0, &mut encoded);
        Some(encoded)
    }

    /// Writes the buffered pages and returns the root page's id.
    fn finish<S: PageSink>(mut self, pages: &mut Pages<S>) -> Result<u64, BuildError> {
        if self.levels.is_empty() {
            self.levels.push(Level::default());
        }
        let mut level = 0;
        loop {
            let is_root_level = level + 1 == self.levels.len();
            let Level { pending, open } = std::mem::take(&mut self.levels[level]);
            let (first, last) = match pending {
                Some(pending) => rebalance_last_pages(pending, open),
                None => (None, open),
            };
            if let Some(first) = first {
                self.write_page(pages, level, &first)?;
            } else if is_root_level {
                return pages.write(&last, kind(level));
            }
            self.write_page(pages, level, &last)?;
            level += 1;
        }
    }
}

/// Rebalances the last two branch pages of a level so that each has two children, or merges them.
fn rebalance_last_pages(mut first: TreePage, last: TreePage) -> (Option<TreePage>, TreePage) {
    if last.elements.len() >= BRANCH_ELEMENTS_MIN {
        return (Some(first), last);
    }
    let only_child = Entry::Child(last.elements[0].flags_or_child);
    if first.elements.len() <= BRANCH_ELEMENTS_MIN {
        first.push(last.first_key(), only_child);
        return (None, first);
    }
    let (key, child) = first.pop_child();
    let mut page = TreePage::default();
    page.push(&key, Entry::Child(child));
    page.push(last.first_key(), only_child);
    (Some(first), page)
}

fn kind(level: usize) -> u16 {
    match level {
        0 => KIND_LEAF,
        _ => KIND_BRANCH,
    }
}
