//! Sends the commands for an operation and records the outcome. A request is retried only after a redirection, because
//! any other retry could apply it twice.
//!
//! Must not know: faults, how operations are chosen.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::interruptions::{Interruption, Symptom};
use crate::client::Client;
use crate::cluster::client::redirection;
use crate::cluster::timeline::Period;
use crate::cluster::{Connect, tags};
use crate::history::{CallOutcome, ClientOperation, ListStep, ObjectId, RecordedCall};
use crate::reply::Reply;

/// The hash slots that hold the test keys. Each primary initially owns two of these slots.
pub(super) const GROUP_SLOTS: [u16; 6] = [1000, 6000, 11000, 4000, 9000, 14000];
const MAX_REDIRECTS: usize = 5;
/// Error codes that guarantee that the server did not run the command.
const REFUSALS: [&str; 7] = [
    "CLUSTERDOWN",
    "EXECABORT",
    "LOADING",
    "MISCONF",
    "NOREPLICAS",
    "READONLY",
    "TRYAGAIN",
];
/// A script that appends `ARGV[i]` to the list `KEYS[i]`, or reads that list if the argument is empty.
const SCRIPT: &str = "local results = {} for i, key in ipairs(KEYS) do \
    results[i] = ARGV[i] == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, ARGV[i]) \
    end return results";
/// Like [`SCRIPT`], but all keys after the first are at the start of `ARGV`.
const SCRIPT_WITH_UNDECLARED_KEYS: &str = "local results, count = {}, (#ARGV + 1) / 2 for i = 1, count do \
    local key, value = KEYS[i] or ARGV[i - 1], ARGV[count - 1 + i] \
    results[i] = value == '' and redis.call('LRANGE', key, 0, -1) or redis.call('RPUSH', key, value) \
    end return results";

/// A client that records its calls. It is a cluster client unless it has an entry node.
pub(super) struct RecordingClient {
    connect: Connect,
    nodes: Vec<SocketAddr>,
    connections: HashMap<SocketAddr, Client>,
    owners: [SocketAddr; GROUP_SLOTS.len()],
    started: Instant,
    /// When the last regular reply arrived, or the last connection was opened.
    served_at: Instant,
    /// The node whose standalone port is the only address in `nodes`.
    pub entry: Option<usize>,
    /// The requests to the entry node that got an error or no reply.
    pub interruptions: Vec<Interruption>,
    /// Reply timeout. A call that times out is recorded with an unknown outcome.
    pub timeout: Duration,
    /// Number of replicas that WAIT must confirm after each write.
    pub wait_for_replicas: Option<i64>,
    /// True if transactions are sent as scripts instead of MULTI/EXEC.
    pub uses_scripts: bool,
    /// True if the client sends BLPOP instead of LPOP.
    pub blocks: bool,
    /// See [`super::TortureSettings::tears_transactions`].
    pub tears_transactions: bool,
}

impl RecordingClient {
    pub fn new(connect: Connect, nodes: Vec<SocketAddr>, started: Instant) -> Self {
        Self {
            connect,
            owners: [nodes[0]; GROUP_SLOTS.len()],
            nodes,
            connections: HashMap::new(),
            started,
            served_at: started,
            entry: None,
            interruptions: Vec::new(),
            timeout: Duration::from_secs(5),
            wait_for_replicas: None,
            uses_scripts: false,
            blocks: false,
            tears_transactions: false,
        }
    }

    /// Runs an operation. Fails if a reply has the wrong form for its command.
    pub fn call(&mut self, mut operation: ClientOperation) -> Result<RecordedCall> {
        let start_us = self.started.elapsed().as_micros() as u64;
        let outcome = match self.route(&operation) {
            Ok(reply) => {
                store_result(&mut operation, &reply)
                    .with_context(|| format!("{operation:?} got {reply:?}"))?;
                CallOutcome::Answered
            }
            Err(outcome) => {
                self.owners[operation.object().group] = self.nodes[start_us as usize % self.nodes.len()];
                outcome
            }
        };
        let end_us = self.started.elapsed().as_micros() as u64;
        Ok(RecordedCall {
            start_us,
            end_us,
            operation,
            outcome,
        })
    }

