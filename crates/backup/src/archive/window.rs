//! Finds the times that can be restored from a backup and the log after it.
//!
//! Must not know: the content of segments.

use super::chain::{self, Chain};
use super::segment;
use crate::catalog::BackupManifest;
use crate::error::Result;
use crate::lineage::{History, Lineage};
use crate::store::BackupStore;

/// The period that one backup covers, in Unix time.
pub struct RestoreWindow {
    pub from_ms: i64,
    pub until_ms: i64,
    /// True if the times just after `until_ms` are lost.
    pub ends_in_gap: bool,
    /// The starts and ends of the periods within the window that crashes have lost.
    pub except_ms: Vec<(i64, i64)>,
}

/// A backup as the lists show it.
pub struct ListedBackup<'a> {
    pub manifest: &'a BackupManifest,
    pub window: Option<RestoreWindow>,
    /// The other primaries at the time of the backup.
    pub rivals: Vec<History>,
}

/// Finds the window of each backup. `manifests` must be sorted newest first.
pub fn list<'a>(store: &dyn BackupStore, manifests: &[&'a BackupManifest]) -> Result<Vec<ListedBackup<'a>>> {
    let mut lineage = Lineage::of(manifests.iter().copied());
    if let Some(oldest) = manifests.iter().rfind(|manifest| manifest.file_of(0).is_some()) {
        lineage.add_segments(&segment::list(store, oldest.time * 1000..=i64::MAX, Some(0))?);
    }
    let mut listed: Vec<ListedBackup<'a>> = Vec::new();
    for manifest in manifests {
        // The backup of one of several primaries does not end the window of another.
        let next_ms = listed
            .iter()
            .rev()
            .filter(|newer| newer.rivals.is_empty() || newer.manifest.history() == manifest.history())
            .find_map(|newer| newer.manifest.log_time_ms());
        let rivals = lineage.rivals_of_backup(manifest, manifest.time * 1000);
        let mut window = RestoreWindow::of(store, manifest, next_ms.unwrap_or(i64::MAX))?;
        if let Some(window) = &mut window {
            // The end of this window is no gap if another primary's log continues after it.
            window.ends_in_gap &= rivals.iter().all(|rival| rival.end_ms <= window.until_ms);
        }
        listed.push(ListedBackup {
            manifest,
            window,
            rivals,
        });
    }
    Ok(listed)
}

impl RestoreWindow {
    /// Returns `None` for a backup without a log. `next_ms` is the start of the next backup's window, or `i64::MAX`.
    fn of(store: &dyn BackupStore, manifest: &BackupManifest, next_ms: i64) -> Result<Option<Self>> {
        let Some(from_ms) = manifest.log_time_ms() else {
            return Ok(None);
        };
        let segments = segment::list(store, manifest.time * 1000..=next_ms, None)?;
        let chains = chain::of_all_shards(manifest, &segments, next_ms);
        let shortest = chains
            .iter()
            .filter(|chain| chain.has_gap())
            .min_by_key(|chain| chain.end_ms());
        let longest_ms = chains.iter().map(Chain::end_ms).fold(from_ms, i64::max);
        Ok(Some(Self {
            from_ms,
            until_ms: shortest
                .map_or(longest_ms.min(next_ms), Chain::end_ms)
                .max(from_ms),
            ends_in_gap: shortest.is_some_and(|chain| chain.is_interrupted() || next_ms < i64::MAX),
            except_ms: chains.iter().flat_map(|chain| chain.crashes(&segments)).collect(),
        }))
    }

    /// Returns the starts and ends of the periods that can be restored, oldest first.
    pub fn periods_ms(mut self) -> Vec<[i64; 2]> {
        self.except_ms.push((self.until_ms, i64::MAX));
        self.except_ms.sort_unstable();
        let (mut periods, mut from_ms) = (Vec::new(), self.from_ms);
        for (start_ms, end_ms) in self.except_ms {
            if from_ms <= start_ms {
                periods.push([from_ms, start_ms]);
            }
            from_ms = from_ms.max(end_ms);
        }
        periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_periods_leave_out_the_crashes_of_all_shards() {
        let periods = |except_ms: &[(i64, i64)]| {
            let window = RestoreWindow {
                from_ms: 10,
                until_ms: 90,
                ends_in_gap: false,
                except_ms: except_ms.to_vec(),
            };
            window.periods_ms()
        };
        assert_eq!(periods(&[]), [[10, 90]]);
        assert_eq!(periods(&[(30, 40), (20, 50), (95, 99)]), [[10, 20], [50, 90]]);
        assert_eq!(periods(&[(5, 15), (80, 95)]), [[15, 80]]);
    }
}
