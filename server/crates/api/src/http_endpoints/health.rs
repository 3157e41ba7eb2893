//! `/health`, `/livez` and `/readyz`, as etcd's `etcdhttp` handles them.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use http::{HeaderValue, Method, Request, StatusCode, header};
use metastore_grpc::http_response::{HttpResponse, PLAIN_TEXT, error, method_not_allowed, text};
use metastore_member::Member;
use metastore_proto::RequestError;
use metastore_proto::etcdserverpb::{AlarmType, RangeRequest};
use metastore_telemetry::metrics::METRICS;

/// One check of `/livez` or `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
}

/// Liveness checks: a failure means that the process should be restarted.
const LIVENESS_CHECKS: &[Check] = &[Check::SerializableRead];
/// Readiness checks: a failure means that clients should use another member.
const READINESS_CHECKS: &[Check] = &[
    Check::DataCorruption,
    Check::SerializableRead,
    Check::LinearizableRead,
    Check::NonLearner,
];

#[derive(Debug, thiserror::Error)]
enum CheckError {
    #[error("alarm activated: CORRUPT")]
    CorruptAlarm,
    #[error("{0}")]
    Storage(String),
    #[error("{0}")]
    Read(RequestError),
    #[error("not supported for learner")]
    Learner,
    #[error("this member has just started, and cannot reach the member {0:x} yet")]
    UnreachedVoter(u64),
}

impl Check {
    const fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
        }
    }

    async fn run(self, member: &Member) -> Result<(), CheckError> {
        match self {
            Self::DataCorruption => {
                if alarms(member).contains(&AlarmType::Corrupt) {
                    return Err(CheckError::CorruptAlarm);
                }
                member
                    .reason_to_avoid()
                    .await
                    .map(CheckError::Storage)
                    .map_or(Ok(()), Err)
            }
            Self::SerializableRead => read(member, true).await.map_err(CheckError::Read),
            Self::LinearizableRead => {
                read(member, false).await.map_err(CheckError::Read)?;
                let unreached = member.unreached_voter().await;
                unreached.map_or(Ok(()), |id| Err(CheckError::UnreachedVoter(id.0)))
            }
            Self::NonLearner if member.is_learner() => Err(CheckError::Learner),
            Self::NonLearner => Ok(()),
        }
    }
}

/// The alarms of all members.
fn alarms(member: &Member) -> Vec<AlarmType> {
    let raised = member.keyspace.alarms().list(0);
    raised.into_iter().map(|alarm| alarm.alarm()).collect()
}

async fn read(member: &Member, serializable: bool) -> Result<(), RequestError> {
    if !serializable {
        if let Some(reason) = member.storage_stall_reason() {
            return Err(RequestError::Unavailable(reason));
        }
        if let Some(stall) = member.keyspace.mirror().stall() {
            return Err(RequestError::Unavailable(stall.to_string()));
        }
        member.keyspace.linearize().await?;
        if member.is_pending_voter() {
            return Err(RequestError::Unavailable(
                "this member cannot vote yet".to_owned(),
            ));
        }
    }
    let request = RangeRequest {
        limit: 1,
        keys_only: true,
        serializable: true,
        ..Default::default()
    };
    member.keyspace.reader().range(&request)?;
    Ok(())
}

/// The values of a query parameter.
fn parameters<B>(request: &Request<B>, name: &str) -> BTreeSet<String> {
    let query = request.uri().query().unwrap_or_default();
    form_urlencoded::parse(query.as_bytes())
        .filter(|(key, _)| key == name)
        .map(|(_, value)| value.into_owned())
        .collect()
}

/// Handles a health request. Returns `None` for other paths.
pub async fn handle<B>(member: &Member, request: &Request<B>) -> Option<HttpResponse> {
    let path = request.uri().path();
    let checks = match path {
        "/health" => &[][..],
        "/livez" => LIVENESS_CHECKS,
        "/readyz" => READINESS_CHECKS,
        _ => check_for_path(path)?,
    };
    if request.method() != Method::GET {
        let code = StatusCode::METHOD_NOT_ALLOWED.as_u16();
        match path {
            "/health" => tracing::warn!("status-code" = code, "/health error"),
            path => tracing::warn!(path, "status-code" = code, "Health request error"),
        }
        return Some(method_not_allowed("GET"));
    }
    if path == "/health" {
        return Some(health(member, request).await);
    }
    let mut excluded = BTreeSet::new();
    if checks.len() > 1 || path == "/livez" {
        excluded = parameters(request, "exclude");
    }
    warn_about_unknown_checks(checks, &excluded);
    Some(run_checks(member, request, checks, &excluded).await)
}

