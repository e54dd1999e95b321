//! `holdfast cluster`: shows and changes a running cluster (docs/operations/scaling.md). The cluster plans and performs
//! each change, so the tool can be interrupted while it waits.
//!
//! ```text
//! arguments  the command line               client   the connection to any member
//! status     the reply to CLUSTER STATUS    report   that reply as text
//! change     asks, applies and waits        join     adds and replaces nodes
//! upgrade    `upgrade-check`
//! ```
//!
//! Must not know: how the cluster plans.

mod arguments;
mod change;
mod client;
mod join;
mod report;
mod status;
mod upgrade;

use std::io::Write;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::json;

use arguments::{ClusterAction, ShapeOptions};
use change::{Change, Goal};
use client::ClusterClient;
use status::{Plan, Role, Status};

pub use arguments::ClusterTool;

/// An error is a message for the operator.
type Result<T> = std::result::Result<T, String>;

/// The result of a subcommand, in both output formats.
struct Report {
    text: String,
    json: serde_json::Value,
    is_success: bool,
}

/// Runs a subcommand. Returns `false` if a check has failed.
///
/// # Errors
/// Fails if the cluster is unreachable, refuses the change, or cannot complete it.
pub fn run(tool: &ClusterTool, out: &mut dyn Write) -> Result<bool> {
    let report = perform(tool);
    match (&report, tool.json) {
        (Ok(report), true) => writeln!(out, "{:#}", report.json),
        (Ok(report), false) => writeln!(out, "{}", report.text),
        (Err(error), true) => writeln!(out, "{:#}", json!({ "error": error })),
        (Err(_), false) => Ok(()),
    }
    .map_err(|error| error.to_string())?;
    Ok(report.map_err(|error| format!("Error: {error}"))?.is_success)
}

/// Runs `work`. Ctrl-C, SIGTERM and a closed terminal take effect only afterwards.
fn delay_signals<T>(work: impl FnOnce() -> T) -> T {
    let signals = Signal::SIGINT | Signal::SIGTERM | Signal::SIGHUP;
    signals.thread_block().expect("the signals are valid");
    let result = work();
    signals.thread_unblock().expect("the signals are valid");
    result
}

fn perform(tool: &ClusterTool) -> Result<Report> {
    // New threads inherit the signal mask, so only this thread will receive the signals.
    delay_signals(holdfast_base_threads::control::start).map_err(ToString::to_string)?;
    let client = &mut ClusterClient::connect(&tool.connection)?;
    let status = client.status()?;
    let reports_service = matches!(
        tool.action,
        ClusterAction::Status { .. } | ClusterAction::UpgradeCheck
    );
    if !status.serving && !reports_service {
        change::say(&format!("{}\n", report::service(&status)));
    }
    let (change, consent) = match &tool.action {
        ClusterAction::Status { wait: None } => return Ok(report::status(status)),
        ClusterAction::Status { wait: Some(seconds) } => {
            let goal = Goal {
                needs_all_nodes: true,
                ..Goal::default()
            };
            return change::wait(client, &goal, Duration::from_secs(*seconds)).map(report::status);
        }
        ClusterAction::Events => return Ok(report::events(&client.json::<Vec<_>>(&["EVENTS"])?)),
        ClusterAction::UpgradeCheck => return Ok(upgrade::check(&status)),
        ClusterAction::Pause => {
            client.call(&["SHAPE", "PAUSE"])?;
            return Ok(Report {
                is_success: true,
                ..report::status(client.status()?)
            });
        }
        ClusterAction::Resume(consent) => (Change::planned(client, "Resume", &["SHAPE", "RESUME"])?, consent),
        ClusterAction::Rebalance(consent) => (
            Change::planned(client, "Even out the shards", &["REBALANCE"])?,
            consent,
        ),
        ClusterAction::Shape { shape, consent } => (state_shape(client, shape)?, consent),
        ClusterAction::Drain {
            cancel: true,
            consent,
            ..
        } => (
            Change::planned(client, "Cancel all drains", &["DRAIN", "CANCEL"])?,
            consent,
        ),
        ClusterAction::Drain {
            nodes,
            ignore_missing,
            consent,
            ..
        } => (drain(client, &status, nodes, *ignore_missing)?, consent),
        ClusterAction::Failover { node, consent } => (give_role(&status, node, Role::Replica)?, consent),
        ClusterAction::Promote { node, consent } => (give_role(&status, node, Role::Primary)?, consent),
        ClusterAction::Add { addresses, consent } => (join::add(client, &status, addresses)?, consent),
        ClusterAction::Replace { old, new, consent } => (join::replace(client, &status, old, new)?, consent),
    };
    change.run(client, consent)
}

