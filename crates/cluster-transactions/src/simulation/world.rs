//! Time, the network, and the server that performs the actions of each primary.
//!
//! Time advances in *steps*. A message takes a few steps, and a tick is [`STEPS_PER_TICK`] steps.
//!
//! Must not know: the phases of a run.

use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::rc::Rc;

use bytes::Bytes;

use super::Checked;
use super::clients::{Client, Command, Program};
use super::faults::Faults;
use super::group::{Change, Entry, Group, MEMBERS, Member, Process};
use super::history::{KEYS, Observation, Request, Version};
use super::migration::Migration;
use super::random::Random;
use crate::{Action, GroupId, Limits, Message, Record, Stripes, TransactionId};

pub const GROUPS: usize = 3;
pub const STEPS_PER_TICK: u64 = 10;

/// How often each kind of event happened.
pub type Counts = BTreeMap<&'static str, u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Node {
    pub group: usize,
    pub member: usize,
}

pub struct World {
    pub random: Random,
    pub now: u64,
    pub limits: Limits,
    pub faults: Faults,
    pub groups: [Group; GROUPS],
    /// The node group that owns each key.
    pub owners: [usize; KEYS],
    pub migration: Option<Migration>,
    /// The messages in flight, by arrival time.
    pub network: BTreeMap<u64, Vec<Packet>>,
    pub clients: Vec<Client>,
    pub requests: Vec<Request>,
    /// The opaque commands and replies are indexes into these two lists.
    pub programs: Vec<Program>,
    pub replies: Vec<Vec<Observation>>,
    pub counts: Counts,
    is_traced: bool,
}

pub struct Packet {
    from: GroupId,
    to: usize,
    id: TransactionId,
    message: Message,
}

pub fn group_id(index: usize) -> GroupId {
    GroupId([index as u8; 20])
}

pub fn group_index(id: GroupId) -> usize {
    usize::from(id.0[0])
}

pub fn encode(index: usize) -> Bytes {
    Bytes::copy_from_slice(&index.to_le_bytes())
}

/// Returns `None` for empty bytes.
pub fn decode(bytes: &[u8]) -> Option<usize> {
    bytes.try_into().ok().map(usize::from_le_bytes)
}

impl World {
    pub fn new(seed: u64, is_traced: bool) -> Self {
        let mut random = Random(seed);
        let is_tight = random.one_in(8);
        let mut limit = |tight| {
            if is_tight && random.one_in(2) {
                tight
            } else {
                usize::MAX
            }
        };
        let limits = Limits {
            request_ticks: 50,
            hold_wait_ticks: 30,
            silence_ticks: 4,
            coordinated: limit(2),
            parts: limit(3),
            part_bytes: limit(4000),
            gated: limit(6),
        };
        Self {
            faults: Faults::choose(&mut random),
            random,
            now: 0,
            limits,
            groups: std::array::from_fn(|index| Group::new(group_id(index))),
            owners: std::array::from_fn(|key| key * GROUPS / KEYS),
            migration: None,
            network: BTreeMap::new(),
            clients: Vec::new(),
            requests: Vec::new(),
            programs: Vec::new(),
            replies: Vec::new(),
            counts: Counts::new(),
            is_traced,
        }
    }

    pub fn step(&mut self) -> Checked {
        self.now += 1;
        self.inject_faults();
        for (index, group) in self
            .groups
            .iter_mut()
            .enumerate()
            .filter(|(_, group)| !group.is_lost)
        {
            for member in &mut group.members {
                member.process.take_if(|process| self.now >= process.ends_at);
            }
            if group.process().is_none() && self.now >= group.starts_at {
                group.start_primary(self.limits, self.owners.map(|owner| owner == index));
            }
            group.replicate(self.now, self.faults.replication_delay, &mut self.random);
        }
        self.advance_migration();
        for packet in self.network.remove(&self.now).unwrap_or_default() {
            if let Some(node) = self.route(packet.to) {
                self.process(node)
                    .machine
                    .receive(packet.from, packet.id, packet.message);
            }
        }
        self.advance_clients();
        for group in 0..GROUPS {
            for member in 0..MEMBERS {
                if self.groups[group].members[member].process.is_some() {
                    self.serve(Node { group, member })?;
                }
            }
        }
        Ok(())
    }

    /// Returns a node that acts as the group's primary. A stale view sometimes chooses a deposed one.
    pub fn route(&mut self, group: usize) -> Option<Node> {
        let member = if self.random.one_in(2) {
            self.random.index(MEMBERS)
        } else {
            self.groups[group].primary
        };
        let mut candidates = [member, self.groups[group].primary].into_iter();
        let member = candidates.find(|&member| self.groups[group].members[member].process.is_some())?;
        Some(Node { group, member })
    }

    pub fn member(&mut self, node: Node) -> &mut Member {
        &mut self.groups[node.group].members[node.member]
    }

    pub fn process(&mut self, node: Node) -> &mut Process {
        self.member(node).process.as_mut().unwrap()
    }

    pub fn log(&mut self, node: Node, changes: Vec<Change>, record: Option<Record>) {
        if record.is_some() {
            self.maybe_fail_at_record(node);
        }
        self.member(node).append(Rc::new(Entry { changes, record }));
    }

    pub fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    pub fn trace(&self, event: Arguments) {
        if self.is_traced {
            println!("{:5} {event}", self.now);
        }
    }

