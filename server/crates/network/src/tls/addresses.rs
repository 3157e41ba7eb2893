//! Checks that a client certificate matches the client's IP address. etcd requires this of peers
//! and metrics clients.

use std::io;
use std::net::IpAddr;

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;
use metastore_certificates::Certificate;

/// Checks a certificate's subject alternative names against an address. A certificate without SANs
/// always passes.
pub(super) async fn check(certificate: &Certificate, address: IpAddr) -> io::Result<()> {
    let addresses: Vec<_> = certificate.ip_addresses().collect();
    let dns_names: Vec<_> = certificate.dns_names().collect();
    if addresses.is_empty() && dns_names.is_empty() {
        return Ok(());
    }

    if !addresses.is_empty() {
        if certificate.matches_host(&address.to_string()) {
            return Ok(());
        }
        if dns_names.is_empty() {
            let valid: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
            return Err(io::Error::other(format!(
                "x509: certificate is valid for {}, not {address}",
                valid.join(", ")
            )));
        }
    }

    let (wildcards, names): (Vec<&str>, Vec<&str>) =
        dns_names.iter().partition(|name| name.starts_with("*."));
    let lookup_error = match reverse_lookup(address).await {
        Ok(resolved) => {
            let is_match = resolved.iter().any(|name| {
                names.contains(&name.as_str())
                    || wildcards
                        .iter()
                        .any(|wildcard| name.ends_with(&wildcard[1..]))
            });
            if is_match {
                return Ok(());
            }
            String::new()
        }
        Err(error) => format!(" ({error})"),
    };

    for name in names {
        if let Ok(mut addresses) = tokio::net::lookup_host((name, 0)).await
            && addresses.any(|resolved| resolved.ip().to_canonical() == address)
        {
            return Ok(());
        }
    }

    let quoted: Vec<_> = dns_names.iter().map(|name| format!("{name:?}")).collect();
    Err(io::Error::other(format!(
        "tls: \"{address}\" does not match any of DNSNames [{}]{lookup_error}",
        quoted.join(" ")
    )))
}

async fn reverse_lookup(address: IpAddr) -> io::Result<Vec<String>> {
    let resolver = TokioResolver::builder_tokio()
        .and_then(|builder| builder.build())
        .map_err(|error| io::Error::other(error.to_string()))?;
    let lookup = resolver
        .reverse_lookup(address)
        .await
        .map_err(|error| io::Error::other(format!("lookup {address}: {error}")))?;
    Ok(lookup
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            RData::PTR(name) => Some(name.0.to_utf8().trim_end_matches('.').to_owned()),
            _ => None,
        })
        .collect())
}
