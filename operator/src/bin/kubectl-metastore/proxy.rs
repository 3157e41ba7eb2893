//! Chooses the proxy for the API server as kubectl does. kube-client 5.0 matches `NO_PROXY` against
//! the URL of the proxy instead of that of the server.

use std::net::IpAddr;

use anyhow::Context as _;
use axum::http::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::config::Kubeconfig;

/// Returns the `proxy-url` of the context's cluster, or else the proxy in the environment.
pub(crate) fn proxy_url(
    kubeconfig: &Kubeconfig,
    context: Option<&str>,
    server: &Uri,
) -> anyhow::Result<Option<Uri>> {
    let Some(url) = from_kubeconfig(kubeconfig, context).or_else(|| from_environment(server))
    else {
        return Ok(None);
    };

    let scheme = if url.contains("://") { "" } else { "http://" };
    let url = format!("{scheme}{url}").parse();
    // Do not print the URL, which may have a password.
    url.map(Some).context("the URL of the proxy is not valid")
}

fn from_kubeconfig(kubeconfig: &Kubeconfig, context: Option<&str>) -> Option<String> {
    let name = context.or(kubeconfig.current_context.as_deref())?;
    let context = kubeconfig.contexts.iter().find(|it| it.name == name)?;
    let name = &context.context.as_ref()?.cluster;
    let cluster = kubeconfig.clusters.iter().find(|it| it.name == *name)?;
    let url = cluster.cluster.as_ref()?.proxy_url.clone();
    url.filter(|url| !url.is_empty())
}

/// Follows Go's `http.ProxyFromEnvironment`.
fn from_environment(server: &Uri) -> Option<String> {
    let variable = |name: &str| {
        let values = [name.to_owned(), name.to_lowercase()].map(std::env::var);
        values.into_iter().flatten().find(|value| !value.is_empty())
    };
    let (name, default_port) = match server.scheme_str() {
        Some("http") => ("HTTP_PROXY", 80),
        _ => ("HTTPS_PROXY", 443),
    };
    let host = server.host()?.trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());

    // Rewrite the entries that the matcher does not support: those with a port, `*.example.com`,
    // and `*`, which it does not match against IP addresses.
    let port = format!(":{}", server.port_u16().unwrap_or(default_port));
    let exceptions = variable("NO_PROXY").unwrap_or_default();
    let exceptions = exceptions.split(',').map(|entry| {
        let entry = entry.trim();
        match entry.strip_suffix(&port).unwrap_or(entry) {
            "*" => host,
            entry => entry.trim_start_matches('*').trim_matches(['[', ']']),
        }
    });
    let exceptions = exceptions.collect::<Vec<_>>().join(",");

    // Give the matcher a placeholder URL, because it would strip a password from the real one.
    let matcher = Matcher::builder()
        .all("http://proxy")
        .no(exceptions)
        .build_lossy();
    if is_local || matcher.intercept(server).is_none() {
        return None;
    }
    variable(name)
}
