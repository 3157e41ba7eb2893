//! The configuration file: YAML or JSON with the same keys as in etcd.

use serde_json::Value as Json;

use super::feature_gates::FeatureGates;
use super::options::{
    FEATURE_GATES_OPTION, GATE_FLAG_ALIASES, OPTIONS, OptionSpec, Status, find, is_legacy,
};
use super::settings::{SettingKey, Settings};
use super::value::{Kind, Value};
use super::{ConfigError, Notice, yaml};

/// Keys that contain nested keys.
const SECTIONS: &[&str] = &[
    "client-transport-security",
    "peer-transport-security",
    "discovery-config",
    "socket-options",
];

/// Parses a configuration file.
///
/// Unknown keys are skipped as in etcd, but with a warning, so that a typo does not go unnoticed.
pub(crate) fn parse(text: &str, notices: &mut Vec<Notice>) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    if text.trim().is_empty() {
        return Ok(settings);
    }

    let documents = yaml::to_json(text)
        .map_err(|error| ConfigError::invalid(format!("error converting YAML to JSON: {error}")))?;

    // etcd silently ignores all documents but the first.
    let mut documents = documents.into_iter();
    let first = documents.next().unwrap_or_default();
    if documents.any(|document| !document.is_null()) {
        notices.push(Notice::warn(
            "ignoring all but the first YAML document in the configuration file; `---` starts a new document",
        ));
    }

    let root = match first {
        Json::Null => return Ok(settings),
        Json::Object(root) => root,
        other => {
            return Err(ConfigError::invalid(format!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go value of type embed.configYAML",
                json_type(&other)
            )));
        }
    };

    for (key, value) in &root {
        if SECTIONS
            .iter()
            .any(|section| section.eq_ignore_ascii_case(key))
        {
            apply_section(&mut settings, key, value, notices)?;
        } else {
            apply(&mut settings, key, value, notices)?;
        }
    }
    Ok(settings)
}

fn apply_section(
    settings: &mut Settings,
    section: &str,
    value: &Json,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    let keys = match value {
        Json::Null => return Ok(()),
        Json::Object(keys) => keys,
        other => {
            return Err(ConfigError::invalid(format!(
                "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {} into Go struct field configYAML.configJSON.{section} of type embed.securityConfig",
                json_type(other)
            )));
        }
    };
    for (key, value) in keys {
        let path = format!("{section}.{key}");
        if value.is_object() && is_section(&path) {
            apply_section(settings, &path, value, notices)?;
        } else {
            apply(settings, &path, value, notices)?;
        }
    }
    Ok(())
}

fn is_section(path: &str) -> bool {
    let prefix = format!("{}.", path.to_ascii_lowercase());
    OPTIONS
        .iter()
        .any(|option| option.file_key_path().starts_with(&prefix))
}

/// Keys for v2 discovery. They are skipped in the file, as in etcd, whereas the equivalent flags
/// are rejected.
const V2_ONLY_KEYS: &[&str] = &["discovery", "discovery-proxy"];

fn apply(
    settings: &mut Settings,
    path: &str,
    json: &Json,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    // An absent value keeps the default, as in Go's JSON decoder.
    if json.is_null() {
        return Ok(());
    }

    let key = setting_key(path);
    let result = match key {
        // Legacy options are ignored, whatever the type of their value.
        Some(SettingKey::Option(option)) if is_legacy(option) => Ok(()),
        Some(SettingKey::Option(option)) => parse_value(option, json).map(|value| {
            if let Some(value) = value {
                settings.set_value(option, value);
            }
        }),
        Some(SettingKey::Gate(gate)) => match json {
            Json::Bool(on) => settings
                .set_text(SettingKey::Gate(gate), &on.to_string())
                .map_err(ConfigError::invalid),
            other => Err(type_mismatch(path, Kind::Boolean, other)),
        },
        None => {
            notices.push(Notice::warn("unknown key in the configuration file").with("key", path));
            Ok(())
        }
    };

    // etcd 3.7 ignores the `experimental-` keys, and some of the keys that have no effect here. An
    // invalid value for one of them must therefore not prevent startup.
    let is_dispensable = path.to_ascii_lowercase().starts_with("experimental-")
        || matches!(key, Some(SettingKey::Option(option)) if matches!(option.status, Status::Ignored(_)));
    match result {
        Err(error) if is_dispensable => {
            let warning = Notice::warn("ignoring an invalid value in the configuration file");
            notices.push(warning.with("key", path).with("error", &error.to_string()));
            Ok(())
        }
        result => result,
    }
}

