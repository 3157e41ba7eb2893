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
    rules.push(rule(
        format!("self.all(key, key in {known:?})"),
        "extraConfig has a key that is unknown, has no effect, or is set by the operator (identity, \
         addresses, certificates, bootstrap)"
            .to_owned(),
    ));

    json_schema!({
        "type": "object",
        "maxProperties": 64,
        "additionalProperties": {"type": "string"},
        "x-kubernetes-validations": rules,
    })
}
