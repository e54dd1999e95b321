//! The benchmark workloads, one per row in the table of performance targets.

use anyhow::Result;

use crate::client::Client;

/// Number of keys that the commands choose from.
pub const KEYS: u64 = 100_000;
/// The value that the commands store.
pub const VALUE: &str = "xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx";

/// The data that must exist before the load starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ground {
    /// The server starts with no keys.
    Empty,
    /// String keys. The number of keys is [`KEYS`].
    Strings,
    /// A single list with one element for each command that the benchmark will send.
    LongList,
    /// One list of 1,000 elements.
    List,
    /// String keys with 4 KB values. The number of keys is [`KEYS`].
    BigStrings,
}

/// One benchmark workload.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The display name, also matched by `--rows`.
    pub name: &'static str,
    /// The command.
    pub command: &'static [&'static str],
    /// Pipeline depth.
    pub pipeline: u64,
    /// How many commands a round sends.
    pub commands: u64,
    /// The initial data.
    pub ground: Ground,
    /// The performance target. Holdfast's CPU time per command, divided by that of Redis 8.8 or Valkey 9.1, must not
    /// exceed this value.
    pub target: f64,
}

const KEY: &str = "key:__rand_int__";

const fn row(
    name: &'static str,
    command: &'static [&'static str],
    pipeline: u64,
    commands: u64,
    ground: Ground,
    target: f64,
) -> Row {
    Row {
        name,
        command,
        pipeline,
        commands,
        ground,
        target,
    }
}

/// All workloads.
pub const ROWS: &[Row] = &[
    row(
        "GET, no pipeline",
        &["GET", KEY],
        1,
        200_000,
        Ground::Strings,
        0.85,
    ),
    row(
        "SET, no pipeline",
        &["SET", KEY, VALUE],
        1,
        200_000,
        Ground::Strings,
        0.85,
    ),
    row(
        "GET, pipeline 16",
        &["GET", KEY],
        16,
        1_500_000,
        Ground::Strings,
        0.60,
    ),
    row(
        "SET, pipeline 16",
        &["SET", KEY, VALUE],
        16,
        1_500_000,
        Ground::Strings,
        0.60,
    ),
    row(
        "GET, pipeline 64",
        &["GET", KEY],
        64,
        2_000_000,
        Ground::Strings,
        0.45,
    ),
    row(
        "SET, pipeline 64",
        &["SET", KEY, VALUE],
        64,
        2_000_000,
        Ground::Strings,
        0.45,
    ),
    row(
        "INCR, pipeline 16",
        &["INCR", "counter:__rand_int__"],
        16,
        1_000_000,
        Ground::Empty,
        0.65,
    ),
    row(
        "LPUSH, pipeline 16",
        &["LPUSH", "mylist", VALUE],
        16,
        1_000_000,
        Ground::Empty,
        0.65,
    ),
    row(
        "RPOP, pipeline 16",
        &["RPOP", "mylist"],
        16,
        1_000_000,
        Ground::LongList,
        0.65,
    ),
    row(
        "SADD, pipeline 16",
        &["SADD", "myset", "element:__rand_int__"],
        16,
        1_000_000,
        Ground::Empty,
        0.55,
    ),
    row(
        "HSET, pipeline 16",
        &["HSET", "myhash", "element:__rand_int__", VALUE],
        16,
        1_000_000,
        Ground::Empty,
        0.55,
    ),
    row(
        "ZADD, pipeline 16",
        &["ZADD", "myzset", "__rand_int__", "element:__rand_int__"],
        16,
        500_000,
        Ground::Empty,
        0.55,
    ),
    row(
        "LRANGE 100, pipeline 16",
        &["LRANGE", "mylist", "0", "99"],
        16,
        100_000,
        Ground::List,
        0.65,
    ),
    row(
        "MSET 10, pipeline 16",
        &[
            "MSET", KEY, VALUE, KEY, VALUE, KEY, VALUE, KEY, VALUE, KEY, VALUE, KEY, VALUE, KEY, VALUE, KEY,
            VALUE, KEY, VALUE, KEY, VALUE,
        ],
        16,
        200_000,
        Ground::Strings,
        0.65,
    ),
    row(
        "XADD, pipeline 16",
        &["XADD", "mystream", "*", "field", VALUE],
        16,
        500_000,
        Ground::Empty,
        0.65,
    ),
    row(
        "EVAL of one line, pipeline 16",
        &["EVAL", "return redis.call('GET', KEYS[1])", "1", KEY],
        16,
        200_000,
        Ground::Strings,
        0.65,
    ),
];

/// Flushes the server and loads the initial data.
///
/// # Errors
/// Fails if the connection breaks.
pub fn prepare(client: &mut Client, ground: Ground, commands: u64) -> Result<()> {
    prepare_keys(client, ground, commands, KEYS)
}

/// Flushes the server and loads the initial data, like [`prepare`]. `keys` sets the number of keys.
pub(super) fn prepare_keys(client: &mut Client, ground: Ground, commands: u64, keys: u64) -> Result<()> {
    client.command("FLUSHALL")?;
    match ground {
        Ground::Empty => Ok(()),
        Ground::Strings => fill(client, keys, |n| {
            vec![b"SET".to_vec(), format!("key:{n:012}").into(), VALUE.into()]
        }),
        Ground::LongList => fill(client, commands, |_| {
            vec![b"LPUSH".to_vec(), b"mylist".to_vec(), VALUE.into()]
        }),
        Ground::List => fill(client, 1000, |_| {
            vec![b"LPUSH".to_vec(), b"mylist".to_vec(), VALUE.into()]
        }),
        Ground::BigStrings => fill(client, keys / 10, |n| {
            vec![b"SET".to_vec(), format!("key:{n:012}").into(), vec![b'x'; 4096]]
        }),
    }
}

/// Sends `count` commands in batches.
///
/// # Errors
/// Fails if the connection breaks or the server rejects a command.
pub fn fill(client: &mut Client, count: u64, command: impl Fn(u64) -> Vec<Vec<u8>>) -> Result<()> {
    const BATCH_BYTES: usize = 64 * 1024;
    let mut batch: Vec<Vec<Vec<u8>>> = Vec::new();
    let mut bytes = 0;
    for number in 0..count {
        let args = command(number);
        bytes += args.iter().map(|arg| arg.len() + 8).sum::<usize>();
        batch.push(args);
        if bytes > BATCH_BYTES || number + 1 == count {
            for reply in client.pipeline(&batch)? {
                anyhow::ensure!(!reply.is_error(), "refused: {reply:?}");
            }
            batch.clear();
            bytes = 0;
        }
    }
    Ok(())
}