/// The option for a key, matched case-insensitively like Go's JSON decoder. An option that belongs
/// in a section is unknown outside it.
fn setting_key(path: &str) -> Option<SettingKey> {
    let path = path.to_ascii_lowercase();
    if V2_ONLY_KEYS.contains(&path.as_str()) {
        return None;
    }
    if let Some(option) = OPTIONS.iter().find(|option| option.file_key_path() == path) {
        return Some(SettingKey::Option(option));
    }
    if GATE_FLAG_ALIASES.iter().any(|(flag, _)| *flag == path) {
        return SettingKey::find(&path);
    }
    path.starts_with("experimental-")
        .then(|| find(&path))
        .flatten()
        .filter(|option| option.file_key.is_empty())
        .map(SettingKey::Option)
}

/// Converts JSON to a value. Returns `None` if the option should keep its default.
fn parse_value(option: &OptionSpec, json: &Json) -> Result<Option<Value>, ConfigError> {
    let type_error = || type_mismatch(option.file_key_path(), option.kind, json);
    let value = match option.kind {
        Kind::Boolean => Value::Boolean(json.as_bool().ok_or_else(type_error)?),
        Kind::Unsigned => Value::Unsigned(unsigned(json).ok_or_else(type_error)?),
        Kind::Unsigned32 => Value::Unsigned(
            unsigned(json)
                .filter(|number| u32::try_from(*number).is_ok())
                .ok_or_else(type_error)?,
        ),
        Kind::Signed => Value::Signed(signed(json).ok_or_else(type_error)?),
        Kind::Duration => Value::Duration(signed(json).ok_or_else(type_error)?),
        Kind::Text => Value::Text(as_string(json).ok_or_else(type_error)?),
        // An empty string keeps the default.
        Kind::Choice(_) | Kind::Urls | Kind::UrlsOrWildcard if json.as_str() == Some("") => {
            return Ok(None);
        }
        Kind::Choice(choices) => {
            let choice = as_string(json).ok_or_else(type_error)?;
            if !choices.contains(&choice.as_str()) {
                return Err(ConfigError::invalid(match option.name {
                    "initial-cluster-state" => format!("unexpected clusterState {choice:?}"),
                    name => format!("invalid value {choice:?} for {name}"),
                }));
            }
            Value::Text(choice)
        }
        Kind::Urls | Kind::UrlsOrWildcard => {
            let text = as_string(json).ok_or_else(type_error)?;
            option.kind.parse(&text).map_err(|error| {
                ConfigError::invalid(format!(
                    "unexpected error setting up {}: {error}",
                    option.name
                ))
            })?
        }
        // etcd expects a comma-separated string here, not a list.
        Kind::Set if option.name == "host-whitelist" => {
            let text = as_string(json).ok_or_else(type_error)?;
            if text.is_empty() {
                return Ok(None);
            }
            option.kind.parse(&text).map_err(ConfigError::invalid)?
        }
        Kind::List | Kind::Set => Value::List(list(json).ok_or_else(type_error)?),
        Kind::FeatureGates => {
            debug_assert_eq!(option.name, FEATURE_GATES_OPTION);
            let gates = FeatureGates::parse(&as_string(json).ok_or_else(type_error)?);
            Value::Gates(gates.map_err(ConfigError::invalid)?)
        }
        Kind::Legacy => return Ok(None),
    };
    Ok(Some(value))
}

/// Reads an integer, which may be in float notation such as `1e4` or `8589934592.0`.
fn signed(json: &Json) -> Option<i64> {
    // Above 2^53, an `f64` cannot represent every integer.
    const MAX_EXACT_INTEGER: f64 = 9_007_199_254_740_992.0;
    json.as_i64().or_else(|| {
        let number = json.as_f64().or_else(|| zero_padded_decimal(json))?;
        let is_exact = number.fract() == 0.0 && number.abs() <= MAX_EXACT_INTEGER;
        is_exact.then_some(number as i64)
    })
}

