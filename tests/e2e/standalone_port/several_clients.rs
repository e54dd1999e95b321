//! Compares three shards with one server while clients wait, subscribe and cache keys.
//!
//! Each random step runs on the single server first. That tells what each client of the cluster must receive. `HOLDFAST_SEED`
//! chooses other steps.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use holdfast_tests::ask::{self, number};
use holdfast_tests::client::Client;
use holdfast_tests::cluster::{Cluster, Setup};
use holdfast_tests::reply::Reply;
use holdfast_tests::server::{Options, Role, Server};
use holdfast_tests::wait::wait_until;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::strings;

const STEPS: usize = 400;
/// The clients that send requests. A further one subscribes and caches.
const ACTORS: usize = 4;

// In these requests, `;` separates pipelined commands, `@` stands for a random shard, and `%` for a new number.

const WAITS: &[&str] = &[
    "BLPOP {@}list 0",
    "BRPOP {@}list {@}list 0",
    "BLMPOP 0 3 {@}list {@}list {@}list LEFT COUNT 2",
    "BLMOVE {@}list {@}done LEFT RIGHT 0",
    "BZPOPMIN {@}sorted {@}sorted 0",
    "XREAD BLOCK 0 STREAMS {a}stream {b}stream $ $",
];

const REQUESTS: &[&str] = &[
    // These serve the clients that wait, or must leave an element to them.
    "RPUSH {@}list %",
    "ZADD {@}sorted % %",
    "XADD {@}stream %-1 field %",
    "MULTI; INCR {@}n; RPUSH {@}list %; EXEC",
    "EVAL redis.call('INCR','{@}n')redis.call('RPUSH','{@}list',%) 0",
    "RPUSH {a}list %; LPOP {a}list",
    "RPUSH {c}list %; LMPOP 2 {c}list {c}none LEFT",
    "RPUSH {c}list %; LMPOP 2 {b}none {c}list LEFT",
    "RPUSH {a}list %; MULTI; INCR {b}n; LPOP {a}list; EXEC",
    // One publisher's messages keep their order.
    "MULTI; INCR {@}n; PUBLISH news %; EXEC; PUBLISH news %",
    "EVAL redis.call('PUBLISH','news',%) 1 {@}n; PUBLISH news %",
    "MULTI; PUBLISH news %; INCR {@}n; INCR {@}n; PUBLISH news %; EXEC; PUBLISH news %",
    "EVAL redis.call('INCR','{@}n')redis.call('INCR','{@}n')redis.call('PUBLISH','news',%) 0; PUBLISH news %",
    // These change cached keys.
    "SET {@}cached %",
    "MSET {@}cached % {@}cached %",
    "DEL {@}cached {@}cached",
    // Large values
    "SETRANGE {@}large 2000000 %",
    "MGET {@}large {@}large",
    "COPY {@}large {@}large REPLACE",
    "MULTI; APPEND {@}large %; SETBIT {@}large % 1; EXEC",
    // Commands without keys
    "DBSIZE",
    "PUBSUB NUMSUB news",
    "CONFIG SET maxmemory-samples 7; CONFIG GET maxmemory-samples",
    "SCRIPT LOAD return(%); SCRIPT FLUSH",
    "SAVE; WAIT 0 0",
    "SELECT 1; SET {@}other %; DBSIZE; SELECT 0",
];

/// The clients of one server or cluster.
struct Side {
    actors: Vec<Client>,
    listener: Client,
    admin: Client,
}

impl Side {
    fn new(connect: impl Fn(usize) -> Result<Client>) -> Result<Self> {
        let mut listener = connect(1)?;
        listener.command("HELLO 3")?;
        listener.command("CLIENT TRACKING ON")?;
        listener.command("SUBSCRIBE news")?;
        Ok(Self {
            actors: (0..ACTORS).map(&connect).collect::<Result<_>>()?,
            listener,
            admin: connect(2)?,
        })
    }