    /// Sends commands to the entry node at once. Returns `None` if a reply is missing.
    pub fn pipeline(&mut self, commands: &[Vec<String>]) -> Option<Vec<Reply>> {
        self.exchange(self.nodes[0], commands).ok()
    }

    fn route(&mut self, operation: &ClientOperation) -> Result<Reply, CallOutcome> {
        let group = operation.object().group;
        let (mut is_asking, mut node) = (false, self.owners[group]);
        for _ in 0..MAX_REDIRECTS {
            let mut commands = self.commands(operation);
            if is_asking {
                commands.insert(0, words("ASKING"));
            }
            let mut replies = self.exchange(node, &commands)?;
            if self.tears_transactions && replies.len() > 1 && !replies.iter().any(Reply::is_error) {
                return Ok(Reply::Array(replies));
            }
            if let Some(reply) = replies.pop_if(|reply| !reply.is_error()) {
                return self.confirm(node, operation).map(|()| reply);
            }
            (is_asking, node) = replies
                .iter()
                .find_map(redirection)
                .ok_or_else(|| outcome_of_error(&replies))?;
            if !is_asking {
                self.owners[group] = node;
            }
        }
        Err(CallOutcome::Failed)
    }

    fn confirm(&mut self, node: SocketAddr, operation: &ClientOperation) -> Result<(), CallOutcome> {
        let Some(replicas) = self.wait_for_replicas.filter(|_| operation.is_write()) else {
            return Ok(());
        };
        let replies = self.exchange(node, &[words(&format!("WAIT {replicas} 500"))])?;
        if replies[0].integer() >= Some(replicas) {
            Ok(())
        } else {
            Err(CallOutcome::Unknown)
        }
    }

    fn exchange(&mut self, node: SocketAddr, commands: &[Vec<String>]) -> Result<Vec<Reply>, CallOutcome> {
        let client = match self.connections.entry(node) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                self.served_at = Instant::now();
                entry.insert((self.connect)(node).map_err(|_| CallOutcome::Failed)?)
            }
        };
        client.set_timeout(self.timeout);
        let replies = client.pipeline(commands);
        self.note_interruptions(&replies);
        replies.map_err(|_| {
            self.connections.remove(&node);
            CallOutcome::Unknown
        })
    }

    fn note_interruptions(&mut self, replies: &Result<Vec<Reply>>) {
        let Some(node) = self.entry else { return };
        let mut symptoms = match replies {
            Err(error) if error.is::<std::io::Error>() => vec![(Symptom::Closed, format!("{error:#}"))],
            Err(error) => vec![(Symptom::Unknown, format!("{error:#}"))],
            Ok(replies) => {
                let errors = replies.iter().filter(|reply| reply.is_error());
                errors
                    .map(|error| (symptom(error), format!("{error:?}")))
                    .collect()
            }
        };
        symptoms.dedup_by_key(|(symptom, _)| *symptom);
        if symptoms.is_empty() {
            self.served_at = Instant::now();
        }
        let period = Period(self.served_at, Some(Instant::now()));
        self.interruptions
            .extend(symptoms.into_iter().map(|(symptom, text)| Interruption {
                node,
                period,
                symptom,
                text,
            }));
    }

    fn commands(&self, operation: &ClientOperation) -> Vec<Vec<String>> {
        let line = match operation {
            ClientOperation::Lists(steps) => return self.list_commands(steps),
            ClientOperation::Write(id, value) => format!("SET {} {value}", key("register", *id)),
            ClientOperation::Read(id, _) => format!("GET {}", key("register", *id)),
            ClientOperation::Increment(id, _) => format!("INCR {}", key("counter", *id)),
            ClientOperation::Count(id, _) => format!("GET {}", key("counter", *id)),
            ClientOperation::Push(id, value) => format!("RPUSH {} {value}", key("queue", *id)),
            // Nothing is ever pushed to the first key, which is in another slot.
            ClientOperation::Pop(id, _) if self.entry.is_some() && self.uses_scripts => {
                let group = (id.group + 1) % GROUP_SLOTS.len();
                format!(
                    "BLPOP {} {} 0.2",
                    key("empty", ObjectId { group, ..*id }),
                    key("queue", *id)
                )
            }
            ClientOperation::Pop(id, _) if self.blocks => format!("BLPOP {} 0.2", key("queue", *id)),
            ClientOperation::Pop(id, _) => format!("LPOP {}", key("queue", *id)),
        };
        vec![words(&line)]
    }

    fn list_commands(&self, steps: &[ListStep]) -> Vec<Vec<String>> {
        let commands = steps.iter().map(|step| match step {
            ListStep::Append(id, value) => words(&format!("RPUSH {} {value}", key("list", *id))),
            ListStep::Read(id, _) => words(&format!("LRANGE {} 0 -1", key("list", *id))),
        });
        if steps.len() == 1 || self.tears_transactions {
            return commands.collect();
        }
        if !self.uses_scripts {
            return [words("MULTI")]
                .into_iter()
                .chain(commands)
                .chain([words("EXEC")])
                .collect();
        }
        // A client of the standalone port declares only the first key of every other script.
        let declared = if self.entry.is_some() && steps.len() % 2 == 1 {
            1
        } else {
            steps.len()
        };
        let script = if declared == steps.len() {
            SCRIPT
        } else {
            SCRIPT_WITH_UNDECLARED_KEYS
        };
        let mut eval = vec!["EVAL".to_owned(), script.to_owned(), declared.to_string()];
        eval.extend(steps.iter().map(|step| key("list", step.list())));
        eval.extend(steps.iter().map(|step| match step {
            ListStep::Append(_, value) => value.to_string(),
            ListStep::Read(..) => String::new(),
        }));
        vec![eval]
    }
}

