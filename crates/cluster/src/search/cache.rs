//! Caches a value that is computed from the cluster view. Without the cache, each query would iterate over all 16,384
//! slots several times.
//!
//! Must not know: the value.

use std::sync::Arc;

use holdfast_cluster_state::state::View;
use parking_lot::Mutex;

/// Holds the value for the most recently used view.
#[derive(Debug)]
pub(super) struct ViewCache<T>(Mutex<Option<(Arc<View>, T)>>);

impl<T: Clone> ViewCache<T> {
    pub fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Returns the value for `view`. Calls `derive` to compute it if no value is cached for that view.
    pub fn get(&self, view: &Arc<View>, derive: impl FnOnce() -> T) -> T {
        let mut cached = self.0.lock();
        cached.take_if(|(other, _)| !Arc::ptr_eq(other, view));
        cached
            .get_or_insert_with(|| (Arc::clone(view), derive()))
            .1
            .clone()
    }
}
