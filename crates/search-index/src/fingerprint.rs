//! Hashes the indexed values of a document, so that a change can be detected without analyzing them.
//!
//! Must not know: partitions, text analysis.

use std::hash::{BuildHasher, Hash, Hasher};

use holdfast_search_query::schema::{IndexDefinition, SchemaFieldKind};

use crate::{FieldInput, SourceDocument};

/// Hashes of a document's indexed content, excluding its key and expiry time. Each hash is a sum of per-field hashes,
/// so both can be computed in one pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DocumentFingerprints {
    pub(crate) complete: u64,
    /// Like `complete`, but excludes the NUMERIC fields.
    pub(crate) without_numbers: u64,
}

impl DocumentFingerprints {
    pub(crate) fn new(
        seed: &impl BuildHasher,
        definition: &IndexDefinition,
        document: &SourceDocument<'_>,
    ) -> Self {
        let (mut complete, mut numbers) = (hash_properties(seed, document), 0_u64);
        for (position, hash) in hash_fields(seed, document).enumerate() {
            complete = complete.wrapping_add(hash);
            if (definition.fields.get(position)).is_some_and(|field| field.kind == SchemaFieldKind::Numeric) {
                numbers = numbers.wrapping_add(hash);
            }
        }
        Self {
            complete,
            without_numbers: complete.wrapping_sub(numbers),
        }
    }
}

/// Computes only [`DocumentFingerprints::complete`], which does not require the index definition.
pub(crate) fn complete_fingerprint(seed: &impl BuildHasher, document: &SourceDocument<'_>) -> u64 {
    hash_fields(seed, document).fold(hash_properties(seed, document), u64::wrapping_add)
}

fn hash_properties(seed: &impl BuildHasher, document: &SourceDocument<'_>) -> u64 {
    seed.hash_one((document.score.to_bits(), document.language))
}

fn hash_fields(seed: &impl BuildHasher, document: &SourceDocument<'_>) -> impl Iterator<Item = u64> {
    document.fields.iter().enumerate().map(|(position, input)| {
        let hasher = &mut seed.build_hasher();
        (position, std::mem::discriminant(input)).hash(hasher);
        match input {
            FieldInput::Missing => {}
            FieldInput::Bytes(text) => text.hash(hasher),
            FieldInput::Strings(texts) => texts.hash(hasher),
            FieldInput::Numbers(numbers) => hash_numbers(numbers, hasher),
            FieldInput::Vectors(vectors) => {
                vectors.len().hash(hasher);
                vectors.iter().for_each(|vector| hash_numbers(vector, hasher));
            }
        }
        hasher.finish()
    })
}

fn hash_numbers(numbers: &[f64], hasher: &mut impl Hasher) {
    numbers.len().hash(hasher);
    numbers.iter().for_each(|number| number.to_bits().hash(hasher));
}
