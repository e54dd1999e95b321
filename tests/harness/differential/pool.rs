//! Generates arguments for random commands. The key and value pools are small, so that commands often interact. The
//! pools include values that have broken servers before.
//!
//! All values come from one seeded generator and never depend on a reply, so the seed determines the command stream.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::oracle::Oracle;

/// A command's arguments.
pub type Args = Vec<Vec<u8>>;

/// The intended type of a key. A command usually gets a key of the type that it expects, but occasionally a key of
/// another type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Strings.
    Text,
    /// Lists.
    List,
    /// Hashes.
    Hash,
    /// Sets.
    Set,
    /// Sorted sets.
    Scored,
    /// Strings used as bitmaps.
    Bits,
    /// Streams.
    Log,
    /// Sorted sets whose scores are all equal. Kept separate because lexicographical ranges are defined only for these.
    Lexical,
    /// Sorted sets of geo positions. They use separate keys, because ordinary scores do not decode to well-defined
    /// positions.
    Geo,
    /// HyperLogLogs. They use separate keys, so that other commands cannot change their bytes.
    Sketch,
}

/// Keys of these types are sometimes passed to a command that expects another type, to test WRONGTYPE errors.
const MIXING: [Kind; 7] = [
    Kind::Text,
    Kind::List,
    Kind::Hash,
    Kind::Set,
    Kind::Scored,
    Kind::Bits,
    Kind::Log,
];

/// Numbers, malformed numbers and other edge cases. The list avoids values that would make a server allocate hundreds
/// of megabytes. It also avoids values that, used as a TTL, would expire during the test.
const EDGE_CASES: &[&str] = &[
    "",
    "-1",
    "0",
    "9223372036854775807",
    "-9223372036854775808",
    "9223372036854775808",
    "18446744073709551616",
    "1e400",
    "1e-400",
    "4611686018427387904",
    "nan",
    "inf",
    "-inf",
    "+inf",
    "1.5",
    "abc",
    " 2",
    "2 ",
    "+2",
    "-0",
    "0x10",
    "*",
    "(1",
    "[a",
    "1e2",
    "\u{0}",
    "99999999999999999999",
    "-1.5",
    "NX",
    "LIMIT",
    "COUNT",
    "é",
    "007",
];

const WORDS: &[&str] = &[
    "a",
    "b",
    "c",
    "foo",
    "bar",
    "hello world",
    "Hello",
    "x\r\ny",
    "\u{0}\u{1}",
    "",
    "nan",
    "-inf",
];

/// The seeded generator of all arguments.
pub struct Pool {
    rng: SmallRng,
    ticket: u64,
    against: Oracle,
    /// False if the reference server does not support the command that is being generated.
    is_known: bool,
}

impl Pool {
    /// Creates a pool from a seed.
    pub fn new(seed: u64, against: Oracle) -> Pool {
        Pool {
            rng: SmallRng::seed_from_u64(seed),
            ticket: 0,
            against,
            is_known: true,
        }
    }

    /// Returns `true` if the reference server of this run supports what `servers` support.
    pub fn knows(&self, servers: &[Oracle]) -> bool {
        self.against.supports(servers)
    }

    /// Declares that only `servers` support the command that is being generated. If this run uses a different reference
    /// server, the command is discarded.
    pub fn require(&mut self, servers: &[Oracle]) {
        self.is_known &= self.knows(servers);
    }

    /// Calls `make` until it returns a command that the reference server supports.
    pub fn known_command(&mut self, make: impl Fn(&mut Pool) -> Command) -> Command {
        let outer = self.is_known;
        loop {
            self.is_known = true;
            let command = make(self);
            if std::mem::replace(&mut self.is_known, outer) {
                return command;
            }
        }
    }

