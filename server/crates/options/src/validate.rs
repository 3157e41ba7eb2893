//! Validates the whole configuration, in the same order and with the same messages as etcd.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use metastore_network::endpoint::EndpointAddress;
use metastore_network::tls::{SKIPPED_CIPHER_SUITES_WARNING, TlsVersion, check_cipher_suite_names};
use metastore_network::{ListenUrl, Scheme};
use metastore_proto::{COMMAND_BYTES_MAX, parse_duration};
use metastore_telemetry::log::{Format, Level, LogOptions, LogOutput};
use metastore_telemetry::log_rotation::RotationOptions;

use super::options::{Options, option_default};
use super::settings::{ALLOW_LISTS, Settings};
use super::typed::{AutoCompaction, Config};
use super::value::Value;
use super::{ConfigError, Notice, mirror};

/// etcd's error message for `--listen-metrics-urls` with `https` and no certificate.
pub const METRICS_NEED_TLS: &str =
    "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";

/// etcd's warnings about deprecated options.
const DEPRECATED: &[(&str, &str)] = &[
    (
        "max-snapshots",
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
    ),
    (
        "v2-deprecation",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
    ),
];

const DEFAULT_NAME: &str = "default";

/// The maximum election timeout, as in etcd.
const ELECTION_MS_MAX: u128 = 50_000;

/// The minimum heartbeat intervals per election timeout, so that four lost heartbeats do not
/// trigger an election.
const HEARTBEATS_PER_ELECTION: u128 = 5;

/// Above this size etcd warns: with such a quota, unbounded growth of the store goes unnoticed.
const QUOTA_WARNING_BYTES: u64 = 8 * 1024 * 1024 * 1024;

/// Above this size etcd warns: one large request delays all others.
const REQUEST_WARNING_BYTES: usize = 10 * 1024 * 1024;

/// Validates the settings and builds the configuration.
pub(super) fn check(
    program: &str,
    settings: Settings,
    has_config_file: bool,
    notices: &mut Vec<Notice>,
) -> Result<Config, ConfigError> {
    let mut options = settings.options();
    if !settings.is_set("snapshot-count") {
        // Without an explicit count, the snapshot policy depends on the storage engine.
        options.snapshot_count = None;
    }

    // As in etcd's `configYAML.configFromFile`. The flag has no such default.
    if has_config_file && options.self_signed_cert_validity_years == 0 {
        options.self_signed_cert_validity_years = 1;
    }

    if !has_config_file && options.discovery_fallback == "proxy" {
        return Err(ConfigError::invalid(
            "v2 proxy is deprecated, and --discovery-fallback can't be configured as \"proxy\"",
        ));
    }

    let log = check_log(&options)?;
    // Audit lines have the level `info`. A higher `--log-level` turns them off, unless
    // `--audit-level` is set explicitly.
    if log.threshold > Level::Info && !settings.is_set("audit-level") {
        options.audit_level = None;
    }

    let default_host = resolve_advertised_urls(&mut options, &settings, has_config_file);
    check_urls(&options)?;
    warn_about_comments_in_urls(&settings, notices);
    check_bootstrap_options(&options, &settings)?;
    check_timeouts(&options)?;
    limit_request_size(&mut options, notices);
    if options.advertise_client_urls.is_empty() {
        return Err(ConfigError::NoAdvertiseClientUrls);
    }
    let auto_compaction = check_auto_compaction(&options)?;
    check_features(&options, &settings, notices)?;
    check_tls(&options, notices)?;
    warn_about_empty_allow_lists(&settings, notices);
    report_options_without_effect(&options, &settings, notices);
    check_mirror(&options)?;
    mirror::check_anonymous_access(&options, notices)?;
    warn_about_sizes(&options, notices);

    let uses_default_host = default_host.is_some() && !settings.is_set("initial-cluster");
    resolve_initial_cluster(&mut options, uses_default_host);
    if let Some(host) = &default_host {
        notices.push(Notice::info("detected default host for advertise").with("host", host));
    }
    resolve_data_dir(program, &mut options, notices)?;

    Ok(Config::new(options, settings, auto_compaction, log))
}

