//! Object storage for backups and history archives: opens buckets and directories, and compresses
//! and encrypts files.

pub mod artifact;
#[cfg(test)]
mod artifact_tests;
mod connector;
mod probe;
mod s3;
mod upload;

use std::str::FromStr;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientOptions, ObjectStore};

use crate::connector::{Connector, is_http};
pub use crate::probe::{check_overwrite, has_conditional_create};
use crate::s3::S3;
pub use crate::upload::wait_for_uploads;

/// The storage provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Service {
    /// Amazon S3 or a compatible store.
    S3,
    /// Google Cloud Storage.
    Gcs,
    /// Azure Blob Storage.
    Azure,
    /// A local directory.
    #[default]
    Directory,
}

/// A storage location. The provider's usual environment variables supply credentials, and defaults
/// for empty fields.
///
/// ```no_run
/// let store = metastore_object_stores::Location::parse("s3://backups/prod")?.open()?;
/// # anyhow::Ok(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Location<'a> {
    /// The storage provider.
    pub service: Service,
    /// The bucket, container or directory path. It must exist.
    pub bucket: &'a str,
    /// The prefix of all object names.
    pub prefix: &'a str,
    /// The endpoint URL, for S3 or Azure.
    pub endpoint: &'a str,
    /// The S3 region.
    pub region: &'a str,
    /// The Azure storage account.
    pub account: &'a str,
    /// The CAs of a private S3 endpoint, in PEM format. If empty, the file in `AWS_CA_BUNDLE` is
    /// used.
    pub ca_bundle: &'a [u8],
    /// Credentials by the name of their environment variable. If they include a key, the
    /// environment is not used.
    pub credentials: &'a [(&'a str, &'a str)],
}

impl<'a> Location<'a> {
    /// Parses `s3://bucket/prefix`, `gs://bucket/prefix`, `az://container/prefix` or a directory
    /// path.
    ///
    /// # Errors
    /// If the URL has any other scheme. Report it as a usage error.
    pub fn parse(text: &'a str) -> anyhow::Result<Self> {
        let (scheme, path) = text.split_once("://").unwrap_or(("file", text));
        let service = match scheme {
            // The guard keeps a URL mistyped with one slash, such as `s3:/bucket`, from being taken
            // for a directory.
            "file"
                if !path
                    .split('/')
                    .next()
                    .is_some_and(|first| first.ends_with(':')) =>
            {
                return Ok(Self {
                    bucket: path,
                    ..Self::default()
                });
            }
            "s3" => Service::S3,
            "gs" => Service::Gcs,
            "az" => Service::Azure,
            _ => bail!("{text}: unsupported URL scheme; use s3://, gs://, az:// or a directory"),
        };
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        Ok(Self {
            service,
            bucket,
            prefix,
            ..Self::default()
        })
    }

    /// Whether `credentials` has a key for the provider. Without one, requests carry the
    /// credentials of this machine.
    pub fn has_key(&self) -> bool {
        let keys: &[_] = match self.service {
            Service::S3 => &["AWS_ACCESS_KEY_ID"],
            Service::Gcs => &["GOOGLE_SERVICE_ACCOUNT_KEY"],
            Service::Azure => &["AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_SAS_KEY"],
            Service::Directory => &[],
        };
        self.credentials.iter().any(|(name, _)| keys.contains(name))
    }

    /// Returns the environment variables that start with `prefix`, followed by the credentials.
    /// Skips the names that are not among the provider's configuration keys `K`.
    fn variables<K: FromStr>(&self, prefix: &str) -> anyhow::Result<Vec<(K, String)>> {
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
            .filter(|(name, _)| name.starts_with(prefix) && !self.has_key());
        let credentials = self.credentials.iter();
        let credentials = credentials.map(|&(name, value)| (name.to_owned(), value.to_owned()));

        let mut variables = Vec::new();
        for (name, value) in environment.chain(credentials) {
            let Ok(key) = name.to_ascii_lowercase().parse() else {
                continue;
            };
            // `echo KEY | base64` adds a newline, and `object_store` panics on one in a header.
            let value = value.trim();
            let is_document = ["_ACCOUNT_KEY", "_CA_CERTIFICATE"]
                .iter()
                .any(|it| name.ends_with(it));
            if value.contains(char::is_control) && !is_document {
                bail!("{name} has a line break or another control character: remove it");
            }
            variables.push((key, value.to_owned()));
        }
        Ok(variables)
    }

