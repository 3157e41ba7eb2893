//! Observes the password Secrets.

use k8s_openapi::api::core::v1::Secret;
use kube::api::Api;
use metastore_operator_api::names;
use metastore_operator_core::Observation;
use metastore_operator_resources::Cluster;

use crate::context::Context;
use crate::kubernetes::secret_string;

/// The passwords stored in a cluster's Secrets.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Passwords {
    /// The password of the operator's user.
    pub(crate) operator: Option<String>,
    pub(crate) desired_root: Option<String>,
    /// The root password that the operator last set in the cluster.
    pub(crate) applied_root: Option<String>,
    /// Resource version of the root Secret. Empty if it does not exist.
    pub(crate) root_secret_version: String,
}

impl Passwords {
    pub(crate) async fn read(context: &Context, cluster: &Cluster<'_>) -> kube::Result<Self> {
        let secrets: Api<Secret> = context.api(cluster.namespace);
        let operator_secret = secrets
            .get_opt(&names::operator_secret(cluster.name))
            .await?;
        let root = secrets.get_opt(&cluster.root_secret()).await?;
        Ok(Self {
            operator: operator_secret
                .as_ref()
                .and_then(|secret| secret_string(secret, "password")),
            desired_root: root
                .as_ref()
                .and_then(|secret| secret_string(secret, "password")),
            applied_root: operator_secret
                .as_ref()
                .and_then(|secret| secret_string(secret, names::ROOT_PASSWORD_KEY)),
            root_secret_version: root
                .and_then(|secret| secret.metadata.resource_version)
                .unwrap_or_default(),
        })
    }
}

/// Returns the password Secrets to create as (name, user, password). A `None` password must be
/// generated.
///
/// A deleted root Secret is recreated with the last applied password. A new root password is
/// generated only if the operator can set it in the cluster.
pub(crate) fn missing_passwords(
    cluster: &Cluster<'_>,
    observed: &Observation,
    passwords: &Passwords,
) -> Vec<(String, &'static str, Option<String>)> {
    if !cluster.spec.auth.is_enabled() {
        return Vec::new();
    }
    let mut missing = Vec::new();
    if passwords.operator.is_none() {
        let name = names::operator_secret(cluster.name);
        missing.push((name, names::OPERATOR_USER, None));
    }
    let is_safe = passwords.applied_root.is_some() || observed.can_set_root_password();
    if cluster.spec.auth.root_secret_ref.is_none() && passwords.desired_root.is_none() && is_safe {
        missing.push((
            cluster.root_secret(),
            "root",
            passwords.applied_root.clone(),
        ));
    }
    missing
}