fn warn_about_unknown_checks(checks: &[Check], excluded: &BTreeSet<String>) {
    let unknown: Vec<_> = excluded
        .iter()
        .filter(|name| !name.is_empty() && checks.iter().all(|check| check.name() != **name))
        .map(|name| format!("{name:?}"))
        .collect();
    if !unknown.is_empty() {
        let unknown = unknown.join(",");
        tracing::warn!(
            "missing-health-checks" = unknown,
            "some health checks cannot be excluded"
        );
    }
}

/// The single check selected by `/livez/NAME` or `/readyz/NAME`.
fn check_for_path(path: &str) -> Option<&'static [Check]> {
    let (all, name) = match path.strip_prefix("/livez/") {
        Some(name) => (LIVENESS_CHECKS, name),
        None => (READINESS_CHECKS, path.strip_prefix("/readyz/")?),
    };
    let position = all.iter().position(|check| check.name() == name)?;
    Some(&all[position..=position])
}

/// Counts one check of `/livez` or `/readyz`, like etcd's `recordMetrics`.
fn count_check(kind: &str, name: &str, success: bool) {
    METRICS
        .health_check
        .with_label_values(&[kind, name])
        .set(i64::from(success));
    let status = if success { "success" } else { "error" };
    METRICS
        .health_checks
        .with_label_values(&[kind, name, status])
        .inc();
}

async fn run_checks<B>(
    member: &Member,
    request: &Request<B>,
    checks: &[Check],
    excluded: &BTreeSet<String>,
) -> HttpResponse {
    let kind = if request.uri().path().starts_with("/livez") {
        "livez"
    } else {
        "readyz"
    };

    let mut report = String::new();
    let mut failed = false;
    for check in checks {
        let name = check.name();
        if excluded.contains(name) {
            continue;
        }
        let result = check.run(member).await;
        count_check(kind, name, result.is_ok());
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{name} ok"),
            Err(reason) => {
                failed = true;
                writeln!(report, "[-]{name} failed: {reason}")
            }
        };
    }

    let path = request.uri().path();
    if failed {
        let code = StatusCode::SERVICE_UNAVAILABLE.as_u16();
        // Only a warning: waiting for a leader is not an error.
        tracing::warn!(
            path,
            reason = report,
            "status-code" = code,
            "Health check error"
        );
        return error(StatusCode::SERVICE_UNAVAILABLE, &report);
    }

    if parameters(request, "verbose").is_empty() {
        report.clear();
    }
    let mut response = text(StatusCode::OK, PLAIN_TEXT, report + "ok\n");
    response.headers_mut().insert(
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    );
    response
}

async fn health<B>(member: &Member, request: &Request<B>) -> HttpResponse {
    let excluded = parameters(request, "exclude");
    // If `serializable` is repeated, the first value wins.
    let query = request.uri().query().unwrap_or_default();
    let serializable = form_urlencoded::parse(query.as_bytes())
        .find(|(key, _)| key == "serializable")
        .is_some_and(|(_, value)| value == "true");

    let alarm = alarms(member)
        .into_iter()
        .find(|alarm| !excluded.contains(alarm.as_str_name()));
    let reason = if let Some(alarm) = alarm {
        let alarm = alarm.as_str_name();
        tracing::warn!(alarm, "serving /health false due to an alarm");
        Some(format!("ALARM {alarm}"))
    } else if !serializable && let Some(problem) = member.reason_to_avoid().await {
        // `?serializable=true` is a liveness probe, so it ignores storage problems: a restart would
        // not fix them.
        tracing::warn!(problem, "serving /health false due to a storage problem");
        Some(problem)
    } else if !serializable && member.replication.leader().is_none() {
        tracing::warn!("serving /health false; no leader");
        Some("RAFT NO LEADER".to_owned())
    } else {
        let read = read(member, serializable).await;
        read.err().map(|error| {
            tracing::warn!(%error, "serving /health false; Range fails");
            format!("RANGE ERROR:{error}")
        })
    };

    match &reason {
        None => METRICS.health_successes.inc(),
        Some(_) => METRICS.health_failures.inc(),
    }

    match reason {
        None => text(
            StatusCode::OK,
            PLAIN_TEXT,
            r#"{"health":"true","reason":""}"#,
        ),
        Some(reason) => {
            let reason = serde_json::Value::String(reason);
            let body = format!(r#"{{"health":"false","reason":{reason}}}"#);
            let code = StatusCode::SERVICE_UNAVAILABLE.as_u16();
            tracing::warn!(output = body, "status-code" = code, "/health error");
            error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}
