//! The content of one partition, and the changes that can be applied to it.

use std::sync::Arc;

use holdfast_base_memory::data::DataBytes;
use holdfast_search_query::analysis::Language;
use holdfast_search_query::schema::{FieldId, IndexDefinition, SchemaField, SchemaFieldKind};
use roaring::RoaringBitmap;

use super::dictionary::TermDictionary;
use super::documents::DocumentTable;
use super::numbers::NumberField;
use super::postings::DocumentId;
use super::shapes::ShapeField;
use super::terms::TermField;
use crate::fingerprint::DocumentFingerprints;
use crate::memory::{bitmap_bytes, preload, vec_bytes};
use crate::prepare::{PreparedDocument, PreparedField, PreparedTerm, PreparedValue, numeric_fields};
use crate::short_bytes::ShortBytes;
use crate::vectors::VectorIndex;
use crate::{IndexStats, SourceDocument, StoredValue};

#[derive(Debug)]
pub(crate) enum IndexChange {
    Put(PreparedDocument),
    Remove(ShortBytes),
    /// Switches to a definition that has more fields.
    Extend(Arc<IndexDefinition>),
}

#[derive(Debug)]
pub(crate) struct PartitionContent {
    definition: Arc<IndexDefinition>,
    documents: DocumentTable,
    fields: Vec<FieldContent>,
    /// The indexed TEXT fields in ascending order.
    text_fields: Vec<FieldId>,
    /// `None` unless this content counts toward `maxmemory`.
    counted: Option<DataBytes>,
}

#[derive(Debug)]
struct FieldContent {
    values: FieldValues,
    /// The documents that lack this field. `None` unless the field has INDEXMISSING.
    missing: Option<RoaringBitmap>,
    /// The documents whose value cannot be restored from their tags. `None` unless this is a non-SORTABLE TAG field.
    differing: Option<RoaringBitmap>,
    /// Each document's first value, if the field is SORTABLE and not NUMERIC.
    sort_texts: Vec<Option<ShortBytes>>,
    sort_text_bytes: usize,
}

#[derive(Debug)]
enum FieldValues {
    Terms(TermField),
    Numbers(NumberField),
    Shapes(ShapeField),
    Vectors(VectorIndex),
}

/// The document-level data that is passed to each field during an update.
struct FieldContext<'a> {
    id: DocumentId,
    terms: &'a [PreparedTerm],
    language: Language,
}

impl IndexChange {
    /// Returns the number of bytes that the change occupies while it is queued.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Put(document) => document.heap_bytes,
                Self::Remove(key) => key.heap_bytes(),
                Self::Extend(_) => 0,
            }
    }
}

impl PartitionContent {
    pub(crate) fn new(definition: Arc<IndexDefinition>) -> Self {
        let mut content = Self {
            counted: None,
            definition: Arc::clone(&definition),
            documents: DocumentTable::new(&definition.prefixes),
            fields: Vec::new(),
            text_fields: Vec::new(),
        };
        content.extend(definition);
        content
    }

    pub(crate) fn apply(&mut self, change: IndexChange) {
        match change {
            IndexChange::Put(document) => self.put(document),
            IndexChange::Remove(key) => self.remove(&key),
            IndexChange::Extend(definition) => self.extend(definition),
        }
        self.recount();
    }

    /// Like [`Self::new`], for content that counts as data.
    pub(crate) fn counted(definition: Arc<IndexDefinition>) -> Self {
        Self {
            counted: Some(DataBytes::default()),
            ..Self::new(definition)
        }
    }

    /// Updates the count of data after a change.
    pub(crate) fn recount(&mut self) {
        let mut stats = IndexStats::default();
        self.add_to_stats(&mut stats);
        if let Some(counted) = &mut self.counted {
            counted.set(stats.total_bytes() as usize);
        }
    }

    /// Takes the content out of the count of data, because it is about to be freed.
    pub(crate) fn uncount(&mut self) {
        self.counted = None;
    }

