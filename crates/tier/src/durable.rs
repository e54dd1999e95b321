//! Segments that outlast the process, because the base file of the AOF refers to them (ADR 0073).
//!
//! The base holds a list with all that is needed to read them. Lengths and strings are encoded as in RDB:
//!
//! ```text
//!  | count | dictionary ... | count | id, size, index of the dictionary, checksum seed, key (empty: none) ... |
//! ```
//!
//! Must not know: the rest of the base file, when it is written.

use std::io;
use std::sync::Arc;

use holdfast_rdb::write::RdbWriter;
use holdfast_rdb::{RdbError, read};
use holdfast_storage::cold::ColdGroup;

use crate::compress::Dictionary;
use crate::files::{AofNeed, file_name};
use crate::segment::{Secrets, Segment};
use crate::tier::Tier;
use crate::writer::Disk;

/// The segments to which a new base may refer. They are synced, and are not removed while this value exists.
#[derive(Debug, Default)]
pub struct BaseSegments(Vec<(Arc<Segment>, Arc<ColdGroup>)>);

impl BaseSegments {
    /// Returns the group of each segment, in the order of the list.
    pub fn groups(&self) -> Vec<Arc<ColdGroup>> {
        self.0.iter().map(|(_, group)| Arc::clone(group)).collect()
    }

    /// Returns the list for [`Tier::adopt`], or `None` if there are no segments. It contains keys and user data.
    pub fn list(&self) -> Option<Vec<u8>> {
        (!self.0.is_empty()).then(|| self.encode().expect("writing to memory cannot fail"))
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut dictionaries: Vec<&Arc<Dictionary>> = Vec::new();
        let mut segments = RdbWriter::new(Vec::new(), false);
        segments.len(self.0.len() as u64)?;
        for (segment, _) in &self.0 {
            let known = (dictionaries.iter()).position(|known| Arc::ptr_eq(known, &segment.dictionary));
            let index = known.unwrap_or_else(|| {
                dictionaries.push(&segment.dictionary);
                dictionaries.len() - 1
            });
            for number in [segment.id, segment.len(), index as u64, segment.secrets.seed] {
                segments.len(number)?;
            }
            segments.string(segment.secrets.key.as_ref().map_or(&[], |key| key))?;
        }
        let mut list = RdbWriter::new(Vec::new(), false);
        list.len(dictionaries.len() as u64)?;
        for dictionary in dictionaries {
            list.string(dictionary.bytes())?;
        }
        list.raw(segments.get_ref())?;
        Ok(list.into_inner())
    }

    fn ids(&self) -> Vec<u64> {
        self.0.iter().map(|(segment, _)| segment.id).collect()
    }
}

/// One segment in the list of a base.
struct ListEntry {
    id: u64,
    bytes: u64,
    dictionary: Arc<Dictionary>,
    secrets: Secrets,
}

/// Reverses [`BaseSegments::encode`].
fn decode(mut list: &[u8]) -> Result<(Vec<Arc<Dictionary>>, Vec<ListEntry>), RdbError> {
    let (input, mut dictionaries, mut entries) = (&mut list, Vec::new(), Vec::new());
    for _ in 0..read::len(input)? {
        let dictionary = Dictionary::new(read::string(input)?).ok_or(RdbError::Length)?;
        dictionaries.push(Arc::new(dictionary));
    }
    for _ in 0..read::len(input)? {
        let (id, bytes) = (read::len(input)?, read::len(input)?);
        let dictionary = dictionaries.get(read::len(input)? as usize);
        let (seed, key) = (read::len(input)?, read::string(input)?);
        let key = (!key.is_empty()).then(|| key.try_into().map_err(|_| RdbError::Length));
        entries.push(ListEntry {
            id,
            bytes,
            dictionary: Arc::clone(dictionary.ok_or(RdbError::Length)?),
            secrets: Secrets {
                seed,
                key: key.transpose()?,
            },
        });
    }
    Ok((dictionaries, entries))
}

