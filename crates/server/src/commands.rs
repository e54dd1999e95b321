//! The server's own commands: those that need the session, the configuration or the process. Data commands are in the
//! commands crate.

mod acl;
mod aof_backup;
mod auth;
mod backup;
mod call;
mod client;
mod client_filter;
mod client_kill;
mod client_list;
mod client_pause;
mod client_tracking;
pub(crate) mod cluster;
pub(crate) mod cluster_wide;
mod clusterscan;
mod command;
mod commandlog;
mod config;
mod connection;
mod debug;
mod failover;
mod himport;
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
mod sentinel;
mod slowlog;
pub(crate) mod time_series;
mod transactions;
mod unreadable;
mod wait;

use std::sync::{Arc, LazyLock};

use holdfast_commands::args::Args;
use holdfast_commands::cost::Cost;
use holdfast_commands::spec::Spec;
use holdfast_engine::registry::{Registry, Run, ServiceCommand};
use holdfast_engine::session::{CommandRunner, ServerCommands, ServerRequest};

use crate::extensions;
use crate::server::Server;

pub(crate) use call::{Call, ServerCommand, ServerHandler, help, help_lines, wrong_subcommand};

pub(crate) use holdfast_engine::registry::Action;
pub(crate) use holdfast_engine::session::ServerError;
pub(crate) use holdfast_engine::session::ServerResult;

/// The commands of every service. Each service has its own type of handler, and a function that calls such a handler.
static SERVICES: LazyLock<Services> = LazyLock::new(|| {
    let mut services = Services::default();
    services.add(COMMANDS, |server, handler, request, args| {
        handler(&mut Call::new(server, request), args)
    });
    services.add(cluster::SUBCOMMANDS, |server, handler, request, args| {
        cluster::run(&mut Call::new(server, request), handler, args)
    });
    services.add(holdfast_search::COMMANDS, |server, handler, mut request, args| {
        server.search.run(handler, &mut request, args)
    });
    services
});

/// Registers the server commands with the engine, once, and returns the registry of all commands.
pub fn registry() -> &'static Registry {
    holdfast_rdb::extension::install(extensions::CODECS);
    let data_commands = extensions::COMMANDS
        .iter()
        .copied()
        .flatten()
        .map(|command| (command.spec, command.cost, Run::Data(command.run)));
    Registry::install(data_commands.chain(SERVICES.declarations.iter().copied()))
}

/// A handler of any service, together with the function that calls it.
type BoundHandler = Box<dyn Fn(&Arc<Server>, ServerRequest<'_, '_>, Args<'_>) -> ServerResult + Send + Sync>;

#[derive(Default)]
struct Services {
    declarations: Vec<(&'static Spec, Cost, Run)>,
    /// Indexed by the number in [`Run::Server`].
    handlers: Vec<BoundHandler>,
}

impl Services {
    fn add<H: Copy + Send + Sync + 'static>(
        &mut self,
        families: &[&[&ServiceCommand<H>]],
        call: fn(&Arc<Server>, H, ServerRequest<'_, '_>, Args<'_>) -> ServerResult,
    ) {
        for command in families.iter().copied().flatten() {
            let run = match command.run {
                Action::Server(handler) => {
                    let number = self.handlers.len() as u16;
                    self.handlers.push(Box::new(move |server, request, args| {
                        call(server, handler, request, args)
                    }));
                    Run::Server(number)
                }
                Action::Container => Run::Container,
            };
            self.declarations.push((command.spec, command.cost, run));
        }
    }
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
    fn run(&self, handler: u16, request: ServerRequest<'_, '_>, args: Args<'_>) -> ServerResult {
        SERVICES.handlers[usize::from(handler)](&self.0, request, args)
    }
}

/// The commands whose handlers receive a [`Call`], grouped by family.
const COMMANDS: &[&[&ServerCommand]] = &[
    acl::COMMANDS,
    aof_backup::COMMANDS,
    auth::COMMANDS,
    backup::COMMANDS,
    client::COMMANDS,
    client_kill::COMMANDS,
    client_list::COMMANDS,
    client_pause::COMMANDS,
    client_tracking::COMMANDS,
    cluster::COMMANDS,
    clusterscan::COMMANDS,
    command::COMMANDS,
    commandlog::COMMANDS,
    config::COMMANDS,
    connection::COMMANDS,
    debug::COMMANDS,
    failover::COMMANDS,
    himport::COMMANDS,
    hotkeys::COMMANDS,
    info::COMMANDS,
    latency::COMMANDS,
    lolwut::COMMANDS,
    memory::COMMANDS,
    unreadable::COMMANDS,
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
    sentinel::COMMANDS,
    slowlog::COMMANDS,
    time_series::COMMANDS,
    transactions::COMMANDS,
    wait::COMMANDS,
];
