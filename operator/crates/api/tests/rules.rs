//! Tests each CEL validation rule of the CRDs with a valid and an invalid object, on create and on
//! update. The rules are evaluated as the API server would; `make e2e SUITE=operator` checks that a
//! real API server accepts them.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use kube_cel::{CompiledSchema, ErrorKind, Validator, compile_schema};
use metastore_operator_api::{ClusterSpec, LocalReference, definitions, extra_config, root_schema};
use serde::Deserialize as _;
use serde_json::{Value, json};

/// A test case for one rule.
struct Case {
    kind: &'static str,
    message_prefix: &'static str,
    /// The old spec, for transition rules.
    old: Option<Value>,
    accepted: Value,
    rejected: Value,
}

/// A rule that does not depend on the old object.
fn rule_case(
    kind: &'static str,
    message_prefix: &'static str,
    accepted: Value,
    rejected: Value,
) -> Case {
    Case {
        kind,
        message_prefix,
        old: None,
        accepted,
        rejected,
    }
}

fn transition_case(
    kind: &'static str,
    message_prefix: &'static str,
    old: Value,
    accepted: Value,
    rejected: Value,
) -> Case {
    Case {
        kind,
        message_prefix,
        old: Some(old),
        accepted,
        rejected,
    }
}

/// A pseudo-field of a test spec that sets the object's name, for rules about names.
const NAME: &str = "name of the object";
/// A pseudo-field of a test spec that sets the object's status.
const STATUS: &str = "status of the object";
const CLUSTER: &str = "MetaStoreCluster";
const BACKUP: &str = "MetaStoreBackup";
const SCHEDULE: &str = "MetaStoreBackupSchedule";
const STORE: &str = "MetaStoreBackupStore";
const TASK: &str = "MetaStoreTask";
const USER: &str = "MetaStoreUser";
/// kube-cel has no tz database, so only the e2e suite checks that this rule rejects an unknown
/// name.
const TIME_ZONE: &str = "timeZone must be in the tz database";
const CRON: &str = "schedule must be a cron expression";

/// A rule about one field of a cluster's spec. `path` has dots between its parts.
fn field_case(message_prefix: &'static str, path: &str, accepted: Value, rejected: Value) -> Case {
    let nest = |value| {
        path.rsplit('.')
            .fold(value, |inner: Value, name| json!({name: inner}))
    };
    rule_case(CLUSTER, message_prefix, nest(accepted), nest(rejected))
}

fn cases() -> Vec<Case> {
    [structure_cases(), setting_cases(), store_cases()]
        .into_iter()
        .flatten()
        .collect()
}

