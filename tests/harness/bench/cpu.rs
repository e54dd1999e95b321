//! Reads the CPU time of a server.

use std::time::Duration;

use anyhow::Result;
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

/// Returns the CPU time (user plus system) of a process in nanoseconds, including that of threads that have exited.
///
/// # Errors
/// Fails if the process has exited.
pub fn cpu_ns(pid: u32) -> Result<u64> {
    let time = clock_getcpuclockid(Pid::from_raw(pid.try_into()?))?.now()?;
    Ok(Duration::from(time).as_nanos().try_into()?)
}
