//! Member and cluster IDs, computed as in etcd's `computeMemberID` and `RaftCluster.genID`.
//!
//! All members of a new cluster derive the same IDs from the same flags, so no coordination is
//! needed. We use etcd's algorithm because tools and snapshot restores compute the IDs too.

use metastore_proto::MemberId;
use sha1::{Digest, Sha1};

/// The ID of an initial member: a hash of its sorted peer URLs and `--initial-cluster-token`.
#[must_use]
pub fn member_id<U: ToString>(peer_urls: &[U], token: &str) -> MemberId {
    let urls: Vec<_> = peer_urls.iter().map(ToString::to_string).collect();
    hash_member_id(&urls, token, None)
}

/// The ID of a member added to a running cluster.
///
/// The timestamp gives a host a new ID when it is removed and added again. IDs are never reused.
#[must_use]
pub fn added_member_id(peer_urls: &[String], token: &str, unix_seconds: i64) -> MemberId {
    hash_member_id(peer_urls, token, Some(unix_seconds))
}

fn hash_member_id(peer_urls: &[String], token: &str, unix_seconds: Option<i64>) -> MemberId {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut hash = Sha1::new();
    for url in urls {
        hash.update(url.as_bytes());
    }
    hash.update(token.as_bytes());
    if let Some(seconds) = unix_seconds {
        hash.update(seconds.to_string().as_bytes());
    }
    MemberId(first_eight_bytes(&hash.finalize()))
}

/// The cluster ID: a hash of the sorted IDs of the initial members.
#[must_use]
pub fn cluster_id(member_ids: impl IntoIterator<Item = MemberId>) -> u64 {
    let mut ids: Vec<MemberId> = member_ids.into_iter().collect();
    ids.sort_unstable();
    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.0.to_be_bytes());
    }
    first_eight_bytes(&hash.finalize())
}

fn first_eight_bytes(hash: &[u8]) -> u64 {
    u64::from_be_bytes(hash[..8].try_into().expect("a SHA-1 has twenty bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(text: &str) -> Vec<&str> {
        text.split(',').collect()
    }

    #[test]
    fn ids_match_etcd() {
        // The IDs that etcd reports with default flags.
        let id = member_id(&urls("http://localhost:2380"), "etcd-cluster");
        assert_eq!(format!("{id:x}"), "8e9e05c52164694d");
        assert_eq!(format!("{:x}", cluster_id([id])), "cdf818194e3a8c32");
    }

    #[test]
    fn the_order_of_urls_and_members_does_not_matter() {
        assert_eq!(
            member_id(&urls("http://a:1,http://b:1"), "t"),
            member_id(&urls("http://b:1,http://a:1"), "t")
        );
        assert_eq!(
            cluster_id([1, 2, 3].map(MemberId)),
            cluster_id([3, 2, 1].map(MemberId))
        );
    }

    #[test]
    fn a_re_added_member_gets_a_new_id() {
        let url = ["http://localhost:2380".to_owned()];
        let first = added_member_id(&url, "etcd-cluster", 1_700_000_000);
        assert_ne!(first, added_member_id(&url, "etcd-cluster", 1_700_000_001));
        assert_ne!(
            first,
            member_id(&urls("http://localhost:2380"), "etcd-cluster")
        );
    }
}
