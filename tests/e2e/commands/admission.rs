//! Tests of refusals, redirects and statistics that depend on a second server or connection.

use anyhow::Result;
use holdfast_tests::ask::{info, number, text};
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

fn start() -> Result<Server> {
    Server::start(
        Role::Subject,
        &Options::new().directive("repl-diskless-sync-delay", "0"),
    )
}

/// Sends `lines` on a new connection, and returns the last reply.
fn last_reply(server: &Server, lines: &[&str]) -> Result<String> {
    let mut client = server.connect()?;
    lines
        .iter()
        .try_fold(String::new(), |_, line| text(&mut client, line))
}

#[test]
fn a_replica_redirects_clients_that_ask_for_it_and_is_no_client_itself() -> Result<()> {
    let (primary, replica) = (start()?, start()?);
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    let (capa, redirect) = ("CLIENT CAPA redirect", format!("-REDIRECT {}", primary.address()));
    assert_eq!(last_reply(&replica, &[capa, "SET k v"])?, redirect);
    assert_eq!(last_reply(&replica, &[capa, "EXISTS k"])?, redirect);
    assert_eq!(last_reply(&replica, &[capa, "READONLY", "EXISTS k"])?, ":0");
    assert!(last_reply(&replica, &["SET k v"])?.starts_with("-READONLY"));
    let mut client = primary.connect()?;
    wait_until("only this client counts", || {
        Ok(number(&mut client, "clients", "connected_clients")? == 1)
    })
}

#[test]
fn a_transaction_that_makes_a_replica_finishes_and_its_writes_are_replaced() -> Result<()> {
    let (primary, replica) = (start()?, start()?);
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    last_reply(&replica, &["REPLICAOF NO ONE"])?;
    let replicaof = format!("REPLICAOF 127.0.0.1 {}", primary.address().port());
    let reply = last_reply(&replica, &["MULTI", "SET a 1", &replicaof, "SET b 2", "EXEC"])?;
    assert_eq!(reply.matches("+OK").count(), 3, "{reply}");
    assert_same(&primary, &replica)
}

#[test]
fn the_flags_of_stored_scripts_and_functions_decide_about_a_pause() -> Result<()> {
    let server = start()?;
    let mut client = server.connect()?;
    let sha = client.text(&["SCRIPT", "LOAD", "#!lua flags=no-writes\nreturn 1"])?;
    let library = "#!lua name=l\nredis.register_function{function_name='f', callback=function() return 2 end, flags={'no-writes'}}";
    client.text(&["FUNCTION", "LOAD", library])?;
    text(&mut client, "CLIENT PAUSE 3600000 WRITE")?;
    assert_eq!(text(&mut client, &format!("EVALSHA {sha} 0"))?, ":1");
    assert_eq!(text(&mut client, "FCALL f 0")?, ":2");
    assert_eq!(info(&mut client, "clients", "paused_actions")?, "write");
    Ok(())
}

#[test]
fn queued_commands_are_checked_against_the_queued_database() -> Result<()> {
    let server = start()?;
    last_reply(&server, &["ACL SETUSER u on nopass ~* +@all db=1"])?;
    let reply = last_reply(&server, &["AUTH u x", "MULTI", "SELECT 1", "SET k v", "EXEC"])?;
    assert_eq!(reply.matches("+OK").count(), 2, "{reply}");
    assert!(last_reply(&server, &["AUTH u x", "MULTI", "SET k v"])?.starts_with("-NOPERM"));
    Ok(())
}

#[test]
fn repeated_id_filters_add_up() -> Result<()> {
    let server = start()?;
    let mut clients = [server.connect()?, server.connect()?];
    let mut kill = "CLIENT KILL".to_owned();
    for client in &mut clients {
        kill += &text(client, "CLIENT ID")?.replace(':', " ID ");
    }
    assert_eq!(last_reply(&server, &[&kill])?, ":2");
    Ok(())
}

#[test]
fn a_cluster_replica_routes_scripts_by_their_flags_and_all_nodes_know_its_state() -> Result<()> {
    let nodes = Cluster::one_shard(1)?;
    let replica = nodes[1].server()?;
    let run = |flags: &str| {
        last_reply(
            replica,
            &["READONLY", &format!("EVAL \"#!lua{flags}\\nreturn 1\" 1 a")],
        )
    };
    wait_until(
        "the replica serves reads",
        || Ok(run(" flags=no-writes")? == ":1"),
    )?;
    assert!(run("")?.starts_with("-MOVED"));
    assert!(last_reply(replica, &["MULTI", "SPUBLISH c m", "EXEC"])?.ends_with(":0"));
    for node in nodes.iter() {
        wait_until("the node knows both offsets", || {
            let offset = info(&mut nodes[0].connect()?, "replication", "master_repl_offset")?;
            let lines = node.call(&["CLUSTER", "SHARDS"])?.lines();
            let is_offset = |pair: &&[String]| {
                pair[0].contains("replication-offset") && pair[1].trim() == format!(":{offset}")
            };
            Ok(lines.windows(2).filter(is_offset).count() == 2)
        })?;
    }
    nodes[1].text(&["CONFIG", "SET", "cluster-replica-no-failover", "yes"])?;
    wait_until("another node shows the flag", || {
        Ok(nodes[2].text(&["CLUSTER", "NODES"])?.contains("nofailover"))
    })
}
