//! Shows the limits and differences that docs/guide/transactions.md and docs/guide/standalone-port.md list. When one of these
//! tests fails, shorten the list.

use anyhow::Result;
use holdfast_tests::ask;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, own_port, wait_for_blocked};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

/// Each case has commands, and a part of the last one's reply. It starts without keys.
const CASES: &[(&str, &str)] = &[
    // Requests over several shards
    (
        "MULTI; SET b 1; SET a 1; MIGRATE 127.0.0.1 1 a 0 1; EXEC",
        "CROSSSLOT",
    ),
    ("EVAL redis.call('INFO') 2 a b", "cannot be used in a script"),
    (
        "FT.CREATE i SCHEMA f TEXT; EVAL redis.call('FT.SEARCH','i','x') 0",
        "needs other nodes",
    ),
    (
        "FT.CREATE i SCHEMA f TEXT; MULTI; FT.SEARCH i x; SET a 1; EXEC",
        "needs other nodes",
    ),
    (
        "MULTI; SET a 1; HELLO 2; SET b 1; EXEC",
        "may follow AUTH or HELLO",
    ),
    ("MULTI; SWAPDB 0 1; SET a 1; EXEC", "cannot follow a flush"),
    ("MULTI; FLUSHALL; DBSIZE; EXEC", "cannot follow a flush"),
    (
        "TS.CREATE a; TS.CREATE b; TS.CREATERULE a b AGGREGATION sum 10",
        "must be in one slot",
    ),
    ("SADD a 1 x; SREM a x; RENAME a b; OBJECT ENCODING b", "intset"),
    (
        "XADD a IDMP p 1 * f v; MULTI; SET b 1; XADD a IDMP p 1 * f v; EXEC; XINFO STREAM a",
        r#""iids-duplicates" :0"#,
    ),
    (
        "CONFIG SET slowlog-log-slower-than 0; MSET a 1 b 1; SLOWLOG GET -1",
        "transaction:0",
    ),
    // The port
    ("CLUSTER NODES", "cluster support disabled"),
    ("READONLY", "cluster support disabled"),
    ("REPLICAOF NO ONE", "own port"),
    ("PSYNC ? -1", "own port"),
    ("MULTI; ACL SETUSER u; EXEC", "cannot be part of a transaction"),
    (
        "MULTI; CONFIG SET maxmemory-samples 6; EXEC",
        "a command for all nodes",
    ),
    ("MULTI; BGSAVE; EXEC", "EXECABORT"),
    ("MULTI; SCRIPT FLUSH; EXEC", "EXECABORT"),
    ("MULTI; SET a 1; CLIENT KILL ID 1; EXEC", "EXECABORT"),
    ("CONFIG SET replica-priority 5", "describes one node"),
    ("CLIENT TRACKING ON REDIRECT 12345", "+OK"),
];