fn check_log(options: &Options) -> Result<LogOptions, ConfigError> {
    match options.logger.as_str() {
        "zap" => {}
        "capnslog" => return Err(ConfigError::invalid("--logger=capnslog is removed in v3.5")),
        other => {
            return Err(ConfigError::invalid(format!(
                "unknown logger option {other:?}"
            )));
        }
    }

    let outputs = &options.log_outputs;
    // `--log-outputs=` yields one empty path, which is invalid. An empty list in the configuration
    // file means stderr.
    if outputs.iter().any(String::is_empty) {
        return Err(ConfigError::invalid(
            "open sink \"\": open : no such file or directory",
        ));
    }
    if outputs.len() > 1 && outputs.iter().any(|output| output == "default") {
        return Err(ConfigError::invalid(
            "multi logoutput for \"default\" is not supported yet",
        ));
    }

    let mut outputs: Vec<LogOutput> = outputs
        .iter()
        .map(|output| LogOutput::parse(output))
        .collect();
    if outputs.is_empty() {
        outputs.push(LogOutput::Stderr);
    }

    let rotation = check_rotation(options, &outputs)?;
    let level = &options.log_level;
    let format = &options.log_format;
    Ok(LogOptions {
        threshold: Level::parse(level)
            .ok_or_else(|| ConfigError::invalid(format!("unrecognized level: {level:?}")))?,
        format: Format::parse(format).ok_or_else(|| {
            ConfigError::invalid(format!(
                "unknown log format: {format}, supported values json, console"
            ))
        })?,
        outputs,
        rotation,
    })
}

/// Rotation requires exactly one log file.
fn check_rotation(
    options: &Options,
    outputs: &[LogOutput],
) -> Result<Option<RotationOptions>, ConfigError> {
    if !options.enable_log_rotation {
        return Ok(None);
    }
    let file_count = outputs
        .iter()
        .filter(|output| matches!(output, LogOutput::File(_)))
        .count();
    // etcd's `setupLogRotation` treats `systemd/journal` as a file name, and then rotates nothing.
    if options.log_outputs == ["systemd/journal"] {
        return Ok(None);
    }
    if file_count > 1 || (file_count == 0 && outputs.len() == 1) {
        return Err(ConfigError::invalid(
            "--log-outputs requires a single file path when --log-rotate-config-json is defined",
        ));
    }
    RotationOptions::parse(&options.log_rotation_config_json)
        .map(Some)
        .map_err(ConfigError::invalid)
}

/// Fills in the default advertised URLs. If the member listens on all interfaces, replaces
/// `localhost` with the machine's address and returns that address.
fn resolve_advertised_urls(
    options: &mut Options,
    settings: &Settings,
    has_config_file: bool,
) -> Option<String> {
    // Custom listen URLs require explicit advertise URLs. As in etcd's `configFromCmdLine`, this is
    // not enforced for a configuration file.
    if !has_config_file
        && settings.is_set("listen-client-urls")
        && !settings.is_set("advertise-client-urls")
    {
        options.advertise_client_urls.clear();
    }

    let mut default_host = None;
    for (listen, advertised, name) in [
        (
            &options.listen_peer_urls,
            &mut options.initial_advertise_peer_urls,
            "initial-advertise-peer-urls",
        ),
        (
            &options.listen_client_urls,
            &mut options.advertise_client_urls,
            "advertise-client-urls",
        ),
    ] {
        let is_default = metastore_network::join(advertised) == option_default(name);
        if !is_default || listen.first().is_none_or(|url| url.host != "0.0.0.0") {
            continue;
        }
        if let Some(address) = default_route_address() {
            let host = address.to_string();
            advertised[0] = ListenUrl::from_parts(Scheme::Http, &host, listen[0].port);
            default_host = Some(host);
        }
    }
    default_host
}

/// Derives `--initial-cluster` from the name and peer URLs if it was not given.
fn resolve_initial_cluster(options: &mut Options, uses_default_host: bool) {
    let is_default = options.initial_cluster_text == option_default("initial-cluster");
    if !is_default || (options.name == DEFAULT_NAME && !uses_default_host) {
        return;
    }
    let name = match options.name.as_str() {
        "" => DEFAULT_NAME,
        name => name,
    };
    let urls = options.initial_advertise_peer_urls.iter();
    let members: Vec<_> = urls.map(|url| format!("{name}={url}")).collect();
    options.initial_cluster_text = members.join(",");
}

