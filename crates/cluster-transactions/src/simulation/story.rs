//! The phases of one run: requests under faults, recovery, requests without faults, and the check of the history.
//!
//! Must not know: single faults and requests.

use super::Checked;
use super::clients::{Command, Expected, Plan};
use super::faults::Faults;
use super::history;
use super::world::{Counts, GROUPS, STEPS_PER_TICK, World, group_id, group_index};
use crate::{HoldTable, Record, Target, Usage, Verdict};

const FAULTY_STEPS: u64 = 1000;
const CALM_STEPS: u64 = 100;
/// The longest time for which a stall, a deposed primary or a late message outlasts the end of the faults.
const RECOVERY_STEPS: u64 = 300;

/// Runs one seed. With `is_traced`, prints every action and fault.
pub fn run(seed: u64, is_traced: bool) -> Checked<Counts> {
    let mut world = World::new(seed, is_traced);
    let clients = world.random.pick(&[2, 4, 7]);
    let loses_group = world.random.one_in(8);
    for step in 0..FAULTY_STEPS {
        if loses_group && step == FAULTY_STEPS - 100 {
            let group = world.random.index(GROUPS);
            world.lose_group(group);
        }
        step_with_load(&mut world, clients, Expected::Anything)?;
    }

    world.faults = Faults::none();
    run_until(&mut world, "a request never ends", |world| {
        world.clients.is_empty()
    })?;
    let lost = world.groups.iter().position(|group| group.is_lost);
    if let Some(lost) = lost {
        (0..RECOVERY_STEPS).try_for_each(|_| world.step())?;
        request_key_in_doubt(&mut world, lost)?;
    }
    run_until(&mut world, "something stays held or remembered", |world| {
        lost.inspect(|&lost| act_as_operator(world, lost));
        is_idle(world)
    })?;

    // Without faults, conflicts alone must not fail a request.
    (0..CALM_STEPS).try_for_each(|_| step_with_load(&mut world, 7, Expected::Success))?;
    run_until(
        &mut world,
        "something stays held or remembered without a fault",
        is_idle,
    )?;

    let data = std::array::from_fn(|key| {
        let group = &world.groups[world.owners[key]];
        if group.is_lost {
            Vec::new()
        } else {
            group.members[group.primary].store.data[key].clone()
        }
    });
    history::check(&world.requests, &data)?;
    Ok(world.counts)
}

fn step_with_load(world: &mut World, clients: usize, expected: Expected) -> Checked {
    if world.clients.len() < clients && world.random.one_in(2) {
        world.begin_random(expected);
    }
    if world.random.one_in(10) {
        world.write_directly()?;
    }
    world.step()
}

/// Steps until the condition holds, for at most the time that recovery and one request may take.
fn run_until(world: &mut World, violation: &str, is_done: impl Fn(&mut World) -> bool) -> Checked {
    for _ in 0..RECOVERY_STEPS + world.limits.request_ticks * STEPS_PER_TICK {
        if is_done(world) {
            return Ok(());
        }
        world.step()?;
    }
    Err(violation.to_owned())
}

/// Writes a key that a transaction of the lost coordinator still holds. The request must report the held key.
fn request_key_in_doubt(world: &mut World, lost: usize) -> Checked {
    let live = world.groups.iter().filter(|group| !group.is_lost);
    let mut records = live.flat_map(|group| group.members[group.primary].store.records.iter());
    let key = records.find_map(|record| match record {
        Record::Prepared { id, work, .. } if id.coordinator == group_id(lost) => {
            match work.holds.keys().next()? {
                Target::Key { slot, .. } => Some(usize::from(*slot)),
                Target::Node => None,
            }
        }
        Record::Prepared { .. } | Record::Decided { .. } | Record::Closed(_) => None,
    });
    drop(records);
    if let Some(key) = key {
        let commit = vec![(Some(key), Command::Add(0))];
        world.begin(
            world.owners[key],
            Plan {
                commit,
                ..Plan::default()
            },
            Expected::Held,
        );
    }
    run_until(world, "a request for a key in doubt never ends", |world| {
        world.clients.is_empty()
    })
}

/// Decides the transactions of the lost group as its last log does, and stops waiting for its confirmations.
fn act_as_operator(world: &mut World, lost: usize) {
    let records = |world: &World, group: usize| {
        world.groups[group].members[world.groups[group].primary]
            .store
            .records
            .clone()
    };
    let decisions = records(world, lost);
    for group in (0..GROUPS).filter(|&group| group != lost) {
        for record in records(world, group).iter() {
            let machine = &mut world.groups[group].process().unwrap().machine;
            let &Record::Prepared { id, grant, .. } = record else {
                machine.give_up_on(group_id(lost));
                continue;
            };
            let is_committed = decisions.iter().any(|decision| {
                matches!(decision, Record::Decided { id: decided, participants }
                    if *decided == id && participants.get(&group_id(group)) == Some(&grant))
            });
            let verdict = if is_committed {
                Verdict::Commit
            } else {
                Verdict::Abort
            };
            if group_index(id.coordinator) == lost && machine.decide(id, verdict) {
                world.count("verdict of an operator");
            }
        }
    }
}

/// Returns `true` if all faults are over, and no member keeps anything about a transaction.
fn is_idle(world: &mut World) -> bool {
    let is_quiet = world.clients.is_empty() && world.network.is_empty() && world.migration.is_none();
    let live = world.groups.iter().filter(|group| !group.is_lost);
    let mut members = live.flat_map(|group| {
        group
            .members
            .iter()
            .enumerate()
            .map(|(i, m)| (i == group.primary, m))
    });
    is_quiet
        && members.all(|(is_primary, member)| {
            let is_clean = member.process.as_ref().map_or(!is_primary, |process| {
                world.now >= process.leased_from
                    && process.machine.usage() == Usage::default()
                    && process.keyspace.tables.borrow().iter().all(HoldTable::is_empty)
            });
            is_clean && world.now >= member.stalled_until && member.store.records.iter().next().is_none()
        })
}
