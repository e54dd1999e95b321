//! Generates a command stream from a seed. The commands come from the chosen families and are spread over a few
//! connections. Some are deliberately invalid, and some run in transactions.
//!
//! Commands are grouped into [`Unit`]s, such as a whole transaction or a whole scan. When the minimiser shortens a
//! failing stream, it removes only complete units.

use super::explained::{Reason, for_skipping};
use super::families::{FAMILIES, Family};
use super::oracle::{CURRENT, Oracle, REDIS8, VALKEY9};
use super::pool::{Args, Command, Kind, Pool, cmd};

/// Number of connections that a stream uses. The last one uses RESP3.
pub const CONNECTIONS: usize = 3;
/// The stream switches to another connection after about this number of units. A unit is a command, a transaction or a
/// scan. A higher value allows larger batches.
const UNITS_PER_TURN: u64 = 24;

/// A group of commands, such as a transaction or a scan, that the minimiser keeps or removes as a whole.
#[derive(Debug, Clone)]
pub enum Unit {
    /// A sequence of commands. Each is paired with the index of the connection that sends it.
    Commands(Vec<(usize, Args)>),
    /// A full scan, from cursor 0 until the cursor is 0 again. The cursor argument goes between `before` and `after`.
    Scan {
        /// The connection.
        connection: usize,
        /// The arguments before the cursor: the command name and, for commands such as HSCAN, the key.
        before: Args,
        /// The options that follow the cursor argument.
        after: Args,
    },
}

impl Unit {
    /// Returns the reason, if any, why these commands must not be sent to the reference server.
    pub fn reason_to_skip(&self, against: Oracle) -> Option<Reason> {
        match self {
            Unit::Commands(commands) => commands.iter().find_map(|(_, args)| for_skipping(against, args)),
            Unit::Scan { .. } => None,
        }
    }
}

/// An infinite command stream generated from a seed.
pub struct Stream {
    pool: Pool,
    families: Vec<Family>,
    connection: usize,
}

impl Stream {
    /// Creates the stream for `seed` from `families`, or from all families if the list is empty.
    pub fn new(seed: u64, families: &[Family], against: Oracle) -> Stream {
        let all = || {
            FAMILIES
                .iter()
                .map(|(family, _)| *family)
                .filter(|family| against.supports(family.servers()))
                .collect()
        };
        let families = if families.is_empty() {
            all()
        } else {
            families.to_vec()
        };
        Stream {
            pool: Pool::new(seed, against),
            families,
            connection: 0,
        }
    }

    fn valid_command(&mut self) -> Args {
        let family = self.pool.one_of(&self.families);
        family.command(&mut self.pool).0
    }

    fn command(&mut self) -> Args {
        let mut args = self.valid_command();
        damage(&mut args, &mut self.pool);
        args
    }

    /// Generates a MULTI/EXEC transaction. These commands are excluded:
    ///
    /// - Commands with random replies, because the oracle could not mirror the subject's choice.
    /// - RESET and HELLO, because they end the transaction or change the reply format.
    /// - SORT, because it needs setup commands.
    /// - Changes of users, if the server under test is a cluster, because it refuses them in a transaction.
    fn transaction(&mut self) -> Unit {
        let connection = self.connection;
        let other = (connection + 1) % CONNECTIONS;
        // Do not generate MULTI or WATCH inside a transaction for Valkey. Valkey would abort the whole transaction,
        // whereas Redis rejects only that command.
        let may_nest = !self.pool.knows(VALKEY9) || self.pool.knows(REDIS8);
        let mut commands: Vec<(usize, Args)> = Vec::new();
        let mut push = |connection: usize, args: Args| commands.push((connection, args));
        if self.pool.chance(1, 3) {
            push(
                connection,
                cmd("WATCH").arg(self.pool.any_key()).arg(self.pool.any_key()).0,
            );
            for _ in 0..self.pool.below(3) {
                let connection = if self.pool.chance(2, 3) { other } else { connection };
                push(connection, self.plain_command());
            }
            if self.pool.chance(1, 10) {
                push(connection, cmd("UNWATCH").0);
            }
        }
        push(connection, cmd("MULTI").0);
        for _ in 0..self.pool.below(6) {
            push(connection, self.plain_command());
        }
        match self.pool.below(12) {
            0 => push(connection, cmd("DISCARD").0),
            1 => {
                // Queue an invalid command, so that EXEC aborts.
                push(connection, cmd("GET").0);
                push(connection, cmd("EXEC").0);
            }
            2 if may_nest => {
                push(connection, cmd("MULTI").0);
                push(connection, cmd("WATCH").arg("s:0").0);
                push(connection, cmd("EXEC").0);
            }
            3 => {
                push(connection, cmd("EXEC").arg("x").0);
                push(connection, cmd("EXEC").0);
                push(connection, cmd("DISCARD").0);
            }
            _ => push(connection, cmd("EXEC").0),
        }
        Unit::Commands(commands)
    }

