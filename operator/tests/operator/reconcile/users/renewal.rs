//! A renewal does not lock an application out while the CA is changing.

use super::*;

pub(super) fn another_ca(fixture: &Fixture) -> CertificateAuthority {
    CertificateAuthority {
        current: new_ca(&cluster(&fixture.spec, &fixture.platform)).unwrap(),
        ..fixture.ca.clone()
    }
}

pub(super) fn use_cert_manager(fixture: &mut Fixture) {
    fixture.set_issuer(json!({"certManager": {"issuerRef": {"name": "ca"}}}));
}

#[tokio::test]
async fn certificate_from_a_renewed_ca_waits_until_the_members_trust_it() {
    let mut fixture = Fixture::with_certificate().await;
    use_cert_manager(&mut fixture);
    fixture.sync().await;
    fixture.issue_with_cert_manager(&fixture.ca, "orders");
    fixture.sync().await;
    let old = fixture.text(SECRET, "tls.crt");

    // The issuer has a new key, and cert-manager renews the user's certificate first.
    let renewed_ca = another_ca(&fixture);
    fixture.issue_with_cert_manager(&renewed_ca, "orders");
    fixture.sync().await;
    fixture.connect(SECRET).put("orders/1", "").await.unwrap();
    assert_eq!(fixture.ready_condition(), "False Issuing");
    fixture.assert_message_contains("another CA");
    fixture.assert_is_idle().await;

    fixture.ca = renewed_ca;
    fixture.store_ca();
    fixture.sync().await;
    assert_eq!(fixture.ready_condition(), READY);
    assert_ne!(fixture.text(SECRET, "tls.crt"), old);
    assert_eq!(fixture.text(SECRET, "ca.crt"), fixture.ca.trust_bundle());
}

/// The operator uses the shared certificate too, so it cannot reach the members meanwhile.
#[tokio::test]
async fn shared_certificate_from_a_renewed_ca_waits_until_the_members_trust_it() {
    let mut fixture = Fixture::new().await;
    use_cert_manager(&mut fixture);
    fixture.sync().await;
    let old = fixture.harness.get(SECRET);

    fixture.ca = another_ca(&fixture);
    fixture.store_shared_certificate(None);
    fixture.sync_at(None, Timestamp::now()).await;
    assert_eq!(fixture.harness.get(SECRET), old);

    fixture.store_ca();
    fixture.sync_at(None, Timestamp::now()).await;
    assert_eq!(fixture.text(SECRET, "ca.crt"), fixture.ca.trust_bundle());
}

/// The pause lasts a day, for clients to trust the new CA. A user's certificate only needs the
/// members to trust it, which takes minutes.
#[tokio::test]
async fn certificate_is_renewed_in_the_pause_after_a_lost_ca() {
    let mut fixture = Fixture::with_certificate().await;
    fixture.sync().await;
    let expiring = secret("orders-user", &issue(&fixture.ca, Some("orders"), &[]));
    fixture.edit_object(SECRET, |it| {
        merge(&mut it["data"], expiring["data"].clone())
    });
    let old = fixture.text(SECRET, "tls.crt");

    fixture.ca.next = Some(another_ca(&fixture).current);
    fixture.ca.current.1.clear();
    fixture.ca.pause_started_at = Some(Timestamp::now());
    fixture.store_ca();

    // The certificate has an hour left.
    for (minutes, is_renewed) in [(1, false), (15, true)] {
        let later = Timestamp::now() + SignedDuration::from_mins(minutes);
        fixture.sync_at(None, later).await;
        let has_changed = fixture.text(SECRET, "tls.crt") != old;
        assert_eq!(has_changed, is_renewed, "after {minutes} minutes");
    }
    fixture.assert_is_idle().await;
}
