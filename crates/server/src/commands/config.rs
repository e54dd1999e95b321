//! CONFIG: <https://redis.io/commands/config-set>. [`holdfast_config`] defines the directives, and
//! [`crate::reconfigure`] applies changes to the running server.

use std::sync::Arc;

use holdfast_acl::Account;

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Scope, SecretArgs, Spec};
use holdfast_config::{CurrentUsers, Param, UserLine};
use holdfast_engine::acl::{Acl, is_current_line};
use holdfast_engine::session::Flow;

use super::{Call, ServerCommand, ServerError, ServerResult, cluster_wide, help};
use crate::commands::Action;
use crate::reconfigure;

/// The commands declared in this module.
pub const COMMANDS: &[&ServerCommand] = &[
    &CONFIG,
    &CONFIG_GET,
    &CONFIG_SET,
    &CONFIG_REWRITE,
    &CONFIG_RESETSTAT,
    &CONFIG_HELP,
];

const CONFIG: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config",
        arity: -2,
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Groups the subcommands for the configuration.",
        complexity: "Depends on the subcommand",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Container,
};

const CONFIG_GET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|get",
        arity: -3,
        scope: Scope::AnyPrimary,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Returns the parameters that match.",
        complexity: "O(N), N: patterns given",
        args: &[Arg::block("parameter", &[Arg::string("parameter")]).multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Arguments,
    run: Action::Server(get),
};

const CONFIG_SET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|set",
        arity: -4,
        scope: Scope::Nodes,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        secrets: SecretArgs::Directives,
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Changes parameters while the server runs.",
        complexity: "O(N), N: parameters given",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        args: &[Arg::block(
            "parameter_value",
            &[Arg::string("parameter"), Arg::string("value")],
        )
        .multi()],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(set),
};

const CONFIG_REWRITE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|rewrite",
        arity: 2,
        scope: Scope::Nodes,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.8.0",
        summary: "Writes the running configuration to the configuration file.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(rewrite),
};

const CONFIG_RESETSTAT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|resetstat",
        arity: 2,
        scope: Scope::Nodes,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Resets the INFO counters.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    cost: Cost::Global,
    run: Action::Server(|call, _| {
        call.w.publish(); // earlier commands of this batch must not be counted after the reset
        call.server.reset_stats();
        call.ok()
    }),
};

const CONFIG_HELP: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|help",
        arity: 2,
        flags: flags!(Flags: LOADING, STALE),
        group: CommandGroup::Server,
        since: "5.0.0",
        summary: "Lists the subcommands of CONFIG.",
        complexity: "O(1)",
        ..Spec::DEFAULT
    },
    cost: Cost::Constant,
    run: Action::Server(|call, _| {
        help(
            call,
            "CONFIG",
            &[
                (
                    "GET <pattern>",
                    "Parameters whose names match the pattern, with their values.",
                ),
                ("SET <directive> <value>", "Give parameters new values."),
                ("RESETSTAT", "Reset the INFO counters."),
                ("REWRITE", "Write the values in use to the configuration file."),
            ],
        )
    }),
};

fn get(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    let patterns: Vec<&[u8]> = args.from(2).collect();
    let found = call.server.engine.config.get(&patterns);
    call.w.reply.map(found.len());
    for (name, value) in found {
        call.w.reply.bulk(&name);
        call.w.reply.bulk(&value);
    }
    Ok(Flow::Continue)
}

fn set(call: &mut Call<'_, '_>, args: Args<'_>) -> ServerResult {
    if !args.len().is_multiple_of(2) {
        return Err(CmdError::Syntax.into());
    }
    let pairs: Vec<(&[u8], &[u8])> = args.pairs(2).collect();
    let mut params = pairs.iter().filter_map(|(name, _)| Param::find(name));
    if call.session.is_standalone
        && let Some(param) = params.find(|param| param.row().scope == holdfast_config::Scope::Identity)
    {
        return Err(ServerError(format!(
            "ERR '{}' describes one node, but this port would set it on all. Use that node's own port",
            param.name()
        )));
    }
    if pairs
        .iter()
        .any(|(name, _)| cluster_wide::settings::may_be_cluster_wide(name))
        && cluster_wide::applies(call)?
    {
        return cluster_wide::settings::set(call, &pairs);
    }
    let is_local = call.session.client.is_local();
    reconfigure::set(call.server, &pairs, is_local, call.locked.is_none()).map_err(ServerError::new)?;
    // Reload the worker's settings, so that the client's next command sees the change even within the same pipeline.
    call.w.refresh();
    call.ok()
}

fn rewrite(call: &mut Call<'_, '_>, _: Args<'_>) -> ServerResult {
    let server = call.server;
    // If an ACL file is configured, users are not written to the configuration file.
    let users: Option<Vec<UserLine>> = server.engine.config.aclfile().is_none().then(|| {
        let line = |account: &Arc<Account>| UserLine {
            name: account.name().to_vec(),
            rules: account.user().text(),
        };
        let mut accounts = server.engine.acl.users.all();
        if server.engine.config.is_from_environment(Param::Requirepass) {
            // A line for the default user would store the password's hash, and override the variable at the next start.
            let implied = Acl::new(&server.engine.config).users.default_account().user();
            accounts.retain(|account| account.name() != b"default" || account.user() != implied);
        }
        accounts.iter().map(line).collect()
    });
    let is_current = |words: &[Vec<u8>]| is_current_line(&server.engine, words);
    let users = users.as_deref().map(|lines| CurrentUsers {
        lines,
        is_current: &is_current,
    });
    server
        .engine
        .config
        .rewrite(users.as_ref())
        .map_err(ServerError::new)?;
    if users.is_some() {
        let acl = &server.engine.acl;
        acl.configured.note_saved(&acl.users.all());
    }
    tracing::info!("CONFIG REWRITE executed with success.");
    call.ok()
}