    fn send(&mut self, actor: usize, request: &str) -> Result<()> {
        let lines = request.replace("; ", "\r\n").replace('\'', "\\\"");
        let quote = |line: &str| format!("\"{}\"\r\n", line.replace(' ', "\" \""));
        self.actors[actor].send_raw(lines.lines().map(quote).collect::<String>().as_bytes())
    }

    /// Returns the number of blocked clients, and of the keys that they wait for.
    fn blocked(&mut self) -> Result<[u64; 2]> {
        let mut count = |field| number(&mut self.admin, "clients", field);
        Ok([count("blocked_clients")?, count("total_blocking_keys")?])
    }

    /// Returns the names of the keys, and what INFO says about their number.
    fn keys(&mut self) -> Result<(Vec<String>, String)> {
        let mut keys = strings(&self.admin.command("KEYS *")?);
        keys.sort();
        let counts = ask::info(&mut self.admin, "keyspace", "db0").unwrap_or_default();
        Ok((keys, counts.split(',').next().unwrap_or_default().to_owned()))
    }
}

/// The messages in their order, and the invalidated keys. A cluster may invalidate a key twice.
#[derive(Debug, Default)]
struct Pushes {
    messages: Vec<Reply>,
    invalidated: BTreeSet<String>,
}

impl Pushes {
    fn add(&mut self, push: Reply) -> Result<()> {
        let parts = push.elements().with_context(|| format!("{push:?}"))?;
        if parts[0].text() == Some("invalidate") {
            self.invalidated.extend(strings(parts[1]));
        } else {
            self.messages.push(push);
        }
        Ok(())
    }

    fn covers(&self, other: &Self) -> bool {
        self.messages.len() >= other.messages.len() && self.invalidated.is_superset(&other.invalidated)
    }
}

struct Comparison {
    oracle: Side,
    subject: Side,
    /// For each actor, the id on the single server, and the number of replies that are due.
    ids: Vec<i64>,
    due: [usize; ACTORS],
    /// For each actor, whether its request may wait for another client. SAVE, for example, only waits for a job.
    may_wait: [bool; ACTORS],
    rng: SmallRng,
    last_number: u64,
}

impl Comparison {
    fn fill_in(&mut self, template: &str) -> String {
        let fill = |letter| match letter {
            '@' => ["a", "b", "c"][self.rng.random_range(0..3)].to_owned(),
            '%' => {
                self.last_number += 1;
                self.last_number.to_string()
            }
            letter => letter.to_string(),
        };
        template.chars().map(fill).collect()
    }

    /// Sends a request to both sides, and compares all that any client receives.
    fn step(&mut self, actor: usize, request: &str) -> Result<()> {
        self.may_wait[actor] = WAITS
            .iter()
            .any(|wait| wait.split(' ').next() == request.split(' ').next());
        self.oracle.send(actor, request)?;
        self.due[actor] = request.split("; ").count();
        let others = (0..ACTORS).filter(|other| *other != actor);
        let order = Vec::from_iter([actor].into_iter().chain(others));
        let expected: Vec<_> = order
            .iter()
            .map(|at| self.oracle_replies(*at))
            .collect::<Result<_>>()?;
        self.subject.send(actor, request)?;
        for (at, replies) in order.into_iter().zip(expected) {
            for reply in replies {
                let got = self.subject.actors[at]
                    .receive()
                    .with_context(|| format!("client {at}"))?;
                ensure!(got == reply, "client {at}: {got:.200?}, expected {reply:.200?}");
            }
        }
        let blocked = self.oracle.blocked()?;
        wait_until("as many clients are blocked", || {
            Ok(self.subject.blocked()? == blocked)
        })?;
        self.compare_pushes()
    }

