//! Tests lists and streams that go to disk node by node.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::Cluster;
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{MAXMEMORY, VALUE_BYTES, tier, tiered, value};

/// The list and the stream each get four times [`MAXMEMORY`].
const KEYS: usize = 2100;

/// Words in angle brackets are chosen at random: see [`expand`].
const LIST_COMMANDS: &str = "RPUSH <l> <e> <e> <e> <e> <e> <e> <e> <e>;LPUSH <l> <e> <e> <e> <e> <e> <e>;RPUSHX <l> <e>;\
    LPOP <l>;RPOP <l> <n>;BLPOP <l> <l> 0.001;LMPOP 2 <l> <l> <end> COUNT <n>;LMOVE <l> <l> <end> <end>;RPOPLPUSH <l> <l>;\
    LMOVEM <l> <l> <end> <end> COUNT <n> BULK;LRANGE <l> <i> <i>;LINDEX <l> <i>;LSET <l> <i> <e>;LTRIM <l> <n> -<n>;\
    LINSERT <l> AFTER <e> <e>;LREM <l> <i> <e>;LPOS <l> <e> RANK <i> COUNT <n> MAXLEN <n>0;LLEN <l>;SORT <l> ALPHA;\
    DUMP <l>;OBJECT ENCODING <l>;COPY <l> l3 REPLACE;LRANGE l3 0 -1;RENAME l3 l4";
const STREAM_COMMANDS: &str = "XADD <s> <new> f <e>;XADD <s> <new> f <e>;XADD <s> <new> f <e> g <e>;XADD <s> <new> f <e>;\
    XADD <s> <new> f <e>;XADD <s> <new> f <e>;XADD <s> <new> f <e>;XADD <s> <new> f <e>;XADD <s> <new> f <e>;\
    XADD <s> <refs> MAXLEN <how> 1<n>0 <new> f <e>;XTRIM <s> MAXLEN <how> <n>0 <refs>;XTRIM <s> MINID <how> <old> <refs>;\
    XTRIM <s> MAXLEN ~ 9 LIMIT <n> <refs>;XDEL <s> <id> <id> <old>;XDELEX <s> <refs> IDS 2 <id> <old>;\
    XRANGE <s> <id> <id>;XRANGE <s> <id> + COUNT <n>;XREVRANGE <s> <id> - COUNT <n>;XREVRANGE <s> + - COUNT <n>;\
    XREAD COUNT <n> STREAMS <s> <s> <id> +;XREAD MAXCOUNT <n> STREAMS <s> <id>;XGROUP CREATE <s> <g> 0;\
    XGROUP SETID <s> <g> <id>;XREADGROUP GROUP <g> <c> COUNT <n> STREAMS <s> <s> > >;\
    XREADGROUP GROUP <g> <c> COUNT <n> STREAMS <s> <id>;XREADGROUP GROUP <g> <c> COUNT <n> NOACK STREAMS <s> >;\
    XREADGROUP GROUP <g> <c> COUNT <n> CLAIM 99999999 STREAMS <s> >;XNACK <s> <g> FAIL IDS 2 <id> <id> FORCE;\
    XACK <s> <g> <id> <id> <old>;XACKDEL <s> <g> <refs> IDS 2 <id> <old>;XCLAIM <s> <g> <c> 0 <id> <id> FORCE;\
    XAUTOCLAIM <s> <g> <c> 0 <id> COUNT <n>;XINFO STREAM <s>;XINFO GROUPS <s>;XSETID <s> <id>;XLEN <s>;XRANGE <s> - +";

fn expand(template: &str, last_id: &mut i64, rng: &mut SmallRng) -> String {
    let mut line = template.to_owned();
    while let Some((before, rest)) = line.split_once('<')
        && let Some((name, after)) = rest.split_once('>')
    {
        let mut one_of = |words: &[&str]| words.choose(rng).copied().unwrap_or_default().to_owned();
        let word = match name {
            "end" => one_of(&["LEFT", "RIGHT"]),
            "how" => one_of(&["=", "~"]),
            "refs" => one_of(&["KEEPREF", "DELREF", "ACKED"]),
            "e" => format!("element{}", rng.random_range(0..30)),
            "n" => rng.random_range(1..9).to_string(),
            "i" => rng.random_range(-30..30).to_string(),
            "new" => {
                *last_id += 1;
                last_id.to_string()
            }
            "id" => (*last_id - rng.random_range(0..100)).max(1).to_string(),
            "old" => (*last_id - rng.random_range(60..200)).max(1).to_string(),
            name => format!("{name}{}", rng.random_range(0..2)),
        };
        line = format!("{before}{word}{after}");
    }
    line
}

