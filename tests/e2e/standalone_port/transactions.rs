//! Requests over several shards give the answers of one server.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup, slot_of};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;

use super::{expect, next, own_port, strings, wait_for_blocked};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

/// Each line is run on an empty database: the commands that create data, then the one under test.
const CASES: &[&str] = &[
    "MSET a 1 b 2 c 3; MGET c a x b a; EXISTS a a x b; TOUCH a b x; DEL a x b; UNLINK c x; MSET a 1 b",
    "MSETNX a 1 b 2; MSETNX c 3 b 4; MSETEX 2 a 5 c 6 XX; MSETEX 2 a 7 b 8 XX EXAT 4000000000; MSETEX 2 a 1 b 2 EX 0",
    "SET a 1 EXAT 4000000000; RENAME a b; RENAME a b; SET c 2; RENAMENX b c; RENAMENX b a; COPY a c; COPY a c REPLACE",
    "MSET a 1 b 2; MULTI; BLESS SET a NO-EVICT; BLESS SET b NO-EVICT; EXEC; MSETNX a 1 c 2; MSET a 3 c 4; BLESS GET a",
    "SET a 1; BLESS SET a NO-EVICT; RENAME a b; BLESS GET b; COPY b c; BLESS GET c; BITOP NOT b c; BLESS GET b",
    "HSET a f 1 g 2; HEXPIREAT a 4000000000 FIELDS 1 f; COPY a b DB 1; SELECT 1; HEXPIRETIME b FIELDS 2 f g; SELECT 0",
    "SET a ohmytext; SET b mynewtext; LCS a b IDX; BITOP XOR c a b; BITOP NOT a c; LPUSH x 1; BITOP AND a b x",
    "PFADD a 1 2 3; PFADD b 3 4; PFCOUNT a b; PFMERGE c a b; PFCOUNT c; MULTI; PFMERGE x; PFMERGE y; PFCOUNT a; EXEC",
    "RPUSH a 1 2 3 4 5; LMOVE a b LEFT RIGHT; RPOPLPUSH a b; BLMOVE a b RIGHT RIGHT 1; SET c x; LMOVE a c LEFT LEFT",
    "RPUSH a 1 2 3 4 5 6 7; BRPOPLPUSH a b 1; LMOVEM a b LEFT LEFT COUNT 2 OBO; BLMOVEM a b RIGHT RIGHT 1 COUNT 2 BULK",
    "LMOVE a b LEFT LEFT; LMOVE a b UP LEFT; BLMOVE a b LEFT LEFT 0.01; RPUSH a 1; LMOVEM a b LEFT LEFT EXACTLY 2 BULK",
    "RPUSH b 1 2 3 4; RPUSH c 5; LMPOP 3 a b c LEFT COUNT 2; BLPOP a c b 1; BRPOP a c b 1; BLMPOP 1 2 a b RIGHT",
    "BLPOP a b 0.01; BLPOP a b x; LMPOP 2 a b UP; LMPOP 2 a b; SET a 1; RPUSH b 1; BLPOP a b 1; BLPOP b a 1",
    "SADD a 1 2 3; SADD b 2 3 4; SINTER a b; SUNION a b; SDIFF a b; SINTERCARD 2 a b; SDIFFCARD 2 a b; SUNIONCARD 2 a b",
    "SADD a 1 2 3; SADD b 2 3 4; SINTERSTORE c a b; SUNIONSTORE a a b; SDIFFSTORE b b a",
    "SET c x; SMOVE a c 1; SADD a 1 2; SMOVE a c 9; SMOVE c a 1; SMOVE a b 9; SMOVE a b 1; SMOVE a b 2",
    "SADDEX a EXAT 4000000000 MEMBERS 3 1 2 3; SADD b 2; SMOVE a b 1; SMOVE a b 2; SUNIONSTORE c a b; RENAME a x",
    "SADD b 1; MULTI; SADDEX a PXAT 4000000000000 MEMBERS 2 1 2; SEXPIREAT b 4000000000 MEMBERS 1 1; SPERSIST a MEMBERS 1 1; EXEC",
    "HIMPORT PREPARE p f g; HIMPORT SET a p 1 2; MULTI; HIMPORT SET b p 3 4; HIMPORT SET a p 5 6; HIMPORT SET c p 7; EXEC; \
     HIMPORT DISCARD p; HIMPORT SET c p 1 2",
    "ZADD a 1 x 2 y 3 z 4 w; ZMOVE a b MAX; ZMOVE a b BYSCORE 2 2; ZMOVEMEMBER a c NX MEMBERS 2 x q; BZMOVE a c MIN 1; \
     BZMOVE a c MIN 0.01; SET a 1; ZMOVE b a MIN",
    "ZADD a 1 x 2 y; ZADD b 3 y 4 z; ZUNION 2 a b WITHSCORES; ZINTER 2 a b; ZDIFF 2 a b; ZINTERCARD 2 a b",
    "ZADD a 1 x 2 y; ZADD b 3 y; ZUNIONSTORE c 2 a b; ZINTERSTORE x 2 a b; ZDIFFSTORE b 2 a b; ZRANGESTORE a c 0 0",
    "ZADD b 1 x 2 y 3 z 4 w; ZMPOP 2 a b MIN; BZMPOP 1 2 a b MAX; BZPOPMIN a b 1; BZPOPMAX a b 1; BZPOPMAX a b 0.01",
    "GEOADD a 13 38 x 15 37 y; GEOSEARCHSTORE b a FROMMEMBER x BYRADIUS 500 km; GEORADIUS a 15 37 9 km STORE c",
    "GEOADD a 13 38 x 15 37 y; GEORADIUSBYMEMBER a x 900 km STOREDIST b",
    "RPUSH a 2 1 3; MSET w1 9 w2 8 w3 7; HSET h2 f x; SORT a BY w* GET # GET h*->f; SORT_RO a GET w*; SORT a BY w* STORE b",
    "XADD a 1-1 f 1; XADD b 2-1 f 2; XREAD STREAMS a c b 0 0 0; XREAD STREAMS a b $ $; XREAD STREAMS a b 0 x",
    "XADD a 1-1 f 1; XADD b 2-1 f 2; XREAD MAXCOUNT 1 STREAMS a b 0 0; XREAD BLOCK 10 STREAMS a b $ $",
    "XADD a 1-1 f 1; XADD b 2-1 f 2; XGROUP CREATE a g 0; XREADGROUP GROUP g x STREAMS a b > >; XPENDING a g",
    "XADD a 1-1 f 1; XGROUP CREATE a g 0; XGROUP CREATE b g 0 MKSTREAM; XREADGROUP GROUP g x STREAMS b a > >; XPENDING a g",
    "JSON.MSET a $ 1 b $ [2]; JSON.MGET b x a $; JSON.MSET a $ 3 c $.x 4; JSON.MGET a b c $",
    "FT.CREATE i SCHEMA f TEXT; FT.ADD i a 1 FIELDS f x; HSET b f y; FT.MGET i b c a; FT.MGET none a b; FT.DROPINDEX i",
    "CMS.INITBYDIM a 9 2; CMS.INITBYDIM b 9 2; CMS.INCRBY a x 3; CMS.MERGE b 1 a WEIGHTS 2; CMS.QUERY b x; CMS.MERGE c 1 a",
    "TDIGEST.CREATE a; TDIGEST.CREATE b; TDIGEST.ADD a 1 2; TDIGEST.ADD b 3; TDIGEST.MERGE c 2 a b; TDIGEST.MAX c",
    "TS.CREATE a; TS.CREATE b; TS.CREATE {a}s; TS.CREATERULE a {a}s AGGREGATION sum 10; TS.MADD a 1 1 b 1 2 c 1 3 a 2 1; \
     MULTI; TS.MADD b 2 1 a 11 5; TS.RANGE {a}s - +; TS.ADD a 21 1; EXEC; TS.NRANGE 2 b {a}s - + LATEST; \
     TS.NREVRANGE 2 {a}s b - +; TS.DELETERULE a b; TS.DELETERULE a {a}s",
    "TS.CREATE a; TS.CREATE b; MULTI; ts.madd a 1 1 b 1 1 b; TS.GET a; EXEC",
    "MULTI; SET a 1; INCR a; LPUSH a x; RENAME a b; INCR b; SELECT 1; SET c 1; MOVE c 0; SELECT 0; PING; DBSIZE; EXEC",
    "MSET a 1 b 2; MULTI; FLUSHDB; INCR a; MGET a b; EXEC; MSET b 1 c 2; SWAPDB 0 1; SWAPDB 0 99; FLUSHALL NOW; SWAPDB 1 0",
    "SET b 1; MULTI; SET a 1; MEMORY USAGE a; MEMORY USAGE b; MEMORY USAGE c; EXEC",
    "MSET a 1 b 2; MULTI; SWAPDB 0 1; SWAPDB 1 2; FLUSHDB; SWAPDB 2 0; EXEC",
    "XREADGROUP g c STREAMS a b 0 >; XREADGROUP GROUP g STREAMS a b 0 >; MSETEX 3 a 1 b 2 c",
    "WATCH a b; SET b 1; MULTI; SET a 1; EXEC; WATCH a c; WATCH a; MULTI; SET b 2; EXEC; WATCH a b; UNWATCH; SET a 2; MULTI; INCR b; EXEC",
    "EVAL redis.call('SET','b',1)redis.call('RENAME','b','c')return(redis.call('INCR','c')) 0",
    "EVAL redis.call('SET',KEYS[1],1)redis.call('SET','a',2)redis.call('LPUSH','a',3) 1 b; EVAL_RO return(redis.call('MGET','a','b')) 0",
    "EVAL for(i)=1,1 0; EVALSHA ffffffffffffffffffffffffffffffffffffffff 2 a b; EVALSHA_RO ffff 2 a b; FCALL f 2 a b; FCALL_RO f 2 a b",
    "MULTI; SET a 1; EVAL return(redis.call('INCR','a')+redis.call('INCR','b')) 0; GET b; EXEC",
];

