//! Finds the keys whose values have a tag, such as the time series with one label (ADR 0078). Each stripe has one index
//! per database, so the stripe's lock protects it.
//!
//! Must not know: what a tag stands for.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::encoding::entry::Entry;
use crate::value::ValueRef;

/// The pairs of a tag and a key. See [`crate::types::extension::ExtensionValue::tags`].
#[derive(Debug, Default)]
pub struct TagIndex(Option<Box<TaggedKeys>>);

type TaggedKeys = BTreeSet<(u64, Option<Arc<[u8]>>)>;

impl TagIndex {
    /// Returns the keys that have `tag`. They may have expired.
    pub fn keys(&self, tag: u64) -> impl Iterator<Item = &[u8]> {
        let pairs = self.0.iter().flat_map(move |pairs| pairs.range((tag, None)..));
        pairs.map_while(move |(found, key)| key.as_deref().filter(|_| *found == tag))
    }

    /// Returns the number of pairs.
    pub(crate) fn pairs(&self) -> usize {
        self.0.as_ref().map_or(0, |pairs| pairs.len())
    }

    #[inline(never)]
    pub(crate) fn add(&mut self, entry: &Entry) {
        for pair in pairs_of(entry) {
            self.0.get_or_insert_default().insert(pair);
        }
    }

    #[inline(never)]
    pub(crate) fn remove(&mut self, entry: &Entry) {
        let Some(pairs) = &mut self.0 else { return };
        for pair in pairs_of(entry) {
            pairs.remove(&pair);
        }
        self.0.take_if(|pairs| pairs.is_empty());
    }
}

fn pairs_of(entry: &Entry) -> impl Iterator<Item = (u64, Option<Arc<[u8]>>)> {
    let tags = if let ValueRef::Extension(value) = entry.value() {
        value.tags()
    } else {
        Vec::new()
    };
    let key = (!tags.is_empty()).then(|| Arc::from(entry.key()));
    tags.into_iter().map(move |tag| (tag, key.clone()))
}
