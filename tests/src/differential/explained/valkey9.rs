//! Intentional differences from Valkey 9.1. Where Valkey and Redis 8.8 disagree, Holdfast follows Redis.

use super::Entry;

pub(super) const ENTRIES: &[Entry] = &[];
