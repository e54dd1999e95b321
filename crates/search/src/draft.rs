//! Computes the effect of commands on the catalog's entries, without changing anything.
//!
//! Must not know: live indexes, sessions, where the entries are stored.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use holdfast_search_query::definition::DefinitionError;
use holdfast_search_query::schema::IndexDefinition;
use holdfast_search_query::synonyms::Synonyms;

use crate::change::{CatalogChange, CatalogOperation};
use crate::entries::CatalogEntryKind::{Alias, Dictionary, Index};
use crate::entries::{
    CatalogEntries, CatalogError, DictionaryTerms, IndexRecord, MAX_CATALOG_BYTES, MAX_ENTRIES,
    MAX_ENTRY_BYTES, MAX_SYNONYM_GROUP_ID_BYTES, decode_dictionary, encode,
};
use crate::reader::DocumentReader;

/// The name of an entry with its new value. A removed entry has no value.
pub type EntryEdit = (Vec<u8>, Option<Arc<[u8]>>);

/// The effect of a command.
#[derive(Debug)]
pub struct ChangeOutcome {
    /// All entries after the command.
    pub entries: CatalogEntries,
    /// The number of terms that FT.DICTADD or FT.DICTDEL replies with. Other commands reply OK.
    pub count: Option<usize>,
}

/// A working copy of the catalog. Each entry is decoded and encoded at most once, however many commands change it.
#[derive(Debug, Default)]
pub(crate) struct CatalogDraft {
    /// The encoded entries. An entry that is also in `indexes` or `dictionaries` is stale here until `finish`.
    entries: CatalogEntries,
    indexes: BTreeMap<Vec<u8>, IndexRecord>,
    dictionaries: BTreeMap<Vec<u8>, DictionaryTerms>,
}

impl CatalogChange {
    /// Computes the effect of this command on `entries`. The result depends only on the command and `entries`.
    ///
    /// # Errors
    /// Returns the command's error reply.
    pub fn apply(&self, entries: &CatalogEntries) -> Result<ChangeOutcome, CatalogError> {
        let mut draft = CatalogDraft {
            entries: entries.clone(),
            ..CatalogDraft::default()
        };
        let count = draft.apply(self)?;
        let changed = draft.finish();
        check_limits(entries, &changed)?;
        Ok(ChangeOutcome {
            entries: changed,
            count,
        })
    }
}

impl ChangeOutcome {
    /// Returns the entries that differ from `before`.
    pub fn edits(&self, before: &CatalogEntries) -> Vec<EntryEdit> {
        let removed = before.keys().filter(|name| !self.entries.contains_key(*name));
        let changed = self
            .entries
            .iter()
            .filter(|(name, value)| before.get(*name) != Some(value));
        removed
            .map(|name| (name.clone(), None))
            .chain(changed.map(|(name, value)| (name.clone(), Some(Arc::clone(value)))))
            .collect()
    }
}

impl CatalogDraft {
    /// Applies a command, and returns [`ChangeOutcome::count`].
    pub(crate) fn apply(&mut self, change: &CatalogChange) -> Result<Option<usize>, CatalogError> {
        match self.perform(&change.operation) {
            Err(error) if change.is_conditional && is_already_done(&error) => Ok(None),
            result => result,
        }
    }

    pub(crate) fn finish(mut self) -> CatalogEntries {
        for (name, record) in self.indexes {
            self.entries.insert(name, record.encode());
        }
        for (name, terms) in self.dictionaries {
            match terms.is_empty() {
                true => self.entries.remove(&name),
                false => self.entries.insert(name, encode(&terms)),
            };
        }
        self.entries
    }

    fn perform(&mut self, operation: &CatalogOperation) -> Result<Option<usize>, CatalogError> {
        match operation {
            CatalogOperation::Create { definition, id } => self.create(definition, *id)?,
            CatalogOperation::Alter { index, arguments } => self.alter(index, arguments)?,
            CatalogOperation::Drop { index, .. } => self.drop_index(index)?,
            CatalogOperation::SetAlias {
                alias,
                index,
                replaces,
            } => self.set_alias(alias, index, *replaces)?,
            CatalogOperation::DeleteAlias { alias } => {
                self.entries
                    .remove(&Alias.entry_name(alias))
                    .ok_or(CatalogError::UnknownAlias)?;
            }
            CatalogOperation::AddSynonyms { index, group, terms } => {
                if group.len() > MAX_SYNONYM_GROUP_ID_BYTES {
                    return Err(CatalogError::SynonymGroupIdTooLong);
                }
                self.index(index)?.synonyms.update(group, &slices(terms));
            }
            CatalogOperation::AddTerms { dictionary, terms } => {
                let known = self.dictionary(dictionary)?;
                return Ok(Some(
                    terms.iter().filter(|term| known.insert(term.to_vec())).count(),
                ));
            }
            CatalogOperation::DeleteTerms { dictionary, terms } => {
                let known = self.dictionary(dictionary)?;
                return Ok(Some(terms.iter().filter(|term| known.remove(*term)).count()));
            }
        }
        Ok(None)
    }

