//! Changes an index.
//!
//! Must not know: queries.

use super::SearchIndex;
use crate::prepare::PreparedDocument;
use crate::queue::SharedPartition;
use crate::store::IndexChange;
use crate::{DocumentTooLarge, IndexingError, ShortBytes, SourceDocument};

/// Changes that a query sees together or not at all. The commit ends when this value is dropped.
///
/// Two commits that change the same key must not overlap.
#[derive(Debug)]
pub struct IndexCommit<'a> {
    index: &'a SearchIndex,
    /// The partition that lists this commit as running.
    home: &'a SharedPartition,
    version: u64,
}

impl SearchIndex {
    /// Begins a commit. It may change any key. `slot` should be the slot of one of them, which spreads the bookkeeping
    /// over the partitions.
    pub fn begin_commit(&self, slot: u16) -> IndexCommit<'_> {
        let home = self.partition(slot);
        IndexCommit {
            index: self,
            home,
            version: home.begin_commit(),
        }
    }
}

impl IndexCommit<'_> {
    /// Returns the commit's version. Only a view with a higher version contains the commit.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Adds or replaces a document. The key is removed from the index instead if a value is invalid for its field, or if
    /// the document may need more than `max_bytes`. That estimate depends only on the document and the definition.
    pub fn put(&self, document: &SourceDocument<'_>, max_bytes: usize) -> Result<(), IndexingError> {
        (self.try_put(document, max_bytes)).inspect_err(|_| self.remove(document.key, document.slot))
    }

    /// Removes a document, if it is present.
    pub fn remove(&self, key: &[u8], slot: u16) {
        (self.index.partition(slot)).submit(IndexChange::Remove(ShortBytes::new(key)), self.version);
    }

    fn try_put(&self, document: &SourceDocument<'_>, max_bytes: usize) -> Result<(), IndexingError> {
        let partition = self.index.partition(document.slot);
        let definition = partition.definition.read();
        let fingerprints = self.index.fingerprints(&definition, document)?;
        // Fast path for writes that change only numbers or the expiry time. Such writes are common, and can skip the
        // expensive processing of text and vectors.
        if (partition.lock_if_idle(self.version))
            .is_some_and(|mut content| content.update_numbers(document, fingerprints))
        {
            return Ok(());
        }
        let prepared = PreparedDocument::new(&definition, document, fingerprints)?;
        drop(definition);
        if prepared.stored_bytes() > max_bytes {
            return Err(DocumentTooLarge::Memory.into());
        }
        partition.submit(IndexChange::Put(prepared), self.version);
        Ok(())
    }
}

impl Drop for IndexCommit<'_> {
    fn drop(&mut self) {
        self.home.end_commit(self.version);
    }
}
