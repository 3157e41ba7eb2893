//! Authentication and client TLS: a value in the spec is obeyed, and an absent value keeps what the
//! cluster has.

use metastore_operator_api::{AccessSettings, ClientTlsMode};
use serde_json::{Value, json};

use super::*;

fn spec(value: Value) -> ClusterSpec {
    serde_json::from_value(value).unwrap()
}

fn open() -> Value {
    json!({"auth": {"enabled": false}, "tls": {"client": {"mode": "Disabled"}}})
}

fn customized() -> Value {
    json!({
        "auth": {"rootSecretRef": {"name": "own"}},
        "tls": {
            "client": {"clientAuth": true, "altNames": ["store.example.org"]},
            "issuer": {"operatorCA": {"rotation": 2}},
        },
    })
}

fn access_of_new(value: Value) -> AccessSettings {
    resolve(value, &SpecContext::default())
}

fn resolve(value: Value, context: &SpecContext) -> AccessSettings {
    let effective = EffectiveSpec::new(&spec(value), context);
    effective.spec.access().unwrap()
}

fn context_of(observed: &Observation) -> SpecContext {
    SpecContext {
        persisted: observed.persisted.clone(),
        ..SpecContext::default()
    }
}

/// A healthy cluster that was created with this spec.
fn created_with(value: Value) -> Observation {
    let (_, mut observed) = healthy_cluster(3);
    let effective = EffectiveSpec::new(&spec(value), &SpecContext::default()).spec;
    let persisted = observed.persisted.as_mut().unwrap();
    persisted.access = effective.access();
    persisted.good_spec = serde_json::to_string(&effective).ok();
    observed.has_root_password = true;
    observed
}

fn decide_with(value: Value, observed: &Observation) -> Decision {
    let effective = EffectiveSpec::new(&spec(value), &context_of(observed));
    decide(&effective.spec, observed, now())
}

#[test]
fn new_and_restored_clusters_are_closed_but_a_mirror_is_not() {
    let restored = json!({"bootstrap": {"restore": {"backupRef": {"name": "b"}}}});
    for value in [json!({}), restored] {
        let access = access_of_new(value);
        assert!(access.auth_enabled);
        assert_eq!(access.client_tls_mode, ClientTlsMode::Required);
        assert!(access.issuer.unwrap().operator_ca.is_some());
    }

    let mirror = json!({"bootstrap": {"mirror": {"endpoints": ["a"]}}});
    assert_eq!(access_of_new(mirror), access_of_new(open()));
}

#[test]
fn absent_values_keep_what_either_record_has() {
    for original in [open(), customized()] {
        let expected = access_of_new(original.clone());
        let complete = context_of(&created_with(original));

        let mut good_spec_only = complete.clone();
        good_spec_only.persisted.as_mut().unwrap().access = None;
        let claims_only = SpecContext {
            claims: vec![ClaimObservation {
                access: Some(expected.clone()),
                ..ClaimObservation::default()
            }],
            ..SpecContext::default()
        };

        for context in [complete, good_spec_only, claims_only] {
            assert_eq!(resolve(json!({}), &context), expected);
        }
    }
}

#[test]
fn cluster_over_claims_is_closed_unless_all_records_say_otherwise() {
    let closed = access_of_new(json!({}));
    let disagreeing = vec![Some(closed.clone()), Some(access_of_new(open()))];
    for records in [vec![None], disagreeing] {
        let claims = records.into_iter().map(|access| ClaimObservation {
            access,
            ..ClaimObservation::default()
        });
        let context = SpecContext {
            claims: claims.collect(),
            ..SpecContext::default()
        };
        assert_eq!(resolve(json!({}), &context), closed);
    }
}

#[test]
fn explicit_values_replace_kept_ones() {
    let context = context_of(&created_with(customized()));
    let tls = |tls: Value| resolve(json!({"tls": tls}), &context);
    let secrets = json!({"secrets": {"server": "s", "peer": "p", "client": "c"}});

    assert!(!resolve(open(), &context).auth_enabled);
    assert!(!tls(json!({"client": {"clientAuth": false}})).client_auth);
    assert!(tls(json!({"client": {"mode": "Permissive"}})).client_auth);
    assert!(!tls(json!({"client": {"mode": "Disabled"}})).client_auth);
    assert!(
        tls(json!({"client": {"altNames": []}}))
            .alt_names
            .is_empty()
    );
    assert!(tls(json!({"issuer": secrets})).alt_names.is_empty());
}

