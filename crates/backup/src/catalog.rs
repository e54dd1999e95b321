//! The backups in a store: their names and their manifests.
//!
//! A backup is complete if it has a manifest. The manifest is therefore written last and deleted first.

use std::collections::BTreeSet;
use std::io::Read;

use holdfast_cluster_state::SlotSet;
use serde::{Deserialize, Serialize};

use crate::archive::chain::LogBase;
use crate::error::{Result, failed};
use crate::lineage::Origin;
use crate::store::BackupStore;

const MANIFEST: &str = "manifest.json";
const FORMAT: u32 = 1;
const MAX_MANIFEST_BYTES: u64 = 8 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub struct BackupManifest {
    format: u32,
    /// The name of the folder.
    #[serde(skip)]
    pub name: String,
    /// The start of the backup, in Unix seconds.
    pub time: i64,
    server_version: String,
    /// True if the log archive has requested the backup. It may follow a loss of data, so it displaces no other backup.
    #[serde(default)]
    pub ends_gap: bool,
    pub origin: Option<Origin>,
    pub files: Vec<BackupFile>,
}

/// One primary's RDB file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BackupFile {
    pub name: String,
    /// The slots that the file covers, as inclusive ranges in ascending order. The file of a standalone server covers
    /// all slots.
    pub slots: Vec<(u16, u16)>,
    pub keys: u64,
    /// The size as stored, after encryption.
    pub bytes: u64,
    /// The digest of the stored bytes.
    pub sha256: String,
    pub encryption_key_id: Option<String>,
    /// The position of the snapshot, if the log is archived. The file may then also have keys outside `slots`, which
    /// `keys` does not count.
    pub log: Option<LogBase>,
}

impl BackupFile {
    pub fn slot_set(&self) -> SlotSet {
        SlotSet::from_ranges(self.slots.iter().copied()).expect("the manifest has checked the ranges")
    }
}

impl BackupManifest {
    /// Creates a manifest. Fails unless every slot belongs to exactly one of `files`.
    pub fn new(name: &str, time: i64, files: Vec<BackupFile>) -> Result<Self> {
        check_files(&files)?;
        Ok(Self {
            format: FORMAT,
            name: name.to_owned(),
            time,
            server_version: holdfast_engine::VERSION.to_owned(),
            files,
            ends_gap: false,
            origin: None,
        })
    }

    /// Reads a manifest. Returns `None` if the backup does not exist or is incomplete.
    pub fn read(store: &dyn BackupStore, name: &str) -> Result<Option<Self>> {
        let Some((_, bytes)) = store.files(name)?.into_iter().find(|(file, _)| file == MANIFEST) else {
            return Ok(None);
        };
        let mut text = Vec::new();
        store
            .read(name, MANIFEST, bytes.min(MAX_MANIFEST_BYTES))?
            .read_to_end(&mut text)?;
        let manifest =
            Self::parse(&text).map_err(|error| error.about(format!("{name}/{MANIFEST} is invalid")))?;
        Ok(Some(Self {
            name: name.to_owned(),
            ..manifest
        }))
    }

    fn parse(text: &[u8]) -> Result<Self> {
        let manifest: Self = serde_json::from_slice(text).map_err(failed)?;
        if manifest.format != FORMAT {
            return Err(failed("its format needs a newer version of Holdfast"));
        }
        check_files(&manifest.files)?;
        jiff::Timestamp::from_second(manifest.time).map_err(failed)?;
        for base in manifest.files.iter().filter_map(|file| file.log) {
            jiff::Timestamp::from_millisecond(base.time_ms).map_err(failed)?;
        }
        Ok(manifest)
    }

    /// Writes the manifest and reads it back.
    pub fn write(&self, store: &dyn BackupStore) -> Result<()> {
        let text = serde_json::to_vec_pretty(self).map_err(failed)?;
        store.write(&self.name, MANIFEST, &mut text.as_slice())?;
        named(store, &self.name).map(drop)
    }

    /// Checks that the store has each file with the right size.
    pub fn check_sizes(&self, store: &dyn BackupStore) -> Result<()> {
        let stored = store.files(&self.name)?;
        match self
            .files
            .iter()
            .find(|file| !stored.contains(&(file.name.clone(), file.bytes)))
        {
            Some(file) => Err(failed(format!(
                "{}/{} is missing or has the wrong size",
                self.name, file.name
            ))),
            None => Ok(()),
        }
    }

    /// Returns the Unix time of the last snapshot, or `None` unless all shards archive their logs.
    pub fn log_time_ms(&self) -> Option<i64> {
        self.files
            .iter()
            .try_fold(0, |latest, file| Some(file.log?.time_ms.max(latest)))
    }

