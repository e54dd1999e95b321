//! What an operator or a tool may do. Most operations only start their work, so that the next step can meet it.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};

use super::Argument::{self, Node, NodeAndSetting, Setting, Shard};
use super::{StepKind, slots};
use crate::calls::GROUP_SLOTS;
use crate::cluster::tags;
use crate::server::{Options, Role, Server, copy_folder};
use crate::swarm::checks::http_status;
use crate::swarm::findings::{Cause, Check};
use crate::swarm::loss::Ending;
use crate::swarm::run::{Run, maxmemory};
use crate::swarm::scenario::Step;
use crate::swarm::session::{PASSWORD, command};
use crate::wait::poll_until;

/// The time that each failover of the step `failback` may take until the old primary is a replica.
const FAILBACK_WINDOW: Duration = Duration::from_secs(10);
/// The same time during a network fault, which may prevent the failover until the steps have ended.
const SHORT_FAILBACK_WINDOW: Duration = Duration::from_secs(2);
/// The longest time from SIGTERM to the exit of a node whose drain fails: 90 s of being blocked, and the attempts in between.
const FAILING_DRAIN_TIME: Duration = Duration::from_secs(240);

pub(in crate::swarm) static OPERATIONS: &[StepKind] = &[
    StepKind::new("bgsave", "", Node, |run, _, node| {
        start_job(run, node, "BGSAVE SCHEDULE")
    })
    .weight(2),
    StepKind::new("rewrite", "appendonly", Node, |run, _, node| {
        start_job(run, node, "BGREWRITEAOF")
    })
    .weight(2),
    StepKind::new("backup", "", Shard, backup).weight(4),
    // Writes some keys and notes the time. After the episode, the log archive must restore it, with those keys.
    StepKind::new("undo", "backup-log-interval", Argument::None, note_undo_time).weight(4),
    // A tool asks for a snapshot with SYNC, and reads none of it for the step's time.
    StepKind::new("unread-sync", "", Node, unread_sync),
    // A server without cluster mode starts from a copy of the node's AOF, and must serve.
    StepKind::new(
        "copy-without-cluster",
        "cluster appendonly !encryption-key-file !tier-dir !appenddirname !appendfilename",
        Node,
        start_copy_without_cluster,
    )
    .weight(2),
    // The primary closes the connections of its replicas.
    StepKind::new("drop-replicas", "replicas", Shard, drop_replicas),
    StepKind::new("failover", "replicas", Shard, failover).weight(4),
    // The old primary takes its role back as soon as it can.
    StepKind::new("failback", "cluster replicas", Shard, fail_over_and_back).weight(2),
    StepKind::new("forced-failover", "cluster replicas", Shard, |run, step, _| {
        let replica = replica_to_promote(run, step);
        let result = promote(run, step, "CLUSTER FAILOVER FORCE");
        // After an error, the failover may still happen.
        if !matches!(result, Ok(false)) {
            run.cause(Cause::Outage);
            run.events.forced_promotions.extend(replica);
        }
        result
    }),
    // SIGTERM, and a start with another value of one directive.
    StepKind::new("restart", "", NodeAndSetting, |run, step, node| {
        restart(run, &[node], |run| {
            if let [name, value] = &step.words[..] {
                run.machines.cluster.set_at_next_start(node, name, value);
            }
        })
    })
    .weight(4),
    StepKind::new("restart-all", "", Argument::None, |run, _, _| {
        restart(run, &run.nodes(), |_| ())
    }),
    // All nodes restart with a password in their configuration.
    StepKind::new("add-password", "!password", Argument::None, |run, _, _| {
        restart(run, &run.nodes(), |run| {
            run.machines.cluster.set_password(PASSWORD);
            run.shared.has_password.store(true, Relaxed);
        })
    }),
    StepKind::new("config-set", "", Setting, |run, step, _| {
        let [name, value] = &step.words[..] else {
            return Ok(false);
        };
        set_everywhere(run, name, value)
    })
    .weight(2),
    StepKind::new("toggle-aof", "!tier-durable", Argument::None, toggle_aof),
    // `maxmemory` of one node drops below its data until the end of the episode.
    StepKind::new("squeeze", "!maxmemory-policy !tier-dir", Shard, squeeze),
    // CLIENT PAUSE WRITE for the step's time.
    StepKind::new("pause", "one-address", Argument::None, pause),
    // Writes to databases that no workload uses, and swaps and flushes them.
    StepKind::new("other-databases", "one-address", Argument::None, |run, _, _| {
        let mut session = run.shared.admin_session().in_database(9);
        // A frozen node resumes only after this step.
        session.is_impatient = true;
        for line in [
            "MSET a 1 b 2 c 3",
            "COPY a a DB 10 REPLACE",
            "SWAPDB 9 10",
            "FLUSHDB ASYNC",
        ] {
            session.call("", &[command(line)]);
        }
        Ok(true)
    }),
    // What monitoring tools and consoles send.
    StepKind::new("inspect", "", Node, inspect),
    StepKind::new("migrate", "shards", Shard, slots::migrate).weight(4),
    StepKind::new("reshard", "shards !stated-shape", Shard, slots::reshard).weight(3),
    StepKind::new(
        "interrupted-reshard",
        "shards !stated-shape",
        Shard,
        slots::leave_open,
    )
    .weight(2),
    StepKind::new("grow", "cluster", Argument::None, slots::grow).weight(2),
    StepKind::new("drain", "shards", Shard, slots::drain).weight(2),
    StepKind::new("replace", "cluster", Node, slots::replace).weight(2),
];

