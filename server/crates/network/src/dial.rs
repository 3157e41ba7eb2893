//! Opens TCP connections, for members and for clients.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tonic::codegen::http::Uri;
use tower::ServiceExt;

use crate::url::{decode_zone, split_host_port};

/// RFC 8305's connection attempt delay. It is shorter than a client's timeout per endpoint.
const ATTEMPT_DELAY: Duration = Duration::from_millis(200);

/// Connects to a host name or IP address, from `local` if given. The caller applies the timeout.
///
/// Addresses are raced as in RFC 8305 (Happy Eyeballs). hyper's connector only races IPv4 against
/// IPv6, so an unresponsive address would block the next one of the same family.
///
/// # Errors
/// The resolver's error, or that of the last attempt to fail. Safe to retry.
pub async fn connect(host: &str, port: u16, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let is_usable = |remote: &SocketAddr| local.is_none_or(|ip| ip.is_ipv4() == remote.is_ipv4());
    let addresses = lookup_host((host, port)).await?.filter(is_usable).collect();
    happy_eyeballs(interleave(addresses), local).await
}

/// Like [`connect`], for `host:port`.
///
/// # Errors
/// `InvalidInput` if the address has no port. Errors from resolving or connecting are safe to
/// retry.
pub async fn connect_to(address: &str) -> io::Result<TcpStream> {
    let (host, port) = host_and_port(address)?;
    connect(&host, port, None).await
}

/// Like [`connect_to`], but honours `HTTPS_PROXY` and `NO_PROXY`. As in grpc-go, the proxy is also
/// used for plaintext connections, but never for loopback addresses.
///
/// # Errors
/// `InvalidInput` if the address has no port. Errors from connecting or from the proxy are safe to
/// retry.
pub async fn connect_through_proxy(address: &str) -> io::Result<TcpStream> {
    let (host, _) = host_and_port(address)?;
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    if is_local {
        return connect_to(address).await;
    }

    let env_var = |name: &str| {
        let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
        values
            .into_iter()
            .flatten()
            .find(|value| !value.is_empty())
            .unwrap_or_default()
    };
    let rules = Matcher::builder()
        .https(env_var("HTTPS_PROXY"))
        .no(env_var("NO_PROXY"))
        .build_lossy();

    let target = format!("https://{address}").parse::<Uri>().ok();
    let Some((proxy, target)) = target.and_then(|uri| Some((rules.intercept(&uri)?, uri))) else {
        return connect_to(address).await;
    };

    let uri = proxy.uri();
    let proxy_address = format!(
        "{}:{}",
        uri.host().unwrap_or_default(),
        uri.port_u16().unwrap_or(80)
    );
    let proxy_error =
        |error: &dyn std::fmt::Display| io::Error::other(format!("proxy {proxy_address}: {error}"));

    let mut stream = Some(
        connect_to(&proxy_address)
            .await
            .map_err(|error| proxy_error(&error))?,
    );
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream.take().map(TokioIo::new);
        std::future::ready(stream.ok_or(io::Error::from(io::ErrorKind::NotConnected)))
    });

    let mut tunnel = Tunnel::new(uri.clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    Ok(tunnel
        .oneshot(target)
        .await
        .map_err(|error| proxy_error(&error))?
        .into_inner())
}

fn host_and_port(address: &str) -> io::Result<(String, u16)> {
    split_host_port(address)
        .and_then(|(host, port)| Some((decode_zone(host), port.parse().ok()?)))
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "invalid socket address"))
}

/// Interleaves the address families, starting with the one that the resolver prefers.
fn interleave(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let mut counts = [0, 0];
    addresses.sort_by_cached_key(|address| {
        let family = usize::from(address.is_ipv4() != prefers_ipv4);
        counts[family] += 1;
        (counts[family], family)
    });
    addresses
}

/// Starts the next attempt when one fails or after [`ATTEMPT_DELAY`]. The first connection wins.
async fn happy_eyeballs(
    addresses: Vec<SocketAddr>,
    local: Option<IpAddr>,
) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut error = io::Error::other("no suitable address found");
    loop {
        attempts.extend(untried.next().map(|remote| attempt(remote, local)));
        tokio::select! {
            result = attempts.next() => match result {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(last)) => error = last,
                None => return Err(error),
            },
            () = tokio::time::sleep(ATTEMPT_DELAY), if untried.len() > 0 => {}
        }
    }
}

async fn attempt(remote: SocketAddr, local: Option<IpAddr>) -> io::Result<TcpStream> {
    let socket = if remote.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    if let Some(local) = local {
        socket.bind((local, 0).into())?;
    }
    socket.connect(remote).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_are_interleaved() {
        let addresses = ["[::1]:1", "[::2]:1", "[::3]:1", "10.0.0.1:1", "10.0.0.2:1"]
            .map(|text| text.parse::<SocketAddr>().expect(text));
        assert_eq!(
            interleave(addresses.to_vec()),
            [0, 3, 1, 4, 2].map(|at| addresses[at])
        );
    }

    #[test]
    fn ipv6_zone_may_be_percent_encoded() {
        for address in ["[fe80::1%25eth0]:1", "[fe80::1%eth0]:1"] {
            assert_eq!(
                host_and_port(address).expect(address),
                ("fe80::1%eth0".to_owned(), 1)
            );
        }
    }
}
