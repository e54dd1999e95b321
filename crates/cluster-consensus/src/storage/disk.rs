//! The on-disk store, which is a redb database. Each batch is written in one transaction, and each record has a CRC.
//!
//! ```text
//! table log    index            -> crc32c, proto::LogEntry
//! table kept   "meta"           -> crc32c, proto::NodeMeta
//!              "hard state"     -> crc32c, proto::HardState
//!              "snapshot"       -> crc32c, proto::Snapshot
//! ```
//!
//! With a [`RecordCipher`], the bytes after the CRC are encrypted.
//!
//! Must not know: Raft.

use std::io::{ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use crc::{CRC_32_ISCSI, Crc};
use prost::Message;
use redb::{
    CompactionMode, Database, DatabaseError, Durability, ReadableDatabase, ReadableTable, StorageError,
    Table, TableDefinition,
};

use super::{RecordCipher, Store, StoreError, guard};
use crate::engine::{Persist, Restored};
use crate::proto;

const LOG: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("log");
const KEPT: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("kept");
const FILLER: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("filler");
const META: &str = "meta";
const HARD_STATE: &str = "hard state";
const SNAPSHOT: &str = "snapshot";

static CHECKSUM: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// Database cache size, in bytes. It is small because the log is read only at startup.
const CACHE_BYTES: usize = 4 << 20;
/// The size of redb's pages, in bytes.
const PAGE_BYTES: u64 = 4096;
/// A value that needs a page of its own.
const FILLER_VALUE: &[u8] = &[0; 3000];

type Cipher<'a> = Option<&'a dyn RecordCipher>;

/// An on-disk store. Only one process can have the file open at a time.
pub struct DiskStore {
    path: PathBuf,
    /// The open database, or `None` after an error. The next write reopens the file.
    database: Option<Database>,
    cipher: Option<Arc<dyn RecordCipher>>,
    /// True once all records are known to use the key `key_id`.
    has_one_key: bool,
    key_id: Option<String>,
    /// True if free pages may hold records with an earlier key, or with none.
    has_remains: bool,
}

impl DiskStore {
    /// Opens or creates the file. Verifies every page, so that corruption is found now rather than on a later write.
    ///
    /// # Errors
    /// Returns an error if the file cannot be opened, has the wrong format, is corrupt, or is in use by another
    /// process.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        let mut store = Self {
            path: path.to_owned(),
            database: None,
            cipher: None,
            has_one_key: false,
            key_id: None,
            has_remains: false,
        };
        store.guarded(|store| {
            store.database()?;
            let database = store.database.as_mut();
            database
                .map_or(Ok(true), Database::check_integrity)
                .map_err(open_error)
        })?;
        Ok(store)
    }

    /// Opens the file of a node that has run before.
    ///
    /// # Errors
    /// Fails like [`DiskStore::open`], and also if the file is empty. An empty file is not modified.
    pub fn open_existing(path: &Path) -> Result<Self, StoreError> {
        match contents(path).map_err(failed)? {
            Contents::Nothing => Err(StoreError::Damaged("the file is empty".to_owned())),
            Contents::Database | Contents::Foreign => Self::open(path),
        }
    }

    /// Makes the store encrypt and decrypt its records with `cipher`.
    #[must_use]
    pub fn with_cipher(self, cipher: Option<Arc<dyn RecordCipher>>) -> Self {
        Self { cipher, ..self }
    }

    /// Runs `work` on the database and converts a panic into an error. Any error closes the database, so the next
    /// access reopens the file.
    fn guarded<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let result = guard::catch(|| work(self)).unwrap_or_else(|panic| {
            tracing::debug!("{}: {panic}", self.path.display());
            Err(StoreError::Damaged("it was truncated or modified".to_owned()))
        });
        if result.is_err() {
            let database = self.database.take();
            // Catch panics here too, because a database that has panicked once may panic again when it is closed.
            let _ = guard::catch(|| drop(database));
        }
        result
    }

    /// Replaces the entire contents of the store.
    ///
    /// # Errors
    /// Returns an error if the write fails.
    pub fn replace(&mut self, with: Restored) -> Result<(), StoreError> {
        let persist = Persist {
            sync: true,
            reset: true,
            meta: with.meta,
            hard_state: with.hard_state,
            snapshot: with.snapshot,
            entries: with.entries,
            ..Persist::default()
        };
        self.write(&[persist])
    }

    fn database(&mut self) -> Result<&Database, StoreError> {
        let database = match self.database.take() {
            Some(database) => database,
            None => {
                match contents(&self.path).map_err(failed)? {
                    Contents::Foreign => return Err(StoreError::Foreign),
                    Contents::Nothing => set_aside(&self.path).map_err(failed)?,
                    Contents::Database => {}
                }
                let database = Database::builder()
                    .set_cache_size(CACHE_BYTES)
                    .create(&self.path)
                    .map_err(|error| match error {
                        DatabaseError::DatabaseAlreadyOpen => StoreError::InUse,
                        error => open_error(error),
                    })?;
                // The state holds password hashes and the key of the bus. Some file systems have no modes.
                if let Err(error) = std::fs::set_permissions(&self.path, PermissionsExt::from_mode(0o600)) {
                    tracing::warn!("Other users may be able to read {}: {error}", self.path.display());
                }
                let write = database.begin_write().map_err(failed)?;
                write.open_table(LOG).map_err(failed)?;
                write.open_table(KEPT).map_err(failed)?;
                write.commit().map_err(failed)?;
                database
            }
        };
        Ok(self.database.insert(database))
    }

    fn write_batch(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        let mut write = self.database()?.begin_write().map_err(failed)?;
        self.has_one_key &= self.cipher.as_ref().and_then(|cipher| cipher.key_id()) == self.key_id;
        if !batch.iter().any(|persist| persist.sync) {
            write.set_durability(Durability::None).map_err(failed)?;
        }
        {
            let mut log = write.open_table(LOG).map_err(failed)?;
            let mut kept = write.open_table(KEPT).map_err(failed)?;
            for persist in batch {
                perform(self.cipher.as_deref(), persist, &mut log, &mut kept)?;
            }
        }
        write.commit().map_err(failed)
    }

    fn read(&mut self) -> Result<Restored, StoreError> {
        let read = self.database()?.begin_read().map_err(failed)?;
        let kept = read.open_table(KEPT).map_err(failed)?;
        let log = read.open_table(LOG).map_err(failed)?;
        let cipher = self.cipher.as_deref();
        let mut restored = Restored {
            meta: get::<proto::NodeMeta>(cipher, &kept, META)?,
            hard_state: get::<proto::HardState>(cipher, &kept, HARD_STATE)?,
            snapshot: get::<proto::Snapshot>(cipher, &kept, SNAPSHOT)?,
            entries: Vec::new(),
            file_id: file_id(&self.path).map_err(failed)?,
            mount_id: mount_id(&self.path).map_err(failed)?,
        };
        for record in log.iter().map_err(failed)? {
            let (index, bytes) = record.map_err(failed)?;
            let name = format!("entry {}", index.value());
            restored.entries.push(unseal(cipher, &name, bytes.value())?);
        }
        Ok(restored)
    }

    /// Rewrites the records that do not use the key `self.key_id`. The file stays the same, because a new one would count
    /// as a copy.
    fn rewrite_records(&mut self, cipher: &dyn RecordCipher) -> Result<(), StoreError> {
        let read = self.database()?.begin_read().map_err(failed)?;
        let write = self.database()?.begin_write().map_err(failed)?;
        let rewritten = rewrite_table(cipher, self.key_id.as_deref(), &read, &write, LOG)?
            + rewrite_table(cipher, self.key_id.as_deref(), &read, &write, KEPT)?;
        drop(read);
        if rewritten == 0 {
            return write.abort().map_err(failed);
        }
        self.has_remains = true;
        write.commit().map_err(failed)
    }

    /// Overwrites the free pages, by filling the file with zeros and removing them again.
    fn overwrite_free_pages(&mut self) -> Result<(), StoreError> {
        self.compact()?;
        let pages = std::fs::metadata(&self.path).map_err(failed)?.len() / PAGE_BYTES;
        let write = self.database()?.begin_write().map_err(failed)?;
        let mut filler = write.open_table(FILLER).map_err(failed)?;
        for page in 0..pages {
            filler.insert(page, FILLER_VALUE).map_err(failed)?;
        }
        drop(filler);
        write.commit().map_err(failed)?;
        let write = self.database()?.begin_write().map_err(failed)?;
        write.delete_table(FILLER).map_err(failed)?;
        write.commit().map_err(failed)?;
        self.compact()
    }

    fn compact(&mut self) -> Result<(), StoreError> {
        self.database()?;
        let compacted = self
            .database
            .as_mut()
            .map(|database| database.compact(CompactionMode::Balanced));
        compacted.transpose().map(drop).map_err(failed)
    }
}

