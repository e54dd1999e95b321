//! The operations that move slots, or add and remove nodes.

use anyhow::{Context, Result, anyhow, ensure};

use super::operations::are_up;
use crate::calls::GROUP_SLOTS;
use crate::cluster::SLOTS;
use crate::reply::Reply;
use crate::swarm::findings::Cause;
use crate::swarm::run::Run;
use crate::swarm::scenario::Step;
use crate::swarm::session::{OTHER_DATABASE, PASSWORD};
use crate::swarm::workloads::SLOTS_PER_GROUP;

/// `redis-cli --cluster reshard` moves this many slots, which reaches the first ones with data.
const RESHARDED_SLOTS: u16 = 8;

/// Starts an atomic migration of some slots with data to the next shard.
pub(super) fn migrate(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let Some((source, target, first)) = choose(run, step) else {
        return Ok(false);
    };
    let shard = run.layout.shard(step.shard);
    let owned = (first..first + SLOTS_PER_GROUP).take_while(|slot| shard.owns(*slot));
    let (last, id) = (
        owned.last().unwrap_or(first),
        run.machines.cluster.id(target).to_owned(),
    );
    run.begin_migration();
    run.call(
        source,
        &format!("CLUSTER MIGRATESLOTS SLOTSRANGE {first} {last} NODE {id}"),
    )
    .map(|_| true)
}

/// Moves the lowest slots of a shard to the next one with redis-cli.
pub(super) fn reshard(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let Some((source, target, _)) = choose(run, step).filter(|_| are_up(run, &run.nodes())) else {
        return Ok(false);
    };
    run.begin_migration();
    run.cause(Cause::KeyMigration);
    let owned = (0..SLOTS).filter(|slot| run.layout.shard(step.shard).owns(*slot));
    run.slots_moved_by_key.extend(owned.take(RESHARDED_SLOTS.into()));
    let (from, to) = (run.machines.cluster.id(source), run.machines.cluster.id(target));
    let options =
        format!("--cluster-from {from} --cluster-to {to} --cluster-slots {RESHARDED_SLOTS} --cluster-yes");
    match redis_cli(run, "reshard", &options) {
        // redis-cli stops at a slot that has keys outside database 0.
        Err(_) if run.shared.has("several-databases") && !open_slots(run)?.is_empty() => Ok(true),
        result => result.map(|()| true),
    }
}

/// Begins to move a slot key by key, as a tool does that is then interrupted.
pub(super) fn leave_open(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let Some((source, target, slot)) = choose(run, step) else {
        return Ok(false);
    };
    run.begin_migration();
    run.cause(Cause::KeyMigration);
    run.slots_moved_by_key.insert(slot);
    let cluster = &run.machines.cluster;
    run.call(
        target,
        &format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.id(source)),
    )?;
    run.call(
        source,
        &format!("CLUSTER SETSLOT {slot} MIGRATING {}", cluster.id(target)),
    )?;
    move_keys(run, source, target, slot, 0)?;
    let other = run.layout.shard(step.shard + 2).primary;
    if step.ms.is_multiple_of(2) && other != source && are_up(run, &[other]) {
        // A second tool chooses another target, and gives up.
        let import = format!("CLUSTER SETSLOT {slot} IMPORTING {}", cluster.id(source));
        run.call(other, &import)?;
        run.call(other, &format!("CLUSTER SETSLOT {slot} STABLE"))?;
        let view = run.text(target, "CLUSTER NODES")?;
        ensure!(
            view.contains(&format!("[{slot}-<-")) || !view.contains("myself,master"),
            "the first target has lost its importing mark"
        );
    }
    Ok(true)
}

/// Repairs the open slots as `docs/guide/cluster.md` says: with `redis-cli --cluster fix`, and by hand for the keys of other
/// databases.
pub(in crate::swarm) fn close_open_slots(run: &mut Run<'_>) -> Result<()> {
    run.shared.eventually(|| {
        run.layout = run.ask_layout()?;
        let fixed = redis_cli(run, "fix", "--cluster-yes");
        run.layout = run.ask_layout()?;
        let open = open_slots(run)?;
        for &(slot, node, target) in open.iter().filter(|_| run.shared.has("several-databases")) {
            // The tool may have given the slot to the node with more keys. The other one then only imports it.
            let owner = run.layout.shards.iter().find(|shard| shard.owns(slot));
            let is_migrating = open
                .iter()
                .any(|(other, _, target)| *other == slot && target.is_some());
            let target = target.or(owner
                .map(|shard| shard.primary)
                .filter(|owner| !is_migrating && *owner != node));
            while let Some(target) = target
                && move_keys(run, node, target, slot, OTHER_DATABASE)?
            {}
        }
        match open.is_empty() {
            true => Ok(()),
            false => Err(anyhow::anyhow!("redis-cli --cluster fix leaves it open"))
                .context(format!("{open:?}: {fixed:?}")),
        }
    })
}

