//! A change of the CA locks nobody out, even if some load their Secret a whole pause late.

use futures::FutureExt;
use metastore_certificates::{TrustStore, Usage};
use metastore_operator::testing::{observe_certificates, write_certificates};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::renewal::{another_ca, use_cert_manager};
use super::*;

const MOUNTED: [&str; 3] = [SERVER_SECRET, SHARED_SECRET, SECRET];

/// The `ca.crt` and `tls.crt` of a Secret.
type Files = [String; 2];

impl Fixture {
    /// The pause of a rotation is ten minutes. cert-manager has so far written to the mounted
    /// Secrets itself.
    async fn with_cert_manager(authentication: &str) -> Self {
        let mut fixture = Self::new().await;
        fixture.add_user("orders", json!({"authentication": authentication}));
        fixture.spec.tls.duration = "1h".into();
        fixture.spec.tls.renew_before = "20m".into();
        use_cert_manager(&mut fixture);
        for path in [SERVER_SECRET, SHARED_SECRET] {
            fixture.edit_object(path, |it| mark_as_issued(it, path));
        }

        fixture.sync().await;
        fixture.issue_for_user(&fixture.ca);
        fixture.issue_for_cluster(&fixture.ca);
        fixture.reconcile_after(0).await.unwrap();
        fixture
    }

    fn issue_for_cluster(&self, ca: &CertificateAuthority) {
        for (path, names) in [(SERVER_SECRET, &["localhost"][..]), (SHARED_SECRET, &[])] {
            let issued_path = names::issued_secret(path);
            let name = issued_path.strip_prefix("secrets/").unwrap();
            let mut issued = secret(name, &issue(ca, None, names));
            mark_as_issued(&mut issued, path);
            self.harness.insert(&issued_path, issued);
        }
    }

    fn issue_for_user(&self, ca: &CertificateAuthority) {
        if !self.harness.get(CERTIFICATE).is_null() {
            self.issue_with_cert_manager(ca, "orders");
        }
    }

    /// Writes all that is due this many minutes from now.
    async fn reconcile_after(&self, minutes: i64) -> anyhow::Result<()> {
        let now = Timestamp::now() + SignedDuration::from_mins(minutes);
        let (client, context) = (&self.harness.client, &self.harness.context);
        let cluster = cluster(&self.spec, &self.platform);
        let admin = UserAdmin {
            client: &self.administrator,
            cluster_id: "7",
        };
        let sync = || {
            let outcome = sync_users(context, &cluster, true, Some(admin), now);
            outcome.map(Result::unwrap).boxed()
        };

        for _ in 0..MAX_PASSES {
            let observed = observe_certificates(client, &cluster, now).await?;
            if observed.due.is_empty() {
                sync().await;
                return Ok(());
            }
            Box::pin(write_certificates(client, &cluster, &observed, sync(), now)).await?;
        }
        panic!("{:#?}", self.harness.server.changes.lock());
    }

    fn mounted_files(&self) -> [Files; 3] {
        MOUNTED.map(|path| ["ca.crt", "tls.crt"].map(|key| self.text(path, key)))
    }
}

fn mark_as_issued(secret: &mut Value, mounted_path: &str) {
    let certificate = mounted_path.strip_prefix("secrets/").unwrap();
    secret["metadata"]["annotations"] = json!({"cert-manager.io/certificate-name": certificate});
}

fn trusts(bundle: &str, certificate: &str) -> bool {
    let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
    let store = TrustStore::from_pem(bundle.as_bytes()).unwrap();
    (store.verify(&certificate, &[], Usage::Client, UnixTime::now())).is_ok()
}

#[tokio::test]
async fn everybody_trusts_everybody_while_cert_manager_changes_its_ca() {
    for authentication in ["Password", "Certificate"] {
        let fixture = Fixture::with_cert_manager(authentication).await;
        let renewed_ca = another_ca(&fixture);
        fixture.issue_for_cluster(&renewed_ca);
        fixture.issue_for_user(&renewed_ca);

        // Each has loaded either the latest files, or those from before the pause.
        let mut before = fixture.mounted_files();
        for minutes in [0, 11, 22] {
            fixture.reconcile_after(minutes).await.unwrap();
            let after = fixture.mounted_files();
            assert_ne!(after, before, "after {minutes} minutes");
            fixture.reconcile_after(minutes + 9).await.unwrap();
            assert_eq!(fixture.mounted_files(), after, "after {minutes} minutes");

            for [bundle, _] in before.iter().chain(&after) {
                for [_, certificate] in before.iter().chain(&after) {
                    assert!(trusts(bundle, certificate), "after {minutes} minutes");
                }
            }
            assert_eq!(fixture.ready_condition(), READY);
            before = after;
        }

        for [bundle, _] in before {
            assert_eq!(bundle, renewed_ca.trust_bundle());
        }
    }
}