    pub fn history(&self) -> Option<u64> {
        self.origin.map(|origin| origin.history.id)
    }

    pub fn file_of(&self, shard: u64) -> Option<&BackupFile> {
        self.files
            .iter()
            .find(|file| file.log.is_some_and(|base| base.shard == shard))
    }

    pub fn keys(&self) -> u64 {
        self.files
            .iter()
            .map(|file| file.keys)
            .fold(0, u64::saturating_add)
    }

    pub fn bytes(&self) -> u64 {
        self.files
            .iter()
            .map(|file| file.bytes)
            .fold(0, u64::saturating_add)
    }
}

fn check_files(files: &[BackupFile]) -> Result<()> {
    let mut covered = SlotSet::new();
    let mut names = BTreeSet::new();
    for file in files {
        if !names.insert(&file.name) {
            return Err(failed("a file is listed twice"));
        }
        // Reject overlaps before converting the ranges to a `SlotSet`. With many overlapping ranges, the conversion
        // would be very slow.
        if file.slots.windows(2).any(|pair| pair[0].1 >= pair[1].0) {
            return Err(failed("a file's slot ranges overlap or are not sorted"));
        }
        let slots = SlotSet::from_ranges(file.slots.iter().copied())
            .filter(|_| is_file_name(&file.name))
            .ok_or_else(|| failed("a file has an invalid name or slot range"))?;
        if let Some(slot) = covered.common(&slots) {
            return Err(failed(format!("slot {slot} is in two files")));
        }
        covered.extend_from(&slots);
    }
    match SlotSet::all().iter().find(|slot| !covered.contains(*slot)) {
        Some(slot) => Err(failed(format!("slot {slot} is in no file"))),
        None => Ok(()),
    }
}

/// Returns a unique name for a backup that starts at `unix_ms`. Names sort by time.
pub fn new_name(unix_ms: i64) -> Result<String> {
    let time = jiff::Timestamp::from_millisecond(unix_ms).map_err(failed)?;
    Ok(format!(
        "{}-{:04x}",
        time.strftime("%Y%m%d-%H%M%S%.3f"),
        rand::random::<u16>()
    ))
}

/// Formats a time as `--until` accepts it.
pub fn format_time(unix_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(unix_ms)
        .map_or_else(|_| unix_ms.to_string(), |time| format!("{time:.3}"))
}

/// Returns a random file name. When a backup is retried, a node may still be uploading its file for the earlier
/// attempt. Unique names keep that upload from overwriting the new file.
pub fn new_file_name() -> String {
    format!("{:016x}.rdb", rand::random::<u64>())
}

pub fn is_name(name: &str) -> bool {
    has_shape(name, "########-######.###-####")
}

pub fn is_file_name(name: &str) -> bool {
    has_shape(name, "################.rdb")
}

/// Compares `text` with `shape`, in which `#` stands for a hexadecimal digit.
pub fn has_shape(text: &str, shape: &str) -> bool {
    text.len() == shape.len()
        && text
            .bytes()
            .zip(shape.bytes())
            .all(|(byte, wanted)| match wanted {
                b'#' => byte.is_ascii_hexdigit(),
                _ => byte == wanted,
            })
}

/// Returns the names of complete and incomplete backups, newest first. Other folders are ignored.
pub fn names(store: &dyn BackupStore) -> Result<Vec<String>> {
    let mut names = store.folders()?;
    names.retain(|name| is_name(name));
    names.sort_unstable_by(|a, b| b.cmp(a));
    Ok(names)
}

pub fn named(store: &dyn BackupStore, name: &str) -> Result<BackupManifest> {
    if !is_name(name) {
        return Err(failed("invalid backup name; HF.BACKUP LIST shows the names"));
    }
    BackupManifest::read(store, name)?
        .ok_or_else(|| failed(format!("backup {name} does not exist or is incomplete")))
}

/// Returns the newest complete backup that `is_wanted` accepts.
pub fn newest(
    store: &dyn BackupStore,
    is_wanted: impl Fn(&BackupManifest) -> bool,
) -> Result<Option<BackupManifest>> {
    for name in names(store)? {
        if let Some(manifest) = BackupManifest::read(store, &name)?.filter(&is_wanted) {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

pub fn delete(store: &dyn BackupStore, name: &str) -> Result<()> {
    let mut files = store.files(name)?;
    files.sort_by_key(|(file, _)| file != MANIFEST);
    files.iter().try_for_each(|(file, _)| store.delete(name, file))
}
