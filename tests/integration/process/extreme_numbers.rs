//! Extreme option values that etcd accepts. They are common in real manifests.

use metastore_options::{Group, Kind, OPTIONS, OptionSpec};
use metastore_tests::binaries::server_under_test;
use metastore_tests::{Binary, MemberBuilder};

use super::with_test_timeout;

/// Values with which etcd 3.7.5 fails to start, exits, or accepts no writes.
const UNUSABLE_IN_ETCD: &[(&str, &[&str])] = &[
    ("heartbeat-interval", &["0", U64_MAX]),
    ("election-timeout", &["0", "1", U64_MAX]),
    ("quota-backend-bytes", &["1"]),
    ("max-request-bytes", &["0", "1", U64_MAX]),
    ("max-snapshots", &[U64_MAX]),
    ("max-learners", &["-1"]),
    ("corrupt-check-time", &["-1s"]),
    ("compact-hash-check-time", &["0", "-1s"]),
];

const U64_MAX: &str = "18446744073709551615";

/// A value for each numeric option type.
struct ExtremeValues {
    unsigned: &'static str,
    unsigned32: &'static str,
    signed: &'static str,
    duration: &'static str,
}

const EXTREMES: &[ExtremeValues] = &[
    ExtremeValues {
        unsigned: "0",
        unsigned32: "0",
        signed: "0",
        duration: "0",
    },
    ExtremeValues {
        unsigned: "1",
        unsigned32: "1",
        signed: "1",
        duration: "1ns",
    },
    ExtremeValues {
        unsigned: "0",
        unsigned32: "0",
        signed: "-1",
        duration: "-1s",
    },
    ExtremeValues {
        unsigned: U64_MAX,
        unsigned32: "4294967295",
        signed: "9223372036854775807",
        duration: "2562047h47m16.854775807s",
    },
];

impl ExtremeValues {
    fn value_for(&self, option: &OptionSpec) -> Option<&'static str> {
        let value = match option.kind {
            Kind::Unsigned => self.unsigned,
            Kind::Unsigned32 => self.unsigned32,
            Kind::Signed => self.signed,
            Kind::Duration => self.duration,
            _ => return None,
        };
        let is_unusable =
            |(name, values): &(&str, &[&str])| *name == option.name && values.contains(&value);
        (!UNUSABLE_IN_ETCD.iter().any(is_unusable)).then_some(value)
    }
}

/// Sets all options at once, to avoid starting a member for each option.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn extreme_values_that_etcd_accepts_are_accepted() {
    with_test_timeout(async {
        for extreme in EXTREMES {
            for binary in [Binary::Etcd, server_under_test()] {
                let mut member = MemberBuilder::new(binary);
                for option in OPTIONS {
                    let is_etcd_flag = option.group != Group::MetaStore;
                    if let Some(value) = extreme.value_for(option)
                        && (is_etcd_flag || binary == Binary::MetaStore)
                    {
                        member = member.flag(format!("--{}={value}", option.name));
                    }
                }

                // With some of these values, etcd never sets the storage version that `start` waits
                // for.
                let mut member = member.spawn();
                member.wait_for_ready_log().await;
                member.client().put("a", "b").await.unwrap();
                assert_eq!(member.try_wait(), None);

                match binary {
                    // With a hash check every nanosecond, etcd's shutdown can take very long.
                    Binary::Etcd => member.kill(),
                    Binary::MetaStore => {
                        let status = member.terminate().await;
                        assert!(status.success(), "{}: {status}", extreme.duration);
                    }
                }
            }
        }
    })
    .await;
}
