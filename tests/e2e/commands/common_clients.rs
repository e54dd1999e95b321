//! Tests Holdfast with common Redis clients: redis-cli, redis-benchmark and redis-py.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use holdfast_tests::sentinel::Deployment;
use holdfast_tests::server::{Options, Role, Server, tool};

/// The redis-py version to install. Its own test suite is known to pass against Redis.
const REDIS_PY: &str = "redis==5.2.1";

fn server() -> Result<Server> {
    Server::start(Role::Subject, &Options::new().threads(2))
}

/// Runs a program to completion and returns its output.
fn output(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("running {command:?}"))?;
    let text = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    anyhow::ensure!(
        output.status.success(),
        "{command:?} ended with {}:\n{text}",
        output.status
    );
    Ok(text)
}

fn port(server: &Server) -> String {
    server.address().port().to_string()
}

#[test]
#[ignore = "needs redis-benchmark"]
fn redis_benchmark_runs_its_tests() -> Result<()> {
    let benchmark = tool("redis-benchmark", "apt-get install redis-tools")?;
    let server = server()?;
    let names = "set,get,incr,lpush,rpop,sadd,hset,spop,zadd,zpopmin,lrange,mset";
    for (pipeline, extra) in [
        ("1", &[][..]),
        ("16", &[]),
        ("16", &["-r", "1000"]),
        ("4", &["--threads", "2", "-3"]),
    ] {
        let text = output(
            Command::new(&benchmark)
                .args([
                    "-p",
                    &port(&server),
                    "-t",
                    names,
                    "-n",
                    "2000",
                    "-q",
                    "-P",
                    pipeline,
                ])
                .args(extra),
        )?;
        anyhow::ensure!(!text.contains("rror"), "redis-benchmark -P {pipeline}:\n{text}");
        let done = text.matches("requests per second").count();
        // LRANGE accounts for five tests: four range lengths, plus the LPUSH that fills the list.
        anyhow::ensure!(done == 16, "redis-benchmark finished {done} of 16 tests:\n{text}");
    }
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_works() -> Result<()> {
    let cli = tool("redis-cli", "apt-get install redis-tools")?;
    let server = server()?;
    let run = |words: &[&str]| output(Command::new(&cli).args(["-p", &port(&server)]).args(words));
    assert_eq!(run(&["SET", "k", "hello"])?.trim(), "OK");
    assert_eq!(run(&["--no-raw", "GET", "k"])?.trim(), "\"hello\"");
    assert!(run(&["-3", "--no-raw", "HELLO"])?.contains("\"proto\" => (integer) 3"));
    assert_eq!(run(&["-n", "5", "--no-raw", "DBSIZE"])?.trim(), "(integer) 0");
    assert!(run(&["--no-raw", "LPUSH", "k", "x"])?.contains("(error) WRONGTYPE"));
    run(&["RPUSH", "list", "a", "b", "c"])?;
    assert!(run(&["--scan"])?.contains("list"));
    assert!(run(&["--bigkeys"])?.contains("Biggest   list found"));
    assert!(run(&["--memkeys"])?.contains("Sampled 2 keys"));
    assert!(run(&["--help"])?.contains("redis-cli"));
    assert!(run(&["INFO", "server"])?.contains("redis_version:"));
    Ok(())
}

#[test]
#[ignore = "needs redis-cli"]
fn redis_cli_pipes_a_file() -> Result<()> {
    const COMMANDS: usize = 20_000;
    let cli = tool("redis-cli", "apt-get install redis-tools")?;
    let server = server()?;
    let mut child = Command::new(&cli)
        .args(["-p", &port(&server), "--pipe"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = child.stdin.take().context("stdin is piped")?;
    for number in 0..COMMANDS {
        writeln!(input, "SET pipe:{number} {number}\r")?;
    }
    drop(input);
    let output = child.wait_with_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains(&format!("errors: 0, replies: {COMMANDS}")),
        "{text}"
    );
    Ok(())
}

#[test]
#[ignore = "needs python3"]
fn redis_py_works() -> Result<()> {
    let python = python_with_redis()?;
    let server = server()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/smoke.py");
    let text = output(Command::new(python).arg(script).arg(port(&server)))
        .with_context(|| format!("the server's log ends with\n{}", server.log()))?;
    assert!(text.lines().any(|line| line == "ok"), "{text}");
    Ok(())
}

/// A script that finds the primary and a replica through the sentinels, then triggers a failover. Its two client
/// objects must keep working afterwards.
const BY_SENTINEL: &str = r#"
import sys, time, redis
from redis.sentinel import Sentinel
sentinels = [tuple(address.split(":")) for address in sys.argv[1:]]
sentinel = Sentinel(sentinels, socket_timeout=5)
primary, replica = (find("mymaster", socket_timeout=5) for find in (sentinel.master_for, sentinel.slave_for))
first = sentinel.discover_master("mymaster")
assert primary.set("k", 1) and primary.wait(2, 30000) == 2
assert replica.get("k") == b"1"
redis.Redis(*sentinels[0]).execute_command("SENTINEL", "FAILOVER", "mymaster")
deadline = time.monotonic() + 120
while True:
    try:
        if sentinel.discover_master("mymaster") != first and primary.incr("k") > 1:
            break
    except (redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError):
        pass
    assert time.monotonic() < deadline, "nobody takes writes"
    time.sleep(0.05)
print("goes on with", primary.get("k").decode())
"#;

#[test]
#[ignore = "needs redis-sentinel"]
fn a_client_that_asks_sentinels_follows_the_primary() -> Result<()> {
    let deployment = Deployment::start(Role::Subject)?;
    let sentinels = deployment
        .sentinels()
        .into_iter()
        .map(|address| address.to_string());
    let text = output(
        Command::new(python_with_redis()?)
            .args(["-c", BY_SENTINEL])
            .args(sentinels),
    )?;
    anyhow::ensure!(text.contains("goes on with 2"), "{text}");
    Ok(())
}

/// Returns a Python interpreter with redis-py installed. Its virtual environment is created in the target directory on
/// first use.
pub fn python_with_redis() -> Result<PathBuf> {
    let _creating = holdfast_tests::machine_lock::acquire("venv")?;
    let venv = Path::new(env!("CARGO_TARGET_TMPDIR")).join("venv");
    let python = venv.join("bin/python");
    let has_redis = |python: &Path| {
        let test = Command::new(python)
            .args(["-c", "import redis"])
            .stderr(Stdio::null())
            .status();
        test.is_ok_and(|status| status.success())
    };
    if has_redis(&python) {
        return Ok(python);
    }
    let system = tool("python3", "apt-get install python3 python3-venv")?;
    output(Command::new(system).args(["-m", "venv"]).arg(&venv))
        .context("python3 makes no virtual environment: `apt-get install python3-venv`")?;
    output(Command::new(&python).args(["-m", "pip", "install", "--quiet", REDIS_PY])).with_context(|| {
        format!(
            "redis-py is missing: `pip install {REDIS_PY}` into {}",
            venv.display()
        )
    })?;
    if !has_redis(&python) {
        bail!("{} cannot import redis", python.display());
    }
    Ok(python)
}
