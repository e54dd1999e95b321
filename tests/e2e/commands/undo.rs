//! Tests that an error which Redis cannot give leaves no transaction or script half done (ADR 0086).

use anyhow::{Result, ensure};
use holdfast_tests::ask;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::differential::families::Family;
use holdfast_tests::differential::oracle::Oracle;
use holdfast_tests::differential::stream::{Stream, Unit};
use holdfast_tests::large_commands::{Contained, Layout};
use holdfast_tests::replication::{assert_same, follow, wait_for_sync};
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use holdfast_tests::words::split;

/// A command that exceeds the memory limit for a command of [`start`].
const TOO_LARGE: &str = "CMS.INITBYDIM too-large 1000000 5";

fn start(options: Options) -> Result<(Server, Client)> {
    let options = options
        .threads(2)
        .directive("reserve-shares", "commands 8mb scripts 8mb")
        .directive("repl-diskless-sync-delay", "0");
    let server = Server::start(Role::Subject, &options)?;
    let client = server.connect()?;
    Ok((server, client))
}

fn commands(lines: &str) -> Result<Vec<Vec<Vec<u8>>>> {
    lines.split("; ").map(split).collect()
}

fn run(client: &mut Client, lines: &str) -> Result<()> {
    let replies = client.pipeline(&commands(lines)?)?;
    ensure!(
        !replies.iter().any(|reply| reply.is_error()),
        "{lines}: {replies:?}"
    );
    Ok(())
}

/// Runs `queue` and then [`TOO_LARGE`] as one transaction, and checks that the data is as before.
fn assert_undone(client: &mut Client, queue: &[Vec<Vec<u8>>]) -> Result<()> {
    let before = ask::digest(client)?;
    client.pipeline(&[&commands("MULTI")?, queue, &commands(TOO_LARGE)?].concat())?;
    let reply = client.command("EXEC")?;
    let lines = Vec::from_iter(
        queue
            .iter()
            .map(|words| words.join(&b' ').escape_ascii().to_string()),
    );
    ensure!(reply.is_error_among(&["EXECABORT"]), "{lines:#?}: {reply:?}");
    ensure!(ask::digest(client)? == before, "not undone: {lines:#?}");
    Ok(())
}

/// Undoes random transactions, between others that commit. A replica gets only the latter. In a debug build, FLUSHALL
/// also checks the count of data.
fn undo_random_transactions(options: Options, seed: u64) -> Result<()> {
    use Family::*;
    let ((primary, mut client), (replica, _)) = (start(options)?, start(Options::new())?);
    follow(&replica, primary.address())?;
    let families = [
        Strings, Lists, Hashes, Sets, SortedSets, Streams, Arrays, Bitmaps, Sketches, Geo, Generic,
    ];
    // These commands change the connection or the server.
    let excluded = "MULTI EXEC DISCARD WATCH RESET HELLO SELECT DEBUG CONFIG CLIENT";
    let is_data_command = |words: &Vec<Vec<u8>>| {
        let name = String::from_utf8_lossy(&words[0]).to_uppercase();
        !excluded.split(' ').any(|other| other == name) && !name.starts_with('B') | name.starts_with("BIT")
    };
    let mut stream = Stream::new(seed, &families, Oracle::Holdfast)
        .flat_map(|unit| match unit {
            Unit::Commands(commands) => commands,
            Unit::Scan { .. } => Vec::new(),
        })
        .map(|(_, words)| words)
        .filter(is_data_command);
    for round in 0..250 {
        let kept = Vec::from_iter(stream.by_ref().take(12));
        client.pipeline(&[commands("MULTI")?, kept, commands("EXEC")?].concat())?;
        if round % 50 == 25 {
            client.command("BGSAVE")?;
        }
        let mut undone = Vec::from_iter(stream.by_ref().take(1 + round % 30));
        if let Some(line) = ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"].get(round % 7) {
            undone.insert(undone.len() / 2, split(line)?);
        }
        assert_undone(&mut client, &undone)?;
    }
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)?;
    run(&mut client, "FLUSHALL")
}

#[test]
fn random_transactions_on_small_values_are_undone() -> Result<()> {
    undo_random_transactions(Options::new(), 1)
}

