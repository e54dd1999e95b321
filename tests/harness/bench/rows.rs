//! The commands whose instructions are counted, and the initial data of benchmarks.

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
    /// One list of 1,000 elements.
    List,
}

/// A command with the data that it needs.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The command.
    pub command: &'static [&'static str],
    /// The initial data.
    pub ground: Ground,
}

const KEY: &str = "key:__rand_int__";

const fn row(command: &'static [&'static str], ground: Ground) -> Row {
    Row { command, ground }
}

/// The commands whose instructions are counted.
pub const ROWS: &[Row] = &[
    row(&["GET", KEY], Ground::Strings),
    row(&["SET", KEY, VALUE], Ground::Strings),
    row(&["INCR", "counter:__rand_int__"], Ground::Empty),
    row(&["LPUSH", "mylist", VALUE], Ground::Empty),
    row(&["HSET", "myhash", "element:__rand_int__", VALUE], Ground::Empty),
    row(&["LRANGE", "mylist", "0", "99"], Ground::List),
    row(&["XADD", "mystream", "*", "field", VALUE], Ground::Empty),
    row(
        &["EVAL", "return redis.call('GET', KEYS[1])", "1", KEY],
        Ground::Strings,
    ),
];

/// Flushes the server and loads the initial data.
///
/// # Errors
/// Fails if the connection breaks.
pub fn prepare(client: &mut Client, ground: Ground) -> Result<()> {
    prepare_keys(client, ground, KEYS)
}

/// Flushes the server and loads the initial data, like [`prepare`]. `keys` sets the number of keys.
pub(super) fn prepare_keys(client: &mut Client, ground: Ground, keys: u64) -> Result<()> {
    client.command("FLUSHALL")?;
    match ground {
        Ground::Empty => Ok(()),
        Ground::Strings => fill(client, keys, |n| {
            vec![b"SET".to_vec(), format!("key:{n:012}").into(), VALUE.into()]
        }),
        Ground::List => fill(client, 1000, |_| {
            vec![b"LPUSH".to_vec(), b"mylist".to_vec(), VALUE.into()]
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
