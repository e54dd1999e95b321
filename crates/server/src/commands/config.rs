//! CONFIG: <https://redis.io/commands/config-set>. [`holdfast_config`] defines the directives. This module applies
//! changes to the running server.

use std::sync::Arc;

use holdfast_acl::Account;
use holdfast_base_os::logging;
use holdfast_commands::args::Args;
use holdfast_commands::error::CmdError;
use holdfast_commands::flags;
use holdfast_commands::spec::{Arg, CommandGroup, Spec};
use holdfast_config::{Param, SetError, UserLine};
use holdfast_engine::acl::Acl;
use holdfast_engine::session::Flow;
use holdfast_persistence::encryption;

use super::{Call, ServerCommand, ServerError, ServerResult, cluster_wide, help};
use crate::commands::Action;
use crate::server::Server;
use crate::startup;

/// Minimum `repl-backlog-size` in bytes. Smaller values are raised to this, as in Redis.
const MIN_BACKLOG_BYTES: usize = 16 << 10;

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
    run: Action::Container,
};

const CONFIG_GET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|get",
        arity: -3,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Returns the parameters that match.",
        complexity: "O(N), N: patterns given",
        args: &[Arg::block("parameter", &[Arg::string("parameter")]).multi()],
        ..Spec::DEFAULT
    },
    run: Action::Server(get),
};

const CONFIG_SET: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|set",
        arity: -4,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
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
    run: Action::Server(set),
};

const CONFIG_REWRITE: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|rewrite",
        arity: 2,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.8.0",
        summary: "Writes the running configuration to the configuration file.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    run: Action::Server(rewrite),
};