impl Store for DiskStore {
    fn load(&mut self) -> Result<Restored, StoreError> {
        self.guarded(Self::read)
    }

    fn write(&mut self, batch: &[Persist]) -> Result<(), StoreError> {
        self.guarded(|store| store.write_batch(batch))
    }

    fn follow_key(&mut self) -> Result<(), StoreError> {
        let Some(cipher) = self.cipher.clone() else {
            return Ok(());
        };
        let key_id = cipher.key_id();
        if !self.has_one_key || key_id != self.key_id {
            (self.has_one_key, self.key_id) = (false, key_id);
            self.guarded(|store| store.rewrite_records(&*cipher))?;
            self.has_one_key = true;
        }
        if self.has_remains {
            self.guarded(Self::overwrite_free_pages)?;
            self.has_remains = false;
            match &self.key_id {
                Some(id) => tracing::info!("The cluster-config-file is now encrypted with key {id}"),
                None => tracing::info!("The cluster-config-file is no longer encrypted"),
            }
        }
        Ok(())
    }
}

/// Encrypts the records of `table` again that do not use the key `key_id`. Returns their number.
fn rewrite_table<K: redb::Key + 'static>(
    cipher: &dyn RecordCipher,
    key_id: Option<&str>,
    read: &redb::ReadTransaction,
    write: &redb::WriteTransaction,
    table: TableDefinition<'_, K, &'static [u8]>,
) -> Result<usize, StoreError> {
    let old = read.open_table(table).map_err(failed)?;
    let mut new = write.open_table(table).map_err(failed)?;
    let mut count = 0;
    for record in old.iter().map_err(failed)? {
        let (name, bytes) = record.map_err(failed)?;
        let (plain, used) = cipher
            .decrypt(checked("a record", bytes.value())?)
            .map_err(failed)?;
        if used.as_deref() != key_id {
            let stored = with_checksum(&cipher.encrypt(plain).map_err(failed)?);
            new.insert(name.value(), stored.as_slice()).map_err(failed)?;
            count += 1;
        }
    }
    Ok(count)
}

