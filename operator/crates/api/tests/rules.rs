//! Tests each CEL validation rule of the CRDs with a valid and an invalid object, on create and on update.
//! The rules are evaluated as the API server would; `make e2e SUITE=operator` checks that a real API server accepts them.

#![allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]

use std::collections::BTreeSet;

use kube_cel::{ErrorKind, Validator};
use metastore_operator_api::{ClusterSpec, definitions, root_schema};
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
    Case { kind, message_prefix, old: None, accepted, rejected }
}

fn transition_case(
    kind: &'static str,
    message_prefix: &'static str,
    old: Value,
    accepted: Value,
    rejected: Value,
) -> Case {
    Case { kind, message_prefix, old: Some(old), accepted, rejected }
}

/// A pseudo-field of a test spec that sets the object's name, for rules about names.
const NAME: &str = "name of the object";
const CLUSTER: &str = "MetaStoreCluster";
const BACKUP: &str = "MetaStoreBackup";
const SCHEDULE: &str = "MetaStoreBackupSchedule";
const TASK: &str = "MetaStoreTask";
const USER: &str = "MetaStoreUser";

fn cases() -> Vec<Case> {
    let operator_ca = json!({"operatorCA": {}});
    let pvc_store = json!({"pvc": {"claimName": "backups"}});
    let bucket = json!({"s3": {"bucket": "backups"}});
    let two_stores = json!({"pvc": {"claimName": "backups"}, "s3": {"bucket": "backups"}});
    let a = json!({"name": "a"});
    let b = json!({"name": "b"});
    let restore = json!({"backupRef": {"name": "b"}});
    let source = json!({"store": pvc_store, "artifact": "x"});
    let nightly = |cluster: &Value, store: &Value| json!({"clusterRef": cluster, "schedule": "0 3 * * *", "store": store});
    let with_name_length = |mut spec: Value, length: usize| {
        spec[NAME] = json!("a".repeat(length));
        spec
    };
    let user_with = |permission: &Value| json!({"clusterRef": a, "permissions": [permission]});
    let history = |field: &str, value: &str| json!({"history": {"store": bucket, field: value}});
    let bootstrap_from = |source: Value| json!({"bootstrap": {"restore": {"source": source}}});
    let restore_from = |source: Value| json!({"clusterRef": a, "restoreInPlace": {"acceptDataLoss": "1", "source": source}});
    let point_in_time = || json!({"store": pvc_store, "history": "n/c", "at": "7"});
    let store_only = || json!({"store": pvc_store});
    let artifact_at = || json!({"store": pvc_store, "artifact": "x", "at": "7"});
    vec![
        rule_case(
            CLUSTER,
            "retention must be at least",
            history("retention", "1h"),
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
            "the name must not be longer than 46",
            with_name_length(json!({}), 46),
            with_name_length(json!({}), 47),
        ),
        rule_case(
            BACKUP,
            "the name must not be longer than 56",
            with_name_length(json!({"clusterRef": a, "store": pvc_store}), 56),
            with_name_length(json!({"clusterRef": a, "store": pvc_store}), 57),
        ),
        rule_case(
            SCHEDULE,
            "the name must not be longer than 41",
            with_name_length(nightly(&a, &pvc_store), 41),
            with_name_length(nightly(&a, &pvc_store), 42),
        ),
        rule_case(
            CLUSTER,
            "replicas must be 1, 3, 5 or 7",
            json!({"replicas": 5}),
            json!({"replicas": 4}),
        ),
        transition_case(
            CLUSTER,
            "bootstrap is immutable",
            json!({"bootstrap": {"restore": {"latestOrEmpty": {"store": pvc_store}}}}),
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
            "extraConfig must not contain keys",
            json!({"config": {"extraConfig": {"max-txn-ops": "256"}}}),
            json!({"config": {"extraConfig": {"initial-cluster": "a=http://a:2380"}}}),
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
        rule_case(
            CLUSTER,
            "issuer must be set when clients use TLS",
            json!({"tls": {"client": {"mode": "Required"}, "issuer": operator_ca}}),
            json!({"tls": {"client": {"mode": "Required"}}}),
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
            json!({"clusterRef": a, "store": pvc_store}),
            json!({"clusterRef": a, "store": pvc_store}),
            json!({"clusterRef": a, "store": bucket}),
        ),
        rule_case(
            BACKUP,
            "exactly one of s3, gcs, azure and pvc",
            json!({"clusterRef": a, "store": bucket}),
            json!({"clusterRef": a, "store": {}}),
        ),
        transition_case(
            SCHEDULE,
            "clusterRef is immutable",
            nightly(&a, &pvc_store),
            nightly(&a, &bucket),
            nightly(&b, &pvc_store),
        ),
        rule_case(
            SCHEDULE,
            "exactly one of s3, gcs, azure and pvc",
            nightly(&a, &pvc_store),
            nightly(&a, &two_stores),
        ),
        rule_case(
            CLUSTER,
            "exactly one of s3, gcs, azure and pvc",
            json!({"bootstrap": {"restore": {"source": source}}}),
            json!({"bootstrap": {"restore": {"source": {"store": two_stores, "artifact": "x"}}}}),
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
        rule_case(
            TASK,
            "exactly one of s3, gcs, azure and pvc",
            json!({"clusterRef": a, "restoreInPlace": {"acceptDataLoss": "1", "source": source}}),
            json!({"clusterRef": a, "restoreInPlace": {
                "acceptDataLoss": "1", "source": {"store": two_stores, "artifact": "x"},
            }}),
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

fn schema(kind: &str) -> Value {
    root_schema(definitions().iter().find(|crd| crd.spec.names.kind == kind).unwrap())
}

/// Returns the messages of the rules that reject a create or update. Panics if a rule cannot be evaluated.
fn rejections(schema: &Value, spec: &Value, old: Option<&Value>) -> Vec<String> {
    let object = |spec: &Value| {
        let mut spec = spec.clone();
        let name = spec.as_object_mut().and_then(|spec| spec.remove(NAME));
        json!({"metadata": {"name": name.unwrap_or(json!("a"))}, "spec": spec})
    };
    let old = old.map(object);
    let Err(errors) = Validator::new().validate(schema, &object(spec), old.as_ref()) else {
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
    for case in cases() {
        let Case { kind, message_prefix, .. } = case;
        let schema = schema(kind);
        let is_rejected = |spec: &Value, old: Option<&Value>| {
            let messages = rejections(&schema, spec, old);
            messages.iter().any(|message| message.starts_with(message_prefix))
        };
        let assert_accepted = |spec: &Value, old: Option<&Value>| {
            let messages = rejections(&schema, spec, old);
            assert!(messages.is_empty(), "{kind}: {message_prefix}: {messages:?}");
        };
        let old = case.old.as_ref().unwrap_or(&case.accepted);
        assert_accepted(&case.accepted, None);
        assert_accepted(&case.accepted, Some(old));
        assert!(is_rejected(&case.rejected, Some(old)), "{kind}: {message_prefix}");
        if case.old.is_some() {
            // Transition rules do not apply on create.
            assert_accepted(&case.rejected, None);
        } else {
            assert!(is_rejected(&case.rejected, None), "{kind}: {message_prefix}");
        }
    }
}

/// `kubectl metastore restore --to` copies a recorded spec, which may hold an intermediate TLS mode.
#[test]
fn cluster_can_be_restored_during_peer_tls_migration() {
    let schema = schema(CLUSTER);
    let modes = &schema["properties"]["spec"]["properties"]["tls"]["properties"]["peer"];
    let modes = modes["properties"]["mode"]["enum"].as_array().unwrap();
    for (recorded, expected) in [
        ("Disabled", "Disabled"),
        ("Allowed", "Required"),
        ("Preferred", "Required"),
        ("Required", "Required"),
    ] {
        let recorded = json!({"tls": {"peer": {"mode": recorded}}, "hibernated": true});
        let recorded: ClusterSpec = serde_json::from_value(recorded).unwrap();
        let restored = json!(recorded.restored_from("nightly"));
        let mode = &restored["tls"]["peer"]["mode"];
        assert!(mode == expected && modes.contains(mode), "{mode}");
        assert_eq!(rejections(&schema, &restored, None), Vec::<String>::new());
    }
}

#[test]
fn every_rule_has_a_test_case() {
    fn collect(schema: &Value, messages: &mut BTreeSet<String>) {
        for rule in schema["x-kubernetes-validations"].as_array().into_iter().flatten() {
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
    for kind in [CLUSTER, BACKUP, SCHEDULE, TASK, USER] {
        let mut messages = BTreeSet::new();
        collect(&schema(kind), &mut messages);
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
    let schema = schema(CLUSTER);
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
        assert_eq!(rejections(&schema, &spec("a", false, &tls), None).len(), 1, "{tls}");
        assert_eq!(rejections(&schema, &spec("a", true, &tls), None).len(), 0, "{tls}");
    }

    let tls = json!({"client": mutual});
    let old = spec("a", false, &tls);
    let mut other_endpoints = old.clone();
    other_endpoints["bootstrap"]["mirror"]["endpoints"] = json!(["y"]);
    let bootstrap = |spec: &Value| ClusterSpec::deserialize(spec).unwrap().bootstrap;
    for (new, is_allowed) in
        [(spec("a", true, &tls), true), (spec("b", false, &tls), false), (other_endpoints, false)]
    {
        assert_eq!(rejections(&schema, &new, Some(&old)).is_empty(), is_allowed, "{new}");
        assert_eq!(bootstrap(&old).may_change_to(&bootstrap(&new)), is_allowed, "{new}");
    }
}

/// `helm rollback` reapplies the size from before a volume expansion.
#[test]
fn storage_size_can_be_rolled_back() {
    let [old, new] = ["20Gi", "10Gi"].map(|size| json!({"storage": {"size": size}}));
    assert_eq!(rejections(&schema(CLUSTER), &new, Some(&old)), Vec::<String>::new());
}

/// kstatus treats an object without a status as ready.
#[test]
fn every_kind_has_a_default_observed_generation() {
    for kind in [CLUSTER, BACKUP, SCHEDULE, TASK, USER] {
        let status = &schema(kind)["properties"]["status"];
        assert_eq!(status["default"]["observedGeneration"], -1, "{kind}");
    }
}