#[test]
fn random_transactions_on_large_encodings_are_undone() -> Result<()> {
    let limits = [
        "hash-max-listpack-entries",
        "set-max-listpack-entries",
        "set-max-intset-entries",
        "zset-max-listpack-entries",
    ];
    let options = limits
        .into_iter()
        .fold(Options::new(), |options, name| options.directive(name, "0"));
    undo_random_transactions(
        options
            .directive("list-max-listpack-size", "2")
            .directive("stream-node-max-entries", "2"),
        2,
    )
}

#[test]
fn random_transactions_on_cold_values_are_undone() -> Result<()> {
    let options = Options::new()
        .directive("tier-dir", "tier")
        .directive("cool-after-every-command", "yes");
    undo_random_transactions(
        options
            .directive("list-max-listpack-size", "2")
            .directive("stream-node-max-entries", "2"),
        3,
    )
}

#[test]
fn every_kind_of_change_is_undone() -> Result<()> {
    let (_server, mut client) = start(Options::new().directive("hash-max-listpack-entries", "0"))?;
    run(
        &mut client,
        "FT.CREATE i SCHEMA t TAG; HSET h t red u 1 v 2; HPEXPIRE h 9999999 FIELDS 1 u; SETRANGE long 99999 x; \
         JSON.SET j $ [1,[2]]; VADD v VALUES 2 1 1 a; BF.ADD b a; TS.CREATE t LABELS a b; TS.CREATE sum; \
         TS.CREATERULE t sum AGGREGATION sum 10; TS.ADD t 1 1; FT.SUGADD s word 1; SET e 1 EX 9999; BLESS SET e NO-EVICT",
    )?;
    for lines in [
        "HSET h t blue; FT.SEARCH i @t:{blue}; HDEL h t u v",
        "HPERSIST h FIELDS 1 u; HPEXPIRE h 5 FIELDS 1 v; RENAME h other; HSET other w 1; MOVE other 1",
        "APPEND long y; SETRANGE long 5 z; SETBIT long 9999999 1; RENAME long e; APPEND e y",
        "JSON.ARRAPPEND j $[1] 3; VADD v VALUES 2 1 2 b; BF.ADD b c; FT.SUGDEL s word",
        "FT.SUGADD s word 2 PAYLOAD p; FT.SUGADD s other 1; JSON.DEL j $[0]; RENAME j k; JSON.SET k $[0][0] 7; DEL k",
        "TS.ADD t 100 2; TS.ALTER t LABELS c d; DEL t",
        "PERSIST e; BLESS SET e NONE; SELECT 2; SET x 1; PUBLISH channel message",
        "HSET h t blue; FLUSHALL; SET h 1; SWAPDB 0 1; RPUSH h 1; FLUSHDB",
        "DEL e; CONFIG RESETSTAT; DEBUG SLEEP 0",
        "FLUSHALL; FT.CREATE i SCHEMA other TEXT; HSET h other 1",
        "SWAPDB 0 1; FT.SEARCH i *",
        "FT.ALTER i SCHEMA ADD u NUMERIC; FT.CREATE second SCHEMA t TAG",
        "FT.DROPINDEX i DD",
    ] {
        assert_undone(&mut client, &commands(lines)?)?;
        let found = ask::text(&mut client, "FT.SEARCH i @t:{red} NOCONTENT TIMEOUT 60000")?;
        assert_eq!(found.matches('h').count(), 1, "{lines}: {found}");
    }
    assert!(!ask::text(&mut client, "FT._LIST")?.contains("second"));
    assert!(ask::text(&mut client, "TS.QUERYINDEX a=b")?.contains('t'));
    assert!(ask::text(&mut client, "BLESS GET e")?.contains("NO-EVICT"));
    assert!(client.command("TTL e")?.integer() > Some(9000));
    run(&mut client, "FLUSHALL")
}

#[test]
fn changes_to_large_filters_and_sketches_are_undone() -> Result<()> {
    const CHANGES: &str =
        "BF.ADD b #; CF.ADD c #; CF.DEL c 0; CMS.INCRBY m # 1; TOPK.ADD k #; TDIGEST.ADD d #";
    let [(_server, mut client), (_plain_server, mut plain)] =
        [start(Options::new())?, start(Options::new())?];
    for client in [&mut client, &mut plain] {
        run(
            client,
            "BF.INSERT b ERROR 0.01 CAPACITY 1000000 SEED 0123456789abcdefghijklmnopqrstuv; CF.RESERVE c 2000000; \
             CMS.INITBYDIM m 200000 2; TOPK.RESERVE k 3 100000 2 0.9; TDIGEST.CREATE d",
        )?;
    }
    for round in 0..4 {
        let lines = CHANGES.replace('#', &round.to_string());
        assert_undone(&mut client, &commands(&lines)?)?;
        run(&mut client, &format!("MULTI; {lines}; EXEC"))?;
        run(&mut plain, &lines)?;
        assert_eq!(ask::digest(&mut client)?, ask::digest(&mut plain)?);
    }
    run(&mut client, "DEBUG RELOAD")?;
    assert_eq!(ask::digest(&mut client)?, ask::digest(&mut plain)?);
    Ok(())
}

