//! Tests of the whole crate on a keyspace, with files that fail on request.

mod durable;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use holdfast_storage::access::AccessPolicy;
use holdfast_storage::cold::{ColdError, ColdValue, CoolingRule, Hand};
use holdfast_storage::data::{Data, Expiry, WarmError};
use holdfast_storage::effects::{Effects, Event};
use holdfast_storage::keyspace::{Keyspace, StripeSet};
use holdfast_storage::value::ValueRef;
use nix::libc::{EIO, ENOSPC};
use parking_lot::{Mutex, RwLock};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::{
    AofNeed, Conditions, Cooler, Directory, DiskStatus, SegmentFile, SegmentFiles, StoredSegment, Tier,
    TierSettings,
};

/// Files in memory.
#[derive(Debug, Default)]
struct FakeDisk {
    files: Mutex<BTreeMap<u64, Vec<u8>>>,
    /// The size of each file at its last sync.
    synced: Mutex<BTreeMap<u64, usize>>,
    /// The error of all reads and writes.
    errno: Mutex<Option<i32>>,
    /// Reads hang while this is locked for writing.
    gate: RwLock<()>,
}

#[derive(Debug)]
struct Fake(Arc<FakeDisk>, u64);

impl Fake {
    fn check(&self) -> io::Result<()> {
        self.0
            .errno
            .lock()
            .map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(errno)))
    }
}

impl SegmentFiles for Fake {
    fn create(&self, id: u64) -> io::Result<Box<dyn SegmentFile>> {
        self.check()
            .map(|()| Box::new(Self(Arc::clone(&self.0), id)) as _)
    }
    fn open(&self, id: u64, min_bytes: u64) -> io::Result<Box<dyn SegmentFile>> {
        let bytes = self.0.files.lock().get(&id).map(Vec::len);
        bytes
            .filter(|bytes| *bytes as u64 >= min_bytes)
            .ok_or(io::ErrorKind::NotFound)?;
        self.create(id)
    }
    fn stored_bytes(&self, id: u64) -> io::Result<u64> {
        let bytes = self.0.files.lock().get(&id).map(Vec::len);
        Ok(bytes.ok_or(io::ErrorKind::NotFound)? as u64)
    }
    fn list(&self) -> io::Result<Vec<StoredSegment>> {
        // No mark is stored, as if every rename had failed.
        let stored = |(id, file): (&u64, &Vec<u8>)| StoredSegment {
            id: *id,
            bytes: file.len() as u64,
            need: AofNeed::No,
        };
        Ok(self.0.files.lock().iter().map(stored).collect())
    }
    fn mark(&self, _: &[u64], _: AofNeed) -> io::Result<()> {
        self.check()
    }
    fn set_aside(&self, _: &[u64], _: &[u64]) -> io::Result<std::path::PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn need(&self) -> io::Result<AofNeed> {
        self.check().map(|()| AofNeed::Maybe)
    }
    fn set_need(&self, _: AofNeed) -> io::Result<()> {
        self.check()
    }
    fn closed_aof_bytes(&self) -> Option<u64> {
        None
    }
    fn set_closed_aof_bytes(&self, _: u64) -> io::Result<()> {
        self.check()
    }
    fn remove(&self, id: u64) -> io::Result<()> {
        self.0.files.lock().remove(&id);
        Ok(())
    }
    fn free_bytes(&self) -> io::Result<u64> {
        Ok(1 << 30)
    }
    fn default_max_bytes(&self) -> io::Result<u64> {
        Ok(1 << 29)
    }
}

impl SegmentFile for Fake {
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let _open = self.0.gate.read();
        self.check()?;
        let files = self.0.files.lock();
        let bytes = files
            .get(&self.1)
            .and_then(|file| file.get(offset as usize..))
            .unwrap_or_default();
        Ok(bytes[..len.min(bytes.len())].to_vec())
    }
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.check()?;
        let mut files = self.0.files.lock();
        let file = files.entry(self.1).or_default();
        file.resize(offset as usize, 0);
        file.extend_from_slice(bytes);
        file.resize(file.len().next_multiple_of(4096), 0);
        Ok(())
    }
    fn sync(&self) -> io::Result<()> {
        self.check()?;
        let bytes = self.0.files.lock()[&self.1].len();
        self.0.synced.lock().insert(self.1, bytes);
        Ok(())
    }
}

