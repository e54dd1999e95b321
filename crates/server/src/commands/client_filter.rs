//! Connection filters for CLIENT LIST and CLIENT KILL: <https://valkey.io/commands/client-list/>. Redis supports TYPE,
//! ID, USER, ADDR, LADDR, SKIPME and MAXAGE. The other filters come from Valkey. Using several filters in one CLIENT
//! LIST is also a Valkey extension.
//!
//! A connection must match every filter. Repeated ID and NOT-ID filters add up. For the others, the last value is used.

use std::sync::atomic::Ordering;

use holdfast_commands::args::{ArgCursor, Args};
use holdfast_commands::error::CmdError;
use holdfast_commands::spec::Arg;
use holdfast_engine::client::{Client, ClientClass, capability, flag, flags_text};
use holdfast_resp::parse_i64;

use super::ServerError;
use crate::server::Server;

/// The filters as COMMAND DOCS shows them.
pub(super) const FILTER_ARGS: &[Arg] = &[
    Arg::one_of("client-type", CLIENT_TYPES).token("TYPE").opt(),
    Arg::one_of("not-client-type", CLIENT_TYPES)
        .token("NOT-TYPE")
        .opt(),
    Arg::integer("client-id").multi().token("ID").opt(),
    Arg::integer("not-client-id").multi().token("NOT-ID").opt(),
    Arg::integer("db").token("DB").opt(),
    Arg::integer("not-db").token("NOT-DB").opt(),
    Arg::string("user").token("USER").opt(),
    Arg::string("not-user").token("NOT-USER").opt(),
    Arg::string("addr").token("ADDR").opt(),
    Arg::string("not-addr").token("NOT-ADDR").opt(),
    Arg::string("laddr").token("LADDR").opt(),
    Arg::string("not-laddr").token("NOT-LADDR").opt(),
    Arg::string("name").token("NAME").opt(),
    Arg::string("not-name").token("NOT-NAME").opt(),
    Arg::string("lib-name").token("LIB-NAME").opt(),
    Arg::string("not-lib-name").token("NOT-LIB-NAME").opt(),
    Arg::string("lib-ver").token("LIB-VER").opt(),
    Arg::string("not-lib-ver").token("NOT-LIB-VER").opt(),
    Arg::string("flags").token("FLAGS").opt(),
    Arg::string("not-flags").token("NOT-FLAGS").opt(),
    Arg::string("capa").token("CAPA").opt(),
    Arg::string("not-capa").token("NOT-CAPA").opt(),
    Arg::string("ip").token("IP").opt(),
    Arg::string("not-ip").token("NOT-IP").opt(),
    Arg::integer("maxage").token("MAXAGE").opt(),
    Arg::integer("idle").token("IDLE").opt(),
    Arg::one_of("skipme", &[Arg::word("yes", "YES"), Arg::word("no", "NO")])
        .token("SKIPME")
        .opt(),
];

const CLIENT_TYPES: &[Arg] = &[
    Arg::word("normal", "NORMAL"),
    Arg::word("master", "MASTER"),
    Arg::word("primary", "PRIMARY"),
    Arg::word("slave", "SLAVE"),
    Arg::word("replica", "REPLICA"),
    Arg::word("pubsub", "PUBSUB"),
];

/// The client attribute that a filter checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Type,
    User,
    Addr,
    Laddr,
    Name,
    LibName,
    LibVer,
    Flags,
    Db,
    Capa,
    Ip,
    MaxAge,
    Idle,
}

/// All filters except ID and SKIPME. Each row has the keyword, the client attribute to check, and whether a `NOT-` form
/// exists.
const FIELDS: &[(&str, Field, bool)] = &[
    ("TYPE", Field::Type, true),
    ("USER", Field::User, true),
    ("ADDR", Field::Addr, true),
    ("LADDR", Field::Laddr, true),
    ("NAME", Field::Name, true),
    ("LIB-NAME", Field::LibName, true),
    ("LIB-VER", Field::LibVer, true),
    ("FLAGS", Field::Flags, true),
    ("DB", Field::Db, true),
    ("CAPA", Field::Capa, true),
    ("IP", Field::Ip, true),
    ("MAXAGE", Field::MaxAge, false),
    ("IDLE", Field::Idle, false),
];

#[derive(Clone, Copy, Debug)]
enum Wanted<'a> {
    Text(&'a [u8]),
    Class(ClientClass),
    Db(u32),
    /// The MAXAGE filter, in seconds. Despite its name, it matches connections that have reached this age.
    MaxAge(i64),
    /// Minimum idle time, in seconds.
    Idle(i64),
}

