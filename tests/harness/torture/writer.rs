//! A client that sends the steps of a [`Model`](super::model::Model) in order, sometimes in a pipeline. It tracks which
//! steps the server has acknowledged.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Result;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::{Form, Step, Words, database, step};
use crate::client::Client;
use crate::reply::{Reply, encode_command};

/// Maximum pipeline depth: a writer sends up to this many steps before it reads a reply.
const MAX_STEPS_IN_FLIGHT: u64 = 16;
/// A script that runs the commands in ARGV. Each command is preceded by its argument count.
const SCRIPT: &[u8] = b"local i = 1 while ARGV[i] do local n = tonumber(ARGV[i]) \
    redis.pcall(unpack(ARGV, i + 1, i + n)) i = i + n + 1 end return i";

/// A writer's progress.
#[derive(Debug)]
pub struct Writer {
    /// Index of the writer.
    pub index: usize,
    /// Number of steps fully or partly sent.
    pub sent: AtomicU64,
    /// Number of steps that the server has acknowledged.
    pub acknowledged: AtomicU64,
}

/// The result of a writer's run.
#[derive(Debug, Default)]
pub struct End {
    /// An unexpected error reply, if any.
    pub refused: Option<String>,
}

impl Writer {
    /// Creates a writer that has already completed `steps` steps.
    pub fn new(index: usize, steps: u64) -> Writer {
        Writer {
            index,
            sent: AtomicU64::new(steps),
            acknowledged: AtomicU64::new(steps),
        }
    }

    /// Runs steps until the server dies, the server rejects a step, or `stop` is set.
    pub fn run(&self, seed: u64, address: SocketAddr, stop: &AtomicBool) -> End {
        let mut end = End::default();
        // Ignore an `Err`, which only means that the server has exited. Error replies from the server are recorded in
        // `end`.
        let _gone = self.work(seed, address, stop, &mut end);
        end
    }

    fn work(&self, seed: u64, address: SocketAddr, stop: &AtomicBool, end: &mut End) -> Result<()> {
        let mut client = Client::connect(address)?;
        client.command(&format!("SELECT {}", database(self.index)))?;
        let mut rng = SmallRng::seed_from_u64(seed ^ self.index as u64);
        let mut next = self.sent.load(Ordering::SeqCst) + 1;
        while !stop.load(Ordering::Relaxed) {
            let (mut bytes, mut awaited) = (Vec::new(), Vec::new());
            let last = next + rng.random_range(0..MAX_STEPS_IN_FLIGHT);
            for number in next..=last {
                let commands = sent_as(&step(seed, self.index, number), self.index);
                commands.iter().for_each(|c| encode_command(c, &mut bytes));
                awaited.push((number, commands.len()));
            }
            next = last + 1;
            self.sent.store(last, Ordering::SeqCst);
            client.send_raw(&bytes)?;
            for (number, replies) in awaited {
                for _ in 0..replies {
                    let reply = client.receive()?;
                    if let Some(refusal) = refusal(&reply) {
                        end.refused = Some(format!("step {number} of writer {}: {refusal}", self.index));
                        return Ok(());
                    }
                }
                self.acknowledged.store(number, Ordering::SeqCst);
            }
        }
        Ok(())
    }
}

/// Returns any unexpected error in `reply`. Duplicate stream ID errors are expected.
fn refusal(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Error(text) if !text.starts_with(b"ERR The ID specified in XADD") => {
            Some(String::from_utf8_lossy(text).into_owned())
        }
        Reply::Array(items) => items.iter().find_map(refusal),
        Reply::NullArray => Some("the transaction was not executed".into()),
        _ => None,
    }
}

/// Returns the commands to send for a step.
fn sent_as(step: &Step, writer: usize) -> Vec<Words> {
    let word = |text: &str| text.as_bytes().to_vec();
    match step.form {
        Form::Plain => step.commands.clone(),
        Form::Transaction => {
            let mut all = vec![vec![word("MULTI")]];
            if let Some((from, to, amount)) = step.transfer {
                let amount = word(&amount.to_string());
                all.push(vec![word("SELECT"), word("0")]);
                all.push(vec![
                    word("DECRBY"),
                    word(&format!("account:{from}")),
                    amount.clone(),
                ]);
                all.push(vec![word("INCRBY"), word(&format!("account:{to}")), amount]);
                all.push(vec![word("SELECT"), word(&database(writer).to_string())]);
            }
            all.extend(step.commands.iter().cloned());
            all.push(vec![word("EXEC")]);
            all
        }
        Form::Script => {
            let keys: Vec<Vec<u8>> = step.commands.iter().flat_map(keys_of).collect();
            let mut script = vec![word("EVAL"), SCRIPT.to_vec(), word(&keys.len().to_string())];
            script.extend(keys);
            for command in &step.commands {
                script.push(word(&command.len().to_string()));
                script.extend(command.iter().cloned());
            }
            vec![script]
        }
    }
}

fn keys_of(command: &Words) -> Vec<Vec<u8>> {
    let args = &command[1..];
    match &command[0][..] {
        b"MSET" => args.chunks(2).map(|pair| pair[0].clone()).collect(),
        b"DEL" => args.to_vec(),
        b"COPY" => args[..2].to_vec(),
        _ => args[..1].to_vec(),
    }
}