/// Follows the advice of a node that has restarted from files with the keys of a slot that it had given away key by key. That
/// slot stays open, so requests over shards fail for it.
pub(in crate::swarm) fn discard_returned_keys(run: &mut Run<'_>) -> Result<()> {
    if !run.has_logged("Setting them to importing state")? {
        return Ok(());
    }
    for (slot, node, target) in open_slots(run)? {
        if target.is_none() && run.slots_moved_by_key.contains(&slot) {
            let status = run.text(node, "CLUSTER STATUS")?;
            ensure!(
                status.contains(r#""open_slots":"Slot "#),
                "the status misses an open slot"
            );
            run.note(&format!("node {node} discards its old keys of slot {slot}"));
            run.call(node, &format!("CLUSTER FLUSHSLOT {slot}"))?;
            run.call(node, &format!("CLUSTER SETSLOT {slot} STABLE"))?;
        }
    }
    Ok(())
}

/// Returns `true` if [`close_open_slots`] has failed with OOM, and the data of a primary does fill its `maxmemory`. Redis
/// refuses the keys then too.
pub(in crate::swarm) fn is_target_full(run: &Run<'_>, error: &anyhow::Error) -> bool {
    let is_full = |node| {
        run.info(node, "INFO memory").is_ok_and(|info| {
            let limit = info.number("maxmemory");
            limit > 0 && info.number("used_memory_dataset") >= limit / 100 * 99
        })
    };
    format!("{error:#}").contains("Target instance replied with error: OOM")
        && run.layout.shards.iter().any(|shard| is_full(shard.primary))
}

/// Returns each slot that a primary migrates or imports, with that node and, if it migrates the slot, the target.
fn open_slots(run: &Run<'_>) -> Result<Vec<(u16, usize, Option<usize>)>> {
    let mut open = Vec::new();
    // A primary that has just lost its last slot counts as a spare, but may still have keys of that slot.
    let primaries = run.layout.shards.iter().map(|shard| shard.primary);
    for node in primaries.chain(run.layout.spares.iter().copied()) {
        let view = run.text(node, "CLUSTER NODES")?;
        let own = view
            .lines()
            .find(|line| line.contains("myself,master"))
            .unwrap_or_default();
        for mark in own.split(' ').filter_map(|field| field.strip_circumfix('[', ']')) {
            let (slot, peer) = mark.split_once('-').context("a malformed open slot")?;
            let is_target = |other: &usize| peer.strip_prefix(">-") == Some(run.machines.cluster.id(*other));
            open.push((slot.parse()?, node, run.nodes().into_iter().find(is_target)));
        }
    }
    Ok(open)
}

/// Adds a shard, and gives it its share of the data.
pub(super) fn grow(run: &mut Run<'_>, _: &Step, _: usize) -> Result<bool> {
    let (cluster, size) = (&run.machines.cluster, 1 + run.scenario.shape.replicas);
    if !are_up(run, &run.nodes()) || cluster.count() + size > cluster.clients() {
        return Ok(false);
    }
    let added: Vec<usize> = (0..size)
        .map(|_| run.add_node()?.context("no room"))
        .collect::<Result<_>>()?;
    run.begin_migration();
    let member = run.layout.shard(0).primary;
    if run.shared.has("stated-shape") {
        return run
            .call(
                member,
                &format!("CLUSTER SHAPE SHARDS {}", run.layout.shards.len() + 1),
            )
            .map(|_| true);
    }
    added[1..]
        .iter()
        .try_for_each(|replica| run.machines.cluster.replicate(*replica, added[0]))?;
    run.call(member, "CLUSTER REBALANCE").map(|_| true)
}

/// Removes a shard.
pub(super) fn drain(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    if run.layout.shards.len() < 2 || !are_up(run, &run.nodes()) {
        return Ok(false);
    }
    run.begin_migration();
    let member = run.layout.shard(step.shard + 1).primary;
    if run.shared.has("stated-shape") {
        return run
            .call(
                member,
                &format!("CLUSTER SHAPE SHARDS {}", run.layout.shards.len() - 1),
            )
            .map(|_| true);
    }
    let leaving = run.layout.shard(step.shard).members();
    let ids = Vec::from_iter(leaving.iter().map(|node| run.machines.cluster.id(*node))).join(" ");
    remove(run, &leaving, &format!("CLUSTER DRAIN {ids}"))
}

/// Puts a new node in the place of another one.
pub(super) fn replace(run: &mut Run<'_>, _: &Step, old: usize) -> Result<bool> {
    if !are_up(run, &run.nodes()) || run.layout.shard_of(old).is_none() {
        return Ok(false);
    }
    let Some(new) = run.add_node()? else {
        return Ok(false);
    };
    run.begin_migration();
    let cluster = &run.machines.cluster;
    let line = format!("CLUSTER REPLACE {} {}", cluster.id(old), cluster.id(new));
    remove(run, &[old], &line)
}

/// Sends a command that makes nodes leave the cluster.
fn remove(run: &mut Run<'_>, nodes: &[usize], line: &str) -> Result<bool> {
    nodes.iter().for_each(|node| run.cause(Cause::NodeDown(*node)));
    let reply = run.connect(nodes[0])?.command(line);
    let error = match reply {
        Ok(Reply::Error(text)) => {
            let text = String::from_utf8_lossy(&text);
            ensure!(text.contains("may or may not"), "{text}");
            Some(anyhow!("{text}"))
        }
        reply => reply.err(),
    };
    // After an error that is no refusal, the nodes may still leave.
    nodes.iter().for_each(|node| run.cause(Cause::NodeRemoved(*node)));
    run.events.leaving.extend(nodes);
    error.map_or(Ok(true), Err)
}

/// Returns the primaries of the step's shard and of the next one, and a slot of the first that the workloads use.
fn choose(run: &Run<'_>, step: &Step) -> Option<(usize, usize, u16)> {
    let (source, target) = (run.layout.shard(step.shard), run.layout.shard(step.shard + 1));
    let slot = GROUP_SLOTS.into_iter().find(|slot| source.owns(*slot))?;
    let ends = [source.primary, target.primary];
    (ends[0] != ends[1] && are_up(run, &ends)).then_some((ends[0], ends[1], slot))
}

/// Moves a few keys of a slot with MIGRATE. Returns `false` if none was left.
fn move_keys(run: &Run<'_>, source: usize, target: usize, slot: u16, database: u32) -> Result<bool> {
    let mut client = run.connect(source)?;
    client.command(&format!("SELECT {database}"))?;
    let keys = client.command(&format!("CLUSTER GETKEYSINSLOT {slot} 20"))?;
    let keys = Vec::from_iter(
        keys.elements()
            .unwrap_or_default()
            .into_iter()
            .filter_map(Reply::bytes)
            .map(Vec::from),
    );
    if keys.is_empty() {
        return Ok(false);
    }
    let address = run.machines.cluster.replication_address(target);
    let has_password = run.shared.has_password.load(std::sync::atomic::Ordering::Relaxed);
    let login = if has_password {
        format!("AUTH {PASSWORD}")
    } else {
        String::new()
    };
    let start = format!(
        "MIGRATE {} {} \"\" {database} 60000 {login} KEYS",
        address.ip(),
        address.port()
    );
    let reply = client.call(&[crate::words::split(&start)?, keys].concat())?;
    ensure!(!reply.is_error(), "MIGRATE: {reply:?}");
    Ok(true)
}

/// Runs `redis-cli --cluster`. The error is the last line of its output that is no report of progress.
fn redis_cli(run: &Run<'_>, subcommand: &str, options: &str) -> Result<()> {
    let address = run
        .machines
        .cluster
        .replication_address(run.layout.shard(0).primary);
    let tls = if run.shared.has("tls") {
        "--tls --insecure"
    } else {
        ""
    };
    let line = format!("{tls} --cluster {subcommand} {address} {options}");
    let output = run
        .machines
        .cluster
        .redis_cli(&Vec::from_iter(line.split_whitespace()));
    output.map(drop).map_err(|error| {
        // The output has colors, so a line may hold only an escape sequence.
        let text = error.to_string();
        let last = text
            .lines()
            .rfind(|line| line.contains(' ') && !line.contains("[OK]") && !line.contains(">>>"));
        anyhow::anyhow!("{}", last.unwrap_or_default())
    })
}