/// Rules against settings that would be ignored, or that Kubernetes or the server would reject
/// later.
fn setting_cases() -> Vec<Case> {
    let extra = |key: &str| json!({"config": {"extraConfig": {key: "1"}}});
    let use_field = extra_config::KEYS_WITH_FIELDS.map(|(key, field)| {
        let message = format!("set {field} instead of {key}").leak();
        rule_case(CLUSTER, message, extra("max-txn-ops"), extra(key))
    });
    let window = |duration: &str, zone: &str| json!({"schedule": "0 3 * * *", "duration": duration, "timeZone": zone});
    let schedule = |zone: &str| json!({"clusterRef": {"name": "a"}, "storeRef": {"name": "a"}, "schedule": "@daily", "timeZone": zone});
    let with_cron = |mut spec: Value, text: &str| {
        spec["schedule"] = json!(text);
        spec
    };
    let typed = |typed: extra_config::TypedKeys, accepted: &str, rejected: &str| {
        let [accepted, rejected] = [accepted, rejected].map(|it| json!({typed.keys[0]: it}));
        field_case(typed.message, "config.extraConfig", accepted, rejected)
    };
    let user = |length: usize| json!({"clusterRef": {"name": "a"}, NAME: "a".repeat(length)});
    let secrets = json!({"secrets": {"server": "s", "peer": "p", "client": "c"}});
    let ca = json!({"operatorCA": {}});

    let mut cases = vec![
        rule_case(
            CLUSTER,
            "the name must start with a letter",
            json!({NAME: "a-1"}),
            json!({NAME: "a.b"}),
        ),
        rule_case(
            USER,
            "the name must not be longer than 248",
            user(248),
            user(249),
        ),
        rule_case(
            SCHEDULE,
            CRON,
            with_cron(schedule("UTC"), "*/5 1-3 * JAN MON"),
            with_cron(schedule("UTC"), "0 25 * * *"),
        ),
        field_case(
            CRON,
            "maintenance.window",
            window("1h", "UTC"),
            with_cron(window("1h", "UTC"), "daily"),
        ),
        typed(extra_config::NUMBERS, "10485760", "10Mi"),
        typed(extra_config::DURATIONS, "5000000000", "5s"),
        typed(extra_config::BOOLEANS, "true", "yes"),
        typed(extra_config::LISTS, r#"["a", "b"]"#, "a,b"),
        rule_case(SCHEDULE, TIME_ZONE, schedule("UTC"), schedule("Local")),
        field_case(
            TIME_ZONE,
            "maintenance.window",
            window("1h", "UTC"),
            window("1h", "Local"),
        ),
        field_case(
            "duration must not be zero",
            "maintenance.window",
            window("1d", "UTC"),
            window("0h", "UTC"),
        ),
        rule_case(
            CLUSTER,
            "extraConfig has a key that is unknown",
            extra("max-txn-ops"),
            extra("max-txn-opps"),
        ),
        rule_case(
            CLUSTER,
            "storage.autoGrow cannot raise",
            json!({"storage": {"autoGrow": {"maxSize": "1Ti"}}}),
            json!({"storage": {"autoGrow": {"maxSize": "1Ti"}}, "config": {"quota": "1Gi"}}),
        ),
        field_case(
            "size must be between",
            "storage.size",
            json!("1Pi"),
            json!("10"),
        ),
        field_case(
            "quota must be at least",
            "config.quota",
            json!("64Ki"),
            json!("100m"),
        ),
        field_case(
            "heartbeatInterval must be at least",
            "config.electionTimeout",
            json!("50s"),
            json!("51s"),
        ),
        field_case(
            "members ignore ETCD_",
            "config.extraEnvironment",
            json!({"HTTPS_PROXY": "a"}),
            json!({"ETCD_LOG_LEVEL": "debug"}),
        ),
        field_case(
            "the operator sets the labels",
            "pods.labels",
            json!({"app.kubernetes.io/version": "1"}),
            json!({"app.kubernetes.io/name": "a"}),
        ),
        field_case(
            "the operator sets the annotations",
            "pods.annotations",
            json!({"metastore.io/restarted-at": "1"}),
            json!({"metastore.io/phase": "a"}),
        ),
        field_case(
            "keys must be valid in a label",
            "storage.labels",
            json!({"example.com/team": "a"}),
            json!({"my team": "a"}),
        ),
        field_case(
            "labels and annotations apply only",
            "pods.serviceAccount",
            json!({"labels": {"a": "b"}}),
            json!({"labels": {"a": "b"}, "name": "own"}),
        ),
        field_case(
            "clientPodLabels, clientNamespaces and",
            "networkPolicy",
            json!({"clientNamespaces": ["a"]}),
            json!({"clientNamespaces": ["a"], "enabled": false}),
        ),
        field_case(
            "nodePort and externalTrafficPolicy",
            "service",
            json!({"nodePort": 30000, "type": "NodePort"}),
            json!({"nodePort": 30000}),
        ),
        field_case(
            "loadBalancerClass and",
            "service",
            json!({"loadBalancerClass": "a", "type": "LoadBalancer"}),
            json!({"loadBalancerClass": "a", "type": "NodePort"}),
        ),
        field_case(
            "duration must be at least 10s",
            "tls.duration",
            json!("90d"),
            json!("9s"),
        ),
        field_case(
            "renewBefore must not be zero",
            "tls.renewBefore",
            json!("30d"),
            json!("0s"),
        ),
        field_case(
            "client.altNames has no effect",
            "tls",
            json!({"client": {"altNames": ["a"]}, "issuer": ca}),
            json!({"client": {"altNames": ["a"]}, "issuer": secrets}),
        ),
        field_case(
            "clientAuth needs TLS",
            "tls",
            json!({"client": {"clientAuth": true, "mode": "Required"}, "issuer": ca}),
            json!({"client": {"clientAuth": true, "mode": "Disabled"}, "issuer": ca}),
        ),
    ];
    cases.extend(use_field);
    cases
}

fn store_cases() -> Vec<Case> {
    let bucket = json!({"s3": {"bucket": "a"}});
    let moved = json!({"s3": {"bucket": "a", "endpoint": "https://s3", "region": "r", "caSecretRef": {"name": "ca"}}});
    let two_stores = json!({"pvc": {"claimName": "a"}, "s3": {"bucket": "a"}});
    let with_prefix = json!({"s3": {"bucket": "a", "prefix": "p"}});
    let encrypted = json!({"s3": {"bucket": "a"}, "encryptionKeyRef": {"name": "k"}});
    vec![
        rule_case(
            STORE,
            "exactly one of s3, gcs, azure and pvc",
            bucket.clone(),
            two_stores,
        ),
        transition_case(
            STORE,
            "the location is immutable",
            bucket.clone(),
            moved.clone(),
            with_prefix,
        ),
        transition_case(
            STORE,
            "compression and encryptionKeyRef are immutable",
            bucket,
            moved,
            encrypted,
        ),
    ]
}

fn structure_cases() -> Vec<Case> {
    let operator_ca = json!({"operatorCA": {}});
    let a = json!({"name": "a"});
    let b = json!({"name": "b"});
    let restore = json!({"backupRef": {"name": "b"}});
    let source = json!({"storeRef": a, "artifact": "x"});
    let nightly = |cluster: &Value, store: &Value| json!({"clusterRef": cluster, "schedule": "0 3 * * *", "storeRef": store});
    let with_name_length = |mut spec: Value, length: usize| {
        spec[NAME] = json!("a".repeat(length));
        spec
    };
    let user_with = |permission: &Value| json!({"clusterRef": a, "permissions": [permission]});
    let history = |field: &str, value: &str| json!({"history": {"storeRef": b, field: value}});
    let bootstrap_from = |source: Value| json!({"bootstrap": {"restore": {"source": source}}});
    let restore_from = |source: Value| json!({"clusterRef": a, "restoreInPlace": {"acceptDataLoss": "1", "source": source}});
    let point_in_time = || json!({"storeRef": a, "history": "n/c", "at": "7"});
    let store_only = || json!({"storeRef": a});
    let artifact_at = || json!({"storeRef": a, "artifact": "x", "at": "7"});

    vec![
        rule_case(
            CLUSTER,
            "retention must be at least",
            history("retention", "30d"),
            history("retention", "59m"),
        ),
        rule_case(
            CLUSTER,
            "interval must be",
            history("interval", "1s"),
            history("interval", "61s"),
        ),
        rule_case(
            CLUSTER,
            "exactly one of artifact and",
            bootstrap_from(point_in_time()),
            bootstrap_from(store_only()),
        ),
        rule_case(
            CLUSTER,
            "source.at requires source.history",
            bootstrap_from(point_in_time()),
            bootstrap_from(artifact_at()),
        ),
        rule_case(
            TASK,
            "exactly one of artifact and",
            restore_from(point_in_time()),
            restore_from(store_only()),
        ),
        rule_case(
            TASK,
            "source.at requires source.history",
            restore_from(point_in_time()),
            restore_from(artifact_at()),
        ),
        rule_case(
            CLUSTER,
            "source.line requires source.history",
            bootstrap_from(point_in_time()),
            bootstrap_from(json!({"storeRef": {"name": "s"}, "artifact": "a", "line": "1"})),
        ),
        rule_case(
            TASK,
            "source.line requires source.history",
            restore_from(point_in_time()),
            restore_from(json!({"storeRef": {"name": "s"}, "artifact": "a", "line": "1"})),
        ),
        rule_case(
            CLUSTER,
            "the name must not be longer than 46",
            with_name_length(json!({}), 46),
            with_name_length(json!({}), 47),
        ),
        rule_case(
            BACKUP,
            "the name must not be longer than 56",
            with_name_length(json!({"clusterRef": a, "storeRef": a}), 56),
            with_name_length(json!({"clusterRef": a, "storeRef": a}), 57),
        ),
        rule_case(
            SCHEDULE,
            "the name must not be longer than 41",
            with_name_length(nightly(&a, &a), 41),
            with_name_length(nightly(&a, &a), 42),
        ),
        rule_case(
            CLUSTER,
            "replicas must be 1, 3, 5 or 7",
            json!({"replicas": 5}),
            json!({"replicas": 4}),
        ),
        transition_case(
            CLUSTER,
            "latestOrEmpty can be added only",
            json!({"bootstrap": {"restore": restore}}),
            json!({"bootstrap": {"restore": restore}}),
            json!({"bootstrap": {"restore": {"latestOrEmpty": {"storeRef": a}}}}),
        ),
        transition_case(
            CLUSTER,
            "bootstrap is immutable",
            json!({"bootstrap": {"restore": {"latestOrEmpty": {"storeRef": a}}}}),
            json!({"bootstrap": {"new": {}}, "replicas": 5}),
            json!({"bootstrap": {"restore": restore}}),
        ),
        rule_case(
            CLUSTER,
            "auth.enabled needs TLS between members",
            json!({"auth": {"enabled": true}}),
            json!({"auth": {"enabled": true}, "tls": {"peer": {"mode": "Disabled"}}}),
        ),
        transition_case(
            CLUSTER,
            "clusterDomain is immutable",
            json!({"clusterDomain": "cluster.local"}),
            json!({"clusterDomain": "cluster.local", "replicas": 5}),
            json!({"clusterDomain": "other.local"}),
        ),
        transition_case(
            CLUSTER,
            "replicas cannot change while the cluster is hibernated",
            json!({"hibernated": true, "replicas": 3}),
            json!({"hibernated": false, "replicas": 5}),
            json!({"hibernated": true, "replicas": 5}),
        ),
        rule_case(
            CLUSTER,
            "config.quota must not be larger than storage.size",
            json!({"config": {"quota": "10Gi"}, "storage": {"size": "10Gi"}}),
            json!({"config": {"quota": "11Gi"}, "storage": {"size": "10Gi"}}),
        ),
        rule_case(
            CLUSTER,
            "exactly one of new, restore and mirror",
            json!({"bootstrap": {"mirror": {"endpoints": ["http://etcd-0.etcd:2379"]}}}),
            json!({"bootstrap": {"new": {}, "restore": restore}}),
        ),
        rule_case(
            CLUSTER,
            "auth.rootSecretRef must reference the root password",
            json!({"bootstrap": {"mirror": {"endpoints": ["x"]}}, "auth": {"enabled": true, "rootSecretRef": a}}),
            json!({"bootstrap": {"mirror": {"endpoints": ["x"]}}, "auth": {"enabled": true}}),
        ),
        rule_case(
            CLUSTER,
            "anonymous clients could use bootstrap.mirror.tlsSecretRef",
            json!({"bootstrap": {"mirror": {"endpoints": ["x"], "tlsSecretRef": a}}, "tls": {"client": {"mode": "Required", "clientAuth": true}, "issuer": operator_ca}}),
            json!({"bootstrap": {"mirror": {"endpoints": ["x"], "tlsSecretRef": a}}}),
        ),
        rule_case(
            CLUSTER,
            "exactly one of backupRef, source and latestOrEmpty",
            json!({"bootstrap": {"restore": {"source": source}}}),
            json!({"bootstrap": {"restore": {"source": source, "backupRef": {"name": "b"}}}}),
        ),
        rule_case(
            TASK,
            "expiresAt must be set",
            json!({"clusterRef": a, "undo": {"target": "key=a", "expiresAt": "2026-12-26T12:00:00Z"}}),
            json!({"clusterRef": a, "undo": {"target": "key=a"}}),
        ),
        rule_case(
            CLUSTER,
            "autoGrow.maxSize must not be smaller than size",
            json!({"storage": {"size": "10Gi", "autoGrow": {"maxSize": "10Gi"}}}),
            json!({"storage": {"size": "10Gi", "autoGrow": {"maxSize": "9Gi"}}}),
        ),
        rule_case(
            CLUSTER,
            "electionTimeout must be at least five heartbeats",
            json!({"config": {"heartbeatInterval": "200ms", "electionTimeout": "1s"}}),
            json!({"config": {"heartbeatInterval": "201ms", "electionTimeout": "1s"}}),
        ),
        rule_case(
            CLUSTER,
            "retention must be a number without a unit when mode is Revision",
            json!({"config": {"compaction": {"mode": "Revision", "retention": "10000"}}}),
            json!({"config": {"compaction": {"mode": "Revision", "retention": "1h"}}}),
        ),
        field_case(
            "cert-manager needs a duration",
            "tls",
            json!({"duration": "1h", "issuer": {"certManager": {"issuerRef": a}}}),
            json!({"duration": "59m", "issuer": {"certManager": {"issuerRef": a}}}),
        ),
        transition_case(
            CLUSTER,
            "peer.mode cannot go back to Disabled",
            json!({"tls": {"peer": {"mode": "Required"}}}),
            json!({"tls": {"peer": {"mode": "Required"}, "renewBefore": "24h"}}),
            json!({"tls": {"peer": {"mode": "Disabled"}}}),
        ),
        transition_case(
            CLUSTER,
            "change mode between Disabled and Required in two steps",
            json!({"tls": {"issuer": operator_ca, "client": {"mode": "Disabled"}}}),
            json!({"tls": {"issuer": operator_ca, "client": {"mode": "Permissive"}}}),
            json!({"tls": {"issuer": operator_ca, "client": {"mode": "Required"}}}),
        ),
        rule_case(
            CLUSTER,
            "exactly one of certManager, operatorCA and secrets",
            json!({"tls": {"issuer": {"certManager": {"issuerRef": a}}}}),
            json!({"tls": {"issuer": {"certManager": {"issuerRef": a}, "operatorCA": {}}}}),
        ),
        transition_case(
            BACKUP,
            "a backup is an immutable record",
            json!({"clusterRef": a, "storeRef": a}),
            json!({"clusterRef": a, "storeRef": a}),
            json!({"clusterRef": a, "storeRef": b}),
        ),
        transition_case(
            SCHEDULE,
            "clusterRef is immutable",
            nightly(&a, &a),
            nightly(&a, &b),
            nightly(&b, &a),
        ),
        rule_case(
            TASK,
            "exactly one of defrag, compact, moveLeader",
            json!({"clusterRef": a, "verifyConsistency": {}}),
            json!({"clusterRef": a, "defrag": {}, "compact": {}}),
        ),
        rule_case(
            TASK,
            "exactly one of backupRef and source",
            json!({"clusterRef": a, "restoreInPlace": {"acceptDataLoss": "1", "backupRef": b}}),
            json!({"clusterRef": a, "restoreInPlace": {"acceptDataLoss": "1"}}),
        ),
        transition_case(
            TASK,
            "a task is immutable",
            json!({"clusterRef": a, "compact": {"revision": 5}}),
            json!({"clusterRef": a, "compact": {"revision": 5}}),
            json!({"clusterRef": a, "compact": {"revision": 6}}),
        ),
        transition_case(
            USER,
            "clusterRef and name are immutable",
            json!({"clusterRef": a, "name": "x"}),
            json!({"clusterRef": a, "name": "x", "roles": ["root"]}),
            json!({"clusterRef": a, "name": "y"}),
        ),
        transition_case(
            USER,
            "authentication is immutable",
            json!({"clusterRef": a}),
            json!({"clusterRef": a, "authentication": "Password"}),
            json!({"clusterRef": a, "authentication": "Certificate"}),
        ),
        rule_case(
            USER,
            "exactly one of prefix and key",
            user_with(&json!({"access": "Read", "prefix": ""})),
            user_with(&json!({"access": "Read"})),
        ),
        rule_case(
            USER,
            "rangeEnd requires a key that sorts before it",
            user_with(&json!({"access": "Read", "key": "a", "rangeEnd": "b"})),
            user_with(&json!({"access": "Read", "key": "b", "rangeEnd": "a"})),
        ),
    ]
}

fn schema(kind: &str) -> &'static Value {
    static SCHEMAS: LazyLock<BTreeMap<String, Value>> = LazyLock::new(|| {
        definitions()
            .iter()
            .map(|crd| (crd.spec.names.kind.clone(), root_schema(crd)))
            .collect()
    });
    &SCHEMAS[kind]
}

