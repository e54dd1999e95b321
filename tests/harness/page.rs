//! Runs the examples in a documentation page. In a code block, a line that starts with `$ ` is a shell command, and the
//! following lines are its expected output. For pages that show no output, use [`block`] instead of [`Page`].
//!
//! Must not know: which page it runs.

use std::collections::VecDeque;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::wait::wait_until;

/// A shell command and its expected output.
pub type Line = (String, String);

/// The shell commands of a page, grouped by heading. Headings without commands are omitted.
pub struct Page {
    steps: VecDeque<(String, Vec<Line>)>,
}

impl Page {
    /// Reads a page.
    pub fn new(text: &str) -> Page {
        let mut steps: VecDeque<(String, Vec<Line>)> = VecDeque::new();
        let mut in_block = false;
        for line in text.lines() {
            if line.starts_with("```") {
                in_block = !in_block;
            } else if line.starts_with('#') && !in_block {
                steps.push_back((line.trim_start_matches(['#', ' ']).to_owned(), Vec::new()));
            } else if in_block {
                let lines = &mut steps.back_mut().expect("a heading comes first").1;
                match line.strip_prefix("$ ") {
                    Some(command) => lines.push((command.to_owned(), String::new())),
                    None => {
                        let printed = &mut lines.last_mut().expect("a command comes first").1;
                        *printed += line;
                        *printed += "\n";
                    }
                }
            }
        }
        steps.retain(|(_, lines)| !lines.is_empty());
        Page { steps }
    }

    /// Returns the commands under the next heading.
    ///
    /// # Errors
    /// Fails if the next heading is not `name`.
    pub fn step(&mut self, name: &str) -> Result<Vec<Line>> {
        let (heading, lines) = self.steps.pop_front().context("the page is shorter")?;
        ensure!(
            heading == name,
            "the page has {heading:?} where this test has {name:?}"
        );
        Ok(lines)
    }

    /// Returns all remaining commands.
    pub fn into_lines(self) -> Vec<Line> {
        self.steps.into_iter().flat_map(|(_, lines)| lines).collect()
    }

    /// Checks that all commands were consumed.
    ///
    /// # Errors
    /// Fails if the page has more commands.
    pub fn end(&self) -> Result<()> {
        let next = self.steps.front().map(|(heading, _)| heading);
        ensure!(next.is_none(), "the page continues with {next:?}");
        Ok(())
    }
}

/// Returns the heading and the commands of each code block, for a page that shows no output. Comments after commands
/// are removed.
pub fn blocks(text: &str) -> Vec<(&str, Vec<&str>)> {
    let is_fence = |line: &str| line.trim_start().starts_with("```");
    let mut found = Vec::new();
    let mut heading = "";
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if line.starts_with('#') {
            heading = line.trim_start_matches(['#', ' ']);
        } else if is_fence(line) {
            let body = lines.by_ref().take_while(|line| !is_fence(line));
            let commands = body.map(|line| line.split_once(" #").map_or(line, |(command, _)| command).trim());
            found.push((heading, commands.collect()));
        }
    }
    found
}

/// Returns the commands of the first code block under `heading`.
///
/// # Errors
/// Fails unless the block has exactly `N` commands, so that a test cannot miss a new command.
pub fn block<'a, const N: usize>(text: &'a str, heading: &str) -> Result<[&'a str; N]> {
    let (_, commands) = blocks(text)
        .into_iter()
        .find(|(name, _)| *name == heading)
        .with_context(|| format!("the page has no code block under {heading:?}"))?;
    <[&str; N]>::try_from(commands.as_slice())
        .with_context(|| format!("the test expects {N} commands under {heading:?}, but found {commands:?}"))
}

/// Replaces the first `from` in a command with `to`.
///
/// # Errors
/// Fails if `from` is missing, so that a changed command cannot use a real port or name by accident.
pub fn substitute(command: &str, from: &str, to: &str) -> Result<String> {
    ensure!(command.contains(from), "{command:?} does not contain {from:?}");
    Ok(command.replacen(from, to, 1))
}

/// Runs each command in `dir`, retrying until it prints the expected output. `adapt` rewrites a command for the test
/// environment.
///
/// # Errors
/// Fails if the output never matches. The error includes the actual output.
pub fn run(lines: &[Line], dir: &Path, adapt: impl Fn(&str) -> String) -> Result<()> {
    for (line, expected) in lines {
        let command = adapt(line);
        let mut printed = String::new();
        wait_until(line, || {
            let mut shell = Command::new("sh");
            // Set `TERM=dumb` to disable colours. Otherwise redis-cli may colour its output even when it is piped.
            shell.args(["-c", &command]).current_dir(dir).env("TERM", "dumb");
            let output = shell.output()?;
            printed = String::from_utf8_lossy(&output.stdout).replace('\r', "");
            Ok(matches_expected(&printed, expected))
        })
        .with_context(|| format!("it prints {printed:?}, and the page says {expected:?}"))?;
    }
    Ok(())
}

/// Returns `true` if the output matches, ignoring leading and trailing blank lines. In `expected`, `...` is a wildcard
/// for a number or a digest. The wildcard matches only one word, so an error message cannot match by accident.
fn matches_expected(printed: &str, expected: &str) -> bool {
    let (printed, expected) = (printed.trim(), expected.trim());
    printed.lines().count() == expected.lines().count()
        && printed
            .lines()
            .zip(expected.lines())
            .all(|(line, expected_text)| match expected_text.split_once("...") {
                None => line == expected_text,
                Some((before, after)) => line
                    .strip_prefix(before)
                    .and_then(|rest| rest.strip_suffix(after))
                    .is_some_and(|word| !word.is_empty() && !word.contains(char::is_whitespace)),
            })
}