struct Fixture {
    keyspace: Keyspace,
    tier: Tier,
    disk: Arc<FakeDisk>,
    cooler: Cooler,
}

/// Segments have 64 KiB, or 64 values.
const SETTINGS: TierSettings = TierSettings {
    compresses: false,
    encrypts: false,
    max_bytes: 4 << 20,
    read_timeout: Duration::from_secs(60),
};

fn key(n: usize) -> Vec<u8> {
    format!("key{n:04}").into_bytes()
}

fn text(n: usize) -> Vec<u8> {
    format!("secret{n:04}").repeat(100).into_bytes()
}

impl Fixture {
    fn new(settings: TierSettings, keys: usize) -> Self {
        let fixture = Self::on(Arc::default(), settings);
        (0..keys).for_each(|n| fixture.set(n, n));
        fixture
    }

    fn on(disk: Arc<FakeDisk>, settings: TierSettings) -> Self {
        let (keyspace, tier) = (Keyspace::new(2, 4), Tier::default());
        tier.use_disk(&keyspace, Fake(Arc::clone(&disk), 0), 2).unwrap();
        tier.configure(settings);
        Self {
            keyspace,
            tier,
            disk,
            cooler: Cooler::default(),
        }
    }

    fn with_data<R>(&self, f: impl FnOnce(&mut Data<'_, '_>) -> R) -> R {
        let (mut effects, mut rng) = (Effects::default(), SmallRng::seed_from_u64(1));
        f(&mut Data::new(
            &mut self.keyspace.lock(&StripeSet::All),
            0,
            1,
            &mut effects,
            &mut rng,
        ))
    }

    fn set(&self, n: usize, version: usize) {
        self.with_data(|data| data.set_string(&key(n), &text(version), Expiry::Clear, Event::SET));
    }

    fn get(&self, n: usize) -> Result<Vec<u8>, WarmError> {
        self.with_data(|data| {
            data.warm([key(n)])
                .map(|()| data.string(&key(n)).unwrap().unwrap().to_vec())
        })
    }

    fn cold(&self, n: usize) -> Option<ColdValue> {
        self.with_data(|data| Some(data.peek_entry(&key(n))?.cold()?.to_owned()))
    }

    /// Runs the cooler for many turns, as if memory were full or empty.
    fn run(&mut self, is_full: bool) {
        (0..200).for_each(|_| self.step(is_full));
    }

    fn step(&mut self, is_full: bool) {
        let conditions = Conditions {
            used_bytes: if is_full { 1 << 20 } else { 0 },
            limit_bytes: 1 << 20,
            pack_after: None,
            is_loading: false,
            access: AccessPolicy::default(),
            now_ms: 1,
        };
        self.cooler.step(&self.tier, &self.keyspace, &conditions);
    }

    fn cool_all(&self, keys: usize) {
        for key in (0..keys).map(key) {
            let cool = |value: ValueRef<'_>| self.tier.cool(&key, value, usize::MAX);
            self.keyspace.lock(&StripeSet::All).cool(0, &key, cool);
        }
    }
}

#[test]
fn damage_is_detected_and_costs_only_the_damaged_records() {
    type Damage = fn(&mut Vec<u8>);
    let damages: [Damage; 5] = [
        |file| file[5000] ^= 1,
        |file| file[1040] ^= 1,
        |file| file[4096..8192].fill(0),
        |file| file.copy_within(1040..2080, 0),
        |file| file.truncate(62_000),
    ];
    for (damage, encrypts) in damages
        .into_iter()
        .flat_map(|damage| [(damage, false), (damage, true)])
    {
        let fixture = Fixture::new(TierSettings { encrypts, ..SETTINGS }, 100);
        fixture.cool_all(100);
        let (id, file) = fixture.disk.files.lock().clone().pop_first().unwrap();
        assert_eq!(
            file.windows(6).any(|part| part == b"secret" || part == b"key000"),
            !encrypts
        );
        damage(fixture.disk.files.lock().get_mut(&id).unwrap());
        let mut sweep = fixture.keyspace.cold_store.get().unwrap().sweep();
        let swept = std::iter::from_fn(|| sweep.next_record().map(|_| ())).count();
        let is_lost = |n: &usize| match fixture.get(*n) {
            Ok(value) => (assert_eq!(value, text(*n)), false).1,
            Err(error) => (assert_eq!(error, ColdError::Damaged.into()), true).1,
        };
        let lost = (0..100).filter(is_lost).count();
        assert!(
            (1..=5).contains(&lost) && swept == 100 - lost,
            "{lost} lost, {swept} swept"
        );
    }
}

