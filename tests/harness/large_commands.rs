//! Sends commands with up to 100,000 arguments to each server in turn. Measures how long other clients wait and how
//! much memory the server uses.
//!
//! A command may name the same key many times, or read many different keys. Its cost must still stay below O(number of
//! arguments * size of a value).
//!
//! [`lines`] has a template for each command that takes a variable number of arguments. Every other command in COMMAND
//! LIST gets the same key for all its arguments. Most of those commands reply with an error. [`products`] has
//! templates for search, JSON, vector sets, arrays, filters and sketches.

mod contained;
pub(crate) mod lines;
mod measure;
mod products;

use std::collections::BTreeSet;

use anyhow::{Context, Result};

use crate::server::{Role, Server};
pub use contained::{Contained, Layout};
pub use measure::{Cost, Plan};
pub use products::PRODUCTS_MAXMEMORY_MB;

/// The commands of a run.
#[derive(Debug, Clone)]
pub struct Selection {
    /// Also run the blocking commands, and the commands that do not accept long argument lists.
    pub every_command: bool,
    /// How large each command is.
    pub plans: &'static [Plan],
    /// If set, only the command templates that contain this text are run.
    pub only: Option<String>,
}

/// A command template, its size and its measured cost.
#[derive(Debug, Clone)]
pub struct Row {
    /// The command template.
    pub line: String,
    /// The size of the command: its number of arguments, and the length of each value in bytes.
    pub plan: Plan,
    /// The command's cost on the server under test.
    pub ours: Cost,
    /// The command's cost on redis-server. `None` if redis-server was not run, or if one server accepted the command
    /// and the other rejected it.
    pub theirs: Option<Cost>,
}

/// Runs every selected command at every selected size. If `oracle` is set, each command also runs on redis-server
/// afterwards. Calls `on_row` with each row as soon as it is measured.
///
/// # Errors
/// Fails if a server does not start or exits.
pub fn run(selection: &Selection, oracle: bool, mut on_row: impl FnMut(&Row)) -> Result<Vec<Row>> {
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
            on_row(&row);
            rows.push(row);
        }
    }
    Ok(rows)
}

/// Runs the templates of [`products`] that contain `only`, with each of `plans`. The server evicts keys above
/// [`PRODUCTS_MAXMEMORY_MB`], and gives a query `search_timeout_ms`.
///
/// # Errors
/// Fails if the server does not start or exits.
pub fn run_products(plans: &[Plan], only: &str, search_timeout_ms: u64) -> Result<Vec<Row>> {
    let mut server = measure::start(Role::Subject)?;
    let mut rows = Vec::new();
    for line in products::LINES.iter().filter(|line| line.contains(only)) {
        for &plan in plans {
            // A timeout replaces the server, so configure it each time. Without a purge, a command could reuse the pages
            // of an earlier one, which would hide its own peak.
            let mut client = server.connect()?;
            client.command("FLUSHALL SYNC")?;
            client.command("MEMORY PURGE")?;
            let settings = format!(
                "CONFIG SET maxmemory {PRODUCTS_MAXMEMORY_MB}mb maxmemory-policy allkeys-lru search-default-dialect 2 \
                 search-timeout {search_timeout_ms} reserve-shares 'commands 32mb queries 32mb'"
            );
            crate::ask::text(&mut client, &settings)?;
            let ours = measure::run(&mut server, Role::Subject, line, plan)
                .with_context(|| format!("{line} with {plan:?}"))?;
            rows.push(Row {
                line: (*line).to_owned(),
                plan,
                ours,
                theirs: None,
            });
        }
    }
    Ok(rows)
}

impl Row {
    /// Returns `true` if a command of [`run_products`] has evicted a key, was too slow, or has made the server grow by
    /// more than its `maxmemory`.
    pub fn exceeds_budgets(&self) -> bool {
        self.ours.evicted_keys > 0
            || self.ours.is_too_slow()
            || self.ours.peak_mb > PRODUCTS_MAXMEMORY_MB as f64
    }
}

/// Returns the command templates to measure. By default these are [`lines::LINES`]. If `every_command` is set, all
/// other server commands are added, including the blocking ones.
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
    for name in lines::EXCLUDED {
        names.remove(*name);
    }
    let generic = names
        .into_iter()
        .map(|name| format!("{} [key:string]", name.replace('|', " ")));
    Ok(known.map(|line| (*line).to_owned()).chain(generic).collect())
}
