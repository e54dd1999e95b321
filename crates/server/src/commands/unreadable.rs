//! HF.UNREADABLE, which lists the keys whose values cannot be read from `tier-dir`.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Merge, Scope, Spec};
use holdfast_resp::Reply;

use super::{Action, Call, ServerCommand, ServerError, ServerResult};

/// The most keys in one reply.
const MAX_KEYS: usize = 100_000;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[&UNREADABLE];

const UNREADABLE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "hf.unreadable",
        arity: 1,
        scope: Scope::Primaries(Merge::Concatenate),
        flags: flags!(Flags: ADMIN, NOSCRIPT, NO_MULTI, STALE),

        group: CommandGroup::Server,
        since: "8.8.0",
        summary: "Lists the keys whose values cannot be read from disk, each with its database and the error.",
        complexity: "O(N), N: bytes on disk",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(unreadable),
};

fn unreadable(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let (engine, client) = (Arc::clone(&call.server.engine), Arc::clone(&call.session.client));
    if !engine.cold.tier.has_disk() {
        return Err(ServerError::new(
            "ERR no values are on disk, because tier-dir is not set",
        ));
    }
    let mut reply = Reply::new(Vec::new(), call.session.proto);
    let scan = move || {
        let is_unwanted = || client.is_killed() || engine.shutdown.is_cancelled();
        engine
            .keyspace
            .unreadable_keys(|found| found.len() >= MAX_KEYS || is_unwanted())
    };
    call.request().reply_later(async move {
        match holdfast_base_threads::blocking(scan).await {
            Ok(found) => {
                reply.array(found.len());
                for ((db, key), error) in found {
                    reply.array(3);
                    reply.int(db.into());
                    reply.bulk(&key);
                    reply.bulk(error.to_string().as_bytes());
                }
            }
            Err(_) => reply.error("ERR the check has failed; see the server log"),
        }
        reply.into_inner()
    })
}