/// Returns a number that stays the same for the life of a file, and differs for a copy. It combines the inode number
/// with the creation time, if the file system records one. The device number is left out, because it can change at boot.
fn file_id(path: &Path) -> std::io::Result<u64> {
    let file = std::fs::metadata(path)?;
    let created = file
        .created()
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    Ok(file.ino().rotate_left(32) ^ created.unwrap_or_default().as_nanos() as u64)
}

/// Returns a number that differs for a clone of the file's volume, and after a reboot. It combines the device number with the
/// kernel's boot ID (see random(4)), if that can be read.
fn mount_id(path: &Path) -> std::io::Result<u64> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).unwrap_or_default();
    Ok(boot as u64 ^ std::fs::metadata(path)?.dev())
}

/// The kind of content in a file, judged by its first bytes.
enum Contents {
    /// The file has no data or only zeros. Either it does not exist, its creation was interrupted, or a machine crash
    /// emptied it.
    Nothing,
    /// A redb database.
    Database,
    /// The file was written by another program.
    Foreign,
}

/// Classifies a file by its magic number. When redb creates a file, it writes the magic number as the final step, so an
/// unfinished file has none (see redb's design document).
fn contents(path: &Path) -> std::io::Result<Contents> {
    const MAGIC: &[u8; 9] = b"redb\x1A\x0A\xA9\x0D\x0A";
    let mut begin = Vec::new();
    match std::fs::File::open(path) {
        Ok(file) => file.take(MAGIC.len() as u64).read_to_end(&mut begin)?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Contents::Nothing),
        Err(error) => return Err(error),
    };
    Ok(if begin.iter().all(|byte| *byte == 0) {
        Contents::Nothing
    } else if begin == MAGIC {
        Contents::Database
    } else {
        Contents::Foreign
    })
}

/// Moves the file at `path` out of the way by adding `.unfinished` to its name. Called if the file's header is all
/// zeros.
fn set_aside(path: &Path) -> std::io::Result<()> {
    if std::fs::metadata(path).map_or(0, |file| file.len()) == 0 {
        return Ok(());
    }
    let mut aside = path.as_os_str().to_owned();
    aside.push(".unfinished");
    std::fs::rename(path, &aside)?;
    tracing::warn!(
        "{} begins with zeros: it was never finished, or has lost its contents. It was renamed to {}, and this node starts as a new one",
        path.display(),
        aside.display()
    );
    Ok(())
}