/// Starts a server with small nodes that keeps them in memory, and one that has all on disk between commands.
fn hot_and_cold() -> Result<[(Server, Client); 2]> {
    let start = |options: Options| {
        let options =
            (options.directive("list-max-listpack-size", "4")).directive("stream-node-max-entries", "4");
        let server = Server::start(Role::Subject, &options)?;
        anyhow::Ok((server.connect()?, server)).map(|(client, server)| (server, client))
    };
    let cold = tiered().directive("cool-after-every-command", "yes");
    Ok([
        start(Options::new())?,
        start(cold.directive("maxmemory", "100mb"))?,
    ])
}

#[test]
fn random_commands_give_the_same_replies_with_every_node_on_disk() -> Result<()> {
    let [(_hot_server, mut hot), (cold_server, mut cold)] = hot_and_cold()?;
    let rounds = std::env::var("COLD_NODE_COMMANDS").map_or(Ok(6000), |text| text.parse())?;
    let seed = std::env::var("COLD_NODE_SEED").map_or(Ok(rand::random()), |text| text.parse())?;
    let (mut rng, mut last_id) = (SmallRng::seed_from_u64(seed), 0);
    let templates: Vec<_> = LIST_COMMANDS
        .split(';')
        .chain(STREAM_COMMANDS.split(';'))
        .collect();
    for round in 0..rounds {
        let line = expand(
            templates.choose(&mut rng).context("a command")?,
            &mut last_id,
            &mut rng,
        );
        let context = || format!("seed {seed}, command {round}: {line}\n{}", cold_server.log());
        let (expected, reply) = (hot.command(&line)?, cold.command(&line).with_context(context)?);
        // Cold neighbours are not merged, so a list may be divided differently. CLAIM reports times.
        match line.starts_with("DUMP") || line.starts_with("OBJECT") || line.contains(" CLAIM ") {
            true => assert_eq!(reply.is_error(), expected.is_error(), "{}", context()),
            false => assert_eq!(reply, expected, "{}", context()),
        }
    }
    assert!(tier(&mut cold, "tier_reads")? > rounds / 2);
    let digest = ask::digest(&mut hot)?;
    assert_eq!(ask::digest(&mut cold)?, digest);
    cold.text(&["DEBUG", "RELOAD"])?;
    assert_eq!(ask::digest(&mut cold)?, digest);
    Ok(())
}

#[test]
fn an_id_may_belong_to_a_node_that_the_same_command_has_emptied() -> Result<()> {
    let [(_hot_server, mut hot), (_cold_server, mut cold)] = hot_and_cold()?;
    for delete in ["XDEL s", "XDELEX s IDS 9", "XACKDEL s g IDS 9"] {
        let mut lines = Vec::from_iter((1..=20).map(|id| format!("XADD s {id} f v")));
        lines.extend(["XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"].map(String::from));
        lines.push(format!("{delete} 9 10 11 12 13 14 15 16 16"));
        lines.extend(["XRANGE s - +", "DEL s"].map(String::from));
        for line in lines {
            assert_eq!(cold.command(&line)?, hot.command(&line)?, "{line}");
        }
    }
    Ok(())
}

/// Appends the values of `keys` to the list `list` and to the stream `stream`.
fn append(client: &mut Client, keys: std::ops::Range<usize>) -> Result<()> {
    for key in keys {
        let (value, id) = (value(key, 0), (key + 1).to_string());
        let commands = [
            vec!["RPUSH", "list", &value],
            vec!["XADD", "stream", &id, "f", &value],
        ];
        let replies = client.pipeline(&commands)?;
        ensure!(!replies.iter().any(Reply::is_error), "{key}: {replies:?}");
    }
    Ok(())
}

/// Pops from the list and reads from the stream, and checks that the values of `keys` arrive.
fn consume(client: &mut Client, keys: std::ops::Range<usize>) -> Result<()> {
    for key in keys {
        for line in ["LPOP list", "XREADGROUP GROUP group one COUNT 1 STREAMS stream >"] {
            let text = client.command(line)?.lines().concat();
            ensure!(text.contains(&value(key, 0)), "{line} {key}: {text:.80}");
        }
    }
    Ok(())
}

