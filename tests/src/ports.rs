//! Allocates ports for test servers. The ports are chosen so that no other process takes one before the server binds
//! it.
//!
//! All ports are below the ephemeral range. Client ports and cluster bus ports come from two separate ranges (bands):
//!
//! ```text
//! |  10,000 ports  |  10,000 bus ports, each 10,000 above its port  |  outgoing connections ...
//! ```
//!
//! A process never hands out a port twice. Each process derives its first port from its PID, so concurrent processes
//! use different ports.

use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

/// Number of client ports, and of cluster bus ports. This is also the default offset from a node's client port to its
/// bus port.
const PORTS_PER_BAND: u32 = 10_000;
/// Distance between the starting ports of processes with consecutive PIDs. Coprime with [`PORTS_PER_BAND`].
const STRIDE: u32 = 301;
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
    static TAKEN: AtomicU32 = AtomicU32::new(0);
    let first = first_of_band(&std::fs::read_to_string(
        "/proc/sys/net/ipv4/ip_local_port_range",
    )?)?;
    let begin = std::process::id().wrapping_mul(STRIDE) % PORTS_PER_BAND;
    loop {
        let taken = TAKEN.fetch_add(1, Ordering::Relaxed);
        anyhow::ensure!(
            taken < PORTS_PER_BAND,
            "all ports of this process have been handed out"
        );
        let port = first + (begin + taken) % PORTS_PER_BAND;
        if let Some(found) = fits(u16::try_from(port)?) {
            return Ok(found);
        }
    }
}

/// Returns the lowest port for test servers, given the ephemeral port range `outgoing`. Test ports lie just below that
/// range, and overlap it only if there is not enough room.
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