#[test]
fn a_failed_write_loses_nothing_and_is_repeated() {
    for (errno, status) in [(EIO, DiskStatus::Failing), (ENOSPC, DiskStatus::Full)] {
        let mut fixture = Fixture::new(SETTINGS, 200);
        fixture.cool_all(10);
        *fixture.disk.errno.lock() = Some(errno);
        fixture.cool_all(200);
        assert_eq!(fixture.tier.status(), status);
        assert!(!fixture.cooler.can_make_room(&fixture.tier));
        (0..200).for_each(|n| assert_eq!(fixture.get(n), Ok(text(n))));
        *fixture.disk.errno.lock() = None;
        while fixture.tier.status() != DiskStatus::Ok {
            fixture.run(false);
        }
        fixture.cool_all(200);
        assert_eq!(fixture.tier.usage().disk_values, 200);
        *fixture.disk.errno.lock() = Some(EIO);
        assert_eq!(fixture.get(0), Err(ColdError::Io(EIO).into()));
        *fixture.disk.errno.lock() = None;
        (0..200).for_each(|n| assert_eq!(fixture.get(n), Ok(text(n))));
    }
}

#[test]
fn readers_of_one_key_share_a_read_which_times_out_and_recovers() {
    let read_timeout = Duration::from_millis(10);
    let fixture = Fixture::new(
        TierSettings {
            read_timeout,
            ..SETTINGS
        },
        100,
    );
    fixture.cool_all(100);
    let (cold, closed) = (fixture.cold(0).unwrap(), fixture.disk.gate.write());
    let reads: Vec<_> = (0..1000).filter_map(|_| cold.as_ref().start_read()).collect();
    assert_eq!(fixture.get(0), Err(ColdError::Timeout.into()));
    drop(closed);
    while reads[0].wait().is_err() {}
    assert_eq!(fixture.get(0), Ok(text(0)));
    assert_eq!(fixture.tier.counters.reads.load(Relaxed), 1);
}

#[test]
fn cleaning_moves_live_records_even_after_swapdb_and_then_rests() {
    let mut fixture = Fixture::new(SETTINGS, 640);
    fixture.cool_all(640);
    fixture.get(0).unwrap();
    (0..640).filter(|n| n % 4 != 0).for_each(|n| fixture.set(n, 0));
    fixture.with_data(|data| data.swap_databases(0, 1));
    fixture.run(false);
    fixture.with_data(|data| data.swap_databases(0, 1));
    let (usage, written) = (
        fixture.tier.usage(),
        fixture.tier.counters.written_bytes.load(Relaxed),
    );
    assert!(usage.file_bytes < 2 * usage.live_bytes, "{usage:?}");
    (0..640)
        .step_by(4)
        .for_each(|n| assert_eq!(fixture.get(n), Ok(text(n))));
    fixture.run(false);
    assert_eq!(fixture.tier.counters.written_bytes.load(Relaxed), written);
    fixture.with_data(|data| data.flush(None));
    fixture.run(false);
    assert_eq!(
        (fixture.tier.usage().file_bytes, fixture.disk.files.lock().len()),
        (0, 0)
    );
}

#[test]
fn a_value_that_changes_while_it_is_written_stays_hot() {
    let (fixture, mut hand) = (Fixture::new(SETTINGS, 40), Hand::default());
    let rule = CoolingRule::LeastUsed {
        may_write: true,
        spares_used: true,
    };
    for _ in 0..8 {
        let step = hand.step(&fixture.keyspace, rule, usize::MAX, |value, _| value.duplicate());
        step.finish(&fixture.keyspace, |chosen, value| {
            let changed = (0..40).step_by(2).find(|n| key(*n) == chosen);
            changed.inspect(|n| fixture.set(*n, 99));
            fixture.tier.cool(chosen, value.as_ref(), usize::MAX)
        });
    }
    for n in 0..40 {
        assert_eq!(fixture.cold(n).is_some(), n % 2 == 1);
        assert_eq!(fixture.get(n), Ok(text(if n % 2 == 1 { n } else { 99 })));
    }
}