/// Reads a number such as `0128`, whose leading zero cannot mean octal because of a digit 8 or 9.
/// etcd reads it as a decimal number, whereas our YAML parser returns it as a string.
fn zero_padded_decimal(json: &Json) -> Option<f64> {
    let text = json.as_str()?;
    let is_zero_padded = text.trim_start_matches(['+', '-']).starts_with('0');
    (is_zero_padded && text.contains(['8', '9'])).then(|| text.replace('_', "").parse().ok())?
}

fn unsigned(json: &Json) -> Option<u64> {
    json.as_u64()
        .or_else(|| signed(json).and_then(|number| u64::try_from(number).ok()))
}

/// YAML reads `name: off` as a boolean and `name: 010` as a number. Converting such a value back to
/// a string would change its spelling, so only strings are accepted, as in etcd's
/// `configYAML.configFromFile`.
fn as_string(json: &Json) -> Option<String> {
    json.as_str().map(str::to_owned)
}

/// An item without a value is an empty string, as in Go's JSON decoder. Dropping it instead could
/// empty an allow list, which would then admit every name.
fn list(json: &Json) -> Option<Vec<String>> {
    let item = |item: &Json| as_string(item).or_else(|| item.is_null().then(String::new));
    json.as_array()?.iter().map(item).collect()
}

/// Keys that etcd reads into a separate struct, whose name appears in its errors.
const CONFIG_JSON_KEYS: &[&str] = &[
    "listen-peer-urls",
    "listen-client-urls",
    "listen-client-http-urls",
    "initial-advertise-peer-urls",
    "advertise-client-urls",
    "cors",
    "host-whitelist",
    "feature-gates",
];

fn type_mismatch(path: &str, kind: Kind, json: &Json) -> ConfigError {
    let hint = match kind {
        Kind::Duration => " (durations are integer nanoseconds in the configuration file)",
        _ => "",
    };
    let go_struct = match path.split_once('.') {
        Some(("client-transport-security" | "peer-transport-security", _)) => {
            "securityConfig.configJSON"
        }
        Some(("discovery-config", _)) => "ConfigSpec.Config",
        _ if CONFIG_JSON_KEYS.contains(&path) => "configYAML.configJSON",
        _ => "configYAML.Config",
    };

    // Go's JSON decoder only includes the value in the error if the field is numeric.
    let actual = match (json, kind) {
        (
            Json::Number(number),
            Kind::Unsigned | Kind::Unsigned32 | Kind::Signed | Kind::Duration,
        ) => {
            format!("number {number}")
        }
        _ => json_type(json).to_owned(),
    };

    ConfigError::invalid(format!(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {actual} into Go struct field {go_struct}.{path} of type {}{hint}",
        if path == "host-whitelist" {
            "string"
        } else {
            kind.go_type()
        }
    ))
}

