//! Measures the miss ratios of the eviction policies, for `docs/guide/eviction.md`.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use holdfast_tests::ask;
use holdfast_tests::bench::{build_subject, is_selected};
use holdfast_tests::server::{Options, Role, Server, tool};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Maximum number of GETs in one pipeline.
const MAX_BATCH_REQUESTS: usize = 32;
/// The part of `maxmemory` that is not meant for keys, in bytes.
const BASE_MEMORY_BYTES: usize = 1 << 20;
/// The memory that a key is assumed to need besides its value, in bytes.
const KEY_OVERHEAD_BYTES: usize = 64;

/// Replays requests against Holdfast and Valkey 9.1 with equal `maxmemory`, and prints the miss ratios. A request reads
/// a key, and stores it on a miss.
#[derive(Args)]
pub struct Arguments {
    /// A folder of `*.trace.xz` files: keys as big-endian 32-bit integers, as in the simulator of the Caffeine library.
    /// Without it, only the synthetic loads run.
    traces: Option<PathBuf>,
    /// Run only the loads whose name contains one of these words.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// The values of `maxmemory-policy` to measure. They all run at once, each on its own servers.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "allkeys-lrfu,allkeys-lru,allkeys-lfu,allkeys-random,\
                         volatile-lrfu,volatile-lru,volatile-lfu,volatile-random,volatile-ttl"
    )]
    policies: Vec<String>,
    /// Maximum number of requests per load.
    #[arg(long, default_value = "600000")]
    requests: NonZeroUsize,
    /// Requests per second. The pace matters, because access clocks count seconds and minutes.
    #[arg(long, default_value = "3000")]
    pace: NonZeroU32,
    /// Size of each value, in bytes.
    #[arg(long, default_value_t = 1000)]
    value_bytes: usize,
    /// `maxmemory` is 1 MiB plus room for this percentage of a load's keys.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: u8,
}

/// A sequence of requested keys.
struct Load {
    name: String,
    keys: Vec<u32>,
}

/// The result of one replay.
struct Outcome {
    /// Number of keys in the cache at the end.
    entries: usize,
    misses: usize,
}

pub fn main(arguments: &Arguments) -> Result<()> {
    build_subject()?;
    let mut loads = match &arguments.traces {
        Some(folder) => read_traces(folder)?,
        None => Vec::new(),
    };
    loads.extend([zipf_with_scans(0.8), zipf_with_scans(1.0)]);
    loads.retain(|load| is_selected(&arguments.rows, &load.name));
    println!("| load | policy | entries | misses | exact LRU | Valkey 9.1: entries | misses |");
    println!("|---|---|--:|--:|--:|--:|--:|");
    for load in &mut loads {
        load.keys.truncate(arguments.requests.get());
        measure(load, arguments)?;
    }
    Ok(())
}

fn read_traces(folder: &Path) -> Result<Vec<Load>> {
    let xz = tool("xz", "apt-get install xz-utils")?;
    let mut loads = Vec::new();
    for file in std::fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))? {
        let file = file?;
        let file_name = file.file_name();
        let Some(name) = file_name.to_str().and_then(|name| name.strip_suffix(".trace.xz")) else {
            continue;
        };
        let output = Command::new(&xz).arg("-dc").arg(file.path()).output()?;
        let (keys, rest) = output.stdout.as_chunks();
        ensure!(
            output.status.success() && !keys.is_empty() && rest.is_empty(),
            "{} is not a compressed sequence of 32-bit keys",
            file.path().display()
        );
        loads.push(Load {
            name: name.to_owned(),
            keys: keys.iter().copied().map(u32::from_be_bytes).collect(),
        });
    }
    ensure!(!loads.is_empty(), "{} has no *.trace.xz file", folder.display());
    loads.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(loads)
}

/// Returns 200,000 requests for 50,000 keys with a Zipf distribution. In every 40,000 requests, 5,000 are a scan of keys
/// that never return.
fn zipf_with_scans(exponent: f64) -> Load {
    const KEYS: u32 = 50_000;
    let mut total = 0.0;
    let add = |rank| {
        total += f64::from(rank).powf(-exponent);
        total
    };
    let sums: Vec<f64> = (1..=KEYS).map(add).collect();
    let mut rng = SmallRng::seed_from_u64(1);
    let request = |i: u32| match i % 40_000 {
        20_000..25_000 => KEYS + i,
        _ => {
            let at = rng.random_range(0.0..total);
            sums.partition_point(|sum| *sum < at) as u32
        }
    };
    Load {
        name: format!("Zipf {exponent:.1} with scans"),
        keys: (0..200_000).map(request).collect(),
    }
}

