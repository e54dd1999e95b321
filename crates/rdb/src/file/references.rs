//! References to values on disk. Only the base file of an AOF has them, and only with `tier-durable` (ADR 0073).
//!
//! ```text
//!   0xE0 list                                once, before the keys
//!   [expiry] [idle] [freq] 0xE1 key index stub
//! ```
//!
//! `index` selects a segment from the list. Redis and Valkey refuse both opcodes as unknown types.
//!
//! Must not know: what the list or a stub contains.

use std::sync::Arc;

use holdfast_storage::cold::{ColdGroup, ColdValue};
use holdfast_storage::value::Value;

use super::read::ItemFailure;
use crate::error::RdbError;

/// Opens the segments in a list, and returns their groups, or a message for the operator.
pub type OpenSegments = Box<dyn FnOnce(&[u8]) -> Result<Vec<Arc<ColdGroup>>, String> + Send>;

/// What a reader does with references.
#[derive(Default)]
pub enum References {
    /// They are an error.
    #[default]
    Refuse,
    /// Their keys are returned without values.
    Skip,
    /// Their keys are returned with cold values.
    Follow(OpenSegments),
}

/// The state of a reader.
#[derive(Default)]
pub(super) struct ReferenceReader {
    pub(super) mode: References,
    groups: Vec<Arc<ColdGroup>>,
    pub(super) count: u64,
}

impl std::fmt::Debug for ReferenceReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReferenceReader").finish_non_exhaustive()
    }
}

impl ReferenceReader {
    pub(super) fn open(&mut self, list: &[u8]) -> Result<(), ItemFailure> {
        match std::mem::take(&mut self.mode) {
            References::Refuse => {
                return Err(ItemFailure::References(
                    "it refers to values in a tier-dir, so only the server that wrote it can load it, as its append \
                     only file. Use a snapshot from BGSAVE instead"
                        .into(),
                ));
            }
            References::Skip => self.mode = References::Skip,
            References::Follow(open) => self.groups = open(list).map_err(ItemFailure::References)?,
        }
        Ok(())
    }

    pub(super) fn value(
        &mut self,
        key: &[u8],
        index: u64,
        stub: &[u8],
    ) -> Result<Option<Value>, ItemFailure> {
        self.count += 1;
        if matches!(self.mode, References::Skip) {
            return Ok(None);
        }
        let cold = (self.groups.get(index as usize)).and_then(|group| ColdValue::from_stub(key, group, stub));
        let cold = cold.ok_or_else(|| ItemFailure::Damaged(Some(key.to_vec()), RdbError::Reference))?;
        Ok(Some(Value::Cold(cold)))
    }
}