fn perform(
    cipher: Cipher<'_>,
    persist: &Persist,
    log: &mut Table<'_, u64, &'static [u8]>,
    kept: &mut Table<'_, &'static str, &'static [u8]>,
) -> Result<(), StoreError> {
    if persist.reset {
        kept.retain(|_, _| false).map_err(failed)?;
    }
    if persist.reset || persist.clear_log {
        log.retain(|_, _| false).map_err(failed)?;
    }
    if let Some(meta) = &persist.meta {
        kept.insert(META, seal(cipher, meta)?.as_slice())
            .map_err(failed)?;
    }
    if let Some(hard_state) = &persist.hard_state {
        kept.insert(HARD_STATE, seal(cipher, hard_state)?.as_slice())
            .map_err(failed)?;
    }
    if let Some(snapshot) = &persist.snapshot {
        kept.insert(SNAPSHOT, seal(cipher, snapshot)?.as_slice())
            .map_err(failed)?;
    }
    if persist.compact_to > 0 {
        log.retain_in(..persist.compact_to, |_, _| false)
            .map_err(failed)?;
    }
    if let Some(first) = persist.entries.first() {
        log.retain_in(first.index.., |_, _| false).map_err(failed)?;
        for entry in &persist.entries {
            log.insert(entry.index, seal(cipher, entry)?.as_slice())
                .map_err(failed)?;
        }
    }
    Ok(())
}

/// Converts an error from opening the database into a store error.
fn open_error(error: DatabaseError) -> StoreError {
    match error {
        DatabaseError::Storage(StorageError::Io(error)) if error.kind() != ErrorKind::InvalidData => {
            failed(error)
        }
        error => StoreError::Damaged(error.to_string()),
    }
}

fn failed(error: impl std::fmt::Display) -> StoreError {
    StoreError::Database(error.to_string())
}

fn seal(cipher: Cipher<'_>, message: &impl Message) -> Result<Vec<u8>, StoreError> {
    let mut body = message.encode_to_vec();
    if let Some(cipher) = cipher {
        body = cipher.encrypt(body).map_err(failed)?;
    }
    Ok(with_checksum(&body))
}

fn with_checksum(body: &[u8]) -> Vec<u8> {
    [&CHECKSUM.checksum(body).to_le_bytes()[..], body].concat()
}

fn unseal<M: Message + Default>(cipher: Cipher<'_>, name: &str, bytes: &[u8]) -> Result<M, StoreError> {
    let body = checked(name, bytes)?;
    let decoded = match cipher {
        Some(cipher) => M::decode(&cipher.decrypt(body).map_err(failed)?.0[..]),
        None => M::decode(body),
    };
    decoded.map_err(|_| StoreError::Damaged(name.to_owned()))
}

/// Verifies the CRC of a record, and returns the bytes after it.
fn checked<'a>(name: &str, bytes: &'a [u8]) -> Result<&'a [u8], StoreError> {
    match bytes.split_at_checked(4) {
        Some((checksum, body)) if checksum == CHECKSUM.checksum(body).to_le_bytes() => Ok(body),
        Some(_) | None => Err(StoreError::Damaged(name.to_owned())),
    }
}

