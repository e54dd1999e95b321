//! Transactions over several shards stay atomic through failovers, restarts, migrations and backups.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::bench::cpu::cpu_ns;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server, copy_folder};
use holdfast_tests::wait::{wait_for, wait_until};
use nix::sys::signal::Signal;

use super::{expect, expect_pipelined, own_port, strings};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

const ACCOUNTS: usize = 12;
const TRANSFER: [(&str, &str); 4] = [
    ("MULTI", "+OK"),
    ("INCR b", "+QUEUED"),
    ("DECR a", "+QUEUED"),
    ("EXEC", ""),
];

/// Returns the primary that owns `key`.
fn owner(cluster: &Cluster, key: &str) -> Result<usize> {
    let owns = |node: &usize| {
        own_port(cluster, *node)
            .and_then(|mut client| client.call(&["TYPE", key]))
            .is_ok_and(|reply| !reply.is_error())
    };
    wait_for("the key has an owner", || {
        Ok(cluster.primaries().into_iter().find(owns))
    })
}

fn wait_until_no_transaction_is_open(cluster: &Cluster) -> Result<()> {
    (0..cluster.count()).try_for_each(|node| {
        wait_until("no transaction is open", || {
            Ok(number(&mut own_port(cluster, node)?, "cluster", "transactions_open")? == 0)
        })
    })
}

