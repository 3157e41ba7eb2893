//! Checks a list-append history for strict serializability.
//!
//! Jepsen's Elle checker searches a dependency graph for cycles. Here the revisions already give a
//! total order. If each read returns exactly the appends before it in that order, and the order
//! agrees with real time, there is no cycle.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

/// The elements of each list in order, as `(revision, element)`.
pub type Lists = BTreeMap<u64, Vec<(i64, u64)>>;

#[derive(Clone, Debug)]
pub enum Operation {
    /// The list ID and the element to append, which is unique in the history.
    Append(u64, u64),
    /// The list ID and the elements read. The elements are only set if the transaction was
    /// acknowledged.
    Read(u64, Vec<u64>),
}

impl Operation {
    pub const fn list(&self) -> u64 {
        let (Self::Append(list, _) | Self::Read(list, _)) = self;
        *list
    }
}

#[derive(Clone, Debug)]
pub enum Outcome {
    /// Holds the revision of the response.
    Acknowledged(i64),
    /// Holds the error message. The transaction must have had no effect.
    Failed(String),
    /// The transaction may take effect once, at any time after its start.
    Indeterminate,
}

#[derive(Clone, Debug)]
pub struct Transaction {
    pub operations: Vec<Operation>,
    /// The transaction must fail if one of its lists has changed after this revision.
    pub guard: Option<i64>,
    pub start: Duration,
    /// `Duration::MAX` if no response arrived.
    pub end: Duration,
    pub outcome: Outcome,
}

impl Transaction {
    fn appends(&self) -> impl Iterator<Item = (u64, u64)> {
        self.operations
            .iter()
            .filter_map(|operation| match operation {
                Operation::Append(list, element) => Some((*list, *element)),
                Operation::Read(..) => None,
            })
    }

    pub fn has_writes(&self) -> bool {
        self.appends().next().is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Anomaly {
    /// An append was applied twice.
    Duplicate,
    /// A list has an element that no transaction appended to it.
    PhantomElement,
    /// A list has an element of a transaction that failed.
    AbortedRead,
    /// An acknowledged append is missing.
    Lost,
    /// A transaction was partially applied, or its revision is not unique.
    NotAtomic,
    /// A read is not a prefix of the final list.
    IncompatibleOrder,
    /// A read misses an append with an earlier revision, or includes one with a later revision.
    WrongSnapshot,
    /// A transaction was applied although its compare did not hold.
    LostUpdate,
    /// Transaction A is ordered before B, although B completed before A started.
    RealTimeViolation,
}

type CheckResult<T = ()> = Result<T, (Anomaly, String)>;

/// A transaction that took effect, and its revision.
type Committed<'a> = (i64, &'a Transaction);

pub struct History {
    pub transactions: Vec<Transaction>,
    /// The result of a read after all transactions.
    pub lists: Lists,
}

impl History {
    /// Returns the first anomaly, with a description.
    pub fn check(&self) -> CheckResult {
        let mut committed = self.committed()?;
        for &(revision, transaction) in &committed {
            self.check_reads(revision, transaction)?;
        }
        // A read-only transaction comes after the write with the same revision.
        committed.sort_by_key(|(revision, txn)| (*revision, !txn.has_writes(), txn.start));
        check_order(&committed)
    }

    /// Matches the elements of the final lists with their transactions.
    fn committed(&self) -> CheckResult<Vec<Committed<'_>>> {
        let mut revisions = HashMap::new();
        for (&list, elements) in &self.lists {
            for &(revision, element) in elements {
                if revisions.insert((list, element), revision).is_some() {
                    let is_writer = |txn: &&Transaction| txn.appends().any(|(_, e)| e == element);
                    let writer = self.transactions.iter().find(is_writer);
                    return Err((
                        Anomaly::Duplicate,
                        format!("element {element} of {writer:?}"),
                    ));
                }
            }
        }

