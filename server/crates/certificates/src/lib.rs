//! Verifies certificates by the rules of Go's TLS library, which etcd and its clients use.
//!
//! Go accepts some certificates that rustls's default verifier (webpki) rejects: version 1
//! certificates, CA certificates used by servers, critical policy extensions, 1024-bit RSA keys.
//! Certificates that work with etcd must work with MetaStore. This crate is strict wherever Go is:
//! signatures, dates, issuers, path lengths, names and usages.
//!
//! It opens no sockets, and no files other than the system's CA bundle. Signatures are verified by
//! AWS-LC, or by RustCrypto for the keys and digests that AWS-LC lacks.
//!
//! ```text
//! pem, parse    parsing                  verify   builds a chain to a trusted CA
//! names, hosts  SANs, name constraints   keys     our own certificate and key
//! signatures    signature verification   client   client TLS configuration
//! ```

mod certificate;
mod client;
mod der;
mod error;
mod handshake;
mod hosts;
mod keys;
mod names;
mod parse;
pub mod pem;
mod rustcrypto_fallback;
mod signatures;
mod verify;

pub use certificate::{Certificate, Usage, strip_leading_zeros};
pub use client::{client_config, server_verifier};
pub use error::{ParseError, VerifyError};
pub use handshake::{verify_tls12, verify_tls13};
pub use keys::{certified_key, signing_key};
pub use signatures::{PublicKey, schemes};
pub use verify::TrustStore;
