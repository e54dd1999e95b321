//! Tests `holdfast demo` without a terminal, and checks that it leaves nothing behind.

mod terminal;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};
use holdfast_tests::docker::run;
use holdfast_tests::server::{Binary, Role};
use holdfast_tests::wait::wait_until;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::commands::common_clients::python_with_redis;

const FREE_PORTS: [&str; 5] = ["demo", "--port", "0", "--admin-port", "0"];

/// The TMPDIR of one demo. Every process of that demo inherits the variable.
struct Home(TempDir);

impl Home {
    fn new() -> Result<Self> {
        Ok(Self(tempfile::tempdir()?))
    }

    fn path(&self) -> &Path {
        self.0.path()
    }

    fn holdfast(&self) -> Result<Command> {
        let mut command = Command::new(Binary::find(Role::Subject)?.path());
        command.env("TMPDIR", self.path());
        Ok(command)
    }

    fn processes(&self) -> Result<usize> {
        let variable = format!("TMPDIR={}\0", self.path().display());
        let environments =
            fs::read_dir("/proc")?.filter_map(|entry| fs::read(entry.ok()?.path().join("environ")).ok());
        Ok(environments
            .filter(|environment| String::from_utf8_lossy(environment).contains(&variable))
            .count())
    }

    fn is_clean(&self) -> Result<bool> {
        Ok(self.processes()? == 0 && fs::read_dir(self.path())?.next().is_none())
    }
}

/// A demo whose standard input and output are pipes.
struct Demo {
    process: Child,
    output: BufReader<ChildStdout>,
}

impl Demo {
    fn spawn(home: &Home, options: &[&str]) -> Result<Self> {
        let mut command = home.holdfast()?;
        command.args(FREE_PORTS).args(options);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let output = BufReader::new(process.stdout.take().context("no pipe")?);
        Ok(Self { process, output })
    }

    fn read(&mut self) -> Result<Value> {
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        serde_json::from_str(&line).with_context(|| format!("the demo printed {line:?}"))
    }

    fn ask(&mut self, command: &str) -> Result<Value> {
        writeln!(self.process.stdin.as_ref().context("no pipe")?, "{command}")?;
        self.read()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.process.id().try_into()?), signal)?)
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        let _may_have_ended = self.process.kill().and_then(|()| self.process.wait());
    }
}

#[test]
#[ignore = "needs python3"]
fn redis_py_survives_a_failover_with_and_without_cluster_mode() -> Result<()> {
    let home = Home::new()?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("python/demo.py");
    run(Command::new(python_with_redis()?)
        .env("TMPDIR", home.path())
        .arg(script)
        .arg(Binary::find(Role::Subject)?.path()))?;
    ensure!(home.is_clean()?);
    Ok(())
}

#[test]
fn nothing_outlives_sigkill_even_a_paused_node() -> Result<()> {
    let home = Home::new()?;
    let mut demo = Demo::spawn(&home, &[])?;
    assert_eq!(demo.read()?["nodes"].as_array().map(Vec::len), Some(3));
    assert_eq!(demo.ask("pause node-2")?["error"], Value::Null);
    ensure!(home.processes()? >= 4);
    demo.signal(Signal::SIGKILL)?;
    wait_until("nothing is left", || home.is_clean())
}

