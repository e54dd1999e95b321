//! Simulates hosts as network namespaces, with this process acting as their router. It reads each packet from the
//! sender's TUN device and then forwards, drops or delays the packet. A test can therefore cut or slow a link
//! immediately, in either direction. This approach needs no firewall rules or queueing disciplines, which some kernels
//! lack.
//!
//! The namespaces and devices are anonymous and owned only by this process. They disappear with the [`Network`], even
//! after a panic or SIGKILL. Each network is isolated from the others and from real networks, so all of them can use
//! the same addresses. Requires root and the kernel's `tun` driver.
//!
//! Must not know: the programs that run on the hosts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fs::File;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use tun_rs::{DeviceBuilder, InterruptEvent, SyncDevice};

use crate::client::Client;
use crate::docker::run;
use crate::server::{Options, Role, Server, tool};

/// Hosts are 10.90.0.1, 10.90.0.2 and so on.
const PREFIX: [u8; 3] = [10, 90, 0];

/// Maximum packet size in bytes. It is larger than Ethernet's, so this process forwards fewer packets.
const MTU: u16 = 9000;

/// Maximum number of packets queued on slow links. Further packets are dropped, as in a router with a full queue.
const MAX_DELAYED_PACKETS: usize = 20_000;

/// A delayed packet: due time, sequence number (to break ties), destination host and contents.
type Late = Reverse<(Instant, u64, usize, Vec<u8>)>;

/// The link faults, keyed by source and destination host index.
#[derive(Default)]
struct Links {
    cut: Vec<(usize, usize)>,
    delay: BTreeMap<(usize, usize), Duration>,
    late: BinaryHeap<Late>,
    number: u64,
    over: bool,
}

struct Wire {
    devices: Vec<SyncDevice>,
    links: Mutex<Links>,
    changed: Condvar,
    /// Wakes the device reader threads at shutdown.
    over: InterruptEvent,
}

impl Wire {
    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forwards the packets of host `from` until shutdown.
    fn forward_from(&self, from: usize) {
        let mut packet = vec![0; usize::from(MTU)];
        loop {
            let length = match self.devices[from].recv_intr(&mut packet, &self.over) {
                Ok(length) => length,
                Err(_) if self.links().over => return,
                Err(e) if e.kind() == ErrorKind::Interrupted => continue,
                // The device is gone.
                Err(_) => return,
            };
            let Some(to) = destination(&packet[..length]).filter(|to| *to < self.devices.len()) else {
                continue;
            };
            let mut links = self.links();
            if links.cut.contains(&(from, to)) {
                continue;
            }
            if let Some(delay) = links.delay.get(&(from, to)).copied() {
                links.number += 1;
                let number = links.number;
                if links.late.len() < MAX_DELAYED_PACKETS {
                    let due = Instant::now() + delay;
                    links
                        .late
                        .push(Reverse((due, number, to, packet[..length].to_vec())));
                    self.changed.notify_one();
                }
                continue;
            }
            drop(links);
            self.deliver(to, &packet[..length]);
        }
    }

    fn deliver(&self, to: usize, packet: &[u8]) {
        // Drop the packet if the host does not accept it.
        let _lost = self.devices[to].send(packet);
    }

    /// Delivers delayed packets when they are due, until shutdown.
    fn forward_delayed(&self) {
        let mut links = self.links();
        while !links.over {
            let now = Instant::now();
            match links.late.peek().map(|Reverse((due, ..))| *due) {
                Some(due) if due <= now => {
                    if let Some(Reverse((_, _, to, packet))) = links.late.pop() {
                        drop(links);
                        self.deliver(to, &packet);
                        links = self.links();
                    }
                }
                Some(due) => {
                    let waited = self.changed.wait_timeout(links, due - now);
                    links = waited.unwrap_or_else(PoisonError::into_inner).0;
                }
                None => {
                    links = self.changed.wait(links).unwrap_or_else(PoisonError::into_inner);
                }
            }
        }
    }
}

/// Returns the index of an IPv4 packet's destination host.
fn destination(packet: &[u8]) -> Option<usize> {
    let address = packet.get(16..20).filter(|_| packet[0] >> 4 == 4)?;
    (address[..3] == PREFIX).then(|| usize::from(address[3]).checked_sub(1))?
}

/// A set of simulated hosts and the links between them.
pub struct Network {
    hosts: Vec<Host>,
    wire: Arc<Wire>,
    threads: Vec<JoinHandle<()>>,
}

/// A simulated host.
pub struct Host {
    number: usize,
    namespace: File,
}

