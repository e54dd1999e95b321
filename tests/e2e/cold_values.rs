//! Tests `value-compression` and `tier-dir`. The transcripts also run with every value cold.

mod compression;
mod disk;
mod durable;
mod faults;
mod limits;
mod long;

use anyhow::{Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

/// `maxmemory` in the tests of the disk.
const MAXMEMORY: u64 = 8 << 20;
/// The size of [`value`], and the number of values that take three times [`MAXMEMORY`].
const VALUE_BYTES: usize = 16_000;
const KEYS: usize = 1500;

fn tiered() -> Options {
    Options::new()
        .threads(2)
        .directive("tier-dir", "tier")
        .directive("tier-read-timeout", "30000")
        .directive("repl-backlog-size", "256kb")
        .directive("maxmemory", &MAXMEMORY.to_string())
}

/// Starts a server on which every value is on disk between commands.
fn all_on_disk() -> Result<(Server, Client)> {
    let server = Server::start(
        Role::Subject,
        &tiered().directive("cool-after-every-command", "yes"),
    )?;
    let client = server.connect()?;
    Ok((server, client))
}

fn tier(client: &mut Client, field: &str) -> Result<u64> {
    ask::number(client, "tier", field)
}

fn wait_for_status(client: &mut Client, status: &str) -> Result<()> {
    wait_until(status, || Ok(ask::info(client, "tier", "tier_status")? == status))
}

fn value(key: usize, version: usize) -> String {
    format!("{key:012}:{version:06};").repeat(VALUE_BYTES / 20)
}

/// Writes the values of `keys`, and returns the first error reply.
fn try_fill(
    client: &mut Client,
    keys: impl Iterator<Item = usize>,
    version: usize,
) -> Result<Option<String>> {
    let commands: Vec<_> = keys
        .map(|key| vec!["SET".to_owned(), format!("k{key}"), value(key, version)])
        .collect();
    for batch in commands.chunks(25) {
        if let Some(error) = client.pipeline(batch)?.iter().find(|reply| reply.is_error()) {
            return Ok(Some(format!("{error:?}")));
        }
    }
    Ok(None)
}

fn fill(client: &mut Client, keys: impl Iterator<Item = usize>, version: usize) -> Result<()> {
    let error = try_fill(client, keys, version)?;
    ensure!(error.is_none(), "{error:?}");
    Ok(())
}

fn verify(client: &mut Client, keys: impl Iterator<Item = usize>, version: usize) -> Result<()> {
    for batch in keys.collect::<Vec<_>>().chunks(25) {
        let commands: Vec<_> = batch
            .iter()
            .map(|key| vec!["GET".to_owned(), format!("k{key}")])
            .collect();
        for (key, reply) in batch.iter().zip(client.pipeline(&commands)?) {
            ensure!(
                reply.text() == Some(&value(*key, version)),
                "k{key}: {:.80}",
                format!("{reply:?}")
            );
        }
    }
    Ok(())
}

fn wait_until_within_maxmemory(client: &mut Client) -> Result<()> {
    wait_until("memory is within maxmemory", || {
        Ok(ask::counted_bytes(client)? <= MAXMEMORY)
    })
}
