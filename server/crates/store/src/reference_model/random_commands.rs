//! Generates random commands and reads that hit edge cases.

use bytes::Bytes;
use metastore_proto::etcdserverpb::compare::TargetUnion;
use metastore_proto::etcdserverpb::request_op::Request as OpRequest;
use metastore_proto::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseCheckpoint, LeaseCheckpointRequest,
    LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use metastore_proto::internal::command::Request;
use metastore_proto::internal::{Command, LeaseRevokeCommand};

use crate::validate;

const TXN_OPS_MAX: usize = 128;

/// The distribution of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyDistribution {
    /// A few dozen keys, so that commands collide.
    Narrow,
    /// Thousands of keys, so that blocks of the count index are split and merged.
    Wide,
}

/// A deterministic generator of commands and reads.
pub struct RandomCommands {
    state: u64,
    distribution: KeyDistribution,
}

impl RandomCommands {
    /// Creates a generator from `seed`.
    pub fn new(seed: u64, distribution: KeyDistribution) -> Self {
        Self {
            state: seed,
            distribution,
        }
    }

    /// A number below `bound`, which must not be 0. Uses SplitMix64, which is good enough to find
    /// bugs.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// True with a probability of 1 in `times`.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    fn choose<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize]
    }

    /// A valid command. Compactions and reads target revisions near `revision`, the current one.
    pub fn command(&mut self, revision: i64) -> Command {
        let request = loop {
            let request = self.request(revision);
            let valid = match &request {
                Request::Put(put) => validate::put(put).is_ok(),
                Request::Txn(txn) => validate::txn(txn, TXN_OPS_MAX).is_ok(),
                _ => true,
            };
            if valid {
                break request;
            }
        };
        Command {
            request: Some(request),
            ..Command::default()
        }
    }

    fn request(&mut self, revision: i64) -> Request {
        let kind = self.below(100);
        match (self.distribution, kind) {
            (KeyDistribution::Wide, 0..40) => return Request::Txn(self.bulk_put()),
            (KeyDistribution::Wide, 40..50) => return Request::DeleteRange(self.delete()),
            _ => {}
        }

        match kind {
            0..35 => Request::Put(self.put()),
            35..52 => Request::DeleteRange(self.delete()),
            52..84 => Request::Txn(self.txn(revision, 2)),
            84..88 => Request::Compaction(CompactionRequest {
                revision: self.revision_near(revision),
                physical: false,
            }),
            88..94 => Request::LeaseGrant(LeaseGrantRequest {
                ttl: 1 + self.below(100) as i64,
                id: self.lease_id(),
            }),
            94..98 => Request::LeaseRevoke(LeaseRevokeCommand {
                id: self.lease_id(),
                expired_in_term: self.choose(&[0, 0, 7, 8]),
            }),
            _ => Request::LeaseCheckpoint(LeaseCheckpointRequest {
                checkpoints: vec![LeaseCheckpoint {
                    id: self.lease_id(),
                    remaining_ttl: self.below(100) as i64,
                }],
            }),
        }
    }

    /// A transaction that puts many adjacent keys.
    fn bulk_put(&mut self) -> TxnRequest {
        let first = self.below(4000);
        let count = 1 + self.below(TXN_OPS_MAX as u64);
        let success = (first..first + count)
            .map(|number| RequestOp {
                request: Some(OpRequest::RequestPut(PutRequest {
                    key: wide_key(number),
                    value: self.value(),
                    ..PutRequest::default()
                })),
            })
            .collect();
        TxnRequest {
            success,
            ..TxnRequest::default()
        }
    }

    fn put(&mut self) -> PutRequest {
        let mut put = PutRequest {
            key: self.key(),
            value: self.value(),
            lease: 0,
            prev_kv: self.one_in(3),
            ignore_value: self.one_in(8),
            ignore_lease: self.one_in(8),
        };
        if put.ignore_value {
            put.value = Bytes::new();
        }
        if !put.ignore_lease && self.one_in(3) {
            put.lease = self.lease_id();
        }
        put
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        let (key, mut range_end) = self.range();
        // Deleting everything too often would leave nothing to test with.
        if range_end[..] == *b"\0" && !self.one_in(6) {
            range_end = Bytes::new();
        }
        DeleteRangeRequest {
            key,
            range_end,
            prev_kv: self.one_in(2),
        }
    }

    fn txn(&mut self, revision: i64, depth: u64) -> TxnRequest {
        let ops = |random: &mut Self| {
            let count = random.below(5);
            (0..count)
                .map(|_| random.op(revision, depth))
                .collect::<Vec<_>>()
        };
        let compares = self.below(3);
        TxnRequest {
            compare: (0..compares).map(|_| self.compare(revision)).collect(),
            success: ops(self),
            failure: ops(self),
        }
    }

    fn op(&mut self, revision: i64, depth: u64) -> RequestOp {
        let request = match self.below(10) {
            0..3 => OpRequest::RequestRange(self.range_request(revision)),
            3..7 => OpRequest::RequestPut(self.put()),
            7 if depth > 0 => OpRequest::RequestTxn(self.txn(revision, depth - 1)),
            _ => OpRequest::RequestDeleteRange(self.delete()),
        };
        RequestOp {
            request: Some(request),
        }
    }

    fn compare(&mut self, revision: i64) -> Compare {
        let (key, range_end) = if self.one_in(4) {
            self.range()
        } else {
            (self.key(), Bytes::new())
        };
        let recent_revision = revision - self.below(20) as i64;
        let (target, union) = match self.below(5) {
            0 => (0, TargetUnion::Version(self.below(4) as i64)),
            1 => (
                1,
                TargetUnion::CreateRevision(self.choose(&[0, recent_revision])),
            ),
            2 => (
                2,
                TargetUnion::ModRevision(self.choose(&[0, recent_revision])),
            ),
            3 => (3, TargetUnion::Value(self.value())),
            _ => (4, TargetUnion::Lease(self.choose(&[0, 1, 2]))),
        };
        let kind = self.below(40);
        Compare {
            // Occasionally use an unknown enum value, or a target without its field.
            result: if kind == 0 { 9 } else { self.below(4) as i32 },
            target: if kind == 1 { 9 } else { target },
            key,
            range_end,
            target_union: if kind == 2 { None } else { Some(union) },
        }
    }

    /// A Range with random options. `revision` is the current revision.
    pub fn range_request(&mut self, revision: i64) -> RangeRequest {
        let (key, range_end) = self.range();
        let mut request = RangeRequest {
            key,
            range_end,
            ..RangeRequest::default()
        };

        if self.one_in(2) {
            request.limit = match self.distribution {
                KeyDistribution::Narrow => self.below(8) as i64 - 1,
                KeyDistribution::Wide => self.below(2000) as i64,
            };
        }
        if self.one_in(3) {
            request.revision = self.revision_near(revision);
        }
        if self.one_in(2) {
            request.sort_order = self.below(3) as i32;
            request.sort_target = self.below(5) as i32;
        }

        request.keys_only = self.one_in(4);
        request.count_only = self.one_in(6);
        if self.one_in(4) {
            for filter in [
                &mut request.min_mod_revision,
                &mut request.max_mod_revision,
                &mut request.min_create_revision,
                &mut request.max_create_revision,
            ] {
                if self.one_in(3) {
                    *filter = revision - self.below(30) as i64;
                }
            }
        }
        request
    }

    /// A revision that is usually near the current one, but sometimes in the future, far in the
    /// past, or negative.
    pub fn revision_near(&mut self, revision: i64) -> i64 {
        match self.below(12) {
            0 => revision + 1 + self.below(2) as i64,
            1 => -(self.below(3) as i64),
            2 => self.below(revision as u64 + 1) as i64,
            3..6 => revision,
            _ => (revision - self.below(25) as i64).max(0),
        }
    }

    /// A random `key` and `range_end`: a single key, or an empty, bounded or unbounded range.
    pub fn range(&mut self) -> (Bytes, Bytes) {
        let key = self.key();
        match self.below(12) {
            0 => (key, Bytes::from_static(b"\0")),
            1 => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
            2..5 => (key, Bytes::new()),
            5 => (key.clone(), key),
            _ => {
                let end = self.key();
                // Usually put the bounds in order.
                if key > end && !self.one_in(8) {
                    (end, key)
                } else {
                    (key, end)
                }
            }
        }
    }

    /// A random key.
    pub fn key(&mut self) -> Bytes {
        match self.distribution {
            KeyDistribution::Wide => {
                let number = self.below(4200);
                wide_key(number)
            }
            KeyDistribution::Narrow => {
                let length = 1 + self.below(3);
                let mut key: Vec<_> = (0..length)
                    .map(|_| self.choose(&[0u8, b'a', b'b', b'c', 0xff]))
                    .collect();

                // Some keys have about the length at which the history index shortens them.
                if key[0] == b'c' {
                    key.splice(..0, [b'c'; 255]);
                }
                key.into()
            }
        }
    }

    fn value(&mut self) -> Bytes {
        match self.below(12) {
            0 => Bytes::new(),
            // Too large for an engine to inline in its `latest` table.
            1 => vec![self.below(256) as u8; 1500].into(),
            _ => vec![b'0' + self.below(4) as u8; self.below(4) as usize].into(),
        }
    }

    /// A lease id from a small fixed set.
    pub fn lease_id(&mut self) -> i64 {
        self.choose(&[1, 2, 3, -4, i64::MAX])
    }
}

pub(super) fn wide_key(number: u64) -> Bytes {
    format!("key-{number:06}").into()
}
