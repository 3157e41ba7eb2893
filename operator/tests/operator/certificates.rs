//! Tests the operator's built-in CA.

use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator::testing::{
    CertificateAuthority, LeafCertificate, RotationStep, new_ca, renew_before, secret_object, sign,
};
use metastore_operator_api::{CertManagerIssuer, ClusterSpec, OperatorCa, TlsIssuer};
use metastore_operator_resources::{Cluster, PlatformSettings};

fn with_cluster(rotation: i64, body: impl FnOnce(&Cluster<'_>)) {
    let mut spec = ClusterSpec::default();
    spec.tls.issuer = Some(TlsIssuer {
        operator_ca: Some(OperatorCa {
            rotation,
            rotation_pause: "1h".into(),
        }),
        ..TlsIssuer::default()
    });
    let platform = PlatformSettings {
        server_repository: "a".into(),
        server_version: "0.1.0".into(),
        operator_image: "b".into(),
        operator_namespace: "o".into(),
        ..PlatformSettings::default()
    };
    body(&Cluster {
        name: "c",
        namespace: "n",
        uid: "u",
        spec: &spec,
        smallest_volume_bytes: None,
        good_template: None,
        history_store: None,
        platform: &platform,
    });
}

#[test]
fn new_certificate_is_not_immediately_due_for_renewal() {
    with_cluster(0, |cluster| {
        let mut spec = cluster.spec.clone();
        spec.tls.duration = "24h".into();
        spec.tls.renew_before = "24h".into();
        let cluster = Cluster {
            spec: &spec,
            ..cluster.clone()
        };
        assert_eq!(renew_before(&cluster), Duration::from_secs(16 * 3600));
    });
}

fn test_ca(cluster: &Cluster<'_>) -> CertificateAuthority {
    CertificateAuthority {
        current: new_ca(cluster).unwrap(),
        next: None,
        previous: None,
        rotation: 0,
        last_step_at: None,
    }
}

fn leaf(names: &[&str]) -> LeafCertificate {
    LeafCertificate {
        secret: "leaf".into(),
        dns_names: names.iter().map(ToString::to_string).collect(),
        is_server: true,
        user: None,
        ca: Some("c-ca".into()),
    }
}

fn leaf_secret(ca: &CertificateAuthority) -> Secret {
    let issuer = ca.issuer().unwrap();
    let (certificate, key) = sign(&leaf(&["c.n.svc"]), &issuer, Duration::from_secs(3600)).unwrap();
    let entries = [
        ("tls.crt", certificate),
        ("tls.key", key),
        ("ca.crt", ca.trust_bundle()),
    ];
    secret_object(Default::default(), &entries)
}

/// A new release of rcgen once changed the default to P-384, which makes every handshake slower.
#[test]
fn the_ca_and_its_certificates_have_p256_keys() {
    with_cluster(0, |cluster| {
        let ca = test_ca(cluster);
        let issuer = ca.issuer().unwrap();
        let (_, leaf_key) = sign(&leaf(&["c.n.svc"]), &issuer, Duration::from_secs(60)).unwrap();
        let (_, ca_key) = &ca.current;

        for key in [ca_key, &leaf_key] {
            let key = rcgen::KeyPair::from_pem(key).unwrap();
            assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
        }
    });
}

#[test]
fn certificate_is_reissued_for_a_new_name_and_before_expiry() {
    with_cluster(0, |cluster| {
        let ca = test_ca(cluster);
        let secret = leaf_secret(&ca);
        let needs_issuing = |names: &[&str], minutes: i64| {
            let now = Timestamp::now();
            let renewal_horizon = now + SignedDuration::from_mins(minutes);
            leaf(names).needs_issuing(Some(&secret), Some(&ca), now, renewal_horizon)
        };
        assert!(!needs_issuing(&["c.n.svc"], 30));
        assert!(!needs_issuing(&["c.n.svc", "127.0.0.1"], 30));
        assert!(needs_issuing(&["c.n.svc", "store.example.org"], 30));
        assert!(needs_issuing(&["c.n.svc", "192.0.2.7"], 30));
        assert!(needs_issuing(&["c.n.svc"], 90));
    });
}

#[test]
fn certificate_with_the_key_of_another_is_reissued() {
    with_cluster(0, |cluster| {
        let ca = test_ca(cluster);
        let mut secret = leaf_secret(&ca);
        let other_key = leaf_secret(&ca).data.unwrap()["tls.key"].clone();
        let data = secret.data.as_mut().unwrap();
        data.insert("tls.key".into(), other_key);

        let now = Timestamp::now();
        assert!(leaf(&["c.n.svc"]).needs_issuing(Some(&secret), Some(&ca), now, now));
    });
}

/// An older operator gave the shared client certificate a common name.
#[test]
fn certificate_with_another_common_name_is_reissued() {
    with_cluster(0, |cluster| {
        let ca = test_ca(cluster);
        let now = Timestamp::now();
        let secret = leaf_secret(&ca);
        for (user, needs_issuing) in [
            (None, true),
            (Some("orders"), true),
            (Some("metastore"), false),
        ] {
            let client = LeafCertificate {
                is_server: false,
                user: user.map(Into::into),
                ..leaf(&[])
            };
            let result = client.needs_issuing(Some(&secret), Some(&ca), now, now);
            assert_eq!(result, needs_issuing, "{user:?}");
        }
    });
}

/// The clock was ahead at signing time, or is behind now. Up to a day of skew is tolerated.
#[test]
fn not_yet_valid_certificates_are_reissued() {
    let hours_ago = |hours: i64| Timestamp::now() - SignedDuration::from_hours(hours);
    with_cluster(0, |cluster| {
        let ca = test_ca(cluster);
        let secret = leaf_secret(&ca);
        for (hours, needs_issuing, step) in
            [(23, false, None), (25, true, Some(RotationStep::TrustNew))]
        {
            let now = hours_ago(hours);
            let leaf = leaf(&["c.n.svc"]);
            assert_eq!(
                leaf.needs_issuing(Some(&secret), Some(&ca), now, now),
                needs_issuing
            );
            assert_eq!(ca.next_step(cluster, now), step);
        }
    });
}

#[test]
fn rotation_requested_during_a_rotation_runs_afterwards() {
    with_cluster(1, |cluster| {
        let mut ca = test_ca(cluster)
            .after_step(RotationStep::TrustNew, cluster)
            .unwrap();
        with_cluster(2, |cluster| {
            let now = Timestamp::now();
            for step in [RotationStep::SignWithNew, RotationStep::DistrustOld] {
                ca = ca.after_step(step, cluster).unwrap();
                let patch = ca.patch(None, now);
                assert_eq!(
                    patch["metadata"]["annotations"]["metastore.io/ca-rotation"],
                    "1"
                );
            }
            assert_eq!(ca.next_step(cluster, now), Some(RotationStep::TrustNew));
        });
    });
}

#[test]
fn ca_rotates_in_three_steps_with_delays() {
    let later = |hours: i64| Timestamp::now() + SignedDuration::from_hours(hours);
    with_cluster(1, |cluster| {
        let original_ca = test_ca(cluster);
        // Each step round-trips the CA through its Secret.
        let step = |before: &CertificateAuthority, step: RotationStep, hours: i64| {
            let after = before.after_step(step, cluster).unwrap();
            let mut secret = after.patch(None, later(hours));
            let data = secret["data"].as_object_mut().unwrap();
            data.retain(|_, value| !value.is_null());
            secret["metadata"]["resourceVersion"].take();
            CertificateAuthority::read(&serde_json::from_value(secret).unwrap()).unwrap()
        };
        assert_eq!(
            original_ca.next_step(cluster, later(0)),
            Some(RotationStep::TrustNew)
        );
        let old_leaf = leaf_secret(&original_ca);
        assert!(original_ca.is_leaf_current(&old_leaf));

        let trusting_both = step(&original_ca, RotationStep::TrustNew, 0);
        assert_eq!(trusting_both.next_step(cluster, later(0)), None);
        assert_eq!(
            trusting_both.next_step(cluster, later(2)),
            Some(RotationStep::SignWithNew)
        );
        // The signer is unchanged but the trust bundle has grown, so the Secret must be rewritten.
        assert_eq!(trusting_both.current, original_ca.current);
        assert!(!trusting_both.is_leaf_current(&old_leaf));
        assert_eq!(
            trusting_both
                .trust_bundle()
                .matches("BEGIN CERTIFICATE")
                .count(),
            2
        );

        let new_signer = step(&trusting_both, RotationStep::SignWithNew, 2);
        assert_eq!(new_signer.next_step(cluster, later(2)), None);
        assert_eq!(
            new_signer.next_step(cluster, later(4)),
            Some(RotationStep::DistrustOld)
        );
        assert_ne!(new_signer.current, original_ca.current);
        assert!(
            !new_signer.is_leaf_current(&leaf_secret(&trusting_both)),
            "signed by the old CA"
        );
        let trust_bundle = trusting_both.trust_bundle();
        assert!(
            trust_bundle.contains(&new_signer.current.0),
            "the new CA was already trusted"
        );
        assert!(new_signer.trust_bundle().contains(&original_ca.current.0));

        let rotated_ca = step(&new_signer, RotationStep::DistrustOld, 4);
        assert_eq!(rotated_ca.trust_bundle(), new_signer.current.0);
        assert_eq!(
            rotated_ca.next_step(cluster, later(100)),
            None,
            "a requested rotation runs only once"
        );
        // The CA also rotates automatically before it expires.
        let nine_years = 9 * 366 * 24;
        assert_eq!(
            rotated_ca.next_step(cluster, later(nine_years)),
            Some(RotationStep::TrustNew)
        );
    });
}

/// Members switch from cert-manager to the operator's CA and must trust each other throughout.
#[test]
fn members_trust_the_operator_ca_before_it_replaces_another_issuer() {
    let later = |minutes: i64| Timestamp::now() + SignedDuration::from_mins(minutes);
    let mut spec = ClusterSpec::default();
    spec.tls.issuer = Some(TlsIssuer {
        cert_manager: Some(CertManagerIssuer::default()),
        ..TlsIssuer::default()
    });
    with_cluster(0, |cluster| {
        let cluster = Cluster {
            spec: &spec,
            ..cluster.clone()
        };
        let other_ca = test_ca(&cluster);
        let mut secret = leaf_secret(&other_ca);
        let leaf = leaf(&["c.n.svc"]);
        let needs_issuing = |secret: &Secret, ca: &CertificateAuthority| {
            leaf.needs_issuing(Some(secret), Some(ca), later(0), later(30))
        };
        // The initial state of the CA when members already have certificates.
        let trusting_both = CertificateAuthority {
            current: (other_ca.current.0.clone(), String::new()),
            next: Some(new_ca(&cluster).unwrap()),
            last_step_at: Some(later(0)),
            ..other_ca.clone()
        };
        assert!(
            needs_issuing(&secret, &trusting_both),
            "the trust bundle lacks the new CA"
        );
        let trust_bundle = ByteString(trusting_both.trust_bundle().into_bytes());
        secret
            .data
            .as_mut()
            .unwrap()
            .insert("ca.crt".into(), trust_bundle);
        assert!(
            !needs_issuing(&secret, &trusting_both),
            "the certificate is not reissued yet"
        );
        assert_eq!(trusting_both.next_step(&cluster, later(5)), None);
        assert_eq!(
            trusting_both.next_step(&cluster, later(11)),
            Some(RotationStep::SignWithNew)
        );

        let new_signer = trusting_both
            .after_step(RotationStep::SignWithNew, &cluster)
            .unwrap();
        assert!(
            needs_issuing(&secret, &new_signer),
            "the new CA must reissue the certificate"
        );
        assert!(new_signer.trust_bundle().contains(&other_ca.current.0));
        assert!(!needs_issuing(&leaf_secret(&new_signer), &new_signer));
    });
}

#[test]
fn clients_get_the_rotation_pause_to_trust_the_successor_of_a_lost_ca() {
    let start = Timestamp::now();
    let later = |minutes: i64| start + SignedDuration::from_mins(minutes);
    with_cluster(0, |cluster| {
        let mut ca = test_ca(cluster);
        ca.current.1.clear();
        ca.next = Some(new_ca(cluster).unwrap());
        ca.last_step_at = Some(start);

        for (expiry, now, waits) in [
            (10_000, 59, true),
            (10_000, 61, false),
            (40, 19, true),
            (40, 21, false),
            (-5, 0, false),
        ] {
            let actual = ca.waits_for_clients(cluster, Some(later(expiry)), later(now));
            assert_eq!(actual, waits, "{expiry}, {now}");
        }
    });
}

/// The user switched from the operator's CA to cert-manager and is now switching back. The members
/// no longer trust the operator's old CA, so it must not sign their certificates.
#[test]
fn untrusted_ca_is_rotated_before_signing() {
    with_cluster(0, |cluster| {
        let former = test_ca(cluster);
        let other_ca = test_ca(cluster);
        let rotate_for_bundle = |trust_bundle: Option<String>| {
            former.rotate_if_untrusted(trust_bundle, cluster).unwrap()
        };
        assert_eq!(rotate_for_bundle(None), None);
        assert_eq!(
            rotate_for_bundle(Some(other_ca.trust_bundle() + &former.trust_bundle())),
            None
        );
        let successor = rotate_for_bundle(Some(other_ca.trust_bundle())).unwrap();
        assert!(successor.trust_bundle().contains(&other_ca.current.0));
        assert!(!successor.has_signing_key());
        // The operator repeats the call if it crashes before writing the certificates. That must
        // not start a second rotation.
        let again = successor.rotate_if_untrusted(Some(other_ca.trust_bundle()), cluster);
        assert_eq!(again.unwrap(), None);
    });
}
