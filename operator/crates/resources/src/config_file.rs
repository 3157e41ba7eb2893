//! Renders a member's configuration file.

use std::collections::BTreeMap;

use metastore_operator_api::extra_config::TYPED_KEYS;
use metastore_operator_api::{ClientTlsMode, CompactionMode, DurationText, TlsMode, names};
use serde_json::{Value, json};

use crate::context::Cluster;

/// Key of the config file in the member's ConfigMap.
pub const CONFIG_FILE: &str = "metastore.yaml";
/// Mount path of the ConfigMap.
pub const CONFIG_DIR: &str = "/etc/metastore/config";
/// Mount path of the data volume.
pub const VOLUME_DIR: &str = "/var/lib/metastore";
/// The data directory. Not the mount point itself, which may contain `lost+found`.
pub const DATA_DIR: &str = "/var/lib/metastore/data";
/// Mount path of the server certificate.
pub const SERVER_TLS_DIR: &str = "/etc/metastore/tls/server";
/// Mount path of the peer certificate.
pub const PEER_TLS_DIR: &str = "/etc/metastore/tls/peer";
/// Mount path of the client certificate for the source cluster of a live migration.
pub const MIRROR_TLS_DIR: &str = "/etc/metastore/tls/mirror";
/// Mount path of the root password for the source cluster of a live migration.
pub const MIRROR_PASSWORD_DIR: &str = "/etc/metastore/mirror-root";
/// Mount path of the root password, for a member that starts with
/// [`MemberStart::ResetRootPassword`].
pub const ROOT_PASSWORD_DIR: &str = "/etc/metastore/root-password";
/// Mount path of the operator's client certificate in Jobs.
pub const CLIENT_TLS_DIR: &str = "/etc/metastore/tls/client";

/// Config key of the quota. The quota depends on volume sizes, so `member_template` omits it.
pub(crate) const QUOTA_KEY: &str = "quota-backend-bytes";

/// How a member starts, and what it may do if its volume is empty.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MemberStart {
    /// Bootstrap a new single-member cluster.
    Bootstrap {
        /// The initial cluster token, which makes the cluster ID unique.
        token: String,
    },
    /// Join an existing cluster.
    Join {
        /// The token that the cluster was bootstrapped with.
        token: String,
        /// Names and peer URLs of all members, including the new one.
        members: Vec<(String, String)>,
    },
    /// Start from existing data. Exit immediately if there is none.
    Run,
    /// Start from existing data as a single-member cluster, dropping the other members.
    ForceNewCluster,
    /// Start from existing data, and reset root's password from its Secret.
    ResetRootPassword,
}

/// Returns a member's config without the bootstrap settings. A change to this config restarts the
/// member.
pub(crate) fn member_config(cluster: &Cluster<'_>, member: &str) -> BTreeMap<String, Value> {
    let last_good_config = cluster.good_template_part("config", member);
    let mut config = last_good_config.unwrap_or_else(|| config_from_spec(cluster, member));
    config.insert(QUOTA_KEY.to_owned(), Value::from(cluster.quota_bytes()));
    config
}