    fn plain_command(&mut self) -> Args {
        loop {
            let args = if self.pool.chance(1, 15) {
                self.command()
            } else {
                self.valid_command()
            };
            let name = args[0].to_ascii_uppercase();
            let apart = name == b"RESET" || name == b"HELLO" || name.starts_with(b"SORT");
            let is_refused = self.pool.knows(&[Oracle::Holdfast])
                && name == b"ACL"
                && args.get(1).is_some_and(|word| {
                    word.eq_ignore_ascii_case(b"SETUSER") || word.eq_ignore_ascii_case(b"DELUSER")
                });
            if !has_random_reply(&args) && !apart && !is_refused {
                return args;
            }
        }
    }

    fn scan(&mut self) -> Unit {
        let connection = self.connection;
        let (name, kind) = self.pool.one_of(&[
            ("SCAN", None),
            ("HSCAN", Some(Kind::Hash)),
            ("SSCAN", Some(Kind::Set)),
            ("ZSCAN", Some(Kind::Scored)),
        ]);
        let mut before = cmd(name);
        if let Some(kind) = kind {
            before = before.arg(self.pool.key_of(kind));
        }
        let mut after = Command(Vec::new());
        if self.pool.chance(1, 2) {
            after = after.arg("COUNT").number(self.pool.between(1, 50));
        }
        if self.pool.chance(1, 3) {
            after = after
                .arg("MATCH")
                .arg(self.pool.one_of(&["*", "m*", "*1*", "s:*", "[0-9]"]));
        }
        if kind.is_none() && self.pool.chance(1, 3) {
            after = after.arg("TYPE").arg(
                self.pool
                    .one_of(&["string", "list", "hash", "set", "zset", "ZSET"]),
            );
        }
        for (option, of, servers) in [("NOVALUES", "HSCAN", CURRENT), ("NOSCORES", "ZSCAN", VALKEY9)] {
            if name == of && self.pool.knows(servers) && self.pool.chance(1, 3) {
                after = after.arg(option);
            }
        }
        Unit::Scan {
            connection,
            before: before.0,
            after: after.0,
        }
    }
}

impl Iterator for Stream {
    type Item = Unit;

    fn next(&mut self) -> Option<Unit> {
        if self.pool.chance(1, UNITS_PER_TURN) {
            self.connection = self.pool.below(CONNECTIONS as u64) as usize;
        }
        let unit = match self.pool.below(60) {
            0 | 1 => self.transaction(),
            2 => self.scan(),
            3 => Unit::Commands(vec![(self.connection, bad_scan(&mut self.pool))]),
            _ => {
                let commands = add_sort_setup(self.command());
                Unit::Commands(commands.into_iter().map(|args| (self.connection, args)).collect())
            }
        };
        Some(unit)
    }
}

/// Adds setup commands before a SORT, to work around two redis-server quirks:
///
/// - SORT converts a small sorted set to a skiplist. The setup copies the key, and SORT runs on the copy.
/// - SORT sees a stale `errno` from earlier commands. The setup clears `errno` with a command that successfully parses
///   a number.
fn add_sort_setup(mut args: Args) -> Vec<Args> {
    const COPY: &str = "sort:copy";
    let sorts = args
        .first()
        .is_some_and(|name| name.to_ascii_uppercase().starts_with(b"SORT"));
    let Some(key) = args.get_mut(1).filter(|_| sorts) else {
        return vec![args];
    };
    let copied = cmd("COPY")
        .arg(std::mem::replace(key, COPY.into()))
        .arg(COPY)
        .arg("REPLACE");
    let clearing = ["FROMLONLAT", "1", "1", "BYRADIUS", "1", "m"];
    let clearing = clearing
        .into_iter()
        .fold(cmd("GEOSEARCH").arg("no-such-key"), |command, word| {
            command.arg(word)
        });
    vec![copied.0, clearing.0, args, cmd("DEL").arg(COPY).0]
}

