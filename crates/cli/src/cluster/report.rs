//! Turns a status, a plan or events into text.

use std::collections::BTreeSet;

use holdfast_cluster_state::SLOTS;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Report;
use super::status::{Node, Plan, Role, SHORT_ID_LEN, Shard, State, Status};

const COLUMNS: [&str; 12] = [
    "NODE", "ID", "ROLE", "STATE", "VOTE", "ZONE", "MACHINE", "ADDRESS", "MEMORY", "SLOTS", "KEYS", "DATA",
];

/// An element of the reply to CLUSTER EVENTS.
#[derive(Deserialize, Serialize)]
pub struct Event {
    time_ms: i64,
    description: String,
}

pub fn status(status: Status) -> Report {
    let mut rows = vec![COLUMNS.map(str::to_owned)];
    for shard in &status.shards {
        let members = status.members(shard);
        rows.extend(members.map(|node| row(&status, node, (node.id == shard.primary).then_some(shard))));
    }
    let is_listed = |node: &Node| {
        status
            .shards
            .iter()
            .any(|shard| node.shard.as_ref() == Some(&shard.id))
    };
    rows.extend(
        status
            .nodes
            .iter()
            .filter(|node| !is_listed(node))
            .map(|node| row(&status, node, None)),
    );
    let mut parts = vec![
        format!("{}\n{}", service(&status), summary(&status)),
        table(&rows),
    ];
    if !status.running.is_empty() {
        parts.push(list("In progress:", &status.running));
    }
    if !status.plan.steps.is_empty() {
        parts.push(format!("Remaining steps:\n{}", plan(&status.plan)));
    }
    Report {
        text: parts.join("\n\n"),
        json: status.json,
        is_success: status.serving,
    }
}

pub fn events(events: &[Event]) -> Report {
    let line = |event: &Event| {
        let time = jiff::Timestamp::from_millisecond(event.time_ms).unwrap_or_default();
        format!("{time:.0}  {}", event.description)
    };
    Report {
        text: events.iter().map(line).collect::<Vec<_>>().join("\n"),
        json: json!(events),
        is_success: true,
    }
}

/// Says whether clients are being served, and if not, why.
pub fn service(status: &Status) -> String {
    let heading = match status.unserved_slots {
        0 if status.open_slots.is_some() => {
            "UP: Clients are being served, but some requests may fail.".to_owned()
        }
        0 => "UP: Clients are being served.".to_owned(),
        SLOTS => "DOWN: Clients are not being served.".to_owned(),
        slots => format!("PARTLY DOWN: Clients are not being served on {slots} of {SLOTS} slots."),
    };
    list(&heading, &status.outages)
}

/// Describes the cluster's size, shape, state and risks.
pub fn summary(status: &Status) -> String {
    if status.shards.is_empty() {
        return "This node knows no shard. It has not joined a cluster, has left it, or the cluster is still forming.".into();
    }
    let state = match status.state {
        _ if status.leader.is_none() => {
            "This node knows no leader: a majority of the voters may be down.".into()
        }
        State::Off | State::Steady if status.open_slots.is_some() => "A slot is open.".into(),
        State::Off | State::Steady => "Nothing is moving.".into(),
        State::Working => "A change is in progress.".into(),
        State::Paused => "Changes are paused until 'holdfast cluster resume'.".into(),
        State::Blocked => describe_block(status.plan.blocked.as_deref().unwrap_or("no reason is known")),
    };
    let shape = status
        .shape
        .as_ref()
        .map_or("none, so the cluster does not heal itself".into(), |shape| {
            let bound = if shape.max_shards.is_none() {
                "at least "
            } else {
                ""
            };
            format!(
                "{bound}{} with {} each",
                count(shape.min_shards, "shard"),
                count(shape.replicas, "replica")
            )
        });
    let down = match status.down_nodes().as_slice() {
        [] => String::new(),
        down => format!(" (down: {})", down.join(", ")),
    };
    let (shards, nodes) = (
        count(status.shards.len(), "shard"),
        count(status.nodes.len(), "node"),
    );
    let mut lines = vec![
        format!("{shards} on {nodes}{down}. {state}"),
        format!("Shape: {shape}."),
    ];
    lines.extend(status.open_slots.clone());
    let versions = BTreeSet::from_iter(status.nodes.iter().filter_map(|node| node.version.as_deref()));
    if versions.len() > 1 {
        lines.push(format!(
            "An upgrade is unfinished: the nodes run {}. Continue with 'holdfast cluster upgrade-check'.",
            Vec::from_iter(versions).join(" and ")
        ));
    }
    match (status.serving, status.risks.is_empty()) {
        (true, true) => lines.push("No single failure would stop a shard or the cluster.".into()),
        (true, false) => lines.push(list("A single failure would hurt:", &status.risks)),
        (false, true) => {}
        (false, false) => lines.push(list("Other problems:", &status.risks)),
    }
    lines.join("\n")
}

