//! The demo without a terminal, for the tests of applications. Standard output has one line of JSON when the cluster
//! serves, and one for each line of standard input. docs/guide/demo.md lists the fields.
//!
//! Must not know: what the commands do.

use std::fs::File;
use std::io::{self, BufRead, IsTerminal, Write};
use std::os::fd::AsFd;

use holdfast_base_threads::blocking;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::actions::Next;
use super::{Demo, Result, client};

/// Runs until the command `quit`. The end of the input does not stop the demo, because it is often /dev/null.
pub async fn run(demo: &mut Demo) -> Result<()> {
    print(describe(demo).await).await?;
    let mut lines = read_lines()?;
    let mut input_is_open = true;
    loop {
        let line = tokio::select! {
            biased;
            // Messages have no place in the output. Reading them also detects a closed connection.
            _ = demo.next_message() => continue,
            line = lines.recv(), if input_is_open => line,
        };
        let Some(line) = line else {
            input_is_open = false;
            continue;
        };
        let mut output = Vec::new();
        let outcome = demo
            .perform(&line, &mut |text| output.push(text.to_owned()))
            .await;
        if outcome == Ok(Next::Quit) {
            return Ok(());
        }
        let mut answer = describe(demo).await;
        answer["output"] = output.join("\n").into();
        answer["error"] = outcome.err().into();
        print(answer).await?;
    }
}

async fn describe(demo: &mut Demo) -> Value {
    let mut nodes = Vec::new();
    for node in demo.nodes.all_mut() {
        nodes.push(json!({
            "name": node.name,
            "address": node.address(),
            "port": node.ports.client,
            "pid": node.pid(),
            "role": client::role(node.ports.client).await,
        }));
    }
    json!({
        "url": format!("redis://127.0.0.1:{}", demo.port),
        "port": demo.port,
        "console": format!("http://127.0.0.1:{}", demo.admin_port),
        "directory": demo.nodes.sandbox.directory().to_string_lossy(),
        "nodes": nodes,
    })
}

/// Writes on another thread, so that a signal stops the demo even if the reader has stopped reading.
async fn print(value: Value) -> Result<()> {
    let written = blocking(move || {
        // Bypass the lock of `Stdout`, which the main thread takes before it exits.
        let mut out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        out.write_all(format!("{value}\n").as_bytes())
    })
    .await;
    written
        .flatten()
        .map_err(|error| format!("Cannot write to standard output: {error}"))
}

fn read_lines() -> Result<mpsc::Receiver<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(1);
    // Reading from a terminal would suspend a demo that runs in the background.
    if !io::stdin().is_terminal() {
        holdfast_base_threads::spawn("input", move || {
            for line in io::stdin().lock().split(b'\n').map_while(io::Result::ok) {
                let _demo_may_be_stopping = sender.blocking_send(line);
            }
        })
        .map_err(|error| format!("Cannot start a thread: {error}"))?;
    }
    Ok(lines)
}
