//! Schemas of strings and maps, so that the API server rejects what Kubernetes or the operator
//! would reject later.

use schemars::{Schema, SchemaGenerator, json_schema};

use crate::names;

/// A lowercase DNS name, which most objects have as their name.
pub(crate) const NAME: &str = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$";
/// A [`NAME`], or the empty string.
pub(crate) const OPTIONAL_NAME: &str =
    r"^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*)?$";
/// The name of a namespace.
pub(crate) const NAMESPACE: &str = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$";
/// `<namespace>/<cluster>`.
pub(crate) const NAMESPACED_NAME: &str = r"^[a-z0-9][-a-z0-9]*/[a-z0-9][-a-z0-9]*$";
/// The key of a label or an annotation.
pub(crate) const LABEL_KEY: &str =
    r"^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$";
const LABEL_VALUE: &str = r"^([A-Za-z0-9]([-A-Za-z0-9_.]*[A-Za-z0-9])?)?$";
/// An HTTP or HTTPS URL, or the empty string.
pub(crate) const OPTIONAL_URL: &str = r"^(https?://[^\s/]+\S*)?$";
/// A relative path without `.` and `..`, or the empty string.
pub(crate) const PREFIX: &str = r"^/?(\.*[^/.][^/]*(/|$))*$";
/// A non-negative Kubernetes quantity.
pub(crate) const QUANTITY: &str =
    r"^\+?([0-9]+(\.[0-9]*)?|\.[0-9]+)([KMGTPE]i|[numkMGTPE]|[eE][-+]?[0-9]{1,2})?$";

const LABELS_MAX: usize = 64;

fn string_map(values: Schema, rules: &[(String, &str)]) -> Schema {
    let is_key = format!("self.all(key, key.matches(r'{LABEL_KEY}'))");
    let is_key = (
        is_key,
        "keys must be valid in a label, such as example.com/team",
    );
    let rules = rules.iter().chain([&is_key]);
    let rules: Vec<_> = rules
        .map(|(rule, message)| json_schema!({"rule": rule, "message": message}))
        .collect();

    json_schema!({
        "type": "object",
        "maxProperties": LABELS_MAX,
        "additionalProperties": values,
        "x-kubernetes-validations": rules,
    })
}

fn label_value() -> Schema {
    json_schema!({"type": "string", "maxLength": 63, "pattern": LABEL_VALUE})
}

/// Labels that select objects.
pub(crate) fn selector(_: &mut SchemaGenerator) -> Schema {
    string_map(label_value(), &[])
}

/// Labels that the operator adds to its own.
pub(crate) fn labels(_: &mut SchemaGenerator) -> Schema {
    let rule = "self.all(key, !key.matches(r'^(metastore\\.io/.*|app\\.kubernetes\\.io/\
                (name|instance|component|part-of|managed-by))$'))";
    let message = "the operator sets the labels metastore.io/* and app.kubernetes.io/name, \
                   instance, component, part-of and managed-by";
    string_map(label_value(), &[(rule.to_owned(), message)])
}

/// Annotations that the operator adds to its own.
pub(crate) fn annotations(_: &mut SchemaGenerator) -> Schema {
    let restart = names::RESTARTED_ANNOTATION;
    let rule = format!("self.all(key, !key.startsWith('metastore.io/') || key == '{restart}')");
    let message = "the operator sets the annotations metastore.io/*";
    string_map(json_schema!({"type": "string"}), &[(rule, message)])
}

/// A name from the tz database. The API server looks it up in its own copy.
pub(crate) fn time_zone(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "string",
        "maxLength": 64,
        "pattern": "^[A-Za-z][-+/_A-Za-z0-9]*$",
        "x-kubernetes-validations": [{
            "rule": "self == 'UTC' || (self != 'Local' && timestamp('2000-01-01T00:00:00Z').getHours(self) >= 0)",
            "message": "timeZone must be in the tz database, such as Europe/Berlin",
        }],
    })
}

/// A cron expression, as in a CronJob.
pub(crate) fn cron(_: &mut SchemaGenerator) -> Schema {
    let field = |value: &str| {
        let range = format!(r"(\*|({value})(-({value}))?)(/[1-9][0-9]?)?");
        format!("{range}(,{range})*")
    };
    let fields = [
        "[0-5]?[0-9]",
        "[01]?[0-9]|2[0-3]",
        "0?[1-9]|[12][0-9]|3[01]",
        "0?[1-9]|1[0-2]|JAN|FEB|MAR|APR|MAY|JUN|JUL|AUG|SEP|OCT|NOV|DEC",
        "[0-7]|SUN|MON|TUE|WED|THU|FRI|SAT",
    ];

    let pattern = fields.map(field).join(" +");
    let pattern = format!("^(@(yearly|annually|monthly|weekly|daily|hourly)|{pattern})$");
    // Use a CEL rule, because the error for a `pattern` would quote the whole regular expression.
    json_schema!({
        "type": "string",
        "maxLength": 100,
        "x-kubernetes-validations": [{
            "rule": format!("self.matches(r'{pattern}')"),
            "message": "schedule must be a cron expression (minute, hour, day of month, month, day of \
                        week), such as 0 3 * * *, or a name such as @daily",
        }],
    })
}
