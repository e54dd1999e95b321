//! Reads and verifies X.509 version 1 certificates (RFC 5280, section 4.1), which `webpki` rejects.
//!
//! `openssl x509 -req` creates them by default before OpenSSL 3.2. They have no extensions, so only the issuer, the
//! signature and the validity period need to be checked. The issuer must be a trusted CA: no chain is built.
//!
//! Must not know: the configuration, connections.

use std::time::Duration;

use pkcs8::der::asn1::{AnyRef, BitStringRef, GeneralizedTime, UtcTime};
use pkcs8::der::{self, Decode, Encode, Reader, SliceReader, Tag, Tagged};
use rustls::CertificateError;
use rustls::pki_types::{SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, TrustAnchor, UnixTime};
use webpki::RawPublicKeyEntity;

/// The fields of a version 1 certificate. As in `webpki`, the fields `subject`, `issuer` and `algorithm` are stored
/// without their DER headers.
pub(crate) struct V1Certificate<'a> {
    pub subject: &'a [u8],
    pub public_key: SubjectPublicKeyInfoDer<'a>,
    issuer: &'a [u8],
    not_before: Duration,
    not_after: Duration,
    signed_bytes: &'a [u8],
    algorithm: &'a [u8],
    signature: &'a [u8],
}

impl<'a> V1Certificate<'a> {
    /// Returns `None` if the certificate is malformed or has another version.
    pub fn parse(encoded: &'a [u8]) -> Option<Self> {
        Self::decode(encoded).ok()
    }

    fn decode(encoded: &'a [u8]) -> der::Result<Self> {
        let (signed_bytes, algorithm, signature) = AnyRef::from_der(encoded)?.sequence(|parts| {
            der::Result::Ok((
                parts.tlv_bytes()?,
                sequence(parts)?,
                parts.decode::<BitStringRef<'a>>()?,
            ))
        })?;
        // `AnyRef::sequence` rejects trailing fields, so a certificate with extensions is never accepted here.
        AnyRef::from_der(signed_bytes)?.sequence(|fields| {
            // Version 1 starts with the serial number. Later versions start with a version field.
            fields.decode::<AnyRef<'a>>()?.tag().assert_eq(Tag::Integer)?;
            if sequence(fields)? != algorithm {
                return Err(Tag::Sequence.value_error().into());
            }
            let issuer = sequence(fields)?;
            let validity = fields.decode::<AnyRef<'a>>()?;
            let (not_before, not_after) =
                validity.sequence(|times| der::Result::Ok((time(times)?, time(times)?)))?;
            Ok(Self {
                subject: sequence(fields)?,
                public_key: fields.tlv_bytes()?.into(),
                issuer,
                not_before,
                not_after,
                signed_bytes,
                algorithm,
                signature: signature.as_bytes().ok_or(Tag::BitString.value_error())?,
            })
        })
    }

    /// Checks that `now` is within the validity period.
    pub fn check_validity(&self, now: UnixTime) -> Result<(), CertificateError> {
        if now.as_secs() < self.not_before.as_secs() {
            Err(CertificateError::NotValidYet)
        } else if now.as_secs() > self.not_after.as_secs() {
            Err(CertificateError::Expired)
        } else {
            Ok(())
        }
    }

    /// Returns `true` if `authority` signed this certificate with one of `algorithms`. Always returns `false` if the
    /// authority has X.509 name constraints, because this module cannot check such constraints.
    pub fn is_issued_by(
        &self,
        authority: &TrustAnchor<'_>,
        algorithms: &[&dyn SignatureVerificationAlgorithm],
    ) -> bool {
        if authority.subject.as_ref() != self.issuer || authority.name_constraints.is_some() {
            return false;
        }
        let key = AnyRef::new(Tag::Sequence, authority.subject_public_key_info.as_ref())
            .and_then(|key| key.to_der());
        key.map(SubjectPublicKeyInfoDer::from).is_ok_and(|key| {
            algorithms
                .iter()
                .filter(|algorithm| algorithm.signature_alg_id().as_ref() == self.algorithm)
                .any(|algorithm| is_signed(&key, *algorithm, self.signed_bytes, self.signature))
        })
    }
}

/// Returns `true` if `signature` is a valid signature of `message` for the public key.
pub(crate) fn is_signed(
    key: &SubjectPublicKeyInfoDer<'_>,
    algorithm: &dyn SignatureVerificationAlgorithm,
    message: &[u8],
    signature: &[u8],
) -> bool {
    RawPublicKeyEntity::try_from(key)
        .is_ok_and(|key| key.verify_signature(algorithm, message, signature).is_ok())
}

/// Returns the contents of the next element, which must be a sequence.
fn sequence<'a>(reader: &mut SliceReader<'a>) -> der::Result<&'a [u8]> {
    let element = reader.decode::<AnyRef<'a>>()?;
    element.tag().assert_eq(Tag::Sequence)?;
    Ok(element.value())
}

/// Reads a date as the time since the Unix epoch.
fn time(reader: &mut SliceReader<'_>) -> der::Result<Duration> {
    Ok(if Tag::peek(reader)? == Tag::UtcTime {
        reader.decode::<UtcTime>()?.to_unix_duration()
    } else {
        reader.decode::<GeneralizedTime>()?.to_unix_duration()
    })
}
