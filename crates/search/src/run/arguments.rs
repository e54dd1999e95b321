//! The options that all query commands share, and the plan that they produce.
//!
//! Must not know: the options of any single command, the keyspace.

use holdfast_search_index::{HitOrder, Scorer, SearchIndex, SearchPlan};
use holdfast_search_query::analysis::Language;
use holdfast_search_query::options::quoted;
use holdfast_search_query::parser::{QueryOptions, parse_query};
use holdfast_search_query::schema::{FieldId, IndexDefinition, IndexedType, SchemaField};
use holdfast_search_query::synonyms::Synonyms;

use super::error::{QueryError, QueryReader};
use super::settings::QuerySettings;
use super::tree::keep_only_synonyms;
use crate::LiveIndex;

/// Redis's default for BM25STD_TANH_FACTOR.
const DEFAULT_TANH_FACTOR: u32 = 4;

/// The index and settings against which a query command is parsed.
#[derive(Clone, Copy, Debug)]
pub struct QueryEnvironment<'a> {
    /// The index.
    pub index: &'a SearchIndex,
    /// The index's definition at the start of the command.
    pub definition: &'a IndexDefinition,
    /// The index's synonym groups.
    pub synonyms: &'a Synonyms,
    /// The defaults and limits.
    pub settings: &'a QuerySettings,
}

/// The shared options of one command.
#[derive(Debug)]
pub(super) struct SharedArguments<'a> {
    pub environment: QueryEnvironment<'a>,
    pub options: QueryOptions<'a>,
    /// TIMEOUT in ms, or else the configured limit. 0 means no limit.
    pub timeout_ms: u64,
    /// LOCALONLY: a cluster node searches only its own keys.
    pub is_local: bool,
    /// `search-on-timeout`, unless SOMESHARDS or ALLSHARDS overrides it.
    pub returns_on_timeout: bool,
    /// `None` for HAMMING, which is computed outside the index because the index does not store payloads.
    scorer: Option<Scorer>,
    tanh_factor: u32,
    expands_only_synonyms: bool,
}

impl<'a> SharedArguments<'a> {
    /// Returns the defaults.
    pub fn new(environment: QueryEnvironment<'a>) -> Self {
        let settings = environment.settings;
        Self {
            environment,
            options: QueryOptions {
                dialect: settings.dialect,
                min_prefix_bytes: settings.min_prefix_bytes,
                synonyms: Some(environment.synonyms),
                ..QueryOptions::default()
            },
            timeout_ms: settings.timeout_ms,
            is_local: false,
            returns_on_timeout: settings.returns_on_timeout,
            scorer: Some(Scorer::default()),
            tanh_factor: DEFAULT_TANH_FACTOR,
            expands_only_synonyms: false,
        }
    }

    /// Reads the arguments of the option `keyword`. Fails if it is not a shared option.
    pub fn read(&mut self, keyword: &[u8], reader: &mut QueryReader<'a>) -> Result<(), QueryError> {
        match keyword {
            b"VERBATIM" => self.options.verbatim = true,
            b"NOSTOPWORDS" => self.options.keep_stop_words = true,
            b"INORDER" => self.options.in_order = true,
            // A negative slop means no limit.
            b"SLOP" => self.options.slop = u32::try_from(reader.integer::<i32>()?).ok(),
            b"LANGUAGE" => self.options.language = Some(Language::parse(reader.word()?)?),
            b"INFIELDS" => self.options.in_fields = reader.list()?.to_vec(),
            b"PARAMS" => self.read_parameters(reader)?,
            b"DIALECT" => match reader.integer()? {
                dialect @ 1..=4 => self.options.dialect = dialect,
                _ => return Err(reader.bad("The dialect must be from 1 to 4")),
            },
            b"TIMEOUT" => self.timeout_ms = reader.integer()?,
            b"SCORER" => self.scorer = scorer_named(reader.word()?)?,
            b"BM25STD_TANH_FACTOR" => match reader.integer()? {
                factor @ 1..=10_000 => self.tanh_factor = factor,
                _ => return Err(reader.bad("The factor must be from 1 to 10000")),
            },
            b"EXPANDER" if reader.accept("DEFAULT") => self.expands_only_synonyms = false,
            b"EXPANDER" if reader.accept("SYNONYM") => self.expands_only_synonyms = true,
            b"EXPANDER" => return Err(reader.bad("Only DEFAULT and SYNONYM are supported")),
            b"FORMAT" if reader.accept("STRING") => {}
            b"FORMAT" => return Err(reader.bad("Only STRING is supported")),
            b"LOCALONLY" => self.is_local = true,
            b"ALLSHARDS" => self.returns_on_timeout = false,
            b"SOMESHARDS" => self.returns_on_timeout = true,
            // Each primary installs the coordinator's definitions before it answers, so every reply is consistent.
            b"CONSISTENT" | b"INCONSISTENT" => {}
            // Every reply has the exact count.
            b"WITHCOUNT" | b"WITHOUTCOUNT" => {}
            _ => return Err(reader.unknown()),
        }
        Ok(())
    }