/// The address of the interface that holds the default route.
///
/// Connecting a UDP socket only selects a route and sends nothing. The destination address is in
/// TEST-NET-1 (RFC 5737), so it matches the default route.
fn default_route_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind(("0.0.0.0", 0)).ok()?;
    socket.connect(("192.0.2.1", 9)).ok()?;
    let address = socket.local_addr().ok()?.ip();
    (!address.is_unspecified() && !address.is_loopback()).then_some(address)
}

fn check_urls(options: &Options) -> Result<(), ConfigError> {
    for urls in [
        &options.listen_peer_urls,
        &options.listen_client_urls,
        &options.listen_client_http_urls,
        &options.listen_metrics_urls,
    ] {
        for url in urls {
            if !url.is_unix() && url.bind_address().is_none() {
                return Err(ConfigError::invalid(format!(
                    "expected IP in URL for binding ({url})"
                )));
            }
        }
    }

    for url in &options.initial_advertise_peer_urls {
        if !url.is_unix() && url.host.is_empty() {
            return Err(ConfigError::invalid(format!(
                "--initial-advertise-peer-urls {:?} must be \"host:port\" (unexpected empty host ({url}))",
                metastore_network::join(&options.initial_advertise_peer_urls)
            )));
        }
    }

    for url in &options.advertise_client_urls {
        if !url.is_unix() && url.host.is_empty() {
            return Err(ConfigError::invalid(format!(
                "--advertise-client-urls {:?} must be in the format \"host:port\", \"unix:/path/to/socket\" or \"unixs:/path/to/socket\" (unexpected empty host ({url}))",
                metastore_network::join(&options.advertise_client_urls)
            )));
        }
    }
    Ok(())
}

/// systemd keeps a comment that follows a value in an environment file.
fn warn_about_comments_in_urls(settings: &Settings, notices: &mut Vec<Notice>) {
    for (option, value) in settings.explicitly_set() {
        let has_comment = match value {
            Value::Urls(urls) => urls.iter().any(ListenUrl::has_fragment),
            Value::Text(text) => option.name == "initial-cluster" && text.contains('#'),
            _ => false,
        };
        if has_comment {
            notices.push(Notice::warn(format!(
                "the text after # in --{} is part of a URL; in an environment file, put a comment \
                 on a line of its own",
                option.name
            )));
        }
    }
}

fn check_bootstrap_options(options: &Options, settings: &Settings) -> Result<(), ConfigError> {
    let endpoints = &options.discovery_endpoints;
    let uses_dns = options.discovery_srv.is_some();
    let uses_discovery = !endpoints.is_empty();
    // With discovery, --initial-cluster only counts if it is set explicitly.
    let uses_static = !options.initial_cluster_text.is_empty()
        && (settings.is_set("initial-cluster") || !(uses_dns || uses_discovery));
    if usize::from(uses_static) + usize::from(uses_dns) + usize::from(uses_discovery) > 1 {
        return Err(ConfigError::invalid(
            "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \"discovery-srv\"",
        ));
    }
    if options.discovery_token.is_empty() == uses_discovery {
        return Err(ConfigError::invalid(
            "both --discovery-token and --discovery-endpoints must be set",
        ));
    }
    if endpoints.iter().any(|endpoint| endpoint.trim().is_empty()) {
        return Err(ConfigError::invalid(
            "--discovery-endpoints must not contain empty endpoints",
        ));
    }
    Ok(())
}

fn check_timeouts(options: &Options) -> Result<(), ConfigError> {
    let heartbeat_ms = options.heartbeat_interval.as_millis();
    let election_ms = options.election_timeout.as_millis();
    if heartbeat_ms == 0 {
        return Err(ConfigError::invalid(
            "--heartbeat-interval must be >0 (set to 0ms)",
        ));
    }
    if election_ms == 0 {
        return Err(ConfigError::invalid(
            "--election-timeout must be >0 (set to 0ms)",
        ));
    }
    if heartbeat_ms * HEARTBEATS_PER_ELECTION > election_ms {
        return Err(ConfigError::invalid(format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        )));
    }
    if election_ms > ELECTION_MS_MAX {
        return Err(ConfigError::invalid(format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        )));
    }
    Ok(())
}

/// Lowers `--max-request-bytes` to the largest size that fits into a message between members. A
/// higher value is not an error, because manifests use one to mean "no limit".
fn limit_request_size(options: &mut Options, notices: &mut Vec<Notice>) {
    if options.max_request_bytes > COMMAND_BYTES_MAX {
        notices.push(
            Notice::warn("lowered --max-request-bytes to the largest supported value")
                .with("requested", &options.max_request_bytes.to_string())
                .with("max-request-bytes", &COMMAND_BYTES_MAX.to_string()),
        );
        options.max_request_bytes = COMMAND_BYTES_MAX;
    }
}

