//! Tests primaries and replicas outside cluster mode, also together with Redis.

mod compression;
mod failover;
mod faulty_primary;
mod link_faults;
mod memory;
mod primary;
mod replica;
mod restart;
mod sentinel;
mod shutdown;
mod stream_options;
mod with_redis;
