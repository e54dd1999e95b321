//! Checks that suggestions, shapes and the documents of FT.ADD reach replicas, files and other nodes unchanged.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{digest, persistence};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const CREATE: &str = "FT.CREATE i SCHEMA t TEXT s GEOSHAPE v VECTOR SVS-VAMANA 8 TYPE FLOAT16 DIM 1 DISTANCE_METRIC L2 COMPRESSION LVQ8";

fn run(client: &mut Client, line: &str) -> Result<Reply> {
    let reply = client.command(line)?;
    ensure!(!reply.is_error(), "{line}: {reply:?}");
    Ok(reply)
}

/// Writes a dictionary and two documents with the hash tag `tag`. One of the documents is in the area of [`answers`].
fn write(client: &mut Client, tag: &str) -> Result<()> {
    let add = |n| format!("FT.SUGADD {{{tag}}}s Word{} 0.{n} INCR PAYLOAD p{n}", n % 150);
    let commands: Vec<Vec<_>> = (0..200)
        .map(|n| add(n).split(' ').map(str::to_owned).collect())
        .collect();
    ensure!(client.pipeline(&commands)?.last() == Some(&Reply::Integer(150)));
    for line in [
        "FT.SUGDEL {@}s Word7",
        "FT.ADD i {@}1 1 FIELDS t old gone 1",
        "FT.ADD i {@}1 0.5 REPLACE PAYLOAD p FIELDS t hello v AA",
        "FT.ADD i {@}1 0.25 REPLACE PARTIAL FIELDS s POINT(1\t1)",
        "FT.ADD i {@}2 1 FIELDS t hello s POINT(50\t50) v AB",
        "FT.ADD i {@}3 1 FIELDS t hello s POINT(2\t2)",
        "FT.DEL i {@}3",
    ] {
        let line = line.replace('@', tag);
        let reply = client.call(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(
            reply == Reply::ok() || reply == Reply::Integer(1),
            "{line}: {reply:?}"
        );
    }
    Ok(())
}

/// Returns the replies to queries and reads, after [`write`] has run for each of `tags`.
fn answers(client: &mut Client, tags: &[&str]) -> Result<Vec<Reply>> {
    let area = "POLYGON((0 0, 0 9, 9 9, 9 0, 0 0))";
    let found = client.call(&[
        "FT.SEARCH",
        "i",
        "hello @s:[WITHIN $a]",
        "WITHSCORES",
        "WITHPAYLOADS",
        "PARAMS",
        "2",
        "a",
        area,
    ])?;
    ensure!(
        found
            .elements()
            .is_some_and(|all| all[0].integer() == Some(tags.len() as i64)),
        "{found:?}"
    );
    let mut replies = vec![found];
    let cursors = run(client, "FT.HYBRID i SEARCH hello VSIM @v AA WITHCURSOR")?;
    for id in cursors
        .elements()
        .context("a map")?
        .into_iter()
        .filter_map(Reply::integer)
    {
        let page = run(client, &format!("FT.CURSOR READ i {id}"))?;
        ensure!(
            format!("{page:?}").matches("__key").count() == 2 * tags.len(),
            "{page:?}"
        );
        replies.push(page);
    }
    ensure!(replies.len() == 3, "{cursors:?}");
    for tag in tags {
        replies.push(run(
            client,
            &format!("FT.SUGGET {{{tag}}}s wird MAX 200 FUZZY WITHSCORES WITHPAYLOADS"),
        )?);
        replies.push(run(
            client,
            &format!("FT.MGET i {{{tag}}}1 {{{tag}}}2 {{{tag}}}3"),
        )?);
    }
    Ok(replies)
}

#[test]
fn a_replica_and_each_kind_of_file_have_the_same_data() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("repl-diskless-sync-delay", "0");
    let (mut primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let (mut client, tags) = (primary.connect()?, ["snapshot", "stream"]);
    run(&mut client, CREATE)?;
    write(&mut client, tags[0])?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    write(&mut client, tags[1])?;
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)?;
    let expected = (digest(&mut client)?, answers(&mut client, &tags)?);
    assert_eq!(answers(&mut replica.connect()?, &tags)?, expected.1);
    drop(replica);

    for preamble in [None, Some("yes"), Some("no")] {
        if let Some(preamble) = preamble {
            run(
                &mut client,
                &format!("CONFIG SET aof-use-rdb-preamble {preamble}"),
            )?;
            run(&mut client, "BGREWRITEAOF")?;
            wait_until("the rewrite ends", || {
                Ok(persistence(&mut client, "aof_rewrite_in_progress")? == "0")
            })?;
        }
        primary.kill()?;
        primary = Server::start(Role::Subject, &options)?;
        client = primary.connect()?;
        assert_eq!(
            (digest(&mut client)?, answers(&mut client, &tags)?),
            expected,
            "{preamble:?}"
        );
    }
    Ok(())
}

#[test]
fn a_cluster_answers_like_one_server_before_and_after_a_slot_migration() -> Result<()> {
    let (single, cluster) = (Server::subject()?, Cluster::start(Setup::standalone(3, 0))?);
    // The tags are on the first, second and third primary.
    let (tags, mut clients) = (
        ["b", "c", "a"],
        [single.connect()?, cluster.connect_standalone(1)?],
    );
    for client in &mut clients {
        run(client, CREATE)?;
        tags.iter().try_for_each(|tag| write(client, tag))?;
    }
    let expected = answers(&mut clients[0], &tags)?;
    assert_eq!(answers(&mut clients[1], &tags)?, expected);

    let (mut source, mut target) = (cluster.server(0)?.connect()?, cluster.server(1)?.connect()?);
    let is_moved =
        |client: &mut Client, line| Ok(format!("{:?}", client.command(line)?).starts_with("-MOVED"));
    for line in [
        "FT.ADD i {b}9 1 FIELDS t x",
        "FT.DEL i {b}1",
        "FT.GET i {b}1",
        "FT.SUGLEN {b}s",
    ] {
        assert!(is_moved(&mut target, line)?, "{line}");
    }
    let slot = slot_of(b"b");
    run(
        &mut source,
        &format!(
            "CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}",
            cluster.id(1)
        ),
    )?;
    wait_until("the slot has moved", || is_moved(&mut source, "FT.SUGLEN {b}s"))?;
    // The copies on the source count for scores until they are deleted.
    wait_until("the source has deleted its keys", || {
        Ok(source.command("DBSIZE")? == Reply::Integer(0))
    })?;
    assert_eq!(answers(&mut clients[1], &tags)?, expected);
    let digests = "DEBUG DIGEST-VALUE {b}s {b}1 {b}2";
    assert_eq!(run(&mut target, digests)?, run(&mut clients[0], digests)?);
    Ok(())
}