    fn read_parameters(&mut self, reader: &mut QueryReader<'a>) -> Result<(), QueryError> {
        let (pairs, []) = reader.list()?.as_chunks() else {
            return Err(reader.bad("Parameters must be specified in PARAM VALUE pairs"));
        };
        let params = &mut self.options.params;
        if !params.is_empty() {
            return Err(reader.bad("Parameters can be defined only once"));
        }
        params.extend(pairs.iter().map(|&[name, value]| (name, value)));
        params.sort_unstable_by_key(|&(name, _)| name);
        if params.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            return Err(reader.bad("Duplicate parameter"));
        }
        Ok(())
    }

    /// Returns the value of a parameter. `name` has no `$`.
    pub fn parameter(&self, name: &[u8]) -> Option<&'a [u8]> {
        let params = &self.options.params;
        let position = params.binary_search_by_key(&name, |&(name, _)| name).ok()?;
        Some(params[position].1)
    }

    /// Returns the scoring function for the index to use, or `None` for HAMMING.
    pub fn scorer(&self) -> Option<Scorer> {
        let factor = self.tanh_factor;
        if matches!(self.scorer, Some(Scorer::Bm25StdTanh { .. })) {
            return Some(Scorer::Bm25StdTanh { factor });
        }
        self.scorer
    }

    /// Returns `true` if a JSON path yields all its matches instead of the first.
    pub fn returns_all_matches(&self) -> bool {
        self.options.dialect >= 3 && self.environment.definition.key_type == IndexedType::Json
    }

    /// Parses a query string. The plan returns all hits, without scores and in any order.
    pub fn plan(&self, query: &[u8]) -> Result<SearchPlan, QueryError> {
        let mut query = parse_query(query, self.environment.definition, &self.options)?;
        if self.expands_only_synonyms {
            keep_only_synonyms(&mut query.root);
        }
        Ok(SearchPlan {
            query,
            keys: None,
            excluded_slots: None,
            now_ms: 0,
            scorer: None,
            order: HitOrder::Any,
            limit: usize::MAX,
            values: Vec::new(),
            max_expansions: self.environment.settings.max_expansions,
        })
    }
}

impl<'a> QueryEnvironment<'a> {
    /// Returns the environment of a command on a live index.
    pub(super) fn of(index: &'a LiveIndex, settings: &'a QuerySettings) -> Self {
        Self {
            index: index.documents(),
            definition: &index.definition,
            synonyms: &index.synonyms,
            settings,
        }
    }

    /// Finds a field by the name that queries use.
    pub(super) fn field(&self, name: &[u8]) -> Option<(FieldId, &'a SchemaField)> {
        self.definition.field(str::from_utf8(name).ok()?)
    }

    /// Finds an indexed field whose type has the name `kind`, such as `TAG`.
    pub(super) fn field_of_kind(
        &self,
        name: &[u8],
        kind: &'static str,
    ) -> Result<(FieldId, &'a SchemaField), QueryError> {
        let field = self.field(name).filter(|(_, field)| field.kind.name() == kind);
        field.ok_or_else(|| QueryError::WrongField {
            name: quoted(name),
            kind,
        })
    }
}

fn scorer_named(name: &[u8]) -> Result<Option<Scorer>, QueryError> {
    Ok(Some(match &name.to_ascii_uppercase()[..] {
        b"BM25STD" => Scorer::Bm25Std,
        b"BM25STD.NORM" => Scorer::Bm25StdNorm,
        b"BM25STD.TANH" => Scorer::Bm25StdTanh {
            factor: DEFAULT_TANH_FACTOR,
        },
        b"BM25" => Scorer::Bm25,
        b"TFIDF" => Scorer::TfIdf,
        b"TFIDF.DOCNORM" => Scorer::TfIdfDocNorm,
        b"DISMAX" => Scorer::DisMax,
        b"DOCSCORE" => Scorer::DocScore,
        b"HAMMING" => return Ok(None),
        _ => return Err(QueryError::UnknownScorer(quoted(name))),
    }))
}
