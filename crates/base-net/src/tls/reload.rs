//! Detects changes to the certificate and key files (`tls-auto-reload-interval`).

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::time::Instant;

use holdfast_config::Config;

use super::ca_files;

/// The state of the files at the last successful load.
#[derive(Debug, Default)]
pub(super) struct TlsFiles {
    pub fingerprint: u64,
    checked_at: Option<Instant>,
}

impl TlsFiles {
    /// Returns `true` if the TLS files have changed. Reads the files at most once per `tls-auto-reload-interval`, and
    /// returns `false` in between.
    pub fn need_reload(&mut self, config: &Config) -> bool {
        let interval = config.tls_auto_reload_interval();
        if interval.is_zero() || self.checked_at.is_some_and(|at| at.elapsed() < interval) {
            return false;
        }
        self.checked_at = Some(Instant::now());
        fingerprint(config) != self.fingerprint
    }
}

/// Hashes the contents of all TLS files. Modification times are unreliable, because `cp -p` preserves them.
pub(super) fn fingerprint(config: &Config) -> u64 {
    let own = [
        config.tls_cert_file(),
        config.tls_key_file(),
        config.tls_client_cert_file(),
        config.tls_client_key_file(),
    ];
    let mut paths = ca_files(config).unwrap_or_default();
    paths.sort();
    paths.extend(own.map(PathBuf::from));
    let mut hasher = DefaultHasher::new();
    for path in paths.iter().filter(|path| path.is_file()) {
        fs::read(path).ok().hash(&mut hasher);
    }
    hasher.finish()
}
