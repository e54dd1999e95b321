//! Commands with up to 100,000 arguments, sent to one server after the other: how long do other clients wait meanwhile, and
//! how much memory does the server take?
//!
//! A command that names one key many times, or many sources, must not cost arguments times size. [`lines`] has a line for each
//! command that takes many arguments; all others of COMMAND LIST get one key again and again, which most of them refuse.

mod lines;
mod measure;

use std::collections::BTreeSet;

use anyhow::{Context, Result};

use crate::server::{Role, Server};
pub use measure::{Cost, Plan};

/// The commands of a run.
#[derive(Debug, Clone)]
pub struct Selection {
    /// Also commands that wait for keys, and those that refuse many arguments.
    pub every_command: bool,
    /// How large each command is.
    pub plans: &'static [Plan],
    /// Only commands whose line contains this text.
    pub only: Option<String>,
}

/// A line, how it was filled, and what it cost.
#[derive(Debug, Clone)]
pub struct Row {
    /// The line of the command.
    pub line: String,
    /// Number of arguments, and bytes of each value.
    pub plan: Plan,
    /// The subject's costs.
    pub ours: Cost,
    /// The oracle's, if it was asked and has not refused what the subject takes, or the other way round.
    pub theirs: Option<Cost>,
}

/// Runs every command with every plan. `oracle`: redis-server runs the same, one after the other with the subject.
/// `tell` gets each row as soon as it is known.
///
/// # Errors
/// A server that does not start, or ends.
pub fn run(selection: &Selection, oracle: bool, mut tell: impl FnMut(&Row)) -> Result<Vec<Row>> {
    let mut subject = measure::start(Role::Subject)?;
    let mut redis = match oracle {
        true => Some(measure::start(Role::Oracle)?),
        false => None,
    };
    let mut rows = Vec::new();
    for line in all_lines(&subject, selection.every_command)? {
        if selection
            .only
            .as_ref()
            .is_some_and(|only| !line.contains(&**only))
        {
            continue;
        }
        for &plan in selection.plans {
            let ours = measure::run(&mut subject, Role::Subject, &line, plan)
                .with_context(|| format!("{line} with {plan:?}"))?;
            let theirs = match &mut redis {
                Some(redis) => Some(measure::run(redis, Role::Oracle, &line, plan)?)
                    .filter(|cost| cost.failed == ours.failed || ours.timed_out()),
                None => None,
            };
            let row = Row {
                line: line.clone(),
                plan,
                ours,
                theirs,
            };
            tell(&row);
            rows.push(row);
        }
    }
    Ok(rows)
}

/// The lines of [`lines::LINES`], and if `every_command`, those that wait, and one for each command of the server that has none there.
fn all_lines(server: &Server, every_command: bool) -> Result<Vec<String>> {
    if !every_command {
        return Ok(lines::LINES.iter().map(|line| (*line).to_owned()).collect());
    }
    let known = lines::LINES.iter().chain(lines::BLOCKING);
    let reply = server.connect()?.command("COMMAND LIST")?;
    let names = reply.elements().context("COMMAND LIST answers an array")?;
    let names = names.iter().filter_map(|name| name.text());
    let mut names: BTreeSet<String> = names.map(str::to_ascii_uppercase).collect();
    for line in known.clone() {
        names.remove(line.split_whitespace().next().unwrap_or_default());
    }
    for name in lines::LEFT_OUT {
        names.remove(*name);
    }
    let generic = names
        .into_iter()
        .map(|name| format!("{} [key:string]", name.replace('|', " ")));
    Ok(known.map(|line| (*line).to_owned()).chain(generic).collect())
}
