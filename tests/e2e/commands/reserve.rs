//! Sends requests that need more memory than a container has (ADR 0085). Each gets a reply or an error that names a
//! limit, and no key goes.

use anyhow::{Result, ensure};
use holdfast_tests::ask::number;
use holdfast_tests::client::Client;
use holdfast_tests::large_commands::{Contained, Layout, Plan};
use holdfast_tests::reply::{Reply, encode_command};
use holdfast_tests::wait::wait_until;

/// Checks that a request is refused with an error that contains `limit`, and that the data and the servers are intact.
fn assert_refused<A: AsRef<[u8]>>(servers: &Contained, words: &[A], limit: &str) -> Result<()> {
    let reply = format!("{:.300}", format!("{:?}", servers.connect()?.call(words)));
    ensure!(
        reply.contains(limit),
        "{}: {reply}",
        words[0].as_ref().escape_ascii()
    );
    servers.assert_unharmed()
}

fn words(first: &str, repeated: &str, times: usize) -> Vec<String> {
    let repeated = (0..times).map(|n| repeated.replace('#', &n.to_string()));
    let line = format!("{first} {}", Vec::from_iter(repeated).join(" "));
    line.split_whitespace().map(str::to_owned).collect()
}

fn run(client: &mut Client, words: &[String]) -> Result<()> {
    let reply = client.call(words)?;
    ensure!(!reply.is_error(), "{reply:?}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn requests_that_exceed_a_container_are_refused() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let mut client = servers.connect()?;
    run(&mut client, &words("SETRANGE a 999999 x", "", 0))?;
    run(&mut client, &words("RPUSH same", "a", 1000))?;
    run(
        &mut client,
        &words("HSET h", &format!("f# {}", "x".repeat(1000)), 100),
    )?;
    for request in [
        words("MGET", "a", 1000),
        words("SORT same BY nosort", "GET *", 10),
        words("HRANDFIELD h -300000 WITHVALUES", "", 0),
        [
            words("SORT same BY nosort", "GET *", 10),
            words("STORE sorted", "", 0),
        ]
        .concat(),
        words("COMMAND DOCS", "set", 500_000),
        words("EXISTS", "a", 1_800_000),
        words("WATCH", "#", 700_000),
        words("SUBSCRIBE", "#", 700_000),
        words("BLPOP", "#", 700_000),
        words("SETRANGE a 500000000 x", "", 0),
        words("SETBIT b 4000000000 1", "", 0),
    ] {
        assert_refused(&servers, &request, "beside maxmemory")?;
    }
    let copies = "for i = 1, 1e6 do redis.call('SETRANGE', i, 0, string.rep('x', 1e5)) end";
    assert_refused(&servers, &["EVAL", copies, "0"], "memory")?;

    // Each queued command gets a copy of the fieldset.
    run(
        &mut client,
        &words("HIMPORT PREPARE set", &format!("#{}", "f".repeat(1 << 20)), 8),
    )?;
    let mut queue = vec![words("MULTI", "", 0)];
    queue.extend((0..100).map(|n| words(&format!("HIMPORT SET k{n} set"), "v", 8)));
    let _refused_or_closed = client.pipeline(&queue);
    drop(client);

    let mut subscribers = (0..100).map(|_| servers.connect()).collect::<Result<Vec<_>>>()?;
    for subscriber in &mut subscribers {
        subscriber.command("SUBSCRIBE c")?;
    }
    servers.connect()?.call(&["PUBLISH", "c", &"x".repeat(4 << 20)])?;
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn search_stays_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let mut client = servers.connect()?;
    run(
        &mut client,
        &words("FT.CREATE i ON JSON PREFIX 1 doc SCHEMA $.n NUMERIC", "", 0),
    )?;
    for n in 0..20 {
        run(
            &mut client,
            &words(
                &format!("JSON.SET doc{n} $"),
                &format!("{{\"t\":\"{}\"}}", "x".repeat(1 << 20)),
                1,
            ),
        )?;
    }
    assert_refused(
        &servers,
        &words("FT.SEARCH i * LIMIT 0 20 RETURN 90", "$.t AS t#", 30),
        "reserve-shares",
    )?;

    // These indexes are data, so they may evict. They must not end the process.
    run(
        &mut client,
        &words(
            "FT.CREATE wide ON JSON PREFIX 1 wide SCHEMA",
            "$.t AS t# TEXT",
            100,
        ),
    )?;
    let text = Vec::from_iter((0..100).map(|word| format!("w#x{word}"))).join(",");
    run(
        &mut client,
        &words("JSON.MSET", &format!("wide# $ {{\"t\":\"{text}\"}}"), 800),
    )?;
    wait_until("every key that is left has been indexed", || {
        let keys = client.command("EVAL \"return #redis.call('KEYS', 'wide*')\" 0")?;
        let found = client.command("FT.SEARCH wide * LIMIT 0 0")?;
        Ok(
            keys.integer() > Some(0)
                && found.lines().last().map(|line| line.trim()) == Some(&keys.lines()[0]),
        )
    })?;
    servers.assert_alive()
}

#[test]
#[ignore = "needs root"]
fn requests_over_shards_stay_within_their_containers() -> Result<()> {
    let servers = Contained::start(Layout::Shards)?;
    let mut client = servers.connect()?;
    for key in ["a", "b"] {
        run(&mut client, &words(&format!("SETRANGE {key} 999999 x"), "", 0))?;
    }
    assert_refused(&servers, &words("MGET a", "b", 300), "too large")?;
    let mut read = words(
        &format!("XREAD COUNT {} STREAMS", "0".repeat(150_000)),
        "s#",
        10_000,
    );
    read.extend(words("", "0", 10_000));
    assert_refused(&servers, &read, "too large")?;

    let script = "redis.call('GET', 'a') local t = {} for i = 1, 14 do t[i] = string.rep(i, 1e6) end return redis.call('STRLEN', 'b')";
    let mut clients = Vec::new();
    for _ in 0..30 {
        clients.push(servers.connect()?);
        clients
            .last_mut()
            .expect("just added")
            .send(&["EVAL", script, "2", "a", "b"])?;
    }
    clients
        .iter_mut()
        .try_for_each(|client| client.receive().map(drop))?;
    servers.assert_unharmed()
}

#[test]
#[ignore = "slow; needs root"]
fn large_commands_on_values_from_disk_stay_within_a_container() -> Result<()> {
    let plan = Plan {
        repetitions: 2_000,
        value_bytes: 200_000,
    };
    let mut servers = Contained::start(Layout::Tier)?;
    let faults = servers.run_templates(&[plan], "key:string")?.1;
    ensure!(faults.is_empty(), "{faults:#?}");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn long_names_and_scripts_with_a_swap_stay_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let (client, name) = (&mut servers.connect()?, "n".repeat(1 << 20));
    run(client, &words("CONFIG SET appendonly yes", "", 0))?;
    run(client, &words("XGROUP CREATE s g 0 MKSTREAM", "", 0))?;
    client.pipeline(&vec![words("XADD s * f v", "", 0); 1000])?;
    run(
        client,
        &words(&format!("XREADGROUP GROUP g {name} STREAMS s >"), "", 0),
    )?;
    run(client, &words(&format!("SADD {name}"), "#", 300_000))?;
    run(client, &words(&format!("SPOP {name} 290000"), "", 0))?;
    servers.assert_unharmed()?;
    run(client, &words("CONFIG SET appendonly no", "", 0))?;
    let script = "redis.call('SWAPDB', 3, 4) local s = string.rep('x', 5e4) for i = 1, 1e4 do redis.call('SET', i, s) end";
    ensure!(client.call(&["EVAL", script, "0"])?.is_error());
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn a_transaction_with_a_swap_stays_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let mut queue = vec![
        words("MULTI", "", 0),
        words("SWAPDB 3 4", "", 0),
        words("SETRANGE a 50000 x", "", 0),
    ];
    queue.extend((0..10_000).map(|n| words(&format!("BITOP NOT k{n} a"), "", 0)));
    let client = &mut servers.connect()?;
    client.pipeline(&queue)?;
    ensure!(client.command("EXEC")?.is_error_among(&["EXECABORT"]));
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn many_large_requests_that_have_not_run_stay_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    run(
        &mut servers.connect()?,
        &words("CLIENT PAUSE 600000 WRITE", "", 0),
    )?;
    let incomplete = format!("*2000000\r\n{}", "$0\r\n\r\n".repeat(500_000));
    let waiting = format!(
        "*3\r\n$6\r\nLPUSHX\r\n$1\r\nl\r\n$5000000\r\n{}\r\n",
        "x".repeat(5_000_000)
    );
    let name = format!(
        "*3\r\n$6\r\nCLIENT\r\n$7\r\nSETNAME\r\n$60000\r\n{}\r\n",
        "x".repeat(60_000)
    );
    for (request, count) in [(name, 800), (incomplete, 15), (waiting, 70)] {
        let admin = &mut servers.connect()?;
        let evicted = number(admin, "stats", "evicted_clients")?;
        let mut clients = (0..count)
            .map(|_| servers.connect())
            .collect::<Result<Vec<_>>>()?;
        for client in &mut clients {
            let _may_be_disconnected = client.send_raw(request.as_bytes());
        }
        wait_until("the clients exceed their share", || {
            Ok(number(admin, "stats", "evicted_clients")? > evicted)
        })?;
    }
    run(&mut servers.connect()?, &words("CLIENT UNPAUSE", "", 0))?;
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn many_keys_over_shards_are_refused() -> Result<()> {
    let servers = Contained::start(Layout::Shards)?;
    for command in ["EXISTS", "SUNION", "MGET"] {
        assert_refused(&servers, &words(command, "#", 700_000), "beside maxmemory")?;
    }
    Ok(())
}

/// The number of threads, and of clients that send a request at the same time.
const CROWD: usize = 32;

/// Starts servers that are nearly full. The keys `0`, `1` and so on have 1 MB each.
fn crowded(layout: Layout) -> Result<Contained> {
    let servers = Contained::start_for(layout, CROWD)?;
    let (client, value) = (&mut servers.connect()?, "x".repeat(1_000_000));
    for key in 0..if layout == Layout::Shards { 160 } else { 90 } {
        run(client, &["SET".into(), key.to_string(), value.clone()])?;
    }
    Ok(servers)
}

fn eval(script: &str, keys: &str) -> Vec<String> {
    [vec!["EVAL".into(), script.into()], words(keys, "", 0)].concat()
}

#[test]
#[ignore = "needs root"]
fn replies_that_fit_one_at_a_time_stay_within_a_container_together() -> Result<()> {
    let servers = crowded(Layout::Single)?;
    for _ in 0..10 {
        servers.call_at_once(|key| words("MGET", &key.to_string(), 30))?;
        servers.assert_unharmed()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn scripts_that_fit_one_at_a_time_stay_within_a_container_together() -> Result<()> {
    let script = "local s = string.rep('x', 2000000) local t = {s .. 1, s .. 2, s .. 3} for i = 1, 3 do redis.sha1hex(s) end";
    let request = |key| eval(script, &format!("1 {key}"));
    let servers = crowded(Layout::Single)?;
    run(&mut servers.connect()?, &request(0))?;
    for _ in 0..3 {
        servers.call_at_once(request)?;
        servers.assert_unharmed()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn requests_over_shards_that_fit_one_at_a_time_stay_within_a_container_together() -> Result<()> {
    let servers = crowded(Layout::Shards)?;
    run(&mut servers.connect()?, &words("SETRANGE {b} 1000000 x", "", 0))?;
    let request = |client| words(&format!("MGET {{a}}{client}"), "{b}", 5);
    run(&mut servers.connect()?, &request(0))?;
    for _ in 0..3 {
        servers.call_at_once(request)?;
        servers.assert_unharmed()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_thread_keeps_no_buffers_of_large_scripts() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let client = &mut servers.connect()?;
    run(client, &words("SETRANGE large 4000000 x", "", 0))?;
    client.call(&eval("return 1", "0"))?;
    let before = number(client, "memory", "used_memory")?;
    for script in [
        "redis.call('GET', 'large') return redis.call('PING')",
        "local s = string.rep('x', 1000000) return #(s .. s .. s .. s .. s)",
        "local s, t = string.rep('x', 1000000), {} for i = 1, 100 do t[i] = s end return t",
    ] {
        client.call(&eval(script, "0"))?;
        let after = number(client, "memory", "used_memory")?;
        ensure!(after < before + 1_500_000, "{before} to {after} bytes: {script}");
    }
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn a_full_reserve_refuses_large_reads_and_loses_no_pop() -> Result<()> {
    let servers = crowded(Layout::Single)?;
    let client = &mut servers.connect()?;
    let member = format!("#{}", "x".repeat(1000));
    run(client, &words("SADD set", &member, 2500))?;
    run(client, &words("ZADD zset", &format!("# {member}"), 2500))?;
    // Without a limit on the data, it can take the reserve.
    run(client, &words("CONFIG SET maxmemory 0", "", 0))?;
    let mut keys = 0..10_000;
    let mut fill_until_refused = |client: &mut Client, read: &str| {
        while !client.command(read)?.is_error() {
            ensure!(!keys.is_empty(), "{read} is never refused");
            for key in keys.by_ref().take(20) {
                run(
                    client,
                    &words(&format!("SET {{filler}}{key}"), &"x".repeat(100_000), 1),
                )?;
            }
        }
        Ok(())
    };
    for (pop, count) in [
        ("SPOP set 2400", "SCARD set"),
        ("ZPOPMIN zset 2400", "ZCARD zset"),
    ] {
        fill_until_refused(client, "MGET 0 0")?;
        let (before, reply) = (client.command(count)?, client.command(pop)?);
        ensure!(
            !reply.is_error() || client.command(count)? == before,
            "{pop}: {reply:?}"
        );
    }
    fill_until_refused(client, "GET 0")?;
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn compiled_code_stays_within_a_container() -> Result<()> {
    let servers = crowded(Layout::Single)?;
    let source = |count| format!("local function f() {} end ", "a=function()end ".repeat(count));
    assert_refused(
        &servers,
        &eval(&source(250_000).repeat(3), "0"),
        "beside maxmemory",
    )?;
    let library = format!(
        "#!lua name=large\n{} redis.register_function('f', f)",
        source(20_000)
    );
    assert_refused(
        &servers,
        &["FUNCTION", "LOAD", &library],
        "reserve-shares scripts",
    )?;
    let client = &mut servers.connect()?;
    for refused in [
        eval(&source(250_000), "0"),
        vec!["FUNCTION".into(), "LOAD".into(), library],
    ] {
        for command in [words("MULTI", "", 0), words("SET half done", "", 0), refused] {
            run(client, &command)?;
        }
        ensure!(
            client.command("EXEC")?.is_error() && client.command("GET half")?.is_null(),
            "the transaction is half done"
        );
    }
    servers.call_at_once(|client| eval(&source(60_000 + client), "0"))?;
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn a_command_leaves_no_memory_on_each_thread() -> Result<()> {
    let servers = Contained::start_for(Layout::Single, CROWD)?;
    let mut clients = (0..CROWD)
        .map(|_| servers.connect())
        .collect::<Result<Vec<_>>>()?;
    let mut used_after = |names: &str| {
        for (client, name) in (0..CROWD).flat_map(|client| names.split(' ').map(move |name| (client, name))) {
            run(&mut clients[client], &words(name, "key", 1))?;
        }
        number(&mut clients[0], "memory", "used_memory")
    };
    let before = used_after("GET")?;
    let after =
        used_after("TTL PTTL TYPE DEL EXISTS STRLEN LLEN HLEN XLEN SCARD ZCARD HKEYS HVALS LPOP RPOP SPOP")?;
    ensure!(after < before + 4_000_000, "{before} to {after} bytes");
    Ok(())
}

#[test]
#[ignore = "needs root"]
fn hundreds_of_clients_do_not_outrun_their_eviction() -> Result<()> {
    let servers = crowded(Layout::Shards)?;
    let mut bytes = Vec::new();
    encode_command(&words("MGET", "#", 16_000), &mut bytes);
    let mut clients = (0..800).map(|_| servers.connect()).collect::<Result<Vec<_>>>()?;
    for client in &mut clients {
        let _may_be_disconnected = client.send_raw(&bytes);
    }
    for client in &mut clients {
        let _may_be_disconnected = client.receive();
    }
    servers.assert_unharmed()
}

/// Opens connections that each send a `request` and have to wait. `request` gets the number of the connection.
fn waiting_clients(servers: &Contained, request: impl Fn(usize) -> String) -> Result<Vec<Client>> {
    let mut clients = (0..100).map(|_| servers.connect()).collect::<Result<Vec<_>>>()?;
    for (number, client) in clients.iter_mut().enumerate() {
        client.send_raw(format!("{}\r\n", request(number)).as_bytes())?;
    }
    let admin = &mut servers.connect()?;
    wait_until("all clients wait", || {
        Ok(admin.text(&["CLIENT", "LIST"])?.matches(" flags=b ").count() == clients.len())
    })?;
    Ok(clients)
}

#[test]
#[ignore = "needs root"]
fn replies_to_commands_that_have_waited_stay_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Single)?;
    let admin = &mut servers.connect()?;
    run(admin, &words("SETRANGE large 8000000 x", "", 0))?;
    run(admin, &words("CLIENT PAUSE 600000 WRITE", "", 0))?;
    let clients = waiting_clients(&servers, |_| "GETEX large".into())?;
    run(admin, &words("CLIENT UNPAUSE", "", 0))?;
    for mut client in clients {
        let _may_be_disconnected = client.receive();
    }
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn copies_for_the_blocked_readers_of_a_stream_stay_within_a_container() -> Result<()> {
    for read in [
        "XREADGROUP GROUP # c BLOCK 0 STREAMS s >".to_owned(),
        format!("XREAD BLOCK 0 STREAMS{}{}", " s".repeat(100), " $".repeat(100)),
    ] {
        let servers = Contained::start(Layout::Single)?;
        let admin = &mut servers.connect()?;
        for key in 0..75 {
            run(admin, &["SET".into(), key.to_string(), "x".repeat(1_000_000)])?;
        }
        for group in 0..100 {
            run(
                admin,
                &words(&format!("XGROUP CREATE s {group} $ MKSTREAM"), "", 0),
            )?;
        }
        let clients = waiting_clients(&servers, |number| read.replace('#', &number.to_string()))?;
        run(admin, &words("XADD s * f", &"x".repeat(8_000_000), 1))?;
        // The writer is as large as the readers, so it may be evicted with them.
        let admin = &mut servers.connect()?;
        for (group, mut client) in clients.into_iter().enumerate() {
            if client.receive().is_ok_and(|reply| reply.is_error()) {
                let pending = admin.command(&format!("XPENDING s {group} - + 1"))?;
                ensure!(pending == Reply::Array(Vec::new()), "{pending:?}");
            }
        }
        servers.assert_unharmed()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs root, and an optimized server, which can fill the container while the script runs"]
fn manual_results_of_time_series_over_shards_stay_within_a_container() -> Result<()> {
    let servers = Contained::start(Layout::Shards)?;
    let admin = &mut servers.connect()?;
    for number in 0..40 {
        let create = format!("TS.CREATE {{b}}{number} LABELS kind all text");
        run(admin, &words(&create, &"x".repeat(50_000), 1))?;
    }
    let query = "TS.MRANGE - + WITHLABELS FILTER kind=all";
    run(admin, &words(query, "", 0))?;
    let mut clients = (0..300).map(|_| servers.connect()).collect::<Result<Vec<_>>>()?;
    // A slow script on the second node makes the results of the first wait.
    run(admin, &words("CONFIG SET busy-reply-threshold 600000", "", 0))?;
    let slow = "local from = os.clock() while os.clock() - from < 8 do end";
    admin.send_raw(format!("EVAL \"{slow}\" 1 a\r\n").as_bytes())?;
    for client in &mut clients {
        client.send_raw(format!("{query}\r\n").as_bytes())?;
    }
    for mut client in clients {
        let _may_be_disconnected = client.receive();
    }
    servers.assert_unharmed()
}

#[test]
#[ignore = "needs root"]
fn a_blocked_consumer_gets_a_long_stream_in_parts() -> Result<()> {
    const READ: &str = "XREADGROUP GROUP g c BLOCK 0 STREAMS s >";
    let servers = Contained::start(Layout::Single)?;
    let (admin, consumer) = (&mut servers.connect()?, &mut servers.connect()?);
    let add = words("XADD s * f", &"x".repeat(1_000_000), 1);
    (0..90).try_for_each(|_| run(admin, &add))?;
    run(admin, &words("XGROUP CREATE s g $", "", 0))?;
    consumer.send_raw(format!("{READ}\r\n").as_bytes())?;
    wait_until("the consumer is blocked", || {
        Ok(number(admin, "clients", "blocked_clients")? == 1)
    })?;
    run(admin, &words("XGROUP SETID s g 0", "", 0))?;
    run(admin, &add)?;
    ensure!(!consumer.receive()?.is_error());
    let pending = "EVAL \"return redis.call('XPENDING', 's', 'g')[1]\" 1 s";
    while admin.command(pending)?.integer() < Some(91) {
        run(consumer, &words(READ, "", 0))?;
    }
    servers.assert_unharmed()
}
