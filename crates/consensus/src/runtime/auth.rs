//! Who may speak on the bus: whoever shows a certificate of the cluster's authority, or knows its secret. Must not know:
//! what is said.
//!
//! With a secret, each stream begins with a proof: the receiver gives a challenge, which the sender answers by the challenge's
//! HMAC-SHA256 under the secret. An answer is good once, at that node, for some seconds of its own clock. It keeps strangers
//! out, also those who read what others say; against somebody who can change packets on the way, or takes a node's address,
//! use TLS.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use tokio_rustls::rustls::ClientConfig;
use tonic::metadata::MetadataMap;
use tonic::transport::{Certificate, Identity, ServerTlsConfig};

use super::StartError;
use super::connect::Connector;

/// Certificates of the bus; text is PEM.
#[derive(Clone)]
pub struct Tls {
    /// The authority that signed all nodes' certificates.
    pub authority: Vec<u8>,
    /// This node's certificate.
    pub certificate: Vec<u8>,
    /// Its key.
    pub key: Vec<u8>,
    /// How it connects to the others, and whom it trusts then.
    pub client: Arc<ClientConfig>,
}

/// Who may speak on the bus.
#[derive(Clone)]
pub enum Security {
    /// Anybody who reaches the interface.
    Open,
    /// Who knows the secret.
    Secret(Vec<u8>),
    /// Who has a certificate of the authority; and who does not know the secret, if there is one, may not either.
    Mutual(Tls, Option<Vec<u8>>),
}

impl Security {
    /// Whether anybody may speak.
    pub fn is_open(&self) -> bool {
        matches!(self, Security::Open)
    }

    pub(super) fn secret(&self) -> Option<&[u8]> {
        match self {
            Security::Open => None,
            Security::Secret(secret) => Some(secret),
            Security::Mutual(_, secret) => secret.as_deref(),
        }
    }

    pub(super) fn tls(&self) -> Result<Option<(ServerTlsConfig, Connector)>, StartError> {
        let Security::Mutual(tls, _) = self else {
            return Ok(None);
        };
        for (what, pem) in [
            ("authority", &tls.authority),
            ("certificate", &tls.certificate),
            ("key", &tls.key),
        ] {
            // Other text may stand before it.
            let begin = b"-----BEGIN";
            if !pem.windows(begin.len()).any(|part| part == begin) {
                return Err(StartError::Tls(format!("the {what} is no PEM text")));
            }
        }
        let identity = Identity::from_pem(&tls.certificate, &tls.key);
        let authority = Certificate::from_pem(&tls.authority);
        let server = ServerTlsConfig::new()
            .identity(identity)
            .client_ca_root(authority)
            .timeout(HANDSHAKE);
        Ok(Some((server, Connector::new(&tls.client))))
    }
}

/// How long a handshake of TLS may take: who says nothing more would hold a connection for ever, or a peer's messages back.
pub(super) const HANDSHAKE: Duration = Duration::from_secs(2);
const PROOF: &str = "holdfast-proof";
/// Seconds within which a challenge is to be answered.
const PATIENCE: u64 = 10;

/// Checks the proofs of peers.
pub(super) struct Guard {
    security: Security,
    /// Nobody else has it. It tells which challenges are this guard's, so that strangers cannot make it remember any.
    key: [u8; 32],
    /// Challenges that were answered well, by their time.
    used: Mutex<BTreeSet<(u64, String)>>,
}

impl Guard {
    pub(super) fn new(security: Security) -> Self {
        Self {
            security,
            key: rand::random(),
            used: Mutex::default(),
        }
    }

    /// What a peer has to answer; `now` in seconds of a clock that never goes back.
    pub(super) fn challenge(&self, now: u64) -> String {
        let text = format!("{now}.{:032x}", rand::random::<u128>());
        format!("{text}.{}", sign(&self.key, &text))
    }

    /// Whether a stream that begins with this may go on.
    pub(super) fn admits(&self, metadata: &MetadataMap, now: u64) -> bool {
        let Some(secret) = self.security.secret() else {
            return true;
        };
        let proof = metadata.get(PROOF).and_then(|value| value.to_str().ok());
        let Some((challenge, answer)) = proof.and_then(|proof| proof.rsplit_once('.')) else {
            return false;
        };
        let Some((text, code)) = challenge.rsplit_once('.') else {
            return false;
        };
        if !is_signed(&self.key, text, code) || !is_signed(secret, challenge, answer) {
            return false;
        }
        let time = text
            .split_once('.')
            .and_then(|(time, _)| time.parse::<u64>().ok());
        let Some(time) = time.filter(|time| now.saturating_sub(*time) <= PATIENCE) else {
            return false;
        };
        let mut used = self.used.lock();
        *used = used.split_off(&(now.saturating_sub(PATIENCE), String::new()));
        used.insert((time, text.to_owned()))
    }
}

/// Answers the challenge of the node that a stream is to go to.
pub(super) fn answer(security: &Security, metadata: &mut MetadataMap, challenge: &str) {
    let Some(secret) = security.secret() else { return };
    if let Ok(value) = format!("{challenge}.{}", sign(secret, challenge)).parse() {
        metadata.insert(PROOF, value);
    }
}

fn keyed(key: &[u8], text: &str) -> Hmac<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length");
    mac.update(text.as_bytes());
    mac
}

fn sign(key: &[u8], text: &str) -> String {
    hex::encode(keyed(key, text).finalize().into_bytes())
}

fn is_signed(key: &[u8], text: &str, code: &str) -> bool {
    hex::decode(code).is_ok_and(|code| keyed(key, text).verify_slice(&code).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(secret: &str, challenge: &str) -> MetadataMap {
        let mut proof = MetadataMap::new();
        answer(
            &Security::Secret(secret.as_bytes().to_vec()),
            &mut proof,
            challenge,
        );
        proof
    }

    #[test]
    fn a_proof_is_good_once_in_time_at_one_node_and_for_one_secret() {
        let security = Security::Secret(b"s3cret".to_vec());
        let (guard, other) = (Guard::new(security.clone()), Guard::new(security));
        let proof = answered("s3cret", &guard.challenge(1000));
        assert!(!guard.admits(&MetadataMap::new(), 1000), "no proof");
        assert!(
            !other.admits(&proof, 1000),
            "another node, or a later life of this one"
        );
        assert!(!guard.admits(&proof, 1011), "too late");
        assert!(guard.admits(&proof, 1010));
        assert!(!guard.admits(&proof, 1010), "used before");
        assert!(!guard.admits(&answered("other", &guard.challenge(1000)), 1000));
        for garbage in ["", ".", "1000.7", "1000.7.zz", "1000.7.00"] {
            assert!(!guard.admits(&answered("s3cret", garbage), 1000), "{garbage}");
        }
        assert!(Guard::new(Security::Open).admits(&MetadataMap::new(), 1000));
    }
}
