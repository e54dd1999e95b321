//! The library that the end-to-end tests, the benchmarks and the torture runs share.
//!
//! This crate uses none of the server's crates. Real Redis and Valkey servers (the *oracles*) define correct behaviour.
//! The server under test is the *subject*.
//!
//! - [`server`], [`ports`], [`client`], [`reply`], [`words`]: starting servers and talking to them
//! - [`ask`], [`wait`]: common queries, and waiting for conditions
//! - [`machine_lock`]: locks between test processes
//! - [`writer`]: a client that checks that its acknowledged writes are applied exactly once
//! - [`failover`]: two servers that swap roles under load
//! - [`cluster`]: the launcher of all clusters, with their clients, slot migrations and faults
//! - [`faults`]: full or failing disks
//! - [`history`]: checking the results that concurrent clients saw
//! - [`clocks`]: skewed wall clocks
//! - [`namespaces`]: simulated hosts with their own addresses, and broken or slow links
//! - [`oracles`]: recorded replies of the real servers
//! - [`page`]: running the commands in documentation pages
//! - [`rdb_file`]: hand-built RDB files of any Redis version
//! - [`swarm`]: random combinations of shapes, settings, workloads, operations and faults
//! - [`cgroup`], [`tls`]: limits of memory and CPU; certificates
//! - [`torture`]: killing servers under load
//! - [`relay`]: TCP connections that a test can cut
//! - [`replication`]: primaries, replicas and a misbehaving fake primary
//! - [`resync`]: repeated replica disconnects
//! - [`sentinel`]: repeated failovers with real sentinels
//! - [`transcript`]: `> SET k v` / `+OK` files, run against subject and oracle
//! - [`facts`]: comparing servers key by key
//! - [`differential`]: random command streams with every reply compared
//! - [`mod@bench`]: CPU, memory and throughput compared with Redis

pub mod ask;
pub mod bench;
mod calls;
pub mod cgroup;
pub mod client;
pub mod clocks;
pub mod cluster;
pub mod datasets;
pub mod differential;
pub mod docker;
pub mod extreme_writes;
pub mod facts;
pub mod failover;
pub mod faults;
pub mod history;
pub mod large_commands;
pub mod machine_lock;
pub mod namespaces;
pub mod oracles;
pub mod page;
mod pipelines;
pub mod ports;
pub mod power;
pub mod rdb_file;
pub mod relay;
pub mod replication;
pub mod reply;
pub mod resync;
pub mod sentinel;
pub mod server;
pub mod swarm;
pub mod tls;
pub mod torture;
pub mod transcript;
pub mod vectors;
pub mod wait;
pub mod words;
pub mod writer;
