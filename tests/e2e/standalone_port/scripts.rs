//! A script over several shards behaves as on one server.

use anyhow::{Result, ensure};
use holdfast_tests::bench::cpu::cpu_ns;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::Server;
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::{expect, next, own_port};

// With three primaries, the keys `b`, `c` and `a` are on the first, second and third.

fn start() -> Result<Cluster> {
    Cluster::start(Setup::standalone(3, 0).directive("cluster-transaction-timeout", "120000"))
}

#[test]
#[ignore = "slow"]
fn time_does_not_go_back_between_scripts() -> Result<()> {
    const STAMP: &str = "local time = redis.call('TIME') local now = time[1] * 1e6 + time[2] \
        for _, key in ipairs(ARGV) do redis.call('INCR', key) end \
        local last = tonumber(redis.call('SET', 'a', string.format('%d', now), 'GET') or 0) \
        return now >= last and 1 or 0";
    let cluster = start()?;
    let [paused, third] = &mut [own_port(&cluster, 1)?, own_port(&cluster, 2)?];
    let [slow, fast] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(2)?];
    expect(paused, &[("CLIENT PAUSE 120000 WRITE", "+OK")])?;
    slow.send(&["EVAL", STAMP, "1", "b", "{a}marker", "c"])?;
    wait_until("the first script has read the time", || {
        Ok(third.text(&["INFO", "commandstats"])?.contains("cmdstat_incr"))
    })?;
    let reply = fast.call(&["EVAL", STAMP, "1", "a"])?;
    assert_eq!(reply.integer(), Some(1));
    expect(paused, &[("CLIENT UNPAUSE", "+OK")])?;
    assert_eq!(next(slow)?, ":1");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn script_kill_ends_a_script_over_shards_without_effect() -> Result<()> {
    let cluster = start()?;
    let [client, admin] = &mut [cluster.connect_standalone(0)?, cluster.connect_standalone(1)?];
    client.send(&[
        "EVAL",
        "redis.call('SET', 'a', 1) while true do end",
        "2",
        "b",
        "a",
    ])?;
    wait_until("the script is killed", || {
        Ok(admin.command("SCRIPT KILL")? == Reply::ok())
    })?;
    assert!(next(client)?.starts_with("-ERR Script killed"));
    expect(admin, &[("MGET a b", "*2 (nil) (nil)")])
}

