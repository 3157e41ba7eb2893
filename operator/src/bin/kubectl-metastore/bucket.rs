//! Access to a backup store's bucket from this machine.

use std::sync::Arc;

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::Secret;
use metastore_object_stores::Location;
use metastore_operator::backup_store;
use metastore_operator_api::MetaStoreBackupStore;
use object_store::ObjectStore;

use crate::plugin::{Plugin, secret_value};

/// The keys of a credentials Secret that are used on this machine. Other keys are ignored, because
/// they could name local files.
const CREDENTIAL_KEYS: [&str; 10] = [
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "GOOGLE_ALLOW_HTTP",
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
    "AZURE_STORAGE_ACCOUNT_KEY",
    "AZURE_STORAGE_SAS_KEY",
];

/// Connects to the bucket of a MetaStoreBackupStore from this machine.
pub(crate) async fn open_store(
    plugin: &Plugin,
    name: &str,
    endpoint: Option<&str>,
) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let store = plugin.get::<MetaStoreBackupStore>(name).await?.spec;
    if store.pvc.is_some() {
        bail!(
            "the backup store {name} is a volume, which only Pods can read: see `kubectl get \
             metastorebackups`, or restore its newest backup with bootstrap.restore.latestOrEmpty"
        );
    }

    let secret: Secret = match store.credentials_secret() {
        Some(name) => plugin.get(name).await?,
        None => Secret::default(),
    };
    let credential = |key| {
        Some((
            key,
            std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()?,
        ))
    };
    let credentials: Vec<_> = CREDENTIAL_KEYS.into_iter().filter_map(credential).collect();
    let ca_bundle = match store.ca_secret() {
        Some(name) => secret_value(&plugin.get(name).await?, "ca.crt")?,
        None => Vec::new(),
    };

    let stored = backup_store::location(&store, "")?;
    let location = Location {
        endpoint: endpoint.unwrap_or(stored.endpoint),
        ca_bundle: &ca_bundle,
        credentials: &credentials,
        ..stored
    };
    if !location.has_key() {
        check_host(&location, endpoint.is_some()).with_context(|| {
            format!(
                "the backup store {name} has no credentials, and it is not safe to use this \
                machine's credentials for it"
            )
        })?;
    }
    location.open()
}

/// Checks that it is safe to use this machine's credentials: whoever created the backup store must
/// not be able to choose the host that receives them.
fn check_host(location: &Location<'_>, is_endpoint_typed: bool) -> anyhow::Result<()> {
    if !is_endpoint_typed && !location.endpoint.is_empty() {
        bail!(
            "its endpoint is {:?}. If you trust that server with your credentials, pass its URL \
             with --endpoint",
            location.endpoint
        );
    }

    // These become part of the provider's host names.
    let regions = location.credentials.iter();
    let regions = regions.filter_map(|(key, value)| key.ends_with("_REGION").then_some(*value));
    let is_label = |text: &str| {
        text.chars()
            .all(|it| it.is_ascii_alphanumeric() || it == '-')
    };
    let mut labels = regions.chain([location.region, location.account]);
    match labels.find(|label| !is_label(label)) {
        Some(label) => bail!("{label:?} is not the name of a region or an account"),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_author_of_a_store_cannot_choose_who_gets_local_credentials() {
        let own = Location {
            region: "eu-west-1",
            ..Location::default()
        };
        let elsewhere = Location {
            endpoint: "http://evil.example",
            ..own
        };
        assert!(check_host(&own, false).is_ok() && check_host(&elsewhere, true).is_ok());

        let host = "evil.example/";
        let credentials = &[("AWS_REGION", host)];
        for location in [
            elsewhere,
            Location {
                region: host,
                ..own
            },
            Location {
                account: host,
                ..own
            },
            Location { credentials, ..own },
        ] {
            assert!(check_host(&location, false).is_err(), "{location:?}");
        }
    }
}
