//! Checks that a script cannot crash the server, and that SCRIPT KILL can stop a hanging script. A script that has
//! already written data cannot be killed.

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{info, number};
use holdfast_tests::client::Client;
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::{WAIT_TIMEOUT, wait_for, wait_until};

use crate::run_exclusively;

fn start(options: &Options) -> Result<Server> {
    Server::start(Role::Subject, options)
}

fn connect(server: &Server) -> Result<Client> {
    let mut client = server.connect()?;
    client.set_timeout(WAIT_TIMEOUT);
    Ok(client)
}

/// A script that returns the full names of all functions available in the Lua sandbox.
const FUNCTIONS: &str = "
    local found = {}
    for name, value in pairs(_G) do
      if type(value) == 'function' then found[#found + 1] = name end
      if type(value) == 'table' and value ~= _G and name ~= 'server' and name ~= 'KEYS' and name ~= 'ARGV' then
        for field, f in pairs(value) do
          if type(f) == 'function' then found[#found + 1] = name .. '.' .. field end
        end
      end
    end
    table.sort(found)
    return found";

/// A script that calls one function with extreme arguments. It tries each argument alone, all pairs, and some longer
/// combinations.
const EXTREMES: &str = "
    local f = _G
    for name in ARGV[1]:gmatch('[^.]+') do f = f[name] end
    math.randomseed(ARGV[2])
    local long = string.rep('a', 4000)
    local deep, cyclic = {}, {}
    local t = deep
    for i = 1, 10000 do t[1] = {} t = t[1] end
    cyclic[1] = cyclic
    local many = {}
    for i = 1, 9000 do many[i] = i % 7 end
    local hostile = setmetatable({}, {
      __len = function() return 2^31 end, __index = function(_, k) return k end, __call = function(...) return ... end,
      __newindex = function() error('no') end, __lt = function() return true end, __tostring = function() return {} end,
    })
    local values = {
      0, -1, 1, 2^31 - 1, 2^31, 2^31 + 1, -2^31, -2^31 - 1, 2^32, 2^53, -2^53, 1e300, 0/0, 1/0, -1/0, 0.5, true, false,
      '', 'x', '%', '[', '%b', '%f[a]', '(', ')', '^', '1', long, long .. '%1', string.rep('a?', 250) .. 'b', string.rep('(', 500),
      '!8i', 'c0', 'c2147483647', string.rep('{', 4000), string.rep('[', 4000), string.rep('\\145', 4000), string.rep('-', 4000),
      string.rep('(', 4000), 'return ' .. string.rep('1 or ', 2000) .. '1',
      {}, {1, 2, 3}, deep, cyclic, many, hostile, function(...) return ... end, function() error({}) end, coroutine.create(function() end),
    }
    local n = #values
    local function any() return values[math.random(n)] end
    pcall(f)
    for i = 1, n do
      pcall(f, values[i])
      for j = 1, n do pcall(f, values[i], values[j]) end
    end
    for i = 1, 200 do
      pcall(f, any(), any(), any())
      pcall(f, any(), any(), any(), any())
    end
    return 'survived'";

#[test]
#[ignore = "slow"]
fn no_function_crashes_or_hangs_the_server() -> Result<()> {
    let _alone = run_exclusively();
    let server = start(&Options::new().directive("reserve-shares", "scripts 64mb"))?;
    let mut client = connect(&server)?;
    let functions = client.call(&["EVAL", FUNCTIONS, "0"])?;
    let functions: Vec<String> = functions
        .elements()
        .context("names")?
        .into_iter()
        .filter_map(|name| Some(name.text()?.to_owned()))
        .collect();
    ensure!(functions.len() > 90, "only {functions:?}");
    for name in functions {
        let reply = client
            .call(&["EVAL", EXTREMES, "0", &name, "7"])
            .with_context(|| format!("{name}; the log ends with:\n{}", server.log()))?;
        let text = format!("{reply:?}");
        // An out-of-memory error is acceptable too. The functions that the script calls may leave so much memory
        // allocated that the script exceeds its limit.
        ensure!(
            text.contains("survived") || text.contains("not enough memory"),
            "{name}: {text}"
        );
    }
    ensure!(info(&mut client, "stats", "eventloop_cycles")? != "0");
    Ok(())
}

/// Runs a non-terminating script and kills it from another connection.
fn check_killable(server: &Server, script: &str) -> Result<()> {
    let mut runner = connect(server)?;
    // The watchdog needs one more check to notice that the previous script has freed its memory.
    wait_until("the server is free", || Ok(!runner.command("GET x")?.is_error()))?;
    runner.send(&["EVAL", script, "0"])?;
    // Wait until another client gets a BUSY error. Use a new connection, so that it is served by a thread that is not
    // running the script.
    let mut other = wait_for("others are answered BUSY", || {
        let mut other = connect(server)?;
        let reply = other.command("GET x")?;
        Ok(format!("{reply:?}").contains("BUSY").then_some(other))
    })?;
    wait_until("SCRIPT KILL finds the script", || {
        Ok(!other.command("SCRIPT KILL")?.is_error())
    })?;
    let reply = format!("{:?}", runner.receive()?);
    ensure!(reply.contains("Script killed by user"), "{script}: {reply}");
    Ok(())
}

#[test]
fn long_calls_can_be_killed() -> Result<()> {
    let _alone = run_exclusively();
    let server = start(&Options::new().directive("busy-reply-threshold", "200"))?;
    for script in [
        "return string.find(string.rep('a', 3000), string.rep('.-', 12) .. 'b')",
        "return string.match(string.rep('a', 3000), string.rep('a*', 12) .. 'b')",
        "return string.gsub(string.rep('a', 3000), string.rep('a-', 12) .. 'b', 'c')",
        "for x in string.gmatch(string.rep('a', 3000), string.rep('a-', 12) .. 'b') do end",
        "local t = {''} for i = 1, 40 do t = {t, t} end return cjson.encode(t)",
        "local s = string.rep('x', 1000000) while true do local a = s .. 'y' end",
        "while true do string.rep('', 2147483647) end",
        "while true do pcall(string.find, string.rep('a', 3000), string.rep('.-', 12) .. 'b') end",
    ] {
        check_killable(&server, script).with_context(|| script.to_owned())?;
    }
    Ok(())
}

#[test]
fn concurrent_scripts_using_undeclared_keys_after_a_write_finish() -> Result<()> {
    const CLIENTS: usize = 8;
    const ROUNDS: usize = 150;
    let server = start(&Options::new().threads(4))?;
    let mut clients = (0..CLIENTS)
        .map(|_| connect(&server))
        .collect::<Result<Vec<_>>>()?;
    let library = "#!lua name=l\nredis.register_function('enqueue', function(keys, args)
        redis.call('incr', keys[1]) if args[1] ~= '' then redis.call('incr', args[1]) end end)";
    for round in 0..ROUNDS {
        let script = format!(
            "local r = {round} redis.call('incr', KEYS[1]) if ARGV[1] ~= '' then redis.call('incr', ARGV[1]) end"
        );
        let is_function = round % 5 == 0;
        let words = match is_function {
            true => ["FCALL", "enqueue"],
            false => ["EVAL", &script],
        };
        if is_function {
            clients[0].call(&["FUNCTION", "LOAD", "REPLACE", library])?;
        }
        // Run the script once without touching undeclared keys. The server remembers this, and locks only the declared
        // keys when the script runs again.
        clients[0].call(&[words[0], words[1], "1", "first", ""])?;
        for (i, client) in clients.iter_mut().enumerate() {
            client.send(&[
                words[0],
                words[1],
                "1",
                &format!("job:{round}:{i}"),
                &format!("parent:{round}:{i}"),
            ])?;
        }
        for client in &mut clients {
            let reply = client.receive()?;
            ensure!(!reply.is_error(), "{reply:?}");
        }
    }
    let count = |client: &mut Client, pattern: &str| -> Result<usize> {
        let keys = client.call(&["KEYS", pattern])?;
        Ok(keys.elements().context("keys")?.len())
    };
    assert_eq!(count(&mut clients[0], "job:*")?, CLIENTS * ROUNDS);
    assert_eq!(count(&mut clients[0], "parent:*")?, CLIENTS * ROUNDS);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn results_and_replies_are_bounded() -> Result<()> {
    let _alone = run_exclusively();
    let options = Options::new()
        .directive("reserve-shares", "scripts 100mb")
        .directive("client-output-buffer-limit", "normal 64mb 0 0");
    let server = start(&options)?;
    let mut client = connect(&server)?;
    let endless = "local t = {string.rep('x', 1000)} for i = 1, 40 do t = {t, t} end return t";
    let reply = client.call(&["EVAL", endless, "0"])?;
    ensure!(
        format!("{reply:?}").contains("the result of the script is too large"),
        "{reply:?}"
    );
    let empty = "local t = {} for i = 1, 40 do t = {t, t} end return t";
    ensure!(client.call(&["EVAL", empty, "0"])?.is_error());
    let maps = "local t = {} for i = 1, 100000 do t[i] = i end t.x = {map = t} return {map = t}";
    ensure!(client.call(&["EVAL", maps, "0"])?.is_error());

    client.command("SETRANGE k 9999999 x")?;
    let keeps = "local t = {} for i = 1, 100 do t[i] = redis.call('getrange', 'k', i, -1) end return #t";
    let reply = client.call(&["EVAL", keeps, "0"])?;
    ensure!(format!("{reply:?}").contains("not enough memory"), "{reply:?}");
    let drops = "local n = 0 for i = 1, 100 do n = n + #redis.call('getrange', 'k', i, -1) end return n > 0";
    assert_eq!(client.call(&["EVAL", drops, "0"])?.integer(), Some(1));
    Ok(())
}

#[test]
fn every_way_to_gather_memory_is_limited() -> Result<()> {
    let _alone = run_exclusively();
    let options = Options::new()
        .directive("reserve-shares", "scripts 8mb")
        .directive("appendonly", "yes");
    let server = start(&options)?;
    let mut client = connect(&server)?;
    client.command("SETRANGE k 999999 x")?;
    client.command("SADD s 1")?;
    let setup = "local big, bigs, keys = redis.call('get', 'k'), {}, {} \
                 for i = 1, 300 do bigs[i], keys[i] = big, 'k' end";
    for script in [
        "redis.call('incr', 'n') for i = 1, 300 do bigs[i] = big .. i end",
        "redis.call('mget', unpack(keys))",
        "redis.call('srandmember', 's', -1000000)",
        "redis.call('exists', unpack(bigs))",
        "redis.acl_check_cmd('exists', unpack(bigs))",
        "redis.log(redis.LOG_DEBUG, unpack(bigs))",
        "for i = 1, 300 do redis.call('set', 'copy', big) end",
        "cjson.encode(bigs)",
        "cmsgpack.pack(bigs)",
        "struct.pack(string.rep('s', 300), unpack(bigs))",
        "big:gsub('.+', string.rep('%0', 300))",
        "return bigs",
    ] {
        let reply = client.call(&["EVAL", &format!("{setup} {script}"), "0"])?;
        let reply: String = reply.lines().concat().chars().take(300).collect();
        ensure!(reply.contains("reserve-shares scripts"), "{script}: {reply}");
        let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid()))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak_kb: u64 = peak.context("no peak")?.trim_end_matches("kB").trim().parse()?;
        ensure!(peak_kb < 250_000, "{script}: {peak_kb} kB");
    }
    let library = "#!lua name=l\nlocal d = ('x'):rep(1e6) for i = 1, 300 do \
                   redis.register_function{function_name = 'f' .. i, callback = function() end, description = d} end";
    ensure!(client.call(&["FUNCTION", "LOAD", library])?.is_error());
    Ok(())
}

