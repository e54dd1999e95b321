//! Self-signed certificates, and TLS clients that accept them.

use std::process::Command;
use std::sync::Arc;

use anyhow::{Result, ensure};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

use crate::server::tool;

/// The arguments of `openssl req -newkey` for an ECDSA key.
pub const ECDSA_P256: &[&str] = &["ec", "-pkeyopt", "ec_paramgen_curve:P-256"];

/// Writes a self-signed certificate to `STEM.crt`, and its key to `STEM.key`. `algorithm` follows `openssl req -newkey`.
///
/// # Errors
/// Fails if `openssl` is missing or fails.
pub fn write_certificate(stem: &str, algorithm: &[&str]) -> Result<()> {
    let output = Command::new(tool("openssl", "apt-get install openssl")?)
        .args(["req", "-x509", "-nodes", "-subj", "/CN=test", "-newkey"])
        .args(algorithm)
        .args(["-out", &format!("{stem}.crt"), "-keyout", &format!("{stem}.key")])
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "openssl failed: {errors}");
    Ok(())
}

/// Returns the configuration of a client that has no certificate and accepts any server.
///
/// # Errors
/// Fails if `provider` supports no safe version of TLS.
pub fn client_config(provider: CryptoProvider) -> Result<ClientConfig> {
    let provider = Arc::new(provider);
    Ok(ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyServer(provider)))
        .with_no_client_auth())
}

/// Skips the verification of signatures, because it would make the load generator slower than the server.
#[derive(Debug)]
struct AcceptAnyServer(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
