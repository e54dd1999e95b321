//! Turns TLS handshake errors into log messages that say what went wrong and how to fix it.

use std::io;

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Returns a message that tells the operator why a handshake failed.
pub fn explain(error: &io::Error) -> String {
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            "the peer does not use TLS. Enable TLS there, or use another port"
        }
        Some(Error::NoCertificatesPresented) => {
            "the peer sent no certificate. Give it one (for clients, tls-auth-clients controls this requirement)"
        }
        Some(Error::AlertReceived(AlertDescription::UnknownCA)) => {
            "the peer does not trust this server's certificate. Give it the certificate of the issuing CA"
        }
        Some(Error::InvalidCertificate(cause)) => match cause {
            CertificateError::UnknownIssuer => {
                "no trusted CA signed the peer's certificate. Add its CA to tls-ca-cert-file"
            }
            CertificateError::BadSignature => {
                "the peer's certificate has an invalid signature. Check that tls-ca-cert-file holds the current CA, \
                 and that RSA keys have at least 2048 bits"
            }
            CertificateError::Expired => "the peer's certificate has expired. Renew it",
            CertificateError::NotValidYet => {
                "the peer's certificate is not valid yet. Check the system clock"
            }
            CertificateError::InvalidPurpose => {
                "the peer's certificate does not allow this use. Its extendedKeyUsage needs clientAuth to open \
                 connections, and serverAuth to accept them"
            }
            _ => return error.to_string(),
        },
        Some(Error::Other(advice)) => return advice.to_string(),
        Some(_) | None => return error.to_string(),
    };
    text.to_owned()
}
