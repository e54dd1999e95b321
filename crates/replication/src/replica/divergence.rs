//! Remembers that this replica's data may differ from its primary's, because it failed to apply the stream. Such a
//! replica acknowledges nothing, is not promoted automatically, and asks for a full sync.
//!
//! The replica takes a new replication id, so no file that it saves afterwards allows a partial resync. A cluster node
//! also creates a marker file, which keeps it from being promoted after a restart.
//!
//! Must not know: why the stream could not be applied.

use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_persistence::Persistence;

use crate::marker::MarkerFile;

/// Whether the data may differ from the primary's.
#[derive(Debug)]
pub(crate) struct Divergence {
    is_set: AtomicBool,
    /// `Some` in cluster mode only.
    marker: Option<MarkerFile>,
}

impl Divergence {
    /// Reads the state that an earlier process has left.
    pub(crate) fn load(persistence: &Persistence) -> Self {
        let config = &persistence.engine.config;
        let marker = config
            .cluster_enabled()
            .then(|| MarkerFile::new(persistence, &format!("{}.diverged", config.cluster_config_file())));
        let is_set = marker.as_ref().is_some_and(MarkerFile::exists);
        if is_set {
            tracing::warn!("This node failed to apply a write before it restarted: it needs a full resync");
        }
        Self {
            is_set: AtomicBool::new(is_set),
            marker,
        }
    }

    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Sets the state in memory. [`Self::save`] makes it durable.
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
    }

    /// Creates the marker file.
    pub(crate) fn save(&self) {
        if let Some(marker) = &self.marker {
            marker.create();
        }
    }

    /// Clears the state, because a full sync has replaced the data or this server has become a primary.
    pub(crate) fn clear(&self) {
        if self.is_set.swap(false, Ordering::AcqRel)
            && let Some(marker) = &self.marker
        {
            marker.remove();
        }
    }
}
