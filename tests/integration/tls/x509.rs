//! Compares our certificate verifier with Go's `crypto/x509`, which etcd uses.
//!
//! `tests/integration/go/x509` generates the chains, and reports Go's verdict for each.

use std::process::Command;
use std::time::Duration;

use metastore_certificates::{TrustStore, Usage};
use metastore_tests::binaries::tool;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use serde_json::Value;

const CASES_PER_SEED: usize = 2000;

/// Verifies a case as a TLS handshake does, and returns the common name.
fn verify(case: &Value) -> Result<String, Box<dyn std::error::Error>> {
    let text = |field: &str| case[field].as_str().unwrap();
    let roots = TrustStore::from_pem(text("roots").as_bytes())?;
    let chain = CertificateDer::pem_slice_iter(text("chain").as_bytes());
    let chain: Vec<_> = chain.map(Result::unwrap).collect();
    let now = UnixTime::since_unix_epoch(Duration::from_secs(case["now"].as_u64().unwrap()));

    let host = text("host");
    let usage = if host.is_empty() {
        Usage::Client
    } else {
        Usage::Server
    };
    let leaf = roots.verify(&chain[0], &chain[1..], usage, now)?;
    if usage == Usage::Server {
        leaf.check_host(host)?;
    }
    Ok(leaf.common_name)
}

#[test]
#[ignore = "needs external tools"]
fn no_chain_is_accepted_that_go_rejects() {
    for seed in metastore_mutations::seeds(4) {
        let arguments = [seed.to_string(), CASES_PER_SEED.to_string()];
        let output = Command::new(tool("x509-cases"))
            .args(arguments)
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );

        let mut accepted = 0;
        for line in str::from_utf8(&output.stdout).unwrap().lines() {
            let case: Value = serde_json::from_str(line).unwrap();
            let go_accepts = case["error"] == "";
            match verify(&case) {
                Ok(common_name) => {
                    assert!(go_accepts, "only Go rejects {case:#}");
                    assert_eq!(case["commonName"], common_name, "{case:#}");
                    accepted += 1;
                }
                // We may be stricter than Go only about malformed or exotic certificates.
                Err(error) => {
                    assert!(
                        !go_accepts || case["isOdd"] == true,
                        "only Go accepts: {error} {case:#}"
                    );
                }
            }
        }

        let share = accepted * 100 / CASES_PER_SEED;
        assert!(
            (15..85).contains(&share),
            "the cases are one-sided: {share}% are valid"
        );
    }
}