/// Returns `true` if the command's reply is random.
pub fn has_random_reply(args: &[Vec<u8>]) -> bool {
    let name = args
        .first()
        .map(|name| name.to_ascii_uppercase())
        .unwrap_or_default();
    matches!(
        name.as_slice(),
        b"SPOP" | b"SRANDMEMBER" | b"HRANDFIELD" | b"ZRANDMEMBER" | b"RANDOMKEY"
    )
}

fn bad_scan(pool: &mut Pool) -> Args {
    let command = match pool.below(4) {
        0 => cmd("SCAN"),
        1 => cmd("HSCAN").arg(pool.key(Kind::Hash)),
        2 => cmd("SSCAN").arg(pool.key(Kind::Set)),
        _ => cmd("ZSCAN").arg(pool.key(Kind::Scored)),
    };
    let command = command.arg(pool.one_of(&["abc", "-1", "", "0", "0", "0", "99999999999999999999999"]));
    match pool.below(4) {
        0 => {
            command
                .arg("COUNT")
                .arg(pool.one_of(&["0", "-1", "abc", "9223372036854775808"]))
                .0
        }
        1 => command.arg("COUNT").0,
        2 => command.arg("TYPE").arg("string").0,
        _ if pool.knows(CURRENT) => command.arg(pool.one_of(&["FOO", "NOVALUES", "NOSCORES"])).0,
        _ => command.arg("FOO").0,
    }
}

/// Randomly makes a command invalid or changes the case of its name.
fn damage(args: &mut Args, pool: &mut Pool) {
    if pool.chance(1, 10) {
        let upper = pool.chance(1, 2);
        for (index, byte) in args[0].iter_mut().enumerate() {
            *byte = if upper || index % 2 == 0 {
                byte.to_ascii_lowercase()
            } else {
                byte.to_ascii_uppercase()
            };
        }
    }
    if !pool.chance(1, 12) {
        return;
    }
    // Some commands allow only limited damage. For example, a blocking command must keep its timeout. A sorted set with
    // the key prefix `lex:` must keep the same score for all members.
    let name = args[0].to_ascii_uppercase();
    let careful = (name.starts_with(b"B") && !name.starts_with(b"BIT"))
        || name == b"COMMAND"
        || matches!(name.as_slice(), b"XADD" | b"XSETID" | b"XGROUP")
        || name == b"CONFIG"
        || args.iter().any(|arg| {
            [&b"lex:"[..], b"geo:", b"hll:"]
                .iter()
                .any(|kind| arg.starts_with(kind))
        });
    match pool.below(6) {
        0 => {
            args.pop();
            if args.is_empty() {
                args.push(b"GET".to_vec());
            }
        }
        1 if !careful => args.push(pool.edge_case()),
        2 if !careful && args.len() > 1 => {
            let at = 1 + pool.below(args.len() as u64 - 1) as usize;
            args[at] = pool.edge_case();
        }
        3 if !careful && args.len() > 1 => {
            let at = 1 + pool.below(args.len() as u64 - 1) as usize;
            args.remove(at);
        }
        4 | 5 if name != b"ACL" && !name.starts_with(b"X") => rearrange(args, pool),
        _ => {}
    }
}

/// Repeats a random option, or moves it to the end of the command. An option starts at an upper-case word and ends
/// before the next upper-case word.
fn rearrange(args: &mut Args, pool: &mut Pool) {
    let is_keyword = |arg: &[u8]| arg.len() > 1 && arg.iter().all(u8::is_ascii_uppercase);
    let starts: Vec<usize> = (2..args.len()).filter(|at| is_keyword(&args[*at])).collect();
    let chosen = pool.below(starts.len() as u64) as usize;
    let Some(&start) = starts.get(chosen) else { return };
    let end = starts.get(chosen + 1).copied().unwrap_or(args.len());
    if pool.chance(1, 2) {
        args.extend_from_within(start..end);
    } else {
        args[start..].rotate_left(end - start);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_the_same_stream() {
        let units = |seed| {
            Stream::new(seed, &[], Oracle::Redis8)
                .take(2000)
                .map(|unit| format!("{unit:?}"))
                .collect::<Vec<_>>()
        };
        assert_eq!(units(7), units(7));
        assert_ne!(units(7), units(8));
    }

    #[test]
    fn transactions_contain_no_random_commands() {
        for unit in Stream::new(3, &[], Oracle::Redis8).take(20_000) {
            if let Unit::Commands(commands) = unit
                && commands.iter().any(|(_, args)| args[0] == b"MULTI")
            {
                assert!(
                    commands.iter().all(|(_, args)| !has_random_reply(args)),
                    "{commands:?}"
                );
            }
        }
    }
}