/// Renders the config from the spec, without the quota.
fn config_from_spec(cluster: &Cluster<'_>, member: &str) -> BTreeMap<String, Value> {
    let spec = cluster.spec;
    let config = &spec.config;
    // On 0.0.0.0, the server listens on both IPv4 and IPv6.
    let listen = |scheme: &str, port: u16| format!("{scheme}://0.0.0.0:{port}");
    let client_schemes = spec.tls.client.mode().schemes().iter();
    let client_listen: Vec<_> = client_schemes
        .map(|scheme| listen(scheme, names::CLIENT_PORT))
        .collect();
    let peer_schemes = spec.tls.peer.mode.schemes().iter();
    let mut peer_listen: Vec<_> = peer_schemes
        .map(|scheme| listen(scheme, names::PEER_PORT))
        .collect();
    // The peer TLS modes Allowed and Preferred list the same schemes in a different order. Sorting
    // gives both modes the same config, so that switching between them restarts no member.
    peer_listen.sort();

    let milliseconds = |duration: &DurationText, default_ms: u64| {
        let duration = duration.or(std::time::Duration::from_millis(default_ms));
        Value::from(u64::try_from(duration.as_millis()).unwrap_or(default_ms))
    };
    let mut file = BTreeMap::from([
        ("name".to_owned(), Value::from(member)),
        ("data-dir".to_owned(), Value::from(DATA_DIR)),
        (
            "listen-client-urls".to_owned(),
            Value::from(client_listen.join(",")),
        ),
        (
            "listen-peer-urls".to_owned(),
            Value::from(peer_listen.join(",")),
        ),
        (
            "listen-metrics-urls".to_owned(),
            Value::from(listen("http", names::METRICS_PORT)),
        ),
        (
            "advertise-client-urls".to_owned(),
            Value::from(cluster.client_urls(member).join(",")),
        ),
        (
            "heartbeat-interval".to_owned(),
            milliseconds(&config.heartbeat_interval, 100),
        ),
        (
            "election-timeout".to_owned(),
            milliseconds(&config.election_timeout, 1000),
        ),
        ("log-level".to_owned(), json!(config.log_level)),
        ("audit-level".to_owned(), json!(config.audit_level)),
        ("enable-http-api".to_owned(), json!(config.http_api)),
    ]);

    if config.compaction.retention != "0" {
        let mode = match config.compaction.mode {
            CompactionMode::Periodic => "periodic",
            CompactionMode::Revision => "revision",
        };
        file.insert("auto-compaction-mode".to_owned(), Value::from(mode));
        file.insert(
            "auto-compaction-retention".to_owned(),
            Value::from(DurationText(config.compaction.retention.clone()).go_notation()),
        );
    }

    add_tls_settings(cluster, member, &mut file);
    add_mirror_settings(cluster, &mut file);

    for (key, text) in &config.extra_config {
        // Only typed keys are parsed. Other values stay strings, even if they look like JSON.
        let is_typed = TYPED_KEYS.iter().any(|it| it.keys.contains(&key.as_str()));
        let value = match serde_json::from_str::<Value>(text) {
            Ok(value) if is_typed => value,
            _ => Value::from(text.as_str()),
        };
        file.entry(key.clone()).or_insert(value);
    }

    // The server can read its memory limit from its cgroup, but not under a sandboxed container
    // runtime.
    if let Some(bytes) = cluster.server_memory_limit() {
        file.entry("memory-budget-bytes".to_owned())
            .or_insert(bytes.into());
    }
    file
}

fn add_tls_settings(cluster: &Cluster<'_>, member: &str, file: &mut BTreeMap<String, Value>) {
    let spec = cluster.spec;
    if spec.tls.client.mode().is_encrypted() {
        let mut security = json!({
            "cert-file": format!("{SERVER_TLS_DIR}/tls.crt"),
            "key-file": format!("{SERVER_TLS_DIR}/tls.key"),
        });
        if spec.tls.client.requires_certificate() {
            security["client-cert-auth"] = Value::from(true);
            security["trusted-ca-file"] = Value::from(format!("{SERVER_TLS_DIR}/ca.crt"));
        }
        file.insert("client-transport-security".to_owned(), security);
    }

    if spec.tls.peer.mode.is_encrypted() {
        file.insert(
            "peer-transport-security".to_owned(),
            json!({
                "cert-file": format!("{PEER_TLS_DIR}/tls.crt"),
                "key-file": format!("{PEER_TLS_DIR}/tls.key"),
                "client-cert-auth": true,
                "trusted-ca-file": format!("{PEER_TLS_DIR}/ca.crt"),
                // All peer certificates match this name, and no client certificate does.
                "allowed-hostname": [cluster.host(member)],
                // Behind a proxy, the source address does not match the peer's certificate.
                "skip-client-san-verification": true,
            }),
        );
    }
}

