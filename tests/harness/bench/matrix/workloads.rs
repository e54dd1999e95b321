//! The workloads of the matrix. `request.rs` describes the format of their commands.

use std::fmt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::server::tool;

/// The commands that each client repeats, and the data that they need.
#[derive(Debug, Clone, Copy)]
pub struct Workload {
    pub(super) name: &'static str,
    /// One *pass* of a client.
    pub(super) commands: &'static str,
    /// A command that runs once for each key number before the load starts.
    pub(super) fill: Option<&'static str>,
    pub(super) scripts: Scripts,
    /// The random numbers in the commands are below this number. See [`Workload::key_count`].
    keys: u64,
    pub(super) value_bytes: usize,
    pub(super) pipeline: usize,
    pub(super) clients: usize,
    /// Passes per second of all clients together. With `None`, each client starts its next pass at once.
    pub(super) rate: Option<u32>,
    pub(super) audience: Audience,
    /// True if each pass uses a new connection.
    pub(super) reconnects: bool,
    pub(super) writes: bool,
    /// True if a null reply is expected. Otherwise it is a failure, because the workload would not do what it says.
    pub(super) may_miss: bool,
    /// True if each command has one key, and works even if other keys were evicted.
    pub(super) has_independent_keys: bool,
    pub(super) sets_ttl: bool,
}

/// Further connections, which receive what the clients send.
#[derive(Debug, Clone, Copy)]
pub(super) enum Audience {
    None,
    /// This many connections subscribe with this command.
    Subscribers(usize, &'static str),
    /// This many connections repeat this blocking command.
    Consumers(usize, &'static str),
}

/// The Lua scripts that are loaded before a workload starts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Scripts {
    Own(&'static [&'static str]),
    /// BullMQ's scripts. They are downloaded from PyPI, and are not a part of this repository.
    BullMq,
}

/// Limit for the total size of the values that are stored before the load starts, in bytes.
const MAX_FILL_BYTES: u64 = 50_000_000;
/// A number of keys that makes random IDs unique in practice.
const UNIQUE_IDS: u64 = 999_999_999_999;

impl Workload {
    pub(super) const fn pipeline(self, pipeline: usize) -> Workload {
        Workload { pipeline, ..self }
    }

    pub(super) const fn clients(self, clients: usize) -> Workload {
        Workload { clients, ..self }
    }

    pub(super) const fn rate(self, per_second: u32) -> Workload {
        Workload {
            rate: Some(per_second),
            ..self
        }
    }

    pub(super) const fn value_bytes(self, value_bytes: usize) -> Workload {
        Workload { value_bytes, ..self }
    }

    /// Returns the smallest form that still runs all commands.
    pub(super) fn tiny(self) -> Workload {
        Workload {
            keys: if self.keys == UNIQUE_IDS { UNIQUE_IDS } else { 20 },
            clients: self.clients.min(2),
            ..self
        }
    }

    /// Returns the number of keys. Workloads with large values have fewer keys.
    pub(super) fn key_count(&self) -> u64 {
        match self.fill {
            Some(_) => self.keys.min(MAX_FILL_BYTES / self.value_bytes as u64),
            None => self.keys,
        }
    }

    fn has_values(&self) -> bool {
        let texts = [self.commands, self.fill.unwrap_or_default()];
        texts.iter().any(|text| text.contains(super::request::VALUE))
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)?;
        match self.value_bytes {
            _ if !self.has_values() => {}
            bytes @ ..1000 => write!(f, "; {bytes} B")?,
            bytes @ ..1_000_000 => write!(f, "; {} KB", bytes / 1000)?,
            bytes => write!(f, "; {} MB", bytes / 1_000_000)?,
        }
        if self.pipeline > 1 {
            write!(f, "; pipeline {}", self.pipeline)?;
        }
        if let Some(rate) = self.rate {
            write!(f, "; {rate} per second")?;
        }
        match self.clients {
            1 => f.write_str("; 1 client"),
            clients if clients == BASE.clients => Ok(()),
            clients => write!(f, "; {clients} clients"),
        }
    }
}

impl Scripts {
    pub(super) fn needs_download(self) -> bool {
        matches!(self, Scripts::BullMq)
    }

    /// Returns the scripts' sources.
    pub(super) fn read(self) -> Result<Vec<String>> {
        match self {
            Scripts::Own(sources) => Ok(sources.iter().map(ToString::to_string).collect()),
            Scripts::BullMq => bullmq_scripts().context("getting the scripts of BullMQ"),
        }
    }
}

