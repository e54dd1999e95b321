//! Integration with the operating system: the server log, service managers and the OOM killer.
//!
//! Must not know: sessions, commands, keys.

#![forbid(unsafe_code)]

pub mod bug_report;
pub mod command_line;
pub mod health_file;
pub mod logging;
pub mod oom_score;
pub mod supervisor;
