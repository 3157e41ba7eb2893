//! Rotates a CA while the operator crashes and stays down, and while the CA's Secret is lost.
//!
//! Safety: at every step, each member and each client holds a certificate that all who need it
//! trust, and that has not expired. Liveness: once the faults stop, only the newest CA is left.

use std::convert::Infallible;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use metastore_operator_api::TlsSpec;
use metastore_operator_core::{
    CertificateAuthority, KeyPair, LeafFacts, RotationFacts, leaf_lifetime, renewal_horizon,
};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;

const STEP: SignedDuration = SignedDuration::from_mins(1);
const FAULT_STEPS: usize = 1500;
/// Enough for a rotation in progress, and for another one that was requested meanwhile.
const CONVERGENCE_STEPS: usize = 400;
/// The longest outage of the operator. Several pauses fit into it, but no certificate expires.
const MAX_OUTAGE_STEPS: u32 = 200;
/// How long a kubelet may take to update a mounted Secret.
const MEMBER_RELOAD_STEPS: u32 = 2;
/// How long a client may take to reload its files: a little less than `rotationPause`.
const CLIENT_RELOAD_STEPS: u32 = 55;

/// The Secrets, by index: that of the members, the shared client certificate, and those of users.
const SERVER: usize = 0;
const FIRST_USER: usize = 2;
const SECRETS: usize = 4;

#[derive(Clone, Debug, PartialEq)]
struct Leaf {
    /// The certificate of the CA that has signed it.
    signer: String,
    expiry: Timestamp,
    bundle: String,
}

/// A member or a client, with the files that it has loaded from its Secret.
#[derive(Debug)]
struct Holder {
    secret: usize,
    loaded: Leaf,
    /// For how many steps the Secret has been different.
    lag: u32,
}

#[derive(Debug)]
struct World {
    now: Timestamp,
    tls: TlsSpec,
    ca: Option<CertificateAuthority>,
    secrets: Vec<Leaf>,
    holders: Vec<Holder>,
    generated: u32,
    outage_steps: u32,
}

impl World {
    fn new() -> Self {
        let issuer = json!({"operatorCA": {"rotationPause": "1h"}});
        let tls = json!({"issuer": issuer, "duration": "48h", "renewBefore": "32h"});
        let tls = serde_json::from_value(tls).unwrap();
        let now = Timestamp::from_second(1_800_000_000).unwrap();

        let ca = CertificateAuthority::new(key_pair(0), None, &tls);
        let leaf = sign(&ca, &tls, now);
        let holders = [SERVER, SERVER].into_iter().chain(0..SECRETS);
        let holders = holders.map(|secret| Holder {
            secret,
            loaded: leaf.clone(),
            lag: 0,
        });
        Self {
            holders: holders.collect(),
            secrets: vec![leaf; SECRETS],
            ca: Some(ca),
            now,
            tls,
            generated: 0,
            outage_steps: 0,
        }
    }

    fn inject_fault(&mut self, random: &mut StdRng) {
        match random.random_range(0..600) {
            0..3 => {
                let issuer = self.tls.issuer.as_mut().unwrap();
                issuer.operator_ca.as_mut().unwrap().rotation += 1;
            }
            3 => self.ca = None,
            _ => {}
        }
    }

    /// Makes one write, after which the operator may crash and stay down.
    fn reconcile(&mut self, crash_probability: f64, random: &mut StdRng) {
        if self.outage_steps > 0 {
            self.outage_steps -= 1;
        } else if self.write_once() && random.random_bool(crash_probability) {
            self.outage_steps = random.random_range(1..=MAX_OUTAGE_STEPS);
        }
    }

