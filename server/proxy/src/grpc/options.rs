//! The command line of `grpc-proxy start`, with etcd's names, defaults and refusals.

use std::time::Duration;

use clap::ArgAction::Set;
use metastore_network::tls::{TlsSettings, TlsVersion, check_cipher_suite_names};
use metastore_proto::parse_duration;

#[derive(clap::Args)]
pub struct Options {
    /// `host:port` on which clients reach the proxy
    #[arg(long, default_value = "127.0.0.1:23790")]
    pub listen_addr: String,
    /// Take the endpoints of the cluster from the SRV records of this DNS domain, instead of
    /// --endpoints
    #[arg(long, default_value = "")]
    pub discovery_srv: String,
    /// Suffix of the service in those records: `name` asks for `_etcd-client-name`
    #[arg(long, default_value = "")]
    pub discovery_srv_name: String,
    /// URL on which metrics and health are served, too. Empty: only with the calls of clients
    #[arg(long, default_value = "")]
    pub metrics_addr: String,
    /// Believe SRV records without checking that the endpoints have certificates for the domain
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub insecure_discovery: bool,
    /// Members of the cluster, separated by commas. Calls go to them in turn
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:2379")]
    pub endpoints: Vec<String>,
    /// How often to replace the endpoints by the members that the cluster names. 0: never
    #[arg(long, default_value = "0s", value_parser = parse_time)]
    pub endpoints_auto_sync_interval: Duration,
    /// Ping a member after so long without traffic, to notice that it is gone. 0: never
    #[arg(long, default_value = "0s", value_parser = parse_time)]
    pub dial_keepalive_time: Duration,
    /// Disconnect from a member that does not respond to a ping within this time
    #[arg(long, default_value = "20s", value_parser = parse_time)]
    pub dial_keepalive_timeout: Duration,
    /// Ping members also while no call is open
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub permit_without_stream: bool,
    /// Address under which clients reach this proxy. `MemberList` shows it
    #[arg(long, default_value = "127.0.0.1:23790")]
    pub advertise_client_url: String,
    /// Prefix of keys under which proxies find each other. All proxies of a cluster need the same.
    /// Empty: this one does not register itself
    #[arg(long, default_value = "")]
    pub resolver_prefix: String,
    /// Seconds after which a proxy that has gone disappears from --resolver-prefix
    #[arg(long, default_value_t = 0, allow_negative_numbers = true)]
    pub resolver_ttl: i64,
    /// Text to put in front of all keys: clients see only what begins with it
    #[arg(long, default_value = "")]
    pub namespace: String,
    /// Serve profiles of processor and memory under /debug/pprof/
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub enable_pprof: bool,
    /// Directory for the certificate that --auto-tls makes. The proxy stores nothing else
    #[arg(long, default_value = "default.proxy")]
    pub data_dir: String,
    /// Largest request that goes to the cluster, in bytes
    #[arg(long, default_value_t = 1_572_864, allow_negative_numbers = true)]
    pub max_send_bytes: i64,
    /// Largest response that is taken from the cluster, in bytes
    #[arg(long, default_value_t = 2_147_483_647, allow_negative_numbers = true)]
    pub max_recv_bytes: i64,
    /// Disconnect clients that ping more often than this
    #[arg(long, default_value = "5s", value_parser = parse_time)]
    pub grpc_keepalive_min_time: Duration,
    /// Ping a client after so long without traffic. 0: never
    #[arg(long, default_value = "2h0m0s", value_parser = parse_time)]
    pub grpc_keepalive_interval: Duration,
    /// Disconnect a client that does not respond to a ping within this time. 0: never
    #[arg(long, default_value = "20s", value_parser = parse_time)]
    pub grpc_keepalive_timeout: Duration,
    /// Certificate that the proxy shows to the cluster. It must have no common name
    #[arg(long, default_value = "")]
    pub cert: String,
    /// Private key of --cert
    #[arg(long, default_value = "")]
    pub key: String,
    /// Authorities that may have signed the cluster's certificates. Empty: those of the system
    #[arg(long, default_value = "")]
    pub cacert: String,
    /// Accept any certificate from the cluster. An attacker between proxy and cluster can then read
    /// and change everything
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub insecure_skip_tls_verify: bool,
    /// Certificate that the proxy shows to clients. Empty: no TLS, unless --auto-tls is set
    #[arg(long, default_value = "")]
    pub cert_file: String,
    /// Private key of --cert-file
    #[arg(long, default_value = "")]
    pub key_file: String,
    /// Authorities that may have signed the certificates of clients
    #[arg(long, default_value = "")]
    pub trusted_ca_file: String,
    /// TLS 1.2 cipher suites that clients may use, separated by commas. Empty: all that are
    /// supported
    #[arg(long, value_delimiter = ',')]
    pub listen_cipher_suites: Vec<String>,
    /// Speak TLS with clients, with a certificate that the proxy makes for itself
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub auto_tls: bool,
    /// List of revoked certificates of clients
    #[arg(long, default_value = "")]
    pub client_crl_file: String,
    /// Years that the certificate of --auto-tls is valid
    #[arg(long, default_value_t = 1)]
    pub self_signed_cert_validity: u64,
    /// Oldest TLS version that clients may use: TLS1.2 or TLS1.3
    #[arg(long, default_value = "TLS1.2")]
    pub tls_min_version: String,
    /// Newest TLS version that clients may use: TLS1.2 or TLS1.3. Empty: the newest
    #[arg(long, default_value = "")]
    pub tls_max_version: String,
    /// Never return older data for a serializable read than before, whichever member serves it
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub experimental_serializable_ordering: bool,
    /// Log every call, without values, passwords and tokens
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub experimental_enable_grpc_logging: bool,
    /// Log more: level `debug` instead of `info`
    #[arg(long, action = Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub debug: bool,
    /// Most calls that one connection of a client may have open at a time
    #[arg(long, default_value_t = u32::MAX)]
    pub max_concurrent_streams: u32,
}

