//! Which of cert-manager's CAs are trusted, and when a certificate is requested early.

use k8s_openapi::jiff::SignedDuration;
use metastore_operator_api::TlsSpec;
use metastore_operator_core::{
    IssuerFacts, IssuerTrust, TrustStep, is_outliving_its_ca, may_wait_for_users,
};

use super::*;

fn in_hours(hours: i64) -> Timestamp {
    now() + SignedDuration::from_hours(hours)
}

/// Takes the steps that are due in each hour, and returns the trust bundles with their first hour.
fn bundles(issued_at: impl Fn(i64) -> &'static str, expiry: Timestamp) -> Vec<(i64, String)> {
    let mut trust = IssuerTrust::default();
    let mut bundles = Vec::new();
    for hour in 0..200 {
        let facts = IssuerFacts {
            issued_cas: issued_at(hour).chars().map(String::from).collect(),
            is_issuing: issued_at(hour).len() < 2,
            is_any_copy_due: false,
            next_expiry: Some(expiry),
        };
        while let Some(step) = trust.next_step(&TlsSpec::default(), &facts, in_hours(hour)) {
            trust = trust.after_step(step, &facts, in_hours(hour));
            if matches!(step, TrustStep::TrustNew | TrustStep::DistrustOld) {
                bundles.push((hour, trust.trust_bundle()));
            }
        }
    }
    bundles
}

#[test]
fn ca_is_trusted_from_a_day_before_its_first_use_until_a_day_after_its_last() {
    type IssuedAt = fn(i64) -> &'static str;
    let cases: [(IssuedAt, &[(i64, &str)]); 4] = [
        (
            |hour| if hour < 1 { "aa" } else { "bb" },
            &[(0, "a"), (1, "ab"), (49, "b")],
        ),
        // The two certificates are renewed at different times.
        (
            |hour| ["aa", "ba", "bb"][usize::from(hour >= 1) + usize::from(hour >= 100)],
            &[(0, "a"), (1, "ab"), (124, "b")],
        ),
        // One of them is missing, so its copy still needs the old CA.
        (
            |hour| if hour < 1 { "aa" } else { "b" },
            &[(0, "a"), (1, "ab")],
        ),
        // The issuer returns to its old CA.
        (
            |hour| if (1..30).contains(&hour) { "bb" } else { "aa" },
            &[(0, "a"), (1, "ab"), (30, "ba"), (54, "a")],
        ),
    ];
    for (issued_at, expected) in cases {
        let actual = bundles(issued_at, in_hours(1000));
        let actual: Vec<_> = actual.iter().map(|(at, it)| (*at, it.as_str())).collect();
        assert_eq!(actual, expected);
    }
}

#[test]
fn nothing_waits_until_the_mounted_certificate_has_expired() {
    let issued_at = |hour| if hour < 1 { "aa" } else { "bb" };
    assert!(bundles(issued_at, in_hours(9))[2].0 < 9);

    let trust = IssuerTrust {
        current: vec!["a".into()],
        next: vec!["b".into()],
        ..IssuerTrust::default()
    };
    for (expiry, is_urgent) in [(Some(in_hours(1000)), false), (Some(now()), true)] {
        assert_eq!(trust.may_copy(&trust.next, expiry, now()), is_urgent);
        assert_ne!(
            may_wait_for_users(&TlsSpec::default(), expiry, now()),
            is_urgent
        );
    }
}

#[test]
fn certificate_is_reissued_before_its_ca_expires() {
    for (ca_expiry, hour, expected) in [
        (30, 19, false),
        (30, 20, true),
        (30, 40, true),
        (90, 89, false),
        // Another certificate from the expired CA would not help.
        (-1, 40, false),
    ] {
        let validity = (now(), in_hours(90));
        let actual = is_outliving_its_ca(validity, in_hours(ca_expiry), in_hours(hour));
        assert_eq!(actual, expected, "{ca_expiry} {hour}");
    }
}
