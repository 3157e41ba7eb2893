//! Responses that travel between threads.

use std::thread;

use metastore_consensus::completion::{Batch, Dropped, Mailbox, question};

#[test]
fn answers_reach_a_thread_with_a_mailbox_alone_and_in_batches() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        Mailbox::open();
        for batched in [false, true] {
            let mut receivers = Vec::new();
            let mut senders = Vec::new();
            for _ in 0..100_u32 {
                let (sender, receiver) = question();
                senders.push(sender);
                receivers.push(tokio::spawn(receiver));
            }
            let answering = thread::spawn(move || {
                let _batch = batched.then(Batch::begin);
                for (number, sender) in senders.into_iter().enumerate() {
                    sender.send(number);
                }
            });
            for (number, receiver) in receivers.into_iter().enumerate() {
                assert_eq!(receiver.await.unwrap(), Ok(number));
            }
            answering.join().unwrap();
        }
    });
}

#[tokio::test]
async fn a_question_that_is_dropped_or_given_up_is_noticed() {
    let (sender, receiver) = question::<()>();
    drop(sender);
    assert_eq!(receiver.await, Err(Dropped));
    let (sender, receiver) = question();
    assert!(!sender.is_abandoned());
    drop(receiver);
    assert!(sender.is_abandoned());
    sender.send(());
}
