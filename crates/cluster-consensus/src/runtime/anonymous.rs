//! TLS for a bus without certificates. It encrypts the connection, but does not identify the peer. The key proofs in
//! `auth` do that.
//!
//! Must not know: the keys of the bus.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::crypto::{CryptoProvider, aws_lc_rs};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};

use super::auth::BusTls;

/// The PKCS #8 encoding of an Ed25519 private key, up to the 32 bytes of the key (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// TLS 1.3 with a random key pair, whose public key is sent in place of a certificate.
#[derive(Debug)]
pub struct AnonymousTls {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

impl AnonymousTls {
    /// Creates the key pair and the settings.
    ///
    /// # Errors
    /// Returns an error if the TLS library lacks TLS 1.3 or Ed25519.
    pub fn new() -> Result<Self, Error> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let key = [ED25519_PKCS8_PREFIX, &rand::random::<[u8; 32]>()].concat();
        let key = aws_lc_rs::sign::any_eddsa_type(&PrivatePkcs8KeyDer::from(key))?;
        let public = key.public_key().map(|public| public.to_vec().into());
        let identity = SingleCertAndKey::from(CertifiedKey::new(public.into_iter().collect(), key));
        let mut server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(identity));
        server.send_tls13_tickets = 0;
        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(UnverifiedServer(provider)))
            .with_no_client_auth();
        client.resumption = Resumption::disabled();
        Ok(Self {
            server: Arc::new(server),
            client: Arc::new(client),
        })
    }
}

impl BusTls for AnonymousTls {
    fn configs(&self) -> io::Result<(Arc<ServerConfig>, Arc<ClientConfig>)> {
        Ok((Arc::clone(&self.server), Arc::clone(&self.client)))
    }

    fn explain(&self, error: &io::Error) -> String {
        format!("{error}. Check that the peer is a Holdfast node")
    }
}

/// A verifier that accepts every server. Use it only if the peer is identified in another way, or is sent no secret.
#[derive(Debug)]
pub struct UnverifiedServer(pub Arc<CryptoProvider>);

impl ServerCertVerifier for UnverifiedServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