#[test]
fn a_large_value_moves_and_keys_that_cannot_move_end_the_wait_for_room() {
    let mut fixture = Fixture::new(SETTINGS, 0);
    let large = vec![7; 300 << 10];
    fixture.with_data(|data| data.set_string(&key(0), &large, Expiry::Clear, Event::SET));
    let (mut hand, rule) = (
        Hand::default(),
        CoolingRule::LeastUsed {
            may_write: true,
            spares_used: true,
        },
    );
    for _ in 0..8 {
        let step = hand.step(&fixture.keyspace, rule, usize::MAX, |value, _| value.duplicate());
        step.finish(&fixture.keyspace, |key, value| {
            fixture.tier.cool(key, value.as_ref(), usize::MAX)
        });
    }
    assert!(fixture.cold(0).is_some());
    fixture.run(true);
    assert!(!fixture.cooler.can_make_room(&fixture.tier));
    fixture.run(false);
    assert!(fixture.cooler.can_make_room(&fixture.tier));
    assert_eq!(fixture.get(0), Ok(large));
}

#[test]
fn a_value_that_is_always_in_use_moves_if_writers_wait() {
    let mut fixture = Fixture::new(SETTINGS, 400);
    let mut steps = 0;
    while fixture.tier.usage().disk_values == 0 {
        (0..400).for_each(|n| drop(fixture.get(n)));
        fixture.step(true);
        steps += 1;
        assert!(steps < 200);
    }
}

#[test]
fn the_size_without_compression_is_known_before_a_value_is_loaded() {
    let value = ValueRef::Str {
        bytes: &[0; 500_000],
        raw: true,
    };
    let fixture = Fixture::new(
        TierSettings {
            compresses: true,
            ..SETTINGS
        },
        0,
    );
    for tier in [&fixture.tier, &Tier::default()] {
        let cold = tier.cool(b"k", value, usize::MAX).unwrap();
        assert!(cold.as_ref().size() < 1000 && (350_000..750_000).contains(&cold.as_ref().loaded_size()));
    }
}

#[test]
fn a_new_dictionary_follows_the_data_and_old_values_stay_readable() {
    let (tier, mut packed) = (Tier::default(), Vec::new());
    for period in 0..2_u64 {
        let mut rng = SmallRng::seed_from_u64(period);
        let common: Vec<u8> = (0..4000).map(|_| rand::RngExt::random(&mut rng)).collect();
        for n in 0..6000 {
            let bytes = &[&common[..], &key(n)].concat();
            let cold = tier.cool(b"k", ValueRef::Str { bytes, raw: true }, 0);
            if n == 5999 {
                packed.push((cold.unwrap(), bytes.clone()));
            }
        }
    }
    for (cold, expected) in packed {
        assert!(
            cold.as_ref().size() < expected.len() / 2,
            "{}",
            cold.as_ref().size()
        );
        assert_eq!(
            holdfast_rdb::exact::encode(cold.as_ref().load().unwrap().as_ref()),
            expected
        );
    }
}

#[test]
fn a_directory_reads_any_range_and_removes_only_unneeded_segments() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("other.segment"), "").unwrap();
    let (directory, bytes) = (Directory::open(dir.path()).unwrap(), text(1).repeat(10));
    let file = directory.create(1).unwrap();
    file.write(0, &bytes).unwrap();
    assert_eq!(file.read(777, 5000).unwrap(), bytes[777..5777]);
    assert_eq!(file.read(12_000, 5000).unwrap(), [0; 288]);
    assert_eq!(file.read(20_001, 10).unwrap(), []);
    assert!(Directory::open(dir.path()).is_err());
    directory.set_need(AofNeed::Yes).unwrap();
    drop(directory);
    let directory = Directory::open(dir.path()).unwrap();
    let (id, bytes, need) = (1, 12_288, AofNeed::No);
    assert_eq!(directory.list().unwrap(), [StoredSegment { id, bytes, need }]);
    assert!(directory.open(1, 12_288).is_ok() && directory.open(1, 12_289).is_err());
    assert_eq!(directory.need().unwrap(), AofNeed::Yes);
    directory.set_need(AofNeed::No).unwrap();
    drop(directory);
    Directory::open(dir.path()).unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 2);
}
