//! What may go wrong. A fault lasts until the end of its episode, unless its comment says otherwise.

use std::io::Write;
use std::net::TcpStream;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::Argument::{self, Node, Shard};
use super::Equipment::{Cgroups, Clocks, Disks, Hosts, Tracer};
use super::StepKind;
use crate::cluster::machines::RemainingFiles;
use crate::namespaces::Network;
use crate::swarm::findings::{Cause, Check};
use crate::swarm::loss::Ending;
use crate::swarm::run::Run;
use crate::swarm::scenario::Step;

/// The step for which a run copies the nodes' directories before the episode.
pub(in crate::swarm) const OLD_COPY: &str = "old-copy";
/// The faults after which a cluster with replicas serves again, although the fault lasts (`docs/guide/cluster.md`).
pub(super) const TOLERATED: &[&str] = &[
    "kill",
    "freeze",
    "isolate",
    "one-way",
    "power-loss",
    "lose-data",
    OLD_COPY,
];
/// The faults that leave every node running. The cluster must keep serving under any number of them.
pub(super) const SLOWNESS: &[&str] = &[
    "pauses",
    "pause-others",
    "throttle-all",
    "slow-disk",
    "slow-disks",
    "slow-links",
    "bus-flood",
];
/// Limits a pause of the control plane, and the wait for service after it, to well below `cluster-node-timeout`.
const MAX_CONTROL_PLANE_PAUSE: Duration = Duration::from_secs(5);
/// Number of connections that a flood has open at a time.
const FLOOD_CONNECTIONS: usize = 400;

