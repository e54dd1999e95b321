//! Tests primaries and replicas outside cluster mode, also together with Redis.

mod failover;
mod faulty_primary;
mod link_faults;
mod memory;
mod primary;
mod replica;
mod restart;
mod sentinel;
mod shutdown;
mod with_redis;
