//! The `# Cluster` section of INFO.

use super::row::InfoUnit::Flag;
use super::row::{InfoLines, gauge};
use super::snapshot::Snapshot;

pub(super) fn lines(s: &Snapshot<'_>, out: &mut InfoLines) {
    let enabled = s.server.cluster.get().is_some();
    out.extend([gauge("cluster_enabled", Flag, enabled).help("Whether cluster mode is enabled.")]);
}
