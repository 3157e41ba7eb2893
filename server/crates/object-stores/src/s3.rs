//! Adapts to the differences between S3-compatible stores: checksums, conditional writes and the
//! addressing of buckets.

use std::fmt;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::stream::BoxStream;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt as _, PutMode, PutMultipartOptions, PutOptions, PutPayload,
    PutResult, Result,
};

use crate::connector::is_http;

/// An extension of [`PutMultipartOptions`]: the bucket has demanded checksums.
#[derive(Clone, Copy)]
pub(crate) struct WithChecksums;

/// An extension of [`PutOptions`]: fail with [`Error::NotImplemented`] instead of emulating a
/// conditional create.
#[derive(Clone, Copy)]
pub(crate) struct WithoutEmulation;

/// An S3 bucket.
pub(crate) struct S3 {
    builder: AmazonS3Builder,
    client: AmazonS3,
    /// Replaces `client` for writes once the bucket has demanded checksums, as it does under Object
    /// Lock. They are not sent unasked, because some compatible stores reject the header.
    checksum_client: OnceLock<AmazonS3>,
    /// Whether the store has rejected `If-None-Match`, as Backblaze B2 does.
    lacks_conditional_create: AtomicBool,
}

impl S3 {
    /// Creates the client without sending a request.
    pub(crate) fn new(mut builder: AmazonS3Builder, bucket: &str) -> anyhow::Result<Self> {
        use AmazonS3ConfigKey::{Endpoint, S3Endpoint, VirtualHostedStyleRequest};
        let setting = |key| builder.get_config_value(&key);
        let endpoint = setting(S3Endpoint).or_else(|| setting(Endpoint));
        let is_virtual_hosted = setting(VirtualHostedStyleRequest).is_some_and(|value| {
            ["1", "true", "on", "yes", "y"].contains(&&*value.to_ascii_lowercase())
        });

        builder = builder.with_allow_http(is_http(endpoint.clone())?);
        match endpoint {
            // Amazon accepts checksums on every bucket.
            None => builder = builder.with_checksum_algorithm(Checksum::SHA256),
            Some(endpoint) if is_virtual_hosted => {
                builder = builder.with_config(S3Endpoint, virtual_hosted_url(&endpoint, bucket));
            }
            Some(_) => {}
        }
        Ok(Self {
            client: builder.clone().build()?,
            builder,
            checksum_client: OnceLock::new(),
            lacks_conditional_create: AtomicBool::new(false),
        })
    }

    fn writer(&self) -> &AmazonS3 {
        self.checksum_client.get().unwrap_or(&self.client)
    }

    fn enable_checksums(&self) -> Result<()> {
        if self.checksum_client.get().is_none() {
            let builder = self.builder.clone();
            let client = builder.with_checksum_algorithm(Checksum::SHA256).build()?;
            // If another write was faster, its client is just as good.
            let _ = self.checksum_client.set(client);
        }
        Ok(())
    }

    async fn write(
        &self,
        path: &Path,
        content: &PutPayload,
        options: &PutOptions,
    ) -> Result<PutResult> {
        let put = || {
            self.writer()
                .put_opts(path, content.clone(), options.clone())
        };
        match put().await {
            Err(error) if demands_checksum(&error) => {
                self.enable_checksums()?;
                put().await
            }
            result => result,
        }
    }
}

/// Whether the store rejected a write because it had no checksum. The stores use different error
/// codes, but all name the missing header.
pub(crate) fn demands_checksum(error: &Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    text.contains("content-md5") || text.contains("x-amz-checksum")
}

/// `object_store` does not expose the status of a response, except in the error's text.
fn is_not_implemented(error: &Error) -> bool {
    let text = error.to_string();
    matches!(error, Error::NotImplemented { .. })
        || text.contains("501 Not Implemented")
        || text.contains("<Code>NotImplemented</Code>")
}

/// Returns the bucket's URL in virtual-hosted style. `object_store` expects an endpoint that
/// already names the bucket, whereas Amazon's tools add the bucket. Both forms are accepted.
fn virtual_hosted_url(endpoint: &str, bucket: &str) -> String {
    let endpoint = endpoint.trim_end_matches('/');
    let (scheme, rest) = endpoint.split_once("://").unwrap_or(("https", endpoint));
    let host = rest.split([':', '/']).next().unwrap_or_default();

    let names_bucket = host == bucket
        || host.starts_with(&format!("{bucket}."))
        || rest.ends_with(&format!("/{bucket}"));
    let is_ip_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    let is_host_name = bucket
        .chars()
        .all(|it| it.is_ascii_alphanumeric() || it == '-' || it == '.');
    if names_bucket {
        endpoint.to_owned()
    } else if is_ip_address || !is_host_name {
        // Amazon's tools also fall back to path style.
        format!("{endpoint}/{bucket}")
    } else {
        format!("{scheme}://{bucket}.{rest}")
    }
}

impl fmt::Display for S3 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.client, formatter)
    }
}

/// Not derived, because the builder would print the secret key.
impl fmt::Debug for S3 {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

#[async_trait]
impl ObjectStore for S3 {
    /// If the store has no conditional create, checks that the file is missing and then writes it.
    /// That is safe only with a single writer; see [`crate::has_conditional_create`].
    async fn put_opts(
        &self,
        path: &Path,
        content: PutPayload,
        mut options: PutOptions,
    ) -> Result<PutResult> {
        if options.mode != PutMode::Create {
            return self.write(path, &content, &options).await;
        }
        if !self.lacks_conditional_create.load(Ordering::Relaxed) {
            match self.write(path, &content, &options).await {
                Err(error) if is_not_implemented(&error) => {
                    self.lacks_conditional_create.store(true, Ordering::Relaxed);
                }
                result => return result,
            }
        }

        if options.extensions.get::<WithoutEmulation>().is_some() {
            return Err(Error::NotImplemented {
                operation: "If-None-Match".to_owned(),
                implementer: self.to_string(),
            });
        }
        match self.client.head(path).await {
            Ok(_) => Err(Error::AlreadyExists {
                path: path.to_string(),
                source: "the file exists".into(),
            }),
            Err(Error::NotFound { .. }) => {
                options.mode = PutMode::Overwrite;
                self.write(path, &content, &options).await
            }
            Err(error) => Err(error),
        }
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        options: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        if options.extensions.get::<WithChecksums>().is_some() {
            self.enable_checksums()?;
        }
        self.writer().put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.client.get_opts(path, options).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        self.client.delete_stream(paths)
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.client.list(prefix)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.client.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.writer().copy_opts(from, to, options).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_virtual_hosted_url_names_the_bucket_once() {
        for (endpoint, bucket, expected) in [
            ("https://s3.test:9000/", "b", "https://b.s3.test:9000"),
            ("https://b.s3.test", "b", "https://b.s3.test"),
            ("https://b.test", "b.test", "https://b.test"),
            ("https://s3.test/b", "b", "https://s3.test/b"),
            ("http://127.0.0.1:9000", "b", "http://127.0.0.1:9000/b"),
            ("http://[::1]:9000", "b", "http://[::1]:9000/b"),
            ("https://s3.test", "b.test/", "https://s3.test/b.test/"),
        ] {
            assert_eq!(virtual_hosted_url(endpoint, bucket), expected);
        }
    }
}
