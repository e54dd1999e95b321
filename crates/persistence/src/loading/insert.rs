//! Inserts RDB keys into the keyspace. Decides which keys are skipped or rejected, and counts them.
//!
//! Must not know: threads, where the keys come from.

use holdfast_engine::cold::LoadCooler;
use holdfast_rdb::file::{FileError, RdbRecord};
use holdfast_replication_log as replication;
use holdfast_resp::encode_command;
use holdfast_storage::access;
use holdfast_storage::data::{Data, NewValue};
use holdfast_storage::effects::Effects;
use holdfast_storage::encoding::entry::MAX_EMBSTR_BYTES;
use holdfast_storage::keyspace::{HashedKey, Keyspace, Locked};
use holdfast_storage::user_data;
use holdfast_storage::value::{Value, ValueRef};
use rand::rngs::SmallRng;

use super::stream::{LoadOptions, Loaded};
use super::{Existing, LoadError};

/// An error and its file offset.
pub(super) struct LoadFailure {
    pub(super) offset: u64,
    pub(super) error: LoadError,
}

impl From<FileError> for LoadFailure {
    fn from(error: FileError) -> Self {
        let offset = match &error {
            FileError::Damaged { offset, .. }
            | FileError::Foreign { offset, .. }
            | FileError::Unsupported { offset, .. } => *offset,
            FileError::Magic | FileError::Version(_) | FileError::References(_) => 0,
            FileError::Checksum { .. } => u64::MAX,
        };
        Self {
            offset,
            error: error.into(),
        }
    }
}

/// The numbers of keys that were loaded, skipped as expired, and skipped as empty.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LoadCounts {
    keys: u64,
    expired: u64,
    empty: u64,
}

impl LoadCounts {
    pub(super) fn add_to(self, loaded: &mut Loaded) {
        loaded.keys += self.keys;
        loaded.expired += self.expired;
        loaded.empty += self.empty;
    }
}

/// A key without its value.
pub(super) struct Key<'a> {
    pub(super) name: &'a [u8],
    pub(super) db: u32,
    pub(super) expire_at_ms: Option<i64>,
    pub(super) idle_s: Option<u64>,
    pub(super) freq: Option<u8>,
    pub(super) is_protected: bool,
}

/// Whether the stripes are locked already.
pub(super) enum LockMode<'l, 'k> {
    Free,
    Held(&'l mut Locked<'k>),
}

/// Puts keys into the keyspace.
pub(super) struct Inserter<'o, 'k> {
    options: &'o LoadOptions,
    target: &'k Keyspace,
    rng: SmallRng,
    cooler: Option<LoadCooler>,
    pub(super) counts: LoadCounts,
    /// Whether a DEL is written to the replication log for each skipped key.
    pub(super) logs: bool,
}

impl<'o, 'k> Inserter<'o, 'k> {
    pub(super) fn new(options: &'o LoadOptions, target: &'k Keyspace) -> Self {
        Self {
            options,
            target,
            rng: rand::make_rng(),
            cooler: options.cooler.clone(),
            counts: LoadCounts::default(),
            logs: false,
        }
    }

    pub(super) fn record(
        &mut self,
        place: LockMode<'_, 'k>,
        effects: &mut Effects,
        offset: u64,
        record: RdbRecord,
    ) -> Result<(), LoadFailure> {
        let key = Key {
            name: &record.key,
            db: record.db,
            expire_at_ms: record.expire_at_ms,
            idle_s: record.idle_s,
            freq: record.freq,
            is_protected: record.is_protected,
        };
        self.insert(place, effects, offset, &key, record.value.map(NewValue::Value))
    }

    pub(super) fn insert(
        &mut self,
        place: LockMode<'_, 'k>,
        effects: &mut Effects,
        offset: u64,
        key: &Key<'_>,
        value: Option<NewValue<'_>>,
    ) -> Result<(), LoadFailure> {
        let databases = self.target.databases();
        if key.db >= databases {
            let error = LoadError::Database(key.db, databases);
            return Err(LoadFailure { offset, error });
        }
        let Some(mut value) = value else {
            tracing::info!(key = %user_data::redact(key.name.escape_ascii()), "skipping an empty key");
            self.counts.empty += 1;
            return Ok(());
        };
        let now_ms = self.options.now_ms;
        if !self.options.keep_expired && key.expire_at_ms.is_some_and(|at| at < now_ms) {
            self.counts.expired += 1;
            if let Some(log) = self.options.log.as_deref().filter(|_| self.logs) {
                let mut commands = Vec::new();
                encode_command(&mut commands, &[b"DEL", key.name]);
                log.append(replication::LogRecord {
                    db: key.db,
                    commands: &commands,
                });
            }
            return Ok(());
        }
        let access_ms = self.options.access.time_ms(now_ms);
        let clock = if self.options.access.lfu {
            key.freq.map(|freq| access::lfu_clock(access_ms, freq))
        } else {
            key.idle_s.map(|idle| access::lru_clock_idle(access_ms, idle))
        };
        let cold = self.cooler.as_mut().and_then(|cooler| match &mut value {
            NewValue::Text(bytes) => {
                let raw = bytes.len() > MAX_EMBSTR_BYTES;
                cooler.cool(key.name, ValueRef::Str { bytes, raw })
            }
            NewValue::Value(Value::Cold(_)) => None,
            NewValue::Value(value) => cooler.cool_value(key.name, value),
        });
        let value = cold.map_or(value, |cold| NewValue::Value(Value::Cold(cold)));
        let hash = self.target.hash(key.name);
        let (mut own, held);
        let locked = match place {
            LockMode::Free => {
                own = self.target.lock_one(self.target.stripe_of(hash.slot));
                &mut own
            }
            LockMode::Held(locked) => {
                held = locked;
                held
            }
        };
        let hashed = [HashedKey { key: key.name, hash }];
        let mut data = Data::new(locked, key.db, now_ms, effects, &mut self.rng);
        data.access = self.options.access;
        data.cache_hashes(&hashed);
        let replace = self.options.existing == Existing::Replace;
        if !data.load(key.name, value, key.expire_at_ms, clock, replace) {
            let error = LoadError::Twice(user_data::redact(key.name.escape_ascii()), offset);
            return Err(LoadFailure { offset, error });
        }
        if key.is_protected {
            data.set_protection(key.db, key.name, true);
        }
        self.counts.keys += 1;
        Ok(())
    }
}
