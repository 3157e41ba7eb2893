//! Decides whether a member that is not mirroring may listen on an address that it would otherwise
//! take over from etcd.
//!
//! That the address is free proves nothing, because etcd may merely not have started yet. And the
//! member's data directory may be left over from a trial or a rehearsal.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::listeners::ClientSocket;

const SOURCE_FILE_NAME: &str = "mirrored-endpoints";

/// How this cluster relates to the one at `--mirror-endpoints`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// This cluster has never mirrored any other.
    NeverMirrored,
    /// That cluster still has the fence of our cutover.
    Successor,
    /// This cluster has cut over, but that cluster does not have its fence. Or it does not respond,
    /// and this member has mirrored other endpoints.
    Unrelated,
    /// This cluster has cut over, and that cluster does not respond.
    Unknown,
}

/// What earlier starts have learned about an address. The files are in the member's directory, so
/// that they disappear with its data.
pub struct AddressClaim {
    /// Exists if this member was the last to listen on the address.
    owned: PathBuf,
    /// Exists if the address may belong to an etcd whose data this cluster does not continue.
    foreign: PathBuf,
    /// See [`record_source`].
    source: PathBuf,
}

impl AddressClaim {
    /// The claim on the address of `socket`.
    pub fn new(member_directory: &Path, socket: &ClientSocket) -> Self {
        let address = socket.address().replace('/', "_");
        Self {
            owned: member_directory.join(format!("owns-{address}")),
            foreign: member_directory.join(format!("avoids-{address}")),
            source: member_directory.join(SOURCE_FILE_NAME),
        }
    }

    /// Records that the member listens on the address. It then keeps the address when it gets
    /// `--mirror-endpoints` in the first step of a rollback.
    ///
    /// # Errors
    /// An I/O error if the file cannot be written.
    pub fn record_ownership(&self) -> io::Result<()> {
        set_flag(&self.owned, true)
    }

    /// Whether this member was the last to listen on the address. If so, it may have the address
    /// whatever its [`Lineage`].
    ///
    /// # Errors
    /// An I/O error if the member's directory cannot be read.
    pub fn is_owned(&self) -> io::Result<bool> {
        self.owned.try_exists()
    }

    /// Whether this member is known to have mirrored a source that had none of these endpoints.
    pub fn has_mirrored_other_than(&self, endpoints: &[String]) -> bool {
        let recorded = fs::read_to_string(&self.source).unwrap_or_default();
        let is_recorded = |endpoint: &String| recorded.lines().any(|line| line == endpoint);
        !recorded.is_empty() && !endpoints.iter().any(is_recorded)
    }

    /// Calls `bind` if the member may have the address. Returns whether it has it now.
    ///
    /// # Errors
    /// The error of `bind`, or an I/O error if a file cannot be written.
    pub fn try_take(
        &self,
        lineage: Lineage,
        bind: impl FnOnce() -> io::Result<bool>,
    ) -> io::Result<bool> {
        if matches!(lineage, Lineage::Successor | Lineage::Unrelated) {
            set_flag(&self.foreign, lineage == Lineage::Unrelated)?;
        }
        let is_heir = lineage != Lineage::NeverMirrored && !self.foreign.try_exists()?;
        if !is_heir && !self.is_owned()? {
            return Ok(false);
        }

        let is_bound = bind()?;
        set_flag(&self.owned, is_bound)?;
        if !is_bound && lineage != Lineage::Successor {
            set_flag(&self.foreign, true)?;
        }
        Ok(is_bound)
    }
}

/// Records the endpoints that the member is mirroring. They expose the data of a rehearsal even
/// while the real etcd is down.
///
/// # Errors
/// An I/O error if the file cannot be written.
pub fn record_source(member_directory: &Path, endpoints: &[String]) -> io::Result<()> {
    let path = member_directory.join(SOURCE_FILE_NAME);
    let mut file = fs::File::create(&path)?;
    file.write_all(endpoints.join("\n").as_bytes())?;
    file.sync_all()?;
    metastore_disk::sync_parent(&path)
}

/// Creates or removes an empty file.
fn set_flag(path: &Path, is_set: bool) -> io::Result<()> {
    match (path.try_exists()?, is_set) {
        (false, true) => fs::File::create(path)?.sync_all()?,
        (true, false) => fs::remove_file(path)?,
        _ => return Ok(()),
    }
    metastore_disk::sync_parent(path)
}

#[cfg(test)]
mod tests {
    use super::Lineage::*;
    use super::*;

    #[test]
    fn a_free_address_is_taken_only_with_the_data_of_its_owner() {
        const FREE: bool = true;
        const IN_USE: bool = false;
        type Start = (Lineage, bool);
        // Whether the member has had the address, what its starts find, and the last result.
        let cases: [(bool, &[Start], bool); _] = [
            (false, &[(NeverMirrored, FREE)], false),
            (true, &[(NeverMirrored, FREE)], true),
            (
                true,
                &[(NeverMirrored, IN_USE), (NeverMirrored, FREE)],
                false,
            ),
            (false, &[(Successor, IN_USE), (Unknown, FREE)], true),
            (false, &[(Unrelated, FREE)], false),
            (false, &[(Unrelated, IN_USE), (Unknown, FREE)], false),
            (false, &[(Unknown, IN_USE), (Unknown, FREE)], false),
            (false, &[(Unknown, IN_USE), (Successor, FREE)], true),
            // A member joins after the cutover, and a rollback begins later.
            (false, &[(Unknown, FREE), (Unrelated, FREE)], true),
        ];

        for (was_owned, starts, expected) in cases {
            let directory = tempfile::tempdir().unwrap();
            let claim = AddressClaim {
                owned: directory.path().join("owned"),
                foreign: directory.path().join("foreign"),
                source: directory.path().join(SOURCE_FILE_NAME),
            };
            if was_owned {
                claim.record_ownership().unwrap();
            }
            let mut is_taken = false;
            for &(lineage, is_free) in starts {
                is_taken = claim.try_take(lineage, || Ok(is_free)).unwrap();
            }
            assert_eq!(is_taken, expected, "{was_owned} {starts:?}");
        }
    }
}
