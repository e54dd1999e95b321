//! Bus authentication. A peer must present a certificate from the cluster's CA or prove that it knows the shared
//! secret.
//!
//! With a secret, each stream starts with a challenge from the receiver. The sender responds with the challenge's
//! HMAC-SHA256, keyed with the secret. A response is valid only once, and only on the node that issued the challenge.
//! It expires after a few seconds on that node's clock.
//!
//! This keeps out peers that lack the secret, even if they can eavesdrop. Use TLS if an attacker can modify packets or
//! take over a node's address.
//!
//! Must not know: the content of messages.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, Mac};
use parking_lot::Mutex;
use sha2::Sha256;
use tokio_rustls::rustls::{ClientConfig, ServerConfig};
use tonic::metadata::MetadataMap;

/// Provides the TLS settings of the cluster bus. The bus fetches the settings again for each new connection, so
/// certificates can change at run time.
pub trait BusTls: Send + Sync {
    /// Returns the configurations for inbound and outbound connections. Both must verify the peer's certificate.
    ///
    /// # Errors
    /// Returns an error if no configuration is available. The connection is then closed.
    fn configs(&self) -> io::Result<(Arc<ServerConfig>, Arc<ClientConfig>)>;

    /// Describes a failed handshake for the log.
    fn explain(&self, error: &io::Error) -> String;
}

/// The authentication required on the bus.
#[derive(Clone)]
pub enum Security {
    /// No authentication: any host that can reach the interface is accepted.
    Open,
    /// Peers must know the shared secret.
    Secret(Vec<u8>),
    /// Peers must present a certificate from the CA, and must also know the secret if one is set.
    Mutual(Arc<dyn BusTls>, Option<Vec<u8>>),
}

impl Security {
    /// Returns `true` if the bus requires no authentication.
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

    pub(super) fn tls(&self) -> Option<Arc<dyn BusTls>> {
        match self {
            Security::Open | Security::Secret(_) => None,
            Security::Mutual(tls, _) => Some(Arc::clone(tls)),
        }
    }
}

/// TLS handshake timeout. Without it, a stalled handshake would hold a connection forever or block the messages to a
/// peer.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
const PROOF_HEADER: &str = "holdfast-proof";
/// Time allowed for answering a challenge, in seconds.
const CHALLENGE_TIMEOUT_SECS: u64 = 10;

/// Authenticates peers. It issues challenges and verifies the responses.
pub(super) struct Guard {
    security: Security,
    /// Private key for signing challenges. The guard recognizes its own challenges by their signature, so it does not
    /// have to store anything for unauthenticated peers.
    key: [u8; 32],
    /// Challenges that have been answered correctly, ordered by issue time.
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

    /// Creates a challenge for a peer to answer. `now` is monotonic time in seconds.
    pub(super) fn challenge(&self, now: u64) -> String {
        let text = format!("{now}.{:032x}", rand::random::<u128>());
        format!("{text}.{}", sign(&self.key, &text))
    }

    /// Returns `true` if a stream with this metadata is authorized.
    pub(super) fn admits(&self, metadata: &MetadataMap, now: u64) -> bool {
        let Some(secret) = self.security.secret() else {
            return true;
        };
        let proof = metadata.get(PROOF_HEADER).and_then(|value| value.to_str().ok());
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
        let Some(time) = time.filter(|time| now.saturating_sub(*time) <= CHALLENGE_TIMEOUT_SECS) else {
            return false;
        };
        let mut used = self.used.lock();
        *used = used.split_off(&(now.saturating_sub(CHALLENGE_TIMEOUT_SECS), String::new()));
        used.insert((time, text.to_owned()))
    }
}

/// Computes the response to a peer's challenge and stores it in the metadata of an outbound stream.
pub(super) fn answer(security: &Security, metadata: &mut MetadataMap, challenge: &str) {
    let Some(secret) = security.secret() else { return };
    if let Ok(value) = format!("{challenge}.{}", sign(secret, challenge)).parse() {
        metadata.insert(PROOF_HEADER, value);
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
    fn proof_is_single_use_and_bound_to_time_node_and_secret() {
        let security = Security::Secret(b"s3cret".to_vec());
        let (guard, other) = (Guard::new(security.clone()), Guard::new(security));
        let proof = answered("s3cret", &guard.challenge(1000));
        assert!(!guard.admits(&MetadataMap::new(), 1000), "no proof");
        assert!(
            !other.admits(&proof, 1000),
            "another node, or a later incarnation of this one"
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
