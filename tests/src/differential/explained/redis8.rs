//! Intentional differences from Redis 8.8.

use super::Entry;

pub(super) const ENTRIES: &[Entry] = &[];
