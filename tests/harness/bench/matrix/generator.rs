//! The load generator. Each client sends a request, waits for all its replies, and then sends the next one.
//!
//! Half of the machine's cores run an event loop each. A round trip takes one write and one read, and allocates nothing.
//!
//! Must not know: which server it talks to, what the commands mean.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mio::{Events, Poll, Token};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::time::ClockId;
use nix::unistd::Pid;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustls::ClientConfig;

use super::configurations::Tls;
use super::request::{Number, Request};
use super::scanner::Scanner;
use super::transport::{Transport, tls_config};
use crate::client::REPLY_TIMEOUT;

/// Maximum number of connections that one thread opens at once. It is below the servers' `tcp-backlog`.
const MAX_OPENING: usize = 256;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// Everything that the generator needs to know about a load.
pub(super) struct Plan {
    pub(super) address: SocketAddr,
    pub(super) tls: Option<Tls>,
    /// Random numbers are below this number.
    pub(super) keys: u64,
    pub(super) may_miss: bool,
    /// Passes per second. With `None`, the clients never pause.
    pub(super) rate: Option<u32>,
    /// The cores to which the generator is confined.
    pub(super) cores: Option<CpuSet>,
    pub(super) groups: Vec<Group>,
}

/// Connections that behave alike.
pub(super) struct Group {
    pub(super) count: usize,
    pub(super) kind: Kind,
    /// The first request is sent once, after connecting. The others make up a *pass*.
    pub(super) requests: Vec<Request>,
}

/// When a connection starts a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// Until the time is up.
    Client { reconnects: bool },
    /// Once after each run. Its reply shows that all messages have arrived.
    Subscriber,
    /// Always. A run does not wait for its replies, because its command blocks.
    Consumer,
}

/// The result of a run.
pub(super) struct Run {
    pub(super) commands: u64,
    pub(super) elapsed: Duration,
    /// The highest CPU time of one of the generator's threads.
    pub(super) busiest_thread: Duration,
}

pub(super) struct Generator(Vec<EventLoop>);

struct EventLoop {
    poll: Poll,
    address: SocketAddr,
    keys: u64,
    random: SmallRng,
    cores: Option<CpuSet>,
    /// At a fixed rate: the time between the starts of two passes, and the clients that wait for their turn.
    interval: Option<Duration>,
    idle: VecDeque<usize>,
    connections: Vec<Connection>,
    buffer: Vec<u8>,
    /// The number of connections that the current phase waits for.
    busy: usize,
    /// The number of commands that were answered in the current run.
    commands: u64,
}

struct Connection {
    transport: Transport,
    tls: Option<Arc<ClientConfig>>,
    scanner: Scanner,
    kind: Kind,
    id: u64,
    requests: Vec<Request>,
    /// The index of the current request.
    step: usize,
    sent_bytes: usize,
    awaited_replies: usize,
    pass_number: u64,
}

impl Generator {
    /// Opens all connections, and waits for the replies to their first requests.
    pub(super) fn connect(plan: &Plan) -> Result<Generator> {
        let threads = std::thread::available_parallelism()?.get().div_ceil(2);
        let loops = (0..threads).map(|index| EventLoop::new(plan, index as u64, threads as u32));
        let mut loops = loops.collect::<Result<Vec<_>>>()?;
        let groups = plan.groups.iter();
        let members = groups.flat_map(|group| std::iter::repeat_n(group, group.count));
        for (id, group) in members.enumerate() {
            let event_loop = &mut loops[id % threads];
            event_loop.open(plan, group, id as u64)?;
            if event_loop.busy * threads >= MAX_OPENING {
                event_loop.drive(Instant::now())?;
            }
        }
        for event_loop in &mut loops {
            event_loop.drive(Instant::now())?;
        }
        Ok(Generator(loops))
    }

