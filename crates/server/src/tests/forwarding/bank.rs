//! Clients that move money and tokens between shards. The sum of the money is always 0, and no token is lost or doubled. Each
//! write also appends its number to a journal, which shows how often it took effect.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use holdfast_tests::client::{Client, REPLY_TIMEOUT};
use holdfast_tests::reply::Reply;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// One hash tag for each shard.
const TAGS: [&str; 3] = ["{b}", "{c}", "{a}"];
const AUDIT: &str = "MGET {b}money {c}money {a}money";
const TOKENS: [&str; 4] = ["t1", "t2", "t3", "t4"];
/// Errors that promise that the request had no effect.
const REFUSALS: [&str; 3] = ["TRYAGAIN", "EXECABORT", "LOADING"];

/// How often each write may be in the journals.
pub(super) type Ledger = HashMap<String, RangeInclusive<usize>>;

pub(super) struct Customer {
    number: usize,
    address: SocketAddr,
    rng: SmallRng,
}

pub(super) fn open(address: SocketAddr) -> Result<()> {
    let reply = Client::connect(address)?.command(&format!("RPUSH {{b}}tokens {}", TOKENS.join(" ")))?;
    ensure!(!reply.is_error(), "{reply:?}");
    Ok(())
}

impl Customer {
    pub(super) fn new(number: usize, address: SocketAddr, seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self { number, address, rng }
    }

    /// Sends requests until `stop` is set, and counts those that succeed in `answered`.
    pub(super) fn run(mut self, answered: &AtomicU64, stop: &AtomicBool) -> Result<Ledger> {
        let (mut client, mut ledger) = (Client::connect(self.address)?, Ledger::new());
        while !stop.load(Ordering::Relaxed) {
            let write = format!("{}:{}", self.number, ledger.len());
            let request = self.choose(&write);
            let commands = Vec::from_iter(request.split("; ").map(|line| Vec::from_iter(line.split(' '))));
            let began = Instant::now();
            let times = match client.pipeline(&commands).map(|mut replies| replies.pop()) {
                Ok(Some(reply)) if reply.is_error_among(&REFUSALS) => 0..=0,
                Ok(Some(reply)) if reply.is_error() => 0..=1,
                Ok(Some(reply)) => {
                    answered.fetch_add(1, Ordering::Relaxed);
                    ensure!(request != AUDIT || sum(&reply)? == 0, "an audit saw {reply:?}");
                    1..=1
                }
                Ok(None) | Err(_) => {
                    ensure!(began.elapsed() < REPLY_TIMEOUT, "no reply to {request}");
                    client = Client::connect(self.address)?;
                    0..=1
                }
            };
            if request.contains("journal") {
                ledger.insert(write, times);
            }
        }
        Ok(ledger)
    }

    /// Returns a request, with `; ` between its commands.
    fn choose(&mut self, write: &str) -> String {
        let [from, to] = [(); 2].map(|()| TAGS[self.rng.random_range(0..TAGS.len())]);
        match self.rng.random_range(0..6) {
            0 => AUDIT.to_owned(),
            1 => format!("RPUSH {to}journal {write}"),
            2 => format!("BLMOVE {from}tokens {to}tokens LEFT RIGHT 0.02"),
            3 => format!(
                "EVAL redis.call('DECR',KEYS[1])redis.call('INCR','{to}money')redis.call('RPUSH','{to}journal','{write}') \
                 1 {from}money"
            ),
            _ => format!("MULTI; DECR {from}money; INCR {to}money; RPUSH {to}journal {write}; EXEC"),
        }
    }
}

fn sum(balances: &Reply) -> Result<i64> {
    let balances = balances.elements().context("an array")?;
    balances
        .iter()
        .map(|balance| Ok(balance.text().unwrap_or("0").parse::<i64>()?))
        .sum()
}

/// Checks the final data against what the clients were told.
pub(super) fn verify(address: SocketAddr, ledgers: &[Ledger]) -> Result<()> {
    let client = &mut Client::connect(address)?;
    ensure!(sum(&client.command(AUDIT)?)? == 0, "money was lost or created");
    let mut count = |name: &str| {
        let mut counts = HashMap::<String, usize>::new();
        for tag in TAGS {
            let list = client.command(&format!("LRANGE {tag}{name} 0 -1"))?;
            for element in list.elements().with_context(|| format!("{list:?}"))? {
                *counts
                    .entry(element.text().context("a string")?.to_owned())
                    .or_default() += 1;
            }
        }
        anyhow::Ok(counts)
    };
    let (tokens, journal) = (count("tokens")?, count("journal")?);
    ensure!(
        tokens == TOKENS.map(|token| (token.to_owned(), 1)).into(),
        "{tokens:?}"
    );
    for (write, allowed) in ledgers.iter().flatten() {
        let times = journal.get(write).copied().unwrap_or(0);
        ensure!(
            allowed.contains(&times),
            "write {write} took effect {times} times instead of {allowed:?}"
        );
    }
    let unknown = ledgers
        .iter()
        .flatten()
        .filter(|(_, times)| **times == (0..=1))
        .count();
    println!(
        "{} writes took effect; {unknown} had an unknown outcome",
        journal.len()
    );
    Ok(())
}
