//! Tests time series in running servers: copies of the data, rules under concurrency, permissions and clusters.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, ensure};
use holdfast_tests::ask::{digest, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;

const QUERIES: [&str; 5] = [
    "TS.QUERYINDEX kind=(raw,sum)",
    "TS.QUERYLABELS VALUES zone",
    "TS.MGET LATEST WITHLABELS FILTER kind=sum",
    "TS.MREVRANGE - + COUNT 3 SELECTED_LABELS zone FILTER kind=raw zone!=1",
    "TS.MRANGE - + WITHLABELS AGGREGATION avg 100 FILTER kind=raw GROUPBY zone REDUCE std.s",
];

/// Returns the commands that create and change a source and its destination. `name` may have a hash tag.
fn writes(name: &str, zone: usize) -> Vec<String> {
    let mut lines = vec![
        format!("TS.CREATE {name} RETENTION 500 CHUNK_SIZE 48 LABELS kind raw zone {zone}"),
        format!("TS.CREATE {name}:sum LABELS kind sum"),
        format!("TS.CREATERULE {name} {name}:sum AGGREGATION sum 30"),
    ];
    lines.extend((0..40).map(|step| format!("TS.ADD {name} {} 0.{step}{zone}", step * 20)));
    lines.push(format!("TS.MADD {name} 401 1 {name} 1 1 {name} 900 nan"));
    lines.push(format!("TS.DEL {name} 500 590"));
    lines
}

/// Runs commands that must succeed, and returns the last reply.
fn run<L: AsRef<str>>(client: &mut Client, lines: impl IntoIterator<Item = L>) -> Result<String> {
    let mut last = String::new();
    for line in lines {
        let reply = client.command(line.as_ref())?;
        ensure!(!reply.is_error(), "{}: {reply:?}", line.as_ref());
        last = format!("{reply:?}");
    }
    Ok(last)
}

fn answers(client: &mut Client) -> Result<Vec<String>> {
    QUERIES.iter().map(|query| run(client, [query])).collect()
}

#[test]
fn replicas_and_files_have_the_same_series_and_the_same_index() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = Options::new()
        .dir(dir.path())
        .directive("appendonly", "yes")
        .directive("repl-diskless-sync-delay", "0");
    let (mut primary, replica) = (Server::start(Role::Subject, &options)?, Server::subject()?);
    let client = &mut primary.connect()?;
    run(client, writes("in-snapshot", 0))?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    run(client, writes("in-stream", 1))?;
    run(client, ["MULTI"])?;
    run(client, writes("in-transaction", 2))?;
    run(
        client,
        [
            "EXEC",
            "TS.ADD in-snapshot * 1",
            "TS.INCRBY counter 1",
            "TS.MADD counter * 5 in-snapshot * 2",
        ],
    )?;
    run(
        client,
        ["EVAL return(redis.call('TS.ADD',KEYS[1],1000,7)) 1 in-stream"],
    )?;
    assert_same(&primary, &replica)?;
    let expected = (digest(client)?, answers(client)?);
    assert_eq!(answers(&mut replica.connect()?)?, expected.1);

    for preamble in ["", "no", "yes"] {
        let client = &mut primary.connect()?;
        if !preamble.is_empty() {
            run(
                client,
                [
                    &format!("CONFIG SET aof-use-rdb-preamble {preamble}"),
                    "BGREWRITEAOF",
                ],
            )?;
            wait_until("the rewrite ends", || {
                let mut field = |name| number(client, "persistence", name);
                Ok(field("aof_rewrites")? == 1 && field("aof_rewrite_in_progress")? == 0)
            })?;
        }
        primary.kill()?;
        primary = Server::start(Role::Subject, &options)?;
        let client = &mut primary.connect()?;
        assert_eq!((digest(client)?, answers(client)?), expected);
    }
    Ok(())
}

