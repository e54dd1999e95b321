//! The serialized form of the catalog: one named entry for each index, alias and dictionary.
//!
//! Equal definitions encode to the same bytes. A cluster keeps the entries in its Raft state, so their format must stay
//! stable.
//!
//! Must not know: documents, threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use holdfast_search_query::definition::DefinitionError;
use holdfast_search_query::schema::IndexDefinition;
use holdfast_search_query::synonyms::Synonyms;
use serde::{Deserialize, Serialize};

/// Maximum number of indexes, aliases and dictionaries together.
pub(crate) const MAX_ENTRIES: usize = 10_000;
/// Maximum size of one dictionary, or of one index definition with its synonyms, in bytes.
pub(crate) const MAX_ENTRY_BYTES: usize = 2 << 20;
/// Maximum length of a synonym group's ID, in bytes. The ID is kept in memory once for each term of the group.
pub(crate) const MAX_SYNONYM_GROUP_ID_BYTES: usize = 256;
/// Maximum size of all entries together, in bytes.
pub(crate) const MAX_CATALOG_BYTES: usize = 64 << 20;

/// Maps the name of each entry to its value.
pub type CatalogEntries = BTreeMap<Vec<u8>, Arc<[u8]>>;

/// The terms of a dictionary.
pub type DictionaryTerms = BTreeSet<Vec<u8>>;

/// The reason why the catalog cannot be changed. The text is the complete error reply.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)] // each variant is described by its message
pub enum CatalogError {
    #[error("Index already exists")]
    IndexExists,
    #[error("Unknown index name")]
    UnknownIndex,
    /// Redis spells this error differently for FT.DROPINDEX, and some clients compare the text.
    #[error("Unknown Index name")]
    NothingToDrop,
    #[error("Alias already exists")]
    AliasExists,
    #[error("Alias does not exist")]
    UnknownAlias,
    #[error("Alias conflicts with an existing index name")]
    AliasNamesIndex,
    #[error("Unknown argument")]
    UnknownArgument,
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error(transparent)]
    Definition(#[from] DefinitionError),
    #[error("Invalid JSONPath '{0}': {1}")]
    Path(String, holdfast_type_json::PathSyntaxError),
    #[error("Invalid FILTER: {0}")]
    Filter(#[from] holdfast_search_aggregate::PipelineError),
    #[error("ERR there can be at most {MAX_ENTRIES} indexes, aliases and dictionaries")]
    TooManyEntries,
    #[error("ERR a dictionary, or an index with its synonyms, can have at most {MAX_ENTRY_BYTES} bytes")]
    EntryTooLarge,
    #[error("ERR all indexes, aliases and dictionaries together can have at most {MAX_CATALOG_BYTES} bytes")]
    CatalogTooLarge,
    #[error("ERR the ID of a synonym group can have at most {MAX_SYNONYM_GROUP_ID_BYTES} bytes")]
    SynonymGroupIdTooLong,
    #[error("ERR a stored search definition is damaged")]
    Damaged,
}

/// The kind of a catalog entry. Each kind has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CatalogEntryKind {
    /// The value is an [`IndexRecord`].
    Index,
    /// The value is the name of an index.
    Alias,
    /// The value is the [`DictionaryTerms`].
    Dictionary,
}

/// The decoded entry of an index.
#[derive(Debug)]
pub(crate) struct IndexRecord {
    /// A random number that distinguishes this index from earlier ones with the same name.
    pub id: u64,
    /// The number of schema fields at the last scan of existing keys. FT.ALTER with SKIPINITIALSCAN leaves it
    /// unchanged.
    pub scanned_fields: usize,
    pub definition: IndexDefinition,
    pub synonyms: Synonyms,
}

/// The layout of an [`IndexRecord`]. The definition is stored as the arguments of FT.CREATE.
#[derive(Deserialize, Serialize)]
struct StoredIndex<'a> {
    id: u64,
    scanned_fields: usize,
    #[serde(borrow)]
    arguments: Vec<&'a [u8]>,
    synonym_groups: Vec<(&'a [u8], Vec<&'a [u8]>)>,
}

impl CatalogEntryKind {
    /// Returns the name of the entry for the index, alias or dictionary `name`.
    pub(crate) fn entry_name(self, name: &[u8]) -> Vec<u8> {
        [self.prefix(), name].concat()
    }

    /// Returns the entries of this kind, with the kind's prefix stripped from their names.
    pub(crate) fn entries(self, entries: &CatalogEntries) -> impl Iterator<Item = (&[u8], &Arc<[u8]>)> {
        entries
            .range(self.prefix().to_vec()..)
            .map_while(move |(name, value)| Some((name.strip_prefix(self.prefix())?, value)))
    }

    fn prefix(self) -> &'static [u8] {
        match self {
            Self::Index => b"index:",
            Self::Alias => b"alias:",
            Self::Dictionary => b"dictionary:",
        }
    }
}

/// Returns the entries with the idle limit of each TEMPORARY index removed, and warns of those.
///
/// A cluster does this before it adopts definitions from a node's files. They may have been dropped since, or belong to other
/// data, and an index that expires deletes all keys with its prefixes.
pub fn without_idle_limits(entries: &CatalogEntries) -> CatalogEntries {
    let mut changed = entries.clone();
    for (name, value) in CatalogEntryKind::Index.entries(entries) {
        if let Ok(mut record) = IndexRecord::decode(value)
            && record.definition.idle_limit_s.take().is_some()
        {
            tracing::warn!(
                "Search index {} is no longer TEMPORARY, because it does not come from this cluster. Drop it when you \
                 no longer need it",
                record.definition.name
            );
            changed.insert(CatalogEntryKind::Index.entry_name(name), record.encode());
        }
    }
    changed
}

impl IndexRecord {
    pub(crate) fn decode(value: &[u8]) -> Result<Self, CatalogError> {
        let stored: StoredIndex<'_> = postcard::from_bytes(value).map_err(|_| CatalogError::Damaged)?;
        let mut synonyms = Synonyms::default();
        for (group, terms) in &stored.synonym_groups {
            synonyms.update(group, terms);
        }
        Ok(Self {
            id: stored.id,
            scanned_fields: stored.scanned_fields,
            definition: IndexDefinition::parse(&stored.arguments)?,
            synonyms,
        })
    }

    pub(crate) fn encode(&self) -> Arc<[u8]> {
        let arguments = self.definition.to_arguments();
        encode(&StoredIndex {
            id: self.id,
            scanned_fields: self.scanned_fields,
            arguments: arguments.iter().map(Vec::as_slice).collect(),
            synonym_groups: self.synonyms.groups().collect(),
        })
    }
}

pub(crate) fn decode_dictionary(value: &[u8]) -> Result<DictionaryTerms, CatalogError> {
    postcard::from_bytes(value).map_err(|_| CatalogError::Damaged)
}

pub(crate) fn encode(value: &impl Serialize) -> Arc<[u8]> {
    postcard::to_vec(value)
        .expect("serializing into a vector cannot fail")
        .into()
}
