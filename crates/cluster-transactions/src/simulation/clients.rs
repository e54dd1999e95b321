//! The clients of a bank, and the part of the server that runs their requests on a coordinator.
//!
//! Must not know: replicas, the network.

use std::collections::BTreeMap;

use super::Checked;
use super::history::{KEYS, Observation, Request, check_total};
use super::world::{GROUPS, Node, World, decode, encode, group_id};
use crate::{Failure, GroupId, Mode, Replies, Stripes, Target, TransactionId, Work};

/// The commands of one request for one node group. A key of `None` stands for all keys of the node.
#[derive(Clone, Default)]
pub struct Program {
    pub request: usize,
    pub commands: Vec<(Option<usize>, Command)>,
}

#[derive(Clone, Copy, Debug)]
pub enum Command {
    Get,
    Add(i64),
    Set(i64),
}

/// The rounds of a request.
#[derive(Debug, Default)]
pub struct Plan {
    /// The keys of each round of reads.
    pub reads: Vec<Vec<Option<usize>>>,
    /// The commands to commit. A read-only request has none.
    pub commit: Vec<(Option<usize>, Command)>,
    /// True if the request reads every key once.
    pub is_audit: bool,
}

/// The answer that a request must get, unless a limit on memory is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    Anything,
    Success,
    Held,
}

/// A client with a running request.
pub struct Client {
    request: usize,
    plan: Plan,
    expected: Expected,
    node: Node,
    id: TransactionId,
    /// The number of rounds that this attempt has started.
    rounds: usize,
    /// The time at which the next round starts. `None` while a round runs.
    continues_at: Option<u64>,
    seen: Vec<Observation>,
}

fn target(key: Option<usize>) -> Target {
    key.map_or(Target::Node, |key| Target::Key {
        slot: key as u16,
        name: encode(key),
    })
}

impl World {
    /// Begins a random request, unless it needs a lost node group and must succeed.
    pub fn begin_random(&mut self, expected: Expected) {
        let mut keys: Vec<_> = (0..KEYS).map(Some).collect();
        let [a, b, c] = std::array::from_fn(|_| keys.swap_remove(self.random.index(keys.len())));
        let amount = 1 + self.random.below(9) as i64;
        let transfer = vec![(a, Command::Add(-amount)), (b, Command::Add(amount))];
        let kind = self.random.below(20);
        let (reads, commit) = match kind {
            0 => (vec![vec![None]], vec![]),
            1..=2 => (vec![(0..KEYS).map(Some).collect()], vec![]),
            3 => (vec![], vec![(None, Command::Add(0))]),
            4..=5 => (vec![vec![a]], vec![]),
            6..=7 => (vec![vec![a], vec![b]], vec![]),
            8..=10 => (vec![vec![c], vec![a, b]], transfer),
            11..=12 => (vec![vec![c]], vec![(a, Command::Add(0))]),
            13..=14 => (
                vec![],
                vec![(a, Command::Add(0)), (b, Command::Add(0)), (c, Command::Get)],
            ),
            _ => (vec![], transfer),
        };
        let plan = Plan {
            reads,
            commit,
            is_audit: kind <= 2,
        };
        let is_lost = |key: Option<usize>| match key {
            Some(key) => self.groups[self.owners[key]].is_lost,
            None => self.groups.iter().any(|group| group.is_lost),
        };
        let mut used = plan
            .reads
            .iter()
            .flatten()
            .chain(plan.commit.iter().map(|(key, _)| key));
        if expected == Expected::Anything || !used.any(|&key| is_lost(key)) {
            let group = if self.random.one_in(5) {
                self.random.index(GROUPS)
            } else {
                self.owners[a.unwrap()]
            };
            self.begin(group, plan, expected);
        }
    }