    fn options_with_private_ca(&self) -> anyhow::Result<Option<ClientOptions>> {
        let bundle = match (self.ca_bundle, std::env::var("AWS_CA_BUNDLE")) {
            ([], Ok(path)) if !path.is_empty() => {
                std::fs::read(&path).with_context(|| format!("cannot read the CA bundle {path}"))?
            }
            ([], _) => return Ok(None),
            (bundle, _) => bundle.to_vec(),
        };

        let certificates = Certificate::from_pem_bundle(&bundle).context("invalid CA bundle")?;
        if certificates.is_empty() {
            bail!("the CA bundle has no certificate in PEM format");
        }
        let options = ClientOptions::new();
        Ok(Some(
            certificates
                .into_iter()
                .fold(options, ClientOptions::with_root_certificate),
        ))
    }

    /// Creates the object store client without sending a request.
    ///
    /// # Errors
    /// If the directory does not exist or the settings are invalid. Fix the configuration.
    pub fn open(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        // Only fails if a crypto provider is already installed.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

        let store: Arc<dyn ObjectStore> = match self.service {
            Service::S3 => self.open_s3()?,
            Service::Gcs => {
                let mut builder = if self.has_key() {
                    GoogleCloudStorageBuilder::new()
                } else {
                    GoogleCloudStorageBuilder::from_env()
                };
                for (key, value) in self.variables("GOOGLE_")? {
                    builder = builder.with_config(key, value);
                }
                let builder = builder.with_http_connector(Connector::default());
                Arc::new(builder.with_bucket_name(self.bucket).build()?)
            }
            Service::Azure => self.open_azure()?,
            Service::Directory => {
                std::fs::metadata(self.bucket)
                    .with_context(|| format!("cannot open {}", self.bucket))?;
                let directory = LocalFileSystem::new_with_prefix(self.bucket)
                    .with_context(|| format!("cannot open the directory {}", self.bucket))?;
                Arc::new(directory.with_fsync(true))
            }
        };

        Ok(match self.prefix {
            "" => store,
            prefix => Arc::new(PrefixStore::new(store, prefix)),
        })
    }

    fn open_s3(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        use AmazonS3ConfigKey::{Bucket, Endpoint, Region};
        let settings = [
            (Bucket, self.bucket),
            (Region, self.region),
            (Endpoint, self.endpoint),
        ];

        let mut builder = AmazonS3Builder::new();
        if let Some(options) = self.options_with_private_ca()? {
            builder = builder.with_client_options(options);
        }
        for (key, value) in self.variables("AWS_")? {
            builder = builder.with_config(key, value);
        }

        for (key, value) in settings.into_iter().filter(|(_, value)| !value.is_empty()) {
            builder = builder.with_config(key, value);
        }

        let builder = builder.with_http_connector(Connector::default());
        Ok(Arc::new(S3::new(builder, self.bucket)?))
    }

    fn open_azure(&self) -> anyhow::Result<Arc<dyn ObjectStore>> {
        use AzureConfigKey::{AccountName, Endpoint};
        let settings = [(AccountName, self.account), (Endpoint, self.endpoint)];
        let mut builder = if self.has_key() {
            MicrosoftAzureBuilder::new()
        } else {
            MicrosoftAzureBuilder::from_env()
        };
        for (key, value) in self.variables("AZURE_")? {
            builder = builder.with_config(key, value);
        }

        for (key, value) in settings.into_iter().filter(|(_, value)| !value.is_empty()) {
            builder = builder.with_config(key, value);
        }

        let is_http = is_http(builder.get_config_value(&Endpoint))?;
        Ok(Arc::new(
            builder
                .with_allow_http(is_http)
                .with_http_connector(Connector::default())
                .with_container_name(self.bucket)
                .build()?,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_an_error() {
        assert!(
            Location::parse("s3:/bucket/prefix").is_err() && Location::parse("ftp://host").is_err()
        );
        assert_eq!(
            Location::parse("/a/b:").unwrap().service,
            Service::Directory
        );
        let location = Location {
            endpoint: "127.0.0.1:9000",
            ..Location::parse("s3://bucket/a/b").unwrap()
        };
        assert_eq!((location.bucket, location.prefix), ("bucket", "a/b"));
        assert!(location.open().is_err());
    }
}
