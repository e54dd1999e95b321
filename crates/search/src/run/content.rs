//! Builds a row from a hit and the value of its key.
//!
//! Must not know: locks, any single command.

use holdfast_search_aggregate::RowValue;
use holdfast_search_index::{FieldInput, SearchHit, SourceDocument, StoredValue};
use holdfast_search_query::analysis::try_tokenize;
use holdfast_search_query::schema::{IndexDefinition, SchemaFieldKind};
use holdfast_search_query::tree::ParsedQuery;
use holdfast_storage::data::Collection;
use holdfast_storage::numeric::parse_f64;
use holdfast_storage::types::hash::Hash;
use holdfast_storage::value::ValueRef;
use holdfast_type_json::{JsonDocument, JsonNode, JsonNumber, JsonPath};

use super::allowance::QueryAllowance;
use super::error::QueryError;
use super::layout::{LoadLayout, PropertySource, ValueForm};
use super::rows::DocumentRow;
use super::tree::positive_terms;

/// Maximum number of terms that `matched_terms()` returns, as in Redis.
const MAX_MATCHED_TERMS: usize = 100;
/// Number of byte comparisons that count as one unit of work for the query's deadline.
const COMPARISONS_PER_UNIT_OF_WORK: usize = 16;

/// A key's value and its indexed fields, borrowed while its stripe is locked.
#[derive(Clone, Copy)]
pub(super) struct LockedDocument<'a, 'd> {
    pub value: ValueRef<'a>,
    pub indexed: &'a SourceDocument<'d>,
}

/// Builds the rows of one query.
#[derive(Debug)]
pub(super) struct RowBuilder<'a> {
    pub layout: &'a LoadLayout,
    pub query: &'a ParsedQuery,
    pub definition: &'a IndexDefinition,
    /// The Unix time in ms against which hash fields are checked for expiry. Expired fields count as missing.
    pub now_ms: i64,
    pub allowance: &'a QueryAllowance<'a>,
}