    pub fn begin(&mut self, group: usize, plan: Plan, expected: Expected) {
        let Some(node) = self.route(group) else {
            return;
        };
        // The clocks of the nodes differ.
        let age = self.now + 7 * group as u64;
        let Ok(id) = self.process(node).machine.begin(age, 0) else {
            return;
        };
        let written = plan
            .commit
            .iter()
            .filter(|(_, command)| !matches!(command, Command::Get));
        let writes = written
            .flat_map(|(key, _)| key.map_or(0..KEYS, |key| key..key + 1))
            .collect();
        let request = self.add_request(writes);
        self.trace(format_args!("request {request} is {id:?}: {plan:?}"));
        let continues_at = Some(self.now);
        self.clients.push(Client {
            request,
            plan,
            expected,
            node,
            id,
            rounds: 0,
            continues_at,
            seen: Vec::new(),
        });
    }

    /// Runs a one-key write outside the protocol, if the hold table allows it. Its client does not await the reply.
    pub fn write_directly(&mut self) -> Checked {
        let key = self.random.index(KEYS);
        let Some(node) = self.route(self.owners[key]).filter(|_| !self.is_migrating(key)) else {
            return Ok(());
        };
        let (target, keyspace) = (target(Some(key)), &mut self.process(node).keyspace);
        let mut is_allowed = keyspace.serves(key as u16);
        keyspace.visit(&target, |table| {
            is_allowed &= table.allows(&target, Mode::Exclusive)
        });
        if is_allowed {
            self.count("direct write");
            let request = self.add_request(vec![key]);
            let commands = vec![(Some(key), Command::Add(0))];
            self.programs.push(Program { request, commands });
            self.run_program(node, &encode(self.programs.len() - 1), None)?;
        }
        Ok(())
    }

    pub fn advance_clients(&mut self) {
        // The end of a process closes its connections, and leaves the outcome of their requests unknown.
        self.clients.retain(|Client { node, id, .. }| {
            let process = &self.groups[node.group].members[node.member].process;
            process.as_ref().is_some_and(|process| process.term == id.term)
        });
        for index in 0..self.clients.len() {
            let Client { node, id, .. } = self.clients[index];
            if self.random.one_in(self.faults.cancel) {
                self.process(node).machine.cancel(id);
            }
            if self.clients[index]
                .continues_at
                .take_if(|at| *at <= self.now)
                .is_some()
            {
                self.start_round(index);
            }
        }
    }

    pub fn on_continue(&mut self, id: TransactionId, replies: &Replies) -> Checked {
        let pause = if self.random.one_in(self.faults.slow_job) {
            self.random.below(60)
        } else {
            0
        };
        let (index, seen) = (self.client_of(id)?, self.observations(replies));
        self.clients[index].seen.extend(seen);
        self.clients[index].continues_at = Some(self.now + pause);
        Ok(())
    }

    pub fn on_retry(&mut self, id: TransactionId) -> Checked {
        self.count("retry");
        let index = self.client_of(id)?;
        let client = &mut self.clients[index];
        if id.age != client.id.age {
            return Err(format!("request {} has lost its priority", client.request));
        }
        client.id = id;
        client.rounds = 0;
        client.seen.clear();
        client.continues_at = Some(self.now);
        Ok(())
    }