    fn create(&mut self, definition: &IndexDefinition, id: u64) -> Result<(), CatalogError> {
        let name = definition.name.as_bytes();
        if self.has_index(name) {
            return Err(CatalogError::IndexExists);
        }
        DocumentReader::new(definition)?;
        let record = IndexRecord {
            id,
            scanned_fields: definition.fields.len(),
            definition: definition.clone(),
            synonyms: Synonyms::default(),
        };
        self.indexes.insert(Index.entry_name(name), record);
        // Remove any alias with this name: the index would shadow it, and a snapshot cannot store a shadowed alias.
        self.entries.remove(&Alias.entry_name(name));
        Ok(())
    }

    fn alter(&mut self, index: &[u8], arguments: &[Vec<u8>]) -> Result<(), CatalogError> {
        let record = self.index(index)?;
        let alteration = record.definition.alter(&slices(arguments))?;
        DocumentReader::new(&alteration.definition)?;
        record.definition = alteration.definition;
        if !alteration.skip_initial_scan {
            record.scanned_fields = record.definition.fields.len();
        }
        Ok(())
    }

    fn drop_index(&mut self, index: &[u8]) -> Result<(), CatalogError> {
        let name = self.resolve(index).ok_or(CatalogError::NothingToDrop)?;
        self.entries.remove(&Index.entry_name(&name));
        self.indexes.remove(&Index.entry_name(&name));
        let aliases: Vec<_> = Alias
            .entries(&self.entries)
            .filter(|(_, target)| ***target == *name)
            .map(|(alias, _)| Alias.entry_name(alias))
            .collect();
        for alias in aliases {
            self.entries.remove(&alias);
        }
        Ok(())
    }

    fn set_alias(&mut self, alias: &[u8], index: &[u8], replaces: bool) -> Result<(), CatalogError> {
        if !self.has_index(index) {
            return Err(CatalogError::UnknownIndex);
        }
        if self.has_index(alias) {
            return Err(CatalogError::AliasNamesIndex);
        }
        if !replaces && self.entries.contains_key(&Alias.entry_name(alias)) {
            return Err(CatalogError::AliasExists);
        }
        self.entries.insert(Alias.entry_name(alias), index.into());
        Ok(())
    }

    fn has_index(&self, name: &[u8]) -> bool {
        let name = Index.entry_name(name);
        self.entries.contains_key(&name) || self.indexes.contains_key(&name)
    }

    /// Returns the name of the index that a name or an alias refers to.
    fn resolve(&self, name: &[u8]) -> Option<Vec<u8>> {
        match self.has_index(name) {
            true => Some(name.to_vec()),
            false => self
                .entries
                .get(&Alias.entry_name(name))
                .map(|index| index.to_vec()),
        }
    }

    fn index(&mut self, name: &[u8]) -> Result<&mut IndexRecord, CatalogError> {
        let name = self.resolve(name).ok_or(CatalogError::UnknownIndex)?;
        Ok(match self.indexes.entry(Index.entry_name(&name)) {
            Entry::Occupied(decoded) => decoded.into_mut(),
            Entry::Vacant(place) => {
                let value = self.entries.get(place.key()).ok_or(CatalogError::UnknownIndex)?;
                place.insert(IndexRecord::decode(value)?)
            }
        })
    }

    fn dictionary(&mut self, name: &[u8]) -> Result<&mut DictionaryTerms, CatalogError> {
        Ok(match self.dictionaries.entry(Dictionary.entry_name(name)) {
            Entry::Occupied(decoded) => decoded.into_mut(),
            Entry::Vacant(place) => {
                let terms = self
                    .entries
                    .get(place.key())
                    .map(|value| decode_dictionary(value));
                place.insert(terms.transpose()?.unwrap_or_default())
            }
        })
    }
}

fn is_already_done(error: &CatalogError) -> bool {
    matches!(
        error,
        CatalogError::IndexExists
            | CatalogError::NothingToDrop
            | CatalogError::AliasExists
            | CatalogError::UnknownAlias
            | CatalogError::Definition(DefinitionError::DuplicateField(_))
    )
}

