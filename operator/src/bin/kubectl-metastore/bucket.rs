//! Access to a backup store's bucket from this machine.

use std::sync::Arc;

use anyhow::bail;
use k8s_openapi::api::core::v1::Secret;
use metastore_object_stores::Location;
use metastore_operator::backup_store;
use metastore_operator_api::MetaStoreBackupStore;
use object_store::ObjectStore;

use crate::plugin::{Plugin, secret_value};

/// The keys of a credentials Secret that are used on this machine. Others could name local files.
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
            "{name} is a volume, which only Pods can read: see `kubectl get metastorebackups`, \
               or restore its newest backup with bootstrap.restore.latestOrEmpty"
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

    let location = backup_store::location(&store, "")?;
    let endpoint = endpoint.unwrap_or(location.endpoint);
    Location {
        endpoint,
        ca_bundle: &ca_bundle,
        credentials: &credentials,
        ..location
    }
    .open()
}
