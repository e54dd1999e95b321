//! The commands of the prompt. Those that change the cluster run the tools that an operator would run, and show their
//! command lines.
//!
//! Must not know: whether there is a terminal.

use std::io::{BufRead, BufReader};
use std::time::{Duration, Instant};

use holdfast_base_net::client::ClientError;
use holdfast_base_threads::blocking;
use holdfast_resp::{RespValue, split_args};
use nix::sys::signal::Signal;
use tokio::sync::mpsc;

use super::client::{self, Info};
use super::nodes::POLL_INTERVAL;
use super::{Demo, Result};

const HELP: &str = "\
kill NODE      end a node with SIGKILL, as in a crash
pause NODE     freeze a node with SIGSTOP
resume NODE    let a paused node continue
restart NODE   start a node again; a running node first shuts down cleanly
add-shard      start more nodes, and move a share of the keys to them
undo           bring back the keys that the last FLUSHALL or FLUSHDB deleted
status         show the nodes and their roles
quit           stop the demo and delete its data; Ctrl-C does the same
Anything else is a Redis command, such as: set greeting hello";

/// Time that `undo` waits for the primaries to archive their logs.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Receives the output of a command, one or more lines at a time.
pub type Say<'a> = &'a mut dyn FnMut(&str);

/// What the demo does after a command.
#[derive(PartialEq, Eq)]
pub enum Next {
    Continue,
    Quit,
}

