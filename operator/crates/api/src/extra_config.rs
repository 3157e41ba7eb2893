//! The keys of the server's configuration file, and who may set them.

use schemars::{Schema, SchemaGenerator, json_schema};

/// The keys that the operator renders from a field of the spec, and that field.
pub const KEYS_WITH_FIELDS: [(&str, &str); 8] = [
    ("quota-backend-bytes", "config.quota"),
    ("auto-compaction-mode", "config.compaction.mode"),
    ("auto-compaction-retention", "config.compaction.retention"),
    ("heartbeat-interval", "config.heartbeatInterval"),
    ("election-timeout", "config.electionTimeout"),
    ("log-level", "config.logLevel"),
    ("audit-level", "config.auditLevel"),
    ("enable-http-api", "config.httpApi"),
];

/// The keys that `config.extraConfig` may have: the options that have an effect, except for
/// [`KEYS_WITH_FIELDS`] and for those about identity, addresses, certificates and bootstrapping.
pub const ALLOWED_KEYS: &[&str] = &[
    "auth-token",
    "auth-token-ttl",
    "bcrypt-cost",
    "bootstrap-defrag-threshold-megabytes",
    "cipher-suites",
    "client-threads",
    "compact-hash-check-time",
    "compaction-batch-limit",
    "compaction-sleep-interval",
    "corrupt-check-time",
    "cors",
    "distributed-tracing-address",
    "distributed-tracing-instance-id",
    "distributed-tracing-sampling-rate",
    "distributed-tracing-service-name",
    "downgrade-check-time",
    "enable-distributed-tracing",
    "enable-early-watch-progress",
    "enable-grpc-gateway",
    "enable-http-cert-auth",
    "enable-log-rotation",
    "enable-pprof",
    "enable-slow-leader-transfer",
    "enable-ui",
    "engine",
    "feature-gates",
    "grpc-keepalive-interval",
    "grpc-keepalive-min-time",
    "grpc-keepalive-timeout",
    "host-whitelist",
    "log-format",
    "log-outputs",
    "log-rotation-config-json",
    "logger",
    "max-concurrent-streams",
    "max-key-bytes",
    "max-learners",
    "max-request-bytes",
    "max-txn-ops",
    "memory-budget-bytes",
    "memory-mlock",
    "metrics",
    "pre-vote",
    "scrub-bytes-per-second",
    "scrub-interval",
    "snapshot-catchup-entries",
    "snapshot-count",
    "strict-reconfig-check",
    "tls-max-version",
    "tls-min-version",
    "ui-read-only",
    "warning-apply-duration",
    "warning-unary-request-duration",
    "watch-progress-notify-interval",
];

/// The keys whose values are not plain text in the configuration file.
#[derive(Clone, Copy, Debug)]
pub struct TypedKeys {
    /// The keys.
    pub keys: &'static [&'static str],
    /// What their values must match.
    pattern: &'static str,
    /// The start of the API server's error for any other value.
    pub message: &'static str,
}

const WHOLE_NUMBER: &str = "^(0|[1-9][0-9]{0,17})$";

/// Keys with a count or a size.
pub const NUMBERS: TypedKeys = TypedKeys {
    keys: &[
        "auth-token-ttl",
        "bcrypt-cost",
        "bootstrap-defrag-threshold-megabytes",
        "client-threads",
        "compaction-batch-limit",
        "distributed-tracing-sampling-rate",
        "max-concurrent-streams",
        "max-key-bytes",
        "max-learners",
        "max-request-bytes",
        "max-txn-ops",
        "memory-budget-bytes",
        "scrub-bytes-per-second",
        "snapshot-catchup-entries",
        "snapshot-count",
    ],
    pattern: WHOLE_NUMBER,
    message: "a count or a size must be a whole number without a unit, such as 10485760",
};

/// Keys with a duration.
pub const DURATIONS: TypedKeys = TypedKeys {
    keys: &[
        "compact-hash-check-time",
        "compaction-sleep-interval",
        "corrupt-check-time",
        "downgrade-check-time",
        "grpc-keepalive-interval",
        "grpc-keepalive-min-time",
        "grpc-keepalive-timeout",
        "scrub-interval",
        "warning-apply-duration",
        "warning-unary-request-duration",
        "watch-progress-notify-interval",
    ],
    pattern: WHOLE_NUMBER,
    message: "a duration must be in nanoseconds, as in the config file of etcd, such as 5000000000",
};

/// Keys with a boolean.
pub const BOOLEANS: TypedKeys = TypedKeys {
    keys: &[
        "enable-distributed-tracing",
        "enable-early-watch-progress",
        "enable-grpc-gateway",
        "enable-http-cert-auth",
        "enable-log-rotation",
        "enable-pprof",
        "enable-slow-leader-transfer",
        "enable-ui",
        "memory-mlock",
        "pre-vote",
        "strict-reconfig-check",
        "ui-read-only",
    ],
    pattern: "^(true|false)$",
    message: "a boolean must be true or false",
};

/// Keys with a list.
pub const LISTS: TypedKeys = TypedKeys {
    keys: &["cipher-suites", "log-outputs"],
    pattern: r#"^\[ *("[^"]*" *(, *"[^"]*" *)*)?\]$"#,
    message: "a list must be a JSON array of strings",
};

/// All keys whose values are JSON. The others are text.
pub const TYPED_KEYS: [TypedKeys; 4] = [NUMBERS, DURATIONS, BOOLEANS, LISTS];

/// A rule that rejects the map if `is_wrong` holds for a `key`, and names that key.
fn key_rule(is_wrong: &str, message: &str) -> Schema {
    json_schema!({
        "rule": format!("!self.exists(key, {is_wrong})"),
        "message": message,
        // The API server cannot estimate the cost of appending to an element of a computed list.
        "messageExpression": format!("self.map(key, {is_wrong}, '{message}: ' + key)[0]"),
    })
}

/// The schema of `config.extraConfig`.
pub(crate) fn schema(_: &mut SchemaGenerator) -> Schema {
    let rule = |rule: String, message: String| json_schema!({"rule": rule, "message": message});
    let use_field = |(key, field)| {
        rule(
            format!("!('{key}' in self)"),
            format!("set {field} instead of {key}"),
        )
    };
    let mut rules = Vec::from(KEYS_WITH_FIELDS.map(use_field));

    let known: Vec<_> = KEYS_WITH_FIELDS
        .iter()
        .map(|(key, _)| key)
        .chain(ALLOWED_KEYS)
        .collect();
    rules.push(key_rule(
        &format!("!(key in {known:?})"),
        "extraConfig has a key that is unknown, has no effect, or is set by the operator \
         (identity, addresses, certificates, bootstrap)",
    ));
    rules.extend(TYPED_KEYS.map(
        |TypedKeys {
             keys,
             pattern,
             message,
         }| {
            let is_wrong = format!("key in {keys:?} && !self[key].matches(r'{pattern}')");
            key_rule(&is_wrong, message)
        },
    ));

    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": {"type": "string", "maxLength": 2048},
        "x-kubernetes-validations": rules,
    })
}
