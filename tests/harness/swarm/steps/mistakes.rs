//! Mistakes of operators and applications. None of them may cost data.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::operations::{are_up, restart};
use crate::server::copy_folder;
use crate::swarm::findings::Cause;
use crate::swarm::run::Run;
use crate::swarm::scenario::Step;
use crate::swarm::session::{command, lock};

/// The names under which the server stores its own state among the users' functions.
const INTERNAL_LIBRARIES: &[&str] = &["holdfast_restore_incomplete"];
/// A staging copy can reach the cluster for this long.
const CONTACT_TIME: Duration = Duration::from_secs(4);

/// Starts a server once with an older append-only file or, if the step's time is below 500 ms, with none. It may refuse.
/// The operator notices, and starts it with the right file.
pub(super) fn start_with_wrong_files(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    if !run.events.steps.is_empty() || !run.protection.has_aof {
        return Ok(false);
    }
    let (aof, aside) = (
        run.machines.cluster.data_dir(node).join("appendonlydir"),
        tempfile::tempdir()?,
    );
    let (older, right) = (aside.path().join("older"), aside.path().join("right"));
    // A rewrite may delete a file during the copy.
    run.shared.eventually(|| replace(&older, Some(&aof)))?;
    let _in_progress = run.call(node, "BGREWRITEAOF");
    run.shared.eventually(|| run.ensure_settled())?;
    let mut swapped = Ok(());
    let is_possible = restart(run, &[node], |run| {
        swapped = (|| {
            replace(&right, Some(&aof))?;
            replace(&aof, (step.ms >= 500).then_some(&older))?;
            lock(&run.shared.entries)[node] = None;
            let started = run.machines.cluster.restart_node(node);
            run.note(&format!(
                "the start with the wrong file succeeds: {}",
                started.is_ok()
            ));
            std::thread::sleep(Duration::from_millis(step.ms));
            run.machines.cluster.kill(node);
            replace(&aof, Some(&right))
        })();
    })?;
    swapped.map(|()| is_possible)
}

/// Starts a server once with `appendonly no`, which it may refuse, and turns the AOF on. The operator notices that keys
/// are missing, and goes back to the files that the server has set aside.
pub(super) fn start_without_aof(run: &mut Run<'_>, step: &Step, node: usize) -> Result<bool> {
    if !run.events.steps.is_empty() || !run.protection.has_aof {
        return Ok(false);
    }
    let aof = run.machines.cluster.data_dir(node).join("appendonlydir");
    let (kept, aside) = (aof.join("appendonly.aof.lost-writes"), tempfile::tempdir()?);
    let mut repaired = Ok(());
    let is_possible = restart(run, &[node], |run| {
        lock(&run.shared.entries)[node] = None;
        let cluster = &mut run.machines.cluster;
        cluster.set_at_next_start(node, "appendonly", "no");
        let is_started = cluster.restart_node(node).is_ok();
        cluster.set_at_next_start(node, "appendonly", "yes");
        repaired = (|| {
            if is_started {
                cluster[node].ok("CONFIG SET appendonly yes")?;
                std::thread::sleep(Duration::from_millis(step.ms));
            }
            cluster.kill(node);
            if kept.exists() {
                copy_folder(&kept, aside.path())?;
                replace(&aof, Some(aside.path()))?;
            }
            Ok(())
        })();
    })?;
    repaired.map(|()| is_possible)
}

fn replace(folder: &Path, with: Option<&Path>) -> Result<()> {
    let _absent = std::fs::remove_dir_all(folder);
    with.map_or(Ok(()), |source| copy_folder(source, folder))
}

/// Starts copies of all nodes behind a firewall, and sends them TAKEOVER. Unless the step's time is below 500 ms, the
/// operator then follows the advice of the refusal, and makes a fork. Then the firewall opens.
pub(super) fn start_staging_copy(run: &mut Run<'_>, step: &Step, _: usize) -> Result<bool> {
    let (originals, count) = (run.nodes(), run.machines.cluster.count());
    let copies = Vec::from_iter(count..count + originals.len());
    if !are_up(run, &originals) || count + copies.len() > run.machines.cluster.clients() {
        return Ok(false);
    }
    // The nodes are frozen while they are copied.
    run.begin_fault();
    run.cause(Cause::Outage);
    run.machines.copy_disks()?;
    run.machines.cluster.network()?.part(&originals, &copies);
    run.removed.extend(&copies);
    let mut start = || {
        for (&original, &copy) in originals.iter().zip(&copies) {
            copy_folder(
                run.machines.old_copy(original).context("it was copied")?,
                &run.machines.cluster.data_dir(copy),
            )?;
            run.machines.cluster.add_node(&[])?;
        }
        let _refused = run.call(copies[0], "CLUSTER FAILOVER TAKEOVER");
        std::thread::sleep(CONTACT_TIME);
        if step.ms >= 500 {
            copies.iter().for_each(|copy| run.machines.cluster.kill(*copy));
            run.machines.cluster.fork("staging", &copies)?;
            for copy in &copies {
                run.machines.cluster.restart_node(*copy)?;
            }
            let meet = run.machines.cluster[copies[0]].meet_command();
            run.shared.eventually(|| {
                for copy in &copies[1..] {
                    let _slow_reply = run.call(*copy, &meet);
                }
                let state = run.info(copies[0], "CLUSTER INFO")?;
                ensure!(state.get("cluster_state") == "ok", "the fork does not serve");
                Ok(())
            })?;
        }
        run.machines.cluster.network()?.heal_all();
        std::thread::sleep(CONTACT_TIME);
        Ok(true)
    };
    let started = start();
    run.machines
        .kill(&Vec::from_iter(count..run.machines.cluster.count()))?;
    started
}

/// An application loads function libraries with names that the server uses itself. That may be refused.
pub(super) fn use_internal_names(run: &mut Run<'_>, _: &Step, node: usize) -> Result<bool> {
    if !are_up(run, &run.nodes()) {
        return Ok(false);
    }
    for name in INTERNAL_LIBRARIES {
        let code = format!("#!lua name={name}\nredis.register_function('f', function() end)");
        run.shared
            .session()
            .try_call("", &[[command("FUNCTION LOAD"), vec![code.into()]].concat()]);
        run.events
            .remedies
            .push((node, format!("FUNCTION DELETE {name}")));
    }
    Ok(true)
}