#[test]
fn memory_of_a_running_script_evicts_no_keys() -> Result<()> {
    let _alone = run_exclusively();
    let server = start(&Options::new().threads(2))?;
    let (mut runner, mut client) = (connect(&server)?, connect(&server)?);
    let maxmemory = number(&mut client, "memory", "used_memory")? + (16 << 20);
    client.command(&format!(
        "CONFIG SET maxmemory {maxmemory} maxmemory-policy allkeys-lru"
    ))?;
    let holds = "local t = {} for i = 1, 320 do t[i] = string.rep('x', 100000) .. i end \
                 for i = 1, 3e6 do end redis.log(redis.LOG_WARNING, 'holding') while true do end";
    client.command("CONFIG SET busy-reply-threshold 600000")?;
    client.command("SET kept 1")?;
    runner.send(&["EVAL", holds, "0"])?;
    wait_until("the script holds its memory", || {
        Ok(server.log().contains("holding"))
    })?;
    ensure!(number(&mut client, "memory", "used_memory")? > maxmemory);
    assert_eq!(client.command("SET other 1")?, Reply::ok());
    assert_eq!(client.command("EXISTS kept")?, Reply::Integer(1));
    wait_until("the script is killed", || {
        Ok(!client.command("SCRIPT KILL")?.is_error())
    })?;
    Ok(())
}

