//! `add` and `replace`. The cluster cannot plan with nodes that are not members, so these plans are outlines.

use std::net::ToSocketAddrs;

use super::Result;
use super::change::{Change, say};
use super::client::ClusterClient;
use super::report::{count, size};
use super::status::{Node, Plan, Role, Status};

/// A running node that has no slots and knows no other node.
struct Newcomer {
    id: String,
    /// The subcommand that adds the node.
    meet: [String; 4],
}

pub fn add(client: &ClusterClient<'_>, status: &Status, addresses: &[String]) -> Result<Change> {
    let (mut newcomers, mut steps) = (Vec::<Newcomer>::new(), Vec::new());
    for address in addresses {
        match inspect(client, status, address)? {
            Some(new) if newcomers.iter().any(|other| other.id == new.id) => {}
            Some(new) => {
                newcomers.push(new);
                steps.push(("add", format!("Add {address} as an empty node")));
            }
            None => steps.push(("note", format!("{address} is a member already"))),
        }
    }
    let mut plan = outline(status, newcomers.len());
    plan.steps.splice(..0, Plan::of(steps).steps);
    let is_active = is_active(status);
    Ok(Change::new(
        &format!("Add {}", count(newcomers.len(), "node")),
        plan,
        move |client| {
            while_paused(client, is_active && newcomers.len() > 1, |client| {
                newcomers
                    .iter()
                    .try_for_each(|new| client.call(&new.meet).map(drop))
            })
        },
    ))
}

pub fn replace(client: &mut ClusterClient<'_>, status: &Status, old: &str, new: &str) -> Result<Change> {
    let old = status.find(old)?;
    let title = format!("Replace {} with {new}", old.name);
    let is_member = status.find(new).is_ok_and(|node| node.up) || !new.contains(':');
    let newcomer = if is_member {
        None
    } else {
        inspect(client, status, new)?
    };
    let Some(newcomer) = newcomer else {
        let words = ["REPLACE", &old.id, &status.find(new)?.id];
        return Ok(Change::planned(client, &title, &words)?.removing(&[old]));
    };
    let plan = Plan::of([
        ("add", format!("Add {new} as an empty node")),
        (
            "replicate",
            format!("Give it the data and the role of {}", old.name),
        ),
        ("forget", format!("Remove {}", old.name)),
    ]);
    let (is_active, old_id) = (is_active(status), old.id.clone());
    let change = Change::new(&title, plan, move |client| {
        while_paused(client, is_active, |client| {
            client.call(&newcomer.meet)?;
            client.call(&["REPLACE", &old_id, &newcomer.id]).map(drop)
        })
    });
    Ok(change.removing(&[old]))
}

/// Checks that the node at `address` can join. Returns `None` if it is a member.
fn inspect(client: &ClusterClient<'_>, status: &Status, address: &str) -> Result<Option<Newcomer>> {
    let mut node = client.visit(address)?;
    let id = node.call(&["MYID"])?;
    if status.nodes.iter().any(|member| member.id == id) {
        return Ok(None);
    }
    // A line has eight words before the slots. The second one is `ip:port@bus-port[,hostname]`.
    let lines = node.call(&["NODES"])?;
    let [_, endpoint, _, _, _, _, _, _] = lines.split_whitespace().collect::<Vec<_>>()[..] else {
        return Err(format!(
            "{address} has slots or belongs to another cluster. Start it in an empty directory."
        ));
    };
    let bus_port = endpoint.split(['@', ',']).nth(1).unwrap_or_default();
    let resolved = address.to_socket_addrs().into_iter().flatten().min();
    let resolved = resolved.ok_or_else(|| format!("Cannot resolve {address}."))?;
    let meet = [
        "MEET".into(),
        resolved.ip().to_string(),
        resolved.port().to_string(),
        bus_port.into(),
    ];
    Ok(Some(Newcomer { id, meet }))
}

/// Estimates what the cluster does with `added` more empty nodes.
fn outline(status: &Status, added: usize) -> Plan {
    let Some(shape) = &status.shape else {
        let note = "Keep the new nodes empty, until 'holdfast cluster shape' states how to use them";
        return Plan::of([("note", note.to_owned())]);
    };
    let is_spare = |node: &&Node| node.role == Role::Spare && node.up && !node.draining;
    let empty = added + status.nodes.iter().filter(is_spare).count();
    let (copies, shards) = (shape.replicas + 1, status.shards.len());
    let live_copies = |shard| {
        status
            .members(shard)
            .filter(|node| node.up && !node.draining)
            .count()
    };
    let missing: usize = status
        .shards
        .iter()
        .map(|shard| copies.saturating_sub(live_copies(shard)))
        .sum();
    let replicas = missing.min(empty);
    let room = shape
        .max_shards
        .map_or(usize::MAX, |max| max.saturating_sub(shards));
    let new_shards = ((empty - replicas) / copies).min(room);
    let spares = empty - replicas - new_shards * copies;
    let data_bytes: u64 = status.shards.iter().filter_map(|shard| shard.data_bytes).sum();
    let moved = size(data_bytes * new_shards as u64 / (shards + new_shards).max(1) as u64);
    let steps = [
        (
            replicas,
            "replicate",
            format!("Create {}", count(replicas, "missing replica")),
        ),
        (
            new_shards,
            "add-shard",
            format!(
                "Create {}, and move about {moved} there",
                count(new_shards, "shard")
            ),
        ),
        (spares, "note", format!("Keep {}", count(spares, "spare"))),
    ];
    let mut plan = Plan::of(
        steps
            .into_iter()
            .filter(|step| step.0 > 0)
            .map(|(_, kind, text)| (kind, text)),
    );
    let needed = missing + shape.min_shards.saturating_sub(shards) * copies;
    plan.blocked =
        (needed > empty).then(|| format!("the shape needs {}", count(needed - empty, "more node")));
    plan
}

/// Returns `true` if the cluster would give a role to an empty node as soon as it joins.
fn is_active(status: &Status) -> bool {
    status.shape.is_some() && !status.paused
}

/// Runs several commands. If `must_pause` is set, the cluster makes no decision between them.
fn while_paused(
    client: &mut ClusterClient<'_>,
    must_pause: bool,
    commands: impl FnOnce(&mut ClusterClient<'_>) -> Result<()>,
) -> Result<()> {
    if !must_pause {
        return commands(client);
    }
    say("Changes are paused during the join.\n");
    super::delay_signals(|| {
        client.call(&["SHAPE", "PAUSE"])?;
        let outcome = commands(client);
        // The connection may have broken meanwhile.
        let resumed = client
            .status_from_any()
            .and_then(|_| client.call(&["SHAPE", "RESUME"]));
        if resumed.is_err() {
            // A pending signal ends the process before the error is printed.
            say("The cluster is still paused. Run 'holdfast cluster resume'.\n");
        }
        resumed.and(outcome)
    })
}
