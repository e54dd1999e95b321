//! The indexes, aliases and dictionaries at one moment.
//!
//! Must not know: commands, threads, how changes are published.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use crate::entries::CatalogEntryKind::{Alias, Dictionary};
use crate::entries::{CatalogEntries, DictionaryTerms, decode_dictionary};
use crate::live::LiveIndex;
use crate::prefixes::PrefixTable;

/// The indexes, aliases and dictionaries at one moment. A change creates a new catalog.
#[derive(Debug, Default)]
pub struct SearchCatalog {
    entries: CatalogEntries,
    indexes: BTreeMap<Vec<u8>, Arc<LiveIndex>>,
    dictionaries: BTreeMap<Vec<u8>, Arc<DictionaryTerms>>,
    by_prefix: PrefixTable<Arc<LiveIndex>>,
    /// True if a transaction or script has published this catalog, and may still be running. It holds all stripes.
    pub(crate) is_provisional: AtomicBool,
}

impl SearchCatalog {
    /// Returns the serialized form.
    pub fn entries(&self) -> &CatalogEntries {
        &self.entries
    }

    /// Finds an index by its name or by an alias.
    pub fn index(&self, name: &[u8]) -> Option<&Arc<LiveIndex>> {
        self.index_named(name)
            .or_else(|| self.index_named(self.entries.get(&Alias.entry_name(name))?))
    }

    /// Returns the indexes in the order of their names.
    pub fn indexes(&self) -> impl ExactSizeIterator<Item = &Arc<LiveIndex>> {
        self.indexes.values()
    }

    /// Returns the terms of a dictionary.
    pub fn dictionary(&self, name: &[u8]) -> Option<&DictionaryTerms> {
        self.dictionaries.get(name).map(|terms| &**terms)
    }

    /// Creates the next version of the catalog. `indexes` must be the indexes that `entries` describes.
    pub(crate) fn successor(
        &self,
        entries: CatalogEntries,
        indexes: BTreeMap<Vec<u8>, Arc<LiveIndex>>,
        is_provisional: bool,
    ) -> Self {
        let dictionaries = Dictionary
            .entries(&entries)
            .filter_map(|(name, value)| Some((name.to_vec(), self.reuse_or_decode(name, value)?)))
            .collect();
        let prefixes = indexes
            .values()
            .map(|index| (Arc::clone(index), &*index.definition.prefixes));
        Self {
            by_prefix: PrefixTable::new(prefixes),
            entries,
            indexes,
            dictionaries,
            is_provisional: is_provisional.into(),
        }
    }

    /// Returns `true` if `name` has meant the same version of the same index in all catalogs since `earlier`. It compares
    /// addresses, so it also notices a change that was undone.
    pub(crate) fn has_kept_index(&self, earlier: &Self, name: &[u8]) -> bool {
        let addresses = |catalog: &Self| {
            let alias = catalog.entries.get(&Alias.entry_name(name));
            (
                catalog.index(name).map(Arc::as_ptr),
                alias.map(|target| target.as_ptr()),
            )
        };
        std::ptr::eq(self, earlier) || addresses(self) == addresses(earlier)
    }

    /// Finds an index by its name, ignoring aliases.
    pub(crate) fn index_named(&self, name: &[u8]) -> Option<&Arc<LiveIndex>> {
        self.indexes.get(name)
    }

    /// Returns the indexes whose prefixes match a key.
    pub(crate) fn indexes_for(&self, key: &[u8]) -> impl Iterator<Item = &Arc<LiveIndex>> {
        self.by_prefix.matching(key)
    }

    /// Returns each alias with the name of its index. Omits an alias that has the name of an index, which can happen
    /// when loaded definitions are merged with existing ones.
    pub(crate) fn aliases(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        Alias
            .entries(&self.entries)
            .map(|(alias, index)| (alias, &**index))
            .filter(|(alias, index)| self.indexes.contains_key(*index) && !self.indexes.contains_key(*alias))
    }

    pub(crate) fn dictionaries(&self) -> impl Iterator<Item = (&[u8], &DictionaryTerms)> {
        self.dictionaries.iter().map(|(name, terms)| (&**name, &**terms))
    }

    fn reuse_or_decode(&self, name: &[u8], value: &Arc<[u8]>) -> Option<Arc<DictionaryTerms>> {
        if self.entries.get(&Dictionary.entry_name(name)) == Some(value) {
            return self.dictionaries.get(name).cloned();
        }
        decode_dictionary(value)
            .inspect_err(|error| tracing::error!("Cannot load dictionary {}: {error}", name.escape_ascii()))
            .ok()
            .map(Arc::new)
    }
}
