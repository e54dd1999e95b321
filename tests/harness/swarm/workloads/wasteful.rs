//! A client whose small reads need a hundred times the memory of the data, and which reads no reply. The server may refuse
//! or disconnect it. The other checks notice if it costs the other clients their keys or their service.

use anyhow::Result;
use rand::RngExt;

use super::table::{CommandTable, rename_keys};
use super::{Workload, filler, key};
use crate::large_commands::lines::LINES;
use crate::server::Server;
use crate::swarm::draw::pick;
use crate::swarm::session::{Session, Words, command};

/// The requests of one round name a value this many times together.
const REPETITIONS: usize = 400;
/// A round has one of these numbers of connections.
const CONNECTIONS: [usize; 4] = [1, 1, 20, 50];
/// The number of keys, and the bytes of one more argument, of a request that is large in two ways.
const WIDE_REQUEST: (usize, usize) = (5000, 100_000);
const STRING_BYTES: usize = 500_000;
const INDEX: &str = "wasteful";
/// The start of a request that waits for one large entry.
const BLOCKING_READ: &str = "XREAD BLOCK 0 STREAMS";
const ELEMENTS: usize = 500;
/// For each type: its name, and the command that adds element number `$N` with the text `$V`.
const TYPES: [(&str, &str); 5] = [
    ("list", "RPUSH $K $V"),
    ("set", "SADD $K $V"),
    ("hash", "HSET $K $N $V"),
    ("zset", "ZADD $K $N $V"),
    ("stream", "XADD $K * field $V"),
];
/// Requests whose size no example of a transcript reaches. `$K` followed by a type is the key of that type.
const REQUESTS: &[&str] = &[
    "SRANDMEMBER $Kset -1000000",
    "HRANDFIELD $Khash -1000000 WITHVALUES",
    "ZRANDMEMBER $Kzset -1000000",
    "SORT_RO $Klist BY nosort GET # GET # GET # GET #",
    "EVAL_RO return/string.rep('x',200000000) 1 $Kstring",
    "LCS $Kstring $Kstring",
];

pub(super) struct Wasteful {
    /// Tells the keys of a command.
    plain: Server,
    table: CommandTable,
}

impl Wasteful {
    pub fn new() -> Result<Wasteful> {
        let plain = Server::subject()?;
        Ok(Wasteful {
            table: CommandTable::query(&mut plain.connect()?)?,
            plain,
        })
    }

    fn request(&self, session: &mut Session<'_>, repetitions: usize) -> Result<Vec<Words>> {
        let get = command(&format!("GET {}", large("string")));
        let every_key = || {
            TYPES
                .iter()
                .map(|(kind, _)| *kind)
                .chain(["string", "json"])
                .map(large)
        };
        // With one address, a request that starts with this key spans shards.
        let other = key(
            if session.shared.has("one-address") { 0 } else { 1 },
            "wasteful:other",
        );
        Ok(match session.rng.random_range(0..13) {
            // This counts as a write, so pauses and throttling make all connections wait and then resume together.
            11 => [
                vec![command("MULTI")],
                vec![command(&format!("GETEX {}", large("string"))); repetitions],
                vec![command("EXEC")],
            ]
            .concat(),
            12 => vec![command(&format!(
                "{BLOCKING_READ}{}{}",
                format!(" {}", large("feed")).repeat(repetitions),
                " $".repeat(repetitions)
            ))],
            7 => {
                let script = format!(
                    "local t = {{redis.call('GET', KEYS[1])}} for i = 1, {repetitions} do t[i] = redis.call('GET', KEYS[2]) .. i end return t"
                );
                vec![
                    [
                        command("EVAL"),
                        vec![script.into()],
                        command(&format!("2 {other} {}", large("string"))),
                    ]
                    .concat(),
                ]
            }
            8 => {
                let fields = String::from_iter((0..repetitions).map(|number| format!(" $.a AS a{number}")));
                vec![command(&format!(
                    "FT.SEARCH {INDEX} * RETURN {}{fields}",
                    3 * repetitions
                ))]
            }
            9 | 10 => {
                let is_read = |line: &&&str| {
                    line.contains(" [key:") && self.table.row(&command(line)).is_some_and(|row| !row.is_write)
                };
                vec![wide_request(pick::<&&str>(
                    &Vec::from_iter(LINES.iter().filter(is_read)),
                    &mut session.rng,
                ))]
            }
            0 => vec![get; repetitions],
            1 => [
                vec![command("MULTI")],
                vec![get; repetitions],
                vec![command("EXEC")],
            ]
            .concat(),
            2 => vec![command(&format!(
                "JSON.GET {}{}",
                large("json"),
                " $..*".repeat(repetitions)
            ))],
            3 => {
                let words = command(&pick(REQUESTS, &mut session.rng).replace("$K", &large("")));
                vec![
                    words
                        .into_iter()
                        .map(|word| {
                            word.into_iter()
                                .map(|byte| if byte == b'/' { b' ' } else { byte })
                                .collect()
                        })
                        .collect(),
                ]
            }
            4 | 5 => {
                let names = self
                    .table
                    .rows
                    .iter()
                    .filter(|(_, row)| row.takes_many_keys && !row.is_write);
                let repeat = |(name, _): (&String, _)| {
                    Vec::from_iter(every_key().map(|key| {
                        command(&format!(
                            "{name} {other}{}",
                            format!(" {key}").repeat(repetitions)
                        ))
                    }))
                };
                pick(&Vec::from_iter(names.map(repeat)), &mut session.rng).clone()
            }
            _ => {
                // Any example of a read, on a large key of each type and with huge numbers.
                let examples = self.table.examples.iter().flatten();
                let reads = Vec::from_iter(
                    examples.filter(|words| self.table.row(words).is_some_and(|row| !row.is_write)),
                );
                let (example, mut plain) = (*pick(&reads, &mut session.rng), self.plain.connect()?);
                let enlarge = |word: &Vec<u8>| match String::from_utf8_lossy(word).parse::<i16>() {
                    Ok(number) if number.unsigned_abs() > 1 => {
                        (i64::from(number.signum()) * 1_000_000).to_string().into_bytes()
                    }
                    Ok(_) | Err(_) => word.clone(),
                };
                let mut requests = Vec::new();
                for key in every_key() {
                    let mut words = example.clone();
                    rename_keys(&mut plain, &mut words, |_| key.clone().into_bytes())?;
                    requests.push(words.iter().map(enlarge).collect());
                }
                requests
            }
        })
    }
}