        let mut committed = Vec::new();
        for transaction in &self.transactions {
            let applied_at: Vec<_> = transaction
                .appends()
                .map(|key| revisions.remove(&key))
                .collect();
            let fail = |anomaly| {
                Err((
                    anomaly,
                    format!("{transaction:?} was applied at revisions {applied_at:?}"),
                ))
            };

            let revision = match (&transaction.outcome, applied_at.iter().flatten().next()) {
                (Outcome::Failed(reason), Some(_)) => {
                    return Err((Anomaly::AbortedRead, format!("{reason}: {transaction:?}")));
                }
                (Outcome::Acknowledged(_), _) if applied_at.contains(&None) => {
                    return fail(Anomaly::Lost);
                }
                (Outcome::Acknowledged(revision), _) | (Outcome::Indeterminate, Some(revision)) => {
                    *revision
                }
                (Outcome::Failed(_) | Outcome::Indeterminate, None) => continue,
            };

            if applied_at
                .iter()
                .any(|applied_at| *applied_at != Some(revision))
            {
                return fail(Anomaly::NotAtomic);
            }
            committed.push((revision, transaction));
        }

        if !revisions.is_empty() {
            return Err((
                Anomaly::PhantomElement,
                format!("elements that no client appended: {revisions:?}"),
            ));
        }
        Ok(committed)
    }

    fn check_reads(&self, revision: i64, transaction: &Transaction) -> CheckResult {
        let snapshot_revision = revision - i64::from(transaction.has_writes());
        let is_acknowledged = matches!(transaction.outcome, Outcome::Acknowledged(_));
        let mut own_appends = HashSet::new();
        for operation in &transaction.operations {
            let list = self
                .lists
                .get(&operation.list())
                .map_or(&[][..], Vec::as_slice);
            let fail = |anomaly| Err((anomaly, format!("{transaction:?}, final list {list:?}")));
            if let Some(guard) = transaction.guard
                && list
                    .iter()
                    .any(|(write_rev, _)| guard < *write_rev && *write_rev <= snapshot_revision)
            {
                return fail(Anomaly::LostUpdate);
            }

            match operation {
                Operation::Append(_, element) => drop(own_appends.insert(element)),
                Operation::Read(_, read) if is_acknowledged => {
                    if !list
                        .iter()
                        .map(|(_, element)| element)
                        .take(read.len())
                        .eq(read)
                    {
                        return fail(Anomaly::IncompatibleOrder);
                    }
                    let visible = list.iter().filter(|(write_rev, element)| {
                        *write_rev <= snapshot_revision || own_appends.contains(element)
                    });
                    if !visible.map(|(_, element)| element).eq(read) {
                        return fail(Anomaly::WrongSnapshot);
                    }
                }
                Operation::Read(..) => {}
            }
        }
        Ok(())
    }
}