#[test]
#[ignore = "slow"]
fn set_repl_has_no_effect_in_a_script_over_shards() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(3, 0).directive("appendonly", "yes"))?;
    let script = "EVAL redis.set_repl(redis.REPL_NONE)return(redis.call('MSET','a',1,'b',1)) 2 a b";
    expect(
        &mut cluster.connect_standalone(0)?,
        &[(script, "+OK"), ("GET a", r#""1""#)],
    )?;
    cluster.kill(2);
    cluster.restart_node(2)?;
    cluster.wait_until_healthy()?;
    expect(&mut cluster.connect_standalone(0)?, &[("GET a", r#""1""#)])
}

#[test]
#[ignore = "slow"]
fn a_forwarded_client_is_not_local() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1).directive("enable-debug-command", "local"))?;
    expect(
        &mut cluster.connect_standalone(1)?,
        &[("DEBUG SLEEP 0", "-ERR DEBUG command not allowed")],
    )
}

#[test]
#[ignore = "slow"]
fn the_listed_requests_differ_from_one_server() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    for (case, part) in CASES {
        let client = &mut cluster.connect_standalone(1)?;
        expect(client, &[("FLUSHALL", "+OK")])?;
        let replies: Vec<_> = case
            .split("; ")
            .map(|line| client.command(line))
            .collect::<Result<_>>()?;
        let reply = format!("{:?}", replies[replies.len() - 1]);
        assert!(reply.contains(part), "{case}: {reply}");
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn statistics_show_what_each_primary_runs() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 1))?;
    let replica = (0..cluster.count()).find(|node| !cluster.primaries().contains(node));
    let client = &mut cluster.connect_standalone(replica.unwrap_or_default())?;
    // A part runs again, and counts again, if its reply is slow.
    wait_until("each part counts as one call", || {
        expect(
            client,
            &[
                ("CONFIG RESETSTAT", "+OK"),
                ("UNWATCH", "+OK"),
                ("MSET a 1 b 1 c 1", "+OK"),
            ],
        )?;
        Ok(ask::info(client, "commandstats", "cmdstat_mset")?.starts_with("calls=3,"))
    })?;
    assert!(
        !client
            .text(&["INFO", "commandstats"])?
            .contains("cmdstat_unwatch")
    );
    assert!(format!("{:?}", client.command("ROLE")?).starts_with(r#"*3 "master""#));
    assert!(client.command("CLIENT ID")?.integer() > Some(1 << 32));
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_node_that_is_down_misses_a_setting() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(1, 2))?;
    cluster.kill(2);
    expect(
        &mut cluster.connect_standalone(1)?,
        &[("CONFIG SET maxmemory-samples 9", "+OK")],
    )?;
    cluster.restart_node(2)?;
    for (node, value) in [(0, 9), (1, 9), (2, 5)] {
        let reply = format!(r#"*2 "maxmemory-samples" "{value}""#);
        expect(
            &mut own_port(&cluster, node)?,
            &[("CONFIG GET maxmemory-samples", &reply)],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_forwarded_transaction_learns_of_a_full_memory_at_exec() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let (client, owner) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 0)?);
    expect(
        owner,
        &[
            ("SETRANGE large 1000000 x", ":"),
            ("CONFIG SET maxmemory 1", "+OK"),
        ],
    )?;
    expect(
        client,
        &[("MULTI", "+OK"), ("SET a 1", "+QUEUED"), ("EXEC", "-EXECABORT")],
    )
}

#[test]
#[ignore = "slow"]
fn only_client_kill_cancels_a_forwarded_write_that_waits_for_a_pause() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let (admin, owner) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 0)?);
    let (mut leaver, mut killed) = (cluster.connect_standalone(1)?, cluster.connect_standalone(1)?);
    let id = killed.command("CLIENT ID")?.integer().unwrap_or(0);
    expect(owner, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
    leaver.send(&["SET", "left", "1"])?;
    killed.send(&["SET", "killed", "1"])?;
    wait_for_blocked(owner, 2)?;
    drop(leaver);
    expect(admin, &[(&format!("CLIENT KILL ID {id}"), ":1")])?;
    wait_for_blocked(owner, 1)?;
    expect(owner, &[("CLIENT UNPAUSE", "+OK")])?;
    wait_until("the write has run", || {
        Ok(owner.command("EXISTS left")?.integer() == Some(1))
    })?;
    expect(owner, &[("EXISTS killed", ":0")])
}

#[test]
#[ignore = "slow"]
fn a_denial_is_logged_where_it_happens() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    expect(
        &mut cluster.connect_standalone(1)?,
        &[
            ("ACL SETUSER u on nopass ~* +eval", "+OK"),
            ("AUTH u any", "+OK"),
            ("GET a", "-NOPERM"),
            ("EVAL redis.call('DEL','a') 0", "-"),
        ],
    )?;
    for (node, command) in [(1, "get"), (0, "del")] {
        let log = format!("{:?}", own_port(&cluster, node)?.command("ACL LOG")?);
        assert!(
            log.starts_with("*1 ") && log.contains(&format!("\"{command}\"")),
            "{log}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_request_that_waits_too_long_for_an_open_slot_names_it() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    expect(&mut cluster.connect_standalone(0)?, &[("SET b 1", "+OK")])?;
    for (node, mark) in [(1, "IMPORTING"), (0, "MIGRATING")] {
        let command = format!("CLUSTER SETSLOT 3300 {mark} {}", cluster.id(1 - node));
        expect(&mut own_port(&cluster, node)?, &[(&command, "+OK")])?;
    }
    for node in 0..2 {
        expect(
            &mut own_port(&cluster, node)?,
            &[("CONFIG SET cluster-node-timeout 2000", "+OK")],
        )?;
        let steps = [
            (
                "DEL b {b}missing",
                "-TRYAGAIN Slot 3300 is importing or migrating",
            ),
            ("EXISTS b", ":1"),
        ];
        expect(&mut cluster.connect_standalone(node)?, &steps)?;
    }
    Ok(())
}
