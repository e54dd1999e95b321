//! Inserts keys loaded from a file or from another server, without notifications, logging or expiry.
//!
//! Must not know: files, formats.

use super::{Data, discard_entry};
use crate::encoding::entry::{Entry, MAX_INLINE_BYTES};
use crate::value::Value;

/// A value to load.
#[derive(Debug)]
pub enum NewValue<'a> {
    /// A non-integer string. Its length is at most [`MAX_INLINE_BYTES`].
    Text(&'a [u8]),
    /// An owned value of any type.
    Value(Value),
}

impl Data<'_, '_> {
    /// Inserts a key into the selected database. `access` is the key's LRU/LFU clock value, if known. Returns `false`
    /// if the key already exists and `replace` is not set. An expired key counts as existing.
    pub fn load(
        &mut self,
        key: &[u8],
        value: NewValue<'_>,
        expire_at_ms: Option<i64>,
        access: Option<u32>,
        replace: bool,
    ) -> bool {
        let db = self.db;
        if let Some((s, pos)) = self.locate(db, key) {
            if !replace {
                return false;
            }
            let old = self.remove_at(db, s, pos, key);
            discard_entry(self.effects, old);
        }
        let mut entry = match value {
            NewValue::Text(text) => {
                debug_assert!(text.len() <= MAX_INLINE_BYTES);
                Entry::new_str(key, text, expire_at_ms, false)
            }
            NewValue::Value(value) => Entry::new(key, value, expire_at_ms),
        };
        entry.set_access(access.unwrap_or_else(|| self.access.fresh(self.now_ms)));
        let (s, _) = self.insert_as_is(db, key, entry);
        if self.locked.stripe(s).is_awaited(db, key) {
            self.effects.ready.push((db, key.into()));
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::SmallRng;

    use super::*;
    use crate::effects::Effects;
    use crate::keyspace::{Keyspace, StripeSet};

    #[test]
    fn loading_inserts_keys_without_notifications() {
        let (keyspace, mut effects) = (Keyspace::new(2, 8), Effects::default());
        effects.event_mask = u16::MAX;
        let (mut locked, mut rng) = (keyspace.lock(&StripeSet::All), SmallRng::seed_from_u64(1));
        let mut d = Data::new(&mut locked, 1, 1_000, &mut effects, &mut rng);
        assert!(d.load(b"k", NewValue::Text(b"old"), Some(5_000), Some(77), false));
        assert!(!d.load(b"k", NewValue::Text(b"new"), None, None, false));
        assert_eq!(d.expire_at_ms(b"k"), Some(Some(5_000)));
        assert_eq!(d.peek_entry(b"k").map(Entry::access), Some(77));
        assert!(d.load(b"k", NewValue::Value(Value::Int(3)), None, None, true));
        assert_eq!(d.expire_at_ms(b"k"), Some(None));
        assert!(d.effects.is_clean() && d.effects.events.is_empty());
        assert!(!d.exists_in(0, b"k"));
    }
}
