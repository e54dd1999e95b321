//! Accounts for the memory of the process (ADR 0085).
//!
//! ```text
//! |<--------------------- allocated: everything, measured by the allocator --------------------->|
//! |<---- data: only what its owner counts ---->|<---------- the rest lives in the reserve ---------->|
//!        maxmemory limits it by eviction          each kind has a share; requests are measured too
//! ```
//!
//! Must not know: keys, commands, the configuration.

pub mod allocated;
pub mod budget;
mod counter;
pub mod data;
pub mod pages;
pub mod request;
pub mod reserve;
pub mod system;
