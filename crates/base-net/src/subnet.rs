//! Detects clients that share a subnet with this server, for `cluster-announce-client-external-only`.
//!
//! The subnet's gateway counts as external, because Docker forwards published ports from that address.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// One line of the kernel's IPv4 routing table.
struct KernelRoute {
    destination: Ipv4Addr,
    gateway: Ipv4Addr,
    mask: Ipv4Addr,
}

impl KernelRoute {
    fn parse(line: &str) -> Option<Self> {
        let address = |column| {
            let bits = u32::from_str_radix(line.split_whitespace().nth(column)?, 16).ok()?;
            Some(Ipv4Addr::from(bits.to_ne_bytes()))
        };
        Some(Self {
            destination: address(1)?,
            gateway: address(2)?,
            mask: address(7)?,
        })
    }

    fn reaches_directly(&self, peer: Ipv4Addr) -> bool {
        self.gateway.is_unspecified() && !self.mask.is_unspecified() && peer & self.mask == self.destination
    }
}

/// Returns `true` if `peer` is a loopback address. On Linux, also returns `true` if `peer` is in the same IPv4 subnet
/// as one of this machine's interfaces, unless `peer` is a gateway.
pub fn is_local(peer: SocketAddr) -> bool {
    let routes = || std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    match peer.ip().to_canonical() {
        IpAddr::V4(ip) => ip.is_loopback() || is_attached(&routes(), ip),
        IpAddr::V6(ip) => ip.is_loopback(),
    }
}

fn is_attached(table: &str, peer: Ipv4Addr) -> bool {
    let routes = || table.lines().filter_map(KernelRoute::parse);
    routes().any(|route| route.reaches_directly(peer)) && routes().all(|route| route.gateway != peer)
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    #[test]
    fn only_other_containers_are_attached() {
        let table = "Iface Destination Gateway Flags RefCnt Use Metric Mask\n\
                     eth0 00000000 010012AC 0003 0 0 0 00000000\n\
                     eth0 000012AC 00000000 0001 0 0 0 0000FFFF\n";
        assert!(is_attached(table, Ipv4Addr::new(172, 18, 3, 7)));
        // The Docker host does not count as attached. The first address is the host on Linux, and the second is the
        // host on Docker Desktop.
        assert!(!is_attached(table, Ipv4Addr::new(172, 18, 0, 1)));
        assert!(!is_attached(table, Ipv4Addr::new(192, 168, 65, 1)));
    }
}
