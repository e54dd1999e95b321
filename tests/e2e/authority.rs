//! A certificate authority for TLS tests. This module lives outside the test library, because only test targets may
//! depend on the certificate generator `rcgen`.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType};
use tempfile::TempDir;

/// A certificate authority, with a directory for the certificates that it signs. The authority's own certificate is
/// `ca.crt`.
pub struct Authority {
    dir: TempDir,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl Authority {
    /// Creates a new self-signed authority.
    pub fn new() -> Result<Authority> {
        let dir = tempfile::tempdir()?;
        let mut params = CertificateParams::new(Vec::new())?;
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
        fs::write(dir.path().join("ca.crt"), issuer.pem())?;
        Ok(Authority { dir, issuer })
    }

    /// Returns the path of a file in the authority's directory.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Issues a certificate for `hosts`. Writes the certificate to `NAME.crt` and its private key to `NAME.key`.
    pub fn sign(&self, name: &str, hosts: &[&str]) -> Result<KeyPair> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new(hosts.iter().map(ToString::to_string).collect::<Vec<_>>())?;
        params.distinguished_name.push(DnType::CommonName, name);
        params
            .subject_alt_names
            .push(SanType::URI(format!("spiffe://test/{name}").try_into()?));
        let certificate = params.signed_by(&key, &self.issuer)?;
        fs::write(self.path(&format!("{name}.crt")), certificate.pem())?;
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem())?;
        Ok(key)
    }
}
