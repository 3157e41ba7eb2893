//! Keys, a transaction, a lock under a lease, and a watch that survives a compaction, with the
//! `etcd-client` crate.
//!
//! Connects to a member on port 2379 (`make run`), or to `ETCDCTL_ENDPOINTS`.

use etcd_client::{
    Client, Compare, CompareOp, DeleteOptions, Error, EventType, GetOptions, LockOptions, Txn,
    TxnOp, WatchOptions,
};

const PREFIX: &str = "examples/rust/";

#[tokio::main]
async fn main() -> Result<(), Error> {
    let endpoint = std::env::var("ETCDCTL_ENDPOINTS");
    let endpoint = endpoint.unwrap_or_else(|_| "http://127.0.0.1:2379".to_owned());
    let mut client = Client::connect([endpoint], None).await?;
    let options = DeleteOptions::new().with_prefix();
    client.delete(PREFIX, Some(options)).await?;

    println!("== put and get a key");
    let colour = format!("{PREFIX}colour");
    client.put(colour.as_str(), "blue", None).await?;
    let response = client.get(colour.as_str(), None).await?;
    let pair = response.kvs().first().expect("the key was just written");
    println!("{} = {}", pair.key_str()?, pair.value_str()?);

    println!("== compare-and-swap");
    let unchanged = Compare::mod_revision(colour.as_str(), CompareOp::Equal, pair.mod_revision());
    let compare_and_swap =
        Txn::new()
            .when([unchanged])
            .and_then([TxnOp::put(colour.as_str(), "green", None)]);
    assert!(client.txn(compare_and_swap.clone()).await?.succeeded());
    // The second attempt fails, because the first one changed the key.
    assert!(!client.txn(compare_and_swap).await?.succeeded());

    println!("== one process at a time holds a lock, and loses it when its lease expires");
    let lease = client.lease_grant(30, None).await?.id();
    let lock_options = LockOptions::new().with_lease(lease);
    let lock = client
        .lock(format!("{PREFIX}lock"), Some(lock_options))
        .await?;
    println!("locked");
    client.unlock(lock.key()).await?;
    client.lease_revoke(lease).await?;

    println!("== watch from the first revision, which may have been compacted");
    client.put(colour.as_str(), "white", None).await?;
    let Some(compact_revision) = watch_from(&mut client, 1).await? else {
        return Ok(());
    };

    // List the keys again, and resume from there.
    println!("compacted up to {compact_revision}");
    let options = GetOptions::new().with_prefix();
    let list = client.get(PREFIX, Some(options)).await?;
    for pair in list.kvs() {
        println!("now {} = {}", pair.key_str()?, pair.value_str()?);
    }
    let list_revision = list.header().expect("missing header").revision();
    // The resumed watch must receive this write.
    client.put(colour.as_str(), "white", None).await?;
    assert_eq!(watch_from(&mut client, list_revision + 1).await?, None);
    Ok(())
}

/// Prints events starting at `revision` until a key is set to `white`. Returns the compact revision
/// if `revision` has been compacted.
async fn watch_from(client: &mut Client, revision: i64) -> Result<Option<i64>, Error> {
    let options = WatchOptions::new()
        .with_prefix()
        .with_start_revision(revision);
    let mut events = client.watch(PREFIX, Some(options)).await?;
    while let Some(response) = events.message().await? {
        if response.compact_revision() > 0 {
            return Ok(Some(response.compact_revision()));
        }
        for event in response.events() {
            let pair = event.kv().expect("missing key-value pair");
            println!("{:?} {}", event.event_type(), pair.value_str()?);
            if event.event_type() == EventType::Put && pair.value() == b"white" {
                return Ok(None);
            }
        }
    }
    panic!("the watch ended")
}
