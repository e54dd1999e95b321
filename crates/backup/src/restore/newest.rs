//! Chooses the backup for a restore without --name and --until. Refuses if the newest one may have the wrong data.

use std::collections::BTreeSet;

use crate::archive::segment;
use crate::catalog::{self, BackupManifest};
use crate::error::{BackupError, Result, failed};
use crate::lineage::Lineage;
use crate::store::BackupStore;
use crate::tool::{readable_manifest, report};

/// A rival casts doubt on the backups of this long after its end, and at least on the next one.
const DOUBT_MS: i64 = 24 * 3600 * 1000;
/// The number of backups that are compared. A store without retention may have thousands.
const MAX_COMPARED_BACKUPS: usize = 100;
const MAX_SHOWN_BACKUPS: usize = 10;

/// Returns the newest backup that has keys.
pub fn choose(store: &dyn BackupStore) -> Result<BackupManifest> {
    let newest = catalog::newest(store, |manifest| manifest.keys() > 0)?
        .ok_or_else(|| failed("the destination has no complete backup with keys"))?;
    let Some(id) = newest.history() else {
        return Ok(newest);
    };
    let names = catalog::names(store)?;
    let all: Vec<_> = names
        .iter()
        .filter_map(|name| readable_manifest(store, name))
        .take(MAX_COMPARED_BACKUPS)
        .collect();
    let older = || {
        all.iter()
            .filter(|other| other.name < newest.name && other.keys() > 0)
    };
    let time_ms = newest.time * 1000;
    let previous = older()
        .find(|other| other.history() == Some(id))
        .or_else(|| older().next());
    let since_ms = previous
        .map_or(time_ms, |previous| previous.time * 1000)
        .min(time_ms - DOUBT_MS);
    let mut lineage = Lineage::of(all.iter().chain([&newest]));
    lineage.add_segments(&segment::list(store, since_ms..=time_ms, Some(0))?);

    if let Some(rival) = lineage.rivals_of_backup(&newest, since_ms).first() {
        let reason = format!("another server was a primary too: history {}", rival.describe());
        return Err(refusal(&reason, &newest, older()));
    }
    // Nobody has asked for a backup that ends a gap, so look past those.
    let mut earlier = older().filter(|other| !other.ends_gap || !lineage.descends(id, other));
    let Some(earlier) = earlier.next() else {
        return Ok(newest);
    };
    let descends = lineage.descends(id, earlier);
    if newest.ends_gap && !descends {
        let reason = "it was taken automatically after a restart or a failover that may have lost data";
        return Err(refusal(reason, &newest, older()));
    }
    // A cluster keeps its history even if a shard loses its keys.
    if (newest.ends_gap || !descends) && newest.keys() < earlier.keys() {
        report(&format!(
            "Warning: data may have been lost before backup {}. Pass --name for the earlier backup {}",
            describe(&newest),
            describe(earlier)
        ));
    }
    Ok(newest)
}

/// Returns an error that offers the newest backup of each history.
fn refusal<'a>(
    reason: &str,
    newest: &'a BackupManifest,
    older: impl Iterator<Item = &'a BackupManifest>,
) -> BackupError {
    let mut seen = BTreeSet::new();
    let choices = [newest]
        .into_iter()
        .chain(older)
        .filter(|manifest| seen.insert(manifest.history()));
    let choices = choices
        .take(MAX_SHOWN_BACKUPS)
        .map(|manifest| format!("\n  --name {}", describe(manifest)));
    failed(format!(
        "the newest backup may have the wrong data, because {reason}. Nothing was restored. Choose a backup, or pass \
         --until with a time from 'holdfast backup list':{}",
        choices.collect::<String>()
    ))
}

fn describe(manifest: &BackupManifest) -> String {
    let history = manifest.history().map(|id| format!(", history {id:016x}"));
    format!(
        "{} (keys: {}{})",
        manifest.name,
        manifest.keys(),
        history.unwrap_or_default()
    )
}
