//! Tests the operator's built-in CA with real certificates. The core's tests cover its decisions.

use std::time::Duration;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator::testing::{
    LeafCertificate, ca_patch, issuer_of, new_ca, read_ca, secret_object, sign,
};
use metastore_operator_api::{ClusterSpec, OperatorCa, TlsIssuer};
use metastore_operator_core::{CertificateAuthority, RotationStep};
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

fn test_ca(cluster: &Cluster<'_>) -> CertificateAuthority {
    CertificateAuthority::new(new_ca(cluster).unwrap(), None, &cluster.spec.tls)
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
    let issuer = issuer_of(ca).unwrap();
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
        let issuer = issuer_of(&ca).unwrap();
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
        for (hours, needs_issuing) in [(23, false), (25, true)] {
            let now = hours_ago(hours);
            let leaf = leaf(&["c.n.svc"]);
            assert_eq!(
                leaf.needs_issuing(Some(&secret), Some(&ca), now, now),
                needs_issuing
            );
        }
    });
}

fn is_due(secret: &Secret, ca: &CertificateAuthority) -> bool {
    let now = Timestamp::now();
    leaf(&["c.n.svc"]).needs_issuing(Some(secret), Some(ca), now, now)
}

#[test]
fn each_rotation_step_survives_the_secret_and_outdates_the_certificates() {
    with_cluster(1, |cluster| {
        let mut ca = test_ca(cluster);
        let mut stored = serde_json::json!({});

        for step in [
            RotationStep::TrustNew,
            RotationStep::StartPause,
            RotationStep::SignWithNew,
            RotationStep::StartPause,
            RotationStep::DistrustOld,
        ] {
            let before = leaf_secret(&ca);
            let after = ca.after_step(step, &cluster.spec.tls, Timestamp::now(), || {
                new_ca(cluster)
            });
            ca = after.unwrap();

            json_patch::merge(&mut stored, &ca_patch(&ca, None));
            let secret = serde_json::from_value(stored.clone()).unwrap();
            assert_eq!(read_ca(&secret).unwrap(), ca, "{step:?}");
            assert_eq!(is_due(&before, &ca), step != RotationStep::StartPause);
            assert!(!is_due(&leaf_secret(&ca), &ca), "{step:?}");
        }
    });
}

/// Members switch from cert-manager to the operator's CA and must trust each other throughout.
#[test]
fn certificate_of_another_issuer_is_kept_until_the_new_ca_signs() {
    with_cluster(0, |cluster| {
        let tls = &cluster.spec.tls;
        let other = test_ca(cluster);
        let mut secret = leaf_secret(&other);

        let ca =
            CertificateAuthority::new(new_ca(cluster).unwrap(), Some(other.trust_bundle()), tls);
        assert!(is_due(&secret, &ca), "the trust bundle lacks the new CA");
        let mut set_bundle = |ca: &CertificateAuthority| {
            let bundle = k8s_openapi::ByteString(ca.trust_bundle().into_bytes());
            secret
                .data
                .as_mut()
                .unwrap()
                .insert("ca.crt".into(), bundle);
            secret.clone()
        };
        assert!(!is_due(&set_bundle(&ca), &ca));

        let step = RotationStep::SignWithNew;
        let ca = ca
            .after_step(step, tls, Timestamp::now(), || new_ca(cluster))
            .unwrap();
        assert!(is_due(&set_bundle(&ca), &ca), "signed by the other issuer");
    });
}
