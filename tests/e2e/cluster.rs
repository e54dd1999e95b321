//! Tests cluster mode: membership, failovers, slot migration and the bus.

mod acknowledged_writes;
mod addresses;
mod atomic_slot_migration;
mod bus;
mod cluster_wide;
mod dropping_data;
mod faults;
mod forks;
mod idle;
mod importers;
mod lifecycle;
mod new_shard;
mod node_reports;
mod promotion;
mod pubsub;
mod redis_cli_fix;
mod reshard;
mod rights;
mod rollout;
mod shape;
mod single_node;
mod slow_nodes;
mod takeover;
mod tool;
mod torture;
