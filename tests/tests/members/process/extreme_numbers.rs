//! Unusual numbers with which etcd runs: manifests are full of them.

use metastore_options::{Group, Kind, OPTIONS, OptionSpec};
use metastore_tests::programs::subject;
use metastore_tests::{MemberBuilder, Program};

use super::within;

/// Values with which etcd 3.7.5 does not start, ends, or takes no writes.
const USELESS: &[(&str, &[&str])] = &[
    ("heartbeat-interval", &["0", MAX]),
    ("election-timeout", &["0", "1", MAX]),
    ("quota-backend-bytes", &["1"]),
    ("max-request-bytes", &["0", "1", MAX]),
    ("max-snapshots", &[MAX]),
    ("max-learners", &["-1"]),
    ("corrupt-check-time", &["-1s"]),
    ("compact-hash-check-time", &["0", "-1s"]),
    // Ours: no request is that small.
    ("client-max-inflight-bytes", &["1"]),
];

const MAX: &str = "18446744073709551615";

/// A value for each kind of number.
struct Extreme {
    unsigned: &'static str,
    unsigned32: &'static str,
    signed: &'static str,
    duration: &'static str,
}

const EXTREMES: &[Extreme] = &[
    Extreme { unsigned: "0", unsigned32: "0", signed: "0", duration: "0" },
    Extreme { unsigned: "1", unsigned32: "1", signed: "1", duration: "1ns" },
    Extreme { unsigned: "0", unsigned32: "0", signed: "-1", duration: "-1s" },
    Extreme {
        unsigned: MAX,
        unsigned32: "4294967295",
        signed: "9223372036854775807",
        duration: "2562047h47m16.854775807s",
    },
];

impl Extreme {
    fn of(&self, option: &OptionSpec) -> Option<&'static str> {
        let value = match option.kind {
            Kind::Unsigned => self.unsigned,
            Kind::Unsigned32 => self.unsigned32,
            Kind::Signed => self.signed,
            Kind::Duration => self.duration,
            _ => return None,
        };
        let is_useless =
            |(name, values): &(&str, &[&str])| *name == option.name && values.contains(&value);
        (!USELESS.iter().any(is_useless)).then_some(value)
    }
}

/// Each start has all of them at once, which proves as much as one start for each and takes seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs programs of others"]
async fn numbers_with_which_etcd_runs_are_taken() {
    within(async {
        for extreme in EXTREMES {
            for program in [Program::Etcd, subject()] {
                let mut member = MemberBuilder::new(program);
                for option in OPTIONS {
                    let is_etcds = option.group != Group::MetaStore;
                    if let Some(value) = extreme.of(option)
                        && (is_etcds || program == Program::MetaStore)
                    {
                        member = member.flag(format!("--{}={value}", option.name));
                    }
                }
                let mut member = member.start().await;
                member.client().put("a", "b").await.unwrap();
                assert_eq!(member.try_exit(), None);
                match program {
                    // With a check of hashes each nanosecond it may wait for one of them for a long time.
                    Program::Etcd => member.kill(),
                    Program::MetaStore => {
                        let status = member.terminate().await;
                        assert!(status.success(), "{}: {status}", extreme.duration);
                    }
                }
            }
        }
    })
    .await;
}
