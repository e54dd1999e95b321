//! The state that all threads share, and the ways in which one value becomes cold.
//!
//! Must not know: which values should go cold.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use holdfast_rdb::exact;
use holdfast_storage::cold::{
    ColdError, ColdForm, ColdGroup, ColdRead, ColdRef, ColdSource, ColdValue, MIN_COLD_BYTES,
};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::value::{Value, ValueRef};
use parking_lot::Mutex;

use crate::compress::{Compressor, Dictionary, plain_body, plain_len};
use crate::files::SegmentFiles;
use crate::stats::{DiskStatus, TierCounters, TierUsage, add};
use crate::writer::{Disk, Purpose, Writer};

/// Larger values are not packed, because a command unpacks them with their stripe locked.
pub(crate) const MAX_PACKED_BYTES: usize = 1 << 20;
/// The bytes that a packed value takes in its entry besides its body.
const PACKED_OVERHEAD_BYTES: usize = 11;

/// The settings that may change while the server runs.
#[derive(Clone, Copy, Debug)]
pub struct TierSettings {
    /// True to compress the values that go to disk.
    pub compresses: bool,
    /// True to encrypt the segments.
    pub encrypts: bool,
    /// The limit of all segments in bytes. 0 means [`SegmentFiles::default_max_bytes`].
    pub max_bytes: u64,
    /// The time after which a read fails.
    pub read_timeout: Duration,
}

/// The packed values and the values on disk of one server.
#[derive(Debug, Default)]
pub struct Tier {
    /// The counts of events.
    pub counters: Arc<TierCounters>,
    pub(crate) disk: OnceLock<Arc<Disk>>,
    /// Held during writes to disk. A thread that holds it must not lock a stripe.
    pub(crate) output: Mutex<Output>,
    /// The groups of packed values, one per dictionary.
    packed: Mutex<Vec<Weak<ColdGroup>>>,
    compresses: AtomicBool,
}

#[derive(Debug, Default)]
pub(crate) struct Output {
    pub(crate) compressor: Compressor,
    /// The group for new packed values, with its dictionary.
    packed: Option<(Arc<ColdGroup>, Arc<Dictionary>)>,
    pub(crate) writer: Writer,
}

impl Tier {
    /// Lets values of `keyspace` move to `files`, and starts the threads that read them. Call [`Self::configure`] next.
    ///
    /// # Errors
    /// Fails if the free space is unknown, or a thread cannot be started.
    pub fn use_disk(
        &self,
        keyspace: &Keyspace,
        files: impl SegmentFiles + 'static,
        read_threads: usize,
    ) -> io::Result<()> {
        let disk = Arc::new(Disk::new(Box::new(files), read_threads, &self.counters)?);
        let disk = self.disk.get_or_init(|| disk);
        keyspace.cold_store.get_or_init(|| Arc::<Disk>::clone(disk));
        keyspace.allow_cold_values();
        Ok(())
    }

    /// Applies the settings.
    pub fn configure(&self, settings: TierSettings) {
        self.compresses.store(settings.compresses, Relaxed);
        if let Some(disk) = self.disk.get() {
            let max_bytes = Some(settings.max_bytes).filter(|bytes| *bytes > 0);
            disk.max_bytes
                .store(max_bytes.unwrap_or(disk.default_max_bytes), Relaxed);
            disk.encrypts.store(settings.encrypts, Relaxed);
            (disk.pool.timeout_ms).store(settings.read_timeout.as_millis() as u64, Relaxed);
        }
    }

    /// Returns `true` after [`Self::use_disk`].
    #[inline]
    pub fn has_disk(&self) -> bool {
        self.disk.get().is_some()
    }

    /// Returns whether more values can go to disk.
    pub fn status(&self) -> DiskStatus {
        self.disk
            .get()
            .map_or(DiskStatus::Off, |disk| *disk.status.lock())
    }

