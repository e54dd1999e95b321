//! The steps of an episode: what an operator or a tool may do, and what may go wrong. To add one, add a row to a table.
//! A step notes its causes (`events.rs`) before it acts.

mod faults;
mod mistakes;
mod operations;
mod slots;

use std::fmt;

use anyhow::{Context, Result, bail};
use nix::unistd::geteuid;

pub(super) use self::faults::{FAULTS, OLD_COPY};
pub(super) use self::operations::OPERATIONS;
pub(super) use self::slots::{close_open_slots, discard_returned_keys, is_target_full};
use super::checks::http_status;
use super::findings::{Cause, Check};
use super::run::Run;
use super::scenario::Step;
use super::session::command;
use crate::calls::GROUP_SLOTS;
use crate::cgroup::Cgroup;
use crate::cluster::tags;
use crate::server::tool;

/// Follows a single fault or any slowness, and keeps it in place until the other nodes serve again or admit that they cannot.
pub(super) static AWAIT_SERVICE: StepKind = StepKind::new(
    "await-service",
    "cluster three-nodes",
    Argument::None,
    await_service,
);

/// Steps that no seed draws. They act behind the back of the checks, to show that those notice.
static PLANTED: &[StepKind] = &[
    // Sends a command to a node's own port.
    StepKind::new("send", "", Argument::NodeAndCommand, |run, step, node| {
        run.call(node, &step.line()).map(|_| true)
    }),
    // From now on, whatever takes longer than the step's time counts as hung.
    StepKind::new("lose-patience", "", Argument::None, |run, step, _| {
        Ok(run
            .shared
            .short_patience
            .set(std::time::Duration::from_millis(step.ms))
            .is_ok())
    }),
    // Truncates the files of the complete backups.
    StepKind::new("damage-backups", "", Argument::None, damage_backups),
];

/// A kind of step.
pub(super) struct StepKind {
    pub name: &'static str,
    /// See [`super::Features::satisfy`].
    pub needs: &'static str,
    pub argument: Argument,
    pub equipment: Equipment,
    /// How often it is drawn, relative to the others of its table.
    pub weight: u32,
    /// Performs the step on a node. Returns `false` if it is not possible now, and an error if the server refuses it.
    pub run: fn(&mut Run<'_>, &Step, usize) -> Result<bool>,
}

/// What a seed draws for a step, besides its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Argument {
    None,
    Shard,
    Node,
    /// A directive that CONFIG SET can change, and a value.
    Setting,
    NodeAndSetting,
    NodeAndCommand,
}

/// What a step needs from the machine. A run sets it up only if one of its steps needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Equipment {
    None,
    /// A network namespace for each node.
    Hosts,
    /// A file system for each node.
    Disks,
    Clocks,
    Cgroups,
    /// `strace`, attached to a node.
    Tracer,
}

/// Returns all kinds of step.
pub(super) fn all() -> impl Iterator<Item = &'static StepKind> + Clone {
    OPERATIONS
        .iter()
        .chain(FAULTS)
        .chain([&AWAIT_SERVICE])
        .chain(PLANTED)
}

impl StepKind {
    const fn new(
        name: &'static str,
        needs: &'static str,
        argument: Argument,
        run: fn(&mut Run<'_>, &Step, usize) -> Result<bool>,
    ) -> Self {
        StepKind {
            name,
            needs,
            argument,
            equipment: Equipment::None,
            weight: 1,
            run,
        }
    }

    const fn with(mut self, equipment: Equipment) -> Self {
        self.equipment = equipment;
        self
    }

    const fn weight(mut self, weight: u32) -> Self {
        self.weight = weight;
        self
    }
}

impl PartialEq for StepKind {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl fmt::Debug for StepKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl Argument {
    pub fn has_words(self) -> bool {
        matches!(self, Self::Setting | Self::NodeAndSetting | Self::NodeAndCommand)
    }
}

impl Equipment {
    pub const ALL: [Equipment; 5] = [
        Self::Hosts,
        Self::Disks,
        Self::Clocks,
        Self::Cgroups,
        Self::Tracer,
    ];

    pub fn is_available(self) -> bool {
        let (is_root, has) = (geteuid().is_root(), |program| tool(program, "").is_ok());
        match self {
            Self::None => true,
            Self::Hosts => is_root && has("ip"),
            Self::Disks => is_root && has("mkfs.ext4"),
            Self::Clocks => has("faketime"),
            Self::Cgroups => Cgroup::new().is_ok(),
            Self::Tracer => has("strace") && (is_root || !restricts_tracing()),
        }
    }