impl Tier {
    /// Closes the newest segment, and syncs all that are in use. A segment is left out if that fails, if its file is
    /// gone, or if it lacks the configured encryption. The base must then contain its values. May wait for the disk.
    pub fn seal(&self) -> BaseSegments {
        let Some(disk) = self.disk.get() else {
            return BaseSegments::default();
        };
        let mut segments = {
            let writer = &mut self.output.lock().writer;
            writer.close(disk);
            disk.complete_segments()
        };
        let is_stored = |segment: &Segment| {
            let warn = |error: &String| tracing::warn!("{error}. The append only file gets its values");
            check_stored(disk, segment).inspect_err(warn).is_ok()
        };
        segments.retain(|(segment, group)| group.has_whole_values() && is_stored(segment) && segment.sync());
        let need = disk.files.need().map(|need| need.max(AofNeed::Maybe));
        if !segments.is_empty()
            && let Err(error) = need.and_then(|need| disk.files.set_need(need))
        {
            tracing::warn!("Cannot sync tier-dir, so the append only file gets all values: {error}");
            segments.clear();
        }
        BaseSegments(segments)
    }

    /// Calls `install`, which must durably replace the base of the AOF with one that refers to `segments`. Then lets go
    /// of the segments that only the old base needs.
    ///
    /// # Errors
    /// Fails without calling `install` if the file of a segment is gone. After an error of `install`, the segments of both
    /// bases are kept, because either may be on disk.
    pub fn replace_base(
        &self,
        segments: &BaseSegments,
        install: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let (Some(disk), ids) = (self.disk.get(), segments.ids()) else {
            return install();
        };
        for (segment, _) in &segments.0 {
            check_stored(disk, segment)?;
        }
        if ids.is_empty() && disk.has_retained() {
            disk.record_need(AofNeed::Maybe);
        }
        // Remove what an interrupted replacement has left before this one adds to it, so that crashes cannot fill the disk.
        for id in disk.take_leftovers(AofNeed::Maybe) {
            disk.remove_file(id);
        }
        let old = disk.retained_ids();
        let (added, released) = (difference(&ids, &old), difference(&old, &ids));
        disk.retain(|id, is_retained| is_retained || ids.contains(&id));
        disk.mark(&[&added[..], &released].concat(), AofNeed::Maybe);
        install()?;
        disk.mark(&ids, AofNeed::Yes);
        disk.mark(&released, AofNeed::No);
        disk.retain(|id, _| ids.contains(&id));
        disk.record_need(if ids.is_empty() { AofNeed::No } else { AofNeed::Yes });
        Ok(())
    }

    /// Takes back what [`Self::seal`] has recorded for the next start. Call this if the new base is given up.
    pub fn abandon_base(&self) {
        if let Some(disk) = self.disk.get().filter(|disk| !disk.has_retained()) {
            disk.record_need(AofNeed::No);
        }
    }

    /// Opens the segments in the [`BaseSegments::list`] of the base that is being loaded, and returns their groups.
    ///
    /// # Errors
    /// Returns a message that says what to do.
    pub fn adopt(&self, list: &[u8]) -> Result<Vec<Arc<ColdGroup>>, String> {
        let disk = self.disk.get().ok_or(
            "it refers to values in a tier-dir, but none is set. Set tier-dir as it was when the file was written",
        )?;
        let (dictionaries, entries) =
            decode(list).map_err(|error| format!("its list of segments is damaged: {error}"))?;
        let adopt = |entry: ListEntry| {
            let open = || {
                let file = disk.files.open(entry.id, entry.bytes)?;
                Ok(Segment::new(entry.id, file, entry.dictionary, entry.secrets).with_synced(entry.bytes))
            };
            disk.adopt(entry.id, open).map_err(|error| {
                format!(
                    "it needs the file {} in tier-dir: {error}. Set dir and tier-dir as they were when the file was written. If \
                     tier-dir is lost, remove the append only file, and restore from a replica or a backup",
                    file_name(entry.id, AofNeed::Yes)
                )
            })
        };
        let groups = entries.into_iter().map(adopt).collect::<Result<_, _>>()?;
        self.output.lock().compressor.resume(&dictionaries);
        Ok(groups)
    }

    /// Returns `true` if the directory has segments of an earlier run that an AOF may need, and that are not adopted.
    pub fn has_leftovers(&self) -> bool {
        (self.disk.get()).is_some_and(|disk| !disk.leftovers.lock().is_empty())
    }