pub(super) fn key(kind: &str, id: ObjectId) -> String {
    format!(
        "{{{}}}{kind}{}",
        tags()[usize::from(GROUP_SLOTS[id.group])],
        id.number
    )
}

pub(super) fn words(line: &str) -> Vec<String> {
    line.split(' ').map(str::to_owned).collect()
}

fn symptom(error: &Reply) -> Symptom {
    let has_code = |code: &&str| matches!(error, Reply::Error(text) if text.starts_with(code.as_bytes()));
    if redirection(error).is_some() {
        Symptom::Redirected
    } else if REFUSALS.iter().any(has_code) {
        Symptom::Refused
    } else {
        Symptom::Unknown
    }
}

fn outcome_of_error(replies: &[Reply]) -> CallOutcome {
    if replies.last().map(symptom) == Some(Symptom::Refused) {
        CallOutcome::Failed
    } else {
        CallOutcome::Unknown
    }
}

/// Copies the result from the reply into the operation. Returns `None` if the reply has the wrong form.
fn store_result(operation: &mut ClientOperation, reply: &Reply) -> Option<()> {
    match operation {
        ClientOperation::Lists(steps) => {
            let replies = if steps.len() == 1 {
                vec![reply]
            } else {
                reply.elements()?
            };
            for (at, step) in steps.iter_mut().enumerate() {
                let reply = replies.get(at).filter(|reply| !reply.is_error())?;
                if let ListStep::Read(_, values) = step {
                    *values = reply.elements()?.into_iter().map(number).collect::<Option<_>>()?;
                }
            }
        }
        ClientOperation::Write(..) | ClientOperation::Push(..) => {}
        ClientOperation::Read(_, value) | ClientOperation::Count(_, value) => {
            *value = if reply.is_null() { 0 } else { number(reply)? };
        }
        ClientOperation::Increment(_, value) => *value = reply.integer()?.try_into().ok()?,
        ClientOperation::Pop(_, value) if reply.is_null() => *value = None,
        ClientOperation::Pop(_, value) => {
            *value = Some(number(reply).or_else(|| number(reply.elements()?.get(1)?))?);
        }
    }
    Some(())
}

fn number(reply: &Reply) -> Option<u64> {
    reply.text()?.parse().ok()
}