impl Workload for Wasteful {
    fn prepare(&mut self, session: &mut Session<'_>) -> Result<()> {
        for (kind, add) in TYPES {
            let key = large(kind);
            let add = |number: usize| {
                command(
                    &add.replace("$K", &key)
                        .replace("$N", &number.to_string())
                        .replace("$V", &filler(number, 200)),
                )
            };
            session.insist(
                &key,
                &[
                    vec![command(&format!("DEL {key}"))],
                    (0..ELEMENTS).map(add).collect(),
                ]
                .concat(),
            )?;
        }
        session.ask(&format!("SET {} {}", large("string"), filler(0, STRING_BYTES)))?;
        // It exists already after the first episode.
        let create = format!(
            "FT.CREATE {INDEX} ON JSON PREFIX 1 {} SCHEMA $.n AS n NUMERIC",
            large("json")
        );
        session.try_call(&large("json"), &[command(&create)]);
        let text = filler(0, STRING_BYTES / 2);
        session
            .ask(&format!(r#"JSON.SET {} $ {{"a":["{text}"]}}"#, large("json")))
            .map(drop)
    }

    fn run(&self, _: usize, session: &mut Session<'_>) -> Result<()> {
        let key = large("string");
        while session.pause(100) {
            // A cluster client learns the owner from this.
            session.call(&key, &[command(&format!("EXISTS {key}"))]);
            let count = *pick(&CONNECTIONS, &mut session.rng);
            let request = self.request(session, REPETITIONS / count)?;
            let count = if request[0].len() > WIDE_REQUEST.0 {
                1
            } else {
                count
            };
            let mut connections = Vec::from_iter((0..count).map_while(|_| session.open(&key)));
            for connection in &mut connections {
                let _may_be_closed = connection.send_unchecked(&request);
            }
            if request[0].starts_with(&command(BLOCKING_READ))
                && session.pause(100)
                && let Some(mut writer) = session.open(&key)
            {
                let feed = large("feed");
                let add = format!("XADD {feed} MAXLEN 1 * field {}", filler(0, STRING_BYTES));
                let _may_be_closed = writer.send_unchecked(&[command(&add), command(&format!("DEL {feed}"))]);
                connections.push(writer);
            }
            std::thread::sleep(std::time::Duration::from_millis(700));
        }
        Ok(())
    }
}

/// Expands a template of the test of large commands to many keys, and puts one long argument before them.
fn wide_request(template: &str) -> Words {
    let (count, bytes) = WIDE_REQUEST;
    let mut line = String::new();
    for (index, part) in template
        .replace("{n}", &count.to_string())
        .split(['[', ']'])
        .enumerate()
    {
        let repetitions = if index % 2 == 1 { count } else { 1 };
        line.extend(
            (0..repetitions)
                .map(|number| format!("{} ", part.replace("key:", &format!("missing:{number}:")))),
        );
    }
    let mut words: Words = line.split_whitespace().map(Vec::from).collect();
    words.insert(1, filler(0, bytes).into());
    words
}

fn large(kind: &str) -> String {
    key(1, &format!("wasteful:{kind}"))
}