#[test]
fn undo_waits_for_a_failover_and_sigterm_does_not_wait_for_the_reader() -> Result<()> {
    let home = Home::new()?;
    let mut demo = Demo::spawn(&home, &[])?;
    demo.read()?;
    demo.ask("setrange large 1000000 x")?;
    // A restore may lack the last tenth of a second before the flush.
    demo.ask("blpop nothing 1")?;
    wait_until("both replicas are in sync", || {
        Ok(demo.ask("status")?["output"]
            .to_string()
            .matches("  in sync  ")
            .count()
            == 2)
    })?;
    let flushed = demo.ask("flushall")?;
    let mut nodes = flushed["nodes"].as_array().into_iter().flatten();
    let primary = nodes
        .find(|node| node["role"] == "primary")
        .context("no primary")?;
    demo.ask(&format!("kill {}", primary["name"]))?;
    let undone = demo.ask("undo")?;
    ensure!(
        undone["output"].to_string().contains("Keys put back: 1."),
        "{undone}"
    );

    writeln!(demo.process.stdin.as_ref().context("no pipe")?, "get large")?;
    ensure!(!demo.output.fill_buf()?.is_empty());
    demo.signal(Signal::SIGTERM)?;
    wait_until("nothing is left", || home.is_clean())
}

#[test]
fn ctrl_c_during_the_start_leaves_nothing() -> Result<()> {
    for processes in [2, 3, 5] {
        let home = Home::new()?;
        let mut demo = Demo::spawn(&home, &[])?;
        wait_until("the start is under way", || Ok(home.processes()? >= processes))?;
        demo.signal(Signal::SIGINT)?;
        ensure!(demo.process.wait()?.success() && home.is_clean()?);
    }
    Ok(())
}

#[test]
fn mistakes_get_errors_and_the_end_of_the_input_does_not_stop_it() -> Result<()> {
    let home = Home::new()?;
    let mut demo = Demo::spawn(&home, &["--replicas", "0"])?;
    let port = demo.read()?["port"].as_u64().context("no port")?.try_into()?;
    assert_eq!(demo.ask("set k 'a b'")?["output"], "OK");
    for (command, expected) in [
        ("kill", "Name one node"),
        ("kill node-9", "no node 'node-9'"),
        ("get 'k", "quotes"),
        ("undo", "no FLUSHALL"),
    ] {
        let answer = demo.ask(command)?;
        ensure!(
            answer["error"].to_string().contains(expected),
            "{command}: {answer}"
        );
    }
    demo.process
        .stdin
        .as_ref()
        .context("no pipe")?
        .write_all(b"echo \xff\n")?;
    assert_eq!(demo.read()?["output"], r#""\xff""#);
    assert_eq!(demo.ask("kill node-1")?["nodes"][0]["pid"], Value::Null);
    ensure!(
        demo.ask("pause node-1")?["error"]
            .to_string()
            .contains("not running")
    );
    assert_eq!(demo.ask("restart node-1")?["error"], Value::Null);
    drop(demo.process.stdin.take());
    wait_until("the node serves its data", || {
        let mut client = holdfast_tests::client::Client::connect(([127, 0, 0, 1], port).into())?;
        Ok(client.text(&["GET", "k"]).is_ok_and(|value| value == "a b"))
    })?;
    demo.signal(Signal::SIGTERM)?;
    ensure!(demo.process.wait()?.success() && home.is_clean()?);
    Ok(())
}

#[test]
fn a_failed_start_says_why_and_leaves_nothing() -> Result<()> {
    let taken = TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port();
    let start = format!("exec \"$0\" {}", FREE_PORTS.join(" "));
    for (script, expected) in [
        (
            format!("exec \"$0\" demo --port {port}"),
            "Choose another port with --port",
        ),
        (format!("ulimit -n 40; {start}"), "ulimit -n"),
        (
            format!("HOLDFAST_DEFAULTS='maxmemory lots' {start}"),
            "did not start. Its log ends with",
        ),
        (format!("HOLDFAST_PASSWORD=secret {start}"), "has no password"),
        (format!("TMPDIR=$TMPDIR/missing {start}"), "Set TMPDIR"),
    ] {
        let home = Home::new()?;
        let output = Command::new("sh")
            .env("TMPDIR", home.path())
            .args(["-c", &script])
            .arg(Binary::find(Role::Subject)?.path())
            .output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(1) && error.contains(expected),
            "{script}: {error}"
        );
        ensure!(home.is_clean()?, "{script}");
    }
    Ok(())
}