const CONFIG_RESETSTAT: ServerCommand = ServerCommand {
    spec: &Spec {
        name: "config|resetstat",
        arity: 2,
        flags: flags!(Flags: ADMIN, NOSCRIPT, LOADING, STALE),
        group: CommandGroup::Server,
        since: "2.0.0",
        summary: "Resets the INFO counters.",
        complexity: "O(1)",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::DEFAULT
    },
    run: Action::Server(|call, _| {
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
    let server = Arc::clone(call.server);
    let local = call.session.client.is_local();
    if pairs
        .iter()
        .any(|(name, _)| cluster_wide::settings::may_be_cluster_wide(name))
        && cluster_wide::applies(call)?
    {
        return cluster_wide::settings::set(call, &pairs);
    }
    // A snapshot cannot start inside EXEC, because it needs the shard locks that EXEC holds.
    let may_snapshot = call.locked.is_none();
    set_locally(&server, &pairs, local, may_snapshot)?;
    // Reload the worker's settings, so that the client's next command sees the change even within the same pipeline.
    call.w.refresh();
    call.ok()
}

/// Sets directives on this node atomically.
pub(super) fn set_locally(
    server: &Arc<Server>,
    pairs: &[(&[u8], &[u8])],
    local: bool,
    may_snapshot: bool,
) -> Result<(), ServerError> {
    let before = values_of(server, pairs);
    let set = |pairs: &[(&[u8], &[u8])]| -> Result<(), ServerError> {
        let changed = server.engine.config.set_and_apply(pairs, local, |changed| {
            apply_fallible(server, changed, may_snapshot)
        });
        for param in changed.map_err(ServerError::new)? {
            apply(server, param);
        }
        Ok(())
    };
    set(pairs)?;
    // Wait for the AOF to start, now that the configuration lock is released. Skip the wait inside EXEC, where it would
    // deadlock: the AOF's first snapshot needs the shard locks that EXEC holds.
    if may_snapshot
        && !before.is_empty()
        && let Err(reason) = server.persistence.aof.wait_until_started()
    {
        let before: Vec<_> = before.iter().map(|(name, value)| (*name, &**value)).collect();
        let _what_was_right_before = set(&before);
        let name = Param::Appendonly.name().as_bytes();
        return Err(ServerError::new(SetError::failed(name, reason)));
    }
    Ok(())
}

/// Returns the current values of the directives in `pairs`, so that CONFIG SET can restore them if the AOF fails to
/// start. Returns an empty list unless `pairs` includes `appendonly`.
fn values_of<'n>(server: &Server, pairs: &[(&'n [u8], &[u8])]) -> Vec<(&'n [u8], Vec<u8>)> {
    let known = |(name, _): &(&'n [u8], &[u8])| Some((*name, Param::find(name)?));
    let params: Vec<_> = pairs.iter().filter_map(known).collect();
    if params.iter().all(|(_, param)| *param != Param::Appendonly) {
        return Vec::new();
    }
    let value = |(name, param)| (name, server.engine.config.print(param));
    params.into_iter().map(value).collect()
}

/// Returns `true` if a valid value of this directive can fail to take effect.
pub(super) fn can_fail(param: Param) -> bool {
    use Param::{Appendonly, Bind, Dir, EncryptionKeyFile, Maxclients, OomScoreAdj, OomScoreAdjValues, Port};
    matches!(
        param,
        Appendonly | Bind | Dir | EncryptionKeyFile | Maxclients | OomScoreAdj | OomScoreAdjValues | Port
    ) || holdfast_base_net::tls::is_tls_param(param)
}

/// Applies the changed directives whose effects can fail. For example, `appendonly yes` may fail to start the AOF. If
/// this function fails, CONFIG SET keeps the old configuration.
fn apply_fallible(
    server: &Arc<Server>,
    changed: &[Param],
    may_snapshot: bool,
) -> Result<(), (Param, String)> {
    for &param in changed.iter().filter(|param| can_fail(**param)) {
        match param {
            Param::Maxclients => startup::allow_clients(&server.engine.config).map_err(|e| (param, e))?,
            Param::Dir => change_dir(server).map_err(|e| (param, e))?,
            Param::Appendonly => server
                .persistence
                .aof
                .apply_appendonly(&server.persistence, may_snapshot)
                .map_err(|e| (param, e))?,
            Param::EncryptionKeyFile => {
                encryption::read_keys(&server.persistence).map_err(|e| (param, e.to_string()))?
            }
            tls if holdfast_base_net::tls::is_tls_param(tls) => {
                server
                    .engine
                    .tls
                    .configure(&server.engine.config)
                    .map_err(|error| {
                        tracing::warn!("{error}");
                        let text = "Unable to update TLS configuration. Check server logs.";
                        (param, text.to_owned())
                    })?;
                if param == Param::TlsPort {
                    rebind(server, param)?;
                }
            }
            Param::OomScoreAdj | Param::OomScoreAdjValues if !server.update_oom_score() => {
                let text = "Failed to set current oom_score_adj. Check server logs.";
                return Err((param, text.to_owned()));
            }
            Param::Port | Param::Bind => rebind(server, param)?,
            _ => {}
        }
    }
    Ok(())
}

/// Changes the working directory, where new files are created. Fails while the AOF is enabled, because all AOF files
/// must stay in one directory.
fn change_dir(server: &Server) -> Result<(), String> {
    if server.engine.config.appendonly() {
        return Err("the append only file is in the old directory: turn it off first".to_owned());
    }
    std::env::set_current_dir(server.engine.config.dir()).map_err(|e| e.to_string())?;
    server.persistence.saving.neighbours.enter(&server.engine.config);
    Ok(())
}

fn rebind(server: &Server, param: Param) -> Result<(), (Param, String)> {
    server.rebind().map_err(|e| {
        tracing::warn!("{e}");
        let text = match param {
            Param::Bind => "Failed to bind to specified addresses.",
            _ => "Unable to listen on this port. Check server logs.", // a port directive
        };
        (param, text.to_owned())
    })
}

/// Applies a changed directive to the running server. `apply_fallible` handles the actions that can fail. Nothing needs
/// to be done for the workers' cached settings, because each worker reloads them.
fn apply(server: &Server, param: Param) {
    if let Some(reason) = server.engine.config.why_ignored(param) {
        tracing::warn!("CONFIG SET {} has no effect: {reason}", param.name());
    }
    match param {
        Param::Loglevel | Param::LogFormat | Param::LogTimestampFormat | Param::HideUserDataFromLog => {
            logging::configure(&server.engine.config)
        }
        Param::ClientOutputBufferLimit => {
            for client in server.engine.clients.all() {
                server.engine.apply_output_limit(&client);
            }
        }
        Param::MaxmemoryClients | Param::Maxmemory => {
            server.engine.update_budgets();
            server.engine.client_memory.note_all(&server.engine.clients);
        }
        Param::ReplBacklogSize => {
            if server.engine.config.repl_backlog_size() < MIN_BACKLOG_BYTES
                && let Err(error) = server
                    .engine
                    .config
                    .store(param, &[MIN_BACKLOG_BYTES.to_string().as_bytes()])
            {
                tracing::warn!(%error, "Failed to raise repl-backlog-size");
            }
            server.replication.primary.resize_backlog(&server.replication);
        }
        Param::MinReplicasToWrite | Param::MinReplicasMaxLag => {
            server.replication.primary.refresh_good(&server.replication);
        }
        Param::Appendfsync => server.persistence.aof.apply_policy(&server.persistence),
        Param::KeyLoadDelay => server
            .persistence
            .loading
            .set_key_delay(server.engine.config.key_load_delay()),
        // A cluster-wide user changes only through Raft, so that all nodes apply its changes in the same order.
        Param::Requirepass if !cluster_wide::users::is_default_cluster_wide(server) => {
            server.engine.acl.apply_requirepass(&server.engine.config)
        }
        Param::AcllogMaxLen => {
            let most = server.engine.config.acllog_max_len();
            server.engine.acl.log.lock().trim(most);
        }
        _ => {} // the other directives are read each time they are used
    }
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
    server
        .engine
        .config
        .rewrite(users.as_deref())
        .map_err(ServerError::new)?;
    tracing::info!("CONFIG REWRITE executed with success.");
    call.ok()
}

impl holdfast_cluster::ApplySetting for Server {
    fn apply(self: Arc<Self>, name: &[u8], value: &[u8]) -> Result<(), String> {
        set_locally(&self, &[(name, value)], true, false).map_err(|error| error.0)
    }
}