#[test]
fn what_expires_in_an_undone_transaction_still_expires_on_the_replica() -> Result<()> {
    let ((primary, mut client), (replica, _)) = (start(Options::new())?, start(Options::new())?);
    follow(&replica, primary.address())?;
    run(
        &mut client,
        "DEBUG SET-ACTIVE-EXPIRE 0; SET k v PX 20; HSET h a 1 b 2; HPEXPIRE h 20 FIELDS 1 a; SET clock 1 PX 21",
    )?;
    wait_until("the time has passed", || {
        Ok(client.command("GET clock")?.is_null())
    })?;
    client.pipeline(&commands(&format!(
        "MULTI; INCR k; HSET h c 3; {TOO_LARGE}; EXEC"
    ))?)?;
    run(&mut client, "GET k; HGETALL h")?;
    wait_for_sync(&primary, &replica)?;

    assert_same(&primary, &replica)
}

#[test]
fn a_script_that_meets_a_limit_is_undone_and_publishes_nothing() -> Result<()> {
    let (server, mut client) = start(Options::new())?;
    let mut subscriber = server.connect()?;
    subscriber.command("SUBSCRIBE channel")?;
    run(&mut client, "RPUSH jobs a b; SETRANGE large 9999999 x")?;
    let before = ask::digest(&mut client)?;
    for (failure, directive) in [
        (
            "redis.pcall('CMS.INITBYDIM', 'sketch', 1000000, 5)",
            "reserve-shares commands",
        ),
        ("redis.pcall('GET', 'large')", "reserve-shares scripts"),
        (
            "local t = {} for i = 1, 1e9 do t[i] = i end",
            "reserve-shares scripts",
        ),
        (
            "pcall(function() local t = {} for i = 1, 1e9 do t[i] = i end end)",
            "reserve-shares scripts",
        ),
        (
            "xpcall(function() string.rep('x', 1e8) end, function() end)",
            "reserve-shares scripts",
        ),
        (
            "if not pcall(string.rep, 'x', 1e8) then return 1 end",
            "reserve-shares scripts",
        ),
        (
            "local s = string.rep('x', 2e6) redis.pcall('RPUSH', 'copy', s, s, s, s, s)",
            "reserve-shares scripts",
        ),
    ] {
        let script = format!(
            "redis.call('LPOP', 'jobs') redis.call('PUBLISH', 'channel', 'early') {failure} redis.call('DEL', 'jobs')"
        );
        let reply = client.call(&["EVAL", &script, "0"])?;
        ensure!(format!("{reply:?}").contains(directive), "{reply:?}");
        client.pipeline(&[vec!["MULTI"], vec!["SET", "x", "1"], vec!["EVAL", &script, "0"]])?;
        ensure!(client.command("EXEC")?.is_error_among(&["EXECABORT"]));
        assert_eq!(ask::digest(&mut client)?, before, "{failure}");
    }
    // Errors that Redis has too keep the earlier writes.
    let script =
        "redis.call('LPOP', 'jobs') redis.call('PUBLISH', 'channel', 'kept') redis.call('INCR', 'jobs')";
    ensure!(
        client
            .call(&["EVAL", script, "0"])?
            .is_error_among(&["WRONGTYPE"])
    );
    assert_eq!(client.command("LLEN jobs")?.integer(), Some(1));
    ensure!(subscriber.receive()?.lines().concat().contains("kept"));
    Ok(())
}

