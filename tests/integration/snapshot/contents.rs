//! Test data with the edge cases that a backup could get wrong.

use bytes::Bytes;
use metastore_proto::etcdserverpb as pb;
use metastore_tests::Client;

use crate::support::{compact, delete, grant};

/// Enough for a two-level B+tree.
const PUTS: u32 = 300;
/// Larger than a bbolt page.
const LARGE_VALUE_BYTES: usize = 300_000;

async fn put(client: &Client, key: String, value: Bytes, lease: i64) {
    let request = pb::PutRequest {
        key: key.into(),
        value,
        lease,
        ..Default::default()
    };
    client.kv.clone().put(request).await.unwrap();
}

/// Writes, overwrites, deletes, attaches leases and compacts, with history before and after the
/// compact revision.
pub async fn fill(client: &Client) {
    grant(client, 7, 3600).await;
    grant(client, i64::MAX, 7200).await;
    for number in 0..PUTS {
        let value = Bytes::from(vec![b'v'; number as usize * 7 % 500]);
        put(client, format!("key/{:03}", number % 200), value, 0).await;
    }
    put(
        client,
        "large".into(),
        vec![b'x'; LARGE_VALUE_BYTES].into(),
        0,
    )
    .await;
    put(client, "leased/a".into(), "1".into(), 7).await;
    put(client, "leased/b".into(), "2".into(), 7).await;
    put(client, "leased/c".into(), "3".into(), i64::MAX).await;
    put(client, "leased/b".into(), "moved".into(), 0).await;
    delete(client, "key/010", "key/020").await;
    put(client, "key/015".into(), "again".into(), 0).await;
    let before_delete = client.put("marker", "").await.unwrap();
    delete(client, "key/050", "").await;
    // Leave a tombstone at exactly the compact revision.
    compact(client, before_delete + 1).await;
    delete(client, "key/060", "key/070").await;
    put(client, "key/065".into(), "after the compaction".into(), 0).await;
    put(client, "large".into(), "small".into(), i64::MAX).await;
}