pub(in crate::swarm) static FAULTS: &[StepKind] = &[
    StepKind::new("kill", "", Node, |run, _, node| kill(run, &[node])).weight(4),
    // The node is back before its failure is detected.
    StepKind::new("kill-and-start", "", Node, |run, _, node| {
        Ok(kill(run, &[node])? && start(run, node))
    })
    .weight(2),
    // The replicas freeze, and the primary is killed and started. It stays the primary, but cannot know if its data is the newest.
    StepKind::new(
        "unconfirmed-primary",
        "cluster replicas",
        Shard,
        restart_without_replicas,
    )
    .weight(4),
    StepKind::new("kill-shard", "replicas", Shard, |run, step, _| {
        kill(run, &run.layout.shard(step.shard).members())
    }),
    StepKind::new("kill-all", "shards/replicas", Argument::None, |run, _, _| {
        kill(run, &run.nodes())
    }),
    StepKind::new("freeze", "", Node, |run, _, node| {
        impair(run, node, |run| run.machines.stop(node))
    })
    .weight(3),
    // The members of a shard pause one after the other: each replica for twice the step's time, then the primary for that time.
    StepKind::new("pauses", "", Shard, pause_each).weight(3),
    // All nodes outside the shard pause for the step's time, which may leave no majority. The shard must keep serving.
    StepKind::new("pause-others", "cluster shards", Shard, pause_others).weight(2),
    // The node gets 2 % of a core.
    StepKind::new("throttle", "", Node, |run, _, node| throttle(run, node, 2)).with(Cgroups),
    // Every node gets 5 % of a core.
    StepKind::new("throttle-all", "cluster", Argument::None, |run, _, _| {
        each_node(run, |run, node| throttle(run, node, 5))
    })
    .with(Cgroups),
    StepKind::new("slow-disks", "cluster", Argument::None, |run, step, _| {
        each_node(run, |run, node| slow_disk(run, step, node, "fsync,fdatasync"))
    })
    .with(Tracer)
    .weight(2),
    // Each fsync takes the step's time.
    StepKind::new("slow-disk", "", Node, |run, step, node| {
        slow_disk(run, step, node, "fsync,fdatasync")
    })
    .with(Tracer)
    .weight(2),
    // Each read of a value on disk takes the step's time.
    StepKind::new("slow-reads", "tier-dir", Node, |run, step, node| {
        slow_disk(run, step, node, "pread64,preadv,preadv2")
    })
    .with(Tracer)
    .weight(3),
    StepKind::new("hung-disk", "", Node, |run, _, node| {
        impair_disk(run, node, |run| run.machines.hang_disk(node))
    })
    .with(Disks),
    StepKind::new("full-disk", "", Node, |run, _, node| {
        let is_filled = impair_disk(run, node, |run| run.machines.fill_disk(node))?;
        run.events.full_disks.extend(is_filled.then_some(node));
        Ok(is_filled)
    })
    .with(Disks),
    StepKind::new("power-loss", "", Node, |run, _, node| lose_power(run, &[node])).with(Disks),
    StepKind::new("blackout", "appendfsync=always", Argument::None, |run, _, _| {
        lose_power(run, &run.nodes())
    })
    .with(Disks),
    // The node is killed, and its append-only file ends with half a transaction.
    StepKind::new(
        "torn-file",
        "appendonly !encryption-key-file !appenddirname !appendfilename",
        Node,
        |run, step, node| {
            if !run.protection.has_aof
                || !run.machines.is_unimpaired(node)
                || run.events.full_disks.contains(&node)
            {
                return Ok(false);
            }
            run.hit(node, Some(Ending::Crash));
            run.machines
                .tear_file(node, (step.ms % 1000) as f64 / 1000.0)
                .map(|_| true)
        },
    ),
    // The node is killed, and keeps only its cluster file.
    StepKind::new("lose-data", "replicas cluster", Node, |run, _, node| {
        replace_files(run, node, RemainingFiles::ClusterFile)
    }),
    // The node is killed, and gets the directory that it had before an earlier episode or this one.
    StepKind::new(OLD_COPY, "replicas cluster", Node, |run, _, node| {
        Ok(run.machines.old_copy(node).is_some() && replace_files(run, node, RemainingFiles::OldCopy)?)
    }),
    StepKind::new("isolate", "cluster/replicas", Node, |run, _, node| {
        let others = others(run, node);
        cut(run, &[node], |network| network.part(&[node], &others))
    })
    .with(Hosts),
    // The node hears the others, but they do not hear it.
    StepKind::new("one-way", "cluster/replicas", Node, |run, _, node| {
        let others = others(run, node);
        cut(run, &[node], |network| {
            others.iter().for_each(|other| network.cut_one_way(node, *other))
        })
    })
    .with(Hosts),
    // The link between the node and the primary of the next shard breaks. With one shard, that is its own primary.
    StepKind::new("broken-link", "shards/replicas", Node, |run, step, node| {
        let other = run
            .layout
            .shard(step.shard + 1)
            .members()
            .into_iter()
            .find(|other| *other != node);
        let Some(other) = other else { return Ok(false) };
        // Both nodes still reach the others, so they do not count as down.
        let before = (run.events.down.clone(), run.events.impaired_hosts.clone());
        cut(run, &[node, other], |network| network.cut(node, other))?;
        (run.events.down, run.events.impaired_hosts) = before;
        Ok(true)
    })
    .with(Hosts)
    .weight(2),
    // The nodes with even numbers cannot reach those with odd ones.
    StepKind::new("split", "cluster three-nodes", Argument::None, |run, _, _| {
        let (even, odd): (Vec<usize>, Vec<usize>) = run.nodes().into_iter().partition(|node| node % 2 == 0);
        cut(run, &run.nodes(), |network| network.part(&even, &odd))
    })
    .with(Hosts),
    // The node's packets take a tenth of the step's time.
    StepKind::new("slow-links", "", Node, |run, step, node| {
        cut(run, &[node], |network| {
            network.slow(node, Duration::from_millis(step.ms / 10))
        })
    })
    .with(Hosts),
    // The wall clock jumps by an hour for each 100 ms of the step's time, minus 12 hours. It stays that way.
    StepKind::new(
        "clock-step",
        "!tls !expiry !commands !backup-log-interval",
        Node,
        |run, step, node| {
            run.cause(Cause::ClockStep);
            run.shared.has_clock_skew.store(true, Relaxed);
            let hours = step.ms as i64 / 100 - 12;
            run.machines.cluster.clock(node)?.set(hours * 3600).map(|()| true)
        },
    )
    .with(Clocks),
    StepKind::new(
        "mistaken-start",
        "server !replicas appendonly !appenddirname",
        Argument::None,
        super::mistakes::start_with_wrong_files,
    )
    .weight(3),
    StepKind::new(
        "forgotten-aof",
        "server !replicas appendonly !appenddirname !appendfilename",
        Argument::None,
        super::mistakes::start_without_aof,
    )
    .weight(2),
    StepKind::new(
        "staging-copy",
        "cluster three-nodes !shards !spare",
        Argument::None,
        super::mistakes::start_staging_copy,
    )
    .with(Hosts),
    StepKind::new(
        "internal-names",
        "",
        Argument::None,
        super::mistakes::use_internal_names,
    ),
    // Strangers connect to the cluster bus and send TLS hellos or garbage, for the step's time. That must disturb nothing.
    StepKind::new("bus-flood", "cluster", Node, flood_bus),
];

fn others(run: &Run<'_>, node: usize) -> Vec<usize> {
    run.nodes().into_iter().filter(|other| *other != node).collect()
}

fn each_node(run: &mut Run<'_>, mut fault: impl FnMut(&mut Run<'_>, usize) -> Result<bool>) -> Result<bool> {
    run.nodes()
        .into_iter()
        .try_fold(false, |is_possible, node| Ok(fault(run, node)? || is_possible))
}

fn kill(run: &mut Run<'_>, nodes: &[usize]) -> Result<bool> {
    nodes.iter().for_each(|node| run.hit(*node, Some(Ending::Crash)));
    run.machines.kill(nodes)
}

fn restart_without_replicas(run: &mut Run<'_>, step: &Step, primary: usize) -> Result<bool> {
    for replica in run.layout.shard(step.shard).replicas.clone() {
        impair(run, replica, |run| run.machines.stop(replica))?;
    }
    run.cause(Cause::OtherStep);
    Ok(kill(run, &[primary])? && start(run, primary))
}

/// Starts a node. If that fails, the end of the episode tries again and reports it.
fn start(run: &mut Run<'_>, node: usize) -> bool {
    if let Err(error) = run.heal_node(node) {
        run.note(&format!("{error:#}"));
    }
    true
}