/// Returns the messages of the rules that reject a create or update. Panics if a rule cannot be
/// evaluated.
fn rejections(schema: &CompiledSchema, spec: &Value, old: Option<&Value>) -> Vec<String> {
    let object = |spec: &Value| {
        let mut spec = spec.clone();
        let name = spec.as_object_mut().and_then(|spec| spec.remove(NAME));
        let status = spec.as_object_mut().and_then(|spec| spec.remove(STATUS));
        let mut object = json!({"metadata": {"name": name.unwrap_or(json!("a"))}, "spec": spec});
        if let Some(status) = status {
            object["status"] = status;
        }
        object
    };
    let old = old.map(object);
    let Err(errors) = Validator::new().validate_compiled(schema, &object(spec), old.as_ref())
    else {
        return Vec::new();
    };
    errors
        .into_vec()
        .into_iter()
        .map(|error| {
            assert_eq!(error.kind, ErrorKind::ValidationFailure, "{error}");
            error.message
        })
        .collect()
}

#[test]
fn each_rule_accepts_and_rejects_on_create_and_update() {
    let mut schemas = BTreeMap::new();
    for case in cases() {
        let Case {
            kind,
            message_prefix,
            ..
        } = case;
        let schema = &*schemas
            .entry(kind)
            .or_insert_with(|| compile_schema(schema(kind)));

        let is_rejected = |spec: &Value, old: Option<&Value>| {
            let messages = rejections(schema, spec, old);
            messages
                .iter()
                .any(|message| message.starts_with(message_prefix))
        };
        let assert_accepted = |spec: &Value, old: Option<&Value>| {
            let messages = rejections(schema, spec, old);
            assert!(
                messages.is_empty(),
                "{kind}: {message_prefix}: {messages:?}"
            );
        };

        let old = case.old.as_ref().unwrap_or(&case.accepted);
        assert_accepted(&case.accepted, None);
        assert_accepted(&case.accepted, Some(old));
        assert!(
            is_rejected(&case.rejected, Some(old)),
            "{kind}: {message_prefix}"
        );

        if case.old.is_some() {
            // Transition rules do not apply on create.
            assert_accepted(&case.rejected, None);
        } else {
            assert!(
                is_rejected(&case.rejected, None),
                "{kind}: {message_prefix}"
            );
        }
    }
}