/// Fails if a change grows the catalog beyond a limit. A loaded catalog may already exceed the limits, so shrinking is
/// always allowed.
fn check_limits(before: &CatalogEntries, after: &CatalogEntries) -> Result<(), CatalogError> {
    let size = |(name, value): (&Vec<u8>, &Arc<[u8]>)| name.len() + value.len();
    let total = |entries: &CatalogEntries| entries.iter().map(size).sum::<usize>();
    let has_grown_too_large = |entry: (&Vec<u8>, &Arc<[u8]>)| {
        size(entry) > MAX_ENTRY_BYTES && size(entry) > before.get_key_value(entry.0).map_or(0, size)
    };
    if after.len() > MAX_ENTRIES.max(before.len()) {
        Err(CatalogError::TooManyEntries)
    } else if after.iter().any(has_grown_too_large) {
        Err(CatalogError::EntryTooLarge)
    } else if total(after) > MAX_CATALOG_BYTES.max(total(before)) {
        Err(CatalogError::CatalogTooLarge)
    } else {
        Ok(())
    }
}

fn slices(words: &[Vec<u8>]) -> Vec<&[u8]> {
    words.iter().map(Vec::as_slice).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(entries: &CatalogEntries, line: &str) -> Result<CatalogEntries, CatalogError> {
        let (name, rest) = line.split_once(' ').unwrap();
        let arguments: Vec<_> = rest.split(' ').map(str::as_bytes).collect();
        Ok(CatalogChange::parse(name, &arguments)?.apply(entries)?.entries)
    }

    fn run_all(lines: &[&str]) -> CatalogEntries {
        lines.iter().fold(CatalogEntries::new(), |entries, line| {
            run(&entries, line).unwrap()
        })
    }

    #[test]
    fn undoing_commands_restores_the_same_bytes() {
        let before = run_all(&["ft.create a SCHEMA t TEXT", "ft.aliasadd x a", "ft.dictadd d 1"]);
        let mut entries = before.clone();
        for line in [
            "ft.create b SCHEMA t TAG",
            "ft.aliasadd y b",
            "ft.dictadd e 1",
            "ft.dictadd d 0",
            "ft.dictdel e 1",
            "ft.dictdel d 0",
        ] {
            entries = run(&entries, line).unwrap();
            assert_ne!(entries, before, "{line}");
        }
        assert_eq!(run(&entries, "ft.dropindex y").unwrap(), before);
    }

    #[test]
    fn a_new_index_replaces_an_alias_with_its_name() {
        let before = run_all(&["ft.create a SCHEMA t TEXT"]);
        let lines = ["ft.aliasadd x a", "ft.create x SCHEMA t TAG", "ft.dropindex x"];
        let after = lines
            .iter()
            .try_fold(before.clone(), |entries, line| run(&entries, line));
        assert_eq!(after.unwrap(), before);
    }

    #[test]
    fn an_index_that_is_created_again_has_another_entry() {
        assert_ne!(
            run_all(&["ft.create a SCHEMA t TEXT"]),
            run_all(&["ft.create a SCHEMA t TEXT"])
        );
    }

    #[test]
    fn the_id_of_a_synonym_group_is_limited() {
        let entries = run_all(&["ft.create a SCHEMA t TEXT"]);
        let update = |bytes| run(&entries, &format!("ft.synupdate a {} x y", "g".repeat(bytes)));
        assert!(update(256).is_ok());
        assert!(matches!(update(257), Err(CatalogError::SynonymGroupIdTooLong)));
    }

    #[test]
    fn a_catalog_over_its_limits_can_only_shrink() {
        let large = run(
            &CatalogEntries::new(),
            &format!("ft.dictadd d {}", "x".repeat(MAX_ENTRY_BYTES)),
        );
        assert!(matches!(large, Err(CatalogError::EntryTooLarge)));

        let filled = |count: usize, bytes: usize| -> CatalogEntries {
            let value = encode(&DictionaryTerms::from([b"a".to_vec(), vec![b'x'; bytes]]));
            (0..count)
                .map(|i| {
                    (
                        Dictionary.entry_name(i.to_string().as_bytes()),
                        Arc::clone(&value),
                    )
                })
                .collect()
        };
        let (many, heavy) = (filled(MAX_ENTRIES + 1, 1), filled(33, MAX_ENTRY_BYTES));
        assert!(matches!(
            run(&many, "ft.dictadd new a"),
            Err(CatalogError::TooManyEntries)
        ));
        assert!(matches!(
            run(&heavy, "ft.dictadd new a"),
            Err(CatalogError::CatalogTooLarge)
        ));
        assert!(run(&many, "ft.dictdel 0 a").is_ok() && run(&heavy, "ft.dictdel 0 a").is_ok());
    }
}
