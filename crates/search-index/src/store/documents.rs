//! The documents of one partition: their IDs, keys and other per-document metadata.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;

use roaring::RoaringBitmap;

use super::id_table::IdTable;
use super::postings::DocumentId;
use crate::fingerprint::DocumentFingerprints;
use crate::memory::{map_bytes, tree_bytes, vec_bytes};
use crate::prepare::PreparedDocument;
use crate::short_bytes::{ShortBytes, leading_bytes};
use crate::statistics::scaled_length;

#[derive(Debug, Default)]
pub(crate) struct DocumentTable {
    ids: IdTable,
    present: RoaringBitmap,
    free_ids: Vec<DocumentId>,
    rankings: Vec<DocumentRanking>,
    details: Vec<DocumentDetails>,
    by_expiry: BTreeSet<(i64, DocumentId)>,
    count_per_slot: foldhash::HashMap<u16, u32>,
    /// The longest common prefix of the index's key prefixes (the PREFIX arguments).
    key_prefix: Box<[u8]>,
    key_bytes: usize,
    total_length: u64,
}

/// The data that a query reads for every match. Separate from `DocumentDetails`, so that four fit in a cache line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DocumentRanking {
    /// The key's length, followed by its first 7 bytes after the common prefix. Breaks most ties without reading the
    /// key.
    pub(crate) key_start: u64,
    pub(crate) length: f32,
    pub(crate) score: f32,
}

#[derive(Debug, Default)]
pub(crate) struct DocumentDetails {
    pub(crate) key: ShortBytes,
    pub(crate) fingerprints: DocumentFingerprints,
    pub(crate) highest_frequency: f32,
    pub(crate) slot: u16,
    expires: bool,
    expires_at_ms: i64,
}

impl DocumentTable {
    /// Creates a table for keys that start with one of `prefixes`.
    pub(super) fn new(prefixes: &[Box<[u8]>]) -> Self {
        let common = prefixes.iter().map(|prefix| &**prefix).reduce(|left, right| {
            let shared = left.iter().zip(right).take_while(|(a, b)| a == b).count();
            &left[..shared]
        });
        Self {
            key_prefix: common.unwrap_or_default().into(),
            ..Self::default()
        }
    }

    /// Adds or updates a document. Returns its ID, or `None` if its indexed values are unchanged.
    pub(super) fn put(&mut self, document: &PreparedDocument) -> Option<DocumentId> {
        let hash = self.ids.hash(&document.key);
        let known = self.ids.find(hash, |id| self.details(id).key == document.key);
        let id = known.unwrap_or_else(|| self.add(hash, document));
        if !self.update(id, document.expires_at_ms, document.fingerprints) && known.is_some() {
            return None;
        }
        self.details[id as usize].highest_frequency = document.highest_frequency;
        let ranking = &mut self.rankings[id as usize];
        self.total_length =
            self.total_length + scaled_length(document.length) - scaled_length(ranking.length);
        ranking.length = document.length;
        ranking.score = document.score;
        Some(id)
    }

    /// Sets the expiry time and the fingerprints of a document. Returns `true` if the fingerprints have changed.
    pub(super) fn update(
        &mut self,
        id: DocumentId,
        expires_at_ms: Option<i64>,
        fingerprints: DocumentFingerprints,
    ) -> bool {
        self.set_expiry(id, expires_at_ms);
        std::mem::replace(&mut self.details[id as usize].fingerprints, fingerprints) != fingerprints
    }

    /// Removes a document and returns the ID that it had.
    pub(super) fn remove(&mut self, key: &ShortBytes) -> Option<DocumentId> {
        let id = self.find(key)?;
        self.set_expiry(id, None);
        self.ids.remove(self.ids.hash(key), id);
        self.present.remove(id);
        self.free_ids.push(id);
        let details = std::mem::take(&mut self.details[id as usize]);
        self.key_bytes -= details.key.heap_bytes();
        self.total_length -= scaled_length(std::mem::take(&mut self.rankings[id as usize]).length);
        if let Entry::Occupied(mut count) = self.count_per_slot.entry(details.slot) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
        Some(id)
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<DocumentId> {
        let key = &ShortBytes::new(key);
        (self.ids).find(self.ids.hash(key), |id| self.details(id).key == *key)
    }

    #[inline]
    pub(crate) fn ranking(&self, id: DocumentId) -> DocumentRanking {
        self.rankings[id as usize]
    }

    #[inline]
    pub(crate) fn details(&self, id: DocumentId) -> &DocumentDetails {
        &self.details[id as usize]
    }

    pub(crate) fn all(&self) -> &RoaringBitmap {
        &self.present
    }

    /// Returns the documents that have expired, but whose keys have not been deleted yet.
    pub(crate) fn expired(&self, now_ms: i64) -> impl Iterator<Item = DocumentId> {
        self.by_expiry
            .range(..=(now_ms, DocumentId::MAX))
            .map(|(_, id)| *id)
    }

    /// Returns the hash slots that have documents.
    pub(crate) fn slots(&self) -> impl ExactSizeIterator<Item = u16> {
        self.count_per_slot.keys().copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.ids.len()
    }

    /// Returns an exclusive upper bound on the document IDs.
    pub(crate) fn id_limit(&self) -> usize {
        self.details.len()
    }

    /// Returns the sum of `scaled_length` over all documents.
    pub(crate) fn total_length(&self) -> u64 {
        self.total_length
    }

    pub(super) fn key_table_bytes(&self) -> usize {
        self.ids.bytes() + self.key_bytes
    }

    pub(super) fn bytes(&self) -> usize {
        self.key_table_bytes()
            + self.id_limit() / 8
            + vec_bytes(&self.free_ids)
            + vec_bytes(&self.rankings)
            + vec_bytes(&self.details)
            + tree_bytes(&self.by_expiry)
            + map_bytes(&self.count_per_slot)
    }

    fn add(&mut self, hash: u32, document: &PreparedDocument) -> DocumentId {
        let id = self.free_ids.pop().unwrap_or_else(|| {
            self.rankings.push(DocumentRanking::default());
            self.details.push(DocumentDetails::default());
            (self.details.len() - 1) as DocumentId
        });
        self.ids.insert(hash, id);
        self.present.insert(id);
        self.rankings[id as usize].key_start = self.key_start(&document.key);
        self.details[id as usize].key = document.key.clone();
        self.details[id as usize].slot = document.slot;
        self.key_bytes += document.key.heap_bytes();
        *self.count_per_slot.entry(document.slot).or_default() += 1;
        id
    }

    /// Returns an abbreviated sort key for `key`. If the results for two keys differ, they compare in the same order as
    /// [`crate::compare_keys`] gives the keys.
    fn key_start(&self, key: &[u8]) -> u64 {
        let Ok(length) = u8::try_from(key.len()) else {
            return u64::MAX;
        };
        let bytes = match key.strip_prefix(&*self.key_prefix) {
            Some(rest) => leading_bytes(rest),
            None if *key < *self.key_prefix => 0,
            None => u64::MAX,
        };
        u64::from(length) << 56 | bytes >> 8
    }

    fn set_expiry(&mut self, id: DocumentId, expires_at_ms: Option<i64>) {
        let details = &mut self.details[id as usize];
        let previous = details.expires.then_some(details.expires_at_ms);
        if previous == expires_at_ms {
            return;
        }
        if let Some(at_ms) = previous {
            self.by_expiry.remove(&(at_ms, id));
        }
        details.expires = expires_at_ms.is_some();
        if let Some(at_ms) = expires_at_ms {
            details.expires_at_ms = at_ms;
            self.by_expiry.insert((at_ms, id));
        }
    }
}