/// `kubectl metastore restore --to` copies a recorded spec, which may hold an intermediate TLS
/// mode.
#[test]
fn cluster_can_be_restored_during_peer_tls_migration() {
    let modes = &schema(CLUSTER)["properties"]["spec"]["properties"]["tls"]["properties"]["peer"];
    let modes = modes["properties"]["mode"]["enum"].as_array().unwrap();
    let schema = compile_schema(schema(CLUSTER));
    for (recorded, expected) in [
        ("Disabled", "Disabled"),
        ("Allowed", "Required"),
        ("Preferred", "Required"),
        ("Required", "Required"),
    ] {
        let recorded = json!({"tls": {"peer": {"mode": recorded}}, "hibernated": true});
        let recorded: ClusterSpec = serde_json::from_value(recorded).unwrap();
        let restored =
            json!(recorded.restored_from(Some(LocalReference { name: "b".into() }), None));
        let mode = &restored["tls"]["peer"]["mode"];
        assert!(mode == expected && modes.contains(mode), "{mode}");
        assert_eq!(rejections(&schema, &restored, None), Vec::<String>::new());
    }
}

#[test]
fn every_rule_has_a_test_case() {
    fn collect(schema: &Value, messages: &mut BTreeSet<String>) {
        for rule in schema["x-kubernetes-validations"]
            .as_array()
            .into_iter()
            .flatten()
        {
            messages.insert(rule["message"].as_str().unwrap().to_owned());
        }
        for inner in schema["properties"].as_object().into_iter().flatten() {
            collect(inner.1, messages);
        }
        if schema["items"].is_object() {
            collect(&schema["items"], messages);
        }
    }

    let cases = cases();
    let mut rules = 0;
    for kind in [CLUSTER, STORE, BACKUP, SCHEDULE, TASK, USER] {
        let mut messages = BTreeSet::new();
        collect(schema(kind), &mut messages);
        rules += messages.len();
        for message in messages {
            let is_covered = cases
                .iter()
                .any(|case| case.kind == kind && message.starts_with(case.message_prefix));
            assert!(is_covered, "{kind}: {message}");
        }
    }

    assert_eq!(rules, cases.len(), "a test case matches no rule");
}

