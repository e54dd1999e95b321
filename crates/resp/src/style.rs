//! Tells programs for Redis Stack from programs for Valkey's modules (ADR 0068).
//!
//! Must not know: any command.

/// The family of modules whose replies a client expects from the search, JSON and Bloom filter commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ModuleStyle {
    /// Redis Stack and Redis 8.
    #[default]
    Redis,
    /// valkey-search, valkey-json and valkey-bloom.
    Valkey,
}

impl ModuleStyle {
    /// Returns the style that a client library expects. `name` is the value of CLIENT SETINFO LIB-NAME.
    pub fn of_library(name: &str) -> Self {
        let name = name.to_ascii_lowercase();
        // Only the start counts, because frameworks append their own names, as in `redis-py(valkey-tools)`.
        let is_valkey = ["glide", "valkey", "iovalkey"]
            .iter()
            .any(|prefix| name.starts_with(prefix));
        if is_valkey { Self::Valkey } else { Self::Redis }
    }
}