#[derive(Clone, Copy, Debug)]
struct Test<'a> {
    field: Field,
    negated: bool,
    wanted: Wanted<'a>,
}

/// Selects the parsing rules for filters, which differ slightly between CLIENT LIST and CLIENT KILL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// The rules of CLIENT LIST: a non-numeric id is an error, and an out-of-range id matches no client.
    List,
    /// The rules of CLIENT KILL: an id must be a positive number.
    Kill,
}

/// A set of connection filters. A connection must match all of them.
#[derive(Debug)]
pub struct ClientFilter<'a> {
    /// The requested ids in the order given, or `None` to match any id.
    pub ids: Option<Vec<i64>>,
    not_ids: Vec<i64>,
    tests: Vec<Test<'a>>,
    skip_me: bool,
}

impl<'a> ClientFilter<'a> {
    /// Creates a filter that matches the client at `addr`.
    pub fn addr(addr: &'a [u8]) -> Self {
        Self {
            ids: None,
            not_ids: Vec::new(),
            tests: vec![Test {
                field: Field::Addr,
                negated: false,
                wanted: Wanted::Text(addr),
            }],
            skip_me: false,
        }
    }

    /// Parses filters starting at argument 2.
    ///
    /// # Errors
    /// Returns an error for an unknown filter, a missing value or an invalid value.
    pub fn parse(server: &Server, args: Args<'a>, style: Style) -> Result<Self, ServerError> {
        let mut filter = Self {
            ids: None,
            not_ids: Vec::new(),
            tests: Vec::new(),
            skip_me: style == Style::Kill,
        };
        let mut rest = args.cursor(2);
        while rest.left() > 0 {
            let word = rest.word()?;
            if rest.left() == 0 {
                return Err(CmdError::Syntax.into());
            }
            if word.eq_ignore_ascii_case(b"SKIPME") {
                filter.skip_me = match (rest.accept("YES"), rest.accept("NO")) {
                    (true, _) => true,
                    (_, true) => false,
                    (false, false) => return Err(CmdError::Syntax.into()),
                };
            } else if word.eq_ignore_ascii_case(b"ID") {
                filter.ids.get_or_insert_default().extend(ids(&mut rest, style)?);
            } else if word.eq_ignore_ascii_case(b"NOT-ID") {
                filter.not_ids.extend(ids(&mut rest, style)?);
            } else {
                let (field, negated) = field(word).ok_or(CmdError::Syntax)?;
                let wanted = wanted(server, field, rest.word()?)?;
                filter
                    .tests
                    .retain(|test| (test.field, test.negated) != (field, negated));
                filter.tests.push(Test {
                    field,
                    negated,
                    wanted,
                });
            }
        }
        Ok(filter)
    }

    /// Returns `true` if the connection matches. `me` is the calling client's id.
    pub fn matches(&self, client: &Client, me: u64, steady_ms: i64) -> bool {
        let id = client.id as i64;
        !(self.skip_me && client.id == me)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&id))
            && !self.not_ids.contains(&id)
            && self
                .tests
                .iter()
                .all(|test| test.matches(client, steady_ms) != test.negated)
    }
}

fn field(word: &[u8]) -> Option<(Field, bool)> {
    let is = |word: &[u8], name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let (word, negated) = match word.get(..4) {
        Some(not) if is(not, "NOT-") => (&word[4..], true),
        Some(_) | None => (word, false),
    };
    let found = FIELDS.iter().find(|(name, _, _)| is(word, name));
    found
        .filter(|(_, _, negatable)| *negatable || !negated)
        .map(|(_, field, _)| (*field, negated))
}

/// Parses one or more ids, up to the next filter keyword.
fn ids(rest: &mut ArgCursor<'_>, style: Style) -> Result<Vec<i64>, ServerError> {
    let mut ids = Vec::new();
    loop {
        let id = parse_i64(rest.word()?);
        match (style, id) {
            (Style::List, Some(id)) => ids.push(id),
            (Style::Kill, Some(id)) if id > 0 => ids.push(id),
            (Style::List, None) => return Err(ServerError::new("ERR Invalid client ID")),
            (Style::Kill, _) => return Err(ServerError::new("ERR client-id should be greater than 0")),
        }
        let more = rest.peek().is_some_and(|word| !is_filter(word));
        if !more {
            return Ok(ids);
        }
        // As in Redis, CLIENT KILL reports a syntax error if the next argument is not an id.
        if style == Style::Kill && rest.peek().and_then(parse_i64).is_none() {
            return Err(CmdError::Syntax.into());
        }
    }
}

