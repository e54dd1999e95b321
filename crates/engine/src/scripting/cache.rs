//! The script cache, keyed by digest. Scripts from SCRIPT LOAD are never evicted. Scripts from EVAL are evicted in LRU
//! order, as in Redis 7.4 and later.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use holdfast_scripting::{HeaderError, ScriptFlags, script_header};
use parking_lot::Mutex;
use sha1::{Digest, Sha1};

use super::{Learned, key_use};

/// A SHA1.
pub type Sha = [u8; 20];

/// Maximum number of scripts cached by EVAL. Scripts loaded with SCRIPT LOAD do not count.
const MAX_EVAL_SCRIPTS: usize = 500;

/// One script.
#[derive(Debug)]
pub struct Script {
    /// Digest of the source.
    pub sha: Sha,
    /// The digest as 40 hex digits.
    pub hex: String,
    /// The source as the client sent it.
    pub source: Box<[u8]>,
    /// The flags from the header line.
    pub flags: ScriptFlags,
    /// Whether the script uses only its declared keys.
    pub learned: Learned,
    used_ms: AtomicI64,
    stays: AtomicBool,
    alive: AtomicBool,
}

impl Script {
    /// Creates a script that is not in the cache yet.
    ///
    /// # Errors
    /// Returns an error if the header line is invalid.
    pub fn new(source: &[u8]) -> Result<Self, HeaderError> {
        Self::with_sha(source, sha_of(source))
    }

    fn with_sha(source: &[u8], sha: Sha) -> Result<Self, HeaderError> {
        let header = script_header(source)?;
        Ok(Self {
            sha,
            hex: hex::encode(sha),
            flags: header.flags,
            source: source.into(),
            learned: key_use::learn(header.body),
            used_ms: AtomicI64::new(0),
            stays: AtomicBool::new(false),
            alive: AtomicBool::new(true),
        })
    }

    /// Returns the code without its header line.
    pub fn body(&self) -> &[u8] {
        script_header(&self.source).map_or(&self.source, |h| h.body)
    }

    /// Returns `false` once the script has been flushed or evicted.
    pub fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Acquire)
    }

    /// Sets the script's last-used time, in ms on the monotonic clock.
    pub fn used(&self, steady_ms: i64) {
        // Write only if the time has changed, because all threads share this cache line.
        if self.used_ms.load(Ordering::Relaxed) != steady_ms {
            self.used_ms.store(steady_ms, Ordering::Relaxed);
        }
    }
}

/// Returns the SHA1 digest of a source.
pub fn sha_of(source: &[u8]) -> Sha {
    Sha1::digest(source).into()
}

/// Parses a digest from 40 hex digits, ignoring case.
pub fn parse_sha(text: &[u8]) -> Option<Sha> {
    let mut sha = Sha::default();
    hex::decode_to_slice(text, &mut sha).ok()?;
    Some(sha)
}

/// The script sources shared by all threads, keyed by digest.
#[derive(Debug, Default)]
pub struct ScriptCache {
    scripts: Mutex<HashMap<Sha, Arc<Script>>>,
}

impl ScriptCache {
    /// Returns the cached script with this digest.
    pub fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.scripts.lock().get(sha).cloned()
    }

    /// Adds a script to the cache unless it is already cached, and returns the cached copy. If `stays` is set, the
    /// script is never evicted.
    pub fn insert(&self, script: Arc<Script>, stays: bool, steady_ms: i64) -> Arc<Script> {
        let mut scripts = self.scripts.lock();
        let script = Arc::clone(scripts.entry(script.sha).or_insert(script));
        script.used(steady_ms);
        if stays {
            script.stays.store(true, Ordering::Relaxed);
        }
        let evals = || scripts.values().filter(|s| !s.stays.load(Ordering::Relaxed));
        // Every insertion checks the limit, so at most one script needs evicting.
        if scripts.len() > MAX_EVAL_SCRIPTS && evals().count() > MAX_EVAL_SCRIPTS {
            let oldest = evals()
                .filter(|s| s.sha != script.sha)
                .min_by_key(|s| s.used_ms.load(Ordering::Relaxed))
                .map(|s| s.sha);
            if let Some(old) = oldest.and_then(|sha| scripts.remove(&sha)) {
                old.alive.store(false, Ordering::Release);
            }
        }
        script
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        for (_, script) in self.scripts.lock().drain() {
            script.alive.store(false, Ordering::Release);
        }
    }

    /// Returns the number of scripts and the total size of their sources in bytes.
    pub fn size(&self) -> (usize, usize) {
        let scripts = self.scripts.lock();
        (scripts.len(), scripts.values().map(|s| s.source.len()).sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(text: &str) -> Arc<Script> {
        Arc::new(Script::new(text.as_bytes()).unwrap())
    }

    #[test]
    fn digests() {
        let one = script("return 1");
        assert_eq!(one.hex, "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(parse_sha(one.hex.to_uppercase().as_bytes()), Some(one.sha));
        for bad in [
            "",
            "abc",
            "+0e1f9fabfc9d4800c877a703b823ac0578ff8db",
            "ä0e1f9fabfc9d4800c877a703b823ac0578ff8d",
        ] {
            assert_eq!(parse_sha(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn eval_scripts_are_evicted_but_loaded_scripts_stay() {
        let cache = ScriptCache::default();
        let loaded = cache.insert(script("return 'loaded'"), true, 0);
        let first = cache.insert(script("return 'first'"), false, 1);
        for i in 0..MAX_EVAL_SCRIPTS as i64 - 1 {
            cache.insert(script(&format!("return {i}")), false, 2 + i);
        }
        assert!(first.is_alive());
        first.used(1 << 40);
        let second = cache.get(&sha_of(b"return 0")).unwrap();
        cache.insert(script("return 'one more'"), false, 1 << 20);
        assert!(first.is_alive() && loaded.is_alive() && !second.is_alive());
        assert_eq!(cache.size().0, MAX_EVAL_SCRIPTS + 1);
        cache.flush();
        assert!(!first.is_alive() && !loaded.is_alive());
        assert_eq!(cache.size(), (0, 0));
    }
}