fn assert_memory_was_bounded(client: &mut Client) -> Result<()> {
    let peak = ask::number(client, "memory", "used_memory_peak")?;
    ensure!(peak < 3 * MAXMEMORY, "{peak}");
    ensure!(ask::number(client, "stats", "evicted_keys")? == 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_backlog_larger_than_memory_is_saved_replicated_and_consumed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let options = (tiered().directive("maxmemory-policy", "allkeys-lru"))
        .directive("reserve-shares", "commands 4mb")
        .directive("repl-diskless-sync-delay", "0");
    let primary = Server::start(Role::Subject, &options.clone().dir(dir.path()))?;
    let client = &mut primary.connect()?;
    ask::text(client, "XGROUP CREATE stream group 0 MKSTREAM")?;
    append(client, 0..KEYS)?;
    consume(client, 0..KEYS / 3)?;
    assert_eq!(tier(client, "tier_blocking_reads")?, 0);
    for line in ["LRANGE list 0 -1", "XRANGE stream - +", "DUMP list"] {
        let error = client.command(line)?.lines().concat();
        assert!(error.contains("reserve-shares commands"), "{line}: {error:.80}");
    }
    let middle = value(KEYS / 2, 0);
    let index = (KEYS / 2 - KEYS / 3) as i64;
    assert_eq!(client.call(&["LPOS", "list", &middle])?.integer(), Some(index));
    assert_eq!(
        client
            .call(&["LINSERT", "list", "AFTER", &middle, "x"])?
            .integer(),
        Some((KEYS - KEYS / 3 + 1) as i64)
    );
    assert_eq!(client.command("LPOS list x RANK -1")?.integer(), Some(index + 1));
    assert_eq!(client.command("LREM list 0 x")?.integer(), Some(1));

    let replica = Server::start(Role::Subject, &options)?;
    follow(&replica, primary.address())?;
    wait_for_sync(&primary, &replica)?;
    consume(client, KEYS / 3..KEYS / 2)?;
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)?;
    assert_memory_was_bounded(&mut replica.connect()?)?;
    drop(replica);
    client.text(&["SAVE"])?;
    assert_memory_was_bounded(client)?;
    primary.kill()?;

    let restarted = Server::start(Role::Subject, &options.dir(dir.path()))?;
    let client = &mut restarted.connect()?;
    consume(client, KEYS / 2..KEYS)?;
    assert_memory_was_bounded(client)?;
    let reads = tier(client, "tier_reads")?;
    assert_eq!(
        client.command("XTRIM stream MAXLEN 1")?.integer(),
        Some(KEYS as i64 - 1)
    );
    assert!(tier(client, "tier_reads")? < reads + 5);
    wait_until("the files are removed", || {
        Ok(tier(client, "tier_file_bytes")? < MAXMEMORY)
    })
}

