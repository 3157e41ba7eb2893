//! Services on top of the key-value API: Lock, Election, the JSON gateway, the health endpoints and
//! the HTTP API.
//!
//! The same requests go to etcd 3.7.5 and to MetaStore, and the responses must match. Features that
//! etcd lacks are checked against fixed expectations.
//! `METASTORE_TEST_SUBJECT=etcd` compares etcd with etcd.

#![allow(missing_docs, clippy::unwrap_used)]

use std::time::Duration;

use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, Member, MemberBuilder, scaled_timeout};

mod authentication;
mod concurrency;
mod grpc_headers;
mod health;
mod json;
pub mod nginx;
mod paths;
mod rest;
mod websocket;

const TEST_TIMEOUT: Duration = Duration::from_secs(120);

pub async fn with_test_timeout(test: impl Future<Output = ()>) {
    metastore_tests::with_test_timeout(TEST_TIMEOUT, test).await;
}

/// Starts etcd and the server under test with the same flags.
async fn start_both(flags: &[&str]) -> [Member; 2] {
    let mut members = [Binary::Etcd, server_under_test()].map(|binary| {
        flags
            .iter()
            .fold(MemberBuilder::new(binary), |builder, flag| {
                builder.flag(*flag)
            })
            .spawn()
    });
    for member in &mut members {
        member.ready().await;
    }
    members
}

/// Asserts that two transcripts match line by line.
fn assert_equal_transcripts(etcd: &[String], ours: &[String]) {
    for (position, (expected, actual)) in etcd.iter().zip(ours).enumerate() {
        assert_eq!(
            actual, expected,
            "line {position} (left: ours, right: etcd)"
        );
    }
    assert_eq!(ours.len(), etcd.len(), "transcript lengths");
}