    /// Updates an indexed document in place if nothing but its NUMERIC fields and expiry time has changed. Otherwise,
    /// or if the document is new or a number is invalid, changes nothing and returns `false`.
    pub(crate) fn update_numbers(
        &mut self,
        source: &SourceDocument<'_>,
        fingerprints: DocumentFingerprints,
    ) -> bool {
        let stored = |id| self.documents.details(id).fingerprints;
        let known = self.documents.find(source.key);
        let Some(id) = known.filter(|&id| stored(id).without_numbers == fingerprints.without_numbers) else {
            return false;
        };
        let Some(inputs) = numeric_fields(&self.definition, source) else {
            return false;
        };
        if self.documents.update(id, source.expires_at_ms, fingerprints) {
            preload(
                inputs
                    .iter()
                    .map(|(position, _)| self.fields[*position].any_value(id)),
            );
            let context = FieldContext::without_terms(id);
            for (position, input) in inputs {
                self.fields[position].set(&context, input);
            }
        }
        true
    }

    pub(crate) fn definition(&self) -> &IndexDefinition {
        &self.definition
    }

    #[inline]
    pub(crate) fn documents(&self) -> &DocumentTable {
        &self.documents
    }

    pub(crate) fn text_fields(&self) -> &[FieldId] {
        &self.text_fields
    }

    #[inline]
    pub(crate) fn terms(&self, field: FieldId) -> Option<&TermField> {
        match &self.field(field)?.values {
            FieldValues::Terms(terms) => Some(terms),
            FieldValues::Numbers(_) | FieldValues::Vectors(_) | FieldValues::Shapes(_) => None,
        }
    }

    pub(crate) fn numbers(&self, field: FieldId) -> Option<&NumberField> {
        match &self.field(field)?.values {
            FieldValues::Numbers(numbers) => Some(numbers),
            FieldValues::Terms(_) | FieldValues::Vectors(_) | FieldValues::Shapes(_) => None,
        }
    }

    pub(crate) fn shapes(&self, field: FieldId) -> Option<&ShapeField> {
        match &self.field(field)?.values {
            FieldValues::Shapes(shapes) => Some(shapes),
            FieldValues::Terms(_) | FieldValues::Numbers(_) | FieldValues::Vectors(_) => None,
        }
    }

    pub(crate) fn vectors(&self, field: FieldId) -> Option<&VectorIndex> {
        match &self.field(field)?.values {
            FieldValues::Vectors(vectors) => Some(vectors),
            FieldValues::Terms(_) | FieldValues::Numbers(_) | FieldValues::Shapes(_) => None,
        }
    }

    /// Returns the VECTOR fields with their positions in the schema.
    pub(crate) fn vector_fields(&self) -> impl Iterator<Item = (usize, &VectorIndex)> {
        (self.fields.iter().enumerate()).filter_map(|(position, field)| match &field.values {
            FieldValues::Vectors(vectors) => Some((position, vectors)),
            FieldValues::Terms(_) | FieldValues::Numbers(_) | FieldValues::Shapes(_) => None,
        })
    }

    pub(crate) fn vector_fields_mut(&mut self) -> impl Iterator<Item = (usize, &mut VectorIndex)> {
        (self.fields.iter_mut().enumerate()).filter_map(|(position, field)| match &mut field.values {
            FieldValues::Vectors(vectors) => Some((position, vectors)),
            FieldValues::Terms(_) | FieldValues::Numbers(_) | FieldValues::Shapes(_) => None,
        })
    }

    /// Returns `true` if a field has a saved graph that is not installed yet.
    pub(crate) fn awaits_graph(&self) -> bool {
        self.vector_fields().any(|(_, vectors)| vectors.awaits_graph())
    }

    pub(crate) fn missing(&self, field: FieldId) -> Option<&RoaringBitmap> {
        self.field(field)?.missing.as_ref()
    }

    /// Returns a NUMERIC field's values, for use as sort keys. Returns `None` for other field types.
    pub(crate) fn sort_numbers(&self, field: FieldId) -> Option<&NumberField> {
        let numeric = self.definition.fields.get(usize::from(field))?.kind == SchemaFieldKind::Numeric;
        self.numbers(field).filter(|_| numeric)
    }

    #[inline]
    pub(crate) fn sort_text(&self, field: FieldId, id: DocumentId) -> Option<&ShortBytes> {
        self.field(field)?.sort_texts.get(id as usize)?.as_ref()
    }

