//! Copies what is readable from a damaged store into an empty one.
//!
//! All indexes are rebuilt from the history, so a damaged index loses no data. A revision has the
//! same record on every member, so unreadable records are taken from other copies of the store, the
//! *donors*. If gaps remain, only the current value of each key is kept. A key is never rolled back
//! to an older value without a warning. A record that is wrong in spite of its checksum is copied
//! like any other.

use std::cell::{Cell, OnceCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, Revision};
use metastore_store::engine::{Direction, RowParts, break_if};
use metastore_store::export::{StoreRevisions, scan_leases};
use metastore_store::{Engine, EngineError, Importer, SharedEngine, StoreOptions, Table};

use super::examine::{StoreCopy, TemporaryStore};
use crate::Failure;

/// The prefix of the server's rows in [`Table::Meta`]. The importer writes the store's own.
const SERVER_ROWS: &[u8] = b"server/";

/// What was unreadable.
#[derive(Default)]
pub(super) struct Losses {
    /// Keys that exist, but whose value is unreadable. They are left out.
    pub keys: BTreeSet<Bytes>,
    /// Describes everything else.
    pub other: Vec<String>,
    /// Names a donor that was used although its data may be wrong.
    pub suspicion: Option<String>,
}

/// A copy from which the records that are damaged in another can be taken.
pub(super) struct Donor<'a> {
    copy: &'a StoreCopy,
    /// Opened when it is first needed.
    store: OnceCell<Option<(TemporaryStore, StoreRevisions)>>,
}

impl<'a> Donor<'a> {
    pub fn new(copy: &'a StoreCopy) -> Self {
        Self {
            copy,
            store: OnceCell::new(),
        }
    }

    fn open(&self) -> Option<(&dyn Engine, StoreRevisions)> {
        let open = || {
            let store = TemporaryStore::open(Some(&self.copy.path)).ok()?;
            let revisions = read_revisions(&*store.engine).ok()?;
            Some((store, revisions))
        };
        let (store, revisions) = self.store.get_or_init(open).as_ref()?;
        Some((&*store.engine, *revisions))
    }
}

/// The damaged store, and the other copies.
struct Sources<'a, 'b> {
    copy: &'a StoreCopy,
    engine: &'a dyn Engine,
    revisions: StoreRevisions,
    donors: &'a [Donor<'b>],
    suspect_donor: Cell<Option<&'b StoreCopy>>,
}

impl Sources<'_, '_> {
    /// Returns the first result that `read` gets from the store itself, or else from a donor.
    fn find_map<T>(
        &self,
        mut read: impl FnMut(&StoreCopy, &dyn Engine, StoreRevisions) -> Option<T>,
    ) -> Option<T> {
        read(self.copy, self.engine, self.revisions).or_else(|| {
            let mut others = self
                .donors
                .iter()
                .filter(|donor| donor.copy.path != self.copy.path);
            others.find_map(|donor| {
                let (engine, revisions) = donor.open()?;
                let found = read(donor.copy, engine, revisions)?;
                if donor.copy.suspicion.is_some() {
                    self.suspect_donor.set(Some(donor.copy));
                }
                Some(found)
            })
        })
    }

    /// Reads a table, and returns whether it is complete. These tables change without a new
    /// revision, so a donor can only be used if it is at the same log position.
    fn read_table<T>(
        &self,
        read: impl Fn(&dyn Engine, &mut Vec<T>) -> Result<(), EngineError>,
    ) -> (Vec<T>, bool) {
        let mut readable = None;
        let complete = self.find_map(|copy, engine, _| {
            let mut rows = Vec::new();
            if copy.position == self.copy.position && read(engine, &mut rows).is_ok() {
                return Some(rows);
            }
            readable.get_or_insert(rows);
            None
        });
        let is_complete = complete.is_some();
        (complete.or(readable).unwrap_or_default(), is_complete)
    }

    /// The main revision up to which a copy with these counters has the same records as the store,
    /// from `main` on. A compaction leaves the same records only once it has finished.
    fn same_records_until(&self, other: StoreRevisions, main: i64) -> Option<i64> {
        let own = self.revisions;
        let is_uncompacted = main > own.compact_revision.max(other.compact_revision);
        let is_compacted_alike = [
            own.finished_compact_revision,
            other.finished_compact_revision,
            other.compact_revision,
        ]
        .iter()
        .all(|revision| *revision == own.compact_revision);
        let until = own.revision.min(other.revision);
        ((is_uncompacted || is_compacted_alike) && main <= until).then_some(until)
    }

    /// Like [`Self::find_map`], with the sources that have the records from `from` on. `read` also
    /// gets the last revision for which its source has them.
    fn find_records<T>(
        &self,
        from: Revision,
        mut read: impl FnMut(&dyn Engine, Revision) -> Option<T>,
    ) -> Option<T> {
        self.find_map(|copy, engine, revisions| {
            let until = if copy.path == self.copy.path {
                revisions.revision
            } else {
                self.same_records_until(revisions, from.main)?
            };
            read(engine, Revision::new(until, i64::MAX))
        })
    }
}

