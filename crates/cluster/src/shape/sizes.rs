//! Measures the data in each of this node's slots, by a scan in the background. Nothing runs until a survey asks.
//!
//! Must not know: what the sizes are used for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_base_threads::blocking;
use holdfast_cluster_state::{SLOTS, SlotSet};
use holdfast_storage::keyspace::Keyspace;
use holdfast_storage::slot::key_slot;
use parking_lot::Mutex;

use crate::Cluster;

/// A measurement is reused for this multiple of its duration, so repeated scans take at most 1 % of a core.
const REUSE_FACTOR: u32 = 100;
/// A measurement is not reused if the number of keys has changed by this fraction.
const KEY_CHANGE_DIVISOR: u64 = 20;
/// Maximum time for which a survey waits for a scan.
const SCAN_WAIT: Duration = Duration::from_millis(500);
/// Number of buckets that are scanned under one lock.
const BUCKETS_PER_STEP: usize = 128;

/// The latest measurement.
#[derive(Debug, Default)]
pub(super) struct SlotSizes {
    latest: Mutex<Option<Measurement>>,
    /// Locked while a scan runs.
    scanning: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug)]
struct Measurement {
    /// The slots that this node owned when the scan began, and has not lost since.
    slots: SlotSet,
    bytes: Vec<u64>,
    keys: u64,
    reuse_until: Instant,
}

/// Returns the size of each of `slots`, in order, or `None` if they are still being measured. `keys` is the present
/// number of keys.
pub(super) async fn of(cluster: &Arc<Cluster>, slots: &SlotSet, keys: u64) -> Option<Vec<u64>> {
    let sizes = &cluster.shape.sizes;
    let is_fresh = {
        let mut latest = sizes.latest.lock();
        latest.take_if(|known| !slots.iter().all(|slot| known.slots.contains(slot)));
        latest.as_mut().is_some_and(|known| {
            known.slots.clone_from(slots);
            Instant::now() < known.reuse_until && keys.abs_diff(known.keys) <= keys / KEY_CHANGE_DIVISOR
        })
    };
    if !is_fresh {
        let scan = async {
            let Ok(turn) = Arc::clone(&sizes.scanning).try_lock_owned() else {
                return drop(sizes.scanning.lock().await);
            };
            let (cluster, slots) = (Arc::clone(cluster), slots.clone());
            let _next_survey_tries_again = blocking(move || {
                let (began, bytes) = (Instant::now(), measure(&cluster.engine.keyspace));
                let reuse_until = Instant::now() + began.elapsed() * REUSE_FACTOR;
                *cluster.shape.sizes.latest.lock() = Some(Measurement {
                    slots,
                    bytes,
                    keys,
                    reuse_until,
                });
                drop(turn);
            })
            .await;
        };
        let _continues_in_the_background = tokio::time::timeout(SCAN_WAIT, scan).await;
    }
    let latest = sizes.latest.lock();
    let known = latest.as_ref()?;
    slots
        .iter()
        .map(|slot| known.slots.contains(slot).then(|| known.bytes[usize::from(slot)]))
        .collect()
}

/// A cold value counts with its loaded size, so that a slot weighs the same before and after a migration.
fn measure(keyspace: &Keyspace) -> Vec<u64> {
    let mut bytes = vec![0; SLOTS.into()];
    for stripe in 0..keyspace.stripe_count() as u16 {
        let (mut db, mut cursor) = (0, 0);
        'stripe: loop {
            let locked = keyspace.lock_for_step(stripe);
            for _ in 0..BUCKETS_PER_STEP {
                let Some(data) = locked.stripe_ref(stripe).dbs.iter().nth(db) else {
                    break 'stripe;
                };
                cursor = data.table.scan(cursor, |entry| {
                    let size = match entry.cold() {
                        Some(cold) => entry.key().len() + cold.loaded_size(),
                        None => entry.memory_usage(),
                    };
                    bytes[usize::from(key_slot(entry.key()))] += size as u64;
                });
                db += usize::from(cursor == 0);
            }
        }
    }
    bytes
}
