//! Filters a full snapshot down to the keys of the migrating slots.
//!
//! Must not know: how commands are encoded, where they are sent.

use holdfast_cluster_state::SlotSet;
use holdfast_persistence_files::aof::Commands;
use holdfast_storage::cold::Part;
use holdfast_storage::slot::key_slot;
use holdfast_storage::snapshot::{Element, KeyMeta, SnapshotSink};
use holdfast_storage::value::{Kind, ValueRef};

/// A snapshot sink that writes only the keys in the given slots.
pub(super) struct OfSlots<'a> {
    slots: &'a SlotSet,
    pub(super) commands: Commands,
    /// True if the current collection's key is not in `slots`, so its elements must be skipped.
    skips: bool,
}

impl<'a> OfSlots<'a> {
    /// Creates an empty sink for the given slots.
    pub(super) fn new(slots: &'a SlotSet) -> Self {
        Self {
            slots,
            commands: Commands::default(),
            skips: false,
        }
    }
}

impl SnapshotSink for OfSlots<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        self.slots.contains(key_slot(key))
    }

    fn value(&mut self, meta: &KeyMeta<'_>, value: ValueRef<'_>) {
        if self.wants(meta.key) {
            self.commands.value(meta, value);
        }
    }

    fn part(&mut self, meta: &KeyMeta<'_>, whole: ValueRef<'_>, part: &Part) {
        self.commands.part(meta, whole, part);
    }

    fn begin(&mut self, meta: &KeyMeta<'_>, kind: Kind, len: usize) {
        self.skips = !self.wants(meta.key);
        if !self.skips {
            self.commands.begin(meta, kind, len);
        }
    }

    fn element(&mut self, element: Element<'_>) {
        if !self.skips {
            self.commands.element(element);
        }
    }

    fn end(&mut self) {
        if !self.skips {
            self.commands.end();
        }
    }

    fn written(&self) -> usize {
        self.commands.written()
    }
}