    /// Returns a number from 0 to `bound - 1`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound.max(1))
    }

    /// Returns `true` with probability `times / of`.
    pub fn chance(&mut self, times: u64, of: u64) -> bool {
        self.below(of) < times
    }

    /// Returns a number from `low` to `high` inclusive.
    pub fn between(&mut self, low: i64, high: i64) -> i64 {
        self.rng.random_range(low..=high)
    }

    /// Returns one of `choices`.
    pub fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        let index = self.rng.random_range(0..choices.len());
        choices[index]
    }

    /// Returns the next number in an increasing sequence.
    pub fn ticket(&mut self) -> u64 {
        self.ticket += 1;
        self.ticket
    }

    /// Returns the number most recently returned by `ticket`.
    pub fn last_ticket(&self) -> u64 {
        self.ticket
    }

    /// Returns a key that is usually of the given kind.
    pub fn key(&mut self, kind: Kind) -> Vec<u8> {
        let kind = if MIXING.contains(&kind) {
            if self.chance(1, 14) {
                self.one_of(&MIXING)
            } else {
                kind
            }
        } else if self.chance(1, 20) {
            self.one_of(&[Kind::Text, Kind::List, Kind::Hash, Kind::Set])
        } else {
            kind
        };
        if self.chance(1, 60) {
            return self.odd_key();
        }
        self.key_of(kind)
    }

    /// Returns a key that is always of the given kind.
    pub fn key_of(&mut self, kind: Kind) -> Vec<u8> {
        let prefix = match kind {
            Kind::Text => "s",
            Kind::List => "l",
            Kind::Hash => "h",
            Kind::Set => "set",
            Kind::Scored => "z",
            Kind::Bits => "bits",
            Kind::Log => "x",
            Kind::Lexical => "lex",
            Kind::Geo => "geo",
            Kind::Sketch => "hll",
        };
        format!("{prefix}:{}", self.below(6)).into_bytes()
    }

    /// Returns a key of any kind in `MIXING`.
    pub fn any_key(&mut self) -> Vec<u8> {
        let kind = self.one_of(&MIXING);
        self.key(kind)
    }

    fn odd_key(&mut self) -> Vec<u8> {
        match self.below(5) {
            0 => Vec::new(),
            1 => vec![0, 255, b'\r', b'\n'],
            2 => vec![b'k'; 300],
            3 => b"{tag}x".to_vec(),
            _ => b"missing".to_vec(),
        }
    }

    /// Returns a value for a string, an element or a hash field.
    pub fn value(&mut self) -> Vec<u8> {
        match self.below(20) {
            0..=5 => self.between(-20, 300).to_string().into_bytes(),
            6 => self
                .one_of(&[
                    "9223372036854775807",
                    "-9223372036854775808",
                    "10000",
                    "9999",
                    "32768",
                ])
                .into(),
            7 | 8 => format!("{}", self.between(-1000, 1000) as f64 / 8.0).into_bytes(),
            9..=13 => format!("v{}", self.below(40)).into_bytes(),
            14 | 15 => self.one_of(WORDS).into(),
            16 => self.long(44, 66),
            17 => self.long(100, 300),
            18 => self.edge_case(),
            _ => (0..self.below(12)).map(|_| self.rng.random::<u8>()).collect(),
        }
    }

    fn long(&mut self, least: i64, most: i64) -> Vec<u8> {
        let length = self.between(least, most) as usize;
        let letter = self.one_of(b"xyz");
        vec![letter; length]
    }

    /// Returns a value to use as a set member, sorted set member, hash field or list element. There are few possible
    /// values, so commands often pick the same one.
    pub fn member(&mut self) -> Vec<u8> {
        match self.below(16) {
            0..=6 => self.between(-5, 30).to_string().into_bytes(),
            7..=12 => format!("m{}", self.below(30)).into_bytes(),
            13 => self.between(-100_000, 100_000).to_string().into_bytes(),
            14 => self.long(63, 67),
            _ => self.value(),
        }
    }

    /// Returns one or a few members.
    pub fn members(&mut self) -> Args {
        let count = if self.chance(1, 3) { 1 + self.below(6) } else { 1 };
        (0..count).map(|_| self.member()).collect()
    }

    /// Returns 100 to 513 integers or strings. Adding them can make a collection too large for its packed encoding.
    pub fn many(&mut self) -> Args {
        let count = self.one_of(&[100, 129, 200, 513]);
        let start = self.between(-50, 400);
        let words = self.chance(1, 2);
        (start..start + count)
            .map(|number| {
                if words {
                    format!("w{number}").into_bytes()
                } else {
                    number.to_string().into_bytes()
                }
            })
            .collect()
    }

    /// Returns an index or a range bound.
    pub fn index(&mut self) -> Vec<u8> {
        match self.below(12) {
            0 => self.edge_case(),
            1 => self.between(-1000, 1000).to_string().into_bytes(),
            2 | 3 => b"-1".to_vec(),
            4 | 5 => b"0".to_vec(),
            _ => self.between(-12, 12).to_string().into_bytes(),
        }
    }

    /// Returns a count, usually small and positive.
    pub fn count(&mut self) -> Vec<u8> {
        match self.below(14) {
            0 => self.edge_case(),
            1 => self.between(-6, -1).to_string().into_bytes(),
            2 => self.between(50, 600).to_string().into_bytes(),
            _ => self.between(0, 8).to_string().into_bytes(),
        }
    }

    /// Returns an increment for a counter.
    pub fn step(&mut self) -> Vec<u8> {
        match self.below(10) {
            0 | 1 => self.edge_case(),
            2 => self.between(i64::MIN / 2, i64::MAX / 2).to_string().into_bytes(),
            _ => self.between(-100, 100).to_string().into_bytes(),
        }
    }

    /// Returns a float for increments. Sums of these floats are exact, so they do not depend on the server's
    /// floating-point format.
    pub fn float(&mut self) -> Vec<u8> {
        match self.below(12) {
            0 => self.edge_case(),
            1 => self
                .one_of(&["1e3", "-1.5e2", "3.0", ".5", "5.", "0", "-0"])
                .into(),
            _ => format!("{}", self.between(-4000, 4000) as f64 / 16.0).into_bytes(),
        }
    }

    /// Returns a score.
    pub fn score(&mut self) -> Vec<u8> {
        match self.below(24) {
            0 => self.edge_case(),
            1 => self
                .one_of(&[
                    "inf", "-inf", "+inf", "1e308", "-1e308", "1e-300", "infinity", "Inf",
                ])
                .into(),
            2 => self
                .one_of(&[
                    "0.1",
                    "3.141592653589793",
                    "1e21",
                    "123456789012345678",
                    "1e17",
                    "-0",
                    "0.3",
                ])
                .into(),
            3 => self.double(),
            4..=8 => format!("{}", self.between(-80, 80) as f64 / 4.0).into_bytes(),
            _ => self.between(-10, 40).to_string().into_bytes(),
        }
    }

    /// Returns a double with up to 18 digits, of any magnitude.
    pub fn double(&mut self) -> Vec<u8> {
        let limit = 10i64.pow(self.between(1, 18) as u32);
        let exponent = if self.chance(1, 5) {
            self.between(-320, 290)
        } else {
            self.between(-20, 10)
        };
        format!("{}e{exponent}", self.between(-limit, limit)).into_bytes()
    }

    /// Returns a bound for a score range.
    pub fn score_bound(&mut self) -> Vec<u8> {
        match self.below(8) {
            0 => b"-inf".to_vec(),
            1 => b"+inf".to_vec(),
            2 => [b"(".to_vec(), self.score()].concat(),
            _ => self.score(),
        }
    }

    /// Returns a bound for a lexicographical range.
    pub fn lex_bound(&mut self) -> Vec<u8> {
        match self.below(8) {
            0 => b"-".to_vec(),
            1 => b"+".to_vec(),
            2 | 3 => [b"(".to_vec(), self.member()].concat(),
            4 if self.chance(1, 3) => self.edge_case(),
            _ => [b"[".to_vec(), self.member()].concat(),
        }
    }

    /// Returns an edge-case value.
    pub fn edge_case(&mut self) -> Vec<u8> {
        self.one_of(EDGE_CASES).into()
    }

    /// Returns an edge-case stream ID. Excludes `*`, which would give a different ID on each server.
    pub fn edge_case_id(&mut self) -> Vec<u8> {
        match self.edge_case() {
            edge_case if edge_case == b"*" => b"1-1-1".to_vec(),
            edge_case => edge_case,
        }
    }

    /// Returns a TTL argument in seconds. It is usually a multiple of 100,000, so that the key does not expire during
    /// the test. With probability 1/8, returns the result of `far_seconds_bad` instead.
    pub fn far_seconds(&mut self) -> Vec<u8> {
        if self.chance(1, 8) {
            return self.far_seconds_bad();
        }
        (self.between(1, 5) * 100_000).to_string().into_bytes()
    }

    /// Returns a TTL in ms that is too long to expire during a run.
    pub fn far_milliseconds(&mut self) -> Vec<u8> {
        if self.chance(1, 8) {
            return self.far_seconds_bad();
        }
        (self.between(1, 5) * 100_000_000).to_string().into_bytes()
    }

    fn far_seconds_bad(&mut self) -> Vec<u8> {
        self.one_of(&[
            "0",
            "-1",
            "abc",
            "9223372036854775807",
            "-9223372036854775808",
            "1.5",
            "",
        ])
        .into()
    }

    /// Returns a Unix time in seconds, in the next century.
    pub fn far_instant(&mut self) -> Vec<u8> {
        if self.chance(1, 8) {
            return self.far_seconds_bad();
        }
        (4_102_444_800 + self.between(0, 5) * 100_000)
            .to_string()
            .into_bytes()
    }

    /// Returns a Unix time in ms, in the next century.
    pub fn far_instant_milliseconds(&mut self) -> Vec<u8> {
        if self.chance(1, 8) {
            return self.far_seconds_bad();
        }
        (4_102_444_800_000 + self.between(0, 5) * 100_000_000)
            .to_string()
            .into_bytes()
    }
}

/// A command builder.
#[derive(Debug, Clone)]
pub struct Command(pub Args);

/// Starts a command with its name.
pub fn cmd(name: &str) -> Command {
    Command(vec![name.as_bytes().to_vec()])
}

impl Command {
    /// Appends an argument.
    #[must_use]
    pub fn arg(mut self, word: impl Into<Vec<u8>>) -> Command {
        self.0.push(word.into());
        self
    }

    /// Appends several arguments.
    #[must_use]
    pub fn args(mut self, words: impl IntoIterator<Item = Vec<u8>>) -> Command {
        self.0.extend(words);
        self
    }

    /// Adds a number.
    #[must_use]
    pub fn number(self, number: impl ToString) -> Command {
        self.arg(number.to_string())
    }

    /// Applies `add` if `condition` is true.
    #[must_use]
    pub fn when(self, condition: bool, add: impl FnOnce(Command) -> Command) -> Command {
        if condition { add(self) } else { self }
    }
}