    /// Runs the load for `duration`. Every client makes at least one pass, and finishes its last pass.
    pub(super) fn run(&mut self, duration: Duration) -> Result<Run> {
        let started = Instant::now();
        let cpu_times = std::thread::scope(|scope| {
            let loops = self.0.iter_mut();
            let threads: Vec<_> = loops
                .map(|it| scope.spawn(|| it.run(started + duration)))
                .collect();
            let results = threads.into_iter().map(|thread| thread.join());
            let results = results.map(|result| result.expect("the load generator does not panic"));
            results.collect::<Result<Vec<_>>>()
        })?;
        for event_loop in &mut self.0 {
            event_loop.drain_subscribers()?;
        }
        Ok(Run {
            commands: self.0.iter().map(|event_loop| event_loop.commands).sum(),
            elapsed: started.elapsed(),
            busiest_thread: cpu_times.into_iter().max().unwrap_or_default(),
        })
    }
}

impl EventLoop {
    fn new(plan: &Plan, seed: u64, loops: u32) -> Result<EventLoop> {
        Ok(EventLoop {
            poll: Poll::new()?,
            address: plan.address,
            keys: plan.keys,
            random: SmallRng::seed_from_u64(seed),
            connections: Vec::new(),
            cores: plan.cores,
            interval: plan.rate.map(|rate| Duration::from_secs(1) * loops / rate),
            idle: VecDeque::new(),
            buffer: vec![0; READ_BUFFER_BYTES],
            busy: 0,
            commands: 0,
        })
    }

    fn open(&mut self, plan: &Plan, group: &Group, id: u64) -> Result<()> {
        let index = self.connections.len();
        let tls = plan.tls.map(tls_config).transpose()?;
        self.connections.push(Connection {
            transport: Transport::connect(self.address, tls.as_ref(), self.poll.registry(), Token(index))?,
            tls,
            scanner: Scanner::new(plan.may_miss),
            kind: group.kind,
            id,
            requests: group.requests.clone(),
            step: 0,
            sent_bytes: 0,
            awaited_replies: 0,
            pass_number: 0,
        });
        self.busy += 1;
        self.start_request(index, 0)
    }

    /// Runs the clients until `deadline`. Returns the CPU time of this thread, which must be new.
    fn run(&mut self, deadline: Instant) -> Result<Duration> {
        self.commands = 0;
        self.idle.clear();
        if let Some(cores) = &self.cores {
            sched_setaffinity(Pid::from_raw(0), cores)?;
        }
        for index in 0..self.connections.len() {
            match self.connections[index].kind {
                Kind::Client { .. } => self.busy += 1,
                Kind::Consumer if self.connections[index].awaited_replies == 0 => {}
                Kind::Consumer | Kind::Subscriber => continue,
            }
            self.start_pass(index)?;
        }
        if let Some(interval) = self.interval {
            self.drive_at_fixed_rate(interval, deadline)?;
        }
        self.drive(deadline)?;
        // A loop without clients still has to serve its subscribers and consumers.
        while let Some(left) = deadline.checked_duration_since(Instant::now()) {
            self.handle_events(&mut Events::with_capacity(1024), left, deadline)?;
        }
        Ok(ClockId::CLOCK_THREAD_CPUTIME_ID.now()?.into())
    }

    /// Starts a pass once per `interval`. It spins in between, because sleeping would bunch the requests.
    fn drive_at_fixed_rate(&mut self, interval: Duration, deadline: Instant) -> Result<()> {
        let (mut events, mut due) = (Events::with_capacity(1024), Instant::now());
        while Instant::now() < deadline {
            self.handle_events(&mut events, Duration::ZERO, deadline)?;
            if Instant::now() >= due
                && let Some(index) = self.idle.pop_front()
            {
                due += interval;
                self.busy += 1;
                self.start_pass(index)?;
            }
        }
        Ok(())
    }

