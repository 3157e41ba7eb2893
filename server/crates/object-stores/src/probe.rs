//! Tests which kinds of write a store permits.

use anyhow::Context as _;
use object_store::path::Path;
use object_store::{Error, ObjectStore, ObjectStoreExt as _, PutMode, PutOptions, PutPayload};

use crate::s3::WithoutEmulation;

/// Whether the store refuses atomically to create a file that exists. If it does not, two writers
/// can overwrite each other's files. The test may leave `content` at `path`.
///
/// # Errors
/// If a request fails. Retry later.
pub async fn has_conditional_create(
    store: &dyn ObjectStore,
    path: &Path,
    content: PutPayload,
) -> anyhow::Result<bool> {
    let mut options = PutOptions::from(PutMode::Create);
    options.extensions.insert(WithoutEmulation);

    // The first attempt may be the one that creates the file.
    for _ in 0..2 {
        match store.put_opts(path, content.clone(), options.clone()).await {
            Ok(_) => {}
            Err(Error::AlreadyExists { .. }) => return Ok(true),
            Err(Error::NotImplemented { .. }) => break,
            Err(error) => return Err(error.into()),
        }
    }
    Ok(false)
}

/// Checks that a file can be overwritten, by writing `content` to `path` twice.
///
/// # Errors
/// If a request fails. If the store refuses to overwrite, the message says so, and the user has to
/// change the bucket's policy or choose another bucket.
pub async fn check_overwrite(
    store: &dyn ObjectStore,
    path: &Path,
    content: PutPayload,
) -> anyhow::Result<()> {
    // A file that this call did not create proves nothing: its retention period may be over.
    for _ in 0..2 {
        let Err(error) = store.put(path, content.clone()).await else {
            continue;
        };
        // Google Cloud Storage refuses with status 403, and Azure with 409.
        let is_refused = matches!(
            error,
            Error::PermissionDenied { .. } | Error::AlreadyExists { .. }
        );
        if is_refused && store.head(path).await.is_ok() {
            return Err(error).context(
                "the bucket does not let an archive overwrite its files; use a bucket without a \
                 retention or immutability policy, and credentials that may overwrite and delete",
            );
        }
        return Err(error.into());
    }
    Ok(())
}
