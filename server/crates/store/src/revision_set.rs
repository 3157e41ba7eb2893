//! A set of revisions that takes eight bytes for each, so that ten million fit in 80 MB. A
//! `HashSet` would need five times as much while it grows.

use metastore_revision_model::Revision;

/// How many bits of a packed revision hold the sub revision.
const SUB_BITS: u32 = 20;

/// Collects the revisions of a [`RevisionSet`], in any order.
#[derive(Default)]
pub(crate) struct RevisionList {
    packed: Vec<u64>,
    /// The rare revisions that [`pack`] cannot represent.
    unpacked: Vec<Revision>,
}

impl RevisionList {
    pub fn push(&mut self, revision: Revision) {
        match pack(revision) {
            Some(packed) => self.packed.push(packed),
            None => self.unpacked.push(revision),
        }
    }

    pub fn into_set(mut self) -> RevisionSet {
        self.packed.sort_unstable();
        self.unpacked.sort_unstable();
        RevisionSet(self)
    }
}

/// A sorted [`RevisionList`].
#[derive(Default)]
pub(crate) struct RevisionSet(RevisionList);

impl RevisionSet {
    pub fn contains(&self, revision: Revision) -> bool {
        match pack(revision) {
            Some(packed) => self.0.packed.binary_search(&packed).is_ok(),
            None => self.0.unpacked.binary_search(&revision).is_ok(),
        }
    }
}

/// Returns `None` if a part of the revision does not fit in its bits.
fn pack(revision: Revision) -> Option<u64> {
    let main = u64::try_from(revision.main).ok()?;
    let sub = u64::try_from(revision.sub).ok()?;
    let fits = main < 1 << (u64::BITS - SUB_BITS) && sub < 1 << SUB_BITS;
    fits.then_some((main << SUB_BITS) | sub)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_at_the_limits_of_packing_stay_distinct() {
        let parts = [
            i64::MAX,
            1 << 44,
            (1 << 44) - 1,
            1 << 20,
            (1 << 20) - 1,
            2,
            1,
            0,
        ];
        let revisions: Vec<_> = parts
            .iter()
            .flat_map(|main| parts.map(|sub| Revision::new(*main, sub)))
            .collect();

        for missing in &revisions {
            let mut list = RevisionList::default();
            for revision in revisions.iter().filter(|revision| *revision != missing) {
                list.push(*revision);
            }

            let set = list.into_set();
            for revision in &revisions {
                assert_eq!(set.contains(*revision), revision != missing, "{revision}");
            }
        }
    }
}