    fn drain_subscribers(&mut self) -> Result<()> {
        for index in 0..self.connections.len() {
            if self.connections[index].kind == Kind::Subscriber {
                self.busy += 1;
                self.start_pass(index)?;
            }
        }
        self.drive(Instant::now())?;
        // The first push message confirms the subscription.
        let is_left_out = |it: &Connection| it.kind == Kind::Subscriber && it.scanner.pushes < 2;
        ensure!(
            !self.connections.iter().any(is_left_out),
            "a subscriber got no message"
        );
        Ok(())
    }

    /// Handles events until no connection is busy. Clients start new passes until `deadline`.
    fn drive(&mut self, deadline: Instant) -> Result<()> {
        let mut events = Events::with_capacity(1024);
        while self.busy > 0 {
            self.handle_events(&mut events, REPLY_TIMEOUT, deadline)?;
            ensure!(!events.is_empty(), "no reply within {REPLY_TIMEOUT:?}");
        }
        Ok(())
    }

    fn handle_events(&mut self, events: &mut Events, timeout: Duration, deadline: Instant) -> Result<()> {
        while let Err(error) = self.poll.poll(events, Some(timeout)) {
            ensure!(error.kind() == ErrorKind::Interrupted, error);
        }
        let has_time = Instant::now() < deadline;
        for event in events.iter() {
            let Token(index) = event.token();
            let connection = &mut self.connections[index];
            if event.is_readable() && connection.receive(&mut self.buffer)? {
                self.finish_request(index, has_time)?;
            } else {
                connection.send()?;
            }
        }
        Ok(())
    }

    fn finish_request(&mut self, index: usize, has_time: bool) -> Result<()> {
        let Connection {
            kind, step, requests, ..
        } = &self.connections[index];
        self.commands += requests[*step].commands;
        match kind {
            _ if *step == 0 => self.busy -= 1,
            _ if step + 1 < requests.len() => self.start_request(index, step + 1)?,
            Kind::Client { .. } if self.interval.is_some() => {
                self.busy -= 1;
                self.idle.push_back(index);
            }
            Kind::Client { .. } if has_time => self.start_pass(index)?,
            Kind::Consumer => self.start_pass(index)?,
            Kind::Client { .. } | Kind::Subscriber => self.busy -= 1,
        }
        Ok(())
    }

    fn start_pass(&mut self, index: usize) -> Result<()> {
        let connection = &mut self.connections[index];
        connection.pass_number = self.random.random_range(0..self.keys);
        if connection.kind == (Kind::Client { reconnects: true }) {
            let (tls, registry) = (connection.tls.as_ref(), self.poll.registry());
            connection.transport = Transport::connect(self.address, tls, registry, Token(index))?;
            connection.scanner.reset();
        }
        self.start_request(index, 1)
    }

    fn start_request(&mut self, index: usize, step: usize) -> Result<()> {
        let connection = &mut self.connections[index];
        let request = &mut connection.requests[step];
        request.update(|number| match number {
            Number::Random => self.random.random_range(0..self.keys),
            Number::Pass => connection.pass_number,
            Number::Client => connection.id,
        });
        (connection.step, connection.sent_bytes) = (step, 0);
        connection.awaited_replies = request.replies;
        connection.send()
    }
}

impl Connection {
    fn send(&mut self) -> Result<()> {
        let unsent = &self.requests[self.step].bytes[self.sent_bytes..];
        self.sent_bytes += self.transport.send(unsent)?;
        Ok(())
    }

    /// Returns `true` if the last reply to the current request has arrived.
    fn receive(&mut self, buffer: &mut [u8]) -> Result<bool> {
        let mut replies = 0;
        self.transport.receive(buffer, |input| {
            replies += self.scanner.scan(input)?;
            Ok(())
        })?;
        ensure!(replies <= self.awaited_replies, "more replies than commands");
        self.awaited_replies -= replies;
        Ok(replies > 0 && self.awaited_replies == 0)
    }
}