    /// Runs a program on a node's data. Logs its writes with the record, and returns what it saw.
    pub fn run_program(&mut self, node: Node, commands: &[u8], record: Option<Record>) -> Checked<Bytes> {
        let program = decode(commands)
            .map(|index| self.programs[index].clone())
            .unwrap_or_default();
        let keyspace = self.process(node).keyspace.clone();
        let data = &self.member(node).store.data;
        let (mut seen, mut changes) = (Vec::new(), Vec::new());
        for (selected, command) in program.commands {
            if selected.is_some_and(|key| !keyspace.serves(key as u16)) {
                return Err(format!(
                    "request {} uses a key on a node that lacks it",
                    program.request
                ));
            }
            for key in (0..KEYS).filter(|&key| selected.map_or(keyspace.serves(key as u16), |k| k == key)) {
                let position = data[key].len() - 1;
                let version = data[key][position];
                seen.push(Observation {
                    key,
                    position,
                    version,
                });
                let balance = match command {
                    Command::Get => continue,
                    Command::Add(amount) => version.balance + amount,
                    Command::Set(balance) => balance,
                };
                changes.push(Change::Write(
                    key,
                    Version {
                        writer: Some(program.request),
                        balance,
                    },
                ));
            }
        }
        if !changes.is_empty() || record.is_some() {
            self.log(node, changes, record);
        }
        self.replies.push(seen);
        Ok(encode(self.replies.len() - 1))
    }

    /// Gives one process its inputs, and performs its actions.
    fn serve(&mut self, node: Node) -> Checked {
        let now = self.now;
        if (now + 3 * node.group as u64).is_multiple_of(STEPS_PER_TICK) {
            self.process(node).machine.tick();
        }
        while let Some(&(barrier, offset)) = self.process(node).barriers.front()
            && self.groups[node.group].is_gate_open(node.member, offset)
        {
            let process = self.process(node);
            process.barriers.pop_front();
            process.durable = process.durable.max(offset);
            process.machine.gate_passed(barrier);
        }
        loop {
            let process = self.process(node);
            for action in process.machine.poll(now >= process.leased_from) {
                self.trace(format_args!("{node:?} {action:?}"));
                self.perform(node, action)?;
            }
            let jobs = &mut self.process(node).jobs;
            let Some(index) = jobs.iter().position(|(due, _)| *due <= now) else {
                return self.check_memory(node);
            };
            let (_, job) = jobs.remove(index);
            self.run_job(node, job)?;
        }
    }

    fn perform(&mut self, node: Node, action: Action) -> Checked {
        match action {
            Action::Send(to, id, message) => self.send(node.group, group_index(to), id, &message),
            Action::Log(record) => self.log(node, Vec::new(), Some(record)),
            Action::AwaitGate(barrier) => {
                let offset = self.member(node).log.len();
                self.process(node).barriers.push_back((barrier, offset));
            }
            Action::Read(..) | Action::Check(..) | Action::Commit(..) => {
                let delay = if self.random.one_in(self.faults.slow_job) {
                    self.random.below(15)
                } else {
                    0
                };
                let due = self.now + delay;
                self.process(node).jobs.push((due, action));
            }
            Action::Continue(id, replies) => self.on_continue(id, &replies)?,
            Action::Retry(id) => self.on_retry(id)?,
            Action::Answer(id, result) => self.on_answer(id, result)?,
            Action::Drained(number) => self.on_drained(number),
        }
        Ok(())
    }

    fn run_job(&mut self, node: Node, action: Action) -> Checked {
        let rejection = Bytes::from_static(b"rejected");
        let (job, result) = if let Action::Commit(job, commands, record) = action {
            (job, Ok(self.run_program(node, &commands, record)?))
        } else if let Action::Read(job, commands) = action {
            // A slow read can outlast its holds, and then find that its slot has moved.
            (
                job,
                self.run_program(node, &commands, None).map_err(|_| rejection),
            )
        } else if let Action::Check(job, _) = action {
            let is_rejected = self.random.one_in(self.faults.rejection);
            (
                job,
                if is_rejected {
                    Err(rejection)
                } else {
                    Ok(Bytes::new())
                },
            )
        } else {
            unreachable!("{action:?} is not a job")
        };
        self.process(node).machine.finish(job, result);
        Ok(())
    }

    fn send(&mut self, from: usize, to: usize, id: TransactionId, message: &Message) {
        let is_cut = self.now < self.faults.cut_until[from][to] || self.groups[to].is_lost;
        if is_cut || self.random.one_in(self.faults.loss) {
            return;
        }
        for copy in 0..=u64::from(self.random.one_in(self.faults.duplicate)) {
            let is_late = copy > 0 || self.random.one_in(self.faults.late);
            let arrival = self.now + 1 + self.random.below(if is_late { 80 } else { 3 });
            let packet = Packet {
                from: group_id(from),
                to,
                id,
                message: message.clone(),
            };
            self.network.entry(arrival).or_default().push(packet);
        }
    }

    fn check_memory(&mut self, node: Node) -> Checked {
        let (usage, limits) = (self.process(node).machine.usage(), self.limits);
        // Answers and reports of handoffs are never dropped. Each client has one request, and handoffs are rare.
        let gated = limits.gated.saturating_add(self.clients.len() + 10);
        if usage.coordinated > limits.coordinated
            || usage.parts > limits.parts
            || usage.part_bytes > limits.part_bytes
            || usage.gated > gated
        {
            return Err(format!("memory is over its limit: {usage:?}"));
        }
        Ok(())
    }
}