/// The script changes `KEYS` in a way that the analysis of its source does not notice.
#[test]
fn undeclared_key_is_found_at_run_time() -> Result<()> {
    let _alone = run_exclusively();
    let server = start(&Options::new().directive("appendonly", "yes"))?;
    let mut client = connect(&server)?;
    let redirect = "local _, t = ipairs(KEYS) t[1] = ARGV[1]";
    let (slow, incr) = ("for i = 1, 3e6 do end", "redis.call('incr', KEYS[1])");
    for (key, script, expected) in [
        ("{a}n", format!("{redirect} {slow} return {incr}"), 101),
        ("{a}m", format!("{redirect} {incr} {slow} return {incr}"), 102),
        ("{b}n", format!("{incr} {redirect} {slow} return {incr}"), 101),
    ] {
        client.call(&["SET", key, "100"])?;
        let reply = client.call(&["EVAL", &script, "1", "{a}x", key])?;
        assert_eq!(reply, Reply::Integer(expected), "{script}");
        assert_eq!(client.call(&["INCRBY", key, "0"])?, reply, "{script}");
    }
    let digest = client.command("DEBUG DIGEST")?;
    assert_eq!(client.command("DEBUG LOADAOF")?, Reply::ok());
    assert_eq!(client.command("DEBUG DIGEST")?, digest);
    Ok(())
}