/// The good spec would come too late, because a rolling restart can wait for days.
#[test]
fn settings_are_recorded_before_they_take_effect() {
    let mut observed = created_with(open());
    observed.is_auth_enabled = Some(false);

    let action = decide_with(json!({"auth": {"enabled": true}}), &observed).action;
    let Action::UpdateState(change @ StateUpdate::RecordAccess(_)) = action else {
        panic!("{action:?}");
    };
    apply_change(&mut observed, &change, now());

    let decision = decide_with(json!({}), &observed);
    assert_eq!(decision.action, Action::EnableAuth);
    assert!(decision.status.access.unwrap().auth_enabled);
}

#[test]
fn rules_of_the_crd_also_hold_for_kept_values() {
    let client = |client: Value| json!({"tls": {"client": client}});
    let mode = |mode: &str| client(json!({"mode": mode}));
    let cert_manager = json!({"tls": {"issuer": {"certManager": {"issuerRef": {"name": "a"}}}}});

    for (original, changed, error) in [
        (json!({}), mode("Disabled"), Some("two steps")),
        (open(), mode("Required"), Some("two steps")),
        (json!({}), mode("Permissive"), None),
        (mode("Permissive"), mode("Disabled"), None),
        (
            open(),
            client(json!({"clientAuth": true})),
            Some("needs TLS"),
        ),
        (
            cert_manager,
            json!({"tls": {"duration": "59m"}}),
            Some("1h"),
        ),
    ] {
        let decision = decide_with(changed.clone(), &created_with(original));
        let accepted = condition(&decision.status, "Accepted");
        assert_eq!(accepted.status == "True", error.is_none(), "{changed}");
        assert!(accepted.message.contains(error.unwrap_or_default()));
    }
}

#[test]
fn permissive_counts_only_once_all_members_have_it() {
    let mode = |mode: &str| json!({"tls": {"client": {"mode": mode}}});

    for (from, to) in [("Disabled", "Required"), ("Required", "Disabled")] {
        let mut observed = created_with(mode(from));
        let recorded = resolve(mode("Permissive"), &context_of(&observed));
        observed.persisted.as_mut().unwrap().access = Some(recorded);

        for has_restarted in [false, true] {
            observed.members[2].lacks_tls = !has_restarted && from == "Disabled";
            observed.members[2].requires_tls = !has_restarted && from == "Required";
            let decision = decide_with(mode(to), &observed);
            let accepted = condition(&decision.status, "Accepted");
            assert_eq!(accepted.status == "True", has_restarted, "{from} to {to}");
        }
    }
}

#[test]
fn new_cluster_without_peer_tls_must_disable_authentication_explicitly() {
    let mut value = json!({"tls": {"peer": {"mode": "Disabled"}}});
    let why = decide_with(value.clone(), &Observation::default()).why;
    assert!(why.contains("auth.enabled to false"), "{why}");

    value["auth"] = json!({"enabled": false});
    let action = decide_with(value, &Observation::default()).action;
    assert!(matches!(action, Action::CreateState { .. }), "{action:?}");
}

#[test]
fn rollback_does_not_keep_the_issuer_that_failed() {
    let mut observed = created_with(open());
    let issuer = json!({"certManager": {"issuerRef": {"name": "a"}}});
    let broken = json!({"tls": {"client": {"mode": "Permissive"}, "issuer": issuer}});
    let recorded = resolve(broken.clone(), &context_of(&observed));
    observed.persisted.as_mut().unwrap().access = Some(recorded);

    let context = context_of(&observed);
    let effective = EffectiveSpec::new(&spec(broken), &context);
    let (_, rolled_back) = effective.roll_back(&observed, &context, now()).unwrap();

    assert_eq!(rolled_back.spec.access(), Some(access_of_new(open())));
}