fn state_shape(client: &mut ClusterClient<'_>, shape: &ShapeOptions) -> Result<Change> {
    if shape.off {
        return Change::planned(client, "Stop keeping a shape", &["SHAPE", "OFF"]);
    }
    let values = [
        ("SHARDS", shape.shards.clone()),
        ("MIN-SHARDS", shape.min_shards.map(|count| count.to_string())),
        ("REPLICAS", shape.replicas.map(|count| count.to_string())),
    ];
    let mut words = vec!["SHAPE"];
    for (name, value) in &values {
        words.extend(value.iter().flat_map(|value| [*name, value]));
    }
    let title = format!("Keep this shape: {}", words[1..].join(" ").to_lowercase());
    Change::planned(client, &title, &words)
}

fn drain(
    client: &mut ClusterClient<'_>,
    status: &Status,
    names: &[String],
    ignore_missing: bool,
) -> Result<Change> {
    let mut nodes = Vec::new();
    for name in names {
        match status.find_all(name) {
            Ok(found) => nodes.extend(found),
            Err(_) if ignore_missing => {}
            Err(error) => return Err(error),
        }
    }
    if nodes.is_empty() {
        return Ok(Change::needless("These nodes have left already"));
    }
    let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
    let mut words = vec!["DRAIN"];
    words.extend(nodes.iter().map(|node| node.id.as_str()));
    Ok(Change::planned(client, &format!("Drain {}", names.join(", ")), &words)?.removing(&nodes))
}

/// Plans the failover that gives a node this role.
fn give_role(status: &Status, name: &str, role: Role) -> Result<Change> {
    let node = status.find(name)?;
    let shard = status
        .shards
        .iter()
        .find(|shard| node.shard.as_ref() == Some(&shard.id));
    let shard = shard.ok_or_else(|| format!("{} has no data. Name a primary or a replica.", node.name))?;
    if role == Role::Primary && !node.up {
        return Err(format!("{} is down. Start it, or name another node.", node.name));
    }
    if node.role == role {
        let title = match role == Role::Primary {
            true => format!("{} is the primary already", node.name),
            false => format!(
                "{0} is a replica already. 'holdfast cluster promote {0}' makes it the primary",
                node.name
            ),
        };
        return Ok(Change::needless(&title));
    }
    let replica = status
        .members(shard)
        .filter(|other| other.role == Role::Replica && other.up && other.in_sync && !other.draining)
        .find(|other| node.role == Role::Primary || other.id == node.id)
        .ok_or_else(|| {
            format!(
                "A failover of {} needs a replica that is up and in sync. See 'holdfast cluster status'.",
                node.name
            )
        })?;
    let step = format!(
        "Make {} the primary in place of {}. Writes pause briefly, and none is lost",
        replica.name,
        status.find(&shard.primary)?.name
    );
    let id = replica.id.clone();
    Ok(Change::new(
        "Fail over",
        Plan::of([("failover", step)]),
        move |client| {
            // The replica may have died while the tool asked for consent, and a stranger may have its address.
            let status = client.status()?;
            let replica = status.find(&id)?;
            if !replica.up {
                return Err(format!(
                    "{} does not answer any more. Nothing was changed.",
                    replica.name
                ));
            }
            *client = client.visit(&replica.address)?;
            client.call(&["FAILOVER"]).map(drop)
        },
    ))
}