/// Prints a table row for each policy.
fn measure(load: &Load, arguments: &Arguments) -> Result<()> {
    let distinct = load.keys.iter().collect::<HashSet<_>>().len();
    let room = distinct * usize::from(arguments.percent) / 100;
    let maxmemory = BASE_MEMORY_BYTES + room * (arguments.value_bytes + KEY_OVERHEAD_BYTES);
    eprintln!(
        "{}: {} requests, maxmemory {maxmemory}",
        load.name,
        load.keys.len()
    );
    let percent = |misses: usize| format!("{:.1} %", 100.0 * misses as f64 / load.keys.len() as f64);
    std::thread::scope(|scope| {
        let start =
            |role, policy| scope.spawn(move || replay(role, policy, maxmemory, &load.keys, arguments));
        let runs = arguments.policies.iter().map(|policy| {
            let valkey = (!policy.ends_with("lrfu")).then(|| start(Role::Valkey9, policy));
            (policy, start(Role::Subject, policy), valkey)
        });
        for (policy, subject, valkey) in runs.collect::<Vec<_>>() {
            let panicked = |_| anyhow!("a replay panicked");
            let subject = subject.join().map_err(panicked)??;
            let valkey = match valkey.map(|run| run.join().map_err(panicked)?).transpose()? {
                Some(Outcome { entries, misses }) => format!("{entries} | {}", percent(misses)),
                None => "|".to_owned(),
            };
            println!(
                "| {} | `{policy}` | {} | {} | {} | {valkey} |",
                load.name,
                subject.entries,
                percent(subject.misses),
                percent(exact_lru_misses(&load.keys, subject.entries)),
            );
        }
        Ok(())
    })
}

fn replay(
    role: Role,
    policy: &str,
    maxmemory: usize,
    keys: &[u32],
    arguments: &Arguments,
) -> Result<Outcome> {
    let options = Options::new()
        .directive("save", "")
        .directive("maxmemory", &maxmemory.to_string())
        .directive("maxmemory-policy", policy);
    let server = Server::start(role, &options)?;
    let mut client = server.connect()?;
    let value = "v".repeat(arguments.value_bytes);
    let expiry: &[&str] = if policy.starts_with("volatile") {
        &["EX", "86400"]
    } else {
        &[]
    };
    let (began, mut done, mut misses) = (Instant::now(), 0, 0);
    let mut missed: Vec<String> = Vec::new();
    while done < keys.len() {
        let due = Duration::from_secs(done as u64) / arguments.pace.get();
        std::thread::sleep(due.saturating_sub(began.elapsed()));
        // End the batch before a key repeats, because the key must be stored before it is read again.
        let rest = &keys[done..keys.len().min(done + MAX_BATCH_REQUESTS)];
        let len = (1..rest.len()).find(|&i| rest[..i].contains(&rest[i]));
        let batch = &rest[..len.unwrap_or(rest.len())];
        let names: Vec<String> = batch.iter().map(|key| format!("key:{key:012}")).collect();
        let sets = missed
            .iter()
            .map(|name| [&["SET", name, &value], expiry].concat());
        let commands: Vec<Vec<&str>> = sets.chain(names.iter().map(|name| vec!["GET", name])).collect();
        let replies = client.pipeline(&commands)?;
        let error = replies.iter().find(|reply| reply.is_error());
        ensure!(error.is_none(), "{role:?} with {policy}: {error:?}");
        let reads = names.into_iter().zip(&replies[missed.len()..]);
        missed = reads
            .filter(|(_, reply)| reply.is_null())
            .map(|(name, _)| name)
            .collect();
        misses += missed.len();
        done += batch.len();
    }
    let entries = client
        .command("DBSIZE")?
        .integer()
        .context("DBSIZE returned no number")?;
    ensure!(
        ask::number(&mut client, "stats", "evicted_keys")? > 0,
        "{role:?} evicted nothing: the load is too small"
    );
    Ok(Outcome {
        entries: usize::try_from(entries)?,
        misses,
    })
}

/// Returns the misses of a cache of `entries` keys that always evicts the least recently used one.
fn exact_lru_misses(keys: &[u32], entries: usize) -> usize {
    let (mut last_use, mut by_time, mut misses) = (HashMap::new(), BTreeMap::new(), 0);
    for (time, key) in keys.iter().enumerate() {
        match last_use.insert(key, time) {
            Some(before) => drop(by_time.remove(&before)),
            None => misses += 1,
        }
        by_time.insert(time, key);
        if by_time.len() > entries
            && let Some((_, oldest)) = by_time.pop_first()
        {
            last_use.remove(oldest);
        }
    }
    misses
}

#[cfg(test)]
mod tests {
    #[test]
    fn exact_lru_evicts_the_key_that_was_used_longest_ago() {
        assert_eq!(super::exact_lru_misses(&[1, 2, 1, 3, 1, 2], 2), 4);
    }
}