#[test]
fn changes_to_functions_and_a_flush_in_a_script_are_undone() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    let load = |n| {
        format!(r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() return {n} end)""##)
    };
    run(
        &mut client,
        &format!("RPUSH jobs a b; FT.CREATE i SCHEMA t TAG; {}", load(1)),
    )?;
    assert_undone(
        &mut client,
        &commands(&format!("LPOP jobs; FUNCTION FLUSH; {}; FCALL f 0", load(2)))?,
    )?;
    assert_eq!(client.command("FCALL f 0")?.integer(), Some(1));

    // A tracked read reports the flush early, but not to the indexes.
    run(&mut client, "CLIENT TRACKING ON")?;
    let script = "redis.call('FLUSHALL') redis.call('GET', 'k') pcall(string.rep, 'x', 1e8)";
    ensure!(client.call(&["EVAL", script, "0"])?.is_error());
    assert_eq!(client.command("LLEN jobs")?.integer(), Some(2));
    run(&mut client, "FT.INFO i")
}

#[test]
fn a_snapshot_is_complete_after_undone_and_committed_flushes() -> Result<()> {
    let options = Options::new()
        .directive("save", "")
        .directive("rdb-key-save-delay", "2000");
    let (_server, mut client) = start(options)?;
    let fill = "for i = 1, 20000 do redis.call('SET', i, i) redis.call('SADD', 'set', 'm' .. i) end";
    client.call(&["EVAL", fill, "0"])?;
    let before = ask::digest(&mut client)?;
    run(&mut client, "BGSAVE")?;
    let changes = "SREM set m1; SET 1 new; SWAPDB 0 1; SELECT 1; FLUSHDB; SADD set new";
    assert_undone(&mut client, &commands(changes)?)?;
    run(&mut client, &format!("MULTI; {changes}; EXEC"))?;
    assert_eq!(ask::persistence(&mut client, "rdb_bgsave_in_progress")?, "1");
    run(&mut client, "CONFIG SET rdb-key-save-delay 0")?;
    wait_until("the save has ended", || {
        Ok(ask::persistence(&mut client, "rdb_bgsave_in_progress")? == "0")
    })?;
    run(&mut client, "DEBUG RELOAD NOSAVE")?;
    assert_eq!(ask::digest(&mut client)?, before);
    Ok(())
}

#[test]
fn an_undone_change_of_the_protocol_or_of_subscriptions_closes_the_connection() -> Result<()> {
    let (server, mut other) = start(Options::new())?;
    run(&mut other, "RPUSH jobs a b")?;
    for step in ["HELLO 3", "SUBSCRIBE channel", "UNSUBSCRIBE"] {
        let mut client = server.connect()?;
        client.pipeline(&commands(&format!("MULTI; LPOP jobs; {step}; {TOO_LARGE}"))?)?;
        ensure!(client.command("EXEC")?.is_error_among(&["EXECABORT"]), "{step}");
        ensure!(client.command("PING").is_err(), "{step}");
        assert_eq!(other.command("LLEN jobs")?.integer(), Some(2));
    }
    Ok(())
}

#[test]
fn a_transaction_that_only_reads_takes_back_its_select_if_it_fails() -> Result<()> {
    let (_server, mut client) = start(Options::new())?;
    run(
        &mut client,
        "SELECT 1; SETRANGE large 1000000 x; SELECT 0; CONFIG SET maxmemory 32mb",
    )?;
    run(
        &mut client,
        &format!(
            "MULTI; SELECT 1{}",
            "; EVAL_RO return(redis.call(ARGV[1],KEYS[1])) 1 large GET".repeat(400)
        ),
    )?;
    ensure!(client.command("EXEC")?.is_error());
    assert_eq!(client.command("EXISTS large")?.integer(), Some(0));
    Ok(())
}

#[test]
fn a_reload_commits_the_commands_before_it_and_their_replies_arrive() -> Result<()> {
    let ((primary, mut client), (replica, _)) = (start(Options::new())?, start(Options::new())?);
    follow(&replica, primary.address())?;
    run(&mut client, "RPUSH jobs first second")?;
    wait_for_sync(&primary, &replica)?;
    run(
        &mut client,
        &format!("MULTI; LPOP jobs; DEBUG RELOAD; LPOP jobs; {TOO_LARGE}; DEL jobs"),
    )?;
    let reply = format!("{:?}", client.command("EXEC")?);
    ensure!(
        reply.contains("first") && reply.matches("EXECABORT").count() == 3,
        "{reply}"
    );
    assert_eq!(client.command("LLEN jobs")?.integer(), Some(1));
    wait_for_sync(&primary, &replica)?;
    assert_same(&primary, &replica)
}

