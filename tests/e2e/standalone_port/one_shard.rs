//! With one shard, everything that a standalone server does works through any node.

use anyhow::{Result, ensure};
use holdfast_tests::ask::{info, number};
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::wait::wait_until;

use super::{expect, expect_pipelined, next, own_port, wait_for_blocked};

const PRIMARY: usize = 0;
const REPLICA: usize = 1;

fn start() -> Result<Cluster> {
    Cluster::start(Setup::standalone(1, 2))
}

#[test]
#[ignore = "slow"]
fn every_node_is_a_standalone_primary() -> Result<()> {
    let cluster = start()?;
    for node in [PRIMARY, REPLICA] {
        let client = &mut cluster.connect_standalone(node)?;
        assert_eq!(info(client, "server", "redis_mode")?, "standalone");
        assert_eq!(info(client, "cluster", "cluster_enabled")?, "0");
        assert_eq!(info(client, "replication", "role")?, "master");
        let hello = format!("{:?}", client.command("HELLO")?);
        assert!(
            hello.contains(r#""mode" "standalone" "role" "master""#),
            "{hello}"
        );
        let steps = [
            ("FLUSHALL", "+OK"),
            ("ROLE", r#"*3 "master""#),
            ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
            ("READONLY", "-ERR This instance has cluster support disabled"),
            ("PSYNC ? -1", "-ERR The standalone port does not serve replicas"),
            ("SELECT 15", "+OK"),
            ("MSET a 1 b 2", "+OK"),
            ("NOSUCH", "-\"ERR unknown command"),
            ("GET", "-ERR wrong number"),
            ("RPUSH list a b", ":2"),
            ("SORT list BY * GET *", r#"*2 "1" "2""#),
            ("SWAPDB 15 3", "+OK"),
            ("DBSIZE", ":0"),
            ("MULTI", "+OK"),
            ("INCR c", "+QUEUED"),
            ("WATCH c", "-ERR WATCH inside MULTI"),
            ("SELECT 3", "+QUEUED"),
            ("CLIENT SETNAME worker", "+QUEUED"),
            ("RENAME a d", "+QUEUED"),
            ("EXEC", "*4 :1 +OK +OK +OK"),
            ("CLIENT GETNAME", r#""worker""#),
            ("EVAL return(redis.call('MGET','d','b')) 0", r#"*2 "1" "2""#),
            ("MULTI", "+OK"),
            ("GET", "-ERR wrong number"),
            ("SET e 1", "+QUEUED"),
            (
                "EXEC",
                "-EXECABORT Transaction discarded because of previous errors",
            ),
            ("MULTI", "+OK"),
            ("EXEC", "*0"),
            ("EXEC", "-ERR EXEC without MULTI"),
            ("BLPOP none other 0.01", "(nil array)"),
            ("WAIT 2 0", ":2"),
            ("HELLO 3", "%"),
            ("GET e", "_"),
            ("RESET", "+RESET"),
            ("GET d", "(nil)"),
        ];
        expect(client, &steps)?;
        expect_pipelined(client, &steps)?;
        let steps = [
            ("MULTI", "+OK"),
            ("CLIENT NO-EVICT ON", "+QUEUED"),
            ("EXEC", "*1 +OK"),
            ("CLIENT SETNAME kept", "+OK"),
        ];
        expect(client, &steps)?;
        let line = client.text(&["CLIENT", "INFO"])?;
        assert!(line.contains(" flags=e "), "{line}");
        let steps = [
            ("MULTI", "+OK"),
            ("CONFIG SET hz 11", "+QUEUED"),
            ("EXEC", "-EXECABORT"),
            ("MULTI", "+OK"),
            ("MONITOR", "+QUEUED"),
            ("EXEC", "*1 -"),
            ("MULTI", "+OK"),
            ("CLIENT REPLY OFF", "+QUEUED"),
        ];
        expect(client, &steps)?;
        client.send(&["EXEC"])?;
        expect(client, &[("CLIENT REPLY ON", "+OK"), ("GET d", "(nil)")])?;
        client.send_raw(b"CLIENT REPLY SKIP\r\nINCR n\r\nINCR n\r\n")?;
        assert_eq!(next(client)?, ":2");
        client.send_raw(b"CLIENT REPLY OFF\r\nMULTI\r\nINCR n\r\nCLIENT REPLY ON\r\nEXEC\r\nPING\r\n")?;
        assert_eq!([next(client)?, next(client)?], ["*2 :3 +OK", "+PONG"]);
        let steps = [
            (
                "CONFIG SET hz 10 replica-priority 1",
                "-ERR 'replica-priority' describes one node",
            ),
            ("FT.CREATE index SCHEMA t TEXT", "+OK"),
            ("FLUSHDB", "+OK"),
            ("FT._LIST", "*0"),
        ];
        expect_pipelined(client, &steps)?;
        client.send_raw(b"INCR n\r\nQUIT\r\nINCR n\r\n")?;
        assert_eq!([next(client)?, next(client)?], [":1", "+OK"]);
        assert!(client.receive().is_err());
    }
    let (primary, replica) = (
        &mut own_port(&cluster, PRIMARY)?,
        &mut own_port(&cluster, REPLICA)?,
    );
    expect(
        primary,
        &[
            ("MSET a 1 b 2", "-CROSSSLOT"),
            ("SWAPDB 0 1", "-ERR SWAPDB is not allowed"),
        ],
    )?;
    assert!(number(replica, "cluster", "forwarded_requests")? > 20);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn watch_sees_the_writes_of_all_nodes() -> Result<()> {
    let cluster = start()?;
    let other = &mut cluster.connect_standalone(2)?;
    for node in [PRIMARY, REPLICA] {
        let client = &mut cluster.connect_standalone(node)?;
        for (ending, expected) in [
            ("PING", "(nil array)"),
            ("UNWATCH", "*1 +OK"),
            ("RESET", "*1 +OK"),
        ] {
            expect(client, &[("WATCH a", "+OK"), ("WATCH b", "+OK")])?;
            expect(other, &[("SET b 1", "+OK")])?;
            expect_pipelined(
                client,
                &[
                    (ending, "+"),
                    ("MULTI", "+OK"),
                    ("SET c 1", "+QUEUED"),
                    ("EXEC", expected),
                ],
            )?;
            expect_pipelined(
                client,
                &[
                    ("WATCH a", "+OK"),
                    ("MULTI", "+OK"),
                    ("SET c 1", "+QUEUED"),
                    ("EXEC", "*1 +OK"),
                ],
            )?;
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_watch_behind_a_large_reply_to_exec_takes_effect() -> Result<()> {
    let cluster = start()?;
    let other = &mut cluster.connect_standalone(PRIMARY)?;
    let client = &mut cluster.connect_standalone(REPLICA)?;
    for bytes in [300_000, 900_000, 3_000_000] {
        other.call(&["SET", "large", &"x".repeat(bytes)])?;
        expect(client, &[("WATCH a", "+OK")])?;
        let read = [
            ("MULTI", "+OK"),
            ("GET large", "+QUEUED"),
            ("EXEC", "*1"),
            ("WATCH a", "+OK"),
        ];
        expect_pipelined(client, &read)?;
        expect(other, &[("SET a other", "+OK")])?;
        let write = [
            ("MULTI", "+OK"),
            ("SET a mine", "+QUEUED"),
            ("EXEC", "(nil array)"),
        ];
        expect_pipelined(client, &write)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn messages_events_and_invalidations_arrive_once() -> Result<()> {
    let cluster = start()?;
    let writer = &mut cluster.connect_standalone(2)?;
    expect(writer, &[("CONFIG SET notify-keyspace-events K$", "+OK")])?;
    for node in [PRIMARY, REPLICA] {
        let client = &mut cluster.connect_standalone(node)?;
        expect(
            client,
            &[
                ("SUBSCRIBE news", "*3"),
                ("PSUBSCRIBE __keyspace@0__:*", "*3"),
                ("SSUBSCRIBE local", "*3"),
            ],
        )?;
        expect(writer, &[("PUBSUB NUMSUB news", r#"*2 "news" :1"#)])?;
        let steps = [
            (
                "SET k v",
                "+OK",
                r#"*4 "pmessage" "__keyspace@0__:*" "__keyspace@0__:k" "set""#,
            ),
            ("SPUBLISH local hi", ":1", r#"*3 "smessage" "local" "hi""#),
            ("PUBLISH news hi", ":1", r#"*3 "message" "news" "hi""#),
        ];
        for (line, reply, message) in steps.repeat(2) {
            expect(writer, &[(line, reply)])?;
            assert_eq!(next(client)?, message);
        }
        expect(
            client,
            &[("PING", r#"*2 "pong""#), ("RESET", "+RESET"), ("HELLO 3", "%")],
        )?;
        expect(writer, &[("PUBLISH news hi", ":0")])?;
        for mode in ["CLIENT TRACKING ON", "CLIENT TRACKING ON BCAST PREFIX k"] {
            expect(client, &[(mode, "+OK"), ("GET k", r#""v""#)])?;
            expect(writer, &[("SET k v", "+OK")])?;
            assert_eq!(next(client)?, r#">2 "invalidate" *1 "k""#);
            expect(client, &[("PING", "+PONG"), ("CLIENT TRACKING OFF", "+OK")])?;
        }
        let target = &mut cluster.connect_standalone(2)?;
        let id = target.command("CLIENT ID")?.integer().unwrap_or(0);
        expect(target, &[("SUBSCRIBE __redis__:invalidate", "*3")])?;
        expect(
            client,
            &[
                (&format!("CLIENT TRACKING ON REDIRECT {id}"), "+OK"),
                ("GET k", r#""v""#),
            ],
        )?;
        expect(writer, &[("SET k v", "+OK")])?;
        assert_eq!(next(target)?, r#"*3 "message" "__redis__:invalidate" *1 "k""#);
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn client_commands_reach_the_clients_of_all_nodes() -> Result<()> {
    let cluster = start()?;
    let (client, admin) = (
        &mut cluster.connect_standalone(REPLICA)?,
        &mut cluster.connect_standalone(2)?,
    );
    expect(client, &[("CLIENT SETNAME worker", "+OK")])?;
    let id = client.command("CLIENT ID")?.integer().unwrap_or(0);
    let line = admin.text(&["CLIENT", "LIST", "ID", &id.to_string()])?;
    ensure!(
        line.contains("name=worker")
            && line.contains("cmd=client|setname")
            && line.contains(&client.stream().local_addr()?.to_string()),
        "{line}"
    );
    client.send(&["BLPOP", "jobs", "0"])?;
    wait_for_blocked(admin, 1)?;
    expect(admin, &[(&format!("CLIENT UNBLOCK {id} ERROR"), ":1")])?;
    assert!(next(client)?.starts_with("-UNBLOCKED"));
    expect(admin, &[(&format!("CLIENT KILL ID {id}"), ":1")])?;
    assert!(client.receive().is_err());

    // A client that leaves takes no element along, and its last writes still run.
    let leaving = &mut cluster.connect_standalone(REPLICA)?;
    leaving.send(&["BLPOP", "jobs", "0"])?;
    wait_for_blocked(admin, 1)?;
    leaving.stream().shutdown(std::net::Shutdown::Both)?;
    wait_for_blocked(admin, 0)?;
    let hasty = &mut cluster.connect_standalone(REPLICA)?;
    hasty.send_raw(b"SELECT 0\r\nRPUSH jobs a\r\nSELECT 0\r\nRPUSH jobs b\r\n")?;
    hasty.stream().shutdown(std::net::Shutdown::Write)?;
    wait_until("both writes have run", || {
        Ok(admin.command("LLEN jobs")?.integer() == Some(2))
    })
}

#[test]
#[ignore = "slow"]
fn the_rules_of_the_entry_node_hold_on_the_owner() -> Result<()> {
    let cluster = start()?;
    let (client, admin) = (
        &mut cluster.connect_standalone(REPLICA)?,
        &mut cluster.connect_standalone(REPLICA)?,
    );
    expect(
        admin,
        &[(
            "ACL SETUSER app on >secret ~app:* +@all -flushall (+get ~shared)",
            "+OK",
        )],
    )?;
    let patterns: Vec<_> = (0..2000).map(|n| format!("~pattern{n}")).collect();
    let widen = format!("ACL SETUSER large on nopass +@all {}", patterns.join(" "));
    expect(admin, &[(&widen, "+OK")])?;
    let steps = [
        ("AUTH app secret", "+OK"),
        ("SET app:a 1", "+OK"),
        ("GET shared", "(nil)"),
        ("SET other 1", "-NOPERM"),
        ("EVAL return(redis.call('GET','shared')) 0", "(nil)"),
        (
            "EVAL return(redis.call('SET','shared',1)) 0",
            "-ERR ACL failure in script",
        ),
        (
            "EVAL return(redis.call('FLUSHALL')) 0",
            "-ERR ACL failure in script",
        ),
    ];
    expect_pipelined(client, &steps)?;
    client.send(&["BLPOP", "app:jobs", "0"])?;
    wait_for_blocked(admin, 1)?;
    expect(admin, &[("ACL SETUSER app resetkeys", "+OK")])?;
    assert!(next(client)?.starts_with("-NOPERM"));
    expect(admin, &[("CONFIG SET requirepass secret", "+OK")])?;
    expect(
        &mut cluster.connect_standalone(REPLICA)?,
        &[("AUTH large x", "+OK"), ("GET pattern7", "(nil)")],
    )?;
    expect(
        &mut cluster.connect_standalone(2)?,
        &[("GET a", "-NOAUTH"), ("AUTH secret", "+OK"), ("GET a", "(nil)")],
    )
}

#[test]
#[ignore = "slow"]
fn a_drained_node_disconnects_its_clients() -> Result<()> {
    let cluster = start()?;
    let client = &mut cluster.connect_standalone(REPLICA)?;
    expect(client, &[("SET a 1", "+OK")])?;
    let id = own_port(&cluster, REPLICA)?.command("CLUSTER MYID")?;
    let drain = format!("CLUSTER DRAIN {}", id.text().unwrap_or_default());
    let reply = own_port(&cluster, PRIMARY)?.command(&drain)?;
    ensure!(!reply.is_error(), "{reply:?}");
    let mut last = client.command("GET a");
    wait_until("the node has left", || {
        last = client.command("GET a");
        Ok(!matches!(&last, Ok(reply) if reply.text() == Some("1")))
    })?;
    ensure!(last.is_err(), "{last:?}");
    Ok(())
}