/// `bootstrap.mirror` stays after the cutover, so the opt-out must be available later, too.
#[test]
fn a_mirror_with_a_certificate_needs_mutual_tls_or_the_opt_out() {
    let schema = compile_schema(schema(CLUSTER));
    let spec = |secret: &str, is_allowed: bool, tls: &Value| {
        let mirror = json!({"endpoints": ["x"], "tlsSecretRef": {"name": secret}, "allowAnonymousClients": is_allowed});
        let mut spec = json!({"bootstrap": {"mirror": mirror}, "tls": tls});
        spec["tls"]["issuer"] = json!({"operatorCA": {}});
        spec
    };
    let mutual = json!({"mode": "Required", "clientAuth": true});
    for tls in [
        json!({"client": {"mode": "Required"}}),
        json!({"client": {"mode": "Permissive", "clientAuth": true}}),
        json!({"client": mutual, "peer": {"mode": "Disabled"}}),
    ] {
        assert_eq!(
            rejections(&schema, &spec("a", false, &tls), None).len(),
            1,
            "{tls}"
        );
        assert_eq!(
            rejections(&schema, &spec("a", true, &tls), None).len(),
            0,
            "{tls}"
        );
    }

    let tls = json!({"client": mutual});
    let old = spec("a", false, &tls);
    let mut other_endpoints = old.clone();
    other_endpoints["bootstrap"]["mirror"]["endpoints"] = json!(["y"]);
    let bootstrap = |spec: &Value| ClusterSpec::deserialize(spec).unwrap().bootstrap;
    for (new, is_allowed) in [
        (spec("a", true, &tls), true),
        (spec("b", false, &tls), false),
        (other_endpoints, false),
    ] {
        assert_eq!(
            rejections(&schema, &new, Some(&old)).is_empty(),
            is_allowed,
            "{new}"
        );
        assert_eq!(
            bootstrap(&old).may_change_to(&bootstrap(&new)),
            is_allowed,
            "{new}"
        );
    }
}

