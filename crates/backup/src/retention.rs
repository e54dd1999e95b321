//! Deletes old backups, and the log that only they need.
//!
//! Must not know: what the files contain.

use std::collections::{BTreeMap, BTreeSet};

use crate::archive::segment;
use crate::catalog::{self, BackupManifest};
use crate::error::Result;
use crate::lineage::Lineage;
use crate::store::BackupStore;

/// Length of the UTC date at the start of a backup's name.
const DATE_LEN: usize = 8;
const HOUR_MS: i64 = 3600 * 1000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// A backup folder that has no manifest is deleted once it is this old, in ms. A newer folder is kept, because its
/// backup may still be running.
const ABANDONED_AFTER_MS: i64 = DAY_MS;

/// The backups that another server may still need.
#[derive(Default)]
struct OtherServers<'a> {
    /// The histories whose backups are neither counted nor deleted, because their own servers do that.
    rivals: BTreeSet<u64>,
    /// The names of further backups to keep.
    needed: BTreeSet<&'a str>,
}

/// Deletes old backups, up to and including `latest`. Keeps these:
///
/// - The `keep` newest backups with keys.
/// - The first backup with keys of each of the last `keep` days that have one. A burst of backups therefore cannot
///   replace all older ones.
/// - The `keep` newest empty backups.
/// - The backups that another server may still need.
/// - The log after the oldest of these, and the backups that end its gaps.
///   Empty backups do not count here, because the log or such a backup may be the only copy of lost keys.
///
/// A backup with a missing or truncated file is not counted, and is deleted once `keep` newer ones are intact.
pub fn prune(store: &dyn BackupStore, latest: &BackupManifest, keep: u64, interval_s: i64) -> Result<()> {
    let abandoned = catalog::new_name(latest.time * 1000 - ABANDONED_AFTER_MS)?;
    let names = catalog::names(store)?;
    let read: Vec<_> = names
        .iter()
        .map(|name| BackupManifest::read(store, name))
        .collect();
    let manifests: Vec<_> = read.iter().flatten().flatten().collect();
    let others = OtherServers::find(store, &manifests, latest, keep, interval_s)?;
    let (mut empty, mut with_keys) = (0, 0);
    let (mut obsolete, mut first_by_day) = (Vec::new(), BTreeMap::new());
    let (mut gap_backups, mut times, mut may_prune_log) = (Vec::new(), BTreeMap::new(), true);
    for (name, manifest) in names.iter().zip(&read).filter(|(name, _)| **name <= latest.name) {
        let is_obsolete = match manifest {
            Ok(Some(manifest)) if others.owns(manifest) => false,
            Ok(Some(manifest)) if manifest.ends_gap => {
                gap_backups.push(manifest);
                false
            }
            Ok(Some(manifest)) => {
                let has_keys = manifest.keys() > 0;
                times.extend(has_keys.then_some((name, manifest.time)));
                let count = if has_keys { &mut with_keys } else { &mut empty };
                let has_enough = *count >= keep;
                if manifest.check_sizes(store).is_ok() {
                    *count += 1;
                    first_by_day.extend(has_keys.then_some((&name[..DATE_LEN], name)));
                }
                has_enough && !others.need(manifest)
            }
            Ok(None) => *name < abandoned,
            Err(error) => {
                tracing::warn!(%error, "Keeping a backup whose manifest cannot be read");
                // Its log is not needed if the backup would be obsolete anyway.
                let newer_days = first_by_day.keys().filter(|day| **day > &name[..DATE_LEN]);
                may_prune_log &= newer_days.count() as u64 >= keep;
                false
            }
        };
        obsolete.extend(is_obsolete.then_some(name));
    }
    let daily: BTreeSet<_> = first_by_day.into_values().rev().take(keep as usize).collect();
    for name in obsolete.into_iter().filter(|name| !daily.contains(name)) {
        catalog::delete(store, name)?;
        tracing::info!(name, "Deleted an old backup");
        times.remove(name);
    }
    // A manifest may be unreadable only for a moment, and its log must then stay.
    let Some(&time) = times
        .values()
        .next()
        .filter(|_| may_prune_log && with_keys >= keep)
    else {
        return Ok(());
    };
    let needed = manifests.iter().filter(|manifest| others.need(manifest));
    let time = needed.map(|manifest| manifest.time).fold(time, i64::min);
    for manifest in gap_backups.iter().filter(|manifest| manifest.time < time) {
        catalog::delete(store, &manifest.name)?;
    }
    segment::prune(store, time * 1000)
}

impl<'a> OtherServers<'a> {
    /// `manifests` must be sorted newest first. Every protection expires, because each restart begins a new history.
    fn find(
        store: &dyn BackupStore,
        manifests: &[&'a BackupManifest],
        latest: &BackupManifest,
        keep: u64,
        interval_s: i64,
    ) -> Result<Self> {
        let (mut others, now_ms, interval_ms) = (
            Self::default(),
            latest.time * 1000,
            interval_s.saturating_mul(1000),
        );
        let Some(own) = latest.history() else {
            return Ok(others);
        };
        let mut lineage = Lineage::of(manifests.iter().copied());
        lineage.add_segments(&segment::list(store, now_ms..=now_ms, Some(0))?);
        // A rival that has stopped may have had the right data, so its backups stay as long as daily ones would.
        let kept_ms = interval_ms
            .max(DAY_MS)
            .saturating_mul(keep.try_into().unwrap_or(i64::MAX));
        // The rivals of other histories count too, because a restart may have lost the link to this server's parent.
        others.rivals = lineage.contested(now_ms.saturating_sub(kept_ms)).collect();
        others.rivals.remove(&own);
        for rival in &others.rivals {
            let base = manifests
                .iter()
                .find(|manifest| lineage.descends(*rival, manifest));
            others.needed.extend(base.map(|manifest| manifest.name.as_str()));
        }
        // Without a log, a server shows only with its next backup that it still runs.
        let silent_ms = now_ms.saturating_sub(interval_ms.saturating_mul(2).max(HOUR_MS));
        let mut seen = BTreeSet::from([Some(own)]);
        for manifest in manifests
            .iter()
            .filter(|manifest| manifest.time * 1000 >= silent_ms)
        {
            if manifest.keys() > 0 && seen.insert(manifest.history()) {
                others.needed.insert(&manifest.name);
            }
        }
        Ok(others)
    }

    fn owns(&self, manifest: &BackupManifest) -> bool {
        manifest.history().is_some_and(|id| self.rivals.contains(&id))
    }

    fn need(&self, manifest: &BackupManifest) -> bool {
        self.owns(manifest) || self.needed.contains(manifest.name.as_str())
    }
}