fn check_auto_compaction(options: &Options) -> Result<AutoCompaction, ConfigError> {
    let mode = options.auto_compaction_mode.as_str();
    match mode {
        "periodic" | "revision" => {}
        "" => return Err(ConfigError::invalid("undefined auto-compaction-mode")),
        other => {
            return Err(ConfigError::invalid(format!(
                "unknown auto-compaction-mode {other:?}"
            )));
        }
    }

    let text = match options.auto_compaction_retention.as_str() {
        "" => "0",
        text => text,
    };
    let number = text.parse::<i64>().ok().filter(|number| *number >= 0);
    let retention = match number {
        Some(number) if mode == "revision" => number,
        Some(hours) => hours.saturating_mul(3_600_000_000_000),
        // etcd accepts a duration even in revision mode, and takes its nanoseconds as revisions.
        None => parse_duration(text).map_err(|_| {
            ConfigError::invalid(format!(
                "error parsing CompactionRetention: time: invalid duration {text:?}"
            ))
        })?,
    };

    Ok(match u64::try_from(retention) {
        Err(_) | Ok(0) => AutoCompaction::Off,
        Ok(_) if mode == "revision" => AutoCompaction::Revision(retention),
        Ok(nanoseconds) => AutoCompaction::Periodic(std::time::Duration::from_nanos(nanoseconds)),
    })
}

fn check_features(
    options: &Options,
    settings: &Settings,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    if options.enable_distributed_tracing {
        let reason = match options.distributed_tracing_sampling_rate {
            ..0 => Some("tracing sampling rate must be positive"),
            0..=1_000_000 => None,
            _ => Some("tracing sampling rate must be less than 1000000"),
        };
        if let Some(reason) = reason {
            return Err(ConfigError::invalid(format!(
                "distributed tracing configurition is not valid: ({reason})"
            )));
        }
    }

    let gates = &options.feature_gates;
    if gates.is_enabled("LeaseCheckpoint") && !gates.is_enabled("LeaseCheckpointPersist") {
        notices.push(Notice::warn(
            "Detected that checkpointing is enabled without persistence. Consider enabling feature gate LeaseCheckpointPersist",
        ));
    }
    if gates.is_enabled("LeaseCheckpointPersist") && !gates.is_enabled("LeaseCheckpoint") {
        return Err(ConfigError::invalid(
            "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
        ));
    }

    if options.compact_hash_check_time.is_zero() {
        return Err(ConfigError::invalid(format!(
            "--compact-hash-check-time must be >0 (set to {})",
            settings.value("compact-hash-check-time")
        )));
    }

    if options.name == DEFAULT_NAME {
        notices.push(
            Notice::warn(
                "this member has the default name: set --name, because members of one cluster need different names",
            )
            .with("name", DEFAULT_NAME),
        );
    }
    Ok(())
}

fn check_tls(options: &Options, notices: &mut Vec<Notice>) -> Result<(), ConfigError> {
    let min = &options.tls_min_version;
    let max = &options.tls_max_version;
    let version = |text: &str| TlsVersion::parse(text).map_err(ConfigError::invalid);
    let min_version = version(min)?;
    let max_version = version(max)?;
    if max_version.is_some() && min_version > max_version {
        return Err(ConfigError::invalid(format!(
            "min version ({min}) is greater than max version ({max})"
        )));
    }
    let suites = &options.cipher_suites;
    if min_version == Some(TlsVersion::Tls13) && !suites.is_empty() {
        return Err(ConfigError::invalid(
            "cipher suites cannot be configured when only TLS1.3 is enabled",
        ));
    }

    let skipped = check_cipher_suite_names(suites).map_err(ConfigError::invalid)?;
    if !skipped.is_empty() {
        let warning = Notice::warn(SKIPPED_CIPHER_SUITES_WARNING);
        notices.push(warning.with("cipher-suites", &skipped.join(",")));
    }
    Ok(())
}

fn warn_about_empty_allow_lists(settings: &Settings, notices: &mut Vec<Notice>) {
    for name in ALLOW_LISTS {
        let names = Vec::<String>::from(settings.value(name));
        if names.iter().any(String::is_empty) {
            notices.push(Notice::warn(format!(
                "--{name} lists an empty name, which matches only a client that has no name; to allow \
                 all names, leave out the option"
            )));
        }
    }
}

