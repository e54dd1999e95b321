//! Makes a primary refuse writes after Sentinel has replaced it but before Sentinel turns it into a replica.
//!
//! After a failover, Sentinel waits eight seconds before it reconfigures an old primary that is still running. Writes
//! sent to the old primary during that time are lost.
//!
//! This server can learn about the failover sooner, because sentinels publish a hello message on every server every two
//! seconds. The message contains the primary's address and a configuration epoch that increases with each failover.
//!
//! A message is trusted only if both conditions hold:
//!
//! - Its sender is allowed to run REPLICAOF. Such a client could demote this server anyway, so it gains nothing by
//!   forging a message.
//! - An earlier message with the same primary name announced this server as the primary.
//!
//! Must not know: commands, how writes are refused.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use holdfast_resp::parse_i64;

/// How long writes are refused after Sentinel announces another primary, in ms (five hello intervals). Each
/// announcement restarts the timer. If the sentinels disappear, the timer expires and this server accepts writes again.
const WRITE_REFUSAL_MS: i64 = 10_000;
/// Maximum number of names, such as `mymaster`, that are remembered for this server. There can be several names if
/// independent groups of sentinels monitor the server.
const MAX_NAMES: usize = 16;

/// The primary's details from a Sentinel hello message.
#[derive(Debug, PartialEq, Eq)]
struct Hello<'m> {
    /// The primary's name in the Sentinel configuration, such as `mymaster`.
    name: &'m [u8],
    address: SocketAddr,
    /// The configuration epoch, which increases with each failover.
    epoch: i64,
}

impl<'m> Hello<'m> {
    /// Parses `ip,port,runid,current_epoch,name,ip,port,epoch`, which describes the sentinel and then the primary.
    /// Returns `None` if the format differs or the primary is given as a host name.
    fn parse(message: &'m [u8]) -> Option<Self> {
        let mut fields = message.split(|byte| *byte == b',').skip(4);
        let (name, ip) = (fields.next()?, fields.next()?);
        let port = u16::try_from(parse_i64(fields.next()?)?).ok()?;
        let epoch = parse_i64(fields.next()?)?;
        let ip: IpAddr = std::str::from_utf8(ip).ok()?.parse().ok()?;
        let is_whole = fields.next().is_none();
        is_whole.then_some(Self {
            name,
            address: SocketAddr::new(ip, port),
            epoch,
        })
    }
}

/// This server's status according to Sentinel hello messages.
#[derive(Debug, Default)]
pub struct Deposed {
    /// The key is the name under which Sentinel monitors a primary, such as `mymaster`. The value is the latest
    /// configuration epoch in which a sentinel announced this server under that name.
    primary_in: BTreeMap<Box<[u8]>, i64>,
    /// Writes are refused until the monotonic clock reaches this time, in ms.
    until_ms: i64,
}

impl Deposed {
    /// Processes a hello message that a sentinel sent to this primary. `own` is this server's address as the sentinel
    /// sees it. If the message shows that another server is now the primary, returns that server's address. Only the
    /// first such message returns an address.
    pub fn handle_hello(&mut self, own: SocketAddr, message: &[u8], now_ms: i64) -> Option<SocketAddr> {
        let hello = Hello::parse(message)?;
        let own = SocketAddr::new(own.ip().to_canonical(), own.port());
        let primary_in = &mut self.primary_in;
        if hello.address == own {
            let is_known = primary_in.contains_key(hello.name);
            if is_known || primary_in.len() < MAX_NAMES {
                let newest = primary_in.entry(hello.name.into()).or_insert(hello.epoch);
                if hello.epoch > *newest {
                    *newest = hello.epoch;
                    self.until_ms = 0;
                }
            }
            return None;
        }
        if primary_in
            .get(hello.name)
            .is_none_or(|epoch| hello.epoch <= *epoch)
        {
            return None;
        }
        let until = std::mem::replace(&mut self.until_ms, now_ms + WRITE_REFUSAL_MS);
        (until <= now_ms).then_some(hello.address)
    }

    /// Returns `true` if writes are currently refused.
    pub fn refuses(&self, now_ms: i64) -> bool {
        now_ms < self.until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "127.0.0.1:7000";

    fn handle_hello(
        deposed: &mut Deposed,
        name: &str,
        primary: &str,
        epoch: u32,
        now_ms: i64,
    ) -> Option<SocketAddr> {
        let primary = primary.replace(':', ",");
        let message = format!("127.0.0.1,26379,{},9,{name},{primary},{epoch}", "a".repeat(40));
        deposed.handle_hello(OWN.parse().unwrap(), message.as_bytes(), now_ms)
    }

    #[test]
    fn a_newer_epoch_with_another_primary_refuses_writes_for_a_while() {
        let mut deposed = Deposed::default();
        assert_eq!(
            handle_hello(&mut deposed, "m", "127.0.0.1:7001", 5, 0),
            None,
            "never was the primary"
        );
        handle_hello(&mut deposed, "m", OWN, 5, 0);
        assert_eq!(
            handle_hello(&mut deposed, "m", "127.0.0.1:7001", 5, 0),
            None,
            "not a newer epoch"
        );
        assert_eq!(
            handle_hello(&mut deposed, "n", "127.0.0.1:7001", 6, 0),
            None,
            "another primary"
        );
        assert!(!deposed.refuses(0));
        let new = Some("127.0.0.1:7001".parse().unwrap());
        assert_eq!(handle_hello(&mut deposed, "m", "127.0.0.1:7001", 6, 1000), new);
        assert_eq!(
            handle_hello(&mut deposed, "m", "127.0.0.1:7001", 6, 3000),
            None,
            "it is known"
        );
        assert!(deposed.refuses(12_999) && !deposed.refuses(13_000));
        // The hello with the outdated epoch 5 is ignored. The hello with epoch 7 makes this server the primary again,
        // so writes are accepted.
        handle_hello(&mut deposed, "m", OWN, 5, 3000);
        assert!(deposed.refuses(3000));
        handle_hello(&mut deposed, "m", OWN, 7, 3000);
        assert!(!deposed.refuses(3000));
    }

    #[test]
    fn unrelated_messages_are_ignored() {
        for message in [
            "",
            "a,b",
            "1,2,3,4,m,host,7001,6",
            "1,2,3,4,m,127.0.0.1,70000,6",
            "1,2,3,4,m,127.0.0.1,7001,6,7",
        ] {
            assert_eq!(Hello::parse(message.as_bytes()), None, "{message}");
        }
    }
}