#[test]
#[ignore = "slow"]
fn a_script_is_known_on_all_shards_after_eval() -> Result<()> {
    const SHA_OF_RETURN_1: &str = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let cluster = start()?;
    for (node, keys) in [(0, "1 b"), (1, "1 b"), (1, "2 c b"), (0, "0")] {
        let sender = &mut cluster.connect_standalone(2)?;
        expect(sender, &[("SCRIPT FLUSH", "+OK")])?;
        sender.call(&["EVAL", "return 1", "1", "a"])?;
        expect(
            &mut cluster.connect_standalone(node)?,
            &[
                (&format!("SCRIPT EXISTS {SHA_OF_RETURN_1}"), "*1 :1"),
                (&format!("EVALSHA {SHA_OF_RETURN_1} {keys}"), ":1"),
                (&format!("EVALSHA {} {keys}", "f".repeat(40)), "-NOSCRIPT"),
            ],
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn the_cost_of_moving_jobs_between_shards_is_linear() -> Result<()> {
    const FILL: &str = "for n = 1, 20000 do redis.call('ZADD', KEYS[1], n, 'job' .. n) end";
    const MOVE: &str = "for _, job in ipairs(redis.call('ZRANGE', KEYS[1], 0, ARGV[1] - 1)) do \
        redis.call('ZREM', KEYS[1], job) redis.call('RPUSH', KEYS[2], job) end";
    let cluster = start()?;
    let client = &mut cluster.connect_standalone(0)?;
    client.call(&["EVAL", FILL, "1", "a"])?;
    let owner = cluster.server(2)?.pid();
    let mut cost = |jobs| {
        let before = cpu_ns(owner)?;
        assert_eq!(
            client.call(&["EVAL", MOVE, "2", "a", "b", jobs])?,
            Reply::NullBulk
        );
        anyhow::Ok(cpu_ns(owner)? - before)
    };
    // A linear cost gives a factor of 10, and a quadratic one up to 100.
    let (few, many) = (cost("200")?, cost("2000")?);
    assert!(many < 30 * few, "{few} ns and {many} ns");
    expect(
        client,
        &[
            ("ZCARD a", ":17800"),
            ("LLEN b", ":2200"),
            ("LINDEX b -1", r#""job2200""#),
        ],
    )
}

/// `#` stands for a random element, and `%` for a number.
const ELEMENT_COMMANDS: [&[&str]; 4] = [
    &[
        "HSET # % # %",
        "HMSET # %",
        "HSETNX # %",
        "HDEL #",
        "HDEL # #",
        "HINCRBY # %",
        "HGET #",
        "HMGET # #",
        "HEXISTS #",
        "HSTRLEN #",
        "HLEN",
        "HPEXPIREAT 4000000000000 FIELDS 1 #",
        "HPEXPIRETIME FIELDS 1 #",
    ],
    &[
        "SADD # #",
        "SREM #",
        "SREM # #",
        "SISMEMBER #",
        "SMISMEMBER # #",
        "SCARD",
    ],
    &[
        "ZADD % # % #",
        "ZADD GT CH % #",
        "ZADD XX INCR % #",
        "ZADD NX % #",
        "ZINCRBY % #",
        "ZREM #",
        "ZREM # #",
        "ZSCORE #",
        "ZMSCORE # #",
        "ZRANK #",
        "ZPOPMIN",
    ],
    &["RPUSH #", "RPUSH # #", "LPUSH #", "LPOP", "LLEN"],
];

/// Returns the calls of a script, as Lua.
fn random_calls(rng: &mut SmallRng) -> String {
    let elements = *[2, 6, 40].choose(rng).expect("not empty");
    let call = |_| {
        let kind = rng.random_range(0..ELEMENT_COMMANDS.len());
        let line = match rng.random_range(0..60) {
            0 => "DEL",
            1 => "PEXPIREAT 4000000000000",
            2 => "SADD #",
            _ => ELEMENT_COMMANDS[kind].choose(rng).expect("not empty"),
        };
        let mut words = Vec::from_iter(line.split(' ').map(|word| match word {
            "#" => format!("e{}", rng.random_range(0..elements)),
            "%" => rng.random_range(0..9).to_string(),
            word => word.to_owned(),
        }));
        words.insert(1, ["{a}hash", "{b}set", "{c}sorted", "{a}list"][kind].to_owned());
        format!("r[#r + 1] = redis.pcall('{}') ", words.join("', '"))
    };
    (0..120).map(call).collect()
}

/// A call replays only the earlier changes to its own elements. That must not show.
#[test]
#[ignore = "slow"]
fn random_changes_of_elements_match_one_server() -> Result<()> {
    let (cluster, single) = (start()?, Server::subject()?);
    let mut clients = [cluster.connect_standalone(0)?, single.connect()?];
    let mut rng = SmallRng::seed_from_u64(1);
    for round in 0..30 {
        let script = format!("local r = {{}} {} return r", random_calls(&mut rng));
        let commands = [
            vec!["EVAL", &script, "2", "a", "b"],
            vec!["DEBUG", "DIGEST-VALUE", "{a}hash"],
            vec!["DEBUG", "DIGEST-VALUE", "{b}set"],
            vec!["DEBUG", "DIGEST-VALUE", "{c}sorted"],
            vec!["DEBUG", "DIGEST-VALUE", "{a}list"],
            vec![if round % 4 == 3 { "FLUSHALL" } else { "DBSIZE" }],
        ];
        let [subject, oracle] = clients.each_mut().map(|client| client.pipeline(&commands));
        let (subject, oracle) = (subject?, oracle?);
        ensure!(!oracle.iter().any(Reply::is_error), "{oracle:?}");
        assert_eq!(subject, oracle, "{script}");
    }
    Ok(())
}