    pub(crate) fn stored_value(&self, field: FieldId, id: DocumentId) -> StoredValue {
        if let Some(differing) = self.field(field).and_then(|field| field.differing.as_ref()) {
            return match self.terms(field).map(|tags| (tags.dictionary(), tags.terms(id))) {
                Some((dictionary, &[tag])) if !differing.contains(id) => {
                    StoredValue::Text(dictionary.text(tag).clone())
                }
                Some(_) | None => StoredValue::Unknown,
            };
        }
        let value = match self.sort_numbers(field) {
            Some(numbers) => numbers.first(id).map(StoredValue::Number),
            None => (self.sort_text(field, id)).cloned().map(StoredValue::Text),
        };
        value.unwrap_or(StoredValue::Missing)
    }

    pub(crate) fn add_to_stats(&self, stats: &mut IndexStats) {
        stats.documents += self.documents.len() as u64;
        stats.document_bytes += self.documents.bytes() as u64;
        stats.document_ids += self.documents.id_limit() as u64;
        stats.key_bytes += self.documents.key_table_bytes() as u64;
        for (field, schema) in self.fields.iter().zip(&self.definition.fields) {
            stats.document_bytes += field.missing.as_ref().map_or(0, bitmap_bytes) as u64;
            stats.tag_bytes += field.differing.as_ref().map_or(0, bitmap_bytes) as u64;
            stats.sortable_bytes += (vec_bytes(&field.sort_texts) + field.sort_text_bytes) as u64;
            match &field.values {
                FieldValues::Terms(terms) if matches!(schema.kind, SchemaFieldKind::Text(_)) => {
                    stats.terms += terms.dictionary().len() as u64;
                    stats.postings += terms.dictionary().posting_count() as u64;
                    stats.text_bytes += terms.bytes() as u64;
                    stats.positions += terms.position_count() as u64;
                    stats.position_bytes += terms.position_bytes() as u64;
                }
                FieldValues::Terms(tags) => {
                    stats.postings += tags.dictionary().posting_count() as u64;
                    stats.tag_bytes += tags.bytes() as u64;
                }
                FieldValues::Numbers(numbers) => stats.numeric_bytes += numbers.bytes() as u64,
                FieldValues::Shapes(shapes) => stats.numeric_bytes += shapes.bytes() as u64,
                FieldValues::Vectors(vectors) => stats.vector_bytes += vectors.bytes() as u64,
            }
        }
    }

    #[inline]
    fn field(&self, field: FieldId) -> Option<&FieldContent> {
        self.fields.get(usize::from(field))
    }

    fn put(&mut self, document: PreparedDocument) {
        let Some(id) = self.documents.put(&document) else {
            return;
        };
        self.preload(id, &document);
        let context = FieldContext {
            id,
            terms: &document.terms,
            language: document.language,
        };
        // A document that was prepared before FT.ALTER has fewer fields.
        let mut inputs = document.fields.into_iter();
        for field in &mut self.fields {
            field.set(&context, inputs.next().unwrap_or_default());
        }
    }

    /// Prefetches the document's old values and the dictionary entries of its new words, for all fields at once.
    fn preload(&self, id: DocumentId, document: &PreparedDocument) {
        preload(self.fields.iter().map(|field| field.any_value(id)));
        for (field, input) in self.fields.iter().zip(&document.fields) {
            if let (FieldValues::Terms(field), PreparedValue::Terms(range)) = (&field.values, &input.value) {
                let words = document.terms[range.clone()]
                    .iter()
                    .filter_map(PreparedTerm::word);
                field.dictionary().preload_words(words);
            }
        }
    }

    fn remove(&mut self, key: &ShortBytes) {
        let Some(id) = self.documents.remove(key) else {
            return;
        };
        if self.documents.len() == 0 && !self.awaits_graph() {
            // The per-document arrays and hash tables never shrink, so resetting is the only way to free their memory.
            *self = Self::new(Arc::clone(&self.definition));
            return;
        }
        let context = FieldContext::without_terms(id);
        for field in &mut self.fields {
            field.set(&context, PreparedField::default());
        }
    }