    /// Returns the replies that an actor gets from the single server until it is idle or blocked.
    fn oracle_replies(&mut self, actor: usize) -> Result<Vec<Reply>> {
        let mut replies = Vec::new();
        wait_until("the client is idle or blocked", || {
            while self.due[actor] > 0
                && let Some(reply) = self.oracle.actors[actor].receive_within(Duration::from_millis(1))?
            {
                self.due[actor] -= 1;
                replies.push(reply);
            }
            let id = self.ids[actor].to_string();
            let mut is_blocked = || {
                anyhow::Ok(
                    self.oracle
                        .admin
                        .text(&["CLIENT", "LIST", "ID", &id])?
                        .contains(" flags=b "),
                )
            };
            Ok(self.due[actor] == 0 || self.may_wait[actor] && is_blocked()?)
        })?;
        Ok(replies)
    }

    fn compare_pushes(&mut self) -> Result<()> {
        let (mut expected, mut got) = (Pushes::default(), Pushes::default());
        self.oracle.listener.send(&["PING"])?;
        while let push @ Reply::Push(_) = self.oracle.listener.receive()? {
            expected.add(push)?;
        }
        while !got.covers(&expected) {
            got.add(
                self.subject
                    .listener
                    .receive()
                    .with_context(|| format!("{got:?} of {expected:?}"))?,
            )?;
        }
        ensure!(
            got.messages == expected.messages,
            "{got:?}, expected {expected:?}"
        );
        Ok(())
    }

    /// Lets the listener cache some keys.
    fn cache(&mut self) -> Result<()> {
        let read = self.fill_in("MGET {@}cached {@}cached");
        let expected = self.oracle.listener.command(&read)?;
        let mut got = self.subject.listener.command(&read)?;
        while matches!(got, Reply::Push(_)) && got.lines().concat().contains("invalidate") {
            got = self.subject.listener.receive()?;
        }
        ensure!(got == expected, "{read}: {got:?}, expected {expected:?}");
        Ok(())
    }

    /// Gives keys on two shards one deadline, and reads them as soon as it has passed.
    fn expire(&mut self, actor: usize) -> Result<()> {
        let now_ms = || anyhow::Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis());
        let deadline = now_ms()? + 50;
        self.step(
            actor,
            &format!("MSETEX 2 {{a}}brief 1 {{b}}brief 1 PXAT {deadline}"),
        )?;
        wait_until("the deadline has passed", || Ok(now_ms()? > deadline))?;
        self.step(
            actor,
            "MGET {a}brief {b}brief; MSETNX {a}brief 2 {b}brief 2; DEL {a}brief {b}brief",
        )
    }

    fn random_step(&mut self) -> Result<()> {
        let idle = Vec::from_iter((0..ACTORS).filter(|actor| self.due[*actor] == 0));
        let actor = *idle.choose(&mut self.rng).context("all clients are blocked")?;
        let templates = match self.rng.random_range(0..40) {
            0 => return self.expire(actor),
            1..=4 => return self.cache(),
            5..=14 if idle.len() > 1 => WAITS,
            _ => REQUESTS,
        };
        let template = templates.choose(&mut self.rng).context("no requests")?;
        let request = self.fill_in(template);
        println!("{actor}> {request}");
        self.step(actor, &request).context(request)
    }
}

#[test]
#[ignore = "slow"]
fn three_shards_match_one_server_for_several_clients() -> Result<()> {
    let seed = std::env::var("HOLDFAST_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let cluster = Cluster::start(Setup::standalone(3, 0))?;
    let single = Server::start(Role::Subject, &Options::new().threads(1))?;
    let mut oracle = Side::new(|_| single.connect())?;
    let id = |client: &mut Client| client.command("CLIENT ID")?.integer().context("an id");
    let mut comparison = Comparison {
        ids: oracle.actors.iter_mut().map(id).collect::<Result<_>>()?,
        oracle,
        subject: Side::new(|client| cluster.connect_standalone(client % 3))?,
        due: [0; ACTORS],
        may_wait: [false; ACTORS],
        rng: SmallRng::seed_from_u64(seed),
        last_number: 0,
    };
    for _ in 0..STEPS {
        comparison.random_step()?;
    }
    assert_eq!(comparison.subject.keys()?, comparison.oracle.keys()?);
    comparison.cache()
}
