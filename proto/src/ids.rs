//! Newtypes for Raft terms, log indexes, member ids and lease ids. Wire and disk formats use plain
//! integers.

use std::fmt;

macro_rules! newtype {
    ($name:ident($integer:ty), $doc:literal) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $integer);

        newtype!($name: Debug, Display);
    };
    // Formats like the integer.
    ($name:ident: $($format:ident),*) => {$(
        impl fmt::$format for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::$format::fmt(&self.0, formatter)
            }
        }
    )*};
}

newtype!(Term(u64), "A Raft term of this cluster.");
newtype!(
    LogIndex(u64),
    "The index of a Raft log entry. Indexes start at 0 here, but at 1 in etcd's API."
);
newtype!(
    MemberId(u64),
    "The id of a cluster member. etcd prints it in hexadecimal: use `{:x}`."
);
newtype!(MemberId: LowerHex);
newtype!(LeaseId(i64), "The id of a lease.");

impl crate::internal::MemberRecord {
    /// The member's id.
    pub const fn id(&self) -> MemberId {
        MemberId(self.id)
    }
}
