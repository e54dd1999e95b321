//! Runs the examples in the documentation, and checks its links.

mod links;
mod migrate_from_redis;
mod migrate_from_redis_cluster;
mod monitoring;
mod operations;