fn read_revisions(engine: &dyn Engine) -> Result<StoreRevisions, Failure> {
    let mut revisions = None;
    engine.with_view(&mut |view| {
        StoreRevisions::from_view(view).map(|read| revisions = Some(read))
    })?;
    revisions.ok_or_else(|| Failure::error("the store has no revision"))
}

/// Ranges of main revisions whose records may be unreadable.
type Gaps = Vec<RangeInclusive<i64>>;

/// Copies `source`, which is the opened `copy`, to `target`.
pub(super) fn run(
    copy: &StoreCopy,
    source: &SharedEngine,
    donors: &[Donor<'_>],
    target: &SharedEngine,
) -> Result<Losses, Failure> {
    // This rolls back an interrupted deletion. It may fail on damage that does not matter here.
    let _ = metastore_store::open(source.clone(), StoreOptions::default());
    let mut revisions = read_revisions(&**source)?;
    let sources = &Sources {
        copy,
        engine: &**source,
        revisions,
        donors,
        suspect_donor: Cell::new(None),
    };

    let mut losses = Losses::default();
    let last = revisions.revision;
    let gaps = scan_history(sources, |_, _, _| Ok(()))?;
    if !gaps.is_empty() {
        revisions.compact_revision = last;
        let ranges = gaps
            .iter()
            .map(|gap| format!("{} to {}", gap.start(), gap.end()));
        losses.other.push(format!(
            "the history before revision {last}, because revisions {} are damaged",
            ranges.collect::<Vec<_>>().join(", ")
        ));
    }

    let mut importer = Importer::new(target.clone(), revisions.compact_revision);
    copy_tables(sources, &mut importer, &mut losses)?;
    let gaps_again = if gaps.is_empty() {
        scan_history(sources, |revision, is_tombstone, pair| {
            Ok(importer.record(revision, is_tombstone, pair.0)?)
        })?
    } else {
        copy_current_values(sources, &gaps, &mut importer, &mut losses)?
    };
    if gaps_again != gaps {
        return Err(Failure::error(
            "its read errors vary from one attempt to the next; copy the files to another disk first",
        ));
    }

    importer.finish(revisions)?;
    losses.suspicion = sources
        .suspect_donor
        .get()
        .and_then(StoreCopy::describe_suspicion);
    Ok(losses)
}

fn copy_tables(
    sources: &Sources<'_, '_>,
    importer: &mut Importer,
    losses: &mut Losses,
) -> Result<(), Failure> {
    let (leases, is_complete) = sources.read_table(|engine, leases| {
        engine.with_view(&mut |view| scan_leases(view, &mut |lease| leases.push(lease)))
    });
    leases.into_iter().for_each(|lease| importer.lease(lease));
    if !is_complete {
        losses
            .other
            .push("leases; their keys will not expire".to_owned());
    }

    let mut copy = |table, prefix: &[u8]| {
        let (rows, is_complete) = sources.read_table(|engine, rows| {
            engine.scan_rows(table, prefix, &mut |key, value| {
                rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                ControlFlow::Continue(())
            })
        });
        for (key, value) in rows {
            importer.row(table, key, value);
        }
        is_complete
    };
    if !copy(Table::Meta, SERVER_ROWS) {
        return Err(Failure::error("its applied position is unreadable"));
    }
    for (table, contents) in [
        (
            Table::Auth,
            "users and roles; AUTHENTICATION MAY BE OFF, so restore with --root-password-file",
        ),
        (
            Table::Members,
            "the member list, which a restore replaces anyway",
        ),
        (Table::Alarms, "alarms"),
    ] {
        if !copy(table, b"") {
            losses.other.push(contents.to_owned());
        }
    }
    Ok(())
}

/// Visits the records that are readable in any of the sources, in order.
fn scan_history(
    sources: &Sources<'_, '_>,
    mut visit: impl FnMut(Revision, bool, EncodedKeyValue) -> Result<(), Failure>,
) -> Result<Gaps, Failure> {
    let last = sources.revisions.revision;
    let is_readable = |main: i64| {
        let from = Revision::new(main, 0);
        let probe = |engine: &dyn Engine, to| {
            engine
                .scan_revisions(from, to, &mut |_, _, _| break_if(true))
                .ok()
        };
        main > last || sources.find_records(from, probe).is_some()
    };

    let mut from = Revision::new(0, 0);
    let mut gaps = Gaps::new();
    while from.main <= last {
        // Continue with the first source that gets any further.
        let mut visited = Ok(());
        let reached = sources.find_records(from, |engine, to| {
            let mut next = None;
            let scanned = engine.scan_revisions(from, to, &mut |revision, is_tombstone, record| {
                next = Some(Revision::new(revision.main, revision.sub + 1));
                visited = visit(revision, is_tombstone, record.key_value);
                break_if(visited.is_err())
            });
            scanned
                .ok()
                .map(|()| Revision::new(to.main + 1, 0))
                .or(next)
        });
        visited?;

        from = reached.unwrap_or_else(|| {
            let readable = first_after(from.main, is_readable);
            gaps.push(from.main..=readable - 1);
            Revision::new(readable, 0)
        });
    }
    Ok(gaps)
}

/// Finds where `is_good` becomes true after `bad`, by exponential search. A restore may have bumped
/// the revision by billions.
fn first_after(mut bad: i64, is_good: impl Fn(i64) -> bool) -> i64 {
    let mut step: i64 = 1;
    while !is_good(bad.saturating_add(step)) {
        bad += step;
        step = step.saturating_mul(2);
    }

    let mut good = bad.saturating_add(step);
    while good - bad > 1 {
        let middle = bad.midpoint(good);
        if is_good(middle) {
            good = middle
        } else {
            bad = middle
        }
    }
    good
}

/// Copies the current version of each key. Returns the gaps that it met in the history.
fn copy_current_values(
    sources: &Sources<'_, '_>,
    gaps: &Gaps,
    importer: &mut Importer,
    losses: &mut Losses,
) -> Result<Gaps, Failure> {
    let mut rescued = rescue_values(sources, gaps, losses);
    let mut unconfirmed = BTreeSet::new();

    let gaps = scan_history(sources, |revision, is_tombstone, pair| {
        rescued.remove(&revision);
        while let Some(earlier) = rescued
            .first_entry()
            .filter(|first| *first.key() < revision)
        {
            let (earlier, pair) = earlier.remove_entry();
            importer.record(earlier, false, pair.0)?;
        }

        let key = pair.decode()?.key;
        match sources.engine.get_latest(&key, RowParts::Metadata) {
            Ok(row) if row.as_ref().is_none_or(|row| row.revision != revision) => return Ok(()),
            Ok(_) => {}
            // Without the key's row, a later record supersedes this one, unless it is in a gap.
            Err(_) if gaps.iter().any(|gap| revision.main <= *gap.end()) => {
                unconfirmed.insert(key);
            }
            Err(_) => {
                unconfirmed.remove(&key);
            }
        }
        Ok(importer.record(revision, is_tombstone, pair.0)?)
    })?;
    for (revision, pair) in rescued {
        importer.record(revision, false, pair.0)?;
    }

    let describe =
        |key: Bytes| format!("possibly the last change of the key {}", key.escape_ascii());
    losses.other.extend(unconfirmed.into_iter().map(describe));
    Ok(gaps)
}

/// Reads a version of a key from its record, or else from the key's row.
fn read_pair(engine: &dyn Engine, key: &[u8], revision: Revision) -> Option<EncodedKeyValue> {
    if let Ok(Some((_, record))) = engine.get_revision(revision) {
        return Some(record.key_value);
    }
    let row = engine.get_latest(key, RowParts::All).ok()??;
    if row.revision == revision {
        row.key_value
    } else {
        None
    }
}

/// Finds the keys whose current version is in a gap. A small value has a second copy in the
/// key's row, and any value may be readable in a donor. The other keys are added to `losses`.
fn rescue_values(
    sources: &Sources<'_, '_>,
    gaps: &Gaps,
    losses: &mut Losses,
) -> BTreeMap<Revision, EncodedKeyValue> {
    let mut rescued = BTreeMap::new();
    let mut scan = |direction| -> Result<(), Vec<u8>> {
        let mut reached = Vec::new();
        let scanned: Result<(), EngineError> = sources.engine.scan_latest(
            &KeyRange::all(),
            direction,
            RowParts::All,
            &mut |key, row| {
                key.clone_into(&mut reached);
                if !row.tombstone && gaps.iter().any(|gap| gap.contains(&row.revision.main)) {
                    match sources.find_map(|_, engine, _| read_pair(engine, key, row.revision)) {
                        Some(pair) => drop(rescued.insert(row.revision, pair)),
                        None => drop(losses.keys.insert(Bytes::copy_from_slice(key))),
                    }
                }
                ControlFlow::Continue(())
            },
        );
        scanned.map_err(|_| reached)
    };

    if let Err(after) = scan(Direction::Forward)
        && let Err(before) = scan(Direction::Backward)
    {
        let name = |key: &[u8], edge: &str| {
            if key.is_empty() {
                edge.to_owned()
            } else {
                key.escape_ascii().to_string()
            }
        };
        losses.other.push(format!(
            "any keys between {} and {} that were written in the damaged revisions",
            name(&after, "the first key"),
            name(&before, "the last key")
        ));
    }
    rescued
}
