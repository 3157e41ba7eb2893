//! Checks a history recorded by `clientv3-check history` for linearizability.
//!
//! ```text
//! check-history HISTORY [PHASES]
//! ```
//!
//! Fails on a lost acknowledged write, a duplicated write, a stale read, or an extra or missing
//! event. PHASES is a file of `BEGIN END NAME` lines, with Unix times in nanoseconds. For each
//! phase name, the checker prints the longest gap between acknowledgements, both across all clients
//! and for the worst-affected client.

use std::collections::BTreeMap;
use std::process::ExitCode;

use metastore_tests::linearizability::{Action, Change, History, RecordedOp};
use serde_json::Value;

/// Maximum length of a reported violation.
const SHOWN_CHARS_MAX: usize = 20_000;
/// The ID that `clientv3-check` gives to the client that performs only the final write.
const LAST_WRITER: u32 = 1_000_000;
/// A history with fewer operations is rejected, because passing the check would prove little.
const OPERATIONS_MIN: usize = 100;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.as_slice() {
        [path] => check(path, None),
        [path, phases] => check(path, Some(phases)),
        _ => Err("usage: check-history HISTORY [PHASES]".to_owned()),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(violation) => {
            let shown: String = violation.chars().take(SHOWN_CHARS_MAX).collect();
            eprintln!("check-history: {shown}");
            ExitCode::FAILURE
        }
    }
}

fn check(path: &str, phases: Option<&String>) -> Result<(), String> {
    let history = read_history(&read_file(path)?)?;
    let writes = history.operations.iter().filter(|o| is_write(o)).count();
    let indeterminate = history
        .operations
        .iter()
        .filter(|o| !has_response(o))
        .count();
    if let Some(phases) = phases {
        print_phases(&history, &read_phases(&read_file(phases)?)?);
    }
    if history.operations.len() < OPERATIONS_MIN {
        return Err(format!(
            "the history is too short to check: only {} operations",
            history.operations.len()
        ));
    }
    history.check_operations()?;
    println!(
        "{} operations, {writes} of them writes, {indeterminate} indeterminate, {} events: linearizable, no \
         acknowledged write is lost",
        history.operations.len(),
        history.events.len()
    );
    Ok(())
}

fn read_file(path: &str) -> Result<String, String> {
    std::fs::read_to_string(path).map_err(|error| format!("{path}: {error}"))
}

fn read_history(text: &str) -> Result<History, String> {
    let mut history = History::default();
    let mut is_complete = false;
    for (index, line) in text.lines().enumerate() {
        let value: Value =
            serde_json::from_str(line).map_err(|error| format!("line {}: {error}", index + 1))?;
        match value["type"].as_str() {
            Some("operation") => history.operations.extend(read_operation(&value)?),
            Some("event") => history.events.push(read_event(&value)?),
            Some("end") => is_complete = true,
            other => return Err(format!("line {}: bad type {other:?}", index + 1)),
        }
    }
    if !is_complete {
        return Err("the history has no end marker: its client was killed or failed".to_owned());
    }
    Ok(history)
}

/// Defaults to 0, because the recorder omits zero-valued fields.
fn signed_field(value: &Value, key: &str) -> i64 {
    value[key].as_i64().unwrap_or(0)
}

fn unsigned_field(value: &Value, key: &str) -> u64 {
    value[key].as_u64().unwrap_or(0)
}

fn text_field(value: &Value, key: &str) -> Result<String, String> {
    let field = value[key].as_str();
    field
        .map(ToOwned::to_owned)
        .ok_or_else(|| format!("no {key} in {value}"))
}

