//! Matches changes with the requests in the API server's audit log.

use std::collections::HashMap;
use std::io::{BufRead, BufReader};
use std::path::Path;

use anyhow::Context as _;
use serde::Deserialize;

use crate::kubernetes::ObjectKey;
use crate::text::SECOND_MS;

/// Maximum time between a change and its matching audit event.
pub const AUDIT_TOLERANCE_MS: i64 = 5 * SECOND_MS;

/// Maps `[resource, namespace, name]` to its write requests, each `(is_deletion, time_ms, user)`.
type Requests = HashMap<[String; 3], Vec<(bool, i64, String)>>;

#[derive(Default)]
pub struct AuditLog(Requests);

impl AuditLog {
    /// Reads the audit log at `path`. Returns an empty log for `None`.
    pub fn read(path: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = path else {
            return Ok(Self::default());
        };
        load_write_requests(path)
            .map(Self)
            .with_context(|| format!("cannot read {}", path.display()))
    }

    /// Finds the write request for this object (or its collection) closest to `time_ms`, and
    /// returns its user.
    pub fn user(&self, name: ObjectKey, wants_deletion: bool, time_ms: i64) -> Option<&str> {
        let requests = |object: &str| {
            self.0.get(
                &[name.plural(), name.namespace.unwrap_or_default(), object].map(str::to_owned),
            )
        };
        let collection_requests = if wants_deletion { requests("") } else { None };
        let requests = [requests(name.name), collection_requests]
            .into_iter()
            .flatten()
            .flatten();
        let nearest = requests
            .filter(|(is_deletion, ..)| *is_deletion == wants_deletion)
            .min_by_key(|(_, at_ms, _)| (at_ms - time_ms).abs());
        nearest
            .filter(|(_, at_ms, _)| (at_ms - time_ms).abs() <= AUDIT_TOLERANCE_MS)
            .map(|(.., user)| user.as_str())
    }
}

/// The fields of an `audit.k8s.io/v1` Event that are read.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct AuditEvent {
    verb: String,
    user: AuditUser,
    user_agent: String,
    #[serde(rename = "sourceIPs")]
    source_ips: Vec<String>,
    object_ref: AuditObject,
    response_status: AuditStatus,
    stage_timestamp: String,
    #[serde(rename = "requestURI")]
    request_uri: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditUser {
    username: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditObject {
    resource: String,
    namespace: String,
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AuditStatus {
    code: u16,
}

fn load_write_requests(path: &Path) -> anyhow::Result<Requests> {
    let mut requests = Requests::new();
    for line in BufReader::new(std::fs::File::open(path)?).split(b'\n') {
        // The last line may be incomplete while the log is being written.
        let Ok(event) = serde_json::from_slice::<AuditEvent>(&line?) else {
            continue;
        };
        let is_write = ["create", "update", "patch", "delete", "deletecollection"]
            .contains(&event.verb.as_str());
        if let Ok(time) = event.stage_timestamp.parse::<jiff::Timestamp>()
            && is_write
            && !event
                .request_uri
                .split(['?', '&'])
                .skip(1)
                .any(|pair| pair.starts_with("dryRun="))
            && (200..300).contains(&event.response_status.code)
        {
            let AuditObject {
                resource,
                namespace,
                name,
            } = event.object_ref;
            // For a Namespace, `objectRef.namespace` repeats the object's name.
            let namespace = if resource == "namespaces" {
                String::new()
            } else {
                namespace
            };

            let client = event.user_agent.split('/').next().unwrap_or_default();
            let user = format!(
                "{} with {client} from {}",
                event.user.username,
                event.source_ips.join(", ")
            );
            requests
                .entry([resource, namespace, name])
                .or_default()
                .push((
                    event.verb.starts_with("delete"),
                    time.as_millisecond(),
                    user,
                ));
        }
    }

    anyhow::ensure!(
        !requests.is_empty(),
        "the file contains no successful write in JSON format; check the audit policy and --audit-log-format"
    );
    Ok(requests)
}
