//! DNS discovery: `--discovery-srv`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use metastore_network::dns::{SrvRecord, lookup, service};
use metastore_network::{ListenUrl, join};
use metastore_options::Config;

use super::DiscoveryError;

/// Finds the members: `_etcd-server-ssl._tcp.<domain>` for `https`, `_etcd-server._tcp.<domain>`
/// for `http`. `--discovery-srv-name` appends `-<name>` to the service.
///
/// # Errors
/// [`DiscoveryError::Dns`] if there are no records or none of them is this member. Fix the SRV
/// records, and start again.
pub async fn find(config: &Config, domain: &str) -> Result<String, DiscoveryError> {
    let local_urls = advertised_addresses(&config.initial_advertise_peer_urls).await?;
    let mut members = Vec::new();
    let mut errors = Vec::new();

    for (scheme, base) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = service(base, &config.discovery_srv_name);
        let discovered = lookup(&service, domain).await.map_err(|error| {
            DiscoveryError::Dns(format!(
                "error querying DNS SRV records for _{service} {error}"
            ))
        });
        let discovered = match discovered {
            Ok(targets) => name_members(&config.name, scheme, &resolve(targets).await, &local_urls),
            Err(error) => Err(error),
        };

        let error = discovered
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        let discovered = discovered.unwrap_or_default();
        tracing::info!(
            "service-scheme" = scheme,
            "service-name" = service,
            "server-name" = config.name,
            "discovery-srv" = domain,
            "advertise-peer-urls" = join(&config.initial_advertise_peer_urls),
            "found-cluster" = discovered.join(","),
            error,
            "get cluster for {service} SRV"
        );

        members.extend(discovered);
        if !error.is_empty() {
            errors.push(error);
        }
    }

    if members.is_empty() {
        return Err(DiscoveryError::Dns(errors.join("\n")));
    }
    let prefix = format!("{}=", config.name);
    if !members.iter().any(|member| member.starts_with(&prefix)) {
        return Err(DiscoveryError::Dns(format!(
            "cannot find local etcd member {:?} in SRV records",
            config.name
        )));
    }
    Ok(members.join(","))
}

async fn resolve_host(host: &str, port: u16) -> Result<SocketAddr, DiscoveryError> {
    let mut addresses = tokio::net::lookup_host((host, port))
        .await
        .map_err(|error| DiscoveryError::Dns(format!("lookup {host}: {error}")))?;
    addresses
        .next()
        .ok_or_else(|| DiscoveryError::Dns(format!("lookup {host}: no address")))
}

/// The advertised URLs, keyed by resolved address.
async fn advertised_addresses(
    urls: &[ListenUrl],
) -> Result<BTreeMap<SocketAddr, ListenUrl>, DiscoveryError> {
    let mut local_urls = BTreeMap::new();
    for url in urls {
        let host = url.host.trim_matches(['[', ']']);
        local_urls.insert(resolve_host(host, url.port).await?, url.clone());
    }
    Ok(local_urls)
}

/// Resolves the SRV targets to addresses, skipping those that do not resolve.
async fn resolve(targets: Vec<SrvRecord>) -> Vec<(SrvRecord, SocketAddr)> {
    let mut resolved = Vec::new();
    for target in targets {
        match resolve_host(&target.host, target.port).await {
            Ok(address) => resolved.push((target, address)),
            Err(error) => tracing::warn!(%error, "the target of an SRV record cannot be resolved"),
        }
    }
    resolved
}

/// Names the targets as etcd does: this member gets its own name and the others get numbers. The
/// others' names are irrelevant, because member ids are derived from URLs.
fn name_members(
    local_name: &str,
    scheme: &str,
    targets: &[(SrvRecord, SocketAddr)],
    local_urls: &BTreeMap<SocketAddr, ListenUrl>,
) -> Result<Vec<String>, DiscoveryError> {
    let mut members = Vec::new();
    let mut mismatch = None;
    let mut next_number = 0;

    for (target, address) in targets {
        let url = format!("{scheme}://{target}");
        let name = match local_urls.get(address) {
            Some(expected) if expected.scheme.as_str() != scheme => {
                mismatch = Some(format!(
                    "bootstrap at {url} from DNS has scheme mismatch with expected peer {expected}"
                ));
                continue;
            }
            Some(_) => local_name.to_owned(),
            None => {
                next_number += 1;
                (next_number - 1).to_string()
            }
        };
        members.push(format!("{name}={url}"));
    }

    match mismatch {
        Some(mismatch) if members.is_empty() => Err(DiscoveryError::Dns(mismatch)),
        _ => Ok(members),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(host: &str, address: &str) -> (SrvRecord, SocketAddr) {
        let address: SocketAddr = address.parse().expect("an address");
        let target = SrvRecord {
            priority: 0,
            host: host.to_owned(),
            port: address.port(),
        };
        (target, address)
    }

    #[test]
    fn local_member_is_named_and_peers_are_numbered() {
        let local_url = ListenUrl::parse("https://b.example:2380").expect("a URL");
        let local_urls =
            BTreeMap::from([("10.0.0.2:2380".parse().expect("an address"), local_url)]);
        let targets = [
            target("a.example", "10.0.0.1:2380"),
            target("b.example", "10.0.0.2:2380"),
            target("c.example", "10.0.0.3:2380"),
        ];
        assert_eq!(
            name_members("b", "https", &targets, &local_urls).expect("members"),
            [
                "0=https://a.example:2380",
                "b=https://b.example:2380",
                "1=https://c.example:2380",
            ]
        );
        // A record with this member's address but a different scheme is rejected.
        let error = name_members("b", "http", &targets[1..2], &local_urls).expect_err("a mismatch");
        assert!(
            error
                .to_string()
                .contains("scheme mismatch with expected peer https://b.example:2380")
        );
    }
}