fn report_options_without_effect(
    options: &Options,
    settings: &Settings,
    notices: &mut Vec<Notice>,
) {
    // A warning is enough here. `Config::initial_cluster` fails if the member needs one of these
    // options to bootstrap.
    for (name, missing) in settings.unsupported() {
        notices.push(Notice::warn(format!(
            "ignoring --{name}: {missing} is not supported"
        )));
    }

    let deprecated = DEPRECATED.iter().filter(|(name, _)| settings.is_set(name));
    notices.extend(deprecated.map(|(_, warning)| Notice::warn(*warning)));
    for gate in options.feature_gates.changed_without_effect() {
        notices.push(Notice::info("feature gate is accepted and has no effect").with("gate", gate));
    }

    if options
        .log_outputs
        .iter()
        .any(|output| output == "systemd/journal")
    {
        notices.push(Notice::warn(
            "--log-outputs=systemd/journal writes to standard error, which systemd forwards to the journal",
        ));
    }
}

fn check_mirror(options: &Options) -> Result<(), ConfigError> {
    if options.mirror_user.is_empty() != options.mirror_password_file.as_os_str().is_empty() {
        return Err(ConfigError::invalid(
            "--mirror-user and --mirror-password-file must be set together",
        ));
    }
    let is_own = |endpoint: EndpointAddress| {
        let mut listen_urls = options.listen_client_urls.iter();
        listen_urls.any(|url| url.authority() == endpoint.address)
    };
    let mut endpoints = options.mirror_endpoints.iter();
    match endpoints.find(|url| EndpointAddress::parse(url).is_ok_and(is_own)) {
        Some(url) => Err(ConfigError::invalid(format!(
            "--mirror-endpoints and --listen-client-urls both contain {url}: this member would end up mirroring itself; use \
             another URL of the source cluster"
        ))),
        None => Ok(()),
    }
}

fn warn_about_sizes(options: &Options, notices: &mut Vec<Notice>) {
    let quota = options.quota_backend_bytes.unwrap_or_default();
    if quota > QUOTA_WARNING_BYTES {
        notices.push(
            Notice::warn("quota exceeds the maximum value that etcd recommends")
                .with("given-quota-size-bytes", &quota.to_string())
                .with(
                    "recommended-maximum-quota-size-bytes",
                    &QUOTA_WARNING_BYTES.to_string(),
                ),
        );
    }
    let max_bytes = options.max_request_bytes;
    if max_bytes > REQUEST_WARNING_BYTES {
        notices.push(
            Notice::warn("exceeded recommended request limit")
                .with("max-request-bytes", &max_bytes.to_string())
                .with(
                    "recommended-request-bytes",
                    &REQUEST_WARNING_BYTES.to_string(),
                ),
        );
    }
}

/// The default `--data-dir` of a member. A binary invoked as `etcd` uses etcd's default, to be a
/// drop-in replacement.
pub fn default_data_dir(name: &str, is_invoked_as_etcd: bool) -> String {
    format!(
        "{name}.{}",
        if is_invoked_as_etcd {
            "etcd"
        } else {
            "metastore"
        }
    )
}

/// Applies [`default_data_dir`]. Fails if the default is `<name>.metastore` but only `<name>.etcd`
/// has data, or vice versa, since the member would start empty.
fn resolve_data_dir(
    program: &str,
    options: &mut Options,
    notices: &mut Vec<Notice>,
) -> Result<(), ConfigError> {
    if !options.data_dir.as_os_str().is_empty() {
        return Ok(());
    }
    let is_etcd = Path::new(program)
        .file_stem()
        .is_some_and(|stem| stem == "etcd");
    let [directory, other] = [is_etcd, !is_etcd].map(|etcd| default_data_dir(&options.name, etcd));
    let has_data = |directory: &str| Path::new(directory).join("member").exists();
    if has_data(&other) && !has_data(&directory) {
        return Err(ConfigError::invalid(format!(
            "--data-dir is not set, and there is data in {other}: pass --data-dir={other} to use it, \
             or --data-dir={directory} to start with an empty store"
        )));
    }
    notices.push(Notice::warn("'data-dir' was empty; using default").with("data-dir", &directory));
    options.data_dir = directory.into();
    Ok(())
}