/// Impairs a node that no other fault has hit.
fn impair(run: &mut Run<'_>, node: usize, how: impl FnOnce(&mut Run<'_>) -> Result<bool>) -> Result<bool> {
    if run.events.down.contains(&node) || !run.machines.is_unimpaired(node) {
        return Ok(false);
    }
    run.hit(node, None);
    how(run)
}

fn throttle(run: &mut Run<'_>, node: usize, percent: u32) -> Result<bool> {
    impair(run, node, |run| {
        run.events.impaired_hosts.insert(node);
        run.cgroups[node].limit_cpu(Some(percent)).map(|()| true)
    })
}

fn impair_disk(
    run: &mut Run<'_>,
    node: usize,
    how: impl FnOnce(&mut Run<'_>) -> Result<bool>,
) -> Result<bool> {
    impair(run, node, |run| {
        run.cause(Cause::DiskFault);
        how(run)
    })
}

fn pause_each(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let mut is_possible = false;
    for node in run.layout.shard(step.shard).members().into_iter().rev() {
        let is_slow = run.events.steps.iter().all(|name| SLOWNESS.contains(name));
        let was_down = run.events.down.contains(&node);
        if run.machines.is_active(node) && (is_slow || !was_down) {
            is_possible = true;
            run.hit(node, None);
            run.machines.cluster.stop(node)?;
            let is_primary = node == run.layout.shard(step.shard).primary;
            std::thread::sleep(Duration::from_millis(if is_primary {
                step.ms
            } else {
                2 * step.ms
            }));
            run.machines.cluster.resume(node)?;
            if !was_down {
                run.events.note_return(node);
            }
        }
    }
    Ok(is_possible)
}

fn pause_others(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let shard = run.layout.shard(step.shard);
    let (primary, members) = (shard.primary, shard.members());
    if !run.events.steps.is_empty() {
        return Ok(false);
    }
    let mut others = run.nodes();
    others.retain(|node| !members.contains(node));
    for node in &others {
        run.hit(*node, None);
        run.machines.cluster.stop(*node)?;
    }
    std::thread::sleep(Duration::from_millis(step.ms).min(MAX_CONTROL_PLANE_PAUSE));
    // A role lease may be late for a moment, so one good answer is enough.
    let began = Instant::now();
    let serves = || {
        run.info(primary, "CLUSTER INFO")
            .is_ok_and(|info| info.get("cluster_state") == "ok")
    };
    while !serves() {
        if began.elapsed() >= MAX_CONTROL_PLANE_PAUSE {
            let symptom = "a whole shard stops serving without a majority";
            run.shared
                .suspect(Check::Ending, symptom, format!("node {primary}"), &[]);
            break;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    for node in others {
        run.machines.cluster.resume(node)?;
        run.events.note_return(node);
    }
    Ok(true)
}

fn slow_disk(run: &mut Run<'_>, step: &Step, node: usize, calls: &str) -> Result<bool> {
    impair_disk(run, node, |run| {
        run.machines
            .slow_disk(node, calls, Duration::from_millis(step.ms.max(1)))
    })
}

fn lose_power(run: &mut Run<'_>, nodes: &[usize]) -> Result<bool> {
    nodes
        .iter()
        .for_each(|node| run.hit(*node, Some(Ending::PowerLoss)));
    run.machines.lose_power(nodes).map(|()| true)
}

fn replace_files(run: &mut Run<'_>, node: usize, files: RemainingFiles) -> Result<bool> {
    // Two voters with old files could outvote the only one that knows the newest state.
    if run
        .events
        .endings
        .values()
        .any(|ending| *ending == Ending::FilesLost)
    {
        return Ok(false);
    }
    run.hit(node, Some(Ending::FilesLost));
    run.machines.replace_files(node, files).map(|()| true)
}

fn cut(run: &mut Run<'_>, nodes: &[usize], how: impl FnOnce(&Network)) -> Result<bool> {
    nodes.iter().for_each(|node| run.hit(*node, None));
    run.events.impaired_hosts.extend(nodes);
    run.events.has_network_fault = true;
    how(run.machines.cluster.network()?);
    Ok(true)
}

fn flood_bus(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    let (address, began) = (run.machines.cluster.bus_address(node), Instant::now());
    let config = crate::tls::client_config(rustls::crypto::aws_lc_rs::default_provider())?;
    let mut hello = Vec::new();
    rustls::ClientConnection::new(config.into(), address.ip().into())?.write_tls(&mut hello)?;
    let mut has_flooded = false;
    while !has_flooded || began.elapsed() < Duration::from_millis(step.ms) {
        let mut strangers: Vec<_> = (0..FLOOD_CONNECTIONS)
            .map_while(|_| TcpStream::connect_timeout(&address, Duration::from_secs(1)).ok())
            .collect();
        if strangers.is_empty() {
            break;
        }
        has_flooded = true;
        for (number, stranger) in strangers.iter_mut().enumerate() {
            let _closed_already = stranger.write_all(if number % 8 == 0 { &[0xff; 64] } else { &hello });
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(has_flooded)
}
