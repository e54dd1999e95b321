//! The configuration directives that affect a query. In a cluster they are sent along with the query, so that all nodes
//! use the same values.
//!
//! Must not know: any single command.

use holdfast_engine::Engine;
use serde::{Deserialize, Serialize};

/// The values of the `search-*` directives at the start of a query.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct QuerySettings {
    /// `search-timeout` in ms. 0 means no limit.
    pub timeout_ms: u64,
    /// The longest time that the TIMEOUT argument can ask for, in ms. 0 means no limit.
    pub max_timeout_ms: u64,
    /// True if `search-on-timeout` is `return`.
    pub returns_on_timeout: bool,
    /// `search-default-dialect`.
    pub dialect: u8,
    /// `search-min-prefix`.
    pub min_prefix_bytes: usize,
    /// `search-max-prefix-expansions`.
    pub max_expansions: usize,
    /// `search-max-search-results`.
    pub max_search_results: usize,
    /// `search-max-aggregate-results`.
    pub max_aggregate_results: usize,
    /// `search-cursor-max-idle` in ms.
    pub cursor_max_idle_ms: u64,
    /// The memory limit of one query in bytes, which is half of the share of all queries.
    pub memory_bytes: usize,
}

impl QuerySettings {
    /// Reads the directives.
    pub fn read(engine: &Engine) -> Self {
        let config = &engine.config;
        Self {
            timeout_ms: config.search_timeout_ms(),
            max_timeout_ms: match (config.search_timeout_ms(), config.search_max_timeout_ms()) {
                (0, _) | (_, 0) => 0,
                (default_ms, max_ms) => default_ms.max(max_ms),
            },
            returns_on_timeout: config.search_on_timeout() == holdfast_config::SearchOnTimeout::Return,
            dialect: config.search_default_dialect(),
            min_prefix_bytes: config.search_min_prefix(),
            max_expansions: config.search_max_prefix_expansions(),
            max_search_results: config.search_max_search_results(),
            max_aggregate_results: config.search_max_aggregate_results(),
            cursor_max_idle_ms: config.search_cursor_max_idle_ms(),
            memory_bytes: (super::meter::total_limit(engine) / 2) as usize,
        }
    }
}
