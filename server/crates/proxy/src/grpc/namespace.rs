//! `--namespace`: a key prefix that is invisible to clients.
//!
//! As in clientv3's `namespace` package, it applies to key-value calls, watches and the keys of
//! leases, but not to locks, elections, permissions or cluster operations.

use bytes::Bytes;
use metastore_proto::EncodedKeyValue;
use metastore_proto::error_text::EtcdError;
use metastore_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op, response_op,
};
use metastore_proto::mvccpb::Event;
use metastore_revision_model::prefix_end;

const UNBOUNDED_END: &[u8] = b"\0";

/// The key prefix, which may be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace(Bytes);

impl Namespace {
    /// Creates a namespace with this prefix.
    pub fn new(prefix: &str) -> Self {
        Self(Bytes::copy_from_slice(prefix.as_bytes()))
    }

    /// Whether keys pass through unchanged.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Prefixes a key.
    pub fn key(&self, key: &[u8]) -> Bytes {
        [&self.0[..], key].concat().into()
    }

    /// Prefixes a range end. An unbounded range ends where the namespace does.
    pub fn range_end(&self, range_end: &[u8]) -> Bytes {
        match range_end {
            [] => Bytes::new(),
            UNBOUNDED_END => prefix_end(&self.0),
            end => self.key(end),
        }
    }

    /// Strips the prefix, or returns `None` if the key is outside the namespace.
    pub fn strip<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        key.strip_prefix(&self.0[..])
    }

    /// Prefixes the request's range. Fails with `EmptyKey` if its key is empty.
    pub fn prefix_range(&self, request: &mut RangeRequest) -> Result<(), EtcdError> {
        self.prefix_interval(&mut request.key, &mut request.range_end)
    }

    /// Prefixes the request's key. Fails with `EmptyKey` if it is empty.
    pub fn prefix_put(&self, request: &mut PutRequest) -> Result<(), EtcdError> {
        self.prefix_interval(&mut request.key, &mut Bytes::new())
    }

    /// Prefixes the request's range. Fails with `EmptyKey` if its key is empty.
    pub fn prefix_delete_range(&self, request: &mut DeleteRangeRequest) -> Result<(), EtcdError> {
        self.prefix_interval(&mut request.key, &mut request.range_end)
    }

    fn prefix_interval(&self, key: &mut Bytes, range_end: &mut Bytes) -> Result<(), EtcdError> {
        if key.is_empty() {
            return Err(EtcdError::EmptyKey);
        }
        *key = self.key(key);
        *range_end = self.range_end(range_end);
        Ok(())
    }

    /// Prefixes all keys of a transaction. Fails with `EmptyKey` if a key is empty, because the
    /// cluster could not detect an empty key once it has the prefix.
    pub fn prefix_txn(&self, request: &mut TxnRequest) -> Result<(), EtcdError> {
        for Compare { key, range_end, .. } in &mut request.compare {
            self.prefix_interval(key, range_end)?;
        }
        for operation in request.success.iter_mut().chain(&mut request.failure) {
            self.prefix_operation(operation)?;
        }
        Ok(())
    }

    fn prefix_operation(&self, operation: &mut RequestOp) -> Result<(), EtcdError> {
        use request_op::Request;
        match &mut operation.request {
            Some(Request::RequestRange(range)) => self.prefix_range(range),
            Some(Request::RequestPut(put)) => self.prefix_put(put),
            Some(Request::RequestDeleteRange(delete)) => self.prefix_delete_range(delete),
            Some(Request::RequestTxn(txn)) => self.prefix_txn(txn),
            // Leave an empty operation for the cluster to reject.
            None => Ok(()),
        }
    }

    /// Strips the prefix from the returned keys.
    pub fn strip_range(&self, response: &mut RangeResponse) {
        for pair in &mut response.kvs {
            self.strip_pair(pair);
        }
    }

    /// Strips the prefix from the key in `prev_kv`.
    pub fn strip_put(&self, response: &mut PutResponse) {
        if let Some(pair) = &mut response.prev_kv {
            self.strip_pair(pair);
        }
    }

    /// Strips the prefix from the keys in `prev_kvs`.
    pub fn strip_delete_range(&self, response: &mut DeleteRangeResponse) {
        for pair in &mut response.prev_kvs {
            self.strip_pair(pair);
        }
    }

    /// Strips the prefix from all nested responses.
    pub fn strip_txn(&self, response: &mut TxnResponse) {
        use response_op::Response;
        for operation in &mut response.responses {
            match &mut operation.response {
                Some(Response::ResponseRange(range)) => self.strip_range(range),
                Some(Response::ResponsePut(put)) => self.strip_put(put),
                Some(Response::ResponseDeleteRange(delete)) => self.strip_delete_range(delete),
                Some(Response::ResponseTxn(txn)) => self.strip_txn(txn),
                None => {}
            }
        }
    }

    /// Strips the prefix from an event's keys.
    pub fn strip_event(&self, event: &mut Event) {
        for pair in [&mut event.kv, &mut event.prev_kv].into_iter().flatten() {
            self.strip_pair(pair);
        }
    }

    /// Strips the prefix from a key-value pair. Skips a pair that is malformed or outside the
    /// namespace.
    fn strip_pair(&self, pair: &mut EncodedKeyValue) {
        let Ok(mut fields) = pair.decode() else {
            return;
        };
        let Some(key) = self.strip(&fields.key) else {
            return;
        };
        fields.key = fields.key.slice_ref(key);
        *pair = EncodedKeyValue::from(&fields);
    }
}