/// `helm rollback` reapplies the size from before a volume expansion.
#[test]
fn storage_size_can_be_rolled_back() {
    let [old, new] = ["20Gi", "10Gi"].map(|size| json!({"storage": {"size": size}}));
    assert_eq!(
        rejections(&compile_schema(schema(CLUSTER)), &new, Some(&old)),
        Vec::<String>::new()
    );
}

/// kstatus treats an object without a status as ready.
#[test]
fn every_kind_has_a_default_observed_generation() {
    for kind in [CLUSTER, BACKUP, SCHEDULE, TASK, USER] {
        let status = &schema(kind)["properties"]["status"];
        assert_eq!(status["default"]["observedGeneration"], -1, "{kind}");
    }
}

#[test]
fn error_names_the_wrong_key_of_extra_config() {
    let schema = compile_schema(schema(CLUSTER));
    for key in ["max-request-bytes", "scrub-interval", "max-txn-opps"] {
        let spec = json!({"config": {"extraConfig": {"enable-ui": "true", key: "10Mi"}}});
        let messages = rejections(&schema, &spec, None);
        assert!(
            matches!(&messages[..], [message] if message.ends_with(key)),
            "{messages:?}"
        );
    }
}

#[test]
fn client_tls_transitions_start_from_the_effective_mode() {
    let schema = compile_schema(schema(CLUSTER));
    let spec = |mode: Option<&str>| {
        mode.map_or(json!({}), |mode| json!({"tls": {"client": {"mode": mode}}}))
    };

    for (effective, old, new, is_allowed) in [
        ("Required", None, Some("Disabled"), false),
        ("Disabled", None, Some("Required"), false),
        ("Disabled", Some("Permissive"), Some("Required"), false),
        ("Required", None, Some("Required"), true),
        ("Required", None, Some("Permissive"), true),
        ("Permissive", None, Some("Disabled"), true),
        ("Required", Some("Required"), None, true),
        // The operator has rejected the old spec.
        ("Required", Some("Disabled"), Some("Required"), true),
        ("Required", Some("Disabled"), Some("Disabled"), true),
    ] {
        let mut before = spec(old);
        before[STATUS] = json!({"access": {"clientTLSMode": effective}});
        let messages = rejections(&schema, &spec(new), Some(&before));
        assert_eq!(messages.is_empty(), is_allowed, "{before} to {new:?}");
    }
}

