//! Checks that Holdfast starts with configurations written for Redis 8.8 and Valkey 9.1, and that the directives take
//! effect.

mod accepted;
mod effects;
mod process;

use anyhow::Result;
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_for;

fn start(options: &Options) -> Result<(Server, Client)> {
    let server = Server::start(Role::Subject, options)?;
    let client = server.connect()?;
    Ok((server, client))
}

/// Waits for a log line that contains `part`, and returns it.
fn log_line(server: &Server, part: &str) -> Result<String> {
    wait_for(part, || {
        Ok(server
            .log()
            .lines()
            .find(|line| line.contains(part))
            .map(str::to_owned))
    })
}
