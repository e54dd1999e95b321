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
use crate::calls::{CallStyle, GROUP_SLOTS, store_result, words};
use crate::client::Client;
use crate::cluster::Connect;
use crate::cluster::client::redirection;
use crate::cluster::timeline::Period;
use crate::history::{CallOutcome, ClientOperation, RecordedCall};
use crate::reply::Reply;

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
    pub style: CallStyle,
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
            style: CallStyle::default(),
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
            let mut commands = self.style.commands(operation);
            if is_asking {
                commands.insert(0, words("ASKING"));
            }
            let mut replies = self.exchange(node, &commands)?;
            if self.style.tears_transactions && replies.len() > 1 && !replies.iter().any(Reply::is_error) {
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