/// Returns the commands that can have more than one key, according to their key specs.
fn commands_with_several_keys(client: &mut Client) -> Result<BTreeSet<String>> {
    let all = client.command("COMMAND")?;
    let has_several = |command: &Reply| {
        let fields = command.elements()?;
        let specs = format!("{:?}", fields[8]);
        let is_one = specs.matches("begin_search").count() < 2
            && (fields[8].elements()?.is_empty() || specs.contains(r#""lastkey" :0"#));
        (!is_one && !specs.contains("not_key")).then_some(fields[0].text()?.to_uppercase())
    };
    Ok(all
        .elements()
        .context("a list")?
        .into_iter()
        .filter_map(has_several)
        .collect())
}

/// Returns the type, the value and the expiry of every key.
fn contents(client: &mut Client) -> Result<String> {
    let mut text = String::new();
    for key in strings(&client.command("KEYS *")?)
        .into_iter()
        .collect::<BTreeSet<_>>()
    {
        let (value, expiry) = (
            client.call(&["DUMP", &key])?,
            client.call(&["PEXPIRETIME", &key])?,
        );
        // A stream has the times of its consumers.
        let is_stream = client.text(&["TYPE", &key])? == "stream";
        text += &format!("{key} {:?} {expiry:?}\n", (!is_stream).then_some(value));
    }
    Ok(text)
}

#[test]
#[ignore = "slow"]
fn every_command_with_several_keys_answers_like_one_server() -> Result<()> {
    let (cluster, single) = (Cluster::start(Setup::standalone(3, 0))?, Server::subject()?);
    let mut untested = commands_with_several_keys(&mut single.connect()?)?;
    ensure!(untested.len() > 50, "{untested:?}");
    for (node, protocol) in [(0, "2"), (2, "3")] {
        let mut clients = [cluster.connect_standalone(node)?, single.connect()?];
        for case in CASES {
            let lines = case.split("; ").map(|line| line.split(' ').collect::<Vec<_>>());
            let commands: Vec<_> = [vec!["HELLO", protocol], vec!["FLUSHALL"]]
                .into_iter()
                .chain(lines)
                .collect();
            let [subject, oracle] = clients.each_mut().map(|client| {
                let replies = client.pipeline(&commands)?;
                anyhow::Ok(format!("{:#?}\n{}", &replies[1..], contents(client)?))
            });
            assert_eq!(subject?, oracle?, "{case}");
            commands
                .iter()
                .for_each(|command| _ = untested.remove(command[0]));
        }
    }
    // MIGRATE moves keys between servers itself.
    assert_eq!(Vec::from_iter(untested), ["MIGRATE"]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_block_that_changes_the_connection_does_so_on_all_shards() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let other = &mut cluster.connect_standalone(1)?;
    expect(
        other,
        &[
            ("ACL SETUSER app on nopass +@all -debug ~*", "+OK"),
            ("SET c 0", "+OK"),
        ],
    )?;
    // The block runs on the entry node, on another one, or on two.
    for write in ["SET b 1", "SET a 1", "MSET b 1 a 1"] {
        let client = &mut cluster.connect_standalone(0)?;
        for (setting, check, before, after) in [
            ("SELECT 1", "EXISTS c", ":1", ":0"),
            ("HELLO 3", "HGETALL {c}h", "*0", "%0"),
            (
                "AUTH app x",
                "EVAL return(redis.acl_check_cmd('debug','sleep'))and(1)or(0) 1 c",
                ":1",
                ":0",
            ),
        ] {
            let block = [("MULTI", "+OK"), (write, "+"), (setting, "+"), ("EXEC", "*2")];
            expect(client, &[(check, before)])?;
            expect(client, &block)?;
            expect(client, &[(check, after)])?;
        }
    }
    Ok(())
}

/// Runs command lines in a MULTI block, and returns the reply of EXEC as text.
fn run_block(client: &mut Client, lines: &[&str]) -> Result<String> {
    expect(client, &[("MULTI", "+OK")])?;
    lines
        .iter()
        .try_for_each(|line| expect(client, &[(line, "+QUEUED")]))?;
    Ok(format!("{:?}", client.command("EXEC")?))
}

#[test]
#[ignore = "slow"]
fn a_script_over_shards_does_not_break_its_own_watch() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let script = "EVAL redis.call('INCR',KEYS[1]);return(redis.call('INCR','a')) 1 b";
    for node in 0..2 {
        let client = &mut cluster.connect_standalone(node)?;
        expect(client, &[("WATCH b", "+OK")])?;
        assert_eq!(run_block(client, &[script])?, format!("*1 :{}", node + 1));
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_login_that_the_entry_node_refuses_gives_a_forwarded_block_no_rights() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let (client, owner) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 0)?);
    expect(owner, &[("ACL SETUSER app on >p ~{b}app +@all -@admin", "+OK")])?;
    expect(
        &mut own_port(&cluster, 1)?,
        &[("CONFIG SET requirepass strong", "+OK")],
    )?;
    expect(client, &[("AUTH app p", "+OK")])?;
    let script = "EVAL return(redis.call(ARGV[1],ARGV[2],1)) 1 {b}app SET b";
    let reply = run_block(client, &["AUTH default guess", "AUTH nobody x", script])?;
    expect(owner, &[("EXISTS b", ":0")])?;
    assert!(reply.contains("may follow AUTH"), "{reply}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn no_command_over_shards_runs_with_the_rights_from_before_a_login() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let client = &mut cluster.connect_standalone(0)?;
    expect(client, &[("ACL SETUSER app on nopass", "+OK")])?;
    let reply = run_block(client, &["MSET a 1 b 1", "AUTH app x", "SELECT 1"])?;
    assert!(reply.contains("may follow AUTH"), "{reply}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn an_undone_block_leaves_no_client_with_two_users() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(1, 1))?;
    let client = &mut cluster.connect_standalone(1)?;
    client.text(&["CONFIG", "SET", "reserve-shares", "scripts 8mb"])?;
    expect(client, &[("ACL SETUSER app on nopass +@all ~*", "+OK")])?;
    let too_large = "EVAL return#string.rep('x',20000000) 0";
    let reply = run_block(client, &["SET b 1", "AUTH app x", too_large])?;
    assert!(reply.contains("may follow AUTH"), "{reply}");
    expect(client, &[("ACL WHOAMI", r#""default""#)])?;

    let reply = run_block(client, &["SET b 1", "DEBUG RELOAD", too_large, "AUTH app x"])?;
    assert!(reply.contains("The rest of the transaction"), "{reply}");
    assert!(client.command("GET b").is_err(), "the client is disconnected");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_forwarded_block_may_fail_to_log_in_and_may_skip_a_reply() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(2, 0))?;
    let (client, admin) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 0)?);
    expect(admin, &[("ACL SETUSER app on >old +@all ~*", "+OK")])?;
    let reply = run_block(client, &["GET b", "AUTH app wrong"])?;
    assert!(reply.contains("WRONGPASS"), "{reply}");
    expect(client, &[("ACL WHOAMI", r#""default""#)])?;
    for write in ["SET b 1", "MSET a 1 b 1"] {
        let lines =
            format!("MULTI\r\nCLIENT REPLY SKIP\r\nSELECT 1\r\n{write}\r\nEXEC\r\nINCR b\r\nINCR b\r\n");
        client.send_raw(lines.as_bytes())?;
        for expected in ["+OK", "+QUEUED", "+QUEUED", "+QUEUED", ":3"] {
            assert_eq!(next(client)?, expected);
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_pop_over_shards_stays_blocked_while_one_of_them_is_drained() -> Result<()> {
    // The key `b` is on node 0, and `a` on node 3.
    let cluster = Cluster::start(Setup::standalone(4, 0))?;
    let (waiter, pusher) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    waiter.send_raw(b"BLPOP a b 0\r\nDBSIZE\r\n")?;
    wait_for_blocked(pusher, 1)?;
    own_port(&cluster, 0)?.text(&["CLUSTER", "DRAIN", cluster.id(3)])?;
    wait_until("the node has left", || {
        Ok(cluster.cluster_info(1, "cluster_known_nodes")? == "3")
    })?;
    expect(pusher, &[("RPUSH a job", ":1")])?;
    assert_eq!(next(waiter)?, r#"*2 "a" "job""#);
    assert_eq!(next(waiter)?, ":0");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_command_behind_a_blocked_one_includes_a_shard_that_was_added_meanwhile() -> Result<()> {
    let mut cluster = Cluster::start(Setup::standalone(2, 0))?;
    let (waiter, pusher) = (
        &mut cluster.connect_standalone(1)?,
        &mut cluster.connect_standalone(1)?,
    );
    waiter.send_raw(b"BLPOP b 0\r\nDBSIZE\r\n")?;
    wait_for_blocked(pusher, 1)?;
    let (new, slot) = (cluster.add_node(&[])?, slot_of(b"a"));
    cluster.join(new)?;
    cluster.wait_for_migration(1, &cluster.migrate(1, new, slot, slot)?)?;
    expect(pusher, &[("SET a 1", "+OK"), ("RPUSH b job", ":1")])?;
    assert_eq!([next(waiter)?, next(waiter)?], [r#"*2 "b" "job""#, ":1"]);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_watch_covers_all_shards() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let (client, other) = (
        &mut cluster.connect_standalone(0)?,
        &mut cluster.connect_standalone(1)?,
    );
    for (change, result) in [
        ("GET a", "*1 :1"),
        ("SET a 1", "(nil"),
        ("MSET c 1 x 2", "(nil"),
        ("MSETNX b 1 c 2", "*1 :2"),
    ] {
        expect(client, &[("WATCH a b c", "+OK")])?;
        other.command(change)?;
        expect(
            client,
            &[("MULTI", "+OK"), ("INCR b", "+QUEUED"), ("EXEC", result)],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_script_that_meets_another_shard_is_undone_and_runs_once() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "60000"))?;
    let [client, subscriber] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(0)?];
    expect(subscriber, &[("SUBSCRIBE news", "*3")])?;
    let fill = "for i = 1, 1000 do redis.call('ZADD', '{b}z', i, i) redis.call('HSET', '{b}h', i, i) \
        redis.call('SADD', '{b}s', 'm' .. i) redis.call('RPUSH', '{b}l', i) end";
    client.call(&["EVAL", fill, "0"])?;
    let script = "local results = {redis.call('ZINCRBY', '{b}z', 1, 7), redis.call('ZPOPMIN', '{b}z')[1], \
        redis.call('HINCRBY', '{b}h', 7, 1), redis.call('SREM', '{b}s', 'm7'), redis.call('LPOP', '{b}l'), \
        redis.call('INCR', 'b'), redis.call('PUBLISH', 'news', 'once')} \
        for i = 1, 80 do redis.call('INCR', 'a') redis.call('RPUSH', 'c', i) end return results";
    assert_eq!(
        format!("{:?}", client.call(&["EVAL", script, "0"])?),
        r#"*7 "8" "1" :8 :1 "1" :1 :1"#
    );
    expect(
        client,
        &[
            ("MGET a b", r#"*2 "80" "1""#),
            ("LLEN c", ":80"),
            ("ZCARD {b}z", ":999"),
            ("LLEN {b}l", ":999"),
            ("PUBLISH news end", ":1"),
        ],
    )?;
    assert_eq!(
        [next(subscriber)?, next(subscriber)?],
        ["once", "end"].map(|text| format!(r#"*3 "message" "news" "{text}""#))
    );
    Ok(())
}

#[test]
#[ignore = "slow"]
fn scripts_in_opposite_order_and_hot_keys_make_progress() -> Result<()> {
    const ROUNDS: usize = 25;
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "60000"))?;
    let script = "redis.call('INCR', ARGV[1]) redis.call('INCR', ARGV[2]) redis.call('INCR', ARGV[3])";
    let requests = [
        vec![vec!["EVAL", script, "0", "a", "b", "c"]],
        vec![vec!["EVAL", script, "0", "c", "b", "a"]],
        vec![
            vec!["MULTI"],
            vec!["INCR", "a"],
            vec!["INCR", "b"],
            vec!["INCR", "c"],
            vec!["EXEC"],
        ],
        vec![vec!["INCR", "b"], vec!["INCR", "a"], vec!["INCR", "c"]],
    ];
    let chosen = [0, 1, 0, 1, 2, 2, 2, 2, 2, 2, 3, 3];
    std::thread::scope(|scope| {
        let (cluster, requests) = (&cluster, &requests);
        let run = move |(number, request): (usize, usize)| {
            scope.spawn(move || {
                let mut client = cluster.connect_standalone(number % 3)?;
                for _ in 0..ROUNDS {
                    let replies = client.pipeline(&requests[request])?;
                    ensure!(!replies.iter().any(Reply::is_error), "{replies:?}");
                }
                Ok(())
            })
        };
        let threads: Vec<_> = chosen.into_iter().enumerate().map(run).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic"))
    })?;
    let total = format!(r#" "{}""#, ROUNDS * chosen.len());
    expect(
        &mut cluster.connect_standalone(0)?,
        &[("MGET a b c", &format!("*3{}", total.repeat(3)))],
    )?;
    assert!(number(&mut own_port(&cluster, 2)?, "cluster", "transactions_merged")? > 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn blocked_clients_are_served_oldest_first_and_once() -> Result<()> {
    const WAITERS: usize = 60;
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let (pusher, coordinator) = (&mut cluster.connect_standalone(1)?, &mut own_port(&cluster, 0)?);
    let mut blocked = |count: usize| {
        wait_until("the clients are blocked", || {
            Ok(number(coordinator, "clients", "blocked_clients")? == count as u64)
        })
    };
    let mut waiters = Vec::new();
    for number in 0..WAITERS {
        waiters.push(cluster.connect_standalone(number % 3)?);
        waiters[number].send(&["BLPOP", "b", "c", "a", "0"])?;
        blocked(number + 1)?;
    }
    // A client that has left takes nothing.
    waiters.remove(1);
    blocked(WAITERS - 1)?;
    for key in ["a", "b", "c"].repeat(2) {
        expect(pusher, &[(&format!("RPUSH {key} x"), ":1")])?;
        assert_eq!(next(&mut waiters.remove(0))?, format!(r#"*2 "{key}" "x""#));
    }
    let elements: Vec<String> = (0..waiters.len()).map(|number| number.to_string()).collect();
    let (first, second) = elements.split_at(elements.len() / 2);
    let pushes = [
        format!("RPUSH a {}", first.join(" ")),
        format!("RPUSH c {}", second.join(" ")),
    ];
    expect(
        pusher,
        &[
            ("MULTI", "+OK"),
            (&pushes[0], "+"),
            (&pushes[1], "+"),
            ("EXEC", "*2"),
        ],
    )?;
    let popped = waiters
        .iter_mut()
        .map(|waiter| Ok(strings(&waiter.receive()?).remove(1)));
    assert_eq!(
        popped.collect::<Result<BTreeSet<_>>>()?,
        BTreeSet::from_iter(elements)
    );
    expect(pusher, &[("EXISTS a b c", ":0"), ("XADD a 1-1 f 1", "\"")])?;

    // `$` keeps the meaning that it had when the command blocked, and a move waits for its source.
    waiters[0].send(&["XREAD", "BLOCK", "0", "STREAMS", "b", "a", "$", "$"])?;
    waiters[1].send(&["BLMOVE", "{b}from", "c", "LEFT", "LEFT", "0"])?;
    blocked(2)?;
    expect(pusher, &[("XADD a 2-1 f 2", "\""), ("RPUSH {b}from x", ":1")])?;
    assert_eq!(next(&mut waiters[0])?, r#"*1 *2 "a" *1 *2 "2-1" *2 "f" "2""#);
    assert_eq!(next(&mut waiters[1])?, r#""x""#);
    expect(pusher, &[("LRANGE c 0 -1", r#"*1 "x""#)])
}

#[test]
#[ignore = "slow"]
fn limits_and_permissions_apply_on_every_shard() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "500"))?;
    let [client, admin] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(0)?];
    let endless = "redis.call('SET', 'a', 1) redis.call('SET', 'b', 1) while true do end";
    assert!(format!("{:?}", client.call(&["EVAL", endless, "0"])?).starts_with("-TRYAGAIN"));
    expect(
        admin,
        &[
            ("EXISTS a b", ":0"),
            ("CONFIG SET cluster-transaction-timeout 60000", "+OK"),
        ],
    )?;

    let full = &mut own_port(&cluster, 2)?;
    expect(full, &[("CONFIG SET maxmemory 1", "+OK")])?;
    expect(
        client,
        &[
            ("MSET b 1 a 1", "-OOM"),
            ("MULTI", "+OK"),
            ("SET b 1", "+"),
            ("SET a 1", "+"),
            ("EXEC", "-EXECABORT"),
            ("DEL a b", ":0"),
        ],
    )?;
    expect(full, &[("CONFIG SET maxmemory 0", "+OK")])?;

    expect(admin, &[("ACL SETUSER app on nopass +@all ~b ~c", "+OK")])?;
    expect(
        client,
        &["MULTI", "SET b 1", "AUTH app x", "GET a"].map(|line| (line, "+")),
    )?;
    expect(client, &[("EXEC", "-EXECABORT")])?;
    let script = "EVAL redis.call('SET','c',1)return(redis.call('SET','a',1)) 1 b";
    expect(
        client,
        &[
            ("AUTH app x", "+OK"),
            ("MSET a 1 b 2", "-NOPERM"),
            (script, "-ERR ACL failure"),
            ("MULTI", "+OK"),
            ("SORT b GET a*", "+QUEUED"),
            ("EXEC", "*1 -ERR GET option of SORT denied"),
        ],
    )?;
    client.send(&["BLPOP", "b", "{c}", "0"])?;
    assert!(next(client)?.starts_with("-NOPERM"));
    expect(admin, &[("MGET a c", r#"*2 (nil) "1""#), ("DEL c", ":1")])?;
    client.send(&["BLPOP", "b", "c", "0"])?;
    super::wait_for_blocked(admin, 1)?;
    expect(admin, &[("ACL SETUSER app resetkeys", "+OK")])?;
    assert!(next(client)?.starts_with("-NOPERM"));

    // Each element and pattern of SORT names a key.
    let (elements, pattern) = ("1 ".repeat(300), format!("{}*", "k".repeat(1 << 20)));
    admin.command(&format!("RPUSH list {elements}"))?;
    let refusal = admin.call(&["SORT", "list", "GET", &pattern])?;
    assert!(format!("{refusal:?}").starts_with("-ERR The request is too large"));
    expect(admin, &[("DEL list", ":1")])?;

    let keys: Vec<String> = (0..20_000).map(|number| format!("key{number}")).collect();
    let pairs = keys.iter().flat_map(|key| [&**key, "1"]);
    assert_eq!(
        admin.call(&["MSET"].into_iter().chain(pairs).collect::<Vec<_>>())?,
        Reply::ok()
    );
    expect(admin, &[("DBSIZE", ":20000")])
}

#[test]
#[ignore = "slow"]
fn a_source_that_expires_during_a_transaction_stays_until_its_commit() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "60000"))?;
    let [client, other] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(2)?];
    // The script keeps the transaction open while the source expires.
    let linger = "for i = 1, 2e7 do end";
    expect(client, &[("SADD {a}s 1 2", ":2"), ("PEXPIRE {a}s 50", ":1")])?;
    std::thread::scope(|scope| {
        let block = [
            vec!["MULTI"],
            vec!["SET", "b", "2"],
            vec!["SUNIONSTORE", "{a}d", "{a}s"],
            vec!["EVAL", linger, "0"],
            vec!["EXEC"],
        ];
        let exec = scope.spawn(move || client.pipeline(&block));
        wait_until("the transaction has ended", || {
            other.command("SUNIONSTORE {a}e {a}s")?;
            Ok(exec.is_finished())
        })?;
        let replies = exec.join().expect("no panic")?;
        let stored = replies[4].elements().context("EXEC has failed")?[1].clone();
        assert_eq!(other.command("SCARD {a}d")?, stored);
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn what_a_transaction_has_read_is_invalidated() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let [cacher, writer] = &mut [cluster.connect_standalone(1)?, cluster.connect_standalone(2)?];
    expect(cacher, &[("HELLO 3", "%"), ("CLIENT TRACKING ON", "+OK")])?;
    for (read, write) in [
        ("MGET a b c", "SET {} 1"),
        ("LCS c a", "MSET {} 2 x 1"),
        ("LCS b a", "RENAME x {}"),
    ] {
        let keys: Vec<&str> = read.split(' ').skip(1).collect();
        for key in keys {
            cacher.command(read)?;
            expect(writer, &[("SET x 1", "+OK"), (&write.replace("{}", key), "+OK")])?;
            assert_eq!(next(cacher)?, format!(r#">2 "invalidate" *1 "{key}""#));
        }
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_cluster_client_can_ask_for_requests_over_several_slots() -> Result<()> {
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    expect(
        &mut own_port(&cluster, 0)?,
        &[
            ("MSET a 1 b 2", "-CROSSSLOT"),
            ("CLIENT CAPA cross-slot", "+OK"),
            ("MSET a 1 b 2", "+OK"),
            ("GET a", "-MOVED"),
            ("DBSIZE", ":1"),
            ("CLUSTER KEYSLOT a", ":15495"),
            ("WATCH c", "+OK"),
            ("MULTI", "+OK"),
            ("INCR a", "+QUEUED"),
            ("INCR b", "+QUEUED"),
            ("EXEC", "*2 :2 :3"),
            ("EVAL return(redis.call('GET','a')) 0", r#""2""#),
        ],
    )
}
