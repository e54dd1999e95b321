//! Measures how much resident memory each stored item adds. Covers each data shape in the table of performance targets.

use anyhow::Result;

use super::Effort;
use super::rows::fill;
use crate::server::{Options, Role, Server};

/// Number of items stored for each kind of data.
const ITEMS: u64 = 1_000_000;

type Command = fn(u64) -> Vec<Vec<u8>>;

/// A kind of data to store.
#[derive(Debug, Clone, Copy)]
pub struct Shape {
    /// The name shown in the report.
    pub name: &'static str,
    /// The command that stores the n-th item, or group of items.
    command: Command,
    /// Items per command.
    per_command: u64,
    /// Target size in bytes per item.
    pub target: f64,
}

/// The measured memory use for one kind of data.
#[derive(Debug, Clone)]
pub struct Measured {
    /// The kind of data that was stored.
    pub shape: Shape,
    /// Bytes per item in the server under test, or the server's error if it cannot store this data.
    pub subject: Result<f64, String>,
    /// Bytes per item in `redis-server`.
    pub oracle: f64,
}

fn words(words: &[&str]) -> Vec<Vec<u8>> {
    words.iter().map(|word| word.as_bytes().to_vec()).collect()
}

fn string(n: u64, length: usize) -> Vec<Vec<u8>> {
    words(&["SET", &format!("key:{n:012}"), &"v".repeat(length)])
}

fn hundred_integers(n: u64) -> Vec<Vec<u8>> {
    let mut command = words(&["SADD", &format!("ints:{n}")]);
    command.extend((0..100).map(|i| (100_000 + n * 100 + i).to_string().into_bytes()));
    command
}

/// All kinds of data that are measured.
pub const SHAPES: &[Shape] = &[
    Shape {
        name: "`key:%012d` -> 8 bytes",
        command: |n| string(n, 8),
        per_command: 1,
        target: 44.0,
    },
    Shape {
        name: "-> 32 bytes",
        command: |n| string(n, 32),
        per_command: 1,
        target: 68.0,
    },
    Shape {
        name: "-> 64 bytes",
        command: |n| string(n, 64),
        per_command: 1,
        target: 100.0,
    },
    Shape {
        name: "-> 32 bytes with a TTL",
        command: |n| {
            let mut command = string(n, 32);
            command.extend(words(&["EX", "1000000"]));
            command
        },
        per_command: 1,
        target: 76.0,
    },
    Shape {
        name: "hash of 5 small fields (about 80 bytes)",
        command: |n| {
            let mut command = words(&["HSET", &format!("key:{n:012}")]);
            for field in 0..5 {
                command.extend(words(&[
                    &format!("field{field}"),
                    &format!("val{:04}", n % 10_000),
                ]));
            }
            command
        },
        per_command: 1,
        target: 130.0,
    },
    Shape {
        name: "one sorted set, 17-byte members",
        command: |n| words(&["ZADD", "zset", &n.to_string(), &format!("member:{n:010}")]),
        per_command: 1,
        target: 45.0,
    },
    Shape {
        name: "one set, 17-byte members",
        command: |n| words(&["SADD", "set", &format!("member:{n:010}")]),
        per_command: 1,
        target: 25.0,
    },
    Shape {
        name: "one hash, 16-byte fields, 13-byte values",
        command: |n| {
            words(&[
                "HSET",
                "hash",
                &format!("field:{n:010}"),
                &format!("value:{n:07}"),
            ])
        },
        per_command: 1,
        target: 40.0,
    },
    Shape {
        name: "one list, 18-byte elements",
        command: |n| words(&["RPUSH", "list", &format!("element:{n:010}")]),
        per_command: 1,
        target: 20.0,
    },
    Shape {
        name: "sets of 100 integers, per member",
        command: hundred_integers,
        per_command: 100,
        target: 5.0,
    },
    Shape {
        name: "100 streams, two small fields per entry",
        command: |n| {
            words(&[
                "XADD",
                &format!("stream:{}", n % 100),
                "*",
                "f1",
                &(n % 100).to_string(),
                "f2",
                &(n % 77).to_string(),
            ])
        },
        per_command: 1,
        target: 14.0,
    },
];

/// Measures the memory use of one kind of data on a fresh instance of each server.
///
/// # Errors
/// Fails if a server fails.
pub fn measure(shape: &Shape, effort: Effort) -> Result<Measured> {
    Ok(Measured {
        shape: *shape,
        subject: bytes_per_item(Role::Subject, shape, effort)?,
        oracle: bytes_per_item(Role::Oracle, shape, effort)?.unwrap_or_default(),
    })
}

/// Measures the bytes per item for one kind of data, on a new server. If the server rejects the command, the inner
/// `Result` holds its error reply.
pub(super) fn bytes_per_item(role: Role, shape: &Shape, effort: Effort) -> Result<Result<f64, String>> {
    let server = Server::start(role, &Options::new().threads(1))?;
    let mut client = server.connect()?;
    let reply = client.call(&(shape.command)(0))?;
    if reply.is_error() {
        return Ok(Err(format!("{reply:?}")));
    }
    let items = effort.scale(ITEMS);
    // Return free pages to the operating system first. Otherwise the new items would reuse pages that are already
    // resident, and the measured growth would be too small.
    client.command("MEMORY PURGE")?;
    let before = server.resident_bytes()?;
    fill(&mut client, items / shape.per_command, shape.command)?;
    client.command("MEMORY PURGE")?;
    let grown = server.resident_bytes()?.saturating_sub(before);
    Ok(Ok(grown as f64 / items as f64))
}