/// Makes the owner of `key` exit before each of `steps`, during a transfer that the owner of `b` coordinates.
fn transfer_once_despite_exits(key: &str, steps: &[&str]) -> Result<()> {
    let mut cluster = Cluster::start(
        Setup::standalone(3, 1)
            .directive("cluster-transaction-timeout", "60000")
            .directive("cluster-node-timeout", "60000"),
    )?;
    for (count, step) in (1..).zip(steps) {
        let (node, client) = (
            owner(&cluster, key)?,
            &mut cluster.connect_standalone(owner(&cluster, "c")?)?,
        );
        expect(
            &mut own_port(&cluster, node)?,
            &[(&format!("DEBUG EXIT-BEFORE {step}"), "+OK")],
        )?;
        let (mut transfer, result) = (TRANSFER, format!("*2 :{count} :-{count}"));
        transfer[3].1 = &result;
        expect_pipelined(client, &transfer).context(step.to_string())?;
        expect(client, &[("MGET b a", &format!(r#"*2 "{count}" "-{count}""#))])?;
        wait_until("the node has exited", || {
            Ok(cluster.server(node)?.log().contains(&format!("step '{step}'")))
        })?;
        cluster.kill(node);
        owner(&cluster, key)?;
        cluster.restart_node(node)?;
        cluster.wait_until_healthy()?;
        wait_until_no_transaction_is_open(&cluster)?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_coordinator_may_fail_at_every_step() -> Result<()> {
    transfer_once_despite_exits("b", &["read", "prepare", "decide", "announce", "forget"])
}

#[test]
#[ignore = "slow"]
fn a_participant_may_fail_at_every_step() -> Result<()> {
    transfer_once_despite_exits("a", &["read", "log-vote", "vote", "commit", "confirm"])
}

#[test]
#[ignore = "slow"]
fn a_message_survives_the_coordinator() -> Result<()> {
    let setup = Setup::standalone(3, 1).directive("cluster-transaction-timeout", "60000");
    let cluster = Cluster::start(setup.directive("cluster-node-timeout", "60000"))?;
    let entry = owner(&cluster, "b")?;
    let [client, subscriber] = &mut [
        cluster.connect_standalone(entry)?,
        cluster.connect_standalone(entry)?,
    ];
    expect(subscriber, &[("SUBSCRIBE news", "*3")])?;
    let coordinator = &mut own_port(&cluster, owner(&cluster, "c")?)?;
    expect(coordinator, &[("DEBUG EXIT-BEFORE announce", "+OK")])?;
    let script =
        "EVAL redis.call('PUBLISH','news','x')return(redis.call('INCR','c')+redis.call('INCR','a')) 2 c a";
    expect(client, &[(script, ":2")])?;
    assert!(coordinator.command("PING").is_err());
    assert_eq!(super::next(subscriber)?, r#"*3 "message" "news" "x""#);
    Ok(())
}

/// Leaves a transfer prepared on the third node, because the first has exited before `step`.
fn leave_in_doubt(cluster: &mut Cluster, step: &str) -> Result<()> {
    expect(
        &mut own_port(cluster, 0)?,
        &[(&format!("DEBUG EXIT-BEFORE {step}"), "+OK")],
    )?;
    ensure!(expect_pipelined(&mut cluster.connect_standalone(0)?, &TRANSFER).is_err());
    cluster.kill(0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_transaction_in_doubt_survives_restarts_and_can_be_decided() -> Result<()> {
    let setup = Setup::standalone(3, 0)
        .directive("appendonly", "yes")
        .directive("cluster-require-full-coverage", "no");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "1000"))?;
    expect(&mut own_port(&cluster, 2)?, &[("SET a 0", "+OK")])?;
    leave_in_doubt(&mut cluster, "announce")?;
    let is_held = |cluster: &Cluster| {
        let held = || {
            Ok(format!("{:?}", own_port(cluster, 2)?.command("GET a")?)
                .starts_with("-TRYAGAIN A key is held"))
        };
        wait_until("the key is held", held)
    };
    is_held(&cluster)?;
    expect(
        &mut own_port(&cluster, 2)?,
        &[("CLUSTER WAITS", r#"*1 *2 "a""#), ("SET {a}other 1", "+OK")],
    )?;
    wait_until("the participant logs the doubt", || {
        Ok(cluster[2].log().contains("Transactions in doubt: 1."))
    })?;
    // The record survives in the AOF's commands, and in both kinds of base.
    for preamble in [None, Some("yes"), Some("no")] {
        if let Some(preamble) = preamble {
            let client = &mut own_port(&cluster, 2)?;
            expect(
                client,
                &[
                    (&format!("CONFIG SET aof-use-rdb-preamble {preamble}"), "+OK"),
                    ("BGREWRITEAOF", "+"),
                ],
            )?;
            wait_until("the rewrite has ended", || {
                Ok(number(client, "persistence", "aof_rewrite_in_progress")? == 0)
            })?;
        }
        cluster.kill(2);
        cluster.restart_node(2)?;
        is_held(&cluster)?;
    }
    cluster.restart_node(0)?;
    cluster.wait_until_healthy()?;
    wait_until_no_transaction_is_open(&cluster)?;
    expect(
        &mut cluster.connect_standalone(1)?,
        &[("MGET b a", r#"*2 "1" "-1""#)],
    )?;

    leave_in_doubt(&mut cluster, "decide")?;
    let admin = &mut own_port(&cluster, 2)?;
    let list = admin.command("CLUSTER TRANSACTIONS")?;
    let fields = strings(list.elements().context("a list")?[0]);
    assert_eq!(fields[2..4], ["state", "prepared"]);
    wait_until("the coordinator has failed", || {
        Ok(admin.call(&["CLUSTER", "DECIDE", &fields[1], "ABORT"])? == Reply::ok())
    })?;
    expect(
        admin,
        &[
            ("GET a", r#""-1""#),
            ("CLUSTER DECIDE 1 COMMIT", "-ERR No prepared"),
        ],
    )
}

#[test]
#[ignore = "slow"]
fn a_transaction_in_doubt_is_logged_after_its_coordinator_has_left() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("appendonly", "yes");
    let mut cluster = Cluster::start(setup.directive("cluster-require-full-coverage", "no"))?;
    leave_in_doubt(&mut cluster, "decide")?;
    wait_until("the coordinator is forgotten", || {
        Ok(cluster[2].call(&["CLUSTER", "FORGET", cluster[0].id()])? == Reply::ok())
    })?;
    cluster.kill(2);
    cluster.restart_node(2)?;
    wait_until("the new process logs the doubt", || {
        Ok(cluster[2].log().contains("Transactions in doubt: 1."))
    })
}

#[test]
#[ignore = "slow"]
fn a_commit_waits_for_a_value_that_cannot_be_read() -> Result<()> {
    let setup = Setup::standalone(3, 0)
        .directive("appendonly", "yes")
        .directive("tier-dir", "tier")
        .directive("cool-after-every-command", "yes");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "60000"))?;
    let (participant, value) = (&mut own_port(&cluster, 2)?, "v".repeat(1000));
    expect(participant, &[(&format!("SET a {value}"), "+OK")])?;
    // The tier serves its newest records from memory.
    wait_until("the value is in a file", || {
        let filler: Vec<u8> = std::iter::repeat_with(rand::random).take(600_000).collect();
        participant.call(&[&b"SET"[..], b"{a}filler", &filler])?;
        Ok(number(participant, "everything", "tier_written_bytes")? > 0)
    })?;
    let tier = participant.command("CONFIG GET dir")?;
    let tier = std::path::Path::new(&strings(&tier)[1]).join("tier");
    let invert_segments = || {
        for file in std::fs::read_dir(&tier)? {
            let path = file?.path();
            if path.extension().is_some_and(|extension| extension == "segment") {
                let inverted: Vec<u8> = std::fs::read(&path)?.iter().map(|byte| !byte).collect();
                std::fs::File::options()
                    .write(true)
                    .open(path)?
                    .write_all(&inverted)?;
            }
        }
        anyhow::Ok(())
    };
    // A request that cannot read the value has no effect on the other shards.
    invert_segments()?;
    let refused = [
        ("MULTI", "+"),
        ("INCR b", "+"),
        ("APPEND a x", "+"),
        ("EXEC", "-EXECABORT"),
    ];
    expect_pipelined(&mut cluster.connect_standalone(0)?, &refused)?;
    invert_segments()?;

    expect(
        &mut own_port(&cluster, 0)?,
        &[("DEBUG EXIT-BEFORE announce", "+OK")],
    )?;
    // A value that the trial has changed would stay in memory.
    let block = ["MULTI", "INCR b", "INCR {a}before", "COPY a {a}copy", "EXEC"].map(|line| (line, ""));
    ensure!(expect_pipelined(&mut cluster.connect_standalone(0)?, &block).is_err());
    cluster.kill(0);
    invert_segments()?;
    cluster.restart_node(0)?;
    wait_until("the commit has failed", || {
        Ok(cluster
            .server(2)?
            .log()
            .contains("waits for a value that cannot be read"))
    })?;
    assert_eq!(number(participant, "cluster", "transactions_open")?, 1);
    invert_segments()?;
    wait_until_no_transaction_is_open(&cluster)?;
    expect(
        &mut cluster.connect_standalone(1)?,
        &[("MGET b {a}before", r#"*2 "1" "1""#), ("STRLEN {a}copy", ":1000")],
    )
}

fn accounts() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(|number| format!("account{number}"))
}

/// Checks that the accounts add up to 0, and that the token is in exactly one of its two lists.
fn audit(client: &mut Client) -> Result<()> {
    let read_all: Vec<String> = ["MGET".to_owned()].into_iter().chain(accounts()).collect();
    let words = |line: &str| line.split(' ').map(str::to_owned).collect();
    let replies = client.pipeline(&[
        words("MULTI"),
        read_all,
        words("EXISTS left right"),
        words("EXEC"),
    ])?;
    let results = replies[3].elements().with_context(|| format!("{replies:?}"))?;
    let total = strings(results[0])
        .iter()
        .map(|balance| balance.parse::<i64>())
        .sum::<Result<i64, _>>()?;
    ensure!(total == 0 && results[1].integer() == Some(1), "{replies:?}");
    Ok(())
}

/// Moves money in one of several ways. `round` chooses the way and the accounts.
fn transfer(client: &mut Client, round: usize) -> Result<()> {
    let [from, to] = [round, round / 3 + 1].map(|number| format!("account{}", number % ACCOUNTS));
    let script = "redis.call('DECRBY', KEYS[1], 7) redis.call('INCRBY', ARGV[1], 7)";
    let replies = match round % 4 {
        0 => client.pipeline(&[
            vec!["MULTI"],
            vec!["DECRBY", &from, "5"],
            vec!["INCRBY", &to, "5"],
            vec!["EXEC"],
        ])?,
        1 => client.pipeline(&[vec!["EVAL", script, "1", &from, &to]])?,
        2 => client.pipeline(&[
            vec!["LMOVE", "left", "right", "LEFT", "LEFT"],
            vec!["RPOPLPUSH", "right", "left"],
        ])?,
        _ => {
            let read = client.pipeline(&[vec!["WATCH", &from, &to], vec!["GET", &from], vec!["GET", &to]])?;
            ensure!(!read.iter().any(Reply::is_error), "{read:?}");
            let [first, second] = [1, 2].map(|at| read[at].text().unwrap_or("0"));
            client.pipeline(&[
                vec!["MULTI"],
                vec!["MSET", &from, second, &to, first],
                vec!["EXEC"],
            ])?
        }
    };
    ensure!(!replies.iter().any(Reply::is_error), "{replies:?}");
    Ok(())
}

/// Runs `change` while clients of `nodes` transfer money and audit. It gets a function that waits for their progress.
fn with_bank(
    cluster: &Cluster,
    nodes: &[usize],
    change: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>,
) -> Result<()> {
    let (rounds, stop) = (&AtomicUsize::new(0), &AtomicBool::new(false));
    expect(&mut cluster.connect_standalone(0)?, &[("RPUSH left token", ":1")])?;
    std::thread::scope(|scope| {
        let run = |node: usize| {
            scope.spawn(move || {
                let client = &mut cluster.connect_standalone(node)?;
                while !stop.load(Ordering::Relaxed) {
                    transfer(client, rounds.fetch_add(1, Ordering::Relaxed))?;
                    audit(client)?;
                }
                anyhow::Ok(())
            })
        };
        let threads: Vec<_> = nodes.iter().copied().map(run).collect();
        let progress = || {
            let target = rounds.load(Ordering::Relaxed) + 30;
            let has_failed = || threads.iter().any(|thread| thread.is_finished());
            wait_until("the clients make progress", || {
                Ok(rounds.load(Ordering::Relaxed) >= target || has_failed())
            })
        };
        let result = progress()
            .and_then(|()| change(&progress))
            .and_then(|()| progress());
        stop.store(true, Ordering::Relaxed);
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
            .and(result)
    })?;
    wait_until_no_transaction_is_open(cluster)
}

#[test]
#[ignore = "slow"]
fn a_bank_sees_no_migration_and_no_planned_failover() -> Result<()> {
    let setup = Setup::standalone(3, 1).directive("cluster-transaction-timeout", "60000");
    let cluster = Cluster::start(setup.directive("cluster-node-timeout", "60000"))?;
    with_bank(&cluster, &[0, 1, 3, 4], |progress| {
        let source = &mut own_port(&cluster, 0)?;
        let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 0 3999 NODE {}", cluster.id(2));
        expect(source, &[(&migrate, "+OK")])?;
        wait_until("the slots have moved", || {
            Ok(source.text(&["CLUSTER", "NODES"])?.contains(" 4000-5460"))
        })?;
        progress()?;
        for key in accounts().take(4) {
            let (from, slot) = (
                owner(&cluster, &key)?,
                holdfast_tests::cluster::slot_of(key.as_bytes()),
            );
            let to = (from + 1) % 3;
            let (source, target) = (&mut own_port(&cluster, from)?, &mut own_port(&cluster, to)?);
            expect(
                target,
                &[(
                    &format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.id(from)),
                    "+OK",
                )],
            )?;
            expect(
                source,
                &[(
                    &format!("CLUSTER SETSLOT {slot} MIGRATING {}", cluster.id(to)),
                    "+OK",
                )],
            )?;
            expect(
                source,
                &[(
                    &format!(
                        "MIGRATE 127.0.0.1 {} {key} 0 60000",
                        cluster.addresses()[to].port()
                    ),
                    "+",
                )],
            )?;
            expect(
                target,
                &[(&format!("CLUSTER SETSLOT {slot} NODE {}", cluster.id(to)), "+OK")],
            )?;
            progress()?;
        }
        for replica in [3, 4, 5, 0] {
            expect(&mut own_port(&cluster, replica)?, &[("CLUSTER FAILOVER", "+OK")])?;
            wait_until("the replica is a primary", || {
                Ok(cluster.primaries().contains(&replica))
            })?;
            cluster.wait_until_healthy()?;
            progress()?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn a_backup_tears_no_transaction() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().to_str().context("a path")?;
    let setup = Setup::standalone(3, 0).directive("cluster-transaction-timeout", "60000");
    let cluster = Cluster::start(setup.directive("backup-destination", path))?;
    with_bank(&cluster, &[0, 1, 2, 0, 1, 2], |_| {
        for _ in 0..3 {
            expect(&mut own_port(&cluster, 1)?, &[("HF.BACKUP START WAIT", "\"")])?;
            let target = Server::start(Role::Subject, &Options::new())?;
            crate::persistence::backup::support::restore(path, &target, &[])?;
            audit(&mut target.connect()?)?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs redis-server"]
fn redis_follows_a_shard_with_transactions() -> Result<()> {
    follows_a_shard(Role::Oracle, "redis", &[("SADD b 1 x", ":2")])
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn a_moved_hash_keeps_its_expiring_fields_in_both_dialects_needs_oracles() -> Result<()> {
    let hash = [("HSET b f 1 g 2", ":2"), ("HEXPIRE b 9999 FIELDS 1 f", "*1 :1")];
    follows_a_shard(Role::Redis8, "redis", &hash)?;
    follows_a_shard(Role::Valkey9, "valkey", &hash)
}

/// Lets another server follow the owner of `a`, while a bank runs and the value that `create` gives `b` moves to `a`.
fn follows_a_shard(role: Role, dialect: &str, create: &[(&str, &str)]) -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("repl-diskless-sync-delay", "0");
    let cluster = Cluster::start(setup.directive("rdb-dialect", dialect))?;
    let redis = Server::start(role, &Options::new())?;
    let (follower, primary) = (&mut redis.connect()?, &mut own_port(&cluster, 2)?);
    expect(
        follower,
        &[(
            &format!("REPLICAOF 127.0.0.1 {}", cluster.addresses()[2].port()),
            "+OK",
        )],
    )?;
    wait_until("Redis follows", || {
        Ok(follower
            .text(&["INFO", "replication"])?
            .contains("master_link_status:up"))
    })?;
    with_bank(&cluster, &[0, 1, 2], |_| {
        let client = &mut cluster.connect_standalone(0)?;
        expect(client, create)?;
        expect(client, &[("RENAME b a", "+OK")])
    })?;
    // The servers compute the digest of an expiring field in different ways.
    if role != Role::Oracle {
        let times = primary.command("HPEXPIRETIME a FIELDS 2 f g")?;
        wait_until("the hash has arrived", || {
            Ok(follower.command("HPEXPIRETIME a FIELDS 2 f g")? == times)
        })?;
        expect(primary, &[("HPERSIST a FIELDS 1 f", "*1 :1")])?;
    }
    let digest = primary.command("DEBUG DIGEST")?;
    wait_until("the data is equal", || {
        Ok(follower.command("DEBUG DIGEST")? == digest)
    })?;
    ensure!(!redis.log().contains("CRITICAL"), "{}", redis.log());
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_transaction_in_doubt_prevents_flushslots() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("cluster-require-full-coverage", "no");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "1000"))?;
    leave_in_doubt(&mut cluster, "announce")?;
    expect(
        &mut own_port(&cluster, 2)?,
        &[(
            "CLUSTER FLUSHSLOTS",
            "-ERR A transaction over several shards holds a key",
        )],
    )
}

#[test]
#[ignore = "slow"]
fn a_node_that_has_left_its_shard_does_not_load_its_transactions_again() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("appendonly", "yes");
    let mut cluster = Cluster::start(setup.directive("cluster-require-full-coverage", "no"))?;
    let replica = cluster.add_node(&[])?;
    cluster.meet(replica, 2)?;
    cluster.replicate_and_wait(replica, 2)?;
    wait_until("the replica is in sync", || {
        Ok(cluster.cluster_info(2, "cluster_in_sync_replicas")? == "1")
    })?;
    leave_in_doubt(&mut cluster, "announce")?;
    let open = |cluster: &Cluster| number(&mut own_port(cluster, replica)?, "cluster", "transactions_open");
    wait_until("the replica has the record", || Ok(open(&cluster)? == 1))?;
    wait_until("the replica leaves", || {
        Ok(own_port(&cluster, replica)?.command("CLUSTER REPLICATE NO ONE")? == Reply::ok())
    })?;
    wait_until("the record is gone", || Ok(open(&cluster)? == 0))?;
    // The reply waits until the AOF is written.
    expect(&mut own_port(&cluster, replica)?, &[("FLUSHALL", "+OK")])?;
    cluster.kill(replica);
    cluster.restart_node(replica)?;
    wait_until("the AOF is loaded", || {
        Ok(number(&mut own_port(&cluster, replica)?, "persistence", "loading")? == 0)
    })?;
    assert_eq!(open(&cluster)?, 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_server_without_cluster_mode_serves_files_with_transactions() -> Result<()> {
    let setup = Setup::standalone(3, 0).directive("appendonly", "yes");
    let mut cluster = Cluster::start(setup.directive("cluster-require-full-coverage", "no"))?;
    expect(&mut own_port(&cluster, 2)?, &[("SET a 0", "+OK")])?;
    leave_in_doubt(&mut cluster, "announce")?;
    expect(&mut own_port(&cluster, 2)?, &[("SAVE", "+OK")])?;
    cluster.kill(2);
    for appendonly in ["no", "yes"] {
        let copy = tempfile::tempdir()?;
        copy_folder(&cluster.data_dir(2), copy.path())?;
        let options = Options::new().dir(copy.path());
        let server = Server::start(Role::Subject, &options.directive("appendonly", appendonly))?;
        expect(&mut server.connect()?, &[("INCR a", ":1")])?;
        ensure!(appendonly == "yes" || server.log().contains("1 undecided transactions"));
    }
    Ok(())
}

/// Starts three shards, and returns a client whose write over two of them waits for a pause of the third.
fn write_to_a_paused_shard() -> Result<(Cluster, Client)> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "600000"))?;
    let (mut client, mut paused) = (cluster.connect_standalone(0)?, own_port(&cluster, 2)?);
    expect(&mut client, &[("MSET b 1 a 1", "+OK")])?;
    wait_until_no_transaction_is_open(&cluster)?;
    expect(&mut paused, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
    client.send(&["MSET", "b", "2", "a", "2"])?;
    let mut reader = own_port(&cluster, 2)?;
    reader.send(&["GET", "a"])?;
    wait_until("the write holds its key on the paused shard", || {
        if reader.receive_within(Duration::from_millis(1))?.is_some() {
            reader.send(&["GET", "a"])?;
        }
        Ok(format!("{:?}", paused.command("CLUSTER WAITS")?).starts_with("*1"))
    })?;
    Ok((cluster, client))
}

#[test]
#[ignore = "needs redis-cli"]
fn a_waiting_commit_does_not_outlive_a_load() -> Result<()> {
    let (cluster, mut client) = write_to_a_paused_shard()?;
    let (coordinator, participant) = (&mut own_port(&cluster, 0)?, &mut own_port(&cluster, 2)?);
    // This AOF has no record.
    expect(coordinator, &[("CONFIG SET appendonly yes", "+OK")])?;
    wait_until("the AOF is written", || {
        Ok(cluster.server(0)?.log().contains("AOF rewrite finished"))
    })?;
    expect(coordinator, &[("CLIENT PAUSE 600000 WRITE", "+OK")])?;
    expect(participant, &[("CLIENT UNPAUSE", "+OK")])?;
    wait_until("the participant has prepared", || {
        Ok(number(participant, "cluster", "transactions_open")? == 1)
    })?;
    // The load lasts long enough for the term to end.
    expect(
        coordinator,
        &[
            ("CONFIG SET key-load-delay 500000", "+OK"),
            ("DEBUG LOADAOF", "+OK"),
        ],
    )?;
    wait_until_no_transaction_is_open(&cluster)?;
    expect(coordinator, &[("CLIENT UNPAUSE", "+OK")])?;
    let _any_outcome = client.receive();
    assert_eq!(coordinator.command("GETSET b 3")?, participant.command("GET a")?);
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn a_waiting_participant_uses_no_cpu_and_resumes() -> Result<()> {
    let (cluster, mut client) = write_to_a_paused_shard()?;
    let pid = cluster.server(2)?.pid();
    let (start, start_ns) = (Instant::now(), cpu_ns(pid)?);
    ensure!(client.receive_within(Duration::from_secs(1))?.is_none());
    // A busy machine can only lower the share of a core that the node gets.
    let (used, elapsed) = (Duration::from_nanos(cpu_ns(pid)? - start_ns), start.elapsed());
    ensure!(used < elapsed / 4, "{used:?} of CPU time in {elapsed:?}");
    expect(&mut own_port(&cluster, 2)?, &[("CLIENT UNPAUSE", "+OK")])?;
    assert_eq!(client.receive()?, Reply::ok());
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn a_waiting_participant_does_not_delay_a_shutdown() -> Result<()> {
    let (cluster, _client) = write_to_a_paused_shard()?;
    let server = cluster.server(2)?;
    server.signal(Signal::SIGTERM)?;
    wait_until("the node exits", || Ok(server.log().contains("ready to exit")))
}

#[test]
#[ignore = "slow"]
fn migrate_waits_for_a_held_key() -> Result<()> {
    let setup = Setup::standalone(3, 0)
        .directive("appendonly", "yes")
        .directive("cluster-require-full-coverage", "no");
    let mut cluster = Cluster::start(setup.directive("cluster-transaction-timeout", "600000"))?;
    let (mover, target) = (
        &mut own_port(&cluster, 2)?,
        Server::start(Role::Subject, &Options::new())?,
    );
    leave_in_doubt(&mut cluster, "announce")?;
    mover.send(&[
        "MIGRATE",
        "127.0.0.1",
        &target.address().port().to_string(),
        "a",
        "0",
        "60000",
    ])?;
    assert!(mover.receive_within(Duration::from_millis(200))?.is_none());
    cluster.restart_node(0)?;
    assert_eq!(mover.receive()?, Reply::ok());
    expect(&mut target.connect()?, &[("GET a", "\"-1\"")])
}