#[test]
#[ignore = "slow"]
fn a_stalled_snapshot_does_not_keep_the_memory_of_a_backlog() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered())?;
    let client = &mut server.connect()?;
    let before = MAXMEMORY as usize / VALUE_BYTES;
    append(client, 0..before)?;
    let digest = ask::digest(client)?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "2000000"])?;
    client.text(&["BGSAVE"])?;
    append(client, before..2 * before)?;
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "0"])?;
    wait_until("the snapshot has ended", || {
        Ok(ask::persistence(client, "rdb_bgsave_in_progress")? == "0")
    })?;
    client.text(&["DEBUG", "RELOAD", "NOSAVE"])?;
    assert_eq!(ask::digest(client)?, digest);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn cleaning_moves_the_nodes_of_renamed_and_copied_lists() -> Result<()> {
    let server = Server::start(Role::Subject, &tiered())?;
    let client = &mut server.connect()?;
    append(client, 0..KEYS)?;
    let digest = client.command("DEBUG DIGEST-VALUE list")?;
    for line in ["RENAME list renamed", "COPY renamed copy", "DEL renamed stream"] {
        ask::text(client, line)?;
    }
    wait_until("the segments are cleaned", || {
        Ok(tier(client, "tier_file_bytes")? < (KEYS * VALUE_BYTES * 16 / 10) as u64)
    })?;
    assert_eq!(client.command("DEBUG DIGEST-VALUE copy")?, digest);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_backlog_migrates_with_its_groups() -> Result<()> {
    let maxmemory = (2 * MAXMEMORY).to_string();
    let nodes = Cluster::one_owner(2, &[("tier-dir", "tier"), ("maxmemory", &maxmemory)])?;
    let (source, target) = (&mut nodes[0].connect()?, &mut nodes[1].connect()?);
    ask::text(source, "XGROUP CREATE stream group 0 MKSTREAM")?;
    append(source, 0..KEYS)?;
    consume(source, 0..10)?;
    for line in [
        "XADD stream IDMP producer message * f v",
        "XNACK stream group FAIL IDS 1 3",
        "XDEL stream 1 5",
        "PEXPIREAT stream 4000000000000",
    ] {
        ask::text(source, line)?;
    }
    let describe = |client: &mut Client| {
        let mut lines = vec![ask::digest(client)?];
        lines.extend(client.command("XINFO STREAM stream FULL COUNT 20")?.lines());
        lines.extend(client.command("PEXPIRETIME stream")?.lines());
        anyhow::Ok(lines)
    };
    let before = describe(source)?;
    let name = nodes.migrate(0, 1, 0, 16383)?;
    assert_eq!(nodes.wait_for_migration(0, &name)?, "success");
    assert!(describe(target)? == before);
    for client in [source, target] {
        assert!(ask::number(client, "memory", "used_memory_peak")? < (2 * KEYS * VALUE_BYTES) as u64);
    }
    Ok(())
}

#[test]
fn a_lost_node_fails_only_its_readers_and_can_be_trimmed_away() -> Result<()> {
    let [_, (server, mut client)] = hot_and_cold()?;
    client.command("RPUSH list 1 2 3 4 5 6 7 8")?;
    // Only enough later records move these from the writer's buffer to the file.
    super::fill(&mut client, 0..50, 0)?;
    client.command("RPUSH list 9 10 11 12")?;
    let segment = (server.dir().join("tier").read_dir()?.flatten())
        .map(|file| file.path())
        .min();
    let segment = std::fs::OpenOptions::new()
        .write(true)
        .open(segment.context("a segment")?)?;
    std::os::unix::fs::FileExt::write_all_at(&segment, &[0; 16], 0)?;
    for line in [
        "LPOP list",
        "LRANGE list 0 -1",
        "LMOVE list other LEFT LEFT",
        "LREM list 0 12",
    ] {
        let error = client.command(line)?.lines().concat();
        assert!(error.contains("IOERR"), "{line}: {error}");
    }
    assert!(client.command("SAVE")?.is_error() && server.log().contains("'list'"));
    assert_eq!(client.text(&["RPOP", "list"])?, "12");
    client.text(&["LTRIM", "list", "4", "-1"])?;
    assert_eq!(client.text(&["LPOP", "list"])?, "5");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_snapshot_survives_writes_to_many_backlogs() -> Result<()> {
    const LISTS: usize = 8;
    let server = Server::start(
        Role::Subject,
        &tiered().directive("reserve-shares", "snapshot 1mb"),
    )?;
    let client = &mut server.connect()?;
    let push = |client: &mut Client, n: usize| {
        client.call(&[
            b"RPUSH".to_vec(),
            format!("list{}", n % LISTS).into(),
            vec![b'x'; VALUE_BYTES],
        ])
    };
    for n in 0..KEYS {
        push(client, n)?;
    }
    client.text(&["DEBUG", "POPULATE", "4000"])?;
    let digest = ask::digest(client)?;
    // The scan takes longer than a snapshot may block writers.
    client.text(&["CONFIG", "SET", "rdb-key-save-delay", "1000"])?;
    client.text(&["BGSAVE"])?;
    wait_until("the scan runs", || {
        Ok(ask::persistence(client, "current_save_keys_processed")? != "0"
            || ask::persistence(client, "rdb_bgsave_in_progress")? == "0")
    })?;
    for n in 0..LISTS {
        push(client, n)?;
    }
    wait_until("the snapshot has ended", || {
        Ok(ask::persistence(client, "rdb_bgsave_in_progress")? == "0")
    })?;
    assert_eq!(ask::persistence(client, "rdb_last_bgsave_status")?, "ok");
    client.text(&["DEBUG", "RELOAD", "NOSAVE"])?;
    assert_eq!(ask::digest(client)?, digest);
    Ok(())
}