fn bullmq_scripts() -> Result<Vec<String>> {
    const VERSION: &str = "2.26.0";
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../target/suites/bullmq-{VERSION}"));
    let commands = folder.join("bullmq/commands");
    if !commands.is_dir() {
        let status = Command::new(tool("python3", "apt-get install python3-pip")?)
            .args(["-m", "pip", "install", "--quiet", "--no-deps", "--no-compile"])
            .arg(format!("bullmq=={VERSION}"))
            .arg("--target")
            .arg(&folder)
            .status()?;
        ensure!(status.success(), "pip ended with {status}");
    }
    [
        "addStandardJob-9.lua",
        "moveToActive-11.lua",
        "moveToFinished-14.lua",
    ]
    .iter()
    .map(|name| std::fs::read_to_string(commands.join(name)).context(*name))
    .collect()
}

const BASE: Workload = Workload {
    name: "",
    commands: "",
    fill: None,
    scripts: Scripts::Own(&[]),
    keys: 100_000,
    value_bytes: 256,
    pipeline: 1,
    clients: 50,
    rate: None,
    audience: Audience::None,
    reconnects: false,
    writes: true,
    may_miss: false,
    has_independent_keys: true,
    sets_ttl: false,
};

const fn workload(name: &'static str, commands: &'static str) -> Workload {
    Workload {
        name,
        commands,
        ..BASE
    }
}

const fn replay(name: &'static str, commands: &'static str) -> Workload {
    Workload {
        keys: UNIQUE_IDS,
        has_independent_keys: false,
        ..workload(name, commands)
    }
}