/// Returns `true` if none of the nodes is dead or impaired. An operator does not wait for such a node.
pub(super) fn are_up(run: &Run<'_>, nodes: &[usize]) -> bool {
    nodes.iter().all(|node| !run.events.down.contains(node))
}

fn start_job(run: &mut Run<'_>, node: usize, line: &str) -> Result<bool> {
    if !are_up(run, &[node]) {
        return Ok(false);
    }
    match run.call(node, line) {
        Err(error) if error.to_string().contains("in progress") => Ok(false),
        reply => reply.map(|_| true),
    }
}

fn backup(run: &mut Run<'_>, _: &Step, node: usize) -> Result<bool> {
    // A scheduled backup may be running, or the one that the log archive starts with.
    let is_busy = |run: &Run<'_>| {
        run.info(node, "INFO persistence")
            .is_ok_and(|info| info.number("backup_in_progress") > 0)
    };
    if !are_up(run, &[node]) || is_busy(run) {
        return Ok(false);
    }
    match run.text(node, "HF.BACKUP START") {
        Ok(name) => run.events.backups.push((name, node)),
        Err(error)
            if run.shared.has("backup-interval/backup-log-interval")
                && format!("{error:#}").contains("already running") =>
        {
            return Ok(false);
        }
        Err(error) => return Err(error),
    }
    Ok(true)
}

fn note_undo_time(run: &mut Run<'_>, _: &Step, _: usize) -> Result<bool> {
    let is_archiving = |node| {
        run.info(node, "INFO persistence")
            .is_ok_and(|info| info.get("backup_log_status") == "ok")
    };
    let mut primaries = run.layout.shards.iter().map(|shard| shard.primary);
    if !primaries.all(|node| !are_up(run, &[node]) || is_archiving(node)) {
        return Ok(false);
    }
    let mut session = run.shared.session();
    session.is_impatient = true;
    for slot in GROUP_SLOTS {
        let key = format!(
            "{{{}}}undo:{}",
            tags()[usize::from(slot)],
            UNIX_EPOCH.elapsed()?.as_micros()
        );
        let reply = session.call(&key, &[command(&format!("SET {key} 1"))]).reply();
        run.events.undo_keys.extend(reply.map(|_| key));
    }
    // A restore may leave out the last second without a warning.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    run.events.undo_time = Some(now.as_secs() + 2);
    std::thread::sleep(Duration::from_secs(now.as_secs() + 2) - now);
    Ok(true)
}

fn unread_sync(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    if !are_up(run, &[node]) {
        return Ok(false);
    }
    let mut tool = run.connect(node)?;
    tool.send(&["SYNC"])?;
    std::thread::sleep(Duration::from_millis(step.ms));
    Ok(true)
}

fn start_copy_without_cluster(run: &mut Run<'_>, _: &Step, node: usize) -> Result<bool> {
    if !run.protection.has_aof || !are_up(run, &[node]) {
        return Ok(false);
    }
    let (folder, directory) = ("appendonlydir", tempfile::tempdir()?);
    let original = run.machines.cluster.data_dir(node).join(folder);
    let options = Options::new()
        .dir(directory.path())
        .directive("appendonly", "yes");
    // The node writes during the copy, which may therefore be unusable.
    let started = copy_folder(&original, &directory.path().join(folder))
        .and_then(|()| Server::start(Role::Subject, &options));
    let Ok(server) = started else { return Ok(false) };
    let reply = server.connect()?.command("SET copy 1")?;
    ensure!(!reply.is_error(), "{reply:?}");
    Ok(true)
}

fn drop_replicas(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    if !are_up(run, &[node]) {
        return Ok(false);
    }
    run.cause(Cause::Disturbance);
    for replica in run.layout.shard(step.shard).replicas.clone() {
        run.events.disturbed.insert(replica);
    }
    run.call(node, "CLIENT KILL TYPE replica").map(|_| true)
}