fn get<M: Message + Default>(
    cipher: Cipher<'_>,
    kept: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<M>, StoreError> {
    let record = kept.get(name).map_err(failed)?;
    record
        .map(|bytes| unseal(cipher, name, bytes.value()))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::MemoryStore;
    use proptest::prelude::*;

    fn any_persist() -> impl Strategy<Value = Persist> {
        let entries = (2u64..20, 0usize..5).prop_map(|(first, count)| {
            (first..first + count as u64)
                .map(|index| proto::LogEntry {
                    index,
                    term: 1,
                    members: false,
                    data: vec![index as u8].into(),
                })
                .collect()
        });
        let flags = (
            any::<bool>(),
            prop::bool::weighted(0.1),
            prop::bool::weighted(0.1),
        );
        (
            flags,
            any::<Option<u64>>(),
            any::<Option<u64>>(),
            0u64..10,
            entries,
        )
            .prop_map(
                |((sync, reset, clear_log), term, index, compact_to, entries)| Persist {
                    number: 1,
                    sync,
                    reset,
                    clear_log,
                    compact_to,
                    entries,
                    meta: term.map(|boot| proto::NodeMeta {
                        boot,
                        ..Default::default()
                    }),
                    hard_state: term.map(|term| proto::HardState {
                        term,
                        vote: 1,
                        commit: 2,
                    }),
                    snapshot: index.map(|index| proto::Snapshot {
                        index,
                        term: 1,
                        ..Default::default()
                    }),
                },
            )
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        /// Checks that the disk store matches the in-memory store after random writes, and again after reopening the
        /// file.
        #[test]
        fn disk_store_matches_memory_store(batches in prop::collection::vec(prop::collection::vec(any_persist(), 1..3), 1..6)) {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("cluster.redb");
            let (mut disk, mut memory) = (DiskStore::open(&path).unwrap(), MemoryStore::default());
            for batch in &batches {
                disk.write(batch).unwrap();
                memory.write(batch).unwrap();
            }
            let found = disk.load().unwrap();
            let expected = Restored { file_id: found.file_id, mount_id: found.mount_id, ..memory.load().unwrap() };
            prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
            drop(disk);
            let found = DiskStore::open(&path).unwrap().load().unwrap();
            prop_assert_eq!(format!("{found:?}"), format!("{expected:?}"));
        }
    }

    #[test]
    fn a_copy_has_another_file_id_and_a_renamed_file_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name| folder.path().join(name);
        let id = |name| DiskStore::open(&path(name)).unwrap().load().unwrap().file_id;
        let original = id("a");
        std::fs::copy(path("a"), path("copy")).unwrap();
        std::fs::rename(path("a"), path("b")).unwrap();
        assert_eq!(id("b"), original);
        assert_ne!(id("copy"), original);
    }

    #[test]
    fn corrupt_record_is_reported() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.redb");
        let mut disk = DiskStore::open(&path).unwrap();
        let meta = proto::NodeMeta {
            boot: 7,
            ..Default::default()
        };
        let mut bytes = seal(None, &meta).unwrap();
        bytes[4] ^= 1;
        let write = disk.database().unwrap().begin_write().unwrap();
        write
            .open_table(KEPT)
            .unwrap()
            .insert(META, bytes.as_slice())
            .unwrap();
        write.commit().unwrap();
        assert!(matches!(disk.load(), Err(StoreError::Damaged(name)) if name == META));
    }

    #[test]
    fn a_file_of_another_program_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nodes.conf");
        let text = "9099e5c38fcadd9b5ce9a29d168594e53afebd79 :1@2 myself,master - 0 0 0 connected\n";
        std::fs::write(&path, text).unwrap();
        assert!(matches!(DiskStore::open(&path), Err(StoreError::Foreign)));
        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        for unfinished in [&[][..], &[0; 5], &[0; 8192]] {
            std::fs::write(&path, unfinished).unwrap();
            assert!(DiskStore::open(&path).is_ok(), "as good as no file");
        }
    }

    /// Checks that a corrupt file never yields invented data. Reading must fail, or return the last commit or the
    /// commit before it. redb falls back to the earlier commit if the last commit's header is corrupt.
    #[test]
    fn a_damaged_file_is_an_error() {
        use rand::rngs::SmallRng;
        use rand::{RngExt, SeedableRng};

        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("nodes.conf");
        let mut disk = DiskStore::open(&path).unwrap();
        let before = format!("{:?}", disk.load().unwrap());
        let entry = |index| proto::LogEntry {
            index,
            term: 1,
            data: vec![7; 1000].into(),
            ..Default::default()
        };
        let written = Persist {
            sync: true,
            entries: (1..200).map(entry).collect(),
            ..Default::default()
        };
        disk.write(&[written]).unwrap();
        let while_it_ran = std::fs::read(&path).unwrap();
        let expected = format!("{:?}", disk.load().unwrap());
        drop(disk);
        let closed = std::fs::read(&path).unwrap();
        let mut random = SmallRng::seed_from_u64(1);
        let mut errors = 0;
        for round in 0..200 {
            let mut bytes = [&closed, &while_it_ran][round % 2].clone();
            match round % 5 {
                0 => bytes.truncate(random.random_range(10..bytes.len())),
                1 => bytes.extend([0; 17]),
                kind => {
                    // If `kind` is 2, the damage starts in the first page, which holds the header.
                    let most = if kind == 2 { 4096 } else { bytes.len() };
                    let begin = random.random_range(9..most);
                    let end = (begin + random.random_range(1..5000)).min(bytes.len());
                    let byte = |_: &u8| if kind == 3 { 0 } else { random.random() };
                    let damage: Vec<u8> = bytes[begin..end].iter().map(byte).collect();
                    bytes[begin..end].copy_from_slice(&damage);
                }
            }
            std::fs::write(&path, &bytes).unwrap();
            match DiskStore::open(&path).and_then(|mut disk| disk.load()) {
                Ok(found) => {
                    let found = format!("{found:?}");
                    assert!(found == expected || found == before, "round {round}");
                }
                Err(StoreError::Damaged(_)) => errors += 1,
                Err(error) => panic!("round {round}: {error}"),
            }
        }
        assert!(errors > 50, "{errors}");
    }

    #[test]
    fn a_second_process_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cluster.redb");
        let _first = DiskStore::open(&path).unwrap();
        assert!(matches!(DiskStore::open(&path), Err(StoreError::InUse)));
    }
}
