//! Endpoint discovery through DNS SRV records: `--discovery-srv` of `gateway start` and `grpc-proxy
//! start`.

use std::time::Duration;

use anyhow::{anyhow, bail};
use metastore_network::dial;
use metastore_network::dns::{DnsError, client_endpoints};
use metastore_network::tls::{ClientTls, TlsSettings};

/// Timeout for an endpoint's TLS handshake, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The parameters of an SRV lookup.
#[derive(Clone, Copy, Debug)]
pub struct SrvDiscovery<'a> {
    /// The domain. Empty disables the lookup.
    pub domain: &'a str,
    /// An optional suffix for the service name.
    pub name: &'a str,
    /// Accept every endpoint, not only those that present a certificate for the domain.
    pub accepts_insecure: bool,
    /// The CA bundle for verifying the endpoints. If empty, the system trust store is used.
    pub ca_file: &'a str,
}

impl SrvDiscovery<'_> {
    /// Returns the discovered URLs. Empty if there is no domain or no endpoint presents a valid
    /// certificate.
    ///
    /// # Errors
    /// A [`DnsError`] if the lookup fails or finds no records. Treat it as fatal.
    pub async fn find(&self) -> Result<Vec<String>, DnsError> {
        if self.domain.is_empty() {
            return Ok(Vec::new());
        }

        let endpoints = client_endpoints(self.domain, self.name).await?;
        let endpoint_list = endpoints.join(",");
        tracing::info!(
            "srv-server" = self.domain,
            endpoints = endpoint_list,
            "discovered cluster from SRV"
        );
        if self.accepts_insecure {
            return Ok(endpoints);
        }

        tracing::info!(
            "srv-server" = self.domain,
            endpoints = endpoint_list,
            "validating discovered SRV endpoints"
        );
        let mut valid_endpoints = Vec::new();
        let mut errors = Vec::new();
        for endpoint in endpoints {
            match self.validate(&endpoint).await {
                Ok(()) => valid_endpoints.push(endpoint),
                Err(error) => errors.push(error.to_string()),
            }
        }

        if errors.is_empty() {
            tracing::info!(
                "srv-server" = self.domain,
                endpoints = valid_endpoints.join(","),
                "using validated discovered SRV endpoints"
            );
        } else {
            tracing::warn!(
                "srv-server" = self.domain,
                endpoints = valid_endpoints.join(","),
                error = errors.join(","),
                "failed to validate discovered endpoints"
            );
        }
        Ok(valid_endpoints)
    }

    async fn validate(&self, endpoint: &str) -> anyhow::Result<()> {
        let Some(address) = endpoint.strip_prefix("https://") else {
            bail!("{endpoint:?} is insecure");
        };
        let settings = TlsSettings {
            trusted_ca_file: Some(self.ca_file)
                .filter(|path| !path.is_empty())
                .map(Into::into),
            ..TlsSettings::default()
        };
        let attempt = async {
            let tls = ClientTls::open(&settings)?.with_server_name(Some(self.domain.to_owned()));
            let handshake = async {
                let stream = dial::connect_to(address).await?;
                tls.connect(Box::new(stream), self.domain).await
            };
            match tokio::time::timeout(DIAL_TIMEOUT, handshake).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(error)) => Err(anyhow!(error)),
                Err(_) => Err(anyhow!("i/o timeout")),
            }
        };
        attempt
            .await
            .map_err(|error: anyhow::Error| anyhow!("{endpoint:?} failed to dial ({error})"))
    }
}
