//! Differential tests. Sends the same requests to etcd 3.7.5 and to MetaStore with each engine, and
//! compares every response field, error code and text, watch stream and HashKV.
//!
//! The script language is described in `metastore_tests::script`.
//!
//! * `CASE=text` runs only the test cases whose name contains the text.
//! * `SEED=n` sets the seed of the first random script.
//! * `SCRIPT=text` runs this script instead of random ones, which helps to minimize a failure.
//! * `METASTORE_TEST_SUBJECT=etcd` compares etcd with etcd, which must show no differences.
//! * `METASTORE_TEST_MIRROR=1` also compares a MetaStore that mirrors another etcd.

#![allow(missing_docs, clippy::unwrap_used)]

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use metastore_proto::etcdserverpb as pb;
use metastore_tests::script_generator::random_script;
use metastore_tests::script_runner::{Difference, Store, compare};
use metastore_tests::{Binary, Member, MemberBuilder, binaries, scaled_timeout, seeds};
use rand::SeedableRng;
use rand::rngs::StdRng;

mod empty_range_end;
mod errors;
mod history;
mod no_leader;
mod request_size;
// Keep each case on one line.
#[rustfmt::skip]
mod tables;

/// Number of steps in a random script.
const RANDOM_STEPS: usize = 60;
/// Default number of random scripts per run.
const RANDOM_SCRIPTS: u64 = 20;
const REGRESSION_SEEDS: &[u64] = &[661473519096471112, 15514599809643399690];
/// Timeout for a table of test cases or a random script.
const TEST_TIMEOUT: Duration = Duration::from_secs(400);
/// The random test stops after this many scripts have differed.
const DIFFERENCES_MAX: usize = 60;

/// The servers being compared. The first is etcd, the test oracle.
struct Stores {
    members: Vec<Member>,
    stores: Vec<Store>,
    /// Whether the oracle has exited. Some requests make etcd panic.
    oracle_exited: bool,
}

impl Stores {
    async fn start(flags: &[&str]) -> Self {
        let with_flags = |builder: MemberBuilder, extra: &[&str]| {
            flags
                .iter()
                .chain(extra)
                .fold(builder, |builder, flag| builder.flag(*flag))
        };

        let mut names = vec!["etcd"];
        let mut builders = vec![with_flags(MemberBuilder::new(Binary::Etcd), &[])];
        match binaries::server_under_test() {
            Binary::Etcd => {
                names.push("second etcd");
                builders.push(with_flags(MemberBuilder::new(Binary::Etcd), &[]));
            }
            Binary::MetaStore => {
                for engine in ["rocksdb", "memory"] {
                    let flag = format!("--engine={engine}");
                    names.push(engine);
                    builders.push(with_flags(MemberBuilder::new(Binary::MetaStore), &[&flag]));
                }
            }
        }

        let mut members: Vec<_> = builders.into_iter().map(MemberBuilder::spawn).collect();
        let mut stores = Vec::new();
        for (name, member) in names.into_iter().zip(&mut members) {
            member.ready().await;
            stores.push(Store::new(name, member.client()).await);
        }

        if std::env::var_os("METASTORE_TEST_MIRROR").is_some() {
            let source = with_flags(MemberBuilder::new(Binary::Etcd), &[])
                .start()
                .await;
            let mirror_flag = format!("--mirror-endpoints={}", source.endpoint());
            let mirror = with_flags(MemberBuilder::new(Binary::MetaStore), &[&mirror_flag]);
            let mirror = mirror.start().await;
            stores.push(Store::new("mirror of etcd", mirror.client()).await);
            members.extend([source, mirror]);
        }

        Self {
            members,
            stores,
            oracle_exited: false,
        }
    }

