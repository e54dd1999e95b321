//! Size limits for one document. They bound the memory usage and duration of a write, during which the key is locked.
//!
//! The size of the key's value is not a sufficient bound, because many fields can index the same data, and a JSON path
//! can select it many times.

use crate::{FieldInput, SourceDocument};

/// Maximum number of words and tags.
pub(crate) const MAX_DOCUMENT_TERMS: usize = 1 << 20;
/// Maximum size of all values together, in bytes.
const MAX_DOCUMENT_BYTES: usize = 64 << 20;
/// Maximum number of strings and numbers.
const MAX_DOCUMENT_VALUES: usize = 1 << 20;
/// Maximum number of vectors. Inserting one into a graph takes as long as indexing hundreds of words.
const MAX_DOCUMENT_VECTORS: usize = 4096;

/// The size limit that a document exceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // each variant is described by its message
pub enum DocumentTooLarge {
    #[error("The document has more than {MAX_DOCUMENT_TERMS} words and tags")]
    Terms,
    #[error("The indexed values of the document have more than {MAX_DOCUMENT_BYTES} bytes")]
    Bytes,
    #[error("The document has more than {MAX_DOCUMENT_VALUES} indexed values")]
    Values,
    #[error("The document has more than {MAX_DOCUMENT_VECTORS} vectors")]
    Vectors,
    #[error("The document needs more memory in its indexes than 'reserve-shares commands' allows")]
    Memory,
}

/// Running totals of a document's values. Each method fails once a total exceeds its limit.
#[derive(Debug, Default)]
pub struct DocumentSize {
    bytes: usize,
    values: usize,
    vectors: usize,
}

impl DocumentSize {
    /// Counts a string or a number.
    pub fn add_value(&mut self, bytes: usize) -> Result<(), DocumentTooLarge> {
        self.values += 1;
        self.bytes += bytes;
        if self.values > MAX_DOCUMENT_VALUES {
            return Err(DocumentTooLarge::Values);
        }
        if self.bytes > MAX_DOCUMENT_BYTES {
            return Err(DocumentTooLarge::Bytes);
        }
        Ok(())
    }

    /// Counts a JSON array that is read as a vector.
    pub fn add_vector(&mut self, components: usize) -> Result<(), DocumentTooLarge> {
        self.vectors += 1;
        if self.vectors > MAX_DOCUMENT_VECTORS {
            return Err(DocumentTooLarge::Vectors);
        }
        self.add_value(components * size_of::<f64>())
    }

    /// Checks all limits except the number of terms, which is known only after the text is analyzed.
    pub(crate) fn check(document: &SourceDocument<'_>) -> Result<(), DocumentTooLarge> {
        let mut size = Self::default();
        document.fields.iter().try_for_each(|input| size.add_field(input))
    }

    fn add_field(&mut self, input: &FieldInput<'_>) -> Result<(), DocumentTooLarge> {
        match input {
            FieldInput::Missing => Ok(()),
            FieldInput::Bytes(text) => self.add_value(text.len()),
            FieldInput::Strings(texts) => texts.iter().try_for_each(|text| self.add_value(text.len())),
            FieldInput::Numbers(numbers) => numbers.iter().try_for_each(|_| self.add_value(size_of::<f64>())),
            FieldInput::Vectors(vectors) => vectors
                .iter()
                .try_for_each(|vector| self.add_vector(vector.len())),
        }
    }
}
