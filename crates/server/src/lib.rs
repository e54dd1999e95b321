//! The program: startup, client connections, server commands, INFO, periodic jobs and shutdown.
//!
//! [`run`] is the entry point. The other public items let tests run a server in their own process.

#![forbid(unsafe_code)]

mod admin;
mod backup_calls;
mod cli;
mod commands;
mod cron;
mod extensions;
mod help;
mod in_doubt;
pub mod info;
mod log_readers;
mod net;
mod panic_report;
mod reconfigure;
mod sentinel;
mod server;
mod shutdown;
mod startup;
#[cfg(test)]
mod tests;
mod threads;
mod warnings;
mod watchdog;

pub use cli::{parse_command_line, run};
pub use commands::registry;
pub use cron::run as run_periodic_jobs;
pub use server::Server;