fn parse_time(text: &str) -> Result<Duration, String> {
    // A negative time switches off what it is for, as zero does.
    let nanoseconds = parse_duration(text)?;
    Ok(Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(0)))
}

fn path(text: &str) -> Option<std::path::PathBuf> {
    Some(text).filter(|text| !text.is_empty()).map(Into::into)
}

impl Options {
    /// Refuses invalid combinations, in etcd's order and words.
    ///
    /// # Errors
    /// The message for the user.
    pub fn check(&self) -> Result<(), String> {
        if !self.resolver_prefix.is_empty() && self.resolver_ttl < 1 {
            return Err(format!("invalid resolver-ttl {}", self.resolver_ttl));
        }
        if self.resolver_prefix.is_empty() && self.resolver_ttl > 0 {
            return Err(format!("invalid resolver-prefix {:?}", self.resolver_prefix));
        }
        if !self.resolver_prefix.is_empty() && self.advertise_client_url.is_empty() {
            return Err(format!("invalid advertise-client-url {:?}", self.advertise_client_url));
        }
        if self.auto_tls && self.self_signed_cert_validity == 0 {
            return Err("selfSignedCertValidity is invalid,it should be greater than 0".to_owned());
        }
        let version = |name: &str, text: &str| {
            TlsVersion::parse(text).map_err(|error| format!("{name} is invalid: {error}"))
        };
        let oldest = version("tls-min-version", &self.tls_min_version)?;
        let newest = version("tls-max-version", &self.tls_max_version)?;
        if newest.is_some() && oldest > newest {
            return Err(format!(
                "min version ({}) is greater than max version ({})",
                self.tls_min_version, self.tls_max_version
            ));
        }
        if oldest == Some(TlsVersion::Tls13) && !self.cipher_suites().is_empty() {
            return Err("cipher suites cannot be configured when only TLS1.3 is enabled".to_owned());
        }
        check_cipher_suite_names(&self.cipher_suites())?;
        Ok(())
    }