impl Demo {
    /// Runs one line of input.
    pub(super) async fn perform(&mut self, line: &[u8], say: Say<'_>) -> Result<Next> {
        let words = split_args(line).ok_or("The quotes do not match.")?;
        let lowercase: Vec<_> = words
            .iter()
            .map(|word| String::from_utf8_lossy(word).to_lowercase())
            .collect();
        match lowercase.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] => {}
            ["quit" | "exit"] => return Ok(Next::Quit),
            ["help" | "?", ..] => say(HELP),
            ["kill", name] => {
                self.nodes.named(name)?.kill()?;
                say(&format!("Killed {name}."));
            }
            ["pause", name] => {
                self.nodes.named(name)?.signal(Signal::SIGSTOP)?;
                say(&format!("Paused {name}. 'resume {name}' lets it continue."));
            }
            ["resume", name] => {
                self.nodes.named(name)?.signal(Signal::SIGCONT)?;
                say(&format!("Resumed {name}."));
            }
            ["restart", name] => {
                self.nodes.restart(name).await?;
                say(&format!("Started {name}."));
            }
            [verb @ ("kill" | "pause" | "resume" | "restart"), ..] => {
                return Err(format!("Name one node, as in '{verb} node-1'."));
            }
            ["add-shard"] | ["add", "shard"] => self.add_shard(say).await?,
            ["undo"] | ["undo", "flushall" | "flushdb"] => self.undo(say).await?,
            ["status"] => {
                let _is_serving = self.show_tool(&["cluster", "status"], say).await?;
            }
            _ => say(&self.run_redis_command(&words).await?.to_string()),
        }
        Ok(Next::Continue)
    }

    /// Waits for something that no command has asked for, such as a Pub/Sub message, and describes it.
    pub(super) async fn next_message(&mut self) -> String {
        let Some(connection) = &mut self.connection else {
            return std::future::pending().await;
        };
        loop {
            match connection.value().await {
                Ok(message) => return message.to_string(),
                Err(ClientError::Timeout) => {}
                Err(_) => break,
            }
        }
        self.connection = None;
        "The prompt has lost its connection. The next Redis command opens a new one.".into()
    }

    async fn run_redis_command(&mut self, words: &[Vec<u8>]) -> Result<RespValue> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => client::connect(self.port, client::COMMAND_TIMEOUT)
                .await
                .map_err(|error| format!("Cannot connect: {error}"))?,
        };
        client::queue(&mut connection, words);
        match connection.value().await {
            Ok(reply) => {
                self.connection = Some(connection);
                Ok(reply)
            }
            Err(ClientError::Timeout) => Err(format!(
                "No reply after {} s. For commands that wait longer, use 'redis-cli -p {}'.",
                client::COMMAND_TIMEOUT.as_secs(),
                self.port
            )),
            Err(error) => Err(format!(
                "No reply ({error}). The command may or may not have run."
            )),
        }
    }

    async fn add_shard(&mut self, say: Say<'_>) -> Result<()> {
        let mut addresses = Vec::new();
        for _ in 0..=self.nodes.replicas {
            let node = self.nodes.add().await?;
            say(&format!("Started {} at {}.", node.name, node.address()));
            addresses.push(node.address());
            self.balancer.add(node.ports).await;
        }
        let mut arguments = vec!["cluster", "add", "--yes"];
        arguments.extend(addresses.iter().map(String::as_str));
        self.run_tool(&arguments, say).await
    }

    async fn undo(&mut self, say: Say<'_>) -> Result<()> {
        // DBSIZE waits until every shard has a primary, and only primaries archive their logs.
        let served = async {
            client::call(
                &mut client::connect(self.port, client::COMMAND_TIMEOUT).await?,
                &["DBSIZE"],
            )
            .await
        };
        served
            .await
            .map_err(|error| format!("The cluster does not serve: {error}"))?;
        self.wait_for_archive().await?;
        let backups = self.nodes.backups().display().to_string();
        let find = ["backup", "find", &backups, "--json"];
        say(&command_line(&find));
        let mut command = self.nodes.sandbox.holdfast();
        command.args(find);
        let output = blocking(move || command.output()).await;
        let output = output.flatten().map_err(cannot_run)?;
        let found: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        // The tool's notes name the gaps of the archive, in which a later flush may be.
        String::from_utf8_lossy(&output.stderr)
            .lines()
            .for_each(&mut *say);
        let until = found["until"]
            .as_str()
            .ok_or("Found no FLUSHALL or FLUSHDB to undo.")?;
        if let Ok(time) = until.parse::<jiff::Timestamp>() {
            let seconds = jiff::Timestamp::now().duration_since(time).as_secs();
            say(&format!("The last flush in the archive was {seconds} s ago."));
        }
        self.run_tool(&["restore", &backups, "--until", until, "--match", "*"], say)
            .await?;
        say(
            "Writes from the last 0.1 s before the flush can stay missing. Search indexes must be created again.",
        );
        Ok(())
    }

    /// Waits until the nodes that answer have archived everything that happened before this call.
    async fn wait_for_archive(&self) -> Result<()> {
        let (start, now) = (Instant::now(), jiff::Timestamp::now().as_second());
        let is_behind = |info: Info| {
            let archived_until = info.field("backup_log_last_time").parse().unwrap_or(0);
            info.field("backup_log_status") != "standby" && archived_until <= now
        };
        for node in self.nodes.all() {
            while Info::read(node.ports.client, "persistence")
                .await
                .is_ok_and(is_behind)
            {
                if start.elapsed() > ARCHIVE_TIMEOUT {
                    return Err(format!("{} has not archived its log. See 'status'.", node.name));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn run_tool(&self, arguments: &[&str], say: Say<'_>) -> Result<()> {
        match self.show_tool(arguments, say).await? {
            true => Ok(()),
            false => Err("The command has failed.".into()),
        }
    }

    /// Runs a tool against a node that answers, and passes its output on as it appears. Returns `true` for exit code 0.
    async fn show_tool(&self, arguments: &[&str], say: Say<'_>) -> Result<bool> {
        let port = self.balancer.answering_node().await?.client.to_string();
        let arguments = [arguments, &["--port", &port]].concat();
        say(&command_line(&arguments));
        let (reader, writer) = std::io::pipe().map_err(cannot_run)?;
        let mut tool = self
            .nodes
            .sandbox
            .holdfast()
            .args(&arguments)
            .stdout(writer.try_clone().map_err(cannot_run)?)
            .stderr(writer)
            .spawn()
            .map_err(cannot_run)?;
        let (sender, mut lines) = mpsc::channel(1);
        let status = blocking(move || {
            for line in BufReader::new(reader).lines() {
                let _demo_may_be_stopping = sender.blocking_send(line?);
            }
            tool.wait()
        });
        let (status, ()) = tokio::join!(status, async {
            while let Some(line) = lines.recv().await {
                say(&line);
            }
        });
        Ok(status.flatten().map_err(cannot_run)?.success())
    }
}

/// Returns a tool's command line as a user would type it.
fn command_line(arguments: &[&str]) -> String {
    format!("$ holdfast {}", arguments.join(" ").replace(" *", " '*'"))
}

fn cannot_run(error: std::io::Error) -> String {
    format!("Cannot run the tool: {error}")
}