#[tokio::test]
async fn old_ca_stays_trusted_while_a_user_needs_it() {
    let fixture = Fixture::with_cert_manager("Certificate").await;
    let renewed_ca = another_ca(&fixture);
    fixture.issue_for_cluster(&renewed_ca);
    fixture.reconcile_after(0).await.unwrap();

    for minutes in [11, 22] {
        let error = fixture.reconcile_after(minutes).await.unwrap_err();
        assert!(error.to_string().contains("orders-user"), "{error}");
    }
    let [[bundle, _], _, [_, certificate]] = fixture.mounted_files();
    assert!(trusts(&bundle, &certificate));

    fixture.issue_for_user(&renewed_ca);
    for minutes in [23, 34] {
        fixture.reconcile_after(minutes).await.unwrap();
    }
    assert_eq!(fixture.text(SECRET, "ca.crt"), renewed_ca.trust_bundle());
}

#[tokio::test]
async fn newer_user_certificate_from_an_unknown_ca_has_the_clusters_reissued() {
    let fixture = Fixture::with_cert_manager("Certificate").await;
    let before = fixture.mounted_files();
    let issued_server_secret = names::issued_secret(SERVER_SECRET);
    fixture.issue_for_user(&another_ca(&fixture));
    let set_creation = |path: &str, time: Timestamp| {
        fixture.edit_object(path, |it| {
            it["metadata"]["creationTimestamp"] = json!(Time(time))
        });
    };

    let now = Timestamp::now();
    set_creation(ISSUED_SECRET, now);
    fixture.reconcile_after(0).await.unwrap();
    assert!(fixture.harness.get(&issued_server_secret).is_null());

    // Even if the new certificates do not help, they are not requested again.
    fixture.issue_for_cluster(&fixture.ca);
    set_creation(&issued_server_secret, now);
    assert_eq!(fixture.mounted_files(), before);
    fixture.reconcile_after(0).await.unwrap();
    assert!(fixture.harness.get(&issued_server_secret).is_object());
}

#[tokio::test]
async fn deleting_a_mounted_secret_forces_a_renewal_by_cert_manager() {
    let fixture = Fixture::with_cert_manager("Password").await;
    let before = fixture.mounted_files();
    let issued = [SERVER_SECRET, SHARED_SECRET].map(names::issued_secret);

    fixture.remove(SERVER_SECRET);
    fixture.reconcile_after(0).await.unwrap();
    assert_eq!(fixture.mounted_files(), before);
    assert!(fixture.harness.get(&issued[0]).is_null());
    assert!(fixture.harness.get(&issued[1]).is_object());

    fixture.issue_for_cluster(&fixture.ca);
    fixture.reconcile_after(0).await.unwrap();
    let [copy, source] = [SERVER_SECRET, &issued[0]].map(|path| fixture.text(path, "tls.crt"));
    assert_eq!(copy, source);
}

#[tokio::test]
async fn pause_of_the_built_in_ca_waits_for_a_users_secret() {
    let mut fixture = Fixture::new().await;
    for path in [SERVER_SECRET, SHARED_SECRET] {
        fixture.remove(path);
    }
    fixture.reconcile_after(0).await.unwrap();
    let pause = |fixture: &Fixture| {
        let ca = fixture.harness.get("secrets/secure-ca");
        ca["metadata"]["annotations"]["metastore.io/ca-rotation-step-at"].clone()
    };

    fixture.harness.server.faults.lock().denied_paths = vec![SECRET];
    fixture.set_issuer(json!({"operatorCA": {"rotation": 1}}));
    let error = fixture.reconcile_after(0).await.unwrap_err();
    assert!(error.to_string().contains("orders-user"), "{error}");
    assert_eq!(pause(&fixture), "");

    fixture.harness.server.faults.lock().denied_paths.clear();
    fixture.reconcile_after(0).await.unwrap();
    assert_ne!(pause(&fixture), "");
    let [users, members] = [SECRET, SERVER_SECRET].map(|path| fixture.text(path, "ca.crt"));
    assert_eq!(users, members);
}
