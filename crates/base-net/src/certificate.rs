//! Reads user names from a client certificate (`tls-auth-clients-user`).
//!
//! Must not know: which users exist.

use holdfast_config::TlsUserField;
use pkcs8::der::asn1::{AnyRef, ObjectIdentifier};
use pkcs8::der::{self, Reader, SliceReader};
use rustls::ServerConnection;
use webpki::EndEntityCert;

use crate::x509_v1::V1Certificate;

/// The attribute type of a common name (RFC 5280, appendix A.1).
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// Returns the user names from the given field of the client's certificate. Call this only after the handshake, which
/// verifies the certificate.
pub fn user_names(connection: &ServerConnection, field: TlsUserField) -> Vec<Vec<u8>> {
    let leaf = connection.peer_certificates().and_then(<[_]>::first);
    if field == TlsUserField::CommonName
        && let Some(certificate) = leaf.and_then(|leaf| V1Certificate::parse(leaf))
    {
        return Vec::from_iter(common_name(certificate.subject).ok().flatten());
    }
    let Some(Ok(certificate)) = leaf.map(EndEntityCert::try_from) else {
        return Vec::new();
    };
    match field {
        TlsUserField::Off => Vec::new(),
        TlsUserField::CommonName => Vec::from_iter(common_name(certificate.subject()).ok().flatten()),
        TlsUserField::Uri => certificate.valid_uri_names().map(Vec::from).collect(),
    }
}

/// Returns the first common name (CN) in a certificate's subject. The subject is encoded as a sequence of attribute
/// sets. Each attribute is a (type, value) pair.
fn common_name(subject: &[u8]) -> der::Result<Option<Vec<u8>>> {
    let mut sets = SliceReader::new(subject)?;
    while !sets.is_finished() {
        let mut pairs = contents(&mut sets)?;
        while !pairs.is_finished() {
            let mut pair = contents(&mut pairs)?;
            if pair.decode::<ObjectIdentifier>()? == COMMON_NAME {
                return Ok(Some(pair.decode::<AnyRef<'_>>()?.value().to_vec()));
            }
        }
    }
    Ok(None)
}

/// Returns a reader for the contents of the next DER element.
fn contents<'a>(reader: &mut SliceReader<'a>) -> der::Result<SliceReader<'a>> {
    SliceReader::new(reader.decode::<AnyRef<'a>>()?.value())
}
