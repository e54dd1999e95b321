//! The `# Modules` section of INFO.

use super::row::{InfoLines, text};
use super::snapshot::Snapshot;
use crate::extensions::MODULES;

pub(super) fn lines(_: &Snapshot<'_>, out: &mut InfoLines) {
    out.extend(MODULES.iter().map(|(name, version)| {
        let description = format!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]");
        text("module", description).help("A built-in feature that Redis implements as a module.")
    }));
}
