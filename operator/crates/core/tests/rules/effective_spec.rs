//! The effective spec: the user's spec, constrained by the volumes and by rollbacks.

use super::*;

#[test]
fn rollback_does_not_undo_a_scale_out() {
    // Of five members, one may just be missing because it is being replaced.
    for (members, desired, expected) in [(5, 5, 5), (4, 5, 5), (3, 5, 3), (5, 1, 3)] {
        let (mut spec, mut observed) = healthy_cluster(members);
        let good = ClusterSpec {
            replicas: 3,
            ..spec.clone()
        };
        observed.persisted.as_mut().unwrap().good_spec = serde_json::to_string(&good).ok();
        spec.replicas = desired;
        spec.maintenance.window = Some(one_hour_window("not a schedule"));

        let context = SpecContext {
            persisted: observed.persisted.clone(),
            ..SpecContext::default()
        };
        let effective = EffectiveSpec::new(&spec, &context);
        let (_, rolled_back) = effective.roll_back(&observed, &context, now()).unwrap();
        assert_eq!(rolled_back.spec.replicas, expected, "{members}, {desired}");
    }
}

/// The generation restarts at 1 when an object is deleted and recreated.
#[test]
fn bad_template_is_identified_by_generation_and_hash() {
    let to_json = |spec: &ClusterSpec| serde_json::to_string(spec).unwrap();
    let good = ClusterSpec::default();
    let desired = ClusterSpec {
        replicas: 5,
        hibernated: true,
        ..ClusterSpec::default()
    };
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            good_spec: Some(to_json(&good)),
            good_template: Some("old".into()),
            bad_template: Some(BadTemplate {
                generation: 2,
                template_hash: BadTemplate::hash(&Observation {
                    serialized_template: "bad".into(),
                    ..Observation::default()
                }),
                message: "m1 did not serve".into(),
                first_failure: ago(60),
                last_failure: ago(60),
            }),
            ..PersistedState::default()
        }),
        ..SpecContext::default()
    };

    let effective = EffectiveSpec::new(&desired, &spec_context);
    let roll_back_at = |at: Timestamp, generation: i64, hash: &str, spec: &ClusterSpec| {
        let observed = Observation {
            generation,
            serialized_template: hash.into(),
            serialized_spec: to_json(spec),
            ..Observation::default()
        };
        effective.roll_back(&observed, &spec_context, at)
    };
    let roll_back = |generation: i64, hash: &str, spec: &ClusterSpec| {
        roll_back_at(now(), generation, hash, spec)
    };

    let ((reason, message), rolled_back) = roll_back(2, "bad", &desired).unwrap();
    assert_eq!(
        (reason.as_str(), message.as_str()),
        ("RolledBack", "m1 did not serve")
    );
    assert_eq!(rolled_back.good_template.as_deref(), Some("old"));
    assert_eq!(rolled_back.spec.replicas, good.replicas);
    assert!(
        rolled_back.spec.hibernated,
        "hibernation is not rolled back"
    );

    assert_eq!(roll_back(2, "fixed", &desired), None);
    assert_eq!(
        roll_back(3, "bad", &desired),
        None,
        "a new generation is retried"
    );

    let ((reason, _), _) = roll_back(2, "bad", &good).unwrap();
    assert_eq!(reason, "OperatorRolledBack", "the spec is unchanged");

    let later = now() + Duration::from_secs(3600);
    let is_retried = |spec: &ClusterSpec| roll_back_at(later, 2, "bad", spec).is_none();
    assert!(
        is_retried(&good),
        "a template from an operator upgrade is retried"
    );
    assert!(
        !is_retried(&desired),
        "a bad spec must be fixed by the user"
    );
}

/// One spec update both breaks the Pod template and changes the auth, PVC retention and recovery
/// settings.
#[test]
fn rollback_keeps_auth_and_volume_retention_settings() {
    let good = r#"{"auth": {"enabled": false}}"#.to_owned();
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            good_spec: Some(good),
            ..PersistedState::default()
        }),
        ..SpecContext::default()
    };
    let mut desired = ClusterSpec::default();
    desired.auth.enabled = Some(true);
    desired.storage.retain.when_replaced = RetainPolicy::Retain;
    desired.recovery.member_replacement.enabled = false;

    let rolled_back = |is_auth_enabled: Option<bool>| {
        let observed = Observation {
            name_conflicts: vec!["Service/c".into()],
            is_auth_enabled,
            ..Observation::default()
        };
        let effective = EffectiveSpec::new(&desired, &spec_context);
        effective
            .roll_back(&observed, &spec_context, now())
            .unwrap()
            .1
            .spec
    };

    let spec = rolled_back(Some(true));
    assert!(spec.auth.is_enabled());
    assert_eq!(spec.storage.retain, desired.storage.retain);
    assert_eq!(spec.recovery, desired.recovery);
    assert!(
        rolled_back(None).auth.is_enabled(),
        "auth may already be enabled"
    );
    assert!(
        !rolled_back(Some(false)).auth.is_enabled(),
        "enabling auth waits for a good spec"
    );
}