fn is_filter(word: &[u8]) -> bool {
    let others: [&[u8]; 3] = [b"ID", b"NOT-ID", b"SKIPME"];
    field(word).is_some() || others.iter().any(|other| word.eq_ignore_ascii_case(other))
}

fn wanted<'a>(server: &Server, field: Field, word: &'a [u8]) -> Result<Wanted<'a>, ServerError> {
    let text = || String::from_utf8_lossy(word).into_owned();
    match field {
        Field::Type => class(word).map(Wanted::Class),
        Field::User => {
            if server.engine.acl.users.get(word).is_none() {
                return Err(ServerError(format!("ERR No such user '{}'", text())));
            }
            Ok(Wanted::Text(word))
        }
        Field::Flags => {
            let known =
                |c: &u8| *c == b'N' || flag::LETTERS.iter().any(|(_, letter)| *letter == char::from(*c));
            if word.is_empty() || !word.iter().all(known) {
                return Err(ServerError(format!(
                    "ERR Unknown flags found in the provided filter: {}",
                    text()
                )));
            }
            Ok(Wanted::Text(word))
        }
        Field::Capa => {
            let known = |c: &u8| {
                capability::LETTERS
                    .iter()
                    .any(|(_, letter)| *letter == char::from(*c))
            };
            if word.is_empty() || !word.iter().all(known) {
                return Err(ServerError(format!(
                    "ERR Unknown capa found in the provided filter: {}",
                    text()
                )));
            }
            Ok(Wanted::Text(word))
        }
        Field::Db => {
            let last = i64::from(server.engine.keyspace.databases()) - 1;
            let db = parse_i64(word)
                .ok_or_else(|| ServerError::new("ERR DB is not an integer or out of range"))?;
            if !(0..=last).contains(&db) {
                return Err(ServerError(format!(
                    "ERR DB number should be between 0 and {last}"
                )));
            }
            Ok(Wanted::Db(db as u32))
        }
        Field::MaxAge => seconds(word, "ERR maxage should be greater than 0").map(Wanted::MaxAge),
        Field::Idle => seconds(word, "ERR idle should be greater than 0").map(Wanted::Idle),
        Field::Addr | Field::Laddr | Field::Name | Field::LibName | Field::LibVer | Field::Ip => {
            Ok(Wanted::Text(word))
        }
    }
}

fn seconds(word: &[u8], error: &str) -> Result<i64, ServerError> {
    let seconds = parse_i64(word).filter(|&seconds| seconds > 0);
    seconds.ok_or_else(|| ServerError::new(error))
}

/// Parses a client class name.
fn class(name: &[u8]) -> Result<ClientClass, ServerError> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(ClientClass::Normal),
        b"replica" | b"slave" => Ok(ClientClass::Replica),
        b"pubsub" => Ok(ClientClass::Pubsub),
        b"master" | b"primary" => Ok(ClientClass::Master),
        _ => {
            let name = String::from_utf8_lossy(name);
            Err(ServerError(format!("ERR Unknown client type '{name}'")))
        }
    }
}

impl Test<'_> {
    fn matches(&self, client: &Client, steady_ms: i64) -> bool {
        let seconds = |since_ms: i64| (steady_ms - since_ms).max(0) / 1000;
        match self.wanted {
            Wanted::Class(class) => client.class() == class,
            Wanted::Db(db) => client.db.load(Ordering::Relaxed) == db,
            Wanted::MaxAge(age) => seconds(client.created_ms) >= age,
            Wanted::Idle(idle) => seconds(client.last_active_ms.load(Ordering::Relaxed)) >= idle,
            Wanted::Text(text) => self.text_matches(client, text),
        }
    }

    fn text_matches(&self, client: &Client, text: &[u8]) -> bool {
        let contains_all = |have: &str| text.iter().all(|c| have.as_bytes().contains(c));
        let names = || client.names.lock();
        match self.field {
            Field::User => client.account().is_some_and(|account| account.name() == text),
            Field::Name => names().name.as_bytes() == text,
            Field::LibName => names().lib_name.as_bytes() == text,
            Field::LibVer => names().lib_ver.as_bytes() == text,
            Field::Addr => client.addr.as_bytes() == text,
            Field::Laddr => client.laddr.as_bytes() == text,
            Field::Flags => contains_all(&flags_text(client)),
            Field::Capa => contains_all(&client.capabilities_text()),
            Field::Ip => ip(&client.addr).as_bytes() == text,
            Field::Type | Field::Db | Field::MaxAge | Field::Idle => false,
        }
    }
}

/// Returns the address without its port or IPv6 brackets.
fn ip(addr: &str) -> &str {
    let host = addr.rsplit_once(':').map_or(addr, |(host, _)| host);
    host.strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host)
}