impl RowBuilder<'_> {
    /// Builds a row. `document` may be `None` if the layout needs nothing from the keyspace for this hit.
    pub fn build(
        &self,
        hit: &SearchHit,
        document: Option<LockedDocument<'_, '_>>,
    ) -> Result<DocumentRow, QueryError> {
        self.allowance.charge(size_of::<DocumentRow>() + hit.key.len())?;
        let read = |source| self.read(source, hit, document);
        let mut row = DocumentRow {
            key: hit.key.to_vec(),
            score: hit.score,
            distance: hit.distances.first().copied().flatten().unwrap_or(0.0),
            values: self.layout.sources.iter().map(read).collect::<Result<_, _>>()?,
            language: document.map_or(self.definition.language, |document| document.indexed.language),
            ..DocumentRow::default()
        };
        if let Some(source) = &self.layout.sort_source {
            row.sort_value = read(source)?;
        }
        if let Some((payload, source)) = &self.layout.hamming {
            row.score = hamming_score(payload, &read(source)?);
        }
        if let (Some(form), Some(document)) = (self.layout.content, document) {
            row.content = self.content(document.value, form)?;
        }
        Ok(row)
    }

    fn read(
        &self,
        source: &PropertySource,
        hit: &SearchHit,
        document: Option<LockedDocument<'_, '_>>,
    ) -> Result<RowValue, QueryError> {
        let value = match source {
            PropertySource::Absent | PropertySource::BranchScore(_) | PropertySource::Explanation => None,
            PropertySource::Key => Some(RowValue::Bytes(hit.key.to_vec())),
            PropertySource::Score => Some(RowValue::Number(hit.score)),
            PropertySource::Distance(position) => hit.distances[*position].map(RowValue::Number),
            PropertySource::Tag { name, .. } if source.reads_key(Some(hit)) => document
                .and_then(|document| Hash::of(document.value))
                .and_then(|hash| self.hash_field(hash, name, false)),
            PropertySource::Number(position, original) if source.reads_key(Some(hit)) => {
                match self.read(original, hit, document)? {
                    exact @ RowValue::Integer(_) => return Ok(exact),
                    RowValue::Missing
                    | RowValue::Null
                    | RowValue::Number(_)
                    | RowValue::Bytes(_)
                    | RowValue::Array(_)
                    | RowValue::Map(_) => {
                        return self.read(&PropertySource::Stored(*position), hit, document);
                    }
                }
            }
            PropertySource::Stored(position)
            | PropertySource::Number(position, _)
            | PropertySource::Tag { position, .. } => match &hit.values[*position] {
                StoredValue::Missing | StoredValue::Unknown => None,
                StoredValue::Number(number) => Some(RowValue::Number(*number)),
                StoredValue::Text(text) => Some(RowValue::Bytes(text.to_vec())),
            },
            PropertySource::HashField { name, is_number } => document
                .and_then(|document| Hash::of(document.value))
                .and_then(|hash| self.hash_field(hash, name, *is_number)),
            PropertySource::Json(path, form) => match document.and_then(|document| as_json(document.value)) {
                Some(json) => self.json_path(json, path, *form)?,
                None => None,
            },
            PropertySource::MatchedTerms => document
                .map(|document| self.matched_terms(document.indexed))
                .transpose()?,
        };
        let value = value.unwrap_or_default();
        let bytes = if let RowValue::Bytes(bytes) = &value {
            bytes.len()
        } else {
            0
        };
        self.allowance.charge(size_of::<RowValue>() + bytes)?;
        Ok(value)
    }

    fn hash_field(&self, hash: &Hash, name: &[u8], is_number: bool) -> Option<RowValue> {
        if hash.expiring_len() > 0 && hash.expiry_ms(name)?.is_some_and(|at| at <= self.now_ms) {
            return None;
        }
        Some(hash.get(name)?.with_bytes(|bytes| {
            let number = is_number.then(|| parse_f64(bytes)).flatten();
            number.map_or_else(
                || RowValue::Bytes(bytes.to_vec()),
                |number| RowValue::from_parsed(number, bytes),
            )
        }))
    }

    fn json_path(
        &self,
        json: &JsonDocument,
        path: &JsonPath,
        form: ValueForm,
    ) -> Result<Option<RowValue>, QueryError> {
        if !path.is_singular() {
            self.allowance.check_time()?;
        }
        if form != ValueForm::AllMatches {
            return Ok(path.first(json)?.map(|node| json_value(node, form)));
        }
        let (mut text, mut charged) = (Vec::new(), Ok(()));
        let bytes_left = self.allowance.bytes_left.get();
        path.for_each(json, |node| {
            if charged.is_ok() {
                let start = text.len();
                text.push(if start == 0 { b'[' } else { b',' });
                node.write_to(&mut text);
                charged = self.allowance.charge(text.len() - start);
            }
        })?;
        charged?;
        // Refund the text, because the caller charges the whole value.
        self.allowance.bytes_left.set(bytes_left);
        text.extend((!text.is_empty()).then_some(b']'));
        Ok((!text.is_empty()).then_some(RowValue::Bytes(text)))
    }

    /// Returns all fields of a hash except for the payload, or a JSON document under the name `$`.
    fn content(&self, value: ValueRef<'_>, form: ValueForm) -> Result<Vec<(Vec<u8>, RowValue)>, QueryError> {
        let mut content = Vec::new();
        let mut add = |name: Vec<u8>, text: Vec<u8>| {
            self.allowance
                .charge(size_of::<(Vec<u8>, RowValue)>() + name.len() + text.len())?;
            content.push((name, RowValue::Bytes(text)));
            Ok::<_, QueryError>(())
        };
        if let Some(json) = as_json(value) {
            let text = json.root().to_json();
            let is_wrapped = form == ValueForm::AllMatches;
            add(
                b"$".into(),
                if is_wrapped {
                    [b"[", &text[..], b"]"].concat()
                } else {
                    text
                },
            )?;
        }
        let payload_field = self.definition.payload_location();
        for (name, text, expiry_ms) in Hash::of(value).into_iter().flat_map(Hash::iter_all) {
            let is_payload = payload_field.is_some_and(|field| name.eq_bytes(field.as_bytes()));
            if !is_payload && expiry_ms.is_none_or(|at| at > self.now_ms) {
                add(name.to_vec(), text.to_vec())?;
            }
        }
        Ok(content)
    }

    /// Returns the document's distinct terms that the query matches, in the order of the query.
    fn matched_terms(&self, document: &SourceDocument<'_>) -> Result<RowValue, QueryError> {
        let mut found = Vec::new();
        for (fields, matcher) in positive_terms(self.query) {
            for field in fields.iter().map(|&field| usize::from(field)) {
                let SchemaFieldKind::Text(options) = &self.definition.fields[field].kind else {
                    continue;
                };
                for text in texts(&document.fields[field]) {
                    self.allowance.check_time()?;
                    try_tokenize(text, self.definition, |token| {
                        let work = 1 + matcher.work(&token.term) / COMPARISONS_PER_UNIT_OF_WORK;
                        let matches = matcher.matches_in_field(
                            &token.term,
                            options,
                            self.query.language,
                            document.language,
                        );
                        if matches && found.len() < MAX_MATCHED_TERMS {
                            let term = RowValue::Bytes(token.term.into_owned());
                            found.extend((!found.contains(&term)).then_some(term));
                        }
                        self.allowance.deadline.spend(work)
                    })?;
                }
            }
        }
        Ok(RowValue::Array(found))
    }
}

fn texts<'a, 'd>(input: &'a FieldInput<'d>) -> &'a [&'d [u8]] {
    match input {
        FieldInput::Bytes(text) => std::slice::from_ref(text),
        FieldInput::Strings(texts) => texts,
        FieldInput::Missing | FieldInput::Numbers(_) | FieldInput::Vectors(_) => &[],
    }
}

fn as_json(value: ValueRef<'_>) -> Option<&JsonDocument> {
    <JsonDocument as Collection>::of(value)
}

/// Converts a JSON node to a row value. As in Redis, a string loses its quotes, and a boolean becomes 1 or 0.
fn json_value(node: JsonNode<'_>, form: ValueForm) -> RowValue {
    match node {
        JsonNode::Null => RowValue::Null,
        JsonNode::Bool(value) => RowValue::Number(u8::from(value).into()),
        JsonNode::Number(number) if form == ValueForm::Typed => number
            .to_i128()
            .map_or(RowValue::Number(number.to_f64()), RowValue::from_integer),
        JsonNode::Number(JsonNumber::Float(number)) => {
            let mut text = Vec::new();
            holdfast_resp::format_double(number, &mut text);
            RowValue::Bytes(text)
        }
        JsonNode::String(text) => RowValue::Bytes(text.into()),
        JsonNode::Number(_) | JsonNode::Array(_) | JsonNode::Object(_) => RowValue::Bytes(node.to_json()),
    }
}

/// Returns `1 / (1 + d)`, where `d` is the number of different bits, or 0 if the payloads differ in length.
fn hamming_score(query: &[u8], payload: &RowValue) -> f64 {
    match payload.text() {
        Some(payload) if payload.len() == query.len() && !query.is_empty() => {
            let differences = query.iter().zip(&*payload).map(|(a, b)| (a ^ b).count_ones());
            1.0 / (1.0 + differences.map(f64::from).sum::<f64>())
        }
        Some(_) | None => 0.0,
    }
}