    /// Returns `true` if the disk is full, and will have room again once enough keys on it have been removed.
    pub fn needs_garbage(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.needs_garbage())
    }

    /// Returns `true` if the disk is full, and the [`crate::Cooler`] can make room on it.
    pub fn is_reclaimable(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.is_reclaimable(false))
    }

    /// Returns what the cold values take.
    pub fn usage(&self) -> TierUsage {
        let mut usage = TierUsage::default();
        for group in self.packed.lock().iter().filter_map(Weak::upgrade) {
            usage.packed_values += group.values();
            usage.packed_bytes += group.bytes();
        }
        self.disk.get().inspect(|disk| disk.add_usage(&mut usage));
        usage
    }

    /// Returns a hot value as a cold one: on disk if there is a disk, and otherwise packed. Returns `None` if the value
    /// is too small, if it is larger than `max_bytes`, if it does not shrink, or if the disk is full or failing. May
    /// wait for the disk.
    pub fn cool(&self, key: &[u8], value: ValueRef<'_>, max_bytes: usize) -> Option<ColdValue> {
        if !self.has_disk() {
            return self.pack_value(key, value);
        }
        self.cool_from(key, value, bytes_to_cool(value, max_bytes)?)
    }

    /// Returns a hot value as a packed one, also if there is a disk. Returns `None` if the value is too small or too large, or if it
    /// does not shrink.
    pub fn pack_value(&self, key: &[u8], value: ValueRef<'_>) -> Option<ColdValue> {
        let bytes = bytes_to_cool(value, MAX_PACKED_BYTES)?;
        self.pack(key, ColdForm::of(value)?, &exact::encode(value), bytes)
    }

    /// Like [`Self::cool`], but for values of any size, and even if no memory is saved. Tests use this.
    pub fn cool_regardless(&self, key: &[u8], value: ValueRef<'_>) -> Option<ColdValue> {
        self.cool_from(key, value, usize::MAX)
    }

    fn cool_from(&self, key: &[u8], value: ValueRef<'_>, hot_bytes: usize) -> Option<ColdValue> {
        let form = ColdForm::of(value)?;
        match self.has_disk() {
            true => self.store(key, form, &exact::encode(value), Purpose::Cooling),
            false => self.pack(key, form, &exact::encode(value), hot_bytes),
        }
    }

    /// Returns a packed value, unless it would save less than an eighth of `hot_bytes`.
    pub(crate) fn pack(
        &self,
        key: &[u8],
        form: ColdForm,
        plain: &[u8],
        hot_bytes: usize,
    ) -> Option<ColdValue> {
        let Output {
            compressor, packed, ..
        } = &mut *self.output.lock();
        let body = compressor.compress(plain, &self.counters);
        let dictionary = compressor.dictionary();
        packed.take_if(|(_, own)| !Arc::ptr_eq(own, dictionary));
        let (group, _) = packed.get_or_insert_with(|| {
            let group = ColdGroup::new(
                PackedSource(Arc::clone(dictionary), Arc::clone(&self.counters)),
                false,
            );
            let mut groups = self.packed.lock();
            groups.retain(|group| group.strong_count() > 0);
            groups.push(Arc::downgrade(&group));
            (group, Arc::clone(dictionary))
        });
        let shrinks = body.len() + PACKED_OVERHEAD_BYTES <= hot_bytes - hot_bytes / 8;
        shrinks.then(|| ColdValue::new(key, group, form, &body))
    }

    /// Returns a value on disk, unless the disk is full or failing.
    pub(crate) fn store(
        &self,
        key: &[u8],
        form: ColdForm,
        plain: &[u8],
        purpose: Purpose,
    ) -> Option<ColdValue> {
        let disk = self.disk.get()?;
        let Output {
            compressor, writer, ..
        } = &mut *self.output.lock();
        let body = writer
            .may_append(purpose)
            .then(|| match self.compresses.load(Relaxed) {
                true => compressor.compress(plain, &self.counters),
                false => plain_body(plain),
            })?;
        writer.append(disk, (key, form, &body), compressor.dictionary(), purpose)
    }

    /// Calls [`Compressor::train_early`].
    pub(crate) fn train_early(&self) {
        self.output.lock().compressor.train_early(&self.counters);
    }

    /// Removes unused segments, and checks whether a disk that was full or failing can be used again.
    pub(crate) fn maintain(&self, disk: &Disk) {
        let has_freed = disk.remove_unused();
        let Output {
            compressor, writer, ..
        } = &mut *self.output.lock();
        writer.maintain(disk, compressor.dictionary(), has_freed);
    }
}

/// Returns the memory of a value, unless it is too small to go cold or exceeds `max_bytes`.
fn bytes_to_cool(value: ValueRef<'_>, max_bytes: usize) -> Option<usize> {
    Some(value.estimated_bytes()).filter(|bytes| (MIN_COLD_BYTES..=max_bytes).contains(bytes))
}

/// Loads the packed values of one dictionary.
#[derive(Debug)]
struct PackedSource(Arc<Dictionary>, Arc<TierCounters>);

impl ColdSource for PackedSource {
    fn load(&self, cold: ColdRef<'_>) -> Result<Value, ColdError> {
        add(&self.1.unpacked, 1);
        self.0.decode(cold.data(), cold.form())
    }

    fn start_read(&self, _: ColdRef<'_>) -> Option<Arc<dyn ColdRead>> {
        None
    }

    fn size(&self, data: &[u8]) -> usize {
        data.len()
    }

    fn loaded_size(&self, data: &[u8]) -> usize {
        plain_len(data)
    }
}