#[test]
fn rules_lose_nothing_beside_other_writers_and_slow_readers() -> Result<()> {
    const WRITERS: usize = 3;
    const SAMPLES: usize = 600;
    let server = Server::start(Role::Subject, &Options::new().threads(4))?;
    let client = &mut server.connect()?;
    // Reading the large series narrows the lock of a destination's stripe.
    let large: String = (0..5000)
        .map(|time| format!(" {{sum:0}}large {time} 1"))
        .collect();
    run(client, ["TS.CREATE {sum:0}large", &format!("TS.MADD{large}")])?;
    for (source, destination) in [("0", "sum:0"), ("{sum:0}1", "{0}sum:1")] {
        run(
            client,
            [format!("TS.CREATE {source}"), format!("TS.CREATE {destination}")],
        )?;
        run(
            client,
            [format!("TS.CREATERULE {source} {destination} AGGREGATION sum 10")],
        )?;
    }
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| -> Result<()> {
        let reader = scope.spawn(|| -> Result<()> {
            let client = &mut server.connect()?;
            while !is_done.load(Ordering::Relaxed) {
                run(
                    client,
                    [
                        "TS.RANGE {sum:0}large - + AGGREGATION sum 5000",
                        "TS.GET sum:0 LATEST",
                    ],
                )?;
            }
            Ok(())
        });
        let write = |first| {
            let times = (first..SAMPLES).step_by(WRITERS);
            let lines =
                times.flat_map(|time| ["0", "{sum:0}1"].map(|key| format!("TS.ADD {key} {time} {time}")));
            run(&mut server.connect()?, lines)
        };
        let writers: Vec<_> = (0..WRITERS)
            .map(|first| scope.spawn(move || write(first)))
            .collect();
        let results: Vec<_> = writers.into_iter().map(|writer| writer.join()).collect();
        is_done.store(true, Ordering::Relaxed);
        results
            .into_iter()
            .try_for_each(|result| result.expect("a writer").map(drop))?;
        reader.join().expect("the reader")
    })?;
    let expected = run(client, ["TS.RANGE 0 - + AGGREGATION sum 10"])?;
    assert_eq!(run(client, ["TS.RANGE sum:0 - + LATEST"])?, expected);
    assert_eq!(run(client, ["TS.RANGE {0}sum:1 - + LATEST"])?, expected);
    Ok(())
}

#[test]
fn every_node_answers_for_the_cluster_before_and_after_a_slot_migration() -> Result<()> {
    let (nodes, single) = (Cluster::one_owner(2, &[])?, Server::subject()?);
    let (reference, first) = (&mut single.connect()?, &mut nodes[0].connect()?);
    for number in 0..8 {
        let lines = writes(&format!("{{{number}}}"), number % 3);
        run(reference, &lines)?;
        run(first, &lines)?;
    }
    let expected = answers(reference)?;
    for (from, to) in [(0, 8191), (8192, 16383)] {
        let migration = nodes.migrate(0, 1, from, to)?;
        assert_eq!(nodes.wait_for_migration(0, &migration)?, "success");
        for node in nodes.iter() {
            assert_eq!(answers(&mut node.connect()?)?, expected);
        }
    }
    let second = &mut nodes[1].connect()?;
    assert_eq!(digest(second)?, digest(reference)?);
    run(second, ["TS.ADD {0} 1000 1"])?;
    run(reference, ["TS.ADD {0} 1000 1"])?;
    assert_eq!(digest(second)?, digest(reference)?);
    let refusal = format!(
        "{:?}",
        second.command("TS.CREATERULE {0} {1}:sum AGGREGATION sum 1")?
    );
    assert!(refusal.starts_with("-CROSSSLOT"), "{refusal}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_standalone_port_reaches_all_shards() -> Result<()> {
    let (cluster, single) = (Cluster::start(Setup::standalone(3, 0))?, Server::subject()?);
    let (reference, client) = (&mut single.connect()?, &mut cluster.connect_standalone(1)?);
    for number in 0..8 {
        let lines = writes(&format!("{{{number}}}"), number % 3);
        run(reference, &lines)?;
        run(client, &lines)?;
        let read = [format!("TS.READ {{{number}}} 780 BLOCK 1 5")];
        assert_eq!(run(client, &read)?, run(reference, &read)?);
    }
    assert_eq!(answers(client)?, answers(reference)?);
    Ok(())
}

#[test]
fn a_refusal_does_not_depend_on_the_samples_of_a_forbidden_key() -> Result<()> {
    let (nodes, single) = (Cluster::one_owner(2, &[])?, Server::subject()?);
    assert_eq!(
        nodes.wait_for_migration(0, &nodes.migrate(0, 1, 0, 0)?)?,
        "success"
    );
    for (owner, asked) in [(&single, &single), (nodes[0].server()?, nodes[1].server()?)] {
        let (owner, client) = (&mut owner.connect()?, &mut asked.connect()?);
        run(
            owner,
            [
                "CONFIG SET reserve-shares 'commands 2mb'",
                "TS.ADD open 0 0 LABELS a b",
                "TS.ADD secret 0 7 LABELS a b",
                "TS.ADD secret 999999999 7",
            ],
        )?;
        run(client, ["ACL SETUSER u on >p (+@all ~open)", "AUTH u p"])?;
        for guess in [6, 7] {
            let query =
                format!("TS.MRANGE - + FILTER_BY_VALUE {guess} {guess} AGGREGATION sum 1 EMPTY FILTER a=b");
            assert_eq!(owner.command(&query)?.is_error(), guess == 7);
            let reply = format!("{:?}", client.command(&query)?);
            assert!(reply.starts_with("-NOPERM"), "{reply}");
        }
        let keys = run(client, ["TS.QUERYINDEX a=b"])?;
        assert!(keys.contains("open") && !keys.contains("secret"), "{keys}");
    }
    Ok(())
}