    fn extend(&mut self, definition: Arc<IndexDefinition>) {
        for (id, field) in (0..=FieldId::MAX).zip(&definition.fields).skip(self.fields.len()) {
            self.fields
                .push(FieldContent::new(field, definition.min_stem_characters));
            if matches!(field.kind, SchemaFieldKind::Text(_)) && !field.no_index {
                self.text_fields.push(id);
            }
        }
        self.definition = definition;
    }
}

impl FieldContext<'_> {
    fn without_terms(id: DocumentId) -> Self {
        Self {
            id,
            terms: &[],
            language: Language::default(),
        }
    }
}

impl FieldContent {
    fn new(field: &SchemaField, min_stem_characters: usize) -> Self {
        let terms = |dictionary, stemmed| {
            FieldValues::Terms(TermField::new(dictionary, stemmed, min_stem_characters))
        };
        let values = match &field.kind {
            SchemaFieldKind::Text(text) => terms(
                TermDictionary::new(text.phonetic.is_some(), text.suffix_trie),
                !text.no_stem,
            ),
            SchemaFieldKind::Tag(tag) => terms(TermDictionary::new(false, tag.suffix_trie), false),
            SchemaFieldKind::Numeric | SchemaFieldKind::Geo => {
                FieldValues::Numbers(NumberField::new(!field.no_index))
            }
            SchemaFieldKind::Shape(_) => FieldValues::Shapes(ShapeField::default()),
            SchemaFieldKind::Vector(options) => FieldValues::Vectors(VectorIndex::new(options)),
        };
        Self {
            values,
            missing: field.index_missing.then(RoaringBitmap::new),
            differing: (matches!(field.kind, SchemaFieldKind::Tag(_)) && !field.sortable)
                .then(RoaringBitmap::new),
            sort_texts: Vec::new(),
            sort_text_bytes: 0,
        }
    }

    fn set(&mut self, context: &FieldContext<'_>, input: PreparedField) {
        let FieldContext { id, language, .. } = *context;
        for (set, is_member) in [
            (&mut self.missing, input.missing),
            (&mut self.differing, input.differs_from_tags),
        ] {
            if let Some(set) = set {
                match is_member {
                    true => set.insert(id),
                    false => set.remove(id),
                };
            }
        }
        self.set_sort_text(id as usize, input.sort_text);
        match (&mut self.values, input.value) {
            (FieldValues::Terms(field), PreparedValue::Terms(range)) => {
                field.set(id, &context.terms[range], language);
            }
            (FieldValues::Numbers(field), PreparedValue::Numbers(numbers)) => field.set(id, &numbers),
            (FieldValues::Shapes(field), PreparedValue::Shapes(shapes)) => field.set(id, shapes),
            (FieldValues::Vectors(field), PreparedValue::Vectors(vectors)) => {
                field.set(id, Some(*vectors));
            }
            (FieldValues::Terms(field), _) => field.set(id, &[], language),
            (FieldValues::Numbers(field), _) => field.set(id, &[]),
            (FieldValues::Shapes(field), _) => field.set(id, Box::default()),
            (FieldValues::Vectors(field), _) => field.set(id, None),
        }
    }

    /// Reads part of the value of document `id`, so that [`preload`] pulls it into the CPU cache. The result is
    /// arbitrary.
    #[inline]
    fn any_value(&self, id: DocumentId) -> u32 {
        match &self.values {
            FieldValues::Terms(field) => field.terms(id).first().copied().unwrap_or_default(),
            FieldValues::Numbers(field) => field.first(id).is_some().into(),
            FieldValues::Shapes(_) | FieldValues::Vectors(_) => 0,
        }
    }

    fn set_sort_text(&mut self, id: usize, text: Option<ShortBytes>) {
        if text.is_some() && self.sort_texts.len() <= id {
            self.sort_texts.resize(id + 1, None);
        }
        if let Some(stored) = self.sort_texts.get_mut(id) {
            self.sort_text_bytes -= stored.as_ref().map_or(0, ShortBytes::heap_bytes);
            self.sort_text_bytes += text.as_ref().map_or(0, ShortBytes::heap_bytes);
            *stored = text;
        }
    }
}
