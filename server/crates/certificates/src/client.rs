//! Client-side TLS configuration.

use std::fmt;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, OtherError, SignatureScheme,
};

use crate::{TrustStore, Usage, schemes, verify_tls12, verify_tls13};

/// Builds the TLS configuration of a gRPC client from in-memory certificates.
///
/// # Errors
/// A rustls error if the crypto provider supports none of the default TLS versions. This cannot
/// happen with AWS-LC.
pub fn client_config(roots: TrustStore, identity: CertifiedKey) -> Result<ClientConfig, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = server_verifier(move |leaf, intermediates, host, now| {
        roots
            .verify(leaf, intermediates, Usage::Server, now)
            .and_then(|certificate| certificate.check_host(host))
            .map_err(|error| CertificateError::Other(OtherError(Arc::new(error))).into())
    });
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

/// Builds a verifier that calls `verify` to check the chain and host name, and also checks the
/// handshake signature.
pub fn server_verifier(
    verify: impl Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &str, UnixTime) -> Result<(), Error>
    + Send
    + Sync
    + 'static,
) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier(verify))
}

struct ServerVerifier<F>(F);

impl<F> fmt::Debug for ServerVerifier<F> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("ServerVerifier")
    }
}

impl<F> ServerCertVerifier for ServerVerifier<F>
where
    F: Fn(&CertificateDer<'_>, &[CertificateDer<'_>], &str, UnixTime) -> Result<(), Error>
        + Send
        + Sync,
{
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.0)(leaf, intermediates, &server_name.to_str(), now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        schemes()
    }
}