/// With a default, the operator could not tell an absent value from `false` or `Disabled`.
#[test]
fn access_settings_have_no_defaults() {
    let spec = &schema(CLUSTER)["properties"]["spec"]["properties"];
    let client = &spec["tls"]["properties"]["client"];

    assert_eq!(spec["tls"]["default"]["client"], json!({}));
    for part in [&spec["auth"], client] {
        assert_eq!(part["default"], json!({}));
        let mut fields = part["properties"].as_object().unwrap().values();
        assert!(fields.all(|field| field["default"].is_null()), "{part}");
    }
}

/// Earlier CRDs gave `bumpRevision` a default, which stored objects have and their manifests lack.
#[test]
fn only_latest_or_empty_the_line_and_the_revision_bump_of_a_restore_can_change() {
    let schema = compile_schema(schema(CLUSTER));
    let store = json!({"name": "s"});
    let latest = json!({"latestOrEmpty": {"storeRef": store}, "bumpRevision": 1_000_000_000});
    let archive = json!({"source": {"storeRef": store, "history": "n/c"}});
    let backup = json!({"backupRef": store, "bumpRevision": 1_000_000_000});
    for (old, new, is_allowed) in [
        (
            &latest,
            json!({"latestOrEmpty": {"storeRef": store, "line": "a"}}),
            true,
        ),
        (
            &latest,
            json!({"latestOrEmpty": {"storeRef": store, "cluster": "n/d"}}),
            true,
        ),
        (
            &latest,
            json!({"latestOrEmpty": {"storeRef": {"name": "t"}}}),
            true,
        ),
        (&latest, archive.clone(), false),
        (
            &archive,
            json!({"source": {"storeRef": store, "history": "n/c", "line": "a"}}),
            true,
        ),
        (
            &archive,
            json!({"source": {"storeRef": store, "history": "n/c", "at": "5"}}),
            false,
        ),
        (&backup, json!({"backupRef": store}), true),
        (&backup, json!({"backupRef": {"name": "t"}}), false),
    ] {
        let [old, new] = [old, &new].map(|it| json!({"bootstrap": {"restore": it}}));
        assert_eq!(
            rejections(&schema, &new, Some(&old)).is_empty(),
            is_allowed,
            "{new}"
        );
        let [old, new] = [old, new].map(|it| ClusterSpec::deserialize(it).unwrap().bootstrap);
        assert_eq!(old.may_change_to(&new), is_allowed, "{new:?}");
    }
}