fn failover(run: &mut Run<'_>, step: &Step, primary: usize) -> Result<bool> {
    if run.shared.has("cluster") {
        return promote(run, step, "CLUSTER FAILOVER");
    }
    let &[replica] = &run.layout.shard(0).replicas[..] else {
        return Ok(false);
    };
    // FAILOVER would wait for the link, which heals only after this step.
    if run.events.has_network_fault || !are_up(run, &[primary, replica]) || run.ensure_settled().is_err() {
        return Ok(false);
    }
    run.begin_change();
    run.cause(Cause::UnsafeReads);
    run.call(primary, "FAILOVER")?;
    run.shared.eventually(|| {
        let info = run.info(primary, "INFO replication")?;
        ensure!(
            info.get("role") == "slave" && info.get("master_failover_state") == "no-failover",
            "it does not end"
        );
        Ok(())
    })?;
    run.shared.primary.store(replica, Relaxed);
    let cluster = &mut run.machines.cluster;
    let address = cluster.replication_address(replica);
    cluster.set_at_next_start(
        primary,
        "replicaof",
        &format!("{} {}", address.ip(), address.port()),
    );
    cluster.set_at_next_start(replica, "replicaof", "no one");
    run.layout = run.ask_layout()?;
    Ok(true)
}

fn fail_over_and_back(run: &mut Run<'_>, step: &Step, primary: usize) -> Result<bool> {
    if !are_up(run, &[primary]) || !promote(run, step, "CLUSTER FAILOVER")? {
        return Ok(false);
    }
    // The old primary refuses until it is a replica.
    if poll_until(failback_window(run), || {
        Ok(run.call(primary, "CLUSTER FAILOVER").ok())
    })?
    .is_none()
    {
        run.note("the old primary has not taken over again");
    }
    Ok(true)
}

fn failback_window(run: &Run<'_>) -> Duration {
    match run.events.has_network_fault {
        true => SHORT_FAILBACK_WINDOW,
        false => FAILBACK_WINDOW,
    }
}

fn replica_to_promote(run: &Run<'_>, step: &Step) -> Option<usize> {
    let replicas = &run.layout.shard(step.shard).replicas;
    replicas.iter().copied().find(|replica| are_up(run, &[*replica]))
}

fn promote(run: &mut Run<'_>, step: &Step, line: &str) -> Result<bool> {
    let Some(replica) = replica_to_promote(run, step) else {
        return Ok(false);
    };
    // The replica of a new cluster may still be syncing, and a `failback` only starts its second failover.
    let timeout = match run.events.steps.last() == Some(&"failback") {
        true => failback_window(run),
        false => Duration::ZERO,
    };
    let is_linked = || {
        let info = run.info(replica, "INFO replication")?;
        Ok((info.get("master_link_status") == "up").then_some(()))
    };
    if are_up(run, &run.nodes()) && poll_until(timeout, is_linked)?.is_none() {
        return Ok(false);
    }
    run.begin_change();
    run.call(replica, line).map(|_| true)
}

