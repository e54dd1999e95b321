//! The server's own commands: those that need the session, the configuration or the process. Data commands are in the
//! commands crate.

mod acl;
mod auth;
mod backup;
mod call;
mod client;
mod client_filter;
mod client_kill;
mod client_list;
mod client_pause;
mod client_tracking;
mod cluster;
pub(crate) mod cluster_wide;
mod clusterscan;
mod command;
mod commandlog;
mod config;
mod connection;
mod debug;
mod failover;
mod hotkeys;
mod info;
mod latency;
mod latency_report;
mod lolwut;
mod memory;
pub mod migrate;
mod module;
mod monitor;
mod process;
mod psync;
mod pubsub;
mod pubsub_sharded;
mod replicaof;
mod role;
mod saving;
pub(crate) mod scripting;
mod slowlog;
mod transactions;
mod wait;

use std::sync::{Arc, LazyLock};

use holdfast_commands::args::Args;
use holdfast_engine::registry::{Registry, Run};
use holdfast_engine::session::{CommandRunner, ServerCommands, ServerRequest};
use holdfast_search::SearchCommand;

use crate::extensions;
use crate::server::Server;

pub(crate) use call::{Action, Call, ServerCommand, ServerHandler, help, help_lines, wrong_subcommand};

pub(crate) use holdfast_engine::session::ServerError;
pub(crate) use holdfast_engine::session::ServerResult;

/// The server commands, indexed by the handler number stored in the registry.
static TABLE: LazyLock<Vec<&ServerCommand>> = LazyLock::new(|| all().collect());

/// The FT commands. Their handler numbers start after the last entry of [`TABLE`].
static SEARCH_TABLE: LazyLock<Vec<&SearchCommand>> = LazyLock::new(|| holdfast_search::COMMANDS.concat());

/// Registers the server commands with the engine, once, and returns the registry of all commands.
pub fn registry() -> &'static Registry {
    holdfast_rdb::extension::install(extensions::CODECS);
    let data_commands = extensions::COMMANDS
        .iter()
        .copied()
        .flatten()
        .map(|command| (command.spec, command.cost, Run::Data(command.run)));
    let server_commands = (0..).zip(&*TABLE).map(|(number, command)| match command.run {
        Action::Server(_) => (command.spec, command.cost, Run::Server(number)),
        Action::Container => (command.spec, command.cost, Run::Container),
    });
    let search_commands = (TABLE.len() as u16..)
        .zip(&*SEARCH_TABLE)
        .map(|(number, command)| {
            (
                command.spec,
                command.cost,
                command.run.map_or(Run::Container, |_| Run::Server(number)),
            )
        });
    Registry::install(data_commands.chain(server_commands).chain(search_commands))
}

impl ServerCommands for Server {
    fn runner(self: Arc<Self>) -> Arc<dyn CommandRunner> {
        Arc::new(LocalServer(self))
    }
}

/// A handle to the server. Each session has its own.
#[derive(Debug)]
struct LocalServer(Arc<Server>);

impl CommandRunner for LocalServer {
    fn run(&self, handler: u16, mut request: ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult {
        if let Some(number) = usize::from(handler).checked_sub(TABLE.len()) {
            let run = SEARCH_TABLE[number]
                .run
                .ok_or_else(|| wrong_subcommand(request.entry, args))?;
            return self.0.search.run(run, &mut request, args);
        }
        let ServerRequest {
            session,
            w,
            entry,
            locked,
        } = request;
        match TABLE[usize::from(handler)].run {
            Action::Server(handler) => handler(
                &mut Call {
                    server: &self.0,
                    session,
                    w,
                    entry,
                    locked,
                },
                args,
            ),
            Action::Container => Err(wrong_subcommand(entry, args)),
        }
    }
}

/// Returns all server commands, grouped by family.
fn all() -> impl Iterator<Item = &'static ServerCommand> {
    [
        acl::COMMANDS,
        auth::COMMANDS,
        backup::COMMANDS,
        client::COMMANDS,
        client_kill::COMMANDS,
        client_list::COMMANDS,
        client_pause::COMMANDS,
        client_tracking::COMMANDS,
        cluster::COMMANDS,
        cluster::nodes::COMMANDS,
        cluster::migration::COMMANDS,
        cluster::slots::COMMANDS,
        clusterscan::COMMANDS,
        command::COMMANDS,
        commandlog::COMMANDS,
        config::COMMANDS,
        connection::COMMANDS,
        debug::COMMANDS,
        failover::COMMANDS,
        hotkeys::COMMANDS,
        info::COMMANDS,
        latency::COMMANDS,
        lolwut::COMMANDS,
        memory::COMMANDS,
        migrate::COMMANDS,
        monitor::COMMANDS,
        module::COMMANDS,
        process::COMMANDS,
        psync::COMMANDS,
        pubsub::COMMANDS,
        pubsub_sharded::COMMANDS,
        replicaof::COMMANDS,
        role::COMMANDS,
        saving::COMMANDS,
        scripting::eval::COMMANDS,
        scripting::fcall::COMMANDS,
        scripting::function::COMMANDS,
        scripting::function_dump::COMMANDS,
        scripting::script::COMMANDS,
        slowlog::COMMANDS,
        transactions::COMMANDS,
        wait::COMMANDS,
    ]
    .into_iter()
    .flatten()
    .copied()
}
