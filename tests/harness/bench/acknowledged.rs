//! Compares write performance in three setups: `replication-acks in-sync`, `replication-acks none`, and Redis with
//! WAIT. Also measures how long a planned failover pauses writes.
//!
//! The load goes to one primary with one replica, in a six-node cluster. This module generates the load, because
//! `redis-benchmark` cannot send WAIT after each write. One thread drives all connections in turn.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Spread;
use crate::cluster::{Cluster, FAULT_TIMEOUT, Setup, tags};
use crate::reply::{Reply, encode_command};
use crate::server::Role;
use crate::wait::time_until;

const SLOT: u16 = 100;
/// The workloads, as pairs of connection count and pipeline depth.
const SHAPES: [(usize, usize); 3] = [(1, 1), (50, 1), (50, 16)];

/// The result of one round. Latencies are measured per pipeline, not per command.
struct WriteRound {
    writes_per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
}

/// Benchmarks each configuration, and returns a Markdown table of the medians. In each round, the configurations take
/// turns and run for `duration` each.
///
/// # Errors
/// Fails if a cluster does not form or a write is rejected.
pub fn cost_table(rounds: usize, duration: Duration) -> Result<String> {
    // Use long timeouts to keep the replica in the in-sync set under load. Otherwise the primary would reply without
    // waiting for the replica.
    let holdfast = Setup::new(Role::Subject)
        .directive("threads", "1")
        .directive("cluster-failover-time", "10000")
        .directive("replica-lag-max", "10000");
    let in_sync = Cluster::start(holdfast.clone())?;
    let none = Cluster::start(holdfast.directive("replication-acks", "none"))?;
    let redis = Cluster::start(Setup::new(Role::Oracle))?;
    let sides = [
        ("`in-sync`", &in_sync, false),
        ("`none`", &none, false),
        ("Redis", &redis, false),
        ("Redis, WAIT 1", &redis, true),
    ];
    let mut table = String::from(
        "| clients | pipeline | setting | writes/s | p50 ms | p99 ms | `in-sync` / this (range) |\n|---|---|---|---|---|---|---|\n",
    );
    for (clients, depth) in SHAPES {
        let mut results = sides.map(|_| Vec::new());
        for _ in 0..rounds {
            for ((_, cluster, waits), results) in sides.iter().zip(&mut results) {
                results.push(run_round(cluster, clients, depth, *waits, duration)?);
            }
        }
        for ((name, ..), own) in sides.iter().zip(&results) {
            let median = |figure: fn(&WriteRound) -> f64| Spread::of(own.iter().map(figure)).median;
            let ratio = Spread::of(
                results[0]
                    .iter()
                    .zip(own)
                    .map(|(a, b)| a.writes_per_second / b.writes_per_second),
            );
            table += &format!(
                "| {clients} | {depth} | {name} | {:.0} | {:.2} | {:.2} | {:.2} ({:.2} to {:.2}) |\n",
                median(|round| round.writes_per_second),
                median(|round| round.p50_ms),
                median(|round| round.p99_ms),
                ratio.median,
                ratio.low,
                ratio.high,
            );
        }
    }
    Ok(table)
}

/// Runs CLUSTER FAILOVER repeatedly while one client writes. Returns the maximum write latency during each failover,
/// including redirections.
///
/// # Errors
/// Fails if the cluster does not form, a write fails, or the replica does not take over.
pub fn planned_pauses(role: Role, failovers: usize) -> Result<Vec<Duration>> {
    let cluster = Cluster::start(Setup::new(role))?;
    let key = &tags()[usize::from(SLOT)];
    let fail_over = |_| {
        cluster.wait_until_healthy()?;
        let mut writer = cluster.client_with_timeout(FAULT_TIMEOUT);
        let old = writer.owner(SLOT)?;
        let primary = cluster.addresses().iter().position(|address| *address == old);
        let replica =
            (0..cluster.count()).find(|node| cluster.primary_of(*node).is_ok_and(|of| of == primary));
        let mut operator = cluster.connect(replica.context("the primary has no replica")?)?;
        operator.send(&["CLUSTER", "FAILOVER"])?;
        let (mut answered, mut pause) = (Instant::now(), Duration::ZERO);
        time_until("the new primary answers", || {
            if !writer
                .call(SLOT, &["SET", key, "1"])
                .is_ok_and(|reply| reply == Reply::ok())
            {
                return Ok(false);
            }
            pause = pause.max(std::mem::replace(&mut answered, Instant::now()).elapsed());
            Ok(writer.owner(SLOT)? != old)
        })?;
        Ok(pause)
    };
    (0..failovers).map(fail_over).collect()
}

fn run_round(
    cluster: &Cluster,
    clients: usize,
    depth: usize,
    waits: bool,
    duration: Duration,
) -> Result<WriteRound> {
    let primary = cluster.client().owner(SLOT)?;
    let expected = if waits { "+OK\r\n:1\r\n" } else { "+OK\r\n" }.repeat(depth);
    let mut connections = Vec::new();
    for number in 0..clients {
        let stream = std::net::TcpStream::connect(primary)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(crate::client::REPLY_TIMEOUT))?;
        connections.push((stream, pipeline(number, depth, waits), None::<Instant>));
    }
    let (mut replies, mut latencies) = (vec![0; expected.len()], Vec::new());
    let started = Instant::now();
    let mut is_last = false;
    while !is_last {
        is_last = !latencies.is_empty() && started.elapsed() >= duration;
        for (stream, request, sent) in &mut connections {
            if let Some(sent) = sent {
                stream.read_exact(&mut replies)?;
                ensure!(
                    replies == expected.as_bytes(),
                    "{}",
                    String::from_utf8_lossy(&replies)
                );
                latencies.push(sent.elapsed());
            }
            if !is_last {
                *sent = Some(Instant::now());
                stream.write_all(request)?;
            }
        }
    }
    let writes_per_second = (latencies.len() * depth) as f64 / started.elapsed().as_secs_f64();
    // Wait for the replica to catch up, so that it does not use CPU time during the next round.
    crate::client::Client::connect(primary)?.pipeline(&[vec!["DEL", &key(0)], vec!["WAIT", "1", "0"]])?;
    latencies.sort_unstable();
    let percentile_ms = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3;
    Ok(WriteRound {
        writes_per_second,
        p50_ms: percentile_ms(50),
        p99_ms: percentile_ms(99),
    })
}

fn pipeline(client: usize, depth: usize, waits: bool) -> Vec<u8> {
    let mut request = Vec::new();
    for number in client * depth..(client + 1) * depth {
        encode_command(&["SET", &key(number), &"v".repeat(64)], &mut request);
        if waits {
            encode_command(&["WAIT", "1", "0"], &mut request);
        }
    }
    request
}

/// Returns the key for `number`. Each key is in a different slot of the first primary.
fn key(number: usize) -> String {
    tags()[usize::from(SLOT) + number].clone()
}
