//! Buckets and folders for backups and histories: opens them, and compresses and encrypts the files in them.

pub mod artifact;
#[cfg(test)]
mod artifact_tests;

use std::sync::Arc;

use anyhow::{Context as _, bail};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ClientConfigKey, ObjectStore};

/// Limits the time without progress. The library's default limits a whole request to 30 s, also a large download.
const TIMEOUTS: [(ClientConfigKey, &str); 2] =
    [(ClientConfigKey::Timeout, "24h"), (ClientConfigKey::ReadTimeout, "60s")];

/// The kind of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// Amazon S3, or a store with its API.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
    /// A folder of this machine.
    #[default]
    Folder,
}

/// A place for files. The credentials, and the fields that are empty, come from the service's usual environment variables.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location<'a> {
    /// The kind of store.
    pub service: Service,
    /// The bucket, the container, or the path of the folder. It must exist.
    pub bucket: &'a str,
    /// The start of all names in it.
    pub prefix: &'a str,
    /// The URL of S3 or Azure.
    pub endpoint: &'a str,
    /// The region of S3.
    pub region: &'a str,
    /// The storage account of Azure.
    pub account: &'a str,
}

impl<'a> Location<'a> {
    /// Reads `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix`, or the path of a folder.
    ///
    /// # Errors
    /// A URL of another kind.
    pub fn parse(text: &'a str) -> anyhow::Result<Self> {
        let (scheme, path) = text.split_once("://").unwrap_or(("file", text));
        let service = match scheme {
            // A URL with one slash would else become a folder.
            "file" if !path.split('/').next().is_some_and(|first| first.ends_with(':')) => {
                return Ok(Self { bucket: path, ..Self::default() });
            }
            "s3" => Service::S3,
            "gs" => Service::Gcs,
            "az" => Service::Azure,
            _ => bail!("{text}: unknown kind of store; use s3://, gs://, az:// or a folder"),
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self { service, bucket, prefix, ..Self::default() })
    }

    /// Opens the store, without a request.
    ///
    /// # Errors
    /// A missing folder, or settings that the service refuses.
    pub fn open(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        // It fails only if the program has chosen a library for cryptography already.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let is_plain = |url: Option<String>| match url {
            Some(url) if !url.starts_with("http://") && !url.starts_with("https://") => {
                bail!("the endpoint of the store, {url}, must begin with https:// or http://")
            }
            url => Ok(url.is_some_and(|url| url.starts_with("http://"))),
        };
        let store: Arc<dyn ObjectStore> = match self.service {
            Service::S3 => {
                use AmazonS3ConfigKey::{Bucket, Client, Endpoint, Region};
                let own = [(Bucket, self.bucket), (Region, self.region), (Endpoint, self.endpoint)];
                let mut builder = AmazonS3Builder::from_env();
                let timeouts = TIMEOUTS.map(|(key, value)| (Client(key), value));
                for (key, value) in own.into_iter().filter(|own| !own.1.is_empty()).chain(timeouts)
                {
                    builder = builder.with_config(key, value);
                }
                let is_plain = is_plain(builder.get_config_value(&Endpoint))?;
                Arc::new(builder.with_allow_http(is_plain).build()?)
            }
            Service::Gcs => {
                let mut builder = GoogleCloudStorageBuilder::from_env();
                for (key, value) in TIMEOUTS {
                    builder = builder.with_config(GoogleConfigKey::Client(key), value);
                }
                Arc::new(builder.with_bucket_name(self.bucket).build()?)
            }
            Service::Azure => {
                use AzureConfigKey::{AccountName, Client, Endpoint};
                let own = [(AccountName, self.account), (Endpoint, self.endpoint)];
                let mut builder = MicrosoftAzureBuilder::from_env();
                let timeouts = TIMEOUTS.map(|(key, value)| (Client(key), value));
                for (key, value) in own.into_iter().filter(|own| !own.1.is_empty()).chain(timeouts)
                {
                    builder = builder.with_config(key, value);
                }
                let is_plain = is_plain(builder.get_config_value(&Endpoint))?;
                Arc::new(
                    builder.with_allow_http(is_plain).with_container_name(self.bucket).build()?,
                )
            }
            Service::Folder => {
                std::fs::metadata(self.bucket)
                    .with_context(|| format!("cannot open {}", self.bucket))?;
                let folder = LocalFileSystem::new_with_prefix(self.bucket)
                    .with_context(|| format!("cannot open the folder {}", self.bucket))?;
                Arc::new(folder.with_fsync(true))
            }
        };
        Ok(match self.prefix {
            "" => store,
            prefix => Arc::new(PrefixStore::new(store, prefix)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_neither_a_folder_nor_a_panic() {
        assert!(
            Location::parse("s3:/bucket/prefix").is_err() && Location::parse("ftp://host").is_err()
        );
        assert_eq!(Location::parse("/a/b:").unwrap().service, Service::Folder);
        let location =
            Location { endpoint: "127.0.0.1:9000", ..Location::parse("s3://bucket/a/b").unwrap() };
        assert_eq!((location.bucket, location.prefix), ("bucket", "a/b"));
        assert!(location.open().is_err());
    }
}