fn add_mirror_settings(cluster: &Cluster<'_>, file: &mut BTreeMap<String, Value>) {
    let spec = cluster.spec;
    let Some(mirror) = &spec.bootstrap.mirror else {
        return;
    };

    file.insert(
        "mirror-endpoints".to_owned(),
        Value::from(mirror.endpoints.clone()),
    );
    let mut set =
        |key: &str, value: String| file.insert(format!("mirror-{key}"), Value::from(value));
    if mirror.tls_secret_ref.is_some() {
        set("cacert", format!("{MIRROR_TLS_DIR}/ca.crt"));
        set("cert", format!("{MIRROR_TLS_DIR}/tls.crt"));
        set("key", format!("{MIRROR_TLS_DIR}/tls.key"));
    }
    if spec.auth.is_enabled() {
        set("user", "root".to_owned());
        set("password-file", format!("{MIRROR_PASSWORD_DIR}/password"));
    }

    // While peer TLS is being turned on, the members must still accept plaintext.
    let is_enabling_peer_tls = matches!(spec.tls.peer.mode, TlsMode::Allowed | TlsMode::Preferred);
    if mirror.allow_anonymous_clients || is_enabling_peer_tls {
        file.insert(
            "mirror-allow-anonymous-clients".to_owned(),
            Value::from(true),
        );
    }
}

/// Renders the complete configuration file.
pub fn config_file(cluster: &Cluster<'_>, member: &str, start: &MemberStart) -> String {
    let mut file = member_config(cluster, member);
    let this_member = (member.to_owned(), cluster.peer_url(member));
    let (state, token, members) = match start {
        MemberStart::Bootstrap { token } => ("new", token.clone(), vec![this_member]),
        MemberStart::Join { token, members } => ("existing", token.clone(), members.clone()),
        // With an empty volume, a server told to join a cluster that lists only itself has no peer
        // to contact, and exits. So a wiped member can neither bootstrap a new cluster nor
        // vote twice in the same term.
        MemberStart::Run | MemberStart::ForceNewCluster | MemberStart::ResetRootPassword => (
            "existing",
            "this-member-must-have-its-data".to_owned(),
            vec![this_member],
        ),
    };

    // A new member must advertise the URL that it was added with, even if the peer scheme has
    // changed since.
    let own_url = members.iter().find(|(name, _)| name == member);
    let own_url = own_url.map(|(_, url)| url.as_str());
    file.insert(
        "initial-advertise-peer-urls".to_owned(),
        Value::from(own_url),
    );

    let members: Vec<_> = members
        .iter()
        .map(|(name, url)| format!("{name}={url}"))
        .collect();
    file.insert("initial-cluster-state".to_owned(), Value::from(state));
    file.insert("initial-cluster-token".to_owned(), Value::from(token));
    file.insert("initial-cluster".to_owned(), Value::from(members.join(",")));

    if *start == MemberStart::ForceNewCluster {
        file.insert("force-new-cluster".to_owned(), Value::from(true));
    }
    if *start == MemberStart::ResetRootPassword {
        let path = format!("{ROOT_PASSWORD_DIR}/password");
        file.insert("root-password-file".to_owned(), Value::from(path));
    }

    let mut text = String::from("# Written by metastore-operator.\n");
    for (key, value) in file {
        // Values are formatted as JSON, which is valid YAML.
        text.push_str(&format!("{key}: {value}\n"));
    }
    text
}

/// Reads a string back from a file that [`config_file`] has rendered.
fn read_setting(file: &str, key: &str) -> Option<String> {
    let mut lines = file.lines();
    let value = lines.find_map(|line| line.strip_prefix(key)?.strip_prefix(": "))?;
    serde_json::from_str(value).ok()
}

/// Returns how a member with this config file serves clients. `None` if the file does not say.
pub fn client_tls_mode(file: &str) -> Option<ClientTlsMode> {
    let urls = read_setting(file, "listen-client-urls")?;
    let has = |scheme| urls.split(',').any(|url| url.starts_with(scheme));
    Some(match (has("https://"), has("http://")) {
        (false, _) => ClientTlsMode::Disabled,
        (true, true) => ClientTlsMode::Permissive,
        (true, false) => ClientTlsMode::Required,
    })
}

/// Parses the member names and peer URLs from a joining member's config file.
pub fn initial_cluster_for_new_member(file: &str) -> Vec<(String, String)> {
    let line = read_setting(file, "initial-cluster").unwrap_or_default();
    line.split(',')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, url)| (name.to_owned(), url.to_owned()))
        .collect()
}
