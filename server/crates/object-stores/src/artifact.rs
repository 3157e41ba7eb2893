//! Compression and encryption of artifacts (snapshots in an object store). The name's suffixes give
//! the format: `.zst` for Zstandard, then `.age` for age encryption. Both can be read with standard
//! tools.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::Arc;

use age::{Decryptor, Encryptor, IdentityFile};
use anyhow::{Context as _, anyhow, bail};
use futures::TryStreamExt;
use object_store::{ObjectStore, ObjectStoreExt};
use sha2::{Digest, Sha256};
use tokio_util::io::{StreamReader, SyncIoBridge};

/// The error for an artifact that none of the given keys decrypts.
#[derive(Debug, thiserror::Error)]
#[error("the file is encrypted with another key")]
pub struct WrongDecryptionKey;

/// The suffix of a compressed artifact. Precedes [`ENCRYPTED_SUFFIX`].
pub const COMPRESSED_SUFFIX: &str = ".zst";
/// The suffix of an encrypted artifact.
pub const ENCRYPTED_SUFFIX: &str = ".age";
const BUFFER_BYTES: usize = 1 << 20;

/// Uploads a file as an artifact. Returns the artifact's size and SHA-256. If the upload fails, or
/// the future is dropped, its parts are removed; see [`crate::wait_for_uploads`].
///
/// # Errors
/// A missing or invalid key (fix the configuration), or an I/O or object store error (safe to
/// retry).
pub async fn upload(
    store: Arc<dyn ObjectStore>,
    name: String,
    key: Option<String>,
    file: File,
) -> anyhow::Result<(u64, String)> {
    crate::upload::upload(store, name.as_str().into(), move |output| {
        Ok(write(file, &name, key.as_deref(), HashingIo::new(output))?.finalize())
    })
    .await
}

/// Downloads an artifact and writes its decoded content to a file.
///
/// # Errors
/// [`WrongDecryptionKey`], a checksum mismatch, or a decoding or I/O error. Discard the file; retry
/// only I/O errors.
pub async fn download(
    store: &dyn ObjectStore,
    name: String,
    key: Option<String>,
    sha256: Option<String>,
    mut file: File,
) -> anyhow::Result<()> {
    let stream = store.get(&name.as_str().into()).await?.into_stream();
    tokio::task::spawn_blocking(move || {
        let reader = StreamReader::new(stream.map_err(io::Error::from));
        let mut input = HashingIo::new(SyncIoBridge::new(reader));
        let buffered = BufReader::with_capacity(BUFFER_BYTES, &mut input);
        let decode_result = read(buffered, &name, key.as_deref(), &mut file);
        // The checksum covers the whole artifact, even if decoding stopped early.
        io::copy(&mut input, &mut io::sink())?;
        let (_, actual) = input.finalize();
        if let Some(expected) = sha256.filter(|expected| *expected != actual) {
            bail!("{name} is damaged: its checksum is {actual}, expected {expected}");
        }
        decode_result.with_context(|| format!("{name} cannot be read"))
    })
    .await?
}

/// Checks that `key` decrypts an artifact. Reads only the header, and nothing at all if the artifact
/// is not encrypted.
///
/// # Errors
/// [`WrongDecryptionKey`], a missing or invalid key, or an object store error (safe to retry).
pub async fn check_key(
    store: &dyn ObjectStore,
    name: &str,
    key: Option<String>,
) -> anyhow::Result<()> {
    if !name.ends_with(ENCRYPTED_SUFFIX) {
        return Ok(());
    }
    let stream = store.get(&name.into()).await?.into_stream();
    tokio::task::spawn_blocking(move || {
        let reader = StreamReader::new(stream.map_err(io::Error::from));
        decrypt(SyncIoBridge::new(reader), key.as_deref()).map(drop)
    })
    .await?
}

/// Compresses and encrypts a snapshot according to the suffixes of `name`. `key` is the output of
/// `age-keygen`.
///
/// # Errors
/// A missing or invalid key if `name` requires one, or an I/O error. Discard the output.
pub fn write<W: Write>(
    mut snapshot: impl Read,
    name: &str,
    key: Option<&str>,
    output: W,
) -> anyhow::Result<W> {
    write_with(name, key, output, |plain| {
        io::copy(&mut snapshot, plain).map(drop)
    })
}

