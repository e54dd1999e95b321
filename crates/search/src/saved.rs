//! Converts between the catalog and the commands that create it. Snapshots, AOF rewrites and backups store them.
//! Also collects the graphs of its indexes.
//!
//! Must not know: files, documents.

use std::sync::Arc;

use holdfast_engine::definitions::GraphChunks;
use holdfast_resp::{RespValue, decode_value, encode_command};
use holdfast_search_index::GraphCursor;
use holdfast_search_query::schema::IndexDefinition;

use crate::catalog::SearchCatalog;
use crate::change::CatalogChange;
use crate::draft::CatalogDraft;
use crate::entries::{CatalogEntries, CatalogError};

/// Returns the commands that recreate a catalog. They are idempotent, because an interrupted restore may run them
/// twice.
///
/// A cluster does not log the drop of an index, so a server that gets these commands from one may never learn of it. They therefore
/// omit TEMPORARY if `is_in_cluster`, because the expiry would delete keys that the index has never covered.
pub(crate) fn to_commands(catalog: &SearchCatalog, is_in_cluster: bool) -> Vec<u8> {
    let mut out = Vec::new();
    let mut put = |head: &[&[u8]], tail: Vec<&[u8]>| encode_command(&mut out, &[head, &tail].concat());
    for index in catalog.indexes() {
        let mut definition = IndexDefinition::clone(&index.definition);
        definition.idle_limit_s.take_if(|_| is_in_cluster);
        let (name, arguments) = (definition.name.as_bytes(), definition.to_arguments());
        put(
            &[b"FT._CREATEIFNX"],
            arguments.iter().map(Vec::as_slice).collect(),
        );
        for (group, terms) in index.synonyms.groups() {
            // Always include SKIPINITIALSCAN, so that a first term with that spelling is not parsed as the option.
            put(&[b"FT.SYNUPDATE", name, group, b"SKIPINITIALSCAN"], terms);
        }
    }
    for (alias, index) in catalog.aliases() {
        put(&[b"FT.ALIASUPDATE"], vec![alias, index]);
    }
    for (name, terms) in catalog.dictionaries() {
        put(&[b"FT.DICTADD", name], terms.iter().map(Vec::as_slice).collect());
    }
    out
}

/// Returns the HNSW graphs of all indexes. The result does not keep a dropped index in memory.
pub(crate) fn graph_chunks(catalog: &SearchCatalog) -> GraphChunks {
    let indexes = Vec::from_iter(catalog.indexes().map(|index| Arc::downgrade(&index.contents)));
    Box::new(indexes.into_iter().flat_map(|contents| {
        let mut cursor = GraphCursor::default();
        std::iter::from_fn(move || contents.upgrade()?.documents().save_graphs(&mut cursor))
    }))
}

/// Returns the entries that the commands create.
pub(crate) fn to_entries(mut commands: &[u8]) -> Result<CatalogEntries, CatalogError> {
    let mut draft = CatalogDraft::default();
    while !commands.is_empty() {
        let Ok(Some((RespValue::Array(words), len))) = decode_value(commands) else {
            return Err(CatalogError::Damaged);
        };
        let words: Option<Vec<_>> = words.iter().map(bulk).collect();
        let Some([name, arguments @ ..]) = words.as_deref() else {
            return Err(CatalogError::Damaged);
        };
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        draft.apply(&CatalogChange::parse(&name, arguments)?)?;
        commands = &commands[len..];
    }
    Ok(draft.finish())
}

fn bulk(value: &RespValue) -> Option<&[u8]> {
    let RespValue::Bulk(bytes) = value else {
        return None;
    };
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_commands_are_refused() {
        let mut valid = Vec::new();
        encode_command(&mut valid, &[b"FT.CREATE", b"i", b"SCHEMA", b"t", b"TEXT"]);
        assert_eq!(to_entries(&valid).unwrap().len(), 1);
        for len in 1..valid.len() {
            assert!(to_entries(&valid[..len]).is_err(), "{len} bytes");
        }
        for other in [
            "*0\r\n",
            "*1\r\n:1\r\n",
            "+OK\r\n",
            "*1\r\n$8\r\nFLUSHALL\r\n",
            "*1\r\n$9\r\nFT.CREATE\r\n",
        ] {
            assert!(to_entries(other.as_bytes()).is_err(), "{other:?}");
        }
    }
}