    /// Removes those of the segments that no base needs. Call this once the base of the AOF has been loaded. If that
    /// base is not the newest, the segments of the newest are set aside. The segments of an interrupted replacement stay
    /// until the next one.
    ///
    /// `aof_bytes` is the size of all files of the AOF. If [`Self::note_closed_aof`] has recorded another size, this AOF is
    /// another copy. The segments are then set aside too, because its next rewrite would remove them.
    ///
    /// Returns `false`, and changes nothing, if the newest base refers to segments and the loaded one does not.
    #[must_use]
    pub fn remove_leftovers(&self, aof_bytes: u64) -> bool {
        let Some(disk) = self.disk.get() else {
            return true;
        };
        let adopted = disk.retained_ids();
        let is_adopted = !adopted.is_empty();
        let is_other_base = disk.leftovers.lock().iter().any(|file| file.need == AofNeed::Yes);
        if !is_adopted && (is_other_base || !matches!(disk.files.need(), Ok(AofNeed::No | AofNeed::Maybe))) {
            return false;
        }
        disk.mark(&adopted, AofNeed::Yes);
        let closed_bytes = disk.files.closed_aof_bytes();
        if is_other_base || closed_bytes.is_some_and(|bytes| bytes != aof_bytes) {
            set_aside(disk, &adopted);
        }
        for id in disk.take_leftovers(AofNeed::No) {
            disk.remove_file(id);
        }
        // The recorded size stays until the AOF is continued, because this start can still fail.
        if !is_adopted || closed_bytes.is_none() {
            disk.record_need(if is_adopted { AofNeed::Yes } else { AofNeed::No });
        }
        true
    }

    /// Takes back what [`Self::note_closed_aof`] has recorded. Call this before the loaded AOF is continued.
    pub fn note_resumed_aof(&self) {
        if let Some(disk) = self
            .disk
            .get()
            .filter(|disk| disk.files.closed_aof_bytes().is_some())
        {
            disk.record_need(AofNeed::Yes);
        }
    }

    /// Records the size of all files of the AOF for the next start, if its base refers to segments. Call this when a
    /// shutdown has closed the AOF, and while no base is being installed.
    pub fn note_closed_aof(&self, aof_bytes: u64) {
        if let Some(disk) = self.disk.get()
            && matches!(disk.files.need(), Ok(AofNeed::Yes))
            && let Err(error) = disk.files.set_closed_aof_bytes(aof_bytes)
        {
            tracing::warn!("Cannot record the size of the append only file in tier-dir: {error}");
        }
    }

    /// Returns `true` if the base of the AOF may refer to segments.
    pub fn is_needed_by_aof(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.has_retained())
    }

    /// Gives the segments of the AOF's base a second name, so that a copy of that AOF still loads after a rewrite.
    ///
    /// # Errors
    /// Returns the error of the file system.
    pub fn keep_base_segments(&self) -> io::Result<()> {
        if let Some(disk) = self.disk.get().filter(|disk| disk.has_retained()) {
            let folder = disk.files.set_aside(&[], &disk.retained_ids())?;
            tracing::warn!(
                "The append only file that is set aside needs the values in {}. To load it, also copy tier-dir. \
                 Otherwise delete that folder",
                folder.display()
            );
        }
        Ok(())
    }

    /// Returns `true` if the disk is full, and a new base would free a good part of it.
    pub fn waits_for_new_base(&self) -> bool {
        self.disk.get().is_some_and(|disk| disk.waits_for_new_base())
    }
}

/// Checks that the next start can open `segment`. This process can still read a file that another program has removed.
fn check_stored(disk: &Disk, segment: &Segment) -> Result<(), String> {
    let problem = match disk.files.stored_bytes(segment.id) {
        Ok(bytes) if bytes >= segment.len() => return Ok(()),
        Ok(bytes) => format!("it has {bytes} of {} bytes", segment.len()),
        Err(error) => error.to_string(),
    };
    Err(format!("Segment {} in tier-dir is lost: {problem}", segment.id))
}

/// Saves the segments of an AOF that was not loaded. It may share the `adopted` ones, which a later rewrite would remove.
fn set_aside(disk: &Disk, adopted: &[u64]) {
    let unused = [AofNeed::Yes, AofNeed::Maybe].map(|need| disk.take_leftovers(need));
    match disk.files.set_aside(&unused.concat(), adopted) {
        Ok(folder) => tracing::warn!(
            "tier-dir was last used with another append only file, which is probably newer. Its values are kept in {}. \
             To get them back, stop the server and start it with that append only file. Otherwise delete that folder",
            folder.display()
        ),
        Err(error) => tracing::error!(
            "tier-dir was last used with another append only file, which is probably newer. Its values stay in tier-dir, \
             because they cannot be set aside: {error}. To get them back, stop the server before the next rewrite, and \
             start it with that append only file"
        ),
    }
}

/// Returns the ids that are in `these` but not in `those`.
fn difference(these: &[u64], those: &[u64]) -> Vec<u64> {
    these.iter().copied().filter(|id| !those.contains(id)).collect()
}
