//! The validated configuration.

use std::net::IpAddr;
use std::ops::Deref;
use std::path::PathBuf;
use std::time::Duration;

use metastore_network::tls::TlsSettings;
use metastore_telemetry::log::LogOptions;
use metastore_telemetry::traces::TraceOptions;

use super::discovery::DiscoverySettings;
use super::mirror::MirrorSettings;
use super::options::{OPTIONS, Options, find, is_legacy, option_default};
use super::settings::Settings;
use super::tls;
use super::value::{Kind, Value};

/// A member's configuration: the fields of [`Options`], plus settings derived from several of them.
///
/// ```no_run
/// # use metastore_options::{Config, Parsed};
/// if let Ok(Parsed::Start { config, .. }) = Config::from_process(std::env::args_os(), std::env::vars_os()) {
///     println!("{}", config.data_dir.display());
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    options: Options,
    /// TLS for clients, on `https` and `unixs` URLs.
    pub client_tls: TlsSettings,
    /// TLS between members.
    pub peer_tls: TlsSettings,
    /// The source cluster of a live migration, if any.
    pub mirror: Option<MirrorSettings>,
    /// The v3 discovery settings, if enabled.
    pub discovery: Option<DiscoverySettings>,
    /// Automatic compaction.
    pub auto_compaction: AutoCompaction,
    /// The distributed tracing settings, if enabled.
    pub traces: Option<TraceOptions>,
    /// Logging.
    pub log: LogOptions,
    pub(super) settings: Settings,
}

impl Deref for Config {
    type Target = Options;

    fn deref(&self) -> &Options {
        &self.options
    }
}

/// The auto-compaction policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// Disabled.
    Off,
    /// Retain revisions for this long.
    Periodic(Duration),
    /// Retain this many revisions.
    Revision(i64),
}

impl Config {
    pub(super) fn new(
        options: Options,
        settings: Settings,
        auto_compaction: AutoCompaction,
        log: LogOptions,
    ) -> Self {
        Self {
            client_tls: tls::client_settings(&options),
            peer_tls: tls::peer_settings(&options),
            mirror: MirrorSettings::new(&options),
            discovery: DiscoverySettings::new(&options),
            auto_compaction,
            traces: trace_options(&options),
            log,
            options,
            settings,
        }
    }

    /// The effective value of every option except passwords, by flag name and in `--help` order.
    /// Logged at startup.
    #[must_use]
    pub fn effective(&self) -> Vec<(&'static str, String)> {
        OPTIONS
            .iter()
            .filter(|option| !is_legacy(option) && !option.is_password())
            .map(|option| (option.name, self.effective_value(option.name)))
            .collect()
    }

    fn effective_value(&self, name: &'static str) -> String {
        match name {
            "data-dir" => self.data_dir.display().to_string(),
            "initial-cluster" => self.initial_cluster_text.clone(),
            // The value may be `name:password`, so keep only the name.
            "discovery-user" => self
                .discovery
                .as_ref()
                .and_then(|discovery| Some(discovery.user.as_ref()?.0.clone()))
                .unwrap_or_default(),
            "initial-advertise-peer-urls" => {
                metastore_network::join(&self.initial_advertise_peer_urls)
            }
            "advertise-client-urls" => metastore_network::join(&self.advertise_client_urls),
            "quota-backend-bytes" => match self.quota_backend_bytes {
                Some(bytes) => bytes.to_string(),
                None => "-1".to_owned(),
            },
            "snapshot-count" | "snapshot-catchup-entries"
                if self.settings.value(name) == Value::Unsigned(0) =>
            {
                option_default(name).to_owned()
            }
            "v2-deprecation" => option_default(name).to_owned(),
            "compaction-batch-limit" => self.compaction_batch_limit.to_string(),
            "compaction-sleep-interval" => format_go_duration(self.compaction_sleep_interval),
            "watch-progress-notify-interval" => {
                format_go_duration(self.watch_progress_notify_interval)
            }
            "audit-level" if self.audit_level.is_none() => "none".to_owned(),
            "max-request-bytes" => self.max_request_bytes.to_string(),
            "client-threads" => self.client_threads.to_string(),
            _ => self.settings.value(name).to_string(),
        }
    }

    /// True if the option was set by flag, environment or file.
    #[must_use]
    pub fn is_set(&self, name: &'static str) -> bool {
        self.settings.is_set(name)
    }

    /// The directory that holds all of the member's data: `<data-dir>/member`.
    #[must_use]
    pub fn member_dir(&self) -> PathBuf {
        self.data_dir.join("member")
    }

    /// The source address of peer connections, or `None` to let the OS choose. With the
    /// `SetMemberLocalAddr` gate, this is the first advertised IP address that is neither
    /// loopback nor unspecified.
    #[must_use]
    pub fn peer_local_address(&self) -> Option<IpAddr> {
        if !self.feature_gates.is_enabled("SetMemberLocalAddr") {
            return None;
        }
        self.initial_advertise_peer_urls
            .iter()
            .filter_map(|url| url.host.parse::<IpAddr>().ok())
            .find(|address| !address.is_loopback() && !address.is_unspecified())
    }

    /// Warns if `--log-level` has turned off the default audit log. The warning is logged at any
    /// `--log-level`.
    pub fn warn_if_audit_log_is_silenced(&self) {
        use metastore_telemetry::log;
        if self.audit_level.is_none() && !self.is_set("audit-level") {
            log::record_at_any_level(
                log::Level::Warn,
                log::here!(),
                "--log-level has turned off the audit log: pass --audit-level=admin to keep it, \
                 or --audit-level=none to silence this warning",
                &[("log-level", self.log_level.as_str().into())],
            );
        }
    }

    /// Writes the effective configuration as one log line, with the flag names as keys.
    pub fn log_effective(&self) {
        use metastore_telemetry::log;
        let fields: Vec<_> = self
            .effective()
            .into_iter()
            .map(|(name, value)| (name, json_value(name, value)))
            .collect();
        log::record(
            log::Level::Info,
            log::here!(),
            "effective configuration",
            &fields,
        );
    }
}

/// Converts an option's value to a JSON log field. Numbers and booleans have no quotes, as in
/// etcd's log.
fn json_value(name: &str, value: String) -> serde_json::Value {
    match find(name).map(|option| option.kind) {
        Some(Kind::Boolean | Kind::Unsigned | Kind::Unsigned32 | Kind::Signed) => {
            value.parse().unwrap_or_else(|_| value.into())
        }
        _ => value.into(),
    }
}

fn format_go_duration(time: Duration) -> String {
    metastore_proto::format_duration(i64::try_from(time.as_nanos()).unwrap_or(i64::MAX))
}

/// Returns `None` if tracing is disabled. Validation has already checked the range of the sampling
/// rate.
fn trace_options(options: &Options) -> Option<TraceOptions> {
    options.enable_distributed_tracing.then(|| TraceOptions {
        address: options.distributed_tracing_address.clone(),
        service_name: options.distributed_tracing_service_name.clone(),
        instance_id: options.distributed_tracing_instance_id.clone(),
        samples_per_million: u32::try_from(options.distributed_tracing_sampling_rate).unwrap_or(0),
    })
}
