//! The differences between the replies of Redis Stack and those of valkey-search (ADR 0068).
//!
//! Must not know: any single command.

use holdfast_engine::session::ServerError;
use holdfast_resp::{ModuleStyle, Proto, Reply};
use holdfast_search_query::options::quoted;

use crate::entries::CatalogError;

/// Returns `true` if the reply has RESP3's maps. valkey-search sends arrays in both protocols.
pub(crate) fn uses_maps(reply: &Reply) -> bool {
    reply.proto() == Proto::Resp3 && reply.library_style == ModuleStyle::Redis
}

/// Starts a map, or an array of names and values.
pub(crate) fn begin_pairs(reply: &mut Reply, pairs: usize) {
    match uses_maps(reply) {
        true => reply.map(pairs),
        false => reply.array(2 * pairs),
    }
}

/// Returns the reply for an error of a command whose index is named `index`.
pub(crate) fn catalog_error(error: &CatalogError, style: ModuleStyle, index: &[u8]) -> ServerError {
    let name = quoted(index);
    let not_found = format!("Index with name '{name}' not found in database 0");
    ServerError(match (style, error) {
        (ModuleStyle::Valkey, CatalogError::UnknownIndex) => not_found,
        // mem0's Valkey store looks for Redis's words here.
        (ModuleStyle::Valkey, CatalogError::NothingToDrop) => format!("{not_found} (Unknown index name)"),
        (ModuleStyle::Valkey, CatalogError::IndexExists) => {
            format!("Index {name} in database 0 already exists.")
        }
        (ModuleStyle::Redis | ModuleStyle::Valkey, _) => error.to_string(),
    })
}
