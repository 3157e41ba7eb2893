//! Copies what is readable from a damaged store into an empty one.
//!
//! All indexes are derived from the history again, so their damage costs nothing. If the history
//! has gaps, only the current value of each key is kept. A key is never set back to an older value
//! without a warning. A record that is wrong in spite of its checksum is copied like any other.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_revision_model::{KeyRange, Revision};
use metastore_store::engine::{Direction, RowParts, break_if};
use metastore_store::export::{StoreRevisions, scan_leases};
use metastore_store::{Engine, EngineError, Importer, SharedEngine, StoreOptions, Table};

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
}

/// Ranges of main revisions whose records may be unreadable.
type Gaps = Vec<RangeInclusive<i64>>;

pub(super) fn run(source: &SharedEngine, target: &SharedEngine) -> Result<Losses, Failure> {
    // This rolls back an interrupted deletion. It may fail on damage that does not matter here.
    let _ = metastore_store::open(source.clone(), StoreOptions::default());
    let mut revisions = None;
    source.with_view(&mut |view| {
        StoreRevisions::from_view(view).map(|read| revisions = Some(read))
    })?;
    let mut revisions = revisions.ok_or_else(|| Failure::error("the store has no revision"))?;

    let mut losses = Losses::default();
    let last = revisions.revision;
    let gaps = scan_history(&**source, last, |_, _, _| Ok(()))?;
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
    copy_tables(&**source, &mut importer, &mut losses)?;
    let gaps_again = if gaps.is_empty() {
        scan_history(&**source, last, |revision, is_tombstone, pair| {
            Ok(importer.record(revision, is_tombstone, pair.0)?)
        })?
    } else {
        copy_current_values(&**source, last, &gaps, &mut importer, &mut losses)?
    };
    if gaps_again != gaps {
        return Err(Failure::error(
            "its read errors vary; copy the files to another disk first",
        ));
    }

    importer.finish(revisions)?;
    Ok(losses)
}

fn copy_tables(
    source: &dyn Engine,
    importer: &mut Importer,
    losses: &mut Losses,
) -> Result<(), Failure> {
    if source
        .with_view(&mut |view| scan_leases(view, &mut |lease| importer.lease(lease)))
        .is_err()
    {
        losses
            .other
            .push("leases; their keys will not expire".to_owned());
    }

    let mut copy = |table, prefix: &[u8]| {
        source.scan_rows(table, prefix, &mut |key, value| {
            importer.row(
                table,
                Bytes::copy_from_slice(key),
                Bytes::copy_from_slice(value),
            );
            ControlFlow::Continue(())
        })
    };
    copy(Table::Meta, SERVER_ROWS)?;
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
        if copy(table, b"").is_err() {
            losses.other.push(contents.to_owned());
        }
    }
    Ok(())
}

/// Visits the readable records up to the main revision `last`, in order.
fn scan_history(
    source: &dyn Engine,
    last: i64,
    mut visit: impl FnMut(Revision, bool, EncodedKeyValue) -> Result<(), Failure>,
) -> Result<Gaps, Failure> {
    let end = Revision::new(last, i64::MAX);
    let is_readable = |main: i64| {
        let probe =
            || source.scan_revisions(Revision::new(main, 0), end, &mut |_, _, _| break_if(true));
        main > last || probe().is_ok()
    };

    let (mut from, mut gaps) = (0, Gaps::new());
    while from <= last {
        let (mut reached, mut visited) = (from, Ok(()));
        let scanned = source.scan_revisions(
            Revision::new(from, 0),
            end,
            &mut |revision, is_tombstone, record| {
                reached = revision.main;
                visited = visit(revision, is_tombstone, record.key_value);
                break_if(visited.is_err())
            },
        );
        visited?;
        if scanned.is_ok() {
            break;
        }

        from = first_after(reached, is_readable);
        gaps.push(reached..=from - 1);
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
    source: &dyn Engine,
    last: i64,
    gaps: &Gaps,
    importer: &mut Importer,
    losses: &mut Losses,
) -> Result<Gaps, Failure> {
    let mut rescued = rescue_values(source, gaps, losses);
    let mut unconfirmed = BTreeSet::new();

    let gaps = scan_history(source, last, |revision, is_tombstone, pair| {
        rescued.remove(&revision);
        while let Some(earlier) = rescued
            .first_entry()
            .filter(|first| *first.key() < revision)
        {
            let (earlier, pair) = earlier.remove_entry();
            importer.record(earlier, false, pair.0)?;
        }

        let key = pair.decode()?.key;
        match source.get_latest(&key, RowParts::Metadata) {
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

/// Finds the keys whose current version is in a gap. A small value has a second copy in the
/// key's row. The other keys are added to `losses`.
fn rescue_values(
    source: &dyn Engine,
    gaps: &Gaps,
    losses: &mut Losses,
) -> BTreeMap<Revision, EncodedKeyValue> {
    let mut rescued = BTreeMap::new();
    let mut scan = |direction| -> Result<(), Vec<u8>> {
        let mut reached = Vec::new();
        let scanned: Result<(), EngineError> = source.scan_latest(
            &KeyRange::all(),
            direction,
            RowParts::All,
            &mut |key, row| {
                key.clone_into(&mut reached);
                if !row.tombstone && gaps.iter().any(|gap| gap.contains(&row.revision.main)) {
                    let record = || Some(source.get_revision(row.revision).ok()??.1.key_value);
                    match row.key_value.clone().or_else(record) {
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