#[test]
fn script_writes_are_all_or_nothing() -> Result<()> {
    let _alone = run_exclusively();
    let folder = tempfile::tempdir()?;
    let options = Options::new()
        .dir(folder.path())
        .directive("appendonly", "yes")
        .directive("busy-reply-threshold", "300");
    let ends = "redis.call('set', 'a', 1) for i = 1, 3e7 do end redis.call('set', 'b', 1)";
    let never_ends = "redis.call('set', 'c', 1) while true do end redis.call('set', 'd', 1)";
    let server = start(&options)?;
    connect(&server)?.call(&["SET", "x", "1"])?;
    let mut runner = connect(&server)?;
    runner.send(&["EVAL", never_ends, "0"])?;
    wait_until("others are answered BUSY", || {
        Ok(connect(&server)?.command("GET x")?.is_error())
    })?;
    server.terminate()?;

    let server = start(&options)?;
    let mut client = connect(&server)?;
    assert_eq!(client.command("EXISTS x c d")?.integer(), Some(1));
    client.send(&["EVAL", ends, "0"])?;
    wait_until("it runs", || {
        Ok(number(&mut connect(&server)?, "stats", "total_commands_processed")? > 1)
    })?;
    server.terminate()?;

    let server = start(&options)?;
    let found = connect(&server)?.command("EXISTS a b")?.integer();
    ensure!(
        matches!(found, Some(0 | 2)),
        "half of the script is there: {found:?}"
    );
    Ok(())
}

