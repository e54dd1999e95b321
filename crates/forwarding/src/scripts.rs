//! Finds a script that another primary has cached. A client may send EVAL for one shard, and EVALSHA for the next.
//!
//! Must not know: requests, or which client waits for the script.

use std::sync::Arc;
use std::time::Duration;

use holdfast_cluster::calls::{CallService, Request};
use holdfast_engine::Engine;
use holdfast_engine::scripting::cache::{Script, Sha};
use serde::{Deserialize, Serialize};

use crate::Forwarding;

/// The time for the other primaries to answer. The client then gets NOSCRIPT, and sends the source.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Asks for the sources of those scripts that the node has.
#[derive(Debug, Serialize, Deserialize)]
struct SourcesRequest(Vec<Sha>);

impl Request for SourcesRequest {
    const SERVICE: CallService = CallService::Scripts;
    type Response = Vec<Box<[u8]>>;
}

/// Starts to answer the other nodes.
pub(crate) fn serve(forwarding: &Forwarding) {
    forwarding
        .cluster
        .calls
        .serve(&forwarding.engine, |engine, SourcesRequest(digests)| async move {
            let scripts = digests.iter().filter_map(|sha| engine.scripts.cache.get(sha));
            let mut room = SourcesRequest::MAX_RESPONSE_BYTES as usize;
            let fits = |script: &Arc<Script>| {
                room.checked_sub(script.source.len())
                    .map(|left| room = left)
                    .is_some()
            };
            scripts.filter(fits).map(|script| script.source.clone()).collect()
        });
}

/// Adds the scripts with these digests to this node's cache, as far as any primary has them.
pub(crate) async fn fetch(forwarding: &Forwarding, digests: Vec<Sha>) {
    let responses = forwarding
        .cluster
        .calls
        .call_primaries(&SourcesRequest(digests), TIMEOUT)
        .await;
    for source in responses
        .into_iter()
        .flat_map(|(_, sources)| sources.unwrap_or_default())
    {
        cache(&forwarding.engine, &source);
    }
}

/// Adds a script to this node's cache, as EVAL does.
pub(crate) fn cache(engine: &Engine, source: &[u8]) {
    if let Ok(script) = Script::new(source) {
        engine
            .scripts
            .cache
            .insert(Arc::new(script), false, engine.steady_ms(), engine.cache_budget());
    }
}