#[cfg(test)]
mod tests {
    use metastore_proto::KeyValue;

    use super::*;

    #[test]
    fn a_range_stays_inside_the_namespace() {
        for (prefix, range_end, expected) in [
            (&b"ns/"[..], &b""[..], &b""[..]),
            (b"ns/", b"b", b"ns/b"),
            (b"ns/", b"\0", b"ns0"),
            (b"a\xff\xff", b"\0", b"b"),
            (b"\xff\xff", b"\0", b"\0"),
        ] {
            let namespace = Namespace(Bytes::from_static(prefix));
            assert_eq!(namespace.range_end(range_end), expected, "{prefix:?}");
        }
    }

    #[test]
    fn transactions_are_prefixed_at_every_depth() {
        let namespace = Namespace::new("ns/");
        let put = |key: &'static str| RequestOp {
            request: Some(request_op::Request::RequestPut(PutRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let nested = TxnRequest {
            failure: vec![put("b")],
            ..Default::default()
        };
        let mut request = TxnRequest {
            compare: vec![Compare {
                key: "a".into(),
                range_end: "\0".into(),
                ..Default::default()
            }],
            success: vec![RequestOp {
                request: Some(request_op::Request::RequestTxn(nested)),
            }],
            failure: Vec::new(),
        };

        namespace.prefix_txn(&mut request).expect("no key is empty");

        assert_eq!(request.compare[0].key, "ns/a");
        assert_eq!(request.compare[0].range_end, "ns0");
        let Some(request_op::Request::RequestTxn(nested)) = &request.success[0].request else {
            panic!("expected a nested transaction");
        };
        assert_eq!(nested.failure[0], put("ns/b"));

        assert_eq!(
            namespace.prefix_put(&mut PutRequest::default()),
            Err(EtcdError::EmptyKey)
        );
    }

    #[test]
    fn the_prefix_is_stripped_from_events() {
        let namespace = Namespace::new("ns/");
        let fields = |key: &'static str| KeyValue {
            key: key.into(),
            value: "v".into(),
            mod_revision: 7,
            ..Default::default()
        };
        let mut event = Event {
            r#type: 0,
            kv: Some(EncodedKeyValue::from(&fields("ns/a"))),
            prev_kv: Some(EncodedKeyValue::from(&fields("ns/a"))),
        };
        namespace.strip_event(&mut event);
        for pair in [event.kv, event.prev_kv] {
            assert_eq!(pair.expect("a pair").decode(), Ok(fields("a")));
        }
    }
}