#[test]
#[ignore = "needs redis-server"]
fn sandbox_errors_match_redis() -> Result<()> {
    let servers = [start(&Options::new())?, Server::oracle()?];
    let mut clients = servers.iter().map(connect).collect::<Result<Vec<_>>>()?;
    for expression in [
        "unpack({1,2,3}, 0, 2147483647)",
        "unpack({1,2,3}, 1, 1e7)",
        "unpack('x')",
        "unpack({1,2,3}, 'x')",
        "unpack({1,2,3}, 2)",
        "unpack({1,2,3}, -1, 1)",
        "unpack({1,2,3}, '2', '3')",
        "table.insert({}, 'x', 1)",
        "(function() local t = {1, 2} table.insert(t, 0, 'a') return cjson.encode(t) end)()",
        "(function() local t = {1, 2} table.insert(t, 1, 'a') return cjson.encode(t) end)()",
        "table.sort({3, 1, 'x'})",
        "table.sort()",
        "string.find('abc', '[a')",
        "string.find('abc', 'b', 1, 2, 3)",
        "string.find('a.c', '.', 1, true)",
        "string.find()",
        "string.gsub('abc', 'b')",
        "string.gsub('abc', '%w', {a = 'x', b = true})",
        "string.gsub('abc', '%w', {a = 'x', b = 3, c = false})",
        "string.gsub('hello world', '(%w+)', '<%1>%%')",
        "string.gsub('hello world', '%w+', function(w) return #w end, 1)",
        "string.gsub('abc', '', '-')",
        "string.gsub('abc', '', function() return '-' end)",
        "string.gsub('abc', '^a', function() return '-' end)",
        "string.gsub('aaa', '^a', '')",
        "string.gsub('abc', 'b', '%2')",
        "string.gsub('x', 'x', function() error('in it') end)",
        "string.gsub('x', 'x', function() return redis.call('nosuch') end)",
        "('x'):rep(3)",
        "('x'):rep(-1)",
        "string.rep('x')",
        "string.match('key:12:x', '^(%w+):(%d+)')",
        "string.match('  x  ', '^%s*(.-)%s*$')",
        "string.format('%5.2f|%s', 1/3, ('a'):upper())",
    ] {
        for call in [
            format!("return {{{expression}}}"),
            format!(
                "local r = {{pcall(function() local r = {{{expression}}} return unpack(r) end)}} for i = 1, #r do r[i] = tostring(r[i]) end return r"
            ),
        ] {
            let replies = clients
                .iter_mut()
                .map(|client| client.call(&["EVAL", &call, "0"]))
                .collect::<Result<Vec<Reply>>>()?;
            assert_eq!(replies[0], replies[1], "{call}");
        }
    }
    Ok(())
}

/// Checks that the watchdog logs each command that stalls a worker. The test runs two such commands: an endless script,
/// and a GET that waits for a key locked by the script.
#[test]
fn watchdog_reports_a_slow_command() -> Result<()> {
    let _alone = run_exclusively();
    let server = start(
        &Options::new()
            .threads(2)
            .directive("busy-reply-threshold", "3600000"),
    )?;
    let (mut slow, mut waiting) = (connect(&server)?, connect(&server)?);
    let before = number(&mut waiting, "stats", "eventloop_stalls")?;
    slow.send(&["EVAL", "while true do end", "1", "held"])?;
    let reported = |command: &str| {
        wait_until(command, || {
            Ok(server.log().contains(&format!("'{command}' of client")))
        })
        .with_context(|| server.log())
    };
    reported("eval")?;
    waiting.send(&["DBSIZE"])?;
    reported("dbsize")?;
    // Both workers are stalled, so a standby thread serves this connection.
    assert_eq!(connect(&server)?.command("SCRIPT KILL")?, Reply::ok());
    ensure!(slow.receive()?.is_error());
    ensure!(!waiting.receive()?.is_error());
    ensure!(number(&mut slow, "stats", "eventloop_stalls")? >= before + 2);
    Ok(())
}

#[test]
fn client_text_cannot_forge_a_log_line() -> Result<()> {
    let server = start(&Options::new())?;
    let script = "redis.log(redis.LOG_WARNING, ARGV[1])";
    connect(&server)?.call(&["EVAL", script, "0", "a\r\n1:M forged\x1b"])?;
    wait_until("the text is logged", || Ok(server.log().contains("forged")))?;
    ensure!(
        server.log().contains(r"a\r\n1:M forged\u{1b}"),
        "{}",
        server.log()
    );
    Ok(())
}

