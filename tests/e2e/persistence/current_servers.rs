//! Moves data between Holdfast and Redis 8.8 or Valkey 9.1, by replication, files and MIGRATE.

mod dataset;
mod files;
mod formats;
mod live;

use anyhow::{Result, ensure};
use holdfast_tests::server::{Options, Role, Server};

/// Starts a server for a test that exchanges data between Holdfast and `peer`.
fn start(role: Role, peer: Role, options: Options) -> Result<Server> {
    let mut options = options.threads(2).directive("repl-diskless-sync-delay", "0");
    if (role, peer) == (Role::Subject, Role::Valkey9) {
        options = options.directive("rdb-dialect", "valkey");
    }
    Server::start(role, &options)
}

/// Runs one command per line. Each must succeed.
fn run(server: &Server, lines: &str) -> Result<()> {
    let mut client = server.connect()?;
    for line in lines.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let reply = client.command(line)?;
        ensure!(!reply.is_error(), "{line}: {reply:?}");
    }
    Ok(())
}
