//! Slots whose keys are left out of keyspace scans. A slot is hidden while it is being imported. The source node still
//! lists the slot's keys, so they would otherwise appear on both nodes.
//!
//! Must not know: why a slot is hidden.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::slot::{SLOTS, key_slot};

const WORDS: usize = SLOTS as usize / 64;

/// A set of hidden slots that any thread can check. While the set is empty, a check costs one atomic load.
#[derive(Debug)]
pub struct Hidden {
    any: AtomicBool,
    words: Box<[AtomicU64; WORDS]>,
}

impl Default for Hidden {
    fn default() -> Self {
        Self {
            any: AtomicBool::new(false),
            words: Box::new([const { AtomicU64::new(0) }; WORDS]),
        }
    }
}

impl Hidden {
    /// Replaces the set with the given slots (each below [`SLOTS`]).
    pub fn set(&self, slots: impl Iterator<Item = u16>) {
        let mut words = [0u64; WORDS];
        for slot in slots.filter(|slot| *slot < SLOTS) {
            words[usize::from(slot) / 64] |= 1 << (slot % 64);
        }
        for (word, new) in self.words.iter().zip(words) {
            word.store(new, Ordering::Relaxed);
        }
        self.any
            .store(words.iter().any(|word| *word != 0), Ordering::Release);
    }

    /// Returns `true` if no slot is hidden.
    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.any.load(Ordering::Acquire)
    }

    /// Returns `true` if the key is in a hidden slot.
    #[inline]
    pub fn has(&self, key: &[u8]) -> bool {
        !self.is_empty() && self.has_slot(key_slot(key))
    }

    #[cold]
    fn has_slot(&self, slot: u16) -> bool {
        let word = self.words[usize::from(slot) / 64].load(Ordering::Relaxed);
        word >> (slot % 64) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_of_the_slots_are_hidden() {
        let hidden = Hidden::default();
        assert!(!hidden.has(b"foo"));
        hidden.set([12182, SLOTS - 1, SLOTS].into_iter());
        assert!(hidden.has(b"foo") && hidden.has(b"{foo}x"));
        assert!(!hidden.has(b"bar"));
        hidden.set([5061].into_iter());
        assert!(hidden.has(b"bar") && !hidden.has(b"foo"));
        hidden.set(std::iter::empty());
        assert!(!hidden.has(b"bar"));
    }
}