/// Stops nodes with SIGTERM, calls `meanwhile`, and starts them again.
pub(super) fn restart(
    run: &mut Run<'_>,
    nodes: &[usize],
    meanwhile: impl FnOnce(&mut Run<'_>),
) -> Result<bool> {
    if !are_up(run, nodes) || !nodes.iter().all(|node| run.machines.is_unimpaired(*node)) {
        return Ok(false);
    }
    let was_faulty = run.shared.has_fault.load(Relaxed);
    run.begin_change();
    nodes
        .iter()
        .for_each(|node| run.hit(*node, Some(Ending::Shutdown)));
    let stopwatch = run.shared.stalls.stopwatch();
    let shared = run.shared;
    let may_drain = shared.has("cluster-drain-on-sigterm=yes");
    let is_late = || {
        shared.is_late(stopwatch) && (!may_drain || shared.stalls.has_exceeded(stopwatch, FAILING_DRAIN_TIME))
    };
    let statuses = run.machines.shut_down(nodes, is_late)?;
    for (&node, status) in nodes.iter().zip(statuses) {
        let symptom = match status {
            Some(status) if status.success() => continue,
            Some(_) => "a node exits with an error after SIGTERM",
            None => "SIGTERM does not end a node",
        };
        // A node refuses to shut down while it writes its first append-only file.
        let is_refused = status.is_none() && run.events.steps.contains(&"toggle-aof");
        let is_forced = status.is_some() && has_abandoned_wasteful_request(run, node);
        if !is_refused && !is_forced {
            shared.suspect(Check::Ending, symptom, format!("node {node}: {status:?}"), &[]);
        }
        run.hit(node, Some(Ending::Crash));
    }
    meanwhile(run);
    // The end of the episode reports a node that does not start.
    let are_started = nodes.iter().filter(|node| run.heal_node(**node).is_ok()).count() == nodes.len();
    if are_started && !was_faulty {
        run.end_faults();
    }
    Ok(true)
}

/// Returns `true` if the node's last shutdown gave up on one of the slow requests of the workload `wasteful`, and claims to
/// have lost nothing (`docs/guide/configuration.md`). Fifty of them on one key can take longer than a shutdown waits.
fn has_abandoned_wasteful_request(run: &Run<'_>, node: usize) -> bool {
    let log = std::fs::read(run.shared.output.join(format!("node{node}.log"))).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let shutdown = log.rsplit("Received SIGTERM").next().unwrap_or_default();
    run.shared.has("wasteful")
        && [
            "Nothing that was acknowledged is lost",
            "The final save has completed",
        ]
        .iter()
        .any(|claim| shutdown.contains(claim))
        && ["srandmember", "hrandfield", "zrandmember"]
            .iter()
            .any(|name| shutdown.contains(&format!("Exiting without waiting any longer for '{name}'")))
}

fn set_everywhere(run: &mut Run<'_>, name: &str, value: &str) -> Result<bool> {
    if !are_up(run, &run.nodes()) {
        return Ok(false);
    }
    // Continue after an error, so that all nodes have the same value at their next start.
    let results: Vec<_> = run
        .nodes()
        .into_iter()
        .map(|node| run.set(node, name, value))
        .collect();
    results.into_iter().collect::<Result<()>>().map(|()| true)
}

fn toggle_aof(run: &mut Run<'_>, _: &Step, _: usize) -> Result<bool> {
    // An earlier step may have left a node loading, which would miss the change.
    if !run.events.steps.is_empty() {
        return Ok(false);
    }
    run.protection.has_aof ^= true;
    set_everywhere(
        run,
        "appendonly",
        if run.protection.has_aof { "yes" } else { "no" },
    )
}

fn squeeze(run: &mut Run<'_>, _: &Step, node: usize) -> Result<bool> {
    if !are_up(run, &[node]) {
        return Ok(false);
    }
    run.cause(Cause::MemoryFull);
    let before = maxmemory(run.scenario, node).unwrap_or_default();
    run.events
        .remedies
        .push((node, format!("CONFIG SET maxmemory {before}")));
    let used = run.info(node, "INFO memory")?;
    let counted = used
        .number("used_memory")
        .saturating_sub(used.number("mem_not_counted_for_evict"));
    run.call(node, &format!("CONFIG SET maxmemory {}", counted.max(1)))
        .map(|_| true)
}

fn pause(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    if !are_up(run, &run.nodes()) {
        return Ok(false);
    }
    run.cause(Cause::Disturbance);
    let (shared, began) = (run.shared, Instant::now());
    let reply = shared
        .admin_session()
        .call("", &[command(&format!("CLIENT PAUSE {} WRITE", step.ms))])
        .reply();
    reply.context("CLIENT PAUSE is not answered")?;
    let write = move |slot: u16| {
        let key = format!("{{{}}}probe", tags()[usize::from(slot)]);
        let reply = shared
            .session()
            .call(&key, &[command(&format!("DEL {key}"))])
            .reply();
        // The server's clock has whole milliseconds.
        if reply.is_some() && began.elapsed() + Duration::from_millis(10) < Duration::from_millis(step.ms) {
            shared.suspect(
                Check::Replies,
                "a write succeeds during CLIENT PAUSE",
                format!("slot {slot}"),
                &[Cause::OtherStep, Cause::Stall],
            );
        }
    };
    std::thread::scope(|scope| GROUP_SLOTS.map(|slot| scope.spawn(move || write(slot))).map(drop));
    Ok(true)
}

fn inspect(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    if !are_up(run, &[node]) {
        return Ok(false);
    }
    let mut monitor = run.connect(node)?;
    monitor.send(&["MONITOR"])?;
    for line in [
        "INFO everything",
        "CLIENT LIST",
        "MEMORY STATS",
        "MEMORY DOCTOR",
        "SLOWLOG GET",
        "LATENCY LATEST",
        "CONFIG GET *",
        "KEYS *",
        "RANDOMKEY",
    ] {
        run.call(node, line)?;
    }
    http_status(run.machines.cluster.admin_address(node), "/metrics")?;
    std::thread::sleep(Duration::from_millis(step.ms));
    Ok(true)
}
