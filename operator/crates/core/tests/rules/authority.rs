//! When a CA is rotated. `simulation/certificates.rs` checks that nobody is locked out meanwhile.

use std::convert::Infallible;

use k8s_openapi::jiff::SignedDuration;
use metastore_operator_api::TlsSpec;
use metastore_operator_core::{
    CertificateAuthority, KeyPair, RotationFacts, RotationStep, renew_before,
};
use serde_json::json;

use super::*;

fn tls(rotation: i64) -> TlsSpec {
    let ca = json!({"rotation": rotation, "rotationPause": "1h"});
    serde_json::from_value(json!({"issuer": {"operatorCA": ca}})).unwrap()
}

fn key_pair(name: &str) -> KeyPair {
    (format!("{name}\n"), "key".into())
}

fn in_minutes(minutes: i64) -> Timestamp {
    now() + SignedDuration::from_mins(minutes)
}

/// Takes the steps that are due in each minute, and returns them with their minute.
fn steps(
    mut ca: CertificateAuthority,
    tls_at: impl Fn(i64) -> TlsSpec,
    facts: RotationFacts,
) -> Vec<(i64, RotationStep)> {
    let mut taken = Vec::new();
    for minute in 0..500 {
        let (tls, now) = (tls_at(minute), in_minutes(minute));
        while let Some(step) = ca.next_step(&tls, &facts, now) {
            let generate = || Ok::<_, Infallible>(key_pair("new"));
            ca = ca.after_step(step, &tls, now, generate).unwrap();
            taken.push((minute, step));
        }
    }
    taken.retain(|(_, step)| *step != RotationStep::StartPause);
    taken
}

#[test]
fn each_requested_rotation_runs_once_with_pauses() {
    use RotationStep::{DistrustOld, SignWithNew, TrustNew};
    let ca = CertificateAuthority::new(key_pair("old"), None, &tls(0));

    // The second request comes during the first rotation.
    let tls_at = |minute| tls(if minute < 30 { 1 } else { 2 });
    assert_eq!(
        steps(ca, tls_at, RotationFacts::default()),
        [
            (0, TrustNew),
            (60, SignWithNew),
            (120, DistrustOld),
            (120, TrustNew),
            (180, SignWithNew),
            (240, DistrustOld)
        ]
    );
}

#[test]
fn ca_is_rotated_if_it_expires_within_a_year_or_is_not_valid_yet() {
    let ca = CertificateAuthority::new(key_pair("old"), None, &tls(0));
    for (from, until, is_rotated) in [(-1, 366, false), (-1, 364, true), (1, 3650, true)] {
        let facts = RotationFacts {
            validity: Some((in_minutes(from * 1440), in_minutes(until * 1440))),
            ..RotationFacts::default()
        };
        assert_eq!(ca.next_step(&tls(0), &facts, now()).is_some(), is_rotated);
    }
}

#[test]
fn successor_of_a_lost_ca_signs_long_before_the_certificates_expire() {
    let ca = CertificateAuthority::new(key_pair("new"), Some("lost\n".into()), &tls(0));
    assert!(ca.is_trusted_by("lost\n") && !ca.is_trusted_by("other\n"));

    for (expiry, minute) in [
        (Some(10_000), 60),
        (Some(40), 20),
        (Some(-5), 10),
        (None, 10),
    ] {
        let facts = RotationFacts {
            next_expiry: expiry.map(in_minutes),
            ..RotationFacts::default()
        };
        let first = steps(ca.clone(), |_| tls(0), facts)[0];
        assert_eq!(first, (minute, RotationStep::SignWithNew), "{expiry:?}");
    }
}

#[test]
fn new_certificate_is_not_immediately_due_for_renewal() {
    let tls = serde_json::from_value(json!({"duration": "24h", "renewBefore": "24h"})).unwrap();
    assert_eq!(renew_before(&tls), Duration::from_secs(16 * 3600));
}