/// Like [`write()`], for content that `produce` writes piece by piece.
///
/// # Errors
/// A missing or invalid key if `name` requires one, or an I/O error. Discard the output.
pub fn write_with<W: Write>(
    name: &str,
    key: Option<&str>,
    output: W,
    produce: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> anyhow::Result<W> {
    let Some(name) = name.strip_suffix(ENCRYPTED_SUFFIX) else {
        return Ok(compress(name, output, produce)?);
    };
    let recipients = identities(key)?.to_recipients()?;
    let recipients = recipients.iter().map(|recipient| recipient.as_ref() as _);
    let output = Encryptor::with_recipients(recipients)?.wrap_output(output)?;
    Ok(compress(name, output, produce)?.finish()?)
}

fn compress<W: Write>(
    name: &str,
    mut output: W,
    produce: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<W> {
    if !name.ends_with(COMPRESSED_SUFFIX) {
        produce(&mut output)?;
        return Ok(output);
    }
    let mut encoder = zstd::Encoder::new(output, zstd::DEFAULT_COMPRESSION_LEVEL)?;
    encoder.include_checksum(true)?;
    produce(&mut encoder)?;
    encoder.finish()
}

/// Decodes an artifact into the snapshot it contains.
///
/// # Errors
/// [`WrongDecryptionKey`], a missing or invalid key, a corrupt artifact, or an I/O error. Discard
/// the output.
pub fn read(
    artifact: impl BufRead,
    name: &str,
    key: Option<&str>,
    snapshot: &mut impl Write,
) -> anyhow::Result<()> {
    io::copy(&mut reader(artifact, name, key)?, snapshot)?;
    Ok(())
}

/// Returns a reader of an artifact's decoded content. Damage may go unnoticed until its end is read.
///
/// # Errors
/// [`WrongDecryptionKey`], a missing or invalid key, a corrupt header, or an I/O error.
pub fn reader<'a>(
    artifact: impl BufRead + 'a,
    name: &str,
    key: Option<&str>,
) -> anyhow::Result<Box<dyn Read + 'a>> {
    let Some(name) = name.strip_suffix(ENCRYPTED_SUFFIX) else {
        return Ok(decompress(artifact, name)?);
    };
    Ok(decompress(BufReader::new(decrypt(artifact, key)?), name)?)
}

fn decrypt<R: BufRead>(artifact: R, key: Option<&str>) -> anyhow::Result<impl Read + use<R>> {
    let identities = identities(key)?.into_identities()?;
    let identities = identities.iter().map(|identity| identity.as_ref() as _);
    Decryptor::new_buffered(artifact)?
        .decrypt(identities)
        .context(WrongDecryptionKey)
}

fn decompress<'a>(artifact: impl BufRead + 'a, name: &str) -> io::Result<Box<dyn Read + 'a>> {
    Ok(if name.ends_with(COMPRESSED_SUFFIX) {
        Box::new(zstd::Decoder::with_buffer(artifact)?)
    } else {
        Box::new(artifact)
    })
}

fn identities(key: Option<&str>) -> anyhow::Result<IdentityFile<age::NoCallbacks>> {
    let key = key.ok_or_else(|| {
        anyhow!(
            "the file is encrypted, but no key was provided; set encryptionKeyRef or --age-key-file"
        )
    })?;
    IdentityFile::from_buffer(key.as_bytes())
        .context("the key is not an age identity (AGE-SECRET-KEY-..., from age-keygen); check --age-key-file, or age.key in the Secret")
}

/// Counts and hashes the bytes that pass through.
struct HashingIo<T> {
    inner: T,
    digest: Sha256,
    bytes: u64,
}

impl<T> HashingIo<T> {
    fn new(inner: T) -> Self {
        Self {
            inner,
            digest: Sha256::new(),
            bytes: 0,
        }
    }

    fn update(&mut self, chunk: &[u8]) {
        self.digest.update(chunk);
        self.bytes += chunk.len() as u64;
    }

    /// The number of bytes, and their SHA-256 in hexadecimal.
    fn finalize(self) -> (u64, String) {
        let digest = self.digest.finalize();
        let text = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        (self.bytes, text)
    }
}

impl<T: Write> Write for HashingIo<T> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(chunk)?;
        self.update(&chunk[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

impl<T: Read> Read for HashingIo<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.update(&buffer[..count]);
        Ok(count)
    }
}
