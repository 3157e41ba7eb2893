//! Maps the client URLs to the sockets that must be bound.

use metastore_grpc::Traffic;
use metastore_network::ListenUrl;
use metastore_network::sockets::Address;
use metastore_network::tls::TlsError;
use metastore_options::Config;

/// One socket for clients. Several URLs with one address share it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPlan {
    /// Where to bind.
    pub address: Address,
    /// The kind of traffic that the socket serves.
    pub traffic: Traffic,
    /// Whether it accepts TLS.
    pub secure: bool,
    /// Whether it accepts plaintext.
    pub insecure: bool,
    /// The listen URLs that share this socket.
    pub urls: Vec<ListenUrl>,
}

/// The sockets for `--listen-client-urls`, `--listen-client-http-urls` and `--listen-metrics-urls`.
///
/// # Errors
/// [`TlsError::Settings`] if one address is given for two kinds of traffic or an `https` URL has no
/// certificate. Fix the options.
pub fn plan(config: &Config) -> Result<Vec<EndpointPlan>, TlsError> {
    let has_http_urls = !config.listen_client_http_urls.is_empty();
    let client_traffic = if has_http_urls {
        Traffic::Grpc
    } else {
        Traffic::Both
    };

    let mut plans = Vec::new();
    for url in config
        .listen_client_urls
        .iter()
        .chain(&config.listen_client_http_urls)
    {
        if url.scheme.is_secure() && config.client_tls.is_empty() {
            return Err(TlsError::Settings(format!(
                "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} with HTTPS scheme"
            )));
        }
    }

    for url in &config.listen_client_urls {
        add(&mut plans, url, client_traffic)?;
    }
    for url in &config.listen_client_http_urls {
        add(&mut plans, url, Traffic::Http)?;
    }

    for url in &config.listen_metrics_urls {
        if url.scheme.is_secure() && config.client_tls.is_empty() {
            return Err(TlsError::Settings(
                metastore_options::METRICS_NEED_TLS.to_owned(),
            ));
        }
        add(&mut plans, url, Traffic::Metrics)?;
    }
    Ok(plans)
}

fn add(plans: &mut Vec<EndpointPlan>, url: &ListenUrl, traffic: Traffic) -> Result<(), TlsError> {
    let address = Address::from_url(url).map_err(|error| TlsError::Settings(error.to_string()))?;
    let secure = url.scheme.is_secure();
    let is_ephemeral = matches!(&address, Address::Tcp(address) if address.port() == 0);
    let existing = plans
        .iter_mut()
        .find(|plan| plan.address == address && !is_ephemeral);

    match existing {
        Some(plan) if plan.traffic == traffic => {
            plan.secure |= secure;
            plan.insecure |= !secure;
            plan.urls.push(url.clone());
        }
        Some(_) if traffic == Traffic::Http => {
            return Err(TlsError::Settings(format!(
                "cannot bind both --listen-client-urls and --listen-client-http-urls on the same url {url}"
            )));
        }
        Some(_) => {
            return Err(TlsError::Settings(format!(
                "cannot bind --listen-metrics-urls and other client URLs on the same url {url}"
            )));
        }
        None => plans.push(EndpointPlan {
            address,
            traffic,
            secure,
            insecure: !secure,
            urls: vec![url.clone()],
        }),
    }
    Ok(())
}