    pub fn on_answer(&mut self, id: TransactionId, result: Result<Replies, Failure>) -> Checked {
        let mut client = self.clients.remove(self.client_of(id)?);
        let (event, outcome) = match &result {
            Ok(_) => ("answer: success", Expected::Success),
            Err(Failure::Held(_)) => ("answer: held", Expected::Held),
            Err(Failure::Full) => ("answer: full", client.expected),
            Err(Failure::TimedOut) => ("answer: timed out", Expected::Anything),
            Err(Failure::Rejected(_) | Failure::Cancelled) => {
                ("answer: rejected or cancelled", Expected::Anything)
            }
        };
        self.count(event);
        if client.expected != Expected::Anything && client.expected != outcome {
            return Err(format!(
                "request {} got \"{event}\", not {:?}",
                client.request, client.expected
            ));
        }
        self.requests[client.request].answer = Some((self.now, result.is_ok()));
        if let Ok(replies) = result {
            if client.plan.is_audit {
                check_total(
                    &client
                        .seen
                        .iter()
                        .map(|seen| seen.version.balance)
                        .collect::<Vec<_>>(),
                )?;
            }
            let seen = self.observations(&replies);
            if seen.len() < client.plan.commit.len() {
                self.count("answer: success, but a reply is missing");
                // A full outbox drops messages, and so may drop the only confirmation that has the reply.
                if client.expected == Expected::Success && self.limits.gated == usize::MAX {
                    return Err(format!(
                        "request {} lacks a reply without a fault",
                        client.request
                    ));
                }
            }
            client.seen.extend(seen);
            self.requests[client.request].seen = client.seen;
        }
        Ok(())
    }

    fn start_round(&mut self, index: usize) {
        let client = &mut self.clients[index];
        let Client {
            request,
            node,
            id,
            rounds,
            ..
        } = *client;
        client.rounds += 1;
        if let Some(keys) = client.plan.reads.get(rounds) {
            let commands = keys.iter().map(|&key| (key, Command::Get)).collect();
            let work = self.split(request, commands);
            self.process(node).machine.read(id, work);
        } else if client.plan.commit.is_empty() {
            self.process(node).machine.release(id);
        } else {
            // Like a script, the request computes the new balance of each key that it has read.
            let compute = |&(key, command): &(Option<usize>, Command)| match (
                client.seen.iter().find(|seen| Some(seen.key) == key),
                command,
            ) {
                (Some(seen), Command::Add(amount)) => (key, Command::Set(seen.version.balance + amount)),
                (None, _) | (_, Command::Get | Command::Set(_)) => (key, command),
            };
            let commands = client.plan.commit.iter().map(compute).collect();
            let work = self.split(request, commands);
            self.process(node).machine.commit(id, work);
        }
    }

    /// Divides commands among the node groups. A stale view sometimes chooses the wrong one.
    fn split(&mut self, request: usize, commands: Vec<(Option<usize>, Command)>) -> BTreeMap<GroupId, Work> {
        let mut work = BTreeMap::<_, Work>::new();
        for (key, command) in commands {
            let shift = usize::from(self.random.one_in(self.faults.stale_route));
            let owner = key.map(|key| (self.owners[key] + shift) % GROUPS);
            for group in owner.map_or(0..GROUPS, |owner| owner..owner + 1) {
                let work = work.entry(group_id(group)).or_insert_with(|| {
                    self.programs.push(Program {
                        request,
                        commands: Vec::new(),
                    });
                    Work {
                        commands: encode(self.programs.len() - 1),
                        ..Work::default()
                    }
                });
                let mode = if matches!(command, Command::Get) {
                    Mode::Shared
                } else {
                    Mode::Exclusive
                };
                work.holds.insert(target(key), mode);
                self.programs[decode(&work.commands).unwrap()]
                    .commands
                    .push((key, command));
            }
        }
        work
    }

    fn add_request(&mut self, writes: Vec<usize>) -> usize {
        self.requests.push(Request {
            began_at: self.now,
            writes,
            ..Request::default()
        });
        self.requests.len() - 1
    }

    fn client_of(&self, id: TransactionId) -> Checked<usize> {
        let request = |id: TransactionId| (id.coordinator, id.term, id.request);
        let index = self
            .clients
            .iter()
            .position(|client| request(client.id) == request(id));
        index.ok_or_else(|| format!("{id:?} continues after its answer"))
    }

    fn observations(&self, replies: &Replies) -> Vec<Observation> {
        let indexes = replies.values().filter_map(|reply| decode(reply));
        indexes
            .flat_map(|index| self.replies[index].iter().copied())
            .collect()
    }
}