#[test]
fn a_change_beyond_a_fixed_limit_undoes_its_transaction() -> Result<()> {
    let server = Server::subject()?;
    let client = &mut server.connect()?;
    run(
        client,
        &format!("RPUSH jobs a; JSON.SET j $ [{}0]", "0,".repeat(1000)),
    )?;
    let text = format!("\"{}\"", "x".repeat(100_000));
    run(client, "CONFIG SET proto-max-bulk-len 1mb")?;
    for change in [
        vec!["JSON.SET", "j", "$[*]", &text],
        vec!["CMS.INITBYDIM", "sketch", "1000000", "5"],
    ] {
        client.pipeline(&[vec!["MULTI"], vec!["LPOP", "jobs"], change])?;
        let reply = client.command("EXEC")?;
        ensure!(reply.is_error_among(&["EXECABORT"]), "{reply:?}");
        assert_eq!(client.command("LLEN jobs")?.integer(), Some(1));
    }
    Ok(())
}

#[test]
fn a_request_over_shards_that_meets_a_limit_has_no_effect() -> Result<()> {
    let setup = Setup::standalone(2, 0).directive("reserve-shares", "commands 8mb scripts 8mb");
    let cluster = Cluster::start(setup)?;
    let mut client = cluster.connect_standalone(0)?;
    let script =
        "redis.call('SET', 'a', 1) redis.call('SET', 'b', 1) local t = {} for i = 1, 1e9 do t[i] = i end";
    let reply = client.call(&["EVAL", script, "2", "a", "b"])?;
    ensure!(
        format!("{reply:?}").contains("reserve-shares scripts"),
        "{reply:?}"
    );
    let replies = client.pipeline(&commands(&format!("MULTI; SET a 1; SET b 1; {TOO_LARGE}; EXEC"))?)?;
    ensure!(replies[4].is_error(), "{replies:?}");
    assert_eq!(client.command("EXISTS a b")?.integer(), Some(0));
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_pop_whose_reply_is_too_large_loses_nothing() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let client = &mut servers.connect()?;
    for (add, pop) in [
        ("'RPUSH', 'k', value", "LPOP k 1000"),
        ("'RPUSH', 'k', value", "BLMPOP 0 1 k RIGHT COUNT 1000"),
        ("'SADD', 'k', value", "SPOP k 1000"),
        ("'ZADD', 'k', 1, value", "ZPOPMIN k 1000"),
        (
            "'XADD', 'k', '*', 'f', value",
            "XREADGROUP GROUP g c NOACK STREAMS k >",
        ),
    ] {
        run(client, "FLUSHALL SYNC")?;
        if pop.starts_with('X') {
            run(client, "XGROUP CREATE k g 0 MKSTREAM")?;
        }
        let script = format!("local value = ARGV[1] .. string.rep('x', 1e6) return redis.call({add})");
        for number in 0..45 {
            ensure!(
                !client
                    .call(&["EVAL", &script, "0", &number.to_string()])?
                    .is_error()
            );
        }
        let before = ask::digest(client)?;
        let reply = format!("{:.200}", format!("{:?}", client.command(pop)?));
        ensure!(reply.starts_with("-ERR the request needs more"), "{pop}: {reply}");
        ensure!(ask::digest(client)? == before, "{pop}");
    }
    servers.assert_unharmed()
}

#[test]
fn an_undone_migrate_leaves_no_copy() -> Result<()> {
    let ((_source, mut client), (target, mut other)) = (start(Options::new())?, start(Options::new())?);
    run(&mut client, "RPUSH jobs a b")?;
    let (ip, port) = (target.address().ip(), target.address().port());
    assert_undone(
        &mut client,
        &commands(&format!("LPOP jobs; MIGRATE {ip} {port} jobs 0 60000"))?,
    )?;
    ensure!(ask::text(&mut other, "INFO commandstats")?.contains("cmdstat_restore"));
    assert_eq!(other.command("DBSIZE")?.integer(), Some(0));
    Ok(())
}

#[test]
fn flushed_keys_make_room_within_their_transaction() -> Result<()> {
    let (_server, mut client) = start(Options::new().directive("maxmemory", "3mb"))?;
    run(
        &mut client,
        "SETRANGE old 2000000 x; MULTI; FLUSHALL; SETRANGE new 2000000 x; EVAL \"redis.call('SET', 'k', 1)\" 0; EXEC",
    )?;
    assert_eq!(client.command("EXISTS k")?.integer(), Some(1));
    Ok(())
}