pub(super) const GET: Workload = Workload {
    fill: Some("SET key:__rand_int__ __value__"),
    writes: false,
    ..workload("GET", "GET key:__rand_int__")
};
pub(super) const SET: Workload = Workload {
    keys: 1_000_000,
    ..workload("SET", "SET key:__rand_int__ __value__")
};
/// Its keys exist before the load starts. Otherwise a short run would mostly measure the page faults of a growing heap.
const OVERWRITE: Workload = Workload {
    fill: GET.fill,
    ..SET
};
pub(super) const SET_WITH_TTL: Workload = Workload {
    name: "SET with a TTL",
    commands: "SET key:__rand_int__ __value__ EX 3600",
    sets_ttl: true,
    ..SET
};
const EXPIRING: Workload = Workload {
    name: "SET that expires in 100 ms",
    commands: "SET key:__rand_int__ __value__ PX 100",
    ..SET_WITH_TTL
};
pub(super) const CACHE_ASIDE: Workload = Workload {
    name: "4 GETs and a SET with a TTL",
    commands: "GET key:__rand_int__\nGET key:__rand_int__\nGET key:__rand_int__\nGET key:__pass_int__\n\
               SET key:__pass_int__ __value__ EX 3600",
    keys: 250_000,
    may_miss: true,
    ..SET_WITH_TTL
};
pub(super) const NEW_CONNECTION: Workload = Workload {
    name: "GET on a new connection",
    keys: 1000,
    reconnects: true,
    ..GET
};
const MSET: Workload = Workload {
    has_independent_keys: false,
    ..workload(
        "MSET of 5 keys",
        "MSET key:__rand_int__ __value__ key:__rand_int__ __value__ key:__rand_int__ __value__ \
         key:__rand_int__ __value__ key:__rand_int__ __value__",
    )
};
const TRANSACTION: Workload = Workload {
    sets_ttl: true,
    ..workload(
        "MULTI with INCR and EXPIRE",
        "MULTI\n+ INCR key:__pass_int__\n+ EXPIRE key:__pass_int__ 60\n+ EXEC",
    )
};
const HOT_COUNTER: Workload = workload("INCR of one key", "INCR key:hot");
const HOT_VALUE: Workload = Workload {
    name: "GET of one key",
    keys: 1,
    ..GET
};
const HASH: Workload = workload("HSET in one hash", "HSET key:hash field:__rand_int__ __value__");
const SORTED_SET: Workload = workload(
    "ZADD in one sorted set",
    "ZADD key:board __rand_int__ member:__rand_int__",
);
const MEMBERS: Workload = workload("SADD in one set", "SADD key:set member:__rand_int__");
const STREAM: Workload = workload(
    "XADD to one stream",
    "XADD key:stream MAXLEN ~ 100000 * field __value__",
);
const RANGE: Workload = Workload {
    fill: Some("LPUSH key:list __value__"),
    keys: 1000,
    value_bytes: 64,
    writes: false,
    ..workload("LRANGE of 100", "LRANGE key:list 0 99")
};
const LIST: Workload = workload("LPUSH and RPOP", "LPUSH key:list __value__\nRPOP key:list");
const BLOCKED_CONSUMERS: Workload = Workload {
    audience: Audience::Consumers(100, "BRPOP key:queue 0"),
    ..workload("LPUSH to 100 clients in BRPOP", "LPUSH key:queue __value__")
};
const FAN_OUT: Workload = Workload {
    audience: Audience::Subscribers(100, "SUBSCRIBE news"),
    writes: false,
    ..workload("PUBLISH to 100 subscribers", "PUBLISH news __value__")
};
const SHORT_SCRIPT: Workload = Workload {
    name: "script of one GET",
    commands: "EVALSHA __script_0__ 1 key:__rand_int__",
    scripts: Scripts::Own(&["return redis.call('GET', KEYS[1])"]),
    ..GET
};
pub(super) const JOB_SCRIPT: Workload = Workload {
    scripts: Scripts::Own(&["local job = cjson.decode(ARGV[1])
        for _, field in ipairs({'name', 'data', 'priority', 'attempts', 'timestamp'}) do
            redis.call('HSET', KEYS[1], field, job[field])
        end
        redis.call('ZADD', KEYS[2], job.priority, KEYS[1])
        return redis.call('HGETALL', KEYS[1])"]),
    has_independent_keys: false,
    ..workload(
        "script of a job queue",
        concat!(
            "EVALSHA __script_0__ 2 job:__rand_int__ job:queue ",
            r#"'{"name":"mail","data":"user 4711, welcome","priority":5,"attempts":0,"timestamp":1798308715}'"#
        ),
    )
};
pub(super) const CELERY: Workload = Workload {
    may_miss: true,
    ..replay("Celery", include_str!("replays/celery.txt"))
};
const SIDEKIQ: Workload = replay("Sidekiq", include_str!("replays/sidekiq.txt"));
const BULLMQ: Workload = Workload {
    scripts: Scripts::BullMq,
    ..replay("BullMQ", include_str!("replays/bullmq.txt"))
};
const DJANGO: Workload = Workload {
    keys: BASE.keys,
    may_miss: true,
    ..replay("django-redis", include_str!("replays/django-redis.txt"))
};

/// The workloads that a default run measures with the default configuration.
pub(super) const USUAL_WORKLOADS: &[Workload] = WORKLOADS.split_at(28).0;

/// All workloads. The usual ones come first.
pub const WORKLOADS: &[Workload] = &[
    GET,
    GET.rate(1000),
    GET.rate(20_000),
    GET.clients(1),
    GET.clients(5000),
    GET.pipeline(16),
    GET.value_bytes(100_000),
    GET.value_bytes(1_000_000),
    SET,
    SET.pipeline(16),
    SET.value_bytes(16).pipeline(64),
    OVERWRITE.value_bytes(10_000),
    OVERWRITE.value_bytes(100_000),
    OVERWRITE.value_bytes(1_000_000),
    EXPIRING.pipeline(16),
    NEW_CONNECTION,
    TRANSACTION,
    HOT_COUNTER.pipeline(16),
    SORTED_SET.pipeline(16),
    BLOCKED_CONSUMERS,
    FAN_OUT,
    FAN_OUT.clients(1),
    SHORT_SCRIPT.pipeline(16),
    JOB_SCRIPT.pipeline(8),
    CELERY,
    SIDEKIQ,
    BULLMQ,
    DJANGO,
    // The rest is not measured with the default configuration, except in a full run.
    GET.clients(500),
    GET.value_bytes(16).pipeline(64),
    GET.value_bytes(10_000),
    SET.clients(1),
    SET.clients(5000),
    SET_WITH_TTL.pipeline(16),
    CACHE_ASIDE,
    MSET.pipeline(16),
    HOT_VALUE.pipeline(16),
    HASH.pipeline(16),
    MEMBERS.pipeline(16),
    STREAM.pipeline(16),
    RANGE.pipeline(16),
    LIST.pipeline(16),
    JOB_SCRIPT,
];