#[test]
fn a_saved_library_loads_with_a_lower_memory_limit() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let with_limit = |limit: &str| {
        start(
            &Options::new()
                .dir(dir.path())
                .directive("reserve-shares", &format!("scripts {limit}")),
        )
    };
    let code = "#!lua name=big\nlocal s = 'x' for i = 1, 22 do s = s .. s end\n\
                redis.register_function('size', function() return 1 end)";
    let server = with_limit("64mb")?;
    connect(&server)?.text(&["FUNCTION", "LOAD", code])?;
    connect(&server)?.text(&["SAVE"])?;
    drop(server);
    let server = with_limit("2mb")?;
    let mut client = connect(&server)?;
    ensure!(client.call(&["FUNCTION", "LOAD", "REPLACE", code])?.is_error());
    // The limit still applies to calls.
    client.command("CONFIG SET reserve-shares 'scripts 64mb'")?;
    ensure!(client.call(&["FCALL", "size", "0"])? == Reply::Integer(1));
    Ok(())
}

#[test]
fn a_logged_library_loads_although_a_client_would_get_a_timeout() -> Result<()> {
    let library = |steps: u64| {
        format!(
            "#!lua name=slow\nfor i = 1, {steps} do end\nredis.register_function('f', function() return 1 end)"
        )
    };
    let server = start(&Options::new())?;
    let (mut client, mut steps) = (connect(&server)?, 1 << 20);
    while !client
        .call(&["FUNCTION", "LOAD", "REPLACE", &library(steps)])?
        .is_error()
    {
        steps *= 2;
    }
    let (dir, code) = (tempfile::tempdir()?, library(steps));
    let command = format!(
        "*3\r\n$8\r\nFUNCTION\r\n$4\r\nLOAD\r\n${}\r\n{code}\r\n",
        code.len()
    );
    std::fs::write(dir.path().join("appendonly.aof"), command)?;
    let server = start(&Options::new().dir(dir.path()).directive("appendonly", "yes"))?;
    assert_eq!(connect(&server)?.call(&["FCALL", "f", "0"])?, Reply::Integer(1));
    Ok(())
}

#[test]
fn large_maps_and_many_functions_do_not_fill_the_lua_stack() -> Result<()> {
    let server = start(&Options::new())?;
    let mut client = connect(&server)?;
    for (kind, elements) in [("map", 20_000), ("set", 10_000)] {
        let script =
            format!("local t = {{}} for i = 1, 10000 do t['k' .. i] = 'v' end return {{{kind} = t}}");
        let reply = client.call(&["EVAL", &script, "0"])?;
        ensure!(
            matches!(&reply, Reply::Array(all) if all.len() == elements),
            "{kind}: {:?}",
            reply.text()
        );
    }
    for n in 0..9 {
        let code = format!(
            "#!lua name=l{n}\nfor i = 1, 1000 do redis.register_function('f{n}_' .. i, function() return 1 end) end"
        );
        // The time limit of a load can pass on a busy machine.
        wait_until("the library is loaded", || {
            Ok(!client.call(&["FUNCTION", "LOAD", &code])?.is_error())
        })?;
    }
    assert_eq!(client.call(&["FCALL", "f8_1000", "0"])?, Reply::Integer(1));
    Ok(())
}

#[test]
fn the_libraries_of_one_payload_count_together() -> Result<()> {
    let options = Options::new().directive("io-threads", "2");
    let source = start(&options)?;
    let target = start(&options.directive("reserve-shares", "scripts 8mb"))?;
    let (source, target) = (&mut connect(&source)?, &mut connect(&target)?);
    let body = "a=function()end ".repeat(5000);
    let mut errors = Vec::new();
    for n in 0..12 {
        let library = format!("#!lua name=l{n}\nredis.register_function('f{n}', function() {body} end)");
        source.text(&["FUNCTION", "LOAD", &library])?;
        let dump = source.command("FUNCTION DUMP")?;
        target.command("FUNCTION FLUSH")?;
        let reply = target.call(&[
            b"FUNCTION".as_slice(),
            b"RESTORE",
            dump.bytes().context("a payload")?,
        ])?;
        errors.push(format!("{reply:?}").contains("reserve-shares scripts"));
    }
    ensure!(matches!(errors[..], [false, .., true]), "{errors:?}");
    Ok(())
}