pub fn plan(plan: &Plan) -> String {
    let steps = plan.steps.iter().zip(1..);
    let mut lines: Vec<_> = steps
        .map(|(step, number)| format!("{number:3}. {}", step.description))
        .collect();
    if lines.is_empty() {
        lines.push("Nothing moves now.".into());
    }
    lines.extend(plan.blocked.as_deref().map(describe_block));
    lines.extend(plan.warnings.iter().map(|text| format!("WARNING: {text}.")));
    lines.join("\n")
}

/// Describes the outage, or else the remaining work.
pub fn progress(status: &Status) -> String {
    if !status.serving {
        return service(status);
    }
    let Plan { steps, blocked, .. } = &status.plan;
    let waiting = match status.down_nodes().as_slice() {
        [] => "Waiting".to_owned(),
        down => format!("Waiting for {}", down.join(", ")),
    };
    let next = steps.first().map(|step| &step.description);
    let now = status.running.first().or(next).or(blocked.as_ref());
    let data = match steps.iter().map(|step| step.bytes).sum() {
        0 => String::new(),
        bytes => format!(" and {}", size(bytes)),
    };
    format!(
        "{}{data} left. {}",
        count(steps.len(), "step"),
        now.unwrap_or(&waiting)
    )
}

pub fn list(heading: &str, items: &[String]) -> String {
    items
        .iter()
        .fold(heading.to_owned(), |text, item| text + "\n  - " + item)
}

pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn size(bytes: u64) -> String {
    let power = (bytes.max(1).ilog2() / 10).clamp(1, 4);
    let unit = ["KB", "MB", "GB", "TB"][power as usize - 1];
    format!("{:.1} {unit}", bytes as f64 / (1u64 << (10 * power)) as f64)
}

fn describe_block(text: &str) -> String {
    format!("Still open: {text}.")
}

/// Returns a node's cells. `shard` is set for a primary.
fn row(status: &Status, node: &Node, shard: Option<&Shard>) -> [String; COLUMNS.len()] {
    let is_replica = node.role == Role::Replica;
    let state = match (node.up, is_replica, node.in_sync) {
        (false, _, _) => "DOWN",
        (true, false, _) => "up",
        (true, true, true) => "in sync",
        (true, true, false) => "NOT IN SYNC",
    };
    let vote = match (status.leader.as_ref() == Some(&node.id), node.voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "",
    };
    [
        format!("{}{}", if is_replica { "  " } else { "" }, node.name),
        node.id.chars().take(SHORT_ID_LEN).collect(),
        format!("{:?}", node.role).to_lowercase(),
        format!("{state}{}", if node.draining { ", draining" } else { "" }),
        vote.to_owned(),
        node.zone.clone(),
        node.host.clone(),
        node.address.clone(),
        node.used_memory.map(size).unwrap_or_default(),
        shard.map(|shard| shard.slots.to_string()).unwrap_or_default(),
        shard
            .and_then(|shard| shard.keys)
            .map(|keys| keys.to_string())
            .unwrap_or_default(),
        shard
            .and_then(|shard| shard.data_bytes)
            .map(size)
            .unwrap_or_default(),
    ]
}

fn table<const N: usize>(rows: &[[String; N]]) -> String {
    let widths: [usize; N] = std::array::from_fn(|column| {
        rows.iter()
            .map(|row| row[column].chars().count())
            .max()
            .unwrap_or(0)
    });
    let line = |row: &[String; N]| {
        let cells: Vec<_> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}"))
            .collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}
