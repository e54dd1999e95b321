//! Runs `redis-cli` to create and reconfigure clusters.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::server::tool;

/// Runs redis-cli, answers yes to its prompts, and returns its output.
///
/// # Errors
/// Fails if redis-cli fails. The error includes its output.
pub fn redis_cli(words: &[&str]) -> Result<String> {
    let (text, well) = run_redis_cli(words)?;
    ensure!(well, "redis-cli {words:?}: {text}");
    Ok(text)
}

/// Runs redis-cli and answers yes to its prompts. Returns its output and whether it succeeded.
///
/// # Errors
/// Fails if redis-cli is not installed.
pub fn run_redis_cli(words: &[&str]) -> Result<(String, bool)> {
    let mut child = Command::new(tool("redis-cli", "apt-get install redis-tools")?)
        .args(words)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    // redis-cli may have exited without prompting.
    let _asked = child.stdin.take().context("no input")?.write_all(b"yes\nyes\n");
    let output = child.wait_with_output()?;
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    Ok((text, output.status.success()))
}