    fn cipher_suites(&self) -> Vec<String> {
        let mut names = self.listen_cipher_suites.clone();
        names.retain(|name| !name.is_empty());
        names
    }

    /// TLS with clients; nothing: plain text.
    pub fn listen_tls(&self) -> Option<TlsSettings> {
        let is_given = [&self.cert_file, &self.key_file, &self.trusted_ca_file]
            .iter()
            .any(|file| !file.is_empty());
        if !is_given && !self.auto_tls {
            return None;
        }
        Some(TlsSettings {
            cert_file: path(&self.cert_file),
            key_file: path(&self.key_file),
            trusted_ca_file: path(&self.trusted_ca_file),
            crl_file: path(&self.client_crl_file),
            // `check` has refused every other text.
            min_version: TlsVersion::parse(&self.tls_min_version).unwrap_or_default(),
            max_version: TlsVersion::parse(&self.tls_max_version).unwrap_or_default(),
            cipher_suites: self.cipher_suites(),
            auto: !is_given,
            ..TlsSettings::default()
        })
    }

    /// TLS with the cluster; nothing: only for endpoints that begin with `https://`.
    pub fn dial_tls(&self) -> Option<TlsSettings> {
        let is_given = [&self.cacert, &self.cert, &self.key].iter().any(|file| !file.is_empty());
        (is_given || self.insecure_skip_tls_verify).then(|| TlsSettings {
            cert_file: path(&self.cert),
            key_file: path(&self.key),
            trusted_ca_file: path(&self.cacert),
            skips_verification: self.insecure_skip_tls_verify,
            ..TlsSettings::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(args_override_self = true)]
    struct CommandLine {
        #[command(flatten)]
        options: Options,
    }

    fn parse(arguments: &[&str]) -> Result<Options, String> {
        let arguments = std::iter::once(&"start").chain(arguments);
        let parsed = CommandLine::try_parse_from(arguments).map_err(|error| error.to_string())?;
        parsed.options.check()?;
        Ok(parsed.options)
    }

    #[test]
    fn flags_are_written_as_for_etcd() {
        let options = parse(&[
            "--endpoints=a:1,b:2",
            "--endpoints",
            "c:3",
            "--enable-pprof",
            "--insecure-discovery=false",
            "--namespace=x",
            "--namespace=y",
            "--dial-keepalive-time=1m30s",
            "--experimental-serializable-ordering=true",
        ])
        .unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(options.endpoints, ["a:1", "b:2", "c:3"]);
        assert!(options.enable_pprof && options.experimental_serializable_ordering);
        assert!(!options.insecure_discovery);
        assert_eq!(options.namespace, "y");
        assert_eq!(options.dial_keepalive_time, Duration::from_secs(90));
        assert_eq!(options.listen_tls(), None);
        assert_eq!(options.dial_tls(), None);
    }

    #[test]
    fn what_cannot_be_is_refused() {
        for (arguments, reason) in [
            (&["--resolver-prefix=a"][..], "invalid resolver-ttl 0"),
            (&["--resolver-ttl=5"], "invalid resolver-prefix \"\""),
            (
                &["--resolver-prefix=a", "--resolver-ttl=5", "--advertise-client-url="],
                "invalid advertise-client-url \"\"",
            ),
            (
                &["--auto-tls", "--self-signed-cert-validity=0"],
                "selfSignedCertValidity is invalid,it should be greater than 0",
            ),
            (&["--tls-min-version=TLS1.1"], "tls-min-version is invalid: unexpected TLS version"),
            (
                &["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"],
                "min version (TLS1.3) is greater than max version (TLS1.2)",
            ),
            (
                &[
                    "--tls-min-version=TLS1.3",
                    "--listen-cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
                ],
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
            (&["--no-such-flag"], "unexpected argument"),
        ] {
            let Err(error) = parse(arguments) else {
                panic!("{arguments:?} was accepted");
            };
            assert!(error.contains(reason), "{arguments:?}: {error}");
        }
    }
}