    /// Detects an etcd bug: compacting at the exact revision of a transaction that deleted all keys
    /// and rewrote one loses that key. etcd then omits the key from HashKV, and exits when the
    /// key is read.
    async fn check_for_etcd_crash(&mut self) {
        let oracle = &mut self.members[0];
        let range_all = pb::RangeRequest {
            key: b"\0".to_vec().into(),
            range_end: b"\0".to_vec().into(),
            ..Default::default()
        };
        if oracle.client().kv.clone().range(range_all).await.is_err() {
            // The connection closes slightly before the process exits.
            let wait_for_exit = tokio::time::timeout(Duration::from_secs(5), async {
                while oracle.try_wait().is_none() {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            });
            self.oracle_exited = wait_for_exit.await.is_ok();
            eprintln!(
                "a range over all keys failed on etcd; etcd exited: {}",
                self.oracle_exited
            );
        }
    }

    async fn compare(&mut self, script: &str) -> Result<(), Box<Difference>> {
        let result = compare(&mut self.stores, script).await;
        if result.is_err() {
            self.check_for_etcd_crash().await;
        }
        for member in &mut self.members {
            if let Some(status) = member.try_wait() {
                if member.builder().server_binary() == Binary::Etcd {
                    eprintln!("etcd itself exited ({status}) in script: {script}");
                    self.oracle_exited = true;
                    continue;
                }
                panic!(
                    "{} exited ({status}) in script: {script}",
                    member.builder().member_name()
                );
            }
        }
        result
    }
}

/// Runs a table of `(name, script)` cases. The stores are replaced after a failing case, so that it
/// cannot affect the following ones.
async fn run_table(table: &str, flags: &[&str], cases: &[(&str, &str)]) {
    let filter = std::env::var("CASE").unwrap_or_default();
    let cases: Vec<_> = cases
        .iter()
        .filter(|(name, _)| name.contains(&filter))
        .collect();
    if cases.is_empty() {
        return;
    }

    let run = async {
        let mut stores = Stores::start(flags).await;
        let mut report = String::new();
        let mut differences = 0;
        for (name, script) in &cases {
            if let Err(difference) = stores.compare(script).await {
                differences += 1;
                let _ = writeln!(report, "\n== {table}: {name}\n{difference}");
                stores = Stores::start(flags).await;
            }
        }
        (report, differences)
    };
    let (report, differences) = tokio::time::timeout(scaled_timeout(TEST_TIMEOUT), run)
        .await
        .expect("timeout");

    assert!(
        differences == 0,
        "{differences} of {} cases of {table} differ:{report}",
        cases.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn a_fresh_store_matches_etcd() {
    // Each case needs a store without history.
    let filter = std::env::var("CASE").unwrap_or_default();
    let mut report = String::new();
    for (name, script) in tables::EMPTY_STORE
        .iter()
        .filter(|(name, _)| name.contains(&filter))
    {
        let mut stores = Stores::start(&[]).await;
        if let Err(difference) = stores.compare(script).await {
            let _ = writeln!(report, "\n== fresh: {name}\n{difference}");
        }
    }
    assert!(report.is_empty(), "{report}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn ranges_match_etcd() {
    run_table("range", &[], tables::RANGE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn puts_and_deletes_match_etcd() {
    run_table("put and delete", &[], tables::PUT_AND_DELETE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn transactions_match_etcd() {
    run_table("txn", &[], tables::TXN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn compaction_and_hashes_match_etcd() {
    run_table("compaction", &[], tables::COMPACTION).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn watches_match_etcd() {
    run_table("watch", &[], tables::WATCH).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn leases_match_etcd() {
    run_table("lease", &[], tables::LEASE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn members_and_status_match_etcd() {
    run_table("members", &[], tables::MEMBERS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn alarms_and_downgrades_match_etcd() {
    run_table("maintenance", &[], tables::MAINTENANCE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn quota_enforcement_matches_etcd() {
    run_table("quota", &["--quota-backend-bytes=200000"], tables::QUOTA).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn invalid_request_errors_match_etcd() {
    run_table("bad input", &[], tables::BAD_INPUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn configured_limits_match_etcd() {
    let flags = ["--max-txn-ops=3", "--max-request-bytes=1000"];
    run_table("limits", &flags, tables::LIMITS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs external tools"]
async fn random_scripts_match_etcd() {
    let script_override = std::env::var("SCRIPT");
    let mut stores = Stores::start(&[]).await;
    let mut report = String::new();
    let mut runs = 0;
    let mut differences = 0;

    for seed in seeds(RANDOM_SCRIPTS).with_regressions(REGRESSION_SEEDS) {
        let script = script_override
            .clone()
            .unwrap_or_else(|_| random_script(&mut StdRng::seed_from_u64(seed), RANDOM_STEPS));
        let result = tokio::time::timeout(scaled_timeout(TEST_TIMEOUT), stores.compare(&script))
            .await
            .unwrap_or_else(|_| panic!("SEED={seed} hangs: {script}"));
        runs += 1;

        if stores.oracle_exited {
            // The oracle crashed, which was logged above, so there is nothing to compare with.
            stores = Stores::start(&[]).await;
            continue;
        }
        if let Err(difference) = result {
            differences += 1;
            let _ = writeln!(report, "\n== SEED={seed}\n{difference}");
            stores = Stores::start(&[]).await;
        }
        if script_override.is_ok() || differences == DIFFERENCES_MAX {
            break;
        }
    }

    // Drop the stores before failing, since their logs would only be noise.
    drop(stores);
    let _ = writeln!(
        std::io::stderr(),
        "{runs} random scripts of {RANDOM_STEPS} steps"
    );
    assert!(
        differences == 0,
        "{differences} of {runs} scripts differ:{report}"
    );
}
