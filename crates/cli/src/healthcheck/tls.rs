//! TLS for the health check. The server's certificate is not verified, because the check sends no secret to another host.

use std::io;
use std::sync::Arc;

use holdfast_base_net::tls::crypto_provider;
use holdfast_cluster_consensus::runtime::UnverifiedServer;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, Error};

use crate::cli::Healthcheck;

/// The server name for the handshake. It is an IP address, so that no name is sent.
pub const NO_SERVER_NAME: &str = "0.0.0.0";

/// Returns the TLS configuration, with the client certificate from `options` if there is one.
pub fn config(options: &Healthcheck) -> Result<Arc<ClientConfig>, Box<dyn std::error::Error + Send + Sync>> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(UnverifiedServer(crypto_provider())));
    let config = match options.cert.as_ref().zip(options.key.as_ref()) {
        Some((cert, key)) => {
            let chain = CertificateDer::pem_file_iter(cert)
                .and_then(Iterator::collect)
                .map_err(|error| format!("cannot read --cert {}: {error}", cert.display()))?;
            let key = PrivateKeyDer::from_pem_file(key)
                .map_err(|error| format!("cannot read --key {}: {error}", key.display()))?;
            let key = aws_lc_rs::sign::any_supported_type(&key)?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key))))
        }
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config))
}

/// Returns `true` if the server answered with a TLS alert, for example because it requires a client certificate.
pub fn is_alert(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<Error>());
    matches!(cause, Some(Error::AlertReceived(_)))
}