#[test]
fn effective_spec_reflects_existing_volumes_and_versions() {
    let claim = |requested_gib: u64, capacity_gib: u64| ClaimObservation {
        requested_bytes: requested_gib << 30,
        capacity_bytes: capacity_gib << 30,
        ..ClaimObservation::default()
    };
    let spec_context = SpecContext {
        persisted: Some(PersistedState {
            cluster_id: Some(7),
            ..PersistedState::default()
        }),
        claims: vec![claim(20, 10), claim(15, 15), claim(20, 0)],
        image_tags: vec!["0.10.0".into(), "0.9.1".into(), "latest".into()],
    };
    let mut desired = ClusterSpec::default();
    let effective = EffectiveSpec::new(&desired, &spec_context);
    assert_eq!(effective.smallest_volume_bytes, Some(10 << 30));
    let size = effective.spec.storage.size.units();
    assert_eq!(size, Some(15 << 30), "the size is the smallest PVC request");
    assert_eq!(effective.spec.version.as_deref(), Some("0.9.1"));
    desired.storage.auto_grow = Some(AutoGrow::default());
    let effective = EffectiveSpec::new(&desired, &spec_context);
    assert_eq!(effective.spec.storage.size.units(), Some(20 << 30));
}

/// The previous quota applies until the volumes have grown. Falling back to a lower one could block
/// writes.
#[test]
fn quota_increase_waits_for_volume_expansion() {
    let quota = |previous_quota: Option<&str>, desired: Option<&str>, volume_gib: u64| {
        let spec = |quota: Option<&str>| {
            let mut spec = ClusterSpec::default();
            spec.storage.size = "50Gi".into();
            spec.config.quota = quota.map(Into::into);
            spec
        };
        let spec_context = SpecContext {
            persisted: Some(PersistedState {
                good_spec: Some(serde_json::to_string(&spec(previous_quota)).unwrap()),
                ..PersistedState::default()
            }),
            claims: vec![ClaimObservation {
                capacity_bytes: volume_gib << 30,
                ..ClaimObservation::default()
            }],
            ..SpecContext::default()
        };
        let quota = EffectiveSpec::new(&spec(desired), &spec_context)
            .spec
            .config
            .quota;
        quota.map(|quota| quota.0)
    };

    for (previous_quota, desired, volume_gib, expected) in [
        (Some("8Gi"), Some("40Gi"), 10, Some("8Gi")),
        (Some("8Gi"), Some("40Gi"), 50, Some("40Gi")),
        (Some("8Gi"), None, 10, Some("8Gi")),
        (Some("8Gi"), None, 50, None),
        (Some("8Gi"), Some("2Gi"), 10, Some("2Gi")),
        // The smallest volume is too small even for the previous quota.
        (Some("8Gi"), Some("40Gi"), 5, None),
        (None, Some("40Gi"), 10, None),
    ] {
        let actual = quota(previous_quota, desired, volume_gib);
        assert_eq!(
            actual.as_deref(),
            expected,
            "{desired:?} on {volume_gib} Gi"
        );
    }
}

/// Only the volumes are left, and the peer URLs stored on them may be plaintext.
#[test]
fn members_accept_plaintext_and_tls_after_the_identity_config_map_is_lost() {
    let mode = |spec_context: &SpecContext| {
        let effective = EffectiveSpec::new(&ClusterSpec::default(), spec_context);
        effective.spec.tls.peer.mode
    };
    let new_cluster = SpecContext::default();
    assert_eq!(mode(&new_cluster), TlsMode::Required);
    let volumes_only = SpecContext {
        claims: vec![ClaimObservation::default()],
        ..SpecContext::default()
    };
    assert_eq!(mode(&volumes_only), TlsMode::Preferred);
}
