//! Cross-thread completion channels.

use std::thread;

use metastore_consensus::completion::{Batch, Dropped, Mailbox, channel};

#[tokio::test]
async fn a_mailbox_delivers_single_and_batched_responses() {
    Mailbox::install();
    for batched in [false, true] {
        let mut receivers = Vec::new();
        let mut senders = Vec::new();
        for _ in 0..100_u32 {
            let (sender, receiver) = channel();
            senders.push(sender);
            receivers.push(tokio::spawn(receiver));
        }
        let sending = thread::spawn(move || {
            let _batch = batched.then(Batch::begin);
            for (number, sender) in senders.into_iter().enumerate() {
                sender.send(number);
            }
        });
        for (number, receiver) in receivers.into_iter().enumerate() {
            assert_eq!(receiver.await.unwrap(), Ok(number));
        }
        sending.join().unwrap();
    }
}

#[tokio::test]
async fn dropping_either_half_is_detected() {
    let (sender, receiver) = channel::<()>();
    drop(sender);
    assert_eq!(receiver.await, Err(Dropped));
    let (sender, receiver) = channel();
    assert!(!sender.is_abandoned());
    drop(receiver);
    assert!(sender.is_abandoned());
    sender.send(());
}