impl Network {
    /// Creates a fully connected network with the given number of hosts.
    ///
    /// # Errors
    /// Fails if the caller is not root or the kernel has no TUN support.
    pub fn new(hosts: usize) -> Result<Network> {
        ensure!(hosts < 255, "a network has less than 255 hosts, not {hosts}");
        ensure!(
            nix::unistd::geteuid().is_root(),
            "hosts in network namespaces require root: run the tests as root"
        );
        tool("ip", "apt-get install iproute2")?;
        let mut made = Vec::new();
        let mut devices = Vec::new();
        for number in 0..hosts {
            let (namespace, device) = on_separate_thread(|| make(number))??;
            made.push(Host { number, namespace });
            devices.push(device);
        }
        let wire = Arc::new(Wire {
            devices,
            links: Mutex::default(),
            changed: Condvar::new(),
            over: InterruptEvent::new()?,
        });
        let mut threads = Vec::new();
        for number in 0..hosts {
            let wire = Arc::clone(&wire);
            threads.push(std::thread::spawn(move || wire.forward_from(number)));
        }
        let late = Arc::clone(&wire);
        threads.push(std::thread::spawn(move || late.forward_delayed()));
        Ok(Network {
            hosts: made,
            wire,
            threads,
        })
    }

    /// Returns the host with the given zero-based index.
    ///
    /// # Panics
    /// Panics if the index is out of range.
    pub fn host(&self, number: usize) -> &Host {
        &self.hosts[number]
    }

    /// Returns all hosts.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Starts dropping all packets from `from` to `to`. The other direction is unaffected.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        let mut links = self.wire.links();
        if !links.cut.contains(&(from, to)) {
            links.cut.push((from, to));
        }
    }

    /// Cuts both directions between two hosts.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    /// Cuts all links between two groups of hosts.
    pub fn part(&self, one: &[usize], other: &[usize]) {
        for a in one {
            for b in other {
                self.cut(*a, *b);
            }
        }
    }

    /// Cuts a host off from all others.
    pub fn isolate(&self, host: usize) {
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            self.cut(host, other);
        }
    }

    /// Restores the link between two hosts.
    pub fn heal(&self, one: usize, other: usize) {
        let ends = [(one, other), (other, one)];
        self.wire.links().cut.retain(|link| !ends.contains(link));
    }

    /// Restores all cut links. Delays remain in effect.
    pub fn heal_all(&self) {
        self.wire.links().cut.clear();
    }

    /// Delays every packet to or from `host`. A zero `delay` removes the delay. Queued packets keep their due time.
    pub fn slow(&self, host: usize, delay: Duration) {
        let mut links = self.wire.links();
        for other in (0..self.hosts.len()).filter(|other| *other != host) {
            for link in [(host, other), (other, host)] {
                if delay.is_zero() {
                    links.delay.remove(&link);
                } else {
                    links.delay.insert(link, delay);
                }
            }
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.wire.links().over = true;
        self.wire.changed.notify_all();
        // `trigger` fails only if its pipe is full. A full pipe already wakes the threads, so the error is harmless.
        let _already = self.wire.over.trigger();
        for thread in self.threads.drain(..) {
            let _panicked = thread.join();
        }
    }
}

