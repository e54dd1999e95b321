//! The script cache, keyed by digest. Scripts from SCRIPT LOAD are never evicted. Scripts from EVAL are evicted in LRU
//! order, as in Redis 7.4 and later. The sources have a memory budget, and do not count toward `maxmemory`.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use holdfast_scripting::{HeaderError, ScriptFlags, script_header};
use parking_lot::Mutex;
use sha1::{Digest, Sha1};

use super::{Learned, key_use};
use crate::memory::size_class;

/// A SHA1.
pub type Sha = [u8; 20];

/// Maximum number of scripts cached by EVAL. Scripts loaded with SCRIPT LOAD do not count.
const MAX_EVAL_SCRIPTS: usize = 500;

/// Approximate memory of a cached script without its source, in bytes.
const SCRIPT_OVERHEAD_BYTES: usize = 256;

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
            alive: AtomicBool::new(true),
        })
    }

    fn memory(&self) -> usize {
        size_class(self.source.len()) + SCRIPT_OVERHEAD_BYTES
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
    state: Mutex<CachedScripts>,
}

#[derive(Debug, Default)]
struct CachedScripts {
    scripts: HashMap<Sha, Arc<Script>>,
    /// The scripts that may be evicted.
    evictable: Vec<Arc<Script>>,
    /// The memory of the other scripts, in bytes.
    loaded_bytes: usize,

    /// Number of scripts evicted since the statistics were reset.
    evicted: u64,
}

impl ScriptCache {
    /// Returns the cached script with this digest.
    pub fn get(&self, sha: &Sha) -> Option<Arc<Script>> {
        self.state.lock().scripts.get(sha).cloned()
    }

    /// Adds a script to the cache unless it is already cached, and returns the cached copy. If `stays` is set, the
    /// script is never evicted. Other scripts are evicted until the cache fits into `budget` bytes.
    ///
    /// Returns `None` if the scripts that stay would exceed the budget.
    pub fn insert(
        &self,
        script: Arc<Script>,
        stays: bool,
        steady_ms: i64,
        budget: usize,
    ) -> Option<Arc<Script>> {
        let state = &mut *self.state.lock();
        let cached = state.scripts.get(&script.sha).cloned();
        let is_new = cached.is_none();
        let script = cached.unwrap_or(script);
        script.used(steady_ms);
        let place = state.evictable.iter().position(|s| s.sha == script.sha);
        if stays && (is_new || place.is_some()) {
            if state.loaded_bytes + script.memory() > budget {
                return None;
            }
            state.loaded_bytes += script.memory();
            if let Some(place) = place {
                state.evictable.swap_remove(place);
            }
        } else if is_new {
            state.evictable.push(Arc::clone(&script));
        }
        state.scripts.insert(script.sha, Arc::clone(&script));
        state.evict(budget, &script.sha);
        Some(script)
    }

    /// Removes all scripts.
    pub fn flush(&self) {
        let mut current = self.state.lock();
        let state = std::mem::take(&mut *current);
        current.evicted = state.evicted;
        drop(current);
        for script in state.scripts.values() {
            script.alive.store(false, Ordering::Release);
        }
    }

    /// Returns the number of scripts evicted since the statistics were reset.
    pub fn evicted(&self) -> u64 {
        self.state.lock().evicted
    }

    /// Resets the statistics (CONFIG RESETSTAT).
    pub fn reset_stats(&self) {
        self.state.lock().evicted = 0;
    }

    /// Returns the number of scripts and the total size of their sources in bytes.
    pub fn size(&self) -> (usize, usize) {
        let scripts = &self.state.lock().scripts;
        (scripts.len(), scripts.values().map(|s| s.source.len()).sum())
    }
}

impl CachedScripts {
    /// Evicts the least recently used scripts other than `kept` until the limits hold.
    fn evict(&mut self, budget: usize, kept: &Sha) {
        let mut bytes = self.loaded_bytes + self.evictable.iter().map(|s| s.memory()).sum::<usize>();
        while bytes > budget || self.evictable.len() > MAX_EVAL_SCRIPTS {
            let others = self.evictable.iter().enumerate().filter(|(_, s)| s.sha != *kept);
            let Some((oldest, _)) = others.min_by_key(|(_, s)| s.used_ms.load(Ordering::Relaxed)) else {
                break;
            };
            let old = self.evictable.swap_remove(oldest);
            old.alive.store(false, Ordering::Release);
            self.scripts.remove(&old.sha);
            self.evicted += 1;
            bytes -= old.memory();
        }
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
        let loaded = cache
            .insert(script("return 'loaded'"), true, 0, usize::MAX)
            .unwrap();
        let first = cache
            .insert(script("return 'first'"), false, 1, usize::MAX)
            .unwrap();
        for i in 0..MAX_EVAL_SCRIPTS as i64 - 1 {
            cache
                .insert(script(&format!("return {i}")), false, 2 + i, usize::MAX)
                .unwrap();
        }
        assert!(first.is_alive());
        first.used(1 << 40);
        let second = cache.get(&sha_of(b"return 0")).unwrap();
        cache
            .insert(script("return 'one more'"), false, 1 << 20, usize::MAX)
            .unwrap();
        assert!(first.is_alive() && loaded.is_alive() && !second.is_alive());
        assert_eq!(cache.size().0, MAX_EVAL_SCRIPTS + 1);
        cache.flush();
        assert!(!first.is_alive() && !loaded.is_alive());
        assert_eq!((cache.size(), cache.evicted()), ((0, 0), 1));
    }

    #[test]
    fn loaded_scripts_displace_others_and_cannot_exceed_the_budget() {
        let cache = ScriptCache::default();
        let add = |i: usize, stays| cache.insert(script(&format!("{i:>4000}")), stays, 0, 10_000);
        let (first, second) = (add(1, false).unwrap(), add(2, false).unwrap());
        assert!(add(1, true).is_some() && add(3, true).is_some());
        assert!(first.is_alive() && !second.is_alive());
        assert!(add(4, true).is_none() && add(3, true).is_some());
        assert!(add(4, false).is_some() && add(5, false).is_some());
        assert_eq!(cache.size().0, 3, "EVAL still works");
    }
}