#[test]
fn a_running_cluster_can_be_prepared_for_a_recovery() {
    let schema = compile_schema(schema(CLUSTER));
    let restore = json!({"latestOrEmpty": {"storeRef": {"name": "s"}}});
    let backup = json!({"restore": {"backupRef": {"name": "b"}}});
    let mirror = json!({"mirror": {"endpoints": ["etcd:2379"]}});
    let phase = |phase: &str| json!({"clusterID": "1", "mirror": {"phase": phase}});
    for (bootstrap, status, is_allowed) in [
        (&json!({"new": {}}), json!({}), false),
        (&json!({"new": {}}), json!({"clusterID": "1"}), true),
        (&backup, json!({}), false),
        (&backup, json!({"clusterID": "1"}), true),
        (&mirror, json!({"clusterID": "1"}), false),
        (&mirror, phase("Mirroring"), false),
        (&mirror, phase("Authoritative"), true),
    ] {
        let old = json!({"bootstrap": bootstrap, STATUS: status});
        // Applying a manifest leaves the default, `new`, in place.
        for new in [
            json!({"restore": restore}),
            json!({"new": {}, "restore": restore}),
        ] {
            let messages = rejections(&schema, &json!({"bootstrap": new}), Some(&old));
            assert_eq!(messages.is_empty(), is_allowed, "{old}: {messages:?}");
        }
    }
}