    pub fn requirement(self) -> &'static str {
        match self {
            Self::None => "nothing",
            Self::Hosts => "root and iproute2",
            Self::Disks => "root and e2fsprogs",
            Self::Clocks => "faketime",
            Self::Cgroups => "root and cgroups with the memory and CPU controllers",
            Self::Tracer => "strace, and the right to trace a process",
        }
    }
}

/// Returns `true` if only root may trace a process that is not its child.
fn restricts_tracing() -> bool {
    std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope").is_ok_and(|scope| scope.trim() != "0")
}

/// Returns `true` if the primary of `slot` has restarted without its replicas, and reports that it is not ready. It is alive,
/// so the cluster stays up, and the other nodes serve their own slots.
fn is_unconfirmed_and_unready(run: &Run<'_>, slot: u16) -> bool {
    let owner = run.layout.shards.iter().find(|shard| shard.owns(slot));
    run.events.steps.contains(&"unconfirmed-primary")
        && owner.is_some_and(|shard| {
            let status = http_status(run.machines.cluster.admin_address(shard.primary), "/readyz");
            run.events.endings.contains_key(&shard.primary) && status.is_ok_and(|status| status == 503)
        })
}

/// A shard with a replica must serve again although one node stays away. Any other shard may stay down, but a node must
/// not claim to be ready while it cannot serve.
fn await_service(run: &mut Run<'_>, _: &Step, _: usize) -> Result<bool> {
    let shared = run.shared;
    let is_slowness = run
        .events
        .steps
        .iter()
        .all(|name| faults::SLOWNESS.contains(name));
    let is_tolerated = match run.events.steps[..] {
        [] => return Ok(false),
        _ if is_slowness => true,
        [fault] => {
            faults::TOLERATED.contains(&fault)
                && run.layout.members().len() >= 3
                && run.layout.shards.iter().all(|shard| !shard.replicas.is_empty())
        }
        _ => return Ok(false),
    };
    let is_promised =
        is_tolerated && shared.has("!min-in-sync-replicas !min-replicas-to-write !replication-acks=none");
    if !is_promised
        && (shared.has("cluster-require-full-coverage=no") || run.events.causes.contains(&Cause::DiskFault))
    {
        return Ok(false);
    }
    let page = if shared.has("one-address") {
        "/readyz/standalone"
    } else {
        "/readyz"
    };
    for node in run
        .nodes()
        .into_iter()
        .filter(|node| is_slowness || !run.events.down.contains(node))
    {
        let served = shared.eventually(|| {
            for slot in GROUP_SLOTS {
                let mut session = shared.admin_session().through(node);
                session.is_impatient = !is_slowness;
                let key = format!("{{{}}}probe", tags()[usize::from(slot)]);
                let line = format!("{} {key}", if is_promised { "DEL" } else { "EXISTS" });
                if session.try_call(&key, &[command(&line)]).reply().is_some() {
                    continue;
                } else if is_promised {
                    bail!(
                        "no service while {}",
                        if is_slowness {
                            "nodes are slow"
                        } else {
                            "one node is away"
                        }
                    );
                } else if is_unconfirmed_and_unready(run, slot) {
                    continue;
                } else if http_status(run.machines.cluster.admin_address(node), page)
                    .is_ok_and(|status| status == 200)
                {
                    bail!("a node is ready, but cannot serve");
                }
                break;
            }
            Ok(())
        });
        if let Err(error) = served {
            let check = if is_promised {
                Check::Ending
            } else {
                Check::Agreement
            };
            shared.suspect(
                check,
                &error.root_cause().to_string(),
                format!("through node {node}"),
                &[],
            );
            break;
        }
    }
    Ok(true)
}

fn damage_backups(run: &mut Run<'_>, _: &Step, _: usize) -> Result<bool> {
    for (name, _) in &run.events.backups {
        let folder = run.backup_folder().join(name);
        run.shared.eventually(|| {
            std::fs::metadata(folder.join("manifest.json")).context("the backup is not complete")
        })?;
        for entry in std::fs::read_dir(folder)? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "rdb") {
                std::fs::write(path, "")?;
            }
        }
    }
    Ok(true)
}
