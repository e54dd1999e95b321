//! Allocates ports for test servers. An allocated port must stay free until its server binds it.
//!
//! All ports are below the ephemeral range. Client ports and cluster bus ports come from two separate ranges (bands):
//!
//! ```text
//! |  10,000 ports  |  10,000 bus ports, each 10,000 above its port  |  outgoing connections ...
//! ```
//!
//! All test processes share one counter in a file. A port is therefore reused only after 10,000 other ports, even if its
//! server is stopped for a while.

use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::FileExt;

use anyhow::{Context, Result, bail};

use crate::machine_lock;

/// Number of client ports, and of cluster bus ports. This is also the default offset from a node's client port to its
/// bus port.
const PORTS_PER_BAND: u32 = 10_000;
/// The first unprivileged port.
const FIRST_UNPRIVILEGED_PORT: u32 = 1024;

/// Returns an unused TCP port.
///
/// # Errors
/// Fails if no port is left.
pub fn free_port() -> Result<u16> {
    next(|port| can_be_bound(port).then_some(port))
}

/// Returns an unused client port and bus port for a cluster node.
///
/// # Errors
/// Fails if no ports are left.
pub fn free_cluster_ports() -> Result<(u16, u16)> {
    next(|port| {
        let bus = port + PORTS_PER_BAND as u16;
        (can_be_bound(port) && can_be_bound(bus)).then_some((port, bus))
    })
}

/// Tries ports until the callback `fits` accepts one. Each search continues where the previous one stopped.
fn next<T>(fits: impl Fn(u16) -> Option<T>) -> Result<T> {
    let first = first_of_band(&std::fs::read_to_string(
        "/proc/sys/net/ipv4/ip_local_port_range",
    )?)?;
    let counter = machine_lock::acquire("ports")?;
    let mut stored = [0; 2];
    if counter.metadata()?.len() > 0 {
        counter.read_exact_at(&mut stored, 0)?;
    }
    let previous = u32::from(u16::from_le_bytes(stored));
    for index in (1..=PORTS_PER_BAND).map(|step| (previous + step) % PORTS_PER_BAND) {
        if let Some(found) = fits(u16::try_from(first + index)?) {
            counter.write_all_at(&u16::try_from(index)?.to_le_bytes(), 0)?;
            return Ok(found);
        }
    }
    bail!("all {PORTS_PER_BAND} test ports are in use")
}

/// Returns the lowest port for test servers. `outgoing` is the kernel's range of ephemeral ports. The test ports lie
/// just below the ephemeral ports if there is room. Otherwise the two ranges overlap.
fn first_of_band(outgoing: &str) -> Result<u32> {
    let lowest: u32 = outgoing
        .split_whitespace()
        .next()
        .context("a range of ports")?
        .parse()?;
    Ok(lowest
        .saturating_sub(2 * PORTS_PER_BAND)
        .max(FIRST_UNPRIVILEGED_PORT))
}

fn can_be_bound(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_handed_out_twice() {
        let ports: BTreeSet<u16> = (0..50)
            .flat_map(|_| [free_port().unwrap(), free_cluster_ports().unwrap().0])
            .collect();
        assert_eq!(ports.len(), 100);
    }

    #[test]
    fn both_bands_are_below_the_ephemeral_range() {
        let first = first_of_band("32768\t60999\n").unwrap();
        assert_eq!(first + 2 * PORTS_PER_BAND, 32768);
        assert_eq!(first_of_band("1024 65535").unwrap(), FIRST_UNPRIVILEGED_PORT);
        assert!(first_of_band("").is_err());
    }

    #[test]
    fn port_in_use_is_skipped() {
        let used = free_port().unwrap();
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, used)).unwrap();
        assert!(!can_be_bound(used));
    }
}