    /// Does what `certificates.rs` of the operator does. Returns false if nothing is due.
    fn write_once(&mut self) -> bool {
        let horizon = renewal_horizon(&self.tls, self.now);
        let Some(ca) = self.ca.clone() else {
            if self.secrets.iter().all(|leaf| leaf.expiry >= horizon) {
                return false;
            }
            self.generated += 1;
            let trusted = Some(self.secrets[SERVER].bundle.clone());
            self.ca = Some(CertificateAuthority::new(
                key_pair(self.generated),
                trusted,
                &self.tls,
            ));
            return true;
        };
        assert!(ca.is_trusted_by(&self.secrets[SERVER].bundle));

        // The users' Secrets come before a rotation step, too.
        for (index, leaf) in self.secrets.iter_mut().enumerate() {
            let needs_renewal = leaf.expiry < horizon;
            let is_due = ca.is_leaf_due(&LeafFacts {
                trust_bundle: &leaf.bundle,
                is_signed_by_current: leaf.signer == ca.current.0,
                needs_renewal,
            });
            let renews_user = index >= FIRST_USER
                && needs_renewal
                && ca.may_renew_user_certificate(leaf.expiry, self.now);

            if renews_user || (is_due && ca.has_signing_key()) {
                *leaf = sign(&ca, &self.tls, self.now);
                return true;
            }
            if is_due {
                leaf.bundle = ca.trust_bundle();
                return true;
            }
        }

        let facts = RotationFacts {
            next_expiry: self.secrets[..FIRST_USER].iter().map(|it| it.expiry).min(),
            ..RotationFacts::default()
        };
        let Some(step) = ca.next_step(&self.tls, &facts, self.now) else {
            return false;
        };
        self.generated += 1;
        let generate = || Ok::<_, Infallible>(key_pair(self.generated));
        self.ca = ca.after_step(step, &self.tls, self.now, generate).ok();
        true
    }

    fn reload(&mut self, random: &mut StdRng) {
        for holder in &mut self.holders {
            let secret = &self.secrets[holder.secret];
            if holder.loaded == *secret {
                continue;
            }

            let limit = if holder.secret == SERVER {
                MEMBER_RELOAD_STEPS
            } else {
                CLIENT_RELOAD_STEPS
            };
            holder.lag += 1;
            if holder.lag >= limit || random.random_ratio(1, 2 * limit) {
                holder.loaded = secret.clone();
                holder.lag = 0;
            }
        }
    }

    fn step(&mut self, crash_probability: f64, random: &mut StdRng, seed: u64) {
        self.now += STEP;
        self.reconcile(crash_probability, random);
        self.reload(random);

        let trusts = |a: &Holder, b: &Holder| a.loaded.bundle.contains(&b.loaded.signer);
        for member in self.holders.iter().filter(|it| it.secret == SERVER) {
            for other in &self.holders {
                assert!(
                    trusts(member, other)
                        && trusts(other, member)
                        && other.loaded.expiry > self.now,
                    "SEED={seed}: {other:?} cannot connect to {member:?} in {self:#?}"
                );
            }
        }
    }
}

fn key_pair(number: u32) -> KeyPair {
    (format!("<CA {number}>\n"), "key".into())
}

fn sign(ca: &CertificateAuthority, tls: &TlsSpec, now: Timestamp) -> Leaf {
    Leaf {
        signer: ca.signer().0.clone(),
        expiry: now + leaf_lifetime(tls),
        bundle: ca.trust_bundle(),
    }
}

#[test]
fn members_and_clients_trust_each_other_throughout_every_rotation() {
    for seed in metastore_mutations::seeds(60) {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new();

        for _ in 0..FAULT_STEPS {
            world.inject_fault(&mut random);
            world.step(0.1, &mut random, seed);
        }
        // A lost CA is replaced only once a certificate is due.
        world.outage_steps = 0;
        while world.ca.is_none() {
            world.step(0.0, &mut random, seed);
        }
        for _ in 0..CONVERGENCE_STEPS {
            world.step(0.0, &mut random, seed);
        }

        let newest = &world.ca.as_ref().unwrap().current.0;
        let is_settled = |it: &Holder| it.loaded.signer == *newest && it.loaded.bundle == *newest;
        assert!(
            world.holders.iter().all(is_settled),
            "SEED={seed}: {world:#?}"
        );
    }
}