/// Returns `None` for a read that got no response, since it constrains nothing.
fn read_operation(value: &Value) -> Result<Option<RecordedOp>, String> {
    let revision = signed_field(value, "revision");
    let has_result = value["error"].as_str().is_none();
    let succeeded = value["succeeded"].as_bool().unwrap_or(false);
    let response = has_result.then_some((succeeded, revision));
    let action = match value["action"].as_str() {
        Some("put") => Action::Put {
            value: unsigned_field(value, "value"),
            revision: has_result.then_some(revision),
        },
        Some("swap") => Action::CompareAndSwap {
            expected: signed_field(value, "expected"),
            value: unsigned_field(value, "value"),
            response,
        },
        Some("delete") => Action::Delete { response },
        Some("get") if !has_result => return Ok(None),
        Some("get") => Action::Get {
            observed: Some((
                unsigned_field(value, "seen"),
                signed_field(value, "seenRevision"),
            ))
            .filter(|(_, revision)| *revision != 0),
            revision,
        },
        other => return Err(format!("unknown action {other:?}")),
    };

    Ok(Some(RecordedOp {
        client: u32::try_from(unsigned_field(value, "client"))
            .map_err(|error| error.to_string())?,
        call: signed_field(value, "call"),
        end: signed_field(value, "end"),
        key: text_field(value, "key")?,
        action,
    }))
}

fn read_event(value: &Value) -> Result<Change, String> {
    let is_delete = value["deleted"].as_bool().unwrap_or(false);
    Ok(Change {
        revision: signed_field(value, "revision"),
        key: text_field(value, "key")?,
        value: (!is_delete).then(|| unsigned_field(value, "value")),
        created: value["created"].as_bool().unwrap_or(false),
        previous: None,
    })
}

fn is_write(operation: &RecordedOp) -> bool {
    !matches!(operation.action, Action::Get { .. })
}

fn has_response(operation: &RecordedOp) -> bool {
    match &operation.action {
        Action::Put { revision, .. } => revision.is_some(),
        Action::CompareAndSwap { response, .. } | Action::Delete { response } => response.is_some(),
        Action::Get { .. } => true,
    }
}

#[derive(Debug, PartialEq)]
struct Phase {
    begin: i64,
    end: i64,
    name: String,
}

fn read_phases(text: &str) -> Result<Vec<Phase>, String> {
    let read = |line: &str| {
        let mut parts = line.splitn(3, ' ');
        Some(Phase {
            begin: parts.next()?.parse().ok()?,
            end: parts.next()?.parse().ok()?,
            name: parts.next()?.to_owned(),
        })
    };
    text.lines()
        .map(|line| read(line).ok_or_else(|| format!("invalid phase: {line}")))
        .collect()
}

fn print_phases(history: &History, phases: &[Phase]) {
    println!(
        "| Phase | Runs | Seconds | Writes | Longest write gap: all clients | worst client | Longest read gap: all clients | worst client |"
    );
    println!("|---|---|---|---|---|---|---|---|");
    for (index, phase) in phases.iter().enumerate() {
        let has_same_name = |other: &&Phase| other.name == phase.name;
        if phases.iter().take(index).any(|other| has_same_name(&other)) {
            continue;
        }
        let runs: Vec<_> = phases.iter().filter(has_same_name).collect();
        let writes = |o: &&RecordedOp| is_write(o) && has_response(o);
        let reads = |o: &&RecordedOp| !is_write(o);
        let ends_in_phase = |o: &&RecordedOp| {
            runs.iter()
                .any(|span| (span.begin..span.end).contains(&o.end))
        };
        let operations = || history.operations.iter();
        let count = operations().filter(writes).filter(ends_in_phase).count();
        let (write_gap, client_write_gap) = longest_gaps(|| operations().filter(writes), &runs);
        let (read_gap, client_read_gap) = longest_gaps(|| operations().filter(reads), &runs);
        println!(
            "| {} | {} | {:.0} | {count} | {write_gap:.2} s | {client_write_gap:.2} s | {read_gap:.2} s | {client_read_gap:.2} s |",
            phase.name,
            runs.len(),
            seconds(runs.iter().map(|span| span.end - span.begin).sum()),
        );
    }
}

