//! Tests that the server removes expired keys and hash fields as fast as clients create new ones with short TTLs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const BATCH: usize = 1000;
const TTL: Duration = Duration::from_millis(100);

fn size(client: &mut Client) -> Result<usize> {
    let size = client.command("DBSIZE")?.integer().context("a number")?;
    Ok(usize::try_from(size)?)
}

/// Repeatedly calls `batch` and sends the commands that it returns. Runs for `rounds` periods of length `TTL`, and
/// returns the highest number of commands sent in one period.
fn write(client: &mut Client, rounds: u32, batch: impl Fn(usize) -> Vec<Vec<String>>) -> Result<usize> {
    let (mut sent, mut most) = (0, 0);
    for _ in 0..rounds {
        let (began, before) = (std::time::Instant::now(), sent);
        while began.elapsed() < TTL {
            let replies = client.pipeline(&batch(sent))?;
            ensure!(
                !replies.iter().any(holdfast_tests::reply::Reply::is_error),
                "{replies:?}"
            );
            sent += BATCH;
        }
        most = most.max(sent - before);
    }
    Ok(most)
}

fn words(line: String) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

#[test]
fn threads_that_write_remove_expired_keys_themselves() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new().threads(2))?;
    let mut client = server.connect()?;
    // Pause active expiry.
    client.command("DEBUG PAUSE-CRON 1")?;
    let ttl = TTL.as_millis();
    let most = write(&mut client, 30, |first| {
        let set = |i| words(format!("SET key:{i} v PX {ttl}"));
        (first..first + BATCH).map(set).collect()
    })?;
    let left = size(&mut client)?;
    // Only the keys of the last round and some expired keys should be left. Active expiry is paused, so this shows that
    // writes remove expired keys. Otherwise the keys of all 30 rounds would still exist.
    assert!(
        left < 4 * most,
        "{left} keys, but {most} were written in a lifetime"
    );
    client.command("DEBUG PAUSE-CRON 0")?;
    wait_until("the rest goes when nothing is written", || {
        Ok(size(&mut client)? == 0)
    })?;
    Ok(())
}

#[test]
fn threads_that_write_remove_expired_fields_themselves() -> Result<()> {
    let server = Server::start(Role::Subject, &Options::new().threads(2))?;
    let mut client = server.connect()?;
    client.command("DEBUG PAUSE-CRON 1")?;
    let ttl = TTL.as_millis();
    let most = write(&mut client, 30, |first| {
        let set = |i| words(format!("HSETEX hash:{i} PX {ttl} FIELDS 1 f v"));
        (first..first + BATCH).map(set).collect()
    })?;
    let left = size(&mut client)?;
    assert!(
        left < 4 * most,
        "{left} hashes, but {most} were written in a lifetime"
    );
    client.command("DEBUG PAUSE-CRON 0")?;
    wait_until("the rest goes when nothing is written", || {
        Ok(size(&mut client)? == 0)
    })?;
    assert!(ask::number(&mut client, "stats", "expired_subkeys").is_ok());
    Ok(())
}

#[test]
fn replicas_follow_and_every_expired_key_is_counted_once() -> Result<()> {
    let options = Options::new().threads(2);
    let primary = Server::start(Role::Subject, &options)?;
    let replica = Server::start(Role::Subject, &options)?;
    holdfast_tests::replication::follow(&replica, primary.address())?;
    let mut client = primary.connect()?;
    let keys = 20_000;
    for first in (0..keys).step_by(BATCH) {
        let set = |i| words(format!("SET key:{i} v PX 50"));
        client.pipeline(&(first..first + BATCH).map(set).collect::<Vec<_>>())?;
    }
    wait_until("all keys have expired", || Ok(size(&mut client)? == 0))?;
    // The cron thread publishes its counters at the end of its tick.
    wait_until("each key is counted once", || {
        Ok(ask::number(&mut client, "stats", "expired_keys")? == keys as u64)
    })?;
    holdfast_tests::replication::wait_for_sync(&primary, &replica)?;
    assert_eq!(size(&mut replica.connect()?)?, 0);
    Ok(())
}
