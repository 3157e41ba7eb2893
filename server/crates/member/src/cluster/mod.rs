//! Cluster membership: the replicated member list, membership changes and the cluster version.

pub mod changes;
pub mod member_list;
pub mod versions;

pub use self::member_list::SharedMemberList;