const fn json_type(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "bool",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn parse_with_notices(text: &str) -> Result<(Settings, Vec<Notice>), ConfigError> {
        let mut notices = Vec::new();
        parse(text, &mut notices).map(|settings| (settings, notices))
    }

    #[test]
    fn yaml_and_json_are_equivalent() {
        for text in [
            "name: a\nheartbeat-interval: 50\nlog-outputs: [stderr, stdout]\nwatch-progress-notify-interval: 5000000000\n",
            "{\"name\": \"a\", \"heartbeat-interval\": 50, \"log-outputs\": [\"stderr\", \"stdout\"], \"watch-progress-notify-interval\": 5000000000}",
            "---\nname: 'a' # a comment\nheartbeat-interval: 50\nlog-outputs:\n- stderr\n- stdout\nexperimental-watch-progress-notify-interval: 5000000000\n",
        ] {
            let (settings, notices) = parse_with_notices(text).expect(text);
            let options = settings.options();
            assert_eq!(options.name, "a");
            assert_eq!(options.heartbeat_interval, Duration::from_millis(50));
            assert_eq!(options.log_outputs, ["stderr", "stdout"]);
            assert_eq!(
                options.watch_progress_notify_interval,
                Duration::from_secs(5)
            );
            assert!(notices.is_empty(), "{notices:?}");
        }
    }

    #[test]
    fn absent_values_keep_the_default() {
        let (settings, _) =
            parse_with_notices("data-dir:\ncors:\nlisten-peer-urls: ''\ninitial-cluster: null\nclient-transport-security:\n  cert-file:\n")
                .expect("valid");
        assert!(settings.explicitly_set().next().is_none());
        assert!(parse_with_notices("").is_ok());
        assert!(parse_with_notices("# nothing\n").is_ok());
    }

    #[test]
    fn an_empty_item_keeps_an_allow_list_closed() {
        let text = "peer-transport-security:\n  allowed-cn:\n  -\n";
        let (settings, _) = parse_with_notices(text).expect("valid");
        assert_eq!(settings.options().peer_cert_allowed_cn, [""]);
    }

    #[test]
    fn keys_and_numbers_are_parsed_as_in_etcd() {
        let (settings, notices) = parse_with_notices(
            "Name: a\nname: b\nsnapshot-count: 1e4\nmax-txn-ops: 010\nquota-backend-bytes: 8589934592.0\npre-vote: off\n",
        )
        .expect("valid");
        let options = settings.options();
        assert_eq!(options.name, "b");
        assert_eq!(options.snapshot_count, Some(10_000));
        assert_eq!(options.max_txn_ops, 8);
        assert_eq!(options.quota_backend_bytes, Some(8_589_934_592));
        assert!(!options.pre_vote);
        assert!(notices.is_empty());
    }

    #[test]
    fn strings_that_look_like_huge_numbers_keep_their_spelling() {
        for token in [
            "0x0123456789abcdefABCD",
            "-0xffffffffffffffff",
            "0x0123456789abcdef0123456789abcdef01234567",
            "3e8712",
            "-12E456",
        ] {
            for text in [
                format!("initial-cluster-token: {token}"),
                format!("\u{feff}# Zürich\r\ninitial-cluster-token:  {token} # random\r\n"),
                format!("{{name: 東京, initial-cluster-token: {token}}}"),
                format!("shared: &token {token}\ninitial-cluster-token: *token\n"),
                format!("shared: &keys\n  initial-cluster-token: {token}\n<<: *keys\n"),
            ] {
                let (settings, _) = parse_with_notices(&text).expect(&text);
                assert_eq!(settings.options().initial_cluster_token, token, "{text}");
            }
        }
    }

    #[test]
    fn a_huge_number_under_an_unknown_key_is_skipped() {
        let (_, notices) = parse_with_notices("serial: 123456789012345678901234\n").expect("valid");
        assert_eq!(notices.len(), 1);
    }

    #[test]
    fn a_number_with_a_leading_zero_is_decimal_if_it_cannot_be_octal() {
        let (settings, _) =
            parse_with_notices("max-txn-ops: 0128\nquota-backend-bytes: +08_589_934_592\n")
                .expect("valid");
        assert_eq!(settings.options().max_txn_ops, 128);
        assert_eq!(settings.options().quota_backend_bytes, Some(8_589_934_592));

        for text in ["max-txn-ops: '010'", "max-txn-ops: '8'", "max-txn-ops: -08"] {
            parse_with_notices(text).expect_err(text);
        }
    }

    #[test]
    fn only_the_first_document_is_read() {
        let (settings, notices) = parse_with_notices("---\nname: a\n---\n").expect("valid");
        assert_eq!(settings.options().name, "a");
        assert!(notices.is_empty(), "{notices:?}");

        for (text, name) in [
            ("name: a\n---\nname: b\n", "a"),
            ("---\n---\nname: b\n", "default"),
        ] {
            let (settings, notices) = parse_with_notices(text).expect(text);
            assert_eq!(settings.options().name, name);
            assert_eq!(notices.len(), 1, "{text}");
        }
    }

    #[test]
    fn a_block_scalar_ends_with_a_line_feed_only_if_the_file_has_one() {
        for (text, name) in [
            ("name: >\n  é", "é"),
            ("name: |\r\n  'a'", "'a'"),
            ("name: |+\n  a\n  b", "a\nb"),
            ("name: >\n  a\n", "a\n"),
            ("name: |\n  a\ndata-dir: |\n  a", "a\n"),
            ("name: \"a\\n\"", "a\n"),
        ] {
            let (settings, _) = parse_with_notices(text).expect(text);
            assert_eq!(settings.options().name, name, "{text:?}");
        }
    }

    #[test]
    fn merge_keys_take_effect_in_the_order_of_the_file() {
        let anchors = "a: &a {name: a}\nb: &b {name: b}\nc: &c {name: c, <<: *b}\n";
        for (text, name) in [
            ("<<: *a\nname: explicit", "explicit"),
            ("name: explicit\n<<: *a", "a"),
            ("<<: *a\n<<: *b", "b"),
            ("<<: [*a, *b]", "a"),
            ("<<: *c", "b"),
            ("<<: {name: first, name: second}", "second"),
            ("name: explicit\n'<<': *a", "explicit"),
        ] {
            let (settings, _) = parse_with_notices(&format!("{anchors}{text}")).expect(text);
            assert_eq!(settings.options().name, name, "{text}");
        }
    }

    #[test]
    fn a_merge_key_without_a_mapping_is_rejected() {
        for text in ["<<: a", "<<:", "<<: [*a, b]", "<<: [[*a]]"] {
            let error = parse_with_notices(&format!("a: &a {{name: a}}\n{text}")).expect_err(text);
            assert!(error.to_string().contains("line 2"), "{text}: {error}");
        }
    }

    #[test]
    fn invalid_yaml_is_rejected_with_the_line_but_without_its_text() {
        let error = parse_with_notices("name: a\ndiscovery-password: 'secret'# comment\n")
            .expect_err("a comment needs a space before it")
            .to_string();
        assert!(error.contains("line 2"), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn nested_keys_set_their_options() {
        let (settings, notices) = parse_with_notices(
            "client-transport-security:\n  cert-file: a.crt\n  allowed-hostname: [x]\n  allowed-cn: [root]\npeer-transport-security:\n  auto-tls: true\nsocket-options:\n  reuse-port: true\n",
        )
        .expect("valid");
        let options = settings.options();
        assert_eq!(options.cert_file, Some("a.crt".into()));
        assert_eq!(options.client_cert_allowed_cn, ["root"]);
        assert!(options.peer_auto_tls);
        assert!(options.socket_reuse_port);
        assert!(notices.is_empty());

        let (settings, notices) = parse_with_notices(
            "discovery-config:\n  token: abc\n  client:\n    endpoints: [a:1, b:2]\n    dial-timeout: 1000000000\n    secure:\n      cacert: ca.pem\n      insecure-transport: false\n    auth:\n      username: me\n",
        )
        .expect("valid");
        let options = settings.options();
        assert_eq!(options.discovery_token, "abc");
        assert_eq!(options.discovery_endpoints, ["a:1", "b:2"]);
        assert_eq!(options.discovery_dial_timeout, Duration::from_secs(1));
        assert_eq!(options.discovery_cacert, Some("ca.pem".into()));
        assert!(!options.discovery_insecure_transport);
        assert_eq!(options.discovery_user, "me");
        assert!(notices.is_empty(), "{notices:?}");
    }

    #[test]
    fn unknown_keys_are_skipped_with_a_notice() {
        // As in etcd, `cert-file` is not a valid top-level key.
        let (settings, notices) = parse_with_notices("nmae: a\ncert-file: x\n").expect("valid");
        assert!(settings.explicitly_set().next().is_none());
        assert_eq!(notices.len(), 2);
    }

    #[test]
    fn wrong_types_are_rejected() {
        for (text, message) in [
            (
                "heartbeat-interval: x",
                "cannot unmarshal string into Go struct field configYAML.Config.heartbeat-interval of type uint",
            ),
            (
                "watch-progress-notify-interval: 5s",
                "of type time.Duration (durations are integer nanoseconds",
            ),
            (
                "name: off",
                "cannot unmarshal bool into Go struct field configYAML.Config.name of type string",
            ),
            (
                "name: 010",
                "cannot unmarshal number into Go struct field configYAML.Config.name of type string",
            ),
            (
                "snapshot-count: 1.5",
                "cannot unmarshal number 1.5 into Go struct field configYAML.Config.snapshot-count of type uint",
            ),
            (
                "pre-vote: 1",
                "cannot unmarshal number into Go struct field configYAML.Config.pre-vote of type bool",
            ),
            (
                "listen-client-urls: localhost",
                "unexpected error setting up listen-client-urls: URL scheme",
            ),
            ("initial-cluster-state: x", "unexpected clusterState \"x\""),
            (
                "peer-transport-security: 1",
                "configYAML.configJSON.peer-transport-security of type embed.securityConfig",
            ),
            (
                "feature-gates: Nmae=true",
                "unrecognized feature gate: Nmae",
            ),
            ("- a", "cannot unmarshal array into Go value"),
            ("a: [", "error converting YAML to JSON"),
        ] {
            let error = parse_with_notices(text).expect_err(text).to_string();
            assert!(error.contains(message), "{error}");
        }
    }
}
