//! ACL LOAD and ACL SAVE: read and write the ACL file.

use std::sync::Arc;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::flags;
use holdfast_commands::spec::{CommandGroup, Spec};
use holdfast_engine::acl;
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerError, ServerResult};
use crate::commands::{Action, cluster_wide};

pub(super) const ACL_LOAD: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|load",
        arity: 2,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Reloads the ACL file.",
        complexity: "O(N), N: users in the file and connections",
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(load),
};

pub(super) const ACL_SAVE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "acl|save",
        arity: 2,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE, NOT_FORWARDED),
        group: CommandGroup::Server,
        since: "6.0.0",
        summary: "Writes the users to the ACL file.",
        complexity: "O(N), N: users",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(save),
};

fn load(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    if cluster_wide::applies(call)? {
        return cluster_wide::users::load(call);
    }
    let server = Arc::clone(call.server);
    let me = call.session.client.id;
    let ends_me = acl::load(&server.engine, Some((me, call.locked.as_deref_mut()))).map_err(error)?;
    call.w.reply.ok();
    Ok(if ends_me { Flow::Close } else { Flow::Continue })
}

fn save(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    acl::save(&call.server.engine).map_err(error)?;
    call.ok()
}

fn error(text: String) -> ServerError {
    ServerError(format!("ERR {text}"))
}
