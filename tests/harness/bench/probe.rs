//! Measures the latency of a light, steady load while the server does something else.
//!
//! Requests are sent at a fixed rate, without waiting for earlier replies. A server stall therefore raises the latency
//! of every request that was due during the stall. One thread serves all connections. It sleeps between requests to
//! leave the CPU cores free for the server.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::persistence::VALUE_BYTES;
use crate::client::REPLY_TIMEOUT;
use crate::server::Server;

/// Number of connections.
pub const CLIENTS: usize = 20;
/// Requests per second of all connections together.
pub const RATE: u32 = 10_000;
const TICK: Duration = Duration::from_millis(1);

/// The command that the probe sends.
#[derive(Debug, Clone, Copy)]
pub enum Access {
    /// GET of a random key.
    Read,
    /// SET of a random key.
    Write,
}

/// The latencies of all requests, in ascending order. There is at least one.
#[derive(Debug)]
pub struct Latencies(Vec<Duration>);

impl Latencies {
    pub(super) fn new(mut latencies: Vec<Duration>) -> Self {
        latencies.sort_unstable();
        Self(latencies)
    }

    /// Returns a latency quantile in ms, computed with the nearest-rank method. For example, pass 999 for p99.9, or
    /// 1000 for the maximum.
    pub fn quantile_ms(&self, per_mille: usize) -> f64 {
        let rank = (self.0.len() * per_mille).div_ceil(1000);
        self.0[rank.clamp(1, self.0.len()) - 1].as_secs_f64() * 1000.0
    }
}

/// Measures request latency while `work` runs, using the first `keys` keys of the [`super::persistence`] dataset.
///
/// # Errors
/// Fails if `work` fails, or if a request gets an error or no reply.
pub fn during(
    server: &Server,
    access: Access,
    keys: u64,
    work: impl FnOnce() -> Result<()> + Send,
) -> Result<Latencies> {
    let mut probe = Probe::connect(server)?;
    let (prefix, suffix) = match access {
        Access::Read => ("*2\r\n$3\r\nGET", String::new()),
        Access::Write => (
            "*3\r\n$3\r\nSET",
            format!("${VALUE_BYTES}\r\n{}\r\n", "x".repeat(VALUE_BYTES)),
        ),
    };
    let mut rng = SmallRng::seed_from_u64(1);
    let request = || {
        format!(
            "{prefix}\r\n$16\r\nkey:{:012}\r\n{suffix}",
            rng.random_range(0..keys)
        )
    };
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        probe.run(request, || worker.is_finished())?;
        worker.join().expect("the work does not panic")
    })?;
    Ok(Latencies::new(probe.latencies))
}

struct Probe {
    poll: Poll,
    events: Events,
    connections: Vec<Connection>,
    latencies: Vec<Duration>,
}

struct Connection {
    stream: TcpStream,
    /// The send times of the unanswered requests.
    pending: VecDeque<Instant>,
    /// Received bytes that do not form a complete reply yet.
    input: Vec<u8>,
}

impl Probe {
    fn connect(server: &Server) -> Result<Probe> {
        let poll = Poll::new()?;
        let mut connections = Vec::new();
        for index in 0..CLIENTS {
            let mut client = server.connect()?;
            // Wait until the server has accepted the connection.
            client.command("PING")?;
            client.stream().set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(client.stream().try_clone()?);
            poll.registry()
                .register(&mut stream, Token(index), Interest::READABLE)?;
            connections.push(Connection {
                stream,
                pending: VecDeque::new(),
                input: Vec::new(),
            });
        }
        Ok(Probe {
            poll,
            events: Events::with_capacity(CLIENTS),
            connections,
            latencies: Vec::new(),
        })
    }

    fn run(&mut self, mut request: impl FnMut() -> String, is_done: impl Fn() -> bool) -> Result<()> {
        let (start, mut sent) = (Instant::now(), 0);
        while sent == 0 || !is_done() {
            let next_tick = Instant::now() + TICK;
            let due = (start.elapsed() * RATE).as_secs() as usize;
            // If the probe is behind schedule, send at most `CLIENTS` requests per iteration. A longer burst would
            // delay reading the replies.
            for _ in 0..(due - sent).min(CLIENTS) {
                let connection = &mut self.connections[sent % CLIENTS];
                connection.pending.push_back(Instant::now());
                connection
                    .stream
                    .write_all(request().as_bytes())
                    .context("sending a probe request")?;
                sent += 1;
            }
            self.receive(Duration::ZERO)?;
            if sent < due {
                continue;
            }
            while let Some(left) = next_tick.checked_duration_since(Instant::now()) {
                self.receive(left)?;
            }
        }
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while self.latencies.len() < sent {
            ensure!(Instant::now() < deadline, "a probe request timed out");
            self.receive(TICK)?;
        }
        Ok(())
    }

    fn receive(&mut self, timeout: Duration) -> Result<()> {
        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            result => result?,
        }
        for event in &self.events {
            self.connections[event.token().0].receive(&mut self.latencies)?;
        }
        Ok(())
    }
}

impl Connection {
    fn receive(&mut self, latencies: &mut Vec<Duration>) -> Result<()> {
        let mut buffer = [0; 4096];
        loop {
            let count = match self.stream.read(&mut buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                result => result?,
            };
            ensure!(count > 0, "the server closed a probe connection");
            self.input.extend_from_slice(&buffer[..count]);
            while let Some(length) = reply_length(&self.input)? {
                latencies.push(
                    self.pending
                        .pop_front()
                        .context("a reply without a request")?
                        .elapsed(),
                );
                self.input.drain(..length);
            }
            if count < buffer.len() {
                return Ok(());
            }
        }
    }
}

/// Returns the length of the first reply in `input`, or `None` if it is incomplete.
fn reply_length(input: &[u8]) -> Result<Option<usize>> {
    const VALUE_REPLY_BYTES: usize = "$\r\n\r\n".len() + VALUE_BYTES.ilog10() as usize + 1 + VALUE_BYTES;
    let length = match input {
        [] | [_] => return Ok(None),
        [b'+', b'O', ..] => "+OK\r\n".len(),
        [b'$', b'-', ..] => "$-1\r\n".len(),
        [b'$', ..] => VALUE_REPLY_BYTES,
        _ => bail!("unexpected reply to a probe request: {}", input.escape_ascii()),
    };
    Ok((input.len() >= length).then_some(length))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_use_the_nearest_rank() {
        let latencies = Latencies((1..=2000).map(Duration::from_secs).collect());
        assert_eq!(latencies.quantile_ms(999), 1_998_000.0);
        assert_eq!(latencies.quantile_ms(1000), 2_000_000.0);
    }

    #[test]
    fn partial_replies_and_errors_are_not_counted() {
        let reply = format!("${VALUE_BYTES}\r\n{}\r\n", "x".repeat(VALUE_BYTES)).into_bytes();
        assert_eq!(reply_length(&reply).unwrap(), Some(reply.len()));
        assert!((0..reply.len()).all(|end| reply_length(&reply[..end]).unwrap().is_none()));
        assert!(reply_length(b"-BUSY\r\n").is_err());
    }
}