/// The maximum of each of the two [`gaps`] over several phases.
fn longest_gaps<'a, I: Iterator<Item = &'a RecordedOp>>(
    operations: impl Fn() -> I,
    phases: &[&Phase],
) -> (f64, f64) {
    let gaps = phases.iter().map(|phase| gaps(operations(), phase));
    gaps.fold((0.0, 0.0), |(overall, worst): (f64, f64), gap| {
        (overall.max(gap.0), worst.max(gap.1))
    })
}

#[allow(clippy::cast_precision_loss, reason = "printed with two decimals")]
fn seconds(nanoseconds: i64) -> f64 {
    nanoseconds as f64 / 1e9
}

/// Returns the longest gap between responses within a phase, in seconds: across all clients, and
/// for the worst-affected client. Gaps are clipped to the phase.
fn gaps<'a>(operations: impl Iterator<Item = &'a RecordedOp>, phase: &Phase) -> (f64, f64) {
    let mut response_times: BTreeMap<u32, Vec<i64>> = BTreeMap::new();
    for operation in operations {
        response_times
            .entry(operation.client)
            .or_default()
            .push(operation.end);
    }
    let longest = |mut response_times: Vec<i64>| {
        response_times.retain(|end| (phase.begin..phase.end).contains(end));
        response_times.extend([phase.begin, phase.end]);
        response_times.sort_unstable();
        response_times
            .windows(2)
            .map(|pair| pair[1] - pair[0])
            .max()
            .unwrap_or(0)
    };
    let overall_gap = longest(response_times.values().flatten().copied().collect());
    let worst = response_times
        .into_iter()
        .filter(|(client, _)| *client != LAST_WRITER)
        .map(|(_, response_times)| longest(response_times))
        .max();
    (seconds(overall_gap), seconds(worst.unwrap_or(overall_gap)))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "in a test an unwrap is an assertion")]
mod tests {
    use super::*;

    const HISTORY: &str = r#"{"type":"operation","client":0,"call":1000000000,"end":2000000000,"key":"k","action":"put","value":1,"revision":2}
{"type":"event","revision":2,"key":"k","value":1,"created":true}
{"type":"operation","client":1,"call":3000000000,"end":4000000000,"key":"k","action":"swap","value":2,"expected":2,"error":"deadline"}
{"type":"operation","client":0,"call":5000000000,"end":6000000000,"key":"k","action":"get","seen":1,"seenRevision":2,"revision":2}
{"type":"operation","client":1000000,"call":7000000000,"end":8000000000,"key":"k","action":"delete","succeeded":true,"revision":3}
{"type":"event","revision":3,"key":"k","deleted":true}
{"type":"end"}"#;

    #[test]
    fn a_valid_history_is_linearizable() {
        let history = read_history(HISTORY).unwrap();
        assert_eq!((history.operations.len(), history.events.len()), (4, 2));
        history.check_operations().unwrap();
    }

    #[test]
    fn a_missing_event_or_end_marker_is_rejected() {
        let without_event: String = HISTORY
            .lines()
            .filter(|line| !line.contains("\"created\""))
            .map(|line| format!("{line}\n"))
            .collect();
        let violation = read_history(&without_event)
            .unwrap()
            .check_operations()
            .unwrap_err();
        assert!(violation.contains("contradicts the events"), "{violation}");
        let truncated = HISTORY.replace("{\"type\":\"end\"}", "");
        assert!(read_history(&truncated).unwrap_err().contains("no end"));
    }

    #[test]
    fn gaps_are_measured_within_their_phase() {
        let history = read_history(HISTORY).unwrap();
        let phases = read_phases("1000000000 9000000000 all of it").unwrap();
        let writes = history
            .operations
            .iter()
            .filter(|o| is_write(o) && has_response(o));
        // Client 0 got its only response at 2 s. The final writer does not count as a
        // worst-affected client.
        assert_eq!(gaps(writes, &phases[0]), (6.0, 7.0));
        assert!(read_phases("1 x y").is_err());
    }
}
