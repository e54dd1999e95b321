//! Checked writers that send their commands with redis-cli, from inside a container.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use holdfast_tests::docker::{Container, Images, poll_slowly};
use holdfast_tests::reply::Reply;
use holdfast_tests::writer::{Command, Ledger, Writer};

/// The pause between two writes is long, because each write starts several processes.
const WRITE_INTERVAL: Duration = Duration::from_millis(300);
const WRITE_TIMEOUT_SECONDS: u32 = 2;
const READ_TIMEOUT_SECONDS: u32 = 60;

pub struct ContainerWriter {
    writer: Writer,
    container: Arc<Container>,
}

impl ContainerWriter {
    /// Starts the writer. `target` is a shell command that prints the redis-cli options for each write. That command can
    /// read the number of the current write from `$n`.
    pub fn start(name: &str, network: &str, target: &str, uses_wait: bool) -> Result<Self> {
        let ledger = Ledger::new(&format!("{name}:"));
        let ledger = if uses_wait { ledger.with_wait() } else { ledger };
        let options = ["--network", network, "--env", &format!("TARGET={target}")];
        let container = Container::start(name, &options, &Images::get()?.base, &["sleep", "infinity"])?;
        let container = Arc::new(container);
        let (own, mut number) = (Arc::clone(&container), 0);
        let writer = Writer::with_interval(WRITE_INTERVAL, ledger, move |write| {
            number += 1;
            send(&own, number, WRITE_TIMEOUT_SECONDS, &write.commands)
        });
        Ok(Self { writer, container })
    }

    pub fn wait_for_progress(&self) -> Result<()> {
        self.writer.wait_for(6).context(self.container.name.clone())
    }

    /// Stops writing, and checks all keys.
    pub fn verify(self) -> Result<()> {
        let (ledger, mut found) = (self.writer.finish()?.ledger, Ok(Vec::new()));
        let waited = poll_slowly("no read returns an error", || {
            found = ledger.verify(|reads| send(&self.container, 0, READ_TIMEOUT_SECONDS, reads));
            Ok(found.is_ok())
        });
        ensure!(found.as_ref().is_ok_and(Vec::is_empty), "{found:?}");
        waited
    }
}

/// Runs commands whose replies are numbers or null. Fails on any other reply.
fn send(
    container: &Container,
    number: usize,
    timeout_seconds: u32,
    commands: &[Command],
) -> Result<Vec<Reply>> {
    let cli = format!(r#"timeout {timeout_seconds} redis-cli --csv $(eval "$TARGET")"#);
    let lines = Vec::from_iter(commands.iter().map(|words| words.join(" ")));
    // When redis-cli reads its input, it first sends COMMAND DOCS, which can use up the timeout.
    let script = match &lines[..] {
        [line] => format!("n={number}; {cli} {line}"),
        _ => format!("n={number}; echo '{}' | {cli}", lines.join("\n")),
    };
    let output = container.exec(&["bash", "-c", &script])?;
    let parse = |line: &str| match line {
        "NULL" => Some(Reply::NullBulk),
        _ => line.trim_matches('"').parse().ok().map(Reply::Integer),
    };
    let replies = output
        .lines()
        .filter(|line| !line.contains("Redirected"))
        .map(parse);
    let replies = replies.collect::<Option<Vec<_>>>();
    replies
        .filter(|replies| replies.len() == commands.len())
        .context(output)
}
