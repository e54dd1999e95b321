//! Checks that replicas and files get exactly the same Bloom filters, although each filter has a random seed.

use anyhow::Result;
use holdfast_tests::ask::digest;
use holdfast_tests::client::Client;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};

/// Creates filters with BF.ADD, BF.MADD, BF.RESERVE and BF.INSERT, and makes them grow. The last filter reaches the
/// size limit.
fn write(client: &mut Client, prefix: &str) -> Result<()> {
    let items: String = (0..300).map(|n| format!(" {n}")).collect();
    for command in [
        format!("BF.ADD {prefix}1 a"),
        format!("BF.MADD {prefix}2{items}"),
        format!("BF.RESERVE {prefix}3 0.001 7 EXPANSION 1"),
        format!("BF.MADD {prefix}3{items}"),
        format!("BF.INSERT {prefix}4 CAPACITY 5 ERROR 0.2 NONSCALING ITEMS{items}"),
        format!("BF.RESERVE {prefix}5 0.01 10 EXPANSION 1000000"),
        format!("BF.MADD {prefix}5{items}"),
    ] {
        assert!(!client.command(&command)?.is_error(), "{command}");
    }
    assert_eq!(client.command(&format!("BF.CARD {prefix}5"))?, Reply::Integer(10));
    Ok(())
}

#[test]
fn a_replica_and_the_aof_have_the_same_bits() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("proto-max-bulk-len", "1mb")
        .directive("repl-diskless-sync-delay", "0");
    let (primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let client = &mut primary.connect()?;
    write(client, "in-snapshot")?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    write(client, "in-stream")?;
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)?;

    let expected = digest(client)?;
    primary.kill()?;
    assert_eq!(
        digest(&mut Server::start(Role::Subject, &options)?.connect()?)?,
        expected
    );
    Ok(())
}
