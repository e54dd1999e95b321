//! Parses the commands that change the catalog.
//!
//! Must not know: the current catalog, sessions.

use holdfast_engine::session::ServerError;
use holdfast_resp::ModuleStyle;
use holdfast_search_query::schema::IndexDefinition;

use crate::entries::CatalogError;
use crate::style::catalog_error;

/// A parsed command that changes the catalog.
#[derive(Clone, Debug)]
pub struct CatalogChange {
    /// What the command does.
    pub operation: CatalogOperation,
    /// True for commands such as FT._CREATEIFNX, which succeed as a no-op if the change is already in effect.
    pub is_conditional: bool,
}

/// What a command does to the catalog. Each `index` is a name or an alias, except in the alias commands.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum CatalogOperation {
    /// FT.CREATE. `id` is a random number that identifies the new index.
    Create {
        definition: Box<IndexDefinition>,
        id: u64,
    },
    /// FT.ALTER, with the arguments after the name.
    Alter { index: Vec<u8>, arguments: Vec<Vec<u8>> },
    /// FT.DROPINDEX or FT.DROP. The caller deletes the keys.
    Drop { index: Vec<u8>, deletes_keys: bool },
    /// FT.ALIASADD, or FT.ALIASUPDATE if `replaces` is set.
    SetAlias {
        alias: Vec<u8>,
        index: Vec<u8>,
        replaces: bool,
    },
    /// FT.ALIASDEL.
    DeleteAlias { alias: Vec<u8> },
    /// FT.SYNUPDATE.
    AddSynonyms {
        index: Vec<u8>,
        group: Vec<u8>,
        terms: Vec<Vec<u8>>,
    },
    /// FT.DICTADD.
    AddTerms {
        dictionary: Vec<u8>,
        terms: Vec<Vec<u8>>,
    },
    /// FT.DICTDEL.
    DeleteTerms {
        dictionary: Vec<u8>,
        terms: Vec<Vec<u8>>,
    },
}

/// Maps each conditional command to its plain form, which takes the same arguments. A Redis primary sends the
/// conditional forms to its replicas.
const CONDITIONAL_COMMANDS: &[(&str, &str)] = &[
    ("ft._createifnx", "ft.create"),
    ("ft._alterifnx", "ft.alter"),
    ("ft._dropindexifx", "ft.dropindex"),
    ("ft._dropifx", "ft.drop"),
    ("ft._aliasaddifnx", "ft.aliasadd"),
    ("ft._aliasdelifx", "ft.aliasdel"),
];

impl CatalogChange {
    /// Parses a command. `name` is in lowercase, and `arguments` are the words after it.
    ///
    /// # Errors
    /// Returns an error if the arguments are invalid, or if the command does not change the catalog.
    pub fn parse(name: &str, arguments: &[&[u8]]) -> Result<Self, CatalogError> {
        let plain_name = CONDITIONAL_COMMANDS.iter().find(|(known, _)| *known == name);
        Ok(Self {
            operation: parse_operation(plain_name.map_or(name, |(_, plain)| plain), arguments)?,
            is_conditional: plain_name.is_some(),
        })
    }
}

impl CatalogOperation {
    /// Returns the reply for an error of this operation.
    pub(crate) fn refusal(&self, error: &CatalogError, style: ModuleStyle) -> ServerError {
        catalog_error(error, style, self.indexes().0.pop().unwrap_or_default())
    }

    /// Returns the index names and aliases that the command refers to, and whether the command deletes the indexed
    /// keys.
    pub(crate) fn indexes(&self) -> (Vec<&[u8]>, bool) {
        match self {
            Self::Drop { index, deletes_keys } => (vec![index], *deletes_keys),
            Self::Alter { index, .. } | Self::AddSynonyms { index, .. } => (vec![index], false),
            Self::SetAlias { alias, index, .. } => (vec![alias, index], false),
            Self::DeleteAlias { alias } => (vec![alias], false),
            // If an alias has the new index's name, the command removes that alias.
            Self::Create { definition, .. } => (vec![definition.name.as_bytes()], false),
            Self::AddTerms { .. } | Self::DeleteTerms { .. } => (Vec::new(), false),
        }
    }
}

fn parse_operation(name: &str, arguments: &[&[u8]]) -> Result<CatalogOperation, CatalogError> {
    let owned = |words: &[&[u8]]| words.iter().map(|word| word.to_vec()).collect();
    Ok(match (name, arguments) {
        ("ft.create", _) => CatalogOperation::Create {
            definition: Box::new(IndexDefinition::parse(arguments)?),
            id: rand::random(),
        },
        ("ft.alter", [index, arguments @ ..]) => CatalogOperation::Alter {
            index: index.to_vec(),
            arguments: owned(arguments),
        },
        ("ft.dropindex", [index, options @ ..]) => CatalogOperation::Drop {
            index: index.to_vec(),
            deletes_keys: has_option(options, "DD")?,
        },
        ("ft.drop", [index, options @ ..]) => CatalogOperation::Drop {
            index: index.to_vec(),
            deletes_keys: !has_option(options, "KEEPDOCS")?,
        },
        ("ft.aliasadd" | "ft.aliasupdate", [alias, index]) => CatalogOperation::SetAlias {
            alias: alias.to_vec(),
            index: index.to_vec(),
            replaces: name == "ft.aliasupdate",
        },
        ("ft.aliasdel", [alias]) => CatalogOperation::DeleteAlias {
            alias: alias.to_vec(),
        },
        ("ft.synupdate", [index, group, first, rest @ ..]) => CatalogOperation::AddSynonyms {
            index: index.to_vec(),
            group: group.to_vec(),
            // Synonyms are applied at query time and never need a scan, so SKIPINITIALSCAN is ignored.
            terms: match first.eq_ignore_ascii_case(b"SKIPINITIALSCAN") {
                true if rest.is_empty() => return Err(CatalogError::Arity(name.to_ascii_uppercase())),
                true => owned(rest),
                false => owned(&arguments[2..]),
            },
        },
        ("ft.dictadd", [dictionary, terms @ ..]) => CatalogOperation::AddTerms {
            dictionary: dictionary.to_vec(),
            terms: owned(terms),
        },
        ("ft.dictdel", [dictionary, terms @ ..]) => CatalogOperation::DeleteTerms {
            dictionary: dictionary.to_vec(),
            terms: owned(terms),
        },
        _ => return Err(CatalogError::Arity(name.to_ascii_uppercase())),
    })
}

/// Returns `true` if `words` is exactly `option`. Older versions of redis-py send an empty word instead of no option.
fn has_option(words: &[&[u8]], option: &str) -> Result<bool, CatalogError> {
    match words {
        [] | [[]] => Ok(false),
        [word] if word.eq_ignore_ascii_case(option.as_bytes()) => Ok(true),
        _ => Err(CatalogError::UnknownArgument),
    }
}
