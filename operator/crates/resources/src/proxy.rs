//! The HTTP proxy variables of the Pods that use a bucket.

use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, SecretKeySelector};

use crate::parts::{StringMap, env_var};

/// The Secret that holds the proxy URLs with credentials, in each namespace whose Pods need them.
/// Pod specs must not contain these URLs, because Kubernetes' `view` role can read Pods.
pub const PROXY_SECRET: &str = "metastore-operator-proxy";

/// The hosts that a Pod always reaches directly. The clouds' credential endpoints are local to the
/// node, so a proxy could not reach them, and would see the Pod's token.
const DIRECT_HOSTS: [&str; 9] = [
    ".svc",
    ".svc.cluster.local",
    // The instance metadata services, and the agents of ECS and EKS Pod Identity.
    "169.254.169.254",
    "169.254.170.2",
    "169.254.170.23",
    "fd00:ec2::254",
    "fd00:ec2::23",
    // GKE's metadata server.
    "169.254.169.252",
    "metadata.google.internal",
];

/// Returns the content of [`PROXY_SECRET`]: those of the operator's proxy variables whose URL has
/// credentials.
pub fn proxy_secret_entries(environment: &StringMap) -> StringMap {
    let mut entries = environment.clone();
    entries.retain(|name, url| name != "NO_PROXY" && url.contains('@'));
    entries
}

/// Returns the variables that pass the operator's proxy on to a Pod.
pub(crate) fn proxy_variables(environment: &StringMap) -> Vec<EnvVar> {
    let secret_entries = proxy_secret_entries(environment);
    let proxies = environment.iter().filter(|(name, _)| *name != "NO_PROXY");
    let mut variables: Vec<_> = proxies
        .map(|(name, url)| {
            if secret_entries.contains_key(name) {
                variable_from_secret(name)
            } else {
                env_var(name, url)
            }
        })
        .collect();

    if !variables.is_empty() {
        let exceptions = environment.get("NO_PROXY").map(String::as_str).into_iter();
        let exceptions: Vec<_> = exceptions.chain(DIRECT_HOSTS).collect();
        variables.push(env_var("NO_PROXY", &exceptions.join(",")));
    }
    variables
}

fn variable_from_secret(name: &str) -> EnvVar {
    let secret_key_ref = Some(SecretKeySelector {
        name: PROXY_SECRET.to_owned(),
        key: name.to_owned(),
        optional: None,
    });
    EnvVar {
        name: name.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            secret_key_ref,
            ..Default::default()
        }),
    }
}