/// Runs `work` on a separate thread, so that it can switch namespaces without affecting the caller.
fn on_separate_thread<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T> {
    std::thread::scope(|scope| match scope.spawn(work).join() {
        Ok(done) => Ok(done),
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Moves this thread into a new network namespace. Creates the TUN device that connects the namespace to the simulated
/// network.
fn make(number: usize) -> Result<(File, SyncDevice)> {
    unshare(CloneFlags::CLONE_NEWNET).context("making a network namespace, which requires root")?;
    let namespace = File::open("/proc/thread-self/ns/net")?;
    let device = DeviceBuilder::new()
        .name("wire")
        .ipv4(address_of(number), 24u8, None)
        .mtu(MTU)
        .build_sync()
        .context("making a TUN device: the kernel needs `tun`, and root may open /dev/net/tun")?;
    run(Command::new("ip").args(["link", "set", "lo", "up"]))?;
    Ok((namespace, device))
}

/// Returns the address of the host with the given index.
fn address_of(number: usize) -> Ipv4Addr {
    let [a, b, c] = PREFIX;
    Ipv4Addr::new(a, b, c, u8::try_from(number + 1).unwrap_or(u8::MAX))
}

impl Host {
    /// Returns the host's address.
    pub fn address(&self) -> IpAddr {
        address_of(self.number).into()
    }

    /// Returns the host's index in the network.
    pub fn number(&self) -> usize {
        self.number
    }

    /// Runs `work` on this host. The sockets and processes that it creates stay on the host.
    ///
    /// # Errors
    /// Fails if the namespace cannot be entered.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        on_separate_thread(|| {
            self.enter()?;
            work()
        })?
    }

    /// Moves the calling thread to this host for good. The threads and processes that it starts later are there too.
    ///
    /// # Errors
    /// Fails without root.
    pub fn enter(&self) -> Result<()> {
        setns(&self.namespace, CloneFlags::CLONE_NEWNET).context("entering a network namespace")
    }

    /// Starts a server on this host. Other hosts can reach the server at [`Server::address`] without a password.
    /// Connect with [`Host::connect`], because [`Server::connect`] runs outside the simulated network.
    ///
    /// # Errors
    /// Fails if [`Server::start`] fails.
    pub fn start(&self, role: Role, options: &Options) -> Result<Server> {
        let options = options
            .clone()
            .bind(self.address())
            .directive("protected-mode", "no");
        self.inside(|| Server::start(role, &options))
    }

    /// Connects from this host to an address in the network.
    ///
    /// # Errors
    /// Fails if no server is listening, the attempt times out after 5 s, or the address is outside the network.
    pub fn connect(&self, to: SocketAddr) -> Result<Client> {
        let ours = match to.ip() {
            IpAddr::V4(ip) => ip.octets()[..3] == PREFIX || ip.is_loopback(),
            IpAddr::V6(_) => false,
        };
        if !ours {
            bail!("{to} is on no host of this network");
        }
        self.inside(|| Client::connect_within(to, Duration::from_secs(5)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;
    use crate::wait::wait_until;

    const SHORT: Duration = Duration::from_millis(300);

    fn ping(client: &mut Client) -> Result<()> {
        let reply = client.command("PING")?;
        ensure!(reply == Reply::Simple(b"PONG".to_vec()), "{reply:?}");
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn hosts_reach_each_other_and_links_are_cut_one_way_and_both_ways() -> Result<()> {
        let network = Network::new(3)?;
        let server = network.host(0).start(Role::Oracle, &Options::new())?;
        assert_eq!(server.address().ip(), network.host(0).address());
        let mut one = network.host(1).connect(server.address())?;
        let mut two = network.host(2).connect(server.address())?;
        ping(&mut one)?;
        ping(&mut two)?;
        // Requests get through, but replies do not.
        network.cut_one_way(0, 1);
        one.send(&["SET", "a", "1"])?;
        wait_until("the command came through", || {
            Ok(two.command("GET a")?.text() == Some("1"))
        })?;
        assert!(one.receive_within(SHORT)?.is_none(), "the answer did not");
        network.heal_all();
        assert_eq!(one.receive()?.text(), Some("OK"), "TCP sends it again");
        network.cut(0, 1);
        one.send(&["SET", "a", "2"])?;
        assert!(one.receive_within(SHORT)?.is_none(), "cut");
        assert_eq!(two.command("GET a")?.text(), Some("1"));
        network.heal(1, 0);
        assert_eq!(one.receive()?.text(), Some("OK"));
        network.isolate(0);
        two.send(&["PING"])?;
        assert!(two.receive_within(SHORT)?.is_none(), "cut off");
        network.heal_all();
        assert_eq!(two.receive()?.text(), Some("PONG"));
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn a_slow_host_answers_late_and_big_values_come_through_whole() -> Result<()> {
        let network = Network::new(2)?;
        let server = network.host(0).start(Role::Oracle, &Options::new())?;
        let mut client = network.host(1).connect(server.address())?;
        let value = vec![b'v'; 4 << 20];
        client.call(&[b"SET".as_slice(), b"big", &value])?;
        network.slow(0, Duration::from_millis(200));
        let begin = Instant::now();
        ping(&mut client)?;
        let took = begin.elapsed();
        assert!(took >= Duration::from_millis(400), "there and back: {took:?}");
        network.slow(0, Duration::ZERO);
        let reply = client.call(&["GET", "big"])?;
        assert_eq!(reply.bytes().map(<[u8]>::len), Some(value.len()));
        Ok(())
    }

    #[test]
    #[ignore = "needs root"]
    fn networks_do_not_see_each_other_and_leave_nothing_behind() -> Result<()> {
        let (a, b) = (Network::new(2)?, Network::new(2)?);
        let server = a.host(0).start(Role::Oracle, &Options::new())?;
        a.host(1).connect(server.address())?;
        let Err(refused) = b.host(1).connect(server.address()) else {
            bail!("another network's server was reached");
        };
        assert!(format!("{refused:#}").contains("refused"), "{refused:#}");
        assert!(
            b.host(1).connect("192.0.2.1:80".parse()?).is_err(),
            "no host of ours"
        );
        let wire = Arc::downgrade(&b.wire);
        drop(b);
        assert!(
            wire.upgrade().is_none(),
            "its threads have ended and its devices are closed"
        );
        Ok(())
    }
}
