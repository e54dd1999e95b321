//! Loads certificates for outgoing TLS connections.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::error::{Result, failed};

/// Returns the certificates in a PEM file, or the system's CA certificates if no file is given.
pub fn certificates(file: Option<&Path>) -> Result<Vec<CertificateDer<'static>>> {
    let found = match file {
        Some(file) => CertificateDer::pem_file_iter(file)
            .and_then(Iterator::collect)
            .map_err(|error| {
                failed(format!("{error}. Specify a PEM file with certificates")).about(file.display())
            })?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    if found.is_empty() {
        return Err(failed(
            "no certificates were found; specify a PEM file that contains them",
        ));
    }
    Ok(found)
}