/// Checks that each write has a unique revision, and that the order respects real time.
fn check_order(ordered: &[Committed<'_>]) -> CheckResult {
    let Some(mut last_started) = ordered.first() else {
        return Ok(());
    };
    for (previous, next) in ordered.iter().zip(&ordered[1..]) {
        if next.1.has_writes() && next.0 == previous.0 {
            return Err((Anomaly::NotAtomic, format!("{previous:?} and {next:?}")));
        }
        if next.1.end < last_started.1.start {
            return Err((
                Anomaly::RealTimeViolation,
                format!("{last_started:?} comes before {next:?}"),
            ));
        }
        if next.1.start > last_started.1.start {
            last_started = next;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Operation::{Append, Read};
    use super::Outcome::{Acknowledged, Failed, Indeterminate};
    use super::*;

    /// Returns a correct history whose transactions run one after the other.
    fn valid_history() -> History {
        let transactions = [
            (
                vec![Append(0, 1), Read(0, vec![1]), Append(0, 2)],
                Acknowledged(2),
            ),
            (
                vec![Append(0, 3), Read(0, vec![]), Append(1, 4)],
                Indeterminate,
            ),
            (vec![Append(1, 5)], Failed(String::new())),
            (vec![Append(1, 6)], Indeterminate),
            (vec![Read(0, vec![1, 2, 3]), Append(1, 7)], Acknowledged(4)),
            (vec![Read(1, vec![4, 7]), Read(2, vec![])], Acknowledged(4)),
        ];

        let transactions = (0..)
            .zip(transactions)
            .map(|(step, (operations, outcome))| {
                let start = Duration::from_secs(2 * step);
                let end = match outcome {
                    Indeterminate => Duration::MAX,
                    _ => start + Duration::from_secs(1),
                };
                Transaction {
                    operations,
                    guard: (step == 4).then_some(3),
                    start,
                    end,
                    outcome,
                }
            });

        let lists = [(0, vec![(2, 1), (2, 2), (3, 3)]), (1, vec![(3, 4), (4, 7)])];
        History {
            transactions: transactions.collect(),
            lists: lists.into(),
        }
    }

    fn anomaly_after(change: impl FnOnce(&mut History)) -> Option<Anomaly> {
        let mut history = valid_history();
        change(&mut history);
        history.check().err().map(|(anomaly, _)| anomaly)
    }

    fn anomaly_with_final_list(list: &[(i64, u64)]) -> Option<Anomaly> {
        anomaly_after(|history| drop(history.lists.insert(1, list.to_vec())))
    }

    fn anomaly_with_last_read(elements: &[u64], revision: i64) -> Option<Anomaly> {
        anomaly_after(|history| {
            history.transactions[5].operations = vec![Read(1, elements.to_vec())];
            history.transactions[5].outcome = Acknowledged(revision);
        })
    }

    #[test]
    fn accepts_a_correct_history() {
        assert_eq!(valid_history().check(), Ok(()));
        // An indeterminate write may be applied after later ones.
        assert_eq!(anomaly_with_final_list(&[(3, 4), (4, 7), (5, 6)]), None);
    }

    #[test]
    fn rejects_wrong_final_lists() {
        assert_eq!(
            anomaly_with_final_list(&[(3, 4), (4, 7), (5, 7)]),
            Some(Anomaly::Duplicate)
        );
        assert_eq!(
            anomaly_with_final_list(&[(3, 4), (4, 7), (5, 8)]),
            Some(Anomaly::PhantomElement)
        );
        assert_eq!(
            anomaly_with_final_list(&[(3, 4), (4, 7), (5, 5)]),
            Some(Anomaly::AbortedRead)
        );
        assert_eq!(anomaly_with_final_list(&[(3, 4)]), Some(Anomaly::Lost));
        assert_eq!(anomaly_with_final_list(&[(4, 7)]), Some(Anomaly::NotAtomic));
        assert_eq!(
            anomaly_with_final_list(&[(3, 4), (5, 7)]),
            Some(Anomaly::NotAtomic)
        );
    }

    #[test]
    fn rejects_two_writes_with_one_revision() {
        let anomaly = anomaly_after(|history| {
            history.transactions[3].operations = vec![Append(3, 6)];
            history.lists.insert(3, vec![(3, 6)]);
        });
        assert_eq!(anomaly, Some(Anomaly::NotAtomic));
    }

    #[test]
    fn rejects_wrong_reads() {
        for read in [&[7, 4][..], &[4, 4, 7], &[4, 5], &[4, 7, 6]] {
            assert_eq!(
                anomaly_with_last_read(read, 4),
                Some(Anomaly::IncompatibleOrder),
                "{read:?}"
            );
        }
        assert_eq!(
            anomaly_with_last_read(&[4], 4),
            Some(Anomaly::WrongSnapshot)
        );
        assert_eq!(
            anomaly_with_last_read(&[4, 7], 3),
            Some(Anomaly::WrongSnapshot)
        );
        let misses_own_append =
            anomaly_after(|history| history.transactions[0].operations[1] = Read(0, vec![]));
        assert_eq!(misses_own_append, Some(Anomaly::WrongSnapshot));
    }

    #[test]
    fn rejects_a_compare_that_did_not_hold() {
        let anomaly = anomaly_after(|history| history.transactions[4].guard = Some(2));
        assert_eq!(anomaly, Some(Anomaly::LostUpdate));
    }

    #[test]
    fn rejects_a_real_time_violation() {
        let stale_read = anomaly_with_last_read(&[4], 3);
        assert_eq!(stale_read, Some(Anomaly::RealTimeViolation));
        let applied_before_its_start =
            anomaly_after(|history| history.transactions[1].start = Duration::from_secs(100));
        assert_eq!(applied_before_its_start, Some(Anomaly::RealTimeViolation));
    }
}
